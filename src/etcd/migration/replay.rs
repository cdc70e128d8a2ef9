//! Applies an entry of etcd's log to an imported state, with the keyspace's own evaluation.
//!
//! etcd logs requests, not effects, so the log also has requests that failed. Keys, leases and compactions are evaluated
//! here. An entry is rejected if its outcome depends on rules that differ between etcd's versions: permissions, changes
//! of users, members and alarms.
//!
//! etcd 3.4 advances the index in its database only with a write, and not when it enables authentication. So even after
//! a clean stop, its log ends with such entries. They are skipped if they change nothing under any of these rules.

use bytes::Bytes;
use kontiki_engine::base::{LeaseId, MemberId};
use kontiki_engine::keyspace::Keyspace;
use kontiki_engine::keyspace::auth::{
    Access, AuthTable, Change, Checker, MergedPermissions, Need, Principal, Proof, ROOT,
};
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::revision::View;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::keyspace::write::apply::ApplyJob;
use kontiki_engine::keyspace::write::effects::Effect;
use kontiki_engine::keyspace::write::txn::{Plan, PlanJob};
use prost::Message;
use rkyv::rancor;

use super::wal::Entry;
use crate::api::convert;
use crate::api::form::{self, FormLimits};
use crate::api::lease::TTL_SECONDS_MAX;
use crate::api::pb::etcdserverpb as pb;
use crate::api::status::Status;
use crate::backup::import::Imported;
use crate::backup::records::{Field, next_field};

// Fields of etcd's InternalRaftRequest.

/// A request of the v2 API, or the method of one that is the whole entry. It changes no v3 data.
const V2: u64 = 2;
pub(super) const PUT: u64 = 4;
const DELETE_RANGE: u64 = 5;
const TXN: u64 = 6;
const COMPACTION: u64 = 7;
const LEASE_GRANT: u64 = 8;
const LEASE_REVOKE: u64 = 9;
const ALARM: u64 = 10;
const LEASE_CHECKPOINT: u64 = 11;
pub(super) const HEADER: u64 = 100;
pub(super) const AUTH_ENABLE: u64 = 1000;
const AUTH_DISABLE: u64 = 1011;
pub(super) const USER_ADD: u64 = 1100;
const USER_DELETE: u64 = 1101;
const ROLE_ADD: u64 = 1200;
const ROLE_DELETE: u64 = 1201;
/// Requests that change nothing that is imported: a range, a login, the status of authentication, reads of users and
/// roles, the cluster's version, a member's attributes, and a downgrade.
const HARMLESS: [u64; 12] = [
    V2, 3, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900,
];

/// Shortest lease that etcd grants with its default election timeout.
const TTL_SECONDS_MIN: i64 = 2;
/// etcd has enforced its own limits before it logged a request.
const NO_LIMITS: FormLimits = FormLimits {
    request_size_bytes_max: u64::MAX,
    transaction_operations_max: usize::MAX,
    member: MemberId(0),
};
const UNKNOWN: &str = "an unknown request";

#[derive(Message)]
pub(super) struct Header {
    #[prost(string, tag = "2")]
    pub(super) user: String,
    #[prost(uint64, tag = "3")]
    pub(super) auth_revision: u64,
}

/// Applies and commits an entry. The error is the kind of an entry that cannot be applied.
pub(super) fn apply(
    state: &mut Imported,
    entry: &Entry,
    has_alarm: bool,
) -> Result<(), &'static str> {
    if entry.kind != 0 {
        return Err("a change of the members");
    }
    if entry.data.is_empty() {
        return Ok(());
    }
    let (header, kind, message) = split(&entry.data).ok_or(UNKNOWN)?;
    match kind {
        _ if HARMLESS.contains(&kind) => return Ok(()),
        ALARM if pb::AlarmRequest::decode(message).is_ok_and(|alarm| alarm.action == 0) => {
            return Ok(());
        }
        ALARM => return Err("a change of an alarm"),
        AUTH_ENABLE..1300 if leaves_auth_unchanged(&state.auth, kind, message) => return Ok(()),
        AUTH_ENABLE..1300 => return Err("a change of users, roles or authentication"),
        PUT..=LEASE_CHECKPOINT if has_alarm => return Err("a write during an alarm"),
        PUT if is_denied(state, &header, message) => return Ok(()),
        PUT..=LEASE_CHECKPOINT => {}
        _ => return Err(UNKNOWN),
    }
    let is_checked = matches!(kind, PUT | DELETE_RANGE | TXN | LEASE_REVOKE);
    let is_permitted = !is_checked || is_root(&state.auth, &header);
    let keyspace = &mut state.keyspace;
    let planned = plan(keyspace, kind, entry.data.slice_ref(message)).or(Err(UNKNOWN))?;
    match planned {
        Ok(plan) if plan.effects.is_empty() => {}
        Ok(_) if !is_permitted => return Err("a write whose permissions must be checked"),
        Ok(plan) => commit(keyspace, plan.effects),
        Err(KeyspaceError::Limit(_)) => return Err("a write above a limit"),
        // The request has failed in etcd too.
        Err(_) => {}
    }
    Ok(())
}

/// Returns the header of a request, the number of its field, and its message.
fn split(mut data: &[u8]) -> Option<(Header, u64, &[u8])> {
    let (mut header, mut request) = (Header::default(), None);
    while !data.is_empty() {
        match next_field(&mut data)? {
            (1, Field::Number(_)) => {}
            (HEADER, Field::Text(message)) => header = Header::decode(message).ok()?,
            (V2, Field::Text(message)) if request.is_none() => return Some((header, V2, message)),
            (kind, Field::Text(message)) if request.is_none() => request = Some((kind, message)),
            _ => return None,
        }
    }
    request.map(|(kind, message)| (header, kind, message))
}

/// Returns whether every version of etcd permits all writes of this caller.
fn is_root(auth: &AuthTable, header: &Header) -> bool {
    let user = auth.user(&header.user);
    !auth.is_enabled()
        || header.auth_revision >= auth.revision()
            && user.is_ok_and(|user| user.roles.contains(ROOT))
}

/// Returns whether every version of etcd rejects this put, because no role of its caller may write the key.
fn is_denied(state: &Imported, header: &Header, put: &[u8]) -> bool {
    let Ok(put) = pb::PutRequest::decode(put) else {
        return false;
    };
    let caller = Principal {
        name: header.user.as_str().into(),
        proof: Proof::Certificate,
    };
    let mut merged = MergedPermissions::default();
    let mut checker = Checker::new(&state.auth, Some(&caller), &state.keyspace, &mut merged);
    state.auth.is_enabled()
        && checker
            .check(Need::Keys(Access::Write, &put.key, &[]))
            .is_err()
}

/// Returns whether a request about users, roles or authentication changes nothing, whether or not etcd permits it.
fn leaves_auth_unchanged(auth: &AuthTable, kind: u64, message: &[u8]) -> bool {
    // Each of these requests has its name in the same field.
    let name = pb::AuthRoleAddRequest::decode(message).map(|request| request.name);
    match (kind, name) {
        (AUTH_ENABLE, _) => auth.check(&Change::Enable) != Ok(true),
        (AUTH_DISABLE, _) => !auth.is_enabled(),
        (USER_ADD, Ok(name)) => auth.user(&name).is_ok(),
        (USER_DELETE, Ok(name)) => auth.user(&name).is_err(),
        (ROLE_ADD, Ok(name)) => auth.role(&name).is_ok(),
        (ROLE_DELETE, Ok(name)) => auth.role(&name).is_err(),
        _ => false,
    }
}

/// Evaluates a request. The outer error is a request that etcd would not have logged.
fn plan(
    keyspace: &mut Keyspace,
    kind: u64,
    message: Bytes,
) -> Result<Result<Plan, KeyspaceError>, Status> {
    let mut job = match kind {
        PUT => {
            let put = form::decode(message)?;
            form::check_put(&put, &NO_LIMITS)?;
            return Ok(keyspace.plan_put(convert::put(put)));
        }
        DELETE_RANGE => {
            let deletion = form::decode(message)?;
            form::check_delete_range(&deletion, &NO_LIMITS)?;
            PlanJob::delete_range(keyspace, convert::delete_range(deletion))
        }
        TXN => {
            let txn = form::decode_transaction(message)?;
            form::check_transaction(&txn, &NO_LIMITS)?;
            PlanJob::txn(keyspace, convert::transaction(txn), View::Head)
        }
        COMPACTION => {
            let pb::CompactionRequest { revision, .. } = form::decode(message)?;
            return Ok(keyspace.plan_compact(revision));
        }
        LEASE_GRANT => {
            let pb::LeaseGrantRequest { ttl, id } = form::decode(message)?;
            if id == 0 || ttl > TTL_SECONDS_MAX {
                return Ok(Err(KeyspaceError::LeaseNotFound));
            }
            return Ok(keyspace.plan_lease_grant(LeaseId(id), ttl.max(TTL_SECONDS_MIN)));
        }
        LEASE_REVOKE => {
            let pb::LeaseRevokeRequest { id } = form::decode(message)?;
            return Ok(keyspace.plan_lease_end(LeaseId(id)));
        }
        _ => {
            let pb::LeaseCheckpointRequest { checkpoints } = form::decode(message)?;
            let remaining = checkpoints
                .iter()
                .map(|lease| (LeaseId(lease.id), lease.remaining_ttl.max(0)));
            return Ok(Ok(
                keyspace.plan_lease_checkpoints(&remaining.collect::<Vec<_>>())
            ));
        }
    };
    loop {
        if let Some(planned) = job.run(keyspace, &mut Steps::new(usize::MAX)) {
            return Ok(planned);
        }
    }
}

fn commit(keyspace: &mut Keyspace, effects: Vec<Effect>) {
    let bytes = rkyv::to_bytes::<rancor::Error>(&effects).expect("effects are below 4 GiB");
    let archived = rkyv::access::<rkyv::Archived<Vec<Effect>>, rancor::Error>(&bytes);
    let archived = archived.expect("the effects were archived just now");
    let index = keyspace.committed_index().next();
    let mut job = ApplyJob::replay(keyspace, index);
    while job
        .run(keyspace, archived, &mut Steps::new(usize::MAX))
        .is_none()
    {}
    keyspace.commit(index);
}
