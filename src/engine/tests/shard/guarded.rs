//! Guarded updates that a follower forwards as differences.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::{Feature, MemberId};
use kontiki_engine::keyspace::auth::Access;
use kontiki_engine::keyspace::request::*;
use kontiki_engine::shard::event::{PeerMessage, Refusal, Request, Response, WriteRequest};
use kontiki_engine::shard::size::request_bytes;

use crate::shard::auth::{grant, user};
use crate::shard::differences::{VALUE_BYTES, document, with_document};
use crate::shard::driver::put;
use crate::shard::group::Group;
use crate::shard::level::earlier_release;

/// Returns the request with which Kubernetes updates `k`.
fn update(guard: i64, value: Vec<u8>) -> Request {
    let range = KeyRange {
        key: "k".into(),
        range_end: Bytes::new(),
    };
    let read = RangeRequest {
        range: range.clone(),
        ..RangeRequest::default()
    };
    let put = PutRequest {
        key: "k".into(),
        value: value.into(),
        ..PutRequest::default()
    };
    Request::from(TxnRequest {
        compare: vec![Compare {
            range,
            result: CompareResult::Equal,
            target: CompareTarget::ModRevision(guard),
        }],
        success: vec![RequestOp::Put(put)],
        failure: vec![RequestOp::Range(read)],
    })
}

fn forwarded_put(message: &mut PeerMessage) -> Option<&mut PutRequest> {
    let PeerMessage::Forward {
        body: WriteRequest::Txn(txn),
        ..
    } = message
    else {
        return None;
    };
    match &mut txn.success[0] {
        RequestOp::Put(put) => Some(put),
        _ => None,
    }
}

/// Makes a call. Returns whether its forward had a difference, and whether its compare held.
fn call(group: &mut Group, id: MemberId, request: Request) -> (bool, Result<bool, Refusal>) {
    let (number, mut is_difference) = (group.ask(id, request), false);
    group.settle_and_see(|_, message| {
        is_difference |= forwarded_put(&mut message.clone()).is_some_and(|put| put.is_difference);
    });
    group.run(Duration::from_millis(500));
    let (_, result) = group.member(id).take(number).expect("a response");
    let has_held = |response| matches!(response, Response::Txn(txn) if txn.succeeded);
    (is_difference, result.map(has_held))
}

/// Goal: each guarded update crosses the link as a difference, also when its compare fails or the log takes it whole. A guard
/// that the follower does not hold gives the whole value.
#[test]
fn forwarded_as_differences() {
    let mut group = with_document();
    let follower = group.followers()[0];
    for edit in 1..70 {
        let request = update(i64::from(edit) + 1, document(edit));
        assert_eq!(call(&mut group, follower, request), (true, Ok(true)));
    }
    for (guard, is_difference) in [(5, true), (70, true), (72, false), (0, false)] {
        let outcome = call(&mut group, follower, update(guard, document(0)));
        assert_eq!(outcome, (is_difference, Ok(false)), "guard {guard}");
    }
    assert_eq!(
        group.member(follower).shard.keyspace().tally().differences,
        68
    );
    assert_eq!(
        group.contents(follower),
        [("k".into(), document(69).into())]
    );
    group.assert_same();
}

/// Goal: a cluster with a member of the previous release forwards whole values.
#[test]
fn needs_its_level() {
    let mut group = earlier_release(Feature::Differences.level());
    let follower = group.followers()[0];
    group.call(follower, put("k", document(0))).expect("a put");
    let outcome = call(&mut group, follower, update(2, document(1)));
    assert_eq!(outcome, (false, Ok(true)));
}

/// Goal: a forward counts with the size of its value. If its difference is wrong, that write alone fails, without an effect.
#[test]
fn mismatch_fails_one_write() {
    let mut group = with_document();
    let (leader, follower) = (group.leader(), group.followers()[0]);
    for place in [0, 4, 25] {
        let number = group.ask(follower, update(2, document(1)));
        let (_, mut forward) = group.member(follower).messages.pop().expect("a forward");
        assert!(
            matches!(&forward, PeerMessage::Forward { body, .. } if request_bytes(body) > VALUE_BYTES as u64)
        );
        let put = forwarded_put(&mut forward).expect("a put");
        let mut stored = put.value.to_vec();
        assert!(stored.len() < 100);
        stored[place] ^= 1;
        put.value = stored.into();
        group.deliver(follower, leader, forward);
        group.settle();
        let (_, result) = group.member(follower).take(number).expect("a response");
        assert_eq!(result.err(), Some(KeyspaceError::Mismatch.into()));
    }
    let outcome = call(&mut group, follower, update(2, document(1)));
    assert_eq!(outcome, (true, Ok(true)));
}

fn update_with_corrupt_base(corrupt: impl Fn(&Group) -> MemberId) {
    let mut group = with_document();
    let (id, follower) = (corrupt(&group), group.followers()[0]);
    group.member(id).shard.corrupt_value(b"k", 8_000);
    let _outcome = call(&mut group, follower, update(2, document(1)));
}

/// Goal: a follower whose base has changed in memory stops.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision 2")]
fn corrupt_base_at_the_follower() {
    update_with_corrupt_base(|group| group.followers()[0]);
}

/// Goal: a leader whose base has changed in memory stops.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision 2")]
fn corrupt_base_at_the_leader() {
    update_with_corrupt_base(Group::leader);
}

/// Goal: no guess is compressed against a value that its caller may not read and write.
#[test]
fn needs_both_permissions() {
    for access in [Access::Read, Access::Write, Access::ReadWrite] {
        let mut group = Group::with_users();
        group.change_auth(grant("two", access, "k", ""));
        let (leader, follower) = (group.leader(), group.followers()[0]);
        group.call(leader, put("k", document(0))).expect("a put");
        group.run(Duration::from_millis(500));
        group.member(follower).caller = user("ann");
        let (is_difference, result) = call(&mut group, follower, update(2, document(1)));
        let is_permitted = access == Access::ReadWrite;
        assert_eq!(
            (is_difference, result.is_ok()),
            (is_permitted, is_permitted)
        );
    }
}

/// Goal: the differences of many forwards are made in slices, and the next turns send the rest.
#[test]
fn many_forwards_take_several_turns() {
    let mut group = with_document();
    let follower = group.followers()[0];
    let member = group.member(follower);
    let numbers = member.ask(Vec::from_iter((1..=100).map(|it| update(2, document(it)))));
    assert!(member.messages.len() < 20 && member.shard.has_work());
    group.settle();
    for number in numbers {
        assert!(matches!(
            group.member(follower).take(number),
            Some((_, Ok(_)))
        ));
    }
}
