//! Connections between the members of one shard's group.
//!
//! Owns the connections of one shard, on its core: which peers are connected, messages that wait to be sent, and
//! messages that were received and checked. A message arrives whole and unchanged, or not at all. Messages of one path
//! to one peer arrive in order while a connection lasts. Must never block a turn, hold more than its bounds, or trust
//! bytes that were not checked.
//!
//! ```text
//! send -> table: waiting, by peer and path -> link: bytes -> the kernel          flush, once a turn
//! poll_event <- inbox: prompt, ordered, bulk <- link: frames, checked <- kernel  a task for each connection
//! dial, greet: make connections and identify the peer                            a task for each path
//! ```

mod dial;
mod greet;
mod hello;
mod inbox;
pub mod join;
mod link;
mod liveness;
pub mod outgoing;
pub mod peer_socket;
mod peer_tls;
mod table;
pub mod wire;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kontiki_engine::base::prng::Prng;
use kontiki_engine::base::{ClusterId, FeatureLevel, Incarnation, MemberId, ShardId};
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::{Admission, PeerMessage};

pub use self::greet::Arrival;
use self::hello::{Own, Path};
use self::inbox::Inbox;
use self::table::Table;
pub use crate::driver::group::PeerEvent as TransportEvent;
use kontiki_host::clock;
use kontiki_runtime::io::executor::{Queue, Task, spawn_local};
use kontiki_runtime::io::mailbox::{Receiver, Sender};
use kontiki_runtime::io::net::Listener;
use kontiki_runtime::tls::Tls;

use crate::limits::{
    PEER_HANDSHAKE_SLOW, PEER_HANDSHAKE_TIMEOUT, PEER_RECEIVED_BYTES_MAX, PEER_RECONNECT_MAX,
};

/// Time in which a frame that has begun must grow by `PEER_FRAME_GROWTH_BYTES_MIN`, or end.
const PEER_FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a TCP connection to a peer. Faster attempts run beside a slow one.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two checks of a connection. Each check sends a ping.
const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// Silence that ends a connection. It outlasts a gap of 5 seconds, which is etcd's timeout, with two ping intervals
/// before it and a retransmission after it.
const PEER_SILENCE_MAX: Duration = Duration::from_secs(8);
/// Longest pause between the loss of a connection and the first attempt for another one.
const PEER_RECONNECT_MIN: Duration = Duration::from_millis(2);

/// Identity of this member, and its timeouts.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Id of the cluster. Peers of other clusters are refused.
    pub cluster: ClusterId,
    /// Id of this member.
    pub member: MemberId,
    /// Incarnation of this member's data directory.
    pub incarnation: Incarnation,
    /// Shard that these connections serve.
    pub shard: ShardId,
    /// Highest feature level that this build knows.
    pub level: FeatureLevel,
    /// First members of the cluster with their peer URLs, for members that join.
    pub first_members: Vec<(MemberId, Vec<String>)>,
    /// Prefixes of the shards, for members that join.
    pub prefixes: Prefixes,
    /// TLS of the peer port, if it has some.
    pub tls: Option<Arc<Tls>>,
    /// Timeout for the peer's kernel to accept a connection.
    pub connect_timeout: Duration,
    /// Timeout for the peer's greeting.
    pub handshake_timeout: Duration,
    /// Duration from which a handshake is slow.
    pub handshake_slow: Duration,
    /// Timeout for progress of a frame that has begun.
    pub frame_timeout: Duration,
    /// Time between two checks of a connection.
    pub ping_interval: Duration,
    /// Silence that ends a connection.
    pub silence_max: Duration,
    /// Longest pause after a lost connection.
    pub reconnect_min: Duration,
    /// Longest pause between two attempts.
    pub reconnect_max: Duration,
    /// Bytes that one connection may receive before the shard has taken them.
    pub received_bytes_max: usize,
    /// Whether background threads encrypt and send large batches of entries and forwards.
    pub has_spare_cpus: bool,
}

impl TransportConfig {
    /// Returns a configuration with the limits of [`kontiki_engine::base::limits`].
    #[must_use]
    pub fn new(
        cluster: ClusterId,
        member: MemberId,
        incarnation: Incarnation,
        shard: ShardId,
    ) -> TransportConfig {
        TransportConfig {
            cluster,
            member,
            incarnation,
            shard,
            level: FeatureLevel::NEWEST,
            first_members: Vec::new(),
            tls: None,
            prefixes: Prefixes::default(),
            connect_timeout: PEER_CONNECT_TIMEOUT,
            handshake_timeout: PEER_HANDSHAKE_TIMEOUT,
            handshake_slow: PEER_HANDSHAKE_SLOW,
            frame_timeout: PEER_FRAME_TIMEOUT,
            ping_interval: PEER_PING_INTERVAL,
            silence_max: PEER_SILENCE_MAX,
            reconnect_min: PEER_RECONNECT_MIN,
            reconnect_max: PEER_RECONNECT_MAX,
            received_bytes_max: PEER_RECEIVED_BYTES_MAX,
            has_spare_cpus: false,
        }
    }
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransportStats {
    /// Messages that were queued or handed to the kernel.
    pub sent_messages: u64,
    /// Messages that were dropped without a connection or without room.
    pub dropped_messages: u64,
    /// Connections of peers that were refused.
    pub refused_connections: u64,
    /// Connections that were closed because of invalid bytes.
    pub damaged_connections: u64,
}

/// State shared by the tasks of one transport.
struct Shared {
    own: Own,
    config: TransportConfig,
    inbox: Inbox,
    table: RefCell<Table>,
    /// Transports of all shards of this member, by their ids.
    shards: RefCell<Vec<Sender<Arrival>>>,
    /// Randomness for the pauses between attempts.
    random: RefCell<Prng>,
    /// Set when the transport is dropped. A greeting that arrives later gets no connection.
    ended: Cell<bool>,
}

/// Connections of one shard. Dropping it closes them.
pub struct Transport {
    shared: Rc<Shared>,
    listening: Vec<Task<()>>,
}

impl Transport {
    /// Begins to listen. [`Transport::set_peers`] names the peers.
    #[must_use]
    pub fn start(config: TransportConfig, listeners: Vec<Listener>) -> Transport {
        let own = Own::new(
            config.cluster,
            config.member,
            config.incarnation,
            config.shard,
            config.level,
        );
        // Members that start together must not retry together.
        let seed = config.member.0 ^ clock::wall().as_nanos() as u64;
        let shared = Rc::new(Shared {
            own,
            config,
            inbox: Inbox::default(),
            table: RefCell::new(Table::new(own.member, own.shard)),
            shards: RefCell::default(),
            random: RefCell::new(Prng::from_seed(seed)),
            ended: Cell::new(false),
        });
        let listening = listeners
            .into_iter()
            .map(|listener| {
                let accepting = greet::accept(Rc::downgrade(&shared), listener);
                spawn_local(Queue::Connections, accepting)
            })
            .collect();
        Transport { shared, listening }
    }

    /// Shares the peer port among shards: passes connections on to the shard that they greet, and takes those for this shard.
    pub fn share_port(&mut self, shards: Vec<Sender<Arrival>>, arrivals: Receiver<Arrival>) {
        self.shared.shards.replace(shards);
        self.listening.push(spawn_local(
            Queue::Connections,
            greet::take_arrivals(Rc::downgrade(&self.shared), arrivals),
        ));
    }

    /// Sets the peers with their URLs. Disconnects members that are not among them any more, and connects to new ones.
    pub fn set_peers(&mut self, peers: &[(MemberId, Vec<String>)]) {
        let own = self.shared.own.member;
        let known: Vec<MemberId> = {
            let table = self.shared.table.borrow();
            let known = table.peers.iter().filter(|(_, peer)| peer.urls.is_some());
            known.map(|(member, _)| *member).collect()
        };
        for member in known {
            if !peers.iter().any(|(peer, _)| *peer == member) {
                self.forget(member);
            }
        }
        for (member, urls) in peers.iter().filter(|(member, _)| *member != own) {
            self.look_for(*member, urls);
        }
    }

    fn forget(&self, member: MemberId) {
        let removed = self.shared.table.borrow_mut().forget(member);
        // Cancels its tasks here, while nothing is borrowed.
        drop(removed);
    }

    fn look_for(&self, member: MemberId, urls: &[String]) {
        if !self.shared.table.borrow_mut().found_at(member, urls) {
            return;
        }
        let dialers = Path::ALL
            .into_iter()
            .map(|path| {
                let dialing = dial::dial(Rc::clone(&self.shared), member, path);
                spawn_local(Queue::Connections, dialing)
            })
            .collect();
        let mut table = self.shared.table.borrow_mut();
        if let Some(peer) = table.peers.get_mut(&member) {
            peer.dialers = dialers;
        }
    }

    /// Sets which connections are accepted from now on, and closes those that are not accepted any more.
    pub fn set_admission(&mut self, admission: Admission) {
        self.shared.table.borrow_mut().set_admission(admission);
    }

    /// Queues a message for [`Transport::flush`]. Drops it without a connection or without room.
    pub fn send(&mut self, to: MemberId, message: PeerMessage) {
        self.shared.table.borrow_mut().send(to, message);
    }

    /// Sends the queued messages at the end of a turn, with one system call for each peer and path. A background task
    /// sends what the kernel has no room for.
    pub fn flush(&mut self) {
        self.shared.table.borrow_mut().flush(None);
    }

    /// Does the same for one peer.
    pub fn flush_to(&mut self, peer: MemberId) {
        self.shared.table.borrow_mut().flush(Some(peer));
    }

    /// Returns whether flushed messages still wait for a background thread. They are lost if the transport ends now.
    #[must_use]
    pub fn is_offloading(&self) -> bool {
        self.shared.table.borrow().is_offloading()
    }

    /// Returns the next peer whose ordered path has stalled since it was last returned.
    pub fn take_stalled(&mut self) -> Option<MemberId> {
        let table = self.shared.table.borrow();
        let mut peers = table.peers.iter();
        peers.find_map(|(&member, peer)| peer.has_stalled.take().then_some(member))
    }

    /// Returns the next event, or wakes the caller when there is one.
    pub fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.shared.inbox.poll(cx)
    }

    /// Returns the counters since the start.
    #[must_use]
    pub fn stats(&self) -> TransportStats {
        self.shared.table.borrow().stats
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shared.ended.set(true);
        let members: Vec<MemberId> = {
            let table = self.shared.table.borrow();
            table.peers.keys().copied().collect()
        };
        for member in members {
            self.forget(member);
        }
    }
}
