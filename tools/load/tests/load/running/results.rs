//! Lists of rates, bounds, and saved runs.

use super::{Cluster, contains, exits};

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
    let compared = text.lines().filter(|line| line.matches(" %").count() == 3);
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
        ("--rate 10,0", "above zero"),
        (&both, "different clusters"),
    ] {
        contains(
            &exits(1, &mut cluster.load(&format!("put --total 1 {flags}"))),
            error,
        );
    }
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 0);
}

/// Goal: no output replaces a result that the same command reads.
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
    exits(0, &mut cluster.load("report saved/result.json --out saved"));
}

/// Goal: a load within any one shard gives a record that passes the check, also on existing keys.
#[test]
fn records_with_shards() {
    let cluster = Cluster::start_with(1, false, &["--shard-prefixes=/a/"]);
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
