//! The directory `damaged`, within those of the log and of the checkpoints: files that a cut has taken out of use.
//!
//! A member cannot know at a cut whether its peers are intact, so these files may be the last copy of some data. They
//! are removed only when a rebuild is complete. Each cut has a numbered directory, because a new log repeats the names
//! of the old one. Blocks: call it on background threads only.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::directory::{self, DirectoryError, exists, explain, make_directory, sync_directory};

const DIRECTORY: &str = "damaged";

/// Moves files of `directory` aside in their order, after a copy of `copied`. Durable.
pub(super) fn set_aside(
    directory: &Path,
    copied: Option<&Path>,
    moved: &[PathBuf],
) -> Result<(), DirectoryError> {
    if copied.is_none() && moved.is_empty() {
        return Ok(());
    }
    let aside = make_next(directory)?;
    if let Some(path) = copied {
        let target = aside.join(path.file_name().unwrap_or_default());
        let copy = fs::copy(path, &target).and_then(|_| File::open(&target)?.sync_all());
        copy.map_err(|source| {
            // Each further attempt would leave another part. The original is unchanged.
            let _ = fs::remove_dir_all(&aside);
            explain(path, "keep a copy of the damaged file", source)
        })?;
    }
    directory::set_aside(directory, moved, &aside)?;
    tracing::warn!(
        "{}: the damaged files are kept here, and only a completed rebuild removes them. Remove them yourself once the \
         data is safe elsewhere",
        aside.display()
    );
    Ok(())
}

/// Removes the files that were set aside in `directory`.
///
/// # Errors
/// [`DirectoryError`].
pub fn discard(directory: &Path) -> Result<(), DirectoryError> {
    directory::remove_directory(&directory.join(DIRECTORY))
}

/// Returns the directories with the files that cuts have set aside in `directory`, the newest first.
///
/// # Errors
/// [`DirectoryError`].
pub fn of_cuts(directory: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let numbered = |number: u32| directory.join(DIRECTORY).join(number.to_string());
    let mut count = 0;
    while exists(&numbered(count + 1))? {
        count += 1;
    }
    Ok((1..=count).rev().map(numbered).collect())
}

fn make_next(directory: &Path) -> Result<PathBuf, DirectoryError> {
    let all = directory.join(DIRECTORY);
    let mut number = 1;
    while exists(&all.join(number.to_string()))? {
        number += 1;
    }
    let next = all.join(number.to_string());
    make_directory(&next)?;
    sync_directory(&all)?;
    sync_directory(directory)?;
    Ok(next)
}
