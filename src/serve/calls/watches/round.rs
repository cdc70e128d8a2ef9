//! Rounds: one revision of a batch goes to the live watches that want it, in slices.
//!
//! So the responses of a stream are in the order of their revisions, across all its live watches, as in etcd.
//! The live watches share a position, which moves at the end of a round. A watch that becomes live meanwhile has
//! the changes of the round already.

use std::collections::VecDeque;
use std::ops::Range;

use kontiki_engine::shard::feed::Batch;
use kontiki_engine::shard::watch::Delivery;
use kontiki_replica::driver::demand::Offer;

use super::Watches;
use super::hub::Hub;
use super::stream::Encoded;
use crate::calls::edge::Edge;
use crate::limits::{
    CHANGES_BYTES_MIN, WATCH_ROUND_EVENTS_MAX, WATCH_SLICE_EVENTS_MAX, WATCH_SLICE_WATCHES_MAX,
    WATCH_STREAM_BYTES_MAX,
};

/// Batches that were taken from the router.
#[derive(Default)]
pub(super) struct Batches {
    pub(super) queue: VecDeque<Offer>,
    /// Place in the first batch at which the next round begins.
    place: usize,
    round: Option<Round>,
}

/// Work since the task of the watches last yielded.
#[derive(Default)]
pub(super) struct Slice {
    /// Changes that were looked up, and events and watches that were visited.
    steps: usize,
    pub(super) has_sent: bool,
}

impl Slice {
    pub(super) fn is_spent(&self) -> bool {
        self.steps >= WATCH_SLICE_EVENTS_MAX
    }
}

struct Round {
    /// Places of the revision's changes in the batch.
    changes: Range<usize>,
    /// Watches, each with the place of one of its changes in the revision. In their order.
    found: Vec<(u32, usize)>,
    /// Number of elements of `found` that are handled.
    done: usize,
    /// Revision after the round.
    end: i64,
    /// Set if the watches get no changes here, and read those below this revision from the shard.
    gap_end: Option<i64>,
    /// Set if the batch has no further round.
    is_last: bool,
}

impl Round {
    /// Returns the round that lets all watches read the changes before a batch.
    fn gap(hub: &Hub, end: i64) -> Round {
        let all = hub.watches.keys().map(|watch| (*watch, 0)).collect();
        Round {
            gap_end: Some(end),
            ..Round::new(0..0, all, end)
        }
    }

    /// Returns the round that lets the watches of some keys read revision `main`. All other watches move to `end`.
    fn of_keys<'a>(
        hub: &Hub,
        keys: impl Iterator<Item = &'a [u8]>,
        main: i64,
        end: i64,
        slice: &mut Slice,
    ) -> Round {
        let keys = keys.inspect(|_| slice.steps += 1);
        let Some(found) = hub.index.find_any(keys, WATCH_ROUND_EVENTS_MAX) else {
            return Round::gap(hub, main + 1);
        };
        let found = found.into_iter().map(|watch| (watch, 0)).collect();
        Round {
            gap_end: Some(main + 1),
            ..Round::new(0..0, found, end)
        }
    }

    fn new(changes: Range<usize>, mut found: Vec<(u32, usize)>, end: i64) -> Round {
        // A stable order by watch keeps the order of its events.
        found.sort_by_key(|(watch, _)| *watch);
        Round {
            changes,
            found,
            done: 0,
            end,
            gap_end: None,
            is_last: false,
        }
    }

    /// Returns the next round of a batch, and moves `place` behind its changes.
    fn next(hub: &mut Hub, batch: &Batch, place: &mut usize, slice: &mut Slice) -> Round {
        let source = &mut hub.sources[batch.shard.place()];
        let gap_end = source.keys.gap_end(batch);
        if gap_end > source.position {
            // A batch was lost, or this is the first one.
            return Round::gap(hub, gap_end);
        }
        let round = match &batch.keys {
            Some(keys) => {
                source.keys.take(batch.from, keys);
                Round::of_keys(hub, keys.iter(), batch.from, batch.next, slice)
            }
            None => Round::find(hub, batch, place, slice),
        };
        Round {
            is_last: round.end >= batch.next,
            ..round
        }
    }

    /// Finds the next revision from `place` on that has watches, and moves `place` behind it.
    fn find(hub: &Hub, batch: &Batch, place: &mut usize, slice: &mut Slice) -> Round {
        let mut found = Vec::new();
        let mut first = *place;
        for event in &batch.events[*place..] {
            let main = event.revision.main;
            if main != batch.events[first].revision.main {
                if !found.is_empty() || slice.is_spent() {
                    return Round::new(first..*place, found, main);
                }
                first = *place;
            }
            if found.len() > WATCH_ROUND_EVENTS_MAX {
                *place = batch.events.partition_point(|it| it.revision.main <= main);
                let keys = batch.events[first..*place].iter().map(|it| &*it.kv.key);
                return Round::of_keys(hub, keys, main, main + 1, slice);
            }
            hub.index
                .find(&event.kv.key, |watch| found.push((watch, *place - first)));
            *place += 1;
            slice.steps += 1;
        }
        Round::new(first..*place, found, batch.next)
    }
}

impl Watches {
    /// Works on the batches, for the rest of a slice.
    pub(super) fn distribute(&self, edge: &Edge, batches: &mut Batches, slice: &mut Slice) {
        while !batches.queue.is_empty() && !slice.is_spent() && !self.demand.is_held(self.core) {
            self.run_round(edge, batches, slice);
        }
    }

    /// Works on one round of the first batch.
    fn run_round(&self, edge: &Edge, batches: &mut Batches, slice: &mut Slice) {
        let Some(Offer { skipped, batch }) = batches.queue.front() else {
            return;
        };
        let hub = &mut *self.hub.borrow_mut();
        hub.note_header(batch.shard, batch.header);
        let source = &mut hub.sources[batch.shard.place()];
        if source.position >= skipped.start {
            source.skip_to(skipped.end);
        }
        let position = source.position;
        let round = batches
            .round
            .get_or_insert_with(|| Round::next(hub, batch, &mut batches.place, slice));
        let end = position.max(round.end);
        hub.sources[batch.shard.place()].round_end = end;
        let mut encoded = Encoded::new(&batch.events[round.changes.clone()]);
        let watches = round.found[round.done..].chunk_by(|one, other| one.0 == other.0);
        for events in watches.take(WATCH_SLICE_WATCHES_MAX) {
            if let Some(gap_end) = round.gap_end {
                self.skip(edge, hub, events[0].0, batch, gap_end);
            } else {
                self.deliver(edge, hub, batch, events, &mut encoded, slice);
            }
            round.done += events.len();
            slice.steps += events.len();
        }
        if round.done < round.found.len() {
            return;
        }
        hub.sources[batch.shard.place()].position = end;
        if round.is_last {
            batches.queue.pop_front();
            batches.place = 0;
            hub.report_all_owed_progress(edge);
        }
        batches.round = None;
    }

    /// Lets a live watch read the changes below revision `end` from the shard, if it misses some.
    fn skip(&self, edge: &Edge, hub: &mut Hub, number: u32, batch: &Batch, end: i64) {
        let position = hub.sources[batch.shard.place()].position;
        let watch = hub.watches.get(&number);
        if watch
            .is_some_and(|watch| watch.shard == batch.shard && watch.cursor.misses(end, position))
        {
            hub.pause(number, batch);
            self.read(edge, hub, number);
        }
    }

    /// Sends a live watch its events of a round. If there is no room for them, the watch reads them later.
    fn deliver(
        &self,
        edge: &Edge,
        hub: &mut Hub,
        batch: &Batch,
        events: &[(u32, usize)],
        encoded: &mut Encoded<'_>,
        slice: &mut Slice,
    ) {
        slice.has_sent = true;
        let number = events[0].0;
        let watch = hub.watches.get_mut(&number);
        // The range of a watch that has selected its shard also covers keys of other shards.
        let Some(watch) = watch.filter(|watch| watch.shard == batch.shard) else {
            return;
        };
        let Some(stream) = hub.streams.get_mut(&watch.stream) else {
            return;
        };
        if !watch.cursor.takes(encoded.events[0].revision.main) {
            return;
        }
        let places = events.iter().map(|(_, place)| *place);
        let has_room = |size| size <= CHANGES_BYTES_MIN || hub.memory.has_room(edge, size);
        let lacks_previous = watch.wanted.with_previous && !batch.has_previous;
        let source = &hub.sources[watch.shard.place()];
        if lacks_previous
            || watch.lacks_users(batch.auth_version)
            || !batch.is_auth_enabled && stream.needs_login(edge)
            || stream.is_full(edge)
            || !has_room(encoded.choose(&watch.wanted, places))
        {
            hub.pause(number, batch);
            // It reads on as soon as its stream is not full.
            return self.go_on(edge, hub, number, i64::MAX);
        }
        if let Err(status) =
            stream.send_events(edge, &source.header, watch, encoded, Delivery::Whole)
        {
            self.cancel_because(edge, hub, number, status.message.into_owned());
        } else if stream.unread.bytes >= WATCH_STREAM_BYTES_MAX {
            // The connection runs first. Otherwise a burst would pause the watches of a client that keeps up.
            slice.steps += WATCH_SLICE_EVENTS_MAX;
        }
    }
}
