//! Loading the newest intact checkpoint of a directory.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::{CHECKPOINT_BLOCK_BYTES, SLICE_STEPS_MAX};
use kontiki_engine::base::{ClusterId, Index, ShardId};
use kontiki_engine::checkpoint::{CheckpointError, CheckpointId, Reader, Restored, Source};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::Thresholds;
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::restart::Checkpoints;
use kontiki_runtime::io::{heap, memory_budget};

use crate::directory::{DirectoryError, failed, files_in};
use crate::media::is_media_error;
use crate::read::read_ahead;

/// Returns the checkpoints of a directory, the newest first. Of two at one index, the received one comes first, because
/// it promises less about the log.
///
/// # Errors
/// The directory cannot be listed.
pub fn checkpoints_in(directory: &Path) -> Result<Vec<(Index, Source, PathBuf)>, DirectoryError> {
    let named = |path: PathBuf| {
        let name = path.file_name()?.to_str()?;
        let (index, source) = CheckpointId::from_file_name(name)?;
        Some((index, source, path))
    };
    let mut found: Vec<_> = files_in(directory)?.into_iter().filter_map(named).collect();
    found.sort_by_key(|&(index, source, _)| std::cmp::Reverse((index, source)));
    Ok(found)
}

/// Reason why a checkpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("cannot read the checkpoint: {0}")]
    Io(#[from] io::Error),
    /// The content is damaged.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The content has another index than the name.
    #[error("the file name does not match its contents, the checkpoint at index {found}")]
    Renamed {
        /// Index of the content.
        found: Index,
    },
    /// The content contradicts the record of the directory.
    #[error("the checkpoint comes from another restore, or from another cluster with the same id")]
    OtherHistory,
}

/// Checkpoint that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct Unusable {
    /// The file.
    pub path: PathBuf,
    /// Index in the name.
    pub index: Index,
    /// Origin in the name.
    pub origin: Source,
    /// Reason.
    pub source: FileError,
}

/// Result of [`load_newest`].
#[derive(Debug, Default)]
pub struct Loaded {
    /// State of the newest intact checkpoint.
    pub restored: Option<Restored>,
    /// Record of that checkpoint alone.
    pub held: Option<Held>,
    /// Origin of that checkpoint.
    pub source: Source,
    /// Highest index, up to that checkpoint's, to which the log once led ([`kontiki_engine::wal::Checkpoint::led_to`]). Taken
    /// from the names of this member's own checkpoints, damaged or not.
    pub led_to: Index,
    /// Newer checkpoints that cannot be used, the newest first.
    pub unusable: Vec<Unusable>,
}

impl Loaded {
    /// Returns what the decisions of a start need to know.
    #[must_use]
    pub fn checkpoints(&self) -> Checkpoints {
        let corrupt = self.unusable.iter();
        Checkpoints {
            intact: self.restored.as_ref().map(|restored| restored.origin.id()),
            led_to: self.led_to,
            corrupt: corrupt.map(|file| (file.index, file.origin)).collect(),
        }
    }
}

/// Loads the newest intact checkpoint that agrees with the record `held`. Blocks while it reads the files.
///
/// # Errors
/// The directory cannot be listed, or a read fails for another reason than lost data.
pub fn load_newest(
    directory: &Path,
    cluster: ClusterId,
    shard: ShardId,
    held: &Held,
) -> Result<Loaded, DirectoryError> {
    let mut loaded = Loaded::default();
    let found = checkpoints_in(directory)?;
    let own = |&(index, source, _): &(Index, Source, _)| (source == Source::Log).then_some(index);
    let own: Vec<Index> = found.iter().filter_map(own).collect();
    for (index, origin, path) in found {
        match load(&path, index, (cluster, shard), held) {
            Ok((restored, held)) => {
                (loaded.restored, loaded.held) = (Some(restored), held);
                loaded.source = origin;
                let led_to = own.into_iter().find(|&own| own <= index);
                loaded.led_to = led_to.unwrap_or_default();
                break;
            }
            Err(FileError::Io(source)) if !is_media_error(&source) => {
                return Err(failed(&path, "read the file", source));
            }
            Err(source) => loaded.unusable.push(Unusable {
                path,
                index,
                origin,
                source,
            }),
        }
    }
    Ok(loaded)
}

fn load(
    path: &Path,
    index: Index,
    (cluster, shard): (ClusterId, ShardId),
    held: &Held,
) -> Result<(Restored, Option<Held>), FileError> {
    let mut reader = Reader::new(cluster, shard);
    read_ahead(path, |piece| {
        // The file may come from a member with more memory.
        reader
            .note_memory(Thresholds::of(memory_budget::bytes()).with_use(heap::allocated_bytes()));
        while reader.pack(&mut Steps::new(SLICE_STEPS_MAX)) {}
        piece
            .chunks(CHECKPOINT_BLOCK_BYTES)
            .try_for_each(|block| reader.push(block).map_err(FileError::from))
    })?;
    let restored = reader.finish()?;
    let found = restored.origin.mark.index;
    if found != index {
        return Err(FileError::Renamed { found });
    }
    let own = Held::of_checkpoint(&restored);
    if own.is_some_and(|own| own.contradicts(held)) {
        return Err(FileError::OtherHistory);
    }
    Ok((restored, own))
}
