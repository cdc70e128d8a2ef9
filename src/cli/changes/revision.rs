//! One revision of a shard, with all that is needed to repeat it. The protobuf form is stored in backups.

use kontiki_etcd::api::pb::mvccpb::KeyValue;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Revision {
    #[prost(int64, tag = "1")]
    pub(crate) number: i64,
    /// Wall time at which the revision is known not to have existed yet.
    #[prost(int64, tag = "2")]
    pub(crate) after_ms: i64,
    /// Wall time at which the stream received the revision. Never decreases within a shard.
    #[prost(int64, tag = "3")]
    pub(crate) seen_ms: i64,
    /// Changes in their order. A deletion has the version zero.
    #[prost(message, repeated, tag = "4")]
    pub(crate) changes: Vec<KeyValue>,
    /// Leases of the puts, except those that had ended when the stream looked them up.
    #[prost(message, repeated, tag = "5")]
    pub(crate) leases: Vec<Lease>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_seconds: i64,
}

impl Revision {
    /// Returns an estimate of the memory of a change.
    pub(crate) fn change_bytes(change: &KeyValue) -> usize {
        2 * size_of::<KeyValue>() + change.key.len() + change.value.len()
    }

    /// Returns an estimate of the memory of this revision.
    pub(crate) fn size_bytes(&self) -> usize {
        let changes = self.changes.iter().map(Revision::change_bytes);
        2 * size_of::<Revision>() + changes.sum::<usize>()
    }
}
