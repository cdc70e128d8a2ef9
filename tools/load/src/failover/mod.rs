//! Failover: the time until a put is acknowledged again after the leader or another member fails, with checks for lost
//! writes and stale reads.
//!
//! A trial causes a fault under load, waits until the cluster serves, ends the fault, and checks every response.
//! Optionally a mixed load is recorded beside all trials, and its whole history is checked. Must never mistake the
//! timeout of a client for that of the cluster: see `stream`. Runs on the calling thread; probe, load and proxies have
//! threads of their own.

mod check;
mod clients;
mod conclusion;
mod follower_puts;
mod history;
mod opening;
mod outcome;
mod probe;
mod read_back;
mod report;
mod running;
mod stream;
mod subject;
mod sweep;
mod trial;
mod upgrade;
mod victim;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::{Args as _, FromArgMatches as _};
use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterOptions, Timing};
use crate::connect::ConnectFlags;
use crate::experiment::{Experiment, Setup};
use crate::flags::{Failure, at_least, duration, within};
use crate::progress::Progress;
use crate::report::Facts;
use crate::run::whole_ns;

pub use clients::ClientView;
pub use follower_puts::{FollowerPut, MOMENTS_MS};
pub use history::History;
pub use outcome::{Cell, Failovers, Trial};
pub use running::{Restore, Running};
pub use upgrade::Change;

use subject::Source;
use trial::Trials;
use victim::Victim;

/// Prefix of all keys of trials.
const PREFIX: &str = "kontiki-load/failover/";
/// Limit of trials in one run, or in one cell of a sweep.
const TRIALS_MAX: u32 = 10_000;
/// Limit of cells in a sweep.
const CELLS_MAX: usize = 400;
/// Limit of values, because they are all read back in pages.
const VALUE_BYTES_MAX: usize = 4_096;
/// Limit of described violations. Further ones are only counted.
const EXAMPLES_MAX: usize = 10;

/// Fault of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// SIGKILL: the connections of the member close at once.
    #[default]
    Kill,
    /// SIGSTOP: the member keeps its connections, and does not respond.
    Stop,
    /// Lost traffic with the other members. Clients still reach the member.
    Isolate,
    /// SIGTERM: a planned stop, before which the member may hand over.
    Terminate,
    /// The command of `--fault-command`.
    #[value(skip)]
    Command,
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill",
            Fault::Stop => "stop",
            Fault::Isolate => "isolate",
            Fault::Terminate => "terminate",
            Fault::Command => "command",
        }
    }
}

/// Command line of `kontiki-load failover`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    mut_arg("heartbeat", |heartbeat| heartbeat.conflicts_with("sweep")),
    mut_arg("election", |election| election.conflicts_with("sweep"))
)]
pub struct Spec {
    /// Faults, used in turn.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill")]
    fault: Vec<Fault>,
    /// Member that fails.
    #[arg(long, value_enum, default_value = "leader")]
    victim: Victim,
    /// Number of trials; with --sweep, for each pair of settings [default: 10; with --upgrade-to as many as it takes].
    #[arg(long)]
    trials: Option<u32>,
    /// Tests a rolling upgrade to this newer build. Upgrades all members but one and downgrades them again, three times,
    /// and then upgrades all. Needs --fault kill, terminate, or both.
    #[arg(long, value_name = "PATH", conflicts_with = "sweep")]
    upgrade_to: Option<PathBuf>,
    /// Sends puts through each surviving member 0, 5, 20 and 100 ms after the leader was killed, and reports their
    /// response times. A trial then takes up to 15 s longer.
    #[arg(long)]
    follower_puts: bool,
    /// Interval of probes at each endpoint, which is the resolution of all times.
    #[arg(long, value_parser = duration, default_value = "5ms")]
    interval: Duration,
    /// Time limit of one operation.
    #[arg(long, value_parser = duration, default_value = "2s")]
    timeout: Duration,
    /// Puts in flight beside the probes [default: 16; with --history or on a running cluster 0].
    #[arg(long)]
    in_flight: Option<usize>,
    /// Time under load before each fault. The actual time is random, up to twice as long.
    #[arg(long, value_parser = duration, default_value = "1s")]
    before: Duration,
    /// Time under load between the recovery and the end of the fault.
    #[arg(long, value_parser = duration, default_value = "1s")]
    after: Duration,
    /// Longest time until an acknowledged put. After it a trial has failed.
    #[arg(long, value_parser = duration, default_value = "30s")]
    recovery_max: Duration,
    /// Records a load of puts, reads, swaps and deletions beside the trials in this directory, with the operations of
    /// the trials. At the end the whole history is checked as by `kontiki-load check`.
    #[arg(
        long,
        value_name = "DIRECTORY",
        conflicts_with = "sweep",
        help_heading = "History"
    )]
    history: Option<PathBuf>,
    /// Operations in flight of the recorded load.
    #[arg(long, default_value_t = 6, help_heading = "History")]
    history_in_flight: usize,
    /// Number of keys of the recorded load. With few keys, operations conflict more often.
    #[arg(long, default_value_t = 300, help_heading = "History")]
    history_keys: u64,
    /// Runs the trials for each pair of --heartbeats and --elections, and counts spurious elections.
    #[arg(long, help_heading = "Sweep")]
    sweep: bool,
    /// Heartbeat intervals of a sweep.
    #[arg(long, value_parser = duration, value_delimiter = ',', default_value = "10ms,25ms,50ms,100ms", help_heading = "Sweep")]
    heartbeats: Vec<Duration>,
    /// Election timeouts of a sweep.
    #[arg(long, value_parser = duration, value_delimiter = ',', default_value = "100ms,250ms,500ms,1s", help_heading = "Sweep")]
    elections: Vec<Duration>,
    /// Time for counting elections without load.
    #[arg(long, value_parser = duration, default_value = "10s", help_heading = "Sweep")]
    quiet_phase: Duration,
    /// Time for counting elections under load.
    #[arg(long, value_parser = duration, default_value = "10s", help_heading = "Sweep")]
    loaded_phase: Duration,
    /// Election timeout that the report marks as the advice.
    #[arg(long, value_parser = duration, requires = "sweep", help_heading = "Sweep")]
    advice: Option<Duration>,
    /// Measures Kontiki's timeouts in force first, and concludes whether to keep them. Temporary members get this
    /// heartbeat interval and election timeout, or else their defaults.
    #[arg(long, value_name = "HEARTBEAT,ELECTION", value_parser = duration, value_delimiter = ',', num_args = 0..=1, requires = "sweep", help_heading = "Sweep")]
    present: Option<Vec<Duration>>,
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    timing: Timing,
    #[command(flatten)]
    running: running::RunningFlags,
}

impl Spec {
    /// Returns the plan that kills the leader of a deployed cluster once, and freezes it once. It asks no question.
    pub(crate) fn of_deployed(
        connect: ConnectFlags,
        ssh: &str,
        destinations: BTreeMap<String, String>,
    ) -> Spec {
        let command = Spec::augment_args(clap::Command::new("failover").no_binary_name(true));
        let words = [
            "--fault=kill,stop",
            "--trials=2",
            "--yes",
            &format!("--ssh={ssh}"),
        ];
        let matches = command.try_get_matches_from(words);
        let spec = matches.and_then(|matches| Spec::from_arg_matches(&matches));
        let mut spec = spec.expect("these flags are valid");
        (spec.running.connect, spec.running.faults.destinations) = (connect, destinations);
        spec
    }

    /// Returns the most puts that the probes send to one member.
    pub(crate) fn puts_max(&self) -> u64 {
        let trial = 2 * self.before + 2 * self.recovery_max + self.after;
        (self.trials() * trial).div_duration_f64(self.interval) as u64
    }

    /// Returns whether the trials are for a running cluster. Variables alone never decide that.
    pub(crate) fn has_running_cluster(&self) -> bool {
        let faults = &self.running.faults;
        faults.ssh.is_some() || faults.fault_command.is_some()
    }

    fn faults(&self) -> &[Fault] {
        match self.running.faults.fault_command {
            Some(_) => &[Fault::Command],
            None => &self.fault,
        }
    }

    /// Checks the flags that apply to any cluster.
    fn check(&self) -> Result<(), Failure> {
        within("--trials", self.trials(), 1..=TRIALS_MAX)?;
        within("--value-size", self.setup.value_size, 0..=VALUE_BYTES_MAX)?;
        within("--in-flight", self.in_flight(), 0..=10_000)?;
        within("--history-in-flight", self.history_in_flight, 1..=10_000)?;
        within("--history-keys", self.history_keys, 1..=1_000_000)?;
        at_least("--interval", self.interval, Duration::from_millis(1))?;
        let kills_leaders = self.faults().contains(&Fault::Kill) && self.victim != Victim::Follower;
        if self.follower_puts && !kills_leaders {
            return Err(
                "--follower-puts needs --fault kill, and a --victim that can be the leader".into(),
            );
        }
        match self.present.as_deref() {
            None | Some([]) => {}
            Some([_, _]) if !self.has_running_cluster() => {}
            Some(_) => {
                return Err(
                    "--present takes two times such as 100ms,1s, and none for a running cluster"
                        .into(),
                );
            }
        }
        if self.sweep && self.heartbeats.len() * self.elections.len() > CELLS_MAX {
            return Err(format!("a sweep has at most {CELLS_MAX} pairs of settings").into());
        }
        Ok(())
    }

    fn run_on(
        &self,
        source: Source<'_>,
        found: &mut Failovers,
        stop: &AtomicBool,
    ) -> Result<(), Failure> {
        found.recovery_max_ns = whole_ns(self.recovery_max);
        found.advice_ms = self.advice.map(|time| time.as_millis() as u64);
        if self.sweep {
            return sweep::sweep(self, source, found, stop);
        }
        let mut progress = Progress::start(self.setup.quiet);
        progress.plan(self.trials(), self.trial_time());
        let replacements = match source {
            Source::Local(options) => trial::replacements(self, options)?,
            Source::Running(_) => Vec::new(),
        };
        let settings = self.timing.settings();
        let mut trials = Trials::new(self, source.open(settings)??, &mut progress, stop);
        trials.replacements = replacements;
        let cell = found.cells.push_mut(Cell::of(settings));
        match &self.history {
            None => trials.run(&mut cell.trials),
            Some(directory) => history::run_recorded(trials, directory, cell),
        }
    }

    fn trials(&self) -> u32 {
        self.trials.unwrap_or_else(|| match self.upgrade_to {
            None => 10,
            Some(_) => upgrade::changes(self.setup.servers.members).len() as u32,
        })
    }

    /// Returns the mean time of a trial under load, without its failover.
    fn trial_time(&self) -> Duration {
        self.before * 3 / 2 + self.after
    }

    /// Returns the puts in flight beside the probes. The load of a recorded history replaces them. On a running
    /// cluster their keys could exhaust the quota.
    fn in_flight(&self) -> usize {
        self.in_flight
            .unwrap_or(if self.history.is_some() || self.has_running_cluster() {
                0
            } else {
                16
            })
    }
}

impl Experiment for Spec {
    type Found = Failovers;

    fn setup(&self) -> &Setup {
        &self.setup
    }

    fn cluster(&self) -> Result<ClusterOptions, Failure> {
        if self.running.connect.names_cluster() {
            return Err("--endpoints needs a way to fail members: give --ssh, or --fault-command and --heal-command".into());
        }
        let mut options = self.setup.cluster()?;
        self.check()?;
        let ends_members = |fault: &Fault| matches!(fault, Fault::Kill | Fault::Terminate);
        if self.upgrade_to.is_some() && !self.fault.iter().all(ends_members) {
            return Err("--upgrade-to needs --fault kill, terminate, or both".into());
        }
        if self.upgrade_to.as_ref() == Some(&options.program.path) {
            return Err("--upgrade-to names the program that the cluster starts with".into());
        }
        options.settings = self.timing.settings();
        options.proxied = self.fault.contains(&Fault::Isolate);
        Ok(options)
    }

    fn run(
        &self,
        options: &ClusterOptions,
        _: Option<&Path>,
        found: &mut Failovers,
        stop: &Arc<AtomicBool>,
    ) -> Result<(), Failure> {
        self.run_on(Source::Local(options), found, stop)
    }

    fn describe(&self, _: &Failovers, parameters: &mut Facts) {
        let ms = |time: Duration| format!("{} ms", time.as_secs_f64() * 1e3);
        let [quiet, loaded] = [self.quiet_phase, self.loaded_phase].map(ms);
        let timing = match self.sweep {
            true => format!(
                "of each cell; elections counted for {quiet} without load and {loaded} under load"
            ),
            false if self.has_running_cluster() && self.timing.settings().is_none() => {
                "those of the cluster".to_owned()
            }
            false => self.timing.describe(),
        };
        parameters.add("heartbeat interval, election timeout", timing);
        parameters.add("between probes of one endpoint", ms(self.interval));
        parameters.add("timeout of one operation", ms(self.timeout));
        parameters.add("puts in flight beside the probes", self.in_flight());
        parameters.add("value size", format!("{} B", self.setup.value_size));
        let before = format!("{} to {}", ms(self.before), ms(self.before * 2));
        parameters.add("load before each fault", before);
        parameters.add("failed member", self.victim.name());
        let newer = self.upgrade_to.clone().unwrap_or_default();
        parameters.add("upgraded to", newer.display());
        let (keys, in_flight) = (self.history_keys, self.history_in_flight);
        let recorded = match self.history {
            None => String::new(),
            Some(_) => format!(
                "puts, reads, swaps, deletions and ranges of {keys} keys, {in_flight} in flight"
            ),
        };
        parameters.add("recorded beside the trials", recorded);
    }
}
