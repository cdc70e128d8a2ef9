//! Differences: a put that is logged as the change from the key's previous value, and rebuilt by each member.
//!
//! The leader replaces puts between the plan and the entry. A whole value is always right, so it logs that on any doubt.
//! If a base has changed in memory, the leader stops instead: it would go on serving that version.
//! Must never change what a client sees, nor whether a write is within its limits.

use std::ops::ControlFlow;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::codec;
use super::packed::Plain;
use super::record::Record;
use crate::base::limits::{
    DIFFERENCE_ENTRY_BYTES_MAX, DIFFERENCE_ENTRY_PUTS_MAX, DIFFERENCE_VALUE_BYTES_MIN,
    WHOLE_VERSION_INTERVAL,
};
use crate::base::planted::Defect;
use crate::keyspace::Keyspace;
use crate::keyspace::index::span::Span;
use crate::keyspace::revision::Revision;
use crate::keyspace::steps::{DIFFERENCE_STEPS, REBUILD_STEPS, Steps};
use crate::keyspace::write::effects::{ArchivedEffect, Effect};
use crate::keyspace::write::txn::earlier::LazyEarlier;
use crate::keyspace::write::txn::{Plan, Step};

/// Segments of a key that tell its kind, as in `/registry/pods/`. The empty one before a leading slash counts.
const PREFIX_SEGMENTS: usize = 3;

/// Put of a live key, whose value is rebuilt from the key's newest value.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[rkyv(derive(Debug), compare(PartialEq))]
pub struct Difference {
    pub key: Bytes,
    /// Lease of the key afterwards; zero for none.
    pub lease: i64,
    /// Size of the rebuilt value.
    pub value_bytes: u32,
    /// XXH3-64 of the rebuilt value.
    pub checksum: u64,
    /// zstd frame, with the previous value as its prefix.
    pub frame: Bytes,
}

impl ArchivedDifference {
    /// Returns the size of the rebuilt value, or `None` if no leader writes such a difference.
    pub(crate) fn value_bytes(&self) -> Option<usize> {
        let size = self.value_bytes.to_native() as usize;
        (self.frame.len()..=DIFFERENCE_ENTRY_BYTES_MAX)
            .contains(&size)
            .then_some(size)
    }

    /// Returns the value, or `None` if `base` does not give it.
    pub(crate) fn rebuild(&self, base: &[u8]) -> Option<Vec<u8>> {
        codec::expand_checked(
            &self.frame,
            base,
            self.value_bytes()?,
            self.checksum.to_native(),
        )
    }
}

impl ArchivedEffect {
    /// Returns whether a leader may have logged `planned` as this effect.
    pub(crate) fn is_logged_form_of(&self, planned: &Effect) -> bool {
        match (self, planned) {
            (ArchivedEffect::Difference(logged), Effect::Put { key, value, lease }) => {
                logged.key[..] == key[..]
                    && logged.lease == *lease
                    && logged.checksum == xxh3_64(value)
            }
            _ => self == planned,
        }
    }
}

/// Returns by how many bytes the differences of an entry are smaller than their values. `None` if no leader writes such an
/// entry.
pub(crate) fn saved_bytes(effects: &[ArchivedEffect]) -> Option<u64> {
    let (mut rebuilt, mut stored) = (0, 0);
    for effect in effects {
        if let ArchivedEffect::Difference(difference) = effect {
            rebuilt += difference.value_bytes()?;
            stored += difference.frame.len();
        }
    }
    (rebuilt <= DIFFERENCE_ENTRY_BYTES_MAX).then(|| (rebuilt - stored) as u64)
}

/// Version that the leader has built to verify a frame. Its apply stores that version, and expands nothing again.
#[derive(Debug)]
pub(in crate::keyspace) struct Built {
    pub(super) record: Record,
    base: Revision,
    frame: Bytes,
    /// XXH3-64 of the frame before it was expanded.
    frame_checksum: u64,
}

impl Built {
    /// Returns `None` if the frame has no content of that size. The caller must compare the content.
    pub(super) fn new(
        base: &Plain<'_>,
        (at, lease): (Revision, i64),
        frame: Bytes,
        value_bytes: usize,
    ) -> Option<Box<Built>> {
        let frame_checksum = xxh3_64(&frame);
        Some(Box::new(Built {
            record: expand_next(base, (at, lease), &frame, value_bytes)?,
            base: base.revision(),
            frame,
            frame_checksum,
        }))
    }

    pub(in crate::keyspace) fn value(&self) -> Bytes {
        self.record.newest_plain().share_value()
    }

    /// Returns whether the other members will build this version from a staged difference. A bit may have flipped in it.
    fn is_that_of(&self, staged: &ArchivedDifference, base: &Record, at: Revision) -> bool {
        (self.record.revision(), self.base) == (at, base.revision())
            && self.record.lease().0 == staged.lease
            && Some(self.record.value_bytes()) == staged.value_bytes()
            && self.frame_checksum == xxh3_64(&staged.frame)
    }
}

/// Returns the version that follows `base`, with the content of a frame.
fn expand_next(
    base: &Plain<'_>,
    (at, lease): (Revision, i64),
    frame: &[u8],
    value_bytes: usize,
) -> Option<Record> {
    let mut is_complete = false;
    let record = base.next(at, lease, value_bytes, |value| {
        is_complete = codec::expand(frame, base.value(), value);
    });
    is_complete.then_some(record)
}

/// Compresses a value against the newest version of its key, and builds it again.
fn compress_next(
    newest: &Record,
    (at, lease): (Revision, i64),
    value: &[u8],
    steps: &mut Steps,
) -> Option<Box<Built>> {
    steps.take_many(DIFFERENCE_STEPS + Steps::of_bytes(value.len() + newest.value_bytes()));
    steps.take_many(newest.expand_steps());
    let base = newest.newest_plain();
    let frame = codec::compress(value, base.value(), value.len() / 2)?;
    let built = Built::new(&base, (at, lease), frame.into(), value.len())?;
    // The base is checked last, so that a bit which flips meanwhile is noticed too.
    base.assert_intact();
    (built.record.stored() == value).then_some(built)
}

impl Keyspace {
    /// Replaces the puts of a plan by differences, where those have at most half the size. Returns the bytes saved.
    #[inline]
    pub fn make_differences(&mut self, plan: &mut Plan, steps: &mut Steps) -> u64 {
        match plan
            .effects
            .iter()
            .any(|effect| candidate(effect).is_some())
        {
            true => self.replace_puts(plan, steps),
            false => 0,
        }
    }

    fn replace_puts(&mut self, Plan { effects, script }: &mut Plan, steps: &mut Steps) -> u64 {
        self.assert_free();
        if effects.iter().map(text_bytes).sum::<usize>() > DIFFERENCE_ENTRY_BYTES_MAX {
            return 0;
        }
        let (mut earlier, mut found) = (LazyEarlier::default(), SmallVec::<_, 1>::new());
        let slots = script.steps.iter_mut().filter_map(Step::built_mut);
        let puts = effects.iter().zip(slots).enumerate();
        let puts = puts.filter_map(|(place, (put, slot))| Some((place, candidate(put)?, slot)));
        for (place, (key, value, lease), slot) in puts.take(DIFFERENCE_ENTRY_PUTS_MAX) {
            let attempts = self.attempts.of(key);
            if attempts.skips_next() {
                continue;
            }
            let newest = self.keys.find(key).map(|versions| versions.newest());
            let Some(base) = newest.filter(|newest| suits(newest, value)) else {
                continue;
            };
            // The head is the base only until an effect of this entry changes the key.
            let earlier = earlier.of(&effects[..place], steps);
            let is_deleted =
                earlier.is_deleted(key) && !self.planted.has(Defect::DeletedValueAsBase);
            if earlier.put_of(key).is_some() || is_deleted {
                continue;
            }
            let at = Revision::of_effect(script.revision, place);
            *slot = match slot.take() {
                Some(forwarded) => (forwarded.frame.len() <= value.len() / 2).then_some(forwarded),
                None => compress_next(base, (at, lease), value, steps),
            };
            attempts.note(slot.is_some());
            found.extend(slot.as_ref().map(|built| {
                let difference = Difference {
                    key: key.clone(),
                    lease,
                    value_bytes: value.len() as u32,
                    checksum: built.record.checksum(),
                    frame: built.frame.clone(),
                };
                (place, Box::new(difference))
            }));
        }
        let mut saved_bytes = 0;
        for (place, difference) in found {
            saved_bytes += u64::from(difference.value_bytes) - difference.frame.len() as u64;
            effects[place] = Effect::Difference(difference);
        }
        saved_bytes
    }

    /// Returns the version that a difference makes of its key's newest one, with the revision and the size of that base.
    /// `None` if the base has the wrong value.
    pub(in crate::keyspace) fn rebuild(
        &self,
        difference: &ArchivedDifference,
        at: Revision,
        built: Option<Box<Built>>,
        steps: &mut Steps,
    ) -> Option<(Record, (Revision, usize))> {
        let base = self.keys.find(&difference.key)?.newest();
        let record = match built.filter(|built| built.is_that_of(difference, base, at)) {
            Some(built) => built.record,
            None => {
                let (lease, size) = (difference.lease.to_native(), difference.value_bytes()?);
                steps.take_many(REBUILD_STEPS + Steps::of_bytes(size) + base.expand_steps());
                expand_next(&base.newest_plain(), (at, lease), &difference.frame, size)?
            }
        };
        (base.is_live() && record.checksum() == difference.checksum)
            .then(|| (record, (base.revision(), base.value_bytes())))
    }

    /// Flips a bit in the newest value of a key, as bad memory would. Returns whether that value can be a base. For tests.
    pub fn corrupt_value(&mut self, key: &[u8], bit: usize) -> bool {
        let mut is_base = false;
        let span = Span::new(Bytes::copy_from_slice(key), Bytes::new());
        self.keys.scan_mut(&span, |_, versions| {
            is_base = versions.newest().value_bytes() >= DIFFERENCE_VALUE_BYTES_MIN;
            for newest in versions
                .since_mut(Some(versions.newest().revision()))
                .filter(|_| is_base)
            {
                *newest = newest.corrupted(bit);
            }
            ControlFlow::Break(())
        });
        is_base
    }
}

/// Returns the key, the value and the lease of a put that is large enough.
fn candidate(effect: &Effect) -> Option<(&Bytes, &Bytes, i64)> {
    match effect {
        Effect::Put { key, value, lease } if value.len() >= DIFFERENCE_VALUE_BYTES_MIN => {
            Some((key, value, *lease))
        }
        _ => None,
    }
}

/// Returns the size of the keys and values in an effect of a transaction.
fn text_bytes(effect: &Effect) -> usize {
    match effect {
        Effect::Put { key, value, .. } => key.len() + value.len(),
        Effect::DeleteRange { key, range_end } => key.len() + range_end.len(),
        _ => 0,
    }
}

/// Returns whether `value` may be logged as the difference from this version.
fn suits(newest: &Record, value: &[u8]) -> bool {
    is_base_for(newest, value) && (newest.version() + 1) % WHOLE_VERSION_INTERVAL != 0
}

/// Returns whether a version has the size of a base. zstd reads all of it, so it must not be much larger than the value.
pub(super) fn is_base_for(base: &Record, value: &[u8]) -> bool {
    (DIFFERENCE_VALUE_BYTES_MIN..=2 * value.len()).contains(&base.value_bytes())
}

/// Recent attempts for each kind of key. Kinds with the same hash share a place.
#[derive(Debug)]
pub(in crate::keyspace) struct AttemptTable(Box<[Attempts; 256]>);

impl Default for AttemptTable {
    fn default() -> AttemptTable {
        AttemptTable(Box::new([Attempts::default(); 256]))
    }
}

impl AttemptTable {
    pub(in crate::keyspace) fn of(&mut self, key: &[u8]) -> &mut Attempts {
        let (mut end, mut count) = (0, 0);
        for (at, byte) in key.iter().enumerate() {
            if *byte == b'/' {
                (end, count) = (at, count + 1);
                if count == PREFIX_SEGMENTS {
                    break;
                }
            }
        }
        &mut self.0[usize::from(xxh3_64(&key[..end]) as u8)]
    }
}

/// Back-off for values that do not shrink, such as encrypted ones. A few misses among hits skip nothing. After 64 misses in
/// a row, one put in 256 is tried.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct Attempts {
    misses: u8,
    skips: u8,
}

impl Attempts {
    /// Returns whether enough attempts in a row have missed that further ones are skipped.
    pub(in crate::keyspace) fn is_backing_off(&self) -> bool {
        self.skips_after_miss() > 0
    }

    fn skips_after_miss(self) -> u8 {
        u8::try_from(u32::from(self.misses).pow(2) / 16).unwrap_or(u8::MAX)
    }

    pub(in crate::keyspace) fn skips_next(&mut self) -> bool {
        let skips = self.skips;
        self.skips = skips.saturating_sub(1);
        skips > 0
    }

    pub(in crate::keyspace) fn note(&mut self, is_hit: bool) {
        self.misses = if is_hit {
            0
        } else {
            self.misses.saturating_add(1)
        };
        self.skips = self.skips_after_miss();
    }
}
