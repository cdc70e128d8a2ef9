//! Comparison of two servers: alternating runs (A B A B ...), each on new members and a new directory.
//!
//! Owns the order of runs, and the common settings of both sides; `report::pairs` computes the ratios. Must never keep
//! anything of a side's last run, and never give one side a setting that the other one could use too. Runs on the
//! calling thread; the load has threads of its own.

mod baseline;
mod idle;
mod judge;
mod load;
mod optimum;
mod point;
mod side;
mod steady;
mod watch_memory;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::builder::ArgPredicate;
use thiserror::Error;

use crate::cluster::{ClusterOptions, Kind, MEMBERS_MAX, Program, Servers};
use crate::experiment::check_stop;
use crate::flags::{Failure, at_least, duration, within};
use crate::output::note;
use crate::progress::Progress;
use crate::report::pairs::median;
use crate::result::{Pairing, RunResult, busy_warning};

use point::{
    ClosedLoop, Connections, Data, HIGHEST_IN_FLIGHT, IDLE_CLIENTS_MAX, IN_FLIGHT_MAX, Measure,
    Operation, Pace, Point, Rate, SteadyLoad, grid, measured,
};
use side::{OTHERS_DETAIL, Side};
use steady::SteadyFlags;

const PAIRS_MAX: u32 = 1_000;
/// Index of the side whose figures are the divisor.
const THEIRS: usize = 1;

/// Command line of `kontiki-load compare`.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args = with_steady_default)]
pub struct Spec {
    /// Compares a program with itself, to see the accuracy of the ratios.
    #[arg(long, value_name = "PROGRAM")]
    null: Option<Kind>,
    /// Compares kontiki with this build of it instead of etcd. Both get --kontiki-flags.
    #[arg(long, value_name = "PATH", conflicts_with = "null")]
    other_kontiki: Option<PathBuf>,
    /// Operations to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put")]
    operations: Vec<Operation>,
    /// Operations in flight.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256,1000")]
    in_flight: Vec<usize>,
    /// Connections of the load: a number, or `each` for one connection for each operation in flight.
    #[arg(long, value_delimiter = ',', default_value = "10,each")]
    connections: Vec<Connections>,
    /// Further measurements beside the closed loops of --operations, with the first of --connections.
    #[arg(long, value_enum, value_delimiter = ',')]
    measures: Vec<Measure>,
    /// Measures only --measures, and no closed loop.
    #[arg(long, requires = "measures")]
    measures_only: bool,
    /// Connected clients of idle members, which are also measured without clients.
    #[arg(long, default_value_t = 100)]
    idle_clients: usize,
    /// Measured time of a run without requests. CPU time has a resolution of 10 ms.
    #[arg(long, value_parser = duration, default_value = "20s")]
    idle_duration: Duration,
    /// Pairs of runs at each point.
    #[arg(long, default_value_t = 5)]
    pairs: u32,
    /// Measured time of a run [default: 8s; with --steady 60s].
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// Time under load before the measurement.
    #[arg(long, value_parser = duration, default_value = "2s")]
    warm_up: Duration,
    #[command(flatten)]
    data: Data,
    /// Threads of the generator.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Prints no progress.
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    pub servers: Servers,
    /// Further flags of kontiki, separated by blanks.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    kontiki_flags: String,
    /// Further flags of etcd, separated by blanks.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    etcd_flags: String,
    #[command(flatten)]
    steady: SteadyFlags,
}

/// Adds the default that a flag has with --steady.
fn with_steady_default(flag: clap::Arg) -> clap::Arg {
    let default = match flag.get_id().as_str() {
        "members" | "watchers" => "3",
        "placement" => "free",
        "in_flight" => "1000",
        "keys" => "10000",
        _ => return flag,
    };
    flag.default_value_if("steady", ArgPredicate::IsPresent, default)
}

impl Spec {
    /// Checks the flags, and returns the clusters of the dividend and of the divisor.
    pub fn sides(&self) -> Result<[ClusterOptions; 2], Failure> {
        within("--pairs", self.pairs, 1..=PAIRS_MAX)?;
        for in_flight in &self.in_flight {
            within("--in-flight", *in_flight, 1..=IN_FLIGHT_MAX)?;
        }
        within("--members", self.servers.members, 1..=MEMBERS_MAX)?;
        within("--idle-clients", self.idle_clients, 1..=IDLE_CLIENTS_MAX)?;
        at_least("--keys", self.data.keys, 1)?;
        at_least("--threads", self.threads, 1)?;
        at_least(
            "--idle-duration",
            self.idle_duration,
            Duration::from_micros(1),
        )?;
        if self.steady.is_on() {
            self.steady.check()?;
            at_least("--duration", self.duration(), Duration::from_secs(1))?;
        }
        if self.steady.needs_etcd() {
            self.options(Kind::Etcd)
                .map_err(|error| format!("--steady half needs etcd or --rate: {error}"))?;
        }
        let ours = self.options(self.null.unwrap_or(Kind::Kontiki))?;
        let theirs = match &self.other_kontiki {
            Some(path) => {
                let missing = |_| format!("--other-kontiki: cannot run {}", path.display());
                let program = Program::find(Kind::Kontiki, Some(path)).map_err(missing)?;
                ClusterOptions {
                    program,
                    ..ours.clone()
                }
            }
            None => self.options(self.null.unwrap_or(Kind::Etcd))?,
        };
        Ok([ours, theirs])
    }

    fn options(&self, kind: Kind) -> Result<ClusterOptions, Failure> {
        let flags = match kind {
            Kind::Kontiki => &self.kontiki_flags,
            Kind::Etcd => &self.etcd_flags,
        };
        let mut options = self.servers.options(kind, flags)?;
        if self.steady.is_on() {
            options.has_tls = true;
            options.flags.insert(0, steady::QUOTA_FLAG.to_owned());
        }
        Ok(options)
    }

    fn duration(&self) -> Duration {
        let seconds = if self.steady.is_on() { 60 } else { 8 };
        self.duration.unwrap_or(Duration::from_secs(seconds))
    }

    /// Estimates the time under load of one run, for the time left.
    fn planned(&self, point: &Point) -> Duration {
        let load = self.warm_up + self.duration();
        match point {
            Point::Closed(_)
            | Point::OneClient
            | Point::WatchEvents(..)
            | Point::WatchMemory
            | Point::Steady(_) => load,
            Point::Idle { .. } => self.idle_duration,
            // A closed loop finds the rate first, once for each pair or for each run.
            Point::Open(Rate::HighestOfTheirs, _) => load * 3 / 2,
            Point::Open(..) => load * 2,
            Point::WatchedPuts(..) => load * 3,
            // Each rate takes two loads, and a search tries two to five rates.
            Point::LeaseExpiries(_) => load * 8,
        }
    }

    fn points(&self) -> Vec<Point> {
        if self.steady.is_on() {
            return self
                .steady
                .points(&self.in_flight, self.connections[0], self.data.value_bytes);
        }
        let mut points = match self.measures_only {
            true => Vec::new(),
            false => grid(&self.operations, &self.in_flight, &self.connections),
        };
        // The flag has a default and needs a value, so there is a first one.
        points.extend(measured(
            &self.measures,
            self.connections[0],
            self.idle_clients,
        ));
        points
    }
}

/// Reason of a failed run, or of an early end.
#[derive(Debug, Error)]
pub enum CompareError {
    #[error("{0}")]
    Other(#[from] Failure),
    /// A run ended early, or had wrong or missing responses.
    #[error("{0}")]
    Marred(String),
}

/// Result of a comparison.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Runs in their order.
    pub runs: Vec<RunResult>,
    /// Errors of failed runs, which did not end the comparison.
    pub failed: Vec<CompareError>,
    /// Reason of an early end.
    pub error: Option<CompareError>,
}

impl Outcome {
    /// Joins the reasons of a failure in one line; `None` for a good result.
    pub fn failure(&self) -> Option<String> {
        let runs = self.runs.len();
        let early = self.error.as_ref().map(|error| match runs {
            0 => error.to_string(),
            _ => format!("partial result, {runs} runs: {error}"),
        });
        let failed = self.failed.first().map(|first| match self.failed.len() {
            1 => first.to_string(),
            count => format!("{count} runs failed, the first one: {first}"),
        });
        let reasons: Vec<String> = early.into_iter().chain(failed).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

/// Runs all pairs of all points.
pub fn compare(spec: &Spec, sides: &[ClusterOptions; 2], stop: &Arc<AtomicBool>) -> Outcome {
    let programs = [&sides[0].program, &sides[1].program];
    let names = side_names(programs);
    if !spec.quiet {
        let [ours, theirs] = programs.map(|program| &program.version);
        note(format_args!(
            "{} ({ours}) / {} ({theirs})",
            names[0], names[1]
        ));
    }
    let side = |index: usize, point: String, pair| Side {
        spec,
        options: &sides[index],
        pairing: Pairing {
            point,
            side: names[index].clone(),
            pair,
        },
        stop,
    };
    // Highest rate of the divisor, with the point and the pair for which it was found.
    let mut of_theirs = None;
    let mut etcd_rates = Vec::new();
    let run = |index, point: &Point, pair| {
        let this = side(index, point.to_string(), pair);
        if let Point::Steady(steady) = point {
            return run_steady(&this, steady, &mut etcd_rates);
        }
        let Point::Open(rate, connections) = *point else {
            return this.run(point, 0.0);
        };
        let closed = Point::Closed(ClosedLoop {
            operation: Operation::Put,
            in_flight: HIGHEST_IN_FLIGHT,
            connections,
        });
        let find = |index| {
            let finder = side(index, format!("to find the highest rate: {closed}"), pair);
            highest_rate(&finder, &closed)
        };
        let (highest, share) = match (rate, of_theirs) {
            (Rate::HalfOfOwn, _) => (find(index)?, 0.5),
            (Rate::HighestOfTheirs, Some((at, rate))) if at == (*point, pair) => (rate, 1.0),
            (Rate::HighestOfTheirs, _) => (find(THEIRS)?, 1.0),
        };
        of_theirs = Some(((*point, pair), highest));
        let rate = highest * share;
        let mut result = this.run(point, rate)?;
        // The rate differs between pairs, and would split the summary into one row for each pair.
        result.workload.summary = format!("{point}, {} B values", spec.data.value_bytes);
        let target = &mut result.target;
        target.add(
            "highest rate found by a closed loop, /s",
            format!("{highest:.0}"),
        );
        target.add("rate of the open loop, /s", format!("{rate:.0}"));
        Ok(result)
    };
    let mut outcome = Outcome::default();
    outcome.error = run_all(spec, &names, stop, run, &mut outcome).err();
    note_others(&mut outcome.runs);
    outcome
}

/// Runs a steady load. `etcd_rates` collects the rates of etcd with the most puts in flight. If an open loop needs them
/// and there are none, a short run of etcd comes first.
fn run_steady(
    side: &Side<'_>,
    point: &SteadyLoad,
    etcd_rates: &mut Vec<f64>,
) -> Result<RunResult, CompareError> {
    let pace = side
        .spec
        .in_flight
        .iter()
        .copied()
        .max()
        .map(Pace::InFlight);
    if point.pace.is_none() && etcd_rates.is_empty() {
        let saturated = Point::Steady(SteadyLoad { pace, ..*point });
        let finder = Side {
            spec: &Spec {
                duration: Some(side.spec.duration().min(steady::SEARCH_TIME_MAX)),
                ..side.spec.clone()
            },
            options: &side.spec.options(Kind::Etcd)?,
            pairing: Pairing {
                point: format!("to find the highest rate: {saturated}"),
                side: Kind::Etcd.to_string(),
                pair: side.pairing.pair,
            },
            stop: side.stop,
        };
        etcd_rates.push(highest_rate(&finder, &saturated)?);
    }
    let half = median(etcd_rates).unwrap_or(0.0) / 2.0;
    let result = side.run(&Point::Steady(*point), half)?;
    let is_saturated_etcd = point.pace == pace && side.options.program.kind == Kind::Etcd;
    if is_saturated_etcd && result.partial.is_none() && result.count() > 0 {
        etcd_rates.push(result.rate_per_second());
    }
    Ok(result)
}

/// Finds the highest rate of a side, by a closed loop on new members.
fn highest_rate(side: &Side<'_>, closed: &Point) -> Result<f64, CompareError> {
    let found = side.run(closed, 0.0)?;
    if !side.spec.quiet {
        note(progress_line(&found));
    }
    // Some operations may have failed, but the run must be complete.
    if found.partial.is_some() || found.count() == 0 {
        return Err(side.failed(judge::failures(&found)));
    }
    Ok(found.rate_per_second())
}

/// Adds one note with the number of disturbed runs.
fn note_others(runs: &mut [RunResult]) {
    let share = |run: &RunResult| run.target.details.get(OTHERS_DETAIL)?.parse::<f64>().ok();
    if let Some(warning) = busy_warning(&Vec::from_iter(runs.iter().map(share))) {
        runs[0].notes.push(warning);
    }
}

/// Returns the names of both sides, which differ even for the same program twice.
fn side_names([ours, theirs]: [&Program; 2]) -> [String; 2] {
    let first = ours.kind.to_string();
    let second = match (ours.kind == theirs.kind, ours.path == theirs.path) {
        (false, _) => theirs.kind.to_string(),
        (true, true) => format!("{} again", theirs.kind),
        (true, false) => format!("{} (other binary)", theirs.kind),
    };
    [first, second]
}

/// Calls `run` for all points, pairs and sides. A failed run is reported in `outcome`, and the comparison goes on.
fn run_all(
    spec: &Spec,
    names: &[String; 2],
    stop: &AtomicBool,
    mut run: impl FnMut(usize, &Point, u32) -> Result<RunResult, CompareError>,
    outcome: &mut Outcome,
) -> Result<(), CompareError> {
    let mut unserved: Vec<Operation> = Vec::new();
    let mut progress = Progress::start(spec.quiet);
    for point in spec.points() {
        progress.plan(2 * spec.pairs, spec.planned(&point));
    }
    for point in spec.points() {
        let planned = spec.planned(&point);
        for (pair, index) in (0..spec.pairs).flat_map(|pair| [(pair, 0), (pair, 1)]) {
            check_stop(stop)?;
            let operation = point.operation();
            if operation.is_some_and(|operation| unserved.contains(&operation)) {
                progress.skip(1, planned);
                continue;
            }
            let result = match run(index, &point, pair) {
                Err(marred @ CompareError::Marred(_)) => {
                    progress.step(planned, &marred);
                    outcome.failed.push(marred);
                    continue;
                }
                result => result?,
            };
            let side = &names[index];
            if let Some(operation) = operation
                && let Some(why) = judge::refusal(operation, &result)
            {
                progress.skip(1, planned);
                unserved.push(operation);
                // The other runs of this operation are skipped.
                let error = format!("{side} does not support {}: {why}", operation.name());
                outcome.failed.push(CompareError::Other(error.into()));
                continue;
            }
            progress.step(planned, progress_line(&result));
            if !result.is_clean() {
                let why = format!("{side}, {point}: {}", judge::failures(&result));
                outcome.failed.push(CompareError::Marred(why));
            }
            outcome.runs.push(result);
        }
    }
    Ok(())
}

fn progress_line(result: &RunResult) -> String {
    let pairing = result.pairing.as_ref().expect("compared runs are paired");
    let whose = format!(
        "{}, pair {}, {}",
        pairing.point,
        pairing.pair + 1,
        pairing.side
    );
    if let Some(share) = result.idle_cpu_share() {
        return format!("{whose}: {:.2} % of a CPU, all servers", share * 100.0);
    }
    let latency = result.latency();
    let ms = |quantile| latency.quantile_ns(quantile) as f64 / 1e6;
    format!(
        "{whose}: {:.0}/s, {:.1} us of server CPU each, p50 {:.2} ms, p99 {:.2} ms, generator {:.1} us",
        result.rate_per_second(),
        result.server_us_per_operation().unwrap_or(f64::NAN),
        ms(0.5),
        ms(0.99),
        result.generator_us_per_operation().unwrap_or(f64::NAN),
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;

    fn program(kind: Kind, path: &str) -> Program {
        Program {
            kind,
            path: path.into(),
            version: "1".to_owned(),
        }
    }

    /// Goal: two sides never have one name, or their runs would be taken for one side's.
    #[test]
    fn sides_differ() {
        let check = |ours: (Kind, &str), theirs: (Kind, &str), expected: [&str; 2]| {
            assert_eq!(
                side_names([&program(ours.0, ours.1), &program(theirs.0, theirs.1)]),
                expected
            );
        };
        check((Kind::Kontiki, "a"), (Kind::Etcd, "b"), ["kontiki", "etcd"]);
        check((Kind::Etcd, "b"), (Kind::Etcd, "b"), ["etcd", "etcd again"]);
        check(
            (Kind::Kontiki, "a"),
            (Kind::Kontiki, "b"),
            ["kontiki", "kontiki (other binary)"],
        );
    }

    /// Goal: a failed operation ends nothing and is told; an operation that a side does not have gives no figure, and
    /// is not tried again; the user's end is an end.
    #[test]
    fn plan_goes_on() {
        let spec: Spec = crate::flags::parsed(
            "--operations watch,put --in-flight 1,2 --connections each --pairs 2 --quiet",
        )
        .expect("valid");
        let names = ["kontiki", "etcd"].map(str::to_owned);
        let stop = AtomicBool::new(false);
        let mut asked = Vec::new();
        let run = |side: usize, point: &Point, _| {
            let operation = point.operation().expect("no idle point is asked for");
            asked.push(format!("{} {}", names[side], operation.name()));
            let watches = operation == Operation::Watch;
            let mut result = judge::tests::result(&[("put", 10)]);
            result.pairing = Some(Pairing {
                point: point.to_string(),
                side: names[side].clone(),
                pair: 0,
            });
            match (watches, side) {
                (true, _) => result.operations[0].add_error("Unimplemented", "no watch"),
                (false, 0) => result.operations[0].add_error("Unavailable", "gone"),
                (false, _) => {}
            }
            Ok(result)
        };
        let mut outcome = Outcome::default();
        run_all(&spec, &names, &stop, run, &mut outcome).expect("to the end");
        assert_eq!(asked.len(), 1 + 8, "{asked:?}");
        assert_eq!((outcome.runs.len(), outcome.failed.len()), (8, 1 + 4));
        assert_eq!(
            outcome.failure().as_deref(),
            Some(
                "5 runs failed, the first one: kontiki does not support watch: put: Unimplemented: no watch"
            )
        );
        stop.store(true, Ordering::Relaxed);
        let mut outcome = Outcome::default();
        let never = |_, _: &Point, _| unreachable!("it is over");
        outcome.error = run_all(&spec, &names, &stop, never, &mut outcome).err();
        assert_eq!(outcome.failure().as_deref(), Some("interrupted"));
    }
}
