//! Memory for a request that must be received before its turn, because it may block a proxy.
//!
//! Without a loan, a blocked connection is *drained*: its requests get windows, and count by the bytes that arrive. So a
//! client that only pauses behind a proxy costs no call.

use super::{Booking, Budget, Share};
use crate::limits::EDGE_STREAM_WINDOW_BYTES_NARROW;

/// Reason to reject a drained request.
pub(crate) const DRAIN_FULL: &str = "a burst through a proxy exceeds the memory of clients";

/// Permission for a waiting request to arrive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grant {
    /// A window, and memory for the whole request.
    Loan,
    /// Only a window.
    Drain,
}

impl Booking {
    /// Decides on a request of `size` bytes. This booking must be the client's in [`Share::Loans`].
    pub(crate) fn grant(&self, size: u64, drains: bool) -> Option<Grant> {
        if self.has_fair_room(size) {
            return Some(Grant::Loan);
        }
        (drains && size > u64::from(EDGE_STREAM_WINDOW_BYTES_NARROW)).then_some(Grant::Drain)
    }
}

impl Budget {
    /// Returns whether a drained request may grow. Half of the share is for the first bytes of further requests.
    pub(crate) fn has_drain_room(&self) -> bool {
        !self.is_half_full(Share::Waiting)
    }
}
