//! Data of a member that does not run, for the commands of operators.

mod backup;

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use kontiki_engine::base::limits::{SEGMENT_SIZE_BYTES, SLICE_STEPS_MAX};
use kontiki_engine::base::{HardState, Index, ShardId};
use kontiki_engine::checkpoint::Restored;
use kontiki_engine::keyspace::steps::Steps;
use kontiki_engine::raft::Position;
use kontiki_engine::shard::event::{KnownMembers, UnknownRow};
use kontiki_engine::shard::replay::{Replayed, Replayer};
use kontiki_engine::wal::{Cut, Damage, Geometry, LogIdentity, Outcome, Recovered};

use super::birth;
use crate::config::Config;
use crate::datadir::checkpoint::{Unusable, load_newest};
use crate::datadir::directory::{DataDirectory, DirectoryError, check_readable};
use crate::datadir::identity::{self, Identity, IdentityError};
use crate::datadir::survey::{Survey, SurveyError, read_log, survey};

/// The data of a member cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: no member data found; set --data-dir to a member's data directory", directory.display())]
    NoMember { directory: PathBuf },
    #[error("{0}")]
    Known(String),
    #[error(transparent)]
    Survey(#[from] SurveyError),
    /// Entries that were durable are gone.
    #[error(
        "this member has lost a part of its log: use another member, or show the loss with `kontiki inspect` and use \
         `kontiki recover` with --salvage or --accept-cut"
    )]
    Damaged,
    /// The old and the new data have not changed places yet.
    #[error("--force-new-cluster was interrupted: start the member once, which completes it")]
    Unfinished,
    #[error(transparent)]
    Unknown(#[from] UnknownRow),
    /// The log is not damaged, but this program cannot read it.
    #[error("{0}, so no data is lost: start the version of the program that wrote it")]
    Unreadable(Box<Damage>),
    #[error("{}: cannot write the snapshot: {source}", path.display())]
    Snapshot { path: PathBuf, source: io::Error },
}

/// Damaged part, and the files that must go for the rest to be used.
pub(super) struct Loss {
    pub(super) what: String,
    pub(super) found: Recovered,
    pub(super) first_lost: Index,
    pub(super) last_known: Index,
    pub(super) unusable: Vec<PathBuf>,
    pub(super) cut: Option<Cut>,
}

/// What the data of a member holds.
pub(super) struct Found {
    /// End of the newest checkpoint that holds.
    pub(super) base: Position,
    pub(super) checkpoint: Option<Restored>,
    pub(super) hard_state: HardState,
    pub(super) last_index: Index,
    /// Damage that costs nothing, because the checkpoint has what was there.
    pub(super) covered: Option<Damage>,
    pub(super) loss: Option<Loss>,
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
    _locked: Rc<(DataDirectory, Option<DataDirectory>)>,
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
        let nobody = || OfflineError::NoMember {
            directory: config.data_dir.clone(),
        };
        if config.data_dir.join(super::force::DECIDED).exists() {
            return Err(OfflineError::Unfinished);
        }
        if !identity::exists(&config.data_dir) {
            check_readable(&config.data_dir)?;
            return Err(nobody());
        }
        let directory = DataDirectory::open(&config.data_dir)?;
        let apart = config
            .wal_dir
            .as_deref()
            .map(DataDirectory::open)
            .transpose()?;
        let locked = Rc::new((directory, apart));
        let (directory, logs) = (&locked.0, locked.1.as_ref().unwrap_or(&locked.0));
        identity::restore_from_copy(directory, &logs.log_path(ShardId::ROOT))?;
        let identity = identity::load(directory)?.ok_or_else(nobody)?;
        let open = |shard| {
            let log = logs.log_path(shard);
            let has_log = match identity::check_owner(&log, identity.incarnation) {
                Err(IdentityError::LogMissing { .. }) => false,
                checked => checked.map(|()| true)?,
            };
            let known =
                birth::load_known(&log).map_err(|error| OfflineError::Known(error.to_string()))?;
            Ok(Member {
                log,
                has_log,
                checkpoints: directory.checkpoint_directory(shard)?,
                geometry: Geometry::new(SEGMENT_SIZE_BYTES),
                shard,
                identity: identity.clone(),
                known,
                _locked: Rc::clone(&locked),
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

    /// Returns the state with everything that the log has, committed or not as far as this member knows.
    pub(super) fn replay(&self) -> Result<Replayed, OfflineError> {
        if self.known.rebuild.is_some() || self.look()?.loss.is_some() {
            return Err(OfflineError::Damaged);
        }
        let loaded = load_newest(&self.checkpoints, self.identity.cluster, self.shard)?;
        let mut replayer = Replayer::default();
        let mut begin = (Index(0), None);
        if let Some(restored) = loaded.restored {
            let index = restored.origin.id().index;
            let replayed = Replayed::from_checkpoint(restored, loaded.source)?;
            begin = (index, replayed.recovers_after(loaded.led_to));
            replayer = Replayer::after(replayed);
        }
        let mut take = |piece| {
            replayer.take([piece]);
            while !replayer.run(&mut Steps::new(SLICE_STEPS_MAX)) {}
        };
        let recovered = read_log(
            &self.log,
            self.geometry,
            self.log_identity(),
            begin,
            self.known.just_cut,
            &mut take,
        )?;
        if let Outcome::Corrupt(_) = recovered.outcome {
            return Err(OfflineError::Damaged);
        }
        Ok(replayer.finish(HardState {
            commit: recovered.last_index,
            ..recovered.hard_state
        }))
    }

    pub(super) fn log_identity(&self) -> LogIdentity {
        LogIdentity {
            cluster: self.identity.cluster,
            member: self.identity.member,
            incarnation: self.identity.incarnation,
            shard: self.shard,
        }
    }

    /// Reads everything, and returns what holds and the first loss.
    pub(super) fn look(&self) -> Result<Found, OfflineError> {
        let loaded = load_newest(&self.checkpoints, self.identity.cluster, self.shard)?;
        let base = loaded
            .restored
            .as_ref()
            .map_or(Position::default(), |restored| {
                let id = restored.origin.id();
                Position {
                    term: id.term,
                    index: id.index,
                }
            });
        let surveyed = survey(
            &self.log,
            self.geometry,
            self.log_identity(),
            (base, loaded.led_to),
            self.known.just_cut,
        )?;
        let log = &surveyed.found;
        Ok(Found {
            base,
            hard_state: log.hard_state,
            last_index: log.last_index,
            covered: log.covered,
            loss: first_loss(base, &loaded.unusable, surveyed)?,
            checkpoint: loaded.restored,
        })
    }
}

fn first_loss(
    base: Position,
    unusable: &[Unusable],
    surveyed: Survey,
) -> Result<Option<Loss>, OfflineError> {
    let Survey {
        mut found,
        begins_late,
    } = surveyed;
    let own = unusable.iter().find(|file| file.was_led_to());
    let newest = own.map(|file| file.index);
    let unusable_paths = unusable.iter().map(|file| file.path.clone()).collect();
    let checkpoints: Vec<String> = unusable.iter().map(ToString::to_string).collect();
    let last_known = found.hard_state.commit.max(found.last_index);
    if let Some(first) = begins_late {
        let what = format!(
            "the log begins with index {first}, and no valid checkpoint covers the entries before it: {}",
            checkpoints.join("; ")
        );
        let loss = Loss {
            what,
            first_lost: base.index.next(),
            last_known,
            found,
            unusable: unusable_paths,
            cut: Some(Cut::Everything),
        };
        return Ok(Some(loss));
    }
    if let Outcome::Corrupt(damage) = found.outcome {
        let leads_beyond =
            |file: &Unusable| damage.missing_base().is_some_and(|base| file.index >= base);
        if !damage.is_loss() && !unusable.iter().any(leads_beyond) {
            return Err(OfflineError::Unreadable(Box::new(damage)));
        }
        let loss = Loss {
            what: damage.to_string(),
            first_lost: damage.index.max(base.index.next()),
            last_known,
            found,
            unusable: Vec::new(),
            cut: Some(damage.cut()),
        };
        return Ok(Some(loss));
    }
    if let Some(index) = newest.filter(|&newest| found.last_index < newest) {
        found.term_lost = true;
        let loss = Loss {
            what: checkpoints.join("; "),
            first_lost: found.last_index.next(),
            last_known: index,
            found,
            unusable: unusable_paths,
            cut: None,
        };
        return Ok(Some(loss));
    }
    Ok(None)
}
