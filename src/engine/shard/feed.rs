//! Committed changes for all live watches.
//!
//! After a turn the driver reads what was committed, once for all watches, and sends the batch to each core that watches.
//! A batch may be lost on the way: the next one tells by its first revision, and watches then read what they miss.

use bytes::Bytes;

use super::Shard;
use super::event::Header;
use crate::base::ShardId;
use crate::keyspace::events::{Event, EventCursor, EventFilter, EventsCompacted, EventsRead};
use crate::keyspace::request::KeyRange;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;

/// Committed changes of one or more turns.
#[derive(Clone, Debug, Default)]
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
}

/// Position of a driver in the committed changes.
#[derive(Debug, Default)]
pub struct Feed {
    /// None while there are no watches.
    next: Option<Revision>,
    /// Changes of a revision that is not read to its end.
    batch: Batch,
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
            *self = Feed::default();
        } else if self.next.is_none() {
            let main = shard.keyspace().committed_revision() + 1;
            self.next = Some(Revision { main, sub: 0 });
            self.batch.from = main;
        }
    }

    /// Reads what was committed, in a slice. Returns it once its last revision is whole. `wants_previous` asks for the keys
    /// before the changes, from the next batch on.
    pub fn read(
        &mut self,
        shard: &Shard,
        wants_previous: bool,
        steps: &mut Steps,
    ) -> Option<Batch> {
        let next = self.next?;
        let keyspace = shard.keyspace();
        if next.main > keyspace.committed_revision() && !self.was_lost {
            self.has_more = false;
            return None;
        }
        let everything = KeyRange {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
        };
        if self.batch.events.is_empty() {
            self.batch.has_previous = wants_previous;
        }
        let filter = EventFilter::new(&everything, self.batch.has_previous);
        // A received checkpoint may have replaced the keyspace, so only the revision is kept.
        let mut cursor = EventCursor::before(next);
        let read = keyspace.read_events(&mut cursor, &filter, steps, &mut self.batch.events);
        let mut next = cursor.next();
        self.has_more = read == Ok(EventsRead::More);
        if let Err(EventsCompacted { .. }) = read {
            // Watches learn from the gap that something is missing, and ask for it.
            next = Revision {
                main: keyspace.committed_revision() + 1,
                sub: 0,
            };
            self.batch.events.clear();
            self.batch.from = next.main;
            self.was_lost = true;
        }
        self.next = Some(next);
        let is_new = next.main > self.batch.from || self.was_lost;
        if next.sub != 0 || !is_new {
            return None;
        }
        self.was_lost = false;
        let following = Batch {
            from: next.main,
            ..Batch::default()
        };
        Some(Batch {
            shard: shard.id(),
            next: next.main,
            header: Header {
                revision: next.main - 1,
                term: shard.raft().term(),
            },
            ..std::mem::replace(&mut self.batch, following)
        })
    }
}
