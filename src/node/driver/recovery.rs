//! Recovery of a shard's state from its checkpoint and its log.
//!
//! Runs once, on the shard's core, before the shard serves. A background thread reads a segment past the page cache and
//! checks it, while the core applies its entries in short slices. Repairs are written and synced here, and every file
//! is synced before any index counts as durable.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kontiki_engine::base::limits::{
    PAGE_SIZE_BYTES, RECOVERY_BATCH_PIECES_MAX, RECOVERY_BATCHES_MAX, RECOVERY_CUTS_MAX,
    SLICE_STEPS_MAX,
};
use kontiki_engine::base::{Index, MemberId};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::raft::{Membership, Position};
use kontiki_engine::shard::event::KnownMembers;
use kontiki_engine::shard::event::UnknownRow;
use kontiki_engine::shard::replay::{Piece, Replayed, Replayer};
use kontiki_engine::wal::damage::RefusalReason;
use kontiki_engine::wal::{
    Appender, Cut, Damage, Geometry, LogIdentity, Outcome, Recovered, Recovery, Refusal,
    SegmentFile, SegmentSequence,
};

use crate::datadir::begun;
use crate::datadir::checkpoint::{Loaded, Unusable, load_newest};
use crate::datadir::cut::{cut_log, record_cut, remove_checkpoints, was_ever_cut};
use crate::datadir::directory::DirectoryError;
use crate::datadir::known::{self, KnownError};
use crate::datadir::read::{failed, read_from_disk, sync_files};
use crate::datadir::survey::{SurveyError, segment_files, survey};
use crate::io::background::{run_background, spawn_background};
use crate::io::clock::Clock;
use crate::io::executor::yield_to_io;
use crate::io::mailbox::mailbox;
use crate::io::stats::CoreStats;

/// Recovered log, with the state of its shard.
pub struct RecoveredLog {
    /// Known members, as stored after the recovery.
    pub known: KnownMembers,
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
         NEW_DIRECTORY. To discard everything after the damage: kontiki recover --accept-cut",
        directory.display()
    )]
    Corrupt {
        /// Directory of the log.
        directory: PathBuf,
        /// The damage.
        damage: Box<Damage>,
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
    /// A damaged log could not be surveyed.
    #[error(transparent)]
    Survey(#[from] SurveyError),
    /// The file about known members could not be stored before a cut.
    #[error(transparent)]
    Known(#[from] KnownError),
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
}

impl Turns<'_> {
    fn apply(&self, replayer: &mut Replayer) -> bool {
        self.stats.turn_begin(self.clock.now());
        let done = replayer.run(&mut Steps::new(SLICE_STEPS_MAX));
        self.stats.turn_end(self.clock.now());
        done
    }
}

/// Messages of the thread that reads and checks a segment.
enum Walk {
    Unreadable(DirectoryError),
    Found(Vec<Piece>),
    Done {
        recovery: Box<Recovery>,
        bytes: Vec<u8>,
        result: Result<(), Refusal>,
    },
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

impl GroupRecord {
    /// Returns whether there is a sign of other members, which could restore lost entries.
    fn has_others(&self, own: MemberId, membership: &Membership) -> bool {
        let others = membership.members().any(|id| id != own);
        others || self.began_in_group || !self.known.incarnations.is_empty()
    }
}

/// Loads the newest checkpoint, then reads, checks, applies, repairs and syncs the log after it. An older checkpoint,
/// or none, replaces a damaged one if the log reaches back that far.
///
/// If durable entries are lost, a member of a group cuts the log there and recovers again. Before the cut it stores
/// that the other members must rebuild it. So a crash cannot make it look like a member with a torn tail, which may
/// vote. A lone member cannot be rebuilt, and stops.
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
    let mut group = group;
    let mut cuts = 0;
    loop {
        let loss = match attempt(places, geometry, identity, &group, turns).await? {
            Attempt::Whole(log) => {
                let known = settle_forgotten(places, identity, group.known, &log.replayed).await?;
                return Ok(RecoveredLog { known, ..*log });
            }
            Attempt::Lost(loss) => *loss,
        };
        if cuts == RECOVERY_CUTS_MAX || !group.has_others(identity.member, &loss.membership) {
            return Err(loss.error);
        }
        cuts += 1;
        let what = loss.what;
        tracing::error!(
            "{what}. Truncating the log there, and rebuilding it from the other members"
        );
        group.known.note_loss(&loss.found, loss.checkpoint);
        let (places, known) = (places.clone(), group.known.clone());
        on_thread(move || {
            known::store(&places.log, &known)?;
            record_cut(
                &places.log,
                &format!("cut to be rebuilt from the other members: {what}"),
            )?;
            remove_checkpoints(&places.checkpoints, &loss.unusable)?;
            if let Some(cut) = loss.cut {
                cut_log(&places.log, geometry, cut)?;
            }
            Ok(())
        })
        .await?;
    }
}

/// Decides what a member does whose file about the other members was lost. The only voter of a log that was never cut has
/// nothing to ask the others. Any other member waits until it has heard from all of them.
async fn settle_forgotten(
    places: &ShardPaths,
    identity: LogIdentity,
    known: KnownMembers,
    replayed: &Replayed,
) -> Result<KnownMembers, RecoveryError> {
    if known != KnownMembers::forgotten() {
        return Ok(known);
    }
    let is_only_voter = replayed.membership().voters.iter().eq([&identity.member]);
    // A log that was cut may end before other voters joined.
    if !is_only_voter || was_ever_cut(&places.log) {
        tracing::warn!(
            "{}: this member cannot vote until it has heard from every other voter. If one of them is permanently lost \
             and the rest cannot elect a leader, stop this member and run `kontiki recover --accept-cut`: it then \
             votes with the data it has, although it may have forgotten an earlier vote",
            places.log.display()
        );
        return Ok(known);
    }
    let known = KnownMembers {
        confirmed: true,
        ..KnownMembers::default()
    };
    let (directory, stored) = (places.log.clone(), known.clone());
    on_thread(move || Ok(known::store(&directory, &stored)?)).await?;
    Ok(known)
}

/// Result of one pass over checkpoint and log.
enum Attempt {
    Whole(Box<RecoveredLog>),
    Lost(Box<Loss>),
}

/// Loss of durable entries.
struct Loss {
    /// Error for a lone member.
    error: RecoveryError,
    /// Log text for a member of a group.
    what: String,
    /// Readable part of the log.
    found: Recovered,
    /// Position of the newest intact checkpoint; zero for none.
    checkpoint: Position,
    /// Damaged checkpoints to remove.
    unusable: Vec<PathBuf>,
    /// Part of the log to cut.
    cut: Option<Cut>,
    membership: Membership,
}

async fn attempt(
    places: &ShardPaths,
    geometry: Geometry,
    identity: LogIdentity,
    group: &GroupRecord,
    turns: &Turns<'_>,
) -> Result<Attempt, RecoveryError> {
    let directory = places.log.as_path();
    let refused = |source| RecoveryError::Refused {
        directory: directory.to_path_buf(),
        source: Box::new(source),
    };
    let files = segment_files(directory)?;
    let Loaded {
        restored,
        source,
        led_to,
        unusable,
    } = load_checkpoint(&places.checkpoints, identity).await?;
    for file in &unusable {
        tracing::warn!("{file}");
    }
    let unusable_paths: Vec<PathBuf> = unusable.iter().map(|file| file.path.clone()).collect();
    let checkpoint_bytes = restored.as_ref().map_or(0, |restored| restored.size_bytes);
    let mut base = Position::default();
    let mut checkpoint = None;
    let mut replayer = Replayer::default();
    if let Some(restored) = restored {
        let id = restored.origin.id();
        base = Position {
            term: id.term,
            index: id.index,
        };
        let replayed = Replayed::from_checkpoint(restored, source).map_err(|source| {
            let directory = places.checkpoints.clone();
            RecoveryError::CheckpointUnknown { directory, source }
        })?;
        checkpoint = replayed.recovers_after(led_to);
        replayer = Replayer::after(replayed);
    }
    let mut recovery = Recovery::new(geometry, identity, base.index, &files).map_err(refused)?;
    if let Some(checkpoint) = checkpoint {
        recovery.after_checkpoint(checkpoint);
    }
    let was_cut = group.known.just_cut;
    if was_cut {
        recovery.was_cut();
    }
    if begun::is_marked(directory)? {
        recovery.has_begun();
    }
    let mut bytes = Vec::new();
    while let Some(sequence) = recovery.next_file() {
        let path = directory.join(sequence.file_name());
        let result;
        (recovery, bytes, result) = walk(path, recovery, bytes, &mut replayer, turns).await?;
        match result {
            Ok(()) => {}
            Err(refusal) if begins_late(&refusal) => {
                let newest = unusable.into_iter().next();
                let what = match &newest {
                    Some(checkpoint) => format!("{checkpoint}; {refusal}"),
                    None => refusal.to_string(),
                };
                let error = match newest {
                    Some(checkpoint) => lost(checkpoint, refusal.to_string()),
                    None => refused(refusal),
                };
                let found =
                    survey_beside(places, geometry, identity, (base, led_to), was_cut).await?;
                return Ok(Attempt::Lost(Box::new(Loss {
                    error,
                    what,
                    found,
                    checkpoint: base,
                    unusable: unusable_paths,
                    cut: Some(Cut::Everything),
                    membership: replayer.membership(),
                })));
            }
            Err(refusal) => return Err(refused(refusal)),
        }
    }
    let mut recovered = recovery.finish();
    if let Outcome::Corrupt(damage) = recovered.outcome {
        let directory = directory.to_path_buf();
        // A damaged checkpoint that lies beyond the gap explains it: the segments were recycled after it.
        let leads_beyond =
            |file: &Unusable| damage.missing_base().is_some_and(|base| file.index >= base);
        if !damage.is_loss() && !unusable.iter().any(leads_beyond) {
            let damage = Box::new(damage);
            return Err(RecoveryError::Unreadable { directory, damage });
        }
        let what = format!("{}: {damage}", directory.display());
        let error = RecoveryError::Corrupt {
            directory,
            damage: Box::new(damage),
        };
        return Ok(Attempt::Lost(Box::new(Loss {
            error,
            what,
            found: recovered,
            checkpoint: base,
            unusable: Vec::new(),
            cut: Some(damage.cut()),
            membership: replayer.membership(),
        })));
    }
    let (own, received): (Vec<_>, Vec<_>) = unusable.into_iter().partition(Unusable::was_led_to);
    let newest = own.into_iter().next();
    if let Some(checkpoint) = newest.filter(|newest| recovered.last_index < newest.index) {
        let reason = format!("it ends at index {}", recovered.last_index);
        recovered.term_lost = true;
        return Ok(Attempt::Lost(Box::new(Loss {
            what: format!("{checkpoint}; the log ends before it: {reason}"),
            error: lost(checkpoint, reason),
            found: recovered,
            checkpoint: base,
            unusable: unusable_paths,
            cut: None,
            membership: replayer.membership(),
        })));
    }
    if let Some(damage) = recovered.covered {
        tracing::warn!(
            "{}: {damage}. The checkpoint covers the damaged entries, so nothing is lost",
            directory.display()
        );
    }
    give_up_received(places, received).await?;
    // A spare that was cut is made anew. Other files get their full length with the copy of the header.
    let is_cut_spare = |file: &&SegmentFile| {
        file.size_bytes < geometry.segment_size_bytes() && recovered.spares.contains(&file.sequence)
    };
    let (cut_spares, kept): (Vec<_>, Vec<_>) = files.iter().partition(is_cut_spare);
    let paths = |files: Vec<&SegmentFile>| -> Vec<PathBuf> {
        let path = |file: &SegmentFile| directory.join(file.sequence.file_name());
        files.into_iter().map(path).collect()
    };
    repair(directory, &recovered, paths(cut_spares)).await?;
    let paths = paths(kept);
    on_thread(move || Ok(sync_files(&paths)?)).await?;
    let torn_at = match recovered.outcome {
        Outcome::TornTail { segment, offset } => Some((segment, offset)),
        Outcome::Clean | Outcome::Corrupt(_) => None,
    };
    Ok(Attempt::Whole(Box::new(RecoveredLog {
        known: group.known.clone(),
        replayed: replayer.finish(recovered.hard_state),
        active: recovered.active_segment(),
        entry_count: recovered.entry_count,
        checkpoint_bytes,
        size_bytes: files.iter().map(|file| file.size_bytes).sum(),
        torn_at,
        appender: Appender::resume(geometry, identity, recovered),
    })))
}

/// Removes damaged checkpoints from other members that the log does not need. The leader sends another one.
async fn give_up_received(places: &ShardPaths, files: Vec<Unusable>) -> Result<(), RecoveryError> {
    if files.is_empty() {
        return Ok(());
    }
    let directory = places.checkpoints.clone();
    let paths: Vec<PathBuf> = files.into_iter().map(|file| file.path).collect();
    for path in &paths {
        tracing::warn!(
            "{}: removing this damaged checkpoint; the log does not need it",
            path.display()
        );
    }
    on_thread(move || Ok(remove_checkpoints(&directory, &paths)?)).await
}

async fn survey_beside(
    places: &ShardPaths,
    geometry: Geometry,
    identity: LogIdentity,
    base: (Position, Index),
    was_cut: bool,
) -> Result<Recovered, RecoveryError> {
    let directory = places.log.clone();
    on_thread(move || Ok(survey(&directory, geometry, identity, base, was_cut)?.found)).await
}

fn begins_late(refusal: &Refusal) -> bool {
    matches!(refusal.reason, RefusalReason::BeginsLate { .. })
}

fn lost(checkpoint: Unusable, reason: String) -> RecoveryError {
    RecoveryError::CheckpointLost {
        checkpoint: Box::new(checkpoint),
        reason,
    }
}

/// Loads the newest checkpoint on a background thread, so that the core does not wait.
async fn load_checkpoint(directory: &Path, identity: LogIdentity) -> Result<Loaded, RecoveryError> {
    let directory = directory.to_path_buf();
    on_thread(move || Ok(load_newest(&directory, identity.cluster, identity.shard)?)).await
}

/// Runs blocking work on a background thread.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RecoveryError> + Send + 'static,
) -> Result<T, RecoveryError> {
    run_background("recovery", work)
        .await
        .map_err(RecoveryError::Thread)?
}

/// Reads and checks the segment at `path` on a background thread, and applies its entries meanwhile.
async fn walk(
    path: PathBuf,
    mut recovery: Recovery,
    mut bytes: Vec<u8>,
    replayer: &mut Replayer,
    turns: &Turns<'_>,
) -> Result<(Recovery, Vec<u8>, Result<(), Refusal>), RecoveryError> {
    let (sender, mut receiver) = mailbox(RECOVERY_BATCHES_MAX);
    spawn(move || {
        if let Err(error) = read_from_disk(&path, &mut bytes) {
            sender.send_waiting(Walk::Unreadable(error));
            return;
        }
        let mut pieces = Vec::with_capacity(RECOVERY_BATCH_PIECES_MAX);
        let result = recovery.segment(&bytes, &mut |recovered| {
            pieces.extend(Piece::new(recovered)?);
            if pieces.len() == RECOVERY_BATCH_PIECES_MAX {
                sender.send_waiting(Walk::Found(std::mem::take(&mut pieces)));
            }
            Ok(())
        });
        sender.send_waiting(Walk::Found(pieces));
        sender.send_waiting(Walk::Done {
            recovery: Box::new(recovery),
            bytes,
            result,
        });
    })?;
    loop {
        match receiver
            .receive()
            .await
            .expect("the thread reports before it ends")
        {
            Walk::Found(pieces) => {
                replayer.take(pieces);
                while !turns.apply(replayer) {
                    yield_to_io().await;
                }
            }
            Walk::Unreadable(error) => return Err(error.into()),
            Walk::Done {
                recovery,
                bytes,
                result,
            } => return Ok((*recovery, bytes, result)),
        }
    }
}

/// Writes the repairs that recovery has found, on a background thread.
async fn repair(
    directory: &Path,
    recovered: &Recovered,
    to_remove: Vec<PathBuf>,
) -> Result<(), RecoveryError> {
    let mut pages: Vec<(PathBuf, u64, Vec<u8>)> = recovered
        .damaged_headers
        .iter()
        .map(|header| {
            let path = directory.join(header.segment.file_name());
            (path, header.offset, header.page().to_vec())
        })
        .collect();
    if let Outcome::TornTail { segment, offset } = recovered.outcome {
        let page = usize::try_from(PAGE_SIZE_BYTES).expect("a page fits in memory");
        pages.push((directory.join(segment.file_name()), offset, vec![0; page]));
    }
    if pages.is_empty() && to_remove.is_empty() {
        return Ok(());
    }
    on_thread(move || {
        for path in to_remove {
            std::fs::remove_file(&path)
                .map_err(|source| failed(&path, "remove the file", source))?;
        }
        let write = |(path, offset, page): (PathBuf, u64, Vec<u8>)| {
            File::options()
                .write(true)
                .open(&path)
                .and_then(|file| {
                    file.write_all_at(&page, offset)
                        .and_then(|()| file.sync_data())
                })
                .map_err(|source| failed(&path, "repair the file", source).into())
        };
        pages.into_iter().try_for_each(write)
    })
    .await
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), RecoveryError> {
    spawn_background("recovery", work)
        .map(drop)
        .map_err(RecoveryError::Thread)
}
