//! State of the watches of one core: their streams, their questions to the shards, and the responses that need no shard.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::CHANGES_BYTES_MAX;
use kontiki_engine::keyspace::auth::{AuthError, AuthTable};
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::shard::event::{Changes, Header};
use kontiki_engine::shard::feed::{Batch, KeyPosition};
use kontiki_engine::shard::watch::{State, WatchCursor};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::status;
use kontiki_etcd::api::watch::{self, Frames, Wanted, WatchRefusal};

use super::index::Index;
use super::memory::{Memory, fits_share};
use super::numbers::ByNumber;
use super::stream::Stream;
use super::users::SentUsers;
use crate::calls::edge::Edge;
use crate::limits::{
    CHANGES_BYTES_MIN, WATCH_BYTES, WATCH_STREAM_BYTES_MAX, WATCH_STREAM_FRAMES_MAX,
    WATCHES_BEGINNING_MAX, WATCHES_READING_MAX,
};
use crate::observe::counters::EdgeCounters;

pub(super) struct Hub {
    pub(super) streams: ByNumber<Stream>,
    /// Watches by number. They are boxed, because up to half of the table is empty.
    pub(super) watches: ByNumber<Box<Watch>>,
    /// Reasons why new watches will be refused, once the current revision is known.
    pub(super) refusals: ByNumber<WatchRefusal>,
    /// Live watches by key.
    pub(super) index: Index,
    /// Watches by key that have fallen behind, and wait in [`Source::waiting`] for the core.
    pub(super) queued: Index,
    /// Last number of a stream or a watch.
    pub(super) last_number: u32,
    /// By shard, so that a shard that does not respond holds up no other.
    pub(super) sources: Vec<Source>,
    /// Questions that the shard has refused.
    pub(super) refused: Vec<u32>,
    pub(super) memory: Rc<Memory>,
    /// Stream and reserved memory of each question for older changes, by watch.
    pub(super) reserved: BTreeMap<u32, (u32, usize)>,
    /// Watches whose next event waits for memory, with its size.
    pub(super) starved: VecDeque<(u32, usize)>,
    /// Watches of closed streams, which are removed in slices.
    pub(super) closing: Vec<u32>,
    /// Watches that the present pass of notifications has not visited.
    pub(super) notifying: Vec<u32>,
    /// Streams whose request for progress waits for the end of a batch.
    pub(super) owed: BTreeSet<u32>,
}

/// State of the changes from a shard.
#[derive(Default)]
pub(super) struct Source {
    /// Watches that have asked the shard for older changes. They stay here until its answer, even if they end before.
    pub(super) reading: BTreeSet<u32>,
    /// Watches that wait until fewer are reading.
    pub(super) waiting: VecDeque<u32>,
    /// New watches that have asked for the current revision, as `reading`.
    pub(super) beginning: BTreeSet<u32>,
    /// New watches that wait until fewer have asked.
    pub(super) to_begin: VecDeque<u32>,

    /// Live watches have all events below this revision.
    pub(super) position: i64,
    /// The position after the round that is under way, or after the last one.
    pub(super) round_end: i64,
    pub(super) keys: KeyPosition,
    /// Header of the newest response of the shard.
    pub(super) header: Header,
}

pub(super) struct Watch {
    pub(super) stream: u32,
    pub(super) shard: ShardId,
    pub(super) id: i64,
    pub(super) wanted: Wanted,
    pub(super) cursor: WatchCursor,
    /// Set if it got events since the last notification.
    pub(super) has_events: bool,
    /// Set once it has fallen behind. A watch that only begins in the past delays no writer.
    pub(super) was_live: bool,
    /// Set if the client has cancelled it before it knew that the watch exists, or in the middle of a large response.
    pub(super) is_cancelled: bool,
    /// Set if the client has asked for the users and roles.
    pub(super) users: Option<Box<SentUsers>>,
}

impl Watch {
    /// Returns the memory that the watch takes.
    pub(super) fn size_bytes(&self) -> u64 {
        let range = &self.wanted.range;
        WATCH_BYTES + (range.key.len() + range.range_end.len()) as u64
    }

    /// Returns a header with the revision up to which the client has everything. `None` while the watch has not caught up.
    pub(super) fn progress(&self, sources: &[Source]) -> Option<Header> {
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
    /// Moves the live watches to `position`. No change before it concerns them.
    pub(super) fn skip_to(&mut self, position: i64) {
        self.position = self.position.max(position);
        self.round_end = self.round_end.max(position);
        self.header.revision = self.header.revision.max(position - 1);
    }

    /// Returns a waiting watch that may ask now, and counts its question.
    pub(super) fn next_to_ask(&mut self) -> Option<u32> {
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
    /// Returns whether only some of the live watches have got the changes of a round.
    pub(super) fn is_in_round(&self) -> bool {
        self.sources
            .iter()
            .any(|source| source.round_end > source.position)
    }

    /// Moves the live watches past the revisions that the shards have not sent to this core.
    pub(super) fn pass_skipped(&mut self, edge: &Edge) {
        let (demand, core) = (&edge.config.demand, edge.router.core());
        for (shard, source) in edge.config.prefixes.shards().zip(&mut self.sources) {
            source.skip_to(demand.position_after_skips(core, shard, source.position));
        }
    }

    /// Returns the memory that is reserved for the response to a watch's question.
    pub(super) fn reserved_bytes(&self, number: u32) -> usize {
        self.reserved.get(&number).map_or(0, |(_, bytes)| *bytes)
    }

    /// Frees that memory.
    pub(super) fn release_reserved(&mut self, number: u32) {
        if let Some((stream, bytes)) = self.reserved.remove(&number) {
            self.memory.held.release(bytes);
            if let Some(stream) = self.streams.get_mut(&stream) {
                stream.awaits_much &= bytes < CHANGES_BYTES_MAX;
            }
        }
    }

    /// Frees the place and the memory of a watch's question. Returns whether the watch is new.
    pub(super) fn end_question(&mut self, number: u32) -> bool {
        self.release_reserved(number);
        self.sources.iter_mut().any(|source| {
            source.reading.remove(&number);
            source.beginning.remove(&number)
        })
    }

    /// Lets further watches of a stream begin, after a watch has begun.
    pub(super) fn admit_deferred(&mut self, stream: u32) {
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
    pub(super) fn next_number(&mut self) -> u32 {
        loop {
            self.last_number = self.last_number.wrapping_add(1);
            let number = self.last_number;
            if !self.streams.contains_key(&number) && !self.watches.contains_key(&number) {
                return number;
            }
        }
    }

    /// Marks a new watch as refused, and gives its id back.
    pub(super) fn deny(&mut self, number: u32, error: AuthError) {
        let Some(watch) = self.watches.get_mut(&number) else {
            return;
        };
        self.refusals.insert(number, WatchRefusal::Auth(error));
        let id = std::mem::replace(&mut watch.id, -1);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            stream.watches.remove(&id);
            if id >= 0 && id == stream.next_id - 1 {
                stream.next_id = id;
            }
        }
    }

    /// Sets the numbers of streams and watches for the metrics.
    pub(super) fn publish(&self, counters: &EdgeCounters) {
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
                + self.starved.len()
                + self
                    .sources
                    .iter()
                    .map(|source| source.reading.len() + source.waiting.len())
                    .sum::<usize>()) as u64,
        );
    }

    pub(super) fn note_header(&mut self, shard: ShardId, header: Header) {
        let newest = &mut self.sources[shard.place()].header;
        if header.revision >= newest.revision {
            *newest = header;
        }
    }

    /// Ends the streams that require a leader, and have a watch of this shard or none at all.
    pub(super) fn end_leaderless_streams(&mut self, shard: ShardId) {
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

    /// Drops the pins of lagging clients, and ends the streams of stalled ones while memory is short.
    pub(super) fn end_stalled_streams(&mut self, edge: &Edge) {
        let now = edge.clock.now();
        let is_short = !self.starved.is_empty() || !fits_share(edge, CHANGES_BYTES_MAX);
        for stream in self.streams.values_mut() {
            let readable = stream.unread.open_bytes().unwrap_or(stream.unread.bytes);
            let stall = stream
                .stall
                .read(readable + stream.unread.taken_bytes > 0, now);
            stream.pins.expire(stall);
            if is_short && stall.is_long() {
                edge.notes
                    .overload("a watch client does not read its events");
                stream.abort(watch::STALLED);
            }
        }
    }

    /// Takes a watch out of the live ones, before the present round of `batch`.
    pub(super) fn pause(&mut self, number: u32, batch: &Batch) {
        if let Some(watch) = self.watches.get_mut(&number) {
            if let Some(stream) = self.streams.get_mut(&watch.stream) {
                stream.live.remove(number, watch);
                stream.pins.insert(watch.id, batch.pin.as_ref());
            }
            watch
                .cursor
                .leave(self.sources[batch.shard.place()].position);
            self.index.remove(number, &watch.wanted.range);
            watch.was_live = true;
        }
    }

    /// Puts a watch into the queue for older changes. Returns false if it has ended.
    pub(super) fn enqueue(&mut self, number: u32) -> bool {
        let Some(watch) = self.watches.get_mut(&number) else {
            return false;
        };
        watch.cursor.read_on();
        self.sources[watch.shard.place()].waiting.push_back(number);
        if watch.was_live {
            self.queued.insert(number, &watch.wanted.range);
        }
        true
    }

    /// Returns whether a watch that has left its queue may ask, and reserves memory for the response. If its stream is full
    /// by now, it waits for its client instead.
    pub(super) fn dequeue(&mut self, edge: &Edge, number: u32) -> bool {
        let Some(watch) = self.watches.get_mut(&number) else {
            return false;
        };
        self.queued.remove(number, &watch.wanted.range);
        if watch.cursor.state() == State::Creating {
            return true;
        }
        let Some(stream) = self.streams.get_mut(&watch.stream) else {
            return false;
        };
        if stream.holds_back(edge, &watch.cursor) {
            stream.park(number, &mut watch.cursor);
            return false;
        }
        let asks_much = !stream.awaits_much
            && self.starved.is_empty()
            && self.memory.has_room(edge, CHANGES_BYTES_MAX);
        stream.awaits_much |= asks_much;
        let bytes = if asks_much {
            CHANGES_BYTES_MAX
        } else {
            CHANGES_BYTES_MIN
        };
        self.memory.held.add(bytes);
        self.reserved.insert(number, (watch.stream, bytes));
        true
    }

    /// Returns whether a watch takes older changes now. Otherwise it waits for its client or for memory, and asks again.
    pub(super) fn admits(
        &mut self,
        edge: &Edge,
        number: u32,
        changes: &Changes,
        reserved_bytes: usize,
    ) -> bool {
        let Some(watch) = self.watches.get_mut(&number) else {
            return false;
        };
        let stream = self.streams.get_mut(&watch.stream);
        let Some(stream) = stream.filter(|stream| !stream.is_aborted) else {
            return false;
        };
        let users = watch.unsent_users(changes);
        let cursor = &mut watch.cursor;
        if cursor.is_measuring() {
            return true;
        }
        let sizes = changes.events.iter().map(Event::size_bytes);
        let size = sizes.chain(users.map(AuthTable::size_bytes)).sum();
        let is_large = size > reserved_bytes;
        let is_in_use = stream.unread.open_bytes().is_some() && !cursor.is_sending();
        if is_in_use || is_large && stream.holds_back(edge, cursor) {
            stream.park(number, cursor);
            return false;
        }
        let is_starved = is_large && !self.memory.has_room(edge, size);
        self.starved.extend(is_starved.then_some((number, size)));
        !is_starved
    }

    /// Queues up to `count` watches that have waited for the client of a stream, if the stream has room.
    pub(super) fn resume(&mut self, edge: &Edge, stream: u32, mut count: usize) {
        while count > 0
            && let Some(found) = self.streams.get_mut(&stream)
            && found.unread.open_bytes().unwrap_or(found.unread.bytes) < WATCH_STREAM_BYTES_MAX / 2
            && let Some(&number) = found.behind.front()
            && !self
                .watches
                .get(&number)
                .is_some_and(|watch| found.holds_back(edge, &watch.cursor))
        {
            found.behind.pop_front();
            count -= usize::from(self.enqueue(number));
        }
    }

    /// Queues the first watch that has waited for memory, if there is room for its event. Returns whether it did.
    pub(super) fn resume_starved(&mut self, edge: &Edge) -> bool {
        while let Some(&(number, size)) = self.starved.front() {
            if self.watches.contains_key(&number) && !self.memory.has_room(edge, size) {
                break;
            }
            self.starved.pop_front();
            if self.enqueue(number) {
                return true;
            }
        }
        false
    }

    /// Sends a frame on a stream.
    pub(super) fn send(&mut self, stream: u32, frame: Bytes) {
        if let Some(stream) = self.streams.get_mut(&stream)
            && !stream.is_aborted
        {
            stream.unread.next(frame.len()).extend_from_slice(&frame);
            stream.note();
        }
    }

    /// Responds on a stream. Ends the stream if its client asks without end and reads nothing.
    pub(super) fn respond(
        &mut self,
        edge: &Edge,
        header: Header,
        stream: u32,
        response: pb::WatchResponse,
    ) {
        let frame = watch::response(&edge.identity, &edge.public_header(header), response);
        if let Some(stream) = self.streams.get_mut(&stream)
            && stream.unread.responses >= WATCH_STREAM_FRAMES_MAX
        {
            return stream.abort(status::TOO_MANY_REQUESTS);
        }
        self.send(stream, frame);
    }
}
