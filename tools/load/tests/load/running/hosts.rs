//! Generators behind ssh, and the benchmark of a cluster without an inventory.

use std::io::{BufRead as _, BufReader, Lines, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, ChildStderr, Command, Stdio};

use kontiki_harness::server::{etcd_program, kontiki_program};
use kontiki_load::benchmark::Benchmark;
use kontiki_load::experiment::Outcome;
use kontiki_load::result::ResultFile;
use kontiki_stalls::Class;
use rustix::process::{Pid, Signal, kill_process};

use super::access::{check_stops, with_small_quota};
use super::{Cluster, PASSWORD, contains, exits};

/// Stand-in for ssh. Each host is a directory. Its generator has no variable of the cluster, and holds the file `lock`.
const SSH: &str = r#"while [ "$1" != -- ]; do shift; done
cd "$2" 2>/dev/null || { echo "Permission denied" >&2; exit 255; }
echo Welcome; echo $$ >pid; exec 9>lock; flock 9
exec env -i PATH="$PATH" sh -c "exec $3""#;
const ENDLESS: &str = "put --rate 100 --duration 10m --warm-up 0s --json result.json";

/// Returns a load from the hosts a and b.
fn from_hosts(cluster: &Cluster, line: &str) -> Command {
    let home = cluster.members.home();
    std::fs::write(home.join("ssh"), SSH).expect("written");
    for host in ["a", "b"] {
        std::fs::create_dir_all(home.join(host)).expect("made");
    }
    let mut command = cluster.load(line);
    command.args(["--generators=a,b", "--ssh=sh ssh"]);
    if !line.contains("--remote-program") {
        command.args(["--remote-program", env!("CARGO_BIN_EXE_kontiki-load")]);
    }
    command
}

/// Starts a command, and returns it once it has printed a line with `text`.
pub(super) fn started(command: &mut Command, text: &str) -> (Child, Lines<BufReader<ChildStderr>>) {
    let piped = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().expect("the program runs");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    assert!(lines.any(|line| line.is_ok_and(|line| line.contains(text))));
    (child, lines)
}

/// Waits until no generator runs on the hosts.
fn await_exits(cluster: &Cluster) {
    for host in ["a", "b"] {
        exits(
            0,
            &mut cluster.command("flock", &format!("--timeout 120 {host}/lock true")),
        );
    }
}

fn key_count(cluster: &Cluster) -> usize {
    let keys = exits(0, &mut cluster.kontiki("ctl get --prefix k --keys-only"));
    keys.split_whitespace().count()
}

/// Goal: two generators get the secrets from their controller, and share the load. The result has all their samples, and
/// the stages of the members.
#[test]
fn shares_and_merges() {
    let cluster = Cluster::start_secure(3);
    let line =
        "mixed --put 1 --get 1 --rate 300 --total 601 --keys 50 --timeout 60s --clean --out out";
    // On a busy machine, a generator may be late.
    let output = from_hosts(&cluster, line).output().expect("it runs");
    let file = ResultFile::read(&cluster.members.home().join("out/result.json"));
    let run = file.unwrap_or_else(|_| panic!("{output:?}")).runs.remove(0);
    let counts = run.generators.iter().map(|it| it.latency.summary().count);
    assert_eq!(Vec::from_iter(counts), [301, 300]);
    let both = kontiki_load::result::Packed::sum(run.generators.iter().map(|it| &it.latency));
    assert_eq!((run.latency().pack(), run.errors()), (both, 0));
    // One generator has read the metrics, whichever was slower.
    assert!(
        run.members
            .iter()
            .all(|it| !it.readings.is_empty() && !it.settings.is_empty())
    );
    // No operation starts before its time.
    assert!(run.rate_per_second() < 303.0, "{}", run.rate_per_second());
    let classes = Vec::from_iter(run.stages.iter().map(|row| (row.class, row.percent)));
    assert!(
        classes.contains(&(Class::Write, 50.0)) && classes.contains(&(Class::Read, 50.0)),
        "{classes:?}"
    );
    for part in [
        "Generators",
        "Requests around p50",
        "put: latency over time",
        "syncs of the log",
    ] {
        contains(&cluster.read("out/report.html"), part);
    }
    let settings = cluster.read("out/summary.txt");
    assert!(settings.contains("--cert-file") && !settings.contains("--wal-write"));
    assert_eq!(key_count(&cluster), 0);
    await_exits(&cluster);
    for host in ["a", "b"] {
        assert_eq!(exits(0, &mut cluster.command("ls", host)), "lock\npid\n");
    }
}

/// Goal: generators that know nothing of each other stay below the quota together.
#[test]
fn generators_stop_before_the_quota() {
    let cluster = with_small_quota(&kontiki_program(), &[]);
    let mut load = from_hosts(&cluster, "put --total 1000 --value-size 20000");
    check_stops(&cluster, &mut load, "k");
}

/// Goal: 16 generators start behind a jump host that drops logins beyond ten, as sshd does by default.
#[test]
fn behind_a_jump_host() {
    // A login takes a place for a second.
    const JUMP: &str = r#"for place in 0 1 2 3 4 5 6 7 8 9; do
        if flock --nonblock place$place sleep 1; then shift $(($# - 1)); exec sh -c "exec $1"; fi
    done; echo "Connection closed" >&2; exit 255"#;
    let cluster = Cluster::start(1);
    std::fs::write(cluster.members.home().join("jump"), JUMP).expect("written");
    let mut load = cluster.load("put --total 16 --connections 16 --no-metrics --timeout 60s");
    load.args((0..16).map(|host| format!("--generators={host}")));
    load.args([
        "--ssh=sh jump",
        "--remote-program",
        env!("CARGO_BIN_EXE_kontiki-load"),
    ]);
    // On a busy machine, a generator may be late.
    let output = load.output().expect("it runs");
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 16, "{output:?}");
}

/// Goal: a generator has more connections than the soft limit of file descriptors, and than the handshakes that a member
/// with one core takes from one host.
#[test]
fn many_connections() {
    let cluster = Cluster::start_with(1, true, &["--cores=1"]);
    let mut load = cluster.command("prlimit", "--nofile=1024:");
    load.arg(env!("CARGO_BIN_EXE_kontiki-load"));
    load.args("put --total 1100 --clients 1100 --timeout 60s --connect-timeout 60s".split(' '));
    exits(0, &mut load);
    let log = std::fs::read_to_string(&cluster.members.options[0].log).expect("a log");
    assert!(!log.contains("handshake"), "{log}");
}

/// Goal: a refused login, a missing program and a wrong one are named before any load.
#[test]
fn unusable_hosts() {
    let cluster = Cluster::start(1);
    for (flags, error) in [
        ("--generators=c", "cannot log in at c: Permission denied"),
        ("--remote-program=missing", "cannot run missing on a"),
        ("--remote-program=false", "false on a is not version"),
        ("--generators=a", "names a host twice"),
    ] {
        contains(
            &exits(1, &mut from_hosts(&cluster, &format!("put {flags}"))),
            error,
        );
    }
    assert_eq!(key_count(&cluster), 0);
}

/// Goal: with two generators, each put has as many events as with one, and each lease is granted once.
#[test]
fn shares_watchers_and_leases() {
    let cluster = Cluster::start(1);
    let measure = |line: &str| {
        exits(
            0,
            &mut from_hosts(
                &cluster,
                &format!("{line} --total 100 --timeout 60s --json r.json"),
            ),
        );
        ResultFile::read(&cluster.members.home().join("r.json"))
            .expect("a result")
            .runs
            .remove(0)
    };
    for (watched_keys, events) in [(0, 1_200), (1, 1_200), (4, 300)] {
        let run = measure(&format!(
            "watch --watchers 12 --watched-keys {watched_keys}"
        ));
        assert_eq!(run.count_of("watch event"), events, "{watched_keys}");
    }
    assert_eq!(measure("lease --leases 11").count_of("lease renew"), 100);
    assert_eq!(cluster.metric("etcd_debugging_lease_granted_total"), 11);
}

/// Goal: a lost generator is named, ends the other one, and makes the run incomplete.
#[test]
fn lost_generator() {
    let cluster = Cluster::start(1);
    let (mut child, lines) = started(&mut from_hosts(&cluster, ENDLESS), "[1 s");
    let pid = cluster
        .read("b/pid")
        .trim()
        .parse()
        .ok()
        .and_then(Pid::from_raw);
    kill_process(pid.expect("a process"), Signal::KILL).expect("it runs");
    let errors = String::from_iter(lines.map_while(Result::ok));
    assert_eq!(child.wait().expect("it exits").code(), Some(1));
    contains(&errors, "partial result: the generator on b was lost");
    await_exits(&cluster);
}

/// Goal: a step in which the generators lose the cluster is not taken for its limit.
#[test]
fn lost_cluster_ends_a_ramp() {
    let cluster = Cluster::start(1);
    let line = "put --rate 10 --ramp --growth 1.1 --p99-max 5s --duration 1s --warm-up 0s --patience 100ms";
    let (mut child, lines) = started(&mut from_hosts(&cluster, line), ": holds");
    cluster
        .members
        .running()
        .for_each(|(_, member)| member.signal(Signal::KILL));
    let errors = String::from_iter(lines.map_while(Result::ok));
    assert_eq!(child.wait().expect("it exits").code(), Some(1));
    contains(&errors, "the generator on ");
    assert!(
        !errors.contains("does not hold") && !errors.contains("fails once"),
        "{errors}"
    );
}

/// Goal: generators stop by themselves if their controller is killed, or only falls silent.
#[test]
fn lost_controller() {
    let cluster = Cluster::start(1);
    for signal in [Signal::KILL, Signal::STOP] {
        let (mut child, _errors) = started(&mut from_hosts(&cluster, ENDLESS), "[1 s");
        kill_process(Pid::from_child(&child), signal).expect("it runs");
        await_exits(&cluster);
        child.kill().and_then(|()| child.wait()).expect("it exits");
    }
}

fn benchmark(cluster: &Cluster, flags: &str) -> Command {
    let mut command = cluster.load(format!("benchmark --duration 1s --p99-max 1s {flags}").trim());
    command.arg("--kontiki").arg(kontiki_program());
    command
}

fn result(cluster: &Cluster) -> Benchmark {
    let text = cluster.read("kontiki-benchmark/result.json");
    let outcome: Outcome<Benchmark> = serde_json::from_str(&text).expect("a result");
    outcome.found
}

/// Goal: a benchmark writes nothing before the user agrees. It then ends at a tenth of the free quota, keeps the history,
/// and deletes its keys.
#[test]
fn benchmark_keeps_to_its_limits() {
    const QUOTA_BYTES: u64 = 60_000_000;
    let cluster = Cluster::start_with(1, false, &[&format!("--quota-backend-bytes={QUOTA_BYTES}")]);
    exits(0, &mut cluster.kontiki("ctl put old 1"));
    exits(0, &mut cluster.kontiki("ctl put old 2"));
    let size = || cluster.metric("etcd_mvcc_db_total_size_in_bytes");
    let before = size();
    let plan = exits(1, &mut benchmark(&cluster, ""));
    contains(
        &plan,
        "until the next compaction. Continue? [y/N] kontiki-load: nothing was changed",
    );
    assert_eq!(size(), before);

    let text = exits(
        0,
        &mut benchmark(&cluster, "--yes --rate 20 --value-size 10000"),
    );
    for part in [
        "times this hardware's floor",
        "is at least",
        "ended at the limit of writes",
        "The loss of any member stops",
        "above the floor",
    ] {
        contains(&text, part);
    }
    assert!((QUOTA_BYTES / 40..QUOTA_BYTES / 10).contains(&(size() - before)));
    assert_eq!(key_count(&cluster), 0);
    assert_eq!(
        exits(0, &mut cluster.kontiki("ctl get old --rev 2")),
        "old\n1\n"
    );
    let rate_count = result(&cluster).runs[1].steps.len();
    assert!(rate_count > 1);
    let rows = cluster.read("kontiki-benchmark/raw.csv");
    assert_eq!(rows.lines().count(), 1 + rate_count);
    let again = exits(0, &mut cluster.load("report kontiki-benchmark --verbose"));
    assert_eq!(again, cluster.read("kontiki-benchmark/summary.txt"));

    exits(
        0,
        &mut benchmark(&cluster, "--yes --rate 20 --rate-max 20 --compact"),
    );
    contains(
        &exits(1, &mut cluster.kontiki("ctl get old --rev 2")),
        "compacted",
    );
}

/// Goal: a benchmark names what differs from a saved one, also of 0.4.0, and fails for a missed bound or an unfit baseline.
#[test]
fn benchmark_guards_a_fleet() {
    let cluster = Cluster::start(1);
    let run = |code, flags: &str| {
        exits(
            code,
            &mut benchmark(&cluster, &format!("--yes --rate-max 20 {flags}")),
        )
    };
    run(0, "--label old --out good --require p50<1s,rate>5");
    let saved = cluster
        .read("good/result.json")
        .replace("\"--max-txn-ops\": \"128\"", "\"--max-txn-ops\": \"77\"");
    std::fs::write(cluster.members.home().join("good/result.json"), saved).expect("written");
    let text = run(
        0,
        "--label new --baseline good --require p50<1000x,rate>0.5x",
    );
    for part in [
        "new: kontiki-load benchmark",
        "Saved: old 20",
        "--max-txn-ops 77 128",
    ] {
        contains(&Vec::from_iter(text.split_whitespace()).join(" "), part);
    }
    assert!(!text.contains("\nbuild "), "{text}");
    let again = exits(0, &mut cluster.load("report kontiki-benchmark --verbose"));
    assert_eq!(again, cluster.read("kontiki-benchmark/summary.txt"));
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/results/benchmark.json");
    std::fs::copy(released, cluster.members.home().join("released.json")).expect("copied");
    let text = run(
        1,
        "--baseline released.json --require p50<1000x,rate>1000,after-loss<1s",
    );
    for part in [
        "members a, b, c m1",
        "put has no reference",
        "rate>1000 is not met",
        "three members or more",
    ] {
        contains(&Vec::from_iter(text.split_whitespace()).join(" "), part);
    }
    std::fs::write(
        cluster.members.home().join("load.json"),
        ResultFile::new(Vec::new()).to_json(),
    )
    .expect("written");
    for (flags, error) in [
        (
            "--baseline kontiki-benchmark",
            "would overwrite the saved result",
        ),
        (
            "--baseline load.json",
            "not a result that this version of benchmark reads",
        ),
        ("--require p50<2x", "needs --baseline"),
    ] {
        contains(&run(1, flags), error);
    }
}

/// Goal: a benchmark of 9ddc1afb serves as the baseline of a relative bound.
#[test]
fn benchmark_baseline_of_9ddc1afb() {
    // The number of members decides the connections, which are part of the load.
    let cluster = Cluster::start(3);
    let saved = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/results/benchmark-baseline.json"
    );
    let flags = format!("--yes --rate-max 100 --baseline {saved} --require p50<1e6x,p50<1e-6x");
    let text = exits(1, &mut benchmark(&cluster, &flags));
    contains(&text, "p50<1e-6x is not met: put has ");
    contains(&text, "against 15.4 ms");
    assert!(!text.contains("p50<1e6x is not met"), "{text}");
}

/// Goal: neither Ctrl-C nor a kill leaves keys behind.
#[test]
fn interrupted_benchmark() {
    let cluster = Cluster::start(1);
    for signal in [Signal::INT, Signal::KILL] {
        let (mut child, errors) = started(&mut benchmark(&cluster, "--yes --rate 20"), "holds");
        kill_process(Pid::from_child(&child), signal).expect("it runs");
        // The helper that deletes the keys has this pipe too.
        errors.for_each(drop);
        let mut summary = String::new();
        let mut output = child.stdout.take().expect("a pipe");
        output.read_to_string(&mut summary).expect("text");
        assert!(!child.wait().expect("it exits").success());
        assert_eq!(
            summary.contains("partial result: interrupted"),
            signal == Signal::INT,
            "{summary}"
        );
        assert_eq!(key_count(&cluster), 0);
    }
}

/// Goal: a cluster that compacts by revision needs a flag, and so does an etcd, which does not tell. The report of an etcd
/// has no stages.
#[test]
fn benchmark_spares_the_history() {
    let flags = [
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=100",
    ];
    let cluster = Cluster::start_with(1, false, &flags);
    exits(0, &mut cluster.kontiki("ctl put used 1"));
    contains(
        &exits(1, &mut benchmark(&cluster, "--yes")),
        "m1 compacts by revision",
    );
    let etcd = Cluster::start_program(&etcd_program(), 1, false, &[]);
    exits(0, &mut etcd.kontiki("ctl put used 1"));
    contains(
        &exits(1, &mut benchmark(&etcd, "--yes")),
        "does not tell whether it compacts by revision",
    );
    exits(
        0,
        &mut benchmark(&etcd, "--yes --push-out-history --rate-max 20"),
    );
    let report = etcd.read("kontiki-benchmark/summary.txt");
    contains(&report, "The floor of the hardware is unknown");
    assert!(
        report.contains("A put to the leader takes") && !report.contains("Where the time goes")
    );
}

/// Goal: a write of another client ends the search on an unused cluster, and its history stays, also if its key is gone.
#[test]
fn benchmark_yields_to_another_client() {
    let cluster = Cluster::start(1);
    let (child, _lines) = started(&mut benchmark(&cluster, "--yes --rate 20"), "holds");
    let put = exits(0, &mut cluster.kontiki("ctl put other 1 -w fields"));
    exits(0, &mut cluster.kontiki("ctl del other"));
    let text = String::from_utf8(child.wait_with_output().expect("it ends").stdout).expect("text");
    contains(&text, "ended at a write of another client");
    contains(&text, "the history of the last rate stays");
    let revision = put
        .lines()
        .find_map(|line| line.strip_prefix("\"Revision\" : "));
    let get = format!("ctl get other --rev {}", revision.expect(&put));
    assert_eq!(exits(0, &mut cluster.kontiki(&get)), "other\n1\n");
    assert_eq!(key_count(&cluster), 0);
}

/// Goal: a v2 key, or a key in another shard, makes a cluster one in use.
#[test]
fn benchmark_sees_all_keys() {
    let plan = |cluster: &Cluster| exits(1, &mut benchmark(cluster, ""));
    let cluster = Cluster::start_with(1, false, &["--shard-prefixes=/a/"]);
    contains(&plan(&cluster), "the cluster is unused");
    exits(0, &mut cluster.kontiki("ctl put /a/1 1"));
    contains(&plan(&cluster), "a tenth of the free");

    let cluster = Cluster::start_with(1, false, &["--enable-v2"]);
    contains(&plan(&cluster), "the cluster is unused");
    let mut socket = TcpStream::connect(cluster.members.addresses()[0]).expect("a connection");
    let put = b"PUT /v2/keys/a?value=1 HTTP/1.0\r\nContent-Length: 0\r\n\r\n";
    socket.write_all(put).expect("sent");
    contains(
        &std::io::read_to_string(socket).expect("a response"),
        "201 Created",
    );
    contains(&plan(&cluster), "a tenth of the free");
}

/// Goal: a flag that needs an inventory, and a user that may not write, are rejected before the plan.
#[test]
fn benchmark_checks_first() {
    let mut cluster = Cluster::start_secure(1);
    for flag in ["--fail-leader", "--load-disks"] {
        let mut command = benchmark(&cluster, &format!("--yes --endpoints 127.0.0.1:1 {flag}"));
        contains(&exits(1, &mut command), "need an inventory");
    }
    let mut add = cluster.kontiki("ctl user add bob --new-user-password");
    exits(0, add.arg(PASSWORD));
    cluster.variables.push(("ETCDCTL_USER", "bob".into()));
    let text = exits(1, &mut benchmark(&cluster, "--yes"));
    contains(&text, "must be allowed to write");
    assert!(!text.contains("Target"), "{text}");
}
