//! The file `restored` in a data directory: `kontiki restore` has made it, and no member has started on it yet.
//!
//! etcd's runbooks remove only `member` from the old directory, and copy the restored files over the rest. The old log
//! and checkpoints would then bring the old data back. So the first start sets every file aside that the restore did not
//! make. The mark is removed last, so an interrupted start is repeated.

use std::path::Path;

use kontiki_engine::base::Incarnation;
use kontiki_engine::checkpoint::{CheckpointId, Source};
use kontiki_engine::shard::FirstState;

use super::begun;
use super::directory::{
    DataDirectory, DirectoryError, exists, explain, files_in, make_directory, replace_file,
    sync_directory,
};
use super::identity::{self, Identity, IdentityError};
use super::known;

const FILE: &str = "restored";
/// Prefix of the directories with the old files, within those of the log and of the checkpoints.
const ASIDE: &str = "before-restore-";

/// Marks a directory as restored.
pub fn mark(directory: &DataDirectory, incarnation: Incarnation) -> Result<(), DirectoryError> {
    replace_file(
        &directory.path().join(FILE),
        incarnation.to_string().as_bytes(),
    )
}

/// Returns whether the directory is marked, and has the log of an older member.
pub fn has_leftovers(
    directory: &DataDirectory,
    log_directory: &Path,
) -> Result<bool, DirectoryError> {
    Ok(exists(&directory.path().join(FILE))? && begun::is_marked(log_directory)?)
}

/// Sets the files of an older member aside, if the directory is marked.
pub fn set_leftovers_aside(
    directory: &DataDirectory,
    logs: &DataDirectory,
    identity: &Identity,
) -> Result<(), IdentityError> {
    let mark = directory.path().join(FILE);
    let marked = match std::fs::read(&mark) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|source| explain(&mark, "read the file", source))?,
    };
    // `--force-new-cluster` may have replaced the restored member.
    if marked == identity.incarnation.to_string().as_bytes() {
        for log in identity.prefixes.shards().map(|shard| logs.log_path(shard)) {
            identity::check_owner(&log, identity.incarnation)?;
            if identity::has_segment_of(&log, identity.incarnation)? {
                return Err(IdentityError::RestoredTwice { path: log });
            }
        }
        let aside = format!("{ASIDE}{}", identity.incarnation);
        let checkpoint = CheckpointId::file_name(FirstState::POSITION.index, Source::Member);
        for shard in identity.prefixes.shards() {
            keep_only(
                &logs.log_path(shard),
                &[identity::OWNER, known::FILE],
                &aside,
            )?;
            keep_only(
                &directory.checkpoint_directory(shard)?,
                &[&checkpoint],
                &aside,
            )?;
        }
    }
    Ok(unmark(directory)?)
}

/// Removes the mark durably.
pub fn unmark(directory: &DataDirectory) -> Result<(), DirectoryError> {
    let mark = directory.path().join(FILE);
    std::fs::remove_file(&mark).map_err(|source| explain(&mark, "remove the file", source))?;
    sync_directory(directory.path())
}

fn keep_only(directory: &Path, kept: &[&str], aside: &str) -> Result<(), DirectoryError> {
    let aside = directory.join(aside);
    let mut leftovers = files_in(directory)?;
    leftovers.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !kept.contains(&&*name) && !name.starts_with(ASIDE)
    });
    if leftovers.is_empty() {
        return Ok(());
    }
    make_directory(&aside)?;
    for path in leftovers {
        std::fs::rename(&path, aside.join(path.file_name().unwrap_or_default()))
            .map_err(|source| explain(&path, "move the file", source))?;
    }
    sync_directory(&aside)?;
    sync_directory(directory)?;
    tracing::warn!(
        "{}: files from before the restore were moved here; remove this directory when you no longer need them",
        aside.display()
    );
    Ok(())
}
