//! Every file of a data directory, damaged in every way: the table in `docs/internals/log-format.md` has the outcomes.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_harness::client::block_on;
use kontiki_harness::messages::{RANGE, RangeRequest, RangeResponse};
use kontiki_harness::server::Server;

use crate::cluster::group::{Group, put};

/// Files, by how the table calls them and what their names begin and end with.
const FILES: [(&str, &str, &str); 7] = [
    ("`identity`", "identity", "identity"),
    ("`shard-0/wal/owner`", "shard-0/wal/owner", ""),
    ("`shard-0/wal/members`", "shard-0/wal/members", ""),
    ("`shard-0/wal/begun`", "shard-0/wal/begun", ""),
    ("segment of the log", "shard-0/wal/", "1.wal"),
    (SPARE, "shard-0/wal/", "2.wal"),
    ("checkpoint", "shard-0/checkpoints/checkpoint-", ""),
];
const SPARE: &str = "spare segment";
const DAMAGE: [&str; 5] = [
    "one bit flipped",
    "cut to half",
    "missing",
    "another member's",
    "an old copy",
];
const VALUE_BYTES: usize = 2_000;
const KEYS: usize = 600;
/// So that the second half of the keys brings a checkpoint.
const FLAGS: [&str; 1] = ["--checkpoint-payload-bytes=1048576"];

/// Returns the newest file of a kind.
fn find(home: &Path, (_, begin, end): (&str, &str, &str)) -> Option<PathBuf> {
    let (directory, begin) = begin.rsplit_once('/').unwrap_or(("", begin));
    let entries = std::fs::read_dir(home.join(directory)).expect("a directory");
    let fits = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        name.starts_with(begin) && name.ends_with(end)
    };
    entries
        .map(|entry| entry.expect("an entry").path())
        .filter(fits)
        .max()
}

/// Copies a data directory. Most of a log segment is zeros.
pub(super) fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    let copied = Command::new("cp")
        .args(["--recursive", "--sparse=always"])
        .arg(from)
        .arg(to)
        .status();
    assert!(copied.expect("cp runs").success());
}

/// Damages a file as a column of the table says. Returns false if there is no such file.
fn damage(
    column: usize,
    file: (&str, &str, &str),
    home: &Path,
    foreign: &Path,
    old: &Path,
) -> bool {
    let Some(path) = find(home, file) else {
        return false;
    };
    match column {
        0 => {
            let open = File::options()
                .read(true)
                .write(true)
                .open(&path)
                .expect("opened");
            let size = open.metadata().expect("read").len();
            // In a segment: among its first commits.
            let offset = if size > 10_000_000 { 200_000 } else { size / 2 };
            let mut byte = [0];
            if size == 0 {
                return false;
            }
            open.read_exact_at(&mut byte, offset).expect("read");
            open.write_all_at(&[byte[0] ^ 1], offset).expect("written");
        }
        1 => {
            let open = File::options().write(true).open(&path).expect("opened");
            let size = open.metadata().expect("read").len();
            open.set_len(size / 2).expect("cut");
        }
        2 => std::fs::remove_file(&path).expect("removed"),
        // The old copy was made before or after the disk thread had made the next spare.
        4 if file.0 == SPARE => return false,
        _ => {
            let Some(other) = find(if column == 3 { foreign } else { old }, file) else {
                return false;
            };
            std::fs::copy(other, &path).expect("copied");
        }
    }
    true
}

/// Writes keys through the first member.
async fn fill(group: &Group, numbers: std::ops::Range<usize>) {
    let client = group.client(0).await;
    let value = "v".repeat(VALUE_BYTES);
    for number in numbers {
        put(&client, &format!("{number:05}"), &value)
            .await
            .expect("a put");
    }
}

/// Returns whether a member has all keys.
async fn is_whole(group: &Group, member: usize) -> bool {
    let request = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let response: RangeResponse = group
        .client(member)
        .await
        .call(RANGE, &request)
        .await
        .expect("a response");
    response.count == KEYS as i64
}

/// Starts members, fills them, and kills the last one. Returns its directory as it was at half of the keys, and at the end.
fn filled(count: usize) -> (Group, PathBuf, PathBuf) {
    let mut group = Group::prepare("files", count, &FLAGS);
    group.start_missing();
    let last = count - 1;
    let directory = group.options[last].data_dir.clone();
    let (old, whole) = (group.home().join("old"), group.home().join("whole"));
    block_on(fill(&group, 0..KEYS / 6));
    group.kill(last);
    copy(&directory, &old);
    group.start_missing();
    block_on(fill(&group, KEYS / 6..KEYS));
    assert!(block_on(is_whole(&group, last)));
    // Background threads may still be writing them.
    let has_all_files = || FILES.iter().all(|file| find(&directory, *file).is_some());
    block_on(group.wait(|_| has_all_files().then_some(())));
    group.kill(last);
    copy(&directory, &whole);
    (group, old, whole)
}

/// Damages a file of the last member, and starts it. Returns none if there is no such damage, and otherwise whether it starts.
fn starts(
    group: &mut Group,
    (old, whole): (&Path, &Path),
    foreign: &Path,
    file: usize,
    column: usize,
) -> Option<bool> {
    let last = group.options.len() - 1;
    let options = group.options[last].clone();
    copy(whole, &options.data_dir);
    if !damage(column, FILES[file], &options.data_dir, foreign, old) {
        return None;
    }
    match Server::start(&options) {
        Ok(server) => {
            group.servers[last] = Some(server);
            let is_whole = block_on(is_whole(group, last));
            assert!(
                is_whole,
                "{} {}: keys are lost without a word",
                FILES[file].0, DAMAGE[column]
            );
            group.kill(last);
            Some(true)
        }
        Err(error) => {
            let said = error.to_string();
            assert!(said.contains("exited before it was ready"), "{said}");
            Some(false)
        }
    }
}

/// Goal: no damage to a single file loses a key without a word, a member of a group is rebuilt from the others, and the page about
/// backups says what happens.
#[test]
#[ignore = "takes long; tools/test scale runs it"]
fn slow_the_table_is_current() {
    let (mut lone, old, whole) = filled(1);
    let (mut group, group_old, group_whole) = filled(3);
    let foreign = group.options[0].data_dir.clone();
    let mut table = format!(
        "| file | {} |\n|---{}|\n",
        DAMAGE.join(" | "),
        "|---".repeat(DAMAGE.len())
    );
    for (number, file) in FILES.iter().enumerate() {
        let cells = (0..DAMAGE.len()).map(|column| {
            match starts(&mut lone, (&old, &whole), &foreign, number, column) {
                None => "",
                Some(true) => "starts",
                Some(false) => {
                    let places = (group_old.as_path(), group_whole.as_path());
                    match starts(&mut group, places, &foreign, number, column) {
                        Some(true) => "stops; rebuilt",
                        _ => "stops",
                    }
                }
            }
        });
        let cells: Vec<&str> = cells.collect();
        table.push_str(&format!("| {} | {} |\n", file.0, cells.join(" | ")));
    }
    let page = include_str!("../../../docs/internals/log-format.md");
    assert!(
        page.contains(&table),
        "docs/internals/log-format.md wants:\n{table}"
    );
}
