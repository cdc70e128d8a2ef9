//! A random client, which moves some bytes in each step.
//!
//! A proxy has one buffer for all streams of its client. The client fills it without regard to the server's windows.
//! Some proxies give each call its own connection to the server.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use futures_lite::future::{block_on, poll_once};
use kontiki_http2::{Connection, Event, Field, Fields, Head, Reason, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::call::{Call, Fault, Protocol};
use crate::rpc::support::Core;

const FRAME_BYTES: usize = 16 << 10;

/// Message of a gRPC status.
#[derive(Clone, Debug, Default)]
struct Message(String);

impl Fields for Message {
    fn add(&mut self, name: &[u8], value: &[u8]) {
        if name == b"grpc-message" {
            self.0 = String::from_utf8_lossy(value).into();
        }
    }
}

/// Order in which the streams of a connection send their frames.
#[derive(Clone, Copy, Debug)]
enum Order {
    InTurn,
    Random,
    /// One frame of each, and then the newest stream to its end.
    NewestFirst,
}

struct Link {
    socket: DuplexStream,
    http2: Connection<Message>,
    input: Vec<u8>,
}

pub(super) struct Client {
    pub(super) calls: Vec<Call>,
    /// One connection, or one for each call.
    links: Vec<Link>,
    is_http2: bool,
    /// Size of the proxy's buffer, if there is a proxy.
    proxy_bytes: Option<usize>,
    order: Order,
    /// Call that has sent last.
    last: usize,
    /// Bytes of one step, in each direction.
    link_bytes: usize,
    /// Time in which the whole process stands still.
    pause: Range<u64>,
}

impl Client {
    pub(super) fn connect(core: &Core, host: u8, calls: Vec<Call>, rng: &mut Rng) -> Client {
        let is_http2 = matches!(calls[0].protocol, Protocol::Grpc | Protocol::Json);
        let settings = Settings {
            stream_window_bytes: [65_535, 1 << 20][rng.usize(..2)],
            connection_window_bytes: 4 << 20,
            ..Settings::default()
        };
        let link_bytes = if is_http2 {
            [256 << 10, 2 << 20][rng.usize(..2)]
        } else {
            64 << 10
        };
        let pause_ms = rng.u64(..2_000);
        let proxy_bytes = rng
            .choice([FRAME_BYTES, 256 << 10, 1 << 20])
            .filter(|_| is_http2 && rng.bool());
        let link_count = if proxy_bytes.is_some() && rng.u8(..3) == 0 {
            calls.len()
        } else {
            1
        };
        let known = || kontiki_serve::rpc::Client {
            address: Some(([10, 0, 0, host], 1).into()),
            ..Default::default()
        };
        let link = |_| Link {
            socket: core.connect_as(known(), link_bytes).0,
            http2: Connection::client(settings.clone(), Duration::ZERO),
            input: Vec::new(),
        };
        Client {
            calls,
            links: (0..link_count).map(link).collect(),
            is_http2,
            proxy_bytes,
            order: rng
                .choice([Order::InTurn, Order::Random, Order::NewestFirst])
                .unwrap(),
            last: 0,
            link_bytes,
            pause: pause_ms..pause_ms + [0, 0, 2_000][rng.usize(..3)],
        }
    }

    /// A client that does not read its socket cannot see the end of its call.
    pub(super) fn is_done(&self) -> bool {
        let is_deaf = |call: &Call| {
            !self.is_http2 && call.fault == Some(Fault::StopsReading) && call.sent > 0
        };
        self.calls
            .iter()
            .all(|call| call.end.is_some() || is_deaf(call))
    }

    pub(super) fn pause_ms(&self) -> u64 {
        self.pause.end - self.pause.start
    }

    /// Returns whether a request may stop although it has a window, and the connection is alive.
    pub(super) fn may_block(&self) -> bool {
        let stops = |call: &Call| matches!(call.fault, Some(Fault::StopsSending(_)));
        self.proxy_bytes.is_some() || self.calls.iter().any(stops)
    }

    pub(super) fn step(&mut self, now_ms: u64, rng: &mut Rng) {
        if self.pause.contains(&now_ms) || self.calls.iter().all(|call| call.end.is_some()) {
            return;
        }
        if !self.is_http2 {
            return self.step_http1(now_ms);
        }
        let (calls, is_shared) = (&mut self.calls, self.links.len() == 1);
        let open = Vec::from_iter(
            (0..self.links.len()).filter(|place| is_shared || calls[*place].end.is_none()),
        );
        for place in &open {
            Client::receive(&mut self.links[*place], calls, now_ms);
        }
        self.open_and_cancel(now_ms);
        self.send(rng);
        for place in open {
            let Link { socket, http2, .. } = &mut self.links[place];
            let written = write(socket, http2.output());
            http2.output().drain(..written);
        }
    }

    fn call(&mut self, place: usize) -> (&mut Connection<Message>, &mut Call) {
        let link = place % self.links.len();
        (&mut self.links[link].http2, &mut self.calls[place])
    }

    fn step_http1(&mut self, now_ms: u64) {
        let (call, socket) = (&mut self.calls[0], &mut self.links[0].socket);
        if now_ms < call.begin_ms {
            return;
        }
        let (size, ends) = call.extent();
        call.sent += write(socket, &call.request[call.sent..size]);
        if call.sent == size && ends {
            block_on(socket.shutdown()).unwrap();
        }
        if call.is_cancelled(now_ms)
            || call.fault != Some(Fault::StopsReading) && !read(socket, &mut call.response)
        {
            call.finish("", now_ms);
            self.links.clear();
        }
    }

    fn receive(link: &mut Link, calls: &mut [Call], now_ms: u64) {
        assert!(
            read(&mut link.socket, &mut link.input),
            "the server has closed"
        );
        let (http2, mut input) = (&mut link.http2, &link.input[..]);
        while let Some(event) = http2
            .poll(&mut input, Duration::from_millis(now_ms))
            .unwrap()
        {
            let (token, error) = match event {
                Event::Head {
                    token, fields, end, ..
                } => (token, end.then_some(fields.0)),
                Event::Trailers { token, fields, .. } => (token, Some(fields.0)),
                Event::Reset { token, reason, .. } => (token, Some(reason.to_string())),
                Event::Data {
                    stream,
                    token,
                    data,
                    end,
                } => {
                    let call = &mut calls[token as usize];
                    if call.fault != Some(Fault::StopsReading) {
                        call.response.extend_from_slice(data);
                        http2.release(stream, data.len());
                    }
                    (token, end.then(String::new))
                }
            };
            if let Some(error) = error {
                calls[token as usize].finish(&error, now_ms);
            }
        }
        link.input = input.to_vec();
    }

    fn open_and_cancel(&mut self, now_ms: u64) {
        for token in 0..self.calls.len() {
            let (http2, call) = self.call(token);
            match call.stream {
                None if call.begin_ms <= now_ms => call.stream = Some(open(http2, call, token)),
                Some(stream) if call.end.is_none() && call.is_cancelled(now_ms) => {
                    http2.reset(stream, Reason::CANCEL);
                    call.finish("cancelled", now_ms);
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, rng: &mut Rng) {
        let mut free = self.proxy_bytes.unwrap_or(usize::MAX);
        let mut ready = Vec::new();
        for place in 0..self.calls.len() {
            let (http2, call) = self.call(place);
            if call.stream.is_some() && call.end.is_none() {
                forward(http2, call);
                free -= call.buffered;
                ready.push(place);
            }
        }
        let is_direct = self.proxy_bytes.is_none();
        let mut unsent: usize = self
            .links
            .iter()
            .map(|link| link.http2.unsent_bytes())
            .sum();
        while !ready.is_empty() && free > 0 && unsent < self.link_bytes {
            let is_new = |place: &usize| self.calls[*place].sent + self.calls[*place].buffered == 0;
            let turn = match self.order {
                Order::InTurn => ready.partition_point(|place| *place <= self.last) % ready.len(),
                Order::Random => ready
                    .iter()
                    .position(is_new)
                    .unwrap_or_else(|| rng.usize(..ready.len())),
                Order::NewestFirst => ready.iter().position(is_new).unwrap_or(ready.len() - 1),
            };
            self.last = ready[turn];
            let (http2, call) = self.call(self.last);
            let size = (call.extent().0 - call.sent - call.buffered)
                .min(FRAME_BYTES)
                .min(free);
            call.buffered += size;
            let sent = forward(http2, call);
            (free, unsent) = (free - size + sent, unsent + sent);
            // A direct client keeps the bytes that have no window.
            if size == 0 || is_direct && std::mem::take(&mut call.buffered) > 0 {
                ready.remove(turn);
            }
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Client {
            proxy_bytes,
            order,
            link_bytes,
            pause,
            ..
        } = self;
        write!(
            f,
            "a client with proxy {proxy_bytes:?}, order {order:?}, {} links of {link_bytes}, pause {pause:?}",
            self.links.len()
        )
    }
}

fn open(http2: &mut Connection<Message>, call: &Call, token: usize) -> u32 {
    let size = call.request.len().to_string();
    let mut fields = vec![
        (":method", "POST"),
        (":scheme", "http"),
        (":path", call.path),
    ];
    match call.protocol {
        Protocol::Grpc => {
            fields.extend([("content-type", "application/grpc"), ("grpc-timeout", "1H")])
        }
        _ if token.is_multiple_of(8) => {}
        _ => fields.push(("content-length", &size)),
    }
    let fields = Vec::from_iter(fields.iter().map(|(name, value)| Field {
        name,
        value: value.as_bytes(),
        repeats: true,
    }));
    let head = Head {
        fields: &fields,
        number: None,
    };
    http2
        .open(&head, false, token as u64)
        .expect("a free stream")
}

/// Sends the buffered bytes of a call, as far as the server's windows allow. Returns their number.
fn forward(http2: &mut Connection<Message>, call: &mut Call) -> usize {
    let end = call.sent + call.buffered;
    let sent = http2.send_data(
        call.stream.unwrap(),
        &call.request[call.sent..end],
        call.extent() == (end, true),
    );
    call.sent += sent;
    call.buffered -= sent;
    sent
}

/// Reads all that has arrived. Returns false at the end of the connection.
fn read(socket: &mut DuplexStream, into: &mut Vec<u8>) -> bool {
    loop {
        match block_on(poll_once(socket.read_buf(into))) {
            None => return true,
            Some(Ok(0) | Err(_)) => return false,
            Some(Ok(_)) => {}
        }
    }
}

/// Returns the number of bytes that the socket has taken.
fn write(socket: &mut DuplexStream, bytes: &[u8]) -> usize {
    block_on(poll_once(socket.write(bytes)))
        .and_then(Result::ok)
        .unwrap_or(0)
}
