//! Outages that this member has seen lately, to tell clients the likely cause of a time-out. Consensus decides nothing
//! by them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Membership, Raft};
use crate::base::{Instant, MemberId};

/// Likely cause of a time-out of a request that needs the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The leader failed, and this member was elected soon after. Only the new leader reports this, as in etcd.
    LeaderFailed,
    /// The connection to the leader was closed since, or, on a leader, those to a majority.
    ConnectionLost,
}

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// Time of this member's last election.
    pub(super) elected: Option<Instant>,
    /// Time of the last closed connection to each member.
    closed: BTreeMap<MemberId, Instant>,
}

impl Outages {
    /// Notes a closed connection. Only those to members matter.
    pub(super) fn note_closed(&mut self, peer: MemberId, membership: &Membership, now: Instant) {
        let members: BTreeSet<MemberId> = membership.members().collect();
        self.closed.retain(|id, _| members.contains(id));
        if members.contains(&peer) {
            self.closed.insert(peer, now);
        }
    }
}

impl Raft {
    /// Returns the likely cause of a time-out for a request that came in `span` ago.
    #[must_use]
    pub fn outage_within(&self, span: Duration) -> Option<Outage> {
        let ago = |at: Instant| self.now.since(at);
        // The request may have waited for the failed leader before this election. A leader is replaced after one or two
        // election timeouts.
        let replaced = |at| ago(at) < span && ago(at) + 2 * self.timeout_ceiling() > span;
        if self.outages.elected.is_some_and(replaced) {
            return Some(Outage::LeaderFailed);
        }
        let closed = |id: &MemberId| {
            self.outages
                .closed
                .get(id)
                .is_some_and(|&at| ago(at) <= span)
        };
        let is_lost = match self.leader? {
            own if own == self.id => {
                let voters = self.membership().voters.iter().copied();
                let connected: BTreeSet<MemberId> = voters.filter(|id| !closed(id)).collect();
                !self.membership().is_majority(&connected)
            }
            other => closed(&other),
        };
        is_lost.then_some(Outage::ConnectionLost)
    }
}
