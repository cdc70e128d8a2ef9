//! Every threshold that follows from a memory budget.
//!
//! ```text
//! used memory, as a part of the budget
//! 3/4 cold values are packed   7/8 packing takes most of each turn   31/32 writes wait   1 NOSPACE
//! ```

use crate::base::limits::{ENTRY_SIZE_BYTES_MAX, HEAP_WASTE_BYTES_MIN, RECLAIM_HEADROOM_DIVISOR};
use crate::keyspace::reclaim::cold::MemoryUse;

/// Thresholds of one budget.
#[derive(Clone, Copy, Debug)]
pub struct Thresholds {
    pub(super) budget_bytes: u64,
    /// Used memory from which cold values are packed, packing takes most of each turn, and writes wait for it.
    pub(super) packing_bytes: [u64; 3],
    /// Used memory below which the alarm of a rejected write ends.
    pub(super) relieved_bytes: u64,
    /// Memory by which a deletion may exceed the budget. The default budget leaves twice that free.
    pub(super) deletion_bytes: u64,
    /// Memory that the retained versions of a snapshot may take, however full the member is.
    pub(super) retained_bytes: u64,
    /// Used and retained memory from which writes wait for a snapshot that retains more.
    pub(super) snapshot_wait_bytes: u64,
    /// Used and retained memory from which such a snapshot ends at once. Only the writes of other shards get there.
    pub(super) snapshot_end_bytes: u64,
    /// Holes above which the heap is defragmented. Allocations and holes may exceed the budget by twice that.
    pub(super) waste_bytes: u64,
    /// Memory that a shard may fill in one tick of a defragmentation without any room, so that no write waits for a whole pass.
    pub(super) growth_bytes: u64,
    /// Change of a follower's capacity that it reports at once.
    pub(super) report_bytes: u64,
    /// Growth of the keyspace that a follower may lack, before its report counts as outdated.
    pub(super) lag_bytes: u64,
    /// Room that a leader has left when it hands over. A hand-over must also gain that much.
    pub(super) hand_over_bytes: u64,
    /// Room that a member with a smaller budget needs for leadership to return.
    pub(super) return_bytes: u64,
}

impl Thresholds {
    #[inline]
    #[must_use]
    pub fn of(budget_bytes: u64) -> Thresholds {
        let part = |divisor: u64| budget_bytes / divisor;
        let packing_rooms = [part(4), part(8), part(32).min(ENTRY_SIZE_BYTES_MAX)];
        Thresholds {
            budget_bytes,
            packing_bytes: packing_rooms.map(|room| budget_bytes - room),
            relieved_bytes: budget_bytes - part(RECLAIM_HEADROOM_DIVISOR),
            deletion_bytes: part(6),
            retained_bytes: part(64),
            snapshot_wait_bytes: budget_bytes - 2 * part(64),
            snapshot_end_bytes: budget_bytes.saturating_add(part(16)),
            waste_bytes: part(16).max(HEAP_WASTE_BYTES_MIN),
            growth_bytes: (part(16) + 1).min(256 << 10),
            report_bytes: part(256),
            lag_bytes: part(64),
            hand_over_bytes: part(16),
            return_bytes: part(4),
        }
    }

    /// Returns a measurement in the form by which a keyspace packs.
    #[must_use]
    pub fn with_use(self, used_bytes: u64) -> MemoryUse {
        let [begin_bytes, lag_bytes, wait_bytes] = self.packing_bytes;
        MemoryUse {
            used_bytes,
            budget_bytes: self.budget_bytes,
            begin_bytes,
            lag_bytes,
            wait_bytes,
        }
    }
}
