//! The end of a member whose state differs from its leader's: by its digest, or because a difference does not give its value.
//!
//! Either state may be corrupt. So the follower stops taking part, and so does every follower that disagrees. After a
//! while it asks the leader for a read index, without counting itself. A response proves that a majority still follows
//! the leader, whatever the timeouts of either member: this member is outvoted. A follower that lags has not compared
//! yet, so the driver only sets the state aside, and never deletes it.
//!
//! The leader must have led throughout. After a step-down, it could resume its term with a follower that has ended for
//! the same mismatch, and has just restarted.
//!
//! A member that leads, or has just started, first waits for the heartbeat of another leader.

use std::time::Duration;

use crate::base::planted::Defect;
use crate::base::{Index, Instant, MemberId};
use crate::raft::{Body, Message, ReadContext, Standing};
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
    /// `None` until a heartbeat names the leader.
    leader: Option<MemberId>,
    /// Request for a read index, in the leader's term.
    request: Message,
    /// Time for which the leader must last. Each tick then sends the request, for as long again.
    span: Duration,
    /// Start of the first span, or of the wait for a leader.
    began: Instant,
    /// Time of the leader's last heartbeat, before any silence of `silence_max`.
    heard: Instant,
    silence_max: Duration,
    /// Planted defect: a heartbeat passes for a majority.
    trusts_heartbeats: bool,
}

impl Fence {
    /// Returns the outcome once it is known.
    fn decide(&mut self, event: &Event<'_>, now: Instant) -> Option<DivergenceOutcome> {
        if let Event::Peer {
            from,
            message: PeerMessage::Raft { message, .. },
            ..
        } = event
        {
            let is_heartbeat = matches!(message.body, Body::Heartbeat(_));
            if self.leader.is_none() && is_heartbeat && message.term >= self.request.term {
                (self.leader, self.request.term) = (Some(*from), message.term);
                (self.began, self.heard) = (now, now);
            } else if self.leader == Some(*from) && now.since(self.heard) < self.silence_max {
                if self.proves_majority(message) {
                    return Some(DivergenceOutcome::Outvoted);
                }
                match message.body {
                    Body::Heartbeat(_) => self.heard = now,
                    // The leader has stepped down.
                    Body::VoteRequest(_) => self.silence_max = Duration::ZERO,
                    _ => {}
                }
            }
        }
        match event {
            Event::Stop => Some(DivergenceOutcome::Stopped),
            _ => (now >= self.began + 2 * self.span).then_some(DivergenceOutcome::NoMajority),
        }
    }

    fn proves_majority(&self, message: &Message) -> bool {
        message.term == self.request.term
            && match (&message.body, &self.request.body) {
                (Body::ReadResponse { context, .. }, Body::ReadRequest { context: asked, .. }) => {
                    context == asked
                }
                (Body::Heartbeat(_), _) => self.trusts_heartbeats,
                _ => false,
            }
    }
}

impl Shard {
    /// Compares this member's state with the leader's, when it has come as far. Fences the member at a mismatch.
    #[cold]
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
        self.fence(index, now, effects);
        effects.notices.push(Notice::Diverged(index));
    }

    /// Fences this member if an entry cannot be applied. Without peers it ends at once.
    #[inline]
    pub(in crate::shard) fn check_rebuilds(&mut self, now: Instant, effects: &mut Effects) {
        let Some(index) = self.state.keyspace.failed_index() else {
            return;
        };
        self.fence(index, now, effects);
        match self.group.has_peers {
            true => effects.notices.push(Notice::RebuildFailed(index)),
            false => effects.end = Some(EndReason::RebuildFailed { index }),
        }
    }

    #[cold]
    fn fence(&mut self, index: Index, now: Instant, effects: &mut Effects) {
        let span = TIMEOUTS * self.raft.timeout_ceiling() + COMPARISON;
        self.group.fence = Some(Fence {
            index,
            leader: self.raft.leader().filter(|id| *id != self.raft.id()),
            request: Message {
                term: self.raft.term(),
                incarnation: self.raft.incarnation(),
                body: Body::ReadRequest {
                    context: ReadContext(u128::from(self.settings.seed) << 64 | u128::from(now.0)),
                    standing: Standing::Rebuilding,
                },
            },
            span,
            began: now,
            heard: now,
            silence_max: span / 2,
            trusts_heartbeats: self.settings.planted.has(Defect::OutvotedByLeaderAlone),
        });
        self.requests.bulk.reject_all(&mut effects.answers);
    }

    /// Returns whether this member has diverged. It then refuses all requests, acknowledges nothing and writes nothing.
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
        let index = fence.index;
        effects.end = Some(match fence.leader {
            Some(leader) => EndReason::Diverged {
                index,
                leader,
                outcome,
            },
            None => EndReason::RebuildFailed { index },
        });
    }
    if let (Event::Tick { .. }, Some(leader)) = (&event, fence.leader)
        && now >= fence.began + fence.span
    {
        let (message, records) = (fence.request.clone(), Vec::new());
        let request = PeerMessage::Raft { message, records };
        effects.messages.push((leader, request));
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
    use crate::base::{FeatureLevel, Incarnation, Term};
    use crate::raft::{Heartbeat, Position, VoteRequest};

    fn message(term: u64, body: Body) -> Message {
        Message {
            term: Term(term),
            incarnation: Incarnation(1),
            body,
        }
    }

    fn outcome(message: Message, now: u64) -> Option<DivergenceOutcome> {
        decide(&mut fence(), message, now)
    }

    /// Returns a fence against the leader of term 3.
    fn fence() -> Fence {
        let (context, standing) = (ReadContext(5), Standing::Rebuilding);
        Fence {
            index: Index(9),
            leader: Some(MemberId(1)),
            request: message(3, Body::ReadRequest { context, standing }),
            span: Duration::from_nanos(6),
            began: Instant(0),
            heard: Instant(6),
            silence_max: Duration::from_nanos(3),
            trusts_heartbeats: false,
        }
    }

    fn decide(fence: &mut Fence, message: Message, now: u64) -> Option<DivergenceOutcome> {
        let event = Event::Peer {
            from: MemberId(1),
            incarnation: Incarnation(1),
            level: FeatureLevel::NEWEST,
            message: PeerMessage::Raft {
                message,
                records: Vec::new(),
            },
        };
        fence.decide(&event, Instant(now))
    }

    /// Goal: only the response to its own request outvotes a member. Heartbeats, responses to earlier reads, those
    /// of a later term, and those after a silence or a step-down do not.
    #[test]
    fn outcomes() {
        use DivergenceOutcome::{NoMajority, Outvoted};
        let response = |context| Body::ReadResponse {
            context: ReadContext(context),
            index: Index(9),
            last: Index(9),
        };
        let heartbeat = Body::Heartbeat(Heartbeat {
            commit: Index(0),
            sent: Instant(0),
            context: None,
            digest: None,
        });
        assert_eq!(outcome(message(3, response(5)), 7), Some(Outvoted));
        assert_eq!(outcome(message(3, response(5)), 10), None);
        assert_eq!(outcome(message(3, response(4)), 7), None);
        assert_eq!(outcome(message(4, response(5)), 7), None);
        assert_eq!(outcome(message(3, heartbeat.clone()), 7), None);
        assert_eq!(outcome(message(3, heartbeat), 12), Some(NoMajority));

        let mut fence = fence();
        let resumption = Body::VoteRequest(VoteRequest {
            pre: true,
            term: Term(4),
            last: Position {
                term: Term(3),
                index: Index(9),
            },
            transfer: true,
        });
        for body in [resumption, response(5)] {
            assert_eq!(decide(&mut fence, message(3, body), 7), None);
        }
    }
}
