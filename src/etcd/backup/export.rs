//! A checkpoint as the buckets of etcd.
//!
//! One pass reads the tables, and sorts the base versions (`runs`). The snapshot is then produced twice: first to measure it,
//! because its first page names the last. Each time, the sorted base and the history are read in sequence.
//!
//! A snapshot has neither `clusterVersion` nor `storageVersion`, because etcd rejects a version above its own. Without
//! them, etcd takes the file for one of 3.5, whose buckets 3.6 and 3.7 have not changed, and sets both at its start.

use std::io;
use std::ops::{ControlFlow, Deref};

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::{BACKUP_SORT_BYTES_MIN, CHECKPOINT_BLOCK_BYTES};
use kontiki_engine::checkpoint::scan::{
    Found, Place, Scanner, parse_version, parts_of_file, version_bytes,
};
use kontiki_engine::checkpoint::{
    CheckpointError, Origin, Restored, Row, TABLE_AUTH, TABLE_V2, leases_of_row, read_header,
};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::{AuthTable, Change};
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::revision::{FIRST_MAIN, Revision};
use kontiki_engine::keyspace::state::StateVersion;

use super::ReadAt;
use super::bbolt::{Layout, Writer};
use super::buckets::{self, Sink, put};
use super::order::Lowest;
use super::part::Part;
use super::records::{Record, RecordKey};
use super::runs::{NewScratch, Runs, Sorter};
use super::v2::Rows;

/// Function for each part of a checkpoint.
type Visit<'a> = &'a mut dyn FnMut(Found<'_>, Place) -> Result<ControlFlow<()>, ExportError>;

/// Blocks of one read.
const READ_BLOCKS: usize = 16;
/// Divisor for the default memory for sorting, from the size of the checkpoint.
const SORT_DIVISOR: u64 = 16;
/// Lower bound of a version's size in a checkpoint.
const VERSION_BYTES_MIN: u64 = 48;

/// A checkpoint cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The file cannot be read.
    #[error("cannot read the checkpoint: {0}")]
    Io(#[from] io::Error),
    /// The content is damaged.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A second look found something else.
    #[error("the checkpoint changed while it was being read")]
    Changed,
    /// The temporary file cannot be read back.
    #[error("cannot read the temporary file of the sort: {0}; check the disk")]
    Scratch(io::Error),
    /// The receiver wants no more.
    #[error("the receiver has disconnected")]
    Stopped,
}

/// Content of the versions that a sink takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parts {
    Sizes,
    Everything,
}

/// Position of a pass over the checkpoint, between two blocks.
#[derive(Clone, Default)]
struct Pass(Scanner);

/// Snapshot that is measured, and ready to be written.
pub struct Snapshot<'a, R: ?Sized> {
    content: Content<'a, R>,
    layout: Layout,
}

/// Result of the first pass.
struct Content<'a, R: ?Sized> {
    archive: &'a Archive<'a, R>,
    leases: Vec<(LeaseId, StoredLease)>,
    auth: AuthTable,
    has_v2: bool,
    /// The temporary file's error, if there is neither memory nor such a file for the base versions.
    runs: io::Result<Runs>,
    /// Records of the history before `rest`.
    first_changes: Vec<(RecordKey, Vec<u8>)>,
    rest: Pass,
}

/// Complete checkpoint of which a backup is made.
pub struct Archive<'a, R: ?Sized> {
    file: &'a R,
    size_bytes: u64,
    origin: Origin,
    prefixes: &'a [String],
    root_auth: Option<&'a AuthTable>,
    sort_bytes_max: u64,
}

impl<'a, R: ReadAt + ?Sized> Archive<'a, R> {
    /// Opens a checkpoint of this size.
    ///
    /// # Errors
    /// [`ExportError`] if it does not begin like one.
    pub fn open(file: &'a R, size_bytes: u64) -> Result<Archive<'a, R>, ExportError> {
        let first = size_bytes.min(CHECKPOINT_BLOCK_BYTES as u64);
        let mut block = vec![0; usize::try_from(first).expect("at most a block")];
        file.read_at(0, &mut block)?;
        Ok(Archive {
            file,
            size_bytes,
            origin: read_header(&block)?,
            prefixes: &[],
            root_auth: None,
            sort_bytes_max: BACKUP_SORT_BYTES_MIN.max(size_bytes / SORT_DIVISOR),
        })
    }

    /// Records the shard prefixes of the cluster in the snapshot, so that a restore notices the missing shards. A prefix
    /// shard needs `root_auth`, the root shard's users and roles: its snapshot may be restored alone.
    #[must_use]
    pub fn of_shards(self, prefixes: &'a [String], root_auth: Option<&'a AuthTable>) -> Self {
        Archive {
            prefixes,
            root_auth,
            ..self
        }
    }

    /// Limits the memory for sorting.
    #[must_use]
    pub fn sorting(self, sort_bytes_max: u64) -> Self {
        Archive {
            sort_bytes_max,
            ..self
        }
    }

    /// Returns the place of the snapshot among those of its cluster. `None` if there is no other shard.
    fn part(&self) -> Option<Part> {
        (!self.prefixes.is_empty()).then(|| Part {
            shard: self.origin.shard,
            shard_count: self.prefixes.len() + 1,
            prefixes: self.prefixes.to_vec(),
            has_root_auth: self.root_auth.is_some(),
        })
    }

    /// Returns the origin of the state.
    #[must_use]
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns the checkpoint without keys, leases and users: the state of its cluster, which no snapshot has.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn cluster_state(&self) -> Result<Restored, ExportError> {
        let mut rows = Vec::new();
        self.scan(&mut Pass::default(), &mut |found, _| {
            match found {
                Found::Version(_) => return Ok(ControlFlow::Break(())),
                Found::Row { table, bytes }
                    if ![TABLE_AUTH, TABLE_V2].contains(&table)
                        && leases_of_row(table, bytes).next().is_none() =>
                {
                    let bytes = bytes.to_vec();
                    rows.push(Row { table, bytes });
                }
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(Restored {
            origin: self.origin,
            rows,
            keyspace: Keyspace::default(),
            size_bytes: self.size_bytes,
            has_large_values: false,
        })
    }

    /// Sorts and measures the snapshot. `scratch` is called if the base versions exceed the memory for sorting.
    ///
    /// # Errors
    /// [`ExportError`] if the checkpoint is damaged.
    pub fn snapshot(&self, scratch: NewScratch<'_>) -> Result<Snapshot<'_, R>, ExportError> {
        let content = self.read_content(scratch)?;
        // A writer that measures has no output.
        let mut measuring = Writing {
            writer: Writer::measure(),
            send: &mut |_| ControlFlow::Continue(()),
        };
        content.put_buckets(&mut measuring, Parts::Sizes)?;
        let layout = measuring.writer.finish();
        Ok(Snapshot { content, layout })
    }

    fn read_content(&self, scratch: NewScratch<'_>) -> Result<Content<'_, R>, ExportError> {
        let (mut leases, mut auth, mut has_v2) = (Vec::new(), AuthTable::default(), false);
        let mut sorter = Ok(Sorter::new(self.size_bytes, self.sort_bytes_max, scratch));
        let (mut first_changes, mut rest) = (Vec::new(), Pass::default());
        self.scan(&mut rest, &mut |found, _| {
            match found {
                Found::Origin(_) => {}
                Found::Row {
                    table: TABLE_AUTH,
                    bytes,
                } => auth.apply(&Change::decode(bytes).ok_or(ExportError::Changed)?),
                Found::Row {
                    table: TABLE_V2, ..
                } => has_v2 = true,
                Found::Row { table, bytes } => leases.extend(leases_of_row(table, bytes)),
                Found::Version(version) if self.is_base(&version) => {
                    if let Ok(Err(error)) = sorter.as_mut().map(|sorter| sorter.add(&version)) {
                        sorter = Err(error);
                    }
                }
                Found::Version(version) => {
                    let mut record = Vec::new();
                    Record::of(&version).write(&mut record);
                    first_changes.push((RecordKey::of(&version), record));
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        buckets::sort_leases(&mut leases);
        let runs = sorter.and_then(Sorter::finish);
        Ok(Content {
            archive: self,
            leases,
            auth,
            has_v2,
            runs,
            first_changes,
            rest,
        })
    }

    /// Returns whether a version is live at the floor, and older than the history.
    fn is_base(&self, version: &StateVersion<'_>) -> bool {
        version.revision.main < self.origin.mark.floor.max(FIRST_MAIN + 1)
    }

    /// Adds the base versions without a temporary file: sorts their places in rounds, and reads each version by itself.
    /// That is quick on tmpfs, and slow on a disk with a cold cache.
    fn put_base_by_places(&self, sink: &mut impl Sink, parts: Parts) -> Result<(), ExportError> {
        // With the sizes in the checkpoint and in the snapshot.
        type Places = Lowest<(Place, u32, u32)>;
        let mut places = Places::new(Places::size_bytes(
            self.size_bytes / VERSION_BYTES_MIN,
            self.sort_bytes_max,
        ));
        let size = |bytes: usize| u32::try_from(bytes).expect("a version is far below 4 GiB");
        let mut item = Vec::new();
        loop {
            self.scan(&mut Pass::default(), &mut |found, place| {
                match found {
                    Found::Version(version) if !self.is_base(&version) => {
                        return Ok(ControlFlow::Break(()));
                    }
                    Found::Version(version) => places.offer(version.revision, || {
                        (
                            place,
                            size(version_bytes(&version)),
                            size(Record::of(&version).size_bytes()),
                        )
                    }),
                    _ => {}
                }
                Ok(ControlFlow::Continue(()))
            })?;
            let (has_more, sorted) = places.end_round();
            for (revision, (place, item_bytes, record_bytes)) in sorted {
                let mut record = Record::default();
                if parts == Parts::Everything {
                    item.resize(item_bytes as usize, 0);
                    self.read_item(place, &mut item)?;
                    let version =
                        parse_version(&item).filter(|version| version.revision == revision);
                    let found = version.map(|version| Record::of(&version));
                    record = found
                        .filter(|found| size(found.size_bytes()) == record_bytes)
                        .ok_or(ExportError::Changed)?;
                }
                sink.add(&base_key(revision), record_bytes as usize, &mut |into| {
                    record.write(into)
                })?;
            }
            if !has_more {
                return Ok(());
            }
        }
    }

    fn read_item(&self, place: Place, mut item: &mut [u8]) -> io::Result<()> {
        for part in parts_of_file(place, item.len()) {
            let length = usize::try_from(part.end - part.start).expect("at most a block");
            let (now, later) = item.split_at_mut(length);
            self.file.read_at(part.start, now)?;
            item = later;
        }
        Ok(())
    }

    /// Continues a pass to the end of the checkpoint, or to the end of the block in which `each` breaks.
    fn scan(&self, Pass(scanner): &mut Pass, each: Visit<'_>) -> Result<(), ExportError> {
        let mut buffer = vec![0; READ_BLOCKS * CHECKPOINT_BLOCK_BYTES];
        let mut has_enough = false;
        while scanner.size_bytes() < self.size_bytes {
            let left = self.size_bytes - scanner.size_bytes();
            let length = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
            self.file
                .read_at(scanner.size_bytes(), &mut buffer[..length])?;
            for block in buffer[..length].chunks(CHECKPOINT_BLOCK_BYTES) {
                scanner.push(block, |found, place| {
                    has_enough |= each(found, place)?.is_break();
                    Ok::<_, ExportError>(())
                })?;
                if has_enough {
                    return Ok(());
                }
            }
        }
        Ok(scanner.finish()?)
    }
}

impl<R: ReadAt + ?Sized> Snapshot<'_, R> {
    /// Returns why there is no temporary file, though one was needed. Each base version is then read by itself.
    #[must_use]
    pub fn scratch_error(&self) -> Option<&io::Error> {
        self.content.runs.as_ref().err()
    }

    /// Returns the size without the digest.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.layout.size_bytes()
    }

    /// Writes the snapshot. `send` takes away what is ready, and may stop the rest.
    ///
    /// # Errors
    /// [`ExportError`]. What was written before is no snapshot.
    pub fn write(
        &self,
        send: &mut dyn FnMut(&mut Vec<u8>) -> ControlFlow<()>,
    ) -> Result<(), ExportError> {
        let writer = Writer::write(self.layout);
        let mut writing = Writing { writer, send };
        self.content.put_buckets(&mut writing, Parts::Everything)?;
        if writing.writer.finish() != self.layout {
            return Err(ExportError::Changed);
        }
        writing.flush()
    }
}

impl<R: ReadAt + ?Sized> Content<'_, R> {
    /// Hands all buckets to a sink, in the order of their names.
    fn put_buckets(&self, sink: &mut impl Sink, parts: Parts) -> Result<(), ExportError> {
        let archive = self.archive;
        let auth = archive.root_auth.unwrap_or(&self.auth);
        buckets::put_before_keys(auth, archive.part(), sink)?;
        sink.bucket("key");
        match &self.runs {
            Ok(runs) => runs.merge(parts, &mut |revision, size_bytes, record| {
                sink.add(&base_key(revision), size_bytes, &mut |into| {
                    into.extend_from_slice(record)
                })
            })?,
            Err(_) => archive.put_base_by_places(sink, parts)?,
        }
        for (key, record) in &self.first_changes {
            put(sink, key.to_bytes(), record)?;
        }
        archive.scan(&mut self.rest.clone(), &mut |found, _| {
            if let Found::Version(version) = found {
                let (key, record) = (RecordKey::of(&version), Record::of(&version));
                sink.add(&key.to_bytes(), record.size_bytes(), &mut |into| {
                    record.write(into)
                })?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if self.has_v2 {
            let mut rows = Rows::default();
            archive.scan(&mut Pass::default(), &mut |found, _| match found {
                Found::Row {
                    table: TABLE_V2,
                    bytes,
                } => rows.put(bytes, sink).map(ControlFlow::Continue),
                Found::Version(_) => Ok(ControlFlow::Break(())),
                _ => Ok(ControlFlow::Continue(())),
            })?;
        }
        let origin = &archive.origin;
        buckets::put_after_keys(&self.leases, origin.mark.floor, Some(origin.id()), sink)
    }
}

/// Returns the key of a base version, which is never a deletion.
fn base_key(revision: Revision) -> impl Deref<Target = [u8]> {
    RecordKey {
        revision,
        is_tombstone: false,
    }
    .to_bytes()
}

struct Writing<'s> {
    writer: Writer,
    send: &'s mut dyn FnMut(&mut Vec<u8>) -> ControlFlow<()>,
}

impl Writing<'_> {
    fn flush(&mut self) -> Result<(), ExportError> {
        let output = self.writer.output();
        if !output.is_empty() && (self.send)(output).is_break() {
            return Err(ExportError::Stopped);
        }
        Ok(())
    }
}

impl Sink for Writing<'_> {
    fn bucket(&mut self, name: &str) {
        self.writer.bucket(name);
    }

    fn add(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        value: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), ExportError> {
        self.writer.add(key, value_bytes, value);
        self.flush()
    }
}
