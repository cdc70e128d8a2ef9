//! Latency over throughput: of a comparison, of a ramp, or of separate runs.
//!
//! A line joins only loads that differ in their intensity. Partial runs are left out.

use super::curves;
use crate::report::chart::{Axis, Line, LineChart, Scale, Stroke, samples_note};
use crate::report::number::{counted, listed, time};
use crate::report::pairs::{self, Comparison, distinct};
use crate::report::{Block, Chart, Unit};
use crate::result::RunResult;

/// Rate, the latencies at p50 and p99, and the number of samples.
type Load = (f64, [f64; 2], u64);

/// Points of a comparison that differ only in the operations in flight, by ascending load.
struct Series<'a> {
    title: String,
    points: Vec<&'a Comparison>,
}

/// Returns the percentile curves at the middle load of the first series, and then one chart for each series.
pub(super) fn of_comparison(runs: &[RunResult], comparisons: &[Comparison]) -> Vec<Block> {
    let operations = || comparisons.iter().flat_map(Comparison::by_operation);
    let of_operation = |name| series(operations().filter(move |each| &each.operation == name));
    let names = distinct(operations().map(|each| &each.operation));
    let all = Vec::from_iter(names.into_iter().flat_map(of_operation));
    let middle = all
        .first()
        .map(|first| first.points[first.points.len() / 2]);
    let percentiles = middle.map(|point| curves::percentiles_of_sides(runs, point));
    let charts = all.into_iter().map(|Series { title, points }| {
        let side = |of: fn(&pairs::Row) -> f64| {
            let load = |point: &&Comparison| {
                let [rate, p50, p99] =
                    [pairs::RATE, pairs::P50, pairs::P99].map(|name| point.row(name).map(of));
                Some((rate?, [p50?, p99?], point.samples(0.99)))
            };
            points.iter().filter_map(load).collect()
        };
        let sides = [
            (points[0].ours.as_str(), side(|row| row.0.ours)),
            (points[0].theirs.as_str(), side(|row| row.0.theirs)),
        ];
        Block::Chart(Chart::Line(chart(
            format!("Latency over throughput: {}", points[0].qualified(&title)),
            sides,
        )))
    });
    percentiles.into_iter().chain(charts).collect()
}

/// Returns one line for each label, through its runs and the steps of its ramps; `None` for a single load.
pub(super) fn of_runs(runs: &[RunResult]) -> Option<Block> {
    let line = |label| {
        let named = runs.iter().filter(|run| run.label == label);
        let mut loads: Vec<Load> = named.flat_map(loads).collect();
        loads.sort_by(|a, b| a.0.total_cmp(&b.0));
        (label, loads)
    };
    let labels = distinct(runs.iter().map(|run| run.label.as_str()));
    let lines: Vec<_> = labels.into_iter().map(line).collect();
    let count: usize = lines.iter().map(|(_, loads)| loads.len()).sum();
    let highest = lines
        .iter()
        .flat_map(|(_, loads)| loads)
        .fold(0.0, |highest, load| load.0.max(highest));
    let mut chart = chart("Latency over throughput".to_owned(), lines);
    let bounds = distinct(runs.iter().filter_map(|run| run.p99_max_ns));
    chart.lines.extend(bounds.into_iter().map(|ns| {
        Line::mark(
            format!("bound of p99, {}", time(ns)),
            [(0.0, ns as f64), (highest, ns as f64)],
        )
    }));
    (count > 1).then_some(Block::Chart(Chart::Line(chart)))
}

fn loads(run: &RunResult) -> Vec<Load> {
    let steps = run.steps.iter();
    let mut loads: Vec<_> = steps
        .map(|step| (step.achieved_per_second, *step.latency.summary()))
        .collect();
    if loads.is_empty() && run.partial.is_none() {
        loads.extend(
            run.slowest_kind()
                .map(|done| (run.requests_per_second(), done.latency.summary())),
        );
    }
    let served = loads.into_iter().filter(|(_, all)| all.count > 0);
    served
        .map(|(rate, all)| (rate, [all.p50_ns as f64, all.p99_ns as f64], all.count))
        .collect()
}

fn chart<'a>(title: String, sides: impl IntoIterator<Item = (&'a str, Vec<Load>)>) -> LineChart {
    let (mut lines, mut samples) = (Vec::new(), Vec::new());
    for (colour, (side, loads)) in sides.into_iter().enumerate() {
        samples.extend(loads.iter().map(|(.., count)| *count));
        for (at, name, stroke) in [(1, "p99", Stroke::Solid), (0, "p50", Stroke::Dashed)] {
            lines.push(Line {
                name: format!("{side} {name}"),
                colour,
                stroke,
                points: loads.iter().map(|(rate, ns, _)| (*rate, ns[at])).collect(),
            });
        }
    }
    LineChart {
        title,
        note: samples_note(99.0, samples),
        x: Axis::new("throughput", Unit::PerSecond, Scale::Linear),
        y: Axis::new("latency", Unit::Nanoseconds, Scale::Log),
        lines,
    }
}

/// Groups the closed loops by operation and connections. Without any, returns the first point with latencies, and
/// the other rates of its workload.
fn series<'a>(comparisons: impl Iterator<Item = &'a Comparison> + Clone) -> Vec<Series<'a>> {
    let served = comparisons.filter(|point| point.row(pairs::P99).is_some());
    let mut loops: Vec<_> = served
        .clone()
        .filter_map(|point| Some((closed_loop(&point.point)?, point)))
        .collect();
    // `None` stands for one connection for each operation in flight.
    let kinds = loops
        .iter()
        .map(|((name, in_flight, shared), _)| (*name, (shared < in_flight).then_some(*shared)));
    let operations = distinct(loops.iter().map(|((name, ..), _)| *name));
    let mut kinds = distinct(kinds);
    kinds.sort_by_key(|(name, shared)| {
        let operation = operations.iter().position(|other| other == name);
        (operation, shared.is_none())
    });
    loops.sort_by_key(|((_, in_flight, _), _)| *in_flight);
    let mut all: Vec<Series<'_>> = Vec::new();
    for (operation, shared) in kinds {
        // A load never has more connections than operations in flight.
        let alike = loops.iter().filter(|((name, in_flight, connections), _)| {
            *name == operation && *connections == shared.unwrap_or(u64::MAX).min(*in_flight)
        });
        let (counts, points): (Vec<_>, Vec<_>) = alike
            .map(|((_, in_flight, _), point)| (in_flight.to_string(), *point))
            .unzip();
        let is_drawn = |point| all.iter().any(|series| series.points.contains(point));
        if points.iter().all(is_drawn) {
            continue;
        }
        let over = shared.map_or("one connection each".to_owned(), |count| {
            format!("up to {}", counted(count, "connection"))
        });
        let title = format!("{operation} with {} in flight, {over}", listed(&counts));
        all.push(Series { title, points });
    }
    if all.is_empty() {
        all.extend(served.clone().next().map(|first| {
            let title = workload(&first.point);
            let mut points = Vec::from_iter(served.filter(|each| workload(&each.point) == title));
            points.sort_by_key(|each| each.row(pairs::RATE).map(|row| row.0.ours as u64));
            Series {
                title: title.to_owned(),
                points,
            }
        }));
    }
    all
}

/// Removes the rate from a point of `--against`, such as `100/s at equal intervals: put`.
fn workload(point: &str) -> &str {
    point
        .split_once(" intervals: ")
        .map_or(point, |(_, workload)| workload)
}

/// Parses `put, 64 in flight, 10 connections`. Result files identify a point only by this name.
fn closed_loop(point: &str) -> Option<(&str, u64, u64)> {
    let (operation, rest) = point.split_once(", ")?;
    let (in_flight, rest) = rest.split_once(" in flight, ")?;
    let (connections, _) = rest.split_once(" connection")?;
    Some((
        operation,
        in_flight.parse().ok()?,
        connections.parse().ok()?,
    ))
}
