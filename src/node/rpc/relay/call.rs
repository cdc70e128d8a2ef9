//! One stream of a client in the relay: its request on the way to a link, and its response on the way back.
//!
//! A request is kept until its response begins. It is sent again only if it had no effect, or may be repeated.

use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{EDGE_CALL_BYTES, EDGE_STALL_MS_MAX};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::convert::FRAME_PREFIX_BYTES;
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Connection, Event, Head, Reason};
use slab::Slab;

use super::link::Link;
use super::route::{self, Headers};
use super::source::PassedStream;
use super::unavailable;
use crate::rpc::client::ResponseFields;
use crate::rpc::grpc;

/// Times that the source may refuse the stream of a call, as it does after its GOAWAY.
const REFUSALS_MAX: u8 = 3;
/// Times that a call is sent again after the source's alarm, with the gate's pause in between. An abort lets calls pass
/// shortly before it clears the alarm.
const ALARMS_MAX: u8 = 200;

pub(super) const PROMOTED: &str = "the migration has finished: open the stream again";
const UNCONFIRMED: &str = "the migration has finished during this change of users or roles: check whether the new cluster has it";
const LOOP: &str =
    "--migrate-from names a member that passes calls through itself: use the URLs of the source";

pub(super) struct Call {
    headers: Headers,
    /// `None` for a request that is always local.
    head: Option<grpc::Head>,
    /// Set while the call is for the source.
    pub(super) is_gated: bool,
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
    /// Time of the last progress that depended on the client.
    touched: Instant,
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
    /// Received bytes that still count in the client's window.
    unreleased: usize,
    /// Position when the last check began.
    checked: u64,
    /// Position up to which the gate has passed the request.
    passed: u64,
}

#[derive(Default)]
struct Response {
    head: Option<Headers>,
    /// Set once the head is for the client. That of a unary call waits for a message, because an error may follow.
    has_begun: bool,
    has_sent_head: bool,
    bytes: Vec<u8>,
    framing: Framing,
    /// Status with which the stream ends after its present message.
    last_status: Option<Status>,
    end: Option<End>,
}

enum End {
    /// Last fields, or the only ones.
    Fields(Headers),
    /// End of a page.
    Data,
    Status(Status),
    Reset(Reason),
}

impl Call {
    pub(super) fn new(headers: Headers, now: Instant) -> Call {
        let head = route::gated(&headers);
        let is_loop = head.is_some() && headers.value(route::RELAYED).is_some();
        Call {
            is_gated: head.is_some(),
            deadline: head
                .as_ref()
                .and_then(|head| head.timeout)
                .map(|timeout| now + timeout),
            headers,
            head,
            upstream: None,
            is_masked: false,
            counted: None,
            request: Request::default(),
            response: Response {
                end: is_loop.then(|| End::Status(unavailable(LOOP))),
                ..Response::default()
            },
            refusals: 0,
            alarm_count: 0,
            is_unconfirmed: false,
            touched: now,
        }
    }

    pub(super) fn request_bytes(&self) -> usize {
        EDGE_CALL_BYTES as usize + self.headers.size_bytes() + self.request.bytes.len()
    }

    pub(super) fn response_bytes(&self) -> usize {
        self.response.bytes.len()
    }

    pub(super) fn needs_leader(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.needs_leader)
    }

    /// Returns whether the call may change a cluster. The relay does not look into messages, so it names the reads.
    pub(super) fn may_write(&self) -> bool {
        !matches!(
            self.method(),
            Some(Method::Range | Method::Watch | Method::Status)
        )
    }

    /// Returns whether the call passes while others are held, because the source's leases still expire.
    pub(super) fn keeps_leases(&self) -> bool {
        matches!(
            self.method(),
            Some(Method::LeaseKeepAlive | Method::Authenticate)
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

    fn method(&self) -> Option<Method> {
        self.head.as_ref().map(|head| head.method)
    }

    fn shape(&self) -> Option<Shape> {
        self.method().map(Method::shape)
    }

    /// Returns whether the call may wait for other clients, or has no end of its own.
    fn is_open_ended(&self) -> bool {
        self.shape() != Some(Shape::Unary)
            || matches!(self.method(), Some(Method::Lock | Method::Campaign))
    }

    fn changes_users_at_source(&self) -> bool {
        self.is_gated && self.method().is_some_and(Method::changes_users)
    }

    /// Returns whether the whole request is still here, and the client has seen no response.
    fn can_restart(&self) -> bool {
        self.request.freed == 0 && !self.response.has_begun
    }

    /// Returns the position up to which the request may leave. A single message leaves whole, so that a promotion
    /// cannot cut it.
    fn position(&self) -> u64 {
        let request = &self.request;
        match self.is_gated && self.shape() != Some(Shape::BothStreams) && !request.has_ended {
            true => 0,
            false => 1 + request.freed + request.bytes.len() as u64 + u64::from(request.has_ended),
        }
    }

    /// Takes a part of the request.
    pub(super) fn receive(&mut self, data: &[u8], end: bool, message_bytes_max: u64, now: Instant) {
        self.request.bytes.extend_from_slice(data);
        self.request.unreleased += data.len();
        self.request.has_ended |= end;
        if self.response.bytes.is_empty() {
            self.touched = now;
        }
        if self.shape() != Some(Shape::BothStreams) && self.request.exceeds(message_bytes_max) {
            // This member has the error for it.
            self.is_gated = false;
        }
    }

    /// Returns the bytes that the client may send again. It gets none while more than one message waits.
    pub(super) fn take_window(&mut self, message_bytes_max: u64) -> usize {
        let exceeds = self.request.exceeds(message_bytes_max);
        if self.request.sent > 0 && (exceeds || !self.is_gated || !self.can_restart()) {
            self.request.free_sent();
        }
        match self.request.exceeds(message_bytes_max) {
            true => 0,
            false => std::mem::take(&mut self.request.unreleased),
        }
    }

    /// Returns whether a part of the request waits at the gate, or the response.
    pub(super) fn is_held(&self) -> bool {
        self.is_gated
            && (self.response.end.is_none() || self.is_unconfirmed)
            && self.request.passed < self.position()
    }

    pub(super) fn begin_check(&mut self) {
        self.request.checked = self.position();
    }

    /// Returns whether the last check has decided for a part that waits at the gate.
    pub(super) fn is_checked(&self) -> bool {
        self.is_gated && self.request.passed < self.request.checked
    }

    pub(super) fn pass(&mut self) {
        self.request.passed = self.request.checked;
        self.is_unconfirmed &= self.request.passed == 0;
    }

    pub(super) fn may_open(&self) -> bool {
        self.is_unsent() && (!self.is_gated || self.request.passed > 0)
    }

    /// Opens the call's stream on a link. Returns false if the link takes none now.
    pub(super) fn open(&mut self, id: u32, key: usize, link: &mut Link) -> bool {
        if let Some((stream, is_masked)) = link.open(&self.headers, id) {
            (self.upstream, self.is_masked) = (Some((key, stream)), is_masked);
            let is_counted = self.is_gated && self.shape() == Some(Shape::BothStreams);
            self.counted = is_counted.then(PassedStream::new);
        }
        self.upstream.is_some()
    }

    /// Sends the part of the request that has passed the gate. Returns whether anything has left.
    pub(super) fn send_request(&mut self, links: &mut Slab<Link>) -> bool {
        let Some((key, stream)) = self.upstream.filter(|_| !self.request.has_sent_end) else {
            return false;
        };
        let position = self.position();
        let (link, request) = (&mut links[key], &mut self.request);
        let passed = if self.is_gated {
            request.passed
        } else {
            position
        };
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
    pub(super) fn take_response(&mut self, event: Event<'_, Headers>, now: Instant) -> bool {
        match event {
            Event::Head {
                fields, end: false, ..
            } => {
                self.response.has_begun = self.shape() != Some(Shape::Unary);
                self.response.head = Some(fields);
            }
            Event::Head { fields, .. } | Event::Trailers { fields, .. } => {
                return self.take_last_fields(fields);
            }
            Event::Data { data, end, .. } => {
                if self.response.bytes.is_empty() {
                    self.touched = now;
                }
                self.response.push(data, end);
                self.upstream.take_if(|_| end);
            }
            Event::Reset { reason, .. } => {
                self.upstream = None;
                if !self.is_gated {
                    self.response.end.get_or_insert(End::Reset(reason));
                } else if reason == Reason::REFUSED_STREAM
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

    fn take_last_fields(&mut self, fields: Headers) -> bool {
        self.upstream = None;
        let status = fields.parse::<ResponseFields>().status();
        // The Lock and Election services keep only the text of an error.
        let is_stopped = self.is_gated && status.message == status::CORRUPT.message;
        if is_stopped && self.alarm_count < ALARMS_MAX && self.can_restart() {
            // The alarm of `migrate finish` follows the phase that holds calls, so the next check finds that.
            self.alarm_count += 1;
            self.restart();
        } else if self.is_masked && status.message == Status::from(AuthError::InvalidToken).message
        {
            self.end_with(AuthError::UserEmpty.into());
        } else {
            self.response.has_begun |= self.response.head.is_some();
            self.response.end.get_or_insert(End::Fields(fields));
            if self.changes_users_at_source() {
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
    }

    fn end_with(&mut self, status: Status) {
        self.response.end.get_or_insert(End::Status(status));
    }

    pub(super) fn fail(&mut self, status: Status, links: &mut Slab<Link>) {
        self.cancel(links);
        if self.changes_users_at_source() {
            (self.response, self.is_unconfirmed) = (Response::default(), false);
        }
        self.end_with(status);
        self.request = Request::default();
    }

    /// Fails the call if it was on a link that has ended. It may have had its effect, so it is never sent again.
    pub(super) fn lose_link(&mut self, link: usize, status: &Status) {
        if self.upstream.take_if(|(key, _)| *key == link).is_some() {
            self.end_with(status.clone());
        }
    }

    /// Fails the call after its present message. A client takes a part of a message for a broken server.
    pub(super) fn end_stream(&mut self, status: Status, links: &mut Slab<Link>) {
        match self.response.framing.is_between_messages() {
            true => self.fail(status, links),
            false => self.response.last_status = Some(status),
        }
    }

    /// Leaves the source after the promotion. An ordinary unary call completes there: it may have had its effect.
    pub(super) fn promote(&mut self, links: &mut Slab<Link>) {
        if self.is_unconfirmed {
            return self.fail(unavailable(UNCONFIRMED), links);
        }
        if !self.is_gated || self.response.end.is_some() {
            return;
        }
        // A token of the source is invalid here, and clients log in again only for a unary call or a new stream.
        let needs_login = self.shape() != Some(Shape::Unary)
            && ["token", "authorization"]
                .iter()
                .any(|name| self.headers.value(name).is_some());
        if !needs_login && self.can_restart() && (self.upstream.is_none() || self.is_open_ended()) {
            // A lock or a campaign finds the key of its lease again, and with it its place in the queue.
            self.cancel(links);
            self.restart();
            self.is_gated = false;
        } else if self.shape() != Some(Shape::Unary) {
            self.end_stream(unavailable(PROMOTED), links);
        }
    }

    /// Ends the call for a shutdown, unless it ends soon by itself.
    pub(super) fn stop(&mut self, links: &mut Slab<Link>) {
        if self.is_unsent() || self.is_gated && self.is_open_ended() && self.response.end.is_none()
        {
            self.end_stream(status::STOPPED, links);
        }
    }

    /// Returns whether the client has left its request incomplete, or its response unread for `unread_max`.
    pub(super) fn has_stalled(&self, now: Instant, unread_max: Duration) -> bool {
        let idle = now.since(self.touched);
        !self.response.bytes.is_empty() && idle >= unread_max
            || self.position() == 0 && idle >= Duration::from_millis(EDGE_STALL_MS_MAX)
    }

    /// Resets the call, and frees its response.
    pub(super) fn abort(&mut self, links: &mut Slab<Link>) {
        self.cancel(links);
        self.response = Response {
            end: Some(End::Reset(Reason::CANCEL)),
            ..Response::default()
        };
    }

    /// Sends up to `room` bytes of the response to the client. Returns whether the call is over.
    pub(super) fn send_response(
        &mut self,
        id: u32,
        client: &mut Connection<Headers>,
        links: &mut Slab<Link>,
        room: usize,
        now: Instant,
    ) -> bool {
        let send_fields = |client: &mut Connection<Headers>, headers: &Headers, end| {
            let fields = &headers.fields();
            client.send_head(
                id,
                &Head {
                    fields,
                    number: None,
                },
                end,
            );
        };
        if self.is_unconfirmed || self.changes_users_at_source() && self.response.end.is_none() {
            return false;
        }
        let response = &mut self.response;
        if let Some(head) = response.head.take_if(|_| response.has_begun) {
            send_fields(client, &head, false);
            response.has_sent_head = true;
        }
        if !response.bytes.is_empty() {
            let sent =
                client.send_data(id, &response.bytes[..room.min(response.bytes.len())], false);
            response.bytes.drain(..sent);
            if sent > 0 {
                self.touched = now;
            }
            if let Some((key, stream)) = self.upstream {
                links[key].connection.release(stream, sent);
            }
            if !response.bytes.is_empty() {
                return false;
            }
            response.bytes = Vec::new();
        }
        match &response.end {
            None => return false,
            Some(End::Fields(fields)) => send_fields(client, fields, true),
            Some(End::Data) => _ = client.send_data(id, &[], true),
            Some(End::Reset(reason)) => client.reset(id, *reason),
            Some(End::Status(status)) if response.has_sent_head => {
                grpc::with_end(status, |head| client.send_head(id, head, true));
            }
            Some(End::Status(status)) => {
                grpc::with_only_status("200", None, status, |head| {
                    client.send_head(id, head, true)
                });
            }
        }
        self.cancel(links);
        true
    }
}

impl Request {
    fn exceeds(&self, message_bytes_max: u64) -> bool {
        self.bytes.len().saturating_sub(FRAME_PREFIX_BYTES) as u64 > message_bytes_max
    }

    fn free_sent(&mut self) {
        self.bytes.drain(..self.sent);
        self.freed += std::mem::take(&mut self.sent) as u64;
        if self.bytes.is_empty() {
            self.bytes = Vec::new();
        }
    }
}

impl Response {
    fn push(&mut self, mut data: &[u8], end: bool) {
        self.has_begun = true;
        while self.end.is_none() && !data.is_empty() {
            let (part, rest) = data.split_at(self.framing.advance(data));
            self.bytes.extend_from_slice(part);
            data = rest;
            self.end = self
                .last_status
                .take_if(|_| self.framing.is_between_messages())
                .map(End::Status);
        }
        if end {
            self.end.get_or_insert(End::Data);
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
    use super::route::tests::{headers, request};
    use super::*;

    const NOW: Instant = Instant(1);
    const MAX: u64 = 100;

    fn call(method: Method) -> Call {
        Call::new(request(method.path(), &[]), NOW)
    }

    /// Goal: a check passes only the bytes that arrived before it began.
    #[test]
    fn later_bytes_need_a_later_check() {
        let mut call = call(Method::LeaseKeepAlive);
        call.receive(b"first", false, MAX, NOW);
        call.begin_check();
        call.receive(b"second", false, MAX, NOW);
        call.pass();
        assert!(call.may_open() && call.is_held());
        assert_eq!(call.request.passed, 1 + 5);
        call.begin_check();
        call.pass();
        assert!(!call.is_held());
    }

    /// Goal: a write leaves only whole, and returns to the gate after the source's alarm, but not for ever.
    #[test]
    fn stopped_write_returns() {
        let corrupt = || {
            headers(&[
                ("grpc-status", "15"),
                ("grpc-message", &status::CORRUPT.message),
            ])
        };
        let mut call = call(Method::Put);
        call.receive(b"put", false, MAX, NOW);
        call.begin_check();
        call.pass();
        assert!(!call.may_open());
        call.receive(b"", true, MAX, NOW);
        call.begin_check();
        call.pass();
        assert!(call.may_open());
        call.take_last_fields(corrupt());
        // A check that began before the error decides nothing.
        call.pass();
        assert!(call.is_held() && !call.may_open());
        for _ in 0..ALARMS_MAX {
            assert!(call.response.end.is_none());
            call.take_last_fields(corrupt());
        }
        assert!(call.response.end.is_some());
    }

    /// Goal: a change of users is acknowledged only if a check after its response finds that the source still serves.
    #[test]
    fn change_of_users_needs_a_second_check() {
        for is_promoted in [false, true] {
            let mut call = call(Method::UserAdd);
            call.receive(b"add", true, MAX, NOW);
            call.begin_check();
            call.pass();
            call.take_last_fields(headers(&[("grpc-status", "0")]));
            call.pass();
            assert!(call.is_held() && call.is_unconfirmed && !call.may_open());
            call.begin_check();
            match is_promoted {
                true => call.promote(&mut Slab::new()),
                false => call.pass(),
            }
            assert!(!call.is_held() && !call.is_unconfirmed);
            let has_failed = matches!(call.response.end, Some(End::Status(_)));
            assert_eq!(has_failed, is_promoted);
        }
    }

    /// Goal: a held stream continues at this member after the promotion, unless its client has to log in again.
    #[test]
    fn held_stream_with_a_token_is_opened_again() {
        for fields in [&[][..], &[("token", "of the source")]] {
            let mut call = Call::new(request(Method::Watch.path(), fields), NOW);
            call.promote(&mut Slab::new());
            assert_eq!(call.may_open(), fields.is_empty());
            assert_eq!(call.response.end.is_none(), fields.is_empty());
        }
    }

    /// Goal: a stream ends after a whole message, wherever its frames are cut.
    #[test]
    fn streams_end_between_messages() {
        let bytes = [1, 0, 0, 0, 2, 7, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 9];
        for cut in 0..=bytes.len() {
            let mut call = call(Method::Watch);
            call.response.push(&bytes[..cut], false);
            call.promote(&mut Slab::new());
            call.response.push(&bytes[cut..], false);
            let boundary = [0, 7, 12, 18].into_iter().find(|boundary| *boundary >= cut);
            assert_eq!(Some(call.response_bytes()), boundary, "cut at {cut}");
            assert!(matches!(call.response.end, Some(End::Status(_))));
        }
    }
}
