//! Work on bytes that leaves the shard's core: packing, and the encoding of checkpoints.
//!
//! A job is a pure function of immutable handles, so a worker runs it on any thread. The driver says whether it has workers
//! for jobs. If it has none, the shard runs the same jobs itself, in slices. Results may come late and in any order, but
//! each must come.

use super::Shard;
use crate::base::limits::{PACKING_OFFLOADED_BUDGET_DIVISOR, PACKING_OFFLOADED_BYTES_MAX};
use crate::checkpoint::{EncodeJob, Encoded};
use crate::keyspace::Keyspace;
use crate::keyspace::reclaim::pack_job::{PackBatch, PackedBatch};
use crate::keyspace::steps::Steps;

#[derive(Debug)]
pub enum WorkerJob {
    Pack(PackBatch),
    Encode(Box<EncodeJob>),
}

#[derive(Debug)]
pub enum WorkerResult {
    Packed(PackedBatch),
    Encoded(Box<Encoded>),
}

impl WorkerJob {
    /// Takes about a millisecond, unless a single value needs more.
    #[must_use]
    pub fn run(self) -> WorkerResult {
        match self {
            WorkerJob::Pack(batch) => WorkerResult::Packed(batch.run()),
            WorkerJob::Encode(job) => WorkerResult::Encoded(Box::new(job.run())),
        }
    }
}

/// Returns the size of the values that workers may be packing for a shard with this part of the budget.
pub(super) fn offloaded_bytes_max(budget_bytes: u64) -> u64 {
    PACKING_OFFLOADED_BYTES_MAX.min(budget_bytes / PACKING_OFFLOADED_BUDGET_DIVISOR)
}

/// Adds the batches that packing has left to workers.
pub(super) fn take_pack_jobs(keyspace: &mut Keyspace, jobs: &mut Vec<WorkerJob>) {
    jobs.extend(std::iter::from_fn(|| keyspace.next_pack_batch()).map(WorkerJob::Pack));
}

impl Shard {
    /// Sets whether jobs go to workers. Packing follows from the next tick on.
    pub fn set_offloading(&mut self, offloads: bool) {
        self.offloads = offloads;
    }

    pub(super) fn plan_offloading(&mut self) {
        let shard_count = self.settings.prefixes.shard_count() as u64;
        let budget_bytes = self.settings.memory_budget_bytes / shard_count;
        let size_bytes = u64::from(self.offloads) * offloaded_bytes_max(budget_bytes);
        self.state.keyspace.offload_packing(size_bytes);
        if let Some(received) = self.storage.checkpoints.incoming.keyspace_mut() {
            received.offload_packing(size_bytes);
        }
    }

    /// Takes the result of a job. That of a replaced keyspace or of a failed checkpoint is dropped.
    #[cold]
    pub(super) fn job_done(&mut self, result: WorkerResult, steps: &mut Steps) {
        match result {
            WorkerResult::Packed(batch) => {
                if let Some(batch) = self.state.keyspace.accept_packed(batch, steps)
                    && let Some(received) = self.storage.checkpoints.incoming.keyspace_mut()
                {
                    received.accept_packed(batch, steps);
                }
            }
            WorkerResult::Encoded(encoded) => self.storage.checkpoints.encoded(*encoded),
        }
    }
}
