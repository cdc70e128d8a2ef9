//! Write path of a log: commits become durable, in order, one sync at a time.
//!
//! Owns the log's thread, which does all I/O on the segment in use, so that the shard's core never waits for a file
//! system. The core passes prepared segments and commits, and gets completions. The thread shares the core's CPU,
//! because a wake on the same CPU is cheaper, and has a better priority.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll};

use kontiki_engine::wal::CommitNote;
use rustix::process::setpriority_process;

use super::last_commit::NoteWriter;
pub use super::log_file::{LogFile, WriteMode};
use super::pace;
use super::segments::PreparedSegment;
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::{Receiver, SendError, Sender, mailbox};

/// Priority of the log's thread. When all CPUs are busy, a sync would otherwise wait for milliseconds behind requests.
const NICE: i32 = -10;
/// Jobs given to a log's writer that have not completed: a commit, a segment change and its headers.
const LOG_JOBS_MAX: usize = 8;

/// Bytes of a commit, which need not lie in one buffer.
pub trait Parts {
    fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone;

    fn size_bytes(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }

    /// Returns the note to store once the bytes are durable.
    fn note(&self) -> Option<CommitNote> {
        None
    }
}

impl Parts for Vec<u8> {
    fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        std::iter::once(&self[..])
    }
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
        /// Second offset for the same bytes: a segment has a copy of its header at its end.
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

/// Handle of the write path. When it is dropped, the thread ends after the submitted jobs.
pub struct LogWriter<B> {
    jobs: Sender<LogJob<B>>,
    done: RefCell<Receiver<LogDone<B>>>,
    /// Number of submitted jobs that `poll_done` has not returned yet.
    pending_count: Cell<usize>,
    mode: WriteMode,
}

impl<B: Parts + Send + 'static> LogWriter<B> {
    /// Starts the thread, on the CPU of this core.
    #[must_use]
    pub fn start(mode: WriteMode) -> LogWriter<B> {
        let (jobs, submitted) = mailbox(LOG_JOBS_MAX);
        let (completed, done) = mailbox(LOG_JOBS_MAX);
        let thread = std::thread::Builder::new().name("log".into());
        if let Err(error) = thread.spawn(move || write(mode, submitted, &completed)) {
            fatal(format_args!("cannot start a thread: {error}"));
        }
        LogWriter {
            jobs,
            done: RefCell::new(done),
            pending_count: Cell::new(0),
            mode,
        }
    }

    pub fn mode(&self) -> WriteMode {
        self.mode
    }

    /// Submits a job. Jobs run one after the other, at the latest after [`LogWriter::flush`].
    ///
    /// # Errors
    /// The job, if `LOG_JOBS_MAX` jobs are in the queue or wait for [`LogWriter::poll_done`].
    pub fn submit(&self, job: LogJob<B>) -> Result<(), LogJob<B>> {
        if self.pending_count.get() >= LOG_JOBS_MAX {
            return Err(job);
        }
        self.pending_count.update(|count| count + 1);
        self.jobs.post(job).map_err(SendError::into_batch)
    }

    /// Wakes the thread if it has jobs. It then takes the CPU, so the core sends its messages first.
    pub fn flush(&self) {
        if self.is_busy() {
            self.jobs.ring();
        }
    }

    /// Returns whether a job was submitted that [`LogWriter::poll_done`] has not returned.
    pub fn is_busy(&self) -> bool {
        self.pending_count.get() > 0
    }

    /// Returns whether [`LogWriter::poll_done`] is ready.
    pub fn has_done(&self) -> bool {
        self.is_busy() && !self.done.borrow().is_empty()
    }

    /// Returns the next completed job. Wakes the task only for jobs that were submitted before the call.
    pub fn poll_done(&self, cx: &mut Context<'_>) -> Poll<LogDone<B>> {
        if !self.is_busy() {
            return Poll::Pending;
        }
        self.done.borrow_mut().poll_receive(cx).map(|done| {
            self.pending_count.update(|count| count - 1);
            done.expect("the thread works until this is dropped")
        })
    }

    /// Flushes, and waits for the next completed job. Dropping the future loses nothing.
    pub async fn done(&self) -> LogDone<B> {
        self.flush();
        std::future::poll_fn(|cx| self.poll_done(cx)).await
    }
}

fn write<B: Parts>(mode: WriteMode, mut jobs: Receiver<LogJob<B>>, done: &Sender<LogDone<B>>) {
    // None is the calling thread here, and not its whole process.
    match setpriority_process(None, NICE) {
        Ok(()) => tracing::info!(
            nice = NICE,
            "raised the priority of the thread that writes the log"
        ),
        Err(error) => tracing::warn!(
            %error,
            "cannot raise the priority of the thread that writes the log: syncs may wait behind other work on \
             saturated CPUs (LimitNICE=-10 or CAP_SYS_NICE allows it)"
        ),
    }
    let (mut file, mut notes) = (None, None);
    while let Some(job) = futures_lite::future::block_on(jobs.receive()) {
        let completed = match job {
            LogJob::Open(PreparedSegment { sequence, path, .. }) => {
                file = Some(LogFile::open(
                    &path,
                    file.as_ref().map_or(mode, LogFile::mode),
                ));
                notes.get_or_insert_with(|| NoteWriter::beside(&path));
                LogDone::Opened { sequence }
            }
            LogJob::Commit {
                tag,
                offset,
                also_at,
                bytes,
            } => {
                let file = file.as_mut().expect("opened before the first commit");
                pace::count_commit(bytes.size_bytes());
                for offset in std::iter::once(offset).chain(also_at) {
                    file.commit(offset, &bytes);
                }
                if let Some((notes, note)) = notes.as_mut().zip(bytes.note()) {
                    notes.store(note);
                }
                LogDone::Durable { tag, bytes }
            }
        };
        // There is room for every pending job. An error means that the shard has stopped.
        let _sent = done.send(completed);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::read::{read_from_disk, sync_files};
    use kontiki_runtime::io::executor;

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

    /// Goal: in each mode commits complete in order and return their buffers, across a change of segments, and direct
    /// reads find them on the disk.
    #[test]
    fn commits_are_on_disk() {
        for mode in WriteMode::ALL {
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
