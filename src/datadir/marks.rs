//! Marker files: small files that carry a fact from one start to the next.
//!
//! A mark is written and removed as a whole, durably. An I/O error must never read as an absent mark, because most marks
//! keep a member from voting or from serving old data. Blocks: call it at the start or on background threads.

use std::path::{Path, PathBuf};

use super::directory::{DirectoryError, exists, explain, read_file, replace_file, sync_directory};

/// Name of a marker file.
#[derive(Clone, Copy, Debug)]
pub struct Mark(&'static str);

/// Marks in the directory of a log.
impl Mark {
    /// The log has or had a segment. Otherwise a log that has lost all files would look new, and its member would vote.
    /// Set after the first segment has its name and before the first commit, so a killed first start leaves no false mark.
    pub const BEGUN: Mark = Mark("begun");
    /// See [`super::diverged`].
    pub const DIVERGED: Mark = Mark("diverged");
    /// Incarnation of the log's member. It exists before the log does.
    pub const OWNER: Mark = Mark("owner");
    /// See [`super::removed`].
    pub const REMOVED: Mark = Mark("removed");
    /// The log has taken the place of a lost one.
    pub const REPLACEMENT: Mark = Mark("replacement");
}

/// Marks in the data directory.
impl Mark {
    /// Exists from a start with `--force-new-cluster` until a start without it.
    pub const FORCED: Mark = Mark("forced");
    /// See [`super::imported`].
    pub const IMPORTED: Mark = Mark("imported-from-etcd");
    /// Id of a pod's member that joined, and the index of the member list in which it found itself.
    pub const JOINED: Mark = Mark("joined");
    /// Whether the log was inside the data directory at the last start.
    pub const LOG_PLACE: Mark = Mark("log-place");
    /// A pod has bootstrapped a cluster with `--initial-root-password-file`, and has not enabled authentication yet.
    pub const PASSWORD_DUE: Mark = Mark("password-due");
    /// See [`super::restored`].
    pub const RESTORED: Mark = Mark("restored");
    /// Marks that describe the member, and move with its data. The others describe the directory.
    pub const OF_MEMBER: [Mark; 4] = [
        Mark::LOG_PLACE,
        Mark::RESTORED,
        Mark::JOINED,
        Mark::PASSWORD_DUE,
    ];
}

impl Mark {
    pub fn path(self, directory: &Path) -> PathBuf {
        directory.join(self.0)
    }

    pub fn is_set(self, directory: &Path) -> Result<bool, DirectoryError> {
        exists(&self.path(directory))
    }

    pub fn read(self, directory: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
        read_file(&self.path(directory))
    }

    pub fn write(self, directory: &Path, content: impl AsRef<[u8]>) -> Result<(), DirectoryError> {
        replace_file(&self.path(directory), content.as_ref())
    }

    /// Creates an empty mark. Needs no free space if the mark exists.
    pub fn set(self, directory: &Path) -> Result<(), DirectoryError> {
        if self.is_set(directory)? {
            return Ok(());
        }
        self.write(directory, "")
    }

    /// Removes the mark if it exists.
    pub fn remove(self, directory: &Path) -> Result<(), DirectoryError> {
        if !self.is_set(directory)? {
            return Ok(());
        }
        let path = self.path(directory);
        std::fs::remove_file(&path).map_err(|source| explain(&path, "remove the file", source))?;
        sync_directory(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only a directory with the file has the mark, and a removal can be repeated.
    #[test]
    fn marked() {
        let root = tempfile::tempdir().expect("a directory");
        assert!(!Mark::REMOVED.is_set(root.path()).expect("readable"));
        std::fs::write(root.path().join("removed"), b"").expect("written");
        assert!(Mark::REMOVED.is_set(root.path()).expect("readable"));
        for _ in 0..2 {
            Mark::REMOVED.remove(root.path()).expect("removed");
            assert_eq!(Mark::REMOVED.read(root.path()).expect("readable"), None);
        }
    }

    /// Goal: no operation takes an unreadable mark for an absent one.
    #[test]
    fn an_error_is_no_absence() {
        let root = tempfile::tempdir().expect("a directory");
        let (mark, directory) = (Mark::JOINED, root.path());
        std::os::unix::fs::symlink("joined", mark.path(directory)).expect("a loop");
        assert!(mark.is_set(directory).is_err());
        assert!(mark.read(directory).is_err());
        assert!(mark.set(directory).is_err());
        assert!(mark.remove(directory).is_err());
    }
}
