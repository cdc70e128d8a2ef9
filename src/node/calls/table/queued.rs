//! Calls that wait for memory: for their request, or for the response to a read or a write.
//!
//! A message is booked whole at its length prefix, so half-received messages cannot block each other. While it waits,
//! its stream gets no window. The connection is read as usual. A response without room is dropped, and its read is
//! repeated once that size is booked. A write with a large response comes back before its evaluation, and waits likewise.

use std::pin::Pin;
use std::task::Context;

use kontiki_engine::base::fair_queue::FairQueue;
use kontiki_engine::shard::event::{Refusal, Response};
use kontiki_engine::shard::size::answer_bytes;
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::method;
use kontiki_etcd::api::{large, status};

use super::{CALLS_FULL, Calls, LISTINGS_FULL, Sink, WRITES_FULL};
use crate::budget::fairness::Place;
use crate::budget::{Share, Urgency};
use crate::calls::call::{Question, Queued, State};
use crate::limits::{
    EDGE_CALL_BYTES, EDGE_CONNECTION_HELD_BYTES_MAX, EDGE_LARGE_BYTES, EDGE_LIGHT_BYTES_MAX,
    EDGE_MEMORY_RETRY, EDGE_STREAM_TURN_BYTES,
};
use crate::wire::grpc::Assembler;

/// Waiting calls of a connection.
#[derive(Default)]
pub(super) struct Queues {
    requests: Queue,
    reads: Queue,
    writes: Queue,
    /// Timer of a connection that is first in a line, or at its own limit. Not all memory that is freed wakes it.
    retry: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

#[derive(Default)]
struct Queue {
    /// Slot and wanted bytes of each call.
    calls: FairQueue<(u32, u64)>,
    place: Option<Place>,
}

impl Queues {
    fn of(&mut self, share: Share) -> &mut Queue {
        match share {
            Share::Calls => &mut self.requests,
            Share::Writes => &mut self.writes,
            _ => &mut self.reads,
        }
    }

    fn len(&self) -> usize {
        self.requests.calls.len() + self.reads.calls.len() + self.writes.calls.len()
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.calls.is_empty()
    }

    pub(super) fn remove(&mut self, queued: &Queued) {
        let queue = self.of(queued.share);
        queue.calls.remove(queued.turn);
        queue.place.take_if(|_| queue.calls.is_empty());
    }
}

impl<S: Sink> Calls<S> {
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
        let share = shares.find(|&share| self.fits(share, EDGE_CALL_BYTES));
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
        if call.has_booked(Share::Calls, size) || !call.may_wait {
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
            self.queue(slot, Share::Calls, size);
            return self.narrow_windows();
        }
        self.hold(slot, Share::Calls, size);
        if sent_size > data.len() as u64 {
            self.expect_message(slot, sent_size);
        }
    }

    /// Keeps bytes that the client has sent before its window closed.
    pub(super) fn receive_queued(&mut self, slot: u32, data: &[u8], end: bool) {
        let has_room = self.fits(Share::Waiting, data.len() as u64);
        let State::Queued(queued) = &mut self.calls[slot as usize].state else {
            return;
        };
        if queued.share != Share::Calls {
            return;
        }
        if !has_room {
            return self.refuse(slot, CALLS_FULL);
        }
        queued.received.reserve_exact(data.len());
        queued.received.extend_from_slice(data);
        queued.has_ended |= end;
        let held = queued.received.len() as u64;
        self.hold(slot, Share::Waiting, held);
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
        if self.fits(Share::Waiting, request_bytes) {
            self.hold(slot, Share::Waiting, request_bytes);
            self.queue(slot, Share::Listings, size + request_bytes);
        } else {
            self.refuse(slot, LISTINGS_FULL);
        }
        false
    }

    /// Queues a write until its response has room. Its request stays booked meanwhile.
    pub(super) fn book_write(&mut self, slot: u32, response_bytes: u64) {
        let request_bytes = self.calls[slot as usize].held.1;
        self.queue(slot, Share::Writes, response_bytes.max(request_bytes));
    }

    /// Continues the calls that have room now. Returns whether there were any.
    pub(super) fn admit_queued(&mut self, cx: &mut Context<'_>) -> bool {
        let (mut has_admitted, mut retries) = (false, false);
        for share in [Share::Calls, Share::Listings, Share::Writes] {
            while !self.must_yield()
                && let Some((slot, size)) = self.first_queued(share)
            {
                let is_at_limit = self.exceeds_own_limit(share, size);
                let is_first = self.is_first_in_line(share, is_at_limit, cx);
                if !(is_first && self.fits(share, size)) {
                    retries |= is_first || is_at_limit;
                    if is_first && !is_at_limit {
                        self.edge.budget.note_contention(share, self.now);
                    }
                    break;
                }
                self.resume(slot, size);
                has_admitted = true;
            }
        }
        self.queues.take_if(|queues| queues.len() == 0);
        if let Some(queues) = self.queues.as_mut().filter(|_| retries) {
            let sleep = || self.edge.clock.sleep(EDGE_MEMORY_RETRY);
            let retry = queues.retry.get_or_insert_with(sleep);
            while retry.as_mut().poll(cx).is_ready() {
                *retry = sleep();
            }
        }
        has_admitted
    }

    /// Ends a queued call at its deadline. Without one, it waits for as long as a request may take.
    pub(super) fn end_if_overdue(&mut self, slot: u32, share: Share) {
        let call = &self.calls[slot as usize];
        let (end, status) = match call.deadline {
            Some(deadline) => (deadline, status::DEADLINE_EXCEEDED),
            None => (
                call.touched + self.edge.config.request_timeout,
                status::TOO_MANY_REQUESTS,
            ),
        };
        if end <= self.now {
            self.note_overload(match share {
                Share::Calls => CALLS_FULL,
                Share::Writes => WRITES_FULL,
                _ => LISTINGS_FULL,
            });
            self.end(slot, &status);
        }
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

    /// Returns whether the connection may hold `size` bytes more.
    fn fits(&self, share: Share, size: u64) -> bool {
        // Responses to writes are never given up for room. So a light connection may use the reserve above their share.
        if matches!(share, Share::Writes)
            && self.own_bytes(share) + size <= self.edge.message_size_bytes_max()
        {
            return self.edge.budget.admits(share, size, Urgency::High);
        }
        // Only a flood of small calls counts against a small call.
        let own_bytes_max = if size <= EDGE_LIGHT_BYTES_MAX && share != Share::Waiting {
            let queued = self.queues.as_ref().map_or(0, |queues| queues.len());
            (self.calls.len() - queued) as u64 * EDGE_LIGHT_BYTES_MAX
        } else {
            u64::MAX
        };
        // The limits are soft, so that a very large call need not wait for an empty share.
        let counted = size.min(self.edge.budget.reserve_bytes(share));
        !self.exceeds_own_limit(share, size)
            && self.held[share as usize].has_fair_room_beside(own_bytes_max, counted)
    }

    /// Large calls leave a part of the connection's limit to small ones.
    fn exceeds_own_limit(&self, share: Share, size: u64) -> bool {
        let bytes_max = self.edge.connection_bytes_max(share);
        let spare = (16 * size).min(bytes_max / 16);
        self.own_bytes(share) + size.min(bytes_max / 2) + spare > bytes_max
    }

    /// Returns the bytes of this connection, with the requests that it has passed to the source of a migration.
    fn own_bytes(&self, share: Share) -> u64 {
        let relay = self.relay.as_ref().filter(|_| share == Share::Calls);
        (self.held[share as usize].bytes() + relay.map_or(0, |relay| relay.request_bytes())) as u64
    }

    /// Returns whether a call gets `size` bytes ahead of the calls that wait.
    fn may_pass(&self, share: Share, size: u64) -> bool {
        let is_next =
            || self.first_queued(share).is_none() && self.held[share as usize].may_pass_line();
        (size <= EDGE_LIGHT_BYTES_MAX || is_next()) && self.fits(share, size)
    }

    fn queue(&mut self, slot: u32, share: Share, size: u64) {
        let queue = self.queues.get_or_insert_default().of(share);
        let turn = queue.calls.push(0, EDGE_CALL_BYTES + size, (slot, size));
        let held = &self.held[share as usize];
        queue.place.get_or_insert_with(|| Place::new(held));
        // The next pass registers the waker.
        self.has_new_awaited = true;
        let call = &mut self.calls[slot as usize];
        let assembler = match &mut call.state {
            State::Receiving(assembler) => std::mem::take(assembler),
            _ => Assembler::default(),
        };
        call.touched = self.now;
        call.state = State::Queued(Box::new(Queued {
            share,
            turn,
            assembler,
            received: Vec::new(),
            has_ended: false,
        }));
    }

    /// Returns the slot and the size of the call that is next.
    fn first_queued(&self, share: Share) -> Option<(u32, u64)> {
        let queues = self.queues.as_ref()?;
        let queue = match share {
            Share::Calls => &queues.requests,
            Share::Writes => &queues.writes,
            _ => &queues.reads,
        };
        queue.calls.iter().next().map(|(_, call)| *call)
    }

    fn is_first_in_line(&mut self, share: Share, is_at_limit: bool, cx: &Context<'_>) -> bool {
        let held = &self.held[share as usize];
        let place = &mut self.queues.get_or_insert_default().of(share).place;
        let place = place.get_or_insert_with(|| Place::new(held));
        place.is_first(held, is_at_limit, cx.waker())
    }

    /// Continues the first call of a queue.
    fn resume(&mut self, slot: u32, size: u64) {
        let call = &mut self.calls[slot as usize];
        let state = std::mem::replace(&mut call.state, State::Waiting);
        let (State::Queued(queued), Some(queues)) = (state, &mut self.queues) else {
            unreachable!("a call leaves its queue when it ends");
        };
        let queue = queues.of(queued.share);
        queue.calls.pop();
        // The connection's next call begins at the end of the line.
        queue.place = None;
        call.touched = self.now;
        let (method, message) = (call.method, call.message.clone());
        self.hold(slot, queued.share, size);
        match message.map(|message| self.edge.read(method, message)) {
            Some(Ok(method::Call::Ask(request))) => self.ask(slot, Question::Unary(request)),
            Some(other) => self.end(slot, &other.err().unwrap_or(status::WRONG_ANSWER)),
            None => {
                let sent_size = queued.assembler.next_size(&queued.received).unwrap_or(size);
                self.calls[slot as usize].state = State::Receiving(queued.assembler);
                if sent_size + FRAME_PREFIX_BYTES as u64 > queued.received.len() as u64 {
                    self.expect_message(slot, sent_size);
                }
                self.receive(slot, &queued.received, queued.has_ended);
            }
        }
    }
}
