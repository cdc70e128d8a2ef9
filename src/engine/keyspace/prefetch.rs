//! Loads the memory of several keys into the processor's caches before they are used.
//!
//! A search waits for memory several times in a row, because each address comes from the load before it. Searches for
//! different keys are independent. If all of them take one step before any takes the next, their waits overlap. Changes nothing.

use std::hint::black_box;

use smallvec::SmallVec;

use super::Keyspace;
use super::record::Key;
use super::versions::Versions;

/// Keys of one prefetch: about as many loads as a processor has in flight.
pub const PREFETCH_KEYS_MAX: usize = 16;
/// With fewer keys the second search costs more than the overlap saves.
const PREFETCH_KEYS_MIN: usize = 4;
pub(super) const CACHE_LINE_BYTES: usize = 64;
/// The processor prefetches the rest of a longer value by itself.
const VALUE_LINES_MAX: usize = 4;

type Batch<T> = SmallVec<[T; PREFETCH_KEYS_MAX]>;

impl Keyspace {
    /// Prefetches the first [`PREFETCH_KEYS_MAX`] keys for writes.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        prefetch_older(&self.prefetched(keys));
    }

    /// Prefetches the first [`PREFETCH_KEYS_MAX`] keys for reads of their values.
    pub fn prefetch_values<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        for (_, versions) in self.prefetched(keys) {
            for line in versions
                .newest()
                .value()
                .chunks(CACHE_LINE_BYTES)
                .take(VALUE_LINES_MAX)
            {
                black_box(line[line.len() - 1]);
            }
        }
    }

    /// Prefetches the oldest versions of the next keys in the history. A walk calls this at each place; it acts once for a batch.
    pub(super) fn prefetch_changes(&self, place: u64) {
        const BATCH: u64 = PREFETCH_KEYS_MAX as u64;
        if !place.is_multiple_of(BATCH) {
            return;
        }
        let keys = (place..place + BATCH).map_while(|place| self.history.key(place));
        let found = self.prefetched(keys.map(Key::bytes));
        prefetch_older(&found);
        let oldest: Batch<_> = found
            .iter()
            .map(|(_, versions)| versions.oldest())
            .collect();
        for record in oldest {
            black_box(record.main());
        }
    }

    /// Returns the likely entries of the keys, with key and newest version loaded.
    fn prefetched<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Batch<(&Key, Versions<'_>)> {
        let keys: Batch<_> = keys.take(PREFETCH_KEYS_MAX).collect();
        // Keys in ascending order usually share their leaves.
        if keys.len() < PREFETCH_KEYS_MIN || keys.is_sorted() {
            return Batch::new();
        }
        let leaves: Batch<_> = keys.iter().map(|key| self.keys.leaf(key)).collect();
        for leaf in &leaves {
            leaf.prefetch();
        }
        let found: Batch<_> = leaves
            .iter()
            .zip(keys)
            .filter_map(|(leaf, key)| leaf.guess(key))
            .collect();
        for (key, versions) in &found {
            black_box((key.bytes().last().copied(), versions.newest().main()));
        }
        found
    }
}

fn prefetch_older(found: &[(&Key, Versions<'_>)]) {
    for (_, versions) in found {
        versions.prefetch_older();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::record::Record;
    use crate::keyspace::revision::Revision;

    /// Goal: keys that exist are found, and other keys of any length do no harm.
    #[test]
    fn guesses() {
        let mut keyspace = Keyspace::new();
        let absent = ["z", "", "pods/", "pods/99999", "a"].map(str::as_bytes);
        keyspace.prefetch(absent.into_iter());
        for main in 0..1_000 {
            let record = Record::put(None, Revision { main, sub: 0 }, &vec![0; main as usize], 0);
            keyspace
                .keys
                .push(format!("pods/{main:04}").as_bytes(), |_| record);
        }
        keyspace.prefetch_values(absent.into_iter());
        let present = ["pods/0999", "pods/0000", "pods/0128", "pods/0127"].map(str::as_bytes);
        let found = keyspace.prefetched(present.into_iter());
        assert!(found.iter().map(|(key, _)| key.bytes()).eq(present));
    }
}
