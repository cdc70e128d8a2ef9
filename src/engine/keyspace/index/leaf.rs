//! The lowest level of the index: keys that follow each other, with their versions.
//!
//! Holds up to [`PARTS_MAX`] keys and splits itself when one more comes; never looks at its neighbours.

use std::ops::{Bound, ControlFlow, Range};

use super::branch::{KeyCount, PARTS_MAX, Part};
use super::key_bits::KeyBits;
use super::keys::Keys;
use super::span::Span;
use super::versions::{VersionList, Versions, VersionsMut};
use crate::keyspace::reclaim::relocate::Mover;
use crate::keyspace::value::record::{Key, Record};

/// Keys that follow each other, with their versions.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Leaf {
    keys: Keys,
    /// Versions of each key.
    versions: VersionList,
    /// Set for each key with a value as its newest version.
    live: KeyBits,
}

impl Leaf {
    /// Returns the index of `key`, or the index where it belongs.
    pub(in crate::keyspace) fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.keys.position(key)
    }

    /// Loads the memory that [`Leaf::guess`] reads, and the rest of this struct.
    pub(in crate::keyspace) fn prefetch(&self) {
        self.keys.prefetch();
        std::hint::black_box((self.live, self.versions.len()));
    }

    /// Returns the likely index of `key`, without reading a key.
    pub(super) fn guess(&self, key: &[u8]) -> Option<usize> {
        self.keys.guess(key).filter(|at| *at < self.len())
    }

    /// The key at `at`.
    pub(in crate::keyspace) fn key(&self, at: usize) -> &Key {
        &self.keys.as_slice()[at]
    }

    /// The versions of the key at `at`.
    pub(in crate::keyspace) fn versions(&self, at: usize) -> Versions<'_> {
        self.versions.at(at)
    }

    /// The versions of the key at `at`, to drop old ones. The newest must stay: see [`Leaf::change`].
    pub(super) fn versions_mut(&mut self, at: usize) -> VersionsMut<'_> {
        self.versions.at_mut(at)
    }

    /// Changes the versions of the key at `at`.
    pub(in crate::keyspace) fn change<T>(
        &mut self,
        at: usize,
        change: impl FnOnce(&Key, &mut VersionsMut<'_>) -> T,
    ) -> T {
        let versions = &mut self.versions.at_mut(at);
        let result = change(&self.keys.as_slice()[at], versions);
        self.live.set(at, versions.newest().is_live());
        result
    }

    /// Visits the keys of `span`, to change their versions, until `visit` breaks or no later leaf has a key of it.
    pub(super) fn change_in(
        &mut self,
        span: &Span,
        visit: &mut impl FnMut(&Key, &mut VersionsMut<'_>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let range = self.cut(span);
        let ends = range.end < self.len();
        for at in range {
            self.change(at, &mut *visit)?;
        }
        if ends {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Does this leaf's part of [`KeyIndex::relocate`](super::KeyIndex::relocate).
    pub(in crate::keyspace) fn relocate<T>(
        &mut self,
        from: &[u8],
        mover: &mut Mover,
        visit: &mut impl FnMut(&mut Key, &mut VersionsMut<'_>, &mut Mover) -> Option<T>,
    ) -> Option<T> {
        let mut rest = self.position(from).unwrap_or_else(|at| at)..self.len();
        let stopped = rest.find_map(|at| {
            visit(
                self.keys.handle_mut(at),
                &mut self.versions.at_mut(at),
                mover,
            )
        });
        if stopped.is_none() {
            self.keys.relocate_lists(mover);
            self.versions.relocate_lists(mover);
        }
        stopped
    }

    /// Returns the indexes of the keys in `span`; an inverted interval gives an inverted range.
    pub(super) fn cut(&self, span: &Span) -> Range<usize> {
        let from = match &span.start {
            Bound::Included(start) => self.keys.position(start).unwrap_or_else(|at| at),
            Bound::Excluded(start) => self.keys.position(start).map_or_else(|at| at, |at| at + 1),
            Bound::Unbounded => 0,
        };
        let to = match &span.end {
            Bound::Included(end) => self.keys.position(end).map_or_else(|at| at, |at| at + 1),
            Bound::Excluded(end) => self.keys.position(end).unwrap_or_else(|at| at),
            Bound::Unbounded => self.keys.len(),
        };
        from..to
    }

    /// Returns the entries in a part of it.
    pub(super) fn entries(
        &self,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&Key, Versions<'_>)> {
        range.map(|at| (self.key(at), self.versions(at)))
    }

    /// Inserts a key; a full leaf is split and its right part returned with its bound.
    pub(in crate::keyspace) fn insert(
        &mut self,
        at: usize,
        key: Key,
        first: Record,
    ) -> Option<(Key, Leaf)> {
        let len = self.keys.len();
        if len < PARTS_MAX {
            self.put(at, key, first);
            return None;
        }
        // Keys that arrive in order leave full leaves behind.
        let keep = if at == len { len } else { len / 2 };
        let mut right = Leaf {
            keys: self.keys.split_off(keep),
            versions: self.versions.split_off(keep),
            live: self.live.split_off(keep),
        };
        if at > keep || right.is_vacant() {
            right.put(at - keep, key, first);
        } else {
            self.put(at, key, first);
        }
        Some((right.key(0).clone(), right))
    }

    /// Inserts a key into a leaf that is not full.
    pub(in crate::keyspace) fn put(&mut self, at: usize, key: Key, first: Record) {
        self.live.insert(at, first.is_live());
        self.keys.insert(at, key);
        self.versions.insert(at, first);
    }

    /// Removes a key that has one version left.
    pub(in crate::keyspace) fn remove(&mut self, at: usize) -> Record {
        self.live.remove(at);
        self.keys.remove(at);
        self.versions.remove(at)
    }
}

impl Part for Leaf {
    fn len(&self) -> usize {
        self.keys.len()
    }

    fn is_vacant(&self) -> bool {
        self.keys.len() == 0
    }

    fn count(&self) -> KeyCount {
        KeyCount {
            held: self.keys.len(),
            live: self.live.count_before(PARTS_MAX),
        }
    }

    fn count_in(&self, span: &Span) -> KeyCount {
        let range = self.cut(span);
        if range.is_empty() {
            return KeyCount::default();
        }
        KeyCount {
            held: range.len(),
            live: self.live.count_before(range.end) - self.live.count_before(range.start),
        }
    }

    fn absorb(&mut self, _bound: Key, right: Leaf) {
        self.live.append(self.keys.len(), right.live);
        self.keys.append(right.keys);
        self.versions.append(right.versions);
    }
}
