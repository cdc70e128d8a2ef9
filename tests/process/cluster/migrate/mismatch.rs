//! Migrations that must not end in a promotion: with another cluster, another history, or a part of the data.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use kontiki_harness::client::block_on;
use kontiki_harness::messages::PutRequest;
use kontiki_harness::messages::request_op::Request;

use super::{Migration, Start, key};
use crate::cluster::group::{Group, get, program, wait_for_text};

const OTHER_HISTORY: &str = "another history";

impl Migration {
    /// Expects the exit code 1 with a text. A `start` that follows instead fails the test after a time.
    #[track_caller]
    fn fails(&self, words: &str, text: &str) {
        let mut command = self.spawn(words);
        wait_for_text(&command.1, text);
        assert_eq!(command.0.wait().expect("it ends").code(), Some(1));
    }

    #[track_caller]
    fn succeeds(&self, words: &str) {
        let (text, has_succeeded) = self.run(words);
        assert!(has_succeeded, "{words}: {text}");
    }

    /// Runs commands of `kontiki ctl` at the source, separated by commas.
    fn change(&self, commands: &str) {
        for words in commands.split(", ") {
            self.source.ctl(0, words).expect(words);
        }
    }

    fn save(&self) -> PathBuf {
        let snapshot = self.source.home().join("snapshot.db");
        self.change(&format!("snapshot save {}", snapshot.display()));
        snapshot
    }

    /// Returns a migration whose copy has the changes `lost`, and whose source was restored to the state before them.
    fn restored(lost: &str) -> Migration {
        let mut migration = Migration::new();
        migration.change("put common 1");
        let snapshot = migration.save();
        migration.change(lost);
        drop(migration.start());
        let source = &mut migration.source;
        source.kill(0);
        let directory = source.options[0].data_dir.clone();
        fs::remove_dir_all(&directory).expect("the old data");
        source.restore(0, &snapshot, &directory);
        source.start_missing();
        migration
    }

    fn copied_keys(&self) -> String {
        let words = "--local get --consistency=s --from-key a";
        self.copy.ctl(0, words).expect("the keys")
    }

    /// Checks that nothing promotes or changes the copy, also without the source.
    fn assert_diverged(&mut self, keys: &str) {
        self.source.kill(0);
        for words in [
            "start",
            "status",
            "finish --yes",
            "finish --yes --force --from=",
        ] {
            self.fails(words, "cannot be promoted");
        }
        assert_eq!(self.copied_keys(), keys);
        let words = format!(
            "--local snapshot save {}/copy.db",
            self.copy.home().display()
        );
        self.copy.ctl(0, &words).expect("the advised remedy");
    }

    fn pass_to(&mut self, urls: &str) {
        let flag = format!("--migrate-from={urls}");
        self.copy.kill(0);
        *self.copy.options[0].extra.last_mut().expect("the flag") = flag;
        self.copy.start_missing();
    }
}

fn url(group: &Group) -> String {
    format!("http://{}", group.addresses()[0])
}

fn other_cluster() -> Group {
    let mut other = Group::prepare("other", 1, &[]);
    other.start_missing();
    other
}

/// Goal: a member passes no call to another cluster than the copied one, and then nothing promotes the copy.
#[test]
fn member_names_another_cluster() {
    let (mut migration, other) = (Migration::new(), other_cluster());
    migration.pass_to(&url(&other));
    let _start = migration.start();
    let rejected = migration
        .copy
        .ctl(0, "put a 1")
        .expect_err("it is not passed");
    assert!(rejected.contains("names another cluster"), "{rejected}");
    assert!(rejected.contains("Correct the flag"), "{rejected}");
    for words in ["status", "finish --yes", "finish --yes --force --from="] {
        migration.fails(words, "Check its --migrate-from");
    }
    assert_eq!(other.ctl(0, "get a").as_deref(), Ok(""));
}

/// Goal: a foreign address in any list is never used, and is reported.
#[test]
fn one_address_is_foreign() {
    let (mut migration, other) = (Migration::new(), other_cluster());
    let mixed = format!("{},{}", url(&migration.source), url(&other));
    migration.fails(
        &format!("start --from={mixed}"),
        "of --from: it belongs to cluster",
    );
    migration.fails(
        &format!("start --endpoints={},{}", url(&migration.copy), url(&other)),
        "of --endpoints: it belongs to cluster",
    );
    migration.pass_to(&mixed);
    let _start = migration.start();
    for name in ["a", "b", "c"] {
        migration
            .copy
            .ctl(0, &format!("put {name} 1"))
            .expect("the source has it");
    }
    assert_eq!(other.ctl(0, "get --from-key a").as_deref(), Ok(""));
    migration.fails("status", "belongs to another cluster");
    migration.fails("finish --yes", "belongs to another cluster");

    migration.pass_to(&url(&migration.source));
    migration.fails(
        &format!("finish --yes --from={mixed}"),
        "it belongs to cluster",
    );
    migration.succeeds("finish --yes --max-hold=1m");
    assert_eq!(migration.copied_keys(), "a\n1\nb\n1\nc\n1\n");
}

/// Goal: `finish` notices that a member has passed writes to another cluster with the source's id.
#[test]
fn other_cluster_has_the_same_id() {
    let (mut migration, mut twin) = (Migration::new(), Group::prepare("twin", 1, &[]));
    let source = &migration.source.options[0];
    twin.options[0].peer_proxy_port = Some(source.peer_port);
    twin.options[0].initial_cluster = source.initial_cluster.clone();
    twin.start_missing();
    migration.pass_to(&url(&twin));
    let _start = migration.start();
    migration.copy.ctl(0, "put a 1").expect("the ids are equal");
    migration.fails("finish --yes", "its calls reach a cluster at revision 2");
}

/// Goal: each command notices a restored source before it copies anything, and stores that for good.
#[test]
fn source_is_restored() {
    for (words, changes) in [
        ("start", "put s1 1, put s2 1, put s3 1"),
        ("status", "put f1 2, put f2 2"),
        ("finish --yes", "put s1 1"),
    ] {
        let mut migration = Migration::restored("put f1 1, put f2 1");
        migration.change(changes);
        migration.fails(words, OTHER_HISTORY);
        migration.assert_diverged("common\n1\nf1\n1\nf2\n1\n");
    }
}

/// Goal: a difference in an old key is found before a write, without hashes, also if the source has compacted past the
/// copy.
#[test]
fn old_key_differs() {
    let same = ["put z 1"; 8].join(", ");
    for compaction in ["", ", compaction 13"] {
        let migration = Migration::restored(&format!("put old 1, {same}"));
        migration.change(&format!(
            "put old 2, {same}, put new 1, put new 2{compaction}"
        ));
        migration.fails("start --skip-hash-check", "the key \"old\" differs");
        assert_eq!(migration.copied_keys(), "common\n1\nold\n1\nz\n1\n");
    }
}

/// Goal: other users are another history, whether they have the same revision or a lower one.
#[test]
fn only_users_differ() {
    for lost in ["user add ann:a", "user add ann:a, role add readers"] {
        let mut migration = Migration::restored(lost);
        migration.change("user add bob:b");
        migration.fails("finish --yes", OTHER_HISTORY);
        migration.assert_diverged("common\n1\n");
    }
}

/// Goal: a copy that has met its quota names its side, and cannot be promoted or saved until its load is complete.
#[test]
fn half_loaded_copy() {
    check_half_loaded(false);
}

/// Goal: the same for a compacted source. The keys that such a load leaves out are not taken for another history.
#[test]
fn half_loaded_copy_of_compacted_source() {
    check_half_loaded(true);
}

fn check_half_loaded(is_compacted: bool) {
    let mut migration = Migration::with_flags(&["--quota-backend-bytes=1000000"]);
    let put = |number| {
        Request::RequestPut(PutRequest {
            key: key(number),
            value: Bytes::from(vec![0; 1_000]),
            ..PutRequest::default()
        })
    };
    let revision = migration.write((0..800).chain((0..800).step_by(9)).map(put));
    if is_compacted {
        migration.compact(revision);
    }
    migration.fails("start", "the new cluster has no room");
    migration.fails("status", "the new cluster has the alarm NOSPACE");
    let saved = migration.copy.home().join("saved");
    let save = |copy: &Group, words: &str| copy.ctl(0, &format!("{words} {}", saved.display()));
    let check_rejected = |copy: &Group, words: &str| {
        let error = save(copy, words).expect_err(words);
        assert!(
            error.contains("partly loaded copy") && !saved.exists(),
            "{error}"
        );
    };
    // The log has the state of the migration, and later a checkpoint has it.
    migration.copy.kill(0);
    check_salvage(&migration.copy, true);
    migration.copy.start_missing();
    check_rejected(&migration.copy, "--local snapshot save");
    check_rejected(&migration.copy, "--local backup");
    let written = migration.copy.ctl(0, "--local defrag --checkpoint");
    written.expect("a checkpoint");
    migration.source.kill(0);
    migration.copy.kill(0);
    let stopped = format!(
        "backup --data-dir={}",
        migration.copy.options[0].data_dir.display()
    );
    check_rejected(&migration.copy, &stopped);
    check_salvage(&migration.copy, true);
    migration.copy.options[0].extra.pop();
    migration.copy.start_missing();
    migration
        .copy
        .ctl(0, "--local alarm disarm")
        .expect("it has room");
    migration.fails("finish --yes --force --from=", "only partly loaded");

    migration.source.start_missing();
    let _start = migration.start();
    migration.await_same();
    migration.succeeds("status");
    save(&migration.copy, "--local snapshot save").expect("the copy is whole");
    fs::remove_file(&saved).expect("a snapshot");
    migration.copy.kill(0);
    save(&migration.copy, &stopped).expect("the copy is whole");
    check_salvage(&migration.copy, false);
}

#[track_caller]
fn check_salvage(copy: &Group, is_partial: bool) {
    let target = copy.home().join("salvaged");
    let output = Command::new(program())
        .args(["recover", "--salvage"])
        .arg(&target)
        .arg("--data-dir")
        .arg(&copy.options[0].data_dir)
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(
        text.contains("partly loaded copy"),
        is_partial,
        "{output:?}"
    );
    assert!(!is_partial || !text.contains("none is known"), "{text}");
    fs::remove_dir_all(target).expect("a data directory");
}

/// Goal: a member of a half-loaded copy does not become a cluster of its own. A later divergence names the missing keys.
#[test]
fn half_loaded_copy_founds_no_cluster() {
    let mut migration = Migration::with_flags(&["--quota-backend-bytes=500000"]);
    migration.write((0..800).map(super::put));
    migration.fails("start", "the new cluster has no room");
    let Migration { source, copy } = &mut migration;
    let words = format!(
        "member add b --learner --peer-urls=http://{}",
        source.addresses()[0]
    );
    copy.ctl(0, &words).expect("a second member");
    copy.kill(0);
    let (own, log) = (&copy.options[0], copy.home().join("force.log"));
    let forced = Command::new(program())
        .args(["--force-new-cluster", "--data-dir"])
        .arg(&own.data_dir)
        .args(["listen", "advertise"].map(|verb| format!("--{verb}-client-urls={}", url(copy))))
        .arg(format!(
            "--listen-peer-urls=http://127.0.0.1:{}",
            own.peer_port
        ))
        .stderr(fs::File::create(&log).expect("a log"))
        .spawn();
    let mut forced = Start(forced.expect("it runs"), log);
    wait_for_text(&forced.1, "partly loaded copy");
    assert!(!forced.0.wait().expect("it ends").success());

    copy.start_missing();
    source.kill(0);
    fs::remove_dir_all(&source.options[0].data_dir).expect("the old data");
    source.start_missing();
    migration.fails("status", "so the copy lacks keys");
}

/// Goal: `--force` asks the members whether the source serves, and `status` fails while nothing copies.
#[test]
fn source_still_serves() {
    let migration = Migration::new();
    drop(migration.start());
    migration
        .copy
        .ctl(0, "put a 1")
        .expect("it is passed through");
    migration.fails("finish --yes --force --from=", "the source still serves");
    migration.fails("status", "the copy stays at revision 1 of 2");
}

/// Goal: after the cut-over of one copy, each command for another copy fails, until the source's alarm is cleared.
#[test]
fn second_copy_is_not_promoted() {
    let (mut migration, mut other) = (Migration::new(), other_cluster());
    migration.change("put a 1");
    let mut standby = migration.start();
    std::mem::swap(&mut migration.copy, &mut other);
    drop(migration.start());
    migration.succeeds("finish --yes --max-hold=1m");
    std::mem::swap(&mut migration.copy, &mut other);

    let (text, has_succeeded) = migration.run("finish --yes --max-hold=1m");
    assert!(!has_succeeded && !text.contains("Holding calls"), "{text}");
    wait_for_text(&standby.1, "another cut-over");
    assert_eq!(standby.0.wait().expect("it ends").code(), Some(1));
    for words in ["status", "start", "finish --yes"] {
        migration.fails(words, "another cut-over");
    }
    migration.fails("finish --yes --force", "the source still serves");
    migration.succeeds("abort");
    migration
        .source
        .ctl(0, "put a 2")
        .expect_err("the other alarm stays");

    other.kill(0);
    migration.change("alarm disarm");
    drop(migration.start());
    migration.succeeds("finish --yes --max-hold=1m");
}

/// Goal: a member that keeps `--migrate-from` after a restore is not ready, and names the remedy. An empty one is ready.
#[test]
fn restored_member_keeps_the_flag() {
    let mut migration = Migration::new();
    migration.change("put a 1");
    let (snapshot, copy) = (migration.save(), &mut migration.copy);
    let await_page = |copy: &Group, path, text| {
        block_on(copy.wait(|_| copy.page(0, path).contains(text).then_some(())));
    };
    await_page(copy, "/readyz", " 200 ");
    copy.kill(0);
    let directory = copy.options[0].data_dir.clone();
    fs::remove_dir_all(&directory).expect("the old data");
    copy.restore(0, &snapshot, &directory);
    copy.start_missing();
    for path in ["/readyz", "/health"] {
        let page = copy.page(0, path);
        assert!(page.contains(" 503 "), "{page}");
        await_page(copy, path, "remove the flag");
    }
    await_page(copy, "/livez", " 200 ");
    let error = block_on(async { get(&copy.client(0).await, "a").await });
    assert!(
        format!("{error:?}").contains("remove the flag"),
        "{error:?}"
    );

    migration.copy.kill(0);
    migration.copy.options[0].extra.pop();
    migration.copy.start_missing();
    await_page(&migration.copy, "/readyz", " 200 ");
    assert_eq!(migration.copy.ctl(0, "get a").as_deref(), Ok("a\n1\n"));
}
