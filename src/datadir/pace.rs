//! Shares the disk between the log and bulk work: checkpoints, their checks and transfers, restores, new segments.
//!
//! A commit waits behind the bulk requests that the device has taken. A volume with a limit on its throughput is worse: once
//! bulk work has used up the allowance, commits wait for the next one, often for 100 ms. So while clients write, a thread takes
//! small steps, and rests after each for as long as it took. It does neither when the log is idle, nor when the log grows so fast
//! that the work would fall behind. Threads that rest do so together: in turns, two of them would keep the disk busy.
//!
//! The rests block: call [`step`] on background threads only.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{KIB, MIB};
use kontiki_host::clock::{Clock, pause};

/// Size of a step at full speed.
const STEP_BYTES_MAX: usize = MIB as usize;
/// Size of a step between rests. A commit waits for one at most.
const STEP_BYTES_MIN: usize = 256 * KIB as usize;
/// Work after which a rest is due. Reads from the page cache take too little time to rest after each.
const WORK_MIN: Duration = Duration::from_micros(200);
/// Longest rest, so that a disk that was frozen does not hold the work up again.
const REST_MAX: Duration = Duration::from_millis(50);
/// Time after its last growth for which the log counts as in use.
const LOG_IDLE: Duration = Duration::from_millis(200);
/// Bulk work rests only while it moves this many times the bytes of the log. A checkpoint is written and read back in the time
/// in which the log grows by its size.
const BULK_PER_LOG_MIN: u64 = 4;

/// Bytes that all logs of this process have committed. Their shards share a disk.
static LOGGED_BYTES: AtomicU64 = AtomicU64::new(0);

static RESTS: Rests = Rests(AtomicU64::new(0));

thread_local! {
    static PACE: RefCell<Pace> = RefCell::new(Pace {
        logged_bytes: logged_bytes(),
        ..Pace::default()
    });
}

/// Counts a commit of a log.
pub(super) fn count_commit(size_bytes: usize) {
    LOGGED_BYTES.fetch_add(size_bytes as u64, Ordering::Relaxed);
}

/// Returns the bytes of all commits of this process.
fn logged_bytes() -> u64 {
    LOGGED_BYTES.load(Ordering::Relaxed)
}

/// Returns the size of this thread's next step: whole pages.
pub(super) fn step_bytes() -> usize {
    if PACE.with_borrow(|pace| pace.is_resting) {
        STEP_BYTES_MIN
    } else {
        STEP_BYTES_MAX
    }
}

/// Does one step of bulk work, which reads or writes `size_bytes`, and rests if that is due.
pub(super) fn step<T>(size_bytes: usize, work: impl FnOnce() -> T) -> T {
    let clock = Clock::new();
    let began = clock.now();
    let result = work();
    let step = Step {
        began,
        ended: clock.now(),
        size_bytes: size_bytes as u64,
    };
    let rest = PACE.with_borrow_mut(|pace| pace.rest(&step, logged_bytes()));
    if !rest.is_zero() {
        RESTS.extend_to(step.ended + rest);
        while let Some(left) = RESTS.left(step.ended, clock.now()) {
            pause(left);
        }
    }
    result
}

/// Does work and rests for as long, even beside an idle log: a device may go on with discards after it has acknowledged them.
pub(super) fn rested<T>(work: impl FnOnce() -> T) -> T {
    let clock = Clock::new();
    let began = clock.now();
    let result = work();
    pause(REST_MAX.min(clock.now().since(began)));
    result
}

/// End of the latest rest of any thread, in microseconds of the process's clock.
struct Rests(AtomicU64);

impl Rests {
    fn extend_to(&self, end: Instant) {
        let end_us = end.since(Instant::default()).as_micros() as u64;
        self.0.fetch_max(end_us, Ordering::Relaxed);
    }

    /// Returns the remainder of a thread's rest, or `None` if it is over.
    fn left(&self, began: Instant, now: Instant) -> Option<Duration> {
        let end = Instant::default() + Duration::from_micros(self.0.load(Ordering::Relaxed));
        let end = end.min(began + REST_MAX);
        (now < end).then(|| end.since(now))
    }
}

struct Step {
    began: Instant,
    ended: Instant,
    size_bytes: u64,
}

/// Work of one thread since its last decision.
#[derive(Default)]
struct Pace {
    worked: Duration,
    size_bytes: u64,
    /// [`LOGGED_BYTES`] at that decision.
    logged_bytes: u64,
    /// End of the time in which the log counts as in use.
    log_used_until: Instant,
    /// Whether that decision was a rest.
    is_resting: bool,
}

impl Pace {
    /// Returns the rest that is due after a step.
    fn rest(&mut self, step: &Step, logged_bytes: u64) -> Duration {
        self.worked += step.ended.since(step.began);
        self.size_bytes += step.size_bytes;
        if self.worked < WORK_MIN {
            return Duration::ZERO;
        }
        let worked = std::mem::take(&mut self.worked);
        let grown = logged_bytes - std::mem::replace(&mut self.logged_bytes, logged_bytes);
        if grown > 0 {
            self.log_used_until = step.ended + LOG_IDLE;
        }
        let keeps_up = std::mem::take(&mut self.size_bytes) / BULK_PER_LOG_MIN >= grown;
        self.is_resting = keeps_up && step.ended < self.log_used_until;
        if self.is_resting {
            REST_MAX.min(worked)
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes steps of 1 MiB, each with its microseconds and the growth of the log. Compares the microseconds of the last rest.
    #[track_caller]
    fn check(steps: &[(u64, u64)], expected_us: u64) {
        let (mut pace, mut now, mut logged) = (Pace::default(), Instant::default(), 0);
        let mut rest = Duration::ZERO;
        for &(took_us, grown) in steps {
            let step = Step {
                began: now,
                ended: now + Duration::from_micros(took_us),
                size_bytes: MIB,
            };
            logged += grown;
            rest = pace.rest(&step, logged);
            now = step.ended + rest;
        }
        assert_eq!(rest, Duration::from_micros(expected_us));
    }

    /// Goal: a thread does not work during the rest of another, and other threads cannot hold it up without limit.
    #[test]
    fn threads_rest_together() {
        let at = |ms| Instant::default() + Duration::from_millis(ms);
        let rests = Rests(AtomicU64::new(0));
        rests.extend_to(at(6));
        rests.extend_to(at(4));
        assert_eq!(rests.left(at(2), at(4)), Some(Duration::from_millis(2)));
        assert_eq!(rests.left(at(2), at(6)), None);
        rests.extend_to(at(1_000));
        assert_eq!(rests.left(at(2), at(2)), Some(REST_MAX));
    }

    /// Goal: bulk work rests beside a log in light use, and runs at full speed beside an idle or a busy one.
    #[test]
    fn rests() {
        check(&[(2_000, 0)], 0);
        check(&[(2_000, 4 * KIB)], 2_000);
        check(&[(2_000, 4 * KIB), (1_000, 0)], 1_000);
        check(&[(2_000, 4 * KIB), (300_000, 0)], 0);
        check(&[(2_000, MIB)], 0);
        check(&[(150, 4 * KIB)], 0);
        check(&[(150, 4 * KIB), (150, 0)], 300);
        check(&[(35_000_000, 4 * KIB)], 50_000);
    }
}
