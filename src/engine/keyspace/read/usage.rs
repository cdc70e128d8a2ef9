//! Sizes of the keys and of their history, by prefix.
//!
//! A scan travels between the shard and its caller like a cursor, and pins its revision in the same way. Each leg visits
//! a few versions, and returns their sums in the order of the keys. The caller adds up the legs and the shards.

use std::ops::{AddAssign, ControlFlow};

use bytes::Bytes;

use super::cursor::CursorEnded;
use crate::base::limits::SLICE_READS_STEPS;
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{RESPONSE_KEY_STEPS, Steps};

/// Leading bytes of a key that decide its row.
pub const USAGE_KEY_BYTES_MAX: usize = 512;
/// Size of a separator.
pub const USAGE_SEPARATOR_BYTES_MAX: usize = 16;
/// Bytes of a key that are searched for separators in the time of one step.
const SEARCHED_BYTES_PER_STEP: usize = 64;

/// Division of the keys with a prefix into rows. The keys of a row follow each other, and rows sort like their keys.
#[derive(Clone, Debug)]
pub struct Grouping {
    /// At most [`USAGE_KEY_BYTES_MAX`].
    pub prefix: Bytes,
    /// Not empty.
    pub separator: Bytes,
    /// Separators after the prefix that a row includes.
    pub depth: u32,
}

impl Grouping {
    /// Returns the row of a key, or `None` if the key lacks the prefix. A separator directly after the prefix ends no
    /// level, so `/a/b` is in the row `/a/`. A key with fewer levels is its own row.
    #[must_use]
    pub fn row_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let key = &key[..key.len().min(USAGE_KEY_BYTES_MAX)];
        let separator = &self.separator[..];
        let rest = key.strip_prefix(&self.prefix[..])?;
        let mut rest = rest.strip_prefix(separator).unwrap_or(rest);
        for _ in 0..self.depth {
            let is_separator = |part: &[u8]| part[0] == separator[0] && part == separator;
            match rest.windows(separator.len()).position(is_separator) {
                Some(at) => rest = &rest[at + separator.len()..],
                None => return Some(key),
            }
        }
        Some(&key[..key.len() - rest.len()])
    }
}

/// Sums of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub keys: u64,
    /// Size of those keys and their values.
    pub bytes: u64,
    /// Older versions and deletions.
    pub history_versions: u64,
    /// Size of their values, and of the keys that are deleted.
    pub history_bytes: u64,
    /// Sum of `bytes` and `history_bytes`, with packed values at their stored size.
    pub stored_bytes: u64,
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, more: Sizes) {
        self.keys += more.keys;
        self.bytes += more.bytes;
        self.history_versions += more.history_versions;
        self.history_bytes += more.history_bytes;
        self.stored_bytes += more.stored_bytes;
    }
}

/// Position of a scan.
#[derive(Clone, Debug)]
pub struct UsageScan {
    grouping: Grouping,
    /// `None` before the first leg.
    pin: Option<Pin>,
    /// Key and version at which the next leg begins.
    next: (Bytes, Revision),
}

/// Result of one leg.
#[derive(Clone, Debug)]
pub struct UsagePage {
    /// Rows in ascending order. The next leg may add to the last one.
    pub rows: Vec<(Bytes, Sizes)>,
    /// `None` after the last leg.
    pub rest: Option<Box<UsageScan>>,
}

impl UsageScan {
    #[must_use]
    pub fn new(grouping: Grouping) -> Box<UsageScan> {
        Box::new(UsageScan {
            // The empty key is no client's.
            next: (
                grouping.prefix.clone().max(Bytes::from_static(&[0])),
                Revision::default(),
            ),
            grouping,
            pin: None,
        })
    }

    /// Runs one leg, and charges its work to `turn`. The first leg pins the committed revision.
    pub(crate) fn run(
        mut self: Box<Self>,
        keyspace: &Keyspace,
        turn: &mut Steps,
    ) -> Result<UsagePage, CursorEnded> {
        let at = self.hold_revision(keyspace)?;
        let (first_key, first_version) = std::mem::take(&mut self.next);
        let span = Span::new(first_key.clone(), Bytes::from_static(&[0]));
        let mut steps = Steps::new(SLICE_READS_STEPS);
        let mut rows: Vec<(Bytes, Sizes)> = Vec::new();
        let mut next = None;
        keyspace.keys.scan(&span, |key, versions| {
            let key = key.bytes();
            let Some(row) = self.grouping.row_of(key) else {
                return ControlFlow::Break(());
            };
            let from = match *key == *first_key {
                true => first_version,
                false => Revision::default(),
            };
            let mut stop_at = |version| next = Some((Bytes::copy_from_slice(key), version));
            if !steps.take_many(1 + row.len() / SEARCHED_BYTES_PER_STEP) {
                stop_at(from);
                return ControlFlow::Break(());
            }
            let Some(last) = versions.last_until(at) else {
                return ControlFlow::Continue(());
            };
            if rows.last().is_none_or(|(name, _)| **name != *row) {
                steps.take_many(RESPONSE_KEY_STEPS);
                rows.push((Bytes::copy_from_slice(row), Sizes::default()));
            }
            let sizes = &mut rows.last_mut().expect("the row was added").1;
            let older = versions.since(from);
            for record in older.take_while(|record| record.revision() < last.revision()) {
                if !steps.take() {
                    stop_at(record.revision());
                    return ControlFlow::Break(());
                }
                sizes.history_versions += 1;
                sizes.history_bytes += record.value_bytes() as u64;
                sizes.stored_bytes += record.stored().len() as u64;
            }
            sizes.stored_bytes += (key.len() + last.stored().len()) as u64;
            let size = (key.len() + last.value_bytes()) as u64;
            if last.is_live() {
                sizes.keys += 1;
                sizes.bytes += size;
            } else {
                sizes.history_versions += 1;
                sizes.history_bytes += size;
            }
            ControlFlow::Continue(())
        });
        turn.take_many(SLICE_READS_STEPS - steps.left());
        let rest = next.map(|next| {
            self.next = next;
            self
        });
        Ok(UsagePage { rows, rest })
    }

    /// Returns the revision of the scan, if it is still readable.
    fn hold_revision(&mut self, keyspace: &Keyspace) -> Result<i64, CursorEnded> {
        let pin = || {
            keyspace
                .cursors
                .borrow_mut()
                .pin(keyspace.committed_revision())
        };
        let pin = self.pin.get_or_insert_with(pin);
        keyspace.check_cursor(pin).map(|()| pin.revision())
    }
}
