//! Catching up with an etcd through several watches on one stream.
//!
//! A watch that lags gets one *batch* of 1,000 revisions in each of etcd's rounds. A round reads the whole backlog while it
//! blocks writes, and the next begins 100 ms later. So one watch never catches up with a busy etcd. Watches that start 1,000
//! revisions apart all get their batch in the same round, in any order:
//!
//! ```text
//! watch 1: 5001..=6000    watch 2: 6001..=7000    watch 3: 7001..=8000
//! ```
//!
//! This module plans the watches and orders their responses. The stream then checks these like those of a single watch.

use kontiki_etcd::api::pb::etcdserverpb::WatchResponse;

use crate::changes::Revision;

/// etcd's `watchBatchMaxRevs`. Another size at the source costs only time.
const BATCH_REVISIONS: i64 = 1_000;
/// Watches of one stream. Each lengthens the round in which the source blocks writes.
const BATCHES_MAX: usize = 16;
/// Memory of the collected batches. They are planned for half of it, because their sizes vary.
const BATCHES_BYTES_MAX: usize = 128 << 20;
/// Id of the first watch. With zero, the source would choose the id.
const WATCH_ID_FIRST: i64 = 1;

/// Collects the first batch of each watch.
pub(super) struct Batches(Vec<Batch>);

#[derive(Default)]
struct Batch {
    first_revision: i64,
    /// Responses, each with the wall time at which it was read.
    responses: Vec<(WatchResponse, i64)>,
    size_bytes: usize,
    is_complete: bool,
}

impl Batches {
    /// Returns the number of batches that a backlog fills and the memory allows, or `None` for a single watch.
    ///
    /// A short backlog that shrinks is left to a single watch. Batches need a new connection, during which it would grow again.
    pub(super) fn plan(
        backlog_revisions: i64,
        has_grown: bool,
        batch_bytes: usize,
    ) -> Option<usize> {
        let filled = usize::try_from(backlog_revisions / BATCH_REVISIONS).ok()?;
        let allowed = (BATCHES_BYTES_MAX / 2).checked_div(batch_bytes)?;
        let count = filled.min(allowed).min(BATCHES_MAX);
        (count > 1 && (has_grown || filled >= BATCHES_MAX)).then_some(count)
    }

    pub(super) fn new(first_revision: i64, count: usize) -> Batches {
        let batch = |place: i64| Batch {
            first_revision: first_revision.saturating_add(place * BATCH_REVISIONS),
            ..Batch::default()
        };
        Batches((0..).take(count).map(batch).collect())
    }

    /// Returns the id and the start revision of each watch.
    pub(super) fn watches(&self) -> impl Iterator<Item = (i64, i64)> {
        (WATCH_ID_FIRST..).zip(self.0.iter().map(|batch| batch.first_revision))
    }

    /// Takes a response of any watch. A cancellation gives up the missing batches: a single watch then meets its cause.
    pub(super) fn add(&mut self, mut response: WatchResponse, received_ms: i64) {
        // A proxy may number the watches itself, from zero.
        if response.canceled || response.watch_id < WATCH_ID_FIRST {
            let complete = self.0.iter().take_while(|batch| batch.is_complete);
            return self.0.truncate(complete.count());
        }
        let place = self.watches().position(|(id, _)| id == response.watch_id);
        let batch = place.map(|place| &mut self.0[place]);
        let (Some(batch), Some(newest)) = (batch, last_revision(&response)) else {
            return;
        };
        if batch.is_complete {
            return;
        }
        let last = batch.first_revision.saturating_add(BATCH_REVISIONS - 1);
        batch.is_complete = newest > last || newest == last && !response.fragment;
        response.fragment &= !batch.is_complete;
        let events = &mut response.events;
        events.retain(|event| event.kv.as_ref().is_none_or(|kv| kv.mod_revision <= last));
        batch.size_bytes += size_bytes(&response);
        batch.responses.push((response, received_ms));
        while self.0.iter().map(|batch| batch.size_bytes).sum::<usize>() > BATCHES_BYTES_MAX {
            self.0.pop();
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.iter().all(|batch| batch.is_complete)
    }

    /// Returns the responses in the order of their revisions.
    pub(super) fn into_responses(self) -> impl Iterator<Item = (WatchResponse, i64)> {
        self.0.into_iter().flat_map(|batch| batch.responses)
    }
}

pub(super) fn last_revision(response: &WatchResponse) -> Option<i64> {
    Some(response.events.last()?.kv.as_ref()?.mod_revision)
}

pub(super) fn size_bytes(response: &WatchResponse) -> usize {
    let changes = response.events.iter().filter_map(|event| event.kv.as_ref());
    changes.map(Revision::change_bytes).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::ops::Range;

    use bytes::Bytes;
    use kontiki_etcd::api::pb::mvccpb::{Event, KeyValue};

    use super::*;

    const FIRST: i64 = 5_001;

    /// Returns one to three changes for each revision.
    fn events(revisions: Range<i64>, value: &Bytes) -> Vec<Event> {
        let event = |mod_revision, version| Event {
            kv: Some(KeyValue {
                mod_revision,
                version,
                value: value.clone(),
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        let of = |revision| (0..=revision % 3).map(move |version| event(revision, version));
        revisions.flat_map(of).collect()
    }

    fn response(watch_id: i64, events: &[Event]) -> WatchResponse {
        WatchResponse {
            watch_id,
            events: events.to_vec(),
            ..WatchResponse::default()
        }
    }

    /// Compares the collected events with those of some revisions. The last revision must be whole.
    #[track_caller]
    fn check(batches: Batches, revisions: Range<i64>, value: &Bytes) {
        assert!(batches.is_complete());
        let responses = Vec::from_iter(batches.into_responses().map(|(response, _)| response));
        assert!(!responses.last().is_some_and(|last| last.fragment));
        let numbers = |event: &Event| event.kv.as_ref().map(|kv| (kv.mod_revision, kv.version));
        let found = responses.iter().flat_map(|response| &response.events);
        assert!(
            found
                .map(numbers)
                .eq(events(revisions, value).iter().map(numbers))
        );
    }

    /// Goal: each change comes once and in order, for any order of the watches, size of batches and cut into fragments.
    #[test]
    fn orders_the_responses() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let step = [BATCH_REVISIONS, random.i64(300..2_000)][random.usize(..2)];
            let mut batches = Batches::new(FIRST, 3);
            let mut queues = Vec::new();
            for (id, start) in batches.watches() {
                // The first response confirms the creation.
                let mut queue = VecDeque::from([response(id, &[])]);
                for first in (start..start + 2_000).step_by(step as usize) {
                    let events = events(first..first + step, &Bytes::new());
                    let size = [events.len(), 1, random.usize(2..900)][random.usize(..3)];
                    queue.extend(events.chunks(size).map(|events| WatchResponse {
                        fragment: true,
                        ..response(id, events)
                    }));
                    queue.back_mut().unwrap().fragment = false;
                }
                queues.push(queue);
            }
            while !batches.is_complete() {
                let place = random.usize(..queues.len());
                batches.add(queues[place].pop_front().unwrap(), 0);
                queues.retain(|queue| !queue.is_empty());
            }
            check(batches, FIRST..FIRST + 3_000, &Bytes::new());
        }
    }

    /// Returns four batches, of which those with these ids have arrived.
    fn arrived(ids: &[i64], value: &Bytes) -> Batches {
        let mut batches = Batches::new(FIRST, 4);
        for &id in ids {
            let first = FIRST + (id - 1) * BATCH_REVISIONS;
            batches.add(response(id, &events(first..first + 1_000, value)), 0);
        }
        batches
    }

    /// Goal: after a cancellation or a foreign watch id, no batch follows a missing one.
    #[test]
    fn cancellation_keeps_the_first_batches() {
        let cancellation = WatchResponse {
            canceled: true,
            ..response(3, &[])
        };
        for end in [cancellation, response(0, &[])] {
            for (ids, count) in [(&[4, 1, 2][..], 2_000), (&[2, 4], 0)] {
                let mut batches = arrived(ids, &Bytes::new());
                assert!(!batches.is_complete());
                batches.add(end.clone(), 0);
                check(batches, FIRST..FIRST + count, &Bytes::new());
            }
        }
    }

    /// Goal: batches that exceed the memory are given up, the last ones first.
    #[test]
    fn gives_up_large_batches() {
        for (value_bytes, count) in [(1_000, 4_000), (25_000, 2_000), (100_000, 0)] {
            let value = Bytes::from(vec![0; value_bytes]);
            check(arrived(&[4, 2, 3, 1], &value), FIRST..FIRST + count, &value);
        }
    }

    /// Goal: no batch ends after the source's revision, large batches get fewer watches, and a short backlog must grow.
    #[test]
    fn plans() {
        assert_eq!(Batches::plan(-5_000, true, 1 << 20), None);
        assert_eq!(Batches::plan(1_999, true, 1 << 20), None);
        assert_eq!(Batches::plan(3_999, true, 1 << 20), Some(3));
        assert_eq!(Batches::plan(15_999, false, 1 << 20), None);
        assert_eq!(Batches::plan(500_000, false, 1 << 20), Some(BATCHES_MAX));
        assert_eq!(Batches::plan(500_000, false, 10 << 20), Some(6));
        assert_eq!(Batches::plan(500_000, true, 40 << 20), None);
    }
}
