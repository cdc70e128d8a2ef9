//! Versions of the keys of one leaf, for each key oldest first.
//!
//! Most keys have one version, which costs no more than its handle; memory for more is taken and returned in small
//! steps. Knows no key and no watermark: readers decide which version they may see.

use std::collections::VecDeque;

use super::keys;
use super::record::Record;
use super::revision::Revision;

/// Earlier versions of a key, oldest first; a queue, because the oldest are dropped first. Not empty.
type Older = Box<VecDeque<Record>>;

/// Versions of keys that follow each other.
#[derive(Debug, Default)]
pub(super) struct VersionList {
    /// Newest version of each key. Nearly every read and each next version looks at this one only.
    newest: Vec<Record>,
    /// Earlier versions of each key. Without memory while no key has any, as after a compaction.
    older: Vec<Option<Older>>,
    /// Number of keys with earlier versions.
    older_count: usize,
}

impl VersionList {
    /// Returns the versions of the key at `at`.
    pub(super) fn at(&self, at: usize) -> Versions<'_> {
        Versions {
            newest: &self.newest[at],
            older: self.older.get(at).unwrap_or(&None),
        }
    }

    /// Returns the versions of the key at `at`, to change them.
    pub(super) fn at_mut(&mut self, at: usize) -> VersionsMut<'_> {
        VersionsMut { list: self, at }
    }

    /// Inserts a new key with its first version.
    pub(super) fn insert(&mut self, at: usize, first: Record) {
        keys::grow(&mut self.newest);
        self.newest.insert(at, first);
        if self.older_count > 0 {
            keys::grow(&mut self.older);
            self.older.insert(at, None);
        }
    }

    /// Removes a key that has one version left.
    pub(super) fn remove(&mut self, at: usize) -> Record {
        if self.older_count > 0 {
            let older = self.older.remove(at);
            assert!(older.is_none(), "a key with several versions is removed");
            keys::shrink(&mut self.older);
        }
        let last = self.newest.remove(at);
        keys::shrink(&mut self.newest);
        last
    }

    /// Takes all keys from a place on away.
    pub(super) fn split_off(&mut self, at: usize) -> VersionList {
        let mut right = VersionList {
            newest: keys::split_off(&mut self.newest, at),
            ..VersionList::default()
        };
        if self.older_count > 0 {
            right.older = keys::split_off(&mut self.older, at);
            right.set_older_count(right.older.iter().flatten().count());
            self.set_older_count(self.older_count - right.older_count);
        }
        right
    }

    /// Adds keys that follow those here.
    pub(super) fn append(&mut self, mut right: VersionList) {
        self.older_count += right.older_count;
        if self.older_count > 0 {
            self.allocate_older();
            right.allocate_older();
            keys::append(&mut self.older, right.older);
        }
        keys::append(&mut self.newest, right.newest);
    }

    fn allocate_older(&mut self) {
        if self.older.is_empty() {
            self.older.reserve_exact(self.newest.capacity());
            self.older.resize(self.newest.len(), None);
        }
    }

    fn set_older_count(&mut self, count: usize) {
        self.older_count = count;
        if count == 0 {
            self.older = Vec::new();
        }
    }
}

/// All versions of one key that are held; at least one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions<'a> {
    newest: &'a Record,
    /// Not read before it is needed, because it is in another cache line.
    older: &'a Option<Older>,
}

impl<'a> Versions<'a> {
    /// Returns the version written last, committed or not.
    pub(super) fn newest(self) -> &'a Record {
        self.newest
    }

    /// Loads the address of the earlier versions.
    pub(super) fn prefetch_address(self) {
        std::hint::black_box(self.older.is_some());
    }

    /// Loads the memory that [`VersionsMut::push`] reads beside the newest version.
    pub(super) fn prefetch_older(self) {
        std::hint::black_box(self.older.as_ref().map(|older| older.len()));
    }

    /// Returns the value at main revision `main`, unless the key did not exist then.
    pub(super) fn live_at(self, main: i64) -> Option<&'a Record> {
        self.last_until(main).filter(|record| record.is_live())
    }

    /// Returns the version written at `revision`.
    pub(super) fn written_at(self, revision: Revision) -> Option<&'a Record> {
        if self.newest.revision() == revision {
            return Some(self.newest);
        }
        let older = self.older.as_ref()?;
        let at = older
            .binary_search_by_key(&revision, Record::revision)
            .ok()?;
        older.get(at)
    }

    /// Returns the last version of those that main revision `main` sees: a transaction may write a key more
    /// than once, and only what it leaves behind can be read.
    fn last_until(self, main: i64) -> Option<&'a Record> {
        if self.newest.main() <= main {
            return Some(self.newest);
        }
        let older = self.older.as_ref()?;
        let after = older.partition_point(|record| record.main() <= main);
        older.get(after.checked_sub(1)?)
    }

    /// Returns all versions, oldest first.
    pub(super) fn all(self) -> impl Iterator<Item = &'a Record> {
        let older = self.older.iter().flat_map(|older| older.iter());
        older.chain([self.newest])
    }

    /// Returns the version written first of those that are held.
    pub(super) fn oldest(self) -> &'a Record {
        self.all().next().expect("there is at least one")
    }
}

/// Versions of one key, to be changed.
pub(super) struct VersionsMut<'a> {
    list: &'a mut VersionList,
    at: usize,
}

impl VersionsMut<'_> {
    /// Returns the versions, to read them.
    pub(super) fn held(&self) -> Versions<'_> {
        self.list.at(self.at)
    }

    /// Returns the version written last, committed or not.
    pub(super) fn newest(&self) -> &Record {
        &self.list.newest[self.at]
    }

    /// Adds a version above all others.
    pub(super) fn push(&mut self, record: Record) {
        assert!(
            record.revision() > self.newest().revision(),
            "version {:?} after {:?}: one version per key and revision",
            record.revision(),
            self.newest().revision()
        );
        let list = &mut *self.list;
        list.allocate_older();
        list.older_count += usize::from(list.older[self.at].is_none());
        let older = list.older[self.at].get_or_insert_default();
        if older.len() == older.capacity() {
            // Doubling would cost a further version twice its handle.
            let more = (older.len() / 2).next_multiple_of(2).max(2);
            // A reallocation would look up the old size in the allocator's tables, which are seldom cached.
            let mut grown = VecDeque::with_capacity(older.len() + more);
            grown.append(older);
            **older = grown;
        }
        older.push_back(std::mem::replace(&mut list.newest[self.at], record));
    }

    /// Takes the newest version off; `None` when it is the only one.
    pub(super) fn pop_newest(&mut self) -> Option<Record> {
        let before = self.pop_older(VecDeque::pop_back)?;
        Some(std::mem::replace(&mut self.list.newest[self.at], before))
    }

    /// Takes the oldest version off; `None` when it is the only one.
    pub(super) fn pop_oldest(&mut self) -> Option<Record> {
        self.pop_older(VecDeque::pop_front)
    }

    /// Takes an earlier version off, and gives memory back.
    fn pop_older(&mut self, pop: fn(&mut VecDeque<Record>) -> Option<Record>) -> Option<Record> {
        let list = &mut *self.list;
        let older = list.older.get_mut(self.at)?.as_mut()?;
        let record = pop(older);
        if older.is_empty() {
            list.older[self.at] = None;
            list.set_older_count(list.older_count - 1);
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
    }
}
