//! etcd's hashes of a checkpoint: that of the history up to a revision, and that of all buckets.
//!
//! etcd hashes the history as a compaction at the wanted revision would leave it. Of the versions that the last compaction
//! has kept, only those count that are still the newest of their key at that revision. One more rule is an accident of
//! etcd's: if no key exists at the revision, all of them count.

use std::ops::ControlFlow;

use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::checkpoint::scan::Found;
use kontiki_engine::keyspace::state::StateVersion;
use xxhash_rust::xxh3::xxh3_64;

use super::ReadAt;
use super::export::{Archive, ExportError, Parts, Sink};
use super::order::{Entry, Lowest};
use super::records::{Record, RecordKey};

/// A hash cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    /// The revision is below the compacted one.
    #[error("the revision has been compacted")]
    Compacted,
    /// The revision is above that of the checkpoint.
    #[error("the revision is a future revision")]
    FutureRevision,
    /// The checkpoint cannot be read.
    #[error(transparent)]
    Export(#[from] ExportError),
}

/// Hash of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryHash {
    /// The hash.
    pub hash: u32,
    /// Revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    /// Last revision that is in the hash.
    pub revision: i64,
}

struct Hasher {
    crc: Crc32c,
    record: Vec<u8>,
}

impl Hasher {
    fn new() -> Hasher {
        Hasher {
            crc: Crc32c::new(),
            record: Vec::new(),
        }
    }

    fn version(&mut self, version: &StateVersion<'_>) {
        self.record.clear();
        Record::of(version).write(&mut self.record);
        self.crc.update(&RecordKey::of(version).to_bytes());
        self.crc.update(&self.record);
    }
}

impl<R: ReadAt + ?Sized> Archive<'_, R> {
    /// Hashes the history up to a revision; zero for the newest.
    ///
    /// # Errors
    /// [`HashError`].
    pub fn hash_history(&self, revision: i64) -> Result<HistoryHash, HashError> {
        let mark = self.origin().mark;
        let wanted = if revision == 0 {
            mark.revision
        } else {
            revision
        };
        if revision > 0 && revision < mark.floor {
            return Err(HashError::Compacted);
        }
        if wanted > mark.revision {
            return Err(HashError::FutureRevision);
        }
        let mut hasher = Hasher::new();
        hasher.crc.update(b"key");
        if wanted > 0 {
            self.hash_kept(wanted, &mut hasher)?;
            self.hash_since_compaction(wanted, &mut hasher)?;
        }
        Ok(HistoryHash {
            hash: hasher.crc.finish(),
            compacted: mark.floor,
            revision: wanted,
        })
    }

    /// Hashes the versions that the last compaction has kept, as far as they are the newest at `wanted`.
    fn hash_kept(&self, wanted: i64, hasher: &mut Hasher) -> Result<(), ExportError> {
        let compacted = self.origin().mark.floor;
        let mut last = None;
        loop {
            let mut kept = Lowest::new(last, self.versions_max);
            // By the hashes of their keys, once all of them were seen.
            let mut entries: Vec<(Entry, bool)> = Vec::new();
            let mut live_count = 0_u64;
            self.scan(&mut |found, place| {
                let Found::Version(version) = found else {
                    return Ok(ControlFlow::Continue(()));
                };
                let main = version.revision.main;
                if main > wanted {
                    return Ok(ControlFlow::Break(()));
                }
                let is_tombstone = version.create == 0;
                if main <= compacted {
                    if !is_tombstone {
                        live_count += 1;
                        let record_bytes = Record::of(&version).size_bytes();
                        kept.offer(Entry {
                            key_hash: xxh3_64(version.key),
                            ..Entry::new(&version, place, record_bytes)
                        });
                    }
                    return Ok(ControlFlow::Continue(()));
                }
                if entries.is_empty() {
                    entries = by_key(&mut kept);
                }
                live_count += u64::from(version.version == 1);
                live_count -= u64::from(is_tombstone);
                let hash = xxh3_64(version.key);
                let at = entries.binary_search_by_key(&hash, |(entry, _)| entry.key_hash);
                if let Ok(at) = at {
                    entries[at].1 = true;
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if entries.is_empty() {
                entries = by_key(&mut kept);
            }
            entries.sort_unstable();
            for (entry, is_superseded) in entries {
                last = Some(entry.revision);
                if is_superseded && live_count > 0 {
                    continue;
                }
                self.show(&entry, Parts::Everything, &mut |shown| {
                    if let Some(version) = &shown.version {
                        hasher.version(version);
                    }
                    Ok(())
                })?;
            }
            if !kept.is_cut() {
                return Ok(());
            }
        }
    }

    /// Hashes all versions after the last compaction.
    fn hash_since_compaction(&self, wanted: i64, hasher: &mut Hasher) -> Result<(), ExportError> {
        let compacted = self.origin().mark.floor;
        self.scan(&mut |found, _| {
            let Found::Version(version) = found else {
                return Ok(ControlFlow::Continue(()));
            };
            if version.revision.main > wanted {
                return Ok(ControlFlow::Break(()));
            }
            if version.revision.main > compacted {
                hasher.version(&version);
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Hashes all buckets, but for what differs between members.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn hash_buckets(&self) -> Result<u32, ExportError> {
        let mut buckets = Buckets {
            hasher: Hasher::new(),
            is_meta: false,
        };
        self.put_buckets(&mut buckets, Parts::Everything)?;
        Ok(buckets.hasher.crc.finish())
    }
}

fn by_key(kept: &mut Lowest) -> Vec<(Entry, bool)> {
    let mut entries: Vec<(Entry, bool)> =
        kept.take().into_iter().map(|kept| (kept, false)).collect();
    entries.sort_unstable_by_key(|(entry, _)| entry.key_hash);
    entries
}

struct Buckets {
    hasher: Hasher,
    is_meta: bool,
}

impl Sink for Buckets {
    fn bucket(&mut self, name: &str) {
        self.is_meta = name == "meta";
        self.hasher.crc.update(name.as_bytes());
    }

    fn add(
        &mut self,
        key: &[u8],
        _value_bytes: usize,
        value: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), ExportError> {
        let varies = [&b"consistent_index"[..], b"term"];
        if self.is_meta && varies.contains(&key) {
            return Ok(());
        }
        let Hasher { crc, record } = &mut self.hasher;
        record.clear();
        value(record);
        crc.update(key);
        crc.update(record);
        Ok(())
    }
}
