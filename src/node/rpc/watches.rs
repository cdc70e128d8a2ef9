//! Watches of one core: from the messages of their streams and the committed changes to responses.
//!
//! Each watch has a position in the history. A live watch gets every batch of changes that the shard's core mails; one
//! that is behind asks the shard for older changes until it has caught up. So no event is lost, repeated or out of order,
//! whatever was dropped on the way. A client that does not read costs the buffer of its stream, and its watches fall
//! behind; writers and other watches do not notice. Writers wait only for the core itself (`backlog`).

mod backlog;
mod catch_up;
mod hub;
mod index;
mod moving;
mod numbers;
mod serve;
mod stream;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{WATCHES_PER_STREAM_MAX, WATCHES_READING_MAX};
use kontiki_engine::base::planted::Planted;
use kontiki_engine::keyspace::events::EventsCompacted;
use kontiki_engine::shard::event::{
    Answer, Caller, Changes, ChangesRequest, Header, Refusal, Request, Response,
};
use kontiki_engine::shard::feed::Batch;
use kontiki_engine::shard::watch::{State, WatchCursor};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::status::Status;
use kontiki_etcd::api::watch::{self, WatchRefusal};

use self::backlog::Backlog;
pub use self::catch_up::catch_up;
use self::hub::{Hub, Source, Watch};
use self::index::Index;
pub(super) use self::moving::MovingStream;
pub use self::serve::serve_watches;
use self::stream::{Encoded, Progress, Stream, Unread};
use super::edge::{Edge, Share};
use crate::driver::demand::Demand;
use crate::driver::router::{Doorbell, Router, Session};

/// Time that a question of a watch may take. There is always an answer before.
const PATIENCE: Duration = Duration::from_secs(60);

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
    session: Session,
    /// Rung when a stream opens. Without streams, the task of the watches has no timer.
    opened: Doorbell,
}

impl Watches {
    pub(super) fn new(
        router: &Rc<Router>,
        demand: Arc<Demand>,
        shard_count: usize,
        seed: u64,
    ) -> Watches {
        Watches {
            hub: RefCell::new(Hub {
                index: Index::new(seed),
                queued: Index::new(seed),
                sources: (0..shard_count).map(|_| Source::default()).collect(),
                ..Hub::default()
            }),
            backlog: Backlog::default(),
            demand,
            session: router.open(),
            opened: Doorbell::default(),
        }
    }

    /// Returns whether a request has to wait until this core has sent the events of earlier changes.
    pub(super) fn delays(&self, request: &Request) -> bool {
        let Request::Write(write) = request else {
            return false;
        };
        self.backlog.delays(&self.hub.borrow(), write)
    }

    /// Opens the stream of a call.
    pub(super) fn open(
        &self,
        inbox: &Rc<Inbox>,
        slot: u32,
        needs_leader: bool,
        caller: Caller,
    ) -> u32 {
        let mut hub = self.hub.borrow_mut();
        let number = hub.next_number();
        let stream = Stream {
            watches: BTreeMap::new(),
            watch_bytes: 0,
            next_id: 0,
            beginning: (ShardId::ROOT, 0),
            deferred: VecDeque::new(),
            unread: Unread::default(),
            behind: VecDeque::new(),
            inbox: Rc::clone(inbox),
            slot,
            is_noted: false,
            needs_leader,
            caller,
            end: None,
            progress: Progress::Dropped,
        };
        hub.streams.insert(number, stream);
        self.opened.ring();
        number
    }

    /// Sets the caller of the watches that a stream creates from now on.
    pub(super) fn set_caller(&self, stream: u32, caller: Caller) {
        if let Some(stream) = self.hub.borrow_mut().streams.get_mut(&stream) {
            stream.caller = caller;
        }
    }

    /// Closes a stream with its watches.
    pub(super) fn close(&self, stream: u32) {
        let mut hub = self.hub.borrow_mut();
        let Some(closed) = hub.streams.remove(&stream) else {
            return;
        };
        for watch in closed
            .watches
            .values()
            .chain(closed.deferred.iter().map(|(_, watch)| watch))
        {
            self.forget(&mut hub, *watch);
        }
    }

    /// Returns the memory of a stream: its unread frames and its watches.
    pub(super) fn held_bytes(&self, stream: u32) -> u64 {
        let hub = self.hub.borrow();
        hub.streams
            .get(&stream)
            .map_or(0, |stream| stream.unread.bytes as u64 + stream.watch_bytes)
    }

    /// Removes a watch that its stream does not know any more.
    fn forget(&self, hub: &mut Hub, number: u32) -> Option<Box<Watch>> {
        hub.refusals.remove(&number);
        let watch = hub.watches.remove(&number)?;
        self.demand.remove(watch.shard, watch.wanted.with_previous);
        if let Some(stream) = hub.streams.get_mut(&watch.stream) {
            stream.watch_bytes -= watch.size_bytes();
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
        let Some(found) = hub.streams.get_mut(&stream) else {
            return Output::Nothing;
        };
        let responses = found.unread.responses;
        let Some(frame) = found.unread.pop() else {
            found.is_noted = false;
            return found.end.take().map_or(Output::Nothing, Output::End);
        };
        edge.counters()
            .of(Method::Watch)
            .messages_sent
            .add(responses - found.unread.responses);
        if !found.behind.is_empty() {
            // Each response of the shard resumes further watches.
            hub.resume(edge, stream, WATCHES_READING_MAX);
            self.go_on_asking(edge, &mut hub);
        }
        Output::Frame(frame)
    }

    /// Handles a message of a stream.
    pub(super) fn receive(&self, edge: &Edge, stream: u32, request: pb::WatchRequest) {
        let mut hub = self.hub.borrow_mut();
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                self.create(edge, &mut hub, stream, create);
            }
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })) => {
                let found = hub.streams.get(&stream);
                if let Some(watch) = found.and_then(|found| found.watches.get(&watch_id).copied()) {
                    self.cancel(edge, &mut hub, watch);
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => hub.report_progress(edge, stream),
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
        }
        self.forget(hub, number);
        Some((stream, id, header))
    }

    /// Ends a watch for its client. A new one is reported first.
    fn cancel(&self, edge: &Edge, hub: &mut Hub, number: u32) {
        let Some(watch) = hub.watches.get_mut(&number) else {
            return;
        };
        if watch.cursor.state() == State::Creating {
            watch.is_cancelled = true;
            return;
        }
        self.cancel_because(edge, hub, number, String::new());
    }

    /// Ends a watch, and tells its client the reason.
    fn cancel_because(&self, edge: &Edge, hub: &mut Hub, number: u32, cancel_reason: String) {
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

    fn create(&self, edge: &Edge, hub: &mut Hub, stream: u32, create: pb::WatchCreateRequest) {
        let wished_id = create.watch_id;
        let number = hub.next_number();
        let Some(found) = hub.streams.get_mut(&stream) else {
            return;
        };
        let mut wanted = watch::check(create);
        if found.watches.contains_key(&wished_id) && wished_id != 0 {
            wanted = wanted.and(Err(WatchRefusal::DuplicateId));
        } else if found.watches.len() >= WATCHES_PER_STREAM_MAX || !edge.has_room(Share::Watches, 0)
        {
            wanted = wanted.and(Err(WatchRefusal::TooMany));
        }
        let placed = wanted.and_then(|wanted| {
            Ok((
                edge.config
                    .prefixes
                    .shard_of_range(&wanted.range)
                    .map_err(WatchRefusal::Shards)?,
                wanted,
            ))
        });
        let refusal = placed.as_ref().err().copied();
        let (shard, wanted) = placed.unwrap_or_default();
        let id = match refusal {
            Some(_) => -1,
            None if wished_id == 0 => found.free_id(),
            None => wished_id,
        };
        if refusal.is_none() {
            found.watches.insert(id, number);
        }
        // Before the question for the current revision: from then on no change is missed.
        self.demand.add(shard, wanted.with_previous);
        let watch = Watch {
            stream,
            shard,
            id,
            cursor: WatchCursor::new(wanted.start, Planted::NOTHING),
            wanted,
            has_events: false,
            was_live: false,
            is_cancelled: false,
        };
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
        let request = ChangesRequest {
            from: watch.cursor.question(),
            range: watch.wanted.range.clone(),
            with_previous: watch.wanted.with_previous,
        };
        // As in etcd, the permission is checked once, when the watch is created.
        let caller =
            if watch.cursor.state() == State::Creating && !hub.refusals.contains_key(&number) {
                let stream = hub.streams.get(&watch.stream);
                stream.map_or(Caller::Anonymous, |stream| stream.caller.clone())
            } else {
                Caller::Member
            };
        let deadline = edge.clock.now() + PATIENCE;
        if !edge.submit(
            &self.session,
            watch.shard,
            number,
            deadline,
            caller,
            request.into(),
        ) {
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
        let changes = match answer.result {
            Ok(Response::Changes(changes)) => changes,
            Err(Refusal::Auth(error)) => {
                hub.deny(question, error);
                Changes::default()
            }
            _ => return hub.refused.push(question),
        };
        if let Some(watch) = hub.watches.get(&question) {
            hub.note_header(watch.shard, answer.header);
        }
        let is_new = hub.end_question(question);
        if is_new {
            self.begin(edge, hub, question, answer.header.revision, changes.floor);
        } else if let Some(watch) = hub.watches.get_mut(&question) {
            let (stream, taken) = (watch.stream, watch.cursor.take_answer(&changes));
            let mut encoded = Encoded::new(&changes.events);
            let all = 0..changes.events.len();
            let sent = match hub.streams.get_mut(&watch.stream) {
                Some(stream) => stream.send_events(
                    edge,
                    &hub.sources[watch.shard.place()].header,
                    watch,
                    &mut encoded,
                    all,
                ),
                None => Ok(()),
            };
            match (sent, taken) {
                (Err(status), _) => {
                    self.cancel_because(edge, hub, question, status.message.into_owned());
                }
                (_, Err(compacted)) => self.cancel_compacted(edge, hub, question, compacted),
                _ => self.go_on(edge, hub, question, answer.header.revision),
            }
            // Two for each response, so that all watches of a stream with room soon queue for the core.
            hub.resume(edge, stream, 2);
            hub.report_owed_progress(edge, stream);
        }
        self.go_on_asking(edge, hub);
    }

    /// Tells the client that its watch exists, and begins it.
    fn begin(&self, edge: &Edge, hub: &mut Hub, number: u32, revision: i64, floor: i64) {
        let Some(watch) = hub.watches.get_mut(&number) else {
            return;
        };
        // The response may tell a newer revision than the answer.
        let header = hub.sources[watch.shard.place()].header;
        let begun = watch.cursor.begin(header.revision, floor);
        let (stream, watch_id, is_cancelled) = (watch.stream, watch.id, watch.is_cancelled);
        let refusal = hub.refusals.get(&number).copied();
        let response = pb::WatchResponse {
            watch_id,
            created: true,
            canceled: refusal.is_some(),
            cancel_reason: refusal.map_or_else(String::new, |refusal| refusal.to_string()),
            ..pb::WatchResponse::default()
        };
        hub.respond(edge, header, stream, response);
        hub.admit_deferred(stream);
        if refusal.is_some() {
            self.forget(hub, number);
        } else if let Err(compacted) = begun {
            self.cancel_compacted(edge, hub, number, compacted);
        } else {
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
        match watch.cursor.go_on(
            revision,
            hub.sources[watch.shard.place()].position,
            stream.is_full(edge),
        ) {
            State::Behind => stream.behind.push_back(number),
            State::Live => hub.index.insert(number, &watch.wanted.range),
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

    /// Hands a batch of committed changes to the live watches, from one place on, until `room` events are sent. Returns the
    /// place of the first change that is left for the next slice, if any. Between two slices all is as if the batch ended
    /// there.
    fn distribute(
        &self,
        edge: &Edge,
        batch: &Batch,
        begin: usize,
        room: &mut usize,
    ) -> Option<usize> {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        hub.note_header(batch.shard, batch.header);
        let position = hub.sources[batch.shard.place()].position;
        if begin == 0 && batch.from > position {
            // A batch was lost, or this is the first one: watches that miss something read it.
            let misses = |watch: &Watch| {
                watch.shard == batch.shard && watch.cursor.misses(batch.from, position)
            };
            let watches = hub.watches.iter().filter(|(_, watch)| misses(watch));
            let mut behind: Vec<u32> = watches.map(|(number, _)| *number).collect();
            behind.sort_unstable();
            for number in behind {
                hub.pause(number, position);
                self.read(edge, hub, number);
            }
        }
        let mut found: Vec<(u32, usize)> = Vec::new();
        let mut rest = None;
        for (place, event) in batch.events.iter().enumerate().skip(begin) {
            if found.len() >= *room && batch.events[place - 1].revision.main != event.revision.main
            {
                rest = Some(place);
                break;
            }
            hub.index
                .find(&event.kv.key, |watch| found.push((watch, place)));
        }
        *room = room.saturating_sub(found.len());
        // A stable order by watch keeps the order of its events.
        found.sort_by_key(|(watch, _)| *watch);
        let mut encoded = Encoded::new(&batch.events);
        for events in found.chunk_by(|one, other| one.0 == other.0) {
            let number = events[0].0;
            let Some(watch) = hub.watches.get_mut(&number) else {
                continue;
            };
            let Some(stream) = hub.streams.get_mut(&watch.stream) else {
                continue;
            };
            let lacks_previous = watch.wanted.with_previous && !batch.has_previous;
            if lacks_previous || stream.is_full(edge) {
                hub.pause(number, position);
                // It reads on as soon as its stream is not full.
                self.go_on(edge, hub, number, i64::MAX);
                continue;
            }
            let cursor = watch.cursor;
            let takes = |place: &usize| cursor.takes(batch.events[*place].revision.main);
            let places = events.iter().map(|(_, place)| *place).filter(takes);
            let sent = stream.send_events(
                edge,
                &hub.sources[watch.shard.place()].header,
                watch,
                &mut encoded,
                places,
            );
            if let Err(status) = sent {
                self.cancel_because(edge, hub, number, status.message.into_owned());
            }
        }
        let next = rest.map_or(batch.next, |place| batch.events[place].revision.main);
        hub.sources[batch.shard.place()].position = position.max(next);
        rest
    }

    /// Sends an empty response to quiet watches that want one.
    fn notify(&self, edge: &Edge) {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        let mut quiet = Vec::new();
        for (number, watch) in &mut hub.watches {
            let had_events = std::mem::take(&mut watch.has_events);
            if watch.wanted.notifies
                && !had_events
                && let Some(header) = watch.progress(&hub.sources)
            {
                quiet.push((*number, watch.stream, watch.id, header));
            }
        }
        quiet.sort_unstable_by_key(|(number, ..)| *number);
        for (_, stream, watch_id, header) in quiet {
            hub.respond_progress(edge, stream, watch_id, header);
        }
    }

    /// Asks again what the shard has refused, and ends streams that lack a leader. Returns whether any stream is open.
    fn look(&self, edge: &Edge) -> bool {
        let mut hub = self.hub.borrow_mut();
        let hub = &mut *hub;
        hub.publish(edge.counters());
        for question in std::mem::take(&mut hub.refused) {
            if hub.watches.contains_key(&question) {
                self.ask(edge, hub, question);
            } else {
                hub.end_question(question);
            }
        }
        self.go_on_asking(edge, hub);
        for shard in edge.config.prefixes.shards() {
            if edge.ends_leaderless_streams(shard, edge.clock.now()) {
                hub.end_leaderless_streams(shard);
            }
        }
        !hub.streams.is_empty()
    }
}
