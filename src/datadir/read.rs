//! Reads of segments and checkpoints, and the syncs that end a recovery.
//!
//! Everything here blocks: call it on background threads only. Recovery and the scrub must read the disk and not the
//! page cache, because after a failed sync the cache shows bytes that never reached the disk.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crossbeam::channel::bounded;
use kontiki_engine::base::limits::{MIB, PAGE_SIZE_BYTES};
use kontiki_engine::frame::PageBuffer;
use kontiki_engine::wal::SegmentSource;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::mmap;
use memmap2::MmapMut;
use rustix::fs::{Advice, fadvise};

use super::directory::{DirectoryError, failed};
use super::log::WriteMode;
use super::media::{self, is_media_error};
use super::{bulk, pace};

/// Size of one read: large enough for the full speed of a disk.
const READ_BYTES: usize = MIB as usize;

/// Size of a huge page on kernels with pages of 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 * MIB as usize;

/// Pieces that are read ahead of their use.
const PIECES_AHEAD_MAX: usize = 4;

/// Reads the whole file from the disk into `buffer`, which is cleared first.
///
/// # Errors
/// [`DirectoryError`].
pub fn read_from_disk(path: &Path, buffer: &mut Vec<u8>) -> Result<(), DirectoryError> {
    buffer.clear();
    read_ahead(path, |piece| io::Write::write_all(buffer, piece))
        .map_err(|source| failed(path, "read the file", source))
}

/// Lets `walk` read a segment or a checkpoint from the disk in parts, and returns its result.
///
/// Uses direct reads. A file system without them is read through the page cache, after the file's pages were dropped.
///
/// # Errors
/// [`DirectoryError`]. A lost page is not an error: `walk` learns of it. After any other failed read `walk` sees zeros, so
/// the caller must discard all that it concluded.
pub fn read_segment<T>(
    path: &Path,
    walk: impl FnOnce(&mut dyn SegmentSource) -> T,
) -> Result<T, DirectoryError> {
    let file = open_past_cache(path).map_err(|source| failed(path, "open the file", source))?;
    let unreadable = |source| failed(path, "read the file", source);
    let mut window = Window {
        size_bytes: file.metadata().map_err(unreadable)?.len(),
        path,
        file,
        buffer: read_buffer(READ_BYTES).map_err(unreadable)?,
        held: 0..0,
        unreadable: BTreeSet::new(),
        failure: None,
    };
    let result = walk(&mut window);
    window
        .failure
        .map_or(Ok(result), |(error, _)| Err(unreadable(error)))
}

/// Part of a file in memory. It grows to the size of the largest request.
struct Window<'a> {
    path: &'a Path,
    file: File,
    size_bytes: u64,
    buffer: MmapMut,
    /// Offsets of the bytes at the start of `buffer`.
    held: Range<usize>,
    /// Offsets of the pages whose loss is confirmed. They are not read again, because each attempt may take seconds.
    unreadable: BTreeSet<u64>,
    /// First other error, and the zeros that all reads return from then on.
    failure: Option<(io::Error, Vec<u8>)>,
}

impl Window<'_> {
    /// Makes the window include `wanted`.
    fn move_to(&mut self, wanted: Range<usize>) -> io::Result<()> {
        if self.held.start <= wanted.start && wanted.end <= self.held.end {
            return Ok(());
        }
        let mut filled = 0;
        let length = wanted.len().max(READ_BYTES);
        if length > self.buffer.len() {
            self.buffer = read_buffer(length)?;
        } else if self.held.contains(&wanted.start) {
            let kept = wanted.start - self.held.start..self.held.len();
            filled = kept.len();
            self.buffer.copy_within(kept, 0);
        }
        self.held = wanted.start..wanted.start + length;
        let stored = length.min((self.size_bytes as usize).saturating_sub(wanted.start));
        while filled < stored {
            let piece = &mut self.buffer[filled..length.min(filled + pace::step_bytes())];
            let count = piece.len().min(stored - filled);
            let offset = (wanted.start + filled) as u64;
            pace::step(count, || {
                read_or_zero(
                    self.path,
                    &self.file,
                    piece,
                    offset,
                    count,
                    &mut self.unreadable,
                )
            })?;
            filled += count;
        }
        self.buffer[stored..length].fill(0);
        Ok(())
    }
}

impl SegmentSource for Window<'_> {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn read(&mut self, offset: u64, length: usize) -> &[u8] {
        let start = offset as usize;
        if self.failure.is_none()
            && let Err(error) = self.move_to(start..start + length)
        {
            self.failure = Some((error, Vec::new()));
        }
        match &mut self.failure {
            Some((_, zeros)) => {
                zeros.resize(length, 0);
                zeros
            }
            None => &self.buffer[start - self.held.start..][..length],
        }
    }

    fn unreadable(&self) -> &BTreeSet<u64> {
        &self.unreadable
    }
}

/// Reads like [`read_at_least`]. After a media error it reads page by page. Lost pages become zeros, and are
/// added to `unreadable`.
fn read_or_zero(
    path: &Path,
    file: &File,
    piece: &mut [u8],
    offset: u64,
    length: usize,
    unreadable: &mut BTreeSet<u64>,
) -> io::Result<()> {
    const PAGE: usize = PAGE_SIZE_BYTES as usize;
    let range = offset..offset + length as u64;
    if unreadable.range(range.clone()).next().is_none() {
        match read_at_least(file, piece, offset, length) {
            Err(error) if is_media_error(&error) => {}
            read => return read,
        }
    }
    if unreadable.is_empty() {
        media::pause_after_read_error();
    }
    let pages = range.clone().step_by(PAGE);
    let mut unread: Vec<u64> = pages.filter(|at| !unreadable.contains(at)).collect();
    let read_pages = || {
        let mut result = Ok(());
        for at in std::mem::take(&mut unread) {
            let start = (at - offset) as usize;
            let page = &mut piece[start..][..PAGE];
            match read_at_least(file, page, at, PAGE.min(length - start)) {
                Err(error) if is_media_error(&error) => {
                    unread.push(at);
                    result = Err(error);
                }
                read => read?,
            }
        }
        result
    };
    match media::confirm(path, read_pages) {
        Err(error) if is_media_error(&error) => unreadable.extend(unread),
        read => read?,
    }
    for at in unreadable.range(range) {
        piece[(at - offset) as usize..][..PAGE].fill(0);
    }
    Ok(())
}

/// Shows a file from the disk in pieces of 1 MiB, while another thread reads the next ones. A media error means
/// that data is lost.
pub(super) fn read_ahead<E: From<io::Error>>(
    path: &Path,
    mut show: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let file = media::read(path, || open_past_cache(path))?;
    let size = media::read(path, || file.metadata())?.len();
    let path = path.to_owned();
    let (empty, to_fill) = bounded(PIECES_AHEAD_MAX);
    for _ in 0..PIECES_AHEAD_MAX {
        empty
            .send(read_buffer(READ_BYTES)?)
            .expect("the receiver exists");
    }
    let (filled, to_show) = bounded(PIECES_AHEAD_MAX);
    spawn_background("read-ahead", move || {
        for (offset, mut piece) in (0..size).step_by(READ_BYTES).zip(to_fill) {
            let length = (size - offset).min(MIB) as usize;
            let read = media::read(&path, || {
                read_at_least(&file, &mut piece[..READ_BYTES], offset, length)
            });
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

/// Returns memory for a direct read, in huge pages if the kernel grants that. A virtual disk may fill contiguous
/// memory several times as fast as scattered pages.
fn read_buffer(length: usize) -> io::Result<MmapMut> {
    let buffer = MmapMut::map_anon(length.next_multiple_of(HUGE_PAGE_BYTES))?;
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
    let probe = |file| match read_once(&file, &mut page, 0) {
        Err(error) if !is_media_error(&error) => Err(error),
        _ => Ok(file),
    };
    match direct.and_then(probe) {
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

/// Reads `size` bytes at `offset`, fewer where the file ends: for followers, which need what was written
/// lately. Unreadable pages are zeros, so the entries before them still reach the follower.
///
/// # Errors
/// [`DirectoryError`].
pub fn read_part(
    path: &Path,
    offset: u64,
    size: usize,
    mode: WriteMode,
) -> Result<Vec<u8>, DirectoryError> {
    let file = File::open(path).map_err(|source| failed(path, "open the file", source))?;
    let bytes = match mode {
        // Each direct commit would have to drop the cached pages of its range.
        WriteMode::Direct => bulk::read_range_direct(&file, offset, size).ok(),
        _ => mmap::copy_out(&file, offset, size).ok(),
    };
    if let Some(bytes) = bytes {
        return Ok(bytes);
    }
    // This finds the cause of the error, and its page.
    read_segment(path, |file| copy_of(file, offset, size))
}

/// Returns `size` bytes at any `offset`, fewer where the file ends.
pub fn copy_of(file: &mut dyn SegmentSource, offset: u64, size: usize) -> Vec<u8> {
    let end = file.size_bytes().clamp(offset, offset + size as u64);
    let mut bytes = Vec::with_capacity((end - offset) as usize);
    for start in (offset - offset % PAGE_SIZE_BYTES..end).step_by(PAGE_SIZE_BYTES as usize) {
        let wanted =
            offset.saturating_sub(start) as usize..PAGE_SIZE_BYTES.min(end - start) as usize;
        bytes.extend_from_slice(&file.read(start, PAGE_SIZE_BYTES as usize)[wanted]);
    }
    bytes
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

    const PAGE: usize = PAGE_SIZE_BYTES as usize;

    fn in_pieces(path: &Path, buffer: &mut Vec<u8>) -> Result<(), DirectoryError> {
        buffer.clear();
        read_segment(path, |file| {
            for offset in (0..file.size_bytes()).step_by(3 * PAGE) {
                buffer.extend_from_slice(file.read(offset, 3 * PAGE));
            }
            let beyond = buffer.split_off(file.size_bytes() as usize);
            assert!(beyond.iter().all(|byte| *byte == 0));
        })
    }

    /// Goal: parts of any size are read in any order, and a failed read is an error instead of the end of the log.
    #[test]
    fn parts() {
        let stored = tempfile::NamedTempFile::new().expect("a file");
        let written: Vec<u8> = (0..1_000 * PAGE).map(|at| (at % 251) as u8).collect();
        std::fs::write(&stored, &written).expect("written");
        let result = read_segment(stored.path(), |file| {
            for (page, count) in [(999, 1), (1, 1), (200, 300), (400, 600), (399, 2)] {
                let found = file.read((page * PAGE) as u64, count * PAGE);
                assert!(found == &written[page * PAGE..][..count * PAGE], "{page}");
            }
            stored.as_file().set_len(0).expect("truncated");
            assert_eq!(file.read(0, PAGE), [0; PAGE]);
        });
        assert!(result.is_err());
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
        let whole = std::fs::read(&path).expect("readable");
        for mode in WriteMode::ALL {
            let part = |offset, size| read_part(&path, offset, size, mode).expect("readable");
            assert_eq!(part(4_000, 200), whole[4_000..4_200]);
            assert_eq!(
                part(READ_BYTES as u64, 10_000).len(),
                5_000,
                "the file ends there"
            );
        }
    }
}
