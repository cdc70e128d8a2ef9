//! Writes on their way between members, and their responses: etcd's messages, named by the path of their method.
//!
//! A member that does not lead has read and checked the request of its client, and sends it on in the same form. What it has decided
//! on arrival goes along: a new member travels with its id, as a `Member`. Headers stay empty; the member that has the client
//! fills them in.

use bytes::Bytes;
use kontiki_engine::base::{LeaseId, MemberId};
use kontiki_engine::keyspace::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder,
    SortTarget, TxnRequest, TxnResponse,
};
use kontiki_engine::keyspace::{auth, v2};
use kontiki_engine::shard::event::{
    AuthResponse, LeaseRequest, LeaseResponse, Member, MembershipRequest, MigrationStep, Response,
    WriteRequest,
};
use prost::Message;

use super::method::Method;
use super::nested::{self, Transaction};
use super::pb::{etcdserverpb as pb, kontiki, mvccpb};
use super::{admin, cluster, convert, downgrade, lease, maintenance, timeouts};

/// A path or a message that no member sends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a forwarded request or response of an unknown kind")]
pub struct Unreadable;

/// Path of the writes of the v2 API, which has no gRPC methods. No member forwards a call of this method.
const V2: Method = Method::Range;
/// Path of a transaction whose first branch has a difference. That put has both a value and `ignore_value`.
/// Clients may not send both.
const TXN_WITH_DIFFERENCE: Method = Method::Watch;

/// Encodes a write for the leader.
#[must_use]
pub fn encode_write(write: &WriteRequest) -> (Method, Bytes) {
    match write {
        WriteRequest::Put(put) => named(Method::Put, &put_message(put)),
        WriteRequest::DeleteRange(delete) => {
            named(Method::DeleteRange, &delete_range_message(delete))
        }
        WriteRequest::Txn(txn) => {
            let is_difference =
                |it: &RequestOp| matches!(it, RequestOp::Put(put) if put.is_difference);
            let method = match txn.success.iter().any(is_difference) {
                true => TXN_WITH_DIFFERENCE,
                false => Method::Txn,
            };
            (method, nested::encode(&txn_message(txn)))
        }
        WriteRequest::Compact { revision, physical } => named(
            Method::Compact,
            &pb::CompactionRequest {
                revision: *revision,
                physical: *physical,
            },
        ),
        WriteRequest::Lease(request) => encode_lease_request(request),
        WriteRequest::Alarm(alarm) => named(Method::Alarm, &maintenance::alarm_message(*alarm)),
        WriteRequest::Downgrade(step) => named(Method::Downgrade, &downgrade::message(*step)),
        WriteRequest::Membership(change) => encode_change(change),
        WriteRequest::CatchUp(id) => named(Method::Shards, &pb::LeaseStatus { id: id.0 }),
        WriteRequest::V2(write) => (V2, write.encode().into()),
        WriteRequest::Migrate(step) => (Method::Migrate, step.encode().into()),
        // One path for all changes: etcd has no message for a hashed login.
        WriteRequest::Auth(change) => (Method::AuthEnable, change.encode().into()),
    }
}

/// Several renewals are one message: a list of leases.
fn encode_lease_request(request: &LeaseRequest) -> (Method, Bytes) {
    match request {
        LeaseRequest::Grant { id, ttl_seconds } => named(
            Method::LeaseGrant,
            &pb::LeaseGrantRequest {
                ttl: *ttl_seconds,
                id: id.0,
            },
        ),
        LeaseRequest::Revoke(id) => {
            named(Method::LeaseRevoke, &pb::LeaseRevokeRequest { id: id.0 })
        }
        LeaseRequest::KeepAlive(leases) => named(
            Method::LeaseKeepAlive,
            &pb::LeaseLeasesResponse {
                header: None,
                leases: lease::lease_messages(leases),
            },
        ),
        LeaseRequest::TimeToLive { id, keys } => named(
            Method::LeaseTimeToLive,
            &pb::LeaseTimeToLiveRequest {
                id: id.0,
                keys: *keys,
            },
        ),
    }
}

fn encode_lease_response(response: &LeaseResponse) -> Option<(Method, Bytes)> {
    Some(match response {
        LeaseResponse::Granted { id, ttl_seconds } => named(
            Method::LeaseGrant,
            &pb::LeaseGrantRequest {
                ttl: *ttl_seconds,
                id: id.0,
            },
        ),
        LeaseResponse::Revoked => (Method::LeaseRevoke, Bytes::new()),
        LeaseResponse::KeptAlive(leases) => {
            let leases = leases.iter();
            let checkpoints = leases.map(|&(id, ttl)| pb::LeaseCheckpoint {
                id: id.0,
                remaining_ttl: ttl,
            });
            let checkpoints = checkpoints.collect();
            named(
                Method::LeaseKeepAlive,
                &pb::LeaseCheckpointRequest { checkpoints },
            )
        }
        LeaseResponse::TimeToLive { .. } => named(
            Method::LeaseTimeToLive,
            &lease::time_to_live_message(None, response),
        ),
        // Every member answers that by itself.
        LeaseResponse::Leases(_) => return None,
    })
}

fn encode_change(change: &MembershipRequest) -> (Method, Bytes) {
    match change {
        MembershipRequest::Add {
            id,
            peer_urls,
            is_learner,
        } => named(
            Method::MemberAdd,
            &pb::Member {
                id: id.0,
                peer_ur_ls: peer_urls.clone(),
                is_learner: *is_learner,
                ..pb::Member::default()
            },
        ),
        MembershipRequest::Replace { id, peer_urls, old } => named(
            Method::ReplaceMember,
            &kontiki::ReplaceMemberRequest {
                replaces: old.0,
                peer_ur_ls: peer_urls.clone(),
                id: id.0,
            },
        ),
        MembershipRequest::Remove(id) => {
            named(Method::MemberRemove, &pb::MemberRemoveRequest { id: id.0 })
        }
        MembershipRequest::Promote(id) => named(
            Method::MemberPromote,
            &pb::MemberPromoteRequest { id: id.0 },
        ),
        MembershipRequest::Update { id, peer_urls } => named(
            Method::MemberUpdate,
            &pb::MemberUpdateRequest {
                id: id.0,
                peer_ur_ls: peer_urls.clone(),
            },
        ),
        &MembershipRequest::Timeouts { policy, force } => {
            named(Method::SetTimeouts, &timeouts::request(policy, force))
        }
        MembershipRequest::ReadMode(mode) => named(
            Method::SetReadMode,
            &kontiki::SetReadModeRequest {
                mode: admin::number(*mode),
            },
        ),
    }
}

/// Decodes a write that another member has checked.
///
/// # Errors
/// A path that names no write, or a message that is not that method's.
pub fn decode_write(path: &str, message: Bytes) -> Result<WriteRequest, Unreadable> {
    Ok(match Method::find(path).map_err(|_| Unreadable)? {
        Method::Put => WriteRequest::Put(convert::put(decode(message)?)),
        Method::DeleteRange => WriteRequest::DeleteRange(convert::delete_range(decode(message)?)),
        Method::Txn => WriteRequest::Txn(convert::transaction(decode_txn(message)?)),
        TXN_WITH_DIFFERENCE => {
            let mut txn = convert::transaction(decode_txn(message)?);
            for operation in &mut txn.success {
                if let RequestOp::Put(put) = operation
                    && put.ignore_value
                    && !put.value.is_empty()
                {
                    (put.ignore_value, put.is_difference) = (false, true);
                }
            }
            WriteRequest::Txn(txn)
        }
        Method::Compact => {
            let pb::CompactionRequest { revision, physical } = decode(message)?;
            WriteRequest::Compact { revision, physical }
        }
        Method::LeaseGrant => {
            let pb::LeaseGrantRequest { ttl, id } = decode(message)?;
            WriteRequest::Lease(LeaseRequest::Grant {
                id: LeaseId(id),
                ttl_seconds: ttl,
            })
        }
        Method::LeaseRevoke => {
            let pb::LeaseRevokeRequest { id } = decode(message)?;
            WriteRequest::Lease(LeaseRequest::Revoke(LeaseId(id)))
        }
        Method::LeaseKeepAlive => {
            let pb::LeaseLeasesResponse { leases, .. } = decode(message)?;
            let leases = leases.iter().map(|lease| LeaseId(lease.id));
            WriteRequest::Lease(LeaseRequest::KeepAlive(leases.collect()))
        }
        Method::LeaseTimeToLive => {
            let pb::LeaseTimeToLiveRequest { id, keys } = decode(message)?;
            let id = LeaseId(id);
            WriteRequest::Lease(LeaseRequest::TimeToLive { id, keys })
        }
        Method::Shards => WriteRequest::CatchUp(LeaseId(decode::<pb::LeaseStatus>(message)?.id)),
        V2 => WriteRequest::V2(Box::new(v2::Write::decode(&message).ok_or(Unreadable)?)),
        Method::Migrate => {
            WriteRequest::Migrate(Box::new(MigrationStep::decode(&message).ok_or(Unreadable)?))
        }
        Method::AuthEnable => WriteRequest::Auth(auth::Change::decode(&message).ok_or(Unreadable)?),
        Method::Downgrade => {
            WriteRequest::Downgrade(downgrade::request(&decode(message)?).map_err(|_| Unreadable)?)
        }
        Method::Alarm => WriteRequest::Alarm(maintenance::alarm_request(&decode(message)?)),
        Method::MemberAdd => {
            let member: pb::Member = decode(message)?;
            WriteRequest::Membership(MembershipRequest::Add {
                id: MemberId(member.id),
                peer_urls: member.peer_ur_ls,
                is_learner: member.is_learner,
            })
        }
        Method::MemberRemove => {
            let pb::MemberRemoveRequest { id } = decode(message)?;
            WriteRequest::Membership(MembershipRequest::Remove(MemberId(id)))
        }
        Method::MemberPromote => {
            let pb::MemberPromoteRequest { id } = decode(message)?;
            WriteRequest::Membership(MembershipRequest::Promote(MemberId(id)))
        }
        Method::MemberUpdate => {
            let update: pb::MemberUpdateRequest = decode(message)?;
            WriteRequest::Membership(MembershipRequest::Update {
                id: MemberId(update.id),
                peer_urls: update.peer_ur_ls,
            })
        }
        Method::ReplaceMember => {
            let request: kontiki::ReplaceMemberRequest = decode(message)?;
            WriteRequest::Membership(MembershipRequest::Replace {
                id: MemberId(request.id),
                peer_urls: request.peer_ur_ls,
                old: MemberId(request.replaces),
            })
        }
        Method::SetTimeouts => {
            WriteRequest::Membership(timeouts::change(decode(message)?).map_err(|_| Unreadable)?)
        }
        Method::SetReadMode => {
            let kontiki::SetReadModeRequest { mode } = decode(message)?;
            WriteRequest::Membership(MembershipRequest::ReadMode(
                admin::mode(mode).ok_or(Unreadable)?,
            ))
        }
        _ => return Err(Unreadable),
    })
}

/// Encodes the response to a write for the member that has sent it on. None for a response to anything else.
#[must_use]
pub fn encode_response(response: &Response) -> Option<(Method, Bytes)> {
    Some(match response {
        Response::Put(put) => named(Method::Put, &convert::put_response(None, put.clone())),
        Response::DeleteRange(delete) => named(
            Method::DeleteRange,
            &convert::delete_range_response(None, delete.clone()),
        ),
        Response::Txn(txn) => (
            Method::Txn,
            nested::encode(&convert::transaction_response(None, txn.clone())),
        ),
        Response::Compact => (Method::Compact, Bytes::new()),
        Response::V2(reply) => (V2, reply.encode()?.into()),
        Response::Permitted => (Method::Shards, Bytes::new()),
        Response::Lease(response) => return encode_lease_response(response),
        Response::Downgrade(version) => {
            named(Method::Downgrade, &downgrade::response(None, *version))
        }
        Response::Alarm(alarms) => named(Method::Alarm, &maintenance::alarm_response(None, alarms)),
        Response::MemberAdded { member, members } => named(
            Method::MemberAdd,
            &cluster::member_add_response(None, (**member).clone(), members.clone()),
        ),
        // One response for MemberRemove, MemberPromote and MemberUpdate.
        Response::MembersChanged(members) => named(
            Method::MemberUpdate,
            &cluster::member_list_response(None, members.clone()),
        ),
        Response::ReadMode(mode) => {
            named(Method::SetReadMode, &admin::read_mode_response(None, *mode))
        }
        Response::Auth(AuthResponse::Done) => (Method::AuthEnable, Bytes::new()),
        Response::TimeoutsSet => (Method::SetTimeouts, Bytes::new()),
        Response::Range(_)
        | Response::Timeouts(_)
        | Response::Status(_)
        | Response::Auth(_)
        | Response::Root(_)
        | Response::Shards(_)
        | Response::Quotas(_)
        | Response::Figures(_)
        | Response::Usage(_)
        | Response::Versions(_)
        | Response::Migration { .. }
        | Response::MemberList(_)
        | Response::Changes(_)
        | Response::Snapshot(_)
        | Response::Checkpoint(_)
        | Response::LeaderMoved => return None,
    })
}

/// Decodes the leader's response to a write.
///
/// # Errors
/// A path that names no write, or a message that is not that method's.
pub fn decode_response(path: &str, message: Bytes) -> Result<Response, Unreadable> {
    Ok(match Method::find(path).map_err(|_| Unreadable)? {
        Method::Put => Response::Put(put_response(decode(message)?)),
        Method::DeleteRange => Response::DeleteRange(delete_range_response(decode(message)?)),
        Method::Txn => Response::Txn(txn_response(decode_txn(message)?)),
        Method::Compact => Response::Compact,
        Method::Shards => Response::Permitted,
        Method::SetTimeouts => Response::TimeoutsSet,
        V2 => Response::V2(Box::new(v2::Reply::decode(&message).ok_or(Unreadable)?)),
        Method::AuthEnable => Response::Auth(AuthResponse::Done),
        Method::LeaseGrant => {
            let pb::LeaseGrantRequest { ttl, id } = decode(message)?;
            Response::Lease(LeaseResponse::Granted {
                id: LeaseId(id),
                ttl_seconds: ttl,
            })
        }
        Method::LeaseRevoke => Response::Lease(LeaseResponse::Revoked),
        Method::LeaseKeepAlive => {
            let pb::LeaseCheckpointRequest { checkpoints } = decode(message)?;
            let leases = checkpoints.iter();
            let leases = leases.map(|lease| (LeaseId(lease.id), lease.remaining_ttl));
            Response::Lease(LeaseResponse::KeptAlive(leases.collect()))
        }
        Method::LeaseTimeToLive => {
            let response: pb::LeaseTimeToLiveResponse = decode(message)?;
            Response::Lease(LeaseResponse::TimeToLive {
                id: LeaseId(response.id),
                left_seconds: u64::try_from(response.ttl).ok(),
                granted_seconds: response.granted_ttl,
                keys: response.keys,
            })
        }
        Method::Downgrade => {
            let pb::DowngradeResponse { version, .. } = decode(message)?;
            Response::Downgrade(downgrade::parse_version(&version).ok_or(Unreadable)?)
        }
        Method::Alarm => Response::Alarm(maintenance::alarms(&decode(message)?)),
        Method::MemberAdd => {
            let response: pb::MemberAddResponse = decode(message)?;
            Response::MemberAdded {
                member: Box::new(member(response.member.unwrap_or_default())),
                members: response.members.into_iter().map(member).collect(),
            }
        }
        Method::MemberUpdate => {
            let response: pb::MemberUpdateResponse = decode(message)?;
            Response::MembersChanged(response.members.into_iter().map(member).collect())
        }
        Method::SetReadMode => {
            let response: kontiki::ReadModeResponse = decode(message)?;
            Response::ReadMode(admin::mode(response.mode).ok_or(Unreadable)?)
        }
        _ => return Err(Unreadable),
    })
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Unreadable> {
    M::decode(message).map_err(|_| Unreadable)
}

fn decode_txn<T: Transaction>(message: Bytes) -> Result<T, Unreadable> {
    nested::decode(message).map_err(|_| Unreadable)
}

fn named(method: Method, message: &impl Message) -> (Method, Bytes) {
    (method, message.encode_to_vec().into())
}

fn put_message(put: &PutRequest) -> pb::PutRequest {
    pb::PutRequest {
        key: put.key.clone(),
        value: put.value.clone(),
        lease: put.lease.0,
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value || put.is_difference,
        ignore_lease: put.ignore_lease,
    }
}

fn delete_range_message(delete: &DeleteRangeRequest) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: delete.range.key.clone(),
        range_end: delete.range.range_end.clone(),
        prev_kv: delete.prev_kv,
    }
}

/// Message of a read in a transaction, where each read counts its keys.
fn range_message(range: &RangeRequest) -> pb::RangeRequest {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};

    let order = match range.sort_order {
        SortOrder::None => Order::None,
        SortOrder::Ascend => Order::Ascend,
        SortOrder::Descend => Order::Descend,
    };
    let target = match range.sort_target {
        SortTarget::Key => Target::Key,
        SortTarget::Version => Target::Version,
        SortTarget::Create => Target::Create,
        SortTarget::Mod => Target::Mod,
        SortTarget::Value => Target::Value,
    };
    pb::RangeRequest {
        key: range.range.key.clone(),
        range_end: range.range.range_end.clone(),
        limit: range.limit,
        revision: range.revision,
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: range.min_mod_revision,
        max_mod_revision: range.max_mod_revision,
        min_create_revision: range.min_create_revision,
        max_create_revision: range.max_create_revision,
    }
}

/// Returns the message of a transaction.
#[must_use]
pub fn txn_message(txn: &TxnRequest) -> pb::TxnRequest {
    let branch = |operations: &[RequestOp]| operations.iter().map(operation_message).collect();
    pb::TxnRequest {
        compare: txn.compare.iter().map(compare_message).collect(),
        success: branch(&txn.success),
        failure: branch(&txn.failure),
    }
}

fn operation_message(operation: &RequestOp) -> pb::RequestOp {
    use pb::request_op::Request;

    pb::RequestOp {
        request: Some(match operation {
            RequestOp::Range(range) => Request::RequestRange(range_message(range)),
            RequestOp::Put(put) => Request::RequestPut(put_message(put)),
            RequestOp::DeleteRange(delete) => {
                Request::RequestDeleteRange(delete_range_message(delete))
            }
            RequestOp::Txn(txn) => Request::RequestTxn(txn_message(txn)),
        }),
    }
}

fn compare_message(compare: &Compare) -> pb::Compare {
    use pb::compare::{CompareResult as Relation, CompareTarget as Target, TargetUnion};

    let (target, union) = match &compare.target {
        CompareTarget::Version(version) => (Target::Version, TargetUnion::Version(*version)),
        CompareTarget::CreateRevision(revision) => {
            (Target::Create, TargetUnion::CreateRevision(*revision))
        }
        CompareTarget::ModRevision(revision) => (Target::Mod, TargetUnion::ModRevision(*revision)),
        CompareTarget::Value(value) => (Target::Value, TargetUnion::Value(value.clone())),
        CompareTarget::Lease(lease) => (Target::Lease, TargetUnion::Lease(*lease)),
    };
    pb::Compare {
        result: match compare.result {
            CompareResult::Equal => Relation::Equal.into(),
            CompareResult::Greater => Relation::Greater.into(),
            CompareResult::Less => Relation::Less.into(),
            CompareResult::NotEqual => Relation::NotEqual.into(),
            // A number that names none stays one.
            CompareResult::Unknown => -1,
        },
        target: target.into(),
        key: compare.range.key.clone(),
        range_end: compare.range.range_end.clone(),
        target_union: Some(union),
    }
}

fn key_value(kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value.into(),
        lease: LeaseId(kv.lease),
    }
}

fn range_response(response: pb::RangeResponse) -> RangeResponse {
    RangeResponse {
        kvs: response.kvs.into_iter().map(key_value).collect(),
        more: response.more,
        count: response.count,
        rest: None,
    }
}

fn put_response(response: pb::PutResponse) -> PutResponse {
    PutResponse {
        prev_kv: response.prev_kv.map(|kv| Box::new(key_value(kv))),
    }
}

fn delete_range_response(response: pb::DeleteRangeResponse) -> DeleteRangeResponse {
    DeleteRangeResponse {
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.into_iter().map(key_value).collect(),
    }
}

fn txn_response(response: pb::TxnResponse) -> TxnResponse {
    TxnResponse {
        succeeded: response.succeeded,
        responses: response
            .responses
            .into_iter()
            .filter_map(operation_response)
            .collect(),
    }
}

/// Response to one operation. Its revision stands in its header.
fn operation_response(operation: pb::ResponseOp) -> Option<ResponseOp> {
    use pb::response_op::Response;

    let revision = |header: &Option<pb::ResponseHeader>| header.map_or(0, |header| header.revision);
    Some(match operation.response? {
        Response::ResponseRange(response) => ResponseOp::Range {
            revision: revision(&response.header),
            response: range_response(response),
        },
        Response::ResponsePut(response) => ResponseOp::Put {
            revision: revision(&response.header),
            response: put_response(response),
        },
        Response::ResponseDeleteRange(response) => ResponseOp::DeleteRange {
            revision: revision(&response.header),
            response: delete_range_response(response),
        },
        Response::ResponseTxn(response) => ResponseOp::Txn(txn_response(response)),
    })
}

fn member(member: pb::Member) -> Member {
    Member {
        id: MemberId(member.id),
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    }
}
