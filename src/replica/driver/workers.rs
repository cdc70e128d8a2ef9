//! Threads that run the jobs of all shards, and the choice of when a shard uses them.
//!
//! A job on a worker costs two wakes. So a core with time to spare keeps its jobs, and so does a member with one core.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};

use kontiki_engine::base::Instant;
use kontiki_engine::shard::workers::{WorkerJob, WorkerResult};
use kontiki_runtime::io::mailbox::Receiver;
use kontiki_runtime::io::pool::Pool;
use kontiki_runtime::io::stats::CoreStats;

/// Share of its time, in percent, from which a core with work sends jobs away.
const LOADED_PERCENT: u64 = 20;

static POOL: OnceLock<Pool> = OnceLock::new();

/// Jobs of one shard in flight.
pub(super) struct Workers {
    /// One less than the cores of the member.
    thread_count: usize,
    /// Mailboxes of the results, oldest first. The shard limits their number.
    running: VecDeque<Receiver<WorkerResult>>,
    /// Time of the last look at the core's load, and its idle time until then.
    measured: (Instant, u64),
}

impl Workers {
    pub(super) fn new(core_count: usize) -> Workers {
        Workers {
            thread_count: core_count - 1,
            running: VecDeque::new(),
            measured: (Instant::default(), 0),
        }
    }

    pub(super) fn exist(&self) -> bool {
        self.thread_count > 0
    }

    /// Returns whether jobs should go to workers, by the load of the core since the last call.
    pub(super) fn are_needed(&mut self, stats: &CoreStats, now: Instant) -> bool {
        let idle_nanos = stats.idle_nanos(now);
        let (then, before) = std::mem::replace(&mut self.measured, (now, idle_nanos));
        let span_nanos = now.0 - then.0;
        let busy_nanos = span_nanos.saturating_sub(idle_nanos.saturating_sub(before));
        self.exist() && busy_nanos >= span_nanos / 100 * LOADED_PERCENT
    }

    pub(super) fn start(&mut self, job: WorkerJob) {
        let pool = POOL.get_or_init(|| Pool::yielding("workers", self.thread_count));
        self.running.push_back(pool.spawn(move || job.run()));
    }

    #[inline]
    pub(super) fn has_jobs(&self) -> bool {
        !self.running.is_empty()
    }

    /// Returns the result of the oldest job. `None` if no job is in flight.
    pub(super) fn poll_result(&mut self, cx: &mut Context<'_>) -> Poll<Option<WorkerResult>> {
        let Some(oldest) = self.running.front_mut() else {
            return Poll::Ready(None);
        };
        let result = ready!(oldest.poll_receive(cx)).expect("a panic ends the process");
        self.running.pop_front();
        Poll::Ready(Some(result))
    }
}
