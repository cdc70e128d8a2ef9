//! CPU time of the work that no further core can take over: the turns of a shard, and its peer connections.
//!
//! A reading of the thread's CPU time is a system call, so only a sample of the polls is measured.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use kontiki_host::clock::thread_cpu_time;

use super::scheduler;

/// One poll in this many is measured. It is a prime, so that the sample follows no cycle of tasks.
const SAMPLE_INTERVAL: u32 = 23;

thread_local! {
    static POLL_COUNT: Cell<u32> = const { Cell::new(0) };
    /// During a measured poll, the time of the other tasks that have run inside it.
    static EXCLUDED: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Runs a task, and adds its CPU time to the [ordering time](super::stats::Reading::ordering) of the core.
pub async fn ordering<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|cx| {
        POLL_COUNT.set((POLL_COUNT.get() + 1) % SAMPLE_INTERVAL);
        if POLL_COUNT.get() != 0 {
            return future.as_mut().poll(cx);
        }
        EXCLUDED.set(Some(Duration::ZERO));
        let began = thread_cpu_time();
        let polled = future.as_mut().poll(cx);
        let own = thread_cpu_time() - began - EXCLUDED.take().unwrap_or_default();
        if let Some(core) = scheduler::current() {
            core.stats.add_ordering(own * SAMPLE_INTERVAL);
        }
        polled
    })
    .await
}

/// Runs other tasks inside a poll, and leaves their time out of that poll's measurement.
pub(super) fn excluding(tasks: impl FnOnce()) {
    let Some(before) = EXCLUDED.take() else {
        return tasks();
    };
    let began = thread_cpu_time();
    tasks();
    EXCLUDED.set(Some(before + (thread_cpu_time() - began)));
}
