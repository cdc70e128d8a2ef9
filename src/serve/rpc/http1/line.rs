//! The wire as the HTTP/1.1 library reads and writes it, and the bodies of streams, which leave without the library.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::rt::Write;
use kontiki_runtime::io::client_stream::Duplex;

use super::progress::{Phase, Progress, Serving};
use crate::limits::EDGE_HTTP1_READ_BYTES_MAX;
use crate::web::gateway::Pieces;
use crate::wire::Wire;

/// Body of a response that may last for ever.
pub(super) struct Stream {
    pub(super) pieces: Pieces,
    /// Unset for HTTP/1.0, where the end of the connection ends the body.
    pub(super) is_chunked: bool,
    pub(super) serving: Serving,
}

/// The wire of one HTTP/1.1 connection: a flush is a flush.
///
/// The library refuses malformed requests by itself, with a status and no text, and offers no way to change that. Those
/// responses are dropped here; `http1` writes etcd's.
pub(super) struct Line<IO> {
    pub(super) wire: Wire<IO>,
    progress: Rc<Progress>,
    /// Responses written to the wire.
    written: u64,
    /// Set between two parts of a large chunk, so that the core serves other connections.
    must_yield: bool,
    /// Set if the head of a stream has announced the end of the connection.
    is_closing: bool,
}

impl<IO: Duplex> Line<IO> {
    pub(super) fn new(wire: Wire<IO>, progress: Rc<Progress>) -> Line<IO> {
        Line {
            wire,
            progress,
            written: 0,
            must_yield: false,
            is_closing: false,
        }
    }

    /// Ready with true at the first byte of a request, and with false if none follows.
    pub(super) fn poll_request(
        &mut self,
        cx: &mut Context<'_>,
        is_stopping: bool,
    ) -> Poll<io::Result<bool>> {
        self.wire.begin_turn();
        while !is_stopping && self.wire.poll_unread(cx)?.is_ready() {
            // Some clients send an empty line after a body. It begins no request.
            let unread = self.wire.unread();
            let blank = unread
                .iter()
                .take_while(|byte| b"\r\n".contains(byte))
                .count();
            if unread.is_empty() || blank < unread.len() {
                return Poll::Ready(Ok(!unread.is_empty()));
            }
            self.wire.consume(blank);
        }
        if is_stopping {
            return Poll::Ready(Ok(false));
        }
        ready!(Pin::new(self).poll_flush(cx))?;
        Poll::Pending
    }

    /// Sends the body of a stream. Returns whether further requests may follow.
    pub(super) async fn send_stream(&mut self, mut stream: Stream) -> io::Result<bool> {
        while let Some(piece) = poll_fn(|cx| self.poll_piece(cx, &mut stream.pieces)).await? {
            if !stream.is_chunked {
                self.write(&piece).await?;
            } else if !piece.is_empty() {
                let size = format!("{:X}\r\n", piece.len());
                for part in [size.as_bytes(), &piece, b"\r\n"] {
                    self.write(part).await?;
                }
            }
        }
        if stream.is_chunked {
            self.write(b"0\r\n\r\n").await?;
        }
        drop((stream.pieces, stream.serving));
        poll_fn(|cx| Pin::new(&mut *self).poll_flush(cx)).await?;
        Ok(stream.is_chunked && !self.is_closing)
    }

    /// Returns the next piece of a stream. Flushes while there is none.
    fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
        pieces: &mut Pieces,
    ) -> Poll<io::Result<Option<Bytes>>> {
        let next = pieces.stream.as_mut().poll_next(cx);
        if next.is_pending() {
            ready!(Pin::new(self).poll_flush(cx))?;
        }
        next.map(Ok)
    }

    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = poll_fn(|cx| match Pin::new(&mut *self).poll_write(cx, bytes) {
                Poll::Pending if !self.wire.end_turn() => {
                    Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
                }
                written => written,
            });
            bytes = &bytes[written.await?..];
        }
        Ok(())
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
        let read = wire.poll_unread(cx);
        progress.is_reading.set(read.is_pending());
        ready!(read)?;
        progress.has_request.set(true);
        let (is_head, room) = (progress.phase.get() == Phase::Idle, into.remaining());
        if is_head
            && let Some((size, line)) = escape_v2_target(wire.unread())
            && line.len() <= room
        {
            into.put_slice(&line);
            wire.consume(size);
        } else {
            let count = wire.unread().len().min(room).min(EDGE_HTTP1_READ_BYTES_MAX);
            into.put_slice(&wire.unread()[..count]);
            wire.consume(count);
        }
        if is_head {
            progress
                .head_bytes
                .update(|bytes| bytes + room - into.remaining());
            if !progress.count_head(0) {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<IO: Duplex> Write for Line<IO> {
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
        if self.progress.has_stream_head.get() {
            // The library decides this by several headers, and has no method that tells.
            self.is_closing |= bytes
                .split(|&byte| byte == b'\n')
                .any(|line| line == b"Connection: close\r");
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
        self.progress.has_stream_head.set(false);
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
