//! `kontiki backup --follow`: copies the change stream of a cluster into an archive, until a signal ends it.
//!
//! Each shard has a [`Lane`] with two threads. The main thread saves the snapshots, and one thread each watches the users,
//! watches the v2 tree, and checks the archive. When the stream of any shard breaks, or the archive loses an object, the
//! timeline ends for all shards. A new snapshot starts the next one. Once it has started, the backup process retries after
//! every error, except rejected credentials.

mod health;
mod lane;
mod metrics;
mod snapshots;
mod source;
mod trees;
mod users;

use std::fmt::Display;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Mutex, Once, OnceLock};
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use kontiki_client::{Retry, now, wait};
use kontiki_engine::base::Instant;
use sd_notify::NotifyState;

use self::health::Proof;
use self::lane::Lane;
use self::metrics::Metrics;
use self::snapshots::Checked;
use self::source::Source;
use self::trees::TreeWatch;
use self::users::UserWatch;
use crate::backup::archive::{
    Archive, ArchiveError, BucketFlags, Catalog, Head, RENEWAL_INTERVAL, Removal, Tail, TreeMark,
    revisions_text, with_retries,
};
use crate::backup::series::SourceState;
use crate::changes::stream::Break;
use crate::changes::{Position, time_text, wall_ms};
use crate::connect::flags::{Flags, duration};
use crate::terminal::Interrupt;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::output::{print_error, say};

/// Status for systemd, once the archive can be restored and a stream has caught up. `kontiki deploy` waits for it.
pub(crate) const READY_STATUS: &str = "following";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Least time between two warnings of one activity.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a failed snapshot or a short timeline. It doubles, so that the source is not flooded with snapshots.
const SNAPSHOT_RETRY: Retry = Retry::every(SNAPSHOT_PAUSE_MIN).growing(2, SNAPSHOT_PAUSE_MAX);
const SNAPSHOT_PAUSE_MIN: Duration = Duration::from_millis(500);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_mins(1);
/// Time for which changed users may delay the stop: for their snapshot, or for their record in the index.
const STOP_DELAY_MAX: Duration = Duration::from_secs(10);
const UNSTORED: &str =
    "stopped before the last changes were stored; the next start reads them again";
const NO_SNAPSHOT: &str = "stopped before the newest timeline had a usable snapshot";
const HEADING: &str = "Continuous backup";

#[derive(clap::Args)]
pub(crate) struct FollowFlags {
    /// Keep running, and save every revision in the archive DIRECTORY or s3://BUCKET/PREFIX
    #[arg(long, conflicts_with_all = ["keep", "data_dir"], help_heading = HEADING)]
    pub(crate) follow: bool,
    /// Time between two snapshots
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "6h", requires = "follow", help_heading = HEADING)]
    snapshot_interval: Duration,
    /// Time for which changes are collected before they are stored
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "1s", requires = "follow", help_heading = HEADING)]
    segment_interval: Duration,
    /// Time for which every point stays restorable
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "72h", requires = "follow", help_heading = HEADING)]
    retention: Duration,
    /// IP address and port that serve /metrics and /health
    #[arg(long, value_name = "ADDRESS", requires = "follow", help_heading = HEADING)]
    listen_metrics: Option<SocketAddr>,
    #[command(flatten)]
    bucket: BucketFlags,
}

/// State that all threads share.
struct BackupProcess<'a> {
    flags: &'a FollowFlags,
    archive: &'a Archive,
    metrics: &'a Metrics,
    interrupt: Interrupt,
    /// Whether the main thread may still have to save changed users, and the end of its time after a signal.
    delays_stop: AtomicBool,
    stop_due: OnceLock<Instant>,
    /// Whether the source has rejected the credentials.
    is_rejected: AtomicBool,
    /// Whether a stream has caught up once. Until then, an error of the settings ends the command.
    has_started: AtomicBool,
    /// Completed once [`READY_STATUS`] was sent.
    ready: Once,
    /// Whether the start or a failed write calls for a removal of expired objects, and the earliest time of that.
    needs_room: AtomicBool,
    prune_due: Mutex<Instant>,
    /// Unfinished removal. The main thread continues it while it waits.
    removal: Mutex<Option<Removal>>,
    /// Error that ends the command.
    fatal: OnceLock<String>,
}

struct Timeline {
    id: i64,
    cluster: u64,
    /// Set by the first snapshot that has a history id.
    history: OnceLock<NonZeroU64>,
    /// Id of the first of the timelines that seem to have this history.
    lineage: i64,
    /// Whether a stream has found that the source has another history.
    has_diverged: AtomicBool,
    lanes: Vec<Lane>,
    users: UserWatch,
    trees: TreeWatch,
    /// Time of the newest stored snapshot. While it is zero, no point of the timeline can be restored.
    snapshot_ms: AtomicI64,
    proof: Mutex<Proof>,
    /// Whether a stream has found that the source continues this timeline.
    is_verified: AtomicBool,
    /// Whether a snapshot waits for the streams to pass it.
    awaits_streams: AtomicBool,
    /// Reason why the timeline has ended.
    end: OnceLock<String>,
}

impl FollowFlags {
    pub(crate) fn run(&self, target: &Path, flags: &Flags) -> Outcome {
        // Returns the memory of an outage to the system. Ignore errors: the backup process also works without that.
        let _ = tikv_jemalloc_ctl::background_thread::write(true);
        let mut client = flags.client()?;
        client.settings.shard = None;
        let source = Source::new(client);
        let archive = Archive::new(target, &self.bucket).map_err(Failure::arguments)?;
        let metrics = Metrics::start(self.listen_metrics, self.segment_interval)?;
        let process = BackupProcess {
            flags: self,
            archive: &archive,
            metrics: &metrics,
            interrupt: Interrupt::catch()?,
            delays_stop: AtomicBool::new(false),
            stop_due: OnceLock::new(),
            is_rejected: AtomicBool::new(false),
            has_started: AtomicBool::new(false),
            ready: Once::new(),
            needs_room: AtomicBool::new(true),
            prune_due: Mutex::default(),
            removal: Mutex::default(),
            fatal: OnceLock::new(),
        };
        let claim = archive.claim(|| process.is_stopping());
        let Some(mut claim) = claim.map_err(Failure::error)? else {
            return Ok(());
        };
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut warnings = Warnings::default();
                while wait(RENEWAL_INTERVAL, || is_done.load(Relaxed)) {
                    match claim.renew(|| is_done.load(Relaxed)) {
                        Err(error) if !error.is_transient() => return process.fail(error),
                        Err(error) => warnings.note(&metrics, "cannot renew the claim", error),
                        Ok(()) => {}
                    }
                }
            });
            process.follow(&source);
            is_done.store(true, Relaxed);
        });
        if !metrics.has_snapshot() {
            process.fail(NO_SNAPSHOT);
        }
        // Ignore errors: the claim then expires.
        drop(claim.release());
        let fatal = process.fatal.into_inner();
        fatal.map_or(Ok(()), |text| Err(Failure::error(text)))
    }
}

impl BackupProcess<'_> {
    /// Runs one timeline after the other. Returns when the command has to end.
    fn follow(&self, source: &Source) -> Option<()> {
        let checked = source.check_one_cluster();
        checked.map_err(|error| self.fail(error)).ok()?;
        let catalog = with_retries(|| Catalog::load(self.archive));
        let catalog = catalog.map_err(|error| self.fail(error)).ok()?;
        let cluster = with_retries(|| catalog.cluster(self.archive));
        let mut cluster = cluster.map_err(|error| self.fail(error)).ok()?;
        if let Some(fault) = catalog.index_fault() {
            warn(&format!("{fault}; writing it again"));
        }
        let mut id_max = catalog.timeline_max();
        let tail = with_retries(|| catalog.tail(self.archive));
        drop(catalog);
        let mut previous = None;
        match tail {
            Ok(Some(tail)) => {
                let (id, revisions) = (tail.timeline, revisions_text(&tail.positions));
                log(&format!(
                    "resuming timeline {id} after revision {revisions}"
                ));
                self.run_timeline(source, previous.insert(Timeline::resume(&tail)), None);
            }
            Ok(None) => {}
            Err(error) if error.is_transient() => self.fail(error),
            Err(fault) => warn(&format!("{fault}; starting a new timeline")),
        }
        let mut retry = SNAPSHOT_RETRY;
        loop {
            // The snapshot passes through a directory archive, which expired objects may have filled.
            self.make_room(None);
            let first = self.take_snapshot(source, || self.is_stopping())?;
            let begun = now();
            id_max = first.snapshot.taken_ms.max(id_max + 1);
            let new = first.snapshot.positions[0].cluster;
            if let Some(old) = cluster.replace(new).filter(|old| *old != new) {
                warn(&format!(
                    "the source is now the cluster {new:x}, and the last timeline belongs to the cluster {old:x}. If \
                     the source was not replaced, correct --endpoints. The timelines of {old:x} stay until you remove them"
                ));
            }
            log(&format!("starting timeline {id_max}"));
            self.metrics.timeline_count.fetch_add(1, Relaxed);
            let mut timeline = Timeline::start(id_max, &first);
            if let Some(old) = previous.filter(|old| old.seems_continued_by(&timeline)) {
                timeline.lineage = old.lineage;
            }
            self.run_timeline(source, &timeline, Some(first));
            previous = Some(timeline);
            if now().since(begun) > SNAPSHOT_PAUSE_MAX {
                retry = SNAPSHOT_RETRY;
            }
            retry.wait_unless(|| self.is_stopping());
        }
    }

    /// `first` is the snapshot of a new timeline. The streams run while it is stored, ahead of the source's compactions.
    fn run_timeline(&self, source: &Source, timeline: &Timeline, first: Option<Checked>) {
        let (is_fresh, is_done) = (first.is_some(), AtomicBool::new(false));
        self.delays_stop.store(true, SeqCst);
        std::thread::scope(|scope| {
            for lane in &timeline.lanes {
                let source = source.fork();
                scope.spawn(move || lane.read(self, timeline, source, is_fresh));
            }
            if self.open_timeline(timeline).is_none() {
                self.delays_stop.store(false, SeqCst);
                return self.fail(UNSTORED);
            }
            let spawn = |lane| scope.spawn(move || Lane::write(lane, self, timeline));
            let writers = Vec::from_iter(timeline.lanes.iter().map(spawn));
            let (own, is_done) = (source.fork(), &is_done);
            scope.spawn(move || {
                timeline
                    .users
                    .run(self, timeline, own, || is_done.load(SeqCst))
            });
            let own = source.fork();
            scope.spawn(move || {
                timeline
                    .trees
                    .run(self, timeline, own, || is_done.load(SeqCst))
            });
            scope.spawn(move || self.check_archive(timeline, || is_done.load(SeqCst)));
            self.save_snapshots(source, timeline, first);
            self.delays_stop.store(false, SeqCst);
            let is_stored = || writers.iter().all(ScopedJoinHandle::is_finished);
            wait(Duration::MAX, self.making_room(None, is_stored));
            is_done.store(true, SeqCst);
        });
        self.set_proof(timeline, Proof::None);
        if self.is_rejected.load(SeqCst) && timeline.is_verified.load(SeqCst) {
            // The source has accepted these credentials before.
            timeline.users.store_change(self, timeline.id, None);
        }
        if !timeline.has_snapshot() {
            self.fail(NO_SNAPSHOT);
        }
        if let Some(reason) = timeline.end.get() {
            let (id, revisions) = (timeline.id, revisions_text(&timeline.stored()));
            warn(&format!(
                "timeline {id} ends with revision {revisions}: {reason}. The points from there to the next snapshot \
                 cannot be restored"
            ));
        } else if timeline.users.saved_ms().is_none() {
            self.fail("stopped before a snapshot had the changed users; the next start takes it");
        }
    }

    /// Stores the index and the heads. They come first, so that other objects without them prove a loss.
    fn open_timeline(&self, timeline: &Timeline) -> Option<()> {
        let taken_ms = timeline.snapshot_ms.load(SeqCst);
        let resumed = timeline.has_snapshot().then_some((timeline.id, taken_ms));
        let write = || {
            self.archive
                .update_index(|index| index.snapshots.extend(resumed))?;
            let starts = timeline.stored();
            let mut starts = starts.iter();
            starts.try_for_each(|start| self.write_head(timeline, start))
        };
        let is_over = self.making_room(None, || self.is_stopping());
        self.retry("cannot store the head", is_over, write)?;
        if resumed.is_some() {
            self.set_proof(timeline, Proof::Intact);
        }
        Some(())
    }

    fn write_head(&self, timeline: &Timeline, position: &Position) -> Result<(), ArchiveError> {
        let head = Head {
            position: position.clone(),
            users_checked_ms: timeline.users.checked_ms(),
            tree: timeline.trees.stored(),
        };
        self.archive.write_head(timeline.id, &head)
    }

    /// Repeats a write until it succeeds. Returns `None` after a failure if `is_over` returns true.
    fn retry<T>(
        &self,
        action: &str,
        is_over: impl Fn() -> bool,
        write: impl Fn() -> Result<T, ArchiveError>,
    ) -> Option<T> {
        let (mut warnings, mut retry) = (Warnings::default(), Retry::every(RETRY_INTERVAL));
        loop {
            match write() {
                Ok(value) => return Some(value),
                Err(error) => warnings.note(self.metrics, action, error),
            }
            self.needs_room.store(true, Relaxed);
            retry.wait_unless(&is_over).then_some(())?;
        }
    }

    fn report_if_ready(&self, timeline: &Timeline) {
        if timeline.has_snapshot() && self.has_started.load(SeqCst) {
            let states = [NotifyState::Ready, NotifyState::Status(READY_STATUS)];
            // Ignores errors: the backup works without its supervisor.
            self.ready
                .call_once(|| drop(kontiki_runtime::io::systemd::notify(&states)));
        }
    }

    fn note_failure(
        &self,
        warnings: &mut Warnings,
        action: &str,
        source: &Source,
        failure: &Failure,
    ) {
        if source.rejects(failure) {
            self.is_rejected.store(true, SeqCst);
            self.fail(format!(
                "{action}: {failure}. Start the backup process with the current credentials of a user with the role root"
            ));
        } else if failure.is_transient() || self.has_started.load(Relaxed) {
            warnings.note(self.metrics, action, failure);
        } else {
            self.fail(format!("{action}: {failure}"));
        }
    }

    fn fail(&self, error: impl Display) {
        self.fatal.get_or_init(|| error.to_string());
    }

    fn is_stopping(&self) -> bool {
        self.fatal.get().is_some()
            || self.interrupt.is_raised() && (!self.delays_stop.load(SeqCst) || self.is_late())
    }

    /// Returns whether [`STOP_DELAY_MAX`] has passed since the first call.
    fn is_late(&self) -> bool {
        now() >= *self.stop_due.get_or_init(|| now() + STOP_DELAY_MAX)
    }
}

impl Timeline {
    fn start(id: i64, first: &Checked) -> Timeline {
        let starts = &first.snapshot.positions;
        let users = UserWatch::new(Some(first.users), starts[0].current_ms, None);
        let tree = TreeMark {
            index: first.v2_index,
            current_ms: starts[0].current_ms,
        };
        let trees = TreeWatch::new(tree, Some(first.v2_index));
        Timeline::new(id, starts, users, trees, 0)
    }

    fn resume(tail: &Tail) -> Timeline {
        let unsaved_ms = tail.user_change.map(|change| change.seen_ms);
        let users = UserWatch::new(tail.manifest.users, tail.users_checked_ms, unsaved_ms);
        Timeline {
            lineage: tail.manifest.lineage.unwrap_or(tail.timeline),
            ..Timeline::new(
                tail.timeline,
                &tail.positions,
                users,
                TreeWatch::new(tail.tree, tail.manifest.v2_index),
                tail.taken_ms,
            )
        }
    }

    fn new(
        id: i64,
        starts: &[Position],
        users: UserWatch,
        trees: TreeWatch,
        snapshot_ms: i64,
    ) -> Timeline {
        let lane = |start: &Position| Lane::new(start.clone(), starts.len());
        Timeline {
            id,
            cluster: starts[0].cluster,
            history: starts[0].history.map(OnceLock::from).unwrap_or_default(),
            lineage: id,
            has_diverged: AtomicBool::new(false),
            lanes: starts.iter().map(lane).collect(),
            users,
            trees,
            snapshot_ms: AtomicI64::new(snapshot_ms),
            proof: Mutex::new(Proof::None),
            is_verified: AtomicBool::new(false),
            awaits_streams: AtomicBool::new(false),
            end: OnceLock::new(),
        }
    }

    /// Returns whether neither timeline has a history id, and nothing shows that the source was replaced between them.
    fn seems_continued_by(&self, next: &Timeline) -> bool {
        let state = |timeline: &Timeline| SourceState {
            cluster: timeline.cluster,
            revisions: timeline.stored().iter().map(|end| end.revision).collect(),
        };
        self.history.get().or(next.history.get()).is_none()
            && !self.has_diverged.load(SeqCst)
            && state(self).seems_continued_by(&state(next))
    }

    /// Returns whether the timeline belongs to this cluster. Otherwise ends it.
    fn accepts(&self, cluster: u64) -> bool {
        if cluster != self.cluster {
            self.end
                .get_or_init(|| Break::OtherCluster(cluster).to_string());
        }
        cluster == self.cluster
    }

    /// Returns whether a snapshot with this history id may join the timeline. Otherwise ends the timeline.
    ///
    /// The streams compare only the last revisions, which two histories may share.
    fn accepts_history(&self, history: Option<NonZeroU64>) -> bool {
        // During a rolling upgrade, some members report no id.
        let is_same = history.is_none_or(|id| *self.history.get_or_init(|| id) == id);
        if !is_same {
            self.end
                .get_or_init(|| "the source has another history id".to_owned());
        }
        is_same
    }

    fn has_snapshot(&self) -> bool {
        self.snapshot_ms.load(SeqCst) > 0
    }

    fn stored(&self) -> Vec<Position> {
        self.lanes.iter().map(Lane::stored).collect()
    }
}

/// Errors of one activity: counts all, and prints few.
#[derive(Default)]
struct Warnings {
    next: Instant,
}

impl Warnings {
    fn note(&mut self, metrics: &Metrics, action: &str, error: impl Display) {
        metrics.error_count.fetch_add(1, Relaxed);
        if now() >= self.next {
            self.next = now() + WARNING_INTERVAL;
            warn(&format!("{action}, will retry: {error}"));
        }
    }
}

fn log(text: &str) {
    say!("{} {text}", time_text(wall_ms()));
}

fn warn(text: &str) {
    print_error(format!("{} Warning: {text}", time_text(wall_ms())));
}

fn milliseconds(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

fn positive(text: &str) -> Result<Duration, &'static str> {
    let span = long_duration(text).filter(|span| span.as_millis() > 0);
    span.ok_or("write a positive duration such as 500ms, 30m, 72h or 7d")
}

/// Parses a duration of Go, which may begin with weeks and days.
fn long_duration(mut text: &str) -> Option<Duration> {
    let mut span = Duration::ZERO;
    for (unit, hours) in [('w', 7 * 24), ('d', 24)] {
        if let Some((count, rest)) = text.split_once(unit) {
            count.parse::<f64>().ok()?;
            span += duration(&format!("{count}h")).ok()? * hours;
            text = rest;
        }
    }
    if !text.is_empty() {
        span += duration(text).ok()?;
    }
    i64::try_from(span.as_nanos()).is_ok().then_some(span)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a retention may have days and weeks.
    #[test]
    fn parses_days_and_weeks() {
        for (text, hours) in [("72h", 72), ("7d", 168), ("1.5d", 36), ("1w1d12h", 204)] {
            assert_eq!(positive(text), Ok(Duration::from_hours(hours)), "{text}");
        }
        for text in ["", "7", "d", "0d", "-1d", "1h1d", "1d-1h", "1d2", "99999w"] {
            assert!(positive(text).is_err(), "{text}");
        }
    }

    fn timeline(cluster: u64, history: u64, revision: i64) -> Timeline {
        let start = Position {
            cluster,
            history: NonZeroU64::new(history),
            revision,
            ..Position::default()
        };
        Timeline::new(
            1,
            &[start],
            UserWatch::new(None, 0, None),
            TreeWatch::new(TreeMark::default(), None),
            0,
        )
    }

    /// Goal: each sign of a replaced source ends a lineage. A snapshot without a history id ends no timeline.
    #[test]
    fn compares_histories() {
        let (unknown, known) = (timeline(1, 0, 5), timeline(1, 7, 5));
        assert!(unknown.seems_continued_by(&unknown) && !known.seems_continued_by(&unknown));
        for next in [&known, &timeline(2, 0, 5), &timeline(1, 0, 4)] {
            assert!(!unknown.seems_continued_by(next));
        }
        unknown.has_diverged.store(true, SeqCst);
        assert!(!unknown.seems_continued_by(&timeline(1, 0, 9)));
        assert!(known.accepts_history(None) && !known.accepts_history(NonZeroU64::new(8)));
    }
}
