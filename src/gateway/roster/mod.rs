//! Decides which members get new connections, and which lose theirs. No I/O: results of probes go in with the time.
//!
//! A reset fails the writes in flight. So it needs a *witness*: another member that has served while this member did not.

mod activity;
mod cluster;
#[cfg(test)]
mod life_tests;
mod patience;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use kontiki_engine::base::Instant;

pub(super) use self::activity::Activity;
use self::cluster::{Choice, Vote};
use self::patience::Patience;
pub(super) use self::patience::Timing;

/// Cluster id of a member that the gateway cannot call.
pub(super) const UNIDENTIFIED: u64 = 0;

/// Response to a probe. Numbers that the probe cannot read are zero.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Response {
    pub(super) cluster: u64,
    pub(super) member: u64,
    pub(super) term: u64,
    pub(super) commit_index: u64,
    pub(super) applied_index: u64,
    pub(super) is_learner: bool,
    pub(super) lacks_leader: bool,
    /// The process runs, but it has closed the probe's new connection without giving a reason.
    pub(super) fails_handshakes: bool,
}

/// Reason why an address is probed, in the order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// An address of the endpoint with this index.
    Listed(usize),
    /// The cluster advertises it.
    Learned,
    /// Neither is true any more, but it still has connections.
    Retired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Serving,
    /// Silent for half of its patience.
    Suspect,
    Silent,
    /// The member has not responded yet, or the last connection to it has failed.
    Unreachable,
    /// The member closes new connections, while another member accepts them.
    Rejecting,
    NoLeader,
    /// The member is behind another member, and applies nothing.
    Stalled,
    Learner,
    OtherCluster,
    /// It is unknown whether the member belongs to the gateway's cluster.
    Unidentified,
}

impl State {
    /// Returns the name in log lines and metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            State::Serving => "serving",
            State::Suspect => "suspect",
            State::Silent => "silent",
            State::Unreachable => "unreachable",
            State::NoLeader => "no-leader",
            State::Rejecting => "rejecting",
            State::Stalled => "stalled",
            State::Learner => "learner",
            State::OtherCluster => "other-cluster",
            State::Unidentified => "unidentified",
        }
    }

    /// Returns whether the member may get a new connection. In each of these states, it serves serializable reads.
    pub(super) fn is_usable(self) -> bool {
        matches!(self, State::Serving | State::NoLeader | State::Stalled)
    }
}

pub(super) struct Member {
    pub(super) origin: Origin,
    /// State at the last tick.
    pub(super) state: State,
    pub(super) response: Option<Response>,
    pub(super) patience: Patience,
    /// Time of the last response to a probe.
    responded: Instant,
    /// Time of the last response, to a probe or to a client.
    heard: Instant,
    has_failed: bool,
    /// Whether the last probe could have shown that the member lacks a leader.
    reports_leader: bool,
    /// Time at which a tick last changed the state.
    state_changed: Instant,
    /// Time at which its commit index last rose.
    committed: Instant,
    /// Time for which it has responded with the same applied index, while another member was ahead.
    stall: Duration,
    /// No reset happens before this time.
    excused_until: Instant,
}

pub(super) struct Roster {
    timing: Timing,
    members: BTreeMap<SocketAddr, Member>,
    endpoint_count: usize,
    cluster: Choice,
    ticked: Instant,
}

impl Roster {
    pub(super) fn new(
        timing: Timing,
        endpoint_count: usize,
        cluster: Option<u64>,
        now: Instant,
    ) -> Roster {
        Roster {
            timing,
            members: BTreeMap::new(),
            endpoint_count,
            cluster: Choice::new(cluster),
            ticked: now,
        }
    }

    pub(super) fn members(&self) -> &BTreeMap<SocketAddr, Member> {
        &self.members
    }

    pub(super) fn cluster(&self) -> Option<u64> {
        self.cluster.id()
    }

    /// Returns the known clusters that have a leader at a listed endpoint.
    pub(super) fn serving_clusters(&self) -> BTreeSet<u64> {
        self.votes()
            .filter(|vote| vote.serves && vote.endpoint.is_some() && vote.cluster != UNIDENTIFIED)
            .map(|vote| vote.cluster)
            .collect()
    }

    pub(super) fn serves(&self) -> bool {
        self.serving().next().is_some()
    }

    /// Adds an address, or changes its origin.
    pub(super) fn set(&mut self, address: SocketAddr, origin: Origin) {
        let never = Instant::default();
        let new = || Member {
            origin,
            state: State::Unreachable,
            response: None,
            patience: Patience::new(self.timing),
            responded: never,
            heard: never,
            has_failed: false,
            reports_leader: false,
            state_changed: never,
            committed: never,
            stall: Duration::ZERO,
            excused_until: never,
        };
        self.members.entry(address).or_insert_with(new).origin = origin;
    }

    pub(super) fn remove(&mut self, address: SocketAddr) {
        self.members.remove(&address);
    }

    pub(super) fn handle_response(
        &mut self,
        address: SocketAddr,
        mut response: Response,
        now: Instant,
    ) {
        if self.members.get(&address).is_some_and(Member::may_witness) {
            self.excuse_common_silence(now);
        }
        let is_behind = self.is_behind(response);
        let Some(member) = self.members.get_mut(&address) else {
            return;
        };
        member.reports_leader = response.cluster != UNIDENTIFIED;
        if let Some(last) = member.response {
            // An expired certificate of the gateway must not hide the cluster of a member, or that it is a learner.
            if response.cluster == UNIDENTIFIED {
                (response.cluster, response.member) = (last.cluster, last.member);
                response.is_learner |= last.is_learner;
            }
            if response.commit_index > last.commit_index {
                member.committed = now;
            }
            member.stall = if is_behind && response.applied_index == last.applied_index {
                // After a pause, the member needs a moment to catch up.
                member.stall + now.since(member.responded).min(self.timing.patience_min)
            } else {
                Duration::ZERO
            };
            if !member.has_failed {
                member.patience.measure(member.responded, now);
            }
        }
        member.response = Some(response);
        (member.responded, member.heard, member.has_failed) = (now, now, false);
    }

    /// Notes that a connection to the member was refused, or has failed in its handshake.
    pub(super) fn handle_failure(&mut self, address: SocketAddr) {
        if let Some(member) = self.members.get_mut(&address) {
            (member.has_failed, member.state) = (true, State::Unreachable);
        }
    }

    /// Notes when the member has last sent bytes to a client. Under overload, probes may wait longer than clients.
    pub(super) fn handle_traffic(&mut self, address: SocketAddr, at: Instant) {
        if let Some(member) = self.members.get_mut(&address) {
            member.heard = member.heard.max(at);
        }
    }

    /// Returns the longest time until the next tick. It is short only if a reset may be near.
    pub(super) fn tick_interval(&self) -> Duration {
        let has_suspect = self
            .members
            .values()
            .any(|member| member.state == State::Suspect);
        self.timing.probe_interval() / if has_suspect { 8 } else { 1 }
    }

    /// Updates all states. Returns the members that have failed beside a witness; see [`Roster::resets`].
    pub(super) fn tick(&mut self, now: Instant) -> Vec<SocketAddr> {
        let elapsed = now.since(self.ticked);
        let was_paused = elapsed > self.timing.stall();
        self.ticked = now;
        self.choose_cluster(elapsed.min(self.timing.stall()));
        let cluster = self.cluster();
        let responsive = self
            .members
            .values()
            .filter(|member| !member.is_suspect(now));
        let led = responsive
            .filter_map(|member| member.response)
            .filter(|response| Some(response.cluster) == cluster && !response.lacks_leader);
        let term = led.map(|response| response.term).max().unwrap_or(0);
        let any_accepts = self.members.values().any(|member| {
            member.reports_leader && member.judge(cluster, term, now) == State::Serving
        });
        for member in self.members.values_mut() {
            let state = match member.judge(cluster, term, now) {
                // All members may reject only the gateway's own certificate.
                State::Rejecting if !any_accepts => State::Serving,
                state => state,
            };
            if state != member.state {
                (member.state, member.state_changed) = (state, now);
            }
            if was_paused {
                member.excused_until = member.excused_until.max(now + self.timing.patience_min);
            }
        }
        let is_lost = |member: &Member| {
            now >= member.excused_until
                && self
                    .serving()
                    .any(|witness| self.has_failed_beside(member, witness, now))
        };
        let lost = self.members.iter().filter(|(_, member)| is_lost(member));
        lost.map(|(address, _)| *address).collect()
    }

    /// Returns whether a connection of a failed member must be reset now. An idle client loses nothing by a short
    /// silence, but a reset may end its watches.
    pub(super) fn resets(&self, member: &Member, activity: Activity) -> bool {
        !matches!(member.state, State::Silent | State::Unreachable)
            || self.ticked >= member.heard + member.patience.long_span()
            || activity
                .waits_since(self.timing, member.heard)
                .is_some_and(|since| self.ticked >= since + member.patience.span())
    }

    /// Returns the member for a new connection. Among equals, that is the member with the lowest `load`.
    pub(super) fn choose<L: Ord>(&self, load: impl Fn(SocketAddr) -> L) -> Option<SocketAddr> {
        let usable = self
            .members
            .iter()
            .filter(|(_, member)| member.state.is_usable());
        let best = usable.min_by_key(|(address, member)| {
            let origin = member.origin.max(Origin::Listed(usize::MAX));
            (member.state != State::Serving, origin, load(**address))
        });
        best.map(|(address, _)| *address)
    }

    fn serving(&self) -> impl Iterator<Item = &Member> {
        self.members
            .values()
            .filter(|member| member.state == State::Serving)
    }

    fn is_behind(&self, own: Response) -> bool {
        let led = self
            .members
            .values()
            .filter(|member| self.has_leader(member));
        led.filter_map(|member| member.response).any(|other| {
            other.cluster == own.cluster && (1..other.applied_index).contains(&own.applied_index)
        })
    }

    fn has_failed_beside(&self, member: &Member, witness: &Member, now: Instant) -> bool {
        let patience = member.patience.span();
        match member.state {
            State::Serving | State::Suspect | State::Rejecting | State::Unidentified => false,
            State::Stalled => witness.applied_index() > member.applied_index(),
            State::Learner | State::OtherCluster => true,
            State::Silent | State::Unreachable => {
                now >= member.heard + patience && witness.responded >= member.witnessed_from()
            }
            State::NoLeader => {
                // The witness may only be slower to miss the same leader. A new term or a commit rules that out.
                let since = member.state_changed.max(witness.state_changed);
                let has_quorum = (1..witness.term()).contains(&member.term())
                    || witness.committed >= since + patience / 2;
                let wait = if has_quorum {
                    patience
                } else {
                    self.timing.patience_max()
                };
                witness.reports_leader && witness.responded >= since + wait
            }
        }
    }

    /// After a silence of all members, the first response says nothing about the other members. Their connections may
    /// back off for as long as the silence has lasted.
    fn excuse_common_silence(&mut self, now: Instant) {
        let responses = self
            .members
            .values()
            .filter(|member| member.may_witness())
            .map(|member| member.responded);
        let last = responses.max().unwrap_or(now);
        let until =
            now + (now.since(last) + self.timing.patience_min).min(self.timing.patience_max());
        for member in self.members.values_mut() {
            if now.since(last) > member.patience.span() / 2
                && member.response.is_some()
                && last < member.witnessed_from()
            {
                member.excused_until = member.excused_until.max(until);
            }
        }
    }

    fn choose_cluster(&mut self, elapsed: Duration) {
        let votes = Vec::from_iter(self.votes());
        let missing_count = |index| {
            let awaited = self.members.values().filter(|member| {
                member.origin == Origin::Listed(index)
                    && !member.has_failed
                    && member.response.is_none_or(|response| response.lacks_leader)
            });
            let serves = votes
                .iter()
                .any(|vote| vote.serves && vote.endpoint == Some(index));
            awaited.count().max(usize::from(!serves))
        };
        let missing_count = || (0..self.endpoint_count).map(missing_count).sum();
        self.cluster.update(&votes, missing_count, elapsed);
    }

    fn votes(&self) -> impl Iterator<Item = Vote> {
        self.members.iter().filter_map(|(address, member)| {
            let response = member.response.filter(|response| !response.is_learner)?;
            Some(Vote {
                address: *address,
                endpoint: match member.origin {
                    Origin::Listed(index) => Some(index),
                    Origin::Learned | Origin::Retired => None,
                },
                cluster: response.cluster,
                member: response.member,
                serves: self.has_leader(member),
            })
        })
    }

    /// Returns whether the member has reported a leader, and has shown life within the longest patience.
    fn has_leader(&self, member: &Member) -> bool {
        self.ticked < member.heard + self.timing.patience_max()
            && member
                .response
                .is_some_and(|response| !response.lacks_leader)
    }
}

impl Member {
    /// Returns the state. `term` is the highest term in which a member of the cluster has a leader.
    fn judge(&self, cluster: Option<u64>, term: u64, now: Instant) -> State {
        let Some(response) = self.response.filter(|_| !self.has_failed) else {
            return State::Unreachable;
        };
        let is_own = cluster == Some(response.cluster);
        let are_known =
            response.cluster != UNIDENTIFIED && cluster.is_some_and(|id| id != UNIDENTIFIED);
        if response.is_learner {
            State::Learner
        } else if !is_own && are_known {
            State::OtherCluster
        } else if now >= self.heard + self.patience.span() {
            State::Silent
        } else if !is_own {
            State::Unidentified
        } else if self.is_suspect(now) {
            State::Suspect
        } else if response.lacks_leader || (1..term).contains(&response.term) {
            State::NoLeader
        } else if self.stall >= self.patience.long_span() {
            State::Stalled
        } else if response.fails_handshakes {
            State::Rejecting
        } else {
            State::Serving
        }
    }

    fn may_witness(&self) -> bool {
        !matches!(
            self.state,
            State::Learner | State::OtherCluster | State::Unidentified
        )
    }

    fn is_suspect(&self, now: Instant) -> bool {
        now >= self.heard + self.patience.span() / 2
    }

    /// Returns the time from which a response of another member shows that only this member is silent.
    fn witnessed_from(&self) -> Instant {
        self.heard + self.patience.span() * 3 / 4
    }

    fn applied_index(&self) -> u64 {
        self.response.map_or(0, |response| response.applied_index)
    }

    fn term(&self) -> u64 {
        self.response.map_or(0, |response| response.term)
    }
}
