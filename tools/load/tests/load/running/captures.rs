//! The shape of captured workloads: sizes, lists and watchers by prefix, and the check of the file.

use std::fmt::Write as _;
use std::path::Path;

use kontiki_harness::server::{etcd_program, free_port, kontiki_program};
use kontiki_load::result::RunResult;

use super::files::{figure, interrupt};
use super::hosts::started;
use super::{Cluster, contains, exits};

/// Runs a workload with these entries.
fn run(cluster: &Cluster, entries: &str, flags: &str) -> RunResult {
    let file = format!("prefixes:\n{entries}");
    std::fs::write(cluster.members.home().join("w.yaml"), file).expect("written");
    cluster
        .measure(&format!("run w.yaml --saturate --in-flight 16 {flags}"))
        .0
}

/// Captures `total` operations on filled keys. Checks that the file runs, and returns it with the observed run.
fn capture(cluster: &Cluster, entries: &str, total: u64) -> (String, RunResult) {
    let (capture, _lines) = started(&mut cluster.load("capture --duration 10m"), "Watching");
    let observed = run(
        cluster,
        &entries.replace("{prefix", "{fill: no, prefix"),
        &format!("--total {total}"),
    );
    let file = interrupt(capture);
    assert_eq!(file.matches("PARTIAL").count(), 1, "{file}");
    let entries = file.split_once("prefixes:\n").expect(&file).1;
    run(cluster, entries, "--total 20 --prefix again/ --clean");
    (file, observed)
}

/// Returns the calls, their bytes and the stored bytes of a prefix's groups, and whether one of their sizes or rates is a guess.
fn sums(file: &str, prefix: &str) -> ([f64; 3], bool) {
    let seconds: f64 = file[2..]
        .split(' ')
        .next()
        .and_then(|it| it.parse().ok())
        .expect(file);
    let (mut sums, mut is_guessed) = ([0.0; 3], false);
    for entry in file
        .split("- prefix: ")
        .filter(|it| it.starts_with(&format!("\"{prefix}")))
    {
        let name = entry.split('"').nth(1).expect(entry);
        let of = |key| figure(file, name, key);
        let line = entry
            .lines()
            .find(|it| it.contains("value-size"))
            .expect(entry);
        let largest = line
            .split_whitespace()
            .nth(1)
            .and_then(|it| it.rsplit('-').next()?.parse().ok());
        let size = 24.0 + of("value-size").midpoint(largest.expect(line));
        let range_keys = if entry.contains("range-keys") {
            of("range-keys")
        } else {
            100.0
        };
        let values = of("put") * (1.0 + of("watchers")) + of("get") + of("range") * range_keys;
        sums[0] += seconds * (of("put") + of("get") + of("range"));
        sums[1] += seconds * values * size;
        sums[2] += of("keys") * size;
        is_guessed |= entry
            .lines()
            .any(|it| it.contains("# guessed") && !it.contains("compression"));
    }
    (sums, is_guessed)
}

fn is_near(found: f64, expected: f64) -> bool {
    (found / expected - 1.0).abs() < 1.0 / 3.0
}

/// Goal: with skewed sizes, rates and watchers, each prefix with a twentieth of the calls or bytes is within a third. From
/// etcd, it may be marked as a guess instead. Each rate is high enough for a hundred of Kontiki's samples.
#[test]
fn generated_workloads() {
    let check = |program: &Path, seed: u64, divisor: u64| {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut entries, mut shapes, mut total) = (String::new(), Vec::new(), 0);
        for index in 0..4 {
            let (keys, size) = (10 << random.u64(..5), 40 << random.u64(..6));
            let puts = 150 << random.u64(..3);
            let gets = u64::from(random.bool()) * random.u64(4_000..6_000);
            let watchers = u64::from(random.bool()) * random.u64(40_000..60_000) / puts;
            let rates = format!("put: {puts}/s, get: {gets}/s, watchers: {watchers}");
            writeln!(
                entries,
                "- {{prefix: p{index}, keys: {keys}, value-size: {size}, {rates}}}"
            )
            .expect("text");
            shapes.push((keys as f64, 24.0 + f64::from(size)));
            total += puts + gets;
        }
        let cluster = Cluster::start_program(program, 1, false, &[]);
        run(&cluster, &entries, "--total 1");
        let (file, observed) = capture(&cluster, &entries, total / divisor);
        let expected = Vec::from_iter(shapes.iter().enumerate().map(|(index, (keys, size))| {
            let count = |kind| observed.count_of(&format!("{kind} of p{index}")) as f64;
            let calls = count("put") + count("get");
            [calls, (calls + count("watch event")) * size, keys * size]
        }));
        for (index, own) in expected.iter().enumerate() {
            let (found, is_guessed) = sums(&file, &format!("kontiki-load/{index:02}/"));
            let matters = |at: usize| 20.0 * own[at] >= expected.iter().map(|it| it[at]).sum();
            assert!(
                (0..3).all(|at| !matters(at) || is_near(found[at], own[at]))
                    || is_guessed && program == etcd_program(),
                "{seed}: {found:?} for {own:?}:\n{entries}\n{file}"
            );
        }
    };
    check(&kontiki_program(), 0, 1);
    // etcd has no samples, so fewer calls are enough.
    check(&etcd_program(), 1, 10);
}

/// Goal: a rewritten key does not give its size to the keys at rest of its prefix, whether it is larger or smaller.
#[test]
fn written_keys_and_keys_at_rest() {
    for program in [kontiki_program(), etcd_program()] {
        let cluster = Cluster::start_program(&program, 1, false, &[]);
        // The workload then rewrites the first key of each prefix.
        let resting = "- {prefix: a, keys: 2_000, value-size: 100, get: 1/s}\n- {prefix: b, keys: 100, value-size: 10KB}";
        run(&cluster, resting, "--total 1");
        let written = "- {prefix: a, keys: 1, value-size: 100kB, put: 1/s}\n- {prefix: b, keys: 1, value-size: 20, put: 1/s}";
        let (file, _) = capture(&cluster, written, 40);
        for (prefix, stored_bytes, size) in [
            ("kontiki-load/00/", 348e3, 100e3),
            ("kontiki-load/01/", 1e6, 20.0),
        ] {
            assert!(is_near(sums(&file, prefix).0[2], stored_bytes), "{file}");
            assert_eq!(
                ["keys", "value-size"].map(|key| figure(&file, prefix, key)),
                [1.0, size],
                "{file}"
            );
        }
        assert!(!file.contains("CHECK"), "{file}");
    }
}

/// Goal: a Kontiki tells which prefix has the watchers, and which the lists. The file of an etcd marks them as guesses.
#[test]
fn lists_and_watchers() {
    for program in [kontiki_program(), etcd_program()] {
        let cluster = Cluster::start_program(&program, 1, false, &[]);
        let entries = "- {prefix: pods, keys: 500, value-size: 2kB, put: 40/s, range: 3/s, range-keys: 500}\n\
                       - {prefix: config, keys: 10, value-size: 50, put: 10/s, watchers: 200}";
        run(&cluster, entries, "--total 1");
        // So many lists that the samples include some of their legs.
        let (file, observed) = capture(&cluster, entries, 1_060);
        let pods = |key| figure(&file, "kontiki-load/00/", key);
        if program == etcd_program() {
            contains(&file, "# guessed from the number of events per write");
            continue;
        }
        assert!(
            is_near(figure(&file, "kontiki-load/01/", "watchers"), 200.0)
                && pods("watchers") < 10.0,
            "{file}"
        );
        assert_eq!(figure(&file, "kontiki-load/01/", "get"), 0.0, "{file}");
        let bytes = (500 * observed.count_of("range") + observed.count_of("put of pods")) * 2_024;
        assert!(
            pods("range") > 0.0 && is_near(sums(&file, "kontiki-load/00/").0[1], bytes as f64),
            "{file}"
        );
    }
}

/// Goal: calls without keys take no reads from the prefixes.
#[test]
fn calls_without_keys() {
    let cluster = Cluster::start(1);
    let (capture, _lines) = started(&mut cluster.load("capture --duration 10m"), "Watching");
    for _ in 0..500 {
        let page = cluster.page("POST /v3/lease/leases");
        contains(&page, "cluster_id");
    }
    cluster.measure("get --keys 10 --total 1000");
    let file = interrupt(capture);
    assert!(
        figure(&file, "kontiki-load/", "get") > 0.0 && !file.contains("(other)"),
        "{file}"
    );
}

/// Goal: a busy prefix comes first, although over a hundred idle ones precede it. A figure that is off gets a comment, and
/// a line on the terminal.
#[test]
fn busy_prefixes_and_doubts() {
    let cluster = Cluster::start(1);
    let idle =
        String::from_iter((0..60).map(|it| format!("- {{prefix: p{it}, keys: 8, get: 1/s}}\n")));
    for parent in ["kontiki-load/", "kontiki-load-b/"] {
        run(&cluster, &idle, &format!("--total 1 --prefix {parent}"));
    }
    let (capture, lines) = started(&mut cluster.load("capture --duration 10m"), "Watching");
    cluster.measure("put --prefix z/ --keys 10 --total 50");
    // Swaps that fail have no event.
    cluster.measure(
        "txn --no-fill --keys 1 --order sequential --prefix z/ --total 200 --in-flight 200",
    );
    let file = interrupt(capture);
    contains(&file, "prefixes:\n  - prefix: \"z/kontiki-load/\"");
    assert!(
        file.matches("- prefix").count() < 5 && file.matches("PARTIAL").count() == 1,
        "{file}"
    );
    assert!(figure(&file, "(other)", "keys") > 900.0, "{file}");
    contains(&file, "# CHECK: calls: the file has");
    assert!(
        lines
            .map_while(Result::ok)
            .any(|line| line.starts_with("Check the file: calls"))
    );
}

/// Goal: an etcd whose client port has no metrics, as in k3s, gives its reads through another URL.
#[test]
fn metrics_at_another_url() {
    let [http, metrics] =
        [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port().expect("a port")));
    let flags = [
        format!("--listen-client-http-urls={http}"),
        format!("--listen-metrics-urls={metrics}"),
    ];
    let cluster = Cluster::start_program(
        &etcd_program(),
        1,
        false,
        &flags.each_ref().map(String::as_str),
    );
    let capture = |flags: &str| {
        let (capture, _lines) = started(
            &mut cluster.load(&format!("capture --duration 10m{flags}")),
            "Watching",
        );
        cluster.measure("get --keys 10 --total 50");
        interrupt(capture)
    };
    contains(&capture(""), "add --metrics-endpoints");
    let file = capture(&format!(" --metrics-endpoints {metrics}/metrics"));
    assert!(
        figure(&file, "kontiki-load/", "get") > 0.0 && file.matches("PARTIAL").count() == 1,
        "{file}"
    );
    let other = Cluster::start(1);
    let line = format!(
        "capture --metrics-endpoints {}",
        other.members.addresses()[0]
    );
    contains(
        &exits(1, &mut cluster.load(&line)),
        "does not serve the metrics of",
    );
}
