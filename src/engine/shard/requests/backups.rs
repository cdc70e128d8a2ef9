//! Requests for a snapshot or a checkpoint.
//!
//! Each waits until this member has everything that was committed when the request came, also after a loss of its files.
//! A snapshot then begins in memory. A checkpoint is written at once, if the last one is older.

use std::sync::Arc;

use super::lag::Delayed;
use super::origin::Origin;
use super::pending::{Awaits, RequestKey};
use crate::base::limits::{SHARD_BACKUPS_MAX, SHARD_QUEUE_REQUESTS_MAX};
use crate::base::{Index, Instant};
use crate::keyspace::walk::snapshot_scan::SnapshotScan;
use crate::shard::Shard;
use crate::shard::event::{BackupSource, Caller, LocalRequest, Refusal, Response};

/// Request that waits.
pub(crate) struct WaitingBackup {
    pub(super) key: RequestKey,
    caller: Caller,
    /// [`LocalRequest::Snapshot`] or [`LocalRequest::Checkpoint`].
    request: LocalRequest,
    /// Index up to which the result has everything.
    index: Index,
}

impl WaitingBackup {
    fn needs_checkpoint(&self, last: Index) -> bool {
        matches!(self.request, LocalRequest::Checkpoint) && self.index > last
    }
}

impl Shard {
    pub(in crate::shard) fn take_backup(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
        request: LocalRequest,
    ) {
        if self.requests.lagging.len() >= SHARD_QUEUE_REQUESTS_MAX {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        let key = self.requests.add(origin, deadline, Awaits::Read);
        self.start_after_lag(key, caller, Delayed::Backup(request));
    }

    pub(super) fn start_backup(&mut self, key: RequestKey, caller: Caller, request: LocalRequest) {
        if self.requests.backups.len() + self.state.keyspace.snapshot_count() >= SHARD_BACKUPS_MAX {
            return self.finish(key, Err(Refusal::TooManyRequests));
        }
        // Nothing is committed before the first entry.
        let index = self.state.keyspace.committed_index().max(Index(1));
        self.requests.backups.push(WaitingBackup {
            key,
            caller,
            request,
            index: index.max(self.lost_through()),
        });
    }

    /// Returns whether a request needs a newer checkpoint than the last one.
    pub(in crate::shard) fn wants_backup(&self) -> bool {
        let last = self.storage.checkpoints.readable_index();
        let mut waiting = self.requests.backups.iter();
        waiting.any(|backup| backup.needs_checkpoint(last))
    }

    /// Fails the requests that have waited for a checkpoint in vain. The cause usually lasts until an operator acts.
    pub(in crate::shard) fn refuse_backups(&mut self) {
        let (last, waiting) = (
            self.storage.checkpoints.readable_index(),
            &mut self.requests.backups,
        );
        let failed = waiting.extract_if(.., |backup| backup.needs_checkpoint(last));
        for backup in Vec::from_iter(failed) {
            self.finish(backup.key, Err(Refusal::NoCheckpoint));
        }
    }

    /// Responds to the requests that need not wait any longer.
    #[cold]
    pub(in crate::shard) fn answer_backups(&mut self) {
        for backup in std::mem::take(&mut self.requests.backups) {
            if self.stopping {
                self.finish(backup.key, Err(Refusal::Stopped));
            } else if let Some(response) = self.backup_response(&backup) {
                // The state may be much newer than the one that has permitted the request.
                let permitted = self.authorize_local(&backup.caller, backup.request);
                self.finish(backup.key, permitted.map(|()| response));
            } else {
                self.requests.backups.push(backup);
            }
        }
    }

    fn backup_response(&mut self, backup: &WaitingBackup) -> Option<Response> {
        if !self.has_auth() {
            return None;
        }
        if matches!(backup.request, LocalRequest::Checkpoint) {
            let last = self.storage.checkpoints.readable_index();
            return (backup.index <= last).then_some(Response::Checkpoint(last));
        }
        let (index, cluster) = (self.state.keyspace.committed_index(), &self.state.cluster);
        // Committed entries may still wait in the applier. Users and roles are then those of a later index than the keys.
        if index < backup.index || !self.has_keys() || !cluster.is_unchanged_after(index) {
            return None;
        }
        let term = self.raft.log().term_at(index)?;
        let root_auth = self.copied_auth().map(Arc::clone);
        let (scope, scan) = SnapshotScan::begin(&mut self.state.keyspace);
        Some(Response::Snapshot(Box::new(BackupSource {
            scope,
            scan,
            term,
            has_root_auth: root_auth.is_some(),
            auth: root_auth.unwrap_or_else(|| cluster.shared_auth().1),
            migration: cluster.migration(),
            founding: cluster.founding(),
        })))
    }
}
