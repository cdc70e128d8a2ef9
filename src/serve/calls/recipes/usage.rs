//! Admin.Usage: scans the shards leg by leg, and adds the busy lists.
//!
//! A row may span shards. So the rows of all shards are merged in their order, and only the largest are kept.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::read::usage::{Sizes, UsageScan};
use kontiki_engine::shard::event::{Caller, Header, LocalRequest, ReadRequest, Response};
use kontiki_etcd::api::convert;
use kontiki_etcd::api::status::{self, Status};
use kontiki_etcd::api::usage::{LargestRows, UsageQuery};
use kontiki_runtime::io::pool::Pool;

use super::Run;
use crate::calls::ask::ShardClient;
use crate::limits::EDGE_PIECE_PAUSE;

/// Calls that run on one core at a time.
const CALLS_MAX: usize = 8;

static GROUPING: Pool = Pool::new("usage");

/// Scan of one shard.
struct Part {
    shard: ShardId,
    /// Rows that are not merged yet. Empty only at the end.
    rows: VecDeque<(Bytes, Sizes)>,
    rest: Option<Box<UsageScan>>,
}

impl Run {
    pub(super) async fn usage(&self, query: UsageQuery) -> Result<Bytes, Status> {
        let (mut header, _) = self.shard.ask(LocalRequest::RequireRoot.into()).await?;
        let running = Rc::clone(&self.edge.recipes.usage_calls);
        if Rc::strong_count(&running) > CALLS_MAX + 1 {
            self.edge.notes.overload("too many concurrent Usage calls");
            return Err(status::TOO_MANY_REQUESTS);
        }
        let (samples, now) = (Arc::clone(&self.edge.config.samples), self.edge.clock.now());
        let own = query.clone();
        let report = GROUPING.run(move || samples.report(now, &own)).await;
        let mut response = report.map_err(|_| status::TOO_MANY_REQUESTS)?;
        if !query.skips_scan {
            let largest = self.scan(&query, &mut header).await?;
            largest.finish(query.grouping.prefix, &mut response);
        }
        response.header = self.header(&header);
        convert::frame(&response)
    }

    /// Returns the largest rows, and sets `header` to that of the root shard's first leg.
    async fn scan(&self, query: &UsageQuery, header: &mut Header) -> Result<LargestRows, Status> {
        // The caller was checked once. Its token may expire during a long scan.
        let client = ShardClient::new(Rc::clone(&self.edge), Caller::Member);
        let mut parts = Vec::new();
        for shard in self.edge.config.prefixes.shards() {
            let mut part = Part {
                shard,
                rows: VecDeque::new(),
                rest: Some(UsageScan::new(query.grouping.clone())),
            };
            if let (Some(first), ShardId::ROOT) = (self.refill(&client, &mut part).await?, shard) {
                *header = first;
            }
            parts.push(part);
        }
        let mut largest = LargestRows::new(query.rows_max);
        loop {
            parts.retain(|part| !part.rows.is_empty());
            let first = parts
                .iter_mut()
                .min_by(|one, other| one.rows[0].0.cmp(&other.rows[0].0));
            let Some(part) = first else {
                return Ok(largest);
            };
            let (name, sizes) = part.rows.pop_front().expect("empty parts were removed");
            largest.add(name, sizes);
            self.refill(&client, part).await?;
        }
    }

    /// Asks for legs until a part has rows or is at its end. Returns the header of the first of them.
    async fn refill(
        &self,
        client: &ShardClient,
        part: &mut Part,
    ) -> Result<Option<Header>, Status> {
        let mut first = None;
        while part.rows.is_empty()
            && let Some(scan) = part.rest.take()
        {
            // Lets the core look at its sockets.
            self.edge.clock.sleep(EDGE_PIECE_PAUSE).await;
            let request = ReadRequest::Usage(scan).into();
            let (header, Response::Usage(page)) = client.ask_shard(part.shard, request).await?
            else {
                return Err(status::WRONG_ANSWER);
            };
            first.get_or_insert(header);
            (part.rows, part.rest) = (page.rows.into(), page.rest);
        }
        Ok(first)
    }
}
