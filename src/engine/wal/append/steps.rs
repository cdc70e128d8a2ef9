//! Work of an appender for its caller: batches and headers for the disk, and the durable state after them.

use bytes::Bytes;

use crate::base::Index;
use crate::base::limits::PAGE_SIZE_BYTES;
use crate::frame::PageBuffer;
use crate::wal::note::CommitNote;
use crate::wal::record::{COMMIT_HEADER_BYTES, CommitSequence, commit_size_bytes};
use crate::wal::segment::SegmentSequence;

/// Next step for the caller.
#[derive(Debug)]
pub enum CommitStep {
    /// Nothing is staged.
    Nothing,
    /// The active segment has no room for the next commit, or there is none: prepare this segment, then
    /// call [`super::Appender::open_segment`]. Nothing was taken; ask again afterwards.
    OpenSegment(SegmentSequence),
    /// Write this, sync, then call [`super::Appender::durable`].
    Commit(Commit),
}

/// A batch on its way to the disk.
#[derive(Debug)]
pub struct Commit {
    /// Sequence of the commit.
    pub sequence: CommitSequence,
    /// The segment it belongs in.
    pub segment: SegmentSequence,
    /// Offset in the segment, at a page boundary.
    pub offset: u64,
    /// Last index of the log after this commit.
    pub last_index: Index,
    /// Number of records; zero when it only carries a term or a vote.
    pub record_count: u32,
    /// Note to store after the sync. `None` without entries, because the loss of such a commit breaks no promise.
    pub note: Option<CommitNote>,
    pub(super) header: Box<[u8; COMMIT_HEADER_BYTES]>,
    pub(super) records: Vec<Bytes>,
    pub(super) body_length: usize,
}

impl Commit {
    /// Returns the size of all parts: whole pages.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        commit_size_bytes(self.body_length as u64) as usize
    }

    /// Returns the bytes in their order: header, records, and zeros to the end of the page.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        static ZEROS: [u8; PAGE_SIZE_BYTES as usize] = [0; _];
        let padding = &ZEROS[..self.size_bytes() - COMMIT_HEADER_BYTES - self.body_length];
        let records = self.records.iter().map(|part| &part[..]);
        [&self.header[..]]
            .into_iter()
            .chain(records)
            .chain([padding])
    }

    /// Returns a copy of all parts.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        Vec::from_iter(self.parts()).concat()
    }
}

/// A segment file that exists in full, holds nothing of this log's present, and may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreparedSegment {
    /// Sequence from [`CommitStep::OpenSegment`]; also in the file's name.
    pub sequence: SegmentSequence,
    /// A random number that no client can know, never zero, new for every life of a file.
    pub salt: u64,
}

/// The header of a segment on its way to the disk.
#[derive(Debug)]
pub struct SegmentOpening {
    /// The segment.
    pub sequence: SegmentSequence,
    /// Offsets of the page: it belongs at both places.
    pub offsets: [u64; 2],
    pub(super) page: PageBuffer,
}

impl SegmentOpening {
    /// The header page, page-aligned in memory.
    #[must_use]
    pub fn page(&self) -> &[u8] {
        &self.page
    }
}

/// State that a completed sync has made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durable {
    /// Every commit up to this one.
    pub commit: CommitSequence,
    /// Every entry up to this index; entries that were voided meanwhile do not count.
    pub index: Index,
    /// Whether the present term and vote are in two durable commits and may be used.
    pub hard_state: bool,
}
