//! Readiness through io_uring: one multishot poll for each socket, and one `io_uring_enter` for each wake.
//!
//! Completions are deferred to that call, so an event never interrupts a core that works. No entry points to memory of
//! this process.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};

use super::{Event, HUNG_UP, READABLE, Token, WRITABLE};

/// Registrations between two waits. Further ones are submitted early.
const SUBMISSIONS_MAX: u32 = 128;
/// Events of one wait. A poll that finds no room ends, and is registered again.
const COMPLETIONS_MAX: u32 = 4_096;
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
        IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(COMPLETIONS_MAX)
            .build(SUBMISSIONS_MAX)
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
        self.enter(Some(Duration::ZERO))
    }

    pub(super) fn wait(
        &mut self,
        span: Option<Duration>,
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        let queue = self.ring.submission();
        let has_work = !queue.is_empty() || queue.taskrun() || queue.cq_overflow();
        drop(queue);
        if has_work || span != Some(Duration::ZERO) {
            self.enter(span)?;
        }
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
            self.enter(Some(Duration::ZERO))?;
        }
        Ok(())
    }

    /// Submits, and waits for a completion for at most `span`.
    fn enter(&mut self, span: Option<Duration>) -> io::Result<()> {
        let entered = match span {
            None => self.ring.submit_and_wait(1),
            Some(span) => {
                let timeout = Timespec::from(span);
                let arguments = SubmitArgs::new().timespec(&timeout);
                // A wait for nothing would leave deferred completions where they are.
                self.ring.submitter().submit_with_args(1, &arguments)
            }
        };
        match entered.as_ref().map_err(io::Error::raw_os_error) {
            // The last two: the kernel is short of memory or of room for completions, and the next call retries.
            Err(Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY)) => Ok(()),
            _ => entered.map(drop),
        }
    }
}
