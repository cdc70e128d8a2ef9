//! The note of the last synced commit with entries.
//!
//! Nothing in the log tells whether its last commit was ever synced. So the driver stores this note after each sync,
//! before any response. It never syncs the note: the page cache keeps it through a kill, and after a power cut an older
//! note or none is just as true. The note has no checksum of its own, because a damaged one names no commit.

use crate::frame::fields::{put, u32_at, u64_at};
use crate::wal::record::CommitSequence;

// The layout. All numbers are little-endian.
const SALT_OFFSET: usize = 0;
const SEQUENCE_OFFSET: usize = 8;
const PREVIOUS_CHECKSUM_OFFSET: usize = 16;
const CHECKSUM_OFFSET: usize = 20;
const NOTE_BYTES: usize = 24;

/// Proof that one commit was durable. It says nothing about another commit in the same place, as after a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitNote {
    /// Salt of the commit's segment.
    pub(super) salt: u64,
    pub(super) sequence: CommitSequence,
    /// Header checksum of the commit before it.
    pub(super) previous_checksum: u32,
    /// Header checksum of the commit.
    pub(super) checksum: u32,
}

impl CommitNote {
    pub fn to_bytes(self) -> [u8; NOTE_BYTES] {
        let mut bytes = [0; NOTE_BYTES];
        put(&mut bytes, SALT_OFFSET, &self.salt.to_le_bytes());
        put(&mut bytes, SEQUENCE_OFFSET, &self.sequence.0.to_le_bytes());
        let previous = self.previous_checksum.to_le_bytes();
        put(&mut bytes, PREVIOUS_CHECKSUM_OFFSET, &previous);
        put(&mut bytes, CHECKSUM_OFFSET, &self.checksum.to_le_bytes());
        bytes
    }

    /// Reads the note at the start of `bytes`.
    pub fn parse(bytes: &[u8]) -> Option<CommitNote> {
        (bytes.len() >= NOTE_BYTES).then(|| CommitNote {
            salt: u64_at(bytes, SALT_OFFSET),
            sequence: CommitSequence(u64_at(bytes, SEQUENCE_OFFSET)),
            previous_checksum: u32_at(bytes, PREVIOUS_CHECKSUM_OFFSET),
            checksum: u32_at(bytes, CHECKSUM_OFFSET),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the layout stays, and a short file has no note.
    #[test]
    fn golden_bytes() {
        let note = CommitNote {
            salt: 0x0807_0605_0403_0201,
            sequence: CommitSequence(0x100f_0e0d_0c0b_0a09),
            previous_checksum: 0x1413_1211,
            checksum: 0x1817_1615,
        };
        let bytes = Vec::from_iter(1..=24);
        assert_eq!(note.to_bytes()[..], bytes);
        assert_eq!(CommitNote::parse(&bytes), Some(note));
        assert_eq!(CommitNote::parse(&bytes[..23]), None);
    }
}
