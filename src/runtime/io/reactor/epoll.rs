//! Readiness through epoll, for machines that refuse io_uring.
//!
//! `epoll_wait` counts in milliseconds, so a timer descriptor ends the short waits.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use kontiki_engine::base::Instant;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::{Event, Token};

/// Events of one wait. Further ones stay with the kernel.
const EVENTS_MAX: usize = 1_024;
/// Shortest wait that may end a millisecond late.
pub(super) const COARSE_MIN: Duration = Duration::from_millis(10);
/// Longest wait. The call takes a 32-bit number of milliseconds.
const WAIT_MAX: Duration = Duration::from_hours(1);

pub(super) struct Epoll {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// Deadline that `timer` was last set to.
    armed: Option<Instant>,
    events: Vec<libc::epoll_event>,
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
            events: vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX],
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
                it_value: span.try_into().expect("milliseconds"),
            };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
            self.armed = deadline;
        }
        let millis = span.as_nanos().div_ceil(1_000_000) as i32;
        let (epoll, found) = (self.epoll.as_raw_fd(), self.events.as_mut_ptr());
        // Not through rustix: if any crate of the build asks for it, that calls `epoll_pwait2`, which older kernels and
        // seccomp profiles refuse.
        // SAFETY: the kernel writes at most `EVENTS_MAX` events, during the call, and `self.events` has that length.
        let count = unsafe { libc::epoll_wait(epoll, found, EVENTS_MAX as i32, millis) };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            return match error.kind() {
                io::ErrorKind::Interrupted => Ok(()),
                _ => Err(error),
            };
        };
        events.extend(self.events[..count].iter().map(|event| Event {
            token: event.u64,
            flags: event.events,
            is_last: false,
        }));
        Ok(())
    }
}
