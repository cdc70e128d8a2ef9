//! `kontiki restore` of an archive: chooses a point, and saves it as a directory like that of `kontiki backup`.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use kontiki_engine::base::ShardId;
use kontiki_etcd::backup::bbolt;
use kontiki_etcd::backup::import::ImportError;
use kontiki_node::datadir::checkpoint::PacedFile;
use kontiki_node::datadir::directory::{DirectoryError, sync_directory};
use kontiki_node::server::{self, RestoreCommand, RestoreError, SavedShard};

use super::listing::{self, intact_snapshots, ranges};
use super::replay::{Goal, Replay};
use super::state::State;
use super::store::{private_file, scratch_file};
use super::{Archive, ArchiveError, BucketFlags, Catalog, Manifest, file_error, with_retries};
use crate::changes::{Position, numbers_text, time_text};
use crate::output::say;
use crate::progress;

/// Uncertainty of a point in time above which the user is warned.
const UNCERTAINTY_MS_MAX: i64 = 2_000;
const HEADING: &str = "Archive of `kontiki backup --follow`";

#[derive(clap::Args)]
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
    /// Only list the revisions and times that can be restored; exit 1 if objects are missing
    #[arg(long, conflicts_with_all = ["to_revision", "to_time", "timeline", "save"], help_heading = HEADING)]
    list: bool,
    /// Like --list, and also check every object; exit 1 if one is damaged
    #[arg(long, conflicts_with_all = ["to_revision", "to_time", "timeline", "save"], help_heading = HEADING)]
    verify: bool,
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
        "the timelines {0} all qualify: choose one with --timeline. `kontiki restore --list` shows them"
    )]
    Ambiguous(String),
    #[error(
        "the cluster has {0} shards, each with its own revisions: pass one revision for each, or use --to-time"
    )]
    ShardCount(usize),
    #[error("{} exists: choose a new directory, or remove it unless another restore is running", .0.display())]
    Exists(PathBuf),
    #[error("the archive has {0} faults")]
    Faults(usize),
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
        let archive = Archive::new(&command.file, &self.bucket)?;
        let catalog = with_retries(|| Catalog::load(&archive))?;
        if catalog.snapshots().is_empty() {
            return Err(PointError::Empty(command.file.clone()));
        }
        if self.list || self.verify {
            return match listing::print(&archive, catalog, self.verify)? {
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
        let part = self.create_part(command)?;
        let saved = progress::show_io("replaying", || self.save_point(&replay, &snapshots, &part));
        let result = saved.and_then(|()| self.finish(command, &part));
        // Ignore errors: the directory may have been renamed.
        drop(fs::remove_dir_all(&part));
        result
    }

    /// Creates the directory for the snapshots, beside the one that the user has named.
    fn create_part(&self, command: &RestoreCommand) -> Result<PathBuf, PointError> {
        let goal = self.save.as_ref().unwrap_or(&command.data_dir);
        if goal
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_some())
        {
            return Err(RestoreError::NotEmpty { path: goal.clone() }.into());
        }
        let goal = std::path::absolute(goal).map_err(file_error(goal))?;
        let part = goal.with_added_extension("point");
        if part.exists() {
            return Err(PointError::Exists(part));
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&part);
        made.map_err(file_error(&part))?;
        Ok(part)
    }

    fn finish(&self, command: &RestoreCommand, part: &Path) -> Result<String, PointError> {
        let Some(directory) = &self.save else {
            let command = RestoreCommand {
                file: part.to_owned(),
                ..command.clone()
            };
            return Ok(crate::restore::restore(&command)?);
        };
        fs::rename(part, directory).map_err(file_error(directory))?;
        sync_directory(&part.with_file_name("."))?;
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
            if self.to_time.is_none() && timelines.len() > 1 {
                warn(&format!(
                    "the archive has the timelines {}: using the newest. Choose another with --timeline",
                    numbers_text(timelines.iter().copied())
                ));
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
            let files = match download(replay, *taken_ms, manifest, directory) {
                Err(fault) if !fault.is_transient() => {
                    warn_of_snapshot(&fault);
                    continue;
                }
                files => files?,
            };
            let (mut shards, mut revisions) = (Vec::new(), Vec::new());
            for (position, file) in manifest.positions().zip(&files) {
                let mut position = Position {
                    seen_ms: *taken_ms,
                    ..position.clone()
                };
                shards.push(self.save_shard(replay, &mut position, file, directory)?);
                revisions.push(position.revision);
            }
            server::Manifest { shards }.store(directory)?;
            say!(
                "the point is revision {} of timeline {}; users and roles are those of {}",
                numbers_text(revisions.into_iter()),
                replay.timeline,
                time_text(*taken_ms)
            );
            return Ok(());
        }
        Err(PointError::NoPoint)
    }

    fn save_shard(
        &self,
        replay: &Replay<'_>,
        position: &mut Position,
        file: &PacedFile,
        directory: &Path,
    ) -> Result<SavedShard, PointError> {
        let shard = position.shard;
        let path = server::Manifest::snapshot_path(directory, ShardId(shard));
        let size_bytes = file.0.metadata().map_err(file_error(directory))?.len();
        let base = bbolt::File::open(file, size_bytes).map_err(ImportError::from);
        let base = base.map_err(ArchiveError::from)?;
        let mut state = State::load(&base).map_err(ArchiveError::from)?;
        let goal = match (self.to_revision.get(shard as usize), self.to_time) {
            (Some(revision), _) => Goal::Revision(*revision),
            (None, Some(time_ms)) => Goal::Time(time_ms),
            (None, None) => Goal::Newest,
        };
        if !replay
            .run(goal, &mut state, position)
            .map_err(PointError::Replay)?
        {
            return Err(PointError::Beyond {
                timeline: replay.timeline,
                shard,
                revision: position.revision,
                time_ms: position.current_ms.max(position.seen_ms),
            });
        }
        if goal == Goal::Newest && replay.catalog.head(replay.timeline, shard).is_none() {
            warn(&format!(
                "the head of shard {shard} is missing or damaged, so segments after revision {} may be lost. Check \
                 that this is the revision that you expect",
                position.revision
            ));
        }
        if let Goal::Time(time_ms) = goal
            && time_ms.saturating_sub(position.current_ms) > UNCERTAINTY_MS_MAX
        {
            warn(&format!(
                "the follower was behind at that time, so shard {shard} may lack the writes since {}. Use \
                 --to-revision for a later point",
                time_text(position.current_ms)
            ));
        }
        let write = || -> io::Result<String> {
            let mut out = BufWriter::new(private_file().create_new(true).open(&path)?);
            let sha256 = state.write(&base, position.revision, &mut out)?;
            out.into_inner()?.sync_all()?;
            Ok(sha256)
        };
        Ok(SavedShard {
            sha256: write().map_err(file_error(&path))?,
            prefix: position.prefix.clone(),
        })
    }
}

/// Copies the snapshots of all shards into files without names.
fn download(
    replay: &Replay<'_>,
    taken_ms: i64,
    manifest: &Manifest,
    directory: &Path,
) -> Result<Vec<PacedFile>, ArchiveError> {
    let download = |position: &Position| {
        let file = scratch_file(directory).map_err(file_error(directory))?;
        let parts = manifest.parts(replay.timeline, taken_ms, position.shard);
        replay.archive.read_parts(&parts, &file, directory)?;
        Ok(PacedFile(file))
    };
    manifest.positions().map(download).collect()
}

fn warn_of_snapshot(fault: &ArchiveError) {
    warn(&format!("{fault}; its snapshot is not used"));
}

fn warn(text: &str) {
    let _hidden = progress::hide();
    // Ignore errors: the restore matters more than its log.
    let _ = writeln!(io::stderr(), "Warning: {text}");
}

fn parse_time(text: &str) -> Result<i64, &'static str> {
    let time = text.trim().parse::<jiff::Timestamp>();
    time.map(jiff::Timestamp::as_millisecond).map_err(
        |_| "write a date, a time and its zone, such as 2027-01-31T14:05:00Z or 2027-01-31T15:05:00+01:00",
    )
}
