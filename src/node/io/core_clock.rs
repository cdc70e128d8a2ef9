//! Time and timers for the tasks of a core, behind a trait so that tests can move them.

use std::pin::Pin;
use std::time::Duration;

use kontiki_engine::base::Instant;

/// Time, as the driver of this core has it.
pub trait Clock {
    /// The member's monotonic clock.
    fn now(&self) -> Instant;

    /// Wall time since the Unix epoch. Makes ids unpredictable; never decides an order.
    fn wall(&self) -> Duration;

    /// Completes once `span` has passed. Dropping it cancels the timer.
    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// The clock of the core this runs on.
pub struct CoreClock(pub super::clock::Clock);

impl Clock for CoreClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> Duration {
        super::clock::wall()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(super::executor::sleep(span))
    }
}
