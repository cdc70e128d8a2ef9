//! List of the snapshots in a directory that `kontiki backup` has made.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use kontiki_datadir::directory::{DirectoryError, replace_file};
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::MIB;
use kontiki_engine::shard::Prefixes;
use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "manifest.json";
/// File with [`Manifest::history`], as a line in hexadecimal. Released versions reject a further field in the manifest.
pub const HISTORY_FILE: &str = "history-id";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Shards in the order of their ids.
    pub shards: Vec<SavedShard>,
    /// Founding number of the root shard's history id. Each bootstrap and each restore draws a new one.
    #[serde(skip)]
    pub history: Option<NonZeroU64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SavedShard {
    pub prefix: String,
    /// Digest at the end of the snapshot, in hexadecimal. Shows a file of another shard or another backup.
    pub sha256: String,
}

impl Manifest {
    pub fn snapshot_path(directory: &Path, shard: ShardId) -> PathBuf {
        directory.join(format!("shard-{shard}.db"))
    }

    pub fn store(&self, directory: &Path) -> Result<(), DirectoryError> {
        if let Some(history) = self.history {
            replace_file(
                &directory.join(HISTORY_FILE),
                format!("{history:016x}\n").as_bytes(),
            )?;
        }
        replace_file(
            &directory.join(FILE),
            &serde_json::to_vec_pretty(self).expect("texts always encode"),
        )
    }

    pub(super) fn load(directory: &Path) -> io::Result<(Manifest, Prefixes)> {
        let manifest: Manifest =
            serde_json::from_reader(BufReader::new(File::open(directory.join(FILE))?.take(MIB)))?;
        let texts = || manifest.shards.iter().map(|shard| &shard.prefix);
        let prefixes =
            Prefixes::new(texts().skip(1).cloned().collect()).map_err(io::Error::other)?;
        if !texts().eq(prefixes.shards().map(|shard| prefixes.text(shard))) {
            return Err(io::Error::other("the shards are listed out of order"));
        }
        Ok((manifest, prefixes))
    }
}
