//! Admin.Timeouts and Admin.SetTimeouts.

use bytes::Bytes;
use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy, TimeoutStatus};
use kontiki_engine::shard::event::{LocalRequest, MembershipRequest};

use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb::ResponseHeader;
use super::pb::kontiki as pb;
use super::pb::kontiki::timeout_policy::Kind;
use super::status::{Code, Status};

pub(super) fn read(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::TimeoutsRequest {} = form::decode(message)?;
    Ok(LocalRequest::Timeouts.into())
}

pub(super) fn set(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    Ok(change(form::decode(message)?)?.into())
}

pub(super) fn change(request: pb::SetTimeoutsRequest) -> Result<MembershipRequest, Status> {
    let invalid = |why: &str| Status::new(Code::InvalidArgument, format!("kontiki: {why}"));
    let given = request.policy.unwrap_or_default();
    let policy = match (given.kind(), given.heartbeat_ms, given.election_ms) {
        (Kind::Flags, 0, 0) => TimeoutPolicy::Flags,
        (Kind::Auto, 0, 0) => TimeoutPolicy::Auto,
        (Kind::Fixed, heartbeat_ms, election_ms) => {
            let fixed = FixedTimeouts::new(heartbeat_ms, election_ms);
            TimeoutPolicy::Fixed(fixed.map_err(|error| invalid(&error.to_string()))?)
        }
        _ => {
            return Err(invalid(
                "the policy must be FLAGS or AUTO without times, or FIXED with both",
            ));
        }
    };
    Ok(MembershipRequest::Timeouts {
        policy,
        force: request.force,
    })
}

#[must_use]
pub fn request(policy: TimeoutPolicy, force: bool) -> pb::SetTimeoutsRequest {
    pb::SetTimeoutsRequest {
        policy: Some(policy_message(policy)),
        force,
    }
}

pub(super) fn response(
    header: Option<ResponseHeader>,
    status: TimeoutStatus,
) -> pb::TimeoutsResponse {
    pb::TimeoutsResponse {
        header,
        policy: Some(policy_message(status.policy)),
        heartbeat_ms: status.heartbeat_ms,
        election_ms: status.election_ms,
        source: status.source.to_string(),
        shortest_election_ms: status.shortest_ms.unwrap_or(0),
        leader_priority: status.priority,
    }
}

fn policy_message(policy: TimeoutPolicy) -> pb::TimeoutPolicy {
    let (kind, heartbeat_ms, election_ms) = match policy {
        TimeoutPolicy::Flags => (Kind::Flags, 0, 0),
        TimeoutPolicy::Auto => (Kind::Auto, 0, 0),
        TimeoutPolicy::Fixed(fixed) => (Kind::Fixed, fixed.heartbeat_ms(), fixed.election_ms()),
    };
    pb::TimeoutPolicy {
        kind: kind.into(),
        heartbeat_ms,
        election_ms,
    }
}
