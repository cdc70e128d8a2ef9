//! Workload files: their runs, and their capture from Kontiki and from etcd.

use std::collections::BTreeMap;
use std::io::{Read as _, copy};
use std::net::{SocketAddr, TcpStream};
use std::process::Child;
use std::thread::spawn;

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::{PutRequest, RequestOp, TXN, TxnRequest, TxnResponse, request_op};
use kontiki_harness::server::{etcd_program, free_listener, kontiki_program};
use kontiki_load::benchmark::Benchmark;
use kontiki_load::experiment::Outcome;
use rustix::process::{Pid, Signal, kill_process};

use super::hosts::started;
use super::{Cluster, contains, exits};

const FILE: &str = "prefixes:
  - prefix: /pods/
    keys: 50
    value-size: 3kB-5kB
    changed: 10%
    compression: 3
    txn: 200/s
    create: 100/s
    watchers: 2
    previous-values: true
  - prefix: <b>=1+1
    keys: 300
    order: zipfian:1
    value-size: 200
    put: 200/s
    get: 100/s
    watchers: 2
    previous-values: true
    leases: 7
    renew: 100/s
";

fn with_file(cluster: Cluster) -> Cluster {
    std::fs::write(cluster.members.home().join("w.yaml"), FILE).expect("written");
    cluster
}

/// Returns the number at the beginning of a key's value in the entry of a prefix; zero if the key is missing.
pub(super) fn figure(file: &str, prefix: &str, key: &str) -> f64 {
    let entry = file
        .split("- prefix: ")
        .find(|it| it.starts_with(&format!("{prefix:?}")));
    let Some((_, value)) = entry.expect(file).split_once(&format!(" {key}: ")) else {
        return 0.0;
    };
    let mut numbers = value.split(|it: char| !it.is_ascii_digit() && it != '.');
    numbers
        .find(|it| !it.is_empty())
        .expect(file)
        .parse()
        .expect(file)
}

/// Ends a capture as Ctrl-C does, and returns its file.
pub(super) fn interrupt(capture: Child) -> String {
    kill_process(Pid::from_child(&capture), Signal::INT).expect("it runs");
    String::from_utf8(capture.wait_with_output().expect("it ends").stdout).expect("text")
}

/// Goal: a file runs below the tool's prefix, each prefix has its results, each write has its events, and the keys go.
#[test]
fn runs_by_prefix() {
    let cluster = with_file(Cluster::start(1));
    exits(0, &mut cluster.kontiki("ctl put /pods/1 mine"));
    let (run, _) = cluster
        .measure("run w.yaml --scale 2 --total 700 --threads 2 --clean --require put:errors<1");
    assert_eq!(run.workload.rate(), Some("1400/s"));
    assert_eq!(run.count() - run.count_of("watch event"), 700);
    let conflicts: u64 = run.operations.iter().map(|done| done.conflicts).sum();
    let writes = run.count_of("txn of /pods/") - conflicts + run.count_of("create of /pods/");
    assert_eq!(run.count_of("watch event of /pods/"), 2 * writes);
    assert_eq!(
        run.count_of("watch event of <b>=1+1"),
        2 * run.count_of("put")
    );
    assert!((60..140).contains(&run.count_of("lease renew of <b>=1+1")));
    let all = exits(0, cluster.kontiki("ctl get --prefix").arg(""));
    assert_eq!(all, "/pods/1\nmine\n");
}

/// Goal: on an unused cluster, a benchmark has room for keys of a fifth of the quota, and writes them once. Its report opens
/// with the prefixes, and it leaves no history, so that it can be repeated.
#[test]
fn workload_on_an_unused_cluster() {
    for program in [kontiki_program(), etcd_program()] {
        let cluster =
            Cluster::start_program(&program, 1, false, &["--quota-backend-bytes=8000000"]);
        let file = "prefixes: [{prefix: /pods/, keys: 160, value-size: 10KB, txn: 10/s}, {prefix: /b/, keys: 1, get: 10/s}]";
        std::fs::write(cluster.members.home().join("w.yaml"), file).expect("written");
        let line = "benchmark --workload w.yaml --yes --duration 1s --p99-max 1m";
        let text = exits(
            0,
            &mut cluster.load(&format!("{line} --rate-max 40 --out good")),
        );
        contains(&text, "holds at least 2 times this workload");
        let report = cluster.read("good/summary.txt");
        let (opening, rest) = report
            .split_once("\n\nLatency by prefix, at scale 1\n")
            .expect(&report);
        assert!(
            !opening.contains("A typical put") && rest.contains("txn of /pods/"),
            "{report}"
        );
        // The rates add about 75 writes, and a repeated rate 25 more. Each further fill would add 160.
        assert!(
            (161..390).contains(&cluster.metric("etcd_mvcc_put_total")),
            "{text}"
        );
        let outcome: Outcome<Benchmark> =
            serde_json::from_str(&cluster.read("good/result.json")).expect("a result");
        let swaps = &outcome.found.runs[2].operations[0];
        assert!(2 * swaps.conflicts < swaps.count(), "{report}");
        let floor = cluster.metric("etcd_debugging_mvcc_compact_revision");
        assert_eq!(
            floor,
            cluster.metric("etcd_debugging_mvcc_current_revision")
        );
        if program == kontiki_program() {
            let flags = "--rate-max 40 --baseline good --require /b/:p99<1e6x,/pods/:p99<1e-6x";
            let text = exits(1, &mut cluster.load(&format!("{line} {flags}")));
            contains(&text, "/pods/:p99<1e-6x is not met: txn of /pods/ has");
            assert!(!text.contains("1e6x is not met"), "{text}");
        }
        // History alone makes it a cluster in use.
        exits(0, &mut cluster.kontiki("ctl put k 1"));
        exits(0, &mut cluster.kontiki("ctl del k"));
        let text = exits(1, &mut cluster.load(&format!("{line} --push-out-history")));
        contains(&text, "a tenth of the free quota");
    }
}

/// Goal: the printed workload of a subcommand runs as a file, and a wrong file sends nothing.
#[test]
fn printed_workloads() {
    let cluster = Cluster::start(1);
    let file = exits(
        0,
        &mut cluster.load("kube --keys 20 --leases 2 --rate 200 --print-workload"),
    );
    assert_eq!(figure(&file, "kontiki-load/", "txn"), 120.0);
    let save =
        |text: &str| std::fs::write(cluster.members.home().join("w.yaml"), text).expect("written");
    save(&file.replace("txn", "txm"));
    contains(
        &exits(1, &mut cluster.load("run w.yaml")),
        "w.yaml: line 5: txm: unknown key; the most similar one is `txn`",
    );
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 0);
    save(&file);
    assert_eq!(
        exits(0, &mut cluster.load("run w.yaml --print-workload")),
        file
    );
    assert!(
        cluster
            .measure("run w.yaml --saturate --total 100")
            .0
            .count_of("watch event")
            > 0
    );
}

/// Goal: a search names the multiple that holds, or the operation that is too slow.
#[test]
fn multiples() {
    let cluster = Cluster::start(1);
    // Rates that a generator makes on a busy machine too.
    let file = "prefixes: [{prefix: /a/, keys: 9, put: 40/s}, {prefix: /b/, keys: 9, get: 40/s}]";
    std::fs::write(cluster.members.home().join("w.yaml"), file).expect("written");
    let search = "benchmark --workload w.yaml --yes --duration 1s";
    let text = exits(1, &mut cluster.load(&format!("{search} --p99-max 1us")));
    contains(&text, "The cluster does not hold this workload: ");
    contains(&text, " exceed 1 us at p99. A put to the leader takes");
    assert_eq!(exits(0, cluster.kontiki("ctl get --prefix").arg("")), "");
}

/// Goal: a capture finds the proportions, sizes and documents of a running workload, and shows no key.
#[test]
fn captures_a_running_workload() {
    for program in [kontiki_program(), etcd_program()] {
        let cluster = with_file(Cluster::start_program(&program, 1, false, &[]));
        cluster.measure("run w.yaml --total 1");
        let filled = FILE.replace("    keys:", "    fill: false\n    keys:");
        std::fs::write(cluster.members.home().join("w.yaml"), filled).expect("written");
        let (capture, _lines) = started(&mut cluster.load("capture --duration 10m"), "Watching");
        let (run, _) = cluster.measure("run w.yaml --total 2000 --saturate --in-flight 1");
        let file = interrupt(capture);
        contains(&file, "# PARTIAL: interrupted\nprefixes:");
        let [pods, other] = ["kontiki-load/00/", "kontiki-load/01/"].map(|prefix| {
            let file = &file;
            move |key| figure(file, prefix, key)
        });
        // Times depend on the machine, so the rates are compared as counts.
        let count = |name| run.count_of(name) as f64;
        let per_second = (other("put") + other("txn")) / count("put");
        let conflicts: u64 = run.operations.iter().map(|done| done.conflicts).sum();
        let names = file
            .split("- prefix: ")
            .filter_map(|it| it.split('"').nth(1));
        let reads: f64 = names
            .map(|it| figure(&file, it, "get") + figure(&file, it, "range"))
            .sum();
        for (found, expected, tolerance) in [
            (
                (pods("put") + pods("txn")) / per_second,
                count("txn") - conflicts as f64,
                0.1,
            ),
            (pods("create") / per_second, count("create"), 0.1),
            (reads / per_second, count("get"), 0.1),
            (
                (pods("renew") + other("renew")) / per_second,
                count("lease renew"),
                0.1,
            ),
            (
                1.0 / per_second,
                file[2..]
                    .split(' ')
                    .next()
                    .and_then(|it| it.parse().ok())
                    .expect(&file),
                0.1,
            ),
            (pods("value-size"), 3_000.0, 0.1),
            (pods("changed"), 10.0, 0.3),
            (pods("compression"), 3.0, 0.3),
            (other("order"), 1.0, 0.3),
        ] {
            assert!(
                (found / expected - 1.0).abs() < tolerance,
                "{found} for {expected}:\n{file}"
            );
        }
        let exact = [
            other("keys"),
            other("value-size"),
            other("changed"),
            pods("watchers"),
            pods("leases") + other("leases"),
        ];
        assert_eq!(exact, [300.0, 200.0, 0.0, 2.0, 7.0], "{file}");
        assert!(
            file.contains("previous-values: true  # guessed") && !file.contains("/000"),
            "{file}"
        );
        std::fs::write(cluster.members.home().join("w.yaml"), &file).expect("written");
        cluster.measure("run w.yaml --total 100");
    }
}

/// Goal: a capture shows no part that belongs to one record, counts such keys for their parent, and numbers a busy one.
#[test]
fn captures_name_no_record() {
    let cluster = Cluster::start(1);
    let mut random = fastrand::Rng::with_seed(1);
    let mut keys = Vec::new();
    for _ in 0..5_000 {
        keys.push(format!("/sessions/{:032x}/user", random.u128(..)));
    }
    for _ in 0..20 {
        // Some of these tokens read like words.
        let token = String::from_iter((0..24).map(|_| random.lowercase()));
        keys.extend((0..10).map(|field| format!("/tokens/{token}/{field}")));
    }
    for name in ["ann", "bob", "eve"] {
        keys.extend((0..10).map(|field| format!("users/{name}@corp.test/{field}")));
        keys.extend((0..3).map(|field| format!("/teams/{name}/{field}")));
    }
    keys.extend((0..10).map(|pod| format!("/usual/pods/{pod}")));
    let put = |keys: &[String]| {
        block_on(async {
            let client = Client::connect(cluster.members.addresses()[0])
                .await
                .expect("a connection");
            for keys in keys.chunks(100) {
                let put = |key: &String| RequestOp {
                    request: Some(request_op::Request::RequestPut(PutRequest {
                        key: key.clone().into(),
                        ..PutRequest::default()
                    })),
                };
                let txn = TxnRequest {
                    success: keys.iter().map(put).collect(),
                    ..TxnRequest::default()
                };
                client
                    .call::<TxnResponse>(TXN, &txn)
                    .await
                    .expect("written");
            }
        });
    };
    put(&keys);
    let (capture, _lines) = started(&mut cluster.load("capture --duration 10m"), "Watching");
    put(&keys[..100]);
    // The file would fold idle prefixes.
    put(&[5_000, 5_200, 5_210, keys.len() - 1].map(|at| keys[at].clone()));
    for _ in 0..30 {
        put(&keys[100..101]);
    }
    let file = interrupt(capture);
    let names = file
        .lines()
        .filter_map(|line| line.strip_prefix("  - prefix: "));
    let mut found = BTreeMap::<_, f64>::new();
    for name in names.map(|name| name.trim_matches('"')) {
        let prefix = name.split(' ').next().expect(name);
        *found.entry(prefix).or_default() += figure(&file, name, "keys");
    }
    let expected = [
        ("/sessions/", 5_000.0),
        ("/sessions/(1)", 1.0),
        ("/teams/", 9.0),
        ("/tokens/", 200.0),
        ("/usual/pods/", 10.0),
        ("users/", 30.0),
    ];
    assert_eq!(found, expected.into(), "{file}");
    assert_eq!(file.matches("PARTIAL").count(), 1, "{file}");
    std::fs::write(cluster.members.home().join("w.yaml"), &file).expect("written");
    cluster.measure("run w.yaml --total 10 --saturate");
}

/// Starts a proxy that passes only the first `bytes_max` of the responses on each connection. Returns its address.
fn stalling_proxy(member: SocketAddr, bytes_max: u64) -> SocketAddr {
    let listener = free_listener().expect("a port");
    let address = listener.local_addr().expect("bound");
    spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(member).expect("a connection");
            let [mut from, mut to] = [&client, &server].map(|it| it.try_clone().expect("a socket"));
            spawn(move || copy(&mut from, &mut to));
            spawn(move || {
                if copy(&mut server.take(bytes_max), &mut &client).is_ok_and(|it| it < bytes_max) {
                    let _is_closed_already = client.shutdown(std::net::Shutdown::Write);
                }
            });
        }
    });
    address
}

/// Goal: a capture whose watch lags ends by itself as partial, so that the member keeps no backlog for it.
#[test]
fn lagging_captures_end() {
    for program in [kontiki_program(), etcd_program()] {
        let cluster = Cluster::start_program(&program, 1, false, &[]);
        let proxy = stalling_proxy(cluster.members.addresses()[0], 1_000_000);
        let line = format!("capture --duration 24h --endpoints {proxy}");
        let (capture, _lines) = started(&mut cluster.load(&line), "Watching");
        cluster.measure("put --total 20 --value-size 100000 --in-flight 1");
        let output = capture.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(1));
        let file = String::from_utf8_lossy(&output.stdout);
        contains(&file, "# PARTIAL: the watch has lagged");
    }
}

/// Goal: a capture covers every shard, says which members it lacks, and names a missing permission.
#[test]
fn partial_captures() {
    let cluster = Cluster::start_with(3, false, &["--shard-prefixes=/events/"]);
    for key in ["/a/b/secret", "/events", "/events/x/secret", "secret"]
        .map(String::from)
        .into_iter()
        .chain((0..20).map(|it| format!("/{it}")))
    {
        exits(0, &mut cluster.kontiki(&format!("ctl put {key} secret")));
    }
    contains(
        &exits(1, &mut cluster.load("capture --duration 1s")),
        "no operation was observed",
    );
    let first = cluster.members.addresses()[0];
    let capture = || {
        started(
            &mut cluster.load(&format!("capture --duration 10m --endpoints {first}")),
            "Watching",
        )
    };
    let (interrupted, _lines) = capture();
    for _ in 0..3 {
        exits(0, &mut cluster.kontiki("ctl put /a/b/secret secret"));
    }
    let file = interrupt(interrupted);
    contains(
        &file,
        "# PARTIAL: the reads, watchers and leases of the members [\"m",
    );
    assert!(!file.contains("secret"), "{file}");
    assert_eq!(
        ["(other)", "(1)"].map(|it| figure(&file, it, "keys")),
        [23.0, 1.0]
    );

    let (capture, _lines) = capture();
    // The capture of a load without a rate has received events long before that load ends.
    cluster.measure("put --total 500 --in-flight 1");
    drop(cluster);
    let output = capture.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(1));
    contains(
        &String::from_utf8_lossy(&output.stdout),
        "# PARTIAL: the watch ended after",
    );

    let cluster = Cluster::start_secure(1);
    exits(
        0,
        &mut cluster.kontiki("ctl user add app --new-user-password app"),
    );
    let denied = exits(1, &mut cluster.load("capture --duration 1s --user app:app"));
    contains(&denied, "permission denied");
    contains(&denied, "must be allowed to read all keys");
    assert!(!denied.contains("prefixes:"));
}
