//! Forwarded writes in version 1 of the protocol.

use bytes::Bytes;
use kontiki_engine::keyspace::request as keyspace;
use kontiki_engine::raft;
use kontiki_engine::shard::event;
use rkyv::{Archive, Serialize};

use super::WireError;
use super::mirror::{Decode, ToMirror, mirror};
use super::response::AlarmKind;

mirror! { enum SortOrder for keyspace::SortOrder { None, Ascend, Descend } }
mirror! { enum SortTarget for keyspace::SortTarget { Key, Version, Create, Mod, Value } }
mirror! { enum CompareResult for keyspace::CompareResult { Equal, Greater, Less, NotEqual, Unknown } }
mirror! { enum ReadMode for raft::ReadMode { Quorum, Lease } }

/// An [`event::WriteRequest`]. Variants that no member sends keep the numbers and the size of the others as
/// they were released.
#[derive(Archive, Serialize)]
#[expect(dead_code, reason = "unsent variants are never made")]
pub(super) enum Request {
    Unsent0(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Compact {
        revision: i64,
        physical: bool,
    },
    Unsent5,
    Unsent6,
    AlarmList {
        kind: Option<AlarmKind>,
    },
    AlarmActivate {
        member: u64,
        kind: AlarmKind,
    },
    AlarmDeactivate {
        member: u64,
        kind: AlarmKind,
    },
    AlarmNothing,
    MemberAdd {
        member: u64,
        peer_urls: Vec<Vec<u8>>,
        is_learner: bool,
    },
    MemberRemove {
        member: u64,
    },
    MemberPromote {
        member: u64,
    },
    MemberUpdate {
        member: u64,
        peer_urls: Vec<Vec<u8>>,
    },
    Unsent15,
    ChangeReadMode {
        mode: ReadMode,
    },
}

mirror! {
    struct KeyRange for keyspace::KeyRange {
        key: Bytes,
        range_end: Bytes,
    }
}

mirror! {
    struct Range for keyspace::RangeRequest {
        range: KeyRange,
        limit: i64,
        revision: i64,
        sort_order: SortOrder,
        sort_target: SortTarget,
        serializable: bool,
        keys_only: bool,
        count_only: bool,
        count_skipped: bool,
        min_mod_revision: i64,
        max_mod_revision: i64,
        min_create_revision: i64,
        max_create_revision: i64,
    }
    unsent { whole_bytes_max: None }
}

mirror! {
    struct Put for keyspace::PutRequest {
        key: Bytes,
        value: Bytes,
        lease: i64,
        prev_kv: bool,
        ignore_value: bool,
        ignore_lease: bool,
    }
}

mirror! {
    struct DeleteRange for keyspace::DeleteRangeRequest {
        range: KeyRange,
        prev_kv: bool,
    }
}

mirror! {
    struct Compare for keyspace::Compare {
        range: KeyRange,
        result: CompareResult,
        target: CompareTarget,
    }
}

mirror! {
    enum CompareTarget for keyspace::CompareTarget {
        Version(version: i64),
        CreateRevision(revision: i64),
        ModRevision(revision: i64),
        Value(value: Bytes),
        Lease(lease: i64),
    }
}

mirror! {
    enum Operation for keyspace::RequestOp {
        Range(range: Range),
        Put(put: Put),
        DeleteRange(deletion: DeleteRange),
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
    struct Txn for keyspace::TxnRequest {
        compare: Vec<Compare>,
        #[rkyv(omit_bounds)]
        success: Vec<Operation>,
        #[rkyv(omit_bounds)]
        failure: Vec<Operation>,
    }
}

/// Returns whether no more than `depth` transactions are inside each other.
pub(super) fn nests_at_most(txn: &keyspace::TxnRequest, depth: usize) -> bool {
    let fits = |operation: &keyspace::RequestOp| match operation {
        keyspace::RequestOp::Txn(nested) => nests_at_most(nested, depth - 1),
        _ => true,
    };
    depth > 0 && txn.success.iter().chain(&txn.failure).all(fits)
}

impl ToMirror<Request> for event::WriteRequest {
    fn to_mirror(&self) -> Request {
        use event::{AlarmRequest, MembershipRequest, WriteRequest as Asked};
        match self {
            Asked::Put(put) => Request::Put(put.to_mirror()),
            Asked::DeleteRange(deletion) => Request::DeleteRange(deletion.to_mirror()),
            Asked::Txn(txn) => Request::Txn(txn.to_mirror()),
            Asked::Compact { revision, physical } => Request::Compact {
                revision: *revision,
                physical: *physical,
            },
            Asked::Alarm(AlarmRequest::List(kind)) => Request::AlarmList {
                kind: kind.to_mirror(),
            },
            Asked::Alarm(AlarmRequest::Activate(member, kind)) => Request::AlarmActivate {
                member: member.0,
                kind: kind.to_mirror(),
            },
            Asked::Alarm(AlarmRequest::Deactivate(member, kind)) => Request::AlarmDeactivate {
                member: member.0,
                kind: kind.to_mirror(),
            },
            Asked::Alarm(AlarmRequest::Nothing) => Request::AlarmNothing,
            Asked::Membership(MembershipRequest::Add {
                id,
                peer_urls,
                is_learner,
            }) => Request::MemberAdd {
                member: id.0,
                peer_urls: peer_urls.to_mirror(),
                is_learner: *is_learner,
            },
            Asked::Lease(_)
            | Asked::Auth(_)
            | Asked::Downgrade(_)
            | Asked::CatchUp(_)
            | Asked::V2(_)
            | Asked::Migrate(_)
            | Asked::Membership(
                MembershipRequest::Replace { .. } | MembershipRequest::Timeouts { .. },
            ) => {
                unreachable!("version 1 does not forward it")
            }
            Asked::Membership(MembershipRequest::Remove(id)) => {
                Request::MemberRemove { member: id.0 }
            }
            Asked::Membership(MembershipRequest::Promote(id)) => {
                Request::MemberPromote { member: id.0 }
            }
            Asked::Membership(MembershipRequest::Update { id, peer_urls }) => {
                Request::MemberUpdate {
                    member: id.0,
                    peer_urls: peer_urls.to_mirror(),
                }
            }
            Asked::Membership(MembershipRequest::ReadMode(mode)) => Request::ChangeReadMode {
                mode: mode.to_mirror(),
            },
        }
    }
}

impl Decode<event::WriteRequest> for ArchivedRequest {
    fn decode(&self) -> Result<event::WriteRequest, WireError> {
        use event::{AlarmRequest, MembershipRequest, WriteRequest as Asked};
        Ok(match self {
            Self::Put(put) => Asked::Put(put.decode()?),
            Self::DeleteRange(deletion) => Asked::DeleteRange(deletion.decode()?),
            Self::Txn(txn) => Asked::Txn(txn.decode()?),
            Self::Compact { revision, physical } => Asked::Compact {
                revision: revision.to_native(),
                physical: *physical,
            },
            Self::AlarmList { kind } => Asked::Alarm(AlarmRequest::List(kind.decode()?)),
            Self::AlarmActivate { member, kind } => {
                Asked::Alarm(AlarmRequest::Activate(member.decode()?, kind.decode()?))
            }
            Self::AlarmDeactivate { member, kind } => {
                Asked::Alarm(AlarmRequest::Deactivate(member.decode()?, kind.decode()?))
            }
            Self::AlarmNothing => Asked::Alarm(AlarmRequest::Nothing),
            Self::MemberAdd {
                member,
                peer_urls,
                is_learner,
            } => Asked::Membership(MembershipRequest::Add {
                id: member.decode()?,
                peer_urls: peer_urls.decode()?,
                is_learner: *is_learner,
            }),
            Self::MemberRemove { member } => {
                Asked::Membership(MembershipRequest::Remove(member.decode()?))
            }
            Self::MemberPromote { member } => {
                Asked::Membership(MembershipRequest::Promote(member.decode()?))
            }
            Self::MemberUpdate { member, peer_urls } => {
                Asked::Membership(MembershipRequest::Update {
                    id: member.decode()?,
                    peer_urls: peer_urls.decode()?,
                })
            }
            Self::Unsent0(_) | Self::Unsent5 | Self::Unsent6 | Self::Unsent15 => {
                return Err(WireError::NotForwarded);
            }
            Self::ChangeReadMode { mode } => {
                Asked::Membership(MembershipRequest::ReadMode(mode.decode()?))
            }
        })
    }
}
