//! The history as events: what a watcher is shown, from a revision on, never beyond what is committed.
//!
//! Events are read in pages of a limited size. A reader walks the history until it has skipped more changes than its range
//! has keys. It then merges the versions of those keys instead. So a page costs at most twice the cheaper of the two.
//! The walk jumps over the stretches in which an earlier reader of its range has found nothing ([`Quiet`]).
//!
//! If the floor passes a reader, its page ends below the floor instead of skipping anything. For a reader with a [`Pin`],
//! the floor stays at that pin. Such pins count as cursors, so the shard ends them when memory is short.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::answer::{Packer, Parts};
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::{KeyRange, KeyValue};
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{COUNT_STEPS, SORT_STEPS, Steps};
use crate::keyspace::value::record::{Key, Record};

/// Memory of an event beside its keys and values.
const EVENT_BYTES: usize = 224;
const _: () = assert!(size_of::<Event>() <= EVENT_BYTES);
/// Other changes and keys that a reader may visit before its search counts as long, beside two for each event.
const SHORT_SEARCH_VISITS_MAX: usize = 16;

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Revision of the event.
    pub revision: Revision,
    /// The key was deleted; otherwise it was put.
    pub deleted: bool,
    /// The key after a put; after a deletion only its name and the revision of the deletion.
    pub kv: KeyValue,
    /// The key before, if it existed, is still readable and was asked for.
    pub prev_kv: Option<KeyValue>,
}

impl Event {
    /// Returns the memory of the event with its values expanded, shared ones included. Its encoding is smaller.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let size = |kv: &KeyValue| kv.key.len() + kv.value.len();
        EVENT_BYTES + size(&self.kv) + self.prev_kv.as_ref().map_or(0, size)
    }
}

/// The floor has passed a watch; the events it would read next are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("events before revision {floor} have been compacted")]
pub struct EventsCompacted {
    /// The floor: the oldest revision with events.
    pub floor: i64,
}

/// Whole revisions, or a part of one revision that exceeds a page.
#[derive(Debug)]
pub struct EventPage {
    /// The events, in their order. Only a single event may exceed the size of a page.
    pub events: Vec<Event>,
    /// Begin of the next page. If it is below the floor, the events that follow are compacted.
    pub next: Revision,
}

/// Stretches of the committed history without a change in one range: their ends by their starts. No two touch.
#[derive(Debug, Default)]
pub struct Quiet(BTreeMap<Revision, Revision>);

impl Quiet {
    /// Adds the stretches around the events of a page that began at `from`.
    pub fn add(&mut self, from: Revision, page: &EventPage) {
        let changes = || page.events.iter().map(|event| event.revision);
        let starts = std::iter::once(from).chain(changes().map(after));
        let stretches = starts.zip(changes().chain([page.next]));
        for (mut start, mut end) in stretches.filter(|(start, end)| start < end) {
            while let Some((&other, &other_end)) = self.0.range(..=end).next_back()
                && other_end >= start
            {
                self.0.remove(&other);
                (start, end) = (start.min(other), end.max(other_end));
            }
            self.0.insert(start, end);
        }
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    fn end_of(&self, change: Revision) -> Option<Revision> {
        let (_, &end) = self.0.range(..=change).next_back()?;
        (change < end).then_some(end)
    }
}

/// Keys of consecutive changes of one revision.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// Number of the revision's changes before these.
    pub first_sub: u32,
    bytes: Vec<u8>,
    sizes: Vec<usize>,
}

impl ChangedKeys {
    pub fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.sizes.push(key.len());
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        let sizes = self.sizes.iter();
        sizes.filter_map(move |size| rest.split_off(..*size))
    }

    /// Returns [`Self::first_sub`] of the keys that follow.
    #[must_use]
    pub fn next_sub(&self) -> u32 {
        self.first_sub + self.sizes.len() as u32
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.capacity() + self.sizes.capacity() * size_of::<usize>()
    }
}

/// Reader of one page of events.
#[derive(Debug)]
pub struct EventReader {
    span: Span,
    with_previous: bool,
    bytes_max: usize,
    /// Last main revision of the page.
    last: i64,
    /// All events before this change are read.
    next: Revision,
    events: Vec<Event>,
    bytes: usize,
    packer: Packer,
    /// Further changes of other keys that the walk through the history may skip. Counted at the first such change.
    skips: Option<usize>,
    /// Skipped changes, and visited keys.
    visits: usize,
    /// Changes of the range that were found.
    found: usize,
    /// Set once the walk through the history is given up.
    merge: Option<Merge>,
    pin: Option<Pin>,
    /// Floor for this reader, as of its last slice.
    floor: i64,
}

/// Merge of the versions of the keys in a range.
#[derive(Debug)]
struct Merge {
    /// Keys that were not visited.
    unvisited: Option<Span>,
    /// Next change of each visited key. Changes that cannot fit into the page are dropped.
    heads: BTreeMap<Revision, Key>,
}

impl EventReader {
    /// Begins a page with the events of `range` at `from`. A page that begins inside a revision ends with that revision.
    #[must_use]
    pub fn new(
        range: &KeyRange,
        with_previous: bool,
        from: Revision,
        bytes_max: usize,
    ) -> EventReader {
        EventReader {
            span: Span::of(range),
            with_previous,
            bytes_max,
            last: if from.sub == 0 { i64::MAX } else { from.main },
            next: from,
            events: Vec::new(),
            bytes: 0,
            packer: Packer::default(),
            skips: None,
            visits: 0,
            found: 0,
            merge: None,
            pin: None,
            floor: 0,
        }
    }

    /// Lets the reader see what `pin` keeps. A pin after the start of the page has no effect.
    #[must_use]
    pub fn with_pin(mut self, pin: Option<Pin>) -> EventReader {
        self.pin = pin.filter(|pin| pin.revision() <= self.next.main);
        self
    }

    /// Returns the oldest revision from which this reader gets every event.
    #[must_use]
    pub fn events_floor(&self, keyspace: &Keyspace) -> i64 {
        keyspace.first_whole_revision(keyspace.floor_for(self.pin.as_ref()))
    }

    /// Returns whether the last slice has found the next events compacted. Costs no lookup above the floor.
    pub(crate) fn lacks_events(&self, keyspace: &Keyspace) -> bool {
        self.next.main <= self.floor && self.next.main < self.events_floor(keyspace)
    }

    /// Returns whether the search has cost much more than its events.
    pub(crate) fn is_long(&self) -> bool {
        self.visits > SHORT_SEARCH_VISITS_MAX + 2 * self.found
    }

    /// Reads for what is left of the slice. Returns the page once it is full, or has all committed events.
    pub fn run(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> Option<EventPage> {
        self.run_past(&Quiet::default(), keyspace, steps)
    }

    /// Reads like [`Self::run`], but does not search the quiet stretches of its range.
    pub fn run_past(
        &mut self,
        quiet: &Quiet,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<EventPage> {
        self.floor = keyspace.floor_for(self.pin.as_ref());
        if self.lacks_events(keyspace) {
            // The rest of this revision is gone.
            self.end_before(self.next.main);
            return Some(self.page());
        }
        let is_complete = self.merge.is_none() && self.walk_history(quiet, keyspace, steps)
            || self.visit_keys(keyspace, steps) && self.merge_versions(keyspace, steps);
        is_complete.then(|| self.page())
    }

    /// Ends the page early, unless the reader is inside a revision.
    pub fn end_early(&mut self) -> Option<EventPage> {
        (self.next.sub == 0).then(|| self.page())
    }

    fn page(&mut self) -> EventPage {
        EventPage {
            events: std::mem::take(&mut self.events),
            next: self.next,
        }
    }

    /// Ends the page before a main revision.
    fn end_before(&mut self, main: i64) {
        let whole = self
            .events
            .partition_point(|event| event.revision.main < main);
        self.events.truncate(whole);
        self.next = Revision { main, sub: 0 };
    }

    /// Returns whether the page is complete.
    fn walk_history(&mut self, quiet: &Quiet, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        let last = self.last.min(keyspace.committed_revision());
        let mut place = keyspace.history.seek(self.next);
        while let Some((revision, key)) = keyspace.history.change(place)
            && revision.main <= last
        {
            self.next = revision;
            if !steps.take() {
                return false;
            }
            place += 1;
            if self.span.contains(key.bytes()) {
                if !self.add(keyspace, key, steps) {
                    return true;
                }
                continue;
            }
            if let Some(end) = quiet.end_of(revision) {
                steps.take_many(COUNT_STEPS);
                place = keyspace.history.seek(end);
                continue;
            }
            self.visits += 1;
            let skips = self.skips.get_or_insert_with(|| {
                steps.take_many(COUNT_STEPS);
                keyspace.keys.count(&self.span).held
            });
            if *skips == 0 {
                self.last = last;
                self.merge = Some(Merge {
                    unvisited: Some(self.span.clone()),
                    heads: BTreeMap::new(),
                });
                return false;
            }
            *skips -= 1;
        }
        self.end_before(self.next.main.max(last + 1));
        true
    }

    /// Finds the next change of each key. Returns whether a merge has visited all keys.
    fn visit_keys(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        let Some(Merge { unvisited, heads }) = &mut self.merge else {
            return false;
        };
        let Some(span) = unvisited.take() else {
            return true;
        };
        // The page is full before the merge reaches a dropped change.
        let heads_max = self.bytes_max / EVENT_BYTES + 2;
        keyspace.keys.scan(&span, |key, versions| {
            if !steps.take() {
                unvisited.insert(span.clone()).resume_at(key.bytes());
                return ControlFlow::Break(());
            }
            self.visits += 1;
            let first = versions.first_from(self.next);
            if let Some(first) = first.filter(|first| first.main <= self.last) {
                steps.take_many(SORT_STEPS);
                heads.insert(first, key.clone());
                if heads.len() > heads_max {
                    heads.pop_last();
                }
            }
            ControlFlow::Continue(())
        });
        unvisited.is_none()
    }

    /// Returns whether the page is complete.
    fn merge_versions(&mut self, keyspace: &Keyspace, steps: &mut Steps) -> bool {
        let mut merge = self.merge.take().expect("its keys were visited");
        while let Some((revision, key)) = merge.heads.pop_first() {
            self.next = revision;
            if !steps.take_many(SORT_STEPS) {
                merge.heads.insert(revision, key);
                self.merge = Some(merge);
                return false;
            }
            if !self.add(keyspace, &key, steps) {
                return true;
            }
            let versions = keyspace.keys.find(key.bytes());
            let following = versions.and_then(|versions| versions.first_from(after(revision)));
            if let Some(following) = following.filter(|following| following.main <= self.last) {
                merge.heads.insert(following, key);
            }
        }
        self.end_before(self.last + 1);
        true
    }

    /// Adds the event of the next change. If it does not fit, ends the page and returns false.
    fn add(&mut self, keyspace: &Keyspace, key: &Key, steps: &mut Steps) -> bool {
        let with_previous = self.with_previous && self.next.main > self.floor;
        let event = keyspace.event(
            self.next,
            key.bytes(),
            with_previous,
            &mut self.packer,
            steps,
        );
        self.found += 1;
        self.bytes += event.size_bytes();
        match self.events.first() {
            Some(first) if self.bytes > self.bytes_max => {
                if first.revision.main < self.next.main {
                    self.end_before(self.next.main);
                }
                false
            }
            _ => {
                self.events.push(event);
                true
            }
        }
    }
}

/// Returns the lowest revision that a later change can have.
fn after(change: Revision) -> Revision {
    Revision {
        sub: change.sub + 1,
        ..change
    }
}

impl Keyspace {
    /// Reads keys of a committed revision from change `from` on, for one slice. Returns them, and whether they are its
    /// last. `None` if the revision is compacted despite `pin`.
    pub(crate) fn changed_keys(
        &self,
        from: Revision,
        pin: Option<&Pin>,
        steps: &mut Steps,
    ) -> Option<(ChangedKeys, bool)> {
        if from.main < self.first_whole_revision(self.floor_for(pin)) {
            return None;
        }
        let mut keys = ChangedKeys {
            first_sub: from.sub,
            ..ChangedKeys::default()
        };
        let main = from.main + 1;
        let mut places = self.history.seek(from)..self.history.seek(Revision { main, sub: 0 });
        for key in places.by_ref().filter_map(|place| self.history.key(place)) {
            keys.push(key.bytes());
            steps.take_many(1 + Steps::of_bytes(key.bytes().len()));
            if steps.spent() {
                break;
            }
        }
        Some((keys, places.is_empty()))
    }

    /// Pins the events from revision `from` on, with their `prev_kv`. Of the compacted ones, it pins those that `held` keeps.
    #[must_use]
    pub fn pin_events(&self, from: i64, held: Option<&Pin>) -> Pin {
        let before = (from - 1).min(self.committed_revision());
        let revision = before.max(self.floor_for(held));
        self.cursors.borrow_mut().pin(revision)
    }

    /// Returns the oldest readable revision for the holder of a pin.
    fn floor_for(&self, pin: Option<&Pin>) -> i64 {
        let floor = self.compacted_revision();
        let is_in_force = |pin: &&Pin| {
            (self.copied_floor..floor).contains(&pin.revision()) && self.cursors.borrow().holds(pin)
        };
        pin.filter(is_in_force).map_or(floor, Pin::revision)
    }

    fn event(
        &self,
        revision: Revision,
        key: &[u8],
        prev_kv: bool,
        packer: &mut Packer,
        steps: &mut Steps,
    ) -> Event {
        let (versions, record) = self.written_at(key, revision);
        let prev = prev_kv.then(|| versions.live_at(revision.main - 1));
        let mut pack = |record| {
            // The watches of a core encode a page in one turn.
            steps.take_many(Record::expand_steps(record));
            packer.pack(key, record, Parts::ALL, || versions.after(record))
        };
        let prev_kv = prev.flatten().map(&mut pack);
        let deleted = !record.is_live();
        let kv = if deleted {
            KeyValue {
                key: Bytes::copy_from_slice(key),
                mod_revision: revision.main,
                ..KeyValue::default()
            }
        } else {
            pack(record)
        };
        Event {
            revision,
            deleted,
            kv,
            prev_kv,
        }
    }
}
