//! Tests of the node that can share a process. They are one program, because each program links the whole node.

mod config;
mod disk_full;
mod log;
mod rpc;
mod transport;
mod wakes;
