//! The chunks of a snapshot between the thread that encodes them and the client.
//!
//! Usually that is one chunk in memory, so the client sets the pace. Once the shard presses the snapshot, further chunks go
//! into a file, and the versions that it keeps are freed at the speed of the disk.
//!
//! Writer and reader are futures of one task. So a side that changes something yields, which polls the other.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Poll;

use futures_lite::future::yield_now;
use kontiki_datadir::spool::{Spool, SpoolError};
use kontiki_engine::base::limits::{SEGMENT_SIZE_BYTES, SNAPSHOT_CHUNK_BYTES};
use kontiki_engine::keyspace::walk::snapshots::SnapshotHandle;
use kontiki_etcd::api::status::{Code, Status};
use kontiki_etcd::backup::export::Chunk;
use kontiki_runtime::io::memory_budget;

use super::scan::{OffCore, on_thread};
use crate::calls::config::EdgeConfig;

/// Segments for which the file leaves room, for each shard.
const RESERVED_SEGMENTS: u64 = 4;

pub(super) struct Backlog {
    directory: Option<PathBuf>,
    shard_count: u64,
    /// Next chunk for the client. It precedes the bytes in the file.
    next: RefCell<Option<Chunk>>,
    /// Set at the first attempt to read ahead: the file, unless that attempt failed.
    spool: OnceCell<Option<OffCore<Arc<Spool>>>>,
    /// Bytes of the file: at its end, written so far, and read so far.
    size_bytes: Cell<u64>,
    written_bytes: Cell<u64>,
    read_bytes: Cell<u64>,
}

impl Backlog {
    pub(super) fn new(config: &EdgeConfig) -> Backlog {
        Backlog {
            directory: config.backups.directory.clone(),
            shard_count: config.prefixes.shard_count() as u64,
            next: RefCell::default(),
            spool: OnceCell::new(),
            size_bytes: Cell::new(0),
            written_bytes: Cell::new(0),
            read_bytes: Cell::new(0),
        }
    }

    /// Returns whether an attempt to read ahead has failed.
    pub(super) fn lacks_file(&self) -> bool {
        self.spool.get().is_some_and(Option::is_none)
    }

    /// Adds a chunk, and waits until there is room for the next one. The task must be woken regularly, to notice pressure.
    pub(super) async fn push(&self, chunk: Chunk, handle: &SnapshotHandle) -> Result<(), Status> {
        if let Some(spool) = self.file() {
            let (offset, size) = (self.written_bytes.get(), chunk.bytes.len() as u64);
            let written = on_thread(move || spool.write(&chunk.bytes, offset)).await?;
            written.map_err(report_end)?;
            self.written_bytes.set(offset + size);
            yield_now().await;
            return Ok(());
        }
        let size_bytes = chunk.remaining_bytes;
        self.next.replace(Some(chunk));
        yield_now().await;
        while size_bytes > 0 && self.next.borrow().is_some() && self.file().is_none() {
            let must_try = || handle.is_pressed() && self.spool.get().is_none();
            until(|| self.next.borrow().is_none() || must_try()).await;
            if must_try() {
                let spool = self.create_file(size_bytes).await?;
                if self.spool.get_or_init(|| spool).is_some() {
                    handle.note_reading_ahead();
                }
            }
        }
        Ok(())
    }

    /// Waits for the next chunk.
    pub(super) async fn pop(&self) -> Result<Chunk, Status> {
        let offset = self.read_bytes.get();
        until(|| self.next.borrow().is_some() || self.written_bytes.get() > offset).await;
        if let Some(chunk) = self.next.take() {
            yield_now().await;
            return Ok(chunk);
        }
        let spool = self.file().expect("bytes were written");
        let size = (self.written_bytes.get() - offset).min(SNAPSHOT_CHUNK_BYTES as u64);
        let bytes = on_thread(move || spool.read(offset, size as usize)).await?;
        self.read_bytes.set(offset + size);
        Ok(Chunk {
            bytes: bytes.map_err(report_end)?,
            remaining_bytes: self.size_bytes.get() - offset - size,
        })
    }

    /// Fails if the log or a checkpoint may soon need the room of the file.
    pub(super) async fn check_room(&self) -> Result<(), Status> {
        match self.file() {
            Some(spool) => (on_thread(move || spool.check_room(0)).await?).map_err(report_end),
            None => Ok(()),
        }
    }

    fn file(&self) -> Option<Arc<Spool>> {
        self.spool.get()?.as_deref().cloned()
    }

    async fn create_file(&self, size_bytes: u64) -> Result<Option<OffCore<Arc<Spool>>>, Status> {
        let Some(directory) = self.directory.clone() else {
            return Ok(None);
        };
        // The member is nearly full, so its checkpoints may take as much as its budget.
        let log_bytes = self.shard_count * RESERVED_SEGMENTS * SEGMENT_SIZE_BYTES;
        let reserve_bytes = memory_budget::bytes().saturating_add(log_bytes);
        let created = on_thread(move || {
            let spool = Spool::create(&directory, size_bytes, reserve_bytes)?;
            Ok::<_, SpoolError>(OffCore::new(Arc::new(spool)))
        });
        self.size_bytes.set(size_bytes);
        let created = created.await?;
        match &created {
            Ok(_) => tracing::info!(
                size_bytes,
                "writes need the memory that a snapshot keeps: reading ahead into a temporary file"
            ),
            Err(error) => tracing::warn!(
                "writes may soon end a snapshot for its memory, and it cannot read ahead: {error}"
            ),
        }
        Ok(created.ok())
    }
}

async fn until(holds: impl Fn() -> bool) {
    poll_fn(|_| match holds() {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

fn report_end(error: SpoolError) -> Status {
    let text = format!(
        "the snapshot was ended while it read ahead of its client, because {error}. Free space there, or save it again with a faster client"
    );
    tracing::warn!("{text}");
    Status::new(Code::ResourceExhausted, format!("kontiki: {text}"))
}
