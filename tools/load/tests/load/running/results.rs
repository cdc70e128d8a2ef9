//! Lists of rates, bounds, and saved runs.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use kontiki_load::history::{Base, Entry};
use kontiki_load::run::{RecordClock, RecordSpec};

use super::{Cluster, contains, exits};
use crate::output::has_line;

/// Goal: each rate is a run, is compared with the saved run of the same rate, and must meet the bounds.
#[test]
fn rates_with_baseline_and_bounds() {
    let cluster = Cluster::start(1);
    cluster.measure("put --rate 400,800 --total 20 --out saved --require p99<1h,errors<1");
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 40);
    contains(
        &cluster.read("saved/report.html"),
        "Latency over throughput",
    );
    let text = exits(
        1,
        &mut cluster
            .load("put --rate 800,900 --total 20 --baseline saved --require p99<1us --verbose"),
    );
    contains(&text, "kontiki-load: p99<1us is not met: put has ");
    contains(&text, "put at 900/s: the baseline has no run of this load");
    let section = text
        .lines()
        .take_while(|line| !line.starts_with("Saved "))
        .skip_while(|line| !line.contains("saved rate"));
    let compared = section.filter(|line| line.matches(" %").count() == 3);
    assert!(
        compared
            .map(|line| line.starts_with("put at 800/s"))
            .eq([true]),
        "{text}"
    );
}

/// Goal: a command that cannot succeed fails before it writes a key.
#[test]
fn errors_come_before_the_load() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let both = format!(
        "--endpoints {},{}",
        cluster.variables[0].1, other.variables[0].1
    );
    for (flags, error) in [
        ("--html missing/x.html", "cannot write missing/x.html"),
        ("--hlog m1", "cannot write m1"),
        ("--baseline missing.json", "missing.json"),
        ("--rate 10,20 --ramp", "a single --rate"),
        ("--require p99<2x", "needs --baseline or --against"),
        ("--rate 10,0", "above zero"),
        ("--duration 0s", "--duration must be at least"),
        (&both, "different clusters"),
    ] {
        contains(
            &exits(1, &mut cluster.load(&format!("put --total 1 {flags}"))),
            error,
        );
    }
    contains(
        &exits(1, &mut cluster.load("get --total 0")),
        "--total must be at least 1",
    );
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 0);
}

/// Goal: a command fails if it has measured, compared or checked nothing, or only a part.
#[test]
fn no_success_without_a_check() {
    let cluster = Cluster::start(1);
    cluster.measure("put --total 10 --out saved --record whole");
    let home = cluster.members.home();
    let record = std::fs::read(home.join("whole")).expect("a record");
    std::fs::write(home.join("cut"), &record[..record.len() - 1]).expect("written");
    std::fs::write(
        home.join("none"),
        super::ResultFile::new(Vec::new()).to_json(),
    )
    .expect("written");
    for (line, error) in [
        (
            "get --no-fill --rate 0.01 --warm-up 50ms --duration 1ms",
            "no operation was measured",
        ),
        (
            "get --no-fill --total 1 --baseline saved",
            "nothing was compared",
        ),
        (
            "put --rate 1,2 --total 1 --baseline saved",
            "nothing was compared",
        ),
        ("slow-follower --duration 0s", "--duration must be at least"),
        ("check cut", "cut is truncated"),
        ("report saved none", "none contains no runs"),
        ("report --merge saved saved/result.json", "a run twice"),
    ] {
        contains(&exits(1, &mut cluster.load(line)), error);
    }
    let empty = RecordSpec {
        path: home.join("empty"),
        exclusive: false,
        clock: RecordClock::start(),
    };
    let writer = empty.create().expect("a record");
    writer.recorder().entry(&Entry::Base(Base {
        revision: 1,
        kvs: Vec::new(),
    }));
    writer.finish().expect("written");
    contains(
        &exits(1, &mut cluster.load("check empty")),
        "no operation to check",
    );
}

/// Goal: runs at different members of a cluster can be merged without metrics, with a warning. They never get the
/// name of another run's program.
#[test]
fn merge_without_metrics() {
    let cluster = Cluster::start(3);
    for (number, endpoint) in cluster.variables[0].1.split(',').enumerate() {
        cluster.measure(&format!(
            "put --total 1 --no-metrics --endpoints {endpoint} --out run{number}"
        ));
    }
    let text = exits(0, &mut cluster.load("report --merge run0 run1 run2"));
    contains(&text, "may be of different programs");
    cluster.measure("put --total 1 --out named");
    let text = exits(1, &mut cluster.load("report --merge named run0"));
    contains(&text, "cannot merge");
}

/// Goal: no output replaces a result that the same command reads, and `--out` keeps all earlier results.
#[test]
fn saved_results_are_not_overwritten() {
    let cluster = Cluster::start(1);
    cluster.measure("put --total 1 --out saved");
    let saved = cluster.read("saved/result.json");
    for line in [
        "put --total 1 --baseline saved --out saved",
        "put --total 1 --baseline saved/result.json --out new/../saved/",
        "put --total 1 --baseline saved --json ./saved/result.json",
        "put --total 1 --baseline saved --record saved/result.json",
        "report result.json saved/result.json --out saved",
        "report saved --merge --out saved",
        "report saved/result.json --html saved/result.json",
    ] {
        contains(&exits(1, &mut cluster.load(line)), "would overwrite");
    }
    assert_eq!(cluster.read("saved/result.json"), saved);
    cluster.measure("put --total 2 --out saved");
    let second = cluster.read("saved/result.json");
    exits(0, &mut cluster.load("report saved --out saved"));
    assert_ne!(second, saved);
    assert_eq!(cluster.read("saved/earlier-1/result.json"), saved);
    assert_eq!(cluster.read("saved/earlier-2/result.json"), second);
    contains(&cluster.read("saved/earlier-1/summary.txt"), "--total 1");
    contains(&cluster.read("saved/summary.txt"), "--total 2");
}

/// Goal: a load within any one shard gives a record that passes the check, also on existing keys.
#[test]
fn records_with_shards() {
    let cluster = Cluster::start_with(1, false, &["--shard-prefixes=/a/,/kontiki-load/1"]);
    let mixed = "mixed --put 1 --get 1 --range 1 --txn 1 --delete 1";
    for (load, prefix) in [
        (mixed, "k/"),
        (mixed, "/a/"),
        ("kube", "k/"),
        ("watch --watchers 2", "/a/"),
    ] {
        cluster.measure(&format!(
            "{load} --keys 10 --total 100 --prefix {prefix} --record file --exclusive"
        ));
        exits(0, &mut cluster.load("check file"));
    }
    contains(
        &exits(
            1,
            &mut cluster.load("kube --total 1 --prefix /a/ --record file"),
        ),
        "in the root shard",
    );
    contains(
        &exits(
            1,
            &mut cluster.load("put --total 1 --prefix / --record file"),
        ),
        "within one shard",
    );
}

/// Goal: two clusters get the same load in alternating runs, each with its own credentials, and both are cleaned.
#[test]
fn two_running_clusters() {
    let (ours, theirs) = (Cluster::start(1), Cluster::start_secure(1));
    let mut load = ours.load("put --rate 400,800 --total 10 --keys 1 --pairs 2 --label new --clean --timeout 60s --out out");
    load.args(["--against", &theirs.variables[0].1]);
    load.envs(
        theirs
            .variables
            .iter()
            .map(|(name, value)| (name.replace("ETCDCTL", "AGAINST"), value)),
    );
    contains(
        &exits(1, load.env("AGAINST_PASSWORD", "wrong")),
        "check AGAINST_USER",
    );
    assert_eq!(ours.metric("etcd_mvcc_put_total"), 0);
    let text = exits(0, load.env("AGAINST_PASSWORD", super::PASSWORD));
    contains(&text, "Medians of new");
    contains(
        &ours.read("out/report.html"),
        "Latency over throughput: put, ",
    );
    assert_eq!(text.matches("Deleted 1 key").count(), 2, "{text}");
    for cluster in [&ours, &theirs] {
        assert_eq!(cluster.metric("etcd_mvcc_put_total"), 40);
    }
    let file = super::ResultFile::from_json("", &ours.read("out/result.json")).expect("a result");
    assert!(
        file.runs
            .iter()
            .map(|run| run.label == "new")
            .eq([true, false, false, true].repeat(2))
    );
    let medians = file
        .figures
        .iter()
        .filter(|figure| figure.name == "latency p50");
    assert!(medians.map(|figure| figure.pairs).eq([2, 2]));

    // The second cluster does not inherit the credentials of the first.
    let mut load = theirs.load("put --total 1 --pairs 1 --against");
    load.arg(&theirs.variables[0].1)
        .env("AGAINST_CACERT", &theirs.variables[1].1);
    contains(&exits(1, &mut load), "user name is empty");
}

/// Goal: a bound may be relative to a saved run or to another cluster. Both comparisons show the settings that differ,
/// and a result has neither passwords nor paths of the members.
#[test]
fn relative_bounds_and_settings() {
    let flags = [
        "--max-txn-ops=77",
        "--discovery-password=s3cret",
        "--shard-prefixes=/s3cret/",
    ];
    let (ours, theirs) = (Cluster::start(1), Cluster::start_with(1, false, &flags));
    theirs.measure("put --total 10");
    assert!(!theirs.read("result.json").contains("s3cret"));
    let saved = theirs.members.home().join("result.json");
    for other in [
        format!("--baseline {}", saved.display()),
        format!("--pairs 2 --against {}", theirs.variables[0].1),
    ] {
        let line = format!("put --total 10 --verbose {other} --require");
        let (_, text) = ours.measure(&format!("{line} p99<1e6x,rate>1e-6x"));
        assert!(has_line(&text, &["--max-txn-ops", "128", "77"]), "{text}");
        assert!(
            has_line(&text, &["--shard-prefixes", "unset", "set"]),
            "{text}"
        );
        assert!(text.matches("--max-request-bytes").count() <= 1, "{text}");
        let text = exits(1, &mut ours.load(&format!("{line} p99<1e-6x")));
        contains(&text, "p99<1e-6x is not met: put has ");
    }
}

/// Goal: a result of fe540ff2 serves as the baseline of a relative bound, and its members' settings are compared.
#[test]
fn baseline_of_fe540ff2() {
    let cluster = Cluster::start(1);
    let saved = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/results/paused.json");
    let line = format!("put --rate 200 --total 10 --verbose --baseline {saved} --require");
    let (_, text) = cluster.measure(&format!("{line} p99<1e6x"));
    let timeouts = ["--election-timeout", "1000", "2000"];
    assert!(has_line(&text, &timeouts), "{text}");
    let text = exits(1, &mut cluster.load(&format!("{line} p99<1e-6x")));
    contains(&text, "p99<1e-6x is not met: put has ");
}

/// Goal: a run of a workload file, as 9ddc1afb saved it, serves as the baseline of a relative bound.
#[test]
fn baseline_of_9ddc1afb() {
    let cluster = Cluster::start(1);
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let line = format!(
        "run {tests}/workloads/workload.yaml --scale 2 --total 100 --baseline {tests}/results/run.json --require"
    );
    cluster.measure(&format!("{line} put:p50<1e6x"));
    let text = exits(1, &mut cluster.load(&format!("{line} put:p50<1e-6x")));
    contains(&text, "against 7.82 ms");
}

/// Goal: while the source of a migration serves the requests, a result has neither the name nor the metrics of the copy.
#[test]
fn copy_of_a_migration() {
    let source = Cluster::start(1);
    let url = format!("http://{}", source.variables[0].1);
    let copy = Cluster::start_with(1, false, &[&format!("--migrate-from={url}")]);
    let mut start = copy.kontiki(&format!("migrate start --from {url}"));
    let mut copier = start
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program runs");
    let mut lines = BufReader::new(copier.stderr.take().expect("a pipe")).lines();
    let has_begun = lines.any(|line| line.expect("text").contains("Following from"));
    copier.kill().and_then(|()| copier.wait()).expect("a child");
    assert!(has_begun);
    let (run, text) = copy.measure("put --total 10");
    assert_eq!(
        (run.target.program.as_str(), run.members[0].readings.len()),
        ("", 0)
    );
    contains(&text, "passes requests on to another cluster");
}
