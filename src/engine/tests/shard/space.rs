//! A full disk: the log makes room by itself, and what frees space goes on.

use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::CHECKPOINT_RETRY_SECONDS;
use kontiki_engine::keyspace::request::DeleteRangeRequest;
use kontiki_engine::shard::event::{
    Alarm, AlarmKind, AlarmRequest, Event, Notice, Refusal, Response, WriteRequest,
};

use crate::shard::driver::{Disk, Driver, everything, put, random_value, settings};
use crate::shard::group::Group;

/// Size of the values: a dozen fills a segment.
const VALUE_BYTES: usize = 20_000;

fn compact(driver: &mut Driver) -> Result<Response, Refusal> {
    let revision = driver.shard.keyspace().committed_revision();
    let physical = true;
    driver
        .call(WriteRequest::Compact { revision, physical }.into())
        .1
}

fn delete_all(driver: &mut Driver) -> Result<Response, Refusal> {
    let range = everything();
    let prev_kv = false;
    let request = DeleteRangeRequest { range, prev_kv };
    driver.call(WriteRequest::DeleteRange(request).into()).1
}

fn alarms(driver: &mut Driver) -> Vec<Alarm> {
    match driver
        .call(WriteRequest::Alarm(AlarmRequest::List(None)).into())
        .1
    {
        Ok(Response::Alarm(alarms)) => alarms,
        other => panic!("no alarms: {other:?}"),
    }
}

/// Goal: a disk that the log of a few keys has filled takes writes again by itself. It once refused puts, deletions and
/// compactions until an operator made room.
#[test]
fn log_of_little_data_fills_the_disk_for_good() {
    let mut driver = Driver::start(Disk::default(), settings());
    driver.space = false;
    for number in 0..200 {
        let key = format!("{}", number % 5);
        let value = random_value(VALUE_BYTES);
        let (_, answer) = driver.call(put(&key, value));
        assert!(
            matches!(answer, Ok(Response::Put(_))),
            "put {number}: {answer:?}"
        );
        if number % 10 == 9 {
            compact(&mut driver).expect("compacted");
        }
    }
    assert_eq!(driver.crash().contents().len(), 5);
}

/// Goal: with no room for a checkpoint either, deletions, compactions and alarm requests go on while puts are refused, the
/// state of the disk is shown, and puts are accepted again as soon as a checkpoint fits.
#[test]
fn deletions_go_on_when_puts_are_refused() {
    let mut driver = Driver::start(Disk::default(), settings());
    driver.space = false;
    driver.checkpoint_space = false;
    let refused = (0..200).find_map(|number| {
        // Smaller than the reserve, as every request is in a segment of the real size.
        let (key, value) = (format!("{number}"), vec![b'v'; 3_000]);
        driver.call(put(&key, value)).1.err()
    });
    assert_eq!(refused, Some(Refusal::NoSpace));
    let alarm = Alarm {
        member: MemberId(7),
        kind: AlarmKind::NoSpace,
    };
    assert_eq!(driver.shard.status().alarms, [alarm]);
    assert_eq!(alarms(&mut driver), [alarm]);
    driver.tick();
    assert!(driver.notices.contains(&Notice::DiskFull));
    delete_all(&mut driver).expect("deleted");
    compact(&mut driver).expect("compacted");
    let disarm = AlarmRequest::Deactivate(alarm.member, alarm.kind);
    driver
        .call(WriteRequest::Alarm(disarm).into())
        .1
        .expect("answered");

    driver.checkpoint_space = true;
    driver.now = driver.now + Duration::from_secs(CHECKPOINT_RETRY_SECONDS);
    driver.tick();
    driver.settle();
    driver.call(put("after", "v")).1.expect("there is room");
    assert_eq!(alarms(&mut driver), []);
    driver.tick();
    assert!(driver.notices.contains(&Notice::DiskHasRoom));
    assert_eq!(driver.crash().contents().len(), 1);
}

/// Goal: a state whose next checkpoint does not fit on the disk does not grow, but can shrink.
#[test]
fn checkpoint_without_room() {
    let mut driver = Driver::start(Disk::default(), settings());
    driver.call(put("before", "v")).1.expect("there is room");
    driver.hand_in(Event::CheckpointRoom(false));
    assert_eq!(driver.call(put("a", "v")).1.err(), Some(Refusal::NoSpace));
    delete_all(&mut driver).expect("deleted");
    driver.hand_in(Event::CheckpointRoom(true));
    driver.call(put("a", "v")).1.expect("there is room");
}

/// Goal: a leader whose disk stays full hands over to one with room, and writes go on there. It follows, and catches up
/// when it has room itself.
#[test]
fn full_leader_hands_over() {
    let mut group = Group::start(3, 1 << 20);
    let old = group.leader();
    group.member(old).space = false;
    group.member(old).checkpoint_space = false;
    let refused = (0..100).any(|number| {
        let value = random_value(VALUE_BYTES);
        let answer = group.call(old, put(&format!("{number}"), value));
        matches!(answer, Err(Refusal::NoSpace))
    });
    assert!(refused, "the disk never became full");
    // Less than two election timeouts.
    group.run(Duration::from_millis(1_800));
    let new = group.leader();
    assert_ne!(new, old);
    for number in 0..30 {
        let value = random_value(VALUE_BYTES);
        let answer = group.call(new, put(&format!("{number}"), value));
        answer.expect("written without it");
    }
    group.member(old).checkpoint_space = true;
    group.run(Duration::from_secs(CHECKPOINT_RETRY_SECONDS + 2));
    group.assert_same();
}
