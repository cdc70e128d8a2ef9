//! The allocator and its settings. They are part of the program, so every way of building it has them.
//!
//! Hooks make jemalloc return freed pages in the same way on every host: by `madvise`, which never splits a mapping.
//! They run inside the allocator, so they must not allocate.

#![expect(unsafe_code, reason = "jemalloc's options and hooks are C interfaces")]

use std::ffi::{c_uint, c_void};
use std::sync::LazyLock;

use kontiki_runtime::io::heap;
use rustix::mm::{Advice, madvise};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use tikv_jemalloc_ctl::{arenas, raw};
use tikv_jemalloc_sys::extent_hooks_t;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Asks for huge pages. A put meets keys at random, so it mostly waits for memory, and on a virtual machine a TLB miss
/// doubles that wait. This saves 6 to 9 % of the CPU per put, for about 20 MiB of resident memory. A member gets them
/// only once its heap is large (`src/runtime/io/heap.rs`).
///
/// Also lets an allocation of any size reuse freed pages. By default a run of them serves only requests above a 64th of its
/// size. So after a large compaction, new values would take new pages while the freed ones are still resident.
///
/// The default of four arenas for each CPU would cost a large server memory, and time in each measurement of the heap.
///
/// By default, each allocation of 16 KiB or more gets a further page, for a random offset. That is up to a quarter more
/// memory, which the budget would not count and no defragmentation could free.
// SAFETY: jemalloc defines this symbol weakly, as a pointer to a C string, so that a program can replace it. A reference to
// an array is a thin pointer, and the array ends with a zero.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 71] =
    b"thp:always,lg_extent_max_active_fit:63,narenas:8,cache_oblivious:false\0";

static DEFAULT_HOOKS: LazyLock<&extent_hooks_t> = LazyLock::new(|| {
    // SAFETY: the value is a pointer to a constant of jemalloc, because no other hooks are installed before this read.
    unsafe { raw::read(b"arena.0.extent_hooks\0") }.expect("the first arena exists")
});

static HOOKS: LazyLock<extent_hooks_t> = LazyLock::new(|| extent_hooks_t {
    alloc: Some(map),
    dalloc: None,
    // Under `vm.overcommit_memory=2`, the default replaces each run of free pages by a mapping of its own. A fragmented
    // heap then exceeds `vm.max_map_count`, and the next allocation fails.
    decommit: None,
    purge_forced: Some(purge),
    purge_lazy: Some(purge_locked),
    merge: Some(merge),
    ..**DEFAULT_HOOKS
});

/// Creates all arenas, and gives them the hooks.
pub(crate) fn install_hooks() {
    // Where all memory gets huge pages, the header of each arena would take 2 MiB.
    let had_huge_pages = transparent_huge_pages_are_disabled() == Ok(false)
        && disable_transparent_huge_pages(true).is_ok();
    heap::create_oversize_arena();
    for arena in 0..arenas::narenas::read().expect("a control of jemalloc") {
        let name = format!("arena.{arena}.extent_hooks\0");
        // The first write creates the arena. Other hooks than the default would request huge pages for its header.
        for hooks in [*DEFAULT_HOOKS, &*HOOKS] {
            // SAFETY: the value is a pointer to hooks, which are static and which jemalloc only reads. They can take over
            // the existing memory of an arena, because they map memory with the default hook.
            unsafe { raw::write(name.as_bytes(), hooks) }.expect("memory for an arena");
        }
    }
    if had_huge_pages {
        // Ignores errors: only speed depends on it.
        let _ = disable_transparent_huge_pages(false);
    }
}

/// Maps memory that is writable at once. Under `vm.overcommit_memory=2`, jemalloc would map each part again at its first
/// use, and so lose the request for huge pages.
unsafe extern "C" fn map(
    hooks: *mut extent_hooks_t,
    address: *mut c_void,
    size: usize,
    alignment: usize,
    zero: *mut bool,
    commit: *mut bool,
    arena: c_uint,
) -> *mut c_void {
    let default = DEFAULT_HOOKS.alloc.expect("jemalloc requires this hook");
    // SAFETY: the arguments are jemalloc's. The hook may commit memory unasked, and reports that in `commit`.
    unsafe {
        *commit = true;
        default(hooks, address, size, alignment, zero, commit, arena)
    }
}

/// Permits each merge of adjacent runs of pages, as the default does for mapped memory.
///
/// jemalloc holds the arena's lock here. If the thread has never allocated, the default would allocate its cache, and wait
/// for that lock forever.
extern "C" fn merge(
    _hooks: *mut extent_hooks_t,
    _first: *mut c_void,
    _first_size: usize,
    _second: *mut c_void,
    _second_size: usize,
    _is_committed: bool,
    _arena: c_uint,
) -> bool {
    false
}

/// Returns free pages to the kernel. Returns `true` on failure; jemalloc then calls [`purge_locked`].
unsafe extern "C" fn purge(
    hooks: *mut extent_hooks_t,
    address: *mut c_void,
    size: usize,
    offset: usize,
    length: usize,
    arena: c_uint,
) -> bool {
    // SAFETY: the arguments are jemalloc's, and name mapped pages that hold no allocation.
    unsafe {
        // Splits the huge pages that are partly in use. Otherwise they stay allocated until the kernel is short of memory.
        let _ = madvise(address.byte_add(offset), length, Advice::LinuxCold);
        let default = DEFAULT_HOOKS.purge_forced;
        default.is_none_or(|purge| purge(hooks, address, size, offset, length, arena))
    }
}

/// Returns free pages of a member with `--memory-mlock` to the kernel. Returns `true` on failure.
unsafe extern "C" fn purge_locked(
    _hooks: *mut extent_hooks_t,
    address: *mut c_void,
    _size: usize,
    offset: usize,
    length: usize,
    _arena: c_uint,
) -> bool {
    let advice = Advice::LinuxDontneedLocked;
    // SAFETY: jemalloc names mapped pages that hold no allocation, and assumes nothing about their later content.
    unsafe { madvise(address.byte_add(offset), length, advice) }.is_err()
}
