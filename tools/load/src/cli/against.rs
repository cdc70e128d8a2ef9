//! `--against`: the same load on two running clusters, in alternating runs.
//!
//! The clusters keep their data between runs. So the order is A B B A, in which a steady drift favours neither side.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::connect::{ConnectFlags, endpoint};
use crate::flags::Failure;
use crate::progress::Progress;
use crate::report::Unit;
use crate::report::number::time;
use crate::report::pairs::distinct;
use crate::result::{Pairing, RunResult};
use crate::run::{self, RunError, RunSpec, Survey};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Comparison")]
pub(super) struct Against {
    /// Compares the cluster with a second one, in alternating runs. Its credentials are the variables AGAINST_CACERT,
    /// AGAINST_CERT, AGAINST_KEY, AGAINST_USER and AGAINST_PASSWORD.
    #[arg(long, value_name = "ENDPOINTS", value_delimiter = ',',
        conflicts_with_all = ["ramp", "record", "baseline", "server_pids"], value_parser = endpoint)]
    against: Vec<String>,
    /// Pairs of runs at each rate.
    #[arg(long, requires = "against", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
}

impl Against {
    pub(super) fn is_given(&self) -> bool {
        !self.against.is_empty()
    }

    /// Returns the plan of each cluster. For a comparison, checks that all endpoints respond, and names the sides.
    pub(super) fn sides(&self, mut ours: RunSpec, label: &str) -> Result<Vec<RunSpec>, Failure> {
        if !self.is_given() {
            return Ok(vec![ours]);
        }
        let mut theirs = ours.clone();
        (theirs.endpoints, theirs.access) = ConnectFlags::against(&self.against)
            .resolve()
            .map_err(|error| format!("--against: {error}"))?;
        ours.label = program(&ours)?;
        theirs.label = program(&theirs).map_err(|error| match error {
            RunError::Login(error) => {
                format!("--against: {error}; check AGAINST_USER and AGAINST_PASSWORD")
            }
            error => format!("--against: {error}; check the endpoints, and for TLS AGAINST_CACERT"),
        })?;
        if ours.label == theirs.label || ours.label.is_empty() || theirs.label.is_empty() {
            ours.label = ours.endpoints[0].authority();
            theirs.label = theirs.endpoints[0].authority();
        }
        if !label.is_empty() {
            label.clone_into(&mut ours.label);
        }
        if ours.label == theirs.label {
            theirs.label += " again";
        }
        Ok(vec![ours, theirs])
    }

    /// Runs all pairs at each rate, or those of a closed loop. Ends after an incomplete run.
    pub(super) fn measure(
        &self,
        sides: &[RunSpec],
        rates: &[f64],
        stop: &Arc<AtomicBool>,
    ) -> Result<Vec<RunResult>, RunError> {
        // A closed loop ignores its rate.
        let rates = distinct(if rates.is_empty() { &[0.0] } else { rates });
        let planned = match sides[0].operations_max {
            None => sides[0].warm_up + sides[0].duration,
            Some(_) => Duration::ZERO,
        };
        let mut progress = Progress::start(!sides[0].progress);
        progress.plan(2 * self.pairs * rates.len() as u32, planned);
        let mut runs: Vec<RunResult> = Vec::new();
        for (rate, turn) in rates
            .into_iter()
            .flat_map(|rate| (0..2 * self.pairs).map(move |turn| (*rate, turn)))
        {
            let (side, pair) = (&sides[[0, 1, 1, 0][turn as usize % 4]], turn / 2);
            let spec = RunSpec {
                progress: false,
                ..side.step(rate, runs.len() < 2)
            };
            let missing = format!("the next run of {} did not start", side.label);
            let Some(mut run) = run::run_next(&mut runs, &spec, stop, &missing)? else {
                break;
            };
            let slowest = run.slowest_kind();
            let [p50, p99] = [0.5, 0.99].map(|share| {
                slowest.map_or("-".into(), |done| time(done.latency.quantile_ns(share)))
            });
            let rate = Unit::PerSecond.format(run.rate_per_second());
            progress.step(
                planned,
                format_args!(
                    "pair {}, {}: {rate}, p50 {p50}, p99 {p99}",
                    pair + 1,
                    side.label
                ),
            );
            run.pairing = Some(Pairing {
                // The shape comes first, because a screen cuts long names.
                point: format!(
                    "{}: {}",
                    run.workload.parameters["shape"],
                    side.workload.summary()
                ),
                side: side.label.clone(),
                pair,
            });
            if runs.push_mut(run).partial.is_some() {
                break;
            }
        }
        Ok(runs)
    }
}

/// Returns the program of a cluster, or an empty name. Fails unless all its endpoints respond.
fn program(spec: &RunSpec) -> Result<String, RunError> {
    let mut survey = Survey::take(&spec.endpoints, &spec.access, spec.connect_timeout)?;
    (survey.require_all("a comparison needs all endpoints")).map_err(RunError::Preparation)?;
    if spec.reads_metrics {
        survey.identify(&spec.access);
    }
    Ok(survey.target.program)
}
