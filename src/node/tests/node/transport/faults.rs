//! Connections over a network that is slow, silent or stuck. Member A connects to member B through a proxy.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::limits::PEER_PROMPT_QUEUED_BYTES_MAX;
use kontiki_engine::base::{Index, LeaseId};
use kontiki_engine::shard::event::{
    Header, LeaseRequest, LeaseResponse, PeerMessage, Response, WriteRequest,
};
use kontiki_host::tls::TlsVersion;
use kontiki_node::config::TlsSettings;
use kontiki_replica::limits::PEER_HANDSHAKE_TIMEOUT;
use kontiki_replica::transport::{TransportConfig, TransportEvent, join};
use kontiki_runtime::tls::Tls;
use socket2::{Domain, Socket, Type};

use super::messages::{append, heartbeat};
use super::net::{A, B, Node, config, number_of, on_new_thread};
use super::proxy::{BACK, FORTH, Mode, ORDERED, PROMPT, Proxy, until};

/// Timeout that no test reaches.
const NEVER: Duration = Duration::from_hours(1);
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// Checks that end a silent connection under [`impatient`].
const SILENT_CHECKS: u32 = 10;

/// Replaces stalled connections quickly, and never closes them.
fn patient(config: &mut TransportConfig) {
    config.ping_interval = PING_INTERVAL;
    config.silence_max = NEVER;
}

/// Never checks a connection, so a stuck one stays in use.
fn unchecked(config: &mut TransportConfig) {
    (config.ping_interval, config.silence_max) = (NEVER, 10 * NEVER);
}

/// Closes silent connections quickly.
fn impatient(config: &mut TransportConfig) {
    config.ping_interval = PING_INTERVAL;
    config.silence_max = SILENT_CHECKS * PING_INTERVAL;
}

fn start(mode: Mode, adjust: impl Fn(&mut TransportConfig)) -> (Node, Node, Proxy) {
    let [mut a, mut b] = [A, B].map(|id| {
        let mut config = config(id);
        adjust(&mut config);
        Node::start_with(config, "127.0.0.1:0".parse().expect("an address"))
    });
    let proxy = Proxy::start(b.address, mode);
    a.transport
        .set_peers(&[(B, vec![format!("http://{}", proxy.address)])]);
    b.transport.set_peers(&[(A, Vec::new())]);
    (a, b, proxy)
}

async fn connected(adjust: impl Fn(&mut TransportConfig)) -> (Node, Node, Proxy) {
    let (mut a, mut b, proxy) = start(Mode::Pass, adjust);
    proxy.greeted(PROMPT).await;
    proxy.greeted(ORDERED).await;
    b.reach(&mut a).await;
    a.reach(&mut b).await;
    (a, b, proxy)
}

/// Asserts that one message of each path arrives in each direction, and no other event.
async fn check_paths(a: &mut Node, b: &mut Node) {
    for message in [heartbeat(7), append(7, &[1])] {
        a.say(B, message.clone());
        assert_eq!(number_of(&b.message().await.1), 7);
        b.say(A, message);
        assert_eq!(number_of(&a.message().await.1), 7);
    }
}

/// Waits until the connection of `path` has a successor that both sides use.
async fn replaced(proxy: &Proxy, path: u8, count_before: usize) {
    until(|| {
        let connections = proxy.connections.borrow();
        // The greeting and a ping.
        connections[count_before..]
            .iter()
            .any(|one| one.path.get() == Some(path) && one.reads[FORTH].get() >= 2)
    })
    .await;
}

fn tls(home: &Path) -> Arc<Tls> {
    let issued =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let (cert_file, key_file) = (home.join("peer.crt"), home.join("peer.key"));
    std::fs::write(&cert_file, issued.cert.pem()).expect("written");
    std::fs::write(&key_file, issued.signing_key.serialize_pem()).expect("written");
    let settings = TlsSettings {
        is_listening: true,
        trusted_ca_file: Some(cert_file.clone()),
        cert_file,
        key_file,
        client_files: None,
        trusts_system: false,
        verifies_clients: true,
        crl_file: None,
        allowed_hostnames: Vec::new(),
        allowed_common_names: Vec::new(),
        has_optional_certificates: false,
        checks_hosts: false,
        self_signed: None,
        version_min: TlsVersion::Tls12,
        version_max: TlsVersion::Tls13,
        cipher_suites: Vec::new(),
    };
    Tls::start(settings).expect("valid files")
}

/// Goal: TLS, the greeting and the join question succeed at a round trip of 1.2 seconds.
#[test]
fn long_round_trip() {
    on_new_thread(|| async {
        let home = tempfile::tempdir().expect("a directory");
        let tls = tls(home.path());
        let delay = Mode::Delay(Duration::from_millis(600));
        let (mut a, mut b, proxy) = start(delay, |config| config.tls = Some(Arc::clone(&tls)));
        let url = format!("https://{}", proxy.address);
        a.transport.set_peers(&[(B, vec![url.clone()])]);
        join::probe(&url, Some(&tls), PEER_HANDSHAKE_TIMEOUT)
            .await
            .expect("a member list");
        a.reach(&mut b).await;
    });
}

/// Goal: background threads send large batches whole and in order, while others arrive. With TLS and without.
#[test]
fn offloads_in_both_directions() {
    for scheme in ["https", "http"] {
        on_new_thread(move || async move {
            let home = tempfile::tempdir().expect("a directory");
            let tls = (scheme == "https").then(|| tls(home.path()));
            let (mut a, mut b, _proxy) = start(Mode::Drop, |config| {
                config.tls = tls.clone();
                config.has_spare_cpus = true;
                config.handshake_slow = NEVER;
                config.ping_interval = NEVER / 10;
                config.silence_max = NEVER;
            });
            let url = format!("{scheme}://{}", b.address);
            a.transport.set_peers(&[(B, vec![url])]);
            a.reach(&mut b).await;
            b.reach(&mut a).await;
            // The first burst may still take the prompt path.
            for size_bytes in [1, 250_000, 250_000, 250_000] {
                for number in 1..=24 {
                    let message = append(number, &[100, size_bytes, 1]);
                    a.say(B, message.clone());
                    b.say(A, message);
                }
                for number in 1..=24 {
                    assert_eq!(number_of(&a.message().await.1), number);
                    assert_eq!(number_of(&b.message().await.1), number);
                }
            }
            // A small message that waits behind a batch needs no further flush.
            a.say(B, append(1, &[140_000]));
            a.say(B, append(2, &[1]));
            assert!(a.transport.is_offloading());
            until(|| !a.transport.is_offloading()).await;
            assert_eq!(
                [
                    number_of(&b.message().await.1),
                    number_of(&b.message().await.1)
                ],
                [1, 2]
            );
        });
    }
}

/// Goal: a background thread does not wait for a peer that reads nothing, and the rest follows when the peer reads again.
#[test]
fn offload_to_a_stuck_peer() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(|config| {
            unchecked(config);
            config.has_spare_cpus = true;
        })
        .await;
        let ordered = proxy.greeted(ORDERED).await;
        ordered.set(Mode::Hold);
        // More than the kernel's buffers hold.
        for number in 1..=12 {
            a.say(B, append(number, &[1 << 20]));
        }
        assert!(a.transport.is_offloading());
        until(|| !a.transport.is_offloading()).await;
        ordered.set(Mode::Pass);
        for number in 1..=12 {
            assert_eq!(number_of(&b.message().await.1), number);
        }
    });
}

/// Goal: a handshake without a response does not keep the next one waiting for its timeout.
#[test]
fn lost_handshake() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = start(Mode::Drop, |config| config.handshake_timeout = NEVER);
        until(|| proxy.connections.borrow().len() >= 2).await;
        proxy.mode.set(Mode::Pass);
        a.reach(&mut b).await;
    });
}

/// Goal: the hellos of abandoned attempts do not displace the connection of a later attempt.
#[test]
fn late_handshake() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = start(Mode::Hold, |config| {
            config.handshake_timeout = NEVER;
            config.handshake_slow = 5 * PING_INTERVAL;
        });
        // Two attempts for each path.
        until(|| proxy.connections.borrow().len() >= 4).await;
        proxy.mode.set(Mode::Pass);
        let late = proxy.connections.borrow().clone();
        proxy.greeted(PROMPT).await;
        proxy.greeted(ORDERED).await;
        a.reach(&mut b).await;
        for connection in late {
            connection.set(Mode::Pass);
            until(|| connection.reads[BACK].get() > 0).await;
            check_paths(&mut a, &mut b).await;
        }
    });
}

/// Goal: an address that drops packets does not keep the next attempt waiting for its timeout.
#[test]
fn dead_address() {
    check_dead_address(|config| config.handshake_slow = NEVER);
}

/// Goal: the same holds if the frequent attempts cannot succeed, as with a long round trip.
#[test]
fn dead_address_of_a_distant_peer() {
    check_dead_address(|config| config.reconnect_max = NEVER);
}

fn check_dead_address(adjust: fn(&mut TransportConfig)) {
    on_new_thread(move || async move {
        // A listener with a full queue drops further attempts.
        let dead = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        let any: std::net::SocketAddr = "127.0.0.1:0".parse().expect("an address");
        dead.bind(&any.into())
            .and_then(|()| dead.listen(0))
            .expect("a free port");
        let address = dead
            .local_addr()
            .expect("bound")
            .as_socket()
            .expect("of IP");
        let _queued = std::net::TcpStream::connect(address).expect("room for one");
        let (mut a, mut b, _proxy) = start(Mode::Pass, |config| {
            config.connect_timeout = NEVER;
            adjust(config);
        });
        a.transport
            .set_peers(&[(B, vec![format!("http://{address}"), b.url()])]);
        a.reach(&mut b).await;
    });
}

/// Goal: a connection that forwards nothing is closed and opened again, for each path and direction by itself.
#[test]
fn silent_connection() {
    for (path, direction) in [
        (PROMPT, FORTH),
        (PROMPT, BACK),
        (ORDERED, FORTH),
        (ORDERED, BACK),
    ] {
        on_new_thread(move || async move {
            let (mut a, mut b, proxy) = connected(impatient).await;
            // Without a replacement, the connection stays in use until it ends.
            proxy.mode.set(Mode::Hold);
            proxy.greeted(path).await.modes[direction].set(Mode::Drop);
            // The sender still receives pings, so it sees an ordinary close.
            match (direction, a.event().await, b.event().await) {
                (FORTH, TransportEvent::Disconnected(B), TransportEvent::Silent(A))
                | (BACK, TransportEvent::Silent(B), TransportEvent::Disconnected(A)) => {}
                other => panic!("unexpected events: {other:?}"),
            }
            proxy.mode.set(Mode::Pass);
            replaced(&proxy, path, 2).await;
            check_paths(&mut a, &mut b).await;
        });
    }
}

/// Goal: a fresh connection takes over from a stalled one, which still delivers what it holds. The shard sees no loss.
#[test]
fn stalled_connection() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(patient).await;
        let stalled = proxy.greeted(ORDERED).await;
        stalled.set(Mode::Hold);
        a.say(B, append(1, &[1]));
        b.say(A, append(2, &[1]));
        replaced(&proxy, ORDERED, 2).await;
        check_paths(&mut a, &mut b).await;
        stalled.set(Mode::Pass);
        assert_eq!(number_of(&b.message().await.1), 1);
        assert_eq!(number_of(&a.message().await.1), 2);
    });
}

/// Goal: if only the member with the higher id can connect during a stall, both sides move to its fresh connection.
#[test]
fn stalled_connection_of_the_lower_id() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(patient).await;
        let spares = Proxy::start(a.address, Mode::Pass);
        b.transport
            .set_peers(&[(A, vec![format!("http://{}", spares.address)])]);
        spares.greeted(PROMPT).await;
        spares.greeted(ORDERED).await;
        proxy.mode.set(Mode::Drop);
        proxy.greeted(ORDERED).await.set(Mode::Drop);
        replaced(&spares, ORDERED, 2).await;
        check_paths(&mut a, &mut b).await;
    });
}

/// Goal: if the peer is the first to close a connection that is silent in both directions, that is silence as well.
#[test]
fn silence_closed_by_the_peer() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(|config| {
            impatient(config);
            if config.member == A {
                config.silence_max += 3 * PING_INTERVAL;
            }
        })
        .await;
        proxy.mode.set(Mode::Hold);
        let silent = proxy.greeted(ORDERED).await;
        silent.modes[FORTH].set(Mode::Drop);
        silent.modes[BACK].set(Mode::DropData);
        assert!(matches!(b.event().await, TransportEvent::Silent(A)));
        assert!(matches!(a.event().await, TransportEvent::Silent(B)));
    });
}

/// Goal: a healthy spare takes over from a stalled connection, even if no fresh connection can be opened.
#[test]
fn spare_takes_over() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(patient).await;
        let spares = Proxy::start(a.address, Mode::Pass);
        b.transport
            .set_peers(&[(A, vec![format!("http://{}", spares.address)])]);
        spares.greeted(PROMPT).await;
        let spare = spares.greeted(ORDERED).await;
        proxy.mode.set(Mode::Drop);
        spares.mode.set(Mode::Drop);
        proxy.greeted(ORDERED).await.set(Mode::Drop);
        for direction in [FORTH, BACK] {
            spare.wait_for_reads(direction, SILENT_CHECKS.into()).await;
        }
        check_paths(&mut a, &mut b).await;
    });
}

/// Goal: messages do not suppress pings, so the gap after the last message is one interval at most.
#[test]
fn pings_beside_messages() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(patient).await;
        let pings = &proxy.greeted(PROMPT).await.pings;
        let before = pings.clone().map(Cell::into_inner);
        let since = |direction: usize| pings[direction].get() - before[direction];
        // B is idle, so its pings count the checks.
        while since(BACK) < 20 {
            a.say(B, heartbeat(1));
            b.message().await;
        }
        assert!(since(FORTH) >= 10, "{} pings in 20 checks", since(FORTH));
    });
}

/// Goal: a pause of the member itself, a shard that takes no messages, and a slow link end no connection.
#[test]
fn slow_is_not_dead() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(|config| {
            impatient(config);
            config.received_bytes_max = 1;
        })
        .await;
        let (prompt, ordered) = (proxy.greeted(PROMPT).await, proxy.greeted(ORDERED).await);
        // The fault: this executor stands still.
        std::thread::park_timeout(3 * SILENT_CHECKS * PING_INTERVAL);
        check_paths(&mut a, &mut b).await;

        // More than the sockets hold.
        for number in 0..24 {
            a.say(B, append(number, &[1 << 20]));
        }
        prompt
            .wait_for_reads(BACK, 5 * u64::from(SILENT_CHECKS))
            .await;
        for number in 0..24 {
            assert_eq!(number_of(&b.message().await.1), number);
        }

        // One frame that takes several times the longest silence.
        ordered.modes[FORTH].set(Mode::Delay(PING_INTERVAL / 2));
        a.say(B, append(9, &[1 << 20]));
        assert_eq!(number_of(&b.message().await.1), 9);
        check_paths(&mut a, &mut b).await;
    });
}

fn renewal(request: u64, lease_count: usize) -> PeerMessage {
    PeerMessage::Forward {
        request,
        patience: Duration::from_secs(1),
        term: None,
        user: None,
        body: WriteRequest::Lease(LeaseRequest::KeepAlive(vec![LeaseId(1); lease_count])),
    }
}

/// Goal: a renewal and its response pass a stuck ordered path. Of a flood, only a bounded part does, behind a heartbeat.
#[test]
fn renewals_are_prompt() {
    on_new_thread(|| async {
        let (mut a, mut b, proxy) = connected(unchecked).await;
        let ordered = proxy.greeted(ORDERED).await;
        ordered.set(Mode::Hold);
        a.say(B, renewal(0, 1));
        assert!(matches!(b.message().await.1, PeerMessage::Forward { .. }));
        let response = PeerMessage::Forwarded {
            request: 0,
            index: Index(1),
            header: Header::default(),
            result: Ok(Response::Lease(LeaseResponse::KeptAlive(vec![(
                LeaseId(1),
                10,
            )]))),
        };
        b.say(A, response);
        assert!(matches!(a.message().await.1, PeerMessage::Forwarded { .. }));

        // Three of these fit.
        let lease_count = PEER_PROMPT_QUEUED_BYTES_MAX / 4 / size_of::<LeaseId>();
        for request in 0..100 {
            a.transport.send(B, renewal(request, lease_count));
        }
        a.say(B, heartbeat(1));
        assert_eq!(number_of(&b.message().await.1), 1);
        let is_renewal = |(_, message)| matches!(message, PeerMessage::Forward { .. });
        for _ in 0..3 {
            assert!(is_renewal(b.message().await));
        }
        a.say(B, heartbeat(2));
        assert_eq!(number_of(&b.message().await.1), 2);
        b.reach(&mut a).await;
        assert!(b.event_now().await.is_none());
        ordered.set(Mode::Pass);
        for _ in 3..100 {
            assert!(is_renewal(b.message().await));
        }
    });
}

/// Goal: the shard learns of a stall of the ordered path.
#[test]
fn stall_is_reported() {
    on_new_thread(|| async {
        let (mut a, _b, proxy) = connected(patient).await;
        proxy.greeted(ORDERED).await.set(Mode::Hold);
        replaced(&proxy, ORDERED, 2).await;
        assert_eq!(a.transport.take_stalled(), Some(B));
    });
}
