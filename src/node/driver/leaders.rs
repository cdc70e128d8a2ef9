//! Leaders and term of the shards, for the connections of all cores.
//!
//! Each shard's driver writes its part at the end of a turn. A value is written only when it changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_engine::base::limits::SHARDS_MAX;
use kontiki_engine::base::{Instant, ShardId, Term};

/// Term of the root shard, and the shards without a leader.
#[derive(Debug, Default)]
pub struct Leaders {
    root_term: AtomicU64,
    /// Time at which this member has learned of that term.
    root_term_since: AtomicU64,
    /// Time since which each shard has no leader. Zero, which no clock returns, while it has one.
    lost_at: [AtomicU64; SHARDS_MAX],
    /// Milliseconds of each shard's timeout while it has no leader.
    timeouts_ms: [AtomicU64; SHARDS_MAX],
}

impl Leaders {
    /// Records the state of a shard. Only its own driver calls this.
    pub fn observe(&self, shard: ShardId, term: Term, has_leader: bool, now: Instant) {
        if shard == ShardId::ROOT && term > self.root_term() {
            self.root_term.store(term.0, Ordering::Release);
            self.root_term_since.store(now.0, Ordering::Release);
        }
        if has_leader != self.has_leader(shard) {
            let lost_at = if has_leader { 0 } else { now.0.max(1) };
            self.lost_at[shard.place()].store(lost_at, Ordering::Release);
        }
    }

    /// Records the timeout of a shard that has no leader, before [`Self::observe`].
    pub fn set_timeout(&self, shard: ShardId, timeout: Duration) {
        self.timeouts_ms[shard.place()].store(timeout.as_millis() as u64, Ordering::Release);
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

    /// Returns whether this member knows the leader of a shard.
    #[must_use]
    pub fn has_leader(&self, shard: ShardId) -> bool {
        self.lost_at[shard.place()].load(Ordering::Acquire) == 0
    }

    /// Returns whether a shard has had no leader for at least so many of its timeouts.
    #[must_use]
    pub fn has_lacked_leader(&self, shard: ShardId, timeouts: u32, now: Instant) -> bool {
        let lost_at = self.lost_at[shard.place()].load(Ordering::Acquire);
        let timeout_ms = self.timeouts_ms[shard.place()].load(Ordering::Acquire);
        lost_at != 0 && now.since(Instant(lost_at)) >= timeouts * Duration::from_millis(timeout_ms)
    }
}
