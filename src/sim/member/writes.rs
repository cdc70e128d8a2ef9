//! Writes of a member to its disk: the log, its segments, its checkpoints.

use std::time::Duration;

use kontiki_engine::base::planted::Defect;
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::shard::event::{CheckpointEffect, Event, LogEffect};
use kontiki_engine::wal::{Commit, PreparedSegment, SegmentSequence};

use super::{Job, Member, Trap};
use crate::checker::Verdict;
use crate::cluster::{Cluster, Next};
use crate::disk::Tear;
use crate::trace::What;

/// Interval between attempts to make a segment on a full disk.
const ROOM_RETRY: Duration = Duration::from_millis(500);
/// Most free space that a disk reports.
const LOG_ROOM_BYTES_MAX: u64 = 20_000_000;
/// Time to make a segment.
const PREPARE_TIME: Duration = Duration::from_millis(5);
/// Time to write a block of a checkpoint.
const BLOCK_TIME: Duration = Duration::from_millis(1);

/// Write of the checkpoint thread.
pub(crate) enum CheckpointWrite {
    Block,
    /// Sync of a finished checkpoint and its name.
    File(CheckpointId),
    /// Sync of the directory.
    Names,
    /// Write of a checkpoint that has failed before.
    Dropped,
}

impl Cluster {
    pub(crate) fn log_effect(&mut self, number: usize, effect: LogEffect) {
        let job = match effect {
            LogEffect::Commit(commit) => {
                self.line(
                    number,
                    What::Commit {
                        segment: commit.segment.0,
                        offset: commit.offset,
                        length: commit.size_bytes() as u64,
                    },
                );
                Job::Commit(commit)
            }
            LogEffect::OpenSegment(opening) => {
                let segment = opening.sequence.0;
                self.line(number, What::Open { segment });
                Job::Opening(opening)
            }
            LogEffect::Recycle(segment) => {
                self.line(number, What::Recycle { segment: segment.0 });
                return self.members[number].disk.recycle(segment);
            }
            LogEffect::PrepareSegment(segment) => {
                self.line(number, What::Prepare { segment: segment.0 });
                let life = self.members[number].life;
                let after = self.dice.around(PREPARE_TIME);
                return self.plan_in(after, Next::Prepared(number, life, segment));
            }
        };
        let after = self.sync_time(number);
        let member = &mut self.members[number];
        let life = member.life;
        let process = member.process.as_mut().expect("a living member writes");
        assert!(process.job.is_none(), "one write is under way at a time");
        process.job = Some(job);
        self.plan_in(after, Next::Written(number, life));
        if let Some(trap) = member_trap(&self.members[number]) {
            let within = self.dice.around(after / 2);
            self.plan_in(within, Next::Crash(number, life, trap.power));
        }
    }

    pub(crate) fn checkpoint_effect(&mut self, number: usize, effect: CheckpointEffect) {
        let life = self.members[number].life;
        let disk = &mut self.members[number].disk;
        match effect {
            CheckpointEffect::Begin(_) => {
                disk.begin_checkpoint();
                self.begin_snapshots(number);
            }
            CheckpointEffect::Block(block) => {
                disk.write_checkpoint(block.offset(), &block.bytes);
                let after = self.dice.around(BLOCK_TIME);
                self.plan_checkpoint_write(number, after, CheckpointWrite::Block);
            }
            CheckpointEffect::Finish(id, source) => {
                disk.name_checkpoint(id.index, source);
                let after = self.sync_time(number);
                self.plan_checkpoint_write(number, after, CheckpointWrite::File(id));
            }
            CheckpointEffect::Settle(id) => {
                disk.settle_checkpoint(id.index);
                let after = self.sync_time(number);
                self.plan_checkpoint_write(number, after, CheckpointWrite::Names);
            }
            CheckpointEffect::RemoveBefore(index) => disk.remove_checkpoints_before(index),
            CheckpointEffect::Read(read) => {
                let after = self.dice.around(BLOCK_TIME);
                let read = Next::CheckpointRead(number, life, Box::new(read));
                self.plan_checkpoint(number, after, read);
            }
            CheckpointEffect::Free(_) => {}
        }
    }

    fn plan_checkpoint_write(&mut self, number: usize, after: Duration, write: CheckpointWrite) {
        let member = &mut self.members[number];
        let process = member.process.as_mut().expect("a living member writes");
        process.checkpoint_writes.push_back(write);
        let written = Next::CheckpointWritten(number, member.life);
        self.plan_checkpoint(number, after, written);
    }

    /// Handles the end of the oldest write of the checkpoint thread.
    pub(crate) fn checkpoint_written(&mut self, number: usize, life: u32) -> Verdict {
        let Some(process) = self.process(number, life) else {
            return Ok(());
        };
        let write = process.checkpoint_writes.pop_front();
        let write = write.expect("each event has its write");
        if self.is_failing(number, &write) {
            return self.fail_checkpoint(number, &write);
        }
        match write {
            CheckpointWrite::Dropped => Ok(()),
            CheckpointWrite::Block => self.hand_in(number, Event::CheckpointBlock),
            CheckpointWrite::File(id) => {
                self.members[number].disk.finish_checkpoint(id.index);
                self.statistics.checkpoints += 1;
                self.line(number, What::Checkpoint { index: id.index.0 });
                self.hand_in(number, Event::CheckpointDurable(id))
            }
            CheckpointWrite::Names => {
                self.members[number].disk.sync_names();
                Ok(())
            }
        }
    }

    /// Plans work of the one thread for checkpoints, which does one thing after the other.
    fn plan_checkpoint(&mut self, number: usize, after: Duration, next: Next) {
        let process = self.members[number].process.as_mut();
        let process = process.expect("a living member writes");
        let at = process.checkpoints_until.max(self.now).after(after);
        process.checkpoints_until = at;
        self.schedule.plan(at, next);
    }

    pub(crate) fn sync_time(&mut self, number: usize) -> Duration {
        if let Some(slow) = self.slow_calm_sync() {
            return slow;
        }
        let slow = self.members[number].faults.slow_until > self.now;
        let mean = if slow {
            self.conditions.slow_sync_time
        } else {
            self.conditions.sync_time
        };
        self.dice.around(mean)
    }

    /// Handles the end of a sync.
    pub(crate) fn written(&mut self, number: usize, life: u32) -> Verdict {
        if self.process(number, life).is_none() {
            return Ok(());
        }
        if std::mem::take(&mut self.members[number].faults.sync_fails) {
            self.line(number, What::SyncFailed);
            if !self.options.planted.has(Defect::FailedSyncRetried) {
                // The process ends. Any of its pages may have reached the disk.
                self.crash(number, Some(Tear::Pages));
                return Ok(());
            }
            // The kernel has dropped the pages and reports the next sync as a success.
            if let Some(process) = self.process(number, life) {
                let job = process.job.take();
                return job.map_or(Ok(()), |job| self.durable(number, job));
            }
        }
        let member = &mut self.members[number];
        let now = member.clock.read(self.now);
        let process = member.process.as_mut().expect("just seen");
        process.last_write = now;
        let Some(job) = process.job.take() else {
            return Ok(());
        };
        for (segment, offset, bytes) in job.writes() {
            member.disk.write_synced(segment, offset, &bytes, now);
        }
        if let Job::Commit(Commit {
            note: Some(note), ..
        }) = job
        {
            member.disk.store_note(note);
        }
        self.durable(number, job)
    }

    fn durable(&mut self, number: usize, job: Job) -> Verdict {
        match job {
            Job::Commit(commit) => {
                self.line(number, What::CommitDurable);
                self.hand_in(number, Event::CommitDurable(commit))
            }
            Job::Opening(opening) => {
                self.line(number, What::Opened);
                self.hand_in(number, Event::SegmentOpened(opening))
            }
        }
    }

    pub(crate) fn prepared(
        &mut self,
        number: usize,
        life: u32,
        segment: SegmentSequence,
    ) -> Verdict {
        if self.process(number, life).is_none() {
            return Ok(());
        }
        let member = &mut self.members[number];
        let process = member.process.as_mut().expect("just seen");
        if member.faults.full_until > self.now {
            let told = process.waiting_for_room.replace(segment).is_some();
            self.plan_in(ROOM_RETRY, Next::Prepared(number, life, segment));
            if told {
                return Ok(());
            }
            self.line(number, What::NoRoom);
            return self.hand_in(number, Event::SegmentRefused);
        }
        process.waiting_for_room = None;
        member.disk.prepare(segment);
        let salt = self.dice.number().max(1);
        // Other users of the disk make its room vary.
        process.shard.set_log_room(salt % LOG_ROOM_BYTES_MAX);
        self.line(number, What::Prepared { segment: segment.0 });
        let prepared = PreparedSegment {
            sequence: segment,
            salt,
        };
        self.hand_in(number, Event::SegmentPrepared(prepared))
    }
}

/// Returns the trap that springs during the write that just began.
fn member_trap(member: &Member) -> Option<Trap> {
    member
        .trap
        .filter(|trap| trap.writing && trap.effects_left == 0)
}

#[cfg(test)]
mod tests {
    use super::CheckpointWrite::{Block, File};
    use super::*;
    use crate::member::Process;

    fn process(cluster: &Cluster) -> &Process {
        cluster.members[0].process.as_ref().expect("it runs")
    }

    fn writes(cluster: &Cluster) -> Vec<&CheckpointWrite> {
        process(cluster).checkpoint_writes.iter().collect()
    }

    /// Goal: the last block of a checkpoint is written before its sync ends, although a pause during a hang of the disk
    /// postpones the block twice and the sync once.
    #[test]
    fn checkpoint_writes_end_in_order() {
        let mut cluster = Cluster::scripted(1);
        cluster.run_for(Duration::from_secs(1));
        cluster.plan_in(Duration::ZERO, Next::Burst);
        cluster.run_until(|cluster| matches!(writes(cluster)[..], [Block, File(_)]));
        let sync_ends = process(&cluster).checkpoints_until;
        cluster.members[0].faults.hangs_until = sync_ends.after(Duration::from_secs(1));
        cluster.run_until(|cluster| cluster.schedule.next_time() == Some(sync_ends));
        cluster.members[0].paused_until = sync_ends.after(Duration::from_secs(2));
        cluster.run_until(|cluster| writes(cluster).len() < 2);
        assert!(matches!(writes(&cluster)[..], [File(_)]));
    }
}
