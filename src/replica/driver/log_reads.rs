//! Reads of the log for followers that lag.
//!
//! Owns one background thread that reads one part after the other, so that the shard's core never waits for a disk. A
//! follower has at most one read waiting: a newer one replaces it, because the shard ignores the result of the older.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};
use std::time::Duration;

use crossbeam::channel::{self, bounded};
use kontiki_datadir::log::WriteMode;
use kontiki_datadir::read::read_part;
use kontiki_engine::shard::event::LogRead;
use kontiki_engine::wal::SegmentSequence;
use kontiki_host::clock::pause;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::fatal::fatal;
use kontiki_runtime::io::mailbox::{Receiver, Sender, mailbox};

/// Pause after a failed read, before the shard gets the result and tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reads of one log.
pub(super) struct LogReads {
    requests: channel::Sender<LogRead>,
    done: Receiver<(LogRead, Vec<u8>)>,
    waiting: VecDeque<LogRead>,
    is_reading: bool,
}

impl LogReads {
    /// Starts the thread. It ends when this is dropped.
    pub(super) fn start(log_directory: PathBuf, mode: WriteMode) -> LogReads {
        // One at a time.
        let (requests, requested) = bounded(1);
        let (results, done) = mailbox(1);
        let thread = spawn_background("log-reads", move || {
            read_requests(&log_directory, mode, &requested, &results);
        });
        if let Err(error) = thread {
            fatal(format_args!("cannot start a thread: {error}"));
        }
        LogReads {
            requests,
            done,
            waiting: VecDeque::new(),
            is_reading: false,
        }
    }

    /// Queues a read.
    pub(super) fn request(&mut self, read: LogRead) {
        self.waiting.retain(|waiting| waiting.to != read.to);
        self.waiting.push_back(read);
        self.read_next();
    }

    /// Returns the next result: no bytes if the read failed.
    pub(super) fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<(LogRead, Vec<u8>)> {
        match self.done.poll_receive(cx) {
            Poll::Ready(Some(done)) => {
                self.is_reading = false;
                self.read_next();
                Poll::Ready(done)
            }
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }

    fn read_next(&mut self) {
        if !self.is_reading
            && let Some(read) = self.waiting.pop_front()
        {
            let sent = self.requests.try_send(read);
            assert!(sent.is_ok(), "the thread waits for a request");
            self.is_reading = true;
        }
    }
}

fn read_requests(
    directory: &Path,
    mode: WriteMode,
    requests: &channel::Receiver<LogRead>,
    results: &Sender<(LogRead, Vec<u8>)>,
) {
    // Each segment is reported once.
    let mut unreadable: BTreeSet<SegmentSequence> = BTreeSet::new();
    for read in requests {
        let segment = read.location.segment;
        let size = usize::try_from(read.size_bytes).expect("at most a segment");
        let path = directory.join(segment.file_name());
        let bytes = match read_part(&path, read.location.offset, size, mode) {
            Ok(bytes) => {
                unreadable.remove(&segment);
                bytes
            }
            Err(error) => {
                // The shard tries again, and then sends the follower a checkpoint.
                if unreadable.insert(segment) {
                    tracing::warn!(
                        follower = %read.to,
                        index = %read.index,
                        "cannot read the log for a follower, trying again: {error}"
                    );
                }
                pause(RETRY_PAUSE);
                Vec::new()
            }
        };
        if !results.send_waiting((read, bytes)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use kontiki_engine::base::{Index, MemberId};
    use kontiki_engine::wal::{CommitSequence, Location};

    use super::*;
    use kontiki_runtime::io::executor;

    /// Goal: every follower gets its bytes, and a segment that was recycled meanwhile gives none.
    #[test]
    fn read_for_followers() {
        WriteMode::ALL.into_iter().for_each(check_reads);
    }

    fn check_reads(mode: WriteMode) {
        let root = tempfile::tempdir().expect("a directory");
        let directory = root.path().to_owned();
        let sequence = SegmentSequence(1);
        std::fs::write(directory.join(sequence.file_name()), [7; 100]).expect("written");
        let read = |to: u64, segment: u64| LogRead {
            to: MemberId(to),
            index: Index(1),
            location: Location {
                segment: SegmentSequence(segment),
                offset: 90,
                commit: CommitSequence(1),
            },
            size_bytes: 50,
        };
        std::thread::spawn(move || {
            executor::run(async move {
                let mut reads = LogReads::start(directory, mode);
                for read in [read(1, 1), read(2, 1), read(2, 9), read(3, 1)] {
                    reads.request(read);
                }
                let mut found = Vec::new();
                for _ in 0..3 {
                    let (read, bytes) = poll_fn(|cx| reads.poll_done(cx)).await;
                    found.push((read.to.0, bytes.len()));
                }
                assert_eq!(found, [(1, 10), (2, 0), (3, 10)]);
            })
            .expect("a ring");
        })
        .join()
        .expect("the test passes");
    }
}
