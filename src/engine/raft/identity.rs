//! Identity of members: a member id belongs to one incarnation, which is the random identity of a data directory.
//! Another incarnation of the same id may have forgotten votes and acknowledgements, so its messages are ignored.
//!
//! ```text
//! empty directory           peers
//! IdentityRequest -------> store its incarnation durably, unless they know another one
//!     counts only after <-- IdentityConfirmed, from a majority of the other voters
//!      exits <------------- IdentityRejected, from any member; once confirmed, from such a majority
//! ```
//!
//! Until then the member does not vote, and its acknowledgements and confirmations do not count. A committed entry that
//! names the incarnation replaces those confirmations. An entry that is only appended does not: it may come from a
//! deposed leader that never met the incarnation before.
//!
//! A sender outside the membership may be unknown because this log is behind; it may even be the leader. Its
//! incarnation is stored and confirmed like a member's: if the vote of a new member is needed for an election, the
//! entry that adds it comes too late.
//!
//! Invented ids must fill neither disk nor memory, so there is a bound. Above it a new sender is an *unknown peer*. Its
//! messages are accepted, because entries may come from no other member, but it gets no confirmation.
//!
//! Three words say how far an incarnation is known: *committed* by an entry, *logged* by an entry that may still be cut
//! off, *stored* beside the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Raft;
use super::message::{Body, Message, Voters};
use super::quorum::majority_size;
use super::types::{Output, PeerError, Role};
use crate::base::limits::{RAFT_MEMBERS_MAX, RAFT_UNKNOWN_PEERS_MAX};
use crate::base::planted::{Defect, Planted};
use crate::base::{Incarnation, Instant, MemberId, Term};

/// Incarnations of all members, this one included, as far as they are known here.
#[derive(Debug)]
pub(super) struct Identity {
    /// Whether this member's own incarnation may vote.
    confirmed: bool,
    confirmed_by: BTreeSet<MemberId>,
    /// Whether this member counts among the voters that confirm it.
    counts_itself: bool,
    /// Voters that have rejected this member after it was confirmed.
    rejected_by: BTreeSet<MemberId>,
    /// Stored durably. An incarnation is dropped when the removal of its member is committed, and not before: the entry
    /// that added the member may have been cut off here and be in force elsewhere.
    known: BTreeMap<MemberId, Incarnation>,
    /// Being written to disk.
    storing: BTreeMap<MemberId, Incarnation>,
    /// Members for which an entry in force names another incarnation than the reported committed one. A leader that
    /// knows the committed one never appends another, so that entry can only be cut off.
    overruled: BTreeSet<MemberId>,
    /// Number of changes to these three. Transport accepts connections by them.
    changes: u64,
    /// Unknown peers above the bound. When there are too many, the one silent for longest is dropped.
    unknown_peers: BTreeMap<MemberId, UnknownPeer>,
    /// Newest leader that was accepted from another incarnation than the stored one, with its term.
    followed: Option<(Term, MemberId, Incarnation)>,
    /// Newest reported membership that has this member among its voters.
    reported_voters: Voters,
    query_due: Instant,
    pub(super) planted: Planted,
}

impl Identity {
    pub(super) fn new(confirmed: bool, known: BTreeMap<MemberId, Incarnation>) -> Identity {
        Identity {
            confirmed,
            confirmed_by: BTreeSet::new(),
            counts_itself: false,
            rejected_by: BTreeSet::new(),
            known,
            storing: BTreeMap::new(),
            overruled: BTreeSet::new(),
            changes: 0,
            unknown_peers: BTreeMap::new(),
            followed: None,
            reported_voters: Voters::default(),
            query_due: Instant(0),
            planted: Planted::NOTHING,
        }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed || self.planted.has(Defect::WipedDirectoryVotes)
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn known(&self, id: MemberId) -> Option<Incarnation> {
        self.known.get(&id).copied()
    }

    /// Returns all incarnations that are stored or being stored.
    pub(super) fn stored(&self) -> BTreeMap<MemberId, Incarnation> {
        let mut stored = self.storing.clone();
        stored.extend(&self.known);
        stored
    }

    pub(super) fn stored_incarnation(&self, id: MemberId) -> Option<Incarnation> {
        self.known(id).or_else(|| self.storing.get(&id).copied())
    }

    /// Notes a message of an unknown peer. The first incarnation seen stays for as long as the peer is remembered.
    fn note_unknown_peer(&mut self, member: MemberId, incarnation: Incarnation, now: Instant) {
        if self.unknown_peers.len() >= RAFT_UNKNOWN_PEERS_MAX
            && !self.unknown_peers.contains_key(&member)
        {
            let silent = self
                .unknown_peers
                .iter()
                .min_by_key(|(_, unknown)| unknown.heard);
            if let Some(silent) = silent.map(|(&id, _)| id) {
                self.unknown_peers.remove(&silent);
            }
        }
        let unknown = UnknownPeer {
            incarnation,
            heard: now,
        };
        self.unknown_peers.entry(member).or_insert(unknown).heard = now;
    }
}

/// Peer whose incarnation is not stored.
#[derive(Clone, Copy, Debug)]
struct UnknownPeer {
    incarnation: Incarnation,
    /// Time of its last message.
    heard: Instant,
}

/// Returns whether only a leader sends such a message.
fn is_leader_message(message: &Message) -> bool {
    matches!(message.body, Body::Append(_) | Body::Heartbeat(_))
}

/// Progress of the confirmation of this member's incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// Number of members that have confirmed it.
    pub confirmed: usize,
    /// Number of members that must.
    pub needed: usize,
    /// Voters that have not.
    pub missing: Vec<MemberId>,
}

impl Raft {
    /// Lets a majority that includes this member confirm it, so that a cluster can begin with a member missing. The price:
    /// if this directory replaces a lost one, it and a member that never met the lost one can found a second history.
    pub fn count_own_confirmation(&mut self) {
        self.identity.counts_itself = true;
    }

    /// Returns the confirmations that this member needs before it votes; `None` once it has them.
    #[must_use]
    pub fn confirmation(&self) -> Option<Confirmation> {
        if self.identity.confirmed {
            return None;
        }
        let (missing, confirmed): (Vec<_>, Vec<_>) = self
            .other_voters()
            .into_iter()
            .partition(|id| !self.identity.confirmed_by.contains(id));
        Some(Confirmation {
            confirmed: confirmed.len(),
            needed: self.confirmations_needed(),
            missing,
        })
    }

    /// Notes that the incarnation of [`Output::LearnIncarnation`] is on disk. Messages of this member are accepted from
    /// now on.
    pub fn incarnation_durable(&mut self, member: MemberId, incarnation: Incarnation) {
        // The member may have been removed meanwhile, or another incarnation be the right one.
        if self.identity.storing.get(&member) == Some(&incarnation) {
            self.identity.storing.remove(&member);
            self.identity.known.insert(member, incarnation);
        }
    }

    /// Returns the incarnation from which messages of a member are accepted: the committed one, else the logged one,
    /// else the stored one. For an unknown peer it is the first one seen. `None` before the first message.
    #[must_use]
    pub fn incarnation_of(&self, member: MemberId) -> Option<Incarnation> {
        self.durable_incarnation(member).or_else(|| {
            let unknown = self.identity.unknown_peers.get(&member);
            let unknown = unknown.filter(|_| !self.may_store_incarnation(member));
            unknown.map(|unknown| unknown.incarnation)
        })
    }

    /// Returns the same, without unknown peers: they are forgotten when the process ends.
    pub(super) fn durable_incarnation(&self, member: MemberId) -> Option<Incarnation> {
        self.logged_incarnation(member)
            .or_else(|| self.identity.known(member))
    }

    /// Returns the incarnation that an entry in force names, unless that entry can only be cut off.
    pub(super) fn logged_incarnation(&self, member: MemberId) -> Option<Incarnation> {
        self.committed_incarnation(member).or_else(|| {
            let named = self.membership().incarnations.get(&member).copied();
            named.filter(|_| !self.identity.overruled.contains(&member))
        })
    }

    /// Returns the incarnation that a committed entry names.
    pub(super) fn committed_incarnation(&self, member: MemberId) -> Option<Incarnation> {
        let committed = self.memberships.committed(self.hard_state.commit);
        committed.incarnations.get(&member).copied()
    }

    /// Returns whether to handle a message. Rejects removed members and wrong incarnations, and tells them.
    pub(super) fn admit(
        &mut self,
        from: MemberId,
        message: &Message,
        outputs: &mut Vec<Output>,
    ) -> bool {
        if from == self.id {
            return false;
        }
        let incarnation = message.incarnation;
        if self.is_removed(from) {
            self.refuse_peer(from, incarnation, PeerError::Removed, outputs);
            if message.body != Body::Removed {
                self.send(from, Body::Removed, outputs);
            }
            return false;
        }
        if self.durable_incarnation(from) == Some(incarnation) {
            return true;
        }
        match self.incarnation_of(from) {
            Some(known) if known == incarnation => {
                self.identity.note_unknown_peer(from, incarnation, self.now);
                true
            }
            Some(_) if self.planted.has(Defect::WipedDirectoryVotes) => true,
            // A leader was elected by a majority that knows its incarnation. The one stored here may have been lost
            // before the group committed any, and the entry that says so comes from that leader.
            Some(_) if is_leader_message(message) && self.committed_incarnation(from).is_none() => {
                if message.term >= self.hard_state.term && !self.contradicts_log(from, message) {
                    self.identity.followed = Some((message.term, from, incarnation));
                }
                true
            }
            Some(known) => {
                let why = PeerError::OtherIncarnation { known };
                self.refuse_peer(from, incarnation, why, outputs);
                if message.body == Body::IdentityRequest {
                    self.send(from, Body::IdentityRejected { incarnation }, outputs);
                }
                false
            }
            None if self.may_store_incarnation(from) => {
                self.store_incarnation(from, incarnation, outputs);
                false
            }
            None => {
                self.identity.note_unknown_peer(from, incarnation, self.now);
                true
            }
        }
    }

    /// Returns whether this is the leader of the present term, accepted from another incarnation than the stored one.
    pub(super) fn follows(&self, member: MemberId, incarnation: Incarnation) -> bool {
        let followed = (self.hard_state.term, member, incarnation);
        self.identity.followed == Some(followed) && self.committed_incarnation(member).is_none()
    }

    /// Returns whether there is room to store the incarnation of this member. There always is for members of this log,
    /// and for others up to a bound. A stored one never makes room, because it was confirmed.
    fn may_store_incarnation(&self, id: MemberId) -> bool {
        let members = self.membership();
        let identity = &self.identity;
        let stored = identity.known.keys().chain(identity.storing.keys());
        members.contains(id)
            || stored.filter(|id| !members.contains(**id)).count() < RAFT_UNKNOWN_PEERS_MAX
    }

    fn is_removed(&self, member: MemberId) -> bool {
        let committed = self.memberships.committed(self.hard_state.commit);
        committed.removed.contains(&member)
    }

    pub(super) fn refuse_peer(
        &self,
        member: MemberId,
        incarnation: Incarnation,
        why: PeerError,
        outputs: &mut Vec<Output>,
    ) {
        outputs.push(Output::PeerRejected {
            member,
            incarnation,
            why,
        });
    }

    /// Stores the incarnation of a sender. Its messages are accepted once that is durable. The first stored incarnation
    /// stays.
    fn store_incarnation(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        outputs: &mut Vec<Output>,
    ) {
        let identity = &mut self.identity;
        if identity.storing.contains_key(&member) {
            return;
        }
        let before = identity.unknown_peers.remove(&member);
        let incarnation = before.map_or(incarnation, |unknown| unknown.incarnation);
        identity.storing.insert(member, incarnation);
        identity.changes += 1;
        outputs.push(Output::LearnIncarnation {
            member,
            incarnation,
        });
    }

    /// Drops the incarnations of removed members: their messages are rejected for the removal.
    pub(super) fn forget_removed(&mut self, outputs: &mut Vec<Output>) {
        let removed = &self.memberships.committed(self.hard_state.commit).removed;
        let identity = &mut self.identity;
        identity.unknown_peers.retain(|id, _| !removed.contains(id));
        identity.overruled.retain(|id| !removed.contains(id));
        identity.changes += 1;
        let storing = identity
            .storing
            .extract_if(.., |id, _| removed.contains(id));
        let known = identity.known.extract_if(.., |id, _| removed.contains(id));
        for (member, _) in storing.chain(known) {
            outputs.push(Output::ForgetIncarnation { member });
        }
        self.keep_one_peer_stored(outputs);
    }

    /// Stores the incarnation of a peer if only the log names any. After a loss of the log, it proves that a peer exists.
    fn keep_one_peer_stored(&mut self, outputs: &mut Vec<Output>) {
        if !(self.identity.known.is_empty() && self.identity.storing.is_empty()) {
            return;
        }
        let mut others = self.others().into_iter();
        let peer = others.find_map(|id| Some((id, self.committed_incarnation(id)?)));
        if let Some((member, incarnation)) = peer {
            self.store_incarnation(member, incarnation, outputs);
        }
    }

    /// Asks all voters, and every other peer that sends messages, to confirm this new incarnation, until enough have.
    ///
    /// A joining member knows no voter at first, or only former ones from an old checkpoint; the senders name the
    /// others. So the member has a vote before it has the entry that adds it, and a group that lost its leader
    /// meanwhile is not stuck.
    pub(super) fn tick_identity(&mut self, outputs: &mut Vec<Output>) {
        self.keep_one_peer_stored(outputs);
        if self.identity.confirmed {
            return self.query_silent_voters(outputs);
        }
        if self.now < self.identity.query_due {
            return;
        }
        if self.is_own_incarnation_committed() {
            self.confirm(outputs);
            return;
        }
        self.identity.query_due = self.now + self.heartbeat_interval;
        let identity = &self.identity;
        let heard = identity.known.keys().chain(identity.unknown_peers.keys());
        // All voters that it knows may have been removed by now, while a new candidate needs its vote.
        let voters = self.other_voters();
        let asked: BTreeSet<MemberId> = voters.into_iter().chain(heard.copied()).collect();
        for to in asked {
            self.send(to, Body::IdentityRequest, outputs);
        }
        self.count_confirmations(outputs);
    }

    /// Asks voters for a message, if this member waits for one from them.
    fn query_silent_voters(&mut self, outputs: &mut Vec<Output>) {
        if self.now < self.identity.query_due {
            return;
        }
        let asked = if self.may_be_removed() || self.may_know_lost_incarnation() {
            self.other_voters()
        } else {
            self.unheard_voters()
        };
        if !asked.is_empty() {
            self.identity.query_due = self.now + self.election_timeout;
        }
        for to in asked {
            self.send(to, Body::IdentityRequest, outputs);
        }
    }

    /// Returns whether this member never campaigns and has been without a leader for long. It may have been removed,
    /// and the message about it may be lost.
    fn may_be_removed(&self) -> bool {
        let asks_for_votes = self.role() != Role::Learner && !self.is_rebuilding();
        !asks_for_votes && self.lacks_leader_for_long()
    }

    /// Returns whether an election may fail because this member ignores the only electable candidate. The stored or
    /// logged incarnation of a voter may have been lost before the group committed another one. A leader would have
    /// sent the entry that says so. Without a leader, any voter that knows this entry to be committed can tell.
    fn may_know_lost_incarnation(&self) -> bool {
        let is_certain = |&id: &MemberId| {
            self.durable_incarnation(id).is_none() || self.committed_incarnation(id).is_some()
        };
        self.lacks_leader_for_long() && !self.other_voters().iter().all(is_certain)
    }

    fn lacks_leader_for_long(&self) -> bool {
        let heard = self.election.heard.max(self.started);
        let silence = heard.map_or(Duration::ZERO, |at| self.now.since(at));
        self.role != Role::Leader && silence > 2 * self.timeout_ceiling()
    }

    /// Returns the voters by this member's log, or by a newer report of another member.
    fn voters_known(&self) -> Vec<MemberId> {
        let reported_voters = &self.identity.reported_voters;
        if !reported_voters.ids.is_empty() && reported_voters.changed_at > self.memberships.index()
        {
            return reported_voters.ids.clone();
        }
        self.membership().voters.iter().copied().collect()
    }

    fn other_voters(&self) -> Vec<MemberId> {
        let own = self.id;
        let voters = self.voters_known();
        voters.into_iter().filter(|&id| id != own).collect()
    }

    /// Confirms the incarnation of the sender if it is the known one, and stores it if none is known. [`Self::admit`]
    /// has rejected wrong ones.
    pub(super) fn on_identity_question(
        &mut self,
        from: MemberId,
        incarnation: Incarnation,
        outputs: &mut Vec<Output>,
    ) {
        // A logged incarnation may still be cut off, so it is no reason to confirm: the confirmation must be
        // remembered.
        let known = self.committed_incarnation(from);
        match known.or_else(|| self.identity.known(from)) {
            Some(known) if known == incarnation => {}
            // The sender repeats its request, and is confirmed once this is durable.
            None if self.may_store_incarnation(from) => {
                return self.store_incarnation(from, incarnation, outputs);
            }
            Some(_) | None => return,
        }
        let committed = self.memberships.committed(self.hard_state.commit);
        let committed = committed.incarnations.iter();
        let voters = Voters {
            changed_at: self.memberships.index(),
            ids: self.membership().voters.iter().copied().collect(),
            committed: committed.map(|(&id, &of)| (id, of)).collect(),
        };
        let confirmed = Body::IdentityConfirmed {
            incarnation,
            voters,
        };
        self.send(from, confirmed, outputs);
    }

    pub(super) fn on_identity_confirmed(
        &mut self,
        from: MemberId,
        incarnation: Incarnation,
        voters: Voters,
        outputs: &mut Vec<Output>,
    ) {
        if incarnation != self.incarnation {
            return;
        }
        if self.is_trusted_reporter(from) && voters.committed.len() <= RAFT_MEMBERS_MAX {
            self.adopt_committed_incarnations(&voters.committed, outputs);
        }
        if self.identity.confirmed {
            return;
        }
        let newer = voters.changed_at > self.identity.reported_voters.changed_at;
        let sound = voters.ids.len() <= RAFT_MEMBERS_MAX && voters.ids.contains(&self.id);
        if newer && sound {
            let committed = Vec::new();
            self.identity.reported_voters = Voters {
                committed,
                ..voters
            };
        }
        self.note_confirmation(from);
        self.count_confirmations(outputs);
    }

    /// Returns whether this member's report of committed incarnations is believed. Members are; invented ids are not. A
    /// member that knows no voter yet cannot tell them apart, and has nothing better stored. A leader needs no report:
    /// its own log has it all.
    fn is_trusted_reporter(&self, teller: MemberId) -> bool {
        let membership = self.membership();
        let is_member = membership.contains(teller) || membership.voters.is_empty();
        is_member && self.role != Role::Leader
    }

    /// Replaces logged and stored incarnations by the reported committed ones. The first one stored may have been lost
    /// before the group committed any. This member may have confirmed the lost one, and even voted for it;
    /// [`PeerIncarnations::admit`](super::PeerIncarnations::admit) says why that is harmless.
    fn adopt_committed_incarnations(
        &mut self,
        committed: &[(MemberId, Incarnation)],
        outputs: &mut Vec<Output>,
    ) {
        for &(member, incarnation) in committed {
            if self.committed_incarnation(member).is_some() {
                continue;
            }
            let named = self.logged_incarnation(member);
            let stored = self.identity.stored_incarnation(member);
            let is_other = |of: Option<Incarnation>| of.is_some_and(|of| of != incarnation);
            let identity = &mut self.identity;
            identity.changes += 1;
            if is_other(named) {
                identity.overruled.insert(member);
            }
            if is_other(stored) || (is_other(named) && stored.is_none()) {
                identity.known.remove(&member);
                identity.confirmed_by.remove(&member);
                identity.storing.insert(member, incarnation);
                outputs.push(Output::LearnIncarnation {
                    member,
                    incarnation,
                });
            }
        }
    }

    /// Counts a confirmation if it comes from a voter. Other members are asked again when they become voters. While no
    /// voter is known, the first confirmations are remembered.
    fn note_confirmation(&mut self, from: MemberId) {
        let voters = self.voters_known();
        let confirmed_by = &mut self.identity.confirmed_by;
        if !voters.is_empty() {
            confirmed_by.retain(|id| voters.contains(id));
        }
        let counts = voters.is_empty() || voters.contains(&from);
        if counts && confirmed_by.len() < RAFT_MEMBERS_MAX {
            confirmed_by.insert(from);
        }
    }

    pub(super) fn on_identity_refused(
        &mut self,
        from: MemberId,
        incarnation: Incarnation,
        outputs: &mut Vec<Output>,
    ) {
        // The member that rejects may lack the entry that names this incarnation.
        if incarnation != self.incarnation || self.is_own_incarnation_logged() {
            return;
        }
        // A single peer may have met only an emptied directory in place of this one.
        if self.identity.confirmed && !self.planted.has(Defect::EndsAtOneRejection) {
            let others = self.other_voters();
            let rejected_by = &mut self.identity.rejected_by;
            rejected_by.insert(from);
            rejected_by.retain(|id| others.contains(id));
            if rejected_by.len() < majority_size(others.len()) {
                return;
            }
        }
        self.silence(Output::IncarnationRejected, outputs);
    }

    /// Returns whether an entry of this member's log names its incarnation, committed or not.
    ///
    /// After a start without writes, it may be unknown for long whether that entry is committed, and only members that
    /// reject may be reachable. Continuing grants nothing, and they reject again if the entry is cut off.
    fn is_own_incarnation_logged(&self) -> bool {
        let in_force = &self.membership().incarnations;
        self.is_own_incarnation_committed() || in_force.get(&self.id) == Some(&self.incarnation)
    }

    /// Confirms this member once enough others have responded. An earlier incarnation was confirmed by a majority of
    /// the other voters too, so one of them knows it. This member knows nothing, so it counts only after
    /// [`Self::count_own_confirmation`].
    fn count_confirmations(&mut self, outputs: &mut Vec<Output>) {
        if self.voters_known().is_empty() {
            return;
        }
        let others = self.other_voters();
        let needed = self.confirmations_needed();
        let confirmed = others
            .iter()
            .filter(|id| self.identity.confirmed_by.contains(id))
            .count();
        if confirmed >= needed {
            self.confirm(outputs);
        }
    }

    fn confirmations_needed(&self) -> usize {
        let (voters, others) = (self.voters_known().len(), self.other_voters().len());
        if self.identity.counts_itself && others < voters {
            majority_size(voters) - 1
        } else if self.planted.has(Defect::NewVoterWaitsForAll) {
            majority_size(voters).min(others)
        } else {
            majority_size(others).min(others)
        }
    }

    fn confirm(&mut self, outputs: &mut Vec<Output>) {
        self.identity.confirmed = true;
        outputs.push(Output::IdentityConfirmed);
    }
}
