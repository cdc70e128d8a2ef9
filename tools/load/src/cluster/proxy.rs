//! TCP proxies in front of the members' peer ports. They isolate or delay a member, without root.
//!
//! Members know each other by the ports of their proxies. On loopback all members share one address, so the owner of a
//! connecting socket is found through /proc. The search happens when a fault begins, because members connect before
//! their process ids are known. Bytes of an isolated member wait in both directions, as if the network dropped every
//! packet and the sender repeated them: no connection is closed and no byte is lost. Delayed bytes do not wait for each
//! other. One thread runs all proxies.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use kontiki_harness::client::block_on;
use kontiki_harness::server::{ServerOptions, free_listener};
use procfs::net::TcpNetEntry;
use procfs::process::{FDTarget, Process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::locked;

/// Size of one read.
const BUFFER_BYTES: usize = 64 * 1024;
/// Limit of delayed bytes in one direction of a connection. Enough for 80 MB/s at 100 ms.
const DELAYED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Limit of connections of all members together. Further ones are closed.
const CONNECTIONS_MAX: usize = 1_024;
/// Searches for the owners of connections. The table of sockets may skip a row if it changes while it is read.
const SEARCHES_MAX: usize = 3;

/// Proxies of a cluster. Dropping them closes all connections.
#[derive(Debug)]
pub(super) struct Proxies {
    shared: Arc<Mutex<State>>,
    end: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// Current faults and connections.
#[derive(Debug)]
struct State {
    /// Process id of each running member.
    pids: Vec<Option<u32>>,
    cut: Vec<bool>,
    /// Delay of each member's traffic, in each direction.
    delays: Vec<Duration>,
    /// At most [`CONNECTIONS_MAX`]. A closed one stays until the next change.
    connections: Vec<Connection>,
}

/// Connection between two members.
#[derive(Debug)]
struct Connection {
    /// Local and remote address of the connecting socket. Sockets with different destinations may share a local port.
    socket: (SocketAddr, SocketAddr),
    /// Member that owns this socket; `None` before the search. Without a known owner only the faults of `to` apply.
    from: Option<usize>,
    /// Member behind the proxy.
    to: usize,
    /// Current fault of the connection.
    passage: watch::Sender<Passage>,
}

/// Fault of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Passage {
    /// Set while no byte may pass.
    waits: bool,
    delay: Duration,
}

impl Proxies {
    /// Starts a proxy for each member, and stores its port in the member's options.
    pub(super) fn start(members: &mut [ServerOptions]) -> io::Result<Proxies> {
        let mut listeners = Vec::new();
        for member in members.iter_mut() {
            let listener = free_listener()?;
            listener.set_nonblocking(true)?;
            member.peer_proxy_port = Some(listener.local_addr()?.port());
            listeners.push((
                listener,
                SocketAddr::from(([127, 0, 0, 1], member.peer_port)),
            ));
        }
        let shared = Arc::new(Mutex::new(State {
            pids: vec![None; members.len()],
            cut: vec![false; members.len()],
            delays: vec![Duration::ZERO; members.len()],
            connections: Vec::new(),
        }));
        let (end, mut ended) = watch::channel(false);
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("peer-proxies".to_owned())
            .spawn(move || {
                block_on(async move {
                    for (member, (listener, address)) in listeners.into_iter().enumerate() {
                        tokio::task::spawn_local(serve(
                            listener,
                            address,
                            member,
                            Arc::clone(&theirs),
                        ));
                    }
                    // Ignore errors: without its owner the thread ends too.
                    let _ = ended.wait_for(|ended| *ended).await;
                });
            })?;
        Ok(Proxies {
            shared,
            end,
            thread: Some(thread),
        })
    }

    pub(super) fn set_pid(&self, member: usize, pid: Option<u32>) {
        locked(&self.shared).pids[member] = pid;
    }

    /// Isolates a member, or ends its isolation.
    pub(super) fn cut(&self, member: usize, cut: bool) {
        let mut state = locked(&self.shared);
        state.cut[member] = cut;
        state.tell_connections();
    }

    /// Delays the traffic of a member in each direction.
    pub(super) fn delay(&self, member: usize, delay: Duration) {
        let mut state = locked(&self.shared);
        state.delays[member] = delay;
        state.tell_connections();
    }
}

impl State {
    /// Adds a connection, and returns its fault.
    fn opened(&mut self, socket: (SocketAddr, SocketAddr), to: usize) -> Gate {
        let (passage, gate) = watch::channel(Passage::default());
        self.connections.push(Connection {
            socket,
            from: None,
            to,
            passage,
        });
        self.tell_connections();
        gate
    }

    /// Finds the missing owners of connections.
    fn find_owners(&mut self) {
        for _ in 0..SEARCHES_MAX {
            if self.connections.iter().all(|it| it.from.is_some()) {
                return;
            }
            // Without /proc, connections have no owner.
            let table = procfs::net::tcp().unwrap_or_default();
            let sockets: Vec<Vec<u64>> = self.pids.iter().map(|pid| sockets_of(*pid)).collect();
            for connection in self.connections.iter_mut().filter(|it| it.from.is_none()) {
                connection.from = owner(&table, &sockets, connection.socket);
            }
        }
    }

    fn tell_connections(&mut self) {
        self.connections.retain(|it| !it.passage.is_closed());
        if self.cut.contains(&true) || self.delays.iter().any(|delay| !delay.is_zero()) {
            self.find_owners();
        }
        for connection in &self.connections {
            let ends = connection.from.into_iter().chain([connection.to]);
            let passage = ends.fold(Passage::default(), |passage, member| Passage {
                waits: passage.waits || self.cut[member],
                delay: passage.delay.max(self.delays[member]),
            });
            connection.passage.send_replace(passage);
        }
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.end.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // Ignore a panic: the members have already lost their connections.
            let _ = thread.join();
        }
    }
}

async fn serve(listener: StdListener, address: SocketAddr, to: usize, shared: Arc<Mutex<State>>) {
    let (Ok(proxy), Ok(listener)) = (listener.local_addr(), TcpListener::from_std(listener)) else {
        return;
    };
    let permits = Arc::new(tokio::sync::Semaphore::new(
        CONNECTIONS_MAX / locked(&shared).cut.len(),
    ));
    loop {
        let Ok((inbound, peer)) = listener.accept().await else {
            tokio::task::yield_now().await;
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::task::spawn_local(async move {
            let gate = locked(&shared).opened((peer, proxy), to);
            // Ignore errors: the member sees a closed connection.
            let _ = forward(inbound, address, gate).await;
            drop(permit);
        });
    }
}

/// Holds the bytes of a connection while one end is isolated.
type Gate = watch::Receiver<Passage>;

async fn open(gate: &mut Gate) {
    // The sender exists as long as the connection.
    let _ = gate.wait_for(|passage| !passage.waits).await;
}

async fn forward(inbound: TcpStream, address: SocketAddr, mut gate: Gate) -> io::Result<()> {
    open(&mut gate).await;
    let outbound = TcpStream::connect(address).await?;
    // Nagle's algorithm would delay heartbeats.
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let (from_inbound, to_inbound) = inbound.into_split();
    let (from_outbound, to_outbound) = outbound.into_split();
    // The end of one direction ends both: members never half-close a connection.
    tokio::select! {
        () = pump(from_inbound, to_outbound, gate.clone()) => Ok(()),
        () = pump(from_outbound, to_inbound, gate) => Ok(()),
    }
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut gate: Gate) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut line = DelayLine::default();
    let mut ended = false;
    loop {
        open(&mut gate).await;
        tokio::select! {
            read = from.read(&mut buffer), if !ended && line.bytes < DELAYED_BYTES_MAX => match read {
                Ok(count) if count > 0 => line.enter(&buffer[..count], gate.borrow().delay),
                // The end of the connection is delayed like its bytes.
                _ => ended = true,
            },
            () = sleep_until(line.next_due()), if !line.packets.is_empty() => {}
        }
        open(&mut gate).await;
        while let Some(packet) = line.arrived(Instant::now()) {
            if to.write_all(&packet).await.is_err() {
                return;
            }
        }
        if ended && line.packets.is_empty() {
            return;
        }
    }
}

/// Delayed bytes of one direction with their earliest arrival times. No packet passes the one before it.
#[derive(Default)]
struct DelayLine {
    packets: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
}

impl DelayLine {
    fn enter(&mut self, bytes: &[u8], delay: Duration) {
        self.bytes += bytes.len();
        self.packets
            .push_back((Instant::now() + delay, bytes.to_vec()));
    }

    /// Returns the arrival time of the next packet; now if there is none.
    fn next_due(&self) -> Instant {
        let next = self.packets.front();
        next.map_or_else(Instant::now, |(due, _)| *due)
    }

    fn arrived(&mut self, now: Instant) -> Option<Vec<u8>> {
        let (_, packet) = self.packets.pop_front_if(|(due, _)| *due <= now)?;
        self.bytes -= packet.len();
        Some(packet)
    }
}

/// Returns the owner of the socket with this local and remote address: the member with its inode among the descriptors.
fn owner(
    table: &[TcpNetEntry],
    sockets: &[Vec<u64>],
    addresses: (SocketAddr, SocketAddr),
) -> Option<usize> {
    // A socket without a process has inode zero.
    let mut owned = table.iter().filter(|it| it.inode != 0);
    let socket = owned.find(|it| (it.local_address, it.remote_address) == addresses)?;
    sockets.iter().position(|own| own.contains(&socket.inode))
}

/// Returns the inodes of a process's sockets; empty if it does not run.
fn sockets_of(pid: Option<u32>) -> Vec<u64> {
    let descriptors = pid.and_then(|pid| Process::new(pid.cast_signed()).ok()?.fd().ok());
    let all = descriptors.into_iter().flatten().flatten();
    all.filter_map(|descriptor| match descriptor.target {
        FDTarget::Socket(inode) => Some(inode),
        _ => None,
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the owner of a real connection is found, also if the socket of another member has the same local port.
    #[test]
    fn finds_the_owner() {
        use rustix::net::{AddressFamily, SocketType, bind, connect, socket, sockopt};
        let listeners = [(); 2].map(|()| free_listener().expect("a port"));
        let mut local = SocketAddr::from(([127, 0, 0, 1], 0));
        let clients = listeners.each_ref().map(|listener| {
            let client = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
            sockopt::set_socket_reuseaddr(&client, true).expect("an option");
            bind(&client, &local).expect("a port");
            let remote = listener.local_addr().expect("bound");
            connect(&client, &remote).expect("listens");
            let client = std::net::TcpStream::from(client);
            local = client.local_addr().expect("bound");
            (client, (local, remote))
        });
        let inode = |client| rustix::fs::fstat(client).expect("open").st_ino;
        let sockets = clients.each_ref().map(|(client, _)| vec![inode(client)]);
        let table = procfs::net::tcp().expect("Linux");
        for (member, (_, addresses)) in clients.iter().enumerate() {
            assert_eq!(owner(&table, &sockets, *addresses), Some(member));
            assert_eq!(owner(&table, &[Vec::new()], *addresses), None);
        }
    }

    /// Goal: bytes wait while either side is cut off, and arrive when it is not; also those of a connection that is
    /// older than what is known of its process, as it is for members that have just started.
    #[test]
    fn cut_and_healed() {
        use std::io::{Read, Write};
        let target = free_listener().expect("a port");
        let home = tempfile::tempdir().expect("a directory");
        let mut options =
            ServerOptions::new(std::path::Path::new("unused"), home.path()).expect("ports");
        options.peer_port = target.local_addr().expect("bound").port();
        let mut members = [options.clone(), options];
        let proxies = Proxies::start(&mut members).expect("ports");
        let port = members[0].peer_proxy_port.expect("proxied");
        let mut client = std::net::TcpStream::connect(("127.0.0.1", port)).expect("listens");
        let (mut server, _) = target.accept().expect("forwarded");
        let mut byte = [0];
        client.write_all(b"a").expect("open");
        server.read_exact(&mut byte).expect("passes");
        // This process is the second member, which has connected to the first.
        proxies.set_pid(1, Some(std::process::id()));
        for cut in [0, 1] {
            proxies.cut(cut, true);
            client.write_all(b"b").expect("buffered");
            server
                .set_read_timeout(Some(Duration::from_millis(100)))
                .expect("a timeout");
            assert!(
                server.read_exact(&mut byte).is_err(),
                "waits while {cut} is cut off"
            );
            proxies.cut(cut, false);
            server
                .set_read_timeout(Some(Duration::from_secs(10)))
                .expect("a timeout");
            server
                .read_exact(&mut byte)
                .expect("arrives after the heal");
            assert_eq!(&byte, b"b");
        }
        // Far away: whole and in order, no byte earlier than it may be; and near again, none passes those on their way.
        let delay = Duration::from_millis(80);
        proxies.delay(1, delay);
        let sent = Instant::now();
        client.write_all(b"cd").expect("buffered");
        let mut two = [0; 2];
        server.read_exact(&mut two).expect("arrives");
        assert_eq!(&two, b"cd");
        assert!(sent.elapsed() >= delay, "{:?}", sent.elapsed());
        client.write_all(b"e").expect("buffered");
        proxies.delay(1, Duration::ZERO);
        client.write_all(b"f").expect("buffered");
        server.read_exact(&mut two).expect("arrives");
        assert_eq!(&two, b"ef");
    }
}
