//! Messages of a WebSocket on a wire. The library parses frames, and responds to pings and to a close.

use std::future::poll_fn;
use std::io::{self, Cursor, IoSlice, Read, Write};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{or, yield_now};
use futures_lite::{AsyncRead, AsyncWrite};
use kontiki_etcd::api::status::{self, Code, Status};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

use super::body_size_bytes_max;
use crate::budget::{Held, Share};
use crate::calls::edge::Edge;
use crate::limits::{EDGE_OUTPUT_BYTES_MAX, EDGE_STALL_MS_MAX};
use crate::wire::Wire;

/// Size of the library's read buffer, until a message needs more.
const READ_BYTES: usize = 4_096;
/// Bytes of a client's ping or pong beside its payload.
const CONTROL_HEADER_BYTES: usize = 6;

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
    held: Held,
}

/// What the library has read, as far as that takes its memory.
#[derive(Default)]
struct Input {
    /// Bytes of an incomplete message.
    partial_bytes: usize,
    /// Largest such number so far, with the rest of an announced frame. The library keeps that much memory.
    kept_bytes: u64,
    /// Incomplete header of the next frame.
    header: Vec<u8>,
    /// Rest of the payload of the current frame.
    payload_bytes: u64,
}

impl Input {
    fn count(&mut self, mut bytes: &[u8]) {
        self.partial_bytes += bytes.len();
        loop {
            let skipped = self.payload_bytes.min(bytes.len() as u64);
            self.payload_bytes -= skipped;
            let Some((byte, rest)) = bytes[skipped as usize..].split_first() else {
                break;
            };
            bytes = rest;
            self.header.push(*byte);
            match FrameHeader::parse(&mut Cursor::new(&self.header)) {
                Ok(None) => continue,
                Ok(Some((_, size))) => self.payload_bytes = size,
                // The library ends the socket.
                Err(_) => break,
            }
            self.header.clear();
        }
        let needed = self.payload_bytes.saturating_add(self.partial_bytes as u64);
        self.kept_bytes = self.kept_bytes.max(needed);
    }
}

impl<'a, IO: AsyncRead + AsyncWrite + Unpin> Socket<'a, IO> {
    /// Takes over a wire after the upgrade. `unread` has followed the request.
    pub(super) fn new(edge: &Rc<Edge>, wire: &'a mut Wire<IO>, unread: Vec<u8>) -> Self {
        let size_max = usize::try_from(body_size_bytes_max(edge)).ok();
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .max_frame_size(size_max)
            .max_message_size(size_max);
        let mut input = Input::default();
        input.count(&unread);
        Socket {
            edge: Rc::clone(edge),
            wire,
            input,
            frames: WebSocketContext::from_partially_read(unread, Role::Server, Some(config)),
            held: edge.budget.hold(Share::Watches),
        }
    }

    /// Returns the next message of the client, text or binary.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, End>> {
        // A client that does not read its pongs is not read either.
        match self.wire.poll_send(cx) {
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
        });
        if self.wire.unsent_bytes() > unsent_bytes {
            // The next turn sends the pong.
            cx.waker().wake_by_ref();
        }
        // The library checks the size of a message only after each whole frame.
        let kept_bytes = self
            .input
            .kept_bytes
            .min(2 * body_size_bytes_max(&self.edge));
        let is_too_long = matches!(read, Err(Error::Capacity(_)));
        if !is_too_long
            && !self
                .edge
                .try_hold(&self.held, READ_BYTES + kept_bytes as usize)
        {
            return Poll::Ready(Err(status::TOO_MANY_REQUESTS.into()));
        }
        Poll::Ready(match read {
            Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                self.input.partial_bytes = 0;
                Ok(message.into_data())
            }
            Ok(Message::Ping(payload) | Message::Pong(payload)) => {
                let size = CONTROL_HEADER_BYTES + payload.len();
                self.input.partial_bytes = self.input.partial_bytes.saturating_sub(size);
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
            let wire = &mut *self.wire;
            let sent = async {
                poll_fn(|cx| wire.poll_append(cx, &[IoSlice::new(part)])).await?;
                poll_fn(|cx| wire.poll_send(cx)).await
            };
            let stalled = async {
                let stall = Duration::from_millis(EDGE_STALL_MS_MAX);
                self.edge.clock.sleep(stall).await;
                Err(io::ErrorKind::TimedOut.into())
            };
            or(sent, stalled).await.map_err(|_| End::Closed)?;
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
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Read for Stream<'_, '_, IO> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.wire.poll_unread(self.cx)?.is_pending() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.wire.read_with(|unread| unread.read(into))?;
        self.input.count(&into[..count]);
        Ok(count)
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Write for Stream<'_, '_, IO> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wire.append(&mut bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
