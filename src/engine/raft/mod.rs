//! Consensus: leader, term, membership, and the index up to which the log is committed.
//!
//! Pure: time comes in as an argument, randomness from a seed, and [`Output`]s come out in the order in which the
//! driver must carry them out. Consensus never sees the bytes of an entry and knows no keys. A vote, an acknowledgement
//! and a request for votes promise durability, so they come out only after [`Raft::hard_state_durable`] or
//! [`Raft::log_durable`]. Every output may be sent at once. Runs on the core of its shard.
//!
//! ```text
//! tick, step(message) ----.            .----> Send, PersistHardState, TruncateLog, AppendEntries
//! append, read, transfer -+--> Raft ---+----> Committed, ReadReady, BecameLeader, LeaderChanged
//! *_durable --------------'            '----> NeedsCheckpoint, ResetLog
//!                  flush, once per turn: what queued meanwhile leaves in batches
//! ```
//!
//! Modules: `vote` elections; `timing` their times; `identity` and `peer_incarnations` the data directories of members; `lead` and `progress`
//! the leader's side of the log; `follow` the follower's; `rebuild` damaged logs; `read` confirmed leadership; `change`
//! and `membership` the members; `transfer` handing over; `outage` causes of time-outs, for clients; `durable_notice`
//! commits at a follower; `resume` a leader's return to its term.

mod change;
mod durable_notice;
mod follow;
mod identity;
mod lead;
mod log;
mod membership;
mod message;
mod outage;
mod peer_incarnations;
mod progress;
mod quorum;
mod read;
mod rebuild;
mod resume;
mod timing;
mod transfer;
mod types;
mod vote;

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

pub use identity::Confirmation;
pub use log::LogTerms;
pub use membership::{Change, ChangeError, Membership, ReadMode};
pub use message::{
    Append, AppendResponse, AppendResult, Body, Entries, Heartbeat, HeartbeatResponse, Matched,
    Message, ReadContext, Standing, StateDigest, TermRun, VoteRequest, VoteResponse, Voters,
};
pub use outage::Outage;
pub use peer_incarnations::{PeerIncarnations, PeerIncarnationsVersion};
pub use progress::{Progress, ProgressState, Windows};
pub use quorum::{majority_size, majority_value};
pub use timing::Timeouts;
pub use transfer::{SyncStall, TransferError};
pub use types::{Output, PeerError, Position, Rebuild, Role, Round, StepDown};

use self::follow::Following;
use self::identity::Identity;
use self::lead::Leading;
use self::membership::Memberships;
use self::outage::Outages;
use self::quorum::VOTERS_INLINE;
use self::read::Reads;
use self::rebuild::{Rebuilding, above_floor};
use self::timing::Timing;
use self::vote::{Election, Leaderless};
use crate::base::planted::{Defect, Planted};
use crate::base::prng::Prng;
use crate::base::{HardState, Incarnation, Index, Instant, MemberId, Term};

/// Settings of a consensus core, beside its log.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: MemberId,
    pub incarnation: Incarnation,
    /// Whether a majority has confirmed that no other directory belongs to this member ([`Output::IdentityConfirmed`]).
    /// It does not vote before.
    pub confirmed: bool,
    /// Durably stored incarnations of the other members ([`Output::LearnIncarnation`]).
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// The newest membership at or below the commit index, and every later one of the log.
    pub memberships: Vec<(Index, Membership)>,
    /// Set while a damaged log is being rebuilt. The member neither votes nor acknowledges before [`Output::Rebuilt`].
    pub rebuild: Option<Rebuild>,
    /// Highest term in which the member may have voted before part of its log was lost. It votes only in later terms.
    pub vote_floor: Term,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--heartbeat-interval`.
    pub heartbeat_interval: Duration,
    pub windows: Windows,
    /// `--pre-vote`: ask for pre-votes before a campaign.
    pub pre_vote: bool,
    /// Whether a leader steps down when no majority responds.
    pub check_quorum: bool,
    /// Seed of every random choice. Must differ between members, and between starts of one member.
    pub seed: u64,
}

/// One member's consensus state for one shard.
#[derive(Debug)]
pub struct Raft {
    id: MemberId,
    incarnation: Incarnation,
    /// Configured timeout. [`Raft::silence_max`] returns the one in force.
    election_timeout: Duration,
    timing: Timing,
    /// Interval in force.
    heartbeat_interval: Duration,
    windows: Windows,
    pre_vote: bool,
    check_quorum: bool,
    /// Never [`Role::Learner`]: a learner is a follower that is no voter in the membership in force.
    role: Role,
    hard_state: HardState,
    /// Newest hard state on disk. Messages that promise something rest on this one.
    durable_hard_state: HardState,
    leader: Option<MemberId>,
    terms: LogTerms,
    /// Highest index of the log that is on disk.
    durable: Index,
    memberships: Memberships,
    now: Instant,
    /// Time of the first call.
    started: Option<Instant>,
    /// Set once this member was removed or its directory was rejected. It then sends nothing and ignores all messages.
    silent: bool,
    rebuilding: Option<Rebuilding>,
    digest: Option<StateDigest>,
    election: Election,
    following: Following,
    leading: Leading,
    /// Time until which a leader that handed over waits for its successor to lead.
    successor_deadline: Option<Instant>,
    reads: Reads,
    /// Time of this member's last resumption, in any term.
    resumed_at: Option<Instant>,
    identity: Identity,
    outages: Outages,
    prng: Prng,
    planted: Planted,
}

impl Raft {
    /// Creates a follower that continues from its log, durable up to `durable`.
    ///
    /// # Panics When the recovered commit index lies outside the log, or the log is newer than the member's term.
    /// Recovery checks both, so this is a bug and not damage.
    #[must_use]
    pub fn new(config: Config, hard_state: HardState, terms: LogTerms, durable: Index) -> Raft {
        let recovered = hard_state;
        let mut hard_state = above_floor(hard_state, config.vote_floor, config.id);
        if config.rebuild.is_some() {
            hard_state.vote = hard_state.vote.or(Some(config.id));
        }
        // The entries up to a checkpoint are committed, also when the recovered hard state says less.
        hard_state.commit = hard_state.commit.max(terms.base().index);
        assert!(
            hard_state.commit <= terms.last_index(),
            "commit index {} lies beyond the end of the log {}",
            hard_state.commit,
            terms.last_index(),
        );
        assert!(
            terms.last_term() <= hard_state.term,
            "the log's last term {} is newer than the member's {}",
            terms.last_term(),
            hard_state.term,
        );
        assert!(
            durable <= terms.last_index(),
            "durable index {durable} lies beyond the end of the log {}",
            terms.last_index(),
        );
        let mut memberships = Memberships::new(config.memberships);
        memberships.settle(hard_state.commit);
        let silent = memberships
            .committed(hard_state.commit)
            .removed
            .contains(&config.id);
        Raft {
            id: config.id,
            incarnation: config.incarnation,
            election_timeout: config.election_timeout,
            timing: Timing::new(config.heartbeat_interval, config.election_timeout),
            heartbeat_interval: config.heartbeat_interval,
            windows: config.windows,
            pre_vote: config.pre_vote,
            check_quorum: config.check_quorum,
            role: Role::Follower,
            hard_state,
            durable_hard_state: recovered,
            leader: None,
            durable,
            terms,
            memberships,
            now: Instant(0),
            started: None,
            silent,
            rebuilding: config.rebuild.map(Rebuilding::new),
            digest: None,
            election: Election::default(),
            following: Following::default(),
            leading: Leading::default(),
            successor_deadline: None,
            reads: Reads::default(),
            resumed_at: None,
            identity: Identity::new(config.confirmed, config.incarnations),
            outages: Outages::default(),
            prng: Prng::from_seed(config.seed),
            planted: Planted::NOTHING,
        }
    }

    /// Makes this member behave wrongly on purpose, for tests of the simulator.
    pub fn plant(&mut self, planted: Planted) {
        self.planted = planted;
        self.identity.planted = planted;
    }

    #[must_use]
    pub fn role(&self) -> Role {
        let voter = self.membership().voters.contains(&self.id);
        match self.role {
            Role::Follower if !voter => Role::Learner,
            role => role,
        }
    }

    #[must_use]
    pub fn id(&self) -> MemberId {
        self.id
    }

    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    #[must_use]
    pub fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// Returns the last index of the log, durable or not.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.terms.last_index()
    }

    /// Returns the approximate size of all uncommitted entries.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> u64 {
        self.terms.bytes_after(self.hard_state.commit)
    }

    /// Returns the terms of all entries.
    #[must_use]
    pub fn log(&self) -> &LogTerms {
        &self.terms
    }

    /// Returns term, vote and commit index, which the log stores beside the entries.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the membership in force, committed or not.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.memberships.in_force()
    }

    /// Returns the progress of a follower, while this member leads.
    #[must_use]
    pub fn progress(&self, of: MemberId) -> Option<&Progress> {
        self.leading.progress.get(&of)
    }

    /// Returns whether this member leads and has committed an entry of its own term. Before that, a leader does not
    /// know which entries are committed (dissertation, section 6.4).
    #[must_use]
    pub fn has_committed_in_term(&self) -> bool {
        self.role == Role::Leader
            && (self.terms.term_at(self.hard_state.commit) == Some(self.hard_state.term)
                || self.planted.has(Defect::ReadBeforeOwnTerm))
    }

    /// Sets the digest of the state at a committed index. Heartbeats carry it, and followers compare it with theirs.
    pub fn set_digest(&mut self, digest: StateDigest) {
        self.digest = Some(digest);
    }

    /// Returns the latest time for the next [`Self::tick`]; `None` while there is none.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.role == Role::Leader {
            Some(self.leading.heartbeat_due)
        } else if self.identity.is_confirmed() {
            self.election.deadline
        } else {
            None
        }
    }

    /// Lets time pass: starts elections, sends heartbeats, and steps down without a majority.
    pub fn tick(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        self.observe(now);
        if self.silent {
            return;
        }
        self.tick_identity(outputs);
        self.tick_timing();
        if self.role == Role::Leader {
            self.tick_leader(outputs);
        } else {
            self.retry_read_request(outputs);
            self.tick_election(outputs);
        }
    }

    /// Handles a message. The connection vouches for `from`.
    pub fn step(
        &mut self,
        from: MemberId,
        message: Message,
        now: Instant,
        outputs: &mut Vec<Output>,
    ) {
        self.observe(now);
        if self.silent || !message.is_in_range() || !self.admit(from, &message, outputs) {
            return;
        }
        if self.is_forged(from, &message, outputs) {
            return;
        }
        let Message {
            term,
            incarnation,
            body,
        } = message;
        self.note_heard_while_rebuilding(from, term);
        match body {
            Body::VoteRequest(request) => self.on_vote_request(from, term, request, outputs),
            Body::VoteResponse(response) => self.on_vote_response(from, term, response, outputs),
            Body::IdentityRequest => self.on_identity_question(from, incarnation, outputs),
            Body::IdentityConfirmed {
                incarnation,
                voters,
            } => {
                self.on_identity_confirmed(from, incarnation, voters, outputs);
            }
            Body::IdentityRejected { incarnation } => {
                self.on_identity_refused(from, incarnation, outputs);
            }
            Body::Removed => self.on_removed(outputs),
            body => self.step_in_term(from, term, body, outputs),
        }
        self.check_rebuilt(outputs);
    }

    /// Handles a message that has a meaning only in its own term.
    fn step_in_term(&mut self, from: MemberId, term: Term, body: Body, outputs: &mut Vec<Output>) {
        if term < self.hard_state.term {
            // Tell a deposed leader, which would otherwise go on for ever.
            if matches!(body, Body::Append(_) | Body::Heartbeat(_)) {
                self.send(from, Body::NewerTerm, outputs);
            }
            return;
        }
        if term > self.hard_state.term {
            self.become_follower(term, None, outputs);
        }
        match body {
            Body::Append(append) => self.on_append(from, &append, outputs),
            Body::AppendResponse(response) => self.on_append_response(from, response, outputs),
            Body::Heartbeat(heartbeat) => self.on_heartbeat(from, heartbeat, outputs),
            Body::HeartbeatResponse(response) => {
                self.on_heartbeat_response(from, response, outputs);
            }
            Body::ReadRequest { context, standing } => {
                self.on_read_request(from, context, standing, outputs);
            }
            Body::ReadResponse {
                context,
                index,
                last,
            } => {
                self.on_read_response(from, context, (index, last), outputs);
            }
            Body::DurableNotice(index) => self.on_durable_notice(from, index, outputs),
            Body::TimeoutNow => self.on_timeout_now(from, outputs),
            // The message only carries the later term, which was handled above.
            Body::NewerTerm => {}
            Body::VoteRequest(_)
            | Body::VoteResponse(_)
            | Body::IdentityRequest
            | Body::IdentityConfirmed { .. }
            | Body::IdentityRejected { .. }
            | Body::Removed => unreachable!("has no term"),
        }
    }

    /// Ends a turn: sends the entries appended and the read requests made since the last flush, in batches.
    pub fn flush(&mut self, now: Instant, outputs: &mut Vec<Output>) {
        self.observe(now);
        if self.silent {
            return;
        }
        self.start_read_round(outputs);
        if self.role == Role::Leader {
            self.send_appends(outputs);
            self.finish_transfer_when_ready(outputs);
        }
    }

    /// Notes that the hard state of [`Output::PersistHardState`] is on disk, and sends the votes that waited for it.
    pub fn hard_state_durable(&mut self, durable: HardState, outputs: &mut Vec<Output>) {
        assert!(
            durable.term >= self.durable_hard_state.term,
            "durable term moved back from {} to {}",
            self.durable_hard_state.term,
            durable.term,
        );
        self.durable_hard_state = durable;
        if self.silent {
            return;
        }
        self.release_held_messages(outputs);
        self.check_rebuilt(outputs);
    }

    /// Notes that the log is on disk up to `index`. A leader counts these entries as its own acknowledgement; a
    /// follower acknowledges them.
    pub fn log_durable(&mut self, index: Index, outputs: &mut Vec<Output>) {
        assert!(
            index <= self.terms.last_index(),
            "durable index {index} lies beyond the end of the log {}",
            self.terms.last_index(),
        );
        self.durable = self.durable.max(index);
        if self.silent {
            return;
        }
        if self.role == Role::Leader {
            self.advance_commit(outputs);
        } else {
            self.check_rebuilt(outputs);
            self.acknowledge(outputs);
        }
    }

    /// Notes that the connection to a peer was closed or replaced: messages in flight are lost. A follower that loses
    /// its leader asks for pre-votes at once, and the most complete log wins.
    pub fn peer_disconnected(&mut self, peer: MemberId, now: Instant, outputs: &mut Vec<Output>) {
        self.observe(now);
        if self.silent {
            return;
        }
        let membership = self.memberships.in_force();
        self.outages.note_closed(peer, membership, self.now);
        if self.role == Role::Leader {
            self.on_follower_disconnected(peer);
        } else if self.leader == Some(peer) {
            self.on_leader_disconnected(outputs);
        }
    }

    /// Becomes a follower, in this term or a later one.
    fn become_follower(&mut self, term: Term, leader: Option<MemberId>, outputs: &mut Vec<Output>) {
        assert!(
            term >= self.hard_state.term,
            "term falls from {} to {term}",
            self.hard_state.term
        );
        let (led, had_resumed) = (self.role == Role::Leader, self.has_just_resumed());
        self.role = Role::Follower;
        if term > self.hard_state.term {
            let vote = self.vote_on_term_change();
            self.enter_term(term, vote, outputs);
        }
        if led {
            self.note_transfer_requested();
            self.leading = Leading::default();
            self.reads.abandon();
            outputs.push(Output::SteppedDown(StepDown::HigherTerm));
        }
        self.set_leader(leader, outputs);
        if had_resumed {
            // Voters that follow this member again reject the candidate, and would wait for a timeout.
            self.schedule_retry();
        } else if led || leader.is_some() || self.election.deadline.is_none() {
            // Only a leader's message or a granted vote postpones a campaign (Raft paper, figure 2). A later term alone
            // does not: a candidate that cannot win would hold up the one that can.
            self.reset_election_timeout();
        }
    }

    /// Enters a new term. Promises that were not sent yet, and the comparison with the old leader's log, are void.
    fn enter_term(&mut self, term: Term, vote: Option<MemberId>, outputs: &mut Vec<Output>) {
        assert!(
            term > self.hard_state.term,
            "term {term} after {}",
            self.hard_state.term
        );
        self.hard_state.term = term;
        self.hard_state.vote = vote;
        self.election.held_messages.clear();
        self.election.leaderless.votes = None;
        self.election.leaderless.suspended = None;
        self.election.successor_votes = None;
        self.election.leaderless.insisting_since = None;
        self.election.leaderless.terms = self.election.leaderless.terms.saturating_add(1);
        self.following = Following::default();
        outputs.push(Output::PersistHardState(self.hard_state));
    }

    fn set_leader(&mut self, leader: Option<MemberId>, outputs: &mut Vec<Output>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.timing.leader_changed = self.now;
        if leader.is_some() {
            self.election.leaderless = Leaderless::default();
        }
        self.forget_leader_end();
        self.reads.abandon();
        outputs.push(Output::LeaderChanged(leader));
    }

    /// Raises the commit index to `index`, if that is higher.
    fn commit_to(&mut self, index: Index, outputs: &mut Vec<Output>) {
        let before = self.hard_state.commit;
        if index <= before {
            return;
        }
        assert!(
            index <= self.terms.last_index(),
            "commit index {index} lies beyond the end of the log {}",
            self.terms.last_index(),
        );
        self.hard_state.commit = index;
        outputs.push(Output::Committed(index));
        let changed = self.memberships.index();
        if before < changed && changed <= index {
            self.membership_committed(outputs);
        }
        self.memberships.settle(index);
    }

    fn send(&self, to: MemberId, body: Body, outputs: &mut Vec<Output>) {
        let message = Message {
            term: self.hard_state.term,
            incarnation: self.incarnation,
            body,
        };
        outputs.push(Output::Send { to, message });
    }

    /// Returns the other members whose messages and votes matter.
    fn others(&self) -> SmallVec<MemberId, VOTERS_INLINE> {
        let own = self.id;
        self.membership()
            .members()
            .filter(|&id| id != own)
            .collect()
    }

    fn observe(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.started.is_none() {
            (self.started, self.timing.leader_changed) = (Some(self.now), self.now);
        }
    }
}

#[cfg(test)]
mod tests;
