//! From a keyspace to blocks, in slices.
//!
//! The walk gathers a part of rows and handles, and a job encodes it: here, a block at a time, or on a worker. Must never
//! wait: the caller takes a block when it has room for one, and gives the steps that the writer may take.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_JOB_BLOCKS};
use crate::checkpoint::encode::{EncodeJob, Encoded, Part, Stream};
use crate::checkpoint::format::{
    LEASES_PER_ROW, Origin, Row, TABLE_LEASES, TABLE_V2, open_block, put_lease, write_header,
};
use crate::keyspace::Keyspace;
use crate::keyspace::steps::Steps;
use crate::keyspace::walk::state::StateWalk;

/// Steps to find and encode an item of the v2 store.
const V2_ITEM_STEPS: usize = 8;

/// A piece of a checkpoint's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Place among the blocks, counted from zero.
    pub ordinal: u32,
    /// The bytes, final.
    pub bytes: Bytes,
    /// Whether nothing follows.
    pub is_last: bool,
}

impl Block {
    /// A block as it lies in a file or came from elsewhere, checked; `None` when it is not one, whole and
    /// undamaged.
    #[must_use]
    pub fn parse(bytes: Bytes) -> Option<Block> {
        let (ordinal, is_last) = Block::check(&bytes)?;
        Some(Block {
            ordinal,
            is_last,
            bytes,
        })
    }

    /// Checks a block in the same way. Returns its ordinal, and whether it is the last.
    #[must_use]
    pub fn check(bytes: &[u8]) -> Option<(u32, bool)> {
        open_block(bytes).map(|(header, _)| (header.ordinal, header.last))
    }

    /// Returns the offset in the file.
    #[must_use]
    pub fn offset(&self) -> u64 {
        u64::from(self.ordinal) * CHECKPOINT_BLOCK_BYTES as u64
    }
}

/// A checkpoint being written.
pub struct Writer {
    origin: Origin,
    walk: StateWalk,
    /// Leases of the next row.
    leases: Vec<u8>,
    leases_count: usize,
    has_leases: bool,
    /// Items that were gathered since the last job.
    part: Part,
    /// `None` while a job has it, and after the last part or a corrupt value.
    stream: Option<Stream>,
    owner: Arc<()>,
    /// Blocks that the caller has yet to take: those of at most two parts.
    blocks: VecDeque<Block>,
    offloads: bool,
    size_bytes: u64,
    corrupt_revision: Option<i64>,
    ended: bool,
}

impl Writer {
    /// Begins the checkpoint of `origin`, which is where `walk` stands. `rows` are the tables without
    /// versions, as they were there.
    ///
    /// # Panics
    /// If a row is larger than `CHECKPOINT_ROW_BYTES_MAX`: the shard cuts its tables into rows.
    #[must_use]
    pub fn new(origin: Origin, walk: StateWalk, rows: &[Row]) -> Writer {
        assert_eq!(origin.mark, walk.mark(), "another walk than the origin's");
        let mut stream = Stream::default();
        write_header(&origin, walk.shows_packed(), &mut stream);
        let mut part = Part::default();
        rows.iter().for_each(|row| part.add_row(row.clone()));
        Writer {
            origin,
            walk,
            leases: Vec::new(),
            leases_count: 0,
            has_leases: false,
            part,
            owner: Arc::clone(&stream.owner),
            stream: Some(stream),
            blocks: VecDeque::new(),
            offloads: false,
            size_bytes: 0,
            corrupt_revision: None,
            ended: false,
        }
    }

    /// Sets whether [`Writer::run`] leaves its jobs to the caller.
    pub fn set_offloading(&mut self, offloads: bool) {
        self.offloads = offloads;
    }

    /// Returns the origin of the state.
    #[must_use]
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Whether the last block was handed out.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.ended
    }

    /// Returns the main revision of a value that has changed in memory. The checkpoint then never ends.
    #[must_use]
    pub fn corrupt_revision(&self) -> Option<i64> {
        self.corrupt_revision
    }

    /// Bytes of the blocks handed out so far.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the next block, for a caller without workers. `None` when the slice ended before, or when there is none.
    #[must_use]
    pub fn next_block(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> Option<Block> {
        while self.has_work() && !steps.spent() {
            assert!(self.run(keyspace, steps).is_none(), "a job for a worker");
        }
        self.take_block()
    }

    /// Returns whether [`Writer::run`] would get further.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.can_encode() || self.offloads && self.can_gather()
    }

    #[must_use]
    pub fn has_block(&self) -> bool {
        !self.blocks.is_empty()
    }

    pub fn take_block(&mut self) -> Option<Block> {
        let block = self.blocks.pop_front()?;
        self.size_bytes += block.bytes.len() as u64;
        self.ended = block.is_last;
        Some(block)
    }

    /// Gathers items for the rest of the slice, and encodes them. A writer that offloads returns the job of each full part.
    #[must_use]
    pub fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> Option<EncodeJob> {
        if self.can_gather() {
            self.gather(keyspace, steps);
        }
        if !self.can_encode() || self.offloads && self.can_gather() {
            return None;
        }
        let job = EncodeJob {
            stream: self.stream.take()?,
            part: std::mem::take(&mut self.part),
        };
        if self.offloads {
            return Some(job);
        }
        self.accept(job.run());
        // The checksums of the blocks.
        let size_bytes = self.blocks.iter().map(|block| block.bytes.len()).sum();
        steps.take_many(Steps::of_bytes(size_bytes));
        None
    }

    /// Takes the result of a job, unless it belongs to another checkpoint.
    pub fn accept(&mut self, Encoded { stream, blocks }: Encoded) {
        match blocks {
            _ if !Arc::ptr_eq(&stream.owner, &self.owner) => {}
            Ok(blocks) => {
                self.stream = blocks.last().is_none_or(|it| !it.is_last).then_some(stream);
                self.blocks.extend(blocks);
            }
            Err(revision) => self.corrupt_revision = Some(revision),
        }
    }

    /// Returns the blocks of a full part.
    fn part_blocks(&self) -> usize {
        match self.offloads {
            true => CHECKPOINT_JOB_BLOCKS,
            false => 1,
        }
    }

    fn can_gather(&self) -> bool {
        !self.walk.is_done() && self.part.size_bytes < self.part_blocks() * CHECKPOINT_BLOCK_BYTES
    }

    fn can_encode(&self) -> bool {
        self.stream.is_some() && self.blocks.len() < self.part_blocks()
    }

    fn gather(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) {
        if !self.take_leases(keyspace, steps) {
            return;
        }
        let size_bytes_max = self.part_blocks() * CHECKPOINT_BLOCK_BYTES;
        let (part, offloads) = (&mut self.part, self.offloads);
        while let Some(item) = self.walk.next_v2_item() {
            let bytes = item.to_row();
            steps.take_many(V2_ITEM_STEPS + Steps::of_bytes(bytes.len()));
            part.add_row(Row {
                table: TABLE_V2,
                bytes,
            });
            if steps.spent() || part.size_bytes >= size_bytes_max {
                return;
            }
        }
        self.walk.run(keyspace, steps, |version, steps| {
            if !offloads {
                steps.take_many(version.show_steps());
            }
            part.add_version(version);
            match part.size_bytes >= size_bytes_max {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        part.is_last = self.walk.is_done();
    }

    /// Adds the leases, which stand between the other rows and the versions. Returns whether all are there.
    fn take_leases(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        while !self.has_leases {
            if !(self.can_gather() && steps.take()) {
                return false;
            }
            let lease = self.walk.next_lease(keyspace);
            if let Some((id, stored)) = lease {
                put_lease(&mut self.leases, id, stored);
                self.leases_count += 1;
            }
            let is_whole = self.leases_count == LEASES_PER_ROW || lease.is_none();
            if is_whole && self.leases_count > 0 {
                self.leases_count = 0;
                self.part.add_row(Row {
                    table: TABLE_LEASES,
                    bytes: std::mem::take(&mut self.leases),
                });
            }
            self.has_leases = lease.is_none();
        }
        true
    }

    /// Whether it is this that keeps reclaim from going on: nothing else is pinned below it.
    #[must_use]
    pub fn is_pinned_lowest(&self, keyspace: &mut Keyspace) -> bool {
        self.walk.is_pinned_lowest(keyspace)
    }

    /// Lets reclaim follow where this has come.
    pub fn let_go(&mut self, keyspace: &mut Keyspace) {
        self.walk.let_go(keyspace);
    }
}
