//! Tests of jemalloc's page reuse and counters. They need their own program, because the others do not use jemalloc.

#[path = "../src/allocator.rs"]
mod allocator;

use std::hint::black_box;
use std::sync::{LockResult, Mutex, MutexGuard};

use bytes::Bytes;
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::reclaim::relocate::Relocation;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;
use kontiki_runtime::io::heap;
use rkyv::rancor::Error;

/// Sets the heap up as a member does. Tests that depend on the state of the whole heap hold the result.
fn own_heap() -> LockResult<MutexGuard<'static, ()>> {
    static HEAP: Mutex<()> = Mutex::new(());
    let alone = HEAP.lock();
    allocator::install_hooks();
    heap::begin_small();
    alone
}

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
    let _alone = own_heap();
    heap::release_free_pages();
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

/// Goal: a thread that has never allocated can free a buffer beside free pages of the first arena, without a deadlock.
#[test]
fn new_threads_free_without_deadlock() {
    let _alone = own_heap();
    heap::Arena::FIRST.enter();
    assert_eq!(heap::Arena::current(), heap::Arena::FIRST);
    for buffer in [(); 16].map(|()| black_box(vec![1_u8; 1 << 20])) {
        let thread = std::thread::spawn(move || drop(buffer));
        thread.join().expect("it ends");
    }
}

/// Applies and commits one entry.
fn apply(keyspace: &mut Keyspace, effects: Vec<Effect>) {
    let entry = rkyv::to_bytes::<Error>(&effects).expect("an archive");
    let effects = rkyv::access::<rkyv::Archived<Vec<Effect>>, Error>(&entry).expect("valid");
    let (index, steps) = (keyspace.applied_index().next(), &mut Steps::new(usize::MAX));
    assert!(
        ApplyJob::replay(keyspace, index)
            .run(keyspace, effects, steps)
            .is_some()
    );
    keyspace.commit(index);
    assert!(!keyspace.reclaim(steps));
}

/// Goal: one pass closes the holes between small keys, their versions, the index and the leases.
#[test]
fn relocation_closes_holes() {
    let _alone = own_heap();
    let (mut keyspace, mut rng) = (Keyspace::new(), fastrand::Rng::with_seed(1));
    let leases = Vec::from_iter((0..100_000).map(|_| rng.i64(1..)));
    for &id in &leases {
        let put = Effect::Put {
            key: format!("{:032x}", rng.u128(..)).into(),
            value: Bytes::from_static(&[0; 40]),
            lease: id,
        };
        apply(
            &mut keyspace,
            vec![Effect::GrantLease { id, ttl_seconds: 1 }, put],
        );
    }
    for five in leases.chunks(6).map(|six| &six[1..]) {
        apply(
            &mut keyspace,
            five.iter().map(|&id| Effect::EndLease { id }).collect(),
        );
    }
    let revision = keyspace.head_revision();
    apply(&mut keyspace, vec![Effect::Compact { revision }]);
    let hole_bytes = || {
        heap::allocated_bytes();
        heap::hole_bytes()
    };
    let (before, _bypass) = (hole_bytes(), heap::CacheBypass::begin());
    let mut pass = Relocation::new(heap::large_bytes());
    while !pass.run(&mut keyspace, &mut Steps::new(100)) {}
    let after = hole_bytes();
    println!("holes of {before} bytes before the pass, {after} after it");
    assert!(10 * after < before);
}
