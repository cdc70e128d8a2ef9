//! Greeting on a new connection, from both sides, and log lines about refused connections.
//!
//! Does the waiting for [`super::hello`]. Closes a connection without a greeting in time. Both sides log each reason
//! once, and not at each attempt.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};

use futures_lite::future::or;
use kontiki_engine::base::{MemberId, Term};
use kontiki_engine::raft::{Body, Message};
use kontiki_engine::shard::event::PeerMessage;
use kontiki_runtime::io::executor::{Elapsed, Queue, sleep, spawn_local, timeout};
use kontiki_runtime::io::mailbox;
use kontiki_runtime::io::net::{Accepted, Listener};

use super::hello::{HELLO_BYTES, Hello, HelloError, Path, Refusal, Reply};
use super::join::{self, ClusterView};
use super::link::{Link, LinkError, LinkTerms};
use super::peer_socket::{MovingSocket, PeerSocket, Receiver, Sender};
use super::{Shared, TransportEvent};
use crate::limits::{PEER_HANDSHAKES_MAX, PEER_RECEIVE_BUFFER_BYTES};

/// Error of a greeting.
#[derive(Debug, thiserror::Error)]
pub(super) enum GreetError {
    /// The connection failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The peer closed the connection.
    #[error("the connection was closed before the handshake")]
    Closed,
    /// The peer sends nothing.
    #[error("the handshake timed out after {:?}", .0.0)]
    Late(#[from] Elapsed),
    /// The peer is slow, and other connections need its place.
    #[error("the handshake is slow, and too many other handshakes are in progress")]
    Crowded,
    /// The bytes of the peer are no greeting.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The peer sent more than a greeting before the reply.
    #[error("it sent unexpected data during the handshake")]
    More(MemberId),
    /// The peer refuses this member.
    #[error("the peer rejected this member: {0}")]
    RefusedByPeer(Refusal),
    /// This member refuses the peer.
    #[error("this member rejected the peer: {0}")]
    Refused(Refusal),
}

/// Connection with an identified peer, and bytes that were received already.
pub(super) struct Greeted {
    pub(super) link: Rc<Link>,
    pub(super) receiver: Receiver,
    pub(super) rest: Vec<u8>,
}

impl Greeted {
    /// Serves the connection until it ends.
    pub(super) async fn run(self, shared: &Shared) -> LinkError {
        let error = self.link.run(self.receiver, self.rest, &shared.inbox).await;
        let mut table = shared.table.borrow_mut();
        table.closed(&self.link, &shared.inbox);
        error
    }
}

/// Sends a hello to `wanted` over a new connection, and reads the reply.
pub(super) async fn greet(
    shared: &Shared,
    mut socket: PeerSocket,
    wanted: MemberId,
    path: Path,
    rank: u16,
) -> Result<Greeted, GreetError> {
    let hello = Hello {
        from: shared.own.as_known(&shared.table.borrow().admission),
        wanted,
        path,
        rank,
    };
    send_whole(&socket.sender, &hello.to_bytes())?;
    let mut buffer = Vec::with_capacity(PEER_RECEIVE_BUFFER_BYTES);
    let hearing = async {
        loop {
            if let Some(reply) = Reply::parse(&buffer)? {
                return Ok::<_, GreetError>(reply);
            }
            if socket.receiver.receive(&mut buffer).await? == 0 {
                return Err(GreetError::Closed);
            }
        }
    };
    let reply = timeout(shared.config.handshake_timeout, hearing).await??;
    let verdict = {
        let table = shared.table.borrow();
        reply.judge(&shared.own, wanted, &table.admission)
    };
    let version = verdict.map_err(|refusal| match reply.verdict {
        Err(theirs) if theirs == refusal => {
            if refusal == Refusal::OtherIncarnation {
                tell_own_refused(shared, &reply);
            }
            GreetError::RefusedByPeer(refusal)
        }
        _ => GreetError::Refused(refusal),
    })?;
    buffer.drain(..HELLO_BYTES);
    let terms = LinkTerms::new(&reply.from, &hello, true, version);
    let link = open_link(shared, terms, socket.sender);
    Ok(Greeted {
        link,
        receiver: socket.receiver,
        rest: buffer,
    })
}

/// Tells consensus that another data directory belongs to this member's id. The peer refuses the connection, so
/// consensus cannot ask.
fn tell_own_refused(shared: &Shared, reply: &Reply) {
    let message = Message {
        term: Term::default(),
        incarnation: reply.from.incarnation,
        body: Body::IdentityRejected {
            incarnation: shared.own.incarnation,
        },
    };
    shared.inbox.push_own(TransportEvent::Received {
        from: reply.from.member,
        incarnation: reply.from.incarnation,
        level: reply.from.level,
        message: PeerMessage::Raft {
            message,
            records: Vec::new(),
        },
    });
}

fn open_link(shared: &Shared, terms: LinkTerms, sender: Sender) -> Rc<Link> {
    let mut table = shared.table.borrow_mut();
    let shares = table.shared_by(terms.peer, terms.path);
    let link = Link::new(terms, sender, shares, &shared.config);
    table.opened(&link, &shared.inbox);
    link
}

/// Sends a greeting. It fits into the socket buffer of a new connection.
fn send_whole(sender: &Sender, bytes: &[u8]) -> io::Result<()> {
    match sender.try_send(&[IoSlice::new(bytes)])? {
        Some(count) if count == bytes.len() => Ok(()),
        _ => Err(io::ErrorKind::WriteZero.into()),
    }
}

/// Accepts connections of other members until it is dropped.
pub(super) async fn accept(shared: Weak<Shared>, listener: Listener) {
    listener
        .serve(move |accepted| {
            let Some(shared) = shared.upgrade() else {
                return;
            };
            // Counted here, because many connections may be accepted before the first of their tasks runs.
            if let Some(unknown) = Unknown::new(&shared) {
                spawn_local(Queue::Connections, welcome(shared, unknown, accepted)).detach();
            }
        })
        .await;
}

/// Connection without a greeting so far. Counted until it is dropped.
struct Unknown(Rc<Shared>);

impl Unknown {
    /// Returns none if there are too many.
    fn new(shared: &Rc<Shared>) -> Option<Unknown> {
        let mut table = shared.table.borrow_mut();
        if table.handshakes >= PEER_HANDSHAKES_MAX {
            return None;
        }
        table.handshakes += 1;
        Some(Unknown(Rc::clone(shared)))
    }

    /// Fails when the handshake is slow and more than half of the places are taken. So silent connections cannot keep
    /// members out for the whole timeout.
    async fn crowded_out<T>(&self) -> Result<T, GreetError> {
        loop {
            sleep(self.0.config.handshake_slow).await;
            if self.0.table.borrow().handshakes > PEER_HANDSHAKES_MAX / 2 {
                return Err(GreetError::Crowded);
            }
        }
    }
}

impl Drop for Unknown {
    fn drop(&mut self) {
        self.0.table.borrow_mut().handshakes -= 1;
    }
}

/// Connection with a hello for another shard than the one that has accepted it.
pub struct Arrival {
    socket: MovingSocket,
    address: SocketAddr,
    hello: Hello,
}

/// Serves the connections that another shard passes on.
pub(super) async fn take_arrivals(shared: Weak<Shared>, mut arrivals: mailbox::Receiver<Arrival>) {
    while let Some(Arrival {
        socket,
        address,
        hello,
    }) = arrivals.receive().await
        && let Some(shared) = shared.upgrade()
    {
        let serve = serve(shared, socket.settle(), address, hello);
        spawn_local(Queue::Connections, serve).detach();
    }
}

/// Serves an accepted connection, or passes it on to its shard.
async fn welcome(shared: Rc<Shared>, unknown: Unknown, accepted: Accepted) {
    let address = accepted.peer_addr();
    let heard = or(hear(&shared, accepted), unknown.crowded_out()).await;
    drop(unknown);
    let (socket, hello) = match heard {
        Ok(Some(heard)) => heard,
        Ok(None) => return tracing::debug!(%address, "sent the member list"),
        Err(error @ GreetError::More(member)) => {
            return complain(&shared, Some(member), address, &error);
        }
        Err(error) => return complain(&shared, None, address, &error),
    };
    let shard = hello.from.shard;
    let other = shared
        .shards
        .borrow()
        .get(shard.place())
        .filter(|_| shard != shared.own.shard)
        .cloned();
    let Some(other) = other else {
        return serve(shared, socket, address, hello).await;
    };
    // Ignore errors: the connection is closed, and the peer tries again.
    let _passed = other.send(Arrival {
        socket: socket.release(),
        address,
        hello,
    });
}

async fn serve(shared: Rc<Shared>, socket: PeerSocket, address: SocketAddr, hello: Hello) {
    let (peer, path) = (hello.from.member, hello.path);
    let is_abandoned = (shared.table.borrow().accepted(peer, path))
        .is_some_and(|held| held.supersedes(&hello, shared.config.handshake_timeout));
    if is_abandoned {
        // Without a response, so that the peer never uses this connection.
        return tracing::debug!(%peer, %path, %address, "closed a connection with an outdated hello");
    }
    match reply(&shared, socket, hello) {
        Ok(greeted) => {
            tracing::debug!(%peer, %path, %address, "peer connected");
            let error = greeted.run(&shared).await;
            complain_of_link(&shared, peer, &error);
        }
        Err(error) => complain(&shared, Some(peer), address, &error),
    }
}

/// Reads the greeting. Returns `None` if the peer only asked for the members.
async fn hear(
    shared: &Shared,
    accepted: Accepted,
) -> Result<Option<(PeerSocket, Hello)>, GreetError> {
    let tls = shared
        .config
        .tls
        .as_deref()
        .filter(|tls| tls.is_listening());
    let tls = tls.map(|tls| (tls, shared.table.borrow().hosts()));
    let accepting = PeerSocket::accepted(accepted, tls);
    let mut socket = timeout(shared.config.handshake_timeout, accepting).await??;
    let mut buffer = Vec::with_capacity(PEER_RECEIVE_BUFFER_BYTES);
    let hearing = async {
        loop {
            match join::is_question(&buffer) {
                Some(true) => return Ok::<_, GreetError>(None),
                Some(false) => {
                    if let Some(hello) = Hello::parse(&buffer)? {
                        return Ok(Some(hello));
                    }
                }
                None => {}
            }
            if socket.receiver.receive(&mut buffer).await? == 0 {
                return Err(GreetError::Closed);
            }
        }
    };
    let hello = timeout(shared.config.handshake_timeout, hearing).await??;
    let Some(hello) = hello else {
        let mut view = {
            let admission = &shared.table.borrow().admission;
            ClusterView::new(shared.own.cluster, &shared.config.first_members, admission)
        };
        view.prefixes = shared.config.prefixes.texts().to_vec();
        join::answer(socket.sender, &view).await?;
        return Ok(None);
    };
    if buffer.len() > HELLO_BYTES {
        return Err(GreetError::More(hello.from.member));
    }
    Ok(Some((socket, hello)))
}

fn reply(shared: &Shared, socket: PeerSocket, hello: Hello) -> Result<Greeted, GreetError> {
    // Without this, a connection could outlive the transport, and its messages would reach nothing.
    if shared.ended.get() {
        return Err(GreetError::Closed);
    }
    let member = hello.from.member;
    let reply = {
        let table = shared.table.borrow();
        let verdict = hello
            .judge(&shared.own, &table.admission)
            .and_then(|version| table.admit(member).map(|()| version));
        Reply {
            from: shared.own.as_known(&table.admission),
            verdict,
        }
    };
    send_whole(&socket.sender, &reply.to_bytes(member))?;
    let version = reply.verdict.map_err(GreetError::Refused)?;
    let terms = LinkTerms::new(&hello.from, &hello, false, version);
    let link = open_link(shared, terms, socket.sender);
    Ok(Greeted {
        link,
        receiver: socket.receiver,
        rest: Vec::with_capacity(PEER_RECEIVE_BUFFER_BYTES),
    })
}

/// Logs why an accepted connection is refused.
fn complain(shared: &Shared, member: Option<MemberId>, address: SocketAddr, error: &GreetError) {
    let mut table = shared.table.borrow_mut();
    table.stats.refused_connections += 1;
    // Groups the reasons, and not the bytes: unknown peers must not fill the log.
    let kind = match error {
        GreetError::Hello(_) => "foreign".to_owned(),
        other => other.to_string(),
    };
    // An unknown peer may send another member id each time.
    let peer = member.filter(|member| table.peers.contains_key(member));
    let whose = format!("{} {}: {kind}", address.ip(), peer.unwrap_or_default());
    if !table.complaints.is_new(None, whose) {
        return;
    }
    let peer = member.map(tracing::field::display);
    tracing::warn!(peer, %address, reason = %error, "rejected connection on peer endpoint");
}

/// Logs why a connection ended, unless the reason is an ordinary one.
pub(super) fn complain_of_link(shared: &Shared, peer: MemberId, error: &LinkError) {
    match error {
        LinkError::Closed | LinkError::Lost(_) => {
            tracing::debug!(%peer, %error, "a connection to a peer ended");
        }
        LinkError::Silent => {
            let complaints = &mut shared.table.borrow_mut().complaints;
            if complaints.is_new(Some(peer), error.to_string()) {
                tracing::warn!(%peer, %error, "closed a connection to a peer");
            }
        }
        LinkError::Frame(_)
        | LinkError::Message(_)
        | LinkError::TooLong { .. }
        | LinkError::Stalled => {
            let mut table = shared.table.borrow_mut();
            table.stats.damaged_connections += 1;
            if table.complaints.is_new(None, format!("{peer}: {error}")) {
                tracing::warn!(%peer, %error, "closed a connection to a peer");
            }
        }
    }
}
