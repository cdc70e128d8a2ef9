//! The cluster behind a new connection. A caller checks it before it sends a password, a token or a request.
//!
//! etcd rejects `Status` and `MemberList` without a login, but it rejects a watch in a response that has its header. So
//! the question is a watch of an empty range, which no server creates.

use std::io;

use bytes::Bytes;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::form;
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::pb::etcdserverpb::watch_request::RequestUnion;
use kontiki_etcd::api::pb::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};

use crate::{Channel, ClientError};

/// Error of a connection that has reached another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it belongs to cluster {found:x}, and not to {expected:x}")]
pub struct OtherCluster {
    pub found: u64,
    pub expected: u64,
}

impl From<OtherCluster> for io::Error {
    fn from(error: OtherCluster) -> io::Error {
        io::Error::other(error)
    }
}

pub fn check(found: u64, expected: u64) -> Result<(), OtherCluster> {
    (found == expected)
        .then_some(())
        .ok_or(OtherCluster { found, expected })
}

/// Returns the cluster id of a channel's member. `is_local` asks a migrating member for its own cluster.
pub fn read(channel: &mut Channel, is_local: bool, due: Instant) -> Result<u64, ClientError> {
    Ok(read_header(channel, is_local, due)?.cluster_id)
}

/// Like [`read`], but returns the whole header, which also has the member id.
pub fn read_header(
    channel: &mut Channel,
    is_local: bool,
    due: Instant,
) -> Result<ResponseHeader, ClientError> {
    let metadata = is_local.then_some(("kontiki-local", "true"));
    channel.begin(Method::Watch.path(), metadata.as_slice())?;
    channel.send(&request(), false)?;
    Ok(parse_header(
        channel.receive(due)?.ok_or(ClientError::Closed)?,
    )?)
}

pub fn request() -> WatchRequest {
    let create = WatchCreateRequest {
        key: Bytes::from_static(&[2]),
        range_end: Bytes::from_static(&[1]),
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Returns the cluster id in the first response to [`request`].
pub fn parse(message: Bytes) -> io::Result<u64> {
    Ok(parse_header(message)?.cluster_id)
}

fn parse_header(message: Bytes) -> io::Result<ResponseHeader> {
    let response = form::decode::<WatchResponse>(message).ok();
    let header = response.and_then(|response| response.header);
    header
        .filter(|header| header.cluster_id != 0)
        .ok_or_else(|| {
            io::Error::other("it reports no cluster id: name the members, and not a gRPC proxy")
        })
}
