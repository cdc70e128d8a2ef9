//! Backups of a member that lacks writes: none of them takes the place of a backup that has those writes.

use std::os::unix::fs::PermissionsExt as _;

use kontiki_harness::server::Server;

use super::*;

const SCRIPT: &str = concat!(
    include_str!("../../../../src/cli/deploy/schedule.sh"),
    include_str!("../../../../src/cli/deploy/backup.sh")
);
/// The script as `kontiki deploy` of 0.4.0 has installed it. It stays when only the package is upgraded.
const RELEASED_SCRIPT: &str = include_str!("../released/cb80554e-backup.sh");
/// The script of 0.5.0, which fakes a series from links.
const LINKING_SCRIPT: &str = include_str!("../released/9ddc1afb-backup.sh");

/// Periodic backups into one directory, of which one is kept.
struct Job {
    directory: PathBuf,
    /// `None` for `kontiki backup` itself.
    script: Option<&'static str>,
}

impl Job {
    /// Returns whether the backup of a member has succeeded.
    fn run(&self, group: &Group, member: usize) -> bool {
        let address = group.options[member].client_address().to_string();
        fs::create_dir_all(&self.directory).expect("made");
        let mut command = Command::new(group.home().join("kontiki"));
        command.args(["backup", "--keep=1"]).arg(&self.directory);
        if let Some(script) = self.script {
            let metrics = format!("metrics={}", group.home().display());
            let script = script.replace("metrics=/var/lib/kontiki-metrics", &metrics);
            command = Command::new("sh");
            command.args(["-c", &script, "backup.sh", &address, "1", "retry"]);
        }
        let output = command
            .env("PATH", format!("{}:/usr/bin:/bin", group.home().display()))
            .env("STATE_DIRECTORY", &self.directory)
            .env("ETCDCTL_ENDPOINTS", address)
            .output()
            .expect("it runs");
        println!("{}: {output:?}", self.directory.display());
        assert!(matches!(output.status.code(), Some(0 | 1)));
        output.status.success()
    }

    /// Returns the revisions of the backups whose names have these beginnings.
    fn revisions(&self, starts: &[&str]) -> Vec<i64> {
        let mut paths = files(&self.directory, "");
        paths.retain(|path| {
            let name = path.file_name().expect("a name").to_string_lossy();
            starts.iter().any(|start| name.starts_with(start))
        });
        let revision = |path: &PathBuf| {
            let inner = path.join("shard-0.db");
            let mut command = Command::new(program());
            command.args(["ctl", "snapshot", "status", "--write-out=json"]);
            let output = command.arg(if path.is_dir() { &inner } else { path });
            let output = output.output().expect("it runs");
            let status: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
            status["revision"].as_i64().expect("a revision")
        };
        paths.iter().map(revision).collect()
    }

    #[track_caller]
    fn check(&self, confirmed: &[i64], unconfirmed: &[i64]) {
        let name = self.directory.display();
        let found = self.revisions(&["backup-", "snapshot-"]);
        assert_eq!(found, confirmed, "{name}");
        if self.script == Some(RELEASED_SCRIPT) {
            // That script leaves the last unconfirmed backup in its temporary directory.
            let is_left = self.directory.join("incomplete").exists();
            assert_eq!(is_left, !unconfirmed.is_empty());
            let mut left = is_left.then(|| files(&self.directory.join("incomplete"), ""));
            let last = left.as_mut().and_then(Vec::pop);
            assert!(last.is_none_or(|last| last.join("manifest.json").exists()));
        } else {
            assert_eq!(self.revisions(&["unconfirmed"]), unconfirmed, "{name}");
        }
    }
}

/// Writes the `kontiki` of the jobs. It ignores the certificates of a deployment, and waits only briefly for a leader
/// while the file `alone` exists.
fn install_program(group: &Group) {
    let text = format!(
        "#!/bin/sh\nunset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY\n\
         export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s\n\
         if [ $1 = ctl -a -e '{}/alone' ]; then ETCDCTL_COMMAND_TIMEOUT=1s; fi\nexec '{}' \"$@\"\n",
        group.home().display(),
        program().display()
    );
    let path = group.home().join("kontiki");
    fs::write(&path, text).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("set");
}

/// Goal: the backup of a member without a leader fails, and removes nothing. The highest of such backups is kept until a
/// confirmed one has its revision. That holds for the command and for the script of a deployment.
#[test]
fn unconfirmed_backups_replace_no_good_one() {
    let mut group = Group::start("stale", &[]);
    install_program(&group);
    let jobs = [
        ("command", None),
        ("script", Some(SCRIPT)),
        ("released", Some(RELEASED_SCRIPT)),
        ("linking", Some(LINKING_SCRIPT)),
    ];
    let jobs = jobs.map(|(name, script)| Job {
        directory: group.home().join(name),
        script,
    });
    let run = |group: &Group, member, succeeds: bool, confirmed: &[i64], unconfirmed: &[i64]| {
        std::thread::scope(|scope| {
            let run = |job| scope.spawn(move || Job::run(job, group, member));
            for (job, thread) in jobs.iter().zip(Vec::from_iter(jobs.iter().map(run))) {
                let has_succeeded = thread.join().expect("it ends");
                job.check(confirmed, unconfirmed);
                assert_eq!(has_succeeded, succeeds, "{}", job.directory.display());
            }
        });
    };
    ctl(&group, &["put a 1"]);
    run(&group, 2, true, &[2], &[]);
    group.kill(2);
    block_on(group.leader());
    ctl(&group, &["put a 2"]);
    run(&group, 0, true, &[3], &[]);
    ctl(&group, &["put a 3"]);
    group.kill(1);
    fs::write(group.home().join("alone"), "").expect("written");
    run(&group, 0, false, &[3], &[4]);
    group.kill(0);
    group.servers[2] = Some(Server::start(&group.options[2]).expect("a start"));
    run(&group, 2, false, &[3], &[4]);
    fs::remove_file(group.home().join("alone")).expect("removed");
    group.start_missing();
    run(&group, 2, true, &[4], &[]);
}

/// Restarts the member. If the copy `other` of its directory exists, goes back to it. Otherwise makes that copy.
fn swap_data(source: &mut Group) {
    source.kill(0);
    let (data, other) = (&source.options[0].data_dir, source.home().join("other"));
    if other.exists() {
        fs::remove_dir_all(data).expect("removed");
        fs::rename(other, data).expect("moved");
    } else {
        let copied = Command::new("cp").arg("-a").args([data, &other]).status();
        assert!(copied.expect("it runs").success());
    }
    source.start_missing();
}

/// Goal: the script continues the directory of 0.5.0's script, and that script can take over again. An unconfirmed
/// snapshot with a higher revision stays. An interrupted backup goes, even if the next one fails.
#[test]
fn scripts_continue_each_other() {
    let mut source = single("script", &[]);
    install_program(&source);
    let [old, new] = [LINKING_SCRIPT, SCRIPT].map(|script| Job {
        directory: source.home().join("script"),
        script: Some(script),
    });
    swap_data(&mut source);
    for (job, revision) in [(&old, 2), (&new, 3), (&old, 4)] {
        ctl(&source, &["put a 1"]);
        assert!(job.run(&source, 0));
        job.check(&[revision], &[]);
    }
    let history = fs::read_to_string(&files(&new.directory, "history-id")[0]).expect("read");
    let higher = format!("unconfirmed-{}.db", history.trim());
    fs::rename(
        &files(&new.directory, "Z.db")[0],
        new.directory.join(higher),
    )
    .expect("moved");
    swap_data(&mut source);
    assert!(new.run(&source, 0));
    new.check(&[0], &[4]);

    let part = new.directory.join("snapshot-20200101T000000.000Z.db.part");
    fs::create_dir(&part).expect("made");
    source.kill(0);
    let mut command = Command::new(program());
    command.args([
        "backup",
        "--keep=1",
        "--as-snapshots",
        "--data-dir=/dev/null",
    ]);
    let output = command.arg(&new.directory).output().expect("it runs");
    assert!(!output.status.success() && !part.exists(), "{output:?}");
}

/// Goal: the backup of an old directory removes no backup with a later put, a later user or a later v2 key. A
/// restore of the series suggests that backup.
#[test]
fn stopped_members_replace_no_higher_backup() {
    let mut source = single("stopped", &["--enable-v2"]);
    let changes: [&dyn Fn(&Group); 3] = [
        &|source| drop(ctl(source, &["put a 1"])),
        &|source| drop(ctl(source, &["role add reader"])),
        &|source| put_v2(source, "a", "1"),
    ];
    for (round, change) in changes.into_iter().enumerate() {
        swap_data(&mut source);
        change(&source);
        let series = source.home().join(format!("series-{round}"));
        let backup = format!("backup --keep=1 {}", series.display());
        ctl(&source, &[&backup]);
        let (good, other) = (files(&series, "").remove(0), source.home().join("other"));
        let stale = format!("{backup} --data-dir={}", other.display());
        ctl(&source, &[&stale]);
        let advice = source.run(&format!("restore {}", series.display()));
        let advice = advice.expect_err("a series");
        assert!(advice.contains(&*good.to_string_lossy()), "{advice}");
        // A later backup of another history must not hide it.
        let empty = series.join("backup-99990101T000000.000Z");
        fs::create_dir(&empty).expect("made");
        for file in ["manifest.json", "history-id"] {
            fs::write(empty.join(file), "1").expect("written");
        }
        let advice = source.run(&format!("restore {}", series.display()));
        let earlier = format!("from an earlier history {}", good.display());
        assert!(advice.expect_err("a series").contains(&earlier));
        fs::remove_dir_all(empty).expect("removed");
        // Earlier releases write no such label.
        drop(fs::remove_file(good.join("revisions")));
        ctl(&source, &[&stale, &stale]);
        assert!(good.exists() && files(&series, "").len() == 2, "{round}");
        ctl(&source, &[&backup]);
        assert_eq!(files(&series, "").len(), 1);
        fs::remove_dir_all(other).expect("removed");
    }
}

/// Goal: after a cluster has gone back to a copy of its directory, its old timeline stays until the new one has its revision.
#[test]
fn timelines_replace_no_higher_one() {
    let mut source = single("back", &[]);
    swap_data(&mut source);
    ctl(&source, &["put a 1"; 4]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    let old = files(&archive(&source), ".head").remove(0);
    swap_data(&mut source);
    let mut follower = Follower::start(&source, &["--snapshot-interval=1ms", "--retention=1ms"]);
    // Retention runs between two snapshots.
    for revision in 2..=4 {
        ctl(&source, &["put b 1"]);
        follower = follower.expect(&format!("saved a snapshot at revision {revision}"));
    }
    assert!(old.exists());
    let refusal = restore(&source, "--save=lower").expect_err("a lower revision");
    assert!(refusal.contains("choose one with --timeline"), "{refusal}");
    ctl(&source, &["put b 1"]);
    eventually(|| !old.exists());
}
