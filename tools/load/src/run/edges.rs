//! Actual begin and end of an open loop's measured part.
//!
//! Operations count by their planned start, and a slow server completes them later. Rate and CPU time must cover
//! exactly these operations: from the end of the warm-up's backlog to the last success. A server that keeps up does not
//! move the edges. Written by the load threads, read by the main thread.

use std::sync::atomic::AtomicU64;

/// Observed edges, in nanoseconds of the run.
#[derive(Debug)]
pub(super) struct Edges {
    /// Earliest time at which a thread had sent all operations of the warm-up; `u64::MAX` before it.
    pub(super) begin_ns: AtomicU64,
    /// Last success of an operation of the measured part; zero before the first.
    pub(super) end_ns: AtomicU64,
}

impl Edges {
    pub(super) fn new() -> Edges {
        Edges {
            begin_ns: AtomicU64::new(u64::MAX),
            end_ns: AtomicU64::new(0),
        }
    }
}
