//! A million keys in one request: the entry stays small and every slice stays bounded.

use bytes::Bytes;
use kontiki_engine::base::Index;
use kontiki_engine::keyspace::TruncateJob;
use kontiki_engine::keyspace::read::range::RangeJob;
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::steps::{
    DELETE_STEPS, RECLAIM_STEPS, SWEEP_STEPS, Steps, TRUNCATE_STEPS,
};
use kontiki_engine::keyspace::write::apply::{ApplyJob, ApplyResponse};

use super::rig::{Rig, Write, archive, effects};

const KEYS: usize = 1_000_000;
const STEPS: usize = 1_024;

fn everything() -> KeyRange {
    KeyRange {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    }
}

fn filled(rig: &mut Rig) {
    for number in 0..KEYS {
        let key = Bytes::from(format!("/registry/pods/{number:08}"));
        let value = Bytes::from_static(b"v");
        rig.write(Write::Put(PutRequest {
            key,
            value,
            ..PutRequest::default()
        }))
        .expect("no refusal");
    }
    rig.keyspace.commit(rig.keyspace.applied_index());
}

/// The number of slices that `work` takes, each of at most [`STEPS`] steps.
fn slices(mut work: impl FnMut() -> bool) -> usize {
    let mut slices = 1;
    while !work() {
        slices += 1;
    }
    slices
}

/// The count of a read, and the number of slices that it takes.
fn read(rig: &mut Rig, request: RangeRequest) -> (i64, usize) {
    let mut job = RangeJob::new(&mut rig.keyspace, request).expect("current");
    let mut count = 0;
    let slices = slices(|| {
        job.run(&rig.keyspace, &mut Steps::new(STEPS))
            .inspect(|answer| count = answer.response.count)
            .is_some()
    });
    (count, slices)
}

/// Goal: a million keys are deleted, read, truncated, deleted again, compacted and reclaimed with a tiny
/// entry and in as many slices as their number asks for.
#[test]
fn delete_a_million_keys() {
    let mut rig = Rig::new(STEPS);
    filled(&mut rig);
    let size_full = rig.keyspace.size_bytes();
    let full = |changes: usize, each: usize| {
        let slices = changes.div_ceil(STEPS.div_ceil(each));
        slices..=slices + 1
    };

    let counted = RangeRequest {
        range: everything(),
        count_only: true,
        ..RangeRequest::default()
    };
    let page = RangeRequest {
        limit: 500,
        count_only: false,
        ..counted.clone()
    };
    let visited = RangeRequest {
        min_mod_revision: i64::MAX,
        count_only: false,
        ..counted.clone()
    };
    assert_eq!(read(&mut rig, counted.clone()), (KEYS as i64, 1));
    assert_eq!(read(&mut rig, page.clone()), (KEYS as i64, 2));
    let (count, reading) = read(&mut rig, visited);
    assert_eq!(count, KEYS as i64);
    assert!(full(KEYS, 1).contains(&reading), "{reading} slices");

    // A later page, while others create, change and delete keys.
    let pinned = RangeRequest {
        revision: rig.keyspace.committed_revision(),
        ..page
    };
    let before = rig.keyspace.committed_index();
    for number in 0..200 {
        let key = |number| Bytes::from(format!("/registry/pods/{number:08}"));
        for key in [key(KEYS + number), key(number)] {
            let put = PutRequest {
                key,
                ..PutRequest::default()
            };
            rig.write(Write::Put(put)).expect("no refusal");
        }
        let range = KeyRange {
            key: key(KEYS / 2 + number),
            range_end: Bytes::new(),
        };
        let prev_kv = false;
        let delete = DeleteRangeRequest { range, prev_kv };
        rig.write(Write::DeleteRange(delete)).expect("no refusal");
    }
    assert_eq!(read(&mut rig, pinned), (KEYS as i64, 2));
    rig.truncate(before);

    let delete = DeleteRangeRequest {
        range: everything(),
        prev_kv: false,
    };
    for truncate in [true, false] {
        let plan = rig
            .plan(Write::DeleteRange(delete.clone()))
            .expect("no refusal");
        let entry = archive(&plan.effects);
        assert!(entry.len() < 64, "{} bytes", entry.len());
        let index = rig.keyspace.applied_index().next();
        let mut apply = ApplyJob::lead(&mut rig.keyspace, index, plan.script);
        let mut answer = None;
        let applying = slices(|| {
            answer = apply.run(&mut rig.keyspace, effects(&entry), &mut Steps::new(STEPS));
            answer.is_some()
        });
        assert!(
            full(KEYS, DELETE_STEPS).contains(&applying),
            "{applying} slices"
        );
        let expected = DeleteRangeResponse {
            deleted: KEYS as i64,
            prev_kvs: vec![],
        };
        assert_eq!(
            answer.expect("complete").answer,
            Some(ApplyResponse::DeleteRange(expected))
        );
        let (count, _) = read(&mut rig, counted.clone());
        assert_eq!(count, KEYS as i64, "the deletion is not committed");
        if truncate {
            let mut cut = TruncateJob::new(&mut rig.keyspace, Index(index.0 - 1));
            let cutting = slices(|| cut.run(&mut rig.keyspace, &mut Steps::new(STEPS)));
            assert!(
                full(KEYS, TRUNCATE_STEPS).contains(&cutting),
                "{cutting} slices"
            );
            assert_eq!(rig.keyspace.size_bytes(), size_full);
        }
    }

    let head = rig.keyspace.head_revision();
    rig.write(Write::Put(PutRequest {
        key: Bytes::from_static(b"k"),
        ..PutRequest::default()
    }))
    .expect("put");
    rig.write(Write::Compact(head + 1)).expect("current");
    rig.keyspace.commit(rig.keyspace.applied_index());
    let reclaiming = slices(|| !rig.keyspace.reclaim(&mut Steps::new(STEPS)));
    // A sweep frees two versions of each key and removes it. Then two changes are dropped.
    let steps = KEYS * (2 * SWEEP_STEPS + RECLAIM_STEPS + 2);
    let slice_max = STEPS + SWEEP_STEPS + RECLAIM_STEPS;
    assert!(
        (steps / slice_max..=steps.div_ceil(STEPS) + 1).contains(&reclaiming),
        "{reclaiming} slices"
    );
    assert_eq!(rig.keyspace.reclaimed_through(), head + 1);
    assert!(rig.keyspace.size_bytes() < 256, "one key is left");
}

/// Goal: a deletion that is cut in the middle of its apply leaves nothing behind.
#[test]
fn truncate_an_apply_in_progress() {
    let mut rig = Rig::new(STEPS);
    for key in ["a", "b", "c"] {
        rig.write(Write::Put(PutRequest {
            key: Bytes::from(key),
            ..PutRequest::default()
        }))
        .expect("put");
    }
    let before = (
        rig.keyspace.applied_index(),
        rig.keyspace.head_revision(),
        rig.keyspace.size_bytes(),
    );
    let delete = Write::DeleteRange(DeleteRangeRequest {
        range: everything(),
        prev_kv: true,
    });
    let plan = rig.plan(delete).expect("no refusal");
    let entry = archive(&plan.effects);
    let mut apply = ApplyJob::lead(&mut rig.keyspace, before.0.next(), plan.script);
    assert!(
        apply
            .run(&mut rig.keyspace, effects(&entry), &mut Steps::new(2))
            .is_none()
    );
    assert_ne!(rig.keyspace.size_bytes(), before.2);
    drop(apply);
    rig.truncate(before.0);
    let after = (
        rig.keyspace.applied_index(),
        rig.keyspace.head_revision(),
        rig.keyspace.size_bytes(),
    );
    assert_eq!(after, before);
    rig.keyspace.commit(before.0);
    let read = rig
        .range(RangeRequest {
            range: everything(),
            ..RangeRequest::default()
        })
        .expect("current");
    assert_eq!(read.response.kvs.len(), 3);
}
