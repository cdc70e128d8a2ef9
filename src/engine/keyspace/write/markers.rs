//! Versions that no client has written, and that no client may see.
//!
//! A keyspace has every change from its floor on. A restore or a migration may lack deletions of the revision at the floor.
//! *Placeholders* then take their places, and a watch from that revision is told that it is compacted.
//!
//! A restore that bumps the revision writes a *bump marker*: a live version of the empty key, which no request can name.
//! etcd has such a record, keeps it through all compactions, and counts it in its hashes.

use crate::base::LeaseId;
use crate::keyspace::Keyspace;
use crate::keyspace::revision::Revision;
use crate::keyspace::walk::state::StateVersion;

/// Key of the placeholders, which are deletions.
pub const PLACEHOLDER_KEY: &[u8] = b"\0deleted before the snapshot was restored";
/// Key of the placeholder that a salvage of an earlier release has written.
const SALVAGED_PLACEHOLDER_KEY: &[u8] = b"\0deleted when the state was salvaged";

impl StateVersion<'_> {
    /// Returns the marker of a restore that has bumped the revision to `revision`.
    #[must_use]
    pub fn bump_marker(revision: Revision) -> StateVersion<'static> {
        StateVersion {
            key: &[],
            revision,
            create: revision.main,
            version: 1,
            lease: LeaseId(0),
            value: &[],
        }
    }
}

impl Keyspace {
    /// Returns the oldest revision with all its events, for a reader whose floor is `main`.
    pub(in crate::keyspace) fn first_whole_revision(&self, main: i64) -> i64 {
        let is_at_floor = |key: &[u8]| {
            let placeholders = self.keys.find(key);
            let first = placeholders.and_then(|all| all.first_from(Revision { main, sub: 0 }));
            first.is_some_and(|first| first.main == main)
        };
        main + i64::from(is_at_floor(PLACEHOLDER_KEY) || is_at_floor(SALVAGED_PLACEHOLDER_KEY))
    }
}
