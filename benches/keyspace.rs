//! Cost of the keyspace: nanoseconds per operation, bytes per key and version, longest slices.
//!
//! `cargo bench --bench keyspace` measures; with `--test` everything runs once, small, and proves no figure. Bytes are
//! those handed out by the allocator (jemalloc's `stats.allocated`), rounding included. Times are CPU time of the
//! thread, so that other work on the machine disturbs them less.

#![allow(
    clippy::disallowed_methods,
    reason = "real clocks are what a bench is about"
)]

#[path = "../src/allocator.rs"]
mod allocator;

use std::fmt::Display;
use std::hint::black_box;
use std::iter::Cycle;
use std::time::Duration;
use std::vec;

use bytes::Bytes;
use kontiki_engine::base::limits::SLICE_STEPS_MAX;
use kontiki_engine::keyspace::read::range::{RangeJob, RangeResult};
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::revision::View;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;
use kontiki_engine::keyspace::write::txn::{Plan, PlanJob};
use kontiki_engine::keyspace::{Keyspace, TruncateJob};
use rkyv::rancor::Error;
use rkyv::util::AlignedVec;
use rustix::time::{ClockId, clock_gettime};

const VALUE_BYTES: usize = 256;
/// Entries in flight between apply and commit.
const BATCH: u64 = 64;
/// Keys in a page of a Kubernetes list.
const PAGE_KEYS: i64 = 500;
/// Writes of other clients between two pages: nine of ten change a key, the others create or delete one.
const PAGE_WRITES: usize = 1_000;

/// Sizes of a run.
struct Scale {
    keys: usize,
    operations: usize,
}

/// A keyspace with the buffers of its shard.
struct Bench {
    keyspace: Keyspace,
    entry: AlignedVec,
    /// Random values, made in advance so that they do not count as time. Puts take them in turn.
    values: Cycle<vec::IntoIter<Bytes>>,
}

impl Bench {
    fn new(value_bytes: usize) -> Bench {
        let value = |_| Bytes::from_iter((0..value_bytes).map(|_| fastrand::u8(..)));
        Bench {
            keyspace: Keyspace::new(),
            entry: AlignedVec::new(),
            values: Vec::from_iter((0..251).map(value)).into_iter().cycle(),
        }
    }

    fn apply(&mut self, plan: Plan) {
        self.entry.clear();
        let entry = std::mem::take(&mut self.entry);
        self.entry = rkyv::api::high::to_bytes_in::<_, Error>(&plan.effects, entry)
            .expect("memory suffices");
        let effects =
            rkyv::access::<rkyv::Archived<Vec<Effect>>, Error>(&self.entry).expect("just archived");
        let index = self.keyspace.applied_index().next();
        let mut job = ApplyJob::lead(&mut self.keyspace, index, plan.script);
        while black_box(job.run(
            &mut self.keyspace,
            effects,
            &mut Steps::new(SLICE_STEPS_MAX),
        ))
        .is_none()
        {}
        if index.0.is_multiple_of(BATCH) {
            self.keyspace.commit(index);
        }
    }

    fn put(&mut self, key: &Bytes) {
        let request = PutRequest {
            key: key.clone(),
            value: self.values.next().expect("endless"),
            ..PutRequest::default()
        };
        let plan = self.keyspace.plan_put(request).expect("no lease");
        self.apply(plan);
    }

    fn txn(&mut self, key: &Bytes) {
        let put = PutRequest {
            key: key.clone(),
            value: self.values.next().expect("endless"),
            ..PutRequest::default()
        };
        let request = TxnRequest {
            compare: vec![Compare {
                range: KeyRange {
                    key: key.clone(),
                    range_end: Bytes::new(),
                },
                result: CompareResult::Greater,
                target: CompareTarget::ModRevision(0),
            }],
            success: vec![RequestOp::Put(put)],
            failure: vec![],
        };
        let mut job = PlanJob::txn(&mut self.keyspace, request, View::Head);
        let plan = job
            .run(&mut self.keyspace, &mut Steps::new(SLICE_STEPS_MAX))
            .expect("short")
            .expect("no refusal");
        self.apply(plan);
    }

    fn range(&mut self, range: KeyRange, limit: i64, count_skipped: bool) {
        let request = RangeRequest {
            range,
            limit,
            count_skipped,
            ..RangeRequest::default()
        };
        let mut job = RangeJob::new(&mut self.keyspace, request).expect("current");
        while black_box(job.run(&self.keyspace, &mut Steps::new(SLICE_STEPS_MAX))).is_none() {}
    }

    fn delete(&mut self, key: &Bytes) {
        let request = DeleteRangeRequest {
            range: KeyRange {
                key: key.clone(),
                range_end: Bytes::new(),
            },
            prev_kv: false,
        };
        let mut job = PlanJob::delete_range(&self.keyspace, request);
        let plan = job
            .run(&mut self.keyspace, &mut Steps::new(SLICE_STEPS_MAX))
            .expect("short")
            .expect("no refusal");
        self.apply(plan);
    }

    fn count(&mut self, range: KeyRange) -> i64 {
        let request = RangeRequest {
            range,
            count_only: true,
            ..RangeRequest::default()
        };
        let (result, _) = self.read(request);
        result.response.count
    }

    /// Reads a page from `start` on, as [`Bench::read`].
    fn page(&mut self, start: Bytes, revision: i64) -> (RangeResult, u128) {
        let request = RangeRequest {
            range: KeyRange {
                key: start,
                range_end: Bytes::from_static(b"\0"),
            },
            limit: PAGE_KEYS,
            revision,
            ..RangeRequest::default()
        };
        self.read(request)
    }

    /// Reads; returns the response, and how long it took in microseconds.
    fn read(&mut self, request: RangeRequest) -> (RangeResult, u128) {
        let start = cpu_time();
        let mut job = RangeJob::new(&mut self.keyspace, request).expect("readable");
        let result = loop {
            if let Some(result) = job.run(&self.keyspace, &mut Steps::new(SLICE_STEPS_MAX)) {
                break result;
            }
        };
        (result, (cpu_time() - start).as_micros())
    }

    fn commit_all(&mut self) {
        let index = self.keyspace.applied_index();
        self.keyspace.commit(index);
    }

    fn compact_all(&mut self) {
        let plan = self
            .keyspace
            .plan_compact(self.keyspace.head_revision())
            .expect("current");
        self.apply(plan);
        self.commit_all();
        while self.keyspace.reclaim(&mut Steps::new(SLICE_STEPS_MAX)) {}
    }
}

/// Kubernetes-like keys of 64 bytes; `shuffled` spreads consecutive numbers over the whole key space.
fn key(number: usize, shuffled: bool) -> Bytes {
    let number = if shuffled {
        (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    } else {
        number as u64
    };
    let mut key =
        format!("/registry/pods/namespace-0042/deployment-7f9c/{number:016x}").into_bytes();
    key.resize(64, b'-');
    Bytes::from(key)
}

/// CPU time of this thread so far.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .expect("time since the start of the thread")
}

fn allocated() -> usize {
    tikv_jemalloc_ctl::epoch::advance().expect("jemalloc has statistics");
    tikv_jemalloc_ctl::stats::allocated::read().expect("jemalloc has statistics")
}

fn report(name: &str, figure: impl Display, unit: &str) {
    println!("{name:<58} {figure:>10} {unit}");
}

fn time(name: &str, count: usize, mut operation: impl FnMut(usize)) {
    let start = cpu_time();
    for number in 0..count {
        operation(number);
    }
    report(name, (cpu_time() - start).as_nanos() / count as u128, "ns");
}

fn operations(scale: &Scale) {
    let mut bench = Bench::new(VALUE_BYTES);
    let keys: Vec<Bytes> = (0..scale.keys).map(|number| key(number, true)).collect();
    time(
        "put of a new key: plan, archive, apply, commit",
        scale.keys,
        |at| bench.put(&keys[at]),
    );
    let visit = |at: usize| at.wrapping_mul(7_919) % scale.keys;
    time("put of a present key", scale.operations, |at| {
        bench.put(&keys[visit(at)])
    });
    time("put of one hot key", scale.operations, |_| {
        bench.put(&keys[0])
    });
    time("transaction: compare and put", scale.operations, |at| {
        bench.txn(&keys[visit(at)])
    });
    bench.commit_all();
    time("get", scale.operations, |at| {
        bench.range(
            KeyRange {
                key: keys[visit(at)].clone(),
                range_end: Bytes::new(),
            },
            0,
            false,
        );
    });
    let end = Bytes::from_static(b"\0");
    time(
        "range of 100, without counting the rest",
        scale.operations / 20,
        |at| {
            bench.range(
                KeyRange {
                    key: keys[visit(at)].clone(),
                    range_end: end.clone(),
                },
                100,
                true,
            );
        },
    );
    time("range of everything", 1, |_| {
        bench.range(
            KeyRange {
                key: Bytes::from_static(b"\0"),
                range_end: end.clone(),
            },
            0,
            false,
        );
    });
    time("count of everything", 100, |_| {
        let everything = KeyRange {
            key: Bytes::from_static(b"\0"),
            range_end: end.clone(),
        };
        black_box(bench.count(everything));
    });
    pages(&mut bench, &keys, (scale.operations / 50_000).max(2));
}

/// Lists everything as Kubernetes does: each page comes with the count of the keys from there on, and the second one is
/// pinned to the revision of the first, while others write.
fn pages(bench: &mut Bench, keys: &[Bytes], rounds: usize) {
    let mut took = [vec![], vec![]];
    for round in 0..rounds {
        let (first, first_us) = bench.page(Bytes::from_static(b"\0"), 0);
        for number in 0..PAGE_WRITES / 20 {
            let new = key(keys.len() + number, true);
            bench.put(&new);
            for other in 0..18 {
                let at = (round * PAGE_WRITES + number * 18 + other).wrapping_mul(7_919);
                bench.put(&keys[at % keys.len()]);
            }
            bench.delete(&new);
        }
        let last = &first.response.kvs.last().expect("the page is full").key;
        let (second, second_us) = bench.page([last, &b"\0"[..]].concat().into(), first.revision);
        assert_eq!(second.response.count, first.response.count - PAGE_KEYS);
        took[0].push(first_us);
        took[1].push(second_us);
    }
    for (name, mut took) in ["first page of 500", "second page, others write"]
        .iter()
        .zip(took)
    {
        took.sort_unstable();
        report(&format!("{name}: p50"), took[took.len() / 2], "us");
        report(&format!("{name}: longest"), took[took.len() - 1], "us");
    }
}

fn memory(scale: &Scale, shuffled: bool) {
    let order = if shuffled {
        "random order"
    } else {
        "key order"
    };
    let (key_bytes, versions) = (64, 10);
    for value_bytes in [0, VALUE_BYTES] {
        let before = allocated();
        let mut bench = Bench::new(value_bytes);
        // The keys of one batch at a time, so that they are not counted.
        for number in 0..scale.keys {
            bench.put(&key(number, shuffled));
        }
        bench.commit_all();
        let per_key = |bytes: usize, beside: usize| {
            (bytes as i64 - before as i64) / scale.keys as i64 - beside as i64
        };
        let fresh = allocated();
        let name = |what: &str| format!("{what}, {order}, values of {value_bytes} B");
        report(
            &name("bytes per key"),
            per_key(fresh, key_bytes + value_bytes),
            "B",
        );
        for _ in 0..versions {
            for number in 0..scale.keys / versions {
                bench.put(&key(number * versions, shuffled));
            }
        }
        bench.commit_all();
        let further = (allocated() - fresh) / (scale.keys / versions * versions) - value_bytes;
        report(&name("bytes per further version"), further, "B");
        report(
            &name("size_bytes() against allocated, in %"),
            bench.keyspace.size_bytes() as usize * 100 / (allocated() - before),
            "%",
        );
        bench.compact_all();
        report(
            &name("bytes per key, compacted"),
            per_key(allocated(), key_bytes + value_bytes),
            "B",
        );
    }
}

fn slices(scale: &Scale) {
    let mut bench = Bench::new(VALUE_BYTES);
    for number in 0..scale.keys {
        bench.put(&key(number, true));
    }
    bench.commit_all();
    let everything = KeyRange {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    };
    let keyspace = &mut bench.keyspace;
    let delete = DeleteRangeRequest {
        range: everything.clone(),
        prev_kv: false,
    };
    let mut job = PlanJob::delete_range(keyspace, delete);
    let plan = job
        .run(keyspace, &mut Steps::new(SLICE_STEPS_MAX))
        .expect("the first key is live")
        .expect("no refusal");
    let entry = rkyv::to_bytes::<Error>(&plan.effects).expect("memory suffices");
    let effects =
        rkyv::access::<rkyv::Archived<Vec<Effect>>, Error>(&entry).expect("just archived");
    report("delete everything: bytes of the effects", entry.len(), "B");

    let sorted = RangeRequest {
        range: everything,
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Mod,
        ..RangeRequest::default()
    };
    let mut job = RangeJob::new(keyspace, sorted).expect("current");
    longest("read everything sorted", || {
        job.run(keyspace, &mut Steps::new(SLICE_STEPS_MAX))
            .is_some()
    });
    drop(job);

    let committed = keyspace.committed_index();
    let mut script = Some(plan.script);
    for truncate in [true, false] {
        let index = keyspace.applied_index().next();
        let mut job = match script.take() {
            Some(script) => ApplyJob::lead(keyspace, index, script),
            None => ApplyJob::replay(keyspace, index),
        };
        longest("delete everything", || {
            job.run(keyspace, effects, &mut Steps::new(SLICE_STEPS_MAX))
                .is_some()
        });
        if truncate {
            let mut job = TruncateJob::new(keyspace, committed);
            longest("truncate that", || {
                job.run(keyspace, &mut Steps::new(SLICE_STEPS_MAX))
            });
        }
    }
    bench.put(&Bytes::from_static(b"last"));
    let plan = bench
        .keyspace
        .plan_compact(bench.keyspace.head_revision())
        .expect("current");
    bench.apply(plan);
    bench.commit_all();
    longest("reclaim everything", || {
        !bench.keyspace.reclaim(&mut Steps::new(SLICE_STEPS_MAX))
    });
}

fn longest(name: &str, mut slice: impl FnMut() -> bool) {
    let mut slices = Vec::new();
    loop {
        let start = cpu_time();
        let done = slice();
        let took = (cpu_time() - start).as_micros();
        slices.push(took);
        if done {
            break;
        }
    }
    slices.sort_unstable();
    report(
        &format!("{name}: longest slice of {SLICE_STEPS_MAX} steps"),
        slices[slices.len() - 1],
        "us",
    );
    // What takes a core away from this process shows in the longest only.
    report(
        &format!("{name}: 99 of 100 slices within"),
        slices[(slices.len() - 1) * 99 / 100],
        "us",
    );
    report(
        &format!("{name}: all of {} slices", slices.len()),
        slices.iter().sum::<u128>(),
        "us",
    );
}

fn main() {
    allocator::install_hooks();
    let small = std::env::args().any(|argument| argument == "--test");
    let scale = if small {
        Scale {
            keys: 5_000,
            operations: 2_000,
        }
    } else {
        Scale {
            keys: 1_000_000,
            operations: 1_000_000,
        }
    };
    let tenth = Scale {
        keys: scale.keys / 10,
        operations: scale.operations,
    };
    for scale in [&tenth, &scale] {
        println!(
            "{} keys of 64 B, values of {VALUE_BYTES} B unless said otherwise",
            scale.keys
        );
        operations(scale);
    }
    memory(&scale, false);
    memory(&scale, true);
    slices(&scale);
}
