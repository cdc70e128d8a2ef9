//! Watches of all cores as the shards see them, and the position of each shard's feed as the cores see it.
//!
//! A shard without watches reads no changes, and a core gets a batch only if one of its watches may match. The core
//! learns of the skipped revisions with its next batch, or from `Demand::position_after_skips`. All atomics are
//! sequentially consistent, and the two sides use them in opposite orders:
//!
//! ```text
//! shard:  store `offering`, read the filters, store `mailed`, store `offered`
//! core:   write its filter, load `offering`               load `offered`, load `mailed`
//! ```

use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI32, AtomicI64};
use std::sync::{Arc, OnceLock};

use kontiki_engine::base::{CoreId, ShardId};
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::shard::feed::Batch;

use super::key_filter::KeyFilter;

/// Changes above which a batch goes to each core with watches. A search would cost more than the message.
const FILTERED_EVENTS_MAX: usize = 64;

/// Open watches of all cores.
#[derive(Debug)]
pub struct Demand {
    shards: Vec<ShardDemand>,
    cores: Vec<CoreDemand>,
}

#[derive(Debug, Default)]
struct ShardDemand {
    watches: AtomicI32,
    with_previous: AtomicI32,
    /// Watches by core.
    of_cores: Vec<AtomicI32>,
    /// End of the newest batch. Its receivers may not be chosen yet.
    offering: AtomicI64,
    /// End of the newest batch whose receivers are chosen.
    offered: AtomicI64,
    /// End of the newest batch for each core.
    mailed: Vec<AtomicI64>,
}

#[derive(Debug, Default)]
struct CoreDemand {
    filter: OnceLock<KeyFilter>,
    /// Arrivals for which the core keeps its position.
    holds: AtomicI32,
}

/// Batch for one core.
#[derive(Debug, Default)]
pub struct Offer {
    /// Revisions between the core's previous batch and this one that match none of its watches.
    pub skipped: Range<i64>,
    pub batch: Arc<Batch>,
}

impl Demand {
    #[must_use]
    pub fn new(core_count: usize, shard_count: usize) -> Demand {
        fn defaults<T: Default>(count: usize) -> Vec<T> {
            (0..count).map(|_| T::default()).collect()
        }
        let shard = |_| ShardDemand {
            of_cores: defaults(core_count),
            mailed: defaults(core_count),
            ..ShardDemand::default()
        };
        Demand {
            shards: (0..shard_count).map(shard).collect(),
            cores: defaults(core_count),
        }
    }

    /// Counts a watch: with a `change` of 1 before it asks the shard for the current revision, and with -1 at its end.
    pub fn count(
        &self,
        core: CoreId,
        shard: ShardId,
        range: &KeyRange,
        with_previous: bool,
        change: i32,
    ) {
        let (core, shard) = (core.0 as usize, &self.shards[shard.place()]);
        let filter = self.cores[core].filter.get_or_init(KeyFilter::new);
        filter.count(range, change);
        if with_previous {
            shard.with_previous.fetch_add(change, SeqCst);
        }
        shard.of_cores[core].fetch_add(change, SeqCst);
        shard.watches.fetch_add(change, SeqCst);
    }

    #[must_use]
    pub fn has_watches(&self, shard: ShardId) -> bool {
        self.shards[shard.place()].watches.load(SeqCst) != 0
    }

    #[must_use]
    pub fn wants_previous(&self, shard: ShardId) -> bool {
        self.shards[shard.place()].with_previous.load(SeqCst) != 0
    }

    /// Chooses the receivers of a shard's next batch. The cores in `lost` have missed a batch, and get this one in any case.
    pub fn offer(&self, batch: Batch, lost: &[CoreId], offers: &mut Vec<(CoreId, Offer)>) {
        let shard = &self.shards[batch.shard.place()];
        let last_end = shard.offering.swap(batch.next, SeqCst);
        let is_for_all = batch.from != last_end
            || batch.keys.is_some()
            || batch.events.len() > FILTERED_EVENTS_MAX;
        let batch = Arc::new(batch);
        let may_match = |filter: &KeyFilter| {
            is_for_all || batch.events.iter().any(|it| filter.may_contain(&it.kv.key))
        };
        for (place, watches) in shard.of_cores.iter().enumerate() {
            let core = CoreId(place as u32);
            if watches.load(SeqCst) > 0 && self.cores[place].filter.get().is_some_and(may_match)
                || lost.contains(&core)
            {
                let skipped = shard.mailed[place].swap(batch.next, SeqCst)..last_end;
                let batch = Arc::clone(&batch);
                offers.push((core, Offer { skipped, batch }));
            }
        }
        shard.offered.store(batch.next, SeqCst);
    }

    /// Returns the end of the newest batch for a core. The batch may still be in flight.
    pub fn mailed_end(&self, core: CoreId, shard: ShardId) -> i64 {
        self.shards[shard.place()].mailed[core.0 as usize].load(SeqCst)
    }

    /// Returns the position of a core's live watches, moved past the batches that the shard has not sent to it.
    pub fn position_after_skips(&self, core: CoreId, shard: ShardId, position: i64) -> i64 {
        let offered = self.shards[shard.place()].offered.load(SeqCst);
        match position >= self.mailed_end(core, shard) {
            true => position.max(offered),
            false => position,
        }
    }

    /// Returns whether a core is to keep its position, so that arriving watches can join it there.
    pub fn is_held(&self, core: CoreId) -> bool {
        self.cores[core.0 as usize].holds.load(SeqCst) > 0
    }
}

/// Subscription of a core to all changes, while watches move to it. It keeps its position meanwhile, and so the pins
/// of its batches.
pub struct Arrival {
    demand: Arc<Demand>,
    pub core: CoreId,
    /// Each shard, with the revision from which the core gets all its changes.
    pub starts: Vec<(ShardId, i64)>,
}

impl Arrival {
    pub fn new(
        demand: &Arc<Demand>,
        core: CoreId,
        shards: impl Iterator<Item = ShardId>,
    ) -> Arrival {
        let mut arrival = Arrival {
            demand: Arc::clone(demand),
            core,
            starts: shards.map(|shard| (shard, 0)).collect(),
        };
        arrival.count(1);
        for (shard, start) in &mut arrival.starts {
            *start = demand.shards[shard.place()].offering.load(SeqCst);
        }
        arrival
    }

    fn count(&self, change: i32) {
        let holds = &self.demand.cores[self.core.0 as usize].holds;
        holds.fetch_add(change, SeqCst);
        // The empty key is a prefix of all keys.
        let all = KeyRange::default();
        for (shard, _) in &self.starts {
            self.demand.count(self.core, *shard, &all, true, change);
        }
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        self.count(-1);
    }
}
