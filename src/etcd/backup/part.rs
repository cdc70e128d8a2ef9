//! The mark of a snapshot that has only one shard of its cluster: a key in the bucket `cluster`, which etcd ignores.

use std::fmt;

use kontiki_engine::base::ShardId;

use super::ReadAt;
use super::bbolt::{File, FileError};
use super::export::{ExportError, Sink, put};

/// Key of the mark. Its value is the shard and the number of shards, such as `0/3`.
const KEY: &[u8] = b"kontikiShard";

/// Place of a snapshot among those of a cluster with several shards. Displays as the warning about the other shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Shard in the snapshot.
    pub shard: ShardId,
    /// Shards of the cluster.
    pub shard_count: usize,
}

impl Part {
    /// Returns the mark of a file. Ignores it if an etcd has run on the file since: that etcd had all its keys.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn of<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<Option<Part>, FileError> {
        let (mut part, mut is_from_etcd) = (None, false);
        file.bucket("cluster", &mut |key, value| {
            match key {
                KEY => part = Part::parse(value),
                b"clusterVersion" => is_from_etcd = true,
                _ => {}
            }
            Ok::<_, FileError>(())
        })?;
        Ok(part.filter(|_| !is_from_etcd))
    }

    pub(super) fn export(self, sink: &mut impl Sink) -> Result<(), ExportError> {
        let value = format!("{}/{}", self.shard, self.shard_count);
        put(sink, KEY, value.as_bytes())
    }

    fn parse(value: &[u8]) -> Option<Part> {
        let (shard, shard_count) = str::from_utf8(value).ok()?.split_once('/')?;
        Some(Part {
            shard: ShardId(shard.parse().ok()?),
            shard_count: shard_count.parse().ok()?,
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the snapshot lacks the keys of the other shards: it has only shard {} of a cluster with {} shards. \
             `kontiki backup` saves all shards in a directory, which `kontiki restore` accepts",
            self.shard, self.shard_count
        )
    }
}
