//! Uncertainty of a history: revisions without a known writer, and the keys that they may have changed.

use std::collections::HashMap;

use foldhash::fast::FixedState;

/// Ranges of revisions, ascending and disjoint, with both ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps(Vec<(i64, i64)>);

impl Gaps {
    /// Returns the revisions in `(base, newest]` that are not among `written`, which ascends.
    pub(super) fn between(base: i64, newest: i64, written: impl Iterator<Item = i64>) -> Gaps {
        let mut gaps = Gaps::default();
        let mut next = base + 1;
        for revision in written.filter(|revision| *revision > base) {
            if revision > next {
                gaps.0.push((next, revision - 1));
            }
            next = next.max(revision + 1);
        }
        if newest >= next {
            gaps.0.push((next, newest));
        }
        gaps
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, revision: i64) -> bool {
        self.last_at_most(revision) == Some(revision)
    }

    /// Returns the newest missing revision at or below `revision`.
    pub(super) fn last_at_most(&self, revision: i64) -> Option<i64> {
        let after = self.0.partition_point(|(first, _)| *first <= revision);
        let (_, last) = self.0.get(after.checked_sub(1)?)?;
        Some(revision.min(*last))
    }

    /// Removes revisions, given in ascending order.
    pub(super) fn without(&self, settled: impl Iterator<Item = i64>) -> Gaps {
        let mut gaps = Gaps::default();
        let mut settled = settled.peekable();
        for (mut first, last) in self.0.iter().copied() {
            while let Some(revision) = settled.next_if(|revision| *revision <= last) {
                if revision > first {
                    gaps.0.push((first, revision - 1));
                }
                first = first.max(revision + 1);
            }
            if first <= last {
                gaps.0.push((first, last));
            }
        }
        gaps
    }

    pub(super) fn ranges(&self) -> &[(i64, i64)] {
        &self.0
    }

    pub(super) fn count(&self) -> u64 {
        let sizes = self.0.iter().map(|(first, last)| last - first + 1);
        sizes.sum::<i64>().unsigned_abs()
    }
}

/// Changes of keys that may have happened unseen.
#[derive(Default)]
pub(super) struct Uncertainty {
    /// Revisions without a known writer.
    pub(super) gaps: Gaps,
    /// Set if these revisions may have changed any key.
    pub(super) wild: bool,
    /// For each key, the smallest revision after which an unsettled write may have put it.
    pub(super) puts: HashMap<u32, i64, FixedState>,
    /// For each key, the smallest revision after which an unsettled write may have deleted it.
    pub(super) deletes: HashMap<u32, i64, FixedState>,
    /// For each interval, the smallest revision after which an unsettled write may have deleted its keys.
    pub(super) range_deletes: Vec<((u32, u32), i64)>,
    /// Keys of `puts` and `deletes`, ascending.
    pub(super) touched: Vec<u32>,
}

impl Uncertainty {
    /// Returns whether an unknown write may have changed `key` in `(after, upto]`.
    pub(super) fn may_change(&self, key: u32, after: i64, upto: i64) -> bool {
        let Some(gap) = self.gaps.last_at_most(upto).filter(|gap| *gap > after) else {
            return false;
        };
        self.wild
            || self.puts.get(&key).is_some_and(|from| *from < gap)
            || self.may_delete_at(key, gap)
    }

    /// Returns whether an unknown write may have deleted `key` in `(after, upto]`.
    pub(super) fn may_delete(&self, key: u32, after: i64, upto: i64) -> bool {
        let gap = self.gaps.last_at_most(upto).filter(|gap| *gap > after);
        gap.is_some_and(|gap| self.wild || self.may_delete_at(key, gap))
    }

    fn may_delete_at(&self, key: u32, gap: i64) -> bool {
        self.deletes.get(&key).is_some_and(|from| *from < gap)
            || self
                .range_deletes
                .iter()
                .any(|((first, end), from)| (*first..*end).contains(&key) && *from < gap)
    }

    /// Returns whether an unknown write may have changed a key of an interval.
    pub(super) fn lies_on(&self, (first, end): (u32, u32), upto: i64) -> bool {
        if self.gaps.last_at_most(upto).is_none() || first >= end {
            return false;
        }
        let at = self.touched.partition_point(|key| *key < first);
        self.wild
            || self.touched.get(at).is_some_and(|key| *key < end)
            || self
                .range_deletes
                .iter()
                .any(|((from, to), _)| *from < end && first < *to)
    }
}
