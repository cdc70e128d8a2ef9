//! An echo server on real sockets with tiny buffers. Its clients act on the same thread between two waits, so many
//! sockets become ready together.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use socket2::{Domain, Socket, Type};

use super::*;
use crate::io::backend::Backend;
use crate::io::executor::{Queue, sleep, spawn_local};
use crate::io::net::Sharing::Exclusive;
use crate::io::net::{Listener, open};
use crate::io::reactor::batch::Input;
use crate::io::scheduler::{Executor, Settings};
use crate::io::stats::CoreStats;
use crate::limits::{BATCH_SOCKET_BYTES_MAX, BATCH_SOCKETS_MAX};

const SOCKET_BUFFER_BYTES: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    /// The client closes its side. The server flushes, and closes too.
    Close,
    /// The client resets the connection after the last echo.
    ResetIdle,
    /// The client resets it after its last write.
    ResetBusy,
    /// The server drops the stream right after its last write.
    Drop,
}

struct Client {
    socket: Option<Socket>,
    end: End,
    bytes: Vec<u8>,
    sent: usize,
    echoed: usize,
}

struct Server {
    stream: Option<ClientStream>,
    /// Bytes to read before the stream is dropped.
    drops_after: usize,
    unwritten: Vec<u8>,
    has_ended: bool,
    outcome: Option<Result<(), ErrorKind>>,
    random: Rng,
}

/// Cases that the seeds have reached.
#[derive(Debug, Default)]
struct Seen {
    moves_with_received: usize,
    moves_with_unsent: usize,
    batched_operations: u64,
}

fn listen() -> Listener {
    open(([127, 0, 0, 1], 0).into(), Exclusive).unwrap()
}

fn connect(listener: &Listener, random: &mut Rng) -> (Client, Server) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.connect(&listener.local_addr().into()).unwrap();
    socket.set_nonblocking(true).unwrap();
    listener.socket().set_nonblocking(false).unwrap();
    let (accepted, peer) = listener.socket().accept().unwrap();
    accepted.set_nonblocking(true).unwrap();
    accepted.set_tcp_nodelay(true).unwrap();
    accepted.set_send_buffer_size(SOCKET_BUFFER_BYTES).unwrap();
    let end = [End::Close, End::ResetIdle, End::ResetBusy, End::Drop][random.usize(..4)];
    // A stream that is dropped does not wait for room.
    let size = random.usize(1..if end == End::Drop { 1_000 } else { 30_000 });
    let server = Server {
        stream: Some(Accepted::new(accepted, peer.as_socket().unwrap()).into()),
        drops_after: if end == End::Drop { size } else { usize::MAX },
        unwritten: Vec::new(),
        has_ended: false,
        outcome: None,
        random: random.fork(),
    };
    let client = Client {
        socket: Some(socket),
        end,
        bytes: (0..size).map(|_| random.u8(..)).collect(),
        sent: 0,
        echoed: 0,
    };
    (client, server)
}

impl Client {
    /// Writes, and reads unless it `stalls`.
    fn act(&mut self, random: &mut Rng, stalls: bool) {
        let Some(socket) = &mut self.socket else {
            return;
        };
        let total = self.bytes.len();
        if self.sent < total {
            let size_max = [100, 1_000, 3_000, 2 * BATCH_SOCKET_BYTES_MAX][random.usize(..4)];
            let end = total.min(self.sent + random.usize(1..size_max));
            self.sent += unless_blocked(socket.write(&self.bytes[self.sent..end])).unwrap_or(0);
            if self.sent == total && self.end == End::Close {
                socket.shutdown(Shutdown::Write).unwrap();
            }
        }
        let mut echo = [0; 16_384];
        while !stalls && let Some(count) = unless_blocked(socket.read(&mut echo)) {
            assert!(self.bytes[self.echoed..].starts_with(&echo[..count]));
            self.echoed += count;
            if count == 0 {
                assert_eq!(self.echoed, total, "{:?}", self.end);
                self.socket = None;
                return;
            }
        }
        if self.end == End::ResetIdle && self.echoed == total
            || self.end == End::ResetBusy && self.sent == total
        {
            socket.set_linger(Some(Duration::ZERO)).unwrap();
            self.socket = None;
        }
    }
}

fn unless_blocked(result: io::Result<usize>) -> Option<usize> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        result => Some(result.unwrap()),
    }
}

impl Server {
    /// Echoes until the connection ends, or until it has left the core.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.stream.is_some() {
            match ready!(self.poll_step(cx)) {
                Ok(false) if self.random.usize(..30) > 0 => {}
                Ok(false) => {
                    self.stream.as_mut().unwrap().leave_core();
                    break;
                }
                ended => {
                    self.outcome = Some(ended.map(drop).map_err(|error| error.kind()));
                    self.stream = None;
                }
            }
        }
        Poll::Ready(())
    }

    /// Writes or reads once. Returns whether the connection is over.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut stream = Pin::new(self.stream.as_mut().unwrap());
        if !self.unwritten.is_empty() {
            let (head, tail) = self.unwritten.split_at(self.unwritten.len() / 3);
            let pieces = [IoSlice::new(head), IoSlice::new(tail)];
            let count = ready!(stream.poll_write_vectored(cx, &pieces))?;
            self.unwritten.drain(..count);
            return Poll::Ready(Ok(self.unwritten.is_empty() && self.drops_after == 0));
        }
        if self.has_ended {
            return stream.poll_close(cx).map_ok(|()| true);
        }
        if self.random.usize(..10) == 0 {
            ready!(stream.as_mut().poll_flush(cx))?;
            let is_empty = |own: &mut Buffers| matches!(own.output, Output::Empty);
            assert!(stream.tcp.watched().with_buffers(is_empty));
        }
        ready!(stream.poll_pass_on(cx))?;
        let mut buffer = vec![0; self.random.usize(1..=2 * BATCH_SOCKET_BYTES_MAX)];
        let count = ready!(stream.as_mut().poll_read(cx, &mut buffer))?;
        assert!(stream.leftover_bytes() <= 2 * BATCH_SOCKET_BYTES_MAX);
        self.unwritten.extend_from_slice(&buffer[..count]);
        self.drops_after -= count;
        self.has_ended = count == 0;
        Poll::Ready(Ok(false))
    }
}

/// Serves all connections for some rounds on a new core, and then releases them.
async fn visit_core(clients: &mut [Client], servers: Vec<Server>, random: &mut Rng) -> Vec<Server> {
    let servers = Vec::from_iter(servers.into_iter().map(|it| Rc::new(RefCell::new(it))));
    let serve = |server: &Rc<RefCell<Server>>| {
        let server = Rc::clone(server);
        let echo = poll_fn(move |cx| server.borrow_mut().poll(cx));
        spawn_local(Queue::Connections, echo)
    };
    let tasks = Vec::from_iter(servers.iter().map(serve));
    let stalled = random.u128(..);
    for _ in 0..random.usize(1..12) {
        // Each sleep runs one slice of the tasks.
        for _ in 0..random.usize(1..20) {
            sleep(Duration::ZERO).await;
        }
        for (place, client) in clients.iter_mut().enumerate() {
            client.act(random, stalled >> place & 1 == 1);
        }
    }
    for task in tasks {
        task.cancel().await;
    }
    let release = |server| {
        let mut server: Server = RefCell::into_inner(Rc::into_inner(server).unwrap());
        server.stream.iter_mut().for_each(Duplex::leave_core);
        server
    };
    servers.into_iter().map(release).collect()
}

fn check(seed: u64, seen: &mut Seen) {
    let mut random = Rng::with_seed(seed);
    let listener = listen();
    let pairs = (0..3 * BATCH_SOCKETS_MAX).map(|_| connect(&listener, &mut random));
    let (mut clients, mut servers): (Vec<_>, Vec<_>) = pairs.unzip();
    while clients.iter().any(|it| it.socket.is_some())
        || servers.iter().any(|it| it.stream.is_some())
    {
        // A core may have fallen back to epoll.
        let backend = match random.usize(..5) {
            0 => Backend::Epoll,
            _ => Backend::current(),
        };
        let stats = Arc::<CoreStats>::default();
        let settings = Settings {
            backend,
            stats: Arc::clone(&stats),
        };
        let visit = || {
            let visit = visit_core(&mut clients, servers, &mut random);
            Executor::start(settings).unwrap().run(visit)
        };
        servers = std::thread::scope(|scope| scope.spawn(visit).join().unwrap());
        seen.batched_operations += stats.read().ring_operations;
        for stream in servers.iter().flat_map(|it| &it.stream) {
            let brought = stream.moving.as_ref().unwrap();
            let received = match &brought.input {
                Input::Kept(bytes) => bytes.len(),
                Input::InRoom(_) => panic!("the room stays on its core"),
                _ => 0,
            };
            let unsent = brought.output.bytes().len();
            assert!(stream.leftover_bytes() >= received + unsent);
            seen.moves_with_received += usize::from(received > 0);
            seen.moves_with_unsent += usize::from(unsent > 0);
        }
    }
    for (client, server) in clients.iter().zip(servers) {
        let expected: &[_] = match client.end {
            End::Close | End::Drop => &[Ok(())],
            End::ResetIdle => &[Err(ErrorKind::ConnectionReset)],
            End::ResetBusy => &[Err(ErrorKind::ConnectionReset), Err(ErrorKind::BrokenPipe)],
        };
        let (end, outcome) = (client.end, server.outcome.unwrap());
        assert!(
            expected.contains(&outcome),
            "seed {seed}, {end:?}: {outcome:?}"
        );
    }
}

/// Goal: through short writes, full sockets, closes and moves between cores, each client gets exactly its own bytes back.
/// A reset reaches its connection as an error.
#[test]
fn echoes_through_faults_and_moves() {
    let mut seen = Seen::default();
    for seed in 0..6 {
        check(seed, &mut seen);
    }
    if Backend::current() == Backend::IoUring {
        let reached = seen.moves_with_received.min(seen.moves_with_unsent);
        assert!(reached > 0 && seen.batched_operations > 1_000, "{seen:?}");
    }
}

/// Goal: a batch that finds a socket full wakes its task. The rest then counts as leftover, and the stream is pending.
#[test]
fn full_socket_wakes_its_task() {
    let listener = listen();
    let mut random = Rng::with_seed(0);
    let pairs = (0..BATCH_SOCKETS_MAX).map(|_| connect(&listener, &mut random));
    let (_clients, servers): (Vec<_>, Vec<_>) = pairs.unzip();
    // A task that misses the wake never ends.
    let fill = async |mut stream: ClientStream| {
        poll_fn(|cx| {
            let written = Pin::new(&mut stream).poll_write(cx, &[0; BATCH_SOCKET_BYTES_MAX]);
            if written.is_pending() || stream.poll_pass_on(cx).is_pending() {
                return Poll::Ready(());
            }
            assert_eq!(stream.leftover_bytes(), 0, "queued bytes are the core's");
            if stream
                .tcp
                .watched()
                .with_buffers(|own| matches!(own.output, Output::Queued(_)))
            {
                while stream.tcp.socket().send(&[0; 1 << 16]).is_ok() {}
            } else {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
        stream.leftover_bytes()
    };
    let settings = Settings {
        backend: Backend::current(),
        stats: Arc::default(),
    };
    let leftover_bytes = Executor::start(settings).unwrap().run(async {
        let start = |it: Server| spawn_local(Queue::Connections, fill(it.stream.unwrap()));
        let mut total = 0;
        for task in Vec::from_iter(servers.into_iter().map(start)) {
            total += task.await;
        }
        total
    });
    assert_eq!(leftover_bytes > 0, Backend::current() == Backend::IoUring);
}
