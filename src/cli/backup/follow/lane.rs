//! The way of one shard's revisions into the archive: a reader, a bounded queue, and a writer.
//!
//! While the archive is down, the queue fills and the reader stops. The source's history then holds the rest.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_client::{now, wait};

use super::source::Source;
use super::{BackupProcess, RETRY_INTERVAL, Timeline, UNSTORED, Warnings};
use crate::backup::archive::Archive;
use crate::changes::stream::{ChangeStream, StreamError};
use crate::changes::{Position, Revision, wall_ms};

/// Memory of the queues of all shards. Each queue may exceed its share by one revision.
const QUEUES_BYTES_MAX: usize = 64 << 20;
/// Memory of the revisions of one segment. A segment may exceed it by one revision.
const SEGMENT_BYTES_MAX: usize = 8 << 20;
const HEAD_INTERVAL: Duration = Duration::from_secs(5);
/// Time in which a reader may catch up after a signal.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) struct Lane {
    queue: Mutex<Queue>,
    queue_bytes_max: usize,
    /// End of the stored segments.
    stored: Mutex<Position>,
}

#[derive(Default)]
struct Queue {
    revisions: VecDeque<Revision>,
    size_bytes: usize,
    /// Wall time at which the source had nothing beyond this queue.
    current_ms: i64,
    /// Last revision whose users the stream has sent, and their version.
    users_sent: (i64, u64),
    /// Last revision that was queued when the writer last had the users checked.
    checked_revision: i64,
    /// Whether the reader has ended.
    is_closed: bool,
}

impl Lane {
    pub(super) fn new(start: Position, shard_count: usize) -> Lane {
        Lane {
            queue: Mutex::default(),
            queue_bytes_max: QUEUES_BYTES_MAX / shard_count,
            stored: Mutex::new(start),
        }
    }

    pub(super) fn stored(&self) -> Position {
        lock(&self.stored).clone()
    }

    /// Returns the last time at which the source had no revision that the reader lacks.
    pub(super) fn read_ms(&self) -> i64 {
        lock(&self.queue).current_ms
    }

    /// Fills the queue until the timeline or the command ends. After a signal, first reads what the source has by then.
    pub(super) fn read(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        mut source: Source,
        is_fresh: bool,
    ) {
        let start = self.stored();
        source.reload();
        let mut stream = ChangeStream::new(&source.client, start.clone(), is_fresh).with_users();
        let (mut warnings, mut stop) = (Warnings::default(), None);
        let is_over = || timeline.end.get().is_some() || process.fatal.get().is_some();
        while !is_over() {
            if process.is_stopping() {
                let (stop_ms, due) =
                    *stop.get_or_insert_with(|| (wall_ms(), now() + STOP_TIME_MAX));
                if stream.position().current_ms > stop_ms || now() >= due {
                    break;
                }
            }
            if self.is_full() {
                wait(RETRY_INTERVAL, || !self.is_full());
                continue;
            }
            match stream.poll() {
                Ok(revision) => self.push(timeline, revision, &stream),
                Err(StreamError::Broken(reason)) => {
                    timeline
                        .has_diverged
                        .fetch_or(reason.is_other_history(), SeqCst);
                    timeline
                        .end
                        .get_or_init(|| format!("in shard {}, {reason}", start.shard));
                }
                Err(StreamError::Source(failure)) => {
                    process.note_failure(&mut warnings, "cannot read changes", &source, &failure);
                    if source.reload() {
                        stream =
                            ChangeStream::new(&source.client, stream.position().clone(), false)
                                .with_users();
                    }
                    if !wait(RETRY_INTERVAL, || process.is_stopping()) {
                        break;
                    }
                }
            }
            let has_caught_up = stream.position().current_ms > start.current_ms;
            if has_caught_up || stream.position().revision > start.revision {
                timeline.is_verified.store(true, SeqCst);
            }
            if has_caught_up {
                process.has_started.store(true, SeqCst);
                process.report_if_ready(timeline);
            }
        }
        lock(&self.queue).is_closed = true;
    }

    /// Stores the queue until the reader has ended and the queue is empty.
    pub(super) fn write(&self, process: &BackupProcess<'_>, timeline: &Timeline) {
        let mut head_due = now() + HEAD_INTERVAL;
        let (mut begun, mut tree_index) = (now(), timeline.trees.stored().index);
        loop {
            let left = process
                .flags
                .segment_interval
                .saturating_sub(now().since(begun));
            wait(left, || {
                // A snapshot of changed users waits for the streams.
                let is_awaited = timeline.awaits_streams.load(SeqCst)
                    && timeline.users.saved_ms().is_none()
                    && now().since(begun) >= RETRY_INTERVAL;
                let queue = lock(&self.queue);
                is_awaited || queue.is_closed || queue.size_bytes >= self.segment_bytes_max()
            });
            begun = now();
            let (revisions, current_ms, is_last) = self.take();
            let last_index = std::mem::replace(&mut tree_index, timeline.trees.stored().index);
            let has_changes = !revisions.is_empty() || tree_index != last_index;
            let Some(end) = self.write_segment(process, timeline, revisions, current_ms) else {
                return process.fail(UNSTORED);
            };
            // The head is also stored without progress, in case it was lost.
            if is_last || now() >= head_due || has_changes && process.archive.has_cheap_heads() {
                let write = || process.write_head(timeline, &end);
                let is_over = || process.is_stopping();
                if process
                    .retry("cannot store the head", is_over, write)
                    .is_none()
                {
                    return process.fail(UNSTORED);
                }
                head_due = now() + HEAD_INTERVAL;
            }
            *lock(&self.stored) = end;
            process.publish(timeline);
            if is_last {
                return;
            }
        }
    }

    /// Returns the end of the segment, or `None` if the command ends while the archive fails.
    fn write_segment(
        &self,
        process: &BackupProcess<'_>,
        timeline: &Timeline,
        revisions: Vec<Revision>,
        current_ms: i64,
    ) -> Option<Position> {
        let start = self.stored();
        let mut end = start.clone();
        revisions.iter().for_each(|revision| end.advance(revision));
        end.current_ms = end.current_ms.max(current_ms);
        let (sent_revision, version) = lock(&self.queue).users_sent;
        let version = if end.revision <= sent_revision {
            version
        } else {
            0
        };
        // After the clock was set back, the position of a quiet shard stands still.
        if end != start || wall_ms() < end.current_ms {
            self.await_check(timeline, end.revision);
        }
        timeline.users.store_sent(process, timeline.id)?;
        let checked_ms = timeline.users.checked_ms();
        let encoded = Archive::encode_segment(timeline.id, &start, revisions, checked_ms, version);
        if let Some((name, sealed)) = encoded {
            let write = || process.archive.write_sealed(name, &sealed);
            process.retry("cannot store changes", || process.is_stopping(), write)?;
        }
        Some(end)
    }

    /// Has the users checked after `revision` was received. One check serves all segments of a backlog but the last.
    fn await_check(&self, timeline: &Timeline, revision: i64) {
        let mut queue = lock(&self.queue);
        if revision >= queue.checked_revision {
            queue.checked_revision = queue.revisions.back().map_or(0, |last| last.number);
            drop(queue);
            timeline.users.await_check();
        }
    }

    fn push(&self, timeline: &Timeline, revision: Option<Revision>, stream: &ChangeStream) {
        let (mut queue, position) = (lock(&self.queue), stream.position());
        if let Some(users) = stream.users() {
            timeline.users.offer(users);
            queue.users_sent = (position.revision, users.version);
        }
        queue.size_bytes += revision.as_ref().map_or(0, Revision::size_bytes);
        queue.revisions.extend(revision);
        queue.current_ms = position.current_ms;
    }

    /// Returns the revisions of a segment, the time at which the source had no later one, and whether the queue has ended.
    fn take(&self) -> (Vec<Revision>, i64, bool) {
        let mut queue = lock(&self.queue);
        let (mut revisions, mut size_bytes) = (Vec::new(), 0);
        while size_bytes < self.segment_bytes_max()
            && let Some(revision) = queue.revisions.pop_front()
        {
            size_bytes += revision.size_bytes();
            revisions.push(revision);
        }
        queue.size_bytes -= size_bytes;
        match queue.revisions.front() {
            Some(next) => (revisions, next.after_ms, false),
            None => (revisions, queue.current_ms, queue.is_closed),
        }
    }

    fn is_full(&self) -> bool {
        lock(&self.queue).size_bytes >= self.queue_bytes_max
    }

    fn segment_bytes_max(&self) -> usize {
        SEGMENT_BYTES_MAX.min(self.queue_bytes_max / 2)
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
