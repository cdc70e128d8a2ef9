//! Result of runs in one sentence, and the table of a comparison with one row for each point.
//!
//! Must never name a difference without saying that it is within the noise, and never hide errors or an early end. A
//! range covers all points and operations that have the figure, whichever side they favour.

use crate::report::number::{counted, lacks_samples, listed, time};
use crate::report::pairs::{self, Comparison, Row};
use crate::report::{Block, Table, Unit};
use crate::result::{MemberResult, OpResult, RampStep, RunResult, sum};
use crate::workload::Kind;

/// Figures for the sentence with their names in it, the most important first.
const SPOKEN: [(&str, &str); 7] = [
    (pairs::RATE, "rate"),
    (pairs::EXPIRIES, "rate of lease expiries"),
    (pairs::P50, "median latency"),
    (pairs::P99, "p99 latency"),
    (pairs::CPU, "CPU time per operation"),
    (pairs::IDLE_CPU, "idle CPU time"),
    (pairs::STREAM_MEMORY, "memory per watch stream"),
];
const SPOKEN_MAX: usize = 3;
/// Limit of an error message in the sentence.
const MESSAGE_CHARACTERS_MAX: usize = 80;
/// Misses and conflicts are in the sentence if more than one in this many operations of a kind has them.
const RARE_ONE_IN: u64 = 20;

/// Columns of the table. Each shows the first of its figures that a point has.
const COLUMNS: [(&str, &[&str]); 4] = [
    ("rate", &[pairs::EXPIRIES, pairs::RATE]),
    ("p99", &[pairs::P99]),
    ("CPU", &[pairs::CPU, pairs::IDLE_CPU]),
    ("memory", &[pairs::MEMORY]),
];

const COLUMNS_WITHOUT_COSTS: [(&str, &[&str]); 3] =
    [COLUMNS[0], ("p50", &[pairs::P50]), COLUMNS[1]];

pub(super) fn sentence(runs: &[RunResult], comparisons: &[Comparison]) -> Block {
    let result = match (runs, comparisons) {
        ([run], _) => multiple(run).unwrap_or_else(|| of_one(run)),
        (_, []) => of_unpaired(runs),
        (_, [first, ..]) => of_pairs(first, comparisons),
    };
    let doubts = doubts(runs, comparisons);
    Block::Headline(match doubts.is_empty() {
        true => format!("{result}."),
        false => format!("{result}, but {}.", listed(&doubts)),
    })
}

/// Returns the table of all points, and its explanation.
pub(super) fn table(comparisons: &[Comparison]) -> Vec<Block> {
    let Some(Comparison { ours, theirs, .. }) = comparisons.first() else {
        return Vec::new();
    };
    let rows = Vec::from_iter(comparisons.iter().flat_map(Comparison::with_operations));
    let mut table = Table::of(&rows).name("load", |each| match &each.operation {
        Some(operation) => format!("- {operation}"),
        None => each.point.clone(),
    });
    let (columns, costs) = match comparisons.iter().any(Comparison::has_costs) {
        true => (
            &COLUMNS[..],
            " CPU is that of all servers per operation, or their share of one CPU while idle.",
        ),
        false => (&COLUMNS_WITHOUT_COSTS[..], ""),
    };
    for (heading, names) in columns {
        let row = |each| names.iter().find_map(|name| Comparison::row(each, name));
        table = table
            .number(heading, |each| {
                row(each).map_or("-".into(), |row| each.cell(row, row.0.ours))
            })
            .number("ratio", |each| row(each).map_or("-".into(), pairs::ratio));
    }
    let durations = comparisons.iter().flat_map(|each| &each.durations);
    let runs = pairs::in_runs_of(durations.copied());
    let explanation = format!(
        "Medians of {ours}{runs}, and their ratios to {theirs}; ~ marks a ratio that cannot be told from noise.{costs}"
    );
    vec![table.block(), Block::Text(explanation)]
}

/// Says how many times its workload file a search has found to hold; `None` for other runs.
pub(crate) fn multiple(run: &RunResult) -> Option<String> {
    let stated_rate = run.workload.stated_rate.filter(|_| !run.steps.is_empty())?;
    let [held, missed] = run.knee();
    let times = |step: &RampStep| {
        // Rounds down, because a higher multiple was not measured.
        let factor = step.offered_per_second / stated_rate * (1.0 + 1e-9);
        let digits = 10_f64.powi(if factor < 10.0 {
            2 - factor.log10().floor() as i32
        } else {
            0
        });
        match (factor * digits).floor() / digits {
            1.0 => "this workload".to_owned(),
            factor => format!("{factor} times this workload"),
        }
    };
    let Some(missed) = missed else {
        return Some(format!("The cluster holds at least {}", times(held?)));
    };
    let why = missed.obstacle.as_deref()?;
    Some(match held {
        None => format!("The cluster does not hold {}: {why}", times(missed)),
        // The search has ended before it has narrowed the gap.
        Some(held) if missed.offered_per_second > 1.15 * held.offered_per_second => {
            format!(
                "The cluster holds {}; at {}, {why}",
                times(held),
                times(missed)
            )
        }
        Some(held) => format!("The cluster holds {}; beyond that, {why}", times(held)),
    })
}

fn of_one(run: &RunResult) -> String {
    let kinds = run.operations.iter().filter(|done| done.count() > 0);
    let Some(slowest) = run.slowest_kind() else {
        return "No operation succeeded".to_owned();
    };
    let rate = Unit::Count.format(run.rate_per_second());
    let what = match run.count_of(Kind::Event.name()) {
        1.. if run.steady.is_none() => "operations and events",
        _ => "operations",
    };
    let at = match run.steps.iter().any(|step| step.held) {
        true => "At the highest rate that held, the",
        false => "The",
    };
    let [p50, p99] = [0.5, 0.99].map(|share| time(slowest.latency.quantile_ns(share)));
    let of = match kinds.count() {
        1 => String::new(),
        _ => format!(" for the slowest kind ({})", slowest.name),
    };
    let measured = super::seconds(run.duration);
    format!(
        "{at} servers completed {rate} {what} per second for {measured}, with p50 {p50} and p99 {p99}{of}"
    )
}

/// Names the runs with the lowest and the highest rate, and that with the highest p99. Each rate stands with its own p99.
fn of_unpaired(runs: &[RunResult]) -> String {
    let load = |run: &RunResult| {
        Some((
            run.requests_per_second(),
            run.slowest_kind()?.latency.quantile_ns(0.99),
        ))
    };
    let mut loads = Vec::from_iter(runs.iter().filter_map(load));
    let of = match runs.iter().any(|run| run.operations.len() > 1) {
        true => " of the slowest kind",
        false => "",
    };
    loads.sort_by(|a, b| a.0.total_cmp(&b.0));
    let Some(slowest) = loads.iter().max_by_key(|(_, p99_ns)| p99_ns) else {
        return "No operation succeeded".to_owned();
    };
    let named = [loads[0], *slowest, loads[loads.len() - 1]]
        .map(|(rate, p99_ns)| format!("{} at {}", time(p99_ns), Unit::PerSecond.format(rate)));
    let noise = match super::is_list_of_rates(runs) {
        true => "",
        false => " (the runs are not paired, so a difference may be noise)",
    };
    format!(
        "The p99 latency{of} was {}{}{}{noise}",
        listed(&pairs::distinct(named)),
        pairs::in_runs_of(runs.iter().map(|run| run.duration)),
        largest_change(runs).unwrap_or_default()
    )
}

/// Names the two runs of one load and different labels whose p50 differs most.
fn largest_change(runs: &[RunResult]) -> Option<String> {
    let medians = Vec::from_iter(
        runs.iter()
            .map(|run| (run, run.latency().quantile_ns(0.5) as f64)),
    );
    let pairs = medians
        .iter()
        .flat_map(|a| medians.iter().map(move |b| (a.0, b.0, a.1 / b.1)));
    let alike = pairs
        .filter(|(a, b, ratio)| a.label != b.label && a.load() == b.load() && ratio.is_normal());
    let (slow, fast, ratio) = alike.max_by(|a, b| a.2.total_cmp(&b.2))?;
    Some(format!(
        "; p50 of {} was {} times that of {}",
        slow.label,
        Unit::Ratio.format(ratio),
        fast.label
    ))
}

fn of_pairs(first: &Comparison, comparisons: &[Comparison]) -> String {
    let Comparison { ours, theirs, .. } = first;
    let figures = SPOKEN.iter().filter_map(|(figure, name)| {
        // The rate of an open loop is a setting, and no result.
        let points = comparisons
            .iter()
            .filter(|each| each.closed_loop || *figure != pairs::RATE)
            .filter(|each| !each.has_costs() || *figure != pairs::P50);
        let rows: Vec<&Row> = match *figure {
            pairs::P50 | pairs::P99 => points
                .flat_map(Comparison::by_operation)
                .filter_map(|each| each.row(figure))
                .collect(),
            _ => points.filter_map(|each| each.row(figure)).collect(),
        };
        (!rows.is_empty()).then_some((*name, rows))
    });
    let figures: Vec<_> = figures.take(SPOKEN_MAX).collect();
    let mut rows = figures.iter().flat_map(|(_, rows)| rows);
    let single = rows.all(|(figure, ..)| figure.pairs == 1);
    let cases = match comparisons.iter().all(|each| each.operations.is_empty()) {
        true => "loads",
        false => "rows",
    };
    let (mut differences, mut noise) = (Vec::new(), Vec::new());
    for (name, rows) in &figures {
        let is_noise = |(figure, _, ratios): &&&Row| figure.wanted.verdict(ratios).is_none();
        let noisy = rows.iter().filter(is_noise).count();
        let ratios = range(Unit::Ratio, rows.iter().map(|(figure, ..)| figure.value));
        let difference = format!("{} times the {name}", ratios.unwrap_or_default());
        match noisy {
            _ if single || noisy == 0 => differences.push(difference),
            _ if noisy == rows.len() => noise.push((*name).to_owned()),
            _ => differences.push(format!(
                "{difference} (within the noise at {noisy} of {} {cases})",
                rows.len()
            )),
        }
    }
    let had = format!(
        "Compared with {theirs}, {ours} had {}",
        listed(&differences)
    );
    let within = format!("in {} is within the noise", listed(&noise));
    match (differences.is_empty(), noise.is_empty()) {
        (true, true) => format!("There is no complete pair of runs of {ours} and {theirs}"),
        (true, false) => format!("The difference between {ours} and {theirs} {within}"),
        (false, true) if single => format!("{had} (one pair of runs cannot tell this from noise)"),
        (false, true) => had,
        (false, false) => format!("{had}; the difference {within}"),
    }
}

/// Returns the reasons to doubt the figures.
fn doubts(runs: &[RunResult], comparisons: &[Comparison]) -> Vec<String> {
    let partial = runs.iter().filter(|run| run.partial.is_some()).count();
    let left_out: usize = comparisons.iter().map(|each| each.pairs_left_out).sum();
    let kinds = || runs.iter().flat_map(|run| &run.operations);
    let frequent = |of: fn(&OpResult) -> u64, what: &str| {
        let is_frequent = kinds().any(|done| of(done) > done.count() / RARE_ONE_IN);
        is_frequent.then(|| format!("{} {what}", counted(sum(kinds().map(of)), "operation")))
    };
    let changes = sum(runs.iter().filter_map(|run| {
        run.members
            .iter()
            .filter_map(MemberResult::leader_changes)
            .max()
    }));
    let noted = runs.iter().any(|run| !run.notes.is_empty());
    let is_short = match comparisons {
        [] => runs
            .iter()
            .filter_map(RunResult::slowest_kind)
            .any(|done| lacks_samples(done.latency.count(), 0.99)),
        _ => comparisons
            .iter()
            .flat_map(Comparison::by_operation)
            .any(|each| lacks_samples(each.samples(0.99), 0.99)),
    };
    let doubts = [
        failures(runs),
        super::pooled::doubt(comparisons),
        frequent(|done| done.misses, "found no key"),
        frequent(|done| done.conflicts, "had a conflict"),
        (changes > 0).then(|| format!("the cluster had {}", counted(changes, "leader change"))),
        (partial > 0).then(|| match runs.len() {
            1 => "the run was partial".to_owned(),
            all => format!("{partial} of {all} runs were partial"),
        }),
        (left_out > 0).then(|| format!("{} had to be left out", counted(left_out as u64, "pair"))),
        noted.then(|| "the warnings below apply".to_owned()),
        is_short.then(|| "p99 has too few samples".to_owned()),
    ];
    doubts.into_iter().flatten().collect()
}

/// Counts the failed operations of each side, and names its most frequent error; `None` without any.
pub(crate) fn failures(runs: &[RunResult]) -> Option<String> {
    let labels = pairs::distinct(runs.iter().map(|run| &run.label));
    let of_side = |label: &&String| {
        let errors = || {
            runs.iter()
                .filter(|run| run.label == **label)
                .flat_map(RunResult::each_error)
        };
        let count_of = |code: &&str| {
            sum(errors()
                .filter(|error| error.1 == *code)
                .map(|error| error.2.count))
        };
        let codes = pairs::distinct(errors().map(|(_, code, _)| code));
        let mostly = if codes.len() > 1 { "most often " } else { "" };
        let code = codes.into_iter().max_by_key(count_of)?;
        let message = &errors().find(|error| error.1 == code)?.2.first;
        let count = counted(sum(errors().map(|error| error.2.count)), "operation");
        let side = if labels.len() > 1 {
            format!(" on {label}")
        } else {
            String::new()
        };
        Some(
            format!("{count} failed{side} ({mostly}{code}: {message:.MESSAGE_CHARACTERS_MAX$})")
                .replace(char::is_control, " "),
        )
    };
    let sides = Vec::from_iter(labels.iter().filter_map(of_side));
    (!sides.is_empty()).then(|| listed(&sides))
}

/// Formats the lowest and the highest value, or one if they read the same; `None` without values.
fn range(unit: Unit, values: impl Iterator<Item = f64> + Clone) -> Option<String> {
    let low = unit.format(values.clone().reduce(f64::min)?);
    let high = unit.format(values.reduce(f64::max)?);
    Some(match low == high {
        true => low,
        false => format!("{low} to {high}"),
    })
}
