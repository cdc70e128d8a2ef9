//! Tasks and timers of one core.
//!
//! Owns the task queues of the executor that runs on this thread. Everything here is for that thread: futures need not
//! be `Send`. All queues have the default latency class and differ by shares only, because the library's
//! latency-sensitive queues lose wake-ups. Loops over batches must work in bounded slices with [`yield_if_needed`] in
//! between. They must not yield in a busy loop: a task that is always ready keeps the core from submitting I/O.

use std::cell::OnceCell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use glommio::{Latency, Shares, TaskQueueHandle};
use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::TASK_BUDGET_MAX;

use super::clock::Clock;

/// Shortest pause in which the executor submits and completes I/O.
const YIELD_PAUSE_MIN: Duration = Duration::from_micros(1);

/// Task queues of a core. The executor divides its time by shares when more than one has work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// The shard, its log and the mail of other cores. Every request waits for these.
    Shard,
    /// Client and peer connections.
    Connections,
    /// Checkpoints, scrubbing and reclaim, which have no deadline.
    Background,
}

impl Queue {
    const ALL: [Queue; 3] = [Queue::Shard, Queue::Connections, Queue::Background];

    /// Returns the weight of the queue when several queues have work.
    const fn shares(self) -> usize {
        match self {
            Queue::Shard => 1_000,
            Queue::Connections => 800,
            Queue::Background => 100,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Queue::Shard => "shard",
            Queue::Connections => "connections",
            Queue::Background => "background",
        }
    }
}

thread_local! {
    /// The handles of this thread's executor, in the order of `Queue::ALL`.
    static QUEUES: OnceCell<[TaskQueueHandle; Queue::ALL.len()]> = const { OnceCell::new() };
}

/// A running task. Dropping it cancels the future at its next suspension; see [`Task::detach`].
#[must_use = "dropping a task cancels it"]
pub struct Task<T>(glommio::Task<T>);

impl<T> Task<T> {
    /// Lets the task run to its end on its own.
    pub fn detach(self) {
        drop(self.0.detach());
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

/// Starts `future` on this core, in `queue`. It may run at once, before this returns.
pub fn spawn_local<T: 'static>(queue: Queue, future: impl Future<Output = T> + 'static) -> Task<T> {
    let handle = QUEUES.with(|queues| queues.get_or_init(create_queues)[queue as usize]);
    Task(
        glommio::spawn_local_into(future, handle)
            .expect("the queues live as long as the executor of this thread"),
    )
}

#[expect(
    clippy::disallowed_methods,
    reason = "the one place, with the default latency only"
)]
fn create_queues() -> [TaskQueueHandle; Queue::ALL.len()] {
    Queue::ALL.map(|queue| {
        glommio::executor().create_task_queue(
            Shares::Static(queue.shares()),
            Latency::NotImportant,
            queue.name(),
        )
    })
}

/// Completes after `span`.
pub async fn sleep(span: Duration) {
    glommio::timer::Timer::new(span).await;
}

/// Lets other tasks of this core run when this one has used up its slice; otherwise returns at once.
pub async fn yield_if_needed() {
    glommio::yield_if_needed().await;
}

/// Lets the other tasks of this core run and its I/O proceed. [`yield_if_needed`] would hold up I/O for a tenth of a
/// second while no other task has work.
pub async fn yield_to_io() {
    let mut pause = YIELD_PAUSE_MIN;
    let mut has_waited = false;
    while !has_waited {
        let mut timer = glommio::timer::Timer::new(pause);
        poll_fn(|cx| {
            let polled = Pin::new(&mut timer).poll(cx);
            has_waited |= polled.is_pending();
            polled.map(drop)
        })
        .await;
        // The timer had fired before its first poll, so this task has not waited yet.
        pause *= 2;
    }
}

/// Limit of the time that a task works without waiting. Other cores may fill its queue faster than it works, so that
/// the other tasks of its core would never run.
#[derive(Debug)]
pub struct TaskBudget {
    clock: Clock,
    /// Start of the time in which the task never had to wait.
    began: Option<Instant>,
}

impl TaskBudget {
    /// Returns a full budget for one task.
    #[must_use]
    pub fn new(clock: Clock) -> TaskBudget {
        TaskBudget { clock, began: None }
    }

    /// Waits until `poll` is ready. After [`TASK_BUDGET_MAX`] without a wait, the other tasks of the core run first.
    pub async fn wait<T>(&mut self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
        if let Some(began) = self.began
            && self.clock.now().since(began) >= TASK_BUDGET_MAX
        {
            yield_to_io().await;
            self.began = None;
        }
        let mut has_waited = false;
        let ready = poll_fn(|cx| {
            let polled = poll(cx);
            has_waited |= polled.is_pending();
            polled
        })
        .await;
        if has_waited {
            self.began = None;
        } else if self.began.is_none() {
            self.began = Some(self.clock.now());
        }
        ready
    }
}

/// The time given to [`timeout`] ran out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out after {0:?}")]
pub struct Elapsed(pub Duration);

/// Runs `future` for at most `span`, then drops it. Never for I/O on the log: dropping a file
/// operation leaves its outcome unknown.
pub async fn timeout<T>(span: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    let mut future = std::pin::pin!(future);
    let mut timer = glommio::timer::Timer::new(span);
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut timer).poll(cx).map(|_| Err(Elapsed(span)))
    })
    .await
}

/// Runs `future` to its end on a new executor of the calling thread, which is not pinned and has no
/// guard rails: for tools, benchmarks and tests. Servers use [`super::placement`].
///
/// # Errors
/// The kernel refuses a ring, see [`super::preflight`].
pub fn run<T>(future: impl Future<Output = T>) -> Result<T, ExecutorError> {
    let executor = glommio::LocalExecutorBuilder::new(glommio::Placement::Unbound)
        .io_memory(IO_MEMORY_BYTES)
        .make()
        .map_err(|error| ExecutorError(error.to_string()))?;
    Ok(executor.run(future))
}

/// Registered I/O memory of an executor. The default of the library, 10 MiB, would be locked three times.
pub(super) const IO_MEMORY_BYTES: usize = 256 << 10;

/// An executor could not be built.
#[derive(Debug, thiserror::Error)]
#[error("cannot create an io_uring executor: {0}")]
pub struct ExecutorError(pub(super) String);

/// A sleep that its owner polls by hand.
pub(crate) type Timer = Pin<Box<dyn Future<Output = ()>>>;

/// Returns whether the timer has fired, and removes it then.
pub(crate) fn poll_timer(timer: &mut Option<Timer>, cx: &mut Context<'_>) -> bool {
    timer
        .take_if(|timer| timer.as_mut().poll(cx).is_ready())
        .is_some()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    /// Goal: a task that never has to wait lets other tasks run, and their timers fire.
    #[test]
    fn budget_ends() {
        let looks = std::thread::spawn(|| {
            run(async {
                let done = Rc::new(Cell::new(false));
                let other = Rc::clone(&done);
                let task = spawn_local(Queue::Connections, async move {
                    sleep(Duration::from_millis(1)).await;
                    other.set(true);
                });
                let mut budget = TaskBudget::new(Clock::new());
                let mut looks = 0_u64;
                while !done.get() && looks < 100_000_000 {
                    budget.wait(|_| Poll::Ready(())).await;
                    looks += 1;
                }
                task.await;
                looks
            })
            .expect("a ring")
        });
        let looks = looks.join().expect("the executor's thread ends well");
        assert!(looks < 100_000_000);
    }

    /// Goal: a dropped task stops, a detached one goes on, and a timeout is an error.
    #[test]
    fn tasks_and_timers() {
        std::thread::spawn(|| {
            run(async {
                let count = Rc::new(Cell::new(0));
                let add_later = |amount: u32| {
                    let count = Rc::clone(&count);
                    async move {
                        sleep(Duration::from_millis(5)).await;
                        count.set(count.get() + amount);
                    }
                };
                drop(spawn_local(Queue::Connections, add_later(1)));
                spawn_local(Queue::Shard, add_later(10)).detach();
                let joined = spawn_local(Queue::Background, add_later(100));
                joined.await;
                sleep(Duration::from_millis(20)).await;
                assert_eq!(count.get(), 110);

                let never = std::future::pending::<()>();
                let span = Duration::from_millis(2);
                assert_eq!(timeout(span, never).await, Err(Elapsed(span)));
                assert_eq!(timeout(Duration::from_secs(60), async { 7 }).await, Ok(7));
            })
            .expect("a ring");
        })
        .join()
        .expect("the executor's thread ends well");
    }
}
