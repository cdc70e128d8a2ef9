//! Jobs of packing: the compression of one version, as a pure function of immutable handles.
//!
//! ```text
//! choose a version -> PackJob -> run, here or in a batch on a worker -> PackResult -> accept, if it still fits
//! ```
//!
//! A job drops its handles when it ends. Its result names the version and the base by their revisions. Both are committed,
//! so a revision means one value for the life of a keyspace.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::limits::{PACKING_JOB_BYTES, PACKING_JOB_VERSIONS};
use crate::keyspace::Keyspace;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{DIFFERENCE_STEPS, HANDLE_STEPS, PUT_STEPS, Steps};
use crate::keyspace::value::packed::Bases;
use crate::keyspace::value::record::{Key, Record};

/// Attempt to pack a version: as a difference first, and then alone.
#[derive(Debug)]
pub(in crate::keyspace) struct PackJob {
    pub(in crate::keyspace) key: Key,
    /// Plain, or packed alone.
    pub(in crate::keyspace) record: Record,
    pub(in crate::keyspace) base: Option<(Record, Bases)>,
    /// [`Record::untried_bytes`] at the time of the choice.
    pub(in crate::keyspace) untried_bytes: u64,
    pub(in crate::keyspace) tries_alone: bool,
}

#[derive(Debug)]
pub(in crate::keyspace) struct PackResult {
    pub(in crate::keyspace) key: Key,
    pub(in crate::keyspace) revision: Revision,
    /// Base that was tried.
    pub(in crate::keyspace) base: Option<Revision>,
    pub(in crate::keyspace) untried_bytes: u64,
    pub(in crate::keyspace) tries_alone: bool,
    pub(in crate::keyspace) packed: Option<Record>,
}

/// Jobs that leave for a worker together.
#[derive(Debug)]
pub struct PackBatch {
    owner: Arc<()>,
    jobs: Vec<PackJob>,
    load: Load,
}

/// Results of a [`PackBatch`].
#[derive(Debug)]
pub struct PackedBatch {
    owner: Arc<()>,
    results: Vec<PackResult>,
    load: Load,
}

/// Jobs of a keyspace that are with workers, or wait for the driver.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Offloaded {
    /// Tells the batches of this keyspace from those of a replaced one.
    owner: Arc<()>,
    input_bytes_max: u64,
    load: Load,
    pub(super) unsent: VecDeque<PackBatch>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    /// Plain size of the versions and their bases. The results are smaller than the versions.
    input_bytes: u64,
    untried_bytes: u64,
}

impl PackJob {
    pub(in crate::keyspace) fn run(self, steps: &mut Steps) -> PackResult {
        let (plain, size) = (self.record.newest_plain(), self.record.value_bytes());
        let difference = self.base.as_ref().and_then(|(base, chain)| {
            steps.take_many(self.record.expand_steps() + base.expand_steps());
            steps.take_many(DIFFERENCE_STEPS + 2 * Steps::of_bytes(size));
            let size_bytes_max = self.record.stored().len().min(size / 2);
            plain.pack(Some(&base.plain(|| chain.iter())), size_bytes_max)
        });
        let alone = || self.tries_alone.then(|| plain.pack_alone(steps))?;
        PackResult {
            packed: difference.or_else(alone),
            key: self.key,
            revision: self.record.revision(),
            base: self.base.map(|(base, _)| base.revision()),
            untried_bytes: self.untried_bytes,
            tries_alone: self.tries_alone,
        }
    }
}

impl PackBatch {
    /// Compresses the versions. Runs on any thread, and is not sliced.
    #[must_use]
    pub fn run(self) -> PackedBatch {
        let run = |job: PackJob| job.run(&mut Steps::new(usize::MAX));
        PackedBatch {
            owner: self.owner,
            results: self.jobs.into_iter().map(run).collect(),
            load: self.load,
        }
    }
}

impl Offloaded {
    /// Returns an empty set of jobs with no byte limit. The [`Pipeline`](super::pipeline::Pipeline) limits them.
    pub(in crate::keyspace) fn unlimited() -> Offloaded {
        Offloaded {
            input_bytes_max: u64::MAX,
            ..Offloaded::default()
        }
    }

    pub(in crate::keyspace) fn results(&mut self, batch: PackedBatch) -> Vec<PackResult> {
        self.load.input_bytes -= batch.load.input_bytes;
        self.load.untried_bytes -= batch.load.untried_bytes;
        batch.results
    }

    pub(in crate::keyspace) fn is_empty(&self) -> bool {
        self.load.input_bytes == 0
    }

    /// Returns the size of the untried values that workers still hold.
    #[inline]
    pub(in crate::keyspace) fn untried_bytes(&self) -> u64 {
        self.load.untried_bytes
    }

    /// Adds a job to a batch. Returns the job if the limit leaves it to the caller.
    pub(in crate::keyspace) fn offer(
        &mut self,
        job: PackJob,
        steps: &mut Steps,
    ) -> Option<PackJob> {
        let base_bytes = job.base.as_ref().map_or(0, |(base, _)| base.value_bytes());
        let input_bytes = (job.record.value_bytes() + base_bytes) as u64;
        if self.load.input_bytes + input_bytes > self.input_bytes_max {
            return Some(job);
        }
        steps.take_many(HANDLE_STEPS);
        let is_full = |batch: &PackBatch| {
            batch.load.input_bytes >= PACKING_JOB_BYTES || batch.jobs.len() >= PACKING_JOB_VERSIONS
        };
        if self.unsent.back().is_none_or(is_full) {
            self.unsent.push_back(PackBatch {
                owner: Arc::clone(&self.owner),
                jobs: Vec::new(),
                load: Load::default(),
            });
        }
        let batch = self.unsent.back_mut().expect("a batch has room");
        for load in [&mut self.load, &mut batch.load] {
            load.input_bytes += input_bytes;
            load.untried_bytes += job.untried_bytes;
        }
        batch.jobs.push(job);
        None
    }
}

impl Keyspace {
    /// Leaves packing to workers from now on, up to this size of values in flight. The caller must run each batch of
    /// [`Keyspace::next_pack_batch`]. Beyond the limit, [`Keyspace::pack`] runs the jobs itself.
    pub fn offload_packing(&mut self, input_bytes_max: u64) {
        self.packing.offloaded.input_bytes_max = input_bytes_max;
    }

    #[inline]
    pub fn next_pack_batch(&mut self) -> Option<PackBatch> {
        self.packing.offloaded.unsent.pop_front()
    }

    /// Takes the results of a batch, in any order of the batches. Returns those of another keyspace.
    pub fn accept_packed(&mut self, batch: PackedBatch, steps: &mut Steps) -> Option<PackedBatch> {
        let offloaded = &mut self.packing.offloaded;
        if !Arc::ptr_eq(&batch.owner, &offloaded.owner) {
            return Some(batch);
        }
        for mut result in offloaded.results(batch) {
            // The allocator gives freed memory only to the thread that has allocated it.
            result.packed = result.packed.as_ref().map(Record::duplicate);
            let size_bytes = result.packed.as_ref().map_or(0, |it| it.stored().len());
            steps.take_many(PUT_STEPS + Steps::of_bytes(size_bytes));
            let key = result.key.clone();
            self.keys.update(key.bytes(), |versions| {
                let readers = (&self.snapshots, &mut self.dropped);
                self.tally.packed +=
                    u64::from(self.packing.accept(result, versions, readers, self.planted));
            });
        }
        None
    }
}
