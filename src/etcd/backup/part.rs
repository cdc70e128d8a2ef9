//! The mark of a snapshot that has only one shard of its cluster: keys in the bucket `cluster`, which etcd ignores.

use std::fmt;

use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::SHARDS_MAX;

use super::ReadAt;
use super::bbolt::{File, FileError};
use super::buckets::{Sink, put};

/// Key of the mark. Its value is the shard and the number of shards, such as `0/3`.
const KEY: &[u8] = b"kontikiShard";
/// Key of [`Part::prefixes`], as a JSON array.
const PREFIXES_KEY: &[u8] = b"kontikiShardPrefixes";
/// Key of [`Part::has_root_auth`], with an empty value.
const ROOT_AUTH_KEY: &[u8] = b"kontikiShardUsers";

/// Place of a snapshot among those of a cluster with several shards. Displays as a text about the missing shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Shard in the snapshot.
    pub shard: ShardId,
    /// Shards of the cluster.
    pub shard_count: usize,
    /// Prefixes of the shards from 1 on. Snapshots of earlier versions have none.
    pub prefixes: Vec<String>,
    /// Whether the snapshot of a prefix shard has the root shard's users and roles. Those of earlier versions lack them.
    pub has_root_auth: bool,
}

impl Part {
    /// Returns the mark for a shard of a cluster with these prefixes. `None` if there is no other shard.
    #[must_use]
    pub fn new(shard: ShardId, prefixes: &[String], has_root_auth: bool) -> Option<Part> {
        (!prefixes.is_empty()).then(|| Part {
            shard,
            shard_count: prefixes.len() + 1,
            prefixes: prefixes.to_vec(),
            has_root_auth,
        })
    }

    /// Returns the mark of a file. Ignores it if an etcd has run on the file since: that etcd had all its keys.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn of<R: ReadAt + ?Sized>(file: &File<'_, R>) -> Result<Option<Part>, FileError> {
        let (mut part, mut prefixes, mut is_from_etcd) = (None, Vec::new(), false);
        let mut has_root_auth = false;
        file.bucket("cluster", &mut |key, value| {
            match key {
                KEY => part = Part::parse(value),
                PREFIXES_KEY => prefixes = serde_json::from_slice(value).unwrap_or_default(),
                ROOT_AUTH_KEY => has_root_auth = true,
                b"clusterVersion" => is_from_etcd = true,
                _ => {}
            }
            Ok::<_, FileError>(())
        })?;
        Ok(part.filter(|_| !is_from_etcd).map(|part| Part {
            prefixes,
            has_root_auth,
            ..part
        }))
    }

    /// Returns whether the mark fits this shard of a cluster with these prefixes.
    #[must_use]
    pub fn is_shard_of(&self, shard: ShardId, prefixes: &[String]) -> bool {
        (self.shard, self.shard_count) == (shard, prefixes.len() + 1)
            && (self.prefixes.is_empty() || self.prefixes == prefixes)
    }

    pub(super) fn export(&self, sink: &mut impl Sink) {
        let value = format!("{}/{}", self.shard, self.shard_count);
        put(sink, KEY, value.as_bytes());
        let prefixes = serde_json::to_vec(&self.prefixes).expect("texts always encode");
        put(sink, PREFIXES_KEY, &prefixes);
        if self.has_root_auth {
            put(sink, ROOT_AUTH_KEY, &[]);
        }
    }

    fn parse(value: &[u8]) -> Option<Part> {
        let (shard, shard_count) = str::from_utf8(value).ok()?.split_once('/')?;
        Some(Part {
            shard: ShardId(shard.parse().ok()?),
            shard_count: shard_count.parse().ok()?,
            prefixes: Vec::new(),
            has_root_auth: false,
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |shard: usize| match shard.checked_sub(1).map(|index| self.prefixes.get(index)) {
            None => "shard 0 (all keys outside the prefixes)".to_owned(),
            Some(Some(prefix)) => format!("shard {shard} ({prefix:?})"),
            Some(None) => format!("shard {shard}"),
        };
        let others =
            (0..self.shard_count.min(SHARDS_MAX)).filter(|shard| *shard != self.shard.place());
        write!(
            f,
            "the snapshot lacks the keys of the other shards: it has only shard {} of a cluster with {} shards. \
             Missing: {}. `kontiki backup` saves all shards in a directory, which `kontiki restore` accepts",
            self.shard,
            self.shard_count,
            Vec::from_iter(others.map(name)).join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a mark without prefixes names the missing shards by number, and an invalid count gives a bounded text.
    #[test]
    fn marks_without_prefixes() {
        let text = |mark: &[u8]| Part::parse(mark).expect("a mark").to_string();
        assert!(text(b"0/3").contains("Missing: shard 1, shard 2."));
        assert!(text(b"0/99999999999").contains("shard 31."));
    }
}
