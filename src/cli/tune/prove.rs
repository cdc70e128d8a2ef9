//! The failover sweep of `kontiki-load`, at the timeouts in force and around the advised timeout.
//!
//! Its leaders are frozen. A killed leader closes its connections and is replaced at once, whatever the timeout is.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_client::advice::conclusion::Present;
use kontiki_engine::base::advice::{Advice, ELECTION_MS_MAX};
use kontiki_engine::base::timeouts::TimeoutSource;

use super::Error;
use crate::connect::flags::{Flags, Format};
use crate::terminal::output::print_error;

const LOAD_TOOL: &str = "kontiki-load";
const ELECTION_MS_DEFAULT: u64 = 1_000;

#[derive(clap::Args)]
#[command(next_help_heading = "Experiment")]
pub(super) struct Experiment {
    /// Measure failovers at the timeouts in force and around the advice: on the cluster itself with --ssh or
    /// --fault-command, otherwise with three temporary members on this machine.
    #[arg(long)]
    prove: bool,
    /// Freeze the cluster's leaders through ssh and systemctl. The value is the command, as in --ssh='ssh -l admin'.
    #[arg(long, group = "fault", requires = "prove", value_name = "COMMAND", num_args = 0..=1, default_missing_value = "ssh")]
    ssh: Option<String>,
    /// Fail the cluster's leaders with this shell command, which gets $FAULT_MEMBER, $FAULT_HOST and $FAULT_PORT.
    #[arg(long, group = "fault", requires_all = ["prove", "heal_command"], value_name = "COMMAND")]
    fault_command: Option<String>,
    /// Shell command that ends that fault.
    #[arg(
        long,
        requires = "fault_command",
        conflicts_with = "ssh",
        value_name = "COMMAND"
    )]
    heal_command: Option<String>,
    /// Do not ask before the first fault.
    #[arg(long, requires = "fault")]
    yes: bool,
    /// Directory for the report and the data of temporary members, on a disk.
    #[arg(
        long,
        requires = "prove",
        value_name = "DIRECTORY",
        default_value = "kontiki-tune"
    )]
    out: PathBuf,
    /// Failovers for each timeout.
    #[arg(long, requires = "prove", default_value_t = 20)]
    trials: u32,
    /// Time to count needless elections for each timeout, once idle and once under load.
    #[arg(long, requires = "prove", default_value_t = 30)]
    seconds: u32,
    /// Path of kontiki-load, unless it is beside this program or in PATH.
    #[arg(long, requires = "prove", value_name = "PROGRAM")]
    load: Option<PathBuf>,
}

impl Experiment {
    /// Runs the sweep, if `--prove` asks for it. Returns its conclusion, which needs the `present` timeouts.
    pub(super) fn run(
        self,
        present: Option<&Present>,
        advice: &Advice,
        flags: &Flags,
    ) -> Result<Option<String>, Error> {
        if !self.prove {
            return Ok(None);
        }
        let server = std::env::current_exe().map_err(Error::NoLoadTool)?;
        let beside = Some(server.with_file_name(LOAD_TOOL)).filter(|path| path.exists());
        let mut command = Command::new(self.load.or(beside).unwrap_or(LOAD_TOOL.into()));
        if flags.write_out == Format::Json {
            command.stdout(std::io::stderr());
        }
        command.args(["failover", "--sweep"]);
        command.args(self.fault_command.is_none().then_some("--fault=stop"));
        let is_on_cluster = self.ssh.is_some() || self.fault_command.is_some();
        // Temporary members have no lease reads. Their sweep would choose a timeout that the cluster overrides.
        let present =
            present.filter(|present| is_on_cluster || !present.is(TimeoutSource::LeaseReads));
        if is_on_cluster {
            flags.export(&mut command)?;
            for (name, value) in [
                ("ssh", self.ssh),
                ("fault-command", self.fault_command),
                ("heal-command", self.heal_command),
            ] {
                command.args(value.map(|value| format!("--{name}={value}")));
            }
            command
                .args(["--ends-with-parent", "--present"])
                .args(self.yes.then_some("--yes"));
        } else {
            print_error(
                "\nThe experiment uses the CPUs, disk and loopback of this machine. To test the cluster's network, add --ssh.",
            );
            command.args(["--kontiki".into(), server]);
            command.args(["--data-dir".into(), self.out.join("data")]);
            command.args(
                present.map(|present| match present.is(TimeoutSource::Adaptive) {
                    true => "--present".to_owned(),
                    false => format!(
                        "--present={}ms,{}ms",
                        present.heartbeat_ms, present.election_ms
                    ),
                }),
            );
        }
        let status = command
            .arg(format!("--advice={}ms", advice.election_ms))
            .arg(format!("--heartbeats={}ms", advice.heartbeat_ms))
            .args(timeouts_ms(advice).map(|ms| format!("--elections={ms}ms")))
            .arg(format!("--trials={}", self.trials))
            .arg(format!("--quiet-phase={}s", self.seconds))
            .arg(format!("--loaded-phase={}s", self.seconds))
            .args(["--out".into(), self.out.clone()])
            .status()
            .map_err(Error::NoLoadTool)?;
        if !status.success() {
            return Err(Error::Experiment(status));
        }
        let file = self.out.join("raw.json");
        present
            .map(|_| read_conclusion(&file).ok_or(Error::NoConclusion(file)))
            .transpose()
    }
}

fn read_conclusion(file: &Path) -> Option<String> {
    let result: serde_json::Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    Some(result["conclusion"].as_str()?.to_owned())
}

/// Returns the advised timeout, its half, its double and the default, as far as they are valid.
fn timeouts_ms(advice: &Advice) -> impl Iterator<Item = u64> {
    let advised = advice.election_ms;
    BTreeSet::from([advised / 2, advised, advised * 2, ELECTION_MS_DEFAULT])
        .into_iter()
        .filter(move |ms| (advised / 2..=ELECTION_MS_MAX).contains(ms))
}
