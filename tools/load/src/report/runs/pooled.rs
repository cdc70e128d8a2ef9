//! Stalls that the medians of a comparison hide: percentiles over all runs of a side, and outlying runs.

use crate::report::number::{counted, lacks_samples, listed, time};
use crate::report::pairs::{Comparison, P99, Side, distinct};
use crate::report::{Block, Cell, Table};
use crate::result::Summary;

/// An outlier's p99 or maximum exceeds the median of its side by this factor, and by this time.
const OUTLIER_FACTOR: u64 = 5;
const OUTLIER_EXCESS_NS: u64 = 20_000_000;

/// Returns the table of all points, with the p99 and the maximum of both sides.
pub(super) fn overview(comparisons: &[Comparison]) -> Option<Block> {
    let rows = Vec::from_iter(comparisons.iter().flat_map(served));
    let mut table = Table::of(&rows).name("over all runs", |each| each.qualified(&each.point));
    for (at, (name, _)) in sides(rows.first()?).enumerate() {
        table = table
            .number(&format!("{name} p99"), |each| {
                let all = each.sides[at].pooled;
                Cell::marked(time(all.p99_ns), lacks_samples(all.count, 0.99))
            })
            .time("max", |each| each.sides[at].pooled.max_ns);
    }
    Some(table.block())
}

/// Returns the table of one point, with all percentiles.
pub(super) fn table(comparison: &Comparison) -> Option<Block> {
    let rows = served(comparison)
        .flat_map(|each| sides(each).map(|(name, side)| (each.qualified(name), side.pooled)));
    let rows = Vec::from_iter(rows);
    let table = Table::of(&rows)
        .name("over all runs", |(name, _)| name.as_str())
        .count("samples", |(_, all)| all.count)
        .latencies(&[50.0, 90.0, 99.0, 99.9], |(_, all)| *all);
    (!rows.is_empty()).then(|| table.block())
}

/// Names the outliers of each side and point.
pub(super) fn warnings(comparisons: &[Comparison]) -> Vec<Block> {
    let mut warnings = Vec::new();
    for point in comparisons {
        for (name, each, side) in worst_operations(point) {
            let runs = outliers(side)
                .map(|(pair, run)| format!("{name} {} (max {})", pair + 1, time(run.max_ns)));
            let (runs, usual) = (
                listed(&Vec::from_iter(runs)),
                time(usual_ns(side, |run| run.max_ns)),
            );
            warnings.push(Block::Warning(format!(
                "Outliers: {runs}, where {usual} is usual; {}",
                each.qualified(&each.point)
            )));
        }
    }
    warnings
}

/// Returns the part of the headline about outliers.
pub(super) fn doubt(comparisons: &[Comparison]) -> Option<String> {
    let all = comparisons.iter().flat_map(worst_operations);
    let all = Vec::from_iter(
        all.flat_map(|(name, _, side)| outliers(side).map(move |(_, run)| (name, run.max_ns))),
    );
    let of_side = |name: &str| {
        let own = all.iter().filter(|run| run.0 == name).map(|run| run.1);
        let runs = counted(own.clone().count() as u64, "outlying run");
        format!(
            "{name} had {runs} with up to {}",
            time(own.max().unwrap_or(0))
        )
    };
    let names = distinct(all.iter().map(|run| run.0));
    (!all.is_empty())
        .then(|| listed(&Vec::from_iter(names.into_iter().map(of_side))))
        .or_else(|| comparisons.iter().flat_map(served).find_map(unequal_maxima))
}

/// Covers stalls in most runs of a side. These are no outliers, and may still leave its p99 within the noise.
fn unequal_maxima(each: &Comparison) -> Option<String> {
    let mut both = Vec::from_iter(sides(each).map(|(name, side)| (side.pooled.max_ns, name)));
    both.sort_unstable();
    let ((low_ns, _), (high_ns, name)) = (both[0], both[1]);
    let (p99, _, ratios) = each.row(P99)?;
    let is_told = p99.wanted.verdict(ratios) == Some(name == each.theirs);
    (high_ns > limit_ns(low_ns) && !is_told).then(|| {
        format!(
            "{name} had a maximum of {} against {}",
            time(high_ns),
            time(low_ns)
        )
    })
}

/// Returns, for each side with outliers, the operation that has the most of them.
fn worst_operations(point: &Comparison) -> impl Iterator<Item = (&str, &Comparison, &Side)> {
    sides(point).enumerate().filter_map(|(at, (name, _))| {
        let rank = |each: &&Comparison| {
            (
                outliers(&each.sides[at]).count(),
                each.sides[at].pooled.max_ns,
            )
        };
        let worst = served(point)
            .max_by_key(rank)
            .filter(|each| rank(each).0 > 0)?;
        Some((name, worst, &worst.sides[at]))
    })
}

fn limit_ns(usual_ns: u64) -> u64 {
    (usual_ns * OUTLIER_FACTOR).max(usual_ns + OUTLIER_EXCESS_NS)
}

fn served(comparison: &Comparison) -> impl Iterator<Item = &Comparison> {
    comparison
        .by_operation()
        .iter()
        .filter(|each| each.sides.iter().all(|side| side.pooled.count > 0))
}

fn sides(comparison: &Comparison) -> impl Iterator<Item = (&str, &Side)> {
    [comparison.ours.as_str(), &comparison.theirs]
        .into_iter()
        .zip(&comparison.sides)
}

fn outliers(side: &Side) -> impl Iterator<Item = &(u32, Summary)> {
    let p99_ns = limit_ns(usual_ns(side, |run| run.p99_ns));
    let max_ns = limit_ns(usual_ns(side, |run| run.max_ns));
    side.runs
        .iter()
        .filter(move |(_, run)| run.p99_ns > p99_ns || run.max_ns > max_ns)
}

/// Returns the lower median, so that up to half of the runs can be outliers.
fn usual_ns(side: &Side, of: fn(&Summary) -> u64) -> u64 {
    let mut values = Vec::from_iter(side.runs.iter().map(|(_, run)| of(run)));
    values.sort_unstable();
    values
        .get(values.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0)
}
