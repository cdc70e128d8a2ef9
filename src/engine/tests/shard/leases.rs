//! Leases in time: never over early, over in the end, and counted by the leader alone.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::{LeaseId, MemberId};
use kontiki_engine::keyspace::request::{DeleteRangeRequest, KeyspaceError, PutRequest};
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{
    LeaseRequest, LeaseResponse, LocalRequest, ReadRequest, Refusal, Request, Response,
    WriteRequest,
};

use crate::shard::driver::{Disk, Driver, everything, put, settings};
use crate::shard::group::{Group, settings_of};

const SECOND: Duration = Duration::from_secs(1);
/// Time to live of the leases here.
const TTL_SECONDS: i64 = 10;
const TTL: Duration = Duration::from_secs(10);

fn grant(id: i64) -> Request {
    LeaseRequest::Grant {
        id: LeaseId(id),
        ttl_seconds: TTL_SECONDS,
    }
    .into()
}

fn put_leased(key: &str, lease: i64) -> Request {
    Request::from(PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        lease: LeaseId(lease),
        ..PutRequest::default()
    })
}

impl Group {
    fn lease(&mut self, through: MemberId, request: impl Into<Request>) -> LeaseResponse {
        match self.call(through, request.into()) {
            Ok(Response::Lease(response)) => response,
            other => panic!("no response about a lease: {other:?}"),
        }
    }

    /// Grants a lease with a key of its own.
    fn grant_with_key(&mut self, through: MemberId, id: i64, key: &str) {
        let granted = LeaseResponse::Granted {
            id: LeaseId(id),
            ttl_seconds: TTL_SECONDS,
        };
        assert_eq!(self.lease(through, grant(id)), granted);
        self.call(through, put_leased(key, id))
            .expect("the lease exists");
    }

    fn renew(&mut self, through: MemberId, id: i64) -> i64 {
        let renewal = LeaseRequest::KeepAlive(vec![LeaseId(id)]);
        match self.lease(through, renewal) {
            LeaseResponse::KeptAlive(leases) => leases[0].1,
            other => panic!("no renewal: {other:?}"),
        }
    }

    fn keys(&mut self, through: MemberId) -> Vec<Bytes> {
        let contents = self.contents(through);
        contents.into_iter().map(|(key, _)| key).collect()
    }

    fn leases(&mut self, through: MemberId) -> Vec<LeaseId> {
        match self.lease(through, Request::Read(ReadRequest::Leases)) {
            LeaseResponse::Leases(leases) => leases,
            other => panic!("no list: {other:?}"),
        }
    }
}

/// Goal: a lease ends with its keys when its time is over and not before, and a renewal through any member gives it the
/// whole time again. Afterwards it is unknown everywhere.
#[test]
fn time_of_a_lease() {
    let mut group = Group::start(3, 1 << 20);
    let (leader, follower) = (group.leader(), group.followers()[0]);
    group.grant_with_key(follower, 7, "a");
    group.grant_with_key(leader, 8, "b");
    group.call(leader, put("c", "stays")).expect("a put");
    group.run(TTL - SECOND);
    assert_eq!(group.renew(follower, 7), TTL_SECONDS);
    assert_eq!(group.leases(follower), [LeaseId(7), LeaseId(8)]);
    assert_eq!(group.keys(leader), ["a", "b", "c"]);
    group.run(2 * SECOND);
    assert_eq!(group.keys(leader), ["a", "c"]);
    group.run(TTL - 4 * SECOND);
    assert_eq!(group.keys(follower), ["a", "c"]);
    group.run(2 * SECOND);
    assert_eq!(group.keys(follower), ["c"]);
    assert_eq!(group.renew(follower, 7), 0);
    assert!(group.leases(leader).is_empty());
    let refused = group.call(follower, put_leased("d", 7));
    let not_found = Refusal::Keyspace(KeyspaceError::LeaseNotFound);
    assert!(
        matches!(&refused, Err(refusal) if *refusal == not_found),
        "{refused:?}"
    );
    group.assert_same();
}

/// Goal: a new leader gives every lease its whole time, and ends it after that. The old one, which was cut off and took
/// the lease for over, has ended nothing that was renewed elsewhere.
#[test]
fn time_over_leaders() {
    let mut group = Group::start(3, 1 << 20);
    let old = group.leader();
    group.grant_with_key(old, 7, "a");
    group.grant_with_key(old, 8, "b");
    group.run(TTL - 3 * SECOND);
    group.cut_off.insert(old);
    group.run(7 * SECOND);
    let new = group.leader();
    assert_ne!(new, old);
    assert_eq!(group.keys(new), ["a", "b"]);
    assert_eq!(group.renew(new, 7), TTL_SECONDS);
    group.cut_off.clear();
    // More than the extended time since the election, and less since the renewal.
    group.run(TTL - SECOND / 2);
    assert_eq!(group.keys(old), ["a"]);
    group.run(2 * SECOND);
    assert!(group.keys(old).is_empty());
    assert!(group.leases(old).is_empty());
    group.assert_same();
}

/// Goal: with checkpoints, a new leader continues the time of a lease. A lease that was renewed after its checkpoint
/// has its whole time. Both hold after a restart from a checkpoint of the state.
#[test]
fn time_over_leaders_with_checkpoints() {
    for restarts in [false, true] {
        let start = |id: u64| {
            let mut settings = settings_of(id, 3, 1 << 20);
            settings.lease_checkpoint_interval = Some(6 * SECOND);
            (MemberId(id), Driver::recover(Disk::default(), settings))
        };
        let mut group = Group {
            members: (1..=3).map(start).collect(),
            ..Group::default()
        };
        group.run(4 * SECOND);
        let (old, follower) = (group.leader(), group.followers()[0]);
        group.grant_with_key(old, 7, "a");
        group.grant_with_key(old, 8, "b");
        group.run(7 * SECOND);
        assert_eq!(group.renew(follower, 7), TTL_SECONDS);
        if restarts {
            group.run(SECOND / 5);
            for id in (1..=3).map(MemberId) {
                let saved = group.call(id, LocalRequest::Checkpoint.into());
                saved.expect("a working disk");
            }
            let restart = |(id, driver): (MemberId, Driver)| {
                (id, Driver::recover(driver.disk, driver.settings))
            };
            group.members = group.members.into_iter().map(restart).collect();
        } else {
            group.cut_off.insert(old);
        }
        // The election takes up to two seconds, the recorded time is four, and two are added.
        group.run(9 * SECOND);
        assert_eq!(group.keys(follower), ["a"], "{restarts}");
        group.run(8 * SECOND);
        assert!(group.keys(follower).is_empty());
        group.assert_same();
    }
}

/// Goal: the time during which the process stood still does not count: no client could renew.
#[test]
fn pause_ends_no_lease() {
    let mut group = Group::start(1, 1 << 20);
    let only = group.leader();
    group.grant_with_key(only, 7, "a");
    let driver = group.member(only);
    driver.now = driver.now + 100 * TTL;
    driver.tick();
    driver.settle();
    assert_eq!(group.keys(only), ["a"]);
    group.run(TTL + SECOND);
    assert!(group.keys(only).is_empty());
}

/// Goal: leases outlive restarts, from the log and from a checkpoint, with their whole time and one timeout.
#[test]
fn restarts() {
    let mut settings = settings();
    settings.checkpoints = CheckpointLimits {
        payload_bytes_min: 10_000,
        ..CheckpointLimits::default()
    };
    let mut driver = Driver::start(Disk::default(), settings);
    let leases = |driver: &mut Driver| match driver.call(Request::Read(ReadRequest::Leases)).1 {
        Ok(Response::Lease(LeaseResponse::Leases(leases))) => leases,
        other => panic!("no list: {other:?}"),
    };
    // Several rows of the checkpoint.
    for id in 1..=3_000 {
        driver.call(grant(id)).1.expect("a new lease");
    }
    driver.call(put_leased("a", 5)).1.expect("a put");
    driver
        .call(put("large", "v".repeat(20_000)))
        .1
        .expect("a put");
    driver.settle();
    assert!(driver.shard.last_checkpoint().is_some());
    driver
        .call(LeaseRequest::Revoke(LeaseId(6)).into())
        .1
        .expect("it exists");
    let mut driver = driver.crash();
    let kept = leases(&mut driver);
    assert_eq!(kept.len(), 2_999);
    assert!(!kept.contains(&LeaseId(6)));
    assert_eq!(driver.contents().len(), 2);
    for _ in 0..105 {
        driver.now = driver.now + SECOND / 10;
        driver.tick();
        driver.settle();
    }
    assert_eq!(leases(&mut driver).len(), 2_999);
    for _ in 0..15 {
        driver.now = driver.now + SECOND / 10;
        driver.tick();
        driver.settle();
    }
    assert!(leases(&mut driver).is_empty());
    assert_eq!(driver.contents().len(), 1);
}

/// Goal: the member that a client has reached decides the shortest time to live, although the leader has a longer election
/// timeout.
#[test]
fn shortest_time_of_a_lease() {
    let start = |id: u64| {
        let mut settings = settings_of(id, 3, 1 << 20);
        settings.election_timeout = if id == 3 { SECOND } else { 3 * SECOND };
        (MemberId(id), Driver::recover(Disk::default(), settings))
    };
    let mut group = Group {
        members: (1..=3).map(start).collect(),
        ..Group::default()
    };
    group.run(12 * SECOND);
    if group.leader() == MemberId(3) {
        let to_another = LocalRequest::MoveLeader(MemberId(1));
        let moved = group.call(MemberId(3), Request::from(to_another));
        moved.expect("the other members are in sync");
    }
    assert_ne!(group.leader(), MemberId(3));
    let short = LeaseRequest::Grant {
        id: LeaseId(7),
        ttl_seconds: 1,
    };
    let granted = LeaseResponse::Granted {
        id: LeaseId(7),
        ttl_seconds: 2,
    };
    assert_eq!(group.lease(MemberId(3), short), granted);
}

/// Goal: in a run of elections an unrenewed lease expires once twice its TTL is recorded, a second in each term.
/// A lease that is renewed now and then does not.
#[test]
fn elections_keep_no_lease_alive() {
    let mut group = Group::start(3, 1 << 20);
    let first = group.leader();
    group.grant_with_key(first, 7, "renewed");
    group.grant_with_key(first, 8, "unrenewed");
    for term in 1..=24 {
        let (leader, next) = (group.leader(), group.followers()[0]);
        let moved = group.call(leader, LocalRequest::MoveLeader(next).into());
        moved.expect("the follower is in sync");
        group.run(SECOND * 3 / 2);
        if term % 6 == 0 {
            assert_eq!(group.renew(first, 7), TTL_SECONDS, "term {term}");
        }
        match term {
            ..=6 => assert_eq!(group.keys(first).len(), 2),
            22.. => assert_eq!(group.keys(first), ["renewed"]),
            _ => {}
        }
    }
    group.assert_same();
}

/// Goal: whatever the length of the terms, an abandoned lease ends within five TTLs.
#[test]
fn terms_of_any_length_end_a_lease() {
    for term_ms in [1_200, 1_900, 3_500, 5_900, 7_000, 9_900] {
        let mut group = Group::start(3, 1 << 20);
        group.grant_with_key(MemberId(1), 7, "a");
        for _ in 0..5 * TTL.as_millis() as u64 / term_ms {
            let (leader, next) = (group.leader(), group.followers()[0]);
            let moved = group.call(leader, LocalRequest::MoveLeader(next).into());
            moved.expect("the follower is in sync");
            group.run(Duration::from_millis(term_ms));
        }
        assert!(group.keys(MemberId(1)).is_empty(), "{term_ms}");
    }
}

/// Goal: after a long time without a leader, a holder gets more than the time that its lease had left.
#[test]
fn outage_extends_the_remaining_time() {
    let mut group = Group::start(3, 1 << 20);
    let first = group.leader();
    group.grant_with_key(first, 7, "a");
    let remaining = |group: &mut Group| {
        group
            .member(first)
            .shard
            .keyspace()
            .lease(LeaseId(7))
            .unwrap()
            .remaining_seconds
    };
    while remaining(&mut group) != -2 {
        let (leader, next) = (group.leader(), group.followers()[0]);
        let moved = group.call(leader, LocalRequest::MoveLeader(next).into());
        moved.expect("the follower is in sync");
        group.run(SECOND * 3 / 2);
    }
    group.cut_off.extend((1..=3).map(MemberId));
    group.run(20 * SECOND);
    group.cut_off.clear();
    group.run(8 * SECOND);
    assert_eq!(group.renew(first, 7), TTL_SECONDS);
}

/// Goal: renewals through each member get their response while a deletion or a revocation is being applied. That of the
/// lease that is ending reports its end.
#[test]
fn renewals_pass_long_writes() {
    let deletion = WriteRequest::DeleteRange(DeleteRangeRequest {
        range: everything(),
        prev_kv: false,
    });
    for (write, last_ttl) in [
        (deletion, TTL_SECONDS),
        (WriteRequest::Lease(LeaseRequest::Revoke(LeaseId(8))), 0),
    ] {
        let mut group = Group::start(3, 1 << 20);
        let (leader, follower) = (group.leader(), group.followers()[0]);
        group.grant_with_key(leader, 7, "a");
        group.grant_with_key(leader, 8, "b");
        for batch in 0..40 {
            group.member(leader).ask(
                (0..1_000)
                    .map(|key| put_leased(&format!("{batch}/{key}"), 8))
                    .collect(),
            );
            group.settle();
        }
        let before = group.member(leader).shard.keyspace().head_revision();
        group.ask(leader, write.into());
        let mut renew = |at, id| group.ask(at, LeaseRequest::KeepAlive(vec![LeaseId(id)]).into());
        let (of_keys, renewals) = (
            renew(leader, 8),
            [leader, follower].map(|at| (at, renew(at, 7))),
        );
        for from in (1..=3).map(MemberId).cycle().take(18) {
            let driver = group.member(from);
            driver.now = driver.now + Duration::from_millis(1);
            driver.tick();
            while driver.perform_one() {}
            for (to, message) in std::mem::take(&mut driver.messages) {
                group.deliver(from, to, message);
            }
        }
        let renewed = |driver: &mut Driver, number| match driver.take(number) {
            Some((revision, Ok(Response::Lease(LeaseResponse::KeptAlive(leases))))) => {
                (revision, leases[0].1)
            }
            other => panic!("no renewal: {other:?}"),
        };
        for (at, number) in renewals {
            assert_eq!(group.member(at).shard.keyspace().head_revision(), before);
            assert_eq!(renewed(group.member(at), number), (before + 1, TTL_SECONDS));
        }
        // The first round ends before the write is committed, and only the end of the lease relies on that write.
        assert_eq!(
            renewed(group.member(leader), of_keys),
            (before + i64::from(last_ttl == 0), last_ttl)
        );
    }
}

/// Goal: a grant before the first election waits for the cluster's feature level.
#[test]
fn unknown_level_is_not_an_old_one() {
    let start = |id| Driver::recover(Disk::default(), settings_of(id, 3, 1 << 20));
    let mut group = Group {
        members: (1..=3).map(|id| (MemberId(id), start(id))).collect(),
        ..Group::default()
    };
    let number = group.ask(MemberId(1), grant(7));
    group.run(4 * SECOND);
    let answer = group.member(MemberId(1)).take(number);
    assert!(matches!(answer, Some((_, Ok(_)))), "{answer:?}");
}
