//! Decides which cluster is the gateway's, unless `--cluster-id` names it.
//!
//! 1. The gateway starts with the cluster in which most listed members have a leader.
//! 2. It changes only after its cluster has had no leader for [`ABSENCE`], to a cluster that serves at a former endpoint.
//! 3. It never returns to a cluster that it has left, and never follows a member that has served beside its cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::UNIDENTIFIED;

/// Time for which a cluster must win the count, so that slower endpoints can respond.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Far longer than an election, and than a member needs to miss its leader.
const ABSENCE: Duration = Duration::from_secs(10);

/// Last response of a voting member at one address.
pub(super) struct Vote {
    pub(super) address: SocketAddr,
    /// Index of its endpoint, if the operator has listed it.
    pub(super) endpoint: Option<usize>,
    pub(super) cluster: u64,
    /// Zero if the probe cannot read it.
    pub(super) member: u64,
    /// Whether the member still responds, and has a leader.
    pub(super) serves: bool,
}

#[derive(Default)]
pub(super) struct Choice {
    id: Option<u64>,
    basis: Basis,
    /// Winner of the last count, and for how long it has won.
    candidate: Option<(u64, Duration)>,
    /// Time since the cluster last had a leader.
    absence: Duration,
    /// Endpoints at which a successor may appear.
    own_endpoints: BTreeSet<usize>,
    /// Time for which another cluster has served at an address, beside the gateway's cluster.
    overlaps: BTreeMap<(SocketAddr, u64), Duration>,
    /// Grows by one id for each restore or recovery.
    left: BTreeSet<u64>,
}

#[derive(Clone, Copy, Default)]
enum Basis {
    /// The cluster has not had a leader yet, or its id is unknown.
    #[default]
    Provisional,
    Served,
    Flag,
}

impl Choice {
    pub(super) fn new(flag: Option<u64>) -> Choice {
        Choice {
            id: flag,
            basis: flag.map_or(Basis::Provisional, |_| Basis::Flag),
            ..Choice::default()
        }
    }

    pub(super) fn id(&self) -> Option<u64> {
        self.id
    }

    /// `missing_count` returns the number of listed members that may yet begin to serve. `elapsed` is the time since the
    /// last call, without pauses of the gateway.
    pub(super) fn update(
        &mut self,
        votes: &[Vote],
        missing_count: impl Fn() -> usize,
        elapsed: Duration,
    ) {
        match self.basis {
            Basis::Provisional => self.start(votes, missing_count(), elapsed),
            Basis::Served => {
                self.observe(votes, elapsed);
                self.follow(votes, elapsed);
            }
            Basis::Flag => {}
        }
    }

    fn start(&mut self, votes: &[Vote], missing_count: usize, elapsed: Duration) {
        let listed = || votes.iter().filter(|vote| vote.endpoint.is_some());
        let winner = winner(listed());
        let has_settled = self.settle(winner.map(|(id, _)| id), elapsed);
        match winner {
            Some((id, lead)) if has_settled || lead > missing_count || self.id == Some(id) => {
                self.id = Some(id);
                if id != UNIDENTIFIED && listed().any(|vote| vote.serves) {
                    self.basis = Basis::Served;
                }
            }
            // Clients must not notice when the gateway's certificate begins to work.
            _ => self.id = self.id.filter(|id| *id == UNIDENTIFIED),
        }
    }

    fn observe(&mut self, votes: &[Vote], elapsed: Duration) {
        let (own, others): (Vec<_>, Vec<_>) =
            votes.iter().partition(|vote| Some(vote.cluster) == self.id);
        self.absence += elapsed;
        if own.iter().any(|vote| vote.serves) {
            self.absence = Duration::ZERO;
        }
        self.overlaps.retain(|key, _| {
            others
                .iter()
                .any(|vote| *key == (vote.address, vote.cluster))
        });
        // An operator may point all endpoints at a successor, long before the old cluster stops.
        if own
            .iter()
            .any(|vote| vote.serves && vote.endpoint.is_some())
        {
            for vote in others.iter().filter(|vote| vote.serves) {
                let overlap = self
                    .overlaps
                    .entry((vote.address, vote.cluster))
                    .or_default();
                *overlap += elapsed;
                if *overlap >= ABSENCE && !self.left.contains(&vote.cluster) {
                    self.own_endpoints
                        .retain(|index| Some(*index) != vote.endpoint);
                }
            }
        }
        self.own_endpoints
            .extend(own.iter().filter_map(|vote| vote.endpoint));
    }

    fn follow(&mut self, votes: &[Vote], elapsed: Duration) {
        let successor =
            winner(votes.iter().filter(|vote| self.may_succeed(vote))).map(|(id, _)| id);
        if self.settle(successor, elapsed) && self.absence >= ABSENCE {
            self.left.extend(self.id);
            (self.id, self.absence) = (successor, Duration::ZERO);
        }
    }

    fn may_succeed(&self, vote: &Vote) -> bool {
        // A name may have addresses of both clusters, so its endpoint alone does not tell.
        let overlap = self.overlaps.get(&(vote.address, vote.cluster));
        vote.serves
            && vote.cluster != UNIDENTIFIED
            && Some(vote.cluster) != self.id
            && !self.left.contains(&vote.cluster)
            && vote
                .endpoint
                .is_some_and(|index| self.own_endpoints.contains(&index))
            && overlap.is_none_or(|overlap| *overlap < ABSENCE)
    }

    /// Returns whether this cluster has won each count for [`SETTLE_TIME`].
    fn settle(&mut self, winner: Option<u64>, elapsed: Duration) -> bool {
        self.candidate = winner.map(|id| match self.candidate {
            Some((last, span)) if last == id => (id, span + elapsed),
            _ => (id, Duration::ZERO),
        });
        self.candidate.is_some_and(|(_, span)| span >= SETTLE_TIME)
    }
}

/// Returns the cluster with the most serving members, and its lead. A tie of two known clusters has no winner.
fn winner<'a>(votes: impl Iterator<Item = &'a Vote>) -> Option<(u64, usize)> {
    let mut members = BTreeMap::<u64, BTreeSet<_>>::new();
    for vote in votes {
        let identity = (vote.member, vote.endpoint.filter(|_| vote.member == 0));
        members
            .entry(vote.cluster)
            .or_default()
            .extend(vote.serves.then_some(identity));
    }
    let mut ranking = Vec::from_iter(members.iter().map(|(id, own)| (*id, own.len())));
    ranking.sort_by_key(|&(id, count)| Reverse((count, id)));
    match ranking[..] {
        [(id, most), (second, count), ..] => {
            (most > count || second == UNIDENTIFIED).then_some((id, most - count))
        }
        _ => ranking.first().copied(),
    }
}
