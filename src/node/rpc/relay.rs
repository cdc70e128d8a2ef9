//! A client connection during a migration: passes its calls through to the source cluster until the promotion.
//!
//! A proxy of streams in one task, which stays on its core. Must never send a client's bytes to the source before a
//! later check of the phase allows it, nor to another cluster than the one that is copied. Must never send a write
//! twice, and never lend a certificate's rights to a client.
//!
//! ```text
//! client -> route -+-> gate -> link -> source     calls about data, until the promotion
//!                  +---------> link -> `Http2`    all other requests, over a connection in memory
//! ```

mod call;
mod gate;
mod link;
mod probe;
mod route;
mod source;

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::{AsyncRead, AsyncWrite};
use kontiki_engine::base::limits::{
    EDGE_DRAIN_MS_MAX, EDGE_FIRST_BYTES_MS_MAX, EDGE_LARGE_BYTES, EDGE_STALL_MS_MAX,
    EDGE_STALL_MS_SHORT, EDGE_STREAM_TURN_BYTES, EDGE_TICK_MS, EDGE_TURN_PASSES_MAX,
};
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::MigrationPhase;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Connection, Event, FRAME_BYTES_MAX};
use slab::Slab;

use self::call::Call;
use self::gate::Gate;
use self::link::{Link, Liveness};
use self::route::Headers;
pub use self::source::MigrationSource;
use super::Client;
use super::edge::{Admission, Edge};
use super::http2::server_settings;
use super::identity::OtherCluster;
use super::memory::{Held, Share, Urgency};
use super::wire::Wire;

/// Bytes of responses that wait for one client. Above them, the relay reads no further responses.
const RESPONSES_BYTES_MAX: usize = 16 << 20;
/// Connections of one client to the source, above which it keeps using a member that is unavailable.
const LINKS_MAX: usize = 4;
/// Time between two looks at a connection without calls.
const IDLE_TICK: Duration = Duration::from_secs(10);

type Task<T> = Pin<Box<dyn Future<Output = T>>>;

/// Connection of a client. Completes when it is over.
pub(super) struct Relay<IO> {
    edge: Rc<Edge>,
    source: Arc<MigrationSource>,
    client: Client,
    admission: Admission,
    wire: Wire<IO>,
    connection: Connection<Headers>,
    /// By the client's stream, which is also the token of the call's stream on a link.
    calls: BTreeMap<u32, Call>,
    gate: Gate,
    links: Slab<Link>,
    /// Connection to the source that is being made, with the place of its URL.
    dial: Option<(usize, Task<io::Result<Link>>)>,
    /// URLs that the waiting calls have not tried, the next one last. `None` until they need a connection.
    untried: Option<Vec<usize>>,
    /// Last failure of a connection to the source.
    failure: String,
    requests: Held,
    responses: Held,
    /// Set once the client has made a call for the gate. Other connections need not end after the promotion.
    has_gated: bool,
    has_written: bool,
    timer: Option<(Instant, Task<()>)>,
    now: Instant,
    began: Instant,
    liveness: Liveness,
    /// Time at which the socket last took bytes, and their number then.
    drained: (Instant, u64),
    /// End of the shutdown, once it has begun.
    drain_until: Option<Instant>,
}

/// End of a client's connection.
enum Over {
    Closed,
    /// The client has violated the protocol, a limit or a timeout.
    Expelled(&'static str),
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Relay<IO> {
    /// Takes over a wire on which the preface lies unread.
    pub(super) fn new(
        wire: Wire<IO>,
        edge: Rc<Edge>,
        admission: Admission,
        client: Client,
        source: Arc<MigrationSource>,
    ) -> Relay<IO> {
        let now = edge.clock.now();
        Relay {
            connection: Connection::server(server_settings(&edge, &client), time(now)),
            calls: BTreeMap::new(),
            gate: Gate::new(&edge),
            links: Slab::new(),
            dial: None,
            untried: None,
            failure: String::new(),
            requests: edge.budget.hold(Share::Calls),
            responses: edge.budget.hold(Share::Listings),
            has_gated: false,
            has_written: false,
            timer: None,
            now,
            began: now,
            liveness: Liveness::new(now),
            drained: (now, 0),
            drain_until: None,
            edge,
            source,
            client,
            admission,
            wire,
        }
    }

    /// Returns whether a call of this connection may have changed either cluster.
    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Moves bytes in both directions until nothing is left to do, or other tasks are due.
    fn turn(&mut self, cx: &mut Context<'_>) -> Result<(), Over> {
        self.now = self.edge.clock.now();
        self.wire.begin_turn();
        if self.admission.is_stopping(cx.waker()) && self.drain_until.is_none() {
            self.drain_until = Some(self.now + Duration::from_millis(EDGE_DRAIN_MS_MAX));
            self.connection.finish();
        }
        for pass in 1..=EDGE_TURN_PASSES_MAX {
            let mut progressed = self.read_client(cx)?;
            progressed |= self.check_phase(cx);
            self.review_calls();
            progressed |= self.forward_requests();
            progressed |= self.poll_dial(cx);
            progressed |= self.exchange(cx);
            progressed |= self.forward_responses();
            self.check_client()?;
            progressed |= self.write_client(cx)?;
            if !progressed {
                break;
            }
            if pass == EDGE_TURN_PASSES_MAX {
                cx.waker().wake_by_ref();
            }
        }
        self.set_timer(cx);
        match self.wire.end_turn() {
            true => Ok(()),
            false => Err(Over::Expelled(
                "the unread responses and incomplete frames of all connections exceed their memory budget",
            )),
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.wire.unsent_bytes() + self.connection.unsent_bytes()
    }

    fn read_client(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        // Whole frames may have been read before the protocol was known. A client that does not read is not read either.
        let progressed = self.wire.unread().len() >= FRAME_BYTES_MAX
            || self.unsent_bytes() < self.edge.budget.output_bytes_max()
                && match self.wire.poll_more(cx) {
                    Poll::Ready(Ok(true)) => true,
                    Poll::Ready(Ok(false) | Err(_)) => return Err(Over::Closed),
                    Poll::Pending => false,
                };
        let unread = self.wire.unread().to_vec();
        let mut input = &unread[..];
        loop {
            match self.connection.poll(&mut input, time(self.now)) {
                Ok(Some(event)) => self.receive(event),
                Ok(None) => break,
                Err(closed) => {
                    // The last frame tells the reason. The connection ends whether or not the socket takes it.
                    self.wire.append(self.connection.output());
                    let _ = self.wire.poll_finish(cx);
                    self.wire.discard_input(cx);
                    return Err(Over::Expelled(closed.text));
                }
            }
        }
        self.wire.consume(unread.len() - input.len());
        Ok(progressed)
    }

    fn receive(&mut self, event: Event<'_, Headers>) {
        let (stream, data, end, size) = match event {
            Event::Head {
                stream,
                fields,
                end,
                ..
            } => {
                let call = Call::new(fields, self.now);
                let size = call.request_bytes();
                self.has_gated |= call.is_gated;
                self.calls.insert(stream, call);
                (stream, &[][..], end, size)
            }
            Event::Data {
                stream, data, end, ..
            } => (stream, data, end, data.len()),
            Event::Trailers { stream, .. } => (stream, &[][..], true, 0),
            Event::Reset { stream, .. } => {
                if let Some(mut call) = self.calls.remove(&stream) {
                    call.cancel(&mut self.links);
                }
                return;
            }
        };
        let Some(call) = self.calls.get_mut(&stream) else {
            return;
        };
        let held = self.requests.bytes() + size;
        if held as u64 > self.edge.connection_bytes_max(Share::Calls)
            || !self.edge.try_hold(&self.requests, held)
        {
            return call.fail(status::TOO_MANY_REQUESTS, &mut self.links);
        }
        call.receive(data, end, self.edge.message_size_bytes_max(), self.now);
    }

    /// Runs the gate. Returns whether a check has ended.
    fn check_phase(&mut self, cx: &mut Context<'_>) -> bool {
        if self.source.is_promoted() {
            return false;
        }
        if self.gate.may_begin(self.now) {
            let has_held = self.calls.values().any(Call::is_held);
            let has_gated = self.calls.values().any(|call| call.is_gated);
            if has_held || has_gated && self.source.needs_check(self.now) {
                self.calls.values_mut().for_each(Call::begin_check);
                self.source.note_check(self.now);
                self.gate.begin();
            }
        }
        let Poll::Ready(phase) = self.gate.poll(cx, self.now) else {
            return false;
        };
        match phase {
            Some(MigrationPhase::Following | MigrationPhase::Aborted) => {
                self.calls.values_mut().for_each(Call::pass);
                if self.calls.values().any(Call::has_met_alarm) {
                    self.gate.pause(self.now);
                }
            }
            Some(MigrationPhase::Unstarted) => {
                for call in self.calls.values_mut().filter(|call| call.is_checked()) {
                    call.fail(unavailable(UNSTARTED), &mut self.links);
                }
            }
            Some(MigrationPhase::Promoted) => self.source.note_promotion(self.now),
            Some(MigrationPhase::Holding) => {
                let calls = self.calls.values_mut();
                calls
                    .filter(|call| call.keeps_leases())
                    .for_each(Call::pass);
            }
            None => {}
        }
        true
    }

    /// Applies the promotion, the shutdown and the passing of time to the calls.
    fn review_calls(&mut self) {
        let (edge, now, links) = (&self.edge, self.now, &mut self.links);
        let is_promoted = self.source.is_promoted();
        if is_promoted && self.has_gated && !self.client.is_gateway {
            // Before the streams end, so that their clients resume them on an ordinary connection.
            self.connection.finish();
        }
        let stall_max = Duration::from_millis(match is_full(edge, &self.responses) {
            true => EDGE_STALL_MS_SHORT,
            false => u64::MAX,
        });
        for call in self.calls.values_mut() {
            if call.has_stalled(now, stall_max) {
                call.abort(links);
            } else if call.deadline.is_some_and(|deadline| deadline <= now) {
                call.fail(status::DEADLINE_EXCEEDED, links);
            } else if self.drain_until.is_some() {
                call.stop(links);
            } else if is_promoted {
                call.promote(links);
            } else if call.needs_leader() && call.is_held() {
                let is_leaderless = match call.is_unsent() {
                    true => edge.lacks_leader(ShardId::ROOT, now),
                    false => edge.ends_leaderless_streams(ShardId::ROOT, now),
                };
                if is_leaderless {
                    call.end_stream(status::NO_LEADER, links);
                }
            }
        }
    }

    /// Opens the streams of calls that may leave, and sends their requests.
    fn forward_requests(&mut self) -> bool {
        let (mut progressed, mut waits_for_source) = (false, false);
        for (&id, call) in &mut self.calls {
            if call.may_open() {
                let is_usable =
                    |link: &Link| link.url.is_some() == call.is_gated && !link.is_retired();
                let found = self.links.iter().find(|(_, link)| is_usable(link));
                let key = match (found, call.is_gated) {
                    (Some((key, _)), _) => Some(key),
                    (None, false) => Some(self.links.insert(Link::local(&self.edge, &self.client))),
                    (None, true) => None,
                };
                if key.is_some_and(|key| call.open(id, key, &mut self.links[key])) {
                    progressed = true;
                    self.has_written |= call.may_write();
                    self.untried.take_if(|_| call.is_gated);
                } else {
                    waits_for_source |= call.is_gated;
                }
            }
            progressed |= call.send_request(&mut self.links);
            let released = call.take_window(self.edge.message_size_bytes_max());
            self.connection.release(id, released);
        }
        let is_usable = |link: &Link| link.url.is_some() && !link.is_retired();
        if !waits_for_source {
            self.untried = None;
        } else if self.dial.is_none() && !self.links.iter().any(|(_, link)| is_usable(link)) {
            self.dial_next();
            progressed = true;
        }
        progressed
    }

    /// Connects to the next URL. If all have failed, fails the calls that wait.
    fn dial_next(&mut self) {
        let untried = self
            .untried
            .get_or_insert_with(|| self.source.dial_order(self.now));
        if let Some(url) = untried.pop() {
            let (edge, source) = (Rc::clone(&self.edge), Arc::clone(&self.source));
            let name = self.client.common_name.clone();
            let dial = Link::dial(edge, source, url, self.gate.source, name);
            self.dial = Some((url, Box::pin(dial)));
            return;
        }
        self.untried = None;
        let failure = &self.failure;
        let status = match self.source.is_all_foreign() {
            true => Status::new(
                Code::FailedPrecondition,
                format!("kontiki: {FOREIGN}: {failure}"),
            ),
            false => unavailable(&format!(
                "cannot reach any URL of --migrate-from: {failure}"
            )),
        };
        for call in self.calls.values_mut() {
            if call.is_gated && call.may_open() {
                call.fail(status.clone(), &mut self.links);
            }
        }
    }

    fn poll_dial(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((url, dial)) = &mut self.dial else {
            return false;
        };
        let (url, Poll::Ready(dialed)) = (*url, dial.as_mut().poll(cx)) else {
            return false;
        };
        self.dial = None;
        let cause = dialed.as_ref().err().and_then(io::Error::get_ref);
        let is_foreign = cause.is_some_and(|cause| cause.is::<OtherCluster>());
        self.source.note_dial(url, is_foreign);
        match dialed {
            Ok(link) => _ = self.links.insert(link),
            Err(error) => self.note_failure(url, &error),
        }
        true
    }

    fn note_failure(&mut self, url: usize, error: &io::Error) {
        self.source.avoid(url, self.now);
        let url = self.source.url(url).as_str();
        self.failure = format!("{url}: {error}");
        self.edge.note_source_failure(url, error);
    }

    /// Writes to the links, and takes their responses.
    fn exchange(&mut self, cx: &mut Context<'_>) -> bool {
        let may_read = !is_full(&self.edge, &self.responses);
        let may_retire = self.links.len() < LINKS_MAX && self.source.url_count() > 1;
        let (mut progressed, mut ended) = (false, Vec::new());
        for (key, link) in &mut self.links {
            let mut is_unavailable = false;
            let exchanged = link.exchange(cx, self.now, may_read, |id, stream, event| {
                if let Some(call) = self
                    .calls
                    .get_mut(&id)
                    .filter(|call| call.is_at(key, stream))
                {
                    is_unavailable |= call.take_response(event, self.now);
                }
            });
            // A member that has lost its leader keeps its connections, so the client would never try another one.
            if let Some(url) = link.url.filter(|_| is_unavailable && may_retire) {
                self.source.avoid(url, self.now);
                link.retire();
            }
            let is_needed =
                !link.is_retired() && (link.url.is_none() || !self.source.is_promoted());
            match exchanged {
                Ok(moved) if is_needed || link.is_busy() => progressed |= moved,
                exchanged => ended.push((key, exchanged.err())),
            }
        }
        for (key, error) in ended {
            progressed = true;
            let link = self.links.remove(key);
            let status = match (link.url, error) {
                (Some(url), Some(error)) => {
                    self.note_failure(url, &error);
                    unavailable(&format!(
                        "lost the connection to the migration's source {}",
                        self.failure
                    ))
                }
                _ => status::STOPPED,
            };
            for call in self.calls.values_mut() {
                call.lose_link(key, &status);
            }
        }
        progressed
    }

    /// Sends responses to the client, removes the calls that have ended, and counts the memory of the others.
    fn forward_responses(&mut self) -> bool {
        let mut progressed = false;
        let output_bytes_max = self.edge.budget.output_bytes_max();
        // Small responses first, so that a snapshot does not take the window from the renewals of leases.
        for is_large in [false, true] {
            self.calls.retain(|&id, call| {
                let unsent = self.wire.unsent_bytes() + self.connection.unsent_bytes();
                if unsent >= output_bytes_max
                    || is_large != (call.response_bytes() > EDGE_LARGE_BYTES)
                {
                    return true;
                }
                let room = (output_bytes_max - unsent).min(EDGE_STREAM_TURN_BYTES);
                let before = self.connection.unsent_bytes();
                let is_over =
                    call.send_response(id, &mut self.connection, &mut self.links, room, self.now);
                progressed |= is_over || self.connection.unsent_bytes() > before;
                !is_over
            });
        }
        self.requests
            .set(self.calls.values().map(Call::request_bytes).sum());
        self.responses
            .set(self.calls.values().map(Call::response_bytes).sum());
        progressed
    }

    /// Ends the connection of a client that has run out of time.
    fn check_client(&mut self) -> Result<(), Over> {
        if self.unsent_bytes() == 0 || self.wire.sent_total != self.drained.1 {
            self.drained = (self.now, self.wire.sent_total);
        }
        let has_passed = |since, ms| self.now.since(since) >= Duration::from_millis(ms);
        let pings = (
            self.edge.config.keepalive_interval,
            self.edge.config.keepalive_timeout,
        );
        let reason = if !self.connection.is_ready()
            && has_passed(self.began, EDGE_FIRST_BYTES_MS_MAX)
        {
            "the client sent no HTTP/2 settings"
        } else if has_passed(self.drained.0, EDGE_STALL_MS_MAX) {
            "the client stopped reading"
        } else if self.drain_until.is_some_and(|until| until <= self.now) {
            "the shutdown timed out"
        } else if !self
            .liveness
            .check(&mut self.connection, self.wire.read_total, self.now, pings)
        {
            "the keepalive ping timed out"
        } else {
            return Ok(());
        };
        Err(Over::Expelled(reason))
    }

    /// Returns whether the socket has taken bytes.
    fn write_client(&mut self, cx: &mut Context<'_>) -> Result<bool, Over> {
        let before = self.wire.sent_total;
        self.wire.append(self.connection.output());
        match self.wire.poll_send(cx) {
            Poll::Ready(Err(_)) => return Err(Over::Closed),
            Poll::Ready(Ok(())) if self.connection.is_finished() => {
                if self.wire.poll_finish(cx).is_ready() {
                    self.wire.discard_input(cx);
                    return Err(Over::Closed);
                }
            }
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
        Ok(self.wire.sent_total > before)
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        let span = if self.calls.values().any(Call::is_held) {
            gate::RETRY
        } else if self.calls.values().any(|call| call.is_gated) {
            source::CHECK_INTERVAL
        } else if !self.calls.is_empty() || self.unsent_bytes() > 0 || self.drain_until.is_some() {
            Duration::from_millis(EDGE_TICK_MS)
        } else {
            IDLE_TICK
        };
        let due = self.now + span;
        self.timer.take_if(|(at, _)| *at > due);
        let (_, sleep) = self
            .timer
            .get_or_insert_with(|| (due, self.edge.clock.sleep(span)));
        if sleep.as_mut().poll(cx).is_ready() {
            self.timer = None;
            cx.waker().wake_by_ref();
        }
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Future for Relay<IO> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match self.turn(cx) {
            Ok(()) => return Poll::Pending,
            Err(Over::Closed) => {}
            Err(Over::Expelled(reason)) => self.edge.note_expelled(self.client.address, reason),
        }
        Poll::Ready(())
    }
}

const UNSTARTED: &str =
    "this member has --migrate-from, but no migration has begun: run `kontiki migrate start`";
const FOREIGN: &str =
    "--migrate-from names another cluster than the one that `kontiki migrate start` copies";

fn unavailable(text: &str) -> Status {
    Status::new(Code::Unavailable, format!("kontiki: {text}"))
}

/// Returns whether further responses must wait for the client.
fn is_full(edge: &Edge, responses: &Held) -> bool {
    responses.bytes() >= RESPONSES_BYTES_MAX
        || responses.bytes() > 0 && !edge.budget.admits(Share::Listings, 0, Urgency::Normal)
}

/// Time as HTTP/2 takes it.
fn time(now: Instant) -> Duration {
    Duration::from_nanos(now.0)
}
