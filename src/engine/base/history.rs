//! History ids: they tell apart the data of clusters that have the same cluster and member ids.
//!
//! These ids come from the flags, so a restore keeps them, and so does a cluster that is founded anew. Members of
//! different histories never connect. Each keeps its data, and none can make another exit. A member that has not seen its
//! cluster's founding yet is protected only by its incarnation.

/// Origin of a member's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryId {
    /// Hash of the state that the cluster was restored from; zero if it began empty, or before this id existed. Stored in
    /// the identity file, so it binds from the first start on.
    pub restored_from: u64,
    /// Random number that a leader has logged; zero until this member knows that entry to be committed. It tells apart
    /// two clusters that began with the same state.
    pub founding: u64,
}

impl HistoryId {
    /// Returns whether the two members may have the same history.
    #[must_use]
    pub fn matches(self, other: HistoryId) -> bool {
        self.restored_from == other.restored_from
            && (self.founding == other.founding || self.founding == 0 || other.founding == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the restored state must be equal, and the founding only once both sides know theirs.
    #[test]
    fn matching() {
        let check = |one: (u64, u64), other: (u64, u64), expected| {
            let [one, other] = [one, other].map(|(restored_from, founding)| HistoryId {
                restored_from,
                founding,
            });
            assert_eq!([one.matches(other), other.matches(one)], [expected; 2]);
        };
        check((0, 0), (0, 7), true);
        check((0, 7), (0, 7), true);
        check((0, 7), (0, 8), false);
        check((5, 0), (5, 7), true);
        check((5, 7), (5, 8), false);
        check((5, 0), (0, 0), false);
        check((5, 0), (6, 0), false);
    }
}
