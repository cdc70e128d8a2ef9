//! Planned events, in the order of their time.
//!
//! Two events of one moment happen in the order in which they were planned, so nothing depends on how a heap breaks
//! ties.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use slab::Slab;

use super::clock::Moment;

/// Queue of planned events.
#[derive(Debug)]
pub(super) struct Schedule<T> {
    /// Time, number and place of each event. Events are large, and a heap moves its elements.
    heap: BinaryHeap<Reverse<(Moment, u64, usize)>>,
    events: Slab<T>,
    planned: u64,
}

impl<T> Schedule<T> {
    pub(super) fn new() -> Schedule<T> {
        Schedule {
            heap: BinaryHeap::new(),
            events: Slab::new(),
            planned: 0,
        }
    }

    pub(super) fn plan(&mut self, at: Moment, what: T) {
        self.planned += 1;
        self.heap
            .push(Reverse((at, self.planned, self.events.insert(what))));
    }

    pub(super) fn next_time(&self) -> Option<Moment> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }

    /// Returns the next event and its time.
    pub(super) fn next(&mut self) -> Option<(Moment, T)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        Some((at, self.events.remove(place)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: events come by time, and within one moment as planned.
    #[test]
    fn order() {
        let mut schedule = Schedule::new();
        for (at, what) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b'), (5, 'e')] {
            schedule.plan(Moment(at), what);
        }
        let order: String = std::iter::from_fn(|| schedule.next().map(|(_, what)| what)).collect();
        assert_eq!(order, "abcde");
    }
}
