//! Samples of 0.5.0, the first release with differences in its log and packed values in its checkpoints.
//!
//! The samples come with a list of all versions that were written. A line has revision, key, version, creation, lease,
//! size and the beginning of the value's SHA-256; or revision, key and `deleted`.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;

use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::{
    KeyValue, RANGE, RangeRequest, RangeResponse, WATCH, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use sha2::{Digest as _, Sha256};

use super::{
    check_users_and_leases, count, listed, restore_point, restore_saved, run_as_root, start,
    unpack, unpack_into,
};
use crate::cluster::follow::{Follower, files};
use crate::cluster::group::{Group, TIME_MAX, client_command, wait_for};

const THREE: &str = "9ddc1afb-three.tar.xz";
const RESTORED: &str = "9ddc1afb-restored.tar.xz";
const BACKUPS: &str = "9ddc1afb-backups.tar.xz";
const TIMELINE: &str = "1799423157501";
const V2: &[&str] = &["--enable-v2"];

/// One line of a list of versions.
struct Version {
    revision: i64,
    key: String,
    line: String,
}

impl Version {
    /// Returns the line, unless it is a deletion.
    fn live(&self) -> Option<&str> {
        Some(self.line.as_str()).filter(|line| !line.ends_with(" deleted"))
    }
}

fn read_versions(group: &Group, file: &str) -> Vec<Version> {
    let text = fs::read_to_string(group.home().join(file)).expect(file);
    let parse = |line: &str| {
        let mut words = line.split(' ');
        Some(Version {
            revision: words.next()?.parse().ok()?,
            key: words.next()?.to_owned(),
            line: line.to_owned(),
        })
    };
    Vec::from_iter(text.lines().map(|line| parse(line).expect(line)))
}

/// Returns the line of a version. The event of a deletion has the version 0.
fn describe(found: &KeyValue) -> String {
    let (revision, key) = (found.mod_revision, String::from_utf8_lossy(&found.key));
    if found.version == 0 {
        return format!("{revision} {key} deleted");
    }
    let digest = Sha256::digest(&found.value);
    let digest = u64::from_be_bytes(*digest.first_chunk().expect("32 bytes"));
    let (version, created, lease) = (found.version, found.create_revision, found.lease);
    let size = found.value.len();
    format!("{revision} {key} {version} {created} {lease} {size} {digest:016x}")
}

async fn read(client: &Client, key: &str, range_end: &str, revision: i64) -> Vec<String> {
    let request = RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        revision,
        ..RangeRequest::default()
    };
    let response: RangeResponse = client.call(RANGE, &request).await.expect(key);
    Vec::from_iter(response.kvs.iter().map(describe))
}

/// Returns the events of a range of revisions.
async fn watch(client: &Client, revisions: &RangeInclusive<i64>) -> Vec<String> {
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "/app/".into(),
            range_end: "/app0".into(),
            start_revision: *revisions.start(),
            ..WatchCreateRequest::default()
        })),
    };
    let mut stream = client.stream(WATCH, &request).await.expect("a watch");
    let mut events: Vec<KeyValue> = Vec::new();
    while events.last().map(|last| last.mod_revision) < Some(*revisions.end()) {
        let next = tokio::time::timeout(TIME_MAX, stream.next()).await;
        let response: WatchResponse = next.expect("events in time").expect("an open stream");
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events.into_iter().filter_map(|event| event.kv));
    }
    events.retain(|event| revisions.contains(&event.mod_revision));
    Vec::from_iter(events.iter().map(describe))
}

/// Asserts that a member has all keys at both ends of `revisions`, and each version between them, by reads and by a watch.
/// Authentication must be off.
fn check_history(
    group: &Group,
    member: usize,
    versions: &[Version],
    revisions: RangeInclusive<i64>,
) {
    block_on(async {
        let client = group.client(member).await;
        for revision in [*revisions.start(), *revisions.end()] {
            let earlier = versions.iter().filter(|it| it.revision <= revision);
            let newest = BTreeMap::from_iter(earlier.map(|it| (&it.key, it.live())));
            let expected = Vec::from_iter(newest.into_values().flatten());
            let keys = read(&client, "/app/", "/app0", revision).await;
            assert_eq!(keys, expected, "member {member} at revision {revision}");
        }
        let within = || {
            versions
                .iter()
                .filter(|it| revisions.contains(&it.revision))
        };
        for version in within() {
            let found = read(&client, &version.key, "", version.revision).await;
            assert_eq!(found, Vec::from_iter(version.live()), "member {member}");
        }
        let expected = Vec::from_iter(within().map(|it| it.line.as_str()));
        assert_eq!(
            watch(&client, &revisions).await,
            expected,
            "member {member}"
        );
    });
}

fn revision(group: &Group) -> i64 {
    block_on(count(group, 0, 0)).expect("a count").0
}

/// Asserts the value of the v2 key `/service/leader`.
fn check_v2_leader(group: &Group, member: usize, expected: &str) {
    // The header has root:rootpw.
    let request = "GET /v2/keys/service/leader?quorum=true HTTP/1.0\r\nAuthorization: Basic cm9vdDpyb290cHc=\r\n\r\n";
    let page = group.exchange(member, request);
    assert!(page.contains(&format!(r#""value":"{expected}""#)), "{page}");
}

/// Goal: three members rebuild each version from their differences, with and without a packed checkpoint. Their backups
/// continue. This is one test because the members have fixed ports.
#[test]
fn three_members_of_9ddc1afb() {
    let members = [
        ("a", "three/a", 31_501),
        ("b", "three/b", 31_511),
        ("c", "three/c", 31_521),
    ];
    let group = start(THREE, &members, V2);
    for member in 0..3 {
        assert_eq!(listed(&group, member, "/app/"), 33, "{member}");
        let hash = run_as_root(&group, member, "ctl endpoint hashkv --rev=211");
        assert!(hash.ends_with(", 208856048, 211\n"), "{hash}");
        check_v2_leader(&group, member, "c");
    }
    let compacted = group.ctl(0, "--user=root:rootpw get /app/ --rev=29");
    assert!(compacted.is_err_and(|text| text.contains("has been compacted")));
    let late = group.ctl(0, "--user=late:latepw user get late");
    assert!(late.expect("a login").contains("late"));
    check_users_and_leases(&group);

    unpack_into(BACKUPS, &group);
    check_series_is_replaced(&group);
    check_timeline_continues(&group);

    run_as_root(&group, 0, "ctl auth disable");
    let versions = read_versions(&group, "versions");
    for member in 0..3 {
        // A follower may check a request before it has applied that change.
        wait_for(|| group.ctl(member, "get /app/small"));
        check_history(&group, member, &versions, 30..=211);
    }
}

/// Asserts that a new backup replaces both of `series`, also the unconfirmed one.
fn check_series_is_replaced(group: &Group) {
    let backups = || files(&group.home().join("series"), "");
    let old = backups();
    run_as_root(group, 0, "backup series --keep=1");
    let left = backups();
    assert!(left.len() == 1 && !old.contains(&left[0]), "{left:?}");
}

/// Asserts that a backup process adds the put of `check_users_and_leases` to the timeline of `archive`.
fn check_timeline_continues(group: &Group) {
    let flags = [
        "--user=root:rootpw",
        "--retention=876000h",
        "--snapshot-interval=876000h",
    ];
    let resumed = format!("resuming timeline {TIMELINE} after revision 211");
    let follower = Follower::start(group, &flags).expect(&resumed);
    wait_for(|| match group.run("restore archive --list") {
        Ok(listing) if listing.contains("revisions 22 to 212") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    follower.stop();
    let report = group.run("restore archive --verify").expect("no fault");
    assert_eq!(report.matches("timeline ").count(), 1, "{report}");
}

/// Goal: the packed checkpoints are read. The logs are complete, so a start would succeed without them.
#[test]
fn checkpoints_of_9ddc1afb() {
    let group = unpack(THREE, 1, &[]);
    for (name, checkpoint) in [
        ("a", "checkpoint  none"),
        ("b", "revision 180, compacted up to 30, 18045324 bytes"),
        ("c", "revision 180, compacted up to 30, 22126658 bytes"),
    ] {
        let report = group.run(&format!("verify --data-dir=three/{name}"));
        let report = report.expect(name);
        for fact in [checkpoint, "up to index 262"] {
            assert!(report.contains(fact), "{report}");
        }
    }
}

/// Goal: a restored member has each version, although only its packed checkpoint has the early ones.
#[test]
fn restored_member_of_9ddc1afb() {
    let group = start(RESTORED, &[("r", "restored", 31_531)], V2);
    run_as_root(&group, 0, "ctl auth disable");
    assert_eq!(revision(&group), 197);
    let versions = read_versions(&group, "versions-restored");
    check_history(&group, 0, &versions, 30..=197);
}

/// Goal: the file `last-commit` reveals damage in the last commit of a log without a seal.
#[test]
fn last_commit_of_9ddc1afb() {
    const VALUE: &[u8] = b"NOTED-VALUE";
    const OFFSET: u64 = 90_282;
    let group = unpack(RESTORED, 1, &[]);
    let verify = || group.run("verify --data-dir=restored");
    verify().expect("no fault");

    let log = group.home().join("restored/shard-0/wal");
    let path = log.join("0000000000000001.wal");
    let segment = fs::File::options().read(true).write(true).open(path);
    let (segment, mut found) = (segment.expect("a segment"), [0; VALUE.len()]);
    segment.read_exact_at(&mut found, OFFSET).expect("read");
    assert_eq!(found, VALUE);
    segment.write_all_at(b"n", OFFSET).expect("written");
    verify().expect_err("data is lost");

    // Without the file, the same damage looks like a write that a crash has torn.
    fs::remove_file(log.join("last-commit")).expect("removed");
    verify().expect("no known loss");
}

/// Goal: each point of the continuous backup has its keys, its users and its v2 tree, without a further flag.
#[test]
fn continuous_backup_of_9ddc1afb() {
    let group = unpack(BACKUPS, 1, &[]);
    group.run("restore archive --verify").expect("no fault");
    let versions = read_versions(&group, "versions");
    for (name, point, last, leader) in [
        ("newest", "", 211, "c"),
        ("timed", " --to-time=2027-01-08T15:46:20Z", 180, "b"),
        ("early", " --to-revision=100", 100, "a"),
    ] {
        let copy = restore_point(&group, name, point, V2);
        check_v2_leader(&copy, 0, leader);
        run_as_root(&copy, 0, "ctl auth disable");
        assert_eq!(revision(&copy), last, "{name}");
        // A point is compacted at its revision.
        check_history(&copy, 0, &versions, last..=last);
    }
}

/// Goal: the list of the continuous backup reveals a missing v2 tree, and a missing snapshot.
#[test]
fn missing_objects_of_9ddc1afb() {
    let group = unpack(BACKUPS, 1, &[]);
    let aside = group.home().join("aside");
    for kind in [".tree", ".manifest"] {
        group.run("restore archive --list").expect("no fault");
        let second = &files(&group.home().join("archive"), kind)[1];
        fs::rename(second, &aside).expect("moved");
        let faults = group.run("restore archive --list").expect_err(kind);
        assert!(faults.contains("missing"), "{faults}");
        fs::rename(&aside, second).expect("moved");
    }
}

/// Goal: both backups of a series have their revision and their history.
#[test]
fn series_of_9ddc1afb() {
    let group = unpack(BACKUPS, 1, &[]);
    let versions = read_versions(&group, "versions");
    for (name, last) in [
        ("series/backup-20270108T154525.405Z", 10),
        ("series/unconfirmed-56b4df2bf2049111", 22),
    ] {
        let copy = restore_saved(&group, name, &[]);
        assert_eq!(revision(&copy), last, "{name}");
        check_history(&copy, 0, &versions, 2..=last);
    }
}

/// Goal: the file of a prefix shard, restored alone, keeps the users of the root shard.
#[test]
fn prefix_shard_of_9ddc1afb() {
    let mut group = unpack(BACKUPS, 1, &[]);
    let member = &group.options[0];
    let line = format!(
        "restore shard-1.db --shard=1 --data-dir={} --name={} --initial-cluster={} --initial-advertise-peer-urls={}",
        member.data_dir.display(),
        member.name,
        member.initial_cluster,
        member.peer_url()
    );
    group.run(&line).expect("a data directory");
    group.start_missing();
    let value = group.ctl(0, "--user=app:apppw get /app/k");
    assert_eq!(value.as_deref(), Ok("/app/k\nshard\n"));
    let anonymous = group.ctl(0, "get /app/k").expect_err("a login is needed");
    assert!(anonymous.contains("user name is empty"), "{anonymous}");
}

/// Goal: the racks of an inventory are read: a number, and one name in two spellings.
#[test]
fn inventory_of_9ddc1afb() {
    let home = tempfile::tempdir().expect("a directory");
    let inventory = include_str!("9ddc1afb-inventory.yaml");
    fs::write(home.path().join("inventory.yaml"), inventory).expect("written");
    // The plan checks only that a package begins like a gzip file.
    fs::write(home.path().join("k.tar.gz"), b"\x1f\x8b").expect("written");
    // Without ssh in `PATH`, the plan ends after its warnings, and contacts no host.
    let output = client_command()
        .args(["deploy", "inventory.yaml"])
        .current_dir(home.path())
        .env("PATH", home.path())
        .output();
    let output = output.expect("the program runs");
    let warning = "the loss of rack Row 7 (a, c) would stop the cluster";
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains(warning), "{output:?}");
}
