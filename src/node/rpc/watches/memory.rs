//! Memory of the events of one core's watches. It is counted here first, so that each response finds the room that is left.

use std::cell::Cell;

use kontiki_engine::base::limits::{WATCH_CORE_BYTES_MIN, WATCH_RESERVE_DIVISOR};

use crate::rpc::edge::{Edge, Share};

#[derive(Default)]
pub(super) struct Memory {
    /// Unread responses, room for awaited responses of the shards, and watches of closed streams.
    own_bytes: Cell<usize>,
    /// Value of `own_bytes` that the share of watches has.
    accounted_bytes: Cell<usize>,
    /// Responses that connections are sending. They count these in the share themselves.
    pub(super) taken_bytes: Cell<usize>,
}

impl Memory {
    pub(super) fn add(&self, bytes: usize) {
        self.own_bytes.set(self.own_bytes.get() + bytes);
    }

    pub(super) fn release(&self, bytes: usize) {
        self.own_bytes.set(self.own_bytes.get() - bytes);
    }

    /// Returns whether the share of watches has room for `more` bytes of events.
    pub(super) fn fits_share(&self, edge: &Edge, more: usize) -> bool {
        let more = (self.own_bytes.get() + more).saturating_sub(self.accounted_bytes.get());
        let reserve = edge.bytes_max(Share::Watches) / WATCH_RESERVE_DIVISOR;
        edge.has_room(Share::Watches, more as u64 + reserve)
    }

    /// Returns whether events may take `more` bytes. They keep flowing when the watches themselves fill the share.
    pub(super) fn has_room(&self, edge: &Edge, more: usize) -> bool {
        self.own_bytes.get() + self.taken_bytes.get() < WATCH_CORE_BYTES_MIN
            || self.fits_share(edge, more)
    }

    /// Updates the share of watches.
    pub(super) fn account(&self, edge: &Edge) {
        let own = self.own_bytes.get();
        let before = self.accounted_bytes.replace(own);
        if before != own {
            edge.account(Share::Watches, before as u64, own as u64);
        }
    }
}
