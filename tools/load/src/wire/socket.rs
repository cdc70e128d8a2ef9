//! Non-blocking socket, plain or through TLS.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use kontiki_host::tls::{explain, for_host};
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustls::{ClientConfig, ClientConnection};

use super::Endpoint;

/// Name of HTTP/2 in the handshake.
pub(super) const HTTP2: &[u8] = b"h2";
/// Limit of plaintext that TLS buffers. The rest stays in the connection, and counts against its limit.
const PLAINTEXT_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub struct Socket {
    stream: TcpStream,
    tls: Option<Box<Tls>>,
}

#[derive(Debug)]
struct Tls {
    session: ClientConnection,
    /// Set after the handshake, if the server accepts HTTP/2.
    agreed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    Bytes(usize),
    /// No data at the moment.
    Nothing,
    /// Closed by the server.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// Everything was sent that can be. A TLS handshake may still wait for the server.
    All,
    /// The socket's buffer is full. Continue when it is writable.
    Part,
}

impl Socket {
    /// Starts to connect. The socket becomes writable when it is connected or has failed: see [`Socket::connected`].
    pub fn connect(
        endpoint: &Endpoint,
        address: SocketAddr,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Socket> {
        let family = match address {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
        // Otherwise the kernel keeps sending after an exit, and late puts would create deleted keys again.
        set_socket_linger(&socket, Some(Duration::ZERO))?;
        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        match rustix::net::connect(&stream, &address) {
            Ok(()) | Err(rustix::io::Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let tls = match tls.filter(|_| endpoint.is_secure()) {
            None => None,
            Some(config) => {
                let (config, name) = for_host(config, endpoint.host())?;
                let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
                session.set_buffer_limit(Some(PLAINTEXT_BYTES_MAX));
                let agreed = false;
                Some(Box::new(Tls { session, agreed }))
            }
        };
        Ok(Socket { stream, tls })
    }

    /// Returns the error of a failed connection attempt. Called when the socket becomes writable for the first time.
    pub fn connected(&self) -> io::Result<()> {
        self.stream.take_error()?.map_or(Ok(()), Err)
    }

    /// Reads the available data. Errors include a server certificate that is not trusted.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<Received> {
        let read = match &mut self.tls {
            None => self.stream.read(into),
            Some(tls) => tls.read(&mut self.stream, into),
        };
        match read {
            Ok(0) => Ok(Received::End),
            Ok(count) => Ok(Received::Bytes(count)),
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(Received::Nothing),
                _ => Err(error),
            },
        }
    }

    /// Sends the bytes in `out`, and removes those that were sent.
    pub fn send(&mut self, out: &mut Vec<u8>) -> io::Result<Sent> {
        if let Some(tls) = &mut self.tls {
            return tls.send(&mut self.stream, out);
        }
        let mut sent = 0;
        while sent < out.len() {
            match self.stream.write(&out[sent..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        out.drain(..sent);
        Ok(if out.is_empty() {
            Sent::All
        } else {
            Sent::Part
        })
    }

    /// Returns whether TLS itself has data to send: a handshake or an alert.
    pub fn wants_send(&self) -> bool {
        self.tls
            .as_ref()
            .is_some_and(|tls| tls.session.wants_write())
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Tls {
    /// Gives plaintext to TLS only while TLS has no unsent data, so that `out` shows how fast the server reads.
    fn send(&mut self, stream: &mut TcpStream, out: &mut Vec<u8>) -> io::Result<Sent> {
        let mut taken = 0;
        let sent = loop {
            match self.write_tls(stream) {
                Ok(Sent::All) if taken < out.len() => {}
                sent => break sent,
            }
            let size = (out.len() - taken).min(PLAINTEXT_BYTES_MAX);
            match self.session.writer().write(&out[taken..taken + size]) {
                // TLS buffers no more before the end of the handshake.
                Ok(0) => break Ok(Sent::All),
                Ok(count) => taken += count,
                Err(error) => break Err(error),
            }
        };
        out.drain(..taken);
        sent
    }

    /// Sends the encrypted data.
    fn write_tls(&mut self, stream: &mut TcpStream) -> io::Result<Sent> {
        while self.session.wants_write() {
            match self.session.write_tls(stream) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Sent::Part),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Sent::All)
    }

    fn read(&mut self, stream: &mut TcpStream, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if self.session.read_tls(stream)? == 0 {
                return Ok(0);
            }
            if let Err(error) = self.session.process_new_packets() {
                // Send the alert with the reason; ignore errors.
                let _ = self.session.write_tls(stream);
                return Err(explain(error));
            }
            if !self.agreed && !self.session.is_handshaking() {
                if self.session.alpn_protocol() != Some(HTTP2) {
                    return Err(io::Error::other(
                        "the server does not offer HTTP/2 in its handshake",
                    ));
                }
                self.agreed = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use kontiki_host::tls::ClientFiles;
    use rustix::event::{PollFd, PollFlags, poll};
    use rustls::crypto::aws_lc_rs;
    use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;

    fn server_config() -> Arc<ServerConfig> {
        let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a pair");
        let key = PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der());
        let mut config =
            ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .expect("usual versions")
                .with_no_client_auth()
                .with_single_cert(vec![signed.cert.der().clone()], PrivateKeyDer::from(key))
                .expect("a pair");
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Arc::new(config)
    }

    fn wait(socket: &Socket, flags: PollFlags) {
        poll(&mut [PollFd::new(socket, flags)], None).expect("it becomes ready");
    }

    /// Goal: bytes that have not left when the socket is closed never arrive.
    #[test]
    fn close_discards_unsent_bytes() {
        const BYTES: usize = 48 * 1024 * 1024;
        let listener = kontiki_harness::server::free_listener().expect("a free port");
        let address = listener.local_addr().expect("bound");
        let endpoint = Endpoint::parse(&format!("http://{address}")).expect("an endpoint");
        let mut socket = Socket::connect(&endpoint, address, None).expect("a socket");
        let (mut server, _) = listener.accept().expect("a client");
        let mut out = vec![0; BYTES];
        assert_eq!(socket.send(&mut out).expect("it is connected"), Sent::Part);
        drop(socket);
        let mut received = Vec::new();
        let error = server.read_to_end(&mut received).expect_err("a reset");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        assert!(received.len() < BYTES - out.len());
    }

    /// Goal: what a server does not read stays with the caller, and goes in order, whole, when it reads.
    #[test]
    fn a_server_that_does_not_read() {
        // Far more than the kernel holds for one connection.
        const BYTES: usize = 48 * 1024 * 1024;
        let listener = kontiki_harness::server::free_listener().expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (go, gone) = mpsc::channel();
        let server = std::thread::spawn(move || {
            let (stream, _) = listener.accept().expect("a client");
            let session = ServerConnection::new(server_config()).expect("a session");
            let mut stream = StreamOwned::new(session, stream);
            // The handshake, and one byte in each direction.
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("a byte");
            stream.write_all(&byte).expect("a byte");
            gone.recv().expect("the client has sent what goes");
            let mut all = vec![0; BYTES];
            stream.read_exact(&mut all).expect("all bytes");
            all
        });
        let endpoint = Endpoint::parse(&format!("https://{address}")).expect("an endpoint");
        let files = ClientFiles {
            trusts_all: true,
            ..ClientFiles::default()
        };
        let config = files.load(HTTP2).expect("a client");
        let mut socket = Socket::connect(&endpoint, address, Some(&config)).expect("a socket");
        wait(&socket, PollFlags::OUT);
        socket.connected().expect("it listens");
        // Before the handshake is over no more than the bound is taken either.
        let mut out = vec![7; 1 + PLAINTEXT_BYTES_MAX];
        let mut buffer = [0; 100];
        assert_eq!(socket.send(&mut out).expect("it is connected"), Sent::All);
        assert_eq!(out, [7]);
        while socket.read(&mut buffer).expect("a handshake") == Received::Nothing {
            socket.send(&mut out).expect("it is connected");
            wait(&socket, PollFlags::IN);
        }
        let expected: Vec<u8> = (0..BYTES - PLAINTEXT_BYTES_MAX)
            .map(|at| (at / 1000) as u8)
            .collect();
        out.extend_from_slice(&expected);
        assert_eq!(socket.send(&mut out).expect("it is connected"), Sent::Part);
        assert!(out.len() > BYTES / 2, "{} bytes are left", out.len());
        go.send(()).expect("the server waits");
        while socket.send(&mut out).expect("it is connected") == Sent::Part {
            wait(&socket, PollFlags::OUT);
        }
        let read = server.join().expect("the server reads");
        assert!(read[PLAINTEXT_BYTES_MAX..] == expected, "in order");
    }
}
