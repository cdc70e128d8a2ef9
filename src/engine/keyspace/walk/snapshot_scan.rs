//! The leases and versions of a snapshot, handed out in batches.
//!
//! A scan travels between the shard and its caller like that of a hash. It takes all versions in the order of the keys,
//! which needs no search for each change, and leaves their sort to the caller's thread. The core reads no value.
//!
//! ```text
//! begin -> leases -> versions in the keyspace -> retained versions -> done
//!                               ^----------------- repeat -------------+
//! ```
//!
//! Reclaim may move a version to the retained ones after the scan has shown it. So a pass may show a version twice.

use std::ops::{Bound, ControlFlow, Range};

use super::snapshots::{OpenSnapshot, SnapshotEnded, SnapshotHandle, group_of};
use super::state::StateMark;
use crate::base::LeaseId;
use crate::base::limits::CURSOR_LEG_STEPS;
use crate::keyspace::index::prefetch::{PREFETCH_KEYS_MAX, prefetch_versions};
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::leases::StoredLease;
use crate::keyspace::revision::{FIRST_MAIN, Revision};
use crate::keyspace::steps::{RESPONSE_KEY_STEPS, Steps};
use crate::keyspace::value::packed::HeldVersion;
use crate::keyspace::value::record::{Key, Record};
use crate::keyspace::{Keyspace, v2};

/// Facts of the committed state at the begin of a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotScope {
    pub mark: StateMark,
    /// Upper bound of the versions.
    pub version_count: u64,
    pub v2: Option<v2::Walk>,
    pub handle: SnapshotHandle,
}

/// Position of a scan. The keyspace has no part of it, so a leg can be repeated.
#[derive(Clone, Debug)]
pub struct SnapshotScan {
    handle: SnapshotHandle,
    /// Revisions that the caller wants in this pass.
    window: Range<Revision>,
    phase: Phase,
    /// Result and steps of the present leg.
    batch: SnapshotBatch,
    leg_steps: usize,
}

#[derive(Clone, Debug)]
enum Phase {
    /// Last lease that was shown.
    Leases(Option<LeaseId>),
    /// Keys that are left, and the next version of the first one if the scan has stopped within that key.
    Keys(Span, Option<Revision>),
    /// Group of the next retained version, and its index there.
    Retained(i64, usize),
    Done,
}

/// Result of one leg.
#[derive(Clone, Debug, Default)]
pub struct SnapshotBatch {
    pub leases: Vec<(LeaseId, StoredLease)>,
    pub versions: Vec<HeldVersion>,
}

impl SnapshotScan {
    /// Begins at the committed state.
    pub fn begin(keyspace: &mut Keyspace) -> (SnapshotScope, Box<SnapshotScan>) {
        let mark = StateMark::from(keyspace.committed);
        let (handle, lease_walk) = keyspace.snapshots.begin(mark.floor, mark.revision);
        keyspace.leases.begin_walk(lease_walk, mark.index);
        let change_count = keyspace.history.end() - keyspace.history.seek(first_of(mark.floor));
        let base_count = match mark.floor > FIRST_MAIN {
            true => keyspace.keys.held_count() as u64,
            false => 0,
        };
        let scan = SnapshotScan {
            handle: handle.clone(),
            window: first_of(0)..first_of(i64::MAX),
            phase: Phase::Leases(None),
            batch: SnapshotBatch::default(),
            leg_steps: 0,
        };
        let scope = SnapshotScope {
            mark,
            version_count: base_count + change_count,
            v2: keyspace.v2.rows(),
            handle,
        };
        (scope, Box::new(scan))
    }

    #[must_use]
    pub fn handle(&self) -> &SnapshotHandle {
        &self.handle
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Skips the versions outside of `window` from now on.
    pub fn set_window(&mut self, window: Range<Revision>) {
        self.window = window;
    }

    /// Begins a further pass over the versions, for a caller that cannot sort all of them at once.
    pub fn repeat(&mut self, window: Range<Revision>) {
        (self.phase, self.window) = (Phase::Keys(Span::ALL, None), window);
    }

    /// Works for the rest of the slice. Returns the batch at the end of a leg.
    pub fn run(
        &mut self,
        keyspace: &mut Keyspace,
        steps: &mut Steps,
    ) -> Option<Result<SnapshotBatch, SnapshotEnded>> {
        let open = match keyspace.snapshots.find(&self.handle) {
            Ok(open) => open,
            Err(ended) => return Some(Err(ended)),
        };
        if self.leg_steps == 0 && !matches!(self.phase, Phase::Leases(_)) {
            // The caller has all leases.
            keyspace.leases.end_walk(open.lease_walk);
            self.batch.versions.reserve(CURSOR_LEG_STEPS);
        }
        while !self.is_done() && self.leg_steps < CURSOR_LEG_STEPS {
            let before = steps.left();
            if before == 0 {
                return None;
            }
            self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
                Phase::Leases(last) => self.take_lease(last, open, keyspace, steps),
                Phase::Keys(rest, next) => self.take_keys(rest, next, open, keyspace, steps),
                Phase::Retained(group, index) => self.take_retained(group, index, open, steps),
                Phase::Done => Phase::Done,
            };
            self.leg_steps += before - steps.left();
        }
        self.leg_steps = 0;
        Some(Ok(std::mem::take(&mut self.batch)))
    }

    fn take_lease(
        &mut self,
        last: Option<LeaseId>,
        open: &OpenSnapshot,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Phase {
        steps.take_many(RESPONSE_KEY_STEPS);
        let Some((id, lease)) = keyspace.leases.walk_after(open.lease_walk, last) else {
            return Phase::Keys(Span::ALL, None);
        };
        self.batch.leases.push((id, lease));
        Phase::Leases(Some(id))
    }

    fn take_keys(
        &mut self,
        rest: Span,
        next: Option<Revision>,
        open: &OpenSnapshot,
        keyspace: &Keyspace,
        steps: &mut Steps,
    ) -> Phase {
        let mut phase = Phase::Retained(group_of(self.window.start.main), 0);
        keyspace.keys.scan_places(&rest, |leaf, at| {
            prefetch_versions(leaf, at);
            let key = leaf.key(at);
            let is_first = || matches!(&rest.start, Bound::Included(first) if first == key.bytes());
            let next = next.filter(|_| is_first());
            self.take_versions(key, leaf.versions(at), next, open, steps)
                .map_break(|next| {
                    let mut rest = Span::ALL;
                    rest.resume_at(key.bytes());
                    phase = Phase::Keys(rest, next);
                })
        });
        phase
    }

    /// Takes the versions of a key from `next` on. At the end of the slice, breaks with the `next` of the following call.
    #[inline]
    fn take_versions(
        &mut self,
        key: &Key,
        versions: Versions<'_>,
        next: Option<Revision>,
        open: &OpenSnapshot,
        steps: &mut Steps,
    ) -> ControlFlow<Option<Revision>> {
        // A key that is resumed costs no step of its own, so that any slice makes progress.
        if next.is_none() && !steps.take() {
            return ControlFlow::Break(None);
        }
        let wanted = self.window.start..self.window.end.min(first_of(open.revision + 1));
        let oldest = versions.oldest().revision();
        if next.is_none()
            && oldest.main < open.floor
            && let Some(base) = versions.live_at(open.floor.min(open.revision))
            && base.main() < open.floor
            && wanted.contains(&base.revision())
        {
            steps.take();
            self.batch
                .versions
                .push(HeldVersion::of(key, base, versions));
        }
        let from = wanted.start.max(next.unwrap_or(first_of(open.floor)));
        let older = versions.older().map_or_else(Default::default, |older| {
            older.range(match oldest >= from {
                true => 0..,
                false => older.partition_point(|record| record.revision() < from)..,
            })
        });
        let newest = Some(versions.newest()).filter(|newest| newest.revision() >= from);
        let mut changes = older.chain(newest);
        for count in 0_usize.. {
            if count % PREFETCH_KEYS_MAX == 1 {
                let ahead = changes.clone().take(PREFETCH_KEYS_MAX);
                ahead.for_each(Record::prefetch);
            }
            let Some(record) = changes.next().filter(|one| one.revision() < wanted.end) else {
                break;
            };
            if !steps.take() {
                return ControlFlow::Break(Some(record.revision()));
            }
            self.batch
                .versions
                .push(HeldVersion::of(key, record, versions));
        }
        ControlFlow::Continue(())
    }

    fn take_retained(
        &mut self,
        first_group: i64,
        first_index: usize,
        open: &OpenSnapshot,
        steps: &mut Steps,
    ) -> Phase {
        let last_group = group_of(self.window.end.main);
        let groups = open.retained.range(first_group..);
        for (&group, versions) in groups.take_while(|(group, _)| **group <= last_group) {
            let skipped = if group == first_group { first_index } else { 0 };
            for (index, version) in versions.iter().enumerate().skip(skipped) {
                if !steps.take_many(RESPONSE_KEY_STEPS) {
                    return Phase::Retained(group, index);
                }
                if self.window.contains(&version.record.revision()) {
                    self.batch.versions.push(version.clone());
                }
            }
        }
        Phase::Done
    }
}

fn first_of(main: i64) -> Revision {
    Revision { main, sub: 0 }
}
