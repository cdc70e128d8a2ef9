//! Counters of one core: progress, turns, stalls.
//!
//! The core writes them; the watchdog and the metrics read them from other threads. Reading does not disturb the core,
//! because nothing is locked.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::utils::CachePadded;
use kontiki_engine::base::Instant;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::TURN_MAX;
use rustix::process::Pid;

/// Counters of one core. Only the core itself may call `turn_begin` and `turn_end`.
#[derive(Debug, Default)]
pub struct CoreStats {
    /// Counters that the core writes each turn. They share a cache line.
    own: CachePadded<OwnCounters>,
    /// Times that the watchdog found the core without progress. Written by the watchdog.
    freezes: CachePadded<AtomicU64>,
}

#[derive(Debug, Default)]
struct OwnCounters {
    /// Kernel's id of the core's thread; zero before it runs.
    thread: AtomicI32,
    heartbeats: AtomicU64,
    busy: AtomicBool,
    /// A bit for each shard of this core that has work.
    busy_shards: AtomicU64,
    ended: AtomicBool,
    turn_began: AtomicU64,
    turns: AtomicU64,
    mail: AtomicU64,
    stalls: AtomicU64,
    longest_turn_nanos: AtomicU64,
}

/// A reading of [`CoreStats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Turns since the start.
    pub turns: u64,
    /// Batches received from other cores.
    pub mail: u64,
    /// Turns longer than [`TURN_MAX`].
    pub stalls: u64,
    /// The longest turn since the start.
    pub longest_turn: Duration,
    /// Times that the watchdog found the core without progress.
    pub freezes: u64,
}

impl CoreStats {
    /// Notes the beginning of a turn.
    pub fn turn_begin(&self, now: Instant) {
        self.own.turn_began.store(now.0, Ordering::Relaxed);
    }

    /// Notes the end of a turn and returns its length.
    pub fn turn_end(&self, now: Instant) -> Duration {
        let own = &self.own;
        let began = Instant(own.turn_began.load(Ordering::Relaxed));
        let length = now.since(began);
        bump(&own.turns);
        if length > TURN_MAX {
            bump(&own.stalls);
        }
        let nanos = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
        if nanos > own.longest_turn_nanos.load(Ordering::Relaxed) {
            own.longest_turn_nanos.store(nanos, Ordering::Relaxed);
        }
        length
    }

    /// Sets whether requests are in flight. The heartbeat is faster then, so that a wake-up that the executor loses
    /// costs little.
    pub fn set_busy(&self, busy: bool) {
        self.own.busy.store(busy, Ordering::Relaxed);
    }

    /// Sets whether a shard of this core has work, with the same effect.
    pub fn set_shard_busy(&self, shard: ShardId, busy: bool) {
        let others = self.own.busy_shards.load(Ordering::Relaxed) & !(1 << shard.0);
        self.own
            .busy_shards
            .store(others | u64::from(busy) << shard.0, Ordering::Relaxed);
    }

    /// Counts a batch from another core.
    pub fn count_mail(&self) {
        bump(&self.own.mail);
    }

    /// Returns the current counters.
    #[must_use]
    pub fn read(&self) -> Reading {
        let own = &self.own;
        Reading {
            turns: own.turns.load(Ordering::Relaxed),
            mail: own.mail.load(Ordering::Relaxed),
            stalls: own.stalls.load(Ordering::Relaxed),
            longest_turn: Duration::from_nanos(own.longest_turn_nanos.load(Ordering::Relaxed)),
            freezes: self.freezes.load(Ordering::Relaxed),
        }
    }

    /// Stores the thread of the core.
    pub(super) fn set_thread(&self, thread: Pid) {
        let id = thread.as_raw_nonzero().get();
        self.own.thread.store(id, Ordering::Relaxed);
    }

    /// Returns the thread of the core, once it runs.
    pub fn thread(&self) -> Option<Pid> {
        Pid::from_raw(self.own.thread.load(Ordering::Relaxed))
    }

    pub(super) fn is_busy(&self) -> bool {
        self.own.busy.load(Ordering::Relaxed) || self.own.busy_shards.load(Ordering::Relaxed) != 0
    }

    /// Counts a heartbeat of the executor.
    pub(super) fn heartbeat(&self) {
        bump(&self.own.heartbeats);
    }

    pub(super) fn heartbeats(&self) -> u64 {
        self.own.heartbeats.load(Ordering::Relaxed)
    }

    /// Notes that the core's work has ended, so that it makes no more progress.
    pub(super) fn end(&self) {
        self.own.ended.store(true, Ordering::Release);
    }

    pub(super) fn is_ended(&self) -> bool {
        self.own.ended.load(Ordering::Acquire)
    }

    pub(super) fn count_freeze(&self) {
        self.freezes.fetch_add(1, Ordering::Relaxed);
    }
}

/// Adds one to a counter with a single writer, without a locked instruction.
fn bump(counter: &AtomicU64) {
    counter.store(counter.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: turns are counted, long ones are stalls, and the longest is kept.
    #[test]
    fn turns() {
        let stats = CoreStats::default();
        let mut now = Instant(5);
        for micros in [10, 1_000, 1_001, 30_000, 20] {
            stats.turn_begin(now);
            now = now + Duration::from_micros(micros);
            assert_eq!(stats.turn_end(now), Duration::from_micros(micros));
        }
        let expected = Reading {
            mail: 0,
            turns: 5,
            stalls: 2,
            longest_turn: Duration::from_millis(30),
            freezes: 0,
        };
        assert_eq!(stats.read(), expected);
    }
}
