//! All that can happen to a shard, and all that a shard can want. Read this first.
//!
//! A shard is a deterministic state machine: a driver hands it an [`Event`] and the time, and performs
//! the [`Effects`] that come out. The node is one driver; the simulator is another. What clients ask and are told
//! stands in `request`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

pub use super::group::admission::{Admission, Greeting, Rejection};
pub use super::request::{
    Alarm, AlarmKind, AlarmRequest, Answer, AuthQuery, AuthResponse, BackupSource, Caller, Changes,
    ChangesRequest, ClientRequest, DowngradeRequest, Header, Identity, LeaseRequest, LeaseResponse,
    LocalRequest, Member, MembershipRefusal, MembershipRequest, ReadRequest, Refusal, Request,
    Response, ShardStatus, Status, Ticket, WriteRequest,
};
pub use super::state::migration::{
    Migration, MigrationPhase, MigrationRefusal, MigrationStep, NEVER_WHOLE,
};
use super::workers::{WorkerJob, WorkerResult};
use crate::base::limits::CHECKPOINT_BLOCK_BYTES;
use crate::base::{FeatureLevel, Incarnation, Index, Instant, MemberId, ShardId, Term};
use crate::checkpoint::{Block, CheckpointError, CheckpointId, Source};
use crate::frame::Records;
use crate::keyspace::Keyspace;
use crate::keyspace::auth::Principal;
use crate::raft::{self, PeerError, Position, Rebuild, StepDown};
use crate::wal::{Commit, Location, PreparedSegment, Recovered, SegmentOpening, SegmentSequence};

/// Something that happened.
#[derive(Debug)]
pub enum Event<'a> {
    /// Clients asked; the shard empties the batch.
    Requests(&'a mut Vec<ClientRequest>),
    /// Response to one of [`Effects::questions`]. Its ticket has the number of the question.
    Answered(Answer),
    /// The bytes of [`LogEffect::Commit`] are on disk.
    CommitDurable(Commit),
    /// The opening of [`LogEffect::OpenSegment`] is on disk.
    SegmentOpened(SegmentOpening),
    /// The segment of [`LogEffect::PrepareSegment`] exists, in full.
    SegmentPrepared(PreparedSegment),
    /// The file system cannot hold the next segment now; the driver keeps trying.
    SegmentRefused,
    /// Message of another member. The connection vouches for the sender.
    Peer {
        /// Sender.
        from: MemberId,
        /// From which data directory.
        incarnation: Incarnation,
        /// Highest feature level that its build knows.
        level: FeatureLevel,
        /// The message.
        message: PeerMessage,
    },
    /// The connection to another member was closed, or is a new one: what was on its way is lost.
    PeerDisconnected(MemberId),
    /// A connection to another member ended after a long silence. The member's other connections may work.
    PeerSilent(MemberId),
    /// The connection that carries entries to another member delivers nothing. Repeated while that lasts.
    PeerStalled(MemberId),
    /// The file of [`Effects::known_members`] is on disk.
    KnownMembersStored(KnownMembers),
    /// The level of [`Effects::store_level`] is on disk.
    LevelStored(FeatureLevel),
    /// Result of one of [`Effects::log_reads`].
    LogRead {
        /// From the request.
        read: LogRead,
        /// The bytes there; fewer where the file ends, none where it was given up meanwhile.
        bytes: Vec<u8>,
    },
    /// Time passed: about every [`crate::base::limits::TICK_MILLIS`], and not later than
    /// [`crate::shard::Shard::next_deadline`]. Less often while [`crate::shard::Shard::is_dormant`].
    Tick {
        /// Memory that the process has allocated, without that of its clients, in bytes.
        memory_used_bytes: u64,
    },
    /// Nothing was written for about a millisecond.
    LogIdle,
    /// A sealed segment is corrupt: the state could not be restored from
    /// this log.
    LogDamaged,
    /// A sealed segment was deleted or truncated.
    SegmentLost,
    /// The file of the checkpoint at this index is corrupt or missing.
    CheckpointDamaged(Index),
    /// The oldest [`CheckpointEffect::Block`] that was not reported is written; durable later.
    CheckpointBlock,
    /// [`CheckpointEffect::Finish`] is done.
    CheckpointDurable(CheckpointId),
    /// Result of [`CheckpointEffect::Read`].
    CheckpointRead {
        /// From the request.
        read: CheckpointRead,
        /// The bytes there; fewer, or none, where the file ends or cannot be read.
        bytes: Bytes,
    },
    /// The checkpoint that was begun cannot be written, for want of space or because the disk fails. The
    /// driver has given it up, and reports nothing further about it.
    CheckpointFailed,
    /// Whether the disk has room for a checkpoint of [`crate::shard::Shard::next_checkpoint_bytes`].
    CheckpointRoom(bool),
    /// Result of one of [`Effects::jobs`].
    JobDone(WorkerResult),
    /// The shard said that it has work left ([`crate::shard::Shard::has_work`]).
    Continue,
    /// The member is about to stop: if it leads, it hands over. It still takes requests.
    HandOver,
    /// The member stops: nothing new is taken, what was taken is finished.
    Stop,
}

/// Everything that the driver must do before it hands in the next event.
#[derive(Debug, Default)]
pub struct Effects {
    /// For the log, in this order.
    pub log: Vec<LogEffect>,
    /// For the files of checkpoints, in this order. Nothing of the other effects waits for them.
    pub checkpoint: Vec<CheckpointEffect>,
    /// For workers, in any order: run each, then [`Event::JobDone`].
    pub jobs: Vec<WorkerJob>,
    /// For clients, in any order between connections and in this order on one connection. None of
    /// them promises anything that is not yet durable.
    pub answers: Vec<Answer>,
    /// For other shards of this member.
    pub questions: Vec<Question>,
    /// For other members, in this order for each of them. They may be lost, and may leave at once: what
    /// they promise is durable.
    pub messages: Vec<(MemberId, PeerMessage)>,
    /// Decides from now on which connections are accepted; others are closed. Goes before the messages. Each change of the
    /// members brings one.
    pub admission: Option<Admission>,
    /// Parts of the log to be read, for a follower that lags.
    pub log_reads: Vec<LogRead>,
    /// Write this beside the log, sync, then [`Event::KnownMembersStored`].
    pub known_members: Option<KnownMembers>,
    /// Raise the member's identity to this level, in both copies, sync, then [`Event::LevelStored`].
    pub store_level: Option<FeatureLevel>,
    /// News for the operator; the driver only logs them.
    pub notices: Vec<Notice>,
    /// This member must not go on: say why, and end.
    pub end: Option<EndReason>,
}

impl Effects {
    /// Returns whether there are effects other than log writes, responses and messages.
    #[inline]
    #[must_use]
    pub fn has_rare(&self) -> bool {
        let Effects {
            log: _,
            answers: _,
            messages: _,
            checkpoint,
            jobs,
            questions,
            admission,
            log_reads,
            known_members,
            store_level,
            notices,
            end,
        } = self;
        (checkpoint.len() | jobs.len() | questions.len() | log_reads.len() | notices.len()) != 0
            || admission.is_some()
            || known_members.is_some()
            || store_level.is_some()
            || end.is_some()
    }
}

/// Request to another shard of this member.
#[derive(Clone, Debug)]
pub struct Question {
    pub to: ShardId,
    pub number: u32,
    pub deadline: Instant,
    pub caller: Caller,
    pub request: Request,
}

impl Question {
    pub fn with_ticket(self, ticket: Ticket) -> ClientRequest {
        ClientRequest {
            booked_bytes: None,
            interest: None,
            group: 0,
            ticket,
            deadline: self.deadline,
            caller: self.caller,
            request: self.request,
        }
    }
}

/// Something that happened between members, or to this one's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    /// A follower gets a checkpoint.
    #[error("follower {to} needs entries that are no longer in the log: sending it the checkpoint at index {}", id.index)]
    TransferBegins {
        /// The follower.
        to: MemberId,
        /// Its checkpoint.
        id: CheckpointId,
    },
    /// The transfer took too long: the log has reached its longest size.
    #[error(
        "the log reached its size limit: aborted sending the checkpoint at index {} to follower {to}. Writes are \
         throttled until the follower has received a newer one",
        id.index
    )]
    TransferAbandoned {
        /// The follower.
        to: MemberId,
        /// Its checkpoint.
        id: CheckpointId,
    },
    /// This member's checkpoint file is unreadable or damaged.
    #[error("the checkpoint at index {} is unreadable or damaged: writing a new one", id.index)]
    Unreadable {
        /// The checkpoint.
        id: CheckpointId,
    },
    /// A received block is damaged.
    #[error("block {ordinal} of the checkpoint at index {} from member {from} is damaged: dropped", id.index)]
    BlockRefused {
        /// Sender.
        from: MemberId,
        /// Its checkpoint.
        id: CheckpointId,
        /// Number of the block.
        ordinal: u32,
    },
    /// A received checkpoint is no valid state.
    #[error("rejected the checkpoint at index {} from member {from}: {why}", id.index)]
    Refused {
        /// Sender.
        from: MemberId,
        /// The checkpoint.
        id: CheckpointId,
        /// Why.
        why: CheckpointRefusal,
    },
    /// A part of this member's log that a follower needs is damaged.
    #[error(
        "the log entry at index {index} is unreadable or damaged: sending follower {to} a checkpoint instead"
    )]
    LogUnreadable {
        /// The follower.
        to: MemberId,
        /// First unreadable entry.
        index: Index,
    },
    /// The disk does not complete a sync.
    #[error(
        "slow disk: the disk has not completed a write of the log for {} ms, and requests are waiting{}. Look for \
         other load on this disk, or put the log on a dedicated disk (--wal-dir)", span.as_millis(),
        to.map_or(String::new(), |to| format!("; transferring leadership to member {to}"))
    )]
    SyncStalled {
        /// For how long by now.
        span: Duration,
        /// Next leader, if this member leads and can hand over.
        to: Option<MemberId>,
    },
    /// Requests that add data are refused for want of room on the disk.
    #[error(
        "the disk of the data directory is full: this member refuses puts with NOSPACE; deletions and compactions \
         still work. Free or add disk space, or delete keys and compact: puts are accepted again without a restart"
    )]
    DiskFull,
    /// They are accepted again.
    #[error("the disk of the data directory has free space again: this member accepts puts")]
    DiskHasRoom,
    /// A write that adds data was rejected for the memory budget.
    #[error(
        "the memory budget is exhausted ({used_bytes} of {budget_bytes} bytes): this member rejects puts with NOSPACE; \
         deletions and compactions still work. Delete keys and compact, or raise --memory-budget-bytes"
    )]
    MemoryFull { used_bytes: u64, budget_bytes: u64 },
    /// A write was rejected for the budgets of followers.
    #[error(
        "too few reachable followers have memory for more than {capacity_bytes} bytes of data: this leader rejects puts \
         with NOSPACE. Delete keys and compact, start missing members, or raise --memory-budget-bytes of the followers"
    )]
    FollowersFull { capacity_bytes: u64 },
    /// Entries have taken a follower beyond its budget.
    #[error(
        "this follower exceeds its memory budget ({used_bytes} of {budget_bytes} bytes). It must apply all writes of its \
         leader, so it may run out of memory. Delete keys and compact, or add memory and raise --memory-budget-bytes"
    )]
    AboveBudget { used_bytes: u64, budget_bytes: u64 },
    /// Most of the quota or of the budget is used.
    #[error(
        "running out of space: this member uses {used_bytes} of the {limit_bytes} bytes of {flag}. Delete keys and \
         compact, or raise the flag"
    )]
    NearLimit {
        flag: &'static str,
        used_bytes: u64,
        limit_bytes: u64,
    },
    /// This leader hands over for its budget.
    #[error(
        "transferring leadership to member {0}, because this member has reached its --memory-budget-bytes"
    )]
    LargerLeader(MemberId),
    /// This leader of a prefix shard hands over, because it cannot follow the root shard.
    #[error(
        "transferring leadership to member {0}, because this member's replica of the root shard has no leader or lags; \
         check its links to the other members"
    )]
    FitLeader(MemberId),
    /// Cursors below the floor were ended.
    #[error(
        "ended large reads at a compacted revision, and any watch that lags there, because the quota or the memory budget \
         is reached; their clients must read again. Read in pages, or compact less of the recent history"
    )]
    CursorsEnded,
    /// The state at this index differs from the leader's.
    #[error(
        "the state at index {0} differs from the leader's. This member has stopped serving requests, and waits to see \
         whether a majority follows that leader"
    )]
    Diverged(Index),
    /// A difference of the entry at this index did not give its value.
    #[error(
        "cannot rebuild a value of entry {0}: the key's previous value differs from the leader's. This member has \
         stopped serving requests, and waits to see whether a majority follows a leader without it"
    )]
    RebuildFailed(Index),
    /// An automatic compaction begins.
    #[error("compacting history up to revision {revision} (--auto-compaction-retention)")]
    Compacting {
        /// Oldest revision that is kept.
        revision: i64,
    },
    /// This leader hands over.
    #[error("transferring leadership to member {0}, which has a higher --leader-priority")]
    PreferredLeader(MemberId),
    /// This member leads no longer.
    #[error("stepped down as leader: {0}")]
    SteppedDown(StepDown),
    /// Another member is not heard. Said once of each.
    #[error("rejecting messages from member {member} with data directory {incarnation}: {why}")]
    PeerRejected {
        /// Member that the sender claims to be.
        member: MemberId,
        /// The directory it says it has.
        incarnation: Incarnation,
        /// Why.
        why: PeerError,
    },
    /// A follower is without what it had made durable. Said once in a term, unless it has that again meanwhile.
    #[error(
        "follower {member} lost log entries that it had acknowledged, up to index {acknowledged}: it gets no more \
         entries until it begins to rebuild its log"
    )]
    FollowerLostEntries {
        /// The follower.
        member: MemberId,
        /// Highest index that it had acknowledged to this leader.
        acknowledged: Index,
    },
    /// This follower lacks entries that it had made durable, up to this index.
    #[error(
        "this member lost log entries that it had acknowledged, up to index {0}: its data directory is an old copy, or its \
         disk lost synced writes. It will be rebuilt from the other members"
    )]
    EntriesLost(Index),
    /// This member has dropped its keys, to load the leader's checkpoint from its file.
    #[error(
        "loading the leader's checkpoint at index {}: it does not fit into --memory-budget-bytes beside the old state, so \
         reads wait until it is loaded",
        id.index
    )]
    Reloading {
        /// The checkpoint.
        id: CheckpointId,
    },
    /// This member goes on from the leader's checkpoint.
    #[error("applied snapshot: installed the leader's checkpoint at index {}", id.index)]
    Installed {
        /// The checkpoint.
        id: CheckpointId,
    },
}

/// Why a checkpoint that came whole is not one that can be installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointRefusal {
    /// The blocks are invalid.
    #[error(transparent)]
    Content(#[from] CheckpointError),
    /// A row is unknown to this build.
    #[error(transparent)]
    Row(#[from] UnknownRow),
    /// The leader had offered another checkpoint.
    #[error("its contents are those of the checkpoint at index {}", .0.index)]
    Another(CheckpointId),
}

/// A row that this build cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("row {row} of the checkpoint, in table {table}, is unknown to this version")]
pub struct UnknownRow {
    /// Counted from zero.
    pub row: usize,
    /// The table.
    pub table: u16,
}

/// File beside the log: data directories of all members, and damage to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// Whether a majority has confirmed that no other directory belongs to this member.
    pub confirmed: bool,
    /// The directory each other member was first heard from.
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// Part of the log was lost: this member may have voted in any term up to this one, though the log does
    /// not say so. Zero when nothing ever was.
    pub vote_floor: Term,
    /// A damaged log is being rebuilt. It was stored before anything was cut from the log, and goes when
    /// consensus says that the log is whole again.
    pub rebuild: Option<Rebuild>,
    /// Part of the log is being cut away, or was, and nothing that followed is durable: that little or nothing is left
    /// of the log is the cut, and no further damage. It goes with the first commit that is durable; what is missing
    /// after that was lost again.
    pub just_cut: bool,
}

impl KnownMembers {
    /// Returns what a member knows whose file is damaged or gone. It may have forgotten votes and a loss of its log, so it does
    /// not count before it has heard from every other voter and has their entries.
    #[must_use]
    pub fn forgotten() -> KnownMembers {
        KnownMembers {
            rebuild: Some(Rebuild {
                through: Index(0),
                every_voter: true,
            }),
            ..KnownMembers::default()
        }
    }

    /// Part of the log is to be cut away. `found` is what can be read of it, and `checkpoint` is where the
    /// newest valid checkpoint stands. Stored before the cut, this keeps the member from voting where it may
    /// have voted, and from being counted until it is rebuilt.
    pub fn note_loss(&mut self, found: &Recovered, checkpoint: Position) {
        let term = found.hard_state.term.max(checkpoint.term).max(Term(1));
        self.vote_floor = self.vote_floor.max(term);
        let rebuild = Rebuild {
            through: found.hard_state.commit.max(checkpoint.index),
            every_voter: found.term_lost,
        };
        self.rebuild = Some(self.rebuild.map_or(rebuild, |before| before.and(rebuild)));
        self.just_cut = true;
    }
}

/// Memory of a follower, as it tells its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryReport {
    pub budget_bytes: u64,
    /// Size of this shard's keyspace at which the budget is exhausted.
    pub capacity_bytes: u64,
    /// False while the follower stops, its disk is full, or it cannot follow the root shard.
    pub may_lead: bool,
}

/// A part of the log's files that is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRead {
    /// For which follower.
    pub to: MemberId,
    /// The index that is looked for.
    pub index: Index,
    /// Begin of the part.
    pub location: Location,
    /// Most bytes to read.
    pub size_bytes: u64,
}

/// Why a member must not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndReason {
    /// The entry that removes it is committed.
    #[error("this member was removed from the cluster")]
    Removed,
    /// The others know another directory under its member id.
    #[error(
        "this member is registered in the cluster with another data directory: start it on the original directory (not \
         a copy), or remove the member and add it again with an empty one. If the whole cluster is to begin anew, stop \
         the members that still have their old directories"
    )]
    OtherDirectory,
    /// Its state at an index differs from the leader's.
    #[error(
        "the state at index {index} differs from the leader's: the data of this member or of the leader is corrupt \
         (leader {leader})"
    )]
    Diverged {
        index: Index,
        leader: MemberId,
        outcome: DivergenceOutcome,
    },
    /// A difference did not give its value, and no other member leads.
    #[error(
        "cannot rebuild a value of entry {index}, and no other member leads: this member's memory or data is corrupt. It \
         keeps its data. Start it again, which reads the values from the disk. If that fails too and no other member \
         can lead, run `kontiki verify`, and restore a snapshot or use `kontiki recover --salvage NEW_DIRECTORY`"
    )]
    RebuildFailed { index: Index },
    /// A value no longer has its checksum.
    #[error(
        "the value of revision {revision} has changed in memory, so no checkpoint was written. Check this machine's \
         memory, and start the member again, which reads the value from the disk"
    )]
    CorruptValue { revision: i64 },
    /// The member has dropped its keys for a received checkpoint, and cannot load that checkpoint.
    #[error(
        "cannot load the received checkpoint at index {index} from the data directory: check the disk, and start the \
         member again"
    )]
    CheckpointUnreadable { index: Index },
}

/// Result of the wait after a member has diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergenceOutcome {
    /// A majority follows the leader: set the data aside, so that the member is rebuilt.
    Outvoted,
    /// The leader did not last: keep the data.
    NoMajority,
    /// The member was told to stop first: keep the data.
    Stopped,
}

/// Messages between the members of one shard's group.
#[derive(Clone, Debug)]
pub enum PeerMessage {
    /// Consensus.
    Raft {
        /// The message.
        message: raft::Message,
        /// The records of an append's entries, in order: the same bytes as in the log.
        records: Vec<Records>,
    },
    /// The sender's name and where its clients reach it; the receiver leads.
    Introduce(Member),
    /// A client of the sender asked for this; the receiver leads.
    Forward {
        /// The sender's number for it.
        request: u64,
        /// Time that the client still waits.
        patience: Duration,
        /// Term in which the receiver leads, as far as the sender knows. The receiver refuses the request in any other
        /// term, without an effect, and its entry names the sender and the number. With none, any leader accepts it,
        /// and its entry names no member.
        term: Option<Term>,
        /// Authenticated user.
        user: Option<Principal>,
        /// The request.
        body: WriteRequest,
    },
    /// The answer to a [`PeerMessage::Forward`].
    Forwarded {
        /// From the forward.
        request: u64,
        /// The client gets it when the receiver, too, has committed this index.
        index: Index,
        /// For the response header.
        header: Header,
        /// The answer itself. After a refusal without an effect ([`Refusal::is_without_effect`]) the receiver goes on
        /// for its client.
        result: Result<Response, Refusal>,
    },
    /// Some of these forwards of the sender have neither an entry nor a response. The receiver leads.
    ForwardsOverdue(ForwardRange),
    /// Response to [`PeerMessage::ForwardsOverdue`].
    ForwardsClosed {
        /// The forwards of the query, or the first of them.
        range: ForwardRange,
        /// None of them will have an entry after this index.
        index: Index,
    },
    /// The sender withholds acknowledgements, because it applies entries late. The receiver leads.
    Late,
    /// The sender's `--leader-priority`, which its log lacks. The receiver leads.
    Priority(u32),
    /// The sender's memory. The receiver leads.
    Memory(MemoryReport),
    /// The sender leads and has this checkpoint for the receiver, which needs what the log has not any more.
    /// Answered by [`PeerMessage::CheckpointPosition`]; without an answer it comes again.
    CheckpointOffer {
        /// The sender's term.
        term: Term,
        /// The sender's number for this attempt; never used again in the term.
        attempt: u64,
        /// The checkpoint.
        id: CheckpointId,
        /// Bytes of its blocks.
        size_bytes: u64,
    },
    /// A block of what was offered. Bulk: nothing else waits for it, and it may be lost with its connection.
    CheckpointBlock {
        /// The sender's term.
        term: Term,
        /// From the offer.
        attempt: u64,
        /// The checkpoint.
        id: CheckpointId,
        /// The block, as it lies in the sender's file; the receiver checks it.
        block: Block,
    },
    /// Progress of the sender with the offered checkpoint.
    CheckpointPosition {
        /// The sender's term.
        term: Term,
        /// From the offer.
        attempt: u64,
        /// The progress.
        position: CheckpointPosition,
    },
}

/// Forwards of one process of a follower to the leader of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardRange {
    pub term: Term,
    /// First number that the process has used, in any term.
    pub first: u64,
    /// First number after the range.
    pub end: u64,
}

/// Progress of a follower with a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointPosition {
    /// Every block before this one was taken; counted from zero.
    Next(u32),
    /// The follower has committed this index and needs no checkpoint at or below it.
    Committed(Index),
}

/// Something to do with the log's files. At most one of `Commit` and `OpenSegment` is under way.
#[derive(Debug)]
pub enum LogEffect {
    /// Write these bytes at their place, sync, then [`Event::CommitDurable`].
    Commit(Commit),
    /// Write this header page at both its places, sync, then [`Event::SegmentOpened`].
    OpenSegment(SegmentOpening),
    /// Have this segment ready as a file written in full, then [`Event::SegmentPrepared`].
    PrepareSegment(SegmentSequence),
    /// Nothing needs this segment any more: it may be used again. They come oldest first, and are given
    /// up in this order, so that what is left has no gap.
    Recycle(SegmentSequence),
}

/// Something to do with the files of checkpoints. One is written at a time.
#[derive(Debug)]
pub enum CheckpointEffect {
    /// Begin a file that is no checkpoint yet.
    Begin(CheckpointId),
    /// Write this at its offset, then [`Event::CheckpointBlock`].
    Block(Block),
    /// Make the file and its name, which says where it comes from, durable, then [`Event::CheckpointDurable`].
    Finish(CheckpointId, Source),
    /// The log durably leads to this received checkpoint: from now on it counts as an own one. Nothing waits for that.
    Settle(CheckpointId),
    /// Checkpoints below this index are not needed any more.
    RemoveBefore(Index),
    /// Read a part of a checkpoint that has its name, then [`Event::CheckpointRead`]. One read is under way at a
    /// time.
    Read(CheckpointRead),
    /// Free this state beside the core, because that takes long: a replaced one, or a part of a received one.
    Free(Box<Keyspace>),
}

/// A part of a checkpoint's file that is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointRead {
    /// For which follower; this member for a checkpoint that it loads.
    pub to: MemberId,
    /// The checkpoint.
    pub id: CheckpointId,
    /// The first block, counted from zero.
    pub first_block: u32,
    /// Most blocks to read.
    pub block_count: u32,
}

impl CheckpointRead {
    /// Returns the begin in bytes.
    #[must_use]
    pub fn offset(&self) -> u64 {
        u64::from(self.first_block) * CHECKPOINT_BLOCK_BYTES as u64
    }

    /// Returns the most bytes to read.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.block_count as usize * CHECKPOINT_BLOCK_BYTES
    }
}
