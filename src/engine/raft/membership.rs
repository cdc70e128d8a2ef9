//! Members of the group. A membership is in force from the moment its entry is appended, and undone when that entry is
//! cut off (dissertation, section 4.1).

use std::collections::{BTreeMap, BTreeSet};

use super::quorum::majority_size;
use crate::base::limits::RAFT_MEMBERS_MAX;
use crate::base::{Incarnation, Index, MemberId};

/// Members at one index of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Members whose votes and acknowledgements count.
    pub voters: BTreeSet<MemberId>,
    /// Members that receive the log without counting.
    pub learners: BTreeSet<MemberId>,
    /// Ids of removed members. They are never used again, and messages from them are rejected.
    pub removed: BTreeSet<MemberId>,
    /// Incarnations that entries up to this index name.
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// Proof of leadership for linearizable reads.
    pub read_mode: ReadMode,
}

/// Proof of leadership for linearizable reads. An option of the whole group, because every member must keep the promise
/// behind a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// A majority confirms after the read has come in (dissertation, section 6.4).
    #[default]
    Quorum,
    /// A majority has promised to reject other candidates for a while (section 6.4.1). Needs clocks that run while the
    /// machine sleeps and differ in speed by less than a tenth.
    Lease,
}

impl std::fmt::Display for ReadMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ReadMode::Quorum => "index",
            ReadMode::Lease => "lease",
        })
    }
}

/// Change of a membership. Changes one member at a time, so that the majorities before and after have a voter in common
/// (dissertation, section 4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    AddVoter(MemberId),
    AddLearner(MemberId),
    Promote(MemberId),
    /// Removes a member for good.
    Remove(MemberId),
    /// Binds a member id to an incarnation, for good.
    Incarnation(MemberId, Incarnation),
    ReadMode(ReadMode),
}

/// Reason not to append a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This member does not lead, or is handing over.
    #[error("this member is not the leader")]
    NotLeader,
    /// Changes are unsafe before the first commit of a term.
    #[error("the leader has not committed an entry of its term")]
    NotReady,
    #[error("another change is not committed yet")]
    InProgress,
    #[error("the member id already exists")]
    Exists,
    #[error("no such member")]
    NotFound,
    #[error("the id was used by a removed member")]
    Removed,
    #[error("the member is not a learner")]
    NotLearner,
    /// The learner is too far behind, or inactive.
    #[error("the learner is not in sync")]
    LearnerNotReady,
    #[error("the member is registered with another data directory")]
    OtherIncarnation,
    #[error("the last voting member cannot be removed")]
    LastVoter,
    #[error("too many members")]
    TooMany,
}

impl Membership {
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = MemberId>) -> Membership {
        Membership {
            voters: voters.into_iter().collect(),
            ..Membership::default()
        }
    }

    /// Whether `id` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    /// Returns voters, then learners, each by ascending id.
    pub fn members(&self) -> impl Iterator<Item = MemberId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether the voters among `ids` are a majority of all voters.
    #[must_use]
    pub fn is_majority(&self, ids: &BTreeSet<MemberId>) -> bool {
        let voters = self.voters.iter().filter(|id| ids.contains(id)).count();
        voters >= majority_size(self.voters.len())
    }

    /// Returns the membership after `change`.
    ///
    /// # Errors When the change does not fit. [`Raft::check_change`](super::Raft::check_change) knows further reasons.
    pub fn after(&self, change: &Change) -> Result<Membership, ChangeError> {
        let mut next = self.clone();
        match *change {
            Change::AddVoter(id) | Change::AddLearner(id) => {
                if self.removed.contains(&id) {
                    return Err(ChangeError::Removed);
                }
                if self.contains(id) {
                    return Err(ChangeError::Exists);
                }
                if self.voters.len() + self.learners.len() >= RAFT_MEMBERS_MAX {
                    return Err(ChangeError::TooMany);
                }
                match change {
                    Change::AddVoter(_) => next.voters.insert(id),
                    _ => next.learners.insert(id),
                };
            }
            Change::Promote(id) => {
                if !self.contains(id) {
                    return Err(ChangeError::NotFound);
                }
                if !next.learners.remove(&id) {
                    return Err(ChangeError::NotLearner);
                }
                next.voters.insert(id);
            }
            Change::Remove(id) => {
                if !self.contains(id) {
                    return Err(if self.removed.contains(&id) {
                        ChangeError::Removed
                    } else {
                        ChangeError::NotFound
                    });
                }
                next.voters.remove(&id);
                next.learners.remove(&id);
                next.incarnations.remove(&id);
                next.removed.insert(id);
                if next.voters.is_empty() {
                    return Err(ChangeError::LastVoter);
                }
            }
            Change::Incarnation(id, incarnation) => {
                if !self.contains(id) {
                    return Err(ChangeError::NotFound);
                }
                match next.incarnations.insert(id, incarnation) {
                    None => {}
                    Some(known) if known == incarnation => return Err(ChangeError::Exists),
                    Some(_) => return Err(ChangeError::OtherIncarnation),
                }
            }
            Change::ReadMode(mode) => {
                if self.read_mode == mode {
                    return Err(ChangeError::Exists);
                }
                next.read_mode = mode;
            }
        }
        Ok(next)
    }
}

/// Membership in force, and earlier ones that return if the log is cut off.
#[derive(Clone, Debug)]
pub(super) struct Memberships {
    /// Ascending by index, never empty. The last one is in force.
    history: Vec<(Index, Membership)>,
}

impl Memberships {
    /// Memberships in the order of the log.
    ///
    /// # Panics When there is none, or they are in another order.
    pub(super) fn new(history: Vec<(Index, Membership)>) -> Memberships {
        assert!(!history.is_empty(), "a group has a membership");
        assert!(
            history.is_sorted_by(|(a, _), (b, _)| a < b),
            "memberships in the order of the log"
        );
        Memberships { history }
    }

    pub(super) fn in_force(&self) -> &Membership {
        &self.history.last().expect("at least one is there").1
    }

    /// Returns the index of the entry that made the membership in force.
    pub(super) fn index(&self) -> Index {
        self.history.last().expect("at least one is there").0
    }

    /// Returns the newest membership at or below `commit`.
    pub(super) fn committed(&self, commit: Index) -> &Membership {
        &self.committed_entry(commit).1
    }

    /// Returns the index of the entry that made that membership.
    pub(super) fn committed_index(&self, commit: Index) -> Index {
        self.committed_entry(commit).0
    }

    fn committed_entry(&self, commit: Index) -> &(Index, Membership) {
        let settled = self.history.iter().rev().find(|&&(at, _)| at <= commit);
        settled.unwrap_or(&self.history[0])
    }

    pub(super) fn append(&mut self, index: Index, membership: Membership) {
        assert!(
            index > self.index(),
            "a membership at {index} after one at {}",
            self.index()
        );
        self.history.push((index, membership));
    }

    /// Drops memberships above `index`, and returns whether an earlier one is in force again.
    pub(super) fn truncate(&mut self, index: Index) -> bool {
        let before = self.history.len();
        while self.history.len() > 1 && self.index() > index {
            self.history.pop();
        }
        self.history.len() != before
    }

    /// Drops memberships older than the newest committed one.
    pub(super) fn settle(&mut self, commit: Index) {
        let settled = self.history.partition_point(|&(at, _)| at <= commit);
        if settled > 1 {
            self.history.drain(..settled - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn check(change: Change, expected: Result<(&[u64], &[u64]), ChangeError>) {
        let mut from = Membership::of_voters([A]);
        from.learners.insert(B);
        from.removed.insert(MemberId(9));
        from.incarnations.insert(A, Incarnation(7));
        let ids = |set: &BTreeSet<MemberId>| set.iter().map(|id| id.0).collect::<Vec<_>>();
        let result = from
            .after(&change)
            .map(|next| (ids(&next.voters), ids(&next.learners)));
        let expected = expected.map(|(voters, learners)| (voters.to_vec(), learners.to_vec()));
        assert_eq!(result, expected, "{change:?}");
    }

    /// Goal: each change of a group with voter 1, learner 2 and the removed 9 has its result or its error.
    #[test]
    fn changes() {
        use ChangeError as No;
        check(Change::AddVoter(MemberId(3)), Ok((&[1, 3], &[2])));
        check(Change::AddLearner(MemberId(3)), Ok((&[1], &[2, 3])));
        check(Change::AddVoter(B), Err(No::Exists));
        check(Change::AddLearner(MemberId(9)), Err(No::Removed));
        check(Change::Promote(B), Ok((&[1, 2], &[])));
        check(Change::Promote(A), Err(No::NotLearner));
        check(Change::Promote(MemberId(3)), Err(No::NotFound));
        check(Change::Remove(B), Ok((&[1], &[])));
        check(Change::Remove(A), Err(No::LastVoter));
        check(Change::Remove(MemberId(9)), Err(No::Removed));
        check(Change::Incarnation(B, Incarnation(8)), Ok((&[1], &[2])));
        check(
            Change::Incarnation(A, Incarnation(8)),
            Err(No::OtherIncarnation),
        );
        check(Change::ReadMode(ReadMode::Quorum), Err(No::Exists));
    }

    /// Goal: an appended membership is in force, a cut returns to the one before, and commits drop older ones.
    #[test]
    fn in_force_when_appended() {
        let one = Membership::of_voters([A]);
        let two = Membership::of_voters([A, B]);
        let mut memberships = Memberships::new(vec![(Index(1), one.clone())]);
        memberships.append(Index(5), two.clone());
        assert_eq!(memberships.in_force(), &two);
        assert_eq!(memberships.committed(Index(4)), &one);
        assert!(!memberships.truncate(Index(5)));
        assert!(memberships.truncate(Index(4)));
        assert_eq!(memberships.in_force(), &one);
        memberships.append(Index(5), two.clone());
        memberships.settle(Index(5));
        assert!(!memberships.truncate(Index(5)));
        assert_eq!(memberships.committed(Index(5)), &two);
    }
}
