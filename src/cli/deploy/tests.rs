//! Inventories and plans. `tests/compat/go/hosts` performs plans on real hosts.

use std::path::Path;

use clap::Parser as _;
use kontiki_client::ClientError;
use kontiki_client::metrics::Metrics;
use kontiki_etcd::api::pb::etcdserverpb::Member;
use kontiki_etcd::api::pb::kontiki::TimeoutsResponse;
use kontiki_host::absence::Absence;

use super::plan::{Facts, Plan, Staged};
use super::report::Report;
use super::*;

const WELL: &str = "voter data serves current";
const JOIN: &str = "Install Preflight Add Start Promote AwaitMember";
const ACTIVATE: &str = "Activate Start AwaitMember";
const PACKAGE: &str = "Package Check Preflight";
const INSTALL: &str = "Install Check Preflight";
const UPDATE: &str = "AwaitAll Update";

fn read(hosts: &str) -> Result<Inventory, inventory::Fault> {
    let text = format!("cluster: test\npackage: k.deb\nhosts:\n{hosts}");
    Inventory::read(text.as_bytes(), Path::new("site/inventory.yaml"))
}

/// Returns the plan or its error for the hosts a, b and so on. Each host is a list of its properties.
fn plan(states: &[&str], flags: &str) -> String {
    let line = |(name, state): (char, &&str)| {
        format!(
            "- {{name: {name}, address: 127.0.0.{}, retired: {}}}\n",
            name as u8,
            state.contains("retired")
        )
    };
    let inventory = read(&('a'..).zip(states).map(line).collect::<String>()).unwrap();
    let (mut hosts, mut members) = (Vec::new(), Vec::new());
    for (host, state) in inventory.hosts.iter().zip(states) {
        let has = |word| state.contains(word);
        if has("voter") || has("learner") {
            members.push(Member {
                peer_ur_ls: vec![host.peer_url()],
                is_learner: has("learner"),
                ..Member::default()
            });
        }
        let facts = Facts {
            is_unreachable: has("unreachable"),
            is_updating: has("updating"),
            needs_renewal: has("renewal"),
            is_installed: has("data"),
            is_current: has("current"),
            is_prepared: has("prepared"),
            has_started: has("started"),
            has_data: has("data"),
            lacks_log: has("no-log"),
            absence: has("deleted").then_some(Absence::Deleted),
            is_abandoned: has("abandoned"),
            is_running: has("running") || has("serves"),
            serves: has("serves"),
            staged: has("staged").then_some(if has("other") {
                Staged::ByAnother
            } else {
                Staged::ByThisCommand
            }),
            is_restored: has("restored"),
            leads: has("leads"),
        };
        hosts.extend((!has("unlisted")).then_some((host, facts)));
    }
    let members = || {
        (!members.is_empty())
            .then_some(members)
            .ok_or(ClientError::Late)
    };
    let arguments = Arguments::parse_from(format!("deploy file {flags}").split_whitespace());
    let plan = match (&arguments.recover, &arguments.restore) {
        (Some(name), _) => Plan::recover(&hosts, name, members().is_ok()),
        (_, Some(source)) => Plan::restore(&hosts, source.to_str().unwrap().strip_suffix(":/f")),
        _ => Plan::new(&hosts, states[0].contains("founded"), members, &arguments),
    };
    let plan = match plan {
        Ok(plan) => plan,
        Err(error) => return format!("{error:?}").replace('"', ""),
    };
    let mut words = Vec::new();
    for steps in plan.steps.chunk_by(|a, b| a.0.name == b.0.name) {
        words.push(format!("{}:", steps[0].0.name));
        words.extend(steps.iter().map(|(_, step)| format!("{step:?}")));
    }
    words.extend(
        plan.fault
            .map(|fault| format!("{fault:?}").replace('"', "")),
    );
    words.join(" ")
}

#[track_caller]
fn check(states: &[&str], flags: &str, expected: &str) {
    assert_eq!(plan(states, flags), expected);
}

/// Goal: repairs come before restarts and the leader last. A dead member leaves before a join, a live member after it.
#[test]
fn order_keeps_the_majority() {
    check(
        &["voter data serves leads", "voter data serves", "voter data"],
        "",
        &format!("b: Check a: Check c: Install Start AwaitMember b: {UPDATE} a: {UPDATE}"),
    );
    check(
        &[WELL, "", "voter retired"],
        "",
        &format!("c: Remove b: {JOIN}"),
    );
    check(
        &["voter data serves retired", ""],
        "",
        &format!("b: {JOIN} a: AwaitAll Remove Uninstall"),
    );
}

/// Goal: `--restart` starts each member once, stopped members first and the leader last.
#[test]
fn restart_takes_turns() {
    let restart = "AwaitAll Start AwaitMember";
    check(
        &[
            &format!("{WELL} leads"),
            WELL,
            "voter data serves",
            "voter data",
        ],
        "--restart",
        &format!("c: Check d: Install Start AwaitMember b: {restart} c: {UPDATE} a: {restart}"),
    );
}

/// Goal: a second run continues an interrupted bootstrap, join or retirement, and repeats nothing.
#[test]
fn interrupted_runs_continue() {
    check(
        &["prepared"],
        "",
        "a: Install Preflight Bootstrap Start AwaitMember",
    );
    check(
        &["data running", "prepared", ""],
        "",
        "b: Install Start AwaitMember",
    );
    check(
        &[WELL, "", "learner data"],
        "",
        &format!("c: {JOIN} b: {JOIN}"),
    );
    check(&[WELL, "voter data updating"], "", "b: Update");
    check(&[WELL, "data retired"], "", "b: Uninstall");
    check(&[WELL, "retired"], "--rejoin a --delete-data", "");
}

/// Goal: without a flag, no plan drops a member or data, or puts an empty cluster in the place of a lost cluster.
#[test]
fn losses_need_a_flag() {
    check(&["started", ""], "", "AllDataLost");
    check(&["retired", ""], "", "AllDataLost");
    check(
        &["data running", "data retired"],
        "--delete-data",
        "NoMajority(Late)",
    );
    check(
        &[WELL, "voter unlisted"],
        "",
        "Unlisted(https://127.0.0.98:2380)",
    );
    check(&[WELL, "data"], "--delete-data", "DataStale(b, b)");
    check(&[WELL, "voter"], "", "DataLost(b, b)");
    check(&[WELL, "voter", "data"], "", "DataLost(b, b,c)");
    check(&[WELL, "voter", "data"], "--rejoin b", "DataStale(c, b,c)");
    check(
        &[WELL, "voter", "voter"],
        "--rejoin b,c",
        &format!(
            "b: CheckLayout c: CheckLayout b: Remove c: Remove b: SetAside c: SetAside b: {JOIN} c: {JOIN}"
        ),
    );
    check(
        &[WELL, "voter"],
        "--rejoin b",
        &format!("b: CheckLayout Remove SetAside {JOIN}"),
    );
    check(&[WELL], "--remove", "a: Uninstall");
    check(&[WELL], "--remove --delete-data", "a: Uninstall DeleteData");
}

/// Goal: data whose log disk is missing is given up only with `--rejoin`.
#[test]
fn missing_log_needs_a_flag() {
    check(&[WELL, "no-log"], "", "DataStale(b, b)");
    check(&[WELL, "learner no-log"], "", "DataLost(b, b)");
    check(
        &[WELL, "no-log"],
        "--rejoin b",
        &format!("b: CheckLayout SetAside {JOIN}"),
    );
    check(
        &["data", "no-log abandoned", "no-log"],
        "--recover a",
        "LogDisk(b,c)",
    );
}

/// Goal: no plan restarts a member that runs without its files, but other members are still repaired.
#[test]
fn member_without_files_keeps_running() {
    let (gone, error) = ("voter serves current deleted", "DataGone(b, Deleted)");
    check(&[WELL, gone], "--restart", error);
    check(&[WELL, "voter serves deleted"], "", error);
    check(&[WELL, "voter data running deleted"], "", error);
    check(&["started", "running deleted"], "", error);
    check(&[gone, gone, gone], "--restart", "DataGone(a, Deleted)");
    check(
        &["voter data serves", "voter serves deleted", "voter data"],
        "",
        &format!("c: Install Start AwaitMember {error}"),
    );
    check(
        &[WELL, "voter serves deleted", "voter"],
        "--rejoin c",
        &format!("c: CheckLayout Remove SetAside {JOIN} {error}"),
    );
    check(
        &[WELL, "voter running deleted"],
        "--rejoin b",
        &format!("b: CheckLayout Remove SetAside {JOIN}"),
    );
    let advice = |absence| Error::DataGone("b".into(), absence).to_string();
    assert!(advice(Absence::Deleted).contains("--rejoin b"));
    assert!(!advice(Absence::Renamed).contains("--rejoin"));
}

/// Goal: a founded cluster is bootstrapped again only while all hosts still wait for their first start.
#[test]
fn reinstalled_hosts_are_not_new() {
    check(&["founded", ""], "", "AllDataLost");
    check(&["founded", "prepared"], "", "AllDataLost");
    let advice = "after a failed first start, run --remove --delete-data";
    assert!(Error::AllDataLost.to_string().contains(advice));
    check(&["founded prepared started"], "", "AllDataLost");
    check(
        &["founded prepared"],
        "",
        "a: Install Preflight Bootstrap Start AwaitMember",
    );
}

/// Goal: settings of a host win, and the package lies beside the inventory.
#[test]
fn inventory_is_read() {
    let inventory = read(
        "- {name: a, address: '::1', settings: {cores: 2}}\nsettings: {cores: 1, pre-vote: true}",
    )
    .unwrap();
    assert_eq!(inventory.package, Path::new("site/k.deb"));
    let flags = inventory.flags(&inventory.hosts[0]);
    for flag in [
        "--cores=2",
        "--pre-vote=true",
        "--listen-peer-urls=https://[::1]:2380",
    ] {
        assert!(flags.contains(&flag.into()), "{flags:?}");
    }
}

/// Goal: one host runs the continuous backup, which reads from all members. Its credentials lie beside the inventory.
#[test]
fn continuous_backup_is_read() {
    let inventory = read(
        "- {name: a, address: 127.0.0.1}\n- {name: b, address: 127.0.0.2}\n- {name: c, address: 127.0.0.3, retired: true}\n\
         continuous-backup: {host: b, archive: 's3://x/y', credentials: keys, settings: {retention: 168h, debug: true}}",
    )
    .unwrap();
    assert!(
        inventory
            .continuous_backup_on(&inventory.hosts[0])
            .is_none()
    );
    let continuous = inventory.continuous_backup_on(&inventory.hosts[1]).unwrap();
    assert_eq!(continuous.credentials, Some("site/keys".into()));
    let command = continuous.arguments(&inventory).join(" ") + " ";
    for words in [
        "backup --follow s3://x/y ",
        "--endpoints=https://127.0.0.1:2379,https://127.0.0.2:2379 ",
        "--retention=168h ",
        "--s3-credentials=/etc/kontiki/s3-credentials ",
    ] {
        assert!(command.contains(words), "{command}");
    }
}

/// Goal: an inventory may be saved as Windows does, and may have YAML's spellings of booleans and numbers.
#[test]
fn inventory_in_other_spellings_is_read() {
    let text = "\u{feff}cluster: test\r\npackage: k.deb\r\nssh-options:\r\nbackup:\r\nclients: ~\r\nhosts:\r\n\
                - {name: no, address: 127.0.0.1, retired: no, peer-port: '2480', settings: }\r\n\
                settings: {enable-v2: yes, console: FALSE, pre-vote: Off, quota-backend-bytes: 8e9, max-txn-ops: 1_000, cors: no}\r\n";
    let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [Vec::from(text), little, big] {
        let inventory = Inventory::read(&bytes[..], Path::new("inventory.yaml")).unwrap();
        let flags = inventory.flags(&inventory.hosts[0]);
        for flag in [
            "--name=no",
            "--enable-v2=true",
            "--console=false",
            "--pre-vote=false",
            "--quota-backend-bytes=8000000000",
            "--max-txn-ops=1000",
            "--cors=no",
            "--listen-peer-urls=https://127.0.0.1:2480",
        ] {
            assert!(flags.contains(&flag.into()), "{flags:?}");
        }
    }
}

/// Goal: credentials that PowerShell has saved reach the host as plain text.
#[test]
fn credentials_in_utf_16_are_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "[default]\naws_access_key_id = a\naws_secret_access_key = b\n";
    let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let bytes = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(&file, bytes).unwrap();
    let inventory = single(&format!(
        "continuous-backup: {{host: a, archive: 's3://b/p', credentials: {}}}",
        file.path().display()
    ));
    let credentials = files::read_credentials(&inventory).unwrap();
    assert_eq!(credentials.s3.as_deref(), Some(text));
}

/// Goal: each mistake in an inventory is named.
#[test]
fn mistakes_are_named() {
    for (more, expected) in [
        ("- {name: b, address: 127.0.0.1}", "a and b have the same"),
        ("- {name: ../b, address: 127.0.0.2}", "is not a valid name"),
        ("- {name: b, address: 0.0.0.0}", "not the address"),
        ("- {name: b, address: b}", "IP address"),
        (
            "root-password-file: a\nsettings: {root-password-file: /b}",
            "reserved",
        ),
        (
            "- {name: b, address: 127.0.0.2, peer-address: 127.0.0.1}",
            "a and b have the same",
        ),
        (
            "- {name: b, address: 127.0.0.2, peer-address: '::'}",
            "not the address",
        ),
        (
            "- {name: b, address: 127.0.0.2, peer-address: 127.0.1.2}",
            "host a: add a peer-address",
        ),
        ("client-port: 2380", "must differ"),
        ("peer-port: 443", "from 1024 on"),
        ("log-disk:\n", "the value is missing"),
        ("root-password-file:\n", "the value is missing"),
        ("log-disk: log", "absolute path"),
        ("log-disk: /dev/sdb", "mount point"),
        ("log-disk: /var/lib", "outside /var/lib/kontiki"),
        ("settings: {wal-dir: /log}", "use the key log-disk"),
        (
            "clients: [{name: b, address: 127.0.0.2, client-port: 3000}]",
            "a client host takes no",
        ),
        ("setings: {}", "unknown field"),
        ("settings: {name: b}", "reserved"),
        ("settings: {force-new-cluster: true}", "reserved"),
        ("settings: {election-timeout: 20}", "--heartbeat-interval"),
        ("settings: {cors: \"a\\nb\"}", "control character"),
        (
            "settings:\n  cores:\n",
            "line 6, \"cores:\": the value is missing",
        ),
        ("- {name: , address: 127.0.0.2}", "the value is missing"),
        ("backup: {schedule: daily, keep: }", "write a whole number"),
        ("settings: {cors: [a, b]}", "with commas"),
        ("ssh-options: -v", "write a list"),
        ("settings: {pre-vote: perhaps}", "not true or false"),
        ("backup: {schedule: daily, keep: 0}", "nonzero"),
        ("continuous-backup: {host: b, archive: /b}", "name a host"),
        (
            "continuous-backup: {host: a, archive: /var/lib/kontiki/data/b}",
            "would be deleted",
        ),
        ("continuous-backup: {host: a, archive: b}", "absolute path"),
        (
            "continuous-backup: {host: a, archive: /var//lib/./kontiki/data}",
            "would be deleted",
        ),
        (
            "continuous-backup: {host: a, archive: /b/../etc}",
            "without `..`",
        ),
        ("continuous-backup: {host: a, archive: /usr/b}", "read-only"),
        (
            "continuous-backup: {host: a, archive: 's3://b//c', credentials: c}",
            "invalid target",
        ),
        (
            "continuous-backup: {host: a, archive: 's3://b', credentials: c, settings: {s3-endpoint: 'd:9000'}}",
            "invalid S3 endpoint",
        ),
        (
            "continuous-backup: {host: a, archive: \"s3://k:s@b\\n\", credentials: c}",
            "contains an @",
        ),
        (
            "continuous-backup: {host: a, archive: /b, settings: {password: c}}",
            "reserved",
        ),
        (
            "continuous-backup: {host: a, archive: 's3://b'}",
            "needs `credentials`",
        ),
        (
            "continuous-backup: {host: a, archive: \"/b\\nc\"}",
            "control character",
        ),
        (
            "continuous-backup: {host: a, archive: /b, settings: {endpoints: c}}",
            "reserved",
        ),
        (
            "continuous-backup: {host: a, archive: /b, settings: {retention: long}}",
            "invalid value 'long' for '--retention",
        ),
        (
            "continuous-backup: {host: a, archive: /b, settings: {retension: 1h}}",
            "unexpected argument '--retension'",
        ),
    ] {
        let fault = read(&format!("- {{name: a, address: 127.0.0.1}}\n{more}"))
            .err()
            .expect(more);
        assert!(fault.to_string().contains(expected), "{fault}");
    }
    assert!(matches!(read(" []"), Err(inventory::Fault::Empty)));
}

/// Goal: the other hosts have a plan while a host is down, but that host is never taken for empty.
#[test]
fn unreachable_host_gets_no_steps() {
    check(
        &["voter data serves", "voter unreachable"],
        "--rejoin b",
        &format!("a: Check {UPDATE}"),
    );
    check(&["", "unreachable"], "", "");
}

/// Goal: no data moves before the backup has been read. A repeated restore keeps the cluster that it has started.
#[test]
fn restore_continues() {
    check(
        &[WELL, "", "data retired"],
        "--restore f",
        &format!("a: {PACKAGE} b: {PACKAGE} a: Stage Install c: SetAside a: {ACTIVATE}"),
    );
    check(
        &["data", "staged"],
        "--restore f",
        &format!("a: {PACKAGE} b: {PACKAGE} Stage Install a: SetAside b: {ACTIVATE}"),
    );
    check(
        &["data", "data"],
        "--restore b:/f",
        &format!("a: {PACKAGE} b: {PACKAGE} Stage Install a: SetAside b: {ACTIVATE}"),
    );
    check(&["staged", "data"], "--restore b:/f", "Unfinished(a)");
    check(&["data restored", ""], "--restore f", "");
    check(&["staged", ""], "", "Unfinished(a)");
}

/// Goal: only a cluster whose majority is lost is recovered, and only from data that exists.
#[test]
fn recovery_needs_a_loss() {
    let recover = |states: &[&str], expected: &str| check(states, "--recover a", expected);
    recover(
        &["data", "data", "retired", "retired", "started"],
        &format!(
            "a: {INSTALL} b: {INSTALL} e: {INSTALL} a: Stop b: Stop a: Stage b: SetAside e: SetAside a: {ACTIVATE}"
        ),
    );
    recover(&["staged", "retired", "retired"], &format!("a: {ACTIVATE}"));
    recover(&["data", "voter retired", "voter retired"], "");
    recover(&["data serves", "", ""], "");
    recover(&["data", "data running", "retired"], "MajorityHasData");
    recover(&["data", "data", "retired", ""], "MajorityHasData");
    recover(
        &["data", "retired", ""],
        &format!("a: {INSTALL} c: {INSTALL} a: Stop Stage {ACTIVATE}"),
    );
    check(
        &["data", "data abandoned"],
        "--recover a --rejoin b",
        &format!("a: {INSTALL} b: {INSTALL} a: Stop Stage b: SetAside a: {ACTIVATE}"),
    );
    recover(&["started", "data", "retired"], "NoLog(a)");
    recover(&["data", "staged", "retired"], "Unfinished(b)");
    recover(&["other staged", "", ""], "Unfinished(a)");
}

/// Goal: two clusters that both serve never pass for one, and a stopped host of another cluster must leave or rejoin.
#[test]
fn second_cluster_is_rejected() {
    for (id, serves, retired, rejoin, is_valid) in [
        (1, true, false, None, true),
        (2, true, false, Some("b"), false),
        (2, true, true, None, false),
        (2, false, false, None, false),
        (2, false, false, Some("b"), true),
        (2, false, true, None, true),
    ] {
        let hosts = single(&format!(
            "- {{name: b, address: 127.0.0.2, retired: {retired}}}"
        ))
        .hosts;
        let reports = [1, id].map(|id| Report(format!(r#"identity {{"cluster":"{id}"}}"#)));
        for first_serves in [true, false] {
            let facts = [first_serves, serves].map(|serves| Facts {
                serves,
                ..Facts::default()
            });
            let states = [0, 1].map(|index| (&hosts[index], facts[index], &reports[index]));
            assert_eq!(
                checks::one_cluster(&states, rejoin.map(String::from).as_slice()).is_ok(),
                is_valid,
                "{first_serves} {id} {serves} {retired} {rejoin:?}"
            );
        }
    }
}

fn single(more: &str) -> Inventory {
    read(&format!("- {{name: a, address: 127.0.0.1}}\n{more}")).unwrap()
}

fn files_of(pki: &Path, more: &str, credentials: &str) -> Vec<(&'static str, String)> {
    let (inventory, certificates) = (single(more), Certificates::open(pki).unwrap());
    files::of_host(
        &inventory,
        &certificates,
        &files::Credentials {
            s3: Some(credentials.into()),
            ..files::Credentials::default()
        },
        &inventory.hosts[0],
    )
    .unwrap()
}

/// Returns the report of a host that was deployed with these lines of an inventory.
fn deployed(pki: &Path, more: &str) -> Report {
    let mut report = String::from("package 1\n");
    for (path, text) in files_of(pki, more, "key=old") {
        report += &format!("file {}  {path}\n", files::digest(&text));
        report.extend(text.lines().map(|line| format!("{path} {line}\n")));
    }
    Report(report)
}

/// Goal: a plan has old and new values as the operator wrote them, and no secret.
#[test]
fn differences_have_values() {
    let pki = tempfile::tempdir().unwrap();
    let old = "settings: {cores: 1}\nbackup: {schedule: daily, keep: 1}\n\
               continuous-backup: {host: a, archive: 's3://old', credentials: c}";
    let report = deployed(pki.path(), old);
    assert!(differences::between(&report, "1", &files_of(pki.path(), old, "key=old")).is_empty());
    let new = old.replace("daily", "weekly").replace("old", "new");
    let new = new.replace(
        "cores: 1",
        r#"cores: 2, audit-log: '/a "$%\', cors: 'http://u:p@h'"#,
    );
    assert_eq!(
        differences::between(&report, "2", &files_of(pki.path(), &new, "key=new")),
        [
            "package: 1 -> 2",
            r#"audit-log: (default) -> /a "$%\"#,
            "cores: 1 -> 2",
            "cors: (default) -> (hidden)",
            "kontiki-follower.service: archive: s3://old -> s3://new",
            "s3-credentials: replaced",
            "kontiki-backup.timer: OnCalendar: daily -> weekly",
        ]
    );
}

/// Goal: no run goes on beside a running member before 0.5.0. Its metric counts, or else the installed program.
#[test]
fn upgrades_need_a_recent_cluster() {
    let inventory = single("");
    for (running, installed, is_running, is_accepted) in [
        (Some("0.5.0"), "0.4.0", true, true),
        (Some("0.10.0"), "0.10.0", true, true),
        (Some("0.4.0"), "0.5.0", true, false),
        (None, "0.5.0", true, true),
        (None, "0.1.0", true, false),
        (None, "0.4.0", false, true),
    ] {
        let state = survey::State {
            host: &inventory.hosts[0],
            facts: Facts {
                is_running,
                ..Facts::default()
            },
            report: Report(format!("version {installed}\n")),
            differences: Vec::new(),
            status: None,
            timeouts: None,
            metrics: running
                .map(|version| Metrics(format!("kontiki_version{{version=\"{version}\"}} 1\n"))),
            health: survey::Health::Healthy,
        };
        let outcome = upgrade::check(&[state]);
        assert_eq!(outcome.is_ok(), is_accepted, "{running:?} {installed}");
    }
}

/// Goal: a limit cannot fall below the data, but a full cluster can keep or raise its limit.
#[test]
fn limits_leave_room() {
    let pki = tempfile::tempdir().unwrap();
    for (old, new, plain_bytes, is_valid) in [
        ("", "quota-backend-bytes: 8", 0, false),
        ("", "memory-budget-bytes: 2e8", 1 << 30, false),
        (
            "",
            "memory-budget-bytes: 5e8, quota-backend-bytes: 3e10",
            1 << 30,
            true,
        ),
        ("", "quota-backend-bytes: 1e9", 1 << 20, true),
        ("quota-backend-bytes: 8e9", "", 3 << 30, false),
        (
            "quota-backend-bytes: -1",
            "quota-backend-bytes: 1e9",
            3 << 30,
            false,
        ),
        (
            "quota-backend-bytes: 1e9",
            "quota-backend-bytes: 2e9",
            3 << 30,
            true,
        ),
        ("", "", 3 << 30, true),
        ("", "max-request-bytes: 10", 0, false),
        ("", "max-request-bytes: 1024", 3 << 30, true),
        ("", "max-txn-ops: 0", 0, false),
        ("", "quota-backend-bytes: 3e9", 5 << 30, true),
    ] {
        let report = deployed(pki.path(), &format!("settings: {{{old}}}"));
        let inventory = single(&format!("settings: {{{new}}}"));
        let data = checks::DataSize {
            plain_bytes,
            stored_bytes: plain_bytes / 3,
        };
        let outcome = checks::limits(&inventory, &inventory.hosts[0], &report, data);
        assert_eq!(outcome.is_ok(), is_valid, "{old} -> {new}");
    }
}

/// Goal: an election timeout cannot fall below the leader's limit, unless it is deployed or in force already.
#[test]
fn short_election_timeout_is_rejected() {
    let pki = tempfile::tempdir().unwrap();
    let settings = |ms| format!("settings: {{heartbeat-interval: 1, election-timeout: {ms}}}");
    for (old, new, in_force, is_valid) in [
        (None, 10, None, false),
        (None, 50, None, true),
        (None, 249, Some(1000), false),
        (Some(500), 250, Some(500), true),
        (Some(500), 10, Some(10), true),
        (Some(10), 10, Some(1000), true),
        (Some(10), 20, None, true),
    ] {
        let report = deployed(pki.path(), &old.map(settings).unwrap_or_default());
        let inventory = single(&settings(new));
        let leader = in_force.map(|election_ms| TimeoutsResponse {
            election_ms,
            shortest_election_ms: 250,
            ..Default::default()
        });
        let outcome =
            checks::election_timeout(&inventory, &inventory.hosts[0], &report, leader.as_ref());
        assert_eq!(outcome.is_ok(), is_valid, "{old:?} -> {new}");
    }
}

/// Goal: a host's own ports and log disk win over those of the cluster.
#[test]
fn layout_is_read() {
    let inventory = read(
        "- {name: a, address: 127.0.0.1, peer-address: '::1'}\n\
         - {name: b, address: 127.0.0.2, peer-address: '::2', peer-port: 5000, log-disk: /b}\n\
         client-port: 3000\npeer-port: 4000\nlog-disk: /a",
    )
    .unwrap();
    let layout = |host: &inventory::Host| {
        format!(
            "{} {} {:?}",
            host.client_socket(),
            host.peer_socket(),
            host.log_disk
        )
    };
    assert_eq!(
        Vec::from_iter(inventory.members().map(layout)),
        [
            r#"127.0.0.1:3000 [::1]:4000 Some("/a")"#,
            r#"127.0.0.2:3000 [::2]:5000 Some("/b")"#
        ]
    );
}

/// Goal: ports and the log disk can change only before the first start. After `--remove`, the client port can too.
#[test]
fn layout_of_a_member_is_fixed() {
    let pki = tempfile::tempdir().unwrap();
    let unit = deployed(pki.path(), "").0;
    let member = format!("{unit}data\n");
    let apart = format!("{member}log /a b/kontiki/log-1\n");
    let removed = "data\nfirst-members ab=x,a=https://127.0.0.1:2380\n".to_owned();
    for (report, new, expected) in [
        (&unit, "peer-port: 3000", "Ok"),
        (&member, "peer-port: 2380", "Ok"),
        (&member, "peer-port: 3000", "MovedUrl"),
        (&member, "client-port: 3000", "MovedUrl"),
        (&member, "log-disk: /a", "MovedLog"),
        (&apart, "log-disk: /a b/", "Ok"),
        (&apart, "log-disk: /a", "MovedLog"),
        (&apart, "", "MovedLog"),
        (&removed, "client-port: 3000", "Ok"),
        (&removed, "peer-port: 3000", "MovedUrl"),
    ] {
        let (host, report) = (&single(new).hosts[0], Report(report.clone()));
        let outcome = layout::check_unit(host, &report).and(layout::check_data(host, &report));
        assert!(
            format!("{outcome:?}").contains(expected),
            "{new}: {outcome:?}"
        );
    }
}

/// Goal: only odd numbers from three on pass without a warning.
#[test]
fn poor_member_counts_get_a_warning() {
    let counts = (1..=7).filter(|count| checks::voters(*count).is_none());
    assert_eq!(counts.collect::<Vec<_>>(), [3, 5, 7]);
}

/// Goal: the error for a missing top-level key blames no line.
#[test]
fn a_missing_key_blames_no_line() {
    let whole = "cluster: test\npackage: k.deb\nhosts: [{name: a, address: 127.0.0.1}]\n";
    for key in ["cluster", "package", "hosts"] {
        let text = whole.replace(key, "#");
        let fault = Inventory::read(text.as_bytes(), Path::new("file")).err();
        let expected = format!("the key `{key}` is missing: add it, without indentation");
        assert_eq!(fault.unwrap().to_string(), expected);
    }
}

/// Goal: the advice to restore a continuous backup includes the step that `--restore` needs first.
#[test]
fn newer_archive_names_save() {
    let error = Error::NewerArchive("/b on a".into(), survivors::Doubt::Newer(2, 1));
    assert!(error.to_string().contains("ARCHIVE --save"), "{error}");
}

/// Goal: a client host is checked before any host is changed.
#[test]
fn client_hosts() {
    let with = |client: &str| {
        read(&format!(
            "- {{name: a, address: 192.0.2.1}}\nclients:\n- {{name: app, {client}}}"
        ))
    };
    assert!(matches!(
        with("address: 192.0.2.1"),
        Err(inventory::Fault::Twice(..))
    ));
    for (setting, expected) in [
        ("min-patience: 1s, listen-addr: '[::1]:2379'", "accepted"),
        ("min-patience: 1", "with its unit"),
        ("election-timeout: 500", "unexpected argument"),
        ("listen-addr: '0.0.0.0:2379'", "one of localhost"),
        ("endpoints: 'b:1'", "reserved"),
        ("cacert: /ca", "reserved"),
        ("discovery-srv: example.com", "reserved"),
    ] {
        let outcome = with(&format!("address: 192.0.2.2, settings: {{{setting}}}"));
        let text = outcome.map_or_else(|fault| fault.to_string(), |_| "accepted".into());
        assert!(text.contains(expected), "{setting}: {text}");
    }
}

/// Goal: the unit of a log disk has the name that systemd gives it.
#[test]
fn mount_units_are_escaped() {
    for (path, unit) in [
        ("/mnt//log disk/", r"mnt-log\x20disk.mount"),
        ("/.a/b.c-1%", r"\x2ea-b.c\x2d1\x25.mount"),
    ] {
        assert_eq!(files::mount_unit(path), unit);
    }
}

/// Goal: a renewal restarts nobody, precedes other steps, and comes alone while a member may be down only for it.
#[test]
fn renewals_come_first() {
    let due = &format!("{WELL} renewal");
    check(&[due, WELL, due], "", "a: Renew c: Renew");
    check(
        &["voter data serves renewal"],
        "",
        &format!("a: Renew Check {UPDATE}"),
    );
    check(
        &[WELL, "voter data running renewal", "voter data"],
        "",
        "b: Renew",
    );
    check(&["data running renewal"], "", "a: Renew");
}

/// Goal: endpoints use the first DNS name that no other member has. Members advertise it only with a `server-ca`.
#[test]
fn own_names() {
    let hosts =
        "- {name: a, address: 127.0.0.1, names: [All.example, 127.0.0.9, A.example, b.a.example]}
- {name: b, address: 127.0.0.2, names: [all.example], client-port: 3000}
- {name: old, address: 127.0.0.3, names: [a.example], retired: true}\n";
    let expected = [
        "https://a.example:2379",
        "https://127.0.0.2:3000",
        "https://127.0.0.3:2379",
    ];
    let inventory = read(hosts).unwrap();
    assert_eq!(
        Vec::from_iter(inventory.hosts.iter().map(|host| host.endpoint())),
        expected
    );
    assert_eq!(
        inventory.hosts[0].advertised_url(),
        "https://127.0.0.1:2379"
    );
    let inventory = read(&format!("{hosts}server-ca: ca.crt")).unwrap();
    assert_eq!(inventory.hosts[0].advertised_url(), expected[0]);
}

/// Goal: keys for certificates and passwords that cannot work are rejected with their remedy.
#[test]
fn rejects_incomplete_certificate_keys() {
    for (keys, more, expected) in [
        ("names: ['*.example']", "", "neither a DNS name"),
        ("names: ['a.example:2379']", "", "neither a DNS name"),
        ("names: ['a.example b.example']", "", "neither a DNS name"),
        ("server-cert: a", "server-ca: ca", "set both"),
        (
            "server-cert: a, server-key: a",
            "",
            "needs the key `server-ca`",
        ),
        (
            "",
            "client-certificates: optional",
            "add `root-password-file`",
        ),
        ("", "client-certificates: no", "optional"),
        (
            "",
            "settings: {client-cert-optional: true}",
            "use the key client-certificates",
        ),
        (
            "settings: {migrate-from: 'https://a:1', migrate-cert-file: a, migrate-key-file: a}",
            "client-certificates: optional\nroot-password-file: p",
            "would open the source",
        ),
    ] {
        let fault = read(&format!(
            "- {{name: a, address: 127.0.0.1, {keys}}}\n{more}"
        ))
        .err();
        let text = fault.map(|fault| fault.to_string()).unwrap_or_default();
        assert!(text.contains(expected), "{keys} {more}: {text}");
    }
}

/// Goal: a host gets a copy of each file with a relative path, and the plan checks the others there.
#[test]
fn settings_name_files() {
    let inventory = single(
        "settings:
  auth-token: jwt,sign-method=ES256,priv-key=keys/jwt.key,pub-key=/jwt.pub
  migrate-from: https://a:1
  migrate-cert-file: /a.crt, b.crt
  migrate-key-file: /a.key, /b.key
  migrate-trusted-ca-file: ../ca.crt",
    );
    let host = &inventory.hosts[0];
    let copies = [
        ("auth-token-priv-key", "site/keys/jwt.key"),
        ("migrate-cert-file-2", "site/b.crt"),
        ("migrate-trusted-ca-file", "site/../ca.crt"),
    ];
    let copies = copies.map(|(name, path)| (format!("/etc/kontiki/setting-{name}"), path.into()));
    assert_eq!(inventory.copied_files(host), copies);
    let flags = inventory.flags(host).join("\n");
    assert!(
        copies.iter().all(|(path, _)| flags.contains(path)),
        "{flags}"
    );
    assert!(
        flags.contains("--migrate-key-file=/a.key, /b.key\n"),
        "{flags}"
    );
    let calls = checks::file_calls(&inventory, host, &Report::default());
    let paths = Vec::from_iter(calls.lines().filter_map(|call| call.rsplit(' ').next()));
    assert_eq!(
        paths.concat().replace('\'', ""),
        "/jwt.pub/a.crt/a.key/b.key"
    );
}
