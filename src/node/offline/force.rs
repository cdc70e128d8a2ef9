//! `--force-new-cluster`: a member whose cluster has lost its majority goes on alone, as the only member of a new cluster.
//!
//! The new cluster has an id of its own, so that the old members cannot interfere if they come back. All steps stay inside the
//! data directory, which may be a mount point:
//!
//! ```text
//! new-cluster.tmp/new/ is written -> renamed to new-cluster/ -> old and new parts change places -> renamed to before-ID/
//!                                    from here on every start completes the rest
//! ```

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use kontiki_datadir::directory::{
    DataDirectory, DirectoryError, exists, explain, remove_directory, rename_durably,
};
use kontiki_datadir::identity::{self, IdentityError};
use kontiki_datadir::marks::Mark;
use kontiki_datadir::partial::require_whole;
use kontiki_engine::base::limits::SHARDS_MAX;
use kontiki_engine::checkpoint::CheckpointId;

use super::member::{Member, OfflineError};
use super::restore::{FirstState, NewMember, RestoreError};
use crate::config::{Config, Founding};

/// Directory of a new cluster that is decided and not in place yet.
pub(super) const DECIDED: &str = "new-cluster";
/// Directory of the new parts inside it.
const NEW: &str = "new";

/// The new cluster was not made. No data is lost.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    #[error(transparent)]
    Offline(#[from] OfflineError),
    #[error(transparent)]
    Write(#[from] RestoreError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The log is on another file system.
    #[error(
        "--force-new-cluster does not work with --wal-dir: move the log into the data directory, or save a snapshot and use \
         `kontiki restore`"
    )]
    LogApart,
    #[error("cannot read random bytes: {0}")]
    Random(io::Error),
}

/// Decides that the member of `config` becomes the only one of a new cluster, unless it is alone already or has no data.
pub(crate) fn force_new_cluster(config: &Config) -> Result<(), ForceError> {
    if Mark::FORCED.is_set(&config.data_dir)? {
        // The cluster may have grown since, and its other members would go on without this one.
        tracing::warn!(
            "--force-new-cluster is ignored, because the previous start had it too: remove it. To force again, start once without it"
        );
        return Ok(());
    }
    if exists(&config.data_dir.join(DECIDED))? || !identity::exists(&config.data_dir) {
        return Ok(());
    }
    if config.wal_dir.is_some() {
        return Err(ForceError::LogApart);
    }
    let shards = Member::open(config)?;
    let (id, prefixes) = (
        shards[0].identity.member,
        shards[0].identity.prefixes.clone(),
    );
    let replayed = shards
        .iter()
        .map(Member::replay)
        .collect::<Result<Vec<_>, _>>()?;
    let mut memberships = replayed.iter().map(|shard| shard.membership());
    if memberships.all(|group| group.voters == BTreeSet::from([id]) && group.learners.is_empty()) {
        tracing::info!("--force-new-cluster has nothing to do: this member is the only one");
        return Ok(());
    }
    require_whole(replayed[0].migration(), replayed[0].committed_revision())
        .map_err(OfflineError::from)?;
    let cluster = identity::random_cluster_id().map_err(ForceError::Random)?;
    let path = config.data_dir.join(DECIDED).with_extension("tmp");
    remove_directory(&path)?;
    let states = replayed.into_iter().map(|mut shard| {
        let last = shard.position();
        FirstState {
            auth: shard.auth().clone(),
            downgrade_level: shard.downgrade_level(),
            position: CheckpointId {
                index: last.index,
                term: last.term,
            },
            keyspace: std::mem::take(shard.keyspace_mut()),
        }
    });
    NewMember {
        name: &config.name,
        prefixes,
        founding: Founding::alone(cluster, id, config),
    }
    .make(&DataDirectory::open(&path.join(NEW))?, states.collect())?;
    rename(&path, &config.data_dir.join(DECIDED))
}

/// Puts a decided cluster in place, and notes whether this start has the flag. Every start calls it.
pub(crate) fn complete(directory: &DataDirectory, has_flag: bool) -> Result<(), ForceError> {
    let home = directory.path();
    if has_flag {
        Mark::FORCED.set(home)?;
    } else {
        Mark::FORCED.remove(home)?;
    }
    let decided = home.join(DECIDED);
    if !exists(&decided)? {
        // An attempt may have ended before its decision.
        return Ok(remove_directory(&decided.with_extension("tmp"))?);
    }
    for part in (0..SHARDS_MAX)
        .map(|shard| format!("shard-{shard}"))
        .chain([identity::FILE.to_owned()])
    {
        let (new, old) = (decided.join(NEW).join(&part), decided.join(&part));
        if !exists(&new)? {
            continue;
        }
        if !exists(&old)? {
            rename(&home.join(&part), &old)?;
        }
        rename(&new, &home.join(&part))?;
    }
    remove_directory(&decided.join(NEW))?;
    let cluster = identity::load(directory)?
        .ok_or_else(|| OfflineError::NoMember {
            directory: home.to_owned(),
        })?
        .cluster;
    let kept = home.join(format!("before-{cluster}"));
    rename(&decided, &kept)?;
    tracing::warn!(cluster_id = %cluster,
"this member is now the only member of a new cluster, with all its data. Add new members with empty directories; members of the \
         old cluster cannot join. Its old data is kept in {}", kept.display());
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<(), ForceError> {
    let action = "move the data for --force-new-cluster";
    Ok(rename_durably(from, to).map_err(|source| explain(from, action, source))?)
}
