//! A directory of periodic backups, each named by its time in UTC. Must never remove anything with another name,
//! or a backup of another or an unknown history: an empty cluster may have taken the place and the id of a lost one.

use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;

use super::{HISTORY_FILE, Manifest};
use crate::io::clock;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ";

impl Manifest {
    /// Returns the path for a new backup in the directory `series`.
    #[must_use]
    pub fn next_in(series: &Path) -> PathBuf {
        let now = Timestamp::UNIX_EPOCH + clock::wall();
        series.join(now.strftime(NAME_FORMAT).to_string())
    }

    /// Removes the backups with the history of `newest` until `keep` are left, and all incomplete ones before it.
    /// Returns the names of the older backups with another or an unknown history, oldest first.
    ///
    /// # Errors
    /// The directory cannot be listed, or a backup cannot be removed.
    pub fn prune(series: &Path, newest: &Path, keep: NonZeroUsize) -> io::Result<Vec<String>> {
        let is_backup = |name: &str| DateTime::strptime(NAME_FORMAT, name).is_ok();
        let (history, mut complete, mut others) = (history_of(newest)?, Vec::new(), Vec::new());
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
                if history.is_some() && history_of(&path)? == history {
                    complete.push(path);
                } else {
                    others.push(name.into_owned());
                }
            }
        }
        complete.sort();
        for path in complete.iter().rev().skip(keep.get() - 1) {
            // After a crash, a partly removed backup must not look complete.
            let part = path.with_added_extension("part");
            fs::rename(path, &part)?;
            fs::remove_dir_all(part)?;
        }
        others.sort();
        Ok(others)
    }
}

fn history_of(backup: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(backup.join(HISTORY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        label => label.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the oldest backups and abandoned parts go. The newest backups stay, and so do every other name and
    /// the backups of another or an unknown history. Two unknown histories are not equal.
    #[test]
    fn prunes_only_old_backups() {
        let root = tempfile::tempdir().expect("a directory");
        let newest = Manifest::next_in(root.path());
        let label = |backup: &Path, id| fs::write(backup.join(HISTORY_FILE), id).expect("written");
        let gone = [
            "backup-20200101T000000.000Z",
            "backup-20200103T000000.000Z.part",
        ];
        let (foreign, unknown) = ("backup-20180101T000000.000Z", "backup-20170101T000000.000Z");
        let kept = [
            foreign,
            unknown,
            "backup-20200102T000000.000Z",
            "backup-20190101T000000.000Z.mine",
            "backup-99990101T000000.000Z",
            "backup-1",
            "archive",
        ];
        for name in gone.iter().chain(&kept) {
            fs::create_dir_all(root.path().join(name).join("inner")).expect("made");
            if *name != unknown {
                label(
                    &root.path().join(name),
                    if *name == foreign { "2" } else { "1" },
                );
            }
        }
        fs::create_dir(&newest).expect("made");
        let others = Manifest::prune(root.path(), &newest, NonZeroUsize::MIN).expect("pruned");
        assert_eq!(others, [unknown, foreign, gone[0], kept[2]]);
        label(&newest, "1");
        let two = NonZeroUsize::new(2).expect("not zero");
        let others = Manifest::prune(root.path(), &newest, two).expect("pruned");
        assert_eq!(others, [unknown, foreign]);
        let exists = |name: &&str| root.path().join(name).exists();
        assert!(newest.exists() && kept.iter().all(exists));
        assert_eq!(
            root.path().read_dir().expect("listed").count(),
            kept.len() + 1
        );
    }
}
