//! Reads of segments and checkpoints, and the syncs that end a recovery.
//!
//! Everything here blocks: call it on background threads only. Recovery and the scrub must read the disk and not the
//! page cache, because after a failed sync the cache shows bytes that never reached the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crossbeam::channel::bounded;
use kontiki_engine::base::limits::{MIB, PAGE_SIZE_BYTES};
use kontiki_engine::frame::PageBuffer;
use memmap2::MmapMut;
use rustix::fs::{Advice, fadvise};

use super::directory::{DirectoryError, failed};
use super::pace;
use crate::io::background::spawn_background;
use crate::io::mmap;

/// Size of one read: large enough for the full speed of a disk.
const READ_BYTES: usize = MIB as usize;

/// Size of a huge page on kernels with pages of 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 * MIB as usize;

/// Pieces that are read ahead of their use.
const PIECES_AHEAD_MAX: usize = 4;

/// Reads the whole file from the disk into `buffer`, which is cleared first.
///
/// Uses direct reads. A file system without them is read through the page cache, after the file's pages were dropped.
///
/// # Errors
/// [`DirectoryError`].
pub fn read_from_disk(path: &Path, buffer: &mut Vec<u8>) -> Result<(), DirectoryError> {
    let file = open_past_cache(path).map_err(|source| failed(path, "open the file", source))?;
    read_all(&file, buffer).map_err(|source| failed(path, "read the file", source))
}

fn read_all(file: &File, buffer: &mut Vec<u8>) -> io::Result<()> {
    let size = usize::try_from(file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    buffer.clear();
    buffer.reserve_exact(size);
    let mut piece = read_buffer()?;
    while buffer.len() < size {
        let piece = &mut piece[..READ_BYTES.min(pace::step_bytes())];
        let length = piece.len().min(size - buffer.len());
        let offset = buffer.len() as u64;
        pace::step(length, || read_at_least(file, piece, offset, length))?;
        buffer.extend_from_slice(&piece[..length]);
    }
    Ok(())
}

/// Shows a file from the disk in pieces of 1 MiB, while another thread reads the next ones.
pub(super) fn read_ahead<E: From<io::Error>>(
    path: &Path,
    mut show: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let file = open_past_cache(path)?;
    let size = file.metadata()?.len();
    let (empty, to_fill) = bounded(PIECES_AHEAD_MAX);
    for _ in 0..PIECES_AHEAD_MAX {
        empty.send(read_buffer()?).expect("the receiver exists");
    }
    let (filled, to_show) = bounded(PIECES_AHEAD_MAX);
    spawn_background("read-ahead", move || {
        for (offset, mut piece) in (0..size).step_by(READ_BYTES).zip(to_fill) {
            let length = (size - offset).min(MIB) as usize;
            let read = read_at_least(&file, &mut piece[..READ_BYTES], offset, length);
            if filled.send(read.map(|()| (piece, length))).is_err() {
                break;
            }
        }
        // Without direct reads the file would stay in the cache.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
    })?;
    for read in to_show {
        let (piece, length) = read?;
        show(&piece[..length])?;
        // The thread has ended if it needs no further buffer.
        let _ = empty.send(piece);
    }
    Ok(())
}

/// Returns memory for a direct read, in one huge page if the kernel grants that. A virtual disk may fill contiguous
/// memory several times as fast as scattered pages.
fn read_buffer() -> io::Result<MmapMut> {
    let buffer = MmapMut::map_anon(HUGE_PAGE_BYTES)?;
    // Only speed depends on it.
    let _ = buffer.advise(memmap2::Advice::HugePage);
    Ok(buffer)
}

/// Opens a file for direct reads, or else without its cached pages.
fn open_past_cache(path: &Path) -> io::Result<File> {
    let mut page = PageBuffer::new();
    page.resize(PAGE_SIZE_BYTES as usize, 0);
    let direct = File::options()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(path);
    match direct.and_then(|file| read_once(&file, &mut page, 0).map(|_| file)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            let file = File::open(path)?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
            Ok(file)
        }
        opened => opened,
    }
}

/// Reads `length` bytes or more as direct I/O allows: whole pages, into page-aligned memory.
fn read_at_least(file: &File, piece: &mut [u8], offset: u64, length: usize) -> io::Result<()> {
    let mut filled = 0;
    while filled < length {
        // A short read may have ended within a page.
        let from = filled - filled % PAGE_SIZE_BYTES as usize;
        let end = from + read_once(file, &mut piece[from..], offset + from as u64)?;
        if end <= filled {
            // Truncated while it was read.
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        filled = end;
    }
    Ok(())
}

fn read_once(file: &File, piece: &mut [u8], offset: u64) -> io::Result<usize> {
    loop {
        match file.read_at(piece, offset) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// Reads `size` bytes at `offset` from a mapping, fewer where the file ends: for followers, which need what was written
/// lately.
///
/// # Errors
/// [`DirectoryError`].
pub fn read_part(path: &Path, offset: u64, size: usize) -> Result<Vec<u8>, DirectoryError> {
    let file = File::open(path).map_err(|source| failed(path, "open the file", source))?;
    if let Ok(bytes) = mmap::copy_out(&file, offset, size) {
        return Ok(bytes);
    }
    // A mapping reports no cause of an error.
    let mut bytes = vec![0; size];
    let mut length = 0;
    while length < size {
        let count = read_once(&file, &mut bytes[length..], offset + length as u64)
            .map_err(|source| failed(path, "read the file", source))?;
        if count == 0 {
            break;
        }
        length += count;
    }
    bytes.truncate(length);
    Ok(bytes)
}

/// Makes everything written to the files durable: the end of recovery, before which no index counts as durable.
///
/// # Errors
/// [`DirectoryError`]: the caller ends the process. A failed sync is never tried again.
pub fn sync_files(paths: &[PathBuf]) -> Result<(), DirectoryError> {
    for path in paths {
        File::open(path)
            .and_then(|file| file.sync_data())
            .map_err(|source| failed(path, "sync the file", source))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_pieces(path: &Path, buffer: &mut Vec<u8>) -> Result<(), DirectoryError> {
        buffer.clear();
        read_ahead(path, |piece| io::Write::write_all(buffer, piece))
            .map_err(|source| failed(path, "read the file", source))
    }

    /// Goal: files of any length are read whole, at once and in pieces.
    #[test]
    fn whole_files() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("file");
        for size in [0, 1, 4_095, 4_096, 4_097, READ_BYTES, READ_BYTES + 5_000] {
            let written: Vec<u8> = (0..size).map(|at| (at / 7) as u8).collect();
            std::fs::write(&path, &written).expect("written");
            for read in [read_from_disk, in_pieces] {
                let mut buffer = vec![1; 10];
                read(&path, &mut buffer).expect("readable");
                assert!(buffer == written, "{size} bytes");
            }
        }
        let part = read_part(&path, READ_BYTES as u64, 10_000).expect("readable");
        assert_eq!(part.len(), 5_000, "the file ends there");
    }
}
