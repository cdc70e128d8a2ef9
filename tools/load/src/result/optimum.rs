//! Shortest possible time of a commit on this disk and network.

use serde::{Deserialize, Serialize};

use super::Packed;

/// Measured right before and right after a run, on the members' disk and over loopback. The faster time counts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Optimum {
    /// Round trip between two threads, one of them on the leader's CPU.
    pub round_trip: Packed,
    /// Small write into a file of full length, with fdatasync.
    pub sync: Packed,
    /// Whether a commit waits for a follower.
    pub replicated: bool,
}

impl Optimum {
    /// Returns the shortest possible commit, by the medians: a round trip from client to leader, plus the longer of the
    /// leader's sync and a round trip to a follower with its sync.
    pub fn commit_ns(&self) -> u64 {
        let round_trip_ns = self.round_trip.summary().p50_ns;
        let sync_ns = self.sync.summary().p50_ns;
        // A follower always takes longer than the leader.
        let round_trips = 1 + u64::from(self.replicated);
        sync_ns.saturating_add(round_trip_ns.saturating_mul(round_trips))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::Latency;

    /// Goal: one member waits for its own disk alone, several for the way to a follower as well.
    #[test]
    fn commits() {
        let packed = |ns| {
            let mut latency = Latency::new();
            latency.record_ns(ns);
            latency.pack()
        };
        let check = |replicated, expected_us: u64| {
            let optimum = Optimum {
                round_trip: packed(50_000),
                sync: packed(300_000),
                replicated,
            };
            let us = (optimum.commit_ns() as f64 / 1e3).round() as u64;
            assert!(us.abs_diff(expected_us) <= 1, "{us}");
        };
        check(false, 350);
        check(true, 400);
    }
}
