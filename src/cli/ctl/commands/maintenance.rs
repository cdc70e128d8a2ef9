//! `alarm`, `defrag` and `downgrade`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kontiki_client::{Client, now};
use kontiki_datadir::{directory, identity};
use kontiki_etcd::api::maintenance::DefragmentRequest;
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::alarm_request::AlarmAction;
use kontiki_etcd::api::pb::etcdserverpb::downgrade_request::DowngradeAction;

use crate::ctl::output::{Printer, span};
use crate::terminal::failure::{Failure, Outcome};
use crate::terminal::print_line;

#[derive(Subcommand)]
pub(crate) enum Alarm {
    /// Print the alarms
    List,
    /// Clear all alarms, and print them
    Disarm,
}

#[derive(Args)]
pub(crate) struct Defrag {
    /// All members of the cluster
    #[arg(long)]
    cluster: bool,
    /// Write a checkpoint of the root shard, for tests and measurements. An etcd defragments instead
    #[arg(long, hide = true)]
    checkpoint: bool,
    #[arg(long, hide = true)]
    data_dir: Option<PathBuf>,
}

#[derive(Subcommand)]
pub(crate) enum Downgrade {
    /// Check that the cluster can go to a version
    Validate { version: String },
    /// Begin the downgrade to a version
    Enable { version: String },
    /// End a downgrade that has begun
    Cancel,
}

impl Alarm {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let mut response = client.call(&pb::AlarmRequest::default())?;
        if let Alarm::Disarm = self {
            for pb::AlarmMember { member_id, alarm } in std::mem::take(&mut response).alarms {
                let request = pb::AlarmRequest {
                    action: AlarmAction::Deactivate.into(),
                    member_id,
                    alarm,
                };
                response.alarms.extend(client.call(&request)?.alarms);
            }
        }
        let line = |alarm: &pb::AlarmMember| {
            format!(
                "memberID:{} alarm:{}\n",
                alarm.member_id,
                alarm.alarm().as_str_name()
            )
        };
        out.show(
            &response,
            response.alarms.iter().map(line).collect::<String>(),
        )
    }
}

impl Defrag {
    pub(super) fn run(self, mut client: Client) -> Outcome {
        if let Some(path) = &self.data_dir {
            return defrag_directory(path);
        }
        let mut outcome = Ok(());
        // In turn, because a member of etcd serves nothing meanwhile.
        for mut member in client.split(self.cluster)? {
            let begin = now();
            let response = member.call(&DefragmentRequest {
                writes_checkpoint: self.checkpoint,
            });
            let subject = format!(
                "etcd member[{}]. took {}",
                member.endpoint(),
                span(now().since(begin))
            );
            match response {
                Ok(_) => print_line(format!("Finished defragmenting {subject}"))?,
                Err(failure) => {
                    eprintln!("Failed to defragment {subject}. ({failure})");
                    outcome = Err(Failure::Silent(Failure::from(failure).exit_code()));
                }
            }
        }
        outcome
    }
}

/// Succeeds for the directory of a member, so that a runbook continues. Changes nothing.
pub(super) fn defrag_directory(path: &Path) -> Outcome {
    directory::check_readable(path).map_err(Failure::error)?;
    if !identity::exists(path) {
        return Err(Failure::error(format!(
            "{}: no data of a Kontiki member found. Only etcd's own etcdutl defragments etcd's files",
            path.display()
        )));
    }
    eprintln!(
        "{}: Kontiki's data has no pages to defragment",
        path.display()
    );
    Ok(())
}

impl Downgrade {
    pub(super) fn run(self, mut client: Client, out: Printer) -> Outcome {
        let (action, version) = match self {
            Downgrade::Validate { version } => (DowngradeAction::Validate, version),
            Downgrade::Enable { version } => (DowngradeAction::Enable, version),
            Downgrade::Cancel => (DowngradeAction::Cancel, String::new()),
        };
        let response = client.call(&pb::DowngradeRequest {
            action: action.into(),
            version,
        })?;
        let action = action.as_str_name().to_lowercase();
        out.show(
            &response,
            format!(
                "Downgrade {action} success, cluster version {}\n",
                response.version
            ),
        )
    }
}
