//! Exchange between the connections of one core and the shards.
//!
//! Each core has one router, which never leaves its thread. Requests of one turn travel as one batch: a shard on this
//! core takes them from its queue, a shard on another core gets them by mail. Responses are put into the connection's
//! slot, and its task is woken once. A slot has a generation, so that late responses of a closed connection do not
//! reach its successor.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use kontiki_engine::base::limits::{
    FEED_BATCHES_MAX, SHARD_QUEUE_REQUESTS_MAX, URGENT_REQUESTS_MAX,
};
use kontiki_engine::base::{CoreId, ShardId};
use kontiki_engine::shard::event::{Answer, ClientRequest, Ticket};
use kontiki_runtime::io::doorbell::store_waker;
use slab::Slab;

use super::demand::Offer;
use crate::limits::{EDGE_CONGESTED_REQUESTS, EDGE_FAIR_REQUESTS_MIN};

pub use kontiki_runtime::io::doorbell::Doorbell;

/// Lowest generation of a ticket that the observer has marked. Slots have lower generations.
pub const OBSERVED: u32 = 1 << 31;

/// Takes the response to a marked ticket, and restores the ticket.
type Observe = Box<dyn Fn(&mut Answer)>;

/// Requests of this core's connections that a shard has not taken yet.
pub struct Outbound {
    requests: RefCell<Vec<ClientRequest>>,
    /// Requests that wait for [`Router::release_delayed`].
    delayed: RefCell<Vec<ClientRequest>>,
    doorbell: Rc<Doorbell>,
}

impl Outbound {
    /// Returns an empty queue that rings `doorbell` for each request.
    #[must_use]
    pub fn new(doorbell: Rc<Doorbell>) -> Outbound {
        Outbound {
            requests: RefCell::default(),
            delayed: RefCell::default(),
            doorbell,
        }
    }

    /// Moves all requests into `batch`, in their order.
    pub fn take_into(&self, batch: &mut Vec<ClientRequest>) {
        move_all(&mut self.requests.borrow_mut(), batch);
    }
}

/// Appends all of `from` to `to`, without a copy if `to` is empty.
fn move_all<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    match to.is_empty() {
        true => std::mem::swap(from, to),
        false => to.append(from),
    }
}

/// Responses of a connection that its task has not taken yet.
#[derive(Default)]
struct Slot {
    generation: u32,

    /// Requests without a response.
    waiting: usize,
    answers: Vec<Answer>,
    waiter: Option<Waker>,
}

/// Exchange between the connections of one core and the shards.
pub struct Router {
    core: CoreId,
    outbound: Vec<Rc<Outbound>>,
    slots: RefCell<Slab<Slot>>,
    generation: Cell<u32>,
    /// Requests without a response.
    waiting: Cell<usize>,
    /// Connections with such requests.
    waiting_slots: Cell<usize>,
    /// Open v2 waits. Each has one slot and one request, which do not count as congestion.
    parked: Cell<usize>,
    /// Changes for the watches of this core, and the task that takes them.
    changes: RefCell<Vec<Offer>>,
    watcher: Doorbell,
    observer: RefCell<Option<Observe>>,
}

impl Router {
    /// Returns a router of `core` that submits to `outbound`, with one queue per shard in the order of their ids.
    #[must_use]
    pub fn new(core: CoreId, outbound: Vec<Rc<Outbound>>) -> Rc<Router> {
        Rc::new(Router {
            core,
            outbound,
            slots: RefCell::default(),
            generation: Cell::new(0),
            waiting: Cell::new(0),
            waiting_slots: Cell::new(0),
            parked: Cell::new(0),
            changes: RefCell::default(),
            watcher: Doorbell::default(),
            observer: RefCell::default(),
        })
    }

    /// Returns the core of this router.
    #[must_use]
    pub fn core(&self) -> CoreId {
        self.core
    }

    /// Sets the observer, which also gets the responses for closed connections. It must not call the router.
    pub fn observe(&self, observer: Observe) {
        self.observer.replace(Some(observer));
    }

    /// Opens a slot for a connection.
    #[must_use]
    pub fn open(self: &Rc<Self>) -> Session {
        let generation = (self.generation.get() + 1) % OBSERVED;
        self.generation.set(generation);
        let slot = self.slots.borrow_mut().insert(Slot {
            generation,
            ..Slot::default()
        });
        Session {
            router: Rc::clone(self),
            slot,
            generation,
        }
    }

    /// Puts responses into their slots and wakes each connection once. Drops responses for closed connections.
    pub fn deliver(&self, answers: impl IntoIterator<Item = Answer>) {
        let mut slots = self.slots.borrow_mut();
        for mut answer in answers {
            if answer.ticket.generation >= OBSERVED
                && let Some(observe) = &*self.observer.borrow()
            {
                observe(&mut answer);
            }
            self.waiting.set(self.waiting.get().saturating_sub(1));
            let ticket = answer.ticket;
            debug_assert_eq!(ticket.core, self.core.0, "answers are sorted by core");
            let Some(slot) = slots.get_mut(ticket.connection as usize) else {
                continue;
            };
            if slot.generation != ticket.generation {
                continue;
            }
            self.set_waiting(slot, slot.waiting.saturating_sub(1));
            slot.answers.push(answer);
            if let Some(waker) = slot.waiter.take() {
                waker.wake();
            }
        }
    }

    fn set_waiting(&self, slot: &mut Slot, waiting: usize) {
        let before = std::mem::replace(&mut slot.waiting, waiting);
        self.waiting_slots
            .update(|count| count + usize::from(waiting > 0) - usize::from(before > 0));
    }

    /// Hands changes to the watches of this core.
    pub fn deliver_changes(&self, offer: Offer) {
        let mut changes = self.changes.borrow_mut();
        if changes.len() >= FEED_BATCHES_MAX {
            // The gap tells the watches to catch up.
            changes.retain(|older| older.batch.shard != offer.batch.shard);
        }
        changes.push(offer);
        self.watcher.ring();
    }

    /// Takes the changes for watches. Pending while there are none.
    pub fn poll_changes(&self, cx: &mut Context<'_>) -> Poll<Vec<Offer>> {
        self.watcher
            .poll_rung(cx)
            .map(|()| std::mem::take(&mut *self.changes.borrow_mut()))
    }

    /// Passes the requests of [`Session::submit_delayed`] on to their shards.
    pub fn release_delayed(&self) {
        for outbound in &self.outbound {
            let mut delayed = outbound.delayed.take();
            if !delayed.is_empty() {
                outbound.requests.borrow_mut().append(&mut delayed);
                outbound.doorbell.ring();
            }
        }
    }

    /// Notes that a request that waits for an event begins, or ends.
    pub fn count_parked(&self, begins: bool) {
        self.parked
            .update(|count| if begins { count + 1 } else { count - 1 });
    }
}

/// A request was not accepted. Its client should retry later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotTaken;

/// Slot of a connection. Dropping it closes the slot.
pub struct Session {
    router: Rc<Router>,
    slot: usize,
    generation: u32,
}

impl Session {
    /// Returns the ticket for a request of this connection.
    #[must_use]
    pub fn ticket(&self, request: u32) -> Ticket {
        let connection = u32::try_from(self.slot).expect("connections are limited far below 2^32");
        Ticket {
            core: self.router.core.0,
            connection,
            generation: self.generation,
            request,
        }
    }

    /// Returns whether the shard is congested and this connection has its share of the requests. A response will wake it.
    pub fn has_used_share(&self) -> bool {
        let router = &self.router;
        router.waiting.get() >= EDGE_CONGESTED_REQUESTS + router.parked.get() && {
            let slots = router
                .waiting_slots
                .get()
                .saturating_sub(router.parked.get());
            let share = EDGE_CONGESTED_REQUESTS / slots.max(1);
            router.slots.borrow()[self.slot].waiting >= share.max(EDGE_FAIR_REQUESTS_MIN)
        }
    }

    /// Submits a request to a shard.
    ///
    /// # Errors
    /// [`NotTaken`] when the queue is full, or when there is no such shard.
    pub fn submit(&self, shard: ShardId, request: ClientRequest) -> Result<(), NotTaken> {
        let outbound = self.router.outbound.get(shard.place()).ok_or(NotTaken)?;
        self.enqueue(&outbound.requests, request)?;
        outbound.doorbell.ring();
        Ok(())
    }

    /// Submits a request that the shard gets after [`Router::release_delayed`].
    ///
    /// # Errors
    /// As for [`Self::submit`].
    pub fn submit_delayed(&self, shard: ShardId, request: ClientRequest) -> Result<(), NotTaken> {
        let outbound = self.router.outbound.get(shard.place()).ok_or(NotTaken)?;
        self.enqueue(&outbound.delayed, request)
    }

    fn enqueue(
        &self,
        queue: &RefCell<Vec<ClientRequest>>,
        request: ClientRequest,
    ) -> Result<(), NotTaken> {
        let mut requests = queue.borrow_mut();
        let reserve = if request.is_urgent() {
            URGENT_REQUESTS_MAX
        } else {
            0
        };
        if requests.len() >= SHARD_QUEUE_REQUESTS_MAX + reserve {
            return Err(NotTaken);
        }
        requests.push(request);
        self.router.waiting.update(|waiting| waiting + 1);
        let slot = &mut self.router.slots.borrow_mut()[self.slot];
        self.router.set_waiting(slot, slot.waiting + 1);
        Ok(())
    }

    /// Frees the room that many responses have left behind.
    pub fn shrink(&self) {
        self.router.slots.borrow_mut()[self.slot]
            .answers
            .shrink_to_fit();
    }

    /// Appends the responses that have arrived to `into`. Pending while there are none.
    pub fn poll_answers(&self, cx: &mut Context<'_>, into: &mut Vec<Answer>) -> Poll<()> {
        let mut slots = self.router.slots.borrow_mut();
        let slot = slots
            .get_mut(self.slot)
            .expect("the slot lives as long as its session");
        if slot.answers.is_empty() {
            store_waker(&mut slot.waiter, cx);
            return Poll::Pending;
        }
        move_all(&mut slot.answers, into);
        Poll::Ready(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut slot = self.router.slots.borrow_mut().remove(self.slot);
        self.router.set_waiting(&mut slot, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use kontiki_engine::base::Instant;
    use kontiki_engine::shard::event::{Header, LocalRequest, Refusal};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn answer(ticket: Ticket) -> Answer {
        Answer {
            ticket,
            begun: Instant(0),
            ended: Instant(0),
            header: Header::default(),
            result: Err(Refusal::NoLeader),
        }
    }

    fn router() -> (Rc<Router>, Rc<Outbound>) {
        let outbound = Rc::new(Outbound::new(Rc::new(Doorbell::default())));
        (Router::new(CoreId(0), vec![Rc::clone(&outbound)]), outbound)
    }

    /// Goal: responses reach their connection, with one wake-up for many. A reused slot does not get responses of its
    /// predecessor.
    #[test]
    fn answers_find_their_connection() {
        let (router, _) = router();
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        let mut answers = Vec::new();

        let first = router.open();
        let late = first.ticket(1);
        drop(first);
        let second = router.open();
        assert!(second.poll_answers(&mut cx, &mut answers).is_pending());
        router.deliver([
            answer(late),
            answer(second.ticket(1)),
            answer(second.ticket(2)),
        ]);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(second.poll_answers(&mut cx, &mut answers).is_ready());
        assert_eq!(
            answers.iter().map(|a| a.ticket).collect::<Vec<_>>(),
            [second.ticket(1), second.ticket(2)]
        );
    }

    /// Goal: the queue to a shard is bounded, and an unknown shard is not a panic.
    #[test]
    fn submission_is_bounded() {
        let (router, outbound) = router();
        let session = router.open();
        let request = || ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            caller: Default::default(),
            ticket: session.ticket(0),
            deadline: Instant(0),
            request: LocalRequest::MemberList.into(),
        };
        for _ in 0..SHARD_QUEUE_REQUESTS_MAX {
            session
                .submit(ShardId(0), request())
                .expect("below the bound");
        }
        assert!(session.submit(ShardId(0), request()).is_err());
        assert!(session.submit(ShardId(1), request()).is_err());
        let mut batch = Vec::new();
        outbound.take_into(&mut batch);
        assert_eq!(batch.len(), SHARD_QUEUE_REQUESTS_MAX);
    }
}
