//! Every request, flattened to the permissions that it needs.
//!
//! No match here has a catch-all arm: a new kind of request does not compile until its needs are stated.

use crate::base::LeaseId;
use crate::keyspace::auth::{Access, AuthError, Change, Need};
use crate::keyspace::request::{DeleteRangeRequest, KeyRange, PutRequest, RequestOp, TxnRequest};
use crate::keyspace::revision::View;
use crate::keyspace::v2::{ReadKind, Verb};
use crate::shard::event::{
    AlarmRequest, AuthQuery, LeaseRequest, LocalRequest, ReadRequest, WriteRequest,
};

pub(crate) type Verdict = Result<(), AuthError>;
/// Decides one need of a request.
pub(crate) type Check<'a> = &'a dyn Fn(Need<'_>) -> Verdict;

pub(crate) fn of_read(request: &ReadRequest, check: Check<'_>) -> Verdict {
    match request {
        ReadRequest::Range(range) => check(keys(Access::Read, &range.range)),
        ReadRequest::Changes(changes) => check(keys(Access::Read, &changes.range)),
        ReadRequest::Txn(txn) => of_txn(txn, check),
        // The read that made the cursor was checked. No message decodes to it.
        ReadRequest::Cursor(_) => Ok(()),
        ReadRequest::Root(_) | ReadRequest::Usage(_) | ReadRequest::Versions(_) => {
            check(Need::Root)
        }
        ReadRequest::V2(read) => {
            let is_wait = matches!(read.kind, ReadKind::BeginWait(_) | ReadKind::Wait(_));
            let view = (!(is_wait && read.is_recursive)).then_some(View::Committed);
            check(Need::Path(Access::Read, &read.path, view))
        }
        ReadRequest::Migration => check(Need::AnyUser),
        ReadRequest::MayRevoke(id) => check(Need::Lease(Access::Write, *id)),
        // The list checks each lease that it finds.
        ReadRequest::MemberList | ReadRequest::Leases => check(Need::AnyUser),
        ReadRequest::Auth(AuthQuery::Status | AuthQuery::Password(_)) => Ok(()),
        ReadRequest::Auth(AuthQuery::Users | AuthQuery::Roles) => check(Need::Root),
        ReadRequest::Auth(AuthQuery::User(name)) => check(Need::IsUser(name)),
        ReadRequest::Auth(AuthQuery::Role(name)) => check(Need::HasRole(name)),
    }
}

pub(super) fn of_listed_leases(leases: &[LeaseId], check: Check<'_>) -> Verdict {
    check(Need::Root).or_else(|_| of_leases(Access::Read, leases, check))
}

pub(crate) fn of_write(request: &WriteRequest, check: Check<'_>) -> Verdict {
    match request {
        WriteRequest::Put(put) => of_put(put, check),
        WriteRequest::DeleteRange(deletion) => of_deletion(deletion, check),
        WriteRequest::Txn(txn) => of_txn(txn, check),
        WriteRequest::V2(write) if write.index_min > 0 => check(Need::Root),
        // The response shows the previous value.
        WriteRequest::V2(write) => {
            let view = (write.verb != Verb::Post && !write.is_directory).then_some(View::Head);
            check(Need::Path(Access::ReadWrite, &write.path, view))
        }
        WriteRequest::Lease(LeaseRequest::Revoke(id)) => check(Need::Lease(Access::Write, *id)),
        WriteRequest::Lease(LeaseRequest::KeepAlive(ids)) => of_leases(Access::Write, ids, check),
        WriteRequest::Lease(LeaseRequest::TimeToLive { id, keys: true }) => {
            check(Need::Lease(Access::Read, *id))
        }
        WriteRequest::Lease(LeaseRequest::Grant { .. } | LeaseRequest::TimeToLive { .. })
        | WriteRequest::Alarm(AlarmRequest::List(_)) => check(Need::AnyUser),
        // No message decodes to it. The connection's core asks for it after it has compared the password.
        WriteRequest::Auth(Change::Login { .. }) => Ok(()),
        // No message of a client decodes to it.
        WriteRequest::CatchUp(_) => Ok(()),
        WriteRequest::Compact { .. }
        | WriteRequest::Alarm(_)
        | WriteRequest::Downgrade(_)
        | WriteRequest::Migrate(_)
        | WriteRequest::Membership(_)
        | WriteRequest::Auth(_) => check(Need::Root),
    }
}

pub(crate) fn of_local(request: LocalRequest, check: Check<'_>) -> Verdict {
    check(match request {
        LocalRequest::Status
        | LocalRequest::MemberList
        | LocalRequest::ReadMode
        | LocalRequest::Timeouts
        | LocalRequest::Shards
        | LocalRequest::User => Need::AnyUser,
        LocalRequest::MoveLeader(_)
        | LocalRequest::Snapshot
        | LocalRequest::Checkpoint
        | LocalRequest::RequireRoot
        | LocalRequest::Quotas
        | LocalRequest::Figures => Need::Root,
    })
}

/// Both branches count, whichever is taken. The depth is at most `TXN_NESTING_MAX`.
fn of_txn(txn: &TxnRequest, check: Check<'_>) -> Verdict {
    for compare in &txn.compare {
        check(keys(Access::Read, &compare.range))?;
    }
    txn.success
        .iter()
        .chain(&txn.failure)
        .try_for_each(|operation| match operation {
            RequestOp::Range(range) => check(keys(Access::Read, &range.range)),
            RequestOp::Put(put) => of_put(put, check),
            RequestOp::DeleteRange(deletion) => of_deletion(deletion, check),
            RequestOp::Txn(nested) => of_txn(nested, check),
        })
}

fn of_put(put: &PutRequest, check: Check<'_>) -> Verdict {
    check(Need::Keys(writing(put.prev_kv), &put.key, &[]))?;
    match put.lease {
        LeaseId(0) => Ok(()),
        // A foreign key on a lease would keep the owner of the other keys from renewing it.
        lease => check(Need::Lease(Access::Write, lease)),
    }
}

fn of_deletion(deletion: &DeleteRangeRequest, check: Check<'_>) -> Verdict {
    check(keys(writing(deletion.prev_kv), &deletion.range))
}

pub(super) fn of_leases(access: Access, leases: &[LeaseId], check: Check<'_>) -> Verdict {
    leases
        .iter()
        .try_for_each(|id| check(Need::Lease(access, *id)))
}

fn keys(access: Access, range: &KeyRange) -> Need<'_> {
    Need::Keys(access, &range.key, &range.range_end)
}

fn writing(returns_previous: bool) -> Access {
    if returns_previous {
        Access::ReadWrite
    } else {
        Access::Write
    }
}
