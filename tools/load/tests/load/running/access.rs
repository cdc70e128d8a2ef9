//! Variables of etcdctl, passwords, and the keys and the quota of other clients.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_harness::server::{etcd_program, free_port, kontiki_program};

use super::{Cluster, PASSWORD, contains, exits};

/// Goal: the variables alone lead to a cluster with TLS and passwords, and the result names each member with its role.
#[test]
fn secure_cluster_by_variables() {
    let cluster = Cluster::start_secure(3);
    let (run, text) =
        cluster.measure("kube --keys 20 --total 300 --send-timeout --clean --html page.html");
    assert!(text.starts_with("Target: cluster "), "{text}");
    let version = &run.target.version;
    assert_eq!(version.split('+').next(), Some(env!("CARGO_PKG_VERSION")));
    contains(
        &text,
        &format!("(kontiki {version}, 3 members) at https://"),
    );
    contains(&text, "Deleted 20 keys");
    assert!(
        run.members
            .iter()
            .map(|member| &member.name)
            .eq(["m1", "m2", "m3"])
    );
    assert_eq!(
        run.members
            .iter()
            .map(|member| member.requests.count())
            .sum::<u64>(),
        300
    );

    let (run, _) = cluster.measure("put --target leader --rate 200 --total 200 --html page.html");
    let loaded = Vec::from_iter(
        run.members
            .iter()
            .filter(|member| member.requests.count() > 0),
    );
    assert!(
        matches!(loaded[..], [only] if only.role != kontiki_load::result::Role::Follower),
        "{:?}",
        run.members
    );
    contains(&cluster.read("page.html"), "Log syncs");

    exits(
        0,
        cluster
            .load("put --total 1 --json result.json --user")
            .arg(format!("root:{PASSWORD}")),
    );
    assert!(!cluster.read("result.json").contains("s3cret"));
    contains(
        &exits(1, &mut cluster.load("put --password wrong")),
        "check --user and --password",
    );
    contains(
        &exits(1, cluster.load("put").env("ETCDCTL_PASSWORD", "")),
        "has no password",
    );
}

/// Goal: a load logs in again after its token has become invalid.
#[test]
fn token_ends_during_a_load() {
    let cluster = Cluster::start_secure(1);
    let mut command = cluster.load("put --rate 100 --warm-up 0s --duration 60s");
    let mut load = command
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("it runs");
    let mut lines = BufReader::new(load.stderr.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    lines.find(|line| line.starts_with('['));
    let (input, mut typed) = std::io::pipe().expect("a pipe");
    std::io::Write::write_all(&mut typed, format!("{PASSWORD}\n").as_bytes()).expect("written");
    drop(typed);
    exits(
        0,
        cluster
            .kontiki("ctl user passwd root --interactive=false")
            .stdin(input),
    );
    let mut after = lines.skip_while(|line| !line.ends_with("errors")).skip(1);
    let has_recovered = after.any(|line| line.contains(" put ") && !line.contains(" put 0/s"));
    load.kill().and_then(|()| load.wait()).expect("it ends");
    assert!(has_recovered);
}

/// Goal: no load and no `clean` touches the keys of an application, even if they look like those of a load. Later
/// commands find the keys of a load, over several pages.
#[test]
fn loads_keep_other_keys() {
    let cluster = Cluster::start(1);
    for key in ["app/", "app/0007", "app/7", "app/kontiki-load/0100/config"] {
        exits(0, &mut cluster.kontiki(&format!("ctl put {key} v")));
    }
    let stored = || exits(0, &mut cluster.kontiki("ctl get --prefix a"));
    let before = stored();
    let keys = "--prefix app/ --keys 5100 --key-size 1 --value-size 1";
    cluster.measure(&format!("get {keys} --total 1"));
    let (run, _) = cluster.measure(&format!("get {keys} --no-fill --total 100"));
    assert_eq!(run.operations[0].misses, 0);
    contains(
        &exits(0, &mut cluster.load("clean --prefix app/")),
        "Deleted 5,100 keys",
    );
    cluster.measure("delete --prefix app/ --keys 10 --key-size 1 --clean");
    assert_eq!(stored(), before);

    exits(0, &mut cluster.kontiki("ctl put a/kontiki-load-7 v"));
    exits(0, &mut cluster.load("clean --prefix a/kontiki-load-"));
    assert_eq!(stored(), before);
    exits(2, &mut cluster.load("clean --prefix="));
}

const QUOTA_BYTES: u64 = 4_000_000;

/// Runs a load that would exceed the quota, and checks that the cluster still takes writes.
#[track_caller]
pub(super) fn check_stops(cluster: &Cluster, load: &mut Command, key: &str) {
    let text = exits(1, load.args(["--clean", "--timeout=60s"]));
    contains(&text, "stopped before the quota");
    assert!(!text.contains("space exceeded"), "{text}");
    exits(0, &mut cluster.kontiki(&format!("ctl put {key} v")));
}

pub(super) fn with_small_quota(program: &Path, flags: &[&str]) -> Cluster {
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    Cluster::start_program(program, 1, false, &[flags, &[&quota]].concat())
}

/// Goal: loads, fills and searches use nearly all of the quota of their shard, and never reach it, even with the deletion
/// of their keys. Reads need no room.
#[test]
fn loads_stop_before_the_quota() {
    let cluster = with_small_quota(&kontiki_program(), &["--shard-prefixes=/a/,/b/,/c/"]);
    for (line, prefix) in [
        (
            "put --total 1000 --value-size 20000 --threads 2 --no-metrics",
            "/",
        ),
        ("put --total 1000", "/"),
        ("get --total 1 --value-size 500", "/a/"),
        (
            "put --rate 100 --ramp --p99-max 1m --warm-up 0s --duration 1m --value-size 100000",
            "/b/",
        ),
        (
            "txn --no-fill --keys 1000000 --total 100000 --value-size 1",
            "/c/",
        ),
    ] {
        let mut load = cluster.load(&format!("{line} --prefix {prefix}"));
        check_stops(&cluster, &mut load, prefix);
    }
    assert!(cluster.metric("etcd_mvcc_db_total_size_in_bytes") > QUOTA_BYTES / 10 * 9);
    cluster.measure("get --no-fill --total 10");
}

/// Goal: the same at an etcd, whose size lags behind its writes.
#[test]
fn loads_stop_before_the_quota_of_etcd() {
    let cluster = with_small_quota(&etcd_program(), &[]);
    let mut load = cluster.load("put --total 10000 --value-size 3000");
    check_stops(&cluster, &mut load, "k");
}

/// Goal: if the client port serves no metrics, a load still stops before the memory budget and before its shard's quota.
#[test]
fn loads_stop_without_metrics() {
    let start = |flags: &[&str]| {
        let port = free_port().expect("a port");
        let pages = format!("--listen-client-http-urls=http://127.0.0.1:{port}");
        Cluster::start_with(1, false, &[flags, &[&pages]].concat())
    };
    let large = "put --keys 10 --value-size 100000";
    let cluster = start(&["--memory-budget-bytes=67108864"]);
    cluster.measure(&format!("{large} --total 200"));
    check_stops(
        &cluster,
        &mut cluster.load(&format!("{large} --total 1000")),
        "k",
    );

    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let cluster = start(&[&quota, "--shard-prefixes=/a/,/b/"]);
    for prefix in ["/", "/a/"] {
        let mut load = cluster.load(&format!("{large} --total 1000 --prefix {prefix}"));
        check_stops(&cluster, &mut load, prefix);
    }
}

/// Goal: if other clients have filled the quota of any shard, the commands that `clean` prints make it writable.
#[test]
fn clean_names_the_remedy_for_a_full_quota() {
    let cluster = Cluster::start_with(
        1,
        false,
        &["--quota-backend-bytes=500000", "--shard-prefixes=/a/"],
    );
    for prefix in ["kontiki-load/", "/a/kontiki-load/"] {
        let put = format!("ctl put {prefix}1 {}", "v".repeat(100_000));
        let is_rejected = |_| {
            !cluster
                .kontiki(&put)
                .output()
                .expect("it runs")
                .status
                .success()
        };
        assert!((0..10).any(is_rejected));
        let text = exits(0, &mut cluster.load(&format!("clean --prefix {prefix}")));
        contains(&text, "NOSPACE");
        for line in text
            .lines()
            .filter_map(|line| line.strip_prefix("  kontiki "))
        {
            exits(0, cluster.kontiki(line).arg("--command-timeout=60s"));
        }
        let (_, text) = cluster.measure(&format!("put --total 2 --prefix {prefix} --clean"));
        assert!(!text.contains("NOSPACE"), "{text}");
    }
}
