//! Position of a watch in the committed changes: what it has, what it misses, and where it gets that.
//!
//! A live watch takes the batches of the [`feed`](super::feed). Any other one asks the shard for older changes, until it
//! has caught up. The caller asks the questions and sends the events.
//!
//! The events of one revision share a response, and a response begins with its size. So a watch reads a revision that
//! exceeds one answer twice: first to measure it, then to send it in pieces as its client reads.
//!
//! A watch that reads has the [`Pin`] of its last batch or answer, which the caller drops if the client lags for long. Only
//! then does a compaction cancel the watch. During the second pass it leaves the response incomplete, and the stream ends.

use super::event::{Changes, ChangesRequest};
use crate::base::planted::{Defect, Planted};
use crate::keyspace::read::events::EventsCompacted;
use crate::keyspace::reclaim::compact::Pin;
use crate::keyspace::request::KeyRange;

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

/// Use of the events in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The events make whole responses.
    Whole,
    /// They are not sent.
    Nothing,
    /// They begin a response whose events have this size. No other response may come between its pieces.
    First { size_bytes: usize },
    /// They continue that response.
    Further { is_last: bool },
    /// A compaction has changed the rest of that response. The stream ends.
    Broken,
}

/// Pass through a revision that exceeds one answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    None,
    /// Events of `size_bytes` lie before change `sub`.
    Measuring {
        sub: u32,
        size_bytes: usize,
    },
    /// Events of `left_bytes` lie at and after change `sub`.
    Sending {
        sub: u32,
        left_bytes: usize,
    },
}

/// Position of one watch.
#[derive(Clone, Copy, Debug)]
pub struct WatchCursor {
    /// First revision that the client wants; zero for the one after the current.
    start: i64,
    /// First revision with changes that the watch has not got. Live watches may be further: they share a position.
    next: i64,
    /// Revision in the first response of the watch. Each later revision gets a response of its own.
    created_at: i64,
    state: State,
    pass: Pass,
    /// Whether the measured revision was the floor. A compaction at a revision takes the `prev_kv` of its events away.
    is_at_floor: bool,
    planted: Planted,
}

impl WatchCursor {
    /// Returns the position of a new watch. `start` is zero for the revision after the current one.
    #[must_use]
    pub fn new(start: i64, planted: Planted) -> WatchCursor {
        WatchCursor {
            start,
            next: 0,
            created_at: 0,
            state: State::Creating,
            pass: Pass::None,
            is_at_floor: false,
            planted,
        }
    }

    /// Returns where the next changes come from.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the first revision with changes that the watch has not got. A live watch may be further.
    #[must_use]
    pub fn next(&self) -> i64 {
        self.next
    }

    /// Returns whether the watch has got nothing since the revision at which it begins.
    #[must_use]
    pub fn is_at_start(&self) -> bool {
        self.next == self.start
    }

    /// Returns whether the watch has sent the first piece of a response, and not the last one.
    #[must_use]
    pub fn is_sending(&self) -> bool {
        matches!(self.pass, Pass::Sending { sub, .. } if sub != 0)
    }

    /// Returns whether the next answer is only measured.
    #[must_use]
    pub fn is_measuring(&self) -> bool {
        matches!(self.pass, Pass::Measuring { .. })
    }

    /// Returns the next request to the shard.
    #[must_use]
    pub fn request(
        &self,
        range: KeyRange,
        with_previous: bool,
        bytes_max: usize,
        pin: Option<Pin>,
    ) -> ChangesRequest {
        ChangesRequest {
            from: match self.state {
                // The far future is answered at once, with the current revision. Such answers keep the order of the requests.
                State::Creating => i64::MAX,
                _ => self.next,
            },
            from_sub: match self.pass {
                Pass::None => 0,
                Pass::Measuring { sub, .. } | Pass::Sending { sub, .. } => sub,
            },
            bytes_max,
            range,
            with_previous,
            pin,
        }
    }

    /// Begins the watch. `revision` is the current one as the first response tells it, and `floor` the oldest with changes.
    ///
    /// # Errors
    /// The first changes that the client wants are compacted.
    pub fn begin(&mut self, revision: i64, floor: i64) -> Result<(), EventsCompacted> {
        self.created_at = revision;
        self.next = match self.start {
            0 => revision + 1,
            start => start,
        };
        self.stay_above(floor)
    }

    /// Moves behind the changes of an answer. `measure` returns the encoded size of those that the client wants. The caller
    /// delivers them, and then calls [`Self::stay_above`].
    pub fn take_answer(&mut self, changes: &Changes, measure: impl FnOnce() -> usize) -> Delivery {
        let (sub, revision) = (changes.next_sub, self.next);
        let is_outdated = changes.floor >= revision.saturating_add(self.is_at_floor.into());
        self.next = changes.next;
        let (pass, delivery) = match self.pass {
            Pass::None | Pass::Sending { sub: 0, .. } if sub == 0 => (Pass::None, Delivery::Whole),
            Pass::None => {
                self.is_at_floor = changes.floor == self.next;
                let size_bytes = measure();
                (Pass::Measuring { sub, size_bytes }, Delivery::Nothing)
            }
            Pass::Measuring { .. } | Pass::Sending { sub: 0, .. } if is_outdated => {
                self.next = revision;
                (Pass::None, Delivery::Nothing)
            }
            Pass::Measuring { size_bytes, .. } => match (sub, size_bytes + measure()) {
                (0, 0) => (Pass::None, Delivery::Nothing),
                (0, left_bytes) => {
                    self.next = revision;
                    (Pass::Sending { sub, left_bytes }, Delivery::Nothing)
                }
                (_, size_bytes) => (Pass::Measuring { sub, size_bytes }, Delivery::Nothing),
            },
            Pass::Sending {
                sub: from_sub,
                left_bytes: size_bytes,
            } => match size_bytes.checked_sub(measure()) {
                // The client does not want the events that may follow.
                Some(0) => {
                    self.next = revision + 1;
                    match from_sub {
                        0 => (Pass::None, Delivery::Whole),
                        _ => (Pass::None, Delivery::Further { is_last: true }),
                    }
                }
                Some(left_bytes) if sub != 0 => {
                    let delivery = match from_sub {
                        0 => Delivery::First { size_bytes },
                        _ => Delivery::Further { is_last: false },
                    };
                    (Pass::Sending { sub, left_bytes }, delivery)
                }
                _ => (self.pass, Delivery::Broken),
            },
        };
        self.pass = pass;
        delivery
    }

    /// Checks that the next changes of the watch still exist.
    ///
    /// # Errors
    /// They are compacted.
    pub fn stay_above(&mut self, floor: i64) -> Result<(), EventsCompacted> {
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

    /// Returns whether successive events of these revisions share a response. As in etcd, only revisions from before the
    /// watch are merged: some clients read just the first event of a response.
    #[must_use]
    pub fn shares_response(&self, earlier: i64, later: i64) -> bool {
        earlier == later || later <= self.created_at
    }

    /// Returns the revision of a response with events: the client has everything up to it. `last` is that of the last event.
    #[must_use]
    pub fn header_revision(&self, last: i64) -> i64 {
        // A watch that begins in the past has read up to `next`, beyond its last event.
        last.max(self.created_at.min(self.next - 1))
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
