//! Log lines about the group: the leader, and conditions that keep this member from voting.
//!
//! Runs on the shard's core at the end of a turn and compares a few numbers. Writes a line on a change, and now and then
//! while a condition lasts. Must never decide anything.

use std::time::Duration;

use kontiki_engine::base::limits::TICK_MILLIS;
use kontiki_engine::base::timeouts::TimeoutSource;
use kontiki_engine::base::{FeatureLevel, Index, Instant, MemberId, Term};
use kontiki_engine::raft::{ReadMode, majority_size};
use kontiki_engine::shard::Shard;

use super::elections::Observer;

/// Time between two lines about a condition that lasts.
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// State of the group as it was last logged.
#[derive(Default)]
pub(super) struct Announcer {
    leader: Option<MemberId>,
    term: Term,
    /// Time of the last line about confirmations, and their number then.
    waiting: Option<(Instant, usize)>,
    /// Time of the last line about a log that is being rebuilt.
    rebuilding: Option<Instant>,
    read_mode: ReadMode,
    /// Heartbeat interval and election timeout of the last line.
    timeouts: Option<(Duration, Duration, TimeoutSource)>,
    feature_level: FeatureLevel,
    /// Time of the last line about a voter that has not started.
    missing_voter: Option<Instant>,
    has_announced_peer: bool,
    /// Last change of the cluster's state that was seen, committed and at the head.
    changes: (Index, u64),
    /// Time of the next check of all conditions.
    due: Instant,
    pub(super) elections: Observer,
}

impl Announcer {
    /// Logs what has changed since the last turn. In a steady group, all conditions are checked once in a tick's time.
    pub(super) fn observe(&mut self, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        let changes = (shard.cluster().changed_at(), shard.membership_changes());
        let is_steady = std::mem::replace(&mut self.changes, changes) == changes
            && (raft.leader(), raft.term()) == (self.leader, self.term)
            && self.waiting.is_none()
            && self.rebuilding.is_none()
            && (self.has_announced_peer || raft.membership().voters.len() == 1);
        if !is_steady || now >= self.due {
            self.due = now + Duration::from_millis(TICK_MILLIS);
            self.observe_all(shard, now);
        }
    }

    #[cold]
    fn observe_all(&mut self, shard: &Shard, now: Instant) {
        self.observe_confirmation(shard, now);
        self.observe_rebuild(shard, now);
        self.observe_leader(shard, now);
        self.observe_first_peer(shard);
        self.observe_new_voters(shard, now);
        self.observe_read_mode(shard);
        self.observe_timeouts(shard);
        self.observe_feature_level(shard);
    }

    /// A new group of three does nothing while a single member is up. That must not look like a hang.
    fn observe_confirmation(&mut self, shard: &Shard, now: Instant) {
        let Some(confirmation) = shard.raft().confirmation() else {
            if self.waiting.take().is_some() {
                tracing::info!(
                    "enough members have confirmed this data directory: this member can now vote"
                );
            }
            return;
        };
        let (confirmed, needed) = (confirmation.confirmed, confirmation.needed);
        let is_logged = self
            .waiting
            .is_some_and(|(at, count)| count == confirmed && now.since(at) < REPEAT_INTERVAL);
        // A member that joins knows no voters at first, so it has none to name.
        if is_logged || confirmed >= needed {
            return;
        }
        self.waiting = Some((now, confirmed));
        let missing: Vec<String> = confirmation
            .missing
            .iter()
            .map(ToString::to_string)
            .collect();
        let is_new_cluster = shard.raft().last_index().0 == 1 && confirmed + 1 == needed;
        let remedy = if is_new_cluster {
            ". To found the cluster with a bare majority, restart its members with --bootstrap-with-majority"
        } else {
            ""
        };
        tracing::info!(
            confirmed,
            needed,
            "this member cannot vote until {} more members have confirmed its data directory: start the members {}{remedy}",
            needed - confirmed,
            missing.join(", "),
        );
    }

    fn observe_rebuild(&mut self, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        if !raft.is_rebuilding() {
            if self.rebuilding.take().is_some() {
                tracing::info!(
                    index = raft.commit().0,
                    "the damaged log is rebuilt: this member votes again"
                );
            }
            return;
        }
        if self
            .rebuilding
            .is_some_and(|at| now.since(at) < REPEAT_INTERVAL)
        {
            return;
        }
        self.rebuilding = Some(now);
        tracing::warn!(
            index = raft.commit().0,
            "the damaged log is being rebuilt from the other members, and this member does not vote until that is done. It \
             needs a leader and a majority of undamaged members; if these are lost, see kontiki recover --accept-cut"
        );
    }

    fn observe_timeouts(&mut self, shard: &Shard) {
        let (raft, source) = (shard.raft(), shard.timeout_source());
        let (heartbeat, election) = (raft.wanted_timeouts().heartbeat, raft.silence_max());
        if self.timeouts.replace((heartbeat, election, source)) != self.timeouts {
            tracing::info!(?heartbeat, ?election, %source, "timeouts in force");
        }
    }

    fn observe_read_mode(&mut self, shard: &Shard) {
        let mode = shard.cluster().read_mode();
        if std::mem::replace(&mut self.read_mode, mode) != mode {
            tracing::info!(%mode, "read mode changed");
        }
    }

    /// Marks the moment from which on no member can go back to an older version.
    fn observe_feature_level(&mut self, shard: &Shard) {
        let level = shard.cluster().feature_level();
        if std::mem::replace(&mut self.feature_level, level) != level {
            tracing::info!(
                feature_level = %level,
                "the cluster uses a feature level that all its members know: versions without it are refused"
            );
        }
    }

    /// Says why nothing is written after a second voter was added beside a lone one and has not started.
    fn observe_new_voters(&mut self, shard: &Shard, now: Instant) {
        if shard.raft().leader().is_some() {
            self.missing_voter = None;
            return;
        }
        if self
            .missing_voter
            .is_some_and(|at| now.since(at) < REPEAT_INTERVAL)
        {
            return;
        }
        let own = shard.raft().id();
        let members = shard.members_at_head();
        let voters = members.iter().filter(|member| !member.is_learner);
        let (started, new): (Vec<_>, Vec<_>) = voters.partition(|member| !member.name.is_empty());
        // In a cluster that is just being founded no member has said its name.
        let has_led = started.iter().any(|member| member.id == own);
        let Some(missing) = new.first() else {
            return;
        };
        if has_led && started.len() < majority_size(started.len() + new.len()) {
            self.missing_voter = Some(now);
            tracing::warn!(
                member_id = %missing.id,
                peer_urls = missing.peer_urls.join(","),
                "no quorum, writes are blocked: a voting member was added and has not started; start it with an empty \
                 data directory, with the flags that `etcdctl member add` printed"
            );
        }
    }

    /// Logs etcd's line about a peer stream, once. Start scripts of Helm charts take it as proof that this member still
    /// belongs to the cluster. A connection does not prove that, because peers accept a removed member to tell it so.
    fn observe_first_peer(&mut self, shard: &Shard) {
        if self.has_announced_peer || !shard.is_serving() {
            return;
        }
        let raft = shard.raft();
        let own = raft.id();
        let has_peers = |leader: &MemberId| *leader != own || raft.membership().voters.len() > 1;
        if let Some(leader) = raft.leader().filter(has_peers) {
            self.has_announced_peer = true;
            tracing::info!(member_id = %own, %leader, "established TCP streaming connection with remote peer");
        }
    }

    fn observe_leader(&mut self, shard: &Shard, now: Instant) {
        let raft = shard.raft();
        let (leader, term) = (raft.leader(), raft.term());
        if leader == self.leader && (leader.is_none() || term == self.term) {
            return;
        }
        let own = raft.id();
        match (leader, self.leader) {
            (Some(leader), _) if leader == own && raft.has_just_resumed() => tracing::info!(
                member_id = %own, term = term.0, "became leader again, without an election: a majority is reachable"
            ),
            (Some(leader), _) if leader == own => {
                tracing::info!(member_id = %own, term = term.0, "became leader");
            }
            (Some(leader), None) => {
                tracing::info!(member_id = %own, leader = %leader, term = term.0, "found the leader");
            }
            (Some(leader), Some(before)) => tracing::info!(
                member_id = %own, leader = %leader, before = %before, term = term.0, "the leader changed"
            ),
            (None, _) => tracing::warn!(
                member_id = %own,
                term = term.0,
                "no leader: writes wait until one is elected. If this persists, check that a majority of the members \
                 are running and can reach each other"
            ),
        }
        (self.leader, self.term) = (leader, term);
        self.elections.observe(shard, now);
    }
}

/// Logs the difference between two lists of members with their peer URLs.
pub(super) fn members(before: &[(MemberId, Vec<String>)], now: &[(MemberId, Vec<String>)]) {
    for (with, without, change) in [(now, before, "added"), (before, now, "removed")] {
        for (id, urls) in with
            .iter()
            .filter(|(id, _)| without.iter().all(|(other, _)| other != id))
        {
            tracing::info!(peer = %id, peer_urls = urls.join(","), "{change} member");
        }
    }
}
