//! Where the time of typical requests goes: the members' stages, and the rest as the way to and from the client.

use kontiki_stalls::{Breakdown, Class, STAGES};

use super::{Run, Shown};
use crate::report::chart::{Bar, BarChart};
use crate::report::pairs::distinct;
use crate::report::{Block, Chart, Unit};
use crate::result::{Latency, RunResult};
use crate::workload::Kind;

/// Limit of bars in one chart. The table has all.
const BARS_MAX: usize = 12;
const REST: &str = "client and link";
const EXPLANATION: &str = "Each row is the mean of real requests around that percentile, as the members have sampled them. \
    `peer` is the wait for other members beyond the member's own sync. `client and link` is the rest of the latency: the \
    generator, the network, and the wait in the member's socket. A percentile with fewer than three requests above it has no row.";

pub(super) fn blocks(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| {
        run.stages
            .iter()
            .filter_map(|row| Some((row, rest_us(run, row)?)))
    });
    if rows.is_empty() {
        return Vec::new();
    }
    let ns = Unit::Nanoseconds;
    // With a common axis, the median would be too short to see.
    let chart = |percent: f64| {
        let bar = |(run, (row, rest_us)): &(&Run<'_>, (&Breakdown, f64))| Bar {
            name: format!("{}{}", shown.prefix(run), row.name()),
            values: row
                .stages_us
                .into_iter()
                .chain([*rest_us])
                .map(|us| us * 1e3)
                .collect(),
        };
        let own = rows.iter().filter(|(_, (row, _))| row.percent == percent);
        Block::Chart(Chart::Bars(BarChart {
            title: format!("Requests around p{percent}"),
            unit: ns,
            parts: STAGES
                .into_iter()
                .chain([REST])
                .map(str::to_owned)
                .collect(),
            bars: own.take(BARS_MAX).map(bar).collect(),
        }))
    };
    let mut table = shown
        .table(&rows)
        .name("requests", |(_, (row, _))| row.name());
    for (at, name) in STAGES.into_iter().enumerate() {
        table = table.figure(name, ns, |(_, (row, _))| row.stages_us[at] * 1e3);
    }
    let table = table
        .figure(REST, ns, |(_, (_, rest_us))| rest_us * 1e3)
        .figure("total", ns, |(_, (row, rest_us))| {
            (row.length_us() + rest_us) * 1e3
        })
        .name("usual peer", |(_, (row, _))| {
            row.peer.as_deref().unwrap_or("-")
        });
    let percents = distinct(rows.iter().map(|(_, (row, _))| row.percent));
    let texts = [table.block(), Block::Text(EXPLANATION.to_owned())];
    percents.into_iter().map(chart).chain(texts).collect()
}

/// Returns the time that the members have not seen; `None` if the load has no such requests.
fn rest_us(run: &RunResult, row: &Breakdown) -> Option<f64> {
    let kinds: &[Kind] = match row.class {
        Class::Write => &[Kind::Put, Kind::Txn, Kind::Create, Kind::Delete],
        Class::Read | Class::Local => &[Kind::Get, Kind::Range],
    };
    let all: Latency = kinds.iter().map(|kind| run.latency_of(kind.name())).sum();
    let total_us = all.quantile_ns(row.percent / 100.0) as f64 / 1e3;
    (all.count() > 0).then(|| (total_us - row.length_us()).max(0.0))
}
