//! A difference with any frame, size and checksum, applied to a base after other effects of its entry, and
//! planned as the forward of a follower.
//!
//! The input is a byte of flags, the size (4 bytes), the checksum (8 bytes), and the frame.

use bytes::Bytes;
use kontiki_engine::base::limits::DIFFERENCE_ENTRY_BYTES_MAX;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::read::events::{Event, EventReader};
use kontiki_engine::keyspace::request::{
    KeyRange, KeyspaceError, PutRequest, RequestOp, TxnRequest,
};
use kontiki_engine::keyspace::revision::{Revision, View};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::value::codec;
use kontiki_engine::keyspace::value::difference::Difference;
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;
use kontiki_engine::keyspace::write::txn::PlanJob;
use kontiki_engine::keyspace::{Keyspace, TruncateJob};
use rkyv::rancor::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::HEAP;

/// Flag: the checksum is that of the frame's content, if it has the stated size.
const REPAIRS_CHECKSUM: u8 = 1;
/// Flag: the entry deletes the base first.
const DELETES_BASE: u8 = 2;
/// Flag: the difference names a key that does not exist.
const LACKS_BASE: u8 = 4;
/// Memory of an apply: the largest value, and a copy of it.
const HEAP_BYTES_MAX: usize = 2 * DIFFERENCE_ENTRY_BYTES_MAX + (1 << 20);
const KEY: Bytes = Bytes::from_static(b"document");

pub(crate) fn check(data: &[u8]) {
    let Some((&[flags, a, b, c, d, ref checksum @ ..], frame)) = data.split_first_chunk::<13>()
    else {
        return;
    };
    let (base, value_bytes) = (base(), u32::from_be_bytes([a, b, c, d]));
    let mut checksum = u64::from_be_bytes(*checksum);
    if flags & REPAIRS_CHECKSUM != 0 && value_bytes as usize <= DIFFERENCE_ENTRY_BYTES_MAX {
        let mut value = vec![0; value_bytes as usize];
        if codec::expand(frame, &base, &mut value) {
            checksum = xxh3_64(&value);
        }
    }
    let mut effects = vec![put(b"new", b"1"), put(b"other", b"2")];
    effects.extend((flags & DELETES_BASE != 0).then(|| Effect::DeleteRange {
        key: KEY,
        range_end: Bytes::new(),
    }));
    effects.push(Effect::Difference(Box::new(Difference {
        key: if flags & LACKS_BASE == 0 {
            KEY
        } else {
            "none".into()
        },
        lease: 0,
        value_bytes,
        checksum,
        frame: Bytes::copy_from_slice(frame),
    })));

    let [mut keyspace, mut untouched] = [(); 2].map(|()| {
        let mut keyspace = Keyspace::new();
        assert!(apply(
            &mut keyspace,
            vec![put(&KEY, &base), put(b"other", b"0")]
        ));
        keyspace
    });
    check_forward(&mut keyspace, (value_bytes, checksum), frame);
    let limit = HEAP.allocated() + HEAP_BYTES_MAX + 2 * frame.len();
    HEAP.set_limit(limit).expect("above the allocated bytes");
    let is_applied = apply(&mut keyspace, effects);
    HEAP.set_limit(usize::MAX).expect("no limit");
    if is_applied {
        assert_eq!(flags & (DELETES_BASE | LACKS_BASE), 0, "there is no base");
        let value = history(&keyspace).pop().expect("a put").kv.value.expand();
        assert_eq!(
            (value.len(), xxh3_64(&value)),
            (value_bytes as usize, checksum)
        );
        return;
    }

    let summary = |of: &Keyspace| {
        (
            of.applied_index(),
            of.head_revision(),
            of.key_count(),
            of.size_bytes(),
        )
    };
    assert_eq!(summary(&keyspace), summary(&untouched));
    // Later versions show whether the entry has left any trace.
    let mut truncation = TruncateJob::new(&mut keyspace, untouched.applied_index());
    while !truncation.run(&mut keyspace, &mut Steps::new(1)) {}
    for keyspace in [&mut keyspace, &mut untouched] {
        assert!(apply(
            keyspace,
            vec![put(&KEY, b"3"), put(b"new", b"4"), put(b"other", b"5")]
        ));
    }
    let digest = |of: &Keyspace| of.digest(of.applied_index());
    assert_eq!(digest(&keyspace), digest(&untouched));
    assert_eq!(history(&keyspace), history(&untouched));
}

/// A leader must plan the put of exactly that value, or refuse the write.
fn check_forward(keyspace: &mut Keyspace, (value_bytes, checksum): (u32, u64), frame: &[u8]) {
    let stored = [
        &value_bytes.to_le_bytes()[..],
        &checksum.to_le_bytes(),
        frame,
    ]
    .concat();
    let txn = TxnRequest {
        success: vec![RequestOp::Put(PutRequest {
            key: KEY,
            value: stored.into(),
            is_difference: true,
            ..PutRequest::default()
        })],
        ..TxnRequest::default()
    };
    let mut job = PlanJob::txn(keyspace, txn, View::Head);
    let planned = job.run(keyspace, &mut Steps::new(usize::MAX));
    match planned
        .expect("one slice")
        .as_ref()
        .map(|plan| &plan.effects[..])
    {
        Ok([Effect::Put { value, .. }]) => {
            assert_eq!(
                (value.len(), xxh3_64(value)),
                (value_bytes as usize, checksum)
            );
        }
        other => assert_eq!(other.err(), Some(&KeyspaceError::Mismatch)),
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let base = base();
    let edited = [&base[..300], b"an edit", &base[320..]].concat();
    let cases = [
        (0, edited.clone()),
        (REPAIRS_CHECKSUM, edited.clone()),
        (DELETES_BASE, edited.clone()),
        (LACKS_BASE, edited),
        (REPAIRS_CHECKSUM, base.repeat(200)),
        (REPAIRS_CHECKSUM, b"text without the base; ".repeat(40)),
    ];
    let seed = |(flags, value): (u8, Vec<u8>)| {
        let frame = codec::compress_verified(&value, &base, value.len() / 2);
        let size = u32::try_from(value.len()).expect("a small value");
        let (size, checksum) = (size.to_be_bytes(), xxh3_64(&value).to_be_bytes());
        [&[flags][..], &size, &checksum, &frame.expect("it shrinks")].concat()
    };
    cases.map(seed).into()
}

fn base() -> Vec<u8> {
    let mut base = vec![0; 1_000];
    Prng::from_seed(1).fill(&mut base);
    base
}

fn put(key: &[u8], value: &[u8]) -> Effect {
    Effect::Put {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        lease: 0,
    }
}

/// Applies an entry in the smallest slices, and commits it. Returns false if a difference has failed.
fn apply(keyspace: &mut Keyspace, effects: Vec<Effect>) -> bool {
    let entry = rkyv::to_bytes::<Error>(&effects).expect("a small entry");
    let effects = rkyv::access::<rkyv::Archived<Vec<Effect>>, Error>(&entry).expect("an archive");
    let index = keyspace.applied_index().next();
    let mut job = ApplyJob::replay(keyspace, index);
    while job.run(keyspace, effects, &mut Steps::new(1)).is_none() {
        if let Some(failed) = keyspace.failed_index() {
            assert_eq!(failed, index);
            return false;
        }
    }
    keyspace.commit(index);
    true
}

/// Returns all committed changes, with their previous values.
fn history(keyspace: &Keyspace) -> Vec<Event> {
    let everything = KeyRange {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    };
    let mut reader = EventReader::new(&everything, true, Revision { main: 1, sub: 0 }, usize::MAX);
    let page = reader.run(keyspace, &mut Steps::new(1 << 30));
    page.expect("the steps suffice").events
}
