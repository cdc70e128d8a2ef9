//! Limits of the *waste* in the heap: holes in slabs, and free pages that are resident.

use std::time::Duration;

use super::MIB;

/// Waste of either kind that is never worth any work.
pub const HEAP_WASTE_BYTES_MIN: u64 = 8 * MIB;
/// Part of the allocated memory above which waste is removed once it has lasted. Until then, writes may reuse it.
pub const HEAP_LASTING_DIVISOR: u64 = 8;
pub const HEAP_LASTING_TIME: Duration = Duration::from_secs(30);
/// Part of the remaining room that a shard may fill in one tick of a pass.
pub const HEAP_ROOM_DIVISOR: u64 = 4;
