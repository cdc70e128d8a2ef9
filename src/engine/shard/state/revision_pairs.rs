//! Sparse table from revisions of the root shard to those of a prefix shard, so that a compaction reaches both.

use crate::base::limits::REVISION_PAIRS_MAX;

/// Evidence that a prefix shard had the revision `own` before the root shard went beyond the revision `root`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionPair {
    pub root: i64,
    pub own: i64,
}

/// Pairs in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevisionPairs(Vec<RevisionPair>);

impl RevisionPairs {
    /// Adds the newest pair, and drops the pairs that a compaction up to `floor` has made useless.
    pub(crate) fn push(&mut self, pair: RevisionPair, floor: i64) {
        let pairs = &mut self.0;
        pairs.retain(|older| older.own > floor && older.root < pair.root);
        pairs.push(pair);
        if pairs.len() > REVISION_PAIRS_MAX {
            // Leaves the smallest gap, so that the rest stays evenly spread.
            let gap = |at: &usize| pairs[at + 1].own.abs_diff(pairs[at - 1].own);
            let densest = (1..pairs.len() - 1).min_by_key(gap);
            pairs.remove(densest.expect("the table is full"));
        }
    }

    /// Returns the newest own revision that is known to be older than a revision of the root shard.
    pub(crate) fn before(&self, root: i64) -> Option<i64> {
        Some(self.0.iter().rfind(|pair| pair.root < root)?.own)
    }

    pub(crate) fn all(&self) -> &[RevisionPair] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: after hours without a compaction, every revision still maps to a near one, and never to a later one.
    #[test]
    fn a_full_table_stays_evenly_spread() {
        let mut pairs = RevisionPairs::default();
        for root in 1..=10_000 {
            pairs.push(
                RevisionPair {
                    root,
                    own: 10 * root,
                },
                0,
            );
        }
        assert_eq!(pairs.all().len(), REVISION_PAIRS_MAX);
        assert_eq!(pairs.before(1), None);
        for root in 2..=10_000 {
            let own = pairs.before(root).expect("the first pair stays");
            assert!(
                (10 * (root - 50)..10 * root).contains(&own),
                "{root}: {own}"
            );
        }
        pairs.push(
            RevisionPair {
                root: 10_000,
                own: 100_001,
            },
            99_999,
        );
        assert_eq!(
            pairs.all(),
            [RevisionPair {
                root: 10_000,
                own: 100_001
            }]
        );
    }
}
