//! Kept gRPC connection of a client that blocks its thread. Carries one stream, or a pipeline of unary calls.
//!
//! Reads from the socket only while no message waits, so a slow caller is back-pressure for the member.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::KIB;
use kontiki_engine::base::url::Url;
use kontiki_etcd::api::convert::frame;
use kontiki_etcd::api::framing::Assembler;
use kontiki_etcd::api::pb::Message;
use kontiki_etcd::api::status::Code;
use kontiki_http2::{Connection, Event, Field, Head, Reason, Settings};
use rustls::ClientConfig;

use crate::fragments::Fragments;
use crate::line::{Line, time_left};
use crate::{ClientError, ResponseFields, now};

/// Bytes that a member may send ahead of the caller.
const WINDOW_BYTES: u32 = 4 << 20;
/// Size limit of the headers or trailers of one response, as HTTP/2 counts it.
const CLIENT_HEADERS_BYTES_MAX: u32 = 16 * KIB as u32;

#[derive(Clone)]
pub struct ChannelSettings {
    /// Configuration for the URLs that ask for TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// Time to connect, after the lookup of the name.
    pub connect_time: Duration,
    pub response_bytes_max: u64,
    pub keep_alive: Option<KeepAlive>,
}

/// Detection of a dead member during a long call.
#[derive(Clone, Copy)]
pub struct KeepAlive {
    /// Silence before a ping.
    pub interval: Duration,
    /// Silence after the ping that ends the connection.
    pub timeout: Duration,
}

pub struct Channel {
    url: Url,
    settings: ChannelSettings,
    line: Line,
    connection: Connection<ResponseFields>,
    /// Bytes of an incomplete frame.
    received: Vec<u8>,
    /// Time of the last input, ping or begin of a call.
    silent_since: Instant,
    awaits_ping: bool,
    /// Calls in the order of their begin. Requests go to the newest, and responses come from the oldest.
    calls: VecDeque<Call>,
}

#[derive(Default)]
struct Call {
    stream: u32,
    /// Requests that wait for a window.
    unsent: BytesMut,
    has_last_request: bool,
    assembler: Assembler,
    /// Replaces the assembler if it is set.
    fragments: Option<Box<Fragments>>,
    messages: VecDeque<Bytes>,
    /// Outcome, which follows the messages.
    end: Option<Result<(), ClientError>>,
}

impl Channel {
    /// Connects, and waits until the member speaks HTTP/2. After an error no request has reached it.
    /// The URL's host is not looked up: it only names the certificate.
    pub fn connect(
        url: &Url,
        addresses: &[SocketAddr],
        settings: &ChannelSettings,
        due: Instant,
    ) -> Result<Channel, ClientError> {
        assert!(
            settings.tls.is_some() || !url.is_secure(),
            "no TLS is configured for {url}"
        );
        let tls = settings.tls.as_ref().filter(|_| url.is_secure());
        let http2 = Settings {
            header_list_bytes_max: CLIENT_HEADERS_BYTES_MAX,
            stream_window_bytes: WINDOW_BYTES,
            connection_window_bytes: WINDOW_BYTES,
            ..Settings::default()
        };
        let now = now();
        let mut channel = Channel {
            url: url.clone(),
            settings: settings.clone(),
            line: Line::connect(url, addresses, tls, settings.connect_time, due)?,
            connection: Connection::client(http2, now.since(Instant::default())),
            received: Vec::new(),
            silent_since: now,
            awaits_ping: false,
            calls: VecDeque::new(),
        };
        while !channel.connection.is_ready() {
            channel.turn(time_left(due)?)?;
        }
        Ok(channel)
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.line.address()
    }

    /// Begins a call, and cancels those before. Fails if the member has closed the connection meanwhile.
    pub fn begin(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
    ) -> Result<(), ClientError> {
        self.cancel()?;
        self.begin_another(path, metadata)
    }

    /// Cancels all calls.
    pub fn cancel(&mut self) -> Result<(), ClientError> {
        for call in self.calls.drain(..) {
            self.connection.reset(call.stream, Reason::CANCEL);
        }
        self.turn(Duration::ZERO)
    }

    /// Returns whether the member takes a further call beside those in flight.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.connection.may_open()
    }

    /// Begins a call beside those in flight. The caller limits their number.
    pub fn begin_another(
        &mut self,
        path: &str,
        metadata: &[(&'static str, &str)],
    ) -> Result<(), ClientError> {
        let authority = self.url.authority();
        let fixed = [
            (":method", "POST"),
            (":scheme", self.url.scheme()),
            (":path", path),
            (":authority", &authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        let fields: Vec<_> = fixed
            .iter()
            .chain(metadata)
            .map(|&(name, value)| Field {
                name,
                value: value.as_bytes(),
                repeats: false,
            })
            .collect();
        let head = Head {
            fields: &fields,
            number: None,
        };
        let stream = self
            .connection
            .open(&head, false, 0)
            .ok_or(ClientError::Closed)?;
        self.calls.push_back(Call {
            stream,
            ..Call::default()
        });
        self.silent_since = now();
        Ok(())
    }

    /// Queues a request of the newest call. It leaves while the caller waits for responses.
    pub fn send(&mut self, request: &impl Message, is_last: bool) -> Result<(), ClientError> {
        let message = frame(request).map_err(|_| ClientError::Nonsense)?;
        let call = self.calls.back_mut().ok_or(ClientError::Closed)?;
        call.unsent.extend_from_slice(&message);
        call.has_last_request = is_last;
        Ok(())
    }

    /// Cuts the responses of the newest call into fragments. The call is a watch that has sent no request yet.
    pub(crate) fn cut_into_fragments(&mut self) -> Result<(), ClientError> {
        let call = self.calls.back_mut().ok_or(ClientError::Closed)?;
        call.fragments = Some(Box::default());
        Ok(())
    }

    /// Returns whether a response has arrived, so that [`Channel::receive`] returns it without waiting.
    pub fn has_response(&mut self) -> Result<bool, ClientError> {
        while let Some(call) = self.calls.front() {
            if !call.messages.is_empty() {
                return Ok(true);
            }
            if call.end.is_some() || !self.line.is_readable() {
                break;
            }
            self.turn(Duration::ZERO)?;
        }
        Ok(false)
    }

    /// Returns the next response, or `None` at the successful end of the call. The call outlives [`ClientError::Late`].
    pub fn receive(&mut self, due: Instant) -> Result<Option<Bytes>, ClientError> {
        loop {
            let call = self.calls.front_mut().ok_or(ClientError::Closed)?;
            if let Some(message) = call.messages.pop_front() {
                return Ok(Some(message));
            }
            if let Some(end) = &mut call.end {
                return std::mem::replace(end, Err(ClientError::Closed)).map(|()| None);
            }
            let wait_max = time_left(due)?.min(self.silence_left());
            self.turn(wait_max)?;
            if self.silence_left().is_zero() {
                if self.awaits_ping {
                    return Err(ClientError::Closed);
                }
                self.connection.ping();
                (self.silent_since, self.awaits_ping) = (now(), true);
            }
        }
    }

    /// Returns the only response of the oldest call, which is unary.
    pub fn finish(&mut self, due: Instant) -> Result<Bytes, ClientError> {
        let response = self.receive(due)?.ok_or(ClientError::Nonsense)?;
        match self.receive(due)? {
            None => {
                self.calls.pop_front();
                Ok(response)
            }
            Some(_) => Err(ClientError::Nonsense),
        }
    }

    fn silence_left(&self) -> Duration {
        self.settings.keep_alive.map_or(Duration::MAX, |rule| {
            let allowed = if self.awaits_ping {
                rule.timeout
            } else {
                rule.interval
            };
            (self.silent_since + allowed).since(now())
        })
    }

    /// Sends, waits once for the socket, and handles its input.
    fn turn(&mut self, wait_max: Duration) -> Result<(), ClientError> {
        let Channel {
            connection,
            calls,
            received,
            ..
        } = self;
        for call in calls.iter_mut().filter(|call| !call.unsent.is_empty()) {
            while connection.next_writable().is_some() {}
            let sent = connection.send_data(call.stream, &call.unsent, call.has_last_request);
            call.unsent.advance(sent);
        }
        let size_before = received.len();
        if !self
            .line
            .exchange(connection.output(), received, wait_max)?
        {
            return Err(ClientError::Closed);
        }
        let now = now();
        if received.len() > size_before {
            (self.silent_since, self.awaits_ping) = (now, false);
        }
        let mut input = &received[..];
        while let Some(event) = connection.poll(&mut input, now.since(Instant::default()))? {
            if let Event::Data { stream, data, .. } = event {
                connection.release(stream, data.len());
            }
            let (Event::Head { stream, .. }
            | Event::Data { stream, .. }
            | Event::Trailers { stream, .. }
            | Event::Reset { stream, .. }) = event;
            if let Ok(at) = calls.binary_search_by_key(&stream, |call| call.stream)
                && let call @ Call { end: None, .. } = &mut calls[at]
            {
                let has_ended = call.handle(event, self.settings.response_bytes_max);
                call.end = has_ended
                    .map(|has_ended| has_ended.then_some(()))
                    .transpose();
            }
        }
        let used = received.len() - input.len();
        received.drain(..used);
        Ok(())
    }
}

impl Call {
    /// Returns whether the event ends the call with success.
    fn handle(
        &mut self,
        event: Event<'_, ResponseFields>,
        response_bytes_max: u64,
    ) -> Result<bool, ClientError> {
        match event {
            Event::Head { fields, end, .. } => fields.check_begin(end).map(|()| end),
            Event::Data { end: true, .. } => Err(ClientError::Nonsense),
            Event::Data { mut data, .. } => {
                if let Some(fragments) = &mut self.fragments {
                    fragments.take(data, response_bytes_max, &mut self.messages)?;
                    return Ok(false);
                }
                while !data.is_empty() {
                    let taken = self.assembler.take(&mut data, response_bytes_max);
                    self.messages
                        .extend(taken.map_err(|status| match status.code {
                            Code::ResourceExhausted => ClientError::Refused {
                                code: status.code as u32,
                                message: status.message.into_owned(),
                            },
                            _ => ClientError::Nonsense,
                        })?);
                }
                Ok(false)
            }
            Event::Trailers { fields, .. } => fields.check_end().map(|()| true),
            Event::Reset { .. } => Err(ClientError::Closed),
        }
    }
}
