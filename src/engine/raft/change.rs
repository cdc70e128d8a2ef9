//! Changes of the membership: one at a time, in force when appended, undone when cut off (dissertation, chapter 4).

use std::collections::BTreeSet;

use super::Raft;
use super::membership::{Change, ChangeError, Membership};
use super::message::Body;
use super::progress::Progress;
use super::types::{Output, Role, StepDown};
use crate::base::{Incarnation, Index, MemberId, Term};

/// Share of the leader's log that a learner must have to be promoted: nine tenths, as in etcd.
const PROMOTION_SHARE: (u64, u64) = (9, 10);

impl Raft {
    /// Checks whether [`Self::append_change`] would accept this change now.
    ///
    /// # Errors When the change does not fit the membership, or the leader cannot append any change now.
    pub fn check_change(&self, change: &Change) -> Result<(), ChangeError> {
        if self.next_position().is_none() {
            return Err(ChangeError::NotLeader);
        }
        if !self.has_committed_in_term() {
            return Err(ChangeError::NotReady);
        }
        if self.has_change_in_progress() {
            return Err(ChangeError::InProgress);
        }
        self.membership().after(change)?;
        match *change {
            Change::Promote(learner) if !self.is_in_sync(learner) => {
                Err(ChangeError::LearnerNotReady)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the leader can append a change now. It must not be handing over, must have committed in its
    /// term, and the change before must be committed.
    #[must_use]
    pub fn may_change(&self) -> bool {
        self.next_position().is_some()
            && self.has_committed_in_term()
            && !self.has_change_in_progress()
    }

    /// Returns whether a member is reachable and counts: this member, or a follower whose last response counted and
    /// came within an election timeout. If another member is removed while this one does not count, the group may be
    /// left without a majority.
    #[must_use]
    pub fn is_recently_active(&self, member: MemberId) -> bool {
        let lately = |progress: &Progress| {
            progress.has_responded
                && self.now.since(progress.last_heard_counted) < self.disk_timeout()
        };
        member == self.id || self.progress(member).is_some_and(lately)
    }

    /// Asks every follower for a response now. A follower that was active a moment ago may have failed since.
    pub fn call_roll(&mut self, outputs: &mut Vec<Output>) {
        self.leading.roll_called = self.now;
        for progress in self.leading.progress.values_mut() {
            progress.is_present = false;
        }
        self.send_heartbeats(outputs);
    }

    /// Returns whether a majority of the voters after `change` has responded since [`Self::call_roll`]. The same must hold
    /// after the `leaving` voters have gone too, unless no voter is left then.
    #[must_use]
    pub fn has_present_majority(&self, change: &Change, leaving: &BTreeSet<MemberId>) -> bool {
        let followers = self.leading.progress.iter();
        let present = followers.filter_map(|(&id, progress)| progress.is_present.then_some(id));
        let present = present.chain([self.id]).collect();
        self.membership().after(change).is_ok_and(|mut after| {
            let is_enough_now = after.is_majority(&present);
            after.voters.retain(|id| !leaving.contains(id));
            is_enough_now && (after.voters.is_empty() || after.is_majority(&present))
        })
    }

    /// Returns whether the newest change is uncommitted. The majorities before and after two changes need not have a
    /// voter in common, so the next one must wait.
    pub(super) fn has_change_in_progress(&self) -> bool {
        self.memberships.index() > self.hard_state.commit
    }

    /// Returns whether a learner is active and has nearly the whole log, so that its vote would not slow the group
    /// down.
    #[must_use]
    pub fn is_in_sync(&self, learner: MemberId) -> bool {
        let (part, whole) = PROMOTION_SHARE;
        self.progress(learner).is_some_and(|progress| {
            progress.is_intact()
                && self.is_recently_active(learner)
                && progress.matched.0.saturating_mul(whole) >= self.durable.0.saturating_mul(part)
        })
    }

    /// Like [`Self::append`], for an entry that changes the membership. The change is in force at once.
    ///
    /// # Panics When [`Self::check_change`] refuses it.
    pub fn append_change(
        &mut self,
        change: &Change,
        size_bytes: u64,
        outputs: &mut Vec<Output>,
    ) -> (Term, Index) {
        if let Err(refusal) = self.check_change(change) {
            panic!("{change:?} is appended although {refusal}");
        }
        let next = self.membership().after(change);
        let next = next.expect("the check has tried it");
        let (term, index) = self.append(size_bytes);
        self.put_in_force(index, next, outputs);
        if let Change::Remove(member) = *change {
            self.leading.leaving = Some((index, member));
        }
        (term, index)
    }

    /// Puts the membership in force that the entry at `index` made, one of those of [`Output::AppendEntries`].
    pub fn membership_appended(
        &mut self,
        index: Index,
        membership: Membership,
        outputs: &mut Vec<Output>,
    ) {
        assert!(
            index <= self.terms.last_index(),
            "a membership at {index} beyond the end of the log {}",
            self.terms.last_index()
        );
        self.put_in_force(index, membership, outputs);
        if index <= self.hard_state.commit {
            self.membership_committed(outputs);
            self.memberships.settle(self.hard_state.commit);
        }
    }

    fn put_in_force(&mut self, index: Index, membership: Membership, outputs: &mut Vec<Output>) {
        self.memberships.append(index, membership.clone());
        self.sync_progress_with_membership();
        outputs.push(Output::MembershipChanged(membership));
    }

    /// Returns to the earlier membership if the log was cut off before the newest change.
    pub(super) fn memberships_truncated(&mut self, after: Index, outputs: &mut Vec<Output>) {
        if self.memberships.truncate(after) {
            outputs.push(Output::MembershipChanged(self.membership().clone()));
        }
    }

    /// Handles the commit of the newest membership: tells removed members, and ends this one if it is among them.
    pub(super) fn membership_committed(&mut self, outputs: &mut Vec<Output>) {
        let committed = self.memberships.committed(self.hard_state.commit);
        let left = committed.removed.contains(&self.id);
        let other = committed
            .incarnations
            .get(&self.id)
            .is_some_and(|&known| known != self.incarnation);
        if self.role == Role::Leader {
            if let Some((index, member)) = self.leading.leaving
                && index <= self.hard_state.commit
            {
                self.leading.leaving = None;
                if member != self.id {
                    self.send(member, Body::Removed, outputs);
                }
            }
            if left {
                self.hand_over_on_removal(outputs);
                self.step_down(StepDown::Removed, outputs);
            }
        }
        if left {
            self.on_removed(outputs);
        } else if other {
            self.silence(Output::IncarnationRejected, outputs);
        }
        self.forget_removed(outputs);
    }

    /// Ends this member for good: the entry that removes it is committed.
    pub(super) fn on_removed(&mut self, outputs: &mut Vec<Output>) {
        self.silence(Output::Removed, outputs);
    }

    pub(super) fn silence(&mut self, why: Output, outputs: &mut Vec<Output>) {
        if self.silent {
            return;
        }
        if self.role == Role::Leader {
            self.step_down(StepDown::Removed, outputs);
        }
        self.role = Role::Follower;
        self.set_leader(None, outputs);
        self.silent = true;
        self.election.held_messages.clear();
        outputs.push(why);
    }

    /// Returns a member whose incarnation is stored here but named by no entry. The leader appends
    /// [`Change::Incarnation`] for it.
    #[must_use]
    pub fn unrecorded_incarnation(&self) -> Option<(MemberId, Incarnation)> {
        let membership = self.membership();
        membership
            .members()
            .filter(|id| !membership.incarnations.contains_key(id))
            .find_map(|id| {
                let known = if id == self.id {
                    Some(self.incarnation)
                } else {
                    self.identity.known(id)
                };
                known.map(|incarnation| (id, incarnation))
            })
    }
}
