//! Snapshots of a member: a thread reads a checkpoint and makes the messages of the response. Hashes share their limits.
//!
//! While a client does not read, its thread waits. So a slow client costs the messages that wait for it, a thread,
//! and the versions that it sorts. The thread reports its memory to the call, which books it as the client's.

mod hashes;

use std::cell::Cell;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kontiki_engine::base::ShardId;
use kontiki_engine::base::limits::{
    BACKUP_SORT_BYTES_MIN, BACKUPS_MAX, SNAPSHOT_BLOB_BYTES, SNAPSHOT_MESSAGES_WAITING_MAX,
};
use kontiki_engine::checkpoint::{Restored, Source};
use kontiki_engine::shard::event::BackupSource;
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::Replayed;
use kontiki_etcd::api::maintenance::{self, SnapshotRequest};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_etcd::backup::ReadAt;
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::export::{Archive, ExportError, Snapshot};

pub(super) use self::hashes::HistoryHash;
use self::hashes::KnownHashes;
use crate::limits::EDGE_HELD_STEP_BYTES;
use kontiki_datadir::checkpoint::{ScratchFile, StreamedFile, open_shared};
use kontiki_datadir::partial::require_whole;
use kontiki_runtime::io::background::spawn_background;
use kontiki_runtime::io::heap;
use kontiki_runtime::io::mailbox::{Receiver, Sender, mailbox};
use kontiki_runtime::io::memory_budget;

/// Memory for the messages of one call.
pub(super) const BACKUP_HELD_BYTES: u64 =
    (SNAPSHOT_BLOB_BYTES * (SNAPSHOT_MESSAGES_WAITING_MAX + 2)) as u64;

/// Reason to refuse a call.
pub(super) const BACKUPS_FULL: &str =
    "four Snapshot and Hash calls are running, which is the limit with any budget";
const _: () = assert!(BACKUPS_MAX == 4);
/// Part of the memory budget that all calls together take for sorting.
const SORT_BUDGET_DIVISOR: u64 = 4;

/// Checkpoints of the member, and the number of threads that read them. Shared by all cores.
#[derive(Clone, Debug, Default)]
pub struct Backups {
    directories: Vec<PathBuf>,
    prefixes: Arc<[String]>,
    running: Arc<AtomicUsize>,
    pub(super) hashes: Arc<KnownHashes>,
}

/// Output of a call's thread.
pub(super) enum Output {
    Message(Bytes),
    /// Peak of the thread's memory so far, without its messages.
    Memory(u64),
    End(Status),
}

/// Call that is counted among those of all cores.
pub(super) struct Running {
    count: Arc<AtomicUsize>,
    /// Only for a snapshot.
    pub(super) confirmation: Confirmation,
}

/// State of the linearizable read before a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Pending,
    /// This member has all writes that were acknowledged before the call.
    Succeeded,
    Failed,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backups {
    /// Backups of the checkpoints in `directories`, by shard.
    #[must_use]
    pub fn new(directories: Vec<PathBuf>, prefixes: &[String]) -> Backups {
        Backups {
            directories,
            prefixes: prefixes.into(),
            running: Arc::default(),
            hashes: Arc::default(),
        }
    }

    /// Counts a call, unless there are too many.
    pub(super) fn begin(&self) -> Option<Running> {
        let running = Running {
            count: Arc::clone(&self.running),
            confirmation: Confirmation::Pending,
        };
        let before = self.running.fetch_add(1, Ordering::Relaxed);
        (before < BACKUPS_MAX).then_some(running)
    }

    /// Returns the memory in which one call sorts versions.
    pub(super) fn sort_bytes_max(&self) -> u64 {
        let bytes = memory_budget::bytes() / SORT_BUDGET_DIVISOR / BACKUPS_MAX as u64;
        bytes.max(BACKUP_SORT_BYTES_MIN)
    }

    /// Starts the thread of a call.
    pub(super) fn start(
        &self,
        running: Running,
        shard: ShardId,
        request: SnapshotRequest,
        source: BackupSource,
    ) -> io::Result<Receiver<Output>> {
        let (sender, receiver) = mailbox(SNAPSHOT_MESSAGES_WAITING_MAX);
        let directory = self
            .directories
            .get(shard.place())
            .ok_or(io::ErrorKind::NotFound)?
            .clone();
        let (prefixes, sort_bytes_max) = (Arc::clone(&self.prefixes), self.sort_bytes_max());
        spawn_background("backup", move || {
            // This thread's arena cannot use the pages that a start or a compaction has freed.
            heap::release_free_pages();
            let work = Work {
                running,
                prefixes,
                sort_bytes_max,
                outbox: Outbox::new(sender),
            };
            let status = match work.run(&directory, request, &source) {
                Ok(()) => status::OK,
                Err(Failure::Gone) => return,
                Err(_) if work.outbox.sender.is_closed() => return,
                Err(Failure::Status(status)) => status,
                Err(Failure::Other(error)) => {
                    let directory = directory.display();
                    tracing::warn!(
                        "{directory}: cannot create the snapshot that a client requested: {error}"
                    );
                    Status::new(Code::Unknown, error)
                }
            };
            work.outbox.sender.send_waiting(Output::End(status));
        })?;
        Ok(receiver)
    }
}

fn reject_partial_copy(checkpoint: Restored) -> Result<(), Failure> {
    let revision = checkpoint.origin.mark.revision;
    let state = Replayed::from_checkpoint(checkpoint, Source::Log);
    let state = state.map_err(|error| Failure::Other(error.to_string()))?;
    require_whole(state.migration(), revision).map_err(|error| {
        Failure::Status(Status::new(
            Code::FailedPrecondition,
            format!("kontiki: {error}"),
        ))
    })
}

enum Failure {
    /// The client has gone.
    Gone,
    Status(Status),
    Other(String),
}

impl From<ExportError> for Failure {
    fn from(error: ExportError) -> Failure {
        match error {
            ExportError::Stopped => Failure::Gone,
            error => Failure::Other(error.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Other(error.to_string())
    }
}

/// Sender of a thread's messages and of the reports of its memory.
struct Outbox {
    sender: Sender<Output>,
    /// Memory of all messages so far. The core frees them, so they stay in this thread's balance.
    sent_bytes: Cell<u64>,
    reported_bytes: Cell<u64>,
}

impl Outbox {
    fn new(sender: Sender<Output>) -> Outbox {
        Outbox {
            sender,
            sent_bytes: Cell::new(0),
            reported_bytes: Cell::new(0),
        }
    }

    fn send(&self, encode: impl FnOnce() -> Result<Bytes, Status>) -> Result<(), Failure> {
        self.report_memory();
        let before = heap::thread_balance_bytes();
        let message = encode().map_err(Failure::Status)?;
        let size_bytes = heap::thread_balance_bytes().saturating_sub(before);
        self.sent_bytes.update(|bytes| bytes + size_bytes);
        if self.sender.send_waiting(Output::Message(message)) {
            Ok(())
        } else {
            Err(Failure::Gone)
        }
    }

    /// Reports only growth. Each round of a sort takes the memory again, and until its report that would count as data.
    /// The price is that writes may exceed the budget by what is booked and not in use.
    fn report_memory(&self) {
        let bytes = heap::thread_balance_bytes().saturating_sub(self.sent_bytes.get());
        if bytes >= self.reported_bytes.get() + EDGE_HELD_STEP_BYTES {
            self.reported_bytes.set(bytes);
            self.sender.send_waiting(Output::Memory(bytes));
        }
    }
}

/// Checkpoint that can be read until the client has gone. A pass over it may take minutes, and sends nothing.
struct WhileWanted<'a> {
    file: StreamedFile,
    outbox: &'a Outbox,
}

impl ReadAt for WhileWanted<'_> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.outbox.report_memory();
        if self.outbox.sender.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.file.read_at(offset, into)
    }
}

/// Work of one thread.
struct Work {
    running: Running,
    prefixes: Arc<[String]>,
    sort_bytes_max: u64,
    outbox: Outbox,
}

impl Work {
    fn run(
        &self,
        directory: &Path,
        request: SnapshotRequest,
        source: &BackupSource,
    ) -> Result<(), Failure> {
        let file = open_shared(directory, source.index)?;
        let missing = || {
            Failure::Other(
                "the checkpoint was deleted before it could be read; try again".to_owned(),
            )
        };
        let file = file.ok_or_else(missing)?;
        let size_bytes = file.metadata()?.len();
        let file = StreamedFile::new(file);
        let file = WhileWanted {
            file,
            outbox: &self.outbox,
        };
        let archive = Archive::open(&file, size_bytes)?;
        let archive = archive
            .sorting(self.sort_bytes_max)
            .of_shards(&self.prefixes, source.root_auth.as_deref());
        let state = archive.cluster_state()?;
        let held = Held::of_checkpoint(&state).filter(|_| request.is_of_all_shards);
        reject_partial_copy(state)?;
        self.warn_if_unconfirmed(&archive);
        let snapshot =
            archive.snapshot(&|size_bytes| ScratchFile::create(directory, size_bytes))?;
        if let Some(error) = snapshot.scratch_error() {
            tracing::info!(
                "{}: the snapshot is sorted without a temporary file: {error}",
                directory.display()
            );
            file.file.use_page_cache();
        }
        self.send(&snapshot, held.map_or(0, |held| held.founding))
    }

    fn warn_if_unconfirmed(&self, archive: &Archive<'_, WhileWanted<'_>>) {
        let origin = archive.origin();
        if self.running.confirmation == Confirmation::Failed {
            tracing::warn!(
                shard = %origin.shard,
                revision = origin.mark.revision,
                "the snapshot may lack acknowledged writes: no leader has confirmed that this member is up to date. If \
                 another member has a leader, save the snapshot there"
            );
        }
    }

    fn send(&self, snapshot: &Snapshot<'_, WhileWanted<'_>>, history: u64) -> Result<(), Failure> {
        let size_bytes = snapshot.size_bytes();
        tracing::info!(size_bytes, "sending database snapshot to client");
        let mut remaining_bytes = size_bytes;
        let mut digest = FileDigest::default();
        snapshot.write(&mut |ready| {
            let is_last = ready.len() as u64 == remaining_bytes;
            let rest = ready.len() % SNAPSHOT_BLOB_BYTES;
            let whole = ready.len() - if is_last { 0 } else { rest };
            for blob in ready[..whole].chunks(SNAPSHOT_BLOB_BYTES) {
                remaining_bytes -= blob.len() as u64;
                digest.update(blob);
                let message = || maintenance::snapshot_response(blob, remaining_bytes, 0, false);
                if self.outbox.send(message).is_err() {
                    return ControlFlow::Break(());
                }
            }
            ready.drain(..whole);
            ControlFlow::Continue(())
        })?;
        let is_confirmed = history != 0 && self.running.confirmation == Confirmation::Succeeded;
        self.outbox
            .send(|| maintenance::snapshot_response(&digest.bytes(), 0, history, is_confirmed))?;
        tracing::info!(size_bytes, "successfully sent database snapshot to client");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: no read goes on for a client that has gone.
    #[test]
    fn reads_end_with_the_client() {
        let (sender, receiver) = mailbox(1);
        let file = tempfile::tempfile().expect("a file");
        file.set_len(1).expect("grown");
        let file = WhileWanted {
            file: StreamedFile::new(file),
            outbox: &Outbox::new(sender),
        };
        assert!(file.read_at(0, &mut [0]).is_ok());
        drop(receiver);
        assert!(file.read_at(0, &mut [0]).is_err());
    }
}
