//! Forwarded writes when the leader dies: each is answered before its deadline, and takes effect once.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{
    Event, LocalRequest, PeerMessage, Refusal, Request, Response, WriteRequest,
};

use crate::shard::driver::put;
use crate::shard::group::Group;
use crate::shard::install;

/// Below the time that a client waits.
const FAILOVER: Duration = Duration::from_secs(4);

fn only(key: &'static str) -> KeyRange {
    KeyRange {
        key: Bytes::from_static(key.as_bytes()),
        range_end: Bytes::new(),
    }
}

/// Number of puts that a key has seen.
fn version(group: &mut Group, through: MemberId, key: &'static str) -> i64 {
    let range = Request::from(RangeRequest {
        range: only(key),
        ..RangeRequest::default()
    });
    match group.call(through, range) {
        Ok(Response::Range(range)) => range.kvs.first().map_or(0, |kv| kv.version),
        other => panic!("not the answer to a range: {other:?}"),
    }
}

/// Starts a group in which `k` was put once, through a follower. Returns its leader and that follower, too.
fn start_with_key(members: u64) -> (Group, MemberId, MemberId) {
    let mut group = Group::start(members, 1 << 20);
    let (leader, through) = (group.leader(), group.followers()[0]);
    group.call(through, put("k", "0")).expect("a healthy group");
    group.run(Duration::from_millis(200));
    (group, leader, through)
}

pub(crate) fn has_entries(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft { records, .. } if !records.is_empty())
}

/// Progress of a write before its leader dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaches {
    /// The forward is lost on its way.
    Nobody,
    /// Only the leader's log has the entry.
    Leader,
    /// The logs of the leader and the other follower have the entry.
    OtherFollower,
    /// All logs have the entry, and only the leader knows that it is committed.
    All,
}

/// Goal: wherever a forwarded write was when its leader died, its client is answered as soon as there is another leader, and
/// the write takes effect once.
#[test]
fn a_dead_leader_leaves_no_write_hanging() {
    for reaches in [
        Reaches::Nobody,
        Reaches::Leader,
        Reaches::OtherFollower,
        Reaches::All,
    ] {
        let (mut group, old, through) = start_with_key(3);

        let write = group.ask(through, put("k", "1"));
        group.settle_losing(|to, message| match reaches {
            Reaches::Nobody => matches!(message, PeerMessage::Forward { .. }),
            Reaches::Leader => has_entries(message),
            Reaches::OtherFollower => to == through,
            Reaches::All => to != old && !has_entries(message),
        });
        let driver = group.member(through);
        assert!(driver.take(write).is_none(), "{reaches:?}: too early");
        group.cut_off.insert(old);
        group.run(FAILOVER);
        assert_ne!(group.leader(), old);
        let answer = group.member(through).take(write);
        let answer = answer.unwrap_or_else(|| panic!("{reaches:?}: the write hangs"));
        assert!(matches!(answer.1, Ok(Response::Put(_))), "{answer:?}");
        assert_eq!(version(&mut group, through, "k"), 2, "{reaches:?}");

        group.cut_off.clear();
        group.run(Duration::from_secs(1));
        assert_eq!(version(&mut group, old, "k"), 2, "{reaches:?}");
        group.assert_same();
    }
}

/// Goal: a large write that its leader had begun is not sent to the next leader, which it might stop as well. One that
/// had not begun, or that has an entry, survives.
#[test]
fn a_write_that_may_have_stopped_its_leader_is_not_sent_again() {
    let deletion = RequestOp::DeleteRange(DeleteRangeRequest {
        range: only("k"),
        prev_kv: false,
    });
    let large = Request::from(TxnRequest {
        success: vec![deletion; 100],
        ..TxnRequest::default()
    });
    for reaches in [Reaches::Nobody, Reaches::Leader, Reaches::All] {
        let (mut group, old, through) = start_with_key(3);
        let write = group.ask(through, large.clone());
        let end = group.member(old).shard.log().last_index();
        for (to, message) in std::mem::take(&mut group.member(through).messages) {
            if reaches != Reaches::Nobody {
                group.deliver(through, to, message);
            }
        }
        // The notice leaves in a turn before the evaluation.
        assert_eq!(group.member(old).shard.log().last_index(), end);
        group.settle_losing(|to, message| match reaches {
            Reaches::All => to == old,
            _ => has_entries(message),
        });
        group.cut_off.insert(old);
        group.run(FAILOVER);
        let (_, result) = group.member(through).take(write).expect("a response");
        let is_suspect = reaches == Reaches::Leader;
        let error = is_suspect.then_some(Refusal::LeaderFailedInEvaluation);
        assert_eq!(result.err(), error, "{reaches:?}");
        assert_eq!(version(&mut group, through, "k"), i64::from(is_suspect));
    }
}

/// Goal: the response that a member makes of its forward's entry is the one that the leader gives, whatever the write.
#[test]
fn responses_are_those_of_the_leader() {
    let exists = |key| Compare {
        range: only(key),
        result: CompareResult::Greater,
        target: CompareTarget::Version(0),
    };
    let put_and_show = |key: &'static str| {
        RequestOp::Put(PutRequest {
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from_static(b"new"),
            prev_kv: true,
            ..PutRequest::default()
        })
    };
    let get = |key| {
        RequestOp::Range(RangeRequest {
            range: only(key),
            ..RangeRequest::default()
        })
    };
    let delete = |key| DeleteRangeRequest {
        range: only(key),
        prev_kv: true,
    };
    let writes = [
        Request::from(delete("a")),
        Request::from(TxnRequest {
            compare: vec![exists("nothing")],
            success: vec![put_and_show("b")],
            failure: vec![get("b"), put_and_show("b"), get("b"), put_and_show("c")],
        }),
        Request::from(TxnRequest {
            compare: vec![exists("a")],
            success: vec![RequestOp::DeleteRange(delete("a")), get("a")],
            failure: Vec::new(),
        }),
        Request::Write(WriteRequest::Compact {
            revision: 2,
            physical: true,
        }),
    ];
    for write in writes {
        let answer = |leader_dies: bool| {
            let mut group = Group::start(3, 1 << 20);
            let (leader, through) = (group.leader(), group.followers()[0]);
            for key in ["a", "b"] {
                group
                    .call(leader, put(key, "old"))
                    .expect("a healthy group");
            }
            group.run(Duration::from_millis(200));
            let asked = if leader_dies { through } else { leader };
            let number = group.ask(asked, write.clone());
            if leader_dies {
                group.settle_losing(|to, message| to != leader && !has_entries(message));
                group.cut_off.insert(leader);
                group.run(FAILOVER);
            }
            group.settle();
            let answer = group.member(asked).take(number).expect("answered");
            (
                answer.0,
                format!("{:?}", answer.1.expect("it takes effect")),
            )
        };
        assert_eq!(answer(true), answer(false), "{write:?}");
    }
}

/// Goal: a leader that was replaced, and leads again, does not take a forward that was meant for its first term: the member
/// that sent it may have sent the write again.
#[test]
fn a_forward_is_for_one_term() {
    let (mut group, leader, through) = start_with_key(3);
    let write = group.ask(through, put("k", "1"));
    let is_forward =
        |(_, message): &mut (MemberId, PeerMessage)| matches!(message, PeerMessage::Forward { .. });
    let driver = group.member(through);
    let late: Vec<_> = driver.messages.extract_if(.., is_forward).collect();
    assert_eq!(late.len(), 1);

    let other = group.followers()[1];
    for next in [other, leader] {
        let leads = group.leader();
        let moved = group.call(leads, Request::Local(LocalRequest::MoveLeader(next)));
        moved.expect("a healthy group");
    }
    for (to, message) in late {
        group.deliver(through, to, message);
    }
    group.settle();
    let answer = group.member(through).take(write).expect("answered").1;
    assert!(matches!(answer, Ok(Response::Put(_))), "{answer:?}");
    assert_eq!(version(&mut group, through, "k"), 2);
}

/// Goal: an entry that only the dead leader and the forwarding member had is cut off there, and the write gets another one.
#[test]
fn an_entry_that_is_cut_off_is_written_anew() {
    let (mut group, old, through) = start_with_key(5);
    let write = group.ask(through, put("k", "1"));
    group.settle_losing(|to, message| to != through && has_entries(message));
    let end = |group: &mut Group, id| group.member(id).shard.log().last_index();
    assert_eq!(end(&mut group, old), end(&mut group, through));
    group.cut_off.extend([old, through]);
    group.run(Duration::from_secs(3));
    assert!(group.member(through).take(write).is_none(), "too early");
    group.cut_off.remove(&through);
    group.run(Duration::from_secs(2));
    let answer = group.member(through).take(write).expect("answered").1;
    assert!(matches!(answer, Ok(Response::Put(_))), "{answer:?}");
    assert_eq!(version(&mut group, through, "k"), 2);
}

/// Goal: a member that a checkpoint takes past the entry of its forward says at once that the outcome is unknown, whether or
/// not it had the entry. It sends the write no second time.
#[test]
fn a_checkpoint_hides_the_outcome() {
    for had_entry in [false, true] {
        let mut group = Group::start_with(3, 0, install::LIMITS);
        let (old, through) = (group.leader(), group.followers()[0]);
        let other = group.followers()[1];
        group.call(through, put("k", "0")).expect("a healthy group");
        group.run(Duration::from_millis(200));
        let write = group.ask(through, put("k", "1"));
        // The follower hears of the entry at most, and not that it is committed.
        group.settle_losing(|to, message| to == through && !(had_entry && has_entries(message)));
        group.cut_off.insert(through);
        let moved = group.call(old, Request::Local(LocalRequest::MoveLeader(other)));
        moved.expect("a majority is there");
        group.run(Duration::from_secs(2));
        install::write(&mut group, install::KEYS);

        group.cut_off.clear();
        group.run(Duration::from_secs(2));
        assert_eq!(install::installs(group.member(through)), 1);
        let answer = group.member(through).take(write).expect("answered").1;
        assert_eq!(answer.err(), Some(Refusal::TimedOut), "{had_entry}");
        assert_eq!(version(&mut group, through, "k"), 2, "{had_entry}");
    }
}

/// Goal: a forward that the leader takes up after a checkpoint came to the member that sent it is answered there.
#[test]
fn a_checkpoint_overtakes_a_forward() {
    let mut group = Group::start_with(3, 0, install::LIMITS);
    let (leader, through) = (group.leader(), group.followers()[0]);
    let other = group.followers()[1];
    group.cut_off.insert(through);
    group.run(Duration::from_secs(2));
    install::write(&mut group, install::KEYS);
    group.cut_off.clear();
    group.run(Duration::from_millis(100));
    assert_eq!(install::installs(group.member(through)), 0);

    let write = group.ask(through, put("k", "1"));
    let is_forward =
        |(_, message): &mut (MemberId, PeerMessage)| matches!(message, PeerMessage::Forward { .. });
    let driver = group.member(through);
    let late: Vec<_> = driver.messages.extract_if(.., is_forward).collect();
    assert_eq!(late.len(), 1);
    // Queries for the forward wait behind it.
    group.run_losing(Duration::from_secs(2), |_, message| {
        matches!(message, PeerMessage::ForwardsOverdue(_))
    });
    assert_eq!(install::installs(group.member(through)), 1);

    // Only the sender can acknowledge the entry.
    group.cut_off.insert(other);
    for (to, message) in late {
        group.deliver(through, to, message);
    }
    group.settle();
    let answer = group.member(through).take(write).expect("answered").1;
    assert!(matches!(answer, Ok(Response::Put(_))), "{answer:?}");
    assert_eq!(version(&mut group, leader, "k"), 1);
}

/// Goal: a deposed leader fails none of its clients' writes, with or without an entry, and each takes effect once.
#[test]
fn a_deposed_leader_retries_its_own_writes() {
    let (mut group, old, through) = start_with_key(3);
    group.cut_off.insert(old);
    let requests = vec![put("k", "1"), put("k", "2"), crate::shard::never_true()];
    let writes = group.member(old).ask(requests);
    group.run(Duration::from_secs(3));
    assert_ne!(group.leader(), old);
    group.cut_off.clear();
    group.run(Duration::from_millis(500));
    for write in writes {
        let (_, result) = group.member(old).take(write).expect("a response");
        result.expect("the next leader takes the write");
    }
    assert_eq!(version(&mut group, through, "k"), 3);
    group.assert_same();
}

/// Goal: an entry that its leader has cut, and that a later leader commits, gets its response and is not repeated (Raft
/// paper, figure 8).
#[test]
fn a_cut_entry_may_still_be_committed() {
    let (mut group, old, holder) = start_with_key(5);
    let others = group.followers().split_off(1);
    let write = group.ask(old, put("k", "1"));
    group.settle_losing(|to, _| others.contains(&to));
    let entry = group.member(old).shard.raft().log().last();

    // The others elect a leader whose entries reach only the old one.
    group.cut_off.insert(holder);
    for &id in &others {
        group.member(id).hand_in(Event::PeerDisconnected(old));
    }
    group.settle_losing(|to, message| to != old && has_entries(message));
    let second = group.leader();
    assert!(group.member(old).shard.raft().log().term_at(entry.index) > Some(entry.term));

    group.cut_off = [old, second].into();
    group.run(FAILOVER);
    assert_eq!(group.leader(), holder);
    assert!(group.member(old).take(write).is_none());
    group.cut_off.clear();
    group.run(Duration::from_secs(1));
    let (revision, result) = group.member(old).take(write).expect("a response");
    assert_eq!((revision, result.err()), (3, None));
    assert_eq!(version(&mut group, old, "k"), 2);
}
