//! Warning of watches that start at a future revision of their shard, which the client probably took from another shard.
//!
//! A valid revision also lies in the future of a member that lags. So a linearizable read decides. The watch does not wait.

use std::rc::Rc;

use futures_util::future::join_all;
use kontiki_client::advice::shards::PartialCall;
use kontiki_engine::base::ShardId;

use super::catch_up::catch_up_shard;
use super::hub::Hub;
use crate::calls::edge::Edge;
use crate::observe::partial_calls::FutureWatch;

/// Checks the queued watches of a core, for as long as the process lives.
pub async fn report_future_starts(edge: Rc<Edge>) {
    let check = async |(shard, watch): (ShardId, FutureWatch)| {
        let revision = catch_up_shard(&edge, shard).await;
        if revision.is_some_and(|revision| watch.start - 1 > revision) {
            edge.partial_calls
                .note(PartialCall::Watch, shard, watch.address, edge.clock.now());
        }
    };
    loop {
        let watches = edge.partial_calls.next_watches().await;
        join_all(watches.into_iter().map(&check)).await;
    }
}

/// Queues a new watch if it skips revisions after `revision`, the newest one of its shard at this member.
pub(super) fn check_start(edge: &Edge, hub: &Hub, number: u32, revision: i64) {
    if !edge.config.prefixes.is_empty()
        && let Some(watch) = hub.watches.get(&number)
        && watch.wanted.start - 1 > revision
        && let Some(stream) = hub.streams.get(&watch.stream)
    {
        let (start, address) = (watch.wanted.start, stream.source.address);
        edge.partial_calls
            .queue_watch(watch.shard, FutureWatch { start, address });
    }
}
