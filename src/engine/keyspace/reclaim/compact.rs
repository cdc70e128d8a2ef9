//! Compaction: the floor moves at once, memory comes back in slices.
//!
//! Reclaim follows the committed floor only, never passes a revision that a read is pinned to, and
//! walks the history, so its work grows with the changes below the floor and not with the keys. If it costs
//! less, a sweep over the keys frees the versions first (`sweep`).
//!
//! It keeps up with writes however little of a turn they leave: while more than
//! [`RECLAIM_UNPAID_CHANGES_MAX`] changes wait, each version that is written pays, out of its own slice, for
//! looking at [`RECLAIM_CHANGES_PER_VERSION`] of them. What that bounds is said there.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::sweep::Sweep;
use crate::base::limits::{
    RECLAIM_CHANGES_PER_VERSION, RECLAIM_UNPAID_CHANGES_MAX, SLICE_STEPS_MAX,
};
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::keyspace::index::history::History;
use crate::keyspace::revision::{FLOOR_NONE, Revision};
use crate::keyspace::steps::{RECLAIM_STEPS, SWEEP_STEPS, Steps};
use crate::keyspace::value::record::Key;

/// Steps that a version pays for reclaim.
const CHARGE_STEPS: usize = RECLAIM_CHANGES_PER_VERSION * RECLAIM_STEPS;

/// Keys for each change below which a sweep is cheaper than a search for each change.
const SWEEP_KEYS_PER_CHANGE: u64 = 2;

// The sweep also frees a version for each change, and drops the change.
const _: () = assert!((SWEEP_KEYS_PER_CHANGE as usize + 1) * SWEEP_STEPS < RECLAIM_STEPS);
// A version with what it pays is a small part of a turn.
const _: () = assert!(CHARGE_STEPS <= SLICE_STEPS_MAX / 32);

/// Keeps the versions that are visible at one revision from being reclaimed while it lives.
#[derive(Clone, Debug)]
pub struct Pin {
    revision: i64,
    token: Arc<()>,
}

impl Pin {
    /// Everything from here on is kept.
    pub(in crate::keyspace) fn revision(&self) -> i64 {
        self.revision
    }
}

/// The pinned revisions. As many as there are unfinished reads, which the caller bounds.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Pins {
    /// Reads of one revision share a token; it is dead when the last of them is gone.
    tokens: BTreeMap<i64, Weak<()>>,
    /// Tokens left by the last sweep.
    swept: usize,
}

impl Pins {
    /// Pins a revision, which must be readable.
    pub(in crate::keyspace) fn pin(&mut self, revision: i64) -> Pin {
        if self.tokens.len() > 2 * self.swept + 16 {
            self.tokens.retain(|_, token| token.strong_count() > 0);
            self.swept = self.tokens.len();
        }
        let slot = self.tokens.entry(revision).or_default();
        let token = slot.upgrade().unwrap_or_else(|| {
            let token = Arc::new(());
            *slot = Arc::downgrade(&token);
            token
        });
        Pin { revision, token }
    }

    /// Returns whether `pin` is one of these, and has not been ended.
    pub(in crate::keyspace) fn holds(&self, pin: &Pin) -> bool {
        let token = self.tokens.get(&pin.revision);
        token.is_some_and(|token| token.as_ptr() == Arc::as_ptr(&pin.token))
    }

    /// The lowest of them.
    pub(in crate::keyspace) fn lowest(&mut self) -> Option<i64> {
        while let Some(first) = self.tokens.first_entry() {
            if first.get().strong_count() > 0 {
                return Some(*first.key());
            }
            first.remove();
        }
        None
    }
}

/// Progress of reclaim.
#[derive(Debug)]
pub(in crate::keyspace) struct Reclaim {
    /// Place in the history of the next change to look at.
    place: u64,
    /// The floor being worked on, and the place after its changes.
    target: i64,
    end: u64,
    /// The committed floor, and the place after its changes: beyond the target while a revision is pinned.
    floor: i64,
    floor_end: u64,
    /// The highest floor of which everything superseded is freed.
    through: i64,
    /// Highest floor of which all superseded versions are freed, or kept only by cursors.
    through_but_cursors: i64,
    /// Changes that versions have paid for and that were not looked at yet.
    paid: usize,
    sweep: Option<Sweep>,
    /// Place of the first change that the last sweep does not cover.
    swept_end: u64,
}

impl Reclaim {
    /// Nothing is left to free below `floor`; the history begins at `place`.
    pub(in crate::keyspace) fn done(floor: i64, place: u64) -> Reclaim {
        Reclaim {
            place,
            target: floor,
            end: place,
            floor,
            floor_end: place,
            through: floor,
            through_but_cursors: floor,
            paid: 0,
            sweep: None,
            swept_end: place,
        }
    }

    /// Returns the steps that a new version costs beside its apply.
    pub(in crate::keyspace) fn charge(&mut self) -> usize {
        // A sweep also has to pass the new keys ahead of it.
        if self.end.saturating_sub(self.place) <= RECLAIM_UNPAID_CHANGES_MAX && self.sweep.is_none()
        {
            return 0;
        }
        self.paid += RECLAIM_CHANGES_PER_VERSION;
        CHARGE_STEPS
    }

    /// The floor is `floor`, and everything up to `target` may be freed.
    fn follow(&mut self, floor: i64, target: i64, history: &History) {
        let after = |main: i64| {
            history.seek(Revision {
                main: main + 1,
                sub: 0,
            })
        };
        if floor > self.floor {
            self.floor = floor;
            self.floor_end = after(floor);
        }
        if target > self.target {
            self.target = target;
            self.end = if target == floor {
                self.floor_end
            } else {
                after(target)
            };
            // Changes exactly at the previous target are looked at again.
            self.place = history.front();
        }
    }

    /// Whether one more change may be looked at: a version has paid for it, or the slice does.
    fn take(&mut self, steps: &mut Steps) -> bool {
        if self.paid > 0 {
            self.paid -= 1;
            return true;
        }
        steps.take_many(RECLAIM_STEPS)
    }

    /// Nothing is left to look at.
    fn complete(&mut self) {
        self.through = self.target;
        self.end = self.place;
        self.paid = 0;
    }
}

impl Default for Reclaim {
    fn default() -> Reclaim {
        Reclaim::done(FLOOR_NONE, 0)
    }
}

impl Keyspace {
    /// The floor up to which everything superseded has been freed. A physical compaction is complete
    /// when this has reached its revision. What cursors keep is left out, so that a slow reader fails no compaction.
    #[must_use]
    pub fn reclaimed_through(&self) -> i64 {
        self.reclaim.through.max(self.reclaim.through_but_cursors)
    }

    /// Returns whether versions that a compaction has given up are still held.
    #[must_use]
    pub fn holds_compacted(&self) -> bool {
        self.reclaim.through < self.compacted_revision()
    }

    /// Ends the cursors below the floor, so that reclaim frees what they have kept. Returns whether there were any.
    pub fn end_compacted_cursors(&mut self) -> bool {
        let (floor, cursors) = (self.compacted_revision(), self.cursors.get_mut());
        let has_any = cursors.lowest().is_some_and(|lowest| lowest < floor);
        if has_any {
            cursors.tokens = cursors.tokens.split_off(&floor);
        }
        has_any
    }

    /// Changes below the committed floor that reclaim may not look at yet, because a read or a checkpoint is
    /// pinned below them.
    #[must_use]
    pub fn changes_pinned(&self) -> u64 {
        self.reclaim.floor_end.saturating_sub(self.reclaim.end)
    }

    /// Frees superseded versions below the committed floor for what is left of the slice, and for what versions
    /// have paid; whether there is more that could be done now.
    ///
    /// For each key the newest version at or below the floor stays if it is a value; a tombstone stays
    /// only when it lies exactly at the floor, so that a watch from there still sees the deletion.
    pub fn reclaim(&mut self, steps: &mut Steps) -> bool {
        let floor = if self.planted.has(Defect::ReclaimedBeforeCommit) {
            self.head().floor
        } else {
            self.compacted_revision()
        };
        if self.reclaim.through == floor && self.reclaim.floor == floor {
            return false;
        }
        let below = |bound: i64, pins: &mut Pins| pins.lowest().map_or(bound, |pin| pin.min(bound));
        let due = below(floor, &mut self.pins);
        let target = below(due, self.cursors.get_mut());
        self.reclaim.follow(floor, target, &self.history);
        let has_more = self.reclaim.through != self.reclaim.target && self.free_changes(steps);
        if !has_more {
            self.reclaim.through_but_cursors = self.reclaim.through_but_cursors.max(due);
        }
        has_more
    }

    /// Begins a sweep if that costs less than the walk.
    fn plan_sweep(&mut self) {
        let Reclaim { place, target, .. } = self.reclaim;
        let is_dense =
            |end: u64| end > place + self.keys.held_count() as u64 / SWEEP_KEYS_PER_CHANGE;
        // The floor of a copy may be above its revision, so that more versions arrive below it.
        if place >= self.reclaim.swept_end
            && is_dense(self.reclaim.end)
            && target <= self.committed_revision()
        {
            let end = self.history.seek(Revision {
                main: target,
                sub: 0,
            });
            if is_dense(end) {
                self.reclaim.swept_end = end;
                self.reclaim.sweep = Some(Sweep::new(target));
            }
        }
    }

    /// Works on the sweep, and then drops the changes that it covers. Returns whether both are done.
    fn sweep(&mut self, steps: &mut Steps) -> bool {
        if let Some(mut sweep) = self.reclaim.sweep.take() {
            if !sweep.run(self, steps) {
                self.reclaim.sweep = Some(sweep);
                return false;
            }
            self.reclaim.through = self.reclaim.through.max(sweep.below - 1);
        }
        while self.reclaim.place < self.reclaim.swept_end && steps.take() {
            self.history.drop_oldest();
            self.reclaim.place = self.history.front();
        }
        self.reclaim.place >= self.reclaim.swept_end
    }

    /// Frees what the changes up to the target have superseded. Returns whether there is more.
    fn free_changes(&mut self, steps: &mut Steps) -> bool {
        self.plan_sweep();
        if self.reclaim.place < self.reclaim.swept_end {
            let paid = std::mem::take(&mut self.reclaim.paid);
            if paid > 0 {
                let mut paid = Steps::new(paid * RECLAIM_STEPS);
                self.sweep(&mut paid);
                self.reclaim.paid = paid.left() / RECLAIM_STEPS;
            }
            if !self.sweep(steps) {
                return true;
            }
        }
        let target = self.reclaim.target;
        while self.reclaim.take(steps) {
            self.prefetch_changes(self.reclaim.place);
            let change = self.history.change(self.reclaim.place);
            let Some((revision, key)) = change.filter(|(revision, _)| revision.main <= target)
            else {
                self.reclaim.complete();
                return false;
            };
            let key = key.clone();
            let below = revision.main < target;
            // At the floor every change is still an event, even one that a later change of its own
            // transaction superseded.
            let first_kept = Revision {
                sub: if below { revision.sub } else { 0 },
                ..revision
            };
            let is_needless =
                |oldest, live: bool| oldest < first_kept || below && oldest == revision && !live;
            while self.drop_oldest(&key, is_needless) {}
            if below {
                self.history.drop_oldest();
                self.reclaim.place = self.history.front();
                // The floor may move on for ever before its changes are reached. Whoever waits for an earlier one
                // does not wait for that.
                self.reclaim.through = self.reclaim.through.max(revision.main - 1);
            } else {
                self.reclaim.place += 1;
            }
        }
        true
    }

    pub(in crate::keyspace) fn drop_oldest(
        &mut self,
        key: &Key,
        drop: impl FnOnce(Revision, bool) -> bool,
    ) -> bool {
        let popped = self.keys.pop_oldest(key.bytes(), |oldest| {
            drop(oldest.revision(), oldest.is_live())
        });
        let Some((record, key_gone)) = popped else {
            return false;
        };
        self.forget(key.bytes(), &record, key_gone);
        (self.quota_counts).remove(key.bytes(), &record, key_gone.then_some(None));
        if self.snapshots.is_empty()
            || !self
                .snapshots
                .retain(key, &record, self.keys.find(key.bytes()))
        {
            self.dropped.add(record);
        }
        self.tally.reclaimed += 1;
        true
    }
}
