//! Followers that lack what they have acknowledged.

use super::*;

/// Lets a follower reject the probe of the entry at `prev`.
fn rejects(
    raft: &mut Raft,
    id: MemberId,
    prev: u64,
    standing: Standing,
    now: Instant,
) -> Vec<Output> {
    let result = AppendResult::Rejected {
        prev: Index(prev),
        hint: Position::default(),
    };
    let rejected = AppendResponse { result, standing };
    say(raft, id, Body::AppendResponse(rejected), now)
}

/// Goal: a follower that lacks acknowledged entries is reported once, and sent no more. A late response from before its
/// acknowledgement reports none.
#[test]
fn follower_forgot() {
    let now = Instant(0) + Duration::from_secs(5);
    let id = MemberId(8);
    let rejects = |raft: &mut Raft, prev: u64, standing| rejects(raft, id, prev, standing, now);
    let mut raft = leader_of_five(now);
    says(&mut raft, id.0, 2, 2, now);
    assert_eq!(rejects(&mut raft, 1, Standing::Whole), []);
    // The follower restarts, and is probed about the entry at 2.
    raft.peer_disconnected(id, now, &mut Vec::new());
    raft.flush(now, &mut Vec::new());
    assert_eq!(rejects(&mut raft, 1, Standing::Whole), []);
    let forgot = Output::FollowerLostEntries {
        member: id,
        acknowledged: Index(2),
    };
    let said = rejects(&mut raft, 2, Standing::Whole);
    assert_eq!(said[0], forgot);
    let tells_it = |output: &Output| matches!(output, Output::Send { to, message } if *to == id && matches!(message.body, Body::Heartbeat(_)));
    assert!(said.iter().any(tells_it));
    assert_eq!(rejects(&mut raft, 2, Standing::Whole), []);
    let to_it = |output: &Output| matches!(output, Output::Send { to, .. } if *to == id);
    assert!(!outputs(|out| raft.flush(now, out)).iter().any(to_it));
    // A follower that reports its loss itself is brought up to date.
    assert_eq!(rejects(&mut raft, 2, Standing::Rebuilding), []);
    assert!(outputs(|out| raft.flush(now, out)).iter().any(to_it));
}

/// Goal: a follower that lacks acknowledged entries counts towards no majority, and is not chosen as successor.
#[test]
fn what_was_forgotten_counts_for_nobody() {
    let now = Instant(0) + Duration::from_secs(5);
    let [has_all, forgets] = [8, 11].map(MemberId);
    let mut raft = leader_of_five(now);
    raft.append(10);
    raft.log_durable(Index(3), &mut Vec::new());
    says(&mut raft, forgets.0, 3, 3, now);
    raft.peer_disconnected(forgets, now, &mut Vec::new());
    raft.flush(now, &mut Vec::new());
    let said = rejects(&mut raft, forgets, 3, Standing::Whole, now);
    assert!(matches!(said[..], [Output::FollowerLostEntries { .. }, ..]));
    says(&mut raft, has_all.0, 3, 3, now);
    assert_eq!(raft.commit(), Index(1), "two of five have it");
    assert_eq!(raft.transfer_leader(None, now), Ok(has_all));
    says(&mut raft, 9, 3, 3, now);
    assert_eq!(raft.commit(), Index(3));
}

/// Goal: a follower that lacks acknowledged entries is probed after each heartbeat, without entries and without a
/// checkpoint, also when the log was released beyond them. Once it has them again, it gets the next entries.
#[test]
fn forgot_and_asked_again() {
    let now = Instant(0) + Duration::from_secs(5);
    let id = MemberId(8);
    let mut raft = leader_of_five(now);
    let rejects = |raft: &mut Raft, prev: u64| rejects(raft, id, prev, Standing::Whole, now);
    let answers_heartbeat = |raft: &mut Raft| {
        let response = HeartbeatResponse {
            sent: now,
            context: None,
            matched: Matched::default(),
            standing: Standing::Whole,
        };
        say(raft, id, Body::HeartbeatResponse(response), now)
    };
    // Returns the index before the entries, and their number, of each append that a flush sends to the follower.
    let sent = |raft: &mut Raft| -> Vec<(u64, u64)> {
        let outputs = outputs(|out| raft.flush(now, out));
        let needs_checkpoint = |output: &&Output| matches!(output, Output::NeedsCheckpoint { .. });
        assert_eq!(outputs.iter().find(needs_checkpoint), None);
        let append = |output: &Output| match output {
            Output::Send { to, message } if *to == id => match &message.body {
                Body::Append(append) => Some((append.prev.index.0, append.entries.count())),
                _ => None,
            },
            _ => None,
        };
        outputs.iter().filter_map(append).collect()
    };
    says(&mut raft, 8, 2, 2, now);
    raft.peer_disconnected(id, now, &mut Vec::new());
    raft.append(10);
    assert_eq!(sent(&mut raft), [(2, 1)]);
    assert!(matches!(
        rejects(&mut raft, 2)[..],
        [Output::FollowerLostEntries { .. }, ..]
    ));
    assert_eq!(sent(&mut raft), []);
    answers_heartbeat(&mut raft);
    assert_eq!(sent(&mut raft), [(2, 0)]);
    assert_eq!(rejects(&mut raft, 2), []);

    raft.log_durable(Index(3), &mut Vec::new());
    for other in [9, 10] {
        says(&mut raft, other, 3, 3, now);
    }
    assert_eq!(raft.commit(), Index(3));
    raft.log_released(Index(3));
    raft.append(10);
    answers_heartbeat(&mut raft);
    assert_eq!(sent(&mut raft), [(3, 0)]);
    assert_eq!(rejects(&mut raft, 3), []);
    assert_eq!(sent(&mut raft), []);

    // The operator has put the follower's own directory back.
    says(&mut raft, 8, 3, 3, now);
    assert_eq!(sent(&mut raft), [(3, 1)]);
}

/// Goal: a follower rebuilds if its log lacks an entry up to the commit index of a heartbeat, also behind a longer tail of
/// an earlier term. It does not for entries beyond that index, however often the leader probes them.
#[test]
fn follower_notices_its_loss() {
    // The log has three entries of term 1. The leader of term 2 probes its own entry at `prev`.
    let check = |commit: u64, prev: u64, is_lost: bool| {
        let mut terms = LogTerms::default();
        (0..3).for_each(|_| _ = terms.append(Term(1), 10));
        let hard_state = HardState {
            term: Term(2),
            vote: None,
            commit: Index(1),
        };
        let config = config(&[7, 8, 9].map(MemberId));
        let mut raft = Raft::new(config, hard_state, terms, Index(3));
        let heartbeat = Body::Heartbeat(Heartbeat {
            commit: Index(commit),
            sent: Instant(0),
            context: None,
            digest: None,
        });
        let probe = Body::Append(Append {
            prev: Position {
                term: Term(2),
                index: Index(prev),
            },
            entries: Entries::default(),
            commit: Index(9),
            probe: true,
        });
        let bodies = [&heartbeat, &probe, &probe, &heartbeat].map(Body::clone);
        let said = bodies.map(|body| say(&mut raft, MemberId(8), body, Instant(0)));
        let lost = Output::EntriesLost(Rebuild {
            through: Index(commit),
            every_voter: true,
        });
        let count = said.iter().flatten().filter(|one| **one == lost).count();
        assert_eq!((count, raft.may_vote()), (usize::from(is_lost), !is_lost));
        assert_eq!(raft.hard_state().vote, is_lost.then_some(ME));
    };
    check(4, 9, true);
    check(3, 3, true);
    check(2, 3, false);
    check(3, 4, false);
}
