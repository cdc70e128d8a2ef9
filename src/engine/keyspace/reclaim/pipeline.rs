//! Jobs of packing for a restore or an import, which may wait for their results.
//!
//! A result is taken when a fixed number of batches follow it. So the outcome depends on no thread and on no timing.

use std::collections::VecDeque;
use std::fmt;

use super::pack_job::{Offloaded, PackBatch, PackedBatch};

/// Batches in flight: two for each of the most workers.
const BATCHES_MAX: usize = 16;

/// Call that waits for the results of a batch.
pub type AwaitBatch = Box<dyn FnOnce() -> PackedBatch + Send>;

pub struct Pipeline {
    start: fn(PackBatch) -> AwaitBatch,
    running: VecDeque<AwaitBatch>,
}

impl Pipeline {
    /// `start` begins to run a batch on any thread.
    #[must_use]
    pub fn new(start: fn(PackBatch) -> AwaitBatch) -> Pipeline {
        let running = VecDeque::new();
        Pipeline { start, running }
    }

    /// Starts the full batches, and waits for the oldest if enough are in flight. At the end, it does both for any batch.
    pub(in crate::keyspace) fn next(
        &mut self,
        offloaded: &mut Offloaded,
        is_end: bool,
    ) -> Option<PackedBatch> {
        let count = offloaded.unsent.len().saturating_sub(usize::from(!is_end));
        self.running
            .extend(offloaded.unsent.drain(..count).map(self.start));
        let is_due = is_end || self.running.len() > BATCHES_MAX;
        Some(self.running.pop_front_if(|_| is_due)?())
    }
}

impl Default for Pipeline {
    /// Runs each batch on the caller's thread.
    fn default() -> Pipeline {
        Pipeline::new(|batch| Box::new(|| batch.run()))
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pipeline of {} batches", self.running.len())
    }
}
