//! The memory budget: what an operator sees of a rejected write, and that readers cause none.

use kontiki_engine::base::FeatureLevel;
use kontiki_engine::keyspace::read::cursor::Cursor;
use kontiki_engine::keyspace::request::{
    KeyspaceError, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{
    AlarmKind, Notice, ReadRequest, Refusal, Request, Response, WriteRequest,
};

use crate::shard::driver::{Disk, Driver, everything, put, random_value, settings};

const BUDGET_BYTES: u64 = 1_000_000;
/// Keys with values of 10 KB, so that one version of each fills 40 % of the budget.
const KEYS: usize = 40;

fn limited() -> Driver {
    let mut settings = settings();
    settings.memory_budget_bytes = BUDGET_BYTES;
    Driver::start(Disk::default(), settings)
}

/// Writes all keys anew, and compacts physically.
fn rewrite(driver: &mut Driver) {
    for number in 0..KEYS {
        let written = driver.call(put(&format!("{number}"), random_value(10_000)));
        assert!(written.1.is_ok(), "{written:?}");
    }
    let revision = driver.shard.keyspace().committed_revision();
    let compaction = WriteRequest::Compact {
        revision,
        physical: true,
    };
    assert!(driver.call(compaction.into()).1.is_ok());
}

fn next(driver: &mut Driver, request: Request) -> Result<Box<Cursor>, Refusal> {
    match driver.call(request).1? {
        Response::Range(page) => Ok(page.rest.expect("a cursor")),
        other => panic!("{other:?}"),
    }
}

/// Goal: a stalled reader fails no compaction and no write. It goes on across a compaction while there is room for what
/// it keeps, and is ended when the writers need that room.
#[test]
fn stalled_reader_yields_to_writers() {
    let mut driver = limited();
    rewrite(&mut driver);
    let list = RangeRequest {
        range: everything(),
        whole_bytes_max: Some(1_000),
        ..RangeRequest::default()
    };
    let cursor = next(&mut driver, list.into()).unwrap();
    rewrite(&mut driver);
    let cursor = next(&mut driver, ReadRequest::Cursor(cursor).into()).unwrap();
    assert!(driver.shard.keyspace().size_bytes() > BUDGET_BYTES * 3 / 4);

    rewrite(&mut driver);
    assert!(driver.shard.keyspace().size_bytes() < BUDGET_BYTES / 2);
    assert!(driver.shard.status().alarms.is_empty());
    assert!(
        driver
            .notices
            .iter()
            .any(|notice| matches!(notice, Notice::CursorsEnded))
    );
    let ended = next(&mut driver, ReadRequest::Cursor(cursor).into());
    assert_eq!(ended, Err(KeyspaceError::Compacted.into()));
}

/// Goal: writes that the process has no memory for show as an alarm and one notice. The alarm goes by itself.
#[test]
fn rejections_are_visible() {
    let mut driver = limited();
    driver.memory_used_bytes = BUDGET_BYTES;
    driver.tick();
    assert!(driver.shard.status().alarms.is_empty());
    for _ in 0..3 {
        assert!(matches!(
            driver.call(put("a", "1")).1,
            Err(Refusal::NoSpace)
        ));
        driver.tick();
    }
    let alarms = driver.shard.status().alarms;
    assert!(matches!(&alarms[..], [alarm] if alarm.kind == AlarmKind::NoSpace));
    let reports = driver
        .notices
        .iter()
        .filter(|notice| matches!(notice, Notice::MemoryFull { .. }));
    assert_eq!(reports.count(), 1);

    driver.memory_used_bytes = BUDGET_BYTES / 2;
    driver.tick();
    assert!(!driver.shard.status().alarms.is_empty());
    driver.now = driver.now + std::time::Duration::from_secs(10);
    driver.tick();
    assert!(driver.shard.status().alarms.is_empty());
    assert!(driver.call(put("a", "1")).1.is_ok());
}

/// Goal: a member that is full of small keys has the memory to delete them all.
#[test]
fn full_member_has_room_for_tombstones() {
    let mut driver = limited();
    let count = (0..)
        .take_while(|key| driver.call(put(&format!("{key}"), "v")).1.is_ok())
        .count();
    let keyspace = driver.shard.keyspace();
    assert!(count > 5_000, "{count}");
    assert!(keyspace.size_bytes() + keyspace.deletion_bytes() <= BUDGET_BYTES * 7 / 6);
}

/// Goal: a put that keeps its value needs room for a copy of it.
#[test]
fn kept_values_count() {
    let mut settings = settings();
    settings.memory_budget_bytes = BUDGET_BYTES;
    // At a later level, the copies of any value shrink to differences.
    (settings.level, settings.stored_level) = (FeatureLevel::OLDEST, FeatureLevel::OLDEST);
    let mut driver = Driver::start(Disk::default(), settings);
    let value = vec![b'v'; BUDGET_BYTES as usize / 30];
    driver.call(put("k", value)).1.expect("room");
    let keeping = RequestOp::Put(PutRequest {
        key: "k".into(),
        ignore_value: true,
        ..PutRequest::default()
    });
    let txn = TxnRequest {
        success: vec![keeping],
        ..TxnRequest::default()
    };
    while driver.call(txn.clone().into()).1.is_ok() {}
    assert!(driver.shard.keyspace().size_bytes() <= BUDGET_BYTES);
}
