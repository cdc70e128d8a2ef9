//! Cursors and snapshots that keep compacted versions: when they must give that memory back.
//!
//! The versions that a cursor pins are part of the keyspace, so it ends when a limit is reached. Those that a snapshot
//! retains count towards no limit, and it has three stages:
//!
//! ```text
//! it has taken half of the free memory: it reads ahead -> the budget is full: writes wait -> it ends
//! ```

use std::time::Duration;

use super::{REPORT_INTERVAL, is_due};
use crate::base::Instant;
use crate::base::limits::SNAPSHOT_AHEAD_WAIT_MAX;
use crate::raft::Role;
use crate::shard::Shard;
use crate::shard::event::{AlarmKind, Notice};

impl Shard {
    /// Takes each snapshot through its stages.
    #[cold]
    pub(in crate::shard) fn limit_snapshots(&mut self, now: Instant) {
        let (thresholds, keyspace) = (self.thresholds(), &self.state.keyspace);
        let has_siblings = !self.settings.prefixes.is_empty();
        // Under the alarm no write of this shard needs their memory.
        let used_bytes = match has_siblings || !self.state.cluster.in_force(AlarmKind::NoSpace) {
            true => {
                self.memory_used_bytes()
                    + keyspace.retained_bytes()
                    + self.state.heap.usage.other_reader_bytes
            }
            false => 0,
        };
        // Once packing lags, the values that it must leave plain count against every snapshot.
        let [_, lag_bytes, _] = thresholds.packing_bytes;
        let stops_packing = used_bytes >= lag_bytes
            && keyspace.unpacked_for_snapshots_bytes() > thresholds.retained_bytes;
        let room_bytes = thresholds.snapshot_wait_bytes.saturating_sub(used_bytes);
        let costly_bytes = match stops_packing {
            true => 0,
            false => room_bytes.max(thresholds.retained_bytes + 1),
        };
        let needs_packing =
            stops_packing && self.memory_used_bytes() >= thresholds.snapshot_wait_bytes;
        let longest_wait = match self.raft.role() {
            Role::Leader => self.requests.longest_write_wait(now),
            _ => self.state.applier.has_work().then_some(Duration::MAX),
        };
        let (memory, keyspace) = (&mut self.memory, &mut self.state.keyspace);
        keyspace.press_snapshots(costly_bytes);
        // The writes of other shards do not wait.
        let waited = match memory.snapshot_wait_since {
            _ if has_siblings && used_bytes >= thresholds.snapshot_end_bytes => {
                SNAPSHOT_AHEAD_WAIT_MAX
            }
            since => since.map_or(Duration::ZERO, |since| now.since(since)),
        };
        memory.awaits_snapshots =
            room_bytes == 0 && keyspace.wait_for_snapshots(costly_bytes, waited, needs_packing);
        memory.snapshot_wait_since =
            (memory.awaits_snapshots && longest_wait.is_some()).then_some(now);
        keyspace.limit_snapshot_waits(longest_wait.unwrap_or_default());
    }

    /// Ends the cursors that keep compacted versions, if the quota or the budget is reached.
    #[cold]
    pub(in crate::shard) fn end_costly_cursors(&mut self, now: Instant) {
        let size = self.state.keyspace.size_bytes();
        let capacity = self
            .memory
            .followers
            .majority_bytes()
            .min(self.capacity_bytes());
        let is_full = size >= self.settings.quota_bytes.unwrap_or(u64::MAX).min(capacity);
        if is_full {
            self.end_compacted_cursors(now);
        }
    }

    pub(super) fn end_compacted_cursors(&mut self, now: Instant) {
        if self.state.keyspace.end_compacted_cursors()
            && is_due(&mut self.memory.ended_at, now, REPORT_INTERVAL)
        {
            self.notices.push(Notice::CursorsEnded);
        }
    }
}
