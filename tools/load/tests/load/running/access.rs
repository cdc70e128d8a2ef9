//! Variables of etcdctl, passwords, and the removal of keys.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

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
        matches!(loaded[..], [only] if only.role != "follower"),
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

/// Goal: only the numbered keys of a load are deleted, over several pages.
#[test]
fn clean_keeps_other_keys() {
    let cluster = Cluster::start(1);
    let others = ["app/", "app/0100/config", "app/name", "apq/1"];
    for key in others {
        exits(0, &mut cluster.kontiki(&format!("ctl put {key} v")));
    }
    cluster.measure("get --prefix app/ --keys 5100 --key-size 1 --value-size 1 --total 1");
    contains(
        &exits(0, &mut cluster.load("clean --prefix app/")),
        "Deleted 5,100 keys",
    );
    let left = exits(0, &mut cluster.kontiki("ctl get --prefix a --keys-only"));
    assert!(left.split_whitespace().eq(others), "{left}");
    exits(2, &mut cluster.load("clean --prefix="));
}

/// Goal: after a load has filled the quota of any shard, the printed commands make the cluster writable.
#[test]
fn clean_names_the_remedy_for_a_full_quota() {
    let cluster = Cluster::start_with(
        1,
        false,
        &["--quota-backend-bytes=1000000", "--shard-prefixes=/a/"],
    );
    for prefix in ["kontiki-load/", "/a/kontiki-load/"] {
        let put = format!("put --clients 1 --keys 2 --value-size 100000 --prefix {prefix} --clean");
        let text = exits(
            1,
            &mut cluster.load(&format!("{put} --total 20 --timeout 60s")),
        );
        contains(&text, "NOSPACE");
        for line in text
            .lines()
            .filter_map(|line| line.strip_prefix("  kontiki "))
        {
            exits(0, cluster.kontiki(line).arg("--command-timeout=60s"));
        }
        let (_, text) = cluster.measure(&format!("{put} --total 2"));
        assert!(!text.contains("NOSPACE"), "{text}");
    }
}
