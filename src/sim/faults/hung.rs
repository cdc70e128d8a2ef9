//! Disks that complete nothing: for seconds, until the power goes, or while nothing else is wrong.
//!
//! The process of such a member runs and sends heartbeats, but nothing that it writes becomes durable. A leader must
//! give up leading then. When every other fault has ended and one disk hangs, the other members must serve. Where all
//! disks are slow, no member is better, and a leader must remain.

use std::time::Duration;

use kontiki_engine::raft::Role;

use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::member::{member_id, member_number};
use crate::trace::What;

/// Time from the start of the calm until a disk hangs in it.
pub(crate) const CALM_HANG_BEGINS: Duration = Duration::from_secs(4);
const CALM_HANG_ENDS: Duration = Duration::from_secs(20);
/// Time that a member has to catch up after its disk hung; then it must serve.
const CALM_HANG_GRACE: Duration = Duration::from_secs(5);
/// Shortest calm with time for a hang and for catching up.
const CALM_MIN: Duration = Duration::from_secs(28);

/// Period in which all disks are slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlowCalm {
    pub(crate) until: Moment,
    /// Number of checks for a leader, and how many found none.
    looks: u32,
    leaderless: u32,
    /// Time before which no member can have noticed the slow disks.
    noticed: Moment,
    /// Leader that has handed over before that time, until its successor leads.
    leaving: Option<usize>,
}

impl SlowCalm {
    /// Returns until when members are excused from serving.
    pub(crate) fn excused_until(&self) -> Moment {
        self.until.after(CALM_HANG_GRACE)
    }
}

impl Cluster {
    /// Makes a disk hang; one in three hangs until its power is off.
    pub(crate) fn hang(&mut self, number: usize) {
        let shortest = self
            .conditions
            .election_timeout
            .min(self.conditions.hang_max);
        let span = self.dice.time(shortest, self.conditions.hang_max);
        let mut until = self.now.after(span);
        if self.dice.below(3) == 0 {
            let tear = self.tear();
            let life = self.members[number].life;
            self.plan_in(span, Next::Crash(number, life, Some(tear)));
            until = until.after(Duration::from_secs(1));
        }
        self.hang_until(number, until);
        self.disturb(number);
    }

    pub(crate) fn hang_until(&mut self, number: usize, until: Moment) {
        let reads = self.dice.below(2) == 0;
        let faults = &mut self.members[number].faults;
        faults.hangs_until = until;
        faults.hangs_reads = reads;
        self.line(number, What::Hung(until.since(self.now)));
    }

    /// Counts a leader that gives up leading while its disk hangs.
    pub(crate) fn note_end_of_leading(&mut self, number: usize) {
        let member = &self.members[number];
        let writes = member
            .process
            .as_ref()
            .is_some_and(|process| process.job.is_some());
        if member.is_hung(self.now) && writes {
            self.statistics.hung_leaders_left += 1;
        }
    }

    /// Plans one last fault for the calm, in some seeds.
    pub(crate) fn plan_calm_hang(&mut self) {
        if self.conditions.hangs_in_calm && self.options.calm_for >= CALM_MIN {
            self.plan_in(CALM_HANG_BEGINS, Next::CalmHang);
        } else if self.conditions.slow_in_calm && self.options.calm_for >= CALM_MIN {
            self.plan_in(CALM_HANG_BEGINS, Next::CalmSlow);
        }
    }

    /// Makes all disks slow, if all members are whole and have a leader that could stay on fast disks.
    pub(crate) fn slow_disks_in_calm(&mut self) {
        let Phase::Calm { since } = self.phase else {
            return;
        };
        if !self.has_lasting_leader() {
            return;
        }
        let until = since.after(CALM_HANG_ENDS);
        self.slow_in_calm = Some(SlowCalm {
            until,
            looks: 0,
            leaderless: 0,
            noticed: self.now.after(self.conditions.election_timeout),
            leaving: None,
        });
        self.statistics.calm_slow += 1;
        self.line(0, What::Slow(until.since(self.now)));
        self.look_later();
        self.schedule.plan(until, Next::CalmSlowOver);
    }

    /// Returns whether the voters are settled, and nothing but the disks could cause an election. A leader that is being
    /// removed hands over. A follower campaigns if its timeout does not hold two of the leader's heartbeats.
    fn has_lasting_leader(&self) -> bool {
        let leader = self.first_leader().and_then(|number| self.shard(number));
        let (Some(leader), Some(voters)) = (leader, self.settled_voters()) else {
            return false;
        };
        let heartbeat = leader.raft().wanted_timeouts().heartbeat;
        let mut voters = voters.into_iter().filter_map(|number| self.shard(number));
        let leaving = leader.cluster().leaving_at_head();
        !leaving.contains(&leader.raft().id())
            && voters.all(|voter| voter.raft().silence_max() >= 2 * heartbeat)
    }

    /// Notes a hand-over to a higher priority. Once begun, its election needs up to four slow syncs.
    pub(crate) fn note_hand_over(&mut self, number: usize) {
        if let Some(slow) = &mut self.slow_in_calm
            && self.now < slow.noticed
        {
            slow.leaving = Some(number);
        }
    }

    fn look_later(&mut self) {
        self.plan_in(self.conditions.election_timeout / 2, Next::CalmSlowLook);
    }

    /// Checks whether any member leads while all disks are slow.
    pub(crate) fn look_for_leader(&mut self) {
        let leader = self.first_leader();
        let now = self.now;
        let Some(slow) = self.slow_in_calm.as_mut().filter(|slow| now < slow.until) else {
            return;
        };
        slow.leaving
            .take_if(|old| leader.is_some_and(|new| new != *old));
        slow.looks += 1;
        slow.leaderless += u32::from(leader.is_none() && slow.leaving.is_none());
        self.look_later();
    }

    /// # Errors
    /// No member led most of the time, though no disk was worse than another.
    pub(crate) fn slow_calm_over(&mut self) -> Verdict {
        let Some(SlowCalm {
            looks, leaderless, ..
        }) = self.slow_in_calm
        else {
            return Ok(());
        };
        if 2 * leaderless > looks {
            return Err(broken(
                Promise::Liveness,
                format_args!(
                    "nobody leads at {leaderless} of {looks} looks while all disks are slow"
                ),
            ));
        }
        Ok(())
    }

    /// Returns the duration of a sync while all disks are slow: longer than the shortest election timeout. A leader
    /// takes a disk that is slower still for a hung one.
    pub(crate) fn slow_calm_sync(&mut self) -> Option<Duration> {
        let now = self.now;
        let slow = self.slow_in_calm.filter(|slow| now < slow.until)?;
        let processes = self.members.iter().flat_map(|member| &member.process);
        let timeout = processes
            .map(|process| process.flags.election_timeout)
            .min()?;
        let takes = self.dice.time(2 * timeout, 4 * timeout);
        Some(takes.min(slow.until.since(now)))
    }

    /// Returns the voters, if they have a leader, no change is under way, and all are whole.
    pub(crate) fn settled_voters(&self) -> Option<Vec<usize>> {
        let leader = self.first_leader()?;
        let listed = self.group.newest();
        let voters: Vec<usize> = listed
            .iter()
            .filter(|member| !member.is_learner)
            .map(|member| member_number(member.id))
            .collect();
        let process = self.members[leader].process.as_ref();
        let in_force = process.map(|process| &process.shard.raft().membership().voters);
        let settled = in_force.is_some_and(|in_force| {
            in_force.len() == voters.len()
                && voters
                    .iter()
                    .all(|&voter| in_force.contains(&member_id(voter)))
        });
        let healthy = |&number: &usize| {
            let member = &self.members[number];
            member.process.is_some() && member.is_whole() && member.known.confirmed
        };
        (voters.len() >= 3 && settled && self.serving().iter().all(healthy)).then_some(voters)
    }

    /// Makes one disk hang, if all other members are whole and have a majority without it.
    pub(crate) fn hang_in_calm(&mut self) {
        let leader = self.first_leader();
        let (Some(leader), Some(voters)) = (leader, self.settled_voters()) else {
            return;
        };
        let any = voters[self.dice.place(voters.len())];
        let number = if self.dice.below(4) == 0 { any } else { leader };
        let Phase::Calm { since } = self.phase else {
            return;
        };
        self.statistics.calm_hangs += 1;
        self.hang_in_calm_at(number, since.after(CALM_HANG_ENDS + CALM_HANG_GRACE));
    }

    pub(crate) fn hang_in_calm_at(&mut self, number: usize, excused_until: Moment) {
        let until = self.now.after(
            excused_until
                .since(self.now)
                .saturating_sub(CALM_HANG_GRACE),
        );
        self.hung_in_calm = Some((number, excused_until));
        self.hang_until(number, until);
        // Right before the disk completes syncs again.
        self.schedule
            .plan(Moment(until.0 - 1), Next::CalmHangOver(number));
    }

    pub(crate) fn leads(&self, number: usize) -> bool {
        let process = self.members[number].process.as_ref();
        process.is_some_and(|process| process.shard.raft().role() == Role::Leader)
    }

    /// # Errors
    /// The member still leads, though its disk has completed nothing for seconds while clients asked all members. A
    /// second leader elsewhere is no excuse: without a majority it must step down.
    pub(crate) fn calm_hang_over(&mut self, number: usize) -> Verdict {
        if self.leads(number) {
            return Err(broken(
                Promise::Liveness,
                format_args!("member {number} leads though its disk completes nothing"),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: slow disks are not blamed for the elections of a follower whose timeout is the leader's heartbeat interval.
    #[test]
    fn impatient_follower_leaves_no_lasting_leader() {
        let mut cluster = Cluster::scripted(3);
        for member in &mut cluster.members {
            member.conditions.has_mixed_flags = false;
            member.conditions.adapts_timeouts = false;
            member.conditions.election_timeout = Duration::from_secs(2);
        }
        cluster.run_until(Cluster::has_lasting_leader);
        let leader = cluster.first_leader().expect("it lasts");
        let follower = (leader + 1) % 3;
        cluster.members[follower].conditions.election_timeout /= 10;
        cluster.crash(follower, None);
        cluster.run_until(|cluster| cluster.settled_voters().is_some());
        assert_eq!(cluster.first_leader(), Some(leader));
        assert!(!cluster.has_lasting_leader());
    }
}
