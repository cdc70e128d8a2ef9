//! Counts the live keys of an interval at one revision without visiting them.
//!
//! The index knows how many keys are live at the head. The history knows which keys were created or deleted since the
//! revision; uncommitted changes are among them, and are taken back like all others.
//!
//! ```text
//! live at revision 7            1,000 keys
//! changes since         +a  -b  +c  d        a and c were created, b was deleted, d has a new value
//! live at the head              1,001 keys   1,001 - 1 + 1 - 1 = 1,000
//! ```

use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{COUNT_STEPS, Steps};

/// A count under way.
#[derive(Clone, Debug)]
pub(in crate::keyspace) struct CountJob {
    /// Place in the history of the next change to look at.
    place: u64,
    /// Keys of the interval that the changes before `place` created, less those that they deleted.
    created: i64,
    /// Steps after which visiting the keys would have been shorter.
    left: usize,
    /// Changes truncated before the count began. Any later truncation may have taken one that was looked at.
    truncated: u64,
}

/// State of a count after a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keyspace) enum Counted {
    /// The slice is spent.
    Pending,
    /// Number of live keys.
    Keys(i64),
    /// The keys are to be visited: that is shorter.
    TooLong,
}

impl CountJob {
    /// Starts to count the keys that are live in `span` at main revision `at`. `None` when visiting them is shorter.
    pub(in crate::keyspace) fn new(
        keyspace: &Keyspace,
        span: &Span,
        at: i64,
        steps: &mut Steps,
    ) -> Option<CountJob> {
        steps.take_many(COUNT_STEPS);
        let history = &keyspace.history;
        let place = history.seek(Revision {
            main: at + 1,
            sub: 0,
        });
        let left = match history.lifecycle_steps(place) {
            0 => 0,
            needed => {
                let held = keyspace.keys.count(span).held;
                (needed <= held).then_some(held)?
            }
        };
        Some(CountJob {
            place,
            created: 0,
            left,
            truncated: history.truncated(),
        })
    }

    /// Works for what is left of the slice. `span` is the same in every call.
    pub(in crate::keyspace) fn run(
        &mut self,
        keyspace: &Keyspace,
        span: &Span,
        steps: &mut Steps,
    ) -> Counted {
        let history = &keyspace.history;
        if self.truncated != history.truncated() {
            return Counted::TooLong;
        }
        while let Some((place, change)) = history.next_lifecycle(self.place) {
            if self.left == 0 {
                return Counted::TooLong;
            }
            if !steps.take() {
                return Counted::Pending;
            }
            self.left -= 1;
            self.place = place;
            if let Some((key, created)) = change
                && span.contains(key.bytes())
            {
                self.created += if created { 1 } else { -1 };
            }
        }
        let live = keyspace.keys.count(span).live;
        Counted::Keys(i64::try_from(live).expect("keys fit in memory") - self.created)
    }
}
