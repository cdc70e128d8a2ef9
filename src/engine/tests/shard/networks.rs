//! Gaps, cut links, jumps of delay and lost entries: clients keep what they would keep with etcd.

use std::sync::mpsc;
use std::time::Duration;

use kontiki_engine::base::{LeaseId, MemberId, Term};
use kontiki_engine::raft::{Body, Role};
use kontiki_engine::shard::LeaderLoss;
use kontiki_engine::shard::event::{
    Caller, ChangesRequest, Event, LeaseRequest, LocalRequest, MembershipRefusal,
    MembershipRequest, PeerMessage, ReadRequest, Request,
};

use crate::shard::cluster::{Cluster, adapted, assert_renewed, get, renewal};
use crate::shard::driver::{everything, put, random_value};
use crate::shard::failover::has_entries;
use crate::shard::members::add;

fn ids(cluster: &Cluster) -> Vec<MemberId> {
    cluster.group.members.keys().copied().collect()
}

fn kill_leader(cluster: &mut Cluster) {
    let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
    cluster.group.cut_off.insert(leader);
    for id in followers {
        let follower = cluster.group.member(id);
        follower.hand_in(Event::PeerDisconnected(leader));
    }
}

fn has_lease(cluster: &mut Cluster, at: MemberId) -> bool {
    cluster.group.member(at).shard.keyspace().lease_count() > 0
}

/// Goal: with a short timeout in force, reads, writes and renewals outlast a gap of all links at every member.
#[test]
fn calls_outlast_a_gap() {
    for gap_ms in [600, 1_500, 4_500] {
        let mut cluster = adapted();
        cluster.grant(10);
        cluster.lose(|_, _, _| true);
        let mut calls = Vec::new();
        for _ in 0..3 {
            for id in ids(&cluster) {
                for request in [get(false), put("k", "v"), renewal()] {
                    calls.push((id, cluster.group.ask(id, request)));
                }
            }
            cluster.run(gap_ms / 3);
        }
        cluster.heal();
        for (id, call) in calls {
            cluster.wait(id, call).0.unwrap();
        }
        assert_eq!(cluster.version(MemberId(1), false), 9);
    }
}

/// Goal: calls that require a leader have two configured timeouts and streams five, and a pause does not count.
#[test]
fn patience_follows_the_configured_timeout() {
    let mut cluster = adapted();
    let follower = cluster.group.followers()[0];
    cluster.group.cut_off.insert(follower);
    let check = |cluster: &mut Cluster, ms, expected| {
        cluster.run(ms);
        assert_eq!(cluster.group.member(follower).shard.leader_loss(), expected);
    };
    check(&mut cluster, 1_100, LeaderLoss::Brief);
    check(&mut cluster, 700, LeaderLoss::MovesRenewals);
    check(&mut cluster, 500, LeaderLoss::RejectsCalls);
    cluster.pause(&[follower], 10_000);
    check(&mut cluster, 2_300, LeaderLoss::MovesLogins);
    check(&mut cluster, 500, LeaderLoss::EndsStreams);
    cluster.heal();
    check(&mut cluster, 200, LeaderLoss::None);
    cluster.group.cut_off.insert(follower);
    check(&mut cluster, 1_800, LeaderLoss::MovesRenewals);
}

/// Goal: a closed connection does not shorten that patience, although the leader is missed at once.
#[test]
fn patience_begins_with_a_closed_connection() {
    let mut cluster = Cluster::start(3, |_| {});
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.group.cut_off.insert(follower);
    let closed = Event::PeerDisconnected(leader);
    cluster.group.member(follower).hand_in(closed);
    cluster.run(1_900);
    let loss = cluster.group.member(follower).shard.leader_loss();
    assert_eq!(loss, LeaderLoss::MovesRenewals);
}

/// Goal: followers keep their leader when one of its connections ends in silence.
#[test]
fn silent_connection_starts_no_election() {
    let mut cluster = adapted();
    let (term, leader) = (cluster.term(), cluster.group.leader());
    for id in cluster.group.followers() {
        let follower = cluster.group.member(id);
        follower.hand_in(Event::PeerSilent(leader));
        assert_eq!(follower.shard.raft().leader(), Some(leader));
        cluster.call(id, put("k", "v")).0.unwrap();
    }
    assert_eq!(cluster.term(), term);
}

/// Goal: the only member that reaches a majority is elected, although it has the lowest rank.
#[test]
fn lowest_rank_wins_if_no_other_can() {
    let mut cluster = Cluster::start(4, |_| {});
    let followers = cluster.group.followers();
    let apart = [followers[1], followers[2]];
    cluster.lose(move |from, to, _| apart.contains(&from) && apart.contains(&to));
    kill_leader(&mut cluster);
    cluster.run(4_000);
    assert_eq!(cluster.group.leader(), followers[0]);
}

/// Goal: a jump of the round trip that the configured timeout tolerates causes no election.
#[test]
fn jump_of_delay_keeps_the_leader() {
    let mut cluster = adapted();
    cluster.grant(5);
    let (term, leader) = (cluster.term(), cluster.group.leader());
    let follower = cluster.group.followers()[0];
    cluster.delay_ms = 400;
    for _ in 0..5 {
        assert_renewed(cluster.call(follower, renewal()).0);
        cluster.call(follower, get(false)).0.unwrap();
    }
    assert_eq!((cluster.term(), cluster.group.leader()), (term, leader));
}

/// Goal: reads and renewals continue at every member while no entry reaches a follower, with or without a third member.
#[test]
fn reads_and_renewals_need_no_entries() {
    for is_one_down in [false, true] {
        let mut cluster = adapted();
        cluster.grant(5);
        let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
        let mut running = vec![leader, followers[0]];
        if is_one_down {
            cluster.group.cut_off.insert(followers[1]);
        } else {
            running.push(followers[1]);
        }
        cluster.lose(|_, _, message| has_entries(message));
        for round in 0..5 {
            for &id in &running {
                cluster.group.ask(id, put("k", "v"));
            }
            let grant = LeaseRequest::Grant {
                id: LeaseId(100 + round),
                ttl_seconds: 5,
            };
            cluster.group.ask(leader, grant.into());
            cluster.run(10);
            for &id in &running {
                assert_eq!(cluster.version(id, false), 0);
                assert_renewed(cluster.call(id, renewal()).0);
            }
            cluster.run(2_000);
        }
    }
}

/// Goal: a write at a learner stalls no read and no renewal while entries reach no voter.
#[test]
fn learner_has_no_notice_that_could_stall() {
    let mut cluster = adapted();
    cluster.grant(10);
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    let learner = MemberId(4);
    cluster.call(leader, add(learner.0, true)).0.unwrap();
    cluster.group.join(learner.0);
    cluster.run(2_000);
    cluster.lose(move |_, to, message| to != learner && has_entries(message));
    for id in [learner, follower] {
        cluster.group.ask(id, put("k", "v"));
    }
    cluster.run(10);
    assert_eq!(cluster.version(leader, false), 0);
    assert_renewed(cluster.call(leader, renewal()).0);
}

/// Starts a group whose follower has responded to a put. No acknowledgement has reached the leader.
fn follower_ahead() -> (Cluster, MemberId, MemberId) {
    let mut cluster = adapted();
    let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.lose(move |_, to, _| to == leader);
    let write = cluster.group.ask(follower, put("k", "v"));
    for (_, forward) in std::mem::take(&mut cluster.group.member(follower).messages) {
        cluster.group.deliver(follower, leader, forward);
    }
    cluster.wait(follower, write).0.unwrap();
    (cluster, leader, follower)
}

/// Goal: a read does not pass a write that a follower has committed, also if that follower is silent or has restarted.
#[test]
fn stalled_notice_hides_no_write() {
    for restarts in [false, true] {
        let (mut cluster, leader, follower) = follower_ahead();
        if restarts {
            cluster.restart(follower, |_| {});
        } else {
            cluster.group.cut_off.insert(follower);
        }
        // Heartbeats tell how far a log agrees, and no acknowledgement arrives in either kind of message.
        let commit = cluster.group.member(leader).shard.raft().commit();
        cluster.lose(move |from, _, message| {
            let PeerMessage::Raft { message, .. } = message else {
                return false;
            };
            if let Body::HeartbeatResponse(response) = &mut message.body {
                response.matched.durable = commit;
                if from != follower {
                    response.matched.verified = commit;
                }
            }
            matches!(message.body, Body::Append(_) | Body::AppendResponse(_))
        });
        cluster.run(2_000);
        let (stale, _) = cluster.call(leader, get(false));
        assert!(stale.is_err(), "{stale:?}");
        assert_eq!(cluster.group.leader(), leader);
    }
}

/// Goal: a leader that resumes its term remembers that a follower may have committed more.
#[test]
fn resumption_hides_no_write() {
    let (mut cluster, leader, follower) = follower_ahead();
    let (term, commit) = (
        cluster.term(),
        cluster.group.member(leader).shard.raft().commit(),
    );
    cluster.group.cut_off.insert(follower);
    cluster.run(1_200);
    assert_eq!(cluster.group.member(leader).shard.raft().leader(), None);
    cluster.lose(move |_, _, message| {
        let PeerMessage::Raft { message, .. } = message else {
            return false;
        };
        if let Body::HeartbeatResponse(response) = &mut message.body {
            response.matched.durable = commit;
        }
        matches!(message.body, Body::AppendResponse(_))
    });
    let (stale, _) = cluster.call(leader, get(false));
    assert!(stale.is_err(), "{stale:?}");
    assert_eq!((cluster.term(), cluster.group.leader()), (term, leader));
}

fn watch_from_now() -> Request {
    Request::from(ReadRequest::Changes(ChangesRequest {
        from: i64::MAX,
        from_sub: 0,
        bytes_max: 1,
        range: everything(),
        with_previous: false,
        pin: None,
    }))
}

/// Goal: a serializable read, a new watch and a snapshot at the leader see a write to which a follower has responded.
#[test]
fn leader_shows_what_a_follower_has_acknowledged() {
    for request in [get(true), watch_from_now(), LocalRequest::Snapshot.into()] {
        let (mut cluster, leader, _) = follower_ahead();
        let call = cluster.group.ask(leader, request);
        cluster.heal();
        cluster.run(200);
        let (revision, result) = cluster.group.member(leader).take(call).expect("answered");
        assert_eq!((revision, result.err()), (2, None));
    }
}

/// Goal: a leader that is cut off serves what it has committed after one heartbeat interval. Probes do not wait.
#[test]
fn cut_off_leader_waits_briefly() {
    let (mut cluster, leader, _) = follower_ahead();
    assert_eq!(cluster.call(leader, LocalRequest::Status).1, 0);
    cluster.group.member(leader).caller = Caller::Member;
    assert_eq!(cluster.call(leader, get(true)).1, 0);
    cluster.group.member(leader).caller = Caller::Anonymous;
    let start_ms = cluster.now_ms;
    assert_eq!(cluster.version(leader, true), 0);
    assert_eq!(cluster.now_ms - start_ms, 100);
}

/// Goal: a change of the voters right after a follower's death is refused, and writes continue. The dead member can be
/// removed at once.
#[test]
fn change_needs_voters_that_respond_now() {
    for adds in [false, true] {
        let mut cluster = adapted();
        let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
        cluster.group.cut_off.insert(followers[0]);
        let change = match adds {
            true => MembershipRequest::Add {
                id: MemberId(4),
                peer_urls: vec!["http://m4:2380".into()],
                is_learner: false,
            },
            false => MembershipRequest::Remove(followers[1]),
        };
        let (result, _) = cluster.call(leader, change);
        assert_eq!(result.err(), Some(MembershipRefusal::Unhealthy.into()));
        cluster.call(leader, put("k", "v")).0.unwrap();
    }
    let mut cluster = adapted();
    let (leader, dead) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.group.cut_off.insert(dead);
    let (result, ms) = cluster.call(leader, MembershipRequest::Remove(dead));
    result.unwrap();
    assert!(ms < 10, "two round trips took {ms} ms");
}

/// Goal: hand-overs to a preferred member that fail are tried after one, two and four minutes.
#[test]
fn failed_returns_become_rare() {
    let mut cluster = Cluster::start(3, |_| {});
    let (leader, preferred) = (cluster.group.leader(), cluster.group.followers()[0]);
    cluster.lose(|_, _, message| {
        matches!(message, PeerMessage::Raft { message, .. } if message.body == Body::TimeoutNow)
    });
    cluster.restart(preferred, |settings| settings.leader_priority = 5);
    let mut minutes = Vec::new();
    for half_second in 0..8 * 120 {
        cluster.run(500);
        let raft = cluster.group.member(leader).shard.raft();
        assert_eq!(raft.role(), Role::Leader);
        minutes.extend(raft.transfer_target().map(|_| half_second / 120));
    }
    minutes.dedup();
    assert_eq!(minutes, [0, 1, 3, 7]);
}

/// Goal: no checkpoint of a lease is logged behind entries that cannot commit, because its renewal would wait for them.
#[test]
fn stalled_log_gets_no_lease_checkpoint() {
    let mut cluster = Cluster::start(3, |settings| {
        settings.lease_checkpoint_interval = Some(Duration::from_secs(3));
    });
    cluster.grant(10);
    let leader = cluster.group.leader();
    cluster.lose(|_, _, message| has_entries(message));
    cluster.group.ask(leader, put("k", "v"));
    cluster.run(5_000);
    assert_renewed(cluster.call(leader, renewal()).0);
}

/// Goal: frequent pre-votes of members that cannot win do not keep the member that can from campaigning.
#[test]
fn deaf_candidates_hold_up_no_election() {
    let mut cluster = Cluster::start(5, |_| {});
    let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
    let deaf = [leader, followers[3]];
    for id in deaf {
        cluster.restart(id, |settings| {
            settings.heartbeat_interval = Duration::from_millis(10);
            settings.election_timeout = Duration::from_millis(100);
        });
    }
    cluster.lose(move |_, to, _| deaf.contains(&to));
    cluster.call(followers[0], put("k", "v")).0.unwrap();
}

/// Goal: a leader whose connections for entries are stalled makes way, and its pending write completes once. It stays if
/// they are only slow, or if the others could elect no leader.
#[test]
fn leader_with_stalled_links_steps_down() {
    for (is_stalled, is_one_down) in [(true, false), (false, false), (true, true)] {
        let mut cluster = adapted();
        let (leader, followers) = (cluster.group.leader(), cluster.group.followers());
        if is_one_down {
            cluster.group.cut_off.insert(followers[1]);
        }
        cluster.lose(move |from, _, message| from == leader && has_entries(message));
        let write = cluster.group.ask(followers[0], put("k", "v"));
        for _ in 0..4 {
            cluster.run(1_000);
            for &id in followers.iter().filter(|_| is_stalled) {
                cluster.group.member(leader).hand_in(Event::PeerStalled(id));
            }
        }
        if is_stalled && !is_one_down {
            cluster.wait(followers[0], write).0.unwrap();
            assert_eq!(cluster.version(leader, false), 1);
        } else {
            assert_eq!(cluster.group.leader(), leader);
        }
    }
}

/// Goal: a hand-over to a member that reaches no majority leaves the leader in its term, and works once the links do.
#[test]
fn successor_without_a_majority_deposes_no_leader() {
    let mut cluster = Cluster::start(5, |_| {});
    let (term, leader) = (cluster.term(), cluster.group.leader());
    let successor = cluster.group.followers()[0];
    cluster.lose(move |from, to, _| from == successor && to != leader);
    let move_leader = || LocalRequest::MoveLeader(successor);
    cluster.call(leader, move_leader()).0.unwrap_err();
    cluster.call(leader, put("k", "v")).0.unwrap();
    assert_eq!((cluster.term(), cluster.group.leader()), (term, leader));
    cluster.heal();
    cluster.run(200);
    cluster.call(leader, move_leader()).0.unwrap();
    assert_eq!(cluster.group.leader(), successor);
}

/// Goal: if no link carries large entries, one leader steps down, and its successor stays.
#[test]
fn stalls_on_all_links_depose_one_leader() {
    let mut cluster = adapted();
    let term = cluster.term();
    cluster.lose(|_, _, message| {
        matches!(message, PeerMessage::Raft { records, .. } if records.iter().flat_map(|batch| batch.iter()).any(|one| one.bytes.len() > 2_000))
    });
    for _ in 0..16 {
        for id in ids(&cluster) {
            cluster.group.ask(id, put("k", random_value(3_000)));
            for peer in ids(&cluster) {
                cluster.group.member(id).hand_in(Event::PeerStalled(peer));
            }
        }
        cluster.run(500);
    }
    assert_eq!(cluster.term(), term.map(Term::next));
}

/// Goal: after a gap of all links, whose messages arrive late as with TCP, service returns at once.
#[test]
fn service_follows_a_gap() {
    for (members, gap_ms) in [(3, 1_300), (3, 3_000), (4, 1_900), (5, 1_900), (5, 4_000)] {
        let mut cluster = Cluster::start(members, |_| {});
        let term = cluster.term();
        cluster.delay_ms = gap_ms;
        cluster.run(gap_ms - 1);
        cluster.delay_ms = 1;
        for (arrival_ms, ..) in cluster.mail.values_mut().flatten() {
            *arrival_ms = 0;
        }
        let (result, ms) = cluster.call(MemberId(1), put("k", "v"));
        result.unwrap();
        assert!(ms < 200, "{ms} ms for {members} members after {gap_ms} ms");
        assert_eq!(cluster.term(), term);
    }
}

/// Goal: an unrenewed lease lasts as long as in etcd: three timeouts beyond its TTL after a failover, one after a hand-over.
#[test]
fn new_leader_extends_leases() {
    for (is_killed, lasts_ms) in [(true, 8_000), (false, 6_000)] {
        let mut cluster = adapted();
        cluster.grant(5);
        let follower = cluster.group.followers()[0];
        if is_killed {
            kill_leader(&mut cluster);
        } else {
            let (moved, _) =
                cluster.call(cluster.group.leader(), LocalRequest::MoveLeader(follower));
            moved.unwrap();
        }
        cluster.run(lasts_ms - 100);
        assert!(has_lease(&mut cluster, follower), "{is_killed}");
        cluster.run(500);
        assert!(!has_lease(&mut cluster, follower), "{is_killed}");
    }
}

/// Goal: after a renewal, a lease has its TTL and no extension.
#[test]
fn renewal_ends_the_extension() {
    for renewed_ms in [100, 2_500, 4_500] {
        let mut cluster = adapted();
        cluster.grant(2);
        let follower = cluster.group.followers()[0];
        kill_leader(&mut cluster);
        cluster.run(renewed_ms);
        assert_renewed(cluster.call(follower, renewal()).0);
        cluster.run(1_900);
        assert!(has_lease(&mut cluster, follower), "{renewed_ms}");
        cluster.run(400);
        assert!(!has_lease(&mut cluster, follower), "{renewed_ms}");
    }
}

/// Goal: extensions keep no lease alive, although each leader fails before they end, and forgets the earlier terms.
#[test]
fn failovers_keep_no_lease_alive() {
    for (ttl_seconds, term_ms) in [(2, 1_500), (2, 3_000), (2, 4_500), (1, 2_000)] {
        let timeout = Duration::from_millis(500 * ttl_seconds);
        let mut cluster = Cluster::start(3, |settings| settings.election_timeout = timeout);
        cluster.grant(ttl_seconds.cast_signed());
        // The countdown takes up to one term for each second.
        for _ in 0..4 + ttl_seconds {
            let leader = cluster.group.leader();
            kill_leader(&mut cluster);
            cluster.restart(leader, |_| {});
            cluster.run(100);
            cluster.heal();
            cluster.run(term_ms);
        }
        assert!(!has_lease(&mut cluster, MemberId(1)), "{term_ms}");
    }
}

/// Goal: a follower gets no flood of copies when one path to it is slower than the other.
#[test]
fn slow_path_causes_no_copies_of_entries() {
    for is_prompt_slow in [true, false] {
        let mut cluster = adapted();
        let (leader, follower) = (cluster.group.leader(), cluster.group.followers()[0]);
        let (sent, appends) = mpsc::channel();
        cluster.lose(move |_, to, message| {
            if to == follower
                && let PeerMessage::Raft { message, .. } = message
                && let Body::Append(append) = &message.body
            {
                sent.send(append.last().0 - append.prev.index.0).unwrap();
            }
            false
        });
        cluster.further_delay_ms = Box::new(move |from, message| match message {
            PeerMessage::Raft { message, .. } => match message.body {
                Body::HeartbeatResponse(_) if is_prompt_slow && from == follower => 400,
                Body::Append(_) if is_prompt_slow => 100,
                Body::Append(_) => 900,
                _ => 0,
            },
            _ => 0,
        });
        cluster.group.ask(leader, put("k", "v"));
        if !is_prompt_slow {
            // The leader probes again.
            let closed = Event::PeerDisconnected(follower);
            cluster.group.member(leader).hand_in(closed);
        }
        for _ in 1..20 {
            cluster.run(70);
            cluster.group.ask(leader, put("k", "v"));
        }
        cluster.run(3_000);
        assert_eq!(cluster.version(follower, true), 20);
        let count = appends.try_iter().sum::<u64>();
        // The adapted timeout adds a few entries.
        assert!(count < 25, "{count} entries, {is_prompt_slow}");
    }
}

/// Goal: however many short terms there are, a healthy client's renewal needs no entry.
#[test]
fn renewal_after_short_terms_needs_no_entry() {
    let mut cluster = adapted();
    cluster.grant(10);
    for _ in 0..12 {
        for term_ms in [300, 1_500, 1_500] {
            let (leader, next) = (cluster.group.leader(), cluster.group.followers()[0]);
            cluster
                .call(leader, LocalRequest::MoveLeader(next))
                .0
                .unwrap();
            cluster.run(term_ms);
        }
        cluster.lose(|_, _, message| has_entries(message));
        assert_renewed(cluster.call(MemberId(1), renewal()).0);
        cluster.heal();
        cluster.run(1_000);
    }
}
