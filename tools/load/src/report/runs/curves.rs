//! Percentile curves and time series of runs.
//!
//! A single run shows its operations side by side. Several runs show one chart for each operation, with one line for
//! each run. Only the worst eight operations are drawn. Long series are drawn from fewer, longer intervals with added histograms, so no percentile is averaged and
//! no stall is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Run, Shown};
use crate::report::chart::{
    Axis, DensityCell, DensityMap, LINES_MAX, Line, LineChart, Scale, Stroke, samples_note,
};
use crate::report::number::{SAMPLES_ABOVE_MIN, TAIL_SAMPLES_MIN};
use crate::report::pairs::{Comparison, distinct};
use crate::report::{Block, Chart, Unit};
use crate::result::{INTERVALS_MAX, Interval, Latency, OpResult, Packed, Pairing, RunResult, sum};

/// Limit of points of one time series.
const POINTS_MAX: usize = 300;

/// Limit of heat maps, of the columns of each, and its rows for each power of two.
const HEAT_MAPS_MAX: usize = 4;
const HEAT_COLUMNS_MAX: usize = 60;
const HEAT_ROWS_PER_DOUBLING: f64 = 4.0;
/// Limit of runs with a chart of their syncs.
const SYNC_CHARTS_MAX: usize = 4;

/// Points of a percentile curve between 90 % and 99 %, 99 % and 99.9 %, and so on.
const POINTS_PER_NINE: f64 = 20.0;

/// Lines of a latency chart up to which the median is drawn beside the 99th percentile.
const LINES_WITH_MEDIAN_MAX: usize = 4;

/// Shortest interval with a rate. The last second of a run is rarely whole, and its rate would be noise.
const LENGTH_MIN: Duration = Duration::from_millis(100);

/// One line of a chart: an operation of a run.
struct Drawn<'a> {
    name: String,
    colour: usize,
    operation: &'a OpResult,
    duration: Duration,
}

pub(super) fn percentiles(shown: &Shown<'_>) -> Vec<Block> {
    let curve =
        |it: &Drawn<'_>| Line::solid(it.name.clone(), it.colour, curve(&it.operation.latency));
    let chart = |(title, drawn): (String, Vec<Drawn<'_>>)| {
        percentile_chart(&title, drawn.iter().map(curve).collect())
    };
    charts(shown).into_iter().map(chart).collect()
}

/// Draws one curve for each side, from all of its complete runs at a point.
pub(super) fn percentiles_of_sides(runs: &[RunResult], point: &Comparison) -> Block {
    let line = |(colour, side): (usize, &String)| {
        let is_meant = |pairing: &Pairing| pairing.point == point.point && pairing.side == *side;
        let is_own =
            |run: &&RunResult| run.partial.is_none() && run.pairing.as_ref().is_some_and(is_meant);
        let latencies = runs
            .iter()
            .filter(is_own)
            .map(|run| match &point.operation {
                Some(name) => run.latency_of(name),
                None => run.latency(),
            });
        Line::solid(side.clone(), colour, curve(&latencies.sum()))
    };
    let sides = [&point.ours, &point.theirs].into_iter().enumerate();
    percentile_chart(&point.qualified(&point.point), sides.map(line).collect())
}

/// Draws the curve of a run beside that of a saved one.
pub(super) fn percentiles_beside(run: &RunResult, saved: &RunResult) -> Block {
    let line = |name: &str, colour, run: &RunResult| {
        Line::solid(name.to_owned(), colour, curve(&run.latency()))
    };
    percentile_chart(
        "all operations",
        vec![line("this run", 0, run), line("baseline", 1, saved)],
    )
}

fn percentile_chart(load: &str, lines: Vec<Line>) -> Block {
    let x = Axis::new("share of operations", Unit::Share, Scale::Nines);
    // A curve ends one operation before 100 %.
    let ends = lines.iter().filter_map(|line| Some(line.points.last()?.0));
    let limit = ends.reduce(f64::min).map(|end| {
        let is_short = (1.0 - end).recip().round() < TAIL_SAMPLES_MIN as f64;
        (1.0 - SAMPLES_ABOVE_MIN * (1.0 - end)).clamp(0.0, if is_short { 0.99 } else { 1.0 })
    });
    Block::Chart(Chart::Line(LineChart {
        title: format!("Latency by percentile: {load}"),
        note: limit.map(|share| format!("Too few samples above {}.", x.format(share))),
        x,
        y: Axis::new("latency", Unit::Nanoseconds, Scale::Log),
        lines,
    }))
}

/// Draws the syncs of each member, for the first runs that know them.
pub(super) fn syncs(shown: &Shown<'_>) -> Vec<Block> {
    let chart = |run: &Run<'_>| {
        let members = run.result.members.iter().enumerate();
        let lines = Vec::from_iter(members.filter_map(|(colour, member)| {
            let points = curve(&member.syncs.as_ref()?.unpack());
            Some(Line::solid(member.with_role(), colour, points))
        }));
        let title = format!("syncs of the log during {}", run.name);
        (!lines.is_empty()).then(|| percentile_chart(&title, lines))
    };
    let charts = shown.runs.iter().filter_map(chart);
    charts.take(SYNC_CHARTS_MAX).collect()
}

/// Draws the number of operations by time and latency, for the worst operations.
pub(super) fn heat_maps(shown: &Shown<'_>) -> Vec<Block> {
    let mut rows = shown.operations();
    rows.retain(|(_, done)| !done.series.is_empty());
    let map = |(run, done): &(&Run<'_>, &OpResult)| {
        let columns = shortened(&done.series, run.result.duration, HEAT_COLUMNS_MAX);
        Block::Chart(Chart::Density(DensityMap {
            title: match run.result.operations.len() {
                1 => format!("{}: latency over time", run.name),
                _ => format!("{}{}: latency over time", shown.prefix(run), done.name),
            },
            x: Axis::new("time", Unit::Seconds, Scale::Linear),
            y: Axis::new("latency", Unit::Nanoseconds, Scale::Log),
            cells: columns.iter().flat_map(heat_cells).collect(),
        }))
    };
    rows.iter().take(HEAT_MAPS_MAX).map(map).collect()
}

fn heat_cells(interval: &Interval) -> impl Iterator<Item = DensityCell> + use<> {
    let mut counts = BTreeMap::<i32, u64>::new();
    for step in interval.latency.unpack().histogram().iter_recorded() {
        let row = (step.value_iterated_to().max(1) as f64).log2() * HEAT_ROWS_PER_DOUBLING;
        let count = counts.entry(row as i32).or_default();
        *count = count.saturating_add(step.count_at_value());
    }
    let begin = f64::from(interval.second);
    let end = begin + interval.length.as_secs_f64();
    let ns = |row: i32| (f64::from(row) / HEAT_ROWS_PER_DOUBLING).exp2();
    counts.into_iter().map(move |(row, count)| DensityCell {
        x: begin..end,
        y: ns(row)..ns(row + 1),
        count,
    })
}

pub(super) fn over_time(shown: &Shown<'_>) -> Vec<Block> {
    let mut blocks = Vec::new();
    for (title, drawn) in charts(shown) {
        if drawn.iter().all(|drawn| drawn.operation.series.is_empty()) {
            continue;
        }
        let with_median = drawn.len() <= LINES_WITH_MEDIAN_MAX;
        let mut rates = Vec::new();
        let mut latencies = Vec::new();
        let mut samples = Vec::new();
        for drawn in &drawn {
            let series = shortened(&drawn.operation.series, drawn.duration, POINTS_MAX);
            samples.extend(
                series
                    .iter()
                    .map(|interval| interval.latency.summary().count),
            );
            let line = |name, of: fn(&Interval) -> f64| {
                Line::solid(name, drawn.colour, points(&series, of))
            };
            rates.push(line(drawn.name.clone(), rate));
            if with_median {
                latencies.push(line(format!("{} p99", drawn.name), p99));
                latencies.push(Line {
                    stroke: Stroke::Dashed,
                    ..line(format!("{} p50", drawn.name), p50)
                });
            } else {
                latencies.push(line(drawn.name.clone(), p99));
            }
        }
        let (y, kind) = if with_median {
            ("latency", "p50 and p99")
        } else {
            ("p99", "p99")
        };
        let rate = Axis::new("rate", Unit::PerSecond, Scale::Linear);
        let rate_title = format!("{title}: acknowledged per second");
        let latency = Axis::new(y, Unit::Nanoseconds, Scale::Log);
        let charts = [
            LineChart::over_time(rate_title, rate, rates),
            LineChart {
                note: samples_note(99.0, samples),
                ..LineChart::over_time(format!("{title}: {kind}"), latency, latencies)
            },
        ];
        blocks.extend(charts.map(|chart| Block::Chart(Chart::Line(chart))));
    }
    blocks
}

/// Returns the points of an operation's median over time.
pub(super) fn medians(operation: &OpResult, duration: Duration) -> Vec<(f64, f64)> {
    points(&shortened(&operation.series, duration, POINTS_MAX), p50)
}

/// Returns a figure of each interval, at its middle.
fn points(series: &[Interval], of: fn(&Interval) -> f64) -> Vec<(f64, f64)> {
    let middle = |it: &Interval| f64::from(it.second) + it.length.as_secs_f64() / 2.0;
    series.iter().map(|it| (middle(it), of(it))).collect()
}

/// Groups the worst operations into charts.
fn charts<'a>(shown: &'a Shown<'a>) -> Vec<(String, Vec<Drawn<'a>>)> {
    if let [run] = &shown.runs[..] {
        let lines = shown.operations().into_iter().take(LINES_MAX).enumerate();
        let drawn = lines.map(|(colour, (_, operation))| Drawn {
            name: operation.name.clone(),
            colour,
            operation,
            duration: run.result.duration,
        });
        let drawn: Vec<Drawn<'a>> = drawn.collect();
        let title = match &drawn[..] {
            [] => return Vec::new(),
            [only] => only.name.clone(),
            _ if drawn.len() == run.result.operations.len() => "all operations".to_owned(),
            _ => format!(
                "the worst {LINES_MAX} of {} operations",
                run.result.operations.len()
            ),
        };
        return vec![(title, drawn)];
    }
    let mut charts = Vec::new();
    for point in distinct(shown.runs.iter().map(Run::point)) {
        let here = || shown.runs.iter().filter(move |run| run.point() == point);
        let operations = shown
            .operations()
            .into_iter()
            .filter(|it| it.0.point() == point);
        let names = distinct(operations.map(|(_, operation)| operation.name.as_str()));
        for name in names.into_iter().take(LINES_MAX) {
            let drawn = here().filter_map(|run| {
                Some(Drawn {
                    name: run.group.clone(),
                    colour: run.colour,
                    operation: run.result.operation(name)?,
                    duration: run.result.duration,
                })
            });
            let title = match point {
                "" => name.to_owned(),
                _ => format!("{point}: {name}"),
            };
            charts.push((title, drawn.collect()));
        }
    }
    charts
}

/// Latency by share of operations. The curve ends at the share of a single operation.
fn curve(latency: &Latency) -> Vec<(f64, f64)> {
    let count = latency.count();
    if count == 0 {
        return Vec::new();
    }
    let nines = (count as f64).log10();
    let steps = (nines * POINTS_PER_NINE).ceil() as usize;
    let share = |step: usize| 1.0 - 10f64.powf(-(step as f64) / POINTS_PER_NINE);
    let mut shares: Vec<f64> = (0..steps).map(share).collect();
    // The slowest operation stands where its own share begins.
    shares.push(1.0 - 1.0 / count as f64);
    let mut values = latency.quantiles_ns(&shares);
    if let Some(last) = values.last_mut() {
        *last = latency.max_ns();
    }
    let values = values.into_iter().map(|ns| ns as f64);
    shares.into_iter().zip(values).collect()
}

fn rate(interval: &Interval) -> f64 {
    interval.count() as f64 / interval.length.as_secs_f64()
}

fn p50(interval: &Interval) -> f64 {
    latency(interval, interval.latency.summary().p50_ns)
}

fn p99(interval: &Interval) -> f64 {
    latency(interval, interval.latency.summary().p99_ns)
}

/// Returns NaN, which interrupts the line, if the interval has no latency.
fn latency(interval: &Interval, ns: u64) -> f64 {
    if interval.latency.summary().count == 0 {
        f64::NAN
    } else {
        ns as f64
    }
}

/// Merges all seconds of the run, the empty ones included, into at most `count_max` intervals.
fn shortened(series: &[Interval], duration: Duration, count_max: usize) -> Vec<Interval> {
    let last = series.last().map_or(0, |interval| interval.second);
    let whole = u32::try_from(duration.as_secs()).unwrap_or(u32::MAX);
    // The line of a run with a cut series ends with the series.
    let seconds = if series.len() < INTERVALS_MAX {
        whole.max(last.saturating_add(1)).min(INTERVALS_MAX as u32)
    } else {
        last.saturating_add(1)
    };
    let stride = seconds.div_ceil(count_max as u32).max(1);
    let mut rest = series;
    let mut shortened = Vec::new();
    for second in (0..seconds).step_by(stride as usize) {
        let end = second.saturating_add(stride);
        let count = rest
            .iter()
            .take_while(|interval| interval.second < end)
            .count();
        let (here, after) = rest.split_at(count);
        rest = after;
        let measured: Duration = here.iter().map(|interval| interval.length).sum();
        // No operation ended in a missing second.
        let silent = Duration::from_secs(u64::from(stride).saturating_sub(here.len() as u64));
        let left = duration.saturating_sub(Duration::from_secs(u64::from(second)));
        let length = (measured + silent).min(left.max(measured));
        if length < LENGTH_MIN {
            continue;
        }
        let latency = match here {
            [one] => one.latency.clone(),
            _ => Packed::sum(here.iter().map(|interval| &interval.latency)),
        };
        shortened.push(Interval {
            second,
            length,
            latency,
            timed_out: sum(here.iter().map(|interval| interval.timed_out)),
            errors: sum(here.iter().map(|interval| interval.errors)),
        });
    }
    shortened
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds with their lengths in milliseconds; each holds one latency of as many microseconds.
    fn series(seconds: &[(u32, u64)]) -> Vec<Interval> {
        let mut latency = Latency::new();
        let interval = |(second, length_ms): &(u32, u64)| {
            latency.clear();
            latency.record_ns(u64::from(*second) * 1_000);
            Interval {
                second: *second,
                length: Duration::from_millis(*length_ms),
                latency: latency.pack(),
                timed_out: 0,
                errors: 0,
            }
        };
        seconds.iter().map(interval).collect()
    }

    // Goal: a silent second is a point of rate zero, and a splinter at the end is none.
    #[test]
    fn seconds_without_operations() {
        let check = |seconds: &[(u32, u64)], duration_ms: u64, expected: &[(u32, u64, u64)]| {
            let drawn = shortened(
                &series(seconds),
                Duration::from_millis(duration_ms),
                POINTS_MAX,
            );
            let drawn: Vec<(u32, u64, u64)> = drawn
                .iter()
                .map(|interval| {
                    let length_ms = interval.length.as_millis() as u64;
                    (interval.second, length_ms, interval.latency.summary().count)
                })
                .collect();
            assert_eq!(drawn, expected, "{seconds:?} in {duration_ms} ms");
        };
        check(&[], 0, &[]);
        check(
            &[(1, 1_000)],
            3_000,
            &[(0, 1_000, 0), (1, 1_000, 1), (2, 1_000, 0)],
        );
        check(
            &[(0, 1_000), (1, 400)],
            1_400,
            &[(0, 1_000, 1), (1, 400, 1)],
        );
        check(&[(0, 1_000), (1, 3)], 1_003, &[(0, 1_000, 1)]);
        check(&[(0, 1_000)], 1_003, &[(0, 1_000, 1)]);
    }

    // Goal: a long series keeps every operation and its slowest second.
    #[test]
    fn long_series() {
        let all: Vec<(u32, u64)> = (0..INTERVALS_MAX as u32)
            .map(|second| (second, 1_000))
            .collect();
        let duration = Duration::from_secs(INTERVALS_MAX as u64);
        let drawn = shortened(&series(&all), duration, POINTS_MAX);
        assert!(drawn.len() <= POINTS_MAX);
        let counts = drawn
            .iter()
            .map(|interval| interval.latency.summary().count);
        assert_eq!(counts.sum::<u64>(), INTERVALS_MAX as u64);
        assert_eq!(
            drawn
                .iter()
                .map(|interval| interval.length)
                .sum::<Duration>(),
            duration
        );
        let slowest = drawn
            .iter()
            .map(|interval| interval.latency.summary().max_ns)
            .max();
        let expected = (INTERVALS_MAX as u64 - 1) * 1_000;
        assert!(slowest.expect("drawn").abs_diff(expected) < expected / 500);
    }

    // Goal: a curve ends at the share of its last operation, with the maximum.
    #[test]
    fn curves_end_at_the_maximum() {
        let mut latency = Latency::new();
        assert!(curve(&latency).is_empty());
        latency.record_ns(5);
        assert_eq!(curve(&latency), [(0.0, 5.0)]);
        for at in 0..999 {
            latency.record_ns(at);
        }
        let points = curve(&latency);
        let last = points.last().expect("drawn");
        assert!((last.0 - 0.999).abs() < 1e-9 && last.1 == 998.0, "{last:?}");
        assert!(points.is_sorted_by(|a, b| a.0 <= b.0 && a.1 <= b.1));
    }
}
