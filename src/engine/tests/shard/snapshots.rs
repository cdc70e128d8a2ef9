//! Snapshots: they need only memory, show one point in time, and cost no writer a put.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::limits::{SNAPSHOT_AHEAD_WAIT_MAX, SNAPSHOT_WRITE_WAIT_MAX};
use kontiki_engine::keyspace::auth::Change;
use kontiki_engine::keyspace::revision::Revision;
use kontiki_engine::keyspace::value::packed::HeldVersion;
use kontiki_engine::keyspace::walk::snapshots::SnapshotEnded;
use kontiki_engine::keyspace::walk::version_scan::{ScanRequest, ScanResponse};
use kontiki_engine::shard::event::{
    BackupSource, LocalRequest, ReadRequest, Refusal, Response, WriteRequest,
};
use kontiki_engine::shard::{HeapUsage, Prefixes, Settings};

use crate::shard::driver::{Disk, Driver, put, random_value, settings};
use crate::shard::group::Group;
use crate::shard::install::{LIMITS, TIGHT_LIMITS, far_behind_with, installs};

const LIMIT_BYTES: u64 = 1_000_000;
/// A hundredth of the limit, with key and overhead.
const VALUE_BYTES: usize = 9_890;

/// First byte of each version's value.
type Versions = BTreeMap<Revision, u8>;

fn begin(driver: &mut Driver) -> Box<BackupSource> {
    match driver.call(LocalRequest::Snapshot.into()).1 {
        Ok(Response::Snapshot(source)) => source,
        other => panic!("{other:?}"),
    }
}

fn read(driver: &mut Driver, source: &BackupSource) -> Result<Versions, Refusal> {
    let show = |held: &HeldVersion| held.show(|version| (version.revision, version.value[0]));
    Ok(hold(driver, source)?.iter().map(show).collect())
}

fn hold(driver: &mut Driver, source: &BackupSource) -> Result<Vec<HeldVersion>, Refusal> {
    let (mut scan, mut versions) = (source.scan.clone(), Vec::new());
    while !scan.is_done() {
        let leg = driver.call(ReadRequest::Versions(ScanRequest::Snapshot(scan)).into());
        let Response::Versions(leg) = leg.1? else {
            panic!("another response");
        };
        let ScanResponse::Snapshot(batch, rest) = *leg else {
            panic!("{leg:?}");
        };
        versions.extend(batch.versions);
        scan = rest;
    }
    Ok(versions)
}

fn save(driver: &mut Driver) -> Vec<u8> {
    let source = begin(driver);
    read(driver, &source).unwrap().into_values().collect()
}

/// Returns a random value that begins with `byte`.
fn value(byte: u8) -> Vec<u8> {
    let mut value = random_value(VALUE_BYTES);
    value[0] = byte;
    value
}

/// Writes the first `count` keys.
#[track_caller]
fn write(driver: &mut Driver, count: usize, byte: u8) {
    for number in 0..count {
        let written = driver.call(put(&number.to_string(), value(byte)));
        assert!(written.1.is_ok(), "key {number}: {written:?}");
        measure(driver);
    }
}

pub(crate) fn measure(driver: &mut Driver) {
    let keyspace = driver.shard.keyspace();
    driver.memory_used_bytes = keyspace.stored_bytes() + keyspace.reader_bytes();
    driver.tick();
}

pub(crate) fn compact(driver: &mut Driver) {
    let revision = driver.shard.keyspace().committed_revision();
    let physical = true;
    let compacted = driver.call(WriteRequest::Compact { revision, physical }.into());
    assert!(compacted.1.is_ok(), "{compacted:?}");
}

pub(crate) fn start(configure: impl FnOnce(&mut Settings)) -> Driver {
    let mut settings = settings();
    configure(&mut settings);
    Driver::start(Disk::default(), settings)
}

/// Returns a member whose snapshot retains 40 % of the budget, beside data of 50 %.
fn retaining() -> (Driver, Box<BackupSource>) {
    let mut driver = start(|settings| settings.memory_budget_bytes = LIMIT_BYTES);
    write(&mut driver, 50, 1);
    let source = begin(&mut driver);
    write(&mut driver, 40, 2);
    compact(&mut driver);
    (driver, source)
}

/// Writes until a put waits. Returns the number of that request.
fn fill(driver: &mut Driver) -> u32 {
    let mut wait = |_| {
        let number = driver.ask(vec![put("more", value(3))])[0];
        driver.settle();
        let written = driver.take(number).map(|(_, result)| result.unwrap());
        written.is_none().then_some(number)
    };
    (0..10).find_map(&mut wait).expect("the budget is reached")
}

/// Goal: a snapshot needs neither room on the disk nor the member's files, and writes no checkpoint.
#[test]
fn needs_no_disk() {
    let mut driver = start(|_| {});
    write(&mut driver, 2, 1);
    (driver.checkpoint_space, driver.space) = (false, false);
    while driver.call(put("0", value(2))).1.is_ok() {}
    let saved = save(&mut driver);
    assert_eq!(
        saved.len() as i64,
        driver.shard.keyspace().committed_revision() - 1
    );
    driver.shard.set_files_deleted(true, driver.now);
    assert_eq!(save(&mut driver), saved);
    assert!(driver.disk.checkpoints.is_empty());
}

/// Goal: a member that has lost its leader still has a snapshot of what it has committed.
#[test]
fn needs_no_leader() {
    let mut group = Group::start(3, 1 << 20);
    let follower = group.followers()[0];
    group.call(follower, put("k", [7].as_slice())).unwrap();
    group.cut_off.insert(follower);
    group.run(Duration::from_secs(10));
    assert_eq!(group.member(follower).shard.raft().leader(), None);
    assert_eq!(save(group.member(follower)), [7]);
}

/// Goal: under NOSPACE a snapshot outlasts the compaction that makes room, though the budget is full.
#[test]
fn works_under_the_alarm() {
    let mut driver = start(|settings| settings.memory_budget_bytes = LIMIT_BYTES);
    while driver.call(put("k", value(1))).1.is_ok() {}
    assert_eq!(driver.shard.status().alarms.len(), 1);
    let (expected, source) = (save(&mut driver), begin(&mut driver));
    source.scope.handle.note_stall(true);
    compact(&mut driver);
    measure(&mut driver);
    assert!(
        read(&mut driver, &source)
            .unwrap()
            .into_values()
            .eq(expected)
    );
}

/// Goal: retained versions count neither towards the quota nor towards the reported size, and are freed afterwards.
#[test]
fn retained_versions_are_outside_the_quota() {
    let mut driver = start(|settings| settings.quota_bytes = Some(LIMIT_BYTES));
    write(&mut driver, 45, 1);
    let source = begin(&mut driver);
    for byte in 2..5 {
        write(&mut driver, 45, byte);
        compact(&mut driver);
    }
    assert!(driver.shard.status().db_size_bytes < LIMIT_BYTES as i64 / 2);
    assert!(
        read(&mut driver, &source)
            .unwrap()
            .into_values()
            .eq([1; 45])
    );
    // Only the snapshot's own versions are retained.
    let retained = driver.shard.keyspace().retained_bytes();
    assert_eq!(retained / VALUE_BYTES as u64, 45);
    drop(source);
    driver.tick();
    driver.settle();
    assert_eq!(driver.shard.keyspace().snapshot_count(), 0);
}

/// Goal: at 90 % of the budget, half of it history, four snapshots complete beside writes and two compactions.
#[test]
fn completes_in_a_full_member() {
    let mut driver = start(|settings| settings.memory_budget_bytes = LIMIT_BYTES);
    write(&mut driver, 45, 1);
    write(&mut driver, 46, 2);
    assert!(driver.shard.keyspace().size_bytes() >= LIMIT_BYTES * 9 / 10);
    let expected = save(&mut driver);
    let sources = [(); 4].map(|()| begin(&mut driver));
    for byte in [3, 4] {
        write(&mut driver, 3, byte);
        compact(&mut driver);
    }
    for source in sources {
        let found = read(&mut driver, &source).unwrap();
        assert!(found.values().eq(&expected));
    }
}

/// Goal: if the budget is reached, a write waits until the client has read on, and the snapshot continues.
#[test]
fn writes_wait_for_a_reader() {
    let (mut driver, source) = retaining();
    let waiting = fill(&mut driver);
    driver.now = driver.now + SNAPSHOT_WRITE_WAIT_MAX / 2;
    driver.tick();
    driver.settle();
    assert!(driver.take(waiting).is_none());
    source.scope.handle.note_sent_below(i64::MAX);
    driver.tick();
    driver.settle();
    assert!(matches!(driver.take(waiting), Some((_, Ok(_)))));
    assert_eq!(source.scope.handle.ended(), None);
}

/// Goal: the wait of writes is bounded. It ends the snapshot, and no put fails.
#[test]
fn slow_reader_is_ended() {
    let (mut driver, source) = retaining();
    let waiting = fill(&mut driver);
    driver.now = driver.now + SNAPSHOT_WRITE_WAIT_MAX;
    measure(&mut driver);
    driver.settle();
    assert!(matches!(driver.take(waiting), Some((_, Ok(_)))));
    assert_eq!(source.scope.handle.ended(), Some(SnapshotEnded::Budget));
    assert!(read(&mut driver, &source).is_err());
}

/// Goal: a snapshot is pressed before any write waits for it, but not while the member has room.
#[test]
fn pressed_before_writes_wait() {
    let mut driver = start(|settings| settings.memory_budget_bytes = LIMIT_BYTES);
    write(&mut driver, 50, 1);
    let source = begin(&mut driver);
    for (count, is_pressed) in [(10, false), (25, true)] {
        write(&mut driver, count, 2);
        compact(&mut driver);
        assert_eq!(source.scope.handle.is_pressed(), is_pressed);
    }
}

/// Goal: writes may wait again and again for a snapshot that reads ahead. Only one long wait ends it, and no put fails.
#[test]
fn writes_wait_for_a_disk() {
    let (mut driver, source) = retaining();
    let handle = &source.scope.handle;
    handle.note_reading_ahead();
    let (short, mut budget_bytes) = (SNAPSHOT_AHEAD_WAIT_MAX * 2 / 3, LIMIT_BYTES);
    for time in [short, short, SNAPSHOT_AHEAD_WAIT_MAX] {
        assert_eq!(handle.ended(), None);
        let waiting = fill(&mut driver);
        driver.now = driver.now + time;
        measure(&mut driver);
        // Stands for the memory that the snapshot frees.
        budget_bytes += LIMIT_BYTES / 20;
        driver.shard.set_memory_budget(budget_bytes, u64::MAX);
        measure(&mut driver);
        driver.settle();
        assert!(matches!(driver.take(waiting), Some((_, Ok(_)))));
    }
    assert_eq!(handle.ended(), Some(SnapshotEnded::Budget));
}

/// Goal: a snapshot ends if the member is far above its budget with what the snapshots of other shards retain.
#[test]
fn other_shards_count() {
    let mut driver = start(|settings| {
        settings.memory_budget_bytes = LIMIT_BYTES;
        settings.prefixes = Prefixes::new(vec!["other/".into()]).unwrap();
    });
    write(&mut driver, 50, 1);
    let source = begin(&mut driver);
    source.scope.handle.note_reading_ahead();
    write(&mut driver, 20, 2);
    // The other shard is missing, so no response comes.
    let (revision, physical) = (driver.shard.keyspace().committed_revision(), true);
    driver.ask(vec![WriteRequest::Compact { revision, physical }.into()]);
    driver.settle();
    for (other_reader_bytes, ended) in [(300_000, None), (400_000, Some(SnapshotEnded::Budget))] {
        let usage = HeapUsage {
            other_reader_bytes,
            ..HeapUsage::default()
        };
        driver.shard.heap_measured(usage, driver.now);
        for _ in 0..2 {
            driver.now = driver.now + SNAPSHOT_AHEAD_WAIT_MAX;
            measure(&mut driver);
        }
        assert_eq!(source.scope.handle.ended(), ended);
    }
}

/// Goal: edits replace no version that a snapshot holds, whose memory would be neither freed nor counted. The history is
/// packed after the snapshot.
#[test]
fn held_history_stays_plain() {
    let mut driver = start(|_| {});
    let edit = |driver: &mut Driver, byte| {
        for number in 0..64 {
            let mut value = vec![number; VALUE_BYTES];
            value[0] = byte;
            driver.call(put(&number.to_string(), value)).1.unwrap();
        }
        measure(driver);
        driver.settle();
        driver.shard.keyspace().tally().packed
    };
    edit(&mut driver, 1);
    let source = begin(&mut driver);
    let held = hold(&mut driver, &source).unwrap();
    assert_eq!(edit(&mut driver, 2), 0);
    drop((held, source));
    measure(&mut driver);
    driver.settle();
    assert_eq!(driver.shard.keyspace().tally().packed, 64);
}

/// Goal: no put waits or fails for a stalled client, also before its call has dropped the versions.
#[test]
fn stalled_client_costs_no_put() {
    let (mut driver, source) = retaining();
    source.scope.handle.note_stall(true);
    write(&mut driver, 40, 3);
    assert_eq!(source.scope.handle.ended(), Some(SnapshotEnded::Budget));
    assert!(driver.shard.status().alarms.is_empty());
}

/// Goal: an install ends a snapshot, whether the old state is dropped before or after the new one is loaded.
#[test]
fn install_ends_it() {
    for limits in [LIMITS, TIGHT_LIMITS] {
        let (mut group, late) = far_behind_with(limits);
        let source = begin(group.member(late));
        group.run(Duration::from_secs(3));
        assert_eq!(installs(group.member(late)), 1);
        assert_eq!(source.scope.handle.ended(), Some(SnapshotEnded::Replaced));
        assert!(read(group.member(late), &source).is_err());
        assert!(save(group.member(late)).len() > 1);
    }
}

/// Goal: a follower whose apply lags behind its commit does not show newer users with older keys.
#[test]
fn users_are_those_of_the_keys() {
    let mut group = Group::start(3, 1 << 20);
    let (leader, follower) = (group.leader(), group.followers()[0]);
    let write = |group: &mut Group, count, byte| {
        for _ in 0..count {
            group.call(leader, put("k", value(byte))).unwrap();
        }
    };
    write(&mut group, 50, 1);
    group.run(Duration::from_secs(1));
    // The follower's applies wait for the memory of this snapshot.
    let first = begin(group.member(follower));
    let (revision, physical) = (first.scope.mark.revision, true);
    let compaction = WriteRequest::Compact { revision, physical };
    group.call(leader, compaction.into()).unwrap();
    group.run(Duration::from_secs(1));
    let shard = &mut group.member(follower).shard;
    shard.set_memory_budget(LIMIT_BYTES / 2, u64::MAX);
    group.member(follower).tick();
    write(&mut group, 1, 2);
    group
        .call(leader, Change::AddRole { role: "r".into() }.into())
        .unwrap();
    group.run(Duration::from_millis(300));
    let driver = group.member(follower);
    assert_eq!(driver.shard.cluster().auth().roles().len(), 1);
    assert_eq!(driver.shard.keyspace().committed_revision(), revision);

    let second = driver.ask(vec![LocalRequest::Snapshot.into()])[0];
    assert!(driver.take(second).is_none());
    drop(first);
    group.run(Duration::from_millis(300));
    let Some((_, Ok(Response::Snapshot(second)))) = group.member(follower).take(second) else {
        panic!("no snapshot");
    };
    assert_eq!(second.scope.mark.revision, revision + 1);
    assert_eq!(second.auth.roles().len(), 1);
}

/// Goal: a stalled client that keeps documents from being packed costs no put.
#[test]
fn stalled_client_yields_to_packing() {
    let mut driver = start(|settings| settings.memory_budget_bytes = LIMIT_BYTES);
    let mut stalled = None;
    for number in 0..250 {
        if number == 70 {
            let source = begin(&mut driver);
            source.scope.handle.note_stall(true);
            stalled = Some((hold(&mut driver, &source).unwrap(), source));
        }
        let text = Vec::from_iter(value(0).iter().map(|byte| byte % 4));
        // Further puts arrive before the call has noticed its end.
        let is_ended = stalled
            .as_ref()
            .is_some_and(|(_, source)| source.scope.handle.ended().is_some());
        let keys = (0..if is_ended { 5 } else { 1 }).map(|more| format!("{number}-{more}"));
        let asked = driver.ask(keys.map(|key| put(&key, text.clone())).collect());
        driver.settle();
        stalled.take_if(|_| is_ended);
        measure(&mut driver);
        driver.settle();
        for request in asked {
            let written = driver.take(request);
            assert!(
                matches!(written, Some((_, Ok(_)))),
                "key {number}: {written:?}"
            );
        }
    }
    assert!(stalled.is_none());
}
