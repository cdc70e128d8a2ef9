//! `endpoint`: asks all endpoints at once, and prints a row for each.

use clap::{Args, Subcommand};
use kontiki_client::{CallError, Client, Request, in_parallel, now};
use kontiki_engine::keyspace::auth::AuthError;
use kontiki_etcd::api::pb::etcdserverpb as pb;

use crate::changes::snapshot::list_shards;
use crate::ctl::output::{Format, Printer, Table, fields, json, reflect, size, span};
use crate::ctl::quoting::quote;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

#[derive(Args)]
pub(crate) struct Endpoint {
    #[command(subcommand)]
    question: Question,
    /// Ask all members of the cluster
    #[arg(long, global = true)]
    cluster: bool,
}

#[derive(Subcommand)]
enum Question {
    /// Check that a linearizable read succeeds, and that there is no alarm
    Health,
    /// Print versions, sizes and the position in the log
    Status,
    /// Print the hash of the history; with shards, a row for each
    Hashkv {
        /// Last revision in the hash; 0 for the newest. With shards, it needs --shard
        #[arg(long, default_value_t)]
        rev: i64,
    },
}

/// Presentation of the responses to one request.
struct Survey<R: Request> {
    /// Name of the response in errors.
    noun: &'static str,
    json_name: &'static str,
    titles: &'static str,
    /// Returns the cells after the endpoint.
    cells: fn(&R::Response) -> Vec<String>,
}

/// Responses of one member. Each has its shard, if the command has gone through several.
type Responses<T> = Vec<(Option<u32>, T)>;

const STATUS: Survey<pb::StatusRequest> = Survey {
    noun: "status",
    json_name: "Status",
    titles: "endpoint, id, version, storage version, db size, in use, percentage not in use, quota, is leader, \
             is learner, raft term, raft index, raft applied index, errors, downgrade target version, downgrade enabled",
    cells: status_cells,
};

const HASH: Survey<pb::HashKvRequest> = Survey {
    noun: "hash",
    json_name: "HashKV",
    titles: "endpoint, hash, hash revision",
    cells: |response| {
        vec![
            response.hash.to_string(),
            response.hash_revision.to_string(),
        ]
    },
};

struct Health {
    endpoint: String,
    took: String,
    /// Empty for a healthy member.
    error: String,
}

impl Endpoint {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let members = &mut client.split(self.cluster)?;
        match self.question {
            Question::Health => show_health(&in_parallel(members, Health::check), out),
            Question::Status => STATUS.run(members, out, |member| {
                Ok(vec![(None, member.call(&pb::StatusRequest {})?)])
            }),
            Question::Hashkv { rev } => HASH.run(members, out, |member| hashes(member, rev)),
        }
    }
}

/// Returns the hash of the named shard, or else of each shard in turn: a member runs only a few hashes at once.
fn hashes(member: &mut Client, revision: i64) -> Outcome<Responses<pb::HashKvResponse>> {
    let request = pb::HashKvRequest { revision };
    let shards = match member.settings.shard {
        None => list_shards(member)?,
        Some(_) => Vec::new(),
    };
    if shards.len() <= 1 {
        return Ok(vec![(None, member.call(&request)?)]);
    }
    if revision > 0 {
        return Err(Failure::arguments(
            "each shard of this cluster has its own revisions: add --shard N to --rev",
        ));
    }
    let hashes = shards.iter().map(|shard| {
        member.settings.shard = Some(shard.id);
        Ok((Some(shard.id), member.call(&request)?))
    });
    hashes.collect()
}

/// Returns the status of a member. Does not wait for a member that is down.
pub(super) fn probe(member: &mut Client) -> Result<pb::StatusResponse, CallError> {
    member.connect(member.deadline())?;
    member.call(&pb::StatusRequest {})
}

/// Makes a linearizable read. As in etcdctl, a missing permission counts as success.
pub(super) fn read_with_majority(member: &mut Client) -> Outcome {
    let request = pb::RangeRequest {
        key: "health".into(),
        ..Default::default()
    };
    match member.call(&request) {
        Err(failure) if !failure.is(AuthError::Denied) => Err(failure.into()),
        _ => Ok(()),
    }
}

pub(super) fn is_leader(status: &pb::StatusResponse) -> bool {
    status.leader == status.header.unwrap_or_default().member_id
}

impl<R: Request> Survey<R> {
    fn run(
        &self,
        members: &mut [Client],
        out: Printer,
        ask: impl Fn(&mut Client) -> Outcome<Responses<R::Response>> + Sync,
    ) -> Outcome {
        let results = in_parallel(members.iter_mut(), ask);
        let (mut rows, mut lines, mut objects) = (Vec::new(), String::new(), Vec::new());
        let (mut outcome, mut shard_title) = (Ok(()), "");
        for (endpoint, result) in members.iter().map(Client::endpoint).zip(results) {
            let responses = result.unwrap_or_else(|failure| {
                eprintln!(
                    "Failed to get the {} of endpoint {endpoint} ({failure})",
                    self.noun
                );
                outcome = Err(Failure::Silent(failure.exit_code()));
                Vec::new()
            });
            for (shard, response) in responses {
                let message = reflect(&response);
                let mut row = [vec![endpoint.to_owned()], (self.cells)(&response)].concat();
                let mut object = vec![
                    ("Endpoint", json::string(endpoint)),
                    (self.json_name, json::response(&message, false)),
                ];
                if let Some(shard) = shard {
                    shard_title = ", shard";
                    row.push(shard.to_string());
                    object.push(("Shard", shard.to_string()));
                    lines += &fields::line("Shard", shard);
                }
                rows.push(row);
                lines.extend(fields::response(&message, out.is_hex, endpoint));
                objects.push(json::object(object));
            }
        }
        out.show_report(
            &Table::new(&[self.titles, shard_title].concat(), rows),
            &lines,
            &json::array(objects.into_iter()),
        )?;
        outcome
    }
}

fn status_cells(status: &pb::StatusResponse) -> Vec<String> {
    let used_percent = status
        .db_size_in_use
        .saturating_mul(100)
        .checked_div(status.db_size);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        format!("{:x}", status.header.unwrap_or_default().member_id),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{}%", 100 - used_percent.unwrap_or(100).max(0)),
        size(status.db_size_quota),
        is_leader(status).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

impl Health {
    fn check(member: &mut Client) -> Health {
        let begin = now();
        let read = read_with_majority(member);
        let took = span(now().since(begin));
        let error = match read {
            Err(failure) => failure.to_string(),
            Ok(()) => match member.call(&pb::AlarmRequest::default()) {
                Ok(response) if response.alarms.is_empty() => String::new(),
                Ok(response) => response
                    .alarms
                    .iter()
                    .fold("Active Alarm(s): ".to_owned(), |text, alarm| {
                        text + alarm.alarm().as_str_name() + " "
                    }),
                Err(_) => "Unable to fetch the alarm list".to_owned(),
            },
        };
        Health {
            endpoint: member.endpoint().to_owned(),
            took,
            error,
        }
    }

    fn row(&self) -> Vec<String> {
        vec![
            self.endpoint.clone(),
            self.error.is_empty().to_string(),
            self.took.clone(),
            self.error.clone(),
        ]
    }

    fn fields(&self) -> String {
        fields::line("Endpoint", quote(&self.endpoint))
            + &fields::line("Health", self.error.is_empty())
            + &fields::line("Took", &self.took)
            + &fields::line("Error", &self.error)
            + "\n"
    }

    fn json(&self) -> String {
        let always = [
            ("endpoint", json::string(&self.endpoint)),
            ("health", self.error.is_empty().to_string()),
            ("took", json::string(&self.took)),
        ];
        let error = (!self.error.is_empty()).then(|| ("error", json::string(&self.error)));
        json::object(always.into_iter().chain(error))
    }
}

fn show_health(all: &[Health], out: Printer) -> Outcome {
    if out.format == Format::Simple {
        for Health {
            endpoint,
            took,
            error,
        } in all
        {
            if error.is_empty() {
                print_line(format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                ))?;
            } else {
                eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            }
        }
    } else {
        let table = Table::new("endpoint, health, took, error", all.iter().map(Health::row));
        let fields: String = all.iter().map(Health::fields).collect();
        out.show_report(&table, &fields, &json::array(all.iter().map(Health::json)))?;
    }
    if all.iter().any(|health| !health.error.is_empty()) {
        return Err(Failure::error("unhealthy cluster"));
    }
    Ok(())
}
