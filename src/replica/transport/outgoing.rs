//! Frames on their way to a peer.
//!
//! A message leaves its queue and is encoded when its connection has room. Once the first byte of a frame was sent, the
//! rest follows or the connection ends.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{PEER_COPIED_BYTES_MAX, PEER_UNSENT_BYTES_MAX};
use kontiki_engine::frame::{EncodeError, FrameEncoder};
use kontiki_engine::shard::event::PeerMessage;
use smallvec::SmallVec;

use super::wire;

/// Most pieces that one system call gathers.
const GATHERED_MAX: usize = 256;

/// Bytes of frames that the kernel has not taken yet. Small pieces are copied into one buffer, because that costs less
/// than to gather them. Large ones are sent from their own memory.
pub struct Unsent {
    encoder: FrameEncoder,
    version: u8,
    shard: ShardId,
    copied_bytes_max: usize,
    row: BytesMut,
    parts: VecDeque<Part>,
    size_bytes: usize,
}

enum Part {
    /// Part of the buffer.
    Copied(Range<usize>),
    Shared(Bytes),
}

impl Unsent {
    /// Returns an empty queue for a connection of this version and shard.
    #[must_use]
    pub fn new(version: u8, shard: ShardId) -> Unsent {
        Unsent::copying(version, shard, PEER_COPIED_BYTES_MAX)
    }

    /// Returns an empty queue with another bound for copied pieces, to compare them.
    #[must_use]
    pub fn copying(version: u8, shard: ShardId, copied_bytes_max: usize) -> Unsent {
        Unsent {
            encoder: FrameEncoder::new(),
            version,
            shard,
            copied_bytes_max,
            row: BytesMut::new(),
            parts: VecDeque::new(),
            size_bytes: 0,
        }
    }

    /// Adds the frame of a message at the end.
    ///
    /// # Errors
    /// The message fits into no frame. Nothing was added.
    pub fn add(&mut self, message: &PeerMessage) -> Result<(), EncodeError> {
        let start = self.row.len();
        let size_bytes = wire::encode(
            &mut self.encoder,
            self.version,
            self.shard,
            message,
            &mut self.row,
        )?;
        self.size_bytes += size_bytes;
        self.add_copied(start);
        for piece in wire::attachment(message) {
            if piece.len() <= self.copied_bytes_max {
                let start = self.row.len();
                self.row.extend_from_slice(piece);
                self.add_copied(start);
            } else {
                self.parts.push_back(Part::Shared(piece.clone()));
            }
        }
        Ok(())
    }

    /// Adds a ping at the end.
    pub(super) fn add_ping(&mut self) {
        let start = self.row.len();
        self.size_bytes +=
            wire::encode_ping(&mut self.encoder, self.version, self.shard, &mut self.row);
        self.add_copied(start);
    }

    /// Adds the buffer from `start` on as a part.
    fn add_copied(&mut self, start: usize) {
        let end = self.row.len();
        match self.parts.back_mut() {
            Some(Part::Copied(range)) if range.end == start => range.end = end,
            _ => self.parts.push_back(Part::Copied(start..end)),
        }
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns the first bytes, in pieces for one system call.
    #[must_use]
    pub fn slices(&self) -> SmallVec<IoSlice<'_>, 16> {
        self.parts
            .iter()
            .take(GATHERED_MAX)
            .map(|part| IoSlice::new(self.bytes_of(part)))
            .collect()
    }

    /// Returns the first bytes, in one piece.
    #[must_use]
    pub fn first(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| self.bytes_of(part))
    }

    fn bytes_of<'a>(&'a self, part: &'a Part) -> &'a [u8] {
        match part {
            Part::Copied(range) => &self.row[range.clone()],
            Part::Shared(bytes) => bytes,
        }
    }

    /// Removes the first `count` bytes, which were sent.
    ///
    /// # Panics
    /// If there were fewer.
    pub fn sent(&mut self, mut count: usize) {
        assert!(count <= self.size_bytes, "more was sent than there was");
        self.size_bytes -= count;
        while count > 0 {
            let first = self.parts.front_mut().expect("its bytes were counted");
            let size = match first {
                Part::Copied(range) => range.len(),
                Part::Shared(bytes) => bytes.len(),
            };
            if size <= count {
                count -= size;
                self.parts.pop_front();
                continue;
            }
            match first {
                Part::Copied(range) => range.start += count,
                Part::Shared(bytes) => *bytes = bytes.slice(count..),
            }
            count = 0;
        }
        self.compact();
    }

    /// Gives memory of sent bytes back.
    fn compact(&mut self) {
        let copied = |part: &Part| match part {
            Part::Copied(range) => Some(range.start),
            Part::Shared(_) => None,
        };
        let Some(start) = self.parts.iter().find_map(copied) else {
            if self.row.capacity() > PEER_UNSENT_BYTES_MAX {
                self.row = BytesMut::new();
            }
            self.row.clear();
            return;
        };
        // Moves at most as many bytes as were sent since the last time.
        if start >= PEER_UNSENT_BYTES_MAX.max(self.row.len() - start) {
            let mut rest = BytesMut::new();
            rest.extend_from_slice(&self.row[start..]);
            self.row = rest;
            for part in &mut self.parts {
                if let Part::Copied(range) = part {
                    *range = range.start - start..range.end - start;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::{Incarnation, Index, Term};
    use kontiki_engine::checkpoint::{Block, CheckpointId};
    use kontiki_engine::raft::{Body, Message};

    use super::*;

    fn consensus() -> PeerMessage {
        PeerMessage::Raft {
            message: Message {
                term: Term(1),
                incarnation: Incarnation(2),
                body: Body::TimeoutNow,
            },
            records: Vec::new(),
        }
    }

    fn block(size: usize) -> PeerMessage {
        PeerMessage::CheckpointBlock {
            term: Term(1),
            attempt: 1,
            id: CheckpointId {
                index: Index(1),
                term: Term(1),
            },
            block: Block {
                ordinal: 0,
                bytes: (0..size).map(|n| n as u8).collect::<Vec<_>>().into(),
                is_last: false,
            },
        }
    }

    /// Goal: bytes leave in order, whatever pieces the kernel takes.
    #[test]
    fn sent_in_pieces() {
        for step in [1, 7, 1_000, 70_000, usize::MAX] {
            let mut unsent = Unsent::new(2, ShardId(0));
            let mut whole = Unsent::copying(2, ShardId(0), usize::MAX);
            let mut received: Vec<u8> = Vec::new();
            for size in [10, 5_000, 0, 4_096, 100_000] {
                for message in [consensus(), block(size)] {
                    unsent.add(&message).expect("it fits");
                    whole.add(&message).expect("it fits");
                }
            }
            let expected = whole.first().to_vec();
            assert_eq!(unsent.size_bytes(), expected.len());
            while unsent.size_bytes() > 0 {
                let before = received.len();
                {
                    let slices = unsent.slices();
                    assert_eq!(&slices[0][..], unsent.first());
                    received.extend(slices.iter().flat_map(|slice| slice.iter()).take(step));
                }
                unsent.sent(received.len() - before);
            }
            assert!(received == expected, "step {step}");
        }
    }

    /// Goal: memory is given back even if there is always something left to send.
    #[test]
    fn never_empty() {
        let mut unsent = Unsent::new(2, ShardId(0));
        unsent.add(&consensus()).expect("it fits");
        let size = unsent.size_bytes();
        for _ in 0..200_000 {
            unsent.add(&consensus()).expect("it fits");
            unsent.sent(size);
        }
        assert_eq!(unsent.size_bytes(), size);
        assert!(unsent.row.len() <= PEER_UNSENT_BYTES_MAX + size);
    }
}
