//! etcd's hashes: that of the history up to a revision, and that of all buckets.
//!
//! Both are a CRC-32C over records in the order of their revisions. Checksums can be joined, so a kept version leaves only
//! its revision, size and checksum to be sorted. [`Hashed`] says which versions count.

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::checksum::{crc32c, crc32c_joined};
use kontiki_engine::keyspace::leases::StoredLease;
use kontiki_engine::keyspace::walk::state::StateVersion;
use kontiki_engine::keyspace::walk::version_scan::{Hashed, ScanLeg, ScanScope};

use super::buckets::{self, Sink};
use super::order::Lowest;
use super::records::{Record, RecordKey};
use super::v2::Rows;

/// Hash of the batches of one scan.
pub struct Hasher {
    scope: ScanScope,
    /// Checksum and size of each kept version of this round.
    sorted: Lowest<(u32, u32)>,
    kept: Checksum,
    changes: Checksum,
    leases: Vec<(LeaseId, StoredLease)>,
    record: Vec<u8>,
}

/// Checksum of a series of records.
#[derive(Clone, Copy, Default)]
struct Checksum {
    crc: u32,
    size_bytes: u64,
}

impl Hasher {
    /// Returns the memory that a hash takes for sorting.
    #[must_use]
    pub fn sort_bytes(scope: &ScanScope, bytes_max: u64) -> u64 {
        Lowest::<(u32, u32)>::size_bytes(scope.key_count as u64, bytes_max)
    }

    #[must_use]
    pub fn new(scope: ScanScope, sort_bytes: u64) -> Hasher {
        Hasher {
            scope,
            sorted: Lowest::new(sort_bytes),
            kept: Checksum::default(),
            changes: Checksum::default(),
            leases: Vec::new(),
            record: Vec::new(),
        }
    }

    /// Returns the memory of the leases so far.
    #[must_use]
    pub fn lease_bytes(&self) -> usize {
        self.leases.capacity() * size_of::<(LeaseId, StoredLease)>()
    }

    pub fn add(&mut self, batch: &ScanLeg) {
        let record = &mut self.record;
        record.clear();
        for held in &batch.changes {
            held.show(|change| write(change, record));
        }
        self.changes.add_bytes(record);
        self.leases.extend(&batch.leases);
        for held in &batch.kept {
            self.sorted.offer(held.without_value().0.revision, || {
                record.clear();
                held.show(|version| write(version, record));
                (
                    crc32c(record),
                    u32::try_from(record.len()).expect("a version is far below 4 GiB"),
                )
            });
        }
    }

    /// Takes the end of the scan. Returns the hash, or `None` if the scan must repeat its kept versions.
    pub fn end_round(&mut self) -> Option<u32> {
        let (has_more, sorted) = self.sorted.end_round();
        for (_, (crc, size_bytes)) in sorted {
            self.kept.join(Checksum {
                crc,
                size_bytes: size_bytes.into(),
            });
        }
        (!has_more).then(|| self.finish())
    }

    fn finish(&mut self) -> u32 {
        let mut all = Checksum::default();
        let is_whole = self.scope.hashed == Hashed::Everything;
        if is_whole {
            buckets::put_before_keys(&self.scope.auth, None, &mut all);
        }
        all.bucket("key");
        all.join(self.kept);
        all.join(self.changes);
        if is_whole {
            let mut rows = Rows::default();
            for (_, item) in self.scope.v2.take().into_iter().flatten() {
                rows.put(&item.to_row(), &mut all);
            }
            buckets::sort_leases(&mut self.leases);
            all.bucket(buckets::LEASES);
            for lease in &self.leases {
                buckets::put_lease(*lease, &mut all);
            }
            buckets::put_after_leases(self.scope.floor, None, &mut all);
        }
        all.crc
    }
}

fn write(version: &StateVersion<'_>, into: &mut Vec<u8>) {
    into.extend_from_slice(&RecordKey::of(version).to_bytes());
    Record::of(version).write(into);
}

impl Checksum {
    fn join(&mut self, next: Checksum) {
        self.crc = crc32c_joined(self.crc, next.crc, next.size_bytes);
        self.size_bytes += next.size_bytes;
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.join(Checksum {
            crc: crc32c(bytes),
            size_bytes: bytes.len() as u64,
        });
    }
}

impl Sink for Checksum {
    fn bucket(&mut self, name: &str) {
        self.add_bytes(name.as_bytes());
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.add_bytes(&[key, value].concat());
    }
}
