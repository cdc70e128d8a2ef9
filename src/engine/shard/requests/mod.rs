//! Requests that were taken and have no response yet.
//!
//! [`Pending`] knows them all: where the response goes, the deadline, and what the request awaits. The queues beside it
//! hold the work, by what it waits for, and name its request by key.

mod announcement;
pub(crate) mod auth;
pub(crate) mod backups;
pub(crate) mod bulk_writes;
pub(crate) mod changes;
mod cut_writes;
pub(crate) mod deadlines;
pub(crate) mod forwards;
mod lag;
mod lease_list;
pub mod members;
pub(crate) mod needs;
pub(crate) mod origin;
pub(crate) mod pending;
pub(crate) mod reads;
mod renewals;
mod roll_call;
pub mod size;
mod v2;
pub(crate) mod waiters;
mod write_rounds;
pub(crate) mod writes;

use std::collections::VecDeque;
use std::time::Duration;

use self::announcement::Announcement;
use self::auth::{Checks, Unidentified};
use self::bulk_writes::BulkWrites;
use self::forwards::Forwards;
use self::forwards::overdue::ClosedForwards;
use self::lag::DelayedReads;
use self::members::MemberRequests;
use self::origin::{Origin, Outgoing};
use self::pending::{Awaits, Pending, PendingRequest, RequestKey};
use self::reads::Reads;
use self::renewals::Renewals;
use self::v2::V2Requests;
use self::waiters::{Teller, Waiter, Waiters};
use self::write_rounds::WriteRounds;
use self::writes::{QueuedWrite, Writes};
use super::activity::{Kind, Work};
use super::state::evaluate::WriteJob;
use crate::base::limits::SHARD_SENT_RESPONSE_BYTES_MAX;
use crate::base::limits::WHOLE_STATE_TIME_MAX;
use crate::base::{Index, Instant, MemberId, Term};

/// Pending requests and their work.
pub(crate) struct Requests {
    /// Large writes that wait for their turn. They are not in `pending` yet.
    pub(crate) bulk: BulkWrites,
    pub(crate) pending: Pending,
    /// Requests whose token is not known yet.
    pub(crate) unidentified: VecDeque<Unidentified>,
    pub(crate) checks: Checks,
    /// Writes that wait for evaluation, here or at the leader.
    pub(crate) writes: Writes,
    pub(crate) rounds: WriteRounds,
    pub(crate) announcement: Announcement,
    /// Description of the write that began last.
    pub(crate) work: Work,
    /// Write at the head that did not finish in one slice.
    pub(crate) job: Option<WriteJob>,
    /// Writes that were sent to the leader.
    pub(crate) forwards: Forwards,
    /// Forwards of other members that this leader no longer accepts.
    pub(crate) closed: ClosedForwards,
    /// Changes of the members, and of the leader.
    pub(crate) members: MemberRequests,
    pub(crate) renewals: Renewals,
    pub(crate) reads: Reads,
    pub(crate) lagging: DelayedReads,
    v2: V2Requests,
    /// Responses that wait for a commit.
    pub(crate) waiters: Waiters,
    /// Responses to compactions that wait until the space below this revision is free.
    pub(crate) physical: Vec<(i64, Waiter)>,
    /// Requests that wait for a snapshot or a checkpoint.
    pub(crate) backups: Vec<backups::WaitingBackup>,
    /// Responses that leave at the end of this event.
    pub(crate) outgoing: Vec<Outgoing>,
}

impl Requests {
    /// No request yet. `seed` is another one at each start of the member.
    pub(crate) fn new(seed: u64) -> Requests {
        Requests {
            bulk: BulkWrites::default(),
            pending: Pending::default(),
            unidentified: VecDeque::new(),
            checks: Checks::default(),
            writes: Writes::default(),
            rounds: WriteRounds::default(),
            announcement: Announcement::default(),
            work: Kind::Entries.into(),
            job: None,
            forwards: Forwards::new(seed),
            closed: ClosedForwards::default(),
            members: MemberRequests::default(),
            renewals: Renewals::default(),
            reads: Reads::default(),
            lagging: DelayedReads::default(),
            v2: V2Requests::default(),
            waiters: Waiters::default(),
            physical: Vec::new(),
            backups: Vec::new(),
            outgoing: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, origin: Origin, deadline: Instant, awaits: Awaits) -> RequestKey {
        self.pending.insert(PendingRequest {
            origin,
            deadline,
            awaits,
            begun: self.pending.now,
        })
    }

    /// Returns the time for which the first write has been waiting for its evaluation, with that of large writes before it.
    pub(crate) fn longest_write_wait(&self, now: Instant) -> Option<Duration> {
        let first = self.pending.get(self.writes.first()?.key)?;
        Some(now.since(first.begun) + self.bulk.wait())
    }

    /// Takes the next write out of the queue, to be evaluated or forwarded.
    #[inline]
    pub(crate) fn next_write(&mut self) -> Option<QueuedWrite> {
        let key = self.writes.first()?.key;
        assert!(
            self.pending.contains(key),
            "a write in the queue is not pending"
        );
        self.pending.set_awaits(key, Awaits::Outcome);
        self.writes.pop()
    }

    /// Puts a write that has had no effect back into the queue, unless its request has left.
    pub(crate) fn put_back(&mut self, write: QueuedWrite) {
        if self.pending.contains(write.key) {
            self.pending.set_awaits(write.key, Awaits::Evaluation);
            self.writes.put_back(write);
        }
    }

    /// Takes out the requests whose deadline has passed, with the work that waits for them.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<PendingRequest> {
        // These are committed, and wait only for this member's work, which grows with the data.
        for (_, waiter) in &self.physical {
            self.pending.allow(waiter.key, WHOLE_STATE_TIME_MAX);
        }
        for backup in &self.backups {
            self.pending.allow(backup.key, WHOLE_STATE_TIME_MAX);
        }
        let late = self.pending.expire(now);
        let is_pending = |key: RequestKey| self.pending.contains(key);
        self.forwards.retain(now, is_pending);
        if !late.is_empty() {
            self.writes.retain(|write| is_pending(write.key));
            self.members.retain(is_pending);
            self.unidentified.retain(|waiting| is_pending(waiting.key));
            self.renewals.retain(is_pending);
            self.reads.retain(is_pending);
            self.lagging.retain(is_pending);
            self.waiters.retain(is_pending);
            self.physical.retain(|(_, waiter)| is_pending(waiter.key));
            self.backups.retain(|backup| is_pending(backup.key));
        }
        late
    }

    /// Sends the responses whose index is committed, and whose space is free if they wait for that. A member that forwarded
    /// a write and `has` its entry when that is committed makes the response itself. It always builds large responses.
    pub(crate) fn release(
        &mut self,
        committed: Index,
        reclaimed: i64,
        term: Term,
        has: impl Fn(MemberId, Index) -> bool,
    ) {
        let confirmed = self.reads.confirmed();
        let Requests {
            pending,
            forwards,
            waiters,
            physical,
            outgoing,
            ..
        } = self;
        let mut respond = |waiter: Waiter, is_told: bool| {
            if let Some(request) = pending.remove(waiter.key)
                && !is_told
            {
                outgoing.push(waiter.into_outgoing(&request, term));
            }
        };
        let is_free = |(revision, _): &mut (i64, Waiter)| *revision <= reclaimed;
        for (_, waiter) in physical.extract_if(.., is_free) {
            respond(waiter, false);
        }
        waiters.release(committed, confirmed, |waiter| {
            if let Teller::ThisMember(number) = waiter.teller {
                forwards.done(number);
            }
            let is_large = || size::answer_bytes(&waiter.result) > SHARD_SENT_RESPONSE_BYTES_MAX;
            let is_told =
                matches!(waiter.teller, Teller::Member(id) if has(id, waiter.index) || is_large());
            match waiter.reclaim_through {
                Some(revision) if revision > reclaimed && !is_told => {
                    physical.push((revision, waiter));
                }
                _ => respond(waiter, is_told),
            }
        });
    }
}
