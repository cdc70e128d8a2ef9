//! Flags that guard a result, and the bounds of `--require`, such as `p99<2ms`, `put:rate>=1000` or `p99<1.2x`.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::str::FromStr;

use super::outputs::RunOutputs;
use crate::benchmark::Benchmark;
use crate::flags::{Failure, duration};
use crate::report::Unit;
use crate::report::pairs::distinct;
use crate::result::{COMPARISON_FAILED, OpResult, RunResult};
use crate::workload::Kind;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Results")]
pub(super) struct Guard {
    /// Name of this run in tables and legends.
    #[arg(long, default_value = "")]
    pub(super) label: String,
    /// Returns exit code 1 unless a bound is met, such as 'p99<2ms' or 'put:rate>=1000'. A factor, as in 'p99<1.2x',
    /// is relative to --baseline or --against. May be repeated.
    #[arg(long, value_name = "BOUND", value_delimiter = ',')]
    pub(super) require: Vec<Requirement>,
    /// Compares the run with a saved one: a file of --json, or a directory of --out.
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
}

impl Guard {
    /// Returns the file of `--baseline`. Fails if an output would replace it, or if a factor has no reference.
    pub(super) fn baseline(
        &self,
        has_other: bool,
        outputs: &RunOutputs,
    ) -> Result<Option<PathBuf>, Failure> {
        let Some(mut path) = self.baseline.clone() else {
            if !has_other && self.require.iter().any(|bound| bound.is_relative) {
                return Err("a factor in --require needs --baseline or --against".into());
            }
            return Ok(None);
        };
        if path.is_dir() {
            path.push("result.json");
        }
        outputs.protect(&path, false)?;
        Ok(Some(path))
    }

    /// Returns the violations of a benchmark. `rate` is that of the highest rate that held, and the others of the first.
    pub(super) fn check_benchmark(
        &self,
        found: &Benchmark,
        saved: Option<&Benchmark>,
    ) -> Vec<String> {
        let violations = |bound: &Requirement| {
            let is_rate = matches!(bound.figure, Figure::Rate);
            let saved = saved.filter(|old| found.is_comparable(old, is_rate));
            let [own, old] = [Some(found), saved]
                .map(|it| it?.runs.get(usize::from(is_rate)).or(it?.runs.first()));
            let losses = [Some(found), saved].map(|it| it?.after_loss_ns());
            own.map_or(Vec::new(), |own| bound.violations(own, old, losses))
        };
        self.require.iter().flat_map(violations).collect()
    }
}

/// Bound of one figure.
#[derive(Clone, Debug)]
pub(super) struct Requirement {
    text: String,
    /// `None` for every kind of operation in the run.
    kind: Option<Kind>,
    figure: Figure,
    wanted: Ordering,
    allows_equal: bool,
    bound: f64,
    /// Whether `bound` is a factor of the figure of the baseline, or of the other cluster.
    is_relative: bool,
}

#[derive(Clone, Copy, Debug)]
enum Figure {
    Quantile(f64),
    Mean,
    Rate,
    /// Expected p50 after the worst loss of one member. Only a benchmark has it.
    AfterLoss,
    Count(fn(&OpResult) -> u64),
}

/// Returns the violations of all bounds, each with the index of its run. The cluster of `--against` has no bounds.
pub(super) fn check(
    bounds: &[Requirement],
    runs: &[RunResult],
    saved: &[RunResult],
    allows_errors: bool,
) -> Vec<(usize, String)> {
    let is_ours = |run: &RunResult| run.label == runs[0].label;
    let mut unmet = Vec::new();
    for (index, run) in runs.iter().enumerate().filter(|(_, run)| is_ours(run)) {
        // The load of a ramp includes the rate that it has found.
        let are_ramps =
            run.p99_max_ns.is_some() && saved.iter().all(|old| old.p99_max_ns == run.p99_max_ns);
        let old = run
            .counterpart(saved, are_ramps)
            .filter(|old| old.partial.is_none() && (allows_errors || old.errors() == 0));
        for bound in bounds
            .iter()
            .filter(|bound| !bound.is_relative || run.pairing.is_none())
        {
            let violations = bound.violations(run, old, [None; 2]).into_iter();
            unmet.extend(violations.map(|why| (index, why)));
        }
    }
    // Single pairs are too noisy for a bound, and their median would hide a stall.
    for point in distinct(
        runs.iter()
            .filter_map(|run| Some(&run.pairing.as_ref()?.point)),
    ) {
        let is_here = |run: &&RunResult| {
            run.pairing
                .as_ref()
                .is_some_and(|pairing| pairing.point == *point)
        };
        let [Some(ours), theirs] = [true, false].map(|side| {
            let mut own = runs
                .iter()
                .filter(is_here)
                .filter(|run| is_ours(run) == side);
            let mut all = own.next()?.clone();
            own.for_each(|run| all.append(run));
            Some(all)
        }) else {
            continue;
        };
        for bound in bounds.iter().filter(|bound| bound.is_relative) {
            let violations = bound
                .violations(&ours, theirs.as_ref(), [None; 2])
                .into_iter();
            unmet.extend(violations.map(|why| {
                (
                    0,
                    format!("{COMPARISON_FAILED}: {why}, over all runs of {point}"),
                )
            }));
        }
    }
    unmet
}

impl Figure {
    /// Returns `None` for the latency of an operation that never succeeded.
    fn of(
        self,
        run: &RunResult,
        done: &OpResult,
        after_loss_ns: Option<u64>,
    ) -> Option<(f64, Unit)> {
        Some(match self {
            Figure::Count(of) => (of(done) as f64, Unit::Count),
            Figure::Rate => (run.per_second(done.count()), Unit::PerSecond),
            _ if done.count() == 0 => return None,
            Figure::AfterLoss => (after_loss_ns? as f64, Unit::Nanoseconds),
            Figure::Mean => (done.latency.summary().mean_ns as f64, Unit::Nanoseconds),
            Figure::Quantile(share) => (done.latency.quantile_ns(share) as f64, Unit::Nanoseconds),
        })
    }
}

impl Requirement {
    /// Describes each operation of the run that violates the bound. A figure that was not measured is a violation.
    /// `losses` has the p50 after a loss, for the run and for its reference.
    fn violations(
        &self,
        run: &RunResult,
        reference: Option<&RunResult>,
        losses: [Option<u64>; 2],
    ) -> Vec<String> {
        let is_meant = |done: &&OpResult| {
            self.kind
                .is_none_or(|kind| kind.name() == Kind::name_in(&done.name))
        };
        let meant: Vec<_> = run.operations.iter().filter(is_meant).collect();
        let unmet = |why: &str| format!("{} is not met: {why}", self.text);
        if meant.is_empty() {
            return vec![unmet("no such operation was measured")];
        }
        let violation = |done: &OpResult| {
            let Some((value, unit)) = self.figure.of(run, done, losses[0]) else {
                return Some(match done.count() {
                    0 => unmet(&format!("no {} succeeded", done.name)),
                    _ => unmet(
                        "that figure needs a benchmark with a floor, of three members or more",
                    ),
                });
            };
            let other = reference.and_then(|other| {
                let same = other
                    .operations
                    .iter()
                    .find(|each| each.name == done.name)?;
                self.figure.of(other, same, losses[1])
            });
            let (bound, beside) = match (self.is_relative, other) {
                (false, _) => (self.bound, String::new()),
                (true, Some((other, _))) => (
                    self.bound * other,
                    format!(" against {}", unit.format(other)),
                ),
                (true, None) => {
                    return Some(unmet(&format!(
                        "{} has no reference: that needs a complete run of the same load, without errors",
                        done.name
                    )));
                }
            };
            let order = value.total_cmp(&bound);
            let is_met = order == self.wanted || (self.allows_equal && order.is_eq());
            (!is_met).then(|| unmet(&format!("{} has {}{beside}", done.name, unit.format(value))))
        };
        meant.into_iter().filter_map(violation).collect()
    }
}

impl FromStr for Requirement {
    type Err = String;

    fn from_str(text: &str) -> Result<Requirement, String> {
        let (left, right) = text
            .split_once(['<', '>'])
            .ok_or("expected a bound such as 'p99<2ms' or 'put:rate>=1000', in quotes")?;
        let (kind, name) = match left.split_once(':') {
            Some((operation, name)) => (Some(kind(operation.trim())?), name),
            None => (None, left),
        };
        let figure = figure(name.trim()).ok_or(
            "expected a percentile such as p99.9, or mean, max, rate, errors, misses, conflicts or after-loss",
        )?;
        let value = right.strip_prefix('=').unwrap_or(right).replace(' ', "");
        let factor = value.strip_suffix('x');
        let bound = match figure {
            _ if let Some(factor) = factor => factor
                .parse()
                .ok()
                .filter(|factor: &f64| factor.is_finite() && *factor > 0.0)
                .ok_or_else(|| format!("{value:?} is not a factor such as 1.2x"))?,
            Figure::Quantile(_) | Figure::Mean | Figure::AfterLoss => {
                duration(&value)?.as_nanos() as f64
            }
            Figure::Rate | Figure::Count(_) => {
                let number = value.trim_end_matches("/s").parse::<f64>().ok();
                number
                    .filter(|number| number.is_finite())
                    .ok_or_else(|| format!("{value:?} is not a number"))?
            }
        };
        Ok(Requirement {
            text: text.trim().to_owned(),
            kind,
            figure,
            wanted: if text.contains('<') {
                Ordering::Less
            } else {
                Ordering::Greater
            },
            allows_equal: right.starts_with('='),
            bound,
            is_relative: factor.is_some(),
        })
    }
}

fn kind(name: &str) -> Result<Kind, String> {
    let known = Kind::ALL.into_iter().find(|kind| kind.name() == name);
    known.ok_or_else(|| {
        format!(
            "{name:?} is none of the operations {}",
            Kind::ALL.map(Kind::name).join(", ")
        )
    })
}

fn figure(name: &str) -> Option<Figure> {
    Some(match name {
        "mean" => Figure::Mean,
        "max" => Figure::Quantile(1.0),
        "rate" => Figure::Rate,
        "after-loss" => Figure::AfterLoss,
        "errors" => Figure::Count(OpResult::error_count),
        "misses" => Figure::Count(|done| done.misses),
        "conflicts" => Figure::Count(|done| done.conflicts),
        _ => {
            let percent: f64 = name.strip_prefix('p')?.parse().ok()?;
            (0.0..=100.0)
                .contains(&percent)
                .then_some(Figure::Quantile(percent / 100.0))?
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a factor is never met by comparison with another load, a partial run, or unwanted errors.
    #[test]
    fn unfit_baselines() {
        let mut run = RunResult::begin("");
        run.operations
            .push_mut(OpResult::new("put"))
            .latency
            .record_ns(1);
        let is_met = |allows_errors, change: fn(&mut RunResult)| {
            let mut old = run.clone();
            change(&mut old);
            check(
                &["p99<2x".parse().expect("valid")],
                std::slice::from_ref(&run),
                &[old],
                allows_errors,
            )
            .is_empty()
        };
        assert!(!is_met(true, |old| old.workload.summary.push('x')));
        assert!(!is_met(true, |old| old.end_early("interrupted")));
        for allows_errors in [false, true] {
            assert_eq!(
                is_met(allows_errors, |old| old.operations[0]
                    .add_error("timeout", "")),
                allows_errors
            );
        }
    }

    /// Goal: a bound applies to each operation that it names, and is never met by a missing figure.
    #[test]
    fn bounds() {
        let mut run = RunResult::begin("");
        run.duration = std::time::Duration::from_secs(1);
        run.operations = vec![OpResult::new("put"), OpResult::new("get")];
        (1..=100).for_each(|ms| run.operations[0].latency.record_ns(ms * 1_000_000));
        run.operations[1].add_error("Unavailable", "");
        let violations = |text: &str| {
            text.parse::<Requirement>()
                .map(|bound| bound.violations(&run, Some(&run), [None; 2]).len())
        };
        for met in [
            "put:p50<51ms",
            " put: max <= 0.2 s",
            "put:rate>=100/s",
            "errors<=1",
            "misses<1",
            "put:p99<1.1x",
            "errors<=1x",
        ] {
            assert_eq!(violations(met), Ok(0), "{met}");
        }
        for unmet in [
            "put:p99<98ms",
            "put:mean<50ms",
            "put:rate>100",
            "p99<1s",
            "txn:errors<1",
            "put:rate>1x",
            "p50<2x",
            "errors<1",
            "put:after-loss<1s",
        ] {
            assert_eq!(violations(unmet), Ok(1), "{unmet}");
        }
        for invalid in [
            "p99",
            "p99<2",
            "p999<2ms",
            "pot:p99<2ms",
            "rate<nan",
            "p99<x",
            "p99<-1x",
            "p99<infx",
            "rate><1",
            "<",
        ] {
            assert!(violations(invalid).is_err(), "{invalid}");
        }
    }
}
