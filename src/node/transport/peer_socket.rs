//! Sockets between members.
//!
//! Adds what the library's streams lack: writes that gather several slices, reads into memory that is not zeroed first,
//! the kernel's timeouts for a silent peer, and names that a background thread resolves. The descriptor is held twice,
//! by the library's stream for waiting and by a plain socket for the system calls.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future::or;
use futures_lite::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use futures_rustls::TlsStream;
use kontiki_engine::base::url::Url;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::RecvFlags;
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

use crate::io::executor::{Queue, spawn_local};
use crate::io::net::Accepted;
use crate::tls::Tls;

/// Size of the read that waits for bytes. Further bytes are read straight into the buffer.
const FIRST_READ_BYTES: usize = 4 << 10;
/// Buffer of a TLS connection for each direction: four records.
const RELAY_BYTES: usize = 64 << 10;
/// Keepalive probes without a response after which the kernel closes the connection.
const KEEPALIVE_PROBES: u32 = 3;

/// Both halves of a connection to a peer. Belongs to one core.
#[derive(Debug)]
pub struct PeerSocket {
    /// Sends.
    pub sender: Sender,
    /// Receives.
    pub receiver: Receiver,
}

/// Connection on its way to another core. The task for its TLS stays where it is.
#[derive(Debug)]
pub struct MovingSocket(Socket);

impl MovingSocket {
    /// Binds the connection to this core.
    pub fn settle(self) -> io::Result<PeerSocket> {
        PeerSocket::new(self.0)
    }
}

/// Sending half. [`Self::close`] closes both halves.
#[derive(Debug)]
pub struct Sender {
    socket: Rc<Socket>,
    /// Stream for waiting. Made when the kernel has no room for the first time.
    waiter: Option<glommio::net::TcpStream>,
}

/// Receiving half.
#[derive(Debug)]
pub struct Receiver {
    socket: Rc<Socket>,
    stream: glommio::net::TcpStream,
}

impl PeerSocket {
    /// Connects to one address of `url`. Wrap in [`crate::io::executor::timeout`] for a bound shorter than the kernel's.
    ///
    /// # Errors
    /// The kernel's error, or that of the TLS handshake.
    pub async fn connect(
        url: &Url,
        address: SocketAddr,
        silence: Duration,
        tls: Option<&Tls>,
    ) -> io::Result<PeerSocket> {
        let socket = connected(address).await?;
        limit_silence(&socket, silence)?;
        if !url.is_secure() {
            return PeerSocket::new(socket);
        }
        let tls = tls.ok_or_else(|| {
            io::Error::other("the peer URL uses https, but this member has no peer TLS configured")
        })?;
        let stream = tls.connect(url.host(), stream_of(&socket)?).await?;
        PeerSocket::relayed(stream)
    }

    /// Binds an accepted connection to this core for good. Wrap it in a timeout if there is TLS. TLS comes with the
    /// hosts of the known members.
    ///
    /// # Errors
    /// The kernel's error, or that of the TLS handshake.
    pub async fn accepted(
        accepted: Accepted,
        silence: Duration,
        tls: Option<(&Tls, Vec<String>)>,
    ) -> io::Result<PeerSocket> {
        let address = accepted.peer_addr().ip();
        let socket = accepted.into_socket();
        limit_silence(&socket, silence)?;
        let Some((tls, hosts)) = tls else {
            return PeerSocket::new(socket);
        };
        let stream = tls.accept(stream_of(&socket)?).await?;
        tls.check_host(stream.get_ref().1, address, &hosts).await?;
        PeerSocket::relayed(stream)
    }

    /// Returns a socket whose bytes go through a TLS connection. Links gather what they send and read into memory that is not
    /// zeroed, so they need a socket of the kernel; a task passes its bytes on.
    fn relayed(stream: TlsStream<glommio::net::TcpStream>) -> io::Result<PeerSocket> {
        let (own, relay) = Socket::pair(Domain::UNIX, Type::STREAM.nonblocking().cloexec(), None)?;
        let relay = relay_between(stream, stream_of(&relay)?);
        spawn_local(Queue::Connections, relay).detach();
        PeerSocket::new(own)
    }

    /// Releases a connection without a read in flight from this core.
    pub fn release(self) -> io::Result<MovingSocket> {
        self.sender.socket.try_clone().map(MovingSocket)
    }

    fn new(socket: Socket) -> io::Result<PeerSocket> {
        let stream = stream_of(&socket)?;
        let socket = Rc::new(socket);
        Ok(PeerSocket {
            sender: Sender {
                socket: Rc::clone(&socket),
                waiter: None,
            },
            receiver: Receiver { socket, stream },
        })
    }
}

/// Passes bytes on in both directions, until one side ends.
async fn relay_between(tls: TlsStream<glommio::net::TcpStream>, own: glommio::net::TcpStream) {
    let (from_peer, to_peer) = split(tls);
    let (from_own, to_own) = split(own);
    // Whatever the reason, both sides see the end of their connection.
    let _ended = or(pass_on(from_peer, to_own), pass_on(from_own, to_peer)).await;
}

async fn pass_on(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; RELAY_BYTES];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return to.close().await;
        }
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
    }
}

async fn connected(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM.nonblocking().cloexec(),
        Some(Protocol::TCP),
    )?;
    socket.set_tcp_nodelay(true)?;
    match socket.connect(&address.into()) {
        Ok(()) => {}
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {
            // A write of no bytes completes when the connection is established or has failed.
            let mut waiter = stream_of(&socket)?;
            std::future::poll_fn(|cx| Pin::new(&mut waiter).poll_write(cx, &[])).await?;
            if let Some(error) = socket.take_error()? {
                return Err(error);
            }
        }
        Err(error) => return Err(error),
    }
    Ok(socket)
}

/// Makes the kernel end a connection whose other side is silent.
fn limit_silence(socket: &Socket, silence: Duration) -> io::Result<()> {
    // The user timeout ends a connection with unacknowledged bytes, keepalive an idle one.
    socket.set_tcp_user_timeout(Some(silence))?;
    let probe = (silence / KEEPALIVE_PROBES).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new()
        .with_time(probe)
        .with_interval(probe)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// Returns a stream of the library on a duplicate of the descriptor.
fn stream_of(socket: &Socket) -> io::Result<glommio::net::TcpStream> {
    let duplicate: std::net::TcpStream = socket.try_clone()?.into();
    Ok(glommio_socket2::Socket::from(duplicate).into())
}

impl Sender {
    /// Sends as many bytes as the kernel has room for, with one system call. `None` if there is no room.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn try_send(&self, pieces: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        loop {
            match self
                .socket
                .send_vectored_with_flags(pieces, libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT)
            {
                Ok(count) => return Ok(Some(count)),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(None),
                    io::ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
    }

    /// Sends from `bytes` as soon as the kernel has room.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn poll_send(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.waiter.is_none() {
            self.waiter = Some(stream_of(&self.socket)?);
        }
        let waiter = self.waiter.as_mut().expect("just made");
        Pin::new(waiter).poll_write(cx, bytes)
    }

    /// Closes both halves. Pending reads and writes end.
    pub fn close(&self) {
        // An error means that the other side has closed the connection already.
        let _closed = self.socket.shutdown(std::net::Shutdown::Both);
    }
}

impl Receiver {
    /// Waits for bytes and appends them to `buffer`, up to its capacity. Only the first read may exceed that. Zero is
    /// the end of the stream.
    ///
    /// # Errors
    /// The connection is gone.
    pub async fn receive(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let mut first = [0; FIRST_READ_BYTES];
        let mut count = self.stream.read(&mut first).await?;
        buffer.extend_from_slice(&first[..count]);
        if count < first.len() {
            return Ok(count);
        }
        while buffer.len() < buffer.capacity() {
            match rustix::net::recv(&*self.socket, spare_capacity(buffer), RecvFlags::DONTWAIT) {
                // The next call reads the end of the stream again.
                Ok((_, 0)) | Err(Errno::AGAIN) => break,
                Ok((_, more)) => count += more,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::dns::resolve;
    use crate::io::executor::{Queue, Task, run, spawn_local, timeout};
    use crate::io::mailbox::mailbox;
    use crate::io::net::{Sharing, open};

    const SILENCE: Duration = Duration::from_secs(3);

    fn on_new_thread<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
        std::thread::spawn(move || run(test()).expect("a ring"))
            .join()
            .expect("the test passes");
    }

    /// Returns the two ends of a connection, and the listener, which must live as long.
    async fn pair(address: &str) -> (PeerSocket, PeerSocket, Task<()>) {
        let address = address.parse().expect("an address");
        let listener = open(address, 1, Sharing::Exclusive)
            .expect("a free port")
            .remove(0);
        let address = listener.local_addr();
        let (taken, mut take) = mailbox(1);
        let serving = spawn_local(
            Queue::Connections,
            listener.serve(move |accepted| taken.send(accepted).expect("one connection")),
        );
        let dialed = connect(address).await.expect("connected");
        let accepted = take.receive().await.expect("accepted");
        let accepted = PeerSocket::accepted(accepted, SILENCE, None)
            .await
            .expect("a socket");
        (dialed, accepted, serving)
    }

    /// Goal: slices arrive as one sequence of bytes, over both families, and closing ends the stream.
    #[test]
    fn gathered() {
        on_new_thread(|| async {
            for address in ["127.0.0.1:0", "[::1]:0"] {
                let (dialed, mut accepted, _serving) = pair(address).await;
                let pieces = [IoSlice::new(b"one "), IoSlice::new(b"two")];
                let sent = dialed.sender.try_send(&pieces).expect("connected");
                assert_eq!(sent, Some(7));
                let mut buffer = Vec::with_capacity(64);
                accepted.receiver.receive(&mut buffer).await.expect("bytes");
                assert_eq!(buffer, b"one two");
                dialed.sender.close();
                let end = accepted.receiver.receive(&mut buffer).await;
                assert_eq!(end.expect("an end"), 0);
            }
        });
    }

    /// Goal: when the kernel has no room, the sender waits, and no byte is lost or sent twice.
    #[test]
    fn waits_for_room() {
        on_new_thread(|| async {
            let (mut dialed, mut accepted, _serving) = pair("127.0.0.1:0").await;
            let bytes: Vec<u8> = (0..16 << 20_u32).map(|n| (n >> 8) as u8).collect();
            let expected = bytes.clone();
            let reading = spawn_local(Queue::Connections, async move {
                let mut received = Vec::with_capacity(expected.len() + FIRST_READ_BYTES);
                while received.len() < expected.len() {
                    let count = accepted.receiver.receive(&mut received).await;
                    assert_ne!(count.expect("bytes"), 0);
                }
                assert!(received == expected);
            });
            let mut sent = 0;
            let mut waits = 0;
            while sent < bytes.len() {
                sent += match dialed
                    .sender
                    .try_send(&[IoSlice::new(&bytes[sent..])])
                    .expect("connected")
                {
                    Some(count) => count,
                    None => {
                        waits += 1;
                        std::future::poll_fn(|cx| dialed.sender.poll_send(cx, &bytes[sent..]))
                            .await
                            .expect("connected")
                    }
                };
            }
            reading.await;
            assert!(waits > 0, "16 MiB fit into no socket");
        });
    }

    /// Goal: a port without a listener is refused at once, and a name is resolved.
    #[test]
    fn refused_and_resolved() {
        on_new_thread(|| async {
            let (dialed, accepted, serving) = pair("127.0.0.1:0").await;
            let address = dialed.sender.socket.peer_addr().expect("connected");
            drop((dialed, accepted));
            serving.cancel().await;
            let address = address.as_socket().expect("an address");
            let refused = timeout(SILENCE, connect(address)).await;
            let error = refused.expect("at once").expect_err("nobody listens");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);

            let found = resolve("localhost", 7).await.expect("every machine has it");
            assert!(found.iter().all(|address| address.ip().is_loopback()));
            let literal = resolve("::1", 7).await.expect("an address");
            assert_eq!(literal, [SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], 7))]);
            assert!(resolve("no-such-host.invalid", 7).await.is_err());
        });
    }

    async fn connect(address: SocketAddr) -> io::Result<PeerSocket> {
        let url = Url::parse(&format!("http://{address}")).expect("a URL");
        PeerSocket::connect(&url, address, SILENCE, None).await
    }
}
