//! Sums of the observed keys and events by prefix. Keeps no value, and of keys only hashes.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use kontiki_harness::messages::{Event, EventType, KeyValue, RangeResponse};
use zstd::zstd_safe::{CCtx, CParameter, compress_bound};

use crate::workload::file::PREFIXES_MAX;
use crate::workload::messages::prefix_end;

/// Limit of keys of one prefix whose updates are counted.
const COUNTED_KEYS_MAX: usize = 50_000;
const PREFIX_BYTES_MAX: usize = 256;

pub(super) struct Prefixes {
    depth: usize,
    /// The empty prefix has the keys without a slash, those of the prefixes beyond the limit, and leases without keys.
    pub(super) all: BTreeMap<Vec<u8>, Seen>,
    pub(super) has_overflowed: bool,
}

#[derive(Default)]
pub(super) struct Seen {
    pub(super) key_count: u64,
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

impl Sizes {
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
    let (mut context, mut out) = (
        CCtx::create(),
        Vec::with_capacity(compress_bound(value.len())),
    );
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
    pub(super) fn new(depth: usize) -> Prefixes {
        Prefixes {
            depth,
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

    fn of(&mut self, key: &[u8]) -> &mut Seen {
        let (prefix, _) = self.prefix_of(key);
        let has_room = self.all.len() < PREFIXES_MAX || self.all.contains_key(prefix);
        self.has_overflowed |= !has_room;
        let name = if has_room { prefix } else { &[] };
        self.all.entry(name.to_vec()).or_default()
    }

    /// Returns the key at which the sample continues; `None` at the end.
    pub(super) fn next_page(
        &self,
        earlier: Option<&RangeResponse>,
        page: &RangeResponse,
    ) -> Option<Vec<u8>> {
        let (first, last) = page
            .kvs
            .first()
            .zip(page.kvs.last())
            .filter(|_| page.more)?;
        let skipped = match self.prefix_of(&last.key) {
            (prefix, true) => prefix,
            // Many keys at a lower depth: skips those that begin as these do. The steps grow with each page, but never cover
            // the whole prefix, which may also have deeper ones.
            (prefix, false) if self.prefix_of(&first.key).0 == prefix => {
                let before = earlier
                    .map(|it| &it.kvs[0])
                    .filter(|it| self.prefix_of(&it.key).0 == prefix);
                let common =
                    (before.unwrap_or(first).key.iter().zip(&last.key)).take_while(|(a, b)| a == b);
                &last.key[..common
                    .count()
                    .max(prefix.len().max(1) + 1)
                    .min(last.key.len())]
            }
            _ => return Some([&last.key[..], &[0]].concat()),
        };
        Some(prefix_end(skipped)).filter(|next| next != &[0])
    }

    /// Adds a page of the sample. The keys after it belong to the prefix of its last one, except the last `following_count`.
    pub(super) fn add_page(&mut self, page: &RangeResponse, following_count: i64) {
        let skipped = (page.count - page.kvs.len() as i64 - following_count).max(0) as u64;
        for (index, pair) in page.kvs.iter().enumerate() {
            let seen = self.of(&pair.key);
            seen.key_count += 1 + if index + 1 == page.kvs.len() {
                skipped
            } else {
                0
            };
            seen.leased += u64::from(pair.lease != 0);
            seen.stored.add(pair);
        }
    }

    pub(super) fn add_event(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        let seen = self.of(&pair.key);
        if event.r#type() == EventType::Delete {
            seen.deletions += 1.0;
            return;
        }
        let compressed = seen.written.add(pair);
        seen.leased += u64::from(pair.lease != 0);
        if pair.version == 1 {
            seen.creations += 1.0;
        } else if seen.updates_by_key.len() < COUNTED_KEYS_MAX {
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
    }

    /// Adds reads of a key, or of a longer prefix. A prefix without keys is left out.
    pub(super) fn add_reads(&mut self, name: &[u8], count: u64) {
        let longer = [name, b"k"].concat();
        let (prefix, _) = self.prefix_of(&longer);
        if let Some(seen) = self.all.get_mut(prefix) {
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
        let of = |key: &'static str| Prefixes::new(2).prefix_of(key.as_bytes()).0;
        let keys = ["/a/b/c/d", "a/b/c", "/a/b", "/a/b/", "/a", "/", "secret"];
        assert_eq!(
            keys.map(of),
            ["/a/b/", "a/b/", "/a/", "/a/", "", "", ""].map(str::as_bytes)
        );
    }
}
