//! Data directories of released versions, ended with SIGKILL: this version opens them, whole.
//!
//! An archive is named for the commit that wrote it. A new one comes with each release whose format differs.

use std::path::Path;
use std::process::Command;

use kontiki_harness::client::{CallError, block_on};
use kontiki_harness::messages::{RANGE, RangeRequest, RangeResponse};

use crate::cluster::group::{Group, program, put};

/// Members of an archive: name, directory and peer port. The port is part of the data, as other members know it. No
/// other test takes it.
type Members<'a> = &'a [(&'a str, &'a str, u16)];

/// Returns a group of `count` members that are not started, with the files of an archive in its directory.
fn unpack(archive: &str, count: usize, flags: &[&str]) -> Group {
    let group = Group::prepare("released", count, flags);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/cluster/released");
    kontiki_harness::archive::unpack(&path.join(archive), group.home()).expect(archive);
    group
}

/// Starts this version on the directories of an archive.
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
    group.start_missing();
    group
}

/// Starts a lone member from a snapshot or a backup of an archive.
fn restore(archive: &str, snapshot: &str, flags: &[&str]) -> Group {
    let mut group = unpack(archive, 1, flags);
    group.restore(0, &group.home().join(snapshot), &group.options[0].data_dir);
    group.start_missing();
    group
}

/// Returns the number of keys that `kontiki ctl get` lists as root.
fn listed(group: &Group, member: usize, words: &str) -> usize {
    let words = format!("--user=root:rootpw get --prefix --keys-only {words}");
    let keys = group.ctl(member, &words).expect("a list");
    keys.lines().filter(|line| !line.is_empty()).count()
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

    let read_archive = |words: &str| {
        let mut command = Command::new(program());
        command
            .current_dir(group.home())
            .args(["restore", "archive"]);
        let output = command.args(words.split(' ')).output().expect("it runs");
        assert!(output.status.success(), "{words}: {output:?}");
    };
    read_archive("--verify");
    for (name, point, keys) in [
        ("newest", "", 1_350),
        ("earlier", " --to-time=2026-12-28T20:34:24Z", 1_032),
    ] {
        read_archive(&format!("--save={name}{point}"));
        let mut copy = Group::prepare("released", 1, &flags);
        copy.restore(0, &group.home().join(name), &copy.options[0].data_dir);
        copy.start_missing();
        check(&copy, keys);
    }
}
