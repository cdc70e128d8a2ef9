//! Sockets of one core: listening, accepting, streams.
//!
//! Does not use the library's listener, because of its hazards. Sockets are created here, so that a taken port is an
//! error and not a silent second server. Connections are accepted by plain `accept4` calls once the ring reports the
//! listening descriptor as readable, so that a cancelled task leaks nothing. An accepted connection owns its descriptor
//! and may be sent to another core. Streams have no timeouts; callers keep their own deadlines.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::io::{AsyncRead, AsyncWrite};
use kontiki_engine::base::limits::{ACCEPTS_PER_TURN_MAX, LISTEN_BACKLOG};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use super::executor;

/// Pause before a core accepts again after the kernel had no descriptor or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A listening socket could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another process, or another listener of this process, has the port.
    #[error(
        "cannot listen on {address}: the address is already in use, by another process or by a URL of this member"
    )]
    InUse {
        /// The requested address.
        address: SocketAddr,
    },
    /// The address does not belong to this machine.
    #[error("cannot listen on {address}: it is not an address of this machine")]
    NotLocal {
        /// The requested address.
        address: SocketAddr,
    },
    /// The port needs a privilege.
    #[error(
        "cannot listen on {address}: permission denied (ports below net.ipv4.ip_unprivileged_port_start \
         need CAP_NET_BIND_SERVICE)"
    )]
    Denied {
        /// The requested address.
        address: SocketAddr,
    },
    /// A Unix socket cannot be made.
    #[error("cannot listen on the file {path}: {source}")]
    File {
        /// The requested file.
        path: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// Any other error.
    #[error("cannot listen on {address}: {source}")]
    Other {
        /// The requested address.
        address: SocketAddr,
        /// The kernel's error.
        source: io::Error,
    },
}

/// Listening socket of one core. Made by [`open`] on any thread.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    local: SocketAddr,
}

/// Other processes that may listen on the same port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// None. An address that another process listens on is refused. The kernel alone would allow that, because the
    /// cores of this process share the port.
    Exclusive,
    /// Processes of the same user that share the port too (`--socket-reuse-port`). The kernel spreads connections over
    /// all of them.
    Shared,
}

/// Opens `count` listening sockets on one address, one for each core that accepts. The kernel spreads connections over
/// them. Connections queue in the backlog from here on. Port zero selects a free port, the same for all.
///
/// # Errors
/// [`ListenError`] with the cause.
pub fn open(
    address: SocketAddr,
    count: usize,
    sharing: Sharing,
) -> Result<Vec<Listener>, ListenError> {
    assert!(count > 0, "a listener without a core");
    let explain = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ListenError::InUse { address },
        io::ErrorKind::AddrNotAvailable => ListenError::NotLocal { address },
        io::ErrorKind::PermissionDenied => ListenError::Denied { address },
        _ => ListenError::Other { address, source },
    };
    match sharing {
        Sharing::Exclusive => open_exclusive(address, count),
        Sharing::Shared => open_shared(address, count),
    }
    .map_err(explain)
}

/// Address that stands for both ends of a Unix socket.
const THIS_MACHINE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Opens a Unix socket with a listener for each of `count` cores. The core that wakes first takes a connection.
///
/// # Errors
/// Another process listens there, the file is no socket, or it cannot be made.
pub fn open_file(path: &str, count: usize) -> Result<Vec<Listener>, ListenError> {
    let open = || {
        let socket = once_free(|| bound_to_file(path))?;
        socket.listen(LISTEN_BACKLOG)?;
        (0..count)
            .map(|_| {
                Ok(Listener {
                    socket: socket.try_clone()?,
                    local: THIS_MACHINE,
                })
            })
            .collect::<io::Result<_>>()
    };
    open().map_err(|source| ListenError::File {
        path: path.to_owned(),
        source,
    })
}

/// Binds a Unix socket. Replaces a socket file that no process listens on.
fn bound_to_file(path: &str) -> io::Result<Socket> {
    let address = SockAddr::unix(path)?;
    let new = || Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None);
    if let Ok(found) = std::fs::symlink_metadata(path) {
        if !found.file_type().is_socket() {
            return Err(io::Error::other("it exists and is not a socket"));
        }
        if new()?
            .connect(&address)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            std::fs::remove_file(path)?;
        }
    }
    let socket = new()?;
    socket.bind(&address)?;
    Ok(socket)
}

/// Pause between two attempts to bind a port.
const BIND_RETRY: Duration = Duration::from_millis(20);
/// Attempts to bind a port, for two seconds in all.
const BIND_ATTEMPTS: u32 = 100;

fn open_exclusive(address: SocketAddr, count: usize) -> io::Result<Vec<Listener>> {
    // Bound without SO_REUSEPORT: that fails if any socket listens there, with or without it.
    let probe = once_free(|| bound(address, false))?;
    let local = local_address(&probe)?;
    if count == 1 {
        probe.listen(LISTEN_BACKLOG)?;
        return Ok(vec![Listener {
            socket: probe,
            local,
        }]);
    }
    drop(probe);
    open_shared(local, count)
}

fn open_shared(address: SocketAddr, count: usize) -> io::Result<Vec<Listener>> {
    let mut listeners: Vec<Listener> = Vec::with_capacity(count);
    for _ in 0..count {
        // The kernel may choose the port of the first socket. The others get the same.
        let address = listeners.first().map_or(address, Listener::local_addr);
        let socket = bound(address, true)?;
        let local = local_address(&socket)?;
        socket.listen(LISTEN_BACKLOG)?;
        listeners.push(Listener { socket, local });
    }
    Ok(listeners)
}

/// Binds a socket, and waits for a process that has just exited. The kernel closes the listening socket of such a
/// process only when it has released its io_uring.
fn once_free(bind: impl Fn() -> io::Result<Socket>) -> io::Result<Socket> {
    for _ in 0..BIND_ATTEMPTS {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                std::thread::park_timeout(BIND_RETRY);
            }
            result => return result,
        }
    }
    bind()
}

/// Returns a close-on-exec, non-blocking socket that is bound to `address`. The unspecified address of one family means
/// that of both, as in etcd, if the machine has both.
fn bound(address: SocketAddr, reuse_port: bool) -> io::Result<Socket> {
    if address.ip().is_unspecified() {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
        let result = bound_to(both, false, reuse_port);
        if !result.as_ref().is_err_and(lacks_family) {
            return result;
        }
    }
    bound_to(address, address.is_ipv6(), reuse_port)
}

/// Returns whether `error` means that this machine has no IPv6.
fn lacks_family(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
    )
}

fn bound_to(address: SocketAddr, only_v6: bool, reuse_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM.nonblocking().cloexec(),
        Some(Protocol::TCP),
    )?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    // A restart must not wait for old connections in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    socket
        .local_addr()?
        .as_socket()
        .ok_or_else(|| io::Error::other("not an internet socket"))
}

impl Listener {
    /// Returns the address in use, with the port that the kernel chose for zero.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Accepts connections on this core and passes each to `on_connection`. Never returns; dropping the future closes
    /// the socket and leaks nothing, and the kernel resets connections that were not accepted. A lack of descriptors or
    /// memory is logged once, and accepting is retried.
    pub async fn serve(self, mut on_connection: impl FnMut(Accepted)) {
        let mut failing = false;
        loop {
            match self.accept_ready(&mut on_connection).await {
                Ok(()) => failing = false,
                Err(error) => {
                    if !failing {
                        tracing::warn!(
                            address = %self.local,
                            %error,
                            "cannot accept connections, trying again; if file descriptors have run out, raise \
                             LimitNOFILE"
                        );
                        failing = true;
                    }
                    executor::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Waits for connections and accepts a bounded number of them.
    async fn accept_ready(&self, on_connection: &mut impl FnMut(Accepted)) -> io::Result<()> {
        for _ in 0..ACCEPTS_PER_TURN_MAX {
            match self.socket.accept() {
                Ok((socket, peer)) => {
                    let Some(peer) = peer.as_socket() else {
                        on_connection(Accepted {
                            socket,
                            peer: THIS_MACHINE,
                        });
                        continue;
                    };
                    // A socket of both families reports IPv4 addresses in their IPv6 form.
                    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                    // The connection combines its writes itself, so the kernel must not delay them. A connection that
                    // refuses the option is broken.
                    if socket.set_tcp_nodelay(true).is_ok() {
                        on_connection(Accepted { socket, peer });
                    }
                }
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return readable(&self.socket).await,
                    // The peer has closed the connection already, or a signal arrived.
                    io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted => {}
                    _ if is_network_error(&error) => {}
                    _ => return Err(error),
                },
            }
        }
        executor::yield_if_needed().await;
        Ok(())
    }
}

/// Returns whether Linux reports an error of the new connection through `accept`.
fn is_network_error(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::ENETDOWN
                | libc::EPROTO
                | libc::ENOPROTOOPT
                | libc::EHOSTDOWN
                | libc::ENONET
                | libc::EHOSTUNREACH
                | libc::EOPNOTSUPP
                | libc::ENETUNREACH
                | libc::EPERM
        )
    )
}

/// Waits until `socket` is readable or has failed.
///
/// The library cannot wait for a plain descriptor, but each of its streams polls its descriptor once when it is made.
/// So a duplicate of the listening descriptor becomes a stream for one wait. Its read fails with "not connected" after
/// the poll has fired, and that error does not matter.
async fn readable(socket: &Socket) -> io::Result<()> {
    let duplicate: std::net::TcpStream = socket.try_clone()?.into();
    let mut waiter = glommio::net::TcpStream::from(glommio_socket2::Socket::from(duplicate));
    let mut nothing = [0u8; 1];
    std::future::poll_fn(|cx| {
        Pin::new(&mut waiter)
            .poll_read(cx, &mut nothing)
            .map(|_| Ok(()))
    })
    .await
}

/// Accepted connection that belongs to no core yet. It may be sent to another core, and dropping it closes it.
#[derive(Debug)]
pub struct Accepted {
    socket: Socket,
    peer: SocketAddr,
}

impl Accepted {
    /// Returns the client's address.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    pub(crate) fn into_socket(self) -> Socket {
        self.socket
    }

    /// Binds the connection to this core for good.
    #[must_use]
    pub fn into_stream(self) -> TcpStream {
        let stream: std::net::TcpStream = self.socket.into();
        TcpStream {
            stream: glommio_socket2::Socket::from(stream).into(),
            peer: self.peer,
        }
    }
}

/// TCP connection of this core. Each read or write is one system call, so callers combine small ones. Dropping the
/// connection, or a pending read or write, leaks nothing.
#[derive(Debug)]
pub struct TcpStream {
    stream: glommio::net::TcpStream,
    peer: SocketAddr,
}

impl TcpStream {
    /// Connects to `address`. Wrap in [`executor::timeout`] for a bound shorter than the kernel's.
    ///
    /// # Errors
    /// The kernel's error.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        let stream = glommio::net::TcpStream::connect(address)
            .await
            .map_err(io::Error::from)?;
        stream.set_nodelay(true).map_err(io::Error::from)?;
        Ok(TcpStream {
            stream,
            peer: address,
        })
    }

    /// Returns the address of the other side.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the address of this side.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr().map_err(io::Error::from)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    /// Does nothing, because writes go to the kernel at once.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Closes the sending half. The peer reads the end of the stream.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use futures_lite::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::io::executor::{Queue, run, spawn_local, timeout};

    const LOOPBACK: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    fn on_new_thread<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
        std::thread::spawn(move || run(test()).expect("a ring"))
            .join()
            .expect("the test passes");
    }

    /// Goal: a port in use is refused, shared or not, and is free again once the listener is dropped.
    #[test]
    fn taken_port() {
        for (first, second) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let held = open(LOOPBACK, first, Sharing::Exclusive).expect("a free port");
            assert_eq!(held.len(), first);
            let address = held[0].local_addr();
            assert!(held.iter().all(|listener| listener.local_addr() == address));
            for sharing in [Sharing::Exclusive, Sharing::Shared] {
                if sharing == Sharing::Exclusive || first == 1 {
                    let refused = open(address, second, sharing).expect_err("the port is taken");
                    assert!(matches!(refused, ListenError::InUse { .. }), "{refused}");
                }
            }
            drop(held);
            open(address, second, Sharing::Exclusive).expect("the port is free again");
        }
    }

    /// Goal: listeners that both share a port get it, and an exclusive one does not.
    #[test]
    fn shared_port() {
        for (first, second) in [(1, 1), (2, 2)] {
            let held = open(LOOPBACK, first, Sharing::Shared).expect("a free port");
            let address = held[0].local_addr();
            assert!(held.iter().all(|listener| listener.local_addr() == address));
            let beside = open(address, second, Sharing::Shared).expect("the port is shared");
            assert_eq!((beside.len(), beside[0].local_addr()), (second, address));
            let refused = open(address, 1, Sharing::Exclusive).expect_err("the port is taken");
            assert!(matches!(refused, ListenError::InUse { .. }), "{refused}");
        }
    }

    /// Goal: a listener on the unspecified address of one family accepts connections of both, if this machine has both.
    #[test]
    fn both_families() {
        let loopbacks = [LOOPBACK.ip(), Ipv6Addr::LOCALHOST.into()];
        let there = loopbacks.map(|ip| open((ip, 0).into(), 1, Sharing::Exclusive).is_ok());
        let wildcards = ["0.0.0.0:0", "[::]:0"].map(|address| address.parse().expect("one"));
        for (wildcard, _) in wildcards.into_iter().zip(there).filter(|(_, there)| *there) {
            for count in [1, 2] {
                let held = open(wildcard, count, Sharing::Exclusive).expect("a free port");
                let port = held[0].local_addr().port();
                for (ip, _) in loopbacks.into_iter().zip(there).filter(|(_, there)| *there) {
                    let connected = std::net::TcpStream::connect((ip, port));
                    assert!(connected.is_ok(), "{ip} to {wildcard}: {connected:?}");
                }
            }
        }
    }

    /// Goal: connections before and after the first wait are accepted, carry bytes both ways, end on close.
    #[test]
    fn accept_and_echo() {
        on_new_thread(|| async {
            let listener = open(LOOPBACK, 1, Sharing::Exclusive)
                .expect("a free port")
                .remove(0);
            let address = listener.local_addr();
            let serve = spawn_local(
                Queue::Connections,
                listener.serve(|accepted| {
                    spawn_local(Queue::Connections, async move {
                        let mut stream = accepted.into_stream();
                        let mut buffer = [0; 64];
                        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
                            stream.write_all(&buffer[..count]).await.expect("echoed");
                        }
                        stream.close().await.expect("closed");
                    })
                    .detach();
                }),
            );
            for round in 0..3 {
                let client = std::thread::spawn(move || {
                    let mut sockets: Vec<_> = (0..20)
                        .map(|_| std::net::TcpStream::connect(address).expect("connected"))
                        .collect();
                    for socket in &mut sockets {
                        socket.write_all(b"hello").expect("sent");
                        socket.shutdown(std::net::Shutdown::Write).expect("ended");
                        let mut text = String::new();
                        socket.read_to_string(&mut text).expect("answered");
                        assert_eq!(text, "hello", "round {round}");
                    }
                });
                while !client.is_finished() {
                    executor::sleep(Duration::from_millis(1)).await;
                }
                client.join().expect("the clients are content");
            }
            serve.cancel().await;
            let refused = TcpStream::connect(address).await;
            assert!(refused.is_err(), "a cancelled listener is closed");
        });
    }

    /// Goal: a connection that was accepted elsewhere works, and a cancelled read loses no bytes.
    #[test]
    fn dropped_read_loses_nothing() {
        on_new_thread(|| async {
            let listener = open(LOOPBACK, 1, Sharing::Exclusive)
                .expect("a free port")
                .remove(0);
            let address = listener.local_addr();
            let (sender, receiver) = std::sync::mpsc::channel();
            spawn_local(
                Queue::Connections,
                listener.serve(move |accepted| sender.send(accepted).expect("taken")),
            )
            .detach();
            let mut client = TcpStream::connect(address).await.expect("connected");
            let accepted = loop {
                if let Ok(accepted) = receiver.try_recv() {
                    break accepted;
                }
                executor::sleep(Duration::from_millis(1)).await;
            };
            assert_eq!(accepted.peer_addr(), client.local_addr().expect("known"));
            let mut stream = accepted.into_stream();
            let mut buffer = [0; 8];
            let span = Duration::from_millis(5);
            assert!(timeout(span, stream.read(&mut buffer)).await.is_err());
            client.write_all(b"late").await.expect("sent");
            assert_eq!(stream.read(&mut buffer).await.expect("read"), 4);
            assert_eq!(&buffer[..4], b"late");
        });
    }
}
