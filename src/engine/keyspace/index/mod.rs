//! The index: every key in order, and for each the versions the log holds.
//!
//! A tree of three levels: leaves with up to `PARTS_MAX` keys, branches with as many leaves, and a root with
//! all branches, of which ten million keys need a thousand. Each level is one list of `Keys`, searched by
//! numbers that stand side by side, so that a search waits for memory about once per level and once for the
//! key itself. Against an entry of a `BTreeMap` per key this needs a third of the memory beside the keys, because
//! leaves are well filled: whatever the order in which keys arrive, a small new part begins only where its
//! neighbours are not small. No operation takes longer than one search and moving one list at each level; walks
//! are cut by their visitor.
//!
//! Each level knows how many live keys are below each of its parts. So an interval is counted by looking at the parts
//! that its ends cut, and adding the numbers of those in between.

pub(super) mod branch;
pub(super) mod hints;
pub(super) mod history;
pub(super) mod key_bits;
pub(super) mod keys;
pub(super) mod leaf;
pub mod prefetch;
pub(crate) mod span;
pub(super) mod versions;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use self::branch::{Branch, KeyCount, PARTS_MAX, Part};
use self::hints::{Hints, Place};
use self::history::ChangeKind;
use self::leaf::Leaf;
use self::prefetch::prefetch_entries;
use self::span::Span;
use self::versions::{Versions, VersionsMut};
use super::reclaim::relocate::Mover;
use super::revision::Revision;
use super::value::record::{Key, Record};

/// Every key with its versions.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// The root is never split.
    branches: Branch<Branch<Leaf>>,
    /// Place of the last push, if its key was new. Only a hint: keys may have moved since.
    inserted: Option<Place>,
    hints: Hints,
}

/// Result of adding a version.
#[derive(Debug)]
pub(super) struct Pushed {
    /// The key, as it is stored.
    pub(super) key: Key,
    /// No version of the key was held before.
    pub(super) is_new: bool,
    /// Effect on the existence of the key.
    pub(super) kind: ChangeKind,
}

impl KeyIndex {
    /// The versions of one key.
    pub(super) fn find(&self, key: &[u8]) -> Option<Versions<'_>> {
        let place = self.locate(key).ok()?;
        Some(self.leaf_at(place)?.versions(place.at))
    }

    /// Returns the leaf that may hold `key`, with the place of its first key.
    pub(super) fn leaf(&self, key: &[u8]) -> (&Leaf, Place) {
        let branch = self.branches.covering(key);
        let leaves = &self.branches.parts()[branch];
        let (leaf, at) = (leaves.covering(key), 0);
        (&leaves.parts()[leaf], Place { branch, leaf, at })
    }

    /// Returns the entry of that leaf that is likely to be that of `key`, without reading it. Later searches for the key
    /// look there first.
    pub(super) fn guess<'a>(
        &self,
        key: &[u8],
        (leaf, place): (&'a Leaf, Place),
    ) -> Option<(&'a Key, Versions<'a>)> {
        let at = leaf.guess(key)?;
        self.hints.note(key, Place { at, ..place });
        Some((leaf.key(at), leaf.versions(at)))
    }

    /// Counts the keys of `span`.
    pub(super) fn count(&self, span: &Span) -> KeyCount {
        self.branches.count_in(span)
    }

    pub(super) fn held_count(&self) -> usize {
        self.branches.count().held
    }

    pub(super) fn live_count(&self) -> usize {
        self.branches.count().live
    }

    /// Returns the key that has `count` held keys before it.
    pub(super) fn nth(&self, mut count: usize) -> Option<&Key> {
        let leaf = self.branches.holding(&mut count)?.holding(&mut count)?;
        Some(leaf.key(count))
    }

    /// Visits the keys of `span` in either direction, until `visit` breaks with the bound that its key has in the rest.
    /// Then takes the visited part from `span`, and returns true.
    pub(super) fn walk(
        &self,
        span: &mut Span,
        backward: bool,
        mut visit: impl FnMut(&Key, Versions<'_>) -> ControlFlow<Bound<()>>,
    ) -> bool {
        let mut rest = None;
        let visit = |key: &Key, versions: Versions<'_>| {
            visit(key, versions).map_break(|bound| {
                rest = Some(bound.map(|()| Bytes::copy_from_slice(key.bytes())));
            })
        };
        if backward {
            self.scan_back(span, visit);
        } else {
            self.scan(span, visit);
        }
        rest.map(|rest| *span.near_end(backward) = rest).is_some()
    }

    /// Adds the version that `make` makes of a key's newest one.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&Record>) -> Record,
    ) -> Pushed {
        let found = self
            .after_inserted(key)
            .map_or_else(|| self.locate(key), Err);
        self.inserted = found.err();
        match found {
            Ok(place) => self.change(place, |key, versions| {
                let newest = versions.newest();
                let record = make(Some(newest));
                let kind = ChangeKind::of(newest.is_live(), record.is_live());
                versions.push(record);
                Pushed {
                    key: key.clone(),
                    is_new: false,
                    kind,
                }
            }),
            Err(place) => {
                let key = Key::new(key);
                let record = make(None);
                let kind = ChangeKind::of(false, record.is_live());
                self.insert(place, key.clone(), record);
                Pushed {
                    key,
                    is_new: true,
                    kind,
                }
            }
        }
    }

    /// Lets `update` replace versions of a key by equal ones, if the key is held.
    pub(super) fn update(&mut self, key: &[u8], update: impl FnOnce(&mut VersionsMut<'_>)) {
        if let Ok(place) = self.locate(key) {
            self.change(place, |_, versions| update(versions));
        }
    }

    /// Takes the newest version of a key off, for a truncation; tells whether the key is gone.
    pub(super) fn pop_newest(&mut self, key: &[u8], revision: Revision) -> Option<(Record, bool)> {
        let place = self.locate(key).ok()?;
        let popped = self.change(place, |_, versions| {
            let found = versions.newest().revision() == revision;
            found.then(|| versions.pop_newest())
        })?;
        Some(match popped {
            Some(record) => (record, false),
            None => (self.remove(place), true),
        })
    }

    /// Takes the oldest version of a key off when `drop` says so; tells whether the key is gone.
    pub(super) fn pop_oldest(
        &mut self,
        key: &[u8],
        drop: impl FnOnce(&Record) -> bool,
    ) -> Option<(Record, bool)> {
        let place = self.locate(key).ok()?;
        if !drop(self.leaf_at(place)?.versions(place.at).oldest()) {
            return None;
        }
        let popped = self.change_leaf(place, |leaf| leaf.versions_mut(place.at).pop_oldest());
        Some(match popped {
            Some(record) => (record, false),
            None => (self.remove(place), true),
        })
    }

    /// Visits the keys of `span` in order until `visit` breaks.
    pub(super) fn scan(
        &self,
        span: &Span,
        mut visit: impl FnMut(&Key, Versions<'_>) -> ControlFlow<()>,
    ) {
        self.scan_places(span, |leaf, at| visit(leaf.key(at), leaf.versions(at)));
    }

    /// Like [`KeyIndex::scan`], for a long walk that reads each key and value.
    pub(super) fn scan_prefetching(
        &self,
        span: &Span,
        mut visit: impl FnMut(&Key, Versions<'_>) -> ControlFlow<()>,
    ) {
        self.scan_places(span, |leaf, at| {
            prefetch_entries(leaf, at);
            visit(leaf.key(at), leaf.versions(at))
        });
    }

    /// Like [`KeyIndex::scan`], with the leaf of each key and its index there.
    pub(super) fn scan_places(
        &self,
        span: &Span,
        mut visit: impl FnMut(&Leaf, usize) -> ControlFlow<()>,
    ) {
        let branches = &self.branches.parts()[self.branches.first_in(span)..];
        for leaf in branches
            .iter()
            .flat_map(|branch| &branch.parts()[branch.first_in(span)..])
        {
            let range = leaf.cut(span);
            let ends = range.end < leaf.len();
            for at in range {
                if visit(leaf, at).is_break() {
                    return;
                }
            }
            if ends {
                return;
            }
        }
    }

    /// Visits the keys of `span` from the last to the first until `visit` breaks.
    pub(super) fn scan_back(
        &self,
        span: &Span,
        mut visit: impl FnMut(&Key, Versions<'_>) -> ControlFlow<()>,
    ) {
        let branches = &self.branches.parts()[..=self.branches.last_in(span)];
        for leaf in branches
            .iter()
            .rev()
            .flat_map(|branch| branch.parts()[..=branch.last_in(span)].iter().rev())
        {
            let range = leaf.cut(span);
            let ends = range.start > 0;
            for (key, versions) in leaf.entries(range).rev() {
                if visit(key, versions).is_break() {
                    return;
                }
            }
            if ends {
                return;
            }
        }
    }

    /// Visits the keys of `span` in order until `visit` breaks; it may add versions.
    pub(super) fn scan_mut(
        &mut self,
        span: &Span,
        mut visit: impl FnMut(&Key, &mut VersionsMut<'_>) -> ControlFlow<()>,
    ) {
        for branch in self.branches.first_in(span)..self.branches.len() {
            let flow = self.branches.change(branch, |branch| {
                let mut leaves = branch.first_in(span)..branch.len();
                leaves.try_for_each(|leaf| {
                    branch.change(leaf, |leaf| leaf.change_in(span, &mut visit))
                })
            });
            if flow.is_break() {
                return;
            }
        }
    }

    /// Visits the keys from `from` on, until `visit` returns a result. It may replace handles by equal ones. Moves the
    /// lists of each part of the index that it completes.
    pub(super) fn relocate<T>(
        &mut self,
        from: &[u8],
        mover: &mut Mover,
        mut visit: impl FnMut(&mut Key, &mut VersionsMut<'_>, &mut Mover) -> Option<T>,
    ) -> Option<T> {
        self.branches.relocate(from, mover, |branch, mover| {
            branch.relocate(from, mover, |leaf, mover| {
                leaf.relocate(from, mover, &mut visit)
            })
        })
    }

    /// Returns the place of a key, or the place where it belongs.
    fn locate(&self, key: &[u8]) -> Result<Place, Place> {
        if let Some(place) = self.hints.place(key)
            && let Some(leaf) = self.leaf_at(place)
            && place.at < leaf.len()
            && leaf.key(place.at).bytes() == key
        {
            return Ok(place);
        }
        let (leaf, first) = self.leaf(key);
        let place = |at| Place { at, ..first };
        leaf.position(key).map(place).map_err(place)
    }

    fn leaf_at(&self, place: Place) -> Option<&Leaf> {
        let branch = self.branches.parts().get(place.branch)?;
        branch.parts().get(place.leaf)
    }

    /// Returns the place of a new key that belongs right after the last new one. Keys in ascending order need no search.
    fn after_inserted(&self, key: &[u8]) -> Option<Place> {
        let place = self.inserted?;
        let branches = self.branches.parts();
        let leaves = branches.get(place.branch)?.parts();
        let leaf = leaves.get(place.leaf)?;
        let at = place.at + 1;
        let is_below_next = if at < leaf.len() {
            key < leaf.key(at).bytes()
        } else {
            at == leaf.len() && place.leaf + 1 == leaves.len() && place.branch + 1 == branches.len()
        };
        (is_below_next && leaf.key(place.at).bytes() < key).then_some(Place { at, ..place })
    }

    /// Changes the versions of the key at `place`.
    fn change<T>(
        &mut self,
        place: Place,
        change: impl FnOnce(&Key, &mut VersionsMut<'_>) -> T,
    ) -> T {
        self.change_leaf(place, |leaf| leaf.change(place.at, change))
    }

    /// Changes the leaf at `place`.
    fn change_leaf<T>(&mut self, place: Place, change: impl FnOnce(&mut Leaf) -> T) -> T {
        self.branches
            .change(place.branch, |branch| branch.change(place.leaf, change))
    }

    fn insert(&mut self, place: Place, key: Key, first: Record) {
        if place.at == PARTS_MAX
            && let Some(behind) = self.behind(place)
        {
            // The full leaf is the wrong one to grow: keys that arrive in descending order would each get a new leaf.
            self.lower(behind, key.clone());
            self.change_leaf(behind, |leaf| leaf.put(0, key, first));
            return;
        }
        let split = self.change_leaf(place, |leaf| leaf.insert(place.at, key, first));
        if let Some((bound, right)) = split {
            self.branches.change(place.branch, |branch| {
                branch.adopt(place.leaf, bound, right)
            });
            self.branches.relieve(place.branch, place.leaf);
        }
    }

    /// The front of the leaf behind the one at `place`, if there is one that has room.
    fn behind(&self, place: Place) -> Option<Place> {
        let branches = self.branches.parts();
        let last = place.leaf + 1 == branches[place.branch].len();
        let (branch, leaf) = match last {
            false => (place.branch, place.leaf + 1),
            true => (place.branch + 1, 0),
        };
        let behind = &branches.get(branch)?.parts()[leaf];
        behind.has_room().then_some(Place {
            branch,
            leaf,
            at: 0,
        })
    }

    /// Lets the leaf at `place`, which is not the first of all, begin at a lower key.
    fn lower(&mut self, place: Place, bound: Key) {
        match place.leaf {
            0 => self.branches.lower(place.branch, bound),
            leaf => self
                .branches
                .change(place.branch, |branch| branch.lower(leaf, bound)),
        }
    }

    /// Removes a key, which has one version left, and gives what has shrunk to its neighbour.
    fn remove(&mut self, place: Place) -> Record {
        let record = self.branches.change(place.branch, |branch| {
            let record = branch.change(place.leaf, |leaf| leaf.remove(place.at));
            branch.settle(place.leaf);
            record
        });
        self.branches.settle(place.branch);
        record
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};
    use std::ops::Bound;

    use bytes::Bytes;
    use fastrand::Rng;

    use super::*;

    /// Revisions of each key's versions, oldest first.
    type Model = BTreeMap<Vec<u8>, VecDeque<Revision>>;

    /// Changes while the index grows; then it shrinks until it is empty.
    const CHANGES: usize = 40_000;
    /// Keys that are added between two others.
    const GAP: usize = 20_000;

    /// A key made to be confused with others: the empty one, beginnings of one another, zeros and 0xff, a long
    /// common beginning that some key cuts short, and many that differ late.
    fn key(rng: &mut Rng, model: &Model) -> Vec<u8> {
        let tail: Vec<u8> = (0..rng.usize(..7))
            .map(|_| rng.choice([0, 0, 1, b'a', b'b', 0x7f, 0x80, 0xff]))
            .map(|letter| letter.expect("there are some"))
            .collect();
        let number = rng.u32(..1 << 18) << 14;
        let numbered = [b"/registry/".as_slice(), &number.to_be_bytes()].concat();
        match rng.usize(..16) {
            0 => tail,
            1 => {
                let len = 600 - rng.usize(..40) * rng.usize(..16);
                [vec![b'p'; len], tail].concat()
            }
            2 => [b"/registry/".as_slice(), &tail].concat(),
            3 => {
                let mut near = after(numbered, model);
                near.truncate(near.len().saturating_sub(rng.usize(..4)));
                [near, tail].concat()
            }
            _ => numbered,
        }
    }

    /// The first key not below one, or else that one.
    fn after(key: Vec<u8>, model: &Model) -> Vec<u8> {
        let near = model.range(key.clone()..).next();
        near.map_or(key, |(near, _)| near.clone())
    }

    fn span(rng: &mut Rng, model: &Model) -> Span {
        let mut bound = || {
            let key = Bytes::from(key(rng, model));
            match rng.usize(..5) {
                0 => Bound::Unbounded,
                1 | 2 => Bound::Included(key),
                _ => Bound::Excluded(key),
            }
        };
        Span {
            start: bound(),
            end: bound(),
        }
    }

    /// Compares what a walk visits with what it should, up to a number of keys.
    struct Walk<I> {
        expected: I,
        left: usize,
    }

    impl<'m, I: Iterator<Item = (&'m Vec<u8>, &'m VecDeque<Revision>)>> Walk<I> {
        fn visit(&mut self, key: &Key, versions: Versions<'_>) -> ControlFlow<()> {
            let expected = self.expected.next().expect("there is nothing more");
            let found = versions.all().map(Record::revision);
            assert_eq!(key.bytes(), expected.0);
            assert!(found.eq(expected.1.iter().copied()), "{key:?}");
            self.left -= 1;
            match self.left {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        }

        fn end(mut self) {
            assert!(self.left == 0 || self.expected.next().is_none());
        }
    }

    /// Whether the version written at a revision is a value: long stretches of both, and a mixture.
    fn is_live(at: Revision) -> bool {
        match at.main / 1_000 % 4 {
            0 => false,
            1 | 2 => true,
            _ => at.main % 3 > 0,
        }
    }

    /// Counts a span, and walks `left` keys of it in each way there is.
    fn check_walks(index: &mut KeyIndex, model: &Model, span: &Span, left: usize) {
        let expected = || model.iter().filter(|(key, _)| span.contains(key));
        let live = |versions: &VecDeque<Revision>| versions.back().copied().is_some_and(is_live);
        let count = KeyCount {
            held: expected().count(),
            live: expected().filter(|(_, versions)| live(versions)).count(),
        };
        assert_eq!(index.count(span), count, "{span:?}");
        let mut walk = Walk {
            expected: expected(),
            left,
        };
        index.scan(span, |key, versions| walk.visit(key, versions));
        walk.end();
        let mut walk = Walk {
            expected: expected(),
            left,
        };
        index.scan_mut(span, |key, versions| walk.visit(key, versions.held()));
        walk.end();
        let mut walk = Walk {
            expected: expected().rev(),
            left,
        };
        index.scan_back(span, |key, versions| walk.visit(key, versions));
        walk.end();
    }

    /// Checks the invariants of an index.
    fn check_shape(index: &KeyIndex) {
        let branches = index.branches.parts();
        assert_eq!(index.branches.count(), KeyCount::of(branches));
        for (number, branch) in branches.iter().enumerate() {
            assert!((1..=PARTS_MAX).contains(&branch.len()));
            assert_eq!(branch.count(), KeyCount::of(branch.parts()));
            for (at, leaf) in branch.parts().iter().enumerate() {
                // No bound lies above the first key of its part, nor below the last one of the part before, or at it.
                for end in [0, leaf.len().saturating_sub(1)] {
                    let Some((key, _)) = leaf.entries(end..leaf.len()).next() else {
                        continue;
                    };
                    let key = key.bytes();
                    let found = (index.branches.covering(key), branch.covering(key));
                    assert_eq!(found, (number, at), "{key:?}");
                }
                assert!(leaf.len() <= PARTS_MAX);
                assert_eq!(leaf.len(), leaf.entries(0..leaf.len()).count());
                assert!(!leaf.is_vacant() || branches.len() + branch.len() == 2);
            }
        }
    }

    /// Does one change to both, and checks that they say the same of it.
    fn change(
        index: &mut KeyIndex,
        model: &mut Model,
        key: &[u8],
        push: Option<Revision>,
        newest: bool,
    ) {
        let held = model.entry(key.to_vec()).or_default();
        // Hints of all ages, also for keys that the index lacks.
        if newest {
            index.guess(key, index.leaf(key));
        }
        let found = index.find(key);
        assert_eq!(
            found.map(|found| (found.oldest().revision(), found.newest().revision())),
            held.front().copied().zip(held.back().copied())
        );
        if let Some(at) = push {
            let pushed = index.push(key, |newest| {
                assert_eq!(newest.map(Record::revision), held.back().copied());
                match is_live(at) {
                    true => Record::put(newest, at, b"", 0),
                    false => Record::tombstone(at),
                }
            });
            assert_eq!((pushed.key.bytes(), pushed.is_new), (key, held.is_empty()));
            let before = held.back().copied().is_some_and(is_live);
            assert_eq!(pushed.kind, ChangeKind::of(before, is_live(at)));
            held.push_back(at);
            return;
        }
        let end = if newest { held.back() } else { held.front() };
        let at = end.copied().unwrap_or(Revision { main: 1, sub: 0 });
        let popped = if newest {
            index.pop_newest(key, at)
        } else {
            index.pop_oldest(key, |oldest| oldest.revision() == at)
        };
        let expected = if newest {
            held.pop_back()
        } else {
            held.pop_front()
        };
        assert_eq!(
            popped.map(|(record, gone)| (record.revision(), gone)),
            expected.map(|at| (at, held.is_empty()))
        );
        if held.is_empty() {
            model.remove(key);
        }
    }

    /// Goal: through splits and merges of leaves and branches, with keys made to be confused, the index holds
    /// what a map would, and every walk sees exactly that.
    #[test]
    fn as_a_map() {
        let mut rng = Rng::with_seed(7);
        let (mut index, mut model) = (KeyIndex::default(), Model::new());
        let everything = Span::new(Bytes::new(), Bytes::from_static(b"\0"));
        let (mut main, mut branches_max) = (1, 0);
        for grows in [true, false, true, false] {
            let mut left = CHANGES;
            while if grows { left > 0 } else { !model.is_empty() } {
                left = left.saturating_sub(1);
                let mut key = key(&mut rng, &model);
                if !grows {
                    key = after(key, &model);
                    // Nothing is above it when it is not there.
                    if !model.contains_key(&key) {
                        key = model.keys().next_back().expect("not empty").clone();
                    }
                }
                main += 1;
                let push = rng.usize(..10) < if grows { 9 } else { 1 };
                let push = push.then_some(Revision { main, sub: 0 });
                change(&mut index, &mut model, &key, push, rng.bool());
                branches_max = branches_max.max(index.branches.len());
                if main % 5_000 == 0 || model.is_empty() {
                    check_shape(&index);
                    check_walks(&mut index, &model, &everything, usize::MAX);
                }
                if main % 200 == 0 {
                    let span = span(&mut rng, &model);
                    check_walks(&mut index, &model, &span, 300);
                }
            }
        }
        assert!(branches_max > 2, "no branch was split");
        assert_eq!(
            (index.branches.len(), index.branches.parts()[0].len()),
            (1, 1)
        );
    }

    /// Branches and leaves.
    fn parts(index: &KeyIndex) -> (usize, usize) {
        let branches = index.branches.parts();
        (branches.len(), branches.iter().map(Branch::len).sum())
    }

    /// Inserts keys between the one numbered `behind` and the next, in an index with full parts only, and removes them
    /// again. The new leaves must hold that many keys on average.
    fn check_gap(behind: usize, descends: bool, leaf_keys_min: usize) {
        let everything = Span::new(Bytes::new(), Bytes::from_static(b"\0"));
        let (mut index, mut model) = (KeyIndex::default(), Model::new());
        let mut main = 1;
        let mut put = |index: &mut KeyIndex, model: &mut Model, number: usize, gap: usize| {
            main += 1;
            let key = ((number << 32 | gap) as u64).to_be_bytes();
            change(index, model, &key, Some(Revision { main, sub: 0 }), true);
        };
        for number in 0..2 * PARTS_MAX * PARTS_MAX {
            put(&mut index, &mut model, number, 0);
        }
        let full = parts(&index);
        assert_eq!(full, (2, 2 * PARTS_MAX));
        for gap in 1..=GAP {
            let gap = if descends { GAP - gap + 1 } else { gap };
            put(&mut index, &mut model, behind, gap);
        }
        let leaves = parts(&index).1 - full.1;
        let branches = parts(&index).0 - full.0;
        assert!(leaves <= GAP / leaf_keys_min, "{leaves} leaves");
        assert!(branches <= leaves / 40 + 1, "{branches} branches");
        check_shape(&index);
        check_walks(&mut index, &model, &everything, usize::MAX);
        for gap in 1..=GAP {
            let key = ((behind << 32 | gap) as u64).to_be_bytes();
            change(&mut index, &mut model, &key, None, false);
        }
        check_shape(&index);
        check_walks(&mut index, &model, &everything, usize::MAX);
        assert_eq!(parts(&index).1, full.1);
    }

    /// Goal: keys that arrive in order, ascending or descending, behind a full leaf or a full branch, do not get a
    /// leaf or a branch each.
    #[test]
    fn gaps_behind_full_parts() {
        for last in [PARTS_MAX - 1, PARTS_MAX * PARTS_MAX - 1] {
            check_gap(last, true, 40);
            check_gap(last, false, 120);
        }
    }
}
