//! Reads, writes and removes large files in small steps, so that a commit of the log waits for one step at most.
//! Marks them to be overwritten in place on btrfs.
//!
//! Everything here blocks: call it on background threads only.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use kontiki_engine::base::limits::{MIB, PAGE_SIZE_BYTES};
use kontiki_engine::frame::PageBuffer;
use rustix::fs::{
    IFlags, OFlags, fcntl_getfl, fcntl_setfl, fstatfs, ioctl_getflags, ioctl_setflags,
};

use super::pace;

/// Bytes that are freed at a time.
const FREED_BYTES_PER_STEP: u64 = 2 * MIB;

/// Writes past the page cache, if the file system allows that for the alignment of `bytes` and `offset`.
pub(super) fn write_direct(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    directly(file, || file.write_all_at(bytes, offset))
}

/// Reads past the page cache in the same way, until the buffer is full or the file ends. Returns the length.
pub(super) fn read_direct(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    directly(file, || fill(file, offset, buffer))
}

/// Returns `size` bytes at any `offset`, past the page cache and without a pause: a commit may wait for them.
pub(super) fn read_range_direct(file: &File, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    let skipped = (offset % PAGE_SIZE_BYTES) as usize;
    let mut pages = PageBuffer::new();
    pages.resize(
        (skipped + size).next_multiple_of(PAGE_SIZE_BYTES as usize),
        0,
    );
    directly(file, || {
        file.read_exact_at(&mut pages, offset - skipped as u64)
    })?;
    Ok(pages[skipped..][..size].to_vec())
}

/// Reads from `offset` in steps, until the buffer is full or the file ends. Returns the length.
pub(super) fn fill(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        let size = pace::step_bytes().min(buffer.len() - length);
        let piece = &mut buffer[length..][..size];
        match pace::step(size, || file.read_at(piece, offset + length as u64)) {
            Ok(0) => break,
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(length)
}

/// Does `work` with direct I/O on the file. If the file system refuses that, does it through the page cache.
fn directly<T>(file: &File, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let flags = fcntl_getfl(file)?;
    if fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
        return work();
    }
    let result = work();
    fcntl_setfl(file, flags)?;
    match result {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => work(),
        result => result,
    }
}

/// Frees the end of a file, down to `size_bytes` at most. Returns whether more is left. A device that is told to discard
/// many blocks at once serves no other request meanwhile.
pub(super) fn shrink_step(file: &File, size_bytes: u64) -> io::Result<bool> {
    let rest = file.metadata()?.len().saturating_sub(FREED_BYTES_PER_STEP);
    file.set_len(rest.max(size_bytes))?;
    Ok(rest > size_bytes)
}

/// Cuts a file to `size_bytes`, step by step.
pub(super) fn shrink(file: &File, size_bytes: u64) -> io::Result<()> {
    while pace::rested(|| shrink_step(file, size_bytes))? {}
    Ok(())
}

/// Removes the name of a file durably. Returns the file, to free its space in steps, unless it has another name.
pub(super) fn unlink(path: &Path) -> io::Result<Option<File>> {
    let file = File::options().write(true).open(path).ok();
    std::fs::remove_file(path)?;
    File::open(path.parent().expect("a file is in a directory"))?.sync_all()?;
    Ok(file.filter(|file| file.metadata().is_ok_and(|found| found.nlink() == 0)))
}

/// Turns off copy-on-write for a file. Ignores errors: only btrfs supports the flag, and only for empty files.
pub(super) fn disable_copy_on_write(file: &File) {
    let _ = ioctl_setflags(file, IFlags::NOCOW);
}

/// Returns whether [`disable_copy_on_write`] took effect on a file.
pub(super) fn is_copy_on_write_disabled(file: &File) -> bool {
    ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

pub(super) fn is_on_btrfs(file: &File) -> io::Result<bool> {
    Ok(fstatfs(file)?.f_type == libc::BTRFS_SUPER_MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: bytes of any alignment are written, and a cut in steps ends at its size.
    #[test]
    fn written_and_cut() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        write_direct(file.as_file(), b"abc", 1).expect("written");
        file.as_file()
            .set_len(3 * FREED_BYTES_PER_STEP)
            .expect("grown");
        shrink(file.as_file(), 3).expect("cut");
        assert_eq!(std::fs::read(file.path()).expect("read"), b"\0ab");
    }

    /// Goal: a hard link, of a backup for example, keeps its content.
    #[test]
    fn links_are_not_cut() {
        let root = tempfile::tempdir().expect("a directory");
        let (first, second) = (root.path().join("1"), root.path().join("2"));
        std::fs::write(&first, "kept").expect("written");
        std::fs::hard_link(&first, &second).expect("linked");
        assert!(unlink(&first).expect("removed").is_none());
        assert!(unlink(&second).expect("removed").is_some());
    }
}
