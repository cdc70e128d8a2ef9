//! Disturbances of the generator and its machine, beside the latencies.

use super::Shown;
use crate::report::number::{counted, listed, time};
use crate::report::{Block, Unit};
use crate::result::{Host, RunResult, Stalled, busy_warning};

/// Share of a run from which pauses or stolen time can decide its p99.
const NOTABLE_SHARE: f64 = 0.01;
/// Share of a run in waits for a CPU from which the machine counts as busy.
const CPU_WAIT_SHARE_MAX: f64 = 0.1;

pub(super) fn warnings(shown: &Shown<'_>) -> impl Iterator<Item = Block> + use<> {
    // `compare` reports no members. It writes a note of its own, which also covers its idle runs.
    let others = |run: &RunResult| {
        Some(100.0 * run.share_of(run.host.filter(|_| !run.members.is_empty())?.others_ns?))
    };
    let percents = Vec::from_iter(shown.runs.iter().map(|run| others(run.result)));
    [
        standstill(shown),
        busy_warning(&percents).or_else(|| lack_of_cpu(shown)),
    ]
    .into_iter()
    .flatten()
    .map(Block::Warning)
}

/// Tells a busy machine without the CPU time of the members. `compare` shares the CPUs with its members on purpose.
fn lack_of_cpu(shown: &Shown<'_>) -> Option<String> {
    let rows = shown.rows(|run| {
        Some(
            run.share_of(
                run.host
                    .filter(|_| !run.members.is_empty())?
                    .cpu_waits
                    .total_ns,
            ),
        )
    });
    let (run, share) = rows.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    (share > CPU_WAIT_SHARE_MAX).then(|| {
        format!(
            "{}this machine is busy: the generator waited for a CPU for {} of the time",
            shown.prefix(run),
            Unit::Share.format(share)
        )
    })
}

/// Describes the run in which the generator or its machine stood still the most.
fn standstill(shown: &Shown<'_>) -> Option<String> {
    let shares = |run: &RunResult, host: &Host| {
        [host.pauses.total_ns, host.stolen_ns.unwrap_or(0)].map(|ns| run.share_of(ns))
    };
    let rows = shown.rows(|run| run.host.map(|host| (host.pauses, shares(run, &host))));
    let worst = |[paused, stolen]: [f64; 2]| paused.max(stolen);
    let (run, (pauses, [paused, stolen])) = rows
        .into_iter()
        .max_by(|(_, a), (_, b)| worst(a.1).total_cmp(&worst(b.1)))?;
    let mut parts = Vec::new();
    if paused >= NOTABLE_SHARE {
        let (share, count) = (Unit::Share.format(paused), counted(pauses.count, "pause"));
        parts.push(format!(
            "the generator stood still for {share} of the time ({count} of up to {})",
            time(pauses.longest_ns)
        ));
    }
    if stolen >= NOTABLE_SHARE {
        parts.push(format!(
            "the hypervisor withheld {} of this machine's CPU time",
            Unit::Share.format(stolen)
        ));
    }
    (!parts.is_empty()).then(|| {
        format!(
            "{}{}; the latencies include that",
            shown.prefix(run),
            listed(&parts)
        )
    })
}

pub(super) fn table(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| run.host);
    let mut table = shown.table(&rows);
    for (at, name) in ["paused", "waiting for a CPU", "in long turns"]
        .into_iter()
        .enumerate()
    {
        let of = |host: &Host| -> Stalled { [host.pauses, host.cpu_waits, host.long_turns][at] };
        table = table
            .figure(name, Unit::Share, |(run, host)| {
                run.result.share_of(of(host).total_ns)
            })
            .time("longest", |(_, host)| {
                Some(of(host).longest_ns).filter(|ns| *ns > 0)
            });
    }
    let share = |run: &RunResult, ns: Option<u64>| ns.map_or(f64::NAN, |ns| run.share_of(ns));
    let table = table
        .figure("steal time", Unit::Share, |(run, host)| {
            share(run.result, host.stolen_ns)
        })
        .figure("other processes", Unit::Share, |(run, host)| {
            share(run.result, host.others_ns)
        });
    Vec::from_iter((!rows.is_empty()).then(|| table.block()))
}
