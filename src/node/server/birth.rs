//! Identity of a data directory: loaded, or created for a member of a new cluster or for one that joins.
//!
//! Flags of `--initial-*` count at creation only, as with etcd. From then on the directory names the member, its
//! cluster and the first members.

use std::path::Path;

use kontiki_engine::base::{ClusterId, Incarnation, MemberId, ShardId};
use kontiki_engine::shard::Prefixes;
use kontiki_engine::shard::event::{KnownMembers, Member};
use kontiki_engine::shard::held::Held;

use super::discovery::discover;
use super::join::{Place, cluster_of_others, find_place};
use super::{JoinFailure, POINT_DIRECTORY, ServerError};
use crate::config::{self, ClusterState, Config, Founding, Url};
use crate::datadir::directory::{DataDirectory, exists, files_in};
use crate::datadir::held::HeldFile;
use crate::datadir::identity::{self, FirstMember, Identity};
use crate::datadir::known::{self, KnownError};
use crate::datadir::marks::Mark;
use crate::datadir::restored;
use crate::datadir::survey::segment_files;
use crate::tls::Tls;
use crate::transport::join::ListedMember;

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
    let founding = match &config.initial.discovery {
        Some(discovery) => discover(discovery, config).map_err(Box::new)?,
        None => config.initial.founding.clone()?,
    };
    let (place, contacts) = match config.initial.state {
        ClusterState::New => (
            found(founding, config.placement.prefixes.clone()),
            Vec::new(),
        ),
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
    let identity = create(place, &config.name, directory, &[])?;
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

/// First checkpoint of a shard, as it was read back.
pub(super) struct Stored {
    pub(super) held: Held,
    pub(super) has_large_values: bool,
}

/// Creates the identity of a first member whose directory has a checkpoint and no log.
pub(super) fn restored(
    founding: Founding,
    prefixes: Prefixes,
    (restored_from, checkpoints): (u64, &[Stored]),
    name: &str,
    directory: &DataDirectory,
) -> Result<Identity, ServerError> {
    let place = Origin {
        restored_from,
        ..found(founding, prefixes)
    };
    create(place, name, directory, checkpoints)
}

fn create(
    place: Origin,
    name: &str,
    directory: &DataDirectory,
    checkpoints: &[Stored],
) -> Result<Identity, ServerError> {
    let has_checkpoint = !checkpoints.is_empty();
    let incarnation = identity::random_u128().map_err(super::system("read random bytes"))?;
    let identity = Identity {
        cluster: place.cluster,
        member: place.member,
        incarnation: Incarnation(incarnation),
        name: name.to_owned(),
        created_by: config::KONTIKI_VERSION.to_owned(),
        first_members: place.first_members,
        prefixes: place.prefixes,
        restored_from: place.restored_from,
        has_large_values: checkpoints.iter().any(|stored| stored.has_large_values),
    };

    let known = KnownMembers {
        // The log begins anew behind the checkpoint, as after a cut.
        just_cut: has_checkpoint,
        ..new_known_members(&identity)
    };
    for shard in identity.prefixes.shards() {
        let log_directory = directory.log_directory(shard)?;
        identity::store_owner(&log_directory, identity.incarnation)?;
        known::store(&log_directory, &known)?;
    }
    for (shard, stored) in identity.prefixes.shards().zip(checkpoints) {
        HeldFile::beside(&directory.checkpoint_path(shard), identity.incarnation)
            .store(&stored.held)?;
    }
    if has_checkpoint {
        Mark::RESTORED.write(directory.path(), identity.incarnation.to_string())?;
    }
    // Last: a directory with an identity has everything else.
    identity::store(directory, &identity)?;
    if has_checkpoint {
        // If the directory is copied over an old one, that one's copy must not stay.
        identity::keep_copy(directory, &identity)?;
    }
    Ok(identity)
}

/// Part of a new member's identity that the cluster decides.
pub(super) struct Origin {
    cluster: ClusterId,
    member: MemberId,
    first_members: Vec<FirstMember>,
    prefixes: Prefixes,
    restored_from: u64,
}

pub(super) fn found(founding: Founding, prefixes: Prefixes) -> Origin {
    let first_members = founding.members.into_iter().map(|member| FirstMember {
        id: member.id,
        peer_urls: texts(&member.peer_urls),
    });
    Origin {
        cluster: prefixes.cluster_id(founding.cluster_id),
        prefixes,
        restored_from: 0,
        member: founding.member_id,
        first_members: first_members.collect(),
    }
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

/// Loads what is stored beside the log about the other members' directories.
pub(super) fn load_known(log_directory: &Path) -> Result<KnownMembers, KnownError> {
    match known::load(log_directory) {
        Ok(Some(known)) => Ok(known),
        // The first builds did not write the file for a lone member.
        Ok(None) => {
            let directory = log_directory.display();
            tracing::warn!("{directory}: the file with the list of members is missing");
            Ok(KnownMembers::forgotten())
        }
        Err(error @ KnownError::Damaged { .. }) => {
            tracing::error!("{error}");
            Ok(KnownMembers::forgotten())
        }
        Err(error) => Err(error),
    }
}

/// Returns the file about other members for a new directory. A single first member needs no confirmation from others.
fn new_known_members(identity: &Identity) -> KnownMembers {
    KnownMembers {
        confirmed: is_alone(identity),
        ..KnownMembers::default()
    }
}

/// Returns whether this member is the only first member.
pub(super) fn is_alone(identity: &Identity) -> bool {
    identity.first_members.len() == 1 && !identity.has_joined()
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

pub(super) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.as_str().to_owned()).collect()
}
