//! Limits of puts that are logged as differences, and of packed versions.

use super::{ENTRY_SIZE_BYTES_MAX, GRPC_OVERHEAD_BYTES, REQUEST_SIZE_BYTES_DEFAULT};

/// Smallest value that is tried, and smallest base. Below it, zstd takes more CPU time than the saved bytes would.
pub const DIFFERENCE_VALUE_BYTES_MIN: usize = 512;
/// Keys and values of a write above which all of it is logged whole. The leader makes its differences without slices.
/// Members reject an entry whose differences rebuild to more, so a higher limit needs a feature level.
pub const DIFFERENCE_ENTRY_BYTES_MAX: usize = 2 << 20;
/// Puts of one transaction that are tried.
pub const DIFFERENCE_ENTRY_PUTS_MAX: usize = 128;
/// Versions of a key after which one is logged whole. After a gap in the log, a salvage catches up there.
pub const WHOLE_VERSION_INTERVAL: i64 = 64;

const _: () =
    assert!(REQUEST_SIZE_BYTES_DEFAULT + GRPC_OVERHEAD_BYTES <= DIFFERENCE_ENTRY_BYTES_MAX as u64);
// Differences never decide whether an entry is too large.
const _: () = assert!(2 * DIFFERENCE_ENTRY_BYTES_MAX as u64 <= ENTRY_SIZE_BYTES_MAX);

/// Differences in a row among the versions of a key in memory. A read of the first one expands all of them. Checkpoints
/// rely on this number.
pub const CHAIN_LINKS_MAX: usize = 8;
/// Largest value that is packed. A value is packed or expanded without slices.
pub const PACKED_VALUE_BYTES_MAX: usize = DIFFERENCE_ENTRY_BYTES_MAX;
/// Superseded versions, or their bytes, that wait before packing begins. So most puts share no turn with it.
pub const PACKING_BATCH_VERSIONS: usize = 16;
pub const PACKING_BATCH_BYTES: u64 = 256 << 10;
/// Versions, or their bytes with those of their bases, at which a job for a worker is full. Its result is taken without slices.
pub const PACKING_JOB_VERSIONS: usize = 64;
pub const PACKING_JOB_BYTES: u64 = 1 << 20;
/// Bytes of versions and bases in the jobs of one shard, and their largest share of the memory budget.
pub const PACKING_OFFLOADED_BYTES_MAX: u64 = 16 << 20;
pub const PACKING_OFFLOADED_BUDGET_DIVISOR: u64 = 128;
/// Bytes of superseded versions above which packing takes most of each turn from the writes.
pub const PACKING_WAITING_BYTES_MAX: u64 = 8 << 20;

/// Largest value that is given up untried after misses of its kind. zstd passes over larger random values quickly.
pub const SKIPPED_VALUE_BYTES_MAX: u64 = 16 << 10;
/// Bytes of large values that a restore, an import or a salvage leaves plain. So a small store reads at full speed.
pub const OFFLINE_PLAIN_BYTES_MAX: u64 = 16 << 20;
