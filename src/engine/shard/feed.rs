//! Committed changes for all live watches.
//!
//! After a turn the driver reads what was committed, once for all watches, and sends the batch to each core that watches.
//! A batch may be lost on the way: the next one tells by its first revision, and watches then read what they miss.
//! The feed leaves such a gap itself while too many batches wait for the cores.
//!
//! Of a revision that exceeds a batch, the feed sends only the keys, in pieces. The watches of these keys read the revision
//! from the shard, and all others stay live.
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
use crate::keyspace::Keyspace;
use crate::keyspace::read::events::{ChangedKeys, Event, EventPage, EventReader};
use crate::keyspace::reclaim::compact::Pin;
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
    /// Version of users and roles that are not older than the changes. `None` while a prefix shard's copy lags.
    pub auth_version: Option<u64>,
    /// Whether that version is known, and has authentication on.
    pub is_auth_enabled: bool,
    /// Changes of all keys, in their order.
    pub events: Vec<Event>,
    /// Whether the events have the keys before them.
    pub has_previous: bool,
    /// Piece of the keys of revision `from`, in place of its events. Only the last piece has a higher `next`.
    pub keys: Option<ChangedKeys>,
    /// `None` for a batch so small that [`FEED_BATCHES_MAX`] limits the memory.
    pub charge: Option<Charge>,
    /// Pin of all changes after the previous batch, also of those in a gap.
    pub pin: Option<Pin>,
}

/// End of the last piece of keys that the watches of a core have got.
#[derive(Debug, Default)]
pub struct KeyPosition(Revision);

impl KeyPosition {
    /// Returns the revision below which all live watches miss changes before they take a batch. After a lost piece, that
    /// includes the revision of the piece.
    #[must_use]
    pub fn gap_end(&self, batch: &Batch) -> i64 {
        let sub = batch.keys.as_ref().map_or(0, |keys| keys.first_sub);
        let main = batch.from;
        main + i64::from(sub != 0 && self.0 != Revision { main, sub })
    }

    /// Moves behind a piece of revision `main`.
    pub fn take(&mut self, main: i64, keys: &ChangedKeys) {
        let sub = keys.next_sub();
        self.0 = Revision { main, sub };
    }

    /// Returns the revision that a watch must have reached to become live. Its keys may have been in an earlier piece.
    #[must_use]
    pub fn joins_at(&self, position: i64) -> i64 {
        position.max(self.0.main + 1)
    }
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
    /// Next change of revision `from`, while its keys are sent in pieces.
    keys_sub: Option<u32>,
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
            (self.from, self.pin, self.reading, self.keys_sub) = (None, None, None, None);
            (self.was_lost, self.has_more) = (false, false);
        } else if self.from.is_none() {
            let from = shard.keyspace().committed_revision() + 1;
            self.from = Some(from);
            self.pin = Some(shard.keyspace().pin_events(from, None));
        }
        shard.keyspace().note_unfed(self.from);
    }

    /// Reads what was committed, in a slice. Returns whole revisions, or a piece of keys. `wants_previous` asks for the
    /// keys before the changes, from the next batch on.
    pub fn read(
        &mut self,
        shard: &Shard,
        wants_previous: bool,
        steps: &mut Steps,
    ) -> Option<Batch> {
        let from = self.from?;
        let keyspace = shard.keyspace();
        let committed = keyspace.committed_revision();
        self.has_more = from <= committed && shard.has_keys();
        if !(self.has_more || self.was_lost && shard.has_keys()) {
            return None;
        }
        let mut batch = match self.keys_sub.take() {
            Some(sub) => self.read_keys(keyspace, Revision { main: from, sub }, steps),
            None => self.read_events(keyspace, from, wants_previous, steps)?,
        };
        let bytes = batch.events.iter().map(Event::size_bytes).sum::<usize>()
            + batch.keys.as_ref().map_or(0, ChangedKeys::size_bytes);
        if bytes > FEED_BYTES_MAX / FEED_BATCHES_MAX {
            if self.charged_bytes.load(Ordering::Relaxed) < FEED_BYTES_MAX {
                batch.charge = Some(self.charge(bytes));
            } else {
                (batch, self.keys_sub) = (gap(keyspace), None);
            }
        }
        let next = batch.next;
        (self.from, self.was_lost, self.has_more) = (Some(next), false, next <= committed);
        keyspace.note_unfed(self.from);
        let next_pin = keyspace.pin_events(next, self.pin.as_ref());
        (batch.shard, batch.pin) = (shard.id(), self.pin.replace(next_pin));
        batch.auth_version = shard.has_auth().then(|| shard.auth().version());
        batch.is_auth_enabled = shard.has_auth() && shard.auth().is_enabled();
        batch.header = Header {
            revision: next - 1,
            term: shard.raft().term(),
        };
        Some(batch)
    }

    /// Returns `None` inside a revision, and if the first one exceeds a batch.
    fn read_events(
        &mut self,
        keyspace: &Keyspace,
        from: i64,
        wants_previous: bool,
        steps: &mut Steps,
    ) -> Option<Batch> {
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
        let (EventPage { events, next }, has_previous) = (page?, *has_previous);
        let is_compacted = reader.lacks_events(keyspace);
        self.reading = None;
        if is_compacted {
            return Some(gap(keyspace));
        }
        self.keys_sub = (next.sub != 0).then_some(0);
        (next.sub == 0).then(|| Batch {
            from,
            next: next.main,
            events,
            has_previous,
            ..Batch::default()
        })
    }

    fn read_keys(&mut self, keyspace: &Keyspace, from: Revision, steps: &mut Steps) -> Batch {
        let Some((keys, is_last)) = keyspace.changed_keys(from, self.pin.as_ref(), steps) else {
            return gap(keyspace);
        };
        self.keys_sub = (!is_last).then(|| keys.next_sub());
        Batch {
            from: from.main,
            next: from.main + i64::from(is_last),
            keys: Some(keys),
            ..Batch::default()
        }
    }

    fn charge(&self, bytes: usize) -> Charge {
        self.charged_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge {
            bytes,
            total: Arc::clone(&self.charged_bytes),
        }
    }
}

/// Returns an empty batch behind all committed changes. Watches learn from it that they miss some, and ask for them.
fn gap(keyspace: &Keyspace) -> Batch {
    let next = keyspace.committed_revision() + 1;
    Batch {
        from: next,
        next,
        ..Batch::default()
    }
}
