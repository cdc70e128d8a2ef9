//! Retries after errors that may pass, such as those of an election.

use std::time::Duration;

use kontiki_client::{Client, NEVER, Retry, TICK, now};
use kontiki_engine::base::Instant;
use kontiki_engine::shard::event::Refusal;

use super::note;
use crate::terminal::failure::{Failure, Outcome};

/// Time of errors after which a command that an operator waits for fails.
const ERRORS_TIME_MAX: Duration = Duration::from_secs(30);
/// Timeout up to which that of a client grows after errors, unless `--command-timeout` is longer.
const CALL_TIME_MAX: Duration = Duration::from_secs(8);
/// Least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct Retries {
    pub(super) is_endless: bool,
    /// Schedule that began with the first error since the last success.
    retry: Option<Retry>,
    warning_due: Instant,
    /// Timeout that the client had before [`Retries::shorten`].
    call_time_before: Duration,
}

impl Retries {
    pub(super) fn endless() -> Retries {
        Retries {
            is_endless: true,
            ..Retries::default()
        }
    }

    /// Lowers the client's timeout until errors raise it again.
    pub(super) fn shorten(&mut self, client: &mut Client, span: Duration) {
        self.call_time_before = std::mem::replace(&mut client.settings.access.call_time, span);
    }

    /// Pauses before the next attempt at `side`. Returns the error if errors have lasted too long.
    pub(super) fn back_off(&mut self, side: &str, client: &mut Client, error: &Failure) -> Outcome {
        // The call may only be slow.
        let call_time = &mut client.settings.access.call_time;
        *call_time = self.grown(*call_time);
        let deadline = match self.is_endless {
            true => NEVER,
            false => now() + self.errors_time_max(),
        };
        let retry = self.retry.get_or_insert(Retry::every(TICK).until(deadline));
        if !retry.wait() {
            return Err(Failure::error(format!("{side} keeps failing: {error}")));
        }
        if now() >= self.warning_due {
            self.warning_due = now() + WARNING_INTERVAL;
            note(&format!("Warning: {side} has failed, will retry: {error}"));
        }
        Ok(())
    }

    /// Returns the error if it calls for another attempt. Any other outcome ends a series of errors.
    pub(super) fn transient<'a, T>(&mut self, outcome: &'a Outcome<T>) -> Option<&'a Failure> {
        match outcome {
            Err(error) if error.is_transient() || error.is(Refusal::TooManyRequests) => Some(error),
            _ => {
                self.succeed();
                None
            }
        }
    }

    pub(super) fn succeed(&mut self) {
        self.retry = None;
    }

    fn grown(&self, call_time: Duration) -> Duration {
        let limit = CALL_TIME_MAX.max(self.call_time_before);
        call_time.max(limit.min(call_time.saturating_mul(2)))
    }

    /// Leaves time for the attempts in which a shortened timeout grows back.
    fn errors_time_max(&self) -> Duration {
        ERRORS_TIME_MAX.max(self.call_time_before.saturating_mul(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: after a shortened timeout, a slow call gets the whole `--command-timeout` before the command gives up.
    #[test]
    fn timeout_grows_back() {
        let retries = Retries {
            call_time_before: Duration::from_mins(1),
            ..Retries::default()
        };
        let (mut call_time, mut failing) = (Duration::from_secs(1), Duration::ZERO);
        while call_time < retries.call_time_before {
            failing += call_time;
            assert!(failing <= retries.errors_time_max(), "at {call_time:?}");
            call_time = retries.grown(call_time);
        }
        assert_eq!(retries.grown(call_time), retries.call_time_before);
    }
}
