//! Causes of the slowest requests: the advice, the slowest percent by cause, and the spikes over time.

use std::cmp::Reverse;

use kontiki_stalls::Cause;

use super::{Run, Shown, curves};
use crate::report::chart::{Axis, GREY, Line, LineChart, SERIES_COLOURS, Scale, Stroke};
use crate::report::number::{listed, time};
use crate::report::pairs::distinct;
use crate::report::{Block, Chart, Unit};
use crate::result::{OpResult, RampStep, Reason, RunResult, Spike, Tail, TailShare};
use crate::workload::Kind;

/// Size of the slowest percent below which the advice counts requests.
const FEW_REQUESTS: u64 = 20;
/// Rows of one operation in the table of the slowest percent.
const SHARES_MAX: usize = 4;
/// Rows in the table of spikes.
const SPIKE_ROWS_MAX: usize = 10;
/// Runs with a chart: those with the highest spikes.
const CHARTS_MAX: usize = 4;

/// Says what the slowest requests have waited for, and what to do. Says nothing without a known cause or a spike.
pub(super) fn advice(shown: &Shown<'_>) -> Option<Block> {
    let main = main_share(shown);
    let mut sentences = Vec::from_iter(main.map(|(run, share)| {
        // The shares are of all prefixes together.
        let subject = match run
            .result
            .latency_of(&share.operation)
            .count()
            .div_ceil(100)
        {
            1 => format!("The slowest {}", share.operation),
            few @ ..FEW_REQUESTS => format!(
                "{:.0} of the {few} slowest {}s",
                share.share * few as f64,
                share.operation
            ),
            _ => format!(
                "{:.0} % of the slowest {}s",
                100.0 * share.share,
                share.operation
            ),
        };
        format!(
            "{}{subject} waited for {}. {}",
            shown.prefix(run),
            share.reason.text,
            remedy(&share.reason)
        )
    }));
    let mut runs = Vec::from_iter(main.map(|(run, ..)| run));
    if let Some((run, spike)) = highest_spikes(shown).first()
        && main.is_none_or(|(.., share)| share.reason != spike.reason)
    {
        let place = if shown.single() {
            String::new()
        } else {
            format!(" ({})", run.name)
        };
        // A request that is always slow is no spike. Histograms round by up to a percent.
        let mut requests = shown
            .rows(|run| &run.operations)
            .into_iter()
            .filter(|it| Kind::is_request(&it.1.name));
        let subject = match requests
            .any(|it| it.1.latency.max_ns() > spike.latency_ns + spike.latency_ns / 100)
        {
            true => "highest spike",
            false => "slowest request",
        };
        sentences.push(format!(
            "The {subject}{place} took {}, and waited for {}.",
            time(spike.latency_ns),
            described(spike)
        ));
        runs.push(run);
    }
    sentences.extend(runs.iter().find_map(|run| missing_recordings(run.result)));
    (!sentences.is_empty()).then(|| Block::Text(sentences.join(" ")))
}

/// Returns the largest share of the run and operation with the highest p99, if its cause is known. In a comparison, only
/// the first side counts.
fn main_share<'s, 'a>(shown: &'s Shown<'a>) -> Option<(&'s Run<'a>, &'a TailShare)> {
    let mut rows = shown.rows(slowest_request);
    rows.retain(|(run, _)| run.result.pairing.is_none() || run.group == shown.runs[0].group);
    let (run, done) = rows
        .into_iter()
        .max_by_key(|(_, done)| done.latency.quantile_ns(0.99))?;
    let share = run
        .result
        .tail
        .as_ref()?
        .slowest
        .iter()
        .find(|share| share.operation == Kind::name_in(&done.name))?;
    (share.reason.cause != Cause::Unknown).then_some((run, share))
}

fn missing_recordings(run: &RunResult) -> Option<String> {
    let (tail, members) = (run.tail.as_ref()?, run.target.members as usize);
    Some(match tail.recorded.len() {
        0 if run.target.program == "etcd" => "etcd records no stalls.".to_owned(),
        0 => "No member's stalls were read: that needs a Kontiki that records them, \
              its metrics, and no proxy."
            .to_owned(),
        read if read < members => format!(
            "Only {read} of {members} members' stalls were read. \
             The others are down, or not in --endpoints."
        ),
        _ => format!(
            "The members' stalls are complete only for the first {:.0} s.",
            tail.recorded_seconds?
        ),
    })
}

pub(super) fn table(shown: &Shown<'_>) -> Vec<Block> {
    let mut rows = shown.rows(|run| {
        let mut rows = Vec::new();
        for shares in run
            .tail
            .iter()
            .flat_map(|tail| tail.slowest.chunk_by(|a, b| a.operation == b.operation))
        {
            let (large, small) = shares.split_at(shares.len().min(SHARES_MAX));
            rows.extend_from_slice(large);
            for share in small {
                let rest = rows.last_mut().expect("large shares come first");
                "other causes".clone_into(&mut rest.reason.text);
                rest.share += share.share;
                rest.longest_ns = rest.longest_ns.max(share.longest_ns);
            }
        }
        rows
    });
    if shown.ranks_operations() {
        rows.sort_by_cached_key(|(run, row)| {
            let own = run.result.operations.iter();
            own.filter(|done| Kind::name_in(&done.name) == row.operation)
                .map(OpResult::rank)
                .min()
        });
    }
    let table = shown
        .table(&rows)
        .name("waited for", |(_, row)| row.reason.text.as_str())
        .name("operation", |(_, row)| row.operation.as_str())
        .number("share", |(_, row)| format!("{:.0} %", 100.0 * row.share))
        .time("longest", |(_, row)| row.longest_ns);
    Vec::from_iter((!rows.is_empty()).then(|| table.block()))
}

pub(super) fn spikes(shown: &Shown<'_>) -> Vec<Block> {
    let all = highest_spikes(shown);
    if all.is_empty() {
        return Vec::new();
    }
    let mut runs = shown.rows(|run| run.tail.as_ref().filter(|tail| !tail.spikes.is_empty()));
    runs.sort_by_key(|(_, tail)| Reverse(tail.spikes[0].latency_ns));
    let causes = distinct(all.iter().map(|(_, spike)| spike.reason.text.as_str()));

    let charts = runs
        .iter()
        .take(CHARTS_MAX)
        .map(|(run, tail)| chart(shown, run, tail, &causes));
    let table = shown
        .table(&all[..all.len().min(SPIKE_ROWS_MAX)])
        .number("at", |(_, spike)| format!("{:.2} s", spike.at_seconds))
        .time("latency", |(_, spike)| spike.latency_ns)
        .name("operation", |(_, spike)| spike.operation.as_str())
        .name("sent to", |(_, spike)| {
            spike.sent_to.as_deref().unwrap_or("-")
        })
        .name("waited for", |(_, spike)| described(spike));
    charts.chain([table.block()]).collect()
}

fn chart(shown: &Shown<'_>, run: &Run<'_>, tail: &Tail, causes: &[&str]) -> Block {
    // Grey is for the median, and for causes beyond all other colours.
    let colours = (0..SERIES_COLOURS).filter(|colour| *colour != GREY);
    let dots = colours
        .chain(std::iter::repeat(GREY))
        .zip(causes)
        .filter_map(|(colour, text)| {
            let own = tail
                .spikes
                .iter()
                .filter(|spike| spike.reason.text == *text);
            let points =
                Vec::from_iter(own.map(|spike| (spike.at_seconds, spike.latency_ns as f64)));
            (!points.is_empty()).then(|| Line {
                name: (*text).to_owned(),
                colour,
                stroke: Stroke::Dots,
                points,
            })
        });
    let median = slowest_request(run.result).map(|done| Line {
        name: format!("{} p50", done.name),
        colour: GREY,
        stroke: Stroke::Dashed,
        points: curves::medians(done, run.result.duration),
    });
    let title = shown.prefix(run) + "Spikes over time, and what they waited for";
    let y = Axis::new("latency", Unit::Nanoseconds, Scale::Log);
    let lines = dots.chain(median).collect();
    Block::Chart(Chart::Line(LineChart::over_time(title, y, lines)))
}

fn highest_spikes<'s, 'a>(shown: &'s Shown<'a>) -> Vec<(&'s Run<'a>, &'a Spike)> {
    let mut all = shown.rows(|run| run.tail.iter().flat_map(|tail| &tail.spikes));
    all.sort_by_key(|(_, spike)| Reverse(spike.latency_ns));
    all
}

/// Returns the operation with the highest p99 among those with causes. Events have none.
fn slowest_request(run: &RunResult) -> Option<&OpResult> {
    let shares = &run.tail.as_ref()?.slowest;
    let requests = run.operations.iter().filter(|done| {
        shares
            .iter()
            .any(|share| share.operation == Kind::name_in(&done.name))
    });
    requests.max_by_key(|done| done.latency.quantile_ns(0.99))
}

fn described(spike: &Spike) -> String {
    match &spike.coincidences[..] {
        [] => spike.reason.text.clone(),
        events => format!(
            "{}; the metrics of those seconds show {}",
            spike.reason.text,
            listed(events)
        ),
    }
}

/// Says why the search of a run has ended, and which rates held only in their second attempt.
pub(crate) fn obstacles(run: &RunResult) -> Option<Block> {
    let at = |step: &RampStep| Unit::PerSecond.format(step.offered_per_second);
    let missed = run.knee()[1].and_then(|step| {
        let remedy = step.reason.as_ref().map_or("", remedy);
        Some(format!("At {}, {}. {remedy}", at(step), step.why()?))
    });
    let repeated = run
        .steps
        .iter()
        .filter(|step| step.held)
        .filter_map(|step| {
            Some(format!(
                "{} held only when repeated: at first, {}.",
                at(step),
                step.first_obstacle.as_ref()?
            ))
        });
    let sentences = Vec::from_iter(
        missed
            .map(|it| it.trim_end().to_owned())
            .into_iter()
            .chain(repeated),
    );
    (!sentences.is_empty()).then(|| Block::Text(sentences.join(" ")))
}

fn remedy(reason: &Reason) -> &'static str {
    match (reason.cause, &reason.member) {
        (Cause::Pause, None) => "Measure on a machine that is not throttled or shared.",
        (Cause::Cpu, None) => "Give the generator a CPU or a host of its own.",
        (Cause::Busy, None) => "Give the generator more --threads.",
        (cause, _) => cause.remedy(),
    }
}
