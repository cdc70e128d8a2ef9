//! Cursors: responses to reads that are too large to be built whole.
//!
//! A cursor travels between the shard and the client's connection, so the shard keeps no table of them. Each visit to the
//! shard is one *leg*, of bounded work and memory. A gRPC message begins with its size, so the keys are visited twice:
//!
//! ```text
//! read -> too large -> legs that measure -> size, count and `more` are known -> legs that return a page each
//! ```
//!
//! A cursor pins its revision until it is dropped, on any core. It must never make a write fail: the shard ends the
//! cursors below the floor when it needs their memory.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::answer::{self, Packer, Parts};
use super::range::{Filters, Scan};
use crate::base::limits::{CURSOR_LEG_STEPS, CURSOR_PAGE_BYTES};
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::{KeyValue, RangeResponse};
use crate::keyspace::steps::{RESPONSE_KEY_STEPS, SORT_STEPS, Steps};
use crate::keyspace::value::record::{Key, Record};

/// Keys of a response that are still in the keyspace.
#[derive(Clone, Debug)]
pub struct Cursor {
    pin: Pin,
    /// Walk that adds up the size. `None` once the size is known.
    scan: Option<Scan>,
    /// Memory for the order of the keys, if they are sorted by another field.
    sort_bytes: usize,
    rest: Selection,
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Cursor) -> bool {
        (self.pin.revision(), self.rest.size_bytes) == (other.pin.revision(), other.rest.size_bytes)
    }
}

impl Eq for Cursor {}

/// Measured keys that no page has returned yet.
#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct Selection {
    order: Order,
    parts: Parts,
    count: usize,
    size_bytes: usize,
    /// Size of the largest key with its value.
    largest_bytes: usize,
}

/// Way to find the keys of a selection again.
#[derive(Clone, Debug)]
pub(in crate::keyspace) enum Order {
    /// The first keys of an interval that pass the filters.
    ByKey {
        span: Span,
        backward: bool,
        filters: Filters,
    },
    Listed(VecDeque<Key>),
}

impl Default for Order {
    fn default() -> Order {
        Order::Listed(VecDeque::new())
    }
}

impl Selection {
    /// Returns the selection of the keys that a read has packed so far.
    pub(in crate::keyspace) fn new(order: Order, parts: Parts, kvs: &[KeyValue]) -> Selection {
        let mut selection = Selection {
            order,
            parts,
            ..Selection::default()
        };
        for kv in kvs {
            selection.note(kv.wire_size(), || Key::new(&kv.key));
        }
        selection
    }

    /// Adds the next key of the response, with its size there.
    pub(in crate::keyspace) fn add(&mut self, key: &Key, size_bytes: usize) {
        self.note(size_bytes, || key.clone());
    }

    fn note(&mut self, size_bytes: usize, key: impl FnOnce() -> Key) {
        self.count += 1;
        self.size_bytes += answer::field_size(size_bytes);
        self.largest_bytes = self.largest_bytes.max(size_bytes);
        if let Order::Listed(keys) = &mut self.order {
            keys.push_back(key());
        }
    }
}

impl Cursor {
    /// Returns the cursor that continues `scan` at revision `at`, which the caller keeps readable.
    pub(in crate::keyspace) fn new(
        keyspace: &Keyspace,
        scan: Scan,
        at: i64,
        sort_bytes: usize,
    ) -> Cursor {
        Cursor {
            pin: keyspace.cursors.borrow_mut().pin(at),
            scan: Some(scan),
            sort_bytes,
            rest: Selection::default(),
        }
    }

    /// Returns the size of the keys that are left, as fields of a protobuf message. `None` while they are measured.
    #[must_use]
    pub fn size_bytes(&self) -> Option<usize> {
        self.scan.is_none().then_some(self.rest.size_bytes)
    }

    /// Returns the most memory that the next page takes.
    #[must_use]
    pub fn page_bytes_max(&self) -> usize {
        CURSOR_PAGE_BYTES + self.rest.largest_bytes
    }

    /// Returns the most memory that this cursor still takes for sorting keys and for expanding their values.
    #[must_use]
    pub fn sort_bytes(&self) -> usize {
        self.sort_bytes + self.scan.as_ref().map_or(0, Scan::expanded_bytes_max)
    }

    /// Returns the part of [`Cursor::sort_bytes`] that is certain. Filters may drop the keys that no leg has visited.
    #[must_use]
    pub fn sort_bytes_min(&self) -> usize {
        match &self.scan {
            Some(scan) => {
                scan.filtered_sort_bytes().unwrap_or(self.sort_bytes) + scan.expanded_bytes_min()
            }
            None => 0,
        }
    }
}

/// Reason why a cursor cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CursorEnded {
    /// Its revision is compacted and reclaimed.
    Compacted,
    /// The keyspace was replaced by a checkpoint.
    Replaced,
}

impl Keyspace {
    /// Checks that the pin of a cursor or a scan has not been ended.
    pub(in crate::keyspace) fn check_cursor(&self, pin: &Pin) -> Result<(), CursorEnded> {
        match pin.revision() {
            _ if self.cursors.borrow().holds(pin) => Ok(()),
            at if at < self.compacted_revision() => Err(CursorEnded::Compacted),
            _ => Err(CursorEnded::Replaced),
        }
    }
}

/// One leg of a cursor.
#[derive(Debug)]
pub struct CursorJob {
    /// `None` after the leg.
    cursor: Option<Box<Cursor>>,
    steps_left: Steps,
    page: Page,
}

#[derive(Debug, Default)]
struct Page {
    packer: Packer,
    kvs: Vec<KeyValue>,
    held_bytes: usize,
}

impl CursorJob {
    #[must_use]
    pub fn new(cursor: Box<Cursor>) -> CursorJob {
        CursorJob {
            cursor: Some(cursor),
            steps_left: Steps::new(CURSOR_LEG_STEPS),
            page: Page::default(),
        }
    }

    /// Works for what is left of the slice. Returns the response at the end of the leg: a page, and the cursor unless
    /// that was the last page. The leg that ends the measuring also has the `count` and `more` of the whole response.
    ///
    /// # Panics
    /// If the leg has ended before.
    pub fn run(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Option<Result<RangeResponse, CursorEnded>> {
        let cursor = self.cursor.as_mut().expect("a leg ends once");
        let at = cursor.pin.revision();
        if let Err(ended) = keyspace.check_cursor(&cursor.pin) {
            return Some(Err(ended));
        }
        let before = steps.left();
        let mut response = RangeResponse::default();
        let is_complete = match &mut cursor.scan {
            Some(scan) => scan.measure(keyspace, steps).is_some_and(|measured| {
                (response, cursor.rest) = measured;
                true
            }),
            None => self.page.fill(&mut cursor.rest, keyspace, at, steps),
        };
        self.steps_left.take_many(before - steps.left());
        if is_complete {
            cursor.scan = None;
        } else if !self.steps_left.spent() {
            return None;
        }
        response.kvs = std::mem::take(&mut self.page.kvs);
        let has_rest = |cursor: &Cursor| cursor.scan.is_some() || cursor.rest.count > 0;
        response.rest = self.cursor.take().filter(|cursor| has_rest(cursor));
        Some(Ok(response))
    }
}

impl Page {
    /// Takes keys from `rest` for what is left of the slice. Returns whether the page is complete.
    fn fill(
        &mut self,
        rest: &mut Selection,
        keyspace: &Keyspace,
        at: i64,
        steps: &mut Steps,
    ) -> bool {
        let Selection {
            order,
            parts,
            count,
            size_bytes,
            ..
        } = rest;
        // Returns whether the page is complete.
        let mut add = |key: &Key, versions: Versions<'_>, record: &Record, steps: &mut Steps| {
            let kv = self
                .packer
                .pack(key.bytes(), record, *parts, || versions.after(record));
            steps.take_many(RESPONSE_KEY_STEPS + Steps::of_bytes(kv.value.len()));
            *count -= 1;
            *size_bytes -= answer::field_size(kv.wire_size());
            self.held_bytes += kv.held_bytes();
            self.kvs.push(kv);
            *count == 0 || self.held_bytes >= CURSOR_PAGE_BYTES
        };
        let mut is_complete = false;
        match order {
            Order::Listed(keys) => {
                while !is_complete && steps.take_many(SORT_STEPS) {
                    let key = keys.pop_front().expect("the keys were counted");
                    let versions = keyspace.keys.find(key.bytes());
                    let live =
                        versions.and_then(|versions| Some((versions, versions.live_at(at)?)));
                    let (versions, record) = live.expect("the revision is pinned");
                    is_complete = add(&key, versions, record, steps);
                }
            }
            Order::ByKey {
                span,
                backward,
                filters,
            } => {
                let stopped = keyspace.keys.walk(span, *backward, |key, versions| {
                    if !steps.take() {
                        return ControlFlow::Break(Bound::Included(()));
                    }
                    let record = versions.live_at(at).filter(|record| filters.pass(record));
                    is_complete = record.is_some_and(|record| add(key, versions, record, steps));
                    match is_complete {
                        true => ControlFlow::Break(Bound::Excluded(())),
                        false => ControlFlow::Continue(()),
                    }
                });
                assert!(stopped, "the revision is pinned, and its keys were counted");
            }
        }
        is_complete
    }
}

/// Returns the interval from `first` to the far end of `span`.
pub(super) fn span_from(first: &Bytes, span: &Span, backward: bool) -> Span {
    let mut whole = span.clone();
    *whole.near_end(backward) = Bound::Included(Bytes::copy_from_slice(first));
    whole
}
