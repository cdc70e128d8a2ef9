//! `kontiki-load benchmark`: measures a deployed cluster and its hosts, and writes one report.
//!
//! The cluster may be in production. So `Prepared::new` changes nothing, and finds every wrong host and missing program before
//! the user is asked. Must never discard another client's history, fail a member or load a disk without the flag for it, nor
//! exceed its allowance.

mod allowance;
mod baseline;
mod checks;
mod model;
mod report;
mod site;
#[cfg(test)]
pub(crate) mod tests;
mod unused;
mod verdict;

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;

pub use self::baseline::Baseline;
pub(crate) use self::baseline::read;
pub use self::report::{Benchmark, Link, Preflight};
use self::site::Site;
use self::unused::Unused;
use crate::cluster::usual_kontiki;
use crate::connect::ConnectFlags;
use crate::experiment::{Found as _, Origin, Outcome, check_stop};
use crate::failover::{self, Restore, Running};
use crate::flags::{Failure, at_least, check_rate, duration, within};
use crate::output::note;
use crate::report::number::{counted, listed, time};
use crate::report::pairs::distinct;
use crate::report::{Facts, Unit};
use crate::result::RunResult;
use crate::run::{self, RunError, RunSpec, Survey, whole_ns};
use crate::shape::{RATE_MAX, RampSpec, Shape};
use crate::workload::{PREFIX_DEFAULT, PrefixLoad, WorkloadSpec, file};

/// Directory of the results, unless a flag names another place.
pub(crate) const OUT_DEFAULT: &str = "kontiki-benchmark";

/// Limit of a search that the user has set.
pub(crate) const RATE_MAX_LIMIT: &str = "--rate-max";
/// Reason why a search on an unused cluster has ended early. It proves nothing about higher rates.
pub(crate) const FOREIGN_WRITE_LIMIT: &str = "a write of another client";

const RATE_DEFAULT: f64 = 500.0;
const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// Time limit of a put. It also limits how long a rate that does not hold outlasts its plan.
const PUT_TIME_MAX: Duration = Duration::from_secs(2);
const KEYS: u64 = 1_000;
const KEY_BYTES: usize = 40;
const VALUE_BYTES_MAX: usize = 1 << 20;
/// Puts that may be in flight at the lowest rates.
const IN_FLIGHT_MIN: usize = 256;
const USED_MEANWHILE: &str = "Another client has written meanwhile, or the cluster could not be checked for that. So the \
                              history of the last rate stays, and counts against the quota until you compact.";
/// Duration of each of the two measurements of preflight.
const DISK_SECONDS: u32 = 3;

/// Command line of `kontiki-load benchmark`.
#[derive(Debug, clap::Args)]
pub struct Spec {
    /// Inventory of `kontiki deploy`. Without one, loads the cluster of the connection flags, and measures no hosts.
    #[arg(conflicts_with_all = ["endpoints", "discovery_srv", "metrics_endpoints", "cacert", "cert", "key_file", "login", "password"])]
    inventory: Option<PathBuf>,
    /// Workload file, or kubernetes. After one rate of puts, searches for the highest multiple of it that holds. The rates
    /// then count its operations, and begin at the file's.
    #[arg(long, value_name = "FILE")]
    workload: Option<PathBuf>,
    /// First rate of puts per second. It doubles until one does not hold [default: 500, or a lower --rate-max].
    #[arg(long)]
    rate: Option<f64>,
    /// Rate that is never exceeded.
    #[arg(long, value_name = "RATE")]
    rate_max: Option<f64>,
    /// Highest 99th percentile at which a rate holds.
    #[arg(long, value_parser = duration, default_value = "10ms")]
    p99_max: Duration,
    /// Measured time of each rate, and half that of the first. High rates get less, to stay within the limit of writes.
    #[arg(long, value_parser = duration, default_value = "5s")]
    duration: Duration,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Threads of each generator.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Makes the load on this machine, although the inventory has client hosts.
    #[arg(long)]
    from_here: bool,
    /// Path of kontiki [default: beside this program, or in PATH].
    #[arg(long, value_name = "PATH")]
    kontiki: Option<PathBuf>,
    /// Does not ask before the load.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Discards the history of all keys after each rate, so that high rates have room.
    #[arg(long, help_heading = "Flags that disturb applications")]
    compact: bool,
    /// Loads a cluster that may compact by revision. The puts push out the history of all other keys.
    #[arg(long, help_heading = "Flags that disturb applications")]
    push_out_history: bool,
    /// Has preflight measure the disks, one host at a time. That slows the syncs of its member.
    #[arg(long, help_heading = "Flags that disturb applications")]
    load_disks: bool,
    /// Kills the leader once and freezes it once, and measures the failovers.
    #[arg(long, help_heading = "Flags that disturb applications")]
    fail_leader: bool,
    #[command(flatten)]
    connect: ConnectFlags,
}

/// Benchmark whose cluster and hosts are checked. Nothing is written yet.
pub(crate) struct Prepared<'a> {
    spec: &'a Spec,
    kontiki: PathBuf,
    site: Option<Site>,
    connect: ConnectFlags,
    /// Has only the voters among its endpoints.
    survey: Survey,
    /// Plan of every rate, but for its shape and time.
    load: RunSpec,
    /// Load of the search, in place of the puts.
    workload: Option<WorkloadSpec>,
    generator_names: Vec<String>,
    /// Set while only the benchmark uses the cluster.
    unused: Option<Unused>,
    /// Its share of the free quota and budget, and the puts of the rates that fit into that.
    bytes_max: u64,
    puts_max: u64,
    /// Links and preflights.
    found: Benchmark,
}

impl Spec {
    fn rate(&self) -> f64 {
        let default = RATE_DEFAULT.min(self.rate_max.unwrap_or(RATE_MAX));
        self.rate.unwrap_or(default)
    }

    fn check(&self) -> Result<(), Failure> {
        // clap waives `requires` beside a flag that conflicts with the inventory.
        if self.inventory.is_none() && (self.load_disks || self.fail_leader) {
            return Err(
                "--load-disks and --fail-leader need an inventory, which names the hosts".into(),
            );
        }
        self.rate.map(check_rate).transpose()?;
        within(
            "--rate-max",
            self.rate_max.unwrap_or(RATE_MAX),
            self.rate.unwrap_or(1.0)..=RATE_MAX,
        )?;
        at_least("--p99-max", self.p99_max, Duration::from_micros(1))?;
        within(
            "--duration",
            self.duration,
            Duration::from_secs(1)..=Duration::from_secs(1_800),
        )?;
        within("--value-size", self.value_size, 0..=VALUE_BYTES_MAX)?;
        Ok(within("--threads", self.threads, 1..=256)?)
    }
}

impl<'a> Prepared<'a> {
    /// Checks the flags, the cluster and its hosts, and starts the generators.
    pub(crate) fn new(spec: &'a Spec) -> Result<Prepared<'a>, Failure> {
        spec.check()?;
        let prefix = format!("{PREFIX_DEFAULT}benchmark-{:08x}/", fastrand::u32(..));
        let of_file =
            (spec.workload.as_ref()).map(|path| file::read(path, &prefix, 1, spec.threads));
        let of_file = of_file.transpose()?;
        let kontiki = spec.kontiki.clone().unwrap_or_else(usual_kontiki);
        let site = spec
            .inventory
            .as_ref()
            .map(|path| Site::read(&kontiki, path));
        let site = site.transpose()?;
        let connect = site.as_ref().map_or(spec.connect.clone(), Site::connect);
        let (endpoints, access) = connect.resolve()?;
        let mut survey = Survey::take(&endpoints, &access, CALL_TIME_MAX)?;
        survey.identify(&access);
        let mut workload = PrefixLoad::puts(&prefix, KEYS, spec.value_size, 1);
        workload.keys.size_bytes = KEY_BYTES;
        let load = RunSpec {
            label: "put".to_owned(),
            access,
            reports_members: true,
            reads_metrics: true,
            threads: spec.threads,
            timeout: PUT_TIME_MAX,
            ..RunSpec::new(Vec::new(), workload, Shape::steady(spec.rate()))
        };
        let mut prepared = Prepared {
            spec,
            kontiki,
            site,
            connect,
            survey,
            load,
            workload: of_file,
            generator_names: Vec::new(),
            unused: None,
            bytes_max: 0,
            puts_max: 0,
            found: Benchmark::default(),
        };
        prepared.check()?;
        Ok(prepared)
    }

    /// Returns the part of the free room that the writes may take, and its name.
    fn share(&self) -> (f64, &'static str) {
        allowance::SHARES[usize::from(self.unused.is_some())]
    }

    /// Returns whether each rate is followed by a compaction.
    fn compacts(&self) -> bool {
        self.spec.compact || self.unused.is_some()
    }

    /// Returns the first rate of the search.
    fn first_rate(&self) -> f64 {
        let stated = self.workload.as_ref().and_then(|it| it.stated_rate);
        let stated = stated.map(|rate| rate.min(self.spec.rate_max.unwrap_or(RATE_MAX)));
        self.spec.rate.or(stated).unwrap_or(self.spec.rate())
    }

    /// Returns the site if its client hosts make the load; `None` if this machine does.
    fn client_hosts(&self) -> Option<&Site> {
        (self.site.as_ref()).filter(|site| !self.spec.from_here && !site.clients.is_empty())
    }

    /// Returns the plan of the failovers, if the flags ask for them.
    pub(crate) fn failover_spec(&self) -> Option<failover::Spec> {
        let site = self.site.as_ref().filter(|_| self.spec.fail_leader)?;
        let destinations =
            (site.members.iter()).map(|it| (it.name.clone(), it.destination.clone()));
        Some(failover::Spec::of_deployed(
            self.connect.clone(),
            &site.ssh,
            destinations.collect(),
        ))
    }

    /// Prints the plan. Checks the access for the failovers, which add their own lines.
    pub(crate) fn show_plan<'f>(
        &self,
        failover: Option<&'f failover::Spec>,
    ) -> Result<Option<Running<'f>>, Failure> {
        let spec = self.spec;
        let [first, highest] =
            [self.first_rate(), spec.rate_max.unwrap_or(0.0)].map(|it| Unit::PerSecond.format(it));
        let highest = spec
            .rate_max
            .map_or_default(|_| format!(", or it reaches {highest}"));
        let workload = (spec.workload.as_ref())
            .map_or_default(|path| format!(", and then the workload {},", path.display()));
        note(format_args!("Target: {}", self.survey));
        note(format_args!(
            "  load:     puts of {} B{workload} from {}. The rate begins at {first}, and doubles until p99 exceeds {}{highest}.\n            \
             Clients of the cluster will see such latencies too.",
            spec.value_size,
            listed(&self.generator_names),
            time(whole_ns(spec.p99_max))
        ));
        note(format_args!(
            "  keys:     {}, deleted afterwards",
            self.load.workload.prefix
        ));
        let when = if self.compacts() {
            " between two compactions"
        } else {
            ""
        };
        note(format_args!(
            "  writes:   at most {}{when}, or {}: {} of the free quota and budget.\n            \
             They count against both until the next compaction.",
            counted(self.puts_max, "put"),
            Unit::Bytes.format(self.bytes_max as f64),
            self.share().1
        ));
        for (applies, line) in [
            (
                self.client_hosts().is_some(),
                "  secrets:  those hosts get the certificate of root, in memory only",
            ),
            (
                self.unused.is_some(),
                "  history:  the cluster is unused, so it is compacted after each rate. A write of another client ends that, and the search.",
            ),
            (
                spec.compact,
                "  history:  discarded for ALL keys, after each rate. Watchers that lag must start again.",
            ),
            (
                spec.push_out_history,
                "  history:  if the cluster compacts by revision, the puts push out that of ALL keys",
            ),
            (
                spec.load_disks,
                "  disks:    preflight loads each for six seconds, beside its member",
            ),
        ] {
            if applies {
                note(line);
            }
        }
        failover.map(Running::prepare).transpose()
    }

    /// Runs the plan, and deletes its keys. A helper process does that even if this one is killed.
    pub(crate) fn measure(
        mut self,
        failover: Option<Running<'_>>,
        stop: &Arc<AtomicBool>,
    ) -> Result<Outcome<Benchmark>, Failure> {
        let (started, mut found) = (Timestamp::now(), std::mem::take(&mut self.found));
        self.load_disks(&mut found, stop)?;
        let keys = Restore::keys(&self.connect, &self.load.workload.prefix)?;
        let mut unused = self.unused.take();
        let was_unused = unused.is_some();
        let loaded = self.load_rates(&mut found, &mut unused, stop);
        self.load.generators = None;
        let deleted = keys.end().and_then(|()| {
            if !((was_unused || self.spec.compact) && self.compact(&mut unused)?) && was_unused {
                found.omitted.push(USED_MEANWHILE.into());
            }
            Ok(())
        });
        // An incomplete search is no reason to leave out the other steps.
        let finished = match found.is_empty() || deleted.is_err() {
            true => Ok(()),
            false => self.finish(&mut found, failover, stop),
        };
        let errors = [loaded, deleted, finished]
            .into_iter()
            .filter_map(Result::err);
        let errors = distinct(errors.map(|error| error.to_string()));
        let partial = (!errors.is_empty()).then(|| errors.join("; "));
        if let Some(why) = partial.as_deref().filter(|_| found.is_empty()) {
            return Err(why.into());
        }
        let mut parameters = Facts::default();
        parameters.add("cluster", &self.survey);
        parameters.add("generators", listed(&self.generator_names));
        Ok(Outcome {
            origin: Origin::new(Benchmark::FORMAT, started, self.survey.target, parameters),
            found,
            partial,
        })
    }

    fn load_disks(&self, found: &mut Benchmark, stop: &AtomicBool) -> Result<(), Failure> {
        let Some(site) = self.site.as_ref().filter(|_| self.spec.load_disks) else {
            return Ok(());
        };
        for (member, checked) in site.members.iter().zip(&mut found.preflights) {
            note(format_args!("Measuring the disks of {}", member.name));
            *checked = site.preflight(member, DISK_SECONDS)?;
            check_stop(stop)?;
        }
        Ok(())
    }

    /// Searches for the highest rate, within the limit of writes. Clears `unused` if the cluster no longer is.
    fn load_rates(
        &self,
        found: &mut Benchmark,
        unused: &mut Option<Unused>,
        stop: &Arc<AtomicBool>,
    ) -> Result<(), Failure> {
        let spec = self.spec;
        let ramp = RampSpec {
            start_rate: self.first_rate(),
            rate_max: spec.rate_max.unwrap_or(RATE_MAX),
            growth: 2.0,
            precision: 0.1,
            p99_max: spec.p99_max,
        };
        let compacts = spec.compact || unused.is_some();
        // The keys of the load stay until the end. Each rate creates the same further ones.
        let (mut puts_left, mut fill_puts, mut created_puts) = (self.puts_max, 0, 0);
        let mut firsts = Vec::<RunResult>::new();
        let mut measure = |load: &mut RunSpec, rate: f64, is_first: bool| {
            let was_unused = unused.is_some();
            if compacts && !firsts.is_empty() {
                self.compact(unused).map_err(RunError::Preparation)?;
                puts_left = self.puts_max.saturating_sub(fill_puts + created_puts);
            } else {
                unused.take_if(|it| !it.still_holds());
            }
            if was_unused && unused.is_none() {
                found.limit = Some(FOREIGN_WRITE_LIMIT.into());
                let why = "the cluster is no longer unused; repeat the command";
                return match load.workload.loads[0].is_filled {
                    true => Ok(None),
                    false => Err(RunError::Preparation(why.into())),
                };
            }
            let cost = self.cost(&load.workload);
            if !load.workload.loads[0].is_filled {
                fill_puts += cost.fill_puts;
                puts_left = puts_left.saturating_sub(cost.fill_puts);
            }
            // A sixth is for the warm-up.
            let wanted = spec.duration.mul_f64(if is_first { 2.4 } else { 1.2 });
            let step_time = cost.step_time(puts_left, rate, wanted);
            found.limit = match step_time {
                None if compacts => {
                    Some("the limit of writes. Lower --value-size, or raise the quota".into())
                }
                None => Some("the limit of writes. With --compact, higher rates have room".into()),
                Some(_) => None,
            };
            let Some(step_time) = step_time else {
                return Ok(None);
            };
            puts_left -= allowance::puts_in(rate * cost.puts_per_operation, step_time);
            created_puts = created_puts.max(allowance::puts_in(
                rate * cost.kept_per_operation,
                step_time,
            ));
            (load.workload.check_leases(rate, step_time.as_secs_f64()))
                .map_err(RunError::Preparation)?;
            // More in flight would only lengthen the queue in which other clients wait.
            let in_flight_max =
                IN_FLIGHT_MIN.max((2.0 * rate * spec.p99_max.as_secs_f64()) as usize);
            let step = RunSpec {
                shape: Shape::Open {
                    rate,
                    poisson: false,
                    in_flight_max,
                },
                warm_up: step_time / 6,
                duration: step_time - step_time / 6,
                ..load.clone()
            };
            let run = run::run(&step, stop)?;
            (load.workload.loads.iter_mut()).for_each(|it| it.is_filled = true);
            if is_first || firsts.is_empty() {
                // A repeated rate replaces its first attempt.
                firsts.pop_if(|earlier| earlier.label == run.label);
                firsts.push(run.clone());
            }
            Ok(Some((run, step)))
        };
        let mut load = self.load.clone();
        if let Some(workload) = &self.workload {
            // The floor of the hardware needs plain puts.
            measure(&mut load, spec.rate().min(RATE_DEFAULT), false)?;
            (load.workload, load.label) = (workload.clone(), "workload".to_owned());
        }
        let best = run::search(ramp, true, stop, |rate| match rate >= ramp.start_rate {
            true => measure(&mut load, rate, rate == ramp.start_rate),
            false => Ok(None),
        })?;
        firsts.retain(|first| first.started != best.started);
        found.runs = firsts;
        if best
            .steps
            .iter()
            .any(|it| it.held && it.offered_per_second >= ramp.rate_max)
        {
            found.limit = Some(RATE_MAX_LIMIT.into());
        }
        let best = found.runs.push_mut(best);
        match &best.partial {
            Some(_)
                if !stop.load(Ordering::Relaxed)
                    && best.steps.iter().any(|it| !it.held)
                    && best.steps.len() == 1 =>
            {
                Err("no rate held; raise --p99-max, or lower --rate".into())
            }
            Some(why) => Err(why.as_str().into()),
            None => Ok(()),
        }
    }

    /// Does the steps after the load. The failovers come last, because they would change the advice.
    fn finish(
        &self,
        found: &mut Benchmark,
        failover: Option<Running<'_>>,
        stop: &AtomicBool,
    ) -> Result<(), Failure> {
        check_stop(stop)?;
        if self.survey.up.len() > 1 {
            match self.tune() {
                Ok(advice) => found.timeouts = Some(advice),
                Err(why) => found
                    .omitted
                    .push(format!("`kontiki tune` has no advice: {why}.")),
            }
        }
        check_stop(stop)?;
        found.failover = failover.map(|cluster| cluster.measure(stop)).transpose()?;
        Ok(())
    }

    /// Compacts with `--compact`, or if the cluster is still unused. Otherwise clears `unused`, and returns false.
    fn compact(&self, unused: &mut Option<Unused>) -> Result<bool, String> {
        let may = || {
            unused.take_if(|it| !it.still_holds());
            unused.is_some() || self.spec.compact
        };
        run::compact_all(&self.load.endpoints[0], &self.load.access, may)
            .map_err(|error| format!("cannot compact: {error}"))
    }

    fn tune(&self) -> Result<String, Failure> {
        let mut command = Command::new(&self.kontiki);
        self.connect
            .export(command.args(["tune", "--write-out=json"]))?;
        let advice: serde_json::Value = site::json_of(&mut command)?;
        Ok(advice["conclusion"]
            .as_str()
            .ok_or("it has printed no conclusion")?
            .to_owned())
    }
}
