//! Resumption: a leader that has lost its quorum leads the same term again, if no election took place meanwhile.
//!
//! ```text
//!         quorum lost                  pre-votes of a majority
//! Leader -------------> PreCandidate ---------------------------> Leader, in the same term
//!                            '----------------------------------> Follower of a later term
//! ```
//!
//! A new term needs syncs for its votes, and a commit before its first read or renewal. A hung disk or a backlog of
//! entries would delay those. A resumed term repeats neither.
//!
//! The suspended leader keeps its log and all its state of the term. So to consensus it is a leader whose messages were
//! lost, and safety does not depend on the pre-votes. They only show that a majority is reachable in both directions.
//!
//! A member resumes at most once in ten election timeouts. Otherwise repeated stalls would keep a leader that cannot serve.

use std::collections::BTreeSet;

use super::Raft;
use super::lead::Leading;
use super::types::{Output, Role, StepDown};
use crate::base::planted::Defect;
use crate::base::{Index, MemberId};

/// Election timeouts after a resumption in which a lost quorum leads to an election.
const RESUMPTION_TIMEOUTS: u32 = 10;

impl Raft {
    /// Steps down, and schedules the attempts to lead again.
    pub(super) fn on_quorum_lost(&mut self, outputs: &mut Vec<Output>) {
        let leading = std::mem::take(&mut self.leading);
        self.step_down(StepDown::LostQuorum, outputs);
        let pause = RESUMPTION_TIMEOUTS * self.timeout_ceiling();
        let is_repeated = self.resumed_at.is_some_and(|at| self.now.since(at) < pause);
        if !self.pre_vote {
            self.reset_election_timeout();
        } else if is_repeated && !self.planted.has(Defect::ResumesWithoutLimit) {
            // With the longest log, this member would win the election between two stalls.
            self.election.leaderless.awaited = Some(self.running_voters(&leading));
            self.campaign_after(pause / 2);
        } else {
            self.election.leaderless.suspended = Some(leading);
            self.pre_campaign(outputs);
        }
    }

    /// Returns the other voters that responded until the quorum was lost, which takes one timeout to notice.
    fn running_voters(&self, leading: &Leading) -> BTreeSet<MemberId> {
        let heard = leading.progress.iter().filter(|(id, progress)| {
            self.membership().voters.contains(id)
                && self.now.since(progress.last_heard_counted) < 2 * self.timeout_ceiling()
        });
        heard.map(|(id, _)| *id).collect()
    }

    /// Returns whether this member has led the present term, and may resume it.
    pub(super) fn is_suspended(&self) -> bool {
        self.election.leaderless.suspended.is_some()
    }

    /// Leads the present term again. Returns false if this member is not suspended.
    pub(super) fn resume(&mut self, outputs: &mut Vec<Output>) -> bool {
        let Some(mut leading) = self.election.leaderless.suspended.take() else {
            return false;
        };
        (leading.has_resumed, self.resumed_at) = (true, Some(self.now));
        leading.excused = self.now;
        leading.heartbeat_due = self.now;
        leading.commit_moved = self.now;
        for progress in leading.progress.values_mut() {
            // As in a new term, a follower that has lost acknowledged entries gets them again. The majority may need it.
            (progress.matched, progress.lost_entries) = (Index(0), false);
            // Transfers of checkpoints have ended, and followers may have restarted. Entries in flight may still arrive,
            // so they are sent again only if the probe of the next heartbeat misses them.
            if !progress.is_waiting() {
                progress.probe_from(progress.next);
            }
        }
        (self.role, self.leading) = (Role::Leader, leading);
        self.election.was_transfer = false;
        self.set_leader(Some(self.id), outputs);
        outputs.push(Output::Resumed);
        true
    }

    /// Returns whether this leader has resumed within a timeout. Another member may still be campaigning, and running
    /// followers may not have responded yet.
    #[must_use]
    pub fn has_just_resumed(&self) -> bool {
        self.leading.has_resumed
            && self.now.since(self.timing.leader_changed) < self.timeout_ceiling()
    }
}
