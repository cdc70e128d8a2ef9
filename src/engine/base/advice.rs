//! The rule from latencies to timeouts.
//!
//! A timeout that is too short causes needless elections. A timeout that is too long prolongs the outage after a leader
//! freezes or is cut off. The advice is the shortest timeout that stays clear of all measured delays.

use std::fmt;

/// Share of the round trips that end within a heartbeat interval.
pub const USUAL: f64 = 0.99;
/// Share of the delays that the election timeout must cover.
pub const TAIL: f64 = 0.9999;
/// Minutes for which a delay counts towards an advice.
pub const WINDOW_MINUTES: usize = 10;
/// Limit of the flag.
pub const ELECTION_MS_MAX: u64 = 50_000;
/// Round trips and timeouts are rounded up to a multiple of this.
const STEP_MS: u64 = 10;
/// Round trip below the first step, which gives the shortest advice of all: 50 ms.
const LOCAL_ROUND_TRIP_MS: f64 = 5.0;
pub const HEARTBEATS_PER_TIMEOUT: u64 = 10;
/// Linux resends a lost TCP segment after the round trip plus this time. Later heartbeats may wait behind it.
pub const RETRANSMISSION_MS_DEFAULT: u64 = 200;
/// Retransmission timeout on connections between members, where the kernel lets a program choose.
pub const RETRANSMISSION_MS_SHORT: u64 = 20;
/// Allowance for the heartbeat interval before that loss, and for the way of the copy.
const RETRANSMISSION_ROUND_TRIPS: f64 = 5.0;
/// A leader hands over after half a timeout without a sync. This factor doubles that margin.
pub const TAILS_PER_TIMEOUT: u32 = 4;

/// Delays of links and disks.
#[derive(Clone, Copy)]
pub struct Latencies {
    pub round_trip_ms_usual: f64,
    pub round_trip_ms_tail: f64,
    pub sync_ms_tail: f64,
    pub retransmission_ms: u64,
}

pub struct Advice {
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// The delay that decides the election timeout.
    reason: &'static str,
}

impl Advice {
    /// Returns `None` if no valid timeout is long enough.
    pub fn new(latencies: Latencies) -> Option<Advice> {
        let mut usual_ms = round_up(latencies.round_trip_ms_usual)? as f64;
        if latencies.retransmission_ms < RETRANSMISSION_MS_DEFAULT
            && latencies.round_trip_ms_usual <= LOCAL_ROUND_TRIP_MS
        {
            usual_ms = LOCAL_ROUND_TRIP_MS;
        }
        let needs = [
            (
                HEARTBEATS_PER_TIMEOUT as f64 * usual_ms,
                "ten usual round trips",
            ),
            (
                latencies.retransmission_ms as f64 + RETRANSMISSION_ROUND_TRIPS * usual_ms,
                "the retransmission of a lost packet",
            ),
            (
                f64::from(TAILS_PER_TIMEOUT) * latencies.round_trip_ms_tail,
                "four of the longest round trips",
            ),
            (
                f64::from(TAILS_PER_TIMEOUT) * latencies.sync_ms_tail,
                "four of the longest syncs",
            ),
        ];
        let (need_ms, reason) = needs.into_iter().max_by(|a, b| a.0.total_cmp(&b.0))?;
        let election_ms = round_up(need_ms)?;
        Some(Advice {
            heartbeat_ms: election_ms / HEARTBEATS_PER_TIMEOUT,
            election_ms,
            reason,
        })
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "--heartbeat-interval={} --election-timeout={}",
            self.heartbeat_ms, self.election_ms
        )?;
        write!(
            f,
            "This timeout is longer than {}, and spans {HEARTBEATS_PER_TIMEOUT} heartbeats.",
            self.reason
        )
    }
}

fn round_up(ms: f64) -> Option<u64> {
    (ms <= ELECTION_MS_MAX as f64).then(|| (ms.ceil() as u64).max(1).next_multiple_of(STEP_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advise([round_trip_ms_usual, round_trip_ms_tail, sync_ms_tail]: [f64; 3]) -> Option<Advice> {
        Advice::new(Latencies {
            round_trip_ms_usual,
            round_trip_ms_tail,
            sync_ms_tail,
            retransmission_ms: RETRANSMISSION_MS_DEFAULT,
        })
    }

    /// Goal: the longest delay decides and is named.
    #[test]
    fn longest_delay_decides() {
        for (latencies, expected, reason) in [
            ([0.2, 1.6, 2.0], (25, 250), "lost packet"),
            ([51.2, 102.4, 2.0], (60, 600), "usual round trips"),
            ([6.4, 204.8, 2.0], (82, 820), "longest round trips"),
            ([0.2, 1.6, 512.0], (205, 2_050), "syncs"),
        ] {
            let advice = advise(latencies).unwrap();
            assert_eq!((advice.heartbeat_ms, advice.election_ms), expected);
            assert!(advice.reason.contains(reason), "{advice}");
        }
        assert!(advise([0.2, 1.6, f64::INFINITY]).is_none());
    }
}
