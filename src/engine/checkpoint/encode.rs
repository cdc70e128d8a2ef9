//! From rows and handles of versions to blocks. Checks each value, and runs on any thread.
//!
//! The stream has one checksum, so one job runs at a time: it takes the [`Stream`] along, and its result brings it back.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::checksum::Crc32c;
use crate::base::limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_ROW_BYTES_MAX};
use crate::checkpoint::Block;
use crate::checkpoint::format::{
    BLOCK_HEADER_BYTES, End, ROW_HEAD_BYTES, Row, Sink, VERSION_HEAD_BYTES, seal_block, write_end,
    write_row, write_version,
};
use crate::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::walk::state::WalkedVersion;

/// Consecutive items of a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Part {
    rows: Vec<Row>,
    versions: Vec<WalkedVersion>,
    /// Size of the items in the stream.
    pub(super) size_bytes: usize,
    pub(super) is_last: bool,
}

/// Encoding of a part.
#[derive(Debug)]
pub struct EncodeJob {
    pub(super) stream: Stream,
    pub(super) part: Part,
}

/// Result of an [`EncodeJob`].
#[derive(Debug)]
pub struct Encoded {
    pub(super) stream: Stream,
    /// The complete blocks, or the main revision of a value that has changed in memory. A load would give that value a new
    /// checksum, and as a base it would then stop the other members.
    pub(super) blocks: Result<Vec<Block>, i64>,
}

/// The stream as far as it is not handed out yet.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Tells this stream from that of a checkpoint that has failed.
    pub(super) owner: Arc<()>,
    /// Blocks with room for their headers. All but the last are full.
    blocks: VecDeque<Vec<u8>>,
    next_ordinal: u32,
    /// Checksum of the blocks that were taken.
    checksum: Crc32c,
    end: End,
}

impl Part {
    pub(super) fn add_row(&mut self, row: Row) {
        let size = row.bytes.len();
        assert!(size <= CHECKPOINT_ROW_BYTES_MAX, "a row of {size} bytes");
        assert!(self.versions.is_empty(), "a row after a version");
        self.size_bytes += ROW_HEAD_BYTES + size;
        self.rows.push(row);
    }

    pub(super) fn add_version(&mut self, version: WalkedVersion) {
        self.size_bytes += VERSION_HEAD_BYTES + version.size_bytes();
        self.versions.push(version);
    }
}

impl EncodeJob {
    #[must_use]
    pub fn run(mut self) -> Encoded {
        Encoded {
            blocks: self.stream.encode(&self.part),
            stream: self.stream,
        }
    }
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
    fn encode(&mut self, part: &Part) -> Result<Vec<Block>, i64> {
        part.rows.iter().for_each(|row| write_row(row, self));
        self.end.rows += part.rows.len() as u64;
        self.end.versions += part.versions.len() as u64;
        let mut blocks = Vec::new();
        for versions in part.versions.chunks(PREFETCH_KEYS_MAX) {
            WalkedVersion::prefetch(versions);
            for version in versions {
                version.show(|version, form| write_version(&version, form, self))?;
            }
            // While their bytes are in the cache.
            self.take_full_blocks(&mut blocks);
        }
        self.take_full_blocks(&mut blocks);
        if part.is_last {
            self.add_end();
            while !self.blocks.is_empty() {
                blocks.push(self.take_block(self.blocks.len() == 1));
            }
        }
        Ok(blocks)
    }

    fn add_end(&mut self) {
        let (mut end, mut checksum) = (std::mem::take(&mut self.end), self.checksum.clone());
        for block in &self.blocks {
            checksum.update(&block[BLOCK_HEADER_BYTES..]);
        }
        end.checksum = checksum.finish();
        write_end(&end, self);
    }

    fn take_full_blocks(&mut self, blocks: &mut Vec<Block>) {
        while self.blocks.front().map(Vec::len) == Some(CHECKPOINT_BLOCK_BYTES) {
            blocks.push(self.take_block(false));
        }
    }

    fn take_block(&mut self, is_last: bool) -> Block {
        let mut block = self.blocks.pop_front().expect("the caller has looked");
        self.checksum.update(&block[BLOCK_HEADER_BYTES..]);
        let ordinal = self.next_ordinal;
        seal_block(&mut block, ordinal, is_last);
        self.next_ordinal += 1;
        Block {
            ordinal,
            bytes: Bytes::from(block),
            is_last,
        }
    }
}
