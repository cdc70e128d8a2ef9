//! Reasons why the next write of the queue cannot begin.
//!
//! These concern every write. A single write may also wait for the root shard, for the check of its permissions, or
//! for an earlier change of the membership.

use crate::base::Feature;
use crate::base::limits::{
    SHARD_STAGED_BYTES_MAX, SHARD_UNCOMMITTED_BYTES_MAX, SHARD_UNCOMMITTED_ENTRIES_MAX,
    WRITE_RESPONSE_BYTES_MAX,
};
use crate::shard::Shard;

/// Reason why writes stay in their queue, in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteWait {
    /// This member does not lead, or hands over. A follower forwards its writes instead.
    NotLeading,
    /// The entry of the oldest feature level is not in the log yet.
    Level,
    /// Responses that wait for a commit are at their limit.
    Responses,
    /// Uncommitted entries are at their limit. Their clients may have gone: followers whose syncs hang still respond to
    /// heartbeats.
    Uncommitted,
    /// A follower with clients applies late.
    LateFollower,
    /// Too much of the log waits for the disk.
    Staged,
    /// This leader is about to hand over to a member with a larger budget.
    LargerLeader,
    /// This leader is about to hand over, because its files are deleted.
    IntactLeader,
    /// Only followers that have yet to respond or to catch up can tell whether a majority has room.
    Reports,
    /// This prefix shard lacks current users and roles.
    Auth,
    /// The announcement of a large forward leaves at the end of this turn.
    Announcement,
    /// The transfer of a checkpoint would not catch up with the writes.
    Transfer,
    /// Writes gather to share the next commit.
    Round,
    /// Writes need the memory that a snapshot keeps.
    Snapshot,
    /// Writes would outrun the defragmentation of the heap.
    Defragmentation,
    /// The budget is nearly exhausted, and packing has values to try.
    Packing,
    /// The budget is nearly exhausted, and a commit may give packing further values.
    UnripeValues,
    /// An earlier write or entry needs another slice.
    Earlier,
}

impl WriteWait {
    /// Returns whether the shard's own writes wait too, such as the end of a lease.
    pub(in crate::shard) fn stops_own_work(self) -> bool {
        !matches!(
            self,
            Self::Transfer
                | Self::Round
                | Self::Snapshot
                | Self::Defragmentation
                | Self::Packing
                | Self::UnripeValues
                | Self::Earlier
        )
    }
}

impl Shard {
    /// Returns the first reason why the next write cannot be evaluated now.
    #[inline]
    pub fn write_wait(&self) -> Option<WriteWait> {
        let (raft, requests) = (&self.raft, &self.requests);
        let uncommitted = || raft.last_index().0.saturating_sub(raft.commit().0);
        Some(if raft.next_position().is_none() {
            WriteWait::NotLeading
        } else if !self.may_write(Feature::Baseline) {
            WriteWait::Level
        } else if requests.waiters.len() >= SHARD_UNCOMMITTED_ENTRIES_MAX
            || requests.waiters.size_bytes() >= WRITE_RESPONSE_BYTES_MAX
        {
            WriteWait::Responses
        } else if uncommitted() >= SHARD_UNCOMMITTED_ENTRIES_MAX as u64
            || raft.uncommitted_bytes() >= SHARD_UNCOMMITTED_BYTES_MAX
        {
            WriteWait::Uncommitted
        } else if !self.group.pace.allows(raft.last_index()) {
            WriteWait::LateFollower
        } else if self.storage.log.staged_bytes() >= SHARD_STAGED_BYTES_MAX / 2 {
            WriteWait::Staged
        } else if self.awaits_larger_leader() {
            WriteWait::LargerLeader
        } else if self.awaits_intact_leader() {
            WriteWait::IntactLeader
        } else if self.awaits_reports() {
            WriteWait::Reports
        } else if !self.has_auth() {
            WriteWait::Auth
        } else if requests.announcement.is_unsent() {
            WriteWait::Announcement
        } else if self.group.transfers.holds_writes() {
            WriteWait::Transfer
        } else if requests.rounds.is_holding {
            WriteWait::Round
        } else if let Some(wait) = self.memory_wait() {
            wait
        } else if self.state.keyspace.awaits_ripe_values() {
            WriteWait::UnripeValues
        } else if requests.job.is_some() || self.state.applier.has_work() {
            WriteWait::Earlier
        } else {
            return None;
        })
    }

    /// Returns whether the head may take the shard's own writes, once the earlier ones are applied.
    pub(in crate::shard) fn may_evaluate(&self) -> bool {
        !self.write_wait().is_some_and(WriteWait::stops_own_work)
    }
}
