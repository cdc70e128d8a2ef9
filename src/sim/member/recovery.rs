//! Reading of a disk at a start. The product's [`Restart`] makes the decisions; this module changes nothing.

use kontiki_engine::base::limits::CHECKPOINT_BLOCK_BYTES;
use kontiki_engine::base::planted::Planted;
use kontiki_engine::checkpoint::{CheckpointError, Reader, Restored};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::{Piece, Replayed, Replayer};
use kontiki_engine::shard::restart::{Checkpoints, Failure, LogFiles, Loss, Restart, Step};
use kontiki_engine::wal::{self, LogIdentity, Recovered, Recovery, Refusal};

use crate::disk::{CheckpointName, Disk};
use crate::trace::StartFailure;

/// Steps in one slice of a replay.
const REPLAY_STEPS: usize = 1 << 20;

/// Content of a disk.
pub(crate) struct Found {
    /// The log, or the loss to cut away.
    pub(crate) log: Result<Recovered, Loss>,
    pub(crate) replayer: Replayer,
    /// Newest intact checkpoint.
    pub(crate) file: Option<CheckpointName>,
    /// Record of that checkpoint alone.
    pub(crate) held: Option<Held>,
    /// Newer checkpoints that are corrupt, newest first.
    pub(crate) corrupt: Vec<CheckpointName>,
}

/// Makes one pass over the newest intact checkpoint and the log.
///
/// # Errors
/// The product's reason not to start.
pub(crate) fn recover(
    disk: &Disk,
    identity: LogIdentity,
    restart: &mut Restart,
    planted: Planted,
) -> Result<Found, (StartFailure, String)> {
    let mut replayer = Replayer::default();
    let mut checkpoints = Checkpoints::default();
    let (mut file, mut held) = (None, None);
    for (name, bytes) in disk.checkpoints() {
        let Ok(restored) = restore(bytes, identity) else {
            checkpoints.corrupt.push(name);
            continue;
        };
        held = Held::of_checkpoint(&restored);
        if held.is_some_and(|held| held.contradicts(&restart.held)) {
            let words = format!("checkpoint {name:?} contradicts {:?}", restart.held);
            return Err((StartFailure::Refused, words));
        }
        (checkpoints.intact, checkpoints.led_to) =
            (Some(restored.origin.id()), disk.led_to(name.0));
        file = Some(name);
        let replayed = Replayed::from_checkpoint(restored, name.1)
            .map_err(|error| (StartFailure::Corrupt, error.to_string()))?;
        replayer = Replayer::after(replayed);
        break;
    }
    replayer.plant(planted);
    replayer.offload(u64::MAX);
    let corrupt = checkpoints.corrupt.clone();
    let files = LogFiles {
        geometry: disk.geometry(),
        identity,
        segments: disk.listing(),
        has_begun: disk.has_begun(),
        note: disk.note(),
    };
    let mut step = restart.begin(files, checkpoints);
    let log = loop {
        let result = match step {
            Step::Replay(recovery) => walk(disk, *recovery, planted, |pieces| {
                replayer.take(pieces);
                while !replayer.run(&mut Steps::new(REPLAY_STEPS)) {}
                // The results come after the whole segment, the last one first.
                while let Some(job) = replayer.jobs.pop() {
                    replayer.job_done(job.run());
                }
            }),
            Step::Survey(recovery) => walk(disk, *recovery, planted, drop),
            Step::Cut(loss) => break Err(*loss),
            Step::Resume(recovered) => break Ok(*recovered),
            Step::Stop(failure) => {
                return Err(match failure {
                    Failure::Foreign(refusal) => (StartFailure::Refused, refusal.to_string()),
                    Failure::Unreadable(damage) => (StartFailure::Corrupt, damage.to_string()),
                    Failure::Lost(loss) => (StartFailure::Corrupt, loss.cause.to_string()),
                });
            }
        };
        step = restart.read(result, &replayer.membership());
    };
    Ok(Found {
        log,
        replayer,
        file,
        held,
        corrupt,
    })
}

pub(crate) fn restore(bytes: &[u8], identity: LogIdentity) -> Result<Restored, CheckpointError> {
    let mut reader = Reader::new(identity.cluster, identity.shard);
    for block in bytes.chunks(CHECKPOINT_BLOCK_BYTES) {
        reader.push(block)?;
    }
    reader.finish()
}

/// Reads the log and hands the content of each segment to `take`.
fn walk(
    disk: &Disk,
    mut recovery: Recovery,
    planted: Planted,
    mut take: impl FnMut(Vec<Piece>),
) -> Result<Recovered, Refusal> {
    recovery.plant(planted);
    while let Some(segment) = recovery.next_file() {
        let mut pieces = Vec::new();
        let mut visit = |replayed: wal::Replayed<'_>| {
            pieces.extend(Piece::new(replayed)?);
            Ok(())
        };
        recovery.segment_from(&mut disk.source(segment), &mut visit)?;
        take(pieces);
    }
    Ok(recovery.finish())
}
