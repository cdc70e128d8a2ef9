//! A file without a name, into which a snapshot reads ahead of its client.
//!
//! It must never take the room of the log or of a checkpoint, nor memory. Everything here blocks, also the drop: call it on
//! background threads only.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use kontiki_engine::frame::PageBuffer;
use rustix::fs::fstatvfs;

use crate::{bulk, device, pace};

/// Bytes that are written at the end of a file, and read once from its start.
#[derive(Debug)]
pub struct Spool {
    /// Direct I/O changes the flags of the descriptor, so writer and reader take turns.
    file: Mutex<File>,
    /// Space that must stay free on its file system.
    reserve_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    #[error("the data directory is on a memory file system")]
    InMemory,
    #[error("the disk of the data directory must keep {0} bytes free for the log and checkpoints")]
    NoRoom(u64),
    #[error("a temporary file in the data directory failed: {0}")]
    Io(#[from] io::Error),
}

impl Spool {
    /// Creates a file, if `size_bytes` fit into it.
    pub fn create(
        directory: &Path,
        size_bytes: u64,
        reserve_bytes: u64,
    ) -> Result<Spool, SpoolError> {
        if device::is_in_memory(directory) {
            return Err(SpoolError::InMemory);
        }
        let spool = Spool {
            file: tempfile::tempfile_in(directory)?.into(),
            reserve_bytes,
        };
        spool.check_room(size_bytes).map(|()| spool)
    }

    /// Checks that the reserve stays free if the file grows by `more_bytes`.
    pub fn check_room(&self, more_bytes: u64) -> Result<(), SpoolError> {
        let space = fstatvfs(&*self.file()).map_err(io::Error::from)?;
        let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
        match free_bytes >= self.reserve_bytes.saturating_add(more_bytes) {
            true => Ok(()),
            false => Err(SpoolError::NoRoom(self.reserve_bytes)),
        }
    }

    /// Writes past the page cache, whose writeback would delay the commits of the log.
    pub fn write(&self, bytes: &[u8], offset: u64) -> Result<(), SpoolError> {
        self.check_room(bytes.len() as u64)?;
        let mut pages = PageBuffer::new();
        pages.extend_from_slice(bytes);
        let write = || bulk::write_direct(&self.file(), &pages, offset);
        Ok(pace::step(bytes.len(), write)?)
    }

    /// Reads whole pages.
    pub fn read(&self, offset: u64, size_bytes: usize) -> Result<Vec<u8>, SpoolError> {
        Ok(bulk::read_range_direct(&self.file(), offset, size_bytes)?)
    }

    fn file(&self) -> MutexGuard<'_, File> {
        self.file.lock().expect("a panic ends the process")
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        // Ignore errors: closing the file frees the rest at once.
        let _ = bulk::shrink(&self.file(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a spool has no name, returns its bytes, and takes neither memory nor the reserve of its disk.
    #[test]
    fn keeps_the_reserve() {
        let create = Spool::create;
        let in_memory = create(Path::new("/dev/shm"), 0, 0);
        assert!(matches!(in_memory, Err(SpoolError::InMemory)));
        let home = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).expect("a directory");
        for (size_bytes, reserve_bytes) in [(1 << 62, 0), (0, 1 << 62)] {
            let refused = create(home.path(), size_bytes, reserve_bytes);
            assert!(matches!(refused, Err(SpoolError::NoRoom(_))));
        }
        let mut spool = create(home.path(), 8_192, 0).expect("room");
        spool.write(&[1; 4_096], 0).expect("room");
        spool.write(&[2; 4_096], 4_096).expect("room");
        assert_eq!(spool.read(4_096, 4_096).expect("a page"), [2; 4_096]);
        assert_eq!(home.path().read_dir().expect("a directory").count(), 0);
        spool.reserve_bytes = 1 << 62;
        assert!(matches!(spool.write(&[3], 0), Err(SpoolError::NoRoom(_))));
    }
}
