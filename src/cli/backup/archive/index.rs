//! The index: the record of what an archive must hold. Without it, a lost snapshot would look like an abandoned one.
//!
//! A snapshot is added after its manifest is stored, and dropped before retention removes it. So a kill causes no fault.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use kontiki_engine::keyspace::auth::AuthTable;
use serde::{Deserialize, Serialize};

use super::{Archive, Catalog, Manifest, Name, Result};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Timeline and time of each snapshot.
    pub(crate) snapshots: BTreeSet<(i64, i64)>,
    /// Oldest first. At most one between two snapshots.
    user_changes: Vec<UserChange>,
}

/// Version of the users and roles. It rises with each change: enabling authentication alone keeps the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Users {
    pub(crate) revision: u64,
    pub(crate) is_enabled: bool,
}

/// Period in which the source's users or roles have changed. Segments do not have such changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserChange {
    pub(crate) timeline: i64,
    pub(crate) after_ms: i64,
    pub(crate) seen_ms: i64,
}

impl Index {
    /// Returns what the names of an archive without an index prove: its manifests, and one for each timeline with parts.
    pub(super) fn infer(catalog: &Catalog) -> Index {
        let mut snapshots = BTreeSet::from_iter(catalog.manifests());
        for name in &catalog.names {
            if let Name::Part {
                timeline, taken_ms, ..
            } = *name
                && !snapshots.iter().any(|snapshot| snapshot.0 == timeline)
            {
                snapshots.insert((timeline, taken_ms));
            }
        }
        Index {
            snapshots,
            user_changes: Vec::new(),
        }
    }

    pub(crate) fn add_user_change(&mut self, change: UserChange) {
        let newest = self.snapshots.last().copied().unwrap_or_default();
        match self.user_changes.last_mut() {
            Some(last)
                if last.timeline == change.timeline && (last.timeline, last.seen_ms) > newest =>
            {
                last.seen_ms = last.seen_ms.max(change.seen_ms);
            }
            _ => self.user_changes.push(change),
        }
    }

    /// Returns the period of the changes that a snapshot may lack.
    pub(super) fn user_change_after(
        &self,
        timeline: i64,
        manifest: &Manifest,
    ) -> Option<UserChange> {
        let is_later = |change: &UserChange| {
            change.timeline == timeline && change.seen_ms > manifest.begun_ms()
        };
        let changes = self.user_changes.iter().copied().filter(is_later);
        changes.reduce(|first, next| UserChange {
            seen_ms: first.seen_ms.max(next.seen_ms),
            ..first
        })
    }

    /// Drops what is older than the snapshot `begin`, except the snapshots that retention keeps.
    pub(super) fn expire(&mut self, begin: (i64, i64), is_kept: impl Fn(Name) -> bool) {
        self.snapshots.retain(|&(timeline, taken_ms)| {
            (timeline, taken_ms) >= begin || is_kept(Name::Manifest { timeline, taken_ms })
        });
        let kept = BTreeSet::from_iter(self.snapshots.iter().map(|snapshot| snapshot.0));
        // A change may have been seen while `begin` was taken, so the last earlier one stays.
        let is_early = |change: &UserChange| change.timeline == begin.0 && change.seen_ms < begin.1;
        let last_early = self.user_changes.iter().copied().rfind(is_early);
        self.user_changes.retain(|change| {
            (change.timeline >= begin.0 || kept.contains(&change.timeline))
                && (!is_early(change) || Some(*change) == last_early)
        });
    }
}

impl Users {
    pub(crate) fn of(table: &AuthTable) -> Users {
        Users {
            revision: table.revision(),
            is_enabled: table.is_enabled(),
        }
    }
}

impl Archive {
    /// Changes the stored index. Infers it first if it is missing or damaged.
    pub(crate) fn update_index(&self, change: impl FnOnce(&mut Index)) -> Result<()> {
        let _alone = self.updating.lock().unwrap_or_else(PoisonError::into_inner);
        let stored = match self.read_json::<Index>(Name::Index) {
            Err(error) if error.is_transient() => return Err(error),
            stored => stored.ok(),
        };
        let mut index = match &stored {
            Some(index) => index.clone(),
            None => Index::infer(&Catalog::list(self)?),
        };
        change(&mut index);
        if stored.as_ref() == Some(&index) {
            return Ok(());
        }
        self.write_json(Name::Index, &index)
    }
}
