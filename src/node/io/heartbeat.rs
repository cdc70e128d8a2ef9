//! Heartbeat of a core: wakes the executor at intervals, because it may have lost a wake-up.
//!
//! Wakes are the main cost of a member with little load. So periodic work has no wake of its own if it can: the heartbeat and a
//! shard's [`Tick`] come a little early when a turn runs anyway, such as for a message of the leader.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{HEARTBEAT_BUSY, HEARTBEAT_IDLE, TICK_MILLIS};
use rustix::thread::gettid;

use super::clock::Clock;
use super::doorbell::Doorbell;
use super::executor::{Timer, poll_timer, sleep, timeout};
use super::stats::CoreStats;

/// Time by which periodic work may come early or late. Timers are late by it, so that a wake at the exact interval comes first.
const SLACK: Duration = Duration::from_millis(5);
const TICK: Duration = Duration::from_millis(TICK_MILLIS);
const _: () = assert!(HEARTBEAT_IDLE.as_millis() > TICK.as_millis() + SLACK.as_millis());

thread_local! {
    /// Ends the sleep of this core's heartbeat early.
    static DOORBELL: Doorbell = Doorbell::default();
    /// Earliest time of its next beat.
    static EARLIEST: Cell<Instant> = const { Cell::new(Instant(0)) };
}

/// Beats for as long as the core runs.
pub(super) async fn beat(stats: Arc<CoreStats>) {
    stats.set_thread(gettid());
    loop {
        stats.heartbeat();
        let (earliest, latest) = if stats.is_busy() {
            (HEARTBEAT_BUSY / 2, HEARTBEAT_BUSY)
        } else {
            (TICK - SLACK, HEARTBEAT_IDLE)
        };
        EARLIEST.set(Clock::new().now() + earliest);
        let rung = poll_fn(|cx| DOORBELL.with(|doorbell| doorbell.poll_rung(cx)));
        let _rung_or_due = timeout(latest, rung).await;
    }
}

/// Lets the heartbeat use the wake of the turn at `now`, if it is nearly due.
pub(crate) fn share_wake(now: Instant) {
    if EARLIEST.get() <= now {
        DOORBELL.with(Doorbell::ring);
    }
}

/// Schedule of a shard's ticks. The first one is due at once.
pub(crate) struct Tick {
    last: Instant,
    /// `None` once it has fired.
    timer: Option<Timer>,
}

impl Tick {
    pub(crate) fn new() -> Tick {
        Tick {
            last: Instant::default(),
            timer: None,
        }
    }

    /// Returns whether the tick must not wait for another event any longer.
    pub(crate) fn poll_overdue(&mut self, cx: &mut Context<'_>) -> bool {
        poll_timer(&mut self.timer, cx);
        self.timer.is_none()
    }

    /// Returns whether the turn at `now` has a tick, and schedules the next one then.
    pub(crate) fn take(&mut self, now: Instant) -> bool {
        if self.timer.is_some() && now.since(self.last) < TICK - SLACK {
            return false;
        }
        self.last = now;
        self.timer = Some(Box::pin(sleep(TICK + SLACK)));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;
    use crate::io::executor::{Queue, run, spawn_local, yield_to_io};

    /// Goal: a tick rides on a turn shortly before its time, and comes without any turn too. So does the core's heartbeat.
    #[test]
    fn shares_wakes() {
        let test = || async {
            let stats = Arc::new(CoreStats::default());
            let _beating = spawn_local(Queue::Shard, beat(Arc::clone(&stats)));
            yield_to_io().await;
            let (mut tick, start) = (Tick::new(), Instant(1));
            assert!(tick.take(start));
            assert!(!tick.take(start + TICK / 2));
            assert!(tick.take(start + (TICK - SLACK)));
            let beats = stats.heartbeats();
            share_wake(Clock::new().now() + HEARTBEAT_IDLE);
            yield_to_io().await;
            assert!(stats.heartbeats() > beats);
            poll_fn(|cx| match tick.poll_overdue(cx) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
            assert!(tick.take(start + TICK));
        };
        let thread = std::thread::spawn(move || run(test()).expect("a ring"));
        thread.join().expect("the test passes");
    }
}
