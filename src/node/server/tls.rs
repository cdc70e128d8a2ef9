//! Start of a port's TLS, and the beginning of TLS connections on the client port, within bounds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_lite::future::{or, yield_now};
use futures_rustls::TlsStream;
use kontiki_datadir::self_signed;
use kontiki_host::tls::TlsError;
use kontiki_runtime::io::client_stream::ClientStream;
use kontiki_runtime::io::executor::{note_heavy_work, sleep, timeout};
use kontiki_runtime::io::net::Accepted;
use kontiki_runtime::tls::{Tls, TlsSettings};
use kontiki_serve::rpc::Edge;

use crate::limits::{
    HANDSHAKE_CHECK_PAUSE, HANDSHAKE_CROWDED_TIME_MAX, HANDSHAKE_SOURCES_MIN, HANDSHAKE_TIME_MAX,
    HANDSHAKES_MAX,
};

/// Starts the TLS of a port. First writes its self-signed certificate, if the port has none that stays valid.
pub(super) fn start(settings: &TlsSettings) -> Result<Arc<Tls>, TlsError> {
    if let Some(content) = &settings.self_signed {
        self_signed::ensure(content, &settings.cert_file, &settings.key_file)?;
    }
    Tls::start(settings.clone())
}

/// Handshakes of one core that are under way.
pub(super) struct Handshakes {
    count_max: usize,
    count: Cell<usize>,
    by_source: RefCell<BTreeMap<IpAddr, usize>>,
}

impl Handshakes {
    /// Returns the handshakes of a core that accepts connections for this many cores.
    pub(super) fn new(core_count: usize) -> Handshakes {
        Handshakes {
            count_max: core_count * HANDSHAKES_MAX,
            count: Cell::new(0),
            by_source: RefCell::default(),
        }
    }

    /// Does the handshake of a connection. Returns none if the client fails or takes too long, or while there are too many others.
    pub(super) async fn accept(
        &self,
        tls: &Tls,
        accepted: Accepted,
        edge: &Edge,
    ) -> Option<Box<TlsStream<ClientStream>>> {
        let peer = accepted.peer_addr();
        if !self.begin(peer.ip(), self.places(edge)) {
            edge.notes
                .rejected(Some(peer), "too many connections or handshakes at a time");
            return None;
        }
        note_heavy_work();
        yield_now().await;
        let handshake = or(
            tls.accept(ClientStream::from(accepted)),
            self.crowded_out(edge),
        );
        let outcome = timeout(HANDSHAKE_TIME_MAX, handshake).await;
        self.end(peer.ip());
        match outcome {
            Ok(Ok(stream)) => return Some(Box::new(stream)),
            // Load balancers connect and close, every few seconds.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Ok(Err(error)) => edge.notes.rejected(Some(peer), &error.to_string()),
            Err(_) => edge
                .notes
                .rejected(Some(peer), "the TLS handshake timed out"),
        }
        None
    }

    /// Returns the limit of handshakes. Each holds a descriptor, as a connection does.
    fn places(&self, edge: &Edge) -> usize {
        self.count_max.min(edge.connections_free())
    }

    /// Fails when a handshake is slow and half of the places are taken. One address cannot take as many.
    async fn crowded_out<T>(&self, edge: &Edge) -> io::Result<T> {
        sleep(HANDSHAKE_CROWDED_TIME_MAX).await;
        while 2 * self.count.get() < self.places(edge) {
            sleep(HANDSHAKE_CHECK_PAUSE).await;
        }
        Err(io::Error::other(
            "the TLS handshake is slow, and too many other handshakes are in progress",
        ))
    }

    fn begin(&self, source: IpAddr, count_max: usize) -> bool {
        let mut by_source = self.by_source.borrow_mut();
        let own = by_source.get(&source).copied().unwrap_or(0);
        let has_room = self.count.get() < count_max && own * HANDSHAKE_SOURCES_MIN < count_max;
        if has_room {
            by_source.insert(source, own + 1);
            self.count.update(|count| count + 1);
        }
        has_room
    }

    fn end(&self, source: IpAddr) {
        self.count.update(|count| count - 1);
        let mut by_source = self.by_source.borrow_mut();
        if let Some(own @ 2..) = by_source.remove(&source) {
            by_source.insert(source, own - 1);
        }
    }
}
