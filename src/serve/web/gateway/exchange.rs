//! One gRPC call without a connection. It runs in the caller's task, and only while the caller waits for its response.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem::take;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_runtime::io::core_clock::Sleep;

use crate::budget::fairness::Groups;
use crate::budget::{Booking, Share};
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::calls::table::{Calls, Sink};
use crate::limits::{
    EDGE_PIECE_PAUSE, EDGE_STALL_MS_MAX, EDGE_TICK_MS, GATEWAY_CALL_BYTES, GATEWAY_PIECE_BYTES,
    GATEWAY_RESPONSE_FACTOR, GATEWAY_STEPS_PER_TURN,
};
use crate::wire::grpc::{self, Assembler, RequestFields};

/// Response that the caller has not taken. Each step adds about one piece.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    end: Option<Status>,
}

impl Sink for Buffer {
    const MAY_PAUSE: bool = true;

    fn data(&mut self, _: u32, bytes: &[u8]) -> usize {
        self.bytes.extend_from_slice(bytes);
        bytes.len()
    }

    fn finish(&mut self, _: u32, status: &Status) {
        self.end = Some(status.clone());
    }

    fn reset(&mut self, _: u32) {
        self.end = Some(status::TIMED_OUT);
    }

    fn unsent_bytes(&self) -> usize {
        self.bytes.len()
    }
}

pub(super) struct Exchange {
    pub(super) method: Method,
    pub(super) edge: Rc<Edge>,
    /// Has one call, in slot 0.
    calls: Calls<Buffer>,
    /// Timer for the next look at a stream, which may have lost its leader, or at a read that waits for memory.
    tick: Option<Sleep>,
    /// Messages of the request for the next step.
    unsent: Bytes,
    /// Set if the request ends after them, until that end is sent.
    must_end: bool,
    /// Steps since the last pause.
    steps: usize,
    assembler: Assembler,
    /// Complete messages. No step runs while one waits.
    messages: VecDeque<Bytes>,
    /// Memory of the call, with a response without values.
    call: Booking,
    /// Set for a stream that counts as part of its connection. It books `call` only while it has a response.
    is_quiet: bool,
    /// Whether the messages count as client bytes. A connection of HTTP/2 counts all its bytes itself.
    counts_bytes: bool,
    /// Memory of the present response to a read, until the next one is asked for.
    held: Booking,
    /// Memory of a large response to a write.
    held_after_write: Booking,
}

impl Exchange {
    /// Begins a call. `None` if the core has no room for it. A stream that has a connection to itself counts as part
    /// of that connection.
    pub(super) fn open(
        edge: &Rc<Edge>,
        method: Method,
        client: Client,
        token: Option<&str>,
        needs_leader: bool,
        has_own_connection: bool,
    ) -> Option<Exchange> {
        let share = match method.shape() {
            Shape::Unary => Share::Calls,
            _ => Share::Watches,
        };
        let call = edge.budget.hold(share);
        let is_quiet = share == Share::Watches && has_own_connection;
        if !is_quiet {
            edge.try_hold(&call, GATEWAY_CALL_BYTES).then_some(())?;
        }
        let address = client.address;
        let mut calls = Calls::new(Rc::clone(edge), client, Buffer::default(), edge.clock.now());
        let head = grpc::Head {
            method,
            timeout: None,
            is_gzip: false,
            needs_leader,
        };
        calls.begin(0, head, &RequestFields::new(token), false);
        Some(Exchange {
            method,
            edge: Rc::clone(edge),
            calls,
            tick: None,
            unsent: Bytes::new(),
            must_end: false,
            steps: 0,
            assembler: Assembler::default(),
            messages: VecDeque::new(),
            call,
            is_quiet,
            counts_bytes: has_own_connection,
            held: edge
                .budget
                .hold(Share::Listings)
                .of(Groups::of(address, None)),
            held_after_write: edge.budget.hold(Share::Writes),
        })
    }

    /// Sends messages of the request, after [`Exchange::has_sent_all`]. `is_last` ends the request.
    pub(super) fn send(&mut self, messages: Bytes, is_last: bool) {
        debug_assert!(self.has_sent_all(), "messages would be lost");
        (self.unsent, self.must_end) = (messages, is_last);
    }

    pub(super) fn has_sent_all(&self) -> bool {
        self.unsent.is_empty() && !self.must_end
    }

    /// Returns whether [`Exchange::next_message`] waits for nothing but memory.
    pub(super) fn has_response(&self) -> bool {
        !self.messages.is_empty() || self.calls.sink.end.is_some()
    }

    /// Returns the next message of the response, or `None` at its good end.
    pub(super) async fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            self.advance().await?;
            match (self.messages.pop_front(), &self.calls.sink.end) {
                (Some(message), _) => {
                    self.steps = 0;
                    return Ok(Some(message));
                }
                (None, Some(end)) if end.code == Code::Ok => return Ok(None),
                (None, Some(end)) => return Err(end.clone()),
                (None, None) => {}
            }
        }
    }

    /// Waits until the call has made progress or has a response. Dropping the future loses nothing.
    pub(super) async fn advance(&mut self) -> Result<(), Status> {
        self.book_next().await?;
        if self.has_response() {
            return Ok(());
        }
        self.run().await;
        let mut received = &take(&mut self.calls.sink.bytes)[..];
        while !received.is_empty() {
            let message = self.assembler.take(&mut received, u64::MAX)?;
            self.messages.extend(message);
        }
        self.book_next().await
    }

    /// Returns the next bytes of the response with its prefix, and whether they are the last. Only those are fewer than
    /// [`GATEWAY_PIECE_BYTES`].
    pub(super) async fn next_part(&mut self) -> Result<(Bytes, bool), Status> {
        loop {
            let part = &mut self.calls.sink.bytes;
            match &self.calls.sink.end {
                Some(end) if end.code != Code::Ok => return Err(end.clone()),
                None if part.len() < GATEWAY_PIECE_BYTES => self.run().await,
                end => return Ok((take(part).into(), end.is_some())),
            }
        }
    }

    async fn run(&mut self) {
        if self.steps >= GATEWAY_STEPS_PER_TURN {
            self.steps = 0;
            self.edge.clock.sleep(EDGE_PIECE_PAUSE).await;
        }
        poll_fn(|cx| self.step(cx)).await;
        self.steps += 1;
    }

    /// Returns whether this is a read, which waits until its response has room.
    pub(super) fn has_waited_for_room(&self) -> bool {
        matches!(self.method, Method::Range | Method::Txn) && !self.calls.has_written
    }

    /// Counts the text of a part of a large response. The call has waited for room, so this needs none.
    pub(super) fn hold_part(&mut self, bytes: usize) {
        self.held.set(bytes);
    }

    /// Books the next message as a whole, so that half-received messages cannot block each other. Waits for room.
    async fn book_next(&mut self) -> Result<(), Status> {
        let announced = self.assembler.next_size(&[]).unwrap_or(0) as usize;
        let size = GATEWAY_RESPONSE_FACTOR * self.messages.front().map_or(announced, Bytes::len);
        let (edge, bytes) = (&self.edge, size.saturating_sub(GATEWAY_CALL_BYTES));
        let can_fit = bytes as u64 <= edge.budget.bytes_max(Share::Listings);
        if bytes > self.held.bytes() && !self.calls.has_written && can_fit {
            // A read holds its whole response in the share of reads, so it must not wait for more of that.
            self.held = self.held.sibling(match self.has_waited_for_room() {
                true => Share::Waiting,
                false => Share::Listings,
            });
            let received = edge.budget.hold(Share::Waiting);
            received.set(
                self.assembler.held_bytes() + self.messages.iter().map(Bytes::len).sum::<usize>(),
            );
            let patience = Duration::from_millis(EDGE_STALL_MS_MAX);
            // The task of the client's connection is woken for a shutdown.
            let stopped = poll_fn(|_| {
                if edge.is_stopping() {
                    Poll::Ready(false)
                } else {
                    Poll::Pending
                }
            });
            self.held.book(bytes as u64, patience).or(stopped).await;
        }
        self.hold(size)
    }

    /// Counts the memory of the present response.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        if self.is_quiet {
            self.call.set(bytes.min(GATEWAY_CALL_BYTES));
        }
        let held = match self.calls.has_written {
            true => &self.held_after_write,
            false => &self.held,
        };
        let has_room = self
            .edge
            .try_hold(held, bytes.saturating_sub(GATEWAY_CALL_BYTES));
        match has_room {
            true => Ok(()),
            false => Err(self.undelivered(status::TOO_LARGE_FOR_JSON)),
        }
    }

    /// Returns the error for a response that cannot be delivered. Only a read gets `reason`.
    pub(super) fn undelivered(&self, reason: Status) -> Status {
        match self.calls.has_written {
            true => status::OUTCOME_UNKNOWN,
            false => reason,
        }
    }

    /// Runs the call. Ready once it has taken the messages of the request, or has added to its response.
    fn step(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (is_sending, now) = (!self.has_sent_all(), self.edge.clock.now());
        let (before, calls) = (self.calls.sink.bytes.len(), &mut self.calls);
        calls.begin_turn(now);
        let received_bytes = self.unsent.len();
        if is_sending {
            calls.receive(0, &take(&mut self.unsent), take(&mut self.must_end));
            calls.end_input();
        }
        // The task of the client's connection is woken for a shutdown.
        if self.edge.is_stopping() {
            calls.finish();
        }
        let mut progressed = calls.take_answers(cx);
        calls.send_waiting(GATEWAY_PIECE_BYTES);
        let tick = Duration::from_millis(EDGE_TICK_MS);
        let needs_ticks = match self.method.shape() {
            Shape::Unary => calls.is_queued(0),
            _ => calls.rests_until().is_none(),
        };
        if needs_ticks && self.edge.clock.fires(&mut self.tick, tick, cx) {
            progressed = true;
            calls.end_late(false, now);
        }
        let sent_bytes = calls.sink.bytes.len() - before;
        if self.counts_bytes {
            let counters = self.edge.counters();
            counters.received_bytes.add(received_bytes);
            counters.sent_bytes.add(sent_bytes);
        }
        if is_sending || sent_bytes > 0 || calls.sink.end.is_some() {
            return Poll::Ready(());
        }
        if progressed || calls.has_more() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}
