//! The end of a member whose state differs from its leader's.
//!
//! Either state may be corrupt. So the follower stops sending, and only receives. Every follower that disagrees does the
//! same, and a leader without a majority steps down within two election timeouts. If heartbeats of the same term arrive
//! long after that, a majority follows the leader, and this member is outvoted. A follower that lags has not compared
//! yet, so the driver only sets the state aside, and never deletes it.

use std::time::Duration;

use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId, Term};
use crate::raft::Body;
use crate::shard::Shard;
use crate::shard::event::{
    Answer, DivergenceOutcome, Effects, EndReason, Event, Notice, PeerMessage, Refusal,
};

/// Election timeouts for which the leader must last without this member.
const TIMEOUTS: u32 = 4;
/// Time beyond them, in which other followers compare their digests.
const COMPARISON: Duration = Duration::from_secs(2);

pub(crate) struct Fence {
    index: Index,
    leader: (MemberId, Term),
    /// Earliest time at which a heartbeat proves a majority.
    proves_from: Instant,
    ends: Instant,
    /// Time at which the first such heartbeat was seen.
    heard: Option<Instant>,
    election_timeout: Duration,
}

impl Fence {
    fn new(
        index: Index,
        leader: (MemberId, Term),
        election_timeout: Duration,
        now: Instant,
    ) -> Fence {
        let span = TIMEOUTS * election_timeout + COMPARISON;
        Fence {
            index,
            leader,
            proves_from: now + span,
            ends: now + 2 * span,
            heard: None,
            election_timeout,
        }
    }

    /// Returns the outcome once it is known.
    fn decide(&mut self, event: &Event<'_>, now: Instant) -> Option<DivergenceOutcome> {
        match event {
            Event::Stop => return Some(DivergenceOutcome::Stopped),
            Event::Peer {
                from,
                message: PeerMessage::Raft { message, .. },
                ..
            } if matches!(message.body, Body::Heartbeat(_))
                && (*from, message.term) == self.leader
                && now >= self.proves_from
                // After a pause of this process, old heartbeats arrive all at once.
                && now.since(*self.heard.get_or_insert(now)) >= self.election_timeout =>
            {
                return Some(DivergenceOutcome::Outvoted);
            }
            _ => {}
        }
        (now >= self.ends).then_some(DivergenceOutcome::NoMajority)
    }
}

impl Shard {
    /// Compares this member's state with the leader's, when it has come as far. Fences the member at a mismatch.
    pub(in crate::shard) fn compare_digest(&mut self, now: Instant, effects: &mut Effects) {
        let committed = self.state.keyspace.committed_index();
        let Some(theirs) = self
            .group
            .compare
            .take_if(|theirs| theirs.index <= committed)
        else {
            return;
        };
        // A digest that is not kept any more is compared at a later index.
        let (index, ours) = (theirs.index, self.state.digest(theirs.index));
        if ours.is_none_or(|ours| ours.0 == theirs.digest) {
            return;
        }
        let leader = (self.raft.leader().unwrap_or_default(), self.raft.term());
        let mut fence = Fence::new(index, leader, self.raft.timeout_ceiling(), now);
        if self.settings.planted.has(Defect::OutvotedByLeaderAlone) {
            (fence.proves_from, fence.election_timeout) = (now, Duration::ZERO);
        }
        self.group.fence = Some(fence);
        effects.notices.push(Notice::Diverged(index));
    }

    /// Returns whether this member has diverged. It then refuses all requests, sends nothing and writes nothing.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.group.fence.is_some()
    }
}

/// Handles an event of a fenced member.
pub(in crate::shard) fn handle(
    fence: &mut Fence,
    event: Event<'_>,
    now: Instant,
    effects: &mut Effects,
) {
    if let Some(outcome) = fence.decide(&event, now) {
        effects.end = Some(EndReason::Diverged {
            index: fence.index,
            leader: fence.leader.0,
            outcome,
        });
    }
    if let Event::Requests(batch) = event {
        let refusals = batch.drain(..);
        let refusals = refusals.map(|request| Answer::refused(request.ticket, Refusal::Stopped));
        effects.answers.extend(refusals);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{FeatureLevel, Incarnation};
    use crate::raft::{Heartbeat, Message};

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Returns the first outcome of heartbeats in these terms, at these seconds after the mismatch.
    fn outcome(heartbeats: &[(u64, u64)]) -> Option<DivergenceOutcome> {
        let mut fence = Fence::new(Index(9), (MemberId(1), Term(3)), TIMEOUT, Instant(0));
        heartbeats.iter().find_map(|&(term, seconds)| {
            let message = Message {
                term: Term(term),
                incarnation: Incarnation(1),
                body: Body::Heartbeat(Heartbeat {
                    commit: Index(0),
                    sent: Instant(0),
                    context: None,
                    digest: None,
                }),
            };
            let event = Event::Peer {
                from: MemberId(1),
                incarnation: Incarnation(1),
                level: FeatureLevel::NEWEST,
                message: PeerMessage::Raft {
                    message,
                    records: Vec::new(),
                },
            };
            fence.decide(&event, Instant(0) + Duration::from_secs(seconds))
        })
    }

    /// Goal: only a leader that lasts in its term outvotes a member. Early heartbeats, a burst of old ones after a pause,
    /// and those of a later term do not.
    #[test]
    fn outcomes() {
        use DivergenceOutcome::{NoMajority, Outvoted};
        assert_eq!(outcome(&[(3, 6), (3, 7)]), Some(Outvoted));
        assert_eq!(outcome(&[(3, 1), (3, 5), (3, 6)]), None);
        assert_eq!(outcome(&[(3, 8), (3, 8), (3, 8)]), None);
        assert_eq!(outcome(&[(4, 6), (4, 7), (4, 12)]), Some(NoMajority));
    }
}
