//! Committed changes for all live watches.
//!
//! After a turn the driver reads what was committed, once for all watches, and sends the batch to each core that watches.
//! A batch may be lost on the way: the next one tells by its first revision, and watches then read what they miss.
//! The feed leaves such a gap itself for a revision that exceeds a batch, and while too many batches wait for the cores.
//!
//! The feed pins the changes that it has not read, and passes that pin on with the batch. So a compaction right behind a
//! change takes it neither from the feed, nor from a watch that has to read it from the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::Shard;
use super::event::Header;
use crate::base::ShardId;
use crate::base::limits::{FEED_BATCH_BYTES_MAX, FEED_BATCHES_MAX, FEED_BYTES_MAX};
use crate::keyspace::compact::Pin;
use crate::keyspace::events::{Event, EventPage, EventReader};
use crate::keyspace::request::KeyRange;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;

/// Committed changes of one or more turns.
#[derive(Debug, Default)]
pub struct Batch {
    pub shard: ShardId,
    /// Main revision of the first change.
    pub from: i64,
    /// Main revision behind the last change. All changes in between are in the batch.
    pub next: i64,
    /// Revision and term for responses.
    pub header: Header,
    /// Changes of all keys, in their order.
    pub events: Vec<Event>,
    /// Whether the events have the keys before them.
    pub has_previous: bool,
    /// `None` for a batch so small that [`FEED_BATCHES_MAX`] limits the memory.
    pub charge: Option<Charge>,
    /// Pin of all changes after the previous batch, also of those in a gap.
    pub pin: Option<Pin>,
}

/// Memory of a batch, which counts towards [`FEED_BYTES_MAX`] until the last core drops the batch.
#[derive(Debug)]
pub struct Charge {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Position of a driver in the committed changes.
#[derive(Debug, Default)]
pub struct Feed {
    /// Main revision of the next batch. `None` while there are no watches.
    from: Option<i64>,
    /// Pin of the changes from there on.
    pin: Option<Pin>,
    /// Reader of a batch that has not reached the end of a revision, and whether its events include `prev_kv`.
    reading: Option<(EventReader, bool)>,
    /// Memory of the charged batches.
    charged_bytes: Arc<AtomicUsize>,
    /// Limit of a batch, if not [`FEED_BATCH_BYTES_MAX`].
    pub batch_bytes_max: Option<usize>,
    /// Set after a core has missed a batch.
    pub was_lost: bool,
    /// Set while committed changes are left.
    pub has_more: bool,
}

impl Feed {
    /// Begins or ends reading. Called before the requests of a turn are handled: a watch that learns the current revision
    /// in this turn misses no later one.
    pub fn begin_turn(&mut self, shard: &Shard, has_watches: bool) {
        if !has_watches {
            (self.from, self.pin, self.reading) = (None, None, None);
            (self.was_lost, self.has_more) = (false, false);
        } else if self.from.is_none() {
            let from = shard.keyspace().committed_revision() + 1;
            self.from = Some(from);
            self.pin = Some(shard.keyspace().pin_events(from, None));
        }
        shard.keyspace().note_unfed(self.from);
    }

    /// Reads what was committed, in a slice. Returns it once its last revision is whole. `wants_previous` asks for the keys
    /// before the changes, from the next batch on.
    pub fn read(
        &mut self,
        shard: &Shard,
        wants_previous: bool,
        steps: &mut Steps,
    ) -> Option<Batch> {
        let mut from = self.from?;
        let keyspace = shard.keyspace();
        let committed = keyspace.committed_revision();
        self.has_more = from <= committed && shard.has_keys();
        if !(self.has_more || self.was_lost && shard.has_keys()) {
            return None;
        }
        let (reader, has_previous) = self.reading.get_or_insert_with(|| {
            let everything = KeyRange {
                key: Bytes::from_static(&[0]),
                range_end: Bytes::from_static(&[0]),
            };
            let from = Revision { main: from, sub: 0 };
            let bytes_max = self.batch_bytes_max.unwrap_or(FEED_BATCH_BYTES_MAX);
            let reader = EventReader::new(&everything, wants_previous, from, bytes_max);
            (reader.with_pin(self.pin.clone()), wants_previous)
        });
        let page = reader.run(keyspace, steps).or_else(|| reader.end_early());
        let (EventPage { mut events, next }, has_previous) = (page?, *has_previous);
        let is_compacted = reader.lacks_events(keyspace);
        self.reading = None;
        let bytes: usize = events.iter().map(Event::size_bytes).sum();
        let is_charged = bytes > FEED_BYTES_MAX / FEED_BATCHES_MAX;
        let is_gap = next.sub != 0
            || is_compacted
            || is_charged && self.charged_bytes.load(Ordering::Relaxed) >= FEED_BYTES_MAX;
        let mut next = next.main;
        if is_gap {
            // Watches learn from the gap that something is missing, and ask for it.
            (from, next, events) = (committed + 1, committed + 1, Vec::new());
        }
        (self.from, self.was_lost, self.has_more) = (Some(next), false, next <= committed);
        keyspace.note_unfed(self.from);
        let next_pin = keyspace.pin_events(next, self.pin.as_ref());
        Some(Batch {
            shard: shard.id(),
            from,
            next,
            header: Header {
                revision: next - 1,
                term: shard.raft().term(),
            },
            events,
            has_previous,
            charge: (is_charged && !is_gap).then(|| self.charge(bytes)),
            pin: self.pin.replace(next_pin),
        })
    }

    fn charge(&self, bytes: usize) -> Charge {
        self.charged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge {
            bytes,
            total: Arc::clone(&self.charged_bytes),
        }
    }
}
