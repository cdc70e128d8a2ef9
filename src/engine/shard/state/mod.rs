//! Replicated state and everything that changes it: requests are evaluated into entries, entries are applied.
//!
//! Each part of the state sees every entry, every commit and every cut, in the order of the log. [`State`] is the
//! one place that hands them on, so that no part can be left out.

pub(crate) mod applier;
pub(crate) mod auto_compaction;
mod body;
pub mod cluster;
pub(crate) mod entry;
pub(crate) mod evaluate;
pub(crate) mod first;
pub(crate) mod leases;
pub(crate) mod migration;
pub(crate) mod plan;
pub mod replay;
pub(crate) mod revision_pairs;
pub(crate) mod rows;
pub mod salvage;
mod tokens;
pub(crate) mod write_wait;

use self::applier::Applier;
use self::cluster::{ClusterChange, ClusterState};
use super::memory::heap::Heap;
use super::workers::{WorkerJob, take_pack_jobs};
use crate::base::{Feature, Index};
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::keyspace::write::digest::Digest;

/// Apply of the log: keys, members, alarms and versions.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) keyspace: Keyspace,
    pub(crate) cluster: ClusterState,
    /// Entries of the log that the keyspace does not hold yet.
    pub(crate) applier: Applier,
    /// Whether a quota is being counted, compaction left versions that could be freed now, or the heap is being defragmented.
    pub(crate) reclaiming: bool,
    pub(crate) heap: Heap,
}

impl State {
    /// Puts the changes of the entry at `index` in force. Its effects on keys go to the applier, and wait for
    /// [`State::apply`].
    pub(crate) fn change_cluster(
        &mut self,
        index: Index,
        changes: impl IntoIterator<Item = ClusterChange>,
    ) {
        for change in changes {
            self.cluster.apply(index, change);
        }
    }

    /// Takes the entry after the last one, which changes the cluster like this and no key.
    pub(crate) fn append_changes(
        &mut self,
        index: Index,
        changes: impl IntoIterator<Item = ClusterChange>,
    ) {
        self.change_cluster(index, changes);
        self.applier.push_nothing(index);
    }

    /// Applies effects on keys, in the order of the log, for what is left of the slice. Returns whether nothing is left.
    pub(crate) fn apply(&mut self, steps: &mut Steps) -> bool {
        self.applier.run(&mut self.keyspace, steps)
    }

    /// Counts new quotas, frees what compaction gave up, and then defragments the heap, for what is left of the slice.
    pub(crate) fn reclaim(&mut self, steps: &mut Steps) {
        let is_scanning = self.keyspace.scan_quotas(steps);
        let is_releasing = self.keyspace.release_unread(steps);
        self.reclaiming = is_releasing
            | self.keyspace.v2_mut().reclaim(steps)
            | self.keyspace.reclaim(steps)
            | is_scanning
            || self.heap.relocate(&mut self.keyspace, steps);
    }

    /// Packs for the rest of the slice.
    #[inline]
    pub(crate) fn pack(&mut self, steps: &mut Steps, jobs: &mut Vec<WorkerJob>) {
        if self.keyspace.has_packing() {
            self.keyspace.pack(steps);
            take_pack_jobs(&mut self.keyspace, jobs);
        }
    }

    /// Returns whether checkpoints and memory may hold packed versions.
    pub(crate) fn may_pack(&self) -> bool {
        self.cluster.feature_level() >= Feature::Differences.level()
    }

    /// Shows everything up to `index` to readers.
    pub(crate) fn commit(&mut self, index: Index) {
        self.keyspace.commit(index);
        self.cluster.commit(index);
    }

    /// Takes back every entry after `after`, which were cut from the log.
    pub(crate) fn truncate(&mut self, after: Index) {
        self.cluster.truncate(after);
        self.applier.truncate(&mut self.keyspace, after);
    }

    /// Returns the digest of the state at the committed `index`, unless it is not known any more.
    pub(crate) fn digest(&mut self, index: Index) -> Option<Digest> {
        let keys = self.keyspace.digest(index)?;
        if self.cluster.feature_level() < Feature::AuthDigest.level() {
            return Some(keys);
        }
        // The level may have risen after `index`.
        if self.cluster.changed_at() > index {
            return None;
        }
        Some(Digest(keys.0 ^ self.cluster.auth_digest(index)?))
    }

    /// Goes on from `state`, which a checkpoint holds. Returns the keyspace that it replaces.
    pub(crate) fn install(&mut self, state: State) -> Keyspace {
        let mut before = std::mem::replace(self, state);
        before.keyspace.end_snapshots();
        self.cluster.replaces(&before.cluster);
        if before.keyspace.shares_leases() {
            self.keyspace.share_leases();
        }
        // A change that this member has missed may have ended tokens.
        if self.cluster.auth().rights_revision() == before.cluster.auth().rights_revision() {
            self.cluster.tokens = std::mem::take(&mut before.cluster.tokens);
        }
        before.keyspace
    }
}
