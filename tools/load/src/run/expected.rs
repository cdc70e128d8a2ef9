//! Events that watchers must still see: acknowledged puts by watched key, over all threads of a run.
//!
//! Every watcher gets an event for each acknowledged put of its keys. A run waits for them after its last
//! acknowledgement, because the last events are the slowest, and a lost one never comes.

use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use crate::workload::WorkloadSpec;

#[derive(Debug)]
pub(super) struct ExpectedEvents {
    loads: Vec<Watched>,
    /// Number of threads with puts in flight.
    loading: AtomicUsize,
}

#[derive(Debug)]
struct Watched {
    /// Puts of each watched key. One place if every watcher watches all keys.
    keys: Vec<Acknowledged>,
    whole: bool,
}

#[derive(Debug, Default)]
struct Acknowledged {
    puts: AtomicU64,
    newest: AtomicI64,
}

impl ExpectedEvents {
    pub(super) fn new(workload: &WorkloadSpec, worker_count: usize) -> ExpectedEvents {
        let loads = workload.loads.iter().map(|load| Watched {
            keys: Vec::from_iter((0..load.watched_keys.max(1)).map(|_| Acknowledged::default())),
            whole: load.watched_keys == 0,
        });
        ExpectedEvents {
            loads: loads.collect(),
            loading: AtomicUsize::new(worker_count),
        }
    }

    /// Counts an acknowledged put.
    pub(super) fn acknowledged(&self, load: usize, key: i64, revision: i64) {
        let Watched { keys, whole } = &self.loads[load];
        let place = match whole {
            true => 0,
            false => usize::try_from(key).unwrap_or(usize::MAX),
        };
        // Other keys have no watchers.
        if let Some(key) = keys.get(place) {
            key.puts.fetch_add(1, Ordering::Relaxed);
            key.newest.fetch_max(revision, Ordering::Relaxed);
        }
    }

    /// Notes that one thread has no put in flight any more.
    pub(super) fn all_ended(&self) {
        self.loading.fetch_sub(1, Ordering::Release);
    }

    /// Returns whether no thread has a put in flight.
    pub(super) fn is_complete(&self) -> bool {
        self.loading.load(Ordering::Acquire) == 0
    }

    /// Returns the number of events that a watcher of a load misses after `events` events, the last one of `revision`.
    pub(super) fn missing(&self, (load, watcher): (usize, u64), events: u64, revision: i64) -> u64 {
        // Watchers take the keys in turn.
        let keys = &self.loads[load].keys;
        let key = &keys[watcher as usize % keys.len()];
        // Unanswered puts and other clients cause further events, so the revision decides first.
        let behind = revision < key.newest.load(Ordering::Relaxed);
        let puts = key.puts.load(Ordering::Relaxed);
        puts.saturating_sub(events).max(u64::from(behind))
    }
}
