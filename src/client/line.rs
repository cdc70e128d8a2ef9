//! Socket of a client that blocks its thread: TCP or Unix, with or without TLS. Every wait has a deadline.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::url::{Url, socket_file};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::{ClientConfig, ClientConnection};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::{ClientError, now};
use kontiki_host::tls::{explain, for_host};

/// Bytes of one read.
const READ_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Line {
    socket: Socket,
    tls: Option<ClientConnection>,
}

impl Line {
    /// Connects within `time_max`. A Unix socket has no `addresses`.
    pub(crate) fn connect(
        url: &Url,
        addresses: &[SocketAddr],
        tls: Option<&Arc<ClientConfig>>,
        time_max: Duration,
        due: Instant,
    ) -> Result<Line, ClientError> {
        let socket = match socket_file(url.as_str()) {
            Some((file, _)) => {
                let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
                socket.connect_timeout(&SockAddr::unix(file)?, time_max)?;
                socket
            }
            None => kontiki_host::dial::connect(addresses, time_left(due)?.min(time_max))?,
        };
        socket.set_nonblocking(true)?;
        let session = |tls: &Arc<ClientConfig>| {
            let (config, name) = for_host(tls, url.host())?;
            ClientConnection::new(config, name).map_err(io::Error::other)
        };
        let tls = tls.map(session).transpose()?;
        Ok(Line { socket, tls })
    }

    /// Returns the address of the server, unless this is a Unix socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.socket.peer_addr().ok()?.as_socket()
    }

    /// Sends from the front of `out`, waits once for the socket, and appends the bytes that have arrived.
    /// Returns false at the end of the connection.
    pub(crate) fn exchange(
        &mut self,
        out: &mut Vec<u8>,
        into: &mut Vec<u8>,
        wait_max: Duration,
    ) -> io::Result<bool> {
        let has_more = match self.send(out) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => true,
            // The read reports the end, after the last bytes of the server, which may name the reason.
            sent => sent.unwrap_or(false),
        };
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, has_more);
        // After an interruption the caller waits again, for the time that is left.
        let _ = poll(
            &mut [PollFd::new(&self.socket, flags)],
            Timespec::try_from(wait_max).ok().as_ref(),
        );
        match self.receive(into) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            is_open => is_open,
        }
    }

    /// Returns whether the socket has input, or has ended.
    pub(crate) fn is_readable(&self) -> bool {
        let now = Timespec::default();
        poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&now))
            .is_ok_and(|count| count > 0)
    }

    /// Sends as much as the socket takes. Returns whether more can be sent as soon as it has room.
    fn send(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else {
            let sent = self.socket.write(out)?;
            out.drain(..sent);
            return Ok(!out.is_empty());
        };
        let taken = tls.writer().write(out)?;
        out.drain(..taken);
        tls.write_tls(&mut self.socket)?;
        Ok(tls.wants_write() || !out.is_empty() && !tls.is_handshaking())
    }

    fn receive(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        let Some(tls) = &mut self.tls else {
            let mut chunk = [0; READ_BYTES_MAX];
            let count = self.socket.read(&mut chunk)?;
            into.extend_from_slice(&chunk[..count]);
            return Ok(count > 0);
        };
        let count = tls.read_tls(&mut self.socket)?;
        let ready = tls
            .process_new_packets()
            .map_err(explain)?
            .plaintext_bytes_to_read();
        tls.reader().take(ready as u64).read_to_end(into)?;
        Ok(count > 0)
    }
}

/// Returns the time until a deadline that has not passed.
pub fn time_left(due: Instant) -> Result<Duration, ClientError> {
    Some(due.since(now()))
        .filter(|left| !left.is_zero())
        .ok_or(ClientError::Late)
}
