//! Position of a watch in the committed changes: what it has, what it misses, and where it gets that.
//!
//! A live watch takes the batches of the [`feed`](super::feed). Any other one asks the shard for older changes, until it
//! has caught up. The caller asks the questions and sends the events.

use super::event::Changes;
use crate::base::planted::{Defect, Planted};
use crate::keyspace::events::EventsCompacted;

/// Source of a watch's next changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// None yet: the client does not know that the watch exists.
    Creating,
    /// An answer of the shard, which was asked or will be.
    Reading,
    /// None until the client has read more.
    Behind,
    /// The batches.
    Live,
}

/// Position of one watch.
#[derive(Clone, Copy, Debug)]
pub struct WatchCursor {
    /// First revision that the client wants; zero for the one after the current.
    start: i64,
    /// First revision with changes that the watch has not got. Live watches may be further: they share a position.
    next: i64,
    state: State,
    planted: Planted,
}

impl WatchCursor {
    /// Returns the position of a new watch. `start` is zero for the revision after the current one.
    #[must_use]
    pub fn new(start: i64, planted: Planted) -> WatchCursor {
        WatchCursor {
            start,
            next: 0,
            state: State::Creating,
            planted,
        }
    }

    /// Returns where the next changes come from.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the first revision of the next question to the shard.
    #[must_use]
    pub fn question(&self) -> i64 {
        match self.state {
            // The far future is answered at once, with the current revision. Such answers keep the order of the requests.
            State::Creating => i64::MAX,
            _ => self.next,
        }
    }

    /// Begins the watch. `revision` is the current one as the first response tells it, and `floor` the oldest with changes.
    ///
    /// # Errors
    /// The first changes that the client wants are compacted.
    pub fn begin(&mut self, revision: i64, floor: i64) -> Result<(), EventsCompacted> {
        self.next = match self.start {
            0 => revision + 1,
            start => start,
        };
        self.stay_above(floor)
    }

    /// Moves behind the changes of an answer, all of which the watch takes.
    ///
    /// # Errors
    /// The changes that follow are compacted.
    pub fn take_answer(&mut self, changes: &Changes) -> Result<(), EventsCompacted> {
        self.next = changes.next;
        self.stay_above(changes.floor)
    }

    fn stay_above(&mut self, floor: i64) -> Result<(), EventsCompacted> {
        if self.next >= floor {
            return Ok(());
        }
        if self.planted.has(Defect::CompactedChangesSkipped) {
            self.next = floor;
            return Ok(());
        }
        Err(EventsCompacted { floor })
    }

    /// Decides how the watch goes on after an answer. `revision` was the newest one then, and `position` is that of the
    /// live watches. If `is_slow`, the client has to read first.
    pub fn go_on(&mut self, revision: i64, position: i64, is_slow: bool) -> State {
        // The live watches may have had batches that are newer than the answer.
        let joins = self.next >= position || self.planted.has(Defect::ChangesLostGoingLive);
        self.state = if is_slow {
            State::Behind
        } else if self.next > revision && joins {
            State::Live
        } else {
            State::Reading
        };
        self.state
    }

    /// Stops reading until the client has room.
    pub fn wait(&mut self) {
        self.state = State::Behind;
    }

    /// Has a watch that was behind ask for older changes.
    pub fn read_on(&mut self) {
        self.state = State::Reading;
    }

    /// Returns whether a live watch misses changes before a batch that begins with revision `from`.
    #[must_use]
    pub fn misses(&self, from: i64, position: i64) -> bool {
        self.state == State::Live && self.next.max(position) < from
    }

    /// Returns whether a live watch takes a change of a batch. Batches may begin before the end of what it has read.
    #[must_use]
    pub fn takes(&self, revision: i64) -> bool {
        let repeats = self.planted.has(Defect::ChangesRepeatedGoingLive);
        revision >= self.next || repeats && revision >= self.start
    }

    /// Ends the live part of a watch that cannot take a batch. `position` is that of the last batch it has got.
    pub fn leave(&mut self, position: i64) {
        self.next = self.next.max(position);
        self.state = State::Reading;
    }

    /// Returns the revision of a response with events: the client has everything up to it. `last` is that of the last event.
    #[must_use]
    pub fn header_revision(&self, last: i64) -> i64 {
        // A watch that catches up has read up to `next`, beyond its last event.
        last.max(self.next - 1)
    }

    /// Returns the revision up to which the client has everything. `None` while the watch has not caught up, or begins
    /// later.
    #[must_use]
    pub fn progress(&self, position: i64) -> Option<i64> {
        let seen = self.next.max(position) - 1;
        let has_all = self.state == State::Live || self.planted.has(Defect::ProgressBeforeChanges);
        (has_all && self.start <= seen).then_some(seen)
    }
}
