//! Sums of the observed keys and events by prefix. Keeps no value, and of keys only hashes and prefixes.
//!
//! These prefixes may be secret: `names` decides which of them the file shows.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use kontiki_harness::messages::pb::kontiki::Busy;
use kontiki_harness::messages::{Event, EventType, KeyValue, RangeResponse};
use zstd::zstd_safe::{CCtx, CParameter, compress_bound};

use super::names::{SHARING_KEYS_MIN, words_of};
use crate::workload::file::PREFIXES_MAX;
use crate::workload::messages::prefix_end;

/// Limits of the keys whose size and updates are counted: of one prefix, and of all.
const COUNTED_KEYS_MAX: usize = 50_000;
const ALL_COUNTED_KEYS_MAX: usize = PREFIXES_MAX * COUNTED_KEYS_MAX;
/// Limit of prefixes with sums of their own, since each record may have a prefix. Further ones count for a parent.
const TRACKED_MAX: usize = 20_000;
/// Prefixes below one parent from which the sample skips those that are no words.
const SAMPLED_SIBLINGS_MAX: usize = 100;
const PREFIX_BYTES_MAX: usize = 256;
/// Size of a read, in keys, from which it is a list.
const LIST_KEYS_MIN: f64 = 3.0;

pub(super) struct Prefixes {
    depth: usize,
    /// Length of `--prefix`.
    given_bytes: usize,
    /// Prefix of the keys that the sample skips after its last page.
    skipped: Vec<u8>,
    counted_key_count: usize,
    /// The empty prefix has the keys without a slash, and those of the prefixes beyond the limit.
    pub(super) all: BTreeMap<Vec<u8>, Seen>,
    pub(super) has_overflowed: bool,
}

#[derive(Default)]
pub(super) struct Seen {
    /// Keys after the last event, and their size with their values. Only Kontiki counts that size.
    pub(super) key_count: f64,
    pub(super) stored_bytes: f64,
    /// Hashes of up to [`SHARING_KEYS_MIN`] keys. `key_count` proves no keys, because it is a difference of two reads.
    pub(super) first_keys: BTreeSet<u64>,
    /// Keys of known size, by their hash.
    pub(super) keys: BTreeMap<u64, Key>,
    /// Values of the sample.
    pub(super) sampled: Sizes,
    /// Events, by the [`size_class`] of their values.
    pub(super) written: BTreeMap<u32, Writes>,
    /// Keys with a lease among all values.
    pub(super) leased: u64,
    /// Rates in Kontiki's samples. The lists are among the reads.
    pub(super) reads: f64,
    pub(super) events: f64,
    pub(super) lists: f64,
    pub(super) list_bytes: f64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Key {
    pub(super) value_bytes: u32,
    pub(super) updates: u32,
    /// Rate in Kontiki's samples.
    pub(super) reads: f32,
}

/// Sums over events.
#[derive(Clone, Copy, Default)]
pub(super) struct Writes {
    pub(super) sizes: Sizes,
    pub(super) creations: f64,
    pub(super) deletions: f64,
    /// Updates that had their previous value, the sum of their differences, and that of their compressed values.
    pub(super) difference_count: f64,
    pub(super) difference_bytes: f64,
    pub(super) updated_compressed_bytes: f64,
}

/// Sums over values.
#[derive(Clone, Copy, Default)]
pub(super) struct Sizes {
    pub(super) count: f64,
    pub(super) key_bytes: f64,
    pub(super) bytes: f64,
    pub(super) squares: f64,
    pub(super) compressed_bytes: f64,
    pub(super) largest: f64,
}

/// Returns half the power of two of a size. Sizes up to 64 B have one class.
pub(super) fn size_class(value_bytes: f64) -> u32 {
    (2.0 * value_bytes.max(64.0).log2()) as u32
}

pub(super) fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

fn hash(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

impl Seen {
    /// Adds the sums of another prefix.
    pub(super) fn merge(&mut self, other: Seen) {
        self.key_count += other.key_count;
        self.stored_bytes += other.stored_bytes;
        self.keys.extend(other.keys);
        self.sampled.merge(&other.sampled);
        for (class, writes) in other.written {
            self.written.entry(class).or_default().merge(&writes);
        }
        self.leased += other.leased;
        self.reads += other.reads;
        self.events += other.events;
        self.lists += other.lists;
        self.list_bytes += other.list_bytes;
    }

    /// Returns the sums of all sizes.
    pub(super) fn writes(&self) -> Writes {
        let mut all = Writes::default();
        self.written.values().for_each(|it| all.merge(it));
        all
    }

    /// Returns the mean size of a key without its value.
    pub(super) fn key_bytes(&self) -> f64 {
        let sizes = match self.sampled.count > 0.0 {
            true => self.sampled,
            false => self.writes().sizes,
        };
        ratio(sizes.key_bytes, sizes.count)
    }

    /// Sets `stored_bytes` as if each key of unknown size had the median of the known keys at rest.
    pub(super) fn estimate_stored_bytes(&mut self) {
        let has_resting = self.keys.values().any(|key| key.updates == 0);
        let typical = (self.keys.values()).filter(|key| key.updates == 0 || !has_resting);
        let mut sizes = Vec::from_iter(typical.map(|key| key.value_bytes));
        sizes.sort_unstable();
        let median = f64::from(*sizes.get(sizes.len() / 2).unwrap_or(&0));
        self.stored_bytes = self.known_bytes() + self.unknown_count() * (self.key_bytes() + median);
    }

    /// Returns the size of the known keys and their values.
    pub(super) fn known_bytes(&self) -> f64 {
        let values = self.keys.values().map(|key| f64::from(key.value_bytes));
        values.sum::<f64>() + self.keys.len() as f64 * self.key_bytes()
    }

    pub(super) fn unknown_count(&self) -> f64 {
        (self.key_count - self.keys.len() as f64).max(0.0)
    }

    fn add_key(&mut self, key: &[u8]) -> &mut Seen {
        if self.first_keys.len() < SHARING_KEYS_MIN {
            self.first_keys.insert(hash(key));
        }
        self
    }
}

impl Writes {
    pub(super) fn merge(&mut self, other: &Writes) {
        self.sizes.merge(&other.sizes);
        self.creations += other.creations;
        self.deletions += other.deletions;
        self.difference_count += other.difference_count;
        self.difference_bytes += other.difference_bytes;
        self.updated_compressed_bytes += other.updated_compressed_bytes;
    }

    pub(super) fn count(&self) -> f64 {
        self.sizes.count + self.deletions
    }

    pub(super) fn updates(&self) -> f64 {
        self.sizes.count - self.creations
    }
}

impl Sizes {
    /// Returns the sums of `count` equal values.
    pub(super) fn of(count: f64, key_bytes: f64, size: f64, compressed_bytes: f64) -> Sizes {
        Sizes {
            count,
            key_bytes: count * key_bytes,
            bytes: count * size,
            squares: count * size * size,
            compressed_bytes: count * compressed_bytes,
            largest: size,
        }
    }

    pub(super) fn merge(&mut self, other: &Sizes) {
        self.count += other.count;
        self.key_bytes += other.key_bytes;
        self.bytes += other.bytes;
        self.squares += other.squares;
        self.compressed_bytes += other.compressed_bytes;
        self.largest = self.largest.max(other.largest);
    }

    /// Returns the compressed size.
    fn add(&mut self, pair: &KeyValue) -> f64 {
        let (size, compressed) = (pair.value.len() as f64, compressed_bytes(&pair.value, &[]));
        self.merge(&Sizes::of(1.0, pair.key.len() as f64, size, compressed));
        compressed
    }
}

/// Returns the size of `value` with zstd at level 1, given that the reader has `base`.
fn compressed_bytes(value: &[u8], base: &[u8]) -> f64 {
    thread_local! {
        static CONTEXT: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    }
    match base {
        [] => CONTEXT.with_borrow_mut(|context| compress(context, value, &[])),
        // A context cannot outlive its base.
        _ => compress(&mut CCtx::create(), value, base),
    }
}

fn compress<'a>(context: &mut CCtx<'a>, value: &[u8], base: &'a [u8]) -> f64 {
    let mut out = Vec::with_capacity(compress_bound(value.len()));
    // The defaults lose sight of a large base.
    let log = (value.len() + base.len()).max(1 << 10).ilog2() + 1;
    let size = [
        CParameter::CompressionLevel(1),
        CParameter::WindowLog(log),
        CParameter::HashLog(log.min(22) - 2),
    ]
    .into_iter()
    .try_for_each(|parameter| context.set_parameter(parameter).map(drop))
    .and_then(|()| context.ref_prefix(base))
    .and_then(|_| context.compress2(&mut out, value));
    size.expect("the parameters are valid, and the buffer has room")
        .min(value.len()) as f64
}

impl Prefixes {
    pub(super) fn new(depth: usize, given_bytes: usize) -> Prefixes {
        Prefixes {
            depth,
            given_bytes,
            skipped: Vec::new(),
            counted_key_count: 0,
            all: BTreeMap::from([Default::default()]),
            has_overflowed: false,
        }
    }

    /// Returns the prefix of a key, which is never the whole key, and whether it has the full depth.
    fn prefix_of<'k>(&self, key: &'k [u8]) -> (&'k [u8], bool) {
        let slashes =
            (1..key.len().saturating_sub(1).min(PREFIX_BYTES_MAX)).filter(|at| key[*at] == b'/');
        let ends = Vec::from_iter(slashes.take(self.depth));
        (
            &key[..ends.last().map_or(0, |at| at + 1)],
            ends.len() == self.depth,
        )
    }

    /// Returns the sums of a prefix. Beyond the limit, they are those of its words, or else those of the empty prefix.
    fn of(&mut self, prefix: &[u8]) -> &mut Seen {
        let limits = [
            (prefix, TRACKED_MAX),
            (
                words_of(prefix, self.given_bytes),
                TRACKED_MAX + PREFIXES_MAX,
            ),
        ];
        let fitting = (limits.into_iter())
            .find(|(it, max)| self.all.len() < *max || self.all.contains_key(*it));
        self.has_overflowed |= fitting.is_none();
        self.all
            .entry(fitting.map_or_default(|it| it.0.to_vec()))
            .or_default()
    }

    /// Like [`Self::prefix_of`], but among many siblings that are no words, a key counts as one of their parent.
    fn sampled_prefix_of<'k>(&self, key: &'k [u8]) -> (&'k [u8], bool) {
        let (prefix, is_full) = self.prefix_of(key);
        let parent = words_of(prefix, self.given_bytes);
        let siblings = self
            .all
            .range(parent.to_vec()..)
            .take_while(|it| it.0.starts_with(parent));
        let mut records = siblings.filter(|it| words_of(it.0, self.given_bytes) == parent);
        if parent != prefix && records.nth(SAMPLED_SIBLINGS_MAX).is_some() {
            return (parent, false);
        }
        (prefix, is_full)
    }

    /// Returns the key at which the sample continues; `None` at the end.
    pub(super) fn next_page(
        &mut self,
        earlier: Option<&RangeResponse>,
        page: &RangeResponse,
    ) -> Option<Vec<u8>> {
        let (first, last) = page.kvs.first().zip(page.kvs.last())?;
        let (prefix, is_full) = self.sampled_prefix_of(&last.key);
        self.skipped = prefix.to_vec();
        if !page.more {
            return None;
        }
        // A prefix is skipped only after a whole page of it, which shows that several keys share it.
        if self.sampled_prefix_of(&first.key).0 != prefix {
            return Some([&last.key[..], &[0]].concat());
        }
        let skipped = if is_full {
            prefix
        } else {
            // Many keys at a lower depth: skips those that begin as these do. The steps grow with each page, but never cover
            // the whole prefix, which may also have deeper ones.
            let before = earlier
                .map(|it| &it.kvs[0])
                .filter(|it| self.sampled_prefix_of(&it.key).0 == prefix);
            let common =
                (before.unwrap_or(first).key.iter().zip(&last.key)).take_while(|(a, b)| a == b);
            &last.key[..common
                .count()
                .max(prefix.len().max(1) + 1)
                .min(last.key.len())]
        };
        Some(prefix_end(skipped)).filter(|next| next != &[0])
    }

    /// Adds the page that [`Self::next_page`] saw last. The keys after it were skipped, except the last `following_count`.
    pub(super) fn add_page(&mut self, page: &RangeResponse, following_count: i64) {
        for pair in &page.kvs {
            let seen = self.add_size(&pair.key, pair.value.len(), 0);
            seen.key_count += 1.0;
            seen.leased += u64::from(pair.lease != 0);
            seen.sampled.add(pair);
        }
        let skipped = (page.count - page.kvs.len() as i64 - following_count).max(0);
        self.of(&self.skipped.clone()).key_count += skipped as f64;
    }

    /// Notes the size of a key's value, within the limits. Returns the sums of its prefix.
    pub(super) fn add_size(&mut self, key: &[u8], value_bytes: usize, updates: u32) -> &mut Seen {
        let (prefix, hash) = (self.prefix_of(key).0, hash(key));
        let has_room = self.counted_key_count < ALL_COUNTED_KEYS_MAX;
        let keys = &mut self.of(prefix).keys;
        let is_new = !keys.contains_key(&hash);
        if !is_new || has_room && keys.len() < COUNTED_KEYS_MAX {
            let known = keys.entry(hash).or_default();
            known.value_bytes = value_bytes as u32;
            known.updates = known.updates.saturating_add(updates);
            self.counted_key_count += usize::from(is_new);
        }
        self.of(prefix).add_key(key)
    }

    pub(super) fn add_event(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        let previous_bytes = event.prev_kv.as_ref().map_or(0, |it| it.value.len()) as f64;
        if event.r#type() == EventType::Delete {
            let seen = self.of(self.prefix_of(&pair.key).0).add_key(&pair.key);
            seen.key_count -= 1.0;
            seen.stored_bytes -= pair.key.len() as f64 + previous_bytes;
            let writes = seen.written.entry(size_class(previous_bytes)).or_default();
            writes.deletions += 1.0;
            let was_known = seen.keys.remove(&hash(&pair.key)).is_some();
            self.counted_key_count -= usize::from(was_known);
            return;
        }
        let size = pair.value.len() as f64;
        let seen = self.add_size(&pair.key, pair.value.len(), u32::from(pair.version > 1));
        seen.leased += u64::from(pair.lease != 0);
        let writes = seen.written.entry(size_class(size)).or_default();
        let compressed = writes.sizes.add(pair);
        if pair.version == 1 {
            writes.creations += 1.0;
            seen.key_count += 1.0;
            seen.stored_bytes += pair.key.len() as f64 + size;
        } else if let Some(previous) = &event.prev_kv {
            writes.difference_count += 1.0;
            writes.difference_bytes += compressed_bytes(&pair.value, &previous.value);
            writes.updated_compressed_bytes += compressed;
            seen.stored_bytes += size - previous_bytes;
        }
    }

    /// Returns the sums to which the keys below `prefix` count.
    pub(super) fn below(&mut self, prefix: &[u8]) -> &mut Seen {
        self.of(self.prefix_of(&[prefix, b"k"].concat()).0)
    }

    /// Adds a busy key of a Kontiki, with `weight` for each call. A list counts for its first key, and so does each further
    /// leg of a list, but without a read.
    pub(super) fn add_busy_key(&mut self, row: &Busy, weight: f64) {
        let seen = self.below(&row.name);
        let mean = ratio(seen.stored_bytes, seen.key_count);
        let key = seen.keys.get_mut(&hash(&row.name));
        let size = (key.as_ref()).map_or(mean, |key| {
            row.name.len() as f64 + f64::from(key.value_bytes)
        });
        let (reads, others) = (row.reads as f64, (row.writes + row.watch_events) as f64);
        let read_bytes = row.bytes as f64 - others * size;
        if (reads > 0.0 || others == 0.0) && size > 0.0 && read_bytes > LIST_KEYS_MIN * size * reads
        {
            seen.lists += weight * reads;
            seen.list_bytes += weight * read_bytes;
        } else if let Some(key) = key {
            key.reads += (weight * reads) as f32;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a prefix has at most its depth, and is never a whole key.
    #[test]
    fn prefixes() {
        let of = |key: &'static str| Prefixes::new(2, 0).prefix_of(key.as_bytes()).0;
        let keys = ["/a/b/c/d", "a/b/c", "/a/b", "/a/b/", "/a", "/", "secret"];
        assert_eq!(
            keys.map(of),
            ["/a/b/", "a/b/", "/a/", "/a/", "", "", ""].map(str::as_bytes)
        );
    }
}
