//! A fair semaphore for the tasks of one core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Units that tasks get in the order of their requests. They get them without a poll, so a task that its owner does not poll
/// holds up no other.
pub(crate) struct Semaphore {
    total: Cell<usize>,
    taken: Cell<usize>,
    /// Waiting tasks with the units that they want, by their place in the line.
    line: RefCell<BTreeMap<u64, (usize, Option<Waker>)>>,
    last_place: Cell<u64>,
}

/// A place in the line, and then units of the room. Both are given back on drop.
pub(crate) struct Permit {
    room: Rc<Semaphore>,
    place: u64,
    units: usize,
}

impl Semaphore {
    pub(crate) fn new(total: usize) -> Rc<Semaphore> {
        Rc::new(Semaphore {
            total: Cell::new(total),
            taken: Cell::new(0),
            line: RefCell::default(),
            last_place: Cell::new(0),
        })
    }

    /// Waits for `units`, or for the whole room if that is smaller.
    pub(crate) async fn take(self: &Rc<Self>, units: usize) -> Permit {
        let (units, place) = (units.min(self.total.get()), self.last_place.get() + 1);
        self.last_place.set(place);
        self.line.borrow_mut().insert(place, (units, None));
        let permit = Permit {
            room: Rc::clone(self),
            place,
            units,
        };
        self.grant();
        poll_fn(|cx| match self.line.borrow_mut().get_mut(&place) {
            Some((_, waker)) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        permit
    }

    /// Changes the size of the room. Tasks keep the units that they have.
    pub(crate) fn set_total(&self, total: usize) {
        self.total.set(total);
        self.grant();
    }

    /// Returns whether no task has units, and so none waits.
    pub(crate) fn is_unused(&self) -> bool {
        self.taken.get() == 0
    }

    /// Gives the free units to the first tasks in the line.
    fn grant(&self) {
        let mut line = self.line.borrow_mut();
        while let Some(first) = line.first_entry()
            && let taken = self.taken.get() + first.get().0
            // The room may have shrunk below what the task wants.
            && (taken <= self.total.get() || self.is_unused())
        {
            self.taken.set(taken);
            if let (_, Some(waker)) = first.remove() {
                waker.wake();
            }
        }
    }
}

impl Permit {
    /// Gives back all units above `units`.
    pub(crate) fn shrink_to(&mut self, units: usize) {
        let spare = self.units.saturating_sub(units);
        self.units -= spare;
        self.room.taken.update(|taken| taken - spare);
        self.room.grant();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.room.line.borrow_mut().remove(&self.place).is_some() {
            self.units = 0;
        }
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    /// Goal: a small request does not pass a large one, a request above the total gets the whole room, and a task that
    /// leaves the line blocks no other.
    #[test]
    fn is_fair() {
        block_on(async {
            let room = Semaphore::new(10);
            let mut first = room.take(6).await;
            let [mut huge, mut large, mut small] =
                [99, 5, 1].map(|units| Box::pin(room.take(units)));
            for waiting in [&mut huge, &mut large, &mut small] {
                assert!(poll_once(waiting).await.is_none());
            }
            drop(huge);
            assert!(poll_once(&mut small).await.is_none());
            first.shrink_to(4);
            // The large one is not polled before the small one has its units.
            let permits = (first, small.await, large.await);
            assert_eq!((room.taken.get(), room.line.borrow().len()), (10, 0));
            drop(permits);
            let whole = room.take(99).await;
            assert_eq!(whole.units, 10);
            // A smaller room still serves the tasks that were waiting.
            let mut waiting = Box::pin(room.take(8));
            assert!(poll_once(&mut waiting).await.is_none());
            room.set_total(5);
            drop(whole);
            assert!(poll_once(waiting).await.is_some());
        });
    }
}
