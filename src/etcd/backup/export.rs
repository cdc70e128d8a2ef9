//! A checkpoint as the buckets of etcd.
//!
//! Reads the checkpoint several times instead of holding it. Memory stays below one block, one value, and the places of
//! [`BACKUP_VERSIONS_MAX`] versions.
//!
//! A snapshot has neither `clusterVersion` nor `storageVersion`, because etcd rejects a version above its own. Without
//! them, etcd takes the file for one of 3.5, whose buckets 3.6 and 3.7 have not changed, and sets both at its start.

use std::io;
use std::ops::ControlFlow;

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::{BACKUP_VERSIONS_MAX, CHECKPOINT_BLOCK_BYTES};
use kontiki_engine::checkpoint::scan::{Found, Place, Scanner, parse_version, parts_of_file};
use kontiki_engine::checkpoint::{
    CheckpointError, Origin, Restored, Row, TABLE_AUTH, TABLE_V2, leases_of_row, read_header,
};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::{AuthTable, Change};
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_engine::keyspace::state::StateVersion;

use super::ReadAt;
use super::bbolt::{Layout, Writer};
use super::order::{Entry, Lowest};
use super::part::Part;
use super::records::{Record, RecordKey, lease_key, lease_record};

/// Function for each part of a checkpoint.
type Visit<'a> = &'a mut dyn FnMut(Found<'_>, Place) -> Result<ControlFlow<()>, ExportError>;

/// Blocks of one read.
const READ_BLOCKS: usize = 16;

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
    /// The receiver wants no more.
    #[error("the receiver has disconnected")]
    Stopped,
}

/// Receives what a snapshot consists of: buckets and their keys, in order.
pub(super) trait Sink {
    fn bucket(&mut self, name: &str);

    /// Adds a key. `value` appends `value_bytes`.
    fn add(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        value: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), ExportError>;
}

/// Version in the order of revisions.
pub(super) struct Shown<'a> {
    pub(super) key: RecordKey,
    pub(super) record_bytes: usize,
    /// None if only sizes are wanted.
    pub(super) version: Option<StateVersion<'a>>,
}

/// State beside the keys.
struct Tables {
    /// In etcd's order: that of their ids without a sign.
    leases: Vec<(LeaseId, StoredLease)>,
    auth: AuthTable,
}

/// Versions to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parts {
    Sizes,
    Everything,
}

/// Complete checkpoint of which a backup is made.
pub struct Archive<'a, R: ?Sized> {
    file: &'a R,
    size_bytes: u64,
    origin: Origin,
    prefixes: &'a [String],
    /// Versions put in order at a time.
    pub(super) versions_max: usize,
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
            versions_max: BACKUP_VERSIONS_MAX,
        })
    }

    /// Records the shard prefixes of the cluster in the snapshot, so that a restore can report the missing ones.
    #[must_use]
    pub fn of_shards(self, prefixes: &'a [String]) -> Self {
        Archive { prefixes, ..self }
    }

    /// Puts at most this many versions in order at a time. Each further round reads the checkpoint again.
    #[must_use]
    pub fn sorting(self, versions_max: usize) -> Self {
        Archive {
            versions_max,
            ..self
        }
    }

    /// Returns the place of the snapshot among those of its cluster. `None` if there is no other shard.
    #[must_use]
    pub fn part(&self) -> Option<Part> {
        (!self.prefixes.is_empty()).then(|| Part {
            shard: self.origin.shard,
            shard_count: self.prefixes.len() + 1,
            prefixes: self.prefixes.to_vec(),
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
        self.scan(&mut |found, _| {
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

    /// Returns the layout of the snapshot, and with it its size.
    ///
    /// # Errors
    /// [`ExportError`] if the checkpoint does not hold.
    pub fn measure(&self) -> Result<Layout, ExportError> {
        let mut measuring = Measuring(Writer::measure());
        self.put_buckets(&mut measuring, Parts::Sizes)?;
        Ok(measuring.0.finish())
    }

    /// Writes the snapshot that was measured. `send` takes away what is ready, and may stop the rest.
    ///
    /// # Errors
    /// [`ExportError`]. What was written before is no snapshot.
    pub fn write(
        &self,
        layout: Layout,
        send: &mut dyn FnMut(&mut Vec<u8>) -> ControlFlow<()>,
    ) -> Result<(), ExportError> {
        let writer = Writer::write(layout);
        let mut writing = Writing { writer, send };
        self.put_buckets(&mut writing, Parts::Everything)?;
        if writing.writer.finish() != layout {
            return Err(ExportError::Changed);
        }
        writing.flush()
    }

    /// Hands all buckets to a sink, in the order of their names.
    pub(super) fn put_buckets(
        &self,
        sink: &mut impl Sink,
        parts: Parts,
    ) -> Result<(), ExportError> {
        let Tables { leases, auth } = self.tables()?;
        sink.bucket("alarm");
        super::auth::export(&auth, sink)?;
        sink.bucket("cluster");
        if let Some(part) = self.part() {
            part.export(sink)?;
        }
        sink.bucket("key");
        self.versions(parts, &mut |shown| {
            let key = shown.key.to_bytes();
            sink.add(&key, shown.record_bytes, &mut |into| {
                if let Some(version) = &shown.version {
                    Record::of(version).write(into);
                }
            })
        })?;
        super::v2::export(self, sink)?;
        sink.bucket("lease");
        for (id, lease) in leases {
            put(sink, lease_key(id), &lease_record(id, lease))?;
        }
        sink.bucket("members");
        sink.bucket("members_removed");
        sink.bucket("meta");
        let mark = &self.origin.mark;
        put(sink, "consistent_index", &mark.index.0.to_be_bytes())?;
        if mark.floor >= 0 {
            let floor = RecordKey::first_of(mark.floor);
            put(sink, "finishedCompactRev", &floor.to_bytes())?;
            put(sink, "scheduledCompactRev", &floor.to_bytes())?;
        }
        put(sink, "term", &self.origin.term.0.to_be_bytes())
    }

    /// Returns the main revision from which on the checkpoint has all versions.
    pub(super) fn history_begins(&self) -> i64 {
        self.origin.mark.floor.max(FIRST_MAIN + 1)
    }

    /// Shows all versions in the order of their revisions.
    fn versions(
        &self,
        parts: Parts,
        each: &mut dyn FnMut(Shown<'_>) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        let mut last = None;
        loop {
            let mut base = Lowest::new(last, self.versions_max);
            self.scan(&mut |found, place| {
                let Found::Version(version) = found else {
                    return Ok(ControlFlow::Continue(()));
                };
                let record_bytes = Record::of(&version).size_bytes();
                if version.revision.main < self.history_begins() {
                    base.offer(Entry::new(&version, place, record_bytes));
                    return Ok(ControlFlow::Continue(()));
                }
                if base.is_cut() {
                    return Ok(ControlFlow::Break(()));
                }
                // All at the first version of the history.
                for entry in base.take() {
                    self.show(&entry, parts, each)?;
                }
                each(Shown {
                    key: RecordKey::of(&version),
                    record_bytes,
                    version: Some(version),
                })?;
                Ok(ControlFlow::Continue(()))
            })?;
            for entry in base.take() {
                self.show(&entry, parts, each)?;
                last = Some(entry.revision);
            }
            if !base.is_cut() {
                return Ok(());
            }
        }
    }

    /// Shows the version of an entry.
    pub(super) fn show(
        &self,
        entry: &Entry,
        parts: Parts,
        each: &mut dyn FnMut(Shown<'_>) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        // Those before the history are live at the floor.
        let mut shown = Shown {
            key: RecordKey {
                revision: entry.revision,
                is_tombstone: false,
            },
            record_bytes: entry.record_bytes as usize,
            version: None,
        };
        if parts == Parts::Sizes {
            return each(shown);
        }
        let mut item = vec![0; entry.item_bytes as usize];
        let mut rest = item.as_mut_slice();
        for part in parts_of_file(entry.place, entry.item_bytes as usize) {
            let length = usize::try_from(part.end - part.start).expect("at most a block");
            let (now, later) = rest.split_at_mut(length);
            self.file.read_at(part.start, now)?;
            rest = later;
        }
        let version = parse_version(&item).filter(|version| version.revision == entry.revision);
        let version = version.ok_or(ExportError::Changed)?;
        if Record::of(&version).size_bytes() != shown.record_bytes {
            return Err(ExportError::Changed);
        }
        shown.version = Some(version);
        each(shown)
    }

    fn tables(&self) -> Result<Tables, ExportError> {
        let mut leases = Vec::new();
        let mut auth = AuthTable::default();
        self.scan(&mut |found, _| {
            Ok(match found {
                Found::Origin(_) => ControlFlow::Continue(()),
                Found::Row {
                    table: TABLE_AUTH,
                    bytes,
                } => {
                    auth.apply(&Change::decode(bytes).ok_or(ExportError::Changed)?);
                    ControlFlow::Continue(())
                }
                Found::Row { table, bytes } => {
                    leases.extend(leases_of_row(table, bytes));
                    ControlFlow::Continue(())
                }
                Found::Version(_) => ControlFlow::Break(()),
            })
        })?;
        leases.sort_unstable_by_key(|(id, _)| id.0.cast_unsigned());
        Ok(Tables { leases, auth })
    }

    /// Reads the checkpoint from its beginning until `each` has seen enough.
    pub(super) fn scan(&self, each: Visit<'_>) -> Result<(), ExportError> {
        let mut scanner = Scanner::default();
        let mut buffer = vec![0; READ_BLOCKS * CHECKPOINT_BLOCK_BYTES];
        let mut offset = 0;
        let mut has_enough = false;
        while offset < self.size_bytes {
            let left = self.size_bytes - offset;
            let length = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
            self.file.read_at(offset, &mut buffer[..length])?;
            offset += length as u64;
            for block in buffer[..length].chunks(CHECKPOINT_BLOCK_BYTES) {
                scanner.push(block, |found, place| {
                    if !has_enough {
                        has_enough = each(found, place)?.is_break();
                    }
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

pub(super) fn put(
    sink: &mut impl Sink,
    key: impl AsRef<[u8]>,
    value: &[u8],
) -> Result<(), ExportError> {
    sink.add(key.as_ref(), value.len(), &mut |into| {
        into.extend_from_slice(value);
    })
}

struct Measuring(Writer);

impl Sink for Measuring {
    fn bucket(&mut self, name: &str) {
        self.0.bucket(name);
    }

    fn add(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        value: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), ExportError> {
        self.0.add(key, value_bytes, value);
        Ok(())
    }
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
