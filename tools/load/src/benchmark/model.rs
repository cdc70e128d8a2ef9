//! Model of a put on the measured disks and links, for any leader, any lost member and any client host. Pure.
//!
//! A put takes a round trip from its client to the leader. It then waits for the member that completes the majority: for
//! the round trip to it, unless that is the leader, and for its sync.

use std::collections::BTreeMap;

use super::Link;
use crate::report::pairs::distinct;
use crate::result::sum;

pub(super) struct Model<'a> {
    /// Voters, each with the median of its syncs.
    pub(super) members: Vec<(&'a str, u64)>,
    pub(super) clients: Vec<&'a str>,
    /// Round trips by their two ends, and by whether the first is a client host.
    links: BTreeMap<(&'a str, &'a str, bool), u64>,
    puts_per_second: f64,
}

/// Critical path of a put.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path<'a> {
    pub(super) client: &'a str,
    pub(super) leader: &'a str,
    pub(super) lost: Option<&'a str>,
    /// Member that completes the majority.
    pub(super) member: &'a str,
    pub(super) client_ns: u64,
    pub(super) peer_ns: u64,
    pub(super) sync_ns: u64,
    /// Typical wait for the end of the previous sync. It is no part of the floor.
    pub(super) wait_ns: u64,
}

impl<'a> Model<'a> {
    /// Returns `None` unless each link is known in at least one direction.
    pub(super) fn new(
        members: Vec<(&'a str, u64)>,
        links: &'a [Link],
        puts_per_second: f64,
    ) -> Option<Model<'a>> {
        let of_clients = links.iter().filter(|link| link.is_from_client);
        let reversed = links
            .iter()
            .map(|link| ((&*link.to, &*link.from, false), link.round_trip_ns));
        let measured = links.iter().map(|link| {
            (
                (&*link.from, &*link.to, link.is_from_client),
                link.round_trip_ns,
            )
        });
        let own = members.iter().map(|(name, _)| ((*name, *name, false), 0));
        let model = Model {
            clients: distinct(of_clients.map(|link| &*link.from)),
            links: reversed.chain(measured).chain(own).collect(),
            members,
            puts_per_second,
        };
        let reaches_all = |from, is_client| {
            model
                .names()
                .all(|to| model.links.contains_key(&(from, to, is_client)))
        };
        let is_known = model.names().all(|from| reaches_all(from, false))
            && model.clients.iter().all(|from| reaches_all(from, true));
        (is_known && !model.clients.is_empty()).then_some(model)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.members.iter().map(|(name, _)| *name)
    }

    pub(super) fn client_ns(&self, client: &'a str, member: &'a str) -> u64 {
        self.links[&(client, member, true)]
    }

    /// Returns the round trip within which a member reaches a majority.
    pub(super) fn majority_ns(&self, from: &'a str) -> u64 {
        let peer_ns = |to, _| self.links[&(from, to, false)];
        self.majority(None, peer_ns).map_or(0, |(ns, ..)| ns)
    }

    /// Returns the path from `client`, or from the farthest client host; `None` if no majority is left.
    pub(super) fn path(
        &self,
        client: Option<&'a str>,
        leader: &'a str,
        lost: Option<&'a str>,
    ) -> Option<Path<'a>> {
        let farthest = || {
            self.clients
                .iter()
                .copied()
                .max_by_key(|it| self.client_ns(it, leader))
        };
        let client = client.or_else(farthest)?;
        let floor = |member, sync_ns| self.links[&(leader, member, false)].saturating_add(sync_ns);
        let typical =
            |member, sync_ns| floor(member, sync_ns).saturating_add(self.wait_ns(sync_ns));
        let (floor_ns, member, sync_ns) = self.majority(lost, floor)?;
        Some(Path {
            client,
            leader,
            lost,
            member,
            client_ns: self.client_ns(client, leader),
            peer_ns: floor_ns - sync_ns,
            sync_ns,
            wait_ns: self.majority(lost, typical)?.0 - floor_ns,
        })
    }

    /// Returns the slowest path after the loss of one member. Any other member may succeed a lost leader.
    pub(super) fn worst_loss(&self, leader: &'a str) -> Option<Path<'a>> {
        let others = self.names().filter(|other| *other != leader);
        let cases = others.flat_map(|other| [(leader, other), (other, leader)]);
        let paths = cases.filter_map(|(leader, lost)| self.path(None, leader, Some(lost)));
        paths.max_by_key(Path::typical_ns)
    }

    /// Returns the time, the name and the sync of the member that completes the majority.
    fn majority(
        &self,
        lost: Option<&str>,
        time_ns: impl Fn(&'a str, u64) -> u64,
    ) -> Option<(u64, &'a str, u64)> {
        let up = self.members.iter().filter(|(name, _)| Some(*name) != lost);
        let mut all =
            Vec::from_iter(up.map(|&(name, sync_ns)| (time_ns(name, sync_ns), name, sync_ns)));
        all.sort_unstable();
        all.get(self.members.len() / 2).copied()
    }

    /// On a disk that is always busy, a put waits for half a sync. If it is idle half the time, the median put does not.
    fn wait_ns(&self, sync_ns: u64) -> u64 {
        let busy_share = self.puts_per_second * sync_ns as f64 / 1e9;
        (sync_ns as f64 * (busy_share - 0.5).clamp(0.0, 0.5)) as u64
    }
}

impl Path<'_> {
    /// Returns the time that no program could beat.
    pub(super) fn floor_ns(&self) -> u64 {
        sum([self.client_ns, self.peer_ns, self.sync_ns].into_iter())
    }

    pub(super) fn typical_ns(&self) -> u64 {
        self.floor_ns().saturating_add(self.wait_ns)
    }
}
