//! Body of an HTTP request, within the memory of clients.
//!
//! A body is booked whole, so half-received bodies cannot block each other. Without room, it waits in the same line as
//! gRPC requests. Its connection asks the client for no more of it meanwhile, except by [`Grant`].

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_lite::future::or;
use kontiki_etcd::api::status::{self, Status};

use super::body_size_bytes_max;
use crate::budget::fairness::Groups;
use crate::budget::loan::{DRAIN_FULL, Grant};
use crate::budget::waiter::Waiter;
use crate::budget::{Booking, Share};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_LIGHT_BYTES_MAX, EDGE_LOAN_DELAY, GATEWAY_CALL_BYTES};

const BODIES_FULL: &str = "HTTP requests exceed their memory budget";

pub(crate) struct RequestBody {
    bytes: Result<Vec<u8>, Status>,
    /// Size of the whole body, if it is known.
    size_bytes: Option<u64>,
    edge: Rc<Edge>,
    address: Option<SocketAddr>,
    /// Memory of the body and its call. Zero until there is room.
    held: Booking,
    /// Memory of a body that is received before its turn.
    loan: Booking,
    /// Bytes that have arrived beyond both.
    unbooked: Booking,
    waiter: Option<Waiter>,
    /// Set once the client may send the body before its turn.
    has_window: bool,
}

impl RequestBody {
    pub(crate) fn new(
        edge: &Rc<Edge>,
        address: Option<SocketAddr>,
        user: Option<&str>,
        size_bytes: Option<u64>,
    ) -> RequestBody {
        let groups = Groups::of(address, user);
        RequestBody {
            bytes: Ok(Vec::new()),
            size_bytes,
            edge: Rc::clone(edge),
            address,
            held: edge.budget.hold(Share::Calls).of(groups),
            unbooked: edge.budget.hold(Share::Waiting).of(groups),
            loan: edge.budget.hold(Share::Loans).of(groups),
            waiter: None,
            has_window: false,
        }
    }

    pub(crate) fn booked_bytes(&self) -> usize {
        self.held.bytes() + self.loan.bytes()
    }

    pub(crate) fn lacks_room(&self) -> bool {
        self.wanted_bytes().is_some()
    }

    /// Returns whether the client has a window for the whole body.
    pub(crate) fn is_uploading(&self) -> bool {
        self.has_window || self.booked_bytes() > 0
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiter.is_some()
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.bytes == Err(status::TOO_MANY_REQUESTS)
    }

    /// Adds received bytes. Returns false once the request is refused, and the rest is of no use.
    pub(crate) fn push(&mut self, more: &[u8]) -> bool {
        let is_drained = self.has_window && self.lacks_room() && !more.is_empty();
        if let Ok(bytes) = &mut self.bytes {
            let (size, size_max) = (bytes.len() + more.len(), body_size_bytes_max(&self.edge));
            let unbooked = size.saturating_sub(self.held.bytes() + self.loan.bytes());
            if size as u64 > size_max {
                self.fail(Status::message_too_large(size as u64, size_max));
            } else if is_drained && !self.edge.budget.has_drain_room() {
                self.refuse(DRAIN_FULL);
            } else if unbooked as u64 <= EDGE_LIGHT_BYTES_MAX
                || self.unbooked.has_fair_room(more.len() as u64)
            {
                // Spare capacity would not be counted.
                if is_drained {
                    bytes.reserve_exact(more.len());
                }
                bytes.extend_from_slice(more);
                self.unbooked.set(unbooked);
            } else {
                self.refuse(BODIES_FULL);
            }
        }
        self.bytes.is_ok()
    }

    /// Ready when more of the body may be received. The wait ends with a rejection at the time limit of a request.
    pub(crate) fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.wanted_bytes() {
            Some(size) => self.poll_book(size, cx),
            None => Poll::Ready(()),
        }
    }

    /// Waits until more of a body over HTTP/1.1 may be received. Its proxy may share one buffer among connections.
    pub(crate) async fn await_room(&mut self) {
        let clock = Rc::clone(&self.edge.clock);
        while self.lacks_room() {
            let delay = async { clock.sleep(EDGE_LOAN_DELAY).await };
            or(poll_fn(|cx| self.poll_room(cx)), delay).await;
            self.lend(false);
        }
    }

    /// Lends memory to a body that lacks room. Returns the window to open, which `drains` grants without a loan too.
    pub(crate) fn lend(&mut self, drains: bool) -> Option<usize> {
        let size = self.wanted_bytes()?;
        if self.loan.grant(size, drains)? == Grant::Loan {
            self.waiter = None;
            self.loan.set(size as usize);
            // Booked bytes are subtracted from the measured heap, so they must be part of it.
            if let Ok(bytes) = &mut self.bytes {
                bytes.reserve_exact((size as usize).saturating_sub(bytes.len()));
            }
            self.unbooked.set(0);
        }
        // A body of unknown size may exceed the guess.
        let window = self
            .size_bytes
            .map_or(body_size_bytes_max(&self.edge), |_| size);
        (!std::mem::replace(&mut self.has_window, true)).then_some(window as usize)
    }

    /// Waits until the complete body has room.
    pub(crate) async fn finish(&mut self) {
        let Ok(bytes) = &mut self.bytes else {
            return;
        };
        bytes.shrink_to_fit();
        let size = bytes.len();
        self.loan.set(self.loan.bytes().min(size));
        match self.held.bytes() {
            0 => poll_fn(|cx| self.poll_book(size as u64, cx)).await,
            _ => self.held.set(GATEWAY_CALL_BYTES + size),
        }
    }

    /// Returns the bytes or the reason of their rejection, and their share of the budget.
    pub(crate) fn into_parts(self) -> (Result<Vec<u8>, Status>, Booking) {
        (self.bytes, self.held)
    }

    /// Returns the size to book now, if any. A body of unknown size counts as the largest, unless it ends early.
    fn wanted_bytes(&self) -> Option<u64> {
        let received = self.bytes.as_ref().ok()?.len();
        let guess = || {
            (received as u64 > EDGE_LIGHT_BYTES_MAX)
                .then(|| self.edge.budget.reserve_bytes(Share::Calls))
        };
        let size = self.size_bytes.or_else(guess)?;
        (self.booked_bytes() == 0).then(|| size.min(body_size_bytes_max(&self.edge)))
    }

    fn poll_book(&mut self, size: u64, cx: &mut Context<'_>) -> Poll<()> {
        let patience = self.edge.config.request_timeout;
        match ready!(self.held.poll_book(&mut self.waiter, size, patience, cx)) {
            true => self.held.add(GATEWAY_CALL_BYTES),
            false => self.refuse(BODIES_FULL),
        }
        self.unbooked.set(0);
        Poll::Ready(())
    }

    fn refuse(&mut self, reason: &'static str) {
        self.edge.notes.overload_of(self.address, None, reason);
        self.fail(status::TOO_MANY_REQUESTS);
    }

    fn fail(&mut self, status: Status) {
        (self.bytes, self.waiter, self.has_window) = (Err(status), None, false);
        self.held.set(0);
        self.loan.set(0);
        self.unbooked.set(0);
    }
}
