//! The generators of runs from several hosts.

use super::Shown;
use crate::report::{Block, Unit};

pub(super) fn table(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| run.generators.iter().map(|it| (it, *it.latency.summary())));
    let table = shown
        .table(&rows)
        .name("generator", |(_, (it, _))| it.name.as_str())
        .figure("rate", Unit::PerSecond, |(_, (it, _))| it.rate_per_second)
        .percentile(50.0, |(_, (_, all))| (all.p50_ns, all.count))
        .percentile(99.0, |(_, (_, all))| (all.p99_ns, all.count))
        .figure("CPU", Unit::Share, |(_, (it, _))| {
            it.cpu_share.unwrap_or(f64::NAN)
        })
        .time("start after the first", |(_, (it, _))| it.start_delay_ns)
        .name("fault", |(_, (it, _))| {
            it.fault.as_ref().map_or("-", |fault| fault.text())
        });
    Vec::from_iter((!rows.is_empty()).then(|| table.block()))
}
