//! Reading of committed changes, for watches that catch up.
//!
//! Watches of one range share a long search: one job runs it while the others wait, and then notes where the range has
//! no changes. Each job still reads its own page from its own position, so no client sets the pace of another.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::limits::SEARCHES_BYTES_MAX;
use crate::keyspace::Keyspace;
use crate::keyspace::auth::Principal;
use crate::keyspace::read::events::{EventPage, EventReader, Quiet};
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;
use crate::shard::event::{Changes, ChangesRequest};

/// Counted size of a range in [`Searches`], beside its keys and its stretches.
const RANGE_BYTES: usize = 768;
/// Counted size of a quiet stretch.
const STRETCH_BYTES: usize = 64;

/// Key and end of a range.
type Bounds = (Bytes, Bytes);

/// Results of long searches in the present keyspace. No response depends on them.
#[derive(Default)]
pub(crate) struct Searches {
    ranges: BTreeMap<Bounds, Search>,
    size_bytes: usize,
}

#[derive(Default)]
struct Search {
    quiet: Quiet,
    /// Token of which the searching job has a copy.
    turn: Arc<()>,
}

/// Request for changes that is being served.
pub(crate) struct ChangesJob {
    reader: EventReader,
    range: Bounds,
    from: Revision,
    pin: Pin,
    turn: Option<Arc<()>>,
    user: Option<Principal>,
}

impl Searches {
    fn of(&mut self, range: &Bounds) -> &mut Search {
        if self.size_bytes > SEARCHES_BYTES_MAX {
            *self = Searches::default();
        }
        if !self.ranges.contains_key(range) {
            self.size_bytes += RANGE_BYTES + range.0.len() + range.1.len();
            // A slice would keep the whole buffer of its request.
            let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
            let range = (copy(&range.0), copy(&range.1));
            self.ranges.insert(range, Search::default());
        }
        self.ranges.get_mut(range).expect("it was just added")
    }

    /// Returns the right to a long search, unless another job of the range has it.
    fn take_turn(&mut self, range: &Bounds) -> Option<Arc<()>> {
        let turn = &self.of(range).turn;
        (Arc::strong_count(turn) == 1).then(|| Arc::clone(turn))
    }

    fn add(&mut self, range: &Bounds, from: Revision, page: &EventPage) {
        let quiet = &mut self.of(range).quiet;
        let before = quiet.count();
        quiet.add(from, page);
        let now = quiet.count();
        self.size_bytes = self.size_bytes + now * STRETCH_BYTES - before * STRETCH_BYTES;
    }
}

impl ChangesJob {
    pub(crate) fn new(
        request: ChangesRequest,
        user: Option<Principal>,
        keyspace: &Keyspace,
    ) -> ChangesJob {
        let from = Revision {
            main: request.from,
            sub: request.from_sub,
        };
        let (range, bytes_max) = (request.range, request.bytes_max);
        let reader = EventReader::new(&range, request.with_previous, from, bytes_max);
        let pin = keyspace.pin_events(request.from, request.pin.as_ref());
        ChangesJob {
            reader: reader.with_pin(Some(pin.clone())),
            range: (range.key, range.range_end),
            from,
            pin,
            turn: None,
            user,
        }
    }

    /// Reads for what is left of the slice. Returns the response once it is complete.
    pub(crate) fn run(
        &mut self,
        searches: &mut Searches,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<Changes> {
        if self.turn.is_none() && self.reader.is_long() {
            steps.take();
            self.turn = Some(searches.take_turn(&self.range)?);
        }
        let page = match searches.ranges.get(&self.range) {
            Some(search) => self.reader.run_past(&search.quiet, keyspace, steps),
            None => self.reader.run(keyspace, steps),
        }?;
        if self.reader.is_long() {
            steps.take_many(page.events.len());
            searches.add(&self.range, self.from, &page);
        }
        Some(Changes {
            events: page.events,
            next: page.next.main,
            next_sub: page.next.sub,
            floor: self.reader.events_floor(keyspace),
            pin: Some(self.pin.clone()),
            auth: None,
            user: self.user.take(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the results stay within their limit, however many ranges are searched.
    #[test]
    fn size_is_bounded() {
        let mut searches = Searches::default();
        for number in 0..3 * SEARCHES_BYTES_MAX / RANGE_BYTES {
            let range = (number.to_string().into(), Bytes::new());
            assert!(searches.take_turn(&range).is_some());
            assert!(searches.ranges.len() <= SEARCHES_BYTES_MAX / RANGE_BYTES);
        }
    }
}
