//! Incarnations from which connections are accepted: consensus answers the greeting between two members.
//!
//! A member is accepted from its committed incarnation. Before there is one, it is accepted from the stored one, and
//! from another one that claims to be committed. That one may lead by now, and the entry that proves the claim may come
//! from no other member. [`Raft::step`] decides message by message whether to believe it; accepting costs only a
//! connection.

use std::collections::BTreeMap;

use super::Raft;
use crate::base::{Incarnation, Index, MemberId};

/// Incarnations of the members, as consensus knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerIncarnations {
    /// Incarnations that committed entries name.
    pub committed: BTreeMap<MemberId, Incarnation>,
    /// Incarnations that are stored here, or named by an entry that may still be cut off. Some are committed as well.
    pub stored: BTreeMap<MemberId, Incarnation>,
    /// Whether a committed entry names this member's own incarnation.
    pub own_committed: bool,
}

/// Changes whenever [`PeerIncarnations`] may have changed, except by a new membership at the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIncarnationsVersion {
    /// Index of the newest committed membership.
    agreed_at: Index,
    /// Number of changes to the stored incarnations.
    changes: u64,
}

impl PeerIncarnations {
    /// Returns whether to accept a connection of a member from this incarnation. `committed` is the sender's claim that
    /// a committed entry names it.
    ///
    /// So two incarnations of one id may be accepted: the stored one and the committed one. Messages to that id then
    /// reach the committed one, also a response to a request of the other, so it may count a vote that it never asked
    /// for. That is safe. This member has no entry that names the committed incarnation, or it would accept no other.
    /// So every committed entry that it ever acknowledged lies before that entry. The sender that claims *committed*
    /// has that entry committed in its own log, with all before it, so it lacks nothing that this vote must protect.
    /// The vote is one of its term and given to no other candidate. The stored incarnation wins no majority, because
    /// the members that committed the entry ignore it.
    #[must_use]
    pub fn admit(&self, member: MemberId, incarnation: Incarnation, committed: bool) -> bool {
        match self.committed.get(&member) {
            Some(known) => *known == incarnation,
            None => {
                let stored = self.stored.get(&member);
                committed || stored.is_none_or(|stored| *stored == incarnation)
            }
        }
    }

    /// Returns whether this incarnation is known to belong to the member. Others are accepted only for want of
    /// knowledge, or for their own claim.
    #[must_use]
    pub fn know(&self, member: MemberId, incarnation: Incarnation) -> bool {
        let known = self.committed.get(&member).or(self.stored.get(&member));
        known == Some(&incarnation)
    }
}

impl Raft {
    /// Returns the incarnations from which connections are accepted.
    #[must_use]
    pub fn peer_incarnations(&self) -> PeerIncarnations {
        let mut stored = self.identity.stored();
        let named = self.membership().incarnations.keys();
        stored.extend(named.filter_map(|&id| Some((id, self.logged_incarnation(id)?))));
        let committed = self.memberships.committed(self.hard_state.commit);
        PeerIncarnations {
            committed: committed.incarnations.clone(),
            stored,
            own_committed: self.is_own_incarnation_committed(),
        }
    }

    /// Returns whether a committed entry names this member's own incarnation.
    #[must_use]
    pub fn is_own_incarnation_committed(&self) -> bool {
        self.committed_incarnation(self.id) == Some(self.incarnation)
    }

    /// Returns a version that differs when [`Self::peer_incarnations`] does, except for a new membership at the end of
    /// the log.
    #[must_use]
    pub fn peer_incarnations_version(&self) -> PeerIncarnationsVersion {
        PeerIncarnationsVersion {
            agreed_at: self.memberships.committed_index(self.hard_state.commit),
            changes: self.identity.changes(),
        }
    }

    /// Returns whether to accept messages beside consensus, such as forwarded requests, from this incarnation.
    /// Consensus accepts its own messages from the same one.
    #[must_use]
    pub fn accepts_from(&self, member: MemberId, incarnation: Incarnation) -> bool {
        self.incarnation_of(member) == Some(incarnation) || self.follows(member, incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Incarnation = Incarnation(1);
    const NEW: Incarnation = Incarnation(2);

    #[track_caller]
    fn check(committed: Option<Incarnation>, stored: Option<Incarnation>, expected: [bool; 4]) {
        const ID: MemberId = MemberId(7);
        let map = |of: Option<Incarnation>| of.map(|of| (ID, of)).into_iter().collect();
        let peer_incarnations = PeerIncarnations {
            committed: map(committed),
            stored: map(stored),
            own_committed: false,
        };
        let says = [(OLD, false), (OLD, true), (NEW, false), (NEW, true)];
        let admitted = says.map(|(from, committed)| peer_incarnations.admit(ID, from, committed));
        assert_eq!(admitted, expected, "{peer_incarnations:?}");
        for from in [OLD, NEW] {
            let known = committed.or(stored) == Some(from);
            assert_eq!(
                peer_incarnations.know(ID, from),
                known,
                "{peer_incarnations:?}"
            );
        }
    }

    /// Goal: connections from an old and from a new directory are accepted or refused by what they claim.
    #[test]
    fn admission() {
        check(None, None, [true, true, true, true]);
        check(None, Some(OLD), [true, true, false, true]);
        check(Some(OLD), Some(OLD), [true, true, false, false]);
        check(Some(NEW), Some(OLD), [false, false, true, true]);
    }
}
