//! Retries after errors that may pass, such as those of an election.

use std::time::Duration;

use kontiki_engine::base::Instant;

use super::note;
use crate::ctl::client::{Client, TICK, now, pause};
use crate::ctl::failure::{Failure, Outcome};

/// Time of errors after which a command that an operator waits for fails.
const ERRORS_TIME_MAX: Duration = Duration::from_secs(30);
/// Timeout up to which that of a client grows after errors.
const CALL_TIME_MAX: Duration = Duration::from_secs(8);
/// Least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct Patience {
    pub(super) is_endless: bool,
    /// Time of the first error since the last success.
    failing_since: Option<Instant>,
    warning_due: Instant,
}

impl Patience {
    pub(super) fn endless() -> Patience {
        Patience {
            is_endless: true,
            ..Patience::default()
        }
    }

    /// Pauses before the next attempt at `side`. Returns the error if errors have lasted too long.
    pub(super) fn endure(&mut self, side: &str, client: &mut Client, error: &Failure) -> Outcome {
        // The call may only be slow.
        let call_time = &mut client.settings.access.call_time;
        *call_time = (*call_time).max(CALL_TIME_MAX.min(2 * *call_time));
        let since = *self.failing_since.get_or_insert_with(now);
        if !self.is_endless && now().since(since) > ERRORS_TIME_MAX {
            return Err(Failure::error(format!("{side} keeps failing: {error}")));
        }
        if now() >= self.warning_due {
            self.warning_due = now() + WARNING_INTERVAL;
            note(&format!("Warning: {side} has failed, will retry: {error}"));
        }
        pause(TICK);
        Ok(())
    }

    pub(super) fn succeed(&mut self) {
        self.failing_since = None;
    }
}
