//! Quotas in a snapshot: a bucket that etcd and 0.5.0 ignore. It exists only if there are quotas.
//!
//! The key of a row is the prefix. Its value is the number as u16, and the limits of bytes, keys and writes as u64, all big-endian.

use kontiki_engine::keyspace::auth::{AuthTable, Change};
use kontiki_engine::keyspace::quota::{QuotaChange, Quotas};

use super::ReadAt;
use super::bbolt::File;
use super::buckets::{Sink, put};
use super::import::{ImportError, damaged};

/// Sorts directly after etcd's bucket `cluster`.
pub const BUCKET: &str = "clusterQuotas";

pub(super) fn export(quotas: &Quotas, sink: &mut impl Sink) {
    if !quotas.all().is_empty() {
        sink.bucket(BUCKET);
    }
    for quota in quotas.all() {
        let limits = [quota.bytes, quota.keys, quota.writes_per_second].map(u64::to_be_bytes);
        let row = [&quota.number.to_be_bytes(), limits.as_flattened()].concat();
        put(sink, &*quota.prefix, &row);
    }
}

pub(super) fn import<R: ReadAt + ?Sized>(
    file: &File<'_, R>,
    table: &mut AuthTable,
) -> Result<(), ImportError> {
    file.bucket(BUCKET, &mut |key, row| {
        let change = parse(key, row).filter(|change| table.quotas().check_set(change).is_ok());
        let change = change.ok_or_else(|| damaged(BUCKET, key))?;
        table.apply(&Change::SetQuota(Box::new(change)));
        Ok::<_, ImportError>(())
    })?;
    Ok(())
}

fn parse(key: &[u8], row: &[u8]) -> Option<QuotaChange> {
    let (number, limits) = row.split_first_chunk()?;
    let (&[bytes, keys, writes], []) = limits.as_chunks() else {
        return None;
    };
    Some(QuotaChange {
        prefix: String::from_utf8(key.to_vec()).ok()?,
        number: Some(u16::from_be_bytes(*number)),
        bytes: Some(u64::from_be_bytes(bytes)),
        keys: Some(u64::from_be_bytes(keys)),
        writes_per_second: Some(u64::from_be_bytes(writes)),
    })
}
