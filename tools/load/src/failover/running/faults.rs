//! Faults of a running member: through ssh and systemd, or by the user's commands.
//!
//! Names from the cluster reach a shell only as variables or quoted words.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use kontiki_client::shell::{join, quote};
use kontiki_client::ssh;

use super::Guard;
use crate::failover::Fault;
use crate::flags::Failure;
use crate::run::Reached;

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Running cluster")]
pub(in crate::failover) struct FaultFlags {
    /// Fails members of the running cluster with systemctl, on the host of each endpoint. Needs root or sudo. The value
    /// is the command, as in --ssh='ssh -l admin'.
    #[arg(long, group = "running", value_name = "COMMAND", num_args = 0..=1, default_missing_value = "ssh")]
    pub(in crate::failover) ssh: Option<String>,
    /// Unit of systemd for --ssh.
    #[arg(long, requires = "ssh", default_value = "kontiki")]
    unit: String,
    /// Fails members of the running cluster with this shell command, which gets $FAULT_MEMBER, $FAULT_HOST and
    /// $FAULT_PORT. It must exit once the fault is in effect.
    #[arg(
        long,
        group = "running",
        value_name = "COMMAND",
        requires = "heal_command",
        conflicts_with = "fault"
    )]
    pub(in crate::failover) fault_command: Option<String>,
    /// Shell command that ends that fault, with the same variables.
    #[arg(
        long,
        value_name = "COMMAND",
        requires = "fault_command",
        conflicts_with = "ssh"
    )]
    heal_command: Option<String>,
    /// Destinations for ssh by member name, from an inventory.
    #[arg(skip)]
    pub(in crate::failover) destinations: BTreeMap<String, String>,
}

impl FaultFlags {
    /// Checks that ssh can control the unit of each member.
    pub(super) fn check(&self, members: &[Reached], faults: &[Fault]) -> Result<(), Failure> {
        if self.ssh.is_none() {
            return Ok(());
        }
        for fault in faults {
            self.commands(*fault)?;
        }
        for member in members {
            let host = member.endpoint.host();
            if members
                .iter()
                .filter(|other| other.endpoint.host() == host)
                .count()
                > 1
            {
                let why = "so --ssh cannot tell them apart; use --fault-command";
                return Err(format!("several members are on {host}, {why}").into());
            }
            let arguments = Guard::arguments(&self.systemctl("is-active"), "true", None);
            let checked = self
                .start(member, &arguments)
                .and_then(|mut guard| guard.begin());
            let (unit, remedy) = (
                &self.unit,
                "check --ssh, --unit, and sudo without a password",
            );
            checked
                .map_err(|_| format!("cannot control an active unit {unit} on {host}; {remedy}"))?;
        }
        Ok(())
    }

    /// Prepares a fault that lasts at most `time_max`.
    pub(super) fn prepare(
        &self,
        member: &Reached,
        fault: Fault,
        time_max: Duration,
    ) -> Result<Guard, Failure> {
        let [change, undo] = self.commands(fault)?;
        self.start(member, &Guard::arguments(&change, &undo, Some(time_max)))
    }

    /// Returns the commands that begin and end a fault.
    pub(super) fn commands(&self, fault: Fault) -> Result<[String; 2], Failure> {
        let verbs = match fault {
            Fault::Kill => ["kill --signal=KILL", "start"],
            Fault::Stop => ["kill --signal=STOP", "kill --signal=CONT"],
            Fault::Terminate => ["stop", "start"],
            Fault::Isolate => {
                return Err("--ssh cannot isolate a member; use --fault-command".into());
            }
            Fault::Command => {
                return Ok([&self.fault_command, &self.heal_command]
                    .map(|text| text.clone().expect("each flag requires the other")));
            }
        };
        Ok(verbs.map(|verb| self.systemctl(verb)))
    }

    fn systemctl(&self, verb: &str) -> String {
        format!("systemctl {verb} -- {}", quote(&self.unit))
    }

    fn start(&self, member: &Reached, arguments: &[String]) -> Result<Guard, Failure> {
        let host = member.endpoint.host();
        let mut command = match &self.ssh {
            None => {
                let mut command = Command::new("sh");
                command.args(arguments);
                command
            }
            Some(ssh) => {
                let destination = self.destinations.get(&member.name).map_or(host, |it| it);
                let script = format!("{} sh {}", ssh::AS_ROOT, join(arguments));
                ssh::command(ssh, destination, &script)
            }
        };
        command
            .env("FAULT_MEMBER", &member.name)
            .env("FAULT_HOST", host)
            .env("FAULT_PORT", member.endpoint.port().to_string());
        Guard::start(
            &mut command,
            format!("the fault of member {:?}", member.name),
        )
    }
}
