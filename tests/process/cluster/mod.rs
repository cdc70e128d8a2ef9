//! Clusters of three real processes: every member serves, leaders die and stop, directories are lost.
//!
//! `KONTIKI_BIN` names another binary; see `docs/internals/testing.md`.

mod alone;
mod any_read;
mod backends;
mod bad_disk;
mod birth;
mod budgets;
mod certificates;
mod cold;
mod crowd;
mod cuts;
mod damaged_files;
mod datasets;
mod differences;
mod follow;
pub(crate) mod group;
mod host_memory;
mod in_memory;
mod leaders;
mod local;
mod locks;
mod lost_state;
mod members;
mod migrate;
mod origins;
mod packed_catch_up;
mod packed_readers;
mod packed_writes;
mod peak_memory;
mod progress;
mod quotas;
mod read_errors;
mod read_mode;
mod readers;
mod released;
mod restores;
mod shutdown;
mod slow_snapshots;
mod spread;
mod stalled_client;
mod stalls;
mod timeouts;
mod tls;
mod watches;
mod whole_state;
mod writers;
