//! The engine: one replica of the store as a state machine. Internal to Kontiki, without a stable interface.
//!
//! Events go in with the time, and effects come out; a driver performs them. The engine does no I/O, reads no clock and
//! starts no thread, so the same events give the same bytes. Start reading at [`shard::event`].
//!
//! ```text
//! shard                     one replica: the order in which the modules below act
//! raft   wal   checkpoint   consensus | bytes of the log | the state as a file
//! keyspace                  versions, history, transactions, leases, users
//! frame                     record header, checksum, archived body
//! base                      limits, time values, ids, seeded randomness
//! ```

pub mod shard;

pub mod checkpoint;
pub mod raft;
pub mod wal;

pub mod keyspace;

pub mod frame;

pub mod base;
