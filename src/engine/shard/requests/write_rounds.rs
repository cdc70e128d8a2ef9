//! Lets the writes that reach a leader during one commit share the next one.
//!
//! Sent one by one, each write costs every follower a wake and often a sync, and then waits there for the sync before
//! it. So while entries are uncommitted, new writes stay in the shard's queue: for about the time of two syncs at most,
//! which keeps the pipeline over long links and past a slow disk. A lone write never waits. To consensus this is a
//! request that comes late.

use std::time::Duration;

use crate::base::Instant;
use crate::keyspace::steps::Steps;
use crate::shard::Shard;

/// Longest delay of a write.
const HOLD_MAX: Duration = Duration::from_millis(1);
/// Waiting writes that leave at once. Beside the cost of more, the saved wakes do not matter.
const WRITES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct WriteRounds {
    /// Set while the writes of clients stay in their queue.
    pub(crate) is_holding: bool,
    /// End of the hold of the oldest waiting write.
    pub(crate) due: Option<Instant>,
    /// Set from a release until the queue is empty. No write is held twice.
    is_draining: bool,
}

impl WriteRounds {
    /// Returns whether writes may be held in the next turn, with `waiting` of them in the queue.
    fn may_hold(&mut self, waiting: usize) -> bool {
        self.is_draining &= waiting > 0;
        !self.is_draining
    }

    /// Returns whether `waiting` writes stay in the queue after the turn at `now`. `sync` is the time of the last sync.
    fn holds(&mut self, waiting: usize, sync: Duration, now: Instant) -> bool {
        let due = *self.due.get_or_insert(now + HOLD_MAX.min(2 * sync));
        let holds = (1..WRITES_MAX).contains(&waiting) && now < due;
        if !holds {
            (self.due, self.is_draining) = (None, true);
        }
        holds
    }
}

impl Shard {
    /// Begins a turn, and decides whether it holds writes. The driver must call [`Shard::release_writes`] after the last
    /// event of the turn, and may do so earlier too.
    pub fn begin_turn(&mut self, now: Instant) {
        let holds = self.requests.rounds.may_hold(self.requests.writes.len())
            && self.group.traffic.is_busy(now)
            && self.is_replicating();
        self.requests.rounds.is_holding = holds;
        self.requests.rounds.due.take_if(|_| !holds);
    }

    /// Ends the hold, unless the writes are to wait for more. If it releases any, the driver hands in
    /// [`Event::Continue`](crate::shard::event::Event::Continue) with the returned steps, because other work may have
    /// used those of the turn.
    pub fn release_writes(&mut self, now: Instant) -> Option<Steps> {
        if !self.requests.rounds.is_holding {
            return None;
        }
        let waiting = self.requests.writes.len();
        let may_wait = waiting * usize::from(self.is_replicating());
        let rounds = &mut self.requests.rounds;
        rounds.is_holding = rounds.holds(may_wait, self.storage.sync.last_commit, now);
        (!rounds.is_holding && waiting > 0).then(|| self.turn_steps(waiting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: writes wait for two syncs from the first of them on, never beyond the limit, and not once they are many.
    /// Released writes are not held again.
    #[test]
    fn hold_is_bounded() {
        let (start, sync) = (Instant(1), HOLD_MAX / 10);
        let mut rounds = WriteRounds::default();
        assert!(!rounds.holds(0, sync, start) && rounds.due.is_none());
        assert!(rounds.holds(1, sync, start + sync) && rounds.due.is_some());
        assert!(rounds.holds(2, sync, start + 2 * sync));
        assert!(!rounds.holds(2, sync, start + 3 * sync));
        assert!(!rounds.may_hold(1) && rounds.may_hold(0) && rounds.may_hold(1));
        assert!(rounds.holds(1, 100 * sync, start));
        assert!(!rounds.holds(1, 100 * sync, start + HOLD_MAX));
        assert!(!rounds.holds(WRITES_MAX, sync, start));
    }
}
