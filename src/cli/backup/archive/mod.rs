//! The archive of `kontiki backup --follow`: snapshots and segments of changes, in a directory or an S3 bucket.
//!
//! A *timeline* is one unbroken history of all shards. An object is written whole and read back. Only the heads and the
//! index are ever changed. A snapshot counts once its manifest exists. So a writer may be killed at any time.
//!
//! ```text
//! restore, listing, verify -> newest, replay, state, users -> catalog -> index, name, segment, trees    what the objects are
//! reader                   -> replay, excerpt
//! retention, check                                                    -> store -> bucket                where they are
//! ```

mod bucket;
mod catalog;
mod check;
mod compression;
mod excerpt;
mod index;
pub(crate) mod listing;
mod name;
mod newest;
mod reader;
mod replay;
mod restore;
mod retention;
mod segment;
mod staging;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod trees;
mod users;
mod verify;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use kontiki_client::Retry;
use kontiki_datadir::checkpoint::PacedFile;
use kontiki_datadir::paced_writer::PacedWriter;
use kontiki_etcd::backup::bbolt;
use kontiki_etcd::backup::import::ImportError;
use prost::Message as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::bucket::{BucketError, BucketFlags, default_profile, locate};
pub(crate) use self::catalog::{Catalog, Tail};
pub(crate) use self::check::Check;
pub(crate) use self::index::{Index, UserChange, Users};
pub(crate) use self::name::{Name, Span, TreeStep};
pub(crate) use self::reader::Reader;
pub(crate) use self::replay::Goal;
pub(crate) use self::restore::{PointFlags, parse_time};
pub(crate) use self::retention::Removal;
use self::segment::{Form, Segment};
pub(crate) use self::store::RENEWAL_INTERVAL;
use self::store::Store;
pub(crate) use self::trees::{TREE_BYTES_MAX, Tree, TreeMark};
use self::users::Doubt;
use crate::changes::snapshot::V2_INDEX_FIRST;
use crate::changes::{Position, Revision, numbers_text, time_text};

/// Bytes of a snapshot in one object.
const PART_BYTES: u64 = 16 << 20;

pub(crate) type Result<T, E = ArchiveError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("another backup process writes to this archive: stop it, or choose another target")]
    Taken,
    #[error("{} is on another file system than at the start: mount the archive, and start the backup process again", .0.display())]
    Unmounted(PathBuf),
    #[error(
        "{0}. Start the backup process again, so that it reads the current S3 credentials and CAs"
    )]
    StaleSecret(Box<BucketError>),
    #[error("{0} is missing")]
    Missing(Name),
    #[error("{0} is damaged, or was written by a newer Kontiki")]
    Damaged(Name),
    #[error("the segments with revisions {first} to {last} of shard {shard} are missing")]
    Gap { shard: u32, first: i64, last: i64 },
    #[error("the v2 tree that follows the one of {} is missing", time_text(*.0))]
    TreeGap(i64),
    #[error("{0} does not continue the revisions before it: it belongs to another history")]
    Foreign(Name),
    #[error("the snapshot is invalid: {0}")]
    Snapshot(#[from] ImportError),
    #[error("{0} begins an invalid snapshot: {1}")]
    Invalid(Name, Box<ImportError>),
    #[error("the snapshot of {} cannot be used, and may have had other users", time_text(*.0))]
    Unusable(i64),
    #[error(
        "the users of the newest point are unknown: {doubt}. Pass {last_known}--accept-earlier-users for all stored \
         writes with the earlier users{}",
        if *has_auth { "" } else { ", with authentication off" }
    )]
    UnknownUsers {
        doubt: Doubt,
        last_known: String,
        has_auth: bool,
    },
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
    /// `None` if the backup process was too old to watch the users. Such a backup process has written no index either.
    pub(crate) users: Option<Users>,
    /// Id of the first of the timelines that seem to have this history. Stands in for a missing history id.
    pub(crate) lineage: Option<i64>,
    /// `None` if the backup process was too old to store v2 trees.
    pub(crate) v2_index: Option<u64>,
}

/// End of the stored segments of a shard. An older Kontiki reads and writes only the position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    #[serde(flatten)]
    pub(crate) position: Position,
    /// Time of the last successful check of the users.
    #[serde(default)]
    pub(crate) users_checked_ms: i64,
    #[serde(default)]
    pub(crate) tree: TreeMark,
}

pub(crate) struct Archive {
    store: Store,
    /// Held while the index is read and written again.
    updating: Mutex<()>,
}

impl Archive {
    /// Reads the settings of a directory, or of `s3://BUCKET/PREFIX`. Makes no request yet.
    pub(crate) fn new(target: &Path, flags: &BucketFlags) -> Result<Archive> {
        Ok(Archive {
            store: Store::new(target, flags)?,
            updating: Mutex::default(),
        })
    }

    /// Returns the object with the revisions that follow `position`, or `None` if there are none.
    pub(crate) fn encode_segment(
        timeline: i64,
        position: &Position,
        revisions: Vec<Revision>,
        users_checked_ms: i64,
        users_version: u64,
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
            users_checked_ms,
            users_version,
        };
        Some((name, compression::seal(name, &segment.encode_to_vec())))
    }

    /// Stores an object, such as the result of [`Archive::encode_segment`], and reads it back.
    pub(crate) fn write_sealed(&self, name: Name, sealed: &[u8]) -> Result<()> {
        self.store.put(&name.to_string(), sealed)?;
        self.read_object(name)
    }

    /// Returns whether a head is worth its write after each segment. In a bucket it would double the stored versions.
    pub(crate) fn has_cheap_heads(&self) -> bool {
        matches!(self.store, Store::Directory(_))
    }

    /// Stores the position that the segments of a shard have reached.
    pub(crate) fn write_head(&self, timeline: i64, head: &Head) -> Result<()> {
        let shard = head.position.shard;
        self.write_json(Name::Head { timeline, shard }, head)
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
        self.write_sealed(name, &compression::seal(name, &bytes))?;
        Ok(true)
    }

    pub(crate) fn write_json(&self, name: Name, value: &impl Serialize) -> Result<()> {
        let text = serde_json::to_vec(value).expect("numbers and texts always encode");
        self.write_sealed(name, &segment::seal(&name.to_string(), Form::Plain, text))
    }

    /// Reads and decodes an object as a restore does.
    fn read_object(&self, name: Name) -> Result<()> {
        match name {
            Name::Manifest { timeline, taken_ms } => {
                self.read_manifest(timeline, taken_ms).map(drop)
            }
            Name::Head { .. } => self.read_json::<Head>(name).map(drop),
            Name::Part { .. } => self.read(name).map(drop),
            Name::Segment {
                timeline,
                shard,
                span,
            } => self.read_segment(timeline, shard, span).map(drop),
            Name::Tree { timeline, step } => self.read_tree(timeline, step).map(drop),
            Name::Index => self.read_json::<Index>(name).map(drop),
        }
    }

    /// Returns the checked content of an object.
    fn read(&self, name: Name) -> Result<Vec<u8>> {
        let sealed = self.store.get(&name.to_string())?;
        let sealed = sealed.ok_or(ArchiveError::Missing(name))?;
        compression::unseal(name, sealed).ok_or(ArchiveError::Damaged(name))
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

    /// Joins the parts of a shard's snapshot in a file without a name, in `directory`.
    fn download(&self, parts: &[Name], directory: &Path) -> Result<PacedFile> {
        let file = tempfile::tempfile_in(directory).map_err(file_error(directory))?;
        let mut writer = PacedWriter::new(&file);
        for part in parts {
            let bytes = with_retries(|| self.read(*part))?;
            writer.write_all(&bytes).map_err(file_error(directory))?;
        }
        Ok(PacedFile(file))
    }

    /// Returns a new file without a name, for a snapshot on its way into the archive.
    pub(crate) fn scratch_file(&self) -> io::Result<File> {
        let directory = self.store.scratch_directory();
        let file = tempfile::tempfile_in(&directory);
        file.map_err(|error| io::Error::other(file_error(&directory)(error)))
    }

    /// Returns the claim that keeps other backup processes out, or `None` if `is_cancelled` has returned true.
    pub(crate) fn claim(
        &self,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Option<store::Claim<'_>>> {
        self.store.claim(is_cancelled)
    }
}

impl Manifest {
    /// Returns the time at which the snapshot was requested. It has every earlier change of the users.
    pub(crate) fn begun_ms(&self) -> i64 {
        self.positions().next().map_or(0, |root| root.current_ms)
    }

    /// Returns a lower bound of the index of the snapshot's v2 tree.
    fn tree_index(&self) -> u64 {
        self.v2_index.unwrap_or(V2_INDEX_FIRST)
    }

    fn history(&self) -> Option<NonZeroU64> {
        self.positions().next()?.history
    }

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

pub(crate) fn open_snapshot(file: &PacedFile) -> Result<bbolt::File<'_, PacedFile>> {
    let found = file.0.metadata();
    let size_bytes = found
        .map_err(file_error(Path::new("a temporary file")))?
        .len();
    Ok(bbolt::File::open(file, size_bytes).map_err(ImportError::from)?)
}

/// Joins the revisions of all shards, as `--to-revision` takes them.
pub(crate) fn revisions_text(positions: &[Position]) -> String {
    numbers_text(positions.iter().map(|position| position.revision))
}

/// Repeats a read of a directory after an error, because it may be on a network. A bucket retries each request itself.
pub(crate) fn with_retries<T>(request: impl Fn() -> Result<T>) -> Result<T> {
    let retry = Retry::every(Duration::from_millis(100)).growing(10, Duration::from_secs(1));
    let is_of_file = |error: &_| matches!(error, ArchiveError::File { .. });
    retry.times(2).run(is_of_file, request)
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> ArchiveError {
    |error| ArchiveError::File {
        path: path.to_owned(),
        source: kontiki_host::permission::explain(path, error),
    }
}
