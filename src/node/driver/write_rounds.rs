//! Lets the writes that reach a leader during one commit share the next one.
//!
//! Sent one by one, each write costs every follower a wake and often a sync, and then waits there for the sync before
//! it. So while entries are uncommitted, new writes stay in the shard's queue: for about the time of two syncs at most,
//! which keeps the pipeline over long links and past a slow disk. A lone write never waits. To consensus this is a
//! request that comes late.

use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::Instant;

use crate::io::executor::{Sleep, poll_timer, sleep};

/// Longest delay of a write.
const HOLD_MAX: Duration = Duration::from_millis(1);
/// Waiting writes that leave at once. Beside the cost of more, the saved wakes do not matter.
const WRITES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct WriteRounds {
    /// End of the hold of the oldest waiting write.
    due: Option<Instant>,
    timer: Option<Sleep>,
    /// Set from a release until the queue is empty. No write is held twice.
    is_draining: bool,
}

impl WriteRounds {
    /// Returns whether the hold has ended by its time.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>) -> bool {
        poll_timer(&mut self.timer, cx)
    }

    /// Returns whether writes may be held in the next turn, with `waiting` of them in the queue.
    pub(super) fn may_hold(&mut self, waiting: usize) -> bool {
        self.is_draining &= waiting > 0;
        !self.is_draining
    }

    /// Returns whether `waiting` writes stay in the queue after the turn at `now`. `sync` is the time of the last sync.
    pub(super) fn holds(&mut self, waiting: usize, sync: Duration, now: Instant) -> bool {
        let due = *self.due.get_or_insert(now + HOLD_MAX.min(2 * sync));
        let holds = (1..WRITES_MAX).contains(&waiting) && now < due;
        if holds {
            self.timer.get_or_insert_with(|| sleep(due.since(now)));
        } else {
            (self.due, self.timer, self.is_draining) = (None, None, true);
        }
        holds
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
        assert!(!rounds.holds(0, sync, start) && rounds.timer.is_none());
        assert!(rounds.holds(1, sync, start + sync) && rounds.timer.is_some());
        assert!(rounds.holds(2, sync, start + 2 * sync));
        assert!(!rounds.holds(2, sync, start + 3 * sync));
        assert!(!rounds.may_hold(1) && rounds.may_hold(0) && rounds.may_hold(1));
        assert!(rounds.holds(1, 100 * sync, start));
        assert!(!rounds.holds(1, 100 * sync, start + HOLD_MAX));
        assert!(!rounds.holds(WRITES_MAX, sync, start));
    }
}
