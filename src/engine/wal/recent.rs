//! The newest entries of the log, which followers are sent without a read.
//!
//! Holds the same memory as staging and frames. It is short while all followers keep up, so that its memory stays in the
//! CPU's cache. A follower keeps them too, so that a new leader need not read its disk while its followers wait.

use std::collections::VecDeque;

use crate::base::Index;
use crate::base::limits::{RECENT_ENTRIES_BYTES_MAX, RECENT_ENTRIES_BYTES_MIN};
use crate::frame::Records;

/// The minimum is a fixed share of the maximum, so that the simulator's short logs reach it.
const KEPT_SHARE_DIVISOR: usize = RECENT_ENTRIES_BYTES_MAX / RECENT_ENTRIES_BYTES_MIN;

/// Consecutive entries.
#[derive(Debug, Default)]
pub(super) struct Recent {
    batches: VecDeque<Records>,
    size_bytes: usize,
    size_bytes_max: usize,
    /// Size for which the memory budget has room. `None` before the first measurement.
    room_bytes: Option<usize>,
}

impl Recent {
    pub(super) fn set_limit(&mut self, size_bytes_max: usize) {
        self.size_bytes_max = size_bytes_max;
        while self.size_bytes > self.size_bytes_max {
            self.drop_oldest();
        }
    }

    /// Takes the next entries of the log.
    pub(super) fn push(&mut self, records: &Records) {
        if self.size_bytes_max == 0 {
            return;
        }
        if let Some(newest) = self.batches.back() {
            assert_eq!(
                newest.last_index().next(),
                records.first_index(),
                "a gap in the log"
            );
        }
        self.size_bytes += records.bytes().len();
        self.batches.push_back(records.clone());
        self.set_limit(self.size_bytes_max);
    }

    /// Takes half of the budget's room and leaves the rest to the data, so that a missing follower causes no NOSPACE.
    pub(super) fn fit(&mut self, free_bytes: usize) {
        self.room_bytes = Some(self.size_bytes.midpoint(free_bytes));
    }

    /// Drops batches that end at `replicated` or before. Without room, also drops those up to `committed`. Keeps the minimum.
    pub(super) fn release(&mut self, replicated: Index, committed: Index) {
        let room_bytes = self.room_bytes.unwrap_or(usize::MAX);
        while let Some(oldest) = self.batches.front()
            && (oldest.last_index() <= replicated
                || self.size_bytes > room_bytes && oldest.last_index() <= committed)
            && self.size_bytes - oldest.bytes().len() >= self.size_bytes_max / KEPT_SHARE_DIVISOR
        {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let oldest = self.batches.pop_front().expect("something has bytes");
        self.size_bytes -= oldest.bytes().len();
    }

    /// Drops the entries after `after`.
    pub(super) fn truncate(&mut self, after: Index) {
        while let Some(newest) = self.batches.pop_back_if(|batch| batch.last_index() > after) {
            self.size_bytes -= newest.bytes().len();
            if let Some(kept) = newest.between(Index(0), after) {
                self.push(&kept.compacted(newest.bytes().len()));
            }
        }
    }

    /// Returns the entries from `first` to `last`, if all of them are here.
    pub(super) fn between(&self, first: Index, last: Index) -> Option<Vec<Records>> {
        let (oldest, newest) = (self.batches.front()?, self.batches.back()?);
        if first < oldest.first_index() || last > newest.last_index() {
            return None;
        }
        // Usually they are in the newest batch, and a search would wait for cold memory.
        let start = match first >= newest.first_index() {
            true => self.batches.len() - 1,
            false => self
                .batches
                .partition_point(|batch| batch.last_index() < first),
        };
        let batches = self.batches.range(start..);
        Some(
            batches
                .map_while(|batch| batch.between(first, last))
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a list with batches of these sizes from index 5 on. Each entry takes 48 bytes.
    fn filled(size_bytes_max: usize, counts: &[usize]) -> Recent {
        let (mut recent, mut first) = (Recent::default(), 5);
        recent.set_limit(size_bytes_max);
        for &count in counts {
            recent.push(&Records::of(first, &vec![1_u8; count]));
            first += count as u64;
        }
        recent
    }

    fn indexes(recent: &Recent, first: u64, last: u64) -> Option<Vec<u64>> {
        let found = recent.between(Index(first), Index(last))?;
        let records = found.iter().flat_map(Records::iter);
        Some(records.map(|record| record.header.index.0).collect())
    }

    fn held(recent: &Recent) -> Vec<u64> {
        (0..100)
            .filter_map(|index| indexes(recent, index, index))
            .flatten()
            .collect()
    }

    /// Goal: a range is found across batches, or not at all. A cut takes the end off, also inside a batch.
    #[test]
    fn in_a_row() {
        let mut recent = filled(1_000, &[3, 1, 3]);
        assert_eq!(indexes(&recent, 6, 10), Some(vec![6, 7, 8, 9, 10]));
        assert_eq!(
            (indexes(&recent, 4, 6), indexes(&recent, 11, 12)),
            (None, None)
        );
        recent.truncate(Index(6));
        assert_eq!((held(&recent), recent.size_bytes), (vec![5, 6], 96));
        let replaced = Records::of(7, &[70_u8]);
        recent.push(&replaced);
        assert_eq!(recent.between(Index(7), Index(7)), Some(vec![replaced]));
        recent.truncate(Index(3));
        recent.push(&Records::of(20, &[1_u8]));
        assert_eq!(held(&recent), [20]);
    }

    /// Goal: replicated batches are dropped down to the minimum, which large batches never undercut.
    #[test]
    fn release_keeps_the_minimum() {
        let mut recent = filled(KEPT_SHARE_DIVISOR * 100, &[2, 2, 2, 2]);
        recent.release(Index(7), Index(12));
        assert_eq!(held(&recent), [7, 8, 9, 10, 11, 12]);
        recent.release(Index(12), Index(12));
        assert_eq!(held(&recent), [9, 10, 11, 12]);
    }

    /// Goal: committed batches give way to the data, down to the minimum. Uncommitted ones stay.
    #[test]
    fn release_fits_the_budget() {
        let mut recent = filled(KEPT_SHARE_DIVISOR * 100, &[2, 2, 2, 2, 2]);
        for (free_bytes, committed, first) in [(300, 14, 7), (0, 8, 9), (0, 14, 11), (0, 14, 11)] {
            recent.fit(free_bytes);
            recent.release(Index(0), Index(committed));
            assert_eq!(held(&recent), Vec::from_iter(first..=14));
        }
    }

    /// Goal: the oldest go when there are too many bytes.
    #[test]
    fn bounded() {
        assert_eq!(held(&filled(200, &[2, 2, 1, 1])), [7, 8, 9, 10]);
    }
}
