//! A slow, obvious key-value store: every version of every key for ever, and the response to a request at any revision.
//! Written from the meaning of the API, sharing no code with the keyspace.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyRange,
    KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use kontiki_engine::shard::event::{ReadRequest, Request, WriteRequest};

/// Revision of an empty store.
pub const FIRST_REVISION: i64 = 1;

/// One key changed by a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// New value; `None` after a deletion.
    pub value: Option<Bytes>,
    /// Lease of the key; zero for none and after a deletion.
    pub lease: LeaseId,
}

/// Effect and response of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evaluated {
    /// Changes of its revision, in order; empty when it makes none.
    pub changes: Vec<Change>,
    /// Its response.
    pub answer: Answered,
}

/// Response of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answered {
    /// To a range.
    Range(RangeResponse),
    /// To a put.
    Put(PutResponse),
    /// To a deletion.
    DeleteRange(DeleteRangeResponse),
    /// To a transaction.
    Txn(TxnResponse),
}

/// Every version since the beginning.
#[derive(Clone, Debug, Default)]
pub struct Model {
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// Changes by revision, from the one after [`FIRST_REVISION`].
    changes: Vec<Vec<Change>>,
}

#[derive(Clone, Debug)]
struct Version {
    main: i64,
    create: i64,
    version: i64,
    /// `None` for a tombstone.
    value: Option<Bytes>,
    lease: LeaseId,
}

impl Model {
    /// Returns the newest revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        FIRST_REVISION + self.changes.len() as i64
    }

    /// Returns the changes of a revision.
    #[must_use]
    pub fn changes(&self, revision: i64) -> Option<&[Change]> {
        let at = usize::try_from(revision - FIRST_REVISION - 1).ok()?;
        self.changes.get(at).map(Vec::as_slice)
    }

    /// Makes the next revision.
    pub fn apply(&mut self, changes: Vec<Change>) {
        let main = self.revision() + 1;
        for change in &changes {
            let versions = self.keys.entry(change.key.clone()).or_default();
            let live = versions.last().filter(|last| last.value.is_some());
            let (create, version) = live.map_or((main, 1), |last| (last.create, last.version + 1));
            versions.push(Version {
                main,
                create,
                version,
                value: change.value.clone(),
                lease: change.lease,
            });
        }
        self.changes.push(changes);
    }

    /// Returns a key at a revision.
    #[must_use]
    pub fn key_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        let (key, versions) = self.keys.get_key_value(key)?;
        visible(key, versions, revision)
    }

    /// Returns the bytes of the present values of all keys with a prefix.
    #[must_use]
    pub fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
        let keys = self.keys.iter().filter(|(key, _)| key.starts_with(prefix));
        let present = keys.filter_map(|(key, versions)| visible(key, versions, self.revision()));
        present.map(|kv| kv.value.len() as u64).sum()
    }

    /// Returns the lease whose end a revision was, if it deleted exactly the keys of one.
    #[must_use]
    pub fn ended_lease(&self, revision: i64) -> Option<LeaseId> {
        let changes = self.changes(revision)?;
        let lease = self.key_at(&changes.first()?.key, revision - 1)?.lease;
        let keys = self.lease_keys(lease, revision - 1);
        let deleted = changes.iter().filter(|change| change.value.is_none());
        let is_whole = changes.len() == keys.len() && deleted.map(|change| &change.key).eq(&keys);
        (lease != LeaseId(0) && is_whole).then_some(lease)
    }

    /// Returns the keys of a lease at a revision, in their order.
    #[must_use]
    pub fn lease_keys(&self, lease: LeaseId, revision: i64) -> Vec<Bytes> {
        let keys = self.keys.iter();
        let live = keys.filter_map(|(key, versions)| visible(key, versions, revision));
        live.filter(|kv| kv.lease == lease)
            .map(|kv| kv.key)
            .collect()
    }

    /// Returns the effect and response of a request that is executed right after `base`. `None` for requests that are
    /// not about keys.
    #[must_use]
    pub fn evaluate(&self, request: &Request, base: i64) -> Option<Evaluated> {
        let mut run = Run {
            model: self,
            base,
            written: BTreeMap::new(),
            changes: Vec::new(),
        };
        let answer = match request {
            Request::Read(ReadRequest::Range(range)) => {
                run.base = if range.revision > 0 {
                    range.revision
                } else {
                    base
                };
                Answered::Range(run.range(range))
            }
            Request::Write(WriteRequest::Put(put)) => Answered::Put(run.put(put)),
            Request::Write(WriteRequest::DeleteRange(delete)) => {
                Answered::DeleteRange(run.delete(delete))
            }
            Request::Read(ReadRequest::Txn(txn)) | Request::Write(WriteRequest::Txn(txn)) => {
                Answered::Txn(run.txn(txn))
            }
            _ => return None,
        };
        Some(Evaluated {
            changes: run.changes,
            answer,
        })
    }
}

/// Execution of one request.
struct Run<'a> {
    model: &'a Model,
    base: i64,
    /// Its own writes so far.
    written: BTreeMap<Bytes, Option<KeyValue>>,
    changes: Vec<Change>,
}

impl Run<'_> {
    fn revision(&self) -> i64 {
        self.base + i64::from(!self.changes.is_empty())
    }

    fn key(&self, key: &[u8]) -> Option<KeyValue> {
        match self.written.get(key) {
            Some(written) => written.clone(),
            None => self.model.key_at(key, self.base),
        }
    }

    /// Returns the live keys of an interval.
    fn keys(&self, range: &KeyRange) -> Vec<KeyValue> {
        if range.range_end.is_empty() {
            return self.key(&range.key).into_iter().collect();
        }
        let from = Bound::Included(range.key.clone());
        let to = match range.range_end.as_ref() {
            [0] => Bound::Unbounded,
            end if *end <= *range.key => return Vec::new(),
            _ => Bound::Excluded(range.range_end.clone()),
        };
        let bounds = (from, to);
        let mut found: BTreeMap<Bytes, Option<KeyValue>> = self
            .model
            .keys
            .range(bounds.clone())
            .map(|(key, versions)| (key.clone(), visible(key, versions, self.base)))
            .collect();
        for (key, written) in self.written.range(bounds) {
            found.insert(key.clone(), written.clone());
        }
        found.into_values().flatten().collect()
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        let mut kvs = self.keys(&request.range);
        let count = kvs.len() as i64;
        let mut more = false;
        if request.count_only {
            kvs.clear();
        } else if request.limit > 0 && count > request.limit {
            kvs.truncate(usize::try_from(request.limit).expect("positive"));
            more = true;
        }
        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Default::default();
                kv.lease = LeaseId(0);
            }
        }
        RangeResponse {
            kvs,
            more,
            count,
            rest: None,
        }
    }

    fn put(&mut self, request: &PutRequest) -> PutResponse {
        let before = self.key(&request.key);
        let main = self.base + 1;
        let kept = before.as_ref().filter(|_| request.ignore_value);
        let value = kept.map_or(request.value.clone(), |kv| kv.value.clone().expand());
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
            mod_revision: main,
            version: before.as_ref().map_or(1, |kv| kv.version + 1),
            value: value.clone().into(),
            lease: request.lease,
        };
        self.written.insert(request.key.clone(), Some(kv));
        self.changes.push(Change {
            key: request.key.clone(),
            value: Some(value),
            lease: request.lease,
        });
        PutResponse {
            prev_kv: before.filter(|_| request.prev_kv).map(Box::new),
        }
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let found = self.keys(&request.range);
        for kv in &found {
            self.written.insert(kv.key.clone(), None);
            self.changes.push(Change {
                key: kv.key.clone(),
                value: None,
                lease: LeaseId(0),
            });
        }
        DeleteRangeResponse {
            deleted: found.len() as i64,
            prev_kvs: if request.prev_kv { found } else { Vec::new() },
        }
    }

    fn txn(&mut self, request: &TxnRequest) -> TxnResponse {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        let answer = |operation: &RequestOp| match operation {
            RequestOp::Range(range) => {
                let response = self.range(range);
                ResponseOp::Range {
                    revision: self.revision(),
                    response,
                }
            }
            RequestOp::Put(put) => {
                let response = self.put(put);
                ResponseOp::Put {
                    revision: self.revision(),
                    response,
                }
            }
            RequestOp::DeleteRange(delete) => {
                let response = self.delete(delete);
                ResponseOp::DeleteRange {
                    revision: self.revision(),
                    response,
                }
            }
            RequestOp::Txn(txn) => ResponseOp::Txn(self.txn(txn)),
        };
        TxnResponse {
            succeeded,
            responses: operations.iter().map(answer).collect(),
        }
    }

    /// Returns whether a compare holds for every key of its interval; a missing key has no value and zeros.
    fn holds(&self, compare: &Compare) -> bool {
        let found = self.keys(&compare.range);
        if found.is_empty() {
            return !matches!(compare.target, CompareTarget::Value(_))
                && relation(compare, &KeyValue::default());
        }
        found.iter().all(|kv| relation(compare, kv))
    }
}

fn relation(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::CreateRevision(revision) => kv.create_revision.cmp(revision),
        CompareTarget::ModRevision(revision) => kv.mod_revision.cmp(revision),
        CompareTarget::Value(value) => kv.value.clone().expand().cmp(value),
        CompareTarget::Lease(lease) => kv.lease.0.cmp(lease),
    };
    match compare.result {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Unknown => true,
    }
}

fn visible(key: &Bytes, versions: &[Version], revision: i64) -> Option<KeyValue> {
    let newer = versions.partition_point(|version| version.main <= revision);
    let version = &versions[newer.checked_sub(1)?];
    Some(KeyValue {
        key: key.clone(),
        create_revision: version.create,
        mod_revision: version.main,
        version: version.version,
        value: version.value.clone()?.into(),
        lease: version.lease,
    })
}
