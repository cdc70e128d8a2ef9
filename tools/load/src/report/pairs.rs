//! Alternating runs (A B A B ...) as ratios.
//!
//! Owns the compared figures, each with the median, the lowest and the highest ratio of the pairs. A pair with a
//! missing or partial run, or without acknowledged operations, is left out and counted. Never divides medians, and
//! never shows a mean of ratios: only the two runs of a pair had the same conditions. A median hides a rare stall, so
//! the maximum is that of all runs. A load with several operations has its latencies compared for each.

use std::collections::BTreeMap;
use std::time::Duration;

use super::chart::{RatioChart, RatioRow};
use super::number::{SAMPLES_ABOVE_MIN, lacks_samples};
use super::{Block, Cell, Chart, Table, Unit};
use crate::result::{Better, Figure, Latency, RunResult, Summary, us_per};
use crate::workload::Kind;

/// All figures at one point.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    pub point: String,
    /// Dividend: the side that ran first.
    pub ours: String,
    /// Divisor.
    pub theirs: String,
    /// Whether the servers determined the rate.
    pub closed_loop: bool,
    /// Figures that were measured on both sides.
    pub rows: Vec<Row>,
    /// Pairs with a missing, partial or empty run.
    pub pairs_left_out: usize,
    /// Latencies of our side and of theirs.
    pub sides: [Side; 2],
    /// Name of the operation, if this is an item of `operations`.
    pub operation: Option<String>,
    /// Comparison of each operation; empty if the load has only one.
    pub operations: Vec<Comparison>,
    /// Fewest latencies in the worst second of a compared run.
    pub worst_second_samples_min: u64,
    /// Measured time of each compared run.
    pub durations: Vec<Duration>,
}

/// Latencies of the compared runs of one side.
#[derive(Clone, Debug, PartialEq)]
pub struct Side {
    /// All runs as one.
    pub pooled: Summary,
    /// Each run, with the number of its pair.
    pub runs: Vec<(u32, Summary)>,
}

impl Side {
    fn of<'a>(runs: impl Iterator<Item = &'a RunResult> + Clone) -> Side {
        let pair = |run: &RunResult| run.pairing.as_ref().map_or(0, |pairing| pairing.pair);
        let pooled: Latency = runs.clone().map(RunResult::latency).sum();
        Side {
            pooled: pooled.summary(),
            runs: runs
                .map(|run| (pair(run), run.latency().summary()))
                .collect(),
        }
    }
}

/// Figure with its unit, and the ratios of the pairs in order.
pub type Row = (Figure, Unit, Vec<f64>);

impl Comparison {
    /// Returns whether the servers' processes were watched. Those of running clusters are not.
    pub(super) fn has_costs(&self) -> bool {
        self.row(MEMORY).is_some()
    }

    /// Returns the comparisons whose latencies are each of one operation.
    pub(super) fn by_operation(&self) -> &[Comparison] {
        match self.operations.is_empty() {
            true => std::slice::from_ref(self),
            false => &self.operations,
        }
    }

    /// Returns this comparison, and that of each operation.
    pub(super) fn with_operations(&self) -> impl Iterator<Item = &Comparison> {
        [self].into_iter().chain(&self.operations)
    }

    /// Puts the operation, if any, in front of `name`.
    pub(super) fn qualified(&self, name: &str) -> String {
        match &self.operation {
            Some(operation) => format!("{operation}: {name}"),
            None => name.to_owned(),
        }
    }

    /// Returns the fewest samples behind a side's median of a quantile. Runs add up if each resolves the quantile.
    pub(super) fn samples(&self, quantile: f64) -> u64 {
        let runs = self.sides.iter().flat_map(|side| &side.runs);
        let shortest = runs.map(|(_, run)| run.count).min().unwrap_or(0);
        match shortest as f64 * (1.0 - quantile) < SAMPLES_ABOVE_MIN {
            true => shortest,
            false => self.sides[0].pooled.count.min(self.sides[1].pooled.count),
        }
    }

    /// Formats the median of one side, with a mark if it is a percentile of too few samples.
    pub(super) fn cell(&self, (figure, unit, _): &Row, median: f64) -> Cell {
        let (samples, quantile) = match figure.name.as_str() {
            P50 => (self.samples(0.5), 0.5),
            P99 | EVENT_P99 => (self.samples(0.99), 0.99),
            P999 | P999_TO_P50 => (self.samples(0.999), 0.999),
            WORST_P99 => (self.worst_second_samples_min, 0.99),
            _ => return unit.format(median).into(),
        };
        Cell::marked(unit.format(median), lacks_samples(samples, quantile))
    }

    pub(super) fn row(&self, name: &str) -> Option<&Row> {
        self.shown_rows().find(|(figure, ..)| figure.name == name)
    }

    /// Leaves out latencies that mix several operations. Only result files keep them, for existing scripts.
    fn shown_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|(figure, ..)| {
            self.operations.is_empty() || !LATENCIES.contains(&figure.name.as_str())
        })
    }
}

/// Figure of a run that can be compared: name, unit, and value; `None` if it was not measured.
type Metric = (&'static str, Unit, fn(&RunResult) -> Option<f64>);

// Names of the figures that the opening of a report uses.
pub(super) const CPU: &str = "server CPU per operation";
pub(super) const IDLE_CPU: &str = "server CPU while idle, of one CPU";
pub(super) const RATE: &str = "operations per second";
pub(super) const EXPIRIES: &str = "lease expiries per second";
pub(super) const P50: &str = "latency p50";
pub(super) const P99: &str = "latency p99";
const P999: &str = "latency p99.9";
const P999_TO_P50: &str = "latency p99.9 / p50";
const MAX: &str = "latency max";
const LATENCIES: [&str; 5] = [P50, P99, P999, P999_TO_P50, MAX];
const WORST_P99: &str = "worst second: latency p99";
const EVENT_P99: &str = "latency p99 of watch events";
pub(super) const MEMORY: &str = "server memory";
pub(super) const STREAM_MEMORY: &str = "server memory per idle watch stream";

/// Compared figures, the most important first.
const METRICS: [Metric; 20] = [
    (CPU, Unit::Microseconds, RunResult::server_us_per_operation),
    (
        "CPU per put of the leader's shard thread",
        Unit::Microseconds,
        RunResult::shard_us_per_put,
    ),
    (
        "server CPU per watch event",
        Unit::Microseconds,
        server_us_per_event,
    ),
    (IDLE_CPU, Unit::Share, RunResult::idle_cpu_share),
    (RATE, Unit::PerSecond, |run| Some(run.rate_per_second())),
    (EXPIRIES, Unit::PerSecond, RunResult::expiries_per_second),
    (P50, Unit::Nanoseconds, |run| latency(run, 0.5)),
    (P99, Unit::Nanoseconds, |run| latency(run, 0.99)),
    (P999, Unit::Nanoseconds, |run| latency(run, 0.999)),
    (MAX, Unit::Nanoseconds, |run| latency(run, 1.0)),
    // Zero has no ratio, and would drop the pair with the worst stall.
    ("worst second: puts", Unit::PerSecond, |run| {
        Some(run.puts_of_worst_second()?.max(1) as f64)
    }),
    (WORST_P99, Unit::Nanoseconds, |run| {
        Some(run.latency_of_worst_second()?.p99_ns as f64)
    }),
    (EVENT_P99, Unit::Nanoseconds, |run| {
        let events = run
            .steady
            .as_ref()
            .map(|_| run.latency_of(Kind::Event.name()))?;
        Some(events.quantile_ns(0.99) as f64)
    }),
    (P999_TO_P50, Unit::Ratio, |run| {
        Some(latency(run, 0.999)? / latency(run, 0.5)?)
    }),
    (
        "put p99 / that of its baseline",
        Unit::Ratio,
        put_p99_to_baseline,
    ),
    (OPTIMUM, Unit::Share, RunResult::share_of_optimum),
    (MEMORY, Unit::Bytes, |run| {
        Some(run.server_rss_bytes()? as f64)
    }),
    (STREAM_MEMORY, Unit::Bytes, |run| {
        run.watch_memory?.bytes_per_stream()
    }),
    ("server memory per further idle watch", Unit::Bytes, |run| {
        run.watch_memory?.bytes_per_watch()
    }),
    (
        "generator CPU per operation",
        Unit::Microseconds,
        RunResult::generator_us_per_operation,
    ),
];

/// The only figure beside the rates that is better when higher.
const OPTIMUM: &str = "share of the physical optimum";

fn latency(run: &RunResult, quantile: f64) -> Option<f64> {
    (run.count() > 0).then(|| run.latency().quantile_ns(quantile) as f64)
}

/// Returns the servers' CPU time per delivered event, the puts behind the events included; `None` for other loads.
fn server_us_per_event(run: &RunResult) -> Option<f64> {
    let kinds = [Kind::Put.name(), Kind::Event.name()];
    let mut operations = run.operations.iter();
    let only_watched_puts =
        run.steady.is_none() && operations.all(|done| kinds.contains(&done.name.as_str()));
    let events = run.latency_of(Kind::Event.name()).count();
    us_per(
        run.server_cpu().filter(|_| only_watched_puts)?.total(),
        events,
    )
}

/// Returns the 99th percentile of puts, divided by that of the same puts alone.
fn put_p99_to_baseline(run: &RunResult) -> Option<f64> {
    let baseline_ns = run.baseline.as_ref()?.summary().p99_ns;
    let put_ns = run.latency_of(Kind::Put.name()).quantile_ns(0.99);
    (baseline_ns > 0).then(|| put_ns as f64 / baseline_ns as f64)
}

/// Compares every point that has exactly two sides, in the order of the runs.
pub fn compare(runs: &[RunResult]) -> Vec<Comparison> {
    let pairings = runs.iter().filter_map(|run| run.pairing.as_ref());
    let points = distinct(pairings.map(|pairing| pairing.point.as_str())).into_iter();
    points
        .filter_map(|point| compare_point(runs, point))
        .collect()
}

/// Returns the figures of all points, for a result file.
pub fn figures(runs: &[RunResult]) -> Vec<Figure> {
    let mut figures = Vec::new();
    for each in compare(runs).iter().flat_map(Comparison::with_operations) {
        figures.extend(each.rows.iter().map(|(figure, ..)| Figure {
            name: each.qualified(&figure.name),
            ..figure.clone()
        }));
    }
    figures
}

pub(super) fn blocks(comparison: &Comparison) -> Vec<Block> {
    let Comparison { ours, theirs, .. } = comparison;
    let all = comparison.with_operations();
    let rows = Vec::from_iter(all.flat_map(|each| each.shown_rows().map(move |row| (each, row))));
    let mut blocks = Vec::new();
    if comparison.pairs_left_out > 0 {
        blocks.push(Block::Warning(format!(
            "{} of the pairs left out: a run is missing, partial or without an acknowledged operation",
            comparison.pairs_left_out
        )));
    }
    if rows.is_empty() {
        return blocks;
    }
    let runs = in_runs_of(comparison.durations.iter().copied());
    blocks.push(Block::Text(format!(
        "{ours} / {theirs}{runs}: medians of both sides; median, lowest and highest ratio of the pairs; ~ marks noise. \
         A maximum is that of all runs. \
         Latency ratios are comparable only where both sides had the same rate or the same number in flight."
    )));
    let table = Table::of(&rows)
        .name("figure", |(each, row)| each.qualified(&row.0.name))
        .number(ours, |(each, row)| each.cell(row, row.0.ours))
        .number(theirs, |(each, row)| each.cell(row, row.0.theirs))
        .number("ratio", |(_, row)| ratio(row))
        .figure("lowest", Unit::Ratio, |(_, row)| row.0.lowest)
        .figure("highest", Unit::Ratio, |(_, row)| row.0.highest)
        .count("pairs", |(_, row)| row.0.pairs as u64);
    blocks.push(table.block());
    let rows = rows.iter().map(|(each, (figure, _, ratios))| RatioRow {
        name: each.qualified(&figure.name),
        ratios: ratios.clone(),
        median: figure.value,
        better: figure.wanted,
    });
    blocks.push(Block::Chart(Chart::Ratios(RatioChart {
        title: format!("{ours} / {theirs}, each pair and the median"),
        rows: rows.collect(),
    })));
    blocks
}

/// Formats the measured time of runs for a sentence: ` in runs of 60.0 to 75.0 s`; empty without runs.
pub(super) fn in_runs_of(durations: impl Iterator<Item = Duration> + Clone) -> String {
    let ends = durations.clone().min().into_iter().chain(durations.max());
    let ends = distinct(ends.map(|end| format!("{:.1}", end.as_secs_f64())));
    match ends.is_empty() {
        true => String::new(),
        false => format!(" in runs of {} s", ends.join(" to ")),
    }
}

/// Formats the median ratio, with a mark if it is within the noise. The ratio of two maxima has no such test.
pub(super) fn ratio((figure, _, ratios): &Row) -> Cell {
    let better = figure.wanted.verdict(ratios);
    let mark = if better.is_some() || figure.name == MAX {
        ""
    } else {
        "~"
    };
    Cell::compared(
        format!("{mark}{}", Unit::Ratio.format(figure.value)),
        better,
    )
}

/// Returns the median; the mean of the two middle values of an even number; `None` without values.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(upper.midpoint(sorted[(sorted.len() - 1) / 2]))
}

/// Removes duplicates and keeps the order.
pub(crate) fn distinct<T: PartialEq>(values: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for value in values {
        if !seen.contains(&value) {
            seen.push(value);
        }
    }
    seen
}

/// Compares the pairs at a point; `None` unless it has exactly two sides.
fn compare_point(runs: &[RunResult], point: &str) -> Option<Comparison> {
    let paired = runs
        .iter()
        .filter_map(|run| Some((run.pairing.as_ref()?, run)));
    let here = paired.filter(|(pairing, _)| pairing.point == point);
    let [ours, theirs] = *distinct(here.clone().map(|(pairing, _)| &pairing.side)) else {
        return None;
    };
    let mut pairs: BTreeMap<u32, [Option<&RunResult>; 2]> = BTreeMap::new();
    for (pairing, run) in here {
        // An idle run has no acknowledged operations.
        let usable = run.partial.is_none() && (run.count() > 0 || run.operations.is_empty());
        let side = usize::from(pairing.side != *ours);
        pairs.entry(pairing.pair).or_default()[side] = usable.then_some(run);
    }
    let whole: Vec<_> = pairs.values().filter_map(|[a, b]| a.zip(*b)).collect();
    let row = |(name, unit, of): Metric| {
        let values = whole.iter().filter_map(|(a, b)| of(a).zip(of(b)));
        let (ours, theirs): (Vec<f64>, Vec<f64>) =
            values.filter(|(a, b)| *a > 0.0 && *b > 0.0).unzip();
        let ratios: Vec<f64> = ours.iter().zip(&theirs).map(|(a, b)| a / b).collect();
        let highest = |values: &[f64]| values.iter().copied().reduce(f64::max);
        let (ours, theirs, value) = match name {
            MAX => (
                highest(&ours)?,
                highest(&theirs)?,
                highest(&ours)? / highest(&theirs)?,
            ),
            _ => (median(&ours)?, median(&theirs)?, median(&ratios)?),
        };
        let figure = Figure {
            name: name.to_owned(),
            point: point.to_owned(),
            ours,
            theirs,
            unit: unit.name().to_owned(),
            value,
            lowest: ratios.iter().copied().reduce(f64::min)?,
            highest: highest(&ratios)?,
            pairs: ratios.len(),
            wanted: match unit == Unit::PerSecond || name == OPTIMUM {
                true => Better::Higher,
                false => Better::Lower,
            },
        };
        Some((figure, unit, ratios))
    };
    let compared = || whole.iter().flat_map(|(a, b)| [*a, *b]);
    let worst_seconds = compared().filter_map(RunResult::latency_of_worst_second);
    let names = distinct(
        compared()
            .flat_map(RunResult::counted)
            .map(|done| done.name.as_str()),
    );
    let operations = names.iter().filter(|_| names.len() > 1);
    Some(Comparison {
        point: point.to_owned(),
        ours: ours.clone(),
        theirs: theirs.clone(),
        closed_loop: whole.iter().all(|(run, _)| run.workload.is_closed_loop()),
        rows: METRICS.into_iter().filter_map(row).collect(),
        pairs_left_out: pairs.len() - whole.len(),
        worst_second_samples_min: worst_seconds.map(|each| each.count).min().unwrap_or(0),
        durations: compared().map(|run| run.duration).collect(),
        sides: [
            Side::of(whole.iter().map(|pair| pair.0)),
            Side::of(whole.iter().map(|pair| pair.1)),
        ],
        operation: None,
        operations: operations
            .filter_map(|name| compare_operation(compared(), point, name))
            .collect(),
    })
}

/// Compares the rate and the latency of one operation.
fn compare_operation<'a>(
    runs: impl Iterator<Item = &'a RunResult>,
    point: &str,
    name: &str,
) -> Option<Comparison> {
    let narrowed = runs.cloned().map(|mut run| {
        run.operations.retain(|done| done.name == name);
        run
    });
    let mut comparison = compare_point(&Vec::from_iter(narrowed), point)?;
    comparison
        .rows
        .retain(|(figure, ..)| [RATE, P50, P99, P999, MAX].contains(&figure.name.as_str()));
    comparison.operation = Some(name.to_owned());
    Some(comparison)
}
