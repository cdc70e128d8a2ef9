//! The archive of `kontiki backup --follow`: snapshots and segments of changes, in a directory or an S3 bucket.
//!
//! A *timeline* is one unbroken history of all shards. An object is written whole, and only a head is ever changed. A
//! snapshot counts once its manifest exists. So a writer may be killed at any time.
//!
//! ```text
//! restore, listing, retention -> replay, state -> catalog -> name, segment    what the objects are
//!                                                         -> store -> bucket  where they are
//! ```

mod bucket;
mod catalog;
mod listing;
mod name;
mod replay;
mod restore;
mod retention;
mod segment;
mod state;
mod store;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use kontiki_etcd::backup::import::ImportError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::bucket::{BucketError, BucketFlags, default_profile, locate};
pub(crate) use self::catalog::Catalog;
pub(crate) use self::name::{Name, Span};
pub(crate) use self::restore::PointFlags;
use self::segment::Segment;
use self::store::Store;
pub(crate) use self::store::scratch_file;
use crate::changes::{Position, Revision};

/// Bytes of a snapshot in one object.
const PART_BYTES: u64 = 16 << 20;

pub(crate) type Result<T, E = ArchiveError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("another follower writes to this archive: stop it, or choose another target")]
    Taken,
    #[error("{0} is missing")]
    Missing(Name),
    #[error("{0} is damaged, or was written by a newer Kontiki")]
    Damaged(Name),
    #[error("the segments with revisions {first} to {last} of shard {shard} are missing")]
    Gap { shard: u32, first: i64, last: i64 },
    #[error("{0} does not continue the revisions before it: it belongs to another history")]
    Foreign(Name),
    #[error("the snapshot is invalid: {0}")]
    Snapshot(#[from] ImportError),
}

impl ArchiveError {
    /// Returns whether a later attempt may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, ArchiveError::File { .. } | ArchiveError::Bucket(_))
    }
}

/// List of the files of a snapshot. It is written after them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// End of each shard's file, and the number of its parts.
    pub(crate) shards: Vec<(Position, u32)>,
}

pub(crate) struct Archive {
    store: Store,
}

impl Archive {
    /// Reads the settings of a directory, or of `s3://BUCKET/PREFIX`. Makes no request yet.
    pub(crate) fn new(target: &Path, flags: &BucketFlags) -> Result<Archive> {
        let store = Store::new(target, flags)?;
        Ok(Archive { store })
    }

    /// Returns the object with the revisions that follow `position`, or `None` if there are none.
    pub(crate) fn encode_segment(
        timeline: i64,
        position: &Position,
        revisions: Vec<Revision>,
    ) -> Option<(Name, Vec<u8>)> {
        let (first, last) = revisions.first().zip(revisions.last())?;
        let span = Span {
            first: first.number,
            last: last.number,
            seen_ms: last.seen_ms,
        };
        let name = Name::Segment {
            timeline,
            shard: position.shard,
            span,
        };
        let segment = Segment {
            previous: position.recent.back().copied(),
            revisions,
        };
        Some((name, segment.seal(&name.to_string())))
    }

    /// Stores the result of [`Archive::encode_segment`].
    pub(crate) fn write_segment(&self, name: Name, sealed: &[u8]) -> Result<()> {
        self.store.put(&name.to_string(), sealed)
    }

    /// Stores the position that the segments of a shard have reached.
    pub(crate) fn write_head(&self, timeline: i64, position: &Position) -> Result<()> {
        let shard = position.shard;
        self.write_json(Name::Head { timeline, shard }, position)
    }

    /// Stores a part of a shard's snapshot. Returns false if the file ends before that part.
    pub(crate) fn write_part(&self, name: Name, mut file: &File, part: u32) -> Result<bool> {
        let mut bytes = Vec::new();
        file.seek(io::SeekFrom::Start(u64::from(part) * PART_BYTES))
            .and_then(|_| file.take(PART_BYTES).read_to_end(&mut bytes))
            .map_err(file_error(&self.store.scratch_directory()))?;
        if bytes.is_empty() {
            return Ok(false);
        }
        self.write(name, bytes).map(|()| true)
    }

    pub(crate) fn write_json(&self, name: Name, value: &impl Serialize) -> Result<()> {
        let text = serde_json::to_vec(value).expect("numbers and texts always encode");
        self.write(name, text)
    }

    fn write(&self, name: Name, body: Vec<u8>) -> Result<()> {
        let name = name.to_string();
        self.store.put(&name, &segment::seal(&name, body))
    }

    /// Returns the checked content of an object.
    fn read(&self, name: Name) -> Result<Vec<u8>> {
        let text = name.to_string();
        let sealed = self.store.get(&text)?.ok_or(ArchiveError::Missing(name))?;
        segment::unseal(&text, sealed).ok_or(ArchiveError::Damaged(name))
    }

    fn read_json<T: DeserializeOwned>(&self, name: Name) -> Result<T> {
        serde_json::from_slice(&self.read(name)?).map_err(|_| ArchiveError::Damaged(name))
    }

    fn read_manifest(&self, timeline: i64, taken_ms: i64) -> Result<Manifest> {
        let name = Name::Manifest { timeline, taken_ms };
        let manifest: Manifest = self.read_json(name)?;
        let mut shards = (0..).zip(&manifest.shards);
        let is_valid = shards.all(|(shard, (position, _))| position.shard == shard);
        (is_valid && !manifest.shards.is_empty())
            .then_some(manifest)
            .ok_or(ArchiveError::Damaged(name))
    }

    fn read_segment(&self, timeline: i64, shard: u32, span: Span) -> Result<Segment> {
        let name = Name::Segment {
            timeline,
            shard,
            span,
        };
        Segment::decode(self.read(name)?, span.first..=span.last).ok_or(ArchiveError::Damaged(name))
    }

    /// Appends the parts of a shard's snapshot to `file`, which is in `directory`.
    fn read_parts(&self, parts: &[Name], mut file: &File, directory: &Path) -> Result<()> {
        for part in parts {
            let bytes = with_retries(|| self.read(*part))?;
            file.write_all(&bytes).map_err(file_error(directory))?;
        }
        Ok(())
    }

    /// Returns a new file without a name, for a snapshot on its way into the archive.
    pub(crate) fn scratch_file(&self) -> io::Result<File> {
        let directory = self.store.scratch_directory();
        let file = scratch_file(&directory);
        file.map_err(|error| io::Error::other(file_error(&directory)(error)))
    }

    /// Returns the claim that keeps other followers out, or `None` if `is_cancelled` has returned true.
    pub(crate) fn claim(
        &self,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Option<store::Claim<'_>>> {
        self.store.claim(is_cancelled)
    }
}

impl Manifest {
    /// Returns the objects with the file of a shard.
    fn parts(&self, timeline: i64, taken_ms: i64, shard: u32) -> Vec<Name> {
        let count = self.shards.get(shard as usize).map_or(0, |entry| entry.1);
        let name = |part| Name::Part {
            timeline,
            taken_ms,
            shard,
            part,
        };
        (0..count.min(name::PART_COUNT_MAX)).map(name).collect()
    }

    fn all_parts(&self, timeline: i64, taken_ms: i64) -> Vec<Name> {
        let parts = |position: &Position| self.parts(timeline, taken_ms, position.shard);
        self.positions().flat_map(parts).collect()
    }

    fn positions(&self) -> impl Iterator<Item = &Position> {
        self.shards.iter().map(|(position, _)| position)
    }
}

/// Repeats a request after a transient error, so that one lost connection does not end a command.
pub(crate) fn with_retries<T>(request: impl Fn() -> Result<T>) -> Result<T> {
    for pause_ms in [100, 1_000] {
        match request() {
            Err(error) if error.is_transient() => {
                std::thread::park_timeout(std::time::Duration::from_millis(pause_ms));
            }
            result => return result,
        }
    }
    request()
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> ArchiveError {
    |error| ArchiveError::File {
        path: path.to_owned(),
        source: kontiki_node::datadir::directory::permission::explain(path, error),
    }
}
