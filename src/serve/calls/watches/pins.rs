//! Pins of the watches of a stream that read from the shard.
//!
//! A watch leaves the live ones for a large revision or a burst, although its client keeps up. Its pin then keeps its next
//! events through a compaction. Pins delay the reuse of memory, so a client that stalls or lags for long loses them.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_engine::keyspace::reclaim::compact::Pin;

use crate::budget::stall::Stall;
use crate::limits::{WATCH_LEADER_LOOK, WATCH_PINNED_MAX};

#[derive(Default)]
pub(super) struct Pins {
    /// Pins by the ids that the client knows.
    by_watch: BTreeMap<i64, Pin>,
    /// Time since the stream had no pin.
    age: Duration,
}

impl Pins {
    pub(super) fn of(&self, watch_id: i64) -> Option<Pin> {
        self.by_watch.get(&watch_id).cloned()
    }

    /// Gives a pin to a watch that is new, or was live until now.
    pub(super) fn insert(&mut self, watch_id: i64, pin: Option<&Pin>) {
        self.by_watch.extend(pin.map(|pin| (watch_id, pin.clone())));
    }

    /// Replaces the pin of a watch, unless it has lost it.
    pub(super) fn renew(&mut self, watch_id: i64, pin: Option<&Pin>) {
        if self.by_watch.contains_key(&watch_id) {
            self.insert(watch_id, pin);
        }
    }

    pub(super) fn remove(&mut self, watch_id: i64) {
        if self.by_watch.remove(&watch_id).is_some() && self.by_watch.is_empty() {
            *self = Pins::default();
        }
    }

    /// Drops the pins after their time. Called once in each [`WATCH_LEADER_LOOK`].
    pub(super) fn expire(&mut self, stall: Stall) {
        self.age += WATCH_LEADER_LOOK;
        if self.by_watch.is_empty() || stall.is_long() || self.age > WATCH_PINNED_MAX {
            *self = Pins::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_engine::keyspace::Keyspace;

    use super::*;

    /// Goal: a client that reads and never catches up loses its pins, and gets none back from later responses.
    #[test]
    fn pins_expire() {
        let (mut pins, pin) = (Pins::default(), Keyspace::new().pin_events(1, None));
        pins.insert(7, Some(&pin));
        for looks in 1..100 {
            pins.expire(Stall(Duration::ZERO));
            pins.renew(7, Some(&pin));
            assert_eq!(
                pins.of(7).is_some(),
                WATCH_LEADER_LOOK * looks <= WATCH_PINNED_MAX
            );
        }
    }
}
