//! Access to a segment file in parts, so that recovery and the scrub hold one commit in memory at a time.

use crate::base::limits::PAGE_SIZE_BYTES;
use crate::wal::record::{CheckedCommit, CommitError, CommitHeader, Expected, check_commit};
use crate::wal::segment::Geometry;

/// Content of a segment file.
pub trait SegmentSource {
    /// Returns the size of the file.
    fn size_bytes(&self) -> u64;

    /// Returns `length` bytes at `offset`. Both are multiples of a page. Bytes beyond the end of the file are zero.
    fn read(&mut self, offset: u64, length: usize) -> &[u8];
}

impl dyn SegmentSource + '_ {
    pub(super) fn page(&mut self, offset: u64) -> &[u8] {
        self.read(offset, PAGE_SIZE_BYTES as usize)
    }

    /// Reads and checks the commit at `offset`.
    pub(super) fn commit(
        &mut self,
        geometry: Geometry,
        offset: u64,
        expected: &Expected,
    ) -> Result<CheckedCommit<'_>, CommitError> {
        let header = CommitHeader::parse(self.page(offset));
        let header = header.filter(|header| header.salt == expected.salt);
        let size_bytes = header.map_or(PAGE_SIZE_BYTES, |header| header.commit_size_bytes());
        let length = size_bytes.min(geometry.commits_end() - offset);
        check_commit(self.read(offset, length as usize), expected)
    }
}

/// File that is in memory as a whole.
pub(super) struct InMemory<'a> {
    bytes: &'a [u8],
    padded: Vec<u8>,
}

impl InMemory<'_> {
    pub(super) fn new(bytes: &[u8]) -> InMemory<'_> {
        let padded = Vec::new();
        InMemory { bytes, padded }
    }
}

impl SegmentSource for InMemory<'_> {
    fn size_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read(&mut self, offset: u64, length: usize) -> &[u8] {
        let rest = self.bytes.get(offset as usize..).unwrap_or_default();
        rest.get(..length).unwrap_or_else(|| {
            rest.clone_into(&mut self.padded);
            self.padded.resize(length, 0);
            &self.padded
        })
    }
}
