//! Memory that clients make a member hold: its shares, their counts, and idle buffers.
//!
//! All cores draw on one budget. Each core counts exactly, and tells the others in steps, so that a small call touches no
//! shared cache line for writing. [`Budget::admits`] checks a share's limit, and [`Booking`] is the only way to book bytes.

pub(crate) mod fairness;
pub(crate) mod loan;
pub(crate) mod semaphore;
pub(crate) mod stall;
pub(crate) mod waiter;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam::atomic::AtomicCell;
use kontiki_engine::base::{CoreId, Instant};
use kontiki_runtime::io::core_clock::Clock;
use kontiki_runtime::io::memory_budget;
use kontiki_runtime::io::spread::Loads;

use self::fairness::{GROUPS, GroupMemory, Groups};
use self::waiter::Line;
use crate::limits::{
    EDGE_BUFFERS_SHORT_DIVISOR, EDGE_CONNECTION_WINDOW_BYTES, EDGE_CONNECTIONS_BYTES_MIN,
    EDGE_HELD_STEP_BYTES, EDGE_IDLE_BUFFERS_MAX, EDGE_OUTPUT_BYTES_MAX, EDGE_OUTPUT_BYTES_SHORT,
    EDGE_READ_BUFFER_BYTES, EDGE_SPARE_FACTOR, EDGE_TICK_MS, EDGE_URGENT_BYTES,
    EDGE_WRITE_RESPONSES_FACTOR,
};

/// Share of the memory of clients. Each kind of use has its own, so that clients that read slowly leave room for all
/// other calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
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
    /// Snapshots and hashes. They never wait for room: their number and their sorts have limits.
    Backups,
    /// Calls that wait for room in another share, with the bytes that have arrived.
    Waiting,
    /// Whole requests that are received before their turn. They get only what all other shares leave free.
    Loans,
    /// State of connections, with that of TLS, and of their request or stream over HTTP/1.1.
    Connections,
    /// Bytes that connections have read and not handled, or written and not sent.
    Buffers,
}

impl Share {
    pub(crate) const COUNT: usize = Share::Buffers as usize + 1;

    /// Names in the metrics.
    pub(crate) const ALL: [(Share, &str); Share::COUNT] = [
        (Share::Calls, "calls"),
        (Share::Watches, "watches"),
        (Share::Metrics, "metrics"),
        (Share::Listings, "reads"),
        (Share::Writes, "writes"),
        (Share::Sorts, "sorts"),
        (Share::Backups, "backups"),
        (Share::Waiting, "waiting"),
        (Share::Loans, "loans"),
        (Share::Connections, "connections"),
        (Share::Buffers, "buffers"),
    ];
}

/// Priority of a request for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Work that can wait, or has not begun. The sum of all shares limits it too.
    Low,
    Normal,
    /// Work that may use its share's reserve: a renewal, a probe, the response to an applied write, or a reading client.
    High,
}

/// Bytes that the clients of all cores hold.
#[derive(Debug, Default)]
pub struct ClientMemory {
    shares: [AtomicU64; Share::COUNT],
    groups: GroupMemory,
    /// Time until which each share counts as contended, in nanoseconds.
    contended_until: [AtomicU64; Share::COUNT],
    uploads: OnceLock<Box<[Uploads]>>,
    /// Has a further reference for each connection with a wide window.
    wide_windows: Arc<()>,
    /// Part of [`Share::Connections`] that belongs to connections with one lasting stream.
    pub(crate) stream_bytes: AtomicU64,
}

/// Uploads of all connections from one address. A proxy may spread the requests of one client over them.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    /// Last time at which an upload advanced.
    pub(crate) advanced: AtomicCell<Instant>,
    /// Time until which they count as blocked.
    pub(crate) blocked_until: AtomicCell<Instant>,
}

impl ClientMemory {
    /// Returns the bytes of all shares.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.shares
            .iter()
            .map(|bytes| bytes.load(Ordering::Relaxed))
            .sum()
    }

    pub(crate) fn share_bytes(&self, share: Share) -> u64 {
        self.shares[share as usize].load(Ordering::Relaxed)
    }
}

/// One core's part of the [`ClientMemory`].
pub(crate) struct Budget {
    all: Arc<ClientMemory>,
    /// Memory for the clients of all cores under any memory budget.
    held_bytes_max: u64,
    held: [Cell<u64>; Share::COUNT],
    /// Part of `held` that `all` contains.
    told: [Cell<u64>; Share::COUNT],
    /// The memory of a core counts as its load.
    loads: Arc<Loads>,
    core: CoreId,
    clock: Rc<dyn Clock>,
    lines: [Line; Share::COUNT],
    pub(crate) buffers: Buffers,
}

impl Budget {
    pub(crate) fn new(
        all: Arc<ClientMemory>,
        held_bytes_max: u64,
        core: CoreId,
        loads: Arc<Loads>,
        clock: Rc<dyn Clock>,
    ) -> Rc<Budget> {
        Rc::new(Budget {
            all,
            held_bytes_max,
            held: Default::default(),
            told: Default::default(),
            loads,
            core,
            clock,
            lines: Default::default(),
            buffers: Buffers::default(),
        })
    }

    /// Returns an empty booking in a share.
    pub(crate) fn hold(self: &Rc<Self>, share: Share) -> Booking {
        Booking {
            budget: Rc::clone(self),
            share,
            groups: None,
            bytes: Cell::new(0),
        }
    }

    /// Returns whether the clients of all cores may hold `more` bytes in a share.
    pub(crate) fn admits(&self, share: Share, more: u64, urgency: Urgency) -> bool {
        let bytes_max = self.bytes_max(share);
        let bytes_max = match (urgency, share) {
            (Urgency::High, Share::Calls) => bytes_max + EDGE_URGENT_BYTES,
            (Urgency::High, Share::Watches | Share::Connections) => {
                bytes_max + self.reserve_bytes(share)
            }
            (Urgency::High, Share::Writes) => EDGE_WRITE_RESPONSES_FACTOR * bytes_max,
            (Urgency::High, Share::Buffers) => bytes_max + bytes_max / EDGE_BUFFERS_SHORT_DIVISOR,
            (_, Share::Loans) => return self.total_bytes() + more <= bytes_max,
            _ => bytes_max,
        };
        self.bytes(share) + more <= bytes_max
            && (!matches!(urgency, Urgency::Low)
                || self.total_bytes() + more
                    <= EDGE_SPARE_FACTOR * self.bytes_max(Share::Connections))
    }

    /// Returns the bytes of a share that heavy clients leave to light ones.
    pub(crate) fn reserve_bytes(&self, share: Share) -> u64 {
        self.bytes_max(share) / 4
    }

    /// Returns the permission for a wide window, if all that such connections can have in flight could wait.
    pub(crate) fn wide_window(&self) -> Option<Arc<()>> {
        let count_max =
            self.bytes_max(Share::Waiting) / 4 / u64::from(EDGE_CONNECTION_WINDOW_BYTES);
        let all = &self.all.wide_windows;
        (Arc::strong_count(all) as u64 <= count_max).then(|| Arc::clone(all))
    }

    pub(crate) fn uploads(&self, groups: Groups) -> &Uploads {
        let new = || (0..GROUPS).map(|_| Uploads::default()).collect();
        &self.all.uploads.get_or_init(new)[groups.address()]
    }

    /// Tells the connections of all cores, for their next tick, that a client waits for a share.
    pub(crate) fn note_contention(&self, share: Share, now: Instant) {
        let until = now + Duration::from_millis(EDGE_TICK_MS);
        self.all.contended_until[share as usize].store(until.0, Ordering::Relaxed);
    }

    /// Returns whether a stalled client in this share is in the way of others.
    pub(crate) fn is_contended(&self, share: Share) -> bool {
        self.clock.now().0 < self.all.contended_until[share as usize].load(Ordering::Relaxed)
            // Buffers cannot wait.
            || share == Share::Buffers && self.is_half_full(share)
    }

    pub(crate) fn is_half_full(&self, share: Share) -> bool {
        self.bytes(share) > self.bytes_max(share) / 2
    }

    /// Returns the unsent bytes of a connection above which it writes no more. They are few while buffers are scarce.
    pub(crate) fn output_bytes_max(&self) -> usize {
        let plenty = self.bytes_max(Share::Buffers) / EDGE_BUFFERS_SHORT_DIVISOR;
        match self.bytes(Share::Buffers) <= plenty {
            true => EDGE_OUTPUT_BYTES_MAX,
            false => EDGE_OUTPUT_BYTES_SHORT,
        }
    }

    /// Returns the memory for the clients of all cores, of which the limits of the shares are parts.
    pub(crate) fn client_bytes(&self) -> u64 {
        memory_budget::client_bytes(self.held_bytes_max)
    }

    pub(crate) fn bytes_max(&self, share: Share) -> u64 {
        let all = self.client_bytes();
        match share {
            Share::Metrics => all / 32,
            Share::Calls | Share::Watches => all / 4,
            Share::Listings | Share::Writes => all / 2,
            Share::Sorts | Share::Backups | Share::Loans => all,
            Share::Connections => all.max(EDGE_CONNECTIONS_BYTES_MIN),
            // It borrows what the other shares leave: their sum limits it too.
            Share::Waiting => self.bytes_max(Share::Connections),
            Share::Buffers => self.bytes_max(Share::Connections) / 2,
        }
    }

    /// Returns the bytes of this core.
    pub(crate) fn own_bytes(&self, share: Share) -> u64 {
        self.held[share as usize].get()
    }

    /// Returns the bytes of all cores and shares.
    pub(crate) fn total_bytes(&self) -> u64 {
        Share::ALL.iter().map(|(share, _)| self.bytes(*share)).sum()
    }

    /// Returns the bytes of all cores.
    fn bytes(&self, share: Share) -> u64 {
        self.all.share_bytes(share) - self.told[share as usize].get() + self.own_bytes(share)
    }

    /// Counts `now` bytes in place of `before`.
    fn account(&self, share: Share, before: u64, now: u64) {
        let (held, told) = (&self.held[share as usize], &self.told[share as usize]);
        held.set(held.get() - before + now);
        if now < before {
            self.lines[share as usize].wake_first();
        }
        // Rounded down, so that nothing stays behind when the core holds nothing.
        let step = held.get() - held.get() % EDGE_HELD_STEP_BYTES;
        let change = step.wrapping_sub(told.replace(step));
        if change != 0 {
            self.all.shares[share as usize].fetch_add(change, Ordering::Relaxed);
            let percent = |share| 100 * self.own_bytes(share) / self.bytes_max(share).max(1);
            let bursty = [Share::Watches, Share::Listings, Share::Writes].map(percent);
            self.loads
                .set_memory(self.core, bursty.into_iter().fold(0, u64::max));
        }
    }
}

/// Bytes that count towards a share until this is dropped.
pub(crate) struct Booking {
    budget: Rc<Budget>,
    share: Share,
    groups: Option<Groups>,
    bytes: Cell<usize>,
}

impl Booking {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Counts `bytes` from now on. Returns false, and changes nothing, if the share has no room for them.
    pub(crate) fn try_set(&self, bytes: usize) -> bool {
        // A write has been applied before its response is counted. A leak of watches must not stop HTTP streams,
        // nor a leak of connections their requests.
        let urgency = match self.share {
            Share::Writes | Share::Watches | Share::Connections => Urgency::High,
            _ => Urgency::Normal,
        };
        let more = bytes.saturating_sub(self.bytes()) as u64;
        let fits = more == 0 || self.budget.admits(self.share, more, urgency);
        if fits {
            self.set(bytes);
        }
        fits
    }

    /// Counts `bytes` from now on, with or without room.
    pub(crate) fn set(&self, bytes: usize) {
        let before = self.bytes.replace(bytes);
        if before != bytes {
            self.budget.account(self.share, before as u64, bytes as u64);
            self.count_for_groups(before, bytes);
        }
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.set(self.bytes() + bytes);
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.set(self.bytes() - bytes);
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Buffers that idle connections have given back.
#[derive(Default)]
pub(crate) struct Buffers {
    /// All of `EDGE_READ_BUFFER_BYTES`, with leftovers in them.
    inputs: RefCell<Vec<Box<[u8]>>>,
    /// Empty, with the capacity of their last use.
    outputs: RefCell<Vec<Vec<u8>>>,
}

impl Buffers {
    /// A buffer to read into.
    pub(crate) fn take_input(&self) -> Box<[u8]> {
        let idle = self.inputs.borrow_mut().pop();
        idle.unwrap_or_else(|| vec![0; EDGE_READ_BUFFER_BYTES].into_boxed_slice())
    }

    /// Gives it back; freed when enough are kept.
    pub(crate) fn give_input(&self, buffer: Box<[u8]>) {
        let mut idle = self.inputs.borrow_mut();
        if idle.len() < EDGE_IDLE_BUFFERS_MAX && buffer.len() == EDGE_READ_BUFFER_BYTES {
            idle.push(buffer);
        }
    }

    /// An empty buffer to append to.
    pub(crate) fn take_output(&self) -> Vec<u8> {
        self.outputs.borrow_mut().pop().unwrap_or_default()
    }

    /// Gives it back; freed when enough are kept, or when it has grown unusually large.
    pub(crate) fn give_output(&self, mut buffer: Vec<u8>) {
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
    use kontiki_host::clock;
    use kontiki_runtime::io::core_clock::CoreClock;

    pub(super) fn budget(all: Arc<ClientMemory>, held_bytes_max: u64) -> Rc<Budget> {
        let clock = Rc::new(CoreClock(clock::Clock::new()));
        Budget::new(all, held_bytes_max, CoreId(0), Arc::default(), clock)
    }

    /// Goal: a core sees its own bytes exactly, and those of other cores within a step.
    #[test]
    fn cores_share_one_count() {
        let all = Arc::new(ClientMemory::default());
        let [one, other] = [(); 2].map(|()| budget(Arc::clone(&all), 0));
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
