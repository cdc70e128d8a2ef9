//! Whether a replica of a prefix shard can follow the root shard, and the hand-over of a leader that cannot.
//!
//! The leader of a prefix shard reads leases and users from its own member's replica of the root shard. If that replica is cut
//! off or lags, puts with leases, revocations and changes of roles wait at all members. So each replica checks its root replica,
//! and followers report the result with their memory.

use crate::base::planted::Defect;
use crate::base::{Instant, MemberId};
use crate::raft::Role;
use crate::shard::Shard;
use crate::shard::event::Notice;

/// Election timeouts between two linearizable views of the root shard.
const CHECK_TIMEOUTS: u32 = 2;
/// Election timeouts without such a view after which a replica is unfit.
const STUCK_TIMEOUTS: u32 = 4;
/// Election timeouts between two attempts of a leader to hand over. Writes wait during each.
const RETRY_TIMEOUTS: u32 = 4;

#[derive(Default)]
pub(super) struct Fitness {
    pub(super) has_root_leader: bool,
    /// Time of the last linearizable view.
    pub(super) checked: Option<Instant>,
    /// Earliest time of a hand-over.
    due: Instant,
}

impl Shard {
    /// Returns whether this member's replica of the root shard has a leader and keeps up.
    pub(in crate::shard) fn reaches_root(&self) -> bool {
        self.is_root()
            || self.sharding.fitness.has_root_leader && !self.is_unchecked_for(STUCK_TIMEOUTS)
    }

    pub(super) fn is_check_due(&self) -> bool {
        self.is_unchecked_for(CHECK_TIMEOUTS)
    }

    fn is_unchecked_for(&self, timeouts: u32) -> bool {
        let (now, checked) = (self.requests.pending.now, self.sharding.fitness.checked);
        checked.is_none_or(|at| now.since(at) >= timeouts * self.raft.timeout_ceiling())
    }

    /// Hands over if another voter has been fit for an election timeout, and this leader has not. An election in the root
    /// shard is shorter, and makes all members unfit at about the same time.
    pub(super) fn hand_over_if_unfit(&mut self, now: Instant) {
        let (is_fit, timeout) = (self.reaches_root(), self.raft.timeout_ceiling());
        let leads = self.raft.role() == Role::Leader;
        let stays = self.settings.planted.has(Defect::UnfitLeaderStays)
            && !self.sharding.fitness.has_root_leader;
        let successors = match leads && !is_fit && !stays {
            true => self.fit_successors(),
            false => Vec::new(),
        };
        let fitness = &mut self.sharding.fitness;
        if successors.is_empty() {
            fitness.due = fitness.due.max(now + timeout);
        } else if now >= fitness.due
            && let Some(to) = self.raft.best_successor(|id| successors.contains(&id))
            && self.raft.transfer_leader(Some(to), now).is_ok()
        {
            fitness.due = now + RETRY_TIMEOUTS * timeout;
            self.notices.push(Notice::FitLeader(to));
        }
    }

    /// Returns the voters that could lead instead.
    fn fit_successors(&self) -> Vec<MemberId> {
        let voters = self.raft.membership().voters.iter().copied();
        voters.filter(|id| self.may_take_over(*id)).collect()
    }
}
