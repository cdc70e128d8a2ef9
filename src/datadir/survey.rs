//! Reading of a log's directory: its listing, and its segments one at a time, past the page cache.
//!
//! Blocks, so it runs on background threads or in a process without clients.

use std::path::Path;

use kontiki_engine::base::Index;
use kontiki_engine::shard::replay::Piece;
use kontiki_engine::shard::restart::LogFiles;
use kontiki_engine::wal::{
    Checkpoint, Geometry, LogIdentity, Recovered, Recovery, Refusal, SegmentFile, SegmentSequence,
};

use crate::directory::{DirectoryError, failed, files_in};
use crate::last_commit;
use crate::marks::Mark;
use crate::read::read_segment;

/// Reason why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The directory cannot be listed, or a file cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A file is not a segment of this log.
    #[error(transparent)]
    Refused(Refusal),
}

/// Lists a log's directory.
///
/// # Errors
/// [`DirectoryError`].
pub fn log_files(
    directory: &Path,
    geometry: Geometry,
    identity: LogIdentity,
) -> Result<LogFiles, DirectoryError> {
    Ok(LogFiles {
        geometry,
        identity,
        segments: segment_files(directory)?,
        has_begun: Mark::BEGUN.is_set(directory)?,
        note: last_commit::load(directory)?,
    })
}

/// Reads the whole log behind an index, and hands on what it holds.
///
/// # Errors
/// [`SurveyError`].
pub fn read_log(
    directory: &Path,
    geometry: Geometry,
    identity: LogIdentity,
    start: (Index, Option<Checkpoint>),
    was_cut: bool,
    take: &mut dyn FnMut(Piece),
) -> Result<Recovered, SurveyError> {
    let recovery = log_files(directory, geometry, identity)?.reader(start, was_cut);
    let recovery = recovery.map_err(SurveyError::Refused)?;
    read_segments(directory, recovery, take)?.map_err(SurveyError::Refused)
}

/// Feeds the segments to `recovery`, and hands on what they hold. Returns the result of the recovery.
///
/// # Errors
/// A file cannot be read.
pub fn read_segments(
    directory: &Path,
    mut recovery: Recovery,
    take: &mut dyn FnMut(Piece),
) -> Result<Result<Recovered, Refusal>, DirectoryError> {
    while let Some(sequence) = recovery.next_file() {
        let result = read_segment(&directory.join(sequence.file_name()), |file| {
            recovery.segment_from(file, &mut |found| {
                Piece::new(found).map(|piece| piece.into_iter().for_each(&mut *take))
            })
        })?;
        if let Err(refusal) = result {
            return Ok(Err(refusal));
        }
    }
    Ok(Ok(recovery.finish()))
}

/// Returns the files with names of segments, in ascending order.
///
/// # Errors
/// [`DirectoryError`].
pub fn segment_files(directory: &Path) -> Result<Vec<SegmentFile>, DirectoryError> {
    let mut files = Vec::new();
    for path in files_in(directory)? {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(sequence) = name.and_then(SegmentSequence::from_file_name) else {
            continue;
        };
        let size_bytes = path
            .metadata()
            .map_err(|source| failed(&path, "read the size of the file", source))?
            .len();
        files.push(SegmentFile {
            sequence,
            size_bytes,
        });
    }
    files.sort_by_key(|file| file.sequence);
    Ok(files)
}
