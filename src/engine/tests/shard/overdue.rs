//! Forwards and responses that are lost or late within a term: each write completes, and takes effect once.

use std::cell::RefCell;
use std::rc::Rc;

use kontiki_engine::base::MemberId;
use kontiki_engine::shard::event::{
    AlarmRequest, Event, LocalRequest, PeerMessage, Refusal, Response,
};

use crate::shard::cluster::{Cluster, assert_renewed, renewal};
use crate::shard::driver::{Driver, put};
use crate::shard::failover::has_entries;
use crate::shard::never_true;
use crate::shard::resumption::suspend_and_resume;

fn start() -> (Cluster, MemberId, MemberId) {
    let cluster = Cluster::start(3, |_| {});
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    (cluster, leader, follower)
}

fn is_forward(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Forward { .. })
}

fn is_response(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Forwarded { .. })
}

/// Takes the next forward off the network, and returns the place where it is kept.
fn intercept(cluster: &mut Cluster) -> Rc<RefCell<Option<PeerMessage>>> {
    let (kept, mut is_first) = (Rc::new(RefCell::new(None)), true);
    let place = Rc::clone(&kept);
    cluster.lose(move |_, _, message| {
        let is_taken = is_forward(message) && std::mem::take(&mut is_first);
        if is_taken {
            place.replace(Some(message.clone()));
        }
        is_taken
    });
    kept
}

/// Goal: whichever messages a gap loses, and whether or not a connection closes, the write completes once in the same term.
#[test]
fn write_completes_after_a_gap() {
    let gaps: [fn(&PeerMessage) -> bool; 3] = [
        is_forward,
        |message| has_entries(message) || is_response(message),
        |message| !matches!(message, PeerMessage::Raft { .. }),
    ];
    for gap in gaps {
        for closes in [false, true] {
            let (mut cluster, leader, follower) = start();
            let term = cluster.term();
            cluster.lose(move |from, to, message| [from, to].contains(&follower) && gap(message));
            let write = cluster.group.ask(follower, put("k", "v"));
            let compare = cluster.group.ask(follower, never_true());
            cluster.run(2_200);
            if closes {
                let follower = cluster.group.member(follower);
                follower.hand_in(Event::PeerDisconnected(leader));
            }
            cluster.heal();
            cluster.wait(follower, write).0.unwrap();
            let (compared, _) = cluster.wait(follower, compare);
            assert!(matches!(compared, Ok(Response::Txn(_))), "{compared:?}");
            cluster.run(2_000);
            assert_eq!(cluster.version(leader, false), 1);
            assert_eq!(cluster.term(), term);
        }
    }
}

/// Goal: a forward that arrives after its write was sent again has no effect, also after a restart of its sender
/// and a resumption of the leader.
#[test]
fn late_forward_is_refused() {
    let (mut cluster, leader, follower) = start();
    let mut late = Vec::new();
    for _ in 0..2 {
        let kept = intercept(&mut cluster);
        cluster.call(follower, put("k", "v")).0.unwrap();
        late.extend(kept.take());
        cluster.restart(follower, |_| {});
        cluster.run(500);
    }
    assert_eq!(late.len(), 2);
    let term = cluster.term();
    suspend_and_resume(&mut cluster);
    cluster.run(10);
    assert_eq!((cluster.term(), cluster.group.leader()), (term, leader));
    for forward in late {
        cluster.group.deliver(follower, leader, forward);
    }
    cluster.run(500);
    assert_eq!(cluster.version(leader, false), 2);
}

/// Goal: a write that waits in the leader's queue is not sent again, and a later one that was lost completes after it.
#[test]
fn queued_forward_is_not_repeated() {
    let (mut cluster, leader, follower) = start();
    cluster.group.member(leader).hold_writes();
    let queued = cluster.group.ask(follower, put("k", "v"));
    cluster.run(10);
    intercept(&mut cluster);
    let lost = cluster.group.ask(follower, put("k", "v"));
    cluster.run(3_000);
    let Driver { shard, now, .. } = cluster.group.member(leader);
    assert_eq!(shard.queued_write_count(), 1);
    assert!(shard.release_writes(*now).is_some());
    for write in [queued, lost] {
        cluster.wait(follower, write).0.unwrap();
    }
    assert_eq!(cluster.version(leader, false), 2);
}

/// Goal: a lost renewal, or a lost response to one, is repeated in time for a short lease.
#[test]
fn renewal_is_repeated() {
    for gap in [is_forward, is_response] {
        let (mut cluster, _, follower) = start();
        cluster.grant(2);
        cluster.lose(move |_, _, message| gap(message));
        let renewed = cluster.group.ask(follower, renewal());
        cluster.run(700);
        cluster.heal();
        assert_renewed(cluster.wait(follower, renewed).0);
    }
}

/// Goal: no forward without a term is sent again.
#[test]
fn unrecognisable_forward_is_sent_once() {
    let (mut cluster, _, follower) = start();
    let mut sent = 0;
    cluster.lose(move |_, _, message| {
        let is_periodic = matches!(message, PeerMessage::Raft { .. } | PeerMessage::Memory(_));
        sent += u32::from(!is_periodic);
        assert!(sent <= 1, "{message:?}");
        !is_periodic
    });
    cluster
        .call(follower, AlarmRequest::List(None))
        .0
        .unwrap_err();
}

/// Goal: a renewal that was lost with its leader reaches the next one, although no entry of that leader arrives here.
#[test]
fn renewal_does_not_wait_for_the_log() {
    let mut cluster = Cluster::start(5, |_| {});
    cluster.grant(10);
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.group.cut_off.insert(leader);
    cluster.lose(move |_, to, message| to == follower && has_entries(message));
    assert_renewed(cluster.call(follower, renewal()).0);
    assert_ne!(cluster.group.leader(), follower);
}

/// Goal: a write without an entry, whose response had no room on the link, completes under the next leader. The follower
/// commits the index of that response and the next term at once.
#[test]
fn lost_response_outlasts_a_hand_over() {
    let (mut cluster, leader, follower) = start();
    let third = cluster.group.followers()[1];
    cluster.lose(move |_, to, message| {
        if let PeerMessage::Forwarded { result, .. } = message {
            *result = Err(Refusal::TimedOut);
        }
        to == follower && has_entries(message)
    });
    cluster.call(leader, put("k", "v")).0.unwrap();
    let compare = cluster.group.ask(follower, never_true());
    cluster.run(20);
    let (moved, _) = cluster.call(leader, LocalRequest::MoveLeader(third));
    moved.unwrap();
    cluster.run(20);
    cluster.heal();
    cluster.wait(follower, compare).0.unwrap();
}
