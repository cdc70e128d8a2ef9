//! The leadership of a prefix shard moves to a member that can follow the root shard, and stays there.

use std::time::Duration;

use kontiki_engine::base::{LeaseId, MemberId, ShardId};
use kontiki_engine::keyspace::auth::Change;
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{Event, LeaseRequest, Notice, PeerMessage, Request};

use crate::shard::driver::put;
use crate::shard::failover::has_entries;
use crate::shard::group::Group;
use crate::shard::prefixes::{Groups, grant, leased};

const TIMEOUT: Duration = Duration::from_secs(1);

type Pick = fn(&mut Groups) -> &mut Group;
const ROOT: Pick = |groups| &mut groups.root;
const PREFIX: Pick = |groups| &mut groups.prefix;

impl Groups {
    fn cut(&mut self, one: MemberId, other: MemberId) {
        self.root.cut_link = [one, other].into();
        self.prefix.cut_link = [one, other].into();
    }

    /// Checks that a member serves the requests that need both shards. Returns the time that they take together.
    #[track_caller]
    fn serve(&mut self, id: MemberId) -> Duration {
        let role = format!("r{}", self.root.member(id).shard.raft().last_index());
        let requests: [(Pick, Request); 4] = [
            (ROOT, grant(1)),
            (PREFIX, leased("p", 1).into()),
            (ROOT, LeaseRequest::Revoke(LeaseId(1)).into()),
            (ROOT, Change::AddRole { role }.into()),
        ];
        let start = self.root.member(id).now;
        for (group, request) in requests {
            let number = group(self).ask(id, request);
            let (_, result) = loop {
                match group(self).member(id).take(number) {
                    Some(answer) => break answer,
                    None => self.run(TIMEOUT / 10),
                }
            };
            assert!(result.is_ok(), "{result:?} at {id}");
        }
        self.root.member(id).now.since(start)
    }

    fn prefix_term(&self) -> u64 {
        let members = self.prefix.members.values();
        let terms = members.map(|driver| driver.shard.raft().term().0);
        terms.max().expect("there are members")
    }
}

/// Goal: after the cut of any link, the other members serve within ten timeouts, and the leadership then stays.
#[test]
fn any_link_is_cut() {
    for count in [3, 5] {
        for (one, other) in (1..=count).flat_map(|one| (1..one).map(move |other| (one, other))) {
            let mut groups = Groups::settled(count, |_| {});
            groups.cut(MemberId(one), MemberId(other));
            let others = (1..=count).filter(|id| ![one, other].contains(id));
            let span: Duration = others.map(|id| groups.serve(MemberId(id))).sum();
            assert!(span < 10 * TIMEOUT, "{span:?} without {one}-{other}");
            let term = groups.prefix_term();
            groups.run(30 * TIMEOUT);
            assert_eq!(groups.prefix_term(), term);
        }
    }
}

/// Goal: a higher priority does not bring the leadership back to a member that is cut off from the root shard's leader.
#[test]
fn priority_needs_a_fit_member() {
    let mut groups = Groups::settled(3, |settings| {
        let is_first = settings.identity.member == MemberId(1);
        settings.leader_priority += u32::from(is_first);
    });
    assert_eq!(groups.prefix.leader(), MemberId(1));
    groups.root.cut_off.insert(MemberId(1));
    groups.run(10 * TIMEOUT);
    groups.serve(MemberId(2));
    // The other two spread their leaders.
    groups.run(10 * TIMEOUT);
    let term = groups.prefix_term();
    groups.run(100 * TIMEOUT);
    assert_eq!(groups.prefix_term(), term);
    groups.root.cut_off.clear();
    groups.run(10 * TIMEOUT);
    assert_eq!(groups.prefix.leader(), MemberId(1));
}

/// Goal: the spread of leaders waits for a hung disk, and after a slow sync of all disks. Writes would wait for its
/// transfer.
#[test]
fn spread_waits_for_working_disks() {
    let mut groups = Groups::settled(3, |_| {});
    let (other, hung) = (groups.root.leader(), groups.prefix.leader());
    let run = |groups: &mut Groups, ticks, writes: bool| {
        for _ in 0..ticks {
            if writes {
                groups.prefix.ask(other, put("p", "v"));
            }
            groups.run(TIMEOUT / 10);
            let mut members = groups.prefix.members.values();
            assert!(!members.any(|one| one.shard.raft().transfer_target() == Some(hung)));
        }
    };
    let hang_all = |groups: &mut Groups, hangs| {
        let members = groups.prefix.members.values_mut();
        members.for_each(|one| one.disk_hangs = hangs);
    };
    groups.prefix.member(hung).disk_hangs = true;
    run(&mut groups, 300, true);
    run(&mut groups, 20, false);
    assert_ne!(groups.prefix.leader(), hung);

    hang_all(&mut groups, true);
    run(&mut groups, 1, true);
    run(&mut groups, 7, false);
    hang_all(&mut groups, false);
    run(&mut groups, 1, false);
    hang_all(&mut groups, true);
    run(&mut groups, 4, false);

    hang_all(&mut groups, false);
    groups.prefix.ask(other, put("p", "v"));
    groups.run(5 * TIMEOUT);
    assert_eq!(groups.prefix.leader(), hung);
}

/// Goal: a leader also hands over if its replica of the root shard gets heartbeats, but no entries.
#[test]
fn root_replica_lags() {
    let mut groups = Groups::settled(3, |_| {});
    let (root, stuck) = (groups.root.leader(), groups.prefix.leader());
    groups.root.ask(root, grant(1));
    for seconds in [6, 30] {
        groups.run_losing(seconds * TIMEOUT, ShardId::ROOT, |to, message| {
            to == stuck && has_entries(message)
        });
        assert_ne!(groups.prefix.leader(), stuck);
    }
}

/// Goal: the leadership does not circle while the root shard has no leader.
#[test]
fn root_has_no_leader() {
    let mut groups = Groups::settled(3, |_| {});
    let term = groups.prefix_term();
    groups.root.cut_off.extend((1..=3).map(MemberId));
    groups.run(100 * TIMEOUT);
    assert_eq!(groups.prefix_term(), term);
}

/// Goal: a hand-over that fails is tried again.
#[test]
fn failed_hand_over_is_repeated() {
    let mut groups = Groups::settled(3, |_| {});
    let unfit = groups.prefix.leader();
    groups.root.cut_off.insert(unfit);
    groups.run_losing(4 * TIMEOUT, ShardId(1), |_, message| {
            matches!(message, PeerMessage::Raft { message, .. } if message.body == Body::TimeoutNow)
        });
    let notices = &groups.prefix.members[&unfit].notices;
    assert!(
        notices
            .iter()
            .any(|notice| matches!(notice, Notice::FitLeader(_)))
    );
    assert_eq!(groups.prefix.leader(), unfit);
    groups.run(5 * TIMEOUT);
    assert_ne!(groups.prefix.leader(), unfit);
}

/// Goal: a leader that stops chooses a fit successor, and any other if none is fit.
#[test]
fn stopping_leader_takes_the_best() {
    for place in 0..4 {
        let mut groups = Groups::settled(5, |_| {});
        let (leader, root) = (groups.prefix.leader(), groups.root.leader());
        let mut unfit = groups.prefix.followers();
        let fit = unfit.remove(place);
        groups.run_losing(2 * TIMEOUT, ShardId::ROOT, |to, _| {
            to != root && unfit[..2].contains(&to)
        });
        groups.prefix.member(leader).hand_in(Event::HandOver);
        groups.prefix.settle();
        let successor = groups.prefix.leader();
        assert!([root, fit, unfit[2]].contains(&successor), "{successor}");
    }
    let mut groups = Groups::settled(3, |_| {});
    let leader = groups.prefix.leader();
    groups.root.cut_off.extend((1..=3).map(MemberId));
    groups.run(5 * TIMEOUT);
    groups.prefix.member(leader).hand_in(Event::HandOver);
    groups.prefix.settle();
    assert_ne!(groups.prefix.leader(), leader);
}
