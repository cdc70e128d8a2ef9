//! Times of elections: fixed, adapted and changed timeouts, and priorities.

use std::collections::BTreeSet;

use kontiki_engine::base::timeouts::{TimeoutPolicy, TimeoutSource};
use kontiki_engine::base::{MemberId, Term};
use kontiki_engine::raft::ReadMode;
use kontiki_engine::shard::event::{Event, LocalRequest, MembershipRequest, Refusal};

use crate::shard::cluster::{Cluster, adapted, fixed};
use crate::shard::driver::{Driver, put};

/// Goal: a silent leader is replaced after one timeout and a few round trips, in one term.
#[test]
fn first_round_has_no_random_wait() {
    for count in [3, 5] {
        let mut cluster = Cluster::start(count, |_| {});
        cluster.change(fixed(200), false).unwrap();
        for _ in 0..5 {
            cluster.group.cut_off.clear();
            cluster.run(2_000);
            let term = cluster.term();
            let ms = cluster.fail_over();
            assert!((195..=215).contains(&ms), "{ms} ms with {count} members");
            assert_eq!(cluster.term(), term.map(Term::next));
        }
    }
}

/// Goal: a round of pre-votes that is lost costs a fraction of the timeout.
#[test]
fn lost_round_is_retried_soon() {
    let mut cluster = Cluster::start(3, |_| {});
    let old = cluster.group.leader();
    cluster.group.cut_off.extend((1..=3).map(MemberId));
    cluster.run(1_005);
    cluster.group.cut_off = BTreeSet::from([old]);
    cluster.run(250);
    assert_ne!(cluster.group.leader(), old);
}

/// Goal: an election completes in one term although each sync takes several timeouts.
#[test]
fn late_votes_count() {
    let mut cluster = Cluster::start(3, |_| {});
    let (term, old) = (cluster.term(), cluster.group.leader());
    cluster.sync_ms = 3_500;
    cluster.group.cut_off.insert(old);
    cluster.run(9_000);
    assert_ne!(cluster.group.leader(), old);
    assert_eq!(cluster.term(), term.map(Term::next));
}

/// Goal: a pause of the whole machine causes no election.
#[test]
fn paused_members_do_not_campaign() {
    let mut cluster = Cluster::start(3, |_| {});
    let (term, leader) = (cluster.term(), cluster.group.leader());
    cluster.pause(&[1, 2, 3].map(MemberId), 3_000);
    cluster.pause(&[leader], 20);
    cluster.run(3_000);
    assert_eq!((cluster.term(), cluster.group.leader()), (term, leader));
}

/// Goal: timeouts rise and fall without an election, and outlast restarts from the log and from a checkpoint.
#[test]
fn changes_need_no_election() {
    let mut cluster = Cluster::start(3, |_| {});
    let term = cluster.term();
    for ms in [50, 20_000, 50, 150] {
        cluster.change(fixed(ms), false).unwrap();
        cluster.check(ms, TimeoutSource::Set);
        cluster.run(1_570);
    }
    assert_eq!(cluster.term(), term);
    cluster
        .call(MemberId(1), LocalRequest::Checkpoint)
        .0
        .unwrap();
    let restart =
        |(id, driver): (MemberId, Driver)| (id, Driver::recover(driver.disk, driver.settings));
    cluster.group.members = cluster.group.members.into_iter().map(restart).collect();
    cluster.mail.clear();
    cluster.run(3_000);
    cluster.check(150, TimeoutSource::Set);
    cluster.change(TimeoutPolicy::Auto, false).unwrap();
    cluster.run(20_000);
    cluster.check(250, TimeoutSource::Adaptive);
    cluster.change(TimeoutPolicy::Flags, false).unwrap();
    cluster.check(1_000, TimeoutSource::Flags);
}

/// Goal: a timeout below the round trip is rejected. If it is forced, a leader is still elected that commits a reset.
#[test]
fn no_timeout_locks_the_operator_out() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.delay_ms = 40;
    cluster.run(15_000);
    assert_eq!(
        cluster.change(fixed(300), false),
        Err(Refusal::TimeoutTooShort)
    );
    cluster.check(1_000, TimeoutSource::Flags);
    cluster.change(fixed(5), true).unwrap();
    let old = cluster.group.members.keys().copied().max();
    cluster.group.cut_off.extend(old);
    cluster.run(3_000);
    cluster.change(TimeoutPolicy::Flags, false).unwrap();
    cluster.group.cut_off.clear();
    cluster.run(3_000);
    cluster.check(1_000, TimeoutSource::Flags);
}

/// Goal: under lease reads, no follower votes before the configured timeout.
#[test]
fn lease_reads_keep_the_configured_timeout() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.change(fixed(100), false).unwrap();
    cluster
        .call(MemberId(1), MembershipRequest::ReadMode(ReadMode::Lease))
        .0
        .unwrap();
    assert!(cluster.fail_over() >= 1_000);
    cluster.check(1_000, TimeoutSource::LeaseReads);
}

/// Goal: under lease reads, members that have just restarted take over and vote in a hand-over.
#[test]
fn hand_over_after_restarts_under_lease_reads() {
    for count in [3, 5] {
        let mut cluster = Cluster::start(count, |_| {});
        let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
        let lease_reads = MembershipRequest::ReadMode(ReadMode::Lease);
        cluster.call(leader, lease_reads).0.unwrap();
        cluster.run(500);
        for &id in &followers {
            cluster.restart(id, |_| {});
        }
        cluster.run(300);
        let (moved, ms) = cluster.call(leader, LocalRequest::MoveLeader(followers[0]));
        assert!(moved.is_ok() && ms < 50, "{moved:?} after {ms} ms");
    }
}

/// Goal: after a restart of all members, the first election does not wait for a long timeout.
#[test]
fn restarted_cluster_elects_early() {
    for (mode, expected_ms) in [(ReadMode::Quorum, 0..400), (ReadMode::Lease, 500..1_000)] {
        let mut cluster = Cluster::start(3, |settings| settings.election_timeout *= 3);
        cluster
            .call(MemberId(1), MembershipRequest::ReadMode(mode))
            .0
            .unwrap();
        cluster.run(500);
        cluster.mail.clear();
        for id in (1..=3).map(MemberId) {
            cluster.restart(id, |_| {});
        }
        let (result, ms) = cluster.call(MemberId(1), put("k", "v"));
        assert!(
            result.is_ok() && expected_ms.contains(&ms),
            "{mode:?}: {ms} ms"
        );
    }
}

/// Goal: a paused follower does not move the adapted timeout. Slow links and a paused leader raise it for a while.
#[test]
fn adapts_to_the_majority() {
    let mut cluster = adapted();
    let term = cluster.term();
    for follower in cluster.group.followers() {
        cluster.pause(&[follower], 4_000);
        cluster.run(500);
        cluster.check(250, TimeoutSource::Adaptive);
    }
    cluster.delay_ms = 20;
    cluster.run(15_000);
    cluster.check(400, TimeoutSource::Adaptive);
    let leader = cluster.group.leader();
    cluster.pause(&[leader], 280);
    cluster.run(1);
    assert!(
        cluster
            .group
            .member(leader)
            .shard
            .timeout_status()
            .election_ms
            >= 700
    );
    cluster.delay_ms = 1;
    cluster.run(32_000);
    cluster.check(250, TimeoutSource::Adaptive);
    assert_eq!(cluster.term(), term);
}

/// Goal: pauses that the configured timeout would tolerate cause one election. A real failure keeps the short timeout.
#[test]
fn needless_election_restores_the_configured_timeout() {
    let mut cluster = adapted();
    assert!(cluster.fail_over() < 270);
    cluster.run(1_000);
    cluster.group.cut_off.clear();
    cluster.run(2_000);
    cluster.check(250, TimeoutSource::Adaptive);
    let term = cluster.term();
    for _ in 0..3 {
        cluster.pause(&[cluster.group.leader()], 600);
        cluster.run(40_000);
        cluster.check(1_000, TimeoutSource::Adaptive);
    }
    assert_eq!(cluster.term(), term.map(Term::next));
}

/// Goal: the highest priority leads, the next one follows it after any kind of loss, and leadership returns once a minute.
#[test]
fn priorities_decide() {
    let [best, second, lowest] = [1, 2, 3].map(MemberId);
    let mut cluster = Cluster::start(3, |settings| {
        settings.leader_priority = 3 - settings.identity.member.0 as u32
    });
    cluster.run(60_000);
    assert_eq!(cluster.group.leader(), best);
    cluster.fail_over();
    assert_eq!(cluster.group.leader(), second);
    cluster.group.cut_off.clear();
    cluster.run(5_000);
    assert_eq!(cluster.group.leader(), best);

    cluster
        .call(best, LocalRequest::MoveLeader(second))
        .0
        .unwrap();
    cluster.run(100);
    assert_eq!(cluster.group.leader(), second);
    cluster.run(55_000);
    assert_eq!(cluster.group.leader(), second);
    cluster.run(10_000);
    assert_eq!(cluster.group.leader(), best);

    cluster.group.cut_off.insert(best);
    for id in [lowest, second] {
        cluster
            .group
            .member(id)
            .hand_in(Event::PeerDisconnected(best));
    }
    cluster.run(20);
    assert_eq!(cluster.group.leader(), second);
}

/// Goal: leadership does not return to a preferred member that stops, or whose disk is full.
#[test]
fn unfit_member_is_not_preferred() {
    for event in [Event::HandOver, Event::CheckpointRoom(false)] {
        let mut cluster = Cluster::start(3, |settings| {
            settings.leader_priority = 4 - settings.identity.member.0 as u32
        });
        cluster.run(60_000);
        cluster.group.member(MemberId(1)).hand_in(event);
        cluster.run(10_000);
        assert_eq!(cluster.group.leader(), MemberId(2));
    }
}
