//! `explain`: why a member is not ready, why requests were slow, and what to do.
//!
//! Asks only for facts that a member knows without a majority. So the alarms come from its status and its pages, and
//! its peers from its metrics and from a connection to each.

use std::io::ErrorKind;

use clap::Args;
use kontiki_client::advice::findings::{Facts, Finding, finding};
use kontiki_client::advice::survival::{Survival, View};
use kontiki_client::{Client, ClientError, in_parallel, shown};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use kontiki_host::dial::hosts;
use kontiki_stalls::{SECONDS_MAX, STAGES, Summary};
use serde_json::{Value, json};

use super::endpoint::read_with_majority;
use crate::connect::stalls::Recordings;
use crate::ctl::output::{Format, Printer};
use crate::terminal::failure::{EXIT_ERROR, Failure, Outcome};
use crate::terminal::output::print_error;
use crate::terminal::{print, print_line};

/// Rows of each table in the text.
const ROWS_MAX: usize = 6;
const NO_RECORDING: &str = "\nNo recording of slow requests was read: the member is overloaded, is an etcd, or \
                            serves no HTTP on this port.\n";

#[derive(Args)]
pub(crate) struct Explain {
    /// All members of the cluster
    #[arg(long)]
    cluster: bool,
    /// Explain the slow requests of this many past seconds
    #[arg(long, default_value_t = SECONDS_MAX as u16, value_parser = clap::value_parser!(u16).range(1..=SECONDS_MAX as i64))]
    seconds: u16,
}

/// Slow requests and stalls of the whole cluster.
#[derive(serde::Serialize)]
struct Latency {
    seconds: i64,
    #[serde(flatten)]
    summary: Summary,
    unrecorded_members: Vec<String>,
    lacks_member_list: bool,
}

struct Report {
    endpoint: String,
    /// `None` without a connection.
    facts: Option<Facts>,
    /// Reasons why the member is not ready.
    problems: Vec<Finding>,
    warnings: Vec<Finding>,
}

impl Explain {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let (mut members, lacks_member_list) = match client.split(self.cluster) {
            // With authentication, the list needs a login, and a login needs a leader.
            Err(error) if self.cluster => {
                print_error(format!(
                    "Warning: cannot list the members, so only --endpoints are explained: {error}"
                ));
                (client.split(false)?, true)
            }
            members => (members?, false),
        };
        let reports = in_parallel(&mut members, Report::of);
        let connected = members
            .into_iter()
            .zip(&reports)
            .filter(|(_, report)| report.facts.is_some());
        let mut connected: Vec<_> = connected.map(|(member, _)| member).collect();
        let latency = Recordings::fetch(&mut connected, self.seconds.into()).map(Latency::of);
        let risks = risks(&reports);
        match out.format {
            Format::Simple => {
                let latency = match &latency {
                    Some(latency) => latency.text(),
                    None if connected.is_empty() => String::new(),
                    None => NO_RECORDING.to_owned(),
                };
                let mut text: String = reports.iter().map(Report::text).collect();
                if !risks.is_empty() {
                    text += "The cluster depends on single members\n";
                    text += &lines("warning", &risks);
                }
                print(text + &latency)?;
            }
            Format::Json => print_line(
                reports
                    .iter()
                    .map(|report| report.json(&risks, latency.as_ref()))
                    .collect::<Value>()
                    .to_string(),
            )?,
            _ => return Err(out.unsupported()),
        }
        if lacks_member_list || reports.iter().any(|report| !report.problems.is_empty()) {
            return Err(Failure::Silent(EXIT_ERROR));
        }
        Ok(())
    }
}

impl Report {
    fn of(member: &mut Client) -> Report {
        let facts = gather(member);
        let (problems, warnings) = match &facts {
            Ok(facts) => {
                let mut warnings = facts.warnings();
                warnings.extend(silent_peers(member, facts));
                (facts.problems(), warnings)
            }
            Err(error) => (vec![no_connection(error)], Vec::new()),
        };
        Report {
            endpoint: member.endpoint().to_owned(),
            facts: facts.ok(),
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
        format!("{} is {verdict}\n", self.endpoint)
            + &lines("problem", &self.problems)
            + &lines("warning", &self.warnings)
    }

    fn json(&self, risks: &[Finding], latency: Option<&Latency>) -> Value {
        json!({
            "endpoint": self.endpoint,
            "ready": self.problems.is_empty(),
            "problems": self.problems,
            "warnings": self.warnings,
            "cluster_warnings": risks,
            "latency": latency,
        })
    }
}

impl Latency {
    fn of(recordings: Recordings) -> Latency {
        Latency {
            seconds: recordings.seconds,
            summary: recordings.timeline.summary(recordings.now_us),
            unrecorded_members: recordings.missing,
            lacks_member_list: recordings.lacks_member_list,
        }
    }

    fn stages(&self) -> String {
        if self.summary.stages.is_empty() {
            return String::new();
        }
        let names = STAGES.map(|name| format!("{name:>11}")).concat();
        let mut text = format!(
            "\nTime of typical requests inside the members in the last {} s, in us:\n{:13}{names}{:>11}  usual peer\n",
            self.seconds, "", "total"
        );
        for row in &self.summary.stages {
            let cells = row
                .stages_us
                .map(|micros| format!("{micros:11.0}"))
                .concat();
            let peer = shown(row.peer.as_deref().unwrap_or("-"));
            text += &format!(
                "  {:11}{cells}{:11.0}  {peer}\n",
                row.name(),
                row.length_us()
            );
        }
        text
    }

    /// Returns an empty text without requests and stalls.
    fn text(&self) -> String {
        let (seconds, calls, mut text) = (self.seconds, self.summary.calls, self.stages());
        if let Some(advice) = &self.summary.advice {
            let slow = self.summary.slow_calls;
            text += &format!("\nSlowest {slow} of {calls} requests in the last {seconds} s:\n");
            text += "  share     longest  waited for\n";
            for share in self.summary.slowest.iter().take(ROWS_MAX) {
                let (percent, longest_ms) = (share.percent, share.longest_ms);
                text += &format!(
                    "  {percent:3.0} %  {longest_ms:7.1} ms  {}\n",
                    shown(&share.text)
                );
            }
            text += &format!("{}\n", shown(advice));
        }
        for limit in &self.summary.ordering_limits {
            text += &format!(
                "\nThe core that orders requests at {} was saturated for {} s, and that work took {:.0} % of its time.\n\
                 More cores do not raise this limit. Use a faster CPU, or divide the keys into shards.\n",
                shown(&limit.member),
                limit.seconds,
                limit.percent
            );
        }
        if !self.summary.stalls.is_empty() {
            text += &format!(
                "\nLongest stalls in the last {seconds} s, whether or not they delayed a request:\n"
            );
            text += "    age     longest  waited for\n";
        }
        for stall in self.summary.stalls.iter().take(ROWS_MAX) {
            let (age, longest_ms) = (stall.age_seconds, stall.longest_ms);
            text += &format!(
                "  {age:3.0} s  {longest_ms:7.1} ms  {}\n",
                shown(&stall.text)
            );
        }
        if !text.is_empty() && self.lacks_member_list {
            text += "\nOnly the members in --endpoints were read. To find all, ask a voter, \
                     with --user if it has authentication.\n";
        }
        if !text.is_empty() && !self.unrecorded_members.is_empty() {
            let names = shown(&self.unrecorded_members.join(", "));
            text += &format!("\nNo recording of {names}: unreachable from here.\n");
        }
        text
    }
}

fn lines(kind: &str, findings: &[Finding]) -> String {
    let line = |one: &Finding| {
        format!(
            "  {kind}: {}\n    {}\n",
            shown(&one.fact),
            shown(&one.advice)
        )
    };
    findings.iter().map(line).collect()
}

/// Returns the losses that would stop a cluster which still has a leader.
fn risks(reports: &[Report]) -> Vec<Finding> {
    let all = reports.iter().filter_map(|report| report.facts.as_ref());
    let views = Vec::from_iter(all.clone().filter_map(|facts| {
        Some(View {
            id: facts.own_id()?,
            metrics: &facts.metrics,
            serves: facts.serves(),
        })
    }));
    let serving = all
        .clone()
        .find(|facts| facts.serves() && !facts.members.is_empty());
    serving.map_or_else(Vec::new, |facts| {
        Survival::new(&facts.members, &views).risks(&[])
    })
}

fn gather(member: &mut Client) -> Result<Facts, ClientError> {
    member.connect(member.deadline())?;
    let mut facts = Facts {
        status: member
            .call(&StatusRequest {})
            .map_err(|failure| failure.to_string()),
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

/// Finds the peers that are frozen. Their kernel keeps their connections open, so the member counts them as connected.
///
/// Any other error proves nothing, because the client URLs may be for another network.
fn silent_peers(member: &Client, facts: &Facts) -> Vec<Finding> {
    let own = facts.own_id();
    let peers = facts.members.iter().filter(|peer| Some(peer.id) != own);
    let check = |peer: &Member| {
        let mut client = member.for_endpoints(peer.client_ur_ls.get(..1)?).ok()?;
        let is_silent = matches!(client.connect(client.deadline()), Err(ClientError::Late));
        let (name, url) = (&peer.name, client.endpoint());
        is_silent.then(|| finding(
            format!("member {name} at {url} accepts connections but does not respond"),
            "It is frozen, overloaded or starting. Read its log, and stop no other member until it is ready.",
        ))
    };
    in_parallel(peers, check).into_iter().flatten().collect()
}

/// Returns the reason why a page reports no success.
fn complaint(member: &Client, path: &str) -> Option<String> {
    let reason = match member.page(path) {
        Ok((status, _)) if status.is_success() => return None,
        Ok((_, body)) => body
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
        _ if matches!(error, ClientError::Io(error) if hosts::has_timed_out(error)) => {
            "The member was not tried. Name it by its address to see how it is."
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
