//! The clocks of this process.
//!
//! Owns the only reads of monotonic and wall time. The monotonic clock is read once per turn of a core's
//! loop and handed down as a value; wall time is for log lines and random identities only, never for order.
//!
//! The monotonic clock is CLOCK_BOOTTIME, which goes on while the machine sleeps. With another clock, a leader that
//! wakes up would trust a read lease that has expired for the other members.

use std::sync::OnceLock;
use std::time::Duration;

use kontiki_engine::base::Instant;
use rustix::time::{ClockId, clock_gettime};

const SECOND_NANOS: u64 = 1_000_000_000;

/// The process's monotonic clock. Cheap to copy; every copy counts from the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// A reading of the kernel's clock, in nanoseconds.
    origin: u64,
}

impl Clock {
    /// Returns the clock of the process. The first call sets its origin.
    #[must_use]
    pub fn new() -> Clock {
        static ORIGIN: OnceLock<u64> = OnceLock::new();
        Clock {
            origin: *ORIGIN.get_or_init(since_boot),
        }
    }

    /// Returns the time since the origin plus one second, so that no reading equals `Instant::default()`.
    #[must_use]
    pub fn now(&self) -> Instant {
        // Some hypervisors set the clock back a little. This clock then stands still for that long.
        let since_origin = since_boot().saturating_sub(self.origin);
        Instant(SECOND_NANOS + since_origin)
    }
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}

/// Blocks this thread for all of `span`. For retries and pacing in commands and background threads, never on a core.
pub fn pause(span: Duration) {
    let clock = Clock::new();
    let end = clock.now() + span;
    // A channel that this thread has used may end a park early.
    while clock.now() < end {
        std::thread::park_timeout(end.since(clock.now()));
    }
}

/// Returns the nanoseconds since the machine started, sleep included.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the clock"
)]
fn since_boot() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * SECOND_NANOS + time.tv_nsec as u64
}

/// Returns the CPU time of the calling thread. Costs a system call.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the clock"
)]
pub fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.try_into().expect("the kernel counts forwards")
}

/// Wall time since the Unix epoch, for log lines and file stamps. Zero on a clock set before 1970.
#[must_use]
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the clock"
)]
pub fn wall() -> Duration {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: copies share an origin, time does not go back, and wall time is of this century.
    #[test]
    fn readings() {
        let first = Clock::new().now();
        let second = Clock::new().now();
        assert!(Instant::default() < first && first <= second);
        assert!(wall() > Duration::from_secs(1_700_000_000));
    }

    /// Goal: a reading before the origin is the origin.
    #[test]
    fn set_back() {
        let origin = since_boot() + 3_600 * SECOND_NANOS;
        let clock = Clock { origin };
        assert_eq!(clock.now(), Instant::default() + Duration::from_secs(1));
    }
}
