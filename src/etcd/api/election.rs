//! The Election service: decodes its requests.
//!
//! Pure functions, on the connection's core.

use bytes::Bytes;

use super::form;
use super::method::{Call, Context, Recipe};
use super::pb::v3electionpb as pb;
use super::status::{self, Status};

/// Decodes a request to lead.
///
/// # Errors
/// The status for the client.
pub fn campaign(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(|request| Call::Recipe(Recipe::Campaign(request)))
}

/// Decodes a leader's new value.
///
/// # Errors
/// The status for the client.
pub fn proclaim(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::ProclaimRequest { leader, value } = form::decode(message)?;
    let leader = leader.ok_or(status::LEADER_NOT_PROVIDED)?;
    Ok(Call::Recipe(Recipe::Proclaim { leader, value }))
}

/// Decodes a question for the leader.
///
/// # Errors
/// The status for the client.
pub fn leader(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(|request| Call::Recipe(Recipe::Leader(request)))
}

/// Decodes a question for the present leader and all further ones.
///
/// # Errors
/// The status for the client.
pub fn observe(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    form::decode(message).map(|request| Call::Recipe(Recipe::Observe(request)))
}

/// Decodes the end of a leadership.
///
/// # Errors
/// The status for the client.
pub fn resign(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::ResignRequest { leader } = form::decode(message)?;
    let leader = leader.ok_or(status::LEADER_NOT_PROVIDED)?;
    Ok(Call::Recipe(Recipe::Resign(leader)))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::api::test::CONTEXT;

    /// Goal: a leader changes or ends only what it names.
    #[test]
    fn leader_is_needed() {
        let missing = |result: Result<Call, Status>| match result {
            Err(status) => assert_eq!(status, status::LEADER_NOT_PROVIDED),
            Ok(call) => panic!("{call:?}"),
        };
        missing(proclaim(Bytes::new(), &CONTEXT));
        missing(resign(Bytes::new(), &CONTEXT));
        let request = pb::ResignRequest {
            leader: Some(pb::LeaderKey::default()),
        };
        let call = resign(request.encode_to_vec().into(), &CONTEXT);
        assert!(matches!(call, Ok(Call::Recipe(Recipe::Resign(_)))));
    }
}
