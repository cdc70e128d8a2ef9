//! Messages of consensus.

use kontiki_engine::base::{Incarnation, Index, MemberId, Term};
use kontiki_engine::raft::{self, AppendResponse, AppendResult, Body as Said, Standing};
use rkyv::vec::ArchivedVec;
use rkyv::{Archive, Serialize};
use smallvec::SmallVec;

use super::WireError;
use super::mirror::{Decode, ToMirror, mirror, plain};

/// Limit that no term or index reaches, and that leaves room for sums.
const NUMBER_MAX: u64 = 1 << 62;

mirror! {
    struct Message for raft::Message {
        term: Bounded,
        incarnation: [u8; 16],
        body: Body,
    }
}

/// A [`raft::Body`], with a variant for each result of an append.
#[derive(Archive, Serialize)]
pub(super) enum Body {
    VoteRequest(VoteRequest),
    VoteResponse(VoteResponse),
    Append(Append),
    Accepted {
        matched: Matched,
        rebuilding: bool,
    },
    Rejected {
        prev: Bounded,
        hint: Position,
        rebuilding: bool,
    },
    Heartbeat(Heartbeat),
    HeartbeatResponse(HeartbeatResponse),
    ReadRequest {
        context: [u8; 16],
        rebuilding: bool,
    },
    ReadResponse {
        context: [u8; 16],
        index: Bounded,
        last: Bounded,
    },
    TimeoutNow,
    NewerTerm,
    IdentityRequest,
    IdentityConfirmed {
        incarnation: [u8; 16],
        voters: Voters,
    },
    IdentityRejected {
        incarnation: [u8; 16],
    },
    Removed,
    DurableNotice(Bounded),
}

mirror! {
    struct VoteRequest for raft::VoteRequest {
        pre: bool,
        term: Bounded,
        last: Position,
        transfer: bool,
    }
}

mirror! {
    struct VoteResponse for raft::VoteResponse {
        pre: bool,
        term: Bounded,
        granted: bool,
    }
}

mirror! {
    struct Append for raft::Append {
        prev: Position,
        entries: Entries,
        commit: Bounded,
        probe: bool,
    }
}

mirror! {
    struct Entries for raft::Entries {
        runs: Vec<TermRun>,
        size_bytes: u64,
    }
}

mirror! {
    struct TermRun for raft::TermRun {
        term: Bounded,
        count: u64,
    }
}

mirror! {
    struct Heartbeat for raft::Heartbeat {
        commit: Bounded,
        sent: u64,
        context: Option<[u8; 16]>,
        digest: Option<StateDigest>,
    }
}

mirror! {
    struct HeartbeatResponse for raft::HeartbeatResponse {
        sent: u64,
        context: Option<[u8; 16]>,
        matched: Matched,
        standing: bool,
    }
}

mirror! {
    struct Voters for raft::Voters {
        changed_at: Bounded,
        ids: Vec<u64>,
        committed: Vec<Directory>,
    }
}

mirror! {
    struct Position for raft::Position {
        term: Bounded,
        index: Bounded,
    }
}

mirror! {
    struct Matched for raft::Matched {
        durable: Bounded,
        verified: Bounded,
    }
}

mirror! {
    struct StateDigest for raft::StateDigest {
        index: Bounded,
        digest: u64,
    }
}

/// A member and the incarnation of its data directory.
#[derive(Archive, Serialize)]
pub(super) struct Directory(u64, [u8; 16]);

/// A term or index that sums can be formed with. One above [`NUMBER_MAX`] is forged.
#[derive(Archive, Serialize)]
pub(super) struct Bounded(u64);

impl ArchivedBounded {
    fn checked(&self) -> Result<u64, WireError> {
        match self.0.to_native() {
            number @ ..=NUMBER_MAX => Ok(number),
            number => Err(WireError::Number(number)),
        }
    }
}

plain! {
    Term as Bounded, ArchivedBounded: |term| Bounded(term.0), |term| Term(term.checked()?);
    Index as Bounded, ArchivedBounded: |index| Bounded(index.0), |index| Index(index.checked()?);
    Standing as bool, bool:
        |standing| match standing {
            Standing::Whole => false,
            Standing::Rebuilding => true,
        },
        |rebuilding| if *rebuilding { Standing::Rebuilding } else { Standing::Whole };
    (MemberId, Incarnation) as Directory, ArchivedDirectory:
        |pair| Directory(pair.0.to_mirror(), pair.1.to_mirror()),
        |pair| (pair.0.decode()?, pair.1.decode()?);
}

impl Decode<SmallVec<raft::TermRun, 2>> for ArchivedVec<ArchivedTermRun> {
    fn decode(&self) -> Result<SmallVec<raft::TermRun, 2>, WireError> {
        self.iter()
            .map(|run| match run.count.to_native() {
                0 => Err(WireError::EmptyRun),
                // Keeps the sum of counts from overflowing.
                count if count > u64::from(u32::MAX) => Err(WireError::Number(count)),
                _ => run.decode(),
            })
            .collect()
    }
}

impl ToMirror<Body> for Said {
    fn to_mirror(&self) -> Body {
        match self {
            Said::VoteRequest(vote) => Body::VoteRequest(vote.to_mirror()),
            Said::VoteResponse(vote) => Body::VoteResponse(vote.to_mirror()),
            Said::Append(append) => Body::Append(append.to_mirror()),
            Said::AppendResponse(AppendResponse { result, standing }) => match result {
                AppendResult::Accepted(matched) => Body::Accepted {
                    matched: matched.to_mirror(),
                    rebuilding: standing.to_mirror(),
                },
                AppendResult::Rejected { prev, hint } => Body::Rejected {
                    prev: prev.to_mirror(),
                    hint: hint.to_mirror(),
                    rebuilding: standing.to_mirror(),
                },
            },
            Said::Heartbeat(heartbeat) => Body::Heartbeat(heartbeat.to_mirror()),
            Said::HeartbeatResponse(response) => Body::HeartbeatResponse(response.to_mirror()),
            Said::ReadRequest { context, standing } => Body::ReadRequest {
                context: context.to_mirror(),
                rebuilding: standing.to_mirror(),
            },
            Said::ReadResponse {
                context,
                index,
                last,
            } => Body::ReadResponse {
                context: context.to_mirror(),
                index: index.to_mirror(),
                last: last.to_mirror(),
            },
            Said::TimeoutNow => Body::TimeoutNow,
            Said::NewerTerm => Body::NewerTerm,
            Said::IdentityRequest => Body::IdentityRequest,
            Said::IdentityConfirmed {
                incarnation,
                voters,
            } => Body::IdentityConfirmed {
                incarnation: incarnation.to_mirror(),
                voters: voters.to_mirror(),
            },
            Said::IdentityRejected { incarnation } => Body::IdentityRejected {
                incarnation: incarnation.to_mirror(),
            },
            Said::Removed => Body::Removed,
            Said::DurableNotice(index) => Body::DurableNotice(index.to_mirror()),
        }
    }
}

impl Decode<Said> for ArchivedBody {
    fn decode(&self) -> Result<Said, WireError> {
        Ok(match self {
            Self::VoteRequest(vote) => Said::VoteRequest(vote.decode()?),
            Self::VoteResponse(vote) => Said::VoteResponse(vote.decode()?),
            Self::Append(append) => Said::Append(append.decode()?),
            Self::Accepted {
                matched,
                rebuilding,
            } => Said::AppendResponse(AppendResponse {
                result: AppendResult::Accepted(matched.decode()?),
                standing: rebuilding.decode()?,
            }),
            Self::Rejected {
                prev,
                hint,
                rebuilding,
            } => Said::AppendResponse(AppendResponse {
                result: AppendResult::Rejected {
                    prev: prev.decode()?,
                    hint: hint.decode()?,
                },
                standing: rebuilding.decode()?,
            }),
            Self::Heartbeat(heartbeat) => Said::Heartbeat(heartbeat.decode()?),
            Self::HeartbeatResponse(response) => Said::HeartbeatResponse(response.decode()?),
            Self::ReadRequest {
                context,
                rebuilding,
            } => Said::ReadRequest {
                context: context.decode()?,
                standing: rebuilding.decode()?,
            },
            Self::ReadResponse {
                context,
                index,
                last,
            } => Said::ReadResponse {
                context: context.decode()?,
                index: index.decode()?,
                last: last.decode()?,
            },
            Self::TimeoutNow => Said::TimeoutNow,
            Self::NewerTerm => Said::NewerTerm,
            Self::IdentityRequest => Said::IdentityRequest,
            Self::IdentityConfirmed {
                incarnation,
                voters,
            } => Said::IdentityConfirmed {
                incarnation: incarnation.decode()?,
                voters: voters.decode()?,
            },
            Self::IdentityRejected { incarnation } => Said::IdentityRejected {
                incarnation: incarnation.decode()?,
            },
            Self::Removed => Said::Removed,
            Self::DurableNotice(index) => Said::DurableNotice(index.decode()?),
        })
    }
}
