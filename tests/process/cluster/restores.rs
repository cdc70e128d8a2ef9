//! Restores beside old data, of single shards, and of damaged files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_harness::client::block_on;

use crate::cluster::group::{Group, TIME_MAX, eventually, get, put, wait_for, wait_for_text};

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

#[track_caller]
fn assert_fails(result: Result<String, String>, parts: &[&str]) {
    let said = result.expect_err("an error");
    assert!(parts.iter().all(|part| said.contains(part)), "{said}");
}

/// Runs a command that makes the data directory `new`, and starts the only member of `group` there, without shards.
fn start_anew(group: &mut Group, words: &str) -> String {
    let (data, options) = (group.home().join("new"), &group.options[0]);
    let _ = fs::remove_dir_all(&data);
    let (name, url) = (&options.name, options.peer_url());
    let words = format!(
        "{words} --name={name} --initial-advertise-peer-urls={url} --initial-cluster={name}={url}"
    );
    let said = group.run(&words).expect("a data directory");
    group.options[0].data_dir = data;
    group.options[0]
        .extra
        .retain(|flag| !flag.starts_with("--shard"));
    group.start_missing();
    said
}

/// Goal: no snapshot, hash or restore covers only one shard, unless its command names that shard.
#[test]
fn one_shard_must_be_named() {
    let mut group = Group::prepare("named", 1, &["--shard-prefixes=p/"]);
    group.start_missing();
    let hashes = |group: &Group| group.ctl(0, "endpoint hashkv").expect("hashes");
    let before = hashes(&group);
    group.ctl(0, "put p/k v").expect("a put");
    let after = hashes(&group);
    let unchanged = before
        .lines()
        .zip(after.lines())
        .map(|(old, new)| old == new);
    assert_eq!(Vec::from_iter(unchanged), [true, false], "{before}{after}");
    let one = group
        .ctl(0, "endpoint hashkv --shard=1 --rev=2")
        .expect("a hash");
    assert!(after.ends_with(&one.replace('\n', ", 1\n")), "{after}{one}");
    assert_fails(group.ctl(0, "endpoint hashkv --rev=1"), &["--shard"]);

    let remedies = ["`kontiki backup`", "--shard"];
    for call in ["hash", "hashkv", "snapshot"] {
        let request =
            format!("POST /v3/maintenance/{call} HTTP/1.0\r\nContent-Length: 2\r\n\r\n{{}}");
        assert_fails(Err(group.exchange(0, &request)), &remedies);
    }
    let endpoint = format!("--endpoints={}", group.options[0].client_address());
    let save = format!("ctl snapshot save root.db {endpoint}");
    assert_fails(group.run(&save), &remedies);
    assert!(!group.home().join("root.db").exists());
    group
        .run(&format!("{save} --shard=0"))
        .expect("the root shard");
    group
        .run(&format!("backup all {endpoint}"))
        .expect("all shards");
    group.kill(0);

    for words in ["restore root.db", "ctl snapshot restore root.db --shard=1"] {
        assert_fails(group.run(words), &["Missing: shard 1", "--shard 0"]);
    }
    assert_fails(group.run("restore all --shard=1"), &["remove the flag"]);
    for words in [
        "restore root.db --shard=0 --data-dir=a",
        "ctl --shard=0 snapshot restore root.db --data-dir=b",
    ] {
        group.run(words).expect(words);
    }
    let manifest = group.home().join("all/manifest.json");
    let text = fs::read_to_string(&manifest).expect("a manifest");
    fs::write(&manifest, text.replace("p/", "q/")).expect("written");
    assert_fails(
        group.run("restore all"),
        &["not the snapshot that the manifest"],
    );
    start_anew(
        &mut group,
        "restore all/shard-1.db --shard=1 --data-dir=new",
    );
    assert_eq!(group.ctl(0, "get p/k").as_deref(), Ok("p/k\nv\n"));
}

/// Goal: the keys of a prefix shard keep their permissions when it is restored alone, whichever command has saved it.
#[test]
fn prefix_shard_keeps_its_users() {
    let mut group = Group::prepare("users", 1, &["--shard-prefixes=p/", "--bcrypt-cost=4"]);
    group.start_missing();
    for words in [
        "put p/k secret",
        "user add root:r",
        "user add guest:g",
        "auth enable",
    ] {
        group.ctl(0, words).expect(words);
    }
    let login = format!(
        "--user=root:r --endpoints={}",
        group.options[0].client_address()
    );
    for words in ["ctl snapshot save one.db --shard=1", "backup running"] {
        group.run(&format!("{words} {login}")).expect(words);
    }
    group.kill(0);
    let data = group.options[0].data_dir.display();
    group
        .run(&format!("backup stopped --data-dir={data}"))
        .expect("a backup");
    for file in ["one.db", "running/shard-1.db", "stopped/shard-1.db"] {
        start_anew(
            &mut group,
            &format!("restore {file} --shard=1 --data-dir=new"),
        );
        assert_fails(group.ctl(0, "get p/k"), &["user name is empty"]);
        assert_fails(
            group.ctl(0, "get p/k --user=guest:g"),
            &["permission denied"],
        );
        assert_eq!(
            group.ctl(0, "get p/k --user=root:r").as_deref(),
            Ok("p/k\nsecret\n")
        );
        group.kill(0);
    }
    // A file without the mark of a shard keeps its users too.
    group
        .run("backup unmarked --data-dir=new")
        .expect("a backup");
    start_anew(
        &mut group,
        "restore unmarked/shard-0.db --shard=1 --data-dir=new",
    );
    group.ctl(0, "get p/k --user=root:r").expect("a login");
}

/// Goal: a backup whose root shard was saved before `auth enable`, and its other shard after it, needs a login.
#[test]
fn the_latest_users_of_a_backup_count() {
    let mut group = Group::prepare("latest", 1, &["--shard-prefixes=p/", "--bcrypt-cost=4"]);
    group.start_missing();
    let endpoint = format!("--endpoints={}", group.options[0].client_address());
    for words in ["user add root:r", "user grant-role root root"] {
        group.ctl(0, words).expect(words);
    }
    group
        .run(&format!("backup open {endpoint}"))
        .expect("a backup");
    for words in ["auth enable", "put p/k secret --user=root:r"] {
        group.ctl(0, words).expect(words);
    }
    group
        .run(&format!("backup mixed {endpoint} --user=root:r"))
        .expect("a backup");
    group.kill(0);
    let [open, mixed] = ["open", "mixed"].map(|name| group.home().join(name));
    let [earlier, mut manifest] = [&open, &mixed].map(|backup| {
        let text = fs::read(backup.join("manifest.json")).expect("a manifest");
        serde_json::from_slice::<serde_json::Value>(&text).expect("JSON")
    });
    manifest["shards"][0] = earlier["shards"][0].clone();
    fs::write(mixed.join("manifest.json"), manifest.to_string()).expect("written");
    fs::copy(open.join("shard-0.db"), mixed.join("shard-0.db")).expect("copied");
    start_anew(&mut group, "restore mixed --data-dir=new");
    assert_fails(group.ctl(0, "get p/k"), &["user name is empty"]);
    let read = group.ctl(0, "get p/k --user=root:r");
    assert_eq!(read.as_deref(), Ok("p/k\nsecret\n"));
}

/// Goal: a prefix shard's file of a released version has no users. Its keys need a login, for which the operator sets
/// root's password. The older file does not even name its shard.
#[test]
fn prefix_shard_without_users_is_closed() {
    for release in ["9f0c918", "b7585e21"] {
        let mut group = Group::prepare("closed", 1, &["--bcrypt-cost=4"]);
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/cluster/released");
        let archive = released.join(format!("{release}-shards.tar.xz"));
        kontiki_harness::archive::unpack(&archive, group.home()).expect(release);
        let said = start_anew(
            &mut group,
            "restore backup/shard-1.db --shard=1 --data-dir=new",
        );
        assert!(said.contains("--root-password-file"), "{said}");
        let list = "get /events/ --prefix --keys-only";
        assert_fails(group.ctl(0, list), &["user name is empty"]);
        assert_fails(
            group.ctl(0, &format!("{list} --user=root:!")),
            &["authentication failed"],
        );
        group.kill(0);
        let file = group.home().join("password");
        fs::write(&file, "chosen").expect("written");
        group.options[0]
            .extra
            .push(format!("--root-password-file={}", file.display()));
        group.start_missing();
        let keys = wait_for(|| group.ctl(0, &format!("{list} --user=root:chosen")));
        assert!(keys.starts_with("/events/"), "{keys}");
    }
}

/// Goal: a salvage that has lost the user root requires a login, with a password that only the owner can read. A cluster
/// without users stays open after the loss of one put.
#[test]
fn salvage_without_users_is_closed() {
    let salvage = |commands: &[&str], damaged: &[u8]| {
        let mut group = Group::prepare("salvage", 1, &["--bcrypt-cost=4"]);
        group.start_missing();
        for words in commands {
            group.ctl(0, words).expect(words);
        }
        let server = group.servers[0].take().expect("it runs");
        server.terminate(TIME_MAX).expect("an end");
        let data = group.options[0].data_dir.clone();
        let segment = data.join("shard-0/wal/0000000000000001.wal");
        let mut bytes = fs::read(&segment).expect("a segment");
        let at = bytes
            .windows(damaged.len())
            .position(|part| part == damaged);
        bytes[at.expect("it is in the log")] ^= 1;
        fs::write(&segment, bytes).expect("written");
        let words = format!(
            "recover --salvage=new --bcrypt-cost=4 --data-dir={}",
            data.display()
        );
        let said = start_anew(&mut group, &words);
        (group, said)
    };
    let (group, said) = salvage(
        &["put k secret", "user add root:r", "auth enable"],
        b"$2a$04$",
    );
    assert_fails(group.ctl(0, "get k"), &["user name is empty"]);
    assert!(said.contains("new/root-password"), "{said}");
    let file = group.home().join("new/root-password");
    let mode = std::os::unix::fs::MetadataExt::mode(&file.metadata().expect("a file"));
    assert_eq!(mode & 0o777, 0o600);
    let password = fs::read_to_string(file).expect("a password");
    assert!(!said.contains(password.trim()), "{said}");
    let read = group.ctl(0, &format!("get k --user=root:{}", password.trim()));
    assert_eq!(read.as_deref(), Ok("k\nsecret\n"));

    let (group, _) = salvage(&["put k open", "put other damaged"], b"damaged");
    assert_eq!(group.ctl(0, "get k").as_deref(), Ok("k\nopen\n"));
}

/// Goal: a restored member replaces its only checkpoint if that is deleted. A salvage without that file is closed.
#[test]
fn restored_checkpoint_is_deleted() {
    let mut group = Group::prepare("checkpoint", 1, &[]);
    let file = save_and_go_on(&mut group);
    start_anew(
        &mut group,
        &format!("restore {} --data-dir=new", file.display()),
    );
    group.ctl(0, "put k later").expect("a put");
    let data = group.options[0].data_dir.clone();
    let files = || {
        let found = fs::read_dir(data.join("shard-0/checkpoints")).expect("a directory");
        let paths = found.map(|file| file.expect("a file").path());
        Vec::from_iter(paths.filter(|path| !path.ends_with("unfinished.tmp")))
    };
    let delete = || {
        for path in files() {
            fs::remove_file(path).expect("removed");
        }
    };
    delete();
    eventually(|| !files().is_empty());
    group.kill(0);
    group.start_missing();
    assert_eq!(group.ctl(0, "get k").as_deref(), Ok("k\nlater\n"));
    group.kill(0);
    delete();
    fs::rename(data, group.home().join("old")).expect("renamed");
    start_anew(
        &mut group,
        "recover --salvage=new --bcrypt-cost=4 --data-dir=old",
    );
    assert_fails(group.ctl(0, "get k"), &["user name is empty"]);
}

/// Goal: the commands that read a snapshot verify its digest. A copy of etcd's database has none, and passes.
#[test]
fn figures_need_the_right_digest() {
    let mut group = Group::prepare("digest", 1, &[]);
    let file = save_and_go_on(&mut group);
    let good = fs::read(&file).expect("a snapshot");
    let mut flipped = good.clone();
    let value = good.windows(5).position(|part| part == b"saved");
    flipped[value.expect("the value")] ^= 1;
    let without = |count: usize| &good[..good.len() - count];
    for (bytes, is_valid) in [
        (&good[..], true),
        (without(32), true),
        (without(1), false),
        (&flipped[..], false),
    ] {
        fs::write(&file, bytes).expect("written");
        for words in ["ctl snapshot status snapshot", "ctl hashkv snapshot"] {
            match group.run(words) {
                result if is_valid => drop(result.expect(words)),
                result => assert_fails(result, &["checksum mismatch"]),
            }
        }
    }
}

/// Goal: an import without etcd's data bootstraps no empty cluster. A member that has data, or joins, may keep the flag.
#[test]
fn import_needs_data() {
    const FLAG: &str = "--import-etcd-data";
    let mut group = Group::prepare("import", 1, &[FLAG]);
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(
        !status.success() && said.contains("no data of etcd to import"),
        "{said}"
    );
    group.options[0].extra.pop();
    save_and_go_on(&mut group);
    group.options[0].extra.push(FLAG.to_owned());
    group.start_missing();

    let mut joining = Group::prepare("joining", 1, &[FLAG, "--initial-cluster-state=existing"]);
    let options = &mut joining.options[0];
    let url = options.peer_url();
    group
        .ctl(0, &format!("member add second --learner --peer-urls={url}"))
        .expect("a learner");
    options.name = "second".to_owned();
    options.initial_cluster = format!("{},second={url}", group.options[0].initial_cluster);
    joining.start_missing();
    wait_for(|| match joining.ctl(0, "get k --consistency=s")? {
        found if found == "k\nlater\n" => Ok(()),
        found => Err(found),
    });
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
