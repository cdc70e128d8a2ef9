//! `kontiki restore` of an archive: chooses a point, and saves it as a directory like that of `kontiki backup`.

use std::collections::BTreeSet;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use kontiki_datadir::checkpoint::PacedFile;
use kontiki_datadir::directory::DirectoryError;
use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_datadir::private;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::revision::FIRST_MAIN;
use kontiki_etcd::backup::import::ImportError;
use kontiki_etcd::backup::v2;
use kontiki_node::server::{self, RestoreCommand, RestoreError, SavedShard};

use super::listing::{self, intact_snapshots, ranges};
use super::newest::Newest;
use super::replay::{Goal, Replay};
use super::staging::Staging;
use super::state::{Buckets, State};
use super::users::{Base, Doubt, Times, has_auth};
use super::{
    Archive, ArchiveError, BucketFlags, Catalog, Manifest, TreeMark, TreeStep, file_error,
    open_snapshot, revisions_text, with_retries,
};
use crate::changes::snapshot::{V2_INDEX_FIRST, v2_index};
use crate::changes::{Position, numbers_text, time_text};
use crate::terminal::output::{WriteOut, print_error, say};
use crate::terminal::progress;

/// Period of writes that a point may lack. Above it, a restore fails.
pub(super) const UNCERTAINTY_MS_MAX: i64 = 2_000;
/// Lag of the v2 tree behind the keys that no pause between two trees explains, with the usual intervals.
const TREE_LAG_MS_MAX: i64 = 60_000;
const HEADING: &str = "Archive of `kontiki backup --follow`";

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("listing").args(["list", "verify"]).multiple(true))]
pub(crate) struct PointFlags {
    /// Restore this revision; with shards, one revision for each, comma-separated
    #[arg(long, value_name = "REVISION", value_delimiter = ',', help_heading = HEADING)]
    to_revision: Vec<i64>,
    /// Restore the state at this time, such as 2027-01-31T14:05:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "to_revision", help_heading = HEADING)]
    to_time: Option<i64>,
    /// Timeline of the point, if the archive has several
    #[arg(long, value_name = "ID", help_heading = HEADING)]
    timeline: Option<i64>,
    /// Save the point as snapshots in this new directory, and create no data directory
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["data_dir", "bump_revision"], help_heading = HEADING)]
    save: Option<PathBuf>,
    /// Restore a point whose users and roles are unknown, with those of the snapshot before it, unless the next snapshot turns authentication on
    #[arg(long, help_heading = HEADING)]
    accept_earlier_users: bool,
    /// Only list the revisions and times that can be restored; exit 1 if objects are missing
    #[arg(long, conflicts_with_all = ["to_revision", "to_time", "timeline", "save"], help_heading = HEADING)]
    list: bool,
    /// Like --list, and also read and replay every object; exit 1 on any fault
    #[arg(long, conflicts_with_all = ["to_revision", "to_time", "timeline", "save"], help_heading = HEADING)]
    verify: bool,
    /// Format of --list and --verify
    #[arg(short, long, value_name = "FORMAT", default_value = "simple", requires = "listing", help_heading = HEADING)]
    write_out: WriteOut,
    #[command(flatten)]
    bucket: BucketFlags,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PointError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{0}. `kontiki restore --verify` lists the points that can still be restored")]
    Replay(ArchiveError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{} has no snapshot of `kontiki backup --follow`: check the directory or the prefix", .0.display())]
    Empty(PathBuf),
    #[error(
        "the archive does not have this point: `kontiki restore --list` shows the points that it has"
    )]
    NoPoint,
    #[error(
        "the archive does not have this point: shard {shard} of timeline {timeline} ends with revision {revision}, at {}",
        time_text(*time_ms)
    )]
    Beyond {
        timeline: i64,
        shard: u32,
        revision: i64,
        time_ms: i64,
    },
    #[error(
        "the newest timeline {newest} has a lower revision than timeline {higher}, so the cluster was restored to an earlier \
         point, or replaced by an empty one: choose one with --timeline. `kontiki restore --list` shows them"
    )]
    LowerTimeline { newest: i64, higher: i64 },
    #[error(
        "the timelines {0} all qualify: choose one with --timeline. `kontiki restore --list` shows them"
    )]
    Ambiguous(String),
    #[error(
        "the cluster has {0} shards, each with its own revisions: pass one revision for each, or use --to-time"
    )]
    ShardCount(usize),
    #[error("{} exists: choose a new directory, or remove it unless another restore is running", .0.display())]
    Exists(PathBuf),
    #[error(
        "timeline {0} has no usable snapshot for this point. `kontiki restore --verify` lists the points that can still \
         be restored; choose another timeline with --timeline"
    )]
    NoSnapshot(i64),
    #[error(
        "the newest point may lack changes: {doubt}. To restore it all the same, pass --timeline {timeline} --to-revision {revisions}"
    )]
    Unproved {
        doubt: Box<ArchiveError>,
        timeline: i64,
        revisions: String,
    },
    #[error(
        "the backup process was behind at that time, so {part} may lack the writes since {}. Pass --timeline {timeline} \
         {advice}",
        time_text(*since_ms)
    )]
    Behind {
        part: String,
        since_ms: i64,
        timeline: i64,
        advice: String,
    },
    #[error(
        "the users of this point are unknown: {doubt}. Choose another point, or pass --accept-earlier-users for those of \
         {}{}",
        time_text(*taken_ms),
        if *has_auth { "" } else { ", with authentication off" }
    )]
    UnknownUsers {
        doubt: Doubt,
        taken_ms: i64,
        has_auth: bool,
    },
    #[error("the archive has {0} faults")]
    Faults(usize),
}

/// Shards of a point, as they were saved.
#[derive(Default)]
struct Saved {
    shards: Vec<SavedShard>,
    ends: Vec<Position>,
    users_checked_ms: i64,
}

impl PointFlags {
    /// Returns whether the flags, or the source itself, call for an archive.
    pub(crate) fn apply_to(&self, source: &Path) -> bool {
        let has_objects = || {
            let archive = Archive::new(source, &self.bucket);
            let catalog = archive.and_then(|archive| Catalog::list(&archive));
            catalog.is_ok_and(|catalog| !catalog.names.is_empty())
        };
        self.list
            || self.verify
            || !self.to_revision.is_empty()
            || self.to_time.or(self.timeline).is_some()
            || self.save.is_some()
            || source.to_string_lossy().contains("://")
            || has_objects()
    }

    /// Returns a line about the result.
    pub(crate) fn run(&self, command: &RestoreCommand) -> Result<String, PointError> {
        if command.shard.is_some() {
            let path = command.file.clone();
            return Err(RestoreError::ShardOfBackup { path }.into());
        }
        let archive = Archive::new(&command.file, &self.bucket)?;
        let catalog = with_retries(|| Catalog::load(&archive))?;
        if catalog.snapshots().is_empty() {
            return Err(PointError::Empty(command.file.clone()));
        }
        if self.list || self.verify {
            return match listing::print(&archive, catalog, self.verify, self.write_out)? {
                0 => Ok(String::new()),
                count => Err(PointError::Faults(count)),
            };
        }
        let (timeline, snapshots) = self.choose_timeline(&archive, &catalog)?;
        let replay = Replay {
            archive: &archive,
            catalog: &catalog,
            timeline,
        };
        let staging = Staging::create(self.save.as_ref().unwrap_or(&command.data_dir))?;
        let file = staging.path.clone();
        progress::show_io("replaying", || self.save_point(&replay, &snapshots, &file))?;
        let Some(directory) = &self.save else {
            let command = command.clone();
            return Ok(crate::backup::restore::restore(&RestoreCommand {
                file,
                ..command
            })?);
        };
        progress::show_io("reading back", || server::check_backup(&file))?;
        staging.publish()?;
        Ok(format!("saved the point at {}\n", directory.display()))
    }

    /// Returns the timeline of the point, and those of its snapshots that are not later than the point.
    fn choose_timeline(
        &self,
        archive: &Archive,
        catalog: &Catalog,
    ) -> Result<(i64, Vec<(i64, Manifest)>), PointError> {
        let is_early = |taken_ms: i64| self.to_time.is_none_or(|time_ms| taken_ms <= time_ms);
        let early = catalog
            .snapshots()
            .into_iter()
            .filter(|one| is_early(one.1));
        let mut timelines: BTreeSet<i64> = early.map(|(timeline, _)| timeline).collect();
        timelines.retain(|timeline| self.timeline.is_none_or(|chosen| chosen == *timeline));
        if self.to_revision.is_empty() {
            if self.to_time.is_none() {
                check_newest_is_highest(catalog, &timelines)?;
            }
            let cluster = |timeline: &i64| catalog.head(*timeline, 0).map(|head| head.cluster);
            let is_mixed = BTreeSet::from_iter(timelines.iter().map(cluster)).len() > 1;
            if is_mixed || self.to_time.is_none() && timelines.len() > 1 {
                warn_of_timelines(catalog, &timelines);
            }
            timelines = timelines.pop_last().into_iter().collect();
        }
        let (mut candidates, mut shard_counts) = (Vec::new(), Vec::new());
        for timeline in timelines {
            let mut faults = Vec::new();
            let mut snapshots = intact_snapshots(archive, catalog, timeline, &mut faults)?;
            faults.iter().for_each(warn_of_snapshot);
            shard_counts.extend(snapshots.first().map(|first| first.1.shards.len()));
            let mut reaches = (0..).zip(&self.to_revision).map(|(shard, revision)| {
                let mut gaps = Vec::new();
                let ranges = ranges(catalog, timeline, shard, &snapshots, &mut gaps);
                !gaps.is_empty() || ranges.iter().any(|range| *revision <= range.revisions.1)
            });
            let reaches = reaches.all(|reaches| reaches);
            snapshots.retain(|(taken_ms, manifest)| is_early(*taken_ms) && self.follows(manifest));
            // A damaged timeline still counts, so that its neighbour is not taken for it.
            if reaches && !snapshots.is_empty() || !faults.is_empty() {
                candidates.push((timeline, snapshots));
            }
        }
        let count = self.to_revision.len();
        match (candidates.len(), shard_counts.last()) {
            (0, Some(&shards)) if count > 0 && !shard_counts.contains(&count) => {
                Err(PointError::ShardCount(shards))
            }
            (0 | 1, _) => candidates.pop().ok_or(PointError::NoPoint),
            _ => {
                let ids = candidates.iter().map(|(timeline, _)| *timeline);
                Err(PointError::Ambiguous(numbers_text(ids)))
            }
        }
    }

    /// Returns whether the wanted revisions, if any, are not before a snapshot.
    fn follows(&self, manifest: &Manifest) -> bool {
        let mut pairs = manifest.positions().zip(&self.to_revision);
        self.to_revision.is_empty()
            || self.to_revision.len() == manifest.shards.len()
                && pairs.all(|(position, wanted)| position.revision <= *wanted)
    }

    /// Starts from the newest of `snapshots` that is not damaged.
    fn save_point(
        &self,
        replay: &Replay<'_>,
        snapshots: &[(i64, Manifest)],
        directory: &Path,
    ) -> Result<(), PointError> {
        for (taken_ms, manifest) in snapshots.iter().rev() {
            let download = |position: &Position| {
                let parts = manifest.parts(replay.timeline, *taken_ms, position.shard);
                replay.archive.download(&parts, directory)
            };
            let files = manifest.positions().map(download);
            let files = match files.collect::<Result<Vec<_>, _>>() {
                Err(fault) if !fault.is_transient() => {
                    warn_of_snapshot(&fault);
                    continue;
                }
                files => files?,
            };
            let base = Base {
                replay,
                taken_ms: *taken_ms,
                manifest,
            };
            return self.save_from(&base, &files, directory);
        }
        Err(PointError::NoSnapshot(replay.timeline))
    }

    fn save_from(
        &self,
        base: &Base<'_>,
        files: &[PacedFile],
        directory: &Path,
    ) -> Result<(), PointError> {
        let newest = self.newest(base)?;
        let known = newest.as_ref().filter(|_| !self.accept_earlier_users);
        let until_ms = known.and_then(Newest::until_ms);
        let until_ms = until_ms.unwrap_or_else(|| self.until_ms(base.replay));
        let tree = self.tree(base, &files[0], until_ms);
        let (tree, stale_since_ms) = tree.map_err(PointError::Replay)?;
        let goal = |shard: u32| match known {
            Some(known) => Goal::Revision(known.ends[shard as usize].revision),
            None => self.goal(shard),
        };
        let save = |users: Buckets| {
            let mut replaced = vec![users; files.len()];
            replaced[0].extend(tree.clone());
            save_shards(base, files, goal, replaced, directory)
        };
        let users = newest
            .as_ref()
            .map_or(Ok(Buckets::new()), Newest::buckets)?;
        let mut users_time = match users.is_empty() {
            true => time_text(base.taken_ms),
            false => "their last stored change".to_owned(),
        };
        let mut saved = save(users)?;
        self.check_point(base, &saved.ends, stale_since_ms)?;
        if let Some(note) = known.and_then(Newest::note) {
            warn(&note);
        }
        if newest.is_none()
            && let Some(doubt) = base.doubt(&self.times(base.replay, &saved))?
        {
            let has_auth = has_auth(&files[0])?;
            // Later users may have permissions that nobody had at this point, unless all keys were open before.
            if !has_auth && let Some((taken_ms, users)) = base.next_with_auth(directory)? {
                (saved, users_time) = (save(users)?, time_text(taken_ms));
            } else if !self.accept_earlier_users {
                return Err(PointError::UnknownUsers {
                    doubt,
                    taken_ms: base.taken_ms,
                    has_auth,
                });
            }
        }
        let (shards, history) = (saved.shards, base.manifest.history());
        server::Manifest { shards, history }.store(directory)?;
        say!(
            "the point is revision {} of timeline {}; users and roles are those of {users_time}",
            revisions_text(&saved.ends),
            base.replay.timeline,
        );
        Ok(())
    }

    /// Returns the newest point with known users, if the flags name no other point.
    fn newest<'a>(&self, base: &Base<'a>) -> Result<Option<Newest<'a>>, ArchiveError> {
        if self.to_time.is_some() {
            return Ok(None);
        }
        let Some(newest) = base.newest()? else {
            return Ok(None);
        };
        let is_named = self.to_revision == newest.revisions();
        if !is_named && !self.to_revision.is_empty() {
            return Ok(None);
        }
        if !self.accept_earlier_users && (!is_named || newest.is_unsafe()) {
            newest.check(base.replay.timeline)?;
        }
        Ok(Some(newest))
    }

    /// Returns the bucket of the point's v2 tree, unless the snapshot of the `root` shard has that tree. Also
    /// returns the time since which the tree may lack writes, if that is long before the point.
    fn tree(
        &self,
        base: &Base<'_>,
        root: &PacedFile,
        until_ms: i64,
    ) -> Result<(Buckets, Option<i64>), ArchiveError> {
        let replay = base.replay;
        let saved = TreeMark {
            index: v2_index(&open_snapshot(root)?).map_err(ImportError::from)?,
            current_ms: base.taken_ms,
        };
        let later = replay.catalog.trees(replay.timeline, saved.index);
        let step = later.take_while(|step| step.seen_ms <= until_ms).last();
        let tree = step.map_or(saved, TreeStep::mark);
        let mut stale_since_ms = None;
        if until_ms > tree.current_ms {
            let current_ms = replay.catalog.tree_until_ms(replay.timeline, tree)?;
            let head = replay.catalog.head(replay.timeline, 0);
            let end_ms = until_ms.min(head.map_or(0, |head| head.current_ms));
            let is_behind = end_ms > current_ms.saturating_add(TREE_LAG_MS_MAX);
            if tree.index > V2_INDEX_FIRST && (is_behind || self.is_uncertain(current_ms)) {
                stale_since_ms = Some(current_ms);
            }
        }
        let Some(step) = step else {
            return Ok((Buckets::new(), stale_since_ms));
        };
        let tree = with_retries(|| replay.archive.read_tree(replay.timeline, step))?;
        let keys = (0_u64..).map(|number| v2::row_key(number).to_vec());
        let bucket = (v2::BUCKET, keys.zip(tree.rows).collect());
        Ok(([bucket].into(), stale_since_ms))
    }

    /// Fails if a point may lack writes: the newest point, or the one at a time.
    fn check_point(
        &self,
        base: &Base<'_>,
        ends: &[Position],
        tree_since_ms: Option<i64>,
    ) -> Result<(), PointError> {
        let replay = base.replay;
        if self.goal(0) == Goal::Newest
            && let Some(doubt) = doubt_of_newest(replay, base.taken_ms, base.manifest)
        {
            return Err(PointError::Unproved {
                doubt: Box::new(doubt),
                timeline: replay.timeline,
                revisions: revisions_text(ends),
            });
        }
        let shard = ends.iter().find(|end| self.is_uncertain(end.current_ms));
        let shard = shard.map(|end| (format!("shard {}", end.shard), end.current_ms));
        // Revisions name no state of the v2 tree.
        let tree = tree_since_ms.filter(|_| self.to_revision.is_empty());
        if let Some((part, since_ms)) = shard.or(tree.map(|ms| ("the v2 tree".to_owned(), ms))) {
            // A revision would bring the last tree before the next one, which may be much later than the time.
            let revisions = revisions_text(ends);
            let advice = match tree.filter(|_| self.to_time.is_some()) {
                Some(tree_ms) => format!(
                    "--to-time {} for that point, or --to-revision {revisions} for the wanted keys with the v2 tree of \
                     another time",
                    time_text(tree_ms.min(since_ms))
                ),
                None => format!("--to-revision {revisions} for that point, or choose a later one"),
            };
            return Err(PointError::Behind {
                part,
                since_ms,
                timeline: replay.timeline,
                advice,
            });
        }
        if let Some(since) = tree_since_ms.map(time_text) {
            warn(&format!("the v2 tree may lack the writes since {since}"));
        }
        if let Some(fault) = replay.catalog.index_fault() {
            warn(&format!("{fault}, so lost snapshots cannot be detected"));
        }
        Ok(())
    }

    /// Returns whether the wanted time, if any, is long after `current_ms`.
    fn is_uncertain(&self, current_ms: i64) -> bool {
        self.to_time > Some(current_ms.saturating_add(UNCERTAINTY_MS_MAX))
    }

    fn goal(&self, shard: u32) -> Goal {
        match (self.to_revision.get(shard as usize), self.to_time) {
            (Some(revision), _) => Goal::Revision(*revision),
            (None, Some(time_ms)) => Goal::Time(time_ms),
            (None, None) => Goal::Newest,
        }
    }

    /// Returns the last time at which the source may have been at the point. A revision lasts until the next one.
    fn until_ms(&self, replay: &Replay<'_>) -> i64 {
        let next = |(shard, revision): (u32, &i64)| {
            let mut spans = replay.catalog.spans(replay.timeline, shard);
            Some(spans.find(|span| span.last > *revision)?.seen_ms)
        };
        let next_ms = (0..).zip(&self.to_revision).filter_map(next).min();
        self.to_time.or(next_ms).unwrap_or(i64::MAX)
    }

    fn times(&self, replay: &Replay<'_>, saved: &Saved) -> Times {
        let end_ms = |end: &Position| match self.goal(end.shard) {
            Goal::Revision(_) => end.seen_ms,
            Goal::Time(time_ms) => time_ms,
            // The last check before the loss of a cluster fails. That matters only if writes have followed the one before.
            Goal::Newest => end.seen_ms.max(end.current_ms - UNCERTAINTY_MS_MAX),
        };
        let reached_ms = saved.ends.iter().map(end_ms).max().unwrap_or_default();
        Times {
            reached_ms,
            until_ms: self.until_ms(replay).max(reached_ms),
            checked_ms: saved.users_checked_ms,
        }
    }
}

/// Replays and writes each shard, with the buckets that `replaced` has for it.
fn save_shards(
    base: &Base<'_>,
    files: &[PacedFile],
    goal: impl Fn(u32) -> Goal,
    replaced: Vec<Buckets>,
    directory: &Path,
) -> Result<Saved, PointError> {
    let (replay, mut replaced, mut saved) = (base.replay, replaced.into_iter(), Saved::default());
    for (start, file) in base.manifest.positions().zip(files) {
        let snapshot = open_snapshot(file)?;
        let mut state = State::load(&snapshot).map_err(ArchiveError::from)?;
        state.replaced = replaced.next().unwrap_or_default();
        let mut end = Position {
            seen_ms: base.taken_ms,
            ..start.clone()
        };
        let is_reached = replay.run(goal(end.shard), &mut state, &mut end);
        if !is_reached.map_err(PointError::Replay)? {
            return Err(PointError::Beyond {
                timeline: replay.timeline,
                shard: end.shard,
                revision: end.revision,
                time_ms: end.current_ms.max(end.seen_ms),
            });
        }
        let path = server::Manifest::snapshot_path(directory, ShardId(end.shard));
        let write = || -> io::Result<String> {
            let file = private::create(&path)?;
            let mut out = BufWriter::new(PacedWriter::new(&file));
            let sha256 = state.write(&snapshot, end.revision, &mut out)?;
            out.into_inner()?;
            file.sync_all()?;
            Ok(sha256)
        };
        saved.shards.push(SavedShard {
            sha256: write().map_err(file_error(&path))?,
            prefix: end.prefix.clone(),
        });
        saved.users_checked_ms = saved.users_checked_ms.max(state.users_checked_ms);
        saved.ends.push(end);
    }
    Ok(saved)
}

/// Returns the reason why the end of a timeline, reached from a snapshot, may not be the newest state that was stored.
fn doubt_of_newest(
    replay: &Replay<'_>,
    taken_ms: i64,
    manifest: &Manifest,
) -> Option<ArchiveError> {
    let (catalog, timeline) = (replay.catalog, replay.timeline);
    let mut shards = manifest.positions();
    let head = shards.find_map(|position| catalog.head_fault(timeline, position.shard));
    // Without a record of the changes, a later snapshot may have had other users.
    let mut snapshots = catalog.snapshots().into_iter();
    let skipped = snapshots.rfind(|later| later.0 == timeline && later.1 > taken_ms);
    let skipped = skipped.filter(|_| manifest.users.is_none());
    head.or(catalog.index_fault())
        .or(skipped.map(|(_, taken_ms)| ArchiveError::Unusable(taken_ms)))
}

/// Fails if a shard or the v2 tree has a higher revision in an earlier timeline than in the newest.
fn check_newest_is_highest(catalog: &Catalog, timelines: &BTreeSet<i64>) -> Result<(), PointError> {
    // A head counts, because it proves revisions whose segments are lost.
    let end = |timeline, shard| catalog.end(timeline, shard, catalog.head(timeline, shard));
    let tree = |timeline| {
        let mark = catalog.tree_marks.get(&timeline);
        mark.map_or(0, |mark| mark.index).max(V2_INDEX_FIRST)
    };
    // A newest timeline without any end is damaged, and the restore says so.
    let Some(&newest) = timelines.last().filter(|newest| end(**newest, 0).is_some()) else {
        return Ok(());
    };
    let is_higher = |old: i64| {
        let mut ends = (0..).map_while(|shard| Some((end(old, shard)?, end(newest, shard))));
        tree(old) > tree(newest) || ends.any(|(old, new)| old > new.unwrap_or(FIRST_MAIN))
    };
    match timelines.iter().copied().rfind(|old| is_higher(*old)) {
        Some(higher) => Err(PointError::LowerTimeline { newest, higher }),
        None => Ok(()),
    }
}

/// Names the cluster of the newest timeline, and the timelines of other clusters.
fn warn_of_timelines(catalog: &Catalog, timelines: &BTreeSet<i64>) {
    let cluster = |timeline: &i64| match catalog.head(*timeline, 0) {
        Some(head) => format!("the cluster {:x}", head.cluster),
        None => "an unknown cluster".to_owned(),
    };
    let taken = timelines.last().map(cluster).unwrap_or_default();
    let others = timelines.iter().filter(|id| cluster(id) != taken);
    let others = others.map(|id| format!("Timeline {id} belongs to {}. ", cluster(id)));
    warn(&format!(
        "the archive has the timelines {}: using the newest, of {taken}. {}Choose another with --timeline",
        numbers_text(timelines.iter().copied()),
        String::from_iter(others)
    ));
}

pub(super) fn warn_of_snapshot(fault: &ArchiveError) {
    warn(&format!("{fault}; its snapshot is not used"));
}

fn warn(text: &str) {
    print_error(format!("Warning: {text}"));
}

pub(crate) fn parse_time(text: &str) -> Result<i64, &'static str> {
    time_ms(text.trim()).ok_or(
        "write a date, a time and its zone, such as 2027-01-31T14:05:00Z or \"2027-01-31 15:05:00 +0100\", or Unix seconds",
    )
}

fn time_ms(text: &str) -> Option<i64> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (seconds, fraction) = number.split_once('.').unwrap_or((number, ""));
    // Other lengths may be a date, a revision or milliseconds.
    if seconds.len() == 10
        && seconds
            .chars()
            .chain(fraction.chars())
            .all(|digit| digit.is_ascii_digit())
    {
        return format!("{seconds}{fraction:0<3.3}").parse().ok();
    }
    let text = text.to_ascii_uppercase();
    let is_offset = |word: &str| word.starts_with(['+', '-']);
    let is_name = |word: &str| word.len() > 2 && word.chars().all(char::is_alphabetic);
    let words = Vec::from_iter(text.split_whitespace());
    let (local, zone) = match words[..] {
        // Go prints both. A name alone, such as CST, is ambiguous.
        [ref local @ .., offset, name] if is_offset(offset) && is_name(name) => (local, offset),
        [ref local @ .., offset] if is_offset(offset) => (local, offset),
        [ref local @ .., "UTC" | "GMT" | "Z"] => (local, "Z"),
        ref all => (all, ""),
    };
    let time = (local.join(" ") + zone).parse().ok();
    time.map(jiff::Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    /// Goal: times are accepted as systemd, git, Go and `date +%s` print them, unless they are ambiguous.
    #[test]
    fn parses_unambiguous_times() {
        for text in [
            "2026-12-28T20:22:23Z",
            "2026-12-28 20:22:23 UTC",
            "2026-12-28T20:22:23 gmt",
            "2026-12-28 12:22:23 -0800",
            "2026-12-28 21:22:23 +01:00",
            "2026-12-28 12:22:23.0001 -0800 PST",
            "1798489343",
            "@1798489343.000999",
        ] {
            assert_eq!(parse_time(text), Ok(1_798_489_343_000), "{text}");
        }
        assert_eq!(parse_time("1798489343.5"), Ok(1_798_489_343_500));
        for text in [
            "2026-12-28 20:22:23",
            "2026-12-28 20:22:23 CST",
            "2026-12-28 08:22:23 -0800 PM",
            "2026-12-28 UTC",
            "20261228",
            "1798489343000",
            "",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
