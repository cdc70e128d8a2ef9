//! The KV service: decodes its messages and checks their form.
//!
//! Pure functions that never panic, whatever the bytes are.

use bytes::Bytes;
use kontiki_engine::shard::event::WriteRequest;

use super::method::{Call, Context};
use super::pb::etcdserverpb as pb;
use super::status::Status;
use super::{convert, form};

/// Decodes and checks a Range.
///
/// # Errors
/// The status for the client.
pub fn range(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::RangeRequest = form::decode(message)?;
    form::check_range(&request)?;
    Ok(convert::range(request).into())
}

/// Decodes and checks a RangeStream.
///
/// # Errors
/// The status for the client.
pub fn range_stream(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::RangeRequest = form::decode(message)?;
    form::check_range_stream(&request)?;
    Ok(Call::Pages(convert::range(request)))
}

/// Decodes and checks a Put.
///
/// # Errors
/// The status for the client.
pub fn put(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let request: pb::PutRequest = form::decode(message)?;
    form::check_put(&request, context.limits)?;
    Ok(convert::put(request).into())
}

/// Decodes and checks a DeleteRange.
///
/// # Errors
/// The status for the client.
pub fn delete_range(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let request: pb::DeleteRangeRequest = form::decode(message)?;
    form::check_delete_range(&request, context.limits)?;
    Ok(convert::delete_range(request).into())
}

/// Decodes and checks a Txn.
///
/// # Errors
/// The status for the client.
pub fn txn(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    form::check_total_operations(&message, context.limits)?;
    let request = form::decode_transaction(message)?;
    form::check_transaction(&request, context.limits)?;
    Ok(convert::transaction(request).into())
}

/// Decodes and checks a Compact.
///
/// # Errors
/// The status for the client.
pub fn compact(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let request: pb::CompactionRequest = form::decode(message)?;
    form::check_compaction(&request, context.limits)?;
    Ok(Call::from(WriteRequest::Compact {
        revision: request.revision,
        physical: request.physical,
    }))
}
