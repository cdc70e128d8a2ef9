//! Messages between members, without the bytes of entries: an [`Append`] names a range of the log, and the caller
//! attaches the entries and takes them off again.

use smallvec::SmallVec;

use super::types::Position;
use crate::base::{Incarnation, Index, Instant, MemberId, Term};

/// Bound for terms and indexes from other members. No group ever gets there, so a larger number is damaged or forged.
/// Without the bound, arithmetic on it could overflow.
const TERM_AND_INDEX_MAX: u64 = 1 << 62;

/// Returns whether a real group can have reached this term and index.
pub(super) fn is_in_range(term: Term, index: Index) -> bool {
    term.0 < TERM_AND_INDEX_MAX && index.0 < TERM_AND_INDEX_MAX
}

/// Message between members. The connection names the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub term: Term,
    /// Incarnation of the sender's data directory.
    pub incarnation: Incarnation,
    pub body: Body,
}

impl Message {
    /// Returns whether a real group can have reached every term and index in the message.
    pub(super) fn is_in_range(&self) -> bool {
        let (term, index) = match &self.body {
            Body::VoteRequest(request) => (request.term.max(request.last.term), request.last.index),
            Body::VoteResponse(response) => (response.term, Index(0)),
            Body::Append(append) => (append.prev.term, append.last().max(append.commit)),
            Body::AppendResponse(response) => match response.result {
                AppendResult::Accepted(matched) => (Term(0), matched.durable.max(matched.verified)),
                AppendResult::Rejected { prev, hint } => (hint.term, prev.max(hint.index)),
            },
            Body::Heartbeat(heartbeat) => {
                let digest = heartbeat.digest.map_or(Index(0), |digest| digest.index);
                (Term(0), heartbeat.commit.max(digest))
            }
            Body::HeartbeatResponse(response) => {
                let matched = response.matched;
                (Term(0), matched.durable.max(matched.verified))
            }
            Body::ReadResponse { index, last, .. } => (Term(0), *index.max(last)),
            Body::DurableNotice(index) => (Term(0), *index),
            Body::IdentityConfirmed { voters, .. } => (Term(0), voters.changed_at),
            Body::ReadRequest { .. }
            | Body::TimeoutNow
            | Body::NewerTerm
            | Body::IdentityRequest
            | Body::IdentityRejected { .. }
            | Body::Removed => (Term(0), Index(0)),
        };
        is_in_range(self.term.max(term), index)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Request for a vote or a pre-vote. A request for a vote leaves only after the sender's own vote is durable.
    VoteRequest(VoteRequest),
    /// Response to a vote request. A granted vote leaves only after it is durable.
    VoteResponse(VoteResponse),
    /// Entries of the leader's log from a position on.
    Append(Append),
    /// Response to an append. Entries are acknowledged only after they are durable.
    AppendResponse(AppendResponse),
    /// The leader's log is durable up to this index, and the leader and the receiver are a majority.
    DurableNotice(Index),
    /// Sign of life of the leader. Overtakes appends.
    Heartbeat(Heartbeat),
    HeartbeatResponse(HeartbeatResponse),
    /// Request of a follower for the index at which its reads are linearizable. Sending it also proves that the
    /// follower was still in this term when those reads came in.
    ReadRequest {
        context: ReadContext,
        /// Whether the request counts towards a majority.
        standing: Standing,
    },
    /// Response to a read request.
    ReadResponse {
        context: ReadContext,
        /// Index that the follower must have applied before it answers.
        index: Index,
        /// End of the leader's log at that time: a rebuilding member must reach it.
        last: Index,
    },
    /// The leader hands over: campaign now (dissertation, section 3.10).
    TimeoutNow,
    /// The receiver's term is over. The message carries only the later term.
    NewerTerm,
    /// Question of a new data directory: does the receiver know another incarnation of the sender's member id?
    IdentityRequest,
    /// The receiver knows no other incarnation, and has stored the sender's.
    IdentityConfirmed {
        /// Incarnation that was asked about.
        incarnation: Incarnation,
        /// Further members to ask: an empty directory may know none.
        voters: Voters,
    },
    /// The sender's member id belongs to another incarnation.
    IdentityRejected {
        /// Incarnation that was asked about.
        incarnation: Incarnation,
    },
    /// The entry that removes the receiver from the cluster is committed.
    Removed,
}

/// Voters by the sender's log, with the committed incarnations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// Index of the entry that made them voters.
    pub changed_at: Index,
    /// Their ids, ascending.
    pub ids: Vec<MemberId>,
    /// Incarnations that committed entries name, in ascending order of the members.
    pub committed: Vec<(MemberId, Incarnation)>,
}

/// Request for a vote (Raft paper, figure 2; dissertation, section 9.6 for the pre-vote).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// Set for a pre-vote, which changes neither term nor vote.
    pub pre: bool,
    /// Term that the sender wants to lead: its own, or the next one for a pre-vote.
    pub term: Term,
    /// End of the sender's log.
    pub last: Position,
    /// Set when the leader of the previous term asked the sender to campaign, or is the sender and wants to resume.
    pub transfer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteResponse {
    pub pre: bool,
    /// Term of the request. A response to an older campaign does not count.
    pub term: Term,
    pub granted: bool,
}

/// Entries from the leader (Raft paper, figure 2, AppendEntries).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// Position before the first entry, in the leader's log.
    pub prev: Position,
    pub entries: Entries,
    /// Commit index of the leader.
    pub commit: Index,
    /// Whether the leader needs a response even if the follower learns nothing new.
    pub probe: bool,
}

/// Consecutive entries without their bytes. Terms never fall along a log, so they are stored as runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    pub runs: SmallVec<TermRun, 2>,
    /// Encoded size of all entries together.
    pub size_bytes: u64,
}

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    pub term: Term,
    /// At least one.
    pub count: u64,
}

impl Entries {
    #[must_use]
    pub fn count(&self) -> u64 {
        self.runs
            .iter()
            .fold(0, |sum: u64, run| sum.saturating_add(run.count))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Adds one entry at the end.
    pub fn push(&mut self, term: Term, size_bytes: u64) {
        self.size_bytes = self.size_bytes.saturating_add(size_bytes);
        match self.runs.last_mut() {
            Some(run) if run.term == term => run.count += 1,
            _ => self.runs.push(TermRun { term, count: 1 }),
        }
    }
}

impl Append {
    /// Returns the index of the last entry, or the one before the first if there is none.
    #[must_use]
    pub fn last(&self) -> Index {
        Index(self.prev.index.0.saturating_add(self.entries.count()))
    }

    /// Returns whether a leader of `term` can have sent this: no run is empty, and terms rise up to its own.
    #[must_use]
    pub fn is_well_formed(&self, term: Term) -> bool {
        let mut before = self.prev.term;
        for run in &self.entries.runs {
            if run.count == 0 || run.term < before || run.term == Term(0) {
                return false;
            }
            before = run.term;
        }
        before <= term && self.last() < Index(u64::MAX)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResponse {
    pub result: AppendResult,
    /// Whether the acknowledgement counts towards a majority.
    pub standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResult {
    /// The follower's log agrees with the leader's.
    Accepted(Matched),
    /// The follower lacks the entry before the first one, or has another one there.
    Rejected {
        /// Index of that entry.
        prev: Index,
        /// Last position at which the two logs can agree, as far as the follower can tell. Skips whole terms (Raft
        /// paper, section 5.3).
        hint: Position,
    },
}

/// Agreement of a follower's log with the log of the leader of this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Matched {
    /// Highest index that agrees and is durable.
    pub durable: Index,
    /// Highest index that agrees, durable or not.
    pub verified: Index,
}

/// Whether a member's acknowledgements and confirmations count towards a majority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// They count: the member keeps its promises.
    #[default]
    Whole,
    /// They do not count. The member's damaged log is being rebuilt, or its directory is not confirmed yet, so it may
    /// have forgotten acknowledgements.
    Rebuilding,
}

/// Keeps followers from campaigning, carries the commit index and confirms leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Commit index, but never above the entries that this follower is known to have.
    pub commit: Index,
    /// Time of sending on the leader's clock; the response returns it.
    pub sent: Instant,
    /// Round of reads that waits for a majority.
    pub context: Option<ReadContext>,
    /// Digest of the leader's state, for the follower to compare.
    pub digest: Option<StateDigest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    pub sent: Instant,
    pub context: Option<ReadContext>,
    pub matched: Matched,
    /// Whether the confirmation counts towards a majority.
    pub standing: Standing,
}

/// Random identifier of one attempt to confirm leadership. A response to an earlier attempt, even of an earlier
/// process, cannot pass for a response to this one. Valid only in the term in which it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadContext(pub u128);

/// Digest of the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    pub index: Index,
    pub digest: u64,
}
