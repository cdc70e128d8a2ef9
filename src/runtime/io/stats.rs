//! Counters of one core: progress, turns, stalls.
//!
//! The core writes them; the watchdog and the metrics read them from other threads. Reading does not disturb the core,
//! because nothing is locked.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::utils::CachePadded;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::activity::Activity;
use kontiki_stalls::{BUCKETS, bucket};
use rustix::process::Pid;

use crate::limits::CORE_FROZEN;

/// Flag in `OwnCounters::idle_nanos`.
const IS_IDLE: u64 = 1 << 63;
/// The longest turn of a core's loop that is not counted as a stall.
const TURN_MAX: Duration = Duration::from_millis(1);

/// Counters of one core. Only the core itself may call `turn_begin` and `turn_end`.
#[derive(Debug, Default)]
pub struct CoreStats {
    /// Counters that the core writes each turn. Other data is kept off their cache lines.
    own: CachePadded<OwnCounters>,
    /// Longest freeze that the watchdog has not taken yet, in nanoseconds.
    untaken_freeze: AtomicU64,
    /// Longest sleep that may hide a pause, until the recording takes it, in nanoseconds.
    untaken_sleep: AtomicU64,
    syncs: SyncCounts,
    /// Work in progress of the core's shards.
    pub activity: Activity,
    /// First shard on this core, once it runs.
    pub shard: OnceLock<ShardId>,
}

#[derive(Debug, Default)]
struct OwnCounters {
    /// Kernel's id of the core's thread; zero before it runs.
    thread: AtomicI32,
    /// Times that the core has polled for I/O.
    polls: AtomicU64,
    /// While the core works, its idle time so far. While it is idle, `IS_IDLE` and its working time so far.
    idle_nanos: AtomicU64,
    /// Time at which the last wait of the core was to end.
    wait_end: AtomicU64,
    freezes: AtomicU64,
    ended: AtomicBool,
    turn_began: AtomicU64,
    turns: AtomicU64,
    mail: AtomicU64,
    ring_calls: AtomicU64,
    ring_operations: AtomicU64,
    stalls: AtomicU64,
    longest_turn_nanos: AtomicU64,
    ordering_nanos: AtomicU64,
}

/// Syncs of the core's logs, by the [`bucket`] of their length.
#[derive(Debug)]
struct SyncCounts([AtomicU64; BUCKETS]);

impl Default for SyncCounts {
    fn default() -> SyncCounts {
        SyncCounts(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

/// A reading of [`CoreStats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Turns since the start.
    pub turns: u64,
    /// Batches received from other cores.
    pub mail: u64,
    /// Calls of io_uring that received from clients, or sent to them.
    pub ring_calls: u64,
    /// Receives and sends in those calls.
    pub ring_operations: u64,
    /// Turns longer than `TURN_MAX`.
    pub stalls: u64,
    /// The longest turn since the start.
    pub longest_turn: Duration,
    /// Times that the core made no progress for `CORE_FROZEN`.
    pub freezes: u64,
    /// Estimated CPU time of the shards' turns and their peer connections.
    pub ordering: Duration,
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

    /// Counts a batch from another core.
    pub fn count_mail(&self) {
        bump(&self.own.mail);
    }

    pub fn count_sync(&self, took: Duration) {
        bump(&self.syncs.0[bucket(took.as_micros().try_into().unwrap_or(u32::MAX))]);
    }

    /// Returns the number of syncs in a [`bucket`].
    pub fn sync_count(&self, bucket: usize) -> u64 {
        self.syncs.0[bucket].load(Ordering::Relaxed)
    }

    pub(super) fn add_ordering(&self, time: Duration) {
        add(&self.own.ordering_nanos, time.as_nanos() as u64);
    }

    /// Counts a batch of receives or sends.
    pub(super) fn count_ring_call(&self, operation_count: usize) {
        bump(&self.own.ring_calls);
        add(&self.own.ring_operations, operation_count as u64);
    }

    /// Returns the current counters.
    #[must_use]
    pub fn read(&self) -> Reading {
        let own = &self.own;
        Reading {
            turns: own.turns.load(Ordering::Relaxed),
            mail: own.mail.load(Ordering::Relaxed),
            ring_calls: own.ring_calls.load(Ordering::Relaxed),
            ring_operations: own.ring_operations.load(Ordering::Relaxed),
            stalls: own.stalls.load(Ordering::Relaxed),
            longest_turn: Duration::from_nanos(own.longest_turn_nanos.load(Ordering::Relaxed)),
            freezes: own.freezes.load(Ordering::Relaxed),
            ordering: Duration::from_nanos(own.ordering_nanos.load(Ordering::Relaxed)),
        }
    }

    pub(super) fn note_sleep(&self, nanos: u64) {
        self.untaken_sleep.fetch_max(nanos, Ordering::Relaxed);
    }

    /// Returns the longest sleep since the last call that may hide a pause.
    pub fn take_sleep(&self) -> Duration {
        Duration::from_nanos(self.untaken_sleep.swap(0, Ordering::Relaxed))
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

    /// Notes that the core polls for I/O, `gap` after it last could.
    pub(super) fn note_progress(&self, gap: Duration) {
        bump(&self.own.polls);
        if gap >= CORE_FROZEN {
            bump(&self.own.freezes);
            let nanos = u64::try_from(gap.as_nanos()).unwrap_or(u64::MAX);
            self.untaken_freeze.fetch_max(nanos, Ordering::Relaxed);
        }
    }

    /// Returns a number that changes while the core makes progress. `None` while it has no work at `now`.
    pub(super) fn progress(&self, now: Instant) -> Option<u64> {
        // A core that gets no CPU oversleeps its timer.
        let is_idle = self.own.idle_nanos.load(Ordering::Relaxed) & IS_IDLE != 0
            && now.0 < self.own.wait_end.load(Ordering::Relaxed);
        (!is_idle && !self.own.ended.load(Ordering::Acquire))
            .then(|| self.own.polls.load(Ordering::Relaxed))
    }

    /// Returns the longest freeze since the last call.
    pub(super) fn take_freeze(&self) -> Option<Duration> {
        let nanos = self.untaken_freeze.swap(0, Ordering::Relaxed);
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    /// Notes that the core begins to wait for work, or for `deadline`.
    pub(super) fn fall_idle(&self, now: Instant, deadline: Option<Instant>) {
        let end = deadline.map_or(u64::MAX, |deadline| deadline.0);
        self.own.wait_end.store(end, Ordering::Relaxed);
        let worked = now.0.saturating_sub(self.idle_nanos(now));
        self.own
            .idle_nanos
            .store(IS_IDLE | worked, Ordering::Relaxed);
    }

    pub(super) fn end_idle(&self, now: Instant) {
        let idle = self.idle_nanos(now);
        self.own.idle_nanos.store(idle, Ordering::Relaxed);
    }

    /// Returns the time up to `now` in which the core has waited for work, in nanoseconds.
    #[must_use]
    pub fn idle_nanos(&self, now: Instant) -> u64 {
        match self.own.idle_nanos.load(Ordering::Relaxed) {
            idle if idle & IS_IDLE == 0 => idle,
            worked => now.0.saturating_sub(worked & !IS_IDLE),
        }
    }

    /// Notes that the core's work has ended, so that it makes no more progress.
    pub(super) fn end(&self) {
        self.own.ended.store(true, Ordering::Release);
    }
}

fn bump(counter: &AtomicU64) {
    add(counter, 1);
}

/// Adds to a counter with a single writer, without a locked instruction.
fn add(counter: &AtomicU64, count: u64) {
    counter.store(counter.load(Ordering::Relaxed) + count, Ordering::Relaxed);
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
        stats.count_ring_call(7);
        let expected = Reading {
            ordering: Duration::ZERO,
            ring_calls: 1,
            ring_operations: 7,
            mail: 0,
            turns: 5,
            stalls: 2,
            longest_turn: Duration::from_millis(30),
            freezes: 0,
        };
        assert_eq!(stats.read(), expected);
    }
}
