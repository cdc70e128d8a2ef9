//! Counts that visit no key against reads that visit every key, in an index of many leaves.

use bytes::Bytes;
use fastrand::Rng;
use kontiki_engine::base::Index;
use kontiki_engine::keyspace::read::range::RangeJob;
use kontiki_engine::keyspace::request::*;
use kontiki_engine::keyspace::steps::Steps;

use super::rig::{Rig, Write};

const KEYS: usize = 1_500;
const SEEDS: u64 = 24;
const ROUNDS: usize = 250;

/// A read that was started and not finished.
struct Held {
    job: RangeJob,
    count: i64,
}

struct Scenario {
    rng: Rng,
    rig: Rig,
    held: Vec<Held>,
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("/registry/pods/{number:05}"))
}

fn put(key: Bytes) -> PutRequest {
    PutRequest {
        key,
        ..PutRequest::default()
    }
}

impl Scenario {
    fn new(seed: u64) -> Scenario {
        let slice = [3, 64, 1 << 40][usize::try_from(seed % 3).expect("small")];
        Scenario {
            rng: Rng::with_seed(seed),
            rig: Rig::new(slice),
            held: vec![],
        }
    }

    fn key(&mut self) -> Bytes {
        key(self.rng.usize(..KEYS))
    }

    /// A short interval, everything from a key on, or any two ends.
    fn interval(&mut self) -> KeyRange {
        let from = self.rng.usize(..KEYS);
        let range_end = match self.rng.usize(..4) {
            0 => Bytes::from_static(b"\0"),
            1 | 2 => key(from + self.rng.usize(..60)),
            _ => self.key(),
        };
        KeyRange {
            key: key(from),
            range_end,
        }
    }

    /// Any index from the last committed one on.
    fn uncommitted(&mut self) -> Index {
        let keyspace = &self.rig.keyspace;
        let (from, to) = (keyspace.committed_index(), keyspace.applied_index());
        Index(self.rng.u64(from.0..=to.0))
    }

    fn write(&mut self, write: Write) {
        self.rig.write(write).expect("no refusal");
    }

    fn step(&mut self) {
        match self.rng.usize(..20) {
            0..9 => {
                for _ in 0..self.rng.usize(1..40) {
                    let put = put(self.key());
                    self.write(Write::Put(put));
                }
            }
            9 | 10 => {
                let range = self.interval();
                let prev_kv = false;
                self.write(Write::DeleteRange(DeleteRangeRequest { range, prev_kv }));
            }
            11 => {
                let deleted = self.rng.usize(..KEYS - 10);
                let range = KeyRange {
                    key: key(deleted),
                    range_end: key(deleted + 10),
                };
                let read = RangeRequest {
                    range: range.clone(),
                    count_only: true,
                    ..RangeRequest::default()
                };
                let prev_kv = false;
                let success = vec![
                    RequestOp::DeleteRange(DeleteRangeRequest { range, prev_kv }),
                    RequestOp::Put(put(key(KEYS))),
                    RequestOp::Range(read),
                ];
                self.write(Write::Txn(TxnRequest {
                    compare: vec![],
                    success,
                    failure: vec![],
                }));
            }
            12..15 => {
                let index = self.uncommitted();
                self.rig.keyspace.commit(index);
            }
            15 => {
                let after = self.uncommitted();
                self.rig.truncate(after);
            }
            16 => {
                let keyspace = &self.rig.keyspace;
                let floor = keyspace.compacted_revision().max(1);
                let revision = self.rng.i64(floor..=keyspace.head_revision());
                // What lies at or below a floor that is not committed is refused.
                let _ = self.rig.write(Write::Compact(revision));
            }
            17 | 18 => {
                let steps = self.rng.usize(1..2_000);
                self.rig.keyspace.reclaim(&mut Steps::new(steps));
            }
            _ => self.release(),
        }
    }

    fn release(&mut self) {
        for mut held in self.held.drain(..) {
            let answer = loop {
                let steps = &mut Steps::new(self.rig.slice);
                if let Some(answer) = held.job.run(&self.rig.keyspace, steps) {
                    break answer;
                }
            };
            assert_eq!(answer.response.count, held.count);
        }
    }

    /// Compares reads of one interval and revision that differ in what they return.
    fn check(&mut self) {
        let keyspace = &self.rig.keyspace;
        let (floor, newest) = (keyspace.compacted_revision(), keyspace.committed_revision());
        let revision = match self.rng.bool() {
            true => newest,
            false => self.rng.i64(floor.max(1)..=newest),
        };
        let whole = RangeRequest {
            range: self.interval(),
            revision,
            ..RangeRequest::default()
        };
        let all = self.rig.range(whole.clone()).expect("readable").response;
        let count = all.kvs.len();
        let limit = self.rng.usize(1..50);
        let limited = RangeRequest {
            limit: i64::try_from(limit).expect("small"),
            ..whole.clone()
        };
        let counted = RangeRequest {
            count_only: true,
            ..whole.clone()
        };
        let backward = RangeRequest {
            sort_order: SortOrder::Descend,
            ..limited.clone()
        };
        let filtered = RangeRequest {
            min_create_revision: newest / 2,
            ..limited.clone()
        };
        let sorted = RangeRequest {
            sort_target: SortTarget::Mod,
            ..limited.clone()
        };
        for request in [&limited, &counted, &backward, &filtered, &sorted] {
            let response = self.rig.range(request.clone()).expect("readable").response;
            assert_eq!(response.count, count as i64, "{request:?}");
            if request == &limited {
                assert_eq!(response.kvs, all.kvs[..limit.min(count)]);
                assert_eq!(response.more, count > limit);
            }
        }
        let held = self.rng.choice([limited, counted]).expect("two");
        let mut job = RangeJob::new(&mut self.rig.keyspace, held).expect("readable");
        let steps = self.rng.usize(1..60);
        let answer = job.run(&self.rig.keyspace, &mut Steps::new(steps));
        let count = count as i64;
        match answer {
            Some(answer) => assert_eq!(answer.response.count, count),
            None => self.held.push(Held { job, count }),
        }
    }
}

/// Goal: whatever was written, truncated, compacted and reclaimed since its revision, before or during the read, a
/// count is the number of keys that a read of everything returns.
#[test]
fn counts_are_those_of_a_walk() {
    for seed in 0..SEEDS {
        let mut scenario = Scenario::new(seed);
        for _ in 0..ROUNDS {
            scenario.step();
            scenario.check();
        }
        scenario.release();
    }
}
