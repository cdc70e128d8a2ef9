//! Cold values: which are packed when memory gets short, in a member, in a load and in a restore.

use std::collections::BTreeMap;

use kontiki_engine::base::limits::OFFLINE_PLAIN_BYTES_MAX;
use kontiki_engine::checkpoint::Reader;
use kontiki_engine::keyspace::reclaim::pipeline::Pipeline;
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::live::LiveValues;
use kontiki_engine::keyspace::walk::snapshot_scan::SnapshotScan;
use kontiki_engine::keyspace::walk::state::{StateBuilder, StateVersion, StateWalk};
use kontiki_engine::shard::Thresholds;

use crate::keyspace::checkpoints::{CLUSTER, Checkpointed, SHARD};
use crate::keyspace::differences::{Trio, put, random};
use crate::keyspace::packing::{assert_same, commit, document, forms, pack_all};
use crate::keyspace::rig::{Rig, Write, show_all};

pub(crate) const SIZE: usize = 4_000;

/// Returns a keyspace with a document for each of these keys, written in that order.
pub(crate) fn with_keys(keys: impl IntoIterator<Item = usize>) -> Rig {
    let mut rig = Rig::new(3);
    for key in keys {
        write(&mut rig, key, &document(SIZE, key));
    }
    commit(&mut rig);
    rig
}

pub(crate) fn write(rig: &mut Rig, key: usize, value: &[u8]) {
    let request = put(&format!("k{key:03}"), value);
    rig.write(Write::Put(request)).expect("a put");
}

pub(crate) fn compact(rig: &mut Rig) {
    let revision = rig.keyspace.head_revision();
    rig.write(Write::Compact(revision)).expect("a compaction");
    commit(rig);
    rig.reclaim_all();
}

/// Sets a budget of which the keyspace may take `stored_bytes` before it packs.
pub(crate) fn allow(rig: &mut Rig, stored_bytes: u64) {
    let memory = Thresholds::of(stored_bytes / 3 * 4).with_use(rig.keyspace.stored_bytes());
    rig.keyspace.note_memory(memory);
}

/// Packs until about `count` documents' worth of memory is free.
fn free(rig: &mut Rig, count: usize) {
    allow(rig, rig.keyspace.stored_bytes() - (count * SIZE / 2) as u64);
    pack_all(rig);
}

/// Goal: nothing is packed while there is room, and then only what is needed, the oldest values first. That also holds after a
/// compaction has dropped their order.
#[test]
fn oldest_first() {
    let rig = &mut with_keys((0..16).rev());
    allow(rig, rig.keyspace.stored_bytes() + 10);
    assert!(!rig.keyspace.has_packing());
    free(rig, 3);
    assert_eq!(forms(&mut rig.keyspace), "aaappppppppppppp");

    let rig = &mut with_keys((0..16).rev());
    compact(rig);
    free(rig, 5);
    // Base versions are shown in the order of the keys, and the one at the floor comes last.
    let found = forms(&mut rig.keyspace);
    assert!(
        found.starts_with("pppppppp") && found.matches('a').count() == 5,
        "{found}"
    );
    allow(rig, 0);
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "a".repeat(16));
}

/// Goal: small and random values stay plain and are tried once. Writes wait only while packing may still help.
#[test]
fn vain_attempts_end() {
    let rig = &mut Rig::new(3);
    write(rig, 0, &document(100, 0));
    write(rig, 1, &random(1, SIZE));
    commit(rig);
    write(rig, 2, &document(SIZE, 0));
    allow(rig, 0);
    assert!(rig.keyspace.awaits_packing() && rig.keyspace.packing_lags());
    pack_all(rig);
    assert!(!rig.keyspace.awaits_packing() && rig.keyspace.awaits_ripe_values());
    commit(rig);
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "ppa");
    write(rig, 3, b"small");
    assert!(!rig.keyspace.awaits_ripe_values());
    compact(rig);
    assert!(!rig.keyspace.has_packing());
    assert_eq!(rig.keyspace.freeable_bytes(), 0);
}

/// Goal: a cold value becomes a difference when it is updated, and is a base for the log.
#[test]
fn cold_value_becomes_history() {
    let mut trio = Trio::new();
    for edit in 1..=4 {
        assert_eq!(trio.put("k0", &document(SIZE, edit)), usize::from(edit > 1));
        trio.rigs().for_each(commit);
        for rig in [&mut trio.leader, &mut trio.follower] {
            allow(rig, 0);
            pack_all(rig);
        }
    }
    assert_eq!(forms(&mut trio.follower.keyspace), "ddda");
    assert_same(
        &mut trio.follower,
        &mut trio.whole,
        &mut fastrand::Rng::with_seed(1),
    );
}

/// Goal: values that a snapshot holds are packed only after it, because until then a copy would add memory.
#[test]
fn held_by_a_snapshot() {
    let rig = &mut with_keys(0..4);
    let (scope, mut scan) = SnapshotScan::begin(&mut rig.keyspace);
    let batch = scan.run(&mut rig.keyspace, &mut Steps::new(1_000));
    allow(rig, 0);
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "pppp");
    drop((scope, scan, batch));
    rig.keyspace.release_unread(&mut Steps::new(1_000));
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "aaaa");
}

/// Goal: the checkpoint of a member with more memory is loaded within the budget. If its format has no packed values, it
/// fills the budget.
#[test]
fn load_within_a_budget() {
    let mut trio = Trio::new();
    for key in 0..300 {
        trio.put(&format!("k{key}"), &document(SIZE + key, 0));
    }
    trio.write(Write::Compact(200));
    for edit in 1..200 {
        trio.put(&format!("k{}", edit % 7), &document(SIZE + edit % 7, edit));
    }
    trio.rigs().for_each(commit);
    pack_all(&mut trio.follower);
    let budget_bytes = trio.follower.keyspace.stored_bytes();
    for has_packed in [true, false] {
        let mut checkpoint = Checkpointed::begin_with(&mut trio.follower, has_packed);
        while !checkpoint.run(&mut trio.follower, 100) {}
        let mut reader = Reader::new(CLUSTER, SHARD);
        reader.note_memory(Thresholds::of(budget_bytes).with_use(budget_bytes / 4));
        for block in &checkpoint.blocks {
            while reader.pack(&mut Steps::new(5)) {}
            reader.push(&block.bytes).expect("a valid block");
        }
        let (keyspace, slice) = (reader.finish().expect("a state").keyspace, 100);
        let stored_bytes = keyspace.stored_bytes();
        match has_packed {
            true => assert!(
                stored_bytes < budget_bytes * 6 / 10,
                "{stored_bytes} of {budget_bytes}"
            ),
            false => assert!(
                (7..9).contains(&(10 * stored_bytes / budget_bytes)),
                "{stored_bytes} of {budget_bytes}"
            ),
        }
        let dice = &mut fastrand::Rng::with_seed(1);
        assert_same(&mut Rig { keyspace, slice }, &mut trio.whole, dice);
    }
}

/// Goal: a restore keeps history as differences, and only its newest values plain.
#[test]
fn restore_packs_as_it_reads() {
    let rig = &mut with_keys(0..10);
    compact(rig);
    for edit in 0..20 {
        write(rig, 0, &document(SIZE, 100 + edit));
    }
    commit(rig);
    let walk = StateWalk::new(&mut rig.keyspace);
    let builder = StateBuilder::new(walk.mark()).expect("a mark");
    let mut builder = builder.packing_above(3 * SIZE as u64, Pipeline::default());
    show_all(walk, &rig.keyspace, |version, _| {
        builder.push(&version).expect("in order");
    });
    let (mut keyspace, slice) = (builder.finish().expect("a state"), 100);
    assert_eq!(forms(&mut keyspace), "daaaaaaaaadddddddaddddddddadpp");
    assert_same(
        &mut Rig { keyspace, slice },
        rig,
        &mut fastrand::Rng::with_seed(1),
    );
}

/// Goal: a late result replaces a collected value, but not the newer version of its key.
#[test]
fn collected_values_take_late_results() {
    let (mut values, mut live) = (
        LiveValues::with_pipeline(Pipeline::default()),
        BTreeMap::new(),
    );
    let mut packed_count = 0;
    for main in 2..=60 {
        let (key, value) = ([main as u8 % 10], document(1 << 20, main as usize));
        let version = StateVersion {
            create: 2,
            version: 1,
            value: &value,
            ..StateVersion::tombstone(&key, Revision { main, sub: 0 })
        };
        live.insert(key[0], (main, values.keep(&version)));
        values.settle(main == 60, |key, packed| {
            packed_count += 1;
            live.get_mut(&key[0]).expect("a key").1.replace(packed);
        });
        for (main, live) in live.values() {
            assert_eq!(live.without_value(&[]).0.revision.main, *main);
        }
    }
    assert_eq!(packed_count, 59 - 15);
    for (main, live) in live.values() {
        assert!(values.show(&[], live, |shown| shown.value
            == document(1 << 20, *main as usize)));
    }
}

/// Goal: the values that a restore collects read back, and only the first of them take their plain size.
#[test]
fn collected_values_are_packed() {
    let (mut values, value) = (LiveValues::default(), document(1 << 20, 0));
    let rig = &mut with_keys([0]);
    compact(rig);
    let mut mark = StateWalk::new(&mut rig.keyspace).mark();
    (mark.revision, mark.floor) = (3, 3);
    let mut builder = StateBuilder::new(mark).expect("a mark");
    for key in 1..=30_u8 {
        let version = StateVersion {
            create: 2,
            version: 1,
            value: &value,
            ..StateVersion::tombstone(
                b"k",
                Revision {
                    main: 2,
                    sub: key.into(),
                },
            )
        };
        let live = values.keep(&version);
        assert!(values.show(b"k", &live, |shown| *shown == version));
        builder.push_live(&[key], &live).expect("in order");
    }
    let keyspace = builder.abandon();
    let packed_bytes = keyspace.size_bytes() - OFFLINE_PLAIN_BYTES_MAX;
    let stored_bytes = keyspace.stored_bytes() - OFFLINE_PLAIN_BYTES_MAX;
    assert!(
        (packed_bytes / 4..packed_bytes / 2).contains(&stored_bytes),
        "{stored_bytes}"
    );
}
