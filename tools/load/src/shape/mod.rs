//! Start times of operations.
//!
//! Closed loop: an operation starts when a response has come, so a fixed number is always in flight. Open loop: an
//! operation starts at its planned time, whether the server keeps up or not. Its latency counts from that time, so a
//! stall counts for every operation that it delays (no coordinated omission). Must never read a clock.

mod ramp;

use serde::{Deserialize, Serialize};

pub use ramp::{Ramp, RampSpec};

/// Highest rate. Starts are further apart than the precision of a float that counts hours in nanoseconds.
pub const RATE_MAX: f64 = 1e8;
/// Default limit of operations in flight in an open loop.
pub const OPEN_IN_FLIGHT_MAX: usize = 10_000;

/// Shape of a load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Shape {
    /// Fixed number of operations in flight, over all threads.
    Closed { in_flight: usize },
    Open {
        /// Operations per second, over all threads.
        rate: f64,
        /// Random intervals, as of many independent users, instead of equal ones.
        poisson: bool,
        /// Limit of operations in flight. Later ones wait, and their waiting counts.
        in_flight_max: usize,
    },
}

impl Shape {
    /// Returns an open loop at equal intervals.
    pub fn steady(rate: f64) -> Shape {
        Shape::Open {
            rate,
            poisson: false,
            in_flight_max: OPEN_IN_FLIGHT_MAX,
        }
    }
}

/// Start times of one thread in an open loop.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    interval_ns: f64,
    poisson: bool,
    /// Next start, in nanoseconds of the run. A float, so that no rate drifts.
    next_ns: f64,
    random: fastrand::Rng,
}

impl Schedule {
    /// Creates the schedule of one of `worker_count` threads that share `rate`.
    pub(crate) fn new(
        rate: f64,
        poisson: bool,
        worker: u64,
        worker_count: u64,
        start_ns: u64,
    ) -> Schedule {
        let interval_ns = 1e9 * worker_count as f64 / rate.min(RATE_MAX);
        Schedule {
            interval_ns,
            poisson,
            // The threads start operations in turn.
            next_ns: start_ns as f64 + interval_ns * worker as f64 / worker_count as f64,
            random: fastrand::Rng::with_seed(worker),
        }
    }

    /// Returns the planned start of the next operation.
    pub(crate) fn next_ns(&self) -> u64 {
        self.next_ns as u64
    }

    /// Moves on to the next operation.
    pub(crate) fn advance(&mut self) {
        self.next_ns += match self.poisson {
            false => self.interval_ns,
            // The argument of the logarithm is never zero.
            true => -(1.0 - self.random.f64()).ln() * self.interval_ns,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(poisson: bool, worker: u64, worker_count: u64, until_ns: u64) -> Vec<u64> {
        let mut schedule = Schedule::new(1000.0, poisson, worker, worker_count, 0);
        let mut starts = Vec::new();
        while schedule.next_ns() < until_ns {
            starts.push(schedule.next_ns());
            schedule.advance();
        }
        starts
    }

    /// Goal: a rate is kept over any time, evenly over the threads, whatever the intervals are.
    #[test]
    fn rates() {
        assert_eq!(starts(false, 0, 1, 3_000_000), [0, 1_000_000, 2_000_000]);
        assert_eq!(starts(false, 1, 2, 4_000_000), [1_000_000, 3_000_000]);
        let second = 1_000_000_000;
        assert_eq!(starts(false, 0, 1, 100 * second).len(), 100_000);
        let random = starts(true, 0, 1, 100 * second).len();
        assert!((98_500..101_500).contains(&random), "{random}");
    }

    /// Goal: whatever rate is asked for, each operation has a start of its own, also late in a long run.
    #[test]
    fn always_goes_on() {
        for rate in [1e8, 1e18, f64::INFINITY] {
            let late_ns = 3_600_000_000_000;
            let mut schedule = Schedule::new(rate, false, 0, 1, late_ns);
            for _ in 0..1000 {
                let before_ns = schedule.next_ns();
                schedule.advance();
                assert!(schedule.next_ns() > before_ns, "{rate}");
            }
        }
    }
}
