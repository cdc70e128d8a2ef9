//! The clients' requests, drawn at random with a preference for interesting responses.
//!
//! Every value that a client sends is unique. Most puts to a document edit its committed value, which may be outdated by
//! the time of the evaluation. Compares are built from the store's content, so they hold about half of the time. Reads of
//! old revisions fall on both sides of the floor. A client never repeats a request: one without a response stays unknown.

use std::ops::Range;

use bytes::Bytes;
use kontiki_engine::base::limits::DIFFERENCE_VALUE_BYTES_MIN;
use kontiki_engine::base::{LeaseId, ShardId};
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use kontiki_engine::shard::event::{LeaseRequest, LocalRequest, Request, WriteRequest};

use crate::checker::history::{History, edit_of, text_of, value_of};
use crate::conditions::Conditions;
use crate::dice::Dice;

/// Most puts in one transaction.
const TXN_PUTS_MAX: u64 = 3;
/// Newest leases that clients use.
pub(crate) const LEASES_USED: usize = 4;
/// Fewest revisions that a compaction keeps.
const COMPACTION_KEEPS: i64 = 5;
/// Sizes of the values that clients keep editing. The smallest are too small for a difference.
const DOCUMENT_BYTES: Range<usize> =
    DIFFERENCE_VALUE_BYTES_MIN * 7 / 8..DIFFERENCE_VALUE_BYTES_MIN * 2;

#[derive(Clone, Copy)]
enum Kind {
    Put,
    PutLeased,
    Grant,
    KeepAlive,
    Revoke,
    Delete,
    Get,
    Range,
    OldRange,
    Txn,
    ReadTxn,
    Compact,
    Status,
}

const KINDS: &[(u32, Kind)] = &[
    (30, Kind::Put),
    (4, Kind::PutLeased),
    (2, Kind::Grant),
    (3, Kind::KeepAlive),
    (1, Kind::Revoke),
    (5, Kind::Delete),
    (12, Kind::Get),
    (8, Kind::Range),
    (5, Kind::OldRange),
    (28, Kind::Txn),
    (8, Kind::ReadTxn),
    (2, Kind::Compact),
    (1, Kind::Status),
];

/// Clients of one run.
#[derive(Debug)]
pub(crate) struct Workload {
    is_root: bool,
    dice: Dice,
    keys: u64,
    value_long_max: usize,
}

impl Workload {
    pub(crate) fn new(dice: Dice, conditions: &Conditions) -> Workload {
        Workload {
            is_root: conditions.shard == ShardId::ROOT,
            dice,
            keys: conditions.keys,
            value_long_max: conditions.value_long_max,
        }
    }

    /// Returns the next request, with its kind for the trace.
    pub(crate) fn next(
        &mut self,
        history: &History,
        leases: &[LeaseId],
    ) -> (Request, &'static str) {
        let number = history.next_operation();
        let kind = match self.dice.weighted(KINDS).expect("weights above zero") {
            Kind::Grant | Kind::KeepAlive | Kind::Revoke | Kind::Compact if !self.is_root => {
                Kind::PutLeased
            }
            kind => kind,
        };
        match kind {
            Kind::Put => {
                let key = self.key();
                (Request::from(self.put(history, key, 0)), "put")
            }
            Kind::PutLeased => {
                let key = self.key();
                let lease = self.lease(leases);
                let put = PutRequest {
                    lease,
                    ..self.put(history, key, 0)
                };
                (Request::from(put), "put with a lease")
            }
            Kind::Grant => {
                let grant = LeaseRequest::Grant {
                    id: LeaseId(i64::from(number) + 1),
                    ttl_seconds: self.dice.between(1, 10).cast_signed(),
                };
                (Request::from(grant), "grant a lease")
            }
            Kind::KeepAlive => {
                let renewed = LeaseRequest::KeepAlive(vec![self.lease(leases)]);
                (Request::from(renewed), "renew a lease")
            }
            Kind::Revoke => {
                let revoke = LeaseRequest::Revoke(self.lease(leases));
                (Request::from(revoke), "revoke a lease")
            }
            Kind::Delete => (Request::from(self.delete()), "delete"),
            Kind::Get => {
                let range = RangeRequest {
                    range: KeyRange {
                        key: self.key(),
                        range_end: Bytes::new(),
                    },
                    serializable: self.dice.below(5) == 0,
                    ..RangeRequest::default()
                };
                (Request::from(range), "get")
            }
            Kind::Range => (Request::from(self.range()), "range"),
            Kind::OldRange => {
                let newest = history.seen() + 2;
                let oldest = (history.floor() - 3).max(1);
                let mut range = self.range();
                range.serializable = false;
                range.revision = oldest + self.dice.below((newest - oldest + 1) as u64) as i64;
                (Request::from(range), "old range")
            }
            Kind::Txn => (Request::from(self.txn(history)), "txn"),
            Kind::ReadTxn => (Request::from(self.read_txn(history)), "read txn"),
            Kind::Compact => {
                let newest = history.seen() - COMPACTION_KEEPS;
                let oldest = (history.floor() - 3).max(1);
                let span = (newest - oldest + 1).max(1) as u64;
                let revision = match self.dice.below(20) {
                    0 => i64::MAX / 2,
                    _ => oldest + self.dice.below(span) as i64,
                };
                let physical = self.dice.below(2) == 0;
                (
                    Request::from(WriteRequest::Compact { revision, physical }),
                    "compact",
                )
            }
            Kind::Status => (Request::from(LocalRequest::Status), "status"),
        }
    }

    /// Returns one of the newest leases, or one that nobody has.
    fn lease(&mut self, leases: &[LeaseId]) -> LeaseId {
        let place = self.dice.place(LEASES_USED);
        leases.get(place).copied().unwrap_or(LeaseId(-1))
    }

    /// Returns a read of the whole store.
    pub(crate) fn everything() -> Request {
        let all = Bytes::from_static(b"\0");
        Request::from(RangeRequest {
            range: KeyRange {
                key: all.clone(),
                range_end: all,
            },
            ..RangeRequest::default()
        })
    }

    fn key(&mut self) -> Bytes {
        key(self.dice.below(self.keys))
    }

    fn interval(&mut self) -> KeyRange {
        let from = self.dice.below(self.keys);
        let range_end = match self.dice.below(4) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            _ => key(from + 1 + self.dice.below(5)),
        };
        KeyRange {
            key: key(from),
            range_end,
        }
    }

    /// Returns the value for the n-th put of the next request.
    fn value(&mut self, history: &History, key: &[u8], number: usize) -> Bytes {
        let (model, operation) = (history.model(), history.next_operation());
        let held = model
            .key_at(key, model.revision())
            .unwrap_or_default()
            .value
            .expand();
        let is_edited = match held.len() {
            size if DOCUMENT_BYTES.contains(&size) => self.dice.below(10) != 0,
            size => size >= DOCUMENT_BYTES.end && self.dice.below(4) == 0,
        };
        if is_edited {
            // Some edits are too large for a difference. No value grows beyond the longest fresh one.
            let most = if self.dice.below(5) == 0 {
                held.len()
            } else {
                24
            };
            let removed = self.dice.place(most);
            let from = self.dice.place(held.len() - removed);
            let room = (self.value_long_max + removed).saturating_sub(held.len());
            let inserted = (removed + self.dice.place(17)).saturating_sub(8).min(room);
            return edit_of((operation, number), &held, from..from + removed, inserted);
        }
        let padding = match self.dice.below(30) {
            0 => self.dice.place(self.value_long_max),
            1 | 2 => DOCUMENT_BYTES.start + self.dice.place(DOCUMENT_BYTES.len() / 2),
            _ => self.dice.place(64),
        };
        match self.dice.below(2) {
            0 => value_of(operation, number, padding),
            _ => text_of(operation, number, padding),
        }
    }

    fn put(&mut self, history: &History, key: Bytes, number: usize) -> PutRequest {
        PutRequest {
            value: self.value(history, &key, number),
            key,
            lease: LeaseId(0),
            prev_kv: self.dice.below(3) == 0,
            ..PutRequest::default()
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest {
            range: self.interval(),
            prev_kv: self.dice.below(2) == 0,
        }
    }

    fn range(&mut self) -> RangeRequest {
        let mut range = RangeRequest {
            range: self.interval(),
            serializable: self.dice.below(5) == 0,
            ..RangeRequest::default()
        };
        match self.dice.below(6) {
            0 => range.count_only = true,
            1 => range.keys_only = true,
            2 => range.limit = self.dice.between(1, 4) as i64,
            _ => {}
        }
        range
    }

    /// Returns a transaction that writes in at least one branch. No key is put twice in one branch.
    fn txn(&mut self, history: &History) -> TxnRequest {
        let mut txn = TxnRequest {
            compare: self.compares(history),
            ..TxnRequest::default()
        };
        let first = self.dice.below(self.keys);
        if self.dice.below(6) == 0 {
            txn.success.push(RequestOp::DeleteRange(self.delete()));
        } else {
            for put in 0..self.dice.between(1, TXN_PUTS_MAX) {
                if self.dice.below(3) == 0 {
                    txn.success.push(RequestOp::Range(self.read()));
                }
                let put_number = usize::try_from(put).expect("few");
                let request = self.put(history, key(first + put), put_number);
                self.add_put(history, &mut txn, request, put == 0);
            }
        }
        if self.dice.below(2) == 0 {
            txn.failure.push(RequestOp::Range(self.read()));
        } else if self.dice.below(4) == 0 {
            let key = self.key();
            txn.failure.push(RequestOp::Put(self.put(history, key, 9)));
        }
        if self.dice.below(3) == 0 {
            txn.success.push(RequestOp::Range(self.read()));
        }
        txn
    }

    /// Adds a put to the first branch. Some follow a deletion of their key, some are guarded, and some keep the key's value.
    fn add_put(
        &mut self,
        history: &History,
        txn: &mut TxnRequest,
        mut put: PutRequest,
        is_first: bool,
    ) {
        let range = KeyRange {
            key: put.key.clone(),
            range_end: Bytes::new(),
        };
        match self.dice.below(16) {
            0 => txn.success.push(RequestOp::DeleteRange(DeleteRangeRequest {
                range,
                prev_kv: false,
            })),
            // As Kubernetes updates a key.
            3..12 if is_first => {
                let model = history.model();
                let held = model.key_at(&put.key, model.revision()).unwrap_or_default();
                txn.compare.push(Compare {
                    range,
                    result: CompareResult::Equal,
                    target: CompareTarget::ModRevision(held.mod_revision),
                });
            }
            // The first value names the request.
            1 | 2 if !is_first => {
                (put.value, put.ignore_value) = (Bytes::new(), true);
                txn.compare.push(Compare {
                    range,
                    result: CompareResult::Greater,
                    target: CompareTarget::Version(0),
                });
            }
            _ => {}
        }
        txn.success.push(RequestOp::Put(put));
    }

    fn read_txn(&mut self, history: &History) -> TxnRequest {
        let reads = |this: &mut Workload| {
            (0..this.dice.between(1, 3))
                .map(|_| RequestOp::Range(this.read()))
                .collect()
        };
        TxnRequest {
            compare: self.compares(history),
            success: reads(self),
            failure: reads(self),
        }
    }

    fn read(&mut self) -> RangeRequest {
        RangeRequest {
            serializable: false,
            ..self.range()
        }
    }

    fn compares(&mut self, history: &History) -> Vec<Compare> {
        (0..self.dice.below(3))
            .map(|_| self.compare(history))
            .collect()
    }

    /// Returns a compare with a value that the key holds now, or held some revisions ago.
    fn compare(&mut self, history: &History) -> Compare {
        let key = self.key();
        let model = history.model();
        let back = match self.dice.below(3) {
            0 => self.dice.below(20) as i64,
            _ => 0,
        };
        let held = model
            .key_at(&key, (model.revision() - back).max(1))
            .unwrap_or_default();
        let target = match self.dice.below(4) {
            0 => CompareTarget::Version(held.version),
            1 => CompareTarget::CreateRevision(held.create_revision),
            2 => CompareTarget::ModRevision(held.mod_revision),
            _ => CompareTarget::Value(held.value.expand()),
        };
        let result = match self.dice.below(8) {
            0 => CompareResult::NotEqual,
            1 => CompareResult::Greater,
            2 => CompareResult::Less,
            _ => CompareResult::Equal,
        };
        Compare {
            range: KeyRange {
                key,
                range_end: Bytes::new(),
            },
            result,
            target,
        }
    }
}

/// Returns one of the keys that clients write.
pub(crate) fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number:03}"))
}
