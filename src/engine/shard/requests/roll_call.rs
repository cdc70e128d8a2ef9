//! Proof that a change of the voters leaves a majority that responds.
//!
//! A change is in force when it is appended. If its new majority needs a member that has just failed, the group commits
//! nothing until that member returns. So the leader first sends heartbeats, and counts only the responses to those.

use std::collections::BTreeSet;

use super::pending::RequestKey;
use crate::base::Instant;
use crate::raft::Change;
use crate::shard::Shard;
use crate::shard::event::{MembershipRefusal, MembershipRequest, Refusal};

/// Roll call in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct RollCall {
    key: RequestKey,
    change: Change,
    until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attendance {
    /// A majority of the new voters has responded, or the request needs no proof.
    Enough,
    Pending,
    TooFew,
}

impl Shard {
    /// Begins or continues the roll call for a request. Consensus must be ready for a change.
    pub(super) fn call_roll(&mut self, key: RequestKey, request: &MembershipRequest) -> Attendance {
        // What a leader has heard before its resumption is too old to reject a request.
        if self.raft.has_just_resumed() && self.lacks_responses(request) {
            return Attendance::Pending;
        }
        let Some(change) = self.change_of_voters(request) else {
            return Attendance::Enough;
        };
        let now = self.requests.pending.now;
        let call = self.requests.members.roll_call.take();
        let call = call.filter(|call| (call.key, call.change) == (key, change));
        // Responses that have waited behind a long write or a pause are too old, and no reason to refuse.
        let call = call.filter(|call| now < call.until || !self.has_enough_present(change));
        let call = call.unwrap_or_else(|| {
            self.raft.call_roll(&mut self.outputs);
            let until = now + self.raft.timeout_ceiling();
            RollCall { key, change, until }
        });
        if now >= call.until {
            Attendance::TooFew
        } else if self.has_enough_present(change) {
            Attendance::Enough
        } else {
            self.requests.members.roll_call = Some(call);
            Attendance::Pending
        }
    }

    /// Returns whether the roll call proves a majority. Removals that have begun cannot be refused any more, so a further
    /// removal must leave a majority without their members.
    fn has_enough_present(&self, change: Change) -> bool {
        let leaving = self.state.cluster.leaving_at_head();
        match change {
            Change::Remove(id) if !leaving.contains(&id) => {
                self.raft.has_present_majority(&change, leaving)
            }
            _ => self.raft.has_present_majority(&change, &BTreeSet::new()),
        }
    }

    /// Returns whether a request would be rejected because followers have not responded, or a learner is behind.
    fn lacks_responses(&self, request: &MembershipRequest) -> bool {
        use MembershipRefusal::{LearnerNotReady, Unhealthy};
        matches!(
            self.check_change(request),
            Err(Refusal::Membership(Unhealthy | LearnerNotReady))
        )
    }

    /// Returns the change of the voters that a request makes, if it needs proof. Other checks reject a request at once.
    fn change_of_voters(&self, request: &MembershipRequest) -> Option<Change> {
        let voters = &self.raft.membership().voters;
        let change = match *request {
            // A cluster of one must be able to grow.
            MembershipRequest::Add {
                id,
                is_learner: false,
                ..
            } if voters.len() > 1 => Change::AddVoter(id),
            MembershipRequest::Promote(id) => Change::Promote(id),
            MembershipRequest::Remove(id) if voters.contains(&id) => Change::Remove(id),
            _ => return None,
        };
        let needs_proof = self.settings.membership.strict && self.check_change(request).is_ok();
        needs_proof.then_some(change)
    }
}
