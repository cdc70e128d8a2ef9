//! View of the root shard's committed state, for a prefix shard of the same member.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::timeouts::TimeoutPolicy;
use crate::base::{Index, LeaseId, MemberId, ShardId};
use crate::keyspace::auth::{AuthTable, TokenDigest};
use crate::keyspace::leases::Grant;
use crate::keyspace::steps::Steps;
use crate::raft::ReadMode;
use crate::shard::Shard;
use crate::shard::event::{Caller, Member};

#[derive(Clone, Debug, Default)]
pub struct RootQuestion {
    pub(crate) is_linearizable: bool,
    pub(super) from: ShardId,
    /// Members that the asking shard has removed.
    pub(super) removed: BTreeSet<MemberId>,
    pub(super) leases: Vec<LeaseId>,
    /// Index of an earlier view. Asks for the leases that have ended since.
    pub(super) since: Option<Index>,
    /// Tokens to look up. That counts as a use.
    pub(super) tokens: Vec<TokenDigest>,
}

#[derive(Clone, Debug)]
pub struct RootView {
    pub(super) index: Index,
    pub(super) revision: i64,
    pub(super) floor: i64,
    pub(super) auth: Arc<AuthTable>,
    pub(super) auth_changed_at: Index,
    /// Callers in the order of the tokens.
    pub(super) callers: Vec<Caller>,
    /// Leases of the question, and those that have ended. An ended lease may have a successor with the same id.
    pub(super) leases: Vec<(LeaseId, Option<Grant>)>,
    pub(super) has_all_ended: bool,
    pub(super) is_downgraded: bool,
    pub(super) group: RootGroup,
}

#[derive(Clone, Debug)]
pub(super) struct RootGroup {
    pub(super) members: Vec<Member>,
    pub(super) leaving: BTreeSet<MemberId>,
    pub(super) leader: Option<MemberId>,
    pub(super) read_mode: ReadMode,
    pub(super) timeout_policy: TimeoutPolicy,
}

impl Shard {
    pub(in crate::shard) fn root_view(
        &mut self,
        question: RootQuestion,
        steps: &mut Steps,
    ) -> RootView {
        let RootQuestion {
            from,
            removed,
            mut leases,
            since,
            tokens,
            ..
        } = question;
        self.sharding
            .members
            .removed
            .entry(from)
            .or_default()
            .extend(removed);
        let callers = tokens.iter().map(|token| self.caller_of(*token)).collect();
        let (keyspace, cluster) = (&self.state.keyspace, &self.state.cluster);
        let ended = since.and_then(|index| keyspace.leases_ended_since(index));
        leases.extend(ended.iter().flatten());
        steps.take_many(leases.len() + tokens.len());
        let (auth_changed_at, auth) = cluster.shared_auth();
        RootView {
            index: keyspace.committed_index(),
            revision: keyspace.committed_revision(),
            floor: keyspace.compacted_revision(),
            auth,
            auth_changed_at,
            callers,
            leases: keyspace.committed_grants(&leases),
            has_all_ended: ended.is_some(),
            is_downgraded: cluster.is_downgraded(),
            group: RootGroup {
                members: cluster.members(),
                leaving: cluster.leaving().clone(),
                leader: self.raft.leader(),
                read_mode: cluster.read_mode(),
                timeout_policy: cluster.timeout_policy(),
            },
        }
    }
}
