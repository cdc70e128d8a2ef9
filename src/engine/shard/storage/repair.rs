//! Repair of a sealed segment, or of a checkpoint, that is damaged or missing.
//!
//! A segment is never patched: its chain and salt belong to one use. The state is whole in memory, so a checkpoint is
//! taken and the segments before it are recycled. Until then a restart would find the damage. A lone member refuses
//! writes with the CORRUPT alarm and clears it after the repair. A member of a group would be rebuilt by the others, so
//! its clients need not wait.
//!
//! A deleted segment raises no alarm. The deletion of all files may follow, and the alarm would then prevent a rescue.

use crate::base::Index;
use crate::shard::Shard;
use crate::shard::event::{Alarm, AlarmKind};
use crate::shard::state::cluster::ClusterChange;
use crate::wal::SegmentSequence;

/// Damage that is not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The alarm is to be raised.
    to_raise: bool,
    /// Whether this process has raised the alarm.
    raised: bool,
    /// Segment before which all damage lies.
    damaged_before: Option<SegmentSequence>,
    /// Lowest index of a checkpoint that releases the damaged segments.
    checkpoint_index_min: Index,
}

impl Repair {
    pub(crate) fn is_due(&self) -> bool {
        self.to_raise || self.damaged_before.is_some()
    }

    /// Returns whether the repair needs a newer checkpoint than the durable one at `last`. So a checkpoint that fails, or
    /// comes too early, is followed by another one.
    pub(crate) fn wants_checkpoint(&self, last: Index) -> bool {
        last < self.checkpoint_index_min
    }
}

impl Shard {
    /// Notes that a sealed segment is corrupt.
    pub(in crate::shard) fn damage_found(&mut self) {
        self.replace_sealed_segments();
        self.storage.repair.to_raise = !self.group.has_peers;
    }

    /// Makes checkpoints due until the log needs none of its present sealed segments.
    pub(in crate::shard) fn replace_sealed_segments(&mut self) {
        let last = self.storage.log.sealed_segments().last().copied();
        self.storage.repair.damaged_before = last.map(|segment| segment.summary.sequence.next());
        // Segments that a restart has found are released only by a new checkpoint.
        let newer = self.storage.checkpoints.last_index().next();
        let successors = self.storage.log.segments().skip(1);
        let needed = successors.map(|next| next.first_index.max(newer)).max();
        self.storage.repair.checkpoint_index_min = needed.unwrap_or_default();
    }

    /// The last checkpoint is corrupt. Another one is taken of the state in memory.
    pub(in crate::shard) fn checkpoint_damaged(&mut self, index: Index) {
        let last = self.last_checkpoint();
        if let Some(last) = last.filter(|last| last.id.index == index) {
            self.storage.checkpoints.unreadable(last.id);
        }
    }

    /// Raises the alarm, and takes it back when its reason is gone. Not in the middle of an apply: the next entry
    /// follows when that is complete.
    #[cold]
    pub(in crate::shard) fn repair_log(&mut self) {
        if self.requests.job.is_some() || self.raft.next_position().is_none() {
            return;
        }
        let alarm = Alarm {
            member: self.settings.identity.member,
            kind: AlarmKind::Corrupt,
        };
        let is_raised = self.state.cluster.is_raised_at_head(alarm);
        if std::mem::take(&mut self.storage.repair.to_raise) && !is_raised {
            // Without room for the alarm the log line of the scrub stands alone.
            let raised = self.append_cluster_change(ClusterChange::AlarmRaised(alarm));
            self.storage.repair.raised = raised.is_ok();
            return;
        }
        let repaired = |before: SegmentSequence| {
            let oldest = self.storage.log.sealed_segments().first().copied();
            oldest.is_none_or(|oldest| oldest.summary.sequence >= before)
        };
        if !self.storage.repair.damaged_before.is_some_and(repaired) {
            return;
        }
        if self.storage.repair.raised && is_raised {
            let cleared = self.append_cluster_change(ClusterChange::AlarmCleared(alarm));
            // Without room now, with the next event.
            if cleared.is_err() {
                return;
            }
        }
        self.storage.repair = Repair::default();
    }
}
