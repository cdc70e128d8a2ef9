//! The past of one timeline, for `kontiki history` and `kontiki undo`. Passes changes on, and keeps none.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use kontiki_etcd::api::pb::mvccpb::KeyValue;

use super::excerpt::{Excerpt, KeyFilter};
use super::listing::intact_snapshots;
use super::replay::{Goal, Replay, Target};
use super::restore::{PointError, UNCERTAINTY_MS_MAX, warn_of_snapshot};
use super::segment::Segment;
use super::{Archive, ArchiveError, BucketFlags, Catalog, Manifest, open_snapshot, with_retries};
use crate::changes::{Position, Revision, numbers_text, read_records, time_text};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::progress;

pub(crate) struct Reader {
    archive: Archive,
    catalog: Catalog,
    pub(crate) timeline: i64,
    other_timelines: BTreeSet<i64>,
    /// Snapshots with their times, oldest first. Never empty, and all have the same shards.
    snapshots: Vec<(i64, Manifest)>,
}

/// Passes revisions on until that fails.
struct Visitor<'a> {
    each: &'a mut dyn FnMut(&Revision) -> Outcome,
    outcome: Outcome,
    excerpt: Excerpt<'a>,
}

impl Reader {
    /// Opens the `chosen` timeline, or else the newest one that has begun by `time_ms`.
    pub(crate) fn open(
        path: &Path,
        bucket: &BucketFlags,
        chosen: Option<i64>,
        time_ms: Option<i64>,
    ) -> Outcome<Reader> {
        let archive = Archive::new(path, bucket).map_err(Failure::error)?;
        let catalog = with_retries(|| Catalog::load(&archive)).map_err(Failure::error)?;
        let all = catalog.snapshots();
        if all.is_empty() {
            return Err(Failure::error(PointError::Empty(path.to_owned())));
        }
        let mut other_timelines = BTreeSet::from_iter(all.iter().map(|(timeline, _)| *timeline));
        let newest = all
            .iter()
            .rfind(|(_, taken_ms)| time_ms.is_none_or(|time_ms| *taken_ms <= time_ms));
        let timeline = chosen.or(newest.map(|(timeline, _)| *timeline));
        let timeline = timeline.filter(|timeline| other_timelines.remove(timeline));
        let timeline = timeline.ok_or_else(|| Failure::error(PointError::NoPoint))?;
        let mut faults = Vec::new();
        let mut snapshots =
            intact_snapshots(&archive, &catalog, timeline, &mut faults).map_err(Failure::error)?;
        faults.iter().for_each(warn_of_snapshot);
        let shard_count = snapshots.first().map(|(_, manifest)| manifest.shards.len());
        let shard_count =
            shard_count.ok_or_else(|| Failure::error(PointError::NoSnapshot(timeline)))?;
        snapshots.retain(|(_, manifest)| manifest.shards.len() == shard_count);
        Ok(Reader {
            archive,
            catalog,
            timeline,
            other_timelines,
            snapshots,
        })
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.snapshots[0].1.shards[0].0.cluster
    }

    /// Returns the prefixes of all shards.
    pub(crate) fn prefixes(&self) -> Vec<String> {
        let shards = self.snapshots[0].1.positions();
        shards.map(|shard| shard.prefix.clone()).collect()
    }

    /// Names the timeline, its cluster and the other timelines.
    pub(crate) fn title(&self) -> String {
        let title = format!("timeline {} of cluster {:x}", self.timeline, self.cluster());
        match numbers_text(self.other_timelines.iter().copied()) {
            others if others.is_empty() => title,
            others => format!("{title} (--timeline selects another: {others})"),
        }
    }

    /// Returns the revision and the time of the first snapshot.
    pub(crate) fn begin(&self, shard: u32) -> (i64, i64) {
        let (taken_ms, manifest) = &self.snapshots[0];
        (manifest.shards[shard as usize].0.revision, *taken_ms)
    }

    pub(crate) fn end(&self, shard: u32) -> i64 {
        let saved = self
            .snapshots
            .iter()
            .map(|(_, manifest)| &manifest.shards[shard as usize].0);
        let known = saved.chain(self.catalog.head(self.timeline, shard));
        self.catalog
            .end(self.timeline, shard, known)
            .expect("it has a snapshot")
    }

    /// Returns a revision that is followed by all those of this time and later, and by few others.
    pub(crate) fn revision_before(&self, shard: u32, time_ms: i64) -> i64 {
        let spans = self.catalog.spans(self.timeline, shard);
        let earlier = spans
            .filter(|span| span.seen_ms < time_ms)
            .map(|span| span.last);
        earlier.fold(self.begin(shard).0, i64::max)
    }

    /// Fails if the state of this revision lies outside the timeline.
    pub(crate) fn require(&self, shard: u32, revision: i64) -> Outcome {
        match (self.begin(shard).0..=self.end(shard)).contains(&revision) {
            true => Ok(()),
            false => Err(self.outside(shard, Goal::Revision(revision))),
        }
    }

    /// Calls `each` for the changes of the wanted keys after `start`, up to the goal or the end of the timeline. It also
    /// gets the time of each.
    pub(crate) fn changes(
        &self,
        shard: u32,
        start: i64,
        goal: Goal,
        is_wanted: KeyFilter<'_>,
        each: &mut dyn FnMut(&KeyValue, i64) -> Outcome,
    ) -> Outcome {
        let mut position = Position {
            shard,
            revision: start,
            ..Position::default()
        };
        let mut visit = |revision: &Revision| {
            let mut changes = revision
                .changes
                .iter()
                .filter(|change| is_wanted(&change.key));
            changes.try_for_each(|change| each(change, revision.seen_ms))
        };
        let is_reached = self.replay(goal, &mut position, is_wanted, &mut visit)?;
        match is_reached && goal != Goal::Newest || position.revision >= self.end(shard) {
            true => Ok(()),
            false => Err(Failure::error(format!(
                "{} lacks the changes after revision {}: `kontiki restore --verify` shows what is missing",
                self.title(),
                position.revision
            ))),
        }
    }

    /// Calls `each` for changes of the wanted keys, in their order. The last change of each key gives its state at the goal.
    /// Returns the revision of that state.
    pub(crate) fn state(
        &self,
        shard: u32,
        goal: Goal,
        is_wanted: KeyFilter<'_>,
        each: &mut dyn FnMut(&KeyValue) -> Outcome,
    ) -> Outcome<i64> {
        let mut position = self.load_snapshot(shard, goal, is_wanted, each)?;
        // Any revision may be the last one before a time.
        let needs = |key: &[u8]| matches!(goal, Goal::Time(_)) || is_wanted(key);
        let is_reached = self.replay(goal, &mut position, &needs, &mut |revision| {
            let mut changes = revision
                .changes
                .iter()
                .filter(|change| is_wanted(&change.key));
            changes.try_for_each(&mut *each)
        })?;
        match goal {
            _ if !is_reached => Err(self.outside(shard, goal)),
            Goal::Time(time_ms)
                if time_ms > position.current_ms.saturating_add(UNCERTAINTY_MS_MAX) =>
            {
                Err(Failure::error(format!(
                    "the backup process was behind at that time, so the point may lack the writes since {}. Pass \
                     --to-revision {} for that point, or choose a later one",
                    time_text(position.current_ms),
                    position.revision
                )))
            }
            _ => Ok(position.revision),
        }
    }

    /// Reads the last snapshot before the goal that is not damaged. Returns its end.
    fn load_snapshot(
        &self,
        shard: u32,
        goal: Goal,
        is_wanted: KeyFilter<'_>,
        each: &mut dyn FnMut(&KeyValue) -> Outcome,
    ) -> Outcome<Position> {
        let mut failure = self.outside(shard, goal);
        for (taken_ms, manifest) in self.snapshots.iter().rev() {
            let end = &manifest.shards[shard as usize].0;
            match goal {
                Goal::Revision(revision) if end.revision > revision => continue,
                Goal::Time(time_ms) if *taken_ms > time_ms => continue,
                _ => progress::update(format!("reading the snapshot of {}", time_text(*taken_ms))),
            }
            let parts = manifest.parts(self.timeline, *taken_ms, shard);
            let file = match self.archive.download(&parts, &std::env::temp_dir()) {
                Err(fault) if !fault.is_transient() => {
                    warn_of_snapshot(&fault);
                    failure = Failure::error(PointError::NoSnapshot(self.timeline));
                    continue;
                }
                file => file.map_err(Failure::error)?,
            };
            let (snapshot, mut outcome) = (open_snapshot(&file).map_err(Failure::error)?, Ok(()));
            let read = read_records(&snapshot, &mut |at, record| {
                if outcome.is_ok() && is_wanted(record.key) {
                    outcome = each(&KeyValue {
                        key: Bytes::copy_from_slice(record.key),
                        create_revision: record.create,
                        mod_revision: at.revision.main,
                        version: if at.is_tombstone { 0 } else { record.version },
                        value: Bytes::copy_from_slice(record.value),
                        lease: record.lease.0,
                    });
                }
            });
            read.map_err(|error| Failure::error(ArchiveError::from(error)))?;
            return outcome.map(|()| Position {
                seen_ms: *taken_ms,
                ..end.clone()
            });
        }
        Err(failure)
    }

    /// Returns false if the timeline ends before the goal.
    fn replay(
        &self,
        goal: Goal,
        position: &mut Position,
        is_wanted: KeyFilter<'_>,
        each: &mut dyn FnMut(&Revision) -> Outcome,
    ) -> Outcome<bool> {
        let replay = Replay {
            archive: &self.archive,
            catalog: &self.catalog,
            timeline: self.timeline,
        };
        let last = match goal {
            Goal::Revision(revision) => revision,
            _ => self.end(position.shard),
        };
        let mut visitor = Visitor {
            each,
            outcome: Ok(()),
            excerpt: Excerpt { is_wanted, last },
        };
        let replayed = replay.run(goal, &mut visitor, position);
        visitor.outcome?;
        replayed.map_err(|fault| Failure::error(PointError::Replay(fault)))
    }

    fn outside(&self, shard: u32, goal: Goal) -> Failure {
        let point = match goal {
            Goal::Revision(revision) => format!("revision {revision}"),
            _ => "that time".to_owned(),
        };
        Failure::error(format!(
            "{} lacks the state at {point}: it has revisions {} to {}. `kontiki restore --list` shows all points",
            self.title(),
            self.begin(shard).0,
            self.end(shard)
        ))
    }
}

impl Target for Visitor<'_> {
    fn excerpt(&self) -> Option<Excerpt<'_>> {
        Some(self.excerpt)
    }

    fn begin(&mut self, segment: &Segment) {
        let first = segment.revisions.first().map_or(0, |first| first.number);
        progress::update(format!("reading revision {first} of {}", self.excerpt.last));
    }

    fn apply(&mut self, revision: &Revision) -> bool {
        self.outcome = (self.each)(revision);
        self.outcome.is_ok()
    }
}
