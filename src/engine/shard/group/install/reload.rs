//! Loading of a received checkpoint that does not fit into memory beside the old state.
//!
//! ```text
//! blocks are only checked -> file durable -> old keys freed -> file read into the new state -> install
//! ```
//!
//! The disk is as in any install, so a crash is as harmless. Without keys the member takes no entries and its reads wait;
//! it still answers heartbeats and votes. It cannot be elected, because its log lacks the checkpoint's committed entry.
//! If the file cannot be read, the member exits, and its next start recovers from the disk.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Incoming, Receiving, Whole};
use crate::base::limits::{TRANSFER_BLOCK_STEPS, TRANSFER_READ_BLOCKS};
use crate::checkpoint::Reader;
use crate::keyspace::Keyspace;
use crate::keyspace::reclaim::cold::MemoryUse;
use crate::keyspace::steps::Steps;
use crate::raft::Role;
use crate::shard::Shard;
use crate::shard::event::{CheckpointEffect, CheckpointRead, EndReason, Notice, Refusal};
use crate::shard::group::transfer::blocks_of;

/// An old state below this part of the limit stays, because dropping it would free too little.
const SMALL_STATE_DIVISOR: u64 = 16;

pub(super) struct Reload {
    reader: Box<Reader>,
    /// Blocks that wait for the reader: those of at most two reads.
    blocks: VecDeque<Bytes>,
    /// First block that was not requested.
    next_read: u32,
    is_reading: bool,
}

impl Reload {
    pub(super) fn has_work(&self) -> bool {
        !self.blocks.is_empty()
    }
}

impl Receiving {
    fn reader_mut(&mut self) -> Option<&mut Box<Reader>> {
        let reloading = self.reload.as_mut().map(|reload| &mut reload.reader);
        reloading.or(self.reader.as_mut())
    }
}

impl Incoming {
    /// Returns the keyspace that is being received, for the jobs of its packing.
    pub(crate) fn keyspace_mut(&mut self) -> Option<&mut Keyspace> {
        self.receiving.as_mut()?.reader_mut()?.keyspace_mut()
    }

    /// Takes a part of the file.
    pub(crate) fn take_read(&mut self, read: &CheckpointRead, bytes: &Bytes) {
        let receiving = self.receiving.as_mut();
        if let Some(reload) = receiving.and_then(|receiving| receiving.reload.as_mut()) {
            reload.is_reading = false;
            reload.blocks.extend(blocks_of(read, bytes));
        }
    }
}

impl Shard {
    /// Returns false from the drop of the old keys until a received checkpoint has replaced them.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        !self.storage.checkpoints.incoming.lacks_keys
    }

    /// Returns the memory that a received state may take beside the present one.
    pub(super) fn room_for_second_state(&self) -> u64 {
        let limit = self.storage.checkpoints.limits().states_bytes_max;
        let old = self.state.keyspace.stored_bytes();
        if old < limit / SMALL_STATE_DIVISOR {
            return u64::MAX;
        }
        // The old keys are dropped without tombstones.
        let used = self.memory.allocated_bytes(&self.state.keyspace);
        limit.saturating_sub(old.max(used))
    }

    /// Returns a reader whose state fits into the budget in the place of the present one. The leader may have more memory.
    pub(super) fn checkpoint_reader(&self) -> Box<Reader> {
        let mut reader = Reader::new(self.settings.identity.cluster, self.settings.shard);
        reader.note_memory(self.memory_without_keyspace());
        Box::new(reader)
    }

    /// Gives that reader a new measurement. Other shards may be receiving checkpoints too.
    pub(in crate::shard) fn measure_for_reader(&mut self) {
        let memory = self.memory_without_keyspace();
        let receiving = self.storage.checkpoints.incoming.receiving.as_mut();
        if let Some(reader) = receiving.and_then(Receiving::reader_mut) {
            reader.note_memory(memory);
        }
    }

    fn memory_without_keyspace(&self) -> MemoryUse {
        let keyspace = &self.state.keyspace;
        let used_bytes = self.memory.allocated_bytes(keyspace);
        self.thresholds()
            .with_use(used_bytes.saturating_sub(keyspace.stored_bytes()))
    }

    /// Drops the old keys, once no entry is left to apply to them.
    pub(super) fn begin_reload(&mut self) {
        if !self.has_keys() || self.state.applier.has_work() || self.has_job() {
            return;
        }
        for key in self.requests.reads.drop_running() {
            self.finish(key, Err(Refusal::LeaderChanged));
        }
        let reader = self.checkpoint_reader();
        let checkpoints = &mut self.storage.checkpoints;
        let receiving = checkpoints.incoming.receiving.as_mut();
        let receiving = receiving.expect("its file is durable");
        receiving.reload = Some(Reload {
            reader,
            blocks: VecDeque::new(),
            next_read: 0,
            is_reading: false,
        });
        self.notices.push(Notice::Reloading { id: receiving.id });
        checkpoints.incoming.lacks_keys = true;
        // Effects are performed in order, so the memory is free before the first block arrives.
        let old = Box::new(self.state.keyspace.take_contents());
        checkpoints.effects.push(CheckpointEffect::Free(old));
        self.request_blocks();
    }

    /// Loads blocks for what is left of the slice.
    pub(super) fn reload(&mut self, steps: &mut Steps) {
        if self.has_keys() {
            return;
        }
        assert_ne!(
            self.raft.role(),
            Role::Leader,
            "elected without a committed entry"
        );
        let receiving = self.storage.checkpoints.incoming.receiving.as_mut();
        let receiving = receiving.expect("a durable file is not given up");
        let Some(reload) = &mut receiving.reload else {
            return;
        };
        let mut is_valid = true;
        while is_valid
            && !reload.reader.pack(steps)
            && !steps.spent()
            && let Some(block) = reload.blocks.pop_front()
        {
            steps.take_many(TRANSFER_BLOCK_STEPS);
            is_valid = reload.reader.push(&block).is_ok();
        }
        if is_valid && reload.reader.next_ordinal() < receiving.next_block {
            return self.request_blocks();
        }
        let reload = receiving.reload.take().filter(|_| is_valid);
        let whole = reload.and_then(|reload| Whole::new(*reload.reader).ok());
        match whole.filter(|whole| whole.summary.id == receiving.id) {
            Some(whole) => (receiving.whole, receiving.needs_reload) = (Some(whole), false),
            None => {
                let index = receiving.id.index;
                self.end = Some(EndReason::CheckpointUnreadable { index });
            }
        }
    }

    /// Requests the next part of the file while the reader works on the one before.
    fn request_blocks(&mut self) {
        let checkpoints = &mut self.storage.checkpoints;
        if let Some(receiving) = &mut checkpoints.incoming.receiving
            && let Some(reload) = &mut receiving.reload
            && !reload.is_reading
            && reload.blocks.len() <= TRANSFER_READ_BLOCKS as usize
            && reload.next_read < receiving.next_block
        {
            let read = CheckpointRead {
                to: self.raft.id(),
                id: receiving.id,
                first_block: reload.next_read,
                block_count: TRANSFER_READ_BLOCKS.min(receiving.next_block - reload.next_read),
            };
            reload.next_read += read.block_count;
            reload.is_reading = true;
            checkpoints.effects.push(CheckpointEffect::Read(read));
        }
    }
}
