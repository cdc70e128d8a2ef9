//! Responses that the client of a stream has not read.
//!
//! Small ones are joined: a client may take very many small DATA frames for an attack, and each costs both sides. A large
//! one is added in pieces, and later responses wait until its last piece has left.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_etcd::api::watch::{EncodedEvent, Frames};

use super::memory::Memory;
use crate::limits::WATCH_JOINED_BYTES_MAX;

pub(super) struct Unread {
    /// Joined responses and pieces, with their number.
    full: VecDeque<(Vec<u8>, usize)>,
    /// Responses that others may follow, and their number.
    last: (Vec<u8>, usize),
    /// Set while a large response lacks pieces: the number and the size of the elements of `full` that may leave.
    open: Option<(usize, usize)>,
    /// Events of that response that wait for the rest of their fragment.
    kept: Vec<EncodedEvent>,
    pub(super) bytes: usize,
    pub(super) responses: usize,
    /// Size of the last frame, which the connection may still hold.
    pub(super) taken_bytes: usize,
    /// Size of the last joined responses. The next ones get as much room at once.
    usual_bytes: usize,
    pub(super) memory: Rc<Memory>,
}

/// Unread responses on their way to another core.
pub(super) struct MovingResponses {
    full: VecDeque<(Vec<u8>, usize)>,
    taken_bytes: usize,
}

/// Buffers for the pieces of the large response.
pub(super) struct Pieces<'a>(pub(super) &'a mut Unread);

impl Unread {
    pub(super) fn new(memory: Rc<Memory>) -> Unread {
        Unread {
            full: VecDeque::new(),
            last: (Vec::new(), 0),
            open: None,
            kept: Vec::new(),
            bytes: 0,
            responses: 0,
            taken_bytes: 0,
            usual_bytes: 0,
            memory,
        }
    }

    /// Returns the next frame. The connection has sent the one before.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        self.set_taken(0);
        if let Some((count, bytes)) = &mut self.open {
            *count = count.checked_sub(1)?;
            *bytes -= self.full[0].0.len();
        } else if self.full.is_empty() {
            self.close_last();
        }
        let (joined, responses) = self.full.pop_front()?;
        self.bytes -= joined.len();
        self.responses -= responses;
        self.memory.held.release(joined.len());
        self.set_taken(joined.len());
        Some(joined.into())
    }

    /// Returns the bytes up to the newest piece while a large response lacks pieces.
    pub(super) fn open_bytes(&self) -> Option<usize> {
        self.open.map(|(_, bytes)| bytes)
    }

    /// Lets the responses leave that have waited for the last piece.
    pub(super) fn end_pieces(&mut self) {
        self.open = None;
    }

    /// Keeps events for the next fragment, and returns those that were kept before.
    pub(super) fn replace_kept(&mut self, events: Vec<EncodedEvent>) -> Vec<EncodedEvent> {
        let size = |events: &[EncodedEvent]| {
            size_of_val(events)
                + events
                    .iter()
                    .map(|event| event.bytes().len())
                    .sum::<usize>()
        };
        self.memory.held.add(size(&events));
        self.memory.held.release(size(&self.kept));
        std::mem::replace(&mut self.kept, events)
    }

    /// Takes the responses from this core. No large response may lack pieces.
    pub(super) fn pack(mut self) -> MovingResponses {
        self.close_last();
        MovingResponses {
            full: std::mem::take(&mut self.full),
            taken_bytes: self.taken_bytes,
        }
    }

    /// Adds the responses from another core, before any other.
    pub(super) fn unpack(&mut self, moving: MovingResponses) {
        self.bytes = moving.full.iter().map(|(joined, _)| joined.len()).sum();
        self.responses = moving.full.iter().map(|(_, count)| count).sum();
        self.memory.held.add(self.bytes);
        self.full = moving.full;
        self.set_taken(moving.taken_bytes);
    }

    /// Drops all responses.
    pub(super) fn clear(&mut self) {
        *self = Unread::new(Rc::clone(&self.memory));
    }

    fn set_taken(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.taken_bytes, bytes);
        let all = &self.memory.taken_bytes;
        all.set(all.get() - before + bytes);
    }

    fn count(&mut self, size: usize) {
        self.bytes += size;
        self.responses += 1;
        self.memory.held.add(size);
    }

    fn close_last(&mut self) {
        let (joined, responses) = std::mem::take(&mut self.last);
        if responses > 0 {
            self.usual_bytes = joined.len().min(WATCH_JOINED_BYTES_MAX);
            self.full.push_back((joined, responses));
        }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.memory.held.release(self.bytes);
        self.replace_kept(Vec::new());
        self.set_taken(0);
    }
}

impl Frames for Unread {
    fn next(&mut self, size: usize) -> &mut Vec<u8> {
        if self.last.0.len() + size > WATCH_JOINED_BYTES_MAX {
            self.close_last();
        }
        self.count(size);
        self.last.1 += 1;
        let room = if self.last.0.is_empty() {
            size.max(self.usual_bytes)
        } else {
            size
        };
        self.last.0.reserve(room);
        &mut self.last.0
    }
}

impl Pieces<'_> {
    /// Holds later responses back, unless they are held already. Returns [`Unread::open`].
    pub(super) fn open(&mut self) -> (usize, usize) {
        let unread = &mut *self.0;
        if unread.open.is_none() {
            unread.close_last();
        }
        *unread.open.get_or_insert((unread.full.len(), unread.bytes))
    }
}

impl Frames for Pieces<'_> {
    fn next(&mut self, size: usize) -> &mut Vec<u8> {
        let (count, bytes) = self.open();
        let unread = &mut *self.0;
        unread.open = Some((count + 1, bytes + size));
        unread.count(size);
        unread.full.insert(count, (Vec::with_capacity(size), 1));
        &mut unread.full[count].0
    }
}
