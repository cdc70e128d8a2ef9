//! Tests of the engine from outside, and of the simulator. They are one program, so that shared code is compiled once.

mod keyspace;
mod raft;
mod shard;
mod sim;
mod wal;
