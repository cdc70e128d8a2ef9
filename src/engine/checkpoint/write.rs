//! From a keyspace to blocks, in slices.
//!
//! Holds one block and one version in memory, never more. Must never wait: the caller asks for the next
//! block when it has room for one, and gives the steps it may take.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::base::checksum::Crc32c;
use crate::base::limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_ROW_BYTES_MAX};
use crate::checkpoint::format::{
    BLOCK_HEADER_BYTES, End, LEASES_PER_ROW, Origin, Row, Sink, TABLE_LEASES, TABLE_V2, open_block,
    put_lease, seal_block, write_end, write_header, write_row, write_version,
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
    stream: Stream,
    ended: bool,
}

/// The stream as far as it is not handed out yet.
#[derive(Default)]
struct Stream {
    /// Blocks with room for their headers. All but the last are full.
    blocks: VecDeque<Vec<u8>>,
    next_ordinal: u32,
    blocks_bytes: u64,
    /// Checksum of the blocks that were taken.
    checksum: Crc32c,
    end: End,
}

impl Sink for Stream {
    fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.blocks.back_mut() {
                Some(block) if block.len() < CHECKPOINT_BLOCK_BYTES => {
                    let (now, later) =
                        bytes.split_at(bytes.len().min(CHECKPOINT_BLOCK_BYTES - block.len()));
                    block.extend_from_slice(now);
                    bytes = later;
                }
                _ => {
                    let mut block = Vec::with_capacity(CHECKPOINT_BLOCK_BYTES);
                    block.resize(BLOCK_HEADER_BYTES, 0);
                    self.blocks.push_back(block);
                }
            }
        }
    }
}

impl Stream {
    fn add_row(&mut self, row: &Row) {
        let size = row.bytes.len();
        assert!(size <= CHECKPOINT_ROW_BYTES_MAX, "a row of {size} bytes");
        write_row(row, self);
        self.end.rows += 1;
    }

    fn add_end(&mut self) {
        let (mut end, mut checksum) = (std::mem::take(&mut self.end), self.checksum.clone());
        for block in &self.blocks {
            checksum.update(&block[BLOCK_HEADER_BYTES..]);
        }
        end.checksum = checksum.finish();
        write_end(&end, self);
    }

    fn has_block(&self) -> bool {
        self.blocks
            .front()
            .is_some_and(|block| block.len() == CHECKPOINT_BLOCK_BYTES)
    }

    /// The next full block, or the rest as the last one.
    fn take_block(&mut self, is_last: bool) -> Block {
        let mut block = self.blocks.pop_front().expect("the caller has looked");
        self.checksum.update(&block[BLOCK_HEADER_BYTES..]);
        let ordinal = self.next_ordinal;
        seal_block(&mut block, ordinal, is_last);
        self.next_ordinal += 1;
        self.blocks_bytes += block.len() as u64;
        Block {
            ordinal,
            bytes: Bytes::from(block),
            is_last,
        }
    }
}

impl Writer {
    /// Begins the checkpoint of `origin`, which is where `walk` stands. `rows` are the tables without
    /// versions, as they were there.
    ///
    /// # Panics
    /// If a row is larger than [`CHECKPOINT_ROW_BYTES_MAX`]: the shard cuts its tables into rows.
    #[must_use]
    pub fn new(origin: Origin, walk: StateWalk, rows: &[Row]) -> Writer {
        assert_eq!(origin.mark, walk.mark(), "another walk than the origin's");
        let mut stream = Stream::default();
        write_header(&origin, walk.shows_packed(), &mut stream);
        for row in rows {
            stream.add_row(row);
        }
        Writer {
            origin,
            walk,
            leases: Vec::new(),
            leases_count: 0,
            has_leases: false,
            stream,
            ended: false,
        }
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

    /// See [`StateWalk::corrupt_revision`].
    #[must_use]
    pub fn corrupt_revision(&self) -> Option<i64> {
        self.walk.corrupt_revision()
    }

    /// Bytes of the blocks handed out so far.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.stream.blocks_bytes
    }

    /// The next block; `None` when the slice ended before, or when there is none.
    #[must_use]
    pub fn next_block(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> Option<Block> {
        if self.ended || !self.take_leases(keyspace, steps) {
            return None;
        }
        let stream = &mut self.stream;
        while !stream.has_block()
            && let Some(item) = self.walk.next_v2_item()
        {
            let bytes = item.to_row();
            steps.take_many(V2_ITEM_STEPS + Steps::of_bytes(bytes.len()));
            stream.add_row(&Row {
                table: TABLE_V2,
                bytes,
            });
            if steps.spent() {
                return None;
            }
        }
        if !stream.has_block() && !self.walk.is_done() {
            self.walk.run(keyspace, steps, &mut |version, form| {
                write_version(&version, form, stream);
                stream.end.versions += 1;
                if stream.has_block() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            if self.walk.is_done() {
                stream.add_end();
            }
        }
        let is_last = self.walk.is_done() && stream.blocks.len() == 1;
        if !is_last && !stream.has_block() {
            return None;
        }
        steps.take_many(Steps::of_bytes(stream.blocks[0].len() - BLOCK_HEADER_BYTES));
        self.ended = is_last;
        Some(stream.take_block(is_last))
    }

    /// Adds the leases, which stand between the other rows and the versions. Returns whether all are there.
    fn take_leases(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        while !self.has_leases {
            if !steps.take() {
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
                self.stream.add_row(&Row {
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
