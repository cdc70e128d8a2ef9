//! Connection with an identified peer: frames out, frames in.
//!
//! Owns the socket and the bytes in flight. The shard's turn sends directly; when the kernel has no room, a task sends
//! the rest later. If the member has spare CPUs, a background thread encrypts and sends each large batch.
//!
//! Everything received is checked. Invalid bytes close the connection, because nothing after them can be trusted.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kontiki_engine::base::limits::{
    KIB, MIB, PEER_PROMPT_QUEUED_BYTES_MAX, PEER_UNKNOWN_FRAME_BYTES_MAX, PEER_UNSENT_BYTES_MAX,
};
use kontiki_engine::base::{FeatureLevel, HistoryId, Incarnation, Instant, MemberId, ShardId};
use kontiki_engine::frame::records::is_dense;
use kontiki_engine::frame::{FRAME_HEADER_BYTES, Frame, FrameError, FrameHeader};
use kontiki_engine::shard::peer_queue::{PeerQueue, is_renewal};
use kontiki_host::clock::Clock;
use kontiki_runtime::io::executor::{Queue, spawn_local, timeout, yield_if_needed};
use kontiki_runtime::io::ordering::ordering;

use super::hello::{Hello, Own, Path};
use super::inbox::{Credit, Inbox};
use super::liveness::Liveness;
use super::outgoing::Unsent;
use super::peer_socket::{Offload, Receiver, Sender};
use super::wire::{self, WireError};
use super::{TransportConfig, TransportEvent};
use crate::limits::PEER_RECEIVE_BUFFER_BYTES;

/// Smallest batch that a background thread sends. For a smaller one, two wakes cost the core more than the send.
const OFFLOAD_BYTES_MIN: usize = 128 << 10;
/// Room for frames whose length is not known yet.
const READ_AHEAD_BYTES: usize = PEER_RECEIVE_BUFFER_BYTES / 2;

/// Encoded bytes that a prompt connection holds for the kernel; soft by one frame. A heartbeat cannot overtake them.
const PROMPT_UNSENT_BYTES_MAX: usize = PEER_PROMPT_QUEUED_BYTES_MAX / 8;
/// Bytes that the end of a turn hands to the kernel for one connection; the rest goes beside the shard.
const PEER_FLUSH_BYTES_MAX: usize = MIB as usize;
/// Least progress of a frame within its timeout: slower than any link over which members could follow each other.
const PEER_FRAME_GROWTH_BYTES_MIN: usize = 64 * KIB as usize;

/// Reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    /// One of the sides closed it.
    #[error("the connection was closed")]
    Closed,
    /// The connection failed.
    #[error("the connection was lost: {0}")]
    Lost(#[from] io::Error),
    /// The received bytes are no frame.
    #[error("the peer sent an invalid message: {0}")]
    Frame(#[from] FrameError),
    /// The received frame is no message.
    #[error("the peer sent an invalid message: {0}")]
    Message(#[from] WireError),
    /// A frame is too long for a data directory that is not known yet.
    #[error(
        "a message of {length} bytes exceeds the limit for a peer whose data directory is not registered yet"
    )]
    TooLong {
        /// Length in bytes.
        length: usize,
    },
    /// A frame has begun and makes no progress.
    #[error("timed out waiting for the rest of a message from the peer")]
    Stalled,
    /// Neither messages nor pings arrive.
    #[error(
        "timed out waiting for data from the peer: check the peer, the network, and any proxy in between"
    )]
    Silent,
}

/// Properties of a connection, as the greeting has set them.
pub(super) struct LinkTerms {
    pub(super) peer: MemberId,
    /// Incarnation of the peer's data directory.
    pub(super) incarnation: Incarnation,
    pub(super) history: HistoryId,
    /// Whether the peer says that the group has agreed on that incarnation.
    pub(super) committed: bool,
    /// Highest feature level that the peer's build knows.
    pub(super) level: FeatureLevel,
    pub(super) path: Path,
    /// See [`Hello::rank`].
    pub(super) rank: u16,
    /// Whether this side opened the connection.
    pub(super) dialed: bool,
    pub(super) version: u8,
    pub(super) shard: ShardId,
}

impl LinkTerms {
    /// Returns the terms with a peer whose greeting was accepted.
    pub(super) fn new(from: &Own, hello: &Hello, dialed: bool, version: u8) -> LinkTerms {
        LinkTerms {
            peer: from.member,
            incarnation: from.incarnation,
            history: from.history,
            committed: from.committed,
            level: from.level,
            path: hello.path,
            rank: hello.rank,
            dialed,
            version,
            shard: from.shard,
        }
    }

    /// Returns whether the other connection comes from another incarnation of the same member, and only this one says
    /// that the group has agreed on its own.
    pub(super) fn outranks(&self, other: &LinkTerms) -> bool {
        self.incarnation != other.incarnation && self.committed && !other.committed
    }
}

/// State shared by the connections to one peer.
pub(super) struct LinkShares {
    /// Messages for this path.
    pub(super) waiting: Rc<RefCell<PeerQueue>>,
    /// Whether the shard knows that a connection ended, and nothing was received since.
    pub(super) lost: Rc<Cell<bool>>,
    /// Set when the ordered connection in use is stalled.
    pub(super) has_stalled: Rc<Cell<bool>>,
    /// Waker of the task that opens connections for this path.
    pub(super) dialer: Rc<Cell<Option<Waker>>>,
    pub(super) long_frame: LongFrame,
    pub(super) sent_bytes: prometheus::IntCounter,
    pub(super) received_bytes: prometheus::IntCounter,
}

/// Permit for the one frame of full length from an unknown data directory. A member that leads from a new directory may
/// have to send a long entry before the entry that names its directory.
#[derive(Clone, Default)]
pub(super) struct LongFrame(Rc<Cell<bool>>);

/// Holder of the permit. Dropping it returns the permit.
struct LongFrameHeld(LongFrame);

impl LongFrame {
    fn take(&self) -> Option<LongFrameHeld> {
        (!self.0.replace(true)).then(|| LongFrameHeld(self.clone()))
    }
}

impl Drop for LongFrameHeld {
    fn drop(&mut self) {
        self.0.0.set(false);
    }
}

/// A connection to a peer.
pub(super) struct Link {
    pub(super) terms: LinkTerms,
    /// Whether messages use this connection. The peer may have connected to this member at the same time.
    pub(super) in_use: Cell<bool>,
    /// Whether the connection comes from the known incarnation of a member in the list. Others get less memory, because
    /// any program could have made them up.
    pub(super) known: Cell<bool>,
    shares: LinkShares,
    sender: Sender,
    unsent: RefCell<Unsent>,
    may_offload: bool,
    /// Send that the writing task has to wait for.
    offload: Cell<Option<Offload>>,
    /// Set until that task has its result.
    is_offloading: Cell<bool>,
    /// Whether the writing task has bytes to send.
    blocked: Cell<bool>,
    writer: RefCell<Option<Waker>>,
    closed: Cell<bool>,
    credit: Rc<Credit>,
    /// Permit for a long frame in flight.
    long_frame: RefCell<Option<LongFrameHeld>>,
    frame_timeout: Duration,
    greeted: Instant,
    liveness: Liveness,
    /// Whether another connection has replaced this one, which only delivers what it holds.
    is_draining: Cell<bool>,
}

impl Link {
    pub(super) fn new(
        terms: LinkTerms,
        sender: Sender,
        shares: LinkShares,
        config: &TransportConfig,
    ) -> Rc<Link> {
        sender.note_route();
        if terms.path == Path::Prompt {
            sender.limit_unsent(PEER_PROMPT_QUEUED_BYTES_MAX);
        }
        Rc::new(Link {
            unsent: RefCell::new(Unsent::new(terms.version, terms.shard)),
            may_offload: config.has_spare_cpus && terms.path == Path::Ordered,
            offload: Cell::new(None),
            is_offloading: Cell::new(false),
            terms,
            in_use: Cell::new(false),
            known: Cell::new(false),
            shares,
            sender,
            blocked: Cell::new(false),
            writer: RefCell::new(None),
            closed: Cell::new(false),
            credit: Rc::new(Credit::new(config.received_bytes_max)),
            long_frame: RefCell::default(),
            frame_timeout: config.frame_timeout,
            greeted: Clock::new().now(),
            liveness: Liveness::new(config),
            is_draining: Cell::new(false),
        })
    }

    /// Closes the connection. The reading tasks of both sides end.
    pub(super) fn close(&self) {
        if !self.closed.replace(true) {
            self.sender.close();
        }
    }

    /// Lets the connection deliver what it holds. Both sides stop their pings, so silence ends it.
    pub(super) fn drain(&self) {
        self.in_use.set(false);
        self.is_draining.set(true);
        self.liveness.has_received.set(true);
    }

    /// Returns whether a fresh connection should replace this one.
    pub(super) fn is_stalled(&self) -> bool {
        self.liveness.is_stalled()
    }

    /// Returns whether `hello` belongs to an attempt that the peer has abandoned for this connection. A restarted peer
    /// also sends a lower rank, but then this connection ends or stalls.
    pub(super) fn supersedes(&self, hello: &Hello, handshake_timeout: Duration) -> bool {
        hello.rank < self.terms.rank
            && hello.from.incarnation == self.terms.incarnation
            && Clock::new().now().since(self.greeted) < handshake_timeout
            && !self.is_stalled()
    }

    /// Returns whether silence explains the end of this connection, whichever side has closed it.
    pub(super) fn is_long_stalled(&self) -> bool {
        self.liveness.is_long_stalled()
    }

    /// Sends waiting messages as far as the kernel has room. A task sends the rest.
    pub(super) fn flush(&self) {
        if self.blocked.get() || self.closed.get() {
            return;
        }
        match self.send_some() {
            Ok(true) => {}
            Ok(false) => {
                self.blocked.set(true);
                if let Some(writer) = self.writer.borrow_mut().take() {
                    writer.wake();
                }
            }
            Err(error) => {
                tracing::debug!(peer = %self.terms.peer, %error, "cannot send");
                self.close();
            }
        }
    }

    /// Returns whether everything was sent.
    fn send_some(&self) -> io::Result<bool> {
        let mut unsent = self.unsent.borrow_mut();
        let mut handed_bytes = 0;
        loop {
            self.refill(&mut unsent);
            if unsent.size_bytes() == 0 {
                return Ok(true);
            }
            if self.try_offload(&mut unsent) || handed_bytes >= PEER_FLUSH_BYTES_MAX {
                return Ok(false);
            }
            let sent = self.sender.try_send(&unsent.slices())?;
            let Some(count) = sent else {
                return Ok(false);
            };
            unsent.sent(count);
            self.note_sent(count);
            handed_bytes += count;
        }
    }

    /// Returns whether a background thread has taken these bytes.
    fn try_offload(&self, unsent: &mut Unsent) -> bool {
        if !self.may_offload || unsent.size_bytes() < OFFLOAD_BYTES_MIN {
            return false;
        }
        let empty = Unsent::new(self.terms.version, self.terms.shard);
        let offload = self.sender.offload(|| std::mem::replace(unsent, empty));
        self.is_offloading.set(offload.is_some());
        self.offload.set(offload);
        self.is_offloading.get()
    }

    /// Returns whether messages wait for a background thread, and not for the peer.
    pub(super) fn is_offloading(&self) -> bool {
        self.is_offloading.get() && !self.closed.get()
    }

    fn note_sent(&self, count: usize) {
        self.liveness.has_sent.set(true);
        self.shares.sent_bytes.inc_by(count as u64);
    }

    /// Encodes waiting messages.
    fn refill(&self, unsent: &mut Unsent) {
        if !self.in_use.get() {
            return;
        }
        let mut waiting = self.shares.waiting.borrow_mut();
        let size_bytes_max = match self.terms.path {
            Path::Prompt => PROMPT_UNSENT_BYTES_MAX,
            Path::Ordered | Path::Bulk => PEER_UNSENT_BYTES_MAX,
        };
        while unsent.size_bytes() < size_bytes_max {
            let Some(message) = waiting.pop() else {
                break;
            };
            if let Err(error) = unsent.add(&message) {
                tracing::error!(peer = %self.terms.peer, %error, "dropped a message that cannot be encoded for the peer");
            }
        }
    }

    /// Sends the rest when the kernel has room again, until the connection ends.
    async fn write(self: Rc<Link>) {
        loop {
            poll_fn(|cx| self.poll_blocked(cx)).await;
            if let Err(error) = self.write_some().await {
                tracing::debug!(peer = %self.terms.peer, %error, "cannot send");
                self.close();
                return;
            }
            self.blocked.set(false);
            self.flush();
            yield_if_needed().await;
        }
    }

    fn poll_blocked(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.blocked.get() {
            *self.writer.borrow_mut() = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Sends at least one byte.
    async fn write_some(&self) -> io::Result<()> {
        if let Some(offload) = self.offload.take() {
            let (count, rest) = self.sender.finish_offload(offload).await?;
            self.is_offloading.set(false);
            self.unsent.replace(rest);
            if count > 0 {
                self.note_sent(count);
            }
            if self.unsent.borrow().size_bytes() == 0 {
                return Ok(());
            }
        }
        let count = poll_fn(|cx| self.sender.poll_send(cx, self.unsent.borrow().first())).await?;
        self.unsent.borrow_mut().sent(count);
        self.note_sent(count);
        Ok(())
    }

    /// Sends pings, reports a stall to the dialer, and closes the connection when it is dead.
    async fn watch(self: Rc<Link>) {
        while !self.liveness.is_dead() {
            self.liveness.next_check().await;
            let backoff = self.sender.limit_backoff();
            if !self.is_draining.get() {
                self.ping();
            } else if self.liveness.has_sent.take() {
                // The rest of a long frame makes progress, and the peer has nothing to send.
                self.liveness.has_received.set(true);
            }
            self.liveness.check(backoff);
            if self.is_stalled() && self.in_use.get() && self.terms.path == Path::Ordered {
                self.shares.has_stalled.set(true);
            }
            if self.is_stalled()
                && let Some(dialer) = self.shares.dialer.take()
            {
                dialer.wake();
            }
        }
        self.close();
    }

    /// Sends a ping, even after a message: the gap could otherwise reach two intervals, which the peer takes for a stall.
    fn ping(&self) {
        if !self.blocked.get() {
            self.unsent.borrow_mut().add_ping();
            self.flush();
        }
        self.liveness.has_sent.set(false);
    }

    /// Receives until the connection ends, and returns the reason. `buffer` holds bytes that were received already.
    pub(super) async fn run(
        self: &Rc<Link>,
        receiver: Receiver,
        buffer: Vec<u8>,
        inbox: &Inbox,
    ) -> LinkError {
        let writer = spawn_local(Queue::Connections, ordering(Rc::clone(self).write()));
        let watcher = spawn_local(Queue::Connections, Rc::clone(self).watch());
        let error = ordering(self.read(receiver, buffer, inbox)).await;
        self.close();
        self.long_frame.take();
        drop((writer, watcher));
        match self.liveness.is_dead() && !self.is_draining.get() {
            true => LinkError::Silent,
            false => error,
        }
    }

    async fn read(&self, mut receiver: Receiver, mut buffer: Vec<u8>, inbox: &Inbox) -> LinkError {
        loop {
            self.liveness.is_held_back.set(true);
            self.credit.room().await;
            self.liveness.is_held_back.set(false);
            let received = match self.take_frames(&mut buffer, inbox) {
                Ok(0) => self.receive_some(&mut receiver, &mut buffer).await,
                Ok(missing_bytes) => {
                    self.receive_rest(&mut receiver, &mut buffer, missing_bytes)
                        .await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = received {
                return error;
            }
            yield_if_needed().await;
        }
    }

    /// Receives at least one byte.
    async fn receive_some(
        &self,
        receiver: &mut Receiver,
        buffer: &mut Vec<u8>,
    ) -> Result<(), LinkError> {
        if receiver.receive(buffer).await? == 0 {
            return Err(LinkError::Closed);
        }
        self.liveness.has_received.set(true);
        Ok(())
    }

    /// Receives more of a frame that has begun. The frame must make progress in time, so that its memory is not held
    /// for ever.
    async fn receive_rest(
        &self,
        receiver: &mut Receiver,
        buffer: &mut Vec<u8>,
        missing_bytes: usize,
    ) -> Result<(), LinkError> {
        let enough = buffer.len() + missing_bytes.min(PEER_FRAME_GROWTH_BYTES_MIN);
        let growing = async {
            while buffer.len() < enough {
                self.receive_some(receiver, buffer).await?;
            }
            Ok(())
        };
        let grown = timeout(self.frame_timeout, growing).await;
        grown.unwrap_or(Err(LinkError::Stalled))
    }

    /// Hands whole frames of `buffer` to the shard, and makes room for the rest of the next one. Returns the number of
    /// missing bytes of that frame or its header, or zero if none has begun.
    fn take_frames(&self, buffer: &mut Vec<u8>, inbox: &Inbox) -> Result<usize, LinkError> {
        let mut headers = Vec::new();
        let mut end = 0;
        let mut begun = None;
        let mut refused = None;
        while let Some(bytes) = buffer[end..].first_chunk::<FRAME_HEADER_BYTES>() {
            match FrameHeader::parse(bytes) {
                Ok(header) if header.length <= buffer.len() - end => {
                    headers.push((end, header));
                    end += header.length;
                }
                Ok(header) => {
                    begun = Some(header.length);
                    break;
                }
                Err(error) => {
                    refused = Some(error);
                    break;
                }
            }
        }
        if end > 0 {
            self.shares.received_bytes.inc_by(end as u64);
            let (whole, pinned_bytes) = split_front(buffer, end);
            let attached = headers.iter().map(|(_, header)| header.attachment_bytes());
            // The shard keeps entries for long, and counts only their own bytes.
            let may_share = is_dense(attached.sum(), pinned_bytes);
            for (start, header) in headers {
                let body = whole.slice(start + FRAME_HEADER_BYTES..start + header.length);
                let mut frame = header.open(&body)?;
                if !may_share {
                    frame.attachment = Bytes::copy_from_slice(&frame.attachment);
                }
                self.take_frame(&frame, inbox)?;
            }
        }
        if let Some(error) = refused {
            return Err(error.into());
        }
        self.check_begun(begun)?;
        let missing_bytes = match buffer.len() {
            0 => 0,
            there => begun.unwrap_or(FRAME_HEADER_BYTES) - there,
        };
        // At most the longest frame, whose header was checked.
        make_room(buffer, begun.unwrap_or(READ_AHEAD_BYTES));
        Ok(missing_bytes)
    }

    /// Checks whether memory may be taken for a frame of this length that has begun.
    fn check_begun(&self, length: Option<usize>) -> Result<(), LinkError> {
        let length = length.unwrap_or(0);
        let mut held = self.long_frame.borrow_mut();
        if self.known.get() || length <= PEER_UNKNOWN_FRAME_BYTES_MAX {
            *held = None;
        } else if held.is_none() {
            let taken = self.terms.committed.then(|| self.shares.long_frame.take());
            *held = Some(taken.flatten().ok_or(LinkError::TooLong { length })?);
        }
        Ok(())
    }

    fn take_frame(&self, frame: &Frame, inbox: &Inbox) -> Result<(), LinkError> {
        if wire::is_ping(frame, self.terms.version, self.terms.shard) {
            return Ok(());
        }
        let message = wire::decode(frame, self.terms.version, self.terms.shard)?;
        // A flood of renewals must not delay heartbeats, nor starve entries.
        let path = match is_renewal(&message) {
            true => Path::Ordered,
            false => self.terms.path,
        };
        let event = TransportEvent::Received {
            from: self.terms.peer,
            incarnation: self.terms.incarnation,
            level: self.terms.level,
            message,
        };
        self.shares.lost.set(false);
        inbox.push(path, event, &self.credit, frame.header.length);
        Ok(())
    }
}

/// Makes `buffer` large enough for `size_bytes` in total. `Vec::reserve` would double it, and copy its unused part too.
fn make_room(buffer: &mut Vec<u8>, size_bytes: usize) {
    if buffer.capacity() < size_bytes {
        let mut larger = Vec::with_capacity(size_bytes + READ_AHEAD_BYTES);
        larger.extend_from_slice(buffer);
        *buffer = larger;
    }
}

/// Returns the first `end` bytes of `buffer`, and the size of their allocation. `buffer` keeps the rest. Bytes that fill
/// less than half of it are copied out, and others leave with it.
fn split_front(buffer: &mut Vec<u8>, end: usize) -> (Bytes, usize) {
    let capacity = buffer.capacity();
    if !is_dense(end, capacity) {
        let whole = Bytes::copy_from_slice(&buffer[..end]);
        buffer.drain(..end);
        if capacity > 2 * PEER_RECEIVE_BUFFER_BYTES {
            buffer.shrink_to(PEER_RECEIVE_BUFFER_BYTES);
        }
        return (whole, end);
    }
    let mut rest = Vec::with_capacity(PEER_RECEIVE_BUFFER_BYTES.max(buffer.len() - end));
    rest.extend_from_slice(&buffer[end..]);
    buffer.truncate(end);
    (Bytes::from(std::mem::replace(buffer, rest)), capacity)
}

#[cfg(test)]
mod tests {
    use kontiki_engine::base::url::Url;
    use kontiki_engine::base::{ClusterId, Index, Term};
    use kontiki_engine::frame::{Encoder, Records};
    use kontiki_engine::raft::{Append, Body, Entries, Message, Position};
    use kontiki_engine::shard::event::PeerMessage;
    use kontiki_engine::shard::peer_queue::Class;

    use super::*;
    use crate::transport::peer_socket::{PeerSocket, open};
    use crate::transport::table::Table;
    use kontiki_runtime::io::executor::on_each_backend;
    use kontiki_runtime::io::net::{self, Sharing};

    async fn link(path: Path) -> Rc<Link> {
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = net::open(any, Sharing::Exclusive).expect("a free port");
        let address = listener.local_addr();
        let url = Url::parse(&format!("http://{address}")).expect("a URL");
        let (id, shard) = (MemberId(1), ShardId(0));
        let config = TransportConfig::new(ClusterId(1), id, Incarnation(1), shard);
        let stream = open(address, None).await.expect("it listens");
        let socket = PeerSocket::dialed(&url, stream, None).await;
        let hello = Hello {
            from: Own::new(
                config.cluster,
                MemberId(2),
                Incarnation(2),
                shard,
                config.level,
            ),
            wanted: id,
            path,
            rank: 0,
        };
        let terms = LinkTerms::new(&hello.from, &hello, false, 2);
        let shares = Table::new(id, shard).shared_by(terms.peer, terms.path);
        Link::new(terms, socket.expect("connected").sender, shares, &config)
    }

    /// Goal: entries stay in the buffer that they arrived in, unless they fill less than half of it.
    #[test]
    fn entries_pin_little_more_than_their_size() {
        on_each_backend(async || {
            let link = link(Path::Ordered).await;
            for (value_bytes, other_count, is_shared) in
                [(40_000, 0, true), (100, 0, false), (100, 900, false)]
            {
                let mut unsent = Unsent::copying(2, ShardId(0), usize::MAX);
                unsent.add(&append(value_bytes)).expect("it fits");
                (0..other_count).for_each(|_| unsent.add(&PeerMessage::Late).expect("it fits"));
                let (mut buffer, inbox) = (
                    Vec::with_capacity(PEER_RECEIVE_BUFFER_BYTES),
                    Inbox::default(),
                );
                buffer.extend_from_slice(unsent.first());
                let memory = buffer.as_ptr_range();
                assert_eq!(link.take_frames(&mut buffer, &inbox).expect("valid"), 0);
                let event = poll_fn(|cx| inbox.poll(cx)).await;
                let TransportEvent::Received {
                    message: PeerMessage::Raft { records, .. },
                    ..
                } = event
                else {
                    panic!("no append");
                };
                assert_eq!(
                    memory.contains(&records[0].bytes().as_ptr()),
                    is_shared,
                    "{value_bytes} {other_count}"
                );
            }
        });
    }

    fn append(value_bytes: usize) -> PeerMessage {
        let (mut record, mut entries) = (bytes::BytesMut::new(), Entries::default());
        let encoded =
            Encoder::new(u64::MAX).entry(Term(1), Index(1), &vec![0_u8; value_bytes], &mut record);
        entries.push(Term(1), encoded.expect("it fits").len() as u64);
        let body = Body::Append(Append {
            prev: Position::default(),
            entries,
            commit: Index(0),
            probe: false,
        });
        PeerMessage::Raft {
            message: Message {
                term: Term(1),
                incarnation: Incarnation(2),
                body,
            },
            records: vec![Records::parse(record.freeze()).expect("valid")],
        }
    }

    /// Goal: the prompt path encodes few messages ahead, so that the rest stays where consensus overtakes it.
    #[test]
    fn prompt_path_encodes_little_ahead() {
        on_each_backend(async || {
            let link = link(Path::Prompt).await;
            link.in_use.set(true);
            for _ in 0..PEER_PROMPT_QUEUED_BYTES_MAX / FRAME_HEADER_BYTES {
                assert!(
                    link.shares
                        .waiting
                        .borrow_mut()
                        .push(Class::Client, PeerMessage::Late)
                );
            }
            let mut unsent = link.unsent.borrow_mut();
            link.refill(&mut unsent);
            assert!((1..2 * PROMPT_UNSENT_BYTES_MAX).contains(&unsent.size_bytes()));
        });
    }

    /// Goal: the buffer moves at most once for a frame, however its bytes arrive, and never for a frame that fits.
    #[test]
    fn one_move_per_frame() {
        let usual = PEER_RECEIVE_BUFFER_BYTES;
        for (length, expected) in [(usual, 0), (usual + 1, 1), (5 * usual, 1)] {
            let frame: Vec<u8> = (0..length).map(|n| n as u8).collect();
            let mut buffer = Vec::with_capacity(usual);
            let mut moves = 0;
            for part in frame.chunks(5_000) {
                let before = buffer.capacity();
                make_room(&mut buffer, length);
                buffer.extend_from_slice(part);
                moves += usize::from(buffer.capacity() != before);
            }
            assert_eq!(moves, expected, "{length}");
            assert!(buffer == frame && buffer.capacity() <= length + READ_AHEAD_BYTES);
        }
    }

    /// Goal: a part of a buffer that was made for a longer frame does not keep that memory.
    #[test]
    fn front_of_a_long_buffer() {
        for end in [
            100,
            PEER_RECEIVE_BUFFER_BYTES,
            8 * PEER_RECEIVE_BUFFER_BYTES,
        ] {
            let mut buffer = Vec::with_capacity(16 * PEER_RECEIVE_BUFFER_BYTES);
            buffer.resize(end, 1);
            buffer.extend([2; 50]);
            let (front, pinned_bytes) = split_front(&mut buffer, end);
            assert_eq!((&front[..], &buffer[..]), (&vec![1; end][..], &[2; 50][..]));
            let memory = front.try_into_mut().expect("nobody else has it").capacity();
            assert!(memory == pinned_bytes && memory <= 2 * end, "{memory}");
            assert!(buffer.capacity() <= 2 * PEER_RECEIVE_BUFFER_BYTES);
        }
    }
}
