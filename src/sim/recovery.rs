//! Reading of a disk at a start: the product's own recovery of bytes, in the node's order.
//!
//! The newest sound checkpoint comes first, then the log behind it. With a damaged checkpoint, an older one or none is
//! enough if the log reaches back that far; otherwise durable data is gone. This module changes nothing: the member
//! decides what to do about a loss.

use kontiki_engine::base::limits::CHECKPOINT_BLOCK_BYTES;
use kontiki_engine::base::planted::Planted;
use kontiki_engine::base::{Index, Term};
use kontiki_engine::checkpoint::{CheckpointError, Reader, Restored, Source};
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::raft::Position;
use kontiki_engine::shard::event::KnownMembers;
use kontiki_engine::shard::replay::{Piece, Replayed, Replayer};
use kontiki_engine::wal::damage::RefusalReason;
use kontiki_engine::wal::{Checkpoint, Cut, LogIdentity, Outcome, Recovered, Recovery, Refusal};

use super::disk::{CheckpointName, Disk};
use super::trace::StartFailure;

/// Steps in one slice of a replay.
const REPLAY_STEPS: usize = 1 << 20;

/// Content of a disk.
pub(super) struct Found {
    /// The log; after a loss, its readable part.
    pub(super) recovered: Recovered,
    pub(super) replayer: Replayer,
    /// Position of the sound checkpoint.
    pub(super) checkpoint: Position,
    /// Its file, if there is one.
    pub(super) file: Option<CheckpointName>,
    /// Newer checkpoints that are damaged, newest first.
    pub(super) unusable: Vec<CheckpointName>,
    /// Set when durable data is gone.
    pub(super) loss: Option<Loss>,
}

/// Loss of durable data.
pub(super) struct Loss {
    pub(super) words: String,
    /// Checkpoints to remove.
    pub(super) unusable: Vec<CheckpointName>,
    /// Part of the log to cut.
    pub(super) cut: Option<Cut>,
}

/// Start of a reading of the log, and what is known there.
#[derive(Clone, Copy)]
struct Beginning {
    base: Position,
    checkpoint: Option<Checkpoint>,
    was_cut: bool,
}

/// Reads everything.
///
/// # Errors
/// Content that is neither valid nor damaged: no rebuild could repair it.
pub(super) fn recover(
    disk: &Disk,
    identity: LogIdentity,
    known: &KnownMembers,
    planted: Planted,
) -> Result<Found, (StartFailure, String)> {
    let refused = |refusal: Refusal| (StartFailure::Refused, refusal.to_string());
    let mut replayer = Replayer::default();
    let mut beginning = Beginning {
        base: Position::default(),
        checkpoint: None,
        was_cut: known.just_cut,
    };
    let mut unusable = Vec::new();
    let mut file = None;
    for (name, bytes) in disk.checkpoints() {
        match restore(bytes, identity) {
            Ok(restored) => {
                let id = restored.origin.id();
                beginning.base = Position {
                    term: id.term,
                    index: id.index,
                };
                file = Some(name);
                let replayed = Replayed::from_checkpoint(restored, name.1)
                    .map_err(|error| (StartFailure::Corrupt, error.to_string()))?;
                beginning.checkpoint = replayed.recovers_after(disk.led_to(name.0));
                replayer = Replayer::after(replayed);
                break;
            }
            Err(error) => unusable.push((name, error)),
        }
    }
    replayer.plant(planted);
    let newest = unusable.first().copied();
    let without = |why: String| match newest {
        Some(((index, _), error)) => format!("the checkpoint of {index}: {error}; {why}"),
        None => why,
    };
    let unusable: Vec<CheckpointName> = unusable.into_iter().map(|(name, _)| name).collect();
    let own = unusable.iter().find(|(_, source)| *source == Source::Log);
    let mut apply = |pieces| {
        replayer.take(pieces);
        while !replayer.run(&mut Steps::new(REPLAY_STEPS)) {}
    };
    let (recovered, loss) = match walk(disk, identity, beginning, planted, &mut apply) {
        Err(refusal) => {
            if !matches!(refusal.reason, RefusalReason::BeginsLate { .. }) {
                return Err(refused(refusal));
            }
            let survey = survey(disk, identity, beginning, planted);
            let loss = Loss {
                words: without(refusal.to_string()),
                unusable: unusable.clone(),
                cut: Some(Cut::Everything),
            };
            (survey.map_err(refused)?, Some(loss))
        }
        Ok(mut recovered) => {
            let loss = if let Outcome::Corrupt(damage) = &recovered.outcome {
                let leads_beyond = |&(index, _): &CheckpointName| {
                    damage.missing_base().is_some_and(|base| index >= base)
                };
                if !damage.is_loss() && !unusable.iter().any(leads_beyond) {
                    return Err((StartFailure::Corrupt, damage.to_string()));
                }
                Some(Loss {
                    words: damage.to_string(),
                    unusable: Vec::new(),
                    cut: Some(damage.cut()),
                })
            } else if own.is_some_and(|(index, _)| recovered.last_index < *index) {
                // An own checkpoint gets its name only when the log is durable up to its index.
                recovered.term_lost = true;
                Some(Loss {
                    words: without(format!("the log ends at {}", recovered.last_index)),
                    unusable: unusable.clone(),
                    cut: None,
                })
            } else {
                None
            };
            (recovered, loss)
        }
    };
    Ok(Found {
        recovered,
        replayer,
        checkpoint: beginning.base,
        file,
        unusable,
        loss,
    })
}

fn restore(bytes: &[u8], identity: LogIdentity) -> Result<Restored, CheckpointError> {
    let mut reader = Reader::new(identity.cluster, identity.shard);
    for block in bytes.chunks(CHECKPOINT_BLOCK_BYTES) {
        reader.push(block)?;
    }
    reader.finish()
}

/// Reads the log from its beginning and hands each segment to `take`.
fn walk(
    disk: &Disk,
    identity: LogIdentity,
    beginning: Beginning,
    planted: Planted,
    take: &mut dyn FnMut(Vec<Piece>),
) -> Result<Recovered, Refusal> {
    let base = beginning.base.index;
    let mut recovery = Recovery::new(disk.geometry(), identity, base, &disk.listing())?;
    if let Some(checkpoint) = beginning.checkpoint {
        recovery.after_checkpoint(checkpoint);
    }
    if beginning.was_cut {
        recovery.was_cut();
    }
    if disk.has_begun() {
        recovery.has_begun();
    }
    recovery.plant(planted);
    while let Some(segment) = recovery.next_file() {
        let mut pieces = Vec::new();
        let mut visit = |replayed: kontiki_engine::wal::Replayed<'_>| {
            pieces.extend(Piece::new(replayed)?);
            Ok(())
        };
        recovery.segment(disk.read(segment), &mut visit)?;
        take(pieces);
    }
    Ok(recovery.finish())
}

/// Reads term, vote and length of a log that leads back to no state.
fn survey(
    disk: &Disk,
    identity: LogIdentity,
    beginning: Beginning,
    planted: Planted,
) -> Result<Recovered, Refusal> {
    let judged = walk(disk, identity, beginning, planted, &mut drop);
    let Err(Refusal {
        reason: RefusalReason::BeginsLate { first_index, .. },
        ..
    }) = judged
    else {
        return judged;
    };
    let late = Beginning {
        base: Position {
            term: Term(0),
            index: Index(first_index.0.saturating_sub(1)),
        },
        checkpoint: None,
        ..beginning
    };
    walk(disk, identity, late, planted, &mut drop)
}
