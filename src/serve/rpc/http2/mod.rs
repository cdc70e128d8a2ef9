//! One HTTP/2 connection: reads all that has come, passes requests on as one batch, sends responses with one write.
//!
//! Runs as one task, on one core at a time; no call has a task of its own. Must never wait for one call
//! while others could go on, and never hold more than its budgets: a client that floods, stalls or breaks the protocol
//! loses its connection or its call, and other clients do not notice.

mod backlog;
mod moving;
mod pages;
mod streams;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kontiki_engine::base::{Instant, ShardId};
use kontiki_http2::FRAME_BYTES_MAX;

use self::backlog::Backlog;
use self::moving::Departure;
pub use self::moving::Moving;
use self::pages::PageStreams;
use self::streams::{Connection, server_settings};
use crate::budget::Share;
use crate::budget::stall::StallClock;
use crate::calls::connections::Admission;
use crate::calls::connections::Client;
use crate::calls::edge::Edge;
use crate::calls::table::Calls;
use crate::limits::{
    EDGE_DRAIN_MS_MAX, EDGE_FIRST_BYTES_MS_MAX, EDGE_TICK_MS, EDGE_TURN_PASSES_MAX,
};
use crate::wire::{Liveness, Wire, time};
use kontiki_runtime::io::client_stream::Duplex;
use kontiki_runtime::io::core_clock::Sleep;
use kontiki_runtime::io::executor::note_heavy_work;

/// Longest time for which the response to a ping waits for other output. The Go client pings after nearly each response.
/// The limit is above the latency of a loaded cluster, and far below the timeout of a keepalive ping.
const PONG_WAIT_MAX: Duration = Duration::from_millis(100);
/// Time in which small responses overtake a held pong. Meanwhile the client sends no ping, which would wake this core.
const PONG_WAIT_MIN: Duration = Duration::from_millis(50);
/// Bytes that may overtake a held pong. The client grows its window only after a pong.
const PONG_OVERTAKEN_BYTES_MAX: u64 = 16 << 10;

/// Connection that speaks HTTP/2. Completes when it is over, or ready to move.
pub(super) struct Http2<IO> {
    edge: Rc<Edge>,
    admission: Admission,
    wire: Wire<IO>,
    calls: Calls<Connection>,
    pages: PageStreams,
    backlog: Backlog,
    /// Set once all is said: the last bytes leave.
    closing: bool,
    /// Time of the next deadline, and its timer.
    timer: Option<(Instant, Sleep)>,
    pong: Option<Box<HeldPong>>,
    /// Time of the client's last ping that followed data.
    last_ping: Instant,
    now: Instant,
    began: Instant,
    /// Time of the last look at the deadlines.
    looked: Instant,
    liveness: Liveness,
    /// Runs while the socket takes no bytes.
    stall: StallClock,
    /// Received and sent bytes that the counters of the core have.
    counted: (u64, u64),
    /// End of the shutdown, once it has begun.
    drain_until: Option<Instant>,
    departure: Option<Box<Departure>>,
    stays_until: Instant,
}

/// Response to a ping, while it waits for other output.
struct HeldPong {
    frame: Vec<u8>,
    timer: Sleep,
    /// Bytes that the connection had sent before the ping.
    sent_total: u64,
}

/// Reason why the server closes a connection: the client has violated the protocol, a limit or a timeout.
struct Violation(&'static str);

impl<IO: Duplex> Http2<IO> {
    /// Takes over a wire on which the preface lies unread.
    pub(super) fn new(
        wire: Wire<IO>,
        edge: Rc<Edge>,
        admission: Admission,
        client: Client,
    ) -> Http2<IO> {
        let now = edge.clock.now();
        let connection = Connection::server(server_settings(&edge, &client), time(now));
        let calls = Calls::new(Rc::clone(&edge), client, connection, now);
        Http2::with_calls(wire, edge, admission, calls)
    }

    fn with_calls(
        wire: Wire<IO>,
        edge: Rc<Edge>,
        admission: Admission,
        mut calls: Calls<Connection>,
    ) -> Self {
        let now = edge.clock.now();
        calls.traffic.enter(edge.spread_round(now));
        Http2 {
            departure: None,
            stays_until: now,
            calls,
            edge,
            admission,
            wire,
            pages: PageStreams::default(),
            backlog: Backlog::default(),
            closing: false,
            timer: None,
            pong: None,
            last_ping: Instant::default(),
            now,
            began: now,
            looked: now,
            liveness: Liveness::heard_at(now),
            stall: StallClock::default(),
            drain_until: None,
            counted: (0, 0),
        }
    }

    /// Returns the number of written bytes that the socket has not taken.
    fn unsent_bytes(&mut self) -> usize {
        self.wire.unsent_bytes() + self.calls.sink.output().len()
    }

    fn begin_turn(&mut self, cx: &mut Context<'_>) {
        self.now = self.edge.clock.now();
        self.calls.begin_turn(self.now);
        self.wire.begin_turn();
        if self.calls.sink.output().capacity() == 0 {
            *self.calls.sink.output() = self.edge.budget.buffers.take_output();
        }
        if self.admission.is_stopping(cx) && self.drain_until.is_none() {
            self.drain_until = Some(self.now + Duration::from_millis(EDGE_DRAIN_MS_MAX));
            self.calls.sink.finish();
            self.calls.finish();
        }
        self.plan_move();
    }

    fn count_bytes(&mut self) {
        let totals = (self.wire.read_total, self.wire.sent_total);
        let before = std::mem::replace(&mut self.counted, totals);
        self.calls.traffic.sent_bytes += totals.1 - before.1;
        if totals.1 > before.1 {
            self.stall = StallClock::default();
        }
        let counters = self.edge.counters();
        counters.received_bytes.add((totals.0 - before.0) as usize);
        counters.sent_bytes.add((totals.1 - before.1) as usize);
    }

    /// Ready when the connection is over.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Violation>> {
        let output_bytes_max = self.calls.output_bytes_max;
        for _ in 0..EDGE_TURN_PASSES_MAX {
            if self.closing {
                // The client may have closed first; either way the connection is over.
                let _ = ready!(self.wire.poll_finish(cx));
                self.wire.discard_input(cx);
                return Poll::Ready(Ok(()));
            }
            let mut progressed = false;
            if self.calls.is_held_back() || self.move_attempt_at().is_some() {
                // Back-pressure: further requests wait in the socket.
            } else if self.wire.unread().len() >= FRAME_BYTES_MAX {
                // Whole frames, read before the protocol was known.
                progressed = true;
            } else if self.unsent_bytes() < output_bytes_max {
                // A client that does not read is not read either.
                match self.wire.poll_more(cx) {
                    Poll::Ready(Ok(true)) => progressed = true,
                    Poll::Ready(Ok(false) | Err(_)) => return Poll::Ready(Ok(())),
                    Poll::Pending => {}
                }
            }
            if progressed || self.calls.is_held_back() {
                self.liveness = Liveness::heard_at(self.now);
            }
            let (calls, pages) = (&mut self.calls, &mut self.pages);
            let receive = |input: &mut &[u8]| {
                streams::receive(&self.edge, calls, pages, &mut self.backlog, input, self.now)
            };
            if let Err(closed) = self.wire.read_with(receive) {
                // The last frame tells the reason. The connection ends whether or not the socket takes it.
                self.wire.append(self.calls.sink.output());
                let _ = self.wire.poll_finish(cx);
                self.wire.discard_input(cx);
                return Poll::Ready(Err(Violation(closed.text)));
            }
            progressed |= self.calls.take_answers(cx);
            if self.calls.must_yield() {
                note_heavy_work();
                break;
            }
            self.backlog
                .poll(&self.edge, &mut self.calls, &mut self.pages, cx);
            if !self.pages.is_empty() {
                // The other half is for calls.
                let room = output_bytes_max
                    .saturating_sub(self.unsent_bytes())
                    .div_ceil(2);
                progressed |= self.pages.poll(&self.edge, &mut self.calls.sink, cx, room);
            }
            let room = output_bytes_max.saturating_sub(self.unsent_bytes());
            self.calls.send_waiting(room);
            if progressed && self.unsent_bytes() < output_bytes_max {
                continue;
            }
            self.pass_output(cx);
            match self.wire.poll_send(cx) {
                Poll::Ready(Err(_)) => return Poll::Ready(Ok(())),
                Poll::Ready(Ok(())) if self.calls.sink.is_finished() => self.closing = true,
                Poll::Ready(Ok(())) if progressed || self.calls.has_more() => {}
                Poll::Ready(Ok(())) | Poll::Pending => return Poll::Pending,
            }
        }
        // Others first. What is written leaves now, the rest in the next turn.
        cx.waker().wake_by_ref();
        self.pass_output(cx);
        match self.wire.poll_send(cx) {
            Poll::Ready(Err(_)) => Poll::Ready(Ok(())),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    /// Moves the output to the wire, except for a response to a ping that can share the system call of a later response.
    fn pass_output(&mut self, cx: &mut Context<'_>) {
        let is_pong = self.calls.sink.has_only_a_measuring_pong();
        let output = self.calls.sink.output();
        let mut is_due = self.departure.is_some() || self.drain_until.is_some();
        if is_pong {
            let gap = self
                .now
                .since(std::mem::replace(&mut self.last_ping, self.now));
            // On a quiet connection the timer would fire, and cost more than the system call.
            is_due |= gap >= PONG_WAIT_MAX || self.pong.is_some();
            if !is_due {
                self.pong = Some(Box::new(HeldPong {
                    frame: output.clone(),
                    timer: self.edge.clock.sleep(PONG_WAIT_MAX),
                    sent_total: self.wire.sent_total,
                }));
                output.clear();
            }
        }
        is_due |= !output.is_empty() && self.now.since(self.last_ping) >= PONG_WAIT_MIN;
        let total = self.wire.sent_total + output.len() as u64;
        if let Some(pong) = self.pong.take_if(|pong| {
            is_due
                || total - pong.sent_total > PONG_OVERTAKEN_BYTES_MAX
                || pong.timer.as_mut().poll(cx).is_ready()
        }) {
            output.splice(..0, pong.frame);
        }
        if !output.is_empty() {
            self.wire.append(output);
        }
    }

    /// Looks at the clock when it is time to.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        loop {
            let at = self.next_look();
            let (_, sleep) = match &mut self.timer {
                Some(timer) if timer.0 <= at => timer,
                timer => {
                    let span = at.since(self.now);
                    timer.insert((at, self.edge.clock.sleep(span)))
                }
            };
            if sleep.as_mut().poll(cx).is_pending() {
                return Ok(());
            }
            self.timer = None;
            self.now = self.edge.clock.now();
            if self.departure.is_some() {
                // The next turn moves, or gives the move up.
                cx.waker().wake_by_ref();
            }
            self.look()?;
        }
    }

    /// Returns the time of the next deadline.
    fn next_look(&mut self) -> Instant {
        if let Some(at) = self.move_attempt_at() {
            return at;
        }
        if !self.calls.sink.is_ready() {
            return self.began + Duration::from_millis(EDGE_FIRST_BYTES_MS_MAX);
        }
        let busy = !(self.calls.is_small() || self.looked == self.now)
            || !self.calls.has_usual_windows()
            || !self.pages.is_empty()
            || self.unsent_bytes() > 0
            || self.drain_until.is_some();
        let tick = Duration::from_millis(EDGE_TICK_MS);
        let Some(until) = (!busy).then(|| self.calls.rests_until()).flatten() else {
            // Calls that have rested have waited for their tick already.
            let is_leaderless = self.edge.ends_leaderless_streams(ShardId::ROOT);
            return if is_leaderless { self.looked } else { self.now } + tick;
        };
        let config = &self.edge.config;
        let times = (config.keepalive_interval, config.keepalive_timeout);
        self.liveness.due(times).min(until.max(self.looked + tick))
    }

    /// Ends what has run out of time.
    fn look(&mut self) -> Result<(), Violation> {
        if !self.calls.sink.is_ready() {
            return Err(Violation("the client sent no HTTP/2 settings"));
        }
        self.looked = self.now;
        self.count_bytes();
        let has_unsent = self.unsent_bytes() > 0;
        let stall = self.stall.read(has_unsent, self.now);
        if stall.is_fatal(self.edge.budget.is_contended(Share::Buffers)) {
            return Err(Violation("the client stopped reading"));
        }
        if self.drain_until.is_some_and(|until| until <= self.now) {
            return Err(Violation("the shutdown timed out"));
        }
        let config = &self.edge.config;
        let times = (config.keepalive_interval, config.keepalive_timeout);
        if !self
            .liveness
            .check(self.now, times, || self.calls.sink.ping())
        {
            return Err(Violation("the keepalive ping timed out"));
        }
        if self.calls.shrink() {
            self.calls.sink.shrink();
        }
        if self.calls.has_waiting() || self.pages.has_waiting() {
            self.calls.sink.probe();
        }
        let is_alive = self.calls.sink.take_pong();
        self.pages.end_late(&self.edge, &mut self.calls, is_alive);
        self.calls.end_late(is_alive, self.now);
        Ok(())
    }
}

impl<IO: Duplex> Future for Http2<IO> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.begin_turn(cx);
        let mut result = this.poll_turn(cx);
        this.calls.note_sent();
        if result.is_pending() && this.departure.is_some() && this.is_ready_to_move() {
            this.count_bytes();
            return Poll::Ready(());
        }
        if result.is_pending() {
            let unsent = this.calls.sink.output().len();
            match this.poll_timer(cx) {
                // Deadlines that have passed have written something, which leaves now.
                Ok(()) if this.calls.sink.output().len() > unsent => {
                    result = this.poll_turn(cx);
                }
                Ok(()) => {}
                Err(violation) => result = Poll::Ready(Err(violation)),
            }
        }
        let output = this.calls.sink.output();
        if output.is_empty() && output.capacity() > 0 {
            this.edge.budget.buffers.give_output(std::mem::take(output));
        }
        if result.is_pending() && !this.wire.end_turn() {
            result = Poll::Ready(Err(Violation(
                "the unread responses and incomplete frames of all connections exceed their memory budget",
            )));
        }
        this.count_bytes();
        let result = ready!(result);
        this.departure = None;
        if let Err(Violation(reason)) = result {
            this.edge.notes.closed(this.calls.client.address, reason);
        }
        Poll::Ready(())
    }
}
