//! The JSON of `/ui/state`. Runs on a background thread. `assets/api.js` has its type for the browser.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kontiki_client::advice::conclusion::{Conclusion, Present};
use kontiki_client::advice::failover::Failover;
use kontiki_client::advice::findings::Facts;
use kontiki_client::advice::histogram::Histogram;
use kontiki_client::advice::timeouts::{Delays, SHARES};
use kontiki_client::metrics::Metrics as Series;
use kontiki_engine::base::{MemberId, ShardId};
use kontiki_engine::shard::event::{Identity, Member};
use kontiki_engine::shard::figures::Figures;
use kontiki_etcd::api::pb::etcdserverpb::ResponseHeader;
use kontiki_etcd::api::{cluster, maintenance};
use kontiki_replica::driver::elections::{ELECTIONS_MAX, Election, UNREAD};
use kontiki_stalls::{Id, SECONDS_MAX, Timeline};
use serde_json::{Value, json};

use super::metrics::Metrics;

/// Input that a core has collected.
pub(crate) struct Gathered {
    pub(crate) identity: Identity,
    pub(crate) members: Vec<Member>,
    pub(crate) figures: Vec<(ShardId, Figures)>,
    /// Reason why this member has no vote.
    pub(crate) complaint: Option<String>,
    pub(crate) wall: Duration,
    pub(crate) prefixes: Vec<String>,
    /// Set for `/ui/state?history`, which costs too much for each poll.
    pub(crate) wants_history: bool,
}

/// State that all browsers share. Only background threads take its locks.
#[derive(Debug)]
pub struct Console {
    /// `--election-timeout`.
    election_timeout: Duration,
    /// Newest first.
    elections: Mutex<VecDeque<Election>>,
}

impl Console {
    #[must_use]
    pub fn new(election_timeout: Duration) -> Console {
        Console {
            election_timeout,
            elections: Mutex::default(),
        }
    }

    /// Returns `None` if the root shard was too busy to give its figures.
    pub(crate) fn state(&self, mut gathered: Gathered, metrics: &Metrics) -> Option<Value> {
        let shards = gathered.figures.iter_mut();
        metrics
            .coarse
            .figures(shards.map(|(shard, it)| (*shard, it)));
        let (own, figures) = (gathered.identity.member, &gathered.figures);
        let (_, root) = figures.iter().find(|(shard, _)| *shard == ShardId::ROOT)?;
        let facts = facts(&gathered, root, metrics);
        let total =
            |of: fn(&Figures) -> u64| figures.iter().map(|(_, shard)| of(shard)).sum::<u64>();
        let limits = figures.iter().map(|(_, shard)| shard.nearest_limit());
        let (limit, used_share) = limits.max_by(|a, b| a.1.total_cmp(&b.1))?;
        let time_ms = gathered.wall.as_millis() as u64;
        Some(json!({
            "time_ms": time_ms,
            "version": env!("CARGO_PKG_VERSION"),
            "id": own.to_string(),
            "leader": (root.status.leader != MemberId(0)).then(|| root.status.leader.to_string()),
            "term": root.status.raft_term,
            "revision": root.revision,
            "keys": total(|shard| shard.keys),
            "size_bytes": total(|shard| shard.status.db_size_bytes.unsigned_abs()),
            "quota_bytes": total(|shard| shard.status.db_size_quota_bytes.unsigned_abs()),
            "memory_bytes": root.memory_used_bytes,
            "memory_budget_bytes": root.memory_budget_bytes,
            "nearest_limit": {"name": limit.to_string(), "used_share": used_share},
            "leases": root.leases,
            "watches": metrics.sum(|core| &core.watches),
            "connections": metrics.sum(|core| &core.connections),
            "shard_prefixes": gathered.prefixes,
            "members": members(&facts, root),
            "problems": facts.problems(),
            "warnings": facts.warnings(),
            "heartbeat_ms": root.timeouts.heartbeat_ms,
            "election_ms": self.election_timeout.as_millis() as u64,
            "adapted_election_ms": root.timeouts.election_ms,
            "timeout_source": root.timeouts.source.to_string(),
            "delays": delays(&facts, own),
            "elections": self.elections(),
            "history": gathered.wants_history.then(|| history(&facts, metrics)),
            "sample": metrics.last_second(),
        }))
    }

    fn elections(&self) -> Value {
        let mut elections = self
            .elections
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        while let Some(election) = UNREAD.pop() {
            elections.truncate(ELECTIONS_MAX - 1);
            elections.push_front(election);
        }
        let rows = elections.iter().map(|election| {
            json!({
                "time_ms": election.time_ms,
                "shard": election.shard.0,
                "term": election.term.0,
                "leader": election.leader.to_string(),
                "previous": election.previous.map(|id| id.to_string()),
                "cause": election.cause,
                "leaderless_ms": election.leaderless_ms,
            })
        });
        rows.collect()
    }
}

/// Returns the facts that `kontiki ctl explain` would get from this member.
fn facts(gathered: &Gathered, root: &Figures, metrics: &Metrics) -> Facts {
    let own = gathered.identity.member;
    let header = ResponseHeader {
        member_id: own.0,
        ..ResponseHeader::default()
    };
    let errors = gathered
        .figures
        .iter()
        .flat_map(|(_, shard)| maintenance::status_response(None, &shard.status).errors);
    Facts {
        status: Ok(maintenance::status_response(Some(header), &root.status)),
        members: cluster::member_list_response(None, gathered.members.clone()).members,
        metrics: Series(metrics.summary(own, &gathered.figures)),
        complaints: errors.chain(gathered.complaint.clone()).collect(),
    }
}

fn members(facts: &Facts, root: &Figures) -> Value {
    let rows = facts.members.iter().map(|member| {
        let id = MemberId(member.id);
        let lag = root.members.iter().find(|(other, _)| *other == id);
        json!({
            "id": id.to_string(),
            "name": member.name,
            "client_urls": member.client_ur_ls,
            "is_learner": member.is_learner,
            "is_connected": facts.reaches(member),
            // Until a follower responds to a new leader, it seems to lack the whole log.
            "lag_entries": lag.and_then(|(_, lag)| lag.filter(|lag| *lag < root.status.raft_index)),
        })
    });
    rows.collect()
}

/// Returns the samples, slow requests and stalls of this member's last ten minutes.
fn history(facts: &Facts, metrics: &Metrics) -> Value {
    let recording = metrics.recording(SECONDS_MAX);
    let (samples, now_us) = (recording.seconds.clone(), recording.now_us);
    let mut timeline = Timeline::default();
    timeline.add(recording, 0);
    for member in &facts.members {
        timeline.set_name(Id(member.id), &member.name);
    }
    json!({"samples": samples, "summary": timeline.summary(now_us)})
}

/// Returns the table and the conclusion of `kontiki tune` for this member alone.
fn delays(facts: &Facts, own: MemberId) -> Value {
    let series = &facts.metrics;
    let mut delays = Delays::default();
    delays.add_links(series, str::to_owned);
    delays.add_disk(series, own.to_string());
    let rows = |rows: &[(String, Histogram)]| -> Value {
        let row = |(id, histogram): &(String, Histogram)| {
            // A quantile above the last bucket is infinite, which becomes null.
            json!({"id": id, "samples": histogram.count(), "ms": SHARES.map(|share| histogram.quantile_ms(share))})
        };
        rows.iter().map(row).collect()
    };
    // A former leader still has histograms, but `tune` follows the recent delays of the present leader.
    let advice = delays.recent.as_ref().and_then(|_| delays.advice());
    let present = Present::read(&[series]);
    let learners = facts.members.iter().filter(|member| member.is_learner);
    let failover = Failover::read(&[series], &Vec::from_iter(learners.map(|member| member.id)));
    let conclusion = advice.map(|advice| {
        Conclusion::new(present.as_ref(), &advice, &failover, delays.lacks_samples())
    });
    json!({
        "links": rows(&delays.links),
        "disks": rows(&delays.disks),
        "is_measuring": delays.recent.is_some(),
        "advice": conclusion.map(|conclusion| conclusion.sentence),
        "lacks_samples": delays.lacks_samples(),
    })
}
