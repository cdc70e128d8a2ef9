//! Pools of background threads, for work that needs milliseconds of CPU: hashes of passwords, handshakes, JSON.
//!
//! Each kind of work has a pool of its own, so that a flood of one kind does not delay the others. The threads start with
//! the first job, and by default yield the CPU to the cores.

use std::sync::{Arc, OnceLock};

use crossbeam::channel::{Sender, TrySendError, bounded};
use kontiki_engine::base::limits::{POOL_JOBS_MAX, POOL_THREADS_MAX};

use super::background::{cpu_count, spawn_background};
use super::mailbox::{Receiver, mailbox};

/// Beside a busy core, a thread with this niceness gets a quarter of the CPU.
const NICENESS: i32 = 5;

type Job = Box<dyn FnOnce() + Send>;

/// Threads with one queue, shared by all cores.
#[derive(Debug)]
pub struct Pool {
    name: &'static str,
    niceness: i32,
    jobs: OnceLock<Sender<Job>>,
}

/// The queue of a pool is full, or the kernel has refused its threads.
#[derive(Debug, thiserror::Error)]
#[error("the queue of the background threads is full")]
pub struct PoolBusy;

impl Pool {
    #[must_use]
    pub const fn new(name: &'static str) -> Pool {
        Pool::with_niceness(name, NICENESS)
    }

    pub(crate) const fn with_niceness(name: &'static str, niceness: i32) -> Pool {
        Pool {
            name,
            niceness,
            jobs: OnceLock::new(),
        }
    }

    pub(crate) fn thread_count() -> usize {
        (cpu_count() / 2).clamp(1, POOL_THREADS_MAX)
    }

    /// Runs `work` on a thread of the pool. If the future is dropped before the work begins, the work is freed at once.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolBusy> {
        let (sender, mut receiver) = mailbox(1);
        let work = Arc::new(crossbeam::atomic::AtomicCell::new(Some(Box::new(work))));
        let wanted = Arc::downgrade(&work);
        let job = move || {
            if let Some(work) = wanted.upgrade().and_then(|work| work.take()) {
                // Ignore errors: the caller has gone meanwhile.
                let _sent = sender.send(work());
            }
        };
        self.submit(job).map_err(|_| PoolBusy)?;
        receiver.receive().await.ok_or(PoolBusy)
    }

    /// Starts `work` on one of the threads, or runs it here if too many jobs wait. Returns the mailbox of its result.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Receiver<T> {
        let (sender, receiver) = mailbox(1);
        if let Err(job) = self.submit(move || drop(sender.send(work()))) {
            job();
        }
        receiver
    }

    /// Frees a large value on one of the threads, or here if too many jobs wait.
    pub fn free(&self, value: impl Send + 'static) {
        let _rejected = self.submit(move || drop(value));
    }

    /// Queues a job. Returns it if too many wait.
    fn submit(&self, job: impl FnOnce() + Send + 'static) -> Result<(), Job> {
        let jobs = self.jobs.get_or_init(|| self.start());
        jobs.try_send(Box::new(job))
            .map_err(TrySendError::into_inner)
    }

    fn start(&self) -> Sender<Job> {
        let (sender, jobs) = bounded::<Job>(POOL_JOBS_MAX);
        for _ in 0..Pool::thread_count() {
            let (jobs, niceness) = (jobs.clone(), self.niceness);
            let started = spawn_background(self.name, move || {
                // Linux applies it to this thread alone. Without it the pool works all the same.
                let _set = rustix::process::nice(niceness);
                jobs.into_iter().for_each(|job| job());
            });
            if let Err(error) = started {
                tracing::error!(
                    "cannot start a thread for {}: {error}; raise the process limit (TasksMax, ulimit -u) and restart",
                    self.name
                );
            }
        }
        sender
    }
}
