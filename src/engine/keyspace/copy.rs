//! Revisions of another store, copied with their own numbers.
//!
//! A copy continues the head. From the floor on, every revision is whole and follows the one before, as in any keyspace.
//! Below the floor there may be gaps, where the other store has compacted. So a snapshot is loaded in parts that each
//! end at their own floor, and every entry leaves a keyspace that a checkpoint can hold.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::Keyspace;
use super::effects::Effect;
use super::markers::PLACEHOLDER_KEY;
use super::revision::Revision;
use super::state::{StateVersion, check_version};
use super::txn::{Plan, Script, Step};
use crate::base::LeaseId;

/// Counted size of an item of a batch, beside its key and value.
const ITEM_BYTES: usize = 64;

/// One version of a key. Its fields are those of [`StateVersion`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug), compare(PartialEq))]
pub struct Version {
    pub main: i64,
    pub sub: u32,
    pub key: Bytes,
    pub value: Bytes,
    pub create: i64,
    pub version: i64,
    pub lease: i64,
}

impl Version {
    /// Returns the version that takes the place of lost changes, at or below the floor.
    #[must_use]
    pub fn placeholder(main: i64, sub: u32) -> Version {
        Version {
            main,
            sub,
            key: Bytes::from_static(PLACEHOLDER_KEY),
            ..Version::default()
        }
    }

    #[must_use]
    pub fn size_bytes(&self) -> usize {
        ITEM_BYTES + self.key.len() + self.value.len()
    }

    fn view(&self) -> StateVersion<'_> {
        StateVersion {
            key: &self.key,
            revision: Revision {
                main: self.main,
                sub: self.sub,
            },
            create: self.create,
            version: self.version,
            lease: LeaseId(self.lease),
            value: &self.value,
        }
    }
}

/// Contents of one entry.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Revision that the head must have, if the batch changes keys.
    pub after: i64,
    /// Whole revisions, in their order.
    pub versions: Vec<Version>,
    /// Key ranges to delete: in the revision of the last version, or in the next one if there is no version.
    pub deleted: Vec<(Bytes, Bytes)>,
    /// New floor, at most the revision of the last version. Without effect if it is not above the present one.
    pub floor: i64,
    /// Ids of leases that exist, each with its TTL in seconds.
    pub leases: Vec<(i64, i64)>,
    /// Ids of leases that have ended. A lease that still has keys stays, because its end would take a revision.
    pub ended: Vec<i64>,
}

impl Batch {
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let versions = self.versions.iter().map(Version::size_bytes);
        let deleted = self.deleted.iter();
        let deleted = deleted.map(|(key, end)| ITEM_BYTES + key.len() + end.len());
        versions.chain(deleted).sum::<usize>() + ITEM_BYTES * self.leases.len()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    #[error("the copied revisions do not continue the cluster's revision")]
    Moved,
    #[error("the copied revisions are invalid or out of order")]
    Invalid,
}

impl Keyspace {
    /// Plans a batch against the head.
    pub fn plan_copy(&self, batch: Batch) -> Result<Plan, CopyError> {
        self.assert_free();
        let changes_keys = !(batch.versions.is_empty() && batch.deleted.is_empty());
        if changes_keys && batch.after != self.head_revision() {
            return Err(CopyError::Moved);
        }
        let is_valid = self.is_continued_by(&batch.versions, batch.floor)
            && batch.deleted.iter().all(|(key, _)| !key.is_empty())
            && batch.leases.iter().all(|&(id, ttl)| id != 0 && ttl > 0)
            && (batch.ended.is_empty() || !changes_keys);
        if !is_valid {
            return Err(CopyError::Invalid);
        }
        let ttl_of = |id| self.lease(LeaseId(id)).map(|lease| lease.ttl_seconds);
        let mut effects = Vec::new();
        for (id, ttl_seconds) in batch.leases {
            let is_new = ttl_of(id) != Some(ttl_seconds);
            effects.extend(is_new.then_some(Effect::GrantLease { id, ttl_seconds }));
        }
        for id in batch.ended {
            let has_no_keys = self.leases.first_key(LeaseId(id)).is_none();
            effects
                .extend((has_no_keys && ttl_of(id).is_some()).then_some(Effect::EndLease { id }));
        }
        effects.extend(batch.versions.into_iter().map(Box::new).map(Effect::Copy));
        for (key, range_end) in batch.deleted {
            effects.push(Effect::DeleteRange { key, range_end });
        }
        if batch.floor > self.head().floor.max(0) {
            let revision = batch.floor;
            effects.push(Effect::Compact { revision });
        }
        let steps = effects.iter().map(|_| Step::Effect { prev_kv: false });
        let script = Script {
            steps: steps.chain([Step::Copied]).collect(),
            revision: self.head_revision(),
            pin: None,
        };
        Ok(Plan { effects, script })
    }

    /// Returns whether `versions` ascend from the head, reach `floor`, and have no gap from there on.
    fn is_continued_by(&self, versions: &[Version], floor: i64) -> bool {
        let mut last = (self.head_revision(), u32::MAX);
        for version in versions {
            let at = (version.main, version.sub);
            let is_next = match version.sub.checked_sub(1) {
                Some(before) => last == (version.main, before),
                None => version.main == last.0 + 1 || version.main == floor,
            };
            let is_valid = at > last
                && (is_next || version.main < floor)
                && version.sub < u32::MAX / 2
                && check_version(&version.view()).is_ok();
            if !is_valid {
                return false;
            }
            last = at;
        }
        floor <= last.0
    }
}
