//! Seeds that must pass, and the least that must happen in them.

use std::time::Duration;

use kontiki_sim::conditions::FaultKind;
use kontiki_sim::operator::runbooks::Runbook;
use kontiki_sim::report::{Report, Statistics};
use kontiki_sim::trace::Keep;
use kontiki_sim::{Options, run};

/// Seeds within which the counts of a test must be met.
const SEEDS_MAX: u64 = 60;

fn passes(report: &Report) {
    if let Some(violation) = &report.violation {
        panic!(
            "seed {}: {violation}\n{}",
            report.seed,
            report.trace.join("\n")
        );
    }
}

/// Runs one seed after the other, until enough has happened in them. Each must pass.
fn run_until<const N: usize>(
    options: impl Fn(u64) -> Options,
    counts_met: impl Fn(&Statistics) -> [bool; N],
) {
    let mut all = Statistics::default();
    for seed in 1..=SEEDS_MAX {
        let report = run(options(seed));
        passes(&report);
        all += &report.statistics;
        if counts_met(&all) == [true; N] {
            return;
        }
    }
    panic!("too little happens: {:?} of {all:?}", counts_met(&all));
}

/// Runs seeds with three minutes of faults until the counts are met, and checks that the clients were busy.
fn counted<const N: usize>(members: usize, counts_met: impl Fn(&Statistics) -> [bool; N]) {
    let options = |seed| Options {
        members,
        faults_for: Duration::from_mins(3),
        ..Options::of_seed(seed)
    };
    run_until(options, |all| {
        let seconds = all.simulated_nanos / 1_000_000_000;
        [
            counts_met(all) == [true; N],
            all.operations >= 20 * seconds,
            all.fault_count() >= seconds,
            all.done > all.operations / 2,
            all.compactions > 20,
            all.differences > seconds / 2,
            all.watch_events > 20 * seconds,
            all.watches_compacted > seconds / 60,
        ]
    });
}

/// Goal: a lone member keeps every promise on a bad disk, and the disk is bad.
#[test]
fn one_member() {
    counted(1, |all| {
        [
            all.crashes > 50 && all.leader_changes > 50,
            all.torn_tails > 0 && all.damage_found > 0,
            all.last_commits_spoiled > 3,
            all.lost_logs > 0 && all.unreadable > 3,
            all.checkpoints > 10 && all.bad_checkpoints > 0,
            all.grown > 2 && all.shrunk > 2,
        ]
    });
}

/// Goal: three members keep every promise, and their leaders, logs and links are disturbed.
#[test]
fn three_members() {
    counted(3, |all| {
        [
            all.crashes > 100 && all.leader_changes > 50,
            all.truncations > 20,
            all.checkpoints > 100 && all.checkpoint_installs > 2,
            all.damage_found > 20 && all.rebuilt > 20,
            all.lost_logs > 10 && all.lost_again > 5,
            all.membership_changes > 40,
            all.timeout_changes > 3,
            all.lease_switches > 3,
            all.removals > 10 && all.transfers > 20,
            all.foreign_directories > 5,
            all.hung_leaders_left > 5 && all.calm_hangs > 1,
            all.calm_slow > 0,
            all.bad_checkpoints > 5 && all.unreadable > 3,
            all.greetings_refused > 5,
            all.stops > 10 && all.upgrades > 2 && all.rollbacks > 0,
            all.scrub_findings > 2,
            all.durable_notices > 100,
            all.heap_passes > 20 && all.worker_jobs > 100,
            all.appends_held > 100 && all.auth_changes > 100,
            all.faults.get(&FaultKind::Break) > Some(&100),
            all.write_rounds > 10
                && all.appends_queued > 10
                && all.cancelled > 10
                && all.bookings > 10,
            all.local_responses > 10 && all.messages_without_room > 0 && all.lasting_backlogs > 0,
            all.lasting_cuts > 2 && all.lasting_breaks > 0,
            all.connected_requests > 1_000 && all.session_renewals > 50,
        ]
    });
}

/// Goal: three members reach their quota under faults, and the operator disarms the alarm.
#[test]
fn quota_is_reached() {
    let options = |seed| Options {
        members: 3,
        faults_for: Duration::from_mins(3),
        ..Options::of_seed(seed)
    };
    let has_quota = |options: &Options| {
        let limit = options.conditions().setup.limit;
        limit.is_some_and(|limit| !limit.is_budget)
    };
    let nth = |n: u64| (1..).map(options).filter(has_quota).nth(n as usize - 1);
    run_until(|n| nth(n).expect("a seed"), |all| [all.disarms > 0]);
}

/// Goal: under all faults, compare-and-swap of the v2 API is linearizable, no key expires early, and a waiter that resumes
/// by index misses no event. Each snapshot beside them is one point in time.
#[test]
fn v2_clients() {
    let options = |seed| Options {
        members: [5, 1, 3, 3, 3][seed as usize % 5],
        has_v2: true,
        faults_for: Duration::from_mins(1),
        ..Options::of_seed(seed)
    };
    run_until(options, |all| {
        [
            all.v2_swaps > 1_000 && all.v2_events > 1_000,
            all.snapshots > 100 && all.snapshots_retaining > 20,
            all.v2_expired > 100 && all.truncations > 0,
            all.checkpoint_installs > 0 && all.crashes > 10,
        ]
    });
}

/// Goal: shards get every kind of event that a server can send them.
#[test]
fn every_event_is_sent() {
    let mut all = Statistics::default();
    let is_complete = (1..=SEEDS_MAX).any(|seed| {
        let report = run(Options {
            members: 3,
            shards: if seed == 1 { 2 } else { 1 },
            faults_for: Duration::from_mins(1),
            calm_for: Duration::from_secs(12),
            ..Options::of_seed(seed)
        });
        passes(&report);
        all += &report.statistics;
        all.sent.missing().is_empty()
    });
    assert!(is_complete, "never sent: {:?}", all.sent.missing());
}

/// Goal: every runbook completes with three and with five members, and leaves a cluster that survives faults.
#[test]
fn runbooks() {
    for (members, runbook) in [3, 5]
        .into_iter()
        .flat_map(|members| Runbook::ALL.map(|one| (members, one)))
    {
        let options = |seed| Options {
            members,
            faults_for: Duration::from_secs(5),
            calm_for: Duration::from_secs(12),
            ..Options::of_seed(seed)
        };
        let mut all = (1..).map(options);
        let report = run(all
            .find(|options| options.conditions().runbook == Some(runbook))
            .expect("a seed"));
        passes(&report);
        assert_eq!(report.statistics.runbooks, 1);
        assert!(runbook != Runbook::OldCopy || report.statistics.old_copies > 0);
    }
}

/// Goal: five members keep every promise, also when some have not met and a deposed leader meets an empty directory.
#[test]
fn five_members() {
    counted(5, |all| {
        [
            all.leader_changes > 20 && all.truncations > 5,
            all.meetings > 2 && all.faults.contains_key(&FaultKind::Estrange),
        ]
    });
}

/// Goal: a run is a function of its seed: every line of the trace is the same, and another seed has others.
#[test]
fn same_seed_same_trace() {
    let traced = |seed, keep| {
        run(Options {
            members: 3,
            faults_for: Duration::from_mins(1),
            keep,
            ..Options::of_seed(seed)
        })
    };
    let (first, second) = (traced(7, Keep::All), traced(7, Keep::All));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.trace_hash, second.trace_hash);
    assert_eq!(first.statistics, second.statistics);
    assert!(first.trace.len() > 1_000);
    assert_ne!(traced(8, Keep::Tail).trace_hash, first.trace_hash);
    // What is kept does not change what happens.
    let tail = traced(7, Keep::Tail);
    assert_eq!(tail.trace_hash, first.trace_hash);
    assert!(first.trace.ends_with(&tail.trace));
}

/// Goal: three shards keep their own promises, share leases, compactions and members, and serve under lasting cuts.
#[test]
fn three_shards() {
    run_until(sharded, |all| {
        [
            all.crashes > 20 && all.compactions > 20,
            all.lasting_cuts > 0 && all.connected_requests > 100,
            all.fitness_transfers > 0,
        ]
    });
}

/// Goal: the same holds for more seeds.
#[test]
#[ignore = "takes long; tools/test scale runs it"]
fn slow_three_shards() {
    run_until(sharded, |all| {
        [
            all.crashes > 100,
            all.compactions > 100,
            all.membership_changes > 0,
            all.lasting_cuts > 3 && all.lasting_stalls > 0,
            all.calm_hangs > 0 && all.disarms > 0,
        ]
    });
}

fn sharded(seed: u64) -> Options {
    Options {
        members: 3,
        shards: 3,
        faults_for: Duration::from_mins(1),
        ..Options::of_seed(seed)
    }
}
