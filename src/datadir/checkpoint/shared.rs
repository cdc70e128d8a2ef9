//! Checkpoints that a scrub reads, while the shard takes newer ones.
//!
//! The file of an old checkpoint becomes the room for the next one. A shared lock on the file keeps it from that.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kontiki_engine::base::Index;
use kontiki_etcd::backup::ReadAt;
use rustix::fs::{FlockOperation, flock};

use super::load::checkpoints_in;
use crate::bulk;
use crate::directory::leads_to;

/// File that is read in paced steps, as the source of a restore.
pub struct PacedFile(pub File);

impl ReadAt for PacedFile {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if bulk::fill(&self.0, offset, into)? < into.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

/// Opens the newest checkpoint of a directory if it is that of `index`, or a later one. It stays as it is while it is open.
///
/// # Errors
/// The directory or the file cannot be read.
pub(super) fn open_shared(directory: &Path, index: Index) -> io::Result<Option<File>> {
    for (found, _, path) in checkpoints_in(directory).map_err(io::Error::other)? {
        if found < index {
            break;
        }
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let is_locked = flock(&file, FlockOperation::NonBlockingLockShared).is_ok();
        // Without the lock, or under another name by now, it may be overwritten.
        if is_locked && leads_to(&path, &file.metadata()?) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Locks a checkpoint against [`open_shared`], for as long as the file is open. None if a scrub reads it, or if it has
/// another name.
pub(super) fn lock_to_reuse(path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
    let has_one_name = file.metadata().ok()?.nlink() == 1;
    (locked.is_ok() && has_one_name).then_some(file)
}

#[cfg(test)]
mod tests {
    use kontiki_engine::checkpoint::{CheckpointId, Source};

    use super::*;

    /// Goal: a reader gets the newest checkpoint, an old one is refused, and an open or a linked one is not reused.
    #[test]
    fn open_checkpoints_are_kept() {
        let root = tempfile::tempdir().expect("a directory");
        let path = |index| {
            let name = CheckpointId::file_name(Index(index), Source::Log);
            root.path().join(name)
        };
        for index in [3, 5] {
            std::fs::write(path(index), [index as u8]).expect("written");
        }
        let open = |index| open_shared(root.path(), Index(index)).expect("readable");
        assert!(open(6).is_none());
        let file = open(4).expect("a newer one");
        let mut content = [0];
        let file = PacedFile(file);
        file.read_at(0, &mut content).expect("readable");
        assert_eq!(content, [5]);
        assert!(lock_to_reuse(&path(5)).is_none());
        drop(file);
        let locked = lock_to_reuse(&path(5));
        assert!(locked.is_some());
        assert!(open(4).is_none());
        std::fs::hard_link(path(3), root.path().join("copy")).expect("linked");
        assert!(lock_to_reuse(&path(3)).is_none());
    }
}
