//! Packed history: every reader sees what it would see of plain values.

use bytes::Bytes;
use kontiki_engine::base::limits::{PACKING_BATCH_VERSIONS, PACKING_WAITING_BYTES_MAX};
use kontiki_engine::base::{Index, LeaseId};
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::state::{StateBuilder, StateError, StateVersion, StateWalk};
use kontiki_engine::keyspace::{Form, Keyspace};

use crate::keyspace::checkpoints::Checkpointed;
use crate::keyspace::cursors::leg;
use crate::keyspace::differences::{Trio, deletion, put, random, txn};
use crate::keyspace::rig::{Rig, Write, show_all};
use crate::keyspace::workers::accept;

/// Returns a version of a document that also compresses alone.
pub(crate) fn document(size: usize, edit: usize) -> Vec<u8> {
    let mut dice = fastrand::Rng::with_seed(size as u64);
    let text = std::iter::repeat_with(|| dice.u8(b'a'..=b'h')).take(size);
    (edit * edit).to_string().bytes().chain(text).collect()
}

fn everything() -> KeyRange {
    let (key, range_end) = ("\0".into(), "\0".into());
    KeyRange { key, range_end }
}

pub(crate) fn commit(rig: &mut Rig) {
    rig.keyspace.commit(rig.keyspace.applied_index());
}

pub(crate) fn pack_all(rig: &mut Rig) {
    while rig.keyspace.has_packing() {
        rig.keyspace.pack(&mut Steps::new(rig.slice));
    }
}

/// Returns a trio whose key `k` has this many committed versions.
pub(crate) fn with_versions(size: usize, count: usize) -> Trio {
    let mut trio = Trio::new();
    for edit in 1..=count {
        trio.put("k", &document(size, edit));
    }
    commit(&mut trio.follower);
    commit(&mut trio.whole);
    trio
}

/// Returns the form of each version, as a letter.
pub(crate) fn forms(keyspace: &mut Keyspace) -> String {
    let (walk, mut forms) = (StateWalk::new(keyspace).with_packed(true), String::new());
    show_all(walk, keyspace, |_, form| {
        forms.push(['p', 'a', 'd'][form as usize]);
    });
    forms
}

fn load(rig: &mut Rig, has_packed: bool) -> Rig {
    let mut checkpoint = Checkpointed::begin_with(rig, has_packed);
    while !checkpoint.run(rig, 50) {}
    Rig {
        keyspace: checkpoint.read(),
        slice: rig.slice,
    }
}

/// Compares all events, and a read of each kind at some revisions.
pub(crate) fn assert_same(packed: &mut Rig, plain: &mut Rig, dice: &mut fastrand::Rng) {
    let floor = packed.keyspace.compacted_revision().max(1);
    let events = |rig: &Rig| rig.events(floor, &everything());
    assert!(events(packed) == events(plain));
    for sort_target in [SortTarget::Key, SortTarget::Mod, SortTarget::Value] {
        let mut request = RangeRequest {
            range: everything(),
            revision: dice.i64(floor..=packed.keyspace.committed_revision()),
            sort_target,
            sort_order: SortOrder::Descend,
            limit: dice.i64(0..3),
            keys_only: dice.u8(..4) == 0,
            ..RangeRequest::default()
        };
        assert!(packed.range(request.clone()) == plain.range(request.clone()));
        let whole = plain.range(request.clone()).expect("a readable revision");
        assert!(paged(packed, request.clone()) == whole.response.kvs);
        (request.range.key, request.range.range_end) = ("k0".into(), Bytes::new());
        assert!(packed.range(request.clone()) == plain.range(request));
    }
    assert_eq!(packed.keyspace.find_corrupt_version(), None);
}

/// Reads a range as a cursor, and joins its pages.
fn paged(rig: &mut Rig, mut request: RangeRequest) -> Vec<KeyValue> {
    request.whole_bytes_max = Some(0);
    let mut page = rig.range(request).expect("a readable revision").response;
    let mut kvs = page.kvs;
    while let Some(cursor) = page.rest {
        page = leg(&rig.keyspace, cursor, rig.slice).expect("nothing ends it");
        kvs.append(&mut page.kvs);
    }
    kvs
}

/// Goal: among edits, deletions, compactions, truncations and checkpoints, packing changes no read and no size. That holds
/// with any threshold for cold values, and with results of workers that come late and out of order.
#[test]
fn like_plain_values() {
    let mut packed_away_bytes = 0;
    for seed in 0..20 {
        let (mut trio, mut dice) = (Trio::new(), fastrand::Rng::with_seed(seed));
        trio.write(Write::GrantLease(LeaseId(7), 10));
        let plain_bytes_max = [u64::MAX, 0, 2_000][seed as usize % 3];
        trio.follower.keyspace.limit_plain(plain_bytes_max);
        trio.follower
            .keyspace
            .offload_packing([0, 20_000][seed as usize % 2]);
        let (mut writing, mut batches) = (None, Vec::new());
        for edit in 0..300 {
            let key = dice.usize(..3);
            let mut request = put(&format!("k{key}"), &document(600 << key, edit));
            request.lease = LeaseId(7 * dice.i64(0..2));
            let Trio { follower, .. } = &trio;
            let (committed, revision) = (
                follower.keyspace.committed_index(),
                follower.keyspace.committed_revision(),
            );
            match dice.u8(..100) {
                0..2 => drop(trio.write(txn([deletion("k0", "k2"), RequestOp::Put(request)]))),
                2..5 => drop(trio.put("k0", &random(dice.u64(..), dice.usize(..2_000)))),
                5 if follower.keyspace.head_revision() == revision && revision > 30 => {
                    let compaction = Write::Compact(revision - dice.i64(0..30));
                    if trio.whole.plan(compaction.clone()).is_ok() {
                        trio.write(compaction);
                    }
                }
                6..9 => trio
                    .rigs()
                    .for_each(|rig| rig.truncate(committed.max(Index(1)))),
                _ => drop(trio.write(Write::Put(request))),
            }
            if dice.bool() {
                trio.rigs().for_each(commit);
                trio.rigs().for_each(Rig::reclaim_all);
            }
            let Trio {
                follower, whole, ..
            } = &mut trio;
            follower.keyspace.pack(&mut Steps::new(dice.usize(1..40)));
            batches.extend(follower.keyspace.next_pack_batch());
            if !batches.is_empty() && dice.u8(..4) == 0 {
                accept(follower, batches.swap_remove(dice.usize(..batches.len())));
            }
            if edit % 20 == 0 {
                assert_same(follower, whole, &mut dice);
            }
            // A checkpoint of the plain keyspace tells what the slow one must hold.
            let (checkpoint, expected) = writing.get_or_insert_with(|| {
                (Checkpointed::begin_with(follower, true), load(whole, false))
            });
            if checkpoint.run(follower, 20) {
                let (keyspace, slice) = (checkpoint.read(), 1_000);
                assert_eq!(keyspace.size_bytes(), expected.keyspace.size_bytes());
                assert_same(&mut Rig { keyspace, slice }, expected, &mut dice);
                writing = None;
            }
        }
        let keyspace = &trio.follower.keyspace;
        packed_away_bytes += keyspace.size_bytes() - keyspace.stored_bytes();
    }
    assert!(packed_away_bytes > 1_000_000, "{packed_away_bytes}");
}

/// Goal: every ninth version ends its chain, the newest stays plain, and a compaction frees what was counted.
#[test]
fn chains() {
    let mut trio = with_versions(10_000, 20);
    let rig = &mut trio.follower;
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "ddddddddaddddddddadp");
    let stored_bytes = rig.keyspace.stored_bytes();
    assert!(stored_bytes < 22_000, "{stored_bytes}");
    assert_eq!(load(rig, true).keyspace.stored_bytes(), stored_bytes);
    rig.write(Write::Compact(21)).expect("a compaction");
    commit(rig);
    rig.reclaim_all();
    assert_eq!(rig.keyspace.stored_bytes(), rig.keyspace.size_bytes());
}

/// Goal: packing waits for a batch, for the commit and for the feed. If it lags, it says so.
#[test]
fn waits() {
    let mut trio = with_versions(1_000, PACKING_BATCH_VERSIONS);
    assert!(!trio.follower.keyspace.has_packing());
    for edit in 0..3 {
        trio.put("k", &document(1_000, edit));
    }
    let rig = &mut trio.follower;
    rig.keyspace.note_unfed(Some(5));
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "ddpppppppppppppp");
    rig.keyspace.note_unfed(None);
    pack_all(rig);
    rig.truncate(rig.keyspace.committed_index());
    assert_eq!(forms(&mut rig.keyspace), "ddddddddaddddddp");

    let size = PACKING_WAITING_BYTES_MAX as usize / 8;
    let rig = &mut with_versions(size, 9).follower;
    assert!(rig.keyspace.packing_lags());
    rig.keyspace.pack(&mut Steps::new(1));
    assert!(!rig.keyspace.packing_lags());
}

/// Goal: the history of a plain checkpoint is packed once the feature level allows it.
#[test]
fn after_a_load() {
    let mut trio = with_versions(2_000, 12);
    let mut loaded = load(&mut trio.follower, false);
    assert!(!loaded.keyspace.has_packing());
    loaded.keyspace.allow_packing();
    pack_all(&mut loaded);
    assert_eq!(forms(&mut loaded.keyspace), "ddddddddaddp");
    assert_same(
        &mut loaded,
        &mut trio.whole,
        &mut fastrand::Rng::with_seed(1),
    );
    assert_eq!(
        forms(&mut load(&mut loaded, false).keyspace),
        "pppppppppppp"
    );
}

/// Goal: a value that has changed in memory stops the member, and does not become a base.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision")]
fn corrupt_base_is_not_used() {
    let mut trio = with_versions(2_000, PACKING_BATCH_VERSIONS + 1);
    let rig = &mut trio.follower;
    rig.keyspace.corrupt_value(b"k", 8_000);
    pack_all(rig);
}

/// Builds a state of the packed versions of `k`, after `change` has seen each of them.
fn rebuilt(change: impl Fn(i64, &mut Form, &mut Vec<u8>)) -> Result<Keyspace, StateError> {
    let rig = &mut with_versions(2_000, 20).follower;
    pack_all(rig);
    let walk = StateWalk::new(&mut rig.keyspace).with_packed(true);
    let (mut builder, mut result) = (StateBuilder::new(walk.mark())?, Ok(()));
    show_all(walk, &rig.keyspace, |version, mut form| {
        let mut value = version.value.to_vec();
        change(version.version, &mut form, &mut value);
        let value = &value[..];
        result =
            result.and_then(|()| builder.push_stored(&StateVersion { value, ..version }, form));
    });
    result.and_then(|()| builder.finish())
}

/// Goal: a load refuses long and open chains and invalid sizes. Only an expansion finds a wrong frame.
#[test]
fn invalid_chains() {
    let is_refused = |built| matches!(built, Err(StateError::Packed { .. }));
    assert!(rebuilt(|_, _, _| {}).is_ok());
    assert!(is_refused(rebuilt(|number, form, _| {
        *form = if number == 9 { Form::Difference } else { *form };
    })));
    assert!(is_refused(rebuilt(|number, form, value| {
        if number == 20 {
            (*form, *value) = (Form::Difference, vec![0; 20]);
            value[0] = 100;
        }
    })));
    assert!(is_refused(rebuilt(|_, _, value| value[..4].fill(0xff))));
    let wrong = rebuilt(|number, _, value| value[5] ^= u8::from(number == 3));
    assert_eq!(wrong.expect("a state").find_corrupt_version(), Some(4));
}

/// Goal: no reader gets a value that does not have its checksum.
#[test]
#[should_panic = "checksum mismatch in the value of revision 2"]
fn corrupt_base_ends_a_read() {
    let keyspace = rebuilt(|number, _, value| value[5] ^= u8::from(number == 1));
    let (keyspace, slice) = (keyspace.expect("a state"), 100);
    let events = Rig { keyspace, slice }
        .events(1, &everything())
        .expect("events");
    let _value = events[0].kv.value.clone().expand();
}
