//! Data directories of released versions, ended with SIGKILL: this version opens them, whole.
//!
//! An archive is named for the commit that wrote it. A new one comes with each release whose format differs. No test
//! may depend on the age of an archive: a continuous backup gets an explicit `--retention`.

mod v0_5;

use std::path::Path;
use std::sync::Arc;

use kontiki_engine::base::FeatureLevel;
use kontiki_harness::client::{CallError, block_on};
use kontiki_harness::messages::{RANGE, RangeRequest, RangeResponse};
use kontiki_harness::server::Starting;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

use crate::cluster::follow::{Follower, files};
use crate::cluster::group::{Group, eventually, put, wait_for};

/// Members of an archive: name, directory and peer port. The port is part of the data, as other members know it. No
/// other test takes it.
type Members<'a> = &'a [(&'a str, &'a str, u16)];

/// Returns a group of `count` members that are not started, with the files of an archive in its directory.
fn unpack(archive: &str, count: usize, flags: &[&str]) -> Group {
    let group = Group::prepare("released", count, flags);
    unpack_into(archive, &group);
    group
}

fn unpack_into(archive: &str, group: &Group) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/cluster/released");
    kontiki_harness::archive::unpack(&path.join(archive), group.home()).expect(archive);
}

/// Starts this version on the directories of an archive. Of three members, two must serve before the third starts.
fn start(archive: &str, members: Members<'_>, flags: &[&str]) -> Group {
    let mut group = unpack(archive, members.len(), flags);
    let listed: Vec<String> = members
        .iter()
        .map(|(name, _, port)| format!("{name}=http://127.0.0.1:{port}"))
        .collect();
    let home = group.home().to_owned();
    for (options, (name, directory, port)) in group.options.iter_mut().zip(members) {
        options.name = (*name).to_owned();
        options.data_dir = home.join(directory);
        options.peer_port = *port;
        options.initial_cluster = listed.join(",");
    }
    if members.len() == 3 {
        check_bare_majority(&mut group);
    }
    group.start_missing();
    for member in 0..members.len() {
        await_oldest_level(&group, member);
    }
    group
}

/// Starts two members, and asserts that each reaches the oldest level and takes a write. No revision is added.
fn check_bare_majority(group: &mut Group) {
    let starting = [0, 1].map(|member| Starting::begin(&group.options[member]).expect("a start"));
    for (member, starting) in starting.into_iter().enumerate() {
        group.servers[member] = Some(starting.wait().expect("a start"));
        await_oldest_level(group, member);
    }
    let granted = run_as_root(group, 0, "ctl lease grant 60");
    let id = granted.split(' ').nth(1).expect(&granted);
    run_as_root(group, 1, &format!("ctl lease revoke {id}"));
}

/// Waits until each shard of a member has at least the oldest level that this version works with.
fn await_oldest_level(group: &Group, member: usize) {
    wait_for(|| {
        let page = group.page(member, "/metrics");
        let series = page
            .lines()
            .filter(|line| line.starts_with("kontiki_feature_level"));
        let levels = series.map(|line| line.rsplit(' ').next()?.parse().ok().map(FeatureLevel));
        match levels.min().flatten() {
            Some(lowest) if lowest >= FeatureLevel::OLDEST => Ok(()),
            lowest => Err(format!("member {member} has level {lowest:?}")),
        }
    });
}

/// Starts a lone member from a snapshot or a backup of an archive.
fn restore(archive: &str, snapshot: &str, flags: &[&str]) -> Group {
    let mut group = unpack(archive, 1, flags);
    group.restore(0, &group.home().join(snapshot), &group.options[0].data_dir);
    group.start_missing();
    group
}

/// Starts a lone member from a point of the continuous backup in the directory of `group`.
fn restore_point(group: &Group, name: &str, point: &str, flags: &[&str]) -> Group {
    group
        .run(&format!("restore archive --save={name}{point}"))
        .expect(name);
    restore_saved(group, name, flags)
}

/// Starts a lone member from a snapshot or a backup in the directory of `group`.
fn restore_saved(group: &Group, name: &str, flags: &[&str]) -> Group {
    let mut copy = Group::prepare("released", 1, flags);
    copy.restore(0, &group.home().join(name), &copy.options[0].data_dir);
    copy.start_missing();
    copy
}

/// Like [`run`], for a command that calls a member as root and must succeed.
fn run_as_root(group: &Group, member: usize, words: &str) -> String {
    let address = group.options[member].client_address();
    let line = format!("{words} --user=root:rootpw --endpoints={address}");
    group.run(&line).expect(words)
}

/// Asserts that a member has the heartbeat interval and the election timeout of `kontiki timeouts set`.
fn check_timeouts(group: &Group, member: usize, [heartbeat, election]: [&str; 2]) {
    let shown = run_as_root(group, member, "timeouts show");
    let words: Vec<&str> = shown.split_whitespace().collect();
    let expected = [heartbeat, "ms", election, "ms", "set"];
    assert!(words.windows(5).any(|row| row == expected), "{shown}");
}

/// Returns the number of keys that `kontiki ctl get` lists as root.
fn listed(group: &Group, member: usize, words: &str) -> usize {
    let words = format!("--user=root:rootpw get --prefix --keys-only {words}");
    let keys = group.ctl(member, &words).expect("a list");
    keys.lines().filter(|line| !line.is_empty()).count()
}

/// Returns the remaining time of a lease with a TTL of 600 seconds.
fn lease_seconds(group: &Group, id: &str) -> u32 {
    let lease = run_as_root(group, 0, &format!("ctl lease timetolive {id}"));
    let (_, left) = lease.split_once("TTL(600s), remaining(").expect(&lease);
    let seconds = left.trim_end().trim_end_matches("s)");
    seconds.parse().expect(&lease)
}

/// Returns the number of nodes in the v2 trees of the archives of b7585e21.
fn v2_nodes(group: &Group, member: usize) -> usize {
    let count = |tree: &str| {
        // The header has root:rootpw.
        let request = format!(
            "GET /v2/keys/{tree}?recursive=true&quorum=true HTTP/1.0\r\nAuthorization: Basic cm9vdDpyb290cHc=\r\n\r\n"
        );
        group.exchange(member, &request).matches("\"key\":").count()
    };
    count("service") + count("_hidden")
}

/// Asserts that the users and leases of the archives since 9f0c918 are in force, and that puts succeed.
fn check_users_and_leases(group: &Group) {
    let anonymous = group.ctl(0, "get /app/").expect_err("authentication is on");
    assert!(anonymous.contains("user name is empty"), "{anonymous}");
    let put = group.ctl(0, "--user=app:apppw put /app/new value");
    assert_eq!(put.as_deref(), Ok("OK\n"));
    let denied = group
        .ctl(0, "--user=app:apppw put /other value")
        .expect_err("not its prefix");
    assert!(denied.contains("permission denied"), "{denied}");
    let leases = group
        .ctl(0, "--user=root:rootpw lease list")
        .expect("a list");
    assert!(leases.lines().count() > 1, "{leases}");
}

/// Revision of the header and number of all keys, at a revision or now.
async fn count(group: &Group, member: usize, revision: i64) -> Result<(i64, i64), CallError> {
    let request = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        revision,
        ..RangeRequest::default()
    };
    let response: RangeResponse = group.client(member).await.call(RANGE, &request).await?;
    let header = response.header.expect("every response has one");
    Ok((header.revision, response.count))
}

/// Goal: a lone member of the first release has all its keys, its history down to the compaction, and takes puts.
#[test]
fn one_member_of_e5bd93a() {
    let group = start("e5bd93a-one.tar.xz", &[("r1", "one", 30_001)], &[]);
    block_on(async {
        assert_eq!(count(&group, 0, 0).await, Ok((12_012, 5_071)));
        assert_eq!(count(&group, 0, 9_500).await, Ok((12_012, 5_066)));
        let compacted = count(&group, 0, 8_999).await.expect_err("it was compacted");
        assert!(
            compacted.to_string().contains("has been compacted"),
            "{compacted}"
        );
        let client = group.client(0).await;
        assert_eq!(put(&client, "new", "value").await, Ok(12_013));
    });
}

/// Goal: three members of the first release, one of which had its state from a checkpoint of another, have the same keys and
/// take puts.
#[test]
fn three_members_of_e5bd93a() {
    let members = [
        ("a", "three/a", 30_101),
        ("b", "three/b", 30_111),
        ("c", "three/c", 30_121),
    ];
    let group = start("e5bd93a-three.tar.xz", &members, &[]);
    block_on(async {
        for member in 0..3 {
            assert_eq!(
                count(&group, member, 0).await,
                Ok((42_004, 3_001)),
                "{member}"
            );
        }
        for (member, revision) in (0..3).zip(42_005..) {
            let client = group.client(member).await;
            assert_eq!(put(&client, "new", "value").await, Ok(revision));
        }
    });
}

/// Goal: a lone member of the second release, and its snapshot, have all keys, history, users and leases.
#[test]
fn one_member_of_9f0c918() {
    let check = |group: Group| {
        assert_eq!(listed(&group, 0, "/app/"), 592);
        assert!(listed(&group, 0, "--rev=40 /app/") > 0);
        let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
        assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
        check_users_and_leases(&group);
    };
    check(start("9f0c918-one.tar.xz", &[("r1", "one", 30_201)], &[]));
    check(restore("9f0c918-one.tar.xz", "snapshot.db", &[]));
}

/// Goal: three members of the second release with two shards, and their backup, have all keys, users and leases.
#[test]
fn two_shards_of_9f0c918() {
    let check = |group: Group| {
        for (member, _) in group.running() {
            let keys = listed(&group, member, "/app/") + listed(&group, member, "/events/");
            assert_eq!(keys, 1_165, "{member}");
        }
        check_users_and_leases(&group);
    };
    let members = [
        ("a", "shards/a", 30_301),
        ("b", "shards/b", 30_311),
        ("c", "shards/c", 30_321),
    ];
    let flags = ["--shard-prefixes=/events/"];
    check(start("9f0c918-shards.tar.xz", &members, &flags));
    check(restore("9f0c918-shards.tar.xz", "backup", &flags));
}

/// Goal: a lone member of the third release, and its earlier snapshot, have all keys, history, v2 nodes, users and leases.
#[test]
fn one_member_of_b7585e21() {
    let check = |group: Group, keys: usize, nodes: usize| {
        assert_eq!(
            (listed(&group, 0, "/app/"), v2_nodes(&group, 0)),
            (keys, nodes)
        );
        assert!(listed(&group, 0, "--rev=40 /app/") > 0);
        let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
        assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
        check_users_and_leases(&group);
    };
    let (archive, flags) = ("b7585e21-one.tar.xz", ["--enable-v2"]);
    check(start(archive, &[("r1", "one", 30_501)], &flags), 516, 54);
    check(restore(archive, "snapshot.db", &flags), 357, 37);
}

/// Goal: a restored member of the third release, and a member that joined it with a checkpoint, have the same state.
#[test]
fn restored_and_joined_members_of_b7585e21() {
    let members = [("r", "grown/r", 30_531), ("j", "grown/j", 30_541)];
    let group = start("b7585e21-grown.tar.xz", &members, &["--enable-v2"]);
    for member in 0..2 {
        assert_eq!(listed(&group, member, "/app/"), 516, "{member}");
        assert_eq!(v2_nodes(&group, member), 54, "{member}");
    }
    check_users_and_leases(&group);
}

/// Goal: a directory that the third release imported keeps its later writes, although etcd's files are still there.
#[test]
fn imported_member_of_b7585e21() {
    let flags = ["--enable-v2", "--import-etcd-data"];
    let group = start(
        "b7585e21-imported.tar.xz",
        &[("e1", "imported", 30_511)],
        &flags,
    );
    assert_eq!((listed(&group, 0, "/app/"), v2_nodes(&group, 0)), (357, 20));
    check_users_and_leases(&group);
}

/// Goal: three members of the third release with two shards, their backup and their continuous backup have all keys.
#[test]
fn two_shards_of_b7585e21() {
    let check = |group: &Group, expected: usize| {
        for (member, _) in group.running() {
            let keys = listed(group, member, "/app/") + listed(group, member, "/events/");
            assert_eq!(keys, expected, "{member}");
        }
        check_users_and_leases(group);
    };
    let members = [
        ("a", "shards/a", 30_601),
        ("b", "shards/b", 30_611),
        ("c", "shards/c", 30_621),
    ];
    let archive = "b7585e21-shards.tar.xz";
    let flags = ["--shard-prefixes=/events/", "--enable-v2"];
    let group = start(archive, &members, &flags);
    check(&group, 1_350);
    assert_eq!([0, 1, 2].map(|member| v2_nodes(&group, member)), [37; 3]);
    check(&restore(archive, "backup", &flags), 714);

    // That version has not checked the users, so the newest point needs a flag.
    let listing = group.run("restore archive --verify").expect_err("a fault");
    assert!(
        listing.contains("has 1 faults") && listing.contains("--accept-earlier-users"),
        "{listing}"
    );
    // That version has stored the v2 tree only in snapshots.
    let refusal = group.run("restore archive --save=late --to-time=2026-12-28T20:34:24Z");
    let refusal = refusal.expect_err("an old v2 tree");
    let advice = refusal.split_once("--to-revision ").expect(&refusal).1;
    let earlier = format!(
        " --to-revision={}",
        advice.split(' ').next().expect("revisions")
    );
    for (name, point, keys) in [("newest", "", 1_350), ("earlier", &earlier, 1_032)] {
        let point = format!("{point} --accept-earlier-users");
        check(&restore_point(&group, name, &point, &flags), keys);
    }
}

/// Goal: three members of the fourth release have all keys and users, their timeouts, and the remaining time of a lease.
#[test]
fn three_members_of_8bc1c361() {
    let members = [
        ("a", "three/a", 30_801),
        ("b", "three/b", 30_811),
        ("c", "three/c", 30_821),
    ];
    let group = start("8bc1c361-three.tar.xz", &members, &[]);
    for member in 0..3 {
        assert_eq!(listed(&group, member, "/app/"), 258, "{member}");
        check_timeouts(&group, member, ["70", "700"]);
    }
    let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
    assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
    let users = group.ctl(0, "--user=root:rootpw user list");
    assert_eq!(users.as_deref(), Ok("app\nlate\nroot\n"));
    let left_seconds = lease_seconds(&group, "1388");
    // The checkpoint has about 535 seconds, and a new leader adds a few for its election.
    assert!(left_seconds <= 550, "{left_seconds}");
    check_users_and_leases(&group);
}

/// Goal: the continuous backup of the fourth release restores each point, and its index reveals a missing snapshot.
#[test]
fn continuous_backup_of_8bc1c361() {
    let group = unpack("8bc1c361-three.tar.xz", 1, &[]);
    group.run("restore archive --verify").expect("no fault");
    for (name, point, keys) in [
        ("newest", "", 258),
        ("earlier", " --to-time=2026-12-30T13:24:33Z", 172),
    ] {
        let copy = restore_point(&group, name, point, &[]);
        assert_eq!(listed(&copy, 0, "/app/"), keys, "{name}");
        check_users_and_leases(&copy);
    }
    let second = "1798637063233-snapshot-1798637076671.manifest";
    std::fs::remove_file(group.home().join("archive").join(second)).expect("removed");
    let faults = group.run("restore archive --verify").expect_err("a fault");
    assert!(faults.contains(&format!("{second} is missing")), "{faults}");
}

/// Goal: a member that the fourth release restored with a bumped revision has the same hash, and the timeouts of its log.
#[test]
fn bumped_member_of_8bc1c361() {
    let group = start("8bc1c361-bumped.tar.xz", &[("r", "bumped", 30_831)], &[]);
    assert_eq!(listed(&group, 0, "/app/"), 189);
    let hash = group
        .ctl(0, "--user=root:rootpw endpoint hashkv --rev=1000000253")
        .expect("a hash");
    assert!(hash.ends_with(", 995832582, 1000000253\n"), "{hash}");
    check_timeouts(&group, 0, ["90", "900"]);
    check_users_and_leases(&group);
}

/// Goal: a value of 16 MB, which the fourth release restored from a snapshot of etcd, is whole.
#[test]
fn large_value_of_8bc1c361() {
    let group = start("8bc1c361-large.tar.xz", &[("l", "large", 30_841)], &[]);
    let value = |key: &str| {
        group
            .ctl(0, &format!("get --print-value-only {key}"))
            .expect(key)
    };
    assert!(value("/large") == "x".repeat(16_000_000) + "\n");
    assert_eq!(value("/small"), "1\n");
}

/// Goal: the file `held` of the fourth release reveals an old copy of the log.
#[test]
fn old_log_of_8bc1c361() {
    let group = unpack("8bc1c361-behind.tar.xz", 1, &[]);
    let report = group
        .run("verify --data-dir=behind")
        .expect_err("data is lost");
    assert!(
        report.contains("ends at index 6, but this directory has held index 8"),
        "{report}"
    );
}

/// Goal: during a rotation that the fourth release has paused, `--issue` signs with the new CA, and `ca.crt` keeps both.
/// The keys of this archive protect nothing.
#[test]
fn paused_rotation_of_8bc1c361() {
    let group = unpack("8bc1c361-deploy.tar.xz", 1, &[]);
    group
        .run("deploy deploy/inventory.yaml --issue=bob")
        .expect("a certificate");
    let read = |file: &str| -> Vec<CertificateDer<'static>> {
        let path = group.home().join("deploy/main.pki").join(file);
        let certificates = CertificateDer::pem_file_iter(path).expect(file);
        certificates.map(|one| one.expect(file)).collect()
    };
    for (file, has_signed) in [("next/ca.crt", true), ("next/old-ca.crt", false)] {
        let ca = read(file).remove(0);
        assert!(read("ca.crt").contains(&ca), "{file}");
        let mut roots = RootCertStore::empty();
        roots.add(ca).expect("a CA");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .expect("a CA");
        let verified =
            verifier.verify_client_cert(&read("clients/bob.pem")[0], &[], UnixTime::now());
        assert_eq!(verified.is_ok(), has_signed, "{file}: {verified:?}");
    }
}

/// Goal: three members of 0.2.0 have the same keys, hash and read mode. Their backups continue, and retention keeps those of
/// a lost cluster with the same cluster id. This is one test because the members have fixed ports.
#[test]
fn three_members_of_b8375633() {
    let members = [
        ("a", "three/a", 30_901),
        ("b", "three/b", 30_911),
        ("c", "three/c", 30_921),
    ];
    let group = start("b8375633-three.tar.xz", &members, &[]);
    for member in 0..3 {
        assert_eq!(listed(&group, member, "/app/"), 128, "{member}");
        let hash = run_as_root(&group, member, "ctl endpoint hashkv --rev=179");
        assert!(hash.ends_with(", 580635150, 179\n"), "{hash}");
        let mode = run_as_root(&group, member, "read-mode");
        assert!(mode.contains(": lease"), "{mode}");
    }
    let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
    assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
    check_users_and_leases(&group);
    check_series_continues(&group);
    check_timeline_continues(&group);
}

/// Asserts that a new backup replaces only the second of the three in `series`. The first is of the lost cluster.
fn check_series_continues(group: &Group) {
    let backups = || files(&group.home().join("series"), "");
    let mut kept = backups();
    kept.remove(1);
    run_as_root(group, 0, "backup series --keep=2");
    let mut left = backups();
    left.pop().expect("the new backup");
    assert_eq!(left, kept);
}

/// Asserts that a follower continues and prunes the second timeline of `archive`. The first is of the lost cluster.
fn check_timeline_continues(group: &Group) {
    let archive = group.home().join("archive");
    let heads = files(&archive, ".head");
    let expiring = files(&archive, ".changes").pop().expect("a segment");
    let flags = [
        "--user=root:rootpw",
        "--snapshot-interval=1ms",
        "--retention=1ms",
    ];
    let follower =
        Follower::start(group, &flags).expect("resuming timeline 1798848778779 after revision 179");
    eventually(|| !expiring.exists());
    follower.stop();
    assert_eq!(files(&archive, ".head"), heads);
    group.run("restore archive --verify").expect("no fault");
    // The newest point also has the key of `check_users_and_leases`.
    for (name, point, keys) in [
        ("newest", "", 129),
        ("lost", " --timeline=1798848763936", 18),
    ] {
        let copy = restore_point(group, name, point, &[]);
        assert_eq!(listed(&copy, 0, "/app/"), keys, "{name}");
    }
}

/// Goal: the newest backup of a series of 0.2.0, and its continuous backup, have all keys, users and leases.
#[test]
fn backups_of_b8375633() {
    let check = |copy: Group| {
        assert_eq!(listed(&copy, 0, "/app/"), 128);
        check_users_and_leases(&copy);
    };
    let group = unpack("b8375633-three.tar.xz", 1, &[]);
    check(restore_saved(
        &group,
        "series/backup-20270102T001309.013Z",
        &[],
    ));
    group.run("restore archive --verify").expect("no fault");
    check(restore_point(&group, "newest", "", &[]));
}

/// Goal: the inventory, the CA, the data and the scheduled snapshot of a deployment of 0.2.0 are read. The keys of this
/// archive protect nothing. `TestReleasedHostFiles` puts its other files on hosts.
#[test]
fn deployment_of_b8375633() {
    let group = unpack("b8375633-deploy.tar.xz", 1, &[]);
    group
        .run("deploy deploy/inventory.yaml --issue=bob")
        .expect("a certificate");
    group
        .run("backup saved --data-dir=deploy/a/var/lib/kontiki/data")
        .expect("a backup");
    let scheduled = "deploy/a/var/lib/kontiki-backups/snapshot-20270102T001228.234Z.db";
    for name in ["saved", scheduled] {
        let copy = restore_saved(&group, name, &[]);
        assert_eq!(
            run_as_root(&copy, 0, "ctl get k"),
            "k\nrestored\n",
            "{name}"
        );
    }
}

/// Goal: three members of 0.3.0 have the same keys and hash. The countdowns in their logs and checkpoints neither shorten
/// nor extend a lease.
#[test]
fn three_members_of_fe540ff2() {
    let members = [
        ("a", "three/a", 31_101),
        ("b", "three/b", 31_111),
        ("c", "three/c", 31_121),
    ];
    let group = start("fe540ff2-three.tar.xz", &members, &[]);
    for id in ["1388", "1389"] {
        let left_seconds = lease_seconds(&group, id);
        // A countdown begins at twice the TTL. The lower bound leaves room for the time limits of the start and the call.
        assert!((400..=620).contains(&left_seconds), "{id}: {left_seconds}");
    }
    for member in 0..3 {
        assert_eq!(listed(&group, member, "/app/"), 49, "{member}");
        let hash = run_as_root(&group, member, "ctl endpoint hashkv --rev=61");
        assert!(hash.ends_with(", 1714250220, 61\n"), "{hash}");
    }
    let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
    assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
    check_users_and_leases(&group);
}

/// Goal: the checkpoints of 0.3.0 with countdowns are read. The logs are complete, so a start would succeed without them.
#[test]
fn checkpoints_of_fe540ff2() {
    let group = unpack("fe540ff2-three.tar.xz", 1, &[]);
    for name in ["b", "c"] {
        let report = group
            .run(&format!("verify --data-dir=three/{name}"))
            .expect(name);
        let checkpoint = "revision 49, compacted up to 30, 4976 bytes";
        assert!(report.contains(checkpoint), "{report}");
    }
}

/// Goal: the inventory, the CA, the data with its separate log, and the unconfirmed snapshot of a deployment of 0.3.0 are
/// read. The keys of this archive protect nothing. `TestReleasedHostLayout` puts its other files on hosts.
#[test]
fn deployment_of_fe540ff2() {
    let group = unpack("fe540ff2-deploy.tar.xz", 1, &[]);
    group
        .run("deploy deploy/inventory.yaml --issue=bob")
        .expect("a certificate");
    let data = "--data-dir=deploy/a/var/lib/kontiki/data";
    let log = "--wal-dir=deploy/log-disk/kontiki/log-20270104T043236Z-cYaV";
    group
        .run(&format!("backup saved {data} {log}"))
        .expect("a backup");
    let unconfirmed = "deploy/a/var/lib/kontiki-backups/unconfirmed-871a89b45922e8ba.db";
    for name in ["saved", unconfirmed] {
        let value = restore_saved(&group, name, &[]).ctl(0, "get k");
        assert_eq!(value.as_deref(), Ok("k\nrestored\n"), "{name}");
    }
}

/// Goal: the directly written logs of 0.4.0 give the same keys and hash, in each mode of the log.
#[test]
fn three_members_of_cb80554e() {
    let members = [
        ("a", "three/a", 31_301),
        ("b", "three/b", 31_311),
        ("c", "three/c", 31_321),
    ];
    for mode in ["mapped", "written", "direct"] {
        let flag = format!("--wal-write={mode}");
        let group = start("cb80554e-three.tar.xz", &members, &[&flag]);
        for member in 0..3 {
            assert_eq!(listed(&group, member, "/app/"), 48, "{mode} {member}");
            let hash = run_as_root(&group, member, "ctl endpoint hashkv --rev=59");
            assert!(hash.ends_with(", 725747884, 59\n"), "{hash}");
        }
        let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
        assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
        check_users_and_leases(&group);
    }
}

/// Goal: the checkpoint and the snapshot of 0.4.0 are read.
#[test]
fn checkpoint_and_snapshot_of_cb80554e() {
    let group = unpack("cb80554e-three.tar.xz", 1, &[]);
    let report = group.run("verify --data-dir=three/b").expect("no fault");
    for fact in ["up to index 114", "82587 bytes"] {
        assert!(report.contains(fact), "{report}");
    }
    let copy = restore_saved(&group, "snapshot.db", &[]);
    assert_eq!(listed(&copy, 0, "/app/"), 35);
    check_users_and_leases(&copy);
}

/// Goal: the inventory, the CA and the data of a deployment of 0.4.0 are read. The keys of this archive protect nothing.
/// `TestReleasedHostSettings` puts its other files on a host.
#[test]
fn deployment_of_cb80554e() {
    let group = unpack("cb80554e-deploy.tar.xz", 1, &[]);
    group
        .run("deploy deploy/inventory.yaml --issue=bob")
        .expect("a certificate");
    let data = "--data-dir=deploy/a/var/lib/kontiki/data";
    let log = "--wal-dir=deploy/log-disk/kontiki/log-20270105T122813Z-Toh2";
    group
        .run(&format!("backup saved {data} {log}"))
        .expect("a backup");
    let value = restore_saved(&group, "saved", &[]).ctl(0, "get k");
    assert_eq!(value.as_deref(), Ok("k\ndirect\n"));
}
