//! Waiting of one core: readiness of sockets, timers, and the one system call that sleeps.
//!
//! Each executor thread has one reactor. It reports readiness, which is edge-triggered on both back ends. A socket is
//! registered when it first has to wait. Reads and writes are plain system calls of the tasks, or parts of a [`batch`].
//! No buffer is lent to the kernel beyond one call, so a dropped future loses nothing.

pub(super) mod batch;
#[expect(unsafe_code, reason = "the call that waits")]
mod epoll;
#[expect(unsafe_code, reason = "entries for the submission queue")]
mod ring;
#[expect(unsafe_code, reason = "entries for the submission queue")]
mod transfers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use kontiki_engine::base::Instant;
use slab::Slab;

use self::batch::{Batches, Buffers};
use self::epoll::Epoll;
pub(super) use self::ring::Ring;
use super::backend::Backend;
use super::doorbell::store_waker;
use super::fatal::fatal;
use super::stats::CoreStats;
use kontiki_host::clock::Clock;

thread_local! {
    static REACTOR: RefCell<Option<Reactor>> = const { RefCell::new(None) };
}

/// Name of a socket or a timer. The generation is unique among all cores, so a late event finds no successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Token {
    slot: u32,
    generation: u32,
}

impl Token {
    /// Token of events that only end a wait. No slot has this number.
    const NONE: u64 = u64::MAX;

    fn to_bits(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.slot)
    }

    fn from_bits(bits: u64) -> Token {
        Token {
            slot: bits as u32,
            generation: (bits >> 32) as u32,
        }
    }
}

/// Report of the kernel about one socket.
#[derive(Clone, Copy, Debug)]
struct Event {
    token: u64,
    /// Bits of poll(2). epoll has the same.
    flags: u32,
    /// Set if no further event follows without a new registration.
    is_last: bool,
}

const READABLE: u32 = libc::POLLIN as u32;
const WRITABLE: u32 = libc::POLLOUT as u32;
const HUNG_UP: u32 = (libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR) as u32;

enum Poller {
    Ring(Box<Ring>),
    Epoll(Epoll),
}

/// Direction in which a task waits for a socket.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Read,
    Write,
}

struct Source {
    generation: u32,
    descriptor: RawFd,
    /// Whether the next call may succeed, by [`Direction`].
    is_ready: [bool; 2],
    wakers: [Option<Waker>; 2],
    /// Set once the end of the stream or an error waits behind the unread bytes. No further event tells of it.
    has_hung_up: bool,
    is_registered: bool,
    buffers: Buffers,
}

impl Source {
    /// Notes that a read of a stream did not fill its buffer. That saves the read that would find nothing.
    fn note_short_read(&mut self) {
        self.is_ready[Direction::Read as usize] = self.has_hung_up;
    }
}

struct Reactor {
    poller: Poller,
    /// `None` with epoll.
    batches: Option<Box<Batches>>,
    /// Generation of this reactor's timers.
    generation: u32,
    sources: Slab<Source>,
    /// Wakers of the timers; `None` once a timer has fired.
    timers: Slab<Option<Waker>>,
    deadlines: BTreeSet<(Instant, u32)>,
    events: Vec<Event>,
}

fn next_generation() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn with<T>(work: impl FnOnce(&mut Reactor) -> T) -> T {
    REACTOR.with_borrow_mut(|reactor| work(reactor.as_mut().expect("an executor runs here")))
}

/// Does nothing if this thread's executor has ended. Its sockets and timers may outlive it.
fn with_any(work: impl FnOnce(&mut Reactor)) {
    let _ended = REACTOR.try_with(|reactor| reactor.borrow_mut().as_mut().map(work));
}

/// The executor's handle of this thread's reactor, which ends when this is dropped.
pub(super) struct Installed {
    woken: Vec<Waker>,
}

impl Installed {
    /// Makes the reactor of this thread. A write to the event descriptor `bell` ends a wait.
    pub(super) fn new(
        backend: Backend,
        bell: BorrowedFd<'_>,
        stats: &Arc<CoreStats>,
    ) -> io::Result<Installed> {
        let (poller, batches) = match backend {
            Backend::IoUring => (
                Poller::Ring(Box::new(Ring::new(bell)?)),
                Some(Box::new(Batches::new(Arc::clone(stats))?)),
            ),
            Backend::Epoll => (Poller::Epoll(Epoll::new(bell)?), None),
        };
        let before = REACTOR.replace(Some(Reactor {
            poller,
            batches,
            generation: next_generation(),
            sources: Slab::new(),
            timers: Slab::new(),
            deadlines: BTreeSet::new(),
            events: Vec::new(),
        }));
        assert!(before.is_none(), "one executor per thread");
        Ok(Installed { woken: Vec::new() })
    }

    /// Returns the shortest timeout that is cheap to set for each wait.
    pub(super) fn cheap_timeout_min(&self) -> Duration {
        with(|reactor| match reactor.poller {
            // Beyond the next tick of most kernels, so the hardware's timer stays as it is.
            Poller::Ring(_) => Duration::from_millis(5),
            Poller::Epoll(_) => epoll::COARSE_MIN,
        })
    }

    /// Returns the deadline of the next timer.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        with(|reactor| reactor.deadlines.first().map(|(deadline, _)| *deadline))
    }

    /// Collects events. Without any, sleeps until the first one or until `deadline`.
    pub(super) fn wait(&self, now: Instant, deadline: Option<Instant>) {
        with(|Reactor { poller, events, .. }| {
            let waited = match poller {
                Poller::Ring(ring) => ring.wait(deadline.map(|at| at.since(now)), events),
                Poller::Epoll(epoll) => epoll.wait(now, deadline, events),
            };
            if let Err(error) = waited {
                fatal(format_args!("cannot wait for I/O: {error}"));
            }
        });
    }

    /// Returns whether the last wait has collected events.
    pub(super) fn has_events(&self) -> bool {
        with(|reactor| !reactor.events.is_empty())
    }

    /// Wakes the tasks of the collected events, and of the timers that are due at `now`.
    pub(super) fn dispatch(&mut self, now: Instant) {
        with(|reactor| reactor.take_wakers(now, &mut self.woken));
        self.woken.drain(..).for_each(Waker::wake);
    }
}

impl Drop for Installed {
    fn drop(&mut self) {
        drop(REACTOR.take());
    }
}

impl Reactor {
    fn take_wakers(&mut self, now: Instant, woken: &mut Vec<Waker>) {
        for event in self.events.drain(..) {
            let token = Token::from_bits(event.token);
            let Some(source) = find(&mut self.sources, token) else {
                continue;
            };
            if let Some(batches) = &mut self.batches
                && event.flags & READABLE != 0
            {
                batches.note_readable(token, source);
            }
            source.has_hung_up |= event.flags & HUNG_UP != 0;
            source.is_registered &= !event.is_last;
            for (direction, flag) in [READABLE, WRITABLE].into_iter().enumerate() {
                if event.is_last || event.flags & (flag | HUNG_UP) != 0 {
                    source.is_ready[direction] = true;
                    woken.extend(source.wakers[direction].take());
                }
            }
        }
        while let Some(&(deadline, slot)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();
            woken.extend(self.timers[slot as usize].take());
        }
    }
}

fn find(sources: &mut Slab<Source>, token: Token) -> Option<&mut Source> {
    let source = sources.get_mut(token.slot as usize);
    source.filter(|source| source.generation == token.generation)
}

/// A non-blocking descriptor, with the wait for its readiness. Belongs to the core on which it has first waited, until
/// [`Watched::leave_core`]. One task may wait in each direction.
#[derive(Debug)]
pub(super) struct Watched<D: AsFd> {
    descriptor: D,
    token: Cell<Option<Token>>,
}

impl<D: AsFd> Watched<D> {
    pub(super) fn new(descriptor: D) -> Watched<D> {
        Watched {
            descriptor,
            token: Cell::new(None),
        }
    }

    pub(super) fn get(&self) -> &D {
        &self.descriptor
    }

    /// Repeats `call` until it would not block.
    pub(super) fn poll<T>(
        &self,
        direction: Direction,
        cx: &mut Context<'_>,
        mut call: impl FnMut(&D) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.poll_ready(direction, cx))?;
            match call(&self.descriptor) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.update(|source| source.is_ready[direction as usize] = false);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return Poll::Ready(result),
            }
        }
    }

    /// See [`Source::note_short_read`].
    pub(super) fn note_short_read(&self) {
        self.update(Source::note_short_read);
    }

    /// Ends the waiting on this core, so that another thread may own the descriptor.
    pub(super) fn leave_core(&self) {
        let Some(token) = self.token.take() else {
            return;
        };
        with_any(|reactor| {
            if find(&mut reactor.sources, token).is_none()
                || !reactor.sources.remove(token.slot as usize).is_registered
            {
                return;
            }
            let removed = match &mut reactor.poller {
                Poller::Ring(ring) => ring.remove(token.to_bits()),
                Poller::Epoll(epoll) => epoll.remove(self.descriptor.as_fd()),
            };
            if let Err(error) = removed {
                tracing::warn!(%error, "cannot stop waiting for a socket");
            }
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut Source) -> T) -> T {
        with(|Reactor { sources, .. }| {
            let token = self.enter_core(sources);
            change(find(sources, token).expect("the socket has left its last core"))
        })
    }

    /// Returns the socket's name on this core, and adds its source if it has none.
    fn enter_core(&self, sources: &mut Slab<Source>) -> Token {
        let token = self.token.get().unwrap_or_else(|| {
            let generation = next_generation();
            let slot = sources.insert(Source {
                generation,
                descriptor: self.descriptor.as_fd().as_raw_fd(),
                is_ready: [true; 2],
                wakers: [None, None],
                has_hung_up: false,
                is_registered: false,
                buffers: Buffers::default(),
            }) as u32;
            Token { slot, generation }
        });
        self.token.set(Some(token));
        token
    }

    fn poll_ready(&self, direction: Direction, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(token) = self.token.get() else {
            return Poll::Ready(Ok(()));
        };
        with(|reactor| {
            let source = find(&mut reactor.sources, token);
            let source = source.expect("the socket has left its last core");
            if source.is_ready[direction as usize] {
                return Poll::Ready(Ok(()));
            }
            if !source.is_registered {
                // The kernel reports at once what is ready by now.
                match &mut reactor.poller {
                    Poller::Ring(ring) => ring.add(source.descriptor, token.to_bits())?,
                    Poller::Epoll(epoll) => epoll.add(self.descriptor.as_fd(), token.to_bits())?,
                }
                source.is_registered = true;
            }
            store_waker(&mut source.wakers[direction as usize], cx);
            Poll::Pending
        })
    }
}

impl<D: AsFd> Drop for Watched<D> {
    fn drop(&mut self) {
        self.leave_core();
    }
}

/// Completes after `span` from now. It always waits at least once, so that the core's I/O proceeds.
pub fn sleep(span: Duration) -> Sleep {
    Sleep {
        deadline: Clock::new().now() + span,
        token: None,
    }
}

/// Future of [`sleep`]. Stays on the core that has first polled it.
#[derive(Debug)]
#[must_use = "a timer does nothing unless it is polled"]
pub struct Sleep {
    deadline: Instant,
    token: Option<Token>,
}

impl Sleep {
    /// Returns the time at which the timer fires.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        with(|reactor| {
            let Some(token) = self.token else {
                let slot = reactor.timers.insert(Some(cx.waker().clone())) as u32;
                reactor.deadlines.insert((self.deadline, slot));
                let generation = reactor.generation;
                self.token = Some(Token { slot, generation });
                return Poll::Pending;
            };
            assert_eq!(token.generation, reactor.generation, "a timer has moved");
            match &mut reactor.timers[token.slot as usize] {
                Some(waker) => {
                    waker.clone_from(cx.waker());
                    Poll::Pending
                }
                None => Poll::Ready(()),
            }
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let Some(Token { slot, generation }) = self.token else {
            return;
        };
        with_any(|reactor| {
            if reactor.generation == generation && reactor.timers.remove(slot as usize).is_some() {
                reactor.deadlines.remove(&(self.deadline, slot));
            }
        });
    }
}
