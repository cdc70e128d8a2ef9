//! A directory of periodic backups, each named by its time in UTC. Must never remove anything with another name,
//! or a backup of another cluster: an empty cluster may have taken the place of a lost one.

use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use kontiki_engine::base::ClusterId;

use super::Manifest;
use crate::datadir::directory::{DirectoryError, replace_file};
use crate::io::clock;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%S%.3fZ";
/// File in a backup with the id of its cluster. Released versions reject a further field in the manifest.
const CLUSTER: &str = "cluster-id";

impl Manifest {
    /// Returns the path for a new backup in the directory `series`.
    #[must_use]
    pub fn next_in(series: &Path) -> PathBuf {
        let now = Timestamp::UNIX_EPOCH + clock::wall();
        series.join(now.strftime(NAME_FORMAT).to_string())
    }

    /// Notes in a backup of a series which cluster it is from.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn label(backup: &Path, cluster: ClusterId) -> Result<(), DirectoryError> {
        replace_file(&backup.join(CLUSTER), format!("{cluster}\n").as_bytes())
    }

    /// Removes the backups with the label of `newest` until `keep` are left, and all incomplete ones before it.
    ///
    /// # Errors
    /// The directory cannot be listed, or a backup cannot be removed.
    pub fn prune(series: &Path, newest: &Path, keep: NonZeroUsize) -> io::Result<()> {
        let is_backup = |name: &str| DateTime::strptime(NAME_FORMAT, name).is_ok();
        let (cluster, mut complete) = (label_of(newest)?, Vec::new());
        for entry in series.read_dir()? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name());
            let name = name.to_string_lossy();
            if path.as_path() >= newest || !entry.file_type()?.is_dir() {
                continue;
            }
            if name.strip_suffix(".part").is_some_and(is_backup) {
                fs::remove_dir_all(path)?;
            } else if is_backup(&name) && label_of(&path)? == cluster {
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

fn label_of(backup: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(backup.join(CLUSTER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        label => label.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the oldest backups and abandoned parts go. The newest backups stay, and so do every other name and
    /// the backups of another or an unknown cluster.
    #[test]
    fn prunes_only_old_backups() {
        let root = tempfile::tempdir().expect("a directory");
        let newest = Manifest::next_in(root.path());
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
                let cluster = ClusterId(if *name == foreign { 2 } else { 1 });
                Manifest::label(&root.path().join(name), cluster).expect("labelled");
            }
        }
        fs::create_dir(&newest).expect("made");
        Manifest::label(&newest, ClusterId(1)).expect("labelled");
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
