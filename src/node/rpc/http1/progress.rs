//! Progress of one HTTP/1.1 connection, shared by its service, its wire and its timer.

use std::cell::Cell;
use std::rc::Rc;

/// Bytes of a body that count as progress. A trickle must not keep the memory of a whole body.
const BODY_STEP_BYTES: u64 = 8 << 10;

#[derive(Default)]
pub(super) struct Progress {
    pub(super) phase: Cell<Phase>,
    /// Requests whose response the library has taken as a whole.
    pub(super) responses: Cell<u64>,
    /// Writes that the wire has taken.
    pub(super) writes: Cell<u64>,
    /// Booked and received bytes of bodies for the gateway. So the end of a wait for memory counts as progress.
    pub(super) body_bytes: Cell<u64>,
    /// Set from the first byte of a request until its response.
    pub(super) has_request: Cell<bool>,
    /// Set while the socket takes no more.
    pub(super) is_blocked: Cell<bool>,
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
    /// Returns a number that grows while the client sends bodies or reads responses.
    pub(super) fn count(&self) -> u64 {
        self.responses.get() + self.writes.get() + self.body_bytes.get() / BODY_STEP_BYTES
    }

    /// Returns whether all responses are sent, and the next request has not begun.
    pub(super) fn is_between_requests(&self) -> bool {
        self.phase.get() == Phase::Idle && !self.has_request.get() && !self.is_blocked.get()
    }

    pub(super) fn waits_for_server(&self) -> bool {
        matches!(self.phase.get(), Phase::Queued | Phase::Calling) && !self.is_blocked.get()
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
        self.0.responses.update(|count| count + 1);
    }
}
