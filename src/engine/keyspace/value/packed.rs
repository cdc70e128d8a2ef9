//! Packed values, and the one door to the value of any version.
//!
//! ```text
//! version   7            8            9        10           11 (newest)
//! form      difference > difference > alone    difference > plain
//! ```
//!
//! A difference refers to the next version of its key by position, because a handle would keep that version in memory.
//! Every ninth version ends its *chain*. A reader expands into memory of its own, and never unpacks in place.

use std::borrow::Cow;
use std::ops::Deref;

use bytes::Bytes;
use smallvec::SmallVec;
use triomphe::ThinArc;

use super::codec;
use super::record::{Form, Key, Record};
use crate::base::limits::{CHAIN_LINKS_MAX, PACKED_VALUE_BYTES_MAX};
use crate::keyspace::index::versions::Versions;
use crate::keyspace::steps::{DIFFERENCE_STEPS, EXPAND_STEPS, Steps};
use crate::keyspace::walk::state::StateVersion;

/// Bytes of a packed value before its zstd frame: the size of the value as u32, and its XXH3-64.
const HEAD_BYTES: usize = 12;

/// Stored bytes of a packed value, in memory, in a checkpoint and in a forward.
#[derive(Clone, Copy)]
pub(in crate::keyspace) struct PackedValue<'a> {
    pub(in crate::keyspace) value_bytes: usize,
    pub(super) checksum: u64,
    pub(super) frame: &'a [u8],
}

impl<'a> PackedValue<'a> {
    pub(super) fn head(value_bytes: usize, checksum: u64) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..4].copy_from_slice(&(value_bytes as u32).to_le_bytes());
        head[4..].copy_from_slice(&checksum.to_le_bytes());
        head
    }

    /// Returns `None` if no member packs a value like that.
    pub(in crate::keyspace) fn parse(stored: &'a [u8]) -> Option<PackedValue<'a>> {
        let (size, rest) = stored.split_first_chunk()?;
        let (checksum, frame) = rest.split_first_chunk()?;
        let value_bytes = u32::from_le_bytes(*size) as usize;
        (stored.len()..=PACKED_VALUE_BYTES_MAX)
            .contains(&value_bytes)
            .then(|| PackedValue {
                value_bytes,
                checksum: u64::from_le_bytes(*checksum),
                frame,
            })
    }
}

/// Version with a plain value: one of the keyspace, or an expanded copy.
#[derive(Clone, Debug)]
pub(in crate::keyspace) struct Plain<'a>(Cow<'a, Record>);

impl Plain<'_> {
    pub(in crate::keyspace) fn value(&self) -> &[u8] {
        self.0.stored()
    }

    /// Returns the value without a copy. It stays in memory until the last holder on any core drops it.
    pub(in crate::keyspace) fn share_value(self) -> Bytes {
        Bytes::from_owner(self.into_owned())
    }

    pub(in crate::keyspace) fn into_owned(self) -> Plain<'static> {
        Plain(Cow::Owned(self.0.into_owned()))
    }

    /// Returns this version compressed alone, if that saves a quarter.
    pub(in crate::keyspace) fn pack_alone(&self, steps: &mut Steps) -> Option<Record> {
        let size = self.value_bytes();
        let packed = self.pack(None, alone_bytes_max(size));
        // zstd gives up early on random bytes.
        let passes = if packed.is_some() { 4 } else { 1 };
        steps.take_many(DIFFERENCE_STEPS + passes * Steps::of_bytes(size));
        packed
    }

    /// Returns this version as the difference from `next`, or compressed alone. `None` if that exceeds `size_bytes_max`.
    ///
    /// # Panics
    /// If either value has changed in memory.
    pub(in crate::keyspace) fn pack(
        &self,
        next: Option<&Plain<'_>>,
        size_bytes_max: usize,
    ) -> Option<Record> {
        let (value, base) = (self.value(), next.map_or(&[][..], Plain::value));
        let frame = codec::compress_verified(value, base, size_bytes_max.checked_sub(HEAD_BYTES)?)?;
        let form = next.map_or(Form::Alone, |_| Form::Difference);
        next.into_iter()
            .chain([self])
            .for_each(|plain| plain.assert_intact());
        Some(self.with_stored(form, HEAD_BYTES + frame.len(), |stored| {
            stored[..HEAD_BYTES].copy_from_slice(&PackedValue::head(value.len(), self.checksum()));
            stored[HEAD_BYTES..].copy_from_slice(&frame);
        }))
    }
}

impl Deref for Plain<'_> {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.0
    }
}

impl AsRef<[u8]> for Plain<'_> {
    fn as_ref(&self) -> &[u8] {
        self.value()
    }
}

impl Record {
    /// Returns the size of the plain value.
    #[inline]
    pub(in crate::keyspace) fn value_bytes(&self) -> usize {
        match self.form() {
            Form::Plain => self.stored().len(),
            Form::Alone | Form::Difference => self.packed_value().value_bytes,
        }
    }

    /// Returns by how much the stored value is smaller than the plain one.
    #[inline]
    pub(in crate::keyspace) fn packed_away_bytes(&self) -> u64 {
        match self.form() {
            Form::Plain => 0,
            Form::Alone | Form::Difference => (self.value_bytes() - self.stored().len()) as u64,
        }
    }

    /// Returns the steps that a read of the value takes beyond that of a plain one.
    #[inline]
    pub(in crate::keyspace) fn expand_steps(&self) -> usize {
        let links_max = match self.form() {
            Form::Plain => return 0,
            Form::Alone => 0,
            Form::Difference => {
                CHAIN_LINKS_MAX + 1 - self.version() as usize % (CHAIN_LINKS_MAX + 1)
            }
        };
        (EXPAND_STEPS + Steps::of_bytes(self.value_bytes())) * (2 + links_max) / 2
    }

    /// Returns the newest version of a key with its value. No difference is ever the newest.
    #[inline]
    pub(in crate::keyspace) fn newest_plain(&self) -> Plain<'_> {
        self.plain(std::iter::empty)
    }

    /// Returns this version with its value. `newer` gives the versions that follow it.
    ///
    /// # Panics
    /// If the value is corrupt, so that it reaches no client, snapshot or checkpoint.
    #[inline]
    pub(in crate::keyspace) fn plain<'b, I: Iterator<Item = &'b Record>>(
        &self,
        newer: impl FnOnce() -> I,
    ) -> Plain<'_> {
        if self.form() == Form::Plain {
            return Plain(Cow::Borrowed(self));
        }
        let expanded = self.expand(&self.bases(newer()));
        Plain(Cow::Owned(
            expanded.unwrap_or_else(|| self.report_corruption()),
        ))
    }

    /// Works like [`Record::plain`] for a difference whose base is expanded already.
    pub(super) fn plain_from(&self, base: &[u8]) -> Plain<'static> {
        let expanded = self.expand_from(base);
        Plain(Cow::Owned(
            expanded.unwrap_or_else(|| self.report_corruption()),
        ))
    }

    /// Returns the rest of this version's chain.
    pub(in crate::keyspace) fn bases<'b>(
        &self,
        newer: impl Iterator<Item = &'b Record>,
    ) -> SmallVec<&'b Record, CHAIN_LINKS_MAX> {
        let mut form = self.form();
        newer
            .take_while(|next| std::mem::replace(&mut form, next.form()) == Form::Difference)
            .collect()
    }

    /// Returns a plain copy of this packed version, or `None` on a checksum mismatch.
    #[inline(never)]
    pub(in crate::keyspace) fn expand(&self, bases: &[&Record]) -> Option<Record> {
        let mut base = Cow::Borrowed(&[][..]);
        for link in bases.iter().rev() {
            base = match link.form() {
                Form::Plain => Cow::Borrowed(link.stored()),
                // A link that fails makes the last value wrong, whose checksum is compared.
                Form::Alone | Form::Difference => {
                    let packed = link.packed_value();
                    let mut value = vec![0; packed.value_bytes];
                    let _is_complete = codec::expand(packed.frame, &base, &mut value);
                    Cow::Owned(value)
                }
            };
        }
        self.expand_from(&base)
    }

    fn expand_from(&self, base: &[u8]) -> Option<Record> {
        let (packed, mut is_complete) = (self.packed_value(), false);
        let plain = self.with_stored(Form::Plain, packed.value_bytes, |value| {
            is_complete = codec::expand(packed.frame, base, value);
        });
        (is_complete && plain.checksum() == packed.checksum).then_some(plain)
    }

    fn packed_value(&self) -> PackedValue<'_> {
        PackedValue::parse(self.stored()).expect("a packed value was checked when it was stored")
    }
}

impl<'a> Versions<'a> {
    /// Returns one of these versions with its value.
    #[inline]
    pub(in crate::keyspace) fn plain(self, record: &'a Record) -> Plain<'a> {
        record.plain(|| self.after(record))
    }
}

/// Handles of the newer versions that a value needs. A reader with them no longer depends on the keyspace.
#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct Bases(Option<ThinArc<(), Record>>);

impl Bases {
    /// `newer` gives the versions that follow `record`.
    #[inline]
    pub(in crate::keyspace) fn new<'b, I: Iterator<Item = &'b Record>>(
        record: &Record,
        newer: impl FnOnce() -> I,
    ) -> Bases {
        Bases(
            (record.form() == Form::Difference).then(|| {
                ThinArc::from_header_and_iter((), record.bases(newer()).into_iter().cloned())
            }),
        )
    }

    pub(in crate::keyspace) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().flat_map(|bases| &bases.slice)
    }
}

/// Version with its key. It stays in memory as long as this handle exists.
#[derive(Clone, Debug)]
pub struct HeldVersion {
    pub(in crate::keyspace) key: Key,
    pub(in crate::keyspace) record: Record,
    pub(in crate::keyspace) bases: Bases,
}

impl HeldVersion {
    /// Holds one of `versions`.
    #[inline]
    pub(in crate::keyspace) fn of(
        key: &Key,
        record: &Record,
        versions: Versions<'_>,
    ) -> HeldVersion {
        HeldVersion {
            key: key.clone(),
            record: record.clone(),
            bases: Bases::new(record, || versions.after(record)),
        }
    }

    /// Returns the version with an empty value, and the size of its value.
    #[inline]
    #[must_use]
    pub fn without_value(&self) -> (StateVersion<'_>, usize) {
        (
            StateVersion::of(self.key.bytes(), &self.record, &[]),
            self.record.value_bytes(),
        )
    }

    /// Ends the process if its stored bytes have changed in memory.
    #[inline]
    pub fn assert_intact(&self) {
        self.record.assert_intact();
    }

    /// Shows the version with its value, which may have to be expanded.
    #[inline]
    pub fn show<T>(&self, show: impl FnOnce(&StateVersion<'_>) -> T) -> T {
        let plain = self.record.plain(|| self.bases.iter());
        show(&StateVersion::of(self.key.bytes(), &plain, plain.value()))
    }

    /// Loads the key and the fields into the processor's caches. The loads of consecutive calls overlap.
    #[inline]
    pub fn prefetch(&self) {
        self.key.prefetch();
        self.record.prefetch();
    }

    /// Loads the begin of the value, after [`HeldVersion::prefetch`].
    #[inline]
    pub fn prefetch_value(&self) {
        crate::keyspace::index::prefetch::prefetch_value(&self.record);
    }
}

/// Returns the size that a value would have after an attempt to pack it alone.
pub(in crate::keyspace) fn packed_alone_bytes(value: &[u8]) -> usize {
    let frame_bytes_max = alone_bytes_max(value.len()).saturating_sub(HEAD_BYTES);
    let frame = codec::compress(value, &[], frame_bytes_max);
    frame.map_or(value.len(), |frame| HEAD_BYTES + frame.len())
}

/// Returns the largest size at which a value is worth packing alone.
fn alone_bytes_max(value_bytes: usize) -> usize {
    value_bytes - value_bytes / 4
}
