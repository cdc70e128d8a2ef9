//! Faults of a disk that a member survives: damage that its scrub finds, and checkpoints that fail or lack room.

use std::time::Duration;

use kontiki_engine::base::limits::CHECKPOINT_RETRY_SECONDS;
use kontiki_engine::shard::event::Event;
use kontiki_engine::wal::check_sealed;

use super::vouched_before;
use crate::checker::{Promise, Verdict, broken};
use crate::cluster::{Cluster, Next};
use crate::conditions::FaultKind;
use crate::disk::Damage;
use crate::member::writes::CheckpointWrite;
use crate::trace::What;

/// Mean time from damage to the scrub. There is only that pass, because a server makes one a day.
const SCRUB_DELAY: Duration = Duration::from_millis(300);

impl Cluster {
    /// Damages a sealed segment or the checkpoint of a member that keeps running. Returns whether anything was done.
    pub(crate) fn rot(&mut self, number: usize) -> bool {
        // Once a lone member has company, neither its operator nor a majority could repair it.
        let mut root_faults = self.options.conditions().faults.into_iter();
        let may_grow =
            self.members.len() == 1 && root_faults.any(|(_, kind)| kind == FaultKind::Membership);
        let Some(shard) = self
            .shard(number)
            .filter(|_| !may_grow && self.may_spoil(number))
        else {
            return false;
        };
        let sealed = shard.log().sealed_segments().last().copied();
        let damage = Damage::ALL[self.dice.place(Damage::ALL.len())];
        let member = &mut self.members[number];
        let (life, vouched) = (member.life, vouched_before(member, self.now));
        let (disk, dice) = (&mut member.disk, &mut self.dice);
        let what = match sealed.filter(|_| dice.below(3) > 0) {
            Some(last) => {
                let before = vouched.min(disk.last_sync_of(last.summary.sequence));
                disk.spoil(damage, before, dice)
                    .then_some(What::Spoiled(damage))
            }
            None => disk
                .spoil_checkpoint(damage, dice)
                .then_some(What::CheckpointSpoiled(damage)),
        };
        let after = self.dice.around(SCRUB_DELAY);
        self.plan_in(after, Next::Scrub(number, life));
        let Some(what) = what else {
            return false;
        };
        self.line(number, what);
        true
    }

    /// Checks the sealed segments with the product's code, and reports damage to the shard.
    pub(crate) fn scrub(&mut self, number: usize, life: u32) -> Verdict {
        let Some(process) = self.process(number, life) else {
            return Ok(());
        };
        let sealed = process.shard.log().sealed_segments();
        let (disk, identity) = (
            &self.members[number].disk,
            self.members[number].log_identity(),
        );
        let finding = sealed.iter().find_map(|segment| {
            let mut file = disk.source(segment.summary.sequence);
            check_sealed(disk.geometry(), identity, segment, &mut file).err()
        });
        let newest = disk.checkpoints().next().map(|(name, _)| name);
        let spoiled = newest.filter(|&name| disk.is_spoiled(name));
        if let Some(finding) = finding {
            if !disk.was_damaged() {
                return Err(broken(
                    Promise::DamageNoticed,
                    format_args!(
                        "the scrub of member {number} finds damage where there is none: {finding}"
                    ),
                ));
            }
            self.statistics.scrub_findings += 1;
            self.line(number, What::Says("scrub finds a damaged segment"));
            // A truncated segment is as unusable, but raises no alarm.
            let event = match self.dice.below(3) {
                0 => Event::SegmentLost,
                _ => Event::LogDamaged,
            };
            self.hand_in(number, event)?;
        }
        if let Some((index, _)) = spoiled {
            self.statistics.scrub_findings += 1;
            self.line(number, What::Says("scrub finds a damaged checkpoint"));
            self.hand_in(number, Event::CheckpointDamaged(index))?;
        }
        Ok(())
    }

    /// Returns whether this write of a checkpoint fails. The pause after a failure must end before the calm.
    pub(crate) fn is_failing(&mut self, number: usize, write: &CheckpointWrite) -> bool {
        let retry = self
            .now
            .after(Duration::from_secs(CHECKPOINT_RETRY_SECONDS));
        self.members[number].faults.checkpoint_fails
            && retry < self.faults_until
            && match write {
                CheckpointWrite::Block => self.dice.below(3) == 0,
                CheckpointWrite::File(_) => true,
                CheckpointWrite::Names | CheckpointWrite::Dropped => false,
            }
    }

    /// Gives up a checkpoint. If only the sync of the directory has failed, its file has its name all the same.
    pub(crate) fn fail_checkpoint(&mut self, number: usize, write: &CheckpointWrite) -> Verdict {
        let member = &mut self.members[number];
        member.faults.checkpoint_fails = false;
        match write {
            CheckpointWrite::File(_) => member.disk.abandon_checkpoint(&mut self.dice),
            _ => member.disk.begin_checkpoint(),
        }
        let process = member.process.as_mut().expect("a living member writes");
        for later in &mut process.checkpoint_writes {
            if !matches!(later, CheckpointWrite::Names) {
                *later = CheckpointWrite::Dropped;
            }
        }
        self.line(number, What::Says("checkpoint fails"));
        self.hand_in(number, Event::CheckpointFailed)
    }

    /// Reports a change of the room for the next checkpoint. On half of the full disks, the reserve is large enough.
    pub(crate) fn report_checkpoint_room(&mut self, number: usize) -> Verdict {
        let member = &mut self.members[number];
        let full_until = member.faults.full_until;
        let has_room = full_until <= self.now || full_until.0.is_multiple_of(2);
        if let Some(process) = &mut member.process
            && process.has_checkpoint_room != has_room
            && process.shard.next_checkpoint_bytes().is_some()
        {
            process.has_checkpoint_room = has_room;
            return self.hand_in(number, Event::CheckpointRoom(has_room));
        }
        Ok(())
    }
}
