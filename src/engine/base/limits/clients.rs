//! Limits of large requests and responses, and the memory budget.

use super::{KIB, MIB};

/// Memory up to which the response to a read is built whole. A larger one becomes a cursor.
pub const READ_WHOLE_BYTES_MAX: u32 = 256 * KIB as u32;
/// Memory of the single keys in the response to a transaction, above which further large ones become cursors too.
pub const TXN_WHOLE_BYTES_MAX: u32 = MIB as u32;
/// Memory that a shard divides among its running reads: the n-th of them becomes a cursor above an n-th of it.
pub const SHARD_READS_BYTES: u32 = 4 * MIB as u32;
/// Memory of one page of a cursor. Soft by one key with its value.
pub const CURSOR_PAGE_BYTES: usize = 256 * KIB as usize;
/// Steps of one leg of a cursor. Each leg has the deadline of a request.
pub const CURSOR_LEG_STEPS: usize = 8_192;
/// Part of the quota and of the memory budget by which writes may exceed them while compacted versions are freed.
pub const RECLAIM_HEADROOM_DIVISOR: u64 = 16;

// The JSON gateway.
