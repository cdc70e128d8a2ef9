//! Passes over the whole keyspace beside writes: for checkpoints, hashes and snapshots.

pub mod live;
pub mod snapshot_scan;
pub mod snapshots;
pub mod state;
pub mod version_scan;
