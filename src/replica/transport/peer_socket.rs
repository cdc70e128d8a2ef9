//! Sockets between members.
//!
//! Adds to a stream what links need: two halves, writes that gather several slices, reads into memory that is not
//! zeroed first, and TLS. The kernel gets no timeout for a silent peer: it would also end a connection that flow control
//! holds back. Callers bound the handshake, and pings check the rest.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, IoSlice, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures_rustls::TlsStream;
use kontiki_engine::base::url::Url;
use kontiki_runtime::io::background::OwnCpu;
use kontiki_runtime::io::net::{Accepted, TcpStream};
use kontiki_runtime::io::pool::Pool;
use kontiki_runtime::io::{mailbox, retransmission};
use kontiki_runtime::tls::Tls;
use socket2::Socket;

use super::outgoing::Unsent;
use super::peer_tls::{Gathering, Records};

/// Least room for one read.
const READ_BYTES_MIN: usize = 4 << 10;

/// These threads relieve the core that starts them.
static SENDS: Pool = Pool::with_own_cpu("peer-send", OwnCpu::Avoided);

/// Both halves of a connection to a peer. Belongs to one core.
#[derive(Debug)]
pub struct PeerSocket {
    /// Sends.
    pub sender: Sender,
    /// Receives.
    pub receiver: Receiver,
}

/// Connection that may be sent to another core.
#[derive(Debug)]
pub struct MovingSocket {
    stream: TcpStream,
    tls: Option<RefCell<TlsState>>,
}

#[derive(Debug)]
struct TlsState {
    /// `None` while a background thread sends.
    records: Option<Box<Records>>,
    /// Reader to wake when that send finishes.
    reader: Option<Waker>,
}

/// Send in progress on a background thread.
pub(super) struct Offload {
    size_bytes: usize,
    result: mailbox::Receiver<(Option<Box<Records>>, io::Result<Unsent>)>,
}

impl MovingSocket {
    /// Binds the connection to this core.
    #[must_use]
    pub fn settle(self) -> PeerSocket {
        let socket = Rc::new(self);
        PeerSocket {
            sender: Sender(Rc::clone(&socket)),
            receiver: Receiver(socket),
        }
    }

    fn send(&self, socket: &Socket, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.tls {
            Some(tls) => match &mut tls.borrow_mut().records {
                Some(records) => records.send(socket, pieces),
                None => Err(io::ErrorKind::BrokenPipe.into()),
            },
            None => Gathering(socket).write_vectored(pieces),
        }
    }
}

/// Sending half. [`Self::close`] closes both halves.
#[derive(Debug)]
pub struct Sender(Rc<MovingSocket>);

/// Receiving half.
#[derive(Debug)]
pub struct Receiver(Rc<MovingSocket>);

impl PeerSocket {
    /// Makes the TLS handshake, if `url` needs one, over a stream of [`open`].
    pub(super) async fn dialed(
        url: &Url,
        stream: TcpStream,
        tls: Option<&Tls>,
    ) -> io::Result<PeerSocket> {
        if !url.is_secure() {
            return Ok(PeerSocket::plain(stream));
        }
        let tls = tls.ok_or_else(|| {
            io::Error::other("the peer URL uses https, but this member has no peer TLS configured")
        })?;
        let stream = tls.connect(url.host(), stream).await?;
        Ok(PeerSocket::encrypted(stream))
    }

    /// Binds an accepted connection to this core. Wrap it in a timeout if there is TLS. TLS comes with the
    /// hosts of the known members.
    ///
    /// # Errors
    /// The kernel's error, or that of the TLS handshake.
    pub async fn accepted(
        accepted: Accepted,
        tls: Option<(&Tls, Vec<String>)>,
    ) -> io::Result<PeerSocket> {
        let address = accepted.peer_addr().ip();
        let stream = accepted.into_stream();
        let Some((tls, hosts)) = tls else {
            return Ok(PeerSocket::plain(stream));
        };
        let stream = tls.accept(stream).await?;
        tls.check_host(stream.get_ref().1, address, &hosts).await?;
        Ok(PeerSocket::encrypted(stream))
    }

    /// Releases the connection from this core.
    #[must_use]
    pub fn release(self) -> MovingSocket {
        drop(self.receiver);
        let socket = Rc::into_inner(self.sender.0).expect("the halves are of one connection");
        socket.stream.leave_core();
        socket
    }

    fn plain(stream: TcpStream) -> PeerSocket {
        MovingSocket { stream, tls: None }.settle()
    }

    fn encrypted(stream: TlsStream<TcpStream>) -> PeerSocket {
        let (stream, records) = Records::split(stream);
        let tls = Some(RefCell::new(TlsState {
            records: Some(Box::new(records)),
            reader: None,
        }));
        MovingSocket { stream, tls }.settle()
    }
}

/// Opens a TCP connection to a peer. `segment_bytes` limits the segments of both directions.
pub(super) async fn open(address: SocketAddr, segment_bytes: Option<u32>) -> io::Result<TcpStream> {
    let prepare = |socket: &Socket| {
        retransmission::shorten(socket);
        segment_bytes.map_or(Ok(()), |size| socket.set_tcp_mss(size))
    };
    TcpStream::connect_with(address, prepare).await
}

impl Sender {
    /// Sends as many bytes as the kernel has room for. `None` if there is no room; the next call must then begin with
    /// the same bytes.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn try_send(&self, pieces: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        match self.0.send(self.0.stream.socket(), pieces) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            sent => sent.map(Some),
        }
    }

    /// Sends from `bytes` as soon as the kernel has room.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn poll_send(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let send = |socket: &Socket| self.0.send(socket, &[IoSlice::new(bytes)]);
        self.0.stream.poll_send(cx, send)
    }

    /// Has a background thread send the bytes that `take` returns, as far as the kernel has room. Until
    /// [`Self::finish_offload`], nothing else may be sent, and a TLS connection receives nothing. Returns `None` if no
    /// file descriptor is free.
    pub(super) fn offload(&self, take: impl FnOnce() -> Unsent) -> Option<Offload> {
        let MovingSocket { stream, tls } = &*self.0;
        let socket = stream.socket().try_clone().ok()?;
        let lend =
            |tls: &RefCell<TlsState>| tls.borrow_mut().records.take().expect("one send at a time");
        let (mut records, mut unsent) = (tls.as_ref().map(lend), take());
        Some(Offload {
            size_bytes: unsent.size_bytes(),
            result: SENDS.spawn(move || {
                while unsent.size_bytes() > 0 {
                    let sent = match &mut records {
                        Some(records) => records.send(&socket, &unsent.slices()),
                        None => Gathering(&socket).write_vectored(&unsent.slices()),
                    };
                    match sent {
                        Ok(count) => unsent.sent(count),
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                        Err(error) => return (records, Err(error)),
                    }
                }
                (records, Ok(unsent))
            }),
        })
    }

    /// Waits for the background thread. Returns the number of bytes that it has sent, and the rest.
    pub(super) async fn finish_offload(&self, mut offload: Offload) -> io::Result<(usize, Unsent)> {
        let (records, rest) = offload
            .result
            .receive()
            .await
            .expect("the pool runs each job");
        if let Some(tls) = &self.0.tls
            && let Some(reader) = tls
                .replace(TlsState {
                    records,
                    reader: None,
                })
                .reader
        {
            reader.wake();
            // The reader comes before the next send, which would take the records away again.
            futures_lite::future::yield_now().await;
        }
        rest.map(|rest| (offload.size_bytes - rest.size_bytes(), rest))
    }

    /// Makes the kernel refuse further bytes while it holds this many that it has not sent.
    pub(super) fn limit_unsent(&self, size_bytes: usize) {
        // An error means that the connection has ended, which the receiving half reports.
        let _set = self
            .0
            .stream
            .socket()
            .set_tcp_notsent_lowat(size_bytes as u32);
    }

    /// See [`retransmission::note_route`].
    pub(super) fn note_route(&self) {
        retransmission::note_route(self.0.stream.socket());
    }

    /// See [`retransmission::limit_backoff`].
    pub(super) fn limit_backoff(&self) -> retransmission::Backoff {
        retransmission::limit_backoff(self.0.stream.socket())
    }

    /// Closes both halves. Pending reads and writes end.
    pub fn close(&self) {
        // An error means that the other side has closed the connection already.
        let _closed = self.0.stream.socket().shutdown(std::net::Shutdown::Both);
    }
}

impl Receiver {
    /// Waits for bytes and appends them to `buffer`, which grows by little if it lacks room. Zero is the end of the
    /// stream.
    ///
    /// # Errors
    /// The connection is gone.
    pub async fn receive(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        if buffer.len() == buffer.capacity() {
            buffer.reserve_exact(READ_BYTES_MIN);
        }
        let MovingSocket { stream, tls } = &*self.0;
        poll_fn(|cx| match tls {
            Some(tls) => {
                let TlsState { records, reader } = &mut *tls.borrow_mut();
                let Some(records) = records else {
                    *reader = Some(cx.waker().clone());
                    return Poll::Pending;
                };
                records.poll_receive(cx, stream, buffer)
            }
            None => stream.poll_receive(cx, buffer),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_engine::base::advice::RETRANSMISSION_MS_DEFAULT;
    use kontiki_engine::base::{ClusterId, Incarnation, MemberId, ShardId};
    use socket2::SockFilter;

    use super::*;
    use crate::transport::TransportConfig;
    use crate::transport::liveness::Liveness;
    use kontiki_runtime::io::dns::resolve;
    use kontiki_runtime::io::executor::{
        Queue, Task, on_each_backend, sleep, spawn_local, timeout,
    };
    use kontiki_runtime::io::mailbox::mailbox;
    use kontiki_runtime::io::net::{self, Sharing};

    const SILENCE: Duration = Duration::from_secs(3);

    /// Returns the two ends of a connection, and the listener, which must live as long.
    async fn pair(address: &str) -> (PeerSocket, PeerSocket, Task<()>) {
        let address = address.parse().expect("an address");
        let listener = net::open(address, Sharing::Exclusive).expect("a free port");
        retransmission::shorten(listener.socket());
        let address = listener.local_addr();
        let (taken, mut take) = mailbox(1);
        let serving = spawn_local(
            Queue::Connections,
            listener.serve(move |accepted| taken.send(accepted).expect("one connection")),
        );
        let dialed = connect(address).await.expect("connected");
        let accepted = take.receive().await.expect("accepted");
        let accepted = PeerSocket::accepted(accepted, None)
            .await
            .expect("a socket");
        (dialed, accepted, serving)
    }

    /// Goal: slices arrive as one sequence of bytes, over both families, and closing ends the stream.
    #[test]
    fn gathered() {
        on_each_backend(async || {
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
        on_each_backend(async || {
            let (dialed, mut accepted, _serving) = pair("127.0.0.1:0").await;
            let bytes: Vec<u8> = (0..16 << 20_u32).map(|n| (n >> 8) as u8).collect();
            let expected = bytes.clone();
            let reading = spawn_local(Queue::Connections, async move {
                let mut received = Vec::with_capacity(expected.len());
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

    /// Goal: both ends of a quiet connection have the short retransmission timeout, if the kernel has the option.
    #[test]
    fn short_timeout_without_traffic() {
        on_each_backend(async || {
            let (dialed, accepted, _serving) = pair("127.0.0.1:0").await;
            let is_short = retransmission::shortest_ms() < RETRANSMISSION_MS_DEFAULT;
            for socket in [dialed, accepted] {
                let timeout = socket.sender.limit_backoff().timeout;
                assert_eq!(
                    timeout < Duration::from_millis(RETRANSMISSION_MS_DEFAULT),
                    is_short,
                    "{timeout:?}"
                );
            }
        });
    }

    /// Goal: lost packets make a connection stalled, and its back-off stays within a second if the kernel has the option.
    #[test]
    fn lost_packets() {
        on_each_backend(async || {
            let (dialed, accepted, _serving) = pair("127.0.0.1:0").await;
            let drop_all = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
            accepted
                .sender
                .0
                .stream
                .socket()
                .attach_filter(&[drop_all])
                .expect("a filter");
            dialed
                .sender
                .try_send(&[IoSlice::new(b"lost")])
                .expect("connected");
            let has_option = retransmission::option_ms().is_some();
            let reached = async |count: u8| loop {
                match dialed.sender.limit_backoff() {
                    backoff if backoff.count >= count => return backoff,
                    _ => sleep(Duration::from_millis(10)).await,
                }
            };
            // The limit applies from the next retransmission on. Six doublings of the short timeout exceed a second.
            let waiting = async {
                let next = reached(1).await.count + 1;
                reached(if has_option { next.max(6) } else { next }).await
            };
            let backoff = timeout(20 * SILENCE, waiting)
                .await
                .expect("retransmissions");
            assert!(
                !has_option || backoff.timeout <= Duration::from_secs(1),
                "{backoff:?}"
            );
            let config =
                TransportConfig::new(ClusterId(1), MemberId(1), Incarnation(1), ShardId(0));
            let liveness = Liveness::new(&config);
            liveness.check(backoff);
            assert!(liveness.is_stalled() && !liveness.is_dead());
        });
    }

    /// Goal: a port without a listener is refused at once, and a name is resolved.
    #[test]
    fn refused_and_resolved() {
        on_each_backend(async || {
            let (dialed, accepted, serving) = pair("127.0.0.1:0").await;
            let peer = dialed.sender.0.stream.socket().peer_addr();
            let address = peer.expect("connected").as_socket().expect("TCP");
            drop((dialed, accepted));
            serving.cancel().await;
            let refused = timeout(SILENCE, connect(address)).await;
            let error = refused.expect("at once").expect_err("nobody listens");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);

            let found = resolve("localhost", 7).await.expect("every machine has it");
            assert!(found.iter().all(|address| address.ip().is_loopback()));
            let literal = resolve("::1", 7).await.expect("an address");
            assert_eq!(literal, [SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], 7))]);
            assert!(resolve("no-such-host.onion.", 7).await.is_err());
        });
    }

    async fn connect(address: SocketAddr) -> io::Result<PeerSocket> {
        let url = Url::parse(&format!("http://{address}")).expect("a URL");
        PeerSocket::dialed(&url, open(address, None).await?, None).await
    }
}
