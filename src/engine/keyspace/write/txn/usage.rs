//! Limits of a write, checked while it is planned: before anything is logged, and before its response is allocated.
//!
//! Other writes wait while a write is evaluated and applied, and its response is built whole. So the plan measures each
//! read beforehand. A measurement is an upper bound: it ignores filters and the transaction's own deletions.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::base::limits::WRITE_RESPONSE_BYTES_MAX;
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::request::{KeyRange, KeyValue, RangeRequest, SortOrder, SortTarget};
use crate::keyspace::steps::Steps;
use crate::keyspace::value::record::{Key, Record};

/// Limit that a write exceeds. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteLimit {
    #[error(
        "this write reads more keys than --max-write-keys allows, and other writes would wait for it: read the keys in \
         a separate request, use smaller ranges, or raise the flag"
    )]
    Keys,
    #[error(
        "the response could exceed {} MiB, the limit for writes and for the keys of a lease: read the keys with a range \
         request, or use smaller ranges",
        WRITE_RESPONSE_BYTES_MAX >> 20
    )]
    ResponseBytes,
    #[error(
        "the lease has as many keys as --max-write-keys allows, and other writes wait while they are deleted: attach \
         the key to another lease, or raise the flag"
    )]
    LeaseKeys,
}

/// Work and memory of a write so far.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Live keys that are read or compared.
    pub(super) read: usize,
    /// Keys that are visited without a read: keys to delete, and deleted keys that no compaction has removed.
    pub(super) passed: usize,
    /// Size of the values that `ignore_value` keeps.
    pub(super) kept_bytes: u64,
    response_bytes: u64,
}

impl Usage {
    /// Checks the limits. A write may pass each key of the keyspace once, so that any range can be deleted, and so that
    /// a lock works without compactions.
    pub(super) fn check(&self, keyspace: &Keyspace, keys_max: usize) -> Result<(), WriteLimit> {
        if self.read > keys_max
            || self.passed > keys_max
                && self.passed - keys_max > keyspace.keys.count(&Span::ALL).held
        {
            return Err(WriteLimit::Keys);
        }
        if self.response_bytes > WRITE_RESPONSE_BYTES_MAX {
            return Err(WriteLimit::ResponseBytes);
        }
        Ok(())
    }
}

/// Measurement of one read, or of the previous values of one operation.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) rest: Span,
    /// Main revision that is read.
    at: i64,
    is_backward: bool,
    /// Live keys after which the read visits no more.
    visited_max: usize,
    returned_max: u64,
    has_values: bool,
    sorts_values: bool,
    size_bytes: u64,
    largest_bytes: u64,
}

impl Measurement {
    /// Begins to measure all keys and values of a range at main revision `at`.
    pub(super) fn of_all(range: &KeyRange, at: i64) -> Measurement {
        Measurement {
            rest: Span::of(range),
            at,
            is_backward: false,
            visited_max: usize::MAX,
            returned_max: u64::MAX,
            has_values: true,
            sorts_values: false,
            size_bytes: 0,
            largest_bytes: 0,
        }
    }

    /// Begins to measure a read in a transaction at main revision `head`. `None` if the read visits no key.
    pub(super) fn of_read(
        read: &RangeRequest,
        head: i64,
        follows_deletion: bool,
    ) -> Option<Measurement> {
        // At an older revision, a count may have to visit the keys.
        let is_current = read.revision <= 0;
        if read.count_only && is_current {
            return None;
        }
        let limit = u64::try_from(read.limit).ok().filter(|limit| *limit > 0);
        let filters = [
            read.min_mod_revision,
            read.max_mod_revision,
            read.min_create_revision,
            read.max_create_revision,
        ];
        let stops_at_limit = is_current
            && !follows_deletion
            && read.sort_target == SortTarget::Key
            && filters == [0; 4];
        let visited_max = limit.filter(|_| stops_at_limit).map(|limit| limit + 1);
        let at = if is_current { head } else { read.revision };
        Some(Measurement {
            is_backward: read.sort_order == SortOrder::Descend,
            visited_max: visited_max.map_or(usize::MAX, |count| count as usize),
            returned_max: if read.count_only {
                0
            } else {
                limit.unwrap_or(u64::MAX)
            },
            has_values: !read.keys_only,
            sorts_values: read.sort_target == SortTarget::Value,
            ..Measurement::of_all(&read.range, at)
        })
    }

    /// Counts a key that the read finds.
    pub(super) fn add(&mut self, key: &[u8], value_bytes: usize, usage: &mut Usage) {
        let compared = if self.sorts_values { value_bytes } else { 0 };
        usage.read += 1 + Steps::of_bytes(compared);
        let before = self.response_bytes();
        let value_bytes = if self.has_values { value_bytes } else { 0 };
        let size_bytes = (size_of::<KeyValue>() + key.len() + value_bytes) as u64;
        self.size_bytes += size_bytes;
        self.largest_bytes = self.largest_bytes.max(size_bytes);
        usage.response_bytes += self.response_bytes() - before;
    }

    fn response_bytes(&self) -> u64 {
        let by_limit = self.returned_max.saturating_mul(self.largest_bytes);
        self.size_bytes.min(by_limit)
    }

    /// Measures for the rest of the slice. Returns whether it is complete. A single key takes no step.
    pub(super) fn run(
        &mut self,
        keyspace: &Keyspace,
        usage: &mut Usage,
        steps: &mut Steps,
    ) -> bool {
        let rest = self.rest.clone();
        if let Some(key) = rest.point() {
            let versions = keyspace.keys.find(key);
            if let Some(record) = versions.and_then(|versions| versions.live_at(self.at)) {
                self.add(key, record.value_bytes(), usage);
            }
            return true;
        }
        let is_backward = self.is_backward;
        let mut stopped = None;
        let visit = |key: &Key, versions: Versions<'_>| {
            if !steps.take() {
                stopped = Some(Bound::Included(Bytes::copy_from_slice(key.bytes())));
                return ControlFlow::Break(());
            }
            match versions.live_at(self.at).map(Record::value_bytes) {
                Some(value_bytes) => {
                    self.add(key.bytes(), value_bytes, usage);
                    self.visited_max -= 1;
                }
                None => usage.passed += 1,
            }
            match self.visited_max {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        };
        if is_backward {
            keyspace.keys.scan_back(&rest, visit);
        } else {
            keyspace.keys.scan(&rest, visit);
        }
        match stopped {
            Some(end) if is_backward => self.rest.end = end,
            Some(start) => self.rest.start = start,
            None => return true,
        }
        false
    }
}
