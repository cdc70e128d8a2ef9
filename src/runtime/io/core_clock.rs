//! Time and timers for the tasks of a core, behind a trait so that tests can move them.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::Instant;

/// Timer of a [`Clock`].
pub type Sleep = Pin<Box<dyn Future<Output = ()>>>;

/// Time, as the driver of this core has it.
pub trait Clock {
    /// The member's monotonic clock.
    fn now(&self) -> Instant;

    /// Wall time since the Unix epoch. Makes ids unpredictable; never decides an order.
    fn wall(&self) -> Duration;

    /// Completes once `span` has passed. Dropping it cancels the timer.
    fn sleep(&self, span: Duration) -> Sleep;
}

impl dyn Clock {
    /// Polls a timer, which it starts if there is none. Returns whether the timer has fired, and removes it then.
    pub fn fires(&self, timer: &mut Option<Sleep>, span: Duration, cx: &mut Context<'_>) -> bool {
        timer.get_or_insert_with(|| self.sleep(span));
        timer
            .take_if(|it| it.as_mut().poll(cx).is_ready())
            .is_some()
    }
}

/// The clock of the core this runs on.
pub struct CoreClock(pub kontiki_host::clock::Clock);

impl Clock for CoreClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> Duration {
        kontiki_host::clock::wall()
    }

    fn sleep(&self, span: Duration) -> Sleep {
        Box::pin(super::executor::sleep(span))
    }
}
