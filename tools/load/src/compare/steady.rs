//! Steady load: puts over TLS to a filled store, with watchers of all keys and regular compactions.
//!
//! Owns its flags, the length of a run, and the counters that are read from the members at both ends of the run.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::CompareError;
use super::load::Load;
use super::point::{Connections, Pace, Point, SteadyLoad};
use super::side::Fresh;
use crate::cluster::{Cluster, Kind};
use crate::flags::{check_compact_every, check_rate, duration};
use crate::output::note;
use crate::report::pairs::distinct;
use crate::result::{CHECKPOINTS_MIN, CpuCost, RunResult, Steady};
use crate::run::{self, Background, RunError, RunSpec};
use crate::wire::Access;
use crate::workload;

/// Quota of both sides. A store holds the puts of two compaction intervals, which may exceed the default on a fast machine.
pub(super) const QUOTA_FLAG: &str = "--quota-backend-bytes=8589934592";
/// Longest run that only finds the highest rate of etcd.
pub(super) const SEARCH_TIME_MAX: Duration = Duration::from_secs(20);
/// Limit of the extensions of a run that lacks checkpoints. Each adds a quarter of the planned time.
const EXTENSIONS_MAX: usize = 12;
const CHECKPOINTS_METRIC: &str = "etcd_debugging_snap_save_total_duration_seconds_count";
/// Limit of reads of one page. A read may time out at a saturated member.
const METRICS_ATTEMPTS_MAX: usize = 15;
/// Thread of the root shard.
const SHARD_THREAD: &str = "core-0";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Level {
    /// A closed loop with --in-flight puts.
    Saturated,
    /// An open loop at half of etcd's saturated rate, or at --rate.
    Half,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Steady load")]
pub(super) struct SteadyFlags {
    /// Compares puts to a filled store, with TLS for clients and peers, watchers of all keys, and compactions. Changes
    /// the defaults to --members 3 --placement free --in-flight 1000 --keys 10000 --watchers 3.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LEVELS", conflicts_with_all = ["operations", "measures", "measures_only"])]
    steady: Vec<Level>,
    /// Puts per second of `--steady half` [default: half of etcd's saturated rate].
    #[arg(long, requires = "steady")]
    rate: Option<u32>,
    /// Interval of compactions. Each keeps the history of the last interval.
    #[arg(long, value_parser = duration, default_value = "5s", requires = "steady")]
    compact_every: Duration,
    /// Extends a saturated run of kontiki, to about four times its length at most, until each member has written this
    /// many checkpoints [default: 2; with --duration 0].
    #[arg(long, requires = "steady")]
    checkpoints: Option<u64>,
}

impl SteadyFlags {
    pub(super) fn is_on(&self) -> bool {
        !self.steady.is_empty()
    }

    /// Returns whether a point takes its rate from etcd.
    pub(super) fn needs_etcd(&self) -> bool {
        self.steady.contains(&Level::Half) && self.rate.is_none()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_compact_every(self.compact_every)?;
        match self.rate {
            Some(_) if !self.steady.contains(&Level::Half) => {
                Err("--rate needs --steady half".to_owned())
            }
            rate => rate.map_or(Ok(()), |rate| check_rate(rate.into())),
        }
    }

    /// Returns the points. The saturated ones come first, because they find the rate of the open loop.
    pub(super) fn points(
        &self,
        in_flight: &[usize],
        connections: Connections,
        value_bytes: usize,
    ) -> Vec<Point> {
        let mut paces = Vec::new();
        if self.steady.contains(&Level::Saturated) {
            paces.extend(in_flight.iter().map(|count| Some(Pace::InFlight(*count))));
        }
        if self.steady.contains(&Level::Half) {
            paces.push(self.rate.map(Pace::PerSecond));
        }
        distinct(paces.into_iter().map(|pace| {
            Point::Steady(SteadyLoad {
                pace,
                connections,
                value_bytes,
            })
        }))
    }
}

impl Fresh<'_> {
    /// Measures a steady load. `rate` applies if the point has no pace.
    pub(super) fn steady(&self, point: &SteadyLoad, rate: f64) -> Result<RunResult, CompareError> {
        let (spec, cluster) = (self.side.spec, self.cluster);
        let error = |error: RunError| self.side.failed(error);
        let mut plan = RunSpec {
            compact_every: Some(spec.steady.compact_every),
            ..self.plan(&Load::of_steady(point, rate, &spec.data))
        };
        let start = || -> Result<_, CompareError> {
            let status = cluster.wait_agreed()?;
            let running = Background::start(plan.clone(), self.side.stop).map_err(error)?;
            Ok((status, running))
        };
        // A put of the fill may time out on new members of etcd. The fill is not measured, so it gets a second attempt.
        let (status, running) = start().or_else(|first| {
            if self.side.stop.load(Ordering::Relaxed) {
                return Err(first);
            }
            note(format_args!("{first}; trying again"));
            start()
        })?;
        kontiki_client::wait(plan.warm_up, || running.is_finished());
        let before = counters(cluster, status.leader());
        let since_begin = || growth(&before, &counters(cluster, status.leader()));
        let mut result = running.join().map_err(error)?;
        let mut steady = since_begin();

        plan.warm_up = Duration::ZERO;
        plan.workload.loads[0].fill = false;
        plan.duration = Duration::from_secs((plan.duration.as_secs() / 4).max(1));
        let wanted = self.checkpoints_wanted(point);
        for _ in 0..EXTENSIONS_MAX {
            if !result.is_clean() || steady.checkpoints_min().is_none_or(|count| count >= wanted) {
                break;
            }
            let mut extension = run::run(&plan, self.side.stop).map_err(error)?;
            // Costs are added by the name of the server.
            self.side.name_servers(&mut result);
            self.side.name_servers(&mut extension);
            result.append(&extension);
            steady = since_begin();
        }

        if cluster.status().term() > status.term() {
            steady.shard_cpu = None;
            result.notes.push("the cluster had an election".to_owned());
        }
        result.notes.extend(watch_failure(&result));
        result.steady = Some(steady);
        Ok(result)
    }

    fn checkpoints_wanted(&self, point: &SteadyLoad) -> u64 {
        let spec = self.side.spec;
        let default = spec.duration.map_or(CHECKPOINTS_MIN, |_| 0);
        match (self.side.options.program.kind, point.pace) {
            (Kind::Kontiki, Some(Pace::InFlight(_))) => spec.steady.checkpoints.unwrap_or(default),
            _ => 0,
        }
    }
}

/// Reads the totals since the start of the members.
fn counters(cluster: &Cluster, leader: Option<usize>) -> Steady {
    let shard_cpu = leader.and_then(|leader| {
        let pid = cluster.server(leader).ok()?.pid();
        CpuCost::of_threads(pid, |name| name == SHARD_THREAD)
    });
    let checkpoints = cluster.members.addresses().into_iter().map(|address| {
        let read = |_| Access::default().metrics(&address.into());
        let page = (0..METRICS_ATTEMPTS_MAX).find_map(read)?;
        Some(page.sum(CHECKPOINTS_METRIC)? as u64)
    });
    Steady {
        checkpoints: checkpoints.collect(),
        shard_cpu,
    }
}

fn growth(before: &Steady, after: &Steady) -> Steady {
    let cpu = before.shard_cpu.zip(after.shard_cpu);
    let counts = before.checkpoints.iter().zip(&after.checkpoints);
    Steady {
        checkpoints: counts
            .map(|(before, after)| (*after)?.checked_sub((*before)?))
            .collect(),
        shard_cpu: cpu.map(|(before, after)| after.since(before)),
    }
}

/// Returns a warning if a watcher ended or missed events. The errors themselves fail the comparison.
fn watch_failure(result: &RunResult) -> Option<String> {
    let (_, code, _) = result
        .each_error()
        .find(|(name, ..)| *name == workload::Kind::Event.name())?;
    Some(format!(
        "the watchers did not receive all events ({code}), so this run had less work per put; \
         if they fell behind a compaction, raise --compact-every"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::{Spec, judge};
    use super::*;

    /// Goal: --steady changes the defaults, and other comparisons keep theirs.
    #[test]
    fn defaults() {
        let check = |line, expected| {
            let spec: Spec = crate::flags::parsed(line).expect("valid");
            let seconds = spec.duration().as_secs();
            assert_eq!(
                (
                    spec.servers.members,
                    seconds,
                    spec.data.watchers,
                    spec.points().len()
                ),
                expected
            );
        };
        check("", (1, 8, 1_000, 7));
        check("--steady half,saturated", (3, 60, 3, 2));
        check("--steady half --members 5 --duration 9s", (5, 9, 3, 1));
    }

    /// Goal: only errors of watchers cause the warning about events.
    #[test]
    fn lost_events_are_flagged() {
        let mut run = judge::tests::result(&[("put", 5), ("watch event", 5)]);
        run.operations[0].add_error("Unavailable", "gone");
        assert_eq!(watch_failure(&run), None);
        run.operations[1].add_error("watch cancelled", "");
        assert!(watch_failure(&run).is_some_and(|note| note.contains("(watch cancelled)")));
    }
}
