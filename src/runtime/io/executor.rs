//! Tasks and timers of one core, the same on both back ends.
//!
//! Everything here is for the executor of the calling thread: futures need not be `Send`, and their wakers work on any
//! thread. A task that is always ready starves nothing, but one poll is never interrupted. So loops over batches must
//! work in bounded slices, with [`yield_if_needed`] in between.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future::yield_now;

use super::backend::Backend;
pub use super::reactor::{Sleep, sleep};
use super::scheduler::{self, Executor, Scheduler, Settings};

/// Polls for which a task stays heavy. A list has a few short polls between two pages.
const HEAVY_POLLS: u8 = 8;

thread_local! {
    /// Set once the present poll has done heavy work.
    static IS_HEAVY: Cell<bool> = const { Cell::new(false) };
}

/// Task queues of a core. The executor divides its time by shares when more than one has work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// The shard, its log and the mail of other cores. Every request waits for these.
    Shard,
    /// Client and peer connections.
    Connections,
    /// Tasks of clients while they do heavy work: see `spawn_for_clients`.
    Heavy,
    /// Timers of the scrub and of heap measurements. Checkpoints and reclaim run in the turns of their shard.
    Background,
}

impl Queue {
    pub(super) const ALL: [Queue; 4] = [
        Queue::Shard,
        Queue::Connections,
        Queue::Heavy,
        Queue::Background,
    ];

    /// Returns the weight of the queue when several queues have work.
    pub(super) const fn shares(self) -> usize {
        match self {
            Queue::Shard => 1_000,
            Queue::Connections => 800,
            Queue::Heavy => 200,
            Queue::Background => 100,
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Queue::Shard => "shard",
            Queue::Connections => "connections",
            Queue::Heavy => "heavy",
            Queue::Background => "background",
        }
    }
}

/// A running task. Dropping it cancels the future at its next suspension; see [`Task::detach`].
#[must_use = "dropping a task cancels it"]
pub struct Task<T>(async_task::Task<T>);

impl<T> Task<T> {
    /// Lets the task run to its end on its own.
    pub fn detach(self) {
        self.0.detach();
    }

    /// Cancels the task and waits until its future is dropped. Returns the output if the task had finished.
    pub async fn cancel(self) -> Option<T> {
        self.0.cancel().await
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        Pin::new(&mut self.0).poll(cx)
    }
}

/// Starts `future` on this core, in `queue`.
pub fn spawn_local<T: 'static>(queue: Queue, future: impl Future<Output = T> + 'static) -> Task<T> {
    spawn(move || queue, future)
}

/// Starts a task in [`Queue::Connections`]. After [`note_heavy_work`], its next polls run in [`Queue::Heavy`]. So light
/// clients and peers do not wait behind all heavy clients.
pub fn spawn_for_clients(mut future: Pin<Box<dyn Future<Output = ()>>>) -> Task<()> {
    let heavy_polls = Arc::new(AtomicU8::new(0));
    let left = Arc::clone(&heavy_polls);
    let queue = move || match left.load(Ordering::Relaxed) {
        0 => Queue::Connections,
        _ => Queue::Heavy,
    };
    let poll = move |cx: &mut Context<'_>| {
        IS_HEAVY.set(false);
        let polled = future.as_mut().poll(cx);
        let left = match IS_HEAVY.get() {
            true => HEAVY_POLLS,
            false => heavy_polls.load(Ordering::Relaxed).saturating_sub(1),
        };
        heavy_polls.store(left, Ordering::Relaxed);
        polled
    };
    spawn(queue, poll_fn(poll))
}

/// Marks the calling task as heavy, if it is from [`spawn_for_clients`].
pub fn note_heavy_work() {
    IS_HEAVY.set(true);
}

/// Starts a task whose queue is chosen at each wake.
fn spawn<T: 'static>(
    queue: impl Fn() -> Queue + Send + Sync + 'static,
    future: impl Future<Output = T> + 'static,
) -> Task<T> {
    let remote = Arc::clone(&scheduler().remote);
    let (runnable, task) =
        async_task::spawn_local(future, move |task| remote.schedule(queue(), task));
    runnable.schedule();
    Task(task)
}

fn scheduler() -> Rc<Scheduler> {
    scheduler::current().expect("an executor runs here")
}

/// Lets other tasks and the I/O of this core proceed if they have waited for a whole slice; otherwise returns at once.
pub async fn yield_if_needed() {
    if scheduler().is_slice_over() {
        yield_now().await;
    }
}

/// Polls the first `count` ready tasks of a queue inside the calling task, which must hold no borrow that they need.
pub fn run_first(queue: Queue, count: usize) {
    super::ordering::excluding(|| scheduler().run_first(queue, count));
}

/// Lets the other tasks of this core run and its I/O proceed.
pub async fn yield_to_io() {
    sleep(Duration::ZERO).await;
}

/// The time given to [`timeout`] ran out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out after {0:?}")]
pub struct Elapsed(pub Duration);

/// Runs `future` for at most `span`, then drops it.
pub async fn timeout<T>(span: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    let mut future = pin!(future);
    let mut timer = sleep(span);
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut timer).poll(cx).map(|()| Err(Elapsed(span)))
    })
    .await
}

/// Returns whether a timer that its owner polls by hand has fired, and removes it then.
pub fn poll_timer(timer: &mut Option<Sleep>, cx: &mut Context<'_>) -> bool {
    timer
        .take_if(|timer| Pin::new(timer).poll(cx).is_ready())
        .is_some()
}

/// Runs `future` to its end on a new executor of the calling thread, which is not pinned and has no watchdog: for
/// tools, benchmarks and tests. Servers use [`super::placement`].
///
/// # Errors
/// The kernel refuses a descriptor.
pub fn run<T>(future: impl Future<Output = T>) -> Result<T, ExecutorError> {
    run_on(Backend::current(), future)
}

/// Does the same as [`run`] on a given back end.
///
/// # Errors
/// As for [`run`].
pub fn run_on<T>(backend: Backend, future: impl Future<Output = T>) -> Result<T, ExecutorError> {
    let executor = Executor::start(Settings {
        backend,
        stats: Arc::default(),
    });
    Ok(executor?.run(future))
}

/// An executor could not be built.
#[derive(Debug, thiserror::Error)]
#[error("cannot create an executor: {0}")]
pub struct ExecutorError(#[from] io::Error);

/// Runs a test on each back end that this machine has.
pub fn on_each_backend(test: impl AsyncFn()) {
    for &backend in Backend::available() {
        run_on(backend, test()).expect("an executor");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: tasks that are always ready, in any queue, hold up neither timers, nor other queues, nor other threads.
    #[test]
    fn nothing_starves() {
        on_each_backend(async || {
            let _busy = Queue::ALL.map(|queue| {
                spawn_local(queue, async {
                    loop {
                        yield_now().await;
                    }
                })
            });
            let _sliced = spawn_local(Queue::Shard, async {
                loop {
                    yield_if_needed().await;
                }
            });
            for queue in Queue::ALL {
                spawn_local(queue, sleep(Duration::from_millis(1))).await;
                let other_thread = crate::io::background::run_background("test", || 7);
                assert_eq!(spawn_local(queue, other_thread).await.ok(), Some(7));
            }
        });
    }

    /// Goal: a light client does not wait for a turn of each heavy client, even if it was heavy before.
    #[test]
    fn light_clients_pass_heavy_ones() {
        const HEAVY_COUNT: u32 = 100;
        on_each_backend(async || {
            let turns = Rc::new(Cell::new(0));
            let heavy = async |turns: Rc<Cell<u32>>| loop {
                note_heavy_work();
                turns.update(|count| count + 1);
                yield_now().await;
            };
            let start = |_| spawn_for_clients(Box::pin(heavy(Rc::clone(&turns))));
            let _heavy = Vec::from_iter((0..HEAVY_COUNT).map(start));
            let light = async move {
                note_heavy_work();
                let mut waits = Vec::new();
                for _ in 0..200 {
                    let before = turns.get();
                    yield_now().await;
                    waits.push(turns.get() - before);
                }
                assert_eq!(waits[1], HEAVY_COUNT);
                waits.sort_unstable();
                assert!(waits[100] < HEAVY_COUNT / 10, "{waits:?}");
            };
            spawn_for_clients(Box::pin(light)).await;
        });
    }

    /// Goal: a dropped task stops, a detached one goes on, and a timeout is an error.
    #[test]
    fn tasks_and_timers() {
        on_each_backend(async || {
            let count = Rc::new(Cell::new(0));
            let add_later = |amount: u32| {
                let (count, later) = (Rc::clone(&count), sleep(Duration::from_millis(5)));
                async move {
                    later.await;
                    count.set(count.get() + amount);
                }
            };
            drop(spawn_local(Queue::Connections, add_later(1)));
            spawn_local(Queue::Shard, add_later(10)).detach();
            spawn_local(Queue::Shard, add_later(100)).await;
            assert_eq!((count.get(), Rc::strong_count(&count)), (110, 1));

            let never = std::future::pending::<()>();
            let span = Duration::from_millis(2);
            assert_eq!(timeout(span, never).await, Err(Elapsed(span)));
            assert_eq!(timeout(Duration::from_secs(60), async { 7 }).await, Ok(7));
        });
    }

    /// Goal: glommio runs the tasks in its queues, and never enters its reactor in between. It adds to its total run
    /// time only on the way there. This depends on glommio's version.
    #[test]
    fn glommio_never_waits() {
        if !Backend::available().contains(&Backend::IoUring) {
            return;
        }
        let test = async {
            for queue in Queue::ALL {
                let ran_in = spawn_local(queue, async {
                    sleep(Duration::from_millis(110)).await;
                    glommio::executor().current_task_queue().index()
                });
                assert_eq!(ran_in.await, queue as usize + 1);
            }
            let stats = glommio::executor().executor_stats();
            assert!(stats.scheduler_runs() > 0);
            assert_eq!(stats.total_runtime(), Duration::ZERO);
        };
        run_on(Backend::IoUring, test).expect("an executor");
    }
}
