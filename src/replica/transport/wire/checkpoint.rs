//! Messages about checkpoints in transfer. The bytes of a block follow the archive as they lie in the sender's file.

use bytes::Bytes;
use kontiki_engine::base::Term;
use kontiki_engine::base::limits::CHECKPOINT_BLOCK_BYTES;
use kontiki_engine::checkpoint::{Block as FileBlock, CheckpointId};
use kontiki_engine::shard::event::{CheckpointPosition, PeerMessage};
use rkyv::{Archive, Serialize};

use super::WireError;
use super::mirror::{Decode, ToMirror, mirror};

mirror! {
    struct Id for CheckpointId {
        index: u64,
        term: u64,
    }
}

/// A [`PeerMessage::CheckpointOffer`].
#[derive(Archive, Serialize)]
pub(super) struct Offer {
    term: u64,
    attempt: u64,
    id: Id,
    size_bytes: u64,
}

/// A [`PeerMessage::CheckpointBlock`], but for the bytes.
#[derive(Archive, Serialize)]
pub(super) struct Block {
    term: u64,
    attempt: u64,
    id: Id,
    ordinal: u32,
    is_last: bool,
}

/// A [`PeerMessage::CheckpointPosition`].
#[derive(Archive, Serialize)]
pub(super) struct Position {
    term: u64,
    attempt: u64,
    reached: Reached,
}

mirror! { enum Reached for CheckpointPosition { Next(ordinal: u32), Committed(index: u64) } }

impl Offer {
    pub(super) fn new(term: Term, attempt: u64, id: CheckpointId, size_bytes: u64) -> Offer {
        Offer {
            term: term.0,
            attempt,
            id: id.to_mirror(),
            size_bytes,
        }
    }
}

impl Block {
    pub(super) fn new(term: Term, attempt: u64, id: CheckpointId, block: &FileBlock) -> Block {
        Block {
            term: term.0,
            attempt,
            id: id.to_mirror(),
            ordinal: block.ordinal,
            is_last: block.is_last,
        }
    }
}

impl Position {
    pub(super) fn new(term: Term, attempt: u64, position: CheckpointPosition) -> Position {
        Position {
            term: term.0,
            attempt,
            reached: position.to_mirror(),
        }
    }
}

impl ArchivedOffer {
    pub(super) fn message(&self) -> Result<PeerMessage, WireError> {
        Ok(PeerMessage::CheckpointOffer {
            term: self.term.decode()?,
            attempt: self.attempt.to_native(),
            id: self.id.decode()?,
            size_bytes: self.size_bytes.to_native(),
        })
    }
}

impl ArchivedBlock {
    pub(super) fn message(&self, bytes: &Bytes) -> Result<PeerMessage, WireError> {
        if bytes.is_empty() || bytes.len() > CHECKPOINT_BLOCK_BYTES {
            return Err(WireError::BlockSize(bytes.len()));
        }
        Ok(PeerMessage::CheckpointBlock {
            term: self.term.decode()?,
            attempt: self.attempt.to_native(),
            id: self.id.decode()?,
            block: FileBlock {
                ordinal: self.ordinal.to_native(),
                bytes: bytes.clone(),
                is_last: self.is_last,
            },
        })
    }
}

impl ArchivedPosition {
    pub(super) fn message(&self) -> Result<PeerMessage, WireError> {
        Ok(PeerMessage::CheckpointPosition {
            term: self.term.decode()?,
            attempt: self.attempt.to_native(),
            position: self.reached.decode()?,
        })
    }
}
