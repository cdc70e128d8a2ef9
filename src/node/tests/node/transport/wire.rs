//! The bytes of messages: frozen, complete, and checked before use.
//!
//! `KONTIKI_GOLDEN=2 cargo test --test node golden` writes the file of version 2 anew. Only for a version that was
//! never released.

use bytes::{Bytes, BytesMut};
use kontiki_engine::base::limits::{CHECKPOINT_BLOCK_BYTES, PEER_FRAME_BYTES_MAX, TXN_NESTING_MAX};
use kontiki_engine::base::{Incarnation, Index, ShardId, Term};
use kontiki_engine::frame::{
    FRAME_HEADER_BYTES, Frame, FrameEncoder, FrameHeader, FrameLabel, RECORD_HEADER_BYTES,
};
use kontiki_engine::keyspace::request::{KeyValue, PutResponse};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{Header, PeerMessage, Refusal, Response, WriteRequest};
use kontiki_etcd::api::forward::Unreadable;
use kontiki_replica::transport::wire::{PROTOCOL_VERSIONS, WireError, attachment, decode, encode};

use super::messages;

const SHARD: ShardId = ShardId(3);
const VERSION: u8 = 2;

fn encoded(message: &PeerMessage) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    let length = encode(
        &mut FrameEncoder::new(),
        VERSION,
        SHARD,
        message,
        &mut buffer,
    )
    .expect("it fits");
    let bytes = [
        &buffer[..],
        &Vec::from_iter(attachment(message).cloned()).concat(),
    ]
    .concat();
    assert_eq!(bytes.len(), length);
    bytes
}

fn opened(bytes: &[u8]) -> Frame {
    let header = FrameHeader::parse(bytes.first_chunk().expect("a header")).expect("a header");
    let body = Bytes::copy_from_slice(&bytes[FRAME_HEADER_BYTES..]);
    header.open(&body).expect("a frame")
}

fn decoded(bytes: &[u8]) -> Result<PeerMessage, WireError> {
    let frame = opened(bytes);
    decode(&frame, frame.header.version, SHARD)
}

/// Goal: every message is read back as it was, and the same one always gives the same bytes.
#[test]
fn there_and_back() {
    for (name, message) in messages::all() {
        let bytes = encoded(&message);
        let back = decoded(&bytes).expect(&name);
        assert_eq!(format!("{back:?}"), format!("{message:?}"), "{name}");
        assert_eq!(encoded(&back), bytes, "{name}");
    }
}

/// Goal: the bytes of every message stay what they are in its version.
#[test]
fn golden() {
    assert_eq!(
        PROTOCOL_VERSIONS,
        (VERSION, VERSION),
        "each version has a golden file"
    );
    let written: String = messages::all()
        .iter()
        .map(|(name, message)| {
            let hex: String = encoded(message)
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            format!("{name}\n  {hex}\n")
        })
        .collect();
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/transport/golden");
    let path = format!("{directory}/messages-v{VERSION}.txt");
    if std::env::var("KONTIKI_GOLDEN").is_ok_and(|wanted| wanted == VERSION.to_string()) {
        std::fs::write(&path, &written).expect("the golden file is writable");
    }
    let golden = std::fs::read_to_string(&path).expect("the golden file is there");
    for (written, golden) in written.lines().zip(golden.lines()) {
        assert_eq!(written, golden);
    }
    assert_eq!(written.lines().count(), golden.lines().count());
}

/// Goal: the records of an append are pieces of what was received, not copies.
#[test]
fn records_are_not_copied() {
    let bytes = encoded(&messages::append(5, &[100, 200]));
    let frame = opened(&bytes);
    let PeerMessage::Raft { records, .. } = decode(&frame, VERSION, SHARD).expect("sound") else {
        panic!("an append");
    };
    let [batch] = &records[..] else {
        panic!("{} batches", records.len());
    };
    assert_eq!(
        batch.bytes().as_ptr_range(),
        frame.attachment.as_ptr_range()
    );
}

/// Goal: a frame of another version, shard or kind is refused for that.
#[test]
fn other_frames() {
    let frame = opened(&encoded(&messages::heartbeat(1)));
    assert_eq!(
        decode(&frame, VERSION + 1, SHARD).err(),
        Some(WireError::Version(VERSION))
    );
    assert_eq!(
        decode(&frame, VERSION, ShardId(9)).err(),
        Some(WireError::Shard(SHARD))
    );
    let mut frame = frame;
    frame.header.kind = 200;
    assert_eq!(
        decode(&frame, VERSION, SHARD).err(),
        Some(WireError::Kind(200))
    );
}

/// A frame of `message` with other bytes after its archive.
fn with_attachment(message: &PeerMessage, attachment: &[u8]) -> Frame {
    let mut frame = opened(&encoded(message));
    frame.attachment = Bytes::copy_from_slice(attachment);
    frame
}

/// Goal: an append with fewer, more or other records than it names is refused, and so is any other message
/// with bytes after it.
#[test]
fn attachments() {
    let append = messages::append(5, &[3, 4]);
    let records = opened(&encoded(&append)).attachment;
    let first = opened(&encoded(&messages::append(5, &[3]))).attachment;
    let check = |message: &PeerMessage, bytes: &[u8], expected: u64| {
        assert_eq!(
            decode(&with_attachment(message, bytes), VERSION, SHARD).err(),
            Some(WireError::Attachment { expected })
        );
    };
    check(&append, &first, 2);
    check(&append, b"", 2);
    let longer = opened(&encoded(&messages::append(5, &[3, 4, 3]))).attachment;
    check(&append, &longer, 2);
    check(&messages::heartbeat(1), &first, 0);
    check(&PeerMessage::Introduce(Default::default()), &first, 0);
    let cut = with_attachment(&append, &records[..records.len() - 1]);
    assert!(matches!(
        decode(&cut, VERSION, SHARD),
        Err(WireError::Record(_))
    ));
}

/// Goal: a block of a checkpoint has bytes, and not more than a block has.
#[test]
fn blocks() {
    for size in [1, CHECKPOINT_BLOCK_BYTES] {
        assert!(decoded(&encoded(&messages::block(&vec![1; size]))).is_ok());
    }
    for size in [0, CHECKPOINT_BLOCK_BYTES + 1] {
        let bytes = encoded(&messages::block(&vec![1; size]));
        assert_eq!(decoded(&bytes).err(), Some(WireError::BlockSize(size)));
    }
}

/// Goal: an append that claims more entries than can be is refused before memory is taken for them.
#[test]
fn claims_of_entries() {
    let PeerMessage::Raft { mut message, .. } = messages::append(5, &[3]) else {
        unreachable!("an append");
    };
    let Body::Append(append) = &mut message.body else {
        unreachable!("an append");
    };
    for (count, expected) in [
        (u64::MAX, WireError::Number(u64::MAX)),
        (1 << 31, WireError::Attachment { expected: 1 << 31 }),
        (0, WireError::EmptyRun),
    ] {
        append.entries.runs[0].count = count;
        let claims = PeerMessage::Raft {
            message: kontiki_engine::raft::Message {
                body: Body::Append(append.clone()),
                term: Term(9),
                incarnation: message.incarnation,
            },
            records: Vec::new(),
        };
        let frame = opened(&encoded(&claims));
        assert_eq!(decode(&frame, VERSION, SHARD).err(), Some(expected));
    }
    // More than there are headers in so many bytes: the records are not looked at.
    append.entries.runs[0].count = 101;
    let claims = PeerMessage::Raft {
        message,
        records: Vec::new(),
    };
    let frame = with_attachment(&claims, &vec![0; 100 * RECORD_HEADER_BYTES]);
    assert_eq!(
        decode(&frame, VERSION, SHARD).err(),
        Some(WireError::Attachment { expected: 101 })
    );
}

/// Goal: terms and indexes that would overflow when they are counted on are refused at the door.
#[test]
fn numbers_nobody_reached() {
    let check = |term: u64, body: Body, expected: Option<u64>| {
        let message = kontiki_engine::raft::Message {
            term: Term(term),
            incarnation: Incarnation(1),
            body,
        };
        let message = PeerMessage::Raft {
            message,
            records: Vec::new(),
        };
        let frame = opened(&encoded(&message));
        let refused = decode(&frame, VERSION, SHARD).err();
        assert_eq!(refused, expected.map(WireError::Number), "{message:?}");
    };
    let read = |index| Body::ReadResponse {
        context: kontiki_engine::raft::ReadContext(1),
        index: Index(index),
        last: Index(1),
    };
    check(1 << 62, Body::NewerTerm, None);
    check(u64::MAX, Body::NewerTerm, Some(u64::MAX));
    check(1, read(1 << 62), None);
    check(1, read(u64::MAX), Some(u64::MAX));
}

/// Goal: transactions nest as deep as requests may, and deeper ones are refused without harm to the stack.
#[test]
fn nesting() {
    let forwarded = |depth| {
        let forward = PeerMessage::Forward {
            request: 1,
            patience: Default::default(),
            term: None,
            user: None,
            body: WriteRequest::Txn(messages::nested(depth)),
        };
        decoded(&encoded(&forward))
    };
    assert!(forwarded(TXN_NESTING_MAX).is_ok());
    assert_eq!(
        forwarded(TXN_NESTING_MAX + 1).err(),
        Some(WireError::Unreadable(Unreadable))
    );
}

/// Goal: an answer that fits into no frame says that the outcome is not known instead.
#[test]
fn large_answers() {
    let value = Bytes::from(vec![1; PEER_FRAME_BYTES_MAX]);
    let kv = KeyValue {
        value: value.into(),
        ..KeyValue::default()
    };
    let answer = PeerMessage::Forwarded {
        request: 4,
        index: Index(5),
        header: Header::default(),
        result: Ok(Response::Put(PutResponse {
            prev_kv: Some(Box::new(kv)),
        })),
    };
    let back = decoded(&encoded(&answer)).expect("sound");
    assert!(matches!(
        back,
        PeerMessage::Forwarded {
            request: 4,
            index: Index(5),
            result: Err(Refusal::TimedOut),
            ..
        }
    ));
}

/// Goal: archives that were cut or have a flipped bit, with checksums that hold, are refused or are some
/// other message, and never a panic.
#[test]
fn hostile_archives() {
    for (_, message) in messages::all() {
        let frame = opened(&encoded(&message));
        let attempt = |archive: &[u8]| {
            let mut hostile = frame.clone();
            hostile.archive = Bytes::copy_from_slice(archive);
            if let Ok(message) = decode(&hostile, VERSION, SHARD) {
                // What is believed can be said again.
                let mut buffer = BytesMut::new();
                let mut encoder = FrameEncoder::new();
                encode(&mut encoder, VERSION, SHARD, &message, &mut buffer).expect("it fits");
            }
        };
        let mut archive = frame.archive.to_vec();
        for cut in 0..archive.len() {
            attempt(&archive[..cut]);
        }
        for bit in 0..archive.len() * 8 {
            archive[bit / 8] ^= 1 << (bit % 8);
            attempt(&archive);
            archive[bit / 8] ^= 1 << (bit % 8);
        }
    }
}

/// Goal: a kind cannot be taken for another one: archives are refused or read, but never out of bounds.
#[test]
fn kinds_confused() {
    for (_, message) in messages::all() {
        let frame = opened(&encoded(&message));
        for kind in 0..=255 {
            let mut confused = frame.clone();
            confused.header.kind = kind;
            drop(decode(&confused, VERSION, SHARD));
        }
    }
    let label = FrameLabel {
        version: VERSION,
        kind: 1,
        shard: SHARD,
    };
    let mut buffer = BytesMut::new();
    FrameEncoder::new()
        .frame(label, &0_u8, &[], &mut buffer)
        .expect("small");
    assert!(matches!(decoded(&buffer), Err(WireError::Archive(_))));
}
