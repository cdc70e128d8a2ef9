//! Connections to the other members, behind the trait that the shard's core defines, because the driver must not name
//! the transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use kontiki_datadir::identity::FirstMember;
use kontiki_engine::base::{Instant, MemberId};
use kontiki_engine::shard::Settings;
use kontiki_engine::shard::event::{Admission, PeerMessage};
use kontiki_host::clock::Clock;
use kontiki_replica::driver::group::{PeerEvent, Peers};
use kontiki_replica::transport::{Arrival, Transport, TransportConfig, TransportStats};
use kontiki_runtime::io::mailbox::{Receiver, Sender};
use kontiki_runtime::io::net::Listener;
use kontiki_runtime::tls::Tls;

/// With fewer cores, busy connections and other shards need the other CPUs, and a shard sends its batches itself.
const OFFLOAD_CORES_PER_SHARD_MIN: usize = 4;

/// A shard's part of the peer port. Only the root shard has listeners.
pub(super) struct PeerPort {
    pub(super) listeners: Vec<Listener>,
    pub(super) shards: Vec<Sender<Arrival>>,
    pub(super) arrivals: Receiver<Arrival>,
}

/// Begins to listen for other members, on the shard's core.
pub(super) fn start(
    settings: &Settings,
    first_members: &[FirstMember],
    port: PeerPort,
    tls: Option<Arc<Tls>>,
    is_learner: Arc<AtomicBool>,
    core_count: usize,
) -> Box<dyn Peers> {
    let mut config = TransportConfig::new(
        settings.identity.cluster,
        settings.identity.member,
        settings.incarnation,
        settings.shard,
    );
    config.tls = tls;
    config.has_spare_cpus =
        core_count >= OFFLOAD_CORES_PER_SHARD_MIN * settings.prefixes.shard_count();
    config.prefixes = settings.prefixes.clone();
    let first_members = first_members.iter();
    config.first_members = first_members
        .map(|member| (member.id, member.peer_urls.clone()))
        .collect();
    let mut transport = Transport::start(config, port.listeners);
    transport.share_port(port.shards, port.arrivals);
    Box::new(Connections {
        own: settings.identity.member,
        is_learner,
        transport,
        clock: Clock::new(),
        peers: Vec::new(),
        leaving: Vec::new(),
    })
}

/// Time for which a removed member stays connected, so that it learns of its removal. The removal is committed soon
/// after its entry was appended.
const REMOVAL_NOTICE_TIME: Duration = Duration::from_secs(1);

/// A member with its peer URLs.
type Peer = (MemberId, Vec<String>);

struct Connections {
    own: MemberId,
    /// Read by the cores that serve clients.
    is_learner: Arc<AtomicBool>,
    transport: Transport,
    clock: Clock,
    peers: Vec<Peer>,
    /// Members that were removed lately, with the time until which they stay connected.
    leaving: Vec<(Peer, Instant)>,
}

impl Connections {
    /// Connects to the present members, and to those that were removed lately.
    fn connect(&mut self) {
        let leaving = self.leaving.iter().map(|(peer, _)| peer);
        let peers: Vec<Peer> = self.peers.iter().chain(leaving).cloned().collect();
        self.transport.set_peers(&peers);
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        let TransportStats {
            sent_messages,
            dropped_messages,
            refused_connections,
            damaged_connections,
        } = self.transport.stats();
        tracing::info!(
            sent_messages,
            dropped_messages,
            refused_connections,
            damaged_connections,
            "peer connections closed"
        );
    }
}

impl Peers for Connections {
    fn set_peers(&mut self, peers: &[Peer]) {
        let is_listed = |member: MemberId| peers.iter().any(|(peer, _)| *peer == member);
        let before = std::mem::replace(&mut self.peers, peers.to_vec());
        let until = self.clock.now() + REMOVAL_NOTICE_TIME;
        let left = before.into_iter().map(|peer| (peer, until));
        self.leaving.extend(left);
        self.leaving.retain(|((member, _), _)| !is_listed(*member));
        self.connect();
    }

    fn set_admission(&mut self, admission: Admission) {
        let mut own = admission
            .members
            .iter()
            .filter(|member| member.id == self.own);
        let is_learner = own.any(|own| own.is_learner);
        self.is_learner.store(is_learner, Ordering::Relaxed);
        self.transport.set_admission(admission);
    }

    fn send(&mut self, to: MemberId, message: PeerMessage) {
        self.transport.send(to, message);
    }

    fn flush_to(&mut self, peer: MemberId) {
        self.transport.flush_to(peer);
    }

    fn flush(&mut self) {
        if !self.leaving.is_empty() {
            let now = self.clock.now();
            let count = self.leaving.len();
            self.leaving.retain(|(_, until)| now < *until);
            if self.leaving.len() < count {
                self.connect();
            }
        }
        self.transport.flush();
    }

    fn is_offloading(&self) -> bool {
        self.transport.is_offloading()
    }

    fn take_stalled(&mut self) -> Option<MemberId> {
        self.transport.take_stalled()
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<PeerEvent> {
        self.transport.poll_event(cx)
    }
}
