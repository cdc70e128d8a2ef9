//! Access to a segment file in parts, so that recovery and the scrub hold one commit in memory at a time.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::limits::PAGE_SIZE_BYTES;
use crate::wal::record::{CheckedCommit, CommitError, CommitHeader, Expected, check_commit};
use crate::wal::segment::{Geometry, SegmentSequence};

/// Offsets of the pages that the disk cannot read, for each segment that has any.
pub type UnreadablePages = BTreeMap<SegmentSequence, BTreeSet<u64>>;

/// Content of a segment file.
pub trait SegmentSource {
    /// Returns the size of the file.
    fn size_bytes(&self) -> u64;

    /// Returns `length` bytes at `offset`. Both are multiples of a page. Bytes beyond the end of the file are zero,
    /// and so are unreadable pages.
    fn read(&mut self, offset: u64, length: usize) -> &[u8];

    /// Returns the offsets of the pages that the disk could not read so far.
    fn unreadable(&self) -> &BTreeSet<u64>;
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
        self.read(offset, length as usize);
        if self.unreadable().range(offset..offset + length).count() > 0 {
            return Err(CommitError::Unreadable);
        }
        check_commit(self.read(offset, length as usize), expected)
    }
}

/// File that is in memory as a whole.
pub struct InMemory<'a> {
    bytes: &'a [u8],
    unreadable: BTreeSet<u64>,
    padded: Vec<u8>,
}

impl InMemory<'_> {
    #[must_use]
    pub fn new(bytes: &[u8]) -> InMemory<'_> {
        InMemory::with_unreadable(bytes, BTreeSet::new())
    }

    /// Returns a file whose pages at these offsets cannot be read.
    #[must_use]
    pub fn with_unreadable(bytes: &[u8], unreadable: BTreeSet<u64>) -> InMemory<'_> {
        InMemory {
            bytes,
            unreadable,
            padded: Vec::new(),
        }
    }
}

impl SegmentSource for InMemory<'_> {
    fn size_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read(&mut self, offset: u64, length: usize) -> &[u8] {
        let rest = self.bytes.get(offset as usize..).unwrap_or_default();
        let stored = &rest[..length.min(rest.len())];
        if stored.len() == length && self.unreadable.is_empty() {
            return stored;
        }
        stored.clone_into(&mut self.padded);
        self.padded.resize(length, 0);
        for page in self.unreadable.range(offset..offset + length as u64) {
            self.padded[(page - offset) as usize..][..PAGE_SIZE_BYTES as usize].fill(0);
        }
        &self.padded
    }

    fn unreadable(&self) -> &BTreeSet<u64> {
        &self.unreadable
    }
}
