//! Calls of one client during a migration, on their way to the source cluster and back, until the promotion.
//!
//! Runs in the task of its client. Must never send a client's bytes to the source before a later check of the phase allows
//! it, nor to another cluster than the one that is copied. Must never send a write twice, and never lend a certificate's
//! rights to a client.
//!
//! ```text
//! call -> route -> gate -> link -> source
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

use bytes::Bytes;
use kontiki_engine::base::{Instant, ShardId};
use kontiki_engine::shard::event::MigrationPhase;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use slab::Slab;

use self::call::Call;
pub(super) use self::call::Output;
use self::gate::Gate;
pub(crate) use self::gate::check_can_migrate;
use self::link::Link;
pub(super) use self::route::is_for_source;
pub use self::source::MigrationSource;
use super::connections::Client;
use super::edge::Edge;
use crate::budget::{Booking, Share, Urgency};
use crate::observe::audit::PassedLine;
use crate::observe::observer::Source;
use crate::wire::grpc::{Head, RequestFields};
use kontiki_client::addresses;
use kontiki_client::identity::OtherCluster;

/// Bytes of responses that wait for one client. Above them, the relay reads no further responses.
const RESPONSES_BYTES_MAX: usize = 16 << 20;
/// Connections of one client to the source, above which it keeps using a member that is unavailable.
const LINKS_MAX: usize = 4;
/// Time between two looks at a connection without calls.
const IDLE_TICK: Duration = Duration::from_secs(10);

type Task<T> = Pin<Box<dyn Future<Output = T>>>;

pub(super) struct Relay {
    edge: Rc<Edge>,
    source: Arc<MigrationSource>,
    client: Client,
    /// By slot, which is also the token of the call's stream on a link.
    calls: BTreeMap<u32, Call>,
    gate: Gate,
    links: Slab<Link>,
    /// Connection to the source that is being made, with the place of its URL.
    dial: Option<(usize, Task<io::Result<Link>>)>,
    /// URLs that the waiting calls have not tried, the next one last. `None` until they need a connection.
    untried: Option<Vec<usize>>,
    /// Last failure of a connection to the source.
    failure: String,
    requests: Booking,
    responses: Booking,
    /// Set if a link may have got output since the last poll.
    pub(super) is_due: bool,
    timer: Option<(Instant, Task<()>)>,
    now: Instant,
}

impl Relay {
    pub(super) fn new(
        edge: &Rc<Edge>,
        client: &Client,
        source: &Arc<MigrationSource>,
    ) -> Box<Relay> {
        Box::new(Relay {
            edge: Rc::clone(edge),
            source: Arc::clone(source),
            client: client.clone(),
            calls: BTreeMap::new(),
            gate: Gate::new(edge),
            links: Slab::new(),
            dial: None,
            untried: None,
            failure: String::new(),
            requests: edge.budget.hold(Share::Calls),
            responses: edge.budget.hold(Share::Listings),
            is_due: false,
            timer: None,
            now: edge.clock.now(),
        })
    }

    pub(super) fn open(&mut self, slot: u32, head: Head, fields: &RequestFields, now: Instant) {
        let mut call = Call::new(head, fields, now);
        if self.edge.config.has_optional_certificates && !self.client.has_certificate {
            call.require_login();
        }
        if !self.try_hold(call.request_bytes()) {
            call.fail(status::TOO_MANY_REQUESTS, &mut self.links);
        }
        self.calls.insert(slot, call);
    }

    /// Returns whether the only message of a call has not arrived.
    pub(super) fn lacks_message(&self, slot: u32) -> bool {
        self.calls[&slot].position() == 0
    }

    /// Takes a message of a call. Returns false if there is no room for it.
    pub(super) fn receive(&mut self, slot: u32, message: Bytes) -> bool {
        if !self.try_hold(message.len()) {
            return false;
        }
        let call = self.calls.get_mut(&slot).expect(OPEN);
        call.receive(&message);
        if self.edge.config.audit.is_some() && call.line.is_none() {
            let method = call.head.method;
            let source = Source::new(method.path(), self.client.address);
            // Only the source knows the user of a token.
            let user = self
                .client
                .common_name
                .clone()
                .filter(|_| call.token.is_none());
            call.line = Some(PassedLine::new(
                &source,
                user,
                method,
                self.edge.read(method, message).ok(),
            ));
        }
        true
    }

    pub(super) fn end_request(&mut self, slot: u32) {
        self.calls.get_mut(&slot).expect(OPEN).end_request();
    }

    /// Returns the next output of a call. The last one has been sent.
    pub(super) fn take(&mut self, slot: u32) -> Option<Output> {
        let call = self.calls.get_mut(&slot).expect(OPEN);
        let (output, messages) = call.take_output(&mut self.links);
        if call.head.method.shape() != Shape::Unary {
            self.edge
                .counters()
                .of(call.head.method)
                .messages_sent
                .add(messages);
        }
        if let Some(Output::Returned { is_authorized, .. }) = output {
            // This member writes its own line, unless the source has authorized the call. A lock or a campaign gets
            // both lines, because it may have written at the source.
            let may_have_written = matches!(call.head.method, Method::Lock | Method::Campaign);
            call.line.take_if(|_| !may_have_written && !is_authorized);
            self.close(slot);
        }
        self.is_due = true;
        output
    }

    pub(super) fn close(&mut self, slot: u32) {
        let mut call = self.calls.remove(&slot).expect(OPEN);
        call.cancel(&mut self.links);
        self.is_due = true;
        if let Some((line, log)) = call.line.take().zip(self.edge.config.audit.as_ref()) {
            line.write(log, self.edge.clock.wall(), call.status());
        }
    }

    /// Returns whether further responses must wait for the client.
    pub(super) fn is_full(&self) -> bool {
        self.responses.bytes() >= RESPONSES_BYTES_MAX
            || self.responses.bytes() > 0
                && !self.edge.budget.admits(Share::Listings, 0, Urgency::Normal)
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.requests.bytes()
    }

    pub(super) fn is_over(&self) -> bool {
        self.calls.is_empty() && self.source.is_promoted()
    }

    /// Moves bytes in both directions once. Returns whether anything has happened, and the calls that have new output.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, now: Instant) -> (bool, Vec<u32>) {
        (self.now, self.is_due) = (now, false);
        let mut progressed = self.check_phase(cx);
        self.review_calls();
        progressed |= self.forward_requests();
        progressed |= self.poll_dial(cx);
        self.requests
            .set(self.calls.values().map(Call::request_bytes).sum());
        self.responses
            .set(self.calls.values().map(Call::response_bytes).sum());
        progressed |= self.drop_unchecked();
        progressed |= self.exchange(cx);
        self.set_timer(cx);
        let ready = self.calls.iter().filter(|(_, call)| call.has_output());
        (progressed, ready.map(|(slot, _)| *slot).collect())
    }

    fn try_hold(&self, more: usize) -> bool {
        let held = self.requests.bytes() + more;
        held as u64 <= self.edge.connection_bytes_max(Share::Calls) && self.requests.try_set(held)
    }

    /// Runs the gate. Returns whether a check has ended.
    fn check_phase(&mut self, cx: &mut Context<'_>) -> bool {
        if self.source.is_promoted() {
            return false;
        }
        if self.gate.may_begin(self.now) {
            let has_held = self.calls.values().any(Call::is_held);
            if has_held || !self.calls.is_empty() && self.source.needs_check(self.now) {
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
                    call.fail(self.gate.unstarted(), &mut self.links);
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
        for call in self.calls.values_mut() {
            if call.deadline.is_some_and(|deadline| deadline <= now) {
                call.fail(status::DEADLINE_EXCEEDED, links);
            } else if edge.is_stopping() {
                call.stop(links);
            } else if is_promoted {
                call.promote(links);
            } else if call.head.needs_leader && call.is_held() {
                let is_leaderless = match call.is_unsent() {
                    true => edge.lacks_leader(ShardId::ROOT),
                    false => edge.ends_leaderless_streams(ShardId::ROOT),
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
                let usable = self.links.iter_mut().find(|(_, link)| !link.is_retired());
                match usable.is_some_and(|(key, link)| call.open(id, key, link)) {
                    true => (progressed, self.untried) = (true, None),
                    false => waits_for_source = true,
                }
            }
            progressed |= call.run_guard(id, &mut self.links);
            progressed |= call.send_request(&mut self.links);
            call.free_sent(self.edge.message_size_bytes_max());
        }
        if !waits_for_source {
            self.untried = None;
        } else if self.dial.is_none() && self.links.iter().all(|(_, link)| link.is_retired()) {
            self.dial_next();
            progressed = true;
        }
        progressed
    }

    /// Fails the calls whose responses wait for a check of authentication, if only they keep its result from being read.
    fn drop_unchecked(&mut self) -> bool {
        let is_waiting = |call: &Call| call.response_bytes() == call.unchecked_bytes();
        let is_stuck = self.is_full() && self.calls.values().all(is_waiting);
        for call in self.calls.values_mut() {
            if is_stuck && call.unchecked_bytes() > 0 {
                let status = unavailable("no memory for the responses of the migration's source");
                call.fail(status, &mut self.links);
            }
        }
        is_stuck
    }

    /// Connects to the next URL. If all have failed, fails the calls that wait.
    fn dial_next(&mut self) {
        let untried = self
            .untried
            .get_or_insert_with(|| self.source.dial_order(self.now));
        if let Some(url) = untried.pop() {
            let (edge, source) = (Rc::clone(&self.edge), Arc::clone(&self.source));
            let name = self.client.common_name.clone();
            let dial = Link::dial(
                edge,
                source,
                url,
                self.gate.source,
                name,
                untried.is_empty(),
            );
            self.dial = Some((url, Box::pin(dial)));
            return;
        }
        self.untried = None;
        let failure = &self.failure;
        let status = match self.source.is_all_foreign() {
            true => Status::new(
                Code::FailedPrecondition,
                format!("kontiki: {FOREIGN}: {failure}. Correct the flag, and restart this member"),
            ),
            false => unavailable(&format!(
                "cannot reach any URL of --migrate-from: {failure}"
            )),
        };
        for call in self.calls.values_mut() {
            if call.may_open() {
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
        addresses::forget(self.source.url(url));
        let url = self.source.url(url).as_str();
        self.failure = format!("{url}: {error}");
        self.edge.notes.source_failure(url, error);
    }

    /// Writes to the links, and takes their responses.
    fn exchange(&mut self, cx: &mut Context<'_>) -> bool {
        let may_read = !self.is_full();
        let may_retire = self.links.len() < LINKS_MAX && self.source.url_count() > 1;
        let (mut progressed, mut ended) = (false, Vec::new());
        for (key, link) in &mut self.links {
            let mut is_unavailable = false;
            let exchanged = link.exchange(cx, self.now, may_read, |id, stream, event| {
                if let Some(call) = self.calls.get_mut(&id) {
                    is_unavailable |= match call.is_at(key, stream) {
                        true => call.take_response(event),
                        false => call.take_check(key, stream, event),
                    };
                }
            });
            // The name may have other members.
            if is_unavailable {
                addresses::forget(self.source.url(link.place));
            }
            // A member that has lost its leader keeps its connections, so the client would never try another one.
            if is_unavailable && may_retire {
                self.source.avoid(link.place, self.now);
                link.retire();
            }
            let is_needed = !link.is_retired() && !self.source.is_promoted();
            match exchanged {
                Ok(moved) if is_needed || link.is_busy() => progressed |= moved,
                exchanged => ended.push((key, exchanged.err())),
            }
        }
        for (key, error) in ended {
            progressed = true;
            let link = self.links.remove(key);
            let status = match error {
                Some(error) => {
                    self.note_failure(link.place, &error);
                    unavailable(&format!(
                        "lost the connection to the migration's source {}",
                        self.failure
                    ))
                }
                None => status::STOPPED,
            };
            for call in self.calls.values_mut() {
                call.lose_link(key, &status);
            }
        }
        progressed
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        let span = if self.calls.values().any(Call::is_held) {
            gate::RETRY
        } else if !self.calls.is_empty() {
            source::CHECK_INTERVAL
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

const OPEN: &str = "the relay has each passed call";
const FOREIGN: &str =
    "--migrate-from names another cluster than the one that `kontiki migrate start` copies";

fn unavailable(text: &str) -> Status {
    Status::new(Code::Unavailable, format!("kontiki: {text}"))
}
