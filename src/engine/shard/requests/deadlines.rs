//! Deadlines: the error that a client gets when its request has waited too long.

use std::time::Duration;

use super::pending::Awaits;
use crate::base::Instant;
use crate::base::limits::REQUEST_TIME;
use crate::base::planted::Defect;
use crate::shard::Shard;
use crate::shard::event::{MembershipRefusal, Refusal};

/// Longest time that a request waits for its response, where members replace a leader after this election timeout.
#[must_use]
pub fn request_time_max(election_timeout: Duration) -> Duration {
    REQUEST_TIME + 2 * election_timeout
}

impl Shard {
    /// Answers every request whose deadline has passed. An entry in flight may still be committed, so the error says only
    /// that no outcome is known.
    pub(in crate::shard) fn expire(&mut self, now: Instant) {
        let late = self.requests.expire(now);
        if late.is_empty() {
            return;
        }
        self.forget_late_awaiting_root();
        // A request with a shorter limit of its own has no client any more that would hear of an outage.
        let span = request_time_max(self.settings.election_timeout);
        let unknown = if self.settings.planted.has(Defect::TimeoutAnsweredAsRefusal) {
            Refusal::TooManyRequests
        } else {
            let outage = self.raft.outage_within(span);
            outage.map_or(Refusal::TimedOut, Refusal::TimedOutBy)
        };
        for request in late {
            match request.awaits {
                Awaits::Evaluation | Awaits::Outcome => self.counts.late_writes += 1,
                Awaits::Read => self.counts.late_reads += 1,
                Awaits::LeaderMove => {}
            }
            let refusal = match request.awaits {
                Awaits::Evaluation if self.raft.leader().is_none() => Refusal::NoLeaderInTime,
                Awaits::Evaluation | Awaits::Outcome => unknown.clone(),
                Awaits::Read => Refusal::TimedOut,
                Awaits::LeaderMove => MembershipRefusal::TransferTimedOut.into(),
            };
            let begun = if request.awaits == Awaits::Evaluation {
                now
            } else {
                request.begun
            };
            self.answer_at(
                request.origin,
                begun,
                self.state.keyspace.committed_revision(),
                Err(refusal),
            );
        }
    }
}
