//! Memory of the events of one core's watches.

use std::cell::Cell;

use crate::budget::{Booking, Share, Urgency};
use crate::calls::edge::Edge;
use crate::limits::{WATCH_CORE_BYTES_MIN, WATCH_RESERVE_DIVISOR};

pub(super) struct Memory {
    /// Unread responses, room for awaited responses of the shards, and watches of closed streams.
    pub(super) held: Booking,
    /// Responses that connections are sending. They count these in the share themselves.
    pub(super) taken_bytes: Cell<usize>,
}

impl Memory {
    /// Returns whether events may take `more` bytes. They keep flowing when the watches themselves fill the share.
    pub(super) fn has_room(&self, edge: &Edge, more: usize) -> bool {
        self.held.bytes() + self.taken_bytes.get() < WATCH_CORE_BYTES_MIN || fits_share(edge, more)
    }
}

/// Returns whether the share of watches has room for `more` bytes of events.
pub(super) fn fits_share(edge: &Edge, more: usize) -> bool {
    let more = more as u64 + edge.budget.bytes_max(Share::Watches) / WATCH_RESERVE_DIVISOR;
    edge.budget.admits(Share::Watches, more, Urgency::Normal)
}
