//! Measurements of the heap, the size of its pages, and the allocator's controls.
//!
//! The allocator asks for huge pages, which make a large keyspace faster. Each of its arenas then takes memory in steps
//! of 2 MiB, which doubles a small member. So the kernel is told to ignore that wish until the heap has grown.
//!
//! The kernel also merges small pages into huge ones over time, and so fills the gaps that the allocator has released. The
//! allocator does not know that, and never releases them again. So huge pages are also off while such memory is large.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{KIB, MIB, PAGE_SIZE_BYTES, STAGING_CHUNK_BYTES};
use kontiki_host::clock::Clock;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use tikv_jemalloc_ctl::{Access, stats};

use super::background::spawn_background;
pub use super::heap_controls::thread_turnover_bytes;
use super::heap_controls::{
    DEFAULT_DECAY_MS, DIRTY_PAGES, OVERSIZE_BYTES, PAGE_BYTES, THREAD_ARENA, THREAD_HAS_CACHE,
    set_decay_ms,
};

/// Largest huge page that the limits below and the slack of the memory budget have room for.
const HUGE_PAGE_BYTES_MAX: u64 = 2 * MIB;
/// Allocated memory from which new memory has huge pages. The kernel converts the older pages over time.
const HUGE_PAGES_FROM_BYTES: u64 = 96 * MIB;
/// Resident memory unknown to the allocator above which huge pages are off: this part of the allocated memory, or the
/// minimum. That covers stacks, and the last huge page of each arena.
const UNKNOWN_DIVISOR: u64 = 32;
const UNKNOWN_BYTES_MIN: u64 = 24 * MIB;
/// Time between two measurements of that memory. By default, the kernel merges 16 MiB in 10 s.
const UNKNOWN_INTERVAL: Duration = Duration::from_secs(1);

/// Free memory that [`prefault`] maps: enough for the writes of one tick at a low rate.
const PREFAULT_BYTES: usize = STAGING_CHUNK_BYTES + 48 * KIB as usize;

/// `None` if this process leaves the setting alone.
static HUGE_PAGES: Mutex<Option<HugePages>> = Mutex::new(None);

#[derive(Default)]
struct HugePages {
    are_on: bool,
    /// `None` until the heap has been large.
    checked_at: Option<Instant>,
}

impl HugePages {
    /// Returns `None` on a kernel whose huge pages are too large, such as 512 MiB with pages of 64 KiB.
    fn for_page_size(page_bytes: u64) -> Option<HugePages> {
        // A huge page replaces a page table, whose entries have 8 bytes.
        (page_bytes / 8 * page_bytes <= HUGE_PAGE_BYTES_MAX).then(HugePages::default)
    }

    fn adjust(&mut self, allocated_bytes: u64, now: Instant) {
        let is_due = match self.checked_at {
            Some(at) => now.since(at) >= UNKNOWN_INTERVAL,
            None => allocated_bytes >= HUGE_PAGES_FROM_BYTES,
        };
        if !is_due {
            return;
        }
        self.checked_at = Some(now);
        let limit = (allocated_bytes / UNKNOWN_DIVISOR).max(UNKNOWN_BYTES_MIN);
        let are_on = unknown_bytes().is_none_or(|bytes| bytes <= limit);
        if are_on != self.are_on && disable_transparent_huge_pages(!are_on).is_ok() {
            self.are_on = are_on;
        }
    }
}

/// Turns huge pages off until [`allocated_bytes`] finds a large heap. They stay off if the parent process chose so, or
/// if they are too large.
pub fn begin_small() {
    if transparent_huge_pages_are_disabled() == Ok(false)
        && disable_transparent_huge_pages(true).is_ok()
        && let Ok(mut pages) = HUGE_PAGES.lock()
    {
        *pages = HugePages::for_page_size(rustix::param::page_size() as u64);
    }
}

/// Measures the heap, and turns huge pages on or off. Returns the memory that the allocator has handed out.
pub fn allocated_bytes() -> u64 {
    let refreshed = tikv_jemalloc_ctl::epoch::advance();
    let allocated = refreshed.and_then(|_| stats::allocated::read());
    let bytes = allocated.map_or(0, |bytes| bytes as u64);
    if let Ok(Some(pages)) = HUGE_PAGES.try_lock().as_deref_mut() {
        pages.adjust(bytes, Clock::new().now());
    }
    bytes
}

/// Returns the free memory in slabs that are in use, at the last measurement.
#[must_use]
pub fn hole_bytes() -> u64 {
    let [active, allocated] = [stats::active::read(), stats::allocated::read()];
    active.unwrap_or(0).saturating_sub(allocated.unwrap_or(0)) as u64
}

/// Returns the free pages that are resident, at the last measurement.
pub fn free_page_bytes() -> u64 {
    (DIRTY_PAGES.read().unwrap_or(0) * page_bytes()) as u64
}

/// Returns the size from which an allocation is not part of a slab.
#[must_use]
pub fn large_bytes() -> usize {
    4 * page_bytes()
}

/// Returns the allocator's page size, which may exceed the kernel's.
fn page_bytes() -> usize {
    PAGE_BYTES.read().unwrap_or(0)
}

/// Returns the anonymous resident memory beyond what the allocator has counted at the last measurement.
fn unknown_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let field = |index| statm.split(' ').nth(index)?.parse::<usize>().ok();
    let anonymous = field(1)?.saturating_sub(field(2)?) * rustix::param::page_size();
    Some(anonymous.saturating_sub(stats::resident::read().ok()?) as u64)
}

/// Takes the page faults of this thread's next allocations now. The allocator reuses freed pages before it takes new ones.
pub fn prefault() {
    let mut buffer = Box::<[u8]>::new_uninit_slice(PREFAULT_BYTES);
    for byte in buffer.iter_mut().step_by(PAGE_SIZE_BYTES as usize) {
        byte.write(1);
    }
    std::hint::black_box(buffer);
}

/// Returns the free pages of all arenas to the kernel. Otherwise they stay resident for seconds, and no other arena can use
/// them. Afterwards, each arena has the default delay. Blocks for as long as that takes.
pub fn release_free_pages() {
    let delay = DEFAULT_DECAY_MS.read();
    let (Ok(delay), Ok(arenas)) = (delay, tikv_jemalloc_ctl::arenas::narenas::read()) else {
        return;
    };
    for arena in 0..arenas {
        // A delay of zero purges at once. Ignores errors: an arena that was never used has no settings.
        let _ = [0, delay].map(|delay| set_decay_ms(arena, delay));
    }
}

/// Creates the last arena, which serves the largest allocations. Only such an allocation creates it.
pub fn create_oversize_arena() {
    let threshold_bytes = OVERSIZE_BYTES.read().unwrap_or(0);
    std::hint::black_box(Vec::<u8>::with_capacity(threshold_bytes));
    // jemalloc has no background thread yet, so it has set this arena to purge at each free. That would block a core.
    // This call restores the default delay.
    release_free_pages();
}

/// Runs `work` while the arena of the largest allocations returns freed pages at once: small allocations cannot reuse them.
/// Then runs [`release_free_pages`]. Blocks.
pub fn releasing_pages<T>(work: impl FnOnce() -> T) -> T {
    if let Ok(arenas) = tikv_jemalloc_ctl::arenas::narenas::read() {
        // Ignores errors: the pages then return seconds later.
        let _ = set_decay_ms(arenas - 1, 0);
    }
    let result = work();
    release_free_pages();
    result
}

/// Runs [`release_free_pages`] on a background thread, unless one is at it.
pub fn release_free_pages_in_background() {
    static IS_RUNNING: AtomicBool = AtomicBool::new(false);
    let release = || {
        release_free_pages();
        IS_RUNNING.store(false, Ordering::Relaxed);
    };
    if !IS_RUNNING.swap(true, Ordering::Relaxed) && spawn_background("heap", release).is_err() {
        IS_RUNNING.store(false, Ordering::Relaxed);
    }
}

/// Turns the allocator's cache off for the thread that holds it.
pub struct CacheBypass(PhantomData<*const ()>);

static BYPASS_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// A core may have several shards.
    static THREAD_BYPASS_COUNT: Cell<usize> = const { Cell::new(0) };
}

impl CacheBypass {
    #[must_use]
    pub fn begin() -> CacheBypass {
        BYPASS_COUNT.fetch_add(1, Ordering::Relaxed);
        CacheBypass::set_thread_count(THREAD_BYPASS_COUNT.get() + 1);
        CacheBypass(PhantomData)
    }

    /// Returns the number of bypasses in the process.
    pub fn count() -> usize {
        BYPASS_COUNT.load(Ordering::Relaxed)
    }

    fn set_thread_count(count: usize) {
        THREAD_BYPASS_COUNT.set(count);
        // Ignores errors: the name and the type are fixed, and `tests/heap.rs` checks the effect.
        let _ = THREAD_HAS_CACHE.write(count == 0);
    }
}

impl Drop for CacheBypass {
    fn drop(&mut self) {
        BYPASS_COUNT.fetch_sub(1, Ordering::Relaxed);
        CacheBypass::set_thread_count(THREAD_BYPASS_COUNT.get() - 1);
    }
}

/// Arena of the allocator. Freed memory returns to the arena that it came from, whichever thread frees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arena(Option<u32>);

impl Arena {
    pub const FIRST: Arena = Arena(Some(0));

    /// Returns the arena of the calling thread.
    pub fn current() -> Arena {
        Arena(THREAD_ARENA.read().ok())
    }

    /// Makes the calling thread allocate from this arena.
    pub fn enter(self) {
        // Ignores errors: the thread then keeps its own arena.
        let _ = self.0.map(|number| THREAD_ARENA.write(number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: huge pages of 32 MiB or 512 MiB, as on some ARM kernels, are never turned on.
    #[test]
    fn large_huge_pages_stay_off() {
        let may_turn_on = [4, 16, 64].map(|kib| HugePages::for_page_size(kib * KIB).is_some());
        assert_eq!(may_turn_on, [true, false, false]);
    }
}
