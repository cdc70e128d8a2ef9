//! Likely causes of time-outs.

use super::*;

const SECOND: Duration = Duration::from_secs(1);
/// Time at which a leader is first known.
const ELECTED: Instant = Instant(5_000_000_000);

/// Checks the likely cause at `now`, for a request that came in so many tenths of a second before.
#[track_caller]
fn check(raft: &mut Raft, now: Instant, tenths: u64, expected: Option<Outage>) {
    raft.flush(now, &mut Vec::new());
    let span = Duration::from_millis(100 * tenths);
    assert_eq!(raft.outage_within(span), expected, "{tenths} tenths ago");
}

/// Goal: an election of this member explains time-outs of requests that came in up to two election timeouts before it,
/// and of none after it.
#[test]
fn elections() {
    let mut raft = leader_of_five(ELECTED);
    let now = ELECTED + 3 * SECOND;
    check(&mut raft, now, 29, None);
    check(&mut raft, now, 31, Some(Outage::LeaderFailed));
    check(&mut raft, now, 49, Some(Outage::LeaderFailed));
    check(&mut raft, now, 51, None);
}

/// Goal: a leader reports lost connections when those that stayed open are no majority.
#[test]
fn connections_of_a_leader() {
    let mut raft = leader_of_five(ELECTED);
    let closed = ELECTED + 3 * SECOND;
    let now = closed + SECOND;
    // The last peer is no member.
    for peer in [8, 9, 77].map(MemberId) {
        raft.peer_disconnected(peer, closed, &mut Vec::new());
    }
    check(&mut raft, now, 11, None);
    raft.peer_disconnected(MemberId(10), closed, &mut Vec::new());
    check(&mut raft, now, 11, Some(Outage::ConnectionLost));
    check(&mut raft, now, 9, None);
}

/// Goal: a follower that lost the connection to its leader remembers that also when the connection is back. After an
/// election of another member, or of none, no cause is known.
#[test]
fn connection_of_a_follower() {
    let voters = [ME, LEADER, OTHER];
    let terms = LogTerms::default();
    let mut raft = Raft::new(config(&voters), HardState::default(), terms, Index(0));
    let heard = |raft: &mut Raft, from: MemberId, term: u64, now: Instant| {
        let heartbeat = Heartbeat {
            commit: Index(0),
            sent: now,
            context: None,
            digest: None,
        };
        let message = Message {
            term: Term(term),
            incarnation: Incarnation(from.0.into()),
            body: Body::Heartbeat(heartbeat),
        };
        raft.step(from, message, now, &mut Vec::new());
        assert_eq!(raft.leader(), Some(from));
    };
    heard(&mut raft, LEADER, 1, ELECTED);
    let of_other = ELECTED + SECOND;
    raft.peer_disconnected(OTHER, of_other, &mut Vec::new());
    check(&mut raft, of_other, 1, None);
    let closed = ELECTED + 3 * SECOND;
    raft.peer_disconnected(LEADER, closed, &mut Vec::new());
    check(&mut raft, closed, 1, None);
    heard(&mut raft, LEADER, 1, closed);
    let now = closed + SECOND;
    check(&mut raft, now, 11, Some(Outage::ConnectionLost));
    check(&mut raft, now, 9, None);
    heard(&mut raft, OTHER, 2, now);
    check(&mut raft, now, 11, None);
}
