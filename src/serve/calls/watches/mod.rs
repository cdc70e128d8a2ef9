//! Watches of one core: from the messages of their streams and the committed changes to responses.
//!
//! Each watch has a position in the history. A live watch gets every batch of changes that the shard's core mails; one
//! that is behind asks the shard for older changes until it has caught up. So no event is lost, repeated or out of order,
//! whatever was dropped on the way. A client that does not read costs the buffer of its stream, and its watches fall
//! behind; writers and other watches do not notice. Writers wait only for the core itself (`backlog`).
//! Events take memory only if there is room (`memory`); a stalled client that holds it loses its stream.

mod backlog;
mod catch_up;
mod future_starts;
mod hub;
mod index;
mod memory;
mod moving;
mod numbers;
mod pins;
mod progress;
mod ranges;
mod round;
mod serve;
mod stream;
mod unread;
mod users;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::planted::Planted;
use kontiki_engine::base::{CoreId, ShardId};
use kontiki_engine::keyspace::read::events::EventsCompacted;
use kontiki_engine::shard::event::{
    Answer, Caller, Changes, ClientRequest, Header, Refusal, Request, Response,
};
use kontiki_engine::shard::watch::{Delivery, State, WatchCursor};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::status::{Code, Status};
use kontiki_etcd::api::watch::{self, WatchRefusal};

use self::backlog::Backlog;
pub use self::catch_up::catch_up;
pub use self::future_starts::report_future_starts;
use self::hub::{Hub, Source, Watch};
use self::index::Index;
use self::memory::Memory;
pub(super) use self::moving::MovingStream;
use self::pins::Pins;
use self::progress::{LiveWatches, Progress};
pub use self::serve::serve_watches;
use self::stream::{Encoded, Stream};
use self::unread::Unread;
use self::users::SentUsers;
use super::edge::Edge;
use crate::budget::stall::StallClock;
use crate::budget::{Budget, Share};
use crate::limits::{WATCH_SLICE_WATCHES_MAX, WATCHES_PER_STREAM_MAX, WATCHES_READING_MAX};
use crate::observe::observer;
use kontiki_replica::driver::demand::Demand;
use kontiki_replica::driver::router::{Doorbell, Router, Session};

/// Time that a question of a watch may take. There is always an answer before.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(60);
/// End of a stream that a client may open again, because the leader may soon enable authentication.
const LOGIN_ENDED: &str =
    "kontiki: authentication is off, so only clients with a certificate have access";

/// Streams of a connection that have something to send.
#[derive(Default)]
pub(super) struct Inbox {
    slots: RefCell<Vec<u32>>,
    waker: RefCell<Option<Waker>>,
}

impl Inbox {
    pub(super) fn push(&self, slot: u32) {
        self.slots.borrow_mut().push(slot);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Takes the slots, and has the task woken for later ones.
    pub(super) fn take(&self, cx: &mut Context<'_>) -> Vec<u32> {
        let slots = std::mem::take(&mut *self.slots.borrow_mut());
        if slots.is_empty() {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
        }
        slots
    }
}

/// Next output of a stream.
pub(super) enum Output {
    Frame(Bytes),
    /// The stream ends.
    End(Status),
    /// Nothing for now. The inbox tells when there is something.
    Nothing,
}

/// The watches of a core.
pub(super) struct Watches {
    hub: RefCell<Hub>,
    backlog: Backlog,
    demand: Arc<Demand>,
    core: CoreId,
    session: Session,
    /// Rung when a stream opens or closes, or frees memory that watches wait for. Without streams, the task of the watches
    /// has no timer.
    changed: Doorbell,
    /// Set if resting connections have calls that require a leader. They share the timer of that task.
    wakes_connections: Cell<bool>,
}

impl Watches {
    pub(super) fn new(
        router: &Rc<Router>,
        budget: &Rc<Budget>,
        demand: Arc<Demand>,
        shard_count: usize,
        seed: u64,
    ) -> Watches {
        Watches {
            hub: RefCell::new(Hub {
                index: Index::new(seed),
                queued: Index::new(seed),
                sources: (0..shard_count).map(|_| Source::default()).collect(),
                memory: Rc::new(Memory {
                    held: budget.hold(Share::Watches),
                    taken_bytes: 0.into(),
                }),
                last_number: 0,
                streams: Default::default(),
                watches: Default::default(),
                refusals: Default::default(),
                refused: Default::default(),
                reserved: Default::default(),
                starved: Default::default(),
                closing: Default::default(),
                notifying: Default::default(),
                owed: Default::default(),
            }),
            backlog: Backlog::default(),
            demand,
            core: router.core(),
            session: router.open(),
            changed: Doorbell::default(),
            wakes_connections: Cell::new(false),
        }
    }

    /// Returns whether a request has to wait until this core has sent the events of earlier changes.
    pub(super) fn delays(&self, request: &Request) -> bool {
        let Request::Write(write) = request else {
            return false;
        };
        self.backlog.delays(&self.hub.borrow(), write)
    }

    /// Has the connections of this core woken once the root shard has lacked its leader for too long.
    pub(super) fn wake_connections_without_leader(&self) {
        if !self.wakes_connections.replace(true) {
            self.changed.ring();
        }
    }

    /// Opens the stream of a call.
    pub(super) fn open(
        &self,
        inbox: &Rc<Inbox>,
        slot: u32,
        needs_leader: bool,
        (caller, source): (Caller, observer::Source),
    ) -> u32 {
        let mut hub = self.hub.borrow_mut();
        let number = hub.next_number();
        let stream = Stream {
            watches: BTreeMap::new(),
            watch_bytes: 0,
            next_id: 0,
            beginning: (ShardId::ROOT, 0),
            deferred: VecDeque::new(),
            live: LiveWatches::default(),
            pins: Pins::default(),
            unread: Unread::new(Rc::clone(&hub.memory)),
            stall: StallClock::default(),
            awaits_much: false,
            is_aborted: false,
            behind: VecDeque::new(),
            inbox: Rc::clone(inbox),
            slot,
            is_noted: false,
            needs_leader,
            caller,
            source,
            end: None,
            progress: Progress::default(),
        };
        hub.streams.insert(number, stream);
        self.changed.ring();
        number
    }

    /// Sets the caller of the watches that a stream creates from now on.
    pub(super) fn set_caller(&self, stream: u32, caller: Caller) {
        if let Some(stream) = self.hub.borrow_mut().streams.get_mut(&stream) {
            stream.caller = caller;
        }
    }

    /// Closes a stream. Its watches are removed afterwards, in slices.
    pub(super) fn close(&self, stream: u32) {
        let mut hub = self.hub.borrow_mut();
        let Some(closed) = hub.streams.remove(&stream) else {
            return;
        };
        let deferred = closed.deferred.iter().map(|(_, watch)| watch);
        hub.closing.extend(closed.watches.values().chain(deferred));
        hub.memory.held.add(closed.watch_bytes as usize);
        self.changed.ring();
    }

    /// Returns the memory of a stream's watches. Its unread frames count in the share already.
    pub(super) fn held_bytes(&self, stream: u32) -> u64 {
        let hub = self.hub.borrow();
        hub.streams
            .get(&stream)
            .map_or(0, |stream| stream.watch_bytes)
    }

    /// Returns the status of a stream that ends without waiting for its client.
    pub(super) fn aborted(&self, stream: u32) -> Option<Status> {
        let hub = self.hub.borrow();
        let stream = hub
            .streams
            .get(&stream)
            .filter(|stream| stream.is_aborted)?;
        stream.end.clone()
    }

    fn count_demand(&self, watch: &Watch, change: i32) {
        let Watch { shard, wanted, .. } = watch;
        self.demand.count(
            self.core,
            *shard,
            &wanted.range,
            wanted.with_previous,
            change,
        );
    }

    /// Removes a watch that its stream does not know any more.
    fn forget(&self, hub: &mut Hub, number: u32) -> Option<Box<Watch>> {
        hub.refusals.remove(&number);
        hub.release_reserved(number);
        let watch = hub.watches.remove(&number)?;
        self.count_demand(&watch, -1);
        if let Some(stream) = hub.streams.get_mut(&watch.stream) {
            stream.watch_bytes -= watch.size_bytes();
            stream.live.remove(number, &watch);
        } else {
            hub.memory.held.release(watch.size_bytes() as usize);
        }
        if watch.cursor.state() == State::Live {
            hub.index.remove(number, &watch.wanted.range);
        } else {
            hub.queued.remove(number, &watch.wanted.range);
        }
        Some(watch)
    }

    /// Returns the next frame of a stream, and lets its watches go on once there is room.
    pub(super) fn take(&self, edge: &Edge, stream: u32) -> Output {
        let mut hub = self.hub.borrow_mut();
        // The stream may have got room, or the response to its last new watch.
        hub.report_owed_progress(edge, stream);
        let Some(found) = hub.streams.get_mut(&stream) else {
            return Output::Nothing;
        };
        let responses = found.unread.responses;
        found.stall = StallClock::default();
        let output = match found.unread.pop() {
            Some(frame) => {
                let sent = responses - found.unread.responses;
                edge.counters().of(Method::Watch).messages_sent.add(sent);
                Output::Frame(frame)
            }
            None => {
                found.is_noted = false;
                // An end waits for the last piece of a large response.
                let end = found.end.take_if(|_| found.unread.open_bytes().is_none());
                end.map_or(Output::Nothing, Output::End)
            }
        };
        if !found.behind.is_empty() {
            // Each response of the shard resumes further watches.
            hub.resume(edge, stream, WATCHES_READING_MAX);
            self.go_on_asking(edge, &mut hub);
        }
        if !hub.starved.is_empty() {
            self.changed.ring();
        }
        output
    }

    /// Notes that the client has taken a part of a frame.
    pub(super) fn note_reading(&self, stream: u32) {
        if let Some(found) = self.hub.borrow_mut().streams.get_mut(&stream) {
            found.stall = StallClock::default();
        }
    }

    /// Handles a message of a stream. Without `has_room`, a new watch is rejected.
    pub(super) fn receive(
        &self,
        edge: &Edge,
        stream: u32,
        request: pb::WatchRequest,
        has_room: bool,
    ) {
        let mut hub = self.hub.borrow_mut();
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                self.create(edge, &mut hub, stream, create, has_room);
            }
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })) => {
                let found = hub.streams.get(&stream);
                if let Some(watch) = found.and_then(|found| found.watches.get(&watch_id).copied()) {
                    self.cancel(edge, &mut hub, watch);
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => hub.request_progress(edge, stream),
            None => {}
        }
    }

    /// Removes a watch from its stream. Returns the stream, the id that the client knows, and the newest header.
    fn end(&self, hub: &mut Hub, number: u32) -> Option<(u32, i64, Header)> {
        let watch = hub.watches.get(&number)?;
        let (stream, id, header) = (
            watch.stream,
            watch.id,
            hub.sources[watch.shard.place()].header,
        );
        if let Some(stream) = hub.streams.get_mut(&stream) {
            stream.watches.remove(&id);
            stream.pins.remove(id);
        }
        self.forget(hub, number);
        Some((stream, id, header))
    }

    /// Ends a watch for its client. A new one is reported first, and a large response is completed first.
    fn cancel(&self, edge: &Edge, hub: &mut Hub, number: u32) {
        let Some(watch) = hub.watches.get_mut(&number) else {
            return;
        };
        if watch.cursor.state() == State::Creating || watch.cursor.is_sending() {
            watch.is_cancelled = true;
            return;
        }
        self.cancel_because(edge, hub, number, String::new());
    }

    /// Ends a watch, and tells its client the reason.
    fn cancel_because(&self, edge: &Edge, hub: &mut Hub, number: u32, cancel_reason: String) {
        hub.pass_skipped(edge);
        if let Some((stream, watch_id, header)) = self.end(hub, number) {
            let response = pb::WatchResponse {
                watch_id,
                canceled: true,
                cancel_reason,
                ..pb::WatchResponse::default()
            };
            hub.respond(edge, header, stream, response);
            hub.report_owed_progress(edge, stream);
        }
    }

    fn create(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        stream: u32,
        create: pb::WatchCreateRequest,
        has_room: bool,
    ) {
        let wished_id = create.watch_id;
        let number = hub.next_number();
        let Some(found) = hub.streams.get_mut(&stream) else {
            return;
        };
        let mut wanted = watch::check(create);
        if found.watches.contains_key(&wished_id) && wished_id != 0 {
            wanted = wanted.and(Err(WatchRefusal::DuplicateId));
        } else if found.watches.len() >= WATCHES_PER_STREAM_MAX || !has_room {
            wanted = wanted.and(Err(WatchRefusal::TooMany));
        }
        let placed = wanted.and_then(|wanted| {
            let prefixes = &edge.config.prefixes;
            let shard = prefixes.shard_of_range(&wanted.range).or_else(|refusal| {
                watch::selected_shard(wished_id, prefixes.shard_count()).ok_or(refusal)
            });
            Ok((shard.map_err(WatchRefusal::Shards)?, wanted))
        });
        let refusal = placed.as_ref().err().cloned();
        let (shard, wanted) = placed.unwrap_or_default();
        let id = match refusal {
            Some(_) => -1,
            None if wished_id == 0 => found.free_id(),
            None => wished_id,
        };
        if refusal.is_none() {
            found.watches.insert(id, number);
        }
        let watch = Watch {
            stream,
            shard,
            id,
            cursor: WatchCursor::new(wanted.start, Planted::NOTHING),
            wanted,
            has_events: false,
            was_live: false,
            is_cancelled: false,
            users: None,
        };
        // Before the question for the current revision: from then on no change is missed.
        self.count_demand(&watch, 1);
        hub.refusals
            .extend(refusal.map(|refusal| (number, refusal)));
        found.watch_bytes += watch.size_bytes();
        hub.watches.insert(number, Box::new(watch));
        if found.deferred.is_empty() && found.admit(shard) {
            hub.sources[shard.place()].to_begin.push_back(number);
        } else {
            found.deferred.push_back((shard, number));
        }
        self.go_on_asking(edge, hub);
    }

    /// Lets waiting watches ask the shard, as many as may do so at a time.
    fn go_on_asking(&self, edge: &Edge, hub: &mut Hub) {
        for place in 0..hub.sources.len() {
            while let Some(number) = hub.sources[place].next_to_ask() {
                if hub.dequeue(edge, number) {
                    self.ask(edge, hub, number);
                } else {
                    hub.end_question(number);
                }
            }
        }
    }

    /// Asks the shard for what a watch needs next.
    fn ask(&self, edge: &Edge, hub: &mut Hub, number: u32) {
        let Some(watch) = hub.watches.get(&number) else {
            return;
        };
        let (range, bytes_max) = (watch.wanted.range.clone(), hub.reserved_bytes(number));
        let stream = hub.streams.get(&watch.stream);
        let pin = stream.and_then(|stream| stream.pins.of(watch.id));
        let request = watch
            .cursor
            .request(range, watch.wanted.with_previous, bytes_max, pin);
        // As in etcd, the permission is checked once, when the watch is created.
        let caller =
            if watch.cursor.state() == State::Creating && !hub.refusals.contains_key(&number) {
                stream.map_or(Caller::Anonymous, |stream| stream.caller.clone())
            } else {
                Caller::Member
            };
        let request = ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            ticket: self.session.ticket(number),
            deadline: edge.clock.now() + REQUEST_TIME_MAX,
            caller,
            request: request.into(),
        };
        let source = || {
            stream
                .map(|stream| stream.source.clone())
                .unwrap_or_default()
        };
        if !edge.submit(&self.session, watch.shard, request, source) {
            hub.refused.push(number);
        }
    }

    /// Lets a watch read older changes, now or when fewer others do.
    fn read(&self, edge: &Edge, hub: &mut Hub, number: u32) {
        if hub.enqueue(number) {
            self.go_on_asking(edge, hub);
        }
    }

    /// Handles an answer of the shard.
    fn take_answer(&self, edge: &Edge, answer: Answer) {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        let question = answer.ticket.request;
        // Only the reads for progress carry the number of a stream.
        if let Some(stream) = hub.streams.get_mut(&question) {
            stream.progress.count_response();
            if let Ok(Response::Changes(changes)) = &answer.result {
                self.send_idle_users(edge, hub, question, changes);
            }
            return hub.advance_progress(edge, question);
        }
        let watch = hub.watches.get(&question);
        let stream = watch.and_then(|watch| hub.streams.get(&watch.stream));
        let needs_login = stream.is_some_and(|stream| stream.needs_login(edge));
        let needs_users = needs_login || watch.is_some_and(|watch| watch.users.is_some());
        let changes = match answer.result {
            Ok(Response::Changes(changes)) if needs_users && changes.auth.is_none() => {
                return hub.refused.push(question);
            }
            Ok(Response::Changes(changes)) => changes,
            Err(Refusal::Auth(error)) => {
                hub.deny(question, error);
                if let Some(status) = edge.retry_after_promotion(error)
                    && let Some(watch) = hub.watches.get(&question)
                    && let Some(stream) = hub.streams.get_mut(&watch.stream)
                {
                    stream.abort(status);
                }
                Box::default()
            }
            _ => return hub.refused.push(question),
        };
        if let Some(watch) = hub.watches.get(&question) {
            hub.note_header(watch.shard, answer.header);
        }
        let reserved_bytes = hub.reserved_bytes(question);
        let is_new = hub.end_question(question);
        if is_new {
            self.begin(edge, hub, question, &changes, answer.header.revision);
        } else if let Some(stream) = hub.watches.get(&question).map(|watch| watch.stream) {
            if needs_login
                && !changes
                    .auth
                    .as_ref()
                    .is_some_and(|table| table.is_enabled())
            {
                if let Some(stream) = hub.streams.get_mut(&stream) {
                    stream.abort(Status::new(Code::Unavailable, LOGIN_ENDED.into()));
                }
            } else if hub.admits(edge, question, &changes, reserved_bytes)
                && self.send_users(edge, hub, question, &changes)
            {
                self.take_changes(edge, hub, question, &changes, answer.header.revision);
            }
            // Two for each response, so that all watches of a stream with room soon queue for the core.
            hub.resume(edge, stream, 2);
            hub.report_owed_progress(edge, stream);
        }
        self.go_on_asking(edge, hub);
    }

    /// Delivers older changes. `revision` is the newest one that the shard had when it answered.
    fn take_changes(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        number: u32,
        changes: &Changes,
        revision: i64,
    ) {
        let watch = hub.watches.get_mut(&number).expect("it was admitted");
        let stream = hub.streams.get_mut(&watch.stream).expect("it was admitted");
        stream.pins.renew(watch.id, changes.pin.as_ref());
        let measure = || watch.wanted.encoded_size(&changes.events);
        let sent = match watch.cursor.take_answer(changes, measure) {
            Delivery::Nothing => Ok(()),
            Delivery::Broken => return stream.abort(watch::INTERRUPTED),
            delivery => {
                let mut encoded = Encoded::new(&changes.events);
                encoded.choose(&watch.wanted, 0..changes.events.len());
                let header = &hub.sources[watch.shard.place()].header;
                stream.send_events(edge, header, watch, &mut encoded, delivery)
            }
        };
        let is_cancelled = watch.is_cancelled && !watch.cursor.is_sending();
        match (sent, watch.cursor.stay_above(changes.floor)) {
            (Err(status), _) => self.cancel_because(edge, hub, number, status.message.into_owned()),
            _ if is_cancelled => self.cancel(edge, hub, number),
            (_, Err(compacted)) => self.cancel_compacted(edge, hub, number, compacted),
            _ => self.go_on(edge, hub, number, revision),
        }
    }

    /// Tells the client that its watch exists, and begins it.
    fn begin(&self, edge: &Edge, hub: &mut Hub, number: u32, changes: &Changes, revision: i64) {
        let Some(watch) = hub.watches.get_mut(&number) else {
            return;
        };
        // The response may tell a newer revision than the answer.
        let header = hub.sources[watch.shard.place()].header;
        let begun = watch.cursor.begin(header.revision, changes.floor);
        watch.users = watch.wanted.with_users.then(|| SentUsers::new(changes));
        let (stream, watch_id, is_cancelled) = (watch.stream, watch.id, watch.is_cancelled);
        let refusal = hub.refusals.get(&number).cloned();
        let response = pb::WatchResponse {
            watch_id,
            created: true,
            canceled: refusal.is_some(),
            cancel_reason: refusal
                .as_ref()
                .map_or_else(String::new, ToString::to_string),
            ..pb::WatchResponse::default()
        };
        hub.respond(edge, header, stream, response);
        hub.admit_deferred(stream);
        if refusal.is_some() {
            self.forget(hub, number);
        } else if let Err(compacted) = begun {
            self.cancel_compacted(edge, hub, number, compacted);
        } else if let Some(stream) = hub.streams.get_mut(&stream) {
            stream.pins.insert(watch_id, changes.pin.as_ref());
            future_starts::check_start(edge, hub, number, revision);
            self.go_on(edge, hub, number, revision);
        }
        if is_cancelled {
            self.cancel(edge, hub, number);
        }
    }

    /// Makes a watch live if it has caught up, and lets it read otherwise. `revision` is the newest one that the shard had
    /// when it answered.
    fn go_on(&self, edge: &Edge, hub: &mut Hub, number: u32, revision: i64) {
        let Some(watch) = hub.watches.get_mut(&number) else {
            return;
        };
        let Some(stream) = hub.streams.get_mut(&watch.stream) else {
            return;
        };
        let source = &hub.sources[watch.shard.place()];
        let position = source.keys.joins_at(source.round_end);
        let is_slow = stream.holds_back(edge, &watch.cursor);
        match watch.cursor.go_on(revision, position, is_slow) {
            State::Behind => stream.park(number, &mut watch.cursor),
            State::Live => {
                hub.index.insert(number, &watch.wanted.range);
                stream.live.insert(number, watch);
                stream.pins.remove(watch.id);
            }
            State::Reading | State::Creating => self.read(edge, hub, number),
        }
    }

    /// Ends a watch after its next events were compacted.
    fn cancel_compacted(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        number: u32,
        EventsCompacted { floor }: EventsCompacted,
    ) {
        let Some((stream, watch_id, header)) = self.end(hub, number) else {
            return;
        };
        let response = pb::WatchResponse {
            watch_id,
            canceled: true,
            compact_revision: floor,
            ..pb::WatchResponse::default()
        };
        let header = Header {
            revision: 0,
            ..edge.public_header(header)
        };
        hub.send(stream, watch::response(&edge.identity, &header, response));
    }

    /// Works on closed streams and on notifications, for one slice. Returns whether some of that is left.
    fn sweep(&self, edge: &Edge) -> bool {
        let hub = &mut *self.hub.borrow_mut();
        for _ in 0..WATCH_SLICE_WATCHES_MAX {
            if let Some(number) = hub.closing.pop() {
                self.forget(hub, number);
            } else if let Some(number) = hub.notifying.pop() {
                hub.notify(edge, number);
            } else {
                // Both may have had an entry for each watch.
                (hub.closing, hub.notifying) = Default::default();
                return false;
            }
        }
        true
    }

    /// Begins a pass of notifications, unless the last one is still under way.
    fn begin_notifying(&self, edge: &Edge) {
        let hub = &mut *self.hub.borrow_mut();
        hub.pass_skipped(edge);
        if hub.notifying.is_empty() {
            hub.notifying.extend(hub.watches.keys());
            hub.notifying.sort_unstable_by(|one, other| other.cmp(one));
        }
    }

    /// Lets a watch go on that has waited for memory.
    fn settle(&self, edge: &Edge) {
        let hub = &mut *self.hub.borrow_mut();
        while hub.resume_starved(edge) {
            self.go_on_asking(edge, hub);
            if !hub.reserved.is_empty() {
                // The response of the shard leads here again.
                break;
            }
        }
    }

    /// Asks again what the shard has refused, and ends streams that stall or lack a leader. Returns whether a further look is needed.
    fn look(&self, edge: &Edge) -> bool {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        hub.publish(edge.counters());
        // If the next batch is lost, the watches read from this position. A compaction must not have passed it.
        hub.pass_skipped(edge);
        // The awaited batch may have been among the skipped ones.
        hub.report_all_owed_progress(edge);
        hub.end_stalled_streams(edge);
        for question in std::mem::take(&mut hub.refused) {
            if hub.watches.contains_key(&question) {
                self.ask(edge, hub, question);
            } else {
                hub.end_question(question);
            }
        }
        self.go_on_asking(edge, hub);
        for shard in edge.config.prefixes.shards() {
            if edge.ends_leaderless_streams(shard) {
                hub.end_leaderless_streams(shard);
            }
        }
        let is_over =
            edge.ends_leaderless_streams(ShardId::ROOT) || edge.connections.borrow().is_empty();
        if is_over && self.wakes_connections.take() {
            edge.wake_connections();
        }
        !hub.streams.is_empty() || self.wakes_connections.get()
    }
}
