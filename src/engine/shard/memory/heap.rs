//! Defragmentation of the heap: when the keyspace is relocated, when writes wait for that, and when pages are released.
//!
//! The budget counts allocated memory, so that a deletion makes room at once. The kernel also counts *holes* (the free
//! parts of slabs in use) and free pages. This module keeps both within the slack beside the budget.
//!
//! Shards may share slabs, so all figures are those of the process, and every shard runs a pass. A pass needs a new cause,
//! because some holes are not the keyspace's.

use super::thresholds::Thresholds;
use crate::base::Instant;
use crate::base::limits::{
    HEAP_LASTING_DIVISOR, HEAP_LASTING_TIME, HEAP_ROOM_DIVISOR, HEAP_WASTE_BYTES_MIN,
};
use crate::keyspace::Keyspace;
use crate::keyspace::reclaim::relocate::Relocation;
use crate::keyspace::steps::Steps;
use crate::shard::Shard;

/// Measurement of the process's heap.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeapUsage {
    /// Allocated memory, without that of clients.
    pub used_bytes: u64,
    /// Sum of [`Keyspace::reader_bytes`] over the other shards. It is no part of `used_bytes`.
    pub other_reader_bytes: u64,
    pub hole_bytes: u64,
    /// Free pages that are still resident.
    pub free_page_bytes: u64,
    /// Sum of [`Keyspace::freed_bytes`] over all shards. Never falls.
    pub freed_bytes: u64,
    /// Size from which an allocation has pages of its own.
    pub large_bytes: usize,
    /// Whether another shard has a pass in progress.
    pub has_other_pass: bool,
}

/// Tasks of the driver after a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeapEffects {
    /// A pass is in progress: bypass the allocator's thread cache, which would hand out the places that were just left.
    pub has_pass: bool,
    /// Return the free pages to the kernel.
    pub releases_pages: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Heap {
    pass: Option<Relocation>,
    /// Last measurement.
    pub(crate) usage: HeapUsage,
    /// [`HeapUsage::freed_bytes`] at the start of the last pass, and the lowest measurement of holes since then.
    freed_bytes: u64,
    hole_bytes_min: u64,
    /// Whether the last pass has left versions that readers held.
    has_skipped: bool,
    /// Times since which holes and free pages exceed their lasting limit.
    holes_since: Option<Instant>,
    free_pages_since: Option<Instant>,
    /// Value of [`written_bytes`] from which writes wait for the next measurement.
    written_bytes_max: Option<u64>,
}

impl Heap {
    pub(crate) fn measured(
        &mut self,
        usage: HeapUsage,
        keyspace: &Keyspace,
        budget_bytes: u64,
        now: Instant,
    ) -> HeapEffects {
        self.usage = usage;
        // A follower may exceed its budget. No pass helps against that.
        let budget = budget_bytes.max(usage.used_bytes);
        let thresholds = Thresholds::of(budget);
        let limit = thresholds.waste_bytes;
        let lasting = (usage.used_bytes / HEAP_LASTING_DIVISOR).clamp(HEAP_WASTE_BYTES_MIN, limit);

        self.hole_bytes_min = self.hole_bytes_min.min(usage.hole_bytes);
        let cause =
            (usage.freed_bytes - self.freed_bytes).max(usage.hole_bytes - self.hole_bytes_min);
        let is_due = match has_lasted(&mut self.holes_since, usage.hole_bytes > lasting, now) {
            true => cause > lasting / 2 || self.has_skipped,
            false => usage.hole_bytes > limit && cause > limit / 2,
        };
        if is_due && self.pass.is_none() {
            self.pass = Some(Relocation::new(usage.large_bytes));
            (self.freed_bytes, self.hole_bytes_min) = (usage.freed_bytes, usage.hole_bytes);
        }

        let occupied = usage.used_bytes + usage.hole_bytes;
        let room = budget.saturating_add(2 * limit).saturating_sub(occupied);
        let growth = (room / HEAP_ROOM_DIVISOR).max(thresholds.growth_bytes);
        self.written_bytes_max =
            (self.has_pass() || usage.has_other_pass).then(|| written_bytes(keyspace) + growth);

        // Otherwise free pages stay, because their reuse saves page faults.
        let free = usage.free_page_bytes;
        let releases_pages = has_lasted(&mut self.free_pages_since, free > lasting, now)
            || free > HEAP_WASTE_BYTES_MIN && (self.has_pass() || free + limit > room);
        self.free_pages_since.take_if(|_| releases_pages);
        HeapEffects {
            has_pass: self.has_pass(),
            releases_pages,
        }
    }

    pub(crate) fn has_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// Returns whether writes and a follower's applies must wait, because they would outrun a pass.
    #[inline]
    pub(crate) fn holds_writes(&self, keyspace: &Keyspace) -> bool {
        self.written_bytes_max
            .is_some_and(|max| written_bytes(keyspace) >= max)
    }

    /// Works on the pass for the rest of the slice. Returns whether more is left.
    #[inline]
    pub(crate) fn relocate(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        if let Some(pass) = self.pass.take_if(|pass| pass.run(keyspace, steps)) {
            (self.has_skipped, self.holes_since) = (pass.has_skipped(), None);
            self.written_bytes_max
                .take_if(|_| !self.usage.has_other_pass);
        }
        self.has_pass()
    }
}

impl Shard {
    /// Takes a measurement of the heap, right before a tick. While any shard has a pass, each tick needs one.
    pub fn heap_measured(&mut self, usage: HeapUsage, now: Instant) -> HeapEffects {
        if self.is_fenced() {
            return HeapEffects::default();
        }
        let (state, budget) = (&mut self.state, self.settings.memory_budget_bytes);
        let had_pass = state.heap.has_pass();
        self.counts.heap_delays += u64::from(state.heap.holds_writes(&state.keyspace));
        let effects = state.heap.measured(usage, &state.keyspace, budget, now);
        self.counts.heap_passes += u64::from(effects.has_pass && !had_pass);
        effects
    }
}

/// Returns the memory that the keyspace has ever taken. Freed memory may only have become holes, so it makes no room.
fn written_bytes(keyspace: &Keyspace) -> u64 {
    keyspace.stored_bytes() + keyspace.freed_bytes()
}

/// Returns whether a condition has been true for [`HEAP_LASTING_TIME`].
fn has_lasted(since: &mut Option<Instant>, is_true: bool, now: Instant) -> bool {
    *since = is_true.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.since(since) >= HEAP_LASTING_TIME)
}
