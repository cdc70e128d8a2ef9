//! The first members of a cluster, from `--initial-cluster`.
//!
//! Every first member computes the same list, the same ids and so the same first log entry from its own flags, without
//! messages between members. The rules are etcd's. The comparison with the advertised URLs may need DNS, so the caller
//! makes it.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_engine::base::limits::RAFT_MEMBERS_MAX;
use kontiki_engine::base::{ClusterId, MemberId};

use super::error::ConfigError;
use super::given::Place;
use super::{Config, FirstMember, Founding, Url, cluster_id, member_id};

impl Founding {
    /// Returns the peer URLs with which this member is listed.
    #[must_use]
    pub fn own_urls(&self) -> &[Url] {
        let own = self.members.iter().find(|one| one.id == self.member_id);
        own.map_or(&[], |own| &own.peer_urls)
    }

    /// Returns a cluster whose only member is that of `config`.
    #[must_use]
    pub fn alone(cluster_id: ClusterId, member_id: MemberId, config: &Config) -> Founding {
        Founding {
            cluster_id,
            member_id,
            members: vec![FirstMember {
                id: member_id,
                name: config.name.clone(),
                peer_urls: config.urls.advertise_peer.clone(),
            }],
        }
    }
}

/// Value of `--initial-cluster`: `name=url,...`. A member with several URLs is listed once for each.
pub(super) struct InitialMembers {
    /// Value as typed; empty for a cluster of this member alone.
    pub(super) text: String,
    /// Place where the option is set, for messages.
    pub(super) place: Place,
    /// Whether names may be missing. `etcdctl member add` prints members that have not started without one.
    pub(super) allows_unnamed: bool,
}

/// Returns the cluster that starts with the members of `initial`. `advertised` are the sorted peer URLs of this
/// member, `name`.
pub(super) fn founding(
    initial: &InitialMembers,
    name: &str,
    advertised: &[Url],
    token: &str,
) -> Result<Founding, ConfigError> {
    let place = &initial.place;
    let mut urls_by_name = match initial.text.as_str() {
        "" => BTreeMap::from([(name.to_owned(), advertised.to_vec())]),
        _ => initial.parse()?,
    };
    for urls in urls_by_name.values_mut() {
        urls.sort();
    }
    initial.check_distinct(&urls_by_name)?;
    let mut members: Vec<FirstMember> = urls_by_name
        .into_iter()
        .map(|(name, peer_urls)| FirstMember {
            id: member_id(peer_urls.iter().map(Url::as_str), token),
            name,
            peer_urls,
        })
        .collect();
    members.sort_by_key(|member| member.id);
    for pair in members.windows(2) {
        // By chance once in 2^64, or forged.
        if pair[0].id == pair[1].id {
            return Err(ConfigError::SameMemberId {
                place: place.clone(),
                one: pair[0].name.clone(),
                other: pair[1].name.clone(),
            });
        }
    }
    let own = members
        .iter()
        .find(|member| member.name == name)
        .ok_or_else(|| ConfigError::NotInInitialCluster {
            place: place.clone(),
            name: name.to_owned(),
        })?;
    Ok(Founding {
        cluster_id: cluster_id(members.iter().map(|member| member.id)),
        member_id: own.id,
        members,
    })
}

/// Returns the cluster of the members that `flag` has led to. `listed` has the form of `--initial-cluster`.
pub fn discovered(
    flag: &'static str,
    listed: String,
    name: &str,
    advertised: &[Url],
    token: &str,
) -> Result<Founding, ConfigError> {
    let initial = InitialMembers {
        text: listed,
        place: Place::Flag(flag),
        allows_unnamed: false,
    };
    founding(&initial, name, advertised, token)
}

impl InitialMembers {
    /// Parses the list into the URLs of each member, by name.
    pub(super) fn parse(&self) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        let mut urls_by_name: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for part in self.text.split(',') {
            let malformed = || ConfigError::InitialClusterForm {
                place: self.place.clone(),
                text: part.to_owned(),
            };
            let (name, url) = part.split_once('=').ok_or_else(malformed)?;
            let name = name.trim();
            if (name.is_empty() && !self.allows_unnamed) || url.is_empty() {
                return Err(malformed());
            }
            let url = Url::parse(url).map_err(|fault| ConfigError::Url {
                place: self.place.clone(),
                url: url.to_owned(),
                fault,
            })?;
            urls_by_name.entry(name.to_owned()).or_default().push(url);
        }
        if urls_by_name.len() > RAFT_MEMBERS_MAX {
            return Err(ConfigError::TooManyMembers {
                place: self.place.clone(),
                count: urls_by_name.len(),
            });
        }
        Ok(urls_by_name)
    }

    /// Refuses a URL that is listed twice, for two members or for one.
    fn check_distinct(&self, urls_by_name: &BTreeMap<String, Vec<Url>>) -> Result<(), ConfigError> {
        let mut seen = BTreeSet::new();
        for url in urls_by_name.values().flatten() {
            if !seen.insert(url.as_str()) {
                return Err(ConfigError::DuplicateUrl {
                    listed: self.text.clone(),
                    url: url.as_str().to_owned(),
                });
            }
        }
        Ok(())
    }
}

/// Returns URLs as they are stored and sent.
pub(crate) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.as_str().to_owned()).collect()
}
