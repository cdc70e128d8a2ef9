//! Tests of jemalloc's page reuse and counters. They need their own program, because the others do not use jemalloc.

#[path = "../src/allocator.rs"]
mod allocator;

use std::hint::black_box;

use kontiki::runtime::heap;

/// Returns the page faults of this thread that needed no disk.
fn fault_count() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("readable");
    let (_, fields) = stat.rsplit_once(") ").expect("a name");
    let count = fields.split(' ').nth(7).expect("the field minflt");
    count.parse().expect("a number")
}

/// Goal: a growing heap takes most of its page faults in `prefault`, and not in the allocations after it.
#[test]
fn allocations_find_mapped_pages() {
    heap::begin_small();
    let faults_after = |prepare: fn()| -> u64 {
        let round = |_| {
            prepare();
            let before = fault_count();
            for _ in 0..20 {
                black_box(vec![1_u8; 1_024].leak());
            }
            fault_count() - before
        };
        (0..1_000).map(round).sum()
    };
    let (plain, prepared) = (faults_after(|| ()), faults_after(heap::prefault));
    assert!(4 * prepared < plain, "{prepared} faults, {plain} without");
}

/// Goal: turnover counts freed bytes too, because a compaction must also trigger a measurement.
#[test]
fn turnover_counts_allocated_and_freed_bytes() {
    let before = heap::thread_turnover_bytes();
    let buffer = black_box(vec![1_u8; 4_096]);
    assert_eq!(heap::thread_turnover_bytes() - before, 4_096);
    drop(buffer);
    assert_eq!(heap::thread_turnover_bytes() - before, 8_192);
}
