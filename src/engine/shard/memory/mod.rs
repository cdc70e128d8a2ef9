//! The quota and the memory budget: which writes they reject, and how an operator learns of it.
//!
//! The quota counts plain bytes, and the budget stored ones. Before the budget is exhausted, cold values are packed.
//!
//! Readers never cause a rejection: the measured memory has neither that of clients, nor the versions that only readers
//! keep. While compacted versions are being freed, the limits are a little higher.
//!
//! | module | decides |
//! |---|---|
//! | `thresholds` | at which use of a budget each step begins |
//! | `readers` | when cursors and snapshots must give memory back |
//! | `followers` | whether a majority has room, and whether a full leader hands over |
//! | `quotas` | which writes the quota of a prefix rejects |
//! | `heap` | when the heap is defragmented |

mod followers;
pub(super) mod heap;
mod quotas;
mod readers;
pub(super) mod thresholds;

use std::time::Duration;

use self::followers::Budgets;
use self::thresholds::Thresholds;
use crate::base::Instant;
use crate::base::limits::{RECLAIM_HEADROOM_DIVISOR, SPACE_WARNING_PERCENT};
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::raft::Role;
use crate::shard::cluster::ClusterChange;
use crate::shard::event::{Alarm, AlarmKind, Notice, Refusal};
use crate::shard::{Shard, WriteWait};

/// Shortest time between two reports of the same kind.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// Shortest time between two warnings of a near limit.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Shortest time for which the alarm shows a rejected write, so that a probe sees it.
const ALARM_TIME: Duration = Duration::from_secs(10);

/// Part of the budget from which on values are sampled.
const SAMPLING_DIVISOR: u64 = 16;

/// Memory of the process, and the writes that were rejected for it.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Last measurement, without the memory of clients.
    measured_bytes: u64,
    /// Stored size of the keyspace at that time, with the versions that only readers kept.
    keyspace_bytes: u64,
    /// Time of the last rejected write. Cleared when a write is accepted, when the memory is well below the budget, and when
    /// this member no longer leads.
    exhausted_at: Option<Instant>,
    /// Whether only the followers lacked room for that write.
    is_for_followers: bool,
    /// Whether writes wait for the memory that snapshots keep.
    pub(super) awaits_snapshots: bool,
    /// Time from which the present wait of writes is not yet charged to the snapshots.
    snapshot_wait_since: Option<Instant>,
    /// Times of the last reports: of a rejected write, ended cursors, a near limit, and an exceeded budget.
    rejected_at: Option<Instant>,
    ended_at: Option<Instant>,
    near_at: Option<Instant>,
    exceeded_at: Option<Instant>,
    pub(super) followers: Budgets,
}

impl Memory {
    /// Returns the last measurement, corrected by the change of the keyspace since then, without what only readers keep.
    pub(in crate::shard) fn allocated_bytes(&self, keyspace: &Keyspace) -> u64 {
        (self.measured_bytes + keyspace.stored_bytes()).saturating_sub(self.keyspace_bytes)
    }

    /// Returns whether writes are rejected for the budget, although no alarm is in the log.
    pub(in crate::shard) fn is_exhausted(&self) -> bool {
        self.exhausted_at.is_some()
    }

    pub(in crate::shard) fn has_exhausted_own(&self) -> bool {
        self.is_exhausted() && !self.is_for_followers
    }

    pub(in crate::shard) fn has_exhausted_followers(&self) -> bool {
        self.is_exhausted() && self.is_for_followers
    }
}

impl Shard {
    #[inline]
    pub(in crate::shard) fn thresholds(&self) -> Thresholds {
        Thresholds::of(self.settings.memory_budget_bytes)
    }

    /// Returns the reason why the keyspace must not grow now.
    #[inline]
    pub(in crate::shard) fn memory_wait(&self) -> Option<WriteWait> {
        let state = &self.state;
        if self.memory.awaits_snapshots {
            Some(WriteWait::Snapshot)
        } else if state.heap.holds_writes(&state.keyspace) {
            Some(WriteWait::Defragmentation)
        } else {
            (state.keyspace.awaits_packing()).then_some(WriteWait::Packing)
        }
    }

    /// Returns whether applies wait for memory. A leader holds only new writes, because renewals wait for its applies.
    #[inline]
    pub(in crate::shard) fn holds_applies(&self) -> bool {
        self.memory_wait().is_some() && self.raft.role() != Role::Leader
    }

    /// Changes the memory budget, and the limits of checkpoints that depend on it.
    pub fn set_memory_budget(&mut self, budget_bytes: u64, log_bytes_max: u64) {
        self.settings.memory_budget_bytes = budget_bytes;
        let limits = &mut self.storage.checkpoints.limits;
        (limits.states_bytes_max, limits.log_bytes_max) = (budget_bytes, log_bytes_max);
    }

    /// Returns the memory that counts towards the budget. It includes room for deleting all keys: that is the way out
    /// of a full member.
    pub(in crate::shard) fn memory_used_bytes(&self) -> u64 {
        let (memory, keyspace) = (&self.memory, &self.state.keyspace);
        let headroom = self.thresholds().deletion_bytes;
        let reserved = keyspace.deletion_bytes().saturating_sub(headroom);
        let stored = keyspace.stored_bytes();
        stored.max(memory.allocated_bytes(keyspace) + reserved)
    }

    /// Returns the plain size of the keyspace at which the budget is exhausted, if further values do not shrink.
    pub(in crate::shard) fn capacity_bytes(&self) -> u64 {
        let keyspace = &self.state.keyspace;
        let other_bytes = self.memory_used_bytes() - keyspace.stored_bytes();
        // Entries that wait for their apply are part of the leader's keyspace already.
        let other_bytes = other_bytes.saturating_sub(self.state.applier.size_bytes());
        let packed_away_bytes = keyspace.size_bytes() - keyspace.stored_bytes();
        let room_bytes = self
            .settings
            .memory_budget_bytes
            .saturating_sub(other_bytes);
        room_bytes.saturating_add(packed_away_bytes + keyspace.freeable_bytes())
    }

    /// Tells the keyspace how much to pack, if the feature level allows that.
    pub(in crate::shard) fn plan_packing(&mut self) {
        self.measure_for_reader();
        if self.state.may_pack() {
            let memory = self.thresholds().with_use(self.memory_used_bytes());
            let keyspace = &mut self.state.keyspace;
            keyspace.allow_packing();
            keyspace.limit_plain(self.settings.plain_bytes_max);
            keyspace.note_memory(memory);
            // A member that is nearly empty needs no estimate of its room.
            if memory.used_bytes > memory.budget_bytes / SAMPLING_DIVISOR {
                keyspace.sample_packing(memory.budget_bytes);
            }
        }
    }

    pub(in crate::shard) fn memory_measured(&mut self, used_bytes: u64, now: Instant) {
        let (memory, keyspace) = (&mut self.memory, &self.state.keyspace);
        // A tick may repeat the last measurement. The keyspace's growth since then must still count.
        if used_bytes != memory.measured_bytes || used_bytes == 0 {
            memory.measured_bytes = used_bytes;
            let reader_bytes = match self.settings.planted.has(Defect::ReadersCounted) {
                true => 0,
                false => keyspace.reader_bytes(),
            };
            memory.keyspace_bytes = keyspace.stored_bytes() + reader_bytes;
        }
        let (used_bytes, budget_bytes) =
            (self.memory_used_bytes(), self.settings.memory_budget_bytes);
        let shard_count = self.settings.prefixes.shard_count() as u64;
        let free_bytes = budget_bytes.saturating_sub(used_bytes);
        self.storage.log.fit_recent(free_bytes / shard_count);
        let majority_bytes = self.memory.followers.majority_bytes();
        let has_room = used_bytes < self.thresholds().relieved_bytes
            && keyspace.size_bytes() < Thresholds::of(majority_bytes).relieved_bytes;
        let is_leader = self.raft.role() == Role::Leader;
        self.memory
            .exhausted_at
            .take_if(|at| !is_leader || has_room && now.since(*at) >= ALARM_TIME);
        self.state.keyspace.check_dropped();
        self.warn_of_limits(now);
    }

    /// Warns of the limit that this member reaches first.
    fn warn_of_limits(&mut self, now: Instant) {
        let (used_bytes, budget_bytes) =
            (self.memory_used_bytes(), self.settings.memory_budget_bytes);
        let is_follower = self.raft.leader().is_some_and(|id| id != self.raft.id());
        if is_follower && used_bytes > budget_bytes {
            if is_due(&mut self.memory.exceeded_at, now, REPORT_INTERVAL) {
                self.notices.push(Notice::AboveBudget {
                    used_bytes,
                    budget_bytes,
                });
            }
            return;
        }
        let (flag, used_bytes, limit_bytes) = match self.settings.quota_bytes {
            Some(quota) if quota <= self.capacity_bytes() => (
                "--quota-backend-bytes",
                self.state.keyspace.size_bytes(),
                quota,
            ),
            _ => ("--memory-budget-bytes", used_bytes, budget_bytes),
        };
        if used_bytes > limit_bytes / 100 * SPACE_WARNING_PERCENT
            && is_due(&mut self.memory.near_at, now, WARNING_INTERVAL)
        {
            self.notices.push(Notice::NearLimit {
                flag,
                used_bytes,
                limit_bytes,
            });
        }
    }

    /// Rejects a write that adds `cost` bytes, if they exceed the quota, the budget, or the budgets of a majority.
    pub(in crate::shard) fn check_memory(&mut self, cost: u64) -> Result<(), Refusal> {
        let keyspace = &self.state.keyspace;
        let exceeds = |bytes: u64, limit: u64| {
            let headroom = match keyspace.holds_compacted() {
                true => limit / RECLAIM_HEADROOM_DIVISOR,
                false => 0,
            };
            bytes + cost >= limit.saturating_add(headroom)
        };
        let (size, used) = (keyspace.size_bytes(), self.memory_used_bytes());
        let majority = self.memory.followers.majority_bytes();
        let budget = self.settings.memory_budget_bytes;
        let is_above_quota = self
            .settings
            .quota_bytes
            .is_some_and(|quota| exceeds(size, quota));
        let is_above_budget = exceeds(used, budget);
        let is_above_majority = exceeds(size, majority);
        let now = self.requests.pending.now;
        // An alarm in the log would also stop the members with larger budgets.
        if is_above_quota || !self.group.has_peers && exceeds(keyspace.stored_bytes(), budget) {
            let alarm = Alarm {
                member: self.settings.identity.member,
                kind: AlarmKind::NoSpace,
            };
            // Without room for the alarm itself the refusal stands alone.
            let _raised = self.append_cluster_change(ClusterChange::AlarmRaised(alarm));
        } else if is_above_budget || is_above_majority {
            // The rest of the process may shrink by itself, so this alarm is not logged and needs no disarming.
            self.memory.exhausted_at = Some(now);
            self.memory.is_for_followers = !is_above_budget;
        } else {
            self.memory.exhausted_at = None;
            return Ok(());
        }
        if is_above_budget || is_above_majority {
            self.counts.writes_above_budget += 1;
            if is_due(&mut self.memory.rejected_at, now, REPORT_INTERVAL) {
                self.notices.push(match is_above_budget {
                    true => Notice::MemoryFull {
                        used_bytes: used,
                        budget_bytes: budget,
                    },
                    false => Notice::FollowersFull {
                        capacity_bytes: majority,
                    },
                });
            }
        }
        Err(Refusal::NoSpace)
    }
}

/// Returns whether a report is due, and notes its time then.
fn is_due(last: &mut Option<Instant>, now: Instant, interval: Duration) -> bool {
    let is_due = last.is_none_or(|last| now.since(last) >= interval);
    if is_due {
        *last = Some(now);
    }
    is_due
}
