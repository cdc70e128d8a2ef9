//! Linearizable reads: a majority confirms the leader after the read came in (dissertation, section 6.4).
//!
//! Waiting reads share a round. A round begins after they came in, asks every voter whether it still follows this
//! leader, and ends when a majority confirms it in the same term. Reads that come in meanwhile share the next round.
//!
//! ```text
//! reads     r1 r2         r3 r4 r5
//! rounds    | 1 begins ........ 1 ends | 2 begins ... 2 ends |
//!              answered by 1: r1 r2       answered by 2: r3 r4 r5
//! ```
//!
//! A follower's round is one request to its leader. In a group of three these two are a majority already: the request
//! confirms the leader, which responds at once. In larger groups the leader runs a round for the request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Raft;
use super::membership::ReadMode;
use super::message::{Body, ReadContext, Standing};
use super::quorum::majority_value;
use super::types::{Output, Role, Round};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId};

/// Shortest time for which a follower rejects candidates after a message of its leader, under lease reads. A constant,
/// because a leader knows neither the flags of its followers nor those of their next start.
pub(super) const LEASE_PROMISE: Duration = Duration::from_millis(500);
/// Share of the promise that is not part of a lease. One tenth allows for clocks that differ in speed, and one for the
/// time until a message is handled.
const LEASE_MARGIN_DIVISOR: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Reads {
    rounds_started: u64,
    /// Whether a read waits for the next round.
    wanted: bool,
    in_progress: Option<RoundInProgress>,
    /// Open requests of followers: one each, with the round that answers it.
    follower_requests: BTreeMap<MemberId, (ReadContext, Round)>,
    /// Time at which a follower repeats its request to the leader.
    retry_due: Instant,
}

#[derive(Debug)]
struct RoundInProgress {
    round: Round,
    context: ReadContext,
    /// Read index when the round began, without the notices below.
    index: Index,
    /// Followers with a stalled notice that have not responded, each with the highest index that it may have committed.
    notices: BTreeMap<MemberId, Index>,
    /// Members that have confirmed the leader in this round.
    confirmed: BTreeSet<MemberId>,
}

impl Reads {
    /// Returns the round that answers a read that comes in now.
    fn next(&mut self) -> Round {
        self.wanted = true;
        Round(self.rounds_started + 1)
    }

    pub(super) fn context(&self) -> Option<ReadContext> {
        self.in_progress.as_ref().map(|round| round.context)
    }

    /// Drops the round in progress when the leader changes. A later round, under the next leader, answers its reads.
    pub(super) fn abandon(&mut self) {
        self.wanted |= self.in_progress.take().is_some();
        self.follower_requests.clear();
    }
}

impl Raft {
    /// Returns the round that answers a read, or a request whose response adds no entry. The response may leave when
    /// [`Output::ReadReady`] names this round or a later one. A follower asks its leader.
    pub fn read(&mut self) -> Round {
        self.reads.next()
    }

    /// Begins a round if reads wait for one and none is in progress.
    pub(super) fn start_read_round(&mut self, outputs: &mut Vec<Output>) {
        // The silent members may have left the group, and with them the last one that could respond.
        if self.role == Role::Leader && self.is_confirmed() {
            self.finish_read_round(outputs);
        }
        if !self.reads.wanted || self.reads.in_progress.is_some() {
            return;
        }
        if self.role == Role::Leader {
            // Before that, a leader does not know which entries are committed (section 6.4, step 1).
            if self.has_committed_in_term() {
                self.start_leader_round(outputs);
            }
        } else if let Some(leader) = self.leader {
            let context = self.open_read_round(BTreeSet::new());
            self.send_read_request(leader, context, outputs);
        }
    }

    fn send_read_request(
        &mut self,
        leader: MemberId,
        context: ReadContext,
        outputs: &mut Vec<Output>,
    ) {
        self.reads.retry_due = self.now + self.heartbeat_interval;
        let question = Body::ReadRequest {
            context,
            standing: self.standing(),
        };
        self.send(leader, question, outputs);
    }

    fn open_read_round(&mut self, confirmed: BTreeSet<MemberId>) -> ReadContext {
        let context = self.random_context();
        self.reads.rounds_started += 1;
        self.reads.wanted = false;
        let (index, notices) = if self.doubts_notices() {
            (self.hard_state.commit, self.open_notices())
        } else {
            (self.read_index(), BTreeMap::new())
        };
        self.reads.in_progress = Some(RoundInProgress {
            round: Round(self.reads.rounds_started),
            context,
            index,
            notices,
            confirmed,
        });
        context
    }

    /// Draws a new context for each attempt. The term of the message limits it to this term.
    fn random_context(&mut self) -> ReadContext {
        let high = u128::from(self.prng.next_u64());
        ReadContext(high << 64 | u128::from(self.prng.next_u64()))
    }

    fn start_leader_round(&mut self, outputs: &mut Vec<Output>) {
        self.open_read_round(BTreeSet::from([self.id]));
        let has_lease = self.has_lease() && !self.doubts_notices();
        if has_lease || self.is_confirmed() || self.planted.has(Defect::ReadUnconfirmed) {
            self.finish_read_round(outputs);
        } else {
            self.send_heartbeats(outputs);
        }
    }

    /// Returns whether the lease holds: a majority has promised not to vote for another candidate until later than now.
    fn has_lease(&self) -> bool {
        let committed = self.memberships.committed(self.hard_state.commit);
        let lease = committed.read_mode == ReadMode::Lease
            && self.membership().read_mode == ReadMode::Lease
            && !self.leading.lease_forfeited;
        lease && self.now.since(self.quorum_heartbeat_acked()) < self.lease_duration()
    }

    /// Returns the sending time of the newest heartbeats that a majority has answered.
    fn quorum_heartbeat_acked(&self) -> Instant {
        majority_value(self.each_voter(self.now, |progress| progress.heartbeat_acked))
    }

    fn lease_duration(&self) -> Duration {
        if self.planted.has(Defect::LeaseTooLong) {
            return 4 * self.timeout_ceiling();
        }
        let mut promise = LEASE_PROMISE;
        if self.planted.has(Defect::LeaseByOwnFlag) {
            promise = self.election_timeout;
        }
        promise - promise / LEASE_MARGIN_DIVISOR
    }

    /// Returns whether a majority has responded, and every follower with a stalled notice that is not silent.
    fn is_confirmed(&self) -> bool {
        let is_awaited = |(&id, &index): (&MemberId, &Index)| {
            index > self.hard_state.commit && self.is_recently_active(id)
        };
        self.reads.in_progress.as_ref().is_some_and(|round| {
            self.membership().is_majority(&round.confirmed) && !round.notices.iter().any(is_awaited)
        })
    }

    /// Counts a heartbeat response towards the round in progress. The follower's log agrees up to `verified`.
    pub(super) fn on_read_confirmation(
        &mut self,
        from: MemberId,
        context: ReadContext,
        verified: Index,
        outputs: &mut Vec<Output>,
    ) {
        if !self.confirms_round(from, context) {
            return;
        }
        if let Some(round) = &mut self.reads.in_progress {
            round.confirmed.insert(from);
            if let Some(notice) = round.notices.remove(&from) {
                round.index = round.index.max(notice.min(verified));
            }
        }
        if self.is_confirmed() {
            self.finish_read_round(outputs);
        }
    }

    /// Returns whether a response belongs to the round in progress, and comes from a member that counts.
    fn confirms_round(&self, from: MemberId, context: ReadContext) -> bool {
        let of_this_round = self.reads.context() == Some(context)
            || (self.reads.in_progress.is_some() && self.planted.has(Defect::StaleReadContext));
        of_this_round
            && self
                .leading
                .progress
                .get(&from)
                .is_some_and(|progress| progress.is_counted)
    }

    fn finish_read_round(&mut self, outputs: &mut Vec<Output>) {
        let ended = self
            .reads
            .in_progress
            .take()
            .expect("a round is in progress");
        let round = ended.round;
        let index = ended.notices.into_values().fold(ended.index, Index::max);
        outputs.push(Output::ReadReady { round, index });
        let answered: Vec<_> = self
            .reads
            .follower_requests
            .iter()
            .filter(|(_, (_, asked))| *asked <= round)
            .map(|(&member, &(context, _))| (member, context))
            .collect();
        for (member, context) in answered {
            self.reads.follower_requests.remove(&member);
            self.send_read_response(member, context, index, outputs);
        }
    }

    fn send_read_response(
        &mut self,
        to: MemberId,
        context: ReadContext,
        index: Index,
        outputs: &mut Vec<Output>,
    ) {
        // An index above the commit index would otherwise cost the follower another round trip.
        self.await_commit_at(to, index);
        let last = self.terms.last_index();
        let response = Body::ReadResponse {
            context,
            index,
            last,
        };
        self.send(to, response, outputs);
    }

    /// Answers the request of a follower for its clients' reads, at once or after a round.
    pub(super) fn on_read_request(
        &mut self,
        from: MemberId,
        context: ReadContext,
        standing: Standing,
        outputs: &mut Vec<Output>,
    ) {
        if self.role != Role::Leader || !self.leading.progress.contains_key(&from) {
            return;
        }
        // The follower was still in this term after its reads had come in, and this member still is. If
        // the two are a majority, no later leader can have committed anything before. Reads of other members may have come
        // in later, so they are not covered.
        if standing == Standing::Whole && self.is_quorum_with(from) && !self.doubts_notices() {
            self.reads.follower_requests.remove(&from);
            return self.send_read_response(from, context, self.read_index(), outputs);
        }
        // A repeated request keeps its round. Moved to a later round each time, it might never be answered.
        let known = self.reads.follower_requests.get(&from);
        if known.is_some_and(|&(asked, _)| asked == context) {
            return;
        }
        let round = self.reads.next();
        self.reads.follower_requests.insert(from, (context, round));
    }

    /// Ends a follower's round with the leader's response.
    pub(super) fn on_read_response(
        &mut self,
        from: MemberId,
        context: ReadContext,
        (index, last): (Index, Index),
        outputs: &mut Vec<Output>,
    ) {
        if self.role == Role::Leader
            || self.leader != Some(from)
            || self.reads.context() != Some(context)
            // A read index cannot lie beyond the end of the leader's log.
            || index > last
        {
            return;
        }
        if let Some(ended) = self.reads.in_progress.take() {
            let round = ended.round;
            outputs.push(Output::ReadReady { round, index });
            self.set_leader_end(last);
        }
    }

    /// Repeats an overdue request: it or its response may be lost.
    pub(super) fn retry_read_request(&mut self, outputs: &mut Vec<Output>) {
        if let Some(leader) = self.leader
            && let Some(context) = self.reads.context()
            && self.reads.retry_due <= self.now
        {
            self.send_read_request(leader, context, outputs);
        }
    }
}
