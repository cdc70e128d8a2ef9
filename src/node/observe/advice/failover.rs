//! Estimate of the time from a leader's silence to the next write.
//!
//! The election timeout suits the leader's nearest majority. Its successor needs a majority without the leader, which may
//! include a distant member. Only leaders measure round trips, so those between followers are known only within a range.

use super::histogram::Histogram;
use kontiki_client::metrics::Metrics;

/// The pre-vote, the vote, the new leader's first entry, and the write.
const ROUND_TRIPS: f64 = 4.0;
/// Share of a time below which a difference is not worth stating.
const PRECISION: f64 = 0.1;

/// Shortest and longest round trip that the successor's majority may have. `None` if too few followers were measured.
pub struct Failover(Option<[f64; 2]>);

impl Failover {
    /// Takes the worst of all leaders among the pages.
    #[must_use]
    pub fn read(pages: &[&Metrics], learners: &[u64]) -> Failover {
        let is_set = |page: &Metrics, name| page.sum(name) > Some(0.0);
        let leaders = pages.iter().filter(|page| {
            is_set(page, "etcd_server_is_leader") || is_set(page, "kontiki_quorum_window_seconds")
        });
        let ranges: Option<Vec<_>> = leaders
            .map(|page| round_trip_range(page, learners))
            .collect();
        let worst = |a: [f64; 2], b: [f64; 2]| [a[0].max(b[0]), a[1].max(b[1])];
        Failover(ranges.and_then(|ranges| ranges.into_iter().reduce(worst)))
    }

    /// Returns the estimate in words, for the shortest and the longest election timeout of the members.
    pub(super) fn text(&self, [shortest_ms, longest_ms]: [u64; 2]) -> String {
        let Some([near_ms, far_ms]) = self.0 else {
            return "failover time unknown".into();
        };
        let total = |timeout_ms: u64, round_trip_ms: f64| match ROUND_TRIPS * round_trip_ms {
            added_ms if added_ms < PRECISION * timeout_ms as f64 => timeout_ms,
            added_ms => (timeout_ms + added_ms as u64).next_multiple_of(10),
        };
        let (low, high) = (total(shortest_ms, near_ms), total(longest_ms, far_ms));
        match (high as f64) < (1.0 + PRECISION) * low as f64 {
            true => format!("failover in about {high} ms"),
            false => format!("failover in about {low} to {high} ms"),
        }
    }
}

fn round_trip_range(leader: &Metrics, learners: &[u64]) -> Option<[f64; 2]> {
    let links = Histogram::parse(leader, "etcd_network_peer_round_trip_time_seconds");
    let is_learner = |peer| u64::from_str_radix(peer, 16).is_ok_and(|id| learners.contains(&id));
    let voters = links.iter().filter(|(peer, _)| !is_learner(peer));
    let mut all_ms = Vec::from_iter(voters.map(|(_, link)| link.typical_ms()));
    all_ms.sort_by(f64::total_cmp);
    // The leader still counts as a voter.
    let majority = all_ms.len().div_ceil(2) + 1;
    let far_ms = *all_ms.get(majority - 1).filter(|ms| ms.is_finite())?;
    // Two followers are at least as far apart as their distances from the leader differ.
    let spreads = all_ms
        .windows(majority)
        .map(|group| group[majority - 1] - group[0]);
    Some([spreads.fold(far_ms, f64::min), far_ms])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The followers have the ids 0, 1 and so on, and 4 is a learner. The election timeout is 250 ms.
    #[track_caller]
    fn check(round_trips_ms: &[f64], expected: &str) {
        let mut page = "etcd_server_is_leader 1\n".to_owned();
        for (peer, ms) in round_trips_ms.iter().enumerate() {
            let name = "etcd_network_peer_round_trip_time_seconds";
            page += &format!(
                "{name}_bucket{{To=\"{peer}\",le=\"1\"}} 1000\n{name}_sum{{To=\"{peer}\"}} {ms}\n"
            );
        }
        assert_eq!(
            Failover::read(&[&Metrics(page)], &[4]).text([250, 250]),
            expected
        );
    }

    /// Goal: the estimate uses the majority that remains without the leader, and is unknown without one.
    #[test]
    fn remaining_majority_decides() {
        check(&[0.2, 0.3], "failover in about 250 ms");
        check(&[0.2, 280.0], "failover in about 1370 ms");
        check(&[280.0, 280.0], "failover in about 250 to 1370 ms");
        check(&[0.2, 0.2, 0.2, 280.0], "failover in about 250 ms");
        check(&[0.2, 0.2, 0.2, 280.0, 280.0], "failover in about 250 ms");
        check(&[0.2, 0.2, 280.0, 280.0], "failover in about 1370 ms");
        check(&[0.2], "failover time unknown");
        assert_eq!(
            Failover::read(&[], &[]).text([250, 250]),
            "failover time unknown"
        );
    }
}
