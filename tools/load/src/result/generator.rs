//! Part of a run that concerns one of several generators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Latency, Machine, Packed, RunResult};
use crate::run::whole_ns;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Generator {
    /// Its host.
    pub name: String,
    pub machine: Machine,
    /// Successful operations per second.
    pub rate_per_second: f64,
    /// Latency of all its operations; empty if it was lost.
    pub latency: Packed,
    /// CPU time, as a share of one CPU.
    pub cpu_share: Option<f64>,
    /// Time by which it started after the first generator, as the controller saw it.
    pub start_delay_ns: Option<u64>,
    /// Words that complete "the generator", if it was late, saturated or lost.
    pub fault: Option<String>,
}

impl Generator {
    /// First words of the fault of a generator that started late or stood still.
    pub(crate) const LATE: &str = "was late";

    pub(crate) fn of(
        name: &str,
        run: Option<&RunResult>,
        start_delay: Option<Duration>,
        fault: Option<String>,
    ) -> Generator {
        let cpu_share = run.map(|run| run.generator.total().div_duration_f64(run.duration));
        Generator {
            name: name.to_owned(),
            machine: run.map(|run| run.machine.clone()).unwrap_or_default(),
            rate_per_second: run.map_or(0.0, RunResult::rate_per_second),
            latency: run.map_or_else(Latency::new, RunResult::latency).pack(),
            cpu_share: cpu_share.filter(|share| share.is_finite()),
            start_delay_ns: start_delay.map(whole_ns),
            fault,
        }
    }

    pub(crate) fn was_late(&self) -> bool {
        (self.fault.as_ref()).is_some_and(|fault| fault.starts_with(Generator::LATE))
    }
}
