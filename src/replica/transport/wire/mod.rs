//! Messages between members as bytes: an archive for each kind of message.
//!
//! Owns the schema of the archives: mirrors of types of the layers below, which know no wire. Those may change, a
//! released mirror never does, because an archive has no schema evolution. Forwarded writes and their responses are
//! etcd's messages (`forward`). Records of an append travel behind the archive as they lie in the log, without being
//! encoded again. Nothing that was received is used before checksum, structure and meaning were checked. An invalid
//! message is an error, never a panic.

mod checkpoint;
mod forward;
mod mirror;
mod raft;

use bytes::{Bytes, BytesMut};
use kontiki_engine::base::ShardId;
use kontiki_engine::frame::{
    AccessError, EncodeError, Frame, FrameEncoder, FrameLabel, RECORD_HEADER_BYTES, RecordError,
    Records, access,
};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{self, MemoryReport, PeerMessage, Refusal, Response};
use kontiki_etcd::api::forward::Unreadable;

use self::mirror::{Decode, ToMirror, mirror};

/// Lowest and highest version of the protocol that this program speaks.
pub const PROTOCOL_VERSIONS: (u8, u8) = (2, 2);

// Kinds of frames. Numbers are never used again for something else.

const KIND_RAFT: u8 = 1;
const KIND_INTRODUCE: u8 = 2;
const KIND_FORWARD: u8 = 3;
const KIND_FORWARDED: u8 = 4;
const KIND_CHECKPOINT_OFFER: u8 = 5;
const KIND_CHECKPOINT_BLOCK: u8 = 6;
const KIND_CHECKPOINT_POSITION: u8 = 7;
const KIND_USER_FORWARD: u8 = 8;
const KIND_LATE: u8 = 9;
const KIND_PRIORITY: u8 = 10;
const KIND_PING: u8 = 11;
const KIND_FORWARDS_OVERDUE: u8 = 12;
const KIND_FORWARDS_CLOSED: u8 = 13;
const KIND_MEMORY: u8 = 14;

mirror! {
    struct Memory for MemoryReport {
        budget_bytes: u64,
        capacity_bytes: u64,
        may_lead: bool,
    }
}

mirror! {
    struct Member for event::Member {
        id: u64,
        name: Vec<u8>,
        peer_urls: Vec<Vec<u8>>,
        client_urls: Vec<Vec<u8>>,
        is_learner: bool,
    }
}

/// Error of a frame that is no message. Its connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The version is not the one of the greeting.
    #[error("the frame's protocol version {0} does not match the connection's")]
    Version(u8),
    /// The shard is not the one of the connection.
    #[error("the frame's shard {0} does not match the connection's")]
    Shard(ShardId),
    /// This version has no such kind.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// The structure of the archive is invalid.
    #[error(transparent)]
    Archive(#[from] AccessError),
    /// The bytes after the archive are not what the message names.
    #[error("the payload does not match the {expected} records that the message announces")]
    Attachment {
        /// Records that the message names.
        expected: u64,
    },
    /// The bytes after the archive are no records.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A block of a checkpoint has too few or too many bytes.
    #[error("invalid checkpoint block size of {0} bytes")]
    BlockSize(usize),
    /// No member forwards this path or message.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// A name or URL is not UTF-8.
    #[error("a name or URL is not UTF-8")]
    Text,
    /// A run of entries of one term is empty.
    #[error("an append with an empty run of entries")]
    EmptyRun,
    /// A term, an index or a count is higher than any can be.
    #[error("term, index or count {0} is out of range")]
    Number(u64),
}

/// Appends the frame of `message` to `buffer`, without the bytes of [`attachment`], which follow it. Returns the size
/// of the whole frame.
///
/// A response that is too large for a frame becomes a refusal, so that its client gets one.
///
/// # Errors
/// The message fits into no frame. `buffer` is unchanged.
pub fn encode(
    encoder: &mut FrameEncoder,
    version: u8,
    shard: ShardId,
    message: &PeerMessage,
    buffer: &mut BytesMut,
) -> Result<usize, EncodeError> {
    let label = |kind| FrameLabel {
        version,
        kind,
        shard,
    };
    match message {
        PeerMessage::Raft { message, records } => {
            let body: raft::Message = message.to_mirror();
            encoder.frame(
                label(KIND_RAFT),
                &body,
                records.iter().map(Records::bytes),
                buffer,
            )
        }
        PeerMessage::Priority(priority) => {
            encoder.frame(label(KIND_PRIORITY), priority, &[], buffer)
        }
        PeerMessage::Memory(report) => {
            let body: Memory = report.to_mirror();
            encoder.frame(label(KIND_MEMORY), &body, &[], buffer)
        }
        PeerMessage::Late => encoder.frame(label(KIND_LATE), &0_u8, &[], buffer),
        PeerMessage::ForwardsOverdue(range) => {
            let body: forward::Range = range.to_mirror();
            encoder.frame(label(KIND_FORWARDS_OVERDUE), &body, &[], buffer)
        }
        PeerMessage::ForwardsClosed { range, index } => {
            let body = forward::Closed::new(range, *index);
            encoder.frame(label(KIND_FORWARDS_CLOSED), &body, &[], buffer)
        }
        PeerMessage::Introduce(member) => {
            let body: Member = member.to_mirror();
            encoder.frame(label(KIND_INTRODUCE), &body, &[], buffer)
        }
        PeerMessage::Forward {
            request,
            patience,
            term,
            user,
            body,
        } => {
            let body = forward::Forward::new(*request, *patience, *term, body);
            let Some(user) = user else {
                return encoder.frame(label(KIND_FORWARD), &body, &[], buffer);
            };
            let body = forward::UserForward::new(body, user);
            encoder.frame(label(KIND_USER_FORWARD), &body, &[], buffer)
        }
        PeerMessage::Forwarded {
            request,
            index,
            header,
            result,
        } => {
            let mut encode = |result: &Result<Response, Refusal>| {
                let body = forward::Forwarded::new(*request, *index, header, result);
                encoder.frame(label(KIND_FORWARDED), &body, &[], buffer)
            };
            match encode(result) {
                // The write may have happened, and only this refusal says so.
                Err(EncodeError::TooLarge { .. }) => encode(&Err(Refusal::TimedOut)),
                result => result,
            }
        }
        PeerMessage::CheckpointOffer {
            term,
            attempt,
            id,
            size_bytes,
        } => {
            let body = checkpoint::Offer::new(*term, *attempt, *id, *size_bytes);
            encoder.frame(label(KIND_CHECKPOINT_OFFER), &body, &[], buffer)
        }
        PeerMessage::CheckpointBlock {
            term,
            attempt,
            id,
            block,
        } => {
            let body = checkpoint::Block::new(*term, *attempt, *id, block);
            let attachment = attachment(message);
            encoder.frame(label(KIND_CHECKPOINT_BLOCK), &body, attachment, buffer)
        }
        PeerMessage::CheckpointPosition {
            term,
            attempt,
            position,
        } => {
            let body = checkpoint::Position::new(*term, *attempt, *position);
            encoder.frame(label(KIND_CHECKPOINT_POSITION), &body, &[], buffer)
        }
    }
}

/// Appends a ping to `buffer`, and returns its size.
pub(super) fn encode_ping(
    encoder: &mut FrameEncoder,
    version: u8,
    shard: ShardId,
    buffer: &mut BytesMut,
) -> usize {
    let label = FrameLabel {
        version,
        kind: KIND_PING,
        shard,
    };
    encoder
        .frame(label, &0_u8, &[], buffer)
        .expect("one byte fits into a frame")
}

/// Returns whether a frame is a valid ping on a connection of this version and shard. A ping is no message.
pub(super) fn is_ping(frame: &Frame, version: u8, shard: ShardId) -> bool {
    let header = &frame.header;
    (header.kind, header.version, header.shard) == (KIND_PING, version, shard)
        && frame.archive[..] == [0]
        && frame.attachment.is_empty()
}

/// Returns the bytes that follow the archive of `message`, in this order.
pub fn attachment(message: &PeerMessage) -> impl Iterator<Item = &Bytes> + Clone {
    let (records, block) = match message {
        PeerMessage::Raft { records, .. } => (&records[..], None),
        PeerMessage::CheckpointBlock { block, .. } => (&[][..], Some(&block.bytes)),
        PeerMessage::Introduce(_)
        | PeerMessage::Late
        | PeerMessage::Memory(_)
        | PeerMessage::Priority(_)
        | PeerMessage::Forward { .. }
        | PeerMessage::Forwarded { .. }
        | PeerMessage::ForwardsOverdue(_)
        | PeerMessage::ForwardsClosed { .. }
        | PeerMessage::CheckpointOffer { .. }
        | PeerMessage::CheckpointPosition { .. } => (&[][..], None),
    };
    records.iter().map(Records::bytes).chain(block)
}

/// Returns the message of a frame, on a connection of this version and shard.
///
/// # Errors
/// [`WireError`] names the reason.
pub fn decode(frame: &Frame, version: u8, shard: ShardId) -> Result<PeerMessage, WireError> {
    if frame.header.version != version {
        return Err(WireError::Version(frame.header.version));
    }
    if frame.header.shard != shard {
        return Err(WireError::Shard(frame.header.shard));
    }
    let may_have_more = matches!(frame.header.kind, KIND_RAFT | KIND_CHECKPOINT_BLOCK);
    if !may_have_more && !frame.attachment.is_empty() {
        return Err(WireError::Attachment { expected: 0 });
    }
    match frame.header.kind {
        KIND_RAFT => decode_raft(frame),
        KIND_PRIORITY => Ok(PeerMessage::Priority(
            access::<u32>(&frame.archive)?.to_native(),
        )),
        KIND_MEMORY => Ok(PeerMessage::Memory(
            access::<Memory>(&frame.archive)?.decode()?,
        )),
        KIND_LATE => Ok(PeerMessage::Late),
        KIND_FORWARDS_OVERDUE => {
            let range = access::<forward::Range>(&frame.archive)?;
            Ok(PeerMessage::ForwardsOverdue(range.decode()?))
        }
        KIND_FORWARDS_CLOSED => forward::Closed::decode(&frame.archive),
        KIND_INTRODUCE => {
            let member = access::<Member>(&frame.archive)?;
            Ok(PeerMessage::Introduce(member.decode()?))
        }
        KIND_FORWARD => forward::Forward::decode(&frame.archive),
        KIND_USER_FORWARD => forward::UserForward::decode(&frame.archive),
        KIND_FORWARDED => forward::Forwarded::decode(&frame.archive),
        KIND_CHECKPOINT_OFFER => access::<checkpoint::Offer>(&frame.archive)?.message(),
        KIND_CHECKPOINT_BLOCK => {
            access::<checkpoint::Block>(&frame.archive)?.message(&frame.attachment)
        }
        KIND_CHECKPOINT_POSITION => access::<checkpoint::Position>(&frame.archive)?.message(),
        unknown => Err(WireError::Kind(unknown)),
    }
}

fn decode_raft(frame: &Frame) -> Result<PeerMessage, WireError> {
    let message: kontiki_engine::raft::Message =
        access::<raft::Message>(&frame.archive)?.decode()?;
    let expected = match &message.body {
        Body::Append(append) => append.entries.count(),
        _ => 0,
    };
    if expected > (frame.attachment.len() / RECORD_HEADER_BYTES) as u64 {
        return Err(WireError::Attachment { expected });
    }
    let records = match frame.attachment.is_empty() {
        true => Vec::new(),
        false => vec![Records::parse(frame.attachment.clone())?],
    };
    if records.first().map_or(0, Records::count) as u64 != expected {
        return Err(WireError::Attachment { expected });
    }
    Ok(PeerMessage::Raft { message, records })
}
