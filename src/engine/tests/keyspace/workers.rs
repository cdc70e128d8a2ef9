//! Jobs on workers: the keyspace may change in any way before their results come.

use kontiki_engine::checkpoint::EncodeJob;
use kontiki_engine::keyspace::reclaim::pack_job::PackBatch;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::walk::snapshot_scan::SnapshotScan;

use crate::keyspace::checkpoints::Checkpointed;
use crate::keyspace::cold::{SIZE, allow, compact, with_keys, write};
use crate::keyspace::differences::random;
use crate::keyspace::packing::{commit, forms, pack_all, with_versions};
use crate::keyspace::rig::Rig;

/// Returns the first batch of all that packing has to do.
fn offload(rig: &mut Rig) -> PackBatch {
    rig.keyspace.offload_packing(u64::MAX);
    pack_all(rig);
    rig.keyspace.next_pack_batch().expect("a batch")
}

pub(crate) fn accept(rig: &mut Rig, batch: PackBatch) {
    let foreign = rig.keyspace.accept_packed(batch.run(), &mut Steps::new(1));
    assert!(foreign.is_none());
}

/// Goal: a worker packs what the core would, and its handles do not pass for those of readers.
#[test]
fn packs_like_the_core() {
    let rig = &mut with_versions(10_000, 20).follower;
    let batch = offload(rig);
    assert_eq!(forms(&mut rig.keyspace), "p".repeat(20));
    accept(rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "ddddddddaddddddddadp");
    assert_eq!(rig.keyspace.reader_bytes(), 0);
}

/// Goal: the core packs what exceeds the limit of the jobs in flight.
#[test]
fn limit_of_jobs() {
    let rig = &mut with_versions(10_000, 20).follower;
    rig.keyspace.offload_packing(65_000);
    pack_all(rig);
    assert_eq!(forms(&mut rig.keyspace), "pppdddddaddddddddadp");
}

/// Goal: the result for a compacted version changes nothing, and neither does that of another keyspace.
#[test]
fn stale_results() {
    let [mut rig, mut other] = [(); 2].map(|()| with_versions(10_000, 20).follower);
    let (batch, foreign) = (offload(&mut rig), offload(&mut other).run());
    let refused = rig.keyspace.accept_packed(foreign, &mut Steps::new(1));
    assert!(refused.is_some());
    compact(&mut rig);
    accept(&mut rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "p");
    assert_eq!(rig.keyspace.stored_bytes(), rig.keyspace.size_bytes());
}

/// Goal: a result is dropped if a snapshot has taken its version meanwhile. The version is packed after that snapshot.
#[test]
fn snapshot_before_the_result() {
    let rig = &mut with_keys(0..4);
    allow(rig, 0);
    let batch = offload(rig);
    let (scope, mut scan) = SnapshotScan::begin(&mut rig.keyspace);
    let held = scan.run(&mut rig.keyspace, &mut Steps::new(1_000));
    accept(rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "pppp");
    drop((scope, scan, held));
    rig.keyspace.release_unread(&mut Steps::new(1_000));
    let batch = offload(rig);
    accept(rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "aaaa");
}

/// Goal: a snapshot that holds no version keeps none from being packed, although each job holds the version of the next.
#[test]
fn jobs_are_no_snapshots() {
    let rig = &mut with_versions(10_000, 20).follower;
    let _snapshot = SnapshotScan::begin(&mut rig.keyspace);
    let batch = offload(rig);
    accept(rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "ddddddddaddddddddadp");
}

/// Goal: workers get no more cold values than the memory needs. At the budget, writes wait for their results.
#[test]
fn cold_values() {
    let rig = &mut with_keys(0..16);
    allow(rig, rig.keyspace.stored_bytes() - 5 * SIZE as u64 / 2);
    let batch = offload(rig);
    accept(rig, batch);
    assert_eq!(forms(&mut rig.keyspace), "aaappppppppppppp");
    allow(rig, 0);
    let batch = offload(rig);
    assert!(rig.keyspace.awaits_packing() && !rig.keyspace.has_packing());
    accept(rig, batch);
    assert!(!rig.keyspace.awaits_packing());
}

/// Goal: once values do not shrink, workers get none of them.
#[test]
fn random_values_stay_away() {
    let rig = &mut Rig::new(1_000);
    rig.keyspace.limit_plain(0);
    rig.keyspace.offload_packing(u64::MAX);
    let mut batch_count = 0;
    for seed in 0..1_000 {
        write(rig, seed, &random(seed as u64, SIZE));
        commit(rig);
        if seed % 10 == 9 {
            pack_all(rig);
        }
        while let Some(batch) = rig.keyspace.next_pack_batch() {
            batch_count += 1;
            accept(rig, batch);
        }
    }
    assert_eq!(batch_count, 1);
}

/// Runs a writer until it has a job for a worker, or no work.
fn next_job(checkpoint: &mut Checkpointed, rig: &mut Rig) -> Option<EncodeJob> {
    let Checkpointed { writer, blocks } = checkpoint;
    loop {
        blocks.extend(std::iter::from_fn(|| writer.take_block()));
        if !writer.has_work() {
            return None;
        }
        if let Some(job) = writer.run(&mut rig.keyspace, &mut Steps::new(20)) {
            return Some(job);
        }
    }
}

/// Goal: a checkpoint has the same bytes wherever its parts are encoded, also if that place changes, and beside the late
/// result of a failed checkpoint.
#[test]
fn checkpoint_has_the_same_bytes() {
    let rig = &mut with_keys(0..900);
    let [mut expected, mut failed, mut offloaded] = [(); 3].map(|()| Checkpointed::begin(rig));
    while !expected.run(rig, 50) {}
    failed.writer.set_offloading(true);
    let stale = next_job(&mut failed, rig).expect("a job").run();
    offloaded.writer.accept(stale);
    offloaded.writer.set_offloading(true);
    let mut job_count = 0;
    while let Some(job) = next_job(&mut offloaded, rig) {
        assert!(next_job(&mut offloaded, rig).is_none(), "one at a time");
        offloaded.writer.accept(job.run());
        job_count += 1;
        offloaded.writer.set_offloading(job_count < 2);
    }
    assert!(job_count == 2 && offloaded.writer.is_done());
    assert!(offloaded.blocks == expected.blocks);
}

/// Goal: a worker notices a value that has changed in memory, and its checkpoint never ends.
#[test]
fn corrupt_value_in_a_job() {
    let rig = &mut with_keys(0..4);
    rig.keyspace.corrupt_value(b"k002", 8_000);
    let mut checkpoint = Checkpointed::begin(rig);
    checkpoint.writer.set_offloading(true);
    let job = next_job(&mut checkpoint, rig).expect("a job");
    checkpoint.writer.accept(job.run());
    assert_eq!(checkpoint.writer.corrupt_revision(), Some(4));
    assert!(next_job(&mut checkpoint, rig).is_none() && checkpoint.blocks.is_empty());
}
