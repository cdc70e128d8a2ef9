//! Comparison, failover and sweep on a real etcd, small: that they measure what they say, and clean up.
//!
//! The binary is that of `ETCD_BIN`, or what `tools/fetch-etcd` has fetched. The data is below the build directory,
//! on a disk. One test at a time: what they measure is no place for the load of the others.

#![allow(
    clippy::disallowed_methods,
    reason = "a test of real processes reads real clocks"
)]

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kontiki_harness::server::etcd_program;
use kontiki_load::cluster::{AGREE_TIME_MAX, Cluster};
use kontiki_load::compare;
use kontiki_load::elections;
use kontiki_load::experiment::{Experiment, Outcome};
use kontiki_load::failover::{self, Cell, Fault, MOMENTS_MS};
use kontiki_load::flags::Failure;
use kontiki_load::report::pairs;
use kontiki_load::result::RunResult;
use kontiki_load::slow;

/// Flags of short trials.
const TRIALS: &str = "--interval 10ms --value-size 64 --before 300ms --after 200ms";
const TIMING: &str = "--heartbeat 50ms --election 500ms";

static TURN: Mutex<()> = Mutex::new(());

/// Lets the tests run one after the other.
fn turn() -> MutexGuard<'static, ()> {
    // A failed test has ended its servers too.
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn data_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the disk of the build")
}

fn assert_empty(directory: &Path) {
    let left: Vec<PathBuf> = std::fs::read_dir(directory)
        .expect("it is there")
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect();
    assert!(left.is_empty(), "left behind: {left:?}");
}

/// Parses the flags of a subcommand on three members of etcd.
fn parsed<T: clap::Args>(data_dir: &Path, line: &str) -> T {
    let command = T::augment_args(clap::Command::new("test").no_binary_name(true));
    let words = line.split_whitespace().chain(["--quiet", "--members=3"]);
    let paths = [
        "--etcd".into(),
        etcd_program(),
        "--data-dir".into(),
        data_dir.to_owned(),
    ];
    let matches = command.try_get_matches_from(words.map(PathBuf::from).chain(paths));
    T::from_arg_matches(&matches.expect("valid flags")).expect("valid flags")
}

/// Runs an experiment to its end.
fn experiment<E: Experiment + clap::Args>(
    data_dir: &Path,
    line: &str,
) -> Result<E::Found, Failure> {
    let spec: E = parsed(data_dir, &format!("--program etcd {line}"));
    let outcome = Outcome::measure(&spec, &spec.cluster()?, None, &Arc::default())?;
    assert_eq!(outcome.partial, None);
    Ok(outcome.found)
}

fn failover(data_dir: &Path, line: &str) -> Result<Cell, Failure> {
    let found = experiment::<failover::Spec>(data_dir, &format!("{TRIALS} {TIMING} {line}"));
    Ok(found?.cells.remove(0))
}

/// Compares three members of etcd with themselves, in one short pair.
fn null_comparison(data_dir: &Path, line: &str) -> compare::Outcome {
    let short = "--null etcd --pairs 1 --keys 1000 --connections 4 --duration 1s --warm-up 300ms --idle-duration 2s";
    let spec: compare::Spec = parsed(data_dir, &format!("{short} {line}"));
    compare::compare(&spec, &spec.sides().expect("an etcd"), &Arc::default())
}

/// Goal: in a null test of three members, both sides get the same measurement, over all three servers.
#[test]
fn null_comparison_of_three_members() {
    let _turn = turn();
    let data = data_dir();
    let outcome = null_comparison(data.path(), "--operations put,get --in-flight 16");
    assert!(outcome.error.is_none(), "{:?}", outcome.error);
    assert!(outcome.failed.is_empty(), "{:?}", outcome.failed);
    assert_eq!(outcome.runs.len(), 4);
    for run in &outcome.runs {
        assert!(run.target.details["leader"].starts_with("member "));
        assert_eq!((run.servers.len(), run.target.members), (3, 3));
        assert!(
            run.servers.iter().all(|server| server.rss_bytes > 0),
            "{:?}",
            run.servers
        );
    }
    let comparisons = pairs::compare(&outcome.runs);
    assert_eq!(comparisons.len(), 2);
    for comparison in comparisons {
        assert_eq!(
            (comparison.ours.as_str(), comparison.theirs.as_str()),
            ("etcd", "etcd again")
        );
        let (cost, ..) = &comparison.rows[0];
        assert_eq!(cost.name, "server CPU per operation");
        // The bounds are wide for a busy machine, but a missing server would exceed them.
        assert!((0.4..2.5).contains(&cost.value), "{comparison:?}");
    }
    assert_empty(data.path());
}

/// Goal: idle members have a CPU time, with and without connected clients, and no operations.
#[test]
fn idle_members() {
    let _turn = turn();
    let data = data_dir();
    let outcome = null_comparison(
        data.path(),
        "--measures-only --measures idle --idle-clients 5",
    );
    assert!(outcome.error.is_none(), "{:?}", outcome.error);
    assert!(outcome.failed.is_empty(), "{:?}", outcome.failed);
    assert_eq!(outcome.runs.len(), 4);
    for run in &outcome.runs {
        let share = run.idle_cpu_share().expect("nothing was asked");
        assert!(share > 0.0 && share < 3.0, "{share}");
        assert!(run.duration >= Duration::from_secs(2), "{:?}", run.duration);
    }
    let comparisons = pairs::compare(&outcome.runs);
    let names = comparisons
        .iter()
        .map(|comparison| &comparison.rows[0].0.name);
    assert!(
        names.eq(["server CPU while idle, of one CPU"; 2]),
        "{comparisons:?}"
    );
    assert_empty(data.path());
}

/// Goal: open loops run at rates found just before: both sides of a pair at one rate, or each at half of its own.
#[test]
fn open_loops_at_found_rates() {
    let _turn = turn();
    let data = data_dir();
    let outcome = null_comparison(
        data.path(),
        "--measures-only --measures highest-rate,half-rate",
    );
    assert!(outcome.error.is_none(), "{:?}", outcome.error);
    // etcd may refuse some operations at its highest rate, or let them time out, and on a slow machine also below it.
    let overloaded = |why: &compare::CompareError| why.to_string().contains(" operations failed");
    assert!(
        outcome.failed.iter().all(overloaded),
        "{:?}",
        outcome.failed
    );
    let [ours, theirs, half, other_half] = &outcome.runs[..] else {
        panic!("one pair at each point: {:?}", outcome.runs.len());
    };
    let detail = |run: &RunResult, name: &str| {
        let value = run.target.details.get(name).expect("said beside the run");
        value.parse::<f64>().expect("a number")
    };
    let rate = |run| detail(run, "rate of the open loop, /s");
    let highest = |run| detail(run, "highest rate found by a closed loop, /s");
    assert!(rate(ours) > 100.0 && rate(ours) == rate(theirs));
    assert_eq!(rate(ours), highest(theirs));
    assert!(
        outcome.runs.iter().all(|run| run.partial.is_none()),
        "ended early"
    );
    assert!([ours, theirs].iter().all(|run| run.count() > 0));
    for run in [half, other_half] {
        assert!((rate(run) - highest(run) / 2.0).abs() <= 1.0);
        // The rate must be the planned one.
        let done = run.rate_per_second();
        assert!(done > 0.0 && done / rate(run) < 1.2, "{done}");
    }
    assert_empty(data.path());
}

/// Goal: the puts of one client go to the leader, and disk and network are measured too.
#[test]
fn one_client_beside_the_optimum() {
    let _turn = turn();
    let data = data_dir();
    let outcome = null_comparison(data.path(), "--measures-only --measures one-client");
    assert!(outcome.error.is_none(), "{:?}", outcome.error);
    assert!(outcome.failed.is_empty(), "{:?}", outcome.failed);
    assert_eq!(outcome.runs.len(), 2);
    for run in &outcome.runs {
        assert_eq!(run.workload.parameters["load goes to"], "the leader");
        let optimum = run.optimum.as_ref().expect("measured beside");
        let share = run.share_of_optimum().expect("puts were answered");
        assert!(optimum.sync.summary().count > 10, "{optimum:?}");
        // No upper bound, because other processes may use the disk only during its own measurement.
        assert!(share > 0.0 && share.is_finite(), "{share}: {optimum:?}");
    }
    assert_empty(data.path());
}

/// Goal: after every kind of fault another member leads, nothing is lost or stale, and the cluster recovers.
#[test]
fn every_fault_once() {
    let _turn = turn();
    let data = data_dir();
    let line = "--fault kill,stop,isolate,terminate --trials 4 --in-flight 4 --follower-puts";
    let cell = failover(data.path(), line).expect("all trials");
    assert_eq!(cell.trials.len(), 4);
    for trial in &cell.trials {
        // Only after a kill, each follower gets one put at each moment.
        let puts = match trial.fault {
            Fault::Kill => 2 * MOMENTS_MS.len(),
            _ => 0,
        };
        assert_eq!(trial.follower_puts.len(), puts, "{trial:?}");
        let served = trial.clients.iter().filter(|view| view.acknowledged > 0);
        assert_eq!(served.count(), 3, "{trial:?}");
        assert_eq!((trial.lost, trial.stale), (0, 0), "{trial:?}");
        assert!(trial.term_after > trial.term_before, "{trial:?}");
        assert!(trial.acknowledged > 20 && trial.reads > 20, "{trial:?}");
        let first_ms = trial.first_put_ns.expect("a put is acknowledged") / 1_000_000;
        if matches!(trial.fault, Fault::Stop | Fault::Isolate) {
            // No member can know before an election timeout, less a heartbeat, has passed.
            assert!(first_ms >= 400, "{trial:?}");
        }
    }
    assert_empty(data.path());
}

/// Goal: after any fault of any member, the history of all clients is linearizable, and the records contain every
/// write.
#[test]
fn history_over_faults() {
    let _turn = turn();
    let data = data_dir();
    let history = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let faults = "--fault kill,stop,isolate,terminate --victim any --trials 4";
    let line = format!(
        "{faults} --history-keys 100 --history {}",
        history.path().display()
    );
    let cell = failover(data.path(), &line).expect("all trials");
    assert_eq!((cell.trials.len(), cell.violations()), (4, 0), "{cell:?}");
    let puts: u64 = cell.trials.iter().map(|trial| trial.acknowledged).sum();
    let found = cell.history.expect("it was asked for");
    assert!(found.writes > puts + 100, "{found:?}");
    assert!(
        found.operations > found.writes + found.unanswered + 100,
        "{found:?}"
    );
    assert_empty(data.path());
}

/// Goal: an isolated leader receives nothing from the other members. Its term stays the same while they begin the next
/// one.
#[test]
fn isolation_has_two_sides() {
    let _turn = turn();
    let data = data_dir();
    let spec: failover::Spec = parsed(
        data.path(),
        &format!("--program etcd --fault isolate {TIMING}"),
    );
    let mut cluster = Cluster::start(&spec.cluster().expect("an etcd")).expect("a cluster");
    let before = cluster.wait_agreed().expect("a leader");
    let leader = before.leader().expect("they agree");
    cluster.isolate(leader).expect("it runs");
    let started = Instant::now();
    while cluster.status().term() == before.term() {
        assert!(started.elapsed() < AGREE_TIME_MAX, "nobody else leads");
    }
    // Twenty heartbeats of the new leader.
    let elected = Instant::now();
    while elected.elapsed() < Duration::from_secs(1) {
        let status = cluster.status();
        let isolated = status.0[leader].as_ref().expect("clients reach it");
        assert_eq!(isolated.term, before.term(), "{status:?}");
    }
    cluster.heal(leader).expect("it runs");
    let after = cluster.wait_agreed().expect("whole again");
    assert!(after.term() > before.term(), "{after:?}");
}

/// Goal: a follower with a slow network, with slow syncs if this machine can provide them, and a stopped one are
/// compared with healthy members, and catch up afterwards.
#[test]
fn follower_that_is_slow() {
    let _turn = turn();
    let data = data_dir();
    // At a fixed rate, one pause of the machine would delay most puts. Here it delays only those in flight.
    let line = "--rounds 1 --duration 2s --warm-up 300ms --in-flight 8 --value-size 64";
    let measured = experiment::<slow::Spec>(data.path(), line).expect("all phases");
    // The default of --network-delay and of --sync-time.
    let delay = Duration::from_millis(100);
    assert_eq!(measured.samples.len() + measured.left_out.len(), 4);
    for sample in &measured.samples {
        assert!(sample.puts > 100 && sample.rss_max > 0, "{sample:?}");
        // No put waits for the slow follower, because the other members are a majority.
        let p50 = Duration::from_nanos(sample.p50_ns);
        assert!(p50 < delay, "{sample:?}");
    }
    if let Some(took) = measured.sync_time {
        assert!(took >= delay / 2, "{took:?}");
    }
    assert_empty(data.path());
}

/// Goal: a count of elections has puts, status requests, stress and the memory of each member.
#[test]
fn elections_under_stress() {
    let _turn = turn();
    let data = data_dir();
    let line = "--duration 2s --in-flight 16 --keys 100 --stress 1";
    let seen = experiment::<elections::Spec>(data.path(), line)
        .expect("a whole run")
        .seen;
    assert!(
        seen.puts.acknowledged > 0 && seen.count.looks > 1,
        "{seen:?}"
    );
    assert!(seen.stress_cpu_ns > 0, "{seen:?}");
    assert_eq!((seen.rss.len(), seen.slow_syncs.len()), (3, 3));
    assert_empty(data.path());
}

/// Goal: a sweep reports refused settings, and measures the others.
#[test]
fn sweep_of_two_cells() {
    let _turn = turn();
    let data = data_dir();
    let sweep = "--sweep --heartbeats 50ms,200ms --elections 500ms --quiet-phase 500ms --loaded-phase 500ms";
    let line = format!("{TRIALS} --trials 1 --in-flight 4 {sweep}");
    let cells = experiment::<failover::Spec>(data.path(), &line)
        .expect("both cells")
        .cells;
    let [measured, refused] = &cells[..] else {
        panic!("two cells: {cells:?}");
    };
    assert_eq!(measured.failed, None);
    assert_eq!(measured.trials.len(), 1);
    assert!(measured.elections_quiet.is_some() && measured.elections_loaded.is_some());
    assert!(
        refused
            .refused
            .as_ref()
            .is_some_and(|why| why.contains("5 heartbeats")),
        "{refused:?}"
    );
    assert_empty(data.path());
}

/// Goal: a cluster with wrong flags fails with the cause.
#[test]
fn wrong_flags_are_told() {
    let _turn = turn();
    let data = data_dir();
    let said = failover(data.path(), "--flags --no-such-flag")
        .expect_err("refused")
        .to_string();
    assert!(
        said.contains("does not start as one of 3 members"),
        "{said}"
    );
    assert_empty(data.path());
}
