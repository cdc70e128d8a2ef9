//! The Maintenance service.
//!
//! Pure functions, on the connection's core.

use bytes::Bytes;
use kontiki_engine::base::MemberId;
use kontiki_engine::keyspace::walk::version_scan::Hashed;
use kontiki_engine::shard::event::{
    Alarm, AlarmKind, AlarmRequest, Header, Identity, LocalRequest, Status,
};

use super::method::{Call, Context, Recipe};
use super::pb::etcdserverpb::alarm_request::AlarmAction;
use super::pb::etcdserverpb::{self as pb};
use super::status::{self, Status as RpcStatus};
use super::{convert, form, version};

/// etcd's request for a snapshot, which is empty, with a field that only `kontiki backup` sets.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SnapshotRequest {
    /// Whether the client saves the other shards too. The tag is far from any that etcd may add.
    #[prost(bool, tag = "10000")]
    pub is_of_all_shards: bool,
}

/// etcd's part of a snapshot, with a field that only `kontiki backup` gets. etcd leaves the header out too.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SnapshotResponse {
    /// Bytes after this part, without the digest.
    #[prost(uint64, tag = "2")]
    pub remaining_bytes: u64,
    /// Part of the file. The last message has the digest.
    #[prost(bytes = "bytes", tag = "3")]
    pub blob: Bytes,
    /// Version of etcd's storage.
    #[prost(string, tag = "4")]
    pub version: String,
    /// In the last message, the founding number of the snapshot's history id. Zero if it is unknown.
    #[prost(fixed64, tag = "10000")]
    pub history: u64,
    /// Beside `history`: whether a leader has confirmed that the snapshot has all acknowledged writes.
    #[prost(bool, tag = "10001")]
    pub is_confirmed: bool,
}

/// etcd's request to defragment, which is empty, with a field that only `kontiki ctl defrag --checkpoint` sets.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct DefragmentRequest {
    #[prost(bool, tag = "10000")]
    pub writes_checkpoint: bool,
}

/// Decodes a request for a snapshot.
///
/// # Errors
/// The status the client gets.
pub fn snapshot(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    Ok(Call::Recipe(Recipe::Snapshot(form::decode(message)?)))
}

/// Decodes a request for the hash of everything.
///
/// # Errors
/// The status the client gets.
pub fn hash(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    let pb::HashRequest {} = form::decode(message)?;
    Ok(Call::Recipe(Recipe::Hash(Hashed::Everything)))
}

/// Decodes a request for the hash of the history.
///
/// # Errors
/// The status the client gets.
pub fn hash_kv(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    let pb::HashKvRequest { revision } = form::decode(message)?;
    Ok(Call::Recipe(Recipe::Hash(Hashed::History(revision))))
}

/// Returns a part of a snapshot, with its gRPC prefix.
///
/// # Errors
/// The part is too large for gRPC.
pub fn snapshot_response(
    blob: Bytes,
    remaining_bytes: u64,
    history: u64,
    is_confirmed: bool,
) -> Result<Bytes, RpcStatus> {
    convert::frame(&SnapshotResponse {
        history,
        is_confirmed,
        remaining_bytes,
        blob,
        version: version::STORAGE.to_owned(),
    })
}

/// Returns the response to a request for the hash of everything, with its gRPC prefix.
///
/// # Errors
/// None for a message of this size.
pub fn hash_response(identity: &Identity, header: &Header, hash: u32) -> Result<Bytes, RpcStatus> {
    let header = convert::header(identity, header);
    convert::frame(&pb::HashResponse { header, hash })
}

/// Returns the response to a request for the hash of the history, with its gRPC prefix. `revisions` are that of the last
/// compaction and the last one in the hash.
///
/// # Errors
/// None for a message of this size.
pub fn hash_kv_response(
    identity: &Identity,
    header: &Header,
    hash: u32,
    revisions: (i64, i64),
) -> Result<Bytes, RpcStatus> {
    let (compact_revision, hash_revision) = revisions;
    convert::frame(&pb::HashKvResponse {
        header: convert::header(identity, header),
        hash,
        compact_revision,
        hash_revision,
    })
}

/// Decodes a request for this member's status.
///
/// # Errors
/// The status the client gets.
pub fn status(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    let pb::StatusRequest {} = form::decode(message)?;
    Ok(LocalRequest::Status.into())
}

/// Decodes a request that another member leads.
///
/// # Errors
/// The status the client gets.
pub fn move_leader(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    let pb::MoveLeaderRequest { target_id } = form::decode(message)?;
    Ok(LocalRequest::MoveLeader(MemberId(target_id)).into())
}

/// Decodes an alarm request.
///
/// # Errors
/// The status the client gets.
pub fn alarm(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    Ok(alarm_request(&form::decode(message)?).into())
}

/// Converts an alarm request. Numbers outside the enumerations name no alarm and do nothing.
#[must_use]
pub fn alarm_request(request: &pb::AlarmRequest) -> AlarmRequest {
    let member = MemberId(request.member_id);
    let kind = match pb::AlarmType::try_from(request.alarm) {
        Ok(pb::AlarmType::None) => Some(None),
        Ok(kind) => Some(alarm_kind(kind)),
        Err(_) => None,
    };
    match (AlarmAction::try_from(request.action), kind) {
        (Ok(AlarmAction::Get), Some(kind)) => AlarmRequest::List(kind),
        (Ok(AlarmAction::Activate), Some(Some(kind))) => AlarmRequest::Activate(member, kind),
        (Ok(AlarmAction::Deactivate), Some(Some(kind))) => AlarmRequest::Deactivate(member, kind),
        _ => AlarmRequest::Nothing,
    }
}

/// Converts an alarm request back to its message.
#[must_use]
pub fn alarm_message(request: AlarmRequest) -> pb::AlarmRequest {
    let none = pb::AlarmType::None;
    let (action, member, kind) = match request {
        AlarmRequest::List(kind) => (AlarmAction::Get, MemberId(0), kind.map_or(none, alarm_type)),
        AlarmRequest::Activate(member, kind) => (AlarmAction::Activate, member, alarm_type(kind)),
        AlarmRequest::Deactivate(member, kind) => {
            (AlarmAction::Deactivate, member, alarm_type(kind))
        }
        AlarmRequest::Nothing => (AlarmAction::Deactivate, MemberId(0), none),
    };
    pb::AlarmRequest {
        action: action.into(),
        member_id: member.0,
        alarm: kind.into(),
    }
}

/// Answers a request to defragment. The keyspace is in memory and frees space by itself, so there is
/// nothing to do; operators' scripts send this before they clear the alarm about space.
///
/// # Errors
/// The status for a message that cannot be decoded.
pub fn defragment(message: Bytes, _: &Context<'_>) -> Result<Call, RpcStatus> {
    let DefragmentRequest { writes_checkpoint } = form::decode(message)?;
    Ok(match writes_checkpoint {
        true => LocalRequest::Checkpoint.into(),
        false => LocalRequest::RequireRoot.into(),
    })
}

/// The answer to a status request.
#[must_use]
pub fn status_response(header: Option<pb::ResponseHeader>, status: &Status) -> pb::StatusResponse {
    let mut errors = Vec::new();
    if status.leader == MemberId(0) {
        errors.push(status::NO_LEADER.message.into_owned());
    }
    for alarm in &status.alarms {
        let kind = alarm_type(alarm.kind).as_str_name();
        errors.push(format!("memberID:{} alarm:{kind}", alarm.member.0));
    }
    pb::StatusResponse {
        header,
        version: version::SERVER.to_owned(),
        db_size: status.db_size_bytes,
        leader: status.leader.0,
        raft_index: status.raft_index,
        raft_term: status.raft_term,
        raft_applied_index: status.raft_applied_index,
        errors,
        db_size_in_use: status.db_size_in_use_bytes,
        is_learner: status.is_learner,
        storage_version: version::cluster(status.is_downgraded).to_owned(),
        db_size_quota: status.db_size_quota_bytes,
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: status.is_downgraded,
            target_version: if status.is_downgraded {
                version::cluster(true).to_owned()
            } else {
                String::new()
            },
        }),
    }
}

/// The answer to an alarm request.
#[must_use]
pub fn alarm_response(header: Option<pb::ResponseHeader>, alarms: &[Alarm]) -> pb::AlarmResponse {
    let alarms = alarms.iter().map(|alarm| pb::AlarmMember {
        member_id: alarm.member.0,
        alarm: alarm_type(alarm.kind).into(),
    });
    pb::AlarmResponse {
        header,
        alarms: alarms.collect(),
    }
}

/// Returns the alarms of a response.
#[must_use]
pub fn alarms(response: &pb::AlarmResponse) -> Vec<Alarm> {
    let alarms = response.alarms.iter();
    let known = alarms.filter_map(|alarm| {
        Some(Alarm {
            member: MemberId(alarm.member_id),
            kind: alarm_kind(alarm.alarm())?,
        })
    });
    known.collect()
}

fn alarm_kind(kind: pb::AlarmType) -> Option<AlarmKind> {
    match kind {
        pb::AlarmType::None => None,
        pb::AlarmType::Nospace => Some(AlarmKind::NoSpace),
        pb::AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    }
}

fn alarm_type(kind: AlarmKind) -> pb::AlarmType {
    match kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::shard::event::{Request, WriteRequest};
    use prost::Message;

    use super::*;
    use crate::api::test::CONTEXT;

    /// Goal: actions and types, known and unknown, become what a shard understands.
    #[test]
    fn alarm_requests() {
        let check = |action, kind, expected: AlarmRequest| {
            let request = pb::AlarmRequest {
                action,
                member_id: 7,
                alarm: kind,
            };
            let parsed = alarm(request.encode_to_vec().into(), &CONTEXT).unwrap();
            assert!(
                matches!(parsed, Call::Ask(Request::Write(WriteRequest::Alarm(request))) if request == expected),
                "{parsed:?}"
            );
        };
        let member = MemberId(7);
        check(0, 0, AlarmRequest::List(None));
        check(0, 1, AlarmRequest::List(Some(AlarmKind::NoSpace)));
        check(0, 9, AlarmRequest::Nothing);
        check(1, 0, AlarmRequest::Nothing);
        check(1, 2, AlarmRequest::Activate(member, AlarmKind::Corrupt));
        check(2, 1, AlarmRequest::Deactivate(member, AlarmKind::NoSpace));
        check(5, 1, AlarmRequest::Nothing);
    }

    /// Goal: a status shows a missing leader, alarms in etcd's text, and a downgrade record always.
    #[test]
    fn status_errors() {
        let status = Status {
            alarms: vec![Alarm {
                member: MemberId(12),
                kind: AlarmKind::NoSpace,
            }],
            ..Status::default()
        };
        let response = status_response(None, &status);
        assert_eq!(
            response.errors,
            ["etcdserver: no leader", "memberID:12 alarm:NOSPACE"]
        );
        assert!(response.downgrade_info.is_some());
    }
}
