//! Origin of a request, and the response that goes back there.

use crate::base::limits::MOVED_BYTES_MAX;
use crate::base::{Index, Instant, MemberId, Term};
use crate::shard::event::{Answer, Header, Refusal, Response, Ticket};
use crate::shard::state::entry::ForwardId;

/// Client that a response goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this member.
    Client(Ticket),
    /// A client of another member, which forwarded the request.
    Member {
        member: MemberId,
        /// Number that the member gave the request.
        request: u64,
        /// Term that the request was sent in, if the member looks for its entry in the log.
        term: Option<Term>,
    },
}

impl Origin {
    /// Returns the name of the write in the log, if the member that forwarded it looks for it there.
    pub(crate) fn forward_id(&self) -> Option<ForwardId> {
        match *self {
            Origin::Member {
                member,
                request: number,
                term: Some(term),
            } => Some(ForwardId {
                member,
                number,
                term,
            }),
            _ => None,
        }
    }
}

/// Response that leaves at the end of the event.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) to: Origin,
    pub(crate) begun: Instant,
    /// Index that the member of the client must have committed before the client gets the response.
    pub(crate) index: Index,
    pub(crate) header: Header,
    pub(crate) result: Result<Response, Refusal>,
}

const _: () = assert!(size_of::<Outgoing>() <= MOVED_BYTES_MAX);

impl Outgoing {
    /// Returns the response as the connections of this member take it.
    pub(crate) fn into_answer(self, ticket: Ticket, ended: Instant) -> Answer {
        Answer {
            ticket,
            begun: self.begun,
            ended,
            header: self.header,
            result: self.result,
        }
    }
}
