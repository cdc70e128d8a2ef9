//! Finds the times at which a core served no request, from the clock readings that its loop takes anyway.
//!
//! A sleeping core cannot tell a pause from a lack of requests, unless it oversleeps a timer. So a busy core limits each
//! sleep to twice its recent sleeps. Under steady load that timer never fires. When the load ends, it fires a few times.
//! A sleep that I/O has ended may still hide a pause, so readers get the longest one.
//! The kernel's account of the thread then tells a pause from a wait for a CPU, and both from long work.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_host::clock::thread_cpu_time;
use kontiki_stalls::{Account, Cause, Stall, read_cpu_wait};

use super::stalls::{self, Report, STALL_MIN};
use super::stats::CoreStats;

/// Sleeps of this length have no limit. All durations here are nanoseconds, because they are on the path of each wake.
const LIMIT_MAX: u64 = 100_000_000;
const STALL: u64 = STALL_MIN.as_nanos() as u64;
/// Time without a sleep from which a core counts as saturated.
const BUSY_MIN: u64 = 5_000_000;
/// Time after which a core that stays saturated reports it.
const BUSY_MAX: u64 = 100_000_000;
/// The account is read again after this time and this many slices, so that little else is mixed with a stall.
const ACCOUNT_AGE: u64 = 20_000_000;
const ACCOUNT_SLICES: u32 = 64;

/// Surroundings of [`Pauses`].
pub(super) trait Thread {
    fn account(&mut self) -> Account;
    fn report(&mut self, stall: Stall);
    /// Notes a sleep that may hide a pause.
    fn note_sleep(&mut self, length: u64);
}

/// The calling thread.
pub(super) struct CoreThread {
    /// Without it, a wait for a CPU counts as a pause.
    schedstat: Option<File>,
    stats: Arc<CoreStats>,
}

impl CoreThread {
    pub(super) fn new(stats: Arc<CoreStats>) -> CoreThread {
        let schedstat = File::open("/proc/thread-self/schedstat").ok();
        CoreThread { schedstat, stats }
    }
}

impl Thread for CoreThread {
    fn account(&mut self) -> Account {
        Account {
            ran_ns: thread_cpu_time().as_nanos() as u64,
            waited_ns: read_cpu_wait(|bytes| self.schedstat.as_ref()?.read_at(bytes, 0).ok())
                .unwrap_or(0),
        }
    }

    fn report(&mut self, stall: Stall) {
        let shard = self.stats.shard.get().map(|shard| shard.0);
        stalls::report(Report::Stall(Stall { shard, ..stall }));
    }

    fn note_sleep(&mut self, length: u64) {
        self.stats.note_sleep(length);
    }
}

pub(super) struct Pauses<T> {
    thread: T,
    limit_min: u64,
    /// Longest recent sleep. It shrinks with each shorter one.
    sleep_peak: u64,
    awake_since: Instant,
    account: Account,
    account_at: Instant,
    /// Number and length of the slices since then.
    slice_count: u32,
    slices: u64,
}

impl<T: Thread> Pauses<T> {
    /// `limit_min` is the shortest timeout that costs the core's wait no further system call.
    pub(super) fn new(mut thread: T, limit_min: Duration, now: Instant) -> Pauses<T> {
        Pauses {
            account: thread.account(),
            thread,
            limit_min: limit_min.as_nanos() as u64,
            sleep_peak: LIMIT_MAX,
            awake_since: now,
            account_at: now,
            slice_count: 0,
            slices: 0,
        }
    }

    /// Notes the work between two polls for I/O.
    pub(super) fn slice(&mut self, begin: Instant, end: Instant) {
        let length = nanos(begin, end);
        self.slices += length;
        self.slice_count += 1;
        if length >= STALL {
            let (slices, used) = (self.slices, self.take_account(end));
            let cause = match slices.saturating_sub(used.ran_ns) < length / 2 {
                true => Cause::LongTurn,
                false => absence(used, length),
            };
            self.thread.report(stalls::between(cause, begin, end));
        } else if self.slice_count >= ACCOUNT_SLICES && nanos(self.account_at, end) >= ACCOUNT_AGE {
            self.take_account(end);
        }
        self.end_busy(BUSY_MAX, end);
    }

    /// Returns the time at which a sleep ends at the latest.
    pub(super) fn begin_sleep(&mut self, now: Instant, timer: Option<Instant>) -> Option<Instant> {
        self.end_busy(BUSY_MIN, now);
        let limit = self.limit_min.max(2 * self.sleep_peak);
        match timer {
            _ if limit >= LIMIT_MAX => timer,
            Some(timer) if timer.0 <= now.0 + limit => Some(timer),
            _ => Some(Instant(now.0 + limit)),
        }
    }

    /// Without `has_events`, nothing has waited for the core during the sleep.
    pub(super) fn end_sleep(
        &mut self,
        begin: Instant,
        deadline: Option<Instant>,
        now: Instant,
        has_events: impl FnOnce() -> bool,
    ) {
        self.awake_since = now;
        let (length, late) = (nanos(begin, now), nanos(deadline.unwrap_or(now), now));
        if length >= STALL && has_events() {
            let reported = if late < STALL { 0 } else { 2 * late };
            self.thread.note_sleep(length.saturating_sub(reported));
        }
        if late < STALL {
            let shrunk = self.sleep_peak - self.sleep_peak / 64;
            self.sleep_peak = length.clamp(shrunk, LIMIT_MAX);
            return;
        }
        let cause = absence(self.take_account(now), late);
        // The stall began at an unknown time of the sleep. At least half of the reported span is certain.
        let begin = Instant(now.0 - length.min(2 * late));
        self.thread.report(stalls::between(cause, begin, now));
        // Otherwise a machine with late timers would wake an idle core for ever.
        self.sleep_peak = (length - late).clamp(self.sleep_peak, LIMIT_MAX);
    }

    fn end_busy(&mut self, length_min: u64, now: Instant) {
        if nanos(self.awake_since, now) >= length_min {
            let begin = std::mem::replace(&mut self.awake_since, now);
            self.thread.report(stalls::between(Cause::Busy, begin, now));
        }
    }

    /// Returns the change of the account since the last call.
    #[cold]
    fn take_account(&mut self, now: Instant) -> Account {
        (self.account_at, self.slice_count, self.slices) = (now, 0, 0);
        self.account.advance(self.thread.account())
    }
}

/// Returns the reason why a core has not run for this long.
fn absence(used: Account, length: u64) -> Cause {
    match used.waited_ns >= length / 3 * 2 {
        true => Cause::Cpu,
        false => Cause::Pause,
    }
}

fn nanos(begin: Instant, end: Instant) -> u64 {
    end.0.saturating_sub(begin.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[derive(Default)]
    struct Fake {
        now: Instant,
        account: Account,
        readings: u64,
        timer_wakes: u64,
        stalls: Vec<(Cause, u32)>,
        longest_sleep: u64,
    }

    impl Thread for Fake {
        fn account(&mut self) -> Account {
            self.readings += 1;
            self.account
        }

        fn report(&mut self, stall: Stall) {
            self.stalls.push((stall.cause, stall.longest_us / 1_000));
        }

        fn note_sleep(&mut self, length: u64) {
            self.longest_sleep = self.longest_sleep.max(length);
        }
    }

    impl Pauses<Fake> {
        /// Returns a core after 1,000 requests with this gap.
        fn serving(gap: u64) -> Pauses<Fake> {
            let mut core = Pauses::new(Fake::default(), Duration::from_millis(5), Instant(0));
            for _ in 0..1_000 {
                core.idle(gap);
                // The request, the sync, and two peers.
                for _ in 0..4 {
                    core.work(MS / 50, MS / 50);
                    core.idle(MS / 20);
                }
            }
            core
        }

        fn work(&mut self, length: u64, ran: u64) {
            let begin = self.thread.now;
            self.thread.now.0 += length;
            self.thread.account.ran_ns += ran;
            self.slice(begin, self.thread.now);
        }

        /// Sleeps until `end` gives the time for the deadline.
        fn sleep(&mut self, end: impl Fn(Option<Instant>) -> Instant) {
            let begin = self.thread.now;
            let deadline = self.begin_sleep(begin, None);
            self.thread.now = end(deadline);
            let now = self.thread.now;
            self.end_sleep(begin, deadline, now, || deadline != Some(now));
        }

        fn idle(&mut self, length: u64) {
            let end = Instant(self.thread.now.0 + length);
            while self.thread.now < end {
                self.sleep(|deadline| deadline.map_or(end, |deadline| deadline.min(end)));
                self.thread.timer_wakes += u64::from(self.thread.now < end);
            }
        }
    }

    /// Goal: at any steady rate, requests cause no wake and no report, and at most 50 readings a second. The end of a
    /// load costs a few wakes.
    #[test]
    fn steady_load_is_free() {
        for gap in [0, MS, 5 * MS, 30 * MS, 70 * MS, 1_000 * MS] {
            let mut core = Pauses::serving(gap);
            assert_eq!(core.thread.timer_wakes, 0, "{gap}");
            assert!(core.thread.readings <= 1 + core.thread.now.0 / (20 * MS));
            core.idle(3_600_000 * MS);
            assert!(core.thread.timer_wakes <= 5);
            assert_eq!(core.thread.stalls, []);
        }
    }

    /// Goal: the part of a pause that is not reported counts as a sleep. Timers that fire on time prove the rest.
    #[test]
    fn unnoticed_pauses_count_as_sleeps() {
        for length in (5..100).map(|millis| millis * MS) {
            let mut core = Pauses::serving(16 * MS);
            let end = Instant(core.thread.now.0 + length);
            core.thread.longest_sleep = 0;
            core.sleep(|_| end + Duration::from_nanos(1));
            let reported = core
                .thread
                .stalls
                .first()
                .map_or(0, |stall| u64::from(stall.1) * MS);
            assert!(reported + core.thread.longest_sleep + MS >= length);
        }
        let mut core = Pauses::serving(MS);
        core.idle(40 * MS);
        assert!(core.thread.longest_sleep <= 20 * MS);
    }

    /// Goal: pauses, waits for a CPU, long turns and saturation are told apart, asleep and awake.
    #[test]
    fn causes() {
        for (waited, cause) in [(3 * MS, Cause::Pause), (49 * MS, Cause::Cpu)] {
            let mut core = Pauses::serving(MS);
            let end = Instant(core.thread.now.0 + 50 * MS);
            core.thread.account.waited_ns += waited;
            core.sleep(|_| end);
            core.thread.account.waited_ns += waited;
            core.work(50 * MS, MS);
            assert_eq!(core.thread.stalls, [(cause, 50); 2]);
        }
        let mut core = Pauses::serving(MS);
        core.work(30 * MS, 28 * MS);
        (0..20).for_each(|_| core.work(MS, MS));
        core.idle(MS);
        assert_eq!(
            core.thread.stalls,
            [(Cause::LongTurn, 30), (Cause::Busy, 50)]
        );
    }
}
