//! One call in the relay: its request on the way to a link, and its response on the way back.
//!
//! A request is kept until its response begins. It is sent again only if it had no effect, or may be repeated.

mod guard;

use bytes::Bytes;
use kontiki_client::ResponseFields;
use kontiki_engine::base::Instant;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Event, Reason};
use slab::Slab;

use self::guard::Guard;
use super::link::Link;
use super::route::is_only_authorized;
use super::source::PassedStream;
use super::unavailable;
use crate::observe::audit::PassedLine;
use crate::wire::grpc::Token;
use crate::wire::grpc::{self, RequestFields};

/// Times that the source may refuse the stream of a call, as it does after its GOAWAY.
const REFUSALS_MAX: u8 = 3;
/// Times that a call is sent again after the source's alarm, with the gate's pause in between. An abort lets calls pass
/// shortly before it clears the alarm.
const ALARMS_MAX: u8 = 200;

pub(super) const PROMOTED: &str = "the migration has finished: open the stream again";
const UNCONFIRMED: &str = "the migration has finished during this change of users or roles: check whether the new cluster has it";
const LOOP: &str =
    "--migrate-from names a member that passes calls through itself: use the URLs of the source";

/// Output of a call for its client.
pub(crate) enum Output {
    /// Bytes of messages, cut anywhere.
    Part(Bytes),
    End(Status),
    /// This member has to serve the call itself, from these messages.
    Returned {
        request: Vec<u8>,
        has_ended: bool,
        /// Set if the source has checked the caller's permission.
        is_authorized: bool,
    },
}

pub(super) struct Call {
    pub(super) head: grpc::Head,
    pub(super) token: Option<Token>,
    pub(super) client_minor: u8,
    pub(super) line: Option<PassedLine>,
    /// Set once the promotion has taken the call from the source.
    is_returned: bool,
    pub(super) deadline: Option<Instant>,
    /// Link and stream that have the call.
    upstream: Option<(usize, u32)>,
    /// Set if the relay has added a token that is never valid.
    is_masked: bool,
    counted: Option<PassedStream>,
    request: Request,
    response: Response,
    refusals: u8,
    /// Times that the source has rejected the call because of its alarm.
    alarm_count: u8,
    /// Set while the response to a change of users or roles waits at the gate. The alarm does not stop such changes, so
    /// the copy is known to get only those that are complete before calls are held.
    is_unconfirmed: bool,
    /// Set if the client has no certificate, and certificates are optional.
    guard: Option<Box<Guard>>,
}

/// A *position* counts the parts of a request: one for its head, one for each byte, and one for its end.
#[derive(Default)]
struct Request {
    bytes: Vec<u8>,
    /// Sent part of `bytes`.
    sent: usize,
    /// Bytes before `bytes` that were sent and freed.
    freed: u64,
    has_ended: bool,
    has_sent_end: bool,
    /// Position when the last check began.
    checked: u64,
    /// Position up to which the gate has passed the request.
    passed: u64,
}

#[derive(Default)]
struct Response {
    /// Set by the first byte of a message.
    has_begun: bool,
    /// Size of the part that the client is getting.
    taken_bytes: usize,
    /// Size of all parts so far.
    taken_total: u64,
    /// Messages that have ended in `bytes`.
    message_count: usize,
    bytes: Vec<u8>,
    framing: Framing,
    /// Status with which the stream ends after its present message.
    last_status: Option<Status>,
    end: Option<Status>,
}

impl Call {
    pub(super) fn new(head: grpc::Head, fields: &RequestFields, now: Instant) -> Call {
        // A server may take an empty token for none.
        let has_text = |token: &Token| !token.text.trim_ascii().is_empty();
        Call {
            head,
            token: fields.token.clone().filter(has_text),
            client_minor: fields.client_minor,
            line: None,
            is_returned: false,
            deadline: head.timeout.map(|timeout| now + timeout),
            upstream: None,
            is_masked: false,
            counted: None,
            request: Request::default(),
            response: Response {
                end: fields.is_relayed.then(|| unavailable(LOOP)),
                ..Response::default()
            },
            refusals: 0,
            alarm_count: 0,
            is_unconfirmed: false,
            guard: None,
        }
    }

    pub(super) fn request_bytes(&self) -> usize {
        let token = self.token.as_ref().map_or(0, Token::size_bytes) as usize;
        token + self.line.as_ref().map_or(0, PassedLine::size_bytes) + self.request.bytes.len()
    }

    pub(super) fn response_bytes(&self) -> usize {
        self.response.bytes.len() + self.response.taken_bytes
    }

    pub(super) fn status(&self) -> Option<&Status> {
        self.response.end.as_ref()
    }

    /// Returns whether the call passes while others are held, because the source's leases still expire.
    pub(super) fn keeps_leases(&self) -> bool {
        matches!(
            self.head.method,
            Method::LeaseKeepAlive | Method::Authenticate
        )
    }

    pub(super) fn has_met_alarm(&self) -> bool {
        self.alarm_count > 0
    }

    pub(super) fn is_at(&self, link: usize, stream: u32) -> bool {
        self.upstream == Some((link, stream))
    }

    pub(super) fn is_unsent(&self) -> bool {
        self.upstream.is_none() && self.response.end.is_none()
    }

    /// Returns whether the call may wait for other clients, or has no end of its own.
    fn is_open_ended(&self) -> bool {
        self.head.method.shape() != Shape::Unary
            || matches!(self.head.method, Method::Lock | Method::Campaign)
    }

    /// Returns whether the whole request is still here, and the client has seen no response.
    fn can_restart(&self) -> bool {
        self.request.freed == 0 && !self.response.has_begun
    }

    /// Returns the position up to which the request may leave. The head of a single message waits for that message.
    pub(super) fn position(&self) -> u64 {
        let request = &self.request;
        match self.head.method.shape() != Shape::BothStreams && !request.has_ended {
            true => 0,
            false => 1 + request.freed + request.bytes.len() as u64 + u64::from(request.has_ended),
        }
    }

    /// Takes a message of the request, which is not compressed.
    pub(super) fn receive(&mut self, message: &[u8]) {
        self.request.bytes.push(0);
        self.request
            .bytes
            .extend((message.len() as u32).to_be_bytes());
        self.request.bytes.extend_from_slice(message);
        self.request.has_ended |= self.head.method.shape() != Shape::BothStreams;
    }

    pub(super) fn end_request(&mut self) {
        self.request.has_ended = true;
    }

    /// Frees the sent part of the request, unless it is small and may be sent again.
    pub(super) fn free_sent(&mut self, message_bytes_max: u64) {
        let is_small =
            self.request.bytes.len().saturating_sub(FRAME_PREFIX_BYTES) as u64 <= message_bytes_max;
        if self.request.sent > 0 && !(is_small && self.can_restart()) {
            let request = &mut self.request;
            request.bytes = request.bytes.split_off(request.sent);
            request.freed += std::mem::take(&mut request.sent) as u64;
        }
    }

    /// Returns whether a part of the request waits at the gate, or the response.
    pub(super) fn is_held(&self) -> bool {
        (self.response.end.is_none() || self.is_unconfirmed)
            && self.request.passed < self.position()
    }

    pub(super) fn begin_check(&mut self) {
        self.request.checked = self.position();
    }

    /// Returns whether the last check has decided for a part that waits at the gate.
    pub(super) fn is_checked(&self) -> bool {
        self.request.passed < self.request.checked
    }

    pub(super) fn pass(&mut self) {
        self.request.passed = self.request.checked;
        self.is_unconfirmed &= self.request.passed == 0;
    }

    pub(super) fn may_open(&self) -> bool {
        self.is_unsent() && self.request.passed > 0
    }

    /// Opens the call's stream on a link. Returns false if the link takes none now.
    pub(super) fn open(&mut self, id: u32, key: usize, link: &mut Link) -> bool {
        if let Some((stream, is_masked)) = link.open(self, id) {
            (self.upstream, self.is_masked) = (Some((key, stream)), is_masked);
            let is_counted = self.head.method.shape() == Shape::BothStreams;
            self.counted = is_counted.then(PassedStream::new);
            if let Some(guard) = &mut self.guard {
                guard.begin_at(key);
            }
        }
        self.upstream.is_some()
    }

    /// Sends the part of the request that has passed the gate. Returns whether anything has left.
    pub(super) fn send_request(&mut self, links: &mut Slab<Link>) -> bool {
        let Some((key, stream)) = self.upstream.filter(|_| !self.request.has_sent_end) else {
            return false;
        };
        let (position, passed) = (self.position(), self.sendable_position());
        if passed == 0 {
            return false;
        }
        let (link, request) = (&mut links[key], &mut self.request);
        let size = request
            .bytes
            .len()
            .min((passed - 1 - request.freed) as usize);
        let size = size.min(request.sent + link.room());
        let is_last = request.has_ended && passed == position && size == request.bytes.len();
        if size == request.sent && !is_last {
            return false;
        }
        let sent = link
            .connection
            .send_data(stream, &request.bytes[request.sent..size], is_last);
        request.sent += sent;
        request.has_sent_end = is_last && request.sent == size;
        sent > 0 || request.has_sent_end
    }

    /// Takes an event of the call's stream on its link. Returns whether the server has ended it as unavailable.
    pub(super) fn take_response(&mut self, event: Event<'_, ResponseFields>) -> bool {
        match event {
            Event::Head { fields, .. } if let Err(error) = fields.check_begin(false) => {
                self.end_with(unavailable(&format!("the migration's source: {error}")));
                return true;
            }
            Event::Head { end: false, .. } => {}
            Event::Head { fields, .. } | Event::Trailers { fields, .. } => {
                return self.take_status(fields.status());
            }
            Event::Data { data, end, .. } => {
                if !is_only_authorized(self.head.method) {
                    self.response.push(data);
                }
                return end
                    && self.take_status(unavailable("the migration's source sent no status"));
            }
            Event::Reset { reason, .. } => {
                self.upstream = None;
                if reason == Reason::REFUSED_STREAM
                    && self.refusals < REFUSALS_MAX
                    && self.can_restart()
                {
                    self.refusals += 1;
                    self.restart();
                } else {
                    self.end_with(unavailable(&format!(
                        "the migration's source has reset the call: {reason}"
                    )));
                }
            }
        }
        false
    }

    fn take_status(&mut self, status: Status) -> bool {
        self.upstream = None;
        // The Lock and Election services keep only the text of an error.
        let is_stopped = status.message == status::CORRUPT.message;
        if is_stopped && self.alarm_count < ALARMS_MAX && self.can_restart() {
            // The alarm of `migrate finish` follows the phase that holds calls, so the next check finds that.
            self.alarm_count += 1;
            self.restart();
        } else if self.is_masked && status.message == Status::from(AuthError::InvalidToken).message
        {
            self.end_with(AuthError::UserEmpty.into());
        } else {
            self.end_with(status.clone());
            if self.head.method.changes_users() {
                self.is_unconfirmed = true;
                (self.request.checked, self.request.passed) = (0, 0);
            }
        }
        status.code == Code::Unavailable
    }

    /// Puts the call back before the gate.
    fn restart(&mut self) {
        assert!(
            self.can_restart() && self.upstream.is_none(),
            "a call is sent twice"
        );
        let request = &mut self.request;
        (request.sent, request.has_sent_end) = (0, false);
        (request.checked, request.passed) = (0, 0);
        self.response = Response::default();
        self.is_masked = false;
    }

    /// Ends the call's stream on its link.
    pub(super) fn cancel(&mut self, links: &mut Slab<Link>) {
        if let Some((key, stream)) = self.upstream.take() {
            links[key].connection.reset(stream, Reason::CANCEL);
        }
        self.cancel_guard(links);
    }

    fn end_with(&mut self, status: Status) {
        self.response.end.get_or_insert(status);
    }

    pub(super) fn fail(&mut self, status: Status, links: &mut Slab<Link>) {
        self.cancel(links);
        if self.head.method.changes_users() {
            (self.response, self.is_unconfirmed) = (Response::default(), false);
        }
        self.end_with(status);
        self.request = Request {
            has_ended: true,
            ..Request::default()
        };
    }

    /// Fails the call if it was on a link that has ended. It may have had its effect, so it is never sent again.
    pub(super) fn lose_link(&mut self, link: usize, status: &Status) {
        if self.upstream.take_if(|(key, _)| *key == link).is_some() {
            self.end_with(status.clone());
        }
        self.lose_guard(link, status);
    }

    /// Fails the call after its present message. A client takes a part of a message for a broken server.
    pub(super) fn end_stream(&mut self, status: Status, links: &mut Slab<Link>) {
        match self.response.framing.is_between_messages() {
            // The checked bytes may end inside a message, so the check of the others must finish.
            true if self.unchecked_bytes() > 0 => {
                if let Some((key, stream)) = self.upstream.take() {
                    links[key].connection.reset(stream, Reason::CANCEL);
                }
                self.end_with(status);
            }
            true => self.fail(status, links),
            false => self.response.last_status = Some(status),
        }
    }

    /// Leaves the source after the promotion. An ordinary unary call completes there: it may have had its effect.
    pub(super) fn promote(&mut self, links: &mut Slab<Link>) {
        if self.is_unconfirmed {
            return self.fail(unavailable(UNCONFIRMED), links);
        }
        if self.response.end.is_some() {
            return;
        }
        // A token of the source is invalid here, and clients log in again only for a unary call or a new stream.
        let needs_login = self.head.method.shape() != Shape::Unary && self.token.is_some();
        if !needs_login && self.can_restart() && (self.upstream.is_none() || self.is_open_ended()) {
            // A lock or a campaign finds the key of its lease again, and with it its place in the queue.
            self.cancel(links);
            self.restart();
            self.is_returned = true;
        } else if self.head.method.shape() != Shape::Unary {
            self.end_stream(unavailable(PROMOTED), links);
        }
    }

    /// Ends the call for a shutdown, unless it ends soon by itself.
    pub(super) fn stop(&mut self, links: &mut Slab<Link>) {
        if self.is_unsent() || self.is_open_ended() && self.response.end.is_none() {
            self.end_stream(status::STOPPED, links);
        }
    }

    /// Returns whether the call has output, and its client has got the last one.
    pub(super) fn has_output(&self) -> bool {
        let response = &self.response;
        let is_ready = match self.head.method.changes_users() {
            true => response.end.is_some() && !self.is_unconfirmed,
            false if response.bytes.is_empty() => response.end.is_some(),
            false => response.bytes.len() > self.unchecked_bytes(),
        };
        response.taken_bytes == 0 && (is_ready || self.is_returned)
    }

    /// Returns the next output, and the number of messages that end in it. The client has got the last one.
    pub(super) fn take_output(&mut self, links: &mut Slab<Link>) -> (Option<Output>, usize) {
        let sent = std::mem::take(&mut self.response.taken_bytes);
        if let Some((key, stream)) = self.upstream {
            links[key].connection.release(stream, sent);
        }
        if !self.has_output() {
            return (None, 0);
        }
        let is_authorized = is_only_authorized(self.head.method)
            && self.status().is_some_and(|status| status.code == Code::Ok);
        self.response.taken_bytes = self.response.bytes.len() - self.unchecked_bytes();
        let response = &mut self.response;
        response.taken_total += response.taken_bytes as u64;
        let output = match &response.end {
            _ if response.taken_bytes > 0 => {
                let rest = response.bytes.split_off(response.taken_bytes);
                Output::Part(std::mem::replace(&mut response.bytes, rest).into())
            }
            Some(status) if !is_authorized => Output::End(status.clone()),
            _ => Output::Returned {
                request: std::mem::take(&mut self.request.bytes),
                has_ended: self.request.has_ended,
                is_authorized,
            },
        };
        (Some(output), std::mem::take(&mut response.message_count))
    }
}

impl Response {
    fn push(&mut self, mut data: &[u8]) {
        self.has_begun = true;
        while self.end.is_none() && !data.is_empty() {
            let (part, rest) = data.split_at(self.framing.advance(data));
            self.bytes.extend_from_slice(part);
            data = rest;
            if self.framing.is_between_messages() {
                self.message_count += 1;
                self.end = self.last_status.take();
            }
        }
    }
}

/// Place in a sequence of gRPC messages.
#[derive(Default)]
struct Framing {
    /// Received bytes of an incomplete prefix.
    prefix_bytes: usize,
    /// Missing bytes of the message. While the prefix is incomplete, its last four bytes.
    missing: u32,
}

impl Framing {
    fn is_between_messages(&self) -> bool {
        self.prefix_bytes == 0 && self.missing == 0
    }

    /// Takes at least one byte of `data`, and none beyond the present message. Returns their number.
    fn advance(&mut self, data: &[u8]) -> usize {
        if self.prefix_bytes > 0 || self.missing == 0 {
            self.missing = self.missing << 8 | u32::from(data[0]);
            self.prefix_bytes = (self.prefix_bytes + 1) % FRAME_PREFIX_BYTES;
            return 1;
        }
        let size = data.len().min(self.missing as usize);
        self.missing -= size as u32;
        size
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::relay::route::tests::call_with;

    fn call(method: Method) -> Call {
        call_with(method, &[])
    }

    /// Goal: a check passes only the bytes that arrived before it began.
    #[test]
    fn later_bytes_need_a_later_check() {
        let mut call = call(Method::LeaseKeepAlive);
        call.receive(b"first");
        call.begin_check();
        call.receive(b"second");
        call.pass();
        assert!(call.may_open() && call.is_held());
        assert_eq!(call.request.passed, 1 + FRAME_PREFIX_BYTES as u64 + 5);
        call.begin_check();
        call.pass();
        assert!(!call.is_held());
    }

    /// Goal: a write leaves only whole, and returns to the gate after the source's alarm, but not for ever.
    #[test]
    fn stopped_write_returns() {
        let mut call = call(Method::Put);
        call.begin_check();
        call.pass();
        assert!(!call.may_open());
        call.receive(b"put");
        call.begin_check();
        call.pass();
        assert!(call.may_open());
        call.take_status(status::CORRUPT);
        // A check that began before the error decides nothing.
        call.pass();
        assert!(call.is_held() && !call.may_open());
        for _ in 0..ALARMS_MAX {
            assert!(call.response.end.is_none());
            call.take_status(status::CORRUPT);
        }
        assert!(call.response.end.is_some());
    }

    /// Goal: a change of users is acknowledged only if a check after its response finds that the source still serves.
    #[test]
    fn change_of_users_needs_a_second_check() {
        for is_promoted in [false, true] {
            let mut call = call(Method::UserAdd);
            call.receive(b"add");
            call.begin_check();
            call.pass();
            call.take_status(status::OK);
            call.pass();
            assert!(call.is_held() && call.is_unconfirmed && !call.may_open());
            call.begin_check();
            match is_promoted {
                true => call.promote(&mut Slab::new()),
                false => call.pass(),
            }
            assert!(!call.is_held() && !call.is_unconfirmed);
            let has_failed = call.status() != Some(&status::OK);
            assert_eq!(has_failed, is_promoted);
        }
    }

    /// Goal: a held stream continues at this member after the promotion, unless its client has to log in again.
    #[test]
    fn held_stream_with_a_token_is_opened_again() {
        for fields in [&[][..], &[("token", "of the source")]] {
            let mut call = call_with(Method::Watch, fields);
            call.promote(&mut Slab::new());
            assert_eq!(call.is_returned, fields.is_empty());
            assert_eq!(call.response.end.is_none(), fields.is_empty());
        }
    }

    /// Goal: a stream ends after a whole message, wherever its frames are cut.
    #[test]
    fn streams_end_between_messages() {
        let bytes = [1, 0, 0, 0, 2, 7, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9];
        for cut in 0..=bytes.len() {
            let mut call = call(Method::Watch);
            call.response.push(&bytes[..cut]);
            call.promote(&mut Slab::new());
            call.response.push(&bytes[cut..]);
            let boundary = [0, 7, 12, 18].into_iter().find(|boundary| *boundary >= cut);
            assert_eq!(Some(call.response_bytes()), boundary, "cut at {cut}");
            assert_eq!(call.status(), Some(&unavailable(PROMOTED)));
        }
    }
}
