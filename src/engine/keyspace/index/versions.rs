//! Versions of the keys of one leaf, for each key oldest first.
//!
//! Most keys have one version, which costs no more than its handle; memory for more is taken and returned in small
//! steps. Knows no key and no watermark: readers decide which version they may see.

use std::collections::VecDeque;

use super::key_bits::KeyBits;
use super::keys;
use super::prefetch::PREFETCH_KEYS_MAX;
use crate::keyspace::reclaim::relocate::Mover;
use crate::keyspace::revision::Revision;
use crate::keyspace::value::record::Record;

/// Earlier versions of a key, oldest first; a queue, because the oldest are dropped first. Not empty.
pub(in crate::keyspace) type Older = VecDeque<Record>;

/// Least number of keys by which the list of earlier versions grows.
const OLDER_GROWTH_MIN: usize = 4;

/// Last earlier versions of a key, among which a search looks first.
const RECENT_VERSIONS: usize = 8;

/// Versions of keys that follow each other.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct VersionList {
    /// Newest version of each key. Nearly every read and each next version looks at this one only.
    newest: Vec<Record>,
    /// Keys with earlier versions.
    has_older: KeyBits,
    /// Earlier versions of those keys only, in their order.
    older: Vec<Older>,
}

impl VersionList {
    pub(in crate::keyspace) fn len(&self) -> usize {
        self.newest.len()
    }

    /// Returns the versions of the key at `at`.
    pub(in crate::keyspace) fn at(&self, at: usize) -> Versions<'_> {
        Versions {
            newest: &self.newest[at],
            list: self,
            at,
        }
    }

    /// Returns the versions of the key at `at`, to change them.
    pub(super) fn at_mut(&mut self, at: usize) -> VersionsMut<'_> {
        VersionsMut { list: self, at }
    }

    /// Inserts a new key with its first version.
    pub(in crate::keyspace) fn insert(&mut self, at: usize, first: Record) {
        keys::grow(&mut self.newest);
        self.newest.insert(at, first);
        self.has_older.insert(at, false);
    }

    /// Removes a key that has one version left.
    pub(in crate::keyspace) fn remove(&mut self, at: usize) -> Record {
        assert!(
            !self.has_older.contains(at),
            "a key with several versions is removed"
        );
        self.has_older.remove(at);
        let last = self.newest.remove(at);
        keys::shrink(&mut self.newest);
        last
    }

    /// Takes all keys from a place on away.
    pub(in crate::keyspace) fn split_off(&mut self, at: usize) -> VersionList {
        let older = self
            .older
            .drain(self.has_older.count_before(at)..)
            .collect();
        self.shrink_older();
        VersionList {
            newest: keys::split_off(&mut self.newest, at),
            has_older: self.has_older.split_off(at),
            older,
        }
    }

    /// Adds keys that follow those here.
    pub(in crate::keyspace) fn append(&mut self, mut right: VersionList) {
        self.has_older.append(self.newest.len(), right.has_older);
        self.older.reserve_exact(right.older.len());
        self.older.append(&mut right.older);
        keys::append(&mut self.newest, right.newest);
    }

    pub(super) fn relocate_lists(&mut self, mover: &mut Mover) {
        mover.list(&mut self.newest);
        mover.list(&mut self.older);
    }

    /// Returns the index in `older` of a key with earlier versions.
    fn older_index(&self, at: usize) -> Option<usize> {
        let has_older = self.has_older.contains(at);
        has_older.then(|| self.has_older.count_before(at))
    }

    /// Returns the earlier versions of a key, which the caller must not leave empty.
    fn older_or_new(&mut self, at: usize) -> &mut Older {
        let index = self.has_older.count_before(at);
        if !self.has_older.contains(at) {
            self.has_older.set(at, true);
            if self.older.len() == self.older.capacity() {
                let more = (self.older.len() / 4).next_multiple_of(OLDER_GROWTH_MIN);
                self.older.reserve_exact(more.max(OLDER_GROWTH_MIN));
            }
            self.older.insert(index, Older::new());
        }
        &mut self.older[index]
    }

    fn shrink_older(&mut self) {
        if self.older.is_empty() || self.older.capacity() > 2 * self.older.len() + OLDER_GROWTH_MIN
        {
            self.older.shrink_to_fit();
        }
    }
}

/// Binary search for the last earlier version at or before a revision, in single steps. A prefetch runs several side by side.
pub(in crate::keyspace) struct Search<'a> {
    older: &'a Older,
    revision: Revision,
    start: usize,
    count: usize,
}

impl<'a> Search<'a> {
    pub(in crate::keyspace) fn new(older: &'a Older, revision: Revision) -> Search<'a> {
        Search {
            older,
            revision,
            start: 0,
            count: older.len(),
        }
    }

    /// Returns the version that the next step compares, or the result after the last step.
    pub(super) fn middle(&self) -> &'a Record {
        &self.older[self.start + self.count / 2]
    }

    /// Halves the rest. Returns whether another step is needed.
    pub(in crate::keyspace) fn step(&mut self) -> bool {
        let half = self.count / 2;
        self.start += half * usize::from(self.middle().revision() <= self.revision);
        self.count -= half;
        self.count > 1
    }
}

/// All versions of one key that are held; at least one.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) struct Versions<'a> {
    newest: &'a Record,
    list: &'a VersionList,
    at: usize,
}

impl<'a> Versions<'a> {
    /// Returns the version written last, committed or not.
    pub(in crate::keyspace) fn newest(self) -> &'a Record {
        self.newest
    }

    /// Prefetches the newest versions of this key and the next ones, if a batch begins here.
    pub(in crate::keyspace) fn prefetch_batch(self) {
        if self.at.is_multiple_of(PREFETCH_KEYS_MAX) {
            let batch = self.list.newest[self.at..].iter().take(PREFETCH_KEYS_MAX);
            batch.for_each(Record::prefetch);
        }
    }

    pub(in crate::keyspace) fn older(self) -> Option<&'a Older> {
        Some(&self.list.older[self.list.older_index(self.at)?])
    }

    /// Returns the value at main revision `main`, unless the key did not exist then.
    pub(in crate::keyspace) fn live_at(self, main: i64) -> Option<&'a Record> {
        self.last_until(main).filter(|record| record.is_live())
    }

    /// Returns the version written at `revision`.
    pub(in crate::keyspace) fn written_at(self, revision: Revision) -> Option<&'a Record> {
        match self.newest.revision() == revision {
            true => Some(self.newest),
            false => self.get(self.place_of(revision)?),
        }
    }

    /// Returns the place of the version written at `revision`, counted from the oldest.
    pub(in crate::keyspace) fn place_of(self, revision: Revision) -> Option<usize> {
        if self.newest.revision() == revision {
            return Some(self.older().map_or(0, Older::len));
        }
        let older = self.older()?;
        // Events are read and versions are packed soon after their write, and each step of a search would wait for memory.
        if older.back()?.revision() == revision {
            return Some(older.len() - 1);
        }
        let mut search = Search::new(older, revision);
        if let Some(start) = older.len().checked_sub(RECENT_VERSIONS)
            && older[start].revision() <= revision
        {
            (search.start, search.count) = (start, RECENT_VERSIONS);
        }
        while search.step() {}
        (search.middle().revision() == revision).then_some(search.start)
    }

    /// Returns the version at a place, counted from the oldest.
    pub(in crate::keyspace) fn get(self, place: usize) -> Option<&'a Record> {
        match self.older() {
            Some(older) if place < older.len() => Some(&older[place]),
            older => (place == older.map_or(0, Older::len)).then_some(self.newest),
        }
    }

    /// Returns the revision of the first version at or after `from`.
    pub(in crate::keyspace) fn first_from(self, from: Revision) -> Option<Revision> {
        if self.newest.revision() < from {
            return None;
        }
        let first = self
            .older()
            .and_then(|older| older.get(older.partition_point(|record| record.revision() < from)));
        Some(first.unwrap_or(self.newest).revision())
    }

    /// Returns the last version of those that main revision `main` sees: a transaction may write a key more
    /// than once, and only what it leaves behind can be read.
    pub(in crate::keyspace) fn last_until(self, main: i64) -> Option<&'a Record> {
        if self.newest.main() <= main {
            return Some(self.newest);
        }
        let older = self.older()?;
        if let Some(last) = older.back().filter(|last| last.main() <= main) {
            return Some(last);
        }
        let after = older.partition_point(|record| record.main() <= main);
        older.get(after.checked_sub(1)?)
    }

    /// Returns all versions, oldest first.
    pub(in crate::keyspace) fn all(self) -> impl DoubleEndedIterator<Item = &'a Record> {
        let older = self.older().into_iter().flatten();
        older.chain([self.newest])
    }

    /// Returns the versions at or after `from`, oldest first.
    pub(in crate::keyspace) fn since(self, from: Revision) -> impl Iterator<Item = &'a Record> {
        let older = self.older().into_iter().flat_map(move |older| {
            older.range(older.partition_point(|record| record.revision() < from)..)
        });
        older.chain((self.newest.revision() >= from).then_some(self.newest))
    }

    /// Returns the versions after one of these, oldest first.
    pub(in crate::keyspace) fn after(
        self,
        record: &Record,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        let next = self.place_of(record.revision()).map(|place| place + 1);
        (next.into_iter().flat_map(|next| next..)).map_while(move |place| self.get(place))
    }

    /// Returns the version written first of those that are held.
    pub(in crate::keyspace) fn oldest(self) -> &'a Record {
        self.older().map_or(self.newest, |older| &older[0])
    }
}

/// Versions of one key, to be changed.
pub(in crate::keyspace) struct VersionsMut<'a> {
    list: &'a mut VersionList,
    at: usize,
}

impl VersionsMut<'_> {
    /// Replaces the version at a place of [`Versions::place_of`].
    pub(in crate::keyspace) fn replace(&mut self, place: usize, record: Record) -> Record {
        let older = self.list.older_index(self.at);
        let older = older.and_then(|index| self.list.older[index].get_mut(place));
        std::mem::replace(older.unwrap_or(&mut self.list.newest[self.at]), record)
    }

    /// Returns the versions, to read them.
    pub(in crate::keyspace) fn held(&self) -> Versions<'_> {
        self.list.at(self.at)
    }

    /// Returns the version written last, committed or not.
    pub(in crate::keyspace) fn newest(&self) -> &Record {
        &self.list.newest[self.at]
    }

    /// Moves the list of the earlier versions.
    pub(in crate::keyspace) fn relocate_list(&mut self, mover: &mut Mover) {
        if let Some(index) = self.list.older_index(self.at) {
            mover.queue(&mut self.list.older[index]);
        }
    }

    /// Returns the versions at or after `from`, oldest first, to replace them by equal ones.
    pub(in crate::keyspace) fn since_mut(
        &mut self,
        from: Option<Revision>,
    ) -> impl Iterator<Item = &mut Record> {
        let is_before = move |record: &Record| from.is_some_and(|from| record.revision() < from);
        let index = self.list.older_index(self.at);
        let VersionList { newest, older, .. } = &mut *self.list;
        let older = index.map(|index| {
            let first = older[index].partition_point(is_before);
            older[index].range_mut(first..)
        });
        let newest = Some(&mut newest[self.at]).filter(|newest| !is_before(newest));
        older.into_iter().flatten().chain(newest)
    }

    /// Adds a version above all others.
    pub(in crate::keyspace) fn push(&mut self, record: Record) {
        assert!(
            record.revision() > self.newest().revision(),
            "version {:?} after {:?}: one version per key and revision",
            record.revision(),
            self.newest().revision()
        );
        let before = std::mem::replace(&mut self.list.newest[self.at], record);
        let older = self.list.older_or_new(self.at);
        if older.len() == older.capacity() {
            // Doubling would cost a further version twice its handle.
            let more = (older.len() / 2).next_multiple_of(2).max(2);
            // A reallocation would look up the old size in the allocator's tables, which are seldom cached.
            let mut grown = VecDeque::with_capacity(older.len() + more);
            grown.append(older);
            *older = grown;
        }
        older.push_back(before);
    }

    /// Takes the newest version off; `None` when it is the only one.
    pub(in crate::keyspace) fn pop_newest(&mut self) -> Option<Record> {
        let before = self.pop_older(VecDeque::pop_back)?;
        Some(std::mem::replace(&mut self.list.newest[self.at], before))
    }

    /// Takes the oldest version off; `None` when it is the only one.
    pub(in crate::keyspace) fn pop_oldest(&mut self) -> Option<Record> {
        self.pop_older(VecDeque::pop_front)
    }

    /// Takes an earlier version off, and gives memory back.
    fn pop_older(&mut self, pop: fn(&mut VecDeque<Record>) -> Option<Record>) -> Option<Record> {
        let list = &mut *self.list;
        let index = list.older_index(self.at)?;
        let older = &mut list.older[index];
        let record = pop(older);
        if older.is_empty() {
            list.older.remove(index);
            list.has_older.set(self.at, false);
            list.shrink_older();
        } else if older.capacity() > 16 && older.len() < older.capacity() / 2 {
            older.shrink_to(older.len() * 3 / 2);
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(main: i64) -> Record {
        Record::put(None, Revision { main, sub: 0 }, b"", 0)
    }

    /// Compares the main revisions of each key, and whether the list has memory for earlier versions.
    #[track_caller]
    fn check(list: &VersionList, expected: &[&[i64]]) {
        let mains = |at| list.at(at).all().map(Record::main).collect::<Vec<_>>();
        let found: Vec<_> = (0..list.newest.len()).map(mains).collect();
        assert_eq!(found, expected);
        let has_older = expected.iter().any(|mains| mains.len() > 1);
        assert_eq!(list.older.capacity() > 0, has_older);
    }

    /// Goal: earlier versions stay with their keys, and a list without any takes no memory for them.
    #[test]
    fn memory_follows_earlier_versions() {
        let mut left = VersionList::default();
        left.insert(0, record(1));
        left.insert(1, record(2));
        check(&left, &[&[1], &[2]]);
        left.at_mut(1).push(record(3));
        left.insert(0, record(4));
        let right = left.split_off(2);
        check(&left, &[&[4], &[1]]);
        check(&right, &[&[2, 3]]);
        left.append(right);
        left.remove(0);
        check(&left, &[&[1], &[2, 3]]);
        let right = left.split_off(2);
        check(&right, &[]);
        left.at_mut(1).pop_oldest();
        check(&left, &[&[1], &[3]]);
        left.at_mut(1).push(record(5));
        left.at_mut(0).push(record(6));
        check(&left, &[&[1, 6], &[3, 5]]);
        left.at_mut(0).pop_newest();
        check(&left, &[&[1], &[3, 5]]);
    }
}
