//! Joining a running cluster with an empty data directory.
//!
//! Runs before anything else of the member exists. Asks the members of `--initial-cluster` until one of them
//! lists this member's peer URLs, for a limited time, and logs the reason of the wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kontiki_engine::base::etcd_ids::member_id;
use kontiki_engine::base::limits::JOIN_PAUSE;
use kontiki_engine::base::{ClusterId, MemberId};
use kontiki_engine::shard::PrefixError;
use kontiki_host::clock::Clock;
use kontiki_replica::limits::{PEER_HANDSHAKE_SLOW, PEER_HANDSHAKE_TIMEOUT};
use kontiki_replica::transport::join::{ClusterView, JoinError, ListedMember, ask};
use kontiki_runtime::io::executor::{self, ExecutorError, sleep, timeout};
use kontiki_runtime::tls::Tls;

use super::peer_urls::are_same_sockets;
use crate::config::{Config, Founding, Url, texts};
use crate::limits::PEER_PROBE_TIMEOUT;

/// Default of `--initial-cluster-token`. `etcdctl member add` does not print the token, so a new member of any cluster
/// may have the default.
const TOKEN_DEFAULT: &str = "etcd-cluster";
/// Longest time that a joining member waits until the cluster lists it.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Place of a new member in its cluster.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    /// Member list of the peer that answered.
    pub(super) view: ClusterView,
}

/// Error that keeps a member from joining.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    #[error(
        "--initial-cluster-state=existing joins a running cluster, and --initial-cluster lists no member of it: list \
         the members that `etcdctl member add` prints"
    )]
    NobodyListed,
    #[error(
        "no member of --initial-cluster responds ({reasons}); check that they run and that the URLs are right"
    )]
    Unreachable { reasons: String },
    #[error(
        "the members of --initial-cluster belong to several clusters ({clusters}); list those that \
         `etcdctl member add` prints"
    )]
    SeveralClusters { clusters: String },
    #[error(
        "--initial-cluster-token={token} is not the token of the cluster {cluster} that the members of \
         --initial-cluster belong to; check that these are the right members, then remove the token"
    )]
    OtherToken { cluster: ClusterId, token: String },
    #[error(
        "the cluster {cluster} has no member with the peer URLs {urls}; add it first: \
         etcdctl member add {name} --peer-urls={urls}"
    )]
    NotAdded {
        cluster: ClusterId,
        name: String,
        urls: String,
    },
    #[error(
        "member {member} at {urls} has run before, on another data directory than this empty one; start it on that \
         one, or replace it: etcdctl member remove {member}, then etcdctl member add {name} --peer-urls={urls}"
    )]
    HasRun {
        member: MemberId,
        name: String,
        urls: String,
    },
    #[error(transparent)]
    Prefixes(#[from] PrefixError),
    #[error(transparent)]
    Executor(#[from] ExecutorError),
}

/// Flags of the new member.
struct Newcomer {
    name: String,
    peer_urls: Vec<Url>,
    token: String,
}

/// Asks the listed members until one knows this one, for at most [`JOIN_TIME_MAX`].
pub(super) fn find_place(
    config: &Config,
    founding: &Founding,
    tls: Option<&Tls>,
) -> Result<Place, JoinFailure> {
    let others = listed_others(founding);
    if others.is_empty() {
        return Err(JoinFailure::NobodyListed);
    }
    let newcomer = Newcomer {
        name: config.name.clone(),
        // As in etcd, the entry in --initial-cluster identifies a member that joins.
        peer_urls: match config.initial.discovery {
            None => founding.own_urls().to_vec(),
            Some(_) => config.urls.advertise_peer.clone(),
        },
        token: config.initial.token.clone(),
    };
    executor::run(wait_for_place(&newcomer, &others, tls))?
}

/// Returns the cluster of the other members of `--initial-cluster`, if each of them responds and they all belong to one.
///
/// # Errors
/// This machine cannot ask.
pub(super) fn cluster_of_others(
    founding: &Founding,
    tls: Option<&Tls>,
) -> Result<Option<ClusterId>, ExecutorError> {
    let others = listed_others(founding);
    executor::run(async move {
        let mut found = None;
        for url in &others {
            let cluster = ask(url, tls, PEER_PROBE_TIMEOUT).await.ok()?.cluster();
            if *found.get_or_insert(cluster) != cluster {
                return None;
            }
        }
        found
    })
}

/// Peer URLs of the members of `--initial-cluster` but this one.
fn listed_others(founding: &Founding) -> Vec<String> {
    let others = founding.members.iter();
    let others = others.filter(|member| member.id != founding.member_id);
    others.flat_map(|member| texts(&member.peer_urls)).collect()
}

async fn wait_for_place(
    newcomer: &Newcomer,
    others: &[String],
    tls: Option<&Tls>,
) -> Result<Place, JoinFailure> {
    let clock = Clock::new();
    let start = clock.now();
    let mut said = String::new();
    loop {
        let views = ask_all(others, tls).await;
        let failure = match views.and_then(|views| newcomer.place_among(views)) {
            Ok(place) => return Ok(place),
            Err(failure) => failure,
        };
        // Waiting does not fix wrong flags.
        let is_final = matches!(
            failure,
            JoinFailure::OtherToken { .. } | JoinFailure::SeveralClusters { .. }
        );
        if is_final || clock.now().since(start) >= JOIN_TIME_MAX {
            return Err(failure);
        }
        let reason = failure.to_string();
        if reason != said {
            tracing::warn!(
                patience_seconds = JOIN_TIME_MAX.as_secs(),
                "waiting to join the cluster: {reason}"
            );
            said = reason;
        }
        sleep(JOIN_PAUSE).await;
    }
}

/// Asks every listed member once. Returns at least one list.
async fn ask_all(peer_urls: &[String], tls: Option<&Tls>) -> Result<Vec<ClusterView>, JoinFailure> {
    let mut views: Vec<ClusterView> = Vec::new();
    let mut reasons = Vec::new();
    for (place, response) in responses(peer_urls, tls).await {
        let url = &peer_urls[place];
        match response {
            Ok(view) => views.push(view),
            Err(error) => reasons.push(format!("{url}: {error}")),
        }
    }
    let clusters: BTreeSet<ClusterId> = views.iter().map(ClusterView::cluster).collect();
    if clusters.len() > 1 {
        let clusters: Vec<String> = clusters.iter().map(ClusterId::to_string).collect();
        return Err(JoinFailure::SeveralClusters {
            clusters: clusters.join(", "),
        });
    }
    if views.is_empty() {
        let reasons = reasons.join("; ");
        return Err(JoinFailure::Unreachable { reasons });
    }
    Ok(views)
}

/// Asks all URLs at the same time, and returns the responses by the places of their URLs. A dead member must not delay
/// the join: after the first list, the other members get as long again, and [`PEER_HANDSHAKE_SLOW`] more.
async fn responses(
    peer_urls: &[String],
    tls: Option<&Tls>,
) -> BTreeMap<usize, Result<ClusterView, JoinError>> {
    let clock = Clock::new();
    let start = clock.now();
    let ask = async |place: usize| {
        (
            place,
            ask(&peer_urls[place], tls, PEER_HANDSHAKE_TIMEOUT).await,
        )
    };
    let mut pending: FuturesUnordered<_> = (0..peer_urls.len()).map(ask).collect();
    let mut responses = BTreeMap::new();
    while !responses.values().any(Result::is_ok)
        && let Some(response) = pending.next().await
    {
        responses.extend([response]);
    }
    let others = async {
        while let Some(response) = pending.next().await {
            responses.extend([response]);
        }
    };
    let _late = timeout(clock.now().since(start) + PEER_HANDSHAKE_SLOW, others).await;
    responses
}

impl Newcomer {
    /// A lagging member may list a removed one, so only the newest lists count. A member with data from before a restore
    /// may have the highest index, so each history has its own newest lists.
    fn place_among(&self, views: Vec<ClusterView>) -> Result<Place, JoinFailure> {
        let is_newest = |view: &&ClusterView| {
            let is_newer = |other: &ClusterView| {
                other.restored_from == view.restored_from && other.index > view.index
            };
            !views.iter().any(is_newer)
        };
        let places = views.iter().filter(is_newest);
        let places = places.map(|view| self.place_in(view.clone()));
        places.reduce(Result::or).expect("there is a list")
    }

    fn place_in(&self, view: ClusterView) -> Result<Place, JoinFailure> {
        let cluster = view.cluster();
        if !self.has_token_of(&view) {
            return Err(JoinFailure::OtherToken {
                cluster,
                token: self.token.clone(),
            });
        }
        let own = texts(&self.peer_urls);
        let (name, urls) = (self.name.clone(), own.join(","));
        match view.member_at(&own).or_else(|| self.alias_in(&view)) {
            None => Err(JoinFailure::NotAdded {
                cluster,
                name,
                urls,
            }),
            Some(member) if member.has_started => Err(JoinFailure::HasRun {
                member: member.id(),
                name,
                urls,
            }),
            Some(member) => Ok(Place {
                cluster,
                member: member.id(),
                view,
            }),
        }
    }

    /// Returns the only unstarted member whose URLs lead to this member's sockets.
    fn alias_in<'a>(&self, view: &'a ClusterView) -> Option<&'a ListedMember> {
        let is_alias = |member: &&ListedMember| {
            let urls = member.peer_urls.iter().map(|url| Url::parse(url));
            let urls: Result<Vec<Url>, _> = urls.collect();
            // After a failed lookup, the next attempt to join repeats it.
            urls.is_ok_and(|urls| are_same_sockets(&urls, &self.peer_urls).unwrap_or(false))
        };
        let members = view.members.iter().chain(&view.uncommitted_members);
        let mut found = members
            .filter(|member| !member.has_started)
            .filter(is_alias);
        found.next().filter(|_| found.next().is_none())
    }

    /// Returns whether this member's token, if one was given, leads to the ids of the first members.
    fn has_token_of(&self, view: &ClusterView) -> bool {
        let mut first = view.first_members.iter();
        self.token == TOKEN_DEFAULT
            || first.any(|first| {
                let urls = first.peer_urls.iter().map(String::as_str);
                member_id(urls, &self.token) == first.id()
            })
    }
}
