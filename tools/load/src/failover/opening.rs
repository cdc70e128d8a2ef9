//! Opening of the report about failovers: the result in one sentence, and the figures behind it.

use std::collections::BTreeSet;

use super::report::{Times, by_fault, first_put_ns, quantiles, sweep_rows};
use super::{Cell, Failovers, Fault, Trial};
use crate::cluster::Settings;
use crate::report::chart::{Axis, Line, LineChart, Scale, samples_note};
use crate::report::number::{counted, listed, whole};
use crate::report::pairs::distinct;
use crate::report::{Block, Chart, Table, Unit};
use crate::result::sum;

const FAILOVER: &str = "Failover is the time to the first acknowledged put; after terminate, the longest gap between puts.";

const FAILOVER_BY_COMMAND: &str =
    "Failover is the longest gap between acknowledged puts, over all members.";

type SweepRow<'a> = ((Settings, &'a Cell), Times);

/// Returns the cell of a run that is no sweep. A sweep may have a single cell too, but it counts elections.
pub(super) fn only_cell(found: &Failovers) -> Option<&Cell> {
    match &found.cells[..] {
        [cell] if cell.elections_quiet.is_none() && cell.refused.is_none() => Some(cell),
        _ => None,
    }
}

pub(super) fn sentence(found: &Failovers) -> String {
    if let Some(conclusion) = &found.conclusion {
        return conclusion.trim_end_matches('.').to_owned();
    }
    match only_cell(found) {
        Some(cell) => of_trials(cell),
        None => of_sweep(&sweep_rows(found, failover_ns)),
    }
}

pub(super) fn blocks(found: &Failovers) -> Vec<Block> {
    let mut blocks = match only_cell(found) {
        Some(cell) => vec![faults(cell)],
        None => [Vec::from_iter(advice(found)), sweep(found)].concat(),
    };
    if let count @ 1.. = found
        .trials()
        .filter(|trial| trial.lacks_election())
        .count()
    {
        blocks.push(Block::Warning(format!(
            "The times leave out {} in which the leader outlasted its fault without an election.",
            counted(count as u64, "trial")
        )));
    }
    let total = |of: fn(&Trial) -> u64| whole(sum(found.trials().map(of)));
    let histories = found.cells.iter().filter_map(|cell| cell.history.as_ref());
    let histories = histories.map(|history| {
        let violations = sum([history.violations, history.wrong_answers].into_iter());
        format!(
            " The history of {} has {}.",
            counted(history.operations, "operation"),
            counted(violations, "violation")
        )
    });
    let by_command = found.trials().any(|trial| trial.command_ns.is_some());
    let meaning = if by_command {
        FAILOVER_BY_COMMAND
    } else {
        FAILOVER
    };
    blocks.push(Block::Text(format!(
        "{meaning} Acknowledged puts: {}; lost: {}; stale results: {}.{}",
        total(|trial| trial.acknowledged),
        total(|trial| trial.lost),
        total(|trial| trial.stale),
        histories.collect::<String>()
    )));
    blocks
}

/// Returns the time for which a fault stopped the writes. A terminated member may serve for a while before it does.
pub(super) fn failover_ns(trial: &Trial) -> Option<u64> {
    match (trial.fault, trial.command_ns) {
        (Fault::Terminate, None) => trial.longest_gap_ns,
        _ => first_put_ns(trial),
    }
}

fn times(trials: &[&Trial]) -> Times {
    Times::new(trials.iter().copied().map(failover_ns))
}

fn of_trials(cell: &Cell) -> String {
    let led = cell.timed().any(|trial| trial.led);
    let trials = cell.timed().filter(|trial| trial.led == led);
    let count = trials.clone().count() as u64;
    if count == 0 {
        return "No trial was completed".to_owned();
    }
    let median = |(_, trials): (_, Vec<&Trial>)| {
        format!(
            "{} after {}",
            times(&trials).at(0.5),
            trials[0].fault.name()
        )
    };
    let medians: Vec<String> = by_fault(trials).map(median).collect();
    let role = if led { "the leader" } else { "a follower" };
    let median = if medians.len() as u64 == count {
        ""
    } else {
        "median "
    };
    format!(
        "In {} of {role}, the {median}failover was {}",
        counted(count, "fault"),
        listed(&medians)
    )
}

fn faults(cell: &Cell) -> Block {
    let rows = by_fault(cell.timed()).map(|(name, trials)| (name, times(&trials)));
    let rows: Vec<_> = rows.collect();
    let table = Table::of(&rows)
        .name("fault", |(name, _)| name.as_str())
        .count("trials", |(_, times)| times.count());
    quantiles(table).block()
}

/// Returns the spurious elections of a cell; `None` if none were counted.
pub(super) fn spurious(cell: &Cell) -> Option<u64> {
    let phases = [cell.elections_quiet, cell.elections_loaded];
    phases.into_iter().flatten().reduce(u64::saturating_add)
}

/// Names the shortest timeout from which on no heartbeat interval had a spurious election, and its failover time.
fn of_sweep(rows: &[SweepRow<'_>]) -> String {
    let measured = rows.iter().filter(|(_, times)| times.count() > 0);
    let timeouts: BTreeSet<u64> = measured.map(|((both, _), _)| both.election_ms).collect();
    let Some(&longest) = timeouts.last() else {
        return "No trial was completed".to_owned();
    };
    let cells = || rows.iter().map(|(row, _)| row);
    let at = |ms: u64| {
        let here = cells().filter(move |(both, _)| both.election_ms == ms);
        Times::new(here.flat_map(|(_, cell)| cell.timed()).map(failover_ns))
    };
    let trials = cells().flat_map(|(_, cell)| cell.timed());
    let faults = distinct(trials.map(|trial| trial.fault.name())).join(" or ");
    let failover = format!("the median failover after {faults} was");
    let count = sum(cells().filter_map(|(_, cell)| spurious(cell)));
    let elections = counted(count, "spurious election");
    let unstable = cells().filter(|(_, cell)| spurious(cell) > Some(0));
    let unstable = unstable.map(|(both, _)| both.election_ms).max();
    let Some(&stable) = timeouts.iter().find(|ms| Some(**ms) > unstable) else {
        return format!(
            "The sweep had {elections}, even at the longest timeout; {failover} {} at {longest} ms",
            at(longest).at(0.5)
        );
    };
    let seen = match count {
        0 => format!("No spurious election was seen, down to a timeout of {stable} ms"),
        _ => format!("The sweep had {elections}, all at timeouts below {stable} ms"),
    };
    let (short, long) = (at(stable), at(longest));
    let noise = match short.differs_from(&long) {
        true => "",
        false => " (a difference within the noise)",
    };
    let against = match stable == longest {
        true => String::new(),
        false => format!(", and {} at {longest} ms{noise}", long.at(0.5)),
    };
    format!(
        "{seen}; {failover} {} at {stable} ms{against}",
        short.at(0.5)
    )
}

/// Says how the advised timeout did; `None` without an advice.
fn advice(found: &Failovers) -> Option<Block> {
    let ms = found.advice_ms?;
    let cells = found
        .cells
        .iter()
        .filter(|cell| cell.present_source.is_none())
        .filter(|cell| cell.settings.is_some_and(|both| both.election_ms == ms));
    let times = Times::new(cells.clone().flat_map(Cell::timed).map(failover_ns));
    let elections = sum(cells.filter_map(spurious));
    let text = format!(
        "At the advised timeout of {ms} ms, the median failover was {}, with {}.",
        times.at(0.5),
        counted(elections, "spurious election")
    );
    Some(match (times.count(), elections) {
        (0, _) => Block::Warning(format!("The advised timeout of {ms} ms was not measured.")),
        (_, 0) => Block::Text(text),
        _ => Block::Warning(text),
    })
}

/// Returns the charts over the election timeout, and their table. Settings that servers refuse are left out.
fn sweep(found: &Failovers) -> Vec<Block> {
    let mut rows = sweep_rows(found, failover_ns);
    rows.retain(|((_, cell), _)| cell.refused.is_none());
    rows.sort_by_key(|((both, _), _)| (both.election_ms, both.heartbeat_ms));
    // A failover that never ended is drawn at the limit of its trial. A gap would make the settings look good.
    let median = |(_, times): &SweepRow<'_>| {
        let ns = times.quantile(0.5)?;
        Some(ns.unwrap_or(found.recovery_max_ns))
    };
    let failover = Axis::new("median failover", Unit::Nanoseconds, Scale::Linear);
    let elections = Axis::new("spurious elections", Unit::Count, Scale::Linear);
    let table = Table::of(&rows)
        .number("timeout", |((both, cell), _)| {
            let mark = if cell.present_source.is_some() {
                "present: "
            } else if found.advice_ms == Some(both.election_ms) {
                "advice: "
            } else {
                ""
            };
            format!("{mark}{} ms", both.election_ms)
        })
        .number("heartbeat", |((both, _), _)| {
            format!("{} ms", both.heartbeat_ms)
        })
        .number("failover p50", |(_, times)| times.percentile(0.5))
        .number("max", |(_, times)| times.at(1.0))
        .count("trials", |(_, times)| times.count())
        .count("spurious, idle", |((_, cell), _)| cell.elections_quiet)
        .count("under load", |((_, cell), _)| cell.elections_loaded);
    let failover = LineChart {
        note: samples_note(50.0, rows.iter().map(|(_, times)| times.count())),
        ..over_timeout(&rows, found.advice_ms, "Failover time", failover, median)
    };
    let elections = over_timeout(
        &rows,
        found.advice_ms,
        "Spurious elections",
        elections,
        |((_, cell), _)| spurious(cell),
    );
    vec![
        Block::Chart(Chart::Line(failover)),
        Block::Chart(Chart::Line(elections)),
        table.block(),
    ]
}

/// Draws one line for each heartbeat interval, and a separate point for the present setting.
fn over_timeout(
    rows: &[SweepRow<'_>],
    advice_ms: Option<u64>,
    what: &str,
    y: Axis,
    of: impl Fn(&SweepRow<'_>) -> Option<u64>,
) -> LineChart {
    let line_of =
        |((both, cell), _): &SweepRow<'_>| (cell.present_source.is_some(), both.heartbeat_ms);
    let groups: BTreeSet<_> = rows.iter().map(line_of).collect();
    let point = |row: &SweepRow<'_>| {
        let value = of(row).map_or(f64::NAN, |value| value as f64);
        (row.0.0.election_ms as f64 * 1e6, value)
    };
    let line = |(colour, group)| {
        let alike = rows.iter().filter(|row| line_of(row) == group);
        let name = match group {
            (true, _) => "present setting".to_owned(),
            (false, ms) => format!("heartbeat {ms} ms"),
        };
        Line::solid(name, colour, alike.map(point).collect())
    };
    let mut lines = Vec::from_iter(groups.into_iter().enumerate().map(line));
    let top = rows.iter().filter_map(&of).fold(1, u64::max) as f64;
    lines.extend(advice_ms.map(|ms| {
        Line::mark(
            format!("advice, {ms} ms"),
            [0.0, top].map(|y| (ms as f64 * 1e6, y)),
        )
    }));
    LineChart {
        note: None,
        title: format!("{what} over the election timeout"),
        x: Axis::new("election timeout", Unit::Nanoseconds, Scale::Linear),
        y,
        lines,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::report::tests::{outcome, trial};
    use super::*;

    pub(in crate::failover) fn cell(
        election_ms: u64,
        failovers_ms: &[u64],
        elections: u64,
    ) -> Cell {
        let trials = failovers_ms.iter().map(|ms| trial(1, Some(ms * 1_000_000)));
        Cell {
            settings: Some(Settings {
                heartbeat_ms: 10,
                election_ms,
            }),
            trials: trials.collect(),
            elections_quiet: Some(0),
            elections_loaded: Some(elections),
            ..Cell::default()
        }
    }

    fn check(cells: Vec<Cell>, expected: &str) {
        let opening = &outcome(cells).report().sections[0];
        assert_eq!(opening.blocks[0], Block::Headline(expected.to_owned()));
    }

    /// Goal: a timeout is named as stable only if no longer one had a spurious election, and noise is called noise.
    #[test]
    fn sentences_of_sweeps() {
        let at = |ms, elections| cell(ms, &[ms + 10, ms + 20, ms + 30], elections);
        check(
            vec![at(50, 0), at(100, 3), at(250, 0), at(500, 0)],
            "The sweep had 3 spurious elections, all at timeouts below 250 ms; the median failover after kill was 270 ms at \
             250 ms, and 520 ms at 500 ms.",
        );
        for cells in [vec![at(100, 0), at(500, 1)], vec![at(500, 1)]] {
            check(
                cells,
                "The sweep had 1 spurious election, even at the longest timeout; the median failover after kill was \
             520 ms at 500 ms.",
            );
        }
        check(
            vec![cell(100, &[9, 11, 14], 0), cell(500, &[10, 12, 13], 0)],
            "No spurious election was seen, down to a timeout of 100 ms; the median failover after kill was 11 ms at \
             100 ms, and 12 ms at 500 ms (a difference within the noise).",
        );
    }

    /// Goal: a planned stop counts by its longest gap, and a lost put is never hidden behind good times.
    #[test]
    fn sentences_of_trials() {
        let mut cell = cell(100, &[10, 1], 0);
        (cell.elections_quiet, cell.elections_loaded) = (None, None);
        cell.trials[1].fault = Fault::Terminate;
        cell.trials[1].longest_gap_ns = Some(30_000_000);
        let times = "In 2 faults of the leader, the failover was 10 ms after kill and 30 ms after terminate";
        check(vec![cell.clone()], &format!("{times}."));
        cell.trials[0].lost = 1;
        check(vec![cell], &format!("{times}, but the run failed."));
    }

    /// Goal: a sweep opens with both charts over the timeout, in whatever order the timeouts were given.
    #[test]
    fn charts_of_a_sweep() {
        let mut present = cell(250, &[300], 0);
        present.present_source = Some("adaptive".to_owned());
        let report = outcome(vec![present, cell(500, &[600], 0), cell(100, &[150], 4)]).report();
        let [
            _,
            Block::Chart(Chart::Line(times)),
            Block::Chart(Chart::Line(elections)),
            ..,
        ] = &report.sections[0].blocks[..]
        else {
            panic!("{report:?}");
        };
        assert_eq!(times.lines[0].points, [(100e6, 150e6), (500e6, 600e6)]);
        assert_eq!(times.lines[1].name, "present setting");
        assert_eq!(times.lines[1].points, [(250e6, 300e6)]);
        assert_eq!(elections.lines[0].points, [(100e6, 4.0), (500e6, 0.0)]);
    }

    /// Goal: a trial without an election is no failover, and a run of only such trials fails.
    #[test]
    fn trials_without_an_election() {
        let mut cell = cell(100, &[1, 120], 0);
        cell.trials[0].term_after = cell.trials[0].term_before;
        for elections in [Some(0), None] {
            cell.elections_quiet = elections;
            let text = outcome(vec![cell.clone()]).report().to_text();
            assert!(
                text.contains("was 120 ms") && text.contains("leave out 1 trial"),
                "{text}"
            );
        }
        cell.trials.pop();
        assert!(outcome(vec![cell]).failure().is_some());
    }

    /// Goal: tables, strips and heat maps mark exactly the percentiles with too few trials.
    #[test]
    fn percentiles_of_few_trials_are_marked() {
        let marks = |cell: &Cell| {
            let page = outcome(vec![cell.clone()]).report().to_html();
            assert_eq!(page.contains("ms*"), page.contains("* Too few samples"));
            let in_tables = page.matches("ms*</td>").count();
            let notes = page.matches("1 of 1 p50 values").count();
            [in_tables, page.matches("ms*").count() - in_tables, notes]
        };
        for count in [5, 6, 29, 30, 99, 100, 4_999, 5_000] {
            let [p50, p90, p99] = [6, 30, 5_000].map(|needed| usize::from(count < needed));
            let row = p50 + p90 + p99;
            let mut cell = cell(100, &vec![120; count], 0);
            // Below 100 trials, the second heat map shows the maximum.
            let maps = p50 + usize::from((100..5_000).contains(&count));
            assert_eq!(marks(&cell), [p50 + row, maps, p50], "{count}");
            // Without a sweep, the page has five rows in milliseconds, and two strips.
            cell.elections_quiet = None;
            assert_eq!(marks(&cell), [5 * row, 2 * (p50 + p99), 0], "{count}");
        }
    }
}
