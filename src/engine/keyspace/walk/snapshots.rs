//! Snapshots in progress, and the versions that they retain.
//!
//! A snapshot pins no revision, so compactions complete beside it. If reclaim removes a version that a snapshot has yet to
//! send, the snapshot *retains* it. A retained version is no part of the keyspace's size, and so not of the quota.
//!
//! If a snapshot's memory endangers the budget, the shard *presses* it. Its caller then reads ahead of the client, into a
//! file. Writes wait for it only once the budget is full, and end it before they would time out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use std::time::Duration;

use crate::base::limits::{SNAPSHOT_AHEAD_WAIT_MAX, SNAPSHOT_WRITE_WAIT_MAX};
use crate::keyspace::index::versions::Versions;
use crate::keyspace::leases::WalkOwner;
use crate::keyspace::steps::{SWEEP_STEPS, Steps};
use crate::keyspace::value::packed::{Bases, HeldVersion};
use crate::keyspace::value::record::{Key, Record};
use crate::keyspace::{Keyspace, stored_version_bytes};

/// Main revisions whose retained versions share a list, and are released together.
const GROUP_REVISIONS: i64 = 32;

/// Link between a snapshot and the keyspace that it reads. The snapshot is open as long as its caller has a copy.
#[derive(Clone, Debug)]
pub struct SnapshotHandle(Arc<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// Main revision below which all versions are sent.
    sent_below: AtomicI64,
    is_pressed: AtomicBool,
    reads_ahead: AtomicBool,
    is_stalled: AtomicBool,
    /// A [`SnapshotEnded`], or zero.
    ended: AtomicU8,
}

/// Reason why the shard has ended a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotEnded {
    #[error(
        "the snapshot was ended, because writes need the memory of the versions that it keeps. Save it again \
         with a faster client or at a time of fewer writes, raise --memory-budget-bytes, or give the data directory a \
         disk with room for the snapshot"
    )]
    Budget = 1,
    #[error(
        "the snapshot was ended, because this member lags and replaces its data with the leader's checkpoint. Save it again"
    )]
    Replaced = 2,
}

#[derive(Debug, Default)]
pub(in crate::keyspace) struct Snapshots {
    open: Vec<OpenSnapshot>,
    begun_count: u64,
}

#[derive(Debug)]
pub(in crate::keyspace) struct OpenSnapshot {
    handle: SnapshotHandle,
    pub(super) lease_walk: WalkOwner,
    pub(in crate::keyspace) floor: i64,
    /// Main revision of its last change.
    pub(in crate::keyspace) revision: i64,
    /// Retained versions by [`group_of`] their revision. Within a group they have no order.
    pub(super) retained: BTreeMap<i64, Vec<HeldVersion>>,
    retained_bytes: u64,
    /// Sum of the times for which writes have waited for it.
    waited: Duration,
}

impl SnapshotHandle {
    /// Releases the versions below a main revision.
    pub fn note_sent_below(&self, main: i64) {
        self.0.sent_below.store(main, Ordering::Relaxed);
    }

    /// Returns whether the caller should read ahead of its client.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        self.0.is_pressed.load(Ordering::Relaxed)
    }

    /// Notes that the caller no longer waits for its client.
    pub fn note_reading_ahead(&self) {
        self.0.reads_ahead.store(true, Ordering::Relaxed);
    }

    /// Notes whether the client has stopped reading, and the caller cannot read ahead. Writes do not wait then.
    pub fn note_stall(&self, is_stalled: bool) {
        self.0.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Returns why the snapshot has ended. The caller must then drop its versions, and after them this handle.
    #[must_use]
    pub fn ended(&self) -> Option<SnapshotEnded> {
        let code = self.0.ended.load(Ordering::Relaxed);
        [SnapshotEnded::Budget, SnapshotEnded::Replaced]
            .into_iter()
            .find(|reason| *reason as u8 == code)
    }

    fn end(&self, reason: SnapshotEnded) {
        self.0.ended.store(reason as u8, Ordering::Relaxed);
    }

    /// Returns the time for which writes may wait for this snapshot.
    fn waited_max(&self) -> Duration {
        match self.0.reads_ahead.load(Ordering::Relaxed) {
            true => SNAPSHOT_AHEAD_WAIT_MAX,
            false if self.0.is_stalled.load(Ordering::Relaxed) => Duration::ZERO,
            false => SNAPSHOT_WRITE_WAIT_MAX,
        }
    }

    fn is_closed(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Returns the main revision from which on the caller needs or holds versions.
    fn first_unsent(&self) -> i64 {
        match self.is_closed() {
            true => i64::MAX,
            false => self.0.sent_below.load(Ordering::Relaxed),
        }
    }
}

impl HeldVersion {
    fn size_bytes(&self) -> u64 {
        stored_version_bytes(&self.record) + self.key.bytes().len() as u64
    }
}

impl Snapshots {
    #[inline]
    pub(in crate::keyspace) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(in crate::keyspace) fn begin(
        &mut self,
        floor: i64,
        revision: i64,
    ) -> (SnapshotHandle, WalkOwner) {
        self.begun_count += 1;
        let (handle, lease_walk) = (
            SnapshotHandle(Arc::default()),
            WalkOwner::Snapshot(self.begun_count),
        );
        self.open.push(OpenSnapshot {
            handle: handle.clone(),
            lease_walk,
            floor,
            revision,
            retained: BTreeMap::new(),
            retained_bytes: 0,
            waited: Duration::ZERO,
        });
        (handle, lease_walk)
    }

    pub(in crate::keyspace) fn find(
        &self,
        handle: &SnapshotHandle,
    ) -> Result<&OpenSnapshot, SnapshotEnded> {
        let mut open = self.open.iter();
        let found = open.find(|open| Arc::ptr_eq(&open.handle.0, &handle.0));
        match handle.ended() {
            Some(reason) => Err(reason),
            None => found.ok_or(SnapshotEnded::Replaced),
        }
    }

    /// Returns whether the version of a main revision must stay as it is, instead of being packed against `base`. A copy of a
    /// version that a snapshot holds would add memory. A base beyond a snapshot's revision would be kept, but not be counted
    /// as retained.
    #[inline]
    pub(in crate::keyspace) fn keep_unpacked(
        &self,
        main: i64,
        is_shared: bool,
        base: Option<i64>,
    ) -> bool {
        let mut open = self.open.iter();
        open.any(|open| open.has_unsent(main) && (is_shared || base > Some(open.revision)))
    }

    /// Offers a version that reclaim has removed. `newer` are the versions that its key still has. Returns whether a
    /// snapshot retains it.
    #[cold]
    pub(in crate::keyspace) fn retain(
        &mut self,
        key: &Key,
        record: &Record,
        newer: Option<Versions<'_>>,
    ) -> bool {
        let (main, mut is_retained) = (record.main(), false);
        for open in &mut self.open {
            // The floor of a migration's copy may be above its revision.
            let is_live_at_floor = record.is_live()
                && newer.is_some_and(|newer| newer.oldest().main() > open.floor.min(open.revision));
            if open.has_unsent(main) && (main >= open.floor || is_live_at_floor) {
                let version = HeldVersion {
                    key: key.clone(),
                    record: record.clone(),
                    bases: Bases::new(record, || newer.into_iter().flat_map(Versions::all)),
                };
                open.retained_bytes += version.size_bytes();
                let group = open.retained.entry(group_of(main)).or_default();
                group.push(version);
                is_retained = true;
            }
        }
        is_retained
    }
}

impl OpenSnapshot {
    fn has_unsent(&self, main: i64) -> bool {
        (self.handle.first_unsent()..=self.revision).contains(&main)
    }

    /// Hands the retained versions that are sent to `free`, for the rest of the slice. Returns whether more are left.
    fn release(&mut self, steps: &mut Steps, mut free: impl FnMut(Record)) -> bool {
        let first_unsent = group_of(self.handle.first_unsent());
        while let Some(mut group) = self.retained.first_entry()
            && *group.key() < first_unsent
        {
            if !steps.take_many(SWEEP_STEPS) {
                return true;
            }
            match group.get_mut().pop() {
                Some(version) => {
                    self.retained_bytes -= version.size_bytes();
                    free(version.record);
                }
                None => drop(group.remove()),
            }
        }
        false
    }
}

impl Keyspace {
    /// Returns the number of snapshots that are open, or whose versions are still being freed.
    #[inline]
    #[must_use]
    pub fn snapshot_count(&self) -> usize {
        self.snapshots.open.len()
    }

    /// Returns the memory of the versions that only snapshots keep. Snapshots share most of them, so the largest counts.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        let open = self.snapshots.open.iter();
        open.map(|open| open.retained_bytes).max().unwrap_or(0)
    }

    /// Frees what snapshots no longer need, for the rest of the slice. Returns whether more is left.
    pub(in crate::keyspace) fn release_retained(&mut self, steps: &mut Steps) -> bool {
        let (mut has_more, count) = (false, self.snapshot_count());
        self.snapshots.open.retain_mut(|open| {
            // With several snapshots, the other holder of a version is usually another one, which counts it.
            has_more |= open.release(steps, |record| {
                if count == 1 {
                    self.dropped.add(record);
                }
            });
            let is_gone = open.handle.is_closed() && open.retained.is_empty();
            if is_gone {
                self.leases.end_walk(open.lease_walk);
            }
            !is_gone
        });
        if self.snapshot_count() < count && self.packing.cold.has_skipped {
            self.packing.cold.rewind();
            self.packing.plan_pass();
        }
        has_more
    }

    /// Returns the size of the values that snapshots may be keeping from being packed.
    pub(crate) fn unpacked_for_snapshots_bytes(&self) -> u64 {
        u64::from(self.packing.cold.has_skipped) * self.packing.untried_bytes
    }

    /// Presses each snapshot that retains at least `retained_bytes`.
    pub(crate) fn press_snapshots(&self, retained_bytes: u64) {
        for open in &self.snapshots.open {
            if open.retained_bytes >= retained_bytes {
                open.handle.0.is_pressed.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Charges a wait of writes to each snapshot that retains at least `retained_bytes`. Ends it if its client has stalled,
    /// or if writes have waited enough. Returns whether writes go on waiting.
    ///
    /// With `needs_packing`, writes also wait briefly for an ended snapshot: packing resumes only once it is gone.
    pub(crate) fn wait_for_snapshots(
        &mut self,
        retained_bytes: u64,
        waited: Duration,
        needs_packing: bool,
    ) -> bool {
        let mut goes_on = false;
        for open in &mut self.snapshots.open {
            if open.retained_bytes < retained_bytes {
                continue;
            }
            open.waited += waited;
            if open.handle.ended().is_none() && open.waited >= open.handle.waited_max() {
                open.handle.end(SnapshotEnded::Budget);
                open.waited = Duration::ZERO;
            }
            goes_on |= open.handle.ended().is_none()
                || needs_packing && open.waited < SNAPSHOT_WRITE_WAIT_MAX;
        }
        goes_on
    }

    /// Notes the longest time for which any write has been waiting. A snapshot that reads ahead is charged no more.
    pub(crate) fn limit_snapshot_waits(&mut self, longest: Duration) {
        for open in &mut self.snapshots.open {
            if open.handle.0.reads_ahead.load(Ordering::Relaxed) {
                open.waited = open.waited.min(longest);
            }
        }
    }

    /// Ends all snapshots, because another state takes the place of this one.
    pub(crate) fn end_snapshots(&self) {
        for open in &self.snapshots.open {
            open.handle.end(SnapshotEnded::Replaced);
        }
    }
}

pub(super) fn group_of(main: i64) -> i64 {
    main / GROUP_REVISIONS
}
