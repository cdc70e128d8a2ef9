//! Quotas by prefix: which writes they reject, how they are counted, and what they outlast.

use std::time::Duration;

use kontiki_engine::base::limits::{QUOTAS_MAX, SLICE_STEPS_MAX};
use kontiki_engine::base::{FeatureLevel, MemberId};
use kontiki_engine::keyspace::auth::{AuthError, Change};
use kontiki_engine::keyspace::quota::{QuotaChange, QuotaError, QuotaFigures, UNLIMITED};
use kontiki_engine::keyspace::request::{
    DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{
    Event, LeaseRequest, LocalRequest, Refusal, Request, Response, WriteRequest,
};

use crate::shard::auth::{signed, user};
use crate::shard::driver::{Driver, everything, put, random_value};
use crate::shard::group::Group;
use crate::shard::install::{LIMITS, far_behind_with, installs};
use crate::shard::level::earlier_release;
use crate::shard::never_true;
use crate::shard::prefixes::{grant, leased};
use crate::shard::snapshots::{compact, start};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the change that sets the limits of bytes, keys and writes. Zero leaves a limit as it is.
pub(crate) fn set(prefix: &str, [bytes, keys, writes]: [u64; 3]) -> Change {
    let given = |limit| (limit > 0).then_some(limit);
    Change::SetQuota(Box::new(QuotaChange {
        prefix: prefix.into(),
        number: None,
        bytes: given(bytes),
        keys: given(keys),
        writes_per_second: given(writes),
    }))
}

fn remove(prefix: &str) -> Change {
    let prefix = prefix.into();
    Change::RemoveQuota { prefix }
}

fn with_quota(prefix: &str, limits: [u64; 3]) -> Driver {
    let mut driver = start(|_| {});
    assert_eq!(error(&mut driver, set(prefix, limits)), None);
    driver
}

#[track_caller]
fn error(driver: &mut Driver, request: impl Into<Request>) -> Option<QuotaError> {
    error_of(driver.call(request.into()).1)
}

#[track_caller]
fn error_of(result: Result<Response, Refusal>) -> Option<QuotaError> {
    match result {
        Ok(_) => None,
        Err(Refusal::Quota(error)) => Some(*error),
        Err(other) => panic!("{other}"),
    }
}

fn figures(driver: &Driver) -> Vec<QuotaFigures> {
    driver.shard.figures().quotas
}

/// Returns a transaction of puts, and of deletions such as `-a` or `-a..c`.
fn txn(operations: &[&'static str]) -> TxnRequest {
    let operation = |text: &&'static str| match text.strip_prefix('-') {
        Some(range) => {
            let (key, range_end) = range.split_once("..").unwrap_or((range, ""));
            let (key, range_end) = (key.into(), range_end.into());
            RequestOp::DeleteRange(DeleteRangeRequest {
                range: KeyRange { key, range_end },
                prev_kv: false,
            })
        }
        None => RequestOp::Put(PutRequest {
            key: (*text).into(),
            ..PutRequest::default()
        }),
    };
    TxnRequest {
        success: operations.iter().map(operation).collect(),
        ..TxnRequest::default()
    }
}

/// Goal: the history counts, the error says what a compaction frees, and nothing else is affected.
#[test]
fn bytes() {
    let mut driver = with_quota("t/", [10_000, 0, 0]);
    let value = || put("t/k", vec![0; 2_944]);
    for _ in 0..3 {
        assert_eq!(error(&mut driver, value()), None);
    }
    let expected = QuotaError::Bytes {
        prefix: "t/".into(),
        limit: 10_000,
        used: 9_051,
        needed: 3_000,
        freeable: 6_000,
    };
    assert_eq!(error(&mut driver, value()), Some(expected));
    assert_eq!(driver.shard.keyspace().head_revision(), 4);
    assert_eq!(driver.shard.keyspace().size_bytes(), 9_051);
    assert_eq!(driver.shard.status().alarms, []);
    assert_eq!(error(&mut driver, put("t", vec![0; 20_000])), None);
    compact(&mut driver);
    assert_eq!(error(&mut driver, value()), None);
    assert_eq!(figures(&driver)[0].rejected_count, 1);
    assert_eq!(error(&mut driver, put("t/k", vec![0; 3_893])), None);
    assert_eq!(driver.shard.keyspace().recount("t/").bytes, 10_000);
}

/// Goal: below its present use, a prefix still takes deletions and the ends of leases, and only the branch that runs counts.
#[test]
fn limit_below_the_use() {
    let mut driver = start(|_| {});
    for request in [grant(1), leased("a1", 1).into(), put("a2", "v")] {
        assert_eq!(error(&mut driver, request), None);
    }
    assert_eq!(error(&mut driver, set("a", [1, 1, 1])), None);
    assert!(error(&mut driver, put("a2", "")).is_some());
    let revoke = LeaseRequest::Revoke(kontiki_engine::base::LeaseId(1));
    for request in [never_true(), revoke.into(), txn(&["-a2", "b"]).into()] {
        assert_eq!(error(&mut driver, request), None);
    }
    compact(&mut driver);
    assert_eq!(figures(&driver)[0].used.map(|used| used.keys), Some(0));
}

/// Goal: only a write that raises the number of keys is rejected, and no deletion counts twice.
#[test]
fn keys() {
    for (operations, is_accepted) in [
        (&["t1"][..], true),
        (&["t3"], false),
        (&["t1", "t3", "u"], false),
        (&["-t1", "t3"], true),
        (&["-t9", "t3"], false),
        (&["-s", "t3"], false),
        (&["-t1", "-t1", "-a..t2", "t3", "t4"], false),
        (&["-t1..t3", "-t2..t20", "t3", "t4"], true),
        (&["-t2..\0", "t0"], true),
        (&["-t1", "t1", "t3"], false),
    ] {
        let mut driver = with_quota("t", [0, 2, 0]);
        assert_eq!(error(&mut driver, txn(&["s", "t1", "t2"])), None);
        let found = error(&mut driver, txn(operations));
        let expected = (!is_accepted).then(|| QuotaError::Keys {
            prefix: "t".into(),
            limit: 2,
            used: 2,
        });
        assert_eq!(found, expected, "{operations:?}");
    }
}

/// Goal: a rate allows the burst of a second, and a larger transaction when that allowance is full. A rejected write takes
/// nothing from any allowance.
#[test]
fn rate() {
    let mut driver = with_quota("t", [0, 0, 2]);
    assert_eq!(error(&mut driver, set("s", [0, 0, 2])), None);
    for (after_ms, operations, is_accepted) in [
        (0, &["t"][..], true),
        (0, &["t1", "t2"], false),
        (0, &["t"], true),
        (0, &["s1", "s2", "t"], false),
        (0, &["s1", "s2", "-t"], true),
        (499, &["t"], false),
        (1, &["t"], true),
        (1_000, &["t1", "t2", "t3", "t4"], true),
        (1_499, &["t"], false),
        (1, &["t"], true),
    ] {
        driver.now = driver.now + Duration::from_millis(after_ms);
        let expected = (!is_accepted).then_some(QuotaError::Rate);
        assert_eq!(
            error(&mut driver, txn(operations)),
            expected,
            "{after_ms} {operations:?}"
        );
    }
    assert_eq!(error(&mut driver, set("t", [0, 0, 3])), None);
    assert_eq!(error(&mut driver, txn(&["t1", "t2", "t3"])), None);
}

/// Goal: a change keeps the number and the other limits, and a bad one names its cause.
#[test]
fn changes() {
    let mut driver = with_quota("a/b", [1, 2, 3]);
    for change in [
        set("c", [0; 3]),
        set("a/b", [UNLIMITED, 0, 4]),
        set("d", [0; 3]),
        remove("c"),
        set("a.", [0; 3]),
    ] {
        assert_eq!(error(&mut driver, change), None);
    }
    let quotas = figures(&driver).into_iter().map(|it| it.quota);
    let rows = quotas.map(|it| (it.number, it.bytes, it.keys, it.writes_per_second));
    let none = |number| (number, UNLIMITED, UNLIMITED, UNLIMITED);
    assert_eq!(
        Vec::from_iter(rows),
        [none(2), (1, UNLIMITED, 2, 4), none(3)]
    );
    for prefix in ["a/", "a/bc"] {
        let (change, prefix, other) = (set(prefix, [0; 3]), prefix.into(), "a/b".into());
        assert_eq!(
            error(&mut driver, change),
            Some(QuotaError::Nested { prefix, other })
        );
    }
    assert_eq!(
        error(&mut driver, set("", [0; 3])),
        Some(QuotaError::Length)
    );
    let prefix = "c".into();
    assert_eq!(
        error(&mut driver, remove("c")),
        Some(QuotaError::NotFound { prefix })
    );
    for number in 3..QUOTAS_MAX {
        assert_eq!(
            error(&mut driver, set(&format!("{number:04}"), [0; 3])),
            None
        );
    }
    assert_eq!(
        error(&mut driver, set("z", [0; 3])),
        Some(QuotaError::TooMany)
    );
}

/// Goal: the first scan is sliced, also within one key. Meanwhile only the rate is limited, and writes and compactions on
/// both sides of the scan are counted once.
#[test]
fn scan_beside_writes() {
    let mut driver = start(|_| {});
    for round in 0..6 * SLICE_STEPS_MAX / 100 {
        let key = |number| {
            format!(
                "t{:05}",
                if number % 2 == 0 {
                    round * 100 + number
                } else {
                    1
                }
            )
        };
        driver.ask((0..100).map(|number| put(&key(number), "v")).collect());
        driver.settle();
    }
    driver.answers.clear();
    driver.overdraft_max = 0;
    driver.ask(vec![set("t", [1, 1, 0]).into()]);
    let mut turns = 0;
    while figures(&driver)[0].used.is_none() {
        turns += 1;
        let request = match turns % 4 {
            0 => txn(&["t00001", "t99999", "-t00002"]).into(),
            1 => txn(&["t00002", "-t00001", "-t99999"]).into(),
            2 => put("t00001", "longer"),
            _ => {
                let revision = turns * SLICE_STEPS_MAX as i64 / 8;
                let revision = revision.min(driver.shard.keyspace().head_revision());
                WriteRequest::Compact {
                    revision,
                    physical: false,
                }
                .into()
            }
        };
        driver.ask(vec![request]);
        while driver.perform_one() {}
        driver.hand_in(Event::Continue);
    }
    assert!(turns > 3, "{turns} turns");
    assert!(driver.overdraft_max < SLICE_STEPS_MAX / 8);
    let early = &driver.answers[..3];
    assert!(
        early.iter().all(|answer| answer.result.is_ok()),
        "{early:?}"
    );
    driver.settle();
    let recount = driver.shard.keyspace().recount("t");
    assert_eq!(figures(&driver)[0].used, Some(recount));
    assert_eq!(recount.bytes, driver.shard.keyspace().size_bytes());
}

/// Goal: a slow reader does not keep a prefix at its limit after a compaction.
#[test]
fn full_prefix_ends_cursors() {
    let mut driver = with_quota("t", [1_000_000, 0, 0]);
    let write = |driver: &mut Driver, number: usize| {
        error(driver, put(&format!("t{number}"), random_value(9_000)))
    };
    (0..55).for_each(|number| assert_eq!(write(&mut driver, number), None));
    let list = RangeRequest {
        range: everything(),
        whole_bytes_max: Some(10_000),
        ..RangeRequest::default()
    };
    let (_, Ok(Response::Range(unread))) = driver.call(list.into()) else {
        panic!("no list");
    };
    assert!(unread.rest.is_some());
    (0..55).for_each(|number| assert_eq!(write(&mut driver, number), None));
    compact(&mut driver);
    assert!(error(&mut driver, put("t", vec![0; 600_000])).is_some());
    assert!(
        write(&mut driver, 0).is_some(),
        "a write that never fits has ended the cursor"
    );
    assert_eq!(write(&mut driver, 0), None);
}

/// Goal: a follower passes a rejection on at once, and does not hold back the writes of other clients.
#[test]
fn rejection_through_a_follower() {
    let mut group = Group::start(3, 1 << 20);
    let follower = group.followers()[0];
    assert_eq!(
        error_of(group.call(follower, set("t", [0, 0, 1]).into())),
        None
    );
    let writes = [put("t", ""), put("t", ""), put("other", "")];
    let numbers = writes.map(|write| group.ask(follower, write));
    group.settle();
    let results = numbers.map(|number| group.member(follower).take(number).expect("no wait").1);
    assert_eq!(results.map(error_of), [None, Some(QuotaError::Rate), None]);
}

/// Goal: a member that installs a checkpoint, and then leads, enforces the quota. So does one that restarts.
#[test]
fn install_and_restart() {
    let (mut group, late) = far_behind_with(LIMITS);
    let leader = group.leader();
    group.cut_off.insert(late);
    group.call(leader, set("k", [0, 1, 0]).into()).unwrap();
    group.call(leader, LocalRequest::Checkpoint.into()).unwrap();
    group.cut_off.clear();
    group.run(5 * SECOND);
    assert!(installs(group.member(late)) > 0);
    for id in [late, leader] {
        if id == leader {
            group.restart(id, FeatureLevel::NEWEST);
            group.run(3 * SECOND);
        }
        group
            .call(group.leader(), LocalRequest::MoveLeader(id).into())
            .unwrap();
        let error = error_of(group.call(id, put("k-new", "")));
        assert!(
            matches!(error, Some(QuotaError::Keys { used: 30, .. })),
            "{error:?}"
        );
    }
    group.assert_same();
}

/// Goal: no member forwards a change that its leader may be unable to read.
#[test]
fn needs_its_level() {
    let mut group = earlier_release(FeatureLevel(13));
    for id in (1..=3).map(MemberId) {
        let error = error_of(group.call(id, set("t", [0; 3]).into()));
        assert_eq!(error, Some(QuotaError::Level { level: 13 }));
    }
}

/// Goal: only root sees and changes quotas. A change ends no signed token, also after a restart from a checkpoint.
#[test]
fn needs_root_and_keeps_tokens() {
    let mut group = Group::with_users();
    let leader = group.leader();
    let ann = signed(
        "ann",
        group.member(leader).shard.cluster().auth().revision(),
    );
    group.member(leader).caller = ann.clone();
    for request in [
        set("a", [0; 3]).into(),
        remove("a").into(),
        LocalRequest::Quotas.into(),
    ] {
        assert_eq!(
            group.call(leader, request).err(),
            Some(AuthError::Denied.into())
        );
    }
    group.change_auth(set("a", [0, 5, 0]));
    group.member(leader).caller = user("root");
    group.call(leader, LocalRequest::Checkpoint.into()).unwrap();
    group.restart(leader, FeatureLevel::NEWEST);
    group.run(5 * SECOND);
    group.call(leader, put("a", "")).expect_err("no login");
    group.member(leader).caller = ann;
    assert_eq!(error_of(group.call(leader, put("a", ""))), None);
    let tables = Vec::from_iter(group.members.values().map(|it| it.shard.cluster().auth()));
    assert!(tables.iter().all(|table| *table == tables[0]));
}
