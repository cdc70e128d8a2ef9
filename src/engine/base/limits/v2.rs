//! Limits of the v2 API.

use std::time::Duration;

use super::{KIB, MIB};

/// Size of a path.
pub const V2_PATH_BYTES_MAX: usize = 4_096;
/// Names in a path. A write copies one node for each.
pub const V2_DEPTH_MAX: usize = 64;
/// Events from which a wait may begin, as in etcd.
pub const V2_HISTORY_EVENTS_SHOWN: usize = 1_000;
/// Events that are kept, so that a wait that has begun survives a burst between two of its requests.
pub const V2_HISTORY_EVENTS_MAX: usize = 10_000;
/// Memory of those events.
pub const V2_HISTORY_BYTES_MAX: u64 = 32 * MIB;
/// Waits that a member holds.
pub const V2_WAITERS_MAX: usize = 32_768;
/// Longest time for which the shard holds a wait. Its connection then asks again, unless the client has gone.
pub const V2_WAIT_ROUND: Duration = Duration::from_secs(2);
/// Size of a batch of events and of a piece of a listing, soft by one item. Smaller listings leave whole.
pub const V2_PIECE_BYTES: u64 = 64 * KIB;
