//! Counts and log lines of one core for the calls that [`PartialCall`] lists. Only for a cluster with shards.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use kontiki_client::advice::shards::{METRIC, PartialCall};
use kontiki_engine::base::{Instant, ShardId};
use kontiki_runtime::io::doorbell::Doorbell;
use kontiki_runtime::io::meters::counters;
use prometheus::IntCounterVec;

use super::notes::RareLog;

/// Least time between two lines about one kind of call. Periodic jobs repeat these calls.
const LOG_INTERVAL: Duration = Duration::from_hours(1);

static COUNTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counters(
        METRIC,
        "Calls that may have covered less than expected, because of shards.",
        &["call"],
    )
});

/// Watch that starts after the next revision of its shard at this member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FutureWatch {
    pub(crate) start: i64,
    pub(crate) address: Option<SocketAddr>,
}

pub(crate) struct PartialCalls {
    logs: [RareLog; PartialCall::ALL.len()],
    /// The unchecked watch with the highest start in each shard.
    watches: RefCell<BTreeMap<ShardId, FutureWatch>>,
    doorbell: Doorbell,
}

impl PartialCalls {
    pub(crate) fn new() -> PartialCalls {
        PartialCalls {
            logs: PartialCall::ALL.map(|_| RareLog::new(LOG_INTERVAL)),
            watches: RefCell::default(),
            doorbell: Doorbell::default(),
        }
    }

    /// Counts a call, and logs it at a limited rate.
    #[cold]
    pub(crate) fn note(
        &self,
        call: PartialCall,
        shard: ShardId,
        address: Option<SocketAddr>,
        now: Instant,
    ) {
        COUNTS.with_label_values(&[call.name()]).inc();
        if let Some(unlogged) = self.logs[call as usize].may_log(now) {
            let (fact, advice) = call.texts();
            let remote_addr = address.map(tracing::field::display);
            tracing::warn!(
                served_shard = shard.0,
                remote_addr,
                unlogged,
                "{fact}. {advice}"
            );
        }
    }

    /// Queues a watch for [`Self::next_watches`].
    #[cold]
    pub(crate) fn queue_watch(&self, shard: ShardId, watch: FutureWatch) {
        let mut watches = self.watches.borrow_mut();
        let highest = watches.entry(shard).or_insert(watch);
        *highest = watch.max(*highest);
        self.doorbell.ring();
    }

    /// Waits for queued watches, and takes them.
    pub(crate) async fn next_watches(&self) -> BTreeMap<ShardId, FutureWatch> {
        self.doorbell.wait().await;
        self.watches.take()
    }
}
