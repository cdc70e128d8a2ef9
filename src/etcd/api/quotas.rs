//! Admin.SetQuota, Admin.RemoveQuota and Admin.Quotas.

use bytes::Bytes;
use kontiki_engine::keyspace::auth::Change;
use kontiki_engine::keyspace::quota::{QuotaChange, QuotaFigures};
use kontiki_engine::shard::event::LocalRequest;

use super::form;
use super::method::{Call, Context};
use super::pb::etcdserverpb::ResponseHeader;
use super::pb::kontiki as pb;
use super::status::{self, Status};

/// Limit in a message that stands for none. Its bits are those of the engine's `UNLIMITED`.
pub const NO_LIMIT: i64 = -1;

pub(super) fn set(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let request: pb::SetQuotaRequest = form::decode(message)?;
    let limit = |limit: Option<i64>| match limit {
        Some(..NO_LIMIT) => Err(status::NEGATIVE_LIMIT),
        _ => Ok(limit.map(i64::cast_unsigned)),
    };
    let change = QuotaChange {
        prefix: request.prefix,
        number: None,
        bytes: limit(request.bytes)?,
        keys: limit(request.keys)?,
        writes_per_second: limit(request.writes_per_second)?,
    };
    Ok(Change::SetQuota(Box::new(change)).into())
}

pub(super) fn remove(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::RemoveQuotaRequest { prefix } = form::decode(message)?;
    Ok(Change::RemoveQuota { prefix }.into())
}

pub(super) fn list(message: Bytes, _: &Context<'_>) -> Result<Call, Status> {
    let pb::QuotasRequest {} = form::decode(message)?;
    Ok(LocalRequest::Quotas.into())
}

pub(super) fn response(
    header: Option<ResponseHeader>,
    quotas: Vec<QuotaFigures>,
) -> pb::QuotasResponse {
    let message = |figures: QuotaFigures| {
        let (quota, used) = (figures.quota, figures.used.unwrap_or_default());
        pb::Quota {
            prefix: quota.prefix.to_string(),
            number: quota.number.into(),
            bytes_limit: quota.bytes.cast_signed(),
            keys_limit: quota.keys.cast_signed(),
            writes_per_second_limit: quota.writes_per_second.cast_signed(),
            is_counted: figures.used.is_some(),
            bytes: used.bytes,
            freeable_bytes: used.freeable_bytes(),
            keys: used.keys,
            writes_per_second: figures.writes_per_second,
        }
    };
    pb::QuotasResponse {
        header,
        quotas: quotas.into_iter().map(message).collect(),
    }
}
