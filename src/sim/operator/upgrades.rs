//! Members that begin with the previous release or with little memory, and their upgrade amid the faults.
//!
//! The operator replaces one setup after the other, by a graceful stop, and sometimes rolls one back. After the phase of
//! faults, all members have the newest build and no limit.

use std::time::Duration;

use kontiki_engine::base::FeatureLevel;

use super::quotas::Limit;
use super::runbooks::Runbook;
use crate::checker::{Promise, Verdict, broken};
use crate::clock::Moment;
use crate::cluster::{Cluster, Next, Phase};
use crate::conditions::Conditions;
use crate::dice::Dice;
use crate::member::member_id;
use crate::trace::What;

/// Time between two looks of the operator at setups and alarms.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);

/// Build and memory limit with which a member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    pub level: FeatureLevel,
    pub limit: Option<Limit>,
}

impl Setup {
    pub const UPGRADED: Setup = Setup {
        level: FeatureLevel::NEWEST,
        limit: None,
    };

    /// Draws the setup with which a run begins.
    pub(crate) fn draw(conditions: &Conditions, dice: &mut Dice) -> Setup {
        let is_limited = match conditions.runbook {
            None => dice.below(4) == 0,
            Some(runbook) => runbook == Runbook::OutOfSpace,
        };
        let limit = is_limited.then(|| Limit::draw(conditions, dice));
        let is_old = match conditions.runbook {
            None => dice.below(4) == 0,
            Some(runbook) => runbook == Runbook::GracefulRestart && dice.below(2) == 0,
        };
        Setup {
            level: if is_old {
                FeatureLevel(dice.between(
                    FeatureLevel::OLDEST_BUILD.0.into(),
                    u64::from(FeatureLevel::NEWEST.0) - 1,
                ) as u8)
            } else {
                FeatureLevel::NEWEST
            },
            limit,
        }
    }
}

impl Cluster {
    /// Plans the first upgrade after a third of the faults.
    pub(crate) fn begin_maintenance(&mut self) {
        let due = self.now.after(self.options.faults_for / 3);
        self.plan_in(MAINTENANCE_INTERVAL, Next::Maintain(due));
    }

    /// Attends to alarms, and upgrades the next member if that is `due`.
    pub(crate) fn maintain(&mut self, mut due: Moment) -> Verdict {
        if !matches!(self.phase, Phase::Faults | Phase::Calm { .. }) {
            return Ok(());
        }
        if self.now >= due && self.phase == Phase::Faults && self.upgrade_next() {
            due = self
                .now
                .after(self.options.faults_for / 2 / self.present().len() as u32);
        }
        self.plan_in(MAINTENANCE_INTERVAL, Next::Maintain(due));
        self.check_limit()?;
        self.attend_to_alarms()
    }

    fn upgrade_next(&mut self) -> bool {
        let mut old = self.present();
        old.retain(|&number| self.members[number].setup != Setup::UPGRADED);
        if old.is_empty() || self.group.newest().is_empty() {
            return false;
        }
        if self.roll_back_one() {
            return true;
        }
        let next = old[self.dice.place(old.len())];
        self.upgrade(next);
        self.terminate(next);
        // A member whose addition is still to come needs no graceful stop.
        old.retain(|&number| !self.group.contains(member_id(number)));
        for number in old {
            self.finish_maintenance(number);
        }
        true
    }

    /// Sometimes takes a member back to the previous release, while another member still has it.
    fn roll_back_one(&mut self) -> bool {
        let (new, old): (Vec<_>, Vec<_>) = (self.serving().into_iter())
            .partition(|&number| self.members[number].setup.level == FeatureLevel::NEWEST);
        if new.is_empty() || old.is_empty() || self.dice.below(3) != 0 {
            return false;
        }
        let number = new[self.dice.place(new.len())];
        let level = self.members[old[0]].setup.level;
        let member = &mut self.members[number];
        (member.setup.level, member.was_downgraded) = (level, true);
        self.statistics.rollbacks += 1;
        self.line(number, What::Says("is rolled back"));
        self.terminate(number);
        true
    }

    /// Installs the new setup for the next start of a member, and for all members that are added later.
    pub(crate) fn upgrade(&mut self, number: usize) {
        self.conditions.setup = Setup::UPGRADED;
        let before = std::mem::replace(&mut self.members[number].setup, Setup::UPGRADED);
        if before != Setup::UPGRADED {
            self.statistics.upgrades += u64::from(before.level < FeatureLevel::NEWEST);
            self.line(number, What::Says("is upgraded"));
        }
    }

    /// Upgrades a member at once. Kills a process that stops or has the old setup.
    pub(crate) fn finish_maintenance(&mut self, number: usize) {
        self.upgrade(number);
        if self.setup_of(number) != Setup::UPGRADED || self.stop_of(number).is_some() {
            self.crash(number, None);
        }
    }

    /// Returns the setup of a member's process, or else that of its next start.
    pub(crate) fn setup_of(&self, number: usize) -> Setup {
        let member = &self.members[number];
        member
            .process
            .as_ref()
            .map_or(member.setup, |process| process.setup)
    }

    /// Checks that the cluster ends at the newest level.
    pub(crate) fn is_upgraded(&self) -> Verdict {
        for number in self.serving() {
            let level = self
                .shard(number)
                .map(|shard| shard.cluster().feature_level());
            if level != Some(FeatureLevel::NEWEST) {
                return Err(broken(
                    Promise::Liveness,
                    format_args!("member {number} ends at {level:?}"),
                ));
            }
        }
        Ok(())
    }
}
