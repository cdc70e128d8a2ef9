//! Revisions that are copied from another keyspace.

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::request::{
    DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest,
};
use kontiki_engine::keyspace::walk::state::StateWalk;
use kontiki_engine::keyspace::write::copy::{CopyBatch, CopyError, PLACEHOLDERS_MAX, Version};

use super::checkpoints::Checkpointed;
use super::rig::{Rig, Write, archive, show_all};

fn deletion(main: i64, sub: u32) -> Version {
    Version {
        main,
        sub,
        key: Bytes::from_static(b"none"),
        ..Version::default()
    }
}

fn commit(rig: &mut Rig) {
    let index = rig.keyspace.applied_index();
    rig.keyspace.commit(index);
}

/// Returns all committed versions in the order of their revisions, as a snapshot has them.
fn versions(keyspace: &mut Keyspace) -> Vec<Version> {
    let (walk, mut versions) = (StateWalk::new(keyspace), Vec::new());
    show_all(walk, keyspace, |version, _| {
        versions.push(Version {
            main: version.revision.main,
            sub: version.revision.sub,
            key: Bytes::copy_from_slice(version.key),
            value: Bytes::copy_from_slice(version.value),
            create: version.create,
            version: version.version,
            lease: version.lease.0,
        });
    });
    versions.sort_by_key(|version| (version.main, version.sub));
    versions
}

/// Returns a keyspace with transactions, deletions and a lease, compacted at a random revision.
fn random_source(random: &mut Prng) -> Rig {
    let mut rig = Rig::new(usize::MAX);
    rig.write(Write::GrantLease(LeaseId(1), 9)).unwrap();
    let key = |number: u64| Bytes::from(format!("{number:04}"));
    for _ in 0..700 {
        let first = random.below(1_500);
        let put = |offset| PutRequest {
            key: key(first + offset),
            value: key(offset),
            lease: LeaseId((offset == 1).into()),
            ..PutRequest::default()
        };
        let write = match random.below(8) {
            0 => Write::DeleteRange(DeleteRangeRequest {
                range: KeyRange {
                    key: key(first),
                    range_end: key(first + 9),
                },
                prev_kv: false,
            }),
            count => Write::Txn(TxnRequest {
                success: (0..count).map(put).map(RequestOp::Put).collect(),
                ..TxnRequest::default()
            }),
        };
        rig.write(write).unwrap();
    }
    let floor = 1 + random.below(rig.keyspace.head_revision().cast_unsigned());
    rig.write(Write::Compact(floor.cast_signed())).unwrap();
    commit(&mut rig);
    rig
}

/// Goal: a compacted keyspace that is copied in parts ends the same, although entries are cut from the log and the copy
/// restarts from checkpoints in between.
#[test]
fn copy_in_parts() {
    for seed in 0..20 {
        let random = &mut Prng::from_seed(seed);
        let mut source = random_source(random);
        let (all, floor) = (
            versions(&mut source.keyspace),
            source.keyspace.compacted_revision(),
        );
        let mut copy = Rig::new(1 + random.below(500) as usize);
        while copy.keyspace.head_revision() < source.keyspace.head_revision() {
            let after = copy.keyspace.head_revision();
            let rest = &all[all.partition_point(|version| version.main <= after)..];
            let last = rest[(random.below(900) as usize).min(rest.len() - 1)].main;
            let part = rest[..rest.partition_point(|version| version.main <= last)].to_vec();
            let batch = CopyBatch {
                after,
                versions: part,
                floor: floor.min(last),
                leases: vec![(1, 9)],
                ..CopyBatch::default()
            };
            let before = copy.keyspace.applied_index();
            let entry = archive(&copy.keyspace.plan_copy(batch).unwrap().effects);
            assert_eq!(copy.replay(&entry).revision, last, "seed {seed}");
            if random.below(3) == 0 {
                copy.truncate(before);
                continue;
            }
            commit(&mut copy);
            match random.below(3) {
                0 => copy.reclaim_all(),
                1 => {
                    let mut checkpoint = Checkpointed::begin(&mut copy);
                    assert!(checkpoint.run(&mut copy, usize::MAX));
                    copy.keyspace = checkpoint.read();
                }
                _ => {}
            }
        }
        assert!(versions(&mut copy.keyspace) == all, "seed {seed}");
        let everything = KeyRange {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
        };
        let [copied, original] = [&mut copy, &mut source].map(|rig| {
            rig.reclaim_all();
            let events = rig.events(floor + 1, &everything).unwrap();
            let keys = rig.keyspace.lease_keys(LeaseId(1));
            (events, keys, rig.keyspace.size_bytes())
        });
        assert!(copied == original, "seed {seed}");
    }
}

/// Goal: no batch is planned that would leave a keyspace which a checkpoint cannot hold.
#[test]
fn invalid_batches() {
    let check = |after, revisions: &[(i64, u32)], floor, expected: Option<CopyError>| {
        let versions = revisions.iter().map(|&(main, sub)| deletion(main, sub));
        let batch = CopyBatch {
            after,
            versions: versions.collect(),
            floor,
            ..CopyBatch::default()
        };
        let error = Keyspace::new().plan_copy(batch).err();
        assert_eq!(error, expected, "{revisions:?} with floor {floor}");
    };
    check(1, &[(2, 0), (2, 1), (3, 0)], 0, None);
    check(1, &[(4, 7), (9, 0), (10, 0)], 9, None);
    check(2, &[(3, 0)], 0, Some(CopyError::Moved));
    let invalid = Some(CopyError::Invalid);
    check(1, &[(3, 0)], 0, invalid);
    check(1, &[(1, 0)], 1, invalid);
    check(1, &[(2, 0), (2, 2)], 0, invalid);
    check(1, &[(4, 0), (3, 0), (9, 0)], 9, invalid);
    check(1, &[(4, 0), (9, PLACEHOLDERS_MAX + 1)], 9, invalid);
    check(1, &[(4, 0), (9, 0), (10, 1)], 9, invalid);
    check(1, &[(4, 0), (10, 0)], 9, invalid);
    check(1, &[(4, 0)], 9, invalid);
    check(1, &[(i64::MAX, 0)], i64::MAX, invalid);
}

/// Goal: ranges and revocations stand for deletions only if they delete exactly those, so that no revision gets a gap.
#[test]
fn short_deletions() {
    let version = |main, sub, key: &'static str| Version {
        key: key.into(),
        ..deletion(main, sub)
    };
    let put = |main, sub, key, lease| Version {
        create: main,
        version: 1,
        lease,
        ..version(main, sub, key)
    };
    // Returns the keys of the events, each with the number of its change.
    let apply = |versions: Vec<Version>, deleted: &[(&'static str, &'static str)]| {
        let mut rig = Rig::new(1);
        let first = CopyBatch {
            after: 1,
            versions: vec![put(2, 0, "a", 7), put(2, 1, "b", 0), put(2, 2, "c", 7)],
            leases: vec![(7, 9)],
            ..CopyBatch::default()
        };
        let deleted = deleted.iter().map(|&(key, end)| (key.into(), end.into()));
        let second = CopyBatch {
            after: 2,
            versions,
            deleted: deleted.collect(),
            ..CopyBatch::default()
        };
        for batch in [first, second] {
            let entry = archive(&rig.keyspace.plan_copy(batch).ok()?.effects);
            rig.replay(&entry);
            commit(&mut rig);
        }
        assert_eq!(rig.keyspace.committed_leases(), [LeaseId(7)]);
        let everything = KeyRange {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
        };
        let events = rig.events(3, &everything).unwrap().into_iter();
        let names =
            events.map(|event| format!("{}{}", event.kv.key.escape_ascii(), event.revision.sub));
        Some(names.collect::<String>())
    };
    let mixed = |sub, key, deleted| apply(vec![put(3, sub, key, 0)], deleted);
    assert_eq!(mixed(2, "x", &[("b", "d"), ("a", "")]).unwrap(), "b0c1x2a3");
    assert_eq!(mixed(1, "x", &[("b", "d")]), None);
    assert_eq!(mixed(3, "x", &[("b", "d")]), None);
    assert_eq!(mixed(4, "x", &[("a", "c"), ("b", "d")]), None);
    assert_eq!(mixed(2, "bb", &[("b", "d")]), None);
    let revoke = |main, keys: &[&'static str]| {
        let deletions = (0..).zip(keys).map(|(sub, key)| version(main, sub, key));
        let revocation = Version::revocation(&Vec::from_iter(deletions));
        apply(vec![revocation.unwrap()], &[])
    };
    assert_eq!(revoke(3, &["a", "c"]).unwrap(), "a0c1");
    assert_eq!(revoke(4, &["a", "c"]), None);
    for keys in [&["a"][..], &["b"], &["a", "b"], &["c", "a"], &["x"]] {
        assert_eq!(revoke(3, keys), None, "{keys:?}");
    }
}
