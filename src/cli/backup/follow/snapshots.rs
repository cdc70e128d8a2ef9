//! The snapshots of a timeline, and retention. Runs on the main thread, so that no snapshot is completed while retention
//! chooses the expired objects. Their removal proceeds in steps, so that it delays no snapshot and no new timeline.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use kontiki_client::{now, wait};
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_etcd::backup::check::check;

use super::health::Proof;
use super::lane::lock;
use super::source::Source;
use super::{
    BackupProcess, SNAPSHOT_PAUSE_MIN, SNAPSHOT_RETRY, Timeline, Warnings, log, milliseconds, warn,
};
use crate::backup::archive::{
    ArchiveError, Manifest, Name, Removal, Users, open_snapshot, revisions_text,
};
use crate::changes::snapshot::v2_index;
use crate::changes::stream::{Snapshot, take_snapshot};
use crate::changes::wall_ms;
use crate::terminal::failure::{Failure, Outcome};

/// Pause before a snapshot for changed users, as a multiple of the time that the last snapshot took.
const USERS_PAUSE_FACTOR: u32 = 4;
/// Limits of the least pause between two snapshots for changed users. It doubles with each of them.
const USERS_PAUSE_MIN: Duration = Duration::from_millis(100);
const USERS_PAUSE_MAX: Duration = Duration::from_mins(5);
/// Time without a change of users, after a pause, that halves the next pause.
const USERS_PAUSE_HALF_LIFE: Duration = Duration::from_mins(1);
/// Least time between a removal of expired objects and one that follows a failed write.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

/// Snapshot that has passed the checks of a restore.
pub(super) struct Checked {
    pub(super) snapshot: Snapshot,
    pub(super) users: Users,
    pub(super) v2_index: u64,
}

impl BackupProcess<'_> {
    /// Returns when the timeline or the command ends. After a signal, first saves a changed v2 tree and changed users.
    pub(super) fn save_snapshots(
        &self,
        source: &Source,
        timeline: &Timeline,
        first: Option<Checked>,
    ) -> Option<()> {
        if let Some(first) = first {
            let is_stopping = || self.interrupt.is_raised() || self.is_stopping();
            let manifest = self.write_parts(timeline, &first, is_stopping)?;
            self.write_manifest(timeline, first.snapshot.taken_ms, &manifest)?;
        }
        let is_over = || self.is_stopping() || timeline.end.get().is_some();
        let lacks_users = || timeline.users.saved_ms().is_none();
        let (mut users_due, mut users_pause) = (now(), Duration::ZERO);
        loop {
            let due_ms = timeline.snapshot_ms.load(SeqCst);
            let due_ms = due_ms.saturating_add(milliseconds(self.flags.snapshot_interval));
            let is_due = || {
                wall_ms() >= due_ms
                    || timeline.trees.needs_snapshot()
                    || lacks_users() && now() >= users_due
            };
            let has_work = || is_over() || self.interrupt.is_raised() || is_due();
            wait(Duration::MAX, self.making_room(None, has_work));
            if self.interrupt.is_raised() && !is_over() {
                timeline.trees.await_current(self);
                timeline.users.await_check();
            }
            let is_cancelled = || is_over() || self.interrupt.is_raised() && !lacks_users();
            if is_cancelled() {
                return None;
            }
            let quiet = lacks_users().then(|| now().since(users_due));
            if let Some(took) = self.save_snapshot(source, timeline, is_cancelled) {
                users_due = users_due.max(now() + took * USERS_PAUSE_FACTOR);
                if let Some(quiet) = quiet {
                    users_pause = next_users_pause(users_pause, quiet);
                    users_due = users_due.max(now() + users_pause);
                }
            }
        }
    }

    /// Adds a snapshot to a timeline that has one. Returns the time that it took to copy it.
    fn save_snapshot(
        &self,
        source: &Source,
        timeline: &Timeline,
        is_over: impl Fn() -> bool,
    ) -> Option<Duration> {
        let (begun, known) = (now(), timeline.users.current());
        let checked = self.take_snapshot(source, &is_over)?;
        let root = &checked.snapshot.positions[0];
        (timeline.accepts(root.cluster) && timeline.accepts_history(root.history)).then_some(())?;
        if Some(checked.users) < known {
            warn("a snapshot has older users than the source, so its member lags; will retry");
            wait(SNAPSHOT_PAUSE_MIN + now().since(begun), &is_over);
            return None;
        }
        let manifest = self.write_parts(timeline, &checked, &is_over)?;
        let (took, snapshot) = (now().since(begun), &checked.snapshot);
        // The source may have been replaced before the snapshot. Only streams that continue after it rule that out.
        let is_confirmed = || {
            let mut pairs = snapshot.positions.iter().zip(timeline.stored());
            pairs.all(|(end, stored)| {
                stored.current_ms > snapshot.taken_ms && stored.revision >= end.revision
            })
        };
        let is_decided = || is_over() || is_confirmed();
        timeline.awaits_streams.store(true, SeqCst);
        wait(
            Duration::MAX,
            self.making_room(Some(snapshot.taken_ms), is_decided),
        );
        timeline.awaits_streams.store(false, SeqCst);
        is_confirmed().then_some(())?;
        self.write_manifest(timeline, snapshot.taken_ms, &manifest)?;
        Some(took)
    }

    /// Retries until it has a snapshot, or `is_over` returns true.
    pub(super) fn take_snapshot(
        &self,
        source: &Source,
        is_over: impl Fn() -> bool,
    ) -> Option<Checked> {
        let (mut warnings, mut retry) = (Warnings::default(), SNAPSHOT_RETRY);
        let mut source = source.fork();
        while !is_over() {
            source.reload();
            // A fail-over to a foreign endpoint must not pass for a replaced source.
            let taken = source.check_one_cluster().and_then(|()| {
                self.check_alarm(&mut source.client.fork())?;
                take_snapshot(&source.client, || self.archive.scratch_file(), &is_over)
            });
            match taken.and_then(Checked::new) {
                Ok(checked) => return Some(checked),
                Err(_) if is_over() => break,
                Err(failure) => {
                    self.note_failure(&mut warnings, "cannot take a snapshot", &source, &failure);
                    // A source that is down suffers no load, and needs a snapshot soon after its return.
                    if !failure.is_transient() {
                        self.needs_room.store(true, Relaxed);
                        retry.advance();
                    }
                }
            }
            source.client.fail_over();
            wait(retry.pause, self.making_room(None, &is_over));
        }
        None
    }

    fn write_parts(
        &self,
        timeline: &Timeline,
        Checked {
            snapshot,
            users,
            v2_index,
        }: &Checked,
        is_over: impl Fn() -> bool,
    ) -> Option<Manifest> {
        let gives_up = self.making_room(Some(snapshot.taken_ms), &is_over);
        let mut shards = Vec::new();
        for (position, file) in snapshot.positions.iter().zip(&snapshot.files) {
            let write = |part| {
                let name = Name::Part {
                    timeline: timeline.id,
                    taken_ms: snapshot.taken_ms,
                    shard: position.shard,
                    part,
                };
                self.archive.write_part(name, file, part)
            };
            let mut count = 0;
            while self.retry("cannot store a snapshot", &gives_up, || write(count))? {
                count += 1;
                // A small snapshot is completed, so that a short run leaves a backup.
                if count > 1 && is_over() {
                    return None;
                }
            }
            shards.push((position.clone(), count));
        }
        Some(Manifest {
            shards,
            users: Some(*users),
            lineage: Some(timeline.lineage),
            v2_index: Some(*v2_index),
        })
    }

    fn write_manifest(
        &self,
        timeline: &Timeline,
        taken_ms: i64,
        manifest: &Manifest,
    ) -> Option<()> {
        let write = || {
            let timeline = timeline.id;
            let name = Name::Manifest { timeline, taken_ms };
            self.archive.write_json(name, manifest)?;
            self.archive
                .update_index(|index| index.snapshots.extend([(timeline, taken_ms)]))
        };
        let is_over = self.making_room(Some(taken_ms), || self.is_stopping());
        self.retry("cannot store a snapshot", is_over, write)?;
        timeline.snapshot_ms.store(taken_ms, SeqCst);
        timeline.users.note_snapshot(manifest.begun_ms());
        timeline.trees.note_snapshot(manifest.v2_index);
        self.set_proof(timeline, Proof::Intact);
        self.report_if_ready(timeline);
        let positions = Vec::from_iter(manifest.shards.iter().map(|shard| shard.0.clone()));
        log(&format!(
            "saved a snapshot at revision {}",
            revisions_text(&positions)
        ));
        self.prune(None);
        Some(())
    }

    /// Extends the condition of a wait, so that it removes expired objects.
    pub(super) fn making_room(
        &self,
        unfinished_ms: Option<i64>,
        is_over: impl Fn() -> bool,
    ) -> impl Fn() -> bool {
        move || {
            self.make_room(unfinished_ms);
            is_over()
        }
    }

    /// Makes one step of a removal, if one is under way or due.
    pub(super) fn make_room(&self, unfinished_ms: Option<i64>) {
        if self.is_stopping() {
            return;
        }
        let unfinished = lock(&self.removal).take();
        if let Some(removal) = unfinished {
            self.note_step(self.archive.remove_some(removal));
        } else if self.needs_room.load(Relaxed) && now() >= *lock(&self.prune_due) {
            self.prune(unfinished_ms);
        }
    }

    /// Begins a removal, which replaces an unfinished one. `unfinished_ms` is the time of a snapshot that is being stored.
    fn prune(&self, unfinished_ms: Option<i64>) {
        self.needs_room.store(false, Relaxed);
        *lock(&self.removal) = None;
        let cutoff_ms = wall_ms().saturating_sub(milliseconds(self.flags.retention));
        self.note_step(self.archive.prune(cutoff_ms, unfinished_ms, warn));
    }

    fn note_step(&self, outcome: Result<Removal, ArchiveError>) {
        match outcome {
            Ok(removal) if !removal.is_done() => *lock(&self.removal) = Some(removal),
            Ok(removal) if removal.removed_count > 0 => {
                log(&format!(
                    "removed {} expired objects",
                    removal.removed_count
                ));
            }
            Ok(_) => {}
            Err(error) => {
                Warnings::default().note(self.metrics, "cannot remove expired objects", error);
            }
        }
        *lock(&self.prune_due) = now() + PRUNE_INTERVAL;
    }
}

impl Checked {
    fn new(snapshot: Snapshot) -> Outcome<Checked> {
        let check = |file: &std::fs::File| {
            let file = PacedFile(file.try_clone().map_err(Failure::error)?);
            let database = open_snapshot(&file).map_err(Failure::error)?;
            let table = check(&database)
                .map_err(|error| Failure::error(format!("it could not be restored: {error}")))?;
            Ok((
                Users::of(&table),
                v2_index(&database).map_err(Failure::error)?,
            ))
        };
        let shards = snapshot.files.iter().map(check);
        // The root shard owns the users and the v2 tree.
        let (users, v2_index) = shards.collect::<Outcome<Vec<_>>>()?[0];
        Ok(Checked {
            snapshot,
            users,
            v2_index,
        })
    }
}

/// `quiet` is the time from the end of the `last` pause to the snapshot.
fn next_users_pause(last: Duration, quiet: Duration) -> Duration {
    let decay = 0.5_f64.powf(quiet.div_duration_f64(USERS_PAUSE_HALF_LIFE));
    last.mul_f64(2.0 * decay)
        .clamp(USERS_PAUSE_MIN, USERS_PAUSE_MAX)
}
