//! Defragmentation: when a pass begins, that it does not repeat itself, and how writes wait for it.

use kontiki_engine::base::limits::{HEAP_LASTING_TIME, MIB};
use kontiki_engine::shard::event::{LocalRequest, Request};
use kontiki_engine::shard::{HeapEffects, HeapUsage};

use crate::shard::cluster::{Cluster, assert_renewed, renewal};
use crate::shard::driver::{Disk, Driver, put, random_value, settings};
use crate::shard::group::Group;

/// Returns a member with a budget of 1,600 MiB, so that holes of 100 MiB are its limit.
fn started() -> Driver {
    let mut settings = settings();
    settings.memory_budget_bytes = 1_600 * MIB;
    Driver::start(Disk::default(), settings)
}

fn usage(hole_mib: u64, freed_mib: u64) -> HeapUsage {
    HeapUsage {
        used_bytes: 160 * MIB,
        hole_bytes: hole_mib * MIB,
        freed_bytes: freed_mib * MIB,
        large_bytes: 16_384,
        ..HeapUsage::default()
    }
}

/// Hands in a measurement, and completes the work that follows.
fn measure(driver: &mut Driver, usage: HeapUsage) -> HeapEffects {
    let effects = driver.shard.heap_measured(usage, driver.now);
    driver.tick();
    driver.settle();
    effects
}

/// Does the same twice, the second time after waste counts as lasting. Returns the second effects.
fn measure_later(driver: &mut Driver, usage: HeapUsage) -> HeapEffects {
    assert_eq!(measure(driver, usage), HeapEffects::default());
    driver.now = driver.now + HEAP_LASTING_TIME;
    measure(driver, usage)
}

/// Goal: large holes start a pass at once, smaller ones if they last. Holes that a pass has left need a new cause.
#[test]
fn pass_needs_holes_and_a_cause() {
    let driver = &mut started();
    assert!(!measure_later(driver, usage(19, 1_000)).has_pass);
    assert!(measure_later(driver, usage(99, 1_000)).has_pass);
    assert!(measure(driver, usage(300, 1_000)).has_pass, "more holes");
    assert!(measure(driver, usage(300, 1_100)).has_pass, "other holes");
    for _ in 0..3 {
        assert!(!measure_later(driver, usage(300, 1_100)).has_pass);
    }
}

/// Goal: a version that a reader holds is not duplicated, and moves once the reader is gone.
#[test]
fn pass_returns_for_held_versions() {
    let driver = &mut started();
    assert!(driver.call(put("a", vec![b'v'; 10_000])).1.is_ok());
    let read = driver.contents();
    assert!(measure(driver, usage(300, 0)).has_pass);
    let address = read[&b"a"[..]].as_ptr();
    assert_eq!(driver.contents()[&b"a"[..]].as_ptr(), address);
    drop(read);
    assert!(measure_later(driver, usage(300, 0)).has_pass);
    assert_ne!(driver.contents()[&b"a"[..]].as_ptr(), address);
    assert!(!measure_later(driver, usage(300, 0)).has_pass);
}

/// Goal: free pages stay for reuse, unless they last or the budget needs their room.
#[test]
fn free_pages_are_released() {
    let driver = &mut started();
    let free = |mib| HeapUsage {
        free_page_bytes: mib * MIB,
        ..usage(0, 0)
    };
    assert!(!measure_later(driver, free(19)).releases_pages);
    assert!(measure_later(driver, free(1_500)).releases_pages);
    assert!(measure(driver, free(1_600)).releases_pages);
}

/// Goal: beside a pass without room, a leader and a follower apply a little in each tick, reject nothing, and do not spin.
#[test]
fn writes_wait_for_a_lagging_pass() {
    for is_leader in [true, false] {
        let mut group = Group::start(3, 16 << 20);
        let leader = group.leader();
        let slow = if is_leader {
            leader
        } else {
            group.followers()[0]
        };
        let applied_after = |group: &mut Group, has_other_pass, puts| {
            let crowded = HeapUsage {
                hole_bytes: u64::MAX,
                used_bytes: 0,
                has_other_pass,
                ..usage(0, 0)
            };
            measure(group.member(slow), crowded);
            let requests = (0..puts).map(|_: usize| put("a", random_value(10_000)));
            group.member(leader).ask(requests.collect());
            group.settle();
            group.member(slow).shard.keyspace().tally().puts
        };
        let first = applied_after(&mut group, true, 200);
        let second = applied_after(&mut group, true, 0);
        assert!(
            0 < first && first < second && second < 150,
            "{first}, {second}"
        );
        assert_eq!(applied_after(&mut group, false, 0), 200);
    }
}

/// Goal: a follower whose applies wait for a pass renews leases as soon as it leads.
#[test]
fn renewals_pass_held_applies() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(60);
    let group = &mut cluster.group;
    let (leader, slow) = (group.leader(), group.followers()[0]);
    let crowded = HeapUsage {
        hole_bytes: u64::MAX,
        has_other_pass: true,
        ..HeapUsage::default()
    };
    measure(group.member(slow), crowded);
    let mut puts = 0;
    while cluster.group.member(slow).shard.keyspace().tally().puts == puts {
        assert!(puts < 100, "no apply waits");
        cluster
            .call(leader, put("a", random_value(10_000)))
            .0
            .expect("a put");
        cluster.run(200);
        puts += 1;
    }
    let moved = cluster.call(leader, Request::Local(LocalRequest::MoveLeader(slow)));
    moved.0.expect("moved");
    assert_renewed(cluster.call(slow, renewal()).0);
}
