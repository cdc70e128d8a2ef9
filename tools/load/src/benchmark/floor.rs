//! The shortest time of a put on the measured hardware, and the part that is most worth improving. Pure.

use super::{Benchmark, Link};
use crate::result::{MemberResult, Role, RunResult};

/// A put at the leader takes a round trip from its client. It then waits for the member that completes the majority: for
/// the round trip to it, unless that is the leader, and for its sync.
#[derive(Debug, PartialEq)]
pub(super) struct Floor<'a> {
    pub(super) leader: &'a str,
    pub(super) client_ns: u64,
    pub(super) member: &'a str,
    pub(super) peer_ns: u64,
    pub(super) sync_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Part {
    ClientLink,
    PeerLink,
    Sync,
    /// Time above the floor.
    Rest,
}

impl<'a> Floor<'a> {
    /// Returns `None` if a put has failed, or unless the links and syncs of all voters are known.
    pub(super) fn of(benchmark: &'a Benchmark, run: &'a RunResult) -> Option<Floor<'a>> {
        if run.errors() > 0 {
            return None;
        }
        let leader = &run.members.iter().find(|it| it.role == Role::Leader)?.name;
        let to_leader = |link: &&Link| link.to == *leader && link.is_from_client;
        let clients = Vec::from_iter(benchmark.links.iter().filter(to_leader));
        let total_ns = crate::result::sum(clients.iter().map(|link| link.round_trip_ns));
        let client_ns = total_ns.checked_div(clients.len() as u64)?;
        let through = |member: &'a MemberResult| {
            let is_meant = |link: &&Link| {
                link.from == *leader && link.to == member.name && !link.is_from_client
            };
            let peer_ns = match member.name == *leader {
                true => 0,
                false => benchmark.links.iter().find(is_meant)?.round_trip_ns,
            };
            Some(Floor {
                leader,
                client_ns,
                member: &member.name,
                peer_ns,
                sync_ns: sync_ns(member)?,
            })
        };
        let mut all = run
            .members
            .iter()
            .map(through)
            .collect::<Option<Vec<_>>>()?;
        all.sort_by_key(Floor::total_ns);
        Some(all.swap_remove(all.len() / 2))
    }

    pub(super) fn total_ns(&self) -> u64 {
        crate::result::sum([self.client_ns, self.peer_ns, self.sync_ns].into_iter())
    }

    /// Divides a measured latency.
    pub(super) fn parts(&self, latency_ns: u64) -> [(Part, u64); 4] {
        [
            (Part::ClientLink, self.client_ns),
            (Part::PeerLink, self.peer_ns),
            (Part::Sync, self.sync_ns),
            (Part::Rest, latency_ns.saturating_sub(self.total_ns())),
        ]
    }
}

/// Returns the median of a member's syncs. Their mean is no substitute: it may exceed the latency of a whole put.
pub(super) fn sync_ns(member: &MemberResult) -> Option<u64> {
    Some(member.syncs.as_ref()?.summary().p50_ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::{Latency, OpResult};

    /// Returns the floor of members with these round trips from the leader, which is the first, and these syncs.
    fn floor(members: &[(Option<u64>, u64)]) -> Option<(String, u64)> {
        let (mut benchmark, mut run) = (Benchmark::default(), RunResult::begin(""));
        let link = |from: &str, to: &str, round_trip_ns, is_from_client| Link {
            from: from.into(),
            to: to.into(),
            round_trip_ns,
            is_from_client,
        };
        benchmark.links = vec![
            link("a", "0", 10, true),
            link("b", "0", 30, true),
            link("a", "1", 900, true),
        ];
        for (number, (round_trip_ns, sync_ns)) in members.iter().enumerate() {
            let (name, mut syncs) = (number.to_string(), Latency::new());
            syncs.record_ns(*sync_ns);
            benchmark
                .links
                .extend(round_trip_ns.map(|ns| link("0", &name, ns, false)));
            run.members.push(MemberResult {
                name,
                role: if number == 0 {
                    Role::Leader
                } else {
                    Role::Follower
                },
                requests: OpResult::new(""),
                readings: Vec::new(),
                settings: Default::default(),
                defaults: Default::default(),
                syncs: Some(syncs.pack()),
            });
        }
        Floor::of(&benchmark, &run).map(|floor| (floor.member.to_owned(), floor.total_ns()))
    }

    /// Goal: the member that completes the majority decides, and a missing link gives no floor.
    #[test]
    fn majority_decides() {
        let found = |name: &str, ns| Some((name.to_owned(), ns));
        assert_eq!(floor(&[(None, 100)]), found("0", 120));
        assert_eq!(
            floor(&[(None, 100), (Some(500), 50), (Some(40), 90)]),
            found("2", 150)
        );
        assert_eq!(
            floor(&[(None, 900), (Some(500), 50), (Some(40), 90)]),
            found("1", 570)
        );
        assert_eq!(floor(&[(None, 100), (Some(40), 90), (None, 90)]), None);
    }
}
