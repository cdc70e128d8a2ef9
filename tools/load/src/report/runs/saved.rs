//! Comparison of new runs with saved ones, for `--baseline`.

use std::cmp::Reverse;

use super::settings::{Settings, differences};
use super::{Run, Shown, curves, stamp, target};
use crate::report::number::lacks_samples;
use crate::report::{Block, Cell, Unit};
use crate::result::{OpResult, RunResult};

/// Name, unit, and quantile of a percentile.
const FIGURES: [(&str, Unit, Option<f64>); 3] = [
    ("rate", Unit::PerSecond, None),
    ("p50", Unit::Nanoseconds, Some(0.5)),
    ("p99", Unit::Nanoseconds, Some(0.99)),
];

pub(super) fn compare(shown: &Shown<'_>, saved: &[RunResult]) -> Vec<Block> {
    let Some(first) = saved.first() else {
        return Vec::new();
    };
    let (mut blocks, mut rows) = (Vec::new(), Vec::new());
    for run in &shown.runs {
        let Some(old) = run.result.counterpart(saved, shown.single()) else {
            blocks.push(Block::Warning(format!(
                "{}: the baseline has no run of this load",
                run.name
            )));
            continue;
        };
        if old.workload.summary != run.result.workload.summary {
            blocks.push(Block::Warning(format!(
                "the baseline had another load: {}",
                old.workload.summary
            )));
        }
        if !old.is_clean() {
            blocks.push(Block::Warning(format!(
                "{}: the baseline had errors or was partial",
                run.name
            )));
        }
        for done in &run.result.operations {
            let before = old.operation(&done.name);
            rows.extend(before.map(|before| (run, (done, old, before))));
        }
    }
    if shown.ranks_operations() {
        let p99 = |done: &OpResult| done.latency.quantile_ns(0.99).max(1);
        rows.sort_by_cached_key(|(_, (done, _, before))| {
            Reverse(p99(done).saturating_mul(1_000) / p99(before))
        });
    }
    let mut table = shown
        .table(&rows)
        .name("operation", |(_, (done, ..))| done.name.as_str());
    for (name, unit, share) in FIGURES {
        let of = |run: &RunResult, done: &OpResult| match share {
            None => run.per_second(done.count()),
            Some(_) if done.latency.count() == 0 => f64::NAN,
            Some(share) => done.latency.quantile_ns(share) as f64,
        };
        let is_marked =
            |done: &OpResult| share.is_some_and(|share| lacks_samples(done.latency.count(), share));
        table = table
            .number(&format!("saved {name}"), |(_, (_, old, before))| {
                Cell::marked(unit.format(of(old, before)), is_marked(before))
            })
            .number("change", |(run, (done, old, before))| {
                change(of(run.result, done) / of(old, before))
            });
    }
    blocks.push(match rows.is_empty() {
        true => Block::Text(format!(
            "The first load of the baseline was: {}.",
            first.workload.summary
        )),
        false => table.block(),
    });
    let present = Settings::of(shown.runs.iter().map(|run| run.result));
    blocks.extend(differences(&[
        ("now", present),
        ("baseline", Settings::of(saved)),
    ]));
    blocks.push(Block::Text(format!(
        "Saved {}, of {}. A change between single runs may be noise.",
        stamp(first.started),
        target(first)
    )));
    if let Some((Run { result, .. }, (_, old, _))) = rows.first().filter(|_| shown.single()) {
        blocks.push(curves::percentiles_beside(result, old));
    }
    blocks
}

fn change(ratio: f64) -> String {
    match ratio.is_finite() {
        true => format!("{:+} %", ((ratio - 1.0) * 100.0).round() as i64),
        false => "-".to_owned(),
    }
}
