//! Survey of a log without its state: to judge damage, and for an operator who accepts a cut.
//!
//! Reads files past the page cache, one segment in memory at a time. Blocks, so it runs on background threads or in a
//! process without clients.

use std::path::Path;

use kontiki_engine::base::Index;
use kontiki_engine::raft::Position;
use kontiki_engine::shard::replay::Piece;
use kontiki_engine::wal::damage::RefusalReason;
use kontiki_engine::wal::{
    Checkpoint, Geometry, LogIdentity, Recovered, Recovery, Refusal, SegmentFile, SegmentSequence,
};

use crate::datadir::begun;
use crate::datadir::directory::{DirectoryError, files_in};
use crate::datadir::read::{failed, read_from_disk};

/// Reason why a log cannot be surveyed.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The directory cannot be listed, or a file cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A file is not a segment of this log.
    #[error(transparent)]
    Refused(Refusal),
}

/// Result of a survey.
#[derive(Debug)]
pub struct Survey {
    /// Content and end of the log.
    pub found: Recovered,
    /// First index of the log, if the log begins after the checkpoint's end. The survey then starts there.
    pub begins_late: Option<Index>,
}

/// Surveys the log after a checkpoint at `base`; index zero means none. See [`Checkpoint::led_to`] for `led_to` and
/// [`Recovery::was_cut`] for `was_cut`.
///
/// # Errors
/// [`SurveyError`].
pub fn survey(
    directory: &Path,
    geometry: Geometry,
    identity: LogIdentity,
    (base, led_to): (Position, Index),
    was_cut: bool,
) -> Result<Survey, SurveyError> {
    let checkpoint = (base.index > Index(0)).then_some(Checkpoint {
        term: base.term,
        led_to,
    });
    let mut checked = |piece| drop::<Piece>(piece);
    let first_index = match read_log(
        directory,
        geometry,
        identity,
        (base.index, checkpoint),
        was_cut,
        &mut checked,
    ) {
        Err(SurveyError::Refused(Refusal {
            reason: RefusalReason::BeginsLate { first_index, .. },
            ..
        })) => first_index,
        judged => {
            return Ok(Survey {
                found: judged?,
                begins_late: None,
            });
        }
    };
    let start = Index(first_index.0.saturating_sub(1));
    Ok(Survey {
        found: read_log(
            directory,
            geometry,
            identity,
            (start, None),
            was_cut,
            &mut checked,
        )?,
        begins_late: Some(first_index),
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
    (start, checkpoint): (Index, Option<Checkpoint>),
    was_cut: bool,
    take: &mut dyn FnMut(Piece),
) -> Result<Recovered, SurveyError> {
    let files = segment_files(directory)?;
    let mut recovery =
        Recovery::new(geometry, identity, start, &files).map_err(SurveyError::Refused)?;
    if let Some(checkpoint) = checkpoint {
        recovery.after_checkpoint(checkpoint);
    }
    if was_cut {
        recovery.was_cut();
    }
    if begun::is_marked(directory)? {
        recovery.has_begun();
    }
    let mut bytes = Vec::new();
    while let Some(sequence) = recovery.next_file() {
        let path = directory.join(sequence.file_name());
        read_from_disk(&path, &mut bytes)?;
        recovery
            .segment(&bytes, &mut |found| {
                Piece::new(found).map(|piece| piece.into_iter().for_each(&mut *take))
            })
            .map_err(SurveyError::Refused)?;
    }
    Ok(recovery.finish())
}

/// Returns the files with names of segments, in ascending order.
///
/// # Errors
/// [`SurveyError`].
pub fn segment_files(directory: &Path) -> Result<Vec<SegmentFile>, SurveyError> {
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
