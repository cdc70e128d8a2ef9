//! The Lease service: decodes its requests and builds its responses.
//!
//! Pure functions, on the connection's core.

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::shard::event::{Header, Identity, LeaseRequest, LeaseResponse, ReadRequest};
use prost::Message as _;

use super::convert;
use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb as pb;
use super::status::{self, Status};

/// Longest time to live that etcd grants.
pub(crate) const TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// Decodes a request for a new lease, and gives it an id if the client has not.
///
/// # Errors
/// The status for the client.
pub fn grant(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let pb::LeaseGrantRequest { ttl, id } = form::decode(message)?;
    if ttl > TTL_SECONDS_MAX {
        return Err(status::LEASE_TTL_TOO_LARGE);
    }
    let id = match id {
        0 => random_id((context.random)()),
        id => LeaseId(id),
    };
    Ok(LeaseRequest::Grant {
        id,
        ttl_seconds: ttl,
    }
    .into())
}

/// Returns the id of a new lease. Clients expect a positive one.
#[must_use]
pub fn random_id(random: u64) -> LeaseId {
    LeaseId(i64::try_from(random >> 1).unwrap_or(1).max(1))
}

/// Decodes a request to end a lease.
///
/// # Errors
/// The status for the client.
pub fn revoke(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::LeaseRevokeRequest { id } = form::decode(message)?;
    Ok(LeaseRequest::Revoke(LeaseId(id)).into())
}

/// Decodes a message of a stream of renewals.
///
/// # Errors
/// The status for the client.
pub fn keep_alive(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    renewed_lease(message).map(Call::KeepAlive)
}

/// Reads the lease of a renewal.
///
/// # Errors
/// The status for the client.
pub fn renewed_lease(message: Bytes) -> Result<LeaseId, Status> {
    let pb::LeaseKeepAliveRequest { id } = form::decode(message)?;
    Ok(LeaseId(id))
}

/// Decodes a question for the time of a lease.
///
/// # Errors
/// The status for the client.
pub fn time_to_live(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::LeaseTimeToLiveRequest { id, keys } = form::decode(message)?;
    let id = LeaseId(id);
    Ok(LeaseRequest::TimeToLive { id, keys }.into())
}

/// Decodes a question for all leases.
///
/// # Errors
/// The status for the client.
pub fn leases(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::LeaseLeasesRequest {} = form::decode(message)?;
    Ok(ReadRequest::Leases.into())
}

/// Encodes the response to a unary call as a gRPC message.
///
/// # Errors
/// The status for a response that is too large for gRPC.
pub fn response(
    header: Option<pb::ResponseHeader>,
    response: LeaseResponse,
) -> Result<Bytes, Status> {
    match response {
        LeaseResponse::Granted { id, ttl_seconds } => convert::frame(&pb::LeaseGrantResponse {
            header,
            id: id.0,
            ttl: ttl_seconds,
            error: String::new(),
        }),
        LeaseResponse::Revoked => convert::frame(&pb::LeaseRevokeResponse { header }),
        LeaseResponse::TimeToLive { .. } => {
            convert::frame(&time_to_live_message(header, &response))
        }
        LeaseResponse::Leases(leases) => convert::frame(&pb::LeaseLeasesResponse {
            header,
            leases: lease_messages(&leases),
        }),
        // Streams have responses of their own.
        LeaseResponse::KeptAlive(_) => Err(status::WRONG_ANSWER),
    }
}

/// Returns the message about the time of a lease. Only for [`LeaseResponse::TimeToLive`].
pub(super) fn time_to_live_message(
    header: Option<pb::ResponseHeader>,
    response: &LeaseResponse,
) -> pb::LeaseTimeToLiveResponse {
    let LeaseResponse::TimeToLive {
        id,
        left_seconds,
        granted_seconds,
        keys,
    } = response
    else {
        return pb::LeaseTimeToLiveResponse::default();
    };
    let left = left_seconds.map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX));
    pb::LeaseTimeToLiveResponse {
        header,
        id: id.0,
        ttl: left.unwrap_or(-1),
        granted_ttl: *granted_seconds,
        keys: keys.clone(),
    }
}

pub(super) fn lease_messages(leases: &[LeaseId]) -> Vec<pb::LeaseStatus> {
    let leases = leases.iter();
    leases.map(|id| pb::LeaseStatus { id: id.0 }).collect()
}

/// Usual size of a response to a renewal, with its prefix and without its header.
const KEPT_ALIVE_BYTES: usize = 20;

/// Encodes the responses to renewals, one message for each.
///
/// # Errors
/// The status for a response that is too large for gRPC.
pub fn kept_alive(
    identity: &Identity,
    header: &Header,
    leases: &[(LeaseId, i64)],
) -> Result<Bytes, Status> {
    let header = pb::LeaseKeepAliveResponse {
        header: convert::header(identity, header),
        id: 0,
        ttl: 0,
    }
    .encode_to_vec();
    let mut frames = Vec::with_capacity(leases.len() * (header.len() + KEPT_ALIVE_BYTES));
    for &(id, ttl) in leases {
        // Two messages in a row are one message with the fields of both.
        let rest = pb::LeaseKeepAliveResponse {
            header: None,
            id: id.0,
            ttl,
        };
        frames.extend_from_slice(&convert::frame_prefix(header.len() + rest.encoded_len())?);
        frames.extend_from_slice(&header);
        rest.encode(&mut frames).expect("a vector grows");
    }
    Ok(frames.into())
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::event::{Request, WriteRequest};
    use prost::Message;

    use super::*;
    use crate::api::test::CONTEXT;

    /// Goal: a lease without an id gets a positive one, and a time to live above etcd's limit is refused.
    #[test]
    fn grants() {
        let check = |ttl: i64, id: i64, expected: Result<i64, Status>| {
            let message = pb::LeaseGrantRequest { ttl, id }.encode_to_vec();
            match (grant(message.into(), &CONTEXT), expected) {
                (
                    Ok(Call::Ask(Request::Write(WriteRequest::Lease(LeaseRequest::Grant {
                        id,
                        ttl_seconds,
                    })))),
                    Ok(expected),
                ) => assert_eq!((id.0, ttl_seconds), (expected, ttl)),
                (Err(status), Err(expected)) => assert_eq!(status, expected),
                (other, _) => panic!("{ttl}, {id}: {other:?}"),
            }
        };
        check(60, 7, Ok(7));
        check(-1, -7, Ok(-7));
        check(60, 0, Ok(3));
        check(TTL_SECONDS_MAX, 1, Ok(1));
        check(TTL_SECONDS_MAX + 1, 1, Err(status::LEASE_TTL_TOO_LARGE));
    }
}
