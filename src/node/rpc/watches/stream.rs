//! The stream of one Watch call: events become responses, which wait for the client.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{WATCH_JOINED_BYTES_MAX, WATCH_STREAM_BYTES_MAX};
use kontiki_engine::keyspace::events::Event;
use kontiki_engine::shard::event::{Caller, Header};
use kontiki_etcd::api::status::Status;
use kontiki_etcd::api::watch::{self, EncodedEvent, EncodedHeader, Frames, Wanted};

use super::{Inbox, Watch};
use crate::rpc::edge::{Edge, Share};

/// Growth of a stream's unread frames after which its connection counts them again.
const COUNT_STEP_BYTES: usize = WATCH_STREAM_BYTES_MAX / 16;

/// Stream of one call.
pub(super) struct Stream {
    /// Watches by the ids that the client knows.
    pub(super) watches: BTreeMap<i64, u32>,
    /// Memory of its watches, also of those that are about to be refused.
    pub(super) watch_bytes: u64,
    pub(super) next_id: i64,
    /// Shard and number of the new watches that have been allowed to ask for the current revision.
    pub(super) beginning: (ShardId, u32),
    /// New watches that wait for those of another shard, because clients expect responses in the order of their requests.
    pub(super) deferred: VecDeque<(ShardId, u32)>,
    pub(super) unread: Unread,
    /// Watches that go on once the client has read enough.
    pub(super) behind: VecDeque<u32>,
    pub(super) inbox: Rc<Inbox>,
    /// Slot of the call on its connection.
    pub(super) slot: u32,
    /// Set while the inbox knows of the stream.
    pub(super) is_noted: bool,
    pub(super) needs_leader: bool,
    pub(super) caller: Caller,
    pub(super) end: Option<Status>,
    pub(super) progress: Progress,
}

/// Treatment of requests for progress while watches of the stream are not live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// A request gets no response, as in etcd.
    Dropped,
    /// The stream comes from another core. Its client was up to date, and expects a response.
    Arriving,
    /// A request waits until the watches of the moved stream are live.
    Owed,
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
        self.unread.bytes >= WATCH_STREAM_BYTES_MAX
            || self.unread.bytes > 0 && !edge.has_room(Share::Watches, 0)
    }

    /// Sends the events at some places, as far as their kind is wanted.
    ///
    /// # Errors
    /// They are too large for a response. The caller ends the watch, so that its client knows of the gap.
    pub(super) fn send_events(
        &mut self,
        edge: &Edge,
        newest: &Header,
        watch: &mut Watch,
        encoded: &mut Encoded<'_>,
        places: impl Iterator<Item = usize>,
    ) -> Result<(), Status> {
        encoded.choose(&watch.wanted, places);
        let Some(last) = encoded.chosen.last() else {
            return Ok(());
        };
        watch.has_events = true;
        edge.counters().watch_events.add(encoded.chosen.len());
        let revision = watch.cursor.header_revision(last.revision);
        let counted = self.unread.bytes;
        let fragments = watch.wanted.fragments;
        let header = encoded.headers.entry(revision).or_insert_with(|| {
            EncodedHeader::new(
                &edge.identity,
                &Header {
                    revision,
                    ..edge.public_header(*newest)
                },
            )
        });
        watch::events(
            header,
            watch.id,
            &encoded.chosen,
            fragments.then(|| edge.message_size_bytes_max() as usize),
            &mut self.unread,
        )?;
        self.note_more(counted);
        Ok(())
    }

    /// Has the connection look at this stream after its unread responses have grown from `counted` bytes.
    pub(super) fn note_more(&mut self, counted: usize) {
        if self.unread.bytes / COUNT_STEP_BYTES > counted / COUNT_STEP_BYTES {
            // The connection counts the memory, even while it cannot send.
            self.is_noted = false;
        }
        self.note();
    }

    /// Has the connection look at this stream.
    pub(super) fn note(&mut self) {
        if !std::mem::replace(&mut self.is_noted, true) {
            self.inbox.push(self.slot);
        }
    }
}

/// Responses that the client of a stream has not read. Small ones are joined: a client may take very many small DATA
/// frames for an attack, and each costs both sides.
#[derive(Default)]
pub(super) struct Unread {
    /// Joined responses, with their number.
    full: VecDeque<(Bytes, usize)>,
    /// Responses that others may follow, and their number.
    last: (Vec<u8>, usize),
    pub(super) bytes: usize,
    pub(super) responses: usize,
    /// Size of the last joined responses. The next ones get as much room at once.
    usual_bytes: usize,
}

impl Unread {
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        if self.full.is_empty() {
            self.close_last();
        }
        let (joined, responses) = self.full.pop_front()?;
        self.bytes -= joined.len();
        self.responses -= responses;
        Some(joined)
    }

    fn close_last(&mut self) {
        let (joined, responses) = std::mem::take(&mut self.last);
        if responses > 0 {
            self.usual_bytes = joined.len().min(WATCH_JOINED_BYTES_MAX);
            self.full.push_back((joined.into(), responses));
        }
    }
}

impl Frames for Unread {
    fn next(&mut self, size: usize) -> &mut Vec<u8> {
        if self.last.0.len() + size > WATCH_JOINED_BYTES_MAX {
            self.close_last();
        }
        self.bytes += size;
        self.responses += 1;
        self.last.1 += 1;
        let room = if self.last.0.is_empty() {
            size.max(self.usual_bytes)
        } else {
            size
        };
        self.last.0.reserve(room);
        &mut self.last.0
    }
}

/// Events of a batch, each encoded at most once in each form.
pub(super) struct Encoded<'a> {
    events: &'a [Event],
    plain: Vec<Option<EncodedEvent>>,
    with_previous: Vec<Option<EncodedEvent>>,
    /// Events for the watch at hand.
    chosen: Vec<EncodedEvent>,
    /// Headers by their revision.
    headers: HashMap<i64, EncodedHeader, FixedState>,
}

impl Encoded<'_> {
    pub(super) fn new(events: &[Event]) -> Encoded<'_> {
        Encoded {
            events,
            plain: vec![None; events.len()],
            with_previous: vec![None; events.len()],
            chosen: Vec::new(),
            headers: HashMap::default(),
        }
    }

    /// Chooses the events at some places, as far as their kind is wanted.
    fn choose(&mut self, wanted: &Wanted, places: impl Iterator<Item = usize>) {
        let events = self.events;
        let known = if wanted.with_previous {
            &mut self.with_previous
        } else {
            &mut self.plain
        };
        self.chosen.clear();
        for place in places {
            let event = &events[place];
            let is_wanted = if event.deleted {
                wanted.deletions
            } else {
                wanted.puts
            };
            if is_wanted {
                let encode = || EncodedEvent::new(event, wanted.with_previous);
                let event = known[place].get_or_insert_with(encode);
                self.chosen.push(event.clone());
            }
        }
    }
}
