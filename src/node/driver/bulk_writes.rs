//! Turns of large writes in front of a shard, so that a small write or a renewal never waits behind many of them.
//!
//! A window limits their bytes from here to the response: in the shard's queue, in forwards, in the log and on the way
//! to the followers. It grows while that adds little latency, so a slow disk or a long link stays busy. Waiting writes
//! take turns by bytes. Pure: time is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{
    KIB, MIB, PEER_CLIENT_QUEUED_BYTES_MAX, WRITE_RESPONSE_BYTES_MAX,
};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::shard::event::{Answer, ClientRequest, Refusal, Request, Ticket, WriteRequest};
use kontiki_engine::shard::size::{request_bytes, returned_bytes};

use crate::budget::fair_queue::{FairQueue, size_class};

/// Size of its request or its response from which a write is large.
const LARGE_BYTES: u64 = 16 * KIB;
/// Limit of the window. It is soft by one write. The responses to its writes fit into the leader's queue for a follower.
const WINDOW_BYTES_MAX: u64 = PEER_CLIENT_QUEUED_BYTES_MAX as u64 / 8 * 7;
/// Window while these are the only writes. The log and the links work on one write while the next arrives.
const ALONE: Tuning = Tuning {
    bytes_min: 2 * MIB,
    latency_percent: 300,
    latency_slack: Duration::from_millis(5),
};
/// Window while other writes wait behind these, at any member.
const SHARED: Tuning = Tuning {
    bytes_min: 512 * KIB,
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
    bytes_min: u64,
    /// The window grows while a write takes less than this part of the shortest latency, plus the slack.
    latency_percent: u32,
    latency_slack: Duration,
}

/// Large writes of this member's clients.
#[derive(Default)]
pub(super) struct BulkWrites {
    /// Writes with their sizes and times of arrival.
    waiting: FairQueue<(ClientRequest, u64, Instant)>,
    waiting_bytes: u64,
    /// Limit of these bytes. The memory budget does not count the writes of closed connections.
    waiting_bytes_max: u64,
    /// Time for which the last write has waited for its turn.
    last_wait: Duration,
    /// Size and start of each write that the shard has.
    in_flight: BTreeMap<[u32; 4], (u64, Instant)>,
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
    pub(super) fn new(waiting_bytes_max: u64) -> BulkWrites {
        BulkWrites {
            waiting_bytes_max,
            ..BulkWrites::default()
        }
    }

    /// Returns whether a waiting write has room in the window.
    pub(super) fn is_due(&self) -> bool {
        !self.waiting.is_empty()
            && self.in_flight_bytes < self.tuning().bytes_min + self.growth_bytes
    }

    /// Takes the large writes out of `requests`, and appends those whose turn it is. `is_stopping` appends all. Returns
    /// the responses to rejected writes.
    pub(super) fn exchange(
        &mut self,
        requests: &mut Vec<ClientRequest>,
        is_stopping: bool,
        now: Instant,
    ) -> Vec<Answer> {
        let mut rejected = Vec::new();
        for request in requests.extract_if(.., |request| size_of_write(request) >= LARGE_BYTES) {
            if self.waiting_bytes >= self.waiting_bytes_max {
                rejected.push(Answer::refused(request.ticket, Refusal::TooManyRequests));
                continue;
            }
            let size = size_of_write(&request);
            self.waiting_bytes += size;
            let connection =
                u64::from(request.ticket.core) << 32 | u64::from(request.ticket.connection);
            self.waiting.push(connection, size, (request, size, now));
        }
        while (self.is_due() || is_stopping)
            && let Some((request, size, arrived)) = self.waiting.pop()
        {
            if self.in_flight.is_empty() && now.since(self.last_response) >= IDLE {
                (self.latencies_min, self.growth_bytes) = Default::default();
            }
            self.last_wait = now.since(arrived);
            self.waiting_bytes -= size;
            let replaced = self.in_flight.insert(key(request.ticket), (size, now));
            self.in_flight_bytes += size;
            self.in_flight_bytes -= replaced.map_or(0, |(size, _)| size);
            requests.push(request);
        }
        rejected
    }

    /// Notes responses of the shard.
    pub(super) fn observe(&mut self, answers: &[Answer], now: Instant) {
        if self.in_flight.is_empty() {
            return;
        }
        for answer in answers {
            let Some((size, began)) = self.in_flight.remove(&key(answer.ticket)) else {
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

    /// Responds to the waiting writes whose deadline has passed.
    pub(super) fn expire(&mut self, answers: &mut Vec<Answer>, now: Instant) {
        let late = self.waiting.iter().filter(|(_, it)| it.0.deadline <= now);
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
            self.growth_bytes =
                (self.growth_bytes + size / 2).min(WINDOW_BYTES_MAX - ALONE.bytes_min);
        }
    }
}

/// Sends back the writes whose large responses have no memory yet. After its evaluation, a write can no longer wait for that.
pub(super) fn return_unbooked(
    requests: &mut Vec<ClientRequest>,
    keyspace: &Keyspace,
    answers: &mut Vec<Answer>,
) {
    requests.retain(|request| {
        let (Some(0), Request::Write(write)) = (request.booked_bytes, &request.request) else {
            return true;
        };
        let size = returned_bytes(write, keyspace);
        if size >= LARGE_BYTES {
            let refusal = Refusal::NeedsRoom(size.min(WRITE_RESPONSE_BYTES_MAX) as u32);
            answers.push(Answer::refused(request.ticket, refusal));
        }
        size < LARGE_BYTES
    });
}

/// Returns zero for other requests. The steps of a migration must keep their order.
fn size_of_write(request: &ClientRequest) -> u64 {
    match &request.request {
        Request::Write(
            write @ (WriteRequest::Put(_)
            | WriteRequest::DeleteRange(_)
            | WriteRequest::Txn(_)
            | WriteRequest::V2(_)),
        ) => request_bytes(write).max(request.booked_bytes.unwrap_or(0).into()),
        _ => 0,
    }
}

fn key(ticket: Ticket) -> [u32; 4] {
    [
        ticket.core,
        ticket.connection,
        ticket.generation,
        ticket.request,
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::Bytes;
    use kontiki_engine::keyspace::request::PutRequest;
    use kontiki_engine::shard::event::Response;

    use super::*;

    static VALUE: [u8; MIB as usize] = [0; MIB as usize];

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    fn put(connection: u32, request: u32, size: u64) -> ClientRequest {
        let value = Bytes::from_static(&VALUE[..size as usize]);
        ClientRequest {
            booked_bytes: None,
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

    /// Goal: small writes pass at once. Smaller writes and other connections pass the queue of a connection. Each write
    /// leaves at the stop, or gets a response at its deadline.
    #[test]
    fn writes_take_turns() {
        let mut bulk = BulkWrites::new(5 * MIB);
        let mut exchange = |mut requests: Vec<ClientRequest>, is_stopping| {
            bulk.exchange(&mut requests, is_stopping, at(0));
            Vec::from_iter(requests.iter().map(|request| request.ticket.request))
        };
        let burst = || (0..5).map(|number| put(1, number, MIB)).collect();
        assert_eq!(exchange(burst(), false), [0, 1]);
        let later = vec![put(2, 10, MIB), put(1, 11, LARGE_BYTES), put(1, 12, 100)];
        assert_eq!(exchange(later, false), [12]);
        assert_eq!(exchange(Vec::new(), true), [11, 2, 10, 3, 4]);
        assert_eq!(exchange(burst(), false), [0; 0]);
        let rejected = bulk.exchange(&mut vec![put(3, 20, MIB)], false, at(0));
        assert_eq!(rejected.len(), 1, "the queue is full");
        let mut answers = Vec::new();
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
            let mut bulk = BulkWrites::new(u64::MAX);
            let mut requests = Vec::from_iter((0..100).map(|number| put(1, number, MIB)));
            let (mut pipe, mut now, mut free_at) = (VecDeque::new(), 0, 0);
            for number in 1..=3_000 {
                bulk.exchange(&mut requests, false, at(now));
                for request in requests.drain(..) {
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
                requests.push(request);
            }
            assert!(now * 9 <= 3_000 * 4 * 10, "{now} ms");
        }
    }
}
