//! Writes that reach a follower: sent to the leader, and answered when this member has committed their entry, so that a
//! client reads its own write here.
//!
//! A leader that dies leaves no write hanging. The entry of a forward names the member that sent it, and only a leader of
//! the term in which it was sent may write that entry:
//!
//! ```text
//! forward of term 5 -> its entry is in the log here -> folded, its response collected -> committed: answered
//!        |                                         ^                               |
//!        |                                         '------ cut off again ----------'
//!        '-> the first entry of a later term is committed here, and no entry of the forward came before it:
//!            it never will, and the write is sent to the next leader
//! ```
//!
//! The exception is a large write that the leader had begun to evaluate: it may have caused the failure, so its client
//! gets an error (`announcement.rs`).
//!
//! A checkpoint may take this member past the place where the entry would be. Then the outcome is unknown, and the client is
//! told so as soon as no entry can follow. A forward without a term, of a change of the members for example, may have taken
//! effect when its leader dies. It is never sent again, and its client is told so at the deadline.
//!
//! A forward or its response may also be lost within a term ([`overdue`]). This member builds large responses
//! itself: from the entry, or by repeating the transaction ([`local`]).
//!
//! If a leader refuses a forward without an effect, because it leads no longer or is full, the write takes its turn among
//! the writes that wait, for the next leader or for another try. A leader sends no forward on.
//!
//! A full leader is not sent everything again and again. Each refusal halves the number of requests that may be in flight
//! to it, down to one, which probes for room. Each response adds one, and each tick without a refusal doubles them: a
//! response that is late or lost holds up nothing else.

mod differences;
mod local;
pub(crate) mod overdue;

use std::collections::BTreeMap;

use self::local::LocalResponses;
use super::origin::{Origin, Outgoing};
use super::pending::RequestKey;
use super::size::{answer_bytes, request_cost_bytes};
use super::writes::QueuedWrite;
use crate::base::limits::{
    SHARD_FORWARD_OVERDUE, SHARD_FORWARDED_ANSWERS_BYTES_MAX, SHARD_FORWARDED_BYTES_MAX,
    SHARD_FORWARDED_LINGER, SHARD_FORWARDED_REQUESTS_MAX, SLICE_STEPS_MAX,
};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId, Term};
use crate::keyspace::auth::Principal;
use crate::keyspace::steps::Steps;
use crate::raft::{Position, Role};
use crate::shard::Shard;
use crate::shard::event::{
    Caller, ForwardRange, Header, PeerMessage, Refusal, Response, WriteRequest,
};
use crate::shard::state::applier::OwnWrite;
use crate::shard::state::entry::ForwardId;
use crate::shard::state::plan::is_of_keys;

/// Requests without a response that this member remembers, those sent to earlier leaders included.
const REMEMBERED_REQUESTS_MAX: usize = 4 * SHARD_FORWARDED_REQUESTS_MAX;
/// Bytes of those requests, beside one of any size.
const REMEMBERED_BYTES_MAX: u64 = 4 * SHARD_FORWARDED_BYTES_MAX;

/// Writes that this member has forwarded.
#[derive(Debug)]
pub(crate) struct Forwards {
    /// Number of the first forward of this process.
    first: u64,
    /// Number of the next forward; never used again in this process.
    next: u64,
    /// Forwards without a response, by number.
    sent: BTreeMap<u64, Box<Sent>>,
    /// Load of all of them.
    remembered: Load,
    /// Load in flight to each member: bounded below what the connection holds, so that nothing is lost for its size.
    in_flight: BTreeMap<MemberId, Load>,
    pub(super) in_flight_bytes_max: u64,
    /// The leader has refused a forward. Until the next tick, or another leader, it gets none.
    leader_refuses: bool,
    /// Requests that may be in flight to the leader, as far as it had room of late; at least one.
    requests_max: usize,
    /// The connection to the leader is closed. Until the leader is heard, or there is another one, it gets no forward.
    leader_lost: bool,
    /// Responses of the leader, by the index that must be committed here first.
    answered: BTreeMap<(Index, u64), Answered>,
    /// Memory of those responses, about.
    answered_bytes: u64,
    pub(crate) local: LocalResponses,
    /// Newest term with a committed entry here: the fate of every forward of an earlier term is decided.
    decided_term: Term,
    /// Oldest response to a query for overdue forwards whose index is not committed here.
    closed: Option<(ForwardRange, Index)>,
}

#[derive(Debug)]
struct Sent {
    /// Only member that may answer.
    to: MemberId,
    /// None once the request has left the table. The forward may still be in flight.
    write: Option<QueuedWrite>,
    deadline: Instant,
    /// Time from which it may be lost.
    overdue: Instant,
    size_bytes: u64,
    /// Whether it may still be on its way to that member.
    is_in_flight: bool,
    /// Only term in which it may get an entry. None if its entry would not name it.
    term: Option<Term>,
    /// Index of its entry in the log here.
    entry: Option<Index>,
    /// Whether its entry may be among those that a checkpoint took this member past.
    may_be_skipped: bool,
    /// Whether the leader has announced its evaluation, and no entry has arrived since.
    is_in_evaluation: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    requests: usize,
    bytes: u64,
}

impl Load {
    fn add(&mut self, bytes: u64) {
        self.requests += 1;
        self.bytes += bytes;
    }

    fn remove(&mut self, bytes: u64) {
        self.requests -= 1;
        self.bytes -= bytes;
    }
}

/// Response of the leader to a pending request.
#[derive(Debug)]
struct Answered {
    key: RequestKey,
    header: Header,
    result: Result<Response, Refusal>,
    size_bytes: u64,
}

impl Answered {
    /// Consumes the write, so that it cannot return to a queue after its response.
    fn new(write: QueuedWrite, header: Header, result: Result<Response, Refusal>) -> Answered {
        Answered {
            key: write.key,
            header,
            result,
            size_bytes: 0,
        }
    }
}

impl Forwards {
    pub(crate) fn has_answered(&self) -> bool {
        !self.answered.is_empty()
    }

    /// Numbers forwards as no earlier process of this member has, if `seed` is another one at each start.
    pub(crate) fn new(seed: u64) -> Forwards {
        Forwards {
            first: seed << 32,
            next: seed << 32,
            sent: BTreeMap::new(),
            remembered: Load::default(),
            in_flight: BTreeMap::new(),
            in_flight_bytes_max: SHARD_FORWARDED_BYTES_MAX,
            leader_refuses: false,
            requests_max: SHARD_FORWARDED_REQUESTS_MAX,
            leader_lost: false,
            answered: BTreeMap::new(),
            answered_bytes: 0,
            local: LocalResponses::default(),
            decided_term: Term(0),
            closed: None,
        }
    }

    /// Whether a request of `bytes` bytes may be sent `to` this leader now. Requests in flight to it count, and those lost
    /// with other leaders only towards a limit of their own. So do the responses that wait until this member has come as
    /// far: where its commits lag, their memory would grow as long as the leader answers. The limits on bytes are soft: a
    /// single request is always sent.
    fn may_send(&self, to: MemberId, bytes: u64) -> bool {
        let load = self.in_flight.get(&to).copied().unwrap_or_default();
        let fits = |load: Load, bytes_max| load.requests == 0 || load.bytes + bytes <= bytes_max;
        let is_there = !(self.leader_refuses || self.leader_lost);
        is_there
            && fits(load, self.in_flight_bytes_max)
            && fits(self.remembered, REMEMBERED_BYTES_MAX)
            && self.remembered.requests < REMEMBERED_REQUESTS_MAX
            && load.requests < self.requests_max
            && load.requests + self.answered.len() + self.local.len() < SHARD_FORWARDED_REQUESTS_MAX
            && self.answered_bytes < SHARD_FORWARDED_ANSWERS_BYTES_MAX / 2
    }

    pub(super) fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Notes a write that is being sent, and returns the number of the forward.
    fn add(
        &mut self,
        to: MemberId,
        write: QueuedWrite,
        (now, deadline): (Instant, Instant),
        term: Option<Term>,
    ) -> u64 {
        let number = self.take_number();
        let size_bytes = request_cost_bytes(&write.request);
        self.remembered.add(size_bytes);
        self.in_flight.entry(to).or_default().add(size_bytes);
        let sent = Sent {
            to,
            write: Some(write),
            deadline,
            overdue: now + SHARD_FORWARD_OVERDUE,
            size_bytes,
            is_in_flight: true,
            term,
            entry: None,
            may_be_skipped: false,
            is_in_evaluation: false,
        };
        self.sent.insert(number, Box::new(sent));
        number
    }

    fn remove(&mut self, number: u64) -> Option<Sent> {
        let mut sent = self.sent.remove(&number)?;
        arrived(&mut self.in_flight, &mut sent);
        self.remembered.remove(sent.size_bytes);
        Some(*sent)
    }

    /// Takes out the forward that `from` answers. None if `from` was not asked, or the client waits no longer.
    fn take(&mut self, number: u64, from: MemberId) -> Option<QueuedWrite> {
        self.sent.get(&number).filter(|sent| sent.to == from)?;
        self.remove(number)?.write
    }

    /// Takes out the forward that `from` answers without saying its outcome. A forward with a term stays: its entry
    /// tells the outcome, or it becomes [`overdue`].
    fn lost_response(&mut self, number: u64, from: MemberId) -> Option<QueuedWrite> {
        let sent = self.sent.get_mut(&number).filter(|sent| sent.to == from)?;
        if sent.term.is_none() {
            return self.take(number, from);
        }
        arrived(&mut self.in_flight, sent);
        None
    }

    /// Notes that the entry at `index` is that of a forward. Returns the write, if a client waits for its response.
    pub(crate) fn logged(&mut self, id: ForwardId, index: Index) -> Option<OwnWrite> {
        let sent = self.sent.get_mut(&id.number)?;
        if sent.term != Some(id.term) || sent.entry.is_some() {
            return None;
        }
        sent.entry = Some(index);
        sent.is_in_evaluation = false;
        arrived(&mut self.in_flight, sent);
        self.requests_max = SHARD_FORWARDED_REQUESTS_MAX.min(self.requests_max + 1);
        let write = sent.write.as_ref()?;
        Some(OwnWrite {
            number: id.number,
            request: write.request.clone(),
        })
    }

    /// Forgets a forward whose entry is committed and applied here.
    pub(crate) fn done(&mut self, number: u64) {
        self.remove(number);
    }

    /// Write of a forward, if a client waits for its response.
    pub(crate) fn write(&self, number: u64) -> Option<&QueuedWrite> {
        self.sent.get(&number)?.write.as_ref()
    }

    /// Forgets the entries after `after`, where the log ends now.
    pub(crate) fn truncate(&mut self, after: Index) {
        for sent in self.sent.values_mut() {
            sent.entry.take_if(|index| *index > after);
        }
    }

    /// Notes that the log begins anew after `base`, which it did not hold. Returns the requests with an unknown
    /// outcome: their entries were here and may be in the checkpoint.
    pub(crate) fn begin_anew(&mut self, base: Position) -> Vec<RequestKey> {
        let mut unknown = Vec::new();
        for (&number, sent) in &mut self.sent {
            let entry = sent.entry.take();
            // Terms only grow along a log, so no entry of a later term is in the checkpoint. One that was here behind the
            // base is in no log that holds the base.
            if sent.term.is_none_or(|term| term > base.term)
                || entry.is_some_and(|index| index > base.index)
            {
                continue;
            }
            sent.may_be_skipped = true;
            if entry.is_some() {
                unknown.push(number);
            }
        }
        let sent = unknown.into_iter().filter_map(|number| self.remove(number));
        sent.filter_map(|sent| Some(sent.write?.key)).collect()
    }

    /// Takes out the forwards without an entry here that `is_over` selects by term and number.
    fn take_without_entry(&mut self, is_over: impl Fn(Term, u64) -> bool) -> Vec<Sent> {
        let sent = self.sent.iter().filter(|&(&number, sent)| {
            sent.entry.is_none() && sent.term.is_some_and(|term| is_over(term, number))
        });
        let numbers: Vec<u64> = sent.map(|(&number, _)| number).collect();
        let removed = numbers.into_iter().filter_map(|number| self.remove(number));
        removed.collect()
    }

    /// Notes that nothing is in flight to a member, whose connection was closed. It may still answer what has arrived.
    pub(crate) fn peer_disconnected(&mut self, peer: MemberId) {
        for sent in self.sent.values_mut().filter(|sent| sent.to == peer) {
            arrived(&mut self.in_flight, sent);
            sent.overdue = Instant(0);
        }
    }

    /// Notes that there is another leader, or none.
    pub(crate) fn leader_changed(&mut self) {
        self.leader_refuses = false;
        self.requests_max = SHARD_FORWARDED_REQUESTS_MAX;
        self.leader_lost = false;
        // If the same leader returns, no new term decides the forwards that were lost meanwhile.
        for sent in self.sent.values_mut() {
            sent.overdue = Instant(0);
        }
    }

    /// Notes that the leader has refused a write without an effect.
    fn leader_refused(&mut self, refusal: Refusal) {
        self.leader_refuses = true;
        if refusal == Refusal::TooManyRequests {
            self.requests_max = (self.requests_max / 2).max(1);
        }
    }

    /// Notes that the leader has accepted a write and answered it.
    fn leader_answered(&mut self) {
        self.requests_max = SHARD_FORWARDED_REQUESTS_MAX.min(self.requests_max + 1);
    }

    /// Notes that the connection to the leader was closed. Under leases it stays the leader until its time is over.
    pub(crate) fn leader_lost(&mut self) {
        self.leader_lost = true;
    }

    /// Notes that the connection to the leader works.
    pub(crate) fn leader_heard(&mut self) {
        self.leader_lost = false;
    }

    pub(crate) fn tick(&mut self) {
        if !std::mem::take(&mut self.leader_refuses) {
            self.requests_max = SHARD_FORWARDED_REQUESTS_MAX.min(2 * self.requests_max);
        }
    }

    /// Keeps a response until `index` is committed here. The limit on bytes is soft: a single response is always kept. One
    /// without room becomes an error that says nothing false, because the write may have taken effect.
    fn keep(&mut self, number: u64, index: Index, mut answered: Answered) {
        answered.size_bytes = answer_bytes(&answered.result);
        let held = self.answered_bytes;
        if held > 0 && held + answered.size_bytes > SHARD_FORWARDED_ANSWERS_BYTES_MAX {
            answered.result = Err(Refusal::TimedOut);
            answered.size_bytes = 0;
        }
        self.answered_bytes += answered.size_bytes;
        self.answered.insert((index, number), answered);
    }

    /// Takes out the next response with an index at or below `committed`.
    fn pop_settled(&mut self, committed: Index) -> Option<(Index, Answered)> {
        let first = self.answered.first_entry();
        let ((index, _), answered) = first.filter(|it| it.key().0 <= committed)?.remove_entry();
        self.answered_bytes -= answered.size_bytes;
        Some((index, answered))
    }

    /// Forgets the requests that have left the table. A forward counts as in flight for a while longer: it may still
    /// wait for a slow connection.
    pub(crate) fn retain(&mut self, now: Instant, keep: impl Fn(RequestKey) -> bool) {
        let Forwards {
            sent,
            remembered,
            in_flight,
            ..
        } = self;
        sent.retain(|_, sent| {
            sent.write.take_if(|write| !keep(write.key));
            let lingers = sent.is_in_flight && sent.deadline + SHARD_FORWARDED_LINGER > now;
            let stays = sent.write.is_some() || lingers;
            if !stays {
                arrived(in_flight, sent);
                remembered.remove(sent.size_bytes);
            }
            stays
        });
        self.local.retain(&keep);
        let held = &mut self.answered_bytes;
        self.answered.retain(|_, answered| {
            let keep = keep(answered.key);
            if !keep {
                *held -= answered.size_bytes;
            }
            keep
        });
    }
}

/// Notes that a forward is in flight no longer.
fn arrived(in_flight: &mut BTreeMap<MemberId, Load>, sent: &mut Sent) {
    if std::mem::take(&mut sent.is_in_flight)
        && let Some(load) = in_flight.get_mut(&sent.to)
    {
        load.remove(sent.size_bytes);
    }
}

impl Shard {
    /// Returns the leader, unless the connection to it is closed.
    pub(super) fn connected_leader(&self) -> Option<MemberId> {
        self.raft
            .leader()
            .filter(|_| !self.requests.forwards.leader_lost)
    }

    /// Returns whether the leader has room for the first write of the queue.
    pub(in crate::shard) fn can_forward(&self) -> bool {
        self.requests.writes.first().is_some_and(|first| {
            let leader = self.raft.leader().filter(|id| *id != self.raft.id());
            let forwards = &self.requests.forwards;
            leader.is_some_and(|to| forwards.may_send(to, request_cost_bytes(&first.request)))
        })
    }

    /// Sends the writes that wait for evaluation to the leader, as far as there is room. Their differences have a slice of
    /// their own, because the applies of a follower that lags would leave them none.
    pub(in crate::shard) fn forward_writes(&mut self, now: Instant) {
        let Some(leader) = self.raft.leader() else {
            return;
        };
        if leader == self.raft.id() {
            return;
        }
        // The members that forwarded these believed that this member leads.
        self.refuse_forwarded();
        let steps = &mut Steps::new(SLICE_STEPS_MAX);
        while !steps.spent() && self.can_forward() {
            let write = self.requests.next_write().expect("just seen");
            let deadline = self
                .requests
                .pending
                .get(write.key)
                .expect("it is pending")
                .deadline;
            let mut body = write.request.clone();
            self.shrink_forward(&mut body, &write.caller, steps);
            let user = write.caller.user().cloned();
            let term = is_of_keys(&body).then(|| self.raft.term());
            let forwards = &mut self.requests.forwards;
            let message = PeerMessage::Forward {
                request: forwards.add(leader, write, (now, deadline), term),
                patience: deadline.since(now),
                term,
                user,
                body,
            };
            if self.settings.planted.has(Defect::ForwardedTwice) {
                self.group.messages.push((leader, message.clone()));
            }
            self.group.messages.push((leader, message));
        }
    }

    /// Refuses the writes in the queue that other members forwarded. None was evaluated, and each may be meant for one
    /// term only.
    pub(in crate::shard) fn refuse_forwarded(&mut self) {
        for key in self.requests.writes.remove_forwarded() {
            self.finish(key, Err(Refusal::LeaderChanged));
        }
    }

    /// Takes a request of another member's client.
    pub(in crate::shard) fn take_forward(
        &mut self,
        origin: Origin,
        deadline: Instant,
        user: Option<Principal>,
        body: WriteRequest,
    ) {
        if let Some(id) = origin.forward_id()
            && (self.raft.role() != Role::Leader
                || self.raft.term() != id.term
                || self.requests.closed.contains(id))
        {
            return self.refuse(origin, Refusal::LeaderChanged);
        }
        let caller = user.map_or(Caller::Admitted, Caller::User);
        self.take(origin, deadline, caller, body.into());
    }

    /// Decides the forwards of earlier terms, when the first entry of a term is committed here: one that has no entry will
    /// never have any, and its write goes to the next leader.
    pub(in crate::shard) fn decide_forwards(&mut self, committed: Index) {
        let term = self.raft.log().term_at(committed);
        let forwards = &mut self.requests.forwards;
        let Some(term) = term.filter(|term| *term > forwards.decided_term) else {
            return;
        };
        forwards.decided_term = term;
        for sent in forwards.take_without_entry(|sent, _| sent < term) {
            match sent.write {
                Some(write) if sent.is_in_evaluation && !sent.may_be_skipped => {
                    self.finish(write.key, Err(Refusal::LeaderFailedInEvaluation));
                }
                _ => self.retry_forward(sent),
            }
        }
    }

    /// Queues a write again that has no entry here and will get none, unless a checkpoint may hide its entry.
    fn retry_forward(&mut self, sent: Sent) {
        match sent.write {
            Some(write) if sent.may_be_skipped => {
                self.finish(write.key, Err(Refusal::TimedOut));
            }
            Some(write) => self.requests.put_back(write),
            None => {}
        }
    }

    /// Notes that there is another leader, or none.
    pub(in crate::shard) fn leader_changed(&mut self) {
        self.requests.forwards.leader_changed();
        self.requests.renewals.restart();
        if self.settings.planted.has(Defect::ForwardedAgainTooSoon) {
            let sent = self.requests.forwards.take_without_entry(|_, _| true);
            for write in sent.into_iter().filter_map(|sent| sent.write) {
                self.requests.put_back(write);
            }
        }
    }

    /// Takes the leader's response to a forward.
    pub(in crate::shard) fn take_forwarded(
        &mut self,
        from: MemberId,
        number: u64,
        index: Index,
        header: Header,
        result: Result<Response, Refusal>,
    ) {
        if self.requests.renewals.has_sent(number) {
            return self.take_renewed(from, number, header, result);
        }
        let forwards = &mut self.requests.forwards;
        let write = match &result {
            Err(Refusal::LeaderFailedInEvaluation) => {
                if let Some(sent) = forwards.sent.get_mut(&number) {
                    sent.is_in_evaluation |= sent.to == from && sent.entry.is_none();
                }
                return;
            }
            Err(Refusal::TimedOut) if self.settings.planted.has(Defect::LostResponseOwnedTwice) => {
                let copy = |write: &QueuedWrite| QueuedWrite {
                    caller: write.caller.clone(),
                    request: write.request.clone(),
                    ..*write
                };
                forwards
                    .lost_response(number, from)
                    .or_else(|| forwards.write(number).map(copy))
            }
            Err(Refusal::TimedOut) => forwards.lost_response(number, from),
            _ => forwards.take(number, from),
        };
        let Some(write) = write else {
            return;
        };
        let leads = self.raft.leader() == Some(from);
        match result {
            // Few changes of the membership wait at a time, and one that came back would stand before other writes. So
            // the client hears that the leader has no room.
            Err(Refusal::TooManyRequests)
                if matches!(write.request, WriteRequest::Membership(_)) => {}
            Err(refusal) if refusal.is_without_effect() => {
                if leads {
                    // The leader refuses the other forwards in flight as well.
                    self.requests.forwards.leader_refused(refusal);
                }
                return self.requests.put_back(write);
            }
            _ if leads => self.requests.forwards.leader_answered(),
            _ => {}
        }
        if matches!(result, Err(Refusal::RespondLocally)) {
            let local = &mut self.requests.forwards.local;
            return local.insert((index, number), write, header.revision);
        }
        let answered = Answered::new(write, header, result);
        self.requests.forwards.keep(number, index, answered);
    }

    /// Sends the responses of the leader whose index is committed here.
    pub(in crate::shard) fn release_forwards(&mut self) {
        let committed = self.state.keyspace.committed_index();
        while let Some((index, answered)) = self.requests.forwards.pop_settled(committed) {
            if let Some(request) = self.requests.pending.remove(answered.key) {
                self.requests.outgoing.push(Outgoing {
                    to: request.origin,
                    begun: request.begun,
                    index,
                    header: answered.header,
                    result: answered.result,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::pending::{Awaits, Pending, PendingRequest};
    use super::*;
    use crate::base::limits::MIB;
    use crate::keyspace::request::{KeyValue, PutRequest, RangeResponse, ResponseOp, TxnResponse};

    const LEADER: MemberId = MemberId(1);
    const ORIGIN: Origin = Origin::Member {
        member: LEADER,
        request: 1,
        term: None,
    };

    fn key(pending: &mut Pending) -> RequestKey {
        pending.insert(PendingRequest {
            begun: Default::default(),
            origin: ORIGIN,
            deadline: Instant(10),
            awaits: Awaits::Outcome,
        })
    }

    /// A response that shows this value.
    fn answered(key: RequestKey, value: &Bytes) -> Answered {
        let kv = KeyValue {
            value: value.clone().into(),
            ..KeyValue::default()
        };
        let response = RangeResponse {
            kvs: vec![kv],
            ..RangeResponse::default()
        };
        let txn = TxnResponse {
            succeeded: true,
            responses: vec![ResponseOp::Range {
                revision: 1,
                response,
            }],
        };
        Answered {
            key,
            header: Header::default(),
            result: Ok(Response::Txn(txn)),
            size_bytes: 0,
        }
    }

    /// Goal: the load in flight to a leader is bounded in bytes, a single request of any size apart, and another leader has
    /// room of its own. Room is made by a response and by the end of the connection, and not because a client waits no
    /// longer: its request may still wait to be sent, for a while.
    #[test]
    fn load_in_flight_is_bounded() {
        let other = MemberId(2);
        let put = PutRequest {
            value: vec![0; SHARD_FORWARDED_BYTES_MAX as usize / 4 - 1_000].into(),
            ..PutRequest::default()
        };
        let deadline = Instant(10);
        let request = WriteRequest::Put(put);
        let size = request_cost_bytes(&request);
        let write = || QueuedWrite {
            key: key(&mut Pending::default()),
            caller: Caller::Anonymous,
            request: request.clone(),
            forward: None,
            member_bytes: 0,
        };
        let fill = |forwards: &mut Forwards| {
            let mut sent = Vec::new();
            while forwards.may_send(LEADER, size) {
                sent.push(forwards.add(LEADER, write(), (Instant(0), deadline), None));
            }
            sent
        };
        let mut forwards = Forwards::new(0);
        assert!(forwards.may_send(LEADER, 9 * size));
        let first = fill(&mut forwards);
        assert_eq!(first.len(), 4);
        assert!(forwards.may_send(other, size));
        assert!(forwards.take(first[0], other).is_none(), "never asked");
        assert!(forwards.take(first[0], LEADER).is_some());
        assert_eq!(fill(&mut forwards).len(), 1);

        forwards.retain(deadline, |_| false);
        assert!(!forwards.may_send(LEADER, size));
        assert!(forwards.take(first[1], LEADER).is_none(), "no client waits");
        assert_eq!(fill(&mut forwards).len(), 1);
        forwards.retain(deadline + SHARD_FORWARDED_LINGER, |_| false);
        assert!(forwards.sent.is_empty());

        let lost = fill(&mut forwards);
        forwards.peer_disconnected(LEADER);
        assert_eq!(fill(&mut forwards).len(), 4);
        for request in lost {
            assert!(forwards.take(request, LEADER).is_some(), "it had arrived");
        }
        assert!(!forwards.may_send(LEADER, size));
    }

    /// Goal: a leader that was full gets one request at a time, and more again as time passes without a refusal, although
    /// the request in flight is never answered.
    #[test]
    fn a_lost_probe_holds_up_nothing_for_long() {
        let mut forwards = Forwards::new(0);
        while forwards.requests_max > 1 {
            forwards.leader_refused(Refusal::TooManyRequests);
        }
        assert!(!forwards.may_send(LEADER, 1), "it has just refused");
        forwards.tick();
        assert!(forwards.may_send(LEADER, 1));
        forwards.in_flight.entry(LEADER).or_default().add(1);
        assert!(!forwards.may_send(LEADER, 1), "its room is to be found out");
        forwards.tick();
        assert!(forwards.may_send(LEADER, 1));
    }

    /// Goal: while the commit lags, responses hold no more than their limit: above half of it nothing more is forwarded, a
    /// response beyond it becomes an error that says nothing false, and one that leaves makes room again.
    #[test]
    fn responses_that_wait_are_bounded() {
        let value = Bytes::from(vec![0; MIB as usize]);
        let limit = SHARD_FORWARDED_ANSWERS_BYTES_MAX / MIB;
        let mut pending = Pending::default();
        let mut forwards = Forwards::new(0);
        let mut keys = Vec::new();
        let mut may_send = 0;
        for number in 1..=2 * limit {
            may_send += u64::from(forwards.may_send(LEADER, 1));
            keys.push(key(&mut pending));
            forwards.keep(
                number,
                Index(number),
                answered(keys[keys.len() - 1], &value),
            );
            assert!(forwards.answered_bytes <= SHARD_FORWARDED_ANSWERS_BYTES_MAX);
        }
        assert_eq!(may_send, limit / 2);
        let late = keys[usize::try_from(limit / 2).expect("small")];
        forwards.retain(Instant(10), |key| key >= late);
        assert!(forwards.may_send(LEADER, 1), "late responses hold nothing");
        let (mut whole, mut refused) = (0, 0);
        while let Some((_, answered)) = forwards.pop_settled(Index(2 * limit)) {
            match answered.result {
                Ok(_) => whole += 1,
                Err(refusal) => {
                    assert_eq!(refusal, Refusal::TimedOut);
                    refused += 1;
                }
            }
        }
        // Each is a little more than its value, so that the last one within the limit does not fit.
        assert_eq!((whole, refused), (limit / 2 - 1, limit + 1));
        assert_eq!(forwards.answered_bytes, 0);
    }

    /// Goal: a response that is larger than the limit by itself is kept, for it was received whole.
    #[test]
    fn a_single_response_of_any_size_is_kept() {
        let value = Bytes::from(vec![0; SHARD_FORWARDED_ANSWERS_BYTES_MAX as usize]);
        let mut pending = Pending::default();
        let mut forwards = Forwards::new(0);
        for number in [1, 2] {
            let answered = answered(key(&mut pending), &value);
            forwards.keep(number, Index(number), answered);
        }
        let mut is_whole = || {
            let settled = forwards.pop_settled(Index(2));
            settled.is_some_and(|(_, answered)| answered.result.is_ok())
        };
        assert!(is_whole());
        assert!(!is_whole());
        assert_eq!(forwards.answered_bytes, 0);
    }
}
