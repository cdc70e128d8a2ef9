//! What hashes and snapshots read and write, by the kernel's counts.

use kontiki_datadir::checkpoint::checkpoints_in;
use kontiki_harness::client::block_on;
use kontiki_harness::messages::*;
use kontiki_harness::values::random_value;

use super::group::{Group, put};

const KEY_COUNT: usize = 10_000;
const VALUE_BYTES: usize = 3_000;

/// Returns a member whose keys were written in another order than their own, and compacted.
fn compacted(name: &str) -> Group {
    let mut group = Group::prepare_on_disk(name, 1, &["--memory-budget-bytes=100000000"]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        let operation = |number: usize| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: format!("{}", number * 7_919 % KEY_COUNT).into(),
                value: random_value(VALUE_BYTES).into(),
                ..PutRequest::default()
            })),
        };
        for first in (0..KEY_COUNT).step_by(100) {
            let txn = TxnRequest {
                success: (first..first + 100).map(operation).collect(),
                ..TxnRequest::default()
            };
            client.call::<TxnResponse>(TXN, &txn).await.expect("room");
        }
        let revision = put(&client, "last", "v").await.expect("a put");
        group
            .ctl(0, &format!("compact --physical {revision}"))
            .expect("a compaction");
    });
    group
}

/// Returns a count of the member's process: `rchar` is the bytes of its read calls, `write_bytes` those for the disk.
fn count(group: &Group, name: &str) -> usize {
    let pid = group.servers[0].as_ref().expect("it runs").pid();
    let counts = std::fs::read_to_string(format!("/proc/{pid}/io")).expect("the kernel counts");
    let found = counts.lines().find_map(|line| line.strip_prefix(name));
    found.expect("a count")[2..].parse().expect("a number")
}

fn hash(group: &Group, words: &str) -> String {
    let output = group.ctl(0, words).expect("a hash");
    let (_, rest) = output.split_once(r#""hash":"#).expect("a hash");
    rest.chars().take_while(char::is_ascii_digit).collect()
}

/// Goal: neither a hash nor a snapshot reads or writes the state on the disk, and both have the same hash.
#[test]
fn hash_and_snapshot_read_memory() {
    let group = compacted("in-memory");
    let traffic = || count(&group, "rchar") + count(&group, "write_bytes");
    let directory = group.options[0].data_dir.join("shard-0/checkpoints");
    let checkpoints = || checkpoints_in(&directory).expect("listed").len();
    let before = (traffic(), checkpoints());
    let served = hash(&group, "endpoint hashkv -w json --command-timeout=10m");
    let file = group.snapshot(0);
    assert!(traffic() - before.0 < KEY_COUNT * VALUE_BYTES / 20);
    assert_eq!(checkpoints(), before.1);
    assert_eq!(
        hash(&group, &format!("hashkv {} -w json", file.display())),
        served
    );
}
