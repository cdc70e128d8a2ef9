//! Progress of watches: responses to requests for it, and periodic notifications.
//!
//! A follower may acknowledge a write before its leader knows of the commit. So a request first passes through the
//! stream's shards, where it waits like a new watch (`shard/requests/lag.rs`).
//!
//! A request costs the logarithm of the stream's watches, unless these lie in several shards.

use std::collections::BTreeSet;

use kontiki_engine::base::ShardId;
use kontiki_engine::keyspace::request::KeyRange;
use kontiki_engine::shard::event::{Caller, ChangesRequest, ClientRequest, Header};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::watch;

use super::hub::{Hub, Watch};
use super::stream::Stream;
use crate::calls::edge::Edge;

/// Shard, watch id and header of a response with progress.
type Report = (ShardId, i64, Header);

/// Requests for progress of one stream.
#[derive(Default)]
pub(super) struct Progress {
    /// Requests that have not been passed to the shards. A stream has at most one read in flight at each shard.
    queued: u8,
    /// Requests that wait for the reads in flight.
    in_flight: u8,
    /// Shards that have not responded to these reads.
    awaited_shards: u32,
    /// Requests that wait for a batch, or until the watches have caught up.
    owed: u8,
    /// End of each shard's newest batch for this core, when the first of them was owed. The response covers that batch.
    due: Box<[i64]>,
}

/// Live watches of a stream, by shard and by the revision at which they became live.
#[derive(Default)]
pub(super) struct LiveWatches {
    all: BTreeSet<(ShardId, i64, u32)>,
    /// Those of them that may begin in the future.
    at_start: BTreeSet<(ShardId, i64, u32)>,
}

impl Progress {
    /// Returns the requests for another core, which does not get the responses to the reads in flight.
    pub(super) fn moved(self) -> Progress {
        Progress {
            queued: self.queued.saturating_add(self.in_flight),
            in_flight: 0,
            awaited_shards: 0,
            ..self
        }
    }

    /// Counts the response of a shard. An error ends the wait too, because an older revision is still valid progress.
    pub(super) fn count_response(&mut self) {
        self.awaited_shards = self.awaited_shards.saturating_sub(1);
    }

    /// Marks the requests in flight as ready, once all shards have responded. A shard offers its changes before it responds.
    fn release(&mut self, edge: &Edge) {
        if self.in_flight == 0 || self.awaited_shards > 0 {
            return;
        }
        if self.owed == 0 {
            let end = |shard| edge.config.demand.mailed_end(edge.router.core(), shard);
            self.due = edge.config.prefixes.shards().map(end).collect();
        }
        self.owed = self
            .owed
            .saturating_add(std::mem::take(&mut self.in_flight));
    }
}

impl LiveWatches {
    fn oldest(&self, shard: ShardId) -> Option<u32> {
        let of_shard = (shard, i64::MIN, 0)..=(shard, i64::MAX, u32::MAX);
        self.all.range(of_shard).next().map(|(.., watch)| *watch)
    }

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

impl Stream {
    /// Sends a read for the queued requests to each shard that the stream may watch, unless reads are in flight.
    fn submit_progress(&mut self, edge: &Edge, number: u32) {
        if self.progress.queued == 0 || self.progress.in_flight > 0 {
            return;
        }
        self.progress.in_flight = std::mem::take(&mut self.progress.queued);
        let are_live = self.live.all.len() >= self.watches.len();
        let may_watch = |shard: &ShardId| !are_live || self.live.oldest(*shard).is_some();
        let session = &edge.watches.session;
        for shard in edge.config.prefixes.shards().filter(may_watch) {
            let newest = ChangesRequest {
                from: i64::MAX,
                from_sub: 0,
                bytes_max: 0,
                range: KeyRange::default(),
                with_previous: false,
                pin: None,
            };
            let request = ClientRequest {
                booked_bytes: None,
                interest: None,
                group: 0,
                ticket: session.ticket(number),
                deadline: edge.clock.now() + edge.config.request_timeout,
                caller: Caller::Member,
                request: newest.into(),
            };
            self.progress.awaited_shards += u32::from(session.submit(shard, request).is_ok());
        }
    }

    /// Returns whether the stream has room, and all its watches are live.
    fn has_caught_up(&self, edge: &Edge) -> bool {
        self.live.all.len() >= self.watches.len() && !self.is_full(edge)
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
            && (stream.stall.is_stopped() || !stream.is_full(edge))
        {
            let (stream, watch_id) = (watch.stream, watch.id);
            self.respond_progress(edge, stream, watch_id, header);
        }
    }

    /// Handles a request for progress. As in etcd, it gets no response without a watch, or if a watch begins in the future.
    /// It waits for watches that catch up: they do so in cases in which etcd's stay live, and their clients expect a response.
    pub(super) fn request_progress(&mut self, edge: &Edge, number: u32) {
        if let Some(stream) = self.streams.get_mut(&number)
            && !stream.watches.is_empty()
        {
            stream.progress.queued = stream.progress.queued.saturating_add(1);
            self.advance_progress(edge, number);
        }
    }

    /// Moves the requests for progress of a stream on: to its shards, and from there to their responses.
    pub(super) fn advance_progress(&mut self, edge: &Edge, number: u32) {
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.progress.release(edge);
            stream.submit_progress(edge, number);
            // The queues of all shards may have been full.
            stream.progress.release(edge);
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
        let is_ready = |stream: &Stream| stream.progress.owed > 0 && stream.has_caught_up(edge);
        if !self.streams.get(&number).is_some_and(is_ready) || self.owed.contains(&number) {
            return;
        }
        self.pass_skipped(edge);
        // Checked first, because the reports for several shards visit every watch.
        let Stream { progress, live, .. } = self.streams.get(&number).expect("it is ready");
        let lacks_batch = |shard: ShardId| {
            let oldest = live
                .oldest(shard)
                .and_then(|watch| self.watches.get(&watch));
            let header = oldest.and_then(|watch| watch.progress(&self.sources));
            header.is_some_and(|header| header.revision + 1 < progress.due[shard.place()])
        };
        if edge.config.prefixes.shards().any(lacks_batch) {
            self.owed.insert(number);
            return;
        }
        let reports = self.reports(edge, number).unwrap_or_default();
        // During a round, some watches have events beyond the position that they share.
        let is_in_round = self.is_in_round();
        let Stream { progress, live, .. } = self.streams.get_mut(&number).expect("it is ready");
        // So may a watch that has just read from the shard.
        let furthest = live.all.last().map_or(0, |(_, next, _)| *next);
        let awaits_batch = |&(_, watch_id, header): &Report| {
            is_in_round || watch_id == -1 && header.revision + 1 < furthest
        };
        if reports.iter().any(awaits_batch) {
            self.owed.insert(number);
            return;
        }
        let owed = std::mem::take(&mut progress.owed);
        // A report for each watch is sent once, however many requests have waited.
        let count = if reports.len() == 1 { owed } else { 1 };
        for (_, watch_id, header) in reports.repeat(count.into()) {
            self.respond_progress(edge, number, watch_id, header);
        }
    }

    /// Returns the progress of a stream that has caught up. `None` if it has no watch, or one that begins in the future.
    fn reports(&self, edge: &Edge, number: u32) -> Option<Vec<Report>> {
        let stream = self.streams.get(&number)?;
        let LiveWatches { all, at_start } = &stream.live;
        let (oldest, newest) = (all.first()?, all.last()?);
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
