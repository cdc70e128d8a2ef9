//! Hashes of the history that this member has reported, so that a compaction at their revision does not change them.
//!
//! etcd hashes the whole history at each compaction, and repeats that hash until it restarts. A compaction here reads only
//! what it removes, so only a hash that a client has requested before can be repeated. A core holds the lock for one
//! search.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use kontiki_engine::base::ShardId;

/// Hashes that are kept for each shard.
const HASHES_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryHash {
    pub(crate) hash: u32,
    /// Revision of the last compaction; -1 if there was none.
    pub(crate) compacted: i64,
    /// Last revision that is in the hash.
    pub(crate) revision: i64,
}

/// Latest hashes of each shard, oldest first, one for each revision.
#[derive(Debug, Default)]
pub(crate) struct KnownHashes(Mutex<BTreeMap<ShardId, VecDeque<HistoryHash>>>);

impl KnownHashes {
    pub(crate) fn find(&self, shard: ShardId, revision: i64) -> Option<HistoryHash> {
        let shards = self.0.lock().expect("a panic ends the process");
        let mut known = shards.get(&shard)?.iter();
        known.find(|hash| hash.revision == revision).copied()
    }

    pub(crate) fn keep(&self, shard: ShardId, hash: HistoryHash) {
        let mut shards = self.0.lock().expect("a panic ends the process");
        let known = shards.entry(shard).or_default();
        known.retain(|known| known.revision != hash.revision);
        if known.len() == HASHES_MAX {
            known.pop_front();
        }
        known.push_back(hash);
    }
}
