//! Calls on the way of their connection to another core.
//!
//! Responses of a shard return to the core that has sent the request. So calls move only while none has a pending
//! request. Responses that wait for the client move with them.

use std::rc::Rc;

use kontiki_engine::base::{CoreId, Instant};
use kontiki_replica::driver::demand::Arrival;
use kontiki_runtime::io::spread::Traffic;

use super::{Calls, Sink, Windows};
use crate::calls::call::{Body, Call, KeepAlives, State, Stream};
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::calls::watches::{MovingStream, Watches};
use crate::wire::grpc::Assembler;

/// Watches of a connection that can move. They leave in one turn, which takes about a microsecond for each.
const WATCHES_MAX: usize = 16_384;

/// Time at which the calls of a connection can move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Movable {
    Now,
    /// Waits for responses of the shard.
    Soon,
    /// Waits for memory, for the end of a large response, or for new watches to begin. That may need input from the client.
    Later,
    /// Not before the client ends a call.
    Never,
}

/// Calls of a connection, without anything of a core.
pub(crate) struct MovingCalls<S> {
    client: Client,
    traffic: Traffic,
    windows: Windows,
    sink: S,
    calls: Vec<Call<MovingState>>,
    arrival: Option<Arrival>,
}

enum MovingState {
    Receiving(Assembler),
    Sending(Body),
    Watching(Body),
    Stream(Box<Stream>, Box<MovingStream>),
    KeepAlives(Box<KeepAlives>),
}

impl<S: Sink> Calls<S> {
    pub(crate) fn movable(&self) -> Movable {
        if self.relay.is_some() || self.watch_counts().flatten().sum::<usize>() > WATCHES_MAX {
            return Movable::Never;
        }
        let movable = |(_, call): (usize, &Call)| match &call.state {
            State::Waiting | State::Cancelled => Movable::Soon,
            State::KeepAlives(stream) if stream.renewals.is_asking() => Movable::Soon,
            State::Stream(stream) if self.edge.watches.movable_count(stream.number).is_none() => {
                Movable::Later
            }
            State::Large(_) | State::Queued(_) => Movable::Later,
            State::Recipe(_) | State::Passed(_) => Movable::Never,
            State::Receiving(_)
            | State::Sending(_)
            | State::Watching(_)
            | State::Stream(_)
            | State::KeepAlives(_) => Movable::Now,
        };
        self.calls.iter().map(movable).fold(Movable::Now, Ord::max)
    }

    fn watch_counts(&self) -> impl Iterator<Item = Option<usize>> {
        self.calls.iter().map(|(_, call)| match &call.state {
            State::Stream(stream) => self.edge.watches.movable_count(stream.number),
            _ => None,
        })
    }

    /// Returns whether the watches can leave for core `to`. The first call sets `arrival`, if there are any.
    pub(crate) fn can_watches_leave(
        &self,
        to: CoreId,
        arrival: &mut Option<Arrival>,
        may_wait: bool,
    ) -> bool {
        let count: usize = self.watch_counts().flatten().sum();
        count == 0 || {
            let announce = || Watches::announce_move(&self.edge, to);
            let arrival = arrival.get_or_insert_with(announce);
            self.edge.watches.can_leave(&self.edge, arrival, may_wait)
        }
    }

    /// Takes all calls from this core. [`Self::movable`] and [`Self::can_watches_leave`] must allow it.
    pub(crate) fn pack(&mut self, unused: S, arrival: Option<Arrival>) -> MovingCalls<S> {
        let pack = |(_, call): (usize, Call)| {
            call.map_state(|state| match state {
                State::Receiving(assembler) => MovingState::Receiving(assembler),
                State::Sending(body) => MovingState::Sending(body),
                State::Watching(body) => MovingState::Watching(body),
                State::Stream(stream) => {
                    let watches = Box::new(self.edge.watches.pack(stream.number));
                    MovingState::Stream(stream, watches)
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
            traffic: self.traffic,
            windows: std::mem::take(&mut self.windows),
            sink: std::mem::replace(&mut self.sink, unused),
            arrival,
        }
    }

    /// Continues the calls of another core.
    pub(crate) fn unpack(edge: Rc<Edge>, moving: MovingCalls<S>, now: Instant) -> Calls<S> {
        let mut own = Calls::new(edge, moving.client, moving.sink, now);
        (own.traffic, own.windows) = (moving.traffic, moving.windows);
        let arrival = moving.arrival.as_ref();
        for call in moving.calls {
            let slot = super::slot_number(own.calls.vacant_key());
            let Calls { edge, inbox, .. } = &own;
            let mut call = call.map_state(|state| match state {
                MovingState::Receiving(assembler) => State::Receiving(assembler),
                MovingState::Sending(body) => State::Sending(body),
                MovingState::Watching(body) => State::Watching(body),
                MovingState::Stream(mut stream, watches) => {
                    stream.number = edge.watches.unpack(edge, inbox, slot, *watches, arrival);
                    State::Stream(stream)
                }
                MovingState::KeepAlives(stream) => State::KeepAlives(stream),
            });
            let (share, bytes) = (call.held.0, std::mem::take(&mut call.held.1));
            // Any call may have something to send.
            call.in_line = true;
            own.waiting_for_room.push_back(slot);
            own.insert(call);
            own.account(slot, share, bytes);
        }
        own
    }
}
