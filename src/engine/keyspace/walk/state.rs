//! The whole committed state, version by version: walked out of a keyspace in slices while writes go
//! on, and put together again from such a walk.
//!
//! The versions that a walk shows depend on the log alone: not on what came after its index, not on how far reclaim
//! had come. Only the forms of packed values differ between members. Runs on the shard's core; what it
//! is put together from may come from outside, and is checked before it is believed.
//!
//! ```text
//! floor F, main revision M        history, in revision order:  F ......... M | later, not shown
//! base versions, in key order:    what was live at F and written before it
//! ```
//!
//! First the base, then the history. Both can be appended as they come: nothing is sorted, and no key is
//! needed twice.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::base::limits::{DIFFERENCE_VALUE_BYTES_MIN, SLICE_STEPS_MAX};
use crate::base::{Index, LeaseId};
use crate::keyspace::index::span::Span;
use crate::keyspace::index::versions::Versions;
use crate::keyspace::leases::{StoredLease, WalkOwner};
use crate::keyspace::reclaim::cold::MemoryUse;
use crate::keyspace::reclaim::compact::{Pin, Reclaim};
use crate::keyspace::reclaim::pack_job::Offloaded;
use crate::keyspace::reclaim::packing::may_refer_to;
use crate::keyspace::reclaim::pipeline::Pipeline;
use crate::keyspace::revision::{FIRST_MAIN, FLOOR_NONE, Revision};
use crate::keyspace::steps::Steps;
use crate::keyspace::value::packed::{Bases, HeldVersion, PackedValue};
use crate::keyspace::value::record::{Form, Key, Record, packable_bytes};
use crate::keyspace::write::digest::Digest;
use crate::keyspace::{Keyspace, Mark, v2};

/// To find a version in key order, and to take its handles.
const BASE_STEPS: usize = 4;
/// Steps per version in revision order, where each key has to be found again in cold memory.
pub(in crate::keyspace) const HISTORY_STEPS: usize = 8;
/// Revisions and versions above this are no numbers of a real store: they leave no room to go on.
const NUMBER_MAX: i64 = i64::MAX / 2;

/// Position of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateMark {
    /// The index of the log.
    pub index: Index,
    /// Main revision.
    pub revision: i64,
    /// The compaction floor.
    pub floor: i64,
    /// The digest.
    pub digest: Digest,
}

impl From<Mark> for StateMark {
    fn from(mark: Mark) -> StateMark {
        StateMark {
            index: mark.index,
            revision: mark.main,
            floor: mark.floor,
            digest: mark.digest,
        }
    }
}

/// One version of a key, as a walk shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateVersion<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Revision of the version.
    pub revision: Revision,
    /// Main revision of the key's creation; zero for a tombstone.
    pub create: i64,
    /// Puts since the creation; zero for a tombstone.
    pub version: i64,
    /// The lease, zero for none and for a tombstone.
    pub lease: LeaseId,
    /// The value; empty for a tombstone.
    pub value: &'a [u8],
}

impl<'a> StateVersion<'a> {
    /// Returns the deletion of `key` at `revision`.
    pub fn tombstone(key: &'a [u8], revision: Revision) -> StateVersion<'a> {
        StateVersion {
            key,
            revision,
            create: 0,
            version: 0,
            lease: LeaseId(0),
            value: &[],
        }
    }

    #[inline]
    pub(super) fn to_record(self, form: Form) -> Record {
        let numbers = (self.create, self.version);
        Record::restored(self.revision, numbers, self.lease, (form, self.value))
    }

    #[inline]
    pub(in crate::keyspace) fn of(
        key: &'a [u8],
        record: &Record,
        value: &'a [u8],
    ) -> StateVersion<'a> {
        StateVersion {
            key,
            revision: record.revision(),
            create: record.create(),
            version: record.version(),
            lease: record.lease(),
            value,
        }
    }
}

/// Handle of a version that a walk has found. It no longer depends on the keyspace, and any thread may read it.
#[derive(Debug)]
pub struct WalkedVersion {
    held: HeldVersion,
    /// Whether a packed value is shown plain.
    is_expanded: bool,
}

impl WalkedVersion {
    /// Returns the size of the key and of the value that is shown.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let HeldVersion { key, record, .. } = &self.held;
        match self.is_expanded {
            true => key.bytes().len() + record.value_bytes(),
            false => key.bytes().len() + record.stored().len(),
        }
    }

    /// Returns the steps that [`WalkedVersion::show`] takes.
    pub(crate) fn show_steps(&self) -> usize {
        let expand_steps = usize::from(self.is_expanded) * self.held.record.expand_steps();
        Steps::of_bytes(self.size_bytes()) + expand_steps
    }

    /// Shows the version, with the form of its value.
    ///
    /// # Errors
    /// Its main revision, if the value has changed in memory.
    #[inline]
    pub fn show<T>(&self, show: impl FnOnce(StateVersion<'_>, Form) -> T) -> Result<T, i64> {
        let HeldVersion { key, record, .. } = &self.held;
        if !record.is_intact() {
            return Err(record.main());
        }
        Ok(match self.is_expanded {
            true => self.held.show(|version| show(*version, Form::Plain)),
            false => show(
                StateVersion::of(key.bytes(), record, record.stored()),
                record.form(),
            ),
        })
    }

    /// Loads a few versions into the processor's caches, side by side.
    pub(crate) fn prefetch(versions: &[WalkedVersion]) {
        versions.iter().for_each(|it| it.held.prefetch());
        versions.iter().for_each(|it| it.held.prefetch_value());
    }
}

/// A walk under way. Reclaim does not pass its floor, and then not the change that is shown next.
#[derive(Debug)]
pub struct StateWalk {
    mark: Mark,
    pin: Option<Pin>,
    phase: Phase,
    /// Items of the v2 store that were not shown.
    v2: Option<v2::Walk>,
    /// Whether packed versions are shown as they are stored.
    shows_packed: bool,
}

#[derive(Debug)]
enum Phase {
    /// Keys that may have a base version.
    Base(Span),
    /// The place of the next change.
    History(u64),
    Done,
}

impl StateWalk {
    /// Begins at what is committed now.
    #[must_use]
    pub fn new(keyspace: &mut Keyspace) -> StateWalk {
        let mark = keyspace.committed;
        let pin = keyspace.pins.pin(mark.floor);
        keyspace
            .leases
            .begin_walk(WalkOwner::Checkpoint, mark.index);
        StateWalk {
            mark,
            pin: Some(pin),
            phase: Phase::Base(Span::ALL),
            v2: keyspace.v2.rows(),
            shows_packed: false,
        }
    }

    /// Makes the walk show packed versions as they are stored, if it also shows their base.
    #[must_use]
    pub fn with_packed(self, shows_packed: bool) -> StateWalk {
        StateWalk {
            shows_packed,
            ..self
        }
    }

    #[must_use]
    pub fn shows_packed(&self) -> bool {
        self.shows_packed
    }

    /// The state that is walked.
    #[must_use]
    pub fn mark(&self) -> StateMark {
        self.mark.into()
    }

    /// Returns the next lease with its time to live, in the order of the ids. None after the last one. Leases are shown
    /// before the versions, and to the walk of the latest checkpoint only.
    pub fn next_lease(&mut self, keyspace: &mut Keyspace) -> Option<(LeaseId, StoredLease)> {
        keyspace.leases.walk_next()
    }

    /// Returns the next item of the v2 store. Items are shown after the leases and before the versions.
    pub fn next_v2_item(&mut self) -> Option<v2::Item> {
        Some(self.v2.as_mut()?.next()?.1)
    }

    /// Whether everything was shown.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Hands out versions for what is left of the slice, until `take` breaks after one, or until all were shown. Reads no
    /// value.
    pub fn run(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
        mut take: impl FnMut(WalkedVersion, &mut Steps) -> ControlFlow<()>,
    ) {
        let (last, shows_packed) = (self.mark.main, self.shows_packed);
        self.walk(keyspace, steps, &mut |key, versions, record, steps| {
            let shows_base = || {
                let base = versions.after(record).next();
                base.is_some_and(|base| base.main() <= last)
            };
            let is_expanded = match record.form() {
                Form::Plain => false,
                Form::Alone => !shows_packed,
                Form::Difference => !(shows_packed && shows_base()),
            };
            let bases = is_expanded.then(|| Bases::new(record, || versions.after(record)));
            let held = HeldVersion {
                key: key.clone(),
                record: record.clone(),
                bases: bases.unwrap_or_default(),
            };
            take(WalkedVersion { held, is_expanded }, steps)
        });
    }

    fn walk(
        &mut self,
        keyspace: &Keyspace,
        steps: &mut Steps,
        show: &mut impl FnMut(&Key, Versions<'_>, &Record, &mut Steps) -> ControlFlow<()>,
    ) {
        if let Phase::Base(rest) = &mut self.phase {
            if !walk_base(keyspace, self.mark.floor, rest, steps, show) {
                return;
            }
            let first = Revision {
                main: self.mark.floor,
                sub: 0,
            };
            self.phase = Phase::History(keyspace.history.seek(first));
        }
        let Phase::History(place) = &mut self.phase else {
            return;
        };
        let main = self.mark.main;
        while let Some((revision, key)) = keyspace
            .history
            .change(*place)
            .filter(|(revision, _)| revision.main <= main)
        {
            keyspace.prefetch_written(*place);
            let (versions, record) = keyspace.written_at(key.bytes(), revision);
            if !steps.take_many(HISTORY_STEPS) {
                return;
            }
            *place += 1;
            if show(key, versions, record, steps).is_break() {
                return;
            }
        }
        self.phase = Phase::Done;
        self.pin = None;
    }

    /// Whether it is this walk that keeps reclaim from going on: nothing else is pinned below it.
    #[must_use]
    pub fn is_pinned_lowest(&self, keyspace: &mut Keyspace) -> bool {
        let own = self.pin.as_ref().map(Pin::revision);
        own.is_some() && own == keyspace.pins.lowest()
    }

    /// Lets reclaim follow: with the base shown, nothing is read again that was written before the next change.
    pub fn let_go(&mut self, keyspace: &mut Keyspace) {
        let Phase::History(place) = self.phase else {
            return;
        };
        let next = keyspace.history.change(place);
        let main = next.map_or(i64::MAX, |(revision, _)| revision.main);
        let main = main.min(self.mark.main);
        if self.pin.as_ref().is_some_and(|pin| pin.revision() < main) {
            self.pin = Some(keyspace.pins.pin(main));
        }
    }
}

/// Shows base versions; whether there are no more.
fn walk_base(
    keyspace: &Keyspace,
    floor: i64,
    rest: &mut Span,
    steps: &mut Steps,
    show: &mut impl FnMut(&Key, Versions<'_>, &Record, &mut Steps) -> ControlFlow<()>,
) -> bool {
    // Before the first revision nothing was written.
    if floor <= FIRST_MAIN {
        return true;
    }
    let mut stopped: Option<Bound<Bytes>> = None;
    let stop_at = |key: &Key| Bytes::copy_from_slice(key.bytes());
    keyspace.keys.scan_prefetching(rest, |key, versions| {
        if !steps.take() {
            stopped = Some(Bound::Included(stop_at(key)));
            return ControlFlow::Break(());
        }
        let Some(record) = versions
            .live_at(floor)
            .filter(|record| record.main() < floor)
        else {
            return ControlFlow::Continue(());
        };
        steps.take_many(BASE_STEPS);
        if show(key, versions, record, steps).is_break() {
            stopped = Some(Bound::Excluded(stop_at(key)));
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    match stopped {
        Some(start) => {
            rest.start = start;
            false
        }
        None => true,
    }
}

/// Why something is not a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// Revision and floor cannot be those of a keyspace.
    #[error("revision {revision} is inconsistent with compact revision {floor}")]
    Mark {
        /// Main revision.
        revision: i64,
        /// The floor.
        floor: i64,
    },
    /// A version stands where another must.
    #[error("revision {}.{} is out of order after {}.{}", found.main, found.sub, after.main, after.sub)]
    Order {
        /// Revision of the version.
        found: Revision,
        /// The one before.
        after: Revision,
    },
    /// Base versions are not in the order of their keys, or one has no key.
    #[error("a key of revision {}.{} is out of order", found.main, found.sub)]
    KeyOrder {
        /// Revision of the version.
        found: Revision,
    },
    /// A version says of itself what cannot be.
    #[error("invalid key metadata at revision {}.{}", found.main, found.sub)]
    Version {
        /// Revision of the version.
        found: Revision,
    },
    /// A lease without an id or a time, or out of order.
    #[error("lease {id:x} with TTL {ttl_seconds} s is invalid or out of order")]
    Lease {
        /// The id.
        id: i64,
        /// Time to live.
        ttl_seconds: i64,
    },
    /// A packed value is invalid, or a difference lacks its base.
    #[error("a packed value up to revision {} is invalid, or its base is missing", found.main)]
    Packed {
        /// Revision at which that was noticed.
        found: Revision,
    },
    /// A row of the v2 store is invalid.
    #[error("an item of the v2 store is invalid")]
    V2,
    /// Versions are missing at the end.
    #[error("the key history ends at revision {last}, expected {revision}")]
    Short {
        /// The last main revision.
        last: i64,
        /// Expected revision.
        revision: i64,
    },
}

/// A keyspace that is put together from what a walk showed, in its order.
#[derive(Debug)]
pub struct StateBuilder {
    mark: StateMark,
    keyspace: Keyspace,
    last_lease: Option<LeaseId>,
    /// The last base key; none once the history has begun.
    base_key: Option<Key>,
    /// The last change of the history, or where it begins.
    last: Revision,
    /// Keys whose last version so far is a difference.
    open_chains: u64,
    /// Whether an update has a large plain value. Then its key may have history to pack.
    has_plain_updates: bool,
    /// With a pipeline, each push packs what it makes ripe.
    pipeline: Option<Pipeline>,
}

impl StateBuilder {
    /// An empty keyspace that will stand at `mark`.
    ///
    /// # Errors
    /// [`StateError::Mark`].
    pub fn new(mark: StateMark) -> Result<StateBuilder, StateError> {
        let StateMark {
            revision, floor, ..
        } = mark;
        let known = (FIRST_MAIN..=NUMBER_MAX).contains(&revision)
            && (FLOOR_NONE..=revision).contains(&floor);
        if !known {
            return Err(StateError::Mark { revision, floor });
        }
        Ok(StateBuilder {
            mark,
            keyspace: Keyspace::new(),
            last_lease: None,
            base_key: None,
            open_chains: 0,
            has_plain_updates: false,
            pipeline: None,
            last: Revision {
                main: first_change(floor) - 1,
                sub: 0,
            },
        })
    }

    /// Makes each push pack the history, and all other values but the newest `plain_bytes_max`. The result depends only on
    /// the versions. Not sliced.
    #[must_use]
    pub fn packing_above(mut self, plain_bytes_max: u64, pipeline: Pipeline) -> StateBuilder {
        self.keyspace.limit_plain(plain_bytes_max);
        self.keyspace.packing.offloaded = Offloaded::unlimited();
        self.pipeline = Some(pipeline);
        self
    }

    /// Returns the keyspace so far, for the jobs of its packing.
    pub(crate) fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// See [`Keyspace::note_memory`].
    pub fn note_memory(&mut self, memory: MemoryUse) {
        self.keyspace.note_memory(memory);
    }

    /// Packs for the rest of the slice, as far as the memory needs it. Returns whether more is left.
    #[inline]
    pub fn pack(&mut self, steps: &mut Steps) -> bool {
        if self.keyspace.has_packing() {
            self.keyspace.pack(steps);
        }
        self.keyspace.has_packing()
    }

    /// Takes the next lease. All of them come before the versions.
    ///
    /// # Errors
    /// [`StateError::Lease`].
    pub fn push_lease(&mut self, id: LeaseId, lease: StoredLease) -> Result<(), StateError> {
        let ttl_seconds = lease.grant.ttl_seconds;
        let ascends = self.last_lease.is_none_or(|last| last < id);
        if !ascends || id == LeaseId(0) || ttl_seconds <= 0 {
            let id = id.0;
            return Err(StateError::Lease { id, ttl_seconds });
        }
        self.last_lease = Some(id);
        self.keyspace.leases.restore(self.mark.index, id, lease);
        Ok(())
    }

    /// Takes a row of the v2 store.
    ///
    /// # Errors
    /// [`StateError::V2`].
    pub fn push_v2(&mut self, row: &[u8]) -> Result<(), StateError> {
        self.keyspace
            .v2
            .restore(row)
            .then_some(())
            .ok_or(StateError::V2)
    }

    /// Takes the next version.
    ///
    /// # Errors
    /// [`StateError`] when it cannot be the next one.
    pub fn push(&mut self, version: &StateVersion<'_>) -> Result<(), StateError> {
        self.push_stored(version, Form::Plain)
    }

    /// Takes the next version, whose value has this form.
    ///
    /// # Errors
    /// [`StateError`] when it cannot be the next one.
    pub fn push_stored(
        &mut self,
        version: &StateVersion<'_>,
        form: Form,
    ) -> Result<(), StateError> {
        if form != Form::Plain && PackedValue::parse(version.value).is_none() {
            let found = version.revision;
            return Err(StateError::Packed { found });
        }
        self.push_record(version, version.to_record(form))
    }

    /// Takes the record of `version`, whose value is the stored one.
    pub(in crate::keyspace) fn push_record(
        &mut self,
        version: &StateVersion<'_>,
        record: Record,
    ) -> Result<(), StateError> {
        let (found, form) = (version.revision, record.form());
        check_version(version)?;
        let in_base = found.main < first_change(self.mark.floor);
        if in_base {
            let begun = self.keyspace.history.newest().is_some();
            let ascends = self
                .base_key
                .as_ref()
                .is_none_or(|last| last.bytes() < version.key);
            if begun || !ascends || version.create == 0 {
                return Err(StateError::KeyOrder { found });
            }
        } else {
            let begins = self.keyspace.history.newest().is_none();
            let same_main = !begins
                && found.main == self.last.main
                && Some(found.sub) == self.last.sub.checked_add(1);
            let next_main = found.main == self.last.main + 1 && found.sub == 0;
            if !(same_main || next_main) || found.main > self.mark.revision {
                let after = self.last;
                return Err(StateError::Order { found, after });
            }
        }
        if self.open_chains > 0
            && let Some(before) = self.keyspace.keys.find(version.key).map(Versions::newest)
            && before.form() == Form::Difference
        {
            if !may_refer_to(before, &record) {
                return Err(StateError::Packed { found });
            }
            self.open_chains -= 1;
        }
        self.open_chains += u64::from(form == Form::Difference);
        self.has_plain_updates |= form == Form::Plain
            && version.version > 1
            && version.value.len() >= DIFFERENCE_VALUE_BYTES_MIN;
        let keyspace = &mut self.keyspace;
        let is_update = self.pipeline.is_some()
            && !in_base
            && version.version > 1
            && record.untried_bytes() > 0;
        let previous = is_update.then(|| keyspace.keys.find(version.key)).flatten();
        let previous = previous.map(|held| (held.newest().revision(), held.newest().value_bytes()));
        let pushed = keyspace.push_record(version.key, record);
        if let Some(previous) = previous.filter(|(_, size)| packable_bytes(*size) > 0) {
            keyspace
                .packing
                .note_update(pushed.key.clone(), found, previous, false);
        }
        let main = found.main.max(first_change(self.mark.floor));
        // Packing takes the revisions that are whole.
        keyspace.committed.main = main - 1;
        if in_base {
            keyspace
                .packing
                .cold
                .note_base(version.key, Revision { main, sub: 0 });
            self.base_key = Some(pushed.key);
        } else {
            keyspace.history.push(found, pushed.key, pushed.kind);
            self.last = found;
        }
        self.run_pipeline(false);
        Ok(())
    }

    /// Begins the jobs of all that is ripe, and takes the results that are due.
    fn run_pipeline(&mut self, is_end: bool) {
        while let Some(pipeline) = &mut self.pipeline {
            let (keyspace, steps) = (&mut self.keyspace, &mut Steps::new(SLICE_STEPS_MAX));
            if let Some(batch) = pipeline.next(&mut keyspace.packing.offloaded, is_end) {
                keyspace.accept_packed(batch, steps);
            } else if keyspace.has_packing() {
                keyspace.pack(steps);
            } else {
                break;
            }
        }
    }

    /// The keyspace, committed at its mark.
    ///
    /// # Errors
    /// [`StateError::Short`] when versions are missing.
    pub fn finish(mut self) -> Result<Keyspace, StateError> {
        self.run_pipeline(true);
        let StateMark {
            index,
            revision,
            floor,
            digest,
        } = self.mark;
        if self.last.main != revision.max(first_change(floor) - 1) {
            let last = self.last.main;
            return Err(StateError::Short { last, revision });
        }
        if self.open_chains > 0 {
            return Err(StateError::Packed { found: self.last });
        }
        let mark = Mark {
            index,
            main: revision,
            floor,
            digest,
        };
        let mut keyspace = self.keyspace;
        // The passes below find the versions of the jobs in flight again.
        keyspace.packing.offloaded = Offloaded::default();
        if self.has_plain_updates {
            keyspace.packing.plan_pass();
        }
        keyspace.packing.cold.rewind();
        keyspace.marks.clear();
        keyspace.marks.push_back(mark);
        keyspace.committed = mark;
        keyspace.commit_target = index;
        keyspace.reclaim = Reclaim::done(floor, keyspace.history.front());
        Ok(keyspace)
    }

    /// Returns the part that was taken so far, for disposal: it is no valid state.
    #[must_use]
    pub fn abandon(self) -> Keyspace {
        self.keyspace
    }
}

/// Main revision of the first change that the history holds, if it holds one.
fn first_change(floor: i64) -> i64 {
    floor.max(FIRST_MAIN + 1)
}

/// Checks the numbers of a version on their own.
pub(crate) fn check_version(version: &StateVersion<'_>) -> Result<(), StateError> {
    let found = version.revision;
    let has_key = !version.key.is_empty() || *version == StateVersion::bump_marker(found);
    let position = found.main > FIRST_MAIN && found.main <= NUMBER_MAX && has_key;
    let live =
        (1..=found.main).contains(&version.create) && (1..=NUMBER_MAX).contains(&version.version);
    let tombstone = (version.create, version.version, version.lease) == (0, 0, LeaseId(0))
        && version.value.is_empty();
    if position && (live || tombstone) {
        Ok(())
    } else {
        Err(StateError::Version { found })
    }
}
