//! Filter of the keys that the watches of one core cover. That core writes it, and the cores of the shards read it.
//!
//! It is a counting Bloom filter of prefixes. It may report a key that no watch covers, and never misses a covered key.

use std::sync::atomic::{AtomicI32, Ordering};

use kontiki_engine::keyspace::request::KeyRange;

/// Longest prefix. A longer one is truncated.
const PREFIX_BYTES_MAX: usize = 128;
/// Counters of a filter. With 1,000 prefixes of one length, one in 75 other keys passes.
const COUNTERS: usize = 1 << 14;
/// Factor of the hash: 2^64 divided by the golden ratio.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug)]
pub(super) struct KeyFilter {
    /// Number of prefixes of each length.
    lengths: Box<[AtomicI32]>,
    counters: Box<[AtomicI32]>,
}

impl KeyFilter {
    pub(super) fn new() -> KeyFilter {
        let zeros = |count| (0..count).map(|_| AtomicI32::new(0)).collect();
        KeyFilter {
            lengths: zeros(PREFIX_BYTES_MAX + 1),
            counters: zeros(COUNTERS),
        }
    }

    /// Adds a range with a `change` of 1, and removes it with -1.
    pub(super) fn count(&self, range: &KeyRange, change: i32) {
        let prefix = common_prefix(range);
        let prefix = &prefix[..prefix.len().min(PREFIX_BYTES_MAX)];
        for counter in self.counters_of(prefix.len(), prefix.iter().fold(FACTOR, extend_hash)) {
            counter.fetch_add(change, Ordering::SeqCst);
        }
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let has = |length, hash| {
            let counters = self.counters_of(length, hash);
            counters.iter().all(|it| it.load(Ordering::SeqCst) > 0)
        };
        let mut hash = FACTOR;
        has(0, hash)
            || (1..=PREFIX_BYTES_MAX).zip(key).any(|(length, byte)| {
                hash = extend_hash(hash, byte);
                has(length, hash)
            })
    }

    fn counters_of(&self, length: usize, hash: u64) -> [&AtomicI32; 3] {
        let counter = |shift: u32| &self.counters[(hash >> shift) as usize % COUNTERS];
        [&self.lengths[length], counter(50), counter(36)]
    }
}

fn extend_hash(hash: u64, byte: &u8) -> u64 {
    (hash.rotate_left(23) ^ u64::from(*byte)).wrapping_mul(FACTOR)
}

/// Returns a prefix that all keys of a range have.
fn common_prefix(KeyRange { key, range_end }: &KeyRange) -> &[u8] {
    let shared = key.iter().zip(range_end).take_while(|(a, b)| a == b);
    let shared = shared.count();
    match (&range_end[..], &range_end[shared..], key.get(shared)) {
        ([], ..) => key,
        ([0], ..) => &[],
        (_, [end], Some(first)) if first.checked_add(1) == Some(*end) => &key[..=shared],
        _ => &key[..shared],
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_engine::base::prng::Prng;

    use super::*;

    /// Goal: each key of a range passes, whatever the form and the length of the range. After its removal, none does.
    #[test]
    fn covered_keys_pass() {
        let (filter, mut prng) = (KeyFilter::new(), Prng::from_seed(1));
        for stem_bytes in [0, PREFIX_BYTES_MAX - 1].repeat(10_000) {
            let [key, range_end, changed] = [(); 3].map(|()| {
                let tail = (0..prng.below(4)).map(|_| [0, 1, 2, 0xff][prng.below(4) as usize]);
                Bytes::from_iter(std::iter::repeat_n(b'/', stem_bytes).chain(tail))
            });
            let is_covered = match *range_end {
                [] => changed == key,
                [0] => changed >= key,
                _ => changed >= key && changed < range_end,
            };
            let range = KeyRange { key, range_end };
            filter.count(&range, 1);
            let passes = filter.may_contain(&changed);
            assert!(passes || !is_covered, "{changed:?} in {range:?}");
            filter.count(&range, -1);
            assert!(!filter.may_contain(&changed));
        }
    }

    /// Goal: few other keys pass, although they differ from watched prefixes in their last bytes only.
    #[test]
    fn other_keys_rarely_pass() {
        let filter = KeyFilter::new();
        for number in 0..1_000 {
            let [key, range_end] = ['/', '0'].map(|end| format!("/pods/{number:05}{end}").into());
            filter.count(&KeyRange { key, range_end }, 1);
        }
        let passes = |number: &u32| filter.may_contain(format!("/pods/{number:05}/a").as_bytes());
        assert!((1_000..11_000).filter(passes).count() < 200);
    }
}
