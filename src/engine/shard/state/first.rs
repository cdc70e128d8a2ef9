//! First checkpoint of a cluster that begins with a state: after a restore, a salvage or `--force-new-cluster`.
//!
//! No log leads to it, as if another member had sent it. All first members make the same one from the same state.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::State;
use super::cluster::ClusterChange;
use crate::base::limits::SLICE_STEPS_MAX;
use crate::base::{ClusterId, Feature, FeatureLevel, Index, ShardId, Term};
use crate::checkpoint::{Block, CheckpointId, Origin, Writer};
use crate::keyspace::Keyspace;
use crate::keyspace::auth::AuthTable;
use crate::keyspace::steps::Steps;
use crate::keyspace::walk::state::StateWalk;
use crate::shard::event::Member;

/// State that a shard of a new cluster begins with.
pub struct FirstState {
    pub keyspace: Keyspace,
    pub auth: AuthTable,
    pub position: CheckpointId,
    /// Level at which a downgrade keeps the cluster, if one is enabled.
    pub downgrade_level: Option<FeatureLevel>,
}

/// Blocks of a [`FirstState`].
pub struct FirstCheckpoint {
    keyspace: Keyspace,
    writer: Writer,
}

impl FirstState {
    /// Position of a state without a log. An empty cluster has an entry at index 1 of term 1, which is another state.
    pub const POSITION: CheckpointId = CheckpointId {
        index: Index(2),
        term: Term(1),
    };

    /// Returns [`HistoryId::restored_from`](crate::base::HistoryId::restored_from) for the states of all shards.
    #[must_use]
    pub fn restored_from(states: &[FirstState]) -> u64 {
        let words = states.iter().flat_map(|FirstState { keyspace, auth, .. }| {
            let keys = keyspace.digest(keyspace.committed_index());
            [
                keys.expect("the committed digest is kept").0,
                keyspace.committed_revision().cast_unsigned(),
                keyspace.compacted_revision().cast_unsigned(),
                auth.digest(),
            ]
        });
        let chain = |hash, word: u64| xxh3_64_with_seed(&word.to_le_bytes(), hash);
        // Members that 0.4.0 has restored from the same file begin at another level, so they have another history.
        words
            .fold(Feature::Differences.level().0.into(), chain)
            .max(1)
    }

    /// Begins the checkpoint of a cluster with these members.
    pub fn checkpoint(
        self,
        (cluster, shard): (ClusterId, ShardId),
        members: impl Iterator<Item = Member>,
    ) -> FirstCheckpoint {
        let mut keyspace = self.keyspace;
        let (downgrade, packed) = (self.downgrade_level, Feature::Differences.level());
        let (level, auth) = match self.auth.quotas().all() {
            [] => (downgrade.unwrap_or(packed), self.auth.without_quotas()),
            _ => (Feature::Quotas.level(), self.auth),
        };
        let walk = StateWalk::new(&mut keyspace).with_packed(level >= packed);
        let origin = Origin {
            cluster,
            shard,
            term: self.position.term,
            mark: walk.mark(),
        };
        let changes = std::iter::once(ClusterChange::FeatureLevel(level))
            .chain(downgrade.map(|_| ClusterChange::Downgraded(true)))
            .chain(members.map(ClusterChange::MemberAdded))
            .chain(auth.changes().into_iter().map(ClusterChange::Auth));
        let mut state = State::default();
        for change in changes {
            state.cluster.apply(origin.mark.index, change);
        }
        state.cluster.commit(origin.mark.index);
        let writer = Writer::new(origin, walk, &state.rows(&origin));
        FirstCheckpoint { keyspace, writer }
    }
}

impl Iterator for FirstCheckpoint {
    type Item = Block;

    fn next(&mut self) -> Option<Block> {
        while !self.writer.is_done() {
            let mut steps = Steps::new(SLICE_STEPS_MAX);
            if let Some(block) = self.writer.next_block(&mut self.keyspace, &mut steps) {
                return Some(block);
            }
            if let Some(revision) = self.writer.corrupt_revision() {
                panic!(
                    "the value of revision {revision} has changed in memory: check this machine's memory, and try again"
                );
            }
        }
        None
    }
}
