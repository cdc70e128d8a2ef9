//! Tells from the times of a connection's bytes whether its client waits for a silent member.
//!
//! The bytes are opaque. Some get no response, such as a window update. Some responses, such as that to a ping, leave a
//! request in flight. A wrong guess only chooses the other patience.

use kontiki_engine::base::Instant;

use super::Timing;

#[derive(Clone, Copy, Default)]
pub(crate) struct Activity {
    /// Time of the client's last bytes.
    sent: Instant,
    /// Time since which the client has sent without a break.
    busy_since: Instant,
    /// Time of the client's first bytes that have no response.
    unanswered: Option<Instant>,
}

impl Activity {
    /// Notes bytes of the client. `heard` is the member's last sign of life, on any connection.
    pub(crate) fn handle_request(&mut self, timing: Timing, heard: Instant, now: Instant) {
        if now > self.sent + timing.request_gap() {
            self.busy_since = now;
        }
        self.sent = now;
        self.unanswered = self.unanswered.filter(|at| *at >= heard).or(Some(now));
    }

    pub(crate) fn handle_response(&mut self) {
        self.unanswered = None;
    }

    /// Returns the time since which the client waits for a member that fell silent at `heard`.
    pub(super) fn waits_since(self, timing: Timing, heard: Instant) -> Option<Instant> {
        if self.sent + timing.request_gap() < heard {
            None
        } else if self.busy_since + timing.patience_min <= self.sent.min(heard) {
            // A client that was busy until the silence has stopped only because its requests are in flight.
            Some(heard)
        } else {
            self.unanswered
        }
    }
}
