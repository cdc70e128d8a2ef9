//! Majorities.

use smallvec::SmallVec;

/// Voters that are counted without a heap allocation.
pub(super) const VOTERS_INLINE: usize = 8;

/// Returns how many of `voters` are a majority. Without voters there is none, so the result is one more than exist.
#[must_use]
pub fn majority_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the highest value that a majority has reached, given one value for each voter. Used for durable indexes, and
/// for times of responses.
#[must_use]
pub fn majority_value<T: Copy + Ord + Default>(values: impl Iterator<Item = T>) -> T {
    let mut sorted: SmallVec<T, VOTERS_INLINE> = values.collect();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    sorted
        .get(majority_size(sorted.len()) - 1)
        .copied()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Index;

    fn check(matched: &[u64], expected: u64) {
        let reached = majority_value(matched.iter().copied().map(Index));
        assert_eq!(reached, Index(expected), "of {matched:?}");
    }

    /// Goal: the result is the index that survives the loss of any minority.
    #[test]
    fn what_a_majority_has() {
        check(&[], 0);
        check(&[5], 5);
        check(&[5, 3], 3);
        check(&[5, 3, 9], 5);
        check(&[9, 1, 1, 9], 1);
        check(&[9, 9, 9, 0, 0], 9);
    }

    /// Goal: majorities of one to seven voters, as the tables of etcd's documentation list them.
    #[test]
    fn one_to_seven() {
        let majorities: Vec<_> = (1..=7).map(majority_size).collect();
        assert_eq!(majorities, [1, 2, 2, 3, 3, 4, 4]);
    }
}
