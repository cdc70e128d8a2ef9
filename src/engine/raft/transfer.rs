//! Transfer of leadership (dissertation, section 3.10): on request, on stopping, and away from a disk that does not
//! complete its syncs or from links that carry no entries.
//!
//! The leader takes no more entries, brings the target up to date, and asks it to campaign at once. If the target does
//! not lead within an election timeout, the leader goes on. With a stalled disk it steps down instead, if the voters
//! with better disks are a majority without it.
//!
//! ```text
//! looks       |          |          |          every quarter of an election timeout
//! own disk  |-- sync --------------------> ...
//! log           .....................+++++     grows
//! follower                            --|      has made some of what came since the last look durable
//! ```
//!
//! This cannot happen where all disks are slow, or all have stopped for a moment: a disk that completed a sync since
//! the last look works now. While nothing is appended, no client waits for the leader's disk.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Raft;
use super::message::Body;
use super::progress::Progress;
use super::types::{Output, Role, StepDown};
use crate::base::{Index, Instant, MemberId};

/// Configured timeouts until a follower's disk counts as better without evidence, if the follower cannot be sent entries
/// that would give evidence.
const UNPROVEN_DISK_TIMEOUTS: u32 = 4;
/// Configured timeouts without a commit after which a leader with stalled connections steps down.
const STALLED_LINK_TIMEOUTS: u32 = 2;
/// The same for a leader whose commits stopped within those timeouts after its election. The fault is then probably on
/// all links, and another election would only interrupt reads and renewals.
const STALLED_LINK_TIMEOUTS_OF_NEW_LEADER: u32 = 10;
/// Entries that a follower may lack for its priority to count. Writes wait while the successor catches up.
const SUCCESSOR_LAG_MAX: u64 = 4_096;

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    to: MemberId,
    deadline: Instant,
    /// Whether the target was asked to campaign.
    asked: bool,
}

/// State of a sync of the log that takes long.
#[derive(Clone, Copy, Debug)]
pub struct SyncStall {
    /// Duration so far.
    pub span: Duration,
    /// End of the log at the last look, a quarter of an election timeout ago.
    pub mark: Index,
    /// Whether no entry can be appended before the disk has written the waiting ones.
    pub is_full: bool,
    /// Whether a transfer of leadership was already tried during this sync.
    pub again: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("this member is not the leader")]
    NotLeader,
    #[error("the target is not a voting member")]
    NotVoter,
    #[error("the target is already the leader")]
    LeadsAlready,
    #[error("another leadership transfer is in progress")]
    InProgress,
    #[error("no other voter can be reached")]
    NoSuccessor,
}

impl Raft {
    /// Hands leadership over to `to`. Without a target, chooses the best voter that has not declined
    /// before.
    ///
    /// # Errors When this member does not lead, is handing over already, or the target cannot lead.
    pub fn transfer_leader(
        &mut self,
        to: Option<MemberId>,
        now: Instant,
    ) -> Result<MemberId, TransferError> {
        self.observe(now);
        if self.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if self.leading.transfer.is_some() {
            return Err(TransferError::InProgress);
        }
        let to = to
            .or_else(|| self.best_successor(|_| true))
            .ok_or(TransferError::NoSuccessor)?;
        if to == self.id {
            return Err(TransferError::LeadsAlready);
        }
        if !self.membership().voters.contains(&to) {
            return Err(TransferError::NotVoter);
        }
        self.leading.transfer = Some(Transfer {
            to,
            deadline: self.now + self.disk_timeout(),
            asked: false,
        });
        Ok(to)
    }

    /// Returns the member that this leader is handing over to, if there is one.
    #[must_use]
    pub fn transfer_target(&self) -> Option<MemberId> {
        let transfer = self.leading.transfer.filter(|_| self.role == Role::Leader);
        transfer.map(|transfer| transfer.to)
    }

    /// Gives the successor time to lead, if this member had asked one to campaign.
    pub(super) fn note_transfer_requested(&mut self) {
        let asked = self.leading.transfer.filter(|transfer| transfer.asked);
        self.successor_deadline = asked.map(|_| self.now + 2 * self.disk_timeout());
    }

    /// Returns whether this member has just handed over and no leader is known yet: its successor may still need its
    /// vote.
    #[must_use]
    pub fn waits_for_successor(&self) -> bool {
        self.leader.is_none() && self.successor_deadline.is_some_and(|due| self.now < due)
    }

    /// Notes that this member's disk does not complete a sync.
    ///
    /// Entries can be committed without this disk, so a leader hands over if the voters with better disks are a
    /// majority without it. Otherwise no other member could be elected, and this one can at least answer reads. If a
    /// transfer was tried before, it failed, perhaps because the others lack entries that no disk can provide. Then the
    /// leader steps down, and they elect one of them.
    pub fn sync_stalled(&mut self, stall: SyncStall, now: Instant, outputs: &mut Vec<Output>) {
        self.observe(now);
        if self.role != Role::Leader {
            return;
        }
        let better: BTreeSet<MemberId> = self
            .active_voters()
            .filter(|(_, progress)| self.has_working_disk(progress, stall))
            .map(|(id, _)| id)
            .collect();
        if !self.membership().is_majority(&better) {
            return;
        }
        if stall.again {
            self.step_down(StepDown::SyncStalled, outputs);
        } else {
            let heard = self.active_voters();
            let to = self.best_of(heard.filter(|(id, _)| better.contains(id)));
            // This fails only while a transfer is in progress already.
            let _handing_over = self.transfer_leader(to, now);
        }
    }

    /// Returns whether a follower's disk works while this one does not. It does if it made entries durable that were
    /// appended since the last look, or has all of them when no more can be appended.
    ///
    /// A follower that lacks older entries, and has made everything durable that it was sent, waits for this leader and
    /// not for its disk. That proves nothing about its disk. The entries may be in memory here and be sent once the
    /// sync ends, and disks that are all slow must not cost the leader its term. So such a disk counts as better only
    /// after a longer wait, which begins when the follower's own sync has ended.
    fn has_working_disk(&self, progress: &Progress, stall: SyncStall) -> bool {
        let last = self.terms.last_index();
        // The log may have been cut off before the mark.
        if progress.matched < stall.mark.min(last) {
            // Older responses say nothing about the disk now.
            let lately = self.now.since(progress.last_heard) < self.disk_timeout() / 4;
            let waited = stall.span.min(self.now.since(progress.matched_at));
            let long = waited >= self.timeout_ceiling() * UNPROVEN_DISK_TIMEOUTS;
            return long && lately && progress.verified <= progress.matched;
        }
        progress.matched > stall.mark || stall.is_full && progress.matched == last
    }

    /// Notes that the connection that carries entries to a peer delivers nothing. A slow connection is not stalled.
    pub fn peer_stalled(&mut self, peer: MemberId, now: Instant) {
        self.observe(now);
        if let Some(progress) = self.leading.progress.get_mut(&peer) {
            progress.stalled_at = self.now;
        }
    }

    /// Returns whether this leader should make way, because its entries cannot arrive. The voters without those entries
    /// must be a majority by themselves, or none of them could be elected. A transfer would need the entries too.
    pub(super) fn has_stalled_links(&self) -> bool {
        if !self.is_commit_stalled() {
            return false;
        }
        let since = self.leading.commit_moved;
        let mut patience = STALLED_LINK_TIMEOUTS * self.timeout_ceiling();
        if since.since(self.timing.leader_changed) < patience {
            patience = STALLED_LINK_TIMEOUTS_OF_NEW_LEADER * self.timeout_ceiling();
        }
        if self.now.since(since) < patience {
            return false;
        }
        let starved = self.active_voters().filter(|(_, progress)| {
            since < progress.stalled_at
                && progress.stalled_at < progress.heartbeat_answered
                && progress.verified <= self.hard_state.commit
        });
        let starved = starved.map(|(id, _)| id).collect();
        self.membership().is_majority(&starved)
    }

    /// Returns whether this leader should make way, because commits wait for an entry that it cannot read. No checkpoint
    /// holds an uncommitted entry. If the other voters are no majority, this leader can at least answer reads.
    pub(super) fn is_blocked_by_own_log(&self) -> bool {
        let others = || self.active_voters().map(|(id, _)| id).collect();
        self.leading.unreadable > self.hard_state.commit
            && self.is_commit_stalled()
            && self.membership().is_majority(&others())
    }

    /// Tells a leader which voters are unfit to lead.
    pub fn set_unfit(&mut self, unfit: BTreeSet<MemberId>) {
        self.leading.unfit = unfit;
    }

    /// Returns the best of the eligible voters that were recently active. A voter that declined comes last: asked each
    /// time, it would keep leadership here for ever. Once all have declined, all are asked again.
    pub fn best_successor(&mut self, is_eligible: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let declined = &self.leading.declined;
        let untried = self.best_of(
            self.active_voters()
                .filter(|(id, _)| is_eligible(*id) && !declined.contains(id)),
        );
        untried.or_else(|| {
            self.leading.declined.clear();
            self.best_of(self.active_voters().filter(|(id, _)| is_eligible(*id)))
        })
    }

    /// Returns the best follower among those that keep up: a fit one, with the highest priority. Then the longest log
    /// counts, and then the highest id.
    fn best_of<'a>(
        &self,
        followers: impl Iterator<Item = (MemberId, &'a Progress)>,
    ) -> Option<MemberId> {
        let priority = |id, progress: &Progress| {
            let keeps_up = self.lag(id) <= SUCCESSOR_LAG_MAX
                && self.now.since(progress.last_heard) <= 2 * self.heartbeat_interval;
            keeps_up.then(|| (!self.leading.unfit.contains(&id), self.priority(id)))
        };
        let best =
            followers.max_by_key(|&(id, progress)| (priority(id, progress), progress.matched, id));
        best.map(|(id, _)| id)
    }

    fn active_voters(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        let followers = self.leading.progress.iter();
        followers
            .map(|(&id, progress)| (id, progress))
            .filter(|&(id, progress)| {
                self.membership().voters.contains(&id)
                    && progress.is_intact()
                    && self.now.since(progress.last_heard) < self.disk_timeout()
            })
    }

    /// Asks the target to campaign once it has everything.
    pub(super) fn finish_transfer_when_ready(&mut self, outputs: &mut Vec<Output>) {
        let Some(transfer) = self.leading.transfer else {
            return;
        };
        let target = self.leading.progress.get(&transfer.to);
        let ready = target.is_some_and(|progress| progress.matched == self.terms.last_index());
        if ready && !transfer.asked {
            self.send_timeout_now(transfer.to, outputs);
            self.leading.transfer = Some(Transfer {
                asked: true,
                ..transfer
            });
        }
    }

    /// Asks the target to campaign. It may be elected while this leader is alive, so the lease is void from here on.
    fn send_timeout_now(&mut self, to: MemberId, outputs: &mut Vec<Output>) {
        self.leading.lease_forfeited = true;
        self.send(to, Body::TimeoutNow, outputs);
    }

    pub(super) fn abandon_expired_transfer(&mut self, outputs: &mut Vec<Output>) {
        if let Some(transfer) = self.leading.transfer
            && transfer.deadline <= self.now
        {
            self.leading.transfer = None;
            self.leading.declined.insert(transfer.to);
            outputs.push(Output::TransferAbandoned { to: transfer.to });
        }
    }

    /// Lets another member campaign at once when this leader leaves the group. Members that know of its removal ignore
    /// its messages, so this comes first.
    pub(super) fn hand_over_on_removal(&mut self, outputs: &mut Vec<Output>) {
        if let Some(to) = self.best_successor(|_| true) {
            self.send_timeout_now(to, outputs);
        }
    }

    /// Returns whether a follower has the whole log durable, or has just made more of it durable. A follower with a hung
    /// disk still responds, and lacks only a few entries under a light load.
    #[must_use]
    pub fn is_syncing(&self, id: MemberId) -> bool {
        self.leading.progress.get(&id).is_some_and(|progress| {
            progress.matched == self.terms.last_index()
                || self.now.since(progress.matched_at) < self.disk_timeout() / 2
        })
    }

    /// Returns the number of entries that a follower has not acknowledged; zero if the member is no follower.
    #[must_use]
    pub fn lag(&self, of: MemberId) -> u64 {
        let matched = self.leading.progress.get(&of).map(|of| of.matched);
        matched.map_or(0, |Index(matched)| self.terms.last_index().0 - matched)
    }
}
