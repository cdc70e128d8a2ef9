//! Return of a member whose log was damaged where it had been durable.
//!
//! Such a member may have forgotten entries that it acknowledged and votes that it gave. Until it has made up for both
//! it reports [`Standing::Rebuilding`]: its acknowledgements and confirmations of rounds do not count, it votes for no
//! candidate, and it asks for no votes. It takes entries and checkpoints as ever.
//!
//! *Acknowledgements.* Let `e` be an entry of term `t` that it acknowledged. No leader may be elected without `e` if
//! `e` is, or will be, committed with the help of that acknowledgement. The damaged log cannot tell how far `e` may
//! lie, because its own end may be gone. So the member asks the leader that it follows, in term `T`. It takes the end
//! of that leader's log once a majority, without this member, has confirmed the leader after the question.
//!
//! Then `T >= t`. The leader of `t` was elected by a majority, which shares another member with the confirming one, and
//! a member that has been in term `t` confirms no leader of an earlier term. So the leader is that of `t`, which had
//! `e` in its log when it was acknowledged, or a later one. A later one has every committed `e`, because all its votes
//! came from whole members. In both cases `e` lies at or below that end.
//!
//! The member is whole again when its log is durable, compared with a leader of its term, and committed up to that end.
//! Committed entries are the same under every leader, so the leader may change meanwhile. The end is then asked for
//! anew, because a tail that only the old leader has may never be committed. The commit index alone would not be
//! enough: an acknowledgement from before the damage may still be in flight.
//!
//! *Votes.* Every commit of the log carries term and vote, and a changed one is in two successive commits before it is
//! used. So one bad block forgets neither: the newest commit behind the damage names the last term. A member that lost
//! part of its log has a *floor*: it has no vote left in any term up to it, nor in any term that it enters while it
//! rebuilds.
//!
//! When nothing behind the damage tells the term ([`Rebuild::every_voter`]), the member waits until it has received a
//! message from every other voter since it started, and enters the latest term among them. A candidate that ever got
//! its vote was in that term before. That candidate may have been the member itself, in a term that no other member has
//! reached, and then it may vote in that term once more. The process that could have counted the first vote is gone. If
//! the member campaigns in that term again, a late grant for the first campaign is as good as one for the second: it
//! was given to a log that ends no later than the rebuilt one.
//!
//! *Old copies.* Intact files may lack acknowledged entries too. Only a leader that got the acknowledgement knows that.
//! Its heartbeats tell the follower, because their commit index never exceeds what the follower has acknowledged. A
//! follower that lacks an entry up to that index begins a rebuild. No delay or repetition of messages can cause that
//! for a log that has lost nothing.

use std::collections::BTreeSet;

use super::Raft;
use super::message::Standing;
use super::types::{Output, Rebuild};
use crate::base::planted::Defect;
use crate::base::{HardState, Index, MemberId, Term};

#[derive(Debug)]
pub(super) struct Rebuilding {
    wanted: Rebuild,
    /// End of the leader's log, once a majority had confirmed the leader.
    leader_end: Option<Index>,
    /// Members that have sent a message since the start.
    heard: BTreeSet<MemberId>,
    /// Latest term in any of their messages.
    term_heard: Term,
}

impl Rebuilding {
    pub(super) fn new(wanted: Rebuild) -> Rebuilding {
        Rebuilding {
            wanted,
            leader_end: None,
            heard: BTreeSet::new(),
            term_heard: Term(0),
        }
    }
}

/// Returns term and vote of a member that may have voted in any term up to `floor`. A vote for itself stands for one
/// that no candidate counts.
pub(super) fn above_floor(hard_state: HardState, floor: Term, own: MemberId) -> HardState {
    let HardState { term, vote, commit } = hard_state;
    if floor == Term(0) || floor < term {
        return hard_state;
    }
    HardState {
        term: floor,
        vote: vote.filter(|_| term == floor).or(Some(own)),
        commit,
    }
}

impl Raft {
    /// Returns whether this member's damaged log is being rebuilt, so that it does not count.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.rebuilding.is_some() && !self.planted.has(Defect::CorruptVotes)
    }

    /// Begins to rebuild a log that lacks entries that it had acknowledged up to `through`. Its votes are unknown too.
    #[cold]
    pub(super) fn begin_rebuild(&mut self, through: Index, outputs: &mut Vec<Output>) {
        let planted = [Defect::OldCopyVotes, Defect::CommitUnverified];
        if self.rebuilding.is_some() || planted.into_iter().any(|one| self.planted.has(one)) {
            return;
        }
        let rebuild = Rebuild {
            through,
            every_voter: true,
        };
        self.rebuilding = Some(Rebuilding::new(rebuild));
        self.hard_state.vote.get_or_insert(self.id);
        outputs.push(Output::EntriesLost(rebuild));
        outputs.push(Output::PersistHardState(self.hard_state));
    }

    /// Returns whether this member counts. It does not while its damaged log is incomplete, nor before its incarnation
    /// is confirmed: it may have forgotten its promises.
    pub(super) fn standing(&self) -> Standing {
        if self.may_vote() {
            Standing::Whole
        } else {
            Standing::Rebuilding
        }
    }

    /// Returns the vote with which this member enters a term. While it rebuilds, the vote counts as given.
    pub(super) fn vote_on_term_change(&self) -> Option<MemberId> {
        self.is_rebuilding().then_some(self.id)
    }

    /// Notes a message in `term` since this member started. Unknown peers count only once they are members.
    pub(super) fn note_heard_while_rebuilding(&mut self, from: MemberId, term: Term) {
        let is_settled = self.durable_incarnation(from).is_some();
        if let Some(rebuilding) = self.rebuilding.as_mut().filter(|_| is_settled) {
            rebuilding.heard.insert(from);
            rebuilding.term_heard = rebuilding.term_heard.max(term);
        }
    }

    /// Returns the voters that must send a message before this member counts again. Some send none to a follower that
    /// does not ask.
    pub(super) fn unheard_voters(&self) -> Vec<MemberId> {
        let Some(rebuilding) = self.rebuilding.as_ref() else {
            return Vec::new();
        };
        let voters = self.membership().voters.iter().copied();
        let unheard = |id: &MemberId| *id != self.id && !rebuilding.heard.contains(id);
        let unheard = voters.filter(unheard);
        unheard.filter(|_| rebuilding.wanted.every_voter).collect()
    }

    /// Forgets the end of the old leader's log, because the new one's may end elsewhere.
    pub(super) fn forget_leader_end(&mut self) {
        if let Some(rebuilding) = &mut self.rebuilding {
            rebuilding.leader_end = None;
        }
    }

    /// Asks the leader for the end of its log, unless it is known.
    pub(super) fn request_leader_end(&mut self) {
        let unknown = |rebuilding: &Rebuilding| rebuilding.leader_end.is_none();
        if self.rebuilding.as_ref().is_some_and(unknown) && self.reads.context().is_none() {
            self.read();
        }
    }

    /// Notes the end of the leader's log. A majority confirmed the leader after this member had asked.
    pub(super) fn set_leader_end(&mut self, last: Index) {
        if let Some(rebuilding) = &mut self.rebuilding {
            rebuilding.leader_end.get_or_insert(last);
        }
    }

    /// Ends the rebuild once this member has every entry again that it may ever have acknowledged: durable, and
    /// committed by a majority that did not count this member.
    pub(super) fn check_rebuilt(&mut self, outputs: &mut Vec<Output>) {
        let Some(rebuilding) = &self.rebuilding else {
            return;
        };
        let Some(leader_end) = rebuilding.leader_end else {
            return;
        };
        let through = leader_end.max(rebuilding.wanted.through);
        let reached = self
            .hard_state
            .commit
            .min(self.durable)
            .min(self.following_verified());
        if reached < through || !self.vote_is_durable() {
            return;
        }
        if rebuilding.wanted.every_voter {
            if !self.unheard_voters().is_empty() {
                return;
            }
            let term = rebuilding.term_heard;
            if term > self.hard_state.term {
                return self.become_follower(term, None, outputs);
            }
        }
        self.rebuilding = None;
        outputs.push(Output::Rebuilt);
    }
}
