//! Retention after a cluster has started again on other data, under its old id.

use std::fs;
use std::path::Path;

use super::{Follower, archive, ctl, files, restore, restored, single};
use crate::cluster::group::{Group, client_command};

/// Starts the member again on a backup, or without any data.
fn replace(source: &mut Group, backup: Option<&Path>) {
    source.kill(0);
    let data = source.options[0].data_dir.clone();
    fs::remove_dir_all(&data).expect("removed");
    if let Some(backup) = backup {
        source.restore(0, backup, &data);
    }
    source.start_missing();
}

/// Goal: `--keep` counts the backups of one history, whether the member runs or not. It names all others, and keeps them.
#[test]
fn series_keeps_other_histories() {
    let mut source = single("series", &[]);
    let series = source.home().join("series");
    let back_up = |flag: &str, count: usize| {
        let mut command = client_command();
        command.args(["backup", "--keep=1", flag]);
        let output = command.arg(&series).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(files(&series, "Z").len(), count, "{output:?}");
        assert!(files(&series, "Z")[count - 1].join("cluster-id").exists());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let running = format!("--endpoints={}", source.options[0].client_address());
    ctl(&source, &["put a 1", "lease grant 1000", "role add reader"]);
    back_up(&running, 1);
    source.kill(0);
    back_up(
        &format!("--data-dir={}", source.options[0].data_dir.display()),
        1,
    );
    source.start_missing();
    assert!(!back_up(&running, 1).contains("older backups"));
    let good = files(&series, "Z").remove(0);
    for (count, backup) in (1..).zip([None, Some(&*good), Some(&*good)]) {
        replace(&mut source, backup);
        ctl(&source, &["put b 1"]);
        back_up(&running, count + 1);
        let warning = back_up(&running, count + 1);
        assert!(
            warning.contains(&format!("has {count} older backups")),
            "{warning}"
        );
    }
    fs::remove_file(files(&series, "Z")[3].join("history-id")).expect("a label");
    back_up(&running, 5);
}

/// Goal: an ended timeline expires only if it has the source's history. The advised removal of another leaves no fault.
#[test]
fn archive_keeps_other_histories() {
    let mut source = single("histories", &[]);
    let flags = ["--snapshot-interval=1ms", "--retention=1ms"];
    ctl(&source, &["put a 1"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    ctl(&source, &["put a 2", "put a 3", "put a 4", "compaction 5"]);
    Follower::start(&source, &flags)
        .expect("expired objects")
        .stop();
    let heads = files(&archive(&source), ".head");
    assert_eq!(heads.len(), 1, "{heads:?}");
    let name = heads[0].file_name().expect("a name").to_string_lossy();
    let (id, _) = name.split_once('-').expect("a timeline");

    // Retention runs between two snapshots, so the last one proves that it has passed the first.
    let follow = |source: &Group, revisions: [i64; 3]| {
        let mut follower = Follower::start(source, &flags);
        for revision in revisions {
            ctl(source, &["put b 1"]);
            follower = follower.expect(&format!("saved a snapshot at revision {revision}"));
        }
        follower.stop()
    };
    replace(&mut source, None);
    let log = follow(&source, [2, 3, 4]);
    let old = restored(&source, &format!("--timeline={id}"));
    assert_eq!(ctl(&old, &["get a"]), "a\n4\n");
    assert!(log.contains(&format!("an unknown history: {id}.")), "{log}");

    for path in files(&archive(&source), "") {
        if path.to_string_lossy().contains(&format!("/{id}-")) {
            fs::remove_file(path).expect("removed");
        }
    }
    assert!(!follow(&source, [5, 6, 7]).contains("unknown history"));
    restore(&source, "--verify").expect("no fault");
}

/// Goal: the history id ends a timeline whose revisions the new cluster seems to continue.
#[test]
fn equal_revisions_are_another_history() {
    let mut source = single("equal", &[]);
    ctl(&source, &["put a 1", "role add old"]);
    Follower::start(&source, &[])
        .expect("saved a snapshot")
        .stop();
    replace(&mut source, None);
    ctl(&source, &["put a 1", "role add new"]);
    ctl(&source, &["lease grant 1000"; 5]);
    Follower::start(&source, &["--snapshot-interval=1ms"])
        .expect("the source has another history id")
        .expect("retention keeps the timelines");
}
