//! The leader's side of a checkpoint transfer: the receivers, their checkpoints, and their progress.
//!
//! ```text
//! raft: needs a checkpoint -> offer -> position -> read, block, read, block ... -> position ... -> committed
//!                               ^                                                      |
//!                               '--- nothing heard for an election timeout, or --------'
//!                                    the connection is a new one: another attempt
//! ```
//!
//! An attempt continues from the follower's position, so a closed connection repeats no block. A checkpoint in transfer
//! pins its file and the log behind it, up to `log_bytes_max`. Beyond that, the transfer is given up for a newer
//! checkpoint, and writes are *paced* during the new one. The log may then grow by half of `log_bytes_max` times the
//! part that has arrived, so the transfer ends in time. A transfer that begins with much log behind its checkpoint is
//! paced from the start. A follower that takes no block for [`TRANSFER_PACE_PATIENCE`] slows no writes.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::limits::{
    CHECKPOINT_BLOCK_BYTES, TRANSFER_PACE_PATIENCE, TRANSFER_READ_BLOCKS, TRANSFER_WINDOW_BLOCKS,
};
use crate::base::{Index, Instant, MemberId, Term};
use crate::checkpoint::{Block, CheckpointId};
use crate::raft::{ProgressState, Role};
use crate::shard::Shard;
use crate::shard::event::{
    CheckpointEffect, CheckpointPosition, CheckpointRead, Notice, PeerMessage,
};
use crate::shard::storage::checkpoints::{CheckpointSummary, ToSend};

/// The followers that are sent a checkpoint: at most the members of a group.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    to: BTreeMap<MemberId, Transfer>,
    /// The number of the last attempt.
    attempt: u64,
    /// Whether a read is under way, for whomever.
    reading: bool,
    /// Follower of the last read; the others come first.
    last_read: Option<MemberId>,
    /// Whether writes wait for a transfer.
    holds_writes: bool,
}

/// One follower that needs a checkpoint.
#[derive(Debug, Default)]
struct Transfer {
    /// None while there is no checkpoint that is worth sending.
    sending: Option<Sending>,
    /// Checkpoints up to here are worth it only while little log has come after them: the newest when the follower began
    /// to wait, or the one that was given up.
    passed: Index,
    /// One was given up because the log became too long, or would be.
    paced: bool,
}

#[derive(Debug)]
struct Sending {
    id: CheckpointId,
    size_bytes: u64,
    block_count: u32,
    attempt: u64,
    /// Whether another attempt is due, whatever the time.
    restart: bool,
    /// Whether the follower has answered in this attempt.
    answered: bool,
    /// The follower has every block below this one.
    taken: u32,
    /// Every block below this one was sent in this attempt, or is there.
    sent: u32,
    /// Time of the last progress or offer.
    since: Instant,
    /// Time of the last progress.
    moved: Instant,
    /// [`crate::wal::Appender::entry_bytes`] when it began.
    began_entry_bytes: u64,
}

impl Sending {
    /// The next blocks to read, when there is room in the window.
    fn next_read(&self, to: MemberId) -> Option<CheckpointRead> {
        let end = self
            .block_count
            .min(self.taken.saturating_add(TRANSFER_WINDOW_BLOCKS));
        // A read costs about the same for one block as for many.
        let is_worth =
            end == self.block_count || end.saturating_sub(self.sent) >= TRANSFER_READ_BLOCKS / 2;
        (self.answered && self.sent < end && is_worth).then(|| CheckpointRead {
            to,
            id: self.id,
            first_block: self.sent,
            block_count: (end - self.sent).min(TRANSFER_READ_BLOCKS),
        })
    }
}

impl Transfers {
    /// A follower needs a checkpoint; `newest` is the index of the newest one.
    pub(crate) fn needs(&mut self, to: MemberId, newest: Index) {
        self.to.entry(to).or_insert(Transfer {
            passed: newest,
            ..Transfer::default()
        });
    }

    /// This member leads no longer.
    pub(crate) fn clear(&mut self) {
        *self = Transfers {
            attempt: self.attempt,
            reading: self.reading,
            ..Transfers::default()
        };
    }

    /// Whether writes wait for a transfer that would lose the race against them.
    pub(crate) fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Returns whether a follower waits for a newer checkpoint than `newest`.
    pub(crate) fn wants_checkpoint(&self, newest: Option<ToSend>) -> bool {
        let mut waiting = self.to.values().filter(|to| to.sending.is_none());
        waiting.any(|to| newest.is_none_or(|newest| !newest.is_worth(to.passed)))
    }

    /// The oldest checkpoint on its way.
    pub(crate) fn oldest(&self) -> Option<Index> {
        let sending = self.to.values().filter_map(|to| to.sending.as_ref());
        sending.map(|sending| sending.id.index).min()
    }

    /// The log is too long: those of checkpoints before `newest` are given up.
    pub(crate) fn abandon_before(&mut self, newest: Index, notices: &mut Vec<Notice>) {
        for (&to, transfer) in &mut self.to {
            let late = |sending: &mut Sending| sending.id.index < newest;
            if let Some(Sending { id, .. }) = transfer.sending.take_if(late) {
                transfer.paced = true;
                transfer.passed = id.index;
                notices.push(Notice::TransferAbandoned { to, id });
            }
        }
    }

    /// The connection to a follower is a new one: what was under way on it is lost.
    pub(crate) fn peer_disconnected(&mut self, peer: MemberId) {
        if let Some(Transfer {
            sending: Some(sending),
            ..
        }) = self.to.get_mut(&peer)
        {
            sending.restart = true;
        }
    }
}

impl Shard {
    /// Returns the members to which a checkpoint is being sent, each with its index.
    pub fn checkpoint_receivers(&self) -> impl Iterator<Item = (MemberId, Index)> {
        self.group
            .transfers
            .to
            .iter()
            .filter_map(|(to, transfer)| Some((*to, transfer.sending.as_ref()?.id.index)))
    }

    /// Begins, continues and repeats transfers.
    pub(in crate::shard) fn drive_transfers(&mut self, now: Instant) {
        if self.group.transfers.to.is_empty() {
            self.group.transfers.holds_writes = false;
        } else {
            self.send_checkpoints(now);
        }
    }

    #[cold]
    fn send_checkpoints(&mut self, now: Instant) {
        let raft = &self.raft;
        self.group.transfers.to.retain(|&to, _| {
            let progress = raft.progress(to);
            progress.is_some_and(|progress| progress.state == ProgressState::Checkpoint)
        });
        let newest = self.checkpoint_to_send();
        let attempt_span = self.raft.timeout_ceiling();
        let entry_bytes = self.storage.log.entry_bytes();
        let Transfers { to, attempt, .. } = &mut self.group.transfers;
        for (&to, transfer) in to {
            if transfer.sending.is_none()
                && let Some(newest) = newest.filter(|newest| newest.is_worth(transfer.passed))
                && let Some(sending) = begin(newest.summary, entry_bytes, now)
            {
                let id = sending.id;
                transfer.paced |= newest.is_late();
                self.notices.push(Notice::TransferBegins { to, id });
                transfer.sending = Some(sending);
            }
            let Some(sending) = &mut transfer.sending else {
                continue;
            };
            if sending.restart || sending.since + attempt_span <= now {
                *attempt += 1;
                sending.attempt = *attempt;
                sending.restart = false;
                sending.answered = false;
                sending.since = now;
                let offer = PeerMessage::CheckpointOffer {
                    term: self.raft.term(),
                    attempt: sending.attempt,
                    id: sending.id,
                    size_bytes: sending.size_bytes,
                };
                self.group.messages.push((to, offer));
            }
        }
        self.read_next();
        self.pace(now);
    }

    /// One read at a time, the followers in turn.
    fn read_next(&mut self) {
        if self.group.transfers.reading {
            return;
        }
        let next =
            |(&to, transfer): (&MemberId, &Transfer)| transfer.sending.as_ref()?.next_read(to);
        let last = self.group.transfers.last_read.unwrap_or_default();
        let all = &self.group.transfers.to;
        let read = all
            .iter()
            .filter(|&(&to, _)| to > last)
            .find_map(next)
            .or_else(|| all.iter().find_map(next));
        if let Some(read) = read {
            self.group.transfers.reading = true;
            self.group.transfers.last_read = Some(read.to);
            self.storage
                .checkpoints
                .effects
                .push(CheckpointEffect::Read(read));
        }
    }

    fn pace(&mut self, now: Instant) {
        let share = self.storage.log_bytes_max() / 2;
        let entry_bytes = self.storage.log.entry_bytes();
        let is_ahead = |transfer: &Transfer| {
            let Some(sending) = transfer.sending.as_ref().filter(|_| transfer.paced) else {
                return false;
            };
            let part = u128::from(sending.taken) + 1;
            let allowed = u128::from(share) * part / (u128::from(sending.block_count) + 1);
            u128::from(entry_bytes - sending.began_entry_bytes) > allowed
                && now.since(sending.moved) < TRANSFER_PACE_PATIENCE
        };
        self.group.transfers.holds_writes = self.group.transfers.to.values().any(is_ahead);
    }

    /// A part of a checkpoint was read: it leaves, block by block.
    pub(in crate::shard) fn checkpoint_read(&mut self, read: &CheckpointRead, bytes: &Bytes) {
        if read.to == self.raft.id() {
            return self.storage.checkpoints.incoming.take_read(read, bytes);
        }
        self.group.transfers.reading = false;
        let transfer = self.group.transfers.to.get_mut(&read.to);
        let Some(sending) = transfer.and_then(|transfer| transfer.sending.as_mut()) else {
            return;
        };
        // The read may be one of an earlier attempt: a slow disk would never finish one in time.
        if !sending.answered || (sending.id, sending.sent) != (read.id, read.first_block) {
            return;
        }
        for bytes in blocks_of(read, bytes) {
            let expected = sending.sent;
            let is_last = expected + 1 == sending.block_count;
            let block = Block::parse(bytes)
                .filter(|block| (block.ordinal, block.is_last) == (expected, is_last));
            let Some(block) = block else {
                let id = sending.id;
                self.notices.push(Notice::Unreadable { id });
                self.storage.checkpoints.unreadable(id);
                self.give_up_unreadable(id);
                return;
            };
            sending.sent += 1;
            let message = PeerMessage::CheckpointBlock {
                term: self.raft.term(),
                attempt: sending.attempt,
                id: read.id,
                block,
            };
            self.group.messages.push((read.to, message));
        }
    }

    fn give_up_unreadable(&mut self, id: CheckpointId) {
        for transfer in self.group.transfers.to.values_mut() {
            transfer.sending.take_if(|sending| sending.id == id);
        }
    }

    /// A follower says how far it has come.
    pub(in crate::shard) fn take_checkpoint_position(
        &mut self,
        from: MemberId,
        term: Term,
        attempt: u64,
        position: CheckpointPosition,
        now: Instant,
    ) {
        let leads = self.raft.role() == Role::Leader && self.raft.term() == term;
        let transfer = self.group.transfers.to.get_mut(&from).filter(|_| leads);
        let Some(sending) = transfer
            .and_then(|transfer| transfer.sending.as_mut())
            .filter(|sending| sending.attempt == attempt)
        else {
            return;
        };
        match position {
            CheckpointPosition::Next(next) => {
                let next = next.min(sending.block_count);
                if !sending.answered {
                    // What it had of an earlier attempt may be gone with its process.
                    sending.answered = true;
                    sending.sent = next;
                } else if next <= sending.taken {
                    return;
                }
                sending.taken = next;
                sending.sent = sending.sent.max(next);
                sending.since = now;
                sending.moved = now;
            }
            CheckpointPosition::Committed(index) => {
                self.group.transfers.to.remove(&from);
                let index = index.min(self.raft.last_index());
                self.raft.checkpoint_sent(from, Some(index));
            }
        }
    }
}

/// Returns the bytes of each block of a read. They are empty where the file has none.
pub(super) fn blocks_of(read: &CheckpointRead, bytes: &Bytes) -> impl Iterator<Item = Bytes> {
    let offset = |block: usize| bytes.len().min(block * CHECKPOINT_BLOCK_BYTES);
    (0..read.block_count as usize).map(move |block| bytes.slice(offset(block)..offset(block + 1)))
}

/// A transfer of this checkpoint; none if it has more blocks than can be numbered.
fn begin(newest: CheckpointSummary, entry_bytes: u64, now: Instant) -> Option<Sending> {
    let block_count = newest.size_bytes.div_ceil(CHECKPOINT_BLOCK_BYTES as u64);
    Some(Sending {
        id: newest.id,
        size_bytes: newest.size_bytes,
        block_count: u32::try_from(block_count).ok()?,
        attempt: 0,
        restart: true,
        answered: false,
        taken: 0,
        sent: 0,
        since: now,
        moved: now,
        began_entry_bytes: entry_bytes,
    })
}
