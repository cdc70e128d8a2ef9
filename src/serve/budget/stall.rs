//! The only clock for stalled clients. It runs while a client owes progress: the rest of a request, or reading a response.

use std::time::Duration;

use kontiki_engine::base::Instant;

use crate::limits::{EDGE_PROGRESS_BYTES_MIN, EDGE_STALL_MS_MAX, EDGE_STALL_MS_SHORT};

#[derive(Clone, Copy, Default)]
pub(crate) struct StallClock {
    /// Time of the last progress. `None` while the clock is stopped.
    since: Option<Instant>,
    /// Bytes since then.
    bytes: usize,
}

/// Time for which a client has owed progress, and has made none.
#[derive(Clone, Copy)]
pub(crate) struct Stall(pub(crate) Duration);

impl StallClock {
    pub(crate) fn started(now: Instant) -> StallClock {
        let since = Some(now);
        StallClock { since, bytes: 0 }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.since.is_none()
    }

    /// Notes bytes that the client has sent or read. A trickle is no progress.
    pub(crate) fn note(&mut self, bytes: usize, now: Instant) {
        self.bytes += bytes;
        if self.bytes >= EDGE_PROGRESS_BYTES_MIN || self.is_stopped() {
            *self = StallClock::started(now);
        }
    }

    /// Reads the clock, and starts or stops it. Its owner calls this at each tick.
    pub(crate) fn read(&mut self, owes_progress: bool, now: Instant) -> Stall {
        self.since = self.since.or(Some(now)).filter(|_| owes_progress);
        Stall(now.since(self.since.unwrap_or(now)))
    }
}

impl Stall {
    /// Returns whether the client loses memory that others need.
    pub(crate) fn is_long(self) -> bool {
        self.0 >= Duration::from_millis(EDGE_STALL_MS_SHORT)
    }

    /// Returns whether the call or the connection ends. `is_in_the_way` is set if others need its memory.
    pub(crate) fn is_fatal(self, is_in_the_way: bool) -> bool {
        is_in_the_way && self.is_long() || self.0 >= Duration::from_millis(EDGE_STALL_MS_MAX)
    }
}
