//! `member` and `move-leader`.

use clap::{Args, Subcommand};
use kontiki_client::Client;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_node::config::Url;

use super::endpoint::{is_leader, probe};
use crate::ctl::output::{Format, Printer, Table};
use crate::ctl::quoting::quote;
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print;

#[derive(Subcommand)]
pub(crate) enum Member {
    /// Add a member, and print the variables to start it with
    Add {
        name: String,
        /// URLs of the member for its peers, separated by commas
        #[arg(long)]
        peer_urls: String,
        /// Add it without a vote
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member
    Remove {
        #[arg(value_parser = member_id)]
        id: u64,
    },
    /// Change the peer URLs of a member
    Update {
        #[arg(value_parser = member_id)]
        id: u64,
        /// URLs of the member for its peers, separated by commas
        #[arg(long)]
        peer_urls: String,
    },
    /// Give a learner its vote
    Promote {
        #[arg(value_parser = member_id)]
        id: u64,
    },
    /// Print all members
    List {
        /// Linearizable, or serializable: from the state of one member
        #[arg(long, default_value = "l", value_parser = ["l", "s"])]
        consistency: String,
    },
}

#[derive(Args)]
pub(crate) struct MoveLeader {
    /// Id of the next leader. The current leader must be among the endpoints
    #[arg(value_parser = member_id)]
    id: u64,
}

impl Member {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        match self {
            Member::Add {
                name,
                peer_urls,
                learner,
            } => {
                let response = client.call(&pb::MemberAddRequest {
                    peer_ur_ls: urls(&peer_urls)?,
                    is_learner: learner,
                })?;
                out.show(&response, added_text(&response, &name))
            }
            Member::Remove { id } => {
                let response = client.call(&pb::MemberRemoveRequest { id })?;
                out.show(&response, change_text(id, "removed from", response.header))
            }
            Member::Update { id, peer_urls } => {
                let response = client.call(&pb::MemberUpdateRequest {
                    id,
                    peer_ur_ls: urls(&peer_urls)?,
                })?;
                out.show(&response, change_text(id, "updated in", response.header))
            }
            Member::Promote { id } => {
                let response = client.call(&pb::MemberPromoteRequest { id })?;
                out.show(&response, change_text(id, "promoted in", response.header))
            }
            Member::List { consistency } => {
                let response = client.call(&pb::MemberListRequest {
                    linearizable: consistency == "l",
                })?;
                let table = Table::new(
                    "id, status, name, peer addrs, client addrs, is learner",
                    response.members.iter().map(row),
                );
                match out.format {
                    Format::Table => print(table.with_frame()),
                    _ => out.show(&response, table.with_commas()),
                }
            }
        }
    }
}

impl MoveLeader {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let mut failure = Failure::arguments("the leader is not among --endpoints");
        for mut member in client.split(false)? {
            match probe(&mut member) {
                Ok(status) if is_leader(&status) => {
                    let response = member.call(&pb::MoveLeaderRequest { target_id: self.id })?;
                    return out.show(
                        &response,
                        format!(
                            "Leadership transferred from {:x} to {:x}\n",
                            status.leader, self.id
                        ),
                    );
                }
                Ok(_) => {}
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}

fn member_id(text: &str) -> Result<u64, &'static str> {
    u64::from_str_radix(text, 16).map_err(|_| "the id of a member is a hexadecimal number")
}

fn urls(list: &str) -> Outcome<Vec<String>> {
    let checked = |url| match Url::parse_for_clients(url) {
        Ok(url) => Ok(url.to_string()),
        Err(fault) => Err(Failure::error(format!("{fault}: {url}"))),
    };
    list.split(',').map(checked).collect()
}

fn change_text(id: u64, change: &str, header: Option<pb::ResponseHeader>) -> String {
    format!(
        "Member {id:16x} {change} cluster {:16x}\n",
        header.unwrap_or_default().cluster_id
    )
}

fn added_text(response: &pb::MemberAddResponse, name: &str) -> String {
    let added = response.member.clone().unwrap_or_default();
    let mut cluster = Vec::new();
    for member in &response.members {
        let name = if member.id == added.id {
            name
        } else {
            &member.name
        };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    let variables = [
        ("NAME", name),
        ("INITIAL_CLUSTER", &cluster.join(",")),
        ("INITIAL_ADVERTISE_PEER_URLS", &added.peer_ur_ls.join(",")),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ]
    .map(|(name, value)| format!("ETCD_{name}={}\n", quote(value)));
    let change = if added.is_learner {
        "added as learner to"
    } else {
        "added to"
    };
    change_text(added.id, change, response.header) + "\n" + &variables.concat()
}

fn row(member: &pb::Member) -> Vec<String> {
    let status = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}
