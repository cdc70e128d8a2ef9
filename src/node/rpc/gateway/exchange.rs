//! One gRPC call over a connection in memory. The caller's task drives both of its ends.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, Read};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_lite::{AsyncRead, AsyncWrite, FutureExt};
use kontiki_engine::base::limits::{
    EDGE_PIECE_PAUSE, GATEWAY_CALL_BYTES, GATEWAY_RESPONSE_FACTOR, GATEWAY_STEPS_PER_TURN,
};
use kontiki_etcd::api::method::Method;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_http2::{Connection, Event, Head, Settings};

use crate::rpc::Client;
use crate::rpc::client::ResponseFields;
use crate::rpc::edge::{Edge, Held, Share};
use crate::rpc::grpc::{self, Assembler};
use crate::rpc::http2::Http2;
use crate::rpc::pages::PageRequest;
use crate::rpc::wire::Wire;

pub(super) struct Exchange {
    pub(super) method: Method,
    edge: Rc<Edge>,
    server: Http2<Pipe>,
    pipe: Pipe,
    client: Connection<ResponseFields>,
    stream: u32,
    /// Messages of the request that wait for a window.
    unsent: Bytes,
    assembler: Assembler,
    /// Complete messages. The window bounds them, because nothing is read while one waits.
    messages: VecDeque<Bytes>,
    end: Option<Status>,
    /// Memory of the call, and of its present response to a read, until the next one is asked for.
    held: Held,
    /// Memory of a large response to a write.
    held_after_write: Held,
}

impl Exchange {
    /// Begins a call with these messages. `None` if the core has no room for it.
    pub(super) fn open(
        edge: &Rc<Edge>,
        method: Method,
        request: &PageRequest<'_>,
        unsent: Bytes,
    ) -> Option<Exchange> {
        let mut held = Held::new(edge, Share::Listings);
        held.set(GATEWAY_CALL_BYTES).then_some(())?;
        let pipe = Pipe::default();
        let server = Http2::new(
            Wire::new(pipe.clone(), Rc::clone(edge)),
            Rc::clone(edge),
            edge.admit_in_memory(),
            Client::default(),
        );
        let mut fields = grpc::request_head(method, false, "gateway", request.token);
        fields.extend(
            request
                .needs_leader
                .then(|| grpc::field("hasleader", "true", false)),
        );
        let mut client = Connection::client(Settings::default(), time(edge));
        let stream = client.open(
            &Head {
                fields: &fields,
                number: None,
            },
            unsent.is_empty(),
            0,
        )?;
        Some(Exchange {
            method,
            edge: Rc::clone(edge),
            server,
            pipe,
            client,
            stream,
            unsent,
            assembler: Assembler::default(),
            messages: VecDeque::new(),
            end: None,
            held,
            held_after_write: Held::new(edge, Share::Writes),
        })
    }

    /// Returns the next message of the response, or `None` at its good end.
    pub(super) async fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let mut steps = 0;
        loop {
            let size = self
                .messages
                .front()
                .map_or(self.assembler.received_bytes(), Bytes::len);
            self.hold(GATEWAY_RESPONSE_FACTOR * size)?;
            match (self.messages.pop_front(), &self.end) {
                (Some(message), _) => return Ok(Some(message)),
                (None, Some(end)) if end.code == Code::Ok => return Ok(None),
                (None, Some(end)) => return Err(end.clone()),
                (None, None) => poll_fn(|cx| self.step(cx)).await?,
            }
            steps += 1;
            if steps % GATEWAY_STEPS_PER_TURN == 0 {
                self.edge.clock.sleep(EDGE_PIECE_PAUSE).await;
            }
        }
    }

    /// Counts the memory of the present response.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        let has_room = if self.server.has_written() {
            // The call has reserved enough for a response without values.
            self.held_after_write
                .set(bytes.saturating_sub(GATEWAY_CALL_BYTES))
        } else {
            self.held.set(GATEWAY_CALL_BYTES + bytes)
        };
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

    /// Moves bytes to the server and back. Pending if none came back; the server has the waker then.
    fn step(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if !self.unsent.is_empty() {
            self.client.next_writable();
            let sent = self.client.send_data(self.stream, &self.unsent, true);
            self.unsent = self.unsent.slice(sent..);
        }
        self.pipe
            .0
            .to_server
            .borrow_mut()
            .extend(std::mem::take(self.client.output()));
        let is_over = self.server.poll(cx).is_ready();
        // The server writes whole frames.
        let received = self.pipe.0.to_client.take();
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
        if is_over || !received.is_empty() {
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

fn time(edge: &Edge) -> Duration {
    Duration::from_nanos(edge.clock.now().0)
}

/// Socket of the server's end. It wakes no task, because [`Exchange::step`] polls the server after each write.
#[derive(Clone, Default)]
struct Pipe(Rc<InFlight>);

#[derive(Default)]
struct InFlight {
    to_server: RefCell<VecDeque<u8>>,
    to_client: RefCell<Vec<u8>>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut waiting = self.0.to_server.borrow_mut();
        if waiting.is_empty() {
            waiting.shrink_to_fit();
            return Poll::Pending;
        }
        Poll::Ready(waiting.read(into))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.to_client.borrow_mut().extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
