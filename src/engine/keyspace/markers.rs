//! Versions that no client has written, and that no client may see.
//!
//! A keyspace has every change from its floor on. A restore or a migration may lack deletions of the revision at the floor.
//! *Placeholders* then take their places, and a watch from that revision is told that it is compacted.

use super::Keyspace;
use super::revision::Revision;

/// Key of the placeholders, which are deletions.
pub const PLACEHOLDER_KEY: &[u8] = b"\0deleted before the snapshot was restored";

impl Keyspace {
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
