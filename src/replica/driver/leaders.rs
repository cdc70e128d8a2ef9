//! Leaders and term of the shards, for the connections of all cores.
//!
//! Each shard's driver writes its part at the end of a turn. A value is written only when it changes.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use kontiki_engine::base::limits::SHARDS_MAX;
use kontiki_engine::base::{Instant, ShardId, Term};
use kontiki_engine::shard::LeaderLoss;

/// Term of the root shard, and the shards without a leader.
#[derive(Debug, Default)]
pub struct Leaders {
    root_term: AtomicU64,
    /// Time at which this member has learned of that term.
    root_term_since: AtomicU64,
    /// [`LeaderLoss`] of each shard.
    losses: [AtomicU8; SHARDS_MAX],
}

impl Leaders {
    /// Records the state of a shard. Only its own driver calls this.
    pub fn observe(&self, shard: ShardId, term: Term, loss: LeaderLoss, now: Instant) {
        if shard == ShardId::ROOT && term > self.root_term() {
            self.root_term.store(term.0, Ordering::Release);
            self.root_term_since.store(now.0, Ordering::Release);
        }
        let stored = &self.losses[shard.place()];
        if stored.load(Ordering::Acquire) != loss as u8 {
            stored.store(loss as u8, Ordering::Release);
        }
    }

    /// Returns the term of the root shard. It never falls.
    #[must_use]
    pub fn root_term(&self) -> Term {
        Term(self.root_term.load(Ordering::Acquire))
    }

    /// Returns the time since the term of the root shard has last risen.
    #[must_use]
    pub fn root_term_age(&self, now: Instant) -> Duration {
        now.since(Instant(self.root_term_since.load(Ordering::Acquire)))
    }

    /// Returns whether a shard has lacked its leader for long enough to reach `loss`.
    #[must_use]
    pub fn has_reached(&self, shard: ShardId, loss: LeaderLoss) -> bool {
        self.losses[shard.place()].load(Ordering::Acquire) >= loss as u8
    }
}
