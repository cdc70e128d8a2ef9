//! Versions that no client has written, and that no client may see.
//!
//! A keyspace has every change from its floor on. A restore or a migration may lack deletions of the revision at the floor.
//! *Placeholders* then take their places, and a watch from that revision is told that it is compacted.
//!
//! A restore that bumps the revision writes a *bump marker*: a live version of the empty key, which no request can name.
//! etcd has such a record, keeps it through all compactions, and counts it in its hashes.

use super::Keyspace;
use super::revision::Revision;
use super::state::StateVersion;
use crate::base::LeaseId;

/// Key of the placeholders, which are deletions.
pub const PLACEHOLDER_KEY: &[u8] = b"\0deleted before the snapshot was restored";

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
    pub(crate) fn has_bump_marker(&self) -> bool {
        self.keys.find(&[]).is_some()
    }

    /// Returns the oldest revision from which a watch gets every event.
    #[must_use]
    pub fn events_floor(&self) -> i64 {
        let main = self.compacted_revision();
        let placeholders = self.keys.find(PLACEHOLDER_KEY);
        let first = placeholders.and_then(|all| all.first_from(Revision { main, sub: 0 }));
        main + i64::from(first.is_some_and(|first| first.main == main))
    }

    /// Returns whether a revision is below [`Keyspace::events_floor`]. Costs no lookup for a revision above the floor.
    pub(crate) fn lacks_events(&self, main: i64) -> bool {
        main <= self.compacted_revision() && main < self.events_floor()
    }
}
