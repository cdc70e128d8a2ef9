//! Record of all operations during the trials, and its check at the end.
//!
//! A mixed load (puts, reads, ranges, swaps, deletions of few keys) runs beside the trials, from before the first fault
//! until after the last recovery, and records every operation. The operations of the trials, and the final reads, go into a
//! second record with the same clock. Together they contain every write of the store, so the checker can find every
//! violation. Must never leave out a write that was sent. The load runs on a thread of its own.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check::examples;
use super::trial::Trials;
use super::{Cell, Spec};
use crate::cluster::{Cluster, system};
use crate::flags::Failure;
use crate::history::{Checker, Close, Entry, Outcome, RecordReader, Report, Request};
use crate::output::note;
use crate::run::{Background, RecordSpec, RunSpec, WRONG_ANSWER, whole_ns};
use crate::shape::Shape;
use crate::workload::{KeySpec, Kind, PrefixLoad, ValueSpec};

/// Prefix of the load's keys.
const LOAD_PREFIX: &str = "kontiki-load/history/";
/// Record of the load.
const LOAD_FILE: &str = "load.record";
/// Record of the trials.
const TRIALS_FILE: &str = "trials.record";
/// Weights of the operations.
const MIX: [(Kind, f64); 5] = [
    (Kind::Put, 30.0),
    (Kind::Get, 30.0),
    (Kind::Txn, 20.0),
    (Kind::Delete, 15.0),
    (Kind::Range, 5.0),
];
/// Keys of one range.
const RANGE_KEYS: u64 = 20;
/// Connections to each member.
const CONNECTIONS_PER_MEMBER: usize = 2;
/// Longest run. The load ends with the trials.
const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Time limit to reach the members before the load begins.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Time for a successful write between the last recovery and the end of the load.
const LAST_WRITE_TIME: Duration = Duration::from_secs(1);
/// Number of acknowledged writes for each judgement or revision that may stay open.
const LEFT_OPEN_IN_WRITES: u64 = 100;
/// Number of judgements and revisions that may always stay open, because each failed leader leaves some.
const LEFT_OPEN_ALWAYS: u64 = 100;

/// Result of the check of the records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// Number of recorded operations.
    pub operations: u64,
    pub writes: u64,
    /// Writes without a response.
    pub unanswered: u64,
    /// Writes without a response that certainly took effect.
    pub settled: u64,
    /// Revisions that one of several unanswered writes has made, without evidence which one.
    pub unsettled_revisions: u64,
    /// Judgements that were impossible because of these.
    pub unjudged: u64,
    /// Violations of linearizability, with lost acknowledged writes.
    pub violations: u64,
    /// Wrong responses, as found by the load itself.
    pub wrong_answers: u64,
    /// First violations, in words.
    pub examples: Vec<String>,
    /// Reasons why the check covers less than it should.
    #[serde(default)]
    pub gaps: Vec<String>,
}

/// Runs all trials beside a recorded load, and checks the records, even after an error. After a failure the members'
/// logs are kept beside the records.
pub(super) fn run_recorded(
    mut trials: Trials<'_>,
    directory: &Path,
    cell: &mut Cell,
) -> Result<(), Failure> {
    std::fs::create_dir_all(directory).map_err(system(directory.display()))?;
    Cluster::remove_logs(directory)?;
    let ended = record_and_judge(&mut trials, directory, cell);
    if ended.is_err() || cell.violations() > 0 || cell.gaps().next().is_some() {
        let copied = trials.cluster.local()?.copy_logs(directory);
        // The first error is the most important one.
        return ended.and(copied);
    }
    ended
}

fn record_and_judge(
    trials: &mut Trials<'_>,
    directory: &Path,
    cell: &mut Cell,
) -> Result<(), Failure> {
    let (spec, clock) = (trials.spec, trials.clock);
    let record = |name: &str| RecordSpec {
        path: directory.join(name),
        exclusive: true,
        clock,
    };
    let writer = record(TRIALS_FILE).create()?;
    trials.record = Some(writer.recorder());
    let stop = Arc::new(AtomicBool::new(false));
    let load = Background::start(
        run_spec(spec, trials.cluster.local()?, record(LOAD_FILE)),
        &stop,
    )?;
    let mut tried = trials.run(&mut cell.trials);
    let healed_ns = tried.is_ok().then_some(trials.healed_ns);
    if let Some(healed_ns) = healed_ns {
        // Wait until every operation from before the last recovery has ended, and a later one may have succeeded.
        let until_ns = healed_ns + whole_ns(spec.timeout + LAST_WRITE_TIME);
        std::thread::sleep(Duration::from_nanos(
            until_ns.saturating_sub(clock.now_ns()),
        ));
    }
    // The load sets this flag itself after it has lost the servers.
    let ended_early = load.is_finished() | stop.swap(true, Ordering::Relaxed);
    let result = load.join()?;
    if trials.overflowed {
        // The record lacks puts of the last trial, whose revisions would have no writer.
        return tried;
    }
    for member in trials.members.clone() {
        // Read the final state through every member.
        tried = tried.and_then(|()| trials.read_back(&[member], LOAD_PREFIX).map(drop));
    }
    if !spec.setup.quiet {
        note(format_args!(
            "checking the history in {}",
            directory.display()
        ));
    }
    trials.record = None;
    writer.finish()?;
    let early = ended_early.then(|| result.partial.as_deref().unwrap_or("no reason is known"));
    let judged = judge(directory, healed_ns, early).map(|history| {
        cell.history.insert(history).wrong_answers = result.errors_of(WRONG_ANSWER);
    });
    // The first error is the cause of the others.
    tried.and(judged)
}

/// Checks both records. The load must have written after `healed_ns`. `early` is the reason of its early end.
fn judge(
    directory: &Path,
    healed_ns: Option<u64>,
    early: Option<&str>,
) -> Result<History, Failure> {
    let mut checker = Checker::new();
    let mut add = |name| {
        let path = directory.join(name);
        read(&path, &mut checker).map_err(|error| format!("{}: {error}", path.display()))
    };
    let last_put_ns = add(LOAD_FILE)?;
    add(TRIALS_FILE)?;
    let report = checker.check()?;
    let gaps = [
        early.map(|why| format!("the load ended early: {why}")),
        (last_put_ns < healed_ns)
            .then(|| "the load wrote nothing after the last recovery".to_owned()),
        left_open(&report),
    ];
    Ok(History {
        operations: report.operations,
        writes: report.writes,
        unanswered: report.unknown_writes,
        settled: report.unknown_settled,
        unsettled_revisions: report.revisions_unsettled,
        unjudged: report.unjudged,
        violations: report.violation_count,
        wrong_answers: 0,
        examples: examples(&report),
        gaps: gaps.into_iter().flatten().collect(),
    })
}

/// Returns a reason if unanswered writes leave too many judgements open.
fn left_open(report: &Report) -> Option<String> {
    let open = report.unjudged + report.revisions_unsettled;
    let open_max = LEFT_OPEN_ALWAYS.max(report.writes / LEFT_OPEN_IN_WRITES);
    (open > open_max).then(|| {
        let (unjudged, unsettled, writes) =
            (report.unjudged, report.revisions_unsettled, report.writes);
        format!(
            "{unjudged} judgements and {unsettled} revisions are left open, with {writes} acknowledged writes"
        )
    })
}

/// Adds a record to the checker, and returns the start of its last acknowledged put.
fn read(path: &Path, checker: &mut Checker) -> Result<Option<u64>, Failure> {
    let mut record = RecordReader::new(BufReader::new(File::open(path)?))?;
    let source = checker.source(&record.header());
    let mut last_put_ns = None;
    while let Some(entry) = record.read()? {
        if let Entry::Operation(operation) = &entry
            && let (Request::Put(_), Outcome::Ok { .. }) = (&operation.request, &operation.outcome)
        {
            last_put_ns = last_put_ns.max(Some(operation.invoked));
        }
        checker.add(source, entry);
    }
    match record.close() {
        Some(Close::Closed) => Ok(last_put_ns),
        // The checker would excuse the missing writes.
        Some(Close::Open) | None => Err("the record is incomplete".into()),
    }
}

fn run_spec(spec: &Spec, cluster: &Cluster, record: RecordSpec) -> RunSpec {
    let keys = KeySpec {
        size_bytes: 0,
        ..KeySpec::uniform(LOAD_PREFIX, spec.history_keys)
    };
    let values = ValueSpec::random(16, 64);
    let workload = PrefixLoad {
        range_keys: RANGE_KEYS,
        fill: true,
        ..PrefixLoad::new(MIX.to_vec(), keys, values, spec.setup.seed)
    };
    let in_flight = spec.history_in_flight.max(cluster.size());
    RunSpec {
        connections: in_flight.min(CONNECTIONS_PER_MEMBER * cluster.size()),
        duration: DURATION_MAX,
        timeout: spec.timeout,
        connect_timeout: CONNECT_TIME_MAX,
        // All members may be down at once. The load must still go on afterwards.
        patience: DURATION_MAX,
        record: Some(record),
        ..RunSpec::new(cluster.endpoints(), workload, Shape::Closed { in_flight })
    }
}

#[cfg(test)]
mod tests {
    use super::super::check::tests::{kv, page, put};
    use super::*;
    use crate::history::{Base, Kv, Operation};
    use crate::run::RecordClock;

    /// Writes the records of the load and of the trials. That of the load gets an end only if `finish` is set.
    fn records(load: &[Operation], trials: &[Operation], finish: bool) -> tempfile::TempDir {
        let home = tempfile::tempdir().expect("a directory");
        let clock = RecordClock::start();
        for (name, operations) in [(LOAD_FILE, load), (TRIALS_FILE, trials)] {
            let record = RecordSpec {
                path: home.path().join(name),
                exclusive: true,
                clock,
            };
            let writer = record.create().expect("a file");
            if name == LOAD_FILE {
                writer.recorder().entry(&Entry::Base(Base {
                    revision: 1,
                    kvs: Vec::new(),
                }));
            }
            for operation in operations {
                writer.recorder().operation(operation);
            }
            if finish || name == TRIALS_FILE {
                writer.finish().expect("written");
            }
        }
        home
    }

    /// Goal: both records are judged as a whole. A missing put, a put at another revision, an unknown writer and a read
    /// that goes back are violations. A put without a response may exist or not.
    #[test]
    fn puts_and_what_is_there() {
        let check = |puts: &[Operation], kvs: &[Kv], revision: i64, violated: bool| {
            let home = records(puts, &[page(revision, kvs)], true);
            let history = judge(home.path(), None, None).expect("valid records");
            assert_eq!(history.violations > 0, violated, "{history:?}");
            assert_eq!(history.violations == 0, history.examples.is_empty());
            history
        };
        let acknowledged = [put("a", (0, 1), Some(2)), put("b", (2, 3), Some(3))];
        let both = [kv("a", 2), kv("b", 3)];
        let history = check(&acknowledged, &both, 3, false);
        assert_eq!((history.operations, history.writes), (3, 2));
        check(&acknowledged, &both[1..], 3, true);
        check(&acknowledged, &[kv("a", 2), kv("b", 4)], 4, true);
        check(&acknowledged, &both[..1], 2, true);
        check(&acknowledged[..1], &both, 3, true);
        let unanswered = [put("a", (0, 1), Some(2)), put("b", (2, 3), None)];
        let history = check(&unanswered, &both, 3, false);
        assert_eq!((history.unanswered, history.settled), (1, 1));
        let history = check(&unanswered, &both[..1], 2, false);
        assert_eq!((history.unanswered, history.settled), (1, 0));
    }

    /// Goal: a load that ends early, and one without a write after the last recovery, are gaps in the history: the
    /// checker cannot judge unrecorded operations. Puts of the trials do not count.
    #[test]
    fn loads_that_end_early() {
        let load = [put("a", (5, 6), Some(2)), put("b", (20, 21), None)];
        let home = records(&load, &[put("c", (20, 21), Some(3))], true);
        let check = |healed_ns, early, expected: &[&str]| {
            let history = judge(home.path(), healed_ns, early).expect("valid records");
            assert_eq!(history.gaps, expected);
        };
        check(None, None, &[]);
        check(Some(5), None, &[]);
        check(
            Some(6),
            None,
            &["the load wrote nothing after the last recovery"],
        );
        check(
            None,
            Some("no server"),
            &["the load ended early: no server"],
        );
    }

    /// Goal: a record without its end is no whole history, whatever is found in it.
    #[test]
    fn open_records_are_refused() {
        let home = records(&[], &[], false);
        let refused = judge(home.path(), None, None).expect_err("it is open");
        assert!(
            refused
                .to_string()
                .ends_with("load.record: the record is incomplete"),
            "{refused}"
        );
    }

    /// Goal: few judgements may be left open, a share of all is a gap.
    #[test]
    fn little_is_left_open() {
        let check = |writes: u64, unjudged: u64, revisions_unsettled: u64, gap: bool| {
            let report = Report {
                writes,
                unjudged,
                revisions_unsettled,
                ..Report::default()
            };
            assert_eq!(left_open(&report).is_some(), gap, "{report:?}");
        };
        check(0, 50, 50, false);
        check(10, 60, 41, true);
        check(100_000, 600, 400, false);
        check(100_000, 601, 400, true);
    }
}
