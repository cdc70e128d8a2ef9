//! Types that all of consensus shares: roles, positions, outputs, and reasons.

use super::membership::Membership;
use super::message::{Message, StateDigest};
use crate::base::{HardState, Incarnation, Index, MemberId, Term};

/// Role of a member in its present term (Raft paper, figure 4; dissertation, sections 4.2.1 and 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    /// Follows without a vote.
    Learner,
    /// Asks for pre-votes, which changes no member's term.
    PreCandidate,
    Candidate,
    /// The only role that appends entries.
    Leader,
}

/// Position of an entry. Ordered as elections compare the ends of two logs: the later term wins, and within a term the
/// longer log (Raft paper, section 5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub term: Term,
    pub index: Index,
}

/// Number of a round that confirms leadership. The end of round `n` answers every read that came before `n` began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round(pub u64);

/// Conditions under which a member with a damaged log counts again. Module `rebuild` says why they are enough.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rebuild {
    /// Highest index that the damaged log itself showed to be committed. The leader reports how far the log must reach
    /// beyond that.
    pub through: Index,
    /// Set when no term could be read behind the damage. The member must then hear from every other voter first.
    pub every_voter: bool,
}

impl Rebuild {
    /// Combines two conditions: both must hold.
    #[must_use]
    pub fn and(self, other: Rebuild) -> Rebuild {
        Rebuild {
            through: self.through.max(other.through),
            every_voter: self.every_voter || other.every_voter,
        }
    }
}

/// Why a leader stopped leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDown {
    /// Another member is in a later term.
    #[error("another member has a higher term")]
    HigherTerm,
    /// No majority was heard for an election timeout (dissertation, section 6.2).
    #[error("quorum lost: no majority responded within the election timeout")]
    LostQuorum,
    /// The entry that removes this member is committed (dissertation, section 4.2.2).
    #[error("it was removed from the cluster")]
    Removed,
    /// The leader's disk does not complete a sync, and a transfer of leadership failed.
    #[error("a disk sync is stalled, and the leadership transfer failed")]
    SyncStalled,
    /// A majority responds to heartbeats and receives no entries.
    #[error(
        "entries do not reach the followers, although heartbeats do: check the MTU of this member's links"
    )]
    EntriesStalled,
    #[error("an uncommitted log entry is unreadable or corrupt: check this member's disk")]
    EntryUnreadable,
}

/// Reason to drop the messages of a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The member id belongs to another incarnation.
    #[error("the member's registered data directory is {known}")]
    OtherIncarnation { known: Incarnation },
    /// The message contradicts the committed log or the known leader, and the sender's incarnation is not committed. So
    /// the sender may be invented.
    #[error(
        "its messages conflict with the log, and its data directory is not registered in the cluster"
    )]
    Forged,
    /// The member was removed from the cluster. It has been told.
    #[error("it was removed from the cluster")]
    Removed,
}

/// Instruction to the driver, to be carried out in order. None waits for the disk: a message that needs a sync comes
/// out only after that sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write term and vote, sync, then call `hard_state_durable`.
    PersistHardState(HardState),
    /// Send this now. An `Append` with entries names a range, and the caller attaches their bytes.
    Send {
        to: MemberId,
        message: Message,
    },
    /// Drop every entry after this index.
    TruncateLog {
        /// Last entry that stays; never below the commit index.
        after: Index,
    },
    /// Append the entries of the message that is being handled.
    AppendEntries {
        first: Index,
        last: Index,
    },
    /// Drop the whole log and begin a new one behind an installed checkpoint.
    ResetLog {
        /// Position of the checkpoint. The next entry follows it.
        base: Position,
    },
    /// Every entry up to this index is committed.
    Committed(Index),
    /// This member leads. Append the no-op entry of the term (Raft paper, section 8).
    BecameLeader {
        term: Term,
    },
    SteppedDown(StepDown),
    /// This member leads again, in the term in which it stepped down. Its earlier promises of that term still hold.
    Resumed,
    /// The known leader changed; `None` while there is none.
    LeaderChanged(Option<MemberId>),
    /// Reads of this round or an earlier one are linearizable at `index`.
    ReadReady {
        round: Round,
        /// Index that must be applied here before the reads are answered. It may never be committed; a committed entry of
        /// a later term then takes its place.
        index: Index,
    },
    /// The log no longer holds the entries that this follower needs. Send it a checkpoint, then call `checkpoint_sent`.
    NeedsCheckpoint {
        to: MemberId,
    },
    /// Another membership is in force.
    MembershipChanged(Membership),
    /// Compare the leader's digest with the one of this member's state. The index is committed here.
    CompareDigest(StateDigest),
    /// Store the member's incarnation durably, then call `incarnation_durable`.
    LearnIncarnation {
        member: MemberId,
        incarnation: Incarnation,
    },
    /// Drop the stored incarnation: the removal of the member is committed.
    ForgetIncarnation {
        member: MemberId,
    },
    /// Store durably that this member may vote: a majority knows no other incarnation of its id.
    IdentityConfirmed,
    /// The messages of this sender are dropped.
    PeerRejected {
        /// Member id that the sender claims.
        member: MemberId,
        incarnation: Incarnation,
        why: PeerError,
    },
    /// A follower that counts lacks entries that it acknowledged, so it may have forgotten more. Reported once in a
    /// term, and again if the follower recovers them and loses them once more.
    FollowerLostEntries {
        member: MemberId,
        /// Highest index that it had acknowledged.
        acknowledged: Index,
    },
    /// This follower lacks entries that it acknowledged. Store the rebuild, with the present term as the vote floor. Drop
    /// all messages until that is durable: a response makes the leader forget the acknowledgements, which prove the loss.
    EntriesLost(Rebuild),
    /// Stop: other members know another incarnation of this member id.
    IncarnationRejected,
    /// Stop: this member was removed from the cluster.
    Removed,
    /// Store durably that this member may vote: its damaged log is whole again.
    Rebuilt,
    /// The target did not take over in time. This member goes on leading.
    TransferAbandoned {
        to: MemberId,
    },
}
