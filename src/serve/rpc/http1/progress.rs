//! Progress of one HTTP/1.1 connection, shared by its service, its wire and its timer.

use std::cell::Cell;
use std::rc::Rc;

use kontiki_engine::base::Instant;

use crate::budget::Booking;
use crate::budget::stall::{Stall, StallClock};
use crate::limits::{
    EDGE_HTTP1_HEAD_BYTES_MAX, EDGE_HTTP1_HEADER_BYTES, EDGE_HTTP1_HEADERS_SMALL,
    EDGE_HTTP1_READ_BYTES_MAX, EDGE_HTTP1_REQUEST_BYTES,
};

pub(super) struct Progress {
    /// Memory of the present request, stream or WebSocket.
    pub(super) held: Booking,
    /// Bytes that the library has read while it awaited a head.
    pub(super) head_bytes: Cell<usize>,
    pub(super) phase: Cell<Phase>,
    /// Requests whose response the library has taken as a whole.
    pub(super) responses: Cell<u64>,
    /// Stopped by each write and each response. The next tick starts it again.
    pub(super) stall: Cell<StallClock>,
    /// Bytes of bodies for the gateway since the last tick.
    pub(super) body_bytes: Cell<usize>,
    /// Set from the first byte of a request until its response.
    pub(super) has_request: Cell<bool>,
    /// Set while the socket takes no more.
    pub(super) is_blocked: Cell<bool>,
    /// Set while the library waits for input.
    pub(super) is_reading: Cell<bool>,
    /// Set while the library has the head of a stream to write.
    pub(super) has_stream_head: Cell<bool>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// A body for the gateway waits for memory, for a limited time.
    Queued,
    /// The rest of that body is awaited.
    Receiving,
    /// An unused body is read and discarded.
    Skipping,
    /// The server prepares or sends a response. The client may have closed its sending side.
    Serving,
    /// A call of the gateway that may wait for ever, or a request whose response is late. It ends when the client closes.
    Calling,
}

impl Progress {
    pub(super) fn new(held: Booking) -> Progress {
        Progress {
            held,
            head_bytes: Cell::default(),
            phase: Cell::default(),
            responses: Cell::default(),
            stall: Cell::default(),
            body_bytes: Cell::default(),
            has_request: Cell::default(),
            is_blocked: Cell::default(),
            is_reading: Cell::default(),
            has_stream_head: Cell::default(),
        }
    }

    /// Counts a large head, whose map has room for `header_count` headers. Returns false if there is no room.
    pub(super) fn count_head(&self, header_count: usize) -> bool {
        // The library's buffer doubles whenever it is full.
        let buffer_bytes = match self.head_bytes.get() {
            ..=EDGE_HTTP1_READ_BYTES_MAX => 0,
            bytes => 2 * bytes.min(EDGE_HTTP1_HEAD_BYTES_MAX),
        };
        let map_bytes =
            header_count.saturating_sub(EDGE_HTTP1_HEADERS_SMALL) * EDGE_HTTP1_HEADER_BYTES;
        self.held
            .try_set(EDGE_HTTP1_REQUEST_BYTES + buffer_bytes + map_bytes)
    }

    /// Returns whether all responses are sent, and the next request has not begun.
    pub(super) fn is_between_requests(&self) -> bool {
        self.phase.get() == Phase::Idle && !self.has_request.get() && !self.is_blocked.get()
    }

    /// Returns whether a request has begun, and the client owes the rest of it.
    pub(super) fn awaits_request(&self) -> bool {
        self.has_request.get()
            && matches!(
                self.phase.get(),
                Phase::Idle | Phase::Receiving | Phase::Skipping
            )
    }

    /// Returns whether the connection only waits for its call, and so needs no timer.
    pub(super) fn is_resting(&self) -> bool {
        self.phase.get() == Phase::Calling && !self.is_blocked.get()
    }

    /// Reads the stall clock at a tick.
    pub(super) fn stall(&self, now: Instant) -> Stall {
        let waits_for_server =
            matches!(self.phase.get(), Phase::Queued | Phase::Calling) && !self.is_blocked.get();
        let mut clock = self.stall.get();
        clock.note(self.body_bytes.take(), now);
        let stall = clock.read(!waits_for_server, now);
        self.stall.set(clock);
        stall
    }
}

/// Request that is being served, until this is dropped.
pub(super) struct Serving(Rc<Progress>);

impl Serving {
    pub(super) fn begin(progress: &Rc<Progress>) -> Serving {
        progress.phase.set(Phase::Serving);
        Serving(Rc::clone(progress))
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.phase.set(Phase::Idle);
        self.0.has_request.set(false);
        self.0.stall.take();
        self.0.responses.update(|count| count + 1);
    }
}
