//! Messages of a WebSocket on a wire. The library parses frames, and responds to pings and to a close.

use std::future::poll_fn;
use std::io::{self, Cursor, Read, Write};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::yield_now;
use kontiki_engine::base::Instant;
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_runtime::io::client_stream::Duplex;
use kontiki_runtime::io::core_clock::Sleep;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

use super::body_size_bytes_max;
use crate::budget::stall::StallClock;
use crate::budget::{Booking, Share};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_OUTPUT_BYTES_MAX, EDGE_TICK_MS};
use crate::wire::Wire;

/// Size of the library's read buffer, until a message needs more.
const READ_BYTES: usize = 1_024;

/// Reason why a WebSocket carries no further message.
pub(super) enum End {
    /// The client has closed it, or does not read.
    Closed,
    /// The client gets this error first.
    Error(Status),
}

impl From<Status> for End {
    fn from(status: Status) -> End {
        End::Error(status)
    }
}

pub(super) struct Socket<'a, IO> {
    edge: Rc<Edge>,
    wire: &'a mut Wire<IO>,
    frames: WebSocketContext,
    input: Input,
    /// Memory of an incomplete message.
    held: Booking,
    /// Begin of its wait for memory.
    waits_since: Option<Instant>,
    upload: StallClock,
    tick: Option<Sleep>,
}

/// Position in the client's frames. The library gets no byte beyond the present frame, or beyond the booked memory.
#[derive(Default)]
struct Input {
    /// Incomplete header of the next frame.
    header: Vec<u8>,
    /// Rest of the payload of the present frame.
    payload_bytes: u64,
    /// Size of the present message, to the end of that frame.
    message_bytes: u64,
    is_last_frame: bool,
}

impl Input {
    /// Counts a part of a payload, or one byte of a header.
    fn count(&mut self, bytes: &[u8]) {
        if self.payload_bytes > 0 {
            self.payload_bytes -= bytes.len() as u64;
            return;
        }
        self.header.extend(bytes);
        // After an invalid header, the library ends the socket.
        if let Ok(Some((header, size))) = FrameHeader::parse(&mut Cursor::new(&self.header)) {
            self.header.clear();
            self.payload_bytes = size;
            // The library rejects an oversized control frame only after its payload.
            if matches!(header.opcode, OpCode::Data(_)) || size > READ_BYTES as u64 {
                self.message_bytes = self.message_bytes.saturating_add(size);
                self.is_last_frame = header.is_final;
            }
        }
    }

    fn received_bytes(&self) -> u64 {
        self.message_bytes.saturating_sub(self.payload_bytes)
    }

    fn exceeds(&self, held: &Booking) -> bool {
        self.message_bytes > held.bytes().max(READ_BYTES) as u64
    }
}

impl<'a, IO: Duplex> Socket<'a, IO> {
    /// Takes over a wire after the upgrade. `held` is an empty booking for requests.
    pub(super) fn new(edge: &Rc<Edge>, wire: &'a mut Wire<IO>, held: Booking) -> Self {
        let size_max = usize::try_from(body_size_bytes_max(edge)).ok();
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .max_frame_size(size_max)
            .max_message_size(size_max);
        Socket {
            edge: Rc::clone(edge),
            wire,
            input: Input::default(),
            frames: WebSocketContext::new(Role::Server, Some(config)),
            held,
            waits_since: None,
            upload: StallClock::default(),
            tick: None,
        }
    }

    /// Returns the next message of the client, text or binary, with its memory. Dropping the future loses no bytes.
    pub(super) async fn receive(&mut self) -> Result<(Bytes, Booking), End> {
        loop {
            let received = poll_fn(|cx| {
                let before = self.input.received_bytes();
                let read = self.poll_receive(cx);
                let count = self.input.received_bytes().saturating_sub(before);
                self.upload.note(count as usize, self.edge.clock.now());
                match read {
                    Poll::Pending if self.input.exceeds(&self.held) => Poll::Ready(Ok(None)),
                    Poll::Pending if self.held.bytes() > 0 => {
                        self.poll_stall(self.upload, cx).map(Err)
                    }
                    other => other.map_ok(Some),
                }
            });
            if let Some(message) = received.await? {
                if std::mem::take(&mut self.input.message_bytes) > READ_BYTES as u64 {
                    // The library would keep the room of its largest message.
                    self.frames =
                        WebSocketContext::new(Role::Server, Some(*self.frames.get_config()));
                }
                let empty = self.held.sibling(Share::Calls);
                return Ok((message, std::mem::replace(&mut self.held, empty)));
            }
            self.book_message().await?;
            (self.waits_since, self.upload) = Default::default();
        }
    }

    /// Books a message whole. If further frames follow, it counts as a body of unknown size does.
    async fn book_message(&mut self) -> Result<(), Status> {
        let (edge, size) = (&self.edge, self.input.message_bytes);
        let (size_max, now) = (body_size_bytes_max(edge), edge.clock.now());
        if size > size_max {
            return Err(Status::message_too_large(size, size_max));
        }
        let reserve = edge.budget.reserve_bytes(Share::Calls);
        let guess = u64::from(!self.input.is_last_frame) * size_max.min(reserve);
        let deadline = *self.waits_since.get_or_insert(now) + edge.config.request_timeout;
        let may_wait =
            self.held.bytes() == 0 && size <= edge.budget.bytes_max(Share::Calls) + reserve;
        let is_booked = may_wait && self.held.book(size.max(guess), deadline - now).await
            || edge.try_hold(&self.held, size as usize);
        is_booked.then_some(()).ok_or(status::TOO_MANY_REQUESTS)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, End>> {
        // A client that does not read its pongs is not read either.
        match self.wire.poll_flush(cx) {
            Poll::Ready(Err(_)) => return Poll::Ready(Err(End::Closed)),
            Poll::Pending if self.wire.unsent_bytes() >= EDGE_OUTPUT_BYTES_MAX => {
                return Poll::Pending;
            }
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
        self.wire.begin_turn();
        let unsent_bytes = self.wire.unsent_bytes();
        let read = self.frames.read(&mut Stream {
            wire: self.wire,
            cx,
            input: &mut self.input,
            held: &self.held,
        });
        if self.wire.unsent_bytes() > unsent_bytes {
            // The next turn sends the pong.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(match read {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => Ok(message.into_data()),
            Ok(Message::Ping(_) | Message::Pong(_)) => {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                return Poll::Pending;
            }
            Ok(Message::Close(_) | Message::Frame(_)) | Err(Error::Io(_)) => Err(End::Closed),
            Err(error) => {
                let text = format!("invalid WebSocket message: {:.256}", error.to_string());
                Err(Status::new(Code::InvalidArgument, text).into())
            }
        })
    }

    /// Ready when the time of a stall is over.
    fn poll_stall(&mut self, mut clock: StallClock, cx: &mut Context<'_>) -> Poll<End> {
        let (edge, tick) = (&self.edge, Duration::from_millis(EDGE_TICK_MS));
        while edge.clock.fires(&mut self.tick, tick, cx) {
            let is_in_the_way =
                edge.needs_http1_memory(self.held.bytes() > 0, self.wire.unsent_bytes() > 0);
            if clock.read(true, edge.clock.now()).is_fatal(is_in_the_way) {
                return Poll::Ready(End::Closed);
            }
        }
        Poll::Pending
    }

    /// Sends a line of JSON as one frame, without its line break. The library would copy the text, and keep the room.
    pub(super) async fn send(&mut self, line: &[u8]) -> Result<(), End> {
        let text = line.trim_ascii_end();
        let header = FrameHeader {
            opcode: OpCode::Data(Data::Text),
            ..FrameHeader::default()
        };
        let mut head = Vec::new();
        let formatted = header.format(text.len() as u64, &mut head);
        formatted.expect("a vector takes all bytes");
        self.wire.append(&mut head);
        for part in text.chunks(EDGE_OUTPUT_BYTES_MAX) {
            self.wire.append(&mut part.to_vec());
            let mut clock = StallClock::default();
            let sent = poll_fn(|cx| {
                let before = self.wire.unsent_bytes();
                let sent = self.wire.poll_flush(cx);
                clock.note(before - self.wire.unsent_bytes(), self.edge.clock.now());
                match sent {
                    Poll::Pending => self.poll_stall(clock, cx).map(Err),
                    sent => sent.map_err(|_| End::Closed),
                }
            });
            sent.await?;
            yield_now().await;
        }
        Ok(())
    }

    /// Writes the last frame: a close, or the response to that of the client. The owner of the wire sends it.
    pub(super) async fn close(mut self) {
        let frame = CloseFrame {
            code: CloseCode::Normal,
            reason: "".into(),
        };
        poll_fn(|cx| {
            let mut stream = Stream {
                wire: self.wire,
                cx,
                input: &mut self.input,
                held: &self.held,
            };
            // The library reports a finished closing handshake as an error.
            let _closed = self.frames.close(&mut stream, Some(frame.clone()));
            Poll::Ready(())
        })
        .await;
    }
}

/// The wire as the library reads and writes it. Writes are buffered, and never block.
struct Stream<'a, 'b, IO> {
    wire: &'a mut Wire<IO>,
    cx: &'a mut Context<'b>,
    input: &'a mut Input,
    held: &'a Booking,
}

impl<IO: Duplex> Read for Stream<'_, '_, IO> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let size = into.len().min(self.input.payload_bytes.max(1) as usize);
        if self.input.exceeds(self.held) || self.wire.poll_unread(self.cx)?.is_pending() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self
            .wire
            .read_with(|unread| unread.read(&mut into[..size]))?;
        self.input.count(&into[..count]);
        Ok(count)
    }
}

impl<IO: Duplex> Write for Stream<'_, '_, IO> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wire.append(&mut bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
