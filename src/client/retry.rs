//! Pauses and limits of retries on a thread that may block, for calls to members and for other requests such as S3's.
//!
//! The caller decides which errors to retry. After an error a write may have taken effect, so the attempt must be
//! idempotent, or read the state first.

use std::time::Duration;

use kontiki_engine::base::Instant;

use kontiki_host::clock::{Clock, pause};

/// Pause before the next attempt, and between two looks at signals and input.
pub const TICK: Duration = Duration::from_millis(100);
/// Deadline that is never reached.
pub const NEVER: Instant = Instant(u64::MAX);

/// Schedule of the attempts that follow the first.
#[derive(Clone)]
#[must_use]
pub struct Retry {
    /// Pause before the next attempt.
    pub pause: Duration,
    factor: u32,
    longest: Duration,
    deadline: Instant,
    count_left: usize,
}

impl Retry {
    /// Returns a schedule with a constant pause and no end.
    pub const fn every(pause: Duration) -> Retry {
        Retry {
            pause,
            factor: 1,
            longest: pause,
            deadline: NEVER,
            count_left: usize::MAX,
        }
    }

    /// Multiplies the pause after each wait.
    pub const fn growing(mut self, factor: u32, longest: Duration) -> Retry {
        (self.factor, self.longest) = (factor, longest);
        self
    }

    /// Limits the number of retries.
    pub const fn times(self, count_left: usize) -> Retry {
        Retry { count_left, ..self }
    }

    /// Begins no pause from the deadline on.
    pub const fn until(self, deadline: Instant) -> Retry {
        Retry { deadline, ..self }
    }

    /// Repeats `attempt` while its error is transient. At the limit, returns the last error.
    pub fn run<T, E>(
        mut self,
        is_transient: impl Fn(&E) -> bool,
        mut attempt: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        loop {
            match attempt() {
                Err(error) if is_transient(&error) && self.wait() => {}
                outcome => return outcome,
            }
        }
    }

    /// Pauses before the next attempt. At the limit, returns false at once.
    pub fn wait(&mut self) -> bool {
        self.advance().map(pause).is_some()
    }

    /// Like [`Retry::wait`], but also returns false as soon as `is_over` returns true.
    pub fn wait_unless(&mut self, is_over: impl Fn() -> bool) -> bool {
        self.advance().is_some_and(|span| wait(span, is_over))
    }

    /// Counts a retry without waiting. Returns its pause, or `None` at the limit.
    pub fn advance(&mut self) -> Option<Duration> {
        self.count_left = self.count_left.checked_sub(1)?;
        let next = self.longest.min(self.pause.saturating_mul(self.factor));
        (now() < self.deadline).then(|| std::mem::replace(&mut self.pause, next))
    }
}

pub fn now() -> Instant {
    Clock::new().now()
}

/// Waits for `span`. Returns false as soon as `is_over` returns true.
pub fn wait(span: Duration, is_over: impl Fn() -> bool) -> bool {
    let begun = now();
    while !is_over() {
        let left = span.saturating_sub(now().since(begun));
        if left.is_zero() {
            return true;
        }
        pause(left.min(TICK / 5));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: pauses grow up to the longest.
    #[test]
    fn pauses_grow() {
        let mut retry = Retry::every(TICK).growing(2, 3 * TICK).times(4);
        let pauses = Vec::from_iter(std::iter::from_fn(|| retry.advance()));
        assert_eq!(pauses, [1, 2, 3, 3].map(|count| count * TICK));
    }

    /// Goal: attempts end with a lasting error, at the count, at the deadline, and at a cancellation.
    #[test]
    fn attempts_end() {
        const ENDLESS: Retry = Retry::every(Duration::ZERO);
        let last_attempt = |retry: Retry| {
            let mut numbers = 1..;
            retry.run(|number| *number < 5, || numbers.next().map_or(Ok(()), Err))
        };
        assert_eq!(last_attempt(ENDLESS), Err(5));
        assert_eq!(last_attempt(ENDLESS.times(2)), Err(3));
        assert_eq!(last_attempt(ENDLESS.until(now())), Err(1));
        assert!(!Retry::every(Duration::MAX).wait_unless(|| true));
    }
}
