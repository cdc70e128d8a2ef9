//! A running member whose files were deleted. Its syncs still succeed, but no restart would find what they wrote.
//!
//! The member keeps running, because its memory may hold the last copy. As a leader it hands over, or else refuses writes
//! and expires nothing.
//! As a follower it acknowledges only committed entries, so the writes of its clients need a majority without it. Reads,
//! renewals and snapshots continue. Logins add no entry, because a rescue may have no majority.

use crate::base::Instant;
use crate::keyspace::auth::Change;
use crate::shard::Shard;
use crate::shard::event::{
    AlarmRequest, AuthResponse, LeaseRequest, MembershipRequest, Refusal, Response, WriteRequest,
};

impl Shard {
    /// Notes whether files of this member are deleted. A renamed or unmounted directory still holds all writes.
    #[inline]
    pub fn set_files_deleted(&mut self, is_deleted: bool, now: Instant) {
        let since = &mut self.storage.deleted_since;
        *since = is_deleted.then(|| since.unwrap_or(now));
    }

    pub(in crate::shard) fn has_deleted_files(&self) -> bool {
        self.storage.deleted_since.is_some()
    }

    /// Returns whether this leader must not evaluate a write, because only deleted files would hold its entry.
    pub(in crate::shard) fn refuses_for_deleted_files(&self, write: &WriteRequest) -> bool {
        self.has_deleted_files()
            && match write {
                WriteRequest::Alarm(AlarmRequest::List(_))
                | WriteRequest::Lease(LeaseRequest::TimeToLive { .. }) => false,
                // The remaining voters commit that alone. It is the way out for a cluster of two.
                WriteRequest::Membership(MembershipRequest::Remove(id)) => *id != self.raft.id(),
                _ => true,
            }
    }

    /// Returns whether a login reads the password from this member's state, because no other member can confirm it.
    pub(in crate::shard) fn checks_passwords_locally(&self) -> bool {
        let leader = self.raft.leader();
        self.has_deleted_files() && leader.is_none_or(|leader| leader == self.raft.id())
    }

    /// Accepts a token at this member alone.
    #[cold]
    pub(in crate::shard) fn log_in_locally(&mut self, login: &Change) -> Result<Response, Refusal> {
        self.auth().check(login)?;
        self.state.cluster.tokens.apply(login);
        Ok(Response::Auth(AuthResponse::Done))
    }

    /// Hands over if the other voters can commit without this member. Otherwise no successor could even serve reads.
    pub(in crate::shard) fn hand_over_for_deleted_files(&mut self, now: Instant) {
        // One command may have deleted the files of all members, and the followers need time to report that.
        let has_waited = |since| now.since(since) >= self.raft.disk_timeout() / 2;
        if self.storage.deleted_since.is_some_and(has_waited) && self.has_fit_majority() {
            let _handing_over = self.raft.transfer_leader(None, now);
        }
    }

    /// Returns whether writes wait, because this leader is about to hand over.
    pub(in crate::shard) fn awaits_intact_leader(&self) -> bool {
        self.has_deleted_files() && self.has_fit_majority()
    }

    #[cold]
    fn has_fit_majority(&self) -> bool {
        let membership = self.raft.membership();
        let voters = membership.voters.iter().copied();
        let fit = voters.filter(|&id| {
            self.raft
                .progress(id)
                .is_some_and(|progress| progress.is_intact())
                && self.raft.is_recently_active(id)
                && self.is_fit_to_lead(id)
        });
        membership.is_majority(&fit.collect())
    }
}
