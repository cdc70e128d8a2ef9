//! Causes of spikes, with real pauses.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use kontiki_harness::server::etcd_program;
use kontiki_load::result::{ResultFile, RunResult};
use rustix::process::{Pid, Signal, kill_process};

use super::{Cluster, contains};

/// First pause. It outweighs the usual stalls of a busy machine.
const PAUSE: Duration = Duration::from_secs(1);
const GENERATOR: &str = "a pause of the generator or its machine";

/// Returns a run whose result, text and chart each have a long spike with each of these causes.
#[track_caller]
fn with_spikes(cluster: &Cluster, causes: [&str; 2]) -> RunResult {
    let has_all = |run: &RunResult| causes.iter().all(|cause| has_spike(run, cause));
    let mut run = with_pauses(cluster, PAUSE);
    // A pause of the whole machine may take the blame, or fail the read of the recording.
    if !has_all(&run) {
        run = with_pauses(cluster, 5 * PAUSE);
    }
    assert!(has_all(&run), "{:?}", run.tail);
    for cause in causes {
        contains(&cluster.read("out/summary.txt"), cause);
        contains(&cluster.read("out/report.html"), &format!(">{cause}: "));
    }
    run
}

/// Pauses first the member and then the generator during a load, and returns the result.
fn with_pauses(cluster: &Cluster, length: Duration) -> RunResult {
    let mut load = cluster.load("get --serializable --keys 1 --rate 200 --warm-up 0s --duration 10m --timeout 60s --out out");
    let start = Instant::now();
    let mut child = load
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program runs");
    let lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    let mut seconds = lines.map_while(Result::ok).filter_map(|line| {
        line.strip_prefix('[')?
            .split(' ')
            .next()?
            .parse::<u64>()
            .ok()
    });
    let send = |pid: u32, signal| {
        kill_process(Pid::from_raw(pid as i32).expect("a process"), signal).expect("a child")
    };
    seconds.next();
    for pid in [
        cluster.members.running().next().expect("a member").1.pid(),
        child.id(),
    ] {
        send(pid, Signal::STOP);
        std::thread::sleep(length);
        send(pid, Signal::CONT);
        // Earlier lines may wait in the pipe.
        let resumed = start.elapsed().as_secs();
        seconds.find(|second| *second > resumed + 1);
    }
    send(child.id(), Signal::INT);
    child.wait().expect("a child");
    ResultFile::from_json("", &cluster.read("out/result.json"))
        .expect("a result")
        .runs
        .remove(0)
}

fn has_spike(run: &RunResult, cause: &str) -> bool {
    let spikes = &run.tail.as_ref().expect("causes").spikes;
    let mut long = spikes
        .iter()
        .filter(|spike| Duration::from_nanos(spike.latency_ns) > PAUSE / 2);
    long.any(|spike| spike.reason.text == cause)
}

/// Goal: a pause of the member and one of the generator are told apart, also with TLS and passwords.
#[test]
fn pauses_with_kontiki() {
    let cluster = Cluster::start_secure(1);
    with_spikes(&cluster, ["a pause of m1", GENERATOR]);
    contains(
        &cluster.read("out/summary.txt"),
        " slowest gets waited for ",
    );
}

/// Goal: with etcd, the generator notices its own pause, and leaves it in the latencies. No member gets a blame.
#[test]
fn pauses_with_etcd() {
    let cluster = Cluster::start_program(&etcd_program(), 1, false, &[]);
    let run = with_spikes(&cluster, ["an unknown cause", GENERATOR]);
    contains(
        &cluster.read("out/summary.txt"),
        "the generator stood still for ",
    );
    let lateness = run.parts.expect("an open loop").lateness;
    assert!(Duration::from_nanos(lateness.max_ns()) > PAUSE / 2);
    assert!(
        run.tail
            .expect("causes")
            .spikes
            .iter()
            .all(|spike| spike.reason.member.is_none())
    );
}
