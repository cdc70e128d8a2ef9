//! The Admin service, our own: the read mode, replacements of members, shards, and the v2 tree.
//!
//! Pure functions, on the connection's core.

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::base::etcd_ids::joining_member_id;
use kontiki_engine::raft::ReadMode;
use kontiki_engine::shard::event::{LocalRequest, MembershipRequest, ShardStatus};

use super::method::{Call, Context, Recipe};
use super::pb::etcdserverpb::ResponseHeader;
use super::pb::kontiki as pb;
use super::status::{self, Status};
use super::{cluster, form};

/// Decodes a request for the read mode.
///
/// # Errors
/// The status the client gets.
pub fn read_mode(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::ReadModeRequest {} = form::decode(message)?;
    Ok(LocalRequest::ReadMode.into())
}

/// Decodes a request for the v2 tree.
///
/// # Errors
/// The status the client gets.
pub fn v2_tree(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    Ok(Call::Recipe(Recipe::V2Tree(form::decode(message)?)))
}

/// Decodes a change of the read mode.
///
/// # Errors
/// The status the client gets.
pub fn set_read_mode(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::SetReadModeRequest = form::decode(message)?;
    let mode = mode(request.mode).ok_or(status::UNKNOWN_READ_MODE)?;
    Ok(MembershipRequest::ReadMode(mode).into())
}

/// Decodes a request for a member in place of another one, and gives the new member its id.
///
/// # Errors
/// The status for the client.
pub fn replace_member(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let request: pb::ReplaceMemberRequest = form::decode(message)?;
    let peer_urls = cluster::check_peer_urls(&request.peer_ur_ls)?;
    Ok(MembershipRequest::Replace {
        id: joining_member_id(peer_urls.iter().map(String::as_str), (context.wall)()),
        peer_urls,
        old: MemberId(request.replaces),
    }
    .into())
}

/// Returns the response to both requests.
#[must_use]
pub fn read_mode_response(header: Option<ResponseHeader>, mode: ReadMode) -> pb::ReadModeResponse {
    pb::ReadModeResponse {
        header,
        mode: number(mode),
    }
}

/// Returns the number of a mode in messages.
#[must_use]
pub fn number(mode: ReadMode) -> i32 {
    match mode {
        ReadMode::Quorum => pb::ReadMode::Index,
        ReadMode::Lease => pb::ReadMode::Lease,
    }
    .into()
}

/// Returns the mode with a number, or none for an unknown number.
#[must_use]
pub fn mode(number: i32) -> Option<ReadMode> {
    match pb::ReadMode::try_from(number) {
        Ok(pb::ReadMode::Index) => Some(ReadMode::Quorum),
        Ok(pb::ReadMode::Lease) => Some(ReadMode::Lease),
        Ok(pb::ReadMode::Unspecified) | Err(_) => None,
    }
}

/// Decodes a request for the shards.
pub fn shards(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::ShardsRequest {} = form::decode(message)?;
    Ok(LocalRequest::Shards.into())
}

pub fn shards_response(
    header: Option<ResponseHeader>,
    shards: Vec<ShardStatus>,
) -> pb::ShardsResponse {
    let message = |shard: ShardStatus| pb::Shard {
        id: shard.id.0,
        prefix: shard.prefix,
        leader: shard.figures.status.leader.0,
        revision: shard.figures.revision.cast_signed(),
        db_size: shard.figures.status.db_size_bytes,
        is_learner: shard.figures.status.is_learner,
        db_size_max: shard.figures.safe_size_bytes().cast_signed(),
    };
    pb::ShardsResponse {
        header,
        shards: shards.into_iter().map(message).collect(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::event::{Request, WriteRequest};
    use prost::Message;

    use super::*;
    use crate::api::test::CONTEXT;

    /// Goal: a number that names no mode is refused, and switches nothing.
    #[test]
    fn wishes() {
        let check = |mode: i32, expected: Option<ReadMode>| {
            let message = pb::SetReadModeRequest { mode }.encode_to_vec();
            match (set_read_mode(message.into(), &CONTEXT), expected) {
                (
                    Ok(Call::Ask(Request::Write(WriteRequest::Membership(
                        MembershipRequest::ReadMode(mode),
                    )))),
                    Some(expected),
                ) => {
                    assert_eq!(mode, expected);
                    assert_eq!(super::mode(number(mode)), Some(mode));
                }
                (Err(status), None) => assert_eq!(status, status::UNKNOWN_READ_MODE),
                (other, _) => panic!("{mode}: {other:?}"),
            }
        };
        check(1, Some(ReadMode::Quorum));
        check(2, Some(ReadMode::Lease));
        for nothing in [0, 3, -1] {
            check(nothing, None);
        }
    }
}
