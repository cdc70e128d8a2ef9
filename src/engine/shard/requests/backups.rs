//! Requests for a checkpoint that a backup is made of.
//!
//! Each waits for a durable checkpoint with everything that was committed when the request came. One is taken at once if
//! the last one is older.

use super::lag::Delayed;
use super::origin::Origin;
use super::pending::{Awaits, RequestKey};
use crate::base::limits::{SHARD_BACKUPS_WAITING_MAX, SHARD_QUEUE_REQUESTS_MAX};
use crate::base::{Index, Instant};
use crate::shard::Shard;
use crate::shard::event::{BackupSource, Caller, LocalRequest, Refusal, Response};

impl Shard {
    pub(in crate::shard) fn take_backup(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
    ) {
        if self.requests.lagging.len() >= SHARD_QUEUE_REQUESTS_MAX {
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        let key = self.requests.add(origin, deadline, Awaits::Read);
        self.start_after_lag(key, caller, Delayed::Backup);
    }

    pub(super) fn start_backup(&mut self, key: RequestKey, caller: Caller) {
        if self.requests.backups.len() >= SHARD_BACKUPS_WAITING_MAX {
            return self.finish(key, Err(Refusal::TooManyRequests));
        }
        // Nothing is committed before the first entry.
        let index = self.state.keyspace.committed_index().max(Index(1));
        let index = index.max(self.lost_through());
        self.requests.backups.push((index, key, caller));
    }

    /// Whether a backup needs a newer checkpoint than the last one.
    pub(in crate::shard) fn wants_backup(&self) -> bool {
        let last = self.storage.checkpoints.readable_index();
        let mut waiting = self.requests.backups.iter();
        waiting.any(|(index, ..)| *index > last)
    }

    /// Fails the requests that have waited for a checkpoint in vain. The cause usually lasts until an operator acts.
    pub(in crate::shard) fn refuse_backups(&mut self) {
        let last = self.storage.checkpoints.readable_index();
        let waiting = self
            .requests
            .backups
            .extract_if(.., |(index, ..)| *index > last);
        for (_, key, _) in Vec::from_iter(waiting) {
            self.finish(key, Err(Refusal::NoCheckpoint));
        }
    }

    /// Answers the requests for which the last checkpoint is new enough.
    #[cold]
    pub(in crate::shard) fn answer_backups(&mut self) {
        let last = self.storage.checkpoints.readable_index();
        for (index, key, caller) in std::mem::take(&mut self.requests.backups) {
            if self.stopping {
                self.finish(key, Err(Refusal::Stopped));
            } else if index <= last && self.has_auth() {
                // The checkpoint may be much newer than the state that has permitted the request.
                let permitted = self.authorize_local(&caller, LocalRequest::Checkpoint);
                let source = BackupSource {
                    index: last,
                    root_auth: self.copied_auth().cloned(),
                };
                self.finish(key, permitted.map(|()| Response::Checkpoint(source)));
            } else {
                self.requests.backups.push((index, key, caller));
            }
        }
    }
}
