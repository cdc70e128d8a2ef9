//! The keys of one shard at a point: a snapshot with later revisions applied, written as a new snapshot.
//!
//! Holds the live keys in memory, packed. The result is compacted at its revision, because the history since the snapshot
//! may exceed any quota. Every bucket but those of keys and leases is copied as it is, unless the caller replaces it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::SALVAGE_LEASE_SECONDS;
use kontiki_engine::keyspace::leases::{Grant, StoredLease};
use kontiki_engine::keyspace::revision::{self, FIRST_MAIN};
use kontiki_engine::keyspace::walk::live::{LiveValues, LiveVersion};
use kontiki_etcd::backup::ReadAt;
use kontiki_etcd::backup::bbolt::{File, FileError, Layout, Writer};
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::import::ImportError;
use kontiki_etcd::backup::records::{Record, RecordKey, lease_key, lease_record, parse_lease};

use crate::changes::{Revision, read_records};

/// Keys and values of whole buckets, by the buckets' names.
pub(super) type Buckets = BTreeMap<&'static str, Vec<(Vec<u8>, Bytes)>>;

#[derive(Default)]
pub(super) struct State {
    /// Buckets that take the place of the snapshot's.
    pub(super) replaced: Buckets,
    /// Latest check of the users that a replayed segment has.
    pub(super) users_checked_ms: i64,
    live: BTreeMap<Vec<u8>, LiveVersion>,
    /// All changes of the newest revision, which a compaction keeps.
    newest: Vec<(Vec<u8>, LiveVersion)>,
    values: LiveValues,
    /// Granted TTLs by lease id.
    ttls: BTreeMap<i64, i64>,
}

impl State {
    pub(super) fn load<R: ReadAt + ?Sized>(snapshot: &File<'_, R>) -> Result<State, ImportError> {
        let mut state = State::default();
        read_records(snapshot, &mut |key, record| state.insert(key, record))?;
        snapshot.bucket("lease", &mut |key, message| {
            let (id, lease) = parse_lease(message).ok_or_else(|| ImportError::Record {
                bucket: "lease",
                key: key.to_vec(),
            })?;
            state.ttls.insert(id.0, lease.grant.ttl_seconds);
            Ok::<_, ImportError>(())
        })?;
        Ok(state)
    }

    /// Applies the next revision. Returns false if a change does not follow from the version before it.
    pub(super) fn apply(&mut self, revision: &Revision) -> bool {
        let main = revision.number;
        for (sub, record) in (0..).zip(revision.records()) {
            let is_tombstone = record.version == 0;
            let found = (record.create, record.version);
            let old = self.live.get(record.key);
            let follows = match old.map(|old| old.without_value(record.key)) {
                Some((old, _)) => {
                    is_tombstone || found == (old.create, old.version.saturating_add(1))
                }
                None => found == (main, 1),
            };
            if !follows {
                return false;
            }
            let key = RecordKey {
                revision: revision::Revision { main, sub },
                is_tombstone,
            };
            self.insert(key, &record);
        }
        let leases = revision.leases.iter();
        self.ttls
            .extend(leases.map(|lease| (lease.id, lease.ttl_seconds)));
        true
    }

    /// Writes the snapshot of this state at `revision`, with its digest. Returns the digest in hexadecimal.
    pub(super) fn write<R: ReadAt + ?Sized>(
        &self,
        base: &File<'_, R>,
        revision: i64,
        out: &mut impl Write,
    ) -> io::Result<String> {
        let is_older = |(_, version): &(_, &LiveVersion)| revision_of(version).main < revision;
        let mut versions: Vec<_> = self.live.iter().filter(is_older).collect();
        versions.sort_by_cached_key(|(_, version)| revision_of(version));
        let newest = self.newest.iter().map(|(key, version)| (key, version));
        versions.extend(newest.filter(|version| !is_older(version)));
        let layout = self.fill(
            base,
            revision,
            &versions,
            Writer::measure(),
            &mut |_| Ok(()),
        )?;
        let mut digest = FileDigest::default();
        self.fill(
            base,
            revision,
            &versions,
            Writer::write(layout),
            &mut |bytes| {
                digest.update(bytes);
                out.write_all(bytes)
            },
        )?;
        out.write_all(&digest.bytes())?;
        Ok(digest.to_string())
    }

    fn fill<R: ReadAt + ?Sized>(
        &self,
        base: &File<'_, R>,
        revision: i64,
        versions: &[(&Vec<u8>, &LiveVersion)],
        writer: Writer,
        send: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Layout> {
        let mut out = Output {
            writer,
            send,
            sent: Ok(()),
        };
        let mut names = BTreeSet::from_iter(base.bucket_names().map_err(io::Error::other)?);
        names.extend(["lease", "meta"].map(str::to_owned));
        names.extend(self.replaced.keys().map(|name| (*name).to_owned()));
        for name in &names {
            out.writer.bucket(name);
            match name.as_str() {
                "key" => {
                    for (key, live) in versions {
                        let (version, value_bytes) = live.without_value(key);
                        let size_bytes = Record::of(&version).size_bytes_with(value_bytes);
                        out.writer
                            .add(&RecordKey::of(&version).to_bytes(), size_bytes, |into| {
                                self.values
                                    .show(key, live, |version| Record::of(version).write(into));
                            });
                        out.flush();
                    }
                }
                "lease" => {
                    for (key, record) in self.leases() {
                        out.add(&key, &record);
                    }
                }
                "meta" => {
                    for (key, value) in meta(base, revision).map_err(io::Error::other)? {
                        out.add(&key, &value);
                    }
                }
                name if self.replaced.contains_key(name) => {
                    for (key, value) in &self.replaced[name] {
                        out.add(key, value);
                    }
                }
                _ => {
                    let copied = base.bucket(name, &mut |key, value| {
                        out.add(key, value);
                        Ok::<_, FileError>(())
                    });
                    copied.map_err(io::Error::other)?;
                }
            }
        }
        let layout = out.writer.finish();
        out.flush();
        out.sent.map(|()| layout)
    }

    /// Returns the records of the leases that have keys. The end of a lease is not in the stream: if a lease without keys
    /// came back, a client could renew it, and believe that it still holds an expired lock.
    fn leases(&self) -> BTreeMap<[u8; 8], Vec<u8>> {
        let ids = self.live.values().map(LiveVersion::lease);
        let record = |id: LeaseId| {
            let ttl_seconds = self.ttls.get(&id.0).copied();
            let grant = Grant::without_generation(ttl_seconds.unwrap_or(SALVAGE_LEASE_SECONDS));
            (lease_key(id), lease_record(id, StoredLease::from(grant)))
        };
        ids.filter(|id| id.0 != 0).map(record).collect()
    }

    fn insert(&mut self, key: RecordKey, record: &Record<'_>) {
        let version = self.values.keep(&record.to_version(key));
        let is_older = |(_, first): &(_, _)| revision_of(first).main != key.revision.main;
        if self.newest.first().is_some_and(is_older) {
            self.newest.clear();
        }
        if key.is_tombstone {
            self.live.remove(record.key);
        } else {
            self.live.insert(record.key.to_vec(), version.clone());
        }
        self.newest.push((record.key.to_vec(), version));
    }
}

fn revision_of(version: &LiveVersion) -> revision::Revision {
    version.without_value(&[]).0.revision
}

/// Writer that passes its pages on, and keeps the first error.
struct Output<'a> {
    writer: Writer,
    send: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    sent: io::Result<()>,
}

impl Output<'_> {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.writer
            .add(key, value.len(), |into| into.extend_from_slice(value));
        self.flush();
    }

    fn flush(&mut self) {
        let ready = self.writer.output();
        if self.sent.is_ok() && !ready.is_empty() {
            self.sent = (self.send)(ready);
        }
        ready.clear();
    }
}

/// Returns the bucket `meta` of a snapshot, with a compaction at `main`.
fn meta<R: ReadAt + ?Sized>(
    base: &File<'_, R>,
    main: i64,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, FileError> {
    let mut meta = BTreeMap::new();
    base.bucket("meta", &mut |key, value| {
        meta.insert(key.to_vec(), value.to_vec());
        Ok::<_, FileError>(())
    })?;
    if main > FIRST_MAIN {
        let floor = RecordKey::first_of(main);
        for key in ["finishedCompactRev", "scheduledCompactRev"] {
            meta.insert(key.into(), floor.to_bytes().to_vec());
        }
    }
    Ok(meta)
}
