//! The wire as the HTTP/1.1 library reads and writes it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use kontiki_runtime::io::client_stream::Duplex;

use super::progress::{Phase, Progress};
use crate::wire::Wire;

/// The wire of one HTTP/1.1 connection: a flush is a flush.
///
/// The library refuses malformed requests by itself, with a status and no text, and offers no way to change that. Those
/// responses are dropped here; `http1` writes etcd's.
pub(super) struct Line<IO> {
    wire: Wire<IO>,

    progress: Rc<Progress>,
    /// Responses written to the wire.
    written: u64,
    /// Set between two parts of a large chunk, so that the core serves other connections.
    must_yield: bool,
}

impl<IO> Line<IO> {
    pub(super) fn new(wire: Wire<IO>, progress: Rc<Progress>) -> Line<IO> {
        Line {
            wire,
            progress,
            written: 0,
            must_yield: false,
        }
    }

    pub(super) fn into_wire(self) -> Wire<IO> {
        self.wire
    }
}

impl<IO: Duplex> hyper::rt::Read for Line<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut into: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let Line { wire, progress, .. } = &mut *self;
        wire.begin_turn();
        ready!(wire.poll_unread(cx))?;
        progress.has_request.set(true);
        if progress.phase.get() == Phase::Idle
            && let Some((size, line)) = escape_v2_target(wire.unread())
            && line.len() <= into.remaining()
        {
            into.put_slice(&line);
            wire.consume(size);
            return Poll::Ready(Ok(()));
        }
        let count = wire.unread().len().min(into.remaining());
        into.put_slice(&wire.unread()[..count]);
        wire.consume(count);
        Poll::Ready(Ok(()))
    }
}

impl<IO: Duplex> hyper::rt::Write for Line<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.progress.phase.get() == Phase::Idle && self.written == self.progress.responses.get()
        {
            return Poll::Ready(Ok(bytes.len()));
        }
        if std::mem::take(&mut self.must_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let part = &bytes[..bytes.len().min(self.wire.output_bytes_max())];
        let taken = self.wire.poll_append(cx, &[IoSlice::new(part)]);
        self.progress.is_blocked.set(taken.is_pending());
        if taken.is_ready() {
            self.progress.stall.take();
            self.must_yield = part.len() < bytes.len();
        }
        taken
    }

    /// The library flushes at the end of each of its turns, and reads the next request only after the last response.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.written = self.progress.responses.get();
        let sent = self.wire.poll_send(cx);
        self.progress.is_blocked.set(sent.is_pending());
        if self.progress.phase.get() == Phase::Calling {
            // The library does not read during a response, so the watch of a client that has gone would stay.
            self.wire.begin_turn();
            while let Poll::Ready(has_more) = self.wire.poll_more(cx) {
                if !has_more? {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                }
            }
        }
        if !self.wire.end_turn() {
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }
        sent
    }

    /// Only flushes: `http1` closes the connection, and does not wait long for a slow client then.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let flushed = self.wire.poll_flush(cx);
        self.progress.is_blocked.set(flushed.is_pending());
        flushed
    }
}

/// Escapes the bytes in the target of a v2 request that etcd accepts and the library rejects, as in `?value={"a":1}`.
/// Returns the size of the request line up to the end of its target, and its replacement.
fn escape_v2_target(head: &[u8]) -> Option<(usize, Vec<u8>)> {
    let mut words = head.split(u8::is_ascii_whitespace);
    let (verb, target) = (words.next()?, words.next()?);
    if head[verb.len()] != b' ' || !target.starts_with(b"/v2/") {
        return None;
    }
    let size = verb.len() + 1 + target.len();
    let mut line = head[..=verb.len()].to_vec();
    for byte in target {
        match byte {
            b'"' | b'<' | b'>' | b'`' => line.extend(format!("%{byte:02X}").bytes()),
            _ => line.push(*byte),
        }
    }
    (line.len() > size).then_some((size, line))
}
