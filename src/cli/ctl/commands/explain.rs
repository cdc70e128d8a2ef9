//! `explain`: why a member is not ready, and what to do.
//!
//! Asks only for facts that a member knows without a majority. So the alarms come from its status and its pages, and
//! its peers from its metrics and from a connection to each.

use std::io::ErrorKind;

use clap::Args;
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use kontiki_node::client::{Client, ClientError, in_parallel, shown};
use kontiki_node::observe::advice::findings::{Facts, Finding, finding};
use kontiki_node::observe::advice::metrics::Metrics;
use serde_json::{Value, json};

use super::endpoint::read_with_majority;
use crate::ctl::output::{Format, Printer};
use crate::terminal::failure::{EXIT_ERROR, Failure, Outcome};
use crate::terminal::{print, print_line};

#[derive(Args)]
pub(crate) struct Explain {
    /// All members of the cluster
    #[arg(long)]
    cluster: bool,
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
        let (problems, warnings) = match gather(member) {
            Ok(facts) => {
                let mut warnings = facts.warnings();
                warnings.extend(silent_peers(member, &facts));
                (facts.problems(), warnings)
            }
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

fn gather(member: &mut Client) -> Result<Facts, ClientError> {
    member.connect(member.deadline())?;
    let mut facts = Facts {
        status: member
            .call(&StatusRequest {})
            .map_err(|failure| failure.to_string()),
        members: Vec::new(),
        metrics: Metrics(member.metrics()),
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
    let header = facts.status.as_ref().ok().and_then(|status| status.header);
    let own = header.unwrap_or_default().member_id;
    let peers = facts.members.iter().filter(|peer| peer.id != own);
    let check = |peer: &Member| {
        let mut client = Client::new(member.settings.clone(), peer.client_ur_ls.get(..1)?).ok()?;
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
