//! Updates that are logged as differences: their memory, and logs in which a difference has lost its base.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use futures_util::future::join_all;
use kontiki_harness::client::{Client, block_on};
use kontiki_harness::messages::{
    COMPACT, CompactionRequest, CompactionResponse, Compare, PutRequest, RANGE, RangeRequest,
    RangeResponse, RequestOp, StatusResponse, TXN, TxnRequest, TxnResponse, compare, request_op,
};
use kontiki_harness::server::Starting;

use super::group::{Group, TIME_MAX, eventually, get, put};
use super::lost_state::{SEGMENT, offline, stop};
use super::readers::memory;

const MIB: usize = 1 << 20;

/// Returns a version of a document. Its text depends on its size.
fn document(size: usize, version: usize) -> String {
    let mut dice = fastrand::Rng::with_seed(size as u64);
    let text = String::from_iter((0..size).map(|_| dice.alphanumeric()));
    format!("{version}{text}")
}

/// Goal: tiny entries that rebuild to 1 MiB each take little memory in a leader, in a follower that catches up, and in a
/// replay. The metrics show both sizes.
#[test]
fn flood() {
    const PUTS: usize = 500;
    let mut group = Group::prepare_on_disk("flood", 3, &[]);
    group.start_missing();
    let leader = block_on(group.leader()).0;
    let (late, restarted) = ((leader + 1) % 3, (leader + 2) % 3);
    group.kill(late);
    let text = document(MIB, 0);
    block_on(async {
        let client = group.client(leader).await;
        for version in 1..=PUTS {
            let revision = put(&client, "k", &format!("{version}{text}")).await;
            let compaction = CompactionRequest {
                revision: revision.expect("a put"),
                physical: false,
            };
            let compacted = client.call::<CompactionResponse>(COMPACT, &compaction);
            compacted.await.expect("a compaction");
        }
    });
    let mib = |series| group.metric(leader, series) as usize / MIB;
    assert_eq!(mib("kontiki_value_put_bytes_total"), PUTS);
    assert_eq!(mib("kontiki_value_logged_bytes_total"), 1 + PUTS / 64);
    group.kill(restarted);
    group.start_missing();
    for member in 0..3 {
        // A get times out while its member rebuilds the values.
        let revision = || group.metric(member, "etcd_debugging_mvcc_current_revision");
        eventually(|| revision() > PUTS as f64);
        assert!(value(&group, member, "k") == Some(format!("{PUTS}{text}")));
        let peak_mib = memory(&group, member, "VmHWM") / MIB;
        assert!(peak_mib < 150, "member {member}: {peak_mib} MiB");
    }
}

/// Reads `k`, and writes the next version under a guard, as Kubernetes does. Returns the revision and the value if that held.
async fn update(client: &Client, writer: usize) -> Option<(i64, String)> {
    let (_, guard) = get(client, "k").await.ok()??;
    let value = document(4_000, 100 * guard as usize + writer);
    let put = PutRequest {
        key: "k".into(),
        value: value.clone().into(),
        ..PutRequest::default()
    };
    let request = TxnRequest {
        compare: vec![Compare {
            key: "k".into(),
            target: compare::CompareTarget::Mod.into(),
            target_union: Some(compare::TargetUnion::ModRevision(guard)),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(request_op::Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    };
    let response: TxnResponse = client.call(TXN, &request).await.ok()?;
    let revision = response.header?.revision;
    response.succeeded.then_some((revision, value))
}

/// Goal: 64 guarded writers of one key, at all members, lose no version to their conflicts or to kills of the leader. Each
/// version reads back at each member, and the followers have sent only a small part of the values.
#[test]
fn guarded_writers_of_one_key() {
    let flags = ["--election-timeout=500", "--heartbeat-interval=50"];
    let mut group = Group::start("guarded", &flags);
    let written = RefCell::new(BTreeMap::new());
    block_on(async { put(&group.client(0).await, "k", &document(4_000, 0)).await }).expect("a put");
    for round in 1..=3 {
        eventually(|| (0..3).all(|member| group.metric(member, "kontiki_feature_level") >= 14.0));
        let (leader, call_count) = (block_on(group.leader()).0, Cell::new(0));
        let follower = (leader + 1) % 3;
        let sent_bytes = || group.metric_sum(follower, "etcd_network_peer_sent_bytes_total");
        let before = sent_bytes();
        block_on(join_all((0..64).map(async |writer| {
            let client = group.client(writer % 3).await;
            while written.borrow().len() < 30 * round {
                let version = update(&client, writer).await;
                written.borrow_mut().extend(version);
                call_count.update(|count| count + usize::from(writer % 3 == follower));
            }
        })));
        assert!(sent_bytes() - before < call_count.get() as f64 * 4_000.0 / 2.0);
        group.kill(leader);
        group.start_missing();
    }
    let written = written.into_inner();
    for member in 0..3 {
        block_on(async {
            let client = group.client(member).await;
            for (&revision, value) in &written {
                let request = RangeRequest {
                    key: "k".into(),
                    revision,
                    ..RangeRequest::default()
                };
                let found: RangeResponse = client.call(RANGE, &request).await.expect("a get");
                assert!(found.kvs[0].value == *value, "revision {revision}");
            }
        });
    }
}

/// Writes three versions of the keys `a` and `b`, one commit each. Returns the index of the second version of `a`.
fn write_versions(group: &Group, member: usize) -> u64 {
    block_on(async {
        let client = group.client(member).await;
        for version in 1..=3 {
            for (key, size) in [("b", 2_001), ("a", 2_000)] {
                let value = document(size, version);
                put(&client, key, &value).await.expect("a put");
            }
        }
        let last = |status: &[(usize, Option<_>)]| {
            let status: &StatusResponse = status[member].1.as_ref()?;
            Some(status.raft_index)
        };
        group.wait(last).await - 2
    })
}

/// Changes the first version of `a` in a log. With `is_intact`, all checksums of the log stay valid.
fn change_base(segment: PathBuf, is_intact: bool) {
    /// Adding the polynomial of CRC-32C to any bytes keeps their checksum.
    const POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
    let mut bytes = fs::read(&segment).expect("a segment");
    let part = &document(2_000, 1).into_bytes()[100..120];
    let at = bytes.windows(part.len()).position(|found| found == part);
    let pattern = &POLYNOMIAL[..if is_intact { 5 } else { 1 }];
    for (byte, bits) in bytes[at.expect("a whole value")..].iter_mut().zip(pattern) {
        *byte ^= bits;
    }
    fs::write(segment, bytes).expect("written");
}

fn value(group: &Group, member: usize, key: &str) -> Option<String> {
    let found = block_on(async { get(&group.client(member).await, key).await });
    Some(found.expect("a get")?.0)
}

fn salvage(group: &Group) -> String {
    let target = group.home().join("salvaged");
    let words = ["recover", "--salvage", target.to_str().expect("text")];
    let (code, said) = offline(group, 0, &words);
    assert_eq!(code, Some(0), "{said}");
    said
}

/// Goal: with authentication, small edits move no public figure that depends on their packed sizes. Large writes do.
#[test]
fn public_sizes_are_coarse() {
    let mut group = Group::prepare("coarse", 2, &["--bcrypt-cost=4"]);
    group.start_missing();
    let leader = block_on(group.leader()).0;
    for words in ["user add root:pw", "auth enable"] {
        group.ctl(leader, words).expect(words);
    }
    let sizes = || {
        let page = group.page(leader, "/metrics");
        [
            "kontiki_value_logged_bytes_total",
            "kontiki_keyspace_stored_bytes",
            "etcd_disk_wal_write_bytes_total",
            "etcd_network_peer_sent_bytes_total",
        ]
        .map(|name| {
            let line = page.lines().find(|line| line.starts_with(name));
            line.expect(name).to_owned()
        })
    };
    let write = |key, value: String| {
        let done = group.ctl(leader, &format!("--user=root:pw put {key} {value}"));
        done.expect("a put");
    };
    let before = sizes();
    for guess in 0..4 {
        write(0, document(2_000, guess));
        assert_eq!(sizes(), before);
    }
    (1..=20).for_each(|key| write(key, document(100_000 + key, 0)));
    for (before, after) in before.iter().zip(sizes()) {
        assert_ne!(*before, after);
    }
}

/// Goal: a lone member does not cut an intact entry that it cannot rebuild. `verify` names it, a salvage lists its key and
/// keeps the other updates, and the operator can cut the log there.
#[test]
fn wrong_base_of_a_lone_member() {
    let mut group = Group::prepare("base", 1, &[]);
    group.start_missing();
    let index = write_versions(&group, 0);
    stop(&mut group, 0);
    let segment = group.options[0].data_dir.join(SEGMENT);
    change_base(segment.clone(), true);
    let (before, named) = (fs::read(&segment).ok(), format!("a value of entry {index}"));
    let (status, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(!status.success() && said.contains(&named), "{said}");
    assert!(fs::read(&segment).ok() == before, "the log has changed");
    let (code, said) = offline(&group, 0, &["verify"]);
    assert!(code == Some(1) && said.contains(&named), "{said}");

    let said = salvage(&group);
    assert!(
        said.contains("OUTDATED    key \"a\"") && !said.contains("\"b\""),
        "{said}"
    );
    let (code, said) = offline(&group, 0, &["recover", "--accept-cut"]);
    assert!(
        code == Some(0) && said.contains(&format!("from index {index} on")),
        "{said}"
    );
    group.start_missing();
    assert_eq!(value(&group, 0, "b"), Some(document(2_001, 2)));
    stop(&mut group, 0);
    group.options[0].data_dir = group.home().join("salvaged");
    group.start_missing();
    assert_eq!(value(&group, 0, "b"), Some(document(2_001, 3)));
    let found = block_on(async { get(&group.client(0).await, "a").await });
    let (old, revision) = found.expect("a get").expect("the key");
    assert!(old.starts_with('1') && revision == 3, "{revision}");
}

/// Goal: a salvage invents no value for a key whose base is in a lost commit.
#[test]
fn lost_base() {
    let mut group = Group::prepare("gap", 1, &[]);
    group.start_missing();
    write_versions(&group, 0);
    stop(&mut group, 0);
    change_base(group.options[0].data_dir.join(SEGMENT), false);
    let said = salvage(&group);
    assert!(said.contains("LOST        key \"a\""), "{said}");
    group.options[0].data_dir = group.home().join("salvaged");
    group.start_missing();
    assert_eq!(value(&group, 0, "a"), None);
    assert_eq!(value(&group, 0, "b"), Some(document(2_001, 3)));
}

/// Goal: a member of a group whose replay fails keeps its data while it is alone, and is rebuilt beside a majority.
#[test]
fn wrong_base_in_a_group() {
    let mut group = Group::start(
        "outvoted",
        &["--election-timeout=500", "--heartbeat-interval=50"],
    );
    write_versions(&group, 0);
    eventually(|| (0..3).all(|member| value(&group, member, "a") == Some(document(2_000, 3))));
    (0..3).for_each(|member| stop(&mut group, member));
    change_base(group.options[0].data_dir.join(SEGMENT), true);
    let (_, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(said.contains("no other member leads"), "{said}");

    let others = [1, 2].map(|member| Starting::begin(&group.options[member]).expect("a start"));
    for (member, starting) in [1, 2].into_iter().zip(others) {
        group.servers[member] = Some(starting.wait().expect("a start"));
    }
    let (_, said) = group.options[0].run_to_end(TIME_MAX).expect("an end");
    assert!(said.contains("A majority follows that leader"), "{said}");
    group.start_missing();
    assert_eq!(value(&group, 0, "a"), Some(document(2_000, 3)));
}

/// Goal: packed history is small in memory and in a checkpoint. Its hash stays the same after a kill and a restore, an old
/// version reads back, and a restored member has it packed too.
#[test]
fn packed_history() {
    const HASH: &str = "endpoint hashkv --write-out=fields";
    let mut group = Group::prepare("packed", 1, &[]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        for (version, key) in (1..=40).flat_map(|version| (0..5).map(move |key| (version, key))) {
            let value = document(8_000 + key, version);
            put(&client, &format!("k{key}"), &value)
                .await
                .expect("a put");
        }
    });
    let plain_bytes = group.metric(0, "etcd_mvcc_db_total_size_in_bytes");
    let is_packed =
        |group: &Group| group.metric(0, "kontiki_keyspace_stored_bytes") < plain_bytes / 4.0;
    eventually(|| is_packed(&group));
    let hash = |group: &Group| {
        let fields = group.ctl(0, HASH).expect("a hash");
        fields
            .lines()
            .find(|line| line.contains("\"Hash\""))
            .expect("a line")
            .to_owned()
    };
    let (packed_hash, snapshot) = (hash(&group), group.snapshot(0));
    group.checkpoint(0);
    group.kill(0);
    let (code, said) = offline(&group, 0, &["verify", "--write-out=json"]);
    let report: serde_json::Value = serde_json::from_str(&said).expect("JSON");
    let checkpoint_bytes = report["shards"][0]["checkpoint_bytes"].as_f64();
    assert!(
        code == Some(0) && checkpoint_bytes.expect("a size") < plain_bytes / 4.0,
        "{said}"
    );
    group.start_missing();
    assert_eq!(hash(&group), packed_hash);
    let old = group
        .ctl(0, "get k0 --rev=7 --print-value-only")
        .expect("a get");
    assert!(old.trim_end() == document(8_000, 2));

    stop(&mut group, 0);
    let restored = group.home().join("restored");
    group.restore(0, &snapshot, &restored);
    group.options[0].data_dir = restored;
    group.start_missing();
    assert_eq!(hash(&group), packed_hash);
    eventually(|| is_packed(&group));
}
