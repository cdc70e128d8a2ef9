//! Move of a connection to another core: the wait for a moment without pending requests, and the hand-over.

use std::rc::Rc;
use std::time::Duration;

use kontiki_engine::base::{CoreId, Instant};
use kontiki_replica::driver::demand::Arrival;
use kontiki_runtime::io::client_stream::Duplex;

use super::Http2;
use super::streams::Connection;
use crate::calls::edge::Edge;
use crate::calls::table::{Calls, Movable, MovingCalls};
use crate::limits::WATCH_ROUND_PAUSE;
use crate::wire::Wire;

/// Longest wait for the end of large responses. The connection is served as usual meanwhile.
const PLAN_TIME_MAX: Duration = Duration::from_secs(2);
/// Longest time for which a connection reads nothing, so that its pending requests end.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Time after a pause without a move before the next attempt.
const RETRY: Duration = Duration::from_secs(5);

/// Planned move of a connection.
pub(super) struct Departure {
    to: CoreId,
    deadline: Instant,
    /// Start of the time in which the connection reads nothing.
    paused_at: Option<Instant>,
    arrival: Option<Arrival>,
}

/// A connection between two cores.
pub struct Moving<IO> {
    to: CoreId,
    wire: (IO, Vec<u8>),
    calls: MovingCalls<Connection>,
}

impl<IO: Duplex> Moving<IO> {
    /// Returns the core that is to serve it.
    pub fn destination(&self) -> CoreId {
        self.to
    }

    /// Serves the connection on this core, as [`crate::rpc::serve_connection`] does.
    pub async fn resume(self, edge: Rc<Edge>) -> Option<Moving<IO>> {
        let calls = Calls::unpack(Rc::clone(&edge), self.calls, edge.clock.now());
        let wire = Wire::resume(self.wire, &edge.budget, calls.client.has_tls);
        let admission = edge.admit_moved(&calls.client);
        Box::new(Http2::with_calls(wire, edge, admission, calls))
            .serve()
            .await
    }
}

impl<IO: Duplex> Http2<IO> {
    /// Serves the connection until it is over, or is to move.
    pub(in crate::rpc) async fn serve(mut self: Box<Self>) -> Option<Moving<IO>> {
        (&mut *self).await;
        let Departure { to, arrival, .. } = *self.departure?;
        let unused = Connection::server(Default::default(), Duration::ZERO);
        Some(Moving {
            to,
            calls: self.calls.pack(unused, arrival),
            wire: self.wire.into_parts(),
        })
    }

    /// Begins a move if this core wants one, and gives up one that takes too long.
    pub(super) fn plan_move(&mut self) {
        let (now, may_move) = (self.now, self.drain_until.is_none() && !self.closing);
        let paused_at = self.departure.as_ref().and_then(|it| it.paused_at);
        if paused_at.is_some_and(|at| now.since(at) >= PAUSE_MAX) {
            self.stays_until = now + RETRY;
        }
        let may_move = may_move && self.stays_until <= now;
        self.departure.take_if(|it| it.deadline <= now || !may_move);
        if let Some(is_bulky) = self.calls.traffic.enter(self.edge.spread_round(now))
            && let Some(to) = self.edge.spread.count_busy(is_bulky, || {
                may_move
                    && self.departure.is_none()
                    && self.calls.sink.is_ready()
                    && self.pages.is_empty()
                    && self.calls.movable() != Movable::Never
            })
        {
            self.departure = Some(Box::new(Departure {
                to,
                deadline: now + PLAN_TIME_MAX,
                paused_at: None,
                arrival: None,
            }));
        }
        if let Some(departure) = &mut self.departure {
            if self.calls.movable() <= Movable::Soon {
                departure.paused_at.get_or_insert(now);
            } else {
                (departure.paused_at, departure.arrival) = (None, None);
            }
        }
    }

    /// Returns the time of the next attempt to move, if the connection reads nothing until then.
    pub(super) fn move_attempt_at(&self) -> Option<Instant> {
        let departure = self.departure.as_ref()?;
        let is_waiting = departure.paused_at.is_some() || departure.arrival.is_some();
        is_waiting.then(|| self.now + WATCH_ROUND_PAUSE)
    }

    /// Returns whether the connection is to move, and can do so now.
    pub(super) fn is_ready_to_move(&mut self) -> bool {
        let is_at_rest = self.unsent_bytes() == 0 && self.pong.is_none() && self.pages.is_empty();
        let Some(departure) = &mut self.departure else {
            return false;
        };
        let paused = self.now.since(departure.paused_at.unwrap_or(self.now));
        let (to, may_wait) = (departure.to, paused < PAUSE_MAX / 2);
        is_at_rest
            && !self.closing
            && self.calls.movable() == Movable::Now
            && self
                .calls
                .can_watches_leave(to, &mut departure.arrival, may_wait)
    }
}
