//! Bounds of `--require`, such as `p99<2ms` or `put:rate>=1000`.

use std::cmp::Ordering;
use std::str::FromStr;

use crate::flags::duration;
use crate::report::Unit;
use crate::result::{OpResult, RunResult};
use crate::workload::Kind;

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
}

#[derive(Clone, Copy, Debug)]
enum Figure {
    Quantile(f64),
    Mean,
    Rate,
    Count(fn(&OpResult) -> u64),
}

impl Requirement {
    /// Describes each operation of the run that violates the bound. A figure that was not measured is a violation.
    pub(super) fn violations(&self, run: &RunResult) -> Vec<String> {
        let is_meant = |done: &&OpResult| self.kind.is_none_or(|kind| kind.name() == done.name);
        let meant: Vec<_> = run.operations.iter().filter(is_meant).collect();
        let unmet = |why: &str| format!("{} is not met: {why}", self.text);
        if meant.is_empty() {
            return vec![unmet("no such operation was measured")];
        }
        let violation = |done: &OpResult| {
            let (value, unit) = match self.figure {
                Figure::Count(of) => (of(done) as f64, Unit::Count),
                Figure::Rate => (run.per_second(done.count()), Unit::PerSecond),
                _ if done.count() == 0 => {
                    return Some(unmet(&format!("no {} succeeded", done.name)));
                }
                Figure::Mean => (done.latency.summary().mean_ns as f64, Unit::Nanoseconds),
                Figure::Quantile(share) => {
                    (done.latency.quantile_ns(share) as f64, Unit::Nanoseconds)
                }
            };
            let order = value.total_cmp(&self.bound);
            let is_met = order == self.wanted || (self.allows_equal && order.is_eq());
            (!is_met).then(|| unmet(&format!("{} has {}", done.name, unit.format(value))))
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
            "expected a percentile such as p99.9, or mean, max, rate, errors, misses or conflicts",
        )?;
        let value = right.strip_prefix('=').unwrap_or(right).replace(' ', "");
        let bound = match figure {
            Figure::Quantile(_) | Figure::Mean => duration(&value)?.as_nanos() as f64,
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
                .map(|bound| bound.violations(&run).len())
        };
        for met in [
            "put:p50<51ms",
            " put: max <= 0.2 s",
            "put:rate>=100/s",
            "errors<=1",
            "misses<1",
        ] {
            assert_eq!(violations(met), Ok(0), "{met}");
        }
        for unmet in [
            "put:p99<98ms",
            "put:mean<50ms",
            "put:rate>100",
            "p99<1s",
            "txn:errors<1",
            "errors<1",
        ] {
            assert_eq!(violations(unmet), Ok(1), "{unmet}");
        }
        for invalid in [
            "p99",
            "p99<2",
            "p999<2ms",
            "pot:p99<2ms",
            "rate<nan",
            "rate><1",
            "<",
        ] {
            assert!(violations(invalid).is_err(), "{invalid}");
        }
    }
}
