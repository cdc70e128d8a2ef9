//! Members whose files are deleted while they run.

use std::time::Duration;

use kontiki_engine::base::{LeaseId, MemberId};
use kontiki_engine::keyspace::auth::{Change, TokenDigest};
use kontiki_engine::keyspace::request::DeleteRangeRequest;
use kontiki_engine::shard::event::{
    AuthQuery, Caller, EndReason, LeaseRequest, MembershipRequest, Refusal,
};

use crate::shard::auth::users;
use crate::shard::cluster::get;
use crate::shard::driver::{Driver, everything, put};
use crate::shard::group::Group;

const SECOND: Duration = Duration::from_secs(1);

fn delete_files(driver: &mut Driver) {
    driver.shard.set_files_deleted(true, driver.now);
}

/// Goal: a single member refuses puts and deletions without an alarm, expires no lease, and still serves reads.
#[test]
fn single_member() {
    let mut driver = crate::shard::fresh();
    driver.call(put("k", "v")).1.expect("a put");
    let (id, ttl_seconds) = (LeaseId(1), 2);
    let grant = LeaseRequest::Grant { id, ttl_seconds };
    driver.call(grant.into()).1.expect("a lease");
    delete_files(&mut driver);
    for _ in 0..100 {
        driver.now = driver.now + SECOND / 10;
        driver.tick();
        driver.settle();
    }
    assert_eq!(driver.shard.keyspace().lease_count(), 1);
    let (range, prev_kv) = (everything(), false);
    for write in [put("k", "w"), DeleteRangeRequest { range, prev_kv }.into()] {
        assert_eq!(driver.call(write).1.err(), Some(Refusal::FilesDeleted));
    }
    assert_eq!(Vec::from_iter(driver.contents().into_values()), ["v"]);
    assert_eq!(driver.shard.status().alarms, []);
}

/// Goal: a leader hands over, and its pending write succeeds without it. It then follows and serves reads, but no majority
/// counts it.
#[test]
fn leader_hands_over() {
    let mut group = Group::start(3, 1 << 20);
    let old = group.leader();
    delete_files(group.member(old));
    let number = group.ask(old, put("k", "v"));
    group.run(2 * SECOND);
    assert_ne!(group.leader(), old);
    assert!(matches!(group.member(old).take(number), Some((_, Ok(_)))));
    group.call(old, get(false)).expect("a read");
    group.assert_same();

    let (leader, followers) = (group.leader(), group.followers());
    group
        .cut_off
        .extend(followers.iter().filter(|id| **id != old));
    let number = group.ask(old, put("k", "w"));
    group.run(2 * SECOND);
    assert!(group.member(old).take(number).is_none());
    assert_eq!(
        group.member(leader).shard.keyspace().committed_revision(),
        2
    );
}

/// Goal: if all members lose their files, the leader stays. Each member refuses writes, and serves reads.
#[test]
fn all_members() {
    let mut group = Group::start(3, 1 << 20);
    let leader = group.leader();
    group.members.values_mut().for_each(delete_files);
    group.run(3 * SECOND);
    assert_eq!(group.leader(), leader);
    for id in (1..=3).map(MemberId) {
        let refusal = group.call(id, put("k", "v")).expect_err("no write");
        let expected = &[Refusal::Corrupt, Refusal::FilesDeleted][usize::from(id == leader)];
        assert_eq!(refusal, *expected);
        group.call(id, get(false)).expect("a read");
    }
}

/// Goal: in a cluster of two, the removal of the leader with deleted files leaves a member that accepts writes.
#[test]
fn leader_of_two_is_removed() {
    let mut group = Group::start(2, 1 << 20);
    let (old, other) = (group.leader(), group.followers()[0]);
    delete_files(group.member(old));
    group.member(old).may_end = true;
    group.ask(other, MembershipRequest::Remove(old).into());
    group.run(3 * SECOND);
    assert_eq!(group.member(old).ended, Some(EndReason::Removed));
    group.call(other, put("k", "v")).expect("a put");
}

/// Goal: a login needs no leader, and a password that was set after its comparison still fails.
#[test]
fn login_without_a_leader() {
    let mut group = Group::start(3, 1 << 20);
    for change in users() {
        group.call(group.leader(), change.into()).expect("a change");
    }
    let follower = group.followers()[0];
    group.cut_off.insert(follower);
    group.run(3 * SECOND);
    let driver = group.member(follower);
    delete_files(driver);
    let password = AuthQuery::Password("root".into());
    driver.call(password.into()).1.expect("its hash");
    let token = TokenDigest::of(b"token");
    let login = |revision| Change::Login {
        user: "root".into(),
        token,
        revision,
    };
    driver.call(login(0).into()).1.expect_err("too old");
    let revision = driver.shard.cluster().auth().revision();
    driver.call(login(revision).into()).1.expect("a login");
    driver.caller = Caller::Token(token);
    driver.call(get(true)).1.expect("a read");
}
