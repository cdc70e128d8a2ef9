//! Calls on the way of their connection to another core.
//!
//! Responses of a shard return to the core that has asked. So calls move only while none has a question open, and
//! nothing waits to be sent. Streams of watches and of renewals move between two messages.

use std::rc::Rc;

use kontiki_engine::base::Instant;

use super::{Calls, Sink};
use crate::calls::call::{Body, Call, KeepAlives, State, Stream};
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::calls::watches::MovingStream;
use crate::wire::grpc::Assembler;

/// Watches of a connection that can move. Each may have to read the changes that it has missed, and thousands of them
/// would not catch up under load.
const WATCHES_MAX: usize = 256;

/// Calls of a connection, without anything of a core.
pub(crate) struct MovingCalls<S> {
    client: Client,
    sink: S,
    calls: Vec<Call<MovingState>>,
}

enum MovingState {
    Receiving(Assembler),
    Stream(Assembler, MovingStream),
    KeepAlives(Box<KeepAlives>),
}

impl<S: Sink> Calls<S> {
    /// Returns whether all calls can move, or will once the shard has responded.
    pub(crate) fn can_move_soon(&self) -> bool {
        let mut room = WATCHES_MAX;
        if self.relay.is_some() {
            return false;
        }
        self.calls.iter().all(|(_, call)| match &call.state {
            State::Receiving(_) | State::Waiting | State::Cancelled => true,
            State::Stream(stream) => {
                stream.body.frame.is_empty()
                    && self.edge.watches.fits_a_move(stream.number, &mut room)
            }
            State::KeepAlives(stream) => stream.body.frame.is_empty(),
            _ => false,
        })
    }

    pub(crate) fn can_move_now(&self) -> bool {
        let is_at_rest = |(_, call): (usize, &Call)| match &call.state {
            _ if call.in_line => false,
            State::Receiving(_) => true,
            State::Stream(stream) => self.edge.watches.is_taken(stream.number),
            State::KeepAlives(stream) => !stream.is_asking && stream.waiting.is_empty(),
            _ => false,
        };
        self.calls.iter().all(is_at_rest) && self.can_move_soon()
    }

    /// Takes all calls from this core. [`Self::can_move_now`] must hold.
    pub(crate) fn pack(&mut self, unused: S) -> MovingCalls<S> {
        let pack = |(_, call): (usize, Call)| {
            call.map_state(|state| match state {
                State::Receiving(assembler) => MovingState::Receiving(assembler),
                State::Stream(stream) => {
                    MovingState::Stream(stream.assembler, self.edge.watches.pack(stream.number))
                }
                State::KeepAlives(stream) => MovingState::KeepAlives(stream),
                _ => unreachable!("the caller has checked that all calls can move"),
            })
        };
        MovingCalls {
            calls: std::mem::take(&mut self.calls)
                .into_iter()
                .map(pack)
                .collect(),
            client: std::mem::take(&mut self.client),
            sink: std::mem::replace(&mut self.sink, unused),
        }
    }

    /// Continues the calls of another core.
    pub(crate) fn unpack(edge: Rc<Edge>, moving: MovingCalls<S>, now: Instant) -> Calls<S> {
        let mut own = Calls::new(edge, moving.client, moving.sink, now);
        for call in moving.calls {
            let slot = super::slot_number(own.calls.vacant_key());
            let mut call = call.map_state(|state| match state {
                MovingState::Receiving(assembler) => State::Receiving(assembler),
                MovingState::Stream(assembler, stream) => State::Stream(Box::new(Stream {
                    number: own.edge.watches.unpack(&own.edge, &own.inbox, slot, stream),
                    assembler,
                    body: Body::default(),
                })),
                MovingState::KeepAlives(stream) => State::KeepAlives(stream),
            });
            let (share, bytes) = (call.held.0, std::mem::take(&mut call.held.1));
            own.insert(call);
            own.account(slot, share, bytes);
        }
        own
    }
}
