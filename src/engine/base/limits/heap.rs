//! Limits of the *waste* in the heap: holes in slabs, and free pages that are resident.

use std::time::Duration;

use super::{KIB, MIB};

/// Waste of either kind that is never worth any work.
pub const HEAP_WASTE_BYTES_MIN: u64 = 8 * MIB;
/// Part of the budget above which holes start a pass. Allocations and holes may exceed the budget by twice that.
pub const HEAP_WASTE_DIVISOR: u64 = 16;
/// Part of the allocated memory above which waste is removed once it has lasted. Until then, writes may reuse it.
pub const HEAP_LASTING_DIVISOR: u64 = 8;
pub const HEAP_LASTING_TIME: Duration = Duration::from_secs(30);
/// Part of the remaining room that a shard may fill in one tick of a pass.
pub const HEAP_ROOM_DIVISOR: u64 = 4;
/// Memory that a shard may fill in such a tick without any room, so that no write waits for a whole pass. A tiny budget
/// lowers it.
pub const HEAP_GROWTH_BYTES_MIN: u64 = 256 * KIB;
