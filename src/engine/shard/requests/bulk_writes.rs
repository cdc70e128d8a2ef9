//! Turns of large writes in front of the queue of writes, so that a small write never waits behind many of them.
//!
//! A window limits their bytes from here to the response: in the shard's queue, in forwards, in the log and on the way
//! to the followers. It grows while that adds little latency, so a slow disk or a long link stays busy. Waiting writes
//! take turns by bytes.
//!
//! Small writes pass them. So a waiting write is dropped once its client has given up: it could otherwise undo that
//! client's later deletion. A write in the window keeps its place in the order, and is never dropped here.

use std::collections::BTreeMap;
use std::time::Duration;

use super::origin::Origin;
use super::size::returned_bytes;
use crate::base::Instant;
use crate::base::fair_queue::{FairQueue, size_class};
use crate::base::limits::{
    LARGE_WRITE_BYTES, PEER_CLIENT_QUEUED_BYTES_MAX, SHARD_FORWARDED_BYTES_MAX,
    SHARD_MEMBERS_WRITES_BYTES_MAX, WRITE_RESPONSE_BYTES_MAX,
};
use crate::base::planted::Defect;
use crate::shard::Shard;
use crate::shard::event::{Answer, ClientRequest, Refusal, Request, Ticket};

/// Limit of the window. It is soft by one write. The responses to its writes fit into the leader's queue for a follower.
const WINDOW_BYTES_MAX: u64 = PEER_CLIENT_QUEUED_BYTES_MAX as u64 / 8 * 7;
/// Window while these are the only writes. The log and the links work on one write while the next arrives.
const ALONE: Tuning = Tuning {
    writes_min: 128,
    latency_percent: 300,
    latency_slack: Duration::from_millis(5),
};
/// Window while other writes wait behind these, at any member.
const SHARED: Tuning = Tuning {
    writes_min: 32,
    latency_percent: 150,
    latency_slack: Duration::from_millis(2),
};
/// Time after another write for which that window applies.
const SHARED_TIME: Duration = Duration::from_secs(1);
/// Time without large writes after which the shortest latency is measured anew.
const IDLE: Duration = Duration::from_secs(1);

/// Wait for a turn from which the window grows at any latency. The link may have become slower, and writes must not expire.
const WAIT_MAX: Duration = Duration::from_secs(1);

struct Tuning {
    /// Smallest window, in units of [`BulkLimits::large_bytes`].
    writes_min: u64,
    /// The window grows while a write takes less than this part of the shortest latency, plus the slack.
    latency_percent: u32,
    latency_slack: Duration,
}

/// Limits for the large writes of a member's clients.
#[derive(Clone, Copy, Debug)]
pub struct BulkLimits {
    /// Size of its request or its response from which a write is large.
    pub large_bytes: u64,
    /// Limit of the waiting writes. The memory budget does not count those of closed connections.
    pub waiting_bytes_max: u64,
    /// Limit of all writes in flight to the leader.
    pub forwarded_bytes_max: u64,
}

impl Default for BulkLimits {
    fn default() -> BulkLimits {
        BulkLimits {
            large_bytes: LARGE_WRITE_BYTES,
            waiting_bytes_max: SHARD_MEMBERS_WRITES_BYTES_MAX,
            forwarded_bytes_max: SHARD_FORWARDED_BYTES_MAX,
        }
    }
}

/// Large writes of this member's clients.
#[derive(Default)]
pub(crate) struct BulkWrites {
    limits: BulkLimits,
    /// Writes with their sizes and times of arrival.
    waiting: FairQueue<(ClientRequest, u64, Instant)>,
    waiting_bytes: u64,
    /// Time for which the last write has waited for its turn.
    last_wait: Duration,
    /// Size and start of each write in the window.
    in_flight: BTreeMap<Ticket, (u64, Instant)>,
    in_flight_bytes: u64,
    /// Bytes of the window above its minimum.
    growth_bytes: u64,
    /// Shortest latency of each class of size.
    latencies_min: BTreeMap<u32, Duration>,
    last_response: Instant,
    /// Highest revision of a response. A gap shows that there are other writes.
    revision: i64,
    shared_until: Instant,
}

impl BulkWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns about the time for which a write waits for its turn.
    pub(super) fn wait(&self) -> Duration {
        match self.is_empty() {
            true => Duration::ZERO,
            false => self.last_wait,
        }
    }

    /// Returns whether a waiting write has room in the window.
    pub(crate) fn is_due(&self) -> bool {
        !self.waiting.is_empty()
            && self.in_flight_bytes
                < self.tuning().writes_min * self.limits.large_bytes + self.growth_bytes
    }

    /// Queues a write, or rejects it.
    fn push(&mut self, request: ClientRequest, answers: &mut Vec<Answer>, now: Instant) {
        let (ticket, size) = (request.ticket, request.write_bytes());
        if self.waiting_bytes >= self.limits.waiting_bytes_max {
            return answers.push(Answer::refused(ticket, Refusal::TooManyRequests));
        }
        self.waiting_bytes += size;
        let connection = u64::from(ticket.core) << 32 | u64::from(ticket.connection);
        self.waiting
            .push((request.group, connection), size, (request, size, now));
    }

    /// Moves the next write into the window.
    fn pop(&mut self, now: Instant) -> Option<ClientRequest> {
        let (request, size, arrived) = self.waiting.pop()?;
        self.waiting_bytes -= size;
        if self.in_flight.is_empty() && now.since(self.last_response) >= IDLE {
            (self.latencies_min, self.growth_bytes) = Default::default();
        }
        self.last_wait = now.since(arrived);
        let replaced = self.in_flight.insert(request.ticket, (size, now));
        self.in_flight_bytes += size;
        self.in_flight_bytes -= replaced.map_or(0, |(size, _)| size);
        Some(request)
    }

    /// Rejects all waiting writes.
    pub(crate) fn reject_all(&mut self, answers: &mut Vec<Answer>) {
        while let Some((request, ..)) = self.waiting.pop() {
            answers.push(Answer::refused(request.ticket, Refusal::Stopped));
        }
        self.waiting_bytes = 0;
    }

    /// Notes responses of the shard.
    pub(crate) fn observe(&mut self, answers: &[Answer], now: Instant) {
        if self.in_flight.is_empty() {
            return;
        }
        for answer in answers {
            let Some((size, began)) = self.in_flight.remove(&answer.ticket) else {
                continue;
            };
            self.in_flight_bytes -= size;
            self.last_response = now;
            if answer.result.is_ok() {
                if answer.header.revision > self.revision + 1 {
                    self.shared_until = now + SHARED_TIME;
                }
                self.revision = self.revision.max(answer.header.revision);
                self.adapt(size, now.since(began));
            }
        }
    }

    /// Rejects waiting writes that are cancelled or past their deadline.
    pub(crate) fn expire(&mut self, answers: &mut Vec<Answer>, now: Instant) {
        let late = self.waiting.iter().filter(|(_, it)| it.0.is_abandoned(now));
        for turn in Vec::from_iter(late.map(|(turn, _)| turn)) {
            let (request, size, _) = self.waiting.remove(turn).expect("it was just found");
            self.waiting_bytes -= size;
            answers.push(Answer::refused(request.ticket, Refusal::TimedOut));
        }
    }

    fn tuning(&self) -> Tuning {
        if self.last_response < self.shared_until {
            SHARED
        } else {
            ALONE
        }
    }

    fn adapt(&mut self, size: u64, latency: Duration) {
        let tuning = self.tuning();
        let shortest = self
            .latencies_min
            .entry(size_class(size))
            .or_insert(latency);
        *shortest = latency.min(*shortest);
        if latency > *shortest * tuning.latency_percent / 100 + tuning.latency_slack
            && self.last_wait < WAIT_MAX
        {
            self.growth_bytes = self.growth_bytes.saturating_sub(size / 2);
        } else if !self.waiting.is_empty() {
            let growth_max =
                WINDOW_BYTES_MAX.saturating_sub(ALONE.writes_min * self.limits.large_bytes);
            self.growth_bytes = (self.growth_bytes + size / 2).min(growth_max);
        }
    }
}

impl Shard {
    /// Sets the limits for further writes.
    pub fn set_bulk_limits(&mut self, limits: BulkLimits) {
        self.requests.bulk.limits = limits;
        self.requests.forwards.in_flight_bytes_max = limits.forwarded_bytes_max;
    }

    /// Takes a request of a client, or lets it wait for its turn.
    pub(in crate::shard) fn take_in_turn(
        &mut self,
        request: ClientRequest,
        visits: &mut u32,
        answers: &mut Vec<Answer>,
        now: Instant,
    ) {
        let large_bytes = self.requests.bulk.limits.large_bytes;
        // After its evaluation, a write can no longer wait for the memory of its response.
        if let (Some(0), Request::Write(write)) = (request.booked_bytes, &request.request)
            && let size = returned_bytes(write, &self.state.keyspace, visits)
            && size >= large_bytes
        {
            let refusal = Refusal::NeedsRoom(size.min(WRITE_RESPONSE_BYTES_MAX) as u32);
            answers.push(Answer::refused(request.ticket, refusal));
        } else if request.write_bytes() >= large_bytes && !self.stopping {
            self.requests.bulk.push(request, answers, now);
        } else {
            self.take_from_client(request);
        }
    }

    /// Admits waiting writes until the window is full. `takes_all` ignores the window.
    ///
    /// Other events than requests and `Continue` admit none: the small responses of their turn would wait for its copies.
    pub(in crate::shard) fn take_bulk_writes(&mut self, takes_all: bool, now: Instant) {
        while (takes_all || self.requests.bulk.is_due())
            && let Some(request) = self.requests.bulk.pop(now)
        {
            if request.is_abandoned(now) && !self.settings.planted.has(Defect::CancelledWriteKept) {
                self.refuse(Origin::Client(request.ticket), Refusal::TimedOut);
            } else {
                self.take_from_client(request);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::Bytes;

    use super::*;
    use crate::base::limits::MIB;
    use crate::keyspace::request::PutRequest;
    use crate::shard::event::Response;

    static VALUE: [u8; MIB as usize] = [0; MIB as usize];

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    fn put(connection: u32, request: u32, size: u64) -> ClientRequest {
        let value = Bytes::from_static(&VALUE[..size as usize]);
        ClientRequest {
            booked_bytes: None,
            interest: None,
            group: connection,
            ticket: Ticket {
                core: 0,
                connection,
                generation: 0,
                request,
            },
            deadline: at(7_000),
            caller: Default::default(),
            request: PutRequest {
                value,
                ..PutRequest::default()
            }
            .into(),
        }
    }

    fn take_due(bulk: &mut BulkWrites, now: Instant) -> Vec<ClientRequest> {
        std::iter::from_fn(|| bulk.is_due().then(|| bulk.pop(now))?).collect()
    }

    /// Goal: smaller writes and other connections pass the queue of a connection. A waiting write gets a response at its
    /// deadline.
    #[test]
    fn writes_take_turns() {
        let (mut bulk, mut answers) = (BulkWrites::default(), Vec::new());
        bulk.limits.waiting_bytes_max = 5 * MIB;
        (0..5).for_each(|number| bulk.push(put(1, number, MIB), &mut answers, at(0)));
        assert_eq!(take_due(&mut bulk, at(0)).len(), 2);
        for later in [put(2, 10, MIB), put(1, 11, LARGE_WRITE_BYTES)] {
            bulk.push(later, &mut answers, at(0));
        }
        let order = std::iter::from_fn(|| Some(bulk.pop(at(0))?.ticket.request));
        assert_eq!(Vec::from_iter(order), [11, 2, 10, 3, 4]);
        (0..6).for_each(|number| bulk.push(put(1, number, MIB), &mut answers, at(0)));
        assert!(answers.pop().is_some(), "the queue is full");
        bulk.expire(&mut answers, at(6_999));
        assert!(answers.is_empty());
        bulk.expire(&mut answers, at(7_000));
        assert_eq!(
            (answers.len(), bulk.waiting_bytes, bulk.waiting.len()),
            (5, 0, 0)
        );
    }

    /// Goal: a disk that takes 4 ms for each write stays busy behind a short and a long link. Its queue stays short, and
    /// shorter while there are other writes.
    #[test]
    fn window_follows_the_link() {
        for (link_ms, other_writes) in [0, 10, 100].into_iter().flat_map(|ms| [(ms, 0), (ms, 1)]) {
            let queue_ms_max = [32 + 4 * link_ms, 16 + link_ms][other_writes as usize];
            let mut bulk = BulkWrites::default();
            bulk.limits.waiting_bytes_max = u64::MAX;
            (0..100).for_each(|number| bulk.push(put(1, number, MIB), &mut Vec::new(), at(0)));
            let (mut pipe, mut now, mut free_at) = (VecDeque::new(), 0, 0);
            for number in 1..=3_000 {
                for request in take_due(&mut bulk, at(now)) {
                    free_at = now.max(free_at) + 4;
                    pipe.push_back((free_at + link_ms, request));
                }
                assert!(free_at <= now + queue_ms_max, "{} ms", free_at - now);
                let (done_at, request) = pipe.pop_front().unwrap();
                let mut answer = Answer::refused(request.ticket, Refusal::TimedOut);
                answer.result = Ok(Response::Put(Default::default()));
                answer.header.revision = number * (1 + other_writes);
                now = done_at;
                bulk.observe(&[answer], at(now));
                bulk.push(request, &mut Vec::new(), at(now));
            }
            assert!(now * 9 <= 3_000 * 4 * 10, "{now} ms");
        }
    }
}
