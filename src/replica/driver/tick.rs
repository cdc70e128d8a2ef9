//! Schedule of a shard's ticks.
//!
//! Wakes are the main cost of a member with little load. So a tick has no wake of its own if it can: it comes a little
//! early after a turn that runs anyway, such as for a message of the leader.

use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::TICK_MILLIS;
use kontiki_runtime::io::executor::{Sleep, poll_timer, sleep};

/// Time by which a tick may come early or late. Its timer is late by it, so that a wake at the exact interval comes first.
const SLACK: Duration = Duration::from_millis(5);
const INTERVAL: Duration = Duration::from_millis(TICK_MILLIS);
/// Interval while the shard is dormant. Tokens expire by it.
const DORMANT_INTERVAL: Duration = Duration::from_secs(1);

/// The first tick is due at once.
#[derive(Default)]
pub(super) struct Tick {
    last: Instant,
    /// `None` once it has fired.
    timer: Option<Sleep>,
    is_dormant: bool,
}

impl Tick {
    /// Returns whether the tick must not wait for another event any longer.
    pub(super) fn poll_overdue(&mut self, cx: &mut Context<'_>) -> bool {
        poll_timer(&mut self.timer, cx);
        self.timer.is_none()
    }

    /// Makes the tick overdue if its time is near.
    pub(super) fn bring_forward(&mut self, now: Instant) {
        self.timer
            .take_if(|_| now.since(self.last) >= INTERVAL - SLACK);
    }

    /// Returns whether the turn at `now` has a tick, and schedules the next one then.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        if self.timer.is_some() && now.since(self.last) < INTERVAL + SLACK {
            return false;
        }
        self.last = now;
        self.arm(now);
        true
    }

    /// Sets whether the shard is dormant after the turn at `now`.
    pub(super) fn set_dormant(&mut self, is_dormant: bool, now: Instant) {
        if std::mem::replace(&mut self.is_dormant, is_dormant) != is_dormant {
            self.arm(now);
        }
    }

    fn arm(&mut self, now: Instant) {
        let interval = match self.is_dormant {
            true => DORMANT_INTERVAL,
            false => INTERVAL + SLACK,
        };
        self.timer = Some(sleep((self.last + interval).since(now)));
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use kontiki_host::clock::Clock;
    use kontiki_runtime::io::executor::run;

    /// Goal: a tick follows a turn shortly before its time, and comes without any turn too. A shard that stops being
    /// dormant does not wait for the long interval.
    #[test]
    fn shares_wakes() {
        let test = async {
            let (mut tick, start) = (Tick::default(), Instant(1));
            assert!(tick.take(start));
            tick.bring_forward(start + INTERVAL / 2);
            assert!(!tick.take(start + INTERVAL / 2));
            let now = start + (INTERVAL - SLACK);
            assert!(!tick.take(now), "a request may wait for this turn");
            tick.bring_forward(now);
            assert!(tick.take(now));
            let deadline = |tick: &Tick| tick.timer.as_ref().expect("armed").deadline();
            let before = Clock::new().now();
            tick.set_dormant(true, now);
            assert!(deadline(&tick) >= before + DORMANT_INTERVAL);
            tick.set_dormant(false, now);
            assert!(deadline(&tick) <= Clock::new().now() + INTERVAL + SLACK);
            poll_fn(|cx| match tick.poll_overdue(cx) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
            assert!(tick.take(start + INTERVAL));
        };
        run(test).expect("an executor");
    }
}
