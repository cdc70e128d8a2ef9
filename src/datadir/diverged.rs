//! The file `diverged` in a log's directory: a majority has another state than this member.
//!
//! The next start sets log and checkpoints aside. Recovery then sees a lost log, and the other members rebuild it. The file goes
//! last, so a start that is interrupted is repeated.

use std::path::Path;

use kontiki_engine::checkpoint::CheckpointId;
use kontiki_engine::shard::event::{DivergenceOutcome, EndReason, KnownMembers};
use kontiki_engine::wal::SegmentSequence;
use kontiki_runtime::io::fatal::fatal;

use super::directory::{self, files_in, may_exist};
use super::known::{self, KnownError};
use super::marks::Mark;

/// Directory of the old files, within that of the log and that of the checkpoints.
const ASIDE: &str = "set-aside";

/// Ends the process of a member that has diverged, and marks its data if it was outvoted. Blocks.
pub fn end(log_directory: &Path, reason: EndReason, outcome: DivergenceOutcome) -> ! {
    let remedy = match outcome {
        DivergenceOutcome::Stopped => "This member was told to stop, and keeps its data",
        DivergenceOutcome::NoMajority => {
            "This member could not confirm that a majority follows that leader, and keeps its data. If the cluster \
             still serves, restart this member. Otherwise stop that leader, start the other members, and then \
             restart that leader"
        }
        // The earlier files are never replaced: a member that diverges twice has a fault that no rebuild fixes.
        DivergenceOutcome::Outvoted if may_exist(&log_directory.join(ASIDE)) => {
            "This member has diverged before. Check its memory and its disk, and remove the directories named \
             set-aside to allow another rebuild"
        }
        DivergenceOutcome::Outvoted => {
            Mark::DIVERGED
                .set(log_directory)
                .unwrap_or_else(|error| fatal(error));
            "A majority follows that leader. Start this member again: it will set its data aside and be rebuilt"
        }
    };
    fatal(format_args!(
        "{}: {reason}. {remedy}",
        log_directory.display()
    ))
}

/// Sets the state aside if it is marked.
pub fn set_aside(log_directory: &Path, checkpoints: &Path) -> Result<(), KnownError> {
    if !Mark::DIVERGED.is_set(log_directory)? {
        return Ok(());
    }
    Mark::BEGUN.set(log_directory)?;
    match known::load(log_directory) {
        // Otherwise the empty log would pass for the result of an earlier cut, and the member would vote.
        Ok(Some(known)) => known::store(
            log_directory,
            &KnownMembers {
                just_cut: false,
                ..known
            },
        )?,
        Ok(None) | Err(KnownError::Damaged { .. }) => {}
        Err(error) => return Err(error),
    }
    for directory in [log_directory, checkpoints] {
        let aside = directory.join(ASIDE);
        let mut files = files_in(directory)?;
        files.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            SegmentSequence::from_file_name(&name).is_some()
                || CheckpointId::from_file_name(&name).is_some()
        });
        directory::set_aside(directory, &files, &aside)?;
        tracing::warn!(
            "{}: the diverged data was moved here; remove this directory once the cause is known",
            aside.display()
        );
    }
    Ok(Mark::DIVERGED.remove(log_directory)?)
}
