//! Checkers of the product's promises, from outside: the members' logs against each other, and the clients' responses
//! against a model.
//!
//! Checkers receive observations only, so a test can show each of them a violation made by hand. The first violation
//! ends the run.

mod ending;
pub mod history;
pub mod leases;
pub mod members;
pub mod model;
mod observe;
mod pledged;
pub mod pledges;
pub mod replicas;
pub mod watches;

/// Broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The promise.
    pub promise: Promise,
    /// The observation that breaks it.
    pub seen: String,
}

/// Promises of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Promise {
    /// At most one leader in a term (Raft paper, figure 3: election safety).
    OneLeader,
    /// A member votes once in a term (Raft paper, section 5.2).
    OneVote,
    /// A leader commits by counting only what it has written itself (Raft paper, section 5.4.2).
    OwnTermCounted,
    /// A member remembers its votes and what it has acknowledged, whatever happens to its process and to its power.
    NothingForgotten,
    /// Logs that agree in one entry agree in everything before it (log matching).
    LogMatching,
    /// A leader holds every entry committed before its term (leader completeness).
    LeaderCompleteness,
    /// A committed entry is the same on every member, for ever (state machine safety).
    OneHistory,
    /// No acknowledged write is lost.
    NothingLost,
    /// No response shows uncommitted data.
    NothingUncommitted,
    /// The responses fit one order of all requests that respects real time.
    Linearizable,
    /// A request takes effect as a whole, at most once, and not after it was refused.
    OnceAndWhole,
    /// A lease lasts for its whole time after each renewal, and is not renewed after its end.
    LeaseTime,
    /// A lease that is renewed at a connected member never ends, and its renewals succeed.
    SessionKept,
    /// A watch gets changes in their order, and each once.
    WatchOrdered,
    /// A watch gets every change of its keys from its first revision on, and revisions as a whole, across all streams. If
    /// the next changes are compacted, it ends.
    WatchComplete,
    /// No response of a watch reports a revision ahead of its changes.
    WatchProgress,
    /// Data that was durable and is damaged is noticed; a healthy disk is not called damaged.
    DamageNoticed,
    /// A directory serves the member it was made for, and no other.
    OwnDirectory,
    /// A member stores nothing above the feature level of its identity, and the level waits for the oldest member.
    KnownLevel,
    /// The stored values stay within the quota and the memory budget, and limits count their whole size.
    WithinLimit,
    /// A write that was cancelled at the leader does not follow its client's next write.
    CancelKept,
    /// When the faults end, the cluster serves and its members agree. Under lasting faults, connected members serve.
    Liveness,
    /// The product's own assertions hold.
    NoPanic,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}: {}", self.promise, self.seen)
    }
}

/// Success, or the first violation.
pub type Verdict = Result<(), Violation>;

/// Returns a violation with its text.
pub(super) fn broken(promise: Promise, seen: std::fmt::Arguments<'_>) -> Violation {
    Violation {
        promise,
        seen: seen.to_string(),
    }
}
