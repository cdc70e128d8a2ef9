//! Streams of watches on the way of their connection to another core.
//!
//! A watch takes its position along. If the new core is further, the watch asks the shard for the changes since, like
//! any watch that has fallen behind. So no event is lost or repeated. Thousands of such requests would delay the events.
//! So for many watches the new core keeps its position, and they move once the old core has reached it.

use std::rc::Rc;

use kontiki_engine::base::CoreId;
use kontiki_engine::shard::event::{Caller, Header};
use kontiki_engine::shard::watch::State;
use kontiki_replica::driver::demand::Arrival;

use super::hub::Watch;
use super::pins::Pins;
use super::progress::Progress;
use super::unread::MovingResponses;
use super::{Inbox, Watches};
use crate::calls::edge::Edge;
use crate::observe::observer::Source;

/// A stream without anything of a core.
pub(crate) struct MovingStream {
    /// Each watch with the newest header of its shard, so that the client sees no older one, and whether it was live.
    watches: Vec<(Watch, Header, bool)>,
    responses: MovingResponses,
    next_id: i64,
    needs_leader: bool,
    client: (Caller, Source),
    progress: Progress,
    pins: Pins,
}

impl Watches {
    /// Returns the number of a stream's watches. `None` if the stream cannot move now.
    pub(crate) fn movable_count(&self, stream: u32) -> Option<usize> {
        let hub = self.hub.borrow();
        let stream = hub.streams.get(&stream)?;
        let can_move = stream.end.is_none()
            && stream.beginning.1 == 0
            && stream.deferred.is_empty()
            && stream.unread.open_bytes().is_none();
        can_move.then_some(stream.watches.len())
    }

    /// Prepares another core for watches of this one.
    pub(crate) fn announce_move(edge: &Edge, to: CoreId) -> Arrival {
        let shards = edge.config.prefixes.shards();
        Arrival::new(&edge.config.demand, to, shards)
    }

    /// Returns whether the live watches have a position at which they can leave. With `may_wait`, it must be as new as
    /// the arrival: the other core holds it, and a compaction may have passed an older one.
    pub(crate) fn can_leave(&self, edge: &Edge, arrival: &Arrival, may_wait: bool) -> bool {
        let hub = &mut *self.hub.borrow_mut();
        hub.pass_skipped(edge);
        let mut starts = arrival.starts.iter();
        let is_behind = starts.any(|(shard, start)| hub.sources[shard.place()].position < *start);
        !(hub.is_in_round() || is_behind && may_wait)
    }

    /// Takes a stream from this core. [`Self::movable_count`] and [`Self::can_leave`] must allow it.
    pub(crate) fn pack(&self, stream: u32) -> MovingStream {
        let hub = &mut *self.hub.borrow_mut();
        let stream = hub.streams.remove(&stream).expect("it can move");
        // As for a closed stream: each watch releases its part.
        hub.memory.held.add(stream.watch_bytes as usize);
        self.changed.ring();
        let pack = |number: u32| {
            let mut watch = self.forget(hub, number).expect("its stream has it");
            let source = &hub.sources[watch.shard.place()];
            let is_live = watch.cursor.state() == State::Live;
            if is_live {
                watch.cursor.leave(source.position);
            }
            (*watch, source.header, is_live)
        };
        MovingStream {
            watches: stream.watches.into_values().map(pack).collect(),
            responses: stream.unread.pack(),
            next_id: stream.next_id,
            needs_leader: stream.needs_leader,
            client: (stream.caller, stream.source),
            progress: stream.progress.moved(),
            pins: stream.pins,
        }
    }

    /// Continues a stream of another core for the call in `slot`. Returns its number.
    pub(crate) fn unpack(
        &self,
        edge: &Edge,
        inbox: &Rc<Inbox>,
        slot: u32,
        moving: MovingStream,
        arrival: Option<&Arrival>,
    ) -> u32 {
        // If the mailbox of the other core is full, the connection returns to its old core.
        let arrival = arrival.filter(|arrival| arrival.core == self.core);
        let stream = self.open(inbox, slot, moving.needs_leader, moving.client);
        let hub = &mut *self.hub.borrow_mut();
        hub.streams.get_mut(&stream).expect("just opened").pins = moving.pins;
        for (mut watch, header, was_live) in moving.watches {
            let number = hub.next_number();
            hub.note_header(watch.shard, header);
            self.count_demand(&watch, 1);
            let opened = hub.streams.get_mut(&stream).expect("just opened");
            opened.watches.insert(watch.id, number);
            opened.watch_bytes += watch.size_bytes();
            watch.stream = stream;
            let unsent = arrival
                .filter(|_| was_live)
                .map_or(i64::MAX, |it| it.starts[watch.shard.place()].1 - 1);
            hub.watches.insert(number, Box::new(watch));
            self.go_on(edge, hub, number, unsent);
        }
        let opened = hub.streams.get_mut(&stream).expect("just opened");
        opened.unread.unpack(moving.responses);
        opened.next_id = moving.next_id;
        opened.progress = moving.progress;
        hub.advance_progress(edge, stream);
        stream
    }
}
