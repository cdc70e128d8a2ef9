//! Cold values: when memory gets short, plain values are packed, those written longest ago first.
//!
//! The history lists the versions in that order, and is walked change by change. A compaction takes away the order of the
//! values below its floor. So passes over the keys find those first, and each takes the older half of their revisions.

use super::packing::Pass;
use crate::keyspace::Keyspace;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;
use crate::keyspace::walk::state::HISTORY_STEPS;

/// Untried bytes for each key below which a pass would take more time for the keys than for the values.
const PASS_BYTES_PER_KEY: u64 = 16;
/// A pass that is split in two has at least one revision for this many keys.
const PASS_KEYS_PER_REVISION: i64 = 4;

/// Memory of a process at one moment, and the thresholds of its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// Memory that counts towards the budget, with the keyspace.
    pub used_bytes: u64,
    pub budget_bytes: u64,
    /// Used memory at which packing begins, takes most of each turn, and holds up writes.
    pub begin_bytes: u64,
    pub lag_bytes: u64,
    pub wait_bytes: u64,
}

#[derive(Debug)]
pub(in crate::keyspace) struct Cold {
    /// Revision before which every value is tried or skipped.
    next: Revision,
    pass: Option<Pass>,
    /// Whether a value was left plain for a snapshot.
    pub(in crate::keyspace) has_skipped: bool,
    /// Stored size of the versions at which packing begins.
    begin_bytes: u64,
    /// Stored size at which packing takes most of each turn.
    lag_bytes: u64,
    /// Stored size at which writes wait for packing.
    wait_bytes: u64,
    /// Untried bytes above which values are packed whatever the memory.
    plain_bytes_max: u64,
    /// Size of all values that were tried alone, and the part of it that was saved.
    tried_bytes: u64,
    saved_bytes: u64,
}

impl Default for Cold {
    fn default() -> Cold {
        Cold {
            next: Revision::default(),
            pass: None,
            has_skipped: false,
            begin_bytes: u64::MAX,
            lag_bytes: u64::MAX,
            wait_bytes: u64::MAX,
            plain_bytes_max: u64::MAX,
            tried_bytes: 0,
            saved_bytes: 0,
        }
    }
}

impl Cold {
    pub(super) fn note_attempt(&mut self, size_bytes: u64, saved_bytes: u64) {
        self.tried_bytes += size_bytes;
        self.saved_bytes += saved_bytes;
    }

    /// Notes that a load has added a key after all others, with a value from before `floor`.
    pub(in crate::keyspace) fn note_base(&mut self, key: &[u8], floor: Revision) {
        self.pass.get_or_insert_with(|| Pass::new(key, Some(floor)));
    }

    /// Begins again with the oldest value.
    pub(in crate::keyspace) fn rewind(&mut self) {
        (self.next, self.pass, self.has_skipped) = (Revision::default(), None, false);
    }
}

impl Keyspace {
    /// Takes a measurement, by which cold values are packed from now on. The feature level must allow that.
    pub fn note_memory(&mut self, memory: MemoryUse) {
        let (stored_bytes, unripe) = (self.versions_stored_bytes(), self.first_unripe());
        let other_bytes = memory.used_bytes.saturating_sub(stored_bytes);
        let cold = &mut self.packing.cold;
        [cold.begin_bytes, cold.lag_bytes, cold.wait_bytes] =
            [memory.begin_bytes, memory.lag_bytes, memory.wait_bytes]
                .map(|used_bytes| used_bytes.saturating_sub(other_bytes));
        if self.packing.untried_bytes == 0 {
            (cold.next, cold.pass) = (cold.next.max(unripe), None);
        }
    }

    /// Packs cold values also whenever the untried ones exceed this size. The feature level must allow that.
    pub fn limit_plain(&mut self, size_bytes_max: u64) {
        self.packing.cold.plain_bytes_max = size_bytes_max;
    }

    /// Returns an estimate of the memory that packing can still free.
    #[must_use]
    pub fn freeable_bytes(&self) -> u64 {
        let cold = &self.packing.cold;
        let saved = u128::from(self.packing.untried_bytes) * u128::from(cold.saved_bytes);
        (saved / u128::from(cold.tried_bytes.max(1))) as u64
    }

    /// Returns whether the budget is nearly exhausted, and packing has values to try now or awaits their results.
    #[inline]
    #[must_use]
    pub fn awaits_packing(&self) -> bool {
        self.is_above(self.packing.cold.wait_bytes)
            && (self.has_cold_work() || self.packing.offloaded.untried_bytes() > 0)
    }

    /// Returns whether the budget is nearly exhausted, and a commit may give packing more values to try.
    #[inline]
    #[must_use]
    pub fn awaits_ripe_values(&self) -> bool {
        self.is_above(self.packing.cold.wait_bytes)
            && self.ripe_revision() < self.packing.last_untried.min(self.head_revision())
    }

    #[inline]
    pub(super) fn has_cold_work(&self) -> bool {
        self.is_short() && self.can_reach_cold_values()
    }

    #[inline]
    pub(super) fn cold_work_lags(&self) -> bool {
        self.is_above(self.packing.cold.lag_bytes) && self.has_cold_work()
    }

    /// Packs cold values for the rest of the slice, as far as the memory needs it.
    pub(super) fn pack_cold(&mut self, steps: &mut Steps) {
        while !steps.spent() && self.has_cold_work() {
            let (next, listed) = (self.packing.cold.next, self.first_listed());
            if let Some(pass) = self.packing.cold.pass.take() {
                let before = pass.before.expect("a cold pass has an end");
                match self.continue_pass(pass, steps) {
                    None => self.packing.cold.next = before,
                    rest => self.packing.cold.pass = rest,
                }
            } else if next < listed {
                let count = self.keys.held_count() as i64 / PASS_KEYS_PER_REVISION;
                let before = match listed.main - next.main > count + 1 {
                    true => Revision {
                        main: next.main.midpoint(listed.main),
                        sub: 0,
                    },
                    false => listed,
                };
                self.packing.cold.pass = Some(Pass::new(&[], Some(before)));
            } else {
                self.packing.cold.next = self.pack_changes(next, steps);
            }
        }
    }

    /// Tries the values of the history from a revision on. Returns the revision at which to continue.
    fn pack_changes(&mut self, from: Revision, steps: &mut Steps) -> Revision {
        let ripe = self.ripe_revision();
        let mut place = self.history.seek(from);
        while let Some((revision, key)) =
            self.history.change(place).filter(|(at, _)| at.main <= ripe)
        {
            if !(self.is_short() && steps.take_many(HISTORY_STEPS)) {
                return revision;
            }
            self.prefetch_written(place);
            self.keys.update(key.bytes(), |versions| {
                // Below the floor, a sweep may have freed it.
                let record = versions.held().written_at(revision);
                let packing = &mut self.packing;
                if record.is_some_and(|record| record.untried_bytes() > 0) {
                    let is_packed = packing.pack_version(
                        (key, versions),
                        (revision, ripe),
                        (&self.snapshots, &mut self.dropped),
                        steps,
                    );
                    self.tally.packed += u64::from(is_packed);
                }
            });
            place += 1;
        }
        self.first_unripe()
    }

    /// Returns whether memory is short even if the jobs in flight free all of their values.
    #[inline]
    fn is_short(&self) -> bool {
        let (cold, awaited) = (&self.packing.cold, self.packing.offloaded.untried_bytes());
        self.is_above(cold.begin_bytes.saturating_add(awaited))
            || self.packing.untried_bytes > cold.plain_bytes_max.saturating_add(awaited)
    }

    /// Returns whether there are untried values, and the versions have this stored size.
    #[inline]
    fn is_above(&self, stored_bytes: u64) -> bool {
        self.versions_stored_bytes() >= stored_bytes && self.packing.untried_bytes > 0
    }

    #[cold]
    fn can_reach_cold_values(&self) -> bool {
        let Cold { next, pass, .. } = &self.packing.cold;
        let is_worth_a_pass =
            self.packing.untried_bytes >= self.keys.held_count() as u64 * PASS_BYTES_PER_KEY;
        pass.is_some()
            || *next < self.first_unripe() && (*next >= self.first_listed() || is_worth_a_pass)
    }

    #[inline]
    fn versions_stored_bytes(&self) -> u64 {
        self.size_bytes - self.packing.packed_away_bytes
    }

    fn first_unripe(&self) -> Revision {
        Revision {
            main: self.ripe_revision() + 1,
            sub: 0,
        }
    }

    /// Returns the revision from which on the history lists all ripe versions.
    fn first_listed(&self) -> Revision {
        let (first, unripe) = (
            self.history.change(self.history.front()),
            self.first_unripe(),
        );
        first.map_or(unripe, |(revision, _)| revision.min(unripe))
    }
}
