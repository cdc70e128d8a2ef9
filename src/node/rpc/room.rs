//! A fair semaphore for the tasks of one core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Units that tasks get in the order of their requests.
pub(super) struct Room {
    total: usize,
    free: Cell<usize>,
    /// Waiting tasks, by their place in the line.
    line: RefCell<BTreeMap<u64, Waker>>,
    last_place: Cell<u64>,
}

/// A place in the line, and then units of the room. Both are given back on drop.
pub(super) struct Permit {
    room: Rc<Room>,
    place: u64,
    units: usize,
}

impl Room {
    pub(super) fn new(total: usize) -> Rc<Room> {
        Rc::new(Room {
            total,
            free: Cell::new(total),
            line: RefCell::default(),
            last_place: Cell::new(0),
        })
    }

    /// Waits for `units`, or for the whole room if that is smaller.
    pub(super) async fn take(self: &Rc<Self>, units: usize) -> Permit {
        let (units, place) = (units.min(self.total), self.last_place.get() + 1);
        self.last_place.set(place);
        let mut permit = Permit {
            room: Rc::clone(self),
            place,
            units: 0,
        };
        poll_fn(|cx| {
            let mut line = self.line.borrow_mut();
            let is_first = line
                .first_key_value()
                .is_none_or(|(first, _)| *first >= place);
            if is_first && self.free.get() >= units {
                line.remove(&place);
                return Poll::Ready(());
            }
            line.insert(place, cx.waker().clone());
            Poll::Pending
        })
        .await;
        self.free.set(self.free.get() - units);
        permit.units = units;
        self.wake_first();
        permit
    }

    /// Returns whether a task waits.
    pub(super) fn is_contended(&self) -> bool {
        !self.line.borrow().is_empty()
    }

    fn wake_first(&self) {
        if let Some((_, waker)) = self.line.borrow().first_key_value()
            && self.free.get() > 0
        {
            waker.wake_by_ref();
        }
    }
}

impl Permit {
    /// Gives back all units above `units`.
    pub(super) fn shrink_to(&mut self, units: usize) {
        let spare = self.units.saturating_sub(units);
        self.units -= spare;
        self.room.free.update(|free| free + spare);
        self.room.wake_first();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.room.line.borrow_mut().remove(&self.place);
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
            let room = Room::new(10);
            let mut first = room.take(6).await;
            let [mut huge, mut large, mut small] =
                [99, 5, 1].map(|units| Box::pin(room.take(units)));
            for waiting in [&mut huge, &mut large, &mut small] {
                assert!(poll_once(waiting).await.is_none());
            }
            drop(huge);
            assert!(poll_once(&mut small).await.is_none());
            first.shrink_to(4);
            let permits = (first, large.await, small.await);
            assert_eq!((room.free.get(), room.is_contended()), (0, false));
            drop(permits);
            assert_eq!(room.take(99).await.units, 10);
        });
    }
}
