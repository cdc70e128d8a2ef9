//! Small facts about versions in the order of their revisions, in bounded memory.
//!
//! A scan hands out versions in the order of their keys, etcd in that of their revisions. If there are more than memory
//! holds, each round takes the lowest revisions above those of the round before.

use std::ops::Range;

use kontiki_engine::keyspace::revision::Revision;

/// With fewer entries, the two copies of one revision could leave a round empty.
const COUNT_MIN: usize = 4;

pub(super) struct Lowest<T> {
    /// First revision of this round.
    from: Revision,
    /// First revision that is left to the next round.
    until: Option<Revision>,
    count_max: usize,
    entries: Vec<(Revision, T)>,
}

impl<T> Lowest<T> {
    /// Returns the memory that sorts `count` entries in one round, or else `bytes_max`.
    pub(super) fn size_bytes(count: u64, bytes_max: u64) -> u64 {
        count
            .saturating_mul(size_of::<(Revision, T)>() as u64)
            .min(bytes_max)
    }

    pub(super) fn new(size_bytes: u64) -> Lowest<T> {
        let count_max = (size_bytes as usize / size_of::<(Revision, T)>()).max(COUNT_MIN);
        Lowest {
            from: Revision::default(),
            until: None,
            count_max,
            entries: Vec::new(),
        }
    }

    /// Returns the revisions that this round takes. The end may still fall.
    pub(super) fn window(&self) -> Range<Revision> {
        let last = Revision {
            main: i64::MAX,
            sub: 0,
        };
        self.from..self.until.unwrap_or(last)
    }

    /// Adds an entry if it belongs to this round. A revision may be offered twice.
    #[inline]
    pub(super) fn offer(&mut self, revision: Revision, entry: impl FnOnce() -> T) {
        if self.entries.len() == self.entries.capacity() && self.window().contains(&revision) {
            self.make_room();
        }
        if self.window().contains(&revision) {
            self.entries.push((revision, entry()));
        }
    }

    /// Ends a round. Returns whether a further one is needed, and the entries in their order. The caller drops them before
    /// the next round.
    pub(super) fn end_round(&mut self) -> (bool, Vec<(Revision, T)>) {
        let mut entries = std::mem::take(&mut self.entries);
        entries.sort_unstable_by_key(|entry| rank(entry.0));
        entries.dedup_by_key(|entry| entry.0);
        let until = self.until.take();
        self.from = until.unwrap_or_default();
        (until.is_some(), entries)
    }

    /// Takes the memory of a round, or leaves the highest quarter of the entries to the next one.
    #[cold]
    fn make_room(&mut self) {
        if self.entries.is_empty() {
            return self.entries.reserve_exact(self.count_max);
        }
        let (_, &mut (until, _), _) = self
            .entries
            .select_nth_unstable_by_key(self.count_max * 3 / 4, |entry| rank(entry.0));
        self.until = Some(until);
        self.entries.retain(|entry| entry.0 < until);
    }
}

/// Returns a number in the order of the revisions, whose comparison needs no branch.
fn rank(revision: Revision) -> i128 {
    i128::from(revision.main) << u32::BITS | i128::from(revision.sub)
}
