//! Connection of a client, whose reads and writes share system calls with those of the core's other clients.
//!
//! It is an ordinary stream on both back ends: a write may be buffered, and a flush completes when the kernel has the
//! bytes. The core sends buffered bytes by itself, so a caller that need not know when uses [`Duplex::poll_pass_on`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::io::{AsyncRead, AsyncWrite};
use futures_rustls::TlsStream;
use rustix::net::SendFlags;

use super::net::{Accepted, TcpStream};
use super::reactor::batch::{Buffers, Output};

/// Stream of one connection, with or without TLS. The defaults are those of a stream without batches.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin {
    /// Flushes, except for bytes that the core is about to send. Pending only if the socket is full. If the core then
    /// finds it full or broken, it wakes the task, which must call this again.
    fn poll_pass_on(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self).poll_flush(cx)
    }

    /// Returns the memory of bytes that wait for the task to read them, or for room in the socket.
    fn leftover_bytes(&self) -> usize {
        0
    }

    /// Releases the stream from this core. Must be called before it is sent to another one.
    fn leave_core(&mut self) {}
}

/// Connection of a client.
#[derive(Debug)]
pub struct ClientStream {
    tcp: TcpStream,
    /// Leftover bytes, while the stream is between two cores.
    moving: Option<Box<Buffers>>,
}

impl From<Accepted> for ClientStream {
    fn from(accepted: Accepted) -> ClientStream {
        ClientStream {
            tcp: accepted.into_stream(),
            moving: None,
        }
    }
}

impl ClientStream {
    /// Gives this core the bytes that the stream has brought from another one.
    fn arrive(&mut self) {
        if let Some(brought) = self.moving.take() {
            self.tcp.watched().with_buffers(|own| *own = *brought);
        }
    }

    /// Sends the buffered bytes with plain calls: all of them, or only those that no batch will send.
    fn poll_unsent(&mut self, cx: &mut Context<'_>, with_queued: bool) -> Poll<io::Result<()>> {
        self.arrive();
        let unsent = self.tcp.watched().with_buffers(|own| {
            let is_ours = match own.output {
                Output::Empty => false,
                Output::Queued(_) => with_queued,
                Output::Unsent(_) => true,
            };
            is_ours.then(|| std::mem::take(&mut own.output))
        });
        let Some(Output::Queued(mut unsent) | Output::Unsent(mut unsent)) = unsent else {
            return Poll::Ready(Ok(()));
        };
        while !unsent.is_empty() {
            match Pin::new(&mut self.tcp).poll_write(cx, &unsent) {
                Poll::Ready(Ok(count)) => drop(unsent.drain(..count)),
                stopped => {
                    let rest = Output::Unsent(unsent);
                    self.tcp.watched().with_buffers(|own| own.output = rest);
                    return stopped.map_ok(drop);
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Takes the stream's bytes from this core, and sends those that the socket has room for.
    fn take_buffers(&mut self) -> Buffers {
        let mut buffers = match self.moving.take() {
            Some(brought) => *brought,
            None => self.tcp.watched().take_buffers(),
        };
        if let Output::Queued(bytes) | Output::Unsent(bytes) = &buffers.output {
            let sent = rustix::net::send(self.tcp.socket(), bytes, SendFlags::NOSIGNAL);
            // The next write reports an error again.
            buffers.output = Output::rest(bytes, sent.unwrap_or(0));
        }
        buffers
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        self.take_buffers();
    }
}

impl Duplex for ClientStream {
    fn poll_pass_on(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unsent(cx, false)
    }

    fn leftover_bytes(&self) -> usize {
        match &self.moving {
            Some(brought) => brought.leftover_bytes(),
            None => self.tcp.watched().with_buffers(|own| own.leftover_bytes()),
        }
    }

    fn leave_core(&mut self) {
        self.moving = Some(Box::new(self.take_buffers()));
        self.tcp.leave_core();
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.arrive();
        match self.tcp.watched().read_batched(buffer) {
            Some(received) => Poll::Ready(received),
            None => Pin::new(&mut self.tcp).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.arrive();
        if let Some(size) = self.tcp.watched().queue(pieces, cx.waker()) {
            return Poll::Ready(Ok(size));
        }
        ready!(self.poll_unsent(cx, true))?;
        Pin::new(&mut self.tcp).poll_write_vectored(cx, pieces)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unsent(cx, true)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx, true))?;
        Pin::new(&mut self.tcp).poll_close(cx)
    }
}

/// The library keeps the records that its socket has no room for, and sends them only in a write or a flush.
///
/// Boxed, because the task of a connection has room for several copies of its stream.
impl Duplex for Box<TlsStream<ClientStream>> {
    fn poll_pass_on(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            (_, session) if session.wants_write() => Pin::new(self).poll_flush(cx),
            (stream, _) => stream.poll_pass_on(cx),
        }
    }

    fn leftover_bytes(&self) -> usize {
        self.get_ref().0.leftover_bytes()
    }

    fn leave_core(&mut self) {
        self.get_mut().0.leave_core();
    }
}

#[cfg(test)]
mod tests;
