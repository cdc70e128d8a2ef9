//! Live versions that a restore or a salvage collects outside a keyspace.
//!
//! Their sources are in revision order, but a [`StateBuilder`] needs its base in key order. So the caller keeps the
//! newest version of each live key in a map, and then moves the map into the builder.

use std::collections::BTreeMap;

use super::revision::Revision;
use super::state::{StateBuilder, StateError, StateVersion};
use crate::base::LeaseId;

/// Newest known version of a live key. The fields are those of [`StateVersion`].
pub struct LiveVersion {
    pub revision: Revision,
    pub create: i64,
    pub version: i64,
    pub lease: LeaseId,
    pub value: Box<[u8]>,
}

impl StateBuilder {
    /// Pushes `versions` as the base. Frees each version as soon as the keyspace has it.
    pub fn push_live_versions(
        &mut self,
        versions: BTreeMap<impl AsRef<[u8]>, LiveVersion>,
    ) -> Result<(), StateError> {
        versions.into_iter().try_for_each(|(key, live)| {
            self.push(&StateVersion {
                key: key.as_ref(),
                revision: live.revision,
                create: live.create,
                version: live.version,
                lease: live.lease,
                value: &live.value,
            })
        })
    }
}
