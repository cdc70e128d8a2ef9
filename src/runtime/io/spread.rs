//! Choice of the core for each client connection.
//!
//! A request that crosses cores costs two more wakes. So connections begin on the first core, which has the root shard,
//! and stay there while it has time to spare. A core without any passes half of its busy connections to the core with
//! the least load. They return when all cores together would keep one less than half busy. Memory that the
//! connections of a core hold counts as load too: many watches and large responses mean bursts of work.
//!
//! A *bulky* connection gets lists or many events, so the wakes matter little to it, and its long turns delay the shard.
//! It leaves the first core at a lower load, if another CPU is free, and stays away while it is bulky.
//!
//! A core also passes connections on if other processes fill its CPU, while that of another core is mostly idle.
//!
//! Loads are sampled when a connection runs anyway, so an idle member has no timer for this.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use kontiki_engine::base::limits::KIB;
use kontiki_engine::base::{CoreId, Instant};
use kontiki_host::clock;

use crate::io::cpu_idle::CpuIdle;
use crate::io::stats::CoreStats;

/// Shortest time over which loads are measured.
const ROUND: Duration = Duration::from_millis(100);
/// Load, in percent, from which a core passes connections on. Its load is the share of its time in which it has work.
const OVERLOADED: u64 = 80;
/// Load from which a core looks at the idle time of the CPUs, and bulky connections leave the first core.
const NOTICEABLE: u64 = 20;
/// Idle time of a CPU, in percent, up to which it is full, and from which it is free.
const CPU_FULL: u64 = 10;
const CPU_FREE: u64 = 60;
/// Load from which a core takes no connections of others.
const BUSY: u64 = 60;
/// Load of all cores together below which connections return.
const CALM: u64 = 45;
/// Time of overload before connections leave. A checkpoint's first slices or a burst take less.
const OVERLOADED_TIME: Duration = Duration::from_millis(200);
/// Time of calm before connections return.
const CALM_TIME: Duration = Duration::from_secs(2);

/// Bytes that a bulky connection gets in a round, and further bytes for each call that it begins.
const BULKY_BYTES: u64 = 64 * KIB;
const BULKY_CALL_BYTES: u64 = 16 * KIB;

/// Loads and connections of all cores.
#[derive(Debug, Default)]
pub struct Loads {
    cores: Vec<CoreLoad>,
    cpu_idle: CpuIdle,
    /// Open client connections of all cores.
    pub connections: AtomicUsize,
}

#[derive(Debug)]
struct CoreLoad {
    stats: Arc<CoreStats>,
    /// Load that stands for the memory of its connections.
    memory: AtomicU64,
}

impl Loads {
    /// Returns the loads of the cores with these counters and CPUs, by [`CoreId`].
    #[must_use]
    pub fn new(stats: &[Arc<CoreStats>], cpus: &[usize]) -> Loads {
        let cores = stats.iter().map(|stats| CoreLoad {
            stats: Arc::clone(stats),
            memory: AtomicU64::new(0),
        });
        Loads {
            cores: cores.collect(),
            cpu_idle: CpuIdle::new(cpus),
            connections: AtomicUsize::new(0),
        }
    }

    #[must_use]
    pub fn core_count(&self) -> usize {
        self.cores.len()
    }

    /// Notes that a core uses `percent` of the fullest share. A quarter counts as a full load.
    pub fn set_memory(&self, core: CoreId, percent: u64) {
        let load = (4 * percent).min(100);
        if let Some(CoreLoad { memory, .. }) = self.cores.get(core.0 as usize)
            && memory.load(Ordering::Relaxed) != load
        {
            memory.store(load, Ordering::Relaxed);
        }
    }
}

/// One core's view of the loads.
#[derive(Default)]
pub struct Spread {
    /// Start of the present round.
    began: Cell<Instant>,
    /// Idle time of each core then, in nanoseconds.
    idle_nanos: RefCell<Vec<u64>>,
    /// CPU time of this core then.
    cpu_time: Cell<Duration>,
    /// Connections that have run in this round.
    busy_count: Cell<usize>,
    trend: Cell<Trend>,
    exodus: Cell<Option<Exodus>>,
}

/// Connections that are to leave in the present round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Exodus {
    to: usize,
    count: usize,
    /// Set if only bulky connections leave, or only the others.
    are_bulky: Option<bool>,
}

/// Recent traffic of a connection.
#[derive(Clone, Copy, Default)]
pub struct Traffic {
    /// Start of the last round in which the connection has run.
    round: Instant,
    /// Sent bytes and new calls since then.
    pub sent_bytes: u64,
    pub calls: u64,
    bulky_until: Instant,
}

impl Traffic {
    /// At the first call for a round, returns whether the connection is bulky.
    pub fn enter(&mut self, round: Instant) -> Option<bool> {
        let last = std::mem::replace(&mut self.round, round);
        if last == round {
            return None;
        }
        if self.sent_bytes >= BULKY_BYTES + self.calls * BULKY_CALL_BYTES {
            self.bulky_until = last + CALM_TIME;
        }
        (self.sent_bytes, self.calls) = (0, 0);
        Some(round < self.bulky_until)
    }
}

/// Measurements of one core in one round.
#[derive(Clone, Debug)]
struct Round {
    length: Duration,
    /// CPU time of the core in percent of the length.
    cpu_share: u64,
    /// Load of its memory, in percent.
    memory: u64,
    /// Idle time of the CPU of each core, in percent. Empty without a recent measurement.
    cpu_idle: Vec<u64>,
    /// Set if the kernel does not report the idle time of these CPUs, as in some containers.
    is_idle_unknown: bool,
    busy_count: usize,
}

/// Time for which a core has been overloaded, noticeably loaded or calm, without a break.
#[derive(Clone, Copy, Debug, Default)]
struct Trend {
    overloaded: Duration,
    loaded: Duration,
    calm: Duration,
}

impl Spread {
    /// Begins the next round if this one is over. Returns the start of the present round.
    pub fn round(&self, all: &Loads, own: CoreId, now: Instant) -> Instant {
        let length = now.since(self.began.get());
        if length < ROUND || all.cores.len() < 2 {
            return self.began.get();
        }
        let own = own.0 as usize;
        let percent = |time: Duration| (time.as_nanos() * 100 / length.as_nanos()) as u64;
        let mut before = self.idle_nanos.borrow_mut();
        before.resize(all.cores.len(), 0);
        let load = |(core, before): (&CoreLoad, &mut u64)| {
            let idle = core.stats.idle_nanos(now);
            let idle = idle.saturating_sub(std::mem::replace(before, idle));
            let working = percent(length.saturating_sub(Duration::from_nanos(idle)));
            working.max(core.memory.load(Ordering::Relaxed))
        };
        let loads: Vec<u64> = all.cores.iter().zip(&mut *before).map(load).collect();
        let mut trend = self.trend.get();
        let cpu_time = clock::thread_cpu_time();
        let used = cpu_time.saturating_sub(self.cpu_time.replace(cpu_time));
        let may_return = self.trend.get().calm >= CALM_TIME / 2;
        let looks = loads[own] >= NOTICEABLE || may_return;
        let round = Round {
            length,
            cpu_share: percent(used),
            memory: all.cores[own].memory.load(Ordering::Relaxed),
            cpu_idle: match looks {
                true => all.cpu_idle.percent(now),
                false => Vec::new(),
            },
            is_idle_unknown: all.cpu_idle.is_unknown(),
            busy_count: self.busy_count.take(),
        };
        let exodus = trend.decide(own, &loads, round);
        self.exodus.set(exodus);
        self.trend.set(trend);
        self.began.set(now);
        now
    }

    /// Counts a connection, at its first turn in a round. Returns the core that it is to move to.
    pub fn count_busy(&self, is_bulky: bool, can_move: impl FnOnce() -> bool) -> Option<CoreId> {
        self.busy_count.update(|count| count + 1);
        let exodus = self.exodus.get()?;
        let count = exodus.count.checked_sub(1)?;
        (exodus.are_bulky != Some(!is_bulky) && can_move()).then(|| {
            self.exodus.set(Some(Exodus { count, ..exodus }));
            CoreId(exodus.to as u32)
        })
    }
}

impl Trend {
    /// Returns the connections that leave core `own`, after a round with these loads of all cores.
    fn decide(&mut self, own: usize, loads: &[u64], round: Round) -> Option<Exodus> {
        let lasted = |before, holds| match holds {
            true => before + round.length,
            false => Duration::ZERO,
        };
        // Without the kernel's figures, the cores are taken to be alone on their CPUs.
        let idle = |core: usize| match round.is_idle_unknown {
            true => Some(100 - loads[core]),
            false => round.cpu_idle.get(core).copied(),
        };
        let is_full = |core| idle(core).is_some_and(|idle| idle <= CPU_FULL);
        let is_free = |core| idle(core).is_some_and(|idle| idle >= CPU_FREE);
        let is_overloaded = loads[own].min(round.cpu_share).max(round.memory) >= OVERLOADED;
        // A core that fills its CPU itself is not displaced.
        let is_displaced = is_full(own) && round.cpu_share < OVERLOADED;
        let to = (0..loads.len())
            .filter(|&to| loads[to] < BUSY && (is_overloaded || is_displaced && is_free(to)))
            .min_by_key(|&to| loads[to]);
        self.overloaded = lasted(self.overloaded, to.is_some());
        self.loaded = lasted(self.loaded, own == 0 && loads[0] >= NOTICEABLE);
        let total: u64 = loads.iter().sum();
        let would_be_displaced = total >= NOTICEABLE && is_full(0) && is_free(own);
        let is_calm = own != 0 && total < CALM && !would_be_displaced;
        self.calm = lasted(self.calm, is_calm);
        if self.calm >= CALM_TIME {
            let count = usize::MAX;
            return Some(Exodus {
                to: 0,
                count,
                are_bulky: Some(false),
            });
        }
        // A single connection gains only by leaving the shard's core.
        let count = (round.busy_count + usize::from(own == 0)) / 2;
        if let Some(to) = to.filter(|_| self.overloaded >= OVERLOADED_TIME) {
            return Some(Exodus {
                to,
                count,
                are_bulky: None,
            });
        }
        let free = (1..loads.len()).filter(|&to| loads[to] < BUSY && is_free(to));
        let to = free.min_by_key(|&to| loads[to])?;
        (self.loaded >= OVERLOADED_TIME).then_some(Exodus {
            to,
            count,
            are_bulky: Some(true),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the destination and the number of connections that leave after `rounds` of the same loads.
    #[track_caller]
    fn check(own: usize, loads: &[u64], busy: usize, rounds: u32, expected: (usize, usize)) {
        let mut trend = Trend::default();
        let round = Round {
            length: ROUND,
            // Other threads take a tenth of the CPU.
            cpu_share: loads[own] - 10,
            memory: 0,
            cpu_idle: Vec::new(),
            is_idle_unknown: false,
            busy_count: busy,
        };
        let last = (0..rounds).map(|_| trend.decide(own, loads, round.clone()));
        let found = last.fold(None, |_, exodus| exodus);
        let found = found.filter(|exodus| exodus.count > 0);
        assert_eq!(found.map_or((own, 0), |it| (it.to, it.count)), expected);
    }

    /// Goal: connections leave a core only after lasting overload, and only for a core with time to spare.
    #[test]
    fn leaves_under_load() {
        check(0, &[89, 0], 10, 50, (0, 0));
        check(0, &[90, 0], 10, 2, (1, 5));
        check(0, &[100, 0], 10, 1, (0, 0));
        check(0, &[100, 30, 5], 10, 2, (2, 5));
        check(0, &[100, 0], 1, 2, (1, 1));
        check(0, &[100, 60], 10, 2, (0, 0));
        check(1, &[70, 100, 0], 4, 2, (2, 2));
        check(1, &[70, 100, 0], 1, 2, (1, 0));
    }

    /// Goal: a core on a CPU that other processes fill passes connections to a free CPU only, and gets none back.
    #[test]
    fn shared_cpu() {
        let decide = |own, cpu_idle: [u64; 2]| {
            let round = Round {
                length: CALM_TIME,
                cpu_share: 20,
                memory: 0,
                cpu_idle: cpu_idle.into(),
                is_idle_unknown: false,
                busy_count: 4,
            };
            let exodus = Trend::default().decide(own, &[20, 20], round);
            exodus
                .filter(|it| it.are_bulky != Some(true))
                .map(|it| it.to)
        };
        assert_eq!(decide(0, [0, 70]), Some(1));
        assert_eq!([decide(0, [0, 30]), decide(0, [30, 70])], [None; 2]);
        assert_eq!([decide(1, [0, 70]), decide(1, [70, 70])], [None, Some(0)]);
        assert_eq!(decide(1, [0, 0]), Some(0), "both CPUs are full");
    }

    /// Goal: bulky connections leave the first core at a moderate load, but only for a free CPU. Many small responses
    /// make no connection bulky.
    #[test]
    fn bulky_connections_leave_early() {
        let decide = |load, cpu_idle: &[u64]| {
            let round = Round {
                length: OVERLOADED_TIME,
                cpu_share: load,
                memory: 0,
                cpu_idle: cpu_idle.into(),
                is_idle_unknown: cpu_idle.is_empty(),
                busy_count: 1,
            };
            let exodus = Trend::default().decide(0, &[load, 0, 0], round);
            exodus.map(|exodus| (exodus.to, exodus.are_bulky))
        };
        assert_eq!(decide(30, &[70, 30, 90]), Some((2, Some(true))));
        assert_eq!(decide(30, &[]), Some((1, Some(true))));
        assert_eq!([decide(30, &[70, 30, 30]), decide(10, &[])], [None; 2]);

        let mut traffic = Traffic::default();
        let mut is_bulky = |round: u32, sent_kib: u64, calls| {
            (traffic.sent_bytes, traffic.calls) = (sent_kib * KIB, calls);
            traffic.enter(Instant::default() + round * ROUND) == Some(true)
        };
        assert!(!is_bulky(1, 1_000, 1_000) && is_bulky(2, 1_000, 3));
        assert!(is_bulky(10, 0, 1) && !is_bulky(30, 0, 1));
    }

    /// Goal: connections return after lasting calm, and not while the first core would have to pass them on again.
    #[test]
    fn returns_when_calm() {
        check(1, &[20, 20], 3, 19, (1, 0));
        check(1, &[20, 20], 3, 20, (0, usize::MAX));
        check(1, &[30, 20], 3, 50, (1, 0));
        check(1, &[20, 20, 20], 3, 50, (1, 0));
    }
}
