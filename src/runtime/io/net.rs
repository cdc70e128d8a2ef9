//! Sockets of one core: listening, accepting, streams.
//!
//! A taken port is an error, and never a silent second server. Reads, writes and accepts are plain system calls, so a
//! cancelled task leaks nothing. Streams have no timeouts; callers keep their own deadlines.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::io::{AsyncRead, AsyncWrite};
use kontiki_host::clock::{Clock, pause};
use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, SendFlags, SocketFlags};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use super::executor;
use super::reactor::{Direction, Watched};
use crate::limits::EDGE_OVERLOAD_LOG_INTERVAL;

/// Pause before a core accepts again after the kernel had no descriptor or memory.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Connections the kernel holds for one listening socket until its core accepts them.
const LISTEN_BACKLOG: i32 = 1_024;
/// Connections taken from one listening socket before other tasks of the core run.
const ACCEPTS_PER_TURN_MAX: usize = 64;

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

/// Listening socket. Made by [`open`] on any thread, and served by one core.
#[derive(Debug)]
pub struct Listener {
    socket: Watched<Socket>,
    local: SocketAddr,
}

/// Other processes that may listen on the same port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// None.
    Exclusive,
    /// Processes of the same user that share the port too (`--socket-reuse-port`). The kernel spreads connections over
    /// all of them.
    Shared,
}

/// Opens a listening socket. Connections queue in the backlog from here on. Port zero selects a free port.
///
/// # Errors
/// [`ListenError`] with the cause.
pub fn open(address: SocketAddr, sharing: Sharing) -> Result<Listener, ListenError> {
    let explain = |source: io::Error| match source.kind() {
        io::ErrorKind::AddrInUse => ListenError::InUse { address },
        io::ErrorKind::AddrNotAvailable => ListenError::NotLocal { address },
        io::ErrorKind::PermissionDenied => ListenError::Denied { address },
        _ => ListenError::Other { address, source },
    };
    let open = || {
        let socket = once_free(|| bound(address, sharing == Sharing::Shared))?;
        let local = local_address(&socket)?;
        Listener::new(socket, local)
    };
    open().map_err(explain)
}

/// Address that stands for both ends of a Unix socket.
const THIS_MACHINE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Opens a listening Unix socket.
///
/// # Errors
/// Another process listens there, the file is no socket, or it cannot be made.
pub fn open_file(path: &str) -> Result<Listener, ListenError> {
    let open = || Listener::new(once_free(|| bound_to_file(path))?, THIS_MACHINE);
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

/// Binds a socket, and waits for a process that has just exited. The kernel closes the listening socket of such a
/// process only when it has released its io_uring.
fn once_free(bind: impl Fn() -> io::Result<Socket>) -> io::Result<Socket> {
    for _ in 0..BIND_ATTEMPTS {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                pause(BIND_RETRY);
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

impl TryFrom<std::net::TcpListener> for Listener {
    type Error = io::Error;

    fn try_from(listener: std::net::TcpListener) -> io::Result<Listener> {
        listener.set_nonblocking(true)?;
        let local = listener.local_addr()?;
        Listener::new(listener.into(), local)
    }
}

impl Listener {
    fn new(socket: Socket, local: SocketAddr) -> io::Result<Listener> {
        socket.listen(LISTEN_BACKLOG)?;
        let socket = Watched::new(socket);
        Ok(Listener { socket, local })
    }

    /// Returns the address in use, with the port that the kernel chose for zero.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Returns the socket, for options that accepted connections inherit.
    pub fn socket(&self) -> &Socket {
        self.socket.get()
    }

    /// Accepts connections on this core and passes each to `on_connection`. Never returns; dropping the future closes
    /// the socket and leaks nothing, and the kernel resets connections that were not accepted. A lack of descriptors or
    /// memory is logged at a limited rate, and accepting is retried.
    pub async fn serve(self, mut on_connection: impl FnMut(Accepted)) {
        let clock = Clock::new();
        let mut next_line = clock.now();
        loop {
            let Err(error) = self.accept_ready(&mut on_connection).await else {
                continue;
            };
            if clock.now() >= next_line {
                next_line = clock.now() + EDGE_OVERLOAD_LOG_INTERVAL;
                tracing::warn!(
                    address = %self.local,
                    %error,
                    "cannot accept connections, trying again; if file descriptors have run out, raise LimitNOFILE"
                );
            }
            executor::sleep(ACCEPT_RETRY).await;
        }
    }

    /// Waits for connections and accepts a bounded number of them.
    async fn accept_ready(&self, on_connection: &mut impl FnMut(Accepted)) -> io::Result<()> {
        for _ in 0..ACCEPTS_PER_TURN_MAX {
            let flags = (SocketFlags::NONBLOCK | SocketFlags::CLOEXEC).bits() as i32;
            let accept = |socket: &Socket| socket.accept4(flags);
            match poll_fn(|cx| self.socket.poll(Direction::Read, cx, accept)).await {
                Ok((socket, peer)) => {
                    let Some(peer) = peer.as_socket() else {
                        on_connection(Accepted::new(socket, THIS_MACHINE));
                        continue;
                    };
                    // A socket of both families reports IPv4 addresses in their IPv6 form.
                    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                    // The connection combines its writes itself, so the kernel must not delay them. A connection that
                    // refuses the option is broken.
                    if socket.set_tcp_nodelay(true).is_ok() {
                        on_connection(Accepted::new(socket, peer));
                    }
                }
                Err(error) => match error.kind() {
                    // The peer has closed the connection already.
                    io::ErrorKind::ConnectionAborted => {}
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

/// Accepted connection that belongs to no core yet. It may be sent to another core, and dropping it closes it.
#[derive(Debug)]
pub struct Accepted {
    socket: Socket,
    peer: SocketAddr,
}

impl Accepted {
    pub(super) fn new(socket: Socket, peer: SocketAddr) -> Accepted {
        Accepted { socket, peer }
    }

    /// Returns the client's address.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Returns whether the client has connected to a loopback address or a Unix socket.
    #[must_use]
    pub fn is_on_loopback(&self) -> bool {
        let local = local_address(&self.socket).unwrap_or(THIS_MACHINE);
        local.ip().to_canonical().is_loopback()
    }

    /// Waits for the first byte, and leaves it in the socket. `None` if the connection ends before.
    pub async fn first_byte(&self) -> Option<u8> {
        let socket = Watched::new(&self.socket);
        let mut first = [0];
        let mut peek =
            |socket: &&Socket| Ok(rustix::net::recv(socket, &mut first, RecvFlags::PEEK)?.0);
        let count = poll_fn(|cx| socket.poll(Direction::Read, cx, &mut peek)).await;
        (count.ok()? > 0).then_some(first[0])
    }

    /// Returns the connection as a stream.
    #[must_use]
    pub fn into_stream(self) -> TcpStream {
        TcpStream {
            socket: Watched::new(self.socket),
        }
    }
}

/// Connection of the core that uses it. Each read or write is one system call, so callers combine small ones. Dropping
/// the connection, or a pending read or write, leaks nothing.
#[derive(Debug)]
pub struct TcpStream {
    socket: Watched<Socket>,
}

impl TcpStream {
    /// Connects to `address`. Wrap in [`executor::timeout`] for a bound shorter than the kernel's.
    ///
    /// # Errors
    /// The kernel's error.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        TcpStream::connect_with(address, |_| Ok(())).await
    }

    /// Does the same, after `prepare` has set the options that TCP's handshake depends on.
    pub async fn connect_with(
        address: SocketAddr,
        prepare: impl FnOnce(&Socket) -> io::Result<()>,
    ) -> io::Result<TcpStream> {
        let kind = Type::STREAM.nonblocking().cloexec();
        let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
        socket.set_tcp_nodelay(true)?;
        prepare(&socket)?;
        let socket = Watched::new(socket);
        // A repeated call tells how the attempt has ended.
        let connect = |socket: &Socket| match socket.connect(&address.into()) {
            Err(error) => match error.raw_os_error() {
                Some(libc::EINPROGRESS | libc::EALREADY) => Err(io::ErrorKind::WouldBlock.into()),
                Some(libc::EISCONN) => Ok(()),
                _ => Err(error),
            },
            connected => connected,
        };
        poll_fn(|cx| socket.poll(Direction::Write, cx, connect)).await?;
        Ok(TcpStream { socket })
    }

    /// Releases the connection from this core. Must be called before it is sent to another one.
    pub fn leave_core(&self) {
        self.socket.leave_core();
    }

    pub(super) fn watched(&self) -> &Watched<Socket> {
        &self.socket
    }

    /// Returns the socket, for options and for calls that do not wait.
    pub fn socket(&self) -> &Socket {
        self.socket.get()
    }

    /// Appends received bytes to `buffer`, which must have spare capacity. Zero is the end of the stream.
    pub fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut Vec<u8>,
    ) -> Poll<io::Result<usize>> {
        self.poll_recv(cx, buffer.capacity() - buffer.len(), |socket| {
            rustix::net::recv(socket, spare_capacity(buffer), RecvFlags::empty())
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        room: usize,
        mut recv: impl FnMut(&Socket) -> rustix::io::Result<(usize, usize)>,
    ) -> Poll<io::Result<usize>> {
        let recv = |socket: &Socket| Ok(recv(socket)?.0);
        let count = ready!(self.socket.poll(Direction::Read, cx, recv))?;
        if (1..room).contains(&count) {
            self.socket.note_short_read();
        }
        Poll::Ready(Ok(count))
    }

    /// Repeats `send` until the kernel has room.
    pub fn poll_send(
        &self,
        cx: &mut Context<'_>,
        send: impl FnMut(&Socket) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        self.socket.poll(Direction::Write, cx, send)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_recv(cx, buffer.len(), |socket| {
            rustix::net::recv(socket, &mut *buffer, RecvFlags::empty())
        })
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, |socket| {
            Ok(rustix::net::send(socket, bytes, SendFlags::NOSIGNAL)?)
        })
    }

    /// Sends the records of TLS with one system call.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match pieces {
            [only] => self.poll_write(cx, only),
            _ => self.poll_send(cx, |socket| {
                socket.send_vectored_with_flags(pieces, libc::MSG_NOSIGNAL)
            }),
        }
    }

    /// Does nothing, because writes go to the kernel at once.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Closes the sending half. The peer reads the end of the stream.
    fn poll_close(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket().shutdown(std::net::Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use futures_lite::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::io::executor::{Queue, on_each_backend, spawn_local, timeout};

    const LOOPBACK: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    /// Goal: a port in use is refused unless both listeners share it, and is free again once they are dropped.
    #[test]
    fn taken_port() {
        use Sharing::{Exclusive, Shared};
        for (first, second) in [(Exclusive, Shared), (Shared, Exclusive), (Shared, Shared)] {
            let held = open(LOOPBACK, first).expect("a free port");
            let address = held.local_addr();
            match open(address, second) {
                Ok(beside) => assert_eq!((first, beside.local_addr()), (second, address)),
                Err(ListenError::InUse { .. }) => assert_ne!(first, second),
                Err(other) => panic!("{other}"),
            }
            drop(held);
            open(address, Exclusive).expect("the port is free again");
        }
    }

    /// Goal: a listener on the unspecified address of one family accepts connections of both, if this machine has both.
    #[test]
    fn both_families() {
        let loopbacks = [LOOPBACK.ip(), Ipv6Addr::LOCALHOST.into()];
        let there = loopbacks.map(|ip| open((ip, 0).into(), Sharing::Exclusive).is_ok());
        let wildcards = ["0.0.0.0:0", "[::]:0"].map(|address| address.parse().expect("one"));
        for (wildcard, _) in wildcards.into_iter().zip(there).filter(|(_, there)| *there) {
            let held = open(wildcard, Sharing::Exclusive).expect("a free port");
            let port = held.local_addr().port();
            for (ip, _) in loopbacks.into_iter().zip(there).filter(|(_, there)| *there) {
                let connected = std::net::TcpStream::connect((ip, port));
                assert!(connected.is_ok(), "{ip} to {wildcard}: {connected:?}");
            }
        }
    }

    /// Goal: connections before and after the first wait are accepted, carry bytes both ways, end on close.
    #[test]
    fn accept_and_echo() {
        on_each_backend(async || {
            let listener = open(LOOPBACK, Sharing::Exclusive).expect("a free port");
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
        on_each_backend(async || {
            let listener = open(LOOPBACK, Sharing::Exclusive).expect("a free port");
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
            let own = local_address(client.socket()).expect("known");
            assert_eq!(accepted.peer_addr(), own);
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
