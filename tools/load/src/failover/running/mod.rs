//! Failovers of a cluster that this program has not started.
//!
//! Must never change the cluster before the user agrees, nor without a [`Guard`] that undoes the change. Must never fail
//! a member unless all voters serve.

mod faults;
mod guard;
mod restore;
mod timeouts;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kontiki_harness::messages::pb::kontiki::TimeoutPolicy;
use prost::Message;
use rustix::process::{Signal, set_parent_process_death_signal};

use super::probe::Probed;
use super::subject::Source;
use super::{Failovers, Fault, Spec, sweep};
use crate::cluster::{self, ClusterStatus, MemberStatus};
use crate::connect::ConnectFlags;
use crate::experiment::{Found as _, Outcome};
use crate::flags::{Failure, confirm};
use crate::output::note;
use crate::report::number::counted;
use crate::run::{Gauge, Reached, Survey};
use crate::wire::{Access, CallError, Method};
use crate::workload::{PrefixLoad, messages};

pub(crate) use guard::Guard;
pub use restore::Restore;

const CALL_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time by which a fault may outlast its trial before it heals by itself.
const FAULT_MARGIN: Duration = Duration::from_secs(20);
/// Upper bound for the key of a probe.
const PROBE_KEY_BYTES: usize = 64;
/// Fewest voters that keep a majority without one of them.
const VOTERS_MIN: usize = 3;
/// Flags that describe a cluster of this program.
const LOCAL_FLAGS: [&str; 9] = [
    "history",
    "upgrade_to",
    "members",
    "kontiki",
    "etcd",
    "program",
    "flags",
    "data_dir",
    "placement",
];

#[derive(Clone, Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("running").conflicts_with_all(LOCAL_FLAGS)))]
pub(super) struct RunningFlags {
    #[command(flatten)]
    pub(super) faults: faults::FaultFlags,
    /// Does not ask before the first change.
    #[arg(long, requires = "running")]
    yes: bool,
    /// Also tries timeouts that the leader finds too short for its links and disks.
    #[arg(long, requires = "running")]
    force: bool,
    /// Ends the trials when the parent process exits, for `kontiki tune`.
    #[arg(long, hide = true)]
    ends_with_parent: bool,
    #[command(flatten)]
    pub(super) connect: ConnectFlags,
}

/// Running cluster whose user has agreed to the trials.
pub struct Running<'a> {
    spec: &'a Spec,
    /// Has only the voters among its endpoints, because learners reject puts.
    survey: Survey,
    access: Access,
    /// Policy to restore; `None` if the timeouts do not change.
    old_policy: Option<TimeoutPolicy>,
    /// Policy that the trials have set, with the guard that undoes it.
    tried: RefCell<Option<(TimeoutPolicy, Guard)>>,
    /// Part of all keys. The checks need keys that no earlier run has written.
    run_id: u32,
}

impl<'a> Running<'a> {
    /// Checks the flags, the cluster and the access to its hosts, and asks the user. Changes nothing.
    pub(crate) fn prepare(spec: &'a Spec) -> Result<Running<'a>, Failure> {
        let flags = &spec.running;
        if flags.ends_with_parent {
            set_parent_process_death_signal(Some(Signal::TERM))?;
        }
        spec.check()?;
        let (endpoints, access) = flags.connect.resolve()?;
        let mut survey = Survey::take(&endpoints, &access, CALL_TIME_MAX)?;
        keep_voters(&mut survey)?;
        survey.identify(&access);
        flags.faults.check(&survey.up, spec.faults())?;
        let mut running = Running {
            spec,
            survey,
            access,
            old_policy: None,
            tried: RefCell::default(),
            run_id: fastrand::u32(..),
        };
        running.check_access()?;
        running.check_quota()?;
        if spec.sweep || spec.timing.settings().is_some() {
            let remedy = "upgrade the cluster, or omit --sweep and --election";
            let old = running
                .timeouts(running.leader()?)
                .map_err(|error| format!("cannot read the timeouts: {error}; {remedy}"))?;
            running.old_policy = Some(
                old.policy
                    .ok_or("the leader reports no policy of timeouts")?,
            );
        }
        running.ask()?;
        Ok(running)
    }

    /// Runs the trials, and restores the cluster.
    pub(crate) fn measure(&self, stop: &AtomicBool) -> Result<Outcome<Failovers>, Failure> {
        if let Some(old) = self.old_policy {
            let remedy = "that needs the role root";
            self.check_policy()?;
            // This changes nothing, but shows that the restore is permitted.
            self.set_policy(self.leader()?, old, true)
                .map_err(|error| format!("cannot set timeouts: {error}; {remedy}"))?;
        }
        let guard = Restore::keys(&self.spec.running.connect, &self.prefix())?;
        let mut target = self.survey.target.clone();
        target.add("running cluster", self.survey.to_string());
        Outcome::of(self.spec, target, |found| {
            let tried = self.spec.run_on(Source::Running(self), found, stop);
            match (tried, self.restore_policy().and(guard.end())) {
                (Err(first), Err(second)) => Err(format!("{first}; {second}").into()),
                (Ok(()), Ok(())) if found.is_empty() => {
                    Err("all timeouts were rejected; choose longer ones".into())
                }
                (tried, restored) => tried.and(restored),
            }
        })
    }

    pub(super) fn prefix(&self) -> String {
        format!("{}run-{:08x}/", super::PREFIX, self.run_id)
    }

    pub(super) fn members(&self) -> Vec<Probed> {
        let probed = |member: &Reached| Probed {
            name: member.name.clone(),
            endpoint: member.endpoint.clone(),
            address: member.address,
            access: self.access.clone(),
        };
        self.survey.up.iter().map(probed).collect()
    }

    pub(super) fn wait_agreed(&self) -> Result<ClusterStatus, Failure> {
        let status = |member| MemberStatus::of(&self.call(member, Method::Status, &()).ok()?);
        cluster::wait_agreed(|| ClusterStatus((0..self.survey.up.len()).map(status).collect()))
    }

    pub(super) fn prepare_fault(&self, member: usize, fault: Fault) -> Result<Guard, Failure> {
        let time_max = self.spec.recovery_max + self.spec.after + FAULT_MARGIN;
        self.spec
            .running
            .faults
            .prepare(&self.survey.up[member], fault, time_max)
    }

    /// Replaces the token, which may have ended by time or with a restart.
    pub(super) fn log_in(&self) -> Result<(), Failure> {
        Ok(self
            .access
            .log_in(&self.survey.up[self.leader()?].endpoint, CALL_TIME_MAX)?)
    }

    /// Fails unless the probes of the longest possible trial fit below the quota.
    pub(super) fn check_quota(&self) -> Result<(), Failure> {
        let puts = self.spec.puts_max() * self.survey.up.len() as u64;
        let mut probes = PrefixLoad::puts(&self.prefix(), puts, self.spec.setup.value_size, 0);
        probes.keys.size_bytes = PROBE_KEY_BYTES;
        let gauge = Gauge::new(&self.survey, &self.access, probes.into());
        gauge.writes_left(puts / u64::from(self.spec.trials()))?;
        Ok(())
    }

    fn call<R: Message + Default>(
        &self,
        member: usize,
        method: Method,
        request: &impl Message,
    ) -> Result<R, CallError> {
        let endpoint = &self.survey.up[member].endpoint;
        self.access.call(endpoint, method, request, CALL_TIME_MAX)
    }

    fn leader(&self) -> Result<usize, Failure> {
        Ok(self
            .wait_agreed()?
            .leader()
            .expect("members that agree have a leader"))
    }

    fn check_access(&self) -> Result<(), Failure> {
        let prefix = self.prefix();
        let read = messages::range(prefix.as_bytes(), &[], false);
        self.call(0, Method::Range, &read).map_err(|error| {
            format!("cannot read {prefix}: {error}; check the cluster's health and --user").into()
        })
    }

    fn ask(&self) -> Result<(), Failure> {
        let spec = self.spec;
        let valid = Vec::from_iter(sweep::settings(spec).filter(sweep::is_valid));
        let settings = if spec.sweep {
            valid
        } else {
            Vec::from_iter(spec.timing.settings())
        };
        let cells = settings.len() + usize::from(spec.present.is_some());
        let count = u64::from(spec.trials()) * cells.max(1) as u64;
        if spec.running.faults.destinations.is_empty() {
            note(format_args!("Target: {}", self.survey));
        }
        note(format_args!(
            "This causes {} of {}. Clients of the cluster will see delays and errors.",
            counted(count, "fault"),
            spec.victim.name()
        ));
        for fault in spec.faults() {
            let [change, undo] = spec.running.faults.commands(*fault)?;
            note(format_args!("  fault:    {change}\n  heal:     {undo}"));
        }
        note(format_args!(
            "  keys:     {}, deleted afterwards",
            self.prefix()
        ));
        if let Some(old) = self.old_policy {
            let timeouts = BTreeSet::from_iter(settings.iter().map(|both| both.election_ms));
            let timeouts = Vec::from_iter(timeouts.iter().map(u64::to_string)).join(", ");
            note(format_args!(
                "  timeouts: {timeouts} ms, then restored as by `{}`",
                timeouts::command(old)
            ));
        }
        confirm(spec.running.yes)
    }
}

/// Keeps one endpoint for each voter. Fails unless all voters respond, and can do without one of them.
fn keep_voters(survey: &mut Survey) -> Result<(), Failure> {
    survey.require_all("faults need a cluster in which all members serve")?;
    let count = survey
        .listed
        .iter()
        .filter(|member| !member.is_learner)
        .count();
    if count < VOTERS_MIN {
        let voters = counted(count as u64, "voter");
        return Err(format!("the cluster lists {voters}; a failover needs {VOTERS_MIN}").into());
    }
    Ok(survey.keep_voters()?)
}
