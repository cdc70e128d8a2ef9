//! Limits of the cores and of their sockets.

use std::time::Duration;

use kontiki_engine::base::limits::KIB;

/// Ready clients from which a core receives and sends in batches. For fewer, plain calls are as cheap, and leave earlier.
pub(crate) const BATCH_SOCKETS_MIN: usize = 4;
/// Sockets of one batch, and polls of connections for which its first response may wait.
pub(crate) const BATCH_SOCKETS_MAX: usize = 32;
/// Bytes of one socket in a batch. Beyond this, the copy costs more than a system call.
pub(crate) const BATCH_SOCKET_BYTES_MAX: usize = 8 * KIB as usize;
/// Readable sockets that a core remembers for its next batches. Further ones take plain calls.
pub(crate) const BATCH_READABLE_MAX: usize = 16_384;
/// Lines about requests that a core refuses for want of room: one in this time.
pub const EDGE_OVERLOAD_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Part of the memory budget that clients get beside it.
pub(crate) const EDGE_HELD_BUDGET_DIVISOR: u64 = 4;
/// A core without progress for this long is counted as frozen.
pub(crate) const CORE_FROZEN: Duration = Duration::from_millis(330);
/// Jobs that wait for one pool of background threads.
pub const POOL_JOBS_MAX: usize = 4_096;
