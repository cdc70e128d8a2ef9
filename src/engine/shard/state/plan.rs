//! Plans of writes: by a leader for the entry, and by the member that forwarded a write for its response.

use crate::keyspace::request::KeyspaceError;
use crate::keyspace::revision::View;
use crate::keyspace::write::txn::{Plan, PlanJob};
use crate::keyspace::{Keyspace, auth};
use crate::shard::event::{
    AlarmRequest, DowngradeRequest, LeaseRequest, MembershipRequest, MigrationStep, WriteRequest,
};

/// Plan of a write against the head.
#[expect(
    clippy::large_enum_variant,
    reason = "taken apart by the caller at once"
)]
pub(crate) enum Planning {
    Complete(Result<Plan, KeyspaceError>),
    /// May take more than one slice.
    UnderWay(PlanJob),
    /// Needs the leader's timers, and adds no entry.
    Lease(LeaseRequest),
    /// Changes no key, and so needs no plan.
    Alarm(AlarmRequest),
    /// Changes no key, and so needs no plan.
    Membership(MembershipRequest),
    /// Changes no key, and so needs no plan.
    Auth(auth::Change),
    /// Changes no key, and so needs no plan.
    Downgrade(DowngradeRequest),
    /// Adds no entry of its own.
    CatchUp,
    /// Depends on the state of the migration, which only the leader checks.
    Migrate(Box<MigrationStep>),
}

/// Begins the plan of a write.
pub(crate) fn plan(keyspace: &mut Keyspace, write: WriteRequest) -> Planning {
    match write {
        WriteRequest::Put(put) => Planning::Complete(keyspace.plan_put(put)),
        WriteRequest::V2(write) => Planning::Complete(Ok(keyspace.plan_v2(&write))),
        WriteRequest::Compact { revision, .. } => {
            Planning::Complete(keyspace.plan_compact(revision))
        }
        WriteRequest::DeleteRange(delete) => {
            Planning::UnderWay(PlanJob::delete_range(keyspace, delete))
        }
        WriteRequest::Txn(txn) => Planning::UnderWay(PlanJob::txn(keyspace, txn, View::Head)),
        WriteRequest::Lease(LeaseRequest::Grant { id, ttl_seconds }) => {
            Planning::Complete(keyspace.plan_lease_grant(id, ttl_seconds))
        }
        WriteRequest::Lease(LeaseRequest::Revoke(id)) => {
            Planning::Complete(keyspace.plan_lease_end(id))
        }
        WriteRequest::Lease(request) => Planning::Lease(request),
        WriteRequest::Alarm(alarm) => Planning::Alarm(alarm),
        WriteRequest::Membership(change) => Planning::Membership(change),
        WriteRequest::Auth(change) => Planning::Auth(change),
        WriteRequest::Downgrade(step) => Planning::Downgrade(step),
        WriteRequest::CatchUp(_) => Planning::CatchUp,
        WriteRequest::Migrate(step) => Planning::Migrate(step),
    }
}

/// Whether the member that forwards a write can find its response from the entry.
pub(crate) fn is_of_keys(write: &WriteRequest) -> bool {
    !matches!(
        write,
        WriteRequest::Alarm(_)
            | WriteRequest::Membership(_)
            | WriteRequest::Auth(_)
            | WriteRequest::Downgrade(_)
            | WriteRequest::Migrate(_)
    )
}
