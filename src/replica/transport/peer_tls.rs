//! Records of a TLS connection between members.

use std::io::{self, BufRead, IoSlice, Write};
use std::task::{Context, Poll, ready};

use futures_rustls::TlsStream;
use rustls::Connection;
use socket2::Socket;

use kontiki_host::tls::explain;
use kontiki_runtime::io::net::TcpStream;

/// Size of one read from the socket: four records.
const READ_BYTES: usize = 64 << 10;

/// State of a connection after its handshake.
#[derive(Debug)]
pub(super) struct Records {
    connection: Connection,
    /// Plain bytes that are encrypted, and that the caller has not been told are sent.
    unreported_bytes: usize,
    /// Bytes of the last read from the socket.
    received: Vec<u8>,
    /// Part of them that the library has.
    taken_bytes: usize,
}

impl Records {
    pub(super) fn split(stream: TlsStream<TcpStream>) -> (TcpStream, Records) {
        let (stream, connection) = match stream {
            TlsStream::Client(stream) => {
                let (stream, connection) = stream.into_inner();
                (stream, connection.into())
            }
            TlsStream::Server(stream) => {
                let (stream, connection) = stream.into_inner();
                (stream, connection.into())
            }
        };
        let records = Records {
            connection,
            unreported_bytes: 0,
            received: Vec::new(),
            taken_bytes: 0,
        };
        (stream, records)
    }

    /// Sends a part of `pieces`, and returns its length once the kernel has all of its records. After `WouldBlock` the
    /// caller must offer the same bytes again.
    pub(super) fn send(&mut self, socket: &Socket, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        if self.unreported_bytes == 0 {
            self.unreported_bytes = self.connection.writer().write_vectored(pieces)?;
            self.flush(socket)?;
        }
        let offered = pieces.iter().map(|piece| piece.len()).sum();
        let count = self.unreported_bytes.min(offered);
        self.unreported_bytes -= count;
        Ok(count)
    }

    fn flush(&mut self, socket: &Socket) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Gathering(socket))?;
        }
        Ok(())
    }

    /// Appends plain bytes to the spare capacity of `buffer`, because growing it would copy a whole frame. Zero is the end
    /// of the stream. Frames have their own length and checksum, so an end without TLS's notice is no error.
    pub(super) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        stream: &TcpStream,
        buffer: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        let before = buffer.len();
        while self.take_plain(buffer) {
            if self.taken_bytes == self.received.len() {
                if buffer.len() > before {
                    break;
                }
                self.taken_bytes = 0;
                self.received.clear();
                self.received.reserve_exact(READ_BYTES);
                if ready!(stream.poll_receive(cx, &mut self.received))? == 0 {
                    break;
                }
            }
            let mut rest = &self.received[self.taken_bytes..];
            self.taken_bytes += self.connection.read_tls(&mut rest)?;
            self.connection.process_new_packets().map_err(explain)?;
        }
        Poll::Ready(Ok(buffer.len() - before))
    }

    /// Moves decrypted bytes to `buffer`. Returns false if they do not all fit, or if the peer has ended the stream.
    fn take_plain(&mut self, buffer: &mut Vec<u8>) -> bool {
        let mut reader = self.connection.reader();
        while let Ok(plain) = reader.fill_buf() {
            let count = plain.len().min(buffer.capacity() - buffer.len());
            if count == 0 {
                return false;
            }
            buffer.extend_from_slice(&plain[..count]);
            reader.consume(count);
        }
        true
    }
}

/// Socket that sends several slices with one system call, and raises no SIGPIPE.
pub(super) struct Gathering<'a>(pub(super) &'a Socket);

impl Write for Gathering<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send_with_flags(bytes, libc::MSG_NOSIGNAL)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match pieces {
            [only] => self.write(only),
            _ => self.0.send_vectored_with_flags(pieces, libc::MSG_NOSIGNAL),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
