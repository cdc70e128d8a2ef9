//! Identity of a data directory: loaded, or created for a member of a new cluster or for one that joins.
//!
//! Flags of `--initial-*` count at creation only, as with etcd. From then on the directory names the member, its
//! cluster and the first members.

use std::path::Path;

use kontiki_datadir::directory::{DataDirectory, exists, files_in};
use kontiki_datadir::identity::{self, FirstMember, Identity};
use kontiki_datadir::marks::Mark;
use kontiki_datadir::restored;
use kontiki_datadir::survey::segment_files;
use kontiki_engine::base::ShardId;
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::Member;
use kontiki_replica::transport::join::ListedMember;
use kontiki_runtime::tls::Tls;

use super::discovery::discover;
use super::join::{Place, cluster_of_others, find_place};
use super::peer_urls::{check_advertised, is_listed_at_host};
use super::{JoinFailure, ServerError};
use crate::config::{ClusterState, Config, texts};
use crate::offline::origin::Origin;
use crate::offline::{ImportError, POINT_DIRECTORY};

/// Loads the identity of a data directory, or creates one in an empty directory. Returns it with the members that a
/// member which joins gets its first entries from.
pub(super) fn load_or_create_identity(
    config: &Config,
    directory: &DataDirectory,
    peer_tls: Option<&Tls>,
) -> Result<(Identity, Vec<Member>), ServerError> {
    let log_directory = &directory.log_path(ShardId::ROOT);
    if let Some(identity) = identity::load(directory)? {
        identity::check_owner(log_directory, identity.incarnation)?;
        restored::set_leftovers_aside(directory, &identity)?;
        check_cluster_to_join(config, directory, &identity, peer_tls)?;
        check_prefixes(config, &identity.prefixes)?;
        warn_of_other_flags(config, &identity);
        let identity = with_first_members(identity, config);
        let contacts = if identity.has_joined() {
            identity.first_members.iter().map(contact).collect()
        } else {
            Vec::new()
        };
        return Ok((identity, contacts));
    }
    if has_log(log_directory)? {
        let directory = directory.path().to_path_buf();
        return Err(ServerError::IdentityLost { directory });
    }
    if has_checkpoint(directory)? {
        let directory = directory.path().to_path_buf();
        return Err(ServerError::CheckpointWithoutIdentity { directory });
    }
    // A member that joins gets its data from the others.
    if config.flags.is_on("import-etcd-data") && config.initial.state == ClusterState::New {
        return Err(Box::new(ImportError::NoData(directory.path().to_path_buf())).into());
    }
    let founding = match &config.initial.discovery {
        Some(discovery) => discover(discovery, config).map_err(Box::new)?,
        None => config.initial.founding.clone()?,
    };
    let (place, contacts) = match config.initial.state {
        ClusterState::New => {
            // Discovery has found this member by its advertised URLs.
            if config.initial.discovery.is_none() && !is_listed_at_host(&founding, &config.urls) {
                check_advertised(&founding, &config.urls.advertise_peer)?;
            }
            let prefixes = config.placement.prefixes.clone();
            (Origin::bootstrap(founding, prefixes), Vec::new())
        }
        ClusterState::Existing => join(find_place(config, &founding, peer_tls)?)?,
    };
    Ok((create_identity(place, config, directory)?, contacts))
}

/// Returns whether a member has begun a log in this directory.
pub(super) fn has_log(log_directory: &Path) -> Result<bool, ServerError> {
    if !exists(log_directory)? {
        return Ok(false);
    }
    Ok(!segment_files(log_directory)?.is_empty() || Mark::BEGUN.is_set(log_directory)?)
}

/// Returns whether a directory has a checkpoint, a part of one, or the point of an archive that was to become one.
pub(super) fn has_checkpoint(directory: &DataDirectory) -> Result<bool, ServerError> {
    let checkpoints = directory.checkpoint_path(ShardId::ROOT);
    let has_point = exists(&directory.path().join(POINT_DIRECTORY))?;
    Ok(has_point || exists(&checkpoints)? && !files_in(&checkpoints)?.is_empty())
}

/// Creates the identity of a member with an empty directory.
pub(super) fn create_identity(
    place: Origin,
    config: &Config,
    directory: &DataDirectory,
) -> Result<Identity, ServerError> {
    check_prefixes(config, &place.prefixes)?;
    let identity = place.create(&config.name, directory, &[])?;
    tracing::info!(
        cluster_id = %identity.cluster,
        member_id = %identity.member,
        first_members = identity.first_members.len(),
        "{}",
        if identity.has_joined() {
            "joining the cluster as a new member"
        } else {
            "bootstrapping a new cluster"
        }
    );
    Ok(identity)
}

pub(super) fn join(place: Place) -> Result<(Origin, Vec<Member>), JoinFailure> {
    let first_member = |listed: &ListedMember| FirstMember {
        id: listed.id(),
        peer_urls: listed.peer_urls.clone(),
    };
    let view = &place.view;
    let others = view.members.iter().map(first_member);
    let others = others.filter(|member| member.id != place.member);
    let contacts = others.map(|member| contact(&member)).collect();
    let origin = Origin {
        prefixes: Prefixes::new(view.prefixes.clone())?,
        restored_from: view.restored_from,
        cluster: place.cluster,
        member: place.member,
        first_members: view.first_members.iter().map(first_member).collect(),
    };
    Ok((origin, contacts))
}

pub(super) fn contact(member: &FirstMember) -> Member {
    Member {
        id: member.id,
        peer_urls: member.peer_urls.clone(),
        ..Member::default()
    }
}

/// Adds the first member to an identity of format 1, which belongs to a single member.
fn with_first_members(mut identity: Identity, config: &Config) -> Identity {
    if identity.first_members.is_empty() {
        identity.first_members.push(FirstMember {
            id: identity.member,
            peer_urls: texts(&config.urls.advertise_peer),
        });
    }
    identity
}

/// Refuses a directory of another cluster if the flags ask to join a running one: this member would serve the wrong
/// data. Flags of a later start may be out of date, so only a clear case counts.
fn check_cluster_to_join(
    config: &Config,
    directory: &DataDirectory,
    identity: &Identity,
    peer_tls: Option<&Tls>,
) -> Result<(), ServerError> {
    let Ok(founding) = &config.initial.founding else {
        return Ok(());
    };
    if config.initial.state == ClusterState::New
        || identity.prefixes.cluster_id(founding.cluster_id) == identity.cluster
    {
        return Ok(());
    }
    match cluster_of_others(founding, peer_tls).map_err(JoinFailure::from)? {
        Some(other) if other != identity.cluster => Err(ServerError::OtherCluster {
            directory: directory.path().to_path_buf(),
            member: identity.member,
            cluster: identity.cluster,
            other,
        }),
        _ => Ok(()),
    }
}

/// Refuses a flag that names other prefixes than the cluster has. The flag may be left out.
fn check_prefixes(config: &Config, prefixes: &Prefixes) -> Result<(), ServerError> {
    if config.placement.prefixes.is_empty() || config.placement.prefixes == *prefixes {
        return Ok(());
    }
    Err(ServerError::OtherPrefixes(prefixes.texts().join(",")))
}

/// Warns if the flags describe another cluster. They are ignored, because the members may have changed since. An
/// operator who wants that other cluster must learn that it does not exist.
fn warn_of_other_flags(config: &Config, identity: &Identity) {
    if config.initial.state == ClusterState::New
        && !identity.has_joined()
        && let Ok(founding) = &config.initial.founding
        && (
            identity.prefixes.cluster_id(founding.cluster_id),
            founding.member_id,
        ) != (identity.cluster, identity.member)
    {
        let urls = |member: &FirstMember| member.peer_urls.join(",");
        tracing::warn!(
            cluster_id = %identity.cluster,
            member_id = %identity.member,
            began_with = ?identity.first_members.iter().map(urls).collect::<Vec<_>>(),
            other_cluster_id = %founding.cluster_id,
            other_member_id = %founding.member_id,
            "the data directory belongs to a member of another cluster than --initial-cluster, \
             --initial-cluster-token and --initial-advertise-peer-urls describe; these flags are ignored"
        );
    }
}
