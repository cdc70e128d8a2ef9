//! Repairs before a start: of the identity file, and of a log directory that is gone as a whole.
//!
//! A member must never have two logs. It would forget its votes when it went back to the older one. So a new log is begun only
//! if the old one was in the data directory itself, and not on a disk that may be mounted again.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kontiki_datadir::directory::{DataDirectory, DirectoryError, exists};
use kontiki_datadir::identity::{self, Identity};
use kontiki_datadir::marks::Mark;
use kontiki_engine::base::ShardId;

use super::ServerError;

/// Content of [`Mark::LOG_PLACE`] for a log in the data directory.
const INSIDE: &[u8] = b"inside\n";

/// Returns the directory of the log, in which recovery will notice a loss.
pub(super) fn log_directory(
    directory: &DataDirectory,
    shard: ShardId,
) -> Result<PathBuf, ServerError> {
    let inside = directory.default_log_path(shard);
    if let Some(apart) = directory.wal_dir()
        && Mark::REPLACEMENT.is_set(&inside)?
    {
        return Err(ServerError::TwoLogs {
            inside,
            apart: apart.to_owned(),
        });
    }
    let is_lost = directory.wal_dir().is_none() && !exists(&inside)? && was_inside(directory)?;
    let log = directory.log_directory(shard)?;
    identity::restore_from_copy(directory, &log)?;
    if is_lost
        && let Some(identity) = identity::load(directory)?
        && !identity.began_alone()
    {
        tracing::error!(
            "{}: the log is missing; rebuilding it from the other members",
            log.display()
        );
        Mark::BEGUN.set(&log)?;
        Mark::REPLACEMENT.set(&log)?;
        // Last: without it the member does not start.
        identity::store_owner(&log, identity.incarnation)?;
    }
    Ok(log)
}

/// Stores what later repairs need. A full disk must not stop a start, so errors only warn where that is safe.
pub(super) fn prepare(directory: &DataDirectory, identity: &Identity) -> Result<(), ServerError> {
    let own = directory.path().canonicalize().ok();
    let is_inside = identity.prefixes.shards().all(|shard| {
        let log = directory.log_path(shard);
        own.as_ref()
            .zip(log.canonicalize().ok())
            .is_some_and(|(own, real)| real.starts_with(own))
            && log == directory.default_log_path(shard)
            && device(&log) == device(directory.path())
    });
    let mut stored = identity::keep_copy(directory, identity);
    match (
        Mark::LOG_PLACE.read(directory.path())?.as_deref(),
        is_inside,
    ) {
        // An unreadable mark is empty, and may say "inside" at a later start.
        (Some(INSIDE | []), false) => Mark::LOG_PLACE.write(directory.path(), b"apart\n")?,
        (Some(INSIDE), true) | (_, false) => {}
        (_, true) => stored = stored.and(Mark::LOG_PLACE.write(directory.path(), INSIDE)),
    }
    if let Err(error) = stored {
        tracing::warn!("{error}");
    }
    Ok(())
}

fn was_inside(directory: &DataDirectory) -> Result<bool, DirectoryError> {
    Ok(Mark::LOG_PLACE.read(directory.path())?.as_deref() == Some(INSIDE))
}

fn device(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}
