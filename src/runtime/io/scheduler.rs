//! The loop of one core: runs the ready tasks, and waits in the reactor when there are none.
//!
//! With io_uring, glommio divides the core's time among the task queues: each has a worker in a glommio queue, which
//! polls its ready tasks. glommio's own reactor costs nine system calls for each wake and can lose one, so it must never
//! be entered. glommio enters it only when none of its tasks is runnable, or when its preemption timer fires. So the
//! loop here is runnable whenever no worker is, and the timer is set to decades. With epoll, the loop divides the time
//! itself, by the same shares.
//!
//! ```text
//! other thread:  push task, fence, asleep? -> write eventfd       core:  set asleep, fence, no task? -> wait
//! ```

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Once, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use async_task::Runnable;
use crossbeam::queue::SegQueue;
use glommio::{Latency, LocalExecutorBuilder, Placement, Shares};
use kontiki_engine::base::Instant;
use kontiki_host::clock::Clock;
use rustix::event::{EventfdFlags, eventfd};

use super::backend::Backend;
use super::executor::Queue;
use super::pauses::{CoreThread, Pauses};
use super::reactor::{self, batch::Sending};
use super::stalls;
use super::stats::CoreStats;
use crate::limits::BATCH_SOCKETS_MIN;

/// Interval of glommio's preemption timer.
const NEVER: Duration = Duration::from_secs(1 << 30);
/// Registered I/O memory of a glommio executor, which is never used. The default would lock 10 MiB three times.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// Time for which a core runs ready tasks before it polls for I/O again.
const SLICE_TIME_MAX: Duration = Duration::from_micros(500);

thread_local! {
    static CURRENT: RefCell<Option<Rc<Scheduler>>> = const { RefCell::new(None) };
}

/// Settings of an executor.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) backend: Backend,
    pub(super) stats: Arc<CoreStats>,
}

/// The part of a core that other threads see. As a waker, it wakes the future of [`Executor::run`].
pub(super) struct Remote {
    /// Tasks that other threads have woken. Each task is in it at most once.
    woken: SegQueue<(Queue, Runnable)>,
    is_main_woken: AtomicBool,
    is_asleep: AtomicBool,
    bell: OwnedFd,
}

impl Remote {
    /// Makes a task of this core ready. Works on any thread.
    pub(super) fn schedule(self: &Arc<Remote>, queue: Queue, task: Runnable) {
        match current().filter(|own| Arc::ptr_eq(&own.remote, self)) {
            Some(own) => own.push(queue, task),
            // After the end of the core, the task stays here for ever: it must not be dropped on another thread.
            None => {
                self.woken.push((queue, task));
                self.ring();
            }
        }
    }

    fn ring(&self) {
        // Either this sees `is_asleep`, or the core's last look sees the wake.
        fence(Ordering::SeqCst);
        if self.is_asleep.load(Ordering::Relaxed) && self.is_asleep.swap(false, Ordering::Relaxed) {
            rustix::io::write(&self.bell, &1_u64.to_ne_bytes()).expect("fewer than 2^64 wakes");
        }
    }

    fn has_wakes(&self) -> bool {
        !self.woken.is_empty() || self.is_main_woken.load(Ordering::Relaxed)
    }
}

impl Wake for Remote {
    fn wake(self: Arc<Self>) {
        self.is_main_woken.store(true, Ordering::Release);
        self.ring();
    }
}

/// Returns the scheduler of this thread.
pub(super) fn current() -> Option<Rc<Scheduler>> {
    CURRENT.try_with(|own| own.borrow().clone()).ok().flatten()
}

/// Ready tasks of one core.
pub(super) struct Scheduler {
    pub(super) remote: Arc<Remote>,
    pub(super) stats: Arc<CoreStats>,
    clock: Clock,
    tasks: [RefCell<VecDeque<Runnable>>; Queue::ALL.len()],
    /// glommio's wakers of the workers that wait for a task.
    workers: [Cell<Option<Waker>>; Queue::ALL.len()],
    /// glommio's waker of the loop, while that waits for the workers.
    looper: Cell<Option<Waker>>,
    /// Time at which the core polls for I/O although tasks are ready.
    slice_end: Cell<Instant>,
}

/// Method by which the queues share the time of a slice.
enum Sharing {
    /// The workers end when these are dropped.
    Glommio {
        _workers: [glommio::Task<()>; Queue::ALL.len()],
    },
    /// Time that each queue has had, in nanoseconds per share, beyond that of the last queue that ran.
    Plain { used: [u64; Queue::ALL.len()] },
}

impl Scheduler {
    pub(super) fn is_slice_over(&self) -> bool {
        self.slice_end.get() <= self.clock.now()
    }

    fn push(&self, queue: Queue, task: Runnable) {
        let queue = queue as usize;
        self.tasks[queue].borrow_mut().push_back(task);
        self.workers[queue].take().into_iter().for_each(Waker::wake);
    }

    fn has_tasks(&self, queue: Queue) -> bool {
        !self.tasks[queue as usize].borrow().is_empty()
    }

    fn is_idle(&self) -> bool {
        !Queue::ALL.into_iter().any(|queue| self.has_tasks(queue))
    }

    /// Runs a queue until it is empty or the slice is over, and at least one task. Returns whether the loop is to go on.
    fn run_queue(&self, queue: Queue) -> bool {
        let next = || self.tasks[queue as usize].borrow_mut().pop_front();
        let has_many = queue == Queue::Connections
            && self.tasks[queue as usize].borrow().len() >= BATCH_SOCKETS_MIN;
        let mut sending = has_many.then(Sending::begin).flatten();
        while let Some(task) = next() {
            task.run();
            if let Some(sending) = &mut sending {
                sending.count_poll();
            }
            if self.is_idle() || self.is_slice_over() {
                return true;
            }
            if queue == Queue::Heavy && self.has_tasks(Queue::Connections) {
                // The shares decide again after each heavy task.
                break;
            }
        }
        self.is_idle()
    }

    /// Polls the first `count` ready tasks of a queue.
    pub(super) fn run_first(&self, queue: Queue, count: usize) {
        let next = || self.tasks[queue as usize].borrow_mut().pop_front();
        for task in std::iter::from_fn(next).take(count) {
            task.run();
        }
    }

    /// Runs tasks until none is ready or the slice is over.
    async fn run_slice(&self, sharing: &mut Sharing) {
        match sharing {
            _ if self.is_idle() => {}
            Sharing::Glommio { .. } => park(&self.looper).await,
            Sharing::Plain { used } => loop {
                let ready = Queue::ALL
                    .into_iter()
                    .filter(|&queue| self.has_tasks(queue));
                let least = ready.min_by_key(|&queue| used[queue as usize]);
                let (queue, began) = (least.expect("a task is ready"), self.clock.now());
                let is_done = self.run_queue(queue);
                // An empty queue saves up no time.
                *used = used.map(|other| other.saturating_sub(used[queue as usize]));
                used[queue as usize] =
                    self.clock.now().0.saturating_sub(began.0) / queue.shares() as u64;
                if is_done {
                    break;
                }
            },
        }
    }

    /// Polls the tasks of a queue whenever glommio gives it the core.
    async fn work(self: Rc<Self>, queue: Queue) {
        loop {
            if self.run_queue(queue) {
                self.looper.take().into_iter().for_each(Waker::wake);
            }
            if self.has_tasks(queue) {
                glommio::executor().yield_task_queue_now().await;
            } else {
                park(&self.workers[queue as usize]).await;
            }
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one place, with the default latency only"
    )]
    fn start_workers(self: &Rc<Self>) -> Sharing {
        let _workers = Queue::ALL.map(|queue| {
            let shares = Shares::Static(queue.shares());
            let handle =
                glommio::executor().create_task_queue(shares, Latency::NotImportant, queue.name());
            let worker = glommio::spawn_local_into(Rc::clone(self).work(queue), handle);
            worker.expect("the queue was just made")
        });
        Sharing::Glommio { _workers }
    }
}

/// Waits until the waker that this leaves in `slot` is used.
async fn park(slot: &Cell<Option<Waker>>) {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        slot.set(Some(cx.waker().clone()));
        Poll::Pending
    })
    .await;
}

/// Makes glommio run its probe of io_uring, which it does once for the process. Returns the kernel's error number if the
/// probe gets no ring. glommio must not be used then.
///
/// glommio panics in that case, and a panic ends the process when its hook returns. So the probe has its own thread, which
/// the hook parks for ever. That blocks any later change of the hook.
pub(super) fn probe_glommio() -> Result<(), i32> {
    const THREAD: &str = "ring-probe";
    /// More entries than any kernel allows, so that no ring is created after the probe.
    const INVALID_DEPTH: usize = 1 << 16;
    static OUTCOME: OnceLock<Result<(), i32>> = OnceLock::new();
    static STARTED: Once = Once::new();
    let fail = |error: io::Error| OUTCOME.get_or_init(|| Err(error.raw_os_error().unwrap_or(0)));
    STARTED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let error = io::Error::last_os_error();
            if std::thread::current().name() != Some(THREAD) {
                return previous(info);
            }
            fail(error);
            loop {
                std::thread::park();
            }
        }));
        let probe = || {
            let builder = LocalExecutorBuilder::new(Placement::Unbound).io_memory(IO_MEMORY_BYTES);
            drop(builder.ring_depth(INVALID_DEPTH).make());
            OUTCOME.get_or_init(|| Ok(()));
        };
        if let Err(error) = std::thread::Builder::new().name(THREAD.into()).spawn(probe) {
            fail(error);
        }
    });
    *OUTCOME.wait()
}

/// Executor of the calling thread, before it runs.
pub(super) struct Executor {
    glommio: Option<glommio::LocalExecutor>,
    waiter: Waiter,
}

impl Executor {
    /// Makes the executor of this thread. The back ends are independent, so a core whose rings are refused, such as
    /// for the limit on locked memory, takes epoll.
    pub(super) fn start(mut settings: Settings) -> io::Result<Executor> {
        match Executor::new(settings.clone()) {
            Err(error) if settings.backend == Backend::IoUring => {
                tracing::warn!(%error, "a core cannot create its rings and uses epoll; raise LimitMEMLOCK");
                settings.backend = Backend::Epoll;
                Executor::new(settings)
            }
            result => result,
        }
    }

    fn new(settings: Settings) -> io::Result<Executor> {
        let remote = Arc::new(Remote {
            woken: SegQueue::new(),
            is_main_woken: AtomicBool::new(true),
            is_asleep: AtomicBool::new(false),
            bell: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        });
        let reactor =
            reactor::Installed::new(settings.backend, remote.bell.as_fd(), &settings.stats)?;
        let glommio = (settings.backend == Backend::IoUring).then(|| {
            // The thread is pinned already, if at all.
            LocalExecutorBuilder::new(Placement::Unbound)
                .io_memory(IO_MEMORY_BYTES)
                .preempt_timer(NEVER)
                .make()
                .map_err(|error| io::Error::other(error.to_string()))
        });
        let clock = Clock::new();
        let pauses = stalls::is_enabled().then(|| {
            let thread = CoreThread::new(Arc::clone(&settings.stats));
            Pauses::new(thread, reactor.cheap_timeout_min(), clock.now())
        });
        Ok(Executor {
            glommio: glommio.transpose()?,
            waiter: Waiter {
                reactor,
                remote,
                clock,
                pauses,
                settings,
            },
        })
    }

    /// Runs `future` to its end, and the tasks that it starts meanwhile.
    pub(super) fn run<T>(mut self, future: impl Future<Output = T>) -> T {
        let driving = self.waiter.drive(future);
        match &self.glommio {
            Some(glommio) => glommio.run(driving),
            None => futures_lite::future::block_on(driving),
        }
    }
}

/// The side of the loop that waits.
struct Waiter {
    reactor: reactor::Installed,
    remote: Arc<Remote>,
    clock: Clock,
    pauses: Option<Pauses<CoreThread>>,
    settings: Settings,
}

impl Waiter {
    async fn drive<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut woke = self.clock.now();
        let own = Rc::new(Scheduler {
            remote: Arc::clone(&self.remote),
            stats: Arc::clone(&self.settings.stats),
            clock: self.clock,
            tasks: Default::default(),
            workers: Default::default(),
            looper: Cell::new(None),
            slice_end: Cell::new(woke + SLICE_TIME_MAX),
        });
        let mut sharing = match self.settings.backend {
            Backend::IoUring => own.start_workers(),
            Backend::Epoll => Sharing::Plain {
                used: Default::default(),
            },
        };
        CURRENT.set(Some(Rc::clone(&own)));
        let waker = Waker::from(Arc::clone(&self.remote));
        let mut future = pin!(future);
        let output = loop {
            if self.remote.is_main_woken.load(Ordering::Relaxed)
                && self.remote.is_main_woken.swap(false, Ordering::Acquire)
                && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
            {
                break output;
            }
            own.run_slice(&mut sharing).await;
            woke = self.wait(woke, own.is_idle());
            own.slice_end.set(woke + SLICE_TIME_MAX);
            self.reactor.dispatch(woke);
            while let Some((queue, task)) = self.remote.woken.pop() {
                own.push(queue, task);
            }
        };
        // Drops the futures of cancelled tasks, and so closes their sockets.
        own.slice_end.set(self.clock.now() + SLICE_TIME_MAX);
        own.run_slice(&mut sharing).await;
        CURRENT.set(None);
        output
    }

    /// Collects I/O after the slice that began at `woke`. An idle core sleeps until there is any. Returns the time.
    fn wait(&mut self, woke: Instant, is_idle: bool) -> Instant {
        let stats = &self.settings.stats;
        let began = self.clock.now();
        stats.note_progress(began.since(woke));
        if let Some(pauses) = &mut self.pauses {
            pauses.slice(woke, began);
        }
        let mut deadline = self.reactor.next_deadline();
        if !is_idle || deadline.is_some_and(|deadline| deadline <= began) {
            self.reactor.wait(began, Some(began));
            return began;
        }
        if let Some(pauses) = &mut self.pauses {
            deadline = pauses.begin_sleep(began, deadline);
        }
        stats.fall_idle(began, deadline);
        self.remote.is_asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let has_wakes = self.remote.has_wakes();
        self.reactor
            .wait(began, if has_wakes { Some(began) } else { deadline });
        self.remote.is_asleep.store(false, Ordering::Relaxed);
        let now = self.clock.now();
        stats.end_idle(now);
        if let Some(pauses) = &mut self.pauses {
            pauses.end_sleep(began, deadline, now, || self.reactor.has_events());
        }
        // A late timer shows that the core had no CPU.
        stats.note_progress(deadline.map_or(Duration::ZERO, |deadline| now.since(deadline)));
        now
    }
}
