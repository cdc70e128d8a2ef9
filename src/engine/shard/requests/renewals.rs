//! The lane of lease renewals, from a member's clients to the leader's timers.
//!
//! A renewal travels in the messages of a write, but has its own queues and limits here. It may take effect twice,
//! so a follower repeats it until a leader responds. The leader resets the timers at once. Only the response waits:
//!
//! ```text
//! arrived -> sent                                           at a follower
//! arrived -> reset timers -+-> confirming -> response       at the leader
//!                ^         +-> unsettled: the head is changing
//!                '---------+-> clearing: an entry must clear a checkpoint
//! ```
//!
//! A response needs a majority that has confirmed the leader, and the commit of the entries that it relies on. It shows
//! no key, so it waits for no apply, and only briefly for other entries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use super::needs;
use super::origin::{Origin, Outgoing};
use super::pending::{Awaits, RequestKey};
use crate::base::limits::{
    RENEWAL_LAG_MAX, SHARD_FORWARD_OVERDUE, SHARD_QUEUE_REQUESTS_MAX, SHARD_RENEWED_LEASES_MAX,
    SLICE_STEPS_MAX,
};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, LeaseId, MemberId};
use crate::keyspace::auth::Access;
use crate::keyspace::steps::Steps;
use crate::raft::{Role, Round};
use crate::shard::Shard;
use crate::shard::activity::Kind;
use crate::shard::event::{
    Caller, Header, LeaseRequest, LeaseResponse, MigrationRefusal, PeerMessage, Refusal, Response,
    WriteRequest,
};

/// Steps per request, beside those of its leases.
const REQUEST_STEPS: usize = 2;

/// Pending renewals. Each is in one of the queues.
#[derive(Default)]
pub(crate) struct Renewals {
    arrived: VecDeque<Renewal>,
    /// By the number of the forward, with the time at which it is repeated.
    sent: BTreeMap<u64, (Instant, Renewal)>,
    unsettled: VecDeque<Renewal>,
    clearing: VecDeque<Renewal>,
    /// In the order of their rounds.
    confirming: VecDeque<Confirming>,
    /// Senders and numbers of those that other members have forwarded.
    forwarded: BTreeSet<(MemberId, u64)>,
    /// Leases of all these renewals.
    lease_count: usize,
    /// Newest round that a majority has confirmed, whether or not its index is committed.
    pub(crate) ended: Round,
    /// Rounds and commit index at the last search for responses. A tick resets it.
    searched: Option<(Round, Round, Index)>,
}

struct Renewal {
    key: RequestKey,
    forward: Option<(MemberId, u64)>,
    caller: Caller,
    leases: Vec<LeaseId>,
}

struct Confirming {
    renewal: Renewal,
    result: Result<Vec<(LeaseId, i64)>, Refusal>,
    round: Round,
    /// Index of the last entry that the result depends on.
    relies_on: Index,
    /// Index and revision of the head at the renewal.
    head: (Index, i64),
    /// Time from which the response does not wait for the index of its round.
    lags_from: Instant,
    earlier: Option<BeforeRevocations>,
}

/// Result of a renewal that is ordered before the uncommitted revocations of its leases. Clients renew a lease until its
/// revocation returns, and a response that waits for that would hold up the other leases of the stream.
struct BeforeRevocations {
    renewed: Vec<(LeaseId, i64)>,
    /// Commit indexes at which this result is true.
    commits: Range<Index>,
}

impl Renewals {
    fn len(&self) -> usize {
        self.arrived.len()
            + self.sent.len()
            + self.unsettled.len()
            + self.clearing.len()
            + self.confirming.len()
    }

    /// Requeues all renewals, after a change of the leader or a disconnect.
    pub(crate) fn restart(&mut self) {
        let sent = std::mem::take(&mut self.sent).into_values();
        self.arrived.extend(sent.map(|(_, renewal)| renewal));
        self.arrived
            .extend(self.confirming.drain(..).map(|it| it.renewal));
        self.arrived.append(&mut self.clearing);
        self.arrived.append(&mut self.unsettled);
    }

    pub(super) fn has_sent(&self, number: u64) -> bool {
        self.sent.contains_key(&number)
    }

    pub(super) fn retain(&mut self, is_pending: impl Fn(RequestKey) -> bool) {
        let mut keep = |renewal: &Renewal| {
            let stays = is_pending(renewal.key);
            if !stays {
                self.lease_count -= renewal.leases.len();
                if let Some(forward) = &renewal.forward {
                    self.forwarded.remove(forward);
                }
            }
            stays
        };
        for queue in [&mut self.arrived, &mut self.unsettled, &mut self.clearing] {
            queue.retain(&mut keep);
        }
        self.sent.retain(|_, (_, renewal)| keep(renewal));
        self.confirming.retain(|it| keep(&it.renewal));
    }
}

impl Shard {
    pub(in crate::shard) fn take_renewal(
        &mut self,
        origin: Origin,
        deadline: Instant,
        caller: Caller,
        leases: Vec<LeaseId>,
    ) {
        let renewals = &mut self.requests.renewals;
        let forward = match origin {
            Origin::Member {
                member, request, ..
            } => Some((member, request)),
            Origin::Client(_) => None,
        };
        // A follower repeats a renewal while its response waits here.
        if forward.is_some_and(|forward| renewals.forwarded.contains(&forward)) {
            return;
        }
        if renewals.len() >= SHARD_QUEUE_REQUESTS_MAX
            || renewals.lease_count >= SHARD_RENEWED_LEASES_MAX
        {
            // Only the response lacks room.
            if self.raft.role() == Role::Leader {
                let _reset = self.reset_if_permitted(&caller, &leases, &mut Steps::new(1));
            }
            return self.refuse(origin, Refusal::TooManyRequests);
        }
        renewals.lease_count += leases.len();
        renewals.forwarded.extend(forward);
        let key = self.requests.add(origin, deadline, Awaits::Evaluation);
        self.requests.renewals.arrived.push_back(Renewal {
            key,
            forward,
            caller,
            leases,
        });
    }

    /// Returns whether a leader has renewals that wait only for a slice.
    pub(in crate::shard) fn can_renew(&self) -> bool {
        let renewals = &self.requests.renewals;
        !renewals.arrived.is_empty() && self.raft.role() == Role::Leader
            || !renewals.unsettled.is_empty() && self.settled_head().is_some()
            || !renewals.clearing.is_empty() && self.may_evaluate()
    }

    /// Forwards new renewals. A leader renews for half of the slice.
    #[inline]
    pub(in crate::shard) fn run_renewals(&mut self, steps: &mut Steps) {
        if !(self.requests.renewals.arrived.is_empty()
            && self.requests.renewals.unsettled.is_empty())
        {
            self.run_queued_renewals(steps);
        }
    }

    #[inline(never)]
    fn run_queued_renewals(&mut self, steps: &mut Steps) {
        if self.raft.role() != Role::Leader {
            return self.forward_renewals();
        }
        let head = self.settled_head();
        if head.is_some() {
            let renewals = &mut self.requests.renewals;
            renewals.arrived.append(&mut renewals.unsettled);
        }
        self.activity.begin(Kind::LeaseKeepAlive.into());
        let mut half = steps.half();
        while let Some(first) = self.requests.renewals.arrived.front()
            && self.prepare_check(self.auth_at_head(), &first.caller, &mut half)
            && let Some(renewal) = self.requests.renewals.arrived.pop_front()
        {
            half.take_many(REQUEST_STEPS);
            self.renew(renewal, head, &mut half);
        }
        steps.put_back(half);
    }

    fn reset_if_permitted(
        &mut self,
        caller: &Caller,
        leases: &[LeaseId],
        steps: &mut Steps,
    ) -> Result<Vec<(LeaseId, i64)>, Refusal> {
        self.authorize(self.auth_at_head(), caller, steps, |check| {
            needs::of_leases(Access::Write, leases, check)
        })?;
        if self.state.cluster.migration_at_head().is_copy() {
            return Err(MigrationRefusal::IsCopy.into());
        }
        Ok(self.reset_timers(leases, steps))
    }

    fn renew(&mut self, renewal: Renewal, head: Option<(Index, i64)>, steps: &mut Steps) {
        let result = self.reset_if_permitted(&renewal.caller, &renewal.leases, steps);
        let Some(head) = head else {
            return self.requests.renewals.unsettled.push_back(renewal);
        };
        let relies_on = match &result {
            Ok(renewed) => self.renewals_rely_on(renewed, steps),
            Err(_) => Some(head.0),
        };
        let Some(relies_on) = relies_on else {
            return self.requests.renewals.clearing.push_back(renewal);
        };
        let renewed = result.iter().flatten().filter(|(_, ttl)| *ttl > 0);
        self.counts.leases_renewed += renewed.count() as u64;
        let earlier = result
            .as_ref()
            .ok()
            .and_then(|renewed| self.before_revocations(renewed));
        let mut round = self.raft.read();
        if self.settings.planted.has(Defect::RenewalUnconfirmed) {
            round = Round::default();
            self.requests.renewals.searched = None;
        }
        self.requests.renewals.confirming.push_back(Confirming {
            renewal,
            result,
            round,
            relies_on,
            head,
            lags_from: self.requests.pending.now + RENEWAL_LAG_MAX,
            earlier,
        });
    }

    fn before_revocations(&mut self, renewed: &[(LeaseId, i64)]) -> Option<BeforeRevocations> {
        renewed.iter().find(|(_, ttl)| *ttl == 0)?;
        // The same search has just been charged to the slice, which may have no steps left.
        let steps = &mut Steps::new(SLICE_STEPS_MAX);
        let (mut renewed, mut commits) = (renewed.to_vec(), Index(0)..self.raft.last_index());
        for (id, ttl) in &mut renewed {
            let relies_on = if *ttl == 0
                && let Some((seconds, exists)) = self.renew_revoked(*id, steps)
            {
                (*ttl, commits.end) = (seconds, commits.end.min(exists.end));
                exists.start
            } else {
                self.renewals_rely_on(&[(*id, *ttl)], steps)?
            };
            commits.start = commits.start.max(relies_on);
        }
        Some(BeforeRevocations { renewed, commits })
    }

    /// Logs the entry that the next renewal needs. Returns false if no renewal needs an entry.
    pub(in crate::shard) fn clear_for_renewal(&mut self, steps: &mut Steps) -> bool {
        let Some(renewal) = self.requests.renewals.clearing.pop_front() else {
            return false;
        };
        match self.clear_checkpoints(&renewal.leases, steps) {
            Ok(()) => self.requests.renewals.unsettled.push_back(renewal),
            Err(refusal) => self.finish_renewal(renewal, Header::default(), Err(refusal)),
        }
        true
    }

    /// Sends the confirmed responses.
    pub(in crate::shard) fn release_renewals(&mut self) {
        let renewals = &mut self.requests.renewals;
        let state @ (ended, confirmed, commit) = (
            renewals.ended,
            self.requests.reads.confirmed(),
            self.raft.commit(),
        );
        if renewals.confirming.is_empty() || renewals.searched.replace(state) == Some(state) {
            return;
        }
        let (now, term, mut kept) = (self.requests.pending.now, self.raft.term(), Vec::new());
        while let Some(mut it) = self
            .requests
            .renewals
            .confirming
            .pop_front_if(|it| it.round <= ended)
        {
            let revision = if it.head.0 <= commit {
                it.head.1
            } else if it.relies_on <= commit
                && (it.round <= confirmed
                    || it.lags_from <= now
                        && !self.settings.planted.has(Defect::RenewalAwaitsOtherEntries))
            {
                self.state.keyspace.committed_revision()
            } else if it.round <= confirmed
                && let Some(earlier) = it.earlier.take_if(|it| it.commits.contains(&commit))
            {
                // As for a read, the confirmed round shows that no follower had completed a revocation.
                it.result = Ok(earlier.renewed);
                self.state.keyspace.committed_revision()
            } else {
                kept.push(it);
                continue;
            };
            let result = it.result.map(LeaseResponse::KeptAlive).map(Response::Lease);
            self.finish_renewal(it.renewal, Header { revision, term }, result);
        }
        for it in kept.into_iter().rev() {
            self.requests.renewals.confirming.push_front(it);
        }
    }

    fn finish_renewal(
        &mut self,
        renewal: Renewal,
        header: Header,
        result: Result<Response, Refusal>,
    ) {
        self.requests.renewals.lease_count -= renewal.leases.len();
        if let Some(forward) = &renewal.forward {
            self.requests.renewals.forwarded.remove(forward);
        }
        if let Some(request) = self.requests.pending.remove(renewal.key) {
            self.requests.outgoing.push(Outgoing {
                to: request.origin,
                begun: request.begun,
                // A follower does not wait for its log either.
                index: Index(0),
                header,
                result,
            });
        }
    }

    fn forward_renewals(&mut self) {
        let Some(leader) = self.connected_leader() else {
            return;
        };
        let first_write = self
            .requests
            .writes
            .first()
            .filter(|_| self.settings.planted.has(Defect::RenewalBehindForwards));
        let held_from = first_write.map_or(RequestKey::NOBODY, |write| write.key);
        while let Some(renewal) = self
            .requests
            .renewals
            .arrived
            .pop_front_if(|it| it.key < held_from)
        {
            if renewal.forward.is_some() {
                self.finish_renewal(renewal, Header::default(), Err(Refusal::LeaderChanged));
                continue;
            }
            let number = self.requests.forwards.take_number();
            let overdue = self.requests.pending.now + SHARD_FORWARD_OVERDUE;
            self.send_renewal(leader, number, overdue, renewal);
        }
    }

    fn send_renewal(&mut self, leader: MemberId, number: u64, overdue: Instant, renewal: Renewal) {
        let pending = &self.requests.pending;
        let request = pending
            .get(renewal.key)
            .expect("a renewal in the lane is pending");
        let message = PeerMessage::Forward {
            request: number,
            patience: request.deadline.since(pending.now),
            term: None,
            user: renewal.caller.user().cloned(),
            body: WriteRequest::Lease(LeaseRequest::KeepAlive(renewal.leases.clone())),
        };
        self.group.messages.push((leader, message));
        self.requests
            .renewals
            .sent
            .insert(number, (overdue, renewal));
    }

    /// Repeats overdue renewals under their numbers, so that a late response counts too.
    pub(in crate::shard) fn tick_renewals(&mut self, now: Instant) {
        self.requests.renewals.searched = None;
        let Some(leader) = self.connected_leader() else {
            return;
        };
        let overdue = self
            .requests
            .renewals
            .sent
            .extract_if(.., |_, (overdue, _)| *overdue <= now);
        for (number, (_, renewal)) in Vec::from_iter(overdue) {
            // Copies add to the load of a leader that is only slow.
            self.send_renewal(leader, number, now + 2 * SHARD_FORWARD_OVERDUE, renewal);
        }
    }

    /// Takes the leader's response. After a transient error, the renewal waits to be repeated.
    pub(super) fn take_renewed(
        &mut self,
        from: MemberId,
        number: u64,
        header: Header,
        result: Result<Response, Refusal>,
    ) {
        let is_transient = matches!(&result, Err(refusal) if refusal.is_without_effect() || *refusal == Refusal::TimedOut);
        if !is_transient
            && self.raft.leader() == Some(from)
            && let Some((_, renewal)) = self.requests.renewals.sent.remove(&number)
        {
            self.finish_renewal(renewal, header, result);
        }
    }
}
