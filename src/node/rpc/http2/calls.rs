//! The calls of one HTTP/2 connection: from received messages to questions, and from answers to frames.
//!
//! A call moves through the states of `call::State`, and its bytes are counted at every step. Nothing here waits, and
//! nothing here knows the socket.

mod backups;
mod keep_alives;
mod large;
mod moving;
mod pages;
mod recipes;
mod sending;

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::limits::{
    EDGE_CALL_BYTES, EDGE_CONNECTION_WINDOW_BYTES, EDGE_HEADER_LIST_BYTES_MAX, EDGE_IDLE_CALLS_MAX,
    EDGE_STALL_MS_MAX, EDGE_STALL_MS_SHORT, EDGE_STREAM_WINDOW_BYTES, EDGE_STREAMS_MAX,
    EDGE_TURN_UNPACKED_BYTES_MAX, EDGE_URGENT_BYTES,
};
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::{
    Answer, Caller, ClientRequest, LeaseResponse, LocalRequest, Refusal, Request, Response,
    WriteRequest,
};
use kontiki_etcd::api::form;
use kontiki_etcd::api::large::{self as large_message, Returned};
use kontiki_etcd::api::method::{self, Context as CallContext, Method, Shape};
use kontiki_etcd::api::pb::etcdserverpb::WatchRequest;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Closed, Connection, Event, Head, Reason, Settings};
use slab::Slab;

pub(super) use self::moving::MovingCalls;
use crate::driver::router::Session;
use crate::rpc::call::{Body, Call, Question, State, Stream};
use crate::rpc::counters::{Stages, count};
use crate::rpc::edge::Edge;
use crate::rpc::grpc::{self, Assembler, RequestFields};
use crate::rpc::memory::{Held, Share, Urgency};
use crate::rpc::metrics::RARE;
use crate::rpc::observer::Source;
use crate::rpc::room::Room;
use crate::rpc::watches::Inbox;
use crate::rpc::{Client, Offer};

/// The calls of a connection, with the connection as HTTP/2 sees it.
pub(super) struct Calls {
    edge: Rc<Edge>,
    pub(super) client: Client,
    session: Session,
    pub(super) connection: Connection<RequestFields>,
    calls: Slab<Call>,
    calls_max: usize,
    generation: u16,
    /// Bytes counted for all calls, by [`Share`].
    held: [Held; Share::COUNT],
    /// Bytes of large messages that may still be sent in this pass.
    room: usize,
    /// Bytes of compressed messages that were unpacked in this turn.
    unpacked_bytes: usize,
    /// Unsent bytes above which nothing more is written, in this turn.
    pub(super) output_bytes_max: usize,
    /// Calls with something to send that wait for room.
    waiting_for_room: VecDeque<u32>,
    /// Turns of its large responses for pages. Made for the first of them.
    page_turns: Option<Rc<Room>>,
    /// Streams of renewals with new messages in the input at hand.
    renewing: Vec<u32>,
    /// Open streams of renewals.
    renewal_streams: usize,
    /// Watch streams with something to send.
    inbox: Rc<Inbox>,
    /// Requests for pages that are not ready, and large responses whose next piece is awaited.
    pages: Vec<u32>,
    /// Whether one of them was added since they were looked at.
    has_new_page: bool,
    /// Requests for pages, ready or not.
    page_count: usize,
    /// Backups whose next message is awaited.
    backups: Vec<u32>,
    /// Whether one of them was added since they were looked at.
    has_new_backup: bool,
    /// Whether a call has submitted a write, or begun a recipe that may write.
    pub(super) has_written: bool,
    answers: Vec<Answer>,
    now: Instant,
}

/// Time as HTTP/2 takes it.
fn time(now: Instant) -> Duration {
    Duration::from_nanos(now.0)
}

/// Returns the settings of a client's connection.
pub(in crate::rpc) fn server_settings(edge: &Edge, client: &Client) -> Settings {
    let streams_max = edge
        .config
        .streams_per_connection_max
        .clamp(1, EDGE_STREAMS_MAX);
    // etcd serves gRPC through its HTTP server on such a port, and that has no rule for pings.
    let ping_interval_min = match client.has_tls && client.offer != Offer::Calls {
        true => Duration::ZERO,
        false => edge.config.keepalive_min_time,
    };
    Settings {
        streams_max,
        stream_window_bytes: EDGE_STREAM_WINDOW_BYTES,
        connection_window_bytes: EDGE_CONNECTION_WINDOW_BYTES,
        header_list_bytes_max: EDGE_HEADER_LIST_BYTES_MAX,
        ping_interval_min,
        seed: edge.clock.wall().as_nanos() as u64,
        ..Settings::default()
    }
}

impl Calls {
    pub(super) fn new(edge: Rc<Edge>, client: Client, now: Instant) -> Calls {
        let settings = server_settings(&edge, &client);
        let streams_max = settings.streams_max;
        Calls {
            client,
            session: edge.router.open(),
            connection: Connection::server(settings, time(now)),
            calls: Slab::new(),
            // Cancelled calls stay until the shard's response, hence twice.
            calls_max: 2 * streams_max as usize,
            generation: 0,
            held: Share::ALL.map(|(share, _)| edge.budget.hold(share)),
            room: 0,
            unpacked_bytes: 0,
            output_bytes_max: 0,
            waiting_for_room: VecDeque::new(),
            page_turns: None,
            renewing: Vec::new(),
            renewal_streams: 0,
            inbox: Rc::default(),
            pages: Vec::new(),
            has_new_page: false,
            page_count: 0,
            backups: Vec::new(),
            has_new_backup: false,
            has_written: false,
            answers: Vec::new(),
            now,
            edge,
        }
    }

    pub(super) fn begin_turn(&mut self, now: Instant) {
        self.now = now;
        self.unpacked_bytes = 0;
        self.output_bytes_max = self.edge.budget.output_bytes_max();
        let output = self.connection.output();
        let left = std::mem::replace(output, self.edge.budget.buffers.take_output());
        output.extend_from_slice(&left);
    }

    /// Returns whether the rest of the input is for the next turn, because unpacking messages takes long.
    pub(super) fn is_sated(&self) -> bool {
        self.unpacked_bytes >= EDGE_TURN_UNPACKED_BYTES_MAX
    }

    /// Returns whether the input has to wait for responses of the shard. Renewals must not wait, so only the budgets limit
    /// their connections.
    pub(super) fn is_held_back(&self) -> bool {
        self.renewal_streams == 0 && self.session.has_used_share()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns whether there may be more to send in the next pass.
    pub(super) fn has_more(&self) -> bool {
        self.room == 0 || self.has_new_backup || self.has_new_page
    }

    /// Frees what a waiting connection does not need.
    pub(super) fn end_turn(&mut self) {
        let output = self.connection.output();
        if output.capacity() > 0 {
            // Output is left only while the connection closes.
            let left = output.clone();
            self.edge
                .budget
                .buffers
                .give_output(std::mem::replace(output, left));
        }
    }

    /// Frees the room that a burst of calls has left behind.
    fn shrink(&mut self) {
        if self.calls.is_empty() && self.calls.capacity() > EDGE_IDLE_CALLS_MAX {
            self.calls = Slab::new();
            self.answers = Vec::new();
            self.waiting_for_room = VecDeque::new();
            self.pages = Vec::new();
            self.session.shrink();
            self.connection.shrink();
        }
    }

    /// Begins the shutdown: no new calls, and those under way end.
    pub(super) fn finish(&mut self) {
        self.connection.finish();
        // These end only here.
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
                call.recipe.end(status::STOPPED);
            }
        }
    }

    /// Returns the slots of some calls.
    fn find(&self, wanted: impl Fn(&Call) -> bool) -> Vec<u32> {
        let calls = self.calls.iter().filter(|(_, call)| wanted(call));
        calls.map(|(slot, _)| slot_number(slot)).collect()
    }

    /// Handles the frames that the client has sent.
    pub(super) fn receive(&mut self, input: &mut &[u8]) -> Result<(), Closed> {
        while !self.is_sated()
            && !self.is_held_back()
            && let Some(event) = self.connection.poll(input, time(self.now))?
        {
            match event {
                Event::Head {
                    stream,
                    fields,
                    end,
                    ..
                } => self.begin(stream, &fields, end),
                Event::Data {
                    stream,
                    token,
                    data,
                    end,
                } => {
                    // The budgets count these bytes from here on.
                    self.connection.release(stream, data.len());
                    self.receive_message(token as u32, data, end);
                }
                Event::Trailers { token, .. } => self.receive_message(token as u32, &[], true),
                Event::Reset { token, .. } => self.cancel(token as u32),
            }
        }
        // One request for all messages of a stream that came together.
        while let Some(slot) = self.renewing.pop() {
            if self.calls.contains(slot as usize) {
                self.renew(slot);
            }
        }
        Ok(())
    }

    /// Begins a call.
    fn begin(&mut self, stream: u32, fields: &RequestFields, end: bool) {
        count(&self.edge.counters().calls);
        if 2 * self.connection.stream_count() >= self.calls_max && !self.client.is_gateway {
            let streams_max = self.calls_max / 2;
            self.edge
                .note_stream_limit(self.client.address, streams_max);
        }
        if let Some(page) = fields.page() {
            return self.begin_page(stream, page.clone(), end);
        }
        if matches!(self.client.offer, Offer::Http | Offer::Probes) {
            return grpc::with_only_status("404", None, &status::NO_CALLS_HERE, |head| {
                self.connection.send_head(stream, head, true);
            });
        }
        let head = match fields.check() {
            Ok(head) => head,
            Err(refused) => {
                let content_type = fields.response_content_type();
                return grpc::with_only_status(
                    refused.http_status,
                    content_type.as_deref(),
                    &refused.status,
                    |head| self.connection.send_head(stream, head, true),
                );
            }
        };
        if self.calls.len() >= self.calls_max {
            self.edge
                .note_overload("too many cancelled calls on one connection", self.now);
            return grpc::with_only_status("200", None, &status::TOO_MANY_REQUESTS, |head| {
                self.connection.send_head(stream, head, true);
            });
        }
        count(&self.edge.counters().of(head.method).started);
        let by_minor =
            &self.edge.counters().by_client[usize::from(head.method.shape() != Shape::Unary)];
        count(&by_minor[usize::from(fields.client_minor)]);
        let assembler = Assembler::new(head.is_gzip);
        let caller = match head.method {
            // Clients send their old token when they ask for a new one.
            Method::Authenticate => Caller::Anonymous,
            _ => self
                .edge
                .caller(fields.token.as_ref(), self.client.common_name.as_ref()),
        };
        let (token, token_bytes) = match (head.method, &fields.token) {
            (Method::Watch, Some(token)) => (Some(token.clone()), token.size_bytes()),
            _ => (None, 0),
        };
        let slot = self.insert(Call {
            method: Some(head.method),
            shard: fields.shard,
            caller,
            token,
            needs_leader: head.needs_leader,
            content_type: fields.response_content_type(),
            deadline: head.timeout.map(|timeout| self.now + timeout),
            ..Call::new(stream, State::Receiving(assembler), self.now)
        });
        if !self.admits(slot, EDGE_CALL_BYTES + token_bytes) {
            return self.refuse(slot, CALLS_FULL);
        }
        self.hold(slot, Share::Calls, token_bytes);
        if fields.shard.place() >= self.edge.config.prefixes.shard_count() {
            self.end(slot, &status::NO_SUCH_SHARD);
        } else if head.needs_leader
            && head.method.shape() != Shape::Unary
            && self.edge.lacks_leader(ShardId::ROOT, self.now)
        {
            self.end(slot, &status::NO_LEADER);
        } else if end {
            self.end(slot, &head.method.without_message());
        }
    }

    /// Gives a call its slot, and has the events of its stream name it.
    fn insert(&mut self, mut call: Call) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        call.generation = self.generation;
        self.renewal_streams += usize::from(call.method == Some(Method::LeaseKeepAlive));
        let stream = call.stream;
        let slot = slot_number(self.calls.insert(call));
        self.connection.set_token(stream, u64::from(slot));
        slot
    }

    /// Takes part of a call's message. What follows the message of a unary call is ignored.
    fn receive_message(&mut self, slot: u32, mut data: &[u8], end: bool) {
        let size_max = self.edge.message_size_bytes_max();
        let call = &mut self.calls[slot as usize];
        let assembler = match &mut call.state {
            State::Receiving(assembler) => {
                call.touched = self.now;
                assembler
            }
            State::PageBody(_) => return self.receive_page_body(slot, data, end),
            State::Stream(_) => return self.receive_stream(slot, data),
            State::KeepAlives(_) => return self.receive_keep_alives(slot, data, end),
            _ => return,
        };
        match assembler.take(&mut data, size_max) {
            Ok(Some(message)) => {
                if assembler.is_gzip() {
                    self.unpacked_bytes += message.len();
                }
                self.dispatch(slot, message);
                if (end || !data.is_empty()) && self.calls.contains(slot as usize) {
                    self.receive_message(slot, data, end);
                }
            }
            Ok(None) if end => {
                let empty = call
                    .method
                    .map_or(status::NO_MESSAGE, Method::without_message);
                let status = assembler.end(empty);
                self.end(slot, &status);
            }
            Ok(None) => {
                let held = assembler.held_bytes() as u64 + call.token_bytes();
                let more = held.saturating_sub(call.held.1);
                if self.admits(slot, more) {
                    self.hold(slot, Share::Calls, held);
                } else {
                    self.refuse(slot, CALLS_FULL);
                }
            }
            Err(status) => self.end(slot, &status),
        }
    }

    /// Takes messages of a watch stream. Its watches go on after the last one.
    fn receive_stream(&mut self, slot: u32, mut data: &[u8]) {
        let size_max = self.edge.message_size_bytes_max();
        let call = &self.calls[slot as usize];
        if let (State::Stream(stream), Some(token)) = (&call.state, &call.token) {
            let caller = self.edge.caller(Some(token), None);
            self.edge.watches.set_caller(stream.number, caller);
        }
        while !data.is_empty() {
            let State::Stream(stream) = &mut self.calls[slot as usize].state else {
                return;
            };
            let request = match stream.assembler.take(&mut data, size_max) {
                Ok(Some(message)) => form::decode(message),
                Ok(None) => break,
                Err(status) => Err(status),
            };
            count(&self.edge.counters().of(Method::Watch).messages_received);
            match request {
                Ok(request) => self
                    .edge
                    .watches
                    .receive(&self.edge, stream.number, request),
                Err(status) => return self.end(slot, &status),
            }
        }
        self.hold_stream(slot);
    }

    /// Counts what a watch stream holds. Without room its watches wait, so that is no reason to end it.
    fn hold_stream(&mut self, slot: u32) {
        let call = &self.calls[slot as usize];
        if let State::Stream(stream) = &call.state {
            let watches = self.edge.watches.held_bytes(stream.number) + call.token_bytes();
            let held = watches + stream.body.held_bytes() + stream.assembler.held_bytes() as u64;
            self.hold(slot, Share::Watches, held);
        }
    }

    /// Opens a watch stream with its first message.
    fn open_stream(&mut self, slot: u32, request: WatchRequest, assembler: Assembler) {
        let call = &mut self.calls[slot as usize];
        if let Some(token) = &call.token {
            call.caller = self.edge.caller(Some(token), None);
        }
        let watches = &self.edge.watches;
        let source = Source::new(Method::Watch.path(), self.client.address);
        let client = (
            call.caller.clone(),
            self.edge.with_user(source, &call.caller),
        );
        let number = watches.open(&self.inbox, slot, call.needs_leader, client);
        call.state = State::Stream(Box::new(Stream {
            number,
            assembler,
            body: Body::default(),
        }));
        watches.receive(&self.edge, number, request);
        self.hold_stream(slot);
    }

    /// Acts on a complete message.
    fn dispatch(&mut self, slot: u32, message: Bytes) {
        let size = message.len() as u64;
        if !self.admits(slot, size) {
            return self.refuse(slot, CALLS_FULL);
        }
        self.hold(slot, Share::Calls, size);
        let context = CallContext {
            limits: &self.edge.form,
            wall: &|| self.edge.clock.wall(),
            random: &|| self.edge.random(),
            stopping: self.edge.is_stopping(),
        };
        let call = &mut self.calls[slot as usize];
        let Some(method) = call.method else {
            return;
        };
        count(&self.edge.counters().of(method).messages_received);
        let question = match method.read(message, &context) {
            Ok(asked) if self.edge.is_learner() && !asked.suits_learner() => {
                return self.end(slot, &status::NOT_FOR_LEARNERS);
            }
            Ok(method::Call::Ask(request)) => Question::Unary(request),
            Ok(method::Call::Pages(range)) => Question::Pages(range),
            Ok(method::Call::Backup(backup)) => Question::Backup(backup),
            Ok(method::Call::Respond(frame)) => return self.respond(slot, frame),
            Ok(
                method::Call::KeepAlive(_) | method::Call::WatchStream(_) | method::Call::Recipe(_),
            ) if self.edge.is_stopping() => {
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
            // The last point at which a write can be rejected for the memory of its response.
            if !self.has_room(Share::Writes, 0) && self.needs_room(write) {
                return self.refuse(slot, WRITES_FULL);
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
            Question::Backup(backup) => self.begin_backup(slot, backup),
            Question::Pages(range) => self.begin_range_stream(slot, range),
        }
    }

    /// Submits a request of a call to the shard. Ends the call if the shard's queue is full.
    fn ask_shard(&mut self, slot: u32, request: Request) {
        self.ask_shard_within(slot, self.edge.config.request_timeout, request);
    }

    /// Submits a request that the shard may take this long for.
    fn ask_shard_within(&mut self, slot: u32, time_max: Duration, request: Request) {
        match self.shard_of(slot, &request) {
            Ok(shard) => self.submit(
                slot,
                shard,
                time_max,
                self.calls[slot as usize].caller.clone(),
                request,
            ),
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

    /// Returns whether the shard of a question has a leader.
    fn has_leader(&self, slot: u32, question: &Question) -> bool {
        let shard = match question {
            Question::Unary(request) => self.shard_of(slot, request).unwrap_or(ShardId::ROOT),
            _ => ShardId::ROOT,
        };
        !self.edge.lacks_leader(shard, self.edge.clock.now())
    }

    fn submit(
        &mut self,
        slot: u32,
        shard: ShardId,
        time_max: Duration,
        caller: Caller,
        request: Request,
    ) {
        let call = &mut self.calls[slot as usize];
        call.shard = shard;
        let own = self.now + time_max;
        let request = ClientRequest {
            ticket: self.session.ticket(u32::from(call.generation) << 16 | slot),
            deadline: call.deadline.map_or(own, |deadline| deadline.min(own)),
            caller,
            request,
        };
        let source = || self.source(slot);
        if !self.edge.submit(&self.session, shard, request, source) {
            self.refuse(slot, "the shard's request queue is full");
        }
    }

    fn source(&self, slot: u32) -> Source {
        let path = self.calls[slot as usize].method.map_or("", Method::path);
        Source::new(path, self.client.address)
    }

    /// Takes the responses of shards. Returns whether there were any.
    pub(super) fn take_answers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut answers = std::mem::take(&mut self.answers);
        let are_ready = self.session.poll_answers(cx, &mut answers).is_ready();
        for answer in answers.drain(..) {
            self.take_answer(answer);
        }
        self.answers = answers;
        self.take_pages(cx);
        let are_ready = self.take_backups(cx) || are_ready;
        let streams = self.inbox.take(cx);
        for slot in &streams {
            if self.calls.contains(*slot as usize) {
                self.advance(*slot);
            }
        }
        are_ready || !streams.is_empty()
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
        let asked = std::mem::replace(&mut call.touched, self.now);
        match &mut call.state {
            State::Waiting => {
                if let Some(method) = call.method {
                    let begun = answer.begun.max(asked).min(self.now);
                    let stages = Stages {
                        receiving: asked.since(call.began),
                        queued: begun.since(asked),
                        executing: self.now.since(begun),
                    };
                    self.edge.note_stages(
                        method,
                        answer.result.is_ok(),
                        stages,
                        self.client.address,
                    );
                }
                let response = match answer.result {
                    Ok(response) => response,
                    Err(refusal) => return self.end(slot, &refusal.into()),
                };
                if let Response::Lease(LeaseResponse::Granted { ttl_seconds, .. }) = response {
                    RARE.lease_seconds.observe(ttl_seconds as f64);
                }
                if large_message::is_large(&response) {
                    return self.begin_large(slot, answer.header, response);
                }
                match method::encode(&self.edge.identity, &answer.header, response) {
                    Ok(frame) => self.respond(slot, frame),
                    Err(status) => self.drop_response(slot, &status),
                }
            }
            State::KeepAlives(_) => self.take_renewed(slot, answer),
            State::Backup(_) => self.take_checkpoint(slot, answer),
            State::Cancelled => drop(self.remove(slot)),
            State::Page(_)
            | State::Receiving(_)
            | State::Large(_)
            | State::PageBody(_)
            | State::Pieces(_)
            | State::Sending(_)
            | State::Stream(_)
            | State::Recipe(_)
            | State::Watching(_) => {}
        }
    }

    /// Ends calls after their deadline, those with stalled clients, and streams that lack the leader that they require.
    pub(super) fn end_late(&mut self, now: Instant) {
        self.now = now;
        self.shrink();
        let stall = Duration::from_millis(EDGE_STALL_MS_MAX);
        let is_leaderless = self.edge.ends_leaderless_streams(ShardId::ROOT, now);
        for slot in self.find(|_| true) {
            let call = &self.calls[slot as usize];
            let is_late = call.deadline.is_some_and(|deadline| deadline <= now);
            let is_stalled = now.since(call.touched) >= stall;
            let is_in_the_way = !call.is_write
                && (self.edge.has_waiting_readers()
                    || self
                        .page_turns
                        .as_ref()
                        .is_some_and(|own| own.is_contended()))
                && now.since(call.touched) >= Duration::from_millis(EDGE_STALL_MS_SHORT);
            let lacks_leader = is_leaderless
                && call.needs_leader
                && call
                    .method
                    .is_some_and(|method| method.shape() != Shape::Unary);
            match &call.state {
                // Watch streams end by the shards of their watches.
                State::Receiving(_) | State::Watching(_) if lacks_leader => {
                    self.end(slot, &status::NO_LEADER);
                }
                State::KeepAlives(stream) if lacks_leader && stream.body.frame.is_empty() => {
                    self.end(slot, &status::NO_LEADER);
                }
                State::Recipe(call) if lacks_leader => call.recipe.end(status::NO_LEADER),
                // The shard has the deadline, and responds.
                State::Page(_) | State::Waiting | State::Cancelled => {}
                State::PageBody(_) if is_stalled => self.abandon(slot),
                State::Pieces(rest)
                    if !rest.1.frame.is_empty() && (is_stalled || is_in_the_way) =>
                {
                    self.abandon(slot);
                }
                State::PageBody(_) | State::Pieces(_) => {}
                State::Large(large)
                    if !large.1.frame.is_empty() && (is_late || is_stalled || is_in_the_way) =>
                {
                    self.abandon(slot);
                }
                State::Large(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::Large(_) => {}
                State::Stream(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                // The watches decide when a client that reads nothing holds too much.
                State::Stream(stream) => {
                    if let Some(status) = self.edge.watches.aborted(stream.number) {
                        self.end(slot, &status);
                    }
                }
                State::KeepAlives(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::KeepAlives(stream) if !stream.body.frame.is_empty() && is_stalled => {
                    self.abandon(slot);
                }
                State::KeepAlives(_) => {}
                State::Recipe(call) if is_late => call.recipe.end(status::DEADLINE_EXCEEDED),
                State::Recipe(_) => {}
                // The shard has the deadline.
                State::Backup(backup) if backup.messages.is_none() => {}
                State::Backup(_) if is_late => self.end(slot, &status::DEADLINE_EXCEEDED),
                State::Backup(backup) if !backup.body.frame.is_empty() && is_stalled => {
                    self.abandon(slot);
                }
                State::Backup(_) => {}
                State::Sending(_) if is_late || is_stalled => self.abandon(slot),
                State::Receiving(_) if !is_late && is_stalled => self.park_or_abandon(slot),
                State::Receiving(_) | State::Watching(_) if is_late => {
                    self.end(slot, &status::DEADLINE_EXCEEDED);
                }
                State::Receiving(_) | State::Watching(_) | State::Sending(_) => {}
            }
        }
    }

    /// Ends a call whose message does not come. An unused stream stays, but leaves the budget of requests.
    fn park_or_abandon(&mut self, slot: u32) {
        let call = &self.calls[slot as usize];
        let is_parked = matches!(call.held.0, Share::Watches);
        if !call.is_unused_stream() {
            self.abandon(slot);
        } else if is_parked || self.has_room(Share::Watches, call.held.1) {
            self.account(slot, Share::Watches, call.held.1);
        } else {
            self.refuse(
                slot,
                "watches and unused streams exceed their memory budget",
            );
        }
    }

    /// Ends a call for want of room.
    fn refuse(&mut self, slot: u32, reason: &'static str) {
        self.edge.note_overload(reason, self.now);
        self.end(slot, &status::TOO_MANY_REQUESTS);
    }

    /// Ends a call with a status.
    fn end(&mut self, slot: u32, status: &Status) {
        let call = self.remove_with(slot, status.code);
        if status.code != Code::Ok {
            RARE.note_error(status);
        }
        if call.method.is_none() {
            // The end of a page has no fields.
            return match call.has_begun {
                true => drop(self.connection.send_data(call.stream, &[], true)),
                false => self.connection.reset(call.stream, Reason::REFUSED_STREAM),
            };
        }
        let send = |head: &Head<'_>| self.connection.send_head(call.stream, head, true);
        if call.has_begun {
            grpc::with_end(status, send);
        } else {
            grpc::with_only_status("200", call.content_type.as_deref(), status, send);
        }
    }

    /// Ends a call without a status, because the client does not read.
    fn abandon(&mut self, slot: u32) {
        let call = self.remove(slot);
        self.connection.reset(call.stream, Reason::CANCEL);
    }

    /// Handles the client's end of a call. A call that the shard works on keeps its slot until the response: clients that
    /// cancel at once can have no more calls under way than others.
    fn cancel(&mut self, slot: u32) {
        let call = &mut self.calls[slot as usize];
        let is_asking = match &call.state {
            State::Recipe(_) => return self.cancel_recipe(slot),
            State::Waiting => true,
            State::KeepAlives(stream) => stream.is_asking,
            State::Backup(backup) => backup.messages.is_none(),
            _ => false,
        };
        if is_asking {
            call.state = State::Cancelled;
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
        self.page_count -= usize::from(call.method.is_none());
        self.renewal_streams -= usize::from(call.method == Some(Method::LeaseKeepAlive));
        if let Some(method) = call.method {
            let core = self.edge.counters();
            core.latencies.observe(method, call.began, self.now);
            let counters = core.of(method);
            count(&counters.handled[code as usize]);
            counters.durations[usize::from(code == Code::Ok)].observe(self.now.since(call.began));
            // etcd counts an error as a message too.
            if method.shape() == Shape::Unary {
                count(&counters.messages_sent);
            }
            self.edge
                .config
                .metrics
                .observe(method, self.now.since(call.began));
        }
        if let State::Stream(stream) = &call.state {
            self.edge.watches.close(stream.number);
        }
        call
    }

    /// Returns whether the connection and the core may hold this many bytes more.
    fn has_room(&self, share: Share, more: u64) -> bool {
        self.held[share as usize].bytes() as u64 + more <= self.edge.connection_bytes_max(share)
            && self.edge.budget.admits(share, more, Urgency::Normal)
    }

    /// Returns whether a write is rejected while the responses to writes fill their budget. Unread responses of another
    /// connection do not stop writes of single keys, which is what Kubernetes sends.
    fn needs_room(&self, write: &WriteRequest) -> bool {
        match Returned::by(write) {
            Returned::Nothing => false,
            Returned::SingleKeys => self.held[Share::Writes as usize].bytes() > 0,
            Returned::Ranges => true,
        }
    }

    /// Returns whether a request may hold this many bytes more.
    fn admits(&self, slot: u32, more: u64) -> bool {
        self.has_room(Share::Calls, more)
            || self.calls[slot as usize]
                .method
                .is_some_and(Method::is_urgent)
                && self.edge.budget.admits(Share::Calls, more, Urgency::High)
                && self.held[Share::Calls as usize].bytes() as u64 + more
                    <= self.edge.connection_bytes_max(Share::Calls) + EDGE_URGENT_BYTES
    }

    /// Sets what a call holds, beside what every call costs.
    fn hold(&mut self, slot: u32, share: Share, bytes: u64) {
        self.account(slot, share, EDGE_CALL_BYTES + bytes);
    }

    /// Sets what is counted for a call.
    fn account(&mut self, slot: u32, share: Share, bytes: u64) {
        let held = &mut self.calls[slot as usize].held;
        let (share_before, before) = std::mem::replace(held, (share, bytes));
        self.held[share_before as usize].release(before as usize);
        self.held[share as usize].add(bytes as usize);
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        for slot in self.find(|_| true) {
            self.remove(slot);
        }
    }
}

/// Reason to refuse a call.
const CALLS_FULL: &str = "requests and responses exceed their memory budget";

/// Reason to refuse a large response.
const LISTINGS_FULL: &str = "unread responses to reads exceed their memory budget";

/// Reason to refuse a write that returns values.
const WRITES_FULL: &str = "unread responses to writes exceed their memory budget";

/// Returns a slot as tickets have it. Streams are limited, and calls with them.
fn slot_number(slot: usize) -> u32 {
    u32::from(u16::try_from(slot).expect("calls are limited to 2^16"))
}
