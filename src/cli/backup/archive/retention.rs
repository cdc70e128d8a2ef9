//! Removal of old objects. Must never remove what a point after the cutoff needs, or a timeline of another history.
//! Must never remove a timeline for one with lower revisions.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

use kontiki_client::now;

use super::{Archive, ArchiveError, Catalog, Manifest, Name, Result};
use crate::changes::numbers_text;

/// Time after which a step of a removal begins no further request.
const STEP_TIME_MAX: Duration = Duration::from_secs(1);
/// S3's limit on the objects of one `DeleteObjects`.
const BATCH_OBJECTS_MAX: usize = 1_000;

/// Expired objects, which are removed in their order. A removal may be dropped after any step.
pub(crate) struct Removal {
    names: Vec<Name>,
    pub(crate) removed_count: usize,
    /// False after the first batch that has failed.
    tries_batches: bool,
}

impl Removal {
    pub(crate) fn is_done(&self) -> bool {
        self.removed_count == self.names.len()
    }
}

impl Archive {
    /// Begins to remove what only the points before `cutoff_ms` need, and abandoned parts. [`Archive::remove_some`] continues.
    ///
    /// `unfinished_ms` is the time of a snapshot that is being stored. `note` gets a warning for each unreadable manifest,
    /// and one for the timelines that never expire.
    pub(crate) fn prune(
        &self,
        cutoff_ms: i64,
        unfinished_ms: Option<i64>,
        note: impl Fn(&str),
    ) -> Result<Removal> {
        let catalog = Catalog::list(self)?;
        let mut snapshots = Vec::new();
        for (timeline, taken_ms) in catalog.manifests() {
            match self.read_manifest(timeline, taken_ms) {
                Ok(manifest) => snapshots.push((timeline, taken_ms, manifest)),
                Err(error @ ArchiveError::Bucket(_)) => return Err(error),
                Err(fault) => note(&format!(
                    "{fault}; retention does not count on its snapshot"
                )),
            }
        }
        let all = BTreeSet::from_iter(snapshots.iter().map(|snapshot| snapshot.0));
        let others = numbers_text(
            all.difference(&own_timelines(&catalog, &snapshots))
                .copied(),
        );
        if !others.is_empty() {
            note(&format!(
                "retention keeps the timelines with higher revisions, or of another or an unknown history: {others}. When \
                 you no longer need a timeline, delete the objects whose names begin with its id"
            ));
        }
        // Manifests come first. So after a kill, no snapshot lacks its parts or its segments.
        let mut names = expired(&catalog, &snapshots, cutoff_ms);
        // After the clock was set back, its parts look abandoned.
        names.retain(
            |name| !matches!(name, Name::Part { taken_ms, .. } if Some(*taken_ms) == unfinished_ms),
        );
        let removal = Removal {
            names: names.clone(),
            removed_count: 0,
            tries_batches: true,
        };
        let Some(begin) = oldest_needed(&catalog, &snapshots, cutoff_ms) else {
            return self.remove_some(removal);
        };
        let is_kept = |name| catalog.names.contains(&name) && names.binary_search(&name).is_err();
        let expire = || self.update_index(|index| index.expire(begin, is_kept));
        // A full archive has room for the index only after a removal. Its failed writes cause the next one.
        let expired = expire();
        let removal = self.remove_some(removal)?;
        match expired.or_else(|_| expire()) {
            Err(error) if removal.is_done() => return Err(error),
            Err(error) => note(&format!("{error}; removing further objects")),
            Ok(_) => {}
        }
        Ok(removal)
    }

    /// Makes one step of a removal.
    pub(crate) fn remove_some(&self, mut removal: Removal) -> Result<Removal> {
        let due = now() + STEP_TIME_MAX;
        while let rest @ [first, ..] = &removal.names[removal.removed_count..] {
            if removal.tries_batches {
                // A batch has no order, so it has only one kind of object.
                let is_alike = |name: &&Name| discriminant(*name) == discriminant(first);
                let batch = rest.iter().take(BATCH_OBJECTS_MAX).take_while(is_alike);
                let batch = Vec::from_iter(batch.map(Name::to_string));
                if self.store.remove_batch(&batch) {
                    removal.removed_count += batch.len();
                } else {
                    removal.tries_batches = false;
                    continue;
                }
            } else {
                self.store.remove(&first.to_string())?;
                removal.removed_count += 1;
            }
            if now() >= due {
                break;
            }
        }
        Ok(removal)
    }
}

/// `snapshots` are the readable ones in their order, each with its timeline and time.
pub(super) fn expired(
    catalog: &Catalog,
    snapshots: &[(i64, i64, Manifest)],
    cutoff_ms: i64,
) -> Vec<Name> {
    let Some((_, newest_ms, _)) = snapshots.last() else {
        return Vec::new();
    };
    let own = own_timelines(catalog, snapshots);
    let oldest_needed = oldest_needed(catalog, snapshots, cutoff_ms);
    let begin = oldest_needed.unwrap_or_default();
    let kept: Vec<_> = snapshots
        .iter()
        .filter(|(timeline, taken_ms, _)| {
            (*timeline, *taken_ms) >= begin || !own.contains(timeline)
        })
        .collect();
    // An unreadable manifest has the history of its timeline. If that is unknown, the whole timeline stays.
    let mut times = BTreeSet::from_iter(catalog.manifests());
    times.retain(|time| *time >= begin || !own.contains(&time.0));
    times.extend(kept.iter().map(|snapshot| (snapshot.0, snapshot.1)));
    let timelines: BTreeSet<_> = times.iter().map(|time| time.0).collect();
    let is_before_all_snapshots = |shard: u32, revision: i64| {
        let mut own = kept.iter().filter(|snapshot| snapshot.0 == begin.0);
        own.all(|(_, _, manifest)| {
            let position = manifest.positions().nth(shard as usize);
            position.is_some_and(|position| revision <= position.revision)
        })
    };
    let is_expired = |name: &Name| match *name {
        _ if name.timeline() < begin.0 && !timelines.contains(&name.timeline()) => true,
        Name::Manifest { timeline, taken_ms } => !times.contains(&(timeline, taken_ms)),
        Name::Part {
            timeline, taken_ms, ..
        } => taken_ms < *newest_ms && !times.contains(&(timeline, taken_ms)),
        Name::Segment {
            timeline,
            shard,
            span,
        } => {
            oldest_needed.is_some()
                && timeline == begin.0
                && is_before_all_snapshots(shard, span.last)
        }
        Name::Tree { timeline, step } => {
            let mut own = kept.iter().filter(|snapshot| snapshot.0 == begin.0);
            oldest_needed.is_some()
                && timeline == begin.0
                && own.all(|(_, _, manifest)| step.index <= manifest.tree_index())
        }
        Name::Head { .. } | Name::Index => false,
    };
    catalog.names.iter().copied().filter(is_expired).collect()
}

/// Returns the last snapshot before the cutoff, which that point needs. So an ended timeline stays until its successor is that old.
fn oldest_needed(
    catalog: &Catalog,
    snapshots: &[(i64, i64, Manifest)],
    cutoff_ms: i64,
) -> Option<(i64, i64)> {
    let own = own_timelines(catalog, snapshots);
    let found = snapshots.iter().rfind(|(timeline, taken_ms, manifest)| {
        let parts = manifest.all_parts(*timeline, *taken_ms);
        *taken_ms <= cutoff_ms && own.contains(timeline) && catalog.require(&parts).is_ok()
    });
    found.map(|(timeline, taken_ms, _)| (*timeline, *taken_ms))
}

/// Returns the newest timeline, and those with its history id or lineage whose revisions it has reached. The cluster id
/// alone proves nothing.
fn own_timelines(catalog: &Catalog, snapshots: &[(i64, i64, Manifest)]) -> BTreeSet<i64> {
    let Some((newest, _, manifest)) = snapshots.last() else {
        return BTreeSet::new();
    };
    let (history, lineage) = (manifest.history(), manifest.lineage.unwrap_or(*newest));
    let own = snapshots.iter().filter(|(timeline, _, manifest)| {
        timeline == newest
            || manifest.lineage.unwrap_or(*timeline) == lineage
            || history.is_some() && manifest.history() == history
    });
    let mut own = BTreeSet::from_iter(own.map(|snapshot| snapshot.0));
    // A head does not count: a revision that only the head names cannot be restored.
    let end = |timeline: i64, shard: u32| {
        let saved = snapshots.iter().filter(|snapshot| snapshot.0 == timeline);
        let saved = saved.filter_map(|snapshot| snapshot.2.positions().nth(shard as usize));
        catalog.end(timeline, shard, saved)
    };
    own.retain(|timeline| {
        let mut shards = manifest.positions().map(|end| end.shard);
        shards.all(|shard| end(*timeline, shard) <= end(*newest, shard))
    });
    own
}
