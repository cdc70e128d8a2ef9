//! Members that begin with an older feature level or with little memory, and their upgrade amid the faults.
//!
//! An older member runs the present engine and announces a lower level. The operator replaces one setup after the other,
//! by a graceful stop. From the calm on, all members have the newest level and no limit.

use std::time::Duration;

use kontiki_engine::base::{Feature, FeatureLevel};
use kontiki_engine::raft::Body;
use kontiki_engine::shard::event::{PeerMessage, Refusal};

use super::checker::{Promise, Verdict, broken};
use super::clock::Moment;
use super::cluster::{Cluster, Next, Phase};
use super::conditions::Conditions;
use super::dice::Dice;
use super::member::{member_id, member_number};
use super::quotas::Limit;
use super::runbooks::Runbook;
use super::trace::What;

/// Feature levels of releases.
const RELEASED_LEVELS: [u8; 5] = [0, 6, 7, 10, 11];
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
    pub(super) fn draw(conditions: &Conditions, dice: &mut Dice) -> Setup {
        let (is_old, is_limited) = match conditions.runbook {
            None => (dice.below(5) < 2, dice.below(4) == 0),
            Some(runbook) => (
                runbook == Runbook::RollingUpgrade,
                runbook == Runbook::OutOfSpace,
            ),
        };
        let level = match dice.below(5) {
            _ if !is_old => FeatureLevel::NEWEST.0,
            0 | 1 => FeatureLevel::NEWEST.0 - 1,
            _ => RELEASED_LEVELS[dice.place(RELEASED_LEVELS.len())].min(FeatureLevel::NEWEST.0 - 1),
        };
        Setup {
            level: FeatureLevel(level),
            limit: is_limited.then(|| Limit::draw(conditions, dice)),
        }
    }
}

impl Cluster {
    /// Plans the first upgrade after a third of the faults.
    pub(super) fn begin_maintenance(&mut self) {
        let due = self.now.after(self.options.faults_for / 3);
        self.plan_in(MAINTENANCE_INTERVAL, Next::Maintain(due));
    }

    /// Attends to alarms, and upgrades the next member if that is `due`.
    pub(super) fn maintain(&mut self, mut due: Moment) -> Verdict {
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
        // A leader takes a first member that it has never met for as new as itself.
        let listed = self.group.newest();
        let lacks_founder = listed.iter().any(|member| {
            member.name.is_empty() && member_number(member.id) < self.options.members
        });
        if old.is_empty() || listed.is_empty() || lacks_founder {
            return false;
        }
        let next = old[self.dice.place(old.len())];
        self.upgrade(next);
        self.terminate(next);
        // Nor does it wait for a member whose addition is still to come.
        old.retain(|&number| !self.group.contains(member_id(number)));
        for number in old {
            self.finish_maintenance(number);
        }
        true
    }

    /// Installs the new setup for the next start of a member, and for all members that are added later.
    pub(super) fn upgrade(&mut self, number: usize) {
        self.conditions.setup = Setup::UPGRADED;
        let before = std::mem::replace(&mut self.members[number].setup, Setup::UPGRADED);
        if before != Setup::UPGRADED {
            self.statistics.upgrades += u64::from(before.level < FeatureLevel::NEWEST);
            self.line(number, What::Says("is upgraded"));
        }
    }

    /// Upgrades a member at once. Kills a process that stops or has the old setup.
    pub(super) fn finish_maintenance(&mut self, number: usize) {
        self.upgrade(number);
        if self.setup_of(number) != Setup::UPGRADED || self.stop_of(number).is_some() {
            self.crash(number, None);
        }
    }

    /// Returns the setup of a member's process, or else that of its next start.
    pub(super) fn setup_of(&self, number: usize) -> Setup {
        let member = &self.members[number];
        member
            .process
            .as_ref()
            .map_or(member.setup, |process| process.setup)
    }

    /// Checks that all members in a member's log know the feature level of that log.
    pub(super) fn check_level(&self, number: usize) -> Verdict {
        let Some(shard) = self.shard(number) else {
            return Ok(());
        };
        let level = shard.cluster().feature_level_at_head();
        let mut listed = shard
            .cluster()
            .members_at_head()
            .map(|member| member_number(member.id));
        match listed.find(|&other| self.setup_of(other).level < level) {
            Some(old) => Err(broken(
                Promise::KnownLevel,
                format_args!("member {number} has level {level}, which member {old} does not know"),
            )),
            None => Ok(()),
        }
    }

    /// Checks that the build of a member can decode a message. A removed member no longer holds the level back.
    pub(super) fn check_message(&self, from: usize, to: usize, message: &PeerMessage) -> Verdict {
        let feature = match message {
            PeerMessage::Raft { message, .. } if matches!(message.body, Body::DurableNotice(_)) => {
                Feature::DurableNotices
            }
            PeerMessage::Forward { term: Some(_), .. } => Feature::WriteOrigin,
            PeerMessage::ForwardsOverdue(_) => Feature::OverdueForwards,
            PeerMessage::Forwarded {
                result: Err(Refusal::RespondLocally),
                ..
            } => Feature::LocalResponses,
            PeerMessage::Memory(_) => Feature::MemoryReports,
            PeerMessage::Late => Feature::LateFollowers,
            PeerMessage::Priority(_) => Feature::Priorities,
            _ => return Ok(()),
        };
        if self.setup_of(to).level < feature.level()
            && let Some(shard) = self.shard(from)
            && !shard.cluster().is_removed_at_head(member_id(to))
        {
            return Err(broken(
                Promise::KnownLevel,
                format_args!("member {from} uses {feature:?}, which member {to} does not know"),
            ));
        }
        Ok(())
    }

    /// Checks that the cluster ends at the newest level.
    pub(super) fn is_upgraded(&self) -> Verdict {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the level follows the oldest member. The checks notice a level that is too low at the end, and a level or a
    /// message that a member does not know.
    #[test]
    fn level_follows_the_oldest_member() {
        let promise = |verdict: Verdict| verdict.map_err(|violation| violation.promise);
        let mut cluster = Cluster::scripted(3);
        cluster.members[2].setup.level = FeatureLevel(6);
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(promise(cluster.is_upgraded()), Err(Promise::Liveness));
        let late = cluster.check_message(0, 2, &PeerMessage::Late);
        assert_eq!(promise(late), Err(Promise::KnownLevel));
        cluster.upgrade(2);
        assert!(cluster.terminate(2));
        cluster.run_until(|cluster| cluster.is_upgraded().is_ok());
        assert_eq!(cluster.statistics.stops, 1);
        cluster.crash(2, None);
        cluster.members[2].setup.level = FeatureLevel(6);
        assert_eq!(promise(cluster.check_level(0)), Err(Promise::KnownLevel));
    }
}
