//! Versions that the keyspace has dropped or replaced while a reader held them.
//!
//! Their memory is the readers', and must not count against the budget. The keyspace keeps a handle of each until the
//! last reader has gone, because it could not learn that otherwise. Snapshots count the versions that they retain.

use std::collections::VecDeque;

use super::record::Record;
use crate::keyspace::steps::Steps;
use crate::keyspace::{Keyspace, stored_version_bytes};

#[derive(Debug, Default)]
pub(in crate::keyspace) struct Dropped {
    records: VecDeque<Record>,
    size_bytes: u64,
    /// Versions at the front that were not checked since the last tick.
    unchecked_count: usize,
}

impl Dropped {
    /// Frees a version, or counts it for its readers.
    #[inline]
    pub(in crate::keyspace) fn add(&mut self, record: Record) {
        if record.is_shared() {
            self.keep(record);
        }
    }

    #[cold]
    fn keep(&mut self, record: Record) {
        // A restore packs without slices, and so never calls `release`.
        self.release(&mut Steps::new(2));
        self.size_bytes += stored_version_bytes(&record);
        self.records.push_back(record);
    }

    #[inline]
    pub(in crate::keyspace) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Frees versions without a reader for the rest of the slice. Returns whether more are left to check.
    pub(in crate::keyspace) fn release(&mut self, steps: &mut Steps) -> bool {
        while let Some(first) = self.records.front() {
            let is_held = first.is_shared();
            if is_held && self.unchecked_count == 0 {
                break;
            }
            if !steps.take() {
                return true;
            }
            self.unchecked_count = self.unchecked_count.saturating_sub(1);
            let first = self.records.pop_front().expect("it was just seen");
            match is_held {
                true => self.records.push_back(first),
                false => self.size_bytes -= stored_version_bytes(&first),
            }
        }
        false
    }
}

impl Keyspace {
    /// Returns the memory of the versions that only readers and snapshots keep, and of the values that a write sorts.
    #[must_use]
    pub fn reader_bytes(&self) -> u64 {
        self.dropped.size_bytes + self.retained_bytes() + self.sorted_bytes.get() as u64
    }

    /// Frees what readers and snapshots no longer need, for the rest of the slice. Returns whether more is left.
    #[inline]
    pub fn release_unread(&mut self, steps: &mut Steps) -> bool {
        !self.snapshots.is_empty() && self.release_retained(steps)
            || !self.dropped.is_empty() && self.dropped.release(steps)
    }

    /// Lets the next slices check every dropped version. Otherwise they stop at the first one that a reader still holds.
    /// Follows each measurement.
    pub(crate) fn check_dropped(&mut self) {
        self.sorted_bytes.take();
        self.dropped.unchecked_count = self.dropped.records.len();
    }
}
