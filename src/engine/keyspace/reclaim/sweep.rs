//! Reclaim in the order of the keys, for a compaction that has more than one change for two keys.
//!
//! A walk through the history searches the index for each change, in cold memory. A sweep visits each key once, and frees
//! the same versions. The walk then only drops the changes.

use std::ops::ControlFlow;

use crate::keyspace::index::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::index::span::Span;
use crate::keyspace::steps::{RECLAIM_STEPS, SWEEP_STEPS, Steps};
use crate::keyspace::value::record::{Key, Record};
use crate::keyspace::{Keyspace, stored_version_bytes, version_bytes};

/// A sweep in progress.
#[derive(Debug)]
pub(in crate::keyspace) struct Sweep {
    /// Main revision below which each key keeps only its last version, unless that is a tombstone.
    pub(in crate::keyspace) below: i64,
    /// Keys that may have such versions left.
    rest: Span,
}

impl Sweep {
    pub(in crate::keyspace) fn new(below: i64) -> Sweep {
        let rest = Span::ALL;
        Sweep { below, rest }
    }

    /// Frees versions for the rest of the slice. Returns whether the sweep is complete.
    pub(in crate::keyspace) fn run(&mut self, keyspace: &mut Keyspace, steps: &mut Steps) -> bool {
        let is_below = |record: &Record| record.main() < self.below;
        let (mut stopped, mut deleted) = (None, Vec::<Key>::new());
        keyspace.keys.scan_mut(&self.rest, |key, versions| {
            versions.held().prefetch_batch();
            for count in 0_usize.. {
                if steps.spent() {
                    stopped = Some(key.clone());
                    return ControlFlow::Break(());
                }
                let held = versions.held();
                if count.is_multiple_of(PREFETCH_KEYS_MAX) {
                    let next = held.all().take(PREFETCH_KEYS_MAX + 1);
                    next.for_each(Record::prefetch);
                }
                let is_superseded = held.all().nth(1).is_some_and(is_below);
                let is_deletion = is_below(held.oldest()) && !held.oldest().is_live();
                steps.take_many(SWEEP_STEPS);
                if !(is_superseded || is_deletion) {
                    break;
                }
                let Some(record) = versions.pop_oldest() else {
                    steps.take_many(RECLAIM_STEPS);
                    deleted.push(key.clone());
                    break;
                };
                keyspace.size_bytes -= version_bytes(&record);
                keyspace.freed_bytes += stored_version_bytes(&record);
                keyspace.packing.remove(&record);
                keyspace.quota_counts.remove(key.bytes(), &record, None);
                keyspace.tally.reclaimed += 1;
                keyspace.tally.swept += 1;
                let snapshots = &mut keyspace.snapshots;
                steps.take_many(usize::from(!snapshots.is_empty()));
                if snapshots.is_empty() || !snapshots.retain(key, &record, Some(versions.held())) {
                    keyspace.dropped.add(record);
                }
            }
            ControlFlow::Continue(())
        });
        // A scan cannot remove keys.
        for key in deleted {
            keyspace.drop_oldest(&key, |_, _| true);
        }
        if let Some(key) = &stopped {
            self.rest.resume_at(key.bytes());
        }
        stopped.is_none()
    }
}
