//! Links that never worked, and the loss of a directory behind them.
//!
//! A member recognises another by its data directory, but only after they have met. A deposed leader that has never met
//! a member can mistake an empty directory for the real one:
//!
//! ```text
//! 0 leads, and has never heard 4        {0,1} | {2,3,4}: 2 or 3 leads and commits with 4
//! 4 loses its directory and comes back  {0,1,4'} | {2,3}: 0 leads still, hears 4' for the first time, and has a
//!                                       majority, if 4' is believed; 1 and 4' do not hear each other
//! ```

use std::time::Duration;

use crate::cluster::{Cluster, Next, Phase};
use crate::conditions::FaultKind;
use crate::trace::What;

/// Attempts per run, while some members have not met.
const TRIES: u64 = 12;
/// Downtime before the start with an empty directory.
const EMPTIED_FOR: Duration = Duration::from_millis(2);

/// The deceived leader and the members around it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estranged {
    leader: usize,
    friend: usize,
    stranger: usize,
}

impl Cluster {
    /// Keeps some pairs of the first members apart for a while.
    pub(crate) fn keep_strangers_apart(&mut self) {
        let mut left: Vec<usize> = (0..self.options.members).collect();
        for _ in 0..self.conditions.unmet_pairs {
            let one = left.swap_remove(self.dice.place(left.len()));
            let other = left.swap_remove(self.dice.place(left.len()));
            self.network.keep_apart(one, other);
            self.line(one, What::Apart { from: other });
            let met = self
                .dice
                .time(Duration::from_secs(1), self.conditions.unmet_max);
            self.plan_in(met, Next::Meet(one, other));
            for _ in 0..self.dice.between(1, TRIES) {
                let after = self.dice.time(Duration::from_millis(500), met);
                self.plan_in(after, Next::Estrange);
            }
        }
    }

    /// Makes the link between two members work.
    pub(crate) fn meet(&mut self, one: usize, other: usize) {
        if self.network.stranger_to(one) != Some(other) {
            return;
        }
        self.statistics.meetings += 1;
        self.network.meet(one, other);
        self.line(one, What::Meets { other });
        for (member, peer) in [(one, other), (other, one)] {
            self.plan_in(Duration::from_millis(1), Next::Disconnected(member, peer));
        }
    }

    /// Makes all links work.
    pub(crate) fn meet_all(&mut self) {
        for member in 0..self.options.members {
            if let Some(other) = self.network.stranger_to(member) {
                self.meet(member, other);
            }
        }
    }

    /// Cuts off a leader and one other member. The member that the leader never met is on the other side.
    pub(crate) fn estrange(&mut self) {
        let Some(leader) = self.first_leader() else {
            return;
        };
        let Some(stranger) = self.network.stranger_to(leader) else {
            return;
        };
        if !self.may_lose(stranger) {
            return;
        }
        let others: Vec<usize> = (0..self.options.members)
            .filter(|&member| member != leader && member != stranger)
            .collect();
        let estranged = Estranged {
            leader,
            friend: others[self.dice.place(others.len())],
            stranger,
        };
        self.part_from(&[leader, estranged.friend]);
        let after = self.dice.around(self.conditions.election_timeout / 2);
        self.plan_in(after, Next::Emptied(estranged));
    }

    /// Restarts the unmet member with an empty directory, on the leader's side.
    pub(crate) fn empty(&mut self, estranged: Estranged) {
        let Estranged {
            leader,
            friend,
            stranger,
        } = estranged;
        let possible = self.phase == Phase::Faults && self.members[stranger].process.is_some();
        if possible && self.wipe(stranger) {
            *self
                .statistics
                .faults
                .entry(FaultKind::Estrange)
                .or_default() += 1;
            self.plan_in(EMPTIED_FOR, Next::Start(stranger));
            self.meet(leader, stranger);
            self.part_from(&[leader, friend, stranger]);
            // This member knows the original directory, and would tell.
            self.network.cut(friend, stranger);
            self.network.cut(stranger, friend);
        }
        self.plan_mending();
    }

    /// Cuts both directions between these members and the rest, and closes the connections.
    fn part_from(&mut self, together: &[usize]) {
        let groups: Vec<usize> = (0..self.members.len())
            .map(|member| usize::from(together.contains(&member)))
            .collect();
        self.part(&groups, true);
        let group = together.iter().fold(0, |group, member| group | 1 << member);
        self.line(together[0], What::Partition { group });
    }
}
