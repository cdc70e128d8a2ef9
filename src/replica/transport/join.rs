//! Member list for a member that joins.
//!
//! A new member knows neither its own id nor the cluster's, so it cannot greet a peer. It asks any member for the list
//! over a connection of its own, and finds itself by its peer URLs. Owns the form of both messages and both sides of
//! the exchange. Must never read more than `PEER_JOIN_BYTES_MAX`.
//!
//! ```text
//! asks     KTKJOIN? and 8 zero bytes
//! answers  KTKJOIN! length crc, then a JSON object with the cluster, its first members and its members
//! ```
//!
//! A pod that waits for its place in a cluster responds too. Its list has no members, and its own URL as an uncommitted
//! one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kontiki_engine::base::checksum::crc32c;
use kontiki_engine::base::limits::MIB;
use kontiki_engine::base::url::{Url, UrlFault};
use kontiki_engine::base::{ClusterId, MemberId};
use kontiki_engine::frame::fields::u32_at;
use kontiki_engine::shard::event::{Admission, Member};
use kontiki_runtime::io::dns::resolve;
use kontiki_runtime::io::executor::{Elapsed, Queue, spawn_local, timeout};
use kontiki_runtime::io::net::{Accepted, Listener};
use kontiki_runtime::tls::Tls;
use serde::{Deserialize, Serialize};

use super::peer_socket::{self, PeerSocket, Sender};
use crate::limits::{PEER_HANDSHAKE_TIMEOUT, PEER_HANDSHAKES_MAX};

/// Size of the question, and of the answer's part before the object.
const HEAD_BYTES: usize = 16;
/// Longest answer to a member that joins: 64 members with hundreds of URLs each.
const PEER_JOIN_BYTES_MAX: usize = MIB as usize;
/// Question: eight bytes of magic, then zeros that a later version may use.
const QUESTION: [u8; HEAD_BYTES] = *b"KTKJOIN?\0\0\0\0\0\0\0\0";
/// Begin of the answer. The length of the object (u32) and its CRC-32C (u32) follow.
const ANSWER_MAGIC: [u8; 8] = *b"KTKJOIN!";

/// Members of a cluster, as one member knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    cluster: u64,
    /// Index of the last change of this list in the log. The highest one belongs to the newest list.
    pub index: u64,
    /// First members of the cluster, as in every member's identity file.
    pub first_members: Vec<ListedMember>,
    /// Committed members.
    pub members: Vec<ListedMember>,
    /// Members whose addition is not committed yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncommitted_members: Vec<ListedMember>,
    /// See [`HistoryId::restored_from`](kontiki_engine::base::HistoryId::restored_from).
    #[serde(default)]
    pub restored_from: u64,
    /// Prefixes of the shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
}

/// A member in a [`ClusterView`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    id: u64,
    /// Peer URLs of the member.
    pub peer_urls: Vec<String>,
    /// Whether the member has run already. Its id then belongs to another data directory.
    #[serde(default)]
    pub has_started: bool,
}

impl ClusterView {
    pub(super) fn new(
        cluster: ClusterId,
        first_members: &[(MemberId, Vec<String>)],
        admission: &Admission,
    ) -> ClusterView {
        let first_members = first_members.iter().map(|(id, peer_urls)| ListedMember {
            id: id.0,
            peer_urls: peer_urls.clone(),
            has_started: true,
        });
        let known = &admission.peer_incarnations;
        let listed = |member: &Member| ListedMember {
            id: member.id.0,
            peer_urls: member.peer_urls.clone(),
            has_started: !member.name.is_empty()
                || known.committed.contains_key(&member.id)
                || known.stored.contains_key(&member.id),
        };
        ClusterView {
            cluster: cluster.0,
            index: admission.members_at.0,
            first_members: first_members.collect(),
            members: admission.members.iter().map(listed).collect(),
            uncommitted_members: admission.uncommitted_members.iter().map(listed).collect(),
            restored_from: admission.history.restored_from,
            prefixes: Vec::new(),
        }
    }

    /// Returns the list of a process that is no member yet. `former` is the cluster that has removed the member in its
    /// data directory, or zero.
    #[must_use]
    pub fn of_waiting(peer_url: String, former: ClusterId) -> ClusterView {
        ClusterView {
            cluster: former.0,
            uncommitted_members: vec![ListedMember {
                peer_urls: vec![peer_url],
                ..ListedMember::default()
            }],
            ..ClusterView::default()
        }
    }

    /// Id of the cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster)
    }

    /// Returns the member that is listed with exactly these peer URLs, in any order. A committed one comes first.
    #[must_use]
    pub fn member_at(&self, peer_urls: &[String]) -> Option<&ListedMember> {
        let sorted = |urls: &[String]| {
            let mut urls = urls.to_vec();
            urls.sort_unstable();
            urls
        };
        let wanted = sorted(peer_urls);
        let mut members = self.members.iter().chain(&self.uncommitted_members);
        members.find(|member| sorted(&member.peer_urls) == wanted)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let object = serde_json::to_vec(self).expect("text and numbers always encode");
        let length = u32::try_from(object.len()).expect("a member list is small");
        let mut bytes = ANSWER_MAGIC.to_vec();
        bytes.extend(length.to_le_bytes());
        bytes.extend(crc32c(&object).to_le_bytes());
        bytes.extend(object);
        bytes
    }

    /// Reads the answer that `bytes` begin with; `None` when more must come.
    fn parse(bytes: &[u8]) -> Result<Option<ClusterView>, JoinError> {
        let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let length = u32_at(head, 8) as usize;
        if head[..8] != ANSWER_MAGIC || length > PEER_JOIN_BYTES_MAX {
            return Err(JoinError::Damaged);
        }
        let Some(object) = rest.get(..length) else {
            return Ok(None);
        };
        if crc32c(object) != u32_at(head, 12) {
            return Err(JoinError::Damaged);
        }
        let view = serde_json::from_slice(object).map_err(|_| JoinError::Damaged)?;
        Ok(Some(view))
    }
}

impl ListedMember {
    /// Id of the member.
    #[must_use]
    pub fn id(&self) -> MemberId {
        MemberId(self.id)
    }
}

/// Error of a request for the member list.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The URL is not one of a peer port.
    #[error(transparent)]
    Url(#[from] UrlFault),
    /// The name has no address now.
    #[error("cannot resolve the name: {0}")]
    Resolve(io::Error),
    /// The connection failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The answer did not come in time.
    #[error("no response within {:?}", .0.0)]
    Late(#[from] Elapsed),
    /// The peer closed the connection.
    #[error("the connection was closed: another program may listen there")]
    Closed,
    /// The bytes are no answer.
    #[error("the response is not a valid Kontiki member list")]
    Damaged,
    /// The peer has started and has no log yet.
    #[error("the member at this URL does not have the member list yet")]
    Unknown,
}

/// Returns whether a connection that begins with `bytes` asks for the member list, or `None` while bytes are missing.
pub(super) fn is_question(bytes: &[u8]) -> Option<bool> {
    let count = bytes.len().min(8);
    if bytes[..count] != QUESTION[..count] {
        return Some(false);
    }
    (bytes.len() >= HEAD_BYTES).then_some(true)
}

/// Sends the member list, and closes the connection.
pub(super) async fn answer(sender: Sender, view: &ClusterView) -> io::Result<()> {
    let sent = timeout(PEER_HANDSHAKE_TIMEOUT, write_all(&sender, &view.to_bytes())).await;
    sender.close();
    sent.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Responds to each question with `view`, and closes all other connections, until it is dropped. A peer's certificate
/// may be for any of `hosts`.
pub async fn serve(listener: Listener, tls: Arc<Tls>, hosts: Vec<String>, view: ClusterView) {
    let shared = Rc::new((tls, hosts, view));
    let mut tasks = VecDeque::new();
    let accept = move |accepted| {
        let shared = Rc::clone(&shared);
        if tasks.len() >= PEER_HANDSHAKES_MAX {
            tasks.pop_front();
        }
        tasks.push_back(spawn_local(Queue::Connections, async move {
            let (tls, hosts, view) = &*shared;
            let responding = respond(accepted, tls, hosts.clone(), view);
            // The peer logs a failure.
            let _responded = timeout(2 * PEER_HANDSHAKE_TIMEOUT, responding).await;
        }));
    };
    listener.serve(accept).await;
}

async fn respond(
    accepted: Accepted,
    tls: &Tls,
    hosts: Vec<String>,
    view: &ClusterView,
) -> io::Result<()> {
    let mut socket = PeerSocket::accepted(accepted, Some((tls, hosts))).await?;
    let mut buffer = Vec::new();
    while is_question(&buffer).is_none() && socket.receiver.receive(&mut buffer).await? > 0 {}
    if is_question(&buffer) == Some(true) {
        answer(socket.sender, view).await?;
    }
    Ok(())
}

/// Asks the member at a peer URL for the member list. Connection, TLS and response may each take `step_time_max`.
///
/// # Errors
/// The reason why there is no answer.
pub async fn ask(
    url: &str,
    tls: Option<&Tls>,
    step_time_max: Duration,
) -> Result<ClusterView, JoinError> {
    let view = probe(url, tls, step_time_max).await?;
    if view.members.is_empty() || view.first_members.is_empty() {
        return Err(JoinError::Unknown);
    }
    Ok(view)
}

/// Does the same as [`ask`], and also returns a list without members.
///
/// # Errors
/// The reason why there is no answer.
pub async fn probe(
    url: &str,
    tls: Option<&Tls>,
    step_time_max: Duration,
) -> Result<ClusterView, JoinError> {
    let url = Url::parse(url)?;
    let addresses = resolve(url.host(), url.port())
        .await
        .map_err(JoinError::Resolve)?;
    let mut last = JoinError::Resolve(io::ErrorKind::NotFound.into());
    for address in addresses {
        let asking = async {
            let stream = timeout(step_time_max, peer_socket::open(address, None)).await??;
            let securing = PeerSocket::dialed(&url, stream, tls);
            let socket = timeout(step_time_max, securing).await??;
            timeout(step_time_max, ask_over(socket)).await?
        };
        last = match asking.await {
            Ok(view) => return Ok(view),
            Err(error) => error,
        };
    }
    Err(last)
}

async fn ask_over(mut socket: PeerSocket) -> Result<ClusterView, JoinError> {
    write_all(&socket.sender, &QUESTION).await?;
    let mut buffer = Vec::new();
    loop {
        if let Some(view) = ClusterView::parse(&buffer)? {
            return Ok(view);
        }
        if socket.receiver.receive(&mut buffer).await? == 0 {
            return Err(JoinError::Closed);
        }
    }
}

async fn write_all(sender: &Sender, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = poll_fn(|cx| sender.poll_send(cx, bytes)).await?;
        bytes = &bytes[count..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_engine::raft::PeerIncarnations;

    use super::*;

    fn view() -> ClusterView {
        let member = |id, name: &str| Member {
            id: MemberId(id),
            name: name.into(),
            peer_urls: vec![format!("http://m{id}:1"), format!("http://m{id}:2")],
            ..Member::default()
        };
        let admission = Admission {
            peer_incarnations: PeerIncarnations {
                stored: [(MemberId(u64::MAX), kontiki_engine::base::Incarnation(1))].into(),
                ..PeerIncarnations::default()
            },
            members: vec![member(1, "m1"), member(2, ""), member(u64::MAX, "")],
            ..Admission::default()
        };
        let first = (MemberId(1), vec!["http://m1:1".to_owned()]);
        ClusterView::new(ClusterId(u64::MAX), &[first], &admission)
    }

    /// Goal: a new member finds itself by its URLs, all of them in any order, and learns whether its id was used before.
    #[test]
    fn found_by_urls() {
        let check = |urls: &[&str], expected: Option<(u64, bool)>| {
            let urls: Vec<String> = urls.iter().map(|&url| url.to_owned()).collect();
            let view = view();
            let found = view.member_at(&urls);
            assert_eq!(
                found.map(|member| (member.id().0, member.has_started)),
                expected
            );
        };
        check(&["http://m1:2", "http://m1:1"], Some((1, true)));
        check(&["http://m2:1", "http://m2:2"], Some((2, false)));
        let last = format!("http://m{}:", u64::MAX);
        check(
            &[&format!("{last}1"), &format!("{last}2")],
            Some((u64::MAX, true)),
        );
        check(&["http://m2:1"], None);
        check(&[], None);
    }

    /// Goal: the answer is read as it was written, from the whole of it and not before; other bytes are refused.
    #[test]
    fn there_and_back() {
        let bytes = view().to_bytes();
        for count in 0..bytes.len() {
            assert!(matches!(ClusterView::parse(&bytes[..count]), Ok(None)));
        }
        assert_eq!(ClusterView::parse(&bytes).expect("sound"), Some(view()));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x80;
            let parsed = ClusterView::parse(&damaged);
            assert!(!matches!(parsed, Ok(Some(_))), "byte {at}");
        }
    }

    /// Goal: the question is told from a greeting and from other protocols by its first bytes.
    #[test]
    fn question() {
        assert_eq!(is_question(&QUESTION), Some(true));
        assert_eq!(is_question(&QUESTION[..12]), None);
        assert_eq!(is_question(b""), None);
        assert_eq!(is_question(b"KTK"), None);
        assert_eq!(is_question(b"KTKHELLO"), Some(false));
        assert_eq!(is_question(b"GET / HTTP/1.1\r\n"), Some(false));
    }
}
