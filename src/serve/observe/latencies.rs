//! Durations of one core's reads and writes, precise enough for percentiles, and the stages of its slowest calls.
//!
//! The core never waits for a lock. The percentiles lack a call that ends while a reader takes them. The slowest calls
//! have a second table for that time, because after a pause they end just when the reader resumes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_etcd::api::method::Method;
use kontiki_runtime::io::stalls;
use kontiki_stalls::{Class, SlowCall, Stages};

/// Methods that count as reads, and those that count as writes.
pub(super) const CLASSES: [&[Method]; 2] = [
    &[Method::Range],
    &[Method::Put, Method::DeleteRange, Method::Txn],
];
/// Longer calls are recorded with this duration.
const DURATION_MICROS_MAX: u64 = 60_000_000;
const SIGNIFICANT_DIGITS: u8 = 2;
/// A call is slow from two to this power in microseconds, which is about the shortest recorded stall.
const SLOW_POWER: u32 = 11;
const POWERS: usize = (DURATION_MICROS_MAX.ilog2() + 1 - SLOW_POWER) as usize;

/// Microseconds of the calls in each of the [`CLASSES`].
pub(super) type Durations = [Histogram<u32>; CLASSES.len()];

/// The slowest call with its microseconds, by class and power of two.
type Slowest = [[Option<(u64, SlowCall)>; POWERS]; CLASSES.len()];

/// Facts of a call that are kept only if it is slow.
pub(crate) struct CallDetails {
    pub(crate) shard: ShardId,
    pub(crate) stages: Stages,
    pub(crate) end: Instant,
    /// Whether another cluster has served the call.
    pub(crate) is_passed: bool,
}

/// Each part is allocated for its first call.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    durations: Mutex<Option<Durations>>,
    slowest: [Mutex<Option<Box<Slowest>>>; 2],
}

impl Latencies {
    /// Records a call.
    #[inline]
    pub(crate) fn observe(
        &self,
        method: Method,
        took: Duration,
        details: impl FnOnce() -> CallDetails,
    ) {
        let Some(class) = CLASSES.iter().position(|class| class.contains(&method)) else {
            return;
        };
        let micros = DURATION_MICROS_MAX.min(took.as_micros() as u64);
        if let Ok(mut durations) = self.durations.try_lock() {
            durations.get_or_insert_with(empty)[class].saturating_record(micros);
        }
        let Some(power) = (micros >> SLOW_POWER).checked_ilog2() else {
            return;
        };
        let Some(mut table) = self.slowest.iter().find_map(|table| table.try_lock().ok()) else {
            return;
        };
        match &mut table.get_or_insert_default()[class][power as usize] {
            Some((longest, call)) if micros <= *longest => {
                call.count = call.count.saturating_add(1)
            }
            slowest => {
                let details = details();
                let call = SlowCall {
                    class: if details.is_passed {
                        Class::Local
                    } else {
                        [Class::Read, Class::Write][class]
                    },
                    shard: details.shard.0,
                    end_us: stalls::micros(details.end),
                    count: slowest.map_or(1, |(_, call)| call.count.saturating_add(1)),
                    stages: details.stages,
                };
                *slowest = Some((micros, call));
            }
        }
    }

    /// Moves the durations to `all`. Must not run on a core.
    pub(super) fn take_durations(&self, all: &mut Durations) {
        let mut durations = lock(&self.durations);
        let own = durations.iter_mut().flatten();
        for (own, all) in own.zip(all).filter(|(own, _)| !own.is_empty()) {
            all.add(&*own).expect("all histograms have the same bounds");
            own.reset();
        }
    }

    /// Returns the slowest calls since the last time. Must not run on a core.
    pub(super) fn take_slowest(&self) -> Vec<SlowCall> {
        let tables = self.slowest.iter().filter_map(|table| lock(table).take());
        let slots = tables.flat_map(|table| *table).flatten().flatten();
        slots.map(|(_, call)| call).collect()
    }
}

fn lock<T>(part: &Mutex<T>) -> MutexGuard<'_, T> {
    part.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn empty() -> Durations {
    CLASSES.map(|_| {
        Histogram::new_with_max(DURATION_MICROS_MAX, SIGNIFICANT_DIGITS).expect("valid bounds")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: reads and writes are recorded apart, and the slowest call of each power of two stands for the others.
    #[test]
    fn records_classes_and_slow_calls() {
        let latencies = Latencies::default();
        for (method, micros) in [
            (Method::Range, 20),
            (Method::Watch, 5_000),
            (Method::Txn, 5_000),
            (Method::Put, 7_000),
            (Method::Put, 6_000),
            (Method::Range, 3_600_000_000),
        ] {
            let details = || CallDetails {
                shard: ShardId::ROOT,
                stages: Stages::default(),
                end: Instant(micros * 1_000),
                is_passed: false,
            };
            latencies.observe(method, Duration::from_micros(micros), details);
        }
        let mut all = empty();
        latencies.take_durations(&mut all);
        latencies.take_durations(&mut all);
        assert_eq!(all.map(|class| class.len()), [2, 3]);
        let slowest = latencies.take_slowest().into_iter();
        let found: Vec<_> = slowest
            .map(|call| (call.class, call.end_us, call.count))
            .collect();
        assert_eq!(
            found,
            [(Class::Read, 3_600_000_000, 1), (Class::Write, 7_000, 3)]
        );
        assert_eq!(latencies.take_slowest(), []);
    }
}
