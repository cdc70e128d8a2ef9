//! Admission of other members: which connections are accepted, and which new members may join.
//!
//! The shard hands an [`Admission`] to its driver after each change. The driver asks it about every greeting, on both
//! sides of a connection.

use crate::base::planted::Defect;
use crate::base::{FeatureLevel, HistoryId, Incarnation, Index, MemberId};
use crate::raft::PeerIncarnations;
use crate::shard::Shard;
use crate::shard::event::Member;

/// Decides which connections of other members are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    pub history: HistoryId,
    /// Data directories that belong to members.
    pub peer_incarnations: PeerIncarnations,
    /// Feature level of the cluster. A member whose build knows less could not read the messages.
    pub level: FeatureLevel,
    /// Committed members, this one included: a new member that asks finds itself here.
    pub members: Vec<Member>,
    /// Index of the last committed change of the cluster's state.
    pub members_at: Index,
    /// Members whose addition is not committed yet. They count for the quorum already, so they must be able to join.
    pub uncommitted_members: Vec<Member>,
}

/// Statement of a member about itself, when it connects or accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Greeting {
    pub member: MemberId,
    pub history: HistoryId,
    pub incarnation: Incarnation,
    /// Whether the sender knows that a committed entry names that incarnation.
    pub committed: bool,
    /// Highest feature level that its build knows.
    pub level: FeatureLevel,
}

/// Reason to reject a greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The history ids differ. A rejection by that peer means nothing, and must not reach consensus.
    OtherHistory,
    /// Another data directory belongs to the member id. The rejected member passes that to its consensus.
    OtherIncarnation,
    /// The peer's build is below the level of the cluster, or below [`FeatureLevel::OLDEST_BUILD`].
    OldBuild,
}

impl Admission {
    /// Decides about the greeting of a peer.
    pub fn judge(&self, peer: &Greeting) -> Result<(), Rejection> {
        if !self.history.matches(peer.history) {
            return Err(Rejection::OtherHistory);
        }
        let incarnations = &self.peer_incarnations;
        if !incarnations.admit(peer.member, peer.incarnation, peer.committed) {
            return Err(Rejection::OtherIncarnation);
        }
        if peer.level < self.level.max(FeatureLevel::OLDEST_BUILD) {
            return Err(Rejection::OldBuild);
        }
        Ok(())
    }
}

impl Shard {
    /// Returns what decides which connections of other members are accepted.
    #[must_use]
    pub fn admission(&self) -> Admission {
        let (cluster, planted) = (&self.state.cluster, self.settings.planted);
        let mut history = HistoryId {
            restored_from: self.settings.restored_from,
            founding: cluster.founding(),
        };
        if planted.has(Defect::OtherHistoryAdmitted) {
            history = HistoryId::default();
        }
        let uncommitted = cluster.members_at_head().filter(|member| {
            !cluster.is_member(member.id) && !planted.has(Defect::JoinsOnlyWhenCommitted)
        });
        Admission {
            history,
            peer_incarnations: self.raft.peer_incarnations(),
            level: cluster.feature_level(),
            members: cluster.members(),
            members_at: cluster.changed_at(),
            uncommitted_members: uncommitted.cloned().collect(),
        }
    }
}
