//! The driver's part of defragmentation: measures the heap for one shard, and sets the allocator up as the shard decides.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{MIB, SLICE_STEPS_MAX};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::replay::Replayer;
use kontiki_engine::shard::{HeapEffects, HeapUsage};
use kontiki_runtime::io::heap::{self, CacheBypass};

/// Bytes that a core allocates or frees before it measures the memory early.
const MEASURE_TURNOVER_BYTES: u64 = 2 * MIB;
/// Age at which a shard with little work measures the memory of the process again. That costs more than an idle tick.
const MEMORY_MEASURE_IDLE: Duration = Duration::from_secs(1);

/// See [`HeapUsage::freed_bytes`].
static FREED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Sums of [`Keyspace::reader_bytes`] and of [`Keyspace::stored_bytes`] over all shards.
static KEYSPACE_BYTES: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

/// Measurements of the heap for one shard.
#[derive(Default)]
pub struct HeapMeter {
    /// Last measurement.
    pub(super) usage: HeapUsage,
    measured_at: Instant,
    /// Values of [`heap::thread_turnover_bytes`] and of the shard's freed bytes at that time.
    turnover_bytes: u64,
    freed_bytes: u64,
    /// Part of [`KEYSPACE_BYTES`] that this shard has added.
    keyspace_bytes: [u64; 2],
    /// Held during a pass.
    bypass: Option<CacheBypass>,
}

impl HeapMeter {
    /// Runs one slice of a replay within a memory budget. Returns the result of [`Replayer::run`].
    pub fn replay(&mut self, replayer: &mut Replayer, budget_bytes: u64, now: Instant) -> bool {
        if self.has_turnover() {
            let usage = self.measure(heap::allocated_bytes(), replayer.freed_bytes(), now);
            self.perform(replayer.heap_measured(usage, budget_bytes, now));
        }
        replayer.run(&mut Steps::new(SLICE_STEPS_MAX))
    }

    /// Returns whether the last measurement may be stale. A measurement costs as much as a put.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.has_turnover()
            || now.since(self.measured_at) >= MEMORY_MEASURE_IDLE
            || self.usage.has_other_pass
            || CacheBypass::count() > 0
    }

    fn has_turnover(&self) -> bool {
        heap::thread_turnover_bytes() - self.turnover_bytes >= MEASURE_TURNOVER_BYTES
    }

    /// Completes the measurement of a running shard. `used_bytes` is without the memory that clients have booked.
    pub(super) fn measure_shard(
        &mut self,
        used_bytes: u64,
        keyspace: &Keyspace,
        now: Instant,
    ) -> HeapUsage {
        let own = [keyspace.reader_bytes(), keyspace.stored_bytes()];
        let before = std::mem::replace(&mut self.keyspace_bytes, own);
        let [reader_bytes, stored_bytes] = [0, 1].map(|at| {
            let change = own[at].wrapping_sub(before[at]);
            KEYSPACE_BYTES[at]
                .fetch_add(change, Ordering::Relaxed)
                .wrapping_add(change)
        });
        // Clients also book values that they share with a keyspace, which must not hide the data of other shards.
        let used_bytes = used_bytes.saturating_sub(reader_bytes).max(stored_bytes);
        // The shard subtracts the memory of its own readers.
        self.measure(used_bytes + own[0], keyspace.freed_bytes(), now);
        self.usage.other_reader_bytes = reader_bytes - own[0];
        self.usage
    }

    /// Completes the measurement that has just returned `used_bytes`.
    fn measure(&mut self, used_bytes: u64, freed_bytes: u64, now: Instant) -> HeapUsage {
        (self.measured_at, self.turnover_bytes) = (now, heap::thread_turnover_bytes());
        let before = std::mem::replace(&mut self.freed_bytes, freed_bytes);
        // The keyspace of an installed checkpoint counts from zero.
        let freed = self.freed_bytes.saturating_sub(before);
        self.usage = HeapUsage {
            used_bytes,
            other_reader_bytes: 0,
            hole_bytes: heap::hole_bytes(),
            free_page_bytes: heap::free_page_bytes(),
            freed_bytes: FREED_BYTES.fetch_add(freed, Ordering::Relaxed) + freed,
            large_bytes: heap::large_bytes(),
            has_other_pass: CacheBypass::count() > usize::from(self.bypass.is_some()),
        };
        self.usage
    }

    pub(super) fn perform(&mut self, effects: HeapEffects) {
        if effects.has_pass != self.bypass.is_some() {
            self.bypass = effects.has_pass.then(CacheBypass::begin);
        }
        if effects.releases_pages {
            heap::release_free_pages_in_background();
        }
    }
}
