//! Readiness through epoll, for machines that refuse io_uring.
//!
//! `epoll_wait` counts in milliseconds, so a timer descriptor ends the short waits.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use kontiki_engine::base::Instant;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::{Event, Token};

/// Events of one wait. Further ones stay with the kernel.
const EVENTS_MAX: usize = 1_024;
/// Shortest wait that may end a millisecond late.
const COARSE_MIN: Duration = Duration::from_millis(10);
/// Longest wait. Older kernels take no more than a 32-bit number of milliseconds.
const WAIT_MAX: Duration = Duration::from_hours(1);

pub(super) struct Epoll {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// Deadline that `timer` was last set to.
    armed: Option<Instant>,
    events: Vec<epoll::Event>,
}

impl Epoll {
    pub(super) fn new(bell: BorrowedFd<'_>) -> io::Result<Epoll> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        // Each write and each expiry is an edge, so neither descriptor is ever read.
        for descriptor in [bell, timer.as_fd()] {
            let data = EventData::new_u64(Token::NONE);
            epoll::add(&epoll, descriptor, data, EventFlags::IN | EventFlags::ET)?;
        }
        Ok(Epoll {
            epoll,
            timer,
            armed: None,
            events: Vec::with_capacity(EVENTS_MAX),
        })
    }

    pub(super) fn add(&self, socket: BorrowedFd<'_>, token: u64) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        Ok(epoll::add(
            &self.epoll,
            socket,
            EventData::new_u64(token),
            flags,
        )?)
    }

    pub(super) fn remove(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, socket)?)
    }

    pub(super) fn wait(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        let span = deadline.map_or(WAIT_MAX, |deadline| deadline.since(now).min(WAIT_MAX));
        // A timer that is set to an earlier time stays: its wake costs no more than setting it for each wait.
        let is_armed = self.armed > Some(now) && self.armed <= deadline;
        if !span.is_zero() && span < COARSE_MIN && !is_armed {
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: timespec(span),
            };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
            self.armed = deadline;
        }
        let found = spare_capacity(&mut self.events);
        match epoll::wait(&self.epoll, found, Some(&timespec(span))) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        events.extend(self.events.drain(..).map(|event| Event {
            token: event.data.u64(),
            flags: { event.flags }.bits(),
            is_last: false,
        }));
        Ok(())
    }
}

fn timespec(span: Duration) -> Timespec {
    span.try_into().expect("at most an hour")
}
