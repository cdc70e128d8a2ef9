//! Common frame of subcommands that load given servers: flags, run and results.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::against::Against;
use super::clean::clean;
use super::hosts::Hosts;
use super::outputs::{RunOutputs, check_distinct};
use super::require::{self, Guard};
use crate::connect::ConnectFlags;
use crate::flags::{Failure, at_least, check_compact_every, check_rate, duration, within};
use crate::output::{note, print};
use crate::report::runs::failures;
use crate::result::{ResultFile, RunResult};
use crate::run::{self, RecordClock, RecordSpec, RunError, RunSpec};
use crate::shape::{OPEN_IN_FLIGHT_MAX, RATE_MAX, RampSpec, Shape};
use crate::workload::{KeySpec, Kind, PrefixLoad, ValueSpec, WorkloadSpec, file, value_size};

/// Default number of connections.
const CONNECTIONS: usize = 10;
/// Default duration of the measured part.
const DURATION: Duration = Duration::from_secs(10);
/// Default duration of each run of a comparison.
const PAIRED_DURATION: Duration = Duration::from_secs(3);
/// Longest duration of a run with a given number of operations.
const TOTAL_DURATION_MAX: Duration = Duration::from_secs(3600);
/// Operations per second in the file of a closed loop.
const PRINTED_RATE: f64 = 1_000.0;
/// Limit of rates in a list.
const RATES_MAX: usize = 100;

/// Flags of every load. `W` has those of its workload.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LoadArguments<W: clap::Args = Keys> {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    shape: ShapeArguments,
    #[command(flatten)]
    time: Time,
    #[command(flatten)]
    pub(super) of_workload: W,
    #[command(flatten)]
    data: Data,
    #[command(flatten)]
    against: Against,
    #[command(flatten)]
    hosts: Hosts,
    #[command(flatten)]
    outputs: RunOutputs,
    #[command(flatten)]
    guard: Guard,
    /// Process ids of the servers on this machine, to measure their CPU time and memory.
    #[arg(
        long = "server-pid",
        value_name = "PID",
        value_delimiter = ',',
        help_heading = "Results"
    )]
    server_pids: Vec<u32>,
    /// Records every operation with its times, for `kontiki-load check`.
    #[arg(long, value_name = "FILE", help_heading = "Results")]
    record: Option<PathBuf>,
    /// Declares that no other client writes during the record, so that it must contain every revision.
    #[arg(long, requires = "record", help_heading = "Results")]
    exclusive: bool,
    /// Prints no progress.
    #[arg(long, help_heading = "Results")]
    quiet: bool,
    /// Returns exit code 0 even if operations failed. After an early end it is still 1.
    #[arg(long, help_heading = "Results")]
    allow_errors: bool,
    /// Does not read the members' /metrics each second.
    #[arg(long, help_heading = "Results")]
    no_metrics: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum TargetArgument {
    /// All endpoints.
    All,
    /// Only the leader.
    Leader,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Shape of the load")]
struct ShapeArguments {
    /// Endpoints that get load.
    #[arg(long, value_enum, default_value = "all")]
    target: TargetArgument,
    /// Operations in flight; with --rate their limit [default: 64; with --rate 10000].
    #[arg(long, value_name = "COUNT", conflicts_with = "clients")]
    in_flight: Option<usize>,
    /// Number of connections [default: 10, or --in-flight if that is less].
    #[arg(long, value_name = "COUNT", conflicts_with = "clients")]
    connections: Option<usize>,
    /// Number of clients, each with its own connection and one operation in flight.
    #[arg(long, value_name = "COUNT")]
    clients: Option<usize>,
    /// Operations per second, whether the servers keep up or not. Latency counts from the planned start.
    /// With a list such as 1000,5000,20000, each rate is measured in turn.
    #[arg(long, value_delimiter = ',')]
    rate: Vec<f64>,
    /// Random intervals, as of many independent users, instead of equal ones.
    #[arg(long)]
    poisson: bool,
    /// Searches for the highest rate at which p99 stays below --p99-max, beginning at --rate. Cannot be combined
    /// with --record.
    #[arg(long, conflicts_with = "record")]
    ramp: bool,
    /// Highest 99th percentile for --ramp.
    #[arg(long, value_parser = duration, default_value = "10ms")]
    p99_max: Duration,
    /// Factor between two rates of a ramp.
    #[arg(long, default_value_t = 1.5)]
    growth: f64,
    /// Accuracy of the highest rate, relative to it.
    #[arg(long, default_value_t = 0.05)]
    precision: f64,
    /// Threads of the generator; one is enough unless it uses a whole core.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Binds the generator to one CPU.
    #[arg(long)]
    cpu: Option<usize>,
    /// Polls instead of sleeping, so that the generator's wakes do not count as latency. Each thread needs a CPU of its own.
    #[arg(long)]
    spin: bool,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Time")]
struct Time {
    /// Measured time; with --ramp, of each step [default: 10s; with --against 3s; with --total at most 1h].
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// Time under load before the measurement.
    #[arg(long, value_parser = duration, default_value = "2s")]
    warm_up: Duration,
    /// Number of operations after which the run ends. Sets --warm-up to zero.
    #[arg(long, value_name = "OPERATIONS")]
    total: Option<u64>,
    /// Time limit of one operation after it was sent. With --rate, also the limit of its wait to be sent.
    #[arg(long, visible_alias = "command-timeout", value_parser = duration, default_value = "5s")]
    timeout: Duration,
    /// Sends --timeout with each request, like a client with a deadline.
    #[arg(long)]
    send_timeout: bool,
    /// Time limit to reach an endpoint at the beginning.
    #[arg(long, visible_alias = "dial-timeout", value_parser = duration, default_value = "5s")]
    connect_timeout: Duration,
    /// Time without any connection after which the run ends.
    #[arg(long, value_parser = duration, default_value = "3s")]
    patience: Duration,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct Keys {
    #[command(flatten)]
    space: KeySpec,
    /// Bytes of a value: a number, or the smallest and the largest as 100-2000 or 8kB-12kB.
    #[arg(long, value_parser = value_size, default_value = "256")]
    value_size: ValueSpec,
    /// Puts every key once before the load. Default for loads with reads, swaps or deletions.
    #[arg(long, conflicts_with = "no_fill")]
    fill: bool,
    /// Uses the keys of an earlier load.
    #[arg(long)]
    no_fill: bool,
}

#[derive(Clone, Debug, clap::Args)]
struct Data {
    /// Prints the workload as a file for `kontiki-load run`, and sends nothing.
    #[arg(long)]
    print_workload: bool,
    /// Deletes the keys afterwards, as `kontiki-load clean` does.
    #[arg(long)]
    clean: bool,
    /// Compacts at this interval, so that a long run stays within the quota. Discards the older history of all keys,
    /// also those of other programs.
    #[arg(long, value_name = "INTERVAL", value_parser = duration)]
    compact_every: Option<Duration>,
    /// Seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl LoadArguments {
    /// Returns a workload of `mix` with the settings of the command line.
    pub(super) fn workload(&self, mix: Vec<(Kind, f64)>) -> PrefixLoad {
        let keys = self.of_workload.space.clone();
        let mut load = PrefixLoad::new(mix, keys, self.of_workload.value_size, self.data.seed);
        load.fill = self.of_workload.fill || (load.needs_keys() && !self.of_workload.no_fill);
        load
    }

    /// Runs the load of a subcommand.
    pub(super) fn run(&self, load: PrefixLoad) -> Result<(), Failure> {
        at_least("--keys", load.keys.count, 1)?;
        self.run_workload(load.into())
    }
}

impl<W: clap::Args> LoadArguments<W> {
    /// Sets the rates, as `--rate` does.
    pub(super) fn set_rates(&mut self, rates: Vec<f64>) {
        self.shape.rate = rates;
    }

    pub(super) fn seed(&self) -> u64 {
        self.data.seed
    }

    /// Prints a workload at the first rate. A closed loop has none.
    fn print(&self, mut workload: WorkloadSpec) -> Result<(), Failure> {
        let rate = self.shape.rate.first().copied().or(workload.stated_rate);
        rate.map(check_rate).transpose()?;
        let factor = rate.unwrap_or(PRINTED_RATE) / workload.weight_sum();
        for load in &mut workload.loads {
            load.mix
                .iter_mut()
                .for_each(|(_, weight)| *weight *= factor);
            if workload.stated_rate.is_none() {
                load.name.clone_from(&workload.prefix);
            }
        }
        Ok(print(&file::text(&workload.loads, |_, _| None))?)
    }

    /// Returns whether the load is an open loop.
    pub(super) fn has_rate(&self) -> bool {
        !self.shape.rate.is_empty()
    }

    /// Returns the duration with the warm-up; `None` if the number of operations ends the run.
    pub(super) fn span(&self) -> Option<Duration> {
        match self.time.total {
            Some(_) => None,
            None => Some(self.time.warm_up + self.duration()),
        }
    }

    fn duration(&self) -> Duration {
        match (self.time.duration, self.time.total) {
            (Some(duration), _) => duration,
            (None, Some(_)) => TOTAL_DURATION_MAX,
            (None, None) if self.against.is_given() => PAIRED_DURATION,
            (None, None) => DURATION,
        }
    }

    /// Threads of the generator.
    pub(super) fn threads(&self) -> usize {
        self.shape.threads
    }

    /// Runs the workload, and delivers the result.
    pub(super) fn run_workload(&self, workload: WorkloadSpec) -> Result<(), Failure> {
        if self.data.print_workload {
            return self.print(workload);
        }
        let mut spec = self.spec(workload)?;
        if let Some(cpu) = self.shape.cpu {
            crate::measure::cpu::bind_to_cpu(cpu)
                .map_err(|error| format!("--cpu {cpu}: {error}"))?;
        }
        let saved = self.saved()?;
        self.outputs.prepare()?;
        spec.generators = self.hosts.start(&spec)?;
        let sides = self.against.sides(spec, &self.guard.label)?;
        let stop = stop_at_signals()?;
        let measured = match &sides[..] {
            [spec] => self.measure(spec, &stop),
            both => self.against.measure(both, &self.shape.rate, &stop),
        };
        let may_have_written = matches!(
            measured,
            Ok(_) | Err(RunError::Preparation(_) | RunError::System(_))
        );
        let mut judged = measured
            .map_err(Failure::from)
            .and_then(|runs| self.judge(runs, &saved));
        for spec in sides.iter().filter(|_| self.data.clean && may_have_written) {
            match (
                clean(&spec.endpoints, &spec.access, &spec.workload.prefix),
                &judged,
            ) {
                (Err(error), Err(_)) => note(format_args!("kontiki-load: {error}")),
                (Err(error), Ok(_)) => judged = Err(error),
                (Ok(()), _) => {}
            }
        }
        judged
    }

    /// Reads the runs of `--baseline`.
    fn saved(&self) -> Result<Vec<RunResult>, Failure> {
        let Some(path) = self
            .guard
            .baseline(self.against.is_given(), &self.outputs)?
        else {
            return Ok(Vec::new());
        };
        let runs = ResultFile::read(&path)?.runs;
        if let Some(record) = &self.record {
            check_distinct(&path, record)?;
        }
        if runs.is_empty() || runs.iter().any(|run| run.pairing.is_some()) {
            return Err(format!(
                "{} is not the result of one load; save one with --json",
                path.display()
            )
            .into());
        }
        Ok(runs)
    }

    fn measure(&self, spec: &RunSpec, stop: &Arc<AtomicBool>) -> Result<Vec<RunResult>, RunError> {
        if self.shape.ramp {
            return Ok(vec![run::ramp(spec, self.ramp(), stop)?]);
        }
        let mut runs = vec![run::run(spec, stop)?];
        for rate in self.shape.rate.iter().skip(1) {
            let missing = format!("{rate}/s was not measured");
            match run::run_next(&mut runs, &spec.step(*rate, false), stop, &missing)? {
                Some(run) => runs.push(run),
                None => break,
            }
        }
        Ok(runs)
    }

    /// Delivers the runs. Fails if they are partial, have errors, or violate a bound.
    fn judge(&self, mut runs: Vec<RunResult>, saved: &[RunResult]) -> Result<(), Failure> {
        let mut unmet = Vec::new();
        for (index, violation) in
            require::check(&self.guard.require, &runs, saved, self.allow_errors)
        {
            runs[index].notes.push(violation.clone());
            unmet.push(violation);
        }
        let is_compared = |run: &RunResult| {
            let old = run.counterpart(saved, runs.len() == 1);
            old.is_some_and(|old| {
                run.operations
                    .iter()
                    .any(|done| old.count_of(&done.name) > 0)
            })
        };
        if !saved.is_empty() && !runs.iter().any(is_compared) {
            unmet.push("nothing was compared, because --baseline has no run of this load; repeat its operations and rates".into());
        }
        let partial = runs.iter().find_map(|run| run.partial.clone());
        let failed = failures(&runs);
        self.outputs.deliver(runs, saved)?;
        if let Some(why) = partial {
            return Err(format!("partial result: {why}").into());
        }
        if let Some(failed) = failed.filter(|_| !self.allow_errors) {
            return Err(failed.into());
        }
        unmet.is_empty().ok_or_else(|| unmet.join("; ").into())
    }

    fn spec(&self, workload: WorkloadSpec) -> Result<RunSpec, Failure> {
        let shape = &self.shape;
        at_least("--total", self.time.total.unwrap_or(1), 1)?;
        at_least("--duration", self.duration(), Duration::from_micros(1))?;
        let in_flight =
            shape
                .clients
                .or(shape.in_flight)
                .unwrap_or(match shape.rate.first().copied() {
                    None => 64,
                    Some(_) => OPEN_IN_FLIGHT_MAX,
                });
        let connections = shape
            .clients
            .or(shape.connections)
            .unwrap_or(CONNECTIONS.min(in_flight));
        at_least("--in-flight", in_flight, 1)?;
        at_least("--connections", connections, 1)?;
        self.data
            .compact_every
            .map_or(Ok(()), check_compact_every)?;
        at_least("--threads", shape.threads, 1)?;
        within("the number of rates", shape.rate.len(), 0..=RATES_MAX)?;
        if shape.rate.is_empty() && (shape.ramp || shape.poisson) {
            return Err("--ramp and --poisson need --rate".into());
        }
        if shape.rate.len() > 1 && (shape.ramp || self.record.is_some()) {
            return Err("--ramp and --record need a single --rate".into());
        }
        if shape.ramp && (shape.growth <= 1.0 || shape.precision <= 0.0) {
            return Err("--growth must be above 1, --precision above 0".into());
        }
        for &rate in &shape.rate {
            check_rate(rate)?;
            let by_total = self.time.total.unwrap_or(0) as f64 / rate;
            workload.check_leases(
                rate,
                self.span().map_or(by_total, |span| span.as_secs_f64()),
            )?;
        }
        if shape.rate.is_empty() && connections > in_flight {
            return Err(
                format!("--connections {connections} exceeds --in-flight {in_flight}").into(),
            );
        }
        let loop_shape = match shape.rate.first().copied() {
            None => Shape::Closed { in_flight },
            Some(rate) => Shape::Open {
                rate,
                poisson: shape.poisson,
                in_flight_max: in_flight,
            },
        };
        let (endpoints, access) = self.connect.resolve()?;
        Ok(RunSpec {
            label: match self.guard.label.as_str() {
                "" if workload.stated_rate.is_some() => "workload".to_owned(),
                "" => Vec::from_iter(workload.mix().map(|(it, _)| it.kind.name())).join("+"),
                label => label.to_owned(),
            },
            access,
            // Without the flag, the command line does not show where the load goes.
            announces: !self.quiet || !self.connect.names_cluster(),
            reports_members: true,
            reads_metrics: !self.no_metrics,
            spares_quota: true,
            leader_only: shape.target == TargetArgument::Leader,
            connections,
            threads: shape.threads,
            spins: shape.spin,
            warm_up: if self.time.total.is_some() {
                Duration::ZERO
            } else {
                self.time.warm_up
            },
            duration: self.duration(),
            operations_max: self.time.total,
            timeout: self.time.timeout,
            send_timeout: self.time.send_timeout,
            connect_timeout: self.time.connect_timeout,
            patience: self.time.patience,
            server_pids: self.server_pids.clone(),
            compact_every: self.data.compact_every,
            record: self.record.clone().map(|path| RecordSpec {
                path,
                exclusive: self.exclusive,
                clock: RecordClock::start(),
            }),
            progress: !self.quiet,
            ..RunSpec::new(endpoints, workload, loop_shape)
        })
    }

    fn ramp(&self) -> RampSpec {
        let shape = &self.shape;
        RampSpec {
            start_rate: shape.rate[0],
            rate_max: RATE_MAX,
            growth: shape.growth,
            precision: shape.precision,
            p99_max: shape.p99_max,
        }
    }
}

/// Returns a flag that is set by a signal to end, or by a closed terminal. A second signal ends the process at once.
pub(super) fn stop_at_signals() -> Result<Arc<AtomicBool>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    // After `nohup` the run must go on without a terminal.
    let hangup = (!ignores_hangups()).then_some(SIGHUP);
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&stop))?;
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

/// Returns whether this process was started with SIGHUP ignored.
fn ignores_hangups() -> bool {
    let status = procfs::process::Process::myself().and_then(|own| own.status());
    status.is_ok_and(|status| status.sigign >> (SIGHUP - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: no step of a ramp overwrites what the one before has recorded.
    #[test]
    fn no_record_of_a_ramp() {
        let taken = |line| crate::flags::parsed::<LoadArguments>(line).is_ok();
        assert!(taken("--rate 10 --ramp") && taken("--rate 10 --record file"));
        assert!(!taken("--rate 10 --ramp --record file"));
    }
}
