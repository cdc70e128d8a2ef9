//! Reports of made-up comparisons whose medians would mislead.

use std::time::Duration;

use kontiki_load::result::{OpResult, Pairing, ResultFile, RunResult};

use crate::output::{has_line, printed};

fn add(done: &mut OpResult, count: u64, latency_ms: u64) {
    (0..count).for_each(|_| done.latency.record_ns(latency_ms * 1_000_000));
}

/// Returns six pairs of equal runs, each with 3,000 puts of 2 ms.
fn pairs() -> Vec<RunResult> {
    let run = |turn: u32| {
        let side = ["new", "old"][turn as usize % 2];
        let mut run = RunResult::begin(side);
        run.duration = Duration::from_secs(3);
        add(run.operations.push_mut(OpResult::new("put")), 3_000, 2);
        run.pairing = Some(Pairing {
            point: "load".into(),
            side: side.into(),
            pair: turn / 2,
        });
        run
    };
    (0..12).map(run).collect()
}

fn report(runs: Vec<RunResult>) -> String {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, ResultFile::new(runs).to_json()).expect("written");
    printed([
        "report",
        "--verbose",
        file.path().to_str().expect("a path as text"),
    ])
}

/// Goal: stalls in two of six runs are in the headline, the maximum and the pooled p99, and their runs are named.
#[test]
fn stalls_in_few_runs() {
    let mut runs = pairs();
    add(&mut runs[2].operations[0], 500, 1_500);
    add(&mut runs[8].operations[0], 10, 1_790);
    let text = report(runs);
    assert!(has_line(&text, &["latency", "max", "1.79"]), "{text}");
    assert!(has_line(&text, &["load", "1.50", "1.79"]), "{text}");
    for part in [
        "but new had 2 outlying runs with up to 1.79 s",
        "Outliers: new 2 (max 1.50 s) and new 5 (max 1.79 s),",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

/// Goal: the samples of a side's runs add up, and equal runs raise no doubt.
#[test]
fn short_runs_add_up() {
    let text = report(pairs());
    assert!(text.contains("is within the noise.\n"), "{text}");
}

/// Goal: many fast events do not hide that the puts are slower.
#[test]
fn operations_have_their_own_ratios() {
    let mut runs = pairs();
    for run in &mut runs {
        if run.label == "new" {
            run.operations[0].latency.clear();
            add(&mut run.operations[0], 3_000, 8);
        }
        add(
            run.operations.push_mut(OpResult::new("watch event")),
            18_000,
            1,
        );
    }
    let text = report(runs);
    assert!(text.contains("1 to 4 times the median latency"), "{text}");
    assert!(has_line(&text, &["put:", "p50", "4"]), "{text}");
    assert!(!text.contains("\nlatency p50"), "{text}");
}

/// Goal: the headline names the side with failed operations, and its most frequent error.
#[test]
fn failures_name_side_and_error() {
    let mut runs = pairs();
    runs[1].operations[0].add_errors("timeout", "no response", 53);
    for run in [3, 5] {
        runs[run].operations[0].add_errors("Unavailable", "no leader", 30);
    }
    let text = report(runs);
    let expected = "113 operations failed on old (most often Unavailable: no leader)";
    assert!(text.contains(expected), "{text}");
}

/// Goal: a stall of puts is in the headline beside slower ranges, and also if most runs have it.
#[test]
fn stalls_beside_a_slow_operation() {
    for (stalled, expected) in [
        (1, "new had 1 outlying run with up to 300 ms"),
        (4, "new had a maximum of 300 ms against 2 ms"),
    ] {
        let mut runs = pairs();
        for run in &mut runs {
            add(run.operations.push_mut(OpResult::new("range")), 3_000, 100);
        }
        (0..stalled).for_each(|pair| add(&mut runs[2 * pair].operations[0], 100, 300));
        let text = report(runs);
        assert!(text.contains(expected), "{text}");
    }
}
