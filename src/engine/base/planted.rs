//! Wrong behaviours that can be planted on purpose, to prove that the simulator finds them.
//!
//! Each [`Defect`] is asked for at one named point of the code that must not behave like this. What is
//! planted is a value handed in from outside, never a global. Without the feature `planted` nothing can be
//! planted, every question is answered by a constant `false`, and the points compile to nothing.

/// Whether this build can plant defects. The server asserts at compile time that it cannot.
pub const IS_COMPILED_IN: bool = cfg!(feature = "planted");

/// One wrong behaviour. The names say what goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// An entry counts as durable when its sync begins.
    AcknowledgedBeforeSync,
    /// A sync that failed is tried again, and believed.
    FailedSyncRetried,
    /// Entries that recovery found in the page cache count as durable without a sync.
    RecoveredBeforeSync,
    /// Damage with evidence of durability is cut off as if it were a torn tail.
    DamageCutAsTail,
    /// A commit's records are replayed without the checksum over them.
    CommitBodyUnchecked,
    /// The last commit before idleness is never vouched for by a seal.
    SealOmitted,
    /// On a full disk the last commit stays without a seal.
    SealWithoutRoom,
    /// The corruption of a synced last commit passes for a torn tail.
    LastCommitTakenForTorn,
    /// A transaction with a failed compare is answered at once, from a head that may vanish.
    FailedCompareAnsweredAtOnce,
    /// A linearizable read does not wait for a committed entry of the leader's own term.
    ReadBeforeOwnTerm,
    /// A read sees the head instead of what is committed.
    UncommittedRead,
    /// Compaction frees what lies below a floor that is not committed yet.
    ReclaimedBeforeCommit,
    /// A write past its deadline is refused as if it could not have any effect.
    TimeoutAnsweredAsRefusal,
    /// Replay of the log forgets compactions.
    CompactionNotReplayed,
    /// A watch that has caught up takes no notice of the batches that passed meanwhile.
    ChangesLostGoingLive,
    /// A watch that has caught up gets changes of a batch that it has read already.
    ChangesRepeatedGoingLive,
    /// A watch reports progress before it has caught up.
    ProgressBeforeChanges,
    /// A watch below the compaction floor goes on at the floor.
    CompactedChangesSkipped,
    /// A renewed lease does not last any longer.
    LeaseNotRenewed,
    /// The log stores a new feature level before the identity allows it.
    StoredBeforeIdentity,
    /// A leader logs the difference from a value that the same transaction has deleted.
    DeletedValueAsBase,
    /// The limit of uncommitted bytes counts differences, and not their values.
    StoredSizeCounted,
    /// Versions that only readers keep count against the memory budget.
    ReadersCounted,
    /// An entry of an older term is committed by counting.
    OlderTermCommitted,
    /// An entry is committed when the leader alone has it.
    CommittedByOne,
    /// A vote, or a request for one, leaves before term and vote are durable.
    VoteBeforeSync,
    /// A second candidate gets a vote in the same term.
    VotesTwice,
    /// A vote goes to a candidate with a shorter log than the voter's.
    ShorterLogElected,
    /// A follower acknowledges what it has compared and not synced.
    AcknowledgedUnsynced,
    /// A heartbeat's commit index counts beyond what was compared with this leader's log.
    CommitUnverified,
    /// A conflicting tail is cut one entry too late.
    TailCutWrongly,
    /// The log does not say that a tail was cut.
    TruncationNotRecorded,
    /// An answer to an earlier round confirms the present one.
    StaleReadContext,
    /// A leader reads without asking whether it still leads.
    ReadUnconfirmed,
    /// A lease lasts longer than the promises it rests on.
    LeaseTooLong,
    /// A failed compare is answered when its head is committed, without asking whether this member still leads.
    FailedCompareUnconfirmed,
    /// A follower reads before it has committed what the leader had.
    ReadBeforeCaughtUp,
    /// A forwarded write is sent twice.
    ForwardedTwice,
    /// A forwarded write is sent to the next leader before its fate at the last one is decided.
    ForwardedAgainTooSoon,
    /// A member with an empty directory is heard, and votes.
    WipedDirectoryVotes,
    /// A member that rebuilds its damaged log votes and acknowledges.
    CorruptVotes,
    /// A member that was rebuilt takes a later loss of its log for the cut that was made then.
    LossTakenForTheCut,
    /// A new leader ends the leases of its predecessor at once.
    LeasesEndWithTheLeader,
    /// A renewal is answered without asking whether this member still leads.
    RenewalUnconfirmed,
    /// A deposed leader keeps its timers, and has the next leader end the leases that are over by them.
    ExpiredByFormerLeader,
    /// A member that has diverged gives up its data for the next heartbeat of its leader.
    OutvotedByLeaderAlone,
    /// A member connects to one that has data from before a restore.
    OtherHistoryAdmitted,
    /// A majority that was restored from one snapshot waits for further members.
    RestoredMajorityWaits,
    /// A majority of empty directories founds a cluster without the flag for it.
    MajorityFoundsUnasked,
    /// A confirmed member ends because one peer has met only its emptied directory.
    EndsAtOneRejection,
    /// A new member cannot join before the entry that adds it is committed.
    JoinsOnlyWhenCommitted,
    /// A fourth voter needs the confirmations of all three others.
    NewVoterWaitsForAll,
    /// A member reports that it is ready while its log is being rebuilt.
    ReadyWithoutVote,
    /// A learner reports that it is ready before it can be promoted.
    LearnerReadyEarly,
    /// A follower does not apply the revocation of a permission.
    FollowerKeepsPermission,
    /// A read uses the leader's commit index, although a follower may have committed more.
    ReadBelowDurableNotice,
    /// A deposed leader retries its writes at once, although the next leader may commit their entries.
    RetriedAtStepDown,
    /// A checkpoint of a lease records the time that has passed, and not the time that is left.
    ElapsedTimeRecorded,
    /// A leader takes the length of its read lease from its own election timeout, which the followers may not share.
    LeaseByOwnFlag,
    /// A pre-candidate rejects every lower rank for ever, although it cannot win.
    RankRefusedForEver,
    /// A follower sends a lost forward again only in a new term.
    ForwardNotResent,
    /// A leader accepts a late forward although it has told the follower to send the write again.
    ResentForwardAppliedTwice,
    /// After a full link drops a response, the follower answers the write but keeps its forward.
    LostResponseOwnedTwice,
    /// A stream holds its renewals until it has the response to the last.
    RenewalHeldByStream,
    /// The response to a renewal waits without limit for entries that a follower may have committed.
    RenewalAwaitsOtherEntries,
    /// A follower holds a renewal behind the writes that it cannot forward yet.
    RenewalBehindForwards,
    /// A large write keeps its turn after its client has cancelled it.
    CancelledWriteKept,
    /// A follower builds the response to a failed compare at its newest revision.
    ResponseBuiltAtNewest,
    /// The leader of a prefix shard stays while its replica of the root shard has no leader.
    UnfitLeaderStays,
    /// A new leader forgets the memory reports, and counts each voter as having room until it reports or times out.
    ReportsErased,
    /// A leader resumes its term after each stall of its links.
    ResumesWithoutLimit,
    /// A follower on an old copy of its directory keeps its vote, although its leader has noticed.
    OldCopyVotes,
    /// A version is packed against an uncommitted one, which a truncation may take away.
    PackedAgainstUncommitted,
    /// The result of a job replaces the next version of its key, after a compaction has taken its own.
    StaleResultAccepted,
    /// A follower that has yet to commit the guarded version forwards the difference from an older one.
    ForwardedFromOtherBase,
    /// The count of a quota keeps the versions that a truncation takes back.
    TruncationNotCounted,
}

impl Defect {
    /// Whether a cluster of one member cannot show it.
    #[must_use]
    pub fn needs_peers(self) -> bool {
        self >= Defect::OlderTermCommitted || self == Defect::RecoveredBeforeSync
    }

    /// Every one.
    pub const ALL: &'static [Defect] = &[
        Defect::AcknowledgedBeforeSync,
        Defect::FailedSyncRetried,
        Defect::RecoveredBeforeSync,
        Defect::DamageCutAsTail,
        Defect::CommitBodyUnchecked,
        Defect::SealOmitted,
        Defect::SealWithoutRoom,
        Defect::LastCommitTakenForTorn,
        Defect::FailedCompareAnsweredAtOnce,
        Defect::ReadBeforeOwnTerm,
        Defect::UncommittedRead,
        Defect::ReclaimedBeforeCommit,
        Defect::TimeoutAnsweredAsRefusal,
        Defect::CompactionNotReplayed,
        Defect::ChangesLostGoingLive,
        Defect::ChangesRepeatedGoingLive,
        Defect::ProgressBeforeChanges,
        Defect::CompactedChangesSkipped,
        Defect::LeaseNotRenewed,
        Defect::StoredBeforeIdentity,
        Defect::DeletedValueAsBase,
        Defect::StoredSizeCounted,
        Defect::ReadersCounted,
        Defect::OlderTermCommitted,
        Defect::CommittedByOne,
        Defect::VoteBeforeSync,
        Defect::VotesTwice,
        Defect::ShorterLogElected,
        Defect::AcknowledgedUnsynced,
        Defect::CommitUnverified,
        Defect::TailCutWrongly,
        Defect::TruncationNotRecorded,
        Defect::StaleReadContext,
        Defect::ReadUnconfirmed,
        Defect::LeaseTooLong,
        Defect::FailedCompareUnconfirmed,
        Defect::ReadBeforeCaughtUp,
        Defect::ForwardedTwice,
        Defect::ForwardedAgainTooSoon,
        Defect::WipedDirectoryVotes,
        Defect::CorruptVotes,
        Defect::LossTakenForTheCut,
        Defect::LeasesEndWithTheLeader,
        Defect::RenewalUnconfirmed,
        Defect::ExpiredByFormerLeader,
        Defect::OutvotedByLeaderAlone,
        Defect::OtherHistoryAdmitted,
        Defect::RestoredMajorityWaits,
        Defect::MajorityFoundsUnasked,
        Defect::EndsAtOneRejection,
        Defect::JoinsOnlyWhenCommitted,
        Defect::NewVoterWaitsForAll,
        Defect::ReadyWithoutVote,
        Defect::LearnerReadyEarly,
        Defect::FollowerKeepsPermission,
        Defect::ReadBelowDurableNotice,
        Defect::RetriedAtStepDown,
        Defect::ElapsedTimeRecorded,
        Defect::LeaseByOwnFlag,
        Defect::RankRefusedForEver,
        Defect::ForwardNotResent,
        Defect::ResentForwardAppliedTwice,
        Defect::LostResponseOwnedTwice,
        Defect::RenewalHeldByStream,
        Defect::RenewalAwaitsOtherEntries,
        Defect::RenewalBehindForwards,
        Defect::CancelledWriteKept,
        Defect::ResponseBuiltAtNewest,
        Defect::UnfitLeaderStays,
        Defect::ReportsErased,
        Defect::ResumesWithoutLimit,
        Defect::OldCopyVotes,
        Defect::PackedAgainstUncommitted,
        Defect::StaleResultAccepted,
        Defect::ForwardedFromOtherBase,
        Defect::TruncationNotCounted,
    ];
}

/// Planted defect: none, or one with the feature `planted`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    #[cfg(feature = "planted")]
    defect: Option<Defect>,
}

impl Planted {
    /// The code as it is meant.
    pub const NOTHING: Planted = Planted {
        #[cfg(feature = "planted")]
        defect: None,
    };

    /// The code with one thing wrong.
    #[cfg(feature = "planted")]
    #[must_use]
    pub const fn one(defect: Defect) -> Planted {
        Planted {
            defect: Some(defect),
        }
    }

    /// Whether `defect` is planted.
    #[cfg(feature = "planted")]
    #[must_use]
    pub fn has(self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    /// Whether `defect` is planted: never.
    #[cfg(not(feature = "planted"))]
    #[inline(always)]
    #[must_use]
    pub const fn has(self, _: Defect) -> bool {
        false
    }
}
