//! `kontiki backup --follow`: copies the change stream of a cluster into an archive, until a signal ends it.
//!
//! Each shard has a [`Lane`] with two threads. The main thread saves the snapshots. When the stream of any shard breaks,
//! the timeline ends for all of them, and a new snapshot starts the next one. Once it has started, the follower retries
//! after every error.

mod lane;
mod metrics;

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Mutex, Once, OnceLock};
use std::time::Duration;

use kontiki_engine::base::Instant;
use sd_notify::NotifyState;

use self::lane::{Lane, lock};
use self::metrics::Metrics;
use super::change_stream::{Snapshot, take_snapshot};
use super::client::{Client, TICK, now, pause};
use super::failure::{Failure, Outcome};
use super::flags::{Flags, duration};
use super::terminal::Interrupt;
use crate::archive::{Archive, ArchiveError, BucketFlags, Catalog, Manifest, Name, with_retries};
use crate::changes::{Position, time_text, wall_ms};
use crate::output::say;

/// Status for systemd, once the archive can be restored and a stream has caught up. `kontiki deploy` waits for it.
pub(crate) const READY_STATUS: &str = "following";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Least time between two warnings of one activity.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a failed snapshot or a short timeline. It doubles, so that the source is not flooded with snapshots.
const SNAPSHOT_PAUSE_MIN: Duration = Duration::from_millis(500);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_mins(1);
/// Least time between a removal of expired objects and one that follows a failed write.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);
const HEADING: &str = "Continuous backup";

#[derive(clap::Args)]
pub(crate) struct FollowFlags {
    /// Keep running, and save every revision in the archive DIRECTORY or s3://BUCKET/PREFIX
    #[arg(long, conflicts_with_all = ["keep", "data_dir"], help_heading = HEADING)]
    pub(super) follow: bool,
    /// Time between two snapshots
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "6h", requires = "follow", help_heading = HEADING)]
    snapshot_interval: Duration,
    /// Time for which changes are collected before they are stored
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "1s", requires = "follow", help_heading = HEADING)]
    segment_interval: Duration,
    /// Time for which every point stays restorable
    #[arg(long, value_name = "DURATION", value_parser = positive, default_value = "72h", requires = "follow", help_heading = HEADING)]
    retention: Duration,
    /// IP address and port that serve /metrics
    #[arg(long, value_name = "ADDRESS", requires = "follow", help_heading = HEADING)]
    listen_metrics: Option<SocketAddr>,
    #[command(flatten)]
    bucket: BucketFlags,
}

/// State that all threads share.
struct Follower<'a> {
    flags: &'a FollowFlags,
    archive: &'a Archive,
    metrics: &'a Metrics,
    interrupt: Interrupt,
    /// Whether a stream has caught up once. Until then, an error of the settings ends the command.
    has_started: AtomicBool,
    /// Completed once [`READY_STATUS`] was sent.
    ready: Once,
    /// Whether a write has failed since the last removal of expired objects, and the earliest time of the next one.
    needs_room: AtomicBool,
    prune_due: Mutex<Instant>,
    /// Error that ends the command.
    fatal: OnceLock<String>,
}

struct Timeline {
    id: i64,
    lanes: Vec<Lane>,
    /// Whether the first snapshot is stored. Until then, no point of the timeline can be restored.
    has_snapshot: AtomicBool,
    /// Reason why the timeline has ended.
    end: OnceLock<String>,
}

impl FollowFlags {
    pub(super) fn run(&self, target: &Path, flags: &Flags) -> Outcome {
        // Returns the memory of an outage to the system. Ignore errors: the follower also works without that.
        let _ = tikv_jemalloc_ctl::background_thread::write(true);
        let mut client = flags.client()?;
        client.settings.shard = None;
        let archive = Archive::new(target, &self.bucket).map_err(Failure::arguments)?;
        let metrics = Metrics::start(self.listen_metrics)?;
        let follower = Follower {
            flags: self,
            archive: &archive,
            metrics: &metrics,
            interrupt: Interrupt::catch()?,
            has_started: AtomicBool::new(false),
            ready: Once::new(),
            needs_room: AtomicBool::new(false),
            prune_due: Mutex::default(),
            fatal: OnceLock::new(),
        };
        let claim = archive.claim(|| follower.is_stopping());
        let Some(mut claim) = claim.map_err(Failure::error)? else {
            return Ok(());
        };
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut warnings = Warnings::default();
                while wait(claim.renewal_interval(), || is_done.load(Relaxed)) {
                    match claim.renew() {
                        Err(error @ ArchiveError::Taken) => return follower.fail(error),
                        Err(error) => warnings.note(&metrics, "cannot renew the claim", error),
                        Ok(()) => {}
                    }
                }
            });
            follower.follow(&client);
            is_done.store(true, Relaxed);
        });
        // Ignore errors: the claim then expires.
        drop(claim.release());
        let fatal = follower.fatal.into_inner();
        fatal.map_or(Ok(()), |text| Err(Failure::error(text)))
    }
}

impl Follower<'_> {
    /// Runs one timeline after the other. Returns when the command has to end.
    fn follow(&self, client: &Client) -> Option<()> {
        self.prune(None);
        let catalog = with_retries(|| Catalog::load(self.archive));
        let catalog = catalog.map_err(|error| self.fail(error)).ok()?;
        let mut id_max = catalog.timeline_max();
        let tail = with_retries(|| catalog.tail(self.archive));
        drop(catalog);
        match tail {
            Ok(Some(tail)) => {
                let (id, revisions) = (tail.timeline, revisions_text(&tail.positions));
                log(&format!(
                    "resuming timeline {id} after revision {revisions}"
                ));
                self.metrics.snapshot_ms.store(tail.taken_ms, Relaxed);
                self.run_timeline(client, id, &tail.positions, None);
            }
            Ok(None) => {}
            Err(error) if error.is_transient() => self.fail(error),
            Err(fault) => warn(&format!("{fault}; starting a new timeline")),
        }
        let mut delay = SNAPSHOT_PAUSE_MIN;
        loop {
            let snapshot = self.take_snapshot(client, || self.is_stopping())?;
            let begun = now();
            id_max = snapshot.taken_ms.max(id_max + 1);
            log(&format!("starting timeline {id_max}"));
            self.metrics.timeline_count.fetch_add(1, Relaxed);
            self.run_timeline(client, id_max, &snapshot.positions.clone(), Some(snapshot));
            if now().since(begun) > SNAPSHOT_PAUSE_MAX {
                delay = SNAPSHOT_PAUSE_MIN;
            }
            wait(delay, || self.is_stopping());
            delay = SNAPSHOT_PAUSE_MAX.min(delay * 2);
        }
    }

    /// `first` is the snapshot of a new timeline. The streams run while it is stored, ahead of the source's compactions.
    fn run_timeline(&self, client: &Client, id: i64, starts: &[Position], first: Option<Snapshot>) {
        let is_fresh = first.is_some();
        let lane = |start: &Position| Lane::new(start.clone(), starts.len());
        let timeline = &Timeline {
            id,
            lanes: starts.iter().map(lane).collect(),
            has_snapshot: AtomicBool::new(!is_fresh),
            end: OnceLock::new(),
        };
        self.publish(timeline);
        std::thread::scope(|scope| {
            let mut writers = Vec::new();
            for lane in &timeline.lanes {
                let client = client.fork();
                scope.spawn(move || lane.read(self, timeline, &client, is_fresh));
                writers.push(scope.spawn(move || lane.write(self, timeline)));
            }
            self.save_snapshots(client, timeline, first);
            let is_stored = || {
                writers
                    .iter()
                    .all(std::thread::ScopedJoinHandle::is_finished)
            };
            wait(Duration::MAX, self.making_room(None, is_stored));
        });
        if let Some(reason) = timeline.end.get() {
            let revisions = revisions_text(&timeline.stored());
            warn(&format!(
                "timeline {id} ends with revision {revisions}: {reason}. The points from there to the next snapshot \
                 cannot be restored"
            ));
        }
    }

    /// Returns when the timeline or the command ends.
    fn save_snapshots(
        &self,
        client: &Client,
        timeline: &Timeline,
        first: Option<Snapshot>,
    ) -> Option<()> {
        let is_over = || self.is_stopping() || timeline.end.get().is_some();
        if let Some(snapshot) = first {
            let manifest = self.write_parts(timeline.id, &snapshot, || self.is_stopping())?;
            self.write_manifest(timeline.id, snapshot.taken_ms, &manifest)?;
            timeline.has_snapshot.store(true, SeqCst);
            self.report_if_ready(timeline);
            self.prune(None);
        }
        loop {
            let due_ms = self.metrics.snapshot_ms.load(Relaxed);
            let due_ms = due_ms.saturating_add(milliseconds(self.flags.snapshot_interval));
            let is_due = || is_over() || wall_ms() >= due_ms;
            wait(Duration::MAX, self.making_room(None, is_due));
            let snapshot = self.take_snapshot(client, is_over)?;
            let mut pairs = snapshot.positions.iter().zip(&timeline.lanes);
            if pairs.any(|(end, lane)| end.cluster != lane.stored().cluster) {
                timeline
                    .end
                    .get_or_init(|| "the source has another cluster id".to_owned());
                return None;
            }
            let manifest = self.write_parts(timeline.id, &snapshot, is_over)?;
            // The source may have been replaced before the snapshot. Only streams that continue after it rule that out.
            let is_confirmed = || {
                snapshot
                    .positions
                    .iter()
                    .zip(&timeline.lanes)
                    .all(|(end, lane)| {
                        let stored = lane.stored();
                        stored.current_ms > snapshot.taken_ms && stored.revision >= end.revision
                    })
            };
            let is_decided = || is_over() || is_confirmed();
            wait(
                Duration::MAX,
                self.making_room(Some(snapshot.taken_ms), is_decided),
            );
            is_confirmed().then_some(())?;
            self.write_manifest(timeline.id, snapshot.taken_ms, &manifest)?;
            self.prune(None);
        }
    }

    fn take_snapshot(&self, client: &Client, is_over: impl Fn() -> bool) -> Option<Snapshot> {
        let (mut warnings, mut delay) = (Warnings::default(), SNAPSHOT_PAUSE_MIN);
        let mut client = client.fork();
        while !is_over() {
            match take_snapshot(&client, || self.archive.scratch_file(), &is_over) {
                Ok(snapshot) => return Some(snapshot),
                Err(_) if is_over() => break,
                Err(failure) => {
                    self.note_failure(&mut warnings, "cannot take a snapshot", &failure);
                    // A source that is down suffers no load, and needs a snapshot soon after its return.
                    if !failure.is_transient() {
                        self.needs_room.store(true, Relaxed);
                        delay = SNAPSHOT_PAUSE_MAX.min(delay * 2);
                    }
                }
            }
            client.fail_over();
            wait(delay, self.making_room(None, &is_over));
        }
        None
    }

    fn write_parts(
        &self,
        timeline: i64,
        snapshot: &Snapshot,
        is_over: impl Fn() -> bool,
    ) -> Option<Manifest> {
        let is_over = self.making_room(Some(snapshot.taken_ms), is_over);
        let mut shards = Vec::new();
        for (position, file) in snapshot.positions.iter().zip(&snapshot.files) {
            let write = |part| {
                let name = Name::Part {
                    timeline,
                    taken_ms: snapshot.taken_ms,
                    shard: position.shard,
                    part,
                };
                self.archive.write_part(name, file, part)
            };
            let mut count = 0;
            while self.retry("cannot store a snapshot", &is_over, || write(count))? {
                count += 1;
                // A small snapshot is completed, so that a short run leaves a backup.
                if count > 1 && is_over() {
                    return None;
                }
            }
            shards.push((position.clone(), count));
        }
        Some(Manifest { shards })
    }

    fn write_manifest(&self, timeline: i64, taken_ms: i64, manifest: &Manifest) -> Option<()> {
        let write = || {
            self.archive
                .write_json(Name::Manifest { timeline, taken_ms }, manifest)
        };
        let is_over = self.making_room(Some(taken_ms), || self.is_stopping());
        self.retry("cannot store a snapshot", is_over, write)?;
        self.metrics.snapshot_ms.store(taken_ms, Relaxed);
        let positions = Vec::from_iter(manifest.shards.iter().map(|shard| shard.0.clone()));
        log(&format!(
            "saved a snapshot at revision {}",
            revisions_text(&positions)
        ));
        Some(())
    }

    /// Extends the condition of a wait, so that it removes expired objects after failed writes: the archive may be full.
    ///
    /// Only for the main thread, so that no snapshot is completed during a removal.
    fn making_room(
        &self,
        unfinished_ms: Option<i64>,
        is_over: impl Fn() -> bool,
    ) -> impl Fn() -> bool {
        move || {
            if self.needs_room.load(Relaxed)
                && !self.is_stopping()
                && now() >= *lock(&self.prune_due)
            {
                self.prune(unfinished_ms);
            }
            is_over()
        }
    }

    /// `unfinished_ms` is the time of a snapshot that is being stored.
    fn prune(&self, unfinished_ms: Option<i64>) {
        self.needs_room.store(false, Relaxed);
        let is_over = || self.is_stopping();
        let note = |fault| {
            warn(&format!(
                "{fault}; retention does not count on its snapshot"
            ))
        };
        let cutoff_ms = wall_ms().saturating_sub(milliseconds(self.flags.retention));
        match self.archive.prune(cutoff_ms, unfinished_ms, is_over, note) {
            Ok(count) if count > 0 && !is_over() => {
                log(&format!("removed {count} expired objects"));
            }
            Ok(_) => {}
            Err(error) => {
                Warnings::default().note(self.metrics, "cannot remove expired objects", error);
            }
        }
        *lock(&self.prune_due) = now() + PRUNE_INTERVAL;
    }

    /// Repeats a write until it succeeds. Returns `None` after a failure if `is_over` returns true.
    fn retry<T>(
        &self,
        action: &str,
        is_over: impl Fn() -> bool,
        write: impl Fn() -> Result<T, ArchiveError>,
    ) -> Option<T> {
        let mut warnings = Warnings::default();
        loop {
            match write() {
                Ok(value) => return Some(value),
                Err(error) => warnings.note(self.metrics, action, error),
            }
            self.needs_room.store(true, Relaxed);
            wait(RETRY_INTERVAL, &is_over).then_some(())?;
        }
    }

    fn publish(&self, timeline: &Timeline) {
        if timeline.has_snapshot.load(Relaxed) {
            self.metrics.note_restorable(&timeline.stored());
        }
    }

    fn report_if_ready(&self, timeline: &Timeline) {
        if timeline.has_snapshot.load(SeqCst) && self.has_started.load(SeqCst) {
            let states = [NotifyState::Ready, NotifyState::Status(READY_STATUS)];
            // Ignores errors: the backup works without its supervisor.
            self.ready.call_once(|| drop(sd_notify::notify(&states)));
        }
    }

    fn note_failure(&self, warnings: &mut Warnings, action: &str, failure: &Failure) {
        if failure.is_transient() || self.has_started.load(Relaxed) {
            warnings.note(self.metrics, action, failure);
        } else {
            self.fail(format!("{action}: {failure}"));
        }
    }

    fn fail(&self, error: impl Display) {
        self.fatal.get_or_init(|| error.to_string());
    }

    fn is_stopping(&self) -> bool {
        self.interrupt.is_raised() || self.fatal.get().is_some()
    }
}

impl Timeline {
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

/// Waits for `span`. Returns false as soon as `is_over` returns true.
fn wait(span: Duration, is_over: impl Fn() -> bool) -> bool {
    let begun = now();
    while !is_over() {
        let left = span.saturating_sub(now().since(begun));
        if left.is_zero() {
            return true;
        }
        pause(left.min(TICK / 5));
    }
    false
}

fn log(text: &str) {
    say!("{} {text}", time_text(wall_ms()));
}

fn warn(text: &str) {
    use std::io::Write as _;
    // Ignore errors: the backup matters more than its log.
    let _ = writeln!(
        std::io::stderr(),
        "{} Warning: {text}",
        time_text(wall_ms())
    );
}

fn revisions_text(positions: &[Position]) -> String {
    crate::changes::numbers_text(positions.iter().map(|position| position.revision))
}

fn milliseconds(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}

fn positive(text: &str) -> Result<Duration, &'static str> {
    let span = duration(text).ok().filter(|span| span.as_millis() > 0);
    span.ok_or("write a positive duration such as 500ms, 30m or 72h")
}
