//! Commits at a follower whose clients wait, without the round trip of acknowledgement and commit index.
//!
//! With two or three voters, the leader and one follower are a majority. A *durable notice* tells the follower how far the
//! leader's log is durable. The follower commits what is durable on both.
//!
//! ```text
//! follower   forward .                 . sync ....... commit, respond
//! leader              ' append, sync .'. notice .'                   ' acknowledgement, commit
//! ```
//!
//! So a client may have its response before the leader knows of the commit. A read index therefore covers all
//! notices of the term, also those to the reading follower: a restart makes it forget its commit index.
//!
//! A notice *stalls* if its entry never arrives, as on a link that drops large packets. Reads would then wait for ever.
//! So each round asks the notified followers how far their logs agree, which bounds what they can have committed.
//! `tools/model/commit.pml` checks these rules.

use std::collections::BTreeMap;

use super::Raft;
use super::message::{Body, Standing};
use super::progress::{Progress, ProgressState};
use super::types::{Output, Role};
use crate::base::planted::Defect;
use crate::base::{Index, MemberId};

impl Raft {
    /// Notes that clients of a follower wait for the commit of `index`. All members must know durable notices.
    pub fn await_commit_at(&mut self, follower: MemberId, index: Index) {
        if let Some(progress) = self.leading.progress.get_mut(&follower) {
            progress.awaited = progress.awaited.max(index);
        }
    }

    /// Returns the follower that waits for the only uncommitted entry, if it needs no third member to commit that.
    #[must_use]
    pub fn lone_committer(&self) -> Option<MemberId> {
        let last = self.terms.last_index();
        let mut followers = self.leading.progress.iter();
        let (&follower, _) = followers.find(|(_, progress)| progress.awaited == last)?;
        (self.hard_state.commit.next() == last && self.is_quorum_with(follower)).then_some(follower)
    }

    /// Returns the highest index that any member may have committed under this leader.
    pub(super) fn read_index(&self) -> Index {
        if self.planted.has(Defect::ReadBelowDurableNotice) {
            return self.hard_state.commit;
        }
        self.hard_state.commit.max(self.leading.notified)
    }

    /// Returns the highest index of a notice, or zero if notices have stalled. A follower may have committed it.
    #[must_use]
    pub fn notified(&self) -> Index {
        if self.has_stalled_notice() {
            return Index(0);
        }
        self.leading.notified
    }

    fn has_stalled_notice(&self) -> bool {
        self.leading.notified > self.hard_state.commit && self.is_commit_stalled()
    }

    /// Returns whether read rounds ask the notified followers, and do not take the highest notice for granted. A
    /// follower that is being removed could not be asked.
    pub(super) fn doubts_notices(&self) -> bool {
        self.has_stalled_notice() && !self.has_change_in_progress()
    }

    /// Returns the followers that may have committed more than this leader, each with the highest such index. Learners
    /// get no notices.
    pub(super) fn open_notices(&self) -> BTreeMap<MemberId, Index> {
        let followers = self.leading.progress.iter();
        followers
            .filter(|(id, _)| self.membership().voters.contains(id))
            .map(|(&id, progress)| (id, progress.awaited.min(self.leading.notified)))
            .filter(|&(_, index)| index > self.hard_state.commit)
            .collect()
    }

    /// Returns the highest index that a follower waits for, if it is durable here, and neither committed nor notified.
    pub(super) fn due_notice(&self, progress: &Progress) -> Option<Index> {
        let index = progress.awaited.min(self.durable);
        (index > progress.notified.max(self.hard_state.commit)).then_some(index)
    }

    /// Sends a due notice, if the follower can commit by it.
    pub(super) fn send_durable_notice(&mut self, to: MemberId, outputs: &mut Vec<Output>) {
        let progress = &self.leading.progress[&to];
        if let Some(index) = self.due_notice(progress)
            && progress.state == ProgressState::Replicate
            && progress.is_intact()
            && self.is_quorum_with(to)
            && !self.has_change_in_progress()
        {
            self.progress_of(to).notified = index;
            self.leading.notified = self.leading.notified.max(index);
            self.send(to, Body::DurableNotice(index), outputs);
        }
    }

    pub(super) fn on_durable_notice(
        &mut self,
        from: MemberId,
        index: Index,
        outputs: &mut Vec<Output>,
    ) {
        if self.role == Role::Follower && self.leader == Some(from) {
            self.following.leader_durable = self.following.leader_durable.max(index);
            self.commit_with_leader(outputs);
        }
    }

    /// Commits the entries that this follower may acknowledge, as far as they are durable at the leader. Only an
    /// entry of the present term is committed by counting.
    pub(super) fn commit_with_leader(&mut self, outputs: &mut Vec<Output>) {
        let index = self.following.leader_durable.min(self.matched().durable);
        if index > self.hard_state.commit
            && self.standing() == Standing::Whole
            && self.is_of_own_term(index)
        {
            self.commit_to(index, outputs);
        }
    }
}
