//! Common frame of `failover`, `elections` and `slow-follower`, which start one cluster and measure it.
//!
//! Owns their common flags, the origin of a result, its form in files, the head of its report, and the rule when a
//! result is a failure. Must never hold a figure.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterOptions, Kind, MEMBERS_MAX, Servers};
use crate::flags::{Failure, within};
use crate::report::number::counted;
use crate::report::runs::SETUP;
use crate::report::{Block, Facts, Report};
use crate::result::{Machine, Target};

/// Command line of an experiment.
pub trait Experiment {
    type Found: Found;
    /// Whether the generator gets a CPU without members, if there is one.
    const BINDS_GENERATOR: bool = true;

    fn setup(&self) -> &Setup;

    /// Checks the flags, and returns the options of the cluster.
    fn cluster(&self) -> Result<ClusterOptions, Failure>;

    /// Runs until its end or `stop`. After an error `found` has the complete parts. `out` is a directory for logs.
    fn run(
        &self,
        cluster: &ClusterOptions,
        out: Option<&Path>,
        found: &mut Self::Found,
        stop: &Arc<AtomicBool>,
    ) -> Result<(), Failure>;

    /// Adds the parameters, for the result.
    fn describe(&self, found: &Self::Found, parameters: &mut Facts);
}

/// Findings of an experiment.
pub trait Found: Default + Serialize + DeserializeOwned {
    /// Subcommand of the experiment.
    const NAME: &'static str;
    /// Version of the file format; each experiment has its own.
    const FORMAT: u32;
    /// Name of the JSON file in the directory of `--out`.
    const JSON_FILE: &'static str = "raw.json";

    /// Returns whether there is nothing to report. An error is then the only result.
    fn is_empty(&self) -> bool;

    /// Returns the reasons why the cluster has failed.
    fn failures(&self) -> Vec<String>;

    /// Returns the result as one sentence, without a full stop.
    fn sentence(&self) -> String;

    /// Returns the figures that follow the sentence in the summary.
    fn opening(&self) -> Vec<Block>;

    /// Adds its sections of details to a report.
    fn show(&self, report: &mut Report);

    fn csv(&self) -> String;
}

/// Flags of every experiment. The cluster must serve without one of its members, so it needs three.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("members", |members| members.default_value("3").help("Members of the cluster")))]
pub struct Setup {
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub(crate) value_size: usize,
    /// Seed of all random choices.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Prints no progress.
    #[arg(long, help_heading = "Results")]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) servers: Servers,
    /// Server program.
    #[arg(long, default_value = "kontiki")]
    program: Kind,
    /// Further flags of the servers, separated by blanks.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    flags: String,
}

impl Setup {
    pub(crate) fn cluster(&self) -> Result<ClusterOptions, Failure> {
        within("--members", self.servers.members, 3..=MEMBERS_MAX)?;
        self.servers.options(self.program, &self.flags)
    }
}

/// Result of an experiment, as a file keeps it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome<F> {
    #[serde(flatten)]
    pub origin: Origin,
    #[serde(flatten)]
    pub found: F,
    /// Reason of an early end.
    pub partial: Option<String>,
}

/// Origin of a result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// See [`Found::FORMAT`].
    pub format: u32,
    pub command: Vec<String>,
    pub generator_version: String,
    /// Start in UTC.
    pub started: String,
    pub target: Target,
    pub machine: Machine,
    /// Parameters by name, with unit.
    pub parameters: BTreeMap<String, String>,
}

impl Origin {
    pub(crate) fn new(
        format: u32,
        started: Timestamp,
        target: Target,
        parameters: Facts,
    ) -> Origin {
        Origin {
            format,
            command: crate::connect::command_line(),
            generator_version: env!("CARGO_PKG_VERSION").to_owned(),
            started: format!("{started:.0}"),
            target,
            machine: Machine::read(),
            parameters: parameters.0.into_iter().collect(),
        }
    }
}

impl<F: Found> Outcome<F> {
    /// Runs an experiment. Fails if it has found nothing.
    pub fn measure(
        spec: &impl Experiment<Found = F>,
        cluster: &ClusterOptions,
        out: Option<&Path>,
        stop: &Arc<AtomicBool>,
    ) -> Result<Outcome<F>, Failure> {
        let target = Target {
            program: cluster.program.kind.to_string(),
            version: cluster.program.version.clone(),
            members: cluster.members as u32,
            details: BTreeMap::from([("flags".to_owned(), cluster.flags.join(" "))]),
        };
        Outcome::of(spec, target, |found| spec.run(cluster, out, found, stop))
    }

    /// Returns what `run` finds at `target`. Fails if that is nothing.
    pub(crate) fn of(
        spec: &impl Experiment<Found = F>,
        target: Target,
        run: impl FnOnce(&mut F) -> Result<(), Failure>,
    ) -> Result<Outcome<F>, Failure> {
        let started = Timestamp::now();
        let mut found = F::default();
        let partial = match run(&mut found) {
            Err(error) if found.is_empty() => return Err(error),
            ended => ended.err().map(|error| error.to_string()),
        };
        let mut parameters = Facts::default();
        spec.describe(&found, &mut parameters);
        parameters.add("seed", spec.setup().seed);
        let origin = Origin::new(F::FORMAT, started, target, parameters);
        Ok(Outcome {
            origin,
            found,
            partial,
        })
    }

    /// Joins the reasons of a failure in one line; `None` for a good result.
    pub fn failure(&self) -> Option<String> {
        let reasons = self.failures();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Creates the report: the result, the reasons of a failure, the findings, and the origin.
    pub fn report(&self) -> Report {
        let origin = &self.origin;
        let Target {
            program,
            version,
            members,
            details,
        } = &origin.target;
        let title = format!(
            "kontiki-load {}: {program} {version}, {}",
            F::NAME,
            counted(u64::from(*members), "member")
        );
        let mut facts = Facts::default();
        facts.add_all(details.iter().chain(&origin.parameters));
        facts.add("started", &origin.started);
        facts.add_origin(&origin.machine, &origin.generator_version, &origin.command);
        let doubt = match (self.found.failures().is_empty(), &self.partial) {
            (false, _) => ", but the run failed",
            (true, Some(_)) => ", but the run ended early",
            (true, None) => "",
        };
        let mut opening = vec![Block::Headline(format!(
            "{}{doubt}.",
            self.found.sentence()
        ))];
        opening.extend(self.failures().into_iter().map(Block::Warning));
        opening.extend(self.found.opening());
        let mut report = Report::new(title);
        report.lead("", opening);
        self.found.show(&mut report);
        report.push(SETUP, vec![Block::Facts(facts)]);
        report
    }

    fn failures(&self) -> Vec<String> {
        let mut reasons = self.found.failures();
        reasons.extend(
            self.partial
                .iter()
                .map(|why| format!("partial result: {why}")),
        );
        reasons
    }
}

/// Fails after a signal to end.
pub(crate) fn check_stop(stop: &AtomicBool) -> Result<(), Failure> {
    (!stop.load(Ordering::Relaxed)).ok_or_else(|| "interrupted".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: in a file the origin is no object of its own, and comes first.
    #[test]
    fn form_of_a_file() {
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        struct Trials {
            trials: u32,
        }
        let outcome = Outcome {
            origin: Origin {
                format: 2,
                parameters: BTreeMap::from([("seed".to_owned(), "1".to_owned())]),
                ..Origin::default()
            },
            found: Trials { trials: 3 },
            partial: None,
        };
        let text = r#"{"format":2,"command":[],"generator_version":"","started":"","target":{"program":"","version":"","members":0,"details":{}},"machine":{"cpu":"","cpus":0,"memory_bytes":0,"kernel":""},"parameters":{"seed":"1"},"trials":3,"partial":null}"#;
        let written = serde_json::to_string(&outcome).expect("text");
        assert_eq!(written, text);
        let read: Outcome<Trials> = serde_json::from_str(text).expect("an outcome");
        assert_eq!(read, outcome);
    }
}
