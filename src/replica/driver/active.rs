//! Opening the active segment of a shard's log, and the bytes that are written to it.

use std::path::PathBuf;

use kontiki_datadir::log::{LogJob, LogWriter, Parts};
use kontiki_datadir::segments::{DiskResponse, DiskThread};
use kontiki_engine::wal::{Commit, CommitNote, SegmentOpening, SegmentSequence};
use kontiki_runtime::io::mailbox::Receiver;

/// Bytes to write to the log.
#[derive(Debug)]
pub enum LogBytes {
    /// A batch of records.
    Commit(Commit),
    /// A segment's header.
    Opening(SegmentOpening),
}

impl LogBytes {
    /// Returns the job that makes these bytes durable at their place in the segment.
    #[must_use]
    pub fn into_job(self) -> LogJob<LogBytes> {
        let (tag, offset, also_at) = match &self {
            LogBytes::Commit(commit) => (commit.sequence.0, commit.offset, None),
            LogBytes::Opening(opening) => {
                let [offset, copy] = opening.offsets;
                (opening.sequence.0, offset, Some(copy))
            }
        };
        LogJob::Commit {
            tag,
            offset,
            also_at,
            bytes: self,
        }
    }
}

impl Parts for LogBytes {
    fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let (commit, page) = match self {
            LogBytes::Commit(commit) => (Some(commit), None),
            LogBytes::Opening(opening) => (None, Some(opening.page())),
        };
        commit.into_iter().flat_map(Commit::parts).chain(page)
    }

    fn note(&self) -> Option<CommitNote> {
        match self {
            LogBytes::Commit(commit) => commit.note,
            LogBytes::Opening(_) => None,
        }
    }
}

/// Opens the segment that receives commits after a restart. Its file is complete; only the mapping is new.
pub async fn open_active(
    writer: &LogWriter<LogBytes>,
    disk: &DiskThread,
    answers: &mut Receiver<DiskResponse>,
    path: PathBuf,
    sequence: SegmentSequence,
) -> Result<(), String> {
    disk.prepare(sequence.0, path)
        .map_err(|error| error.to_string())?;
    match answers.receive().await {
        Some(DiskResponse::Ready(segment)) => {
            if writer.submit(LogJob::Open(segment)).is_err() {
                return Err("the queue of the log writer is full".to_owned());
            }
            writer.done().await;
            Ok(())
        }
        Some(DiskResponse::OutOfSpace { .. }) => Err("the file system is full".to_owned()),
        Some(DiskResponse::Failed { error, .. }) => Err(error.to_string()),
        None => Err("the disk thread has exited".to_owned()),
    }
}
