//! Messages between members, from any bytes: a typed error or a message, never a panic. An accepted message encodes to
//! the same meaning.
//!
//! The input is a row of frames. A frame with wrong checksums is tried again as if they were right: its first byte is
//! the kind, the rest the archive.

use bytes::{Bytes, BytesMut};
use kontiki_engine::base::{Incarnation, Index, Instant, MemberId, ShardId, Term};
use kontiki_engine::frame::{
    Encoder, FRAME_HEADER_BYTES, Frame, FrameEncoder, FrameHeader, FrameLabel, Records,
};
use kontiki_engine::keyspace::quota::QuotaError;
use kontiki_engine::keyspace::request::{PutRequest, RequestOp, TxnRequest};
use kontiki_engine::raft::{Append, Body, Entries, Heartbeat, Message, Position};
use kontiki_engine::shard::event::{Header, Member, PeerMessage, Refusal, WriteRequest};
use kontiki_replica::transport::wire::{attachment, decode, encode};

use crate::effects;

const VERSION: u8 = 2;
const SHARD: ShardId = ShardId(0);

pub(crate) fn check(data: &[u8]) {
    let mut rest = data;
    while let Some(first) = rest.first_chunk::<FRAME_HEADER_BYTES>() {
        let Ok(header) = FrameHeader::parse(first) else {
            break;
        };
        let Some(body) = rest.get(FRAME_HEADER_BYTES..header.length) else {
            break;
        };
        if let Ok(frame) = header.open(&Bytes::copy_from_slice(body)) {
            check_frame(&frame);
        }
        rest = &rest[header.length..];
    }
    if let Some((&kind, archive)) = data.split_first() {
        check_frame(&forged(kind, archive));
    }
}

/// A frame of this archive, whatever it is.
fn forged(kind: u8, archive: &[u8]) -> Frame {
    let mut buffer = BytesMut::new();
    let label = FrameLabel {
        version: VERSION,
        kind,
        shard: SHARD,
    };
    FrameEncoder::new()
        .frame(label, &0_u8, &[], &mut buffer)
        .expect("a small frame");
    let header = FrameHeader::parse(buffer.first_chunk().expect("a header")).expect("just made");
    let mut frame = header
        .open(&Bytes::copy_from_slice(&buffer[FRAME_HEADER_BYTES..]))
        .expect("just made");
    frame.archive = Bytes::copy_from_slice(archive);
    frame
}

fn check_frame(frame: &Frame) {
    let Ok(message) = decode(frame, VERSION, SHARD) else {
        return;
    };
    let said = framed(&message);
    let header = FrameHeader::parse(said.first_chunk().expect("a header")).expect("just made");
    let frame = header
        .open(&Bytes::copy_from_slice(&said[FRAME_HEADER_BYTES..]))
        .expect("just made");
    let again = decode(&frame, VERSION, SHARD).expect("what is said is believed");
    assert_eq!(framed(&again), said, "{message:?}");
}

fn framed(message: &PeerMessage) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    encode(
        &mut FrameEncoder::new(),
        VERSION,
        SHARD,
        message,
        &mut buffer,
    )
    .expect("what fitted fits");
    [
        &buffer[..],
        &Vec::from_iter(attachment(message).cloned()).concat(),
    ]
    .concat()
}

fn raft(body: Body, records: Vec<Records>) -> PeerMessage {
    PeerMessage::Raft {
        message: Message {
            term: Term(3),
            incarnation: Incarnation(4),
            body,
        },
        records,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut entries = Entries::default();
    let mut records = Vec::new();
    for number in 1..4 {
        let mut buffer = BytesMut::new();
        Encoder::new(u64::MAX)
            .entry(Term(3), Index(number), &effects(number), &mut buffer)
            .expect("a small entry");
        entries.push(Term(3), buffer.len() as u64);
        records.extend_from_slice(&buffer);
    }
    let append = Body::Append(Append {
        prev: Position::default(),
        entries,
        commit: Index(1),
        probe: false,
    });
    let heartbeat = Body::Heartbeat(Heartbeat {
        commit: Index(1),
        sent: Instant(2),
        context: None,
        digest: None,
    });
    let put = PutRequest {
        key: Bytes::from_static(b"key"),
        value: Bytes::from_static(b"value"),
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        success: vec![RequestOp::Txn(TxnRequest {
            success: vec![RequestOp::Put(put.clone())],
            ..TxnRequest::default()
        })],
        ..TxnRequest::default()
    };
    let update = TxnRequest {
        success: vec![RequestOp::Put(PutRequest {
            is_difference: true,
            ..put.clone()
        })],
        ..TxnRequest::default()
    };
    let forward = |body| PeerMessage::Forward {
        request: 1,
        patience: std::time::Duration::from_secs(1),
        term: None,
        user: None,
        body,
    };
    let messages = [
        raft(
            append,
            vec![Records::parse(records.into()).expect("just encoded")],
        ),
        raft(heartbeat, Vec::new()),
        forward(WriteRequest::Put(put)),
        forward(WriteRequest::Txn(txn)),
        forward(WriteRequest::Txn(update)),
        PeerMessage::Forwarded {
            request: 1,
            index: Index(2),
            header: Header::default(),
            result: Err(Refusal::TimedOut),
        },
        PeerMessage::Forwarded {
            request: 2,
            index: Index(2),
            header: Header::default(),
            result: Err(QuotaError::NotFound {
                prefix: "/a/".into(),
            }
            .into()),
        },
        PeerMessage::Introduce(Member {
            id: MemberId(1),
            name: "infra0".into(),
            peer_urls: vec!["http://10.0.0.1:2380".into()],
            ..Member::default()
        }),
    ];
    let mut seeds = Vec::new();
    let mut all = Vec::new();
    for message in &messages {
        let frame = framed(message);
        all.extend_from_slice(&frame);
        // The same as a kind and an archive.
        let header = FrameHeader::parse(frame.first_chunk().expect("a header")).expect("just made");
        let opened = header
            .open(&Bytes::copy_from_slice(&frame[FRAME_HEADER_BYTES..]))
            .expect("just made");
        seeds.push([&[header.kind][..], &opened.archive].concat());
        seeds.push(frame);
    }
    seeds.push(all);
    seeds
}
