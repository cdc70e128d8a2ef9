//! Durations of one core's reads and writes, precise enough for percentiles.
//!
//! The core records them only while a console is open; otherwise a call costs one comparison.
//! The core never waits for the lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use hdrhistogram::Histogram;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::method::Method;

/// Methods that count as reads, and those that count as writes.
pub(super) const CLASSES: [&[Method]; 2] = [
    &[Method::Range],
    &[Method::Put, Method::DeleteRange, Method::Txn],
];
/// Longer calls are recorded with this duration.
const DURATION_MICROS_MAX: u64 = 60_000_000;
const SIGNIFICANT_DIGITS: u8 = 2;

/// Microseconds of the calls in each of the [`CLASSES`].
pub(super) type Recorded = [Histogram<u64>; CLASSES.len()];

#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// Time up to which calls are recorded.
    wanted_until: AtomicU64,
    recorded: Mutex<Option<Box<Recorded>>>,
}

impl Latencies {
    #[inline]
    pub(crate) fn observe(&self, method: Method, began: Instant, now: Instant) {
        if now.0 < self.wanted_until.load(Ordering::Relaxed) {
            self.record(method, now.since(began).as_micros() as u64);
        }
    }

    #[cold]
    fn record(&self, method: Method, micros: u64) {
        // A call that ends during `take` is not recorded.
        if let Some(class) = CLASSES.iter().position(|class| class.contains(&method))
            && let Ok(mut recorded) = self.recorded.try_lock()
            && let Some(recorded) = &mut *recorded
        {
            recorded[class].saturating_record(micros);
        }
    }

    /// Returns the durations since the last call, and has the core record up to `until`. Must not run on a core.
    pub(super) fn take(&self, until: Instant) -> Option<Box<Recorded>> {
        let fresh = Box::new(empty());
        self.wanted_until.store(until.0, Ordering::Relaxed);
        let recorded = self.recorded.lock();
        recorded
            .unwrap_or_else(PoisonError::into_inner)
            .replace(fresh)
    }
}

pub(super) fn empty() -> Recorded {
    CLASSES.map(|_| {
        Histogram::new_with_max(DURATION_MICROS_MAX, SIGNIFICANT_DIGITS).expect("valid bounds")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: reads and writes are recorded apart, and only while they are wanted.
    #[test]
    fn records_on_demand() {
        let latencies = Latencies::default();
        let observe =
            |method, micros: u64| latencies.observe(method, Instant(0), Instant(micros * 1_000));
        observe(Method::Put, 7);
        assert!(latencies.take(Instant(100_000)).is_none());
        observe(Method::Range, 20);
        observe(Method::Txn, 30);
        observe(Method::Watch, 40);
        observe(Method::Put, 100);
        let recorded = latencies.take(Instant(0)).expect("it was wanted");
        let found = recorded.map(|class| (class.len(), class.max()));
        assert_eq!(found, [(1, 20), (1, 30)]);
    }
}
