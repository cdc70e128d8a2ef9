//! A state in memory as the buckets of etcd.
//!
//! A scan hands out the versions in the order of their keys, and etcd stores them in that of their revisions. So the
//! exporter sorts their handles. It first measures the file, because the first page names the last, and then writes it.
//! If the handles exceed the memory for sorting, both take several rounds, each with a pass of the scan.
//!
//! A snapshot has neither `clusterVersion` nor `storageVersion`, because etcd rejects a version above its own. Without
//! them, etcd takes the file for one of 3.5, whose buckets 3.6 and 3.7 have not changed, and sets both at its start.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use kontiki_engine::base::limits::{SLICE_STEPS_MAX, SNAPSHOT_BLOB_BYTES, SNAPSHOT_CHUNK_BYTES};
use kontiki_engine::base::{LeaseId, Term};
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::value::packed::HeldVersion;
use kontiki_engine::keyspace::walk::snapshot_scan::{SnapshotBatch, SnapshotScan, SnapshotScope};
use kontiki_engine::keyspace::{Keyspace, v2};

use super::bbolt::{Layout, Writer};
use super::buckets;
use super::order::Lowest;
use super::part::Part;
use super::records::{Record, RecordKey};
use super::v2::Rows;

/// Content of a snapshot that its keyspace does not have.
pub struct Surroundings {
    pub term: Term,
    /// For a prefix shard, the root shard's users and roles: its snapshot may be restored alone.
    pub auth: Arc<AuthTable>,
    pub part: Option<Part>,
}

/// Writer of one snapshot. It takes the batches of a pass, and then [`Exporter::advance`] says how to go on.
pub struct Exporter {
    surroundings: Surroundings,
    leases: Vec<(LeaseId, StoredLease)>,
    sorted: Lowest<Entry>,
    stage: Stage,
    writer: Writer,
    /// `None` while the file is being measured.
    layout: Option<Layout>,
    unsent_bytes: u64,
    /// Dropped last: the shard accounts for the versions until the handle in here is gone.
    scope: SnapshotScope,
}

/// Result of [`Exporter::advance`].
pub enum Export {
    /// The caller repeats the scan for these revisions.
    Scan(Range<Revision>),
    Chunk(Chunk),
}

/// Part of the file: whole blobs, unless it is the last.
pub struct Chunk {
    pub bytes: Vec<u8>,
    /// Bytes of the file after it, without the digest.
    pub remaining_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the data has changed in memory while the snapshot was written; save it at another member, and check this host's memory"
)]
pub struct Changed;

/// Version with all that measuring needs, which therefore reads no cold memory.
struct Entry {
    held: HeldVersion,
    record_bytes: u32,
    is_tombstone: bool,
}

enum Stage {
    Scanning,
    /// Rest of a round, and whether a further one follows.
    Versions(std::vec::IntoIter<(Revision, Entry)>, bool),
    V2(Option<v2::Walk>, Rows),
    /// Index of the next lease.
    Leases(usize),
    Done(Layout),
}

impl Exporter {
    /// Returns the memory that a snapshot takes for sorting.
    #[must_use]
    pub fn sort_bytes(scope: &SnapshotScope, bytes_max: u64) -> u64 {
        Lowest::<Entry>::size_bytes(scope.version_count, bytes_max)
    }

    #[must_use]
    pub fn new(scope: SnapshotScope, surroundings: Surroundings, sort_bytes: u64) -> Exporter {
        let mut exporter = Exporter {
            surroundings,
            leases: Vec::new(),
            sorted: Lowest::new(sort_bytes),
            stage: Stage::Scanning,
            writer: Writer::measure(),
            layout: None,
            unsent_bytes: 0,
            scope,
        };
        exporter.put_before_versions();
        exporter
    }

    /// Writes the snapshot of a keyspace that nothing else uses, without the digest.
    ///
    /// # Errors
    /// That of `write`, or [`Changed`].
    pub fn write_all(
        keyspace: &mut Keyspace,
        surroundings: Surroundings,
        sort_bytes_max: u64,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (scope, mut scan) = SnapshotScan::begin(keyspace);
        let sort_bytes = Exporter::sort_bytes(&scope, sort_bytes_max);
        let mut exporter = Exporter::new(scope, surroundings, sort_bytes);
        loop {
            while !scan.is_done() {
                if let Some(batch) = scan.run(keyspace, &mut Steps::new(SLICE_STEPS_MAX)) {
                    scan.set_window(exporter.add(batch.map_err(io::Error::other)?));
                }
            }
            match exporter.advance().map_err(io::Error::other)? {
                Export::Scan(window) => scan.repeat(window),
                Export::Chunk(chunk) if chunk.remaining_bytes == 0 => return write(&chunk.bytes),
                Export::Chunk(chunk) => write(&chunk.bytes)?,
            }
        }
    }

    /// Returns the memory of the leases so far.
    #[must_use]
    pub fn lease_bytes(&self) -> usize {
        self.leases.capacity() * size_of::<(LeaseId, StoredLease)>()
    }

    /// Takes a batch. Returns the revisions that this round still wants.
    pub fn add(&mut self, batch: SnapshotBatch) -> Range<Revision> {
        self.leases.extend(batch.leases);
        let mut versions = batch.versions.into_iter();
        while versions.len() > 0 {
            let ahead = versions.as_slice().iter().take(PREFETCH_KEYS_MAX);
            ahead.for_each(HeldVersion::prefetch);
            for held in versions.by_ref().take(PREFETCH_KEYS_MAX) {
                let (version, value_bytes) = held.without_value();
                let (key, size_bytes) = (
                    RecordKey::of(&version),
                    Record::of(&version).size_bytes_with(value_bytes),
                );
                self.sorted.offer(key.revision, || Entry {
                    held,
                    record_bytes: u32::try_from(size_bytes).expect("a version is far below 4 GiB"),
                    is_tombstone: key.is_tombstone,
                });
            }
        }
        self.sorted.window()
    }

    /// Works until a chunk is ready, or until it needs a further pass. The scan must be done.
    ///
    /// # Errors
    /// [`Changed`]. The earlier chunks are no snapshot.
    pub fn advance(&mut self) -> Result<Export, Changed> {
        if matches!(self.stage, Stage::Scanning) {
            self.end_round();
        }
        while self.writer.output().len() < SNAPSHOT_CHUNK_BYTES {
            match self.stage {
                Stage::Scanning => return Ok(Export::Scan(self.sorted.window())),
                Stage::Done(_) => break,
                _ => self.put_next(),
            }
        }
        self.take_chunk().map(Export::Chunk)
    }

    fn put_before_versions(&mut self) {
        let Surroundings { auth, part, .. } = &self.surroundings;
        buckets::put_before_keys(auth, part.as_ref(), &mut self.writer);
        self.writer.bucket("key");
    }

    /// Sorts the versions of a pass, and measures them or prepares to write them.
    fn end_round(&mut self) {
        let is_first = self.sorted.window().start == Revision::default();
        let (has_more, round) = self.sorted.end_round();
        if self.layout.is_none() {
            for (revision, entry) in &round {
                let size_bytes = entry.record_bytes as usize;
                self.writer
                    .add(&entry.key(*revision).to_bytes(), size_bytes, |_| {});
            }
            if has_more {
                return;
            }
            self.end_measuring();
            // Only a single round is still in memory.
            if !is_first {
                return;
            }
        }
        self.stage = Stage::Versions(round.into_iter(), has_more);
    }

    fn end_measuring(&mut self) {
        buckets::sort_leases(&mut self.leases);
        self.stage = Stage::V2(self.scope.v2.clone(), Rows::default());
        let layout = loop {
            match self.stage {
                Stage::Done(layout) => break layout,
                _ => self.put_next(),
            }
        };
        (self.layout, self.unsent_bytes) = (Some(layout), layout.size_bytes());
        (self.writer, self.stage) = (Writer::write(layout), Stage::Scanning);
        self.put_before_versions();
    }

    /// Adds a few versions, a row of the v2 store or a lease, or ends the stage.
    fn put_next(&mut self) {
        let (writer, scope) = (&mut self.writer, &self.scope);
        match &mut self.stage {
            Stage::Versions(round, has_more) => {
                put_versions(round, writer);
                let next = match round.as_slice().first() {
                    Some((next, _)) => next.main,
                    None if *has_more => {
                        self.stage = Stage::Scanning;
                        self.sorted.window().start.main
                    }
                    None => {
                        self.stage = Stage::V2(scope.v2.clone(), Rows::default());
                        i64::MAX
                    }
                };
                scope.handle.note_sent_below(next);
            }
            Stage::V2(walk, rows) => match walk.as_mut().and_then(Iterator::next) {
                Some((_, item)) => rows.put(&item.to_row(), writer),
                None => {
                    writer.bucket(buckets::LEASES);
                    self.stage = Stage::Leases(0);
                }
            },
            Stage::Leases(next) if *next < self.leases.len() => {
                buckets::put_lease(self.leases[*next], writer);
                *next += 1;
            }
            Stage::Leases(_) => {
                let position = CheckpointId {
                    term: self.surroundings.term,
                    index: scope.mark.index,
                };
                buckets::put_after_leases(scope.mark.floor, Some(position), writer);
                self.stage = Stage::Done(writer.finish());
            }
            Stage::Scanning | Stage::Done(_) => {}
        }
    }

    fn take_chunk(&mut self) -> Result<Chunk, Changed> {
        let output = self.writer.output();
        // The last value may exceed the chunk.
        let mut rest = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES + SNAPSHOT_CHUNK_BYTES / 4);
        let is_valid = match self.stage {
            Stage::Done(layout) => {
                Some(layout) == self.layout && output.len() as u64 == self.unsent_bytes
            }
            _ => {
                rest.extend(output.drain(output.len() - output.len() % SNAPSHOT_BLOB_BYTES..));
                (output.len() as u64) < self.unsent_bytes
            }
        };
        if !is_valid {
            return Err(Changed);
        }
        self.unsent_bytes -= output.len() as u64;
        Ok(Chunk {
            bytes: std::mem::replace(output, rest),
            remaining_bytes: self.unsent_bytes,
        })
    }
}

impl Entry {
    fn key(&self, revision: Revision) -> RecordKey {
        RecordKey {
            revision,
            is_tombstone: self.is_tombstone,
        }
    }
}

/// Writes and drops the next few versions of a round, or fewer if they fill the chunk.
fn put_versions(round: &mut std::vec::IntoIter<(Revision, Entry)>, writer: &mut Writer) {
    let ahead = round.as_slice().iter().take(PREFETCH_KEYS_MAX);
    ahead.clone().for_each(|(_, entry)| entry.held.prefetch());
    ahead.for_each(|(_, entry)| entry.held.prefetch_value());
    for (revision, entry) in round.take(PREFETCH_KEYS_MAX) {
        // A restore would give a corrupt value a new checksum.
        entry.held.assert_intact();
        writer.add(
            &entry.key(revision).to_bytes(),
            entry.record_bytes as usize,
            |into| {
                entry.held.show(|version| Record::of(version).write(into));
            },
        );
        if writer.output().len() >= SNAPSHOT_CHUNK_BYTES {
            break;
        }
    }
}
