//! The two immutable, reference-counted building blocks: a key, and one version of a key.
//!
//! Both are handles of one machine word. A key is stored once and shared by the index and the history; a
//! version's value is stored once and shared with the answers that carry it to other cores.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use triomphe::{Arc, ThinArc};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::LeaseId;
use crate::base::limits::{DIFFERENCE_VALUE_BYTES_MIN, PACKED_VALUE_BYTES_MAX};
use crate::keyspace::revision::Revision;

/// A key, stored once.
#[derive(Clone)]
pub(in crate::keyspace) struct Key(ThinArc<(), u8>);

impl Key {
    pub(in crate::keyspace) fn new(bytes: &[u8]) -> Key {
        Key(ThinArc::from_header_and_slice((), bytes))
    }

    pub(in crate::keyspace) fn bytes(&self) -> &[u8] {
        &self.0.slice
    }

    /// Returns whether another handle exists.
    pub(in crate::keyspace) fn is_shared(&self) -> bool {
        ThinArc::strong_count(&self.0) > 1
    }

    /// Loads the length and the end of the key, which may be in different cache lines.
    pub(in crate::keyspace) fn prefetch(&self) {
        std::hint::black_box(self.bytes().last().copied());
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        self.bytes().cmp(other.bytes())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.bytes().escape_ascii())
    }
}

/// Fields of a version, beside its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    main: i64,
    sub: u32,
    /// Main revision of the creation; zero marks a tombstone.
    create: i64,
    /// Puts since the creation, from one; zero in a tombstone.
    version: i64,
    lease: i64,
}

/// A [`Stamp`] in two words, because it is stored with every version:
///
/// ```text
/// place  main: 40 bits | sub: 22 bits | shape: 2 bits
/// life   main - create: 32 bits | form: 2 bits | version: 30 bits, zero in a tombstone
/// ```
///
/// What else a shape needs stands before the value. The numbers of a store that writes 10,000 transactions
/// a second fit for three years; what does not fit is stored whole.
struct Words {
    place: u64,
    /// Atomic, because a value is marked as tried while readers hold it. The mark changes nothing that they read.
    life: AtomicU64,
}

impl Clone for Words {
    fn clone(&self) -> Words {
        Words {
            place: self.place,
            life: self.life().into(),
        }
    }
}

/// Everything is in the two words; the lease is zero.
const SHAPE_PLAIN: u64 = 0;
/// The lease stands before the value.
const SHAPE_LEASED: u64 = 1;
/// Only the form is in the two words; the whole stamp stands before the value.
const SHAPE_WIDE: u64 = 2;

const SHAPE_BITS: u32 = 2;
pub(in crate::keyspace) const SUB_BITS: u32 = 22;
const MAIN_BITS: u32 = u64::BITS - SUB_BITS - SHAPE_BITS;

const VERSION_BITS: u32 = 30;
/// Stands in the place of the form of a plain value that packing has tried in vain. Checkpoints do not have it.
const FORM_TRIED: u64 = 3;

const LEASED_PREFIX_BYTES: usize = 8;
/// Main, create, version, lease and sub.
const WIDE_PREFIX_BYTES: usize = 4 * 8 + 4;

/// Follows a packed value, and a plain one that is large enough to become the base of a difference.
const CHECKSUM_BYTES: usize = 8;

/// Way in which a value is stored. Checkpoints use these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Plain = 0,
    /// Compressed without a base.
    Alone = 1,
    /// Compressed with the key's next version as its base.
    Difference = 2,
}

impl Form {
    pub(crate) fn from_number(number: u8) -> Option<Form> {
        [Form::Plain, Form::Alone, Form::Difference]
            .get(usize::from(number))
            .copied()
    }
}

impl Stamp {
    /// Returns the stamp of the put that follows the key's newest version so far.
    fn of_put(newest: Option<&Record>, at: Revision, lease: i64) -> Stamp {
        let (create, version) = match newest.filter(|newest| newest.is_live()) {
            Some(newest) => (newest.create(), newest.version() + 1),
            None => (at.main, 1),
        };
        Stamp {
            main: at.main,
            create,
            version,
            lease,
            sub: at.sub,
        }
    }
}

impl Words {
    /// The two words of a stamp, but for the lease; `None` when they cannot hold it.
    fn of(stamp: &Stamp) -> Option<Words> {
        let main = u64::try_from(stamp.main).ok()?;
        let version = u32::try_from(stamp.version).ok()?;
        let behind = match stamp.create {
            0 if version == 0 => 0,
            // A life that begins at revision zero would look like a tombstone's.
            create if create > 0 && version > 0 => {
                u32::try_from(stamp.main.checked_sub(create)?).ok()?
            }
            _ => return None,
        };
        let fits =
            version < 1 << VERSION_BITS && main < 1 << MAIN_BITS && stamp.sub < 1 << SUB_BITS;
        let place = (main << SUB_BITS | u64::from(stamp.sub)) << SHAPE_BITS;
        fits.then_some(Words {
            place,
            life: (u64::from(behind) << 32 | u64::from(version)).into(),
        })
    }

    #[inline]
    fn life(&self) -> u64 {
        self.life.load(Relaxed)
    }

    fn shape(&self) -> u64 {
        self.place & ((1 << SHAPE_BITS) - 1)
    }

    fn prefix_bytes(&self) -> usize {
        match self.shape() {
            SHAPE_PLAIN => 0,
            SHAPE_LEASED => LEASED_PREFIX_BYTES,
            _ => WIDE_PREFIX_BYTES,
        }
    }

    fn main(&self) -> i64 {
        i64::try_from(self.place >> (SUB_BITS + SHAPE_BITS)).expect("40 bits fit")
    }

    fn sub(&self) -> u32 {
        u32::try_from(self.place >> SHAPE_BITS & ((1 << SUB_BITS) - 1)).expect("22 bits fit")
    }

    fn version(&self) -> i64 {
        i64::from(self.life() as u32 & ((1 << VERSION_BITS) - 1))
    }

    fn create(&self) -> i64 {
        match self.version() {
            0 => 0,
            _ => self.main() - i64::try_from(self.life() >> 32).expect("32 bits fit"),
        }
    }
}

/// One version of a key: a value with its revisions and lease, or a tombstone.
#[derive(Clone)]
pub(in crate::keyspace) struct Record(ThinArc<Words, u8>);

impl Record {
    /// The version that a put makes out of the key's newest version so far.
    pub(in crate::keyspace) fn put(
        newest: Option<&Record>,
        at: Revision,
        value: &[u8],
        lease: i64,
    ) -> Record {
        Record::new(&Stamp::of_put(newest, at, lease), value)
    }

    /// Returns the version that a put makes after `self`. `fill` writes its value.
    pub(in crate::keyspace) fn next(
        &self,
        at: Revision,
        lease: i64,
        value_bytes: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Record {
        Record::filled(
            &Stamp::of_put(Some(self), at, lease),
            Form::Plain,
            value_bytes,
            fill,
        )
    }

    /// Returns the same version in another form. `fill` writes its stored bytes.
    pub(super) fn with_stored(
        &self,
        form: Form,
        size_bytes: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Record {
        Record::filled(&self.stamp(), form, size_bytes, fill)
    }

    /// The version that a deletion makes.
    pub(in crate::keyspace) fn tombstone(at: Revision) -> Record {
        let stamp = Stamp {
            main: at.main,
            create: 0,
            version: 0,
            lease: 0,
            sub: at.sub,
        };
        Record::new(&stamp, &[])
    }

    /// A version as it was once: `(create, version)` is the main revision of its creation and its count of puts, zeros
    /// in a tombstone.
    pub(in crate::keyspace) fn restored(
        at: Revision,
        (create, version): (i64, i64),
        lease: LeaseId,
        (form, stored): (Form, &[u8]),
    ) -> Record {
        let stamp = Stamp {
            main: at.main,
            create,
            version,
            lease: lease.0,
            sub: at.sub,
        };
        match form {
            Form::Plain => Record::new(&stamp, stored),
            _ => Record::filled(&stamp, form, stored.len(), |room| {
                room.copy_from_slice(stored)
            }),
        }
    }

    fn new(stamp: &Stamp, value: &[u8]) -> Record {
        match Words::of(stamp) {
            Some(words) if stamp.lease == 0 && value.len() < DIFFERENCE_VALUE_BYTES_MIN => {
                Record(ThinArc::from_header_and_slice(words, value))
            }
            _ => Record::filled(stamp, Form::Plain, value.len(), |room| {
                room.copy_from_slice(value)
            }),
        }
    }

    /// Lays out the prefix of the shape, the value that `fill` writes, and its checksum.
    fn filled(
        stamp: &Stamp,
        form: Form,
        value_bytes: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Record {
        let mut prefix = [0; WIDE_PREFIX_BYTES];
        let mut words = match Words::of(stamp) {
            Some(words) if stamp.lease == 0 => words,
            Some(words) => {
                prefix[..LEASED_PREFIX_BYTES].copy_from_slice(&stamp.lease.to_le_bytes());
                let place = words.place | SHAPE_LEASED;
                Words { place, ..words }
            }
            None => {
                let numbers = [stamp.main, stamp.create, stamp.version, stamp.lease];
                for (slot, word) in prefix.as_chunks_mut().0.iter_mut().zip(numbers) {
                    *slot = word.to_le_bytes();
                }
                prefix[4 * 8..].copy_from_slice(&stamp.sub.to_le_bytes());
                Words {
                    place: SHAPE_WIDE,
                    life: AtomicU64::new(0),
                }
            }
        };
        *words.life.get_mut() |= (form as u64) << VERSION_BITS;
        let prefix = &prefix[..words.prefix_bytes()];
        let has_checksum = form != Form::Plain || value_bytes >= DIFFERENCE_VALUE_BYTES_MIN;
        let size = prefix.len() + value_bytes + usize::from(has_checksum) * CHECKSUM_BYTES;
        let mut record = ThinArc::from_header_and_iter(words, (0..size).map(|_| 0));
        record.with_arc_mut(|record| {
            let bytes = Arc::get_mut(record).expect("no other handle exists");
            let (before, rest) = bytes.slice_mut().split_at_mut(prefix.len());
            let (value, checksum) = rest.split_at_mut(value_bytes);
            before.copy_from_slice(prefix);
            fill(value);
            if has_checksum {
                checksum.copy_from_slice(&xxh3_64(value).to_le_bytes());
            }
        });
        Record(record)
    }

    /// Returns whether another handle exists.
    pub(in crate::keyspace) fn is_shared(&self) -> bool {
        ThinArc::strong_count(&self.0) > 1
    }

    /// Returns whether both are handles of one allocation.
    pub(in crate::keyspace) fn is_same(&self, other: &Record) -> bool {
        self.0.as_ptr() == other.0.as_ptr()
    }

    /// Returns the same version in a new allocation.
    pub(in crate::keyspace) fn duplicate(&self) -> Record {
        Record(ThinArc::from_header_and_slice(
            self.words().clone(),
            &self.0.slice,
        ))
    }

    /// Loads this handle, but not the version.
    pub(in crate::keyspace) fn prefetch_handle(&self) {
        std::hint::black_box(self.0.as_ptr());
    }

    /// Loads the fields of the version. No branch depends on them, so the processor does not wait.
    pub(in crate::keyspace) fn prefetch(&self) {
        std::hint::black_box(self.words().place);
    }

    fn words(&self) -> &Words {
        &self.0.header.header
    }

    /// The whole stamp, when that is how it is stored.
    fn wide(&self) -> Option<Stamp> {
        (self.words().shape() == SHAPE_WIDE).then(|| {
            let prefix = &self.0.slice[..WIDE_PREFIX_BYTES];
            Stamp {
                main: word(prefix, 0),
                create: word(prefix, 1),
                version: word(prefix, 2),
                lease: word(prefix, 3),
                sub: u32::from_le_bytes(prefix[4 * 8..].try_into().expect("four bytes")),
            }
        })
    }

    pub(in crate::keyspace) fn main(&self) -> i64 {
        self.wide()
            .map_or_else(|| self.words().main(), |wide| wide.main)
    }

    pub(in crate::keyspace) fn revision(&self) -> Revision {
        let sub = self
            .wide()
            .map_or_else(|| self.words().sub(), |wide| wide.sub);
        Revision {
            main: self.main(),
            sub,
        }
    }

    pub(in crate::keyspace) fn is_live(&self) -> bool {
        self.create() != 0
    }

    pub(in crate::keyspace) fn create(&self) -> i64 {
        self.wide()
            .map_or_else(|| self.words().create(), |wide| wide.create)
    }

    pub(in crate::keyspace) fn version(&self) -> i64 {
        self.wide()
            .map_or_else(|| self.words().version(), |wide| wide.version)
    }

    pub(in crate::keyspace) fn lease(&self) -> LeaseId {
        LeaseId(match self.words().shape() {
            SHAPE_PLAIN => 0,
            SHAPE_LEASED => word(&self.0.slice, 0),
            _ => word(&self.0.slice, 3),
        })
    }

    #[inline]
    pub(in crate::keyspace) fn form(&self) -> Form {
        match self.words().life() as u32 >> VERSION_BITS {
            1 => Form::Alone,
            2 => Form::Difference,
            _ => Form::Plain,
        }
    }

    /// Returns the size of a plain value that packing has yet to try, or zero.
    #[inline]
    pub(in crate::keyspace) fn untried_bytes(&self) -> u64 {
        match self.words().life() as u32 >> VERSION_BITS {
            0 => packable_bytes(self.stored().len()),
            _ => 0,
        }
    }

    /// Marks a plain value as tried.
    pub(in crate::keyspace) fn mark_tried(&self) {
        assert_eq!(self.form(), Form::Plain);
        self.words()
            .life
            .fetch_or(FORM_TRIED << VERSION_BITS, Relaxed);
    }

    /// Returns the value in its [`Form`]. Readers of the value go through [`Plain`](super::packed::Plain).
    #[inline]
    pub(in crate::keyspace) fn stored(&self) -> &[u8] {
        self.parts().0
    }

    /// Returns the XXH3-64 that the stored bytes had when they were written. For a small value, that is computed now.
    #[inline]
    pub(in crate::keyspace) fn checksum(&self) -> u64 {
        let (value, checksum) = self.parts();
        checksum.map_or_else(|| xxh3_64(value), |bytes| u64::from_le_bytes(*bytes))
    }

    /// Returns whether the stored bytes still have their checksum.
    pub(in crate::keyspace) fn is_intact(&self) -> bool {
        let (value, checksum) = self.parts();
        checksum.is_none_or(|bytes| *bytes == xxh3_64(value).to_le_bytes())
    }

    /// Ends the process if the stored bytes have changed in memory.
    pub(super) fn assert_intact(&self) {
        if !self.is_intact() {
            self.report_corruption();
        }
    }

    #[cold]
    pub(super) fn report_corruption(&self) -> ! {
        panic!(
            "checksum mismatch in the value of revision {}: check this machine's memory, and start the member again",
            self.main()
        )
    }

    #[inline]
    fn parts(&self) -> (&[u8], Option<&[u8; CHECKSUM_BYTES]>) {
        let rest = &self.0.slice[self.words().prefix_bytes()..];
        match rest.split_last_chunk() {
            Some((value, checksum))
                if value.len() >= DIFFERENCE_VALUE_BYTES_MIN || self.form() != Form::Plain =>
            {
                (value, Some(checksum))
            }
            _ => (rest, None),
        }
    }

    /// Returns a copy with one bit of the value flipped, as bad memory would leave it.
    pub(super) fn corrupted(&self, bit: usize) -> Record {
        let mut bytes = self.0.slice.to_vec();
        let value = &mut bytes[self.words().prefix_bytes()..][..self.stored().len()];
        value[bit / 8 % value.len()] ^= 1 << (bit % 8);
        Record(ThinArc::from_header_and_slice(self.words().clone(), &bytes))
    }

    fn stamp(&self) -> Stamp {
        let Revision { main, sub } = self.revision();
        Stamp {
            main,
            sub,
            create: self.create(),
            version: self.version(),
            lease: self.lease().0,
        }
    }
}

/// Returns the size of a value, or zero if values of that size stay plain.
#[inline]
pub(in crate::keyspace) fn packable_bytes(size_bytes: usize) -> u64 {
    match size_bytes {
        DIFFERENCE_VALUE_BYTES_MIN..=PACKED_VALUE_BYTES_MAX => size_bytes as u64,
        _ => 0,
    }
}

/// The little-endian number that stands at a place of a prefix.
fn word(prefix: &[u8], at: usize) -> i64 {
    let bytes = prefix[at * 8..][..8].try_into().expect("eight bytes");
    i64::from_le_bytes(bytes)
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.stamp(), self.stored().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes of a version without a lease, beside its value.
    const HEADER_BYTES: usize = 32;

    fn check(stamp: Stamp, expected: u64) {
        let large = DIFFERENCE_VALUE_BYTES_MIN;
        for size in [0, 1, large - 1, large, large + CHECKSUM_BYTES, 3 * large] {
            let value = &Vec::from_iter((0..size).map(|at| at as u8))[..];
            let record = Record::new(&stamp, value);
            assert_eq!(record.checksum(), xxh3_64(value));
            assert!(record.is_intact() && (size < large || !record.corrupted(size).is_intact()));
            assert_eq!(record.words().shape(), expected, "{stamp:?}");
            assert_eq!(record.stamp(), stamp);
            assert_eq!(record.stored(), value);
            assert_eq!(record.is_live(), stamp.create != 0);
            let packed =
                record.with_stored(Form::Difference, size, |room| room.copy_from_slice(value));
            assert_eq!((packed.stamp(), packed.form()), (stamp, Form::Difference));
            assert!(packed.stored() == value && packed.is_intact());
        }
    }

    /// Goal: every stamp is read back exactly, at the ends of what each shape holds and beyond.
    #[test]
    fn shapes() {
        let put = Stamp {
            main: 7,
            sub: 3,
            create: 5,
            version: 2,
            lease: 0,
        };
        let tombstone = Stamp {
            create: 0,
            version: 0,
            ..put
        };
        let main = (1 << MAIN_BITS) - 1;
        let sub = (1 << SUB_BITS) - 1;
        let behind = i64::from(u32::MAX);
        let version = (1 << VERSION_BITS) - 1;
        check(put, SHAPE_PLAIN);
        check(tombstone, SHAPE_PLAIN);
        let last = Stamp {
            main,
            sub,
            create: main - behind,
            version,
            lease: 0,
        };
        check(last, SHAPE_PLAIN);
        check(
            Stamp {
                main,
                sub,
                ..tombstone
            },
            SHAPE_PLAIN,
        );
        for lease in [1, i64::MAX, i64::MIN] {
            check(Stamp { lease, ..put }, SHAPE_LEASED);
            check(Stamp { lease, ..last }, SHAPE_LEASED);
        }
        let create = last.create;
        for wide in [
            Stamp {
                main: main + 1,
                create: main,
                ..put
            },
            Stamp {
                sub: sub + 1,
                ..put
            },
            Stamp {
                create: create - 1,
                ..last
            },
            Stamp {
                version: version + 1,
                ..last
            },
            Stamp {
                main: main + 1,
                ..tombstone
            },
            Stamp {
                sub: u32::MAX,
                ..tombstone
            },
            Stamp {
                main: i64::MIN,
                create: i64::MAX,
                version: i64::MIN,
                ..put
            },
            Stamp {
                main: i64::MAX,
                create: i64::MIN,
                version: i64::MAX,
                ..put
            },
            Stamp {
                main: i64::MAX,
                sub: u32::MAX,
                create: 1,
                version: -1,
                lease: -1,
            },
            Stamp { version: 0, ..put },
            Stamp { create: 0, ..put },
        ] {
            check(wide, SHAPE_WIDE);
        }
    }

    /// Goal: the header stays as small as it is.
    #[test]
    fn header_size() {
        let counts = 2 * size_of::<usize>();
        assert_eq!(size_of::<Words>() + counts, HEADER_BYTES);
        assert_eq!(size_of::<Record>(), size_of::<usize>());
    }
}
