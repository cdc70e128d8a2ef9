//! Streams of watches on the way of their connection to another core.
//!
//! A watch takes its position along. On the new core it asks the shard for the changes since, like any watch that has
//! fallen behind. So no event is lost or repeated.

use std::rc::Rc;

use kontiki_engine::shard::event::{Caller, Header};
use kontiki_engine::shard::watch::State;

use super::hub::Watch;
use super::{Inbox, Watches};
use crate::rpc::edge::Edge;

/// A stream without anything of a core.
pub(in crate::rpc) struct MovingStream {
    /// Each watch with the newest header of its shard, so that the client sees no older one.
    watches: Vec<(Watch, Header)>,
    next_id: i64,
    needs_leader: bool,
    caller: Caller,
}

impl Watches {
    /// Returns whether all watches of a stream are live, and the connection has taken all their responses.
    pub(in crate::rpc) fn can_move(&self, stream: u32) -> bool {
        let hub = self.hub.borrow();
        let is_live = |number| {
            let watch = hub.watches.get(number);
            watch.is_some_and(|watch| watch.cursor.state() == State::Live)
        };
        hub.streams.get(&stream).is_some_and(|stream| {
            stream.unread.responses == 0
                && stream.end.is_none()
                && stream.beginning.1 == 0
                && stream.deferred.is_empty()
                && stream.watches.values().all(is_live)
        })
    }

    /// Takes a stream from this core. [`Self::can_move`] must hold.
    pub(in crate::rpc) fn pack(&self, stream: u32) -> MovingStream {
        let hub = &mut *self.hub.borrow_mut();
        let stream = hub.streams.remove(&stream).expect("it can move");
        let pack = |number: u32| {
            let mut watch = self.forget(hub, number).expect("it is live");
            let source = &hub.sources[watch.shard.place()];
            watch.cursor.leave(source.position);
            (*watch, source.header)
        };
        MovingStream {
            watches: stream.watches.into_values().map(pack).collect(),
            next_id: stream.next_id,
            needs_leader: stream.needs_leader,
            caller: stream.caller,
        }
    }

    /// Continues a stream of another core for the call in `slot`. Returns its number.
    pub(in crate::rpc) fn unpack(
        &self,
        edge: &Edge,
        inbox: &Rc<Inbox>,
        slot: u32,
        moving: MovingStream,
    ) -> u32 {
        let stream = self.open(inbox, slot, moving.needs_leader, moving.caller);
        let hub = &mut *self.hub.borrow_mut();
        let mut opened = hub.streams.remove(&stream).expect("just opened");
        opened.next_id = moving.next_id;
        for (mut watch, header) in moving.watches {
            let number = hub.next_number();
            hub.note_header(watch.shard, header);
            // Before the question, as for a new watch.
            self.demand.add(watch.shard, watch.wanted.with_previous);
            opened.watches.insert(watch.id, number);
            opened.watch_bytes += watch.size_bytes();
            (watch.stream, watch.was_live) = (stream, false);
            hub.watches.insert(number, Box::new(watch));
            hub.enqueue(number);
        }
        hub.streams.insert(stream, opened);
        self.go_on_asking(edge, hub);
        stream
    }
}
