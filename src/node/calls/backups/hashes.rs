//! Hashes of the history that this member has reported, so that a compaction at their revision does not change them.
//!
//! etcd hashes the whole history at each compaction, and repeats that hash until it restarts. A compaction here reads only
//! what it removes, so only a hash that a client has requested before can be repeated. Used by background threads only.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use kontiki_engine::base::ShardId;
use kontiki_etcd::backup::ReadAt;
use kontiki_etcd::backup::export::Archive;
use kontiki_etcd::backup::hash::{HashError, HistoryHash};

/// Hashes that are kept for each shard.
const HASHES_MAX: usize = 1_024;

/// Latest hashes of each shard, oldest first, one for each revision.
#[derive(Debug, Default)]
pub(super) struct KnownHashes(Mutex<BTreeMap<ShardId, VecDeque<HistoryHash>>>);

impl KnownHashes {
    /// Hashes the history up to a revision; zero for the newest. Repeats a known hash of the compacted revision.
    pub(super) fn hash_history<R: ReadAt + ?Sized>(
        &self,
        archive: &Archive<'_, R>,
        revision: i64,
    ) -> Result<HistoryHash, HashError> {
        let origin = archive.origin();
        if revision == origin.mark.floor
            && let Some(known) = self.find(origin.shard, revision)
        {
            return Ok(known);
        }
        let hash = archive.hash_history(revision)?;
        if hash.revision > hash.compacted {
            self.keep(origin.shard, hash);
        }
        Ok(hash)
    }

    fn find(&self, shard: ShardId, revision: i64) -> Option<HistoryHash> {
        let shards = self.0.lock().expect("a panic ends the process");
        let mut known = shards.get(&shard)?.iter();
        known.find(|hash| hash.revision == revision).copied()
    }

    fn keep(&self, shard: ShardId, hash: HistoryHash) {
        let mut shards = self.0.lock().expect("a panic ends the process");
        let known = shards.entry(shard).or_default();
        known.retain(|known| known.revision != hash.revision);
        if known.len() == HASHES_MAX {
            known.pop_front();
        }
        known.push_back(hash);
    }
}
