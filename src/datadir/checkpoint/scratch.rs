//! The temporary file in which a snapshot sorts its versions. It has no name, so no crash leaves it behind.
//!
//! It must never take room or disk time that the log needs. Everything here blocks.

use std::fs::File;
use std::io;
use std::path::Path;

use kontiki_engine::base::limits::MIB;
use kontiki_engine::frame::PageBuffer;
use kontiki_etcd::backup::ReadAt;
use kontiki_etcd::backup::runs::Scratch;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, fstatfs};

use super::shared::{PAGE_BYTES, StreamedFile};
use crate::{bulk, pace};

/// Room that stays free for the log, beside as much as the file takes.
const SPARED_BYTES: u64 = 1_024 * MIB;

pub struct ScratchFile {
    stream: StreamedFile,
    written_bytes: u64,
    unwritten: PageBuffer,
}

impl ScratchFile {
    /// Creates a file with `size_bytes` reserved.
    ///
    /// # Errors
    /// The file system is in memory, has too little room, or cannot create such a file.
    pub fn create(directory: &Path, size_bytes: u64) -> io::Result<Box<dyn Scratch>> {
        let file = unnamed(directory)?;
        let system = fstatfs(&file)?;
        if system.f_type == libc::TMPFS_MAGIC {
            return Err(io::Error::other("the file system is in memory"));
        }
        let free_bytes = system
            .f_bavail
            .saturating_mul(system.f_frsize.cast_unsigned());
        if free_bytes < 2 * size_bytes + SPARED_BYTES {
            return Err(io::Error::other("the disk has too little free space"));
        }
        bulk::disable_copy_on_write(&file);
        fallocate(&file, FallocateFlags::empty(), 0, size_bytes)?;
        Ok(Box::new(ScratchFile::on(file)))
    }

    fn on(file: File) -> ScratchFile {
        ScratchFile {
            stream: StreamedFile::new(file),
            written_bytes: 0,
            unwritten: PageBuffer::new(),
        }
    }

    /// Writes past the page cache: the write-back of gigabytes would hold up the syncs of the log.
    fn write(&mut self) -> io::Result<()> {
        let (bytes, offset) = (&self.unwritten, self.written_bytes);
        pace::step(bytes.len(), || {
            bulk::write_direct(&self.stream.file.0, bytes, offset)
        })?;
        self.written_bytes += bytes.len() as u64;
        self.unwritten.clear();
        Ok(())
    }
}

fn unnamed(directory: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?.into())
}

impl Scratch for ScratchFile {
    fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = pace::step_bytes().saturating_sub(self.unwritten.len());
            // After the step has shrunk, a write still ends at a page.
            let room =
                room.max(self.unwritten.len().next_multiple_of(PAGE_BYTES) - self.unwritten.len());
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.unwritten.extend_from_slice(now);
            if now.len() == room {
                self.write()?;
            }
            bytes = later;
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.unwritten
            .resize(self.unwritten.len().next_multiple_of(PAGE_BYTES), 0);
        self.write()
    }
}

impl ReadAt for ScratchFile {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.stream.read_at(offset, into)
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        // Ignore errors: closing the file frees the rest at once.
        let _ = bulk::shrink(&self.stream.file.0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: pieces of any size are read back at any offset, and the file has no name. A disk without room gets no file.
    #[test]
    fn written_and_read() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(ScratchFile::create(directory.path(), 1 << 60).is_err());
        let mut file = ScratchFile::on(unnamed(directory.path()).expect("a file"));
        let bytes = Vec::from_iter((0..3_000_001_u32).map(|at| (at / 251) as u8));
        bytes
            .chunks(70_001)
            .try_for_each(|piece| file.append(piece))
            .expect("written");
        file.finish().expect("written");
        for (offset, size) in [(0, 1), (4_097, 1 << 20), (bytes.len() - 200_000, 200_000)] {
            let mut read = vec![0; size];
            file.read_at(offset as u64, &mut read).expect("read");
            assert!(read == bytes[offset..][..size], "at {offset}");
        }
        assert!(
            file.read_at(bytes.len() as u64, &mut vec![0; 200_000])
                .is_err()
        );
        assert_eq!(directory.path().read_dir().expect("listed").count(), 0);
    }
}
