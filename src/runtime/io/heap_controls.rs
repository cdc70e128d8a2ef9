//! Controls of jemalloc that its crate does not name, each with its type from jemalloc's manual.

use std::ffi::CStr;

use tikv_jemalloc_ctl::{Name, raw, thread};

/// # Safety
/// The control must have the type `T`. Reads and writes of any value must be safe on every thread.
const unsafe fn control<T>(name: &'static CStr) -> Name<'static, T> {
    // SAFETY: the caller's promise.
    match unsafe { Name::from_c_str(name) } {
        Ok(name) => name,
        Err(_) => panic!("the name is empty"),
    }
}

/// The arena 4096 stands for all arenas.
// SAFETY: a `size_t` that cannot be written.
pub(super) const DIRTY_PAGES: Name<usize> = unsafe { control(c"stats.arenas.4096.pdirty") };
// SAFETY: a `size_t` that cannot be written.
pub(super) const PAGE_BYTES: Name<usize> = unsafe { control(c"arenas.page") };
// SAFETY: an `ssize_t` that cannot be written.
pub(super) const DEFAULT_DECAY_MS: Name<isize> = unsafe { control(c"opt.dirty_decay_ms") };
// SAFETY: a `size_t` that cannot be written.
pub(super) const OVERSIZE_BYTES: Name<usize> = unsafe { control(c"opt.oversize_threshold") };
// SAFETY: a `bool` of the calling thread.
pub(super) const THREAD_HAS_CACHE: Name<bool> = unsafe { control(c"thread.tcache.enabled") };
// SAFETY: an `unsigned` of the calling thread. jemalloc refuses a number that is too high.
pub(super) const THREAD_ARENA: Name<u32> = unsafe { control(c"thread.arena") };

/// Sets the time for which an arena keeps its free pages. Zero returns them at once.
pub(super) fn set_decay_ms(arena: u32, delay: isize) -> tikv_jemalloc_ctl::Result<()> {
    // SAFETY: an `ssize_t`. jemalloc checks the arena and the value.
    unsafe { raw::write(format!("arena.{arena}.dirty_decay_ms\0").as_bytes(), delay) }
}

/// Returns the sum of all bytes that the calling thread has allocated, and of those that it has freed.
#[must_use]
pub fn thread_turnover_bytes() -> u64 {
    thread_local! {
        static COUNTERS: [Option<thread::ThreadLocal<u64>>; 2] =
            [thread::allocatedp::read().ok(), thread::deallocatedp::read().ok()];
    }
    // SAFETY: on Linux, the counters are thread-local variables of C, which outlive all destructors of their thread.
    let read = |counter: &thread::ThreadLocal<u64>| unsafe { counter.get() };
    COUNTERS.with(|counters| counters.iter().flatten().map(read).sum())
}
