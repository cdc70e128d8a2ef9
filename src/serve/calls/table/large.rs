//! Large responses and streamed reads among the calls of a connection.

use std::rc::Rc;
use std::task::{Context, Poll};

use kontiki_engine::base::limits::READ_WHOLE_BYTES_MAX;
use kontiki_engine::keyspace::request::{RangeRequest, RequestOp};
use kontiki_engine::shard::event::{Header, ReadRequest, Request, Response};
use kontiki_etcd::api::status;

use super::{Calls, Sink};
use crate::budget::Share;
use crate::budget::semaphore::Semaphore;
use crate::calls::call::{Body, State};
use crate::calls::large::{LargeResponse, OwnTurns};
use crate::limits::READ_WHOLE_BYTES_SHORT;

impl<S: Sink> Calls<S> {
    /// Lets the shard respond to a read with cursors.
    pub(super) fn allow_cursors(&self, request: &mut Request) {
        let allow = |range: &mut RangeRequest| {
            range.whole_bytes_max = Some(match self.edge.budget.is_half_full(Share::Listings) {
                true => READ_WHOLE_BYTES_SHORT,
                false => READ_WHOLE_BYTES_MAX,
            });
        };
        match request {
            Request::Read(ReadRequest::Range(range)) if !range.range.range_end.is_empty() => {
                allow(range)
            }
            Request::Read(ReadRequest::Txn(txn)) => {
                for operation in txn.success.iter_mut().chain(&mut txn.failure) {
                    if let RequestOp::Range(range) = operation {
                        allow(range);
                    }
                }
            }
            _ => {}
        }
    }

    pub(super) fn begin_large(&mut self, slot: u32, header: Header, response: Response) {
        let turns = self.page_turns();
        let call = &self.calls[slot as usize];
        let large = LargeResponse::unary(
            &self.edge,
            turns,
            call.shard,
            self.edge
                .observer
                .with_user(self.source(slot), &call.caller),
            (header, response),
        );
        self.await_first_piece(slot, large);
    }

    pub(super) fn begin_range_stream(&mut self, slot: u32, range: RangeRequest) {
        let shard = match self.edge.config.prefixes.shard_of(&range.clone().into()) {
            Ok(shard) => shard,
            Err(refusal) => return self.end(slot, &self.edge.explain(refusal)),
        };
        let (turns, caller) = (self.page_turns(), self.calls[slot as usize].caller.clone());
        let source = self.source(slot);
        let large = LargeResponse::stream(&self.edge, turns, shard, source, caller, range);
        self.await_first_piece(slot, large);
    }

    fn page_turns(&mut self) -> OwnTurns {
        OwnTurns {
            pages: Rc::clone(self.page_turns.get_or_insert_with(|| Semaphore::new(1))),
            extra_page: self.held[Share::Listings as usize].sibling(Share::Listings),
            may_pause: S::MAY_PAUSE,
        }
    }

    fn await_first_piece(&mut self, slot: u32, large: LargeResponse) {
        if self.hold_large(slot, large.held_bytes()) {
            self.calls[slot as usize].state = State::Large(Box::new((large, Body::default())));
            self.await_piece(slot);
        }
    }

    /// Sends the next piece of a large response if it is ready, or ends the call.
    pub(super) fn take_piece(&mut self, slot: u32, cx: &mut Context<'_>) {
        let call = &mut self.calls[slot as usize];
        let State::Large(large) = &mut call.state else {
            return;
        };
        let (piece, held) = (large.0.poll_piece(cx), large.0.held_bytes());
        match piece {
            Poll::Ready(Ok(Some(piece))) => large.1.frame = piece,
            Poll::Ready(Ok(None)) => return self.end(slot, &status::OK),
            Poll::Ready(Err(status)) => return self.drop_response(slot, &status),
            Poll::Pending => self.awaited.push(slot),
        }
        let share = call.held.0;
        self.hold(slot, share, held);
        self.advance(slot);
    }
}
