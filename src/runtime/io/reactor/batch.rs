//! Batches of one core: one system call receives from many clients, and one sends to them.
//!
//! The first task that reads after a wait also receives for the next readable sockets, whose tasks run after it. While
//! the scheduler holds a [`Sending`], writes are queued. Each task copies its bytes straight from the room of the batch.
//!
//! A batch never waits. If a send is short or fails, the rest stays with the socket, and its task is woken. The task
//! then continues with plain calls, which wait for room or report the error.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read as _};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::task::Waker;

use rustix::io::Errno;
use slab::Slab;
use smallvec::SmallVec;

use super::transfers::{Transfer, TransferRing};
use super::{Direction, Reactor, Source, Token, Watched, find, with, with_any};
use crate::io::stats::CoreStats;
use crate::limits::{
    BATCH_READABLE_MAX, BATCH_SOCKET_BYTES_MAX, BATCH_SOCKETS_MAX, BATCH_SOCKETS_MIN,
};

/// State of a socket between its task and the batches. An idle socket holds no memory here.
#[derive(Debug, Default)]
pub(in crate::io) struct Buffers {
    pub(in crate::io) input: Input,
    pub(in crate::io) output: Output,
}

#[derive(Debug, Default)]
pub(in crate::io) enum Input {
    /// The task does not look here, so no batch may receive for it.
    #[default]
    Unbatched,
    /// The task reads the socket itself.
    Empty,
    /// The socket has had an event for its waiting reader, and is offered to the next batches.
    Readable,
    /// Unread bytes in the room of the last batch.
    InRoom(Range<usize>),
    /// Unread bytes that had to leave the room, for another batch or another core.
    Kept(VecDeque<u8>),
    /// Error that a batch has received. The kernel reports it only once.
    Failed(Errno),
}

/// Bytes that the task has written, and the kernel has not taken.
#[derive(Debug, Default)]
pub(in crate::io) enum Output {
    #[default]
    Empty,
    /// The next batch sends them.
    Queued(Vec<u8>),
    /// The task sends them, when the socket has room.
    Unsent(Vec<u8>),
}

impl Buffers {
    /// Returns the memory of bytes that wait for the task to read them, or for room in the socket.
    pub(in crate::io) fn leftover_bytes(&self) -> usize {
        let unread = match &self.input {
            Input::InRoom(range) => range.len(),
            Input::Kept(bytes) => bytes.capacity(),
            _ => 0,
        };
        match &self.output {
            Output::Unsent(bytes) => unread + bytes.capacity(),
            _ => unread,
        }
    }
}

impl Input {
    /// Takes the socket out of the next batches. Returns whether it was offered to them.
    fn withdraw(&mut self) -> bool {
        let is_readable = matches!(self, Input::Readable);
        if is_readable {
            *self = Input::Empty;
        }
        is_readable
    }

    fn leave_room(&mut self, room: &[u8]) {
        if let Input::InRoom(range) = self {
            *self = Input::Kept(room[range.clone()].to_vec().into());
        }
    }

    /// Returns `None` if the task is to read the socket itself.
    fn read(&mut self, room: &[u8], buffer: &mut [u8]) -> Option<io::Result<usize>> {
        let (result, has_more) = match self {
            Input::Unbatched | Input::Empty | Input::Readable => (None, false),
            Input::InRoom(range) => {
                let count = range.len().min(buffer.len());
                buffer[..count].copy_from_slice(&room[range.start..][..count]);
                range.start += count;
                (Some(Ok(count)), range.start < range.end)
            }
            Input::Kept(bytes) => (Some(bytes.read(buffer)), !bytes.is_empty()),
            Input::Failed(error) => (Some(Err((*error).into())), false),
        };
        if !has_more {
            *self = Input::Empty;
        }
        result
    }
}

impl Output {
    /// Returns the state after `sent` of these bytes have left.
    pub(in crate::io) fn rest(bytes: &[u8], sent: usize) -> Output {
        match &bytes[sent..] {
            [] => Output::Empty,
            rest => Output::Unsent(rest.to_vec()),
        }
    }

    pub(in crate::io) fn bytes(&self) -> &[u8] {
        match self {
            Output::Empty => &[],
            Output::Queued(bytes) | Output::Unsent(bytes) => bytes,
        }
    }

    /// Takes the bytes out of the next batch. Returns whether they were in it.
    fn dequeue(&mut self) -> bool {
        let Output::Queued(bytes) = self else {
            return false;
        };
        *self = Output::Unsent(std::mem::take(bytes));
        true
    }
}

pub(super) struct Batches {
    ring: TransferRing,
    /// Sockets in the order of their events, which is that of their tasks. Those that are not `Readable` are stale.
    readable: VecDeque<Token>,
    /// Room for the receives of one batch. Allocated by the first.
    room: Vec<u8>,
    /// Sockets of the last batch of receives, which may have bytes in the room.
    receivers: SmallVec<Token, BATCH_SOCKETS_MAX>,
    /// Sockets with queued bytes, and their tasks. Those that are not `Queued` are stale.
    queued: Vec<(Token, Waker)>,
    /// Set while a [`Sending`] exists.
    is_open: bool,
    stats: Arc<CoreStats>,
}

impl Batches {
    pub(super) fn new(stats: Arc<CoreStats>) -> io::Result<Batches> {
        Ok(Batches {
            ring: TransferRing::new(BATCH_SOCKETS_MAX)?,
            readable: VecDeque::new(),
            room: Vec::new(),
            receivers: SmallVec::new(),
            queued: Vec::new(),
            is_open: false,
            stats,
        })
    }

    /// Offers a socket to the next batches, if a reader waits for it. So a socket with unread bytes receives no more.
    pub(super) fn note_readable(&mut self, token: Token, source: &mut Source) {
        if matches!(source.buffers.input, Input::Empty)
            && source.wakers[Direction::Read as usize].is_some()
        {
            if self.readable.len() == BATCH_READABLE_MAX {
                self.readable.pop_front();
            }
            self.readable.push_back(token);
            source.buffers.input = Input::Readable;
        }
    }

    /// Receives for `first` and for the next readable sockets, unless they are only a few.
    fn receive(&mut self, first: Token, sources: &mut Slab<Source>) {
        let is_readable =
            |token: &Token| find(sources, *token).is_some_and(|it| it.buffers.input.withdraw());
        let others = std::iter::from_fn(|| self.readable.pop_front());
        let tokens: SmallVec<Token, BATCH_SOCKETS_MAX> = std::iter::once(first)
            .chain(others)
            .filter(is_readable)
            .take(BATCH_SOCKETS_MAX)
            .collect();
        if tokens.len() < BATCH_SOCKETS_MIN {
            return;
        }
        if self.room.is_empty() {
            self.room = vec![0; BATCH_SOCKETS_MAX * BATCH_SOCKET_BYTES_MAX];
        }
        for token in &self.receivers {
            if let Some(source) = find(sources, *token) {
                source.buffers.input.leave_room(&self.room);
            }
        }
        let transfers = (tokens.iter())
            .zip(self.room.chunks_mut(BATCH_SOCKET_BYTES_MAX))
            .map(|(token, room)| Transfer::Receive(sources[token.slot as usize].descriptor, room));
        let outcomes = self.ring.run(transfers);
        self.stats.count_ring_call(tokens.len());
        let starts = (0..).step_by(BATCH_SOCKET_BYTES_MAX);
        for ((token, outcome), start) in tokens.iter().zip(outcomes).zip(starts) {
            let source = &mut sources[token.slot as usize];
            match *outcome {
                // The task's own call finds that again.
                Ok(0) | Err(Errno::AGAIN | Errno::INTR) => {}
                Ok(count) => {
                    source.buffers.input = Input::InRoom(start..start + count);
                    if count < BATCH_SOCKET_BYTES_MAX {
                        source.note_short_read();
                    }
                }
                Err(error) => source.buffers.input = Input::Failed(error),
            }
        }
        self.receivers = tokens;
    }

    /// Sends the queued bytes. Returns the wakers of the tasks whose bytes have not all left.
    fn send(&mut self, sources: &mut Slab<Source>) -> Vec<Waker> {
        self.queued.retain(|(token, _)| {
            find(sources, *token).is_some_and(|it| it.buffers.output.dequeue())
        });
        let mut unfinished = Vec::new();
        if self.queued.is_empty() {
            return unfinished;
        }
        let outcomes = self.ring.run(self.queued.iter().map(|(token, _)| {
            let source = &sources[token.slot as usize];
            Transfer::Send(source.descriptor, source.buffers.output.bytes())
        }));
        self.stats.count_ring_call(outcomes.len());
        for ((token, waker), outcome) in self.queued.drain(..).zip(outcomes) {
            let output = &mut sources[token.slot as usize].buffers.output;
            *output = Output::rest(output.bytes(), outcome.unwrap_or(0));
            if let Output::Unsent(_) = output {
                unfinished.push(waker);
            }
        }
        unfinished
    }
}

/// Lets the clients' streams queue their writes. Sends them after some polls, and when it is dropped.
pub(in crate::io) struct Sending {
    poll_count: usize,
}

impl Sending {
    /// Returns `None` on a back end without batches.
    pub(in crate::io) fn begin() -> Option<Sending> {
        with(|reactor| {
            reactor.batches.as_mut()?.is_open = true;
            Some(Sending { poll_count: 0 })
        })
    }

    /// Notes that a task has run.
    pub(in crate::io) fn count_poll(&mut self) {
        self.poll_count += 1;
        if self.poll_count.is_multiple_of(BATCH_SOCKETS_MAX) {
            send_queued(true);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        send_queued(false);
    }
}

fn send_queued(stays_open: bool) {
    let unfinished = with(|reactor| {
        let batches = reactor.batches.as_mut().expect("`Sending` has begun");
        batches.is_open = stays_open;
        batches.send(&mut reactor.sources)
    });
    unfinished.into_iter().for_each(Waker::wake);
}

impl<D: AsFd> Watched<D> {
    /// Calls `work` with the socket's buffers on this core.
    pub(in crate::io) fn with_buffers<T>(&self, work: impl FnOnce(&mut Buffers) -> T) -> T {
        self.update(|source| work(&mut source.buffers))
    }

    /// Reads what a batch has received, after the batch that the socket is due for. `None` if the caller is to read
    /// the socket itself.
    pub(in crate::io) fn read_batched(&self, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        with(|reactor| {
            let Reactor {
                batches, sources, ..
            } = reactor;
            let token = self.enter_core(sources);
            let own = find(sources, token).expect("the socket has left its last core");
            if let (Input::Readable, Some(batches)) = (&own.buffers.input, &mut *batches) {
                batches.receive(token, sources);
            }
            let input = &mut sources[token.slot as usize].buffers.input;
            input.read(room_of(batches), buffer)
        })
    }

    /// Queues all pieces for the next batch, and returns their size. `None` if the caller is to send them itself.
    pub(in crate::io) fn queue(&self, pieces: &[IoSlice<'_>], task: &Waker) -> Option<usize> {
        with(|reactor| {
            let batches = reactor.batches.as_mut().filter(|it| it.is_open)?;
            let token = self.enter_core(&mut reactor.sources);
            let output = &mut find(&mut reactor.sources, token)?.buffers.output;
            let size = pieces.iter().map(|piece| piece.len()).sum();
            if output.bytes().len() + size > BATCH_SOCKET_BYTES_MAX {
                return None;
            }
            if matches!(output, Output::Empty) && batches.queued.len() < BATCH_SOCKETS_MAX {
                batches.queued.push((token, task.clone()));
                *output = Output::Queued(Vec::new());
            }
            let Output::Queued(bytes) = output else {
                return None;
            };
            bytes.reserve_exact(size);
            for piece in pieces {
                bytes.extend_from_slice(piece);
            }
            Some(size)
        })
    }

    /// Removes the socket's bytes from this core. Also works after the core has ended.
    pub(in crate::io) fn take_buffers(&self) -> Buffers {
        let mut taken = Buffers::default();
        with_any(|reactor| {
            let token = self.token.get();
            if let Some(source) = token.and_then(|token| find(&mut reactor.sources, token)) {
                taken = std::mem::take(&mut source.buffers);
                taken.input.withdraw();
                taken.input.leave_room(room_of(&reactor.batches));
            }
        });
        taken
    }
}

fn room_of(batches: &Option<Box<Batches>>) -> &[u8] {
    batches.as_ref().map_or(&[], |batches| &batches.room)
}
