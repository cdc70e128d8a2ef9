//! The feature level that the data directory declares, so that an older build refuses it.
//!
//! An older build takes entries that it cannot read for corruption, and cuts them away. So the driver first stores a
//! higher level in the member's identity. Until then the log commits nothing, and a received checkpoint gets no name. An own
//! checkpoint waits for the log anyway.

use crate::base::FeatureLevel;
use crate::shard::Shard;

#[derive(Debug)]
pub(crate) struct StoredLevel {
    stored: FeatureLevel,
    /// Highest level of anything that was to be stored. A truncation does not lower it, because staged entries are still
    /// written.
    needed: FeatureLevel,
    is_storing: bool,
}

impl StoredLevel {
    pub(crate) fn new(stored: FeatureLevel) -> StoredLevel {
        StoredLevel {
            stored,
            needed: stored,
            is_storing: false,
        }
    }

    /// Notes that data of this level is about to be stored. Returns whether that is allowed already.
    pub(crate) fn require(&mut self, level: FeatureLevel) -> bool {
        self.needed = self.needed.max(level);
        !self.is_too_low()
    }

    pub(crate) fn is_too_low(&self) -> bool {
        self.stored < self.needed
    }

    /// Returns the level that is needed, unless the driver is storing one.
    pub(crate) fn begin_storing(&mut self) -> Option<FeatureLevel> {
        (!std::mem::replace(&mut self.is_storing, true)).then_some(self.needed)
    }
}

impl Shard {
    /// Returns whether the log waits for [`Event::LevelStored`](crate::shard::event::Event::LevelStored).
    #[must_use]
    pub fn awaits_stored_level(&self) -> bool {
        self.storage.level.is_too_low()
    }

    /// Requires the level of the log's last entry. Called after each entry that may raise it.
    pub(in crate::shard) fn require_head_level(&mut self) {
        let level = self.state.cluster.feature_level_at_head();
        self.storage.level.require(level);
    }

    pub(in crate::shard) fn level_stored(&mut self, level: FeatureLevel) {
        let state = &mut self.storage.level;
        (state.stored, state.is_storing) = (state.stored.max(level), false);
        if !self.storage.log.in_flight() {
            self.storage.sync.end();
        }
    }
}
