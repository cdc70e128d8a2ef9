//! Inner level of the index: parts side by side, each with the keys from its bound up to the next one's.
//!
//! Knows only how full a part is, how many keys are in it and how two of them merge; of keys, only their order. Never
//! looks into a part, and keeps no empty one except the first.

use std::ops::{AddAssign, Bound, SubAssign};

use super::keys::{self, Keys};
use super::span::Span;
use crate::keyspace::reclaim::relocate::Mover;
use crate::keyspace::value::record::Key;

/// Parts in one branch, and keys in one leaf: moving half of a list of these (1 KiB of versions in a leaf,
/// 5 KiB of leaves in a branch) costs less than the search does.
pub(super) const PARTS_MAX: usize = 128;
/// Neighbours that together hold no more than this become one.
const PARTS_MERGE: usize = 96;
/// A part with fewer than this takes what its full left neighbour has no room for. Small enough that what is left of
/// the room serves the keys that come later; large enough that keys in descending order leave no small parts behind.
const PARTS_FEW: usize = PARTS_MERGE / 2;

/// Number of keys in a part of the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::keyspace) struct KeyCount {
    /// All keys, deleted ones included as long as a version of them is held.
    pub(in crate::keyspace) held: usize,
    /// Keys whose newest version, committed or not, is a value.
    pub(in crate::keyspace) live: usize,
}

impl AddAssign for KeyCount {
    fn add_assign(&mut self, other: KeyCount) {
        self.held += other.held;
        self.live += other.live;
    }
}

impl SubAssign for KeyCount {
    fn sub_assign(&mut self, other: KeyCount) {
        self.held -= other.held;
        self.live -= other.live;
    }
}

impl KeyCount {
    /// Returns the sum over some parts.
    pub(in crate::keyspace) fn of(parts: &[impl Part]) -> KeyCount {
        let mut sum = KeyCount::default();
        parts.iter().for_each(|part| sum += part.count());
        sum
    }
}

/// Element of a branch.
pub(in crate::keyspace) trait Part {
    /// Keys of a leaf, parts of a branch.
    fn len(&self) -> usize;

    /// Whether there is no key in it.
    fn is_vacant(&self) -> bool;

    /// Whether it takes what its full left neighbour has no room for.
    fn has_room(&self) -> bool {
        self.len() < PARTS_FEW
    }

    /// Counts its keys.
    fn count(&self) -> KeyCount;

    /// Counts those of its keys that lie in `span`.
    fn count_in(&self, span: &Span) -> KeyCount;

    /// Merges with its right neighbour, whose keys are not below `bound`.
    fn absorb(&mut self, bound: Key, right: Self);
}

/// Parts in the order of their keys; at least one.
#[derive(Debug)]
pub(in crate::keyspace) struct Branch<P> {
    /// Lower bounds of all parts but the first, which holds whatever is below them.
    bounds: Keys,
    parts: Vec<P>,
    /// Sum over the parts.
    count: KeyCount,
}

impl<P: Part + Default> Default for Branch<P> {
    fn default() -> Branch<P> {
        Branch::of(P::default())
    }
}

impl<P: Part> Branch<P> {
    fn of(part: P) -> Branch<P> {
        Branch {
            bounds: Keys::default(),
            count: part.count(),
            parts: vec![part],
        }
    }

    /// Returns the index of the part that may hold `key`.
    pub(super) fn covering(&self, key: &[u8]) -> usize {
        match self.bounds.position(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    /// Returns the part with the key that has `count` held keys before it. Takes the keys of the earlier parts from `count`.
    pub(super) fn holding(&self, count: &mut usize) -> Option<&P> {
        self.parts.iter().find(|part| {
            let rest = count.checked_sub(part.count().held);
            *count = rest.unwrap_or(*count);
            rest.is_none()
        })
    }

    /// All parts.
    pub(in crate::keyspace) fn parts(&self) -> &[P] {
        &self.parts
    }

    /// The first part that may hold a key of `span`.
    pub(super) fn first_in(&self, span: &Span) -> usize {
        self.covering(span.floor())
    }

    /// The last part that may hold a key of `span`.
    pub(super) fn last_in(&self, span: &Span) -> usize {
        match &span.end {
            Bound::Included(end) | Bound::Excluded(end) => self.covering(end),
            Bound::Unbounded => self.parts.len() - 1,
        }
    }

    /// Changes what the part at `at` holds, and counts it again. Vacant and small parts are left to [`Branch::settle`].
    pub(in crate::keyspace) fn change<T>(
        &mut self,
        at: usize,
        change: impl FnOnce(&mut P) -> T,
    ) -> T {
        let part = &mut self.parts[at];
        self.count -= part.count();
        let result = change(part);
        self.count += part.count();
        result
    }

    /// Visits the parts from the key `from` on, until `visit` returns a result. Moves the bound of each completed part,
    /// and the own lists after the last one.
    pub(in crate::keyspace) fn relocate<T>(
        &mut self,
        from: &[u8],
        mover: &mut Mover,
        mut visit: impl FnMut(&mut P, &mut Mover) -> Option<T>,
    ) -> Option<T> {
        for at in self.covering(from)..self.parts.len() {
            if let Some(stopped) = visit(&mut self.parts[at], mover) {
                return Some(stopped);
            }
            if at > 0 {
                mover.key(self.bounds.handle_mut(at - 1));
            }
        }
        self.bounds.relocate_lists(mover);
        mover.list(&mut self.parts);
        None
    }

    /// Takes what was split off the part at `at`.
    pub(super) fn adopt(&mut self, at: usize, bound: Key, right: P) {
        self.count += right.count();
        self.bounds.insert(at, bound);
        keys::grow(&mut self.parts);
        self.parts.insert(at + 1, right);
    }

    /// Lets the part at `at`, which is not the first, begin at a lower key; the part before it must have nothing from
    /// there on.
    pub(super) fn lower(&mut self, at: usize, bound: Key) {
        self.bounds.replace(at - 1, bound);
    }

    /// Takes away all parts from the one at `keep` on, which is not the first, with its bound.
    fn split(&mut self, keep: usize) -> (Key, Branch<P>) {
        let parts = keys::split_off(&mut self.parts, keep);
        let right = Branch {
            bounds: self.bounds.split_off(keep),
            count: KeyCount::of(&parts),
            parts,
        };
        self.count -= right.count;
        (self.bounds.remove(keep - 1), right)
    }

    /// Takes the last part away, which is not the only one, with its bound.
    fn pop(&mut self) -> (Key, P) {
        let part = self.parts.pop().expect("there are several");
        self.count -= part.count();
        keys::shrink(&mut self.parts);
        (self.bounds.remove(self.bounds.len() - 1), part)
    }

    /// Inserts a part in front of the others, whose keys are not below `bound`.
    fn push_front(&mut self, part: P, bound: Key) {
        self.count += part.count();
        self.bounds.insert(0, bound);
        keys::grow(&mut self.parts);
        self.parts.insert(0, part);
    }

    /// Looks after a part that has lost something: a vacant one goes, a small one joins a neighbour.
    pub(super) fn settle(&mut self, at: usize) {
        if self.parts.len() == 1 || self.parts[at].len() > PARTS_MERGE / 2 {
            return;
        }
        if self.parts[at].is_vacant() {
            self.parts.remove(at);
            // Whatever is below the second part's bound belongs to the first.
            self.bounds.remove(at.saturating_sub(1));
        } else {
            let fits = |left: usize| {
                let pair = self.parts.get(left..left + 2);
                pair.is_some_and(|pair| pair[0].len() + pair[1].len() <= PARTS_MERGE)
            };
            let left = at.checked_sub(1).filter(|left| fits(*left));
            let Some(left) = left.or(Some(at).filter(|left| fits(*left))) else {
                return;
            };
            let right = self.parts.remove(left + 1);
            let bound = self.bounds.remove(left);
            self.parts[left].absorb(bound, right);
        }
        keys::shrink(&mut self.parts);
    }
}

impl<P: Part> Branch<Branch<P>> {
    /// Looks after the branch at `at`, which has adopted a part behind its part at `from`: one that has become too large
    /// is split, or hands its last part on.
    pub(super) fn relieve(&mut self, at: usize, from: usize) {
        let len = self.parts[at].len();
        if len <= PARTS_MAX {
            return;
        }
        let is_last = from + 2 == len;
        if is_last
            && let [branch, behind, ..] = &mut self.parts[at..]
            && behind.has_room()
        {
            let (bound, part) = branch.pop();
            let above = self.bounds.replace(at, bound);
            behind.push_front(part, above);
            return;
        }
        // Keys that arrive in order leave full branches behind.
        let keep = if is_last { len - 1 } else { len / 2 };
        let (bound, right) = self.change(at, |branch| branch.split(keep));
        self.adopt(at, bound, right);
    }
}

impl<P: Part> Part for Branch<P> {
    fn len(&self) -> usize {
        self.parts.len()
    }

    fn is_vacant(&self) -> bool {
        matches!(&self.parts[..], [part] if part.is_vacant())
    }

    fn count(&self) -> KeyCount {
        self.count
    }

    fn count_in(&self, span: &Span) -> KeyCount {
        let (first, last) = (self.first_in(span), self.last_in(span));
        if first >= last {
            // An inverted interval has no key in any part.
            return self.parts[first].count_in(span);
        }
        let mut count = KeyCount::of(&self.parts[first + 1..last]);
        count += self.parts[first].count_in(span);
        count += self.parts[last].count_in(span);
        count
    }

    fn absorb(&mut self, bound: Key, right: Branch<P>) {
        self.count += right.count;
        self.bounds.insert(self.bounds.len(), bound);
        self.bounds.append(right.bounds);
        keys::append(&mut self.parts, right.parts);
    }
}
