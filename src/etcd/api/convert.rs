//! Conversions of protobuf messages to the shard's requests, and of its responses to messages. Values are moved, not
//! copied, and packed ones are expanded here.
//!
//! Requests must have passed `form`. Keys and values are slices of the connection's receive buffer: copy them to keep
//! them beyond the response.

use bytes::{Buf, Bytes};
use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyRange,
    KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    SortOrder, SortTarget, TxnRequest, TxnResponse,
};
use kontiki_engine::keyspace::value::Value;
use kontiki_engine::shard::event::{Header, Identity};
use prost::Message;

use super::pb::{etcdserverpb as pb, mvccpb};
use super::status::{Code, Status};

/// Largest message that gRPC sends.
const MESSAGE_SIZE_BYTES_MAX: usize = i32::MAX as usize;
/// Size of the flag and the length before each gRPC message.
pub const FRAME_PREFIX_BYTES: usize = 5;

/// Encodes a message with its gRPC prefix, ready for DATA frames.
///
/// # Errors
/// The response is too large for gRPC.
pub fn frame(message: &impl Message) -> Result<Bytes, Status> {
    let size = message.encoded_len();
    let prefix = frame_prefix(size)?;
    // A vector takes single bytes faster than BytesMut, and messages have many.
    let mut framed = Vec::with_capacity(FRAME_PREFIX_BYTES + size);
    framed.extend_from_slice(&prefix);
    message
        .encode(&mut framed)
        .expect("the buffer has room for encoded_len");
    Ok(framed.into())
}

/// Returns the gRPC prefix of a message of `size` bytes.
///
/// # Errors
/// The response is too large for gRPC.
pub fn frame_prefix(size: usize) -> Result<[u8; FRAME_PREFIX_BYTES], Status> {
    if size > MESSAGE_SIZE_BYTES_MAX {
        return Err(Status::new(
            Code::ResourceExhausted,
            format!(
                "grpc: trying to send message larger than max ({size} vs. {MESSAGE_SIZE_BYTES_MAX})"
            ),
        ));
    }
    let [a, b, c, d] = u32::try_from(size).expect("below i32::MAX").to_be_bytes();
    Ok([0, a, b, c, d])
}

/// Takes the next message off whole messages with their prefixes. Returns none at the end.
pub fn next_message(framed: &mut Bytes) -> Option<Bytes> {
    let size = take_prefix(framed)?;
    Some(framed.split_to(size))
}

/// Takes the prefix off the start of a message, and returns the size that it announces.
pub fn take_prefix(framed: &mut Bytes) -> Option<usize> {
    let [_, size @ ..] = *framed.first_chunk::<FRAME_PREFIX_BYTES>()?;
    framed.advance(FRAME_PREFIX_BYTES);
    Some(u32::from_be_bytes(size) as usize)
}

/// Returns a complete response header.
#[must_use]
pub fn header(identity: &Identity, header: &Header) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        cluster_id: identity.cluster.0,
        member_id: identity.member.0,
        revision: header.revision,
        raft_term: header.term.0,
    })
}

/// Returns the header of one operation inside a transaction, which has only a revision.
pub(super) fn operation_header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    })
}

/// Converts a read.
#[must_use]
pub fn range(request: pb::RangeRequest) -> RangeRequest {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};

    RangeRequest {
        sort_order: match request.sort_order() {
            Order::None => SortOrder::None,
            Order::Ascend => SortOrder::Ascend,
            Order::Descend => SortOrder::Descend,
        },
        sort_target: match request.sort_target() {
            Target::Key => SortTarget::Key,
            Target::Version => SortTarget::Version,
            Target::Create => SortTarget::Create,
            Target::Mod => SortTarget::Mod,
            Target::Value => SortTarget::Value,
        },
        range: KeyRange {
            key: request.key,
            range_end: request.range_end,
        },
        limit: request.limit,
        revision: request.revision,
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        count_skipped: false,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
        whole_bytes_max: None,
    }
}

/// Converts a put.
#[must_use]
pub fn put(request: pb::PutRequest) -> PutRequest {
    PutRequest {
        key: request.key,
        value: request.value,
        lease: LeaseId(request.lease),
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
        is_difference: false,
    }
}

/// Converts a deletion.
#[must_use]
pub fn delete_range(request: pb::DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest {
        range: KeyRange {
            key: request.key,
            range_end: request.range_end,
        },
        prev_kv: request.prev_kv,
    }
}

/// Converts a transaction. Operations without a variant were refused before.
#[must_use]
pub fn transaction(request: pb::TxnRequest) -> TxnRequest {
    let branch =
        |operations: Vec<pb::RequestOp>| operations.into_iter().filter_map(operation).collect();
    TxnRequest {
        compare: request.compare.into_iter().map(compare).collect(),
        success: branch(request.success),
        failure: branch(request.failure),
    }
}

fn operation(operation: pb::RequestOp) -> Option<RequestOp> {
    use pb::request_op::Request;

    Some(match operation.request? {
        Request::RequestRange(request) => RequestOp::Range(range(request)),
        Request::RequestPut(request) => RequestOp::Put(put(request)),
        Request::RequestDeleteRange(request) => RequestOp::DeleteRange(delete_range(request)),
        Request::RequestTxn(request) => RequestOp::Txn(transaction(request)),
    })
}

/// Converts a compare. The target decides which value counts: a value for another target counts as zero or empty, like
/// a missing one.
fn compare(request: pb::Compare) -> Compare {
    use pb::compare::{CompareResult as Result, CompareTarget as Target, TargetUnion};

    let mut result = match Result::try_from(request.result) {
        Ok(Result::Equal) => CompareResult::Equal,
        Ok(Result::Greater) => CompareResult::Greater,
        Ok(Result::Less) => CompareResult::Less,
        Ok(Result::NotEqual) => CompareResult::NotEqual,
        Err(_) => CompareResult::Unknown,
    };
    let union = request.target_union;
    let target = match Target::try_from(request.target) {
        Ok(Target::Version) => CompareTarget::Version(match union {
            Some(TargetUnion::Version(version)) => version,
            _ => 0,
        }),
        Ok(Target::Create) => CompareTarget::CreateRevision(match union {
            Some(TargetUnion::CreateRevision(revision)) => revision,
            _ => 0,
        }),
        Ok(Target::Mod) => CompareTarget::ModRevision(match union {
            Some(TargetUnion::ModRevision(revision)) => revision,
            _ => 0,
        }),
        Ok(Target::Value) => CompareTarget::Value(match union {
            Some(TargetUnion::Value(value)) => value,
            _ => Bytes::new(),
        }),
        Ok(Target::Lease) => CompareTarget::Lease(match union {
            Some(TargetUnion::Lease(lease)) => lease,
            _ => 0,
        }),
        // etcd compares nothing and takes both sides as equal. So "equal" and an unknown relation hold for every key,
        // the other relations for none.
        Err(_) => match result {
            CompareResult::Equal | CompareResult::Unknown => {
                result = CompareResult::Unknown;
                CompareTarget::Version(0)
            }
            CompareResult::Greater | CompareResult::Less | CompareResult::NotEqual => {
                result = CompareResult::Less;
                CompareTarget::Version(i64::MIN)
            }
        },
    };
    Compare {
        range: KeyRange {
            key: request.key,
            range_end: request.range_end,
        },
        result,
        target,
    }
}

/// Converts one version of a key, and expands its value.
#[must_use]
pub fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    key_value_with(kv, Value::expand)
}

#[inline]
pub(super) fn key_value_with(
    kv: KeyValue,
    expand: impl FnOnce(Value) -> Bytes,
) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: expand(kv.value),
        lease: kv.lease.0,
    }
}

/// Converts the response to a read.
#[must_use]
pub fn range_response(
    header: Option<pb::ResponseHeader>,
    response: RangeResponse,
) -> pb::RangeResponse {
    pb::RangeResponse {
        header,
        kvs: response.kvs.into_iter().map(key_value).collect(),
        more: response.more,
        count: response.count,
    }
}

/// Converts the response to a put.
#[must_use]
pub fn put_response(header: Option<pb::ResponseHeader>, response: PutResponse) -> pb::PutResponse {
    pb::PutResponse {
        header,
        prev_kv: response.prev_kv.map(|kv| key_value(*kv)),
    }
}

/// Converts the response to a deletion.
#[must_use]
pub fn delete_range_response(
    header: Option<pb::ResponseHeader>,
    response: DeleteRangeResponse,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header,
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.into_iter().map(key_value).collect(),
    }
}

/// Converts the response to a transaction. A nested one has an empty header.
#[must_use]
pub fn transaction_response(
    header: Option<pb::ResponseHeader>,
    response: TxnResponse,
) -> pb::TxnResponse {
    pb::TxnResponse {
        header,
        succeeded: response.succeeded,
        responses: response
            .responses
            .into_iter()
            .map(operation_response)
            .collect(),
    }
}

fn operation_response(response: ResponseOp) -> pb::ResponseOp {
    use pb::response_op::Response;

    let response = match response {
        ResponseOp::Range { revision, response } => {
            Response::ResponseRange(range_response(operation_header(revision), response))
        }
        ResponseOp::Put { revision, response } => {
            Response::ResponsePut(put_response(operation_header(revision), response))
        }
        ResponseOp::DeleteRange { revision, response } => Response::ResponseDeleteRange(
            delete_range_response(operation_header(revision), response),
        ),
        ResponseOp::Txn(response) => {
            let empty = Some(pb::ResponseHeader::default());
            Response::ResponseTxn(transaction_response(empty, response))
        }
    };
    pb::ResponseOp {
        response: Some(response),
    }
}
