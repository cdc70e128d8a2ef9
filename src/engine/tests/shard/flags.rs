//! Members with different flags: no guarantee may depend on equal ones.

use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::raft::{Body, ReadMode};
use kontiki_engine::shard::event::{DivergenceOutcome, EndReason, MembershipRequest, PeerMessage};

use crate::shard::cluster::{Cluster, get};
use crate::shard::driver::put;

/// Starts three members with one election timeout, and restarts the followers with another.
fn with_timeouts(leader_ms: u64, followers_ms: u64) -> (Cluster, MemberId, Vec<MemberId>) {
    let mut cluster = Cluster::start(3, |settings| {
        settings.election_timeout = Duration::from_millis(leader_ms);
        settings.heartbeat_interval = Duration::from_millis(10);
    });
    cluster.run(3 * leader_ms);
    let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
    for &id in &followers {
        cluster.restart(id, |settings| {
            settings.election_timeout = Duration::from_millis(followers_ms);
        });
        cluster.run(1_000);
    }
    assert_eq!(cluster.group.leader(), leader);
    (cluster, leader, followers)
}

/// Goal: a leader with a long timeout serves no read under its lease after followers with short ones have replaced it.
#[test]
fn read_lease_ends_before_any_follower_votes() {
    for (followers_ms, restarts) in [(1_000, false), (50, false), (50, true)] {
        let (mut cluster, leader, followers) = with_timeouts(5_000, followers_ms);
        let lease = MembershipRequest::ReadMode(ReadMode::Lease);
        cluster.call(leader, lease).0.unwrap();
        cluster.run(1_000);
        assert_eq!(cluster.call(leader, get(false)).1, 0, "the lease holds");
        cluster.group.cut_off.insert(leader);
        for &id in followers.iter().filter(|_| restarts) {
            cluster.restart(id, |_| {});
        }
        cluster.call(followers[0], put("k", "v")).0.unwrap();
        let (stale, _) = cluster.call(leader, get(false));
        assert!(stale.is_err(), "{followers_ms} ms: {stale:?}");
    }
}

/// Goal: a follower whose state differs is outvoted only by a majority, however long its leader lasts without one.
#[test]
fn patient_leader_outvotes_no_majority() {
    for (diverged, expected) in [
        (2, DivergenceOutcome::NoMajority),
        (1, DivergenceOutcome::Outvoted),
    ] {
        let (mut cluster, _, mut followers) = with_timeouts(10_000, 500);
        followers.truncate(diverged);
        for &id in &followers {
            cluster.group.member(id).may_end = true;
        }
        let misled = followers.clone();
        cluster.lose(move |_, to, message| {
            if let PeerMessage::Raft { message, .. } = message
                && let Body::Heartbeat(heartbeat) = &mut message.body
                && let Some(digest) = &mut heartbeat.digest
            {
                digest.digest ^= u64::from(misled.contains(&to));
            }
            false
        });
        cluster.run(10_000);
        for id in followers {
            let ended = cluster.group.member(id).ended;
            assert!(
                matches!(ended, Some(EndReason::Diverged { outcome, .. }) if outcome == expected),
                "{ended:?}"
            );
        }
    }
}
