//! A state made of the buckets of etcd.
//!
//! The file is read twice: first everything in it is checked, then the state is built. What a compaction would remove is
//! left out. etcd may have removed the deletions at the compacted revision itself, which the keyspace must have. So each
//! of them is replaced by a placeholder. Values are packed as they are read, in the same way on every host.

use indexmap::IndexMap;
use kontiki_engine::base::limits::{
    ENTRY_SIZE_BYTES_MAX, IMPORTED_VALUE_BYTES_MAX, OFFLINE_PLAIN_BYTES_MAX,
};
use kontiki_engine::base::{Index, LeaseId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::reclaim::pipeline::Pipeline;
use kontiki_engine::keyspace::revision::{FIRST_MAIN, FLOOR_NONE, Revision};
use kontiki_engine::keyspace::walk::live::{LiveValues, LiveVersion};
use kontiki_engine::keyspace::walk::state::{StateBuilder, StateError, StateMark, StateVersion};
use kontiki_engine::keyspace::write::digest::Digest;
use kontiki_engine::keyspace::write::markers::PLACEHOLDER_KEY;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ReadAt;
use super::bbolt::{File, FileError};
use super::records::{Record, RecordKey, parse_lease};

/// Part of a key that an error shows.
const KEY_SHOWN_BYTES_MAX: usize = 256;
/// The array of sorted versions shrinks in this many steps, so that the keyspace can reuse its memory.
const SHRINK_STEPS: usize = 16;
/// Deletions of one revision that a snapshot may lack.
const RESTORED_DELETIONS_MAX: u32 = 1 << 20;

/// A state cannot be made of a file.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is damaged.
    #[error(transparent)]
    File(#[from] FileError),
    /// A bucket is missing.
    #[error("the file has no bucket \"{0}\", so it is not an etcd 3 snapshot")]
    NoBucket(&'static str),
    /// A record is damaged.
    #[error("a record in the bucket \"{bucket}\" is damaged: {}", key.escape_ascii())]
    Record {
        /// The bucket.
        bucket: &'static str,
        /// Key of the record.
        key: Vec<u8>,
    },
    /// The versions are not those of a store.
    #[error("the key history in the file is inconsistent: {0}")]
    State(#[from] StateError),
    /// Users and roles exceed their limits.
    #[error(
        "the snapshot has more users, roles or permissions than kontiki supports: see docs/operating/security.md"
    )]
    TooManyUsers,
    /// A version that no compaction has removed exceeds its limits.
    #[error(
        "the key \"{}\" has {size_bytes} bytes with its value at revision {revision}, and the limits are \
         {ENTRY_SIZE_BYTES_MAX} for a key and {IMPORTED_VALUE_BYTES_MAX} for a value. In etcd, delete or overwrite the \
         key and compact the history, then try again",
        key.escape_ascii()
    )]
    TooLarge {
        /// Beginning of the key.
        key: Vec<u8>,
        revision: i64,
        size_bytes: usize,
    },
}

/// State of a snapshot.
pub struct Imported {
    /// The keyspace, committed at the wanted index.
    pub keyspace: Keyspace,
    /// Current revision.
    pub revision: i64,
    /// Users and roles.
    pub auth: AuthTable,
}

/// Makes a state of the file, committed at `index`. With a `bump` the revision grows by that much, and everything before
/// it is compacted. `pipeline` runs the packing jobs.
///
/// # Errors
/// [`ImportError`].
pub fn import<R: ReadAt + ?Sized>(
    file: &File<'_, R>,
    index: Index,
    bump: i64,
    pipeline: fn() -> Pipeline,
) -> Result<Imported, ImportError> {
    let auth = super::auth::import(file)?;
    let leases = leases(file)?;
    let mut digest = leases.iter().fold(0, |digest, (id, lease)| {
        let digest = xxh3_64_with_seed(&id.0.to_le_bytes(), digest);
        xxh3_64_with_seed(&lease.grant.ttl_seconds.to_le_bytes(), digest)
            ^ lease.remaining_seconds.cast_unsigned()
    });
    let mut v2 = super::v2::import(file, &mut digest)?;
    let compacted = compacted(file)?;
    let (mut last, mut base_count) = (FIRST_MAIN, 0);
    versions(file, compacted, &mut |key, record| {
        last = key.revision.main;
        base_count += usize::from(last < compacted || bump > 0 && record.version == 1);
        digest = xxh3_64_with_seed(&key.to_bytes(), digest);
        digest = xxh3_64_with_seed(record.key, digest);
        digest = xxh3_64_with_seed(record.value, digest);
        Ok(())
    })?;
    let mut mark = StateMark {
        index,
        revision: last.max(compacted),
        floor: compacted,
        digest: Digest(digest),
    };
    if bump > 0 {
        mark.revision = mark.revision.saturating_add(bump);
        mark.floor = mark.revision;
        v2.bump(bump.cast_unsigned());
    }
    let mut builder = Builder::new(mark, base_count, pipeline)?;
    for (id, lease) in leases {
        builder.state.push_lease(id, lease)?;
    }
    versions(file, compacted, &mut |key, record| {
        builder.push(key, record)
    })?;
    if bump > 0 {
        builder.push_bump_marker()?;
    }
    let mut keyspace = builder.finish()?;
    *keyspace.v2_mut() = v2;
    Ok(Imported {
        keyspace,
        revision: mark.revision,
        auth,
    })
}

/// Returns the leases in the order of their ids.
pub fn leases<R: ReadAt + ?Sized>(
    file: &File<'_, R>,
) -> Result<Vec<(LeaseId, StoredLease)>, ImportError> {
    let mut leases = Vec::new();
    file.bucket("lease", &mut |key, message| {
        let lease = parse_lease(message).filter(|(id, _)| *id != LeaseId(0));
        leases.push(lease.ok_or_else(|| damaged("lease", key))?);
        Ok::<_, ImportError>(())
    })?;
    leases.sort_unstable_by_key(|(id, _)| *id);
    Ok(leases)
}

/// Returns the revision of the last compaction, whether or not it was finished.
pub fn compacted<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<i64, ImportError> {
    let mut compacted = FLOOR_NONE;
    let found = file.bucket("meta", &mut |key, value| {
        if matches!(key, b"finishedCompactRev" | b"scheduledCompactRev") {
            let at = RecordKey::parse(value).ok_or_else(|| damaged("meta", key))?;
            compacted = compacted.max(at.revision.main);
        }
        Ok::<_, ImportError>(())
    })?;
    found
        .then_some(compacted)
        .ok_or(ImportError::NoBucket("meta"))
}

/// Shows the versions in their order.
pub fn versions<R: ReadAt + ?Sized>(
    file: &File<'_, R>,
    compacted: i64,
    each: &mut dyn FnMut(RecordKey, &Record<'_>) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let found = file.bucket("key", &mut |bytes, message| {
        let parsed = RecordKey::parse(bytes).zip(Record::parse(message));
        let (key, record) = parsed.ok_or_else(|| damaged("key", bytes))?;
        // etcdutl marks a revision that it has raised by a record without a key.
        if record.key.is_empty() && key.revision.main <= compacted {
            return each(key, &Record::bump_marker(key.revision));
        }
        if !key.is_tombstone && record.modified != key.revision.main {
            return Err(damaged("key", bytes));
        }
        each(key, &record)
    })?;
    found.then_some(()).ok_or(ImportError::NoBucket("key"))
}

pub(crate) fn damaged(bucket: &'static str, key: &[u8]) -> ImportError {
    let key = key.to_vec();
    ImportError::Record { bucket, key }
}

/// Rejects a version that a checkpoint cannot hold, or whose key no request could name.
pub(super) fn check_size(
    key: &[u8],
    value_bytes: usize,
    revision: Revision,
) -> Result<(), ImportError> {
    if key.len() as u64 <= ENTRY_SIZE_BYTES_MAX && value_bytes as u64 <= IMPORTED_VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(ImportError::TooLarge {
        key: key[..key.len().min(KEY_SHOWN_BYTES_MAX)].to_vec(),
        revision: revision.main,
        size_bytes: key.len() + value_bytes,
    })
}

/// State being built: first what was live before the floor, in the order of the keys, then the history.
struct Builder {
    mark: StateMark,
    state: StateBuilder,
    /// None once the history has begun. Sorted once, because a tree would miss the cache at each level for each key.
    base: Option<IndexMap<Box<[u8]>, LiveVersion>>,
    values: LiveValues,
    /// Changes of the floor's revision that the state has.
    at_floor: u32,
}

impl Builder {
    /// `base_count` estimates the keys that are live before the floor.
    fn new(
        mark: StateMark,
        base_count: usize,
        pipeline: fn() -> Pipeline,
    ) -> Result<Builder, StateError> {
        Ok(Builder {
            mark,
            state: StateBuilder::new(mark)?.packing_above(OFFLINE_PLAIN_BYTES_MAX, pipeline()),
            values: LiveValues::with_pipeline(pipeline()),
            base: Some(IndexMap::with_capacity(base_count)),
            at_floor: 0,
        })
    }

    fn push(&mut self, key: RecordKey, record: &Record<'_>) -> Result<(), ImportError> {
        let RecordKey {
            revision,
            is_tombstone,
        } = key;
        let begins = self.mark.floor.max(FIRST_MAIN + 1);
        if let Some(base) = &mut self.base
            && revision.main < begins
        {
            if is_tombstone {
                base.swap_remove(record.key);
            } else {
                base.insert(record.key.into(), self.values.keep(&record.to_version(key)));
            }
            self.settle_base(false);
            return Ok(());
        }
        self.begin_history()?;
        check_size(record.key, record.value.len(), revision)?;
        if revision.main == self.mark.floor {
            self.fill_floor(revision.sub)?;
            self.at_floor = revision.sub.saturating_add(1);
        } else {
            self.fill_floor(1)?;
        }
        Ok(self.state.push(&record.to_version(key))?)
    }

    fn push_bump_marker(&mut self) -> Result<(), ImportError> {
        let key = RecordKey::first_of(self.mark.revision);
        self.push(key, &Record::bump_marker(key.revision))
    }

    /// Replaces base versions by their packed forms.
    fn settle_base(&mut self, is_end: bool) {
        if let Some(base) = &mut self.base {
            self.values.settle(is_end, |key, packed| {
                if let Some(live) = base.get_mut(key) {
                    live.replace(packed);
                }
            });
        }
    }

    fn begin_history(&mut self) -> Result<(), ImportError> {
        self.settle_base(true);
        let Some(base) = self.base.take() else {
            return Ok(());
        };
        // Collecting reuses the map's array.
        let mut sorted = Vec::from_iter(base);
        sorted.sort_unstable_by(|left, right| right.0.cmp(&left.0));
        let step = sorted.len().div_ceil(SHRINK_STEPS);
        while let Some((key, live)) = sorted.pop() {
            if sorted.len() % step == 0 {
                sorted.shrink_to_fit();
            }
            let (version, value_bytes) = live.without_value(&key);
            check_size(&key, value_bytes, version.revision)?;
            self.state.push_live(&key, &live)?;
        }
        Ok(())
    }

    /// Replaces lost deletions at the floor, so that it has at least `count` changes.
    fn fill_floor(&mut self, count: u32) -> Result<(), StateError> {
        let floor = self.mark.floor;
        if floor <= FIRST_MAIN || count > RESTORED_DELETIONS_MAX {
            return Ok(());
        }
        while self.at_floor < count {
            let revision = Revision {
                main: floor,
                sub: self.at_floor,
            };
            self.state
                .push(&StateVersion::tombstone(PLACEHOLDER_KEY, revision))?;
            self.at_floor += 1;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Keyspace, ImportError> {
        self.begin_history()?;
        self.fill_floor(1)?;
        Ok(self.state.finish()?)
    }
}
