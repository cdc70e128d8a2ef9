//! Sums of the observed keys and events by prefix. Keeps no value, and of keys only hashes and prefixes.
//!
//! These prefixes may be secret: `names` decides which of them the file shows.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use kontiki_harness::messages::{Event, EventType, KeyValue, RangeResponse};
use zstd::zstd_safe::{CCtx, CParameter, compress_bound};

use super::names::{SHARING_KEYS_MIN, words_of};
use crate::workload::file::PREFIXES_MAX;
use crate::workload::messages::prefix_end;

/// Limits of the keys whose updates are counted: of one prefix, and of all.
const COUNTED_KEYS_MAX: usize = 50_000;
const ALL_COUNTED_KEYS_MAX: usize = PREFIXES_MAX * COUNTED_KEYS_MAX;
/// Limit of prefixes with sums of their own, since each record may have a prefix. Further ones count for a parent.
const TRACKED_MAX: usize = 20_000;
/// Prefixes below one parent from which the sample skips those that are no words.
const SAMPLED_SIBLINGS_MAX: usize = 100;
const PREFIX_BYTES_MAX: usize = 256;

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
    pub(super) key_count: u64,
    /// Hashes of up to [`SHARING_KEYS_MIN`] keys. `key_count` proves no keys, because it is a difference of two reads.
    pub(super) first_keys: BTreeSet<u64>,
    /// Values of the sample, and written ones.
    pub(super) stored: Sizes,
    pub(super) written: Sizes,
    pub(super) creations: f64,
    pub(super) deletions: f64,
    /// Updates, by the hash of their key.
    pub(super) updates_by_key: BTreeMap<u64, u64>,
    /// Updates that had their previous value, the sum of their differences, and that of their compressed values.
    pub(super) difference_count: f64,
    pub(super) difference_bytes: f64,
    pub(super) updated_compressed_bytes: f64,
    /// Keys with a lease among all values.
    pub(super) leased: u64,
    /// Reads in Kontiki's sample.
    pub(super) reads: f64,
}

/// Sums over values.
#[derive(Default)]
pub(super) struct Sizes {
    pub(super) count: f64,
    pub(super) key_bytes: f64,
    pub(super) bytes: f64,
    pub(super) squares: f64,
    pub(super) compressed_bytes: f64,
}

impl Seen {
    /// Adds the sums of another prefix.
    pub(super) fn merge(&mut self, other: Seen) {
        self.key_count += other.key_count;
        self.stored.merge(&other.stored);
        self.written.merge(&other.written);
        self.creations += other.creations;
        self.deletions += other.deletions;
        self.updates_by_key.extend(other.updates_by_key);
        self.difference_count += other.difference_count;
        self.difference_bytes += other.difference_bytes;
        self.updated_compressed_bytes += other.updated_compressed_bytes;
        self.leased += other.leased;
        self.reads += other.reads;
    }

    fn add_key(&mut self, key: &[u8]) -> &mut Seen {
        if self.first_keys.len() < SHARING_KEYS_MIN {
            self.first_keys.insert(FixedState::default().hash_one(key));
        }
        self
    }
}

impl Sizes {
    fn merge(&mut self, other: &Sizes) {
        self.count += other.count;
        self.key_bytes += other.key_bytes;
        self.bytes += other.bytes;
        self.squares += other.squares;
        self.compressed_bytes += other.compressed_bytes;
    }

    /// Returns the compressed size.
    fn add(&mut self, pair: &KeyValue) -> f64 {
        let (size, compressed) = (pair.value.len() as f64, compressed_bytes(&pair.value, &[]));
        self.count += 1.0;
        self.key_bytes += pair.key.len() as f64;
        self.bytes += size;
        self.squares += size * size;
        self.compressed_bytes += compressed;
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
            let seen = self.of(self.prefix_of(&pair.key).0).add_key(&pair.key);
            seen.key_count += 1;
            seen.leased += u64::from(pair.lease != 0);
            seen.stored.add(pair);
        }
        let skipped = (page.count - page.kvs.len() as i64 - following_count).max(0) as u64;
        self.of(&self.skipped.clone()).key_count += skipped;
    }

    pub(super) fn add_event(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        let may_count = self.counted_key_count < ALL_COUNTED_KEYS_MAX;
        let seen = self.of(self.prefix_of(&pair.key).0).add_key(&pair.key);
        if event.r#type() == EventType::Delete {
            seen.deletions += 1.0;
            return;
        }
        let compressed = seen.written.add(pair);
        seen.leased += u64::from(pair.lease != 0);
        let counted_before = seen.updates_by_key.len();
        if pair.version == 1 {
            seen.creations += 1.0;
        } else if may_count && seen.updates_by_key.len() < COUNTED_KEYS_MAX {
            *seen
                .updates_by_key
                .entry(FixedState::default().hash_one(&pair.key))
                .or_default() += 1;
        }
        if let Some(previous) = &event.prev_kv {
            seen.difference_count += 1.0;
            seen.difference_bytes += compressed_bytes(&pair.value, &previous.value);
            seen.updated_compressed_bytes += compressed;
        }
        self.counted_key_count += seen.updates_by_key.len() - counted_before;
    }

    /// Adds reads of a key, or of a longer prefix. A prefix without keys is left out.
    pub(super) fn add_reads(&mut self, name: &[u8], count: u64) {
        let longer = [name, b"k"].concat();
        let (prefix, _) = self.prefix_of(&longer);
        let is_tracked = self.all.contains_key(prefix);
        if let Some(seen) = self.all.get_mut(if is_tracked {
            prefix
        } else {
            words_of(prefix, self.given_bytes)
        }) {
            seen.reads += count as f64;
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
