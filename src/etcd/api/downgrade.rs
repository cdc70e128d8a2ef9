//! Messages of Maintenance.Downgrade.

use bytes::Bytes;
use kontiki_engine::shard::event::DowngradeRequest;

use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb as pb;
use super::pb::etcdserverpb::downgrade_request::DowngradeAction;
use super::status::{self, Status};

pub(super) fn read(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    request(&form::decode(message)?).map(Call::from)
}

pub(super) fn request(message: &pb::DowngradeRequest) -> Result<DowngradeRequest, Status> {
    let target = parse_version(&message.version).ok_or(status::DOWNGRADE_FORMAT);
    match DowngradeAction::try_from(message.action) {
        Ok(DowngradeAction::Validate) => target.map(DowngradeRequest::Validate),
        Ok(DowngradeAction::Enable) => target.map(DowngradeRequest::Enable),
        Ok(DowngradeAction::Cancel) => Ok(DowngradeRequest::Cancel),
        Err(_) => Err(status::UNKNOWN_ACTION),
    }
}

pub(super) fn message(request: DowngradeRequest) -> pb::DowngradeRequest {
    let (action, (major, minor)) = match request {
        DowngradeRequest::Validate(target) => (DowngradeAction::Validate, target),
        DowngradeRequest::Enable(target) => (DowngradeAction::Enable, target),
        DowngradeRequest::Cancel => (DowngradeAction::Cancel, (0, 0)),
    };
    pb::DowngradeRequest {
        action: action.into(),
        version: format!("{major}.{minor}"),
    }
}

pub(super) fn response(
    header: Option<pb::ResponseHeader>,
    (major, minor): (u32, u32),
) -> pb::DowngradeResponse {
    pb::DowngradeResponse {
        header,
        version: format!("{major}.{minor}"),
    }
}

/// Returns major and minor of `3.6`, `3.6.1` or `3.6.0-rc.1`.
pub(super) fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.splitn(3, '.');
    let version = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let patch = parts.next().unwrap_or("0").split(['-', '+']).next()?;
    patch.parse::<u64>().is_ok().then_some(version)
}
