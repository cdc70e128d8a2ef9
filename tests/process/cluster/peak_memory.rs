//! Peak resident memory of members while much data moves at once.
//!
//! `KONTIKI_PEAK_DATA_MIB`, `KONTIKI_PEAK_VALUE_BYTES` and `KONTIKI_PEAK_BUDGET_MIB` change the scale. The tests print their figures.

use std::cell::Cell;

use kontiki_harness::client::{CallStream, Client, block_on};
use kontiki_harness::messages::watch_request::RequestUnion;
use kontiki_harness::messages::*;
use kontiki_harness::values::{random_value, seeded_value};

use super::group::{Group, eventually, get, put, wait_for_text};
use super::readers::memory;

const MIB: usize = 1 << 20;
/// Resident memory of a member beside its budget: what a container of 512 MiB leaves.
const PEAK_FIXED_MIB: usize = 202;
/// Memory of a key and its version beside the value.
const KEY_BYTES: usize = 48 + 56 + 12;

const HASH: &str = "endpoint hashkv --command-timeout=10m";
const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
/// Above any scale.
const QUOTA: &str = "--quota-backend-bytes=8000000000";

#[derive(Clone, Copy)]
struct Scale {
    data_mib: usize,
    value_bytes: usize,
    budget_mib: usize,
}

impl Scale {
    /// Returns the scale of the environment, by default 64 MiB under this budget.
    fn new(budget_mib: usize) -> Scale {
        let of = |name, default| {
            std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
        };
        Scale {
            data_mib: of("KONTIKI_PEAK_DATA_MIB", 64),
            value_bytes: of("KONTIKI_PEAK_VALUE_BYTES", 4_000),
            budget_mib: of("KONTIKI_PEAK_BUDGET_MIB", budget_mib),
        }
    }

    fn key_count(self) -> usize {
        self.data_mib * MIB / (self.value_bytes + KEY_BYTES)
    }

    fn budget_flag(self) -> String {
        format!("--memory-budget-bytes={}", self.budget_mib * MIB)
    }

    /// Puts the keys below `data/`.
    async fn fill(self, client: &Client) {
        self.fill_with(client, |number| format!("data/{number:07}"))
            .await;
    }

    async fn fill_with(self, client: &Client, key: fn(usize) -> String) {
        let numbers: Vec<usize> = (0..self.key_count()).collect();
        let put = |number: &usize| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: key(*number).into(),
                value: seeded_value(*number as u64, self.value_bytes).into(),
                ..PutRequest::default()
            })),
        };
        for numbers in numbers.chunks((MIB / self.value_bytes).clamp(1, 128)) {
            let txn = TxnRequest {
                success: numbers.iter().map(put).collect(),
                ..TxnRequest::default()
            };
            client.call::<TxnResponse>(TXN, &txn).await.expect("room");
        }
    }
}

/// Returns the peak resident memory of a member, in MiB.
fn peak_mib(group: &Group, member: usize) -> usize {
    memory(group, member, "VmHWM") / MIB
}

/// Adds more than a segment to the log, and next to nothing to the state.
async fn grow_log(client: &Client) {
    for _ in 0..66 {
        let revision = put(client, "other", &random_value(MIB))
            .await
            .expect("a put");
        let compaction = CompactionRequest {
            revision,
            physical: true,
        };
        client
            .call::<CompactionResponse>(COMPACT, &compaction)
            .await
            .expect("a compaction");
    }
}

/// Opens a stream with `count` watches of the data and their previous values.
async fn watch(group: &Group, count: usize, fragment: bool) -> CallStream {
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "data/".into(),
            range_end: "data0".into(),
            prev_kv: true,
            fragment,
            ..WatchCreateRequest::default()
        })),
    };
    let mut stream = group
        .client(0)
        .await
        .stream(WATCH, &create)
        .await
        .expect("a stream");
    (1..count).for_each(|_| stream.send(&create).expect("an open stream"));
    for _ in 0..count {
        assert!(
            stream
                .next::<WatchResponse>()
                .await
                .expect("a response")
                .created
        );
    }
    stream
}

/// Reads the deletion of all data, for each watch in turn. Returns the number of responses.
async fn read_deletion(stream: &mut CallStream, scale: Scale, count: usize) -> usize {
    let mut responses = 0;
    for _ in 0..count {
        let (mut read, mut watch_id) = (0, None);
        while read < scale.key_count() {
            let response: WatchResponse = stream.next().await.expect("a response");
            assert_eq!(
                *watch_id.get_or_insert(response.watch_id),
                response.watch_id
            );
            for event in response.events {
                let previous = event.prev_kv.expect("it was asked for");
                assert_eq!(previous.key, format!("data/{read:07}"));
                assert_eq!(previous.value.len(), scale.value_bytes);
                read += 1;
            }
            assert_eq!(response.fragment, read < scale.key_count());
            responses += 1;
        }
    }
    responses
}

/// Goal: the deletion of all data reaches watchers in one response or in fragments, and is never in memory as a whole.
/// Stalled watchers hold up nothing, and keep compacted data only for a while. Their streams then end, so that they see no
/// part of the revision.
#[test]
fn large_revision_was_built_whole() {
    let scale = Scale::new(128);
    let mut group = Group::prepare_on_disk("large-revision", 1, &[&scale.budget_flag(), QUOTA]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        scale.fill(&client).await;
        let mut whole = watch(&group, 2, false).await;
        let mut fragments = watch(&group, 1, true).await;
        let mut stalled = watch(&group, 1, false).await;
        let mut overtaken = watch(&group, 1, false).await;
        let before = peak_mib(&group, 0);
        let deletion = DeleteRangeRequest {
            key: "data/".into(),
            range_end: "data0".into(),
            ..DeleteRangeRequest::default()
        };
        let is_read = Cell::new(false);
        let read = async {
            let deleted = client.call::<DeleteRangeResponse>(DELETE_RANGE, &deletion);
            deleted.await.expect("a deletion");
            let responses = tokio::join!(
                read_deletion(&mut whole, scale, 2),
                read_deletion(&mut fragments, scale, 1)
            );
            assert!(responses.0 == 2 && responses.1 > 1, "{responses:?}");
            is_read.set(true);
        };
        let write = async {
            while !is_read.get() {
                put(&client, "other", "v").await.expect("no failure");
            }
        };
        tokio::join!(read, write);
        // The cancellation waits for the end of the response.
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
        let request_union = Some(cancel);
        stalled
            .send(&WatchRequest { request_union })
            .expect("an open stream");
        assert_eq!(read_deletion(&mut stalled, scale, 1).await, 1);
        assert!(
            stalled
                .next::<WatchResponse>()
                .await
                .expect("a response")
                .canceled
        );
        let after = peak_mib(&group, 0);
        println!("peak of {before} MiB before the deletion, {after} MiB after it");
        // Small values get tombstones of a quarter of their size.
        assert!(
            after < before + scale.data_mib / 2,
            "{before} and {after} MiB"
        );

        let compaction = CompactionRequest {
            revision: put(&client, "other", "v").await.expect("a put"),
            physical: true,
        };
        let compacted = client.call::<CompactionResponse>(COMPACT, &compaction);
        compacted.await.expect("it waits for no watch");
        let is_freed = || group.metric(0, SIZE) < 1e6;
        group.wait(|_| is_freed().then_some(())).await;
        assert_eq!(overtaken.next::<WatchResponse>().await, None);
    });
}

/// Goal: a follower that returns with all data and receives a checkpoint never holds both states.
#[test]
fn follower_held_two_states() {
    let scale = Scale::new(72);
    // The members fill with another budget, because their buffers are large beside this little data.
    let mut group = Group::prepare_on_disk("two-states", 3, &[QUOTA]);
    group.start_missing();
    block_on(async {
        let (leader, _) = group.leader().await;
        let late = (leader + 1) % 3;
        let client = group.client(leader).await;
        scale.fill(&client).await;
        get(&group.client(late).await, "other")
            .await
            .expect("it has the data");
        // Its next start loads a checkpoint.
        group.checkpoint(late);
        group.kill(late);
        // The leader releases a whole segment of the log that the follower lacks.
        grow_log(&client).await;
        // On a busy machine, the leadership may have moved.
        for (member, _) in group.running() {
            group.checkpoint(member);
        }
        group.options[late].extra.push(scale.budget_flag());
        group.start_missing();
        // The buffers of the start must not hide a second state.
        let start = peak_mib(&group, late);
        let pid = group.servers[late].as_ref().expect("it runs").pid();
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("the peak is reset");
        let before = peak_mib(&group, late);
        wait_for_text(
            &group.options[late].log,
            "installed the leader's checkpoint",
        );
        let read = get(&group.client(late).await, "data/0000000").await;
        assert_eq!(
            read.expect("a read").expect("a key").0.len(),
            scale.value_bytes
        );
        let peak = peak_mib(&group, late);
        println!(
            "peak of {start} MiB in the start, {before} MiB after it, peak of {peak} MiB since"
        );
        assert!(
            peak < before + scale.data_mib / 2,
            "{before} and {peak} MiB"
        );
    });
}

/// Goal: a catch-up from the log, a checkpoint, as many snapshots and hashes as may run at once, and a start from checkpoint
/// and log need a fixed amount of memory beside the data.
#[test]
#[ignore = "takes long; tools/test scale runs it"]
fn slow_maintenance_needs_fixed_memory() {
    let scale = Scale::new(192);
    let mut group = Group::prepare_on_disk("maintenance", 3, &[&scale.budget_flag()]);
    group.start_missing();
    let check = |group: &Group, member, after: &str| {
        let peak = peak_mib(group, member);
        println!("peak of {peak} MiB after {after}");
        peak < scale.budget_mib + PEAK_FIXED_MIB
    };
    let at_once = |group: &Group, member, words: &(dyn Fn(usize) -> String + Sync)| {
        std::thread::scope(|scope| {
            for number in 0..4 {
                scope.spawn(move || group.ctl(member, &words(number)).expect("a response"));
            }
        });
    };
    block_on(async {
        let (leader, _) = group.leader().await;
        let late = (leader + 1) % 3;
        group.kill(late);
        let client = group.client(leader).await;
        scale.fill(&client).await;
        let mut fits = check(&group, leader, "the puts");
        group.start_missing();
        let late_client = group.client(late).await;
        while get(&late_client, "other").await.is_err() {}
        fits &= check(&group, leader, "a catch-up, at the leader");
        fits &= check(&group, late, "a catch-up, at the follower");
        // Snapshots and hashes sort the versions below the floor.
        grow_log(&client).await;
        let home = group.home().to_owned();
        let save = |number: usize| format!("snapshot save {}/{number}", home.display());
        group.checkpoint(leader);
        at_once(&group, leader, &save);
        fits &= check(&group, leader, "a checkpoint and four snapshots");
        at_once(&group, leader, &|_| HASH.to_owned());
        fits &= check(&group, leader, "four hashes");
        grow_log(&client).await;
        group.kill(leader);
        group.start_missing();
        fits &= check(&group, leader, "a start");
        assert!(fits);
    });
}

/// Goal: a restart holds neither a whole segment nor many entries in memory, so it needs about as much as serving.
#[test]
fn restart_needed_more_than_serving() {
    let mut group = Group::prepare_on_disk("restart-peak", 1, &[]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        Scale::new(128).fill(&client).await;
        grow_log(&client).await;
        let serving = peak_mib(&group, 0);
        group.kill(0);
        group.start_missing();
        get(&group.client(0).await, "data/0000000")
            .await
            .expect("a read");
        let restart = peak_mib(&group, 0);
        println!("peak of {serving} MiB while serving, {restart} MiB in the restart");
        assert!(restart * 10 <= serving * 12, "{serving} and {restart} MiB");
    });
}

/// Goal: values of another size reuse the memory of scattered deletions, also in the replay after a restart.
#[test]
fn survivors_pinned_sparse_slabs() {
    let [small, large] = [(125, 1_700), (105, 8_000)].map(|(data_mib, value_bytes)| Scale {
        data_mib,
        value_bytes,
        budget_mib: 165,
    });
    let mut group = Group::prepare_on_disk("sparse-slabs", 1, &[&small.budget_flag()]);
    group.start_missing();
    block_on(async {
        let client = group.client(0).await;
        small
            .fill_with(&client, |number| format!("{}/{number}", number % 6))
            .await;
        let full = peak_mib(&group, 0);
        let deletion = DeleteRangeRequest {
            key: "1".into(),
            range_end: "6".into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = client.call::<DeleteRangeResponse>(DELETE_RANGE, &deletion);
        deleted.await.expect("a deletion");
        let compaction = CompactionRequest {
            revision: put(&client, "other", "v").await.expect("a put"),
            physical: false,
        };
        let compacted = client.call::<CompactionResponse>(COMPACT, &compaction);
        compacted.await.expect("a compaction");
        eventually(|| group.log(0).contains("finished scheduled compaction"));
        large.fill(&client).await;
        let refilled = peak_mib(&group, 0);
        group.kill(0);
        group.start_missing();
        let survivor = get(&group.client(0).await, "0/6").await.expect("a read");
        assert_eq!(
            survivor.expect("a key").0,
            seeded_value(6, small.value_bytes)
        );
        let restart = peak_mib(&group, 0);
        println!(
            "peak of {full} MiB when full, {refilled} MiB when refilled, {restart} MiB in the restart"
        );
        assert!(refilled.max(restart) < full + large.data_mib * 2 / 3);
    });
}
