//! `--adaptive-timeouts`: the leader measures round trips, and logs how long followers wait for it when it is silent.
//!
//! The rule is that of `kontiki tune`, and the flags are the upper bounds. The timeout rises at once and falls slowly. Syncs do
//! not count, because heartbeats never wait for a disk. Elections themselves, and leases, keep the configured times.

use std::time::Duration;

use crate::base::advice::{Advice, HEARTBEATS_PER_TIMEOUT, Latencies, USUAL};
use crate::base::limits::TICK_MILLIS;
use crate::base::{Feature, Instant, Term};
use crate::raft::Body;
use crate::shard::Shard;
use crate::shard::event::PeerMessage;
use crate::shard::state::cluster::ClusterChange;

/// Time of measurement before the timeout falls, by a quarter at most.
const WINDOW: Duration = Duration::from_secs(10);
/// Longest heartbeat interval. Two fit into the shortest advice.
const HEARTBEAT_MAX: Duration = Duration::from_millis(100);
/// Round trips that a window keeps for their quantile. Later ones only count towards the longest.
const SAMPLES_MAX: usize = 4_096;

/// Measurements of a leader.
#[derive(Default)]
pub(crate) struct Delays {
    term: Term,
    since: Instant,
    last_tick: Instant,
    round_trips: Vec<Duration>,
    longest: Duration,
}

impl Delays {
    /// Returns the timeout that follows `present_ms`.
    fn next_ms(&mut self, present_ms: u64, term: Term, now: Instant) -> u64 {
        let fresh = Delays {
            term,
            since: now,
            last_tick: now,
            ..Delays::default()
        };
        if self.term != term {
            // The election may have been needless, and only the last leader knows the delay that caused it.
            *self = fresh;
            return present_ms.saturating_mul(2);
        }
        // A late tick is a late heartbeat.
        let gap = now.since(std::mem::replace(&mut self.last_tick, now));
        self.longest = self
            .longest
            .max(gap.saturating_sub(Duration::from_millis(TICK_MILLIS)));
        if now.since(self.since) < WINDOW || self.round_trips.is_empty() {
            return present_ms.max(self.advised_ms(Duration::ZERO));
        }
        let place = (self.round_trips.len() as f64 * USUAL) as usize;
        let usual = *self.round_trips.select_nth_unstable(place).1;
        std::mem::replace(self, fresh)
            .advised_ms(usual)
            .max(present_ms - present_ms / 4)
    }

    fn advised_ms(&self, usual: Duration) -> u64 {
        let ms = |span: Duration| span.as_secs_f64() * 1e3;
        let latencies = Latencies {
            round_trip_ms_usual: ms(usual),
            round_trip_ms_tail: ms(self.longest),
            sync_ms_tail: 0.0,
        };
        Advice::new(latencies).map_or(u64::MAX, |advice| advice.election_ms)
    }
}

impl Shard {
    pub(in crate::shard) fn note_round_trip(&mut self, message: &PeerMessage, now: Instant) {
        if self.settings.adapts_timeouts
            && let PeerMessage::Raft { message, .. } = message
            && let Body::HeartbeatResponse(response) = &message.body
            && message.term == self.delays.term
        {
            let took = now.since(response.sent);
            self.delays.longest = self.delays.longest.max(took);
            if self.delays.round_trips.len() < SAMPLES_MAX {
                self.delays.round_trips.push(took);
            }
        }
    }

    /// Follows the timeout in the log. A leader changes it first, if that is due.
    pub(in crate::shard) fn adapt_timeouts(&mut self, now: Instant) {
        let configured_ms = self.settings.election_timeout.as_millis() as u64;
        if self.raft.next_position().is_some() && self.may_write(Feature::AdaptiveTimeouts) {
            let logged_ms = self.state.cluster.silence_ms_at_head();
            let present_ms = if logged_ms == 0 {
                configured_ms
            } else {
                logged_ms
            };
            let next_ms = self
                .settings
                .adapts_timeouts
                .then(|| self.delays.next_ms(present_ms, self.raft.term(), now));
            let next_ms = next_ms.filter(|ms| *ms < configured_ms).unwrap_or(0);
            if next_ms != logged_ms && self.storage.check_room(0).is_ok() {
                // Without room in the log, a later tick tries again.
                let _appended = self.append_cluster_change(ClusterChange::Silence(next_ms));
            }
        }
        let silence = Some(self.state.cluster.silence_ms_at_head())
            .filter(|ms| (1..configured_ms).contains(ms))
            .map(Duration::from_millis);
        // A follower that lags may still have a shorter timeout.
        let slowest = if self.settings.adapts_timeouts {
            HEARTBEAT_MAX
        } else {
            Duration::MAX
        };
        let heartbeat = silence.map_or(slowest, |silence| {
            slowest.min(silence / HEARTBEATS_PER_TIMEOUT as u32)
        });
        self.raft
            .adapt(silence, heartbeat.min(self.settings.heartbeat_interval));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the timeout falls by steps to the advice, rises with the first long delay, and doubles with a new leader.
    #[test]
    fn falls_slowly_and_rises_at_once() {
        let (mut delays, mut now, mut ms) = (
            Delays {
                term: Term(1),
                ..Delays::default()
            },
            Instant(0),
            1_000,
        );
        let mut seen = Vec::new();
        for _ in 0..1_000 {
            now = now + Duration::from_millis(TICK_MILLIS);
            delays.round_trips.push(Duration::from_millis(40));
            ms = delays.next_ms(ms, Term(1), now);
            seen.push(ms);
        }
        seen.dedup();
        assert_eq!(seen, [1_000, 750, 563, 423, 400]);
        delays.longest = Duration::from_millis(150);
        assert_eq!(delays.next_ms(ms, Term(1), now), 600);
        assert_eq!(delays.next_ms(ms, Term(2), now), 800);
    }
}
