//! Responses to forwarded writes in version 1 of the protocol, and members in all versions. Texts are UTF-8 bytes.

use bytes::Bytes;
use kontiki_engine::keyspace::request as keyspace;
use kontiki_engine::shard::event;
use rkyv::{Archive, Serialize};

use super::WireError;
use super::mirror::{Decode, ToMirror, mirror};
use super::request::ReadMode;

mirror! { enum AlarmKind for event::AlarmKind { NoSpace, Corrupt } }

mirror! {
    struct Header for event::Header {
        revision: i64,
        term: u64,
    }
}

/// Contents of an [`event::Answer`].
#[derive(Archive, Serialize)]
pub(super) enum Answer {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Compact,
    Status(Status),
    MemberList(Vec<Member>),
    Alarm(Vec<Alarm>),
    MemberAdded {
        member: Member,
        members: Vec<Member>,
    },
    MembersChanged(Vec<Member>),
    Refused(Refusal),
    ReadMode(ReadMode),
}

/// An [`event::Refusal`].
#[derive(Archive, Serialize)]
pub(super) enum Refusal {
    KeyNotFound,
    LeaseNotFound,
    Compacted,
    FutureRevision,
    NoLeader,
    LeaderChanged,
    TimedOut,
    TooManyRequests,
    NoSpace,
    Corrupt,
    TooLarge,
    Stopped,
    Membership(MembershipRefusal),
}

mirror! {
    enum MembershipRefusal for event::MembershipRefusal {
        NotFound,
        Exists,
        PeerUrlExists,
        TooManyLearners,
        TooMany,
        NotLearner,
        LearnerNotReady,
        NotEnoughStarted,
        Unhealthy,
        NotLeader,
        BadTransferee,
        TransferTimedOut,
    }
}

mirror! {
    struct KeyValue for keyspace::KeyValue {
        key: Bytes,
        create_revision: i64,
        mod_revision: i64,
        version: i64,
        value: Bytes,
        lease: i64,
    }
}

mirror! {
    struct Range for keyspace::RangeResponse {
        kvs: Vec<KeyValue>,
        more: bool,
        count: i64,
    }
    unsent { rest: None }
}

#[derive(Archive, Serialize)]
pub(super) struct Put {
    prev_kv: Option<KeyValue>,
}

impl ToMirror<Put> for keyspace::PutResponse {
    fn to_mirror(&self) -> Put {
        Put {
            prev_kv: self.prev_kv.as_deref().map(ToMirror::to_mirror),
        }
    }
}

impl Decode<keyspace::PutResponse> for ArchivedPut {
    fn decode(&self) -> Result<keyspace::PutResponse, WireError> {
        let prev_kv: Option<_> = self.prev_kv.decode()?;
        Ok(keyspace::PutResponse {
            prev_kv: prev_kv.map(Box::new),
        })
    }
}

mirror! {
    struct DeleteRange for keyspace::DeleteRangeResponse {
        deleted: i64,
        prev_kvs: Vec<KeyValue>,
    }
}

mirror! {
    enum Operation for keyspace::ResponseOp {
        Range { revision: i64, response: Range },
        Put { revision: i64, response: Put },
        DeleteRange { revision: i64, response: DeleteRange },
        Txn(txn: Txn),
    }
}

mirror! {
    /// How deep they nest is bounded by the depth of an archive.
    #[rkyv(serialize_bounds(
        __S: rkyv::ser::Writer + rkyv::ser::Allocator,
        __S::Error: rkyv::rancor::Source,
    ))]
    #[rkyv(bytecheck(bounds(
        __C: rkyv::validation::ArchiveContext,
        __C::Error: rkyv::rancor::Source,
    )))]
    struct Txn for keyspace::TxnResponse {
        succeeded: bool,
        #[rkyv(omit_bounds)]
        responses: Vec<Operation>,
    }
}

mirror! {
    struct Status for event::Status {
        db_size_bytes: i64,
        db_size_in_use_bytes: i64,
        db_size_quota_bytes: i64,
        leader: u64,
        raft_index: u64,
        raft_term: u64,
        raft_applied_index: u64,
        alarms: Vec<Alarm>,
        is_learner: bool,
    }
    unsent { lacks_vote: false, is_downgraded: false }
}

mirror! {
    struct Alarm for event::Alarm {
        member: u64,
        kind: AlarmKind,
    }
}

mirror! {
    struct Member for event::Member {
        id: u64,
        name: Vec<u8>,
        peer_urls: Vec<Vec<u8>>,
        client_urls: Vec<Vec<u8>>,
        is_learner: bool,
    }
}

impl ToMirror<Answer> for Result<event::Response, event::Refusal> {
    fn to_mirror(&self) -> Answer {
        use event::Response as Given;
        match self {
            Ok(Given::Range(range)) => Answer::Range(range.to_mirror()),
            Ok(Given::Put(put)) => Answer::Put(put.to_mirror()),
            Ok(Given::DeleteRange(deletion)) => Answer::DeleteRange(deletion.to_mirror()),
            Ok(Given::Txn(txn)) => Answer::Txn(txn.to_mirror()),
            Ok(Given::Compact) => Answer::Compact,
            Ok(Given::Status(status)) => Answer::Status(status.to_mirror()),
            Ok(Given::MemberList(members)) => Answer::MemberList(members.to_mirror()),
            Ok(Given::Alarm(alarms)) => Answer::Alarm(alarms.to_mirror()),
            Ok(Given::MemberAdded { member, members }) => Answer::MemberAdded {
                member: member.to_mirror(),
                members: members.to_mirror(),
            },
            Ok(Given::MembersChanged(members)) => Answer::MembersChanged(members.to_mirror()),
            Ok(Given::ReadMode(mode)) => Answer::ReadMode(mode.to_mirror()),
            Ok(
                Given::LeaderMoved
                | Given::Changes(_)
                | Given::Lease(_)
                | Given::Checkpoint(_)
                | Given::Auth(_)
                | Given::Downgrade(_)
                | Given::Permitted
                | Given::Timeouts(_)
                | Given::TimeoutsSet
                | Given::Root(_)
                | Given::Shards(_)
                | Given::Usage(_)
                | Given::Versions(_)
                | Given::Migration { .. }
                | Given::Figures(_)
                | Given::V2(_),
            ) => {
                unreachable!("version 1 does not forward that")
            }
            Err(refusal) => Answer::Refused(refusal.to_mirror()),
        }
    }
}

impl Decode<Result<event::Response, event::Refusal>> for ArchivedAnswer {
    fn decode(&self) -> Result<Result<event::Response, event::Refusal>, WireError> {
        use event::Response as Given;
        Ok(Ok(match self {
            Self::Range(range) => Given::Range(range.decode()?),
            Self::Put(put) => Given::Put(put.decode()?),
            Self::DeleteRange(deletion) => Given::DeleteRange(deletion.decode()?),
            Self::Txn(txn) => Given::Txn(txn.decode()?),
            Self::Compact => Given::Compact,
            Self::Status(status) => Given::Status(Box::new(status.decode()?)),
            Self::MemberList(members) => Given::MemberList(members.decode()?),
            Self::MemberAdded { member, members } => Given::MemberAdded {
                member: Box::new(member.decode()?),
                members: members.decode()?,
            },
            Self::MembersChanged(members) => Given::MembersChanged(members.decode()?),
            Self::Alarm(alarms) => Given::Alarm(alarms.decode()?),
            Self::ReadMode(mode) => Given::ReadMode(mode.decode()?),
            Self::Refused(refusal) => return Ok(Err(refusal.decode()?)),
        }))
    }
}

impl ToMirror<Refusal> for event::Refusal {
    fn to_mirror(&self) -> Refusal {
        use event::Refusal as Of;
        use keyspace::KeyspaceError as Keyspace;
        match self {
            Of::Keyspace(Keyspace::KeyNotFound) => Refusal::KeyNotFound,
            Of::Keyspace(Keyspace::LeaseNotFound) => Refusal::LeaseNotFound,
            Of::Keyspace(Keyspace::Compacted) => Refusal::Compacted,
            Of::Keyspace(Keyspace::FutureRevision) => Refusal::FutureRevision,
            Of::NoLeader => Refusal::NoLeader,
            Of::LeaderChanged => Refusal::LeaderChanged,
            // The member with the client adds the reason.
            Of::TimedOut
            | Of::TimedOutBy(_)
            | Of::NoLeaderInTime
            | Of::OldBuild
            | Of::DowngradeTarget
            | Of::Downgraded
            | Of::TimeoutTooShort
            | Of::Migration(_)
            | Of::SpansShards(..)
            | Of::LeaderFailedInEvaluation
            | Of::RespondLocally
            | Of::NoCheckpoint
            | Of::Auth(_)
            | Of::Keyspace(Keyspace::LeaseExists) => Refusal::TimedOut,
            Of::TooManyRequests | Of::NeedsRoom(_) => Refusal::TooManyRequests,
            Of::NoSpace => Refusal::NoSpace,
            Of::Corrupt | Of::FilesDeleted => Refusal::Corrupt,
            Of::TooLarge | Of::Keyspace(Keyspace::Limit(_)) => Refusal::TooLarge,
            Of::Stopped => Refusal::Stopped,
            Of::Membership(refusal) => Refusal::Membership(refusal.to_mirror()),
        }
    }
}

impl Decode<event::Refusal> for ArchivedRefusal {
    fn decode(&self) -> Result<event::Refusal, WireError> {
        use event::Refusal as Of;
        use keyspace::KeyspaceError as Keyspace;
        Ok(match self {
            Self::KeyNotFound => Of::Keyspace(Keyspace::KeyNotFound),
            Self::LeaseNotFound => Of::Keyspace(Keyspace::LeaseNotFound),
            Self::Compacted => Of::Keyspace(Keyspace::Compacted),
            Self::FutureRevision => Of::Keyspace(Keyspace::FutureRevision),
            Self::NoLeader => Of::NoLeader,
            Self::LeaderChanged => Of::LeaderChanged,
            Self::TimedOut => Of::TimedOut,
            Self::TooManyRequests => Of::TooManyRequests,
            Self::NoSpace => Of::NoSpace,
            Self::Corrupt => Of::Corrupt,
            Self::TooLarge => Of::TooLarge,
            Self::Stopped => Of::Stopped,
            Self::Membership(refusal) => Of::Membership(refusal.decode()?),
        })
    }
}
