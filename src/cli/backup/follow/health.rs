//! The proof behind a backup process's metrics: a thread checks that the archive still holds the newest point.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kontiki_client::{Client, now, wait};
use kontiki_engine::base::Instant;
use kontiki_etcd::api::pb::etcdserverpb::StatusRequest;

use super::lane::lock;
use super::{BackupProcess, Timeline, Warnings, log, warn};
use crate::backup::archive::{ArchiveError, Check};
use crate::changes::snapshot::{CORRUPT_SOURCE, has_corrupt_alarm};
use crate::terminal::failure::Outcome;

/// Time between two checks, in segment intervals, and its limits.
const CHECK_INTERVAL_FACTOR: u32 = 10;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(200);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Time between two listings, as a multiple of the time that the last one took. A large bucket needs many requests.
const LISTING_PAUSE_FACTOR: u32 = 20;

/// Result of the last check of a timeline's newest point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// The first snapshot is not stored yet, or the timeline has ended.
    None,
    Intact,
    /// The archive could not be read at the last check.
    Unreadable,
    /// An object is missing or damaged.
    Lost,
}

impl BackupProcess<'_> {
    /// Checks the archive until `is_done` returns true, and once more. Ends the timeline at a fault, so that a new snapshot is taken.
    pub(super) fn check_archive(&self, timeline: &Timeline, is_done: impl Fn() -> bool) {
        let interval = self.flags.segment_interval.min(CHECK_INTERVAL_MAX) * CHECK_INTERVAL_FACTOR;
        let interval = interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
        let mut check = Check::new(self.archive, timeline.id);
        let (mut warnings, mut listing_due) = (Warnings::default(), Instant::default());
        wait(Duration::MAX, || is_done() || timeline.has_snapshot());
        while timeline.has_snapshot() {
            let is_last = is_done();
            let (taken_ms, ends) = (timeline.snapshot_ms.load(SeqCst), timeline.stored());
            let tree_index = timeline.trees.stored().index;
            let checked = check.manifest(taken_ms).and_then(|manifest| {
                let begun = now();
                if begun >= listing_due {
                    let listed = check.list(taken_ms, &manifest, &ends, tree_index)?;
                    let due = now() + now().since(begun) * LISTING_PAUSE_FACTOR;
                    check.read(listed, &is_done)?;
                    listing_due = due;
                }
                Ok::<_, ArchiveError>(())
            });
            match checked {
                Ok(()) => self.set_proof(timeline, Proof::Intact),
                Err(error) if error.is_transient() => {
                    warnings.note(self.metrics, "cannot check the archive", error);
                    self.set_proof(timeline, Proof::Unreadable);
                }
                // Retention may have removed the snapshot after a newer one was stored.
                Err(_) if timeline.snapshot_ms.load(SeqCst) != taken_ms => {}
                Err(fault) => {
                    self.metrics.error_count.fetch_add(1, SeqCst);
                    self.set_proof(timeline, Proof::Lost);
                    timeline
                        .end
                        .get_or_init(|| format!("in the archive, {fault}"));
                    return;
                }
            }
            if is_last {
                return;
            }
            wait(interval, &is_done);
        }
    }

    /// Notes whether a cut-over has stopped the source. It still serves reads, so the streams notice nothing.
    pub(super) fn check_alarm(&self, source: &mut Client) -> Outcome {
        let has_alarm = has_corrupt_alarm(&source.call(&StatusRequest {})?);
        match (self.metrics.has_alarm.swap(has_alarm, SeqCst), has_alarm) {
            (false, true) => warn(CORRUPT_SOURCE),
            (true, false) => log("the source no longer has a CORRUPT alarm"),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn set_proof(&self, timeline: &Timeline, proof: Proof) {
        let mut known = lock(&timeline.proof);
        if *known != Proof::Lost {
            *known = proof;
        }
        drop(known);
        self.publish(timeline);
    }

    /// Updates the metrics. Without a proof they stand still, so the lag grows.
    pub(super) fn publish(&self, timeline: &Timeline) {
        let proof = lock(&timeline.proof);
        match (*proof, timeline.users.saved_ms()) {
            (Proof::Intact, Some(users_ms)) => {
                let snapshot_ms = timeline.snapshot_ms.load(SeqCst);
                let positions = timeline.stored();
                let others_ms = users_ms.min(timeline.trees.stored().current_ms);
                self.metrics
                    .note_restorable(snapshot_ms, &positions, others_ms);
            }
            (Proof::Lost, _) => self.metrics.note_loss(),
            _ => self.metrics.note_unproved(),
        }
    }
}
