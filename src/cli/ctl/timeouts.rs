//! `kontiki timeouts`: shows the timeouts in force, or changes them for the whole cluster.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use kontiki_client::{Client, in_parallel};
use kontiki_engine::base::timeouts::{FixedTimeouts, TimeoutPolicy, TimeoutSource};
use kontiki_engine::shard::event::Refusal;
use kontiki_etcd::api::pb::kontiki::{TimeoutsRequest, TimeoutsResponse};
use kontiki_etcd::api::timeouts;
use serde_json::{Value, json};

use super::output::{Format, Table};
use crate::connect::flags::Flags;
use crate::terminal::failure::{EXIT_ERROR, Failure, Outcome, finish};
use crate::terminal::{print, print_line};

#[derive(Args)]
pub(crate) struct Timeouts {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Subcommand)]
enum Command {
    /// Show the timeouts in force at each endpoint, and their source
    #[command(after_help = "Example:
  kontiki timeouts show --cluster")]
    Show {
        /// Ask all members of the cluster
        #[arg(long)]
        cluster: bool,
    },
    /// Set both timeouts for all members and shards, without a restart
    #[command(after_help = "Example:
  kontiki timeouts set --heartbeat-interval 15 --election-timeout 150")]
    Set {
        /// Milliseconds between two heartbeats
        #[arg(long, value_name = "MS")]
        heartbeat_interval: u64,
        /// Milliseconds without a heartbeat before an election
        #[arg(long, value_name = "MS")]
        election_timeout: u64,
        /// Accept a timeout that is too short for the measured round trips and syncs
        #[arg(long)]
        force: bool,
    },
    /// Let the leader adapt the election timeout, between 250 ms and --election-timeout
    #[command(after_help = "Example:
  kontiki timeouts auto")]
    Auto,
    /// Return to the flags of each member
    #[command(after_help = "Example:
  kontiki timeouts reset")]
    Reset,
}

impl Timeouts {
    pub(crate) fn run(self) -> ExitCode {
        let flags = &self.flags;
        finish(match self.command {
            Command::Show { cluster } => show(flags, cluster),
            Command::Set {
                heartbeat_interval,
                election_timeout,
                force,
            } => FixedTimeouts::new(heartbeat_interval, election_timeout)
                .map_err(Failure::arguments)
                .and_then(|fixed| change(flags, TimeoutPolicy::Fixed(fixed), force)),
            Command::Auto => change(flags, TimeoutPolicy::Auto, false),
            Command::Reset => change(flags, TimeoutPolicy::Flags, false),
        })
    }
}

fn show(flags: &Flags, whole_cluster: bool) -> Outcome {
    let (mut rows, mut objects, mut outcome) = (Vec::new(), Vec::new(), Ok(()));
    for (endpoint, response) in ask_each(&mut flags.client()?, whole_cluster)? {
        let status = match response {
            Ok(status) => status,
            Err(failure) => {
                eprintln!("Error: {endpoint}: {failure}");
                outcome = Err(Failure::Silent(EXIT_ERROR));
                continue;
            }
        };
        let shortest_ms = Some(status.shortest_election_ms).filter(|ms| *ms > 0);
        objects.push(json!({
            "endpoint": endpoint,
            "heartbeat_ms": status.heartbeat_ms,
            "election_ms": status.election_ms,
            "source": status.source,
            "leader_priority": status.leader_priority,
            "shortest_election_ms": shortest_ms,
        }));
        let ms = |ms| format!("{ms} ms");
        rows.push(vec![
            endpoint,
            ms(status.heartbeat_ms),
            ms(status.election_ms),
            status.source,
            status.leader_priority.to_string(),
            shortest_ms.map_or("-".to_owned(), ms),
        ]);
    }
    let table = Table::new(
        "endpoint, heartbeat, election timeout, source, priority, shortest allowed",
        rows,
    )
    .with_names_first();
    match flags.printer().format {
        Format::Simple => print(table.bare())?,
        Format::Table => print(table.with_frame())?,
        Format::Json => print_line(Value::from(objects).to_string())?,
        Format::Fields | Format::Protobuf => return Err(flags.printer().unsupported()),
    }
    outcome
}

/// Commits a policy, and prints it.
pub(crate) fn change(flags: &Flags, policy: TimeoutPolicy, force: bool) -> Outcome {
    commit(flags, policy, force)?;
    print_line(format!("Committed for the whole cluster: {policy}"))
}

/// Commits a policy through the first member that accepts it.
pub(crate) fn commit(flags: &Flags, policy: TimeoutPolicy, force: bool) -> Outcome {
    let mut client = flags.client()?;
    match client.call(&timeouts::request(policy, force)) {
        Err(failure) if failure.is(Refusal::TimeoutTooShort) => return Err(too_short(&mut client)),
        response => response?,
    };
    if let Ok(status) = client.call(&TimeoutsRequest {})
        && status.source == TimeoutSource::LeaseReads.to_string()
    {
        eprintln!(
            "Warning: lease reads keep the election timeout at {} ms. To shorten it, run `kontiki read-mode index`.",
            status.election_ms
        );
    }
    Ok(())
}

fn too_short(client: &mut Client) -> Failure {
    let responses = ask_each(client, true).into_iter().flatten();
    let shortest_ms =
        responses.filter_map(|(_, response)| Some(response.ok()?.shortest_election_ms));
    let remedy = match shortest_ms.max() {
        None | Some(0) => "a longer one".to_owned(),
        Some(ms) => format!("at least {ms} ms"),
    };
    Failure::error(format!(
        "{}: choose {remedy}, or use `kontiki timeouts set --force`",
        Refusal::TimeoutTooShort
    ))
}

fn ask_each(
    client: &mut Client,
    whole_cluster: bool,
) -> Outcome<Vec<(String, Outcome<TimeoutsResponse>)>> {
    let ask = |client: &mut Client| {
        (
            client.endpoint().to_owned(),
            client.call(&TimeoutsRequest {}).map_err(Failure::from),
        )
    };
    Ok(in_parallel(&mut client.split(whole_cluster)?, ask))
}
