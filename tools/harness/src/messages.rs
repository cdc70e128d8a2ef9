//! Messages of etcd's API, and the paths of its calls.
//!
//! The messages are generated from `proto/`, as in the server. A wrong field number is still found, because the same
//! client speaks with a real etcd, and the official clients speak with the server.

#[allow(missing_docs, reason = "generated; proto/ documents the fields")]
#[path = "../../../src/etcd/api/pb/mod.rs"]
pub mod pb;

pub use pb::etcdserverpb::*;
pub use pb::mvccpb::{Event, KeyValue, event::EventType};

/// Path of KV.Put.
pub const PUT: &str = "/etcdserverpb.KV/Put";
/// Path of KV.Range.
pub const RANGE: &str = "/etcdserverpb.KV/Range";
/// Path of KV.DeleteRange.
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
/// Path of KV.Txn.
pub const TXN: &str = "/etcdserverpb.KV/Txn";
/// Path of KV.Compact.
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
/// Path of Watch.Watch, a stream of messages both ways.
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Path of Lease.LeaseGrant.
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
/// Path of Lease.LeaseRevoke.
pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
/// Path of Lease.LeaseKeepAlive, a stream of messages both ways.
pub const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// Path of Cluster.MemberList.
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// Path of Cluster.MemberAdd.
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
/// Path of Cluster.MemberPromote.
pub const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
/// Path of Cluster.MemberRemove.
pub const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
/// Path of Maintenance.Status.
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// Path of Maintenance.MoveLeader.
pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
/// Path of Maintenance.Alarm.
pub const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
