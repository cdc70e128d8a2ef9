//! Load generator for any etcd v3 endpoint. Measures latency, errors, and the cost of the servers.
//!
//! ```text
//! cli        flags     connect         subcommands and files of results; values of flags; flags of etcdctl
//! benchmark                            a deployed cluster with its hosts, in one report
//! capture                              a cluster's workload as a file
//! compare                              kontiki beside etcd, in alternating runs
//! elections  failover  slow            spurious elections; failed members; a slow follower
//! experiment cluster                   common flags, result and report of these three; servers under control
//! generators                           load from other hosts
//! run                                  one run of load from start to result
//! report     progress                  text, HTML, CSV and HdrHistogram logs; the time left
//! shape      workload                  start times of operations; their choice and bytes
//! measure    result                    histograms during a run; results and their files
//! wire                                 HTTP/2 and gRPC client without blocking calls
//! ```
//!
//! Must never link the server, so that its mistakes cannot hide from the load. Must never send to an address that it was
//! not given.

#![allow(
    clippy::disallowed_methods,
    reason = "real clocks, sockets and processes are what this crate is about"
)]
// These macros panic when the reader has closed the pipe; `output` does not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod benchmark;
mod capture;
pub mod cli;
pub mod cluster;
pub mod compare;
mod connect;
pub mod elections;
pub mod experiment;
pub mod failover;
pub mod flags;
pub mod generators;
pub mod measure;
mod output;
mod progress;
pub mod report;
pub mod result;
pub mod run;
pub mod shape;
pub mod slow;
pub mod wire;
pub mod workload;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use kontiki_harness::history;

/// Locks a mutex even after a panic, which leaves each state of this crate valid.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
