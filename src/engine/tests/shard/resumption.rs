//! A leader that has lost its quorum in a gap resumes its term, and needs neither a sync nor a commit for that.

use std::sync::mpsc;

use kontiki_engine::base::{LeaseId, MemberId, Term};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{
    LeaseRequest, LocalRequest, MembershipRefusal, MembershipRequest, PeerMessage, Refusal,
};

use crate::shard::cluster::{Cluster, assert_renewed, renewal};
use crate::shard::driver::put;
use crate::shard::failover::has_entries;
use crate::shard::members::add;

/// The lowest id, which would come last among equal logs.
const LEADER: MemberId = MemberId(1);

fn start(members: u64) -> Cluster {
    let mut cluster = Cluster::start(members, |_| {});
    let (moved, _) = cluster.call(cluster.group.leader(), LocalRequest::MoveLeader(LEADER));
    moved.unwrap();
    cluster.grant(10);
    cluster
}

/// Holds all messages until the leader has stepped down. Returns them, each with its sender and receiver.
fn gap(cluster: &mut Cluster) -> Vec<(MemberId, MemberId, PeerMessage)> {
    let (leader, (hold, held)) = (cluster.group.leader(), mpsc::channel());
    cluster.lose(move |from, to, message| hold.send((from, to, message.clone())).is_ok());
    cluster.run(1_500);
    assert_eq!(cluster.group.member(leader).shard.raft().leader(), None);
    held.try_iter().collect()
}

/// Plays a gap whose messages arrive late, as with TCP. Entries are lost.
pub(crate) fn suspend_and_resume(cluster: &mut Cluster) {
    for (from, to, message) in gap(cluster) {
        if !has_entries(&message) {
            let inbox = cluster.mail.entry(to).or_default();
            inbox.push_back((0, from, message));
        }
    }
}

fn is_vote_request(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Raft { message, .. } if matches!(message.body, Body::VoteRequest(_)))
}

fn assert_serves(cluster: &mut Cluster) {
    for id in [LEADER, MemberId(2)] {
        assert_renewed(cluster.call(id, renewal()).0);
        assert_eq!(cluster.version(id, false), 0);
    }
}

/// Goal: reads and renewals do not wait for the entries that the leader has appended during the gap.
#[test]
fn backlog_delays_no_read_or_renewal() {
    for members in [3, 5] {
        let mut cluster = start(members);
        let write = cluster.group.ask(LEADER, put("k", "v"));
        suspend_and_resume(&mut cluster);
        cluster.lose(|_, _, message| has_entries(message));
        assert_serves(&mut cluster);
        cluster.heal();
        cluster.wait(LEADER, write).0.unwrap();
    }
}

/// Goal: reads and renewals continue after a gap, although no majority could store a vote.
#[test]
fn hung_disk_delays_no_read_or_renewal() {
    for members in [3, 4] {
        for hung in [LEADER, MemberId(2)] {
            let mut cluster = start(members);
            cluster.group.cut_off.insert(MemberId(3));
            cluster.group.member(hung).disk_hangs = true;
            suspend_and_resume(&mut cluster);
            assert_serves(&mut cluster);
        }
    }
}

/// Goal: requests to resume that a replaced connection delivers late cost no follower its leader.
#[test]
fn late_requests_depose_no_leader() {
    let mut cluster = start(3);
    let term = cluster.term();
    let mut requests = gap(&mut cluster);
    requests.retain(|(from, _, message)| *from == LEADER && is_vote_request(message));
    for known in [None, Some(LEADER)] {
        for (from, to, request) in requests.clone() {
            cluster.group.deliver(from, to, request);
            assert_eq!(cluster.group.member(to).shard.raft().leader(), known);
        }
        cluster.run(150);
        assert_eq!((cluster.term(), cluster.group.leader()), (term, LEADER));
    }
}

/// Goal: a campaign that overlaps with the resumption costs no election timeout.
#[test]
fn overlapping_campaign_is_brief() {
    let mut cluster = start(3);
    let (term, voter, candidate) = (cluster.term(), MemberId(2), MemberId(3));
    let mut requests = gap(&mut cluster);
    requests.retain(|(_, to, message)| *to == voter && is_vote_request(message));
    cluster.group.member(candidate).disk_hangs = true;
    for (from, to, request) in requests {
        cluster.group.deliver(from, to, request);
    }
    cluster.run(10);
    assert_eq!(cluster.term(), term.map(Term::next));
    let raft = cluster.group.member(voter).shard.raft();
    assert_eq!(raft.leader(), Some(LEADER));
    let (result, ms) = cluster.call(voter, put("k", "v"));
    result.unwrap();
    // Two rounds of pre-votes: the first tells the voter the new term.
    assert!(ms < 700, "{ms} ms");
}

/// Goal: a leader whose links work in one direction only is replaced.
#[test]
fn one_direction_is_not_enough() {
    for is_deaf in [false, true] {
        let mut cluster = start(3);
        cluster.lose(move |from, to, _| LEADER == if is_deaf { to } else { from });
        let (result, ms) = cluster.call(MemberId(2), put("k", "v"));
        result.unwrap();
        assert!(ms < 3_000, "{ms} ms");
        assert_ne!(cluster.group.leader(), LEADER);
    }
}

/// Asks for a change during a gap, with member 4 as a learner. Returns the result after the resumption.
fn change_in_gap(change: MembershipRequest, does_learner_return: bool) -> Result<(), Refusal> {
    let mut cluster = start(3);
    cluster.call(LEADER, add(4, true)).0.unwrap();
    cluster.group.join(4);
    for driver in cluster.group.members.values_mut() {
        driver.may_end = true;
    }
    cluster.run(2_000);
    cluster.lose(|_, _, _| true);
    let asked = cluster.group.ask(LEADER, change.into());
    gap(&mut cluster);
    cluster.heal();
    if !does_learner_return {
        cluster.group.cut_off.insert(MemberId(4));
    }
    cluster.wait(LEADER, asked).0.map(drop)
}

/// Goal: a change of the members that has waited through a gap is judged by the responses after the resumption.
#[test]
fn change_waits_for_responses() {
    let promote = MembershipRequest::Promote(MemberId(4));
    for change in [
        promote.clone(),
        add(5, false),
        MembershipRequest::Remove(LEADER),
        MembershipRequest::Remove(MemberId(2)),
    ] {
        assert_eq!(change_in_gap(change.clone(), true), Ok(()), "{change:?}");
    }
    let refusal = MembershipRefusal::LearnerNotReady.into();
    assert_eq!(change_in_gap(promote, false), Err(refusal));
}

/// Goal: repeated resumptions keep no abandoned lease alive.
#[test]
fn abandoned_lease_ends() {
    let mut cluster = start(3);
    cluster
        .call(LEADER, LeaseRequest::Revoke(LeaseId(7)))
        .0
        .unwrap();
    cluster.grant(25);
    let term = cluster.term();
    for _ in 0..20 {
        suspend_and_resume(&mut cluster);
        cluster.run(10_000);
    }
    assert_eq!(cluster.term(), term);
    let keyspace = cluster.group.member(LEADER).shard.keyspace();
    assert_eq!(keyspace.lease_count(), 0);
}

/// Goal: a leader whose incoming links stall again and again resumes once, and is then replaced. A follower with a short
/// timeout asks for votes before any other follower grants them, which must not bring that leader back.
#[test]
fn stalling_leader_is_replaced() {
    // Election timeouts in percent, with the leader's first.
    for percents in [
        &[100; 3][..],
        &[100; 5],
        &[100, 300, 300],
        &[100, 30, 100],
        &[100, 30, 300, 300, 300],
    ] {
        let mut cluster = Cluster::start(percents.len() as u64, |settings| {
            let percent = percents[settings.identity.member.0 as usize - 1];
            settings.election_timeout = settings.election_timeout * percent / 100;
        });
        let (moved, _) = cluster.call(cluster.group.leader(), LocalRequest::MoveLeader(LEADER));
        moved.unwrap();
        let mut has_led = Vec::new();
        for _ in 0..10 {
            let (hold, held) = mpsc::channel();
            cluster.lose(move |from, to, message| {
                // Without acknowledgements, the leader's window fills up.
                from == LEADER && has_entries(message)
                    || to == LEADER && hold.send((0, from, message.clone())).is_ok()
            });
            cluster.group.ask(LEADER, put("k", "v"));
            cluster.run(1_400);
            cluster.heal();
            cluster.group.ask(LEADER, put("k", "v"));
            let inbox = cluster.mail.entry(LEADER).or_default();
            inbox.extend(held.try_iter());
            cluster.run(400);
            has_led.push(cluster.group.member(LEADER).shard.raft().leader() == Some(LEADER));
        }
        assert!(
            has_led[0] && !has_led[1..].contains(&true),
            "{percents:?}: {has_led:?}"
        );
        assert_ne!(cluster.group.leader(), LEADER);
    }
}

/// Goal: a leader that may not resume again is elected without delay, if no other member can win.
#[test]
fn second_gap_costs_no_timeout() {
    let mut cluster = start(3);
    cluster.group.cut_off.insert(MemberId(3));
    suspend_and_resume(&mut cluster);
    cluster.lose(|_, _, message| has_entries(message));
    cluster.group.ask(LEADER, put("k", "v"));
    cluster.run(500);
    let term = cluster.term();
    suspend_and_resume(&mut cluster);
    cluster.lose(|_, _, _| false);
    cluster.run(300);
    assert_eq!(cluster.group.leader(), LEADER);
    assert_eq!(cluster.term(), term.map(Term::next));
}
