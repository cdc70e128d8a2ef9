//! Faults of an archive and of its source: a command either has the right state, or fails with the cause.

use std::io::Write as _;
use std::net::TcpStream;

use kontiki_harness::server::free_port;

use super::*;
use crate::cluster::migrate::Migration;

pub(super) const ENABLE_AUTH: [&str; 3] = [
    "user add root:secret",
    "user grant-role root root",
    "auth enable",
];

impl Follower {
    /// Waits until the follower exits with 1, and returns its log.
    fn failure(mut self) -> String {
        wait_for_text(&self.log, "Error: ");
        assert_eq!(self.child.wait().expect("it ends").code(), Some(1));
        fs::read_to_string(&self.log).expect("a log")
    }
}

/// Waits until a page of a follower has a text.
#[track_caller]
fn await_page(port: u16, path: &str, text: &str) {
    wait_for(|| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        let page = std::io::read_to_string(stream).expect("a page");
        page.contains(text).then_some(()).ok_or(page)
    });
}

/// Returns the first line of the status of authentication at a point.
fn auth_at(source: &Group, point: &str) -> String {
    let status = ctl(&restored(source, point), &["auth status"]);
    status.lines().next().expect("a line").to_owned()
}

/// Goal: each object of an archive with two timelines is removed, and shortened or swapped. `--verify` always fails. A restore of
/// the newest point has the same bytes as before, or fails.
#[test]
fn every_object_is_missed() {
    let source = single("objects", &["--enable-v2"]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    ctl(&source, &["put a 1"]);
    follower.stop();
    ctl(&source, &["put a 2", "put a 3", "put a 4", "compaction 5"]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot at revision 5");
    ctl(&source, &["put a 5", "role add reader"]);
    let follower = follower.expect("saved a snapshot at revision 6");
    ctl(&source, &["put a 6"]);
    for count in 1..=2 {
        put_v2(&source, "a", "1");
        eventually(|| files(&archive(&source), ".tree").len() == count);
    }
    follower.stop();
    let newest = || {
        restore(&source, "--save=saved")?;
        let saved = source.home().join("saved");
        let bytes = fs::read(saved.join("shard-0.db")).expect("a snapshot");
        fs::remove_dir_all(saved).expect("removed");
        Ok::<_, String>(bytes)
    };
    let expected = newest().expect("no fault");
    let mut objects = files(&archive(&source), "");
    objects.retain(|path| !path.ends_with("follower.lock"));
    for (at, path) in objects.iter().enumerate() {
        let bytes = fs::read(path).expect("an object");
        let other = fs::read(&objects[(at + 1) % objects.len()]).expect("an object");
        let damaged = [&bytes[..bytes.len() / 2], &other[..]][at % 2];
        for content in [None, Some(damaged)] {
            let changed = content.map_or_else(|| fs::remove_file(path), |new| fs::write(path, new));
            changed.expect("changed");
            let case = format!("{}, {:?} bytes", path.display(), content.map(<[u8]>::len));
            let listing = restore(&source, "--verify").expect_err(&case);
            assert!(listing.contains("fault: "), "{case}: {listing}");
            assert!(
                newest().ok().is_none_or(|found| found == expected),
                "{case}"
            );
        }
        fs::write(path, bytes).expect("put back");
    }
    restore(&source, "--verify").expect("no fault");

    let manifests = files(&archive(&source), ".manifest");
    let name = |path: &Path| path.file_name().expect("a name").display().to_string();
    let first = name(&manifests[1]);
    let (timeline, _) = first.split_once('-').expect("an id");
    for path in objects
        .iter()
        .filter(|path| name(path).starts_with(timeline))
    {
        fs::remove_file(path).expect("removed");
    }
    let missing = format!("{first} is missing");
    check_refused(&source, "--verify", &missing);
    check_refused(&source, "--name=default", "has no usable snapshot");
    fs::remove_dir_all(archive(&source)).expect("removed");
    check_refused(&source, "--verify", "No such file");
    fs::create_dir(archive(&source)).expect("made");
    check_refused(&source, "--verify", "has no snapshot");
}

/// Goal: a running follower notices that its archive was emptied, removed or damaged, and makes it restorable again. Its
/// metrics show nothing as restorable meanwhile.
#[test]
fn a_follower_notices_losses() {
    let mut source = single("losses", &[]);
    let (directory, port) = (archive(&source), free_port().expect("a port"));
    let metrics = format!("--listen-metrics=127.0.0.1:{port}");
    let mut follower = Follower::start(&source, &[&metrics]).expect("saved a snapshot");
    await_page(port, "/health", "200 OK");
    source.kill(0);
    // The follower may store a head meanwhile.
    files(&directory, "")
        .iter()
        .for_each(|path| drop(fs::remove_file(path)));
    await_page(port, "/metrics", "revision{shard=\"0\"} 0\n");
    await_page(port, "/metrics", "kontiki_backup_restorable 0\n");
    await_page(port, "/health", "503 Service Unavailable");
    source.start_missing();
    await_page(port, "/health", "200 OK");
    restore(&source, "--verify").expect("no fault");

    let newest = |end| files(&directory, end).pop().expect("an object");
    let losses: [&dyn Fn() -> std::io::Result<()>; 2] =
        [&|| fs::write(newest(".changes"), "short"), &|| {
            fs::rename(&directory, directory.with_extension("old"))
        }];
    for (revision, lose) in (2..).zip(losses) {
        ctl(&source, &["put k v"]);
        await_page(port, "/metrics", &format!("\"0\"}} {revision}\n"));
        lose().expect("lost");
        follower = follower.expect(&format!("saved a snapshot at revision {revision}"));
    }
    let second = Follower::start(&source, &[]).failure();
    assert!(second.contains("another backup process"), "{second}");
    follower.stop();
    assert_eq!(everything(&restored(&source, "")), everything(&source));
}

/// Goal: the newest point has the source's users, also after a change just before a stop, or while no follower ran. A
/// follower exits when its password is rejected, and the newest point is then not restored with the old one.
#[test]
fn changed_users_are_saved() {
    let source = single("users", &["--bcrypt-cost=4"]);
    let flags = ["--user=root:secret", "--segment-interval=1h"];
    let follower = Follower::start(&source, &flags).expect("saved a snapshot");
    ctl(&source, &ENABLE_AUTH);
    follower.stop();
    assert_eq!(auth_at(&source, ""), "Authentication Status: true");

    ctl(&source, &["auth disable --user=root:secret"]);
    let follower = Follower::start(&source, &flags[..1]).expect("saved a snapshot");
    assert_eq!(auth_at(&source, ""), "Authentication Status: false");
    ctl(&source, &["put a 1", "auth enable"]);
    let follower = follower.expect("saved a snapshot at revision 2");

    ctl(&source, &["user add other:x --user=root:secret"]);
    ctl(&source, &["user grant-role other root --user=root:secret"]);
    follower.stop();
    let follower = Follower::start(&source, &["--user=other:x"]);
    ctl(&source, &["put a 2 --user=root:secret"]);
    listed(&source, " to 3,");
    ctl(&source, &["user delete other --user=root:secret"]);
    let log = follower.failure();
    assert!(log.contains("authentication failed"), "{log}");
    for flags in ["--verify", "--name=default", "--to-revision=3"] {
        check_refused(&source, flags, "users, roles or quotas have changed");
    }
    restore(&source, "--accept-earlier-users --save=three").expect("the remedy");
}

/// Goal: a point between `auth enable` and the next snapshot needs a login, in all shards. After any other change of users,
/// such a point is refused until a flag accepts the earlier users.
#[test]
fn doubtful_points_are_closed() {
    let source = single("doubtful", &["--bcrypt-cost=4", "--shard-prefixes=m/"]);
    let follow = |lines: &[&str], revisions: &str| {
        for line in lines {
            ctl(&source, &[&format!("{line} --user=root:secret")]);
        }
        let follower = Follower::start(&source, &["--user=root:secret"]);
        let saved = format!("saved a snapshot at revision {revisions}");
        follower.expect(&saved).stop();
    };
    follow(&[], "1,1");
    ctl(&source, &ENABLE_AUTH);
    follow(&["put a secret", "put m/1 secret", "put a later"], "3,2");
    for point in [
        "--to-revision=2,2",
        "--to-revision=2,2 --accept-earlier-users",
    ] {
        let copy = restored(&source, point);
        for key in ["a", "m/1"] {
            copy.ctl(0, &format!("get {key}")).expect_err(key);
            let found = ctl(&copy, &[&format!("get {key} --user=root:secret")]);
            assert_eq!(found, format!("{key}\nsecret\n"));
        }
    }

    follow(&["role add late", "put a 4", "put a 5"], "5,2");
    check_refused(&source, "--to-revision=4,2", "--accept-earlier-users");
    let copy = restored(&source, "--to-revision=4,2 --accept-earlier-users");
    assert!(!ctl(&copy, &["role list --user=root:secret"]).contains("late"));
    restore(&source, "--to-revision=5,2 --save=known").expect("the point of a snapshot");

    // An index that was written again has no record of the change.
    fs::remove_file(archive(&source).join("snapshots.index")).expect("removed");
    follow(&["role add last"], "5,2");
    check_refused(&source, "--to-revision=4,2", "--accept-earlier-users");
}

/// Goal: a follower without credentials exits when authentication is enabled. No restore then opens the keys silently.
#[test]
fn a_locked_out_follower_exits() {
    let source = single("locked", &["--bcrypt-cost=4"]);
    ctl(&source, &ENABLE_AUTH[..2]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    ctl(&source, &["put a 1"]);
    listed(&source, " to 2,");
    ctl(&source, &["auth enable"]);
    let log = follower.failure();
    assert!(log.contains("current credentials"), "{log}");
    check_refused(
        &source,
        "--name=default",
        "users, roles or quotas have changed",
    );
    let follower = Follower::start(&source, &["--user=root:secret"]);
    follower.expect("saved a snapshot").stop();
    assert_eq!(auth_at(&source, ""), "Authentication Status: true");
}

/// Goal: another cluster gets a new timeline, although it could continue the old one. The follower and the restore name both
/// clusters, and retention keeps the timeline of the first.
#[test]
fn another_cluster_starts_a_timeline() {
    let (source, other) = (single("own", &[]), single("other", &[]));
    ctl(&other, &["put foreign 1"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let endpoints = format!("--endpoints={}", other.options[0].client_address());
    let follower = Follower::of(&source, &[&endpoints, "--retention=1ms"]);
    let log = follower.expect("saved a snapshot at revision 2").stop();
    let listing = restore(&source, "--verify").expect("no fault");
    let timelines = listing
        .lines()
        .filter_map(|line| line.strip_prefix("timeline ")?.split_once(", "));
    let [(first, old), (_, new)] = Vec::from_iter(timelines)[..] else {
        panic!("{listing}");
    };
    let both = format!("now the {new}, and the last timeline belongs to the {old}.");
    assert!(old != new && log.contains(&both), "{log}");
    let text = restore(&source, "--save=newest").expect("a restore");
    let both = format!("of the {new}. Timeline {first} belongs to the {old}.");
    assert!(
        text.contains(&both) && text.contains("is revision 2 "),
        "{text}"
    );
    let text = restore(&source, &format!("--save=first --timeline={first}")).expect("a restore");
    assert!(text.contains("is revision 1 "), "{text}");
}

/// Goal: one foreign address among the endpoints stops the follower, before a fail-over could reach it.
#[test]
fn endpoints_of_two_clusters() {
    let (source, other) = (single("own", &[]), single("other", &[]));
    let [own, foreign] = [&source, &other].map(|group| group.options[0].client_address());
    let log = Follower::of(&source, &[&format!("--endpoints={own},{foreign}")]).failure();
    assert!(log.contains("belong to different clusters"), "{log}");
}

/// Goal: a follower that starts after the loss of a head and of the last segment does not make the rest pass for complete.
#[test]
fn a_restart_hides_no_loss() {
    let mut source = single("hidden", &[]);
    let follower = Follower::start(&source, &[]).expect("saved a snapshot");
    ctl(&source, &["put a 1"]);
    follower.stop();
    source.kill(0);
    for end in [".head", ".changes"] {
        fs::remove_file(&files(&archive(&source), end)[0]).expect("removed");
    }
    let follower = Follower::start(&source, &[]).expect("head is missing; starting a new timeline");
    for flags in ["--verify", "--name=default"] {
        check_refused(&source, flags, "shard-0.head is missing");
    }
    source.start_missing();
    follower.expect("saved a snapshot at revision 2").stop();
    restore(&source, "--save=newest").expect("a new timeline");
}

/// Goal: a restore into an existing directory writes nothing beside it, and leaves no temporary files in it.
#[test]
fn the_parent_is_not_written() {
    let source = single("parent", &[]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let parent = source.home().join("parent");
    for (flag, name) in [("--data-dir", "data"), ("--save", "saved")] {
        fs::create_dir_all(parent.join(name)).expect("made");
        let set = File::open(&parent).and_then(|parent| parent.set_modified(std::time::UNIX_EPOCH));
        set.expect("a time");
        restore(&source, &format!("{flag}=parent/{name}")).expect(flag);
        let modified = parent.metadata().and_then(|found| found.modified());
        assert_eq!(modified.expect("a time"), std::time::UNIX_EPOCH, "{flag}");
        assert!(files(&parent.join(name), ".point").is_empty());
    }
}

/// Goal: backups of a source that a cut-over has stopped are not healthy, although it serves reads and snapshots.
#[test]
fn source_is_cut_over() {
    let (source, copy, port) = (
        single("old", &[]),
        single("new", &[]),
        free_port().expect("a port"),
    );
    ctl(&source, &["put a 1"]);
    let series = source.home().join("series");
    let back_up = |source: &Group| source.ctl(0, &format!("backup --keep=1 {}", series.display()));
    back_up(&source).expect("the source serves");
    let listen = format!("--listen-metrics=127.0.0.1:{port}");
    let follower = Follower::start(&source, &[&listen]).expect("saved a snapshot");
    await_page(port, "/health", "200 OK");

    let migration = Migration { source, copy };
    drop(migration.start());
    let (text, has_succeeded) = migration.run("finish --yes --max-hold=1m");
    assert!(has_succeeded, "{text}");
    let error = back_up(&migration.source).expect_err("its data is stale");
    assert!(
        error.contains("backup is saved at") && error.contains("but the source has a CORRUPT"),
        "{error}"
    );
    assert_eq!(
        [files(&series, "Z").len(), files(&series, "").len()],
        [1, 2]
    );
    await_page(port, "/health", "the source has a CORRUPT alarm");
    await_page(port, "/metrics", "\nkontiki_backup_restorable 0");
    let _follower = follower.expect("set --endpoints to the new cluster");
    ctl(&migration.source, &["alarm disarm"]);
    await_page(port, "/health", "200 OK");
}
