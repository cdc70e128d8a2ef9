//! Members with different memory budgets.

use kontiki_engine::base::{FeatureLevel, LeaseId, MemberId};
use kontiki_engine::keyspace::request::DeleteRangeRequest;
use kontiki_engine::raft::Body;
use kontiki_engine::shard::Settings;
use kontiki_engine::shard::event::{
    Event, LeaseRequest, LocalRequest, MembershipRequest, Notice, PeerMessage, Refusal, Request,
    WriteRequest,
};

use crate::shard::cluster::{Cluster, assert_renewed, renewal};
use crate::shard::driver::{Disk, Driver, everything, put, random_value};
use crate::shard::group::settings_of;
use crate::shard::resumption::suspend_and_resume;

const SMALL: u64 = 500_000;
const LARGE: u64 = 1_500_000;
const VALUE_BYTES: u64 = 10_000;
const FIRST: MemberId = MemberId(1);
const SECOND: MemberId = MemberId(2);
const THIRD: MemberId = MemberId(3);

/// Starts a member for each budget. The first one leads.
fn start_with(budgets: &[u64], configure: impl Fn(&mut Settings)) -> Cluster {
    let mut cluster = Cluster::start(budgets.len() as u64, |settings| {
        settings.memory_budget_bytes = budgets[settings.identity.member.0 as usize - 1];
        configure(settings);
    });
    move_leader(&mut cluster, FIRST);
    cluster.run(500);
    cluster
}

fn start(budgets: &[u64]) -> Cluster {
    start_with(budgets, |_| {})
}

fn move_leader(cluster: &mut Cluster, to: MemberId) {
    let request = Request::Local(LocalRequest::MoveLeader(to));
    cluster
        .call(cluster.group.leader(), request)
        .0
        .expect("moved");
}

fn grow(cluster: &mut Cluster) -> Result<(), Refusal> {
    let request = put("k", random_value(VALUE_BYTES as usize));
    cluster.call(FIRST, request).0.map(drop)
}

/// Checks that puts succeed until the keyspace has this size.
#[track_caller]
fn grow_to(cluster: &mut Cluster, bytes: u64) {
    while cluster.group.member(FIRST).shard.keyspace().size_bytes() < bytes {
        assert_eq!(grow(cluster), Ok(()));
    }
}

/// Checks that puts succeed up to this size, and no further.
#[track_caller]
fn assert_holds(cluster: &mut Cluster, bytes: u64) {
    grow_to(cluster, bytes - 2 * VALUE_BYTES);
    assert_eq!(
        (0..3).try_for_each(|_| grow(cluster)),
        Err(Refusal::NoSpace)
    );
}

fn free(cluster: &mut Cluster) {
    let delete = DeleteRangeRequest {
        range: everything(),
        prev_kv: false,
    };
    cluster.call(FIRST, delete).0.expect("deleted");
    let revision = cluster
        .group
        .member(FIRST)
        .shard
        .keyspace()
        .committed_revision();
    let compact = WriteRequest::Compact {
        revision,
        physical: true,
    };
    cluster.call(FIRST, compact).0.expect("compacted");
}

fn has_alarm(cluster: &Cluster, id: MemberId) -> bool {
    !cluster.group.members[&id].shard.status().alarms.is_empty()
}

fn notices(cluster: &Cluster, id: MemberId, text: &str) -> usize {
    let all = cluster.group.members[&id]
        .notices
        .iter()
        .map(Notice::to_string);
    all.filter(|notice| notice.contains(text)).count()
}

/// Goal: small followers stop the growth at their budget, but nothing that keeps or frees data. The alarm ends by itself.
#[test]
fn followers_outgrew_their_budget() {
    let mut cluster = start(&[LARGE, SMALL, SMALL]);
    let term = cluster.term();
    cluster.grant(60);
    assert_holds(&mut cluster, SMALL);
    cluster.run(11_000);
    assert!(has_alarm(&cluster, FIRST));
    assert_eq!(notices(&cluster, FIRST, "too few reachable followers"), 1);
    assert_eq!(
        notices(&cluster, SECOND, "bytes of --memory-budget-bytes"),
        1
    );
    assert_renewed(cluster.call(SECOND, renewal()).0);
    cluster
        .call(SECOND, LeaseRequest::Revoke(LeaseId(7)))
        .0
        .expect("revoked");
    free(&mut cluster);
    cluster.run(200);
    assert!(!has_alarm(&cluster, FIRST));
    assert_holds(&mut cluster, SMALL);
    assert_eq!(cluster.term(), term);
}

/// Goal: the capacity of a majority of five counts.
#[test]
fn median_of_five() {
    assert_holds(
        &mut start(&[LARGE, SMALL, LARGE, SMALL, 2 * SMALL]),
        2 * SMALL,
    );
}

/// Goal: one small follower warns and keeps up. It stops writes only while the majority needs it.
#[test]
fn small_follower_stops_no_majority() {
    let mut cluster = start(&[LARGE, LARGE, SMALL]);
    grow_to(&mut cluster, 2 * SMALL);
    cluster.run(500);
    cluster.group.assert_same();
    assert_eq!(notices(&cluster, THIRD, "exceeds its memory budget"), 1);
    assert!(!has_alarm(&cluster, FIRST) && !has_alarm(&cluster, THIRD));

    cluster.group.cut_off.insert(SECOND);
    cluster.run(500);
    assert_eq!(grow(&mut cluster), Ok(()));
    cluster.run(1_000);
    assert_eq!(grow(&mut cluster), Err(Refusal::NoSpace));
    cluster.heal();
    cluster.run(500);
    assert_holds(&mut cluster, LARGE);
}

/// Returns a cluster whose third member is far above its budget.
fn overfull() -> Cluster {
    let mut cluster = start(&[LARGE, LARGE, SMALL]);
    grow_to(&mut cluster, 2 * SMALL);
    cluster.run(500);
    cluster
}

/// Goal: while the majority needs a full follower, no change of the leader lets a put pass. Deletions still work.
#[test]
fn new_leader_let_puts_pass() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| {
            suspend_and_resume(cluster);
            cluster.lose(|_, _, _| false);
        },
        |cluster| {
            move_leader(cluster, THIRD);
            move_leader(cluster, FIRST);
        },
        |cluster| cluster.restart(FIRST, |_| {}),
    ];
    for change in changes {
        let mut cluster = overfull();
        cluster.group.cut_off.insert(SECOND);
        cluster.run(1_500);
        change(&mut cluster);
        for _ in 0..30 {
            assert_eq!(grow(&mut cluster), Err(Refusal::NoSpace));
            cluster.run(100);
        }
        free(&mut cluster);
        assert_holds(&mut cluster, SMALL);
    }
}

/// Goal: the first leader after the loss of a large one has the report of its voter before its first write.
#[test]
fn report_comes_with_the_vote() {
    let mut cluster = overfull();
    move_leader(&mut cluster, SECOND);
    cluster.restart(FIRST, |_| {});
    cluster.run(500);
    cluster.group.cut_off.insert(SECOND);
    cluster.lose(|from, _, message| {
        from == THIRD
            && matches!(message, PeerMessage::Raft { message, .. } if matches!(message.body, Body::VoteRequest(_)))
    });
    // The put waits at the member that is about to be elected.
    while cluster.group.member(FIRST).shard.raft().leader().is_some() {
        cluster.run(1);
    }
    assert_eq!(grow(&mut cluster), Err(Refusal::NoSpace));
}

/// Goal: a put does not fail because the full follower is the first to respond to a new leader.
#[test]
fn large_follower_responds_late() {
    for is_resumed in [false, true] {
        let mut cluster = overfull();
        if !is_resumed {
            move_leader(&mut cluster, SECOND);
        }
        cluster.further_delay_ms = Box::new(|from, _| 300 * u64::from(from == SECOND));
        if is_resumed {
            suspend_and_resume(&mut cluster);
            cluster.heal();
        } else {
            let request = Request::Local(LocalRequest::MoveLeader(FIRST));
            cluster.group.ask(SECOND, request);
        }
        for _ in 0..20 {
            assert_eq!(grow(&mut cluster), Ok(()));
            cluster.run(50);
        }
    }
}

/// Goal: a learner neither stops writes nor makes room for them.
#[test]
fn learners_do_not_count() {
    for (voter, learner) in [(LARGE, SMALL), (SMALL, LARGE)] {
        let mut cluster = start(&[LARGE, voter]);
        let add = MembershipRequest::Add {
            id: THIRD,
            peer_urls: vec!["http://learner:2380".into()],
            is_learner: true,
        };
        cluster.call(FIRST, add).0.expect("added");
        let mut settings = settings_of(THIRD.0, 0, 1 << 20);
        settings.memory_budget_bytes = learner;
        cluster
            .group
            .members
            .insert(THIRD, Driver::recover(Disk::default(), settings));
        cluster.run(3_000);
        assert_holds(&mut cluster, voter);
        cluster.run(500);
        cluster.group.assert_same();
    }
}

/// Goal: a put waits for a new voter that has yet to pack the history. It fails only if that voter is really full.
#[test]
fn lagging_follower_is_not_full() {
    for (is_edited, expected) in [(true, Ok(())), (false, Err(Refusal::NoSpace))] {
        let mut cluster = start(&[LARGE]);
        let mut value = random_value(VALUE_BYTES as usize);
        for edit in 0..120 {
            value[0] = edit;
            let fresh = (!is_edited).then(|| random_value(VALUE_BYTES as usize));
            let request = put("k", fresh.unwrap_or_else(|| value.clone()));
            cluster.call(FIRST, request).0.expect("room");
        }
        let add = MembershipRequest::Add {
            id: SECOND,
            peer_urls: vec!["http://second:2380".into()],
            is_learner: false,
        };
        cluster.group.ask(FIRST, add.into());
        let mut settings = settings_of(SECOND.0, 0, 1 << 20);
        settings.memory_budget_bytes = SMALL;
        let second = Driver::recover(Disk::default(), settings);
        cluster.group.members.insert(SECOND, second);
        cluster.lose(|_, _, message| matches!(message, PeerMessage::Raft { records, .. } if !records.is_empty()));
        cluster.run(700);
        let number = cluster.group.ask(FIRST, put("k", "late"));
        cluster.run(200);
        cluster.heal();
        assert_eq!(cluster.wait(FIRST, number).0.map(drop), expected);
    }
}

/// Goal: the report of a small voter that is down does not make writes wait for a large one that lags.
#[test]
fn lagging_follower_counts_with_its_own_report() {
    let mut cluster = start(&[LARGE, LARGE, SMALL]);
    grow_to(&mut cluster, 2 * SMALL);
    cluster.paused.insert(THIRD);
    cluster.run(3_000);
    cluster.lose(
        |_, _, message| matches!(message, PeerMessage::Raft { records, .. } if !records.is_empty()),
    );
    for _ in 0..6 {
        cluster
            .group
            .ask(FIRST, put("k", random_value(3 * VALUE_BYTES as usize)));
        cluster.run(100);
        assert_eq!(cluster.group.member(FIRST).shard.queued_write_count(), 0);
    }
}

/// Goal: the other memory of followers counts while it lasts, also if reports are lost. A raised budget counts too.
#[test]
fn reports_follow_the_memory() {
    let mut cluster = start(&[LARGE, SMALL]);
    cluster.group.member(SECOND).memory_used_bytes = SMALL;
    cluster.run(200);
    assert_eq!(grow(&mut cluster), Err(Refusal::NoSpace));
    cluster.lose(|_, _, message| matches!(message, PeerMessage::Memory(_)));
    cluster.group.member(SECOND).memory_used_bytes = 0;
    cluster.run(200);
    cluster.heal();
    cluster.run(2_200);
    assert_holds(&mut cluster, SMALL);
    cluster.restart(SECOND, |settings| settings.memory_budget_bytes = LARGE);
    cluster.run(500);
    assert_holds(&mut cluster, LARGE);
}

/// Goal: a small leader hands over before a write fails, also if it is elected when it is already full.
#[test]
fn small_leader_hands_over() {
    let mut cluster = start(&[SMALL, LARGE, LARGE]);
    grow_to(&mut cluster, 2 * SMALL);
    let request = Request::Local(LocalRequest::MoveLeader(FIRST));
    cluster.group.ask(cluster.group.leader(), request);
    assert_holds(&mut cluster, LARGE);
    assert_eq!(
        notices(&cluster, FIRST, "has reached its --memory-budget-bytes"),
        2
    );
}

/// Goal: a member with a full disk does not become the successor.
#[test]
fn successor_has_disk_space() {
    for (full, successor) in [(SECOND, THIRD), (THIRD, SECOND)] {
        let mut cluster = start(&[SMALL, LARGE, LARGE]);
        cluster
            .group
            .member(full)
            .hand_in(Event::CheckpointRoom(false));
        cluster.run(200);
        grow_to(&mut cluster, SMALL);
        assert_eq!(cluster.group.leader(), successor);
    }
}

/// Goal: a full leader stays if no majority has larger budgets, although its followers use less memory.
#[test]
fn no_needless_election() {
    for budgets in [[SMALL; 3], [SMALL, SMALL, LARGE]] {
        let mut cluster = start(&budgets);
        let term = cluster.term();
        cluster.group.member(FIRST).memory_used_bytes = SMALL / 2;
        cluster.run(200);
        assert_holds(&mut cluster, SMALL / 2);
        cluster.run(15_000);
        assert_eq!(cluster.term(), term);
    }
}

/// Goal: a full leader whose successor was down leaves no alarm behind.
#[test]
fn hand_over_waits_for_a_majority() {
    let mut cluster = start(&[SMALL, LARGE, LARGE]);
    cluster.group.cut_off.insert(THIRD);
    cluster.run(1_500);
    assert_holds(&mut cluster, SMALL);
    assert_eq!(cluster.group.leader(), FIRST);
    cluster.heal();
    cluster.run(1_500);
    assert!(!has_alarm(&cluster, FIRST));
    assert_holds(&mut cluster, LARGE);
}

/// Goal: leadership returns to a higher priority only when that member has room again.
#[test]
fn priority_waits_for_room() {
    let mut cluster = start_with(&[SMALL, LARGE, LARGE], |settings| {
        settings.leader_priority += u32::from(settings.identity.member == FIRST);
    });
    grow_to(&mut cluster, SMALL);
    let term = cluster.term();
    cluster.run(70_000);
    assert_eq!(cluster.term(), term);
    free(&mut cluster);
    cluster.run(5_000);
    assert_eq!(cluster.group.leader(), FIRST);
}

/// Goal: the log names the limit that comes first, once, and before a write fails.
#[test]
fn warning_names_the_flag() {
    for (quota, budget, flag) in [
        (Some(SMALL), LARGE, "--quota-backend-bytes"),
        (Some(LARGE), SMALL, "--memory-budget-bytes"),
        (None, SMALL, "--memory-budget-bytes"),
    ] {
        let mut cluster = start_with(&[budget], |settings| settings.quota_bytes = quota);
        for (percent, count) in [(75, 0), (85, 1)] {
            grow_to(&mut cluster, SMALL * percent / 100);
            cluster.run(500);
            assert_eq!(notices(&cluster, FIRST, flag), count);
        }
    }
}

/// Puts documents under new keys until one is rejected. Returns the plain size that the first member then has.
fn fill_with_documents(cluster: &mut Cluster) -> u64 {
    for key in 0.. {
        let text = Vec::from_iter(
            random_value(VALUE_BYTES as usize)
                .iter()
                .map(|byte| byte % 4),
        );
        if let (Err(refusal), _) = cluster.call(FIRST, put(&key.to_string(), text)) {
            assert_eq!(refusal, Refusal::NoSpace);
            break;
        }
        cluster.run(20);
    }
    cluster.group.member(FIRST).shard.keyspace().size_bytes()
}

/// Goal: documents fill the budgets of a majority at their packed size, although a larger leader keeps them plain. A
/// deletion and a compaction make room again.
#[test]
fn documents_count_packed() {
    for budgets in [&[SMALL][..], &[SMALL; 3], &[20 * SMALL, SMALL, SMALL]] {
        let mut cluster = start(budgets);
        let plain_bytes = fill_with_documents(&mut cluster);
        assert!(plain_bytes > SMALL * 5 / 2, "{plain_bytes} in {budgets:?}");
        cluster.run(200);
        for (member, budget) in cluster.group.members.values().zip(budgets) {
            let stored_bytes = member.shard.keyspace().stored_bytes();
            match *budget {
                SMALL => assert!(
                    (SMALL * 9 / 10..=SMALL).contains(&stored_bytes),
                    "{stored_bytes}"
                ),
                _ => assert_eq!(stored_bytes, plain_bytes),
            }
        }
        free(&mut cluster);
        cluster.run(200);
        let stored_bytes = cluster.group.member(FIRST).shard.keyspace().stored_bytes();
        assert!(stored_bytes < SMALL / 10, "{stored_bytes}");
        if budgets.len() > 1 {
            grow_to(&mut cluster, SMALL * 9 / 10);
        }
    }
}

/// Goal: below the feature level of packed values, documents count at their plain size.
#[test]
fn old_level_packs_nothing() {
    let mut cluster = start_with(&[SMALL; 3], |settings| {
        settings.level = FeatureLevel::OLDEST
    });
    assert!(fill_with_documents(&mut cluster) <= SMALL);
}
