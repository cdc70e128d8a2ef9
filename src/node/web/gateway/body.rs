//! Body of an HTTP request, within the memory of clients.
//!
//! A body is booked whole, so half-received bodies cannot block each other. Without room, it waits in the same line as
//! gRPC requests. Its connection asks the client for no more of it meanwhile.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use kontiki_engine::base::Instant;
use kontiki_etcd::api::status::{self, Status};

use super::body_size_bytes_max;
use crate::budget::fairness::{Groups, Place};
use crate::budget::{Held, Share};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_LIGHT_BYTES_MAX, EDGE_MEMORY_RETRY, GATEWAY_CALL_BYTES};

pub(crate) struct RequestBody {
    bytes: Result<Vec<u8>, Status>,
    /// Size of the whole body, if it is known.
    size_bytes: Option<u64>,
    edge: Rc<Edge>,
    address: Option<SocketAddr>,
    /// Memory of the body and its call. Zero until there is room.
    held: Held,
    /// Bytes that have arrived beyond that.
    unbooked: Held,
    wait: Option<Wait>,
}

struct Wait {
    place: Place,
    deadline: Instant,
    /// Time of the next attempt, and its timer.
    timer: Option<(Instant, Sleep)>,
}

type Sleep = Pin<Box<dyn Future<Output = ()>>>;

impl RequestBody {
    pub(crate) fn new(
        edge: &Rc<Edge>,
        address: Option<SocketAddr>,
        user: Option<&str>,
        size_bytes: Option<u64>,
    ) -> RequestBody {
        let groups = Groups::of(address.map(|it| it.ip()), user);
        RequestBody {
            bytes: Ok(Vec::new()),
            size_bytes,
            edge: Rc::clone(edge),
            address,
            held: edge.budget.hold(Share::Calls).of(groups),
            unbooked: edge.budget.hold(Share::Waiting).of(groups),
            wait: None,
        }
    }

    pub(crate) fn booked_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// Returns whether the body has not asked for room yet.
    pub(crate) fn is_new(&self) -> bool {
        self.bytes.is_ok() && self.held.bytes() == 0 && self.wait.is_none()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    pub(crate) fn lacks_memory(&self) -> bool {
        self.bytes == Err(status::TOO_MANY_REQUESTS)
    }

    /// Adds received bytes. Returns false once the request is refused, and the rest is of no use.
    pub(crate) fn push(&mut self, more: &[u8]) -> bool {
        if let Ok(bytes) = &mut self.bytes {
            let (size, size_max) = (bytes.len() + more.len(), body_size_bytes_max(&self.edge));
            let unbooked = size.saturating_sub(self.held.bytes());
            if size as u64 > size_max {
                self.fail(Status::message_too_large(size as u64, size_max));
            } else if unbooked as u64 <= EDGE_LIGHT_BYTES_MAX
                || self.unbooked.has_fair_room(more.len() as u64)
            {
                bytes.extend_from_slice(more);
                self.unbooked.set(unbooked);
            } else {
                self.refuse();
            }
        }
        self.bytes.is_ok()
    }

    /// Ready when more of the body may be received. The wait ends with a rejection at the time limit of a request.
    pub(crate) fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (edge, Some(size)) = (&self.edge, self.wanted_bytes()) else {
            return Poll::Ready(());
        };
        let is_next = size <= EDGE_LIGHT_BYTES_MAX
            || match &mut self.wait {
                Some(wait) => wait.place.is_first(&self.held, false, cx.waker()),
                None => self.held.may_pass_line(),
            };
        let size = size + GATEWAY_CALL_BYTES as u64;
        // The limit is soft, so that a very large body need not wait for an empty share.
        if is_next
            && self
                .held
                .has_fair_room(size.min(edge.budget.reserve_bytes(Share::Calls)))
        {
            self.held.set(size as usize);
            self.unbooked.set(0);
            self.wait = None;
            return Poll::Ready(());
        }
        let now = edge.clock.now();
        let wait = self.wait.get_or_insert_with(|| Wait {
            place: Place::new(&self.held),
            deadline: now + edge.config.request_timeout,
            timer: None,
        });
        if wait.deadline <= now {
            self.refuse();
            return Poll::Ready(());
        }
        edge.budget.note_contention(Share::Calls, now);
        // Memory that other cores free wakes no task here.
        let at = match wait.place.is_first(&self.held, false, cx.waker()) {
            true => now + EDGE_MEMORY_RETRY,
            false => wait.deadline,
        };
        wait.timer.take_if(|timer| at < timer.0 || timer.0 <= now);
        let (_, timer) = wait
            .timer
            .get_or_insert_with(|| (at, edge.clock.sleep(at.since(now))));
        if timer.as_mut().poll(cx).is_ready() {
            wait.timer = None;
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Waits until the complete body has room.
    pub(crate) async fn finish(&mut self) {
        self.size_bytes = self.bytes.as_ref().ok().map(|bytes| bytes.len() as u64);
        poll_fn(|cx| self.poll_room(cx)).await;
        if let Ok(bytes) = &self.bytes {
            self.held.set(GATEWAY_CALL_BYTES + bytes.len());
            self.unbooked.set(0);
        }
    }

    /// Returns the bytes or the reason of their rejection, and their share of the budget.
    pub(crate) fn into_parts(self) -> (Result<Vec<u8>, Status>, Held) {
        (self.bytes, self.held)
    }

    /// Returns the size to book now, if any. A body of unknown size counts as the largest, unless it ends early.
    fn wanted_bytes(&self) -> Option<u64> {
        let received = self
            .bytes
            .as_ref()
            .ok()
            .filter(|_| self.held.bytes() == 0)?
            .len();
        let guess = || {
            (received as u64 > EDGE_LIGHT_BYTES_MAX)
                .then(|| self.edge.budget.reserve_bytes(Share::Calls))
        };
        Some(
            self.size_bytes
                .or_else(guess)?
                .min(body_size_bytes_max(&self.edge)),
        )
    }

    fn refuse(&mut self) {
        let reason = "HTTP requests exceed their memory budget";
        self.edge.notes.overload_of(self.address, None, reason);
        self.fail(status::TOO_MANY_REQUESTS);
    }

    fn fail(&mut self, status: Status) {
        (self.bytes, self.wait) = (Err(status), None);
        self.held.set(0);
        self.unbooked.set(0);
    }
}
