//! Limits of watches and their events.

use super::{KIB, MIB};

/// Memory of the events in one response of the shard to a watch that catches up. A larger revision is read in parts.
pub const CHANGES_BYTES_MAX: usize = 256 * KIB as usize;
/// Memory of a shard for the results of searches that watches share. Soft by one response.
pub const SEARCHES_BYTES_MAX: usize = 2 * MIB as usize;
/// Memory of the events in one batch of changes. Of a larger revision, batches have only the keys.
pub const FEED_BATCH_BYTES_MAX: usize = 2 * MIB as usize;
/// Memory of the large batches of one shard that wait for cores. Beyond it they are dropped, and watches catch up.
pub const FEED_BYTES_MAX: usize = 8 * MIB as usize;
/// Batches of changes that wait for the watches of a core. Beyond it they are dropped, and watches catch up.
pub const FEED_BATCHES_MAX: usize = 256;
