//! The history: which key each change since the floor touched, in revision order.
//!
//! A change is one word here, a handle of its key; what it wrote is found in the index. Every main
//! revision has at least one change and mains follow each other without a gap, so a bit per change ("first
//! of its main") and the revision of a chunk's first change give every revision. Grows and shrinks by
//! chunks, so that no append ever moves the whole. Only a copy of a compacted store has gaps, below the floor: a chunk
//! with a gap lists its revisions.
//!
//! Two more bits tell the *lifecycle* changes, which create or delete their key, from those that only give it another
//! value. A count at an old revision looks at no others.

use std::collections::VecDeque;

use crate::keyspace::revision::Revision;
use crate::keyspace::value::record::Key;

/// Changes in one chunk (4 KiB of keys).
const CHUNK_CHANGES: usize = 512;
const WORDS: usize = CHUNK_CHANGES / 64;

/// Effect of a change on the existence of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keyspace) enum ChangeKind {
    /// The key did not exist before.
    Created,
    /// The key exists as it did before.
    Updated,
    /// The key existed before.
    Deleted,
}

impl ChangeKind {
    /// Returns the kind of a change by whether its key was live before and is live after it.
    pub(in crate::keyspace) fn of(before: bool, after: bool) -> ChangeKind {
        match (before, after) {
            (false, true) => ChangeKind::Created,
            (true, false) => ChangeKind::Deleted,
            _ => ChangeKind::Updated,
        }
    }
}

#[derive(Debug)]
struct Chunk {
    /// Revision of its first change, whether or not that has been dropped.
    first: Revision,
    keys: Vec<Key>,
    /// Revisions of the first changes, up to the last one that does not follow its predecessor. Mostly empty.
    listed: Vec<Revision>,
    /// Bit n: change n is the first of its main revision.
    starts: [u64; WORDS],
    /// Bit n: change n created its key.
    created: [u64; WORDS],
    /// Bit n: change n deleted its key.
    deleted: [u64; WORDS],
    /// Lifecycle changes in all chunks before, dropped ones included.
    lifecycle_before: u64,
}

impl Chunk {
    /// Bits of the lifecycle changes in a word, from change `from` of the chunk on.
    fn lifecycle(&self, word: usize, from: usize) -> u64 {
        let mask = u64::MAX << from.saturating_sub(word * 64).min(63);
        (self.created[word] | self.deleted[word]) & mask
    }

    /// Returns the number of lifecycle changes from change `from` on.
    fn lifecycle_count(&self, from: usize) -> u64 {
        let words = from / 64..WORDS;
        words
            .map(|word| u64::from(self.lifecycle(word, from).count_ones()))
            .sum()
    }

    fn revision(&self, at: usize) -> Revision {
        if let Some(listed) = self.listed.get(at) {
            return *listed;
        }
        // The last change with a known revision.
        let known_at = self.listed.len().saturating_sub(1);
        let known = self.listed.last().unwrap_or(&self.first);
        let mut main = known.main;
        let mut start = None;
        for (word, &(mut bits)) in self.starts[..=at / 64]
            .iter()
            .enumerate()
            .skip(known_at / 64)
        {
            if word == known_at / 64 {
                bits &= u64::MAX << (known_at % 64) << 1;
            }
            if word == at / 64 {
                bits &= u64::MAX >> (63 - at % 64);
            }
            main += i64::from(bits.count_ones());
            if bits != 0 {
                start = Some(word * 64 + bits.ilog2() as usize);
            }
        }
        let sub = match start {
            Some(start) => at - start,
            None => known.sub as usize + at - known_at,
        };
        Revision {
            main,
            sub: u32::try_from(sub).expect("subs were counted in 32 bits"),
        }
    }
}

/// The changes that are held. A change is named by its *place*: a count of changes that never restarts,
/// so places stay valid while the front is dropped.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct History {
    /// All full but the last.
    chunks: VecDeque<Chunk>,
    /// Place of the first change of the first chunk.
    base: u64,
    /// Changes dropped from the first chunk; their keys go with the chunk.
    dropped: usize,
    /// Changes that were ever taken off the end.
    truncated: u64,
}

impl History {
    /// Place of the oldest change held.
    pub(in crate::keyspace) fn front(&self) -> u64 {
        self.base + self.dropped as u64
    }

    /// Place after the newest change.
    pub(in crate::keyspace) fn end(&self) -> u64 {
        match self.chunks.back() {
            Some(last) => {
                self.base + ((self.chunks.len() - 1) * CHUNK_CHANGES + last.keys.len()) as u64
            }
            None => self.base,
        }
    }

    /// The change at a place; `None` beyond the end. Places that were dropped must not be asked for.
    pub(in crate::keyspace) fn change(&self, place: u64) -> Option<(Revision, &Key)> {
        let (chunk, at) = self.find(place)?;
        Some((chunk.revision(at), &chunk.keys[at]))
    }

    /// Returns the key of [`History::change`] alone.
    pub(in crate::keyspace) fn key(&self, place: u64) -> Option<&Key> {
        let (chunk, at) = self.find(place)?;
        Some(&chunk.keys[at])
    }

    fn find(&self, place: u64) -> Option<(&Chunk, usize)> {
        assert!(
            place >= self.front(),
            "change {place} was dropped, {} is the first",
            self.front()
        );
        let offset = usize::try_from(place - self.base).expect("what is held fits in memory");
        let chunk = self.chunks.get(offset / CHUNK_CHANGES)?;
        let at = offset % CHUNK_CHANGES;
        (at < chunk.keys.len()).then_some((chunk, at))
    }

    /// The place of the first change at or after `from`.
    pub(in crate::keyspace) fn seek(&self, from: Revision) -> u64 {
        let (mut low, mut high) = (self.front(), self.end());
        while low < high {
            let middle = low.midpoint(high);
            let (revision, _) = self.change(middle).expect("it is held");
            if revision < from {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Gives the change at `revision` a new handle of its key. Returns whether the revision is recent enough for a search.
    pub(in crate::keyspace) fn rebind(&mut self, revision: Revision, key: &Key) -> bool {
        let after = self.chunks.partition_point(|chunk| chunk.first <= revision);
        let Some(chunk) = after.checked_sub(1).map(|index| &mut self.chunks[index]) else {
            return false;
        };
        let (mut low, mut high) = (0, chunk.keys.len() - 1);
        while low < high {
            let middle = usize::midpoint(low, high);
            if chunk.revision(middle) < revision {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        if chunk.keys[low] == *key {
            chunk.keys[low] = key.clone();
        }
        true
    }

    /// Returns the number of changes that were ever taken off the end. While it stays the same, each place stands for
    /// the same change.
    pub(in crate::keyspace) fn truncated(&self) -> u64 {
        self.truncated
    }

    /// Returns the number of calls of [`History::next_lifecycle`] that lead from `place` to the end, at most.
    pub(in crate::keyspace) fn lifecycle_steps(&self, place: u64) -> usize {
        let (Some((chunk, at)), Some(last)) = (self.find(place), self.chunks.back()) else {
            return 0;
        };
        let until = last.lifecycle_before + last.lifecycle_count(0);
        let from = chunk.lifecycle_before + chunk.lifecycle_count(0) - chunk.lifecycle_count(at);
        let chunks = (self.end() - place) / CHUNK_CHANGES as u64 + 2;
        usize::try_from(until - from + chunks).expect("what is held fits in memory")
    }

    /// Finds the next lifecycle change from `place` on, but does not look beyond the chunk of that place. Returns the
    /// place to go on from and, if there was such a change, its key and whether it was created; `None` at the end.
    pub(in crate::keyspace) fn next_lifecycle(
        &self,
        place: u64,
    ) -> Option<(u64, Option<(&Key, bool)>)> {
        let (chunk, at) = self.find(place)?;
        let found = (at / 64..WORDS).find_map(|word| {
            let bits = chunk.lifecycle(word, at);
            (bits != 0).then(|| word * 64 + bits.trailing_zeros() as usize)
        });
        let after = |next: usize| place + (next - at) as u64;
        Some(match found {
            Some(found) => {
                let created = chunk.created[found / 64] & (1 << (found % 64)) != 0;
                (after(found + 1), Some((&chunk.keys[found], created)))
            }
            None => (after(chunk.keys.len()), None),
        })
    }

    /// The newest change.
    pub(in crate::keyspace) fn newest(&self) -> Option<(Revision, &Key)> {
        self.change(
            self.end()
                .checked_sub(1)
                .filter(|place| *place >= self.front())?,
        )
    }

    /// Adds the change that follows the newest one.
    pub(in crate::keyspace) fn push(&mut self, revision: Revision, key: Key, kind: ChangeKind) {
        let (chunk, at) = self.append(revision, key, kind);
        debug_assert_eq!(chunk.revision(at), revision, "revisions follow each other");
    }

    /// Adds a change with any revision above the newest one.
    pub(in crate::keyspace) fn push_any(&mut self, revision: Revision, key: Key, kind: ChangeKind) {
        let (chunk, at) = self.append(revision, key, kind);
        if chunk.revision(at) != revision {
            let between = (chunk.listed.len()..at).map(|before| chunk.revision(before));
            let between: Vec<_> = between.chain([revision]).collect();
            chunk.listed.extend(between);
        }
    }

    /// Returns the chunk of the new change, and its position there.
    #[inline]
    fn append(&mut self, revision: Revision, key: Key, kind: ChangeKind) -> (&mut Chunk, usize) {
        if self
            .chunks
            .back()
            .is_none_or(|last| last.keys.len() == CHUNK_CHANGES)
        {
            let keys = Vec::with_capacity(CHUNK_CHANGES);
            let lifecycle_before = self
                .chunks
                .back()
                .map_or(0, |last| last.lifecycle_before + last.lifecycle_count(0));
            self.chunks.push_back(Chunk {
                first: revision,
                keys,
                listed: Vec::new(),
                starts: [0; WORDS],
                created: [0; WORDS],
                deleted: [0; WORDS],
                lifecycle_before,
            });
        }
        let chunk = self.chunks.back_mut().expect("one was just added");
        let at = chunk.keys.len();
        if revision.sub == 0 {
            chunk.starts[at / 64] |= 1 << (at % 64);
        }
        match kind {
            ChangeKind::Created => chunk.created[at / 64] |= 1 << (at % 64),
            ChangeKind::Deleted => chunk.deleted[at / 64] |= 1 << (at % 64),
            ChangeKind::Updated => {}
        }
        chunk.keys.push(key);
        (chunk, at)
    }

    /// Takes the newest change off, if there is one that was not dropped.
    pub(in crate::keyspace) fn pop_newest(&mut self) -> Option<Key> {
        if self.end() == self.front() {
            return None;
        }
        let chunk = self.chunks.back_mut().expect("it is not empty");
        let key = chunk.keys.pop().expect("no chunk is empty");
        let at = chunk.keys.len();
        chunk.listed.truncate(at);
        for bits in [&mut chunk.starts, &mut chunk.created, &mut chunk.deleted] {
            bits[at / 64] &= !(1 << (at % 64));
        }
        self.truncated += 1;
        if chunk.keys.is_empty() {
            self.chunks.pop_back();
        }
        if self.end() == self.front() {
            // What is left was dropped; the next change may follow another revision.
            self.base = self.front();
            self.dropped = 0;
            self.chunks.clear();
        }
        Some(key)
    }

    /// Drops the oldest change.
    pub(in crate::keyspace) fn drop_oldest(&mut self) {
        assert!(self.front() < self.end(), "nothing is left to drop");
        self.dropped += 1;
        let first = self.chunks.front().expect("it is not empty");
        if self.dropped == first.keys.len()
            && (self.dropped == CHUNK_CHANGES || self.chunks.len() == 1)
        {
            self.base += self.dropped as u64;
            self.dropped = 0;
            self.chunks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invents the kind of a change: long stretches of updates, and words full of other changes.
    fn kind(key: &str) -> ChangeKind {
        let number = key.bytes().map(usize::from).sum::<usize>();
        match number % 7 {
            _ if key.len() == 6 => ChangeKind::Updated,
            0..3 => ChangeKind::Created,
            3 | 4 => ChangeKind::Updated,
            _ => ChangeKind::Deleted,
        }
    }

    /// Checks the lifecycle changes from a place on, and that finding them takes no more calls than foretold.
    fn check_lifecycle<'e>(
        history: &History,
        place: u64,
        expected: impl Iterator<Item = &'e (Revision, String)>,
    ) {
        let mut found = vec![];
        let (mut next, mut calls) = (place, 0);
        while let Some((after, change)) = history.next_lifecycle(next) {
            assert!(after > next);
            (next, calls) = (after, calls + 1);
            found.extend(change.map(|(key, created)| (key.bytes().to_vec(), created)));
        }
        assert_eq!(next, history.end());
        assert!(calls <= history.lifecycle_steps(place), "{calls} calls");
        let expected = expected.map(|(_, key)| (key.as_bytes().to_vec(), kind(key)));
        let expected = expected.filter(|(_, kind)| *kind != ChangeKind::Updated);
        let expected = expected.map(|(key, kind)| (key, kind == ChangeKind::Created));
        assert_eq!(found, expected.collect::<Vec<_>>());
    }

    /// Goal: over several chunks and transactions of mixed sizes, places, revisions and keys agree after
    /// pushes, pops at the end and drops at the front.
    #[test]
    fn revisions_and_places() {
        let mut history = History::default();
        let mut expected = VecDeque::new();
        let mut main = 1;
        for size in [1u32, 3, 700, 1, 1, 64, 2, 1300, 1] {
            main += 1;
            for sub in 0..size {
                let key = format!("{main}-{sub}");
                let kind = kind(&key);
                history.push(Revision { main, sub }, Key::new(key.as_bytes()), kind);
                expected.push_back((Revision { main, sub }, key));
            }
        }
        let check = |history: &History, expected: &VecDeque<(Revision, String)>| {
            assert_eq!(history.end() - history.front(), expected.len() as u64);
            for (offset, (revision, key)) in expected.iter().enumerate() {
                let place = history.front() + offset as u64;
                let (found, found_key) = history.change(place).expect("held");
                assert_eq!((found, found_key.bytes()), (*revision, key.as_bytes()));
                assert_eq!(history.seek(*revision), place);
                if offset % 97 == 0 {
                    check_lifecycle(history, place, expected.iter().skip(offset));
                }
            }
            assert!(history.change(history.end()).is_none());
        };
        check(&history, &expected);
        for _ in 0..900 {
            history.pop_newest();
            expected.pop_back();
        }
        check(&history, &expected);
        for _ in 0..700 {
            history.drop_oldest();
            expected.pop_front();
        }
        check(&history, &expected);
        while expected.pop_back().is_some() {
            assert!(history.pop_newest().is_some());
        }
        assert!(history.pop_newest().is_none());
        let again = Key::new(b"again");
        history.push(Revision { main: 5, sub: 0 }, again, kind("again"));
        check(
            &history,
            &VecDeque::from([(Revision { main: 5, sub: 0 }, "again".to_owned())]),
        );
    }
}
