//! The index: the record of what an archive must hold. Without it, a lost snapshot would look like an abandoned one.
//!
//! A snapshot is added after its manifest is stored, and dropped before retention removes it. So a kill causes no fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_etcd::backup::auth::{self, Rows};
use kontiki_etcd::backup::quotas;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::state::Buckets;
use super::{Archive, ArchiveError, Catalog, Manifest, Name, Result};
use crate::changes::stream::StreamUsers;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// Timeline and time of each snapshot.
    pub(crate) snapshots: BTreeSet<(i64, i64)>,
    /// Oldest first. At most one between two snapshots.
    user_changes: Vec<UserChange>,
    /// An older Kontiki drops this field when it changes the index.
    newest_users: Option<NewestUsers>,
}

/// Last users and roles that a stream has sent after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NewestUsers {
    timeline: i64,
    pub(super) users: Users,
    /// Shard of the stream, and the revision that it had at the source.
    pub(super) sent_at: (u32, i64),
    /// Encoded [`Rows`], in Base64.
    rows: String,
}

/// Version of the users and roles. It rises with each change: enabling authentication alone keeps the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Users {
    pub(crate) revision: u64,
    pub(crate) is_enabled: bool,
}

/// Period in which the source's users or roles have changed. Segments do not have such changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserChange {
    pub(crate) timeline: i64,
    pub(crate) after_ms: i64,
    pub(crate) seen_ms: i64,
    /// Version at the end of the period. `None` if it is unknown, as when the source has rejected the backup process's
    /// credentials and has run on without a backup.
    pub(crate) users: Option<Users>,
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
            ..Index::default()
        }
    }

    pub(crate) fn add_user_change(&mut self, change: UserChange) {
        let newest = self.snapshots.last().copied().unwrap_or_default();
        match self.user_changes.last_mut() {
            Some(last)
                if last.timeline == change.timeline && (last.timeline, last.seen_ms) > newest =>
            {
                *last = last.until(change);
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
        changes.reduce(UserChange::until)
    }

    pub(crate) fn set_newest_users(&mut self, timeline: i64, sent: &StreamUsers) {
        self.newest_users = Some(NewestUsers {
            timeline,
            users: Users::from_version(sent.version),
            sent_at: sent.sent_at,
            rows: BASE64_STANDARD.encode(&sent.rows),
        });
    }

    /// Returns the users of a timeline that are newer than those of a snapshot.
    pub(super) fn users_after(&self, timeline: i64, manifest: &Manifest) -> Option<&NewestUsers> {
        let newest = self.newest_users.as_ref();
        newest.filter(|newest| newest.timeline == timeline && Some(newest.users) > manifest.users)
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

impl UserChange {
    /// Returns the period from this change to a later one.
    fn until(self, later: UserChange) -> UserChange {
        UserChange {
            after_ms: self.after_ms,
            seen_ms: self.seen_ms.max(later.seen_ms),
            ..later
        }
    }
}

impl NewestUsers {
    pub(super) fn buckets(&self) -> Result<Buckets> {
        let bytes = BASE64_STANDARD.decode(&self.rows).ok();
        let rows = bytes.and_then(|bytes| Rows::decode(&bytes[..]).ok());
        let bucket = |name: &'static str| {
            let mut buckets = rows.as_ref()?.buckets.iter();
            let rows = match buckets.find(|bucket| bucket.name == name) {
                // The snapshot may have quotas that were removed since.
                None if name == quotas::BUCKET => BTreeMap::new(),
                found => found?.rows.clone(),
            };
            let rows = rows.into_iter().map(|(key, row)| (key.into(), row.into()));
            Some((name, rows.collect()))
        };
        let buckets = Option::from_iter(auth::BUCKETS.map(bucket));
        buckets.ok_or(ArchiveError::Damaged(Name::Index))
    }
}

impl Users {
    /// Inverse of [`AuthTable::version`].
    pub(crate) fn from_version(version: u64) -> Users {
        Users {
            revision: version / 2,
            is_enabled: version % 2 == 1,
        }
    }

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
