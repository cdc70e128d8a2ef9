//! Restores beside old data: leftover files, and members that were not restored.

use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_harness::client::block_on;

use crate::cluster::group::{Group, TIME_MAX, get, put, wait_for_text};

/// Puts `k=saved`, saves a snapshot, puts `k=later`, and kills all members. Returns the snapshot.
fn save_and_go_on(group: &mut Group) -> PathBuf {
    group.start_missing();
    let file = group.home().join("snapshot");
    group.ctl(0, "put k saved").expect("a put");
    let save = format!("snapshot save {}", file.display());
    group.ctl(0, &save).expect("a snapshot");
    group.ctl(0, "put k later").expect("a put");
    (0..group.options.len()).for_each(|member| group.kill(member));
    file
}

fn copy_over(from: &Path, to: &Path) {
    let mut copy = Command::new("cp");
    let status = copy.arg("-a").arg(from.join(".")).arg(to).status();
    assert!(status.expect("cp runs").success());
}

fn value_at(group: &Group, member: usize) -> String {
    let found = block_on(async { get(&group.client(member).await, "k").await });
    found.expect("a response").expect("the key").0
}

/// Goal: restored files that are copied over an old directory, as in etcd's runbooks, give the snapshot's data, also after
/// a restart. The old files are kept. The same files a second time are refused: their member has voted since.
#[test]
fn copied_over_old_files() {
    let mut group = Group::prepare("over", 1, &[]);
    let file = save_and_go_on(&mut group);
    let (restored, data) = (group.home().join("r"), group.options[0].data_dir.clone());
    group.restore(0, &file, &restored);
    copy_over(&restored, &data);
    for _ in 0..2 {
        group.start_missing();
        assert_eq!(value_at(&group, 0), "saved");
        group.kill(0);
    }
    let moved = group
        .log(0)
        .matches("files from before the restore")
        .count();
    assert_eq!(moved, 2, "log and checkpoints, once each");
    copy_over(&restored, &data);
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(
        !status.success() && said.contains("run `kontiki restore` again"),
        "{said}"
    );
}

/// Goal: files that a released version has restored have no mark. Over an old directory they are refused.
#[test]
fn unmarked_files_over_old_ones() {
    let mut group = Group::prepare("mixed", 1, &[]);
    let file = save_and_go_on(&mut group);
    let restored = group.home().join("r");
    group.restore(0, &file, &restored);
    for name in ["restored", "identity.copy"] {
        std::fs::remove_file(restored.join(name)).expect(name);
    }
    copy_over(&restored, &group.options[0].data_dir);
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(
        !status.success() && said.contains("copied over an old data directory"),
        "{said}"
    );
}

/// Goal: two restored members serve, while the third runs on its old directory. It is refused, keeps running, and catches
/// up once it is restored too.
#[test]
fn one_member_is_stale() {
    let mut group = Group::prepare("stale", 3, &[]);
    let file = save_and_go_on(&mut group);
    let restore = |group: &Group, member: usize| {
        let data = &group.options[member].data_dir;
        std::fs::remove_dir_all(data).expect("removed");
        group.restore(member, &file, data);
    };
    restore(&group, 0);
    restore(&group, 1);
    group.start_missing();
    assert_eq!(value_at(&group, 0), "saved");
    block_on(async { put(&group.client(1).await, "k", "new").await }).expect("a put");
    group.ctl(1, "role add reader").expect("a role");
    wait_for_text(&group.options[2].log, "different histories");
    let stale = group.servers[2].as_mut().expect("it was started");
    assert!(stale.is_running().expect("a process"));
    group.kill(2);
    restore(&group, 2);
    group.start_missing();
    assert_eq!(value_at(&group, 2), "new");
}
