//! Requests of clients and the shard's responses. Part of `event`.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::figures::Figures;
use super::sharding::root::{RootQuestion, RootView};
use super::size::request_bytes;
use super::state::migration::{Migration, MigrationRefusal, MigrationStep};
use crate::base::limits::MOVED_BYTES_MAX;
use crate::base::timeouts::{TimeoutPolicy, TimeoutStatus};
use crate::base::{ClusterId, Index, Instant, LeaseId, MemberId, ShardId, Term};
use crate::keyspace::auth::{
    self, AuthError, AuthTable, Permission, Principal, Proof, TokenDigest,
};
use crate::keyspace::quota::{QuotaError, QuotaFigures};
use crate::keyspace::read::cursor::Cursor;
use crate::keyspace::read::events::Event;
use crate::keyspace::read::usage::{UsagePage, UsageScan};
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::{
    DeleteRangeRequest, DeleteRangeResponse, KeyRange, KeyspaceError, PutRequest, PutResponse,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use crate::keyspace::v2;
use crate::keyspace::walk::snapshot_scan::{SnapshotScan, SnapshotScope};
use crate::keyspace::walk::version_scan::{ScanRequest, ScanResponse};
use crate::raft::{Outage, ReadMode};

/// Address of a response: opaque to the shard, returned unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// The core that holds the connection.
    pub core: u32,
    /// The connection's slot on that core.
    pub connection: u32,
    /// Distinguishes successive connections in one slot.
    pub generation: u32,
    /// Distinguishes the requests of one connection.
    pub request: u32,
}

/// One request of a client, checked for form.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    /// Address of the response.
    pub ticket: Ticket,
    /// Time at which the client, or the server's own limit, gives up.
    pub deadline: Instant,
    /// Sender of the request.
    pub caller: Caller,
    /// The request.
    pub request: Request,
    /// Memory that the sender has booked for the response to a write. With zero, the write may get [`Refusal::NeedsRoom`].
    pub booked_bytes: Option<u32>,
    /// Token of [`ClientRequest::make_cancellable`].
    pub interest: Option<Weak<()>>,
    /// Hash of the client's address and user. Large writes take turns by it, and then by connection.
    pub group: u32,
}

// These are as small as a range and a put allow. Box a variant that would make them larger.
const _: () = assert!(size_of::<ClientRequest>() <= 208);
const _: () = assert!(size_of::<WriteRequest>() <= 88);

impl ClientRequest {
    /// Returns a token for the call. Dropping it cancels a large write that still waits for its turn. Unlike a message,
    /// that cannot be lost in a full queue, or overtake the write.
    pub fn make_cancellable(&mut self) -> Arc<()> {
        let token = Arc::new(());
        self.interest = Some(Arc::downgrade(&token));
        token
    }

    /// Returns whether the client has stopped waiting.
    pub(crate) fn is_abandoned(&self, now: Instant) -> bool {
        self.deadline <= now
            || self
                .interest
                .as_ref()
                .is_some_and(|token| token.strong_count() == 0)
    }

    /// Returns the size by which a write takes turns, and zero for other requests. The steps of a migration must keep
    /// their order.
    pub fn write_bytes(&self) -> u64 {
        match &self.request {
            Request::Write(
                write @ (WriteRequest::Put(_)
                | WriteRequest::DeleteRange(_)
                | WriteRequest::Txn(_)
                | WriteRequest::V2(_)),
            ) => request_bytes(write).max(self.booked_bytes.unwrap_or(0).into()),
            _ => 0,
        }
    }

    /// Returns whether this is a renewal or a probe. If overload refused these, leases would end and members be restarted.
    pub fn is_urgent(&self) -> bool {
        match &self.request {
            Request::Write(write) => write.is_renewal(),
            Request::Read(read) => read.is_probe(&self.caller),
            Request::Local(local) => matches!(local, LocalRequest::Status | LocalRequest::Figures),
        }
    }
}

/// Sender of a request, as far as its connection knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// A client without a token or a certificate.
    #[default]
    Anonymous,
    /// A client without a user, whose member has admitted it: by a certificate, or because it demands none.
    Admitted,
    /// This member, for probes and for watches that were permitted before. It may read everything.
    Member,
    /// A client with a simple token. The shard finds the user.
    Token(TokenDigest),
    /// A client with a token that is forged, unknown or too old.
    BadToken,
    /// A client that has proved its name.
    User(Principal),
}

impl Caller {
    /// Returns the user, if one is proved.
    #[must_use]
    pub fn user(&self) -> Option<&Principal> {
        match self {
            Caller::User(user) => Some(user),
            _ => None,
        }
    }

    /// Returns whether only a login gives this caller access, if certificates are optional.
    #[must_use]
    pub fn needs_login(&self) -> bool {
        match self {
            Caller::Admitted | Caller::Member => false,
            Caller::User(user) => user.proof != Proof::Certificate,
            Caller::Anonymous | Caller::Token(_) | Caller::BadToken => true,
        }
    }
}

/// Request of a client to a shard. Its kind decides where it waits, and for what.
#[derive(Clone, Debug)]
pub enum Request {
    /// Read of the committed state, by any member.
    Read(ReadRequest),
    /// Change, evaluated by the leader; other members forward it.
    Write(WriteRequest),
    /// Question about this member itself, or a request that only this member can carry out.
    Local(LocalRequest),
}

/// Read of the committed state.
#[derive(Clone, Debug)]
pub enum ReadRequest {
    /// KV.Range; linearizable unless it says serializable.
    Range(RangeRequest),
    /// KV.Txn with ranges only.
    Txn(TxnRequest),
    /// Next leg of the cursor of an earlier response of this shard.
    Cursor(Box<Cursor>),
    /// Next leg of a scan for Admin.Usage, from this member's own state.
    Usage(Box<UsageScan>),
    /// Leg of a scan for a hash, from this member's own state.
    Versions(ScanRequest),
    /// Cluster.MemberList, linearizable.
    MemberList,
    /// Changes for a watch, from this member's own state.
    Changes(ChangesRequest),
    /// Lease.LeaseLeases, linearizable.
    Leases,
    /// Question about users and roles, linearizable.
    Auth(AuthQuery),
    /// Question of a prefix shard to the root shard of the same member.
    Root(Box<RootQuestion>),
    /// Succeeds if the caller may delete the keys that this shard has of a lease. Linearizable.
    MayRevoke(LeaseId),
    /// Read of the v2 API.
    V2(Box<v2::Read>),
    /// Admin.Migration, linearizable.
    Migration,
}

impl ReadRequest {
    pub(crate) fn is_probe(&self, caller: &Caller) -> bool {
        matches!(
            (self, caller),
            (ReadRequest::Range(_) | ReadRequest::Root(_), Caller::Member)
        )
    }
}

/// Question about users and roles.
#[derive(Clone, Debug)]
pub enum AuthQuery {
    Status,
    Users,
    Roles,
    /// Roles of a user.
    User(String),
    /// Permissions of a role.
    Role(String),
    /// Hash of a user's password, for a login. No message of a client decodes to it.
    Password(String),
}

/// Response to an [`AuthQuery`], or to a change of users and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthResponse {
    Done,
    Status { is_enabled: bool, revision: u64 },
    Names(Vec<String>),
    User(Option<Principal>),
    Permissions(Vec<Permission>),
    Password { hash: Vec<u8>, revision: u64 },
}

/// Question for the committed changes of some keys.
#[derive(Clone, Debug)]
pub struct ChangesRequest {
    /// Main revision of the first change.
    pub from: i64,
    /// [`Changes::next_sub`] of the last response. If it is not zero, the response ends with revision `from`.
    pub from_sub: u32,
    /// Limit of the events' memory. Only a single event may exceed it.
    pub bytes_max: usize,
    /// Keys to look at.
    pub range: KeyRange,
    /// Whether each change comes with the key before it.
    pub with_previous: bool,
    /// Pin of the last response or batch. The changes that it keeps are readable despite a compaction.
    pub pin: Option<Pin>,
}

/// Committed changes, in their order. Either whole revisions, or a part of one revision that exceeds a response.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// The changes.
    pub events: Vec<Event>,
    /// Main revision up to which nothing is missing: the next question begins there.
    pub next: i64,
    /// Zero after a whole revision. Otherwise the events are a part of revision `next`, which continues at this change.
    pub next_sub: u32,
    /// Oldest revision with changes. If the question began below it, there are no events.
    pub floor: i64,
    /// Pin for the next request. It keeps these changes too, because a large revision is read twice.
    pub pin: Option<Pin>,
    /// Users and roles that are not older than the events. `None` while a prefix shard's copy lags.
    pub auth: Option<Arc<AuthTable>>,
    /// User of the caller.
    pub user: Option<Principal>,
}

/// Change of the state, evaluated at the leader's head.
#[derive(Clone, Debug)]
pub enum WriteRequest {
    /// KV.Put.
    Put(PutRequest),
    /// KV.DeleteRange.
    DeleteRange(DeleteRangeRequest),
    /// KV.Txn.
    Txn(TxnRequest),
    /// KV.Compact.
    Compact {
        /// Everything below this main revision becomes unreadable.
        revision: i64,
        /// Answer only when the space is reclaimed.
        physical: bool,
    },
    /// Maintenance.Alarm.
    Alarm(AlarmRequest),
    /// The Lease service, except for LeaseLeases.
    Lease(LeaseRequest),
    /// Cluster.MemberAdd, MemberRemove, MemberPromote and MemberUpdate, and Admin.SetReadMode. Each waits until
    /// the one before is committed.
    Membership(MembershipRequest),
    /// Change of users, roles or quotas.
    Auth(auth::Change),
    /// Maintenance.Downgrade.
    Downgrade(DowngradeRequest),
    /// Succeeds once a prefix shard has followed the present users, roles and floor of the root shard, and the end of this lease.
    CatchUp(LeaseId),
    /// Write of the v2 API.
    V2(Box<v2::Write>),
    /// Admin.Migrate.
    Migrate(Box<MigrationStep>),
}

impl WriteRequest {
    pub(crate) fn is_renewal(&self) -> bool {
        matches!(self, WriteRequest::Lease(LeaseRequest::KeepAlive(_)))
    }
}

/// Request that the member it reached answers by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalRequest {
    /// Maintenance.Status.
    Status,
    /// Cluster.MemberList, as this member knows it.
    MemberList,
    /// Admin.ReadMode.
    ReadMode,
    /// Admin.Timeouts.
    Timeouts,
    /// Maintenance.MoveLeader to this member. Refused unless the member it reached leads.
    MoveLeader(MemberId),
    /// Begins a snapshot with everything that is committed now.
    Snapshot,
    /// A durable checkpoint with everything that is committed now.
    Checkpoint,
    /// Succeeds if the caller has the role root, and does nothing.
    RequireRoot,
    /// User of the caller.
    User,
    /// Admin.Shards.
    Shards,
    /// Admin.Quotas.
    Quotas,
    /// Figures for the metrics.
    Figures,
}

/// Declares conversions from the parts of a request to the whole.
macro_rules! requests {
    ($($part:ty => $request:expr;)+) => {
        $(impl From<$part> for Request {
            fn from(part: $part) -> Request {
                $request(part)
            }
        })+
    };
}

requests! {
    ReadRequest => Request::Read;
    WriteRequest => Request::Write;
    LocalRequest => Request::Local;
    AuthQuery => |query| Request::Read(ReadRequest::Auth(query));
    auth::Change => |change| Request::Write(WriteRequest::Auth(change));
    RangeRequest => |range| Request::Read(ReadRequest::Range(range));
    ChangesRequest => |changes| Request::Read(ReadRequest::Changes(changes));
    PutRequest => |put| Request::Write(WriteRequest::Put(put));
    DeleteRangeRequest => |delete| Request::Write(WriteRequest::DeleteRange(delete));
    LeaseRequest => |lease| Request::Write(WriteRequest::Lease(lease));
    DowngradeRequest => |step| Request::Write(WriteRequest::Downgrade(step));
    AlarmRequest => |alarm| Request::Write(WriteRequest::Alarm(alarm));
    MembershipRequest => |change| Request::Write(WriteRequest::Membership(change));
}

impl From<TxnRequest> for Request {
    /// A transaction that only reads needs no leader and no entry.
    fn from(txn: TxnRequest) -> Request {
        if txn.is_read_only() {
            Request::Read(ReadRequest::Txn(txn))
        } else {
            Request::Write(WriteRequest::Txn(txn))
        }
    }
}

/// Change of the membership, or of the mode of linearizable reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipRequest {
    /// A member joins. It is started with an empty directory and without initial members.
    Add {
        /// Id that no member has or had.
        id: MemberId,
        /// Peer URLs of the new member.
        peer_urls: Vec<String>,
        /// Whether it has no vote until it is promoted.
        is_learner: bool,
    },
    /// A learner joins in place of another member. Once it is in sync, it gets a vote and the other one is removed.
    Replace {
        /// Id that no member has or had.
        id: MemberId,
        /// Peer URLs of the new member.
        peer_urls: Vec<String>,
        /// The member that leaves.
        old: MemberId,
    },
    /// A member leaves for good, told so as soon as that is committed.
    Remove(MemberId),
    /// A learner that is in sync gets a vote.
    Promote(MemberId),
    /// Peers reach a member elsewhere from now on.
    Update {
        /// The member.
        id: MemberId,
        /// In place of all it had.
        peer_urls: Vec<String>,
    },
    /// On what linearizable reads rest from now on, of the whole group.
    ReadMode(ReadMode),
    /// Admin.SetTimeouts.
    Timeouts {
        policy: TimeoutPolicy,
        /// Whether to skip the comparison with the measured delays.
        force: bool,
    },
}

/// Request about leases. The leader alone counts their time, so it answers all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// Lease.LeaseGrant.
    Grant {
        /// Id of the new lease, not zero.
        id: LeaseId,
        /// Time to live, in seconds. The shard raises it to its minimum.
        ttl_seconds: i64,
    },
    /// Lease.LeaseRevoke.
    Revoke(LeaseId),
    /// Lease.LeaseKeepAlive, for several messages of a stream.
    KeepAlive(Vec<LeaseId>),
    /// Lease.LeaseTimeToLive.
    TimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether the response has the keys.
        keys: bool,
    },
}

/// Response to a [`LeaseRequest`], or to a question for all leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseResponse {
    /// A lease was granted.
    Granted {
        /// Id of the lease.
        id: LeaseId,
        /// Time to live, in seconds.
        ttl_seconds: i64,
    },
    /// A lease has ended.
    Revoked,
    /// Leases in the order of the request, each with its time to live in seconds. Zero if there is no such lease.
    KeptAlive(Vec<(LeaseId, i64)>),
    /// Time that is left.
    TimeToLive {
        /// The lease.
        id: LeaseId,
        /// Seconds that are left. None if there is no such lease.
        left_seconds: Option<u64>,
        /// Granted time, in seconds.
        granted_seconds: i64,
        /// Attached keys, in their order.
        keys: Vec<Bytes>,
    },
    /// All leases.
    Leases(Vec<LeaseId>),
}

/// Step of a downgrade. Versions are major and minor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DowngradeRequest {
    /// Succeeds if [`DowngradeRequest::Enable`] would, and changes nothing.
    Validate((u32, u32)),
    /// Lowers the version that the cluster reports, and keeps its feature level from rising.
    Enable((u32, u32)),
    Cancel,
}

/// Request about alarms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmRequest {
    /// List alarms of a kind, or all.
    List(Option<AlarmKind>),
    /// Raise one, for a member.
    Activate(MemberId, AlarmKind),
    /// Clear one, for a member.
    Deactivate(MemberId, AlarmKind),
    /// Raise or clear alarm type NONE: an answer with nothing in it.
    Nothing,
}

/// The alarms etcd knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// A quota or budget is exhausted: only what frees space is accepted.
    NoSpace,
    /// Members disagree about the data.
    Corrupt,
}

/// An alarm that is raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// Member of the alarm.
    pub member: MemberId,
    /// Kind of the alarm.
    pub kind: AlarmKind,
}

/// One answer to one [`ClientRequest`].
#[derive(Clone, Debug)]
pub struct Answer {
    /// From the request.
    pub ticket: Ticket,
    /// Time at which the shard began to work on the request: the end of its wait in queues.
    pub begun: Instant,
    /// Time at which the shard responded.
    pub ended: Instant,
    /// For the response header.
    pub header: Header,
    /// The answer itself.
    pub result: Result<Response, Refusal>,
}

// A response is moved about ten times on its way to the client. Box a variant that would exceed this.
const _: () = assert!(size_of::<Answer>() <= MOVED_BYTES_MAX);

impl Answer {
    /// Returns the response to a request that has reached no shard.
    pub fn refused(ticket: Ticket, refusal: Refusal) -> Answer {
        Answer {
            ticket,
            begun: Instant::default(),
            ended: Instant::default(),
            header: Header::default(),
            result: Err(refusal),
        }
    }
}

/// The parts of etcd's ResponseHeader that vary; ids are the same for every answer of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// Main revision: of this write, or the current one when nothing was written, or the one a read ran at.
    pub revision: i64,
    /// The member's current term.
    pub term: Term,
}

/// Parts that a snapshot is made of.
#[derive(Clone, Debug)]
pub struct BackupSource {
    pub scope: SnapshotScope,
    pub scan: Box<SnapshotScan>,
    /// Term of the scope's index.
    pub term: Term,
    pub auth: Arc<AuthTable>,
    /// Whether `auth` is a prefix shard's copy of the root shard's users and roles. It is not older than the keys.
    pub has_root_auth: bool,
    pub migration: Migration,
    /// See [`HistoryId::founding`](crate::base::HistoryId::founding).
    pub founding: u64,
}

/// Response of a shard.
#[derive(Clone, Debug)]
pub enum Response {
    /// To a range.
    Range(RangeResponse),
    /// To [`ReadRequest::Usage`].
    Usage(UsagePage),
    /// To [`ReadRequest::Versions`].
    Versions(Box<ScanResponse>),
    /// To a put.
    Put(PutResponse),
    /// To a deletion.
    DeleteRange(DeleteRangeResponse),
    /// To a transaction.
    Txn(TxnResponse),
    /// To a compaction.
    Compact,
    /// To a status request.
    Status(Box<Status>),
    /// To a member list.
    MemberList(Vec<Member>),
    /// To an alarm request.
    Alarm(Vec<Alarm>),
    /// To [`MembershipRequest::Add`].
    MemberAdded {
        /// The new one.
        member: Box<Member>,
        /// All, with the new one.
        members: Vec<Member>,
    },
    /// To every other change of the membership: the members after it.
    MembersChanged(Vec<Member>),
    /// To a request to move the leader: it leads.
    LeaderMoved,
    /// To a question on what linearizable reads rest, or to a change of that.
    ReadMode(ReadMode),
    Timeouts(Box<TimeoutStatus>),
    TimeoutsSet,
    /// To a question for changes.
    Changes(Box<Changes>),
    /// To a request about leases.
    Lease(LeaseResponse),
    /// To [`LocalRequest::Snapshot`].
    Snapshot(Box<BackupSource>),
    /// Index of a durable checkpoint.
    Checkpoint(Index),
    /// To a request about users and roles.
    Auth(AuthResponse),
    /// To a request that only succeeds or fails.
    Permitted,
    /// To [`ReadRequest::Root`].
    Root(Box<RootView>),
    /// To [`LocalRequest::Shards`], in the order of the ids.
    Shards(Vec<ShardStatus>),
    /// To [`LocalRequest::Quotas`], in the order of the prefixes.
    Quotas(Vec<QuotaFigures>),
    /// To a step of a downgrade: the version of the cluster before it.
    Downgrade((u32, u32)),
    /// To a request for figures.
    Figures(Box<Figures>),
    /// To a request of the v2 API.
    V2(Box<v2::Reply>),
    /// To [`ReadRequest::Migration`], with the compacted revision.
    Migration {
        migration: Migration,
        floor: i64,
    },
}

/// A member's view of a shard.
#[derive(Clone, Debug)]
pub struct ShardStatus {
    pub id: ShardId,
    /// Empty for the root shard.
    pub prefix: String,
    pub figures: Figures,
}

/// A member's own view of itself and the cluster.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Bytes the keyspace holds.
    pub db_size_bytes: i64,
    /// Bytes of them that are reachable.
    pub db_size_in_use_bytes: i64,
    /// The limit in force, in bytes.
    pub db_size_quota_bytes: i64,
    /// Leader, zero for none.
    pub leader: MemberId,
    /// Highest committed index.
    pub raft_index: u64,
    /// Current term.
    pub raft_term: u64,
    /// Highest applied index.
    pub raft_applied_index: u64,
    /// Alarms that are raised.
    pub alarms: Vec<Alarm>,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Whether no majority may count on this member: its log is being rebuilt, or its directory is not confirmed.
    pub lacks_vote: bool,
    /// Whether a downgrade is enabled.
    pub is_downgraded: bool,
}

/// One member as the committed membership knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Id of the member.
    pub id: MemberId,
    /// Name; empty until the member has started.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

/// Why a shard refuses a request. `rpc/status.rs` turns each into etcd's code and text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The keyspace says no.
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// Leadership was lost before there was an entry: the request has no effect.
    #[error("leader changed")]
    LeaderChanged,
    /// The deadline passed; a write may or may not take effect.
    #[error("request timed out")]
    TimedOut,
    /// The deadline passed before there was a leader: nothing was begun. The client of another member hears
    /// [`Refusal::TimedOut`] of it.
    #[error("request timed out while waiting for a leader")]
    NoLeaderInTime,
    /// The deadline passed, as for [`Refusal::TimedOut`], and this may be why. The client of another member
    /// hears only that.
    #[error("request timed out, possibly due to a leader failure or a lost connection")]
    TimedOutBy(Outage),
    /// A queue is full.
    #[error("too many requests")]
    TooManyRequests,
    /// The write has not begun. Its sender is to book this many bytes for the response, and send it again.
    #[error("the response needs {0} bytes")]
    NeedsRoom(u32),
    /// The quota, the memory budget or the disk is exhausted.
    #[error("database space exceeded")]
    NoSpace,
    /// The corrupt alarm is raised.
    #[error("corrupt cluster")]
    Corrupt,
    /// The files of this leader are deleted.
    #[error(
        "the files of this member were deleted, so it accepts no writes. Keep it running, because it may hold the last \
         copy of the data, and follow `kontiki explain`"
    )]
    FilesDeleted,
    /// The encoded entry would be larger than the log accepts.
    #[error("request is too large")]
    TooLarge,
    /// The target of a downgrade is not the minor version before the cluster's.
    #[error("invalid downgrade target")]
    DowngradeTarget,
    /// A downgrade is enabled already.
    #[error("a downgrade is already in progress")]
    Downgraded,
    /// The keys of the request lie in these two shards, and perhaps in more.
    #[error("the keys span the shards {0} and {1}")]
    SpansShards(ShardId, ShardId),
    /// The leader failed between the start of this forwarded write and its entry. A leader sends this in advance, and the
    /// member with the client uses it only in that case.
    #[error(
        "the leader failed while it evaluated this request, so the request was not sent to the next leader. Nothing was \
         written: check the log of the failed leader before you retry"
    )]
    LeaderFailedInEvaluation,
    /// A forwarded transaction has changed nothing, and its response is large. The follower builds that response at the
    /// revision in the header. No client gets this.
    #[error("the response is to be built by the follower")]
    RespondLocally,
    /// The leader has measured delays that a new timeout does not cover.
    #[error(
        "the election timeout is too short for the measured round trips and syncs, or for the kernel's retransmission timeout"
    )]
    TimeoutTooShort,
    /// A requested checkpoint could not be written.
    #[error(
        "this member cannot write a checkpoint; its log has the cause. Free disk space, and try again"
    )]
    NoCheckpoint,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
    /// The membership, or the leadership, cannot be changed so.
    #[error(transparent)]
    Membership(#[from] MembershipRefusal),
    /// The caller lacks a permission, or users and roles cannot be changed so.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The phase of a migration does not allow this.
    #[error(transparent)]
    Migration(#[from] MigrationRefusal),
    /// The write exceeds the quota of a prefix, or the quotas cannot be changed so. No member retries it.
    #[error(transparent)]
    Quota(Box<QuotaError>),
}

impl From<QuotaError> for Refusal {
    fn from(error: QuotaError) -> Refusal {
        Refusal::Quota(Box::new(error))
    }
}

impl Refusal {
    /// Whether what is refused like this has had no effect and never will: it may be asked for again, elsewhere too.
    #[must_use]
    pub fn is_without_effect(&self) -> bool {
        matches!(
            self,
            Refusal::LeaderChanged | Refusal::TooManyRequests | Refusal::Stopped
        )
    }
}

/// Why a change of the membership, or of the leader, is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefusal {
    /// No member has this id.
    #[error("member not found")]
    NotFound,
    /// A member has this id, or had it before it was removed.
    #[error("the member id is used")]
    Exists,
    /// Another member has one of these URLs.
    #[error("a peer URL is used")]
    PeerUrlExists,
    /// There are as many learners as there may be.
    #[error("too many learners")]
    TooManyLearners,
    /// There are as many members as there may be.
    #[error("too many members")]
    TooMany,
    /// Only learners are promoted.
    #[error("not a learner")]
    NotLearner,
    /// The learner is too far behind, or silent.
    #[error("the learner is not in sync")]
    LearnerNotReady,
    /// Fewer than a majority of the voters after the change would be members that have started.
    #[error("not enough started members")]
    NotEnoughStarted,
    /// Fewer than a majority of the voters after the change are reachable.
    #[error("too few voters are reachable")]
    Unhealthy,
    /// Only the leader hands over.
    #[error("this member does not lead")]
    NotLeader,
    /// The target has no vote.
    #[error("the member cannot lead")]
    BadTransferee,
    /// The target did not take the lead in time.
    #[error("the transfer took too long")]
    TransferTimedOut,
}

/// Ids a shard puts into its answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub member: MemberId,
}
