//! Approximate memory of requests and responses in bytes, counted by the parts that clients can make large. Every bound
//! of a shard on their bytes uses this.

use bytes::Bytes;

use super::pending::PendingRequest;
use super::writes::QueuedWrite;
use crate::keyspace::Keyspace;
use crate::keyspace::request::{
    Compare, CompareTarget, KeyRange, KeyValue, PutRequest, RequestOp, ResponseOp, SortTarget,
    TxnRequest,
};
use crate::shard::event::{
    LeaseRequest, LeaseResponse, MembershipRequest, Refusal, Response, WriteRequest,
};

/// Cost of a pending request in memory, beside [`request_bytes`].
pub const REQUEST_OVERHEAD_BYTES: u64 =
    (size_of::<QueuedWrite>() + size_of::<PendingRequest>()) as u64;

/// Cost of a pending request in memory, with its overhead; never zero.
pub(crate) fn request_cost_bytes(request: &WriteRequest) -> u64 {
    REQUEST_OVERHEAD_BYTES + request_bytes(request)
}

/// Memory of the parts of a request that its client can make large, in bytes.
#[must_use]
pub fn request_bytes(request: &WriteRequest) -> u64 {
    match request {
        WriteRequest::Put(put) => put_bytes(put),
        WriteRequest::DeleteRange(deletion) => range_bytes(&deletion.range),
        WriteRequest::Txn(txn) => txn_bytes(txn),
        WriteRequest::V2(write) => {
            let compared = write.previous_value.as_ref().map_or(0, Bytes::len);
            (size_of_val(&**write) + write.path.len() + write.value.len() + compared) as u64
        }
        WriteRequest::Migrate(step) => step.size_bytes(),
        WriteRequest::Auth(change) => change.encode().len() as u64,
        WriteRequest::Membership(
            MembershipRequest::Add { peer_urls, .. } | MembershipRequest::Update { peer_urls, .. },
        ) => peer_urls.iter().map(|url| url.len() as u64).sum(),
        WriteRequest::Lease(LeaseRequest::KeepAlive(ids)) => size_of_val(ids.as_slice()) as u64,
        WriteRequest::Lease(_)
        | WriteRequest::Membership(_)
        | WriteRequest::Compact { .. }
        | WriteRequest::Alarm(_)
        | WriteRequest::CatchUp(_)
        | WriteRequest::Downgrade(_) => 0,
    }
}

/// Estimates the bytes of stored values that a write returns or sorts. Ranges count until `visits` are used up.
#[must_use]
pub fn returned_bytes(request: &WriteRequest, keyspace: &Keyspace, visits: &mut u32) -> u64 {
    match request {
        WriteRequest::Put(put) if put.prev_kv => {
            keyspace.value_bytes(&put.key, keyspace.committed_revision())
        }
        WriteRequest::DeleteRange(deletion) if deletion.prev_kv => {
            keyspace.range_bytes(&deletion.range, 0, u64::MAX, visits)
        }
        WriteRequest::Txn(txn) => returned_by_txn(txn, keyspace, visits),
        _ => 0,
    }
}

fn returned_by_txn(txn: &TxnRequest, keyspace: &Keyspace, visits: &mut u32) -> u64 {
    let mut returned = |operation: &RequestOp| match operation {
        RequestOp::Range(read)
            if !read.count_only && (!read.keys_only || read.sort_target == SortTarget::Value) =>
        {
            let limit = u64::try_from(read.limit).ok().filter(|limit| *limit > 0);
            keyspace.range_bytes(
                &read.range,
                read.revision,
                limit.unwrap_or(u64::MAX),
                visits,
            )
        }
        RequestOp::Put(put) if put.prev_kv => {
            keyspace.value_bytes(&put.key, keyspace.committed_revision())
        }
        RequestOp::DeleteRange(deletion) if deletion.prev_kv => {
            keyspace.range_bytes(&deletion.range, 0, u64::MAX, visits)
        }
        RequestOp::Txn(nested) => returned_by_txn(nested, keyspace, visits),
        _ => 0,
    };
    let mut branch = |operations: &[RequestOp]| operations.iter().map(&mut returned).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn range_bytes(range: &KeyRange) -> u64 {
    (range.key.len() + range.range_end.len()) as u64
}

fn put_bytes(put: &PutRequest) -> u64 {
    (put.key.len() + put.value_bytes()) as u64
}

fn txn_bytes(txn: &TxnRequest) -> u64 {
    let compare = |compare: &Compare| {
        let value = match &compare.target {
            CompareTarget::Value(value) => value.len(),
            _ => 0,
        };
        (size_of::<Compare>() + value) as u64 + range_bytes(&compare.range)
    };
    let operation = |operation: &RequestOp| {
        let inner = match operation {
            RequestOp::Range(range) => range_bytes(&range.range),
            RequestOp::Put(put) => put_bytes(put),
            RequestOp::DeleteRange(deletion) => range_bytes(&deletion.range),
            // At most `TXN_NESTING_MAX` deep.
            RequestOp::Txn(nested) => txn_bytes(nested),
        };
        size_of::<RequestOp>() as u64 + inner
    };
    let operations = txn.success.iter().chain(&txn.failure).map(operation);
    txn.compare.iter().map(compare).chain(operations).sum()
}

/// Returns the size of a response; zero where it is always small.
#[must_use]
pub fn answer_bytes(result: &Result<Response, Refusal>) -> u64 {
    match result {
        Ok(Response::Range(range)) => versions_bytes(&range.kvs),
        Ok(Response::Put(put)) => versions_bytes(put.prev_kvs()),
        Ok(Response::DeleteRange(deletion)) => versions_bytes(&deletion.prev_kvs),
        Ok(Response::Txn(txn)) => operations_bytes(&txn.responses),
        Ok(Response::Lease(lease)) => lease_bytes(lease),
        Ok(Response::V2(reply)) => reply.written_bytes(),
        _ => 0,
    }
}

fn lease_bytes(response: &LeaseResponse) -> u64 {
    let key = |key: &Bytes| (size_of::<Bytes>() + key.len()) as u64;
    match response {
        LeaseResponse::KeptAlive(leases) => size_of_val(leases.as_slice()) as u64,
        LeaseResponse::TimeToLive { keys, .. } => keys.iter().map(key).sum(),
        LeaseResponse::Leases(leases) => size_of_val(leases.as_slice()) as u64,
        LeaseResponse::Granted { .. } | LeaseResponse::Revoked => 0,
    }
}

fn operations_bytes(responses: &[ResponseOp]) -> u64 {
    let bytes = |response: &ResponseOp| {
        let inner = match response {
            ResponseOp::Range { response, .. } => versions_bytes(&response.kvs),
            ResponseOp::Put { response, .. } => versions_bytes(response.prev_kvs()),
            ResponseOp::DeleteRange { response, .. } => versions_bytes(&response.prev_kvs),
            // At most `TXN_NESTING_MAX` deep.
            ResponseOp::Txn(txn) => operations_bytes(&txn.responses),
        };
        size_of::<ResponseOp>() as u64 + inner
    };
    responses.iter().map(bytes).sum()
}

fn versions_bytes(versions: &[KeyValue]) -> u64 {
    let bytes = |kv: &KeyValue| (size_of::<KeyValue>() + kv.key.len() + kv.value.len()) as u64;
    versions.iter().map(bytes).sum()
}
