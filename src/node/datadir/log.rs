//! Write path of a log: commits become durable, in order, one sync at a time.
//!
//! Owns all I/O on the segment in use, in one task on the shard's core. The task is detached and never cancelled,
//! because the outcome of a cancelled sync is unknown. Its owner passes prepared segments and commits, and gets
//! completions. A failed write or sync ends the process. A sync must never be retried, because after a failed one the
//! kernel forgets the pages that it could not write. Only a write for which there is no room is done again, as a whole.
//!
//! ```text
//! written   one write through the ring on a file opened O_DSYNC
//! mapped    a thread beside the core copies into the mapped segment, and syncs it
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use glommio::io::{BufferedFile, OpenOptions};
use kontiki_engine::base::limits::LOG_JOBS_MAX;

use super::directory::is_out_of_space;
use super::mapped::MappedLog;
use super::pace;
use super::segments::{PreparedSegment, SPACE_RETRY};
use crate::io::executor::{self, Queue};
use crate::io::fatal::fatal;

/// Method of writing commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteMode {
    /// One synchronous write.
    #[default]
    Written,
    /// Copies into the mapped segment and fdatasync, on a thread beside the core.
    Mapped,
}

/// Job for the log.
#[derive(Debug)]
pub enum LogJob<B> {
    /// Uses this segment for all later commits. All commits in the one before are durable.
    Open(PreparedSegment),
    /// Makes `bytes` durable at `offset` of the segment in use. Offset and length are whole pages.
    Commit {
        /// Returned with the completion.
        tag: u64,
        /// Offset in the segment, in bytes.
        offset: u64,
        /// Second offset for the same bytes, under the same sync: a segment has a copy of its header at its end.
        also_at: Option<u64>,
        /// The staged bytes. Returned with the completion.
        bytes: B,
    },
}

/// Completed job. Jobs complete in their order.
#[derive(Debug, PartialEq, Eq)]
pub enum LogDone<B> {
    /// The segment is in use.
    Opened {
        /// Sequence of the segment.
        sequence: u64,
    },
    /// The bytes are durable.
    Durable {
        /// The tag of the job.
        tag: u64,
        /// The buffer of the job, for reuse.
        bytes: B,
    },
}

struct Shared<B> {
    jobs: VecDeque<LogJob<B>>,
    done: VecDeque<LogDone<B>>,
    /// Jobs that the task works on: zero or one.
    in_flight: usize,
    writer: Option<Waker>,
    owner: Option<Waker>,
    closed: bool,
}

/// Handle of the write path.
pub struct LogWriter<B> {
    shared: Rc<RefCell<Shared<B>>>,
}

impl<B: AsRef<[u8]> + Send + 'static> LogWriter<B> {
    /// Starts the writing task on this core.
    #[must_use]
    pub fn start(mode: WriteMode) -> LogWriter<B> {
        let shared = Rc::new(RefCell::new(Shared {
            jobs: VecDeque::with_capacity(LOG_JOBS_MAX),
            done: VecDeque::with_capacity(LOG_JOBS_MAX),
            in_flight: 0,
            writer: None,
            owner: None,
            closed: false,
        }));
        let task = WriterTask {
            shared: Rc::clone(&shared),
            target: match mode {
                WriteMode::Mapped => Target::Mapped(MappedLog::start()),
                WriteMode::Written => Target::Written(None),
            },
        };
        executor::spawn_local(Queue::Shard, task.run()).detach();
        LogWriter { shared }
    }

    /// Submits a job. Jobs run one after the other.
    ///
    /// # Errors
    /// The job, if [`LOG_JOBS_MAX`] jobs are in the queue or wait for [`LogWriter::poll_done`].
    pub fn submit(&self, job: LogJob<B>) -> Result<(), LogJob<B>> {
        let mut shared = self.shared.borrow_mut();
        if shared.jobs.len() + shared.in_flight + shared.done.len() >= LOG_JOBS_MAX {
            return Err(job);
        }
        shared.jobs.push_back(job);
        if let Some(writer) = shared.writer.take() {
            writer.wake();
        }
        Ok(())
    }

    /// Returns the next completed job.
    pub fn poll_done(&self, cx: &mut Context<'_>) -> Poll<LogDone<B>> {
        let mut shared = self.shared.borrow_mut();
        if let Some(done) = shared.done.pop_front() {
            return Poll::Ready(done);
        }
        shared.owner = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Waits for the next completed job. Dropping the future loses nothing.
    pub async fn done(&self) -> LogDone<B> {
        std::future::poll_fn(|cx| self.poll_done(cx)).await
    }
}

impl<B> Drop for LogWriter<B> {
    /// The task ends after the submitted jobs.
    fn drop(&mut self) {
        let mut shared = self.shared.borrow_mut();
        shared.closed = true;
        if let Some(writer) = shared.writer.take() {
            writer.wake();
        }
    }
}

/// What the task writes to.
enum Target<B> {
    /// The segment in use, none before the first one.
    Written(Option<OpenSegment>),
    Mapped(MappedLog<B>),
}

struct OpenSegment {
    path: PathBuf,
    file: BufferedFile,
}

struct WriterTask<B> {
    shared: Rc<RefCell<Shared<B>>>,
    target: Target<B>,
}

impl<B: AsRef<[u8]> + Send + 'static> WriterTask<B> {
    async fn run(mut self) {
        while let Some(job) = self.next_job().await {
            let done = match job {
                LogJob::Open(segment) => {
                    let sequence = segment.sequence;
                    self.open(segment).await;
                    LogDone::Opened { sequence }
                }
                LogJob::Commit {
                    tag,
                    offset,
                    also_at,
                    bytes,
                } => LogDone::Durable {
                    tag,
                    bytes: self.commit(offset, also_at, bytes).await,
                },
            };
            let mut shared = self.shared.borrow_mut();
            shared.in_flight = 0;
            shared.done.push_back(done);
            if let Some(owner) = shared.owner.take() {
                owner.wake();
            }
        }
    }

    async fn next_job(&self) -> Option<LogJob<B>> {
        std::future::poll_fn(|cx| {
            let mut shared = self.shared.borrow_mut();
            if let Some(job) = shared.jobs.pop_front() {
                shared.in_flight = 1;
                return Poll::Ready(Some(job));
            }
            if shared.closed {
                return Poll::Ready(None);
            }
            shared.writer = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    async fn open(&mut self, segment: PreparedSegment) {
        let in_use = match &mut self.target {
            Target::Mapped(log) => return log.open(segment).await,
            Target::Written(in_use) => in_use,
        };
        let opened = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_DSYNC)
            .buffered_open(&segment.path)
            .await;
        let path = segment.path;
        match opened {
            Ok(file) => {
                if let Some(previous) = in_use.replace(OpenSegment { path, file }) {
                    // An error does not matter, because every commit was synced.
                    let _ = previous.file.close().await;
                }
            }
            Err(error) => stop(&path, "open", &error),
        }
    }

    /// Returns the bytes once they are durable.
    async fn commit(&mut self, offset: u64, also_at: Option<u64>, bytes: B) -> B {
        pace::count_commit(bytes.as_ref().len());
        let in_use = match &mut self.target {
            Target::Mapped(log) => return log.commit(offset, also_at, bytes).await,
            Target::Written(in_use) => in_use,
        };
        let segment = in_use.as_ref().expect("opened before the first commit");
        for offset in std::iter::once(offset).chain(also_at) {
            segment.write(offset, bytes.as_ref()).await;
        }
        bytes
    }
}

impl OpenSegment {
    /// Writes the bytes. Waits as long as the disk has no room: file systems that share blocks between copies of a file
    /// need new ones for the first write to each. Meanwhile the shard sees a disk that hangs, and the member leads no more.
    async fn write(&self, offset: u64, bytes: &[u8]) {
        let mut is_full = false;
        loop {
            match write_all(&self.file, offset, bytes).await {
                Ok(()) => break,
                Err(error) if is_out_of_space(&error) => {
                    if !is_full {
                        tracing::error!(
                            "{}: cannot write the log because the disk is full; retrying until space is freed: {error}",
                            self.path.display()
                        );
                    }
                    is_full = true;
                    executor::sleep(SPACE_RETRY).await;
                }
                Err(error) => stop(&self.path, "write", &error),
            }
        }
        if is_full {
            tracing::info!(
                "{}: the disk has free space again; log writes have resumed",
                self.path.display()
            );
        }
    }
}

/// Writes all bytes, usually with one call. A signal or a quota may shorten a write.
async fn write_all(file: &BufferedFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        // The ring needs a buffer of its own, so the staged bytes are copied.
        let rest = bytes[written..].to_vec();
        match file.write_at(rest, offset + written as u64).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            count => written += count,
        }
    }
    Ok(())
}

pub(super) fn stop(path: &Path, action: &str, error: &dyn Display) -> ! {
    fatal(format_args!(
        "{}: cannot {action} the log: {error}. Acknowledged writes are safe; others may be lost",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::read::{read_from_disk, sync_files};

    const SIZE: u64 = 64 << 10;
    const PAGE: usize = 4_096;

    fn prepared(directory: &Path, sequence: u64) -> PreparedSegment {
        let path = directory.join(format!("{sequence}.wal"));
        std::fs::write(&path, vec![0; SIZE as usize]).expect("written");
        PreparedSegment {
            sequence,
            path,
            recycled: false,
        }
    }

    /// Goal: in both modes commits complete in order and return their buffers, across a change of segments, and direct
    /// reads find them on the disk.
    #[test]
    fn commits_are_on_disk() {
        for mode in [WriteMode::Mapped, WriteMode::Written] {
            let root = tempfile::tempdir().expect("a directory");
            let path = root.path().to_owned();
            std::thread::spawn(move || {
                executor::run(async move {
                    let log = LogWriter::start(mode);
                    let page = |byte: u8| vec![byte; PAGE];
                    let (first, second) = (prepared(&path, 1), prepared(&path, 2));
                    let files = [first.path.clone(), second.path.clone()];
                    let commit = |tag: u64, offset, bytes| {
                        let also_at = (tag == 1).then_some(SIZE - PAGE as u64);
                        LogJob::Commit {
                            tag,
                            offset,
                            also_at,
                            bytes,
                        }
                    };
                    for job in [
                        LogJob::Open(first),
                        commit(1, 0, page(1)),
                        commit(2, PAGE as u64, page(2)),
                        LogJob::Open(second),
                        commit(3, 0, [page(3), page(4)].concat()),
                    ] {
                        log.submit(job).expect("room for five");
                    }
                    assert_eq!(log.done().await, LogDone::Opened { sequence: 1 });
                    assert_eq!(
                        log.done().await,
                        LogDone::Durable {
                            tag: 1,
                            bytes: page(1)
                        }
                    );
                    assert_eq!(
                        log.done().await,
                        LogDone::Durable {
                            tag: 2,
                            bytes: page(2)
                        }
                    );
                    assert_eq!(log.done().await, LogDone::Opened { sequence: 2 });
                    let both = [page(3), page(4)].concat();
                    assert_eq!(
                        log.done().await,
                        LogDone::Durable {
                            tag: 3,
                            bytes: both.clone()
                        }
                    );

                    sync_files(&files).expect("synced");
                    let mut bytes = vec![9; 3];
                    read_from_disk(&files[0], &mut bytes).expect("read");
                    assert_eq!(bytes.len() as u64, SIZE);
                    assert_eq!(bytes[..2 * PAGE], [page(1), page(2)].concat());
                    assert_eq!(bytes[SIZE as usize - PAGE..], page(1), "the copy");
                    read_from_disk(&files[1], &mut bytes).expect("read");
                    assert_eq!(bytes[..2 * PAGE], both);
                })
                .expect("a ring");
            })
            .join()
            .expect("the test passes");
        }
    }

    /// Goal: jobs beyond the bound are returned, also while completed ones wait for their owner.
    #[test]
    fn jobs_are_bounded() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().to_owned();
        std::thread::spawn(move || {
            executor::run(async move {
                let log = LogWriter::start(WriteMode::Mapped);
                log.submit(LogJob::Open(prepared(&path, 1))).expect("room");
                let commit = |tag| LogJob::Commit {
                    tag,
                    offset: 0,
                    also_at: None,
                    bytes: vec![0; PAGE],
                };
                for tag in 1..LOG_JOBS_MAX as u64 {
                    log.submit(commit(tag)).expect("room");
                }
                assert!(log.submit(commit(99)).is_err());
                assert_eq!(log.done().await, LogDone::Opened { sequence: 1 });
                log.submit(commit(100)).expect("room again");
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }
}
