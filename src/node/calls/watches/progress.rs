//! Progress of watches: responses to requests for it, and periodic notifications.
//!
//! A request costs the logarithm of the stream's watches, unless these lie in several shards.

use std::collections::BTreeSet;

use kontiki_engine::base::ShardId;
use kontiki_engine::shard::event::Header;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::watch;

use super::hub::{Hub, Watch};
use crate::calls::edge::Edge;

/// Treatment of requests for progress while watches of the stream are not live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// A request gets no response, as in etcd.
    Dropped,
    /// The stream comes from another core. Its client was up to date, and expects a response.
    Arriving,
    /// A request waits until the watches of the moved stream are live, or until the end of a round.
    Owed,
}

/// Live watches of a stream, by shard and by the revision at which they became live.
#[derive(Default)]
pub(super) struct LiveWatches {
    all: BTreeSet<(ShardId, i64, u32)>,
    /// Those of them that may begin in the future.
    at_start: BTreeSet<(ShardId, i64, u32)>,
}

impl LiveWatches {
    pub(super) fn insert(&mut self, number: u32, watch: &Watch) {
        let key = (watch.shard, watch.cursor.next(), number);
        self.all.insert(key);
        self.at_start
            .extend(watch.cursor.is_at_start().then_some(key));
    }

    pub(super) fn remove(&mut self, number: u32, watch: &Watch) {
        let key = (watch.shard, watch.cursor.next(), number);
        self.all.remove(&key);
        self.at_start.remove(&key);
    }
}

impl Hub {
    /// Sends an empty response to a quiet watch that wants one. A stalled client would only collect them.
    pub(super) fn notify(&mut self, edge: &Edge, number: u32) {
        let Some(watch) = self.watches.get_mut(&number) else {
            return;
        };
        let had_events = std::mem::take(&mut watch.has_events);
        if watch.wanted.notifies
            && !had_events
            && let Some(header) = watch.progress(&self.sources)
            && let Some(stream) = self.streams.get(&watch.stream)
            && (stream.stalled.is_zero() || !stream.is_full(edge))
        {
            let (stream, watch_id) = (watch.stream, watch.id);
            self.respond_progress(edge, stream, watch_id, header);
        }
    }

    /// Responds to a request for progress that has waited.
    pub(super) fn report_owed_progress(&mut self, edge: &Edge, number: u32) {
        let stream = self.streams.get(&number);
        if stream.is_some_and(|stream| stream.progress == Progress::Owed) {
            self.report_progress(edge, number);
        }
    }

    /// Responds to a request for progress, if all watches of the stream have caught up. Otherwise see [`Progress`].
    pub(super) fn report_progress(&mut self, edge: &Edge, number: u32) {
        let is_in_round = self.is_in_round();
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        if stream.progress == Progress::Arriving {
            stream.progress = Progress::Owed;
        }
        let LiveWatches { all, at_start } = &stream.live;
        let (Some(oldest), Some(newest)) = (all.first(), all.last()) else {
            return;
        };
        if all.len() < stream.watches.len() || stream.is_full(edge) {
            return;
        }
        let progress = |number: &u32| {
            let watch = self.watches.get(number)?;
            Some((watch.id, watch.progress(&self.sources)?))
        };
        let last_start = |shard| {
            at_start
                .range((shard, i64::MIN, 0)..=(shard, i64::MAX, u32::MAX))
                .next_back()
        };
        let mut last_starts = edge.config.prefixes.shards().filter_map(last_start);
        if last_starts.any(|(.., watch)| progress(watch).is_none()) {
            return;
        }
        if is_in_round {
            // Some watches have events beyond the position that they share.
            stream.progress = Progress::Owed;
            self.owed.insert(number);
            return;
        }
        let responses: Vec<_> = if oldest.0 == newest.0 {
            Vec::from_iter(progress(&oldest.2).map(|(_, header)| (-1, header)))
        } else {
            // No revision holds for the watches of several shards.
            stream.watches.values().filter_map(progress).collect()
        };
        stream.progress = Progress::Dropped;
        for (watch_id, header) in responses {
            self.respond_progress(edge, number, watch_id, header);
        }
    }

    /// Responds that everything up to a revision was sent.
    fn respond_progress(&mut self, edge: &Edge, stream: u32, watch_id: i64, header: Header) {
        let response = pb::WatchResponse {
            watch_id,
            ..pb::WatchResponse::default()
        };
        let frame = watch::response(&edge.identity, &edge.public_header(header), response);
        self.send(stream, frame);
    }
}
