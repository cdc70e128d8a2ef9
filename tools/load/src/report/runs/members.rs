//! Latency by member and role, and the members' own metrics on the time axis of the load.

use super::Shown;
use crate::report::chart::{Axis, Line, LineChart, Scale};
use crate::report::{Block, Chart, Unit};
use crate::result::{MemberResult, Reading};

pub(super) fn table(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| &run.members);
    if rows.is_empty() {
        return Vec::new();
    }
    let mut table = shown
        .table(&rows)
        .name("member", |(_, member)| member.name.as_str())
        .name("role", |(_, member)| member.role.name())
        .count("count", |(_, member)| member.requests.count())
        .latencies(&[50.0, 99.0], |(_, it)| it.requests.latency.summary())
        .count("errors", |(_, member)| member.requests.error_count())
        .figure("log sync", Unit::Nanoseconds, |(_, member)| {
            member.mean(|reading| reading.sync_mean_ns)
        })
        .figure("CPU", Unit::Share, |(_, member)| {
            member.mean(|reading| reading.cpu_share)
        });
    if rows.iter().any(|(_, it)| it.ordering_ns().is_finite()) {
        table = table.figure("ordering", Unit::Nanoseconds, |(_, it)| it.ordering_ns());
    }
    let table = table.count("leader changes", |(_, member)| member.leader_changes());
    vec![table.block()]
}

/// Returns the charts of the metrics. Several runs have one line each, for the highest figure among their members.
pub(super) fn over_time(shown: &Shown<'_>) -> Vec<Block> {
    let chart = |title: &str, name, unit, of: fn(&Reading) -> Option<f64>| {
        let line = |name, colour, member: &MemberResult| {
            let point = |reading: &Reading| Some((reading.at_seconds, of(reading)?));
            let points = member.readings.iter().filter_map(point);
            Line::solid(name, colour, points.collect())
        };
        let mut lines = Vec::new();
        for run in &shown.runs {
            let members = run
                .result
                .members
                .iter()
                .enumerate()
                .filter(|(_, member)| member.mean(of).is_finite());
            if shown.single() {
                lines.extend(
                    members.map(|(colour, member)| line(member.with_role(), colour, member)),
                );
            } else {
                let highest = members.max_by(|a, b| a.1.mean(of).total_cmp(&b.1.mean(of)));
                lines.extend(highest.map(|(_, member)| {
                    line(format!("{}: {}", run.name, member.name), run.colour, member)
                }));
            }
        }
        let has_values = lines
            .iter()
            .flat_map(|line| &line.points)
            .any(|point| point.1 > 0.0);
        let which = if shown.single() {
            ""
        } else {
            ", highest member of each run"
        };
        let y = Axis::new(name, unit, Scale::Linear);
        let chart = LineChart::over_time(format!("{title}{which}"), y, lines);
        has_values.then_some(Block::Chart(Chart::Line(chart)))
    };
    let charts = [
        chart("Server CPU", "share of one CPU", Unit::Share, |reading| {
            reading.cpu_share
        }),
        chart("Log syncs", "mean time", Unit::Nanoseconds, |reading| {
            reading.sync_mean_ns
        }),
        chart("Elections", "leader changes", Unit::Count, |reading| {
            reading.leader_changes.map(|count| count as f64)
        }),
    ];
    charts.into_iter().flatten().collect()
}
