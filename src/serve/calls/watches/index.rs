//! Watches by the keys that they watch.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;

use bytes::Bytes;
use foldhash::fast::FixedState;
use kontiki_engine::keyspace::request::KeyRange;

use super::ranges::Ranges;

/// Longest prefix in the table. A change looks up each length in use, so longer prefixes count as other ranges.
const PREFIX_BYTES_MAX: usize = 128;

/// Watches by key. A change finds its watches without visiting the others.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Watches of single keys.
    keys: HashMap<Bytes, Watchers, FixedState>,
    /// Watches of all keys with a prefix.
    prefixes: HashMap<Bytes, Watchers, FixedState>,
    /// Lengths of the prefixes, with their number.
    lengths: BTreeMap<usize, usize>,
    /// Watches of other ranges.
    others: Ranges,
}

/// Watches of one key or range. Most have only one, which needs no memory beside the table.
#[derive(Debug)]
pub(super) enum Watchers {
    One(u32),
    #[expect(clippy::box_collection, reason = "halves the size of the common case")]
    Many(Box<BTreeSet<u32>>),
}

impl Watchers {
    pub(super) fn insert(&mut self, watch: u32) {
        match self {
            Watchers::One(first) if *first == watch => {}
            Watchers::One(first) => *self = Watchers::Many(Box::new([*first, watch].into())),
            Watchers::Many(watches) => {
                watches.insert(watch);
            }
        }
    }

    /// Returns whether the watch was there, and whether none is left.
    pub(super) fn remove(&mut self, watch: u32) -> (bool, bool) {
        match self {
            Watchers::One(only) => (*only == watch, *only == watch),
            Watchers::Many(watches) => (watches.remove(&watch), watches.is_empty()),
        }
    }

    fn len(&self) -> usize {
        match self {
            Watchers::One(_) => 1,
            Watchers::Many(watches) => watches.len(),
        }
    }

    pub(super) fn for_each(&self, mut found: impl FnMut(u32)) {
        match self {
            Watchers::One(only) => found(*only),
            Watchers::Many(watches) => watches.iter().copied().for_each(found),
        }
    }
}

/// Form of a range.
enum Form {
    Key,
    Prefix,
    Other,
}

fn form(range: &KeyRange) -> Form {
    if range.range_end.is_empty() {
        return Form::Key;
    }
    // The end of a prefix is the prefix with its last byte that can grow made larger, and nothing behind it.
    let last = range.key.iter().rposition(|byte| *byte != 0xff);
    match last {
        Some(last)
            if range.key.len() <= PREFIX_BYTES_MAX
                && range.range_end.len() == last + 1
                && range.range_end[..last] == range.key[..last]
                && range.range_end[last] == range.key[last] + 1 =>
        {
            Form::Prefix
        }
        _ => Form::Other,
    }
}

fn add(table: &mut HashMap<Bytes, Watchers, FixedState>, key: &Bytes, watch: u32) {
    match table.entry(key.clone()) {
        Entry::Occupied(mut watches) => watches.get_mut().insert(watch),
        Entry::Vacant(place) => {
            place.insert(Watchers::One(watch));
        }
    }
}

impl Index {
    /// Returns an empty index. Clients choose the keys, so the seed of its tables must not be known to them.
    pub(super) fn new(seed: u64) -> Index {
        Index {
            keys: HashMap::with_hasher(FixedState::with_seed(seed)),
            prefixes: HashMap::with_hasher(FixedState::with_seed(seed)),
            others: Ranges::new(seed),
            ..Index::default()
        }
    }

    pub(super) fn insert(&mut self, watch: u32, range: &KeyRange) {
        match form(range) {
            Form::Key => {
                add(&mut self.keys, &range.key, watch);
            }
            Form::Prefix => {
                add(&mut self.prefixes, &range.key, watch);
                *self.lengths.entry(range.key.len()).or_default() += 1;
            }
            Form::Other => {
                self.others.insert(watch, range);
            }
        }
    }

    pub(super) fn remove(&mut self, watch: u32, range: &KeyRange) {
        let table = match form(range) {
            Form::Key => &mut self.keys,
            Form::Prefix => &mut self.prefixes,
            Form::Other => return self.others.remove(watch, range),
        };
        let Some(watches) = table.get_mut(&range.key) else {
            return;
        };
        let (was_there, is_empty) = watches.remove(watch);
        if is_empty {
            table.remove(&range.key);
        }
        if was_there
            && let Form::Prefix = form(range)
            && let Some(count) = self.lengths.get_mut(&range.key.len())
        {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&range.key.len());
            }
        }
    }

    /// Calls `found` with each watch of a key.
    pub(super) fn find(&self, key: &[u8], mut found: impl FnMut(u32)) {
        let _ = self.visit(key, |watches| {
            watches.for_each(&mut found);
            ControlFlow::Continue(())
        });
    }

    /// Returns each watch of any of the keys once. `None` if the keys have more than `matches_max` ranges together.
    pub(super) fn find_any<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
        mut matches_max: usize,
    ) -> Option<Vec<u32>> {
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        let mut add = |watches: &Watchers| {
            if seen.insert(std::ptr::from_ref(watches)) {
                watches.for_each(|watch| found.push(watch));
            }
            matches_max = matches_max.saturating_sub(1);
            match matches_max {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        };
        let is_complete = keys.all(|key| self.visit(key, &mut add).is_continue());
        is_complete.then_some(found)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.others.is_empty()
    }

    /// Returns the number of watches of a key. Stops counting once there are `enough`.
    pub(super) fn count(&self, key: &[u8], enough: usize) -> usize {
        let mut count = 0;
        let _ = self.visit(key, |watches| {
            count += watches.len();
            match count < enough {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        count
    }

    fn visit(
        &self,
        key: &[u8],
        mut found: impl FnMut(&Watchers) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut visit =
            |watches: Option<&Watchers>| watches.map_or(ControlFlow::Continue(()), &mut found);
        visit(self.keys.get(key))?;
        for &length in self
            .lengths
            .keys()
            .take_while(|length| **length <= key.len())
        {
            visit(self.prefixes.get(&key[..length]))?;
        }
        self.others.search(key, &mut visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a change finds exactly the watches whose range has its key, whatever the form of the range.
    #[test]
    fn ranges() {
        let ranges: [(&[u8], &[u8]); 10] = [
            (b"a", b""),
            (b"a", b"b"),
            (b"ab", b"ac"),
            (b"a\xff", b"b"),
            (b"\xff", b"\0"),
            (b"\0", b"\0"),
            (b"aa", b"bb"),
            (b"b", b"\0"),
            // Further watches of a key and of a prefix.
            (b"a", b""),
            (b"a", b"b"),
        ];
        let range = |number: usize| KeyRange {
            key: Bytes::from_static(ranges[number].0),
            range_end: Bytes::from_static(ranges[number].1),
        };
        let mut index = Index::default();
        for number in 0..ranges.len() {
            index.insert(number as u32, &range(number));
        }
        let check = |index: &Index, key: &[u8], left: usize| {
            let mut found = Vec::new();
            index.find(key, |watch| found.push(watch as usize));
            found.sort_unstable();
            let has = |number: &usize| {
                let (start, end) = ranges[*number];
                match end {
                    b"" => key == start,
                    b"\0" => key >= start,
                    _ => key >= start && key < end,
                }
            };
            let expected: Vec<usize> = (left..ranges.len()).filter(has).collect();
            assert_eq!(found, expected, "{key:?}");
            let mut once = index.find_any([key; 2].into_iter(), usize::MAX).unwrap();
            once.sort_unstable();
            assert!(once.iter().map(|watch| *watch as usize).eq(found));
            assert_eq!(index.count(key, usize::MAX), expected.len(), "{key:?}");
        };
        let keys: [&[u8]; 9] = [
            b"a", b"ab", b"abc", b"a\xff", b"a\xffb", b"b", b"ba", b"\xff", b"A",
        ];
        for left in 0..=ranges.len() {
            for key in keys {
                check(&index, key, left);
            }
            if left < ranges.len() {
                index.remove(left as u32, &range(left));
            }
        }
        assert!(index.is_empty() && index.lengths.is_empty());
    }
}
