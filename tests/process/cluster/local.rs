//! `kontiki local-cluster`: one command starts, watches and ends three members.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::server::{free_local_cluster_ports, free_port};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::group::{get, program, put};

/// A port from which on those of three members are free.
fn first_port() -> u16 {
    free_local_cluster_ports().expect("free ports")[0]
}

/// Goal: it prints how to use the cluster when that serves; a member that dies is named and the others go on; one
/// SIGTERM or SIGHUP ends all of them well, and a second start finds the data again.
#[test]
fn one_command() {
    let home = tempfile::Builder::new()
        .prefix("local $dir's name")
        .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("a directory below target");
    let port = first_port();
    for start in 0..2 {
        // Whoever runs this test may ignore SIGHUP, as nohup does, and children inherit that.
        let mut starter = Command::new("env")
            .arg("--default-signal=HUP")
            .arg(program())
            .arg("local-cluster")
            // Later starts find both.
            .args((start == 0).then_some("--members=3"))
            .args((start == 0).then(|| format!("--port={port}")))
            .arg("--data-dir")
            .arg(home.path())
            .args(["--", "--heartbeat-interval=50", "--election-timeout=500"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let stdout = starter.stdout.take().expect("piped");
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        let (mut pids, mut has_console) = (Vec::new(), false);
        let usage = lines
            .by_ref()
            .inspect(|line| pids.extend(pid(line)))
            .inspect(|line| has_console |= line.starts_with("console: http://127.0.0.1:"))
            .find(|line| line.starts_with("etcdctl "))
            .expect("it says how to use it");
        assert_eq!(pids.len(), 3, "{usage}");
        assert!(has_console);
        assert!(usage.contains(&format!("127.0.0.1:{port},")), "{usage}");
        let addresses = usage.split_whitespace().nth(2).expect("endpoints");
        let addresses: Vec<_> = addresses
            .split(',')
            .map(|address| address.parse().expect("an address"))
            .collect();
        block_on(async {
            let client = Client::connect(addresses[start]).await.expect("served");
            if start == 0 {
                put(&client, "key", "v").await.expect("taken");
            }
            let found = get(&client, "key").await.expect("an answer");
            assert_eq!(found.map(|(value, _)| value).as_deref(), Some("v"));
        });
        if start == 1 {
            signal(pids[1], Signal::KILL);
            let said = lines
                .by_ref()
                .find(|line| line.contains("exited unexpectedly"));
            let said = said.expect("it is noticed");
            assert!(
                said.starts_with("m2 ") && said.contains("the other members keep running"),
                "{said}"
            );
            let restart = lines
                .by_ref()
                .find_map(|line| Some(line.strip_prefix("to start it again: ")?.to_owned()));
            let print_words = format!("printf '%s\\n' {}", restart.expect("a command"));
            let words = Command::new("sh").args(["-c", &print_words]).output();
            let words = String::from_utf8(words.expect("a shell").stdout).expect("text");
            let data_dir = format!("--data-dir={}", home.path().join("m2").display());
            assert!(words.lines().any(|word| word == data_dir), "{words}");
            block_on(async {
                let client = Client::connect(addresses[0]).await.expect("served");
                // A leader that died took what was forwarded to it along.
                while put(&client, "after", "v").await.is_err() {}
            });
        }
        // A terminal that is closed sends the second.
        let end = [Signal::HUP, Signal::TERM][start];
        signal(starter.id(), end);
        let rest: Vec<String> = lines.collect();
        let status = starter.wait().expect("an end");
        assert_eq!(status.success(), start == 0, "{status}: {rest:?}");
        let ended = rest
            .iter()
            .filter(|line| line.contains("exited: exit status: 0"));
        assert_eq!(ended.count(), 3 - start, "{rest:?}");
    }
}

/// Goal: another number of members or another port than the cluster began with is refused in words, and at once.
#[test]
fn other_shape() {
    let home = tempfile::Builder::new()
        .prefix("shape")
        .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("a directory below target");
    let began = "{\"members\":3,\"first_port\":3379}\n";
    std::fs::write(home.path().join("cluster.json"), began).expect("written");
    for flag in ["--members=5", "--port=4379"] {
        let output = Command::new(program())
            .args(["local-cluster", flag, "--data-dir"])
            .arg(home.path())
            .output()
            .expect("it ends");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(
            said.contains(flag) && said.contains("existing cluster in"),
            "{said}"
        );
    }
}

/// Runs a cluster that must fail to start. Returns its error.
fn failed_start(directory: &Path, port: u16, flags: &[&str]) -> String {
    let output = Command::new(program())
        .args(["local-cluster", &format!("-port={port}"), "-data-dir"])
        .arg(directory)
        .args(flags)
        .output()
        .expect("it exits");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(output.stdout.is_empty(), "{output:?}");
    error
}

/// Goal: a client or peer port that is in use is named before anything is created or started.
#[test]
fn port_in_use() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (directory, first) = (home.path().join("cluster"), first_port());
    for port in [first, first + 20_001] {
        let _taken = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        let error = failed_start(&directory, first, &[]);
        let expected = format!("127.0.0.1:{port}: the address is already in use");
        assert!(error.contains(&expected), "{error}");
        assert!(error.contains("--port") && !directory.exists(), "{error}");
    }
}

/// Goal: if one member cannot start, its error is shown and no other member is left running.
#[test]
fn one_member_cannot_start() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    std::fs::write(home.path().join("m2"), "").expect("a file in place of the directory");
    let error = failed_start(home.path(), first_port(), &[]);
    assert!(
        error.contains("stopped: m2 (pid ") && error.contains("is not a directory"),
        "{error}"
    );
    let directory = home.path().to_str().expect("UTF-8");
    for process in std::fs::read_dir("/proc").expect("processes").flatten() {
        let line = std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!line.contains(directory), "still runs: {line}");
    }
}

/// Goal: a cluster that never serves says so, and still ends on SIGTERM, although its probes get no response.
#[test]
#[ignore = "takes a minute; tools/test scale runs it"]
fn slow_start_and_a_signal() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let port = first_port();
    let absent = free_port().expect("a port");
    let mut starter = Command::new(program())
        .args([
            "local-cluster",
            "--members=1",
            &format!("--port={port}"),
            "--data-dir",
        ])
        .arg(home.path())
        .arg("--")
        .arg(format!(
            "--initial-cluster=m1=http://127.0.0.1:{},m2=http://127.0.0.1:{absent}",
            port + 1
        ))
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let stdout = BufReader::new(starter.stdout.take().expect("piped"));
    let mut lines = stdout.lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("does not serve yet")));
    signal(starter.id(), Signal::TERM);
    assert!(lines.all(|line| !line.contains("does not serve yet")));
    assert!(starter.wait().expect("it exits").success());
}

/// Goal: a mistake in the flags of the members is shown on the terminal, not only in their logs.
#[test]
fn invalid_member_flag() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let error = failed_start(home.path(), first_port(), &["--", "--log-levl=info"]);
    assert!(error.contains("did you mean --log-level?"), "{error}");
}

/// The process id in `m1 (pid 17) serves at ...`.
fn pid(line: &str) -> Option<u32> {
    let (_, behind) = line.split_once("(pid ")?;
    behind.split_once(')')?.0.parse().ok()
}

/// Signals a process that was started here and is not reaped yet.
fn signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    kill_process(pid.expect("a process id"), signal).expect("it lives");
}
