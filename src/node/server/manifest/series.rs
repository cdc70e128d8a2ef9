//! A directory of periodic backups, each named by its time in UTC. Must never remove anything with another name.

use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;

use super::Manifest;
use crate::io::clock;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ";

impl Manifest {
    /// Returns the path for a new backup in the directory `series`.
    #[must_use]
    pub fn next_in(series: &Path) -> PathBuf {
        let now = Timestamp::UNIX_EPOCH + clock::wall();
        series.join(now.strftime(NAME_FORMAT).to_string())
    }

    /// Removes the backups before `newest` until `keep` are left, and all incomplete ones before it.
    ///
    /// # Errors
    /// The directory cannot be listed, or a backup cannot be removed.
    pub fn prune(series: &Path, newest: &Path, keep: NonZeroUsize) -> io::Result<()> {
        let is_backup = |name: &str| DateTime::strptime(NAME_FORMAT, name).is_ok();
        let mut complete = Vec::new();
        for entry in series.read_dir()? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name());
            let name = name.to_string_lossy();
            if path.as_path() >= newest || !entry.file_type()?.is_dir() {
                continue;
            }
            if name.strip_suffix(".part").is_some_and(is_backup) {
                fs::remove_dir_all(path)?;
            } else if is_backup(&name) {
                complete.push(path);
            }
        }
        complete.sort();
        for path in complete.iter().rev().skip(keep.get() - 1) {
            // After a crash, a partly removed backup must not look complete.
            let part = path.with_added_extension("part");
            fs::rename(path, &part)?;
            fs::remove_dir_all(part)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the oldest backups and abandoned parts go. The newest backups stay, and so does every other name.
    #[test]
    fn prunes_only_old_backups() {
        let root = tempfile::tempdir().expect("a directory");
        let newest = Manifest::next_in(root.path());
        let gone = [
            "backup-20200101T000000.000Z",
            "backup-20200103T000000.000Z.part",
        ];
        let kept = [
            "backup-20200102T000000.000Z",
            "backup-20190101T000000.000Z.mine",
            "backup-99990101T000000.000Z",
            "backup-1",
            "archive",
        ];
        for name in gone.iter().chain(&kept) {
            fs::create_dir_all(root.path().join(name).join("inner")).expect("made");
        }
        fs::create_dir(&newest).expect("made");
        let two = NonZeroUsize::new(2).expect("not zero");
        Manifest::prune(root.path(), &newest, two).expect("pruned");
        let exists = |name: &&str| root.path().join(name).exists();
        assert!(newest.exists() && kept.iter().all(exists));
        assert_eq!(
            root.path().read_dir().expect("listed").count(),
            kept.len() + 1
        );
    }
}
