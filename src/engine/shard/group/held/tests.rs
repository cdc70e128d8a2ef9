//! Tests of the conditions and deadlines of held appends.

use super::*;
use crate::base::{Incarnation, Term};
use crate::raft::{Entries, Message, Position, ReadContext, Standing, TermRun};

const TO: MemberId = MemberId(2);
const NOW: Instant = Instant(1_000_000_000);
/// Stands for any message without entries.
const NOTICE: u64 = 0;

fn raft(body: Body) -> PeerMessage {
    PeerMessage::Raft {
        message: Message {
            term: Term(1),
            incarnation: Incarnation(1),
            body,
        },
        records: Vec::new(),
    }
}

/// Returns the append of one entry, or a notice.
fn append(index: u64, size_bytes: u64) -> PeerMessage {
    let term = Term(1);
    let mut entries = Entries::default();
    let run = TermRun { term, count: 1 };
    entries.runs.extend((index != NOTICE).then_some(run));
    entries.size_bytes = size_bytes;
    raft(Body::Append(Append {
        prev: Position {
            term,
            index: Index(index.saturating_sub(1)),
        },
        entries,
        commit: Index(0),
        probe: false,
    }))
}

fn indexes(sent: &Sent) -> Vec<u64> {
    let index = |(_, message): &(_, PeerMessage)| match body_of(message) {
        Some(Body::Append(append)) => append.last().0,
        _ => NOTICE,
    };
    sent.iter().map(index).collect()
}

/// Returns what leaves.
fn pass(held: &mut HeldAppends, message: PeerMessage, now: Instant) -> Vec<u64> {
    let mut sent = Vec::new();
    held.pass((TO, message), now, |_| true, &mut sent);
    indexes(&sent)
}

/// Returns what leaves, and the deadline of the rest.
fn release(held: &mut HeldAppends, commit: u64, now: Instant) -> (Vec<u64>, Option<Instant>) {
    let mut sent = Vec::new();
    let due = held.release(Index(commit), now, |_| true, &mut sent);
    (indexes(&sent), due)
}

fn holding_notice() -> HeldAppends {
    let mut held = HeldAppends::default();
    let sent = [NOTICE, 1, NOTICE].map(|index| pass(&mut held, append(index, 0), NOW));
    assert_eq!(sent, [vec![NOTICE], vec![1], vec![]]);
    let due = Some(NOW + NOTICE_HOLD_MAX);
    assert_eq!(release(&mut held, 0, NOW), (vec![], due));
    held
}

/// Holds the entries 2 and 3.
fn holding_batch() -> HeldAppends {
    let mut held = HeldAppends::default();
    assert_eq!(pass(&mut held, append(1, 1), NOW), [1]);
    release(&mut held, 1, NOW);
    let sent = [2, 3].map(|index| pass(&mut held, append(index, 1), NOW));
    assert_eq!(sent, [[0; 0]; 2]);
    held
}

/// Goal: entries replace the notice before them.
#[test]
fn notice_rides_on_entries() {
    let mut held = holding_notice();
    assert_eq!(pass(&mut held, append(2, 1), NOW), [2]);
    assert_eq!(release(&mut held, 0, NOW + NOTICE_HOLD_MAX), (vec![], None));
}

/// Goal: the last notice of a series leaves in time, and that of a lone write at once.
#[test]
fn notice_leaves_in_time() {
    let (mut held, due) = (holding_notice(), NOW + NOTICE_HOLD_MAX);
    assert!(pass(&mut held, append(NOTICE, 0), NOW + NOTICE_HOLD_MAX / 2).is_empty());
    assert_eq!(release(&mut held, 0, due), (vec![NOTICE], None));
    let sent = [2, NOTICE].map(|index| pass(&mut held, append(index, 0), due));
    assert_eq!(sent, [[2], [NOTICE]]);
}

/// Goal: a read of a follower's client waits for no notice and no batch, also after a change of the members.
#[test]
fn clients_do_not_wait() {
    let read = raft(Body::ReadRequest {
        context: ReadContext(1),
        standing: Standing::Whole,
    });
    for (mut held, waiting) in [
        (holding_notice(), vec![NOTICE]),
        (holding_batch(), vec![2, 3]),
    ] {
        held.received(TO, &read, NOW);
        assert_eq!(release(&mut held, 1, NOW), (waiting, None));
        held.reset(NOW, &mut Vec::new());
        for index in [NOTICE, 4, NOTICE] {
            assert_eq!(pass(&mut held, append(index, 0), NOW), [index]);
        }
    }
}

/// Goal: the follower that made the last commit's majority stays prompt after a slower one has caught up.
#[test]
fn faster_follower_is_not_spare() {
    let mut held = HeldAppends::default();
    pass(&mut held, append(1, 1), NOW);
    held.release(Index(1), NOW, |_| false, &mut Vec::new());
    release(&mut held, 1, NOW);
    assert_eq!(pass(&mut held, append(2, 1), NOW), [2]);
}

/// Goal: committed entries leave together after the lag, and a lone write after them leaves at once.
#[test]
fn lag_is_bounded() {
    let (mut held, due) = (holding_batch(), NOW + LAG_MAX);
    assert_eq!(release(&mut held, 3, NOW + PATIENCE), (vec![], Some(due)));
    assert_eq!(release(&mut held, 3, due), (vec![2, 3], None));
    assert_eq!(pass(&mut held, append(4, 1), due), [4]);
}

/// Goal: the spare follower steps in when the other members do not commit an entry.
#[test]
fn spare_follower_steps_in() {
    let (mut held, due) = (holding_batch(), NOW + PATIENCE);
    assert_eq!(release(&mut held, 2, NOW), (vec![], Some(due)));
    assert_eq!(release(&mut held, 2, due), (vec![2, 3], None));
}

/// Goal: a follower that is needed gets its batch at once, with or without a further append.
#[test]
fn needed_followers_do_not_wait() {
    let mut sent = Vec::new();
    holding_batch().pass((TO, append(4, 1)), NOW, |_| false, &mut sent);
    let due = holding_batch().release(Index(3), NOW, |_| false, &mut sent);
    assert_eq!((indexes(&sent), due), (vec![2, 3, 4, 2, 3], None));
}

/// Goal: no other message overtakes a batch, and a batch stays within its limits.
#[test]
fn order_and_limits() {
    let sent = pass(&mut holding_batch(), raft(Body::TimeoutNow), NOW);
    assert_eq!(sent, [2, 3, NOTICE]);
    let large = append(4, BATCH_BYTES_MAX);
    assert_eq!(pass(&mut holding_batch(), large, NOW), [2, 3, 4]);
    let mut held = holding_batch();
    let last = BATCH_APPENDS_MAX as u64 + 2;
    let sent = (4..=last).flat_map(|index| pass(&mut held, append(index, 1), NOW));
    assert_eq!(sent.collect::<Vec<_>>(), (2..=last).collect::<Vec<_>>());
}
