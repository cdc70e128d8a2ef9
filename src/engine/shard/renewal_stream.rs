//! One client's stream of renewals, on the core of its connection.
//!
//! Each renewal goes to the shard at once, because a response that waits must not let other leases expire. Responses may
//! return in any order, and leave in the order of their requests.

use std::collections::{BTreeMap, VecDeque};

use super::event::Answer;
use crate::base::LeaseId;
use crate::base::limits::{KEEP_ALIVES_AT_ONCE, KEEP_ALIVES_WAITING_MAX};

#[derive(Debug, Default)]
pub struct RenewalStream {
    /// Renewals that are in no request yet.
    arrived: VecDeque<LeaseId>,
    /// Requests in their order, each with its number of leases and its response.
    requests: VecDeque<(usize, Option<Answer>)>,
    /// Position of the first of them in the stream.
    first: usize,
    /// Positions of the requests without a response, by the number in their tickets.
    open: BTreeMap<u32, usize>,
    lease_count: usize,
}

impl RenewalStream {
    pub fn push(&mut self, lease: LeaseId) {
        self.lease_count += 1;
        self.arrived.push_back(lease);
    }

    /// Returns whether the client has to wait with further renewals, because too many have no response.
    pub fn is_full(&self) -> bool {
        self.lease_count >= KEEP_ALIVES_WAITING_MAX
    }

    /// Returns the leases of the next request. Its ticket must have `number`, which no open request may use.
    pub fn next_request(&mut self, number: u32) -> Option<Vec<LeaseId>> {
        let count = self.arrived.len().min(KEEP_ALIVES_AT_ONCE);
        if count == 0 {
            return None;
        }
        self.open.insert(number, self.first + self.requests.len());
        // Most streams never have a second request.
        self.requests
            .reserve_exact(usize::from(self.requests.is_empty()));
        self.requests.push_back((count, None));
        Some(self.arrived.drain(..count).collect())
    }

    /// Takes a response of the shard. Ignores responses for other streams.
    pub fn answered(&mut self, answer: Answer) {
        if let Some(position) = self.open.remove(&answer.ticket.request) {
            self.requests[position - self.first].1 = Some(answer);
        }
    }

    /// Returns the next response for the client.
    pub fn next_response(&mut self) -> Option<Answer> {
        let (count, answer) = self.requests.pop_front_if(|(_, answer)| answer.is_some())?;
        self.first += 1;
        self.lease_count -= count;
        if self.is_empty() {
            // Frees the capacity left by a burst.
            *self = RenewalStream::default();
        }
        answer
    }

    /// Returns whether the shard owes a response.
    pub fn is_asking(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether the response to each renewal has left.
    pub fn is_empty(&self) -> bool {
        self.lease_count == 0
    }

    /// Returns the memory of its renewals and their responses, here and in the shard.
    pub fn held_bytes(&self) -> usize {
        self.lease_count * 3 * size_of::<LeaseId>() + self.requests.len() * 2 * size_of::<Answer>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::event::{Refusal, Ticket};

    fn answer(request: u32) -> Answer {
        Answer::refused(
            Ticket {
                core: 0,
                connection: 0,
                generation: 0,
                request,
            },
            Refusal::TimedOut,
        )
    }

    /// Goal: no request waits for a response, responses keep their order, and they make room.
    #[test]
    fn pipelined_ordered_and_bounded() {
        let mut stream = RenewalStream::default();
        for number in [9, 4, 7] {
            stream.push(LeaseId(1));
            assert_eq!(stream.next_request(number), Some(vec![LeaseId(1)]));
        }
        let fill = |stream: &mut RenewalStream| {
            std::iter::from_fn(|| (!stream.is_full()).then(|| stream.push(LeaseId(2)))).count()
        };
        fill(&mut stream);
        for (number, expected) in [(4, &[][..]), (5, &[]), (9, &[9, 4]), (7, &[7])] {
            stream.answered(answer(number));
            let left = std::iter::from_fn(|| Some(stream.next_response()?.ticket.request));
            assert_eq!(Vec::from_iter(left), expected);
        }
        assert_eq!(fill(&mut stream), 3);
        assert_eq!(stream.next_request(9).unwrap().len(), KEEP_ALIVES_AT_ONCE);
    }
}
