//! Flags that guard a result, and the bounds of `--require`, such as `p99<2ms`, `put:rate>=1000`, `/app/:p99<5ms` or `p99<1.2x`.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::str::FromStr;

use super::outputs::RunOutputs;
use crate::benchmark::{Benchmark, FOREIGN_WRITE_LIMIT, RATE_MAX_LIMIT};
use crate::flags::{Failure, duration};
use crate::report::Unit;
use crate::report::pairs::distinct;
use crate::result::{COMPARISON_FAILED, OpResult, RunResult};
use crate::workload::Kind;

const NO_AFTER_LOSS: &str =
    "that figure needs the benchmark of an inventory with three members or more";

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Results")]
pub(super) struct Guard {
    /// Name of this run in tables and legends.
    #[arg(long, default_value = "")]
    pub(super) label: String,
    /// Returns exit code 1 unless a bound is met, such as 'p99<2ms', 'put:rate>=1000' or '/registry/pods/:p99<5ms'. A factor, as in 'p99<1.2x',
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

    /// Adds the violations to a benchmark. `rate` means the highest rate that held. All other figures are measured at
    /// the first rate: that of the workload, if there is one.
    pub(super) fn check_benchmark(&self, found: &mut Benchmark, saved: Option<&Benchmark>) {
        for bound in &self.require {
            let unmet = bound.violations_of_benchmark(found, saved, 1.0);
            if unmet.is_empty() || !bound.is_beyond_limit(found, saved) {
                found.unmet.extend(unmet);
            } else {
                let text = &bound.text;
                found.omitted.push(format!(
                    "{text} is neither met nor missed, because the search ended early."
                ));
            }
        }
    }
}

/// Bound of one figure.
#[derive(Clone, Debug)]
pub(super) struct Requirement {
    text: String,
    /// `None` for every kind of operation in the run.
    kind: Option<Kind>,
    /// Begin of the names of a workload's prefixes; empty for all.
    prefix: String,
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
            let violations = bound.violations(run, old).into_iter();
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
            let violations = bound.violations(&ours, theirs.as_ref()).into_iter();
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
    /// Returns the value, or the reason why it was not measured.
    fn of(self, run: &RunResult, done: &OpResult) -> Result<f64, String> {
        Ok(match self {
            Figure::Count(of) => of(done) as f64,
            Figure::Rate => run.per_second(done.count()),
            Figure::AfterLoss => return Err(NO_AFTER_LOSS.to_owned()),
            _ if done.count() == 0 => return Err(format!("no {} succeeded", done.name)),
            Figure::Mean => done.latency.summary().mean_ns as f64,
            Figure::Quantile(share) => done.latency.quantile_ns(share) as f64,
        })
    }
}

impl Requirement {
    /// Describes the violations of a benchmark, as if its highest rate were `factor` times as high.
    fn violations_of_benchmark(
        &self,
        found: &Benchmark,
        saved: Option<&Benchmark>,
        factor: f64,
    ) -> Vec<String> {
        let is_rate = matches!(self.figure, Figure::Rate);
        let both = [
            Some(found),
            saved.filter(|old| found.is_comparable(old, is_rate)),
        ];
        let is_of_all = self.kind.is_none() && self.prefix.is_empty();
        let (name, [own, old], missing) = match (self.figure, self.kind) {
            (Figure::Rate, _) if is_of_all || found.highest_rate().is_none() => (
                "the search",
                both.map(|it| it?.highest_rate()),
                "no rate held",
            ),
            (Figure::AfterLoss, None | Some(Kind::Put)) => (
                "put",
                both.map(|it| Some(it?.after_loss_ns()? as f64)),
                NO_AFTER_LOSS,
            ),
            _ => {
                let [own, old] = both.map(|it| {
                    if is_rate {
                        it?.runs.last()
                    } else {
                        it?.guarded_run()
                    }
                });
                let is_alike = |old: &&RunResult| {
                    is_rate || old.is_clean() && own.is_some_and(|own| own.load() == old.load())
                };
                return own.map_or_default(|own| {
                    self.scaled(factor).violations(own, old.filter(is_alike))
                });
            }
        };
        Vec::from_iter(self.scaled(factor).violation(name, own.ok_or(missing), old))
    }

    fn scaled(&self, factor: f64) -> Requirement {
        Requirement {
            bound: self.bound / factor,
            ..self.clone()
        }
    }

    /// Returns whether a rate that the search could not try would meet the bound. A bound above `--rate-max` is an error
    /// of the flags, and stays missed.
    fn is_beyond_limit(&self, found: &Benchmark, saved: Option<&Benchmark>) -> bool {
        let Some([Some(held), missed]) = found.runs.last().map(RunResult::knee) else {
            return false;
        };
        let factor =
            missed.map_or(f64::INFINITY, |it| it.offered_per_second) / held.offered_per_second;
        matches!(self.figure, Figure::Rate)
            && (found.limit.as_deref()).is_some_and(|limit| {
                limit != FOREIGN_WRITE_LIMIT && (self.is_relative || limit != RATE_MAX_LIMIT)
            })
            && self
                .violations_of_benchmark(found, saved, factor)
                .is_empty()
    }

    /// Describes each operation of the run that violates the bound.
    fn violations(&self, run: &RunResult, reference: Option<&RunResult>) -> Vec<String> {
        let is_meant = |done: &&OpResult| {
            let (kind, prefix) = done.name.split_once(" of ").unwrap_or((&done.name, ""));
            self.kind.is_none_or(|own| own.name() == kind) && prefix.starts_with(&self.prefix)
        };
        let meant: Vec<_> = run.operations.iter().filter(is_meant).collect();
        if meant.is_empty() {
            return Vec::from_iter(self.violation("", Err("no such operation was measured"), None));
        }
        let violation = |done: &OpResult| {
            let other = reference.and_then(|it| self.figure.of(it, it.operation(&done.name)?).ok());
            self.violation(&done.name, self.figure.of(run, done), other)
        };
        meant.into_iter().filter_map(violation).collect()
    }

    /// Describes how a value violates the bound. A value that was not measured is a violation.
    fn violation(
        &self,
        name: &str,
        value: Result<f64, impl ToString>,
        reference: Option<f64>,
    ) -> Option<String> {
        let unit = match self.figure {
            Figure::Count(_) => Unit::Count,
            Figure::Rate => Unit::PerSecond,
            Figure::Quantile(_) | Figure::Mean | Figure::AfterLoss => Unit::Nanoseconds,
        };
        let is_met = |value: f64, bound: f64| {
            let order = value.total_cmp(&bound);
            order == self.wanted || (self.allows_equal && order.is_eq())
        };
        let why = match (value, self.is_relative, reference) {
            (Err(why), ..) => why.to_string(),
            (Ok(value), false, _) if !is_met(value, self.bound) => {
                format!("{name} has {}", unit.format(value))
            }
            (Ok(value), true, Some(other)) if !is_met(value, self.bound * other) => {
                format!(
                    "{name} has {} against {}",
                    unit.format(value),
                    unit.format(other)
                )
            }
            (Ok(_), true, None) => format!(
                "{name} has no reference: that needs a complete run of the same load, without errors or an end at a limit"
            ),
            _ => return None,
        };
        Some(format!("{} is not met: {why}", self.text))
    }
}

impl FromStr for Requirement {
    type Err = String;

    fn from_str(text: &str) -> Result<Requirement, String> {
        let (left, right) = text
            .split_once(['<', '>'])
            .ok_or("expected a bound such as 'p99<2ms' or 'put:rate>=1000', in quotes")?;
        let (kind, prefix, name) = match left.rsplit_once(':').map(|it| (it.0.trim(), it.1)) {
            None => (None, "", left),
            Some((of, name)) => match of.split_once(" of ") {
                Some((operation, prefix)) => (Some(kind(operation)?), prefix, name),
                None if of.contains(['/', '(']) => (None, of, name),
                None => (Some(kind(of)?), "", name),
            },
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
            prefix: prefix.to_owned(),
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
            "{name:?} is none of the operations {}, and no prefix with a slash",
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
    use crate::benchmark::tests::released;

    fn guard(bound: &str) -> Guard {
        Guard {
            label: String::new(),
            require: vec![bound.parse().expect("valid")],
            baseline: None,
        }
    }

    /// Returns the violations of a benchmark that held 500/s and 1000/s, against itself. `change` gets the new one first.
    fn unmet(bound: &str, change: impl Fn(&mut Benchmark, &mut Benchmark)) -> String {
        let (mut new, mut old) = (released().found, released().found);
        change(&mut new, &mut old);
        guard(bound).check_benchmark(&mut new, Some(&old));
        new.unmet.concat()
    }

    /// Goal: a benchmark whose first rate ended early is the reference of no figure.
    #[test]
    fn failed_benchmark_is_no_reference() {
        for bound in ["p50<1.5x", "after-loss<1.5x", "rate>=0.8x"] {
            assert_eq!(unmet(bound, |_, _| {}), "");
            let text = unmet(bound, |_, old| old.runs[0].end_early("no rate held"));
            assert!(text.contains("has no reference"), "{bound}: {text}");
        }
    }

    /// Goal: neither a search that a limit has ended, nor that of another workload, hides a lower rate.
    #[test]
    fn unfit_searches() {
        let slower = |limit: Option<&str>| {
            unmet("rate>=0.4x", |new, old| {
                new.runs[1].steps[1].held = false;
                old.limit = limit.map(str::to_owned);
            })
        };
        assert_eq!(slower(None), "");
        assert!(slower(Some("--rate-max")).contains("has no reference"));
        let against = |summary: &str| {
            unmet("rate>=0.8x", |new, old| {
                new.runs[1].workload.summary = "workload 0a with 9 keys, 1000/s".into();
                old.runs[1].workload.summary = summary.into();
            })
        };
        assert_eq!(against("workload 0a with 9 keys, 900/s"), "");
        assert!(against("workload 0b with 9 keys, 1000/s").contains("has no reference"));
    }

    /// Goal: `rate` counts all operations of a rate that held.
    #[test]
    fn bounds_of_a_workload() {
        let mixed = |bound| {
            unmet(bound, |new, _| {
                new.runs[1].operations.push(OpResult::new("get"))
            })
        };
        assert_eq!(mixed("rate>900"), "");
        assert!(mixed("rate>1100").contains("the search has 996"));
        assert!(mixed("get:rate>900").contains("get has 0"));
        for bound in ["rate>1", "put:rate>1"] {
            assert!(unmet(bound, |new, _| new.runs[1].steps.clear()).ends_with("no rate held"));
        }
    }

    /// Goal: a search that its own limit has ended misses a bound only if a rate below that bound has failed.
    #[test]
    fn own_limit_is_no_missed_bound() {
        let check =
            |bound: &str, limit: Option<&str>, failed_rate: Option<f64>, is_missed: bool| {
                let text = unmet(bound, |new, old| {
                    new.limit = limit.map(str::to_owned);
                    let mut step = new.runs[1].steps[1].clone();
                    old.limit = None;
                    old.runs[1].steps[1].achieved_per_second = 2_000.0;
                    (step.held, step.offered_per_second) = (false, failed_rate.unwrap_or(0.0));
                    new.runs[1].steps.extend(failed_rate.map(|_| step));
                });
                assert_eq!(
                    !text.is_empty(),
                    is_missed,
                    "{bound}, {limit:?}, {failed_rate:?}: {text}"
                );
            };
        let writes = Some("the limit of writes");
        for bound in ["rate>=0.8x", "rate>=1600"] {
            check(bound, writes, None, false);
            check(bound, writes, Some(2_000.0), false);
            check(bound, writes, Some(1_500.0), true);
            check(bound, None, Some(2_000.0), true);
        }
        check("put:rate>=1600", writes, None, false);
        check("rate>=0.8x", Some(RATE_MAX_LIMIT), None, false);
        check("rate>=1600", Some(RATE_MAX_LIMIT), None, true);
        check("rate>=0.8x", Some(FOREIGN_WRITE_LIMIT), None, true);
        check("p50<1ns", writes, None, true);
    }

    /// Goal: a prefix selects its groups at the first rate of a workload. A saved run at another rate is no reference.
    #[test]
    fn bounds_by_prefix() {
        let with = |found: &mut Benchmark, summary: &str, pods_ms: u64| {
            let mut run = RunResult::begin("");
            (run.workload.stated_rate, run.workload.summary) = (Some(1.0), summary.into());
            for (name, ms) in [
                ("put of /a:b/ (9 B)", pods_ms),
                ("get of /a:b/", 1),
                ("put of /c/", 1),
            ] {
                let done = run.operations.push_mut(OpResult::new(name));
                done.latency.record_ns(ms * 1_000_000);
            }
            found.runs.insert(1, run);
        };
        let check = |bound, saved_summary| {
            unmet(bound, |new, old| {
                with(new, "1/s", 2);
                with(old, saved_summary, 1);
            })
        };
        for missed in ["/a:b/:p99<1.5x", "put of /a:b/:p99<1.5x", "p99<1.5ms"] {
            assert!(
                check(missed, "1/s").contains("put of /a:b/ (9 B) has 2"),
                "{missed}"
            );
        }
        for met in ["/c/:p99<1.5x", "get of /a:b/:p99<1.5x"] {
            assert_eq!(check(met, "1/s"), "");
            assert!(check(met, "8/s").contains("has no reference"));
        }
        assert!(check("/d/:p99<1s", "1/s").contains("no such operation"));
    }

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
                .map(|bound| bound.violations(&run, Some(&run)).len())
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
