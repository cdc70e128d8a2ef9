//! `explain`: why a member is not ready, and what to do.
//!
//! Asks only for facts that a member knows without a majority. So the alarms come from its status and its pages, and
//! its peers from its metrics.

use std::io::ErrorKind;

use clap::Args;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::etcdserverpb::{
    Member, MemberListRequest, StatusRequest, StatusResponse,
};
use kontiki_node::rpc::client::{ClientError, shown};
use serde_json::{Value, json};

use super::endpoint::read_with_majority;
use crate::ctl::client::{Client, in_parallel};
use crate::ctl::failure::{EXIT_ERROR, Failure, Outcome};
use crate::ctl::output::{Format, Printer, size};
use crate::ctl::terminal::{print, print_line};
use crate::metrics::Metrics;

/// Share of the quota or of the memory budget above which there is a warning.
const FULL_SHARE: f64 = 0.8;
/// Mean time of a sync above which there is a warning.
const SLOW_SYNC_SECONDS: f64 = 0.1;

#[derive(Args)]
pub(crate) struct Explain {
    /// All members of the cluster
    #[arg(long)]
    cluster: bool,
}

struct Facts {
    status: Outcome<StatusResponse>,
    /// Empty if the member does not list them.
    members: Vec<Member>,
    metrics: Metrics,
    /// Failed checks of `/readyz` and `/health`, and errors in the status.
    complaints: Vec<String>,
}

#[derive(serde::Serialize)]
struct Finding {
    fact: String,
    advice: String,
}

struct Report {
    endpoint: String,
    /// Reasons why the member is not ready.
    problems: Vec<Finding>,
    warnings: Vec<Finding>,
}

impl Explain {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let reports = in_parallel(&mut client.split(self.cluster)?, Report::of);
        match out.format {
            Format::Simple => print(reports.iter().map(Report::text).collect::<String>())?,
            Format::Json => print_line(
                reports
                    .iter()
                    .map(Report::json)
                    .collect::<Value>()
                    .to_string(),
            )?,
            _ => return Err(out.unsupported()),
        }
        if reports.iter().any(|report| !report.problems.is_empty()) {
            return Err(Failure::Silent(EXIT_ERROR));
        }
        Ok(())
    }
}

impl Report {
    fn of(member: &mut Client) -> Report {
        let (problems, warnings) = match Facts::gather(member) {
            Ok(facts) => (facts.problems(), facts.warnings()),
            Err(error) => (vec![no_connection(&error)], Vec::new()),
        };
        Report {
            endpoint: member.endpoint().to_owned(),
            problems,
            warnings,
        }
    }

    fn text(&self) -> String {
        let verdict = if self.problems.is_empty() {
            "ready"
        } else {
            "not ready"
        };
        let mut text = format!("{} is {verdict}\n", self.endpoint);
        for (kind, findings) in [("problem", &self.problems), ("warning", &self.warnings)] {
            for Finding { fact, advice } in findings {
                text += &format!("  {kind}: {}\n    {}\n", shown(fact), shown(advice));
            }
        }
        text
    }

    fn json(&self) -> Value {
        json!({
            "endpoint": self.endpoint,
            "ready": self.problems.is_empty(),
            "problems": self.problems,
            "warnings": self.warnings,
        })
    }
}

impl Facts {
    fn gather(member: &mut Client) -> Result<Facts, ClientError> {
        member.connect(member.deadline())?;
        let mut facts = Facts {
            status: member.call(&StatusRequest {}),
            members: Vec::new(),
            metrics: member.metrics(),
            complaints: Vec::new(),
        };
        if let Ok(status) = &facts.status {
            facts.complaints.extend(status.errors.iter().cloned());
            let list = member.call(&MemberListRequest {
                linearizable: false,
            });
            facts.members = list.map(|list| list.members).unwrap_or_default();
        }
        // Without a leader the checks would only wait for their deadline.
        if facts.lacks_leader() {
            return Ok(facts);
        }
        if facts.has_pages() {
            let complaints = ["/readyz", "/health"].map(|path| complaint(member, path));
            facts.complaints.extend(complaints.into_iter().flatten());
        } else if let Err(failure) = read_with_majority(member)
            && !failure.is(AuthError::UserEmpty)
        {
            facts.complaints.push(format!("a read fails: {failure}"));
        }
        Ok(facts)
    }

    /// Returns false for a port that has only gRPC, because of `--listen-client-http-urls`.
    fn has_pages(&self) -> bool {
        self.metrics.sum("etcd_server_id").is_some()
    }

    fn problems(&self) -> Vec<Finding> {
        let mentions = |word| {
            self.complaints
                .iter()
                .any(|complaint| complaint.contains(word))
        };
        let mut found = Vec::new();
        if self.lacks_leader() {
            found.push(self.no_leader());
        }
        let memory = self
            .metrics
            .highest_ratio("kontiki_memory_used_bytes", "kontiki_memory_budget_bytes");
        let has_rejected = self.metrics.sum("kontiki_memory_rejected_writes_total") > Some(0.0);
        if mentions("NOSPACE")
            && has_rejected
            && memory.is_some_and(|(used, budget)| used > FULL_SHARE * budget)
        {
            found.push(finding(
                "its memory budget is exhausted, so writes that need space are refused with NOSPACE",
                "Delete keys and run `compaction`, or raise --memory-budget-bytes. If `alarm list` still shows the \
                 alarm then, run `alarm disarm`.",
            ));
        } else if mentions("NOSPACE") {
            found.push(finding(
                "the alarm NOSPACE is raised, so writes that need space are refused",
                "Delete keys and run `compaction`, or give the members more quota, memory or disk. \
                 Then run `alarm disarm`.",
            ));
        }
        if mentions("CORRUPT") {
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
        if mentions("cannot vote yet") {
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
        found
    }

    fn warnings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        if let Err(failure) = &self.status {
            found.push(finding(
                format!("its status is unknown: {failure}"),
                "If authentication is on, check --user. A login needs a leader.",
            ));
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
        let pair = |first, second| self.metrics.highest_ratio(first, second);
        for (flag, sizes) in [
            (
                "--quota-backend-bytes",
                pair(
                    "etcd_mvcc_db_total_size_in_bytes",
                    "etcd_server_quota_backend_bytes",
                ),
            ),
            (
                "--memory-budget-bytes",
                pair("kontiki_memory_used_bytes", "kontiki_memory_budget_bytes"),
            ),
        ] {
            if let Some((used, limit)) = sizes
                && limit > 0.0
                && used > FULL_SHARE * limit
            {
                found.push(finding(
                    format!(
                        "it uses {} of the {} of {flag}",
                        size(used as i64),
                        size(limit as i64)
                    ),
                    "Delete keys and run `compaction`, or raise the flag.",
                ));
            }
        }
        if let Some(count) = self.metrics.sum("kontiki_calls_overloaded_total")
            && count > 0.0
        {
            found.push(finding(
                format!("it has rejected {count} calls with `too many requests` since its start"),
                "Its log names the queue or the share of memory that was full. Find the client that sends too much or \
                 reads slowly, or raise --memory-budget-bytes.",
            ));
        }
        let syncs = pair(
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

    fn lacks_leader(&self) -> bool {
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
    fn reaches(&self, member: &Member) -> bool {
        let own = self.status.as_ref().ok().and_then(|status| status.header);
        let label = format!("Remote=\"{:x}\"", member.id);
        own.is_some_and(|header| header.member_id == member.id)
            || !self.has_pages()
            || self
                .metrics
                .series("etcd_network_active_peers")
                .any(|(labels, count)| labels.contains(&label) && count > 0.0)
    }
}

fn finding(fact: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding {
        fact: fact.into(),
        advice: advice.into(),
    }
}

/// Returns the reason why a page reports no success.
fn complaint(member: &Client, path: &str) -> Option<String> {
    let reason = match member.page(path) {
        Ok((true, _)) => return None,
        Ok((false, body)) => body
            .trim()
            .lines()
            .filter(|line| !line.starts_with("[+]"))
            .collect::<Vec<_>>()
            .join("; "),
        Err(failure) => failure.to_string(),
    };
    Some(format!("{path}: {reason}"))
}

fn no_connection(error: &ClientError) -> Finding {
    let kind = match error {
        ClientError::Io(error) => error.kind(),
        ClientError::Late => ErrorKind::TimedOut,
        _ => ErrorKind::Other,
    };
    let advice = match kind {
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => {
            "Start the member, or compare the endpoint with its --listen-client-urls. \
             If it has ended, its last log line says why."
        }
        ErrorKind::TimedOut => {
            "The member is starting or hung, or the network drops packets. Read its log."
        }
        _ => {
            "Check that the endpoint is a client port, its scheme, and for https --cacert, --cert and --key."
        }
    };
    finding(format!("there is no connection: {error}"), advice)
}
