//! Counters of one thread.

use crate::result::OpResult;
use crate::workload::Kind;

/// Counts of a thread for one second of the measured part.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) second: u32,
    pub(crate) kinds: Vec<(Kind, OpResult)>,
}

/// Counters of one thread since it last handed them over, by the kind's number. Absent kinds need no histogram.
#[derive(Debug, Default)]
pub(crate) struct Tally([Option<OpResult>; Kind::ALL.len()]);

impl Tally {
    pub(crate) fn of(&mut self, kind: Kind) -> &mut OpResult {
        self.0[kind as usize].get_or_insert_with(|| OpResult::new(kind.name()))
    }

    /// Counts a success.
    pub(crate) fn done(&mut self, kind: Kind, latency_ns: u64) {
        self.of(kind).latency.record_ns(latency_ns);
    }

    /// Counts a failure.
    pub(crate) fn failed(&mut self, kind: Kind, code: &str, message: &str) {
        self.of(kind).add_error(code, message);
    }

    /// Returns the counts, and starts again at zero.
    pub(crate) fn hand_over(&mut self, second: u32) -> Sample {
        let mut kinds = Vec::new();
        for (kind, counted) in Kind::ALL.into_iter().zip(&mut self.0) {
            if let Some(counted) = counted
                && counted.count() + counted.error_count() > 0
            {
                kinds.push((kind, counted.clone()));
                counted.latency.clear();
                counted.errors.clear();
                (counted.timed_out, counted.misses, counted.conflicts) = (0, 0, 0);
            }
        }
        Sample { second, kinds }
    }
}
