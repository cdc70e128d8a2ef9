//! One run of one side of a comparison: new members, the measurement, and the details of the result.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use kontiki_harness::client::block_on;

use super::load::Load;
use super::optimum::Samples;
use super::point::Point;
use super::{CompareError, Spec, baseline, judge};
use crate::cluster::{Cluster, ClusterOptions, Placement};
use crate::flags::Failure;
use crate::measure::cpu::MachineTime;
use crate::measure::machine_cpus;
use crate::result::{CpuCost, Pairing, RunResult};
use crate::run::{self, RunSpec};
use crate::workload::{KEY_BYTES, Kind};

/// Detail of each run: the CPU usage of other processes.
pub(super) const OTHERS_DETAIL: &str = "CPU of others, % of all CPUs";
/// Detail of each run: the time that a virtual machine waited for its host.
const STOLEN_DETAIL: &str = "stolen by the hypervisor, % of all CPUs";

/// Plan of one run of one side.
pub(super) struct Side<'a> {
    pub(super) spec: &'a Spec,
    pub(super) options: &'a ClusterOptions,
    pub(super) pairing: Pairing,
    pub(super) stop: &'a Arc<AtomicBool>,
}

/// Side with its new members.
pub(super) struct Fresh<'a> {
    pub(super) side: &'a Side<'a>,
    pub(super) cluster: &'a Cluster,
}

impl Side<'_> {
    /// Measures a point on new members. `rate` is that of an open loop.
    pub(super) fn run(&self, point: &Point, rate: f64) -> Result<RunResult, CompareError> {
        let cluster = &Cluster::start(self.options)?;
        if self.options.placement == Placement::Spread {
            cluster.seat_leader(self.stop)?;
        }
        let led_before = cluster.status().leader();
        let shares =
            || Shares::read(cluster).map_err(|error| Failure::from(format!("CPU time: {error}")));
        let before = shares()?;
        let mut result = Fresh {
            side: self,
            cluster,
        }
        .measure(point, rate)?;
        let after = shares()?;
        if result.is_clean() && result.steady.is_none() {
            // The notes of a good run are of no interest in a comparison.
            result.notes.clear();
        }
        let program = &self.options.program;
        result.target.program = program.kind.to_string();
        result.target.version.clone_from(&program.version);
        result.target.members = cluster.size() as u32;
        result.pairing = Some(self.pairing.clone());
        self.name_servers(&mut result);
        let cpus = cluster.cpus();
        let cpu = |cpu: &Option<usize>| cpu.map_or("any".to_owned(), |cpu| cpu.to_string());
        let mut workers = 0.0;
        for pid in cluster.pids() {
            let time = CpuCost::of_threads(pid, |name| name.starts_with("iou-wrk-"));
            workers += time.unwrap_or_default().total().as_secs_f64();
        }
        let target = &mut result.target;
        target.add(
            "members on CPUs",
            cpus.iter().map(cpu).collect::<Vec<_>>().join(", "),
        );
        target.add("flags", self.options.flags.join(" "));
        target.add(
            "CPU of living io_uring workers since the start, s",
            format!("{workers:.2}"),
        );
        target.add(
            OTHERS_DETAIL,
            format!("{:.1}", before.others(&after) * 100.0),
        );
        target.add(
            STOLEN_DETAIL,
            format!("{:.1}", before.stolen(&after) * 100.0),
        );
        target.add(
            "leader",
            judge::leader(led_before, cluster.status().leader(), &cpus),
        );
        Ok(result)
    }

    /// Gives each server of a result a name of its own.
    pub(super) fn name_servers(&self, result: &mut RunResult) {
        for (index, server) in result.servers.iter_mut().enumerate() {
            server.name = format!("{} {}", self.options.program.kind, index + 1);
        }
    }

    /// Returns an error that fails this run, and not the whole comparison.
    pub(super) fn failed(&self, why: impl ToString) -> CompareError {
        let Pairing { side, point, .. } = &self.pairing;
        CompareError::Marred(format!("{side}, {point}: {}", why.to_string()))
    }
}

impl Fresh<'_> {
    fn measure(&self, point: &Point, rate: f64) -> Result<RunResult, CompareError> {
        let (spec, data) = (self.side.spec, &self.side.spec.data);
        let run = |load: &Load| self.load(load);
        let failed = |why| self.side.failed(why);
        match point {
            Point::Closed(closed) => run(&closed.load(data)),
            Point::Open(_, connections) => run(&Load::of_rate(rate, *connections, data)),
            Point::Steady(steady) => self.steady(steady, rate),
            Point::OneClient => self.one_client(),
            Point::Idle { clients } => block_on(self.idle(*clients)).map_err(failed),
            Point::WatchMemory => block_on(self.idle_watches()).map_err(failed),
            Point::WatchEvents(fan_out, connections) => {
                run(&Load::of_fan_out(fan_out, *connections, true, data))
            }
            Point::WatchedPuts(fan_out, connections) => {
                baseline::watched_puts(fan_out, *connections, data, run)
            }
            Point::LeaseExpiries(connections) => {
                baseline::lease_expiries(*connections, data, spec.duration(), run)
            }
        }
    }

    fn load(&self, load: &Load) -> Result<RunResult, CompareError> {
        let side = &self.side.pairing.side;
        run::run(&self.plan(load), self.side.stop)
            .map_err(|error| CompareError::Other(format!("{side}: {error}").into()))
    }

    pub(super) fn plan(&self, load: &Load) -> RunSpec {
        let spec = self.side.spec;
        let mut workload = load.workload.clone();
        if workload.does(Kind::Expiry) {
            // Each thread sees the ends of its own leases.
            workload.watchers = spec.threads as u64;
        }
        RunSpec {
            label: self.side.pairing.side.clone(),
            access: self.cluster.access.clone(),
            leader_only: load.leader_only,
            connections: load.connections,
            threads: spec.threads,
            warm_up: spec.warm_up.max(load.warm_up_min),
            duration: spec.duration(),
            server_pids: self.cluster.pids(),
            ..RunSpec::new(self.cluster.endpoints(), workload, load.shape)
        }
    }

    /// Runs one client at the leader, and measures disk and network before and after it.
    fn one_client(&self) -> Result<RunResult, CompareError> {
        let (cluster, data) = (self.cluster, &self.side.spec.data);
        let leader = cluster.status().leader();
        let cpu = cluster.cpus()[leader.ok_or_else(|| self.side.failed("no leader"))?];
        let mut samples = Samples::default();
        let mut take = || {
            let taken = samples.take(cluster.members.home(), KEY_BYTES + data.value_bytes, cpu);
            taken.map_err(|error| {
                self.side
                    .failed(format!("measuring disk and network: {error}"))
            })
        };
        take()?;
        let mut result = self.load(&Load::of_one_client(data))?;
        take()?;
        let optimum = samples.optimum(cluster.size()).expect("measured twice");
        let mut detail = |name, ns| result.target.add(name, format!("{:.1}", ns as f64 / 1e3));
        detail("round trip alone, us", optimum.round_trip.summary().p50_ns);
        detail("sync alone, us", optimum.sync.summary().p50_ns);
        detail("shortest possible commit, us", optimum.commit_ns());
        result.optimum = Some(optimum);
        Ok(result)
    }
}

/// CPU times of the machine and of known processes, at one moment.
struct Shares {
    at: Instant,
    machine: MachineTime,
    known: Duration,
}

impl Shares {
    fn read(cluster: &Cluster) -> std::io::Result<Shares> {
        let mut known = CpuCost::of_process(std::process::id())?.total();
        for pid in cluster.pids() {
            known += CpuCost::of_process(pid)?.total();
        }
        Ok(Shares {
            at: Instant::now(),
            machine: MachineTime::read()?,
            known,
        })
    }

    /// Returns the share of all CPUs that other processes used until `later`.
    fn others(&self, later: &Shares) -> f64 {
        let machine = later.machine.busy.saturating_sub(self.machine.busy);
        let known = later.known.saturating_sub(self.known);
        self.share(later, machine.saturating_sub(known))
    }

    /// Returns the share of all CPUs that the hypervisor withheld until `later`.
    fn stolen(&self, later: &Shares) -> f64 {
        let stolen = later.machine.stolen.saturating_sub(self.machine.stolen);
        self.share(later, stolen)
    }

    fn share(&self, later: &Shares, time: Duration) -> f64 {
        time.div_duration_f64(later.at - self.at) / machine_cpus() as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the share of others is what the machine did beside those known, over all CPUs.
    #[test]
    fn share_of_others() {
        let start = Instant::now();
        let before = Shares {
            at: start,
            machine: MachineTime {
                busy: Duration::from_secs(5),
                stolen: Duration::from_secs(7),
            },
            known: Duration::from_secs(1),
        };
        let later = Shares {
            at: start + Duration::from_secs(10),
            machine: MachineTime {
                busy: Duration::from_secs(9),
                stolen: Duration::from_secs(9),
            },
            known: Duration::from_secs(4),
        };
        let cpus = machine_cpus();
        assert!((before.others(&later) - 0.1 / cpus as f64).abs() < 1e-9);
        assert!((before.stolen(&later) - 0.2 / cpus as f64).abs() < 1e-9);
    }
}
