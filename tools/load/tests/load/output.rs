//! Output of the program: results of released versions, and a reader that has gone, as in `kontiki-load ... | head -1`.

use std::path::Path;
use std::process::{Command, ExitStatus};

/// Runs `kontiki-load` with stdout and stderr into a pipe without a reader.
fn run_unread(arguments: &[&str]) -> ExitStatus {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    Command::new(env!("CARGO_BIN_EXE_kontiki-load"))
        .args(arguments)
        .stdout(writer.try_clone().expect("a descriptor"))
        .stderr(writer)
        .status()
        .expect("the program runs")
}

/// Goal: without a reader of its text, each subcommand ends with the exit code that it has with one, and writes its files.
#[test]
fn the_program_aborted_when_its_reader_had_gone() {
    let home = tempfile::tempdir().expect("a directory");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = |path: &Path| path.to_str().expect("a path as text").to_owned();
    let record = text(&root.join("tests/load/history/etcd-3.5.30.record"));
    let kept = root.join("tests/results/compare.json");
    let page = home.path().join("page.html");
    let check = |arguments: &[&str], expected: i32| {
        assert_eq!(
            run_unread(arguments).code(),
            Some(expected),
            "{arguments:?}"
        );
    };
    check(&["check", &record], 0);
    check(&["check", "--print", &record], 0);
    check(&["report", &text(&kept), "--html", &text(&page)], 0);
    assert!(page.exists());
    check(&["--help"], 0);
    // A failure is told on stderr.
    check(&["check", "/does/not/exist"], 1);
    check(&["put", "--keys", "0"], 1);
    check(&["compare", "--kontiki", "/does/not/exist"], 1);
    check(&["failover", "--members", "2"], 1);
    check(&["elections", "--members", "2"], 1);
    check(&["slow-follower", "--members", "2"], 1);
    check(&["no-such-subcommand"], 2);
}

/// Goal: `report` reads the results of all experiments as released versions wrote them, and writes the same fields and
/// the same CSV again.
#[test]
fn results_of_released_versions() {
    let results = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/results");
    let read = |path: &Path| std::fs::read_to_string(path).expect("a file");
    let json = |path: &Path| serde_json::from_str::<serde_json::Value>(&read(path)).expect("JSON");
    for (name, file) in [
        ("failover", "raw.json"),
        ("elections", "result.json"),
        ("slow-follower", "raw.json"),
    ] {
        let (kept, out) = (
            results.join(name),
            tempfile::tempdir().expect("a directory"),
        );
        let (kept, csv) = (kept.with_extension("json"), kept.with_extension("csv"));
        let paths = [&kept, out.path()].map(|path| path.to_str().expect("a path as text"));
        assert!(run_unread(&["report", paths[0], "--out", paths[1]]).success());
        assert_eq!(json(&out.path().join(file)), json(&kept));
        if name != "elections" {
            assert_eq!(read(&out.path().join("raw.csv")), read(&csv));
        }
        let title = format!("kontiki-load {name}: ");
        assert!(read(&out.path().join("summary.txt")).starts_with(&title));
        assert!(read(&out.path().join("report.html")).contains(&title));
        assert_eq!(run_unread(&["report", paths[0], paths[0]]).code(), Some(1));
        // A directory stands for its result, unless it has two.
        assert!(printed(["report", paths[1]]).starts_with(&title));
        for name in ["raw.json", "result.json"] {
            std::fs::copy(&kept, out.path().join(name)).expect("a copy");
        }
        assert_eq!(run_unread(&["report", paths[1]]).code(), Some(1));
    }
}

/// Runs `kontiki-load` in the directory of the kept results, and returns its output.
pub(crate) fn printed<const N: usize>(arguments: [&str; N]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_kontiki-load"))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/results"))
        .args(arguments)
        .output()
        .expect("the program runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Returns whether one line has all these words.
pub(crate) fn has_line(text: &str, words: &[&str]) -> bool {
    let has = |line: &str, word: &&str| line.split_whitespace().any(|own| own == *word);
    text.lines()
        .any(|line| words.iter().all(|word| has(line, word)))
}

/// Goal: the results of `--against`, `--steady` and `--sweep`, as b8375633 wrote them, give the same figures and advice.
#[test]
fn comparisons_and_sweep_of_b8375633() {
    let check = |file: &str, lines: &[&[&str]]| {
        let report = printed(["report", "--verbose", file]);
        for words in lines {
            assert!(has_line(&report, words), "{words:?}: {report}");
        }
        report
    };
    check("against.json", &[&["kontiki", "381"], &["etcd", "788"]]);
    check("steady.json", &[&["shard", "CPU"], &["450", "us"]]);
    let sweep = check("sweep.json", &[&["present:", "1000", "1.07"]]);
    let advice = "kontiki timeouts set --heartbeat-interval 50 --election-timeout 500";
    assert!(sweep.contains(advice), "{sweep}");
}

/// Goal: the results of `put` and of `mixed --against`, as fe540ff2 wrote them, give the same causes and figures.
#[test]
fn causes_and_comparison_of_fe540ff2() {
    let report = printed(["report", "--verbose", "paused.json"]);
    assert!(has_line(&report, &["429", "1.48", "pause"]), "{report}");
    assert!(has_line(&report, &["hypervisor", "3.98"]), "{report}");
    let report = printed(["report", "--verbose", "mixed-against.json"]);
    assert!(has_line(&report, &["put:", "4.12", "1.08"]), "{report}");
}

/// Goal: the results of `benchmark` and of `--generators`, as cb80554e wrote them, give the same figures.
#[test]
fn benchmark_and_generators_of_cb80554e() {
    let check = |file: &str, lines: &[&[&str]]| {
        let report = printed(["report", "--verbose", file]);
        for words in lines {
            assert!(has_line(&report, words), "{words:?}: {report}");
        }
    };
    check(
        "benchmark.json",
        &[&["727", "460", "996/s."], &["19.1", "254"]],
    );
    check(
        "generators.json",
        &[
            &["put", "600"],
            &["10.77.0.4", "973"],
            &["10.77.0.5", "1.03"],
        ],
    );
    check("lost.json", &[&["put", "262"], &["10.77.0.5", "lost:"]]);
}

/// Goal: the results of `run`, of `benchmark --baseline` and of `benchmark --workload`, as 9ddc1afb wrote them, give the
/// same figures.
#[test]
fn run_and_benchmarks_of_9ddc1afb() {
    for (file, words) in [
        ("run.json", ["/registry/pods/", "78", "7.82"]),
        ("benchmark-baseline.json", ["12.2", "floor", "3.63"]),
        ("benchmark-workload.json", ["workload.", "15.3", "p50,"]),
    ] {
        let report = printed(["report", "--verbose", file]);
        assert!(has_line(&report, &words), "{words:?}: {report}");
    }
}

/// Goal: a workload file that 9ddc1afb has captured, and one with every key and unit, keep their meaning. A later version
/// may print further lines.
#[test]
fn workloads_of_9ddc1afb() {
    for (name, expected) in [
        ("workload", include_str!("../workloads/workload.printed")),
        ("by-hand", include_str!("../workloads/by-hand.printed")),
    ] {
        let file = format!("../workloads/{name}.yaml");
        let text = printed(["run", &file, "--print-workload"]);
        let mut lines = text.lines();
        for line in expected.lines() {
            assert!(lines.any(|own| own == line), "{line}: {text}");
        }
    }
}

/// Goal: runs of one load and label are named by their files, and the sentence compares their p50.
#[test]
fn equal_labels_are_told_apart() {
    let report = printed(["report", "generators.json", "lost.json"]);
    assert!(
        report.contains("p50 of") && report.contains("lost.json put") && !report.contains("(2)"),
        "{report}"
    );
}

/// Goal: the runs of two programs never become one result.
#[test]
fn merge_needs_one_target() {
    let results = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/results");
    for (file, code) in [("against.json", 1), ("rates.json", 0)] {
        let status = run_unread(&["report", "--merge", &format!("{results}/{file}")]);
        assert_eq!(status.code(), Some(code), "{file}");
    }
}

/// Goal: the results of two rates and of a failover, as 8bc1c361 wrote them, give the same figures.
#[test]
fn rates_and_failover_of_8bc1c361() {
    let report = printed(["report", "rates.json"]);
    assert!(has_line(&report, &["100/s", "41.3"]), "{report}");
    assert!(has_line(&report, &["200/s", "41.8"]), "{report}");
    let report = printed(["report", "failover-2.json"]);
    assert!(has_line(&report, &["stop", "2", "1.09"]), "{report}");
    assert!(has_line(&report, &["m3", "1.07", "s*"]), "{report}");
}

/// Goal: the result and the history of a mixed load, as b7585e21 wrote them, give the same figures.
#[test]
fn mixed_load_of_b7585e21() {
    let report = printed(["report", "mixed.json"]);
    assert!(has_line(&report, &["put", "200", "1.91"]), "{report}");
    let check = printed(["check", "mixed.record"]);
    assert!(has_line(&check, &["operations", "850"]), "{check}");
}

/// Goal: every kind of result is printed as one screen. `--verbose` prints what summary.txt has.
#[test]
fn one_screen_unless_verbose() {
    let results = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/results");
    for name in ["compare", "failover", "elections", "slow-follower"] {
        let out = tempfile::tempdir().expect("a directory");
        let printed = |flags: &[&str]| {
            let output = Command::new(env!("CARGO_BIN_EXE_kontiki-load"))
                .arg("report")
                .arg(results.join(name).with_extension("json"))
                .arg("--out")
                .arg(out.path())
                .args(flags)
                .output()
                .expect("the program runs");
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        let summary = printed(&[]);
        let kept = std::fs::read_to_string(out.path().join("summary.txt")).expect("a file");
        let hint = format!("{}\n", out.path().join("report.html").display());
        assert!(summary.ends_with(&hint), "{summary}");
        assert!(summary.lines().count() < 30, "{summary}");
        assert!(kept.contains("\nSetup\n") && !summary.contains("\nSetup\n"));
        assert_eq!(printed(&["--verbose"]), kept);
    }
}

/// Goal: an installed program finds its servers in `PATH`, and does not take a link to Kontiki for etcd.
#[test]
fn servers_in_path() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    // A child writes the files: a program cannot start while a fork of this process holds it open for writing.
    let script = r#"
        mkdir bin servers && cp "$0" bin && cd servers &&
        printf '#!/bin/sh\necho etcd Version: 3.7.4; echo kontiki 0.2.0' | tee etcd >kontiki && chmod +x * &&
        PATH="$PWD" && ../bin/kontiki-load compare || ../bin/kontiki-load compare --etcd ./etcd"#;
    let output = Command::new("sh")
        .args(["-c", script, env!("CARGO_BIN_EXE_kontiki-load")])
        .current_dir(home.path())
        .env_remove("ETCD_BIN")
        .output()
        .expect("sh runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(error.matches("a link to kontiki").count(), 2, "{output:?}");
}
