//! The users and roles of a point before the newest. Only snapshots have them, so they may be unknown between two.

use std::path::Path;

use kontiki_datadir::checkpoint::PacedFile;
use kontiki_etcd::backup::auth;
use kontiki_etcd::backup::import::ImportError;

use super::listing::intact_snapshots;
use super::replay::Replay;
use super::state::Buckets;
use super::{Manifest, Result, UserChange, open_snapshot};
use crate::changes::time_text;

/// Reason why the source may have had other users at a point than the snapshot before it.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Doubt {
    #[error(
        "users, roles or quotas have changed between {} and {}",
        time_text(.0.after_ms),
        time_text(.0.seen_ms)
    )]
    Changed(UserChange),
    #[error("the archive has no check of users and roles after {}", time_text(*.0))]
    Unchecked(i64),
}

/// Times that decide about the users of a point.
pub(super) struct Times {
    /// Time up to which the users must have been checked.
    pub(super) reached_ms: i64,
    /// Last time at which the source may still have been at the point.
    pub(super) until_ms: i64,
    /// Latest check of the users that the point's segments have.
    pub(super) checked_ms: i64,
}

/// Snapshot from which a point is replayed.
pub(super) struct Base<'a> {
    pub(super) replay: &'a Replay<'a>,
    pub(super) taken_ms: i64,
    pub(super) manifest: &'a Manifest,
}

impl Base<'_> {
    pub(super) fn doubt(&self, point: &Times) -> Result<Option<Doubt>> {
        let (catalog, timeline) = (self.replay.catalog, self.replay.timeline);
        let change = catalog.index.user_change_after(timeline, self.manifest);
        if let Some(change) = change.filter(|change| change.after_ms < point.until_ms) {
            return Ok(Some(Doubt::Changed(change)));
        }
        let mut checked_ms = catalog.users_checked_ms(timeline, self.manifest);
        if catalog.index_fault.is_none() {
            checked_ms = checked_ms.max(point.checked_ms);
        }
        if let Some((seen_ms, next)) = self.later()?.first()
            && let Some((before, after)) = self.manifest.users.zip(next.users)
        {
            if before == after {
                checked_ms = checked_ms.max(*seen_ms);
            } else if change.is_none_or(|change| change.after_ms >= next.begun_ms()) {
                // The index was lost, and written again without that change.
                return Ok(Some(Doubt::Changed(UserChange {
                    timeline,
                    after_ms: self.manifest.begun_ms(),
                    seen_ms: *seen_ms,
                    ..UserChange::default()
                })));
            }
        }
        let is_unchecked = checked_ms.max(self.taken_ms) < point.reached_ms;
        Ok(is_unchecked.then_some(Doubt::Unchecked(checked_ms)))
    }

    /// Returns the time of the next usable snapshot and its users, if authentication is on there.
    pub(super) fn next_with_auth(&self, directory: &Path) -> Result<Option<(i64, Buckets)>> {
        for (taken_ms, manifest) in self.later()? {
            let parts = manifest.parts(self.replay.timeline, taken_ms, 0);
            let root = self.replay.archive.download(&parts, directory);
            match root.and_then(|root| Ok((has_auth(&root)?, read_buckets(&root)?))) {
                Ok((has_auth, users)) => return Ok(has_auth.then_some((taken_ms, users))),
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    fn later(&self) -> Result<Vec<(i64, Manifest)>> {
        let Replay {
            archive,
            catalog,
            timeline,
        } = *self.replay;
        let mut snapshots = intact_snapshots(archive, catalog, timeline, &mut Vec::new())?;
        snapshots.retain(|(taken_ms, _)| *taken_ms > self.taken_ms);
        Ok(snapshots)
    }
}

pub(super) fn has_auth(file: &PacedFile) -> Result<bool> {
    Ok(auth::import(&open_snapshot(file)?)?.is_enabled())
}

fn read_buckets(file: &PacedFile) -> Result<Buckets> {
    let (snapshot, mut buckets) = (open_snapshot(file)?, Buckets::new());
    for name in auth::BUCKETS {
        let rows = buckets.entry(name).or_default();
        snapshot.bucket(name, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec().into()));
            Ok::<_, ImportError>(())
        })?;
    }
    Ok(buckets)
}
