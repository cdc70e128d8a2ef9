//! Division of a prefix into groups: written keys and keys at rest, each by the size of their values. Pure.

use std::collections::BTreeMap;

use super::prefixes::{Key, Seen, Sizes, Writes, ratio, size_class};
use crate::workload::file::{self, KEY_BYTES_MAX, KEYS_MAX};
use crate::workload::{COMPRESSION_MAX, KeyOrder, PrefixLoad, ValueSpec};

/// Bytes of a difference that the generator's documents have without any change: zstd's frame, and the stamp.
const DIFFERENCE_BYTES_MIN: f64 = 28.0;
/// Ranks of the keys for which a distribution is summed up.
const RANKS_MAX: u64 = 200_000;
/// Size classes of one group: its largest value has at most four times the size of its smallest.
const CLASSES_MAX: u32 = 4;
/// Share of a group's largest value that its range of sizes must reach.
const LARGEST_SHARE_MIN: f64 = 0.7;

/// Keys that become one entry of the file.
#[derive(Default)]
pub(super) struct Group {
    pub(super) writes: Writes,
    /// Sums of the written values; for keys at rest, of their present values.
    pub(super) sizes: Sizes,
    pub(super) key_count: f64,
    /// Keys of known size, and their rate of reads in Kontiki's samples.
    pub(super) known_count: f64,
    pub(super) reads: f64,
    /// Updates of each updated key.
    updates: Vec<u32>,
}

/// Returns the groups of a prefix, the most written first. With `is_listed`, equal keys stay together, because a list
/// reads only one group.
pub(super) fn groups(seen: &Seen, is_listed: bool) -> Vec<Group> {
    let [mut written, mut resting] = [(); 2].map(|()| BTreeMap::<u32, Group>::new());
    for (class, writes) in &seen.written {
        let group = written.entry(*class).or_default();
        (group.writes, group.sizes) = (*writes, writes.sizes);
    }
    let key_bytes = seen.key_bytes();
    let shrinkage = ratio(seen.sampled.compressed_bytes, seen.sampled.bytes);
    let mut add = |count: f64, size: f64, key: Option<&Key>| {
        let updates = key.map(|key| key.updates).filter(|updates| *updates > 0);
        let groups = if updates.is_some() {
            &mut written
        } else {
            &mut resting
        };
        let group = groups.entry(size_class(size)).or_default();
        group.key_count += count;
        group.known_count += f64::from(key.is_some());
        group.reads += key.map_or(0.0, |key| key.reads.into());
        group.updates.extend(updates);
        if updates.is_none() {
            (group.sizes).merge(&Sizes::of(count, key_bytes, size, size * shrinkage));
        }
    };
    for key in seen.keys.values() {
        add(1.0, key.value_bytes.into(), Some(key));
    }
    if let count @ 1.0.. = seen.unknown_count() {
        let size = (seen.stored_bytes - seen.known_bytes()) / count - key_bytes;
        add(count, size.max(0.0).round(), None);
    }

    let (mut written, mut resting) = (joined(written), joined(resting));
    written.sort_by(|a, b| b.2.writes.count().total_cmp(&a.2.writes.count()));
    for (first, last, group) in &mut written {
        let mut unseen = group.unseen_count();
        // A class at either end may have had no write by chance.
        let alike =
            |it: &(u32, u32, Group)| (*first - 1..=*last + 1).contains(&size_class(it.2.mean()));
        for (.., rest) in resting.iter_mut().filter(|it| alike(it)) {
            let takes_all =
                is_listed || group.writes.updates() == 0.0 || 2.0 * unseen >= rest.key_count;
            let count = if takes_all { rest.key_count } else { unseen };
            let share = ratio(count, rest.key_count);
            unseen = (unseen - count).max(0.0);
            group.key_count += count;
            group.reads += share * rest.reads;
            rest.key_count -= count;
            rest.reads *= 1.0 - share;
            if group.writes.sizes.count == 0.0 {
                group.sizes.merge(&rest.sizes);
            }
        }
    }
    resting.retain(|it| it.2.key_count >= 1.0);
    resting.sort_by(|a, b| b.2.stored_bytes().total_cmp(&a.2.stored_bytes()));
    let mut all = Vec::from_iter(written.into_iter().chain(resting).map(|it| it.2));
    // Reads and leases need a group, also without keys.
    all.resize_with(all.len().max(1), Group::default);
    all
}

/// Joins adjacent size classes while one range of sizes describes them. Returns each group after its first and last class.
fn joined(classes: BTreeMap<u32, Group>) -> Vec<(u32, u32, Group)> {
    let mut all: Vec<(u32, u32, Group)> = Vec::new();
    for (class, next) in classes.into_iter().rev() {
        let fits = |it: &&mut (u32, u32, Group)| {
            let mut both = it.2.sizes;
            both.merge(&next.sizes);
            it.1 - class < CLASSES_MAX && range(&both).1 >= LARGEST_SHARE_MIN * both.largest
        };
        let Some((first, _, group)) = all.last_mut().filter(fits) else {
            all.push((class, class, next));
            continue;
        };
        *first = class;
        group.writes.merge(&next.writes);
        group.sizes.merge(&next.sizes);
        group.key_count += next.key_count;
        group.known_count += next.known_count;
        group.reads += next.reads;
        group.updates.extend(next.updates);
    }
    all
}

/// Returns equally likely sizes with the same mean, and with the same deviation if that fits.
fn range(sizes: &Sizes) -> (f64, f64) {
    let mean = ratio(sizes.bytes, sizes.count);
    let variance = (ratio(sizes.squares, sizes.count) - mean * mean).max(0.0);
    let spread = (3.0 * variance)
        .sqrt()
        .min(0.9 * mean)
        .min(sizes.largest - mean);
    ((mean - spread).round(), (mean + spread).round())
}

impl Group {
    fn mean(&self) -> f64 {
        ratio(self.sizes.bytes, self.sizes.count)
    }

    /// Returns the mean size of a key with its value.
    pub(super) fn pair_bytes(&self) -> f64 {
        ratio(self.sizes.key_bytes + self.sizes.bytes, self.sizes.count)
    }

    pub(super) fn stored_bytes(&self) -> f64 {
        self.key_count * self.pair_bytes()
    }

    /// Estimates the keys that a longer capture would see updated, from those with one and with two updates (Chao, 1984).
    fn unseen_count(&self) -> f64 {
        let with = |count| self.updates.iter().filter(|it| **it == count).count() as f64;
        let counted: f64 = self.updates.iter().map(|it| f64::from(*it)).sum();
        let unseen = with(1) * (with(1) - 1.0) / (2.0 * (with(2) + 1.0));
        // Some updates were of keys that are deleted, or beyond the limit.
        let uncounted = ratio(self.writes.updates() - counted, counted).max(0.0);
        (unseen + uncounted * (self.key_count + unseen)).round()
    }

    /// Returns the keys and values, without operations.
    pub(super) fn load(&self) -> PrefixLoad {
        let (mut load, sizes, writes) = (file::default_load(), &self.sizes, &self.writes);
        load.keys.count = (self.key_count.round() as u64).clamp(1, KEYS_MAX);
        load.keys.size_bytes =
            (ratio(sizes.key_bytes, sizes.count).round() as usize).min(KEY_BYTES_MAX);
        load.keys.order = order(&self.updates, load.keys.count);
        let (size_min, size_max) = range(sizes);
        load.values = ValueSpec::random(size_min as usize, size_max as usize);
        let compression = ratio(sizes.bytes, sizes.compressed_bytes).clamp(1.0, COMPRESSION_MAX);
        load.values.compression = (compression * 100.0).round() / 100.0;
        if writes.difference_bytes < 0.9 * writes.updated_compressed_bytes {
            let changed_bytes =
                writes.difference_bytes - DIFFERENCE_BYTES_MIN * writes.difference_count;
            load.values.changed = changed_bytes.max(0.0) / writes.updated_compressed_bytes;
        }
        load
    }
}

/// Returns the order in which two updates collide at one key as often as they did.
fn order(updates: &[u32], key_count: u64) -> KeyOrder {
    let pairs = |count: f64| count * (count - 1.0);
    let counts = updates.iter().map(|count| f64::from(*count));
    let collisions: f64 = counts.clone().map(pairs).sum();
    let chance = ratio(collisions, pairs(counts.sum()));
    // A few collisions happen by chance.
    if collisions < 20.0 || chance * (key_count as f64) < 1.5 {
        return KeyOrder::Uniform;
    }
    let harmonic = |power: f64| {
        (1..=key_count.min(RANKS_MAX))
            .map(|rank| (rank as f64).powf(-power))
            .sum::<f64>()
    };
    let exponents = Vec::from_iter((1..=100).map(|step| f64::from(step) / 20.0));
    let at =
        exponents[..99].partition_point(|it| harmonic(2.0 * it) / harmonic(*it).powi(2) < chance);
    KeyOrder::Zipfian {
        exponent: exponents[at],
    }
}
