//! Findings of recovery about a log: its end, its damage, or a refused file.
//!
//! Three findings must never be mixed up. A *torn tail* was never acknowledged and is cut. *Damage* was durable once
//! and is repaired from other members or not at all. A *refusal* says that the files belong to another log, so nothing
//! is known of this one.

use std::fmt;

use crate::base::Index;
use crate::frame::{AccessError, RecordError};
use crate::wal::record::{CommitError, CommitSequence};
use crate::wal::segment::{HeaderError, LogIdentity, SegmentSequence};

/// End of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With its last commit.
    Clean,
    /// The log ends with the remains of an unacknowledged commit. The caller overwrites the page at `offset` with zeros
    /// and syncs before it continues.
    TornTail {
        /// The segment.
        segment: SegmentSequence,
        /// The first page after the new end.
        offset: u64,
    },
    /// Something that was durable is gone. The log must not be continued.
    Corrupt(Damage),
}

impl Outcome {
    /// Whether an appender may go on after this end.
    #[must_use]
    pub fn may_continue(&self) -> bool {
        !matches!(self, Outcome::Corrupt(_))
    }
}

/// Damage, its place, and the evidence that the data had been durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment; its file is [`SegmentSequence::file_name`].
    pub segment: SegmentSequence,
    /// The offset in the file.
    pub offset: u64,
    /// The first index that the log cannot vouch for.
    pub index: Index,
    /// Fault of the data.
    pub cause: Cause,
    /// Evidence that it was durable.
    pub evidence: Evidence,
}

/// Place where a damaged log is cut before it is rebuilt. Everything behind it goes, so that new commits are not taken
/// for damage again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Zeros from this offset to the end of the segment's commits; later segments go.
    At {
        /// The segment.
        segment: SegmentSequence,
        /// The first page that goes.
        offset: u64,
    },
    /// This segment and all later ones go.
    From(SegmentSequence),
    /// All segments go: a checkpoint holds more than they do.
    Everything,
}

impl Damage {
    /// Whether the disk has lost what was written. Otherwise the checksums are valid: what is read is what was
    /// written, by another version of the program or into a file of the same name, and nothing is repaired
    /// by losing it. An intact log that lacks its checkpoint, or the base of a difference, is a loss too.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        self.evidence != Evidence::Checksums
            || self.missing_base().is_some()
            || matches!(self.cause, Cause::Difference(_))
    }

    /// The index of the checkpoint behind which the log goes on, and which is not there.
    #[must_use]
    pub fn missing_base(&self) -> Option<Index> {
        match self.cause {
            Cause::Content(_, ContentError::Base(index)) => Some(index),
            _ => None,
        }
    }

    /// Returns the part to remove before the log continues.
    #[must_use]
    pub fn cut(&self) -> Cut {
        let Damage {
            segment, offset, ..
        } = *self;
        match (self.cause, offset) {
            (Cause::BehindCheckpoint(_), _) => Cut::Everything,
            (_, 0) => Cut::From(segment),
            _ => Cut::At { segment, offset },
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Damage {
            segment,
            offset,
            index,
            cause,
            evidence,
        } = self;
        let file = segment.file_name();
        if let Some(base) = self.missing_base() {
            return write!(
                f,
                "the checkpoint at index {base} is missing or damaged, and log file {file} continues after it"
            );
        }
        write!(
            f,
            "log file {file} is damaged at offset {offset}, from index {index} on: {cause}; {evidence}"
        )
    }
}

/// Fault in a corrupt log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// A commit.
    #[error(transparent)]
    Commit(CommitError),
    /// A damaged record inside a commit with a valid checksum.
    #[error("commit {0}: {1}")]
    Record(CommitSequence, RecordError),
    /// An entry's archive, by the caller's own check.
    #[error("commit {0}: {1}")]
    Body(CommitSequence, AccessError),
    /// A commit that says of itself what cannot be.
    #[error("commit {0}: {1}")]
    Content(CommitSequence, ContentError),
    /// An entry of the commit, which the caller has failed to apply.
    #[error("cannot rebuild a value of entry {0} from the key's previous value")]
    Difference(Index),
    /// Both header pages of a segment.
    #[error("both copies of the segment header are invalid")]
    HeaderLost,
    /// A segment that does not continue the one before.
    #[error("the segment does not continue the previous segment")]
    Chain,
    /// The file of the first segment.
    #[error("the file is missing")]
    Missing,
    /// The log ends before the state it belongs to.
    #[error("the log ends at index {0}, before the checkpoint")]
    BehindCheckpoint(Index),
}

/// Contradiction in a commit with valid checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    /// Its durable mark covers itself.
    #[error("invalid durable mark {0}: it must be below the commit's own number")]
    Mark(CommitSequence),
    /// Its term, or its commit index, is below an earlier commit's.
    #[error("the term or commit index decreases")]
    HardState,
    /// Its number of records differs from its header.
    #[error("record count mismatch")]
    RecordCount,
    /// An entry is not the one after the last.
    #[error("entry {found} is out of order after index {last}")]
    Index {
        /// The entry's index.
        found: Index,
        /// The index before it.
        last: Index,
    },
    /// Its commit index is beyond its last entry.
    #[error("commit index {commit} is above the last index {last}")]
    CommitIndex {
        /// Commit index in the header.
        commit: Index,
        /// Last index after the commit.
        last: Index,
    },
    /// The log begins anew after a missing checkpoint.
    #[error("the log starts after the checkpoint at index {0}, which is missing")]
    Base(Index),
    /// A truncation beyond the last index, or below what is committed.
    #[error("invalid truncation after index {after}, with last index {last}")]
    Truncate {
        /// The last index that was to stay.
        after: Index,
        /// The index before it.
        last: Index,
    },
}

/// Evidence that damage was not a torn tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Evidence {
    /// A later commit is only ever written when the one before is durable.
    #[error("commit {commit} follows in {} at offset {offset}", segment.file_name())]
    LaterCommit {
        /// Segment of the evidence.
        segment: SegmentSequence,
        /// Offset in the segment.
        offset: u64,
        /// The commit.
        commit: CommitSequence,
    },
    /// A later segment is only ever begun when the one before is durable.
    #[error("segment {} follows", segment.file_name())]
    LaterSegment {
        /// The segment.
        segment: SegmentSequence,
    },
    /// The [note](crate::wal::CommitNote) beside the log names the commit.
    #[error("the member had synced this commit")]
    Noted,
    /// A file beside the log says that its first segment was made.
    #[error("the data directory records that a log was created")]
    Begun,
    /// The checksums are valid, so this is what was written.
    #[error("its checksums are valid")]
    Checksums,
    /// Files are made in their full length.
    #[error("the file has {found} bytes, a segment has {expected}")]
    ShortFile {
        /// Bytes of the file.
        found: u64,
        /// Bytes of a segment.
        expected: u64,
    },
    /// No readable page proves that the log ends before this one.
    #[error("the unreadable page at offset {offset} may hold an acknowledged write")]
    Unreadable {
        /// Offset in the segment.
        offset: u64,
    },
    /// A checkpoint only ever covers what is durable.
    #[error("a checkpoint covers index {0}")]
    Checkpoint(Index),
}

/// A file that is not what it must be; nothing can be said of the log before this is put right.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("log file {}, offset {offset}: {reason}", segment.file_name())]
pub struct Refusal {
    /// The segment that the file's name stands for.
    pub segment: SegmentSequence,
    /// Offset in the file.
    pub offset: u64,
    /// Fault of the file.
    pub reason: RefusalReason,
}

/// Why a file is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    /// There is no such file, but files before and after it.
    #[error("the file is missing")]
    Missing,
    /// Two files claim this sequence.
    #[error("two files have this segment number")]
    Duplicate,
    /// The file is too long, or of a log with another segment size.
    #[error("the file has {found} bytes, a segment has {expected}")]
    Size {
        /// Bytes of the file, or the size its header says.
        found: u64,
        /// Bytes of a segment.
        expected: u64,
    },
    /// A newer, or no longer readable, format.
    #[error(transparent)]
    Format(HeaderError),
    /// The file belongs to another cluster, member, data directory or shard.
    #[error(
        "the file belongs to {}, this log to {}",
        Owner(found),
        Owner(expected)
    )]
    Foreign {
        /// Owner by the file's header.
        found: Box<LogIdentity>,
        /// Expected owner.
        expected: Box<LogIdentity>,
    },
    /// The header is another segment's: files were renamed or copied over each other.
    #[error("the file's header is that of segment {found}")]
    Swapped {
        /// The segment its header names.
        found: SegmentSequence,
    },
    /// The first and the last page are valid headers of different lives of the file.
    #[error("the two copies of the segment header differ")]
    HeadersDiffer,
    /// The segments before the first one are needed and not there.
    #[error("the oldest segment begins with index {first_index}, index {needed} is needed")]
    BeginsLate {
        /// First index by the file's header.
        first_index: Index,
        /// The first index without which the state cannot be restored.
        needed: Index,
    },
}

struct Owner<'a>(&'a LogIdentity);

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogIdentity {
            cluster,
            member,
            incarnation,
            shard,
        } = self.0;
        write!(
            f,
            "cluster {cluster} member {member} incarnation {incarnation} shard {shard}"
        )
    }
}
