//! Watches of one core: from the messages of their streams and the committed changes to responses.
//!
//! Each watch has a position in the history. A live watch gets every batch of changes that the shard's core mails; one
//! that is behind asks the shard for older changes until it has caught up. So no event is lost, repeated or out of order,
//! whatever was dropped on the way. A client that does not read costs the buffer of its stream, and its watches fall
//! behind; writers and other watches do not notice.

mod index;
mod numbers;
mod stream;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use self::index::Index;
use self::numbers::ByNumber;
use self::stream::{Encoded, Stream, Unread};
use super::counters::EdgeCounters;
use super::edge::{Edge, Share};
use crate::api::method::Method;
use crate::api::pb::etcdserverpb as pb;
use crate::api::pb::etcdserverpb::watch_request::RequestUnion;
use crate::api::status::{self, Status};
use crate::api::watch::{self, Frames, Wanted, WatchRefusal};
use crate::base::limits::{
    EDGE_PIECE_PAUSE, SHARDS_MAX, WATCH_BYTES, WATCH_LEADER_LOOK, WATCH_ROUND_PAUSE,
    WATCH_SLICE_EVENTS_MAX, WATCH_STREAM_BYTES_MAX, WATCH_STREAM_FRAMES_MAX, WATCHES_BEGINNING_MAX,
    WATCHES_PER_STREAM_MAX, WATCHES_READING_MAX,
};
use crate::base::planted::Planted;
use crate::base::{MemberId, ShardId};
use crate::keyspace::auth::AuthError;
use crate::keyspace::events::EventsCompacted;
use crate::runtime::demand::Demand;
use crate::runtime::router::{Router, Session};
use crate::shard::event::{
    Answer, Caller, Changes, ChangesRequest, Header, Identity, LocalRequest, Refusal, Request,
    Response,
};
use crate::shard::feed::Batch;
use crate::shard::watch::{State, WatchCursor};

/// Time that a question of a watch may take. There is always an answer before.
const PATIENCE: Duration = Duration::from_secs(60);
/// Number of the question whether the root shard has a leader; those for the other shards follow. Watches have lower numbers.
const LEADER_QUESTION: u32 = u32::MAX - SHARDS_MAX as u32;
/// Looks without a leader after which streams end that want one.
const LEADERLESS_LOOKS_MAX: u32 = 3;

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
    demand: Arc<Demand>,
    session: Session,
}

#[derive(Default)]
struct Hub {
    streams: ByNumber<Stream>,
    watches: ByNumber<Watch>,
    /// Live watches by key.
    index: Index,
    /// Last number of a stream or a watch.
    last_number: u32,
    /// By shard, so that a shard that does not respond holds up no other.
    sources: Vec<Source>,
    /// Questions that the shard has refused.
    refused: Vec<u32>,
}

/// State of the changes from a shard.
#[derive(Default)]
struct Source {
    /// Watches that have asked the shard for older changes. They stay here until its answer, even if they end before.
    reading: BTreeSet<u32>,
    /// Watches that wait until fewer are reading.
    waiting: VecDeque<u32>,
    /// New watches that have asked for the current revision, as `reading`.
    beginning: BTreeSet<u32>,
    /// New watches that wait until fewer have asked.
    to_begin: VecDeque<u32>,

    /// Live watches have all events below this revision.
    position: i64,
    /// Header of the newest response of the shard.
    header: Header,
    /// Looks in a row that have found no leader.
    leaderless_looks: u32,
}

struct Watch {
    stream: u32,
    shard: ShardId,
    id: i64,
    wanted: Wanted,
    cursor: WatchCursor,
    /// Set if it got events since the last notification.
    has_events: bool,
    /// Set if the client has cancelled it before it knew that the watch exists.
    is_cancelled: bool,
    /// Reason why there will be no watch, once the current revision is known.
    refusal: Option<WatchRefusal>,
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
                sources: (0..shard_count).map(|_| Source::default()).collect(),
                ..Hub::default()
            }),
            demand,
            session: router.open(),
        }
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
            next_id: 0,
            beginning: (ShardId::ROOT, 0),
            deferred: VecDeque::new(),
            unread: Unread::default(),
            behind: Vec::new(),
            inbox: Rc::clone(inbox),
            slot,
            is_noted: false,
            needs_leader,
            caller,
            end: None,
        };
        hub.streams.insert(number, stream);
        number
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
        hub.streams.get(&stream).map_or(0, |stream| {
            stream.unread.bytes as u64 + stream.watches.len() as u64 * WATCH_BYTES
        })
    }

    /// Removes a watch that its stream does not know any more.
    fn forget(&self, hub: &mut Hub, number: u32) {
        if let Some(watch) = hub.watches.remove(&number) {
            self.demand.remove(watch.shard, watch.wanted.with_previous);
            if watch.cursor.state() == State::Live {
                hub.index.remove(number, &watch.wanted.range);
            }
        }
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
        if found.unread.bytes < WATCH_STREAM_BYTES_MAX / 2 {
            for watch in std::mem::take(&mut found.behind) {
                self.read(edge, &mut hub, watch);
            }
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
            hub.respond(&edge.identity, header, stream, response);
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
            is_cancelled: false,
            refusal,
        };
        hub.watches.insert(number, watch);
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
                if hub.watches.contains_key(&number) {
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
        let caller = if watch.cursor.state() == State::Creating && watch.refusal.is_none() {
            let stream = hub.streams.get(&watch.stream);
            stream.map_or(Caller::Anonymous, |stream| stream.caller.clone())
        } else {
            Caller::Member
        };
        if !self.submit(edge, watch.shard, number, caller, request.into()) {
            hub.refused.push(number);
        }
    }

    /// Returns false if the shard's queue is full.
    fn submit(
        &self,
        edge: &Edge,
        shard: ShardId,
        question: u32,
        caller: Caller,
        request: Request,
    ) -> bool {
        let deadline = edge.clock.now() + PATIENCE;
        edge.submit(&self.session, shard, question, deadline, caller, request)
    }

    /// Lets a watch read older changes, now or when fewer others do.
    fn read(&self, edge: &Edge, hub: &mut Hub, number: u32) {
        if let Some(watch) = hub.watches.get_mut(&number) {
            watch.cursor.read_on();
            hub.sources[watch.shard.place()].waiting.push_back(number);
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
            Ok(Response::Status(found)) if question >= LEADER_QUESTION => {
                return hub.note_leader(
                    ShardId(question - LEADER_QUESTION),
                    found.leader != MemberId(0),
                );
            }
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
            let taken = watch.cursor.take_answer(&changes);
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
        let refusal = watch.refusal;
        let response = pb::WatchResponse {
            watch_id,
            created: true,
            canceled: refusal.is_some(),
            cancel_reason: refusal.map_or_else(String::new, |refusal| refusal.to_string()),
            ..pb::WatchResponse::default()
        };
        hub.respond(&edge.identity, header, stream, response);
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
            State::Behind => stream.behind.push(number),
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
            ..header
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
            hub.respond_progress(&edge.identity, stream, watch_id, header);
        }
    }

    /// Asks again what the shard has refused, and whether there is a leader.
    fn look(&self, edge: &Edge) {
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
        let needs_leader = hub.streams.values().any(|stream| stream.needs_leader);
        for shard in edge.config.prefixes.shards() {
            if needs_leader {
                // Without an answer the next look asks again.
                let _asked = self.submit(
                    edge,
                    shard,
                    LEADER_QUESTION + shard.0,
                    Caller::Member,
                    LocalRequest::Status.into(),
                );
            } else {
                hub.sources[shard.place()].leaderless_looks = 0;
            }
        }
    }
}

impl Watch {
    /// Returns a header with the revision up to which the client has everything. `None` while the watch has not caught up.
    fn progress(&self, sources: &[Source]) -> Option<Header> {
        let Source {
            position, header, ..
        } = sources[self.shard.place()];
        Some(Header {
            revision: self.cursor.progress(position)?,
            ..header
        })
    }
}

impl Source {
    /// Returns a waiting watch that may ask now, and counts its question.
    fn next_to_ask(&mut self) -> Option<u32> {
        let (waiting, asking) =
            if self.beginning.len() < WATCHES_BEGINNING_MAX && !self.to_begin.is_empty() {
                (&mut self.to_begin, &mut self.beginning)
            } else if self.reading.len() < WATCHES_READING_MAX {
                (&mut self.waiting, &mut self.reading)
            } else {
                return None;
            };
        let number = waiting.pop_front()?;
        asking.insert(number);
        Some(number)
    }
}

impl Hub {
    /// Frees the place of a watch's question. Returns whether the watch is new.
    fn end_question(&mut self, number: u32) -> bool {
        self.sources.iter_mut().any(|source| {
            source.reading.remove(&number);
            source.beginning.remove(&number)
        })
    }

    /// Lets further watches of a stream begin, after a watch has begun.
    fn admit_deferred(&mut self, stream: u32) {
        let Some(stream) = self.streams.get_mut(&stream) else {
            return;
        };
        stream.beginning.1 -= 1;
        while let Some(&(shard, number)) = stream.deferred.front()
            && stream.admit(shard)
        {
            stream.deferred.pop_front();
            self.sources[shard.place()].to_begin.push_back(number);
        }
    }

    /// Returns a number that no stream and no watch has.
    fn next_number(&mut self) -> u32 {
        loop {
            self.last_number = (self.last_number + 1) % LEADER_QUESTION;
            let number = self.last_number;
            if !self.streams.contains_key(&number) && !self.watches.contains_key(&number) {
                return number;
            }
        }
    }

    /// Marks a new watch as refused, and gives its id back.
    fn deny(&mut self, number: u32, error: AuthError) {
        let Some(watch) = self.watches.get_mut(&number) else {
            return;
        };
        watch.refusal = Some(WatchRefusal::Auth(error));
        let id = std::mem::replace(&mut watch.id, -1);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.watches.remove(&id);
            if id >= 0 && id == stream.next_id - 1 {
                stream.next_id = id;
            }
        }
    }

    /// Sets the numbers of streams and watches for the metrics.
    fn publish(&self, counters: &EdgeCounters) {
        let behind: usize = self
            .streams
            .values()
            .map(|stream| stream.behind.len())
            .sum();
        counters.unread_watch_responses.set(
            self.streams
                .values()
                .map(|stream| stream.unread.responses as u64)
                .sum(),
        );
        counters.watch_streams.set(self.streams.len() as u64);
        counters.watches.set(self.watches.len() as u64);
        counters.slow_watches.set(
            (behind
                + self
                    .sources
                    .iter()
                    .map(|source| source.reading.len() + source.waiting.len())
                    .sum::<usize>()) as u64,
        );
    }

    fn note_header(&mut self, shard: ShardId, header: Header) {
        let newest = &mut self.sources[shard.place()].header;
        if header.revision >= newest.revision {
            *newest = header;
        }
    }

    /// Ends streams that want a leader after a shard of their watches had none for a while.
    fn note_leader(&mut self, shard: ShardId, has_leader: bool) {
        let looks = &mut self.sources[shard.place()].leaderless_looks;
        *looks = if has_leader { 0 } else { *looks + 1 };
        if *looks < LEADERLESS_LOOKS_MAX {
            return;
        }
        let is_there = |watch: &u32| {
            self.watches
                .get(watch)
                .is_some_and(|watch| watch.shard == shard)
        };
        for stream in self
            .streams
            .values_mut()
            .filter(|stream| stream.needs_leader)
        {
            if stream.watches.is_empty() || stream.watches.values().any(is_there) {
                stream.end = Some(status::NO_LEADER);
                stream.note();
            }
        }
    }

    /// Takes a watch out of the live ones. `position` is that of the last batch it got.
    fn pause(&mut self, number: u32, position: i64) {
        if let Some(watch) = self.watches.get_mut(&number) {
            watch.cursor.leave(position);
            self.index.remove(number, &watch.wanted.range);
        }
    }

    /// Sends a frame on a stream.
    fn send(&mut self, stream: u32, frame: Bytes) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            let counted = stream.unread.bytes;
            stream.unread.next(frame.len()).extend_from_slice(&frame);
            stream.note_more(counted);
        }
    }

    /// Responds on a stream. Ends the stream if its client asks without end and reads nothing.
    fn respond(
        &mut self,
        identity: &Identity,
        header: Header,
        stream: u32,
        response: pb::WatchResponse,
    ) {
        let frame = watch::response(identity, &header, response);
        if let Some(stream) = self.streams.get_mut(&stream)
            && stream.unread.responses >= WATCH_STREAM_FRAMES_MAX
        {
            stream.unread = Unread::default();
            stream.end = Some(status::TOO_MANY_REQUESTS);
            return stream.note();
        }
        self.send(stream, frame);
    }

    /// Responds that everything up to a revision was sent.
    fn respond_progress(
        &mut self,
        identity: &Identity,
        stream: u32,
        watch_id: i64,
        header: Header,
    ) {
        let response = pb::WatchResponse {
            watch_id,
            ..pb::WatchResponse::default()
        };

        self.send(stream, watch::response(identity, &header, response));
    }

    /// Responds to a request for progress, if all watches of the stream have caught up. Otherwise the client asks again.
    fn report_progress(&mut self, edge: &Edge, number: u32) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        if stream.is_full(edge) {
            return;
        }
        let progress = |watch: &u32| {
            let watch = self.watches.get(watch)?;
            Some((watch.shard, watch.id, watch.progress(&self.sources)?))
        };
        let progress: Vec<_> = stream
            .watches
            .values()
            .map(progress)
            .collect::<Option<_>>()
            .unwrap_or_default();
        let Some(&(shard, _, oldest)) = progress.iter().min_by_key(|(.., header)| header.revision)
        else {
            return;
        };
        if progress.iter().all(|(other, ..)| *other == shard) {
            return self.respond_progress(&edge.identity, number, -1, oldest);
        }
        // No revision holds for the watches of several shards.
        for (_, watch_id, header) in progress {
            self.respond_progress(&edge.identity, number, watch_id, header);
        }
    }
}

/// Serves the watches of a core, as long as the core lives.
pub async fn serve_watches(edge: Rc<Edge>) {
    let watches = &edge.watches;
    let mut answers: Vec<Answer> = Vec::new();
    // Changes that were taken from the router, with the place where the next slice begins.
    let mut batches: VecDeque<Arc<Batch>> = VecDeque::new();
    let mut place = 0;
    let mut room = WATCH_SLICE_EVENTS_MAX;
    let mut pause: Option<Pin<Box<dyn Future<Output = ()>>>> = None;
    let mut look = edge.clock.sleep(WATCH_LEADER_LOOK);
    let mut notify = edge.clock.sleep(edge.config.watch_notify_interval);
    poll_fn(|cx| {
        loop {
            let mut progressed = false;
            // Answers first: a watch that has caught up is then live for the changes that follow.
            if watches.session.poll_answers(cx, &mut answers).is_ready() {
                for answer in answers.drain(..) {
                    watches.take_answer(&edge, answer);
                }
                progressed = true;
            }
            if let Some(timer) = &mut pause
                && timer.as_mut().poll(cx).is_ready()
            {
                pause = None;
            }
            if pause.is_none()
                && batches.is_empty()
                && let Poll::Ready(changes) = edge.router.poll_changes(cx)
            {
                batches.extend(changes);
                progressed = true;
            }
            if pause.is_none()
                && let Some(batch) = batches.front()
            {
                let rest = watches.distribute(&edge, batch, place, &mut room);
                place = rest.unwrap_or(0);
                if rest.is_none() {
                    batches.pop_front();
                }
                let has_sent = room < WATCH_SLICE_EVENTS_MAX;
                let span = match room {
                    0 => Some(EDGE_PIECE_PAUSE),
                    _ => (has_sent && batches.is_empty()).then_some(WATCH_ROUND_PAUSE),
                };
                if let Some(span) = span {
                    room = WATCH_SLICE_EVENTS_MAX;
                    pause = Some(edge.clock.sleep(span));
                }
                progressed = true;
            }
            if look.as_mut().poll(cx).is_ready() {
                watches.look(&edge);
                look = edge.clock.sleep(WATCH_LEADER_LOOK);
                progressed = true;
            }
            if notify.as_mut().poll(cx).is_ready() {
                watches.notify(&edge);
                notify = edge.clock.sleep(edge.config.watch_notify_interval);
                progressed = true;
            }
            if !progressed {
                return Poll::<()>::Pending;
            }
        }
    })
    .await;
}
