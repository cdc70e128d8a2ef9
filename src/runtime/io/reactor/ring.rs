//! Readiness through io_uring: one multishot poll for each socket, and one `io_uring_enter` for each wake.
//!
//! Completions are deferred to that call, so an event never interrupts a core that works. No entry points to memory of
//! this process.
//!
//! Before Linux 6.15, a sleep in that call counts as a wait for a disk, so an idle member would show as iowait and I/O
//! pressure. There the core sleeps in `ppoll` on the ring. A deferred completion would not end that sleep, so the kernel
//! posts completions at the core's next system call instead.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use rustix::event::{PollFd, PollFlags};

use super::{Event, HUNG_UP, READABLE, Token, WRITABLE};

/// Registrations between two waits. Further ones are submitted early.
const SUBMISSIONS_MAX: u32 = 128;
/// Events of one wait. A poll that finds no room ends, and is registered again.
const COMPLETIONS_MAX: u32 = 4_096;
/// Further calls of one wait. Newer kernels complete 20 deferred polls in each.
const PASSES_MAX: usize = 64;
/// Token of the poll for the bell.
const BELL: u64 = Token::NONE - 1;

pub(in crate::io) struct Ring {
    ring: IoUring,
    /// Owned by the executor, which outlives the ring.
    bell: RawFd,
}

impl Ring {
    /// Returns a ring without any poll. Its flags need Linux 6.1. Before, a multishot poll could also miss a hang-up.
    pub(in crate::io) fn open() -> io::Result<IoUring> {
        let mut builder = IoUring::builder();
        builder
            .setup_single_issuer()
            .setup_taskrun_flag()
            .setup_cqsize(COMPLETIONS_MAX);
        let deferring = builder
            .clone()
            .setup_defer_taskrun()
            .build(SUBMISSIONS_MAX)?;
        if deferring.params().is_feature_no_iowait() {
            return Ok(deferring);
        }
        drop(deferring);
        builder.setup_coop_taskrun().build(SUBMISSIONS_MAX)
    }

    pub(super) fn new(bell: BorrowedFd<'_>) -> io::Result<Ring> {
        let mut ring = Ring {
            ring: Ring::open()?,
            bell: bell.as_raw_fd(),
        };
        ring.poll(ring.bell, READABLE, BELL)?;
        Ok(ring)
    }

    /// Registers a socket with the next wait.
    pub(super) fn add(&mut self, socket: RawFd, token: u64) -> io::Result<()> {
        self.poll(socket, READABLE | WRITABLE | HUNG_UP, token)
    }

    /// Ends the poll of a socket now, because it keeps the socket open.
    pub(super) fn remove(&mut self, token: u64) -> io::Result<()> {
        let cancel = opcode::AsyncCancel::new(token).build();
        self.push(&cancel.user_data(Token::NONE))?;
        self.submit()?;
        self.complete_deferred()
    }

    pub(super) fn wait(
        &mut self,
        span: Option<Duration>,
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        let queue = self.ring.submission();
        let has_work = !queue.is_empty() || queue.cq_overflow();
        drop(queue);
        let sleeps = span != Some(Duration::ZERO);
        if sleeps && self.ring.params().is_feature_no_iowait() {
            self.sleep(span)?;
        } else {
            if has_work {
                self.submit()?;
            }
            if sleeps && self.ring.completion().is_empty() {
                self.sleep_in_poll(span)?;
            }
        }
        self.complete_deferred()?;
        let mut has_lost_bell = false;
        for completion in self.ring.completion() {
            let event = Event {
                token: completion.user_data(),
                flags: u32::try_from(completion.result()).unwrap_or(0),
                is_last: !cqueue::more(completion.flags()),
            };
            has_lost_bell |= event.token == BELL && event.is_last;
            events.push(event);
        }
        if has_lost_bell {
            self.poll(self.bell, READABLE, BELL)?;
        }
        Ok(())
    }

    fn poll(&mut self, descriptor: RawFd, flags: u32, token: u64) -> io::Result<()> {
        let poll = opcode::PollAdd::new(Fd(descriptor), flags).multi(true);
        self.push(&poll.build().user_data(token))
    }

    fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: polls and their cancellations name no memory. A descriptor stays open until its entry is submitted,
        // because `remove` submits before its socket is closed.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            self.submit()?;
        }
        Ok(())
    }

    /// Submits without waiting, and completes some deferred polls.
    fn submit(&mut self) -> io::Result<()> {
        let submitter = self.ring.submitter();
        retried_later(submitter.submit_with_args(0, &SubmitArgs::new()))
    }

    fn complete_deferred(&mut self) -> io::Result<()> {
        for _ in 0..PASSES_MAX {
            if !self.ring.submission().taskrun() {
                break;
            }
            self.submit()?;
        }
        Ok(())
    }

    /// Submits, and waits for a completion for at most `span`.
    fn sleep(&mut self, span: Option<Duration>) -> io::Result<()> {
        let timeout = span.map(Timespec::from);
        let arguments = match &timeout {
            Some(timeout) => SubmitArgs::new().timespec(timeout),
            None => SubmitArgs::new(),
        };
        let submitter = self.ring.submitter();
        retried_later(submitter.submit_with_args_and_flags(1, &arguments, EnterFlags::NO_IOWAIT))
    }

    /// Waits for a completion for at most `span`. Does not wait while the kernel has left entries to submit again.
    fn sleep_in_poll(&mut self, span: Option<Duration>) -> io::Result<()> {
        if !self.ring.submission().is_empty() {
            return Ok(());
        }
        let timeout = span.and_then(|span| span.try_into().ok());
        // SAFETY: the ring owns the descriptor, and outlives this call.
        let ring = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
        let polled =
            rustix::event::poll(&mut [PollFd::new(&ring, PollFlags::IN)], timeout.as_ref());
        retried_later(polled.map_err(io::Error::from))
    }
}

/// Drops the errors after which the next call goes on: a timeout, a signal, and a lack of memory or of room for completions.
pub(super) fn retried_later(entered: io::Result<usize>) -> io::Result<()> {
    match entered.as_ref().map_err(io::Error::raw_os_error) {
        Err(Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY)) => Ok(()),
        _ => entered.map(drop),
    }
}
