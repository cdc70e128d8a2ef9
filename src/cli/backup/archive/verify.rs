//! `kontiki restore --verify`: loads each snapshot and replays its segments as a restore does, and reads all other objects.

use std::collections::BTreeSet;

use kontiki_client::in_parallel;
use kontiki_etcd::backup::check::check;

use super::listing::intact_snapshots;
use super::replay::{Goal, READ_AHEAD_COUNT, Replay};
use super::state::State;
use super::{Archive, ArchiveError, Catalog, Manifest, Name, Result, open_snapshot, with_retries};
use crate::changes::Position;

/// Returns the faults of a timeline's parts, segments and v2 trees, and takes those objects out of the catalog.
pub(super) fn verify(
    archive: &Archive,
    catalog: &mut Catalog,
    timeline: i64,
) -> Result<Vec<ArchiveError>> {
    let replay = Replay {
        archive,
        catalog,
        timeline,
    };
    let (mut faults, mut read) = (Vec::new(), BTreeSet::new());
    let snapshots = intact_snapshots(archive, catalog, timeline, &mut Vec::new())?;
    for (at, (taken_ms, manifest)) in snapshots.iter().enumerate() {
        let next = snapshots.get(at + 1).map(|next| &next.1);
        for start in manifest.positions() {
            let parts = manifest.parts(timeline, *taken_ms, start.shard);
            match replay_shard(&replay, &parts, start, next, &mut read) {
                Err(error) if error.is_transient() => return Err(error),
                Err(fault @ ArchiveError::Foreign(_)) => faults.push(fault),
                Err(ArchiveError::Snapshot(source)) => {
                    let (timeline, taken_ms) = (timeline, *taken_ms);
                    let manifest = Name::Manifest { timeline, taken_ms };
                    let name = parts.first().copied().unwrap_or(manifest);
                    faults.push(ArchiveError::Invalid(name, Box::new(source)));
                }
                // The reads below and the listing find the other faults.
                _ => {}
            }
        }
    }
    let is_left = |name: &Name| {
        matches!(
            name,
            Name::Part { .. } | Name::Segment { .. } | Name::Tree { .. }
        ) && name.timeline() == timeline
            && !read.contains(name)
    };
    let left = Vec::from_iter(catalog.names.iter().copied().filter(is_left));
    for names in left.chunks(READ_AHEAD_COUNT) {
        for result in in_parallel(names, |name| with_retries(|| archive.read_object(*name))) {
            match result {
                Err(error) if error.is_transient() => return Err(error),
                result => faults.extend(result.err()),
            }
        }
    }
    for fault in &faults {
        if let ArchiveError::Damaged(name)
        | ArchiveError::Missing(name)
        | ArchiveError::Foreign(name)
        | ArchiveError::Invalid(name, _) = fault
        {
            catalog.names.remove(name);
        }
    }
    // Retention may be removing objects. The listing reports those that a point needs.
    faults.retain(|fault| !matches!(fault, ArchiveError::Missing(_)));
    Ok(faults)
}

/// Replays from `start` to the `next` snapshot, or to the end. Adds the intact objects to `read`.
fn replay_shard(
    replay: &Replay<'_>,
    parts: &[Name],
    start: &Position,
    next: Option<&Manifest>,
    read: &mut BTreeSet<Name>,
) -> Result<()> {
    let file = replay.archive.download(parts, &std::env::temp_dir())?;
    read.extend(parts);
    let snapshot = open_snapshot(&file)?;
    check(&snapshot)?;
    let mut state = State::load(&snapshot)?;
    let (timeline, shard) = (replay.timeline, start.shard);
    let end = next.and_then(|next| next.positions().nth(shard as usize));
    let goal = end.map_or(Goal::Newest, |end| Goal::Revision(end.revision));
    let mut position = start.clone();
    let replayed = replay.run(goal, &mut state, &mut position);
    let (chain, _) = replay.catalog.chain(timeline, shard, start.revision);
    let applied = chain.iter().filter(|span| span.last <= position.revision);
    read.extend(applied.map(|&span| Name::Segment {
        timeline,
        shard,
        span,
    }));
    replayed.map(drop)
}
