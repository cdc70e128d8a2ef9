//! Events that postpone a campaign, and events that do not.

use super::*;

/// Goal: a candidate that cannot win does not hold up the one that can. Only a leader's message, or a granted vote,
/// restarts the election timeout (Raft paper, figure 2).
#[test]
fn candidates_without_a_chance() {
    let mut config = config(&[ME, MemberId(8), MemberId(9)]);
    config.pre_vote = false;
    let mut terms = LogTerms::default();
    terms.append(Term(1), 10);
    let recovered = HardState {
        term: Term(1),
        vote: None,
        commit: Index(0),
    };
    let mut raft = Raft::new(config, recovered, terms, Index(1));
    let at = |ms| Instant(0) + Duration::from_millis(ms);
    raft.tick(at(0), &mut Vec::new());
    let mut asks = |term: u64, last: Position, now| {
        let request = VoteRequest {
            pre: false,
            term: Term(term),
            last,
            transfer: false,
        };
        let message = Message {
            term: Term(term),
            incarnation: Incarnation(8),
            body: Body::VoteRequest(request),
        };
        outputs(|out| raft.step(MemberId(8), message, now, out));
        raft.tick(now, &mut Vec::new());
        (raft.term(), raft.role())
    };
    let (longer, shorter) = (
        Position {
            term: Term(1),
            index: Index(1),
        },
        Position {
            term: Term(0),
            index: Index(0),
        },
    );
    // The candidate's log is too short, again and again.
    assert_eq!(asks(2, shorter, at(500)), (Term(2), Role::Follower));
    assert_eq!(asks(3, shorter, at(990)), (Term(3), Role::Follower));
    // Two timeouts have passed since the start.
    assert_eq!(asks(3, shorter, at(2_000)), (Term(4), Role::Candidate));
    // A granted vote postpones the campaign.
    assert_eq!(asks(5, longer, at(2_990)), (Term(5), Role::Follower));
    assert_eq!(asks(5, longer, at(3_980)), (Term(5), Role::Follower));
    assert_eq!(asks(5, longer, at(4_970)), (Term(5), Role::Follower));
}

/// Goal: if the first follower to miss the leader lacks entries, a follower that has them campaigns within a heartbeat interval.
#[test]
fn complete_log_campaigns_instead() {
    let (leader, behind) = (MemberId(8), MemberId(9));
    let at = |ms| Instant(0) + Duration::from_millis(ms);
    let role_after_request = |last: u64, now| {
        let mut terms = LogTerms::default();
        terms.append(Term(2), 10);
        terms.append(Term(2), 10);
        let recovered = HardState {
            term: Term(2),
            vote: None,
            commit: Index(0),
        };
        let mut raft = Raft::new(config(&[ME, leader, behind]), recovered, terms, Index(2));
        let heartbeat = Heartbeat {
            commit: Index(0),
            sent: at(0),
            context: None,
            digest: None,
        };
        say(&mut raft, leader, Body::Heartbeat(heartbeat), at(0));
        let request = VoteRequest {
            pre: true,
            term: Term(3),
            last: Position {
                term: Term(2),
                index: Index(last),
            },
            transfer: false,
        };
        say(&mut raft, behind, Body::VoteRequest(request), now);
        raft.tick(
            now + (raft.heartbeat_interval - Duration::from_nanos(1)),
            &mut Vec::new(),
        );
        raft.role()
    };
    assert_eq!(role_after_request(1, at(899)), Role::Follower);
    assert_eq!(role_after_request(1, at(900)), Role::PreCandidate);
    assert_eq!(role_after_request(2, at(900)), Role::Follower);
}
