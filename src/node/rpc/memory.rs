//! Memory that clients make a member hold: its shares, their counts, and idle buffers.
//!
//! All cores draw on one budget. Each core counts exactly, and tells the others in steps, so that a small call touches no
//! shared cache line for writing.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_engine::base::limits::{
    EDGE_CONNECTIONS_BYTES_MIN, EDGE_HELD_STEP_BYTES, EDGE_IDLE_BUFFERS_MAX, EDGE_OUTPUT_BYTES_MAX,
    EDGE_READ_BUFFER_BYTES,
};

use super::edge::Edge;

/// Share of the memory of clients. Each kind of use has its own, so that clients that read slowly leave room for all
/// other calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    /// Requests and small responses.
    Calls,
    /// Watches and their unread events, and calls that wait for locks and elections.
    Watches,
    /// Pages of metrics, which every client of a port for probes may ask for.
    Metrics,
    /// Large responses to reads.
    Listings,
    /// Large responses to writes.
    Writes,
    /// Keys of large reads that are sorted by another field.
    Sorts,
    /// State of connections, with that of TLS.
    Connections,
    /// Bytes that connections have read and not handled, or written and not sent.
    Buffers,
}

impl Share {
    pub(super) const COUNT: usize = Share::Buffers as usize + 1;

    /// Names in the metrics.
    pub(super) const ALL: [(Share, &str); Share::COUNT] = [
        (Share::Calls, "calls"),
        (Share::Watches, "watches"),
        (Share::Metrics, "metrics"),
        (Share::Listings, "reads"),
        (Share::Writes, "writes"),
        (Share::Sorts, "sorts"),
        (Share::Connections, "connections"),
        (Share::Buffers, "buffers"),
    ];

    /// Returns its limit, given [`super::EdgeConfig::held_bytes_max`].
    pub(super) fn bytes_max(self, held_bytes_max: u64) -> u64 {
        match self {
            Share::Metrics => held_bytes_max / 32,
            Share::Calls | Share::Watches => held_bytes_max / 4,
            Share::Listings | Share::Writes => held_bytes_max / 2,
            Share::Sorts => held_bytes_max,
            Share::Connections => held_bytes_max.max(EDGE_CONNECTIONS_BYTES_MIN),
            Share::Buffers => Share::Connections.bytes_max(held_bytes_max) / 2,
        }
    }
}

/// Bytes that the clients of all cores hold.
#[derive(Debug, Default)]
pub struct ClientMemory([AtomicU64; Share::COUNT]);

impl ClientMemory {
    /// Returns the bytes of all shares.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.0
            .iter()
            .map(|bytes| bytes.load(Ordering::Relaxed))
            .sum()
    }

    pub(super) fn share_bytes(&self, share: Share) -> u64 {
        self.0[share as usize].load(Ordering::Relaxed)
    }
}

/// One core's part of the [`ClientMemory`].
pub(super) struct Ledger {
    all: Arc<ClientMemory>,
    held: [Cell<u64>; Share::COUNT],
    /// Part of `held` that `all` contains.
    told: [Cell<u64>; Share::COUNT],
}

impl Ledger {
    pub(super) fn new(all: Arc<ClientMemory>) -> Ledger {
        Ledger {
            all,
            held: Default::default(),
            told: Default::default(),
        }
    }

    /// Returns the bytes of this core.
    pub(super) fn own_bytes(&self, share: Share) -> u64 {
        self.held[share as usize].get()
    }

    /// Returns the bytes of all cores.
    pub(super) fn bytes(&self, share: Share) -> u64 {
        self.all.share_bytes(share) - self.told[share as usize].get() + self.own_bytes(share)
    }

    /// Returns the bytes of all cores and shares.
    pub(super) fn total_bytes(&self) -> u64 {
        Share::ALL.iter().map(|(share, _)| self.bytes(*share)).sum()
    }

    /// Counts `now` bytes in place of `before`. Returns whether the other cores were told.
    pub(super) fn account(&self, share: Share, before: u64, now: u64) -> bool {
        let (held, told) = (&self.held[share as usize], &self.told[share as usize]);
        held.set(held.get() - before + now);
        // Rounded down, so that nothing stays behind when the core holds nothing.
        let step = held.get() - held.get() % EDGE_HELD_STEP_BYTES;
        let change = step.wrapping_sub(told.replace(step));
        if change != 0 {
            self.all.0[share as usize].fetch_add(change, Ordering::Relaxed);
        }
        change != 0
    }
}

/// Bytes that count towards a share until this is dropped.
pub(super) struct Held {
    edge: Rc<Edge>,
    share: Share,
    bytes: u64,
}

impl Held {
    pub(super) fn new(edge: &Rc<Edge>, share: Share) -> Held {
        Held {
            edge: Rc::clone(edge),
            share,
            bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Counts `bytes` from now on. Returns false, and changes nothing, if the share has no room for them.
    pub(super) fn set(&mut self, bytes: usize) -> bool {
        let has_room = |more| match self.share {
            Share::Writes => self.edge.has_room_after_write(more),
            share => self.edge.has_room(share, more),
        };
        if bytes as u64 > self.bytes && !has_room(bytes as u64 - self.bytes) {
            self.edge.note_overload(
                "HTTP requests and responses exceed their memory budget",
                self.edge.clock.now(),
            );
            return false;
        }
        self.force(bytes);
        true
    }

    /// Counts `bytes` from now on, with or without room. Returns whether they are more than before.
    pub(super) fn force(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.bytes, bytes as u64);
        if before != self.bytes {
            self.edge.account(self.share, before, self.bytes);
        }
        self.bytes > before
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.force(0);
    }
}

/// Buffers that idle connections have given back.
#[derive(Default)]
pub(super) struct Buffers {
    /// All of `EDGE_READ_BUFFER_BYTES`, with leftovers in them.
    inputs: RefCell<Vec<Box<[u8]>>>,
    /// Empty, with the capacity of their last use.
    outputs: RefCell<Vec<Vec<u8>>>,
}

impl Buffers {
    /// A buffer to read into.
    pub(super) fn take_input(&self) -> Box<[u8]> {
        let idle = self.inputs.borrow_mut().pop();
        idle.unwrap_or_else(|| vec![0; EDGE_READ_BUFFER_BYTES].into_boxed_slice())
    }

    /// Gives it back; freed when enough are kept.
    pub(super) fn give_input(&self, buffer: Box<[u8]>) {
        let mut idle = self.inputs.borrow_mut();
        if idle.len() < EDGE_IDLE_BUFFERS_MAX && buffer.len() == EDGE_READ_BUFFER_BYTES {
            idle.push(buffer);
        }
    }

    /// An empty buffer to append to.
    pub(super) fn take_output(&self) -> Vec<u8> {
        self.outputs.borrow_mut().pop().unwrap_or_default()
    }

    /// Gives it back; freed when enough are kept, or when it has grown unusually large.
    pub(super) fn give_output(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut idle = self.outputs.borrow_mut();
        if idle.len() < EDGE_IDLE_BUFFERS_MAX && buffer.capacity() <= 2 * EDGE_OUTPUT_BYTES_MAX {
            idle.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a core sees its own bytes exactly, and those of other cores within a step.
    #[test]
    fn cores_share_one_count() {
        let all = Arc::new(ClientMemory::default());
        let [one, other] = [(); 2].map(|()| Ledger::new(Arc::clone(&all)));
        let large = 3 * EDGE_HELD_STEP_BYTES;
        one.account(Share::Watches, 0, large + 5);
        other.account(Share::Watches, 0, 7);
        assert_eq!(
            [one.bytes(Share::Watches), other.total_bytes()],
            [large + 5, large + 7]
        );
        one.account(Share::Watches, large + 5, 0);
        assert_eq!([all.held_bytes(), other.bytes(Share::Watches)], [0, 7]);
    }
}
