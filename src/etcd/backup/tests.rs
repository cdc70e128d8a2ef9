//! From a keyspace to a snapshot and back, and hashes beside a slow computation by etcd's rules.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{ClusterId, Index, ShardId, Term};
use kontiki_engine::checkpoint::{Origin, Writer};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::apply::ApplyJob;
use kontiki_engine::keyspace::effects::Effect;
use kontiki_engine::keyspace::state::StateWalk;
use kontiki_engine::keyspace::steps::Steps;

use super::bbolt::File;
use super::export::Archive;
use super::hash::HashError;
use super::import::{ImportError, import};
use super::records::{Record, RecordKey};

fn put(key: &str, value_bytes: usize, lease: i64) -> Effect {
    Effect::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from(vec![b'v'; value_bytes]),
        lease,
    }
}

fn delete(key: &str) -> Effect {
    Effect::DeleteRange {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::new(),
    }
}

fn keyspace(entries: &[Vec<Effect>]) -> Keyspace {
    let mut keyspace = Keyspace::new();
    for (effects, index) in entries.iter().zip(1..) {
        let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(effects).expect("memory suffices");
        let archived = rkyv::access::<rkyv::Archived<Vec<Effect>>, rkyv::rancor::Error>(&bytes);
        let applied = ApplyJob::replay(&mut keyspace, Index(index)).run(
            &mut keyspace,
            archived.expect("just archived"),
            &mut Steps::new(100_000),
        );
        assert!(applied.is_some());
        keyspace.commit(Index(index));
    }
    keyspace
}

fn checkpoint(keyspace: &mut Keyspace) -> Vec<u8> {
    let walk = StateWalk::new(keyspace);
    let origin = Origin {
        cluster: ClusterId(1),
        shard: ShardId(0),
        term: Term(1),
        mark: walk.mark(),
    };
    let mut writer = Writer::new(origin, walk, &[]);
    let mut file = Vec::new();
    while !writer.is_done() {
        if let Some(block) = writer.next_block(keyspace, &mut Steps::new(100)) {
            file.extend_from_slice(&block.bytes);
        }
    }
    file
}

fn archive(checkpoint: &[u8], versions_max: usize) -> Archive<'_, [u8]> {
    let mut archive = Archive::open(checkpoint, checkpoint.len() as u64).expect("a checkpoint");
    archive.versions_max = versions_max;
    archive
}

fn snapshot(archive: &Archive<'_, [u8]>) -> Vec<u8> {
    let layout = archive.measure().expect("whole");
    let mut file = Vec::new();
    let mut send = |ready: &mut Vec<u8>| {
        file.append(ready);
        ControlFlow::Continue(())
    };
    archive.write(layout, &mut send).expect("whole");
    assert_eq!(file.len() as u64, layout.size_bytes());
    file
}

fn restore(snapshot: &[u8], index: Index, bump: i64) -> Result<Keyspace, ImportError> {
    let file = File::open(snapshot, snapshot.len() as u64)?;
    import(&file, index, bump).map(|imported| imported.keyspace)
}

/// Random writes to a few keys. Compacts at each of the given shares of the entries, at the newest revision or before.
fn workload(seed: u64, compactions: &[u64]) -> Vec<Vec<Effect>> {
    let mut prng = Prng::from_seed(seed);
    let mut entries = vec![vec![
        Effect::GrantLease {
            id: -5,
            ttl_seconds: 60,
        },
        Effect::CheckpointLease {
            id: -5,
            remaining_seconds: 40,
        },
    ]];
    let mut live = BTreeMap::new();
    for (at, revision) in (0..100).zip(1_i64..) {
        if compactions.contains(&at) && revision > 2 {
            let revision = revision
                - prng
                    .below(3)
                    .min(revision.cast_unsigned() - 2)
                    .cast_signed();
            entries.push(vec![Effect::Compact { revision }]);
        }
        let key = format!("key-{}", prng.below(12));
        let second = format!("other-{}", prng.below(12));
        let is_live = live.insert(key.clone(), true) == Some(true);
        let effects = if prng.below(3) == 0 && is_live {
            live.insert(key.clone(), false);
            vec![delete(&key), put(&second, 3, 0)]
        } else {
            let size = if prng.below(20) == 0 { 70_000 } else { 9 };
            vec![put(&second, 1, 0), put(&key, size, -5)]
        };
        entries.push(effects);
    }
    entries
}

/// Goal: a snapshot that is restored gives the same snapshot again, however few versions are put in order at a time.
#[test]
fn there_and_back() {
    for (seed, compactions) in [(1, &[][..]), (2, &[50]), (3, &[20, 99]), (4, &[0, 60])] {
        let checkpoint = checkpoint(&mut keyspace(&workload(seed, compactions)));
        let first = archive(&checkpoint, 1_000);
        let file = snapshot(&first);
        assert!(snapshot(&archive(&checkpoint, 3)) == file, "seed {seed}");
        let mut restored = restore(&file, first.origin().mark.index, 0).expect("restored");
        let again = self::checkpoint(&mut restored);
        assert!(snapshot(&archive(&again, 1_000)) == file, "seed {seed}");
    }
}

/// Goal: after a restore with a higher revision, everything before is compacted and all live keys are there.
#[test]
fn raised_revision() {
    let mut keyspace = keyspace(&workload(5, &[40]));
    let live = |keyspace: &mut Keyspace| {
        let checkpoint = checkpoint(keyspace);
        let mark = archive(&checkpoint, 9).origin().mark;
        let mut live = BTreeMap::new();
        let snapshot = snapshot(&archive(&checkpoint, 9));
        let file = File::open(&snapshot[..], snapshot.len() as u64).expect("a snapshot");
        let mut each = |key: &[u8], record: &[u8]| -> Result<(), ImportError> {
            let record = Record::parse(record).expect("a record");
            match RecordKey::parse(key).expect("a revision").is_tombstone {
                true => live.remove(record.key),
                false => live.insert(record.key.to_vec(), record.modified),
            };
            Ok(())
        };
        assert!(file.bucket("key", &mut each).expect("readable"));
        (live, mark.revision, mark.floor, snapshot)
    };
    let (before, revision, _, snapshot) = live(&mut keyspace);
    let mut raised = restore(&snapshot, Index(2), 1_000).expect("restored");
    let (mut after, raised_revision, floor, _) = live(&mut raised);
    assert_eq!(after.remove(&Vec::new()), Some(0), "etcd's empty record");
    assert_eq!(after, before);
    assert_eq!(
        (raised_revision, floor),
        (revision + 1_000, revision + 1_000)
    );
}

/// Hash of the bucket `key` at a revision, by etcd's rules.
fn etcd_hash(snapshot: &[u8], compacted: i64, wanted: i64) -> u32 {
    let mut versions = Vec::new();
    let file = File::open(snapshot, snapshot.len() as u64).expect("a snapshot");
    let mut each = |key: &[u8], record: &[u8]| -> Result<(), ImportError> {
        versions.push((key.to_vec(), record.to_vec()));
        Ok(())
    };
    assert!(file.bucket("key", &mut each).expect("readable"));
    let mut newest = BTreeMap::new();
    for (key, record) in &versions {
        let at = RecordKey::parse(key).expect("a revision");
        if at.revision.main <= wanted {
            let key = Record::parse(record).expect("a record").key.to_vec();
            newest.insert(key, at);
        }
    }
    newest.retain(|_, at| !at.is_tombstone);
    let mut crc = Crc32c::new();
    crc.update(b"key");
    for (key, record) in &versions {
        let at = RecordKey::parse(key).expect("a revision");
        let main = at.revision.main;
        let is_superseded = main <= compacted && !newest.is_empty() && {
            let key = Record::parse(record).expect("a record").key;
            newest.get(key) != Some(&at)
        };
        if main <= wanted && !is_superseded && !(main == compacted && at.is_tombstone) {
            crc.update(key);
            crc.update(record);
        }
    }
    crc.finish()
}

/// Goal: the hash of the history is etcd's at every revision that is readable, also when no key is left there.
#[test]
fn history_hashes() {
    let mut emptied = workload(6, &[30]);
    let all = Effect::DeleteRange {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    };
    emptied.push(vec![all]);
    for entries in [workload(7, &[]), workload(8, &[10, 70]), emptied] {
        let checkpoint = checkpoint(&mut keyspace(&entries));
        let few = archive(&checkpoint, 4);
        let mark = few.origin().mark;
        let snapshot = snapshot(&few);
        for revision in mark.floor.max(1)..=mark.revision {
            let hash = few.hash_history(revision).expect("readable");
            assert_eq!((hash.revision, hash.compacted), (revision, mark.floor));
            let expected = etcd_hash(&snapshot, mark.floor, revision);
            assert_eq!(hash.hash, expected, "revision {revision}");
        }
        let newest = few.hash_history(0).expect("readable");
        assert_eq!(Ok(newest), few.hash_history(mark.revision).map_err(drop));
        let future = few.hash_history(mark.revision + 1);
        assert!(matches!(future, Err(HashError::FutureRevision)));
        if mark.floor > 1 {
            let compacted = few.hash_history(mark.floor - 1);
            assert!(matches!(compacted, Err(HashError::Compacted)));
        }
    }
}

/// Goal: a checkpoint with a damaged byte gives an error and no snapshot.
#[test]
fn damaged_checkpoint() {
    let good = checkpoint(&mut keyspace(&workload(9, &[50])));
    for at in (0..good.len()).step_by(good.len() / 97) {
        let mut bad = good.clone();
        bad[at] ^= 1;
        let measured = Archive::open(&bad[..], bad.len() as u64).map(|bad| bad.measure());
        assert!(!matches!(measured, Ok(Ok(_))), "byte {at}");
    }
}
