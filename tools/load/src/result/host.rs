//! Disturbances of the generator and its machine. They stand beside the latencies, and are never subtracted.

use serde::{Deserialize, Serialize};

use super::RunResult;

/// Highest CPU usage of other processes in an undisturbed run, in percent of all CPUs.
const OTHERS_PERCENT_MAX: f64 = 10.0;

/// Disturbances during the measured part. With several threads, each figure is the highest among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The generator neither ran nor waited for a CPU: its process or the machine stood still.
    pub pauses: Stalled,
    pub cpu_waits: Stalled,
    /// The generator ran, without polling its sockets.
    pub long_turns: Stalled,
    /// Time that the hypervisor withheld, as the mean of all CPUs; `None` if the run was too short to tell.
    pub stolen_ns: Option<u64>,
    /// CPU time of processes other than generator and members, as the mean of all CPUs; `None` if it is unknown.
    pub others_ns: Option<u64>,
}

/// Stalls of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stalled {
    pub count: u64,
    pub total_ns: u64,
    pub longest_ns: u64,
}

impl Host {
    /// Adds a thread of the same run.
    pub(crate) fn with_thread(self, other: Host) -> Host {
        self.join(other, |a, b| Stalled {
            count: a.count.max(b.count),
            total_ns: a.total_ns.max(b.total_ns),
            longest_ns: a.longest_ns.max(b.longest_ns),
        })
    }

    /// Adds a later run.
    pub(super) fn plus(self, next: Host) -> Host {
        self.join(next, Stalled::plus)
    }

    fn join(self, other: Host, join: fn(Stalled, Stalled) -> Stalled) -> Host {
        let add = |a: Option<u64>, b: Option<u64>| a?.checked_add(b?);
        Host {
            pauses: join(self.pauses, other.pauses),
            cpu_waits: join(self.cpu_waits, other.cpu_waits),
            long_turns: join(self.long_turns, other.long_turns),
            stolen_ns: add(self.stolen_ns, other.stolen_ns),
            others_ns: add(self.others_ns, other.others_ns),
        }
    }
}

impl Stalled {
    pub(crate) fn record_ns(&mut self, length_ns: u64) {
        *self = self.plus(Stalled {
            count: 1,
            total_ns: length_ns,
            longest_ns: length_ns,
        });
    }

    fn plus(self, other: Stalled) -> Stalled {
        Stalled {
            count: self.count.saturating_add(other.count),
            total_ns: self.total_ns.saturating_add(other.total_ns),
            longest_ns: self.longest_ns.max(other.longest_ns),
        }
    }
}

impl RunResult {
    /// Returns a time as a share of the measured part.
    pub(crate) fn share_of(&self, time_ns: u64) -> f64 {
        self.per_second(time_ns) / 1e9
    }
}

/// Warns of runs in which other processes were busy. `percents` has their share of all CPUs in each run.
pub(crate) fn busy_warning(percents: &[Option<f64>]) -> Option<String> {
    let disturbed = percents
        .iter()
        .flatten()
        .filter(|percent| **percent > OTHERS_PERCENT_MAX);
    let highest = disturbed.clone().copied().reduce(f64::max)?;
    Some(match percents.len() {
        1 => format!(
            "other processes used {highest:.0} % of this machine's CPUs: the figures are unreliable"
        ),
        all => format!(
            "in {} of {all} runs other processes used more than {OTHERS_PERCENT_MAX} % of the CPUs, up to {highest:.0} %: \
             the figures of these runs are unreliable",
            disturbed.count()
        ),
    })
}
