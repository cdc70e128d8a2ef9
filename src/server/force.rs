//! `--force-new-cluster`: a member whose cluster has lost its majority goes on alone, as the only member of a new cluster.
//!
//! The new data directory is made beside the old one and takes its place in one step. It has an id of its own, so that the
//! other members of the old cluster cannot interfere if they come back. The old directory is kept.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::offline::{Member, OfflineError};
use super::restore::{NewMember, RestoreError};
use crate::base::ClusterId;
use crate::checkpoint::CheckpointId;
use crate::config::{Config, FirstMember, Founding};
use crate::runtime::disk::directory::DirectoryError;
use crate::runtime::disk::directory::sync_directory;
use crate::runtime::disk::identity;

/// The new cluster was not made. The old data is as it was.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// The old data cannot be used.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The new data cannot be written.
    #[error(transparent)]
    Write(#[from] RestoreError),
    /// The parent directory cannot be synced.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// Two directories cannot be exchanged in one step.
    #[error(
        "--force-new-cluster does not work with --wal-dir: move the log into the data directory, or save a snapshot and use \
         `kontiki restore`"
    )]
    LogApart,
    /// The directories cannot be exchanged.
    #[error("{}: cannot take the place of the old data: {source}", path.display())]
    Exchange {
        /// The new directory.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// There is no random number.
    #[error("cannot read random bytes: {0}")]
    Random(io::Error),
}

/// Makes the member of `config` the only one of a new cluster, unless it is alone already or has no data.
pub(super) fn force_new_cluster(config: &Config) -> Result<(), ForceError> {
    if !config.data_dir.join("identity").exists() {
        return Ok(());
    }
    if config.wal_dir.is_some() {
        return Err(ForceError::LogApart);
    }
    let member = Member::open(config)?;
    let id = member.identity.member;
    let mut replayed = member.replay()?;
    let membership = replayed.membership();
    if membership.voters == BTreeSet::from([id]) && membership.learners.is_empty() {
        tracing::info!("--force-new-cluster has nothing to do: this member is the only one");
        return Ok(());
    }
    let cluster = ClusterId(identity::random_u64().map_err(ForceError::Random)? | 1);
    let mut path = config.data_dir.clone().into_os_string();
    path.push(format!(".before-{cluster}"));
    let path = PathBuf::from(path);
    let last = replayed.position();
    NewMember {
        data_dir: &path,
        wal_dir: None,
        name: &config.name,
        auth: replayed.auth().clone(),
        founding: Founding {
            cluster_id: cluster,
            member_id: id,
            members: vec![FirstMember {
                id,
                name: config.name.clone(),
                peer_urls: config.urls.advertise_peer.clone(),
            }],
        },
        position: CheckpointId {
            index: last.index,
            term: last.term,
        },
    }
    .make(replayed.keyspace_mut())?;
    let exchanged = renameat_with(CWD, &path, CWD, &config.data_dir, RenameFlags::EXCHANGE);
    exchanged.map_err(|errno| ForceError::Exchange {
        path: path.clone(),
        source: errno.into(),
    })?;
    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        sync_directory(parent)?;
    }
    tracing::warn!(
        cluster_id = %cluster,
        revision = replayed.committed_revision(),
        "this member goes on alone in a new cluster, with everything that it had. Add new members with empty directories; those of the \
         old cluster cannot join. Its old data is kept in {}",
        path.display()
    );
    Ok(())
}
