//! Size of the heap, and the size of its pages.
//!
//! The allocator asks for huge pages, which make a large keyspace faster. Each of its arenas then takes memory in steps
//! of 2 MiB, which doubles a small member. So the kernel is told to ignore that wish until the heap has grown.

use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_engine::base::limits::{KIB, MIB, PAGE_SIZE_BYTES, RECENT_CHUNK_BYTES};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use tikv_jemalloc_ctl::{Access, AsName, thread};

/// Allocated memory from which new memory has huge pages. The kernel converts the older pages over time.
const HUGE_PAGES_FROM_BYTES: u64 = 96 * MIB;

/// Free memory that [`prefault`] maps: enough for the writes of one tick at a low rate.
const PREFAULT_BYTES: usize = RECENT_CHUNK_BYTES + 48 * KIB as usize;

static IS_SMALL: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off until [`allocated_bytes`] finds a large heap. They stay off if the parent process chose so.
pub fn begin_small() {
    if transparent_huge_pages_are_disabled() == Ok(false) {
        IS_SMALL.store(
            disable_transparent_huge_pages(true).is_ok(),
            Ordering::Relaxed,
        );
    }
}

/// Returns the memory that the allocator has handed out, and turns huge pages on if that is much.
pub fn allocated_bytes() -> u64 {
    let refreshed = tikv_jemalloc_ctl::epoch::advance();
    let allocated = refreshed.and_then(|_| tikv_jemalloc_ctl::stats::allocated::read());
    let bytes = allocated.map_or(0, |bytes| bytes as u64);
    if bytes >= HUGE_PAGES_FROM_BYTES && IS_SMALL.swap(false, Ordering::Relaxed) {
        // Ignores errors: only speed depends on it.
        let _ = disable_transparent_huge_pages(false);
    }
    bytes
}

/// Returns the sum of all bytes that the calling thread has allocated, and of those that it has freed.
#[must_use]
pub fn thread_turnover_bytes() -> u64 {
    thread_counters().iter().sum()
}

/// Returns the bytes that the calling thread has allocated, less those that it has freed.
pub(crate) fn thread_balance_bytes() -> u64 {
    let [allocated, freed] = thread_counters();
    allocated.saturating_sub(freed)
}

fn thread_counters() -> [u64; 2] {
    thread_local! {
        static COUNTERS: [Option<thread::ThreadLocal<u64>>; 2] =
            [thread::allocatedp::read().ok(), thread::deallocatedp::read().ok()];
    }
    COUNTERS.with(|counters| counters.map(|counter| counter.map_or(0, thread::ThreadLocal::get)))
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
/// them. Blocks for as long as that takes.
pub fn release_free_pages() {
    let delay: Result<isize, _> = b"opt.dirty_decay_ms\0".name().read();
    let (Ok(delay), Ok(arenas)) = (delay, tikv_jemalloc_ctl::arenas::narenas::read()) else {
        return;
    };
    for arena in 0..arenas {
        let name = format!("arena.{arena}.dirty_decay_ms\0");
        // A delay of zero purges at once. Ignores errors: an arena that was never used has no settings.
        let _ = [0, delay].map(|delay| name.name().write(delay));
    }
}

/// Arena of the allocator. Freed memory returns to the arena that it came from, whichever thread frees it.
#[derive(Clone, Copy)]
pub(crate) struct Arena(Option<u32>);

impl Arena {
    const OF_THREAD: &[u8] = b"thread.arena\0";

    /// Returns the arena of the calling thread.
    pub(crate) fn current() -> Arena {
        Arena(Self::OF_THREAD.name().read().ok())
    }

    /// Makes the calling thread allocate from this arena.
    pub(crate) fn enter(self) {
        // Ignores errors: the thread then keeps its own arena.
        let _ = self.0.map(|number| Self::OF_THREAD.name().write(number));
    }
}
