//! Table of requests: the path of each, its response, and whether it may be sent twice.

use kontiki_etcd::api::maintenance;
use kontiki_etcd::api::pb::{Message, etcdserverpb, kontiki};

pub trait Request: Message {
    type Response: Response;
    const PATH: &str;
    /// Whether a retry does no harm if the first attempt has taken effect.
    const IS_REPEATABLE: bool;

    /// Returns whether this is a read that only a member with a leader can serve.
    fn is_linearizable(&self) -> bool {
        false
    }
}

pub trait Response: Message + Default {
    /// Name of the message, without its package.
    const NAME: &str;
}

/// Properties of a request that decide how its call is retried.
#[derive(Clone, Copy)]
pub(crate) struct Unary<'a> {
    pub(crate) path: &'a str,
    pub(crate) is_repeatable: bool,
    pub(crate) is_linearizable: bool,
}

impl Unary<'_> {
    pub(crate) fn of<R: Request>(request: &R) -> Self {
        Unary {
            path: R::PATH,
            is_repeatable: R::IS_REPEATABLE,
            is_linearizable: request.is_linearizable(),
        }
    }
}

macro_rules! calls {
    ($package:ident; $($service:ident $method:ident $request:ident $response:ident $is_repeatable:literal $(linearizable $test:expr)?;)+) => {$(
        impl Request for $package::$request {
            type Response = $package::$response;
            const PATH: &str = concat!("/", stringify!($package), ".", stringify!($service), "/", stringify!($method));
            const IS_REPEATABLE: bool = $is_repeatable;
            $(fn is_linearizable(&self) -> bool {
                let test: fn(&Self) -> bool = $test;
                test(self)
            })?
        }

        impl Response for $package::$response {
            const NAME: &str = stringify!($response);
        }
    )+};
}

calls! {
    etcdserverpb;
    KV Range RangeRequest RangeResponse true linearizable |range| !range.serializable;
    KV Put PutRequest PutResponse false;
    KV DeleteRange DeleteRangeRequest DeleteRangeResponse false;
    KV Txn TxnRequest TxnResponse false;
    KV Compact CompactionRequest CompactionResponse false;
    Watch Watch WatchRequest WatchResponse true;
    Lease LeaseGrant LeaseGrantRequest LeaseGrantResponse true;
    Lease LeaseRevoke LeaseRevokeRequest LeaseRevokeResponse false;
    Lease LeaseKeepAlive LeaseKeepAliveRequest LeaseKeepAliveResponse true;
    Lease LeaseTimeToLive LeaseTimeToLiveRequest LeaseTimeToLiveResponse true;
    Lease LeaseLeases LeaseLeasesRequest LeaseLeasesResponse true linearizable |_| true;
    Cluster MemberAdd MemberAddRequest MemberAddResponse false;
    Cluster MemberRemove MemberRemoveRequest MemberRemoveResponse false;
    Cluster MemberUpdate MemberUpdateRequest MemberUpdateResponse false;
    Cluster MemberPromote MemberPromoteRequest MemberPromoteResponse false;
    Cluster MemberList MemberListRequest MemberListResponse true linearizable |list| list.linearizable;
    Maintenance Alarm AlarmRequest AlarmResponse true;
    Maintenance Status StatusRequest StatusResponse true;
    Maintenance Defragment DefragmentRequest DefragmentResponse false;
    Maintenance HashKV HashKvRequest HashKvResponse true;
    Maintenance Snapshot SnapshotRequest SnapshotResponse false;
    Maintenance MoveLeader MoveLeaderRequest MoveLeaderResponse false;
    Maintenance Downgrade DowngradeRequest DowngradeResponse false;
    Auth Authenticate AuthenticateRequest AuthenticateResponse true linearizable |_| true;
    Auth AuthEnable AuthEnableRequest AuthEnableResponse false;
    Auth AuthDisable AuthDisableRequest AuthDisableResponse false;
    Auth AuthStatus AuthStatusRequest AuthStatusResponse true linearizable |_| true;
    Auth UserAdd AuthUserAddRequest AuthUserAddResponse false;
    Auth UserGet AuthUserGetRequest AuthUserGetResponse true linearizable |_| true;
    Auth UserList AuthUserListRequest AuthUserListResponse true linearizable |_| true;
    Auth UserDelete AuthUserDeleteRequest AuthUserDeleteResponse false;
    Auth UserChangePassword AuthUserChangePasswordRequest AuthUserChangePasswordResponse false;
    Auth UserGrantRole AuthUserGrantRoleRequest AuthUserGrantRoleResponse false;
    Auth UserRevokeRole AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse false;
    Auth RoleAdd AuthRoleAddRequest AuthRoleAddResponse false;
    Auth RoleGet AuthRoleGetRequest AuthRoleGetResponse true linearizable |_| true;
    Auth RoleList AuthRoleListRequest AuthRoleListResponse true linearizable |_| true;
    Auth RoleDelete AuthRoleDeleteRequest AuthRoleDeleteResponse false;
    Auth RoleGrantPermission AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse false;
    Auth RoleRevokePermission AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse false;
}

calls! {
    kontiki;
    Admin ReadMode ReadModeRequest ReadModeResponse true;
    Admin Shards ShardsRequest ShardsResponse true;
    Admin Timeouts TimeoutsRequest TimeoutsResponse true;
    Admin SetTimeouts SetTimeoutsRequest SetTimeoutsResponse true;
    Admin Usage UsageRequest UsageResponse true;
    Admin SetQuota SetQuotaRequest SetQuotaResponse true;
    Admin RemoveQuota RemoveQuotaRequest RemoveQuotaResponse false;
    Admin Quotas QuotasRequest QuotasResponse true;
    Admin Migration MigrationRequest MigrationResponse true;
    Admin Migrate MigrateRequest MigrateResponse true;
    Admin V2Tree V2TreeRequest V2TreeResponse true linearizable |_| true;
}

impl Request for maintenance::DefragmentRequest {
    type Response = etcdserverpb::DefragmentResponse;
    const PATH: &str = etcdserverpb::DefragmentRequest::PATH;
    const IS_REPEATABLE: bool = false;
}

// The table cannot name a response twice.
impl Request for kontiki::SetReadModeRequest {
    type Response = kontiki::ReadModeResponse;
    const PATH: &str = "/kontiki.Admin/SetReadMode";
    const IS_REPEATABLE: bool = true;
}
