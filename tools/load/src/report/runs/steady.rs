//! Runs of a steady load one by one, and the warning about runs that are too short.

use super::{Run, Shown, seconds};
use crate::report::{Block, Unit, pairs};
use crate::result::{CHECKPOINTS_MIN, Steady};

const EXPLANATION: &str = "Rates, latencies and CPU per operation count the puts, not their events. Checkpoints are listed \
    by member; those of etcd are its Raft snapshots. Peak RSS is that of the largest member. In a ratio, a second without \
    a put counts as 1/s.";

/// Returns one warning for each point and side that has runs with too few checkpoints.
pub(super) fn warnings(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| &run.steady);
    let name = |run: &Run<'_>| format!("{}, {}", run.group, run.point());
    let warning = |group: String| {
        let own = rows.iter().filter(|(run, _)| name(run) == group);
        let all = own.clone().count();
        let short = own
            .filter(|(_, steady)| steady.checkpoints_min() < Some(CHECKPOINTS_MIN))
            .count();
        (short > 0).then(|| {
            Block::Warning(format!("{group}: a member reported fewer than {CHECKPOINTS_MIN} checkpoints in {short} of {all} runs"))
        })
    };
    let groups = pairs::distinct(rows.iter().map(|(run, _)| name(run)));
    groups.into_iter().filter_map(warning).collect()
}

pub(super) fn table(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| &run.steady);
    if rows.is_empty() {
        return Vec::new();
    }
    let table = shown
        .table(&rows)
        .number("measured", |(run, _)| seconds(run.result.duration))
        .number("checkpoints", |(_, steady)| checkpoints(steady))
        .figure("rate", Unit::PerSecond, |(run, _)| {
            run.result.rate_per_second()
        })
        .count("worst second", |(run, _)| run.result.puts_of_worst_second())
        .figure("shard CPU", Unit::Microseconds, |(run, _)| {
            run.result.shard_us_per_put().unwrap_or(f64::NAN)
        })
        .figure("peak RSS", Unit::Bytes, |(run, _)| {
            let sizes = run.result.servers.iter().map(|server| server.rss_bytes);
            sizes.max().map_or(f64::NAN, |bytes| bytes as f64)
        })
        .count("errors", |(run, _)| run.result.errors());
    vec![table.block(), Block::Text(EXPLANATION.to_owned())]
}

fn checkpoints(steady: &Steady) -> String {
    let text = |count: &Option<u64>| count.map_or("?".to_owned(), |count| count.to_string());
    Vec::from_iter(steady.checkpoints.iter().map(text)).join(", ")
}
