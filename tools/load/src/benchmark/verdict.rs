//! Conclusions from the model of the hardware and the measured puts together. Pure.
//!
//! Must never advise without evidence, nor name a difference that [`exceeds`] takes for noise.

use super::model::{Model, Path};
use crate::report::Block;
use crate::report::number::time;
use crate::result::sum;

/// Difference between equal hosts that idle CPUs and virtual machines may cause.
const NOISE_NS: u64 = 300_000;
const LEADER_CPU: &str = "the leader's CPU. Give the members fast CPUs of their own, and apply the remedies of preflight";

pub(super) struct Verdict<'a> {
    pub(super) model: Model<'a>,
    /// Path of the client host with the highest latency at the leader.
    pub(super) path: Path<'a>,
    pub(super) p50_ns: u64,
    /// Measured p50 and name of each client host, if the result has them.
    pub(super) clients: Vec<(u64, &'a str)>,
    /// Stages of the leader's typical write.
    pub(super) stages_us: Option<[f64; 6]>,
    /// Set if the slowest puts have waited for CPUs. Late threads then look like a slow network.
    pub(super) lacks_cpu: bool,
}

/// Returns whether a time is clearly longer than another.
pub(super) fn exceeds(ns: u64, other_ns: u64) -> bool {
    ns > sum([other_ns, other_ns / 2, NOISE_NS].into_iter())
}

impl<'a> Verdict<'a> {
    /// Returns `None` if the model contradicts the measured latency, beyond the precision of the syncs.
    pub(super) fn checked(self) -> Option<Verdict<'a>> {
        (self.path.floor_ns() <= self.p50_ns.saturating_add(self.p50_ns / 10)).then_some(self)
    }

    pub(super) fn floor_ns(&self) -> u64 {
        self.path.floor_ns().min(self.p50_ns)
    }

    /// Returns the highest p50 to expect on another path. Each client host keeps its own time outside of disks and links.
    pub(super) fn predicted_ns(&self, path: &Path<'_>) -> u64 {
        let moved = |p50_ns: u64, [old, new]: [Path<'_>; 2]| {
            new.typical_ns()
                .saturating_add(p50_ns.saturating_sub(old.typical_ns()))
        };
        let both = [self.path, *path];
        let each = self.clients.iter().map(|&(p50_ns, client)| {
            let own = both.map(|path| Path {
                client_ns: self.model.client_ns(client, path.leader),
                ..path
            });
            moved(p50_ns, own)
        });
        each.max().unwrap_or(moved(self.p50_ns, both))
    }

    /// Returns the path and the p50 after the worst loss of one member; `None` if any loss stops the cluster.
    pub(super) fn after_loss(&self) -> Option<(Path<'a>, u64)> {
        let path = self.model.worst_loss(self.path.leader)?;
        Some((path, self.predicted_ns(&path)))
    }

    /// Returns the sentences about the leader, the hosts that differ, the worst loss, and what to improve.
    pub(super) fn blocks(&self) -> Vec<Block> {
        let (model, leader) = (&self.model, self.path.leader);
        let paths = model
            .names()
            .filter_map(|name| model.path(None, name, None));
        let mut times = Vec::from_iter(paths.map(|path| (self.predicted_ns(&path), path.leader)));
        let own_ns = times
            .iter()
            .find(|it| it.1 == leader)
            .expect("a leader is a member")
            .0;
        times.sort_unstable();
        let best_ns = times[0].0;
        times.retain(|(ns, _)| exceeds(own_ns, *ns) && !exceeds(*ns, best_ns));
        let better = Vec::from_iter(times.iter().map(|it| it.1));
        // The advice comes from the present leader's latency, so it does not apply after a move.
        let advice = self.improvement().filter(|_| better.is_empty());
        let mut blocks = Vec::new();
        if !better.is_empty() {
            blocks.push(Block::Warning(format!(
                "Move the leader from {leader} to {}: a put then takes about {}. Give that member the highest leader-priority.",
                better.join(" or "),
                time(best_ns)
            )));
        } else if advice != Some(LEADER_CPU) {
            // The model does not know the CPUs of other leaders.
            blocks.push(Block::Text(format!(
                "No other leader would be clearly faster than {leader}."
            )));
        }
        let next = better.first().copied().unwrap_or(leader);
        let distances = model.names().map(|name| (name, model.majority_ns(name)));
        let clients = model
            .clients
            .iter()
            .map(|name| (*name, model.client_ns(name, next)));
        blocks.extend(slow_disks(model.members.clone()));
        blocks.extend(differing("it reaches a majority in", distances.collect()));
        blocks.extend(differing(
            &format!("it reaches {next} in"),
            clients.collect(),
        ));
        blocks.push(self.worst_loss());
        blocks.extend(advice.map(|advice| Block::Text(format!("Improve first: {advice}."))));
        blocks
    }

    fn worst_loss(&self) -> Block {
        let Some((path, ns)) = self.after_loss() else {
            return Block::Text("The loss of any member stops this cluster.".to_owned());
        };
        let (lost, about) = (path.lost.unwrap_or_default(), time(ns));
        let Path { leader, member, .. } = path;
        match exceeds(ns, self.p50_ns) {
            true => Block::Warning(format!(
                "After the loss of {lost}, a put may take about {about}: with {leader} as the leader, it waits for {member}."
            )),
            false => Block::Text(format!(
                "After the worst loss of one member, a put takes about {about}."
            )),
        }
    }

    /// Divides the measured p50 into the floor and, by the leader's stages, the time above it.
    pub(super) fn parts(&self) -> Vec<(String, u64)> {
        let Path {
            client,
            leader,
            member,
            ..
        } = self.path;
        let mut parts = vec![
            (
                format!("round trip from {client} to {leader}"),
                self.path.client_ns,
            ),
            (
                format!("round trip from {leader} to {member}"),
                self.path.peer_ns,
            ),
            (format!("sync at {member}"), self.path.sync_ns),
        ];
        let places = [
            "the disks",
            "between the members",
            "the leader's work",
            "the client and its link",
        ];
        match self.above_floor() {
            Some(times) => parts.extend(
                places
                    .map(|it| format!("above the floor: {it}"))
                    .into_iter()
                    .zip(times),
            ),
            None => parts.push(("above the floor".to_owned(), self.p50_ns - self.floor_ns())),
        }
        parts.retain(|(_, ns)| *ns > 0);
        parts
    }

    /// Returns the time above the floor at the disks, between the members, at the leader, and towards the client.
    fn above_floor(&self) -> Option<[u64; 4]> {
        let [queue, evaluation, sync, peer, apply, send] = self.stages_us?;
        let (path, mut left_ns) = (self.path, self.p50_ns - self.floor_ns());
        let beyond_floor =
            |us: f64| ((us * 1e3) as u64).saturating_sub(path.floor_ns() - path.client_ns);
        let commit_ns = beyond_floor(sync + peer);
        let disk_ns = beyond_floor(sync).max(path.wait_ns).min(commit_ns);
        let work_ns = ((queue + evaluation + apply + send) * 1e3) as u64;
        Some([disk_ns, commit_ns - disk_ns, work_ns, u64::MAX].map(|ns| {
            let taken_ns = ns.min(left_ns);
            left_ns -= taken_ns;
            taken_ns
        }))
    }

    /// Returns the advice for the part that clearly exceeds all others together.
    fn improvement(&self) -> Option<&'static str> {
        let [disk_ns, peer_ns, work_ns, client_ns] =
            self.above_floor().unwrap_or([self.path.wait_ns, 0, 0, 0]);
        let of_network = |ns| if self.lacks_cpu { 0 } else { ns };
        let path = self.path;
        let parts = [
            (
                path.sync_ns + disk_ns,
                "the disks. A majority needs SSDs with power-loss protection. With --load-disks, each host's preflight names its fastest write mode",
            ),
            (
                path.peer_ns,
                "the network between the members. Move a majority closer together",
            ),
            (
                path.peer_ns + of_network(peer_ns),
                "the network between the members. Puts take far longer on it than its round trip, so check its bandwidth",
            ),
            (
                path.client_ns,
                "the network between clients and members. Move the clients closer to the leader",
            ),
            (
                path.client_ns + of_network(client_ns),
                "the way between clients and members. Check its bandwidth, and that the client hosts have idle CPUs",
            ),
            (work_ns, LEADER_CPU),
        ];
        let is_dominant = |(ns, _): &(u64, _)| exceeds(*ns, self.p50_ns.saturating_sub(*ns));
        parts
            .into_iter()
            .find(is_dominant)
            .map(|(_, advice)| advice)
    }
}

pub(super) fn slow_disks(syncs: Vec<(&str, u64)>) -> Vec<Block> {
    differing("its disk syncs in", syncs)
}

/// Returns a warning for each host whose time clearly exceeds the shortest one.
fn differing(what: &str, times: Vec<(&str, u64)>) -> Vec<Block> {
    let (best, best_ns) = times
        .iter()
        .copied()
        .min_by_key(|it| it.1)
        .unwrap_or_default();
    let warning = |(name, ns)| {
        Block::Warning(format!(
            "{name} differs from its peers: {what} {}, against {} for {best}.",
            time(ns),
            time(best_ns)
        ))
    };
    times
        .into_iter()
        .filter(|(_, ns)| exceeds(*ns, best_ns))
        .map(warning)
        .collect()
}
