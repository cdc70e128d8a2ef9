//! Snapshots whose clients stall while writes replace all values.

use std::path::PathBuf;

use kontiki_harness::client::{CallError, block_on};
use kontiki_harness::messages::*;

use super::datasets::*;
use super::group::{Group, scratch_directory, wait_for};
use super::stalled_client::{StalledCall, read_to_end, says};

pub(super) const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Fills 57 % of the budget, so that it has no room for a second version of each key.
const ENCRYPTED: Dataset = Dataset::encrypted("secret", 292, 128 * KIB);

/// Returns the open files of the member that were in its data directory, and have no name.
fn unlinked_files(group: &Group) -> Vec<PathBuf> {
    let pid = group.servers[0].as_ref().expect("it runs").pid();
    let directory = group.options[0].data_dir.canonicalize().expect("it exists");
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs");
    let files = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
    let is_unlinked = |file: &PathBuf| file.to_string_lossy().ends_with(" (deleted)");
    files
        .filter(|file| file.starts_with(&directory))
        .filter(is_unlinked)
        .collect()
}

/// Waits, because a removed segment or checkpoint may be open for a moment too.
#[track_caller]
fn wait_for_no_unlinked_file(group: &Group) {
    wait_for(|| match unlinked_files(group) {
        files if files.is_empty() => Ok(()),
        files => Err(format!("still open: {files:?}")),
    });
}

/// Begins a snapshot of the first versions, and replaces them while its client stalls.
async fn rewrite_beside_snapshot(group: &Group, data: Dataset) -> StalledCall {
    let snapshot = StalledCall::begin(group, SNAPSHOT, &SnapshotRequest {}).await;
    data.rewrite(&group.client(0).await, 2).await;
    snapshot
}

/// Writes [`ENCRYPTED`], and replaces it beside a snapshot.
async fn rotate_beside_snapshot(group: &Group) -> StalledCall {
    ENCRYPTED.write(&group.client(0).await, 1).await;
    rewrite_beside_snapshot(group, ENCRYPTED).await
}

async fn finish(snapshot: StalledCall) -> Result<Vec<u8>, CallError> {
    let responses: Vec<SnapshotResponse> = snapshot.finish().await?;
    Ok(Vec::from_iter(responses.iter().map(|response| &response.blob[..])).concat())
}

/// Replaces the member by a restore, which checks the digest. It must have the first version of each key.
async fn assert_restores(group: &mut Group, snapshot: &[u8], data: Dataset) {
    let (file, restored) = (group.home().join("snapshot"), group.home().join("restored"));
    std::fs::write(&file, snapshot).expect("a file");
    group.kill(0);
    group.restore(0, &file, &restored);
    group.options[0].data_dir = restored;
    group.start_missing();
    let (client, list) = (group.client(0).await, data.list(0..data.count));
    let stream = client.open(RANGE, &list, true).await.expect("a response");
    let responses: Vec<RangeResponse> = read_to_end(stream).await.expect("a list");
    let found = responses[0].kvs.iter().map(|kv| data.check(kv));
    assert!(found.eq((0..data.count).map(|number| (number, 1))));
}

/// Goal: in a member at 80 % of its budget, no edit fails although the snapshot holds the versions that packing replaces.
#[test]
fn edits_beside_a_stalled_snapshot() {
    let mut group = start("snapshot-edits", &[BUDGET]);
    let data = Dataset {
        repeats: 1,
        ..Dataset::documents("random", 0, 128 * KIB)
    };
    block_on(async {
        let data = data.fill_to(&group, 80).await;
        let snapshot = rewrite_beside_snapshot(&group, data).await;
        let snapshot = finish(snapshot).await.expect("the whole snapshot");
        wait_for_no_unlinked_file(&group);
        assert_fits_container(&group);
        assert_restores(&mut group, &snapshot, data).await;
    });
}

/// Goal: a snapshot outlasts a rotation of encryption keys, although the budget cannot hold the old and the new values.
#[test]
fn rotation_beside_a_stalled_snapshot() {
    let mut group = start("snapshot-rotation", &[BUDGET]);
    block_on(async {
        let snapshot = rotate_beside_snapshot(&group).await;
        let snapshot = finish(snapshot).await.expect("the whole snapshot");
        wait_for_no_unlinked_file(&group);
        assert_fits_container(&group);
        assert_restores(&mut group, &snapshot, ENCRYPTED).await;
    });
}

/// Goal: such a snapshot reads ahead into an unlinked file, which is closed when its client leaves.
#[test]
fn cancellation_frees_the_file() {
    let group = start("snapshot-cancel", &[BUDGET]);
    // The end of the runtime closes the connection.
    block_on(async {
        let _snapshot = rotate_beside_snapshot(&group).await;
        assert!(!unlinked_files(&group).is_empty(), "it has not read ahead");
    });
    wait_for_no_unlinked_file(&group);
}

/// Goal: a member with room keeps the old versions in memory, and writes no file for the snapshot.
#[test]
fn no_file_while_there_is_room() {
    let group = start("snapshot-room", &["--memory-budget-bytes=536870912"]);
    block_on(async {
        let snapshot = rotate_beside_snapshot(&group).await;
        wait_for_no_unlinked_file(&group);
        finish(snapshot).await.expect("the whole snapshot");
    });
}

/// Goal: a file on tmpfs would take memory too, so there the member ends the snapshot, and no put fails.
#[test]
fn no_file_on_tmpfs() {
    if scratch_directory() != "/dev/shm" {
        return println!("skipped: /dev/shm has no room");
    }
    let mut group = Group::prepare("snapshot-tmpfs", 1, &[BUDGET]);
    group.start_missing();
    block_on(async {
        let snapshot = rotate_beside_snapshot(&group).await;
        wait_for_no_unlinked_file(&group);
        let error = finish(snapshot)
            .await
            .map(drop)
            .expect_err("no room for its versions");
        assert!(says(&error, "the snapshot was ended"), "{error}");
    });
}
