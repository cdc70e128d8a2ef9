//! Loads the memory of several keys into the processor's caches before they are used.
//!
//! A search waits for memory several times in a row, because each address comes from the load before it. Searches for
//! different keys are independent. If all of them take one step before any takes the next, their waits overlap.

use std::hint::black_box;

use smallvec::SmallVec;

use super::branch::Part;
use super::leaf::Leaf;
use super::versions::{Older, Search, Versions};
use crate::keyspace::Keyspace;
use crate::keyspace::value::record::{Key, Record};

/// Keys of one prefetch: about as many loads as a processor has in flight.
pub const PREFETCH_KEYS_MAX: usize = 16;
const BATCH: u64 = PREFETCH_KEYS_MAX as u64;
/// With fewer keys the second search costs more than the overlap saves.
const PREFETCH_KEYS_MIN: usize = 4;
pub(super) const CACHE_LINE_BYTES: usize = 64;
/// The processor prefetches the rest of a longer value by itself.
const VALUE_LINES_MAX: usize = 4;
/// Earlier versions of each key that a batch loads. A longer list is a batch of its own.
const OLDER_VERSIONS_MAX: usize = 4;

type PerKey<T> = SmallVec<T, PREFETCH_KEYS_MAX>;

impl Keyspace {
    /// Prefetches the first [`PREFETCH_KEYS_MAX`] keys for writes.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        for older in prefetched_older(&self.prefetched(keys)) {
            older[older.len() - 1].prefetch_handle();
        }
    }

    /// Prefetches the first [`PREFETCH_KEYS_MAX`] keys for reads of their values.
    pub fn prefetch_values<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        for (_, versions) in self.prefetched(keys) {
            prefetch_value(versions.newest());
        }
    }

    /// Prefetches the versions that the next changes in the history have written. A walk calls this at each place; it acts
    /// once for a batch.
    pub(in crate::keyspace) fn prefetch_written(&self, place: u64) {
        let Some(found) = self.prefetched_changes(place) else {
            return;
        };
        let (last, _) = self
            .history
            .change(place + BATCH - 1)
            .expect("its key was found");
        let (mut records, mut searches) = (PerKey::new(), PerKey::new());
        for (_, versions) in &found {
            match versions.newest() {
                newest if newest.main() <= last.main => records.push(newest),
                _ => searches.extend(versions.older().map(|older| Search::new(older, last))),
            }
        }
        for (_, versions) in &found {
            versions
                .older()
                .and_then(Older::back)
                .inspect(|last| last.prefetch());
        }
        let mut has_more = true;
        while has_more {
            searches
                .iter()
                .for_each(|search| search.middle().prefetch());
            has_more = searches
                .iter_mut()
                .fold(false, |more, search| search.step() | more);
        }
        records.extend(searches.iter().map(Search::middle));
        records.into_iter().for_each(prefetch_value);
    }

    /// Prefetches the oldest versions of the next keys in the history, in the same way.
    pub(in crate::keyspace) fn prefetch_changes(&self, place: u64) {
        let Some(found) = self.prefetched_changes(place) else {
            return;
        };
        // Reclaim frees the oldest version, and reads the next one to see that it stays.
        for older in prefetched_older(&found) {
            older[0].prefetch();
            older[1.min(older.len() - 1)].prefetch();
        }
    }

    /// Returns the likely entries for the changes from `place` on, if a whole batch begins there.
    fn prefetched_changes(&self, place: u64) -> Option<PerKey<(&Key, Versions<'_>)>> {
        if !place.is_multiple_of(BATCH) {
            return None;
        }
        let keys = (place..place + BATCH).map(|place| self.history.key(place));
        let keys: PerKey<_> = keys.collect::<Option<_>>()?;
        keys.iter().for_each(|key| key.prefetch());
        Some(self.prefetched(keys.into_iter().map(Key::bytes)))
    }

    /// Returns the likely entries of the keys, with key and newest version loaded.
    fn prefetched<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> PerKey<(&Key, Versions<'_>)> {
        let keys: PerKey<_> = keys.take(PREFETCH_KEYS_MAX).collect();
        // Keys in ascending order usually share their leaves.
        if keys.len() < PREFETCH_KEYS_MIN || keys.is_sorted() {
            return PerKey::new();
        }
        let leaves: PerKey<_> = keys.iter().map(|key| self.keys.leaf(key)).collect();
        for (leaf, _) in &leaves {
            leaf.prefetch();
        }
        let found: PerKey<_> = leaves
            .iter()
            .zip(keys)
            .filter_map(|(leaf, key)| self.keys.guess(key, *leaf))
            .collect();
        for (key, versions) in &found {
            key.prefetch();
            versions.newest().prefetch();
        }
        found
    }
}

/// Prefetches the keys of a leaf from `at` on with their newest values, if a batch begins there.
pub(super) fn prefetch_entries(leaf: &Leaf, at: usize) {
    if at.is_multiple_of(PREFETCH_KEYS_MAX) {
        let batch = || leaf.entries(at..leaf.len().min(at + PREFETCH_KEYS_MAX));
        for (key, versions) in batch() {
            key.prefetch();
            versions.newest().prefetch();
        }
        batch().for_each(|(_, versions)| prefetch_value(versions.newest()));
    }
}

/// Prefetches the keys of a leaf from `at` on with their first versions and without values, if a batch begins there.
pub(in crate::keyspace) fn prefetch_versions(leaf: &Leaf, at: usize) {
    if at.is_multiple_of(PREFETCH_KEYS_MAX) {
        let mut lists = PerKey::new();
        for (key, versions) in leaf.entries(at..leaf.len().min(at + PREFETCH_KEYS_MAX)) {
            key.prefetch();
            versions.newest().prefetch();
            if let Some(older) = versions.older() {
                lists.push(older);
            }
        }
        lists.iter().for_each(|older| older[0].prefetch_handle());
        for older in lists {
            let first = older.iter().take(OLDER_VERSIONS_MAX);
            first.for_each(Record::prefetch);
        }
    }
}

#[inline]
pub(in crate::keyspace) fn prefetch_value(record: &Record) {
    for line in record
        .stored()
        .chunks(CACHE_LINE_BYTES)
        .take(VALUE_LINES_MAX)
    {
        black_box(line[line.len() - 1]);
    }
}

/// Returns the lists of earlier versions, with their lengths loaded.
fn prefetched_older<'a>(found: &[(&Key, Versions<'a>)]) -> PerKey<&'a Older> {
    // Finding a list takes so many instructions that the loads would not overlap in the same loop.
    let lists: PerKey<_> = found.iter().filter_map(|(_, one)| one.older()).collect();
    for older in &lists {
        black_box(older.len());
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;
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
