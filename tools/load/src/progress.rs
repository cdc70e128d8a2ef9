//! Lines of progress on stderr, with an estimate of the time left.
//!
//! Each step has a planned time. Starting servers and checking results take an unknown time on top, which is estimated
//! from the steps so far.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::output::note;

/// Progress through a known number of steps.
pub(crate) struct Progress {
    quiet: bool,
    begun: Instant,
    done: Steps,
    left: Steps,
}

/// Number of steps, and their planned time together.
#[derive(Clone, Copy, Default)]
struct Steps {
    count: u32,
    planned: Duration,
}

impl Progress {
    /// Starts the clock, without any step.
    pub(crate) fn start(quiet: bool) -> Progress {
        Progress {
            quiet,
            begun: Instant::now(),
            done: Steps::default(),
            left: Steps::default(),
        }
    }

    /// Adds `count` steps with a planned time of `each`.
    pub(crate) fn plan(&mut self, count: u32, each: Duration) {
        self.left.count = self.left.count.saturating_add(count);
        self.left.planned = self.left.planned.saturating_add(each * count);
    }

    /// Removes planned steps that will not run.
    pub(crate) fn skip(&mut self, count: u32, each: Duration) {
        self.left.count = self.left.count.saturating_sub(count);
        self.left.planned = self.left.planned.saturating_sub(each * count);
    }

    /// Completes a step, and prints its result.
    pub(crate) fn step(&mut self, planned: Duration, result: impl Display) {
        self.skip(1, planned);
        self.done.count += 1;
        self.done.planned += planned;
        if !self.quiet {
            note(format_args!("{} {result}", self.at(self.begun.elapsed())));
        }
    }

    /// Formats the position after `elapsed`: `[3/70, 12 min left]`.
    fn at(&self, elapsed: Duration) -> String {
        let Progress { done, left, .. } = self;
        let all = done.count.saturating_add(left.count);
        if left.count == 0 {
            return format!("[{all}/{all}]");
        }
        let overhead = elapsed.saturating_sub(done.planned) / done.count.max(1);
        let time = time_left(left.planned + overhead * left.count);
        format!("[{}/{all}, {time}]", done.count)
    }
}

/// Formats a time no more exactly than an estimate deserves: `40 s left`, `12 min left`, `2 h 5 min left`.
pub(crate) fn time_left(time: Duration) -> String {
    let seconds = time.as_secs_f64().round() as u64;
    match seconds.saturating_add(30) / 60 {
        ..2 => format!("{seconds} s left"),
        minutes @ 2..60 => format!("{minutes} min left"),
        minutes => format!("{} h {} min left", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the time left is the planned time of the remaining steps, plus the overhead that steps have had so far.
    #[test]
    fn estimates() {
        let seconds = Duration::from_secs;
        let mut progress = Progress::start(true);
        progress.plan(4, seconds(10));
        progress.plan(2, seconds(20));
        progress.step(seconds(10), "");
        assert_eq!(progress.at(seconds(12)), "[1/6, 80 s left]");
        progress.skip(3, seconds(10));
        assert_eq!(progress.at(seconds(12)), "[1/3, 44 s left]");
        progress.step(seconds(20), "");
        assert_eq!(progress.at(seconds(25)), "[2/3, 20 s left]");
        progress.step(seconds(20), "");
        assert_eq!(progress.at(seconds(60)), "[3/3]");
    }

    /// Goal: each unit at its border.
    #[test]
    fn units() {
        let check =
            |seconds, expected| assert_eq!(time_left(Duration::from_secs(seconds)), expected);
        check(89, "89 s left");
        check(90, "2 min left");
        check(3_569, "59 min left");
        check(3_570, "1 h 0 min left");
        check(7_500, "2 h 5 min left");
    }
}
