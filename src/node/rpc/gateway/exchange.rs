//! One gRPC call over a connection in memory. The caller's task drives both of its ends.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_lite::FutureExt;
use kontiki_engine::base::limits::{
    EDGE_PIECE_PAUSE, GATEWAY_CALL_BYTES, GATEWAY_PIECE_BYTES, GATEWAY_RESPONSE_FACTOR,
    GATEWAY_STEPS_PER_TURN,
};
use kontiki_etcd::api::method::{Method, Shape};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Connection, Event, Head, Settings};

use crate::rpc::Client;
use crate::rpc::client::ResponseFields;
use crate::rpc::edge::Edge;
use crate::rpc::grpc::{self, Assembler};
use crate::rpc::http2::Http2;
use crate::rpc::memory::{Held, Share};
use crate::rpc::pipe::Pipe;
use crate::rpc::relay::Relay;
use crate::rpc::wire::Wire;

pub(super) struct Exchange {
    pub(super) method: Method,
    edge: Rc<Edge>,
    server: Server,
    pipe: Pipe,
    client: Connection<ResponseFields>,
    stream: u32,
    /// Messages of the request that wait for a window.
    unsent: Bytes,
    /// Set if the request ends after them, until that end is sent.
    must_end: bool,
    /// Steps since the last pause.
    steps: usize,
    assembler: Assembler,
    /// Complete messages. The window bounds them, because nothing is read while one waits.
    messages: VecDeque<Bytes>,
    /// Received bytes, if the caller takes them with [`Exchange::next_part`] instead of as messages.
    part: Option<Vec<u8>>,
    end: Option<Status>,
    /// Memory of the call, with a response without values.
    _call: Held,
    /// Memory of the present response to a read, until the next one is asked for.
    held: Held,
    /// Memory of a large response to a write.
    held_after_write: Held,
}

impl Exchange {
    /// Begins a call. `None` if the core has no room for it.
    pub(super) fn open(
        edge: &Rc<Edge>,
        method: Method,
        address: Option<SocketAddr>,
        token: Option<&str>,
        needs_leader: bool,
    ) -> Option<Exchange> {
        let share = match method.shape() {
            Shape::Unary => Share::Calls,
            _ => Share::Watches,
        };
        let call = edge.budget.hold(share);
        edge.try_hold(&call, GATEWAY_CALL_BYTES).then_some(())?;
        let pipe = Pipe::default();
        let server = Server::new(edge, &pipe, address);
        let mut fields = grpc::request_head(method, false, "gateway", token);
        fields.extend(needs_leader.then(|| grpc::field("hasleader", "true", false)));
        let mut client = Connection::client(Settings::default(), time(edge));
        let stream = client.open(
            &Head {
                fields: &fields,
                number: None,
            },
            false,
            0,
        )?;
        Some(Exchange {
            method,
            edge: Rc::clone(edge),
            server,
            pipe,
            client,
            stream,
            unsent: Bytes::new(),
            must_end: false,
            steps: 0,
            assembler: Assembler::default(),
            messages: VecDeque::new(),
            part: None,
            end: None,
            _call: call,
            held: edge.budget.hold(Share::Listings),
            held_after_write: edge.budget.hold(Share::Writes),
        })
    }

    /// Sends messages of the request, after [`Exchange::has_sent_all`]. `is_last` ends the request.
    pub(super) fn send(&mut self, messages: Bytes, is_last: bool) {
        debug_assert!(self.has_sent_all(), "messages would be lost");
        (self.unsent, self.must_end) = (messages, is_last);
    }

    pub(super) fn has_sent_all(&self) -> bool {
        self.unsent.is_empty() && !self.must_end
    }

    /// Returns whether [`Exchange::next_message`] completes at once.
    pub(super) fn has_response(&self) -> bool {
        !self.messages.is_empty() || self.end.is_some()
    }

    /// Returns the next message of the response, or `None` at its good end.
    pub(super) async fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            self.advance().await?;
            match (self.messages.pop_front(), &self.end) {
                (Some(message), _) => {
                    self.steps = 0;
                    return Ok(Some(message));
                }
                (None, Some(end)) if end.code == Code::Ok => return Ok(None),
                (None, Some(end)) => return Err(end.clone()),
                (None, None) => {}
            }
        }
    }

    /// Waits until the call has made progress or has a response. Dropping the future loses nothing.
    pub(super) async fn advance(&mut self) -> Result<(), Status> {
        self.hold_next()?;
        if self.has_response() {
            return Ok(());
        }
        self.exchange_bytes().await?;
        self.hold_next()
    }

    /// Returns the next bytes of the response with its prefix, and whether they are the last. Only those are fewer than
    /// [`GATEWAY_PIECE_BYTES`].
    pub(super) async fn next_part(&mut self) -> Result<(Bytes, bool), Status> {
        loop {
            let part = self.part.get_or_insert_default();
            match &self.end {
                Some(end) if end.code != Code::Ok => return Err(end.clone()),
                None if part.len() < GATEWAY_PIECE_BYTES => self.exchange_bytes().await?,
                end => return Ok((std::mem::take(part).into(), end.is_some())),
            }
        }
    }

    async fn exchange_bytes(&mut self) -> Result<(), Status> {
        if self.steps >= GATEWAY_STEPS_PER_TURN {
            self.steps = 0;
            self.edge.clock.sleep(EDGE_PIECE_PAUSE).await;
        }
        poll_fn(|cx| self.step(cx)).await?;
        self.steps += 1;
        Ok(())
    }

    /// Counts the text of a part of a large response. The server's end has waited for room, so this needs none.
    pub(super) fn hold_part(&mut self, bytes: usize) {
        self.held.set(bytes);
    }

    /// Counts the memory of the next message, or of its received part.
    fn hold_next(&mut self) -> Result<(), Status> {
        let received = self.assembler.received_bytes();
        let size = self.messages.front().map_or(received, Bytes::len);
        self.hold(GATEWAY_RESPONSE_FACTOR * size)
    }

    /// Counts the memory of the present response.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        let held = match self.server.has_written() {
            true => &self.held_after_write,
            false => &self.held,
        };
        let has_room = self
            .edge
            .try_hold(held, bytes.saturating_sub(GATEWAY_CALL_BYTES));
        match has_room {
            true => Ok(()),
            false => Err(self.undelivered(status::TOO_LARGE_FOR_JSON)),
        }
    }

    /// Returns the error for a response that cannot be delivered. Only a read gets `reason`.
    pub(super) fn undelivered(&self, reason: Status) -> Status {
        match self.server.has_written() {
            true => status::OUTCOME_UNKNOWN,
            false => reason,
        }
    }

    /// Moves bytes to the server and back. Pending if none came back and the request has not left; the server has the waker then.
    fn step(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let is_sending = !self.has_sent_all();
        if is_sending {
            self.client.next_writable();
            let sent = self
                .client
                .send_data(self.stream, &self.unsent, self.must_end);
            self.unsent = self.unsent.slice(sent..);
            self.must_end &= !self.unsent.is_empty();
        }
        self.pipe.send(self.client.output());
        let is_over = self.server.poll(cx).is_ready();
        let received = self.pipe.receive();
        let mut input = &received[..];
        while let Some(event) = self
            .client
            .poll(&mut input, time(&self.edge))
            .map_err(|_| status::WRONG_ANSWER)?
        {
            self.take(event)?;
        }
        if is_over && self.end.is_none() {
            self.end = Some(self.undelivered(status::STOPPED));
        }
        if is_over || !received.is_empty() || is_sending && self.has_sent_all() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    fn take(&mut self, event: Event<'_, ResponseFields>) -> Result<(), Status> {
        match event {
            Event::Head { end: false, .. } => {}
            Event::Head { fields, .. } | Event::Trailers { fields, .. } => {
                self.end = Some(fields.status())
            }
            Event::Data { mut data, .. } => {
                self.client.release(self.stream, data.len());
                if let Some(part) = &mut self.part {
                    part.extend_from_slice(std::mem::take(&mut data));
                }
                while data.has_remaining() {
                    self.messages
                        .extend(self.assembler.take(&mut data, u64::MAX)?);
                }
            }
            Event::Reset { .. } => {
                self.end.get_or_insert(status::TIMED_OUT);
            }
        }
        Ok(())
    }
}

/// Server's end of the connection.
#[expect(
    clippy::large_enum_variant,
    reason = "the usual variant saves an allocation for each call"
)]
enum Server {
    Direct(Http2<Pipe>),
    Migrating(Box<Relay<Pipe>>),
}

impl Server {
    fn new(edge: &Rc<Edge>, pipe: &Pipe, address: Option<SocketAddr>) -> Server {
        let wire = Wire::new(pipe.clone(), &edge.budget, false);
        let (edge, admission) = (Rc::clone(edge), edge.admit_in_memory());
        let client = Client {
            is_gateway: true,
            address,
            ..Client::default()
        };
        match edge.migration_source() {
            None => Server::Direct(Http2::new(wire, edge, admission, client)),
            Some(source) => {
                Server::Migrating(Box::new(Relay::new(wire, edge, admission, client, source)))
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Server::Direct(server) => server.poll(cx),
            Server::Migrating(server) => server.poll(cx),
        }
    }

    fn has_written(&self) -> bool {
        match self {
            Server::Direct(server) => server.has_written(),
            Server::Migrating(server) => server.has_written(),
        }
    }
}

fn time(edge: &Edge) -> Duration {
    Duration::from_nanos(edge.clock.now().0)
}
