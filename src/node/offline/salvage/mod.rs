//! `kontiki recover --salvage`: a new data directory with the intact data of a damaged one.
//!
//! For data of which no other member and no backup has a copy. Changes no log and no checkpoint of the damaged directory. The new
//! member is the only one of a new cluster, so old members cannot interfere.

mod report;

use std::fmt::Write as _;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use kontiki_datadir::checkpoint::checkpoints_in;
use kontiki_datadir::directory::{DataDirectory, DirectoryError};
use kontiki_datadir::read::{copy_of, read_segment};
use kontiki_datadir::survey::{read_log, segment_files};
use kontiki_datadir::{damaged, identity};
use kontiki_engine::base::limits::CHECKPOINT_BLOCK_BYTES;
use kontiki_engine::base::{Index, ShardId, Term};
use kontiki_engine::checkpoint::salvage::{Losses, Salvager};
use kontiki_engine::checkpoint::scan::Found;
use kontiki_engine::checkpoint::{CheckpointError, Source, check_origin};
use kontiki_engine::keyspace::walk::state::StateError;
use kontiki_engine::shard::salvage::{Salvage, SalvagedAuth};
use kontiki_engine::wal::{self, Outcome};

use super::lost_users;
use super::member::{Member, OfflineError};
use super::restore::{FIRST, FirstState, NewMember, RestoreError, refuse_content};
use crate::config::{Config, Founding};

/// Nothing was salvaged. The log and the checkpoints are as they were.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Offline(#[from] OfflineError),
    #[error(transparent)]
    Write(#[from] RestoreError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{}: {source}", path.display())]
    Checkpoint {
        path: PathBuf,
        source: CheckpointError,
    },
    #[error("{}: this version cannot read an intact entry: use the version of the program that wrote it", path.display())]
    Entry { path: PathBuf },
    #[error(transparent)]
    State(#[from] StateError),
    #[error("cannot read random bytes: {0}")]
    Random(io::Error),
}

/// Makes the data directory `target` of the directories of `config`. Returns lines about the losses.
pub fn salvage(config: &Config, target: &Path) -> Result<String, SalvageError> {
    refuse_content(target)?;
    let shards = Member::open_allowing_missing_logs(config)?;
    let (mut lines, mut states) = (String::new(), Vec::<FirstState>::new());
    let mut lacks_users = false;
    for shard in &shards {
        let mut salvaged = shard.salvage_best()?;
        let log_damage = shard.log_damage(salvaged.log_start);
        if let Some((index, _)) = log_damage {
            salvaged.state.note_damage(index);
        }
        lines += &shard.heading();
        salvaged.describe(log_damage.as_ref().map(|(_, text)| &text[..]), &mut lines);
        let (keyspace, auth) = salvaged.state.finish(FIRST.index)?;
        // Only the root shard has users and roles.
        lacks_users |= shard.shard == ShardId::ROOT && matches!(auth, SalvagedAuth::Incomplete(_));
        let (SalvagedAuth::Usable(auth) | SalvagedAuth::Incomplete(auth)) = auth;
        states.push(FirstState {
            keyspace,
            auth,
            position: FIRST,
            downgrade_level: None,
        });
    }
    let directory = DataDirectory::open(target)?;
    if lacks_users {
        let cost = config.auth.bcrypt_cost;
        let file = lost_users::enable_with_new_password(&mut states[0].auth, cost, target)?;
        let _ = writeln!(
            lines,
            "LOST        users and roles, if there were any. So authentication is on, and root has the new password in {}. \
             Log in with it, and add the missing users, or run `kontiki ctl auth disable` if the cluster had none",
            file.display()
        );
    }
    let revision = states[0].keyspace.committed_revision();
    let auth = if states[0].auth.is_enabled() {
        "on"
    } else {
        "off"
    };
    let old = &shards[0].identity;
    let cluster = identity::random_cluster_id().map_err(SalvageError::Random)?;
    NewMember {
        name: &config.name,
        founding: Founding::alone(cluster, old.member, config),
        prefixes: old.prefixes.clone(),
    }
    .make(&directory, states)?;
    let _ = writeln!(
        lines,
        "salvaged into {}: revision {revision}, without history; authentication is {auth}. Start the member with that \
         directory as --data-dir, and without --wal-dir. It is the only member of a new cluster",
        target.display()
    );
    Ok(lines)
}

/// State that a checkpoint and the log give, with their losses.
struct Salvaged {
    state: Salvage,
    checkpoint: Option<(PathBuf, Losses)>,
    gaps: Vec<RangeInclusive<Index>>,
    /// Index and checkpoint behind which a start would read the log.
    log_start: (Index, Option<wal::Checkpoint>),
}

impl Salvaged {
    fn has_whole_checkpoint(&self) -> bool {
        let checkpoint = self.checkpoint.as_ref();
        checkpoint.is_none_or(|(_, losses)| losses.is_whole)
    }

    /// Returns whether nothing up to `index` is lost.
    fn has_all_through(&self, index: Index) -> bool {
        let has_no_gap = self.gaps.first().is_none_or(|gap| *gap.start() > index);
        self.has_whole_checkpoint() && has_no_gap && self.state.index() >= index
    }
}

impl Member {
    /// Returns whether a log whose last entry has this term may still end at a cut. Later leaders have higher terms.
    pub(super) fn may_end_at_cut(&self, last_term: Term) -> bool {
        self.known.vote_floor > Term(0) && last_term <= self.known.vote_floor
    }

    /// Fails if the state without the entries from `first_lost` on gives access that a salvage would deny.
    pub(super) fn check_access_after_cut(&self, first_lost: Index) -> Result<(), OfflineError> {
        if self.shard != ShardId::ROOT {
            return Ok(());
        }
        let mut salvaged = match self.salvage_best() {
            Ok(salvaged) => salvaged,
            Err(SalvageError::Directory(error)) => return Err(error.into()),
            // No salvage can read these files, so the cut is the only way on.
            Err(_) => return Ok(()),
        };
        if let Some((index, _)) = self.log_damage(salvaged.log_start) {
            salvaged.state.note_damage(index);
        }
        if salvaged.state.is_opened_by_cut(first_lost) {
            return Err(OfflineError::OpenedByCut { first_lost });
        }
        Ok(())
    }

    /// Uses the newest checkpoint. If that is damaged, prefers an older one or none, provided that the log leads from there to it.
    fn salvage_best(&self) -> Result<Salvaged, SalvageError> {
        let found = checkpoints_in(&self.checkpoints)?;
        let newest = self.begin_with(found.first())?;
        let Some((index, ..)) = found.first().filter(|_| !newest.has_whole_checkpoint()) else {
            return self.apply_log(newest);
        };
        // Two states may not fit in memory, so the last resort reads this checkpoint again.
        drop(newest);
        for older in found[1..].iter().map(Some).chain([None]) {
            let older = self.begin_with(older)?;
            if older.has_whole_checkpoint() {
                let older = self.apply_log(older)?;
                if older.has_all_through(*index) {
                    return Ok(older);
                }
            }
        }
        self.apply_log(self.begin_with(found.first())?)
    }

    /// Returns the state of a checkpoint, or the empty state. Does not read the log.
    fn begin_with(
        &self,
        file: Option<&(Index, Source, PathBuf)>,
    ) -> Result<Salvaged, SalvageError> {
        let mut state = Salvage::new(file.map_or(Index(0), |(index, ..)| *index));
        let checkpoint = match file {
            Some((.., path)) => Some((
                path.clone(),
                self.salvage_checkpoint(path.clone(), &mut state)?,
            )),
            None => None,
        };
        let is_own = file.is_some_and(|(_, source, _)| *source == Source::Log);
        let (index, term) = (state.index(), state.term());
        let led_to = if is_own { index } else { Index(0) };
        let base = (term > Term(0)).then_some(wal::Checkpoint { term, led_to });
        Ok(Salvaged {
            state,
            checkpoint,
            gaps: Vec::new(),
            log_start: (index, base),
        })
    }

    /// Applies the log to the result of [`Self::begin_with`], and notes the gaps.
    fn apply_log(&self, mut salvaged: Salvaged) -> Result<Salvaged, SalvageError> {
        if self.has_log {
            self.salvage_log(&self.log, &mut salvaged.state)?;
            if self.may_end_at_cut(salvaged.state.last_term()) {
                for set_aside in damaged::of_cuts(&self.log)? {
                    self.salvage_log(&set_aside, &mut salvaged.state)?;
                }
            }
        }
        // An earlier start may have cut the log.
        let committed = self.known.rebuild.as_ref().map(|rebuild| rebuild.through);
        let committed = committed.unwrap_or_default().max(self.held.index);
        salvaged.gaps = salvaged.state.end_log(committed);
        Ok(salvaged)
    }

    /// Returns the index and a description of the log's first damage behind `start`, as a start would judge it. Gaps do
    /// not reveal a lost end or cut.
    fn log_damage(&self, start: (Index, Option<wal::Checkpoint>)) -> Option<(Index, String)> {
        let at_the_end = |text| (Index(u64::MAX), text);
        if !self.has_log {
            return Some(at_the_end(format!(
                "{} is missing, or belongs to another member. If --wal-dir is missing or its disk is not mounted, fix that and salvage again",
                self.log.display()
            )));
        }
        let (identity, was_cut) = (self.log_identity(), self.known.just_cut);
        let found = read_log(
            &self.log,
            self.geometry,
            identity,
            start,
            was_cut,
            &mut drop,
        );
        match found.map(|found| found.outcome) {
            Ok(Outcome::Clean | Outcome::TornTail { .. }) => {
                let text = "this member was waiting to be rebuilt, so an earlier start may have truncated the log";
                self.known
                    .rebuild
                    .as_ref()
                    .map(|_| at_the_end(text.to_owned()))
            }
            Ok(Outcome::Corrupt(damage)) => Some((damage.index, damage.to_string())),
            Err(error) => Some(at_the_end(error.to_string())),
        }
    }

    fn salvage_log(&self, directory: &Path, state: &mut Salvage) -> Result<(), SalvageError> {
        let size = self.geometry.segment_size_bytes() as usize;
        for file in segment_files(directory)? {
            let path = directory.join(file.sequence.file_name());
            // Unreadable pages become zeros, which no checksum accepts.
            let bytes = read_segment(&path, |file| copy_of(file, 0, size))?;
            wal::salvage::commits(&bytes, file.sequence, self.geometry, self.log_identity())
                .try_for_each(|(committed, records)| state.take_commit(committed, records))
                .map_err(|_| SalvageError::Entry { path })?;
        }
        Ok(())
    }

    fn salvage_checkpoint(
        &self,
        path: PathBuf,
        state: &mut Salvage,
    ) -> Result<Losses, SalvageError> {
        let mut salvager = Salvager::new(state.index());
        let mut push = |mut block: Vec<u8>| {
            let mut is_own = Ok(());
            let pushed = salvager.push(&mut block, &mut |item| {
                if let Found::Origin(origin) = &item {
                    is_own = check_origin(origin, self.identity.cluster, self.shard);
                }
                state.take_item(item);
            });
            pushed.and(is_own)
        };
        let pushed = read_segment(&path, |file| {
            let mut offsets = (0..file.size_bytes()).step_by(CHECKPOINT_BLOCK_BYTES);
            offsets.try_for_each(|offset| push(copy_of(file, offset, CHECKPOINT_BLOCK_BYTES)))
        })?;
        pushed.map_err(|source| SalvageError::Checkpoint { path, source })?;
        let losses = salvager.finish(&mut |item| state.take_item(item));
        if losses.has_lost_rows {
            state.forget_auth();
        }
        Ok(losses)
    }
}
