//! Quotas: limits on the bytes, the keys and the rate of writes under a prefix.
//!
//! Only the limits are replicated, in the table of users and roles. So they reach every shard, checkpoint, snapshot and
//! archive in the same way. Each member counts for itself, and only a leader's counts reject a write.
//!
//! | module | job |
//! |---|---|
//! | `finder` | finds the quota of a key |
//! | `counts` | counts the use of each prefix |
//! | `admission` | decides whether a plan fits |

mod admission;
pub(super) mod counts;
mod finder;

use std::sync::Arc;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

pub use self::counts::{QuotaFigures, QuotaUse};
use super::request::KeyRange;
use crate::base::limits::{QUOTA_PREFIX_BYTES_MAX, QUOTAS_MAX};
use crate::base::{Feature, FeatureLevel};

/// Value of a limit that is not set.
pub const UNLIMITED: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    pub prefix: Arc<str>,
    /// Name of the quota in the metrics: the lowest number from 1 that was free at its creation.
    pub number: u16,
    /// Plain size, with the history.
    pub bytes: u64,
    pub keys: u64,
    pub writes_per_second: u64,
}

/// Creates a quota, or changes it. A field that is `None` stays as it is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaChange {
    pub prefix: String,
    /// Only checkpoints and snapshots have it.
    pub number: Option<u16>,
    pub bytes: Option<u64>,
    pub keys: Option<u64>,
    pub writes_per_second: Option<u64>,
}

/// All quotas, in the order of their prefixes. No prefix begins with another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quotas(Arc<Vec<Quota>>);

/// Error of a write that exceeds a quota, or of a change of the quotas. Its archive travels between members.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    #[error(
        "the prefix {prefix:?} uses {used} of its quota of {limit} bytes, and this write needs {needed}. A compaction would \
         free {freeable} bytes. Delete keys and compact, or raise the limit with `kontiki quota set`"
    )]
    Bytes {
        prefix: String,
        limit: u64,
        used: u64,
        needed: u64,
        freeable: u64,
    },
    #[error(
        "the prefix {prefix:?} uses {used} of its quota of {limit} keys, and this write would exceed it. Delete keys, or \
         raise the limit with `kontiki quota set`"
    )]
    Keys {
        prefix: String,
        limit: u64,
        used: u64,
    },
    #[error("the writes of a prefix exceed the rate of its quota")]
    Rate,
    #[error("the prefix of a quota has 1 to {QUOTA_PREFIX_BYTES_MAX} bytes")]
    Length,
    #[error(
        "quotas may not nest, and {prefix:?} overlaps the quota of {other:?}: remove that quota, or choose another prefix"
    )]
    Nested { prefix: String, other: String },
    #[error("a cluster has at most {QUOTAS_MAX} quotas: remove one first")]
    TooMany,
    #[error("the prefix {prefix:?} has no quota: see `kontiki quota list`")]
    NotFound { prefix: String },
    #[error(
        "quotas need feature level {}, and this cluster has level {level}: upgrade all members, and cancel a downgrade if \
         one is enabled",
        Feature::Quotas.level()
    )]
    Level { level: u8 },
}

impl Quotas {
    #[inline]
    #[must_use]
    pub fn all(&self) -> &[Quota] {
        &self.0
    }

    /// Returns false if the change is valid, and changes nothing.
    pub fn check_set(&self, change: &QuotaChange) -> Result<bool, QuotaError> {
        let prefix = &change.prefix;
        if !(1..=QUOTA_PREFIX_BYTES_MAX).contains(&prefix.len()) {
            return Err(QuotaError::Length);
        }
        match self.0.iter().find(|quota| quota.overlaps(prefix)) {
            Some(same) if *same.prefix == **prefix => Ok(same.with(change) != *same),
            Some(other) => Err(QuotaError::Nested {
                prefix: prefix.clone(),
                other: other.prefix.to_string(),
            }),
            None if self.0.len() >= QUOTAS_MAX => Err(QuotaError::TooMany),
            None => Ok(true),
        }
    }

    pub fn check_remove(&self, prefix: &str) -> Result<(), QuotaError> {
        let prefix = prefix.to_owned();
        match self.place(&prefix) {
            Ok(_) => Ok(()),
            Err(_) => Err(QuotaError::NotFound { prefix }),
        }
    }

    pub(super) fn set(&mut self, change: &QuotaChange) {
        if let Ok(place) = self.place(&change.prefix) {
            let quota = &mut Arc::make_mut(&mut self.0)[place];
            *quota = quota.with(change);
            return;
        }
        let quotas = Arc::make_mut(&mut self.0);
        // A salvage may have lost the removal of such a quota.
        quotas.retain(|quota| !quota.overlaps(&change.prefix));
        let unlimited = Quota {
            prefix: change.prefix.as_str().into(),
            number: change.number.unwrap_or_else(|| free_number(quotas)),
            bytes: UNLIMITED,
            keys: UNLIMITED,
            writes_per_second: UNLIMITED,
        };
        let place = quotas.partition_point(|quota| quota.prefix < unlimited.prefix);
        quotas.insert(place, unlimited.with(change));
    }

    pub(super) fn remove(&mut self, prefix: &str) {
        Arc::make_mut(&mut self.0).retain(|quota| *quota.prefix != *prefix);
    }

    fn place(&self, prefix: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|quota| (*quota.prefix).cmp(prefix))
    }
}

impl Quota {
    /// Returns the change that creates this quota.
    #[must_use]
    pub fn to_change(&self) -> QuotaChange {
        QuotaChange {
            prefix: self.prefix.to_string(),
            number: Some(self.number),
            bytes: Some(self.bytes),
            keys: Some(self.keys),
            writes_per_second: Some(self.writes_per_second),
        }
    }

    fn with(&self, change: &QuotaChange) -> Quota {
        Quota {
            bytes: change.bytes.unwrap_or(self.bytes),
            keys: change.keys.unwrap_or(self.keys),
            writes_per_second: change.writes_per_second.unwrap_or(self.writes_per_second),
            ..self.clone()
        }
    }

    fn overlaps(&self, prefix: &str) -> bool {
        self.prefix.starts_with(prefix) || prefix.starts_with(&*self.prefix)
    }
}

/// Checks that all members of a cluster with this level read quotas.
pub(crate) fn check_level(level: FeatureLevel) -> Result<(), QuotaError> {
    match level >= Feature::Quotas.level() {
        true => Ok(()),
        false => Err(QuotaError::Level { level: level.0 }),
    }
}

/// Returns the keys that begin with `prefix`.
pub(crate) fn range_of(prefix: &str) -> KeyRange {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        // No byte of UTF-8 is 0xff.
        *last += 1;
    }
    KeyRange {
        key: Bytes::copy_from_slice(prefix.as_bytes()),
        range_end: end.into(),
    }
}

fn free_number(quotas: &[Quota]) -> u16 {
    let mut numbers = Vec::from_iter(quotas.iter().map(|quota| quota.number));
    numbers.sort_unstable();
    let next = |free: u16, number| free.saturating_add(u16::from(number == free));
    numbers.into_iter().fold(1, next)
}
