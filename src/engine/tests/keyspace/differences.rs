//! Puts that are logged as differences: which ones are, and what a member does whose base is wrong.

use bytes::Bytes;
use kontiki_engine::base::limits::{
    DIFFERENCE_ENTRY_BYTES_MAX, DIFFERENCE_ENTRY_PUTS_MAX, DIFFERENCE_VALUE_BYTES_MIN,
};
use kontiki_engine::base::{Index, LeaseId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::value::difference::Difference;
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;

use crate::keyspace::rig::{Rig, Write, archive, effects};

/// A leader, a follower of its entries, and a leader that logs whole values.
pub(crate) struct Trio {
    pub(crate) leader: Rig,
    pub(crate) follower: Rig,
    pub(crate) whole: Rig,
}

impl Trio {
    pub(crate) fn new() -> Trio {
        Trio {
            leader: Rig::new(1_000),
            follower: Rig::new(3),
            whole: Rig::new(1_000),
        }
    }

    pub(crate) fn rigs(&mut self) -> impl Iterator<Item = &mut Rig> {
        [&mut self.leader, &mut self.follower, &mut self.whole].into_iter()
    }

    /// Applies a write at the leader. Returns its entry and the number of its differences.
    fn lead(&mut self, write: Write) -> (Vec<u8>, usize) {
        let mut plan = self.leader.plan(write.clone()).expect("a valid write");
        let keyspace = &mut self.leader.keyspace;
        let before = keyspace.tally().saved_bytes;
        let saved_bytes = keyspace.make_differences(&mut plan, &mut Steps::new(1));
        let (entry, index) = (archive(&plan.effects), keyspace.applied_index().next());
        let job = ApplyJob::lead(keyspace, index, plan.script);
        let applied = self.leader.finish(job, &entry);
        let (expected, _) = self.whole.write(write).expect("a valid write");
        assert_eq!(applied, expected);
        assert_eq!(
            self.leader.keyspace.tally().saved_bytes,
            before + saved_bytes
        );
        let is_difference = |effect: &&Effect| matches!(effect, Effect::Difference(_));
        (entry, plan.effects.iter().filter(is_difference).count())
    }

    /// Applies a write everywhere, and compares the results. Returns the number of its differences.
    pub(crate) fn write(&mut self, write: Write) -> usize {
        let (entry, count) = self.lead(write);
        self.follower.replay(&entry);
        let index = self.whole.keyspace.applied_index();
        for Rig { keyspace, .. } in [&self.leader, &self.follower] {
            assert_eq!(keyspace.digest(index), self.whole.keyspace.digest(index));
            if !keyspace.holds_compacted() {
                assert_eq!(keyspace.size_bytes(), self.whole.keyspace.size_bytes());
            }
        }
        count
    }

    pub(crate) fn put(&mut self, key: &str, value: &[u8]) -> usize {
        self.write(Write::Put(put(key, value)))
    }
}

pub(crate) fn put(key: &str, value: &[u8]) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value),
        prev_kv: true,
        ..PutRequest::default()
    }
}

pub(crate) fn txn(success: impl IntoIterator<Item = RequestOp>) -> Write {
    Write::Txn(TxnRequest {
        success: success.into_iter().collect(),
        ..TxnRequest::default()
    })
}

pub(crate) fn deletion(key: &'static str, range_end: &'static str) -> RequestOp {
    let (key, range_end) = (key.into(), range_end.into());
    RequestOp::DeleteRange(DeleteRangeRequest {
        range: KeyRange { key, range_end },
        prev_kv: false,
    })
}

pub(crate) fn random(seed: u64, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

/// Returns a document with a field near its start whose length depends on `edit`.
pub(crate) fn document(size: usize, edit: usize) -> Vec<u8> {
    let mut bytes = random(0, size);
    bytes.splice(20..20, (edit * edit).to_string().bytes());
    bytes.truncate(size);
    bytes
}

/// Goal: an update is a difference between the limits of size, and only there.
#[test]
fn sizes() {
    let (min, max) = (DIFFERENCE_VALUE_BYTES_MIN, DIFFERENCE_ENTRY_BYTES_MAX);
    for (before, after, expected) in [
        (min, min, 1),
        (min - 1, min, 0),
        (min, min - 1, 0),
        (10_000, 5_000, 1),
        (10_000, 4_999, 0),
        (6_000, 10_000, 1),
        (4_000, 10_000, 0),
        (max - 1, max - 1, 1),
        (max, max, 0),
    ] {
        let mut trio = Trio::new();
        assert_eq!(trio.put("k", &document(before, 1)), 0);
        let count = trio.put("k", &document(after, 4));
        assert_eq!(count, expected, "{before} to {after}");
    }
}

/// Goal: every 64th version is whole, and leases and kept values pass through differences.
#[test]
fn versions() {
    let mut trio = Trio::new();
    trio.write(Write::GrantLease(LeaseId(7), 10));
    let is_whole = |version: &usize| {
        let mut request = put("k", &document(2_000, *version));
        request.lease = LeaseId(7 * (*version as i64 % 2));
        if version.is_multiple_of(5) {
            (request.value, request.ignore_value) = (Bytes::new(), true);
        }
        trio.write(Write::Put(request)) == 0
    };
    assert_eq!(Vec::from_iter((1..=131).filter(is_whole)), [1, 64, 128]);
    assert_eq!(trio.follower.keyspace.lease_keys(LeaseId(7)), ["k"]);
}

/// Goal: a key that an earlier effect of the entry has changed is no base, and the work for a transaction is bounded.
#[test]
fn transactions() {
    let mut trio = Trio::new();
    let puts = |keys: std::ops::Range<usize>, edit| {
        keys.map(move |key| RequestOp::Put(put(&format!("k{key:03}"), &document(1_000, edit))))
    };
    assert_eq!(trio.write(txn(puts(0..200, 1))), 0);
    assert_eq!(trio.write(txn(puts(0..200, 2))), DIFFERENCE_ENTRY_PUTS_MAX);
    let deleted = [deletion("k001", ""), deletion("k003", "k005")];
    assert_eq!(trio.write(txn(deleted.into_iter().chain(puts(0..6, 3)))), 3);
    assert_eq!(trio.write(txn(puts(0..1, 4).chain(puts(0..1, 5)))), 1);
    assert_eq!(
        trio.write(txn(puts(0..2, 6).chain([deletion("k", "l")]))),
        2
    );
    assert_eq!(trio.write(txn(puts(0..2, 7))), 0);
}

/// Goal: values that do not shrink are seldom tried, cost other kinds of keys nothing, and are tried again in the end.
#[test]
fn back_off() {
    let mut trio = Trio::new();
    let mut attempts = 0;
    for seed in 0..20_000 {
        let mut plan = trio
            .leader
            .plan(Write::Put(put("/r/secrets/a/k", &random(seed, 600))));
        let (plan, mut steps) = (plan.as_mut().unwrap(), Steps::new(100));
        trio.leader.keyspace.make_differences(plan, &mut steps);
        attempts += usize::from(steps.left() < 100);
        if seed == 0 {
            trio.put("/r/secrets/a/k", &random(u64::MAX, 600));
        }
    }
    assert!((64..150).contains(&attempts), "{attempts}");
    let mut count = |key| {
        (1..=60)
            .map(|edit| trio.put(key, &document(600, edit)))
            .sum::<usize>()
    };
    assert_eq!(count("/r/pods/a/k"), 59);
    let rounds = (1..).find(|_| count("/r/secrets/b/k") > 0).unwrap();
    assert!(rounds <= 5, "{rounds}");
}

/// Goal: a leader stops if its base has changed in memory, also if a client has read that value and writes it back.
#[test]
#[should_panic(expected = "checksum mismatch in the value of revision 2")]
fn corrupt_base() {
    let mut trio = Trio::new();
    let mut value = document(2_000, 1);
    trio.put("k", &value);
    assert!(trio.leader.keyspace.corrupt_value(b"k", 8_000));
    value[1_000] ^= 1;
    trio.put("k", &value);
}

/// Goal: a leader logs the whole value if zstd takes its base for a dictionary.
#[test]
fn base_like_a_dictionary() {
    let mut trio = Trio::new();
    let mut value = document(2_000, 1);
    trio.put("k", &value);
    value[..4].copy_from_slice(&0xEC30_A437_u32.to_le_bytes());
    assert_eq!([trio.put("k", &value), trio.put("k", &value)], [1, 0]);
}

/// Goal: a follower with a wrong base undoes the whole entry, even a committed one, and goes on after a cut before it.
#[test]
fn failed_apply() {
    for is_committed in [false, true] {
        let mut trio = Trio::new();
        trio.write(Write::GrantLease(LeaseId(7), 10));
        trio.put("a", &document(2_000, 1));
        trio.put("b", &document(2_000, 1));
        let leased = PutRequest {
            lease: LeaseId(7),
            ..put("new", b"1")
        };
        let puts = [
            leased,
            put("a", &document(2_000, 2)),
            put("b", &document(2_000, 2)),
        ];
        let (entry, _) = trio.lead(txn(puts.map(RequestOp::Put)));
        let keyspace = &mut trio.follower.keyspace;
        let state = |keyspace: &Keyspace| {
            let counts = (keyspace.size_bytes(), keyspace.key_count());
            (
                counts,
                keyspace.applied_index(),
                keyspace.lease_keys(LeaseId(7)),
            )
        };
        let before = state(keyspace);
        keyspace.corrupt_value(b"b", 8_000);
        keyspace.commit(Index(3 + u64::from(is_committed)));
        let mut job = ApplyJob::replay(keyspace, Index(4));
        for _ in 0..20 {
            assert_eq!(job.run(keyspace, effects(&entry), &mut Steps::new(1)), None);
        }
        assert_eq!(keyspace.failed_index(), Some(Index(4)));
        assert_eq!(
            (state(keyspace), keyspace.committed_index()),
            (before, Index(3))
        );
        if !is_committed {
            trio.follower.truncate(Index(3));
            assert_eq!(trio.follower.keyspace.failed_index(), None);
            trio.follower
                .write(Write::Put(put("b", b"")))
                .expect("a put");
        }
    }
}

/// Goal: a leader keeps the version that it has verified only if the staged entry still gives it. After a flip of any bit
/// there, it ends as its followers would.
#[test]
fn flip_in_a_staged_difference() {
    let flips: [fn(&mut Difference); 6] = [
        |it| it.frame = it.frame.iter().map(|byte| byte ^ 1).collect(),
        |it| it.checksum ^= 1,
        |it| it.value_bytes ^= 1,
        |it| it.key = "j".into(),
        |it| it.lease ^= 1,
        |_| {},
    ];
    for (place, flip) in flips.into_iter().enumerate() {
        let mut trio = Trio::new();
        trio.put("j", &random(1, 1_000));
        trio.put("k", &document(1_000, 1));
        let update = Write::Put(put("k", &document(1_000, 2)));
        let mut plan = trio.leader.plan(update).expect("a valid write");
        let (leader, follower) = (&mut trio.leader.keyspace, &mut trio.follower.keyspace);
        leader.make_differences(&mut plan, &mut Steps::new(1));
        let Effect::Difference(difference) = &mut plan.effects[0] else {
            panic!("a whole value");
        };
        flip(difference);
        let (entry, index) = (archive(&plan.effects), Index(3));
        let [mut led, mut followed] = [(); 2].map(|()| Steps::new(1_000));
        ApplyJob::lead(leader, index, plan.script).run(leader, effects(&entry), &mut led);
        ApplyJob::replay(follower, index).run(follower, effects(&entry), &mut followed);
        assert_eq!(leader.failed_index().is_some(), place < 4, "flip {place}");
        assert_eq!(leader.digest(index), follower.digest(index));
        assert_eq!(led.left() > followed.left(), matches!(place, 1 | 5));
    }
}
