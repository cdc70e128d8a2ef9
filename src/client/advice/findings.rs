//! Problems of one member, each with its remedy.

use kontiki_engine::base::limits::SPACE_WARNING_PERCENT;
use kontiki_etcd::api::pb::etcdserverpb::{Member, StatusResponse};

use crate::metrics::{Metrics, label};
use kontiki_host::absence::{self, Absence};

/// Share of the quota or of the memory budget above which there is a warning.
const FULL_SHARE: f64 = SPACE_WARNING_PERCENT as f64 / 100.0;
/// Mean time of a sync above which there is a warning.
const SLOW_SYNC_SECONDS: f64 = 0.1;
/// Words with which `/readyz` reports a member without a vote.
const NO_VOTE: &str = "cannot vote yet";

/// Facts that a member knows without a majority.
pub struct Facts {
    /// The status, or the reason why it is unknown.
    pub status: Result<StatusResponse, String>,
    /// Empty if the member does not list them.
    pub members: Vec<Member>,
    pub metrics: Metrics,
    /// Failed checks of `/readyz` and `/health`, and errors in the status.
    pub complaints: Vec<String>,
}

#[derive(Debug, serde::Serialize)]
pub struct Finding {
    pub fact: String,
    pub advice: String,
}

impl Facts {
    /// Returns false for a port that has only gRPC, because of `--listen-client-http-urls`.
    #[must_use]
    pub fn has_pages(&self) -> bool {
        self.metrics.sum("etcd_server_id").is_some()
    }

    /// Returns the member's id. The metrics come first, because a migrating member responds with its source's status.
    #[must_use]
    pub fn own_id(&self) -> Option<u64> {
        let of_status = || Some(self.status.as_ref().ok()?.header?.member_id);
        self.metrics.member_id().or_else(of_status)
    }

    /// Returns the reasons why the member is not ready.
    #[must_use]
    pub fn problems(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        if self.lacks_leader() {
            found.push(self.no_leader());
        }
        if self.mentions("NOSPACE") {
            found.push(self.no_space());
        }
        if self.mentions("CORRUPT") {
            found.push(finding(
                "the alarm CORRUPT is raised: the members do not have the same data",
                "`alarm list` names the member. Remove it, add it again with an empty directory, and run `alarm disarm`.",
            ));
        }
        if let Ok(status) = &self.status
            && status.is_learner
        {
            let id = status.header.unwrap_or_default().member_id;
            found.push(finding(
                "it is a learner, which serves only serializable reads",
                format!("When it has caught up, run `member promote {id:x}` at a voter."),
            ));
        }
        if self.mentions(NO_VOTE) {
            found.push(finding(
                "it has no vote yet: its log is being rebuilt, or it has just joined",
                "Stop no other member until it is ready. Its log says what it waits for.",
            ));
        }
        if found.is_empty() {
            let advice = "Read its log. If reads time out, check its disk and its connections to the other members.";
            found.extend(
                self.complaints
                    .iter()
                    .map(|complaint| finding(complaint, advice)),
            );
        }
        if let Some(absence) = missing_data(&self.metrics) {
            // Their usual remedies include restarts.
            for other in &mut found {
                other.advice =
                    "Keep this member running, and attend to its missing directory first."
                        .to_owned();
            }
            let fact = format!("it cannot start again, because {}", absence.fact());
            found.insert(0, finding(fact, absence.remedy()));
        }
        found
    }

    #[must_use]
    pub fn warnings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        if let Err(failure) = &self.status {
            let advice = match self.metrics.sum("kontiki_migration_foreign_urls") {
                Some(_) => {
                    "Until the promotion, the source of the migration serves all calls: run `kontiki migrate status`. \
                     If authentication is on, check --user. A login needs a leader."
                }
                None => "If authentication is on, check --user. A login needs a leader.",
            };
            found.push(finding(format!("its status is unknown: {failure}"), advice));
        }
        for member in self.members.iter().filter(|member| !self.reaches(member)) {
            let (id, urls) = (member.id, member.peer_ur_ls.join(","));
            let fact = match member.name.as_str() {
                "" => format!("member {id:x} at {urls} has never started"),
                name => format!("it has no connection to member {name} at {urls}"),
            };
            let mut advice =
                "Start that member, or check the network and the peer certificates.".to_owned();
            if !self.lacks_leader() {
                advice += &format!(" If it is gone for good, run `member remove {id:x}`.");
            }
            found.push(finding(fact, advice));
        }
        let sizes = [
            "etcd_mvcc_db_total_size_in_bytes",
            "kontiki_keyspace_stored_bytes",
        ];
        let [plain, stored] = sizes.map(|name| self.metrics.sum(name).map(|sum| sum as i64));
        // With authentication, the stored size is coarse.
        let packed = match [plain, stored.min(plain)].map(|bytes| bytes.map(size)) {
            [Some(plain), Some(stored)] if plain != stored => {
                format!("; its data of {plain} is packed into {stored}")
            }
            _ => String::new(),
        };
        for (flag, sizes) in [
            ("--quota-backend-bytes", self.near_quota()),
            ("--memory-budget-bytes", self.near_budget()),
        ] {
            if let Some((used, limit)) = sizes {
                found.push(finding(
                    format!(
                        "it uses {} of the {} of {flag}{packed}",
                        size(used as i64),
                        size(limit as i64)
                    ),
                    "Delete keys and run `compaction`, or raise the flag.",
                ));
            }
        }
        if self
            .near_budget()
            .is_some_and(|(used, budget)| used > budget)
            && self
                .metrics
                .series("etcd_server_is_leader")
                .any(|(_, value)| value == 0.0)
        {
            found.push(finding(
                "it exceeds its memory budget and may run out of memory, because a follower must apply all writes",
                "Delete keys and run `compaction`. If other members have more memory, give it as much.",
            ));
        }
        if let Some(count) = self.metrics.sum("kontiki_calls_overloaded_total")
            && count > 0.0
        {
            let mut fact =
                format!("it has rejected {count} calls with `too many requests` since its start");
            for (labels, _) in self.metrics.series("kontiki_rejected_client") {
                if let Some((address, reason)) =
                    label(labels, "address").zip(label(labels, "reason"))
                {
                    fact += &format!("; client {address}: {reason}");
                }
            }
            found.push(finding(
                fact,
                "The heaviest client is rejected first, and the log has its port and user. Make it send less, read \
                 faster or close its watches, or raise --memory-budget-bytes.",
            ));
        }
        found.extend(super::shards::warnings(&self.metrics));
        let syncs = self.metrics.highest_ratio(
            "etcd_disk_wal_fsync_duration_seconds_sum",
            "etcd_disk_wal_fsync_duration_seconds_count",
        );
        if let Some((seconds, count)) = syncs
            && seconds > SLOW_SYNC_SECONDS * count
        {
            found.push(finding(
                format!(
                    "a sync of its log takes {:.0} ms on average",
                    seconds / count * 1e3
                ),
                "Every write waits for a sync: give the log a faster disk, or a disk of its own.",
            ));
        }
        found
    }

    /// Returns the size and the quota of the fullest shard, if it nears its quota and has the memory to reach it.
    fn near_quota(&self) -> Option<(f64, f64)> {
        let values = |name| self.metrics.series(name).map(|(_, value)| value);
        // etcd lacks this metric.
        let mut configured = values("kontiki_quota_bytes");
        values("etcd_mvcc_db_total_size_in_bytes")
            .zip(values("etcd_server_quota_backend_bytes"))
            .filter(|&(_, limit)| configured.next().is_none_or(|quota| quota <= limit))
            .filter(is_near)
            .max_by(|a, b| a.0.total_cmp(&b.0))
    }

    /// Returns the used memory and the budget, if the member nears its budget.
    fn near_budget(&self) -> Option<(f64, f64)> {
        self.metrics
            .highest_ratio("kontiki_memory_used_bytes", "kontiki_memory_budget_bytes")
            .filter(is_near)
    }

    /// Names the limit behind the alarm NOSPACE.
    fn no_space(&self) -> Finding {
        let is_set = |name| self.metrics.sum(name) > Some(0.0);
        if is_set("kontiki_memory_followers_full") {
            return finding(
                "too few reachable followers have memory left, so writes that need space are refused with NOSPACE",
                "Delete keys and run `compaction`, start missing members, or raise --memory-budget-bytes of the \
                 followers that `explain --cluster` names.",
            );
        }
        if is_set("kontiki_memory_rejected_writes_total") && self.near_budget().is_some() {
            return finding(
                "its memory budget is exhausted, so writes that need space are refused with NOSPACE",
                "Delete keys and run `compaction`, or raise --memory-budget-bytes. If `alarm list` still shows the \
                 alarm then, run `alarm disarm`.",
            );
        }
        let remedy = match self.near_quota() {
            Some(_) => "raise --quota-backend-bytes",
            None => "give the members more quota, memory or disk",
        };
        finding(
            "the alarm NOSPACE is raised, so writes that need space are refused",
            format!("Delete keys and run `compaction`, or {remedy}. Then run `alarm disarm`."),
        )
    }

    /// Returns whether the member follows a leader and votes. An alarm does not prevent that.
    #[must_use]
    pub fn serves(&self) -> bool {
        !self.lacks_leader() && !self.mentions(NO_VOTE)
    }

    fn mentions(&self, word: &str) -> bool {
        self.complaints
            .iter()
            .any(|complaint| complaint.contains(word))
    }

    #[must_use]
    pub fn lacks_leader(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.leader == 0)
            || self
                .metrics
                .series("etcd_server_has_leader")
                .any(|(_, value)| value == 0.0)
    }

    fn no_leader(&self) -> Finding {
        let voters: Vec<_> = self
            .members
            .iter()
            .filter(|member| !member.is_learner)
            .collect();
        let reached = voters.iter().filter(|voter| self.reaches(voter)).count();
        let majority = voters.len() / 2 + 1;
        // A member gets its name from the first leader.
        let is_new = voters.iter().all(|voter| voter.name.is_empty());
        if is_new && reached < voters.len() {
            return finding(
                format!(
                    "the cluster has never had a leader: this member reaches {reached} of {} voters",
                    voters.len()
                ),
                "Start the missing members. A new cluster needs a majority besides each member. To found it with a bare \
                 majority, restart its members with --bootstrap-with-majority.",
            );
        }
        if voters.is_empty() || reached >= majority {
            return finding(
                "it has no leader",
                "If this lasts longer than an election, read its log, and check that the other members run.",
            );
        }
        finding(
            format!(
                "it has no leader: it reaches {reached} of {} voters, and needs {majority}",
                voters.len()
            ),
            "Bring the missing members back. Only if they are lost for good, start this one with --force-new-cluster.",
        )
    }

    /// Returns whether a member is the asked member itself, or connected to it. Without metrics all count as connected.
    pub fn reaches(&self, member: &Member) -> bool {
        self.own_id() == Some(member.id)
            || !self.has_pages()
            || self.metrics.is_connected_to(member.id)
    }
}

/// Returns the reason why a member's data is not on its disk. `None` also for a member that does not check this.
#[must_use]
pub fn missing_data(metrics: &Metrics) -> Option<Absence> {
    let (labels, _) = metrics
        .series(absence::METRIC)
        .find(|(_, value)| *value > 0.0)?;
    let named = |absence: &Absence| Some(absence.name()) == label(labels, "reason");
    Some(
        Absence::ALL
            .into_iter()
            .find(named)
            .unwrap_or(Absence::Inaccessible),
    )
}

fn is_near(&(used, limit): &(f64, f64)) -> bool {
    limit > 0.0 && used > FULL_SHARE * limit
}

pub fn finding(fact: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding {
        fact: fact.into(),
        advice: advice.into(),
    }
}

/// Returns a size with a decimal unit: `25 kB`, `2.1 GB`.
#[must_use]
pub fn size(bytes: i64) -> String {
    if bytes < 1_000 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1_000);
    let number = (bytes as f64 / 1_000_i64.pow(power) as f64 * 10.0).round() / 10.0;
    let decimals = usize::from(number < 10.0);
    format!(
        "{number:.decimals$} {}B",
        char::from(b" kMGTPE"[power as usize])
    )
}
