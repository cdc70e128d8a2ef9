//! Client connections as their calls see them: the client, and its place among the connections of the member.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Context;

use kontiki_runtime::io::doorbell::store_waker;

use super::edge::Edge;
use crate::budget::{Booking, Share, Urgency};
use crate::limits::{EDGE_CONNECTION_BYTES, EDGE_STREAMS_RESERVE_DIVISOR, EDGE_TLS_BYTES};
use crate::observe::counters::count;

/// Facts about a connection that its listener and its handshake have decided.
#[derive(Clone, Debug, Default)]
pub struct Client {
    pub offer: Offer,
    pub address: Option<SocketAddr>,
    /// Whether the client has connected to a loopback address or a Unix socket.
    pub is_on_loopback: bool,
    pub has_tls: bool,
    /// Whether the client has sent a certificate of a trusted CA.
    pub has_certificate: bool,
    /// Name in the verified certificate of the client, if that counts as a user.
    pub common_name: Option<Arc<str>>,
}

impl Client {
    fn memory_bytes(&self) -> usize {
        EDGE_CONNECTION_BYTES + usize::from(self.has_tls) * EDGE_TLS_BYTES
    }
}

/// Requests that a listener accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Offer {
    #[default]
    Everything,
    /// gRPC, while HTTP has listeners of its own.
    Calls,
    /// Pages and the JSON gateway.
    Http,
    /// Pages for probes, and no keys.
    Probes,
}

impl Edge {
    /// Connections that are open.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        self.notes.counters.connections.get() as usize
    }

    /// Returns the number of further connections that the member takes.
    #[must_use]
    pub fn connections_free(&self) -> usize {
        let open = self.config.loads.connections.load(Ordering::Relaxed);
        self.config.connections_max.saturating_sub(open)
    }

    /// Counts a new connection, unless there are too many or the core stops.
    pub(crate) fn admit(self: &Rc<Self>, client: &Client) -> Option<Admission> {
        let admission = self.reserve(client.address)?;
        admission.count_memory(client);
        count(&self.notes.counters.accepted);
        Some(admission)
    }

    /// Takes a place among the connections, unless there are too many or the core stops.
    pub(crate) fn reserve(self: &Rc<Self>, address: Option<SocketAddr>) -> Option<Admission> {
        if self.is_stopping() {
            count(&self.notes.counters.refused);
            return None;
        }
        if self.connections_free() == 0 {
            let error = format!(
                "the limit of {} client connections is reached; it depends on the limit of file descriptors: raise \
                 LimitNOFILE or ulimit -n, or find the client that leaks connections",
                self.config.connections_max
            );
            self.notes.rejected(address, &error);
            return None;
        }
        // Other shares do not count, so that unread responses cannot lock an operator out.
        if !self.budget.admits(
            Share::Connections,
            EDGE_CONNECTION_BYTES as u64,
            Urgency::Normal,
        ) {
            let error = "client connections exceed their memory budget: raise --memory-budget-bytes, or find the \
                         client that leaks connections";
            self.notes.rejected(address, error);
            self.budget
                .note_contention(Share::Connections, self.clock.now());
            return None;
        }
        Some(self.admit_moved(&Client::default()))
    }

    /// Admits a stream that keeps its connection for ever, and adds `stream_bytes` to it. No timer ends such streams, so
    /// they must leave room for operators.
    pub(crate) fn admit_stream(
        self: &Rc<Self>,
        client: &Client,
        stream_bytes: usize,
    ) -> Option<StreamPlace> {
        let bytes = (client.memory_bytes() + stream_bytes) as u64;
        let before = self
            .config
            .memory
            .stream_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        let place = StreamPlace {
            edge: Rc::clone(self),
            bytes,
        };
        let share_bytes = self.budget.bytes_max(Share::Connections);
        (before + bytes <= share_bytes - share_bytes / EDGE_STREAMS_RESERVE_DIVISOR)
            .then_some(place)
    }

    /// Counts a connection that another core had admitted.
    pub(crate) fn admit_moved(self: &Rc<Self>, client: &Client) -> Admission {
        count(&self.notes.counters.connections);
        let all = &self.config.loads.connections;
        all.fetch_add(1, Ordering::Relaxed);
        let admission = Admission {
            edge: Rc::clone(self),
            slot: self.connections.borrow_mut().insert(None),
            held: self.budget.hold(Share::Connections),
        };
        admission.count_memory(client);
        admission
    }
}

/// Result of [`Edge::admit_stream`]; given back on drop.
pub(crate) struct StreamPlace {
    edge: Rc<Edge>,
    bytes: u64,
}

impl Drop for StreamPlace {
    fn drop(&mut self) {
        let all = &self.edge.config.memory.stream_bytes;
        all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The place of one connection among those of its core; given back on drop.
pub(crate) struct Admission {
    edge: Rc<Edge>,
    slot: usize,
    held: Booking,
}

impl Admission {
    fn count_memory(&self, client: &Client) {
        self.held.set(client.memory_bytes());
    }

    /// Whether the core is stopping; if not, the task is woken when it does.
    pub(crate) fn is_stopping(&self, cx: &Context<'_>) -> bool {
        if self.edge.is_stopping() {
            return true;
        }
        store_waker(&mut self.edge.connections.borrow_mut()[self.slot], cx);
        false
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.edge.connections.borrow_mut().remove(self.slot);
        let open = &self.edge.notes.counters.connections;
        open.set(open.get() - 1);
        let all = &self.edge.config.loads.connections;
        all.fetch_sub(1, Ordering::Relaxed);
    }
}
