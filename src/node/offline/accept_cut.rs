//! `kontiki recover --accept-cut`: the operator accepts the loss of the damaged part of a log.
//!
//! For a single member, and for a group without a majority. Such a member refuses to start, or waits for ever to be
//! rebuilt. The command holds the lock of the data directory, so it runs while the member is stopped. It reports every
//! loss and records it beside the log. It refuses a cut that would open protected data.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use kontiki_datadir::cut::{cut_log, record_cut, set_checkpoints_aside};
use kontiki_datadir::directory::DirectoryError;
use kontiki_datadir::held::HeldFile;
use kontiki_datadir::{known, unreadable};
use kontiki_engine::base::Term;
use kontiki_engine::base::limits::RECOVERY_CUTS_MAX;
use kontiki_engine::raft::Position;

use super::member::{Loss, Member, OfflineError};
use crate::config::Config;

/// Error of the command.
#[derive(Debug, thiserror::Error)]
pub enum AcceptCutError {
    #[error(transparent)]
    Offline(#[from] OfflineError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(
        "{0}: the log is still damaged after repeated cuts; use --salvage or restore a snapshot"
    )]
    Endless(String),
}

/// Accepts the loss in the directories of `config`. Returns lines about it.
pub fn accept_cut(config: &Config) -> Result<String, AcceptCutError> {
    Member::open(config)?
        .iter_mut()
        .map(Member::accept)
        .collect()
}

impl Member {
    fn accept(&mut self) -> Result<String, AcceptCutError> {
        let mut lines = self.heading();
        for _ in 0..=RECOVERY_CUTS_MAX {
            let found = self.examine()?;
            let base = found.base;
            match found.loss {
                Some(loss) => {
                    let said = self.cut(base, loss)?;
                    let _ = writeln!(lines, "{said}");
                }
                None => {
                    let state = found.state.map(|state| state.whole);
                    let own = BTreeSet::from([self.identity.member]);
                    let alone = state.filter(|state| state.membership().voters == own);
                    // The only voter elects itself, though it may have learners, and its start may have made the cut.
                    if let Some(last) = alone.map(|state| state.position())
                        && self.known.rebuild.is_some()
                        && !self.known.incarnations.is_empty()
                    {
                        self.check_access_after_cut(last.index.next())?;
                    }
                    return self.conclude(lines);
                }
            }
        }
        Err(AcceptCutError::Endless(lines))
    }

    /// A crash in between leaves a member that waits to be rebuilt. The command can then run again.
    fn cut(&mut self, base: Position, loss: Loss) -> Result<String, AcceptCutError> {
        unreadable::confirm(&self.log, &loss.found.found.unreadable)?;
        // A member with peers gets the users from its leader, which may need this member's vote.
        if self.known.incarnations.is_empty() {
            self.check_access_after_cut(loss.first_lost)?;
        }
        loss.found.note(base, &mut self.known, &mut self.held);
        known::store(&self.log, &self.known)?;
        HeldFile::beside(&self.checkpoints, self.identity.incarnation).store(&self.held)?;
        set_checkpoints_aside(&self.checkpoints, &loss.unusable)?;
        let bytes = match loss.found.cut() {
            Some(cut) => cut_log(&self.log, self.geometry, cut, &loss.found.found.unreadable)?,
            None => 0,
        };
        let (first, last) = (loss.first_lost, loss.last_known);
        let range = if last < first {
            format!("any entries from index {first} on, which may have been acknowledged")
        } else {
            format!("everything from index {first} on, at least up to index {last}")
        };
        let said = format!(
            "{}: cut by an operator. Lost: {range}; {bytes} bytes of the log's files",
            loss.what
        );
        record_cut(&self.log, &said)?;
        Ok(said)
    }

    fn conclude(&mut self, mut lines: String) -> Result<String, AcceptCutError> {
        let Some(rebuild) = self.known.rebuild.take() else {
            let _ = writeln!(lines, "nothing is damaged, and nothing was cut");
            return Ok(lines);
        };
        let said = format!(
            "the operator accepts the loss: this member is not rebuilt (at least index {} had been committed)",
            rebuild.through
        );
        record_cut(&self.log, &said)?;
        known::store(&self.log, &self.known)?;
        let Term(floor) = self.known.vote_floor;
        let _ = writeln!(
            lines,
            "the member may start again; it votes in terms after {floor} only. If it loses changes of users, it has the earlier \
             permissions: check `kontiki ctl auth status`. Start members with a longer log first, because they may hold the \
             lost entries. If another member becomes the leader without those, replace them"
        );
        Ok(lines)
    }
}
