//! Batches of one core: one system call receives from many clients, and one sends to them.
//!
//! The first task that reads after a wait also receives for the next readable sockets, whose tasks run after it. While
//! the scheduler holds a [`Sending`], writes are queued. The bytes of a socket stay in its source meanwhile.
//!
//! A batch never waits. If a send is short or fails, the rest stays with the socket, and its task is woken. The task
//! then continues with plain calls, which wait for room or report the error.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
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

/// Bytes between a socket and its task. An idle socket holds no memory here.
#[derive(Debug, Default)]
pub(in crate::io) struct Buffers {
    /// Bytes that a batch has received, and the task has not read.
    pub(in crate::io) received: Vec<u8>,
    /// Error that a batch has received instead. The kernel reports it only once.
    pub(in crate::io) error: Option<Errno>,
    /// Bytes that the task has written, and the kernel has not taken.
    pub(in crate::io) unsent: Vec<u8>,
    /// Set while `unsent` waits for the next batch, and not for room in the socket.
    pub(in crate::io) is_queued: bool,
    /// Set if the task looks for bytes here before it reads the socket.
    reads_ahead: bool,
    /// Set from the event for a waiting reader until the next receive.
    is_readable: bool,
}

pub(super) struct Batches {
    ring: TransferRing,
    /// Sockets in the order of their events, which is that of their tasks. Those without `is_readable` are stale.
    readable: VecDeque<Token>,
    /// Room for the receives of one batch. Allocated by the first.
    room: Vec<u8>,
    /// Sockets with queued bytes, and their tasks. Those without `is_queued` are stale.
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
            queued: Vec::new(),
            is_open: false,
            stats,
        })
    }

    /// Offers a socket to the next batches, if a reader waits for it. So a socket with unread bytes receives no more.
    pub(super) fn note_readable(&mut self, token: Token, source: &mut Source) {
        if source.buffers.reads_ahead && source.wakers[Direction::Read as usize].is_some() {
            if self.readable.len() == BATCH_READABLE_MAX {
                self.readable.pop_front();
            }
            self.readable.push_back(token);
            source.buffers.is_readable = true;
        }
    }

    /// Receives for `first` and for the next readable sockets, unless they are only a few.
    fn receive(&mut self, first: Token, sources: &mut Slab<Source>) {
        let is_readable = |token: &Token| {
            find(sources, *token).is_some_and(|it| std::mem::take(&mut it.buffers.is_readable))
        };
        let others = std::iter::from_fn(|| self.readable.pop_front());
        let tokens: SmallVec<[Token; BATCH_SOCKETS_MAX]> = std::iter::once(first)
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
        let transfers = (tokens.iter())
            .zip(self.room.chunks_mut(BATCH_SOCKET_BYTES_MAX))
            .map(|(token, room)| Transfer::Receive(sources[token.slot as usize].descriptor, room));
        let outcomes = self.ring.run(transfers);
        self.stats.count_ring_call(tokens.len());
        let rooms = self.room.chunks(BATCH_SOCKET_BYTES_MAX);
        for ((token, outcome), room) in tokens.iter().zip(outcomes).zip(rooms) {
            let source = &mut sources[token.slot as usize];
            match *outcome {
                // The task's own call finds that again.
                Ok(0) | Err(Errno::AGAIN | Errno::INTR) => {}
                Ok(count) => {
                    source.buffers.received.extend_from_slice(&room[..count]);
                    if count < room.len() {
                        source.note_short_read();
                    }
                }
                Err(error) => source.buffers.error = Some(error),
            }
        }
    }

    /// Sends the queued bytes. Returns the wakers of the tasks whose bytes have not all left.
    fn send(&mut self, sources: &mut Slab<Source>) -> Vec<Waker> {
        self.queued.retain(|(token, _)| {
            find(sources, *token).is_some_and(|it| std::mem::take(&mut it.buffers.is_queued))
        });
        let mut unfinished = Vec::new();
        if self.queued.is_empty() {
            return unfinished;
        }
        let outcomes = self.ring.run(self.queued.iter().map(|(token, _)| {
            let source = &sources[token.slot as usize];
            Transfer::Send(source.descriptor, &source.buffers.unsent)
        }));
        self.stats.count_ring_call(outcomes.len());
        for ((token, waker), outcome) in self.queued.drain(..).zip(outcomes) {
            let unsent = &mut sources[token.slot as usize].buffers.unsent;
            *unsent = unsent[outcome.unwrap_or(0)..].to_vec();
            if !unsent.is_empty() {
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

    /// Does the same for a reader, after the batch that the socket is due for.
    pub(in crate::io) fn with_received<T>(&self, read: impl FnOnce(&mut Buffers) -> T) -> T {
        with(|reactor| {
            let Reactor {
                batches, sources, ..
            } = reactor;
            let token = self.enter_core(sources);
            let own = find(sources, token).expect("the socket has left its last core");
            own.buffers.reads_ahead = true;
            if own.buffers.is_readable
                && let Some(batches) = batches
            {
                batches.receive(token, sources);
            }
            read(&mut sources[token.slot as usize].buffers)
        })
    }

    /// Queues all pieces for the next batch, and returns their size. `None` if the caller is to send them itself.
    pub(in crate::io) fn queue(&self, pieces: &[IoSlice<'_>], task: &Waker) -> Option<usize> {
        with(|reactor| {
            let batches = reactor.batches.as_mut().filter(|it| it.is_open)?;
            let token = self.enter_core(&mut reactor.sources);
            let buffers = &mut find(&mut reactor.sources, token)?.buffers;
            let size = pieces.iter().map(|piece| piece.len()).sum();
            if buffers.unsent.len() + size > BATCH_SOCKET_BYTES_MAX {
                return None;
            }
            if !buffers.is_queued {
                if !buffers.unsent.is_empty() || batches.queued.len() == BATCH_SOCKETS_MAX {
                    return None;
                }
                batches.queued.push((token, task.clone()));
                buffers.is_queued = true;
            }
            buffers.unsent.reserve_exact(size);
            for piece in pieces {
                buffers.unsent.extend_from_slice(piece);
            }
            Some(size)
        })
    }

    /// Removes the socket's bytes from this core. Also works after the core has ended.
    pub(in crate::io) fn take_buffers(&self) -> Buffers {
        let mut taken = Buffers::default();
        with_any(|Reactor { sources, .. }| {
            if let Some(source) = self.token.get().and_then(|token| find(sources, token)) {
                taken = std::mem::take(&mut source.buffers);
            }
        });
        Buffers {
            is_queued: false,
            is_readable: false,
            ..taken
        }
    }
}
