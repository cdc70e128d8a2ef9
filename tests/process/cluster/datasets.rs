//! Keys whose values follow from their names and versions, and a member with a small budget that holds them.

use std::cell::Cell;
use std::ops::Range;

use futures_util::FutureExt;
use kontiki_harness::client::Client;
use kontiki_harness::messages::*;
use kontiki_harness::values::seeded_value;

use super::group::{Group, put};
use super::readers::memory;

pub(super) const KIB: usize = 1 << 10;
pub(super) const MIB: usize = 1 << 20;
const BUDGET_MIB: usize = 64;
pub(super) const BUDGET: &str = "--memory-budget-bytes=67108864";
/// Memory for which one shard on one core gets that budget by default.
const CONTAINER_MIB: usize = BUDGET_MIB * 4 / 3 + 48 + 20;

/// Numbered keys with one prefix. A value is its version, followed by a body.
#[derive(Clone, Copy)]
pub(super) struct Dataset {
    pub(super) prefix: &'static str,
    pub(super) count: usize,
    pub(super) body_bytes: usize,
    /// Factor by which a body compresses.
    pub(super) repeats: usize,
    /// Consecutive versions that have the same body, so that a member keeps them as differences.
    pub(super) versions_per_body: i64,
}

impl Dataset {
    /// Returns values that shrink both alone and as differences.
    pub(super) const fn documents(
        prefix: &'static str,
        count: usize,
        body_bytes: usize,
    ) -> Dataset {
        Dataset {
            prefix,
            count,
            body_bytes,
            repeats: 16,
            versions_per_body: i64::MAX,
        }
    }

    /// Returns values that shrink in neither way.
    pub(super) const fn encrypted(
        prefix: &'static str,
        count: usize,
        body_bytes: usize,
    ) -> Dataset {
        Dataset {
            prefix,
            count,
            body_bytes,
            repeats: 1,
            versions_per_body: 1,
        }
    }

    pub(super) fn key(self, number: usize) -> String {
        format!("{}/{number:05}", self.prefix)
    }

    pub(super) fn value(self, number: usize, version: i64) -> String {
        let seed = (number as u64) << 32 | ((version - 1) / self.versions_per_body) as u64;
        let part = seeded_value(seed, self.body_bytes / self.repeats);
        format!("{version:08}") + &part.repeat(self.repeats)
    }

    /// Returns a read of one key. Revision 0 is the newest.
    pub(super) fn get(self, number: usize, revision: i64) -> RangeRequest {
        RangeRequest {
            key: self.key(number).into(),
            revision,
            ..RangeRequest::default()
        }
    }

    /// Returns a read of the keys with these numbers.
    pub(super) fn list(self, numbers: Range<usize>) -> RangeRequest {
        RangeRequest {
            range_end: self.key(numbers.end).into(),
            ..self.get(numbers.start, 0)
        }
    }

    /// Returns a deletion that responds with the values.
    pub(super) fn deletion(self, numbers: Range<usize>) -> DeleteRangeRequest {
        let RangeRequest { key, range_end, .. } = self.list(numbers);
        DeleteRangeRequest {
            key,
            range_end,
            prev_kv: true,
        }
    }

    /// Writes the next version of a key, and returns its revision.
    pub(super) async fn put(self, client: &Client, number: usize, version: i64) -> i64 {
        let (key, value) = (self.key(number), self.value(number, version));
        let written = put(client, &key, &value).await;
        written.unwrap_or_else(|error| panic!("the put of {key}, version {version}: {error}"))
    }

    /// Writes the next version of all keys, and returns the last revision.
    pub(super) async fn write(self, client: &Client, version: i64) -> i64 {
        let mut revision = 0;
        for number in 0..self.count {
            revision = self.put(client, number, version).await;
        }
        revision
    }

    /// Like [`Self::write`], with a compaction after each MiB, so that the data does not grow.
    pub(super) async fn rewrite(self, client: &Client, version: i64) -> i64 {
        let mut revision = 0;
        for number in 0..self.count {
            revision = self.put(client, number, version).await;
            if (number + 1).is_multiple_of(MIB / self.body_bytes) {
                compact(client, revision).await;
            }
        }
        revision
    }

    /// Writes new keys until the member uses this part of its budget. Returns those keys.
    pub(super) async fn fill_to(self, group: &Group, percent: usize) -> Dataset {
        let (client, mut count) = (group.client(0).await, 0);
        let used_bytes = || group.metric(0, "kontiki_memory_used_bytes") as usize;
        while let room @ 1.. = (BUDGET_MIB * MIB * percent / 100).saturating_sub(used_bytes()) {
            // The metric includes the buffers of the puts, so the steps get smaller.
            for _ in 0..room.div_ceil(2 * self.body_bytes) {
                self.put(&client, count, 1).await;
                count += 1;
            }
        }
        Dataset { count, ..self }
    }

    /// Checks that a key has the value of its version. Returns its number and that version.
    #[track_caller]
    pub(super) fn check(self, kv: &KeyValue) -> (usize, i64) {
        let key = str::from_utf8(&kv.key).expect("a key that was written");
        let number = key[self.prefix.len() + 1..].parse().expect("a number");
        assert_eq!(key, self.key(number));
        let is_right = kv.value == self.value(number, kv.version);
        assert!(is_right, "wrong value of {key}, version {}", kv.version);
        (number, kv.version)
    }
}

/// Starts one member with its data on a disk.
pub(super) fn start(name: &str, flags: &[&str]) -> Group {
    let mut group = Group::prepare_on_disk(name, 1, flags);
    group.options[0].cpu = None;
    group.start_missing();
    group
}

pub(super) async fn compact(client: &Client, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    let compacted = client.call::<CompactionResponse>(COMPACT, &request);
    compacted.await.expect("a compaction");
}

pub(super) async fn put_small(client: &Client) {
    put(client, "other", "v")
        .await
        .expect("readers fail no put");
}

/// Repeats `step` until `work` is complete. Never cancels a step.
pub(super) async fn repeat_during<T>(work: impl Future<Output = T>, step: impl AsyncFn()) -> T {
    let is_done = Cell::new(false);
    let work = work.inspect(|_| is_done.set(true));
    let steps = async {
        while !is_done.get() {
            step().await;
        }
    };
    tokio::join!(work, steps).0
}

/// Returns the memory that packing has saved.
pub(super) fn packed_away_bytes(group: &Group) -> usize {
    let plain_bytes = group.metric(0, "etcd_mvcc_db_total_size_in_bytes");
    (plain_bytes - group.metric(0, "kontiki_keyspace_stored_bytes")) as usize
}

/// Checks the peak resident memory of a member with [`BUDGET`]. The pages of the program do not count, because a debug
/// build is large, and the kernel can evict them.
#[track_caller]
pub(super) fn assert_fits_container(group: &Group) {
    let peak_mib = (memory(group, 0, "VmHWM") - memory(group, 0, "RssFile")) / MIB;
    println!("peak of {peak_mib} MiB in a container of {CONTAINER_MIB} MiB");
    assert!(peak_mib <= CONTAINER_MIB, "peak of {peak_mib} MiB");
}

/// Returns a transaction of reads.
pub(super) fn txn_of(reads: impl IntoIterator<Item = RangeRequest>) -> TxnRequest {
    let operation = |read| RequestOp {
        request: Some(request_op::Request::RequestRange(read)),
    };
    TxnRequest {
        success: reads.into_iter().map(operation).collect(),
        ..TxnRequest::default()
    }
}

/// Returns a put that makes a transaction a write.
pub(super) fn put_of_other_key() -> RequestOp {
    let put = PutRequest {
        key: "other".into(),
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(request_op::Request::RequestPut(put)),
    }
}

/// Returns a compare of all values that a read would find.
pub(super) fn compare_values(
    read: RangeRequest,
    result: compare::CompareResult,
    given: &str,
) -> Compare {
    Compare {
        result: result.into(),
        target: compare::CompareTarget::Value.into(),
        target_union: Some(compare::TargetUnion::Value(given.to_owned().into())),
        key: read.key,
        range_end: read.range_end,
    }
}

/// Returns the keys that the reads of a transaction have found.
pub(super) fn found_by(txn: TxnResponse) -> Vec<KeyValue> {
    let found = |operation: ResponseOp| match operation.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    };
    txn.responses.into_iter().flat_map(found).collect()
}
