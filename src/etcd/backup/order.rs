//! Small facts about versions in the order of their revisions, in bounded memory.
//!
//! A state has its kept versions in the order of their keys, etcd in that of their revisions. If there are more than memory
//! holds, each round takes the lowest revisions above those of the round before.

use kontiki_engine::keyspace::revision::Revision;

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
        let count_max = (size_bytes as usize / size_of::<(Revision, T)>()).max(2);
        Lowest {
            from: Revision::default(),
            until: None,
            count_max,
            entries: Vec::with_capacity(count_max),
        }
    }

    /// Adds an entry if it belongs to this round. Revisions must differ.
    pub(super) fn offer(&mut self, revision: Revision, entry: impl FnOnce() -> T) {
        if self.wants(revision) && self.entries.len() == self.count_max {
            let kept = self.count_max * 3 / 4;
            let (_, first_left, _) = self
                .entries
                .select_nth_unstable_by_key(kept, |entry| entry.0);
            self.until = Some(first_left.0);
            self.entries.truncate(kept);
        }
        if self.wants(revision) {
            self.entries.push((revision, entry()));
        }
    }

    /// Ends a round. Returns whether a further one is needed, and the entries in their order.
    pub(super) fn end_round(&mut self) -> (bool, impl Iterator<Item = (Revision, T)>) {
        self.entries.sort_unstable_by_key(|entry| entry.0);
        let until = self.until.take();
        self.from = until.unwrap_or_default();
        (until.is_some(), self.entries.drain(..))
    }

    fn wants(&self, revision: Revision) -> bool {
        self.from <= revision && self.until.is_none_or(|until| revision < until)
    }
}
