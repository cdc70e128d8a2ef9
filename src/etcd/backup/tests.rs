//! From a keyspace to a snapshot and back, and hashes beside a slow computation by etcd's rules.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::base::limits::SNAPSHOT_BLOB_BYTES;
use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{ClusterId, Index, ShardId, Term};
use kontiki_engine::checkpoint::{Origin, Writer};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::read::cursor::CursorEnded;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::snapshot_scan::SnapshotScan;
use kontiki_engine::keyspace::walk::state::StateWalk;
use kontiki_engine::keyspace::walk::version_scan::{Hashed, ScanJob, VersionScan};
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;

use super::bbolt::File;
use super::export::{Export, Exporter, Surroundings};
use super::hash::Hasher;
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

fn surroundings() -> Surroundings {
    Surroundings {
        term: Term(1),
        auth: Arc::default(),
        part: None,
    }
}

fn snapshot(keyspace: &mut Keyspace) -> Vec<u8> {
    let mut file = Vec::new();
    let mut write = |chunk: &[u8]| std::io::Write::write_all(&mut file, chunk);
    Exporter::write_all(keyspace, surroundings(), u64::MAX, &mut write).expect("whole");
    file
}

/// Goal: a value that has changed in memory ends the process, before its bytes are handed out.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision 2")]
fn corrupt_value_is_not_saved() {
    let mut keyspace = keyspace(&[vec![put("k", 1_000, 0)]]);
    assert!(keyspace.corrupt_value(b"k", 7));
    let mut write = |_: &[u8]| panic!("a chunk was handed out");
    Exporter::write_all(&mut keyspace, surroundings(), u64::MAX, &mut write).expect("a panic");
}

/// Snapshot that is made in short steps.
struct Saving {
    scan: Box<SnapshotScan>,
    exporter: Exporter,
    file: Vec<u8>,
    is_done: bool,
}

impl Saving {
    fn begin(keyspace: &mut Keyspace, sort_bytes: u64) -> Saving {
        let (scope, scan) = SnapshotScan::begin(keyspace);
        Saving {
            scan,
            exporter: Exporter::new(scope, surroundings(), sort_bytes),
            file: Vec::new(),
            is_done: false,
        }
    }

    fn step(&mut self, keyspace: &mut Keyspace, steps: usize) {
        if !self.scan.is_done() {
            if let Some(batch) = self.scan.run(keyspace, &mut Steps::new(steps)) {
                let window = self.exporter.add(batch.expect("nothing ends it"));
                self.scan.set_window(window);
            }
        } else if !self.is_done {
            match self.exporter.advance().expect("the same in each pass") {
                Export::Scan(window) => self.scan.repeat(window),
                Export::Chunk(chunk) => {
                    self.is_done = chunk.remaining_bytes == 0;
                    assert!(self.is_done || chunk.bytes.len() % SNAPSHOT_BLOB_BYTES == 0);
                    self.file.extend(chunk.bytes);
                }
            }
        }
    }
}

/// Returns the keys and values of a bucket.
fn bucket(snapshot: &[u8], name: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut items = Vec::new();
    let file = File::open(snapshot, snapshot.len() as u64).expect("a snapshot");
    let mut each = |key: &[u8], value: &[u8]| -> Result<(), ImportError> {
        items.push((key.to_vec(), value.to_vec()));
        Ok(())
    };
    assert!(file.bucket(name, &mut each).expect("readable"));
    items
}

/// Returns the bucket `key` by the walk of a checkpoint.
fn walked_versions(keyspace: &mut Keyspace) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut walk, mut items) = (StateWalk::new(keyspace), Vec::new());
    walk.run(keyspace, &mut Steps::new(usize::MAX), |version, _| {
        let item = version.show(|version, _| {
            let mut record = Vec::new();
            Record::of(&version).write(&mut record);
            (RecordKey::of(&version).to_bytes().to_vec(), record)
        });
        items.push(item.expect("an intact value"));
        ControlFlow::Continue(())
    });
    items.sort();
    items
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
    import(&file, index, bump, Default::default).map(|imported| imported.keyspace)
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

/// Goal: a snapshot has the versions of a checkpoint. It is the same in little memory, in any slices, and after a restore.
#[test]
fn there_and_back() {
    for (seed, compactions) in [(1, &[][..]), (2, &[50]), (3, &[20, 99]), (4, &[0, 60])] {
        let mut keyspace = keyspace(&workload(seed, compactions));
        let file = snapshot(&mut keyspace);
        assert!(
            bucket(&file, "key") == walked_versions(&mut keyspace),
            "seed {seed}"
        );
        for (sort_bytes, steps) in [(0, 100), (1_000, 1), (100_000, 3)] {
            let mut saving = Saving::begin(&mut keyspace, sort_bytes);
            while !saving.is_done {
                saving.step(&mut keyspace, steps);
            }
            assert!(saving.file == file, "seed {seed}");
        }
        let mut restored = restore(&file, keyspace.committed_index(), 0).expect("restored");
        assert!(snapshot(&mut restored) == file, "seed {seed}");
    }
}

/// Goal: values of any size fill most of the file, also across many chunks and legs.
#[test]
fn files_are_dense() {
    for (count, value_bytes) in [(12_000, 256), (2_000, 2_100), (400, 10_000), (5, 1 << 20)] {
        let key = |number: u64| format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 5_000);
        let entry = |number| vec![put(&key(number), value_bytes, 0)];
        let mut keyspace = keyspace(&Vec::from_iter((0..count).map(entry)));
        let file = snapshot(&mut keyspace);
        assert!(bucket(&file, "key") == walked_versions(&mut keyspace));
        let content_bytes = count as usize * (value_bytes + 60);
        // An eighth of each leaf may be unused. The other buckets and the branches take a few pages.
        let bytes_max = content_bytes * 8 / 7 + 32 * 4_096;
        assert!(file.len() < bytes_max, "{value_bytes} B: {}", file.len());
    }
}

/// Goal: four snapshots and a checkpoint each show the state of their begin, while keys and leases change and reclaim runs.
#[test]
fn snapshots_beside_a_checkpoint() {
    for seed in 0..8 {
        let mut keyspace = keyspace(&workload(seed, &[10, 70]));
        let grant = |id, ttl_seconds| Effect::GrantLease { id, ttl_seconds };
        apply(
            &mut keyspace,
            Vec::from_iter((1..300).map(|id| grant(id, id))),
        );
        let mut prng = Prng::from_seed(seed);
        let mut savings: Vec<(Saving, Vec<u8>)> = Vec::new();
        let mut step = |keyspace: &mut Keyspace| {
            if savings.len() < 4 {
                let expected = snapshot(keyspace);
                savings.push((Saving::begin(keyspace, 600 << savings.len()), expected));
            }
            let id = 1 + prng.below(299).cast_signed();
            apply(keyspace, vec![Effect::EndLease { id }]);
            apply(
                keyspace,
                vec![grant(id, 1_000 + keyspace.committed_revision())],
            );
            change_keys(keyspace);
            // Reclaim lags, so that it also works within a scan.
            keyspace.reclaim(&mut Steps::new(1 + prng.below(120) as usize));
            keyspace.release_unread(&mut Steps::new(100));
            for (saving, _) in &mut savings {
                saving.step(keyspace, 20);
            }
            savings.iter().all(|(saving, _)| saving.is_done)
        };
        let quiet = checkpoint(&mut keyspace);
        assert!(checkpoint_with(&mut keyspace, |keyspace| _ = step(keyspace)) == quiet);
        while !step(&mut keyspace) {}
        assert!(keyspace.tally().reclaimed > 100);
        for (saving, expected) in savings {
            assert!(saving.file == expected, "seed {seed}");
        }
        while keyspace.release_unread(&mut Steps::new(100)) {}
        assert_eq!(keyspace.snapshot_count(), 0);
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
    let versions = bucket(snapshot, "key");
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

/// Overwrites and deletes keys, and compacts.
fn change_keys(keyspace: &mut Keyspace) {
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
}

/// Also frees what it can.
fn churn(keyspace: &mut Keyspace) {
    change_keys(keyspace);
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
