//! Decisions of a start: which state the files of a shard give, and what to do when durable data is lost.
//!
//! The server, its offline commands and the simulator all run this state machine. They read and write the files.
//!
//! ```text
//! begin(files) -> Replay -> read -+-> Resume      repair, sync, and continue the log
//!    ^                    ^       +-> Survey      the log leads back to no state: read it for term and vote
//!    |                    '-------+
//!    '---- store `known`, cut <---+-> Cut         other members can rebuild this one
//!                                 '-> Stop
//! ```

use crate::base::limits::{PAGE_SIZE_BYTES, RECOVERY_CUTS_MAX};
use crate::base::{Index, MemberId, Term};
use crate::checkpoint::{CheckpointId, Source};
use crate::raft::{Membership, Position};
use crate::shard::FirstState;
use crate::shard::event::KnownMembers;
use crate::shard::held::Held;
use crate::wal::damage::RefusalReason;
use crate::wal::{
    Checkpoint, CommitNote, Cut, Damage, Geometry, LogIdentity, Outcome, Recovered, Recovery,
    Refusal, SegmentFile, SegmentSequence,
};

/// Listing of a log's directory.
#[derive(Clone, Debug)]
pub struct LogFiles {
    pub geometry: Geometry,
    pub identity: LogIdentity,
    /// In ascending order.
    pub segments: Vec<SegmentFile>,
    /// Whether the log ever had a segment.
    pub has_begun: bool,
    pub note: Option<CommitNote>,
}

impl LogFiles {
    /// Returns a reader of the entries after `start`. See [`Recovery::was_cut`] for `was_cut`.
    pub fn reader(
        &self,
        (start, checkpoint): (Index, Option<Checkpoint>),
        was_cut: bool,
    ) -> Result<Recovery, Refusal> {
        let mut recovery = Recovery::new(self.geometry, self.identity, start, &self.segments)?;
        if let Some(checkpoint) = checkpoint {
            recovery.after_checkpoint(checkpoint);
        }
        if was_cut {
            recovery.was_cut();
        }
        if self.has_begun {
            recovery.has_begun();
        }
        if let Some(note) = self.note {
            recovery.noted(note);
        }
        Ok(recovery)
    }
}

/// Checkpoints of a shard, as far as a start has read them.
#[derive(Clone, Debug, Default)]
pub struct Checkpoints {
    /// Newest intact checkpoint.
    pub intact: Option<CheckpointId>,
    /// See [`Checkpoint::led_to`].
    pub led_to: Index,
    /// Newer checkpoints that are corrupt, newest first.
    pub corrupt: Vec<(Index, Source)>,
}

impl Checkpoints {
    /// Returns the position of the intact checkpoint; zero for none.
    #[must_use]
    pub fn base(&self) -> Position {
        self.intact.map_or(Position::default(), |id| Position {
            term: id.term,
            index: id.index,
        })
    }
}

/// Next action of the driver.
pub enum Step {
    /// Read the segments, apply their entries to the intact checkpoint, and call [`Restart::read`].
    Replay(Box<Recovery>),
    /// Read the segments without applying anything, and call [`Restart::read`].
    Survey(Box<Recovery>),
    /// Store [`Restart::known`], store [`Restart::held`], set aside what the loss names, and begin again, in this order.
    /// Otherwise a crash could make the cut look like a torn tail, and the member would vote.
    Cut(Box<Loss>),
    /// Set aside the corrupt checkpoints from other members, replace the unreadable pages, write the [`repairs`], sync all
    /// files, and continue the log.
    Resume(Box<Recovered>),
    /// Do not start. Nothing was changed in this pass.
    Stop(Failure),
}

/// Reason not to start.
#[derive(Debug)]
pub enum Failure {
    /// A file is not a segment of this log.
    Foreign(Refusal),
    /// The log is intact, but this build cannot read an entry.
    Unreadable(Damage),
    /// Durable data is lost, and no other member can restore it.
    Lost(Box<Loss>),
}

/// Loss of durable data.
#[derive(Debug)]
pub struct Loss {
    pub cause: Cause,
    /// Readable part of the log.
    pub found: Recovered,
    /// Index that the state is known to have reached.
    pub held: Index,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum Cause {
    /// No intact checkpoint covers the entries before the oldest segment.
    #[error("{0}: a checkpoint or a segment is missing")]
    BeginsLate(Refusal),
    #[error("{0}")]
    Corrupt(Damage),
    /// The log once reached a checkpoint that is corrupt now.
    #[error("the log ends at index {last}, before the checkpoint at index {checkpoint}")]
    EndsEarly { last: Index, checkpoint: Index },
    /// The files are consistent, and hold less than they once did.
    #[error(
        "the data ends at index {last}, but this directory has held index {held}: a checkpoint or a segment is missing, \
         damaged, or replaced by an older copy"
    )]
    BelowHeld { last: Index, held: Index },
}

impl Loss {
    /// Returns the part of the log to remove.
    #[must_use]
    pub fn cut(&self) -> Option<Cut> {
        match &self.cause {
            Cause::BeginsLate(_) => Some(Cut::Everything),
            Cause::Corrupt(damage) => Some(damage.cut()),
            Cause::EndsEarly { .. } | Cause::BelowHeld { .. } => None,
        }
    }

    /// Changes the records of a member before the cut: it does not count until it has everything again.
    pub fn note(&self, checkpoint: Position, known: &mut KnownMembers, held: &mut Held) {
        known.note_loss(&self.found, checkpoint);
        if let Some(rebuild) = &mut known.rebuild {
            rebuild.through = rebuild.through.max(self.held);
        }
        held.index = Index(0);
    }

    /// Returns whether the corrupt checkpoints are set aside with it. After a corrupt log, the next pass judges them.
    #[must_use]
    pub fn removes_checkpoints(&self) -> bool {
        !matches!(self.cause, Cause::Corrupt(_))
    }
}

/// One start of one shard.
pub struct Restart {
    /// Content that the file of known members must have.
    pub known: KnownMembers,
    /// Content that the record of the held state must have.
    pub held: Held,
    own: MemberId,
    began_in_group: bool,
    cuts_left: usize,
    pass: Option<Pass>,
}

/// One reading of the files.
struct Pass {
    log: LogFiles,
    checkpoints: Checkpoints,
    /// Set during a survey.
    begins_late: Option<Refusal>,
}

impl Restart {
    /// Returns the start of a member. `began_in_group` is false only for the founder of a cluster of one.
    #[must_use]
    pub fn new(own: MemberId, known: KnownMembers, held: Held, began_in_group: bool) -> Restart {
        Restart {
            known,
            held,
            own,
            began_in_group,
            cuts_left: RECOVERY_CUTS_MAX,
            pass: None,
        }
    }

    /// Returns a start that stops at every loss, for commands that only look.
    #[must_use]
    pub fn without_cuts(own: MemberId, known: KnownMembers, held: Held) -> Restart {
        Restart {
            cuts_left: 0,
            ..Restart::new(own, known, held, false)
        }
    }

    /// Begins a pass over these files.
    pub fn begin(&mut self, log: LogFiles, checkpoints: Checkpoints) -> Step {
        let after = checkpoints.intact.map(|id| Checkpoint {
            term: id.term,
            led_to: checkpoints.led_to,
        });
        let reader = log.reader((checkpoints.base().index, after), self.known.just_cut);
        self.pass = Some(Pass {
            log,
            checkpoints,
            begins_late: None,
        });
        match reader {
            Ok(reader) => Step::Replay(Box::new(reader)),
            Err(refusal) => Step::Stop(Failure::Foreign(refusal)),
        }
    }

    /// Takes the result of a replay or a survey. `membership` is the newest one that the replay has reached.
    pub fn read(&mut self, result: Result<Recovered, Refusal>, membership: &Membership) -> Step {
        let pass = self.pass.as_mut().expect("a pass has begun");
        let mut found = match result {
            Ok(found) => found,
            Err(refusal) => return pass.survey(refusal, self.known.just_cut),
        };
        let held = self.held.index.max(pass.implied_index(&found, &self.known));
        let cause = match pass.cause_of_loss(&found, held) {
            Ok(Some(cause)) => cause,
            Ok(None) => return Step::Resume(Box::new(found)),
            Err(damage) => return Step::Stop(Failure::Unreadable(damage)),
        };
        found.term_lost |= matches!(cause, Cause::EndsEarly { .. } | Cause::BelowHeld { .. });
        let base = pass.checkpoints.base();
        let loss = Box::new(Loss { cause, found, held });
        if self.cuts_left == 0 || !self.has_others(membership) {
            return Step::Stop(Failure::Lost(loss));
        }
        self.cuts_left -= 1;
        loss.note(base, &mut self.known, &mut self.held);
        Step::Cut(loss)
    }

    /// Returns whether there is a sign of other members, which could restore lost entries.
    fn has_others(&self, membership: &Membership) -> bool {
        // A confirmed member stores an incarnation as long as it has peers. Its damaged log may lack their removal.
        let awaits_others = !self.known.confirmed
            && (self.began_in_group || membership.members().any(|id| id != self.own));
        awaits_others || !self.known.incarnations.is_empty()
    }

    /// Lets the only voter count again after its file of known members was lost: it has no other member to ask. Returns
    /// whether it does; [`Self::known`] must be stored then. A log that was ever cut may end before other voters joined.
    pub fn trust_only_voter(&mut self, membership: &Membership, was_ever_cut: bool) -> bool {
        let is_trusted = self.known == KnownMembers::forgotten()
            && membership.voters.iter().eq([&self.own])
            && !was_ever_cut;
        if is_trusted {
            self.known = KnownMembers {
                confirmed: true,
                ..KnownMembers::default()
            };
        }
        is_trusted
    }
}

impl Pass {
    fn survey(&mut self, refusal: Refusal, was_cut: bool) -> Step {
        let first_index = match refusal.reason {
            RefusalReason::BeginsLate { first_index, .. } if self.begins_late.is_none() => {
                first_index
            }
            _ => return Step::Stop(Failure::Foreign(refusal)),
        };
        self.begins_late = Some(refusal);
        let start = Index(first_index.0.saturating_sub(1));
        match self.log.reader((start, None), was_cut) {
            Ok(reader) => Step::Survey(Box::new(reader)),
            Err(refusal) => Step::Stop(Failure::Foreign(refusal)),
        }
    }

    /// Returns the index of the checkpoint that a directory began with, while no log refers to it. Directories of
    /// earlier versions have no record of it.
    fn implied_index(&self, found: &Recovered, known: &KnownMembers) -> Index {
        // Every cut sets a vote floor. Only a directory that begins with a checkpoint has the mark without one.
        let is_marked = known.just_cut && known.vote_floor == Term(0);
        // A member has a log before it receives a checkpoint.
        let is_first = !known.just_cut
            && found.active_segment().is_none()
            && !self.checkpoints.corrupt.is_empty();
        // A forced new cluster may begin below the index of a restore.
        if (is_marked || is_first) && found.last_index == Index(0) {
            FirstState::POSITION.index
        } else {
            Index(0)
        }
    }

    /// Returns an error for a log that is intact but unreadable.
    fn cause_of_loss(&mut self, found: &Recovered, held: Index) -> Result<Option<Cause>, Damage> {
        if let Some(refusal) = self.begins_late.take() {
            return Ok(Some(Cause::BeginsLate(refusal)));
        }
        if let Outcome::Corrupt(damage) = found.outcome {
            if !damage.is_loss() {
                return Err(damage);
            }
            return Ok(Some(Cause::Corrupt(damage)));
        }
        // An own checkpoint gets its name only when the log is durable up to its index. A received one promises nothing.
        let mut corrupt = self.checkpoints.corrupt.iter();
        let own = corrupt.find(|(_, source)| *source == Source::Log);
        let last = found.last_index;
        Ok(match own {
            Some(&(checkpoint, _)) if last < checkpoint => {
                Some(Cause::EndsEarly { last, checkpoint })
            }
            _ => (last < held).then_some(Cause::BelowHeld { last, held }),
        })
    }
}

/// Returns the pages to write before a log continues, with their places: corrupt headers, and zeros over a torn tail.
#[must_use]
pub fn repairs(recovered: &Recovered) -> Vec<(SegmentSequence, u64, Vec<u8>)> {
    let headers = recovered.damaged_headers.iter();
    let mut pages: Vec<_> = headers
        .map(|header| (header.segment, header.offset, header.page().to_vec()))
        .collect();
    if let Outcome::TornTail { segment, offset } = recovered.outcome {
        pages.push((segment, offset, vec![0; PAGE_SIZE_BYTES as usize]));
    }
    pages
}
