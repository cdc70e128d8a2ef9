//! Snapshot: the shard hands out batches of versions, and background threads write etcd's format.
//!
//! A linearizable read comes first, so that a lagging member catches up. Without a leader the read fails, and the snapshot
//! is made with a warning: it may be the last copy of the data. Three stages then work on consecutive chunks of the file:
//!
//! ```text
//! a thread encodes -> backlog -> a thread hashes, and makes the messages -> the connection sends them
//! ```

use std::cell::Cell;

use bytes::Bytes;
use futures_lite::future::{or, try_zip, zip};
use kontiki_datadir::partial::require_whole;
use kontiki_engine::base::Instant;
use kontiki_engine::base::limits::{SNAPSHOT_BLOB_BYTES, SNAPSHOT_CHUNK_BYTES};
use kontiki_engine::keyspace::walk::snapshot_scan::{SnapshotBatch, SnapshotScan};
use kontiki_engine::keyspace::walk::snapshots::{SnapshotEnded, SnapshotHandle};
use kontiki_engine::keyspace::walk::version_scan::{ScanRequest, ScanResponse};
use kontiki_engine::shard::event::{BackupSource, Caller, LocalRequest, ReadRequest, Response};
use kontiki_etcd::api::maintenance::{self, SnapshotRequest};
use kontiki_etcd::api::status::{self, Code, Status};
use kontiki_etcd::backup::digest::FileDigest;
use kontiki_etcd::backup::export::{Chunk, Export, Exporter, Surroundings};
use kontiki_etcd::backup::part::Part;

use super::Run;
use super::backlog::Backlog;
use super::scan::{OffCore, on_thread};
use crate::budget::{Booking, Share};
use crate::calls::ask::ShardClient;
use crate::limits::{SNAPSHOT_CONFIRMATION_TIME_MAX, SNAPSHOT_POLL_INTERVAL, SNAPSHOT_STALL_TIME};

/// Chunks in memory: one in each stage, the messages that the second one makes, and a copy for direct I/O.
const CHUNKS_HELD: usize = 5;

/// Transfer of one snapshot.
struct Transfer<'a> {
    run: &'a Run,
    /// The request for the snapshot has checked the caller. A token may expire during the legs.
    client: ShardClient,
    held: Booking,
    sort_bytes: usize,
    backlog: Backlog,
    /// Time since which messages wait for the client.
    blocked_since: Cell<Option<Instant>>,
}

impl Run {
    pub(super) async fn snapshot(&self, request: SnapshotRequest) -> Result<Bytes, Status> {
        let sent = self.until_ended(self.send_snapshot(request)).await;
        // After an error the queued messages are useless, and their memory is no longer booked.
        self.link.output.borrow_mut().frames.clear();
        sent
    }

    /// Returns the last message, which has the digest.
    async fn send_snapshot(&self, request: SnapshotRequest) -> Result<Bytes, Status> {
        let (shard, config) = (self.link.place.shard, &self.edge.config);
        let _running = self.begin_backup()?;
        let (source, is_confirmed) = self.begin_snapshot().await?;
        let scope = source.scope;
        let sort_bytes = Exporter::sort_bytes(&scope, config.backups.sort_bytes_max());
        let surroundings = Surroundings {
            term: source.term,
            auth: source.auth,
            part: Part::new(shard, config.prefixes.texts(), source.has_root_auth),
        };
        let transfer = Transfer {
            run: self,
            client: ShardClient::new(self.edge.clone(), Caller::Member),
            held: self.edge.budget.hold(Share::Backups),
            sort_bytes: sort_bytes as usize,
            backlog: Backlog::new(config),
            blocked_since: Cell::new(None),
        };
        transfer.book(0, 0);
        let exporter =
            on_thread(move || OffCore::new(Exporter::new(scope, surroundings, sort_bytes)));
        let stages = try_zip(
            transfer.encode(exporter.await?, source.scan),
            transfer.send(),
        );
        let ((), digest) = or(stages, transfer.watch_disk()).await?;
        let history = if request.is_of_all_shards {
            source.founding
        } else {
            0
        };
        let digest = Bytes::copy_from_slice(&digest.bytes());
        maintenance::snapshot_response(digest, 0, history, history != 0 && is_confirmed)
    }

    /// Also returns whether a leader has confirmed that the snapshot has all acknowledged writes.
    async fn begin_snapshot(&self) -> Result<(BackupSource, bool), Status> {
        let shard = self.link.place.shard;
        // A caller without permission gets its error from the second request.
        let confirmation = self.shard.ask_shard_within(
            shard,
            ReadRequest::MemberList.into(),
            SNAPSHOT_CONFIRMATION_TIME_MAX,
        );
        let is_confirmed = confirmation.await.is_ok();
        let (_, Response::Snapshot(source)) = self
            .shard
            .ask_shard(shard, LocalRequest::Snapshot.into())
            .await?
        else {
            return Err(status::WRONG_ANSWER);
        };
        let revision = source.scope.mark.revision;
        require_whole(source.migration, revision)
            .map_err(|error| Status::new(Code::FailedPrecondition, format!("kontiki: {error}")))?;
        if !is_confirmed {
            tracing::warn!(
                %shard,
                revision,
                "the snapshot may lack acknowledged writes: no leader has confirmed that this member is up to date. If \
                 another member has a leader, save the snapshot there"
            );
        }
        Ok((*source, is_confirmed))
    }
}

impl Transfer<'_> {
    /// Encodes the file. Afterwards the snapshot no longer depends on the shard.
    async fn encode(
        &self,
        mut exporter: OffCore<Exporter>,
        mut scan: Box<SnapshotScan>,
    ) -> Result<(), Status> {
        let handle = &scan.handle().clone();
        let encoding = async move {
            loop {
                let chunk;
                (exporter, scan, chunk) = self.next_chunk(exporter, scan).await?;
                let is_last = chunk.remaining_bytes == 0;
                self.backlog.push(chunk, handle).await?;
                if is_last {
                    return Ok(());
                }
            }
        };
        let encoded = or(encoding, self.watch_shard(handle)).await;
        encoded.map_err(|error| handle.ended().map_or(error, report_end))
    }

    /// Sends the file, and returns its digest.
    async fn send(&self) -> Result<FileDigest, Status> {
        let mut chunk = self.backlog.pop().await?;
        let size_bytes = chunk.bytes.len() as u64 + chunk.remaining_bytes;
        tracing::info!(size_bytes, "sending database snapshot to client");
        let mut digest = FileDigest::default();
        while chunk.remaining_bytes > 0 {
            digest = self.send_chunk(chunk, digest).await?;
            chunk = self.backlog.pop().await?;
        }
        let digest = self.send_chunk(chunk, digest).await?;
        self.await_client().await;
        tracing::info!(size_bytes, "successfully sent database snapshot to client");
        Ok(digest)
    }

    /// Encodes a chunk, after the passes of the scan that it needs.
    async fn next_chunk(
        &self,
        mut exporter: OffCore<Exporter>,
        mut scan: Box<SnapshotScan>,
    ) -> Result<(OffCore<Exporter>, Box<SnapshotScan>, Chunk), Status> {
        loop {
            if !scan.is_done() {
                (exporter, scan) = self.pass(exporter, scan).await?;
            }
            let export;
            (export, exporter) = exporter.run(Exporter::advance).await?;
            match export {
                Ok(Export::Scan(window)) => scan.repeat(window),
                Ok(Export::Chunk(chunk)) => {
                    self.book(exporter.lease_bytes(), chunk.bytes.capacity());
                    return Ok((exporter, scan, chunk));
                }
                Err(error) => {
                    tracing::error!("{error}");
                    return Err(Status::new(Code::Internal, format!("kontiki: {error}")));
                }
            }
        }
    }

    /// Runs the scan to its end. A thread takes each batch while the shard collects the next.
    async fn pass(
        &self,
        mut exporter: OffCore<Exporter>,
        mut scan: Box<SnapshotScan>,
    ) -> Result<(OffCore<Exporter>, Box<SnapshotScan>), Status> {
        let mut batch = SnapshotBatch::default();
        loop {
            let adding = exporter.run(move |exporter| exporter.add(batch));
            if scan.is_done() {
                return Ok((adding.await?.1, scan));
            }
            let leg = self.run.scan_leg(&self.client, ScanRequest::Snapshot(scan));
            let (added, next) = zip(adding, leg).await;
            let ((window, own), (_, ScanResponse::Snapshot(next, rest))) = (added?, next?) else {
                return Err(status::WRONG_ANSWER);
            };
            (exporter, batch, scan) = (own, next, rest);
            scan.set_window(window);
            self.book(exporter.lease_bytes(), 0);
        }
    }

    /// Makes the messages of a chunk, and queues them once the connection has taken those of the chunk before.
    async fn send_chunk(&self, chunk: Chunk, mut digest: FileDigest) -> Result<FileDigest, Status> {
        let framing = on_thread(move || (messages(chunk, &mut digest), digest));
        let (messages, digest) = zip(framing, self.await_client()).await.0?;
        for message in messages? {
            self.run.link.send(message);
        }
        Ok(digest)
    }

    async fn await_client(&self) {
        self.blocked_since.set(Some(self.run.edge.clock.now()));
        self.run.link.taken().await;
        self.blocked_since.set(None);
    }

    /// Tells the shard whether the client reads. Fails once the shard has ended the snapshot.
    async fn watch_shard(&self, handle: &SnapshotHandle) -> Result<(), Status> {
        let clock = &self.run.edge.clock;
        while handle.ended().is_none() {
            let blocked = self.blocked_since.get().map(|at| clock.now().since(at));
            handle.note_stall(self.backlog.lacks_file() && blocked >= Some(SNAPSHOT_STALL_TIME));
            clock.sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
        Err(status::STOPPED)
    }

    /// Fails once the disk has no room for what was read ahead.
    async fn watch_disk<T>(&self) -> Result<T, Status> {
        loop {
            self.run.edge.clock.sleep(SNAPSHOT_POLL_INTERVAL).await;
            self.backlog.check_room().await?;
        }
    }

    /// Books the peak of the memory so far.
    fn book(&self, lease_bytes: usize, chunk_bytes: usize) {
        let chunks_bytes = CHUNKS_HELD * chunk_bytes.max(SNAPSHOT_CHUNK_BYTES);
        let bytes = self.sort_bytes + lease_bytes + chunks_bytes;
        self.held.set(bytes.max(self.held.bytes()));
    }
}

fn messages(chunk: Chunk, digest: &mut FileDigest) -> Result<Vec<Bytes>, Status> {
    let (mut rest, mut messages) = (Bytes::from(chunk.bytes), Vec::new());
    while !rest.is_empty() {
        let blob = rest.split_to(rest.len().min(SNAPSHOT_BLOB_BYTES));
        digest.update(&blob);
        let remaining_bytes = chunk.remaining_bytes + rest.len() as u64;
        messages.push(maintenance::snapshot_response(
            blob,
            remaining_bytes,
            0,
            false,
        )?);
    }
    Ok(messages)
}

fn report_end(reason: SnapshotEnded) -> Status {
    tracing::warn!("{reason}");
    let code = match reason {
        SnapshotEnded::Budget => Code::ResourceExhausted,
        SnapshotEnded::Replaced => Code::Unavailable,
    };
    Status::new(code, format!("kontiki: {reason}"))
}
