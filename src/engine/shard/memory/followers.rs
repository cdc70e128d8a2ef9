//! Memory budgets of the followers: growing writes need room at a majority, and a full leader hands over if that helps.
//!
//! A follower never rejects entries for memory, because the deletion that frees it comes behind them. It reports its
//! *capacity* instead: the plain size of the keyspace at which its budget is exhausted, because stored sizes differ.
//! The leader compares that with its own keyspace. A voter without a report counts as having room.
//!
//! A follower that lags cannot know how well the missing entries pack, so its report may be far too low. If commits wait for
//! that follower anyway, writes wait for its next report instead of failing.
//!
//! A report describes a member, so it outlasts a change of the leader. A new leader does not know yet which followers are
//! alive. If only their responses can decide whether a write has room, the write waits for them.
//!
//! Leadership moves only to a larger budget. Capacities cannot decide that, because leading takes memory itself.

use std::collections::BTreeMap;
use std::time::Duration;

use super::thresholds::Thresholds;
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId};
use crate::raft::{Role, majority_size, majority_value};
use crate::shard::Shard;
use crate::shard::event::{MemoryReport, Notice, PeerMessage};
use crate::shard::state::evaluate::cost_bytes;

/// Time after which a report is repeated, because it may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time for which a full member holds writes after its election, until it knows a successor.
const FIRST_REPORTS_WAIT: Duration = Duration::from_millis(250);
/// Time in which a follower that has caught up applies its entries, packs, measures its memory and reports.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// Shortest time between two attempts of a leader to hand over. Writes wait during each.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The reports, and state since the last change of the leader.
#[derive(Debug, Default)]
pub(crate) struct Budgets {
    since: Instant,
    /// Last report of this follower to its leader.
    sent: Option<(MemoryReport, Instant)>,
    reports: BTreeMap<MemberId, MemoryReport>,
    /// The last two indexes at which the size of the keyspace had changed notably, the older first, and the size at the newer.
    marks: ([Index; 2], u64),
    /// Followers that lag behind those indexes, or did so within the settling time, with the last time at which they did.
    lagging: BTreeMap<MemberId, Instant>,
    /// Capacity that enough reachable followers have to form a majority with this leader.
    majority_bytes: Option<u64>,
    /// Size of the keyspace from which on writes wait for the first responses of followers, or for one that lags.
    unsure_bytes: Option<u64>,
    /// Size of the keyspace from which on writes wait for a hand-over.
    hold_bytes: Option<u64>,
    /// Last attempt to hand over.
    asked: Option<(MemberId, Instant)>,
}

impl Budgets {
    pub(crate) fn majority_bytes(&self) -> u64 {
        self.majority_bytes.unwrap_or(u64::MAX)
    }

    pub(in crate::shard) fn may_lead(&self, id: MemberId) -> bool {
        self.reports.get(&id).is_none_or(|report| report.may_lead)
    }
}

impl MemoryReport {
    fn margin_bytes(self) -> u64 {
        Thresholds::of(self.budget_bytes).hand_over_bytes
    }

    fn is_larger_than(self, other: MemoryReport) -> bool {
        self.budget_bytes > other.budget_bytes.saturating_add(other.margin_bytes())
    }
}

impl Shard {
    /// Notes a change of the leader.
    pub(in crate::shard) fn reset_budgets(&mut self, now: Instant) {
        if self.settings.planted.has(Defect::ReportsErased) {
            self.memory.followers.reports.clear();
        }
        self.memory.followers = Budgets {
            since: now,
            marks: ([self.raft.commit(); 2], self.state.keyspace.size_bytes()),
            reports: std::mem::take(&mut self.memory.followers.reports),
            ..Budgets::default()
        };
        self.tick_budgets(now);
    }

    pub(in crate::shard) fn note_budget(
        &mut self,
        from: MemberId,
        report: MemoryReport,
        now: Instant,
    ) {
        if self.raft.membership().contains(from) {
            self.memory.followers.reports.insert(from, report);
            self.tick_budgets(now);
        }
    }

    /// Sends a report ahead of a vote, so that the candidate has it before its first write.
    pub(in crate::shard) fn report_to_candidate(&mut self, candidate: MemberId) {
        let report = PeerMessage::Memory(self.own_report());
        self.group.messages.push((candidate, report));
    }

    pub(in crate::shard) fn tick_budgets(&mut self, now: Instant) {
        let reports = &mut self.memory.followers.reports;
        reports.retain(|id, _| self.raft.membership().contains(*id));
        if self.raft.role() == Role::Leader {
            let voters = self.other_voters().map(|(id, _)| id);
            let unfit = voters.filter(|id| !self.is_fit_to_lead(*id)).collect();
            self.raft.set_unfit(unfit);
            self.find_lagging(now);
            self.update_majority_capacity(now);
            self.hand_over_if_full(now);
        } else if let Some(leader) = self.raft.leader() {
            self.report_budget(leader, now);
        }
    }

    /// Returns whether the next write waits, because it has room only if certain followers respond, or catch up.
    pub(in crate::shard) fn awaits_reports(&self) -> bool {
        let unsure_bytes = self.memory.followers.unsure_bytes;
        unsure_bytes.is_some_and(|bytes| {
            let (keyspace, next) = (&self.state.keyspace, self.requests.writes.first());
            let cost = next.map_or(0, |write| cost_bytes(&write.request, keyspace));
            cost > 0 && keyspace.size_bytes() + cost >= bytes
        })
    }

    /// Returns whether writes wait, because this leader is about to hand over to a member with room.
    pub(in crate::shard) fn awaits_larger_leader(&self) -> bool {
        let hold_bytes = self.memory.followers.hold_bytes;
        hold_bytes.is_some_and(|bytes| self.state.keyspace.size_bytes() >= bytes)
    }

    /// Returns whether a follower would soon hand over again for its budget.
    pub(in crate::shard) fn is_too_small_to_lead(&self, id: MemberId) -> bool {
        let reports = &self.memory.followers.reports;
        reports.get(&id).is_some_and(|&report| {
            let needed_bytes =
                self.state.keyspace.size_bytes() + Thresholds::of(report.budget_bytes).return_bytes;
            let mut all = reports.values().copied().chain([self.own_report()]);
            report.capacity_bytes < needed_bytes && all.any(|other| other.is_larger_than(report))
        })
    }

    fn own_report(&self) -> MemoryReport {
        MemoryReport {
            budget_bytes: self.settings.memory_budget_bytes,
            capacity_bytes: self.capacity_bytes(),
            may_lead: !self.is_unfit_to_lead(),
        }
    }

    fn report_budget(&mut self, leader: MemberId, now: Instant) {
        let report = self.own_report();
        let is_known = self.memory.followers.sent.is_some_and(|(sent, at)| {
            now.since(at) < REPEAT_INTERVAL
                && sent.may_lead == report.may_lead
                && sent.capacity_bytes.abs_diff(report.capacity_bytes)
                    <= self.thresholds().report_bytes
        });
        if !is_known {
            self.memory.followers.sent = Some((report, now));
            self.group
                .messages
                .push((leader, PeerMessage::Memory(report)));
        }
    }

    fn find_lagging(&mut self, now: Instant) {
        let (keyspace, budgets) = (&self.state.keyspace, &mut self.memory.followers);
        let budgets_bytes = budgets.reports.values().map(|report| report.budget_bytes);
        let step_bytes = Thresholds::of(budgets_bytes.min().unwrap_or(u64::MAX)).lag_bytes;
        let ([_, newer], size_bytes) = budgets.marks;
        if keyspace.size_bytes().abs_diff(size_bytes) >= step_bytes {
            budgets.marks = ([newer, keyspace.applied_index()], keyspace.size_bytes());
        }
        budgets
            .lagging
            .retain(|_, at| now.since(*at) < SETTLING_TIME);
        for id in &self.raft.membership().voters {
            let mark = budgets.marks.0[usize::from(budgets.lagging.contains_key(id))];
            let progress = self.raft.progress(*id).filter(|_| *id != self.raft.id());
            if progress.is_some_and(|progress| progress.has_responded && progress.matched < mark) {
                budgets.lagging.insert(*id, now);
            }
        }
    }

    fn update_majority_capacity(&mut self, now: Instant) {
        let capacities = self.other_voters().filter_map(|(_, report)| report);
        let least_bytes = capacities.map(|report| report.capacity_bytes).min();
        let sure_bytes = self.majority_capacity(least_bytes, now);
        let possible_bytes = self.majority_capacity(None, now);
        let budgets = &mut self.memory.followers;
        budgets.unsure_bytes = sure_bytes.filter(|_| {
            sure_bytes < possible_bytes && !self.settings.planted.has(Defect::ReportsErased)
        });
        // The loss of a majority is no lack of space, so the last value stays.
        budgets.majority_bytes = possible_bytes.or(budgets.majority_bytes);
    }

    /// Returns the capacity of a reachable majority. A voter whose first response may still come counts with `awaited_bytes`.
    /// `None` assumes room there, and also at a voter that lags, if there is no such majority without it.
    fn majority_capacity(&self, awaited_bytes: Option<u64>, now: Instant) -> Option<u64> {
        let Budgets {
            since,
            reports,
            lagging,
            ..
        } = &self.memory.followers;
        let capacity = |id: &MemberId| {
            if *id == self.raft.id() {
                return Some(u64::MAX);
            }
            let progress = self.raft.progress(*id)?;
            let heard = progress.last_heard_counted;
            // The timeout in force may be short, and a short pause of a follower must not fail writes.
            if now.since(heard.max(*since)) >= self.raft.timeout_ceiling() {
                None
            } else if progress.has_responded && heard >= *since {
                Some(
                    reports
                        .get(id)
                        .map_or(u64::MAX, |report| report.capacity_bytes),
                )
            } else {
                Some(awaited_bytes.unwrap_or(u64::MAX))
            }
        };
        let voters = &self.raft.membership().voters;
        let current = voters.iter().filter(|id| !lagging.contains_key(id));
        let needs_lagging = current.filter_map(capacity).count() < majority_size(voters.len());
        majority_value(voters.iter().map(|id| {
            let is_awaited = awaited_bytes.is_none() && needs_lagging && lagging.contains_key(id);
            capacity(id).map(|bytes| if is_awaited { u64::MAX } else { bytes })
        }))
    }

    /// Hands over shortly before the budget is exhausted, so that no write fails.
    fn hand_over_if_full(&mut self, now: Instant) {
        let own = self.own_report();
        let successor = self.larger_successor(own, now);
        let may_find_one = now.since(self.memory.followers.since) < FIRST_REPORTS_WAIT
            && self
                .other_voters()
                .any(|(_, report)| report.is_none_or(|report| report.is_larger_than(own)));
        self.memory.followers.hold_bytes = (successor.is_some() || may_find_one)
            .then(|| own.capacity_bytes.saturating_sub(own.margin_bytes()));
        // A write that is larger than the margin fails before the margin is reached.
        if (self.awaits_larger_leader() || self.memory.has_exhausted_own())
            && let Some(to) = successor
            && self.raft.transfer_leader(Some(to), now).is_ok()
        {
            self.memory.followers.asked = Some((to, now));
            self.notices.push(Notice::LargerLeader(to));
        }
    }

    /// Returns the voter to hand over to, if a majority without this leader has room for more data.
    fn larger_successor(&self, own: MemoryReport, now: Instant) -> Option<MemberId> {
        let asked = self.memory.followers.asked;
        if asked.is_some_and(|(_, at)| now.since(at) < RETRY_INTERVAL) {
            return None;
        }
        let reached_bytes = own.capacity_bytes.max(self.state.keyspace.size_bytes());
        let needed_bytes = reached_bytes.saturating_add(own.margin_bytes());
        let has_room = |report: MemoryReport| {
            report.is_larger_than(own) && report.capacity_bytes > needed_bytes
        };
        let larger = self.other_voters().filter(|&(id, report)| {
            self.raft.is_recently_active(id) && report.is_some_and(has_room)
        });
        if larger.clone().count() < majority_size(self.raft.membership().voters.len()) {
            return None;
        }
        let eligible = larger.filter(|&(id, _)| self.may_take_over(id));
        let best = eligible.max_by_key(|&(id, report)| {
            let is_untried = asked.is_none_or(|(last, _)| last != id);
            (
                is_untried,
                self.raft.priority(id),
                report.map(|report| report.budget_bytes),
            )
        });
        best.map(|(id, _)| id)
    }

    fn other_voters(&self) -> impl Iterator<Item = (MemberId, Option<MemoryReport>)> + Clone {
        let voters = self.raft.membership().voters.iter();
        voters
            .filter(|id| **id != self.raft.id())
            .map(|id| (*id, self.memory.followers.reports.get(id).copied()))
    }
}
