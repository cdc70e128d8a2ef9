//! gRPC's health service, for load balancers and probes.
//!
//! The whole server has the empty name, and serves until it stops. No other name is known. Pure functions, on the
//! connection's core, without a shard.

use bytes::Bytes;

use super::method::{Call, Context};
use super::pb::health as pb;
use super::pb::health::health_check_response::ServingStatus;
use super::status::{self, Status};
use super::{convert, form};

/// Responds to Check.
///
/// # Errors
/// `unknown service` for any name but the empty one.
pub fn check(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let pb::HealthCheckRequest { service } = form::decode(message)?;
    if !service.is_empty() {
        return Err(status::UNKNOWN_HEALTH_SERVICE);
    }
    convert::frame(&response(serving(context))).map(Call::Respond)
}

/// Responds to List.
///
/// # Errors
/// The status for a message that cannot be decoded.
pub fn list(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let pb::HealthListRequest {} = form::decode(message)?;
    let statuses = [(String::new(), response(serving(context)))];
    let response = pb::HealthListResponse {
        statuses: statuses.into(),
    };
    convert::frame(&response).map(Call::Respond)
}

/// Responds to Watch. Unlike Check it accepts unknown names, because their services may appear later.
///
/// # Errors
/// The status for a message that cannot be decoded.
pub fn watch(message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
    let pb::HealthCheckRequest { service } = form::decode(message)?;
    let status = if service.is_empty() {
        serving(context)
    } else {
        ServingStatus::ServiceUnknown
    };
    convert::frame(&response(status)).map(Call::Watch)
}

fn serving(context: &Context<'_>) -> ServingStatus {
    if context.stopping {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    }
}

fn response(status: ServingStatus) -> pb::HealthCheckResponse {
    pb::HealthCheckResponse {
        status: status.into(),
    }
}
