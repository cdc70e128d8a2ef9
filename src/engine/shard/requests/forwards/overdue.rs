//! Forwards that may be lost within a term, or whose response may be: a connection broke or fell silent.
//!
//! A follower sends a write only once under one number. If it is overdue, the leader *closes* that number, and the
//! follower's own log then tells whether the write took effect:
//!
//! ```text
//! follower   forward 7 ..lost    overdue: up to 7 .                  . commits 41, no entry of 7: forward 9
//! leader                                           ' refuses 7 from now on; log ends at 41 '
//! ```
//!
//! The leader closes no forward that it has queued or begun. It keeps no responses: a write without an entry has had no
//! effect, so another evaluation is as good as the first. A query costs a few bytes, whatever the size of the writes.

use std::collections::BTreeMap;

use crate::base::limits::{SHARD_CLOSED_RANGES_MAX, SHARD_FORWARD_OVERDUE};
use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId};
use crate::raft::Role;
use crate::shard::Shard;
use crate::shard::event::{ForwardRange, PeerMessage};
use crate::shard::requests::origin::Origin;
use crate::shard::state::entry::ForwardId;
use crate::shard::state::evaluate::WriteJob;

/// Numbers that a leader has closed in its term: the end of the range, by member and first number of a process.
#[derive(Debug, Default)]
pub(crate) struct ClosedForwards(BTreeMap<(MemberId, u64), u64>);

impl ClosedForwards {
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn contains(&self, id: ForwardId) -> bool {
        let mut earlier = self.0.range((id.member, 0)..=(id.member, id.number));
        earlier.any(|(_, &end)| id.number < end)
    }

    /// Returns false if there is no room for the range.
    fn close(&mut self, member: MemberId, range: ForwardRange) -> bool {
        let process = (member, range.first);
        if self.0.len() >= SHARD_CLOSED_RANGES_MAX && !self.0.contains_key(&process) {
            return false;
        }
        let end = self.0.entry(process).or_default();
        *end = range.end.max(*end);
        true
    }
}

impl Shard {
    /// Asks the leader about overdue writes.
    pub(in crate::shard) fn chase_overdue_forwards(&mut self, now: Instant) {
        let Some(leader) = self.connected_leader() else {
            return;
        };
        if self.settings.planted.has(Defect::ForwardNotResent) {
            return;
        }
        let (term, forwards, mut end) = (self.raft.term(), &mut self.requests.forwards, None);
        // A forward without a client still holds room for others.
        for (&number, sent) in &mut forwards.sent {
            if sent.overdue <= now && sent.term == Some(term) && sent.entry.is_none() {
                sent.overdue = now + SHARD_FORWARD_OVERDUE;
                end = Some(number + 1);
            }
        }
        if let Some(end) = end {
            let first = forwards.first;
            let query = PeerMessage::ForwardsOverdue(ForwardRange { term, first, end });
            self.group.messages.push((leader, query));
        }
    }

    /// Closes the forwards of a query, up to the first one that may still get an entry or a response.
    pub(in crate::shard) fn close_forwards(&mut self, from: MemberId, mut range: ForwardRange) {
        if self.raft.role() != Role::Leader || self.raft.term() != range.term {
            return;
        }
        let requests = &mut self.requests;
        let pending = requests.pending.origins().filter_map(Origin::forward_id);
        // An evaluation continues after its request has timed out.
        let open = pending.chain(requests.job.as_ref().and_then(WriteJob::forward));
        range.end = open
            .filter(|id| id.member == from && id.term == range.term && id.number >= range.first)
            .fold(range.end, |end, id| end.min(id.number));
        if self.settings.planted.has(Defect::ResentForwardAppliedTwice)
            || requests.closed.close(from, range)
        {
            let index = self.raft.last_index();
            let response = PeerMessage::ForwardsClosed { range, index };
            self.group.messages.push((from, response));
        }
    }

    /// Takes the leader's response to a query.
    pub(in crate::shard) fn take_closed(
        &mut self,
        from: MemberId,
        range: ForwardRange,
        index: Index,
    ) {
        let forwards = &mut self.requests.forwards;
        if (Some(from), range.term, range.first)
            == (self.raft.leader(), self.raft.term(), forwards.first)
        {
            // A later response has a higher index, which a follower that lags might never reach.
            forwards.closed.take_if(|(old, _)| old.term != range.term);
            forwards.closed.get_or_insert((range, index));
        }
    }

    /// Queues the closed forwards without an entry again, once every entry that they could have is committed here.
    pub(in crate::shard) fn retry_closed_forwards(&mut self) {
        let commit = self.state.keyspace.committed_index();
        let forwards = &mut self.requests.forwards;
        let Some((range, _)) = forwards.closed.take_if(|(_, index)| *index <= commit) else {
            return;
        };
        for sent in
            forwards.take_without_entry(|term, number| term == range.term && number < range.end)
        {
            self.retry_forward(sent);
        }
    }
}
