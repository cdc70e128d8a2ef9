//! Members of the groups of all shards, and the places of their leaders.
//!
//! A member joins the root shard first and leaves it last, because its process ends with that. Each prefix shard takes a new
//! member as a learner, and gives it a vote once it is in sync.
//!
//! ```text
//! MemberRemove -> root: marked as leaving -> each prefix shard: removed -> root: removed -> response
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::root::RootGroup;
use crate::base::{Instant, MemberId, ShardId};
use crate::shard::Shard;
use crate::shard::event::{EndReason, MembershipRefusal, MembershipRequest, Refusal};
use crate::shard::state::cluster::ClusterChange;

/// Election timeouts for which a member must keep up before it gets the leadership.
const BALANCE_TIMEOUTS: u32 = 10;
/// Times that this wait doubles. A member with a bad disk hands the leadership back again and again.
const BALANCE_DOUBLINGS_MAX: u32 = 6;
/// Voters that a prefix shard keeps while a new voter is on its way. Two voters could not rebuild each other.
const VOTERS_KEPT_MIN: usize = 3;

#[derive(Default)]
pub(super) struct Members {
    /// Members that each prefix shard has reported as removed.
    pub(super) removed: BTreeMap<ShardId, BTreeSet<MemberId>>,
    /// Member that should lead this shard, and the time since which it keeps up.
    successor: Option<(MemberId, Instant)>,
    /// Last member that was given the leadership, and how often in a row.
    handed_to: (MemberId, u32),
}

impl Shard {
    /// Returns whether this prefix shard has removed this member, which runs on until the root shard has done so too.
    pub(in crate::shard) fn has_left_before_root(&self) -> bool {
        !self.is_root() && self.end == Some(EndReason::Removed)
    }

    /// Returns whether no other shard has to remove a member before this shard does.
    pub(in crate::shard) fn has_left_prefix_shards(&self, id: MemberId) -> bool {
        let has_left = |shard| {
            self.sharding
                .members
                .removed
                .get(&shard)
                .is_some_and(|removed| removed.contains(&id))
        };
        !self.is_root() || self.settings.prefixes.shards().skip(1).all(has_left)
    }

    /// Returns whether a request removes a member that the prefix shards are still removing.
    pub(in crate::shard) fn awaits_prefix_shards(&self, request: &MembershipRequest) -> bool {
        matches!(request, MembershipRequest::Remove(id)
            if self.state.cluster.leaving_at_head().contains(id) && !self.has_left_prefix_shards(*id))
    }

    /// Has the next turn compare this group with the root shard's again, because a change had to wait.
    pub(in crate::shard) fn repeat_due_changes(&mut self) {
        self.sharding.following.has_new_group = true;
    }

    /// Has the prefix shards remove a member, if the root shard could remove it now.
    pub(in crate::shard) fn begin_leaving(&mut self, id: MemberId) -> Result<(), Refusal> {
        if self.state.cluster.leaving_at_head().contains(&id) {
            return Ok(());
        }
        self.check_change(&MembershipRequest::Remove(id))?;
        if !self.staying_voters().any(|voter| voter != id) {
            return Err(MembershipRefusal::NotEnoughStarted.into());
        }
        self.append_cluster_change(ClusterChange::MemberLeaves(id))
            .map(drop)
    }

    /// Returns the voters that respond and are not leaving.
    fn staying_voters(&self) -> impl Iterator<Item = MemberId> {
        let stays = |id: &MemberId| {
            !self.state.cluster.leaving_at_head().contains(id) && self.raft.is_recently_active(*id)
        };
        self.raft.membership().voters.iter().copied().filter(stays)
    }

    /// Hands over if this leader is leaving: its own replicas of the prefix shards may never learn that they were removed.
    pub(super) fn hand_over_before_leaving(&mut self, now: Instant) {
        if self.state.cluster.leaving().contains(&self.raft.id())
            && !self.requests.members.has_removals()
        {
            let staying: Vec<MemberId> = self.staying_voters().collect();
            let to = self.raft.best_successor(|id| staying.contains(&id));
            // Refused unless this member leads.
            let _handing_over = to.map(|to| self.raft.transfer_leader(Some(to), now));
        }
    }

    /// Returns the changes that other shards demand of this group, the most urgent first.
    pub(in crate::shard) fn due_changes_among_shards(&mut self) -> Vec<MembershipRequest> {
        let is_new = std::mem::take(&mut self.sharding.following.has_new_group);
        match &self.sharding.following.group {
            Some(root) if is_new => self.changes_towards(root),
            _ => self
                .state
                .cluster
                .leaving_at_head()
                .iter()
                .copied()
                .map(MembershipRequest::Remove)
                .collect(),
        }
    }

    fn changes_towards(&self, root: &RootGroup) -> Vec<MembershipRequest> {
        let cluster = &self.state.cluster;
        let mut changes = Vec::new();
        for wanted in root
            .members
            .iter()
            .filter(|member| !cluster.is_removed_at_head(member.id))
        {
            let (id, peer_urls) = (wanted.id, wanted.peer_urls.clone());
            match cluster.members_at_head().find(|member| member.id == id) {
                None => changes.push(MembershipRequest::Add {
                    id,
                    peer_urls,
                    is_learner: true,
                }),
                Some(member) if member.peer_urls != peer_urls => {
                    changes.push(MembershipRequest::Update { id, peer_urls })
                }
                Some(member)
                    if member.is_learner && !wanted.is_learner && !root.leaving.contains(&id) =>
                {
                    changes.extend(
                        self.has_caught_up(id)
                            .then_some(MembershipRequest::Promote(id)),
                    );
                }
                Some(_) => {}
            }
        }
        let may_leave = |id: &MemberId| !self.awaits_successor(*id, root);
        changes.extend(
            root.leaving
                .iter()
                .copied()
                .filter(may_leave)
                .map(MembershipRequest::Remove),
        );
        if root.timeout_policy != cluster.timeout_policy_at_head() {
            changes.push(MembershipRequest::Timeouts {
                policy: root.timeout_policy,
                force: true,
            });
        }
        if root.read_mode != self.raft.membership().read_mode {
            changes.push(MembershipRequest::ReadMode(root.read_mode));
        }
        changes
    }

    /// Returns whether a leaving member must stay until a new voter of the root shard has its vote here. A small group always waits.
    /// A larger group waits only while both members respond.
    fn awaits_successor(&self, leaving: MemberId, root: &RootGroup) -> bool {
        let membership = self.raft.membership();
        let is_small =
            membership.voters.contains(&leaving) && membership.voters.len() <= VOTERS_KEPT_MIN;
        let is_successor = |id: &MemberId| {
            !(membership.voters.contains(id)
                || root.leaving.contains(id)
                || self.state.cluster.is_removed_at_head(*id))
        };
        let both_respond =
            |id| self.raft.is_recently_active(id) && self.raft.is_recently_active(leaving);
        let wanted = root.members.iter().filter(|member| !member.is_learner);
        wanted
            .map(|member| member.id)
            .filter(is_successor)
            .any(|id| is_small || both_respond(id))
    }

    /// Moves the leadership of shard n to the nth voter behind the leader of the root shard. Only voters with the
    /// priority of this leader count.
    pub(super) fn balance_leaders(&mut self, now: Instant) {
        let wanted = self
            .wanted_leader()
            .filter(|id| self.may_take_over(*id) && !self.is_too_small_to_lead(*id));
        let Members {
            successor,
            handed_to,
            ..
        } = &mut self.sharding.members;
        successor.take_if(|(id, _)| Some(*id) != wanted);
        let Some(to) = wanted else {
            return;
        };
        let (_, since) = *successor.get_or_insert((to, now));
        let doublings = if handed_to.0 == to {
            handed_to.1.min(BALANCE_DOUBLINGS_MAX)
        } else {
            0
        };
        if now.since(since) >= self.raft.timeout_ceiling() * (BALANCE_TIMEOUTS << doublings)
            && self.raft.is_syncing(to)
            // An election needs up to four syncs.
            && self.storage.sync.last_commit < self.raft.disk_timeout() / 4
            && self.raft.transfer_leader(Some(to), now).is_ok()
        {
            *successor = None;
            *handed_to = (to, doublings + 1);
        }
    }

    fn wanted_leader(&self) -> Option<MemberId> {
        let root = self.sharding.following.group.as_ref()?;
        let priority = self.raft.priority(self.raft.id());
        let voters = self.raft.membership().voters.iter().copied();
        let equals = voters.filter(|id| self.raft.priority(*id) == priority);
        let first = equals.clone().position(|id| Some(id) == root.leader)?;
        equals.cycle().nth(first + self.id().place())
    }
}
