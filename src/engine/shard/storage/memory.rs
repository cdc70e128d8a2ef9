//! The quota and the memory budget: which writes they reject, and how an operator learns of it.
//!
//! Readers never cause a rejection. The memory of clients is not part of the measured memory, and cursors that keep
//! compacted versions are ended when a limit is reached. While such versions are being freed, the limits are a little
//! higher.

use std::time::Duration;

use crate::base::Instant;
use crate::base::limits::RECLAIM_HEADROOM_DIVISOR;
use crate::keyspace::Keyspace;
use crate::raft::Role;
use crate::shard::Shard;
use crate::shard::cluster::ClusterChange;
use crate::shard::event::{Alarm, AlarmKind, Notice, Refusal};

/// Shortest time between two reports of the same kind.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// Shortest time for which the alarm shows a rejected write, so that a probe sees it.
const ALARM_TIME: Duration = Duration::from_secs(10);

/// Divisor for the part of the budget by which a deletion may exceed it. The default budget leaves twice that free.
const DELETION_HEADROOM_DIVISOR: u64 = 6;

/// Memory of the process, and the writes that were rejected for it.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Last measurement, without the memory of clients.
    measured_bytes: u64,
    /// Size of the keyspace at that time.
    keyspace_bytes: u64,
    /// Time of the last rejected write. Cleared when a write is accepted, when the memory is well below the budget, and when
    /// this member no longer leads.
    exhausted_at: Option<Instant>,
    /// Times of the last reports of a rejected write, and of ended cursors.
    rejected_at: Option<Instant>,
    ended_at: Option<Instant>,
}

impl Memory {
    /// Returns the memory that counts towards `budget`. It follows the keyspace between two measurements, and includes room
    /// for deleting all keys: that is the way out of a full member.
    pub(in crate::shard) fn used_bytes(&self, keyspace: &Keyspace, budget: u64) -> u64 {
        let reserved = keyspace
            .deletion_bytes()
            .saturating_sub(budget / DELETION_HEADROOM_DIVISOR);
        (self.measured_bytes + keyspace.size_bytes()).saturating_sub(self.keyspace_bytes) + reserved
    }

    /// Returns whether writes are rejected for the budget, although no alarm is in the log.
    pub(in crate::shard) fn is_exhausted(&self) -> bool {
        self.exhausted_at.is_some()
    }
}

impl Shard {
    pub(in crate::shard) fn memory_measured(&mut self, used_bytes: u64, now: Instant) {
        let (memory, keyspace) = (&mut self.storage.memory, &self.state.keyspace);
        // A tick may repeat the last measurement. The keyspace's growth since then must still count.
        if used_bytes != memory.measured_bytes || used_bytes == 0 {
            (memory.measured_bytes, memory.keyspace_bytes) = (used_bytes, keyspace.size_bytes());
        }
        let (used, budget) = (
            memory.used_bytes(keyspace, self.settings.memory_budget_bytes),
            self.settings.memory_budget_bytes,
        );
        let has_room = used < budget - budget / RECLAIM_HEADROOM_DIVISOR;
        let is_leader = self.raft.role() == Role::Leader;
        memory
            .exhausted_at
            .take_if(|at| !is_leader || has_room && now.since(*at) >= ALARM_TIME);
    }

    /// Rejects a write that adds `cost` bytes, if they exceed the quota or the budget.
    pub(in crate::shard) fn check_memory(&mut self, cost: u64) -> Result<(), Refusal> {
        let keyspace = &self.state.keyspace;
        let exceeds = |bytes: u64, limit: u64| {
            let headroom = match keyspace.holds_compacted() {
                true => limit / RECLAIM_HEADROOM_DIVISOR,
                false => 0,
            };
            bytes + cost >= limit.saturating_add(headroom)
        };
        let (size, used) = (
            keyspace.size_bytes(),
            self.storage
                .memory
                .used_bytes(keyspace, self.settings.memory_budget_bytes),
        );
        let budget = self.settings.memory_budget_bytes;
        let is_above_quota = self
            .settings
            .quota_bytes
            .is_some_and(|quota| exceeds(size, quota));
        let is_above_budget = exceeds(size.max(used), budget);
        if is_above_quota || exceeds(size, budget) {
            let alarm = Alarm {
                member: self.settings.identity.member,
                kind: AlarmKind::NoSpace,
            };
            // Without room for the alarm itself the refusal stands alone.
            let _raised = self.append_cluster_change(ClusterChange::AlarmRaised(alarm));
        } else if is_above_budget {
            // The rest of the process may shrink by itself, so this alarm is not logged and needs no disarming.
            self.storage.memory.exhausted_at = Some(self.requests.pending.now);
        } else {
            self.storage.memory.exhausted_at = None;
            return Ok(());
        }
        if is_above_budget {
            self.counts.writes_above_budget += 1;
            if is_due(
                &mut self.storage.memory.rejected_at,
                self.requests.pending.now,
            ) {
                self.notices.push(Notice::MemoryFull {
                    used_bytes: size.max(used),
                    budget_bytes: budget,
                });
            }
        }
        Err(Refusal::NoSpace)
    }

    /// Ends the cursors that keep compacted versions, if the quota or the budget is reached.
    pub(in crate::shard) fn end_costly_cursors(&mut self, now: Instant) {
        let (memory, keyspace) = (&mut self.storage.memory, &mut self.state.keyspace);
        if !keyspace.holds_compacted() {
            return;
        }
        let size = keyspace.size_bytes();
        let is_full = self.settings.quota_bytes.is_some_and(|quota| size >= quota)
            || size.max(memory.used_bytes(keyspace, self.settings.memory_budget_bytes))
                >= self.settings.memory_budget_bytes;
        if is_full && keyspace.end_compacted_cursors() && is_due(&mut memory.ended_at, now) {
            self.notices.push(Notice::CursorsEnded);
        }
    }
}

/// Returns whether a report is due, and notes its time then.
fn is_due(last: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now.since(last) >= REPORT_INTERVAL);
    if is_due {
        *last = Some(now);
    }
    is_due
}
