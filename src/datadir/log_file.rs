//! The segment in use, as the log's thread writes it. Everything here blocks.
//!
//! A store to a mapped page, a write and a sync can all wait for the file system: for a thaw, for a journal that another
//! sync holds, for space. A failed write or sync ends the process. A sync must never be retried, because after a failed
//! one the kernel forgets the pages that it could not write. Only a commit for which there is no room is done again, as
//! a whole.
//!
//! ```text
//! mapped    copy into the mapping, fdatasync
//! written   one write to the file, which is opened with O_DSYNC
//! direct    one write with O_DIRECT, fdatasync
//! ```

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::frame::PageBuffer;
use kontiki_host::clock::pause;
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mmap::{MappedSegment, dirtied_bytes};
use rustix::param::page_size;

use super::directory::is_out_of_space;
use super::log::Parts;
use super::presence;
use super::segments::{SPACE_RETRY, drop_cached_pages};

/// Types of file systems that give each write new blocks, from statfs(2): btrfs, ZFS, bcachefs, F2FS, NILFS.
const COPY_ON_WRITE: [u32; 5] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0xf2f5_2010, 0x3434];

/// Bytes that a commit may make dirty beside its own: some file systems count their metadata.
const EXCESS_BYTES_MAX: u64 = 2 * PAGE_SIZE_BYTES;
/// Distance of the offsets at which a commit measures the bytes that it makes dirty. Each folio of this size or more
/// begins at such an offset.
const MEASURE_STRIDE_BYTES: u64 = 16 * PAGE_SIZE_BYTES;
/// Times that a segment's cache is dropped. That does not help on a file system whose blocks are larger than a page.
const CACHE_DROPS_MAX: u32 = 64;

/// A buffer that a large entry has grown above this size is freed after its commit.
const GATHERED_BYTES_KEPT_MAX: usize = 1 << 20;

/// Method of writing commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// One synchronous write.
    Written,
    /// A copy into the mapped segment, and fdatasync.
    Mapped,
    /// One write past the page cache, and fdatasync. Some SSDs are much slower with a synchronous direct write.
    Direct,
}

impl WriteMode {
    pub const ALL: [WriteMode; 3] = [WriteMode::Mapped, WriteMode::Written, WriteMode::Direct];

    /// Returns the mode for a log in `directory`. With copy-on-write, each first store to a page reserves space, which
    /// costs more than a write. With pages above 4 KiB, each sync would write earlier commits again.
    #[must_use]
    pub fn best_for(directory: &Path) -> WriteMode {
        let found = rustix::fs::statfs(directory);
        let is_in_place = found.is_ok_and(|found| !COPY_ON_WRITE.contains(&(found.f_type as u32)));
        if is_in_place && page_size() as u64 == PAGE_SIZE_BYTES {
            WriteMode::Mapped
        } else {
            WriteMode::Written
        }
    }

    /// Returns the name in flags and log lines.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            WriteMode::Written => "written",
            WriteMode::Mapped => "mapped",
            WriteMode::Direct => "direct",
        }
    }
}

/// Open segment. After a failure of its mode, the rest of it is `written`.
pub struct LogFile {
    path: PathBuf,
    mode: WriteMode,
    file: File,
    /// The file, opened for direct writes. None in other modes, and once such a write has failed.
    direct: Option<File>,
    /// None in other modes than `mapped`, and once the kernel has refused the mapping or a page of it.
    map: Option<MappedSegment>,
    cache_drop_count: u32,
    /// Parts of the last commit that was not mapped.
    gathered: PageBuffer,
}

/// Failed call on a segment.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the log: {source}")]
pub struct LogFileError {
    action: &'static str,
    source: io::Error,
}

impl LogFileError {
    fn of(action: &'static str) -> impl Fn(io::Error) -> LogFileError {
        move |source| LogFileError { action, source }
    }

    fn stop(&self, path: &Path) -> ! {
        fatal(format_args!(
            "{}: {self}. Acknowledged writes are safe; others may be lost",
            path.display()
        ))
    }
}

impl From<LogFileError> for io::Error {
    fn from(error: LogFileError) -> io::Error {
        error.source
    }
}

impl LogFile {
    pub(super) fn open(path: &Path, mode: WriteMode) -> LogFile {
        loop {
            match LogFile::try_open(path, mode) {
                Ok(log) => {
                    presence::watch_segment(path, &log.file);
                    return log;
                }
                Err(_) if presence::check_deleted() => pause(SPACE_RETRY),
                Err(error) => error.stop(path),
            }
        }
    }

    pub(super) fn try_open(path: &Path, mode: WriteMode) -> Result<LogFile, LogFileError> {
        let failed = LogFileError::of("open");
        let mut options = File::options();
        let options = options.read(true).write(true).custom_flags(libc::O_DSYNC);
        let file = options.open(path).map_err(&failed)?;
        let map = (mode == WriteMode::Mapped).then(|| MappedSegment::map(&file));
        let map = map.and_then(|map| map.inspect_err(|error| note_unmapped(path, error)).ok());
        let mut log = LogFile {
            path: path.to_owned(),
            mode,
            file,
            direct: None,
            map,
            cache_drop_count: 0,
            gathered: PageBuffer::new(),
        };
        if mode == WriteMode::Direct {
            match options.custom_flags(libc::O_DIRECT).open(path) {
                Ok(direct) => log.direct = Some(direct),
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    log.note_no_direct(&error)
                }
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(log)
    }

    /// Returns the mode for further segments: `written` if the file system has refused `direct`.
    pub(super) fn mode(&self) -> WriteMode {
        self.mode
    }

    /// Returns the mode of the next commit.
    #[must_use]
    pub fn mode_in_use(&self) -> WriteMode {
        match (&self.map, &self.direct) {
            (Some(_), _) => WriteMode::Mapped,
            (_, Some(_)) => WriteMode::Direct,
            _ => WriteMode::Written,
        }
    }

    /// Returns once the bytes are durable at `offset`. Waits as long as the disk has no room: file systems that share
    /// blocks between copies of a file need new ones for the first write to each. Meanwhile the shard sees a disk that
    /// hangs, and the member leads no more.
    pub(super) fn commit(&mut self, offset: u64, bytes: &impl Parts) {
        let mut is_full = false;
        while let Err(error) = self.try_commit(offset, bytes) {
            if !is_out_of_space(&error.source) {
                error.stop(&self.path);
            }
            if !std::mem::replace(&mut is_full, true) {
                tracing::error!(
                    "{}: cannot write the log because the disk is full; retrying until space is freed: {}",
                    self.path.display(),
                    error.source
                );
            }
            pause(SPACE_RETRY);
        }
        if is_full {
            tracing::info!(
                "{}: the disk has free space again; log writes have resumed",
                self.path.display()
            );
        }
    }

    /// Makes the bytes durable at `offset`.
    ///
    /// # Errors
    /// A write or a sync has failed. Only a lack of space allows another attempt.
    pub fn try_commit(&mut self, offset: u64, bytes: &impl Parts) -> Result<(), LogFileError> {
        if let Some(map) = self.map.take() {
            // An empty write waits for a frozen file system. A store would wait with a lock that the cores need too: always
            // before Linux 6.7, and with any kernel if the cache has lost the page.
            let _thawed = self.file.write_at(&[], offset);
            let size = bytes.size_bytes() as u64;
            let is_measured = offset.next_multiple_of(MEASURE_STRIDE_BYTES) < offset + size;
            let dirtied_max = is_measured.then(|| {
                dirtied_bytes() + size.next_multiple_of(page_size() as u64) + EXCESS_BYTES_MAX
            });
            match map.copy_in(offset, bytes.parts()) {
                Ok(map) => match self.file.sync_data() {
                    Ok(()) => {
                        self.prepare_next(map, offset + size, dirtied_max);
                        return Ok(());
                    }
                    Err(error) if is_out_of_space(&error) => note_unmapped(&self.path, &error),
                    Err(error) => return Err(LogFileError::of("sync")(error)),
                },
                // The write gets the cause.
                Err(error) => note_unmapped(&self.path, &error),
            }
        }
        self.gathered.clear();
        self.gathered.reserve_exact(bytes.size_bytes());
        bytes
            .parts()
            .for_each(|part| self.gathered.extend_from_slice(part));
        if !self.write_direct(offset)? {
            let written = self.file.write_all_at(&self.gathered, offset);
            written.map_err(LogFileError::of("write"))?;
        }
        if self.gathered.capacity() > GATHERED_BYTES_KEPT_MAX {
            self.gathered = PageBuffer::new();
        }
        Ok(())
    }

    /// Returns whether the gathered bytes are durable at `offset` by a direct write.
    fn write_direct(&mut self, offset: u64) -> Result<bool, LogFileError> {
        let Some(direct) = &self.direct else {
            return Ok(false);
        };
        match direct
            .write_all_at(&self.gathered, offset)
            .map(|()| direct.sync_data())
        {
            Ok(Ok(())) => return Ok(true),
            // The next write finds out whether there is space.
            Ok(Err(error)) | Err(error) if is_out_of_space(&error) => {}
            // The device's blocks may be larger than a page.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.note_no_direct(&error)
            }
            Err(error) => return Err(LogFileError::of("write")(error)),
            Ok(Err(error)) => return Err(LogFileError::of("sync")(error)),
        }
        self.direct = None;
        Ok(false)
    }

    fn note_no_direct(&mut self, error: &io::Error) {
        self.mode = WriteMode::Written;
        tracing::warn!(
            "{}: the file system refuses direct writes, so the log uses --wal-write written: {error}",
            self.path.display()
        );
    }

    /// Prepares the mapping for the commit at `end`. `dirtied_max` bounds [`dirtied_bytes`] after a measured commit.
    ///
    /// The read-ahead of another program, such as a file backup, fills the cache with folios of up to 2 MiB. Each commit
    /// would write a whole folio. So a commit beyond its bound drops the cache, and the log reads single pages again.
    fn prepare_next(&mut self, mut map: MappedSegment, end: u64, dirtied_max: Option<u64>) {
        if dirtied_max.is_some_and(|max| dirtied_bytes() > max)
            && self.cache_drop_count < CACHE_DROPS_MAX
        {
            self.cache_drop_count += 1;
            map.release();
            drop_cached_pages(&self.file);
        }
        self.map.insert(map).advance(end);
    }
}

fn note_unmapped(path: &Path, error: &io::Error) {
    tracing::warn!(
        "{}: cannot use a mapping of this log segment, so it is written instead: {error}",
        path.display()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a direct commit reaches the file. A refused one is written, and so are further segments.
    #[test]
    fn direct_commits() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, vec![0; 1 << 20]).expect("written");
        file.as_file().sync_all().expect("synced");
        let mut log = LogFile::open(file.path(), WriteMode::Direct);
        log.commit(PAGE_SIZE_BYTES, &vec![1; PAGE_SIZE_BYTES as usize]);
        if let Some(direct) = &log.direct {
            let flags = rustix::fs::fcntl_getfl(direct).expect("its flags");
            assert!(flags.contains(rustix::fs::OFlags::DIRECT));
        }
        // Most file systems refuse this alignment.
        let refuses = log
            .direct
            .as_ref()
            .is_none_or(|direct| direct.write_at(&[2], 1).is_err());
        log.commit(1, &vec![2; 3]);
        assert_eq!(log.mode() == WriteMode::Written, refuses);
        let bytes = std::fs::read(&file).expect("read");
        assert_eq!(
            (&bytes[..5], bytes[PAGE_SIZE_BYTES as usize]),
            (&[0, 2, 2, 2, 0][..], 1)
        );
    }

    /// Goal: after another program has read the segment into the cache, commits write more than their page for
    /// one stride at most.
    #[test]
    fn small_commits_after_a_file_backup() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, vec![0; 16 << 20]).expect("written");
        file.as_file().sync_all().expect("synced");
        let mut log = LogFile::open(file.path(), WriteMode::Mapped);
        for first_page in [1_000, 3_000] {
            drop_cached_pages(file.as_file());
            io::copy(&mut file.reopen().expect("opened"), &mut io::sink()).expect("read");
            let mut large = (first_page..first_page + 64).filter(|page| {
                let before = dirtied_bytes();
                log.commit(page * PAGE_SIZE_BYTES, &vec![1; PAGE_SIZE_BYTES as usize]);
                dirtied_bytes() - before > page_size() as u64 + EXCESS_BYTES_MAX
            });
            if let Some(first) = large.next() {
                let last = large.last().unwrap_or(first);
                assert!(last <= first.next_multiple_of(16), "{first} to {last}");
                assert_ne!(log.cache_drop_count, 0);
            } else {
                // Unlike `eprintln!`, this shows in a run that passes.
                let note = b"a file backup is not tested: this file system has no large folios\n";
                io::Write::write_all(&mut io::stderr(), note).expect("written");
            }
        }
    }
}
