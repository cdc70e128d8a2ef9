//! Waiting for a share of the memory: a line for each share and core, with the lightest client first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_runtime::io::core_clock::Sleep;

use super::{Booking, Budget, Share};
use crate::limits::{EDGE_LIGHT_BYTES_MAX, EDGE_MEMORY_RETRY};

/// Wakers of waiting clients, by rank and then by arrival.
#[derive(Default)]
pub(super) struct Line {
    wakers: RefCell<BTreeMap<(u32, u64), Option<Waker>>>,
    arrivals: Cell<u64>,
}

impl Line {
    pub(super) fn wake_first(&self) {
        let mut wakers = self.wakers.borrow_mut();
        if !wakers.is_empty()
            && let Some(waker) = wakers.values_mut().next().and_then(Option::take)
        {
            waker.wake();
        }
    }
}

/// Result of a test for room.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    Free,
    ShareFull,
    /// The connection is at its own limit, so all others pass it.
    OwnLimit,
}

/// Place in a line. Its owner must poll or drop it after each wake, or the whole line stops.
pub(crate) struct Waiter {
    budget: Rc<Budget>,
    share: Share,
    key: (u32, u64),
    deadline: Instant,
    timer: Option<Sleep>,
    timer_end: Instant,
}

impl Waiter {
    pub(crate) fn new(held: &Booking, patience: Duration) -> Waiter {
        let (budget, share) = (Rc::clone(&held.budget), held.share);
        let line = &budget.lines[share as usize];
        let key = (held.rank(), line.arrivals.replace(line.arrivals.get() + 1));
        let deadline = budget.clock.now() + patience;
        Waiter {
            budget,
            share,
            key,
            deadline,
            timer: None,
            timer_end: deadline,
        }
    }

    /// Ready with true when the client is first and has room, and with false at the end of its patience.
    pub(crate) fn poll(&mut self, held: &Booking, room: Room, cx: &mut Context<'_>) -> Poll<bool> {
        let (line, before) = (&self.budget.lines[self.share as usize], self.key);
        line.wakers.borrow_mut().remove(&before);
        self.key.0 = match room {
            Room::OwnLimit => u32::MAX,
            _ => before.0.min(held.rank()),
        };
        if self.key > before {
            line.wake_first();
        }
        let mut wakers = line.wakers.borrow_mut();
        wakers.insert(self.key, Some(cx.waker().clone()));
        let now = self.budget.clock.now();
        // Memory that is freed on another core, or in another share, wakes no task here.
        let at = match (wakers.keys().next() == Some(&self.key), room) {
            (true, Room::Free) => return Poll::Ready(true),
            _ if self.deadline <= now => return Poll::Ready(false),
            (_, Room::OwnLimit) => now + EDGE_MEMORY_RETRY,
            (true, Room::ShareFull) => {
                self.budget.note_contention(self.share, now);
                now + EDGE_MEMORY_RETRY
            }
            (false, _) => self.deadline.min(now + Duration::from_hours(1)),
        };
        if self.timer.is_none() || at < self.timer_end || self.timer_end <= now {
            (self.timer, self.timer_end) = (None, at);
        }
        if self.budget.clock.fires(&mut self.timer, at - now, cx) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let line = &self.budget.lines[self.share as usize];
        line.wakers.borrow_mut().remove(&self.key);
        line.wake_first();
    }
}

impl Booking {
    /// Returns whether a request passes the line: it is small, or only heavier clients wait.
    pub(crate) fn may_pass_line(&self, size: u64) -> bool {
        let line = self.budget.lines[self.share as usize].wakers.borrow();
        size <= EDGE_LIGHT_BYTES_MAX || line.keys().next().is_none_or(|first| self.rank() < first.0)
    }

    /// Waits until this booking has grown by `size`. Returns false at the end of the patience.
    pub(crate) async fn book(&self, size: u64, patience: Duration) -> bool {
        let mut waiter = None;
        poll_fn(|cx| self.poll_book(&mut waiter, size, patience, cx)).await
    }

    /// Does the same for a caller that is no future.
    pub(crate) fn poll_book(
        &self,
        waiter: &mut Option<Waiter>,
        size: u64,
        patience: Duration,
        cx: &mut Context<'_>,
    ) -> Poll<bool> {
        let room = self.room(u64::MAX, size);
        let is_booked = room == Room::Free && self.may_pass_line(size) || {
            let waiter = waiter.get_or_insert_with(|| Waiter::new(self, patience));
            std::task::ready!(waiter.poll(self, room, cx))
        };
        *waiter = None;
        self.add(usize::from(is_booked) * size as usize);
        Poll::Ready(is_booked)
    }
}
