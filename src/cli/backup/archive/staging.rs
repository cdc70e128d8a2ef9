//! The directory in which a restore saves a point. It lies inside the new directory, because that may be a mount point,
//! or the only place that the user may write.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kontiki_datadir::directory::{rename_durably, sync_name};
use kontiki_datadir::private;
use kontiki_node::server::{POINT_DIRECTORY, RestoreError};

use super::file_error;
use super::restore::PointError;

/// Dropping it removes its files, and the directories that were made for it if they are empty.
pub(super) struct Staging {
    pub(super) path: PathBuf,
    /// Innermost first.
    made: Vec<PathBuf>,
}

impl Staging {
    /// `goal` must be empty or missing.
    pub(super) fn create(goal: &Path) -> Result<Staging, PointError> {
        let path = goal.join(POINT_DIRECTORY);
        let has_entries = |mut entries: fs::ReadDir| entries.next().is_some();
        if !path.exists() && goal.read_dir().is_ok_and(has_entries) {
            let path = goal.to_owned();
            return Err(RestoreError::NotEmpty { path }.into());
        }
        let absolute = std::path::absolute(goal).map_err(file_error(goal))?;
        let missing = absolute.ancestors().take_while(|path| !path.exists());
        let made = Vec::from_iter(missing.map(Path::to_owned));
        private::create_dir_all(goal).map_err(file_error(goal))?;
        match private::create_dir(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Err(PointError::Exists(path));
            }
            created => created.map_err(file_error(goal))?,
        }
        let staging = Staging { path, made };
        for directory in &staging.made {
            sync_name(directory).map_err(file_error(directory))?;
        }
        Ok(staging)
    }

    /// Moves the files into the new directory. The manifest comes last, because it makes that a backup.
    pub(super) fn publish(&self) -> Result<(), PointError> {
        let entries = self.path.read_dir().map_err(file_error(&self.path))?;
        let paths = entries.map(|entry| entry.map(|entry| entry.path()));
        let paths = paths.collect::<Result<Vec<_>, _>>();
        let mut paths = paths.map_err(file_error(&self.path))?;
        paths.sort_by_key(|path| path.extension().is_none_or(|extension| extension != "db"));
        for path in paths {
            let target = self
                .path
                .with_file_name(path.file_name().unwrap_or_default());
            rename_durably(&path, &target).map_err(file_error(&target))?;
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Ignore errors: a directory with a result is not empty, and stays.
        drop(fs::remove_dir_all(&self.path));
        drop(self.made.iter().try_for_each(fs::remove_dir));
    }
}
