//! Elections: pre-votes, votes, and the times when a member must not vote (Raft paper, sections 5.2 and 5.4.1;
//! dissertation, sections 4.2.3, 6.4.1 and 9.6).
//!
//! ```text
//!           timeout, or the leader's            a majority           a majority of durable
//!           connection closed                   would vote           votes
//! Follower ------------------> PreCandidate ------------> Candidate ------------> Leader
//!     ^                             |                         |                      |
//!     '---- message of a leader, a later term, or a request from a better log -------'
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use super::membership::ReadMode;
use super::message::{Body, VoteRequest, VoteResponse};
use super::read::LEASE_PROMISE;
use super::types::{Output, Role};
use super::{Leading, Raft};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId, Term};

/// Attempts since the last leader.
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    /// Rounds of pre-votes.
    pub(super) rounds: u32,
    /// Time of the first request of a lower rank that this pre-candidate has seen in the present term.
    pub(super) insisting_since: Option<Instant>,
    pub(super) terms: u32,
    /// Terms in which storing the vote outlasted the timeout. Each doubles the timeout, so they are few. Empty with
    /// pre-votes, because voters reject those while they store a vote.
    pub(super) slow_terms: BTreeSet<Term>,
    /// Durable votes, if this member has campaigned in the present term. They still count while it asks for the pre-votes
    /// of the next term, because a slow disk may take longer than the timeout to store a vote.
    pub(super) votes: Option<BTreeSet<MemberId>>,
    /// State with which this member may [resume](super::resume) the present term.
    pub(super) suspended: Option<Leading>,
    /// Set if this former leader lets its followers campaign first, because it has resumed only a short time ago. Has the
    /// running voters that have not asked for its pre-vote yet.
    pub(super) awaited: Option<BTreeSet<MemberId>>,
}

/// State of elections, of a voter and of a candidate.
#[derive(Debug, Default)]
pub(super) struct Election {
    /// Time of the next campaign, unless a leader sends a message before.
    pub(super) deadline: Option<Instant>,
    /// Time of the last message from a leader.
    pub(super) heard: Option<Instant>,
    /// Whether the deadline was extended since that message, because this member was paused.
    pub(super) was_extended: bool,
    /// Whether a granted pre-vote has postponed the next round. Only one may: the candidates may be unable to win.
    pub(super) has_yielded: bool,
    pub(super) leaderless: Leaderless,
    /// Whether a leader asked for this member's last campaign.
    pub(super) was_transfer: bool,
    /// Members that granted their pre-vote in this round.
    granted: BTreeSet<MemberId>,
    /// Voters that would elect this follower, since its leader asked it to take over in the present term.
    pub(super) successor_votes: Option<BTreeSet<MemberId>>,
    /// Members that rejected the request.
    rejected: BTreeSet<MemberId>,
    /// Messages held until the present term and vote are durable. At most one per member.
    pub(super) held_messages: Vec<(MemberId, Body)>,
}

impl Raft {
    /// Campaigns when a voter has been without a leader for long enough. The only voter does not wait, because no other
    /// member can be elected. It does wait while a promise to a leader holds.
    pub(super) fn tick_election(&mut self, outputs: &mut Vec<Output>) {
        if !self.may_campaign() {
            // A deadline in the past would have the driver call again at once, for ever.
            self.election.deadline = None;
            return;
        }
        if self.is_only_voter() {
            let promised_until = self.promised_until();
            if self.role == Role::Follower && promised_until.is_none_or(|until| until <= self.now) {
                self.campaign(false, outputs);
                self.election.deadline = None;
            } else {
                self.election.deadline = promised_until.filter(|_| self.role == Role::Follower);
            }
            return;
        }
        match self.election.deadline {
            // After a restart of all members, clients wait. If there is a leader, pre-votes do not disturb it.
            None if self.pre_vote
                && self.leader.is_none()
                && self.terms.last_index() > Index(0) =>
            {
                self.campaign_after(self.heartbeat_interval);
            }
            None => self.campaign_after(self.timeout_ceiling()),
            // The vote of another term would take as long to store, so the candidate would never ask for any. And a
            // later term alone would depose a leader that was elected meanwhile.
            Some(deadline) if deadline <= self.now && self.is_storing_vote() => {
                if !self.pre_vote {
                    let term = self.hard_state.term;
                    self.election.leaderless.slow_terms.insert(term);
                }
                self.reset_election_timeout()
            }
            // The deadline may be from before a switch to leases.
            Some(deadline) if deadline <= self.now && self.has_active_leader() => {
                self.reset_election_timeout()
            }
            // Messages of the leader may be waiting, or the whole machine stood still.
            Some(deadline)
                if self.leader.is_some()
                    && self.was_paused(deadline)
                    && !self.election.was_extended =>
            {
                self.election.was_extended = true;
                self.election.deadline = Some(self.now + self.heartbeat_interval);
            }
            Some(deadline) if deadline <= self.now => {
                self.back_off_after_short_tenure();
                self.start_election(outputs);
            }
            Some(_) => {}
        }
    }

    /// Returns until when a lease forbids this member to elect a leader, itself included, if it is the only voter left.
    /// A leader that removes itself still reads under the lease of the others' last responses, until its removal is
    /// committed.
    fn promised_until(&self) -> Option<Instant> {
        let lease =
            self.membership().read_mode == ReadMode::Lease && !self.is_only_committed_voter();
        let heard = self.election.heard.filter(|_| lease)?;
        Some(heard + self.timeout_ceiling())
    }

    /// Returns the time since the last message of a leader; zero after a start or a closed connection.
    #[must_use]
    pub fn leader_silence(&self) -> Duration {
        self.now.since(self.election.heard.unwrap_or(self.now))
    }

    /// Returns whether this leader was elected because another one was missing, and not by a hand-over or as the only voter.
    #[must_use]
    pub fn has_failed_over(&self) -> bool {
        !self.election.was_transfer && !self.is_only_voter()
    }

    /// Notes that the connection to the leader is closed: the lost leader no longer keeps this member from voting.
    /// Under leases only the clock may end that.
    pub(super) fn on_leader_disconnected(&mut self, outputs: &mut Vec<Output>) {
        if self.membership().read_mode == ReadMode::Lease {
            return;
        }
        let preferred_count = self.preferred_count();
        self.election.heard = None;
        self.set_leader(None, outputs);
        // Without pre-votes the followers would campaign at the same time and split the vote.
        if !self.pre_vote || !self.may_campaign() {
            return;
        }
        if preferred_count == 0 {
            self.start_election(outputs);
        } else {
            self.election.deadline = Some(self.now + self.stagger() * preferred_count);
        }
    }

    fn start_election(&mut self, outputs: &mut Vec<Output>) {
        self.query_learners(outputs);
        if self.pre_vote {
            self.pre_campaign(outputs);
        } else {
            self.campaign(false, outputs);
        }
    }

    /// Asks learners after a failed campaign: this member may have been removed, together with the voters that it
    /// knows. A former learner may be the only member left that can tell.
    fn query_learners(&mut self, outputs: &mut Vec<Output>) {
        if !matches!(self.role, Role::PreCandidate | Role::Candidate) {
            return;
        }
        for &to in &self.membership().learners {
            self.send(to, Body::IdentityRequest, outputs);
        }
    }

    /// Returns whether this member may ask for votes. A member whose removal is not committed may: if no other member
    /// has the entry that removes it, no other can be elected (dissertation, section 4.2.2).
    fn is_eligible(&self) -> bool {
        let committed = self.memberships.committed(self.hard_state.commit);
        let voter =
            self.membership().voters.contains(&self.id) || committed.voters.contains(&self.id);
        voter && self.may_vote()
    }

    /// Returns whether this member may ask for votes without a request of its leader.
    fn may_campaign(&self) -> bool {
        self.is_eligible() && !self.waits_after_restart()
    }

    fn is_only_voter(&self) -> bool {
        let voters = &self.membership().voters;
        voters.len() == 1 && voters.contains(&self.id)
    }

    /// Returns whether this member is the only voter of the committed membership too, so that no other member leads.
    fn is_only_committed_voter(&self) -> bool {
        let committed = self.memberships.committed(self.hard_state.commit);
        self.is_only_voter() && committed.voters.len() == 1 && committed.voters.contains(&self.id)
    }

    /// Returns whether this member may vote. It must remember every vote and every acknowledgement that it ever gave.
    #[must_use]
    pub fn may_vote(&self) -> bool {
        self.identity.is_confirmed() && !self.is_rebuilding()
    }

    /// Returns whether a restarted voter must wait: under leases it may have promised, just before, to vote for no
    /// candidate.
    fn waits_after_restart(&self) -> bool {
        let since_start = self.started.map_or(Duration::ZERO, |at| self.now.since(at));
        self.membership().read_mode == ReadMode::Lease
            && !self.is_only_committed_voter()
            && since_start < LEASE_PROMISE
    }

    /// Returns whether a leader sent a message within an election timeout, so that no other one is needed
    /// (dissertation, sections 4.2.3 and 6.4.1).
    fn has_active_leader(&self) -> bool {
        if self.role == Role::Leader {
            return true;
        }
        let silence_max = match self.membership().read_mode {
            ReadMode::Lease => self.silence_max(),
            // The first candidate may have received the leader's last message a little earlier.
            ReadMode::Quorum if self.leader.is_some() => self.silence_max() - self.stagger(),
            ReadMode::Quorum => return false,
        };
        self.election
            .heard
            .is_some_and(|at| self.now.since(at) < silence_max)
    }

    /// Returns whether the leader of the present term asked for this campaign.
    fn is_leader_transfer(&self, request: &VoteRequest) -> bool {
        request.transfer && request.term == self.hard_state.term.next()
    }

    /// Returns whether every request for votes is rejected now, whatever the candidate's log. A leader that hands over
    /// has given up its lease, so no promise stands in the way of its successor.
    fn rejects_votes(&self, request: &VoteRequest) -> bool {
        (self.waits_after_restart() || self.has_active_leader())
            && !self.is_leader_transfer(request)
    }

    /// Returns whether a candidate's log is complete enough to lead (the election restriction; Raft paper, section
    /// 5.4.1).
    fn is_up_to_date(&self, request: &VoteRequest) -> bool {
        request.last >= self.terms.last() || self.planted.has(Defect::ShorterLogElected)
    }

    /// Returns whether this member has its vote of this term left, or gave it to this candidate (Raft paper, section
    /// 5.2).
    fn can_vote_for(&self, candidate: MemberId) -> bool {
        self.hard_state.vote.is_none_or(|given| given == candidate)
            || self.planted.has(Defect::VotesTwice)
    }

    /// Asks for pre-votes. This changes no member's term or vote.
    pub(super) fn pre_campaign(&mut self, outputs: &mut Vec<Output>) {
        self.schedule_retry();
        self.election.has_yielded = false;
        self.role = Role::PreCandidate;
        self.set_leader(None, outputs);
        self.reset_votes();
        self.election.granted.insert(self.id);
        for to in self.others() {
            self.send_pre_vote_request(to, outputs);
        }
        self.count_pre_votes(outputs);
    }

    fn send_pre_vote_request(&self, to: MemberId, outputs: &mut Vec<Output>) {
        if self.membership().voters.contains(&to) {
            let request = self.vote_request(true, self.is_suspended());
            self.send(to, Body::VoteRequest(request), outputs);
        }
    }

    fn vote_request(&self, pre: bool, transfer: bool) -> VoteRequest {
        let term = if pre {
            self.hard_state.term.next()
        } else {
            self.hard_state.term
        };
        VoteRequest {
            pre,
            term,
            last: self.terms.last(),
            transfer,
        }
    }

    /// Starts a campaign: next term, vote for itself (Raft paper, section 5.2). The requests leave once that is
    /// durable: after a crash the member must not campaign in the same term with another log.
    fn campaign(&mut self, transfer: bool, outputs: &mut Vec<Output>) {
        self.role = Role::Candidate;
        self.election.was_transfer = transfer;
        self.set_leader(None, outputs);
        self.reset_votes();
        self.enter_term(self.hard_state.term.next(), Some(self.id), outputs);
        self.reset_election_timeout();
        self.election.leaderless.votes = Some(BTreeSet::new());
        let request = self.vote_request(false, transfer);
        for to in self.others() {
            if self.membership().voters.contains(&to) {
                self.send_when_vote_durable(to, Body::VoteRequest(request), outputs);
            }
        }
    }

    fn reset_votes(&mut self) {
        self.election.granted.clear();
        self.election.successor_votes = None;
        self.election.rejected.clear();
    }

    /// Sends a message that promises something by the present term and vote, once these are durable.
    fn send_when_vote_durable(&mut self, to: MemberId, body: Body, outputs: &mut Vec<Output>) {
        if self.vote_is_durable() || self.planted.has(Defect::VoteBeforeSync) {
            self.send(to, body, outputs);
            return;
        }
        self.election
            .held_messages
            .retain(|&(member, _)| member != to);
        self.election.held_messages.push((to, body));
    }

    /// Returns whether the election of the present term waits for this member's disk. The next would take as long.
    fn is_storing_vote(&self) -> bool {
        // Without pre-votes, a candidate that cannot win raises terms too, and must not hold up this member.
        let is_serious = self.pre_vote || self.hard_state.vote.is_some();
        is_serious && self.election.leaderless.terms > 0 && !self.vote_is_durable()
    }

    pub(super) fn vote_is_durable(&self) -> bool {
        let durable = &self.durable_hard_state;
        (durable.term, durable.vote) == (self.hard_state.term, self.hard_state.vote)
    }

    /// Sends the messages that waited for term and vote to be durable. A candidate counts its own vote.
    pub(super) fn release_held_messages(&mut self, outputs: &mut Vec<Output>) {
        if !self.vote_is_durable() {
            return;
        }
        if !self.election.held_messages.is_empty() {
            // The time of an election begins when its messages leave.
            self.reset_election_timeout();
        }
        for (to, body) in std::mem::take(&mut self.election.held_messages) {
            self.send(to, body, outputs);
        }
        self.count_vote(self.id, outputs);
    }

    pub(super) fn on_vote_request(
        &mut self,
        from: MemberId,
        sender_term: Term,
        request: VoteRequest,
        outputs: &mut Vec<Output>,
    ) {
        // The leader has stepped down. Its last heartbeats may have been held up by a gap, and seem recent. But a
        // request to resume may be as late, and its sender may lead again.
        if self.leader == Some(from)
            && request.term > self.hard_state.term
            && !self.is_leader_transfer(&request)
        {
            self.on_leader_disconnected(outputs);
        }
        if request.pre {
            self.on_pre_vote(from, request, outputs);
        } else if request.term == sender_term {
            self.on_vote(from, request, outputs);
        }
    }

    fn on_pre_vote(&mut self, from: MemberId, request: VoteRequest, outputs: &mut Vec<Output>) {
        let mut granted = request.term > self.hard_state.term
            && self.may_vote()
            && !self.is_storing_vote()
            && !self.rejects_votes(&request)
            && self.is_up_to_date(&request);
        if self.role == Role::PreCandidate {
            if self.goes_before(from, &request) {
                granted = false;
                self.send_pre_vote_request(from, outputs);
            } else if granted {
                self.role = Role::Follower;
            }
        }
        self.send_vote_response(from, &request, granted, outputs);
        let awaited = self.election.leaderless.awaited.as_mut();
        let have_all_asked = awaited.is_some_and(|awaited| {
            awaited.remove(&from);
            awaited.is_empty()
        });
        let misses_leader = self.leader.is_some() && !self.has_active_leader() || have_all_asked;
        if granted && !std::mem::replace(&mut self.election.has_yielded, true) {
            // The candidate needs time to store its own vote.
            let later = self.now + self.silence_max() / 2;
            self.election.deadline = self.election.deadline.map(|deadline| deadline.max(later));
        } else if misses_leader
            && request.term > self.hard_state.term
            && !self.is_up_to_date(&request)
        {
            self.campaign_soon();
        }
    }

    /// Returns whether this pre-candidate insists on its own campaign.
    ///
    /// All followers notice the loss of their leader at once. To avoid split votes, the most complete log goes first,
    /// then a suspended leader or a chosen successor, then the highest priority, then the highest id. A member that has
    /// not won a timeout after the first request of a lower rank may be unable to reach a majority, so it gives way to
    /// any candidate with a complete log. The time before that request does not count: after a gap of all links, every
    /// member would give way at once.
    ///
    /// Against a shorter log it then insists only until it has that candidate's pre-vote. Further requests would end each
    /// round of a candidate that may have a majority.
    fn goes_before(&mut self, candidate: MemberId, request: &VoteRequest) -> bool {
        let rank = |last, is_chosen, id| (last, is_chosen, self.priority(id), id);
        if rank(request.last, request.transfer, candidate)
            > rank(self.terms.last(), self.is_suspended(), self.id)
        {
            return false;
        }
        let leaderless = &mut self.election.leaderless;
        let since = *leaderless.insisting_since.get_or_insert(self.now);
        self.now.since(since) < self.silence_max()
            || !self.is_up_to_date(request) && !self.election.granted.contains(&candidate)
            || self.planted.has(Defect::RankRefusedForEver)
    }

    /// Shortens the election timeout, because the first follower to miss the leader lacks entries and may not win. The time is
    /// random: several followers with complete logs would split the vote.
    fn campaign_soon(&mut self) {
        let soon = self.now + self.random_span(self.stagger());
        self.election.deadline = self.election.deadline.map(|deadline| deadline.min(soon));
    }

    fn on_vote(&mut self, from: MemberId, request: VoteRequest, outputs: &mut Vec<Output>) {
        if request.term < self.hard_state.term || self.rejects_votes(&request) {
            self.send_vote_response(from, &request, false, outputs);
            return;
        }
        if request.term > self.hard_state.term {
            self.become_follower(request.term, None, outputs);
        }
        let granted = self.role == Role::Follower
            && self.leader.is_none()
            && self.may_vote()
            && self.can_vote_for(from)
            && self.is_up_to_date(&request);
        if !granted {
            self.send_vote_response(from, &request, false, outputs);
            return;
        }
        self.reset_election_timeout();
        if self.hard_state.vote.is_none() {
            self.hard_state.vote = Some(from);
            outputs.push(Output::PersistHardState(self.hard_state));
        }
        let response = VoteResponse {
            pre: false,
            term: request.term,
            granted: true,
        };
        self.send_when_vote_durable(from, Body::VoteResponse(response), outputs);
    }

    fn send_vote_response(
        &self,
        to: MemberId,
        request: &VoteRequest,
        granted: bool,
        outputs: &mut Vec<Output>,
    ) {
        let response = VoteResponse {
            pre: request.pre,
            term: request.term,
            granted,
        };
        self.send(to, Body::VoteResponse(response), outputs);
    }

    pub(super) fn on_vote_response(
        &mut self,
        from: MemberId,
        sender_term: Term,
        response: VoteResponse,
        outputs: &mut Vec<Output>,
    ) {
        if sender_term > self.hard_state.term {
            self.become_follower(sender_term, None, outputs);
            return;
        }
        // Only voters were asked. Responses of invented ids must not fill memory.
        if !self.membership().voters.contains(&from) {
            return;
        }
        let term = self.hard_state.term;
        match (response.pre, response.granted, self.role) {
            (true, true, Role::PreCandidate) if response.term == term.next() => {
                self.election.granted.insert(from);
                self.count_pre_votes(outputs);
            }
            (true, true, Role::Follower) if response.term == term.next() => {
                self.count_successor_vote(from, outputs);
            }
            (false, true, _) if response.term == term => self.count_vote(from, outputs),
            (false, false, Role::Candidate) if response.term == term => {
                self.election.rejected.insert(from);
                if self.membership().is_majority(&self.election.rejected) {
                    self.role = Role::Follower;
                }
            }
            // A pre-candidate continues: a member that rejects may not have noticed yet that the leader is gone.
            _ => {}
        }
    }

    fn count_pre_votes(&mut self, outputs: &mut Vec<Output>) {
        if self.membership().is_majority(&self.election.granted) && !self.resume(outputs) {
            self.campaign(false, outputs);
        }
    }

    fn count_vote(&mut self, from: MemberId, outputs: &mut Vec<Output>) {
        let Some(votes) = &mut self.election.leaderless.votes else {
            return;
        };
        votes.insert(from);
        if self.memberships.in_force().is_majority(votes) {
            self.become_leader(outputs);
        }
    }

    fn become_leader(&mut self, outputs: &mut Vec<Output>) {
        self.role = Role::Leader;
        self.leading = Leading::new(self.others(), self.terms.last_index(), self.now);
        self.outages.elected = Some(self.now);
        self.set_leader(Some(self.id), outputs);
        outputs.push(Output::BecameLeader {
            term: self.hard_state.term,
        });
    }

    /// Campaigns at the leader's request (dissertation, section 3.10).
    ///
    /// If the two are no majority, this follower asks for pre-votes first: its new term would depose the leader even if it
    /// cannot reach enough voters. A leader that has left the group has nothing to lose.
    pub(super) fn on_timeout_now(&mut self, from: MemberId, outputs: &mut Vec<Output>) {
        if self.role != Role::Follower || self.leader != Some(from) || !self.is_eligible() {
            return;
        }
        let (membership, agreeing) = (self.membership(), BTreeSet::from([self.id, from]));
        if membership.is_majority(&agreeing) || !membership.voters.contains(&from) {
            return self.campaign(true, outputs);
        }
        let request = self.vote_request(true, true);
        for &to in membership.voters.difference(&agreeing) {
            self.send(to, Body::VoteRequest(request), outputs);
        }
        self.election.successor_votes = Some(agreeing);
    }

    fn count_successor_vote(&mut self, from: MemberId, outputs: &mut Vec<Output>) {
        let Some(votes) = &mut self.election.successor_votes else {
            return;
        };
        votes.insert(from);
        if self.memberships.in_force().is_majority(votes) && self.is_eligible() {
            self.campaign(true, outputs);
        }
    }
}
