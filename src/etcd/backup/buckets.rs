//! The buckets around that of the keys, in the order of their names. Snapshots and hashes share them.

use kontiki_engine::base::LeaseId;
use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::keyspace::auth::AuthTable;
use kontiki_engine::keyspace::leases::StoredLease;

use super::bbolt::Writer;
use super::part::Part;
use super::records::{RecordKey, lease_key, lease_record};

pub(super) const LEASES: &str = "lease";

/// Receives what a snapshot consists of: buckets and their keys, in order.
pub(super) trait Sink {
    fn bucket(&mut self, name: &str);

    fn put(&mut self, key: &[u8], value: &[u8]);
}

impl Sink for Writer {
    fn bucket(&mut self, name: &str) {
        Writer::bucket(self, name);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.add(key, value.len(), |into| into.extend_from_slice(value));
    }
}

pub(super) fn put_before_keys(auth: &AuthTable, part: Option<&Part>, sink: &mut impl Sink) {
    sink.bucket("alarm");
    super::auth::export(auth, sink);
    sink.bucket("cluster");
    if let Some(part) = part {
        part.export(sink);
    }
    super::quotas::export(auth.quotas(), sink);
}

/// Puts leases in etcd's order: that of their ids without a sign.
pub(super) fn sort_leases(leases: &mut [(LeaseId, StoredLease)]) {
    leases.sort_unstable_by_key(|(id, _)| id.0.cast_unsigned());
}

pub(super) fn put_lease((id, lease): (LeaseId, StoredLease), sink: &mut impl Sink) {
    put(sink, lease_key(id), &lease_record(id, lease));
}

/// Adds the last buckets. A hash has no `position`, which differs between members.
pub(super) fn put_after_leases(floor: i64, position: Option<CheckpointId>, sink: &mut impl Sink) {
    sink.bucket("members");
    sink.bucket("members_removed");
    sink.bucket("meta");
    if let Some(position) = position {
        put(sink, "consistent_index", &position.index.0.to_be_bytes());
    }
    if floor >= 0 {
        let floor = RecordKey::first_of(floor);
        put(sink, "finishedCompactRev", &floor.to_bytes());
        put(sink, "scheduledCompactRev", &floor.to_bytes());
    }
    if let Some(position) = position {
        put(sink, "term", &position.term.0.to_be_bytes());
    }
}

pub(super) fn put(sink: &mut impl Sink, key: impl AsRef<[u8]>, value: &[u8]) {
    sink.put(key.as_ref(), value);
}
