//! Wake-up of one task by another task of the same core.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

/// Wakes a task of this core that waits for requests or other events.
#[derive(Default)]
pub struct Doorbell {
    rung: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl Doorbell {
    /// Wakes the task. Several rings before it runs count as one.
    pub fn ring(&self) {
        self.rung.set(true);
        if let Some(waker) = self.waiter.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Ready once after any number of rings since the last call. Only one task may wait.
    pub fn poll_rung(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.rung.replace(false) {
            return Poll::Ready(());
        }
        store_waker(&mut self.waiter.borrow_mut(), cx);
        Poll::Pending
    }

    /// Waits for a ring.
    pub async fn wait(&self) {
        std::future::poll_fn(|cx| self.poll_rung(cx)).await;
    }
}

/// Stores the task's waker. Takes no locked instruction if `slot` has it already.
#[inline]
pub fn store_waker(slot: &mut Option<Waker>, cx: &Context<'_>) {
    match slot {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *slot = Some(cx.waker().clone()),
    }
}
