//! Progress of watches: responses to requests for it, and periodic notifications.
//!
//! A request costs the logarithm of the stream's watches, unless these lie in several shards.

use std::collections::BTreeSet;

use kontiki_engine::base::ShardId;
use kontiki_engine::shard::event::Header;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::watch;

use super::hub::{Hub, Watch};
use super::stream::Stream;
use crate::calls::edge::Edge;

/// Shard, watch id and header of a response with progress.
type Report = (ShardId, i64, Header);

/// Requests for progress of one stream.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// Requests that wait for the end of a round, or until the watches of a moved stream are live.
    pub(super) owed: u8,
    /// Set after a move to this core. The client was up to date, and expects a response.
    pub(super) is_arriving: bool,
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

    /// Handles a request for progress. As in etcd, it gets no response unless all watches of the stream have caught up.
    pub(super) fn request_progress(&mut self, edge: &Edge, number: u32) {
        self.pass_skipped(edge);
        let reports = self.reports(edge, number);
        let Some(Stream { progress, .. }) = self.streams.get_mut(&number) else {
            return;
        };
        if reports.is_some() || progress.is_arriving {
            progress.owed = progress.owed.saturating_add(1);
        }
        // Until a batch in flight arrives, the position may be far behind.
        let awaits_batch = |(shard, _, header): &Report| {
            header.revision + 1 < edge.config.demand.mailed_end(edge.router.core(), *shard)
        };
        if reports.iter().flatten().any(awaits_batch) {
            self.owed.insert(number);
        } else {
            self.report_owed_progress(edge, number);
        }
    }

    /// Responds to the requests for progress that have waited for a batch.
    pub(super) fn report_all_owed_progress(&mut self, edge: &Edge) {
        for stream in std::mem::take(&mut self.owed) {
            self.report_owed_progress(edge, stream);
        }
    }

    /// Responds to the waiting requests for progress of a stream, if that is possible now.
    pub(super) fn report_owed_progress(&mut self, edge: &Edge, number: u32) {
        let owed = self.streams.get(&number).map_or(0, |it| it.progress.owed);
        if owed == 0 {
            return;
        }
        if self.is_in_round() {
            // Some watches have events beyond the position that they share.
            self.owed.insert(number);
            return;
        }
        self.pass_skipped(edge);
        if let Some(reports) = self.reports(edge, number)
            && let Some(stream) = self.streams.get_mut(&number)
        {
            stream.progress = Progress::default();
            // A report for each watch is sent once, however many requests have waited.
            let count = if reports.len() == 1 { owed } else { 1 };
            for (_, watch_id, header) in reports.repeat(count.into()) {
                self.respond_progress(edge, number, watch_id, header);
            }
        }
    }

    /// Returns the progress of a stream, if it has room and all its watches have caught up.
    fn reports(&self, edge: &Edge, number: u32) -> Option<Vec<Report>> {
        let stream = self.streams.get(&number)?;
        let LiveWatches { all, at_start } = &stream.live;
        let (oldest, newest) = (all.first()?, all.last()?);
        if all.len() < stream.watches.len() || stream.is_full(edge) {
            return None;
        }
        let progress = |number: &u32| {
            let watch = self.watches.get(number)?;
            Some((watch.shard, watch.id, watch.progress(&self.sources)?))
        };
        let last_start = |shard| {
            at_start
                .range((shard, i64::MIN, 0)..=(shard, i64::MAX, u32::MAX))
                .next_back()
        };
        for (.., watch) in edge.config.prefixes.shards().filter_map(last_start) {
            progress(watch)?;
        }
        if oldest.0 == newest.0 {
            progress(&oldest.2).map(|(shard, _, header)| vec![(shard, -1, header)])
        } else {
            // No revision holds for the watches of several shards.
            Some(stream.watches.values().filter_map(progress).collect())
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
