//! `--leader-priority`: each member has the leader log its priority, and a leader hands over to a higher one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{Feature, Index, Instant, MemberId};
use crate::raft::Raft;
use crate::shard::Shard;
use crate::shard::event::{Notice, PeerMessage};
use crate::shard::state::cluster::ClusterChange;

/// Time for which a preferred member must keep up.
const STEADY: Duration = Duration::from_secs(3);
/// Shortest time between two returns of the leadership to a member, which may have a bad disk or link.
const RETURN_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct Preference {
    last_leader: Option<MemberId>,
    /// Time at which each member last took over from a lower priority, or was asked to.
    returned: BTreeMap<MemberId, Instant>,
    /// Member that should lead, the time since which it keeps up, and the end of the log at that time.
    successor: Option<(MemberId, Instant, Index)>,
    /// Set once this member has handed over in order to stop.
    pub(crate) is_leaving: bool,
}

impl Preference {
    /// Notes a new leader. Followers do so too, because any of them may lead next.
    pub(crate) fn note_leader(&mut self, raft: &Raft, leader: MemberId, now: Instant) {
        let last = self.last_leader.replace(leader);
        if last.is_some_and(|last| raft.priority(last) < raft.priority(leader)) {
            self.returned.insert(leader, now);
        }
    }
}

impl Shard {
    pub(in crate::shard) fn tick_priority(&mut self, now: Instant) {
        let (own, priority) = (self.raft.id(), self.own_priority());
        if self.raft.priority(own) != priority && self.may_write(Feature::Priorities) {
            match self.raft.leader() {
                Some(leader) if leader != own => self
                    .group
                    .messages
                    .push((leader, PeerMessage::Priority(priority))),
                _ => self.log_priority(own, priority),
            }
        }
        self.group
            .preference
            .returned
            .retain(|_, at| now.since(*at) < RETURN_INTERVAL);
        let wanted = self.preferred_leader();
        let preference = &mut self.group.preference;
        preference.successor.take_if(|(id, ..)| Some(*id) != wanted);
        if let Some(to) = wanted
            && let (_, since, last) =
                *preference
                    .successor
                    .get_or_insert((to, now, self.raft.last_index()))
            && now.since(since) >= STEADY
            && self
                .raft
                .progress(to)
                .is_some_and(|progress| progress.counted_match() >= last)
            && self.raft.transfer_leader(Some(to), now).is_ok()
        {
            preference.returned.insert(to, now);
            self.notices.push(Notice::PreferredLeader(to));
        }
    }

    /// Returns the priority that this member reports. Leadership must not return to a full disk, or to a member that stops.
    fn own_priority(&self) -> u32 {
        let is_unfit = self.storage.is_full() || self.stopping || self.group.preference.is_leaving;
        if is_unfit && !self.state.cluster.priorities_at_head().is_empty() {
            return 0;
        }
        self.settings.leader_priority
    }

    /// Logs the priority of a member if this member leads. The member repeats it until it finds it in the log.
    pub(in crate::shard) fn log_priority(&mut self, id: MemberId, priority: u32) {
        if self.raft.priority(id) != priority
            && self.may_write(Feature::Priorities)
            && self.is_member_at_head(id)
            && self.storage.check_room(0).is_ok()
        {
            let _appended = self.append_cluster_change(ClusterChange::Priority { id, priority });
        }
    }

    /// Returns the voter that this leader should hand over to.
    fn preferred_leader(&self) -> Option<MemberId> {
        let voters = self.raft.membership().voters.iter().copied();
        let is_eligible = |id: &MemberId| {
            self.raft.priority(*id) > self.raft.priority(self.raft.id())
                && self.has_caught_up(*id)
                && !self.group.preference.returned.contains_key(id)
                && !self.state.cluster.leaving_at_head().contains(id)
        };
        voters
            .filter(is_eligible)
            .max_by_key(|id| self.raft.priority(*id))
    }
}
