//! gRPC connection of a client, without its socket.
//!
//! [`kontiki_http2`] speaks the protocol. This module adds messages and statuses, and keeps what a window has no room for.
//! Reports [`Event`]s in the order of arrival. After an error of [`Connection::receive`], only
//! [`Connection::fail`] may be called.

use std::collections::HashMap;
use std::time::Duration;

use foldhash::fast::FixedState;
use kontiki_client::ResponseFields;
use kontiki_harness::messages as paths;
use kontiki_http2::{Closed, Event as Http2Event, Field, Head, Rate, Reason, Settings};

use super::UNSENT_BYTES_MAX;
use super::response::{self, End};

/// Receive window of one stream.
const STREAM_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Receive window of the connection.
const CONNECTION_WINDOW_BYTES: u32 = 64 * 1024 * 1024;
/// Largest decoded header list.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// Frames that a measured server may waste. It wastes only time of this client.
const UNLIMITED: Rate = Rate {
    burst: u32::MAX,
    per_second: u32::MAX,
};
/// Time of all received bytes. Only the rates depend on it.
const NOW: Duration = Duration::ZERO;

/// Called methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Put,
    Range,
    DeleteRange,
    Txn,
    Compact,
    /// Stream of messages in both directions.
    Watch,
    LeaseGrant,
    LeaseRevoke,
    /// Stream of messages in both directions.
    LeaseKeepAlive,
    Status,
    MemberList,
    Timeouts,
    SetTimeouts,
    Shards,
    Usage,
}

impl Method {
    /// Returns the path of the request.
    pub fn path(self) -> &'static str {
        match self {
            Method::Put => paths::PUT,
            Method::Range => paths::RANGE,
            Method::DeleteRange => paths::DELETE_RANGE,
            Method::Txn => paths::TXN,
            Method::Compact => paths::COMPACT,
            Method::Watch => paths::WATCH,
            Method::LeaseGrant => paths::LEASE_GRANT,
            Method::LeaseRevoke => paths::LEASE_REVOKE,
            Method::LeaseKeepAlive => paths::LEASE_KEEP_ALIVE,
            Method::Status => paths::STATUS,
            Method::MemberList => paths::MEMBER_LIST,
            Method::Timeouts => "/kontiki.Admin/Timeouts",
            Method::SetTimeouts => "/kontiki.Admin/SetTimeouts",
            Method::Shards => "/kontiki.Admin/Shards",
            Method::Usage => "/kontiki.Admin/Usage",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallOptions {
    pub scheme: &'static str,
    pub authority: String,
    /// Value of `grpc-timeout`: `5000m`.
    pub timeout: Option<String>,
    /// Token of a login.
    pub auth_token: Option<String>,
}

/// Event of a connection. A token is the caller's name for a call, given with [`Connection::start`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// One complete message of a response.
    Message(u64, &'a [u8]),
    Ended(u64, End),
}

/// State of a call with more than one message, or with an incomplete one. Most calls never need it.
#[derive(Debug, Default)]
struct Rest {
    /// Framed bytes that wait for a window.
    unsent: Vec<u8>,
    /// Set if further messages may follow the unsent bytes.
    is_open: bool,
    /// Set for a watch, which stays open as long as the connection.
    lasting: bool,
    /// Received part of a message.
    partial: Vec<u8>,
    /// Error in the head of the response, reported at its end.
    refused: Option<End>,
}

#[derive(Debug)]
pub struct Connection {
    http2: kontiki_http2::Connection<ResponseFields>,
    options: CallOptions,
    /// Set once the token has changed. The encoder must then not repeat its earlier heads.
    has_new_token: bool,
    /// By stream.
    rests: HashMap<u32, Rest, FixedState>,
    /// Received part of an incomplete frame.
    partial: Vec<u8>,
    /// Framed message that is being sent.
    framed: Vec<u8>,
}

impl Connection {
    /// Creates a connection with an unsent preface.
    pub fn new(options: &CallOptions) -> Connection {
        let settings = Settings {
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
            header_list_bytes_max: HEADER_LIST_BYTES_MAX,
            errors: UNLIMITED,
            idle_frames: UNLIMITED,
            ..Settings::default()
        };
        Connection {
            http2: kontiki_http2::Connection::client(settings, NOW),
            options: options.clone(),
            has_new_token: false,
            rests: HashMap::with_hasher(FixedState::default()),
            partial: Vec::new(),
            framed: Vec::new(),
        }
    }

    /// Sets the token of all further calls.
    pub fn set_auth_token(&mut self, token: Option<String>) {
        self.options.auth_token = token;
        self.has_new_token = true;
    }

    /// Returns whether the server has sent its settings.
    pub fn is_ready(&self) -> bool {
        self.http2.is_ready()
    }

    /// Returns the unsent bytes. The caller removes those that it has sent.
    pub fn out(&mut self) -> &mut Vec<u8> {
        self.http2.output()
    }

    /// Returns whether [`Connection::start`] would start a call.
    pub fn takes_calls(&self) -> bool {
        self.http2.may_open() && self.http2.unsent_bytes() < UNSENT_BYTES_MAX
    }

    /// Starts a call with its first message; `last` if no other one follows. Returns its stream, or `None` if
    /// the server's limit of streams is reached, or too many bytes are unsent.
    pub fn start(&mut self, method: Method, message: &[u8], last: bool, token: u64) -> Option<u32> {
        if !self.takes_calls() {
            return None;
        }
        let id = self.open(method, token)?;
        self.framed.clear();
        response::put_message(&mut self.framed, message);
        let sent = self.http2.send_data(id, &self.framed, last);
        if !last || sent < self.framed.len() {
            let rest = Rest {
                unsent: self.framed[sent..].to_vec(),
                is_open: !last,
                lasting: method == Method::Watch,
                ..Rest::default()
            };
            self.rests.insert(id, rest);
        }
        Some(id)
    }

    fn open(&mut self, method: Method, token: u64) -> Option<u32> {
        fn field<'a>(name: &'static str, value: &'a str) -> Field<'a> {
            Field {
                name,
                value: value.as_bytes(),
                repeats: true,
            }
        }
        let timeout = self.options.timeout.as_deref();
        let auth_token = self.options.auth_token.as_deref();
        let mut fields = [
            field(":method", "POST"),
            field(":scheme", self.options.scheme),
            field(":path", method.path()),
            field(":authority", &self.options.authority),
            field("content-type", "application/grpc"),
            field("te", "trailers"),
            field(
                "user-agent",
                concat!("kontiki-load/", env!("CARGO_PKG_VERSION")),
            ),
            field("grpc-timeout", timeout.unwrap_or_default()),
            field("token", auth_token.unwrap_or_default()),
        ];
        let last = fields.len() - 1;
        if timeout.is_none() {
            fields.swap(last - 1, last);
        }
        let count =
            fields.len() - usize::from(timeout.is_none()) - usize::from(auth_token.is_none());
        let head = Head {
            fields: &fields[..count],
            number: (!self.has_new_token).then_some(method as usize),
        };
        self.http2.open(&head, false, token)
    }

    /// Sends a further message. Does nothing if the call has ended, or if the connection starts no further calls.
    pub fn send(&mut self, id: u32, message: &[u8]) {
        if let Some(rest) = self.rests.get_mut(&id).filter(|rest| rest.is_open) {
            response::put_message(&mut rest.unsent, message);
            self.send_rest(id);
        }
    }

    /// Sends as much of a call's unsent bytes as the windows allow.
    fn send_rest(&mut self, id: u32) {
        if let Some(rest) = self.rests.get_mut(&id) {
            let sent = self.http2.send_data(id, &rest.unsent, !rest.is_open);
            rest.unsent.drain(..sent);
        }
    }

    /// Cancels a call. No event of it follows.
    pub fn cancel(&mut self, id: u32) {
        self.rests.remove(&id);
        self.http2.reset(id, Reason::CANCEL);
    }

    /// Ends all calls after the end of the connection.
    pub fn fail(&mut self, cause: &str, sink: &mut impl FnMut(Event<'_>)) {
        self.rests.clear();
        for (_, token) in self.http2.abandon() {
            sink(Event::Ended(token, End::Broken(cause.to_owned())));
        }
    }

    /// Handles received bytes. An error means that the server broke the protocol, or that only watches are left on a
    /// connection that starts no further calls: they need a new connection.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> Result<(), String> {
        if self.partial.is_empty() {
            let left = self.events(bytes, sink)?;
            self.partial.extend_from_slice(left);
        } else {
            let mut joined = std::mem::take(&mut self.partial);
            joined.extend_from_slice(bytes);
            let left = self.events(&joined, sink)?.len();
            joined.drain(..joined.len() - left);
            self.partial = joined;
        }
        while let Some((id, _)) = self.http2.next_writable() {
            self.send_rest(id);
        }
        if self.http2.unsent_bytes() > 2 * UNSENT_BYTES_MAX {
            return Err("the server does not read the requests".into());
        }
        self.retire()
    }

    /// Ends a connection that starts no further calls. Closes the sending side of renewals, so that they end with their
    /// last response. Watches stay open until no other call is left.
    fn retire(&mut self) -> Result<(), String> {
        let Some(farewell) = self.http2.farewell() else {
            return Ok(());
        };
        let fault = response::retired(farewell);
        if farewell.reason != Reason::NO_ERROR {
            return Err(fault);
        }
        let is_asking = |rest: &Rest| rest.is_open && !rest.lasting;
        let asking = self.rests.iter().filter(|(_, rest)| is_asking(rest));
        let mut asking: Vec<u32> = asking.map(|(id, _)| *id).collect();
        asking.sort_unstable();
        for id in asking {
            if let Some(rest) = self.rests.get_mut(&id) {
                rest.is_open = false;
            }
            self.send_rest(id);
        }
        let lasting_count = self.rests.values().filter(|rest| rest.lasting).count();
        if lasting_count == self.http2.stream_count() {
            return Err(fault);
        }
        Ok(())
    }

    /// Handles all complete frames at the front of `bytes`, and returns the rest.
    fn events<'a>(
        &mut self,
        mut bytes: &'a [u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> Result<&'a [u8], String> {
        while let Some(event) = self.http2.poll(&mut bytes, NOW).map_err(broke)? {
            let (id, token, ended) = match event {
                Http2Event::Data {
                    stream,
                    token,
                    data,
                    end,
                } => {
                    let taken = self.messages(stream, token, data, sink);
                    let ended = taken.err().or(end.then(response::cut));
                    if ended.is_some() {
                        self.http2.reset(stream, Reason::CANCEL);
                    } else if self.rests.contains_key(&stream) {
                        // Other calls have one small message, which leaves enough of the window.
                        self.http2.release(stream, data.len());
                    }
                    (stream, token, ended)
                }
                Http2Event::Head {
                    stream,
                    fields,
                    end: false,
                    ..
                } => {
                    if let Some(refused) = response::refused_by_http(&fields) {
                        self.rests.entry(stream).or_default().refused = Some(refused);
                    }
                    continue;
                }
                Http2Event::Head {
                    stream,
                    token,
                    fields,
                    ..
                }
                | Http2Event::Trailers {
                    stream,
                    token,
                    fields,
                } => {
                    let rest = self.rests.get_mut(&stream);
                    let refused = rest.and_then(|rest| rest.refused.take());
                    (stream, token, Some(response::end(&fields, refused)))
                }
                Http2Event::Reset {
                    stream,
                    token,
                    reason,
                } => {
                    let end = response::reset(reason, self.http2.farewell());
                    (stream, token, Some(end))
                }
            };
            if let Some(end) = ended {
                self.rests.remove(&id);
                sink(Event::Ended(token, end));
            }
        }
        Ok(bytes)
    }

    /// Reports the messages that are complete with `data`, and keeps the rest.
    fn messages(
        &mut self,
        id: u32,
        token: u64,
        data: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> Result<(), End> {
        let mut sink = |message: &[u8]| sink(Event::Message(token, message));
        let rest = self.rests.get_mut(&id);
        if let Some(rest) = rest.filter(|rest| !rest.partial.is_empty()) {
            rest.partial.extend_from_slice(data);
            // Parsing the prefix again for each part of a long message is cheap.
            let left = response::take_messages(&rest.partial, &mut sink)?.len();
            rest.partial.drain(..rest.partial.len() - left);
            return Ok(());
        }
        // Mostly a message comes in one part.
        let left = response::take_messages(data, &mut sink)?;
        if !left.is_empty() {
            let rest = self.rests.entry(id).or_default();
            rest.partial.extend_from_slice(left);
        }
        Ok(())
    }
}

fn broke(closed: Closed) -> String {
    format!("HTTP/2 protocol error by the server: {closed}")
}
