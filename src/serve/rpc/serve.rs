//! One connection from its first byte to its last: finds out the protocol and hands over.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kontiki_http2::PREFACE;
use kontiki_runtime::io::client_stream::Duplex;
use kontiki_runtime::io::net::Accepted;

use super::http1;
use super::http2::{Http2, Moving};
use crate::calls::connections::Admission;
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::limits::EDGE_FIRST_BYTES_MS_MAX;
use crate::observe::counters::count;
use crate::wire::Wire;

/// First byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// Protocol of a client, by its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// The whole preface of HTTP/2.
    Http2,
    /// Anything else; HTTP/1.1 answers what is not HTTP at all.
    Http1,
}

/// Serves one client until the connection is over.
///
/// `io` is an accepted socket; the connection owns it and closes it. Completes when the client has gone,
/// broke a limit, or the core has been stopped and the calls have ended. Returns the connection if it is to move to
/// another core instead.
pub async fn serve_connection<IO>(io: IO, edge: Rc<Edge>, client: Client) -> Option<Moving<IO>>
where
    IO: Duplex + 'static,
{
    let admission = edge.admit(&client)?;
    let mut wire = Wire::new(io, &edge.budget, client.has_tls);
    let protocol = poll_fn(|cx| poll_protocol(&mut wire, cx));
    let protocol = first_bytes(&edge, &admission, protocol).await;
    if let Some(reason) = wrong_port(wire.unread()) {
        edge.notes.rejected(client.address, reason);
    }
    match protocol {
        // Boxed, so that a connection has the memory of one protocol only.
        Some(Protocol::Http2) => {
            return Box::new(Http2::new(wire, edge, admission, client))
                .serve()
                .await;
        }
        Some(Protocol::Http1) => Box::pin(http1::serve(wire, edge, admission, client)).await,
        None => count(&edge.counters().expelled),
    }
    None
}

/// Returns whether the client of a port with both schemes speaks TLS. `None` if the connection is to be closed.
pub async fn speaks_tls(accepted: &Accepted, edge: &Rc<Edge>) -> Option<bool> {
    let admission = edge.reserve(Some(accepted.peer_addr()))?;
    let first = first_bytes(edge, &admission, accepted.first_byte()).await?;
    Some(first == TLS_HANDSHAKE)
}

/// Waits for `read`, for a limited time and until the core stops.
async fn first_bytes<T>(
    edge: &Edge,
    admission: &Admission,
    read: impl Future<Output = Option<T>>,
) -> Option<T> {
    let mut timer = edge
        .clock
        .sleep(Duration::from_millis(EDGE_FIRST_BYTES_MS_MAX));
    let over = poll_fn(|cx| match admission.is_stopping(cx) {
        true => Poll::Ready(None),
        false => timer.as_mut().poll(cx).map(|()| None),
    });
    futures_lite::future::or(read, over).await
}

/// Reads until the protocol is clear; none when the client has gone.
fn poll_protocol<IO>(wire: &mut Wire<IO>, cx: &mut Context<'_>) -> Poll<Option<Protocol>>
where
    IO: Duplex,
{
    loop {
        let unread = wire.unread();
        let compared = unread.len().min(PREFACE.len());
        if unread[..compared] != PREFACE[..compared] {
            return Poll::Ready(Some(Protocol::Http1));
        }
        if compared == PREFACE.len() {
            return Poll::Ready(Some(Protocol::Http2));
        }
        match ready!(wire.poll_more(cx)) {
            Ok(true) => {}
            Ok(false) | Err(_) => return Poll::Ready(None),
        }
    }
}

/// Recognises the first bytes of programs that were given the wrong URL.
fn wrong_port(first: &[u8]) -> Option<&'static str> {
    match first {
        [TLS_HANDSHAKE, 3, ..] => {
            Some("the client sent TLS to a port without it: use an http:// URL")
        }
        [b'K', b'T', b'K', ..] => Some(
            "a member connected to this client port as if it were a peer port: check its --initial-cluster",
        ),
        _ => None,
    }
}
