//! Revisions of another store, copied with their own numbers.
//!
//! A copy continues the head. From the floor on, every revision is whole and follows the one before, as in any keyspace.
//! Below the floor there may be gaps, where the other store has compacted. So a snapshot is loaded in parts that each
//! end at their own floor, and every entry leaves a keyspace that a checkpoint can hold.
//!
//! A revision may delete more keys than an entry can list. Such deletions come from ranges or from the end of a lease, and
//! a batch may name them in the same way: see [`CopyBatch::deleted`] and [`Version::revocation`].

use std::collections::BTreeSet;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::effects::Effect;
use super::markers::PLACEHOLDER_KEY;
use super::txn::{Plan, Script, Step};
use crate::base::LeaseId;
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::leases::lease_of;
use crate::keyspace::revision::Revision;
use crate::keyspace::walk::state::{StateVersion, check_version};

/// Counted size of an item of a batch, beside its key and value.
const ITEM_BYTES: usize = 64;
/// Lost changes before the last version at the floor. Their placeholders must fit into an entry.
pub const PLACEHOLDERS_MAX: u32 = 100_000;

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

    /// Returns one version that stands for a whole revision, if that revision deletes exactly the keys of one lease. It is
    /// the first deletion, with a checksum of all keys as its value. It must be the only version of its batch.
    #[must_use]
    pub fn revocation(revision: &[Version]) -> Option<Version> {
        let first = revision.first()?;
        let only_deletes = revision.iter().all(|version| version.create == 0);
        only_deletes.then(|| Version {
            value: checksum(revision.iter().map(|version| &version.key[..])),
            ..first.clone()
        })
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
pub struct CopyBatch {
    /// Revision that the head must have, if the batch changes keys.
    pub after: i64,
    /// Whole revisions, in their order. Placeholders fill the gaps of the revision at the floor.
    pub versions: Vec<Version>,
    /// Key ranges to delete: in the revision of the last version, or in the next one if there is no version. If the batch
    /// has a single revision, the first ranges fill the gaps between its versions.
    pub deleted: Vec<(Bytes, Bytes)>,
    /// New floor, at most the revision of the last version. Without effect if it is not above the present one.
    pub floor: i64,
    /// Ids of leases that exist, each with its TTL in seconds.
    pub leases: Vec<(i64, i64)>,
    /// Ids of leases that have ended. A lease that still has keys stays, because its end would take a revision.
    pub ended: Vec<i64>,
}

impl CopyBatch {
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
    pub fn plan_copy(&self, batch: CopyBatch) -> Result<Plan, CopyError> {
        self.assert_free();
        let changes_keys = !(batch.versions.is_empty() && batch.deleted.is_empty());
        if changes_keys && batch.after != self.head_revision() {
            return Err(CopyError::Moved);
        }
        let is_valid = batch.deleted.iter().all(|(key, _)| !key.is_empty())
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
        let changes = match &batch.versions[..] {
            [only] if only.create == 0 && !only.value.is_empty() => {
                let is_alone =
                    effects.is_empty() && batch.deleted.is_empty() && batch.floor < only.main;
                self.plan_revocation(only).filter(|_| is_alone)
            }
            _ => {
                let versions = fill_floor(batch.versions, batch.floor);
                self.plan_changes(versions, batch.deleted, batch.floor)
            }
        };
        effects.extend(changes.ok_or(CopyError::Invalid)?);
        if batch.floor > self.head().floor.max(0) {
            let revision = batch.floor;
            effects.push(Effect::Compact { revision });
        }
        let steps = effects.iter().map(|_| Step::effect(false));
        let script = Script {
            steps: steps.chain([Step::Copied]).collect(),
            revision: self.head_revision(),
            pin: None,
        };
        Ok(Plan { effects, script })
    }

    /// Returns `None` unless the changes ascend from the head, reach `floor`, and have no gap from there on.
    fn plan_changes(
        &self,
        versions: Vec<Version>,
        deleted: Vec<(Bytes, Bytes)>,
        floor: i64,
    ) -> Option<Vec<Effect>> {
        let head = self.head_revision();
        let has_exact_counts = !deleted.is_empty()
            && versions.iter().all(|version| version.main == head + 1)
            && are_disjoint(&versions, &deleted);
        let (mut effects, mut deleted) = (Vec::new(), deleted.into_iter());
        let mut last = (head, u32::MAX);
        for version in versions {
            let (main, sub) = (version.main, version.sub);
            let is_valid = (main, sub) > last
                && main <= floor.max(last.0 + 1)
                && sub < u32::MAX / 2
                && check_version(&version.view()).is_ok();
            if !is_valid {
                return None;
            }
            let mut missing = (sub - if main == last.0 { last.1 + 1 } else { 0 }) as usize;
            while missing > 0 && main >= floor {
                let (key, range_end) = deleted.next().filter(|_| has_exact_counts)?;
                let span = Span::new(key.clone(), range_end.clone());
                missing = missing.checked_sub(self.keys.count(&span).live)?;
                effects.push(Effect::DeleteRange { key, range_end });
            }
            effects.push(Effect::Copy(Box::new(version)));
            last = (main, sub);
        }
        effects.extend(deleted.map(|(key, range_end)| Effect::DeleteRange { key, range_end }));
        (floor <= last.0).then_some(effects)
    }

    /// Returns `None` unless a lease has exactly the keys of a [`Version::revocation`].
    fn plan_revocation(&self, revocation: &Version) -> Option<Vec<Effect>> {
        let lease = lease_of(Some(self.keys.find(&revocation.key)?.newest()));
        let keys = self.leases.keys(lease).map(|key| key.bytes());
        let is_same = lease != LeaseId(0)
            && revocation.main == self.head_revision() + 1
            && revocation.value == checksum(keys);
        let id = lease.0;
        // The other store may have deleted the keys alone, or may have granted the id again. Only `CopyBatch::ended` knows.
        let grant = self.lease(lease).map(|lease| Effect::GrantLease {
            id,
            ttl_seconds: lease.ttl_seconds,
        });
        is_same.then(|| [Effect::EndLease { id }].into_iter().chain(grant).collect())
    }
}

/// Fills the gaps of the revision at the floor with placeholders, up to change [`PLACEHOLDERS_MAX`].
fn fill_floor(versions: Vec<Version>, floor: i64) -> Vec<Version> {
    let (mut filled, mut next_sub) = (Vec::with_capacity(versions.len()), 0);
    for version in versions {
        if version.main == floor && version.sub <= PLACEHOLDERS_MAX {
            filled.extend((next_sub..version.sub).map(|sub| Version::placeholder(floor, sub)));
            next_sub = next_sub.max(version.sub + 1);
        }
        filled.push(version);
    }
    filled
}

/// Returns whether no range has a key of another range or of a version. It then deletes the keys that it has at the head.
fn are_disjoint(versions: &[Version], deleted: &[(Bytes, Bytes)]) -> bool {
    let keys: BTreeSet<_> = versions.iter().map(|version| &version.key).collect();
    let points = keys.into_iter().map(|key| (key.clone(), Bytes::new()));
    let ranges = points.chain(deleted.iter().cloned());
    let mut spans: Vec<_> = ranges.map(|(key, end)| Span::new(key, end)).collect();
    spans.sort_unstable_by(|one, other| one.floor().cmp(other.floor()));
    spans.is_sorted_by(|one, next| one.ends_before(next.floor()))
}

fn checksum<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let sum = keys.fold(0, |sum, key| xxh3_64_with_seed(key, sum));
    Bytes::copy_from_slice(&sum.to_le_bytes())
}
