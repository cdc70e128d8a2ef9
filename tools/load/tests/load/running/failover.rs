//! Faults and changed timeouts on a running cluster.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use kontiki_load::experiment::Outcome;
use kontiki_load::failover::Failovers;

use super::{Cluster, PASSWORD, contains, exits};

const STOP: &str = "kill -STOP $(cat $FAULT_MEMBER.pid)";
const TRIAL: &str = "failover --trials 1 --before 50ms --after 50ms --interval 20ms";
const SWEEP: &str =
    "--sweep --force --heartbeats 40ms --quiet-phase 0s --loaded-phase 50ms --elections";

/// Stand-ins for the programs of `--ssh`. The one for systemctl kills the tool once a member is stopped.
const PROGRAMS: [(&str, &str); 3] = [
    (
        "ssh",
        r#"while [ "$1" != -- ]; do shift; done; echo Welcome; exec sh -c "$3""#,
    ),
    ("sudo", r#"shift; exec "$@""#),
    (
        "systemctl",
        r#"case "$2 $4" in
        "--signal=STOP it's")
            "$KONTIKI" timeouts show -w json >during
            kill -STOP $(cat $FAULT_MEMBER.pid); kill -KILL -$TOOL ;;
        "--signal=CONT it's") echo healing && kill -CONT $(cat $FAULT_MEMBER.pid) ;;
        esac"#,
    ),
];

/// Writes the process id of each member into a file with its name.
fn write_pids(cluster: &Cluster) {
    for (member, server) in cluster.members.running() {
        let file = cluster.members.home().join(format!("m{}.pid", member + 1));
        std::fs::write(file, server.pid().to_string()).expect("written");
    }
}

fn with_fault(cluster: &Cluster, mut command: Command, fault: &str) -> Command {
    write_pids(cluster);
    command.args([
        "--fault-command",
        fault,
        "--heal-command",
        "echo healing && kill -CONT $(cat $FAULT_MEMBER.pid)",
    ]);
    command
}

/// Returns the keys and the timeouts at all members, after each has applied all entries.
fn state(cluster: &Cluster) -> (String, String) {
    let keys = cluster.variables[0].1.split(',').map(|endpoint| {
        exits(
            0,
            cluster
                .kontiki("ctl get --prefix k --keys-only --command-timeout 60s")
                .env("ETCDCTL_ENDPOINTS", endpoint),
        )
    });
    (
        keys.collect(),
        exits(0, &mut cluster.kontiki("timeouts show -w json")),
    )
}

/// Goal: no trial begins whose probes could exhaust the quota.
#[test]
fn trials_stop_before_the_quota() {
    let cluster = Cluster::start_with(3, false, &["--quota-backend-bytes=1000000"]);
    let mut load = with_fault(&cluster, cluster.load(&format!("{TRIAL} --yes")), STOP);
    contains(&exits(1, &mut load), "stopped before the quota");
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 0);
}

/// Goal: a sweep measures each timeout over TLS with passwords, and leaves neither keys nor its timeouts behind.
#[test]
fn sweep_restores_the_cluster() {
    let cluster = Cluster::start_secure(3);
    let mut load = cluster.load(&format!(
        "{TRIAL} {SWEEP} 400ms,600ms --advice 600ms --present --yes --out out"
    ));
    load.env_remove("ETCDCTL_PASSWORD")
        .args(["--password", PASSWORD]);
    contains(
        &exits(0, &mut with_fault(&cluster, load, STOP)),
        "advice: 600 ms",
    );
    let outcome: Outcome<Failovers> =
        serde_json::from_str(&cluster.read("out/raw.json")).expect("a result");
    assert_eq!(outcome.found.cells.len(), 3);
    assert!(outcome.found.cells[0].present_source.is_some());
    let conclusion = outcome.found.conclusion.as_ref().expect("a conclusion");
    contains(conclusion, "measured on the cluster");
    for part in conclusion.split('`') {
        contains(&cluster.read("out/report.html"), part);
    }
    for cell in &outcome.found.cells {
        let trial = &cell.trials[0];
        assert!(trial.term_after > trial.term_before, "{trial:?}");
        assert_eq!(
            trial
                .clients
                .iter()
                .filter(|view| view.acknowledged > 0)
                .count(),
            3
        );
    }
    contains(&cluster.read("out/report.html"), "advice, 600 ms");
    contains(&cluster.read("out/report.html"), "Clients of each member");
    let (keys, timeouts) = state(&cluster);
    assert!(
        keys.is_empty() && !timeouts.contains("\"set\""),
        "{keys}{timeouts}"
    );
}

/// Goal: after SIGKILL of the tool's process group during a fault by ssh, the member runs again with the old timeouts.
#[test]
fn killed_during_a_fault() {
    let cluster = Cluster::start(3);
    state(&cluster);
    exits(
        0,
        &mut cluster
            .kontiki("timeouts set --heartbeat-interval 70 --election-timeout 1700 --force"),
    );
    let mut load = cluster.command("sh", "-c");
    load.arg(format!(
        "export TOOL=$$ PATH=.:$PATH; exec \"$0\" {TRIAL} {SWEEP} 900ms --yes \"$@\""
    ))
    .arg(env!("CARGO_BIN_EXE_kontiki-load"));
    write_pids(&cluster);
    for (name, script) in PROGRAMS {
        let path = cluster.members.home().join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{script}")).expect("written");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)).expect("executable");
    }
    // Three names of one address count as three hosts. The resolver knows these without a name server.
    for (host, address) in ["127.0.0.1", "localhost", "third.localhost"]
        .iter()
        .zip(cluster.members.addresses())
    {
        load.arg(format!("--endpoints={host}:{}", address.port()));
    }
    load.args(["--ssh", "--fault=stop", "--unit=it's"]);
    // The guards keep stderr open until they have finished.
    let output = load
        .env("KONTIKI", super::kontiki_program())
        .process_group(0)
        .output()
        .expect("it runs");
    assert_eq!(output.status.code(), None, "{output:?}");
    assert_eq!(
        cluster
            .read("during")
            .matches("\"election_ms\":900")
            .count(),
        3
    );
    let (_, timeouts) = state(&cluster);
    assert_eq!(
        timeouts.matches("\"election_ms\":1700").count(),
        3,
        "{timeouts}"
    );
}

/// Goal: nothing changes without consent or with a missing voter, and a fault without an effect is no success.
#[test]
fn rejected_trials() {
    let mut cluster = Cluster::start(3);
    let error = |cluster: &Cluster, flags: &str, fault| {
        exits(
            1,
            &mut with_fault(cluster, cluster.load(&format!("{TRIAL} {flags}")), fault),
        )
    };
    let one = format!("--yes --endpoints {}", cluster.members.addresses()[0]);
    contains(&error(&cluster, "--sweep", STOP), "nothing was changed");
    contains(&error(&cluster, &one, STOP), "name every voter");
    contains(
        &exits(1, &mut cluster.load("failover --yes --ssh=false")),
        "cannot tell them apart",
    );
    assert_eq!(cluster.metric("etcd_mvcc_put_total"), 0);
    contains(
        &error(&cluster, "--yes --heartbeat 1ms --election 5ms", STOP),
        "--force tries it",
    );
    contains(
        &error(
            &cluster,
            "--yes --force --heartbeat 100ms --election 20s",
            "true",
        ),
        "still leads",
    );
    contains(
        &error(&cluster, "--yes", "echo no $FAULT_HOST; false"),
        "no 127.0.0.1",
    );
    cluster.members.servers[2]
        .take()
        .expect("it runs")
        .kill()
        .expect("killed");
    contains(&error(&cluster, "--yes", STOP), "all members serve");
}

/// Goal: `tune --prove` passes its credentials and the fault on, and the tool asks first.
#[test]
fn tune_asks_before_it_proves() {
    let cluster = Cluster::start_secure(3);
    let mut tune = cluster.kontiki("tune --prove --load");
    tune.args([env!("CARGO_BIN_EXE_kontiki-load"), "--password", PASSWORD])
        .env_remove("ETCDCTL_PASSWORD");
    let text = exits(1, &mut with_fault(&cluster, tune, STOP));
    contains(&text, STOP);
    contains(&text, "nothing was changed");
}

/// Goal: timeouts that another operator sets end a sweep and stay, even if the sweep would have tried them next.
#[test]
fn sweep_keeps_timeouts_of_another_operator() {
    let cluster = Cluster::start(3);
    let mut load = cluster.load(&format!("{TRIAL} {SWEEP} 900ms,1700ms --yes"));
    load.env("KONTIKI", super::kontiki_program());
    let set = "timeouts set --heartbeat-interval 40 --election-timeout 1700";
    let fault = format!("\"$KONTIKI\" {set} --force --command-timeout 60s && {STOP}");
    contains(
        &exits(1, &mut with_fault(&cluster, load, &fault)),
        &format!("another operator has run `kontiki {set}`"),
    );
    let (keys, timeouts) = state(&cluster);
    assert_eq!(keys, "");
    assert_eq!(
        timeouts.matches("\"election_ms\":1700").count(),
        3,
        "{timeouts}"
    );
}

/// Goal: `tune --prove` has the timeouts in force measured, and ends with the conclusion of that sweep.
#[test]
fn tune_ends_with_the_measured_conclusion() {
    let cluster = Cluster::start_with(
        3,
        false,
        &["--heartbeat-interval=70", "--election-timeout=1700"],
    );
    state(&cluster);
    // With `--load sh`, the subcommand names this script, which stands in for a sweep of several minutes.
    let script = r#"echo "$@"; echo '{"conclusion": "Keep it."}' >raw.json"#;
    std::fs::write(cluster.members.home().join("failover"), script).expect("written");
    let text = exits(0, &mut cluster.kontiki("tune --prove --load sh --out ."));
    contains(&text, "--present=70ms,1700ms");
    assert!(text.ends_with("\nKeep it.\n"), "{text}");
}
