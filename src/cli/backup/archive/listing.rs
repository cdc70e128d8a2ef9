//! `kontiki restore --list`: the points that an archive can restore, and the faults of its objects.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::replay::Replay;
use super::users::Base;
use super::verify::verify;
use super::{Archive, ArchiveError, Catalog, Manifest, Result, TreeMark, TreeStep, with_retries};
use crate::changes::{numbers_text, time_text};
use crate::terminal::output::{WriteOut, print_json, say};

/// Passes over an archive whose snapshots expire meanwhile.
const PASS_COUNT_MAX: usize = 5;

/// Points of one shard without a gap between them. Each pair is the first and the last one.
pub(super) struct Range {
    pub(super) revisions: (i64, i64),
    times_ms: (i64, i64),
}

/// Output of `--write-out json`. Times have the form of `--to-time`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// Faults outside the timelines.
    faults: Vec<String>,
    /// Oldest first.
    pub(crate) timelines: Vec<Timeline>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Timeline {
    id: i64,
    /// Cluster id in hexadecimal.
    pub(crate) cluster: String,
    snapshots: Vec<ListedSnapshot>,
    /// Ranges of each shard, oldest first.
    pub(crate) shards: Vec<Vec<ListedRange>>,
    /// Stored revisions or changes of users that the newest point lacks.
    note: Option<String>,
    faults: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct ListedSnapshot {
    time: String,
    revisions: Vec<i64>,
}

/// Each pair is the first and the last point.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedRange {
    pub(crate) revisions: (i64, i64),
    times: (String, String),
}

impl Listing {
    fn fault_count(&self) -> usize {
        let inside = self.timelines.iter().map(|timeline| timeline.faults.len());
        self.faults.len() + inside.sum::<usize>()
    }

    fn print(&self, format: WriteOut) {
        if format == WriteOut::Json {
            let _ = print_json(self);
            return;
        }
        self.faults.iter().for_each(|fault| say!("fault: {fault}"));
        for timeline in &self.timelines {
            say!("timeline {}, cluster {}", timeline.id, timeline.cluster);
            for ListedSnapshot { time, revisions } in &timeline.snapshots {
                let revisions = numbers_text(revisions.iter().copied());
                say!("  snapshot of {time} at revision {revisions}");
            }
            for (shard, ranges) in timeline.shards.iter().enumerate() {
                for range in ranges {
                    let ((first, last), (begin, end)) = (range.revisions, &range.times);
                    say!("  shard {shard}: revisions {first} to {last}, times {begin} to {end}");
                }
            }
            if let Some(note) = &timeline.note {
                say!("  note: {note}");
            }
            for fault in &timeline.faults {
                say!("  fault: {fault}");
            }
        }
    }
}

/// Prints the listing, and returns the number of faults. With `verifies`, reads every object.
pub(super) fn print(
    archive: &Archive,
    mut catalog: Catalog,
    verifies: bool,
    format: WriteOut,
) -> Result<usize> {
    let mut pass_count = 1;
    loop {
        let snapshots = catalog.snapshots();
        let listing = describe(archive, catalog, verifies)?;
        let fault_count = listing.fault_count();
        if fault_count > 0 && pass_count < PASS_COUNT_MAX {
            // The index keeps a lost snapshot, and drops an expired one.
            catalog = with_retries(|| Catalog::load(archive))?;
            let left = catalog.snapshots();
            if !left.is_empty() && snapshots.iter().any(|one| left.binary_search(one).is_err()) {
                pass_count += 1;
                continue;
            }
        }
        listing.print(format);
        return Ok(fault_count);
    }
}

fn describe(archive: &Archive, mut catalog: Catalog, verifies: bool) -> Result<Listing> {
    let timelines = BTreeSet::from_iter(catalog.snapshots().iter().map(|snapshot| snapshot.0));
    let mut listing = Listing::default();
    listing
        .faults
        .extend(catalog.index_fault().map(|fault| fault.to_string()));
    for &timeline in &timelines {
        let mut faults = Vec::new();
        if verifies {
            faults = verify(archive, &mut catalog, timeline)?;
        }
        let snapshots = intact_snapshots(archive, &catalog, timeline, &mut faults)?;
        let shards = snapshots.first().map_or(&[][..], |first| &first.1.shards);
        let root = shards.first().map(|(root, _)| root);
        let root = root.or(catalog.head(timeline, 0));
        let cluster = root.map_or(0, |root| root.cluster);
        let mut listed = Timeline {
            id: timeline,
            cluster: format!("{cluster:x}"),
            ..Timeline::default()
        };
        for (taken_ms, manifest) in &snapshots {
            listed.snapshots.push(ListedSnapshot {
                time: time_text(*taken_ms),
                revisions: manifest.positions().map(|shard| shard.revision).collect(),
            });
        }
        let replay = Replay {
            archive,
            catalog: &catalog,
            timeline,
        };
        let base = snapshots.last().map(|(taken_ms, manifest)| Base {
            replay: &replay,
            taken_ms: *taken_ms,
            manifest,
        });
        let newest = base.map_or(Ok(None), |base| base.newest())?;
        for shard in shards.iter().map(|(position, _)| position.shard) {
            faults.extend(catalog.head_fault(timeline, shard));
            let mut ranges = ranges(&catalog, timeline, shard, &snapshots, &mut faults);
            if let Some((newest, last)) = newest.as_ref().zip(ranges.last_mut())
                && let Some((end, until_ms)) =
                    newest.ends.get(shard as usize).zip(newest.until_ms())
            {
                last.revisions.1 = end.revision;
                last.times_ms.1 = last.times_ms.1.min(until_ms).max(last.times_ms.0);
            }
            let ranges = ranges.iter().map(|range| ListedRange {
                revisions: range.revisions,
                times: (time_text(range.times_ms.0), time_text(range.times_ms.1)),
            });
            listed.shards.push(ranges.collect());
        }
        if let Some((taken_ms, oldest)) = snapshots.first() {
            let first = TreeMark {
                index: oldest.tree_index(),
                current_ms: *taken_ms,
            };
            let later = catalog.trees(timeline, first.index).map(TreeStep::mark);
            let trees = std::iter::once(first).chain(later);
            faults.extend(trees.filter_map(|tree| catalog.tree_until_ms(timeline, tree).err()));
        }
        if let Some(newest) = newest {
            let is_last = timelines.last() == Some(&timeline);
            faults.extend(newest.check(timeline).err().filter(|_| is_last));
            listed.note = newest.note();
        }
        listed.faults = faults.iter().map(ToString::to_string).collect();
        listing.timelines.push(listed);
    }
    Ok(listing)
}

/// Returns a timeline's snapshots that lack no object, each with its time.
pub(super) fn intact_snapshots(
    archive: &Archive,
    catalog: &Catalog,
    timeline: i64,
    faults: &mut Vec<ArchiveError>,
) -> Result<Vec<(i64, Manifest)>> {
    let mut intact = Vec::new();
    for (_, taken_ms) in catalog
        .snapshots()
        .into_iter()
        .filter(|one| one.0 == timeline)
    {
        let manifest = with_retries(|| archive.read_manifest(timeline, taken_ms));
        let checked = manifest.and_then(|manifest| {
            catalog.require(&manifest.all_parts(timeline, taken_ms))?;
            Ok(manifest)
        });
        match checked {
            Ok(manifest) => intact.push((taken_ms, manifest)),
            Err(error) if error.is_transient() => return Err(error),
            Err(fault) => faults.push(fault),
        }
    }
    Ok(intact)
}

pub(super) fn ranges(
    catalog: &Catalog,
    timeline: i64,
    shard: u32,
    snapshots: &[(i64, Manifest)],
    faults: &mut Vec<ArchiveError>,
) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for (taken_ms, manifest) in snapshots {
        let Some(first) = manifest
            .positions()
            .nth(shard as usize)
            .map(|at| at.revision)
        else {
            continue;
        };
        if let Some(range) = ranges.last_mut().filter(|range| first <= range.revisions.1) {
            range.times_ms.1 = range.times_ms.1.max(*taken_ms);
            continue;
        }
        let (chain, gap) = catalog.chain(timeline, shard, first);
        let (last, seen_ms) = chain
            .last()
            .map_or((first, 0), |span| (span.last, span.seen_ms));
        let head = catalog.head(timeline, shard);
        let head = head.filter(|head| head.revision <= last);
        let end_ms = seen_ms.max(head.map_or(0, |head| head.current_ms));
        ranges.push(Range {
            revisions: (first, last),
            times_ms: (*taken_ms, end_ms.max(*taken_ms)),
        });
        faults.extend(gap);
    }
    ranges
}
