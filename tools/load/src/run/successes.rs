//! Number of successes and the longest gap between them, readable by other threads during a run.
//!
//! The load threads count each success of the load, and none of the fill. Must never slow them: only a new longest gap
//! takes the lock.

use std::cmp::max_by_key;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::locked;

/// Time without a success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// Begin of the gap: a success, or the begin of the load.
    pub from_ns: u64,
    pub length_ns: u64,
}

/// Successes of a run. Times are in nanoseconds since [`SuccessCounter::zero`].
#[derive(Debug)]
pub struct SuccessCounter {
    zero: Instant,
    count: AtomicU64,
    /// Time of the last success; zero before the load begins.
    last_ns: AtomicU64,
    /// Time of the last start of an operation.
    end_ns: AtomicU64,
    longest_ns: AtomicU64,
    longest: Mutex<Gap>,
}

impl SuccessCounter {
    /// Creates a counter whose zero is now.
    pub fn start() -> SuccessCounter {
        SuccessCounter {
            zero: Instant::now(),
            count: AtomicU64::new(0),
            last_ns: AtomicU64::new(0),
            end_ns: AtomicU64::new(u64::MAX),
            longest_ns: AtomicU64::new(0),
            longest: Mutex::new(Gap::default()),
        }
    }

    /// Returns the zero of its times, which is also that of the run.
    pub fn zero(&self) -> Instant {
        self.zero
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the longest gap until `now_ns`, with the current one. Ignores the time after the last start of an
    /// operation, when successes become rare.
    pub fn longest_gap(&self, now_ns: u64) -> Gap {
        let open = self.gap(self.last_ns.load(Ordering::Relaxed), now_ns);
        max_by_key(open, *locked(&self.longest), |it| it.length_ns)
    }

    /// Starts counting gaps.
    pub(super) fn begin(&self, now_ns: u64) {
        self.last_ns.fetch_max(now_ns, Ordering::Relaxed);
    }

    /// Stops counting gaps, because no operation starts after `end_ns`.
    pub(super) fn end(&self, end_ns: u64) {
        self.end_ns.fetch_min(end_ns, Ordering::Relaxed);
    }

    fn gap(&self, from_ns: u64, now_ns: u64) -> Gap {
        let until_ns = now_ns.min(self.end_ns.load(Ordering::Relaxed));
        let length_ns = match from_ns {
            0 => 0,
            from_ns => until_ns.saturating_sub(from_ns),
        };
        Gap { from_ns, length_ns }
    }

    pub(super) fn add(&self, now_ns: u64) {
        self.count.fetch_add(1, Ordering::Relaxed);
        // Another thread may have stored a later success first.
        let gap = self.gap(self.last_ns.fetch_max(now_ns, Ordering::Relaxed), now_ns);
        if self.longest_ns.fetch_max(gap.length_ns, Ordering::Relaxed) < gap.length_ns {
            let mut longest = locked(&self.longest);
            *longest = max_by_key(gap, *longest, |it| it.length_ns);
        }
    }
}

/// Converts to nanoseconds, at most `u64::MAX`.
pub(crate) fn whole_ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: gaps count from the beginning of the load, between successes in whatever order they are told, and to
    /// where nothing more is started.
    #[test]
    fn gaps() {
        let check = |count: &[u64], end_ns: u64, expected: (u64, u64)| {
            let successes = SuccessCounter::start();
            successes.begin(100);
            for add in count {
                successes.add(*add);
            }
            let gap = successes.longest_gap(end_ns);
            assert_eq!((gap.from_ns, gap.length_ns), expected, "{count:?}");
            assert_eq!(successes.count(), count.len() as u64);
        };
        check(&[110, 150, 155], 160, (110, 40));
        check(&[150, 155], 160, (100, 50));
        check(&[110, 120, 115, 125], 126, (100, 10));
        check(&[110, 120], 200, (120, 80));
        check(&[], 130, (100, 30));
        check(&[110, 150], 120, (110, 40));
        let ended = SuccessCounter::start();
        ended.begin(100);
        ended.end(150);
        ended.add(140);
        ended.add(400);
        assert_eq!(ended.longest_gap(1_000).length_ns, 40);
        let silent = SuccessCounter::start();
        silent.begin(100);
        silent.end(150);
        assert_eq!(silent.longest_gap(1_000).length_ns, 50);
        assert_eq!(SuccessCounter::start().longest_gap(1_000).length_ns, 0);
    }
}
