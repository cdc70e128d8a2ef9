//! The stream of one Watch call: events become responses, which wait for the client.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::read::events::Event;
use kontiki_engine::shard::event::{Caller, Header};
use kontiki_engine::shard::watch::{Delivery, WatchCursor};
use kontiki_etcd::api::status::Status;
use kontiki_etcd::api::watch::{self, EncodedEvent, EncodedHeader, Frames, Wanted};
use smallvec::SmallVec;

use super::memory::fits_share;
use super::pins::Pins;
use super::progress::{LiveWatches, Progress};
use super::unread::{Pieces, Unread};
use super::{Inbox, Watch};
use crate::budget::Share;
use crate::budget::stall::StallClock;
use crate::calls::edge::Edge;
use crate::limits::WATCH_STREAM_BYTES_MAX;
use crate::observe::observer::Source;

/// Stream of one call.
pub(super) struct Stream {
    /// Watches by the ids that the client knows.
    pub(super) watches: BTreeMap<i64, u32>,
    /// Memory of its watches, also of those that are about to be refused.
    pub(super) watch_bytes: u64,
    pub(super) live: LiveWatches,
    pub(super) pins: Pins,
    pub(super) next_id: i64,
    /// Shard and number of the new watches that have been allowed to ask for the current revision.
    pub(super) beginning: (ShardId, u32),
    /// New watches that wait for those of another shard, because clients expect responses in the order of their requests.
    pub(super) deferred: VecDeque<(ShardId, u32)>,
    pub(super) unread: Unread,
    pub(super) stall: StallClock,
    /// Set while one of its watches awaits a full-sized response of a shard. The others ask for small ones.
    pub(super) awaits_much: bool,
    /// Watches that go on once the client has read enough. A watch in the middle of a large response comes first.
    pub(super) behind: VecDeque<u32>,
    pub(super) inbox: Rc<Inbox>,
    /// Slot of the call on its connection.
    pub(super) slot: u32,
    /// Set while the inbox knows of the stream.
    pub(super) is_noted: bool,
    pub(super) needs_leader: bool,
    pub(super) caller: Caller,
    pub(super) source: Source,
    pub(super) end: Option<Status>,
    /// Set if responses were dropped. Nothing may follow them but the end.
    pub(super) is_aborted: bool,
    pub(super) progress: Progress,
}

impl Stream {
    /// Returns the next id that no watch has.
    pub(super) fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Returns whether a new watch of this shard may begin, and counts it if so.
    pub(super) fn admit(&mut self, shard: ShardId) -> bool {
        let (present, count) = self.beginning;
        let is_admitted = count == 0 || present == shard;
        if is_admitted {
            self.beginning = (shard, count + 1);
        }
        is_admitted
    }

    /// Returns whether the client has to read before its watches go on.
    pub(super) fn is_full(&self, edge: &Edge) -> bool {
        self.unread.open_bytes().is_some() || self.is_full_with(edge, self.unread.bytes)
    }

    /// Returns whether the client has to read before this watch goes on.
    pub(super) fn holds_back(&self, edge: &Edge, cursor: &WatchCursor) -> bool {
        match self.unread.open_bytes() {
            Some(bytes) if cursor.is_sending() => self.is_full_with(edge, bytes),
            _ => self.is_full(edge),
        }
    }

    fn is_full_with(&self, edge: &Edge, bytes: usize) -> bool {
        self.is_aborted || bytes >= WATCH_STREAM_BYTES_MAX || bytes > 0 && !fits_share(edge, 0)
    }

    /// Lets a watch wait until the client has read more.
    pub(super) fn park(&mut self, number: u32, cursor: &mut WatchCursor) {
        cursor.wait();
        if cursor.is_sending() {
            self.behind.push_front(number);
        } else {
            self.behind.push_back(number);
        }
    }

    /// Returns whether the client may get events only while authentication is on.
    pub(super) fn needs_login(&self, edge: &Edge) -> bool {
        edge.config.has_optional_certificates && self.caller.needs_login()
    }

    /// Drops the unread responses, and ends the stream.
    pub(super) fn abort(&mut self, status: Status) {
        self.unread.clear();
        self.is_aborted = true;
        self.end = Some(status);
        self.note();
    }

    /// Sends the events that `encoded` has chosen.
    ///
    /// # Errors
    /// They are too large for a response. The caller ends the watch, so that its client knows of the gap.
    pub(super) fn send_events(
        &mut self,
        edge: &Edge,
        newest: &Header,
        watch: &mut Watch,
        encoded: &mut Encoded<'_>,
        delivery: Delivery,
    ) -> Result<(), Status> {
        let events = &encoded.chosen;
        if events.is_empty() && delivery == Delivery::Whole {
            return Ok(());
        }
        watch.has_events = true;
        edge.counters().watch_events.add(events.len());
        let event = |index: usize| &encoded.events[encoded.places[index]];
        edge.observer.note_events(&self.source, events.len(), event);
        let (id, cursor) = (watch.id, &watch.cursor);
        let fragments = watch.wanted.fragments;
        let size_max = fragments.then(|| edge.message_size_bytes_max() as usize);
        let mut send = |events: &[EncodedEvent]| {
            let last = events.last().map_or(cursor.next(), |last| last.revision);
            let header = encoded
                .header
                .at(edge, newest, cursor.header_revision(last));
            let split_above = size_max.map(|size| size.saturating_sub(header.head_bytes(id, true)));
            match delivery {
                Delivery::Whole => {
                    watch::events(header, id, events, split_above, false, &mut self.unread)
                }
                _ => self.send_piece(edge, header, id, events, split_above, delivery),
            }
        };
        match delivery {
            Delivery::Whole => events
                .chunk_by(|one, next| cursor.shares_response(one.revision, next.revision))
                .try_for_each(send)?,
            _ => send(events)?,
        }
        self.note();
        Ok(())
    }

    /// Sends a part of one revision: as fragments if the client takes them, otherwise as a part of one response.
    fn send_piece(
        &mut self,
        edge: &Edge,
        header: &EncodedHeader,
        watch_id: i64,
        events: &[EncodedEvent],
        split_above: Option<usize>,
        delivery: Delivery,
    ) -> Result<(), Status> {
        let is_last = delivery == Delivery::Further { is_last: true };
        let mut pieces = Pieces(&mut self.unread);
        if split_above.is_some() {
            pieces.open();
            let mut ready = pieces.0.replace_kept(Vec::new());
            ready.extend_from_slice(events);
            // Fragments are as full as etcd's. No client can free what is kept, so that takes at most half of the share.
            if !is_last && !edge.budget.is_half_full(Share::Watches) {
                let start = watch::last_fragment_start(&ready, split_above);
                pieces.0.replace_kept(ready.split_off(start));
            }
            watch::events(header, watch_id, &ready, split_above, !is_last, &mut pieces)?;
        } else {
            if let Delivery::First { size_bytes } = delivery {
                watch::begin_events(header, watch_id, false, size_bytes, |size| {
                    pieces.next(size)
                })?;
            }
            if !events.is_empty() {
                let piece = pieces.next(events.iter().map(|event| event.bytes().len()).sum());
                for event in events {
                    piece.extend_from_slice(event.bytes());
                }
            }
        }
        if is_last {
            self.unread.end_pieces();
        }
        Ok(())
    }

    /// Has the connection look at this stream.
    pub(super) fn note(&mut self) {
        if !std::mem::replace(&mut self.is_noted, true) {
            self.inbox.push(self.slot);
        }
    }
}

/// Header of the last response, with its revision. The watches of a round share it.
#[derive(Default)]
struct LastHeader(Option<(i64, EncodedHeader)>);

impl LastHeader {
    fn at(&mut self, edge: &Edge, newest: &Header, revision: i64) -> &EncodedHeader {
        self.0.take_if(|(last, _)| *last != revision);
        let encode = || {
            let header = Header {
                revision,
                ..edge.public_header(*newest)
            };
            (revision, EncodedHeader::new(&edge.identity, &header))
        };
        &self.0.get_or_insert_with(encode).1
    }
}

/// Most rounds have one event, and need no allocation.
type PerEvent<T> = SmallVec<T, 1>;

/// Events of a round or of a response of the shard, each encoded at most once in each form.
pub(super) struct Encoded<'a> {
    pub(super) events: &'a [Event],
    plain: PerEvent<Option<EncodedEvent>>,
    with_previous: PerEvent<Option<EncodedEvent>>,
    /// Events for the watch at hand.
    chosen: PerEvent<EncodedEvent>,
    /// Their places in `events`.
    places: PerEvent<usize>,
    header: LastHeader,
}

impl Encoded<'_> {
    pub(super) fn new(events: &[Event]) -> Encoded<'_> {
        Encoded {
            events,
            plain: PerEvent::new(),
            with_previous: PerEvent::new(),
            chosen: PerEvent::new(),
            places: PerEvent::new(),
            header: LastHeader::default(),
        }
    }

    /// Chooses the events at some places, as far as their kind is wanted. Returns their encoded size.
    pub(super) fn choose(&mut self, wanted: &Wanted, places: impl Iterator<Item = usize>) -> usize {
        let events = self.events;
        let known = if wanted.with_previous {
            &mut self.with_previous
        } else {
            &mut self.plain
        };
        known.resize(events.len(), None);
        self.chosen.clear();
        self.places.clear();
        let mut size = 0;
        for place in places.filter(|place| wanted.reports(&events[*place])) {
            let encode = || EncodedEvent::new(&events[place], wanted.with_previous);
            let event = known[place].get_or_insert_with(encode);
            size += event.bytes().len();
            self.chosen.push(event.clone());
            self.places.push(place);
        }
        size
    }
}
