//! Recovery of a shard's state from its checkpoint and its log: the file operations of a [`Restart`].
//!
//! Runs once, on the shard's core, before the shard serves. A background thread reads a segment past the page cache and
//! checks it, while the core applies its entries in short slices. Repairs are written and synced here, and every file
//! is synced before any index counts as durable.

use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};

use kontiki_datadir::checkpoint::{Loaded, Unusable, load_newest};
use kontiki_datadir::cut::{cut_log, record_cut, set_checkpoints_aside, was_ever_cut};
use kontiki_datadir::directory::{DirectoryError, failed};
use kontiki_datadir::held::HeldFile;
use kontiki_datadir::read::sync_files;
use kontiki_datadir::survey::{log_files, read_segments};
use kontiki_datadir::{known, unreadable};
use kontiki_engine::base::limits::{KIB, MIB};
use kontiki_engine::checkpoint::Source;
use kontiki_engine::shard::event::{KnownMembers, UnknownRow};
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::{Piece, Replayed, Replayer};
use kontiki_engine::shard::restart::{Cause, Failure, Loss, Restart, Step, repairs};
use kontiki_engine::wal::{
    Appender, Damage, Geometry, LogIdentity, Outcome, Recovered, Recovery, Refusal, SegmentFile,
    SegmentSequence,
};
use kontiki_host::clock::Clock;
use kontiki_runtime::io::background::{run_background, spawn_background};
use kontiki_runtime::io::executor::yield_to_io;
use kontiki_runtime::io::heap::Arena;
use kontiki_runtime::io::mailbox::{Sender, mailbox};
use kontiki_runtime::io::stats::CoreStats;

use super::heap_meter::HeapMeter;
use super::workers::Workers;

/// Pieces of a log that travel together from the walking thread to the core.
const RECOVERY_BATCH_PIECES_MAX: usize = 1_024;
/// Rebuilt bytes of entries at which such a batch ends.
const RECOVERY_BATCH_BYTES: u64 = 256 * KIB;
/// Rebuilt bytes of unapplied entries above which the walking thread waits.
const RECOVERY_UNAPPLIED_BYTES_MAX: u64 = 2 * MIB;
/// Batches that wait for the core.
const RECOVERY_BATCHES_MAX: usize = 16;

/// Recovered log, with the state of its shard.
pub struct RecoveredLog {
    /// Known members, as stored after the recovery.
    pub known: KnownMembers,
    /// Record of the held state, after the recovery.
    pub held: Held,
    /// State of the shard.
    pub replayed: Replayed,
    /// Appender that continues the log.
    pub appender: Appender,
    /// Segment that receives commits; `None` for an empty log.
    pub active: Option<SegmentSequence>,
    /// Number of entries that were read.
    pub entry_count: u64,
    /// Size of the segments that were read.
    pub size_bytes: u64,
    /// Size of the checkpoint that was loaded; zero for none.
    pub checkpoint_bytes: u64,
    /// Position at which a torn tail was cut.
    pub torn_at: Option<(SegmentSequence, u64)>,
}

/// Reason why a log cannot be continued.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A file or a directory cannot be read, repaired, cut or synced.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A file is not a segment of this log.
    #[error("{}: {source}", directory.display())]
    Refused {
        /// Directory of the log.
        directory: PathBuf,
        /// The file, the offset and the cause.
        source: Box<Refusal>,
    },
    /// Durable entries are lost, and this member is the only voter.
    #[error(
        "{}: {damage}. This member is the only voter, so no other member can restore it: exiting. Restore the whole \
         directory from a backup (later writes are lost), or copy the intact data with: kontiki recover --salvage \
         NEW_DIRECTORY. To discard everything after the damage, which may be all data: kontiki recover --accept-cut",
        directory.display()
    )]
    Corrupt {
        /// Directory of the log.
        directory: PathBuf,
        /// The damage.
        damage: Box<Damage>,
    },
    /// A checkpoint or a segment is missing or outdated, and this member is the only voter.
    #[error(
        "{}: {cause}. This member is the only voter, so no other member can restore it: exiting. Put the file back, \
         restore a snapshot into a new directory (later writes are lost), or copy the intact data with: kontiki recover \
         --salvage NEW_DIRECTORY. To continue without the lost data: kontiki recover --accept-cut",
        directory.display()
    )]
    Incomplete {
        /// Directory of the shard.
        directory: PathBuf,
        /// The loss.
        cause: Box<Cause>,
    },
    /// The log is intact, and this version of the program cannot read an entry.
    #[error(
        "{}: {damage}, so this is not disk corruption. Start the version of Kontiki that wrote it, or remove this \
         member from the cluster and add it again with an empty directory",
        directory.display()
    )]
    Unreadable {
        /// Directory of the log.
        directory: PathBuf,
        /// The unknown content.
        damage: Box<Damage>,
    },
    /// A checkpoint is damaged, and the log begins too late to replace it.
    #[error(
        "{checkpoint}. The log cannot replace it: {reason}. This member is the only voter, so no other member can \
         restore it: exiting. Restore the whole directory from a backup (later writes are lost), or copy the intact \
         data with: kontiki recover --salvage NEW_DIRECTORY"
    )]
    CheckpointLost {
        /// The newest damaged checkpoint.
        checkpoint: Box<Unusable>,
        /// Reason why the log cannot replace it.
        reason: String,
    },
    /// A checkpoint has a row that this version of the program does not know.
    #[error(
        "{}: {source}; this is not disk corruption. Start the version of Kontiki that wrote it, or remove this member \
         from the cluster and add it again with an empty directory",
        directory.display()
    )]
    CheckpointUnknown {
        /// Directory of the checkpoints.
        directory: PathBuf,
        /// The unknown content.
        source: UnknownRow,
    },
    /// A background thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// Counts the slices of a replay as turns of the core.
pub struct Turns<'a> {
    /// Clock of the core.
    pub clock: Clock,
    /// Counters of the core.
    pub stats: &'a CoreStats,
    pub memory_budget_bytes: u64,
    /// Cores of the member.
    pub core_count: usize,
}

impl Turns<'_> {
    fn apply(&self, replayer: &mut Replayer, meter: &mut HeapMeter, workers: &mut Workers) -> bool {
        let now = self.clock.now();
        self.stats.turn_begin(now);
        let cx = &mut Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(result)) = workers.poll_result(cx) {
            replayer.job_done(result);
        }
        let done = meter.replay(replayer, self.memory_budget_bytes, now);
        replayer.jobs.drain(..).for_each(|job| workers.start(job));
        self.stats.turn_end(self.clock.now());
        done
    }
}

/// Messages of the thread that reads and checks the segments.
enum Walk {
    Found(Pieces),
    Done(Box<Result<Result<Recovered, Refusal>, DirectoryError>>),
}

#[derive(Default)]
struct Pieces {
    pieces: Vec<Piece>,
    size_bytes: u64,
}

/// Directories of a shard.
#[derive(Clone, Debug)]
pub struct ShardPaths {
    /// Directory of the log's segments.
    pub log: PathBuf,
    /// Directory of the checkpoints.
    pub checkpoints: PathBuf,
}

/// Knowledge about other members. Decides whether a damaged log is cut and rebuilt by them.
#[derive(Clone, Debug)]
pub struct GroupRecord {
    /// Content of the file about known members.
    pub known: KnownMembers,
    /// Whether the cluster began with several members.
    pub began_in_group: bool,
}

/// Loads the newest intact checkpoint, then reads, checks, applies, repairs and syncs the log after it. If durable
/// entries are lost, a member of a group cuts the log there and recovers again.
///
/// # Errors
/// [`RecoveryError`] with the file, the offset and the cause. Nothing was changed, unless a cut failed.
pub async fn recover(
    places: &ShardPaths,
    geometry: Geometry,
    identity: LogIdentity,
    group: GroupRecord,
    turns: &Turns<'_>,
) -> Result<RecoveredLog, RecoveryError> {
    let directory = places.log.as_path();
    let record = HeldFile::beside(&places.checkpoints, identity.incarnation);
    let file = record.clone();
    let held = on_thread(move || file.load()).await?;
    let mut restart = Restart::new(identity.member, group.known, held, group.began_in_group);
    'pass: loop {
        let files = log_files(directory, geometry, identity)?;
        let (checkpoints, held) = (places.checkpoints.clone(), restart.held);
        let arena = Arena::current();
        let load = move || {
            // The core frees this state over time, and must be able to reuse its memory.
            arena.enter();
            load_newest(&checkpoints, identity.cluster, identity.shard, &held)
        };
        let loaded = on_thread(load).await?;
        let segments = files.segments.clone();
        let mut step = restart.begin(files, loaded.checkpoints());
        let Loaded {
            restored,
            held: of_checkpoint,
            source,
            unusable,
            ..
        } = loaded;
        for file in &unusable {
            tracing::warn!("{file}");
        }
        let checkpoint_bytes = restored.as_ref().map_or(0, |restored| restored.size_bytes);
        let base = restored.map(|restored| Replayed::from_checkpoint(restored, source));
        let base = base.transpose().map_err(|source| {
            let directory = places.checkpoints.clone();
            RecoveryError::CheckpointUnknown { directory, source }
        })?;
        let mut replayer = base.map(Replayer::after).unwrap_or_default();
        let recovered = loop {
            let result = match step {
                Step::Replay(recovery) => {
                    replay(directory, *recovery, &mut replayer, turns).await?
                }
                Step::Survey(recovery) => {
                    let directory = directory.to_owned();
                    on_thread(move || read_segments(&directory, *recovery, &mut drop)).await?
                }
                Step::Cut(loss) => {
                    cut(
                        places,
                        geometry,
                        (&restart, record.clone()),
                        *loss,
                        unusable,
                    )
                    .await?;
                    continue 'pass;
                }
                Step::Resume(recovered) => break *recovered,
                Step::Stop(failure) => return Err(error_of(failure, places, unusable)),
            };
            step = restart.read(result, &replayer.membership());
        };
        if let Some(damage) = recovered.covered {
            tracing::warn!(
                "{}: {damage}. The checkpoint covers the damaged entries, so nothing is lost",
                directory.display()
            );
        }
        give_up_received(places, unusable).await?;
        repair(directory, geometry, &recovered, &segments).await?;
        settle_forgotten(directory, &mut restart, &replayer).await?;
        let replayed = replayer.finish(recovered.hard_state);
        let mut held = restart.held;
        held.resume(&replayed, of_checkpoint);
        // A full disk must not stop a start.
        if held != restart.held
            && let Err(error) = on_thread(move || record.store(&held)).await
        {
            tracing::warn!("{error}");
        }
        return Ok(RecoveredLog {
            known: restart.known,
            held,
            replayed,
            active: recovered.active_segment(),
            entry_count: recovered.entry_count,
            checkpoint_bytes,
            size_bytes: segments.iter().map(|file| file.size_bytes).sum(),
            torn_at: match recovered.outcome {
                Outcome::TornTail { segment, offset } => Some((segment, offset)),
                Outcome::Clean | Outcome::Corrupt(_) => None,
            },
            appender: Appender::resume(geometry, identity, recovered),
        });
    }
}

/// Returns the cause of a loss, after the corrupt checkpoints.
pub fn describe_loss(loss: &Loss, corrupt: &[Unusable]) -> String {
    let files: String = corrupt.iter().map(|file| format!("{file}; ")).collect();
    format!("{files}{}", loss.cause)
}

/// Performs a [`Step::Cut`].
async fn cut(
    places: &ShardPaths,
    geometry: Geometry,
    (restart, record): (&Restart, HeldFile),
    loss: Loss,
    corrupt: Vec<Unusable>,
) -> Result<(), RecoveryError> {
    let (directory, pages) = (places.log.clone(), loss.found.unreadable.clone());
    on_thread(move || unreadable::confirm(&directory, &pages)).await?;
    let what = format!(
        "{}: {}",
        places.log.display(),
        describe_loss(&loss, &corrupt)
    );
    tracing::error!("{what}. Truncating the log there, and rebuilding it from the other members");
    let removed = corrupt.into_iter().filter(|_| loss.removes_checkpoints());
    let removed: Vec<PathBuf> = removed.map(|file| file.path).collect();
    let (places, known, held) = (places.clone(), restart.known.clone(), restart.held);
    on_thread(move || {
        known::store(&places.log, &known)?;
        record.store(&held)?;
        record_cut(
            &places.log,
            &format!("cut to be rebuilt from the other members: {what}"),
        )?;
        set_checkpoints_aside(&places.checkpoints, &removed)?;
        if let Some(cut) = loss.cut() {
            cut_log(&places.log, geometry, cut, &loss.found.unreadable)?;
        }
        Ok(())
    })
    .await
}

fn error_of(failure: Failure, places: &ShardPaths, corrupt: Vec<Unusable>) -> RecoveryError {
    let directory = places.log.clone();
    let cause = match failure {
        Failure::Lost(loss) => loss.cause,
        Failure::Unreadable(damage) => {
            let damage = Box::new(damage);
            return RecoveryError::Unreadable { directory, damage };
        }
        Failure::Foreign(refusal) => {
            let source = Box::new(refusal);
            return RecoveryError::Refused { directory, source };
        }
    };
    match (cause, corrupt.into_iter().next()) {
        (Cause::Corrupt(damage), _) if damage.missing_base().is_none() => {
            let damage = Box::new(damage);
            RecoveryError::Corrupt { directory, damage }
        }
        (cause, None) => RecoveryError::Incomplete {
            directory: places
                .checkpoints
                .parent()
                .map_or(directory, Path::to_owned),
            cause: Box::new(cause),
        },
        (cause, Some(checkpoint)) => RecoveryError::CheckpointLost {
            checkpoint: Box::new(checkpoint),
            reason: cause.to_string(),
        },
    }
}

/// Stores or reports what follows if the file of known members was lost.
async fn settle_forgotten(
    directory: &Path,
    restart: &mut Restart,
    replayer: &Replayer,
) -> Result<(), RecoveryError> {
    if restart.trust_only_voter(&replayer.membership(), was_ever_cut(directory)) {
        let (directory, known) = (directory.to_owned(), restart.known.clone());
        on_thread(move || known::store(&directory, &known)).await?;
    } else if restart.known == KnownMembers::forgotten() {
        tracing::warn!(
            "{}: this member cannot vote until it has heard from every other voter. If one of them is permanently lost \
             and the rest cannot elect a leader, stop this member and run `kontiki recover --accept-cut`: it then \
             votes with the data it has, although it may have forgotten an earlier vote",
            directory.display()
        );
    }
    Ok(())
}

/// Performs a [`Step::Replay`]: applies the entries while a background thread reads and checks the next ones.
async fn replay(
    directory: &Path,
    recovery: Recovery,
    replayer: &mut Replayer,
    turns: &Turns<'_>,
) -> Result<Result<Recovered, Refusal>, RecoveryError> {
    let (sender, mut receiver) = mailbox(RECOVERY_BATCHES_MAX);
    let (report, applied) = mpsc::channel();
    let directory = directory.to_owned();
    let work = move || walk(&directory, recovery, &sender, &applied);
    spawn_background("recovery", work).map_err(RecoveryError::Thread)?;
    let (mut meter, mut workers) = (HeapMeter::default(), Workers::new(turns.core_count));
    if workers.exist() {
        replayer.offload(turns.memory_budget_bytes);
    }
    loop {
        let message = receiver.receive().await;
        match message.expect("the thread reports before it ends") {
            Walk::Found(batch) => {
                replayer.take(batch.pieces);
                while !turns.apply(replayer, &mut meter, &mut workers) {
                    yield_to_io().await;
                }
                // The thread ends before the last batches are applied.
                let _ = report.send(batch.size_bytes);
            }
            Walk::Done(result) => {
                while let Some(result) = poll_fn(|cx| workers.poll_result(cx)).await {
                    replayer.job_done(result);
                }
                return Ok((*result)?);
            }
        }
    }
}

/// Sends the content of the log to the core, which reports the size of each batch that it has `applied`.
fn walk(directory: &Path, recovery: Recovery, core: &Sender<Walk>, applied: &mpsc::Receiver<u64>) {
    let (mut batch, mut unapplied_bytes) = (Pieces::default(), 0);
    let result = read_segments(directory, recovery, &mut |piece| {
        batch.size_bytes += piece.rebuilt_bytes();
        batch.pieces.push(piece);
        if batch.size_bytes < RECOVERY_BATCH_BYTES && batch.pieces.len() < RECOVERY_BATCH_PIECES_MAX
        {
            return;
        }
        unapplied_bytes += batch.size_bytes;
        core.send_waiting(Walk::Found(std::mem::take(&mut batch)));
        while unapplied_bytes > RECOVERY_UNAPPLIED_BYTES_MAX
            && let Ok(size_bytes) = applied.recv()
        {
            unapplied_bytes -= size_bytes;
        }
    });
    core.send_waiting(Walk::Found(batch));
    core.send_waiting(Walk::Done(Box::new(result)));
}

/// Sets aside damaged checkpoints from other members that the log does not need. The leader sends another one.
async fn give_up_received(places: &ShardPaths, files: Vec<Unusable>) -> Result<(), RecoveryError> {
    let received = files
        .into_iter()
        .filter(|file| file.origin == Source::Member);
    let paths: Vec<PathBuf> = received.map(|file| file.path).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let directory = places.checkpoints.clone();
    on_thread(move || set_checkpoints_aside(&directory, &paths)).await
}

/// Runs blocking work on a background thread.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DirectoryError> + Send + 'static,
) -> Result<T, RecoveryError> {
    let result = run_background("recovery", work).await;
    Ok(result.map_err(RecoveryError::Thread)??)
}

/// Writes the repairs that recovery has found and syncs all segments, on a background thread.
async fn repair(
    directory: &Path,
    geometry: Geometry,
    recovered: &Recovered,
    segments: &[SegmentFile],
) -> Result<(), RecoveryError> {
    // A spare that was cut is made anew. Other files get their full length with the copy of the header.
    let (mut cut_spares, mut kept) = (Vec::new(), Vec::new());
    for file in segments {
        let is_cut = file.size_bytes < geometry.segment_size_bytes();
        let path = directory.join(file.sequence.file_name());
        if is_cut && recovered.spares.contains(&file.sequence) {
            cut_spares.push(path);
        } else {
            kept.push(path);
        }
    }
    let (pages, directory) = (repairs(recovered), directory.to_owned());
    let replaced = recovered.unreadable.clone();
    on_thread(move || {
        for (segment, pages) in replaced {
            // Fails on a full disk too: new commits must not reach these pages.
            unreadable::replace(&directory.join(segment.file_name()), &pages)?;
        }
        for path in cut_spares {
            std::fs::remove_file(&path)
                .map_err(|source| failed(&path, "remove the file", source))?;
        }
        for (segment, offset, page) in pages {
            let path = directory.join(segment.file_name());
            File::options()
                .write(true)
                .open(&path)
                .and_then(|file| {
                    file.write_all_at(&page, offset)
                        .and_then(|()| file.sync_data())
                })
                .map_err(|source| failed(&path, "repair the file", source))?;
        }
        sync_files(&kept)
    })
    .await
}
