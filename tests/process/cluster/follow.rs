//! `kontiki backup --follow` into a directory, and restores of its points.

mod histories;
mod proofs;
mod stale;
mod users;
mod v2;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kontiki_harness::client::block_on;
use kontiki_harness::messages::{KeyValue, RANGE, RangeRequest, RangeResponse};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::group::{
    Group, client_command, eventually, program, put, wait_for, wait_for_text,
};

pub(super) struct Follower {
    child: Child,
    log: PathBuf,
}

impl Follower {
    /// Starts a follower of the first member. Its archive is [`archive`].
    pub(super) fn start(source: &Group, flags: &[&str]) -> Follower {
        let endpoints = format!("--endpoints={}", source.options[0].client_address());
        Follower::of(source, &[flags, &[&endpoints]].concat())
    }

    /// Starts a follower with the archive of `source`. The flags name the endpoints.
    fn of(source: &Group, flags: &[&str]) -> Follower {
        let log = source.home().join(format!("{}.log", fastrand::u64(..)));
        let file = File::create(&log).expect("a log");
        let child = client_command()
            .args(["backup", "--follow", "--segment-interval=20ms"])
            .arg(archive(source))
            .args(flags)
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file)
            .spawn();
        let child = child.expect("the program runs");
        Follower { child, log }
    }

    #[track_caller]
    pub(super) fn expect(self, text: &str) -> Follower {
        wait_for_text(&self.log, text);
        self
    }

    /// Ends the follower by SIGTERM, and returns its log.
    pub(super) fn stop(mut self) -> String {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("it runs");
        let status = self.child.wait().expect("it ends");
        let log = fs::read_to_string(&self.log).expect("a log");
        assert!(status.success(), "{log}");
        log
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

fn archive(source: &Group) -> PathBuf {
    source.home().join("archive")
}

fn single(name: &str, flags: &[&str]) -> Group {
    let mut group = Group::prepare(name, 1, flags);
    group.start_missing();
    group
}

#[track_caller]
fn ctl(group: &Group, lines: &[&str]) -> String {
    lines
        .iter()
        .map(|line| group.ctl(0, line).expect(line))
        .collect()
}

/// Runs `kontiki restore` on the archive. Returns its output.
fn restore(source: &Group, flags: &str) -> Result<String, String> {
    source.run(&format!("restore archive {flags}"))
}

#[track_caller]
fn check_refused(source: &Group, flags: &str, expected: &str) {
    let text = restore(source, flags).expect_err(flags);
    assert!(text.contains(expected), "{flags}: {text}");
    assert!(!source.home().join("default.kontiki").exists());
}

/// Waits until the listing has a text, and returns the listing.
#[track_caller]
fn listed(source: &Group, text: &str) -> String {
    wait_for(|| match restore(source, "--list") {
        Ok(listing) if listing.contains(text) => Ok(listing),
        other => Err(format!("{text}: {other:?}")),
    })
}

/// Starts a member on a point.
fn restored(source: &Group, point: &str) -> Group {
    let mut copy = Group::prepare("point", 1, &["--enable-v2"]);
    let saved = copy.home().join("saved");
    let mut command = Command::new(program());
    command
        .arg("restore")
        .arg(archive(source))
        .arg("--save")
        .arg(&saved);
    let output = command
        .args(point.split_whitespace())
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
    copy.restore(0, &saved, &copy.options[0].data_dir);
    copy.start_missing();
    copy
}

/// Returns the revision of a shard, and the keys of a range in it.
fn state(group: &Group, key: &'static str, range_end: &'static str) -> (i64, Vec<KeyValue>) {
    let request = RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..RangeRequest::default()
    };
    let response = block_on(async { group.client(0).await.call(RANGE, &request).await });
    let response: RangeResponse = response.expect("a response");
    (response.header.expect("a header").revision, response.kvs)
}

fn everything(group: &Group) -> (i64, Vec<KeyValue>) {
    state(group, "\0", "\0")
}

pub(super) fn files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let entries = directory.read_dir().expect("a directory");
    let mut paths = Vec::from_iter(entries.map(|entry| entry.expect("an entry").path()));
    paths.retain(|path| path.to_string_lossy().ends_with(end));
    paths.sort();
    paths
}

fn put_v2(group: &Group, key: &str, value: &str) {
    let page = group.exchange(
        0,
        &format!("PUT /v2/keys/{key}?value={value} HTTP/1.0\r\n\r\n"),
    );
    assert!(page.contains(r#""action":"set""#), "{page}");
}

fn grant(group: &Group, seconds: u32) -> String {
    let granted = ctl(group, &[&format!("lease grant {seconds}")]);
    granted.split(' ').nth(1).expect("an id").to_owned()
}

/// Goal: across kills of the follower and of the source, a point equals the source at its revision. That includes leases, and
/// a revision that arrives in fragments. A second follower is rejected.
#[test]
fn points_equal_the_source() {
    let mut source = single("follow", &["--max-request-bytes=200000"]);
    let (early, revoked) = (grant(&source, 7_000), grant(&source, 8_000));
    ctl(
        &source,
        &[
            "put a 1",
            "put a 2",
            "role add reader",
            &format!("put early x --lease={early}"),
        ],
    );
    ctl(&source, &[&format!("put revoked x --lease={revoked}")]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot at revision 5");
    Follower::start(&source, &[]).expect("another backup process writes to this archive");
    let late = grant(&source, 9_000);
    ctl(
        &source,
        &[
            "put a 3",
            &format!("put late x --lease={late}"),
            &format!("lease revoke {revoked}"),
        ],
    );
    drop(follower);
    block_on(async {
        let client = source.client(0).await;
        for number in 0..10 {
            let key = format!("big/{number}{}", "k".repeat(150_000));
            put(&client, &key, "v").await.expect("a put");
        }
    });
    let before = everything(&source);
    let follower = Follower::start(&source, &[]).expect("resuming timeline");
    listed(&source, "revisions 5 to 18,");
    source.kill(0);
    source.start_missing();
    ctl(&source, &["del big/ --prefix", "del a", "put a again"]);
    let listing = listed(&source, "revisions 5 to 21,");
    assert_eq!(listing.matches("timeline").count(), 1, "{listing}");
    follower.stop();

    let copy = restored(&source, "--to-revision=18");
    assert!(everything(&copy) == before);
    let ttl = |id| ctl(&copy, &[&format!("lease timetolive {id}")]);
    assert!(ttl(&early).contains("TTL(7000s)") && ttl(&late).contains("TTL(9000s)"));
    assert!(ttl(&revoked).contains("expired"));
    assert_eq!(ctl(&copy, &["role list"]), "reader\n");
    assert_eq!(everything(&restored(&source, "")), everything(&source));
    let text = restore(&source, "--to-revision=19 --data-dir=direct").expect("a restore");
    assert!(text.contains("restored revision 19 into direct"), "{text}");
    check_refused(&source, "--to-revision=19 --data-dir=direct", "not empty");
    check_refused(&source, "--to-revision=4", "does not have this point");
    check_refused(&source, "--to-revision=22", "does not have this point");
    check_refused(
        &source,
        "--to-time=2999-01-01T00:00:00Z",
        "ends with revision 21",
    );
    check_refused(
        &source,
        "--to-time=2001-01-01T00:00:00Z",
        "does not have this point",
    );
    check_refused(&source, "--to-time=2027-01-01T00:00:00", "and its zone");
}

/// Goal: a missing or damaged segment is named, also the last one. The points before it stay restorable.
#[test]
fn faults_are_named() {
    let source = single("faults", &[]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    for revision in 2..=4 {
        ctl(&source, &["put k v"]);
        listed(&source, &format!("revisions 1 to {revision},"));
    }
    follower.stop();
    restore(&source, "--verify").expect("no fault");
    let segments = files(&archive(&source), ".changes");
    fs::remove_file(&segments[2]).expect("removed");
    let (head, aside) = (
        &files(&archive(&source), ".head")[0],
        source.home().join("head"),
    );
    fs::rename(head, &aside).expect("moved");
    check_refused(&source, "--list", "shard-0.head is missing");
    check_refused(&source, "--name=default", "--to-revision 3");
    restore(&source, "--to-revision=3 --save=headless").expect("the remedy");
    fs::rename(aside, head).expect("moved back");
    check_refused(
        &source,
        "--name=default",
        "revisions 4 to 4 of shard 0 are missing",
    );
    let mut bytes = fs::read(&segments[1]).expect("read");
    bytes[9] ^= 1;
    fs::write(&segments[1], bytes).expect("written");
    let name = segments[1].file_name().expect("a name").display();
    for flags in ["--to-revision=3", "--verify"] {
        check_refused(&source, flags, &format!("{name} is damaged"));
    }
    restore(&source, "--to-revision=2 --save=two").expect("a point before the faults");
    fs::remove_file(&segments[0]).expect("removed");
    check_refused(&source, "--list", "revisions 2 to 2 of shard 0 are missing");
    Follower::start(&source, &[])
        .expect("are missing; starting a new timeline")
        .expect("saved a snapshot");
}

/// Goal: a new timeline starts after a compaction past the stream, and after a restore of the source under the same cluster
/// id, even if its last revisions are equal. Neither is joined to the old one.
#[test]
fn breaks_start_timelines() {
    let mut source = single("breaks", &[]);
    let snapshot = source.home().join("old.db");
    ctl(&source, &["put a 1"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    ctl(&source, &["put a 2", "put a 3", "put a 4", "compaction 5"]);
    let follower = Follower::start(&source, &[]).expect("has compacted revisions 3 to 4");
    let follower = follower.expect("saved a snapshot at revision 5");
    ctl(&source, &[&format!("snapshot save {}", snapshot.display())]);
    let write = |source: &Group, first: &str| {
        block_on(async {
            let client = source.client(0).await;
            put(&client, "differs", first).await.expect("a put");
            for _ in 0..20 {
                put(&client, "same", "v").await.expect("a put");
            }
        });
    };
    write(&source, "old");
    listed(&source, "revisions 5 to 26,");
    follower.stop();
    let old = everything(&source);

    let replace = |source: &mut Group| {
        source.kill(0);
        let data = source.options[0].data_dir.clone();
        fs::remove_dir_all(&data).expect("removed");
        source.restore(0, &snapshot, &data);
        source.start_missing();
    };
    replace(&mut source);
    write(&source, "new");
    let follower = Follower::start(&source, &[]).expect("its Raft index has started again");
    follower.expect("saved a snapshot at revision 26").stop();
    check_refused(&source, "--to-revision=4", "does not have this point");
    check_refused(&source, "--to-revision=26", "choose one with --timeline");
    assert_eq!(everything(&restored(&source, "")), everything(&source));
    let listing = listed(&source, "revisions 26 to 26,");
    let second = listing.split("timeline ").nth(2).expect("three timelines");
    let (id, _) = second.split_once(',').expect("an id");
    assert_eq!(
        everything(&restored(&source, &format!("--timeline={id}"))),
        old
    );

    // A second restore of the same file has the same Raft index, so only the changes tell it apart.
    replace(&mut source);
    block_on(async {
        let client = source.client(0).await;
        for _ in 0..25 {
            put(&client, "third", "v").await.expect("a put");
        }
    });
    ctl(&source, &["role add one", "role add two"]);
    Follower::start(&source, &[]).expect("has other changes");
}

/// Goal: all shards are restored to a time. That includes a root shard whose keys lie on both sides of a prefix.
#[test]
fn shards_at_a_time() {
    let source = single("shards", &["--shard-prefixes=m/"]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot at revision 1,1");
    let lease = grant(&source, 5_000);
    ctl(
        &source,
        &[
            "put a 1",
            "put m/1 1",
            "put z 1",
            &format!("put m/2 1 --lease={lease}"),
            "put m/1 2",
        ],
    );
    listed(&source, "shard 0: revisions 1 to 3,");
    listed(&source, "shard 1: revisions 1 to 4,");
    follower.stop();
    let states = |group: &Group| {
        [("a", "b"), ("m/", "m0"), ("z", "\0")].map(|(key, end)| state(group, key, end))
    };
    let before = states(&source);
    let listing = listed(&source, "times");
    let ends = listing.lines().filter(|line| line.contains("times"));
    let time = ends
        .filter_map(|line| line.rsplit(' ').next())
        .max()
        .expect("two ranges");
    ctl(&source, &["del m/ --prefix", "put z 2"]);
    let follower = Follower::start(&source, &[]);
    listed(&source, "shard 0: revisions 1 to 4,");
    listed(&source, "shard 1: revisions 1 to 5,");
    follower.stop();
    let copy = restored(&source, &format!("--to-time={time}"));
    assert_eq!(states(&copy), before);
    assert!(ctl(&copy, &[&format!("lease timetolive {lease}")]).contains("TTL(5000s)"));
    check_refused(&source, "--to-revision=3", "pass one revision for each");
    check_refused(&source, "--shard=1 --save=one", "remove the flag");
    restore(&source, "--to-revision=2,5 --save=mixed").expect("a revision for each shard");
}

/// Goal: a time at which no follower ran is refused, if its point may lack the writes of more than two seconds.
#[test]
fn times_of_an_outage_are_refused() {
    let (source, v2) = (single("outage", &[]), single("outage-v2", &["--enable-v2"]));
    put_v2(&v2, "leader", "old");
    for source in [&source, &v2] {
        Follower::start(source, &[])
            .expect("saved a snapshot")
            .stop();
    }
    ctl(&source, &["put a 1"]);
    put_v2(&v2, "leader", "new");
    let seconds = || std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs();
    let time = seconds() + 4;
    eventually(|| seconds() >= time);
    let follower = Follower::start(&source, &[]);
    listed(&source, "revisions 1 to 2,");
    follower.stop();
    check_refused(&source, &format!("--to-time={time}"), "--to-revision 1 ");
    let follower = Follower::start(&v2, &[]);
    eventually(|| !files(&archive(&v2), ".tree").is_empty());
    follower.stop();
    let refusal = restore(&v2, &format!("--save=late --to-time={time}")).expect_err("an old tree");
    let advice = refusal
        .split_once("the v2 tree may lack")
        .and_then(|it| it.1.split_once("Pass "));
    let flags = advice
        .and_then(|it| it.1.split_once(" for that"))
        .expect(&refusal)
        .0;
    let page = restored(&v2, flags).page(0, "/v2/keys/leader");
    assert!(page.contains(r#""value":"old""#), "{page}");
}

/// Goal: a timeline continues although its snapshot has each shard compacted at its last revision, a put or a deletion.
#[test]
fn quiet_compacted_shards_resume() {
    let source = single("quiet", &["--shard-prefixes=m/"]);
    ctl(&source, &["put a 1", "put m/1 1", "del m/1"]);
    ctl(&source, &["compaction 3 --shard=1", "compaction 2"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot at revision 2,3")
        .stop();
    ctl(&source, &["put a 2", "put m/1 2"]);
    let follower = Follower::start(&source, &[]);
    listed(&source, "shard 0: revisions 2 to 3,");
    listed(&source, "shard 1: revisions 3 to 4,");
    let log = follower.stop();
    assert!(!log.contains("starting timeline"), "{log}");
}

/// Goal: retention passes a damaged manifest, and runs although no snapshot can be taken.
#[test]
fn retention_survives_faults() {
    let mut source = single("retention", &[]);
    let follower = Follower::start(&source, &["--snapshot-interval=1ms"]);
    let follower = follower.expect("saved a snapshot at revision 1");
    ctl(&source, &["put a 1"]);
    follower.expect("saved a snapshot at revision 2").stop();
    let manifests = files(&archive(&source), ".manifest");
    fs::write(&manifests[0], "damaged").expect("written");
    // The follower cannot resume from a damaged newest manifest.
    let last = manifests.last().expect("a manifest").to_string_lossy();
    let (stem, _) = last.rsplit_once('-').expect("a time");
    fs::write(format!("{stem}-9999999999999.manifest"), "damaged").expect("written");
    source.kill(0);
    // The first attempt at a snapshot comes before the removal.
    let flags = ["--retention=1ms", "--command-timeout=100ms"];
    Follower::start(&source, &flags).expect("expired objects");
    let left = files(&archive(&source), ".manifest");
    assert!(
        left.len() == 2 && left.first() == manifests.last(),
        "{left:?}"
    );
}

/// Goal: kills at any step of snapshots, segments and retention leave an archive without faults. Other files stay.
#[test]
fn kills_and_retention() {
    let source = single("kills", &[]);
    let flags = ["--snapshot-interval=1ms", "--retention=1ms"];
    let follower = Follower::start(&source, &flags).expect("saved a snapshot");
    let other = archive(&source).join("1-snapshot-1.manifest.mine");
    fs::write(&other, "").expect("written");
    drop(follower);
    for round in 0..6 {
        let follower = Follower::start(&source, &flags).expect("resuming timeline");
        block_on(async {
            let client = source.client(0).await;
            for number in 0..fastrand::u32(1..30) {
                let key = format!("k{}", number % 7);
                put(&client, &key, &round.to_string()).await.expect("a put");
            }
        });
        drop(follower);
        restore(&source, "--verify").expect("no fault");
    }
    let expected = everything(&source);
    let follower = Follower::start(&source, &flags);
    let follower = follower.expect(&format!("saved a snapshot at revision {}", expected.0));
    listed(&source, &format!("revisions {0} to {0},", expected.0));
    follower.expect("expired objects").stop();
    assert!(other.exists());
    assert_eq!(everything(&restored(&source, "")), expected);
}
