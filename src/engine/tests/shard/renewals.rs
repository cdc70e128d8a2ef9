//! Renewals beside writes that are stuck: timers are reset at once, and responses wait only for what they rely on.

use std::time::Duration;

use kontiki_engine::base::LeaseId;
use kontiki_engine::base::limits::SHARD_QUEUE_REQUESTS_MAX;
use kontiki_engine::shard::event::{
    LeaseRequest, LeaseResponse, PeerMessage, Refusal, Request, Response, WriteRequest,
};

use crate::shard::cluster::{Cluster, assert_renewed, renewal};
use crate::shard::driver::put;
use crate::shard::failover::has_entries;

fn renewal_of(ids: &[i64]) -> Request {
    LeaseRequest::KeepAlive(ids.iter().copied().map(LeaseId).collect()).into()
}

/// Goal: renewals succeed while the only follower's disk hangs in its own client's write, also beside an unknown lease.
#[test]
fn hung_follower_holds_up_no_renewal() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(2);
    let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
    cluster.group.cut_off.insert(followers[1]);
    cluster.group.member(followers[0]).disk_hangs = true;
    cluster.group.ask(followers[0], put("k", "v"));
    for id in [leader, followers[0]].repeat(5) {
        cluster.run(600);
        assert_renewed(cluster.call(id, renewal_of(&[7, 99])).0);
    }
}

/// Goal: a renewal passes a follower's full queue of writes, and its full window of forwards.
#[test]
fn renewal_passes_waiting_forwards() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(2);
    let follower = cluster.group.followers()[0];
    cluster.lose(|_, _, message| {
        matches!(
            message,
            PeerMessage::Forward {
                body: WriteRequest::Put(_),
                ..
            }
        )
    });
    for _ in 0..2 {
        cluster
            .group
            .member(follower)
            .ask(vec![put("k", "v"); SHARD_QUEUE_REQUESTS_MAX]);
    }
    let (result, ms) = cluster.call(follower, renewal());
    assert_renewed(result);
    assert!(ms < 10, "{ms} ms");
}

/// Goal: a lease is renewed until its revocation is committed, so its stream goes on. An expired lease is not.
#[test]
fn stuck_revocation_holds_up_no_renewal() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(2);
    let leader = cluster.group.leader();
    let abandoned = LeaseRequest::Grant {
        id: LeaseId(8),
        ttl_seconds: 2,
    };
    cluster.call(leader, abandoned).0.unwrap();
    cluster.lose(|_, _, message| has_entries(message));
    let revocation = cluster
        .group
        .ask(leader, LeaseRequest::Revoke(LeaseId(7)).into());
    for id in [leader, cluster.group.followers()[0]].repeat(3) {
        cluster.run(500);
        assert_renewed(cluster.call(id, renewal_of(&[7, 99])).0);
    }
    let late = cluster.group.ask(leader, renewal_of(&[8]));
    cluster.run(500);
    cluster.heal();
    let has_ended = |result| matches!(result, Ok(Response::Lease(LeaseResponse::KeptAlive(it))) if it[0].1 == 0);
    assert!(has_ended(cluster.wait(leader, late).0));
    cluster.wait(leader, revocation).0.unwrap();
    assert!(has_ended(cluster.call(leader, renewal()).0));
}

/// Goal: no response precedes the commit of a grant, or of the entry that clears a checkpoint or revokes its lease. The
/// leases last meanwhile.
#[test]
fn response_waits_for_the_entries_of_its_lease() {
    let mut cluster = Cluster::start(3, |settings| {
        settings.lease_checkpoint_interval = Some(Duration::from_secs(1));
    });
    let leader = cluster.group.leader();
    let grant = |id| LeaseRequest::Grant {
        id: LeaseId(id),
        ttl_seconds: 3,
    };
    for id in [1, 2] {
        cluster.call(leader, grant(id)).0.unwrap();
    }
    cluster.run(1_500);
    cluster.lose(|_, _, message| has_entries(message));
    let writes = vec![LeaseRequest::Revoke(LeaseId(2)).into(), grant(3).into()];
    cluster.group.member(leader).ask(writes);
    let mut calls = Vec::new();
    for id in [1, 2, 3].repeat(4) {
        calls.push((id, cluster.group.ask(leader, renewal_of(&[id]))));
        cluster.run(350);
    }
    assert!(cluster.group.member(leader).answers.is_empty());
    cluster.heal();
    for (_, call) in calls.into_iter().filter(|(id, _)| *id != 2) {
        assert_renewed(cluster.wait(leader, call).0);
    }
}

/// Goal: the lane is bounded, and deadlines make room in it.
#[test]
fn lane_is_bounded() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(60);
    let follower = cluster.group.followers()[0];
    cluster.group.cut_off.insert(follower);
    cluster.run(3_000);
    cluster
        .group
        .member(follower)
        .ask(vec![renewal(); SHARD_QUEUE_REQUESTS_MAX]);
    assert_eq!(
        cluster.call(follower, renewal()).0.err(),
        Some(Refusal::TooManyRequests)
    );
    cluster.run(7_200);
    cluster.heal();
    assert_renewed(cluster.call(follower, renewal()).0);
}

/// Goal: a follower's copies take no room at the leader, and a full lane still resets timers.
#[test]
fn full_lane_lets_no_lease_expire() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.grant(2);
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.lose(|_, _, message| has_entries(message));
    cluster.group.ask(
        leader,
        LeaseRequest::Grant {
            id: LeaseId(1),
            ttl_seconds: 60,
        }
        .into(),
    );
    cluster.group.ask(follower, renewal_of(&[1]));
    cluster
        .group
        .member(leader)
        .ask(vec![renewal_of(&[1]); SHARD_QUEUE_REQUESTS_MAX - 2]);
    cluster.run(1_000);
    assert_renewed(cluster.call(leader, renewal()).0);
    cluster.group.ask(leader, renewal_of(&[1]));
    for _ in 0..3 {
        cluster.run(1_000);
        assert_eq!(
            cluster.call(leader, renewal()).0.err(),
            Some(Refusal::TooManyRequests)
        );
    }
    cluster.heal();
    cluster.run(1_000);
    assert_renewed(cluster.call(leader, renewal()).0);
}
