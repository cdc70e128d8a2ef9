//! `--leader-priority`: each member has the leader log its priority, and a leader hands over to a higher one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{Index, Instant, MemberId};
use crate::raft::Raft;
use crate::shard::Shard;
use crate::shard::event::{Notice, PeerMessage};
use crate::shard::state::cluster::ClusterChange;

/// Time for which a preferred member must keep up.
const STEADY: Duration = Duration::from_secs(3);
/// Shortest time between two returns of the leadership to a member, which may have a bad disk or link.
const RETURN_INTERVAL: Duration = Duration::from_mins(1);
/// Longest such time. It doubles with each return that does not last for [`RETURN_INTERVAL`].
const RETURN_INTERVAL_MAX: Duration = Duration::from_mins(64);

/// Last time that a member took over from a lower priority, or was asked to.
struct Return {
    at: Instant,
    /// Time after that in which the member is not asked again.
    pause: Duration,
}

#[derive(Default)]
pub(crate) struct Preference {
    /// Last known leader, and the time since which it leads.
    last_leader: Option<(MemberId, Instant)>,
    /// Members that have not led for long since their last return.
    returned: BTreeMap<MemberId, Return>,
    /// Member that should lead, the time since which it keeps up, and the end of the log at that time.
    successor: Option<(MemberId, Instant, Index)>,
    /// Set once this member has handed over in order to stop.
    pub(crate) is_leaving: bool,
}

impl Preference {
    /// Notes a new leader. Followers do so too, because any of them may lead next.
    pub(crate) fn note_leader(&mut self, raft: &Raft, leader: MemberId, now: Instant) {
        let last = self.last_leader.map(|(id, _)| id);
        if last == Some(leader) {
            return;
        }
        self.last_leader = Some((leader, now));
        if last.is_some_and(|last| raft.priority(last) < raft.priority(leader)) {
            self.note_return(leader, now);
        }
    }

    /// Notes a request to take over, or its result. Both together count as one return.
    fn note_return(&mut self, member: MemberId, now: Instant) {
        let pause = match self.returned.get(&member) {
            Some(last) if self.is_paused(member, now) => last.pause,
            Some(last) => RETURN_INTERVAL_MAX.min(2 * last.pause),
            None => RETURN_INTERVAL,
        };
        self.returned.insert(member, Return { at: now, pause });
    }

    fn is_paused(&self, member: MemberId, now: Instant) -> bool {
        let last = self.returned.get(&member);
        last.is_some_and(|last| now.since(last.at) < last.pause)
    }

    /// Forgets the returns of a leader that has lasted, and of removed members.
    fn forget_returns(&mut self, raft: &Raft, now: Instant) {
        let lasting = self.last_leader.filter(|&(id, since)| {
            raft.leader() == Some(id) && now.since(since) >= RETURN_INTERVAL
        });
        self.returned.retain(|&id, _| {
            raft.membership().contains(id) && lasting.is_none_or(|(leader, _)| leader != id)
        });
    }
}

impl Shard {
    pub(in crate::shard) fn tick_priority(&mut self, now: Instant) {
        let (own, priority) = (self.raft.id(), self.own_priority());
        if self.raft.priority(own) != priority {
            match self.raft.leader() {
                Some(leader) if leader != own => self
                    .group
                    .messages
                    .push((leader, PeerMessage::Priority(priority))),
                _ => self.log_priority(own, priority),
            }
        }
        self.group.preference.forget_returns(&self.raft, now);
        let wanted = self.preferred_leader(now);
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
            preference.note_return(to, now);
            self.notices.push(Notice::PreferredLeader(to));
        }
    }

    /// Returns whether leadership must not come to this member: its disk is full, its files are deleted, it stops, or it
    /// cannot follow the root shard.
    pub(in crate::shard) fn is_unfit_to_lead(&self) -> bool {
        self.storage.is_full()
            || self.has_deleted_files()
            || self.stopping
            || self.group.preference.is_leaving
            || !self.reaches_root()
    }

    /// Returns whether a follower is fit to lead, by its last report. A follower without a report counts as fit.
    pub(in crate::shard) fn is_fit_to_lead(&self, id: MemberId) -> bool {
        self.memory.followers.may_lead(id) && !self.state.cluster.leaving_at_head().contains(&id)
    }

    /// Returns whether a leader that could also stay may hand over to this follower.
    pub(in crate::shard) fn may_take_over(&self, id: MemberId) -> bool {
        self.is_fit_to_lead(id) && self.has_caught_up(id)
    }

    /// Returns the priority that this member reports.
    fn own_priority(&self) -> u32 {
        if self.is_unfit_to_lead() && !self.state.cluster.priorities_at_head().is_empty() {
            return 0;
        }
        self.settings.leader_priority
    }

    /// Logs the priority of a member if this member leads. The member repeats it until it finds it in the log.
    pub(in crate::shard) fn log_priority(&mut self, id: MemberId, priority: u32) {
        if self.raft.priority(id) != priority
            && self.is_member_at_head(id)
            && self.storage.check_room(0).is_ok()
        {
            let _appended = self.append_cluster_change(ClusterChange::Priority { id, priority });
        }
    }

    /// Returns the voter that this leader should hand over to.
    fn preferred_leader(&self, now: Instant) -> Option<MemberId> {
        let voters = self.raft.membership().voters.iter().copied();
        let is_eligible = |id: &MemberId| {
            self.raft.priority(*id) > self.raft.priority(self.raft.id())
                && self.may_take_over(*id)
                && !self.is_too_small_to_lead(*id)
                && !self.group.preference.is_paused(*id, now)
        };
        voters
            .filter(is_eligible)
            .max_by_key(|id| self.raft.priority(*id))
    }
}
