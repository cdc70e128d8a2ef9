//! Decides which cluster is the gateway's, if its endpoints disagree. The gateway stores nothing, so the endpoints vote.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_engine::base::Instant;

use super::UNIDENTIFIED;

/// Time after the start for which only a majority of the endpoints decides.
const MAJORITY_WAIT: Duration = Duration::from_secs(2);
/// Silence of a whole cluster after which another cluster may replace it, as after a restore.
pub(super) const ABSENCE: Duration = Duration::from_secs(5);

/// Last known cluster of a voting member.
pub(super) struct Vote {
    pub(super) cluster: u64,
    /// Cluster that this address had before.
    pub(super) former_cluster: Option<u64>,
    /// Index of its endpoint, if the operator has listed it.
    pub(super) endpoint: Option<usize>,
    pub(super) heard: Instant,
}

pub(super) struct Choice {
    endpoint_count: usize,
    started: Instant,
    chosen: Option<(u64, Basis)>,
}

#[derive(Clone, Copy)]
enum Basis {
    /// More endpoints than for any other cluster.
    Plurality,
    /// Most endpoints, or the successor of such a cluster.
    Majority,
    Flag,
}

impl Choice {
    pub(super) fn new(endpoint_count: usize, flag: Option<u64>, now: Instant) -> Choice {
        Choice {
            endpoint_count,
            started: now,
            chosen: flag.map(|id| (id, Basis::Flag)),
        }
    }

    pub(super) fn id(&self) -> Option<u64> {
        self.chosen.map(|(id, _)| id)
    }

    pub(super) fn is_provisional(&self) -> bool {
        matches!(self.chosen, Some((_, Basis::Plurality)))
    }

    pub(super) fn update(&mut self, votes: &[Vote], now: Instant) {
        let recent = Vec::from_iter(votes.iter().filter(|vote| now < vote.heard + ABSENCE));
        // Members that the operator has not listed cannot overrule those that are listed.
        let is_listed = |id| {
            recent
                .iter()
                .any(|vote| vote.cluster == id && vote.endpoint.is_some())
        };
        // After a lost quorum, the new cluster may have a single member. An endpoint that was always foreign is no successor.
        let is_successor = |id| {
            self.id().is_some_and(|own| {
                recent.iter().all(|vote| vote.cluster != own)
                    && recent
                        .iter()
                        .any(|vote| (vote.former_cluster, vote.cluster) == (Some(own), id))
            })
        };
        let needs_majority = match self.chosen {
            Some((_, Basis::Flag)) => return,
            Some((UNIDENTIFIED, _)) => false,
            Some((id, Basis::Majority)) if is_listed(id) => return,
            Some(_) => true,
            None => now < self.started + MAJORITY_WAIT,
        };
        match winner(&recent) {
            Some((id, count)) if 2 * count > self.endpoint_count || is_successor(id) => {
                self.chosen = Some((id, Basis::Majority))
            }
            Some((id, _)) if !needs_majority => self.chosen = Some((id, Basis::Plurality)),
            _ => {}
        }
    }
}

/// Returns the cluster with the most endpoints, and their number. A tie of two known clusters has no winner.
fn winner(votes: &[&Vote]) -> Option<(u64, usize)> {
    let mut endpoints = BTreeMap::<u64, BTreeSet<usize>>::new();
    for vote in votes.iter().filter(|vote| vote.endpoint.is_some()) {
        endpoints
            .entry(vote.cluster)
            .or_default()
            .extend(vote.endpoint);
    }
    let mut ranking = Vec::from_iter(endpoints.iter().map(|(id, own)| (*id, own.len())));
    ranking.sort_by_key(|&(id, count)| Reverse((count, id)));
    match ranking[..] {
        [(_, most), (second, count), ..] if count == most && second != UNIDENTIFIED => None,
        _ => ranking.first().copied(),
    }
}
