//! Messages between members: their fate and their arrival.
//!
//! The product's own check of greetings, asked for both sides, decides whether a connection could exist. A member that
//! is refused for its directory learns so at each attempt, as when it connects.

use kontiki_engine::base::planted::Defect;
use kontiki_engine::base::{Incarnation, Term};
use kontiki_engine::raft::{Body, Message};
use kontiki_engine::shard::event::{Event, Greeting, PeerMessage, Refusal, Rejection};
use kontiki_engine::shard::peer_queue;

use super::{Fate, Link, Path};
use crate::checker::Verdict;
use crate::cluster::{Cluster, Next};
use crate::member::member_id;
use crate::trace::What;

/// Message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    from: usize,
    pub(crate) to: usize,
    /// Life of the receiver when it was sent: a connection does not survive a restart.
    life: u32,
    /// Life of the sender.
    sender_life: u32,
    path: Path,
    greeting: Greeting,
    /// Whether this is the refusal of a greeting, not a message.
    is_refusal: bool,
    message: PeerMessage,
}

impl Cluster {
    /// Hands a message to the network.
    pub(crate) fn post(
        &mut self,
        from: usize,
        to: usize,
        path: peer_queue::Path,
        message: PeerMessage,
    ) {
        let (what, term) = kind_of_message(&message);
        self.line(from, What::Sends { to, what, term });
        self.statistics.local_responses += u64::from(matches!(
            message,
            PeerMessage::Forwarded {
                result: Err(Refusal::RespondLocally),
                ..
            }
        ));
        let path = match path {
            peer_queue::Path::Prompt => Path::Prompt,
            peer_queue::Path::Ordered | peer_queue::Path::Bulk => Path::Ordered,
        };
        let fate = self
            .network
            .fate(Link { from, to, path }, self.now, &mut self.network_dice);
        let greeting = self.greeting(from);
        if self.judge(from, self.greeting(to)).is_err() {
            self.statistics.greetings_refused += 1;
            return;
        }
        let (life, sender_life) = (self.members[to].life, self.members[from].life);
        // A stale host knows other directories for all members.
        if self.members[to].stale.is_some() {
            return self.refuse(to, from, sender_life, greeting.incarnation);
        }
        let deliver = |message| {
            Next::Deliver(Box::new(Delivery {
                from,
                to,
                life,
                sender_life,
                path,
                greeting,
                is_refusal: false,
                message,
            }))
        };
        match fate {
            Fate::Lost => {}
            Fate::Twice(first, second) if matches!(message, PeerMessage::Raft { .. }) => {
                self.schedule.plan(first, deliver(message.clone()));
                self.schedule.plan(second, deliver(message));
            }
            // A connection never doubles messages outside consensus.
            Fate::Once(at) | Fate::Twice(at, _) => self.schedule.plan(at, deliver(message)),
        }
    }

    pub(crate) fn deliver(&mut self, delivery: Delivery) -> Verdict {
        let Delivery {
            from,
            to,
            life,
            sender_life,
            path,
            greeting,
            is_refusal,
            mut message,
        } = delivery;
        if !self.network.delivers(Link { from, to, path }, self.now)
            || self.process(to, life).is_none()
        {
            return Ok(());
        }
        if !is_refusal && let Err(rejection) = self.judge(to, greeting) {
            self.statistics.greetings_refused += 1;
            if rejection == Rejection::OtherIncarnation {
                self.refuse(to, from, sender_life, greeting.incarnation);
            }
            return Ok(());
        }
        self.falsify_digest(to, &mut message);
        let (what, term) = kind_of_message(&message);
        self.line(to, What::Receives { from, what, term });
        let event = Event::Peer {
            from: member_id(from),
            incarnation: greeting.incarnation,
            level: greeting.level,
            message,
        };
        self.hand_in(to, event)
    }

    /// Returns what a member says of itself when it connects or accepts.
    fn greeting(&self, number: usize) -> Greeting {
        let member = &self.members[number];
        let admission = member.process.as_ref().map(|process| &process.admission);
        let history = admission.map(|admission| admission.history);
        Greeting {
            member: member_id(number),
            history: member.stale.or(history).unwrap_or_default(),
            incarnation: member.incarnation(),
            committed: admission.is_some_and(|own| own.peer_incarnations.own_committed),
            level: self.setup_of(number).level,
        }
    }

    /// Returns the decision of a running member about a greeting.
    fn judge(&self, number: usize, greeting: Greeting) -> Result<(), Rejection> {
        let process = self.members[number].process.as_ref();
        match process.map_or(Ok(()), |process| process.admission.judge(&greeting)) {
            Err(Rejection::OtherIncarnation)
                if self.options.planted.has(Defect::WipedDirectoryVotes) =>
            {
                Ok(())
            }
            judged => judged,
        }
    }

    /// Tells a member that another directory belongs to its id.
    fn refuse(&mut self, number: usize, other: usize, life: u32, refused: Incarnation) {
        let link = Link {
            from: number,
            to: other,
            path: Path::Prompt,
        };
        let fate = self.network.fate(link, self.now, &mut self.network_dice);
        let (Fate::Once(at) | Fate::Twice(at, _)) = fate else {
            return;
        };
        let message = Message {
            term: Term::default(),
            incarnation: self.members[number].incarnation(),
            body: Body::IdentityRejected {
                incarnation: refused,
            },
        };
        let refusal = Delivery {
            from: number,
            to: other,
            life,
            sender_life: self.members[number].life,
            greeting: self.greeting(number),
            is_refusal: true,
            path: link.path,
            message: PeerMessage::Raft {
                message,
                records: Vec::new(),
            },
        };
        self.schedule.plan(at, Next::Deliver(Box::new(refusal)));
    }
}

/// Returns the kind and term of a message, for the trace.
fn kind_of_message(message: &PeerMessage) -> (&'static str, u64) {
    let PeerMessage::Raft { message, .. } = message else {
        return match message {
            PeerMessage::Introduce(_) => ("introduction", 0),
            PeerMessage::Priority(priority) => ("priority", (*priority).into()),
            PeerMessage::Memory(report) => ("memory", report.capacity_bytes),
            PeerMessage::Late => ("late", 0),
            PeerMessage::ForwardsOverdue(range) => ("forwards overdue", range.term.0),
            PeerMessage::ForwardsClosed { range, .. } => ("forwards closed", range.term.0),
            PeerMessage::Forward { term, .. } => ("forward", term.unwrap_or_default().0),
            PeerMessage::CheckpointOffer { term, .. } => ("checkpoint offer", term.0),
            PeerMessage::CheckpointBlock { term, .. } => ("checkpoint block", term.0),
            PeerMessage::CheckpointPosition { term, .. } => ("checkpoint position", term.0),
            _ => ("forwarded", 0),
        };
    };
    let kind = match &message.body {
        Body::VoteRequest(request) if request.pre => "pre-vote request",
        Body::VoteRequest(_) => "vote request",
        Body::VoteResponse(response) if response.granted => "vote",
        Body::VoteResponse(_) => "no vote",
        Body::Append(append) if append.entries.is_empty() => "probe",
        Body::Append(_) => "append",
        Body::AppendResponse(_) => "append response",
        Body::Heartbeat(_) => "heartbeat",
        Body::HeartbeatResponse(_) => "heartbeat response",
        Body::ReadRequest { .. } => "read request",
        Body::ReadResponse { .. } => "read response",
        Body::DurableNotice(_) => "durable notice",
        Body::TimeoutNow => "timeout now",
        Body::NewerTerm => "newer term",
        Body::IdentityRequest => "identity question",
        Body::IdentityConfirmed { .. } => "identity confirmed",
        Body::IdentityRejected { .. } => "identity refused",
        Body::Removed => "removed",
    };
    (kind, message.term.0)
}
