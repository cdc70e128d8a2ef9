//! The follower's side of the log: accepts entries of the leader, cuts off entries that differ, and acknowledges what
//! is durable (Raft paper, section 5.3).
//!
//! ```text
//! leader     1 1 2 2 4 4 4        prev = (2, index 4), entries 4 4 4
//! follower   1 1 2 2 3 3          first difference: index 5
//!                    ^ cut after 4, append 5..=7
//! ```

use super::Raft;
use super::log::LogTerms;
use super::membership::Membership;
use super::membership::Memberships;
use super::message::{
    Append, AppendResponse, AppendResult, Body, Heartbeat, HeartbeatResponse, Matched, Message,
    is_in_range,
};
use super::types::{Output, PeerError, Position, Role};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId, Term};

/// State of a follower's log in one term.
#[derive(Debug, Default)]
pub(super) struct Following {
    /// Highest index at which its log agrees with that of this term's leader.
    verified: Index,
    /// Highest index that it has acknowledged as durable.
    acknowledged: Index,
    /// Highest index that it may acknowledge for now.
    acknowledged_max: Option<Index>,
    /// Index of the leader's last durable notice.
    pub(super) leader_durable: Index,
    /// Highest commit index of the leader's heartbeats. This member has acknowledged the leader's log up to there.
    promised: Index,
}

impl Raft {
    /// Returns whether to drop a message as forged: it contradicts what any correct leader could send, and no committed
    /// entry names the sender's incarnation. From a committed incarnation the contradiction is a bug of ours, and an
    /// assertion ends the process.
    pub(super) fn is_forged(
        &self,
        from: MemberId,
        message: &Message,
        outputs: &mut Vec<Output>,
    ) -> bool {
        let incarnation = message.incarnation;
        let is_forged = self.committed_incarnation(from) != Some(incarnation)
            && message.term >= self.hard_state.term
            && self.contradicts_log(from, message);
        if is_forged {
            self.refuse_peer(from, incarnation, PeerError::Forged, outputs);
        }
        is_forged
    }

    /// Returns whether no leader of this term or a later one can have sent this message, by the log and the leader
    /// known here.
    pub(super) fn contradicts_log(&self, from: MemberId, message: &Message) -> bool {
        let is_present = message.term == self.hard_state.term;
        let another_leads = is_present
            && (self.role == Role::Leader || self.leader.is_some_and(|known| known != from));
        let append = match &message.body {
            Body::Heartbeat(_) => return another_leads,
            Body::Append(append) if append.is_well_formed(message.term) => append,
            // A malformed append is ignored later.
            _ => return false,
        };
        let Append { prev, entries, .. } = append;
        let replaced = if self.agrees_with(*prev) {
            self.terms.first_conflict(prev.index, entries)
        } else {
            Some(prev.index)
        };
        let replaces = |settled: Index| replaced.is_some_and(|first| first <= settled);
        let replaces_own = self.agrees_with(*prev) && replaces(self.following.verified);
        another_leads
            || replaces(self.hard_state.commit)
            || (is_present && replaces_own)
            || self.terms.has_another_base(prev.index, entries)
    }

    /// Follows the leader of this term, and restarts the election timeout.
    fn follow(&mut self, leader: MemberId, outputs: &mut Vec<Output>) {
        assert_ne!(
            self.role,
            Role::Leader,
            "{leader} leads in term {} as well as {}",
            self.hard_state.term,
            self.id
        );
        if let Some(known) = self.leader.filter(|&known| known != leader) {
            assert_eq!(
                self.committed_incarnation(known),
                None,
                "{leader} leads in term {} as well as {known}",
                self.hard_state.term,
            );
            // A forged message came first, so the log was not compared with this leader's.
            self.following = Following::default();
        }
        self.role = Role::Follower;
        self.set_leader(Some(leader), outputs);
        self.election.heard = Some(self.now);
        self.election.was_extended = false;
        self.election.has_yielded = false;
        self.reset_election_timeout();
        self.request_leader_end();
    }

    pub(super) fn on_append(&mut self, from: MemberId, append: &Append, outputs: &mut Vec<Output>) {
        if !append.is_well_formed(self.hard_state.term) {
            return;
        }
        self.follow(from, outputs);
        if !self.agrees_with(append.prev) {
            if append.prev.index <= self.following.promised {
                self.begin_rebuild(self.following.promised, outputs);
            }
            self.send_rejected(from, append.prev, outputs);
            return;
        }
        if let Some(conflict) = self
            .terms
            .first_conflict(append.prev.index, &append.entries)
        {
            self.truncate_from(conflict, outputs);
        }
        let end = self.terms.last_index();
        let news = append.last() > end;
        if news {
            self.terms.extend(append.prev.index, &append.entries);
            outputs.push(Output::AppendEntries {
                first: end.next(),
                last: append.last(),
            });
        }
        self.following.verified = self.following.verified.max(append.last());
        self.commit_verified(append.commit, outputs);
        if !news && append.probe {
            self.send_accepted(from, outputs);
        } else {
            self.acknowledge(outputs);
        }
    }

    /// Returns whether the log has the entry before the new ones, and so the same entries before that (log matching).
    /// Entries before the first one here are committed, and no leader lacks those.
    fn agrees_with(&self, prev: Position) -> bool {
        prev.index < self.terms.base().index || self.terms.holds(prev)
    }

    fn send_rejected(&self, to: MemberId, prev: Position, outputs: &mut Vec<Output>) {
        assert!(
            prev.index > self.hard_state.commit,
            "the leader's entry at {} of term {} is not the one that is committed",
            prev.index,
            prev.term
        );
        let result = AppendResult::Rejected {
            prev: prev.index,
            hint: self.terms.last_not_above(prev),
        };
        let standing = self.standing();
        self.send(
            to,
            Body::AppendResponse(AppendResponse { result, standing }),
            outputs,
        );
    }

    /// Cuts off the entries from the first one that differs from the leader's.
    fn truncate_from(&mut self, conflict: Index, outputs: &mut Vec<Output>) {
        assert!(
            conflict > self.hard_state.commit,
            "the leader's entry at {conflict} replaces one that is committed up to {}",
            self.hard_state.commit
        );
        assert!(
            conflict > self.following.verified,
            "the leader's entry at {conflict} replaces one of its own up to {}",
            self.following.verified
        );
        let after = if self.planted.has(Defect::TailCutWrongly) {
            conflict
        } else {
            Index(conflict.0 - 1)
        };
        self.terms.truncate(after);
        self.durable = self.durable.min(after);
        outputs.push(Output::TruncateLog { after });
        self.memberships_truncated(after, outputs);
    }

    /// Raises the commit index, but only up to the entries that were compared with the leader's log in this term. Later
    /// ones may come from another leader.
    fn commit_verified(&mut self, commit: Index, outputs: &mut Vec<Output>) {
        let verified = if self.planted.has(Defect::CommitUnverified) {
            self.terms.last_index()
        } else {
            self.following.verified
        };
        self.commit_to(commit.min(verified), outputs);
        self.check_rebuilt(outputs);
    }

    /// Returns what may be acknowledged: entries that are durable and agree with the leader's.
    pub(super) fn matched(&self) -> Matched {
        let verified = self.following.verified;
        let allowed = self.following.acknowledged_max.unwrap_or(verified);
        Matched {
            durable: if self.planted.has(Defect::AcknowledgedUnsynced) {
                verified
            } else {
                verified.min(self.durable).min(allowed)
            },
            verified,
        }
    }

    /// Withholds the acknowledgement of entries after `last` until the next call. To the leader this is a slow disk.
    pub fn limit_acknowledgements(&mut self, last: Option<Index>, outputs: &mut Vec<Output>) {
        if std::mem::replace(&mut self.following.acknowledged_max, last) != last {
            self.acknowledge(outputs);
        }
    }

    /// Acknowledges the entries that became durable since the last time.
    pub(super) fn acknowledge(&mut self, outputs: &mut Vec<Output>) {
        if self.role == Role::Follower
            && let Some(leader) = self.leader
            && self.matched().durable > self.following.acknowledged
        {
            self.send_accepted(leader, outputs);
        }
    }

    fn send_accepted(&mut self, to: MemberId, outputs: &mut Vec<Output>) {
        let matched = self.matched();
        self.following.acknowledged = matched.durable;
        let response = AppendResponse {
            result: AppendResult::Accepted(matched),
            standing: self.standing(),
        };
        self.send(to, Body::AppendResponse(response), outputs);
        self.commit_with_leader(outputs);
    }

    pub(super) fn following_verified(&self) -> Index {
        self.following.verified
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: MemberId,
        heartbeat: Heartbeat,
        outputs: &mut Vec<Output>,
    ) {
        self.follow(from, outputs);
        self.following.promised = self.following.promised.max(heartbeat.commit);
        if self.terms.last_index() < self.following.promised {
            self.begin_rebuild(self.following.promised, outputs);
        }
        // A read must cover what this member may have committed before a restart. Only this leader writes in this term.
        if heartbeat.context.is_some() && self.terms.last_term() == self.hard_state.term {
            self.following.verified = self.terms.last_index();
        }
        self.commit_verified(heartbeat.commit, outputs);
        if let Some(digest) = heartbeat.digest
            && digest.index <= self.hard_state.commit.min(self.following.verified)
        {
            outputs.push(Output::CompareDigest(digest));
        }
        let response = HeartbeatResponse {
            sent: heartbeat.sent,
            context: heartbeat.context,
            matched: self.matched(),
            standing: self.standing(),
        };
        self.send(from, Body::HeartbeatResponse(response), outputs);
    }

    /// Returns whether a checkpoint at `base`, offered by the leader of `term`, would advance this member.
    #[must_use]
    pub fn wants_checkpoint(&self, term: Term, base: Position) -> bool {
        let possible = is_in_range(term, base.index);
        !self.silent
            && possible
            && term >= self.hard_state.term
            && base.index > self.hard_state.commit
    }

    /// Continues from a checkpoint of the leader of `term`, which is on disk here. Returns whether it was needed: a
    /// checkpoint below the commit index is not.
    ///
    /// If the log has the entry at `base`, later entries stay (Raft paper, section 7). Otherwise the log begins anew
    /// there. It counts as durable up to `base` only after [`Self::log_durable`], because after a crash before that the
    /// checkpoint is not found.
    pub fn install_checkpoint(
        &mut self,
        from: MemberId,
        term: Term,
        base: Position,
        membership: Membership,
        now: Instant,
        outputs: &mut Vec<Output>,
    ) -> bool {
        self.observe(now);
        let possible = is_in_range(term, base.index) && base.term <= term;
        if self.silent || term < self.hard_state.term || !possible {
            return false;
        }
        if term > self.hard_state.term {
            self.become_follower(term, None, outputs);
        }
        self.follow(from, outputs);
        let wanted = self.wants_checkpoint(term, base);
        if wanted && !self.terms.holds(base) {
            self.terms = LogTerms::after(base);
            self.durable = self.durable.min(self.hard_state.commit);
            self.memberships = Memberships::new(vec![(base.index, membership)]);
            outputs.push(Output::ResetLog { base });
            outputs.push(Output::MembershipChanged(self.membership().clone()));
        }
        // Committed entries are the same on every member.
        self.following.verified = self.following.verified.max(base.index);
        self.commit_verified(base.index, outputs);
        self.send_accepted(from, outputs);
        wanted
    }
}
