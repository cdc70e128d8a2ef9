//! Promises of a member beside its entries.

use super::{Index, MemberId, Term};

/// Term, vote and commit index, which must survive a restart beside the entries (Raft paper, figure 2, "persistent
/// state"). Consensus decides them, and every commit header of the log carries them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Latest term seen.
    pub term: Term,
    /// Member that got this member's vote in that term. A member's id is never zero.
    pub vote: Option<MemberId>,
    /// Highest index known to be committed. May lag; never wrong.
    pub commit: Index,
}
