//! Packing of history: which superseded versions are packed, and when.
//!
//! A version is tried once its key's next version was logged as a difference, and once after the load of a
//! checkpoint. That next version must be committed, and the feed must have passed it. So no truncation takes
//! a base away, and live watches expand nothing. Packing replaces handles and never changes bytes, so it may run between
//! any two slices of other work. Members may pack differently: nothing that they compare depends on it.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::Keyspace;
use super::codec::Codec;
use super::difference::AttemptTable;
use super::record::{Form, Key, Record};
use super::revision::Revision;
use super::span::Span;
use super::steps::{DIFFERENCE_STEPS, Steps};
use super::versions::{Versions, VersionsMut};
use crate::base::limits::{
    CHAIN_LINKS_MAX, DIFFERENCE_VALUE_BYTES_MIN, PACKED_VALUE_BYTES_MAX, PACKING_BATCH_BYTES,
    PACKING_BATCH_VERSIONS, PACKING_WAITING_BYTES_MAX,
};

/// Work that is left to packing.
#[derive(Debug, Default)]
pub(super) struct Packing {
    /// Updates whose previous version was not tried yet, oldest first, and the size of those versions.
    updates: VecDeque<Update>,
    waiting_bytes: u64,
    /// Set from the begin of a batch until no update is ripe.
    has_batch: bool,
    /// Pass over a loaded state.
    pass: Option<Pass>,
    /// Whether the feature level allows that pass.
    pub(super) may_pass: bool,
    /// First main revision that the feed has yet to read; `None` without watches.
    unfed: Cell<Option<i64>>,
    /// Sum of [`Record::packed_away_bytes`] over the keyspace.
    pub(super) packed_away_bytes: u64,
}

#[derive(Debug)]
struct Update {
    key: Key,
    revision: Revision,
    /// Revision and size of the version before.
    previous: Revision,
    size_bytes: u32,
}

#[derive(Debug)]
struct Pass {
    rest: Span,
    /// Next version of the first key of `rest`.
    next: Revision,
    attempts: AttemptTable,
}

impl Packing {
    /// Notes that a difference has made the version at `revision` of `previous`.
    pub(super) fn note_update(
        &mut self,
        key: Key,
        revision: Revision,
        (previous, size_bytes): (Revision, usize),
    ) {
        let size_bytes = size_bytes as u32;
        self.waiting_bytes += u64::from(size_bytes);
        self.updates.push_back(Update {
            key,
            revision,
            previous,
            size_bytes,
        });
    }

    /// Forgets an update that a truncation has taken back.
    pub(super) fn truncate(&mut self, revision: Revision) {
        if let Some(update) = self
            .updates
            .pop_back_if(|update| update.revision == revision)
        {
            self.waiting_bytes -= u64::from(update.size_bytes);
        }
    }

    /// Plans a pass over all versions.
    pub(super) fn plan_pass(&mut self) {
        self.pass = Some(Pass {
            rest: Span::ALL,
            next: Revision::default(),
            attempts: AttemptTable::default(),
        });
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
        self.has_ripe_update() && is_due() || packing.pass.is_some() && packing.may_pass
    }

    /// Returns whether writes are outrunning the packing.
    #[inline]
    #[must_use]
    pub fn packing_lags(&self) -> bool {
        self.packing.waiting_bytes > PACKING_WAITING_BYTES_MAX && self.has_ripe_update()
    }

    /// Packs for the rest of the slice.
    pub fn pack(&mut self, steps: &mut Steps) {
        while self.has_ripe_update() && steps.take() {
            let packing = &mut self.packing;
            let update = packing.updates.pop_front().expect("it is ripe");
            packing.waiting_bytes -= u64::from(update.size_bytes);
            self.keys.update(update.key.bytes(), |versions| {
                let saved = pack_version(versions, update.previous, &self.codec, steps);
                packing.packed_away_bytes += saved;
                self.tally.packed += u64::from(saved > 0);
            });
        }
        self.packing.has_batch = self.has_ripe_update();
        if self.packing.may_pass && !steps.spent() {
            self.continue_pass(steps);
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
                    Form::Alone | Form::Difference => record.expand(bases.as_slice(), &self.codec),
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

    /// Returns the last main revision whose versions may become bases.
    fn ripe_revision(&self) -> i64 {
        let fed = self.packing.unfed.get().map_or(i64::MAX, |main| main - 1);
        fed.min(self.committed_revision())
    }

    fn continue_pass(&mut self, steps: &mut Steps) {
        let Some(mut pass) = self.packing.pass.take() else {
            return;
        };
        let (ripe, mut stopped) = (self.ripe_revision(), None);
        self.keys.scan_mut(&pass.rest, |key, versions| {
            // If the key in which the last slice ended is gone, versions of the next key are skipped. That costs only memory.
            let mut from = std::mem::take(&mut pass.next);
            loop {
                if !steps.take() {
                    stopped = Some((key.clone(), from));
                    return ControlFlow::Break(());
                }
                let mut rest = versions.held().since(from);
                let (Some(record), Some(next)) = (rest.next(), rest.next()) else {
                    return ControlFlow::Continue(());
                };
                let (revision, is_wanted) =
                    (record.revision(), may_pack(record) && next.main() <= ripe);
                from = next.revision();
                drop(rest);
                if is_wanted
                    && let attempts = pass.attempts.of(key.bytes())
                    && !attempts.skips_next()
                {
                    let saved = pack_version(versions, revision, &self.codec, steps);
                    attempts.note(saved > 0);
                    self.packing.packed_away_bytes += saved;
                }
            }
        });
        if let Some((key, from)) = stopped {
            pass.rest.resume_at(key.bytes());
            pass.next = from;
            self.packing.pass = Some(pass);
        }
    }
}

/// Returns whether the version after `record` may be its base. The numbers of versions bound each chain.
pub(super) fn may_refer_to(record: &Record, next: &Record) -> bool {
    next.version() == record.version() + 1 && record.version() % (CHAIN_LINKS_MAX as i64 + 1) != 0
}

fn may_pack(record: &Record) -> bool {
    record.form() == Form::Plain
        && (DIFFERENCE_VALUE_BYTES_MIN..=PACKED_VALUE_BYTES_MAX).contains(&record.value_bytes())
}

/// Packs the version at `revision`, if that is still held and shrinks enough. Its next version must be ripe. Returns the
/// bytes saved.
fn pack_version(
    versions: &mut VersionsMut<'_>,
    revision: Revision,
    codec: &Codec,
    steps: &mut Steps,
) -> u64 {
    let Some(packed) = packed_version(versions.held(), revision, codec, steps) else {
        return 0;
    };
    let saved_bytes = packed.packed_away_bytes();
    let mut held = versions.since_mut(Some(revision));
    *held.next().expect("it was just found") = packed;
    saved_bytes
}

fn packed_version(
    versions: Versions<'_>,
    revision: Revision,
    codec: &Codec,
    steps: &mut Steps,
) -> Option<Record> {
    let record = versions
        .written_at(revision)
        .filter(|record| may_pack(record))?;
    let (plain, size) = (versions.plain(record, codec), record.value_bytes());
    let next = versions.after(record).next()?;
    steps.take_many(DIFFERENCE_STEPS + 2 * Steps::of_bytes(size));
    // Only a base with a checksum can be trusted. A read of a small value must not expand much larger ones.
    if may_refer_to(record, next)
        && (DIFFERENCE_VALUE_BYTES_MIN..=size + size / 4).contains(&next.value_bytes())
    {
        steps.take_many(next.expand_steps());
        if let Some(packed) = plain.pack(Some(&versions.plain(next, codec)), size / 2, codec) {
            return Some(packed);
        }
    }
    steps.take_many(2 * Steps::of_bytes(size));
    plain.pack(None, size - size / 4, codec)
}
