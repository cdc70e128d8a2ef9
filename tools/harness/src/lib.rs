//! Parts common to the process-level tests, the benches and the load generator.
//!
//! ```text
//! server     process of a server: start, ready line, signals, end
//! cluster    several servers as the members of one cluster, and their status
//! client     gRPC client for many concurrent calls; `messages` has etcd's messages and paths
//! history    recorded operations, and the checker that judges them: the model of a store for all tests
//! segments   log files of a data directory, seen from outside
//! archive    data directories of released versions
//! sandbox    a machine that refuses system calls
//! ```
//!
//! Works with kontiki and with etcd, through their common interfaces: flags, the ready line of the log, signals, exit
//! codes and the client API. Must never link the server, so that its mistakes cannot hide from the tests.

#![deny(missing_docs)]
#![allow(
    clippy::disallowed_methods,
    reason = "real clocks, sockets and processes are what this crate is about"
)]

pub mod archive;
pub mod client;
pub mod cluster;
pub mod history;
pub mod messages;
pub mod sandbox;
pub mod segments;
pub mod server;
pub mod values;
