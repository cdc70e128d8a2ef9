//! A member never serves less than its directory once held, and never deletes its only copy of the state.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_datadir::survey::segment_files;
use kontiki_harness::client::block_on;
use kontiki_harness::server::Server;
use kontiki_harness::values::random_value;

use crate::cluster::group::{Group, TIME_MAX, eventually, program, put, wait_for, wait_for_text};

const FIRST: &str = "checkpoints/received-0000000000000002";
const DELETED: &str = "kontiki_data_missing{reason=\"deleted\"}";
const ROOT: &str = "--user=root:pw";
pub(super) const SEGMENT: &str = "shard-0/wal/0000000000000001.wal";

/// Runs a command on the directory of a stopped member. Returns its exit code and its output.
pub(super) fn offline(group: &Group, member: usize, words: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(program());
    command.args(words).arg("--data-dir");
    let output = command.arg(&group.options[member].data_dir).output();
    let output = output.expect("the program runs");
    let said = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code(), said.expect("text"))
}

/// Checks that `verify` and a start both fail with this text.
#[track_caller]
fn assert_refused(group: &Group, text: &str) {
    let (code, said) = offline(group, 0, &["verify"]);
    assert!(code == Some(1) && said.contains(text), "{said}");
    assert!(said.contains("DAMAGE"), "{said}");
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(status.code() == Some(1) && said.contains(text), "{said}");
}

#[track_caller]
fn assert_serves(group: &Group, member: usize, key: &str, value: &str) {
    let found = group.ctl(member, &format!("get {key} --print-value-only"));
    assert_eq!(found.as_deref().map(str::trim), Ok(value));
}

pub(super) fn stop(group: &mut Group, member: usize) {
    let server = group.servers[member].take().expect("it runs");
    assert!(server.terminate(TIME_MAX).expect("an end").success());
}

/// Puts `value` at `k` and `p/k`, and returns a backup.
fn backup(group: &Group, value: &str) -> PathBuf {
    let path = group.home().join(value);
    for words in ["put k", "put p/k"] {
        group.ctl(0, &format!("{words} {value}")).expect("a put");
    }
    let saved = group.ctl(0, &format!("backup {}", path.display()));
    saved.expect("a backup");
    path
}

fn restore_anew(group: &Group, member: usize, backup: &Path) {
    let data = &group.options[member].data_dir;
    let _ = fs::remove_dir_all(data);
    group.restore(member, backup, data);
}

/// Returns the newest checkpoint of the root shard.
fn checkpoint_in(data: &Path) -> PathBuf {
    let found = crate::crash::checkpoints::checkpoints(data);
    found.into_iter().max().expect("a checkpoint")
}

fn shorten(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).expect("a file");
    bytes.truncate(bytes.len() / 2);
    fs::write(path, &bytes).expect("written");
    bytes
}

/// Goal: a restored single member stops if the checkpoint of any shard is gone, short, or from another restore, before and
/// after its first start. It leaves the file alone, and serves once the right one is back.
#[test]
fn restored_member_without_its_checkpoint() {
    let mut group = Group::prepare("restored", 1, &["--shard-prefixes=p/"]);
    group.start_missing();
    let [older, newer] = ["older", "newer"].map(|value| backup(&group, value));
    group.kill(0);
    let (data, other) = (group.options[0].data_dir.clone(), group.home().join("o"));
    group.restore(0, &older, &other);
    restore_anew(&group, 0, &newer);
    let check = |group: &Group, path: &Path, foreign: Option<PathBuf>, missing: &str| {
        let whole = fs::read(path).expect("a checkpoint");
        let name = path.to_str().expect("text");
        let short = shorten(path);
        assert_refused(group, name);
        assert_eq!(fs::read(path).expect("still there"), short);
        fs::remove_file(path).expect("removed");
        assert_refused(group, missing);
        if let Some(foreign) = foreign {
            fs::copy(foreign, path).expect("copied");
            assert_refused(group, "comes from another restore");
        }
        fs::write(path, whole).expect("written");
    };
    let (root, held) = (Path::new("shard-0").join(FIRST), "has held index 2");
    check(&group, &data.join(&root), Some(other.join(&root)), held);
    // Released versions wrote no record.
    fs::remove_file(data.join("shard-0/held")).expect("a record");
    check(&group, &data.join(&root), None, held);
    let prefix = Path::new("shard-1").join(FIRST);
    check(&group, &data.join(&prefix), Some(other.join(&prefix)), held);

    group.start_missing();
    assert_serves(&group, 0, "p/k", "newer");
    stop(&mut group, 0);
    let missing = "the checkpoint at index 2 is missing";
    check(
        &group,
        &checkpoint_in(&data),
        Some(other.join(&root)),
        missing,
    );
    group.start_missing();
    assert_serves(&group, 0, "k", "newer");
}

/// Goal: no member starts empty in the directory of a restore that was killed while it read an archive.
#[test]
fn killed_restore_of_an_archive() {
    let group = Group::prepare("killed", 1, &[]);
    fs::create_dir_all(group.options[0].data_dir.join("restoring.point")).expect("a directory");
    let (_, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(said.contains("did not finish"), "{said}");
}

/// Goal: the directories of a salvage and of a forced new cluster are guarded like restored ones. Without an identity,
/// their checkpoint is not taken for an empty directory.
#[test]
fn salvaged_and_forced_members() {
    let mut group = Group::prepare("forced", 1, &[]);
    group.start_missing();
    group.ctl(0, "put k kept").expect("a put");
    let added = group.ctl(0, "member add l --learner --peer-urls=http://127.0.0.1:1");
    added.expect("a learner");
    stop(&mut group, 0);
    let mut forced = group.options[0].clone();
    forced.extra.push("--force-new-cluster".to_owned());
    let server = Server::start(&forced).expect("a start");
    server.terminate(TIME_MAX).expect("an end");
    let salvaged = group.home().join("salvaged");
    let words = ["recover", "--salvage", salvaged.to_str().expect("text")];
    assert_eq!(offline(&group, 0, &words).0, Some(0));
    fs::remove_file(checkpoint_in(&forced.data_dir)).expect("removed");
    assert_refused(&group, "is missing");

    group.options[0].data_dir = salvaged.clone();
    let (path, away) = (checkpoint_in(&salvaged), group.home().join("away"));
    fs::rename(&path, &away).expect("moved");
    assert_refused(&group, "has held index 2");
    fs::rename(&away, &path).expect("moved");
    fs::remove_file(salvaged.join("identity")).expect("removed");
    fs::rename(salvaged.join("identity.copy"), &away).expect("moved");
    let (_, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(said.contains("a checkpoint but no identity"), "{said}");
    fs::rename(&away, salvaged.join("identity.copy")).expect("moved");
    group.start_missing();
    assert_serves(&group, 0, "k", "kept");
}

/// Goal: an older copy of the newest segment is noticed, after a kill and after a stop, until the operator accepts the loss.
#[test]
fn older_copy_of_the_log() {
    let mut group = Group::prepare("older", 1, &[]);
    group.start_missing();
    group.ctl(0, "put k older").expect("a put");
    stop(&mut group, 0);
    let data = group.options[0].data_dir.clone();
    let older = fs::read(data.join(SEGMENT)).expect("a segment");
    let record = || fs::read(data.join("shard-0/held")).unwrap_or_default();
    for is_killed in [false, true] {
        group.start_missing();
        assert_serves(&group, 0, "k", "older");
        let before = record();
        group.ctl(0, "put k newer").expect("a put");
        if is_killed {
            block_on(group.wait(|_| (record() != before).then_some(())));
            group.kill(0);
        } else {
            stop(&mut group, 0);
        }
        fs::write(data.join(SEGMENT), &older).expect("written");
        assert_refused(&group, "replaced by an older copy");
        let (code, said) = offline(&group, 0, &["recover", "--accept-cut"]);
        assert!(
            code == Some(0) && said.contains("Lost: everything from"),
            "{said}"
        );
    }
}

/// Goal: after a kill, a flipped bit in the last acknowledged write stops a single member in each mode of the log, until
/// the operator accepts the loss.
#[test]
fn corrupt_last_commit() {
    const VALUE: &[u8] = b"acknowledged";
    for mode in ["mapped", "written", "direct"] {
        let mut group = Group::prepare("last-commit", 1, &[&format!("--wal-write={mode}")]);
        group.start_missing();
        group.ctl(0, "put k older").expect("a put");
        group.ctl(0, "put k acknowledged").expect("a put");
        group.kill(0);
        let path = group.options[0].data_dir.join(SEGMENT);
        let segment = fs::File::options().read(true).write(true).open(path);
        let (segment, mut bytes) = (segment.expect("a segment"), vec![0; 1 << 18]);
        segment.read_exact_at(&mut bytes, 0).expect("read");
        let at = bytes.windows(VALUE.len()).position(|part| part == VALUE);
        let at = at.expect("the value");
        bytes[at] ^= 1;
        // On a busy machine, a seal precedes the kill.
        bytes[at.next_multiple_of(4_096)..].fill(0);
        segment.write_all_at(&bytes, 0).expect("written");
        assert_refused(&group, "the member had synced this commit");
        assert_eq!(offline(&group, 0, &["recover", "--accept-cut"]).0, Some(0));
        group.start_missing();
        assert_serves(&group, 0, "k", "older");
    }
}

/// Goal: a follower on an old copy of its directory helps to elect no leader that lacks an acknowledged write, also after
/// another restart. It is rebuilt.
#[test]
fn follower_on_an_old_copy() {
    // The leader must outlast the follower's restart.
    let mut group = Group::prepare("old-copy", 3, &["--election-timeout=20000"]);
    group.start_missing();
    let (leader, _) = block_on(group.leader());
    let [follower, other] = [1, 2].map(|next| (leader + next) % 3);
    group.ctl(follower, "put k older").expect("a put");
    let (data, copy) = (
        group.options[follower].data_dir.clone(),
        group.home().join("c"),
    );
    group.kill(follower);
    super::damaged_files::copy(&data, &copy);
    group.start_missing();
    group.kill(other);
    // A follower may respond before the leader has its acknowledgement.
    group.ctl(leader, "put k newer").expect("a put");
    group.kill(follower);
    super::damaged_files::copy(&copy, &data);
    let server = Server::start(&group.options[follower]).expect("a start");
    group.servers[follower] = Some(server);
    let members = data.join("shard-0/wal/members");
    eventually(|| fs::read_to_string(&members).is_ok_and(|text| text.contains("every_voter")));
    for member in [leader, follower] {
        group.kill(member);
    }
    let (code, said) = offline(&group, follower, &["verify"]);
    assert!(code == Some(1) && said.contains("rebuil"), "{said}");
    group.start_missing();
    wait_for_text(&group.options[follower].log, "the damaged log is rebuilt");
    assert_serves(&group, follower, "k --consistency=s", "newer");
}

/// Goal: a checkpoint of another cluster is not used, although equal flags have given it the same cluster id.
#[test]
fn checkpoint_of_a_cluster_with_the_same_id() {
    let mut group = Group::prepare("same-id", 1, &[]);
    let (data, foreign) = (group.options[0].data_dir.clone(), group.home().join("f"));
    group.start_missing();
    backup(&group, "foreign");
    group.checkpoint(0);
    stop(&mut group, 0);
    fs::rename(&data, &foreign).expect("moved");
    group.start_missing();
    for words in ["put k own", "put other 1", "put other 2"] {
        group.ctl(0, words).expect("a put");
    }
    stop(&mut group, 0);
    let foreign = checkpoint_in(&foreign);
    let name = foreign.file_name().expect("a name");
    fs::copy(&foreign, data.join("shard-0/checkpoints").join(name)).expect("copied");
    group.start_missing();
    assert_serves(&group, 0, "k", "own");
}

/// Goal: restored members that all have a damaged checkpoint serve no read and keep the files. One such member is rebuilt
/// from its peers, and only then removes its file. The last member of that cluster stops instead of cutting its data.
#[test]
fn restored_cluster() {
    let mut source = Group::prepare("source", 1, &[]);
    source.start_missing();
    let saved = backup(&source, "saved");
    source.kill(0);
    let mut group = Group::prepare("all-lost", 3, &[]);
    let data = Vec::from_iter(group.options.iter().map(|member| member.data_dir.clone()));
    let first = |member: usize| data[member].join("shard-0").join(FIRST);
    let aside = |member: usize| {
        data[member].join("shard-0/checkpoints/damaged/1/received-0000000000000002")
    };
    let mut short = Vec::new();
    for member in 0..3 {
        restore_anew(&group, member, &saved);
        short = shorten(&first(member));
    }
    group.start_missing();
    let read = group.ctl(0, "get k --consistency=s --command-timeout=1s");
    assert!(
        read.as_ref()
            .is_err_and(|said| said.contains("deadline") || said.contains("timed out")),
        "{read:?}"
    );
    for member in 0..3 {
        group.kill(member);
        assert_eq!(fs::read(aside(member)).expect("set aside"), short);
        assert_eq!(offline(&group, member, &["verify"]).0, Some(1));
        restore_anew(&group, member, &saved);
    }

    shorten(&first(0));
    group.start_missing();
    block_on(group.wait(|_| (!aside(0).exists()).then_some(())));
    assert_serves(&group, 0, "k --consistency=s", "saved");

    let members = group.ctl(0, "member list").expect("a list");
    for member in [2, 1] {
        let url = group.options[member].peer_url();
        let line = members.lines().find(|line| line.contains(&url));
        let id = line.and_then(|line| line.split(',').next()).expect("an id");
        // The cluster refuses a removal while it counts a member as unhealthy.
        let is_gone = || {
            group
                .ctl(0, "member list")
                .is_ok_and(|list| !list.contains(&url))
        };
        block_on(group.wait(|_| {
            let _ = group.ctl(0, &format!("member remove {id}"));
            is_gone().then_some(())
        }));
        group.kill(member);
    }
    group.ctl(0, "put k alone").expect("a put");
    stop(&mut group, 0);
    let path = checkpoint_in(&data[0]);
    let short = shorten(&path);
    assert_refused(&group, path.to_str().expect("text"));
    assert_eq!(fs::read(&path).expect("still there"), short);
}

/// Goal: a running member reports a renamed and then a deleted directory, and accepts writes only in the first case.
/// The steps of its advice save its data, with a password.
#[test]
fn running_member_notices_lost_files() {
    let mut group = Group::prepare("vanished", 1, &["--shard-prefixes=p/"]);
    group.start_missing();
    let (data, moved) = (group.options[0].data_dir.clone(), group.home().join("m"));
    // A member exits if its directory is renamed while it prepares a segment.
    for shard in 0..2 {
        let next = data.join(format!("shard-{shard}/wal/0000000000000002.wal"));
        eventually(|| next.exists());
    }
    wait_for(|| group.ctl(0, "explain"));
    let explain = |reason: &str| {
        let series = format!("kontiki_data_missing{{reason=\"{reason}\"}}");
        eventually(|| group.metric(0, &series) == 1.0);
        wait_for_text(
            &group.options[0].log,
            &format!("was {reason} while it runs"),
        );
        group.ctl(0, "explain").expect_err("a problem")
    };
    fs::rename(&data, &moved).expect("renamed");
    let said = explain("renamed");
    assert!(
        said.contains("Rename the directory back") && !said.contains("replace"),
        "{said}"
    );
    for words in ["put k last", "put p/k last"] {
        group.ctl(0, words).expect("a put");
    }
    fs::rename(&moved, &data).expect("renamed");
    wait_for(|| group.ctl(0, "explain"));
    for words in ["user add root:pw", "auth enable"] {
        group.ctl(0, words).expect("a change");
    }

    // The member may be creating a file.
    eventually(|| fs::remove_dir_all(&data).is_ok());
    let said = explain("deleted");
    assert!(said.contains("Run `kontiki backup`"), "{said}");
    for write in ["put k lost", "put p/k lost", "del k", "lease grant 9"] {
        let said = group.ctl(0, &format!("{ROOT} {write}")).expect_err(write);
        assert!(said.contains("it accepts no writes"), "{said}");
    }
    assert_serves(&group, 0, &format!("k {ROOT}"), "last");
    assert_eq!(
        group.ctl(0, &format!("{ROOT} alarm list")).as_deref(),
        Ok("")
    );
    let saved = group.home().join("saved");
    let save = format!("{ROOT} backup {}", saved.display());
    group.ctl(0, &save).expect("a backup");
    group.kill(0);
    restore_anew(&group, 0, &saved);
    group.start_missing();
    for key in ["k", "p/k"] {
        assert_serves(&group, 0, &format!("{key} {ROOT}"), "last");
    }
}

/// Goal: a single member replaces a deleted segment, and a deleted or emptied checkpoint. It accepts no write while that
/// fails, and restarts with all keys.
#[test]
fn lost_files_are_replaced() {
    let mut group = Group::prepare_on_disk("replaced", 1, &[]);
    group.start_missing();
    let data = group.options[0].data_dir.clone();
    group.ctl(0, "put first kept").expect("a put");
    block_on(async {
        let client = group.client(0).await;
        for _ in 0..66 {
            let value = random_value(1 << 20);
            put(&client, "large", &value).await.expect("a put");
        }
    });
    let obstacle = data.join("shard-0/checkpoints/unfinished.tmp");
    eventually(|| {
        let _ = fs::remove_file(&obstacle);
        fs::create_dir(&obstacle).is_ok()
    });
    fs::remove_file(data.join(SEGMENT)).expect("removed");
    wait_for_text(&group.options[0].log, "cannot write a checkpoint");
    eventually(|| group.metric(0, DELETED) == 1.0);
    let said = group.ctl(0, "put k lost").expect_err("no checkpoint");
    assert!(said.contains("it accepts no writes"), "{said}");
    fs::remove_dir(obstacle).expect("removed");
    wait_for(|| group.ctl(0, "put k kept"));

    let has_checkpoint = || {
        let found = crate::crash::checkpoints::checkpoints(&data);
        let mut sizes = found.iter().filter_map(|path| path.metadata().ok());
        sizes.any(|file| file.len() > 0)
    };
    fs::remove_file(checkpoint_in(&data)).expect("removed");
    eventually(has_checkpoint);
    fs::write(checkpoint_in(&data), "").expect("emptied");
    eventually(has_checkpoint);
    group.kill(0);
    group.start_missing();
    for key in ["first", "k"] {
        assert_serves(&group, 0, key, "kept");
    }
}

/// Goal: the files that a member renames, replaces and recycles by itself are no loss, also after a restart.
#[test]
fn recycling_is_no_loss() {
    let mut group = Group::prepare("recycling", 1, &[]);
    group.start_missing();
    let saved = backup(&group, "kept");
    group.kill(0);
    restore_anew(&group, 0, &saved);
    for _ in 0..2 {
        group.start_missing();
        let log = group.options[0].data_dir.join("shard-0/wal");
        let oldest = segment_files(&log).expect("a log")[0].sequence;
        block_on(async {
            let client = group.client(0).await;
            for _ in 0..66 {
                let value = random_value(1 << 20);
                put(&client, "large", &value).await.expect("a put");
            }
        });
        group.checkpoint(0);
        eventually(|| !log.join(oldest.file_name()).exists());
        stop(&mut group, 0);
        assert!(!group.log(0).contains("deleted"), "{}", group.log(0));
    }
}

/// Goal: a single member whose current segment is emptied accepts no write, and a backup saves its data.
#[test]
fn emptied_current_segment() {
    let mut group = Group::prepare("emptied", 1, &[]);
    group.start_missing();
    group.ctl(0, "put k kept").expect("a put");
    fs::write(group.options[0].data_dir.join(SEGMENT), "").expect("emptied");
    eventually(|| group.metric(0, DELETED) == 1.0);
    let said = group.ctl(0, "put k lost").expect_err("no log");
    assert!(said.contains("it accepts no writes"), "{said}");
    let saved = group.snapshot(0);
    group.kill(0);
    restore_anew(&group, 0, &saved);
    group.start_missing();
    assert_serves(&group, 0, "k", "kept");
}

/// Goal: a member writes no checkpoint into a directory that has replaced its deleted one.
#[test]
fn new_directory_gets_no_checkpoint() {
    let mut group = Group::prepare("successor", 1, &[]);
    group.start_missing();
    group.ctl(0, "put k kept").expect("a put");
    let data = &group.options[0].data_dir;
    eventually(|| fs::remove_dir_all(data).is_ok());
    fs::create_dir_all(data.join("shard-0/checkpoints")).expect("a directory");
    let _ = group.ctl(0, "defrag --checkpoint");
    let found = crate::crash::checkpoints::checkpoints(data);
    assert!(found.is_empty(), "{found:?}");
    wait_for_text(&group.options[0].log, "cannot write a checkpoint");
}

/// Goal: a leader whose files are deleted hands over. As the last member, it gets
/// no advice to restart, and a password is enough for its snapshot.
#[test]
fn deleted_member_of_a_cluster() {
    let mut group = Group::start("deleted", &[]);
    let (old, _) = block_on(group.leader());
    let data = group.options[old].data_dir.clone();
    eventually(|| fs::remove_dir_all(&data).is_ok());
    eventually(|| block_on(group.leader()).0 != old);
    let new = block_on(group.leader()).0;
    for words in ["put k kept", "user add root:pw", "auth enable"] {
        group.ctl(old, words).expect("a majority is intact");
    }
    assert_eq!(
        group.ctl(new, &format!("{ROOT} alarm list")).as_deref(),
        Ok("")
    );
    assert_serves(&group, old, &format!("k {ROOT}"), "kept");

    (0..3)
        .filter(|member| *member != old)
        .for_each(|member| group.kill(member));
    eventually(|| group.metric(old, "etcd_server_has_leader") == 0.0);
    let said = group
        .ctl(old, &format!("{ROOT} explain"))
        .expect_err("a problem");
    assert!(
        said.contains("it has no leader") && !said.contains("--force-new-cluster"),
        "{said}"
    );
    let saved = group.home().join("saved.db");
    let save = format!("{ROOT} snapshot save {}", saved.display());
    group.ctl(old, &save).expect("a snapshot");
    let mut restored = Group::prepare("rescued", 1, &[]);
    restore_anew(&restored, 0, &saved);
    restored.start_missing();
    assert_serves(&restored, 0, &format!("k {ROOT}"), "kept");
}

/// Goal: a follower whose files are deleted keeps running and serves reads when its log needs the next segment.
/// It still stops on request.
#[test]
fn deleted_follower_outlasts_its_segment() {
    let mut group = Group::start("outlasts", &[]);
    let (leader, _) = block_on(group.leader());
    let follower = (leader + 1) % 3;
    group.ctl(follower, "put k kept").expect("a put");
    eventually(|| fs::remove_dir_all(&group.options[follower].data_dir).is_ok());
    block_on(async {
        let client = group.client(leader).await;
        for _ in 0..66 {
            put(&client, "large", &random_value(1 << 20))
                .await
                .expect("a put");
        }
    });
    wait_for_text(&group.options[follower].log, "has not completed a write");
    assert_serves(&group, follower, "k --consistency=s", "kept");
    stop(&mut group, follower);
}
