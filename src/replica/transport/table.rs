//! The peers of a shard and the connections to each of them.
//!
//! Each member connects to each peer, over one connection for each [`Path`], and so there may be two connections for
//! one path. Both sides then use the one with the higher rank, or else the one that the member with the lower id has
//! opened. The other one is a spare, which takes over without a handshake. So neither side waits for the other after a
//! restart, and one possible direction is enough. When the connection in use ends, the shard learns that messages in
//! flight are lost.
//!
//! When the connection in use stalls, a healthy spare takes over, until a fresh connection with a higher rank does. The
//! stalled one stays open, because it may still deliver. Messages that are left on a former connection are lost silently.
//! The shard repeats most of them. A forward without a term times out instead.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::Waker;

use kontiki_engine::base::url::Url;
use kontiki_engine::base::{MemberId, ShardId};
use kontiki_engine::raft::{Body, PeerIncarnations};
use kontiki_engine::shard::event::{Admission, Greeting, PeerMessage};
use kontiki_engine::shard::peer_queue::{PeerQueue, path_of};
use kontiki_runtime::io::executor::Task;
use kontiki_runtime::io::meters::{METERS, PeerMeters};

use super::hello::{Path, Refusal};
use super::inbox::Inbox;
use super::link::{Link, LinkShares, LinkTerms, LongFrame};
use super::{TransportEvent, TransportStats};

/// Members that are heard without being known as peers.
const PEER_UNKNOWN_MAX: usize = 16;
/// Refused connections that are remembered, so that each is logged once.
const PEER_COMPLAINTS_MAX: usize = 64;
/// Replaced connections of one path that may still deliver their messages.
const PEER_DRAINING_MAX: usize = 8;

/// State of all peers. Never borrowed across a wait or while a task is started.
#[derive(Default)]
pub(super) struct Table {
    own: MemberId,
    shard: ShardId,
    pub(super) peers: BTreeMap<MemberId, Peer>,
    pub(super) admission: Admission,
    /// Number of connections without a greeting so far.
    pub(super) handshakes: usize,
    pub(super) complaints: Complaints,
    pub(super) stats: TransportStats,
    /// Permit for long frames of unknown directories.
    long_frame: LongFrame,
}

/// One peer.
pub(super) struct Peer {
    meters: PeerMeters,
    /// URLs of the peer; `None` for one that only connects to this member.
    pub(super) urls: Option<Vec<String>>,
    /// Tasks that connect to the peer.
    pub(super) dialers: Vec<Task<()>>,
    lanes: [Lane; Path::ALL.len()],
    /// Whether the shard knows that a connection ended, and nothing was received since.
    lost: Rc<Cell<bool>>,
    /// Whether the ordered path has stalled, and the shard does not know yet.
    pub(super) has_stalled: Rc<Cell<bool>>,
    /// Whether the last handshake has reached another cluster.
    is_foreign: bool,
    /// Whether a message was queued since the last flush.
    is_dirty: bool,
}

/// The connections of one path.
#[derive(Default)]
struct Lane {
    waiting: Rc<RefCell<PeerQueue>>,
    dialed: Option<Rc<Link>>,
    accepted: Option<Rc<Link>>,
    /// Replaced connections that may still deliver, oldest first.
    draining: VecDeque<Rc<Link>>,
    /// Waker of the task that connects, while no connection is wanted.
    dialer: Rc<Cell<Option<Waker>>>,
}

fn lane_of(path: Path) -> usize {
    path as usize - 1
}

impl Lane {
    fn slot(&mut self, dialed: bool) -> &mut Option<Rc<Link>> {
        if dialed {
            &mut self.dialed
        } else {
            &mut self.accepted
        }
    }

    fn links(&self) -> impl Iterator<Item = &Rc<Link>> {
        self.dialed
            .iter()
            .chain(&self.accepted)
            .chain(&self.draining)
    }

    /// Returns the connection that messages use.
    fn current(&self) -> Option<&Rc<Link>> {
        self.links().find(|link| link.in_use.get())
    }

    /// Returns the connection that both sides use while neither finds it stalled.
    fn preferred(&self, prefer_dialed: bool) -> Option<&Rc<Link>> {
        let links = self.dialed.iter().chain(&self.accepted);
        links.max_by_key(|link| (link.terms.rank, link.terms.dialed == prefer_dialed))
    }

    /// Returns the preferred connection, or the spare if only that is not stalled.
    fn best(&self, prefer_dialed: bool) -> Option<&Rc<Link>> {
        let preferred = self.preferred(prefer_dialed)?;
        let mut links = [preferred]
            .into_iter()
            .chain(&self.dialed)
            .chain(&self.accepted);
        links.find(|link| !link.is_stalled()).or(Some(preferred))
    }

    /// Returns whether the preferred connection is stalled. The peer may still use it, even if this side uses the spare.
    fn is_stalled(&self, prefer_dialed: bool) -> bool {
        self.preferred(prefer_dialed)
            .is_some_and(|link| link.is_stalled())
    }

    fn drain(&mut self, link: Rc<Link>) {
        if self.draining.len() >= PEER_DRAINING_MAX
            && let Some(oldest) = self.draining.pop_front()
        {
            oldest.close();
        }
        link.drain();
        self.draining.push_back(link);
    }

    fn wake_dialer(&self) {
        if let Some(dialer) = self.dialer.take() {
            dialer.wake();
        }
    }

    /// Chooses the connection that messages use.
    fn choose(&mut self, path: Path, prefer_dialed: bool) {
        self.wake_dialer();
        let chosen = self.best(prefer_dialed);
        for link in self.links() {
            link.in_use
                .set(chosen.is_some_and(|chosen| Rc::ptr_eq(chosen, link)));
        }
        match chosen {
            Some(link) => link.flush(),
            // Checkpoints wait for their connection. Other messages would be outdated.
            None if path != Path::Bulk => self.waiting.borrow_mut().clear(),
            None => {}
        }
    }
}

impl Table {
    pub(super) fn new(own: MemberId, shard: ShardId) -> Table {
        Table {
            own,
            shard,
            ..Table::default()
        }
    }

    /// Checks whether there is room for a connection of `member`. A limited number of members that this log does not
    /// name is accepted: a new member may be needed for a majority before the entry that adds it arrives here, and a
    /// removed member must be told.
    pub(super) fn admit(&self, member: MemberId) -> Result<(), Refusal> {
        if self.peers.contains_key(&member) {
            return Ok(());
        }
        let unknown = self.peers.values().filter(|peer| peer.urls.is_none());
        if unknown.count() >= PEER_UNKNOWN_MAX {
            return Err(Refusal::TooMany);
        }
        Ok(())
    }

    /// Returns the connection that `member` has opened for `path`.
    pub(super) fn accepted(&self, member: MemberId, path: Path) -> Option<&Rc<Link>> {
        self.peers.get(&member)?.lanes[lane_of(path)]
            .accepted
            .as_ref()
    }

    /// Follows a change of the admission.
    pub(super) fn set_admission(&mut self, admission: Admission) {
        for link in self.peers.values().flat_map(Peer::links) {
            let terms = &link.terms;
            let greeting = Greeting {
                member: terms.peer,
                history: terms.history,
                incarnation: terms.incarnation,
                committed: terms.committed,
                level: terms.level,
            };
            if admission.judge(&greeting).is_err() {
                // Its task removes it.
                link.close();
            }
        }
        for peer in self.peers.values() {
            peer.judge_links(&admission.peer_incarnations);
        }
        self.admission = admission;
    }

    /// Returns the state that connections to a member share.
    pub(super) fn shared_by(&mut self, member: MemberId, path: Path) -> LinkShares {
        let peer = self
            .peers
            .entry(member)
            .or_insert_with(|| Peer::new(self.own, self.shard, member));
        LinkShares {
            waiting: Rc::clone(&peer.lanes[lane_of(path)].waiting),
            lost: Rc::clone(&peer.lost),
            has_stalled: Rc::clone(&peer.has_stalled),
            dialer: Rc::clone(&peer.lanes[lane_of(path)].dialer),
            long_frame: self.long_frame.clone(),
            sent_bytes: peer.meters.sent_bytes.clone(),
            received_bytes: peer.meters.received_bytes.clone(),
        }
    }

    /// Notes the outcome of a handshake. Returns true if foreign peers have just become half of all members.
    pub(super) fn note_foreign(&mut self, member: MemberId, is_foreign: bool) -> bool {
        let Some(peer) = self.peers.get_mut(&member) else {
            return false;
        };
        let was_foreign = std::mem::replace(&mut peer.is_foreign, is_foreign);
        let known = || self.peers.values().filter(|peer| peer.urls.is_some());
        let foreign_count = known().filter(|peer| peer.is_foreign).count();
        is_foreign && !was_foreign && foreign_count == known().count() / 2 + 1
    }

    /// Returns the hosts in the URLs of all peers.
    pub(super) fn hosts(&self) -> Vec<String> {
        let urls = self
            .peers
            .values()
            .flat_map(|peer| peer.urls.iter().flatten());
        urls.filter_map(|url| Some(Url::parse(url).ok()?.host().to_owned()))
            .collect()
    }

    /// Sets the URLs of a member, which is a known peer from now on. Returns whether it had none before.
    pub(super) fn found_at(&mut self, member: MemberId, urls: &[String]) -> bool {
        let peer = self
            .peers
            .entry(member)
            .or_insert_with(|| Peer::new(self.own, self.shard, member));
        let before = peer.urls.replace(urls.to_vec());
        peer.judge_links(&self.admission.peer_incarnations);
        before.is_none_or(|urls| urls.is_empty())
    }

    /// Returns the URLs of a member in turn, each with the number of its earlier turns.
    pub(super) fn url_of(&self, member: MemberId, turn: usize) -> Option<(String, usize)> {
        let urls = self.peers.get(&member)?.urls.as_ref()?;
        let round = turn.checked_div(urls.len())?;
        Some((urls[turn % urls.len()].clone(), round))
    }

    /// Adds a connection. Of two incarnations of one member, only the one that says that the group has agreed on it
    /// keeps its connections.
    pub(super) fn opened(&mut self, link: &Rc<Link>, inbox: &Inbox) {
        let terms = &link.terms;
        let peer = self
            .peers
            .entry(terms.peer)
            .or_insert_with(|| Peer::new(self.own, self.shard, terms.peer));
        if peer.links().any(|held| held.terms.outranks(terms)) {
            link.close();
            return;
        }
        peer.drop_outranked(self.own, terms, inbox);
        let lane = &mut peer.lanes[lane_of(terms.path)];
        if let Some(before) = lane.slot(terms.dialed).replace(Rc::clone(link)) {
            // Unknown peers get no memory for further connections.
            if terms.rank > 0
                && peer.urls.is_some()
                && before.terms.incarnation == terms.incarnation
            {
                lane.drain(before);
            } else {
                // The peer has closed its end, or has lost it.
                before.close();
                if before.in_use.replace(false) {
                    peer.tell_lost(&before, inbox);
                }
            }
        }
        let lane = &mut peer.lanes[lane_of(terms.path)];
        lane.choose(terms.path, self.own < terms.peer);
        peer.judge_links(&self.admission.peer_incarnations);
        peer.lost.set(false);
        peer.meters.set_connected(true);
        self.complaints.settled(terms.peer, terms.dialed);
    }

    /// Removes a connection that has ended.
    pub(super) fn closed(&mut self, link: &Rc<Link>, inbox: &Inbox) {
        let terms = &link.terms;
        let Some(peer) = self.peers.get_mut(&terms.peer) else {
            return;
        };
        let lane = &mut peer.lanes[lane_of(terms.path)];
        lane.draining.retain(|held| !Rc::ptr_eq(held, link));
        let slot = lane.slot(terms.dialed);
        if !slot.as_ref().is_some_and(|held| Rc::ptr_eq(held, link)) {
            return;
        }
        *slot = None;
        lane.choose(terms.path, self.own < terms.peer);
        if link.in_use.replace(false) {
            peer.tell_lost(link, inbox);
        }
        let is_heard = peer.lanes.iter().any(|lane| lane.current().is_some());
        peer.meters.set_connected(is_heard);
        if peer.urls.is_none() && !is_heard {
            self.peers.remove(&terms.peer);
        }
    }

    /// Queues a message for the end of the turn, or drops it.
    pub(super) fn send(&mut self, to: MemberId, message: PeerMessage) {
        let Some(peer) = self.peers.get_mut(&to) else {
            self.stats.dropped_messages += 1;
            return;
        };
        let queue = |path| peer.lanes[lane_of(path)].waiting.borrow();
        let (path, class) = path_of(&message, &queue(Path::Prompt), &queue(Path::Ordered));
        let is_heartbeat = matches!(&message, PeerMessage::Raft { message, .. } if matches!(message.body, Body::Heartbeat(_)));
        let lane = match path {
            Path::Bulk => Some(&mut peer.lanes[lane_of(Path::Bulk)]),
            // One connection is enough at first.
            Path::Prompt | Path::Ordered => {
                let other = match path {
                    Path::Prompt => Path::Ordered,
                    _ => Path::Prompt,
                };
                [path, other]
                    .into_iter()
                    .map(lane_of)
                    .find(|lane| peer.lanes[*lane].current().is_some())
                    .map(|lane| &mut peer.lanes[lane])
            }
        };
        match lane {
            Some(lane) if lane.waiting.borrow_mut().push(class, message) => {
                peer.is_dirty = true;
                self.stats.sent_messages += 1;
            }
            _ => {
                self.stats.dropped_messages += 1;
                peer.meters.sent_failures.inc();
                METERS.heartbeats_dropped.inc_by(is_heartbeat.into());
            }
        }
    }

    /// Sends queued messages at the end of a turn.
    pub(super) fn flush(&mut self, only: Option<MemberId>) {
        for (&member, peer) in &mut self.peers {
            if only.is_some_and(|only| only != member) || !std::mem::take(&mut peer.is_dirty) {
                continue;
            }
            let prefer_dialed = self.own < member;
            for (path, lane) in Path::ALL.into_iter().zip(&mut peer.lanes) {
                match lane.best(prefer_dialed) {
                    Some(link) if link.in_use.get() => {
                        if !lane.waiting.borrow().is_empty() {
                            link.flush();
                        }
                    }
                    // A stall has begun or ended.
                    Some(_) => lane.choose(path, prefer_dialed),
                    None if lane.waiting.borrow().is_empty() => {}
                    None => lane.wake_dialer(),
                }
            }
        }
    }

    pub(super) fn is_offloading(&self) -> bool {
        let lanes = self.peers.values().flat_map(|peer| &peer.lanes);
        lanes.flat_map(Lane::links).any(|link| link.is_offloading())
    }

    /// Returns whether a connection to `member` is wanted for `path`. If not, wakes `waker` when it is.
    pub(super) fn is_wanted(&mut self, member: MemberId, path: Path, waker: &Waker) -> bool {
        let Some(peer) = self.peers.get_mut(&member) else {
            return false;
        };
        let lane = &mut peer.lanes[lane_of(path)];
        let wanted = match path {
            Path::Prompt | Path::Ordered => {
                lane.dialed.is_none() || lane.is_stalled(self.own < member)
            }
            Path::Bulk => lane.current().is_none() && !lane.waiting.borrow().is_empty(),
        };
        if !wanted {
            lane.dialer.set(Some(waker.clone()));
        }
        wanted
    }

    /// Returns the rank of a connection that this member opens now.
    pub(super) fn next_rank(&self, member: MemberId, path: Path) -> u16 {
        let lane = self
            .peers
            .get(&member)
            .map(|peer| &peer.lanes[lane_of(path)]);
        // A stall may have ended since the attempt began.
        let prefer_dialed = self.own < member;
        let replaced = lane
            .filter(|lane| lane.is_stalled(prefer_dialed) || lane.dialed.is_some())
            .and_then(|lane| lane.preferred(prefer_dialed));
        replaced.map_or(0, |link| link.terms.rank.saturating_add(1))
    }

    /// Forgets a member and ends its connections. Drop the returned peer while nothing is borrowed.
    pub(super) fn forget(&mut self, member: MemberId) -> Option<Peer> {
        let peer = self.peers.remove(&member)?;
        for link in peer.links() {
            link.close();
        }
        Some(peer)
    }
}

impl Peer {
    fn new(own: MemberId, shard: ShardId, id: MemberId) -> Peer {
        Peer {
            meters: PeerMeters::new(own, id, shard),
            urls: None,
            dialers: Vec::new(),
            lanes: Default::default(),
            lost: Rc::default(),
            has_stalled: Rc::default(),
            is_foreign: false,
            is_dirty: false,
        }
    }

    fn links(&self) -> impl Iterator<Item = &Rc<Link>> {
        self.lanes.iter().flat_map(Lane::links)
    }

    /// Marks the connections that come from the known incarnation of the member. Connections of an unknown peer never
    /// do: any program could have made the id up, and one message is enough for its incarnation to be stored.
    fn judge_links(&self, peer_incarnations: &PeerIncarnations) {
        for link in self.links() {
            let terms = &link.terms;
            let known = peer_incarnations.know(terms.peer, terms.incarnation);
            link.known.set(known && self.urls.is_some());
        }
    }

    /// Removes the connections that must not stay beside one with these terms.
    fn drop_outranked(&mut self, own: MemberId, terms: &LinkTerms, inbox: &Inbox) {
        for link in self.lanes.iter().flat_map(|lane| &lane.draining) {
            if terms.outranks(&link.terms) {
                link.close();
            }
        }
        for path in Path::ALL {
            for dialed in [false, true] {
                let lane = &mut self.lanes[lane_of(path)];
                let slot = lane.slot(dialed);
                let Some(link) = slot.take_if(|held| terms.outranks(&held.terms)) else {
                    continue;
                };
                lane.choose(path, own < terms.peer);
                link.close();
                if link.in_use.replace(false) {
                    self.tell_lost(&link, inbox);
                }
            }
        }
    }

    /// Reports a lost connection to the shard, unless it knows of one since the last message.
    fn tell_lost(&mut self, link: &Link, inbox: &Inbox) {
        if link.terms.path == Path::Bulk || self.lost.get() {
            return;
        }
        if link.is_long_stalled() {
            inbox.push_own(TransportEvent::Silent(link.terms.peer));
        } else {
            self.lost.set(true);
            inbox.push_own(TransportEvent::Disconnected(link.terms.peer));
        }
    }
}

/// Logged refusals, so that each is logged once and not at each attempt.
#[derive(Default)]
pub(super) struct Complaints(VecDeque<(Option<MemberId>, String)>);

impl Complaints {
    /// Returns whether this was not logged yet for this member, or for unknown peers.
    pub(super) fn is_new(&mut self, member: Option<MemberId>, what: String) -> bool {
        let complaint = (member, what);
        if self.0.contains(&complaint) {
            return false;
        }
        if self.0.len() >= PEER_COMPLAINTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(complaint);
        true
    }

    /// Forgets what was logged about a member that accepts connections now. One that refuses them may still connect to
    /// this member, again and again.
    fn settled(&mut self, member: MemberId, dialed: bool) {
        if dialed {
            self.0.retain(|(of, _)| *of != Some(member));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a refusal is new once, until its member accepts a connection, and the number of remembered ones is bounded.
    #[test]
    fn complaints() {
        let mut complaints = Complaints::default();
        let member = Some(MemberId(1));
        assert!(complaints.is_new(member, "refused".into()));
        assert!(!complaints.is_new(member, "refused".into()));
        assert!(complaints.is_new(member, "timed out".into()));
        assert!(complaints.is_new(None, "refused".into()));
        complaints.settled(MemberId(1), false);
        assert!(!complaints.is_new(member, "refused".into()));
        complaints.settled(MemberId(1), true);
        assert!(complaints.is_new(member, "refused".into()));
        assert!(!complaints.is_new(None, "refused".into()));
        for number in 0..PEER_COMPLAINTS_MAX {
            assert!(complaints.is_new(None, number.to_string()));
        }
        assert_eq!(complaints.0.len(), PEER_COMPLAINTS_MAX);
        assert!(complaints.is_new(None, "refused".into()));
    }
}
