//! Differences in a group: members with bad memory, and limits that count the rebuilt size.

use std::time::Duration;

use kontiki_engine::base::MemberId;
use kontiki_engine::base::limits::{MIB, RAFT_APPEND_BYTES_MAX, SHARD_UNCOMMITTED_BYTES_MAX};
use kontiki_engine::keyspace::request::PutRequest;
use kontiki_engine::shard::WriteWait;
use kontiki_engine::shard::checkpoints::CheckpointLimits;
use kontiki_engine::shard::event::{
    DivergenceOutcome, EndReason, Notice, PeerMessage, Request, Response,
};

use crate::shard::driver::{Disk, Driver, put, settings};
use crate::shard::group::Group;

/// Below the size from which writes wait for their turn.
pub(crate) const VALUE_BYTES: usize = 16_000;

pub(crate) fn document(edit: u32) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(1).fill(&mut value);
    value[..4].copy_from_slice(&edit.to_le_bytes());
    value
}

/// Returns three members that hold the first version of `k`, and may end.
pub(crate) fn with_document() -> Group {
    let mut group = Group::start(3, 1 << 20);
    group
        .call(group.leader(), put("k", document(0)))
        .expect("a put");
    group
        .members
        .values_mut()
        .for_each(|driver| driver.may_end = true);
    group
}

fn corrupt(group: &mut Group, id: MemberId) {
    assert!(group.member(id).shard.corrupt_value(b"k", 8_000));
}

fn outcome(group: &mut Group, id: MemberId) -> Option<DivergenceOutcome> {
    match group.member(id).ended? {
        EndReason::Diverged { outcome, .. } => Some(outcome),
        other => panic!("{other}"),
    }
}

/// Goal: a follower builds the response to its own forward from an entry with a difference.
#[test]
fn forwarded_update() {
    let mut group = with_document();
    let follower = group.followers()[0];
    let request = Request::from(PutRequest {
        key: "k".into(),
        value: document(1).into(),
        prev_kv: true,
        ..PutRequest::default()
    });
    let number = group.ask(follower, request);
    group.settle_losing(|_, message| matches!(message, PeerMessage::Forwarded { .. }));
    let Some((_, Ok(Response::Put(response)))) = group.member(follower).take(number) else {
        panic!("no response");
    };
    assert_eq!(
        response.prev_kv.expect("a value").value.expand(),
        document(0)
    );
    let saved_bytes = group.member(follower).shard.keyspace().tally().saved_bytes;
    assert!(saved_bytes > VALUE_BYTES as u64 - 100, "{saved_bytes}");
}

/// Goal: a follower with a corrupt base stops, and is rebuilt only if the others keep a majority.
#[test]
fn corrupt_followers() {
    use DivergenceOutcome::{NoMajority, Outvoted};
    for (count, expected) in [(1, Outvoted), (2, NoMajority)] {
        let mut group = with_document();
        let (leader, mut followers) = (group.leader(), group.followers());
        followers.truncate(count);
        followers.iter().for_each(|id| corrupt(&mut group, *id));
        let number = group.ask(leader, put("k", document(1)));
        group.run(Duration::from_secs(15));
        let is_done = group
            .member(leader)
            .take(number)
            .expect("a response")
            .1
            .is_ok();
        assert_eq!(is_done, count == 1);
        for id in followers {
            assert_eq!(outcome(&mut group, id), Some(expected));
            let notices = &group.member(id).notices;
            assert!(
                notices
                    .iter()
                    .any(|notice| matches!(notice, Notice::RebuildFailed(_)))
            );
        }
    }
}

/// Goal: a corrupt value reaches no checkpoint, where it would get a new checksum. A restart heals it.
#[test]
fn corrupt_value_in_a_checkpoint() {
    let mut settings = settings();
    settings.checkpoints.payload_bytes_min = 3 * VALUE_BYTES as u64 / 2;
    let mut driver = Driver::start(Disk::default(), settings);
    driver.call(put("k", document(0))).1.expect("a put");
    driver.shard.corrupt_value(b"k", 8_000);
    driver.may_end = true;
    driver.ask(vec![put("other", document(0))]);
    driver.settle();
    assert_eq!(driver.ended, Some(EndReason::CorruptValue { revision: 2 }));
    assert!(driver.disk.checkpoints.is_empty());
    assert_eq!(driver.crash().contents()[&b"k"[..]], document(0));
}

/// Goal: tiny entries count with their rebuilt size: for uncommitted bytes, for appends, and for checkpoints.
#[test]
fn limits_count_rebuilt_bytes() {
    let limits = CheckpointLimits {
        payload_bytes_min: 50 * MIB,
        ..CheckpointLimits::default()
    };
    let mut group = Group::start_with(3, 1 << 20, limits);
    let leader = group.leader();
    let value = bytes::Bytes::from(document(0));
    let count = SHARD_UNCOMMITTED_BYTES_MAX as usize / VALUE_BYTES;
    group.members.values_mut().for_each(|driver| {
        driver.disk_hangs = driver.settings.identity.member != leader;
    });
    for _ in 0..count + 100 {
        group.ask(leader, put("k", value.clone()));
    }
    let mut largest = 0;
    let mut see = |_, message: &PeerMessage| {
        if let PeerMessage::Raft { records, .. } = message {
            largest = largest.max(records.iter().map(|batch| batch.count()).sum());
        }
    };
    group.settle_and_see(&mut see);
    let shard = &group.member(leader).shard;
    assert_eq!(shard.write_wait(), Some(WriteWait::Uncommitted));
    assert!(shard.keyspace().tally().puts <= count as u64 + 1);
    assert!(shard.log().entry_bytes() < 10 * MIB);

    group
        .members
        .values_mut()
        .for_each(|driver| driver.disk_hangs = false);
    group.settle_and_see(&mut see);
    assert_eq!(largest, RAFT_APPEND_BYTES_MAX as usize / VALUE_BYTES);
    for driver in group.members.values() {
        assert!(driver.shard.last_checkpoint().is_some());
    }
}
