//! Record of the state that a shard's files have held. A start that finds less, or another state, has lost data.
//!
//! The files cannot prove that by themselves: a restored directory without its checkpoint looks like a new one, and an
//! older copy of a segment like a shorter log. The record may lag behind the files, and must never be ahead of them.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Shard;
use super::replay::Replayed;
use super::state::State;
use crate::base::Index;
use crate::checkpoint::Restored;
use crate::keyspace::Keyspace;

/// Lower bound of a shard's state, and its identity. The default promises nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Highest index that is known to have been committed, and durable in these files.
    pub index: Index,
    /// See [`HistoryId::founding`](crate::base::HistoryId::founding).
    pub founding: u64,
    /// Checkpoint that the directory began with. It has no founding number, and every restore gives it the same name.
    pub first: Option<Fingerprint>,
}

/// Index of a checkpoint, and a hash of its keys, leases, users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub index: Index,
    pub hash: u64,
}

impl Held {
    /// Returns the record of files that hold only this checkpoint. `None` if this version cannot read its rows.
    #[must_use]
    pub fn of_checkpoint(checkpoint: &Restored) -> Option<Held> {
        let mark = checkpoint.origin.mark;
        let rows = State::restore(mark.index, Keyspace::default(), &checkpoint.rows).ok()?;
        let words = [
            mark.revision.cast_unsigned(),
            mark.floor.cast_unsigned(),
            rows.cluster.auth().digest(),
        ];
        let hash = xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), mark.digest.0);
        let index = mark.index;
        Some(Held {
            index,
            founding: rows.cluster.founding(),
            first: Some(Fingerprint { index, hash }),
        })
    }

    /// Returns whether two records are of different histories. The cluster id does not tell: it comes from the flags.
    #[must_use]
    pub fn contradicts(&self, other: &Held) -> bool {
        let are_founded = self.founding != 0 && other.founding != 0;
        let firsts = self.first.zip(other.first);
        are_founded && self.founding != other.founding
            || firsts.is_some_and(|(own, other)| own.index == other.index && own != other)
    }

    /// Follows a start that has synced its files. `checkpoint` is the record of the checkpoint that it loaded.
    pub fn resume(&mut self, replayed: &Replayed, checkpoint: Option<Held>) {
        *self = Held {
            index: self.index.max(replayed.hard_state.commit),
            // After a cut, a cluster may be founded anew.
            founding: replayed.state.cluster.founding(),
            first: checkpoint.and_then(|checkpoint| self.first.or(checkpoint.first)),
        };
    }

    /// Follows a running shard.
    pub fn advance(&mut self, shard: &Shard) {
        let log = shard.log();
        let durable = log.hard_state().commit.min(log.durable_index());
        self.index = self.index.max(durable);
        self.founding = shard.cluster().founding();
    }
}

impl Shard {
    /// Returns the index that the state must reach again after a loss, before clients may read it. Zero without a loss.
    pub(super) fn lost_through(&self) -> Index {
        let rebuild = self.group.known.rebuild;
        rebuild.map_or(Index(0), |rebuild| rebuild.through)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only known founding numbers, and checkpoints of one index, can contradict each other.
    #[test]
    fn contradictions() {
        let check = |one: (u64, u64, u64), other: (u64, u64, u64), expected| {
            let [one, other] = [one, other].map(|(founding, index, hash)| {
                let index = Index(index);
                Held {
                    index,
                    founding,
                    first: Some(Fingerprint { index, hash }),
                }
            });
            assert_eq!(one.contradicts(&other), expected, "{one:?} {other:?}");
            assert!(!Held::default().contradicts(&other));
        };
        check((7, 2, 1), (0, 2, 1), false);
        check((7, 2, 1), (0, 2, 5), true);
        check((7, 2, 1), (7, 9, 5), false);
        check((0, 2, 1), (7, 9, 5), false);
        check((7, 2, 1), (8, 9, 5), true);
    }
}
