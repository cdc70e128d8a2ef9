//! Progress of one HTTP/1.1 connection, shared by its service, its wire and its timer.

use std::cell::Cell;
use std::rc::Rc;

#[derive(Default)]
pub(super) struct Progress {
    pub(super) phase: Cell<Phase>,
    /// Requests whose response the library has taken as a whole.
    pub(super) responses: Cell<u64>,
    /// Writes that the wire has taken.
    pub(super) writes: Cell<u64>,
    /// Set from the first byte of a request until its response.
    pub(super) has_request: Cell<bool>,
    /// Set while the socket takes no more.
    pub(super) is_blocked: Cell<bool>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// A body is read, or a response is made. Both have a limited time.
    Serving,
    /// A call of the gateway that may wait for ever. It ends when the client closes.
    Calling,
}

impl Progress {
    /// Returns a number that grows while the client reads responses.
    pub(super) fn count(&self) -> u64 {
        self.responses.get() + self.writes.get()
    }

    /// Returns whether all responses are sent, and the next request has not begun.
    pub(super) fn is_between_requests(&self) -> bool {
        self.phase.get() == Phase::Idle && !self.has_request.get() && !self.is_blocked.get()
    }

    pub(super) fn waits_for_server(&self) -> bool {
        self.phase.get() == Phase::Calling && !self.is_blocked.get()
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
