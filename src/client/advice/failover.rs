//! Estimate of the time from a leader's silence to the next write.
//!
//! The election timeout suits the leader's nearest majority. Its successor needs a majority without the leader, which may
//! include a distant member. Only leaders measure round trips, so those between followers are known only within a range.

use std::collections::BTreeMap;

use super::histogram::Histogram;
use crate::metrics::{Metrics, label};

/// The pre-vote, the vote, the new leader's first entry, and the write.
const ROUND_TRIPS: f64 = 4.0;
/// Share of a time below which a difference is not worth stating.
const PRECISION: f64 = 0.1;

pub struct Failover {
    /// Shortest and longest round trip that the successor's majority may have. `None` if too few followers were measured.
    range_ms: Option<[f64; 2]>,
    /// Whether a leader has no connection to a member that may be a voter. `tune` knows only the learners that respond.
    misses_voter: bool,
}

impl Failover {
    /// Takes the worst of all leaders among the pages.
    #[must_use]
    pub fn read(pages: &[&Metrics], learners: &[u64]) -> Failover {
        let is_set = |page: &Metrics, name| page.sum(name) > Some(0.0);
        let leaders = pages.iter().filter(|page| {
            is_set(page, "etcd_server_is_leader") || is_set(page, "kontiki_quorum_window_seconds")
        });
        let followers = Vec::from_iter(leaders.map(|page| followers_ms(page, learners)));
        let misses_voter = followers.iter().flatten().any(Option::is_none);
        let ranges: Option<Vec<_>> = followers.iter().map(|ms| round_trip_range(ms)).collect();
        let worst = |a: [f64; 2], b: [f64; 2]| [a[0].max(b[0]), a[1].max(b[1])];
        Failover {
            range_ms: ranges.and_then(|ranges| ranges.into_iter().reduce(worst)),
            misses_voter,
        }
    }

    /// Returns the estimate in words, for the shortest and the longest election timeout of the members.
    pub(super) fn text(&self, [shortest_ms, longest_ms]: [u64; 2]) -> String {
        let Some([near_ms, far_ms]) = self.range_ms else {
            return match self.misses_voter {
                true => "failover time unknown, because the leader misses a member".into(),
                false => "failover time unknown".into(),
            };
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

/// Returns the recent round trip to each other voter, or `None` for one without a connection. etcd has only the usual
/// one since its start.
fn followers_ms(leader: &Metrics, learners: &[u64]) -> Vec<Option<f64>> {
    let links = Histogram::parse(leader, "etcd_network_peer_round_trip_time_seconds");
    let mut peers = BTreeMap::from_iter(
        links
            .iter()
            .map(|(peer, link)| (*peer, Some(link.typical_ms()))),
    );
    let recent = leader.series("kontiki_peer_recent_round_trip_microseconds");
    peers.extend(recent.filter_map(|(labels, us)| Some((label(labels, "To")?, Some(us / 1e3)))));
    let connections = leader.series("etcd_network_active_peers");
    let closed = connections.filter(|(_, count)| *count == 0.0);
    peers.extend(closed.filter_map(|(labels, _)| Some((label(labels, "Remote")?, None))));
    peers.retain(|peer, _| !u64::from_str_radix(peer, 16).is_ok_and(|id| learners.contains(&id)));
    peers.into_values().collect()
}

fn round_trip_range(followers_ms: &[Option<f64>]) -> Option<[f64; 2]> {
    let mut all_ms = Vec::from_iter(followers_ms.iter().flatten().copied());
    all_ms.sort_by(f64::total_cmp);
    // The leader still counts as a voter.
    let majority = followers_ms.len().div_ceil(2) + 1;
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

    /// The followers have the ids 0, 1 and so on, and 4 is a learner. One with a negative time is down. The election timeout is 250 ms.
    #[track_caller]
    fn check(round_trips_ms: &[f64], expected: &str) {
        let mut page = "etcd_server_is_leader 1\n".to_owned();
        for (peer, ms) in round_trips_ms.iter().enumerate() {
            let (is_up, ms) = (u8::from(*ms > 0.0), ms.abs());
            page +=
                &format!("etcd_network_active_peers{{Local=\"a\",Remote=\"{peer}\"}} {is_up}\n");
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

    /// Goal: a link that has become slower or faster counts as it is now.
    #[test]
    fn recent_round_trips_decide() {
        for (mean_ms, recent_us, expected) in [(0.2, 50_000, 450), (50.0, 200, 250)] {
            let name = "etcd_network_peer_round_trip_time_seconds";
            let page = format!(
                "etcd_server_is_leader 1\n\
                 {name}_bucket{{To=\"a\",le=\"1\"}} 1000\n{name}_sum{{To=\"a\"}} 0.1\n\
                 {name}_bucket{{To=\"b\",le=\"1\"}} 1000\n{name}_sum{{To=\"b\"}} {mean_ms}\n\
                 kontiki_peer_recent_round_trip_microseconds{{To=\"b\"}} {recent_us}\n"
            );
            let text = Failover::read(&[&Metrics(page)], &[]).text([250, 250]);
            assert_eq!(text, format!("failover in about {expected} ms"));
        }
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
        check(
            &[0.2, -0.3],
            "failover time unknown, because the leader misses a member",
        );
        check(&[0.2, 0.2, -0.2, 280.0], "failover in about 1370 ms");
        assert_eq!(
            Failover::read(&[], &[]).text([250, 250]),
            "failover time unknown"
        );
    }
}
