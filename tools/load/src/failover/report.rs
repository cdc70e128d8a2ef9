//! Report, CSV file and failures of a run about failovers.

use std::collections::BTreeSet;

use clap::ValueEnum as _;
use serde_json::json;

use super::{
    CELLS_MAX, Cell, EXAMPLES_MAX, Failovers, Fault, FollowerPut, MOMENTS_MS, Trial, opening,
};
use crate::cluster::Settings;
use crate::experiment::Found;
use crate::report::chart::{Axis, HeatCell, HeatMap, Scale, Strip, StripChart};
use crate::report::number::{lacks_samples, time, whole};
use crate::report::{Block, Chart, Columns, Facts, Report, Table, Unit, csv, table};
use crate::result::sum;

const METHOD: &str = "Every endpoint gets a put and a linearizable read at a fixed interval, without waiting for earlier \
    responses. So a gap is that of the cluster, up to one interval, and not the timeout of a client. Times begin right \
    after the fault, and end with the first acknowledgement of a request that was sent after it. The longest gap ends with \
    any acknowledged put, and is the figure for a planned stop. A lost put was acknowledged, and is missing or changed \
    afterwards. A stale result contradicts a response from before its request.";
const HISTORY: &str = "History: a mixed load ran beside all trials. Its operations and those of the trials were checked \
    together, as the whole history of the store. A violation is a response that no linearizable store can give, such as \
    a read that lacks an acknowledged write.";
const FOLLOWER_PUTS: &str = "Time from a put to its response. After an error a put may or may not have taken effect. An \
    unanswered put had no response within 15 s, and counts as slower than all others.";

/// Time of a trial: its name, whether it is in the chart, and its value; `None` if it was never reached.
type Figure = (&'static str, bool, fn(&Trial) -> Option<u64>);

/// Reported times, the most important first.
const FIGURES: [Figure; 5] = [
    ("first put", true, first_put_ns),
    ("first linearizable read", false, |trial| {
        trial.first_read_ns
    }),
    ("all other endpoints", false, |trial| trial.all_endpoints_ns),
    ("longest gap", true, |trial| trial.longest_gap_ns),
    ("rejoin after the fault", false, |trial| Some(trial.heal_ns)),
];

impl Found for Failovers {
    const NAME: &'static str = "failover";
    const FORMAT: u32 = 2;

    fn is_empty(&self) -> bool {
        // A recorded history is a result even without a complete trial.
        let is_empty = |cell: &Cell| cell.trials.is_empty() && cell.history.is_none();
        self.cells.iter().all(is_empty)
    }

    fn sentence(&self) -> String {
        opening::sentence(self)
    }

    fn opening(&self) -> Vec<Block> {
        [violations(self), opening::blocks(self)].concat()
    }

    /// Adds the sections of trials, or of a sweep if there is more than one cell.
    fn show(&self, report: &mut Report) {
        let (heading, clients) = ("Clients of each member", super::clients::blocks(self));
        match self.cells.len() {
            1 => report.lead(heading, clients),
            _ => report.push(heading, clients),
        }
        report.push("Checks", checks(self));
        let percentiles = Block::Text(format!(
            "Percentiles are values that occurred. \"never\" means not within the trial, for puts within {}; \
             it ranks above all times.",
            time(self.recovery_max_ns)
        ));
        let Some(cell) = opening::only_cell(self) else {
            let blocks = [vec![percentiles], grid(self)].concat();
            return report.push("Heartbeat interval and election timeout", blocks);
        };
        report.push(
            "Failover",
            [vec![percentiles], times_by_fault(cell)].concat(),
        );
        report.push(
            "Puts through the followers of a killed leader",
            follower_puts(cell),
        );
        let trials = Table::of(&cell.trials)
            .name("trial", |trial| trial.number.to_string())
            .name("fault", fault_of)
            .name("victim", |trial| {
                format!("member {}, {}", trial.member_name(), trial.role())
            })
            .name("terms", |trial| {
                format!("{} -> {}", trial.term_before, trial.term_after)
            })
            .time("first put", first_put_ns)
            .time("first read", |trial| trial.first_read_ns)
            .time("all others", |trial| trial.all_endpoints_ns)
            .time("longest gap", |trial| trial.longest_gap_ns)
            .count("puts", |trial| trial.acknowledged)
            .count("unanswered", |trial| trial.unanswered)
            .count("lost", |trial| trial.lost)
            .count("stale", |trial| trial.stale);
        report.push("Trials", vec![trials.block()]);
    }

    /// Formats one row for each trial.
    fn csv(&self) -> String {
        let columns = "heartbeat_ms,election_ms,trial,fault,member,led,term_before,term_after,first_put_ns,first_read_ns,\
                       all_endpoints_ns,longest_gap_ns,heal_ns,acknowledged,unanswered,took_effect,reads,lost,stale,change";
        let rows = self.cells.iter().flat_map(|cell| {
            cell.trials.iter().map(|trial| {
                let mut row = json!(trial);
                row["trial"] = json!(trial.number);
                row["heartbeat_ms"] = json!(cell.settings.map(|both| both.heartbeat_ms));
                row["election_ms"] = json!(cell.settings.map(|both| both.election_ms));
                row
            })
        });
        csv::of_objects(columns, rows)
    }

    fn failures(&self) -> Vec<String> {
        let violations = sum(self.trials().flat_map(|trial| [trial.lost, trial.stale]));
        let history = sum(self.cells.iter().map(Cell::violations)) - violations;
        let count = |fails: fn(&&Trial) -> bool| self.trials().filter(fails).count();
        let stuck = count(|trial| trial.first_put_ns.is_none());
        let half = count(|trial| !trial.recovered()) - stuck;
        let failed = || self.cells.iter().filter_map(|cell| cell.failed.as_ref());
        let cells = self.cells.len();
        let is_untimed = |cell: &Cell| !cell.trials.is_empty() && cell.timed().next().is_none();
        let reasons = [
            self.cells
                .iter()
                .any(is_untimed)
                .then(|| "no fault caused an election; raise --after".to_owned()),
            (violations > 0).then(|| format!("{violations} lost or stale results")),
            (history > 0).then(|| format!("{history} violations in the recorded history")),
            (stuck > 0).then(|| format!("{stuck} trials without an acknowledged put in time")),
            (half > 0)
                .then(|| format!("{half} trials in which not every other endpoint served in time")),
            failed().next().map(|first| {
                let count = failed().count();
                format!("{count} of {cells} cells failed, the first one: {first}")
            }),
        ];
        let gaps = self.cells.iter().flat_map(Cell::gaps);
        let gaps = gaps.map(|gap| format!("the recorded history is incomplete: {gap}"));
        reasons.into_iter().flatten().chain(gaps).collect()
    }
}

/// Formats the line of progress after a trial.
pub(super) fn progress(trial: &Trial) -> String {
    let Trial {
        number,
        term_before,
        term_after,
        acknowledged,
        unanswered,
        lost,
        stale,
        ..
    } = trial;
    let shown = |ns: Option<u64>| ns.map_or("never".to_owned(), time);
    let [put, read, all, gap, _] = FIGURES.map(|(.., of)| shown(of(trial)));
    let follower = trial.slowest_follower_put().map(shown);
    let follower = follower.map(|slowest| format!(", slowest put through a follower {slowest}"));
    let (fault, member, role) = (fault_of(trial), trial.member_name(), trial.role());
    format!(
        "trial {number}, {fault} member {member} ({role}): put {put}, read {read}, all endpoints {all}, \
         longest gap {gap}{}, term {term_before} -> {term_after}, {acknowledged} puts, {unanswered} unanswered, \
         {lost} lost, {stale} stale",
        follower.unwrap_or_default()
    )
}

fn fault_of(trial: &Trial) -> String {
    match trial.change {
        Some(change) => format!("{}, {}", trial.fault.name(), change.name()),
        None => trial.fault.name().to_owned(),
    }
}

/// Returns the first violations as warnings.
fn violations(found: &Failovers) -> Vec<Block> {
    let history = found.cells.iter().find_map(|cell| cell.history.as_ref());
    let of_trials = found.trials().flat_map(|trial| &trial.examples);
    let examples = of_trials
        .take(EXAMPLES_MAX)
        .chain(history.iter().flat_map(|history| &history.examples));
    let lines = examples.flat_map(|example| example.lines());
    lines.map(|line| Block::Warning(line.to_owned())).collect()
}

/// Totals, and the method.
fn checks(found: &Failovers) -> Vec<Block> {
    let history = found.cells.iter().find_map(|cell| cell.history.as_ref());
    let total = |of: fn(&Trial) -> u64| whole(sum(found.trials().map(of)));
    let faults = by_fault(found.trials()).map(|(name, trials)| format!("{name}: {}", trials.len()));
    let mut facts = Facts::default();
    facts.add("trials", total(|_| 1));
    facts.add("faults", faults.collect::<Vec<_>>().join("; "));
    facts.add("acknowledged puts", total(|trial| trial.acknowledged));
    facts.add("of them lost", total(|trial| trial.lost));
    facts.add("answered reads", total(|trial| trial.reads));
    facts.add("stale results", total(|trial| trial.stale));
    facts.add("unanswered puts", total(|trial| trial.unanswered));
    facts.add("of them in effect", total(|trial| trial.took_effect));
    if let Some(history) = history {
        let mut add = |name, count| facts.add(&format!("history: {name}"), whole(count));
        add("operations checked", history.operations);
        add("acknowledged writes", history.writes);
        add("violations", history.violations);
        add("wrong responses during the load", history.wrong_answers);
        add("unanswered writes", history.unanswered);
        add("of them in effect", history.settled);
        add(
            "revisions of an unknown writer",
            history.unsettled_revisions,
        );
        add("checks skipped because of these", history.unjudged);
    }
    let mut blocks = vec![Block::Facts(facts), Block::Text(METHOD.to_owned())];
    blocks.extend(history.map(|_| Block::Text(HISTORY.to_owned())));
    blocks
}

/// Groups trials by their fault, and by the role of the victim.
pub(super) fn by_fault<'a>(
    trials: impl Iterator<Item = &'a Trial> + Clone,
) -> impl Iterator<Item = (String, Vec<&'a Trial>)> {
    let faults = Fault::value_variants().iter().chain(&[Fault::Command]);
    let kinds = faults.flat_map(|fault| [(*fault, true), (*fault, false)]);
    kinds.filter_map(move |(fault, led)| {
        let alike = |trial: &&Trial| (trial.fault, trial.led) == (fault, led);
        let alike: Vec<&Trial> = trials.clone().filter(alike).collect();
        let role = if led { "" } else { ", follower" };
        (!alike.is_empty()).then(|| (format!("{}{role}", fault.name()), alike))
    })
}

fn times_by_fault(cell: &Cell) -> Vec<Block> {
    let (mut rows, mut strips) = (Vec::new(), Vec::new());
    for (fault, trials) in by_fault(cell.timed()) {
        for (name, charted, of) in FIGURES {
            let times = Times::new(trials.iter().copied().map(of));
            let never = match times.never {
                0 => String::new(),
                count => format!(", {count} never"),
            };
            strips.extend(charted.then(|| Strip {
                name: format!("{fault}: {name}{never}"),
                values: times.reached_ns.iter().map(|ns| *ns as f64).collect(),
            }));
            rows.push(((fault.clone(), name), times));
        }
    }
    let table = Table::of(&rows)
        .name("fault", |((fault, _), _)| fault.as_str())
        .name("time to", |((_, name), _)| *name)
        .count("trials", |(_, times)| times.count())
        .count("never", |(_, times)| times.never)
        .number("min", |(_, times)| times.at(0.0));
    let chart = StripChart {
        title: "Each trial".to_owned(),
        axis: Axis::new("time", Unit::Nanoseconds, Scale::Log),
        strips,
    };
    vec![quantiles(table).block(), Block::Chart(Chart::Strips(chart))]
}

/// Response times of the puts at each moment, and of all; empty without such puts.
fn follower_puts(cell: &Cell) -> Vec<Block> {
    let all = cell.trials.iter().flat_map(|trial| &trial.follower_puts);
    if all.clone().next().is_none() {
        return Vec::new();
    }
    let row = |moment: Option<u64>| {
        let then = |put: &&FollowerPut| moment.is_none_or(|ms| ms == put.after_ms);
        let puts = all.clone().filter(then);
        let name = moment.map_or("all".to_owned(), |ms| format!("{ms} ms"));
        let acknowledged = puts.clone().filter(|put| put.acknowledged).count() as u64;
        (
            (name, acknowledged),
            Times::new(puts.map(|put| put.answer_ns)),
        )
    };
    let moments = MOMENTS_MS.into_iter().map(Some).chain([None]);
    let rows: Vec<_> = moments.map(row).collect();
    let table = Table::of(&rows)
        .name("sent after the kill", |((name, _), _)| name.as_str())
        .count("puts", |(_, times)| times.count())
        .count("acknowledged", |((_, acknowledged), _)| *acknowledged)
        .count("errors", |((_, good), times)| {
            times.count().checked_sub(times.never + good)
        })
        .count("unanswered", |(_, times)| times.never);
    vec![
        Block::Text(FOLLOWER_PUTS.to_owned()),
        quantiles(table).block(),
    ]
}

/// Returns the cells of a sweep, each with one time of its trials.
pub(super) fn sweep_rows(
    found: &Failovers,
    of: fn(&Trial) -> Option<u64>,
) -> Vec<((Settings, &Cell), Times)> {
    let cells = found.cells.iter().take(CELLS_MAX);
    let rows = cells.filter_map(|cell| {
        let times = Times::new(cell.timed().map(of));
        Some(((cell.settings?, cell), times))
    });
    rows.collect()
}

/// Returns the time to the first put. A fault by a command begins at an unknown moment, so the last put before it counts.
pub(super) fn first_put_ns(trial: &Trial) -> Option<u64> {
    match trial.command_ns {
        Some(_) => trial.first_put_ns.and(trial.longest_gap_ns),
        None => trial.first_put_ns,
    }
}

/// Table and charts of the time to the first put, for each pair of settings.
fn grid(found: &Failovers) -> Vec<Block> {
    let rows = sweep_rows(found, first_put_ns);
    let table = Table::of(&rows)
        .name("heartbeat", |((both, _), _)| {
            format!("{} ms", both.heartbeat_ms)
        })
        .name("election timeout", |((both, _), _)| {
            format!("{} ms", both.election_ms)
        })
        .count("trials", |(_, times)| times.count())
        .count("never", |(_, times)| times.never);
    let table = quantiles(table)
        .count("spurious elections, idle", |((_, cell), _)| {
            cell.elections_quiet
        })
        .count("under load", |((_, cell), _)| cell.elections_loaded)
        .count("lost or stale", |((_, cell), _)| cell.violations());
    let text = Block::Text("Times are those to the first put.".to_owned());
    let mut blocks = vec![text, table.block()];
    for ((both, cell), _) in &rows {
        let named = both.named();
        let (refused, failed) = (cell.refused.iter(), cell.failed.iter());
        blocks.extend(refused.map(|why| Block::Text(format!("{named}: {why}"))));
        blocks.extend(failed.map(|why| Block::Warning(format!("{named} failed: {why}"))));
    }
    let few = rows
        .iter()
        .all(|(_, times)| times.rank(0.99) == times.count());
    let highest = if few { ("maximum", 1.0) } else { ("p99", 0.99) };
    for quantile in [("p50", 0.5), highest] {
        let map = heat(&rows, quantile, found.recovery_max_ns);
        blocks.push(Block::Chart(Chart::Heat(map)));
    }
    blocks
}

/// Chart of the time to the first put over both settings; `recovery_max_ns` if it was never reached. The second line of
/// a cell has the spurious elections.
fn heat(
    rows: &[((Settings, &Cell), Times)],
    (name, quantile): (&str, f64),
    recovery_max_ns: u64,
) -> HeatMap {
    let settings = rows.iter().map(|((both, _), _)| both);
    let heartbeats: BTreeSet<u64> = settings.clone().map(|both| both.heartbeat_ms).collect();
    let elections: BTreeSet<u64> = settings.map(|both| both.election_ms).collect();
    let cell_of = |heartbeat_ms, election_ms| {
        let wanted = Settings {
            heartbeat_ms,
            election_ms,
        };
        let ((_, cell), times) = rows.iter().find(|((both, _), _)| *both == wanted)?;
        let ns = times.quantile(quantile)?;
        let never = ns.is_none().then(|| "never".to_owned());
        let spurious = cell.elections_quiet.zip(cell.elections_loaded);
        let spurious = spurious.map(|(quiet, loaded)| format!("{quiet} + {loaded} spurious"));
        let notes: Vec<String> = never.into_iter().chain(spurious).collect();
        Some(HeatCell {
            value: ns.unwrap_or(recovery_max_ns) as f64,
            lacks_samples: lacks_samples(times.count(), quantile),
            note: notes.join(", "),
        })
    };
    let names = |values: &BTreeSet<u64>| values.iter().map(|ms| format!("{ms} ms")).collect();
    let row = |election: &u64| {
        heartbeats
            .iter()
            .map(|ms| cell_of(*ms, *election))
            .collect()
    };
    HeatMap {
        title: format!(
            "Time to the first put, {name}; spurious elections without load + under load"
        ),
        x: ("heartbeat interval".to_owned(), names(&heartbeats)),
        y: ("election timeout".to_owned(), names(&elections)),
        unit: Unit::Nanoseconds,
        cells: elections.iter().map(row).collect(),
    }
}

/// Adds the columns of the percentiles.
pub(super) fn quantiles<T>(table: Columns<'_, (T, Times)>) -> Columns<'_, (T, Times)> {
    table
        .number("p50", |(_, times)| times.percentile(0.5))
        .number("p90", |(_, times)| times.percentile(0.9))
        .number("p99", |(_, times)| times.percentile(0.99))
        .number("max", |(_, times)| times.at(1.0))
}

/// Times of several trials. A trial that never got there counts as longer than all others. Without it, a cluster that
/// sometimes never recovers would look faster than one that always does.
pub(super) struct Times {
    /// Reached times, ascending.
    reached_ns: Vec<u64>,
    /// Number of trials that never got there.
    never: u64,
}

impl Times {
    pub(super) fn new(trials: impl Iterator<Item = Option<u64>> + Clone) -> Times {
        let never = trials.clone().filter(Option::is_none).count() as u64;
        let mut reached_ns: Vec<u64> = trials.flatten().collect();
        reached_ns.sort_unstable();
        Times { reached_ns, never }
    }

    pub(super) fn count(&self) -> u64 {
        self.reached_ns.len() as u64 + self.never
    }

    /// Returns the smallest time that at least the share `quantile` of all trials do not exceed; `Some(None)` if it was
    /// never reached, `None` without trials.
    pub(super) fn quantile(&self, quantile: f64) -> Option<Option<u64>> {
        let place = self.rank(quantile).checked_sub(1)?;
        Some(self.reached_ns.get(place as usize).copied())
    }

    /// Formats a quantile.
    pub(super) fn at(&self, quantile: f64) -> String {
        let shown = |ns: Option<u64>| ns.map_or("never".to_owned(), time);
        self.quantile(quantile).map_or("-".to_owned(), shown)
    }

    /// Formats a quantile for a table, with a mark if it has too few trials.
    pub(super) fn percentile(&self, quantile: f64) -> table::Cell {
        table::Cell::marked(self.at(quantile), lacks_samples(self.count(), quantile))
    }

    /// Returns whether each median lies outside the other sample's range. A single trial has no range, and never differs.
    pub(super) fn differs_from(&self, other: &Times) -> bool {
        let ns = |times: &Times, quantile| times.quantile(quantile).flatten().unwrap_or(u64::MAX);
        let is_outside = |a, b| !(ns(b, 0.0)..=ns(b, 1.0)).contains(&ns(a, 0.5));
        self.count().min(other.count()) > 1 && is_outside(self, other) && is_outside(other, self)
    }

    /// Returns the rank of a quantile, counted from one; zero without trials.
    fn rank(&self, quantile: f64) -> u64 {
        let rank = (quantile * self.count() as f64).ceil() as u64;
        rank.max(1).min(self.count())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::experiment::Outcome;
    use crate::failover::{Change, History};

    pub(in crate::failover) fn outcome(cells: Vec<Cell>) -> Outcome<Failovers> {
        Outcome {
            found: Failovers {
                advice_ms: None,
                conclusion: None,
                recovery_max_ns: 30_000_000_000,
                cells,
            },
            ..Outcome::default()
        }
    }

    pub(in crate::failover) fn trial(number: u32, first_put_ns: Option<u64>) -> Trial {
        Trial {
            number,
            fault: Fault::Kill,
            change: None,
            command_ns: None,
            clients: Vec::new(),
            member: 1,
            led: true,
            term_before: 2,
            term_after: 3,
            first_put_ns,
            first_read_ns: first_put_ns,
            all_endpoints_ns: first_put_ns,
            longest_gap_ns: first_put_ns,
            heal_ns: 5,
            acknowledged: 1_000,
            unanswered: 3,
            took_effect: 1,
            reads: 7,
            lost: 0,
            stale: 0,
            examples: Vec::new(),
            follower_puts: Vec::new(),
        }
    }

    /// Goal: puts through followers are shown for each moment, one without an answer as slower than all.
    #[test]
    fn follower_puts_are_shown() {
        let put = |after_ms, answer_ns, acknowledged| FollowerPut {
            after_ms,
            member: 2,
            answer_ns,
            acknowledged,
        };
        let mut trials = vec![trial(1, Some(1_000_000)), trial(2, Some(1_000_000))];
        trials[0].follower_puts = vec![
            put(0, Some(60_000_000), true),
            put(5, Some(40_000_000), false),
        ];
        let shown = |trials: &[Trial]| {
            let outcome = outcome(vec![Cell {
                trials: trials.to_vec(),
                ..Cell::default()
            }]);
            let text = outcome.report().to_text();
            let lines = text
                .lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
            lines.collect::<Vec<_>>()
        };
        let has = |lines: &[String], line: &str| {
            assert!(lines.iter().any(|each| each == line), "{line}: {lines:#?}")
        };
        let lines = shown(&trials);
        has(&lines, "0 ms 1 1 0 0 60 ms* 60 ms* 60 ms* 60 ms");
        has(&lines, "5 ms 1 0 1 0 40 ms* 40 ms* 40 ms* 40 ms");
        has(&lines, "20 ms 0 0 0 0 - - - -");
        has(&lines, "all 2 1 1 0 40 ms* 60 ms* 60 ms* 60 ms");
        trials[1].follower_puts = vec![put(0, None, false)];
        let lines = shown(&trials);
        has(&lines, "0 ms 2 1 0 1 60 ms* never* never* never");
    }

    /// Goal: trials are read back from JSON as they were, and shown in table, page and CSV.
    #[test]
    fn trials_are_shown() {
        let mut trials = vec![trial(1, Some(1_500_000)), trial(2, None)];
        trials[0].examples.push("put 7 is <lost>".to_owned());
        trials[0].lost = 1;
        trials[0].change = Some(Change::Upgrade);
        let outcome = outcome(vec![Cell {
            trials,
            ..Cell::default()
        }]);
        let read: Outcome<Failovers> =
            serde_json::from_str(&serde_json::to_string(&outcome).expect("text")).expect("ours");
        assert_eq!(read, outcome);
        assert_eq!(
            outcome.failure().as_deref(),
            Some("1 lost or stale results; 1 trials without an acknowledged put in time")
        );
        let shown = outcome.report();
        let text = shown.to_text();
        // The trial that never recovered is the slowest of the two; with two, high percentiles are the maximum.
        let row = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .find(|line| line.starts_with("kill first put "));
        assert_eq!(
            row.as_deref(),
            Some("kill first put 2 1 1.50 ms 1.50 ms* never* never* never")
        );
        for expected in [
            "1.50 ms",
            "put 7 is <lost>",
            "!! 1 trials without an acknowledged put",
            "2 -> 3",
            "kill, upgrade",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
        assert!(shown.to_html().contains("put 7 is &lt;lost"));
        let table = outcome.found.csv();
        let columns: Vec<usize> = table.lines().map(|line| line.split(',').count()).collect();
        assert_eq!(columns, [20, 20, 20]);
    }

    /// Goal: a violation in the recorded history is a failure, and shown with its words beside what was checked.
    #[test]
    fn history_is_shown() {
        let of_follower = Trial {
            led: false,
            ..trial(2, Some(2_000_000))
        };
        let history = History {
            operations: 1_234_567,
            violations: 1,
            examples: vec!["Phantom: nobody wrote it".to_owned()],
            ..History::default()
        };
        let outcome = outcome(vec![Cell {
            trials: vec![trial(1, Some(1_000_000)), of_follower],
            history: Some(history),
            ..Cell::default()
        }]);
        assert_eq!(
            outcome.failure().as_deref(),
            Some("1 violations in the recorded history")
        );
        let text = outcome.report().to_text();
        for expected in [
            "kill: 1; kill, follower: 1",
            "kill, follower",
            "member 2, follower",
            "1,234,567",
            "!! Phantom: nobody wrote it",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
    }

    /// Goal: a history that says less than it should is a failure although nothing in it is wrong.
    #[test]
    fn history_with_gaps() {
        let history = History {
            gaps: vec!["the load ended by itself".to_owned()],
            ..History::default()
        };
        let outcome = outcome(vec![Cell {
            trials: vec![trial(1, Some(1_000_000))],
            history: Some(history),
            ..Cell::default()
        }]);
        let expected = "the recorded history is incomplete: the load ended by itself";
        assert_eq!(outcome.failure().as_deref(), Some(expected));
        assert!(outcome.report().to_text().contains(expected));
    }

    /// Goal: a trial in which one of the others never serves, or serves no more once the old leader is gone, is a failure
    /// although puts were acknowledged.
    #[test]
    fn half_a_recovery_is_none() {
        let half = Trial {
            all_endpoints_ns: None,
            ..trial(2, Some(2_000_000))
        };
        let outcome = outcome(vec![Cell {
            trials: vec![trial(1, Some(1_000_000)), half],
            ..Cell::default()
        }]);
        let expected = "1 trials in which not every other endpoint served in time";
        assert_eq!(outcome.failure().as_deref(), Some(expected));
        let text = outcome.report().to_text();
        assert!(text.contains(expected), "{text}");
    }

    /// Goal: percentiles by nearest rank: values that occurred, also of few trials; those that never came are above all.
    #[test]
    fn percentiles_of_few() {
        let check = |values: &[Option<u64>], quantile, expected: &str| {
            let times = Times::new(values.iter().copied());
            assert_eq!(times.at(quantile), expected, "{values:?} at {quantile}");
        };
        check(&[], 0.5, "-");
        check(&[Some(7)], 0.0, "7 ns");
        check(&[Some(7)], 0.99, "7 ns");
        check(&[Some(3), Some(1), Some(2)], 0.5, "2 ns");
        check(&[Some(4), Some(3), Some(1), Some(2)], 0.5, "2 ns");
        check(&[None, Some(1), Some(2)], 0.5, "2 ns");
        check(&[None, Some(1), Some(2)], 0.9, "never");
        check(&[None, Some(1), None], 0.5, "never");
        let hundred: Vec<Option<u64>> = (1..=100).map(Some).collect();
        check(&hundred, 0.99, "99 ns");
        check(&hundred[..99], 0.99, "99 ns");
        check(&hundred, 1.0, "100 ns");
    }

    /// Goal: a sweep is a grid with a hole where servers refuse the settings.
    #[test]
    fn grid_with_a_hole() {
        let cell = |heartbeat_ms, election_ms, first_put_ns: Option<u64>| Cell {
            settings: Some(Settings {
                heartbeat_ms,
                election_ms,
            }),
            trials: first_put_ns
                .map(|ns| trial(1, Some(ns)))
                .into_iter()
                .collect(),
            elections_quiet: first_put_ns.map(|_| 0),
            elections_loaded: first_put_ns.map(|_| 2),
            history: None,
            present_source: None,
            refused: first_put_ns.is_none().then(|| "refused".to_owned()),
            failed: None,
        };
        let cells = vec![
            cell(10, 100, Some(1)),
            cell(100, 100, None),
            cell(10, 500, Some(2)),
            cell(100, 500, Some(3)),
        ];
        let chart = |cells: &[Cell], from_end: usize| {
            let blocks = grid(&Failovers {
                advice_ms: None,
                conclusion: None,
                recovery_max_ns: 9,
                cells: cells.to_vec(),
            });
            match &blocks[blocks.len() - from_end] {
                Block::Chart(Chart::Heat(map)) => map.clone(),
                other => panic!("{other:?}"),
            }
        };
        let map = chart(&cells, 2);
        let values: Vec<Vec<Option<u64>>> = map
            .cells
            .iter()
            .map(|row| {
                row.iter()
                    .map(|cell| cell.as_ref().map(|cell| cell.value as u64))
                    .collect()
            })
            .collect();
        assert_eq!(values, [[Some(1), None], [Some(2), Some(3)]]);
        let mut stuck = cells.clone();
        stuck[0].trials.push(trial(2, None));
        let cell = chart(&stuck, 1).cells[0][0].clone();
        let cell = cell.expect("measured");
        assert_eq!(
            (cell.value as u64, cell.note.as_str()),
            (9, "never, 0 + 2 spurious")
        );
        let text = outcome(cells).report().to_text();
        assert!(
            text.contains("heartbeat 100 ms, election timeout 100 ms: refused"),
            "{text}"
        );
    }
}
