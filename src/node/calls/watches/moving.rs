//! Streams of watches on the way of their connection to another core.
//!
//! A watch takes its position along. If the new core is further, the watch asks the shard for the changes since, like
//! any watch that has fallen behind. So no event is lost or repeated.

use std::rc::Rc;
use std::sync::Arc;

use kontiki_engine::shard::event::{Caller, Header};
use kontiki_engine::shard::watch::State;

use super::hub::Watch;
use super::progress::Progress;
use super::{Inbox, Watches};
use crate::calls::edge::Edge;
use crate::driver::demand::Demand;
use crate::observe::observer::Source;

/// A stream without anything of a core.
pub(crate) struct MovingStream {
    /// Each watch with the newest header of its shard, so that the client sees no older one.
    watches: Vec<(Watch, Header)>,
    next_id: i64,
    needs_leader: bool,
    client: (Caller, Source),
    /// Counts the watches on their way, so that the shard goes on sending changes.
    demand: Arc<Demand>,
}

impl Drop for MovingStream {
    fn drop(&mut self) {
        for (watch, _) in &self.watches {
            self.demand.remove(watch.shard, watch.wanted.with_previous);
        }
    }
}

impl Watches {
    /// Returns whether a stream has at most `room` watches, all of them live. Subtracts them from `room`.
    pub(crate) fn fits_a_move(&self, stream: u32, room: &mut usize) -> bool {
        let hub = self.hub.borrow();
        let is_live = |number| {
            let watch = hub.watches.get(number);
            watch.is_some_and(|watch| watch.cursor.state() == State::Live)
        };
        hub.streams.get(&stream).is_some_and(|stream| {
            let fits = stream.watches.len() <= *room;
            *room = room.saturating_sub(stream.watches.len());
            fits && stream.end.is_none()
                && stream.progress != Progress::Owed
                && stream.beginning.1 == 0
                && stream.deferred.is_empty()
                && stream.watches.values().all(is_live)
        })
    }

    /// Returns whether the connection has taken all responses of a stream, and its watches are at their shared position.
    pub(crate) fn is_taken(&self, stream: u32) -> bool {
        let hub = self.hub.borrow();
        let stream = hub.streams.get(&stream);
        stream.is_some_and(|stream| stream.unread.responses == 0) && !hub.is_in_round()
    }

    /// Takes a stream from this core. [`Self::fits_a_move`] and [`Self::is_taken`] must hold.
    pub(crate) fn pack(&self, stream: u32) -> MovingStream {
        let hub = &mut *self.hub.borrow_mut();
        let stream = hub.streams.remove(&stream).expect("it can move");
        // As for a closed stream: each watch releases its part.
        hub.memory.held.add(stream.watch_bytes as usize);
        let pack = |number: u32| {
            let live = hub.watches.get(&number).expect("it is live");
            self.demand.add(live.shard, live.wanted.with_previous);
            let mut watch = self.forget(hub, number).expect("it is live");
            let source = &hub.sources[watch.shard.place()];
            watch.cursor.leave(source.position);
            (*watch, source.header)
        };
        MovingStream {
            watches: stream.watches.into_values().map(pack).collect(),
            next_id: stream.next_id,
            needs_leader: stream.needs_leader,
            client: (stream.caller, stream.source),
            demand: Arc::clone(&self.demand),
        }
    }

    /// Continues a stream of another core for the call in `slot`. Returns its number.
    pub(crate) fn unpack(
        &self,
        edge: &Edge,
        inbox: &Rc<Inbox>,
        slot: u32,
        mut moving: MovingStream,
    ) -> u32 {
        let stream = self.open(inbox, slot, moving.needs_leader, moving.client.clone());
        let hub = &mut *self.hub.borrow_mut();
        for (mut watch, header) in std::mem::take(&mut moving.watches) {
            let number = hub.next_number();
            hub.note_header(watch.shard, header);
            let opened = hub.streams.get_mut(&stream).expect("just opened");
            opened.watches.insert(watch.id, number);
            opened.watch_bytes += watch.size_bytes();
            watch.stream = stream;
            let known = watch.cursor.next() - 1;
            hub.watches.insert(number, Box::new(watch));
            self.go_on(edge, hub, number, known);
        }
        let opened = hub.streams.get_mut(&stream).expect("just opened");
        opened.next_id = moving.next_id;
        opened.progress = Progress::Arriving;
        stream
    }
}
