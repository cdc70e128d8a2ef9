//! Part of a run that concerns one of several generators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Latency, Machine, MemberResult, Packed, RunResult};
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
    /// Median latency of its requests to the leader.
    pub leader_p50_ns: Option<u64>,
    /// CPU time, as a share of one CPU.
    pub cpu_share: Option<f64>,
    /// Time by which it started after the first generator, as the controller saw it.
    pub start_delay_ns: Option<u64>,
    pub fault: Option<GeneratorFault>,
}

/// Reason why a generator has not made its load, in words that complete "the generator".
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum GeneratorFault {
    /// It was saturated or lost. A file has only the words, so each of its faults is read as this one.
    Failed(String),
    /// It started late or stood still.
    Late(String),
}

impl GeneratorFault {
    pub fn text(&self) -> &str {
        let (GeneratorFault::Failed(text) | GeneratorFault::Late(text)) = self;
        text
    }
}

impl Generator {
    pub(crate) fn of(
        name: &str,
        run: Option<&RunResult>,
        start_delay: Option<Duration>,
        fault: Option<GeneratorFault>,
    ) -> Generator {
        let cpu_share = run.map(|run| run.generator.total().div_duration_f64(run.duration));
        Generator {
            name: name.to_owned(),
            machine: run.map(|run| run.machine.clone()).unwrap_or_default(),
            rate_per_second: run.map_or(0.0, RunResult::rate_per_second),
            latency: run.map_or_else(Latency::new, RunResult::latency).pack(),
            leader_p50_ns: run
                .and_then(RunResult::leader)
                .and_then(MemberResult::p50_ns),
            cpu_share: cpu_share.filter(|share| share.is_finite()),
            start_delay_ns: start_delay.map(whole_ns),
            fault,
        }
    }

    pub(crate) fn was_late(&self) -> bool {
        matches!(self.fault, Some(GeneratorFault::Late(_)))
    }
}
