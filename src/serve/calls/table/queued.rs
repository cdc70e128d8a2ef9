//! Calls that wait for memory: for their request, or for the response to a read or a write.
//!
//! A message is booked whole at its length prefix, so half-received messages cannot block each other. While it waits,
//! the stream gets no window, unless uploads stall. The socket is read as usual. A response without room is dropped,
//! and its read is repeated once that size is booked. A write with a large response waits before its evaluation.

use std::task::Context;
use std::time::Duration;

use kontiki_engine::base::fair_queue::FairQueue;
use kontiki_engine::shard::event::{Refusal, Response};
use kontiki_engine::shard::size::answer_bytes;
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::method;
use kontiki_etcd::api::{large, status};

use super::{CALLS_FULL, Calls, LISTINGS_FULL, Sink};
use crate::budget::loan::{DRAIN_FULL, Grant};
use crate::budget::waiter::{Room, Waiter};
use crate::budget::{Share, Urgency};
use crate::calls::call::{Question, Queued, State};
use crate::limits::{
    EDGE_CALL_BYTES, EDGE_CONNECTION_HELD_BYTES_MAX, EDGE_LARGE_BYTES, EDGE_LIGHT_BYTES_MAX,
    EDGE_STREAM_TURN_BYTES,
};
use crate::wire::grpc::Assembler;

/// Time for which a queue may stand still behind stalled uploads.
const PASSING_DELAY: Duration = Duration::from_millis(500);

/// Calls of a connection that wait for memory. A share gets its queue with its first such call.
#[derive(Default)]
pub(super) struct Queues(Vec<(Share, Queue)>);

#[derive(Default)]
struct Queue {
    /// Slot and wanted bytes of each call.
    calls: FairQueue<(u32, u64)>,
    waiter: Option<Waiter>,
}

impl Queues {
    pub(super) fn is_unused(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes a call before its turn.
    pub(super) fn remove(&mut self, queued: &Queued) {
        let queue = self.of(queued.share);
        queue.calls.remove(queued.turn);
        queue.waiter.take_if(|_| queue.calls.is_empty());
    }

    fn of(&mut self, share: Share) -> &mut Queue {
        let place = self.0.iter().position(|(other, _)| *other == share);
        let place = place.unwrap_or_else(|| {
            self.0.push((share, Queue::default()));
            self.0.len() - 1
        });
        &mut self.0[place].1
    }

    fn call_count(&self) -> usize {
        self.0.iter().map(|(_, queue)| queue.calls.len()).sum()
    }
}

impl<S: Sink> Calls<S> {
    pub(crate) fn waits_for(&self, share: Share) -> bool {
        !self.queues.is_unused() && self.queued(share).next().is_some()
    }

    /// Returns whether the client has a window for the rest of some message.
    pub(crate) fn is_uploading(&self) -> bool {
        self.calls.iter().any(|(_, call)| call.is_uploading())
    }

    pub(crate) fn is_queued(&self, slot: u32) -> bool {
        let call = self.calls.get(slot as usize);
        call.is_some_and(|call| matches!(call.state, State::Queued(_)))
    }

    /// Counts a new call that may wait. Returns false if it has no room even for that.
    pub(super) fn hold_head(&mut self, slot: u32) -> bool {
        if self.take_plenty(EDGE_CALL_BYTES) {
            self.hold(slot, Share::Calls, 0);
            return true;
        }
        let mut shares = [Share::Calls, Share::Waiting].into_iter();
        let share = shares.find(|&share| self.room(share, EDGE_CALL_BYTES) == Room::Free);
        share.map(|share| self.hold(slot, share, 0)).is_some()
    }

    /// Books the message of a call, once its size is known. Without room, the call is queued.
    pub(super) fn book_message(&mut self, slot: u32, data: &[u8]) {
        let call = &self.calls[slot as usize];
        let State::Receiving(assembler) = &call.state else {
            return;
        };
        let Some(size) = assembler.next_size(data) else {
            return;
        };
        let (sent_size, size) = match assembler.is_gzip() {
            true => {
                let size_max = self
                    .edge
                    .budget
                    .reserve_bytes(Share::Calls)
                    .min(self.edge.message_size_bytes_max());
                (
                    size,
                    assembler
                        .unpacked_bytes_max(data, size)
                        .min(size_max)
                        .max(size),
                )
            }
            false => (size, size),
        };
        let missing_bytes = FRAME_PREFIX_BYTES + sent_size as usize - assembler.received_bytes();
        if call.has_booked(Share::Calls, size) || call.held.0 == Share::Loans || !call.may_wait {
            return;
        }
        if size <= EDGE_LIGHT_BYTES_MAX && size < data.len() as u64 && self.take_plenty(size) {
            return self.hold(slot, Share::Calls, size);
        }
        self.plenty_bytes = 0;
        // The usual checks reject a message that could never fit.
        let size_max = self.edge.budget.bytes_max(Share::Calls);
        if size > size_max.min(self.edge.message_size_bytes_max()) {
            return;
        }
        if !self.may_pass(Share::Calls, size) {
            self.queue(slot, Share::Calls, size, missing_bytes);
            return self.narrow_windows();
        }
        self.hold(slot, Share::Calls, size);
        if sent_size > data.len() as u64 {
            self.expect_message(slot, sent_size);
        }
    }

    /// Keeps bytes that the client has sent before its window closed, or after [`Self::lend`].
    pub(super) fn receive_queued(&mut self, slot: u32, data: &[u8], end: bool) {
        let has_room = self.room(Share::Waiting, data.len() as u64) == Room::Free;
        let call = &mut self.calls[slot as usize];
        let State::Queued(queued) = &mut call.state else {
            return;
        };
        let data = &data[..data.len().min(queued.missing_bytes)];
        queued.received.reserve_exact(data.len());
        queued.received.extend_from_slice(data);
        queued.has_ended |= end;
        queued.missing_bytes = usize::from(!end) * (queued.missing_bytes - data.len());
        let held = queued.received.len() as u64;
        match has_room {
            _ if data.is_empty() || call.held.0 == Share::Loans => {}
            _ if queued.has_window && !self.edge.budget.has_drain_room() => {
                self.refuse(slot, DRAIN_FULL);
            }
            true => self.hold(slot, Share::Waiting, held),
            false => self.refuse(slot, CALLS_FULL),
        }
    }

    /// Lends memory to a waiting request, and opens its window. `drains` opens it without a loan too.
    pub(crate) fn lend(&mut self, slot: u32, drains: bool) {
        let call = &mut self.calls[slot as usize];
        if let State::Queued(queued) = &mut call.state
            && queued.missing_bytes > 0
            && call.held.0 != Share::Loans
        {
            let size = queued.received.len() + queued.missing_bytes;
            let grant = self.held[Share::Loans as usize].grant(size as u64, drains);
            if grant.is_some() && !std::mem::replace(&mut queued.has_window, true) {
                self.sink.extend_window(call.stream, size);
            }
            if grant == Some(Grant::Loan) {
                queued.received.reserve_exact(queued.missing_bytes);
                self.hold(slot, Share::Loans, size as u64);
            }
        }
    }

    /// Runs a complete request on a loan, if stalled uploads have stopped the queue. Returns whether it did.
    pub(crate) fn pass_stalled(&mut self, slot: u32, size: u64) -> bool {
        let call = &self.calls[slot as usize];
        let State::Queued(queued) = &call.state else {
            return false;
        };
        let passes = queued.missing_bytes == 0
            && self.now.since(call.asked.max(self.progress.admissions)) >= PASSING_DELAY
            && !self.must_yield()
            && (call.has_booked(Share::Loans, size)
                || self.held[Share::Loans as usize].has_fair_room(size));
        if passes {
            self.queues.remove(queued);
            self.resume(slot, Share::Loans, size);
            // The next pass polls the queue again.
            self.has_new_awaited = true;
        }
        passes
    }

    /// Books the response to a read. Returns false if there is no room; the call is queued or rejected then.
    pub(super) fn book_response(
        &mut self,
        slot: u32,
        response: &Result<Response, Refusal>,
        is_large: bool,
    ) -> bool {
        let call = &self.calls[slot as usize];
        let (Some(message), Ok(found)) = (&call.message, response) else {
            return true;
        };
        let size = match is_large {
            true => (EDGE_LARGE_BYTES + large::held_bytes_min(found)) as u64,
            false => answer_bytes(response),
        };
        // A response in JSON stays in memory until its client has read it.
        let small_bytes_max = if S::MAY_PAUSE {
            EDGE_LIGHT_BYTES_MAX
        } else {
            EDGE_STREAM_TURN_BYTES as u64
        };
        if !is_large && size <= small_bytes_max && self.fits_beside_requests(size) {
            return true;
        }
        // The response to a repeated read may have grown.
        if call.has_booked(Share::Listings, size / 2) || self.may_pass(Share::Listings, size) {
            self.hold(slot, Share::Listings, size);
            return true;
        }
        let request_bytes = message.len() as u64;
        if self.room(Share::Waiting, request_bytes) == Room::Free {
            self.hold(slot, Share::Waiting, request_bytes);
            self.queue(slot, Share::Listings, size + request_bytes, 0);
        } else {
            self.refuse(slot, LISTINGS_FULL);
        }
        false
    }

    /// Queues a write until its response has room. Its request stays booked meanwhile.
    pub(super) fn book_write(&mut self, slot: u32, response_bytes: u64) {
        let request_bytes = self.calls[slot as usize].held.1;
        self.queue(slot, Share::Writes, response_bytes.max(request_bytes), 0);
    }

    /// Continues the calls that have room now. Returns whether there were any.
    pub(super) fn admit_queued(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_admitted = false;
        for share in [Share::Calls, Share::Listings, Share::Writes] {
            while !self.must_yield()
                && let Some((slot, size)) = { self.queued(share).next() }
            {
                let (held, room) = (&self.held[share as usize], self.room(share, size));
                let queue = self.queues.of(share);
                // Each call has its own deadline.
                let waiter = queue
                    .waiter
                    .get_or_insert_with(|| Waiter::new(held, Duration::MAX));
                if waiter.poll(held, room, cx).is_pending() {
                    break;
                }
                // The connection's next call begins at the end of the line.
                queue.waiter = None;
                queue.calls.pop();
                self.resume(slot, share, size);
                (has_admitted, self.progress.admissions) = (true, self.now);
            }
        }
        if self.queues.call_count() == 0 {
            self.queues = Queues::default();
        }
        has_admitted
    }

    /// Takes bytes for a small request while memory is far from its limits. That is checked once for many requests.
    fn take_plenty(&mut self, size: u64) -> bool {
        if self.plenty_bytes < size {
            let part = self
                .edge
                .budget
                .bytes_max(Share::Calls)
                .min(EDGE_CONNECTION_HELD_BYTES_MAX)
                / 8;
            if part < size
                || self.own_bytes(Share::Calls) > part
                || self.edge.budget.is_half_full(Share::Calls)
            {
                return false;
            }
            self.plenty_bytes = part;
        }
        self.plenty_bytes -= size;
        true
    }

    /// Tests whether the connection may hold `size` bytes more, for a call that can wait.
    fn room(&self, share: Share, size: u64) -> Room {
        let (own, own_max) = (self.own_bytes(share), self.edge.connection_bytes_max(share));
        // Responses to writes are never given up for room. So a light connection may use the reserve above their share.
        if share == Share::Writes
            && own + size <= self.edge.message_size_bytes_max()
            && self.edge.budget.admits(share, size, Urgency::High)
        {
            return Room::Free;
        }
        // Large calls leave a part of the connection's limit to small ones.
        if own + size.min(own_max / 2) + (16 * size).min(own_max / 16) > own_max {
            return Room::OwnLimit;
        }
        // Only a flood of small calls counts against a small call.
        let counted_max = match size <= EDGE_LIGHT_BYTES_MAX && share != Share::Waiting {
            true => (self.calls.len() - self.queues.call_count()) as u64 * EDGE_LIGHT_BYTES_MAX,
            false => u64::MAX,
        };
        self.held[share as usize].room(counted_max, size)
    }

    /// Returns the bytes of this connection, with the requests that it has passed to the source of a migration.
    fn own_bytes(&self, share: Share) -> u64 {
        let relay = self.relay.as_ref().filter(|_| share == Share::Calls);
        (self.held[share as usize].bytes() + relay.map_or(0, |relay| relay.request_bytes())) as u64
    }

    /// Returns whether a call gets `size` bytes ahead of the calls that wait.
    fn may_pass(&self, share: Share, size: u64) -> bool {
        (size <= EDGE_LIGHT_BYTES_MAX || !self.waits_for(share))
            && self.held[share as usize].may_pass_line(size)
            && self.room(share, size) == Room::Free
    }

    pub(super) fn queue(&mut self, slot: u32, share: Share, size: u64, missing_bytes: usize) {
        let queue = self.queues.of(share);
        let turn = queue
            .calls
            .push((0, 0), EDGE_CALL_BYTES + size, (slot, size));
        // The next pass registers the waker.
        self.has_new_awaited = true;
        let call = &mut self.calls[slot as usize];
        let assembler = match &mut call.state {
            State::Receiving(assembler) => std::mem::take(assembler),
            _ => Assembler::default(),
        };
        call.end_stage(self.now);
        call.stall = Default::default();
        call.state = State::Queued(Box::new(Queued {
            share,
            turn,
            assembler,
            received: Vec::new(),
            has_ended: false,
            missing_bytes,
            has_window: false,
        }));
    }

    /// Returns the slots and the sizes of the calls in a queue.
    pub(crate) fn queued(&self, share: Share) -> impl Iterator<Item = (u32, u64)> {
        let queues = self
            .queues
            .0
            .iter()
            .filter(move |(other, _)| *other == share);
        queues.flat_map(|(_, queue)| queue.calls.iter().map(|(_, call)| *call))
    }

    /// Continues a call that has left its queue, with `size` bytes of a share.
    fn resume(&mut self, slot: u32, share: Share, size: u64) {
        let call = &mut self.calls[slot as usize];
        call.end_stage(self.now);
        let State::Queued(queued) = std::mem::replace(&mut call.state, State::Waiting) else {
            unreachable!("a call leaves its queue when it ends");
        };
        let (method, message) = (call.method, call.message.clone());
        if share != Share::Writes || size > 0 {
            self.hold(slot, share, size);
        }
        match message.map(|message| self.edge.read(method, message)) {
            Some(Ok(method::Call::Ask(request))) => self.ask(slot, Question::Unary(request)),
            Some(other) => self.end(slot, &other.err().unwrap_or(status::WRONG_ANSWER)),
            None => {
                let sent_size = queued.assembler.next_size(&queued.received).unwrap_or(size);
                self.calls[slot as usize].state = State::Receiving(queued.assembler);
                if queued.missing_bytes > 0 {
                    self.expect_message(slot, sent_size);
                }
                self.receive(slot, &queued.received, queued.has_ended);
            }
        }
    }
}
