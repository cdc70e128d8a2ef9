//! Conversion of etcd's messages into entries of a record.
//!
//! Requests that a record cannot hold give `None`: sorted and filtered ranges, transactions inside transactions,
//! compares of intervals, and puts that keep a value or a lease.

use std::time::Instant;

use bytes::{Buf, Bytes};
use prost::Message;

use super::operation::*;
use crate::client::{CallError, Client, framed};
use crate::messages::{self as pb, compare, request_op, response_op, watch_create_request};

/// gRPC code for a call that the server refused before processing it.
const UNAVAILABLE: u32 = 14;

/// Decodes the request of a call to `path`.
pub fn request(path: &str, message: impl Buf) -> Option<Request> {
    Some(match path {
        pb::PUT => Request::Put(put(decode(message)?)?),
        pb::RANGE => Request::Range(range(decode(message)?)?),
        pb::DELETE_RANGE => Request::Delete(delete(decode(message)?)),
        pb::TXN => Request::Txn(txn(decode(message)?)?),
        pb::COMPACT => Request::Compact(decode::<pb::CompactionRequest>(message)?.revision),
        pb::LEASE_GRANT => {
            let pb::LeaseGrantRequest { id, ttl } = decode(message)?;
            Request::LeaseGrant { id, ttl }
        }
        pb::LEASE_REVOKE => Request::LeaseRevoke(decode::<pb::LeaseRevokeRequest>(message)?.id),
        pb::LEASE_KEEP_ALIVE => {
            Request::LeaseKeepAlive(decode::<pb::LeaseKeepAliveRequest>(message)?.id)
        }
        _ => return None,
    })
}

/// Decodes the response of a call to `path` into the revision of its header and the rest.
pub fn answer(path: &str, message: impl Buf) -> Option<(i64, Answer)> {
    let (header, answer) = match path {
        pb::PUT => {
            let response: pb::PutResponse = decode(message)?;
            (response.header, Answer::Put(response.into()))
        }
        pb::RANGE => {
            let response: pb::RangeResponse = decode(message)?;
            (response.header, Answer::Range(response.into()))
        }
        pb::DELETE_RANGE => {
            let response: pb::DeleteRangeResponse = decode(message)?;
            (response.header, Answer::Delete(response.into()))
        }
        pb::TXN => {
            let response: pb::TxnResponse = decode(message)?;
            (response.header, Answer::Txn(txn_answer(response)?))
        }
        pb::COMPACT => {
            let response: pb::CompactionResponse = decode(message)?;
            (response.header, Answer::Compact)
        }
        pb::LEASE_GRANT => {
            let response: pb::LeaseGrantResponse = decode(message)?;
            let (id, ttl) = (response.id, response.ttl);
            (response.header, Answer::LeaseGrant { id, ttl })
        }
        pb::LEASE_REVOKE => {
            let response: pb::LeaseRevokeResponse = decode(message)?;
            (response.header, Answer::LeaseRevoke)
        }
        pb::LEASE_KEEP_ALIVE => {
            let response: pb::LeaseKeepAliveResponse = decode(message)?;
            (response.header, Answer::LeaseKeepAlive(response.ttl))
        }
        _ => return None,
    };
    Some((header.map_or(0, |header| header.revision), answer))
}

impl Operation {
    /// Calls `path` as client `number`, and returns the operation for a record, with times since `zero`. Panics if a
    /// record cannot hold the request.
    pub async fn call(
        client: &Client,
        number: u32,
        zero: Instant,
        path: &'static str,
        message: &impl Message,
    ) -> Operation {
        let now = || u64::try_from(zero.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
        let invoked = now();
        let answered = client.send(client.prepare(path), framed(message)).await;
        Operation::of_call(number, (invoked, now()), path, message, answered)
    }

    /// Returns the operation of a call by [`Client::send`], with the times before and after it. Panics if a record cannot
    /// hold the request.
    pub fn of_call(
        client: u32,
        (invoked, returned): (Nanos, Nanos),
        path: &str,
        message: &impl Message,
        answered: Result<Bytes, CallError>,
    ) -> Operation {
        let request = request(path, &message.encode_to_vec()[..]);
        Operation {
            client,
            invoked,
            returned,
            request: request.expect("a request that a record can hold"),
            outcome: Outcome::of_call(path, answered),
        }
    }

    /// Returns the revision in the header of the response; `None` without a response.
    pub fn revision(&self) -> Option<i64> {
        match self.outcome {
            Outcome::Ok { revision, .. } => Some(revision),
            Outcome::Refused(_) | Outcome::Unknown => None,
        }
    }
}

impl Outcome {
    /// Returns the outcome of a call with a response message. A malformed message means that it is unknown.
    pub fn of_answer(path: &str, message: impl Buf) -> Outcome {
        match answer(path, message) {
            Some((revision, answer)) => Outcome::Ok { revision, answer },
            None => Outcome::Unknown,
        }
    }

    /// Returns the outcome of a call that the server refused before processing it.
    pub fn not_taken() -> Outcome {
        Outcome::Refused(Refusal::Code(UNAVAILABLE))
    }

    /// Returns the outcome of a call by [`Client::send`](crate::client::Client::send).
    pub fn of_call(path: &str, answered: Result<Bytes, CallError>) -> Outcome {
        match answered {
            Ok(message) => Outcome::of_answer(path, message),
            Err(CallError::Refused { code, message }) => Outcome::of_status(code, &message),
            Err(CallError::NotTaken(_)) => Outcome::not_taken(),
            Err(CallError::Broken(_)) => Outcome::Unknown,
        }
    }
}

impl From<pb::WatchCreateRequest> for WatchRequest {
    fn from(create: pb::WatchCreateRequest) -> WatchRequest {
        let filters = |filter| create.filters.contains(&i32::from(filter));
        WatchRequest {
            start_revision: create.start_revision,
            prev_kv: create.prev_kv,
            no_put: filters(watch_create_request::FilterType::Noput),
            no_delete: filters(watch_create_request::FilterType::Nodelete),
            interval: interval(create.key, create.range_end),
        }
    }
}

impl WatchNotice {
    /// Converts a response. `created` returns the request of the watch that the response creates, if any.
    pub fn of_response(
        response: pb::WatchResponse,
        created: impl FnOnce() -> WatchRequest,
    ) -> WatchNotice {
        let revision = response.header.map_or(0, |header| header.revision);
        if response.canceled {
            let compact_revision = response.compact_revision;
            WatchNotice::Cancelled { compact_revision }
        } else if response.created {
            let request = created();
            WatchNotice::Created { revision, request }
        } else if response.events.is_empty() {
            WatchNotice::Progress { revision }
        } else {
            WatchNotice::Events {
                revision,
                fragment: response.fragment,
                events: response.events.into_iter().map(Event::from).collect(),
            }
        }
    }
}

impl From<pb::Event> for Event {
    fn from(event: pb::Event) -> Event {
        let put = event.r#type() == pb::EventType::Put;
        let mut kv = Kv::from(event.kv.unwrap_or_default());
        if !put {
            // A deletion has no value.
            kv.value = None;
        }
        Event {
            put,
            kv,
            prev: event.prev_kv.map(Kv::from),
        }
    }
}

impl From<pb::KeyValue> for Kv {
    fn from(kv: pb::KeyValue) -> Kv {
        Kv {
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: Some(ValueHash::of(&kv.value)),
            lease: kv.lease,
            key: kv.key,
        }
    }
}

impl From<pb::PutResponse> for PutAnswer {
    fn from(response: pb::PutResponse) -> PutAnswer {
        PutAnswer {
            prev: response.prev_kv.map(Kv::from),
        }
    }
}

impl From<pb::RangeResponse> for RangeAnswer {
    fn from(response: pb::RangeResponse) -> RangeAnswer {
        RangeAnswer {
            kvs: kvs(response.kvs),
            more: response.more,
            count: response.count,
        }
    }
}

impl From<pb::DeleteRangeResponse> for DeleteAnswer {
    fn from(response: pb::DeleteRangeResponse) -> DeleteAnswer {
        DeleteAnswer {
            deleted: response.deleted,
            prev_kvs: kvs(response.prev_kvs),
        }
    }
}

fn decode<M: Message + Default>(message: impl Buf) -> Option<M> {
    M::decode(message).ok()
}

fn interval(key: Bytes, range_end: Bytes) -> Interval {
    Interval { key, range_end }
}

fn kvs(kvs: Vec<pb::KeyValue>) -> Vec<Kv> {
    kvs.into_iter().map(Kv::from).collect()
}

fn put(put: pb::PutRequest) -> Option<Put> {
    (!put.ignore_value && !put.ignore_lease).then(|| Put {
        key: put.key,
        value: ValueHash::of(&put.value),
        lease: put.lease,
        prev_kv: put.prev_kv,
    })
}

fn range(range: pb::RangeRequest) -> Option<Range> {
    let plain = pb::RangeRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        limit: range.limit,
        revision: range.revision,
        serializable: range.serializable,
        count_only: range.count_only,
        ..pb::RangeRequest::default()
    };
    (range == plain).then(|| Range {
        interval: interval(range.key, range.range_end),
        limit: range.limit,
        revision: range.revision,
        serializable: range.serializable,
        count_only: range.count_only,
    })
}

fn delete(delete: pb::DeleteRangeRequest) -> Delete {
    Delete {
        interval: interval(delete.key, delete.range_end),
        prev_kv: delete.prev_kv,
    }
}

fn txn(txn: pb::TxnRequest) -> Option<Txn> {
    let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(txn_op).collect::<Option<_>>();
    Some(Txn {
        compares: txn
            .compare
            .into_iter()
            .map(condition)
            .collect::<Option<_>>()?,
        success: ops(txn.success)?,
        failure: ops(txn.failure)?,
    })
}

fn txn_op(op: pb::RequestOp) -> Option<TxnOp> {
    match op.request? {
        request_op::Request::RequestRange(read) => range(read).map(TxnOp::Range),
        request_op::Request::RequestPut(write) => put(write).map(TxnOp::Put),
        request_op::Request::RequestDeleteRange(gone) => Some(TxnOp::Delete(delete(gone))),
        request_op::Request::RequestTxn(_) => None,
    }
}

fn condition(condition: pb::Compare) -> Option<Compare> {
    use compare::{CompareResult, CompareTarget, TargetUnion};
    let relation = match condition.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // An absent operand means zero or empty.
    let (number, value) = match &condition.target_union {
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number)
            | TargetUnion::Lease(number),
        ) => (*number, &[][..]),
        Some(TargetUnion::Value(value)) => (0, &value[..]),
        None => (0, &[][..]),
    };
    let operand = match condition.target() {
        CompareTarget::Version => Operand::Version(number),
        CompareTarget::Create => Operand::Create(number),
        CompareTarget::Mod => Operand::Mod(number),
        CompareTarget::Lease => Operand::Lease(number),
        CompareTarget::Value => Operand::Value(ValueHash::of(value)),
    };
    condition.range_end.is_empty().then_some(Compare {
        key: condition.key,
        relation,
        operand,
    })
}

fn txn_answer(response: pb::TxnResponse) -> Option<TxnAnswer> {
    let answer = |op: pb::ResponseOp| match op.response? {
        response_op::Response::ResponseRange(read) => Some(TxnOpAnswer::Range(read.into())),
        response_op::Response::ResponsePut(write) => Some(TxnOpAnswer::Put(write.into())),
        response_op::Response::ResponseDeleteRange(gone) => Some(TxnOpAnswer::Delete(gone.into())),
        response_op::Response::ResponseTxn(_) => None,
    };
    Some(TxnAnswer {
        succeeded: response.succeeded,
        answers: response
            .responses
            .into_iter()
            .map(answer)
            .collect::<Option<_>>()?,
    })
}
