//! Sends entries in batches to the followers that a commit does not need, while writes follow each other closely.
//!
//! A follower is *spare* if the last commit did not need it, and the other voters still keep up. It then gets the appends of up to
//! [`LAG_MAX`] together, and wakes and syncs once for all of them. If an entry is not committed within [`PATIENCE`], the batch leaves
//! at once. To consensus a held append is a message that is late.
//!
//! ```text
//! writes      1   2   3   4   5   6
//! needed      1   2   3   4   5   6
//! spare       1                   2..6
//! ```

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::limits::KIB;
use kontiki_engine::base::{Index, Instant, MemberId};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::PeerMessage;

use super::commit_notices::body_of;

/// Longest delay of an append, and so of the watches and serializable reads of a spare follower.
const LAG_MAX: Duration = Duration::from_millis(5);
/// Longest delay of an entry that is not committed. Where commits take longer, batches cover this time only.
const PATIENCE: Duration = Duration::from_millis(1);
/// Longest time between two writes that follow each other closely. A batch of fewer writes would save nothing.
const GAP_MAX: Duration = Duration::from_millis(1);
/// Bytes of the entries of a batch. Beside the cost of more bytes, the saved wakes do not matter.
const BATCH_BYTES_MAX: u64 = 64 * KIB;
/// Appends of a batch.
const BATCH_APPENDS_MAX: usize = 32;

/// Batches that a leader holds: at most one for each follower.
#[derive(Default)]
pub(super) struct SpareFollowers {
    followers: BTreeMap<MemberId, Follower>,
    /// Commit index at the end of the last turn.
    commit: Index,
}

#[derive(Default)]
struct Follower {
    /// Oldest first.
    batch: Vec<Held>,
    batch_bytes: u64,
    /// Time of the last append with entries, whether it was held or not.
    last_entries: Instant,
    /// Whether the last commit did not need this follower. After a pause, the fastest and the slowest both have all entries.
    was_spare: bool,
}

struct Held {
    message: PeerMessage,
    /// Index of the last entry.
    last: Index,
    since: Instant,
}

impl SpareFollowers {
    /// Returns whether appends for this follower are held.
    pub(super) fn holds(&self, to: MemberId) -> bool {
        self.followers
            .get(&to)
            .is_some_and(|follower| !follower.batch.is_empty())
    }

    /// Holds the message, or sends it behind those that were held.
    pub(super) fn pass(
        &mut self,
        to: MemberId,
        message: PeerMessage,
        now: Instant,
        is_spare: impl FnOnce(&SpareFollowers) -> bool,
        mut send: impl FnMut(MemberId, PeerMessage),
    ) {
        match body_of(&message) {
            // Heartbeats overtake appends anyway.
            Some(Body::Heartbeat(_)) => return send(to, message),
            Some(Body::Append(append)) if !append.probe => {
                let (last, size_bytes) = (append.last(), append.entries.size_bytes);
                let follower = self.followers.entry(to).or_default();
                let may_hold = follower.note_append(!append.entries.is_empty(), size_bytes, now);
                if may_hold && is_spare(self) {
                    let follower = self.followers.entry(to).or_default();
                    follower.batch_bytes += size_bytes;
                    return follower.batch.push(Held {
                        message,
                        last,
                        since: now,
                    });
                }
            }
            _ => {}
        }
        if let Some(follower) = self.followers.get_mut(&to) {
            follower.send_batch(|held| send(to, held));
        }
        send(to, message);
    }

    /// Sends the batches that are due, or that their followers need. Returns the deadline of the others.
    pub(super) fn release(
        &mut self,
        commit: Index,
        now: Instant,
        is_needed: impl Fn(MemberId) -> bool,
        mut send: impl FnMut(MemberId, PeerMessage),
    ) -> Option<Instant> {
        let has_committed = std::mem::replace(&mut self.commit, commit) != commit;
        let deadlines = self.followers.iter_mut().filter_map(|(&to, follower)| {
            let is_needed = LazyCell::new(|| is_needed(to));
            if has_committed {
                follower.was_spare = !*is_needed;
            }
            let due = follower.due(commit)?;
            if now < due && !*is_needed {
                return Some(due);
            }
            follower.send_batch(|held| send(to, held));
            None
        });
        deadlines.min()
    }

    /// Sends all batches, and forgets the followers.
    pub(super) fn reset(&mut self, mut send: impl FnMut(MemberId, PeerMessage)) {
        for (to, mut follower) in std::mem::take(&mut self.followers) {
            follower.send_batch(|held| send(to, held));
        }
    }
}

impl Follower {
    /// Returns whether the append may join the batch or begin one. A commit notice begins none.
    fn note_append(&mut self, has_entries: bool, size_bytes: u64, now: Instant) -> bool {
        let follows_closely =
            has_entries && now < std::mem::replace(&mut self.last_entries, now) + GAP_MAX;
        (follows_closely || !self.batch.is_empty())
            && self.was_spare
            && self.batch.len() < BATCH_APPENDS_MAX
            && self.batch_bytes + size_bytes <= BATCH_BYTES_MAX
    }

    fn due(&self, commit: Index) -> Option<Instant> {
        let lagging = self.batch.first()?.since + LAG_MAX;
        let uncommitted = self.batch.iter().find(|held| held.last > commit);
        Some(uncommitted.map_or(lagging, |held| lagging.min(held.since + PATIENCE)))
    }

    fn send_batch(&mut self, send: impl FnMut(PeerMessage)) {
        self.batch_bytes = 0;
        self.batch.drain(..).map(|held| held.message).for_each(send);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::Term;
    use kontiki_engine::raft::{Append, Entries, Position, TermRun};

    use super::*;
    use crate::driver::commit_notices::tests::raft;

    const TO: MemberId = MemberId(2);
    const NOW: Instant = Instant(1_000_000_000);

    fn entry(index: u64, size_bytes: u64) -> PeerMessage {
        let term = Term(1);
        let mut entries = Entries::default();
        entries.runs.push(TermRun { term, count: 1 });
        entries.size_bytes = size_bytes;
        raft(Body::Append(Append {
            prev: Position {
                term,
                index: Index(index - 1),
            },
            entries,
            commit: Index(0),
            probe: false,
        }))
    }

    /// Returns the last index of an append, and zero for any other message.
    fn index_of(message: &PeerMessage) -> u64 {
        match body_of(message) {
            Some(Body::Append(append)) => append.last().0,
            _ => 0,
        }
    }

    /// Returns what leaves, by [`index_of`].
    fn pass(spares: &mut SpareFollowers, message: PeerMessage, now: Instant) -> Vec<u64> {
        let mut sent = Vec::new();
        let send = |_, message| sent.push(index_of(&message));
        spares.pass(TO, message, now, |_| true, send);
        sent
    }

    /// Returns what leaves, and the deadline of the rest.
    fn release(
        spares: &mut SpareFollowers,
        commit: u64,
        now: Instant,
    ) -> (Vec<u64>, Option<Instant>) {
        let mut sent = Vec::new();
        let send = |_, message| sent.push(index_of(&message));
        let due = spares.release(Index(commit), now, |_| false, send);
        (sent, due)
    }

    /// Holds the entries 2 and 3.
    fn holding() -> SpareFollowers {
        let mut spares = SpareFollowers::default();
        assert_eq!(pass(&mut spares, entry(1, 1), NOW), [1]);
        release(&mut spares, 1, NOW);
        let sent = [2, 3].map(|index| pass(&mut spares, entry(index, 1), NOW));
        assert_eq!(sent, [[0; 0]; 2]);
        spares
    }

    /// Goal: the follower that made the last commit's majority stays prompt after a slower one has caught up.
    #[test]
    fn faster_follower_is_not_spare() {
        let mut spares = SpareFollowers::default();
        pass(&mut spares, entry(1, 1), NOW);
        spares.release(Index(1), NOW, |_| true, |_, _| {});
        release(&mut spares, 1, NOW);
        assert_eq!(pass(&mut spares, entry(2, 1), NOW), [2]);
    }

    /// Goal: committed entries leave together after the lag, and a lone write after them leaves at once.
    #[test]
    fn lag_is_bounded() {
        let mut spares = holding();
        let due = NOW + LAG_MAX;
        assert_eq!(release(&mut spares, 3, NOW + PATIENCE), (vec![], Some(due)));
        assert_eq!(release(&mut spares, 3, due), (vec![2, 3], None));
        assert_eq!(pass(&mut spares, entry(4, 1), due), [4]);
    }

    /// Goal: the spare follower steps in when the other members do not commit an entry.
    #[test]
    fn steps_in() {
        let mut spares = holding();
        let due = NOW + PATIENCE;
        assert_eq!(release(&mut spares, 2, NOW), (vec![], Some(due)));
        assert_eq!(release(&mut spares, 2, due), (vec![2, 3], None));
    }

    /// Goal: a follower that is needed gets its batch at once, with or without a further append.
    #[test]
    fn needed_followers_do_not_wait() {
        let mut sent = Vec::new();
        let mut send = |_, message| sent.push(index_of(&message));
        holding().pass(TO, entry(4, 1), NOW, |_| false, &mut send);
        assert_eq!(holding().release(Index(3), NOW, |_| true, &mut send), None);
        assert_eq!(sent, [2, 3, 4, 2, 3]);
    }

    /// Goal: no other message overtakes a batch, and a batch stays within its limits.
    #[test]
    fn order_and_limits() {
        assert_eq!(pass(&mut holding(), raft(Body::TimeoutNow), NOW), [2, 3, 0]);
        let large = entry(4, BATCH_BYTES_MAX);
        assert_eq!(pass(&mut holding(), large, NOW), [2, 3, 4]);
        let mut spares = holding();
        let last = BATCH_APPENDS_MAX as u64 + 2;
        let sent = (4..=last).flat_map(|index| pass(&mut spares, entry(index, 1), NOW));
        assert_eq!(sent.collect::<Vec<_>>(), (2..=last).collect::<Vec<_>>());
    }
}
