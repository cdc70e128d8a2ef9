//! Watch streams of one thread, and the judgement of their events.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;

use super::{CallTable, WATCH_TOKEN, WRONG_ANSWER};
use crate::workload::messages::watch_answer;
use crate::workload::{Kind, PrefixKind, stamped_start_ns};

#[derive(Debug, Default)]
pub(super) struct WatchStream {
    pub(super) link: usize,
    /// By the id of the watcher.
    seen: Vec<Seen>,
    /// Load of each watcher and its number there, in the order of the requests.
    watchers: Vec<(usize, u64)>,
    created: usize,
    /// Number of created and refused watchers.
    answered: usize,
    pub(super) wanted: usize,
    /// Set when the connection has ended and the watchers must be created again.
    pub(super) lost: bool,
    /// Requests in order, kept only for a record.
    asked: Vec<Vec<u8>>,
}

/// Events that one watcher has received.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// Last revision, and the hash of its key.
    last: (i64, u64),
    /// Put events since the load began.
    puts: u64,
}

impl WatchStream {
    /// Returns the operation under which the events of a watcher count. An unknown watcher counts as the first.
    pub(super) fn events(&self, watcher: i64) -> PrefixKind {
        let own = self
            .watchers
            .get(watcher as usize)
            .or(self.watchers.first());
        let load = own.map_or(0, |(load, _)| *load);
        Kind::Event.at(load)
    }
}

impl CallTable {
    /// Reserves a place for a stream of `wanted` watchers, and returns its token.
    pub(in crate::run) fn open_watch(&mut self, link: usize, wanted: usize) -> u64 {
        self.watches.push(WatchStream {
            link,
            wanted,
            ..WatchStream::default()
        });
        WATCH_TOKEN | (self.watches.len() - 1) as u64
    }

    /// Stores the request for a watcher of a load.
    pub(in crate::run) fn watch_asked(
        &mut self,
        token: u64,
        watcher: (usize, u64),
        request: &[u8],
    ) {
        let watch = &mut self.watches[(token & !WATCH_TOKEN) as usize];
        watch.watchers.push(watcher);
        if self.recorder.is_some() {
            watch.asked.push(request.to_vec());
        }
    }

    /// Starts counting events. Earlier ones belong to the fill of other threads.
    pub(in crate::run) fn begin_load(&mut self) {
        self.watches_of_all = self.watches.len();
        for seen in self.watches.iter_mut().flat_map(|watch| &mut watch.seen) {
            seen.puts = 0;
        }
    }

    /// Returns the load and the number of missing events for each watcher that existed when the load began.
    fn missing_events(&self) -> impl Iterator<Item = (usize, u64)> {
        let lives = |watch: &&WatchStream| watch.wanted > 0;
        self.watches[..self.watches_of_all]
            .iter()
            .filter(lives)
            .flat_map(|watch| watch.watchers.iter().enumerate().map(move |at| (watch, at)))
            .map(|(watch, (watcher, own))| {
                let seen = watch.seen.get(watcher).copied().unwrap_or_default();
                (own.0, self.expected.missing(*own, seen.puts, seen.last.0))
            })
    }

    /// Returns whether any watcher still misses an acknowledged put of its keys.
    pub(in crate::run) fn awaits_events(&self) -> bool {
        self.missing_events().any(|(_, missing)| missing > 0)
    }

    /// Counts missing events as lost, after a wait of `waited_ns`.
    pub(in crate::run) fn miss_events(&mut self, waited_ns: u64) {
        let all = Vec::from_iter(self.missing_events().filter(|(_, missing)| *missing > 0));
        let why = "an acknowledged put was not seen by a watcher of its key";
        for (load, missing) in all {
            let events = self.tally.of(Kind::Event.at(load));
            events.add_errors("event missing", why, missing);
            (0..missing).for_each(|_| events.add_timeout(waited_ns));
        }
    }

    /// Returns whether every watcher was created.
    pub(in crate::run) fn all_watch(&self) -> bool {
        self.watches
            .iter()
            .all(|watch| watch.created >= watch.wanted)
    }

    /// Returns, once, the connections that are up again and need new watchers.
    pub(in crate::run) fn take_lost_watches(
        &mut self,
        is_up: impl Fn(usize) -> bool,
    ) -> BTreeSet<usize> {
        let lost = self
            .watches
            .iter_mut()
            .filter(|watch| watch.lost && is_up(watch.link));
        lost.map(|watch| {
            watch.lost = false;
            watch.link
        })
        .collect()
    }

    pub(super) fn watch_message(&mut self, token: u64, message: &[u8], now_ns: u64) {
        let stream = (token & !WATCH_TOKEN) as usize;
        let watch = &mut self.watches[stream];
        let Some(response) = watch_answer(message) else {
            self.tally
                .failed(watch.events(0), WRONG_ANSWER, "malformed watch response");
            return;
        };
        let events = watch.events(response.watcher);
        if let Some(recorder) = &mut self.recorder {
            // Servers create or refuse watchers in the order of the requests.
            let asked = watch.asked.get(watch.answered).map(Vec::as_slice);
            recorder.watch_message(stream, asked, message, now_ns);
        }
        watch.answered += usize::from(response.created);
        if response.cancelled {
            let why = String::from_utf8_lossy(response.reason);
            self.tally.failed(events, "watch cancelled", &why);
            // The cancellation was already counted.
            let place = usize::try_from(response.watcher).unwrap_or(usize::MAX);
            if let Some(seen) = watch.seen.get_mut(place) {
                (seen.puts, seen.last.0) = (u64::MAX, i64::MAX);
            }
            return;
        }
        let Ok(place) = usize::try_from(response.watcher) else {
            return;
        };
        if response.created {
            watch.created += 1;
        }
        // Watcher ids count from zero in each stream.
        if place >= watch.seen.len() {
            let count = watch.wanted.max(place.min(watch.wanted) + 1);
            watch.seen.resize(count, Seen::default());
        }
        let Some(Seen { last: seen, puts }) = watch.seen.get_mut(place) else {
            self.tally
                .failed(events, WRONG_ANSWER, "an event for an unknown watcher");
            return;
        };
        for event in response.events {
            // A revision may change several keys, each of them once.
            let now_seen = (event.modified, FixedState::default().hash_one(event.key));
            if event.modified < seen.0 || now_seen == *seen {
                let why = format!(
                    "an event of revision {} after one of {}",
                    event.modified, seen.0
                );
                self.tally.failed(events, WRONG_ANSWER, &why);
            }
            *seen = now_seen;
            if event.deleted {
                let end_ns = self.requests.ended(events.load, event.key);
                if let Some(end_ns) = end_ns.filter(|end_ns| self.window.holds(*end_ns)) {
                    let expiries = Kind::Expiry.at(events.load);
                    self.tally.done(expiries, now_ns.saturating_sub(end_ns));
                }
                continue;
            }
            *puts = puts.saturating_add(1);
            let start_ns = stamped_start_ns(event.value).unwrap_or(u64::MAX);
            if self.window.holds(start_ns) && now_ns >= start_ns {
                self.last_counted_ns = now_ns;
                self.tally.done(events, now_ns - start_ns);
            }
        }
    }
}
