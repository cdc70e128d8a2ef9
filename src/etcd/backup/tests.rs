//! From a keyspace to a snapshot and back, and hashes beside a slow computation by etcd's rules.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{ClusterId, Index, ShardId, Term};
use kontiki_engine::checkpoint::{Origin, Writer};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::apply::ApplyJob;
use kontiki_engine::keyspace::cursor::CursorEnded;
use kontiki_engine::keyspace::effects::Effect;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::state::StateWalk;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::version_scan::{Hashed, ScanJob, VersionScan};

use super::ReadAt;
use super::bbolt::File;
use super::export::{Archive, ExportError};
use super::hash::Hasher;
use super::import::{ImportError, import};
use super::records::{Record, RecordKey};
use super::runs::{NewScratch, Scratch};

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
    entries
        .iter()
        .for_each(|effects| apply(&mut keyspace, effects.clone()));
    keyspace
}

fn apply(keyspace: &mut Keyspace, effects: Vec<Effect>) {
    let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(&effects).expect("memory suffices");
    let archived = rkyv::access::<rkyv::Archived<Vec<Effect>>, rkyv::rancor::Error>(&bytes);
    let index = keyspace.applied_index().next();
    let applied = ApplyJob::replay(keyspace, index).run(
        keyspace,
        archived.expect("just archived"),
        &mut Steps::new(100_000),
    );
    assert!(applied.is_some());
    keyspace.commit(index);
}

fn checkpoint(keyspace: &mut Keyspace) -> Vec<u8> {
    checkpoint_with(keyspace, |_| {})
}

/// Calls `between` after each slice.
fn checkpoint_with(keyspace: &mut Keyspace, mut between: impl FnMut(&mut Keyspace)) -> Vec<u8> {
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
        between(keyspace);
    }
    file
}

/// File that counts its reads and their bytes.
#[derive(Default)]
struct Counted {
    bytes: Vec<u8>,
    reads: Rc<Cell<[usize; 2]>>,
    /// Flips this byte of a temporary file.
    damaged_at: Option<usize>,
}

impl ReadAt for Counted {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.reads
            .update(|[count, bytes]| [count + 1, bytes + into.len()]);
        self.bytes.read_at(offset, into)
    }
}

impl Scratch for Counted {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        if let Some(at) = self.damaged_at {
            self.bytes[at] ^= 1;
        }
        Ok(())
    }
}

fn no_scratch(_: u64) -> io::Result<Box<dyn Scratch>> {
    Err(io::ErrorKind::StorageFull.into())
}

fn export(
    checkpoint: &(impl ReadAt + ?Sized),
    size: usize,
    sort_bytes: u64,
    scratch: NewScratch<'_>,
) -> Result<Vec<u8>, ExportError> {
    let archive = Archive::open(checkpoint, size as u64)?.sorting(sort_bytes);
    let (snapshot, mut file) = (archive.snapshot(scratch)?, Vec::new());
    snapshot.write(&mut |ready| {
        file.append(ready);
        ControlFlow::Continue(())
    })?;
    assert_eq!(file.len() as u64, snapshot.size_bytes());
    Ok(file)
}

fn snapshot(keyspace: &mut Keyspace) -> Vec<u8> {
    let checkpoint = checkpoint(keyspace);
    export(&checkpoint[..], checkpoint.len(), u64::MAX, &no_scratch).expect("whole")
}

/// Hashes in short slices, and in rounds of a few versions. `between` runs before each slice.
fn hash(
    keyspace: &mut Keyspace,
    hashed: Hashed,
    mut between: impl FnMut(&mut Keyspace),
) -> Result<u32, CursorEnded> {
    let (scope, mut scan) = VersionScan::begin(keyspace, hashed, Arc::default()).expect("readable");
    let mut hasher = Hasher::new(scope, 100);
    loop {
        let mut job = ScanJob::new(scan);
        let batch;
        (batch, scan) = loop {
            between(keyspace);
            if let Some(result) = job.run(keyspace, &mut Steps::new(20)) {
                break result?;
            }
        };
        hasher.add(&batch);
        match scan.is_done().then(|| hasher.end_round()) {
            Some(Some(hash)) => return Ok(hash),
            Some(None) => scan.repeat_kept(),
            None => {}
        }
    }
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

/// Goal: a snapshot is the same in little memory, with and without a temporary file, and after a restore.
#[test]
fn there_and_back() {
    for (seed, compactions) in [(1, &[][..]), (2, &[50]), (3, &[20, 99]), (4, &[0, 60])] {
        let mut keyspace = keyspace(&workload(seed, compactions));
        let (checkpoint, file) = (checkpoint(&mut keyspace), snapshot(&mut keyspace));
        for scratch in [&no_scratch as NewScratch<'_>, &|_| {
            Ok(Box::new(Counted::default()))
        }] {
            let small = export(&checkpoint[..], checkpoint.len(), 200, scratch);
            assert!(small.expect("whole") == file, "seed {seed}");
        }
        let mut restored = restore(&file, keyspace.committed_index(), 0).expect("restored");
        assert!(snapshot(&mut restored) == file, "seed {seed}");
    }
}

/// Returns a compacted keyspace whose revisions are not in the order of its keys.
fn shuffled(key_count: u64) -> Keyspace {
    let key = |number: u64| format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let entry =
        |first| Vec::from_iter((first..first + 100).map(|number| put(&key(number), 256, 0)));
    let mut keyspace = keyspace(&Vec::from_iter((0..key_count).step_by(100).map(entry)));
    let revision = keyspace.committed_revision();
    apply(&mut keyspace, vec![Effect::Compact { revision }]);
    keyspace
}

/// Goal: at any size above the memory for sorting, reads are large, and add up to a few times the checkpoint.
#[test]
fn reads_are_large_and_linear() {
    for key_count in [20_000, 80_000] {
        let mut keyspace = shuffled(key_count);
        let file = Counted {
            bytes: checkpoint(&mut keyspace),
            ..Counted::default()
        };
        let scratch = |_| {
            Ok(Box::new(Counted {
                reads: Rc::clone(&file.reads),
                ..Counted::default()
            }) as _)
        };
        let sorted = export(&file, file.bytes.len(), 3 << 20, &scratch).expect("whole");
        let [count, bytes] = file.reads.get();
        assert!(bytes / count >= 256 << 10, "{bytes} bytes in {count} reads");
        assert!(
            bytes > 3 * file.bytes.len() / 2 && bytes <= 3 * file.bytes.len(),
            "{bytes} bytes"
        );
        assert!(sorted == snapshot(&mut keyspace));
    }
}

/// Goal: a damaged byte of the temporary file gives an error and no snapshot.
#[test]
fn damaged_scratch() {
    let checkpoint = checkpoint(&mut shuffled(300));
    for at in (0..50_000).step_by(499) {
        let scratch = |_| {
            Ok(Box::new(Counted {
                damaged_at: Some(at),
                ..Counted::default()
            }) as _)
        };
        let result = export(&checkpoint[..], checkpoint.len(), 4_000, &scratch);
        assert!(matches!(result, Err(ExportError::Scratch(_))), "byte {at}");
    }
}

/// Goal: after a restore with a higher revision, everything before is compacted and all live keys are there.
#[test]
fn raised_revision() {
    let mut keyspace = keyspace(&workload(5, &[40]));
    let live = |keyspace: &mut Keyspace| {
        let mut live = BTreeMap::new();
        let snapshot = snapshot(keyspace);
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
        (
            live,
            keyspace.committed_revision(),
            keyspace.compacted_revision(),
            snapshot,
        )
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
    let raised = restore(
        &snapshot(&mut keyspace(&workload(5, &[40]))),
        Index(2),
        1_000,
    )
    .expect("restored");
    let others =
        [workload(7, &[]), workload(8, &[10, 70]), emptied].map(|entries| keyspace(&entries));
    for mut keyspace in others.into_iter().chain([raised]) {
        let (floor, newest) = (keyspace.compacted_revision(), keyspace.committed_revision());
        let snapshot = snapshot(&mut keyspace);
        for revision in (floor.max(1)..=newest).chain([0]) {
            let expected = etcd_hash(
                &snapshot,
                floor,
                if revision == 0 { newest } else { revision },
            );
            assert_eq!(
                hash(&mut keyspace, Hashed::History(revision), |_| {}),
                Ok(expected),
                "revision {revision}"
            );
        }
        let error = |revision| {
            VersionScan::begin(&keyspace, Hashed::History(revision), Arc::default()).err()
        };
        assert_eq!(error(newest + 1), Some(KeyspaceError::FutureRevision));
        assert_eq!(
            error(floor - 1),
            (floor > 1).then_some(KeyspaceError::Compacted)
        );
    }
}

/// Overwrites and deletes keys, compacts, and frees what it can.
fn churn(keyspace: &mut Keyspace) {
    let number = keyspace.committed_revision() % 12;
    apply(
        keyspace,
        vec![put(&format!("other-{number}"), 5, 0), put("new", 1, 0)],
    );
    apply(
        keyspace,
        vec![put(&format!("key-{number}"), 5, 0), delete("new")],
    );
    let revision = keyspace.committed_revision();
    apply(keyspace, vec![Effect::Compact { revision }]);
    while keyspace.reclaim(&mut Steps::new(1_000)) {}
}

/// Goal: writes and compactions during a hash do not change it. If a full member ends its pin, the hash says so.
#[test]
fn hashes_beside_writes() {
    for hashed in [Hashed::History(0), Hashed::History(80), Hashed::Everything] {
        let mut keyspace = keyspace(&workload(8, &[10, 70]));
        let quiet = hash(&mut keyspace, hashed, |_| {});
        assert_eq!(hash(&mut keyspace, hashed, churn), quiet);
        let ended = hash(&mut keyspace, Hashed::History(0), |keyspace| {
            churn(keyspace);
            keyspace.end_compacted_cursors();
        });
        assert_eq!(ended, Err(CursorEnded::Compacted));
    }
}

/// Goal: the hash of everything is that of a snapshot's buckets. It leaves a checkpoint intact that is writing its leases.
#[test]
fn hash_of_everything_beside_a_checkpoint() {
    let mut keyspace = keyspace(&workload(3, &[20, 60]));
    apply(
        &mut keyspace,
        Vec::from_iter((1..500).map(|id| Effect::GrantLease {
            id,
            ttl_seconds: id,
        })),
    );
    let (snapshot, mut crc) = (snapshot(&mut keyspace), Crc32c::new());
    let file = File::open(&snapshot[..], snapshot.len() as u64).expect("a snapshot");
    for name in file.bucket_names().expect("readable") {
        crc.update(name.as_bytes());
        let mut each = |key: &[u8], value: &[u8]| -> Result<(), ImportError> {
            if !matches!(key, b"consistent_index" | b"term") {
                crc.update(&[key, value].concat());
            }
            Ok(())
        };
        file.bucket(&name, &mut each).expect("readable");
    }
    let disturbed = checkpoint_with(&mut keyspace, |keyspace| {
        assert_eq!(hash(keyspace, Hashed::Everything, |_| {}), Ok(crc.finish()));
    });
    assert!(disturbed == checkpoint(&mut keyspace));
}

/// Goal: a checkpoint with a damaged byte gives an error and no snapshot.
#[test]
fn damaged_checkpoint() {
    let good = checkpoint(&mut keyspace(&workload(9, &[50])));
    for at in (0..good.len()).step_by(good.len() / 97) {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert!(
            export(&bad[..], bad.len(), u64::MAX, &no_scratch).is_err(),
            "byte {at}"
        );
    }
}
