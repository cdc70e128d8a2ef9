//! The buckets around that of the keys, in the order of their names. Snapshots and hashes share them.

use kontiki_engine::base::LeaseId;
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::leases::StoredLease;

use super::export::ExportError;
use super::part::Part;
use super::records::{RecordKey, lease_key, lease_record};

/// Receives what a snapshot consists of: buckets and their keys, in order.
pub(super) trait Sink {
    fn bucket(&mut self, name: &str);

    /// Adds a key. `value` appends `value_bytes`.
    fn add(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        value: &mut dyn FnMut(&mut Vec<u8>),
    ) -> Result<(), ExportError>;
}

pub(super) fn put_before_keys(
    auth: &AuthTable,
    part: Option<Part>,
    sink: &mut impl Sink,
) -> Result<(), ExportError> {
    sink.bucket("alarm");
    super::auth::export(auth, sink)?;
    sink.bucket("cluster");
    part.map_or(Ok(()), |part| part.export(sink))
}

/// Puts leases in etcd's order: that of their ids without a sign.
pub(super) fn sort_leases(leases: &mut [(LeaseId, StoredLease)]) {
    leases.sort_unstable_by_key(|(id, _)| id.0.cast_unsigned());
}

/// Adds the buckets after those of the keys and of the v2 store. A hash has no `position`, which differs between members.
pub(super) fn put_after_keys(
    leases: &[(LeaseId, StoredLease)],
    floor: i64,
    position: Option<CheckpointId>,
    sink: &mut impl Sink,
) -> Result<(), ExportError> {
    sink.bucket("lease");
    for &(id, lease) in leases {
        put(sink, lease_key(id), &lease_record(id, lease))?;
    }
    sink.bucket("members");
    sink.bucket("members_removed");
    sink.bucket("meta");
    if let Some(position) = position {
        put(sink, "consistent_index", &position.index.0.to_be_bytes())?;
    }
    if floor >= 0 {
        let floor = RecordKey::first_of(floor);
        put(sink, "finishedCompactRev", &floor.to_bytes())?;
        put(sink, "scheduledCompactRev", &floor.to_bytes())?;
    }
    position.map_or(Ok(()), |position| {
        put(sink, "term", &position.term.0.to_be_bytes())
    })
}

pub(super) fn put(
    sink: &mut impl Sink,
    key: impl AsRef<[u8]>,
    value: &[u8],
) -> Result<(), ExportError> {
    sink.add(key.as_ref(), value.len(), &mut |into| {
        into.extend_from_slice(value);
    })
}
