//! Forwarded writes and their responses: etcd's messages, with what members add to them.

use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::{Index, Term};
use kontiki_engine::frame::access;
use kontiki_engine::keyspace::auth::{AuthError, Principal, Proof};
use kontiki_engine::keyspace::quota::QuotaError;
use kontiki_engine::keyspace::request::KeyspaceError;
use kontiki_engine::keyspace::write::copy::CopyError;
use kontiki_engine::keyspace::write::txn::WriteLimit;
use kontiki_engine::shard::event::{
    ForwardRange, Header, MembershipRefusal, MigrationRefusal, PeerMessage, Refusal, Response,
    WriteRequest,
};
use kontiki_etcd::api::forward::{decode_response, decode_write, encode_response, encode_write};
use rkyv::rancor::Failure;
use rkyv::{Archive, Serialize};

use super::WireError;
use super::mirror::{Decode, ToMirror, mirror, text};

/// A client's write on its way to the leader.
#[derive(Archive, Serialize)]
pub(super) struct Forward {
    request: u64,
    patience_nanos: u64,
    term: Option<u64>,
    path: Bytes,
    message: Bytes,
}

/// A [`Forward`] whose client has proved to be a user.
#[derive(Archive, Serialize)]
pub(super) struct UserForward {
    forward: Forward,
    name: Vec<u8>,
    proof: StoredProof,
}

mirror! { enum StoredProof for Proof { Certificate, SimpleToken(revision: u64), SignedToken(revision: u64) } }

mirror! {
    struct Range for ForwardRange {
        term: u64,
        first: u64,
        end: u64,
    }
}

/// Response to a query for the overdue forwards of a [`Range`].
#[derive(Archive, Serialize)]
pub(super) struct Closed {
    range: Range,
    index: u64,
}

impl Closed {
    pub(super) fn new(range: &ForwardRange, index: Index) -> Closed {
        Closed {
            range: range.to_mirror(),
            index: index.0,
        }
    }

    pub(super) fn decode(archive: &[u8]) -> Result<PeerMessage, WireError> {
        let closed = access::<Closed>(archive)?;
        Ok(PeerMessage::ForwardsClosed {
            range: closed.range.decode()?,
            index: Index(closed.index.to_native()),
        })
    }
}

/// Response to a [`Forward`].
#[derive(Archive, Serialize)]
pub(super) struct Forwarded {
    request: u64,
    index: u64,
    revision: i64,
    term: u64,
    outcome: Outcome,
}

#[derive(Archive, Serialize)]
enum Outcome {
    Response {
        path: Bytes,
        message: Bytes,
    },
    Refused(u8),
    /// Only from feature level 14 on.
    Quota(Box<QuotaError>),
}

/// Numbers of refusals. A number is never used again for another one.
const REFUSALS: [(u8, Refusal); 65] = [
    (1, Refusal::NoLeader),
    (2, Refusal::LeaderChanged),
    (3, Refusal::TimedOut),
    (4, Refusal::TooManyRequests),
    (5, Refusal::NoSpace),
    (6, Refusal::Corrupt),
    (7, Refusal::TooLarge),
    (8, Refusal::Stopped),
    (10, Refusal::DowngradeTarget),
    (11, Refusal::Downgraded),
    (12, Refusal::LeaderFailedInEvaluation),
    (13, Refusal::TimeoutTooShort),
    (14, Refusal::RespondLocally),
    (20, Refusal::Keyspace(KeyspaceError::KeyNotFound)),
    (21, Refusal::Keyspace(KeyspaceError::LeaseNotFound)),
    (22, Refusal::Keyspace(KeyspaceError::Compacted)),
    (23, Refusal::Keyspace(KeyspaceError::FutureRevision)),
    (24, Refusal::Keyspace(KeyspaceError::LeaseExists)),
    (
        25,
        Refusal::Keyspace(KeyspaceError::Limit(WriteLimit::Keys)),
    ),
    (
        26,
        Refusal::Keyspace(KeyspaceError::Limit(WriteLimit::ResponseBytes)),
    ),
    (
        27,
        Refusal::Keyspace(KeyspaceError::Limit(WriteLimit::LeaseKeys)),
    ),
    (28, Refusal::Keyspace(KeyspaceError::Mismatch)),
    (40, Refusal::Membership(MembershipRefusal::NotFound)),
    (41, Refusal::Membership(MembershipRefusal::Exists)),
    (42, Refusal::Membership(MembershipRefusal::PeerUrlExists)),
    (43, Refusal::Membership(MembershipRefusal::TooManyLearners)),
    (44, Refusal::Membership(MembershipRefusal::TooMany)),
    (45, Refusal::Membership(MembershipRefusal::NotLearner)),
    (46, Refusal::Membership(MembershipRefusal::LearnerNotReady)),
    (47, Refusal::Membership(MembershipRefusal::NotEnoughStarted)),
    (48, Refusal::Membership(MembershipRefusal::Unhealthy)),
    (49, Refusal::Membership(MembershipRefusal::NotLeader)),
    (50, Refusal::Membership(MembershipRefusal::BadTransferee)),
    (51, Refusal::Membership(MembershipRefusal::TransferTimedOut)),
    (60, Refusal::Auth(AuthError::UserEmpty)),
    (61, Refusal::Auth(AuthError::InvalidToken)),
    (62, Refusal::Auth(AuthError::OldRevision)),
    (63, Refusal::Auth(AuthError::Denied)),
    (64, Refusal::Auth(AuthError::NotEnabled)),
    (65, Refusal::Auth(AuthError::LoginFailed)),
    (66, Refusal::Auth(AuthError::NoPassword)),
    (67, Refusal::Auth(AuthError::NoRootUser)),
    (68, Refusal::Auth(AuthError::NoRootRole)),
    (69, Refusal::Auth(AuthError::UserExists)),
    (70, Refusal::Auth(AuthError::UserNotFound)),
    (71, Refusal::Auth(AuthError::RoleEmpty)),
    (72, Refusal::Auth(AuthError::RoleExists)),
    (73, Refusal::Auth(AuthError::RoleNotFound)),
    (74, Refusal::Auth(AuthError::RoleNotGranted)),
    (75, Refusal::Auth(AuthError::PermissionNotGranted)),
    (76, Refusal::Auth(AuthError::InvalidChange)),
    (77, Refusal::Auth(AuthError::TooMany)),
    (78, Refusal::Auth(AuthError::TooManyLookups)),
    (90, Refusal::Migration(MigrationRefusal::IsCopy)),
    (91, Refusal::Migration(MigrationRefusal::NotEmpty)),
    (92, Refusal::Migration(MigrationRefusal::Shards)),
    (93, Refusal::Migration(MigrationRefusal::OtherSource)),
    (94, Refusal::Migration(MigrationRefusal::Unstarted)),
    (95, Refusal::Migration(MigrationRefusal::Aborted)),
    (96, Refusal::Migration(MigrationRefusal::Promoted)),
    (97, Refusal::Migration(MigrationRefusal::OtherAlarm)),
    (98, Refusal::Migration(MigrationRefusal::Partial)),
    (
        99,
        Refusal::Migration(MigrationRefusal::Copy(CopyError::Moved)),
    ),
    (
        100,
        Refusal::Migration(MigrationRefusal::Copy(CopyError::Invalid)),
    ),
    (101, Refusal::Migration(MigrationRefusal::Unprotected)),
];

/// Number of [`Refusal::TimedOut`], also for a refusal without a number: the outcome is unknown.
const TIMED_OUT: u8 = 3;

impl Forward {
    pub(super) fn new(
        request: u64,
        patience: Duration,
        term: Option<Term>,
        write: &WriteRequest,
    ) -> Forward {
        let (method, message) = encode_write(write);
        Forward {
            request,
            patience_nanos: u64::try_from(patience.as_nanos()).unwrap_or(u64::MAX),
            term: term.to_mirror(),
            path: Bytes::from_static(method.path().as_bytes()),
            message,
        }
    }

    /// Reads the message of an archive. Keys and values are parts of `archive`.
    pub(super) fn decode(archive: &Bytes) -> Result<PeerMessage, WireError> {
        Forward::message(access::<Forward>(archive)?, None, archive)
    }

    fn message(
        forward: &ArchivedForward,
        user: Option<Principal>,
        archive: &Bytes,
    ) -> Result<PeerMessage, WireError> {
        let message = archive.slice_ref(&forward.message);
        Ok(PeerMessage::Forward {
            request: forward.request.to_native(),
            patience: Duration::from_nanos(forward.patience_nanos.to_native()),
            term: forward.term.decode()?,
            user,
            body: decode_write(text(&forward.path)?, message)?,
        })
    }
}

impl UserForward {
    pub(super) fn new(forward: Forward, user: &Principal) -> UserForward {
        UserForward {
            forward,
            name: user.name.as_bytes().to_vec(),
            proof: user.proof.to_mirror(),
        }
    }

    pub(super) fn decode(archive: &Bytes) -> Result<PeerMessage, WireError> {
        let stored = access::<UserForward>(archive)?;
        let user = Principal {
            name: text(&stored.name)?.into(),
            proof: stored.proof.decode()?,
        };
        Forward::message(&stored.forward, Some(user), archive)
    }
}

impl Forwarded {
    pub(super) fn new(
        request: u64,
        index: Index,
        header: &Header,
        result: &Result<Response, Refusal>,
    ) -> Forwarded {
        let encoded = result.as_ref().map(encode_response);
        Forwarded {
            request,
            index: index.0,
            revision: header.revision,
            term: header.term.0,
            outcome: match encoded {
                Ok(Some((method, message))) => Outcome::Response {
                    path: Bytes::from_static(method.path().as_bytes()),
                    message,
                },
                Ok(None) => Outcome::Refused(TIMED_OUT),
                Err(Refusal::Quota(error)) => Outcome::Quota(error.clone()),
                Err(refusal) => Outcome::Refused(number(refusal)),
            },
        }
    }

    /// Reads the message of an archive. Keys and values are parts of `archive`.
    pub(super) fn decode(archive: &Bytes) -> Result<PeerMessage, WireError> {
        let forwarded = access::<Forwarded>(archive)?;
        let result = match &forwarded.outcome {
            ArchivedOutcome::Response {
                path: name,
                message,
            } => {
                // The write has happened, even if this build cannot read its response.
                let response = decode_response(text(name)?, archive.slice_ref(message));
                response.map_err(|_| Refusal::TimedOut)
            }
            ArchivedOutcome::Refused(number) => Err(refusal(*number)),
            ArchivedOutcome::Quota(error) => {
                let error = rkyv::deserialize::<QuotaError, Failure>(error.get());
                Err(error.map_or(Refusal::TimedOut, Refusal::from))
            }
        };
        Ok(PeerMessage::Forwarded {
            request: forwarded.request.to_native(),
            index: Index(forwarded.index.to_native()),
            header: Header {
                revision: forwarded.revision.to_native(),
                term: Term(forwarded.term.to_native()),
            },
            result,
        })
    }
}

fn number(refusal: &Refusal) -> u8 {
    let found = REFUSALS.iter().find(|(_, numbered)| numbered == refusal);
    found.map_or(TIMED_OUT, |(number, _)| *number)
}

fn refusal(number: u8) -> Refusal {
    let found = REFUSALS.iter().find(|(known, _)| *known == number);
    found.map_or(Refusal::TimedOut, |(_, refusal)| refusal.clone())
}
