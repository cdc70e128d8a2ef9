//! Socket of one client behind buffers: large reads, and one write per turn.
//!
//! Buffers are borrowed from the core while there is something in them, so an idle connection holds none. A connection
//! whose client does not read stops its own reading above [`Budget::output_bytes_max`]. The buffers of a waiting
//! connection count towards the memory of clients.

pub(crate) mod grpc;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kontiki_engine::base::Instant;
use kontiki_http2::FRAME_BYTES_MAX;
use kontiki_runtime::io::client_stream::Duplex;
use kontiki_runtime::io::executor::note_heavy_work;

use crate::budget::{Booking, Budget, Share, Urgency};
use crate::limits::{
    EDGE_HEAVY_TURN_BYTES, EDGE_OUTPUT_BYTES_MAX, EDGE_READ_BUFFER_BYTES, EDGE_TLS_UNSENT_BYTES,
    EDGE_TURN_READ_BYTES_MAX,
};

const _: () = assert!(EDGE_READ_BUFFER_BYTES > 2 * FRAME_BYTES_MAX);

/// The buffered socket of one connection.
pub(crate) struct Wire<IO> {
    io: IO,
    budget: Rc<Budget>,
    /// Read and not yet consumed: `input[consumed..filled]`.
    input: Box<[u8]>,
    consumed: usize,
    filled: usize,
    /// Set once the client has closed its side.
    ended: bool,
    /// Bytes read in this turn.
    turn_read: usize,
    /// Bytes read since the connection began.
    pub(crate) read_total: u64,
    /// Written and not yet sent: `output[sent..]`.
    output: Vec<u8>,
    sent: usize,
    /// Bytes sent since the connection began.
    pub(crate) sent_total: u64,
    /// Sum of both totals at the end of the last turn.
    moved_total: u64,
    has_tls: bool,
    /// Set while the socket takes no more bytes.
    is_blocked: bool,
    held: Booking,
}

impl<IO: Duplex> Wire<IO> {
    pub(crate) fn new(io: IO, budget: &Rc<Budget>, has_tls: bool) -> Wire<IO> {
        Wire {
            has_tls,
            is_blocked: false,
            held: budget.hold(Share::Buffers),
            io,
            budget: Rc::clone(budget),
            input: Box::default(),
            consumed: 0,
            filled: 0,
            ended: false,
            turn_read: 0,
            read_total: 0,
            output: Vec::new(),
            sent: 0,
            sent_total: 0,
            moved_total: 0,
        }
    }

    /// Returns the socket and the unread bytes, for [`Wire::resume`] on another core. Nothing must wait to be sent.
    pub(crate) fn into_parts(mut self) -> (IO, Vec<u8>) {
        self.io.leave_core();
        let unread = self.unread().to_vec();
        (self.io, unread)
    }

    pub(crate) fn resume(
        (io, unread): (IO, Vec<u8>),
        budget: &Rc<Budget>,
        has_tls: bool,
    ) -> Wire<IO> {
        let mut wire = Wire::new(io, budget, has_tls);
        wire.filled = unread.len();
        wire.input = unread.into();
        wire
    }

    /// Counts the buffers before the connection waits, and frees their unused parts while memory is scarce. Returns false
    /// if they have grown beyond the budget; the connection is to be closed then.
    pub(crate) fn end_turn(&mut self) -> bool {
        let moved_total = self.read_total + self.sent_total;
        if moved_total - self.moved_total >= EDGE_HEAVY_TURN_BYTES {
            note_heavy_work();
        }
        self.moved_total = moved_total;
        self.release_input();
        let has_buffers = !self.input.is_empty() || self.output.capacity() > 0;
        if has_buffers && self.budget.output_bytes_max() < EDGE_OUTPUT_BYTES_MAX {
            self.move_input(vec![0; self.unread().len()].into());
            self.output.shrink_to_fit();
        }
        let in_tls = usize::from(self.has_tls && self.is_blocked) * EDGE_TLS_UNSENT_BYTES;
        let before = self.held.bytes();
        let below = in_tls + self.io.leftover_bytes();
        self.held
            .set(self.input.len() + self.output.capacity() + below);
        // A connection whose socket takes bytes holds one incomplete frame, and is not the cause of the shortage.
        let urgency = match self.is_blocked {
            true => Urgency::Normal,
            false => Urgency::High,
        };
        self.held.bytes() <= before || self.budget.admits(Share::Buffers, 0, urgency)
    }

    /// Moves the unread bytes to the front of another buffer.
    fn move_input(&mut self, mut input: Box<[u8]>) {
        let size = self.unread().len();
        input[..size].copy_from_slice(self.unread());
        (self.consumed, self.filled) = (0, size);
        self.budget
            .buffers
            .give_input(std::mem::replace(&mut self.input, input));
    }

    /// Begins a turn: the socket may be read again, up to the limit of a turn.
    pub(crate) fn begin_turn(&mut self) {
        self.turn_read = 0;
    }

    /// Returns the bytes that were read and not consumed.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.input[self.consumed..self.filled]
    }

    /// Reads more behind what is unread. Ready with false at the end of the stream.
    pub(crate) fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.ended {
            return Poll::Ready(Ok(false));
        }
        if self.turn_read >= EDGE_TURN_READ_BYTES_MAX {
            // Others first; this connection comes again at once.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if self.input.is_empty() {
            self.input = self.budget.buffers.take_input();
        } else if self.input.len() < EDGE_READ_BUFFER_BYTES {
            self.move_input(self.budget.buffers.take_input());
        }
        if self.consumed > 0 && self.input.len() - self.filled < FRAME_BYTES_MAX {
            // Part of a frame: makes room for the rest.
            self.input.copy_within(self.consumed..self.filled, 0);
            self.filled -= self.consumed;
            self.consumed = 0;
        }
        if self.filled == self.input.len() {
            let limit = "more unread bytes than the read buffer holds";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, limit)));
        }
        let read = match Pin::new(&mut self.io).poll_read(cx, &mut self.input[self.filled..]) {
            Poll::Ready(Ok(read)) => read,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => {
                self.release_input();
                return Poll::Pending;
            }
        };
        self.filled += read;
        self.turn_read += read;
        self.read_total += read as u64;
        self.ended = read == 0;
        Poll::Ready(Ok(read != 0))
    }

    /// Reads when nothing is unread. Ready with nothing unread only at the end of the stream.
    pub(crate) fn poll_unread(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unread().is_empty() {
            ready!(self.poll_more(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.consumed == self.filled {
            self.consumed = 0;
            self.filled = 0;
        }
    }

    /// Puts consumed bytes back before the unread ones.
    pub(crate) fn put_back(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.input = [bytes, self.unread()].concat().into();
            (self.consumed, self.filled) = (0, self.input.len());
        }
    }

    /// Calls `read` with the unread bytes, and consumes those that it removes.
    pub(crate) fn read_with<T>(&mut self, read: impl FnOnce(&mut &[u8]) -> T) -> T {
        let mut unread = &self.input[self.consumed..self.filled];
        let before = unread.len();
        let result = read(&mut unread);
        let consumed = before - unread.len();
        self.consume(consumed);
        result
    }

    /// Gives the read buffer back while there is nothing in it.
    fn release_input(&mut self) {
        if self.filled == 0 && !self.input.is_empty() {
            self.budget
                .buffers
                .give_input(std::mem::take(&mut self.input));
        }
    }

    /// Returns the number of bytes written and not sent.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Moves written bytes behind the unsent ones, and leaves an empty buffer.
    pub(crate) fn append(&mut self, written: &mut Vec<u8>) {
        if self.output.is_empty() {
            std::mem::swap(&mut self.output, written);
        } else {
            self.output.append(written);
        }
    }

    /// Returns the unsent bytes above which the connection is to write no more.
    pub(crate) fn output_bytes_max(&self) -> usize {
        self.budget.output_bytes_max()
    }

    pub(crate) fn poll_append(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.unsent_bytes() >= self.budget.output_bytes_max() {
            ready!(self.poll_send(cx))?;
        }
        if self.output.capacity() == 0 {
            self.output = self.budget.buffers.take_output();
        }
        for slice in slices {
            self.output.extend_from_slice(slice);
        }
        Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
    }

    /// Sends what was written, or queues it for the core's batch. Pending only if the socket is full. If the batch finds
    /// it full, the task is woken, and must call this again.
    pub(crate) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_blocked = true;
        while self.sent < self.output.len() {
            let sent = match Pin::new(&mut self.io).poll_write(cx, &self.output[self.sent..]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(sent)) => sent,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {
                    // Sent bytes leave the front now, or the buffer would grow past its bound.
                    self.output.drain(..self.sent);
                    self.sent = 0;
                    return Poll::Pending;
                }
            };
            self.sent += sent;
            self.sent_total += sent as u64;
        }
        self.sent = 0;
        if self.output.capacity() > 0 {
            self.budget
                .buffers
                .give_output(std::mem::take(&mut self.output));
        }
        // TLS takes bytes that its socket has no room for, and sends them only when it is asked again.
        let passed = self.io.poll_pass_on(cx);
        self.is_blocked = passed.is_pending();
        passed
    }

    /// Sends what was written. Ready when the kernel has all bytes.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.is_blocked = flushed.is_pending();
        flushed
    }

    /// Sends what is left and closes the socket's sending side.
    pub(crate) fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_close(cx)
    }

    /// Reads and drops what has arrived. The socket is closed next, and with unread bytes that would be a reset: the
    /// client might lose the last response.
    pub(crate) fn discard_input(&mut self, cx: &mut Context<'_>) {
        self.begin_turn();
        loop {
            self.consume(self.filled - self.consumed);
            if !matches!(self.poll_more(cx), Poll::Ready(Ok(true))) {
                return;
            }
        }
    }
}

/// Time as HTTP/2 takes it.
pub(crate) fn time(now: Instant) -> Duration {
    Duration::from_nanos(now.0)
}

/// Pings for the other side of a connection.
pub(crate) struct Liveness {
    /// Time at which it was last heard.
    heard: Instant,
    /// Time of a ping without a response.
    pinged: Option<Instant>,
}

impl Liveness {
    pub(crate) fn heard_at(heard: Instant) -> Liveness {
        Liveness {
            heard,
            pinged: None,
        }
    }

    /// Returns the time of the next ping, or of the timeout of the last one.
    pub(crate) fn due(&self, (interval, timeout): (Duration, Duration)) -> Instant {
        self.pinged.map_or(self.heard + interval, |at| at + timeout)
    }

    /// Calls `ping` if one is due. Returns false if the last one has timed out.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        times: (Duration, Duration),
        ping: impl FnOnce(),
    ) -> bool {
        if now < self.due(times) {
            return true;
        }
        ping();
        self.pinged.replace(now).is_none()
    }
}
