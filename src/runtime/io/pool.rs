//! Pools of background threads, for work that needs milliseconds of CPU: hashes of passwords, handshakes, JSON.
//!
//! Each kind of work has a pool of its own, so that a flood of one kind does not delay the others. The threads start with
//! the first job. By default there is one for each CPU, with the priority of the cores: a lower share would let logins
//! and handshakes time out beside other busy processes.

use std::sync::{Arc, OnceLock};

use crossbeam::channel::{Sender, TrySendError, bounded};

use super::background::{OwnCpu, cpu_count, spawn};
use super::mailbox::{Receiver, mailbox};
use crate::limits::POOL_JOBS_MAX;

/// Threads of one pool.
const POOL_THREADS_MAX: usize = 8;

/// Gives a thread half the weight of a core. With much less, other busy processes would starve it.
const YIELDING_NICENESS: i32 = 3;

type Job = Box<dyn FnOnce() + Send>;

/// Threads with one queue, shared by all cores.
#[derive(Debug)]
pub struct Pool {
    name: &'static str,
    own_cpu: OwnCpu,
    threads_max: usize,
    /// Increase of the threads' nice value.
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
        Pool::with_own_cpu(name, OwnCpu::Shared)
    }

    pub const fn with_own_cpu(name: &'static str, own_cpu: OwnCpu) -> Pool {
        Pool {
            name,
            own_cpu,
            threads_max: POOL_THREADS_MAX,
            niceness: 0,
            jobs: OnceLock::new(),
        }
    }

    /// Returns a pool for work that no client waits for. Its threads yield to the cores.
    pub fn yielding(name: &'static str, threads_max: usize) -> Pool {
        Pool {
            threads_max,
            niceness: YIELDING_NICENESS,
            ..Pool::with_own_cpu(name, OwnCpu::Avoided)
        }
    }

    pub fn thread_count() -> usize {
        cpu_count().min(POOL_THREADS_MAX)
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
    pub fn spawn<T: Send + 'static>(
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
        for _ in 0..Pool::thread_count().min(self.threads_max) {
            let (jobs, niceness) = (jobs.clone(), self.niceness);
            let started = spawn(self.name, self.own_cpu, move || {
                // If the kernel refuses, the thread keeps the priority of the cores.
                let _lowered = rustix::process::nice(niceness);
                jobs.iter().for_each(|job| job())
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::process::getpriority_process;
    use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

    use super::*;
    use crate::io::background::remember_cpus;

    /// Goal: a pool that a pinned core starts runs a job for each CPU at once, on all CPUs and at normal priority.
    #[test]
    fn uses_all_cpus_at_normal_priority() {
        static POOL: Pool = Pool::new("test");
        remember_cpus();
        let share = || (getpriority_process(None), sched_getaffinity(None));
        let (expected, count) = (share(), cpu_count().min(POOL_THREADS_MAX));
        let ((report, reports), (_release, released)) = (bounded(count), bounded::<()>(0));
        std::thread::spawn(move || {
            let mut own = CpuSet::new();
            own.set(sched_getcpu());
            sched_setaffinity(None, &own).expect("pinned");
            for _ in 0..count {
                let (report, released) = (report.clone(), released.clone());
                // Each job occupies its thread until the test ends.
                POOL.spawn(move || report.send(share()).is_ok() && released.recv().is_ok());
            }
        });
        for _ in 0..count {
            assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(expected));
        }
    }
}
