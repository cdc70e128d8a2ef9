//! Decisions of the pods, as pure functions of what they have observed.
//!
//! - Only pod 0 bootstraps a cluster, and only if every wanted pod has responded that it has no data.
//! - A pod forces a new cluster only if every other wanted pod has responded that it has no member.
//! - A member is removed only if its pod has responded that it lost the data, or if the pod is neither wanted nor
//!   running. A majority of the remaining voters must respond.
//! - A member is added only if its pod is wanted and waiting, as a learner, and while there is no other learner.
//!
//! Pods learn a new number of replicas at different times. Leaders with different numbers still cannot undo each
//! other's changes: an addition needs a running pod, and a removal for the number needs a stopped one.

#[cfg(test)]
mod tests;

use kontiki_engine::base::{ClusterId, MemberId};
use kontiki_engine::raft::majority_size;

/// Result of asking one pod. A survey has one for each ordinal, from zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pod {
    /// The pod's name has no address.
    Unresolved,
    /// The pod does not respond, or another pod responds at its address.
    Unreachable,
    /// The pod waits, and has no data.
    Empty,
    /// The pod waits, and has the data of a removed member.
    Removed,
    /// The pod runs a member.
    Member(View),
}

/// Identifies the data of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct History {
    pub(super) cluster: ClusterId,
    pub(super) restored_from: u64,
}

/// Committed members, as one member knows them. It may lag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct View {
    pub(super) history: History,
    /// Log index of this list.
    pub(super) index: u64,
    pub(super) members: Vec<Listed>,
}

/// Member in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) id: MemberId,
    /// `None` for a member that is no pod of the set.
    pub(super) ordinal: Option<usize>,
    /// Whether the id belongs to a data directory already.
    pub(super) has_started: bool,
}

/// Member in a pod's data directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Own {
    pub(super) history: History,
    pub(super) id: MemberId,
    /// Index of a list that has the member, if one is known.
    pub(super) listed_at: Option<u64>,
}

/// Pod that has no member to run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newcomer {
    pub(super) ordinal: usize,
    pub(super) replicas: usize,
    pub(super) may_bootstrap: bool,
}

/// Next step of a [`Newcomer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Bootstrap,
    /// Start as the member `id` in the list of the pod `source`.
    Join {
        source: usize,
        id: MemberId,
    },
    Wait(Obstacle),
}

/// State of the leader, read after the earlier survey and before the later one.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) own: Own,
    pub(super) replicas: usize,
    pub(super) members: Vec<(Listed, Role)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    Learner { is_in_sync: bool },
}

/// Next step of the [`Leader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Add a learner for the pod with this ordinal.
    Add(usize),
    Promote(MemberId),
    /// Remove a member whose pod has lost its data.
    RemoveLost(MemberId),
    /// Remove a member whose pod is neither wanted nor running.
    RemoveUnwanted(MemberId),
    Wait(Obstacle),
    Settled,
}

/// Reason to wait. The numbers are ordinals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("pod {0} does not respond")]
    Silent(usize),
    #[error(
        "pod {0} has the data of a removed member, and no member responds; to begin a new cluster, delete its volume"
    )]
    OldData(usize),
    #[error(
        "no pod has data, and pod 0 bootstraps the cluster unless it has --initial-cluster-state=existing"
    )]
    NoCluster,
    #[error(
        "the cluster has not added this pod yet; that needs a leader, and a --replicas-file that includes this pod"
    )]
    NotAdded,
    #[error("learner {0} has not caught up")]
    Learner(MemberId),
    #[error("removing member {0} would leave no majority of responding voters")]
    Quorum(MemberId),
    #[error("pod {0} is beyond the number in --replicas-file, and stays a member while it runs")]
    Unwanted(usize),
    #[error(
        "pod {0} runs a member that this cluster does not list; if its data is not needed, delete its volume"
    )]
    Foreign(usize),
    #[error("pod {0} runs a member")]
    Running(usize),
}

/// Returns the next step of a pod without a member, from two successive surveys of all ordinals.
pub(super) fn next_start(newcomer: Newcomer, earlier: &[Pod], pods: &[Pod]) -> Start {
    for (source, view) in views(pods) {
        let mut members = view.members.iter();
        if let Some(&Listed { id, .. }) = members.find(|one| one.ordinal == Some(newcomer.ordinal))
            && !has_started(id, pods)
            // A lagging member alone may not know that the id was used.
            && majority_agrees(view, id, pods, |other| other.lists(id))
        {
            return Start::Join { source, id };
        }
    }
    if views(pods).next().is_some() {
        return Start::Wait(Obstacle::NotAdded);
    }
    let obstacle = |pods: &[Pod]| {
        (0..newcomer.replicas.max(pods.len())).find_map(|ordinal| match pods.get(ordinal) {
            Some(Pod::Empty) => None,
            Some(Pod::Unresolved) if ordinal >= newcomer.replicas => None,
            Some(Pod::Removed) => Some(Obstacle::OldData(ordinal)),
            _ => Some(Obstacle::Silent(ordinal)),
        })
    };
    // A survey is not atomic: data could move from a pod that is asked late to one that was asked early.
    match (obstacle(pods), obstacle(earlier)) {
        (None, None) if newcomer.ordinal == 0 && newcomer.may_bootstrap => Start::Bootstrap,
        (obstacle, _) => Start::Wait(obstacle.unwrap_or(Obstacle::NoCluster)),
    }
}

/// Returns why the pod `own` must not force a new cluster, from a survey of all ordinals. A silent pod may be forcing
/// one too.
pub(super) fn obstacle_to_force(own: usize, replicas: usize, pods: &[Pod]) -> Option<Obstacle> {
    let mut others = (0..replicas.max(pods.len())).filter(|ordinal| *ordinal != own);
    others.find_map(|ordinal| match pods.get(ordinal) {
        Some(Pod::Empty | Pod::Removed) => None,
        Some(Pod::Unresolved) if ordinal >= replicas => None,
        Some(Pod::Member(_)) => Some(Obstacle::Running(ordinal)),
        _ => Some(Obstacle::Silent(ordinal)),
    })
}

/// Returns whether a survey proves that a member was removed. An id is never added twice, so any later list without it
/// would do. The majority rules out the list of an earlier restore of the same backup.
pub(super) fn is_removed(own: Own, pods: &[Pod]) -> bool {
    let omits = |view: &View| {
        view.history == own.history
            && own.listed_at.is_some_and(|index| view.index >= index)
            && !view.lists(own.id)
    };
    views(pods).any(|(_, view)| omits(view) && majority_agrees(view, own.id, pods, omits))
}

/// Returns the next step of the leader, from two successive surveys of the wanted pods and those of the members.
pub(super) fn next_step(leader: &Leader, earlier: &[Pod], pods: &[Pod]) -> Step {
    let mut obstacle = None;
    for &(member, role) in &leader.members {
        match leader.removal(member, earlier, pods) {
            Some(_) if role == Role::Voter && !leader.keeps_quorum_without(member.id, pods) => {
                obstacle = Some(Obstacle::Quorum(member.id));
            }
            Some(removal) => return removal,
            None => {}
        }
    }
    let mut members = leader.members.iter();
    if let Some(&(learner, role)) = members.find(|(_, role)| *role != Role::Voter) {
        let is_ready = role == Role::Learner { is_in_sync: true } && leader.responds(learner, pods);
        return match learner.ordinal {
            Some(ordinal) if ordinal >= leader.replicas => Step::Wait(Obstacle::Unwanted(ordinal)),
            Some(_) if is_ready => Step::Promote(learner.id),
            _ => Step::Wait(Obstacle::Learner(learner.id)),
        };
    }
    for (ordinal, pod) in pods.iter().enumerate() {
        let mut members = leader.members.iter().map(|(member, _)| *member);
        let member = members.find(|member| member.ordinal == Some(ordinal));
        let found = match (member, ordinal < leader.replicas, pod) {
            (None, true, Pod::Empty | Pod::Removed) => return Step::Add(ordinal),
            (None, false, _) => continue,
            (Some(member), true, _) if leader.responds(member, pods) => continue,
            (Some(_), false, Pod::Member(_)) => Obstacle::Unwanted(ordinal),
            (_, true, Pod::Member(_)) => Obstacle::Foreign(ordinal),
            _ => Obstacle::Silent(ordinal),
        };
        obstacle.get_or_insert(found);
    }
    obstacle.map_or(Step::Settled, Step::Wait)
}

impl Leader {
    fn removal(&self, member: Listed, earlier: &[Pod], pods: &[Pod]) -> Option<Step> {
        let ordinal = member.ordinal.filter(|_| member.id != self.own.id)?;
        let is_silent =
            |pods: &[Pod]| matches!(pods.get(ordinal), Some(Pod::Unresolved | Pod::Unreachable));
        // The start must be known from before the pod's response: a pod waits until it starts.
        if matches!(pods.get(ordinal), Some(Pod::Empty | Pod::Removed))
            && (member.has_started || has_started(member.id, earlier))
        {
            return Some(Step::RemoveLost(member.id));
        }
        (ordinal >= self.replicas && is_silent(earlier) && is_silent(pods))
            .then_some(Step::RemoveUnwanted(member.id))
    }

    fn keeps_quorum_without(&self, id: MemberId, pods: &[Pod]) -> bool {
        let members = self.members.iter();
        let voters = members.filter(|(member, role)| *role == Role::Voter && member.id != id);
        let responding = voters
            .clone()
            .filter(|(voter, _)| self.responds(*voter, pods));
        responding.count() >= majority_size(voters.count())
    }

    fn responds(&self, member: Listed, pods: &[Pod]) -> bool {
        member.id == self.own.id
            || view_of(member, pods).is_some_and(|view| view.history == self.own.history)
    }
}

impl View {
    fn lists(&self, id: MemberId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }
}

/// Returns whether a majority of the pods in `view`, apart from `own`, has a list that passes `test`.
fn majority_agrees(view: &View, own: MemberId, pods: &[Pod], test: impl Fn(&View) -> bool) -> bool {
    let members = view.members.iter();
    let others = members.filter(|member| member.id != own && member.ordinal.is_some());
    let agreeing = others
        .clone()
        .filter(|member| view_of(**member, pods).is_some_and(&test));
    agreeing.count() >= majority_size(others.count())
}

fn has_started(id: MemberId, pods: &[Pod]) -> bool {
    let mut members = views(pods).flat_map(|(_, view)| &view.members);
    members.any(|member| member.id == id && member.has_started)
}

fn views(pods: &[Pod]) -> impl Iterator<Item = (usize, &View)> {
    let pods = pods.iter().enumerate();
    pods.filter_map(|(ordinal, pod)| match pod {
        Pod::Member(view) => Some((ordinal, view)),
        _ => None,
    })
}

fn view_of(member: Listed, pods: &[Pod]) -> Option<&View> {
    match pods.get(member.ordinal?)? {
        Pod::Member(view) => Some(view),
        _ => None,
    }
}
