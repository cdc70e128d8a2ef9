//! Counters of one thread.

use crate::result::OpResult;
use crate::workload::{Kind, PrefixKind};

/// Counts of a thread for one second of the measured part.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) second: u32,
    pub(crate) kinds: Vec<(PrefixKind, OpResult)>,
}

/// Counters of one thread since it last handed them over, by load and kind. Absent kinds need no histogram.
#[derive(Debug, Default)]
pub(crate) struct Tally(Vec<[Option<OpResult>; Kind::ALL.len()]>);

impl Tally {
    pub(crate) fn of(&mut self, PrefixKind { load, kind }: PrefixKind) -> &mut OpResult {
        if load >= self.0.len() {
            self.0.resize_with(load + 1, Default::default);
        }
        self.0[load][kind as usize].get_or_insert_with(|| OpResult::new(kind.name()))
    }

    /// Counts a success.
    pub(crate) fn done(&mut self, operation: PrefixKind, latency_ns: u64) {
        self.of(operation).latency.record_ns(latency_ns);
    }

    /// Counts a failure.
    pub(crate) fn failed(&mut self, operation: PrefixKind, code: &str, message: &str) {
        self.of(operation).add_error(code, message);
    }

    /// Returns the counts, and starts again at zero.
    pub(crate) fn hand_over(&mut self, second: u32) -> Sample {
        let mut kinds = Vec::new();
        for (place, counted) in self.0.iter_mut().flatten().enumerate() {
            let (load, kind) = (place / Kind::ALL.len(), Kind::ALL[place % Kind::ALL.len()]);
            if let Some(counted) = counted
                && counted.count() + counted.error_count() > 0
            {
                kinds.push((PrefixKind { load, kind }, counted.clone()));
                counted.latency.clear();
                counted.errors.clear();
                (counted.timed_out, counted.misses, counted.conflicts) = (0, 0, 0);
            }
        }
        Sample { second, kinds }
    }
}
