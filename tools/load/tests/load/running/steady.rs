//! `compare --steady`, which starts its own members.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use kontiki_harness::server::{etcd_program, kontiki_program};
use kontiki_load::result::ResultFile;
use rustix::process::{Pid, Signal, kill_process_group};

use super::{contains, exits};

/// Timeouts that cause no election on an overloaded machine.
const TIMEOUTS: &str = "--heartbeat-interval=100 --election-timeout=3000";

fn command(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki-load"));
    command.arg("compare").args(line.split(' '));
    command.arg("--kontiki").arg(kontiki_program());
    command.arg("--etcd").arg(etcd_program());
    command
}

/// Runs one short pair, checks what all steady runs have in common, and returns the result and the report.
fn compare(command: &mut Command) -> (ResultFile, String) {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let json = home.path().join("result.json");
    command.args("--pairs 1 --keys 20 --warm-up 0s --verbose".split(' '));
    command.arg("--data-dir").arg(home.path());
    let text = exits(0, command.arg("--json").arg(&json));
    let file = ResultFile::read(&json).expect("a result");
    for run in &file.runs {
        let secure = run
            .endpoints
            .iter()
            .filter(|url| url.starts_with("https://"));
        assert_eq!(secure.count(), 3);
        assert!(run.count() > 0);
        assert_eq!(run.count_of("watch event"), 3 * run.count());
        assert!(!run.workload.parameters["compactions"].starts_with('0'));
    }
    (file, text)
}

/// Goal: the open loop runs at half of etcd's saturated rate on both sides, and short runs are reported.
#[test]
fn beside_etcd() {
    let (file, text) = compare(
        command("--steady half,saturated --in-flight 2 --duration 4s")
            .args(["kontiki", "etcd"].map(|side| format!("--{side}-flags={TIMEOUTS}"))),
    );
    let [_, saturated, ours, theirs] = &file.runs[..] else {
        panic!("{text}");
    };
    let half = format!("{:.0}/s", saturated.rate_per_second() / 2.0);
    assert_eq!(
        [ours, theirs].map(|run| run.workload.rate()),
        [Some(half.as_str()); 2]
    );
    assert_eq!(theirs.shard_us_per_put(), None);
    contains(&text, "fewer than 2 checkpoints in 1 of 1 runs");
}

/// Goal: a run is extended until it has its checkpoints, and the shard threads of two builds are compared.
#[test]
fn beside_another_build() {
    let (file, text) = compare(
        command(
            "--steady saturated --in-flight 16 --value-size 65536 --checkpoints 2 --duration 1s",
        )
        .arg(format!(
            "--kontiki-flags={TIMEOUTS} --checkpoint-payload-bytes=1048576"
        ))
        .arg("--other-kontiki")
        .arg(kontiki_program()),
    );
    for run in &file.runs {
        let steady = run.steady.as_ref().expect("a steady run");
        // An overloaded machine may use up all twelve extensions.
        let wanted = if run.duration.as_secs() == 13 { 1 } else { 2 };
        assert!(steady.checkpoints_min() >= Some(wanted), "{text}");
    }
    contains(&text, "CPU per put of the leader's shard thread");
}

/// Goal: flags that cannot work are rejected before a member starts.
#[test]
fn invalid_flags() {
    for (line, expected) in [
        ("--steady saturated --rate 5", "--rate needs --steady half"),
        ("--steady half --rate 0", "--rate must be above zero"),
        ("--steady half --compact-every 0s", "must be at least"),
        ("--steady half --duration 0s", "must be at least"),
        ("--steady half --operations get", "cannot be used with"),
        ("--other-kontiki /nowhere", "--other-kontiki"),
        ("--rate 5", "--steady"),
    ] {
        let output = command(line).output().expect("the program runs");
        assert!(!output.status.success(), "{line}");
        contains(&String::from_utf8_lossy(&output.stderr), expected);
    }
}

/// Goal: Ctrl-C in a terminal does not reach the members, so that the tool ends its run and removes them.
#[test]
fn ctrl_c_spares_the_members() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let mut command = command("--steady saturated --keys 20");
    command.arg("--data-dir").arg(home.path()).process_group(0);
    let mut load = command.stdout(Stdio::null()).spawn().expect("it starts");
    let pid = Pid::from_child(&load);
    let member = loop {
        assert_eq!(load.try_wait().expect("a child"), None);
        let all = procfs::process::all_processes().expect("processes");
        let mut members = all.flatten().filter(|process| {
            let words = process.cmdline().unwrap_or_default();
            words.iter().any(|word| word == "--initial-cluster")
        });
        let own = |stat: &procfs::process::Stat| stat.ppid == pid.as_raw_pid();
        match members.find_map(|process| process.stat().ok().filter(own)) {
            Some(member) => break member,
            None => std::thread::yield_now(),
        }
    };
    kill_process_group(pid, Signal::INT).expect("it runs");
    assert!(!load.wait().expect("it ends").success());
    assert_ne!(member.pgrp, pid.as_raw_pid());
    assert_eq!(home.path().read_dir().expect("a directory").count(), 0);
}
