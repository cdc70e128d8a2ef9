//! Open streams of a connection, and the last ones that were closed.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::FixedState;

/// Closed streams that are remembered. Frames that the peer has sent before it knew may still arrive for them.
const CLOSED_MAX: usize = 128;

/// One stream.
#[derive(Debug)]
pub(crate) struct Stream {
    /// Number that the program has given it.
    pub(crate) token: u64,
    /// Bytes that may be sent. Negative after the peer has made its windows smaller.
    pub(crate) send_window: i64,
    /// Bytes that the peer may send.
    pub(crate) receive_window: i64,
    /// Bytes that the program has released, and that the peer does not know of yet.
    pub(crate) released: u32,
    /// Bytes of the body that are missing, if its length was announced.
    pub(crate) body_left: Option<u64>,
    /// Set once the head was received.
    pub(crate) has_head: bool,
    /// Set once the peer has sent its last frame.
    pub(crate) received_end: bool,
    /// Set once a response has begun.
    pub(crate) sent_head: bool,
    /// Set once the last frame was sent.
    pub(crate) sent_end: bool,
    /// Set while the program waits for a window.
    pub(crate) waits: bool,
    /// Set while the stream is in the connection's queue of writable ones.
    pub(crate) is_queued: bool,
}

impl Stream {
    /// Returns whether the stream enters the queue of writable ones now.
    pub(crate) fn becomes_writable(&mut self) -> bool {
        let is_writable = self.waits && self.send_window > 0;
        is_writable && !std::mem::replace(&mut self.is_queued, true)
    }

    /// Takes bytes of the body. Returns false if the announced length is wrong.
    pub(crate) fn take_body(&mut self, bytes: usize, end: bool) -> bool {
        let Some(left) = &mut self.body_left else {
            return true;
        };
        match left.checked_sub(bytes as u64) {
            Some(now) if !end || now == 0 => {
                *left = now;
                true
            }
            _ => false,
        }
    }
}

/// End of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// By the last frames of both sides, or by a reset of the peer. No further frame is allowed.
    Regular,
    /// By a reset of ours. Frames may still be on their way.
    Reset,
}

#[derive(Debug)]
pub(crate) struct Streams {
    pub(crate) open: HashMap<u32, Stream, FixedState>,
    /// Streams that may send again, once the window of the connection allows it.
    pub(crate) writable: VecDeque<u32>,
    /// Oldest first.
    closed: VecDeque<(u32, Ending)>,
}

impl Streams {
    pub(crate) fn new(seed: u64) -> Streams {
        Streams {
            open: HashMap::with_hasher(FixedState::with_seed(seed)),
            writable: VecDeque::new(),
            closed: VecDeque::new(),
        }
    }

    pub(crate) fn close(&mut self, id: u32, ending: Ending) -> Option<Stream> {
        let stream = self.open.remove(&id)?;
        // Closed streams leave the queue in bulk, so that a reset takes constant time on average.
        if self.writable.len() > 2 * self.open.len() {
            self.writable.retain(|id| self.open.contains_key(id));
        }
        self.remember(id, ending);
        Some(stream)
    }

    pub(crate) fn remember(&mut self, id: u32, ending: Ending) {
        if self.closed.len() == CLOSED_MAX {
            self.closed.pop_front();
        }
        self.closed.push_back((id, ending));
    }

    /// Returns how a stream was closed, if that was lately.
    pub(crate) fn ending(&self, id: u32) -> Option<Ending> {
        // The newest entry counts: a stream that was reset from here may have been reset by the peer as well.
        let closed = self.closed.iter().rev().find(|closed| closed.0 == id);
        closed.map(|closed| closed.1)
    }
}
