//! Limits of large requests and responses, and the memory budget.

use super::{KIB, MIB};

/// Piece of a large response that is encoded at a time. Soft by one key with its value.
pub const EDGE_PIECE_BYTES: usize = 256 * KIB as usize;
/// Keys in such a piece.
pub const EDGE_PIECE_KEYS_MAX: usize = 2_048;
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
/// The first chunk of a streamed read, in keys.
pub const RANGE_STREAM_FIRST_KEYS: i64 = 10;

/// Memory that is set aside for each core: idle buffers, mailboxes, rings and caches of the allocator.
pub const CORE_FIXED_BYTES: u64 = 20 * MIB;
/// Smallest memory budget that a member can work with.
pub const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * MIB;
/// One part in this many of the available memory stays outside the default memory budget.
pub const MEMORY_BUDGET_SHARE_DIVISOR: u64 = 4;

// The JSON gateway.

/// Objects, fields and elements in the body of one request.
pub const GATEWAY_VALUES_MAX: usize = 65_536;
