//! Number of open watches of all cores, by shard. A shard without any reads no changes.

use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::SHARDS_MAX;

/// Open watches of all cores.
#[derive(Debug, Default)]
pub struct Demand {
    watches: [AtomicUsize; SHARDS_MAX],
    with_previous: [AtomicUsize; SHARDS_MAX],
}

impl Demand {
    /// Counts a watch, before it asks the shard for the current revision.
    pub fn add(&self, shard: ShardId, with_previous: bool) {
        self.with_previous[shard.place()].fetch_add(usize::from(with_previous), Ordering::AcqRel);
        self.watches[shard.place()].fetch_add(1, Ordering::AcqRel);
    }

    /// Counts the end of a watch.
    pub fn remove(&self, shard: ShardId, with_previous: bool) {
        self.watches[shard.place()].fetch_sub(1, Ordering::AcqRel);
        self.with_previous[shard.place()].fetch_sub(usize::from(with_previous), Ordering::AcqRel);
    }

    pub(super) fn has_watches(&self, shard: ShardId) -> bool {
        self.watches[shard.place()].load(Ordering::Acquire) > 0
    }

    pub(super) fn wants_previous(&self, shard: ShardId) -> bool {
        self.with_previous[shard.place()].load(Ordering::Acquire) > 0
    }
}
