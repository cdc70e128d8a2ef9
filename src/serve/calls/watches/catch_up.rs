//! First linearizable read of each shard, which lets watches begin without a leader from then on.
//!
//! A watch is checked once and lasts. So a shard begins none until a majority has confirmed its state once: after a start,
//! it may not know that authentication is on.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use kontiki_engine::base::limits::TICK_MILLIS;
use kontiki_engine::base::{MemberId, ShardId};
use kontiki_engine::shard::event::{Caller, LocalRequest, ReadRequest, Request, Response};

use crate::calls::ask::ShardClient;
use crate::calls::edge::Edge;

/// Completes when each shard has served a linearizable read.
pub async fn catch_up(edge: Rc<Edge>) {
    let shards = edge.config.prefixes.shards();
    join_all(shards.map(|shard| catch_up_shard(&edge, shard))).await;
}

/// Returns the revision of a linearizable read, or `None` if the member stops first.
pub(super) async fn catch_up_shard(edge: &Rc<Edge>, shard: ShardId) -> Option<i64> {
    let client = ShardClient::new(Rc::clone(edge), Caller::Member);
    while !edge.is_stopping() {
        // A read that waits for a leader would delay a shutdown.
        let status = client.ask_shard(shard, LocalRequest::Status.into()).await;
        let has_leader =
            matches!(status, Ok((_, Response::Status(status))) if status.leader != MemberId(0));
        let read = Request::Read(ReadRequest::MemberList);
        if has_leader && let Ok((header, _)) = client.ask_shard(shard, read).await {
            return Some(header.revision);
        }
        edge.clock.sleep(Duration::from_millis(TICK_MILLIS)).await;
    }
    None
}
