//! The file `restored` in a data directory: `kontiki restore` has made it, and no member has started on it yet.
//!
//! etcd's runbooks remove only `member` from the old directory, and copy the restored files over the rest. The old log
//! and checkpoints would then bring the old data back. So the first start sets every file aside that the restore did not
//! make. The mark is removed last, so an interrupted start is repeated.

use std::path::{Path, PathBuf};

use kontiki_engine::base::ShardId;
use kontiki_engine::checkpoint::{CheckpointId, Source};
use kontiki_engine::shard::FirstState;

use super::directory::{DataDirectory, DirectoryError, files_in, read_intact_file, set_aside};
use super::identity::{self, Identity, IdentityError};
use super::known;
use super::marks::Mark;

/// Prefix of the directories with the old files, within those of the log and of the checkpoints.
const ASIDE: &str = "before-restore-";

/// Returns whether the directory is marked, and has the log of an older member.
pub fn has_leftovers(directory: &DataDirectory) -> Result<bool, DirectoryError> {
    let log = directory.log_path(ShardId::ROOT);
    Ok(Mark::RESTORED.is_set(directory.path())? && Mark::BEGUN.is_set(&log)?)
}

/// Sets the files of an older member aside, if the directory is marked.
pub fn set_leftovers_aside(
    directory: &DataDirectory,
    identity: &Identity,
) -> Result<(), IdentityError> {
    let Some(marked) = read_intact_file(&Mark::RESTORED.path(directory.path()))? else {
        return Ok(());
    };
    // `--force-new-cluster` may have replaced the restored member.
    if marked == identity.incarnation.to_string().as_bytes() {
        for log in identity
            .prefixes
            .shards()
            .map(|shard| directory.log_path(shard))
        {
            identity::check_owner(&log, identity.incarnation)?;
            if identity::has_segment_of(&log, identity.incarnation)? {
                return Err(IdentityError::RestoredTwice { path: log });
            }
        }
        let aside = format!("{ASIDE}{}", identity.incarnation);
        let checkpoint = CheckpointId::file_name(FirstState::POSITION.index, Source::Member);
        for shard in identity.prefixes.shards() {
            let log = directory.log_path(shard);
            let kept = [Mark::OWNER.path(&log), log.join(known::FILE)];
            keep_only(&log, &kept, &aside)?;
            let checkpoints = directory.checkpoint_directory(shard)?;
            keep_only(&checkpoints, &[checkpoints.join(&checkpoint)], &aside)?;
        }
    }
    Ok(Mark::RESTORED.remove(directory.path())?)
}

fn keep_only(directory: &Path, kept: &[PathBuf], aside: &str) -> Result<(), DirectoryError> {
    let aside = directory.join(aside);
    let mut leftovers = files_in(directory)?;
    leftovers.retain(|path| !kept.contains(path));
    if leftovers.is_empty() {
        return Ok(());
    }
    set_aside(directory, &leftovers, &aside)?;
    tracing::warn!(
        "{}: files from before the restore were moved here; remove this directory when you no longer need them",
        aside.display()
    );
    Ok(())
}
