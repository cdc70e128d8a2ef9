//! Snapshots among the calls of a connection: a checkpoint of the shard, then the messages of a thread.
//!
//! A linearizable read precedes a snapshot, so that a lagging member catches up first. Without a leader the read fails,
//! and the snapshot is made with a warning: it may be the last copy of the data.

use std::task::{Context, Poll};
use std::time::Duration;

use kontiki_engine::base::limits::WHOLE_STATE_TIME_MAX;
use kontiki_engine::shard::event::{Answer, LocalRequest, ReadRequest, Response};
use kontiki_etcd::api::maintenance::SnapshotRequest;
use kontiki_etcd::api::status::{self, Code, Status};

use super::{Calls, Sink};
use crate::budget::Share;
use crate::calls::backups::{BACKUP_HELD_BYTES, BACKUPS_FULL, Confirmation, Output};
use crate::calls::call::{BackupCall, Body, State};

/// Time for the read before a snapshot. Leaves most of the usual deadline of 5 s for the snapshot.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(2);

impl<S: Sink> Calls<S> {
    /// Returns whether the cluster has several shards, and a call names none of them.
    pub(super) fn omits_shard(&self, slot: u32) -> bool {
        !self.edge.config.prefixes.is_empty() && !self.calls[slot as usize].names_shard
    }

    /// Begins a snapshot: asks the shard for a read.
    pub(super) fn begin_backup(&mut self, slot: u32, request: SnapshotRequest) {
        if self.omits_shard(slot) && !request.is_of_all_shards {
            return self.end(slot, &status::NO_SHARD_NAMED);
        }
        let running = self.edge.config.backups.begin();
        let Some(running) = running.filter(|_| self.has_room(Share::Listings, BACKUP_HELD_BYTES))
        else {
            return self.refuse(slot, BACKUPS_FULL);
        };
        self.hold(slot, Share::Listings, BACKUP_HELD_BYTES);
        self.calls[slot as usize].state = State::Backup(Box::new(BackupCall {
            request,
            running: Some(running),
            messages: None,
            sorting: self.edge.budget.hold(Share::Backups),
            body: Body::default(),
        }));
        let call = &self.calls[slot as usize];
        let (shard, caller) = (call.shard, call.caller.clone());
        let read = ReadRequest::MemberList.into();
        self.submit(slot, shard, CONFIRMATION_TIME_MAX, caller, read);
    }

    fn ask_for_checkpoint(&mut self, slot: u32) {
        let request = LocalRequest::Checkpoint.into();
        self.ask_shard_within(slot, WHOLE_STATE_TIME_MAX, request);
    }

    /// Takes the shard's response to the read or to the request for a checkpoint.
    pub(super) fn take_checkpoint(&mut self, slot: u32, answer: Answer) {
        let shard = self.calls[slot as usize].shard;
        let State::Backup(call) = &mut self.calls[slot as usize].state else {
            return;
        };
        if let Some(running) = &mut call.running
            && running.confirmation == Confirmation::Pending
        {
            // A caller without permission gets its error from the next request.
            running.confirmation = match answer.result {
                Ok(_) => Confirmation::Succeeded,
                Err(_) => Confirmation::Failed,
            };
            return self.ask_for_checkpoint(slot);
        }
        let source = match answer.result {
            Ok(Response::Checkpoint(source)) => source,
            Ok(_) => return self.end(slot, &status::WRONG_ANSWER),
            Err(refusal) => return self.end(slot, &refusal.into()),
        };
        let Some(running) = call.running.take() else {
            return;
        };
        match self
            .edge
            .config
            .backups
            .start(running, shard, call.request, source)
        {
            Ok(messages) => {
                call.messages = Some(messages);
                self.await_piece(slot);
            }
            Err(error) => {
                let status = Status::new(
                    Code::Unknown,
                    format!("cannot start the thread for a snapshot: {error}"),
                );
                self.end(slot, &status);
            }
        }
    }

    /// Sends the next message of a backup. Returns whether it was ready.
    pub(super) fn take_backup_message(&mut self, slot: u32, cx: &mut Context<'_>) -> bool {
        let call = &mut self.calls[slot as usize];
        let State::Backup(backup) = &mut call.state else {
            return false;
        };
        let Some(messages) = &mut backup.messages else {
            return false;
        };
        let Poll::Ready(output) = messages.poll_receive(cx) else {
            self.awaited.push(slot);
            return false;
        };
        match output {
            Some(Output::Message(frame)) => {
                backup.body = Body { frame };
                self.advance(slot);
            }
            Some(Output::Memory(bytes)) => {
                backup.sorting.set(bytes as usize);
                self.await_piece(slot);
            }
            Some(Output::End(status)) => self.end(slot, &status),
            None => self.end(slot, &status::BACKUP_FAILED),
        }
        true
    }
}
