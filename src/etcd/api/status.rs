//! Errors that a client can see: gRPC's codes, etcd's texts, and the table from refusals to them.
//!
//! Clients compare the text and decide on retries by the code, so both are exact. No other module knows these texts.

use std::borrow::Cow;

use kontiki_engine::keyspace::auth::AuthError;
use kontiki_engine::keyspace::quota::QuotaError;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::raft::Outage;
use kontiki_engine::shard::event::{MembershipRefusal, Refusal};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

/// ASCII bytes that a `grpc-message` trailer escapes.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Status codes of gRPC that this server sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Success.
    Ok = 0,
    /// The client has ended the call.
    Canceled = 1,
    /// An error without a better code in etcd.
    Unknown = 2,
    /// The request can never succeed as it is.
    InvalidArgument = 3,
    /// The deadline of the client has passed.
    DeadlineExceeded = 4,
    /// The named object does not exist.
    NotFound = 5,
    /// The caller lacks a permission.
    PermissionDenied = 7,
    /// A limit was reached.
    ResourceExhausted = 8,
    /// The state of the system does not allow it.
    FailedPrecondition = 9,
    /// The revision is not readable.
    OutOfRange = 11,
    /// The method does not exist.
    Unimplemented = 12,
    /// The framing or the message is invalid.
    Internal = 13,
    /// The client may retry, perhaps elsewhere.
    Unavailable = 14,
    /// The data is damaged.
    DataLoss = 15,
    /// The token is invalid.
    Unauthenticated = 16,
}

impl Code {
    /// All of them, by number.
    pub const ALL: [Code; 15] = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
    ];

    /// Returns the code as the `grpc-status` trailer has it.
    #[must_use]
    pub fn header(self) -> &'static str {
        match self {
            Code::Ok => "0",
            Code::Canceled => "1",
            Code::Unknown => "2",
            Code::InvalidArgument => "3",
            Code::DeadlineExceeded => "4",
            Code::NotFound => "5",
            Code::PermissionDenied => "7",
            Code::ResourceExhausted => "8",
            Code::FailedPrecondition => "9",
            Code::OutOfRange => "11",
            Code::Unimplemented => "12",
            Code::Internal => "13",
            Code::Unavailable => "14",
            Code::DataLoss => "15",
            Code::Unauthenticated => "16",
        }
    }
}

/// Status of a call: a code, and the text that clients compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Code of the status.
    pub code: Code,
    /// Exact text.
    pub message: Cow<'static, str>,
}

/// Declares the fixed statuses: name, code and text.
macro_rules! statuses {
    ($($(#[$meta:meta])* $name:ident = $code:ident, $text:literal;)*) => {
        $($(#[$meta])* pub const $name: Status = Status {
            code: Code::$code,
            message: Cow::Borrowed($text),
        };)*
    };
}

statuses! {
    /// Success.
    OK = Ok, "";
    /// The target of a downgrade is no version.
    DOWNGRADE_FORMAT = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The target of a downgrade is not the minor version before the cluster's.
    DOWNGRADE_TARGET = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// A second downgrade.
    DOWNGRADED = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// A step of a downgrade outside the enumeration.
    UNKNOWN_ACTION = Unknown, "etcdserver: unknown method";
    /// An empty key where one is needed.
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` on an absent key; also an operation without a variant.
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` together with a value.
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` together with a lease.
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    /// More operations than `--max-txn-ops` allows at this depth.
    TOO_MANY_OPERATIONS = InvalidArgument, "etcdserver: too many operations in txn request";
    /// A key put twice, or put and deleted, in one transaction.
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// `client-api-version` is not UTF-8.
    INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    /// A sort order or target outside the enumeration.
    INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    /// The encoded request exceeds `--max-request-bytes`.
    REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    /// RangeStream with an order it cannot page in.
    STREAM_SORT = Unimplemented, "RangeStream does not support custom sort orders";
    /// RangeStream with a revision bound.
    STREAM_FILTER = Unimplemented, "RangeStream does not support revision filters";
    /// The number names no read mode.
    UNKNOWN_READ_MODE = InvalidArgument, "kontiki: invalid read mode: use INDEX or LEASE";
    /// The metadata `kontiki-shard` names no shard of this cluster.
    NO_SUCH_SHARD = InvalidArgument, "kontiki: there is no such shard";
    /// A snapshot or a hash would cover only the root shard, and its client has not asked for that.
    NO_SHARD_NAMED = FailedPrecondition, "kontiki: this cluster has several shards, and a snapshot or hash covers only one. \
        `kontiki backup` saves all shards, and `kontiki ctl endpoint hashkv` hashes all. For a single shard, use \
        `kontiki ctl --shard N`, or the gRPC metadata kontiki-shard";
    /// The lease does not exist.
    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    /// A lease has the id.
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    /// More than 9,000,000,000 seconds.
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";
    /// Below the compacted revision.
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// Above the current revision.
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The quota is used up.
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// A queue is full, or a memory budget is used up. etcd declares it as ResourceExhausted, which is lost on the wire.
    TOO_MANY_REQUESTS = Unknown, "etcdserver: too many requests";
    /// The writes of a prefix exceed the rate of its quota.
    RATE_EXCEEDED = ResourceExhausted, "etcdserver: too many requests";
    /// A limit of a quota is below -1.
    NEGATIVE_LIMIT = InvalidArgument, "kontiki: a limit must be zero or more, or -1 for none";
    /// No leader is known.
    NO_LEADER = Unavailable, "etcdserver: no leader";
    /// No leader is known for a Go client's renewals. With etcd's text, that client would end sessions that require a leader.
    RENEW_ELSEWHERE = Unavailable, "kontiki: this member cannot reach a leader: renew the lease at another endpoint";
    /// The entry was replaced by another leader's.
    LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    /// The member is stopping.
    STOPPED = Unavailable, "etcdserver: server stopped";
    /// The server's own limit has passed.
    TIMED_OUT = Unavailable, "etcdserver: request timed out";
    /// The server's own limit has passed, and this member was elected soon after the request came in.
    TIMED_OUT_LEADER_FAILED = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The server's own limit has passed, and connections between members were closed meanwhile.
    TIMED_OUT_CONNECTION_LOST = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// Members disagree about the data.
    CORRUPT = DataLoss, "etcdserver: corrupt cluster";
    /// The client's deadline has passed; or, as in etcd, the server's own limit without a leader.
    DEADLINE_EXCEEDED = DeadlineExceeded, "context deadline exceeded";
    /// The health service does not know the name.
    UNKNOWN_HEALTH_SERVICE = NotFound, "unknown service";
    /// The client closed the stream before a message.
    NO_MESSAGE = Unknown, "EOF";
    /// The client closed the stream inside a message.
    TRUNCATED_MESSAGE = Unknown, "unexpected EOF";
    /// Peer URLs that are missing or malformed, or that this version cannot connect to.
    BAD_MEMBER_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// No member has the id.
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    /// A member has the id, or had it.
    MEMBER_EXISTS = FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member has one of the URLs.
    PEER_URL_EXISTS = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// Learners accept few calls.
    NOT_FOR_LEARNERS = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// There are as many learners as `--max-learners` allows.
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// There are as many members as this server supports. etcd has no such limit.
    TOO_MANY_MEMBERS = FailedPrecondition, "etcdserver: too many members in cluster";
    /// Only learners are promoted.
    NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner lags, or is silent.
    LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// Too few voters would have started after the change. etcd sends no better code.
    NOT_ENOUGH_STARTED = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// Too few voters would be connected after the change.
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    /// Only the leader hands over.
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    /// Only voters can lead.
    BAD_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    /// The target did not take over in time.
    TRANSFER_TIMED_OUT = Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// The key of a waiting call is gone, mostly because its lease has ended. The errors of locks and elections have no
    /// better code in etcd.
    LOCK_SESSION_EXPIRED = Unknown, "mutex: session is expired";
    /// The election has no candidate.
    NOT_ELECTED = Unknown, "election: no leader";
    /// The caller does not lead any more.
    ELECTION_LOST = Unknown, "election: not leader";
    /// A request of a leader does not say which one.
    LEADER_NOT_PROVIDED = Unknown, "\"leader\" field must be provided";
    /// The listener is one for pages.
    NO_CALLS_HERE = Unimplemented, "kontiki: this port does not serve gRPC: use one of --listen-client-urls";
    /// The core has no memory for this response as JSON.
    TOO_LARGE_FOR_JSON = ResourceExhausted, "kontiki: this response as JSON exceeds the memory budget: set a limit, or use gRPC";
    /// The response to a write was dropped. Clients must not take it for a rejection, so no error of etcd fits.
    OUTCOME_UNKNOWN = Unknown, "kontiki: outcome unknown: the write may have been applied, but its response cannot be delivered; read the keys before you retry";
    /// A grant without a permission.
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    /// bcrypt would ignore a part of the password.
    PASSWORD_TOO_LONG = Unknown, "bcrypt: password length exceeds 72 bytes";
    /// This member has only the public key of signed tokens.
    VERIFY_ONLY = Unknown, "auth: token signing attempted with verify-only key";
    /// The kernel has refused random bytes for a salt or a token.
    NO_RANDOM = Internal, "cannot read random bytes";
    /// A message is compressed, and the headers do not say how.
    COMPRESSED_WITHOUT_ENCODING = Internal, "grpc: compressed flag set with identity or empty encoding";
    /// Each attempt of a hash was ended.
    HASH_INTERRUPTED = ResourceExhausted, "kontiki: the hash was interrupted repeatedly, because writes needed the memory of compacted \
        versions or the member replaced its data. Try again at a time of fewer writes, or raise --memory-budget-bytes";
    /// The shard's response does not fit the request.
    WRONG_ANSWER = Internal, "internal error: the response does not match the request";
}

impl From<Refusal> for Status {
    /// Returns the status for a refusal of a shard.
    fn from(refusal: Refusal) -> Status {
        match refusal {
            Refusal::Keyspace(KeyspaceError::KeyNotFound) => KEY_NOT_FOUND,
            Refusal::Keyspace(KeyspaceError::LeaseNotFound) => LEASE_NOT_FOUND,
            Refusal::Keyspace(KeyspaceError::LeaseExists) => LEASE_EXISTS,
            Refusal::Keyspace(KeyspaceError::Compacted) => COMPACTED,
            Refusal::Keyspace(KeyspaceError::FutureRevision) => FUTURE_REVISION,
            Refusal::Keyspace(KeyspaceError::Limit(limit)) => {
                Status::new(Code::ResourceExhausted, format!("kontiki: {limit}"))
            }
            Refusal::NoLeader => NO_LEADER,
            Refusal::LeaderChanged => LEADER_CHANGED,
            Refusal::TimedOut => TIMED_OUT,
            Refusal::DowngradeTarget => DOWNGRADE_TARGET,
            Refusal::Downgraded => DOWNGRADED,
            Refusal::SpansShards(..)
            | Refusal::Migration(_)
            | Refusal::TimeoutTooShort
            | Refusal::FilesDeleted
            | Refusal::NoCheckpoint => {
                Status::new(Code::FailedPrecondition, format!("kontiki: {refusal}"))
            }
            Refusal::LeaderFailedInEvaluation => {
                Status::new(Code::Unknown, format!("kontiki: {refusal}"))
            }
            Refusal::NoLeaderInTime => DEADLINE_EXCEEDED,
            Refusal::TimedOutBy(Outage::LeaderFailed) => TIMED_OUT_LEADER_FAILED,
            Refusal::TimedOutBy(Outage::ConnectionLost) => TIMED_OUT_CONNECTION_LOST,
            Refusal::TooManyRequests | Refusal::NeedsRoom(_) | Refusal::RespondLocally => {
                TOO_MANY_REQUESTS
            }
            Refusal::NoSpace => NO_SPACE,
            Refusal::Corrupt => CORRUPT,
            Refusal::TooLarge | Refusal::Keyspace(KeyspaceError::TooLarge) => REQUEST_TOO_LARGE,
            Refusal::Keyspace(KeyspaceError::Mismatch) => {
                Status::new(Code::DataLoss, format!("kontiki: {refusal}"))
            }
            Refusal::Stopped => STOPPED,
            Refusal::Membership(refusal) => refusal.into(),
            Refusal::Auth(error) => error.into(),
            Refusal::Quota(error) => (*error).into(),
        }
    }
}

impl From<QuotaError> for Status {
    fn from(error: QuotaError) -> Status {
        let code = match error {
            QuotaError::Rate => return RATE_EXCEEDED,
            QuotaError::Bytes { .. } | QuotaError::Keys { .. } | QuotaError::TooMany => {
                Code::ResourceExhausted
            }
            QuotaError::Length => Code::InvalidArgument,
            QuotaError::NotFound { .. } => Code::NotFound,
            QuotaError::Nested { .. } | QuotaError::Level { .. } => Code::FailedPrecondition,
        };
        Status::new(code, format!("kontiki: {error}"))
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Status {
        use Code::{FailedPrecondition, InvalidArgument};
        let (code, text) = match error {
            AuthError::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
            AuthError::InvalidToken => (Code::Unauthenticated, "etcdserver: invalid auth token"),
            AuthError::OldRevision => {
                (InvalidArgument, "etcdserver: revision of auth store is old")
            }
            AuthError::Denied => (Code::PermissionDenied, "etcdserver: permission denied"),
            AuthError::NotEnabled => (
                FailedPrecondition,
                "etcdserver: authentication is not enabled",
            ),
            AuthError::LoginFailed => (
                InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            AuthError::NoPassword => (
                Code::Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            AuthError::NoRootUser => (FailedPrecondition, "etcdserver: root user does not exist"),
            AuthError::NoRootRole => (
                FailedPrecondition,
                "etcdserver: root user does not have root role",
            ),
            AuthError::UserExists => (FailedPrecondition, "etcdserver: user name already exists"),
            AuthError::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
            AuthError::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
            AuthError::RoleExists => (FailedPrecondition, "etcdserver: role name already exists"),
            AuthError::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
            AuthError::RoleNotGranted => (
                FailedPrecondition,
                "etcdserver: role is not granted to the user",
            ),
            AuthError::PermissionNotGranted => (
                FailedPrecondition,
                "etcdserver: permission is not granted to the role",
            ),
            AuthError::InvalidChange => (InvalidArgument, "etcdserver: invalid auth management"),
            AuthError::TooManyLookups => {
                return Status::new(Code::ResourceExhausted, format!("kontiki: {error}"));
            }
            AuthError::TooMany => (
                Code::ResourceExhausted,
                "kontiki: too many users, roles or permissions",
            ),
        };
        Status {
            code,
            message: Cow::Borrowed(text),
        }
    }
}

impl From<MembershipRefusal> for Status {
    fn from(refusal: MembershipRefusal) -> Status {
        match refusal {
            MembershipRefusal::NotFound => MEMBER_NOT_FOUND,
            MembershipRefusal::Exists => MEMBER_EXISTS,
            MembershipRefusal::PeerUrlExists => PEER_URL_EXISTS,
            MembershipRefusal::TooManyLearners => TOO_MANY_LEARNERS,
            MembershipRefusal::TooMany => TOO_MANY_MEMBERS,
            MembershipRefusal::NotLearner => NOT_LEARNER,
            MembershipRefusal::LearnerNotReady => LEARNER_NOT_READY,
            MembershipRefusal::NotEnoughStarted => NOT_ENOUGH_STARTED,
            MembershipRefusal::Unhealthy => UNHEALTHY,
            MembershipRefusal::NotLeader => NOT_LEADER,
            MembershipRefusal::BadTransferee => BAD_TRANSFEREE,
            MembershipRefusal::TransferTimedOut => TRANSFER_TIMED_OUT,
        }
    }
}

impl Status {
    /// Returns a status with a text of its own.
    #[must_use]
    pub fn new(code: Code, message: String) -> Status {
        Status {
            code,
            message: Cow::Owned(message),
        }
    }

    /// Returns the status for a message that is too large.
    #[must_use]
    pub fn message_too_large(size: u64, limit: u64) -> Status {
        Status::new(
            Code::ResourceExhausted,
            format!("grpc: received message larger than max ({size} vs. {limit})"),
        )
    }

    /// Returns the status for an unknown service.
    #[must_use]
    pub fn unknown_service(service: &str) -> Status {
        Status::new(Code::Unimplemented, format!("unknown service {service}"))
    }

    /// Returns the status for an unknown method.
    #[must_use]
    pub fn unknown_method(service: &str, method: &str) -> Status {
        Status::new(
            Code::Unimplemented,
            format!("unknown method {method} for service {service}"),
        )
    }

    /// Returns the text as the `grpc-message` trailer has it: the percent sign, and everything but printable ASCII, as
    /// `%XX`. None for an empty text.
    #[must_use]
    pub fn message_header(&self) -> Option<Cow<'_, str>> {
        if self.message.is_empty() {
            return None;
        }
        Some(utf8_percent_encode(&self.message, ESCAPED).into())
    }
}

/// Decodes the text of a `grpc-message` trailer. A percent sign that begins no byte stands for itself.
#[must_use]
pub fn message_text(header: &[u8]) -> String {
    percent_decode(header).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the trailer is readable ASCII whatever the text holds, and decodes to the text.
    #[test]
    fn messages_are_percent_encoded() {
        let check = |text: &str, expected: Option<&str>| {
            let status = Status::new(Code::Internal, text.to_owned());
            let header = status.message_header();
            assert_eq!(header.as_deref(), expected);
            let header = header.unwrap_or_default();
            assert_eq!(message_text(header.as_bytes()), text);
        };
        check("", None);
        check(
            "etcdserver: key not found",
            Some("etcdserver: key not found"),
        );
        check("100%\n", Some("100%25%0A"));
        check("\u{e9}~\u{7f}", Some("%C3%A9~%7F"));
        // Texts that this server would not send.
        assert_eq!(message_text(b"%4a%zz%4%"), "J%zz%4%");
        assert_eq!(message_text(b"%ff"), "\u{fffd}");
        let fixed = KEY_NOT_FOUND.message_header().unwrap();
        assert_eq!(fixed, "etcdserver: key not found");
    }

    /// Goal: codes and texts are the ones clients compare.
    #[test]
    fn refusals_become_etcd_errors() {
        let check = |refusal: Refusal, code: u8, text: &str| {
            let status = Status::from(refusal);
            assert_eq!((status.code as u8, &*status.message), (code, text));
            assert_eq!(status.code.header(), code.to_string());
        };
        let keyspace = Refusal::Keyspace;
        check(
            keyspace(KeyspaceError::KeyNotFound),
            3,
            "etcdserver: key not found",
        );
        check(
            keyspace(KeyspaceError::LeaseNotFound),
            5,
            "etcdserver: requested lease not found",
        );
        check(
            keyspace(KeyspaceError::Compacted),
            11,
            "etcdserver: mvcc: required revision has been compacted",
        );
        check(
            keyspace(KeyspaceError::FutureRevision),
            11,
            "etcdserver: mvcc: required revision is a future revision",
        );
        check(Refusal::NoLeader, 14, "etcdserver: no leader");
        check(Refusal::LeaderChanged, 14, "etcdserver: leader changed");
        check(Refusal::TimedOut, 14, "etcdserver: request timed out");
        check(Refusal::NoLeaderInTime, 4, "context deadline exceeded");
        check(
            Refusal::TimedOutBy(Outage::LeaderFailed),
            14,
            "etcdserver: request timed out, possibly due to previous leader failure",
        );
        check(
            Refusal::TimedOutBy(Outage::ConnectionLost),
            14,
            "etcdserver: request timed out, possibly due to connection lost",
        );
        check(Refusal::TooManyRequests, 2, "etcdserver: too many requests");
        check(
            Refusal::NoSpace,
            8,
            "etcdserver: mvcc: database space exceeded",
        );
        check(Refusal::Corrupt, 15, "etcdserver: corrupt cluster");
        check(Refusal::TooLarge, 3, "etcdserver: request is too large");
        check(Refusal::Stopped, 14, "etcdserver: server stopped");
        let membership = |refusal, code, text| check(Refusal::Membership(refusal), code, text);
        use MembershipRefusal as No;
        membership(No::NotFound, 5, "etcdserver: member not found");
        membership(No::Exists, 9, "etcdserver: member ID already exist");
        membership(No::PeerUrlExists, 9, "etcdserver: Peer URLs already exists");
        membership(
            No::TooManyLearners,
            9,
            "etcdserver: too many learner members in cluster",
        );
        membership(
            No::NotLearner,
            9,
            "etcdserver: can only promote a learner member",
        );
        membership(
            No::LearnerNotReady,
            9,
            "etcdserver: can only promote a learner member which is in sync with leader",
        );
        membership(
            No::NotEnoughStarted,
            2,
            "etcdserver: re-configuration failed due to not enough started members",
        );
        membership(No::Unhealthy, 14, "etcdserver: unhealthy cluster");
        membership(No::NotLeader, 9, "etcdserver: not leader");
        membership(No::BadTransferee, 9, "etcdserver: bad leader transferee");
        membership(
            No::TransferTimedOut,
            2,
            "etcdserver: request timed out, leader transfer took too long",
        );
    }
}
