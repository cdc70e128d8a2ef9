//! The gRPC calls of one client: from received messages to requests for the shards, and from their responses to a [`Sink`].
//!
//! A call moves through the states of `call::State`, and its bytes are counted at every step. Nothing here waits, and
//! nothing here knows the socket or its protocol.

mod deadlines;
mod keep_alives;
mod large;
mod moving;
mod passed;
mod queued;
mod recipes;
mod sending;
mod watches;
mod windows;

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Context;

use bytes::Bytes;
use kontiki_engine::base::limits::LARGE_WRITE_BYTES;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::{
    Answer, Caller, ClientRequest, LeaseResponse, LocalRequest, Refusal, Request, Response,
    WriteRequest,
};
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::large::{self as large_message, Returned};
use kontiki_etcd::api::method::{self, Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use slab::Slab;

use self::deadlines::Progress;
pub(crate) use self::moving::{Movable, MovingCalls};
use self::queued::Queues;
use self::windows::Windows;
use super::call::{Body, Call, Question, State};
use super::connections::Client;
use super::edge::Edge;
use super::relay::Relay;
use super::watches::Inbox;
use crate::budget::fairness::{GROUP_STEP_BYTES, Groups};
use crate::budget::semaphore::Semaphore;
use crate::budget::stall::StallClock;
use crate::budget::{Booking, Share, Urgency};
use crate::limits::{
    EDGE_CALL_BYTES, EDGE_IDLE_CALLS_MAX, EDGE_TURN_UNPACKED_BYTES_MAX, EDGE_URGENT_BYTES,
};
use crate::observe::counters::{Stages, count};
use crate::observe::latencies::CallDetails;
use crate::observe::metrics::RARE;
use crate::observe::observer::Source;
use crate::observe::sampled::Answered;
use crate::wire::grpc::{self, Assembler, RequestFields};
use kontiki_client::advice::shards::PartialCall;
use kontiki_replica::driver::router::Session;
use kontiki_runtime::io::spread::Traffic;

/// Receiver of responses: an HTTP/2 connection, or the buffer of a call of the JSON gateway.
pub(crate) trait Sink {
    /// Set if the calls run only while their client reads.
    const MAY_PAUSE: bool;

    /// Notes the slot by which the inputs of a stream name its call.
    fn bind(&mut self, _stream: u32, _slot: u32) {}
    /// Lets the client send more bytes on a stream.
    fn extend_window(&mut self, _stream: u32, _bytes: usize) {}
    /// Changes the window of all streams.
    fn set_stream_windows(&mut self, _bytes: u32) {}
    /// Begins a response that has messages.
    fn head(&mut self, _stream: u32, _content_type: Option<&[u8]>) {}
    /// Returns the number of bytes taken. If some are left, [`Sink::next_writable`] returns the call later.
    fn data(&mut self, stream: u32, bytes: &[u8]) -> usize;
    /// Ends a response that has begun.
    fn finish(&mut self, stream: u32, status: &Status);
    /// Sends a response that is only a status.
    fn reject(&mut self, stream: u32, _content_type: Option<&[u8]>, status: &Status) {
        self.finish(stream, status);
    }
    /// Ends a response without a status.
    fn reset(&mut self, stream: u32);
    fn unsent_bytes(&self) -> usize;
    /// Returns the slot of a call that may send again.
    fn next_writable(&mut self) -> Option<u32> {
        None
    }
}

pub(crate) struct Calls<S: Sink> {
    edge: Rc<Edge>,
    pub(crate) client: Client,
    /// User that this connection is charged to. Looked up only for heavy connections.
    user: Option<Box<str>>,
    pub(crate) traffic: Traffic,
    session: Session,
    pub(crate) sink: S,
    calls: Slab<Call>,
    /// Made for the first call that is passed to the source of a migration.
    relay: Option<Box<Relay>>,
    generation: u16,
    /// Bytes counted for all calls, by [`Share`].
    held: [Booking; Share::COUNT],
    queues: Queues,
    windows: Windows,
    /// Bytes that small requests may take in this turn without a further check.
    plenty_bytes: u64,
    /// Bytes of large messages that may still be sent in this pass.
    room: usize,
    progress: Progress,
    /// Set if a call of this turn was sampled.
    has_sampled: bool,
    /// Bytes of compressed messages that were unpacked in this turn.
    unpacked_bytes: usize,
    /// Unsent bytes above which nothing more is written, in this turn.
    pub(crate) output_bytes_max: usize,
    /// Calls with something to send that wait for room.
    waiting_for_room: VecDeque<u32>,
    /// Turns of its large responses for pages. Made for the first of them.
    page_turns: Option<Rc<Semaphore>>,
    /// Streams of renewals with new messages in the input at hand.
    renewing: Vec<u32>,
    /// Open streams of renewals.
    renewal_streams: usize,
    /// Made for the first renewal.
    renewal_lane: Option<Box<keep_alives::Lane>>,
    /// Watch streams with something to send.
    inbox: Rc<Inbox>,
    /// Large responses whose next piece is awaited.
    awaited: Vec<u32>,
    /// Whether one of them was added since they were looked at.
    has_new_awaited: bool,
    /// Whether a call has submitted a write, or begun a recipe that may write.
    pub(crate) has_written: bool,
    answers: Vec<Answer>,
    now: Instant,
}

impl<S: Sink> Calls<S> {
    pub(crate) fn new(edge: Rc<Edge>, client: Client, sink: S, now: Instant) -> Calls<S> {
        let groups = Groups::of(client.address, client.common_name.as_deref());
        Calls {
            client,
            user: None,
            traffic: Traffic::default(),
            session: edge.router.open(),
            sink,
            calls: Slab::new(),
            relay: None,
            has_sampled: false,
            generation: 0,
            held: Share::ALL.map(|(share, _)| edge.budget.hold(share).of(groups)),
            queues: Queues::default(),
            plenty_bytes: 0,
            windows: Windows::default(),
            room: 0,
            progress: Progress {
                uploads: StallClock::started(now),
                ..Progress::default()
            },
            unpacked_bytes: 0,
            output_bytes_max: 0,
            waiting_for_room: VecDeque::new(),
            page_turns: None,
            renewing: Vec::new(),
            renewal_streams: 0,
            renewal_lane: None,
            inbox: Rc::default(),
            awaited: Vec::new(),
            has_new_awaited: false,
            has_written: false,
            answers: Vec::new(),
            now,
            edge,
        }
    }

    pub(crate) fn begin_turn(&mut self, now: Instant) {
        self.now = now;
        self.unpacked_bytes = 0;
        self.plenty_bytes = 0;
        self.output_bytes_max = self.edge.budget.output_bytes_max();
    }

    /// Returns whether the rest of the input is for the next turn, because unpacking messages takes long.
    pub(crate) fn must_yield(&self) -> bool {
        self.unpacked_bytes >= EDGE_TURN_UNPACKED_BYTES_MAX
    }

    /// Returns whether the input has to wait for responses of the shard. Renewals must not wait, so only the budgets limit
    /// their connections.
    pub(crate) fn is_held_back(&self) -> bool {
        self.renewal_streams == 0 && self.session.has_used_share()
    }

    /// Returns whether the table is so small that a visit of all calls costs nothing.
    pub(crate) fn is_small(&self) -> bool {
        self.calls.capacity() <= EDGE_IDLE_CALLS_MAX
    }

    /// Returns whether there may be more to send in the next pass.
    pub(crate) fn has_more(&self) -> bool {
        self.room == 0
            || self.has_new_awaited
            || self.relay.as_ref().is_some_and(|relay| relay.is_due)
    }

    /// Frees the room that a burst of calls has left behind. Returns whether there was one.
    pub(crate) fn shrink(&mut self) -> bool {
        let is_oversized = self.calls.is_empty() && self.calls.capacity() > EDGE_IDLE_CALLS_MAX;
        if is_oversized {
            self.calls = Slab::new();
            self.answers = Vec::new();
            self.waiting_for_room = VecDeque::new();
            self.awaited = Vec::new();
            self.session.shrink();
        }
        is_oversized
    }

    /// Ends the calls that would outlast a shutdown.
    pub(crate) fn finish(&mut self) {
        let is_watch = |call: &Call| {
            let state = &call.state;
            matches!(
                state,
                State::Watching(_) | State::Stream(_) | State::KeepAlives(_)
            ) || call.is_unused_stream()
        };
        for slot in self.find(is_watch) {
            self.end(slot, &status::STOPPED);
        }
        for (_, call) in &self.calls {
            if let State::Recipe(call) = &call.state {
                call.recipe.stop_waiting();
            }
        }
    }

    /// Returns the slots of some calls.
    fn find(&self, wanted: impl Fn(&Call) -> bool) -> Vec<u32> {
        let calls = self.calls.iter().filter(|(_, call)| wanted(call));
        calls.map(|(slot, _)| slot_number(slot)).collect()
    }

    /// Ends a batch of inputs. The renewals of a stream that came together become one request.
    pub(crate) fn end_input(&mut self) {
        while let Some(slot) = self.renewing.pop() {
            if self.calls.contains(slot as usize) {
                self.renew(slot);
            }
        }
    }

    /// Begins a call. `end` is set if it has no message.
    pub(crate) fn begin(
        &mut self,
        stream: u32,
        head: grpc::Head,
        fields: &RequestFields,
        end: bool,
    ) {
        // Cancelled calls stay until the shard's response, hence twice.
        if self.calls.len() >= 2 * self.edge.streams_max as usize {
            self.note_overload("too many cancelled calls on one connection");
            return self.sink.reject(stream, None, &status::TOO_MANY_REQUESTS);
        }
        self.traffic.calls += 1;
        count(&self.edge.counters().of(head.method).started);
        let by_minor =
            &self.edge.counters().by_client[usize::from(head.method.shape() != Shape::Unary)];
        count(&by_minor[usize::from(fields.client_minor)]);
        let assembler = Assembler::new(head.is_gzip);
        let caller = match head.method {
            // Clients send their old token when they ask for a new one.
            Method::Authenticate => Caller::Anonymous,
            _ => {
                let caller = self
                    .edge
                    .caller(fields.token.as_ref(), self.client.common_name.as_ref());
                self.edge.certify(caller, self.client.has_certificate)
            }
        };
        let (token, token_bytes) = match (head.method, &fields.token) {
            (Method::Watch, Some(token)) => (Some(token.clone()), token.size_bytes()),
            _ => (None, 0),
        };
        let moves_at = keep_alives::moves_at(head, fields);
        // Such a stream may continue one that was sent away, and has the same patience.
        let lacks_leader = if moves_at.is_some() {
            Edge::ends_leaderless_streams
        } else {
            Edge::lacks_leader
        };
        let may_wait = !(S::MAY_PAUSE
            || matches!(head.method.shape(), Shape::BothStreams)
            || head.method.is_urgent());
        let shard = fields.shard.unwrap_or(ShardId::ROOT);
        let slot = self.insert(Call {
            may_wait,
            generation: 0,
            stream,
            method: head.method,
            shard,
            names_shard: fields.shard.is_some(),
            caller,
            token,
            needs_leader: head.needs_leader,
            moves_at,
            content_type: fields.response_content_type(),
            deadline: head.timeout.map(|timeout| self.now + timeout),
            message: None,
            to_pass: None,
            state: State::Receiving(assembler),
            is_write: false,
            interest: None,
            has_begun: false,
            began: self.now,
            asked: self.now,
            executed: None,
            earlier: Default::default(),
            stall: StallClock::started(self.now),
            held: (Share::Calls, 0),
            in_line: false,
        });
        let is_held = match may_wait {
            true => self.hold_head(slot),
            false => self.try_hold(slot, token_bytes),
        };
        if !is_held {
            return self.refuse(slot, CALLS_FULL);
        }
        if shard.place() >= self.edge.config.prefixes.shard_count() {
            self.end(slot, &status::NO_SUCH_SHARD);
        } else if head.needs_leader
            && head.method.shape() != Shape::Unary
            && lacks_leader(&self.edge, ShardId::ROOT)
        {
            self.end(slot, &status::NO_LEADER);
        } else if end {
            self.end(slot, &head.method.without_message());
        } else if self.edge.config.migration_source.is_some() {
            self.begin_passing(slot, head, fields);
        }
    }

    /// Gives a call its slot, and has the events of its stream name it.
    fn insert(&mut self, mut call: Call) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        call.generation = self.generation;
        self.renewal_streams += usize::from(call.method == Method::LeaseKeepAlive);
        let stream = call.stream;
        let slot = slot_number(self.calls.insert(call));
        self.sink.bind(stream, slot);
        slot
    }

    /// Takes part of a call's message. What follows the message of a unary call is ignored.
    pub(crate) fn receive(&mut self, slot: u32, mut data: &[u8], end: bool) {
        self.book_message(slot, data);
        let size_max = self.edge.message_size_bytes_max();
        let call = &mut self.calls[slot as usize];
        let assembler = match &mut call.state {
            State::Receiving(assembler)
                if call.to_pass.is_some() && assembler.next_size(data).is_some() =>
            {
                let (head, fields) = *call.to_pass.take().expect("it was just checked");
                self.pass_through(slot, head, &fields);
                return self.receive(slot, data, end);
            }
            State::Receiving(assembler) => assembler,
            State::Queued(_) => return self.receive_queued(slot, data, end),
            State::Passed(_) => return self.receive_passed(slot, data, end),
            State::Stream(_) => return self.receive_stream(slot, data, end),
            State::KeepAlives(_) => return self.receive_keep_alives(slot, data, end),
            _ => return,
        };
        match assembler.take(&mut data, size_max) {
            Ok(Some(message)) => {
                if assembler.is_gzip() {
                    self.unpacked_bytes += message.len();
                }
                call.end_stage(self.now);
                call.stall = StallClock::default();
                self.dispatch(slot, message);
                if (end || !data.is_empty()) && self.calls.contains(slot as usize) {
                    self.receive(slot, data, end);
                }
            }
            Ok(None) if end => {
                let status = assembler.end(call.method.without_message());
                self.end(slot, &status);
            }
            Ok(None) => {
                let held = assembler.held_bytes().saturating_sub(FRAME_PREFIX_BYTES) as u64;
                if !call.has_booked(Share::Calls, held) {
                    let held = held + call.token_bytes();
                    self.hold_or_refuse(slot, held);
                }
            }
            Err(status) => self.end(slot, &status),
        }
    }

    /// Acts on a complete message.
    fn dispatch(&mut self, slot: u32, message: Bytes) {
        let size = message.len() as u64;
        if !self.try_hold(slot, size) {
            return self.refuse(slot, CALLS_FULL);
        }
        let call = &mut self.calls[slot as usize];
        let method = call.method;
        count(&self.edge.counters().of(method).messages_received);
        let kept = matches!(
            method,
            Method::Range | Method::Txn | Method::Put | Method::DeleteRange
        )
        .then(|| message.clone());
        let question = match self.edge.read(method, message) {
            Ok(asked) if self.edge.is_learner() && !asked.suits_learner() => {
                return self.end(slot, &status::NOT_FOR_LEARNERS);
            }
            Ok(method::Call::Ask(request)) => {
                call.message = kept.filter(|_| match &request {
                    Request::Write(write) => Returned::by(write) != Returned::Nothing,
                    _ => true,
                });
                Question::Unary(request)
            }
            Ok(method::Call::Pages(range)) => Question::Pages(range),
            Ok(method::Call::Respond(frame)) => return self.respond(slot, frame),
            Ok(method::Call::KeepAlive(_) | method::Call::WatchStream(_))
                if self.edge.is_stopping() =>
            {
                return self.end(slot, &status::STOPPED);
            }
            Ok(method::Call::Recipe(recipe)) if recipe.may_wait() && self.edge.is_stopping() => {
                return self.end(slot, &status::STOPPED);
            }
            Ok(method::Call::Recipe(recipe)) => Question::Recipe(recipe),
            Ok(method::Call::KeepAlive(lease)) => {
                let state = std::mem::replace(&mut call.state, State::Waiting);
                if let State::Receiving(assembler) = state {
                    self.open_keep_alives(slot, lease, assembler);
                }
                return;
            }
            Ok(method::Call::WatchStream(request)) => {
                let state = std::mem::replace(&mut call.state, State::Waiting);
                if let State::Receiving(assembler) = state {
                    self.open_stream(slot, request, assembler);
                }
                return;
            }
            Ok(method::Call::Watch(frame)) => {
                call.state = State::Watching(Body { frame });
                return self.advance(slot);
            }
            Err(status) => return self.end(slot, &status),
        };
        if call.needs_leader && !self.has_leader(slot, &question) {
            self.end(slot, &status::NO_LEADER);
        } else {
            self.ask(slot, question);
        }
    }

    fn ask(&mut self, slot: u32, question: Question) {
        if let Question::Unary(Request::Write(write)) = &question {
            // The last point at which a write can wait for the memory of its response.
            let call = &self.calls[slot as usize];
            if call.message.is_some()
                && call.held.0 != Share::Writes
                && self.is_behind_unread(write)
            {
                return self.queue(slot, Share::Writes, 0, 0);
            }
            self.calls[slot as usize].is_write = true;
            self.has_written = true;
        }
        match question {
            Question::Unary(mut request) => {
                self.calls[slot as usize].state = State::Waiting;
                self.allow_cursors(&mut request);
                self.ask_shard(slot, request);
            }
            Question::Recipe(recipe) => self.begin_recipe(slot, recipe),
            Question::Pages(range) => self.begin_range_stream(slot, range),
        }
    }

    /// Submits a request of a call to the shard. Ends the call if the shard's queue is full.
    fn ask_shard(&mut self, slot: u32, request: Request) {
        match self.shard_of(slot, &request) {
            Ok(shard) => self.submit(slot, shard, request),
            Err(refusal) => self.end(slot, &self.edge.explain(refusal)),
        }
    }

    fn shard_of(&self, slot: u32, request: &Request) -> Result<ShardId, Refusal> {
        match request {
            Request::Local(LocalRequest::Checkpoint)
            | Request::Write(WriteRequest::Compact { .. }) => Ok(self.calls[slot as usize].shard),
            _ => self.edge.config.prefixes.shard_of(request),
        }
    }

    /// Returns whether the cluster has several shards, and a call names none of them.
    fn omits_shard(&self, slot: u32) -> bool {
        !self.edge.config.prefixes.is_empty() && !self.calls[slot as usize].names_shard
    }

    /// Reports a call that the root shard serves only because its client has named no shard.
    #[cold]
    fn note_partial(&self, slot: u32, call: PartialCall) {
        if self.omits_shard(slot) {
            let calls = &self.edge.partial_calls;
            calls.note(call, ShardId::ROOT, self.client.address, self.now);
        }
    }

    /// Returns whether the shard of a question has a leader.
    fn has_leader(&self, slot: u32, question: &Question) -> bool {
        let shard = match question {
            Question::Unary(request) => self.shard_of(slot, request).unwrap_or(ShardId::ROOT),
            _ => ShardId::ROOT,
        };
        !self.edge.lacks_leader(shard)
    }

    fn submit(&mut self, slot: u32, shard: ShardId, request: Request) {
        let call = &mut self.calls[slot as usize];
        call.shard = shard;
        let own = self.now + self.edge.config.request_timeout;
        let mut request = ClientRequest {
            interest: None,
            group: 0,
            booked_bytes: match (&call.message, call.held) {
                (None, _) => None,
                (_, (Share::Writes, bytes)) => Some(bytes as u32),
                _ => Some(0),
            },
            ticket: self.session.ticket(u32::from(call.generation) << 16 | slot),
            deadline: call.deadline.map_or(own, |deadline| deadline.min(own)),
            caller: call.caller.clone(),
            request,
        };
        // An unlock must take effect without its client.
        if matches!(call.method, Method::Put | Method::Txn | Method::DeleteRange)
            && request.write_bytes() >= LARGE_WRITE_BYTES
        {
            call.interest = Some(request.make_cancellable());
            let groups = self.held[Share::Calls as usize].groups();
            request.group = groups.map_or(0, Groups::number);
        }
        let source = || self.source(slot);
        if !self.edge.submit(&self.session, shard, request, source) {
            self.refuse(slot, SHARD_FULL);
        }
    }

    fn source(&self, slot: u32) -> Source {
        let path = self.calls[slot as usize].method.path();
        Source::new(path, self.client.address)
    }

    /// Takes the responses of shards. Returns whether there were any.
    pub(crate) fn take_answers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut answers = std::mem::take(&mut self.answers);
        let mut are_ready = self.session.poll_answers(cx, &mut answers).is_ready();
        for answer in answers.drain(..) {
            self.take_answer(answer);
        }
        are_ready |= self.renewal_lane.is_some() && self.take_renewal_answers(cx, &mut answers);
        self.answers = answers;
        self.has_new_awaited = false;
        for slot in std::mem::take(&mut self.awaited) {
            // The call may have ended, and its slot may have another one.
            let state = self.calls.get(slot as usize).map(|call| &call.state);
            if matches!(state, Some(State::Large(large)) if large.1.frame.is_empty()) {
                self.take_piece(slot, cx);
            }
        }
        are_ready |= self.relay.is_some() && self.poll_relay(cx);
        let streams = self.inbox.take(cx);
        for slot in &streams {
            if self.calls.contains(*slot as usize) {
                self.advance(*slot);
            }
        }
        are_ready |= !self.queues.is_unused() && self.admit_queued(cx);
        are_ready || !streams.is_empty()
    }

    /// Notes that the responses of this turn are sent.
    pub(crate) fn note_sent(&mut self) {
        if std::mem::take(&mut self.has_sampled) {
            let sampled = &self.edge.counters().sampled;
            sampled.note_sent(self.now, self.edge.clock.now());
        }
    }

    /// Has the next pass look for the next piece of a call.
    fn await_piece(&mut self, slot: u32) {
        self.has_new_awaited = true;
        if !self.awaited.contains(&slot) {
            self.awaited.push(slot);
        }
    }

    /// Takes a response to the call it belongs to, if that is still there.
    fn take_answer(&mut self, mut answer: Answer) {
        // A fresh response of the only shard has the right term.
        if !self.edge.config.prefixes.is_empty() {
            answer.header = self.edge.public_header(answer.header);
        }
        let slot = answer.ticket.request & 0xffff;
        let generation = answer.ticket.request >> 16;
        let Some(call) = self.calls.get_mut(slot as usize) else {
            return;
        };
        if u32::from(call.generation) != generation {
            return;
        }
        let asked = call.asked;
        match &mut call.state {
            State::Waiting => {
                if let Err(Refusal::NeedsRoom(size)) = answer.result {
                    return self.book_write(slot, size.into());
                }
                let begun = answer.begun.max(asked).min(self.now);
                let stages = Stages {
                    receiving: asked.since(call.began),
                    queued: begun.since(asked),
                    executing: self.now.since(begun),
                };
                let (method, address) = (call.method, self.client.address);
                let is_large =
                    matches!(&answer.result, Ok(response) if large_message::is_large(response));
                if call.message.is_some()
                    && !call.is_write
                    && !self.book_response(slot, &answer.result, is_large)
                {
                    return;
                }
                self.edge
                    .notes
                    .stages(method, answer.result.is_ok(), stages, address);
                let call = &mut self.calls[slot as usize];
                if answer.result.is_ok() {
                    let answered = Answered {
                        method,
                        shard: call.shard,
                        began: call.began,
                        answer: &answer,
                        now: self.now,
                    };
                    let sampled = &self.edge.counters().sampled;
                    self.has_sampled |= sampled.observe(&answered, &self.edge.config.milestones);
                }
                (call.message, call.executed) = (None, Some((begun, self.now)));
                let mut response = match answer.result {
                    Ok(response) => response,
                    Err(Refusal::TooManyRequests) => return self.refuse(slot, SHARD_FULL),
                    Err(refusal) => return self.end(slot, &refusal.into()),
                };
                if let Response::Lease(LeaseResponse::Granted { ttl_seconds, .. }) = response {
                    RARE.lease_seconds.observe(ttl_seconds as f64);
                } else if matches!(response, Response::Compact) {
                    self.note_partial(slot, PartialCall::Compaction);
                } else if let Response::Shards(shards) = &mut response {
                    let figures = shards.iter_mut().map(|it| (it.id, &mut it.figures));
                    self.edge.config.metrics.shard_list.figures(figures);
                }
                if is_large {
                    return self.begin_large(slot, answer.header, response);
                }
                match method::encode(&self.edge.identity, &answer.header, response) {
                    Ok(frame) => self.respond(slot, frame),
                    Err(status) => self.drop_response(slot, &status),
                }
            }
            State::Cancelled => drop(self.remove(slot)),
            _ => {}
        }
    }

    /// Ends a call for want of room.
    fn refuse(&mut self, slot: u32, reason: &'static str) {
        self.note_overload(reason);
        self.end(slot, &status::TOO_MANY_REQUESTS);
    }

    fn note_overload(&self, reason: &'static str) {
        let user = self.user.as_deref().or(self.client.common_name.as_deref());
        self.edge
            .notes
            .overload_of(self.client.address, user, reason);
    }

    /// Counts the memory of this connection for the user of a call's token. The root shard knows that user, so the first
    /// attempt may only ask. Light connections do not ask.
    fn find_user(&mut self, slot: u32) {
        let caller = &self.calls[slot as usize].caller;
        if !self.lacks_user() {
            return;
        }
        let source = self.edge.observer.with_user(self.source(slot), caller);
        if let Some(name) = source.user_name() {
            let groups = Groups::of(self.client.address, Some(name));
            self.held.iter_mut().for_each(|held| held.regroup(groups));
            self.user = Some(name.into());
        }
    }

    /// Returns whether this connection is heavy, and is charged to no user.
    fn lacks_user(&self) -> bool {
        self.user.is_none()
            && self
                .held
                .iter()
                .any(|held| held.bytes() >= GROUP_STEP_BYTES)
    }

    /// Ends a call with a status.
    fn end(&mut self, slot: u32, status: &Status) {
        if self.renewal_streams > 0 && self.defer_end(slot, status) {
            return;
        }
        let call = self.remove_with(slot, status.code);
        if status.code != Code::Ok {
            RARE.note_error(status);
        }
        match call.has_begun {
            true => self.sink.finish(call.stream, status),
            false => self
                .sink
                .reject(call.stream, call.content_type.as_deref(), status),
        }
    }

    /// Ends a call without a status, because the client does not read.
    fn abandon(&mut self, slot: u32) {
        let call = self.remove(slot);
        self.sink.reset(call.stream);
    }

    /// Handles the client's end of a call. A call that the shard works on keeps its slot until the response: clients that
    /// cancel at once can have no more calls under way than others.
    pub(crate) fn cancel(&mut self, slot: u32) {
        let call = &mut self.calls[slot as usize];
        let is_asking = match &call.state {
            State::Recipe(_) => return self.cancel_recipe(slot),
            State::Waiting => true,
            _ => false,
        };
        if is_asking {
            (call.state, call.interest) = (State::Cancelled, None);
        } else {
            self.remove(slot);
        }
    }

    /// Removes a call that gets no status.
    fn remove(&mut self, slot: u32) -> Call {
        self.remove_with(slot, Code::Canceled)
    }

    fn remove_with(&mut self, slot: u32, code: Code) -> Call {
        self.account(slot, Share::Calls, 0);
        let call = self.calls.remove(slot as usize);
        self.renewal_streams -= usize::from(call.method == Method::LeaseKeepAlive);
        let (method, took) = (call.method, self.now.since(call.began));
        let core = self.edge.counters();
        core.latencies.observe(method, took, || CallDetails {
            shard: call.shard,
            stages: call.stages(self.now),
            end: self.now,
            is_passed: matches!(call.state, State::Passed(_)),
        });
        let counters = core.of(method);
        count(&counters.handled[code as usize]);
        counters.durations[usize::from(code == Code::Ok)].observe(took);
        // etcd counts an error as a message too.
        if method.shape() == Shape::Unary {
            count(&counters.messages_sent);
        }
        self.edge.config.metrics.observe(method, took);
        match &call.state {
            State::Stream(stream) => self.edge.watches.close(stream.number),
            State::Queued(queued) => self.queues.remove(queued),
            State::Passed(_) => self.relay().close(slot),
            _ => {}
        }
        call
    }

    /// Returns whether the connection and the core may hold this many bytes more.
    fn has_room(&self, share: Share, more: u64) -> bool {
        let held = &self.held[share as usize];
        held.bytes() as u64 + more <= self.edge.connection_bytes_max(share)
            && match share {
                Share::Watches => held.has_fair_room(more),
                _ => self.edge.budget.admits(share, more, Urgency::Normal),
            }
    }

    /// Returns whether unread responses leave no room for that of a write, whatever its size. Those of another connection
    /// do not stop writes of single keys, which is what Kubernetes sends.
    fn is_behind_unread(&self, write: &WriteRequest) -> bool {
        let own = self.held[Share::Writes as usize].bytes() as u64;
        own > self.edge.connection_bytes_max(Share::Writes)
            || !self.edge.budget.admits(Share::Writes, 0, Urgency::High)
                && (own > 0 || Returned::by(write) == Returned::Ranges)
    }

    /// Sets what a call holds, beside what every call costs.
    fn hold(&mut self, slot: u32, share: Share, bytes: u64) {
        self.account(slot, share, EDGE_CALL_BYTES + bytes);
    }

    /// Sets the memory of a call in the share of calls. If the growth does not fit, ends the call.
    fn hold_or_refuse(&mut self, slot: u32, bytes: u64) {
        if !self.try_hold(slot, bytes) {
            self.refuse(slot, CALLS_FULL);
        }
    }

    /// Sets the memory of a call in the share of calls. Returns false if the growth does not fit.
    fn try_hold(&mut self, slot: u32, bytes: u64) -> bool {
        let (share, before) = self.calls[slot as usize].held;
        if matches!(share, Share::Calls) && before == EDGE_CALL_BYTES + bytes
            || matches!(share, Share::Loans) && before >= EDGE_CALL_BYTES + bytes
        {
            return true;
        }
        let more = (EDGE_CALL_BYTES + bytes).saturating_sub(before);
        let fits = more == 0
            || self.has_room(Share::Calls, more)
            || self.calls[slot as usize].method.is_urgent()
                && self.edge.budget.admits(Share::Calls, more, Urgency::High)
                && self.held[Share::Calls as usize].bytes() as u64 + more
                    <= self.edge.connection_bytes_max(Share::Calls) + EDGE_URGENT_BYTES;
        if fits {
            self.hold(slot, Share::Calls, bytes);
        }
        fits
    }

    /// Sets what is counted for a call.
    fn account(&mut self, slot: u32, share: Share, bytes: u64) {
        let held = &mut self.calls[slot as usize].held;
        let (share_before, before) = std::mem::replace(held, (share, bytes));
        let held = &self.held[share as usize];
        if share == share_before {
            return held.set(held.bytes() - before as usize + bytes as usize);
        }
        self.held[share_before as usize].release(before as usize);
        held.add(bytes as usize);
    }
}

impl<S: Sink> Drop for Calls<S> {
    fn drop(&mut self) {
        for slot in self.find(|_| true) {
            self.remove(slot);
        }
    }
}

/// Reason to refuse a call.
const CALLS_FULL: &str = "requests and responses exceed their memory budget";

const SHARD_FULL: &str = "the shard has no room for further requests of this kind";

/// Reason to refuse a large response.
const LISTINGS_FULL: &str = "unread responses to reads exceed their memory budget";

/// Reason to refuse a write that returns values.
const WRITES_FULL: &str = "unread responses to writes exceed their memory budget";

/// Returns a slot as tickets have it. Streams are limited, and calls with them.
fn slot_number(slot: usize) -> u32 {
    u32::from(u16::try_from(slot).expect("calls are limited to 2^16"))
}
