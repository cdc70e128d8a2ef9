//! `alarm`, `defrag` and `downgrade`.

use clap::{Args, Subcommand};
use kontiki_etcd::api::pb::etcdserverpb as pb;
use kontiki_etcd::api::pb::etcdserverpb::alarm_request::AlarmAction;
use kontiki_etcd::api::pb::etcdserverpb::downgrade_request::DowngradeAction;

use crate::ctl::client::{Client, now};
use crate::ctl::failure::{Failure, Outcome};
use crate::ctl::output::{Printer, span};
use crate::ctl::terminal::print_line;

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
    #[arg(long, hide = true)]
    data_dir: Option<String>,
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
        if self.data_dir.is_some() {
            return Err(Failure::unsupported(
                "defrag --data-dir: a data directory of Kontiki has no pages to defragment",
            ));
        }
        let mut outcome = Ok(());
        // In turn, because a member of etcd serves nothing meanwhile.
        for mut member in client.split(self.cluster)? {
            let begin = now();
            let response = member.call(&pb::DefragmentRequest {});
            let subject = format!(
                "etcd member[{}]. took {}",
                member.endpoint(),
                span(now().since(begin))
            );
            match response {
                Ok(_) => print_line(format!("Finished defragmenting {subject}"))?,
                Err(failure) => {
                    eprintln!("Failed to defragment {subject}. ({failure})");
                    outcome = Err(Failure::Silent(failure.exit_code()));
                }
            }
        }
        outcome
    }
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
