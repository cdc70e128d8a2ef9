//! Each workload does what it reports, by the counters of the server.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use kontiki_load::result::{OpResult, RunResult};

use super::{Cluster, contains, exits};

const REVISION: &str = "etcd_debugging_mvcc_current_revision";
const PUTS: &str = "etcd_mvcc_put_total";
const READS: &str = "etcd_mvcc_range_total";
const EVENTS: &str = "etcd_debugging_mvcc_events_total";
const GRANTS: &str = "etcd_debugging_lease_granted_total";
const RENEWALS: &str = "etcd_debugging_lease_renewed_total";
const REVOCATIONS: &str = "etcd_debugging_lease_revoked_total";
const EXPIRIES: &str = "etcd_debugging_server_lease_expired_total";

/// Runs a load, and returns it with the growth of these metrics.
fn counted<const N: usize>(
    cluster: &Cluster,
    line: &str,
    names: [&str; N],
) -> (RunResult, [u64; N]) {
    let before = names.map(|name| (name, cluster.metric(name)));
    let (run, _) = cluster.measure(line);
    (
        run,
        before.map(|(name, value)| cluster.metric(name) - value),
    )
}

/// Returns the number of operations of a kind that had neither a miss nor a conflict.
fn effective(run: &RunResult, name: &str) -> u64 {
    let named = run.operations.iter().find(|done| done.name == name);
    named.map_or(0, |done: &OpResult| {
        done.count() - done.misses - done.conflicts
    })
}

/// Goal: a load of one kind has the effect of its name every time. Writes beyond that are its preparation.
#[test]
fn loads_of_one_kind() {
    let cluster = Cluster::start(1);
    for (line, kind, reported, metric, growth) in [
        ("put --keys 50 --total 200", "put", 200, PUTS, 200),
        ("get --keys 50 --total 200", "get", 200, READS, 200),
        (
            "range --keys 20 --range-keys 10 --total 50",
            "range",
            50,
            READS,
            50,
        ),
        (
            "txn --keys 50 --total 50 --in-flight 1",
            "txn",
            50,
            REVISION,
            100,
        ),
        (
            "txn --keys 51 --total 51 --order sequential --threads 2",
            "txn",
            51,
            REVISION,
            102,
        ),
        (
            "delete --keys 10 --total 201 --threads 2",
            "delete",
            201,
            REVISION,
            402,
        ),
        ("delete --keys 100", "delete", 100, REVISION, 200),
        (
            "delete --keys 10 --rate 500 --duration 200ms --warm-up 0s",
            "delete",
            100,
            REVISION,
            200,
        ),
        (
            "watch --watchers 6 --watched-keys 2 --total 50",
            "watch event",
            150,
            EVENTS,
            150,
        ),
        (
            "lease --leases 100 --total 50",
            "lease renew",
            50,
            RENEWALS,
            50,
        ),
        (
            "lease --leases 101 --total 50 --threads 2",
            "lease renew",
            50,
            GRANTS,
            101,
        ),
    ] {
        let (run, [seen]) = counted(&cluster, line, [metric]);
        assert_eq!((effective(&run, kind), seen), (reported, growth), "{line}");
    }
}

/// Goal: in a mix, the operations without a miss or a conflict are exactly those that changed the store.
#[test]
fn mixes_with_misses_and_conflicts() {
    let cluster = Cluster::start(1);
    let line = "mixed --put 1 --txn 2 --delete 2 --keys 5 --total 300";
    let (run, [revisions]) = counted(&cluster, line, [REVISION]);
    let writes: u64 = ["put", "txn", "delete"]
        .iter()
        .map(|kind| effective(&run, kind))
        .sum();
    assert_eq!((run.count(), revisions), (300, 5 + writes));
    assert!(writes < 300);

    let (run, seen) = counted(
        &cluster,
        "kube --keys 50 --total 300",
        [REVISION, RENEWALS, GRANTS],
    );
    assert_eq!(
        seen,
        [
            50 + effective(&run, "txn"),
            run.count_of("lease renew"),
            100
        ]
    );
    assert_eq!(run.count_of("lease grant"), 0);

    let (_, text) = cluster.measure("get --no-fill --prefix none/ --total 20");
    contains(&text, "20 operations found no key");
}

/// Goal: grants, revocations and expiries are those of the server, and renewals that come too late are rejected.
#[test]
fn leases() {
    let cluster = Cluster::start(1);
    let line = "lease --operation grant --leases 10 --total 50 --in-flight 1";
    let (run, seen) = counted(&cluster, line, [GRANTS, REVOCATIONS]);
    let reported = ["lease grant", "lease revoke"].map(|kind| run.count_of(kind));
    assert_eq!((reported, seen), ([30, 20], [30, 20]));
    let line = "lease --operation expire --rate 100 --total 20 --in-flight 1";
    let (run, [seen]) = counted(&cluster, line, [EXPIRIES]);
    assert_eq!((run.count_of("lease expiry"), seen), (10, 10));
    contains(
        &exits(1, &mut cluster.load("lease --rate 10 --ttl 5")),
        "lower --leases",
    );
}

/// Goal: each thread has the watcher that sees its leases expire, also with several connections.
#[test]
fn expiries_with_threads() {
    let cluster = Cluster::start(1);
    let (run, _) = cluster.measure(
        "lease --operation expire --ttl 10 --rate 100 --in-flight 4 --total 40 --duration 60s --threads 2",
    );
    let puts = cluster.metric(PUTS);
    assert!(puts > 0);
    assert_eq!(run.count_of("lease expiry"), puts);
}

/// Goal: three members get the same load from ten connections.
#[test]
fn members_share_the_load() {
    let cluster = Cluster::start(3);
    for line in [
        "put --rate 300 --total 90",
        "put --in-flight 90 --total 90",
        "put --rate 300 --total 90 --threads 2",
    ] {
        let (run, _) = cluster.measure(line);
        let counts = run.members.iter().map(|member| member.requests.count());
        assert_eq!(Vec::from_iter(counts), [30; 3], "{line}");
    }
}

/// Goal: loads run on a kernel before 5.11, and in a container that forbids newer system calls.
#[test]
fn without_epoll_pwait2() {
    /// Number of the system call on x86-64 and AArch64.
    const EPOLL_PWAIT2: i64 = 441;
    let cluster = Cluster::start(1);
    for errno in [rustix::io::Errno::NOSYS, rustix::io::Errno::PERM] {
        // The filter stays with its thread.
        std::thread::scope(|scope| {
            scope.spawn(|| {
                kontiki_harness::sandbox::refuse(EPOLL_PWAIT2, errno.raw_os_error())
                    .expect("a filter");
                assert_eq!(
                    counted(&cluster, "put --rate 200 --total 20", [PUTS]).1,
                    [20]
                );
            });
        });
    }
}

/// Goal: a load compacts only on request, does so while it runs, and rejects a shard that it would leave uncompacted.
#[test]
fn compaction_on_request() {
    const FLOOR: &str = "etcd_debugging_mvcc_compact_revision";
    let cluster = Cluster::start_with(1, false, &["--shard-prefixes=/a/"]);
    cluster.measure("put --total 10");
    exits(0, &mut cluster.kontiki("ctl get k --rev 2"));
    for (flags, error) in [
        ("1s --prefix /a/", "lies in shard 1"),
        ("0s", "at least 100ms"),
    ] {
        contains(
            &exits(
                1,
                &mut cluster.load(&format!("put --total 1 --compact-every {flags}")),
            ),
            error,
        );
    }
    let (run, _) = cluster.measure("put --total 10 --compact-every 1h");
    assert!(run.notes.is_empty(), "{:?}", run.notes);
    contains(
        &exits(1, &mut cluster.kontiki("ctl get k --rev 10")),
        "compacted",
    );
    exits(0, &mut cluster.kontiki("ctl get k --rev 11"));

    let mut command =
        cluster.load("put --rate 100 --warm-up 0s --duration 60s --compact-every 100ms");
    let mut load = command.stderr(Stdio::piped()).spawn().expect("it runs");
    let mut seconds = BufReader::new(load.stderr.take().expect("a pipe")).lines();
    let has_compacted = seconds.any(|_| cluster.metric(FLOOR) > 50);
    load.kill().and_then(|()| load.wait()).expect("it ends");
    assert!(has_compacted);
}
