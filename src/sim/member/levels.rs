//! Feature levels on the disks: the write of a member's identity, and the check that no data is ahead of it.
//!
//! Each write is checked when it begins, because a crash may keep it from then on. A member of the previous release runs the
//! present engine with a lower level.

use kontiki_engine::base::{Feature, FeatureLevel};
use kontiki_engine::shard::Shard;
use kontiki_engine::shard::event::{CheckpointEffect, Event, LogEffect};
use kontiki_engine::shard::replay::Replayed;

use super::member_id;
use super::recovery::restore;
use crate::checker::{Promise, Verdict, Violation, broken};
use crate::cluster::{Cluster, Next};
use crate::trace::What;

impl Cluster {
    /// Begins to raise a member's identity. Returns whether the member still runs.
    pub(crate) fn store_level(
        &mut self,
        number: usize,
        level: FeatureLevel,
    ) -> Result<bool, Violation> {
        let (member, id) = (&self.members[number], member_id(number));
        if level <= self.setup_of(number).level {
            let life = member.life;
            let after = self.sync_time(number) + self.sync_time(number);
            self.plan_in(after, Next::LevelStored(number, life, level));
            return Ok(true);
        }
        // A leader may not have noticed a rollback yet, and it does not wait for a removed member.
        let knows_removal = |shard: &Shard| shard.cluster().is_removed_at_head(id);
        let is_removed = self.group.is_removed(id) || self.shard(number).is_some_and(knows_removal);
        if !member.was_downgraded && !is_removed {
            return Err(broken(
                Promise::KnownLevel,
                format_args!("member {number} gets level {level}, which it has never announced"),
            ));
        }
        // The previous release rejects that data, and gets no further until it is upgraded.
        self.upgrade(number);
        self.crash(number, None);
        Ok(false)
    }

    pub(crate) fn level_stored(
        &mut self,
        number: usize,
        life: u32,
        level: FeatureLevel,
    ) -> Verdict {
        if self.process(number, life).is_none() {
            return Ok(());
        }
        self.members[number].disk.level = level;
        self.line(number, What::Says("raises its identity"));
        self.hand_in(number, Event::LevelStored(level))
    }

    /// Checks a commit before it is written.
    pub(crate) fn check_commit(&self, number: usize, effect: &LogEffect) -> Verdict {
        let (LogEffect::Commit(_), Some(shard)) = (effect, self.shard(number)) else {
            return Ok(());
        };
        if shard.keyspace().tally().differences > 0 {
            self.check_stored(number, "a difference", Feature::Differences.level())?;
        }
        self.check_stored(number, "a log", shard.cluster().feature_level_at_head())
    }

    /// Checks a checkpoint before it gets its name.
    pub(crate) fn check_checkpoint(&self, number: usize, effect: &CheckpointEffect) -> Verdict {
        let member = &self.members[number];
        if let CheckpointEffect::Finish(_, source) = effect
            && member.disk.level < FeatureLevel::NEWEST
            && let Ok(restored) =
                restore(member.disk.unfinished_checkpoint(), member.log_identity())
            && let Ok(replayed) = Replayed::from_checkpoint(restored, *source)
        {
            return self.check_stored(number, "a checkpoint", replayed.feature_level());
        }
        Ok(())
    }

    fn check_stored(&self, number: usize, what: &str, level: FeatureLevel) -> Verdict {
        let allowed = self.members[number].disk.level;
        if level <= allowed {
            return Ok(());
        }
        Err(broken(
            Promise::KnownLevel,
            format_args!(
                "member {number} stores {what} of level {level} beside an identity of level {allowed}"
            ),
        ))
    }
}
