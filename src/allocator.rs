//! The allocator and its settings. They are part of the program, so every way of building it has them.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Asks for huge pages. A put meets keys at random, so it mostly waits for memory, and on a virtual machine a TLB miss
/// doubles that wait. This saves 6 to 9 % of the CPU per put, for about 20 MiB of resident memory. A member gets them
/// only once its heap is large (`src/node/io/heap.rs`).
///
/// Also lets an allocation of any size reuse freed pages. By default a run of them serves only requests above a 64th of its
/// size. So after a large compaction, new values would take new pages while the freed ones are still resident.
///
/// The default of four arenas for each CPU would cost a large server memory, and time in each measurement of the heap.
///
/// By default, each allocation of 16 KiB or more gets a further page, for a random offset. That is up to a quarter more
/// memory, which the budget would not count and no defragmentation could free.
#[expect(unsafe_code, reason = "jemalloc finds its options by a symbol")]
// SAFETY: jemalloc defines this symbol weakly, as a pointer to a C string, so that a program can replace it. A reference to
// an array is a thin pointer, and the array ends with a zero.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 71] =
    b"thp:always,lg_extent_max_active_fit:63,narenas:8,cache_oblivious:false\0";
