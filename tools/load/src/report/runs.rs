//! Report of runs: load, latency, errors and cost of one run, of several side by side, or of pairs.
//!
//! Owns the choice and the order of the figures. Figures are shown as measured, without smoothing. The result stands
//! first, in one sentence. Warnings about doubtful figures (a partial run, a failed check) follow it.

mod causes;
mod curves;
mod generators;
mod headline;
mod host;
mod members;
mod pooled;
mod saved;
mod settings;
mod stages;
mod steady;
mod throughput;

pub(crate) use self::causes::obstacles;
pub(crate) use self::headline::multiple;

use std::time::Duration;

use jiff::Timestamp;

use super::chart::{Axis, Bar, BarChart, Line, LineChart, Scale};
use super::number::counted;
use super::pairs::Comparison;
use super::{Block, Chart, Columns, Facts, Report, Table, Unit, pairs};
use crate::result::{CpuCost, Machine, OpResult, RampStep, RunResult, sum, us_per};

pub(crate) use headline::failures;
pub(crate) use settings::Settings;

/// Limit of runs in one report.
pub const RUNS_MAX: usize = 1_000;

/// Limit of bars in the chart of costs.
const BARS_MAX: usize = 16;

pub(crate) const MEMBERS: &str = "Members";
pub(crate) const SETUP: &str = "Setup";
pub(crate) const RATES: &str = "Highest sustained rate";
pub(crate) const SLOWEST: &str = "Slowest percent";
pub(crate) const STAGES: &str = "Where the time goes";
const PARTS: &str = "Parts of the latency";

/// The report of these runs, at most [`RUNS_MAX`] of them.
pub fn report(runs: &[RunResult]) -> Report {
    report_beside(runs, &[])
}

/// Returns the report of these runs, with a comparison to `saved` ones if there are any.
pub fn report_beside(runs: &[RunResult], saved: &[RunResult]) -> Report {
    let left_out = runs.len().saturating_sub(RUNS_MAX);
    let runs = &runs[..runs.len() - left_out];
    let shown = Shown::new(runs);
    let comparisons = pairs::compare(runs);
    // Several files may compare different sides. The opening is about those of the first file.
    let mut leading = comparisons.clone();
    leading.retain(|each| {
        (&each.ours, &each.theirs) == (&comparisons[0].ours, &comparisons[0].theirs)
    });
    let mut report = Report::new(title(runs, &comparisons));
    let mut opening = vec![headline::sentence(runs, &leading)];
    opening.extend(causes::advice(&shown));
    opening.extend(runs.first().filter(|_| shown.single()).and_then(obstacles));
    opening.extend(warnings(&shown));
    opening.extend(steady::warnings(&shown));
    opening.extend(pooled::warnings(&comparisons));
    opening.extend(host::warnings(&shown));
    if left_out > 0 {
        opening.push(Block::Warning(format!(
            "{left_out} further runs are not shown"
        )));
    }
    // One screen has room for the costs, the baseline or the members.
    let shows_cost = runs
        .iter()
        .any(|run| !run.servers.is_empty() || run.members.is_empty());
    let mut percentiles = curves::percentiles(&shown);
    if comparisons.is_empty() {
        opening.extend(percentiles.drain(..percentiles.len().min(1)));
        opening.extend(throughput::of_runs(runs));
        opening.extend(shown.different_settings());
        report.lead("", opening);
        report.lead("Operations", operations(&shown));
        report.lead("Compared with the baseline", saved::compare(&shown, saved));
        report.lead(SLOWEST, causes::table(&shown));
        report.push("Spikes", causes::spikes(&shown));
        report.add(
            MEMBERS.into(),
            members::table(&shown),
            shown.single() && saved.is_empty() && !shows_cost,
        );
    } else {
        let mut charts = throughput::of_comparison(runs, &leading);
        opening.extend(charts.drain(..charts.len().min(2)));
        opening.extend(headline::table(&leading));
        // With costs, one screen has no room for another table.
        if !leading.iter().any(Comparison::has_costs) {
            opening.extend(pooled::overview(&leading));
        }
        opening.extend(shown.different_settings());
        report.lead("", opening);
        report.push("Further loads", charts);
        for comparison in &comparisons {
            let heading = format!("Compared: {}", comparison.point);
            let mut blocks = pairs::blocks(comparison);
            blocks.extend(pooled::table(comparison));
            report.push(heading, blocks);
        }
        report.push("Steady runs", steady::table(&shown));
        report.push("Operations", operations(&shown));
        report.push("Spikes", causes::spikes(&shown));
        report.push(SLOWEST, causes::table(&shown));
        report.push(MEMBERS, members::table(&shown));
    }
    report.push(STAGES, stages::blocks(&shown));
    report.add(PARTS.into(), Vec::from_iter(parts(&shown)), shown.single());
    report.push("Generators", generators::table(&shown));
    report.push("The generator and its machine", host::table(&shown));
    report.push(RATES, steps(&shown));
    report.push("Latency by percentile", percentiles);
    report.push("Syncs by percentile", curves::syncs(&shown));
    report.push(
        "Over time",
        [
            curves::heat_maps(&shown),
            curves::over_time(&shown),
            members::over_time(&shown),
        ]
        .concat(),
    );

    report.add(
        "Cost".into(),
        cost(&shown),
        comparisons.is_empty() && shows_cost,
    );
    if let [run] = runs {
        report.push(SETUP, vec![Block::Facts(facts(run))]);
    } else {
        report.push(SETUP, vec![overview(&shown)]);
        report.push("Each run", details(&shown));
    }
    if comparisons.is_empty() {
        report.push("Settings of the members", Settings::of(runs).list());
    }
    report.make_room(&[PARTS, SLOWEST]);
    report
}

/// Returns the tables and the percentile curves of a run's operations.
pub(crate) fn latencies(run: &RunResult) -> Vec<Block> {
    let shown = Shown::new(std::slice::from_ref(run));
    [operations(&shown), curves::percentiles(&shown)].concat()
}

fn title(runs: &[RunResult], comparisons: &[Comparison]) -> String {
    let count = counted(runs.len() as u64, "run");
    match (runs, comparisons) {
        ([run], _) => format!("kontiki-load: {}", run.workload.summary),
        ([first, ..], []) if is_list_of_rates(runs) => format!(
            "kontiki-load: {} at {} rates, {}",
            first.label,
            runs.len(),
            target(first)
        ),
        (_, []) => format!("kontiki-load: {count}"),
        _ => {
            let targets = pairs::distinct(runs.iter().map(target));
            format!("kontiki-load: {count} of {}", targets.join(" beside "))
        }
    }
}

/// Returns whether one command has made all runs, each at another rate.
fn is_list_of_rates(runs: &[RunResult]) -> bool {
    let own = runs.iter().filter(|run| run.command == runs[0].command);
    runs.len() > 1 && pairs::distinct(own.filter_map(|run| run.workload.rate())).len() == runs.len()
}

/// Runs with the names and colours by which a report knows them.
struct Shown<'a> {
    runs: Vec<Run<'a>>,
}

struct Run<'a> {
    result: &'a RunResult,
    /// Unique name of the run.
    name: String,
    /// Name in legends, common to all runs of one side.
    group: String,
    colour: usize,
}

impl<'a> Shown<'a> {
    fn new(results: &'a [RunResult]) -> Shown<'a> {
        let sides = results.iter().filter_map(|run| run.pairing.as_ref());
        let sides = pairs::distinct(sides.map(|pairing| pairing.side.as_str()));
        let by_rate =
            pairs::distinct(results.iter().filter_map(|run| run.workload.rate())).len() > 1;
        let label = |run: &RunResult| {
            let label = if run.label.is_empty() {
                "run"
            } else {
                &run.label
            };
            match run.workload.rate().filter(|_| by_rate) {
                Some(rate) => format!("{label} at {rate}"),
                None => label.to_owned(),
            }
        };
        let labels = Vec::from_iter(results.iter().map(label));
        let mut runs: Vec<Run<'a>> = Vec::with_capacity(results.len());
        for (index, result) in results.iter().enumerate() {
            let label = &labels[index];
            let alike = labels[..index].iter().filter(|other| *other == label);
            let (name, group, colour) = match &result.pairing {
                Some(pairing) => {
                    let name = format!("{} {}", pairing.side, pairing.pair + 1);
                    let colour = sides.iter().position(|side| *side == pairing.side);
                    (name, pairing.side.clone(), colour.unwrap_or(0))
                }
                None => {
                    let name = match alike.count() {
                        0 => label.clone(),
                        before => format!("{label} ({})", before + 1),
                    };
                    (name.clone(), name, index + sides.len())
                }
            };
            runs.push(Run {
                result,
                name,
                group,
                colour,
            });
        }
        Shown { runs }
    }

    fn single(&self) -> bool {
        self.runs.len() == 1
    }

    /// Returns whether tables begin with the worst rows. Pairs, and runs of one operation, keep their order.
    fn ranks_operations(&self) -> bool {
        let results = || self.runs.iter().map(|run| run.result);
        results().all(|it| it.pairing.is_none()) && results().any(|it| it.operations.len() > 1)
    }

    /// Returns the operations of all runs, in the order of the tables.
    fn operations(&self) -> Vec<(&Run<'a>, &'a OpResult)> {
        let mut rows = self.rows(|run| &run.operations);
        if self.ranks_operations() {
            rows.sort_by_cached_key(|(_, done)| done.rank());
        }
        rows
    }

    /// Returns the name of a run for the begin of a text, unless it is the only run.
    fn prefix(&self, run: &Run<'_>) -> String {
        match self.single() {
            true => String::new(),
            false => format!("{}: ", run.name),
        }
    }

    fn different_settings(&self) -> Option<Block> {
        let side = |group| {
            let runs = self.runs.iter().filter(|run| run.group == group);
            (group, Settings::of(runs.map(|run| run.result)))
        };
        let groups = pairs::distinct(self.runs.iter().map(|run| run.group.as_str()));
        settings::differences(&Vec::from_iter(groups.into_iter().map(side)))
    }

    /// Returns the items of all runs, each beside its run.
    fn rows<I: IntoIterator>(&self, of: impl Fn(&'a RunResult) -> I) -> Vec<(&Run<'a>, I::Item)> {
        let items = |run: &Run<'a>| of(run.result).into_iter();
        let rows = self
            .runs
            .iter()
            .flat_map(|run| items(run).map(move |item| (run, item)));
        rows.collect()
    }

    /// Begins a table with the name and the point of each row's run, unless there is only one run or no point.
    fn table<'r, T>(&self, rows: &'r [(&'r Run<'r>, T)]) -> Columns<'r, (&'r Run<'r>, T)> {
        let mut table = Table::of(rows);
        if !self.single() {
            table = table.name("run", |(run, _)| run.name.as_str());
        }
        if self.runs.iter().any(|run| !run.point().is_empty()) {
            table = table.name("point", |(run, _)| run.point());
        }
        table
    }
}

impl Run<'_> {
    /// Returns the point of a paired run; empty for any other.
    fn point(&self) -> &str {
        let pairing = self.result.pairing.as_ref();
        pairing.map_or("", |pairing| &pairing.point)
    }
}

fn warnings(shown: &Shown<'_>) -> Vec<Block> {
    let mut warnings = Vec::new();
    for run in &shown.runs {
        let name = shown.prefix(run);
        if let Some(reason) = &run.result.partial {
            warnings.push(Block::Partial(format!(
                "PARTIAL RESULT: {name}{reason}. All figures are of the {} that ran.",
                seconds(run.result.duration)
            )));
        }
        for note in &run.result.notes {
            let name = if note.starts_with(crate::result::COMPARISON_FAILED) {
                ""
            } else {
                &name
            };
            warnings.push(Block::Warning(format!("{name}{note}")));
        }
        let dropped = |operation: &OpResult| operation.intervals_dropped > 0;
        if run.result.operations.iter().any(dropped) {
            warnings.push(Block::Warning(format!(
                "{name}the time series ends before the run; the totals are complete"
            )));
        }
    }
    warnings
}

fn facts(run: &RunResult) -> Facts {
    let mut facts = Facts::default();
    facts.add("target", target(run));
    facts.add_all(&run.target.details);
    facts.add("endpoints", run.endpoints.join(" "));
    facts.add("workload", &run.workload.summary);
    facts.add_all(&run.workload.parameters);
    facts.add("started", stamp(run.started));
    let (measured, warm_up) = (seconds(run.duration), seconds(run.warmup));
    facts.add("measured", format!("{measured} after {warm_up} of warm-up"));
    facts.add_origin(&run.machine, &run.generator_version, &run.command);
    facts
}

impl Facts {
    /// Adds the machine, the generator and the command of a result.
    pub(crate) fn add_origin(&mut self, on: &Machine, version: &str, arguments: &[String]) {
        self.add("machine", machine(on));
        self.add("generator", format!("kontiki-load {version}"));
        self.add("command", kontiki_client::shell::join(arguments));
    }
}

pub(crate) fn target(run: &RunResult) -> String {
    let target = &run.target;
    let members = match target.members {
        0 => String::new(),
        members => format!(", {}", counted(members.into(), "member")),
    };
    // Without the name of the program, the version is the one in its status.
    let program = match target.program.as_str() {
        "" if !target.version.is_empty() => "API",
        name => name,
    };
    format!("{program} {}{members}", target.version)
        .trim()
        .to_owned()
}

fn machine(machine: &Machine) -> String {
    let parts = [
        (machine.cpus > 0).then(|| format!("{} CPUs", machine.cpus)),
        (!machine.cpu.is_empty()).then(|| machine.cpu.clone()),
        (machine.memory_bytes > 0).then(|| Unit::Bytes.format(machine.memory_bytes as f64)),
        (!machine.kernel.is_empty()).then(|| machine.kernel.clone()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Formats a time in UTC, to the second.
fn stamp(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// One row for each run, or for all runs of one side at one point.
fn overview(shown: &Shown<'_>) -> Block {
    let names = |run: &Run<'_>| {
        let result = run.result;
        [
            run.group.clone(),
            target(result),
            result.workload.summary.clone(),
        ]
    };
    let group = |wanted: [String; 3]| {
        let runs = shown.runs.iter().filter(|run| names(run) == wanted);
        let runs: Vec<&RunResult> = runs.map(|run| run.result).collect();
        (wanted, runs)
    };
    let rows = pairs::distinct(shown.runs.iter().map(names));
    let rows: Vec<_> = rows.into_iter().map(group).collect();
    Table::of(&rows)
        .name("run", |([name, ..], _)| name.as_str())
        .name("target", |([_, target, _], _)| target.as_str())
        .name("workload", |([.., workload], _)| workload.as_str())
        .name("started", |(_, runs)| {
            let first = runs.iter().map(|run| run.started).min();
            first.map_or_default(stamp)
        })
        .count("runs", |(_, runs)| runs.len() as u64)
        .count("partial", |(_, runs)| {
            runs.iter().filter(|run| run.partial.is_some()).count() as u64
        })
        .number("measured", |(_, runs)| {
            seconds(runs.iter().map(|run| run.duration).sum())
        })
        .block()
}

/// Tables of the operations, and of their errors if there are any.
fn operations(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.operations().into_iter();
    let rows = Vec::from_iter(rows.map(|(run, done)| (run, (done, done.latency.summary()))));
    let mut table = shown
        .table(&rows)
        .name("operation", |(_, (done, _))| done.name.as_str())
        .count("count", |(_, (done, _))| done.count())
        .figure("rate", Unit::PerSecond, |(run, (done, _))| {
            run.result.per_second(done.count())
        })
        .time("mean", |(_, (_, all))| {
            (all.count > 0).then_some(all.mean_ns)
        })
        .latencies(&[50.0, 90.0, 99.0, 99.9], |(_, (_, all))| *all);
    let total = |of: fn(&OpResult) -> u64| sum(rows.iter().map(|(_, (done, _))| of(done)));
    if total(|done| done.misses) > 0 {
        table = table.count("misses", |(_, (done, _))| done.misses);
    }
    if total(|done| done.conflicts) > 0 {
        table = table.count("conflicts", |(_, (done, _))| done.conflicts);
    }
    // Scripts take the errors from the last column.
    let table = table.count("errors", |(_, (done, _))| done.error_count());
    let mut blocks = vec![table.block()];
    if let count @ 1.. = total(|done| done.timed_out) {
        blocks.push(Block::Text(format!(
            "The latencies include {}, each with the time until it was given up.",
            counted(count, "timeout")
        )));
    }

    let errors = shown.rows(RunResult::each_error);
    if !errors.is_empty() {
        let table = shown
            .table(&errors)
            .name("operation", |(_, (name, ..))| *name)
            .name("error", |(_, (_, code, _))| *code)
            .name("first message", |(_, (.., error))| error.first.as_str())
            .count("count", |(_, (.., error))| error.count);
        blocks.push(table.block());
    }
    blocks
}

/// Table that tells the generator's share of the latency from the servers'. Only open loops have one.
fn parts(shown: &Shown<'_>) -> Option<Block> {
    let rows = shown.rows(|run| {
        let measured = run.parts.iter().filter(|parts| parts.service.count() > 0);
        measured.flat_map(|parts| {
            [
                ("lateness of the send", parts.lateness.summary()),
                ("service time", parts.service.summary()),
            ]
        })
    });
    let table = shown
        .table(&rows)
        .name("part of the latency", |(_, (name, _))| *name)
        .latencies(&[50.0, 99.0], |(_, (_, all))| *all);
    (!rows.is_empty()).then(|| table.block())
}

fn cost(shown: &Shown<'_>) -> Vec<Block> {
    let rows = shown.rows(|run| processes(run, shown.single()));
    let each = |run: &Run<'_>, time| us_per(time, run.result.count()).unwrap_or(f64::NAN);
    let us = Unit::Microseconds;
    let table = shown
        .table(&rows)
        .name("process", |(_, (name, ..))| name.as_str())
        .figure("CPU per op", us, |(run, (_, cpu, _))| {
            each(run, cpu.total())
        })
        .figure("user", us, |(run, (_, cpu, _))| each(run, cpu.user))
        .figure("system", us, |(run, (_, cpu, _))| each(run, cpu.system))
        .figure("CPU", Unit::Share, |(run, (_, cpu, _))| {
            cpu.total().div_duration_f64(run.result.duration)
        })
        .figure("memory", Unit::Bytes, |(_, (.., rss))| {
            rss.map_or(f64::NAN, |bytes| bytes as f64)
        });
    let mut blocks = vec![table.block()];
    if rows.len() <= BARS_MAX && rows.len() > shown.runs.len() {
        let bars = rows.iter().map(|(run, (name, cpu, _))| Bar {
            name: shown.prefix(run) + name,
            values: vec![each(run, cpu.user), each(run, cpu.system)],
        });
        blocks.push(Block::Chart(Chart::Bars(BarChart {
            title: "CPU per acknowledged operation".to_owned(),
            unit: us,
            parts: vec!["user".to_owned(), "system".to_owned()],
            bars: bars.collect(),
        })));
    }
    blocks
}

/// Returns the rows of a run's table of costs, with one row for each server if `each`.
fn processes(run: &RunResult, each: bool) -> Vec<(String, CpuCost, Option<u64>)> {
    let mut processes = Vec::new();
    if each || run.servers.len() == 1 {
        for server in &run.servers {
            let name = format!("{} (pid {})", server.name, server.pid);
            processes.push((name, server.cpu, Some(server.rss_bytes)));
        }
    }
    if let ([_, _, ..], Some(cpu)) = (&run.servers[..], run.server_cpu()) {
        processes.push(("all servers".to_owned(), cpu, run.server_rss_bytes()));
    }
    processes.push(("generator".to_owned(), run.generator, None));
    processes
}

fn steps(shown: &Shown<'_>) -> Vec<Block> {
    let mut rows = shown.rows(|run| &run.steps);
    if rows.is_empty() {
        return Vec::new();
    }
    let is_one_search = rows.len() == rows[0].0.result.steps.len();
    let table = if is_one_search {
        rows.sort_by(|(_, a), (_, b)| a.offered_per_second.total_cmp(&b.offered_per_second));
        Table::of(&rows)
    } else {
        shown.table(&rows)
    };
    let table = table
        .name("held", |(_, step)| if step.held { "yes" } else { "no" })
        .figure("offered", Unit::PerSecond, |(_, step)| {
            step.offered_per_second
        })
        .figure("achieved", Unit::PerSecond, |(_, step)| {
            step.achieved_per_second
        })
        .latencies(&[50.0, 99.0, 99.9], |(_, step)| *step.latency.summary());
    // The opening has the chart of a ramp.
    if rows.iter().all(|(run, _)| run.result.pairing.is_none()) {
        return vec![table.block()];
    }
    let p99 = |step: &RampStep| step.latency.summary().p99_ns as f64;
    let lines = shown.runs.iter().filter_map(|run| {
        let steps = run.result.steps.iter();
        let mut points: Vec<_> = steps
            .map(|step| (step.offered_per_second, p99(step)))
            .collect();
        // The search tries rates in any order; a line needs ascending values.
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        (!points.is_empty()).then(|| Line::solid(run.group.clone(), run.colour, points))
    });
    let chart = LineChart {
        title: "p99 by offered rate".to_owned(),
        note: super::chart::samples_note(
            99.0,
            rows.iter().map(|(_, step)| step.latency.summary().count),
        ),
        x: Axis::new("offered rate", Unit::PerSecond, Scale::Linear),
        y: Axis::new("p99", Unit::Nanoseconds, Scale::Log),
        lines: lines.collect(),
    };
    vec![table.block(), Block::Chart(Chart::Line(chart))]
}

/// Commands and machines of all runs, without duplicates.
fn details(shown: &Shown<'_>) -> Vec<Block> {
    let mut seen: Vec<(Vec<&str>, Facts)> = Vec::new();
    for Run { result, name, .. } in &shown.runs {
        let mut facts = Facts::default();
        facts.add("target", target(result));
        facts.add("endpoints", result.endpoints.join(" "));
        facts.add_origin(&result.machine, &result.generator_version, &result.command);
        facts.add_all(&result.target.details);
        facts.add_all(&result.workload.parameters);
        match seen.iter_mut().find(|(_, other)| *other == facts) {
            Some((names, _)) => names.push(name),
            None => seen.push((vec![name], facts)),
        }
    }
    let blocks = seen.into_iter().map(|(names, mut facts)| {
        facts.0.insert(0, ("run".to_owned(), names.join(", ")));
        Block::Facts(facts)
    });
    blocks.collect()
}
