//! Background threads for slow work, such as filling a segment.
//!
//! A thread inherits the CPU of the thread that starts it. Started by a pinned core, it would share the core's CPU and
//! delay its turns by milliseconds. So every background thread starts here: it may run on the CPUs that placement has
//! chosen. Most avoid that of the core that starts them, if there is another.

use std::io;
use std::sync::OnceLock;
use std::thread::{Builder, JoinHandle};

use crossbeam::channel::{Receiver, Sender, bounded};
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use super::mailbox::mailbox;

/// The CPUs of this process before any thread was pinned.
static ALLOWED: OnceLock<CpuSet> = OnceLock::new();

/// Number of the CPUs of this process, or a container's quota if that is lower.
static CPU_COUNT: OnceLock<usize> = OnceLock::new();

/// The CPUs of background threads, once they are confined.
static CONFINED: OnceLock<CpuSet> = OnceLock::new();

/// Stores the CPUs of the calling thread as those of the process. Must be called before the first core is pinned.
pub fn remember_cpus() {
    if let Ok(allowed) = sched_getaffinity(None) {
        ALLOWED.get_or_init(|| allowed);
    }
    cpu_count();
}

/// Confines all present threads and all later background threads to `cpus`. Must be called before the first core starts.
pub fn confine(cpus: &[usize]) {
    let mut set = CpuSet::new();
    for &cpu in cpus {
        set.set(cpu);
    }
    if let Err(error) = sched_setaffinity(None, &set) {
        return tracing::warn!(?cpus, %error, "cannot set the CPUs of background threads; they run on any");
    }
    CONFINED.get_or_init(|| set);
    // The threads of logging and of the allocator are running already.
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten();
    let threads: Vec<Pid> = tasks
        .filter_map(|task| Pid::from_raw(task.ok()?.file_name().to_str()?.parse().ok()?))
        .collect();
    // If /proc belongs to another PID namespace, its numbers mean other processes here.
    if threads.contains(&rustix::thread::gettid()) {
        for thread in threads {
            // Ignore errors: the thread has exited.
            let _set = sched_setaffinity(Some(thread), &set);
        }
    }
}

/// Returns the number of CPUs that this process can keep busy. The first call caches the count, so it must come from a
/// thread that is not pinned or confined.
pub(crate) fn cpu_count() -> usize {
    *CPU_COUNT.get_or_init(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Starts a thread that is not pinned and avoids the CPU of the core that starts it.
///
/// # Errors
/// The kernel refuses the thread.
pub fn spawn_background(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn(name, OwnCpu::Avoided, work)
}

/// Whether a thread may run on the CPU of the core that starts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnCpu {
    Avoided,
    Shared,
}

pub(super) fn spawn(
    name: &str,
    own_cpu: OwnCpu,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let allowed = CONFINED.get().or_else(|| ALLOWED.get());
    let cpus = allowed.map(|allowed| match sched_getaffinity(None) {
        Ok(own) if own.count() == 1 && own_cpu == OwnCpu::Avoided => background_cpus(allowed, &own),
        _ => *allowed,
    });
    Builder::new().name(name.into()).spawn(move || {
        if let Some(cpus) = cpus {
            // If the kernel refuses, the thread delays the turns of the core. It works all the same.
            let _set = sched_setaffinity(None, &cpus);
        }
        work();
    })
}

/// Runs blocking work on a thread as of [`spawn_background`], and returns its result to the core that waits.
///
/// # Errors
/// The kernel refuses the thread.
pub async fn run_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, mut receiver) = mailbox(1);
    spawn_background(name, move || {
        // An empty mailbox takes one message. Without a receiver nobody waits any more.
        let _sent = sender.send(work());
    })?;
    let result = receiver.receive().await;
    Ok(result.expect("the thread reports before it ends"))
}

/// Background thread with a bounded queue of requests. Dropping it ends the thread after the queued requests.
#[derive(Debug)]
pub struct RequestThread<R> {
    name: &'static str,
    requests: Option<Sender<R>>,
    thread: Option<JoinHandle<()>>,
}

/// A request was not queued for the thread with this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the {0} thread has exited, or its queue is full")]
pub struct NotTaken(&'static str);

impl<R: Send + 'static> RequestThread<R> {
    pub fn start(
        name: &'static str,
        requests_max: usize,
        serve: impl FnOnce(&Receiver<R>) + Send + 'static,
    ) -> io::Result<RequestThread<R>> {
        let (requests, received) = bounded(requests_max);
        Ok(RequestThread {
            name,
            requests: Some(requests),
            thread: Some(spawn_background(name, move || serve(&received))?),
        })
    }

    pub fn request(&self, request: R) -> Result<(), NotTaken> {
        let requests = self.requests.as_ref().expect("open until dropped");
        requests.try_send(request).map_err(|_| NotTaken(self.name))
    }

    /// Queues a request, unless it would take the last place in the queue.
    pub fn request_leaving_room(&self, request: R) -> Result<(), NotTaken> {
        let requests = self.requests.as_ref().expect("open until dropped");
        if Some(requests.len() + 1) >= requests.capacity() {
            return Err(NotTaken(self.name));
        }
        self.request(request)
    }
}

impl<R> Drop for RequestThread<R> {
    fn drop(&mut self) {
        // The thread ends when its sender is dropped.
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

/// Returns the CPUs of `allowed` without those of `own`, or all of them if none is left.
fn background_cpus(allowed: &CpuSet, own: &CpuSet) -> CpuSet {
    let mut others = *allowed;
    for cpu in (0..CpuSet::MAX_CPU).filter(|&cpu| own.is_set(cpu)) {
        others.unset(cpu);
    }
    if others.count() == 0 {
        *allowed
    } else {
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a thread that a pinned one starts may run on all CPUs of the process but that of its starter.
    #[test]
    fn not_pinned() {
        remember_cpus();
        let process = *ALLOWED.get().expect("remembered");
        std::thread::spawn(move || {
            let first = (0..CpuSet::MAX_CPU)
                .find(|&cpu| process.is_set(cpu))
                .expect("a process has a CPU");
            let mut pinned = CpuSet::new();
            pinned.set(first);
            sched_setaffinity(None, &pinned).expect("a subset is allowed");
            let beside = spawn_background("beside", move || {
                let found = sched_getaffinity(None).expect("readable");
                let mut expected = process;
                if process.count() > 1 {
                    expected.unset(first);
                }
                assert!(found == expected, "{found:?}");
            });
            beside
                .expect("a thread")
                .join()
                .expect("it has the other CPUs");
        })
        .join()
        .expect("the pinned thread ends well");
    }

    /// Goal: with no other CPU left, a background thread may use all CPUs of the process.
    #[test]
    fn nothing_to_leave() {
        let mut both = CpuSet::new();
        both.set(0);
        both.set(3);
        assert!(background_cpus(&both, &both) == both);
        let mut one = CpuSet::new();
        one.set(3);
        assert!(background_cpus(&one, &one) == one);
    }
}
