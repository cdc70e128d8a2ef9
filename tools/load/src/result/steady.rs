//! Figures of a steady load that other runs do not have.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CpuCost, Interval, OpResult, RunResult, Summary, us_per};

/// Checkpoints that a run needs to show a sustained rate.
pub const CHECKPOINTS_MIN: u64 = 2;

/// Work of the members during the measured part.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Steady {
    /// Checkpoints that each member completed; `None` if its metrics do not tell. For etcd, these are Raft snapshots.
    pub checkpoints: Vec<Option<u64>>,
    /// CPU time of the leader's shard thread; `None` for etcd, and after an election.
    pub shard_cpu: Option<CpuCost>,
}

impl Steady {
    /// Returns the fewest checkpoints of a member; `None` if a count is unknown.
    pub fn checkpoints_min(&self) -> Option<u64> {
        self.checkpoints.iter().copied().min().flatten()
    }

    pub(super) fn plus(&self, next: &Steady) -> Steady {
        let both = self.checkpoints.iter().zip(&next.checkpoints);
        Steady {
            checkpoints: both.map(|(a, b)| (*a)?.checked_add((*b)?)).collect(),
            shard_cpu: self.shard_cpu.zip(next.shard_cpu).map(|(a, b)| a.plus(b)),
        }
    }
}

impl RunResult {
    /// Returns the CPU time of the leader's shard thread per put, in microseconds.
    pub fn shard_us_per_put(&self) -> Option<f64> {
        us_per(self.steady.as_ref()?.shard_cpu?.total(), self.count())
    }

    /// Returns the fewest puts in a whole second of a steady load.
    pub fn puts_of_worst_second(&self) -> Option<u64> {
        let series = &self.steady_puts()?.series;
        // A second without a response has no interval.
        if series.last()?.second as usize >= series.len() {
            return Some(0);
        }
        // The first second lacks the puts that started in the warm-up.
        let whole = series[1..]
            .iter()
            .filter(|each| each.length >= Duration::from_secs(1));
        whole.map(Interval::count).min()
    }

    /// Returns the latency of the puts in the second of a steady load that has the highest p99.
    pub fn latency_of_worst_second(&self) -> Option<&Summary> {
        let series = self.steady_puts()?.series.iter();
        series
            .map(|each| each.latency.summary())
            .max_by_key(|each| each.p99_ns)
    }

    fn steady_puts(&self) -> Option<&OpResult> {
        self.steady.as_ref().and(self.counted().next())
    }
}
