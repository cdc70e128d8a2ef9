//! The tables of methods and responses: for each call its path and the function that reads its message, for each
//! response of a shard the function that writes its message.
//!
//! Other modules know a call as a [`Method`] and have no list of their own.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::LeaseId;
use kontiki_engine::keyspace::request::RangeRequest;
use kontiki_engine::keyspace::walk::version_scan::Hashed;
use kontiki_engine::shard::event::{
    Header, Identity, LocalRequest, ReadRequest, Request, Response,
};

use super::auth::Credentials;
use super::form::FormLimits;
use super::maintenance::SnapshotRequest;
use super::pb::etcdserverpb::{
    CompactionResponse, DefragmentResponse, MoveLeaderResponse, WatchRequest,
};
use super::pb::kontiki::V2TreeRequest;
use super::pb::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest};
use super::pb::v3lockpb::{LockRequest, UnlockRequest};
use super::status::{self, Code, Status};
use super::usage::{self, UsageQuery};
use super::{
    admin, auth, cluster, convert, downgrade, election, health, kv, lease, lock, maintenance,
    migration, nested, quotas, timeouts, watch,
};

/// Request of a client, as its message was read.
#[derive(Debug)]
pub enum Call {
    /// One response of the shard.
    Ask(Request),
    /// A range in several messages.
    Pages(RangeRequest),
    /// This response, which needs no shard.
    Respond(Bytes),
    /// This message, on a stream that stays open.
    Watch(Bytes),
    /// Message of a stream of renewals, which may have further ones.
    KeepAlive(LeaseId),
    /// Message of a watch stream, which may have further ones.
    WatchStream(WatchRequest),
    /// Several requests to the shard, as a client would make them.
    Recipe(Recipe),
}

/// Call of the Lock or the Election service, one with a password, or one that scans the keys.
#[derive(Debug)]
pub enum Recipe {
    /// Lock.Lock.
    Lock(LockRequest),
    /// Lock.Unlock.
    Unlock(UnlockRequest),
    /// Election.Campaign.
    Campaign(CampaignRequest),
    /// Election.Proclaim.
    Proclaim {
        /// The leader, as its campaign has returned it.
        leader: LeaderKey,
        /// Its new value.
        value: Bytes,
    },
    /// Election.Leader.
    Leader(LeaderRequest),
    /// Election.Observe.
    Observe(LeaderRequest),
    /// Election.Resign.
    Resign(LeaderKey),
    /// Auth.Authenticate.
    Authenticate(Credentials),
    /// Auth.UserAdd.
    AddUser(Credentials),
    /// Auth.UserChangePassword.
    SetPassword(Credentials),
    /// Admin.Usage.
    Usage(UsageQuery),
    /// Maintenance.Hash and Maintenance.HashKV.
    Hash(Hashed),
    /// Maintenance.Snapshot.
    Snapshot(SnapshotRequest),
    /// Admin.V2Tree.
    V2Tree(V2TreeRequest),
}

impl Recipe {
    /// Returns whether the call may wait for other clients, without a limit of time.
    #[must_use]
    pub fn may_wait(&self) -> bool {
        matches!(
            self,
            Recipe::Lock(_) | Recipe::Campaign(_) | Recipe::Observe(_)
        )
    }
}

impl Call {
    /// Returns whether a learner accepts it. As in etcd, that is Status, Snapshot and serializable ranges, and here also
    /// the read mode, the shards, the quotas and the usage.
    #[must_use]
    pub fn suits_learner(&self) -> bool {
        match self {
            Call::Ask(Request::Local(
                LocalRequest::Status
                | LocalRequest::ReadMode
                | LocalRequest::Timeouts
                | LocalRequest::Shards
                | LocalRequest::Quotas,
            )) => true,
            Call::Ask(Request::Read(ReadRequest::Range(range))) => range.serializable,
            Call::Recipe(Recipe::Snapshot(_) | Recipe::Usage(_)) => true,
            _ => false,
        }
    }
}

impl<R: Into<Request>> From<R> for Call {
    fn from(request: R) -> Call {
        Call::Ask(request.into())
    }
}

/// Context of the checks of a message.
pub struct Context<'a> {
    /// Limits of a request's form.
    pub limits: &'a FormLimits,
    /// Returns the time since the Unix epoch.
    pub wall: &'a dyn Fn() -> Duration,
    /// Returns a number that no other call gets.
    pub random: &'a dyn Fn() -> u64,
    /// Whether the member is stopping.
    pub stopping: bool,
}

/// Declares the table: for each method its variant, its path, the function that decodes and checks its message,
/// and its paths at the JSON gateway.
macro_rules! methods {
    ($($name:ident $path:literal $read:path $(, $json:literal)*;)+) => {
        /// The calls that this server answers.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $(#[doc = concat!("`", $path, "`.")] $name,)+
        }

        impl Method {
            /// All of them.
            pub const ALL: &[Method] = &[$(Method::$name),+];

            /// Finds the method of a `:path`.
            ///
            /// # Errors
            /// gRPC's status for an unknown path.
            pub fn find(path: &str) -> Result<Method, Status> {
                match path {
                    $($path => Ok(Method::$name),)+
                    _ => Err(unknown(path)),
                }
            }

            /// Finds the method of a path of the JSON gateway, without `/v3/`.
            #[must_use]
            pub fn find_json(path: &str) -> Option<Method> {
                match path {
                    $($($json => Some(Method::$name),)*)+
                    _ => None,
                }
            }

            /// Returns its `:path`.
            #[must_use]
            pub fn path(self) -> &'static str {
                match self {
                    $(Method::$name => $path,)+
                }
            }

            /// Decodes and checks a message of this method.
            ///
            /// # Errors
            /// The status for the client.
            pub fn read(self, message: Bytes, context: &Context<'_>) -> Result<Call, Status> {
                match self {
                    $(Method::$name => $read(message, context),)+
                }
            }
        }
    };
}

methods! {
    Range "/etcdserverpb.KV/Range" kv::range, "kv/range";
    Put "/etcdserverpb.KV/Put" kv::put, "kv/put";
    Txn "/etcdserverpb.KV/Txn" kv::txn, "kv/txn";
    DeleteRange "/etcdserverpb.KV/DeleteRange" kv::delete_range, "kv/deleterange";
    Compact "/etcdserverpb.KV/Compact" kv::compact, "kv/compaction";
    RangeStream "/etcdserverpb.KV/RangeStream" kv::range_stream;
    Status "/etcdserverpb.Maintenance/Status" maintenance::status, "maintenance/status";
    Alarm "/etcdserverpb.Maintenance/Alarm" maintenance::alarm, "maintenance/alarm";
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" maintenance::move_leader, "maintenance/transfer-leadership";
    Defragment "/etcdserverpb.Maintenance/Defragment" maintenance::defragment, "maintenance/defragment";
    Downgrade "/etcdserverpb.Maintenance/Downgrade" downgrade::read, "maintenance/downgrade";
    Snapshot "/etcdserverpb.Maintenance/Snapshot" maintenance::snapshot, "maintenance/snapshot";
    Hash "/etcdserverpb.Maintenance/Hash" maintenance::hash, "maintenance/hash";
    HashKv "/etcdserverpb.Maintenance/HashKV" maintenance::hash_kv, "maintenance/hashkv";
    MemberList "/etcdserverpb.Cluster/MemberList" cluster::member_list, "cluster/member/list";
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" cluster::member_add, "cluster/member/add";
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" cluster::member_remove, "cluster/member/remove";
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" cluster::member_update, "cluster/member/update";
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" cluster::member_promote, "cluster/member/promote";
    ReadMode "/kontiki.Admin/ReadMode" admin::read_mode;
    SetReadMode "/kontiki.Admin/SetReadMode" admin::set_read_mode;
    Timeouts "/kontiki.Admin/Timeouts" timeouts::read;
    SetTimeouts "/kontiki.Admin/SetTimeouts" timeouts::set;
    ReplaceMember "/kontiki.Admin/ReplaceMember" admin::replace_member;
    Shards "/kontiki.Admin/Shards" admin::shards;
    Usage "/kontiki.Admin/Usage" usage::read, "kontiki/usage";
    SetQuota "/kontiki.Admin/SetQuota" quotas::set;
    RemoveQuota "/kontiki.Admin/RemoveQuota" quotas::remove;
    Quotas "/kontiki.Admin/Quotas" quotas::list, "kontiki/quotas";
    Migration "/kontiki.Admin/Migration" migration::state;
    Migrate "/kontiki.Admin/Migrate" migration::step;
    V2Tree "/kontiki.Admin/V2Tree" admin::v2_tree;
    Watch "/etcdserverpb.Watch/Watch" watch::request, "watch";
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" lease::grant, "lease/grant";
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" lease::revoke, "lease/revoke", "kv/lease/revoke";
    LeaseKeepAlive "/etcdserverpb.Lease/LeaseKeepAlive" lease::keep_alive, "lease/keepalive";
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" lease::time_to_live, "lease/timetolive", "kv/lease/timetolive";
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" lease::leases, "lease/leases", "kv/lease/leases";
    Lock "/v3lockpb.Lock/Lock" lock::lock, "lock/lock";
    Unlock "/v3lockpb.Lock/Unlock" lock::unlock, "lock/unlock";
    Campaign "/v3electionpb.Election/Campaign" election::campaign, "election/campaign";
    Proclaim "/v3electionpb.Election/Proclaim" election::proclaim, "election/proclaim";
    Leader "/v3electionpb.Election/Leader" election::leader, "election/leader";
    Observe "/v3electionpb.Election/Observe" election::observe, "election/observe";
    Resign "/v3electionpb.Election/Resign" election::resign, "election/resign";
    AuthDisable "/etcdserverpb.Auth/AuthDisable" auth::disable, "auth/disable";
    AuthEnable "/etcdserverpb.Auth/AuthEnable" auth::enable, "auth/enable";
    AuthStatus "/etcdserverpb.Auth/AuthStatus" auth::status, "auth/status";
    Authenticate "/etcdserverpb.Auth/Authenticate" auth::authenticate, "auth/authenticate";
    RoleAdd "/etcdserverpb.Auth/RoleAdd" auth::role_add, "auth/role/add";
    RoleDelete "/etcdserverpb.Auth/RoleDelete" auth::role_delete, "auth/role/delete";
    RoleGet "/etcdserverpb.Auth/RoleGet" auth::role_get, "auth/role/get";
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" auth::role_grant_permission, "auth/role/grant";
    RoleList "/etcdserverpb.Auth/RoleList" auth::role_list, "auth/role/list";
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" auth::role_revoke_permission, "auth/role/revoke";
    UserAdd "/etcdserverpb.Auth/UserAdd" auth::user_add, "auth/user/add";
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" auth::user_change_password, "auth/user/changepw";
    UserDelete "/etcdserverpb.Auth/UserDelete" auth::user_delete, "auth/user/delete";
    UserGet "/etcdserverpb.Auth/UserGet" auth::user_get, "auth/user/get";
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" auth::user_grant_role, "auth/user/grant";
    UserList "/etcdserverpb.Auth/UserList" auth::user_list, "auth/user/list";
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" auth::user_revoke_role, "auth/user/revoke";
    HealthCheck "/grpc.health.v1.Health/Check" health::check;
    HealthList "/grpc.health.v1.Health/List" health::list;
    HealthWatch "/grpc.health.v1.Health/Watch" health::watch;
}

/// Number of messages that a call has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Unary,
    /// One request, and any number of responses.
    ServerStream,
    /// Any number of both.
    BothStreams,
}

impl Method {
    #[must_use]
    pub fn shape(self) -> Shape {
        match self {
            Method::Watch | Method::LeaseKeepAlive => Shape::BothStreams,
            Method::RangeStream
            | Method::Snapshot
            | Method::Observe
            | Method::HealthWatch
            | Method::V2Tree => Shape::ServerStream,
            _ => Shape::Unary,
        }
    }

    /// Returns whether a call may last longer than the server's limit for a request.
    #[must_use]
    pub fn may_last(self) -> bool {
        self.shape() != Shape::Unary
            || matches!(
                self,
                Method::Lock | Method::Campaign | Method::Hash | Method::HashKv | Method::Usage
            )
    }

    /// Returns whether a call is admitted while others are refused for overload.
    pub fn is_urgent(self) -> bool {
        matches!(
            self,
            Method::LeaseKeepAlive | Method::Status | Method::HealthCheck
        )
    }

    /// Returns whether a call may change keys or leases.
    pub fn may_write(self) -> bool {
        matches!(
            self,
            Method::Put
                | Method::Txn
                | Method::DeleteRange
                | Method::Compact
                | Method::LeaseGrant
                | Method::LeaseRevoke
        )
    }

    /// Returns whether a call may change users or roles.
    pub fn changes_users(self) -> bool {
        self.names().0 == "etcdserverpb.Auth"
            && !matches!(
                self,
                Method::Authenticate
                    | Method::AuthStatus
                    | Method::RoleGet
                    | Method::RoleList
                    | Method::UserGet
                    | Method::UserList
            )
    }

    /// Returns the names of its service and of itself.
    #[must_use]
    pub fn names(self) -> (&'static str, &'static str) {
        self.path()[1..]
            .split_once('/')
            .expect("a path has two parts")
    }

    /// Returns the status of a call without a message. Only streams of messages may be empty.
    #[must_use]
    pub fn without_message(self) -> Status {
        match self.shape() {
            Shape::BothStreams => status::OK,
            _ => status::NO_MESSAGE,
        }
    }
}

/// Encodes the shard's response to a unary call as a gRPC message.
///
/// # Errors
/// The status for a response that is too large for gRPC.
pub fn encode(identity: &Identity, header: &Header, response: Response) -> Result<Bytes, Status> {
    let header = convert::header(identity, header);
    match response {
        Response::Range(response) => convert::frame(&convert::range_response(header, response)),
        Response::Put(response) => convert::frame(&convert::put_response(header, response)),
        Response::DeleteRange(response) => {
            convert::frame(&convert::delete_range_response(header, response))
        }
        Response::Txn(response) => nested::frame(&convert::transaction_response(header, response)),
        Response::Compact => convert::frame(&CompactionResponse { header }),
        Response::Status(status) => convert::frame(&maintenance::status_response(header, &status)),
        Response::MemberList(members) | Response::MembersChanged(members) => {
            convert::frame(&cluster::member_list_response(header, members))
        }
        Response::Alarm(alarms) => convert::frame(&maintenance::alarm_response(header, &alarms)),
        Response::Downgrade(version) => convert::frame(&downgrade::response(header, version)),
        Response::Timeouts(status) => convert::frame(&timeouts::response(header, *status)),
        Response::TimeoutsSet => {
            convert::frame(&super::pb::kontiki::SetTimeoutsResponse { header })
        }
        Response::ReadMode(mode) => convert::frame(&admin::read_mode_response(header, mode)),
        Response::Migration { migration, floor } => {
            convert::frame(&migration::response(header, migration, floor))
        }
        // Watches, metrics and backups make responses of their own.
        Response::Changes(_)
        | Response::Figures(_)
        | Response::V2(_)
        | Response::Usage(_)
        | Response::Versions(_)
        | Response::Snapshot(_)
        | Response::Root(_) => Err(status::WRONG_ANSWER),
        // Without a header, as etcd's.
        Response::LeaderMoved => convert::frame(&MoveLeaderResponse { header: None }),
        Response::Permitted | Response::Checkpoint(_) => {
            convert::frame(&DefragmentResponse { header: None })
        }
        Response::Shards(shards) => convert::frame(&admin::shards_response(header, shards)),
        Response::Quotas(all) => convert::frame(&quotas::response(header, all)),
        Response::Auth(response) => auth::response(header, response),
        Response::MemberAdded { member, members } => {
            convert::frame(&cluster::member_add_response(header, *member, members))
        }
        Response::Lease(response) => lease::response(header, response),
    }
}

/// Services that exist, whichever of their methods do.
const SERVICES: [&str; 10] = [
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "grpc.health.v1.Health",
    "kontiki.Admin",
];

/// Returns gRPC's status for a path without a method. The last slash separates service and method.
fn unknown(path: &str) -> Status {
    let parts = path
        .strip_prefix('/')
        .and_then(|name| name.rsplit_once('/'));
    let Some((service, method)) = parts else {
        return Status::new(
            Code::Unimplemented,
            format!("malformed method name: {path:?}"),
        );
    };
    if SERVICES.contains(&service) {
        Status::unknown_method(service, method)
    } else {
        Status::unknown_service(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: every way to name no method has gRPC's own text.
    #[test]
    fn unknown_names() {
        let check = |path: &str, expected: &str| {
            let status = Method::find(path).unwrap_err();
            assert_eq!(
                (status.code, &*status.message),
                (Code::Unimplemented, expected)
            );
        };
        check(
            "/etcdserverpb.KV/Rang",
            "unknown method Rang for service etcdserverpb.KV",
        );
        check(
            "/etcdserverpb.Watch/Look",
            "unknown method Look for service etcdserverpb.Watch",
        );
        check(
            "/etcdserverpb.KV/",
            "unknown method  for service etcdserverpb.KV",
        );
        for method in Method::ALL {
            assert_eq!(Method::find(method.path()), Ok(*method));
        }
        check("/no.Such/Thing", "unknown service no.Such");
        check("/a/b/c", "unknown service a/b");
        check("/", "malformed method name: \"/\"");
        check("/nothing", "malformed method name: \"/nothing\"");
        check(
            "etcdserverpb.KV/Range",
            "malformed method name: \"etcdserverpb.KV/Range\"",
        );
    }
}
