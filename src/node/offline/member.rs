//! Data of a member that does not run, for the commands of operators.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use kontiki_datadir::checkpoint::{Unusable, load_newest};
use kontiki_datadir::directory::{DataDirectory, DirectoryError, check_readable, exists};
use kontiki_datadir::held::HeldFile;
use kontiki_datadir::identity::{self, Identity, IdentityError};
use kontiki_datadir::known::{self, KnownError};
use kontiki_datadir::partial::PartialCopy;
use kontiki_datadir::restored;
use kontiki_datadir::survey::{SurveyError, log_files, read_segments};
use kontiki_engine::base::limits::SEGMENT_SIZE_BYTES;
use kontiki_engine::base::{HardState, Index, ShardId};
use kontiki_engine::keyspace::walk::state::StateMark;
use kontiki_engine::raft::{Membership, Position};
use kontiki_engine::shard::event::{KnownMembers, UnknownRow};
use kontiki_engine::shard::held::Held;
use kontiki_engine::shard::replay::{Replayed, Replayer};
use kontiki_engine::shard::restart::{self, Cause, Failure, Restart, Step};
use kontiki_engine::wal::{Damage, Geometry, LogIdentity, Recovered, UnreadablePages};
use kontiki_host::clock::Clock;
use kontiki_replica::driver::heap_meter::HeapMeter;
use kontiki_replica::driver::recovery::describe_loss;
use kontiki_runtime::io::memory_budget;

use crate::config::Config;

/// The data of a member cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: no member data found; set --data-dir to a member's data directory", directory.display())]
    NoMember { directory: PathBuf },
    #[error(transparent)]
    Known(#[from] KnownError),
    #[error(transparent)]
    Survey(#[from] SurveyError),
    /// Entries that were durable are gone.
    #[error(
        "this member has lost a part of its log: use another member, or show the loss with `kontiki inspect` and use \
         `kontiki recover` with --salvage or --accept-cut"
    )]
    Damaged,
    #[error(
        "without the log from index {first_lost} on, this member may lack `auth enable` or a later change of users, and \
         serve protected values. Copy the intact data with its users instead: kontiki recover --salvage NEW_DIRECTORY"
    )]
    OpenedByCut { first_lost: Index },
    /// The old and the new data have not changed places yet.
    #[error("--force-new-cluster was interrupted: start the member once, which completes it")]
    Unfinished,
    #[error(
        "restored files lie over an old data directory: start the member once without --force-new-cluster, which sets the old files aside"
    )]
    Leftovers,
    #[error(transparent)]
    Unknown(#[from] UnknownRow),
    #[error(transparent)]
    Partial(#[from] PartialCopy),
    /// The log is not damaged, but this program cannot read it.
    #[error("{0}, so no data is lost: start the version of the program that wrote it")]
    Unreadable(Box<Damage>),
    #[error("{}: cannot write the snapshot: {source}", path.display())]
    Snapshot { path: PathBuf, source: io::Error },
}

/// Damaged part, and the files that must go for the rest to be used.
pub(super) struct Loss {
    pub(super) what: String,
    pub(super) found: restart::Loss,
    pub(super) first_lost: Index,
    pub(super) last_known: Index,
    pub(super) unusable: Vec<PathBuf>,
}

/// What the data of a member holds.
pub(super) struct Found {
    /// End of the newest intact checkpoint.
    pub(super) base: Position,
    /// Its position and size.
    pub(super) checkpoint: Option<(StateMark, u64)>,
    /// `None` after a loss.
    pub(super) state: Option<IntactState>,
    pub(super) hard_state: HardState,
    pub(super) last_index: Index,
    /// Damage that costs nothing, because the checkpoint has what was there.
    pub(super) covered: Option<Damage>,
    pub(super) unreadable: UnreadablePages,
    /// Damaged checkpoints that are newer than the intact one.
    pub(super) unusable: Vec<Unusable>,
    pub(super) loss: Option<Loss>,
}

/// Result of the replay of an intact log.
pub(super) struct IntactState {
    /// State with all entries, committed or not.
    pub(super) whole: Replayed,
    /// Highest revision that the member knows to be committed.
    pub(super) committed_revision: i64,
}

/// A shard of a member that does not run. Its directories are locked until this is dropped.
pub(super) struct Member {
    pub(super) shard: ShardId,
    pub(super) log: PathBuf,
    /// Whether the directory `log` is this member's.
    pub(super) has_log: bool,
    pub(super) checkpoints: PathBuf,
    pub(super) geometry: Geometry,
    pub(super) identity: Identity,
    pub(super) known: KnownMembers,
    pub(super) held: Held,
    _locked: Rc<DataDirectory>,
}

impl Member {
    /// Opens the directories of `config`, for each shard.
    pub(super) fn open(config: &Config) -> Result<Vec<Member>, OfflineError> {
        let shards = Member::open_allowing_missing_logs(config)?;
        match shards.iter().find(|shard| !shard.has_log) {
            Some(shard) => Err(IdentityError::LogMissing {
                path: shard.log.clone(),
            }
            .into()),
            None => Ok(shards),
        }
    }

    /// Opens the directories like [`Self::open`], even if the log of a shard is gone.
    pub(super) fn open_allowing_missing_logs(config: &Config) -> Result<Vec<Member>, OfflineError> {
        let no_member = || OfflineError::NoMember {
            directory: config.data_dir.clone(),
        };
        check_readable(&config.data_dir)?;
        if exists(&config.data_dir.join(super::force::DECIDED))? {
            return Err(OfflineError::Unfinished);
        }
        if !identity::exists(&config.data_dir) {
            return Err(no_member());
        }
        let directory = DataDirectory::open(&config.data_dir)?;
        let directory = &Rc::new(directory.with_wal_dir(config.wal_dir.as_deref())?);
        if restored::has_leftovers(directory)? {
            return Err(OfflineError::Leftovers);
        }
        identity::restore_from_copy(directory, &directory.log_path(ShardId::ROOT))?;
        let identity = identity::load(directory)?.ok_or_else(no_member)?;
        let open = |shard| {
            let log = directory.log_path(shard);
            let has_log = match identity::check_owner(&log, identity.incarnation) {
                Err(IdentityError::LogMissing { .. }) => false,
                checked => checked.map(|()| true)?,
            };
            let known = known::load_or_forget(&log)?;
            let checkpoints = directory.checkpoint_directory(shard)?;
            Ok(Member {
                held: HeldFile::beside(&checkpoints, identity.incarnation).load()?,
                log,
                has_log,
                checkpoints,
                geometry: Geometry::new(SEGMENT_SIZE_BYTES),
                shard,
                identity: identity.clone(),
                known,
                _locked: Rc::clone(directory),
            })
        };
        identity.prefixes.shards().map(open).collect()
    }

    /// Returns the line before a report about this shard. It is empty if there is no other shard.
    pub(super) fn heading(&self) -> String {
        let prefixes = &self.identity.prefixes;
        if prefixes.is_empty() {
            String::new()
        } else {
            format!("shard       {} {}\n", self.shard, prefixes.text(self.shard))
        }
    }

    /// Returns the state with everything that the log has, committed or not as far as this member knows. The state
    /// leaves its cluster, so no leader will restore the changes of users that a cut has discarded.
    pub(super) fn replay(&self) -> Result<Replayed, OfflineError> {
        let state = self.replay_intact()?;
        let last = state.position();
        if self.shard != ShardId::ROOT || !self.may_end_at_cut(last.term) {
            return Ok(state);
        }
        // Two states may not fit in memory.
        drop(state);
        self.check_access_after_cut(last.index.next())?;
        self.replay_intact()
    }

    fn replay_intact(&self) -> Result<Replayed, OfflineError> {
        match (&self.known.rebuild, self.examine()?.state) {
            (None, Some(state)) => Ok(state.whole),
            _ => Err(OfflineError::Damaged),
        }
    }

    pub(super) fn log_identity(&self) -> LogIdentity {
        LogIdentity {
            cluster: self.identity.cluster,
            member: self.identity.member,
            incarnation: self.identity.incarnation,
            shard: self.shard,
        }
    }

    /// Reads everything, and returns the intact state and the first loss.
    pub(super) fn examine(&self) -> Result<Found, OfflineError> {
        let found = self.read(None)?;
        let state = found.state.as_ref();
        let Some(failed) = state.and_then(|state| state.whole.failed_entry()) else {
            return Ok(found);
        };
        // Two states may not fit in memory.
        drop(found);
        self.read(Some(failed))
    }

    /// Makes one pass over the files. The commit of the `failed` entry counts as damage.
    fn read(&self, failed: Option<Position>) -> Result<Found, OfflineError> {
        let loaded = load_newest(
            &self.checkpoints,
            self.identity.cluster,
            self.shard,
            &self.held,
        )?;
        let checkpoints = loaded.checkpoints();
        let base = checkpoints.base();
        let restored = loaded.restored;
        let checkpoint = restored
            .as_ref()
            .map(|file| (file.origin.mark, file.size_bytes));
        let first = restored.map(|restored| Replayed::from_checkpoint(restored, loaded.source));
        let mut replayer = first.transpose()?.map(Replayer::after).unwrap_or_default();
        let (mut meter, clock) = (HeapMeter::default(), Clock::new());
        let files = log_files(&self.log, self.geometry, self.log_identity())?;
        let mut restart =
            Restart::without_cuts(self.identity.member, self.known.clone(), self.held);
        let mut step = restart.begin(files, checkpoints);
        let found = |log: &Recovered| {
            (
                log.hard_state,
                log.last_index,
                log.covered,
                log.unreadable.clone(),
            )
        };
        let ((hard_state, last_index, covered, unreadable), loss) = loop {
            match step {
                Step::Replay(mut recovery) => {
                    if let Some(Position { term, index }) = failed {
                        recovery.failed_at(term, index);
                    }
                    let result = read_segments(&self.log, *recovery, &mut |piece| {
                        replayer.take([piece]);
                        while !meter.replay(&mut replayer, memory_budget::bytes(), clock.now()) {}
                    })?;
                    step = restart.read(result, &Membership::default());
                }
                Step::Survey(recovery) => {
                    let result = read_segments(&self.log, *recovery, &mut drop)?;
                    step = restart.read(result, &Membership::default());
                }
                Step::Resume(log) => break (found(&log), None),
                Step::Cut(loss) | Step::Stop(Failure::Lost(loss)) => {
                    let log = found(&loss.found);
                    break (log, Some(Loss::new(*loss, base, &loaded.unusable)));
                }
                Step::Stop(Failure::Foreign(refusal)) => {
                    return Err(SurveyError::Refused(refusal).into());
                }
                Step::Stop(Failure::Unreadable(damage)) => {
                    return Err(OfflineError::Unreadable(Box::new(damage)));
                }
            }
        };
        Ok(Found {
            base,
            checkpoint,
            state: loss
                .is_none()
                .then(|| IntactState::new(replayer, hard_state, last_index)),
            hard_state,
            last_index,
            covered,
            unreadable,
            unusable: loaded.unusable,
            loss,
        })
    }
}

impl IntactState {
    fn new(replayer: Replayer, hard_state: HardState, last_index: Index) -> IntactState {
        let through = |commit| HardState {
            commit,
            ..hard_state
        };
        let committed = replayer.finish(through(hard_state.commit.min(last_index)));
        IntactState {
            committed_revision: committed.committed_revision(),
            whole: Replayer::after(committed).finish(through(last_index)),
        }
    }
}

impl Loss {
    fn new(loss: restart::Loss, base: Position, corrupt: &[Unusable]) -> Loss {
        let removed = if loss.removes_checkpoints() {
            corrupt
        } else {
            &[]
        };
        let last_known = loss.found.hard_state.commit.max(loss.found.last_index);
        let (first_lost, last_known) = match loss.cause {
            Cause::BeginsLate(_) => (base.index.next(), last_known),
            Cause::Corrupt(damage) => (damage.index.max(base.index.next()), last_known),
            Cause::EndsEarly { last, checkpoint } => (last.next(), checkpoint),
            Cause::BelowHeld { last, held } => (last.next(), held),
        };
        Loss {
            what: describe_loss(&loss, corrupt),
            first_lost,
            last_known: last_known.max(loss.held),
            unusable: removed.iter().map(|file| file.path.clone()).collect(),
            found: loss,
        }
    }
}
