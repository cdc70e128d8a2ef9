//! Creation, checks and lock of the data directory.
//!
//! The lock keeps a second process away. Runs once, before the cores start, and may block. Must never change the
//! files of another store.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_engine::base::ShardId;
use kontiki_host::clock::pause;
use kontiki_host::permission;
use rustix::fs::{FlockOperation, flock, syncfs};

use super::imported::{self, EtcdData};
use super::media::{self, is_media_error};
use super::private;

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "{}: this directory holds the data of an etcd member. To convert a single member, stop etcd and start with \
         --import-etcd-data. For a cluster, restore a snapshot into another --data-dir with `kontiki restore`",
        path.display()
    )]
    EtcdData { path: PathBuf },
    #[error(
        "{}: the import of etcd's data was interrupted: start with --import-etcd-data to repeat it",
        path.display()
    )]
    ImportUnfinished { path: PathBuf },
    #[error(
        "{0}: this directory has Kontiki's data, and files of etcd that are not imported or have changed since. Either \
         may have writes that the other lacks. To keep Kontiki's data, move {0}/member away. To keep etcd's, move \
         everything else away, also shard-0 in a --wal-dir, and start with --import-etcd-data",
        path.display()
    )]
    TwoStores { path: PathBuf },
    #[error(
        "{}: the data directory is locked by another process; only one member may use it at a time",
        path.display()
    )]
    Locked { path: PathBuf },
    #[error(
        "{}: --wal-dir is the data directory itself: omit --wal-dir, or name another directory",
        path.display()
    )]
    WalDirIsDataDir { path: PathBuf },
    #[error("{}: the data directory's path exists and is not a directory", path.display())]
    NotADirectory { path: PathBuf },
    /// The process has no permission, or the file system is read-only.
    #[error("{}: the data directory is not writable: {source}", path.display())]
    NotWritable { path: PathBuf, source: io::Error },
    #[error("{}: cannot {action}: {source}", path.display())]
    Io {
        path: PathBuf,
        action: &'static str,
        source: io::Error,
    },
}

impl DirectoryError {
    /// Returns whether the disk, or a quota on it, has no room.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, DirectoryError::Io { source, .. } if is_out_of_space(source))
    }
}

/// Pause between two attempts to lock a directory.
const LOCK_RETRY: Duration = Duration::from_millis(20);
/// Attempts to lock a directory, for two seconds in all.
const LOCK_ATTEMPTS: u32 = 100;

/// Data directory that this process has locked until it ends.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    /// The lock. The kernel releases it when the process ends in any way.
    _lock: File,
    /// Directory of the logs, if it is another one.
    wal: Option<Box<DataDirectory>>,
}

impl DataDirectory {
    /// Creates the directory if it is missing (mode 0700), refuses the data of another store, and takes the lock.
    pub fn open(path: &Path) -> Result<DataDirectory, DirectoryError> {
        refuse_etcd(path)?;
        DataDirectory::open_with_etcd_data(path)
    }

    /// Opens the directory like [`Self::open`], whatever data it has.
    pub fn open_with_etcd_data(path: &Path) -> Result<DataDirectory, DirectoryError> {
        let missing = path
            .ancestors()
            .take_while(|one| !one.as_os_str().is_empty() && !one.exists());
        let missing = Vec::from_iter(missing);
        make_directory(path)?;
        // Otherwise a power cut could take the name of a new directory, and with it the whole log.
        for made in missing {
            sync_name(made).map_err(|source| explain(made, "sync the directory", source))?;
        }
        let lock_path = path.join("lock");
        let lock = private::open(&lock_path)
            .map_err(|source| explain_in(path, &lock_path, "open the lock file", source))?;
        let exclusive = FlockOperation::NonBlockingLockExclusive;
        lock_file(&lock, exclusive, path, &lock_path)?;
        sync_directory(path)?;
        Ok(DataDirectory {
            path: path.to_owned(),
            _lock: lock,
            wal: None,
        })
    }

    /// Opens and locks the directory of `--wal-dir`, if there is one. From then on, all logs are there.
    pub fn with_wal_dir(mut self, path: Option<&Path>) -> Result<DataDirectory, DirectoryError> {
        if let Some(path) = path
            && self.path.metadata().is_ok_and(|own| leads_to(path, &own))
        {
            let path = path.to_owned();
            return Err(DirectoryError::WalDirIsDataDir { path });
        }
        self.wal = path.map(DataDirectory::open).transpose()?.map(Box::new);
        Ok(self)
    }

    pub fn wal_dir(&self) -> Option<&Path> {
        self.wal.as_deref().map(DataDirectory::path)
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of a shard's log, and creates it durably if it is missing.
    pub fn log_directory(&self, shard: ShardId) -> Result<PathBuf, DirectoryError> {
        let logs = self.wal.as_deref().unwrap_or(self);
        logs.make_part(self.log_path(shard))
    }

    /// Returns the directory of a shard's log, which need not exist.
    pub fn log_path(&self, shard: ShardId) -> PathBuf {
        self.wal.as_deref().unwrap_or(self).default_log_path(shard)
    }

    /// Returns the directory that a shard's log has without `--wal-dir`.
    pub fn default_log_path(&self, shard: ShardId) -> PathBuf {
        self.path.join(format!("shard-{shard}/wal"))
    }

    /// Returns the directory of a shard's checkpoints, and creates it durably if it is missing.
    pub fn checkpoint_directory(&self, shard: ShardId) -> Result<PathBuf, DirectoryError> {
        self.make_part(self.checkpoint_path(shard))
    }

    /// Returns the directory of a shard's checkpoints, which need not exist.
    pub fn checkpoint_path(&self, shard: ShardId) -> PathBuf {
        self.default_log_path(shard).with_file_name("checkpoints")
    }

    fn make_part(&self, part_path: PathBuf) -> Result<PathBuf, DirectoryError> {
        let shard_path = part_path.parent().unwrap_or(&self.path);
        make_directory(&part_path)?;
        sync_directory(&self.path)?;
        sync_directory(shard_path)?;
        Ok(part_path)
    }
}

/// Takes a lock in the directory `path`, and waits a little: a process that was killed holds it until the kernel has freed its memory.
pub fn lock_file(
    lock: &File,
    operation: FlockOperation,
    path: &Path,
    lock_path: &Path,
) -> Result<(), DirectoryError> {
    for _ in 0..LOCK_ATTEMPTS {
        match flock(lock, operation) {
            Ok(()) => return Ok(()),
            Err(rustix::io::Errno::WOULDBLOCK) => pause(LOCK_RETRY),
            Err(errno) => return Err(explain(lock_path, "lock the directory", errno.into())),
        }
    }
    Err(DirectoryError::Locked {
        path: path.to_owned(),
    })
}

/// Fails if this process has no permission to look into a directory. Its files then seem to be missing.
pub fn check_readable(path: &Path) -> Result<(), DirectoryError> {
    match path.join(".").read_dir() {
        Err(source) if source.kind() == io::ErrorKind::PermissionDenied => {
            Err(explain(path, "list the directory", source))
        }
        _ => Ok(()),
    }
}

/// Returns whether a file or a directory exists. Unlike [`Path::exists`], it does not take an error for an absence.
pub fn exists(path: &Path) -> Result<bool, DirectoryError> {
    match path.try_exists() {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        found => found.map_err(|source| {
            let directory = path.parent().unwrap_or(path);
            explain_in(directory, path, "look for the file", source)
        }),
    }
}

/// Returns false only if a file is known to be absent. For callers whose careful choice is that it exists.
pub fn may_exist(path: &Path) -> bool {
    exists(path).unwrap_or(true)
}

fn refuse_etcd(path: &Path) -> Result<(), DirectoryError> {
    let found = imported::examine(path)?;
    let path = path.to_owned();
    match found {
        EtcdData::Settled => Ok(()),
        EtcdData::Unconverted => Err(DirectoryError::EtcdData { path }),
        EtcdData::Unfinished => Err(DirectoryError::ImportUnfinished { path }),
        EtcdData::Conflicting => Err(DirectoryError::TwoStores { path }),
    }
}

pub fn make_directory(path: &Path) -> Result<(), DirectoryError> {
    match private::create_dir_all(path) {
        Ok(()) => Ok(()),
        Err(_) if path.exists() && !path.is_dir() => Err(DirectoryError::NotADirectory {
            path: path.to_owned(),
        }),
        Err(source) => Err(explain(path, "create the directory", source)),
    }
}

/// Makes names in `directory` durable: files created, renamed or removed there.
pub fn sync_directory(directory: &Path) -> Result<(), DirectoryError> {
    File::open(directory)
        .and_then(|handle| handle.sync_all())
        .map_err(|source| explain(directory, "sync the directory", source))
}

/// Makes the name of a file or a directory durable, also in a directory that this user may write but not read.
pub fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(path.with_file_name(".")) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(syncfs(File::open(path)?)?)
        }
        directory => directory?.sync_all(),
    }
}

/// Replaces a file as a whole, durably. A crash leaves the old file or the new one.
///
/// # Errors
/// [`DirectoryError::Io`] or [`DirectoryError::NotWritable`].
pub fn replace_file(path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    let directory = path.parent().unwrap_or(Path::new("."));
    let temporary = path.with_extension("tmp");
    let write = || -> io::Result<()> {
        let mut file = private::create_for_owner(&temporary)?;
        io::Write::write_all(&mut file, bytes)?;
        file.sync_all()?;
        rename_durably(&temporary, path)
    };
    write().map_err(|source| explain_in(directory, &temporary, "replace the file", source))
}

/// Reads a small file. Returns `None` only if the file is known to be absent. If the disk has lost it, the content is empty,
/// which the caller treats like other damage.
pub fn read_file(path: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    let read = || media::read(path, || std::fs::read(path));
    match exists(path)?.then(read).transpose() {
        Err(error) if is_media_error(&error) => {
            tracing::warn!(
                "{}: cannot read the file, so it counts as damaged: {error}. Check the disk",
                path.display()
            );
            Ok(Some(Vec::new()))
        }
        read => read.map_err(|source| failed(path, "read the file", source)),
    }
}

/// Like [`read_file`], for a file whose content nothing can replace: a media error is an error.
pub(super) fn read_intact_file(path: &Path) -> Result<Option<Vec<u8>>, DirectoryError> {
    let read = exists(path)?.then(|| std::fs::read(path)).transpose();
    read.map_err(|source| failed(path, "read the file", source))
}

/// Renames a file or a directory, and syncs the directories of both names. The caller has synced the content.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    sync_name(to)?;
    if from.parent() != to.parent() {
        File::open(from.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}

/// Moves entries of `directory` into `aside`, in their order and durably. Creates `aside`, and skips absent entries.
pub fn set_aside(directory: &Path, paths: &[PathBuf], aside: &Path) -> Result<(), DirectoryError> {
    make_directory(aside)?;
    for path in paths {
        match std::fs::rename(path, aside.join(path.file_name().unwrap_or_default())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !exists(path)? => {}
            moved => moved.map_err(|source| explain(path, "move the file", source))?,
        }
    }
    sync_directory(aside)?;
    sync_directory(directory)
}

/// Removes a directory with its content, if it exists.
pub fn remove_directory(path: &Path) -> Result<(), DirectoryError> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|source| explain(path, "remove the directory", source)),
    }
}

/// Returns the paths of the regular files in `directory`, sorted.
pub fn files_in(directory: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let list = || -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in directory.read_dir()? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                files.push(entry.path());
            }
        }
        Ok(files)
    };
    let mut files = list().map_err(|source| explain(directory, "list the directory", source))?;
    files.sort();
    Ok(files)
}

/// Returns whether a call failed because the disk, or a quota on it, has no room.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Returns the error of a call on a file. It does not blame the directory for a missing permission.
pub fn failed(path: &Path, action: &'static str, source: io::Error) -> DirectoryError {
    DirectoryError::Io {
        path: path.to_owned(),
        action,
        source: permission::explain(path, source),
    }
}

/// Returns the error of a change in the data directory.
pub fn explain(path: &Path, action: &'static str, source: io::Error) -> DirectoryError {
    explain_in(path, path, action, source)
}

/// Like [`explain`], for a file in `directory`.
fn explain_in(
    directory: &Path,
    path: &Path,
    action: &'static str,
    source: io::Error,
) -> DirectoryError {
    let source = permission::explain_in(directory, path, source);
    let path = path.to_owned();
    match source.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            DirectoryError::NotWritable { path, source }
        }
        _ => DirectoryError::Io {
            path,
            action,
            source,
        },
    }
}

/// Returns whether both describe one file, by its device and inode.
#[must_use]
pub fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Returns whether `path` is a name of `file` now.
#[must_use]
pub fn leads_to(path: &Path, file: &Metadata) -> bool {
    path.metadata()
        .is_ok_and(|found| is_same_file(&found, file))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Goal: a new directory is private, and locked while it is in use.
    #[test]
    fn made_and_locked() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("a/b");
        let held = DataDirectory::open(&path).expect("opened");
        let mode = path.metadata().expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let second = DataDirectory::open(&path).expect_err("locked");
        assert!(matches!(second, DirectoryError::Locked { .. }), "{second}");
        let log = held.log_directory(ShardId(0)).expect("made");
        assert_eq!(log, path.join("shard-0/wal"));
        drop(held);
        DataDirectory::open(&path).expect("free again");
    }

    /// Goal: a member's own lock is not blamed on another process, under any name of the directory.
    #[test]
    fn rejects_data_directory_as_wal_dir() {
        let root = tempfile::tempdir().expect("a directory");
        let (data, link) = (root.path().join("data"), root.path().join("link"));
        std::os::unix::fs::symlink(&data, &link).expect("linked");
        for wal_dir in [&data, &link] {
            let directory = DataDirectory::open(&data).expect("opened");
            let error = directory.with_wal_dir(Some(wal_dir)).expect_err("rejected");
            assert!(error.to_string().contains("omit --wal-dir"), "{error}");
        }
    }

    /// Goal: an etcd directory, a file and a place without permission are refused by name.
    #[test]
    fn refusals() {
        let root = tempfile::tempdir().expect("a directory");
        let etcd = root.path().join("etcd");
        std::fs::create_dir_all(etcd.join("member/snap")).expect("made");
        let error = DataDirectory::open(&etcd).expect_err("refused").to_string();
        assert!(
            error.contains("etcd member") && error.contains("--import-etcd-data"),
            "{error}"
        );
        assert!(!etcd.join("lock").exists(), "nothing was written");

        let file = root.path().join("file");
        std::fs::write(&file, "").expect("written");
        let error = DataDirectory::open(&file).expect_err("refused");
        assert!(
            matches!(error, DirectoryError::NotADirectory { .. }),
            "{error}"
        );

        // Even root cannot create files there.
        let error = DataDirectory::open(Path::new("/proc/kontiki")).expect_err("refused");
        assert!(error.to_string().contains("/proc/kontiki"), "{error}");
    }

    /// Goal: an error of the file system is not an absence.
    #[test]
    fn unreadable_is_not_absent() {
        let root = tempfile::tempdir().expect("a directory");
        let mark = root.path().join("mark");
        assert!(!may_exist(&mark));
        std::os::unix::fs::symlink(&mark, &mark).expect("a loop");
        assert!(exists(&mark).is_err() && may_exist(&mark));
    }

    /// Goal: a replaced file has the new bytes and leaves nothing beside it.
    #[test]
    fn replaced_file() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("identity");
        for text in ["first", "second"] {
            replace_file(&path, text.as_bytes()).expect("replaced");
            assert_eq!(std::fs::read_to_string(&path).expect("read"), text);
        }
        assert_eq!(files_in(root.path()).expect("listed"), [path]);
    }
}
