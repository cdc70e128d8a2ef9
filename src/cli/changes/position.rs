//! The place of a stream in the history of a shard, with the evidence that tells this history from any other.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::checksum::Crc32c;
use kontiki_engine::keyspace::revision::{FIRST_MAIN, FLOOR_NONE};
use kontiki_etcd::api::pb::mvccpb::KeyValue;
use kontiki_etcd::backup::import::ImportError;
use kontiki_etcd::backup::records::{Record, RecordKey};
use kontiki_etcd::backup::{ReadAt, bbolt};
use serde::{Deserialize, Serialize};

use super::Revision;

/// Revisions whose fingerprints a position keeps.
const RECENT_COUNT_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) cluster: u64,
    /// Founding number of the shard's history id at its last snapshot. An etcd and an older Kontiki report none.
    pub(crate) history: Option<NonZeroU64>,
    pub(crate) shard: u32,
    pub(crate) prefix: String,
    /// Last revision before this position.
    pub(crate) revision: i64,
    /// Lower bound of the root shard's Raft index minus its revision. Each revision takes an entry, so the difference
    /// never falls. A restore keeps the revision and starts the index again, so it lowers the difference.
    pub(crate) index_surplus: i64,
    /// Wall time at which the shard had no later revision.
    pub(crate) current_ms: i64,
    /// Wall time at which `revision` was received.
    pub(crate) seen_ms: i64,
    /// Fingerprints of the last revisions, up to `revision`.
    pub(crate) recent: VecDeque<u32>,
    /// Fingerprint of what a snapshot has of `revision`, if it is compacted there. It may lack deletions, so only the
    /// source is compared with it, and never a segment.
    pub(crate) remnant: Option<u32>,
}

impl Position {
    /// Moves to the end of a snapshot.
    pub(crate) fn read_snapshot<R: ReadAt + ?Sized>(
        &mut self,
        file: &bbolt::File<'_, R>,
    ) -> Result<(), ImportError> {
        let mut floor = FLOOR_NONE;
        file.bucket("meta", &mut |key, value| {
            if let (b"finishedCompactRev" | b"scheduledCompactRev", Some(at)) =
                (key, RecordKey::parse(value))
            {
                floor = floor.max(at.revision.main);
            }
            Ok::<_, ImportError>(())
        })?;
        (self.revision, self.recent) = (floor.max(FIRST_MAIN), VecDeque::new());
        self.remnant = None;
        let mut sum = Crc32c::new();
        read_records(file, &mut |key, record| {
            // The revision at the floor may have lost its deletions.
            if key.revision.main == floor {
                fold(&mut sum, record);
                self.remnant = Some(sum.finish());
            }
            if key.revision.main <= floor {
                return;
            }
            if key.revision.main == self.revision {
                self.recent.pop_back();
                self.revision -= 1;
            } else {
                sum = Crc32c::new();
            }
            fold(&mut sum, record);
            self.push(key.revision.main, sum.finish());
        })
    }

    /// Moves behind a later revision.
    pub(crate) fn advance(&mut self, revision: &Revision) {
        self.push(revision.number, revision.fingerprint());
        self.current_ms = self.current_ms.max(revision.after_ms);
        self.seen_ms = self.seen_ms.max(revision.seen_ms);
    }

    /// Returns the oldest revision with a fingerprint. Without any, returns the next revision.
    pub(crate) fn oldest_known(&self) -> i64 {
        let count = i64::try_from(self.recent.len()).unwrap_or(i64::MAX);
        self.revision.saturating_sub(count - 1)
    }

    /// Returns whether this history is known to have other changes under the number of `revision`.
    pub(crate) fn contradicts(&self, revision: &Revision) -> bool {
        let age = self.revision.checked_sub(revision.number);
        let age = age.and_then(|age| usize::try_from(age).ok());
        let known = age.and_then(|age| self.recent.iter().rev().nth(age));
        known.is_some_and(|known| *known != revision.fingerprint())
    }

    /// Returns whether the source has other changes at its floor than the snapshot had.
    pub(crate) fn contradicts_remnant(&self, revision: &Revision) -> bool {
        let known = self.remnant.filter(|_| revision.number == self.revision);
        known.is_some_and(|known| known != revision.fingerprint())
    }

    fn push(&mut self, number: i64, fingerprint: u32) {
        if Some(number) != self.revision.checked_add(1) {
            self.recent.clear();
        }
        if self.recent.len() >= RECENT_COUNT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(fingerprint);
        (self.revision, self.remnant) = (number, None);
    }
}

impl Revision {
    /// Returns the changes as a snapshot has them.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.changes.iter().map(record_of)
    }

    fn fingerprint(&self) -> u32 {
        let mut sum = Crc32c::new();
        self.records().for_each(|record| fold(&mut sum, &record));
        sum.finish()
    }
}

/// Calls `each` for the key versions of a snapshot, in the order of their revisions.
pub(crate) fn read_records<R: ReadAt + ?Sized>(
    file: &bbolt::File<'_, R>,
    each: &mut dyn FnMut(RecordKey, &Record<'_>),
) -> Result<(), ImportError> {
    let is_found = file.bucket("key", &mut |bytes, message| {
        let parsed = RecordKey::parse(bytes).zip(Record::parse(message));
        let (key, record) = parsed.ok_or_else(|| ImportError::Record {
            bucket: "key",
            key: bytes.to_vec(),
        })?;
        // etcdutl marks a revision that it has raised by a record without a key.
        if !record.key.is_empty() {
            each(key, &record);
        }
        Ok::<_, ImportError>(())
    })?;
    is_found.then_some(()).ok_or(ImportError::NoBucket("key"))
}

fn record_of(change: &KeyValue) -> Record<'_> {
    Record {
        key: &change.key,
        create: change.create_revision,
        modified: if change.version == 0 {
            0
        } else {
            change.mod_revision
        },
        version: change.version,
        value: &change.value,
        lease: LeaseId(change.lease),
    }
}

fn fold(sum: &mut Crc32c, record: &Record<'_>) {
    for number in [record.create, record.version, record.lease.0] {
        sum.update(&number.to_le_bytes());
    }
    for text in [record.key, record.value] {
        sum.update(&(text.len() as u64).to_le_bytes());
        sum.update(text);
    }
}
