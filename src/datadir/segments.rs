//! Disk thread of a log: makes and recycles segments ahead of need.
//!
//! Owns all blocking work on segment files but the commits: allocation, filling, syncs of names. Responds by mail,
//! so the core never waits. Must never touch a segment that the log needs: segments leave the log
//! one by one, the oldest first, so that no gap appears.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use kontiki_engine::base::limits::PAGE_SIZE_BYTES;
use kontiki_engine::frame::PageBuffer;
use kontiki_host::clock::Clock;
use kontiki_runtime::io::background::{NotTaken, RequestThread};
use kontiki_runtime::io::mailbox;
use kontiki_runtime::io::mmap::read_ahead;
use kontiki_runtime::io::random::random_u64;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatvfs};
use rustix::param::page_size;
use rustix::process::geteuid;

use super::bulk;
use super::directory::{DirectoryError, exists, explain, rename_durably};
use super::log::{LogFile, WriteMode};
use super::marks::Mark;
use super::pace;
use super::private;
use super::recycled::Recycled;

/// Pause between two attempts to make or write a segment on a full disk.
pub(super) const SPACE_RETRY: Duration = Duration::from_secs(1);
/// Longest time between two measurements of the free space, which other shards and programs use too.
const ROOM_INTERVAL: Duration = Duration::from_secs(10);
/// Free blocks that ext4 keeps for itself, even from root.
const INTERNAL_BLOCKS_MAX: u64 = 4_096;
/// File name of a segment that is being filled.
pub(super) const UNFINISHED: &str = "unfinished.tmp";
/// Requests to one log's disk thread that have not been worked on: one spare and what is being recycled.
const DISK_REQUESTS_MAX: usize = 1_024;

/// Segment that is ready for commits: of full length, and written in full.
#[derive(Debug)]
pub struct PreparedSegment {
    /// Sequence of the segment, from the request.
    pub sequence: u64,
    /// Path of the file.
    pub path: PathBuf,
    /// Whether the file may hold bytes of an earlier segment.
    pub recycled: bool,
}

/// Response of the disk thread.
#[derive(Debug)]
pub enum DiskResponse {
    /// The requested segment.
    Ready(PreparedSegment),
    /// The disk is full. The request stays and is retried every second. Sent once per request.
    OutOfSpace {
        /// Sequence of the segment.
        sequence: u64,
    },
    /// The segment cannot be made, and a retry would not help.
    Failed {
        /// Sequence of the segment.
        sequence: u64,
        /// The file and the cause.
        error: SegmentError,
    },
}

/// A segment could not be made.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    /// The file is not as long as a segment must be.
    #[error("{}: the file has {found} bytes, a log segment has {expected}", path.display())]
    Size {
        /// The file.
        path: PathBuf,
        /// Length of the file in bytes.
        found: u64,
        /// Length of a segment in bytes.
        expected: u64,
    },
    /// The file cannot be made, or its name cannot be made durable.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

impl SegmentError {
    fn is_out_of_space(&self) -> bool {
        matches!(self, SegmentError::Directory(error) if error.is_out_of_space())
    }
}

#[derive(Debug)]
enum Request {
    Prepare { sequence: u64, path: PathBuf },
    Recycle { path: PathBuf },
}

/// Settings of a disk thread.
#[derive(Clone, Debug)]
pub struct DiskSettings {
    /// Directory of the segments.
    pub directory: PathBuf,
    /// Size of every segment in bytes.
    pub segment_size_bytes: u64,
    /// Method by which commits will be written to the segments.
    pub mode: WriteMode,
    /// Whether the files take memory.
    pub is_in_memory: bool,
}

/// Handle of a disk thread. Dropping it ends the thread after the queued requests.
#[derive(Debug)]
pub struct DiskThread {
    thread: RequestThread<Request>,
    room_bytes: Arc<AtomicU64>,
}

impl DiskThread {
    /// Starts the thread. It sends its responses to `answers`.
    ///
    /// # Errors
    /// The kernel refuses the thread.
    pub fn start(
        settings: DiskSettings,
        answers: mailbox::Sender<DiskResponse>,
    ) -> io::Result<DiskThread> {
        let room_bytes = Arc::new(AtomicU64::new(0));
        let measured = Arc::clone(&room_bytes);
        let thread = RequestThread::start("disk", DISK_REQUESTS_MAX, move |requests| {
            let worker = Worker {
                recycled: Recycled::find(&settings.directory, Clock::new().now())
                    .in_memory(settings.is_in_memory),
                settings,
                answers,
            };
            worker.run(requests, &measured);
        });
        thread.map(|thread| DiskThread { thread, room_bytes })
    }

    /// Returns the room for further segments at the last measurement: free space, and the recycled files.
    #[must_use]
    pub fn room_bytes(&self) -> u64 {
        self.room_bytes.load(Ordering::Relaxed)
    }

    /// Requests segment `sequence` at `path`. An existing file of the right length is used as it is: the active segment
    /// at a restart, or a spare of an earlier run.
    ///
    /// # Errors
    /// [`NotTaken`]: the queue is full.
    pub fn prepare(&self, sequence: u64, path: PathBuf) -> Result<(), NotTaken> {
        self.thread.request(Request::Prepare { sequence, path })
    }

    /// Recycles a segment that the log does not need. The oldest must come first, because a gap would be refused at the
    /// next start.
    ///
    /// # Errors
    /// [`NotTaken`]: the queue is full. Try again later.
    pub fn recycle(&self, path: PathBuf) -> Result<(), NotTaken> {
        // The request for the next segment must always fit.
        self.thread.request_leaving_room(Request::Recycle { path })
    }
}

struct Worker {
    settings: DiskSettings,
    answers: mailbox::Sender<DiskResponse>,
    recycled: Recycled,
}

impl Worker {
    fn run(mut self, requests: &Receiver<Request>, room_bytes: &AtomicU64) {
        let _ = std::fs::remove_file(self.settings.directory.join(UNFINISHED));
        loop {
            let pause = self.recycled.free_step(Clock::new().now());
            let room = self.recycled.room_bytes(self.settings.segment_size_bytes);
            room_bytes.store(room, Ordering::Relaxed);
            let look = match self.recycled.is_settled() {
                true => ROOM_INTERVAL,
                false => SPACE_RETRY,
            };
            match requests.recv_timeout(pause.unwrap_or(look)) {
                Ok(Request::Prepare { sequence, path }) => {
                    if !self.prepare(sequence, path, requests) {
                        return;
                    }
                }
                Ok(Request::Recycle { path }) => self.recycled.add(path, Clock::new().now()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Responds to one request, and retries while the disk is full or the files are deleted. Returns false if the log is
    /// gone meanwhile.
    fn prepare(&mut self, sequence: u64, path: PathBuf, requests: &Receiver<Request>) -> bool {
        let mut told = false;
        loop {
            let lack_of_space = match self.make(sequence, &path) {
                Ok(segment) => return self.answer(DiskResponse::Ready(segment)),
                Err(error) if error.is_out_of_space() && self.recycled.free_now() => continue,
                Err(error) if error.is_out_of_space() => Some(error),
                Err(_) if super::presence::check_deleted() => None,
                Err(error) => {
                    return self.answer(DiskResponse::Failed { sequence, error });
                }
            };
            if let Some(error) = lack_of_space.filter(|_| !told) {
                tracing::info!(
                    "no disk space for a new log segment; waiting for a checkpoint to free an old one: {error}"
                );
                told = true;
                if !self.answer(DiskResponse::OutOfSpace { sequence }) {
                    return false;
                }
            }
            // A segment that is recycled meanwhile needs no new space.
            match requests.recv_timeout(SPACE_RETRY) {
                Ok(Request::Recycle { path }) => self.recycled.add(path, Clock::new().now()),
                Ok(Request::Prepare { sequence, .. }) => {
                    unreachable!("segment {sequence} is requested before the last one is there");
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return false,
            }
        }
    }

    /// Sends a response, and waits while the mailbox is full. Returns false if the receiver is gone.
    fn answer(&self, answer: DiskResponse) -> bool {
        self.answers.send_waiting(answer)
    }

    fn make(&mut self, sequence: u64, path: &Path) -> Result<PreparedSegment, SegmentError> {
        if let Ok(file) = File::open(path) {
            drop_cached_pages(&file);
        }
        let recycled = exists(path)? || self.reuse(path)?;
        if !recycled {
            self.create(path)?;
        }
        // Before the first commit, as the mark requires.
        Mark::BEGUN.set(&self.settings.directory)?;
        let metadata = path
            .metadata()
            .map_err(|source| explain(path, "open the log segment", source))?;
        let (found, expected) = (metadata.len(), self.settings.segment_size_bytes);
        if found != expected {
            return Err(SegmentError::Size {
                path: path.to_owned(),
                found,
                expected,
            });
        }
        Ok(PreparedSegment {
            sequence,
            path: path.to_owned(),
            recycled,
        })
    }

    /// Renames a recycled file to `path`. Returns false if a segment has to be made.
    fn reuse(&mut self, path: &Path) -> Result<bool, DirectoryError> {
        let Some(kept) = self.recycled.take(Clock::new().now()) else {
            return Ok(false);
        };
        let unfinished = self.settings.directory.join(UNFINISHED);
        // An operator may have truncated the file.
        let size_bytes = kept.path.metadata().map_or(0, |found| found.len());
        let is_ready = !kept.needs_zeros && size_bytes == self.settings.segment_size_bytes;
        let target = if is_ready { path } else { &unfinished };
        match rename_durably(&kept.path, target) {
            Ok(()) => Ok(is_ready),
            // An operator may remove these files.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(explain(
                &kept.path,
                "rename the recycled log segment",
                error,
            )),
        }
    }

    /// Makes a segment, and writes all of it: a commit then changes no metadata.
    fn create(&self, path: &Path) -> Result<(), DirectoryError> {
        let unfinished = self.settings.directory.join(UNFINISHED);
        let fill = || -> io::Result<()> {
            // It may be a recycled file, which keeps its blocks.
            let file = private::open(&unfinished)?;
            // Otherwise each commit on btrfs would need new space, and the log has its own checksums.
            bulk::disable_copy_on_write(&file);
            let size = self.settings.segment_size_bytes;
            allocate(&file, size)?;
            drop_cached_pages(&file);
            write_zeros(&file, size, self.settings.mode)?;
            file.sync_all()?;
            rename_durably(&unfinished, path)
        };
        fill().map_err(|source| {
            // Frees the space, and leaves nothing for the next attempt.
            let _ = std::fs::remove_file(&unfinished);
            explain(path, "create the log segment", source)
        })
    }
}

/// Segment for measurements. Its file is removed on drop, and no earlier: btrfs and ZFS do not sync a deleted file.
pub struct TrialSegment {
    pub log: LogFile,
    _name: TrialName,
}

struct TrialName(PathBuf);

impl Drop for TrialName {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns a segment for measurements in `directory`.
///
/// # Errors
/// The file cannot be created or filled.
pub fn trial_segment(
    directory: &Path,
    size_bytes: u64,
    mode: WriteMode,
) -> io::Result<TrialSegment> {
    let path = directory.join(format!(".kontiki-preflight-{:x}", random_u64()?));
    let file = private::create_new(&path)?;
    let name = TrialName(path);
    bulk::disable_copy_on_write(&file);
    file.set_len(size_bytes)?;
    let log = LogFile::try_open(&name.0, mode)?;
    write_zeros(&file, size_bytes, mode)?;
    file.sync_all()?;
    Ok(TrialSegment { log, _name: name })
}

/// Drops what an earlier run or a backup has left in the page cache. That may be in large units, and a small commit to
/// a mapping would write a whole unit. Ignores errors: only speed depends on it.
pub(super) fn drop_cached_pages(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Fills a file in synced steps. A single sync of a whole segment would delay a commit by tens of milliseconds.
fn write_zeros(file: &File, size_bytes: u64, mode: WriteMode) -> io::Result<()> {
    // A write of whole pages of the kernel does not read them first, so they need not be in the cache.
    let is_cached = page_size() as u64 > PAGE_SIZE_BYTES;
    let mut zeros = PageBuffer::new();
    let mut offset = 0;
    while offset < size_bytes {
        let end = size_bytes.min(offset + pace::step_bytes() as u64);
        zeros.resize((end - offset) as usize, 0);
        pace::step(zeros.len(), || {
            if is_cached {
                // A larger write would make a large unit of page cache, and each small commit would write all of it.
                let page = &zeros[..PAGE_SIZE_BYTES as usize];
                let mut pages = (offset..end).step_by(page.len());
                pages.try_for_each(|at| file.write_all_at(page, at))?;
            } else {
                bulk::write_direct(file, &zeros, offset)?;
            }
            file.sync_data()
        })?;
        if mode == WriteMode::Mapped {
            // A store needs its page in the cache. Reading it back takes a quarter of the CPU of writing it there.
            read_ahead(offset as usize..end as usize, |start, length| {
                fadvise(
                    file,
                    start as u64,
                    NonZeroU64::new(length as u64),
                    Advice::WillNeed,
                )
            });
        }
        offset = end;
    }
    Ok(())
}

/// Allocates the part of `size_bytes` that a file lacks. XFS would want free space even for blocks that the file has.
fn allocate(file: &File, size_bytes: u64) -> io::Result<()> {
    let held = file.metadata()?.len();
    if held >= size_bytes {
        return file.set_len(size_bytes);
    }
    // An allocation that fails holds all free space for a moment, and a checkpoint would find none.
    check_room(file, size_bytes - held)?;
    match fallocate(file, FallocateFlags::empty(), held, size_bytes - held) {
        // The zeros reserve space as well.
        Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Fails if the file system reports less than `size_bytes` of room for this process.
fn check_room(file: &File, size_bytes: u64) -> io::Result<()> {
    let space = fstatvfs(file)?;
    let mut blocks = space.f_bavail;
    // Root may use further blocks. On btrfs these are for metadata.
    if geteuid().is_root() && !bulk::is_on_btrfs(file)? {
        blocks = blocks.max(space.f_bfree.saturating_sub(INTERNAL_BLOCKS_MAX));
    }
    let is_reported = space.f_blocks > 0;
    if is_reported && blocks.saturating_mul(space.f_frsize) < size_bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::is_out_of_space;
    use kontiki_runtime::io::executor;

    const SIZE: u64 = 256 << 10;

    fn start(directory: &Path) -> (DiskThread, mailbox::Receiver<DiskResponse>) {
        let (answers, received) = mailbox::mailbox(4);
        let settings = DiskSettings {
            directory: directory.to_owned(),
            segment_size_bytes: SIZE,
            mode: WriteMode::Written,
            is_in_memory: false,
        };
        (
            DiskThread::start(settings, answers).expect("a thread"),
            received,
        )
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = directory
            .read_dir()
            .expect("listed")
            .map(|entry| {
                entry
                    .expect("read")
                    .file_name()
                    .into_string()
                    .expect("text")
            })
            .collect();
        names.sort();
        names
    }

    fn mark(path: &Path, byte: u8) {
        let file = File::options().write(true).open(path).expect("opened");
        file.write_all_at(&[byte], 0).expect("written");
    }

    fn first_byte(path: &Path) -> u8 {
        std::fs::read(path).expect("read")[0]
    }

    async fn ready(answers: &mut mailbox::Receiver<DiskResponse>) -> PreparedSegment {
        match answers.receive().await {
            Some(DiskResponse::Ready(segment)) => segment,
            other => panic!("no segment: {other:?}"),
        }
    }

    /// Goal: a new segment is complete, an existing one is used as it is, and unfinished files are removed.
    #[test]
    fn made_and_taken() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::fs::write(path.join(UNFINISHED), "of an earlier run").expect("written");
        std::thread::spawn(move || {
            executor::run(async move {
                let (disk, mut answers) = start(&path);
                disk.prepare(1, path.join("1.wal")).expect("taken");
                let first = ready(&mut answers).await;
                assert!(!first.recycled && first.sequence == 1);
                let content = std::fs::read(&first.path).expect("read");
                assert!(content == vec![0; SIZE as usize]);
                mark(&first.path, b'h');
                disk.prepare(1, path.join("1.wal")).expect("taken");
                let again = ready(&mut answers).await;
                assert!(again.recycled);
                assert_eq!(first_byte(&again.path), b'h');
                assert_eq!(names(&path), ["1.wal", "begun"]);
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }

    /// Goal: recycled segments leave the log and are reused. Those of an earlier run are reused without their commits.
    #[test]
    fn recycled_in_order() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::thread::spawn(move || {
            executor::run(async move {
                let (disk, mut answers) = start(&path);
                for sequence in 1..=4 {
                    disk.prepare(sequence, path.join(format!("{sequence}.wal")))
                        .expect("taken");
                    mark(&ready(&mut answers).await.path, sequence as u8);
                }
                for sequence in 1..=3 {
                    disk.recycle(path.join(format!("{sequence}.wal")))
                        .expect("taken");
                }
                disk.prepare(5, path.join("5.wal")).expect("taken");
                let reused = ready(&mut answers).await;
                assert!(reused.recycled);
                let number = first_byte(&reused.path);
                assert_eq!(number, 3, "the newest");
                drop(disk);
                let (disk, mut answers) = start(&path);
                disk.prepare(6, path.join("6.wal")).expect("taken");
                assert_eq!(first_byte(&ready(&mut answers).await.path), 0);
                assert_eq!(names(&path), ["1.free", "4.wal", "5.wal", "6.wal", "begun"]);
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }

    /// Goal: a truncated segment is filled again before its file is reused.
    #[test]
    fn truncated_segment_is_filled() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::thread::spawn(move || {
            executor::run(async move {
                std::fs::write(path.join("1.wal"), "").expect("written");
                let (disk, mut answers) = start(&path);
                disk.recycle(path.join("1.wal")).expect("taken");
                disk.prepare(2, path.join("2.wal")).expect("taken");
                assert!(!ready(&mut answers).await.recycled);
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }

    /// Goal: a lack of room is found without an allocation, and is the error of a full disk.
    #[test]
    fn room_is_checked() {
        let file = tempfile::tempfile().expect("a file");
        check_room(&file, SIZE).expect("room for a test");
        let error = check_room(&file, u64::MAX).expect_err("no disk is that large");
        assert!(is_out_of_space(&error));
    }

    /// Goal: a segment of a wrong length and a missing directory are responses, not panics.
    #[test]
    fn failures_are_answers() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::thread::spawn(move || {
            executor::run(async move {
                std::fs::write(path.join("1.wal"), "short").expect("written");
                let (disk, mut answers) = start(&path);
                for (file, expected) in [("1.wal", "5 bytes"), ("gone/2.wal", "cannot create")] {
                    disk.prepare(1, path.join(file)).expect("taken");
                    match answers.receive().await {
                        Some(DiskResponse::Failed { error, .. }) => {
                            assert!(error.to_string().contains(expected), "{error}");
                        }
                        other => panic!("{other:?}"),
                    }
                }
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }
}
