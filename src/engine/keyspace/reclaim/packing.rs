//! Packing: which versions are packed, and when.
//!
//! A superseded version is tried once its key's next version was logged as a difference, and once after the load of a
//! checkpoint. That next version must be *ripe*: committed, and passed by the feed. So no truncation takes a base away,
//! and live watches expand nothing. Other values are tried when memory gets short (`cold`).
//!
//! Packing replaces handles and never changes bytes, so it may run between any two slices of other work. Members may
//! pack differently: nothing that they compare depends on it. The compression itself is a job (`pack_job`).

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::cold::Cold;
use super::pack_job::{Offloaded, PackJob, PackResult};
use crate::base::limits::{
    CHAIN_LINKS_MAX, DIFFERENCE_VALUE_BYTES_MIN, PACKING_BATCH_BYTES, PACKING_BATCH_VERSIONS,
    PACKING_WAITING_BYTES_MAX, SKIPPED_VALUE_BYTES_MAX,
};
use crate::base::planted::{Defect, Planted};
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::{Versions, VersionsMut};
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::Steps;
use crate::keyspace::value::difference::AttemptTable;
use crate::keyspace::value::dropped::Dropped;
use crate::keyspace::value::packed::{Bases, Plain};
use crate::keyspace::value::record::{Form, Key, Record, packable_bytes};
use crate::keyspace::walk::snapshots::Snapshots;

/// Work that is left to packing, and its accounts.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Packing {
    /// Updates whose previous version was not tried yet, oldest first, and the size of those versions.
    updates: VecDeque<Update>,
    waiting_bytes: u64,
    /// Set from the begin of a batch until no update is ripe.
    has_batch: bool,
    /// Pass over the history of a loaded state.
    pass: Option<Pass>,
    /// Whether the feature level allows that pass.
    may_pass: bool,
    pub(in crate::keyspace) cold: Cold,
    /// First main revision that the feed has yet to read; `None` without watches.
    unfed: Cell<Option<i64>>,
    attempts: PackAttempts,
    pub(in crate::keyspace) offloaded: Offloaded,
    /// Sums of [`Record::packed_away_bytes`] and of [`Record::untried_bytes`] over the keyspace.
    pub(in crate::keyspace) packed_away_bytes: u64,
    pub(in crate::keyspace) untried_bytes: u64,
    /// Main revision of the last untried value that was added.
    pub(super) last_untried: i64,
    /// Stored size of all values that packed ones have replaced.
    pub(in crate::keyspace) replaced_bytes: u64,
}

#[derive(Debug)]
struct Update {
    key: Key,
    revision: Revision,
    /// Revision and size of the version before.
    previous: Revision,
    size_bytes: u32,
    /// Whether the log has shown that the two versions are alike.
    is_logged: bool,
}

/// Walk in the order of the keys, which tries plain values.
#[derive(Debug)]
pub(in crate::keyspace) struct Pass {
    rest: Span,
    /// Next version of the key at which `rest` begins.
    next: Revision,
    /// Revision before which every value is tried. Without it, only superseded versions are.
    pub(in crate::keyspace) before: Option<Revision>,
}

/// Recent attempts for each kind of key. Encrypted values shrink in neither way, and edited random ones in only one.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct PackAttempts {
    differences: AttemptTable,
    alone: AttemptTable,
}

impl Pass {
    pub(in crate::keyspace) fn new(first_key: &[u8], before: Option<Revision>) -> Pass {
        let (mut rest, next) = (Span::ALL, Revision::default());
        rest.resume_at(first_key);
        Pass { rest, next, before }
    }
}

impl Packing {
    /// Notes that the version at `revision` follows `previous`, and whether it was logged as their difference.
    pub(in crate::keyspace) fn note_update(
        &mut self,
        key: Key,
        revision: Revision,
        (previous, size_bytes): (Revision, usize),
        is_logged: bool,
    ) {
        let size_bytes = size_bytes as u32;
        self.waiting_bytes += u64::from(size_bytes);
        self.updates.push_back(Update {
            key,
            revision,
            previous,
            size_bytes,
            is_logged,
        });
    }

    /// Forgets an update that a truncation has taken back.
    pub(in crate::keyspace) fn truncate(&mut self, revision: Revision) {
        if let Some(update) = self
            .updates
            .pop_back_if(|update| update.revision == revision)
        {
            self.waiting_bytes -= u64::from(update.size_bytes);
        }
    }

    /// Plans a pass over all superseded versions.
    pub(in crate::keyspace) fn plan_pass(&mut self) {
        self.pass = Some(Pass::new(&[], None));
    }

    /// Accounts for a version that the keyspace gets.
    #[inline]
    pub(in crate::keyspace) fn add(&mut self, record: &Record) {
        self.packed_away_bytes += record.packed_away_bytes();
        self.add_untried(record.main(), record.untried_bytes());
    }

    /// Accounts for a new plain value by its [`packable_bytes`].
    #[inline]
    pub(in crate::keyspace) fn add_untried(&mut self, main: i64, size_bytes: u64) {
        if size_bytes > 0 {
            (self.untried_bytes, self.last_untried) = (self.untried_bytes + size_bytes, main);
        }
    }

    /// Accounts for a version that the keyspace loses.
    #[inline]
    pub(in crate::keyspace) fn remove(&mut self, record: &Record) {
        self.packed_away_bytes -= record.packed_away_bytes();
        self.untried_bytes -= record.untried_bytes();
    }

    /// Tries to pack the version at `revision` if that is still held, here or by a worker. Versions up to the main revision
    /// `ripe` may become its base. Returns whether it was packed here.
    pub(super) fn pack_version(
        &mut self,
        (key, versions): (&Key, &mut VersionsMut<'_>),
        (revision, ripe): (Revision, i64),
        (snapshots, dropped): (&Snapshots, &mut Dropped),
        steps: &mut Steps,
    ) -> bool {
        let held = versions.held();
        let Some(record) = held.written_at(revision).filter(|record| {
            record.form() != Form::Difference && packable_bytes(record.value_bytes()) > 0
        }) else {
            return false;
        };
        let base = base_of(held, record, ripe);
        // The handle may be that of another job. Its result comes first, and then `accept` decides.
        let is_shared = record.is_shared() && self.offloaded.is_empty();
        if snapshots.keep_unpacked(record.main(), is_shared, base.map(Record::main)) {
            self.cold.has_skipped = true;
            return false;
        }
        let (attempts, untried_bytes) = (&mut self.attempts, record.untried_bytes());
        let base = base.filter(|_| !attempts.differences.of(key.bytes()).skips_next());
        let tries_alone = untried_bytes > 0 && attempts.tries_alone(key.bytes(), untried_bytes);
        if base.is_none() && !tries_alone {
            self.cold.note_attempt(untried_bytes, 0);
            self.mark_tried(record);
            return false;
        }
        let job = PackJob {
            key: key.clone(),
            record: record.clone(),
            base: base.map(|base| (base.clone(), Bases::new(base, || held.after(base)))),
            untried_bytes,
            tries_alone,
        };
        let kept = match attempts.is_backing_off(key.bytes(), base.is_some(), untried_bytes) {
            true => Some(job),
            false => self.offloaded.offer(job, steps),
        };
        kept.is_some_and(|job| {
            let result = job.run(steps);
            self.accept(result, versions, (snapshots, dropped), Planted::NOTHING)
        })
    }

    /// Replaces a version by the result of its job, or marks it as tried. Returns whether it was replaced.
    ///
    /// The version may be compacted by now, or packed by another job. If a snapshot has begun to need it, the pass after that
    /// snapshot finds it again.
    pub(super) fn accept(
        &mut self,
        result: PackResult,
        versions: &mut VersionsMut<'_>,
        (snapshots, dropped): (&Snapshots, &mut Dropped),
        planted: Planted,
    ) -> bool {
        self.note_outcome(&result);
        let held = versions.held();
        let stale = planted.has(Defect::StaleResultAccepted).then_some(0);
        let Some(place) = held.place_of(result.revision).or(stale) else {
            return false;
        };
        let (record, next) = (held.get(place).expect("its place"), held.get(place + 1));
        let Some(packed) = result.packed else {
            self.mark_tried(record);
            return false;
        };
        let base = result.base.filter(|_| packed.form() == Form::Difference);
        let has_base = base.is_none() || base == next.map(Record::revision);
        if !has_base || packed.stored().len() >= record.stored().len() {
            return false;
        }
        if snapshots.keep_unpacked(
            record.main(),
            record.is_shared(),
            base.map(|base| base.main),
        ) {
            self.cold.has_skipped = true;
            return false;
        }
        self.remove(record);
        self.add(&packed);
        self.replaced_bytes += record.stored().len() as u64;
        dropped.add(versions.replace(place, packed));
        true
    }

    /// Learns from a job which attempts are worth their time.
    fn note_outcome(&mut self, result: &PackResult) {
        let (key, packed) = (result.key.bytes(), result.packed.as_ref());
        let is_difference = packed.map(Record::form) == Some(Form::Difference);
        if result.base.is_some() {
            self.attempts.differences.of(key).note(is_difference);
        }
        if !is_difference {
            let saved_bytes = packed.map_or(0, Record::packed_away_bytes);
            self.cold.note_attempt(result.untried_bytes, saved_bytes);
            if result.tries_alone {
                self.attempts
                    .note_alone(key, result.untried_bytes, packed.is_some());
            }
        }
    }

    fn mark_tried(&mut self, record: &Record) {
        if record.untried_bytes() > 0 {
            self.untried_bytes -= record.untried_bytes();
            record.mark_tried();
        }
    }
}

impl PackAttempts {
    /// Returns a version compressed alone, unless that saves too little or its kind is skipped.
    pub(in crate::keyspace) fn pack_alone(
        &mut self,
        key: &[u8],
        plain: &Plain<'_>,
        steps: &mut Steps,
    ) -> Option<Record> {
        let size_bytes = plain.value_bytes() as u64;
        self.tries_alone(key, size_bytes).then(|| {
            let packed = plain.pack_alone(steps);
            self.note_alone(key, size_bytes, packed.is_some());
            packed
        })?
    }

    /// Returns whether a job must run at once, because its result decides about the next attempts for its kind.
    pub(in crate::keyspace) fn is_backing_off(
        &mut self,
        key: &[u8],
        has_base: bool,
        size_bytes: u64,
    ) -> bool {
        match has_base {
            true => self.differences.of(key).is_backing_off(),
            false => size_bytes <= SKIPPED_VALUE_BYTES_MAX && self.alone.of(key).is_backing_off(),
        }
    }

    fn tries_alone(&mut self, key: &[u8], size_bytes: u64) -> bool {
        size_bytes > SKIPPED_VALUE_BYTES_MAX || !self.alone.of(key).skips_next()
    }

    pub(in crate::keyspace) fn note_alone(&mut self, key: &[u8], size_bytes: u64, is_hit: bool) {
        if size_bytes <= SKIPPED_VALUE_BYTES_MAX {
            self.alone.of(key).note(is_hit);
        }
    }
}

impl Keyspace {
    /// Returns the accounted memory like [`Keyspace::size_bytes`], but with packed values at their stored size.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.size_bytes() - self.packing.packed_away_bytes
    }

    /// Lets the history of a loaded state be packed. Updates need no permission, because their differences prove the level.
    pub fn allow_packing(&mut self) {
        self.packing.may_pass = true;
    }

    /// Notes the first main revision that the feed has yet to read. `None` if there is no feed.
    pub fn note_unfed(&self, main: Option<i64>) {
        self.packing.unfed.set(main);
    }

    /// Returns whether [`Keyspace::pack`] has work.
    #[inline]
    #[must_use]
    pub fn has_packing(&self) -> bool {
        let packing = &self.packing;
        let is_due = || {
            packing.has_batch
                || packing.updates.len() >= PACKING_BATCH_VERSIONS
                || packing.waiting_bytes >= PACKING_BATCH_BYTES
        };
        self.has_ripe_update() && is_due()
            || packing.pass.is_some() && packing.may_pass
            || self.has_cold_work()
    }

    /// Returns whether writes are outrunning the packing.
    #[inline]
    #[must_use]
    pub fn packing_lags(&self) -> bool {
        self.packing.waiting_bytes > PACKING_WAITING_BYTES_MAX && self.has_ripe_update()
            || self.cold_work_lags()
    }

    /// Packs for the rest of the slice.
    pub fn pack(&mut self, steps: &mut Steps) {
        while self.has_ripe_update() && steps.take() {
            let ripe = self.ripe_revision();
            let packing = &mut self.packing;
            let update = packing.updates.pop_front().expect("it is ripe");
            packing.waiting_bytes -= u64::from(update.size_bytes);
            if update.is_logged {
                packing
                    .attempts
                    .differences
                    .of(update.key.bytes())
                    .note(true);
            }
            self.keys.update(update.key.bytes(), |versions| {
                let (place, at) = ((&update.key, versions), (update.previous, ripe));
                self.tally.packed += u64::from(packing.pack_version(
                    place,
                    at,
                    (&self.snapshots, &mut self.dropped),
                    steps,
                ));
            });
        }
        self.packing.has_batch = self.has_ripe_update();
        self.pack_cold(steps);
        if self.packing.may_pass
            && !steps.spent()
            && let Some(pass) = self.packing.pass.take()
        {
            self.packing.pass = self.continue_pass(pass, steps);
        }
    }

    /// Expands every packed version. Returns the main revision of the first one that is corrupt. Not sliced.
    #[must_use]
    pub fn find_corrupt_version(&self) -> Option<i64> {
        let mut corrupt = None;
        self.keys.scan(&Span::ALL, |_, versions| {
            // From the newest version back, each value is the base of the next one.
            let mut base: Option<Record> = None;
            for record in versions.all().rev() {
                let bases = base.as_ref().filter(|_| record.form() == Form::Difference);
                base = match record.form() {
                    Form::Plain => Some(record.clone()),
                    Form::Alone | Form::Difference => record.expand(bases.as_slice()),
                };
                if base.is_none() {
                    corrupt = Some(record.main());
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        });
        corrupt
    }

    #[inline]
    fn has_ripe_update(&self) -> bool {
        let first = self.packing.updates.front();
        first.is_some_and(|update| update.revision.main <= self.ripe_revision())
    }

    /// Returns the last main revision whose versions may be packed, or become bases.
    pub(super) fn ripe_revision(&self) -> i64 {
        if self.planted.has(Defect::PackedAgainstUncommitted) {
            return self.head_revision();
        }
        let fed = self.packing.unfed.get().map_or(i64::MAX, |main| main - 1);
        fed.min(self.committed_revision())
    }

    /// Works on a pass for the rest of the slice. Returns it unless it is complete.
    pub(super) fn continue_pass(&mut self, mut pass: Pass, steps: &mut Steps) -> Option<Pass> {
        let ripe = self.ripe_revision();
        let mut stopped = None;
        self.keys.scan_mut(&pass.rest, |key, versions| {
            versions.held().prefetch_batch();
            let first = std::mem::take(&mut pass.next);
            let is_resumed = first > Revision::default() && key.bytes() == pass.rest.floor();
            let mut next = Some(if is_resumed {
                first
            } else {
                Revision::default()
            });
            while let Some(from) = next {
                if !steps.take() {
                    stopped = Some((key.clone(), from));
                    return ControlFlow::Break(());
                }
                let mut rest = versions.held().since(from);
                let is_early =
                    |record: &&Record| pass.before.is_none_or(|end| record.revision() < end);
                let Some(record) = rest.next().filter(is_early) else {
                    break;
                };
                next = rest.next().map(Record::revision);
                drop(rest);
                let is_wanted = pass.before.is_some() || next.is_some_and(|at| at.main <= ripe);
                if is_wanted && record.untried_bytes() > 0 {
                    let at = (record.revision(), ripe);
                    let is_packed = self.packing.pack_version(
                        (key, versions),
                        at,
                        (&self.snapshots, &mut self.dropped),
                        steps,
                    );
                    self.tally.packed += u64::from(is_packed);
                }
            }
            ControlFlow::Continue(())
        });
        let (key, next) = stopped?;
        pass.rest.resume_at(key.bytes());
        Some(Pass { next, ..pass })
    }
}

/// Returns whether the version after `record` may be its base. The numbers of versions bound each chain.
pub(in crate::keyspace) fn may_refer_to(record: &Record, next: &Record) -> bool {
    next.version() == record.version() + 1 && record.version() % (CHAIN_LINKS_MAX as i64 + 1) != 0
}

/// Returns the version against which `record` may be packed.
fn base_of<'a>(versions: Versions<'a>, record: &Record, ripe: i64) -> Option<&'a Record> {
    let (next, size) = (versions.after(record).next()?, record.value_bytes());
    // Only a base with a checksum can be trusted. A read of a small value must not expand much larger ones.
    let suits = (DIFFERENCE_VALUE_BYTES_MIN..=size + size / 4).contains(&next.value_bytes());
    // During a load, the end of a chain may be still to come.
    let is_readable = versions.newest().form() != Form::Difference;
    (next.main() <= ripe && may_refer_to(record, next) && suits && is_readable).then_some(next)
}
