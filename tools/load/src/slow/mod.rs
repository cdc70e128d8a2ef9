//! Cost of a slow or stopped follower for the other members: put latency and the leader's memory, relative to healthy
//! members in the same minutes.
//!
//! Each round measures three healthy members, and then each fault of one follower: a slow network, slow syncs, and a
//! stop. The order rotates from round to round, so that a drift within a round favours no phase. Only the leader gets
//! load, because a client of the slow member would measure that member. Must never compare across rounds. Runs on the
//! calling thread; load and proxies have threads of their own.

mod report;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterOptions, SyncThrottle};
use crate::experiment::{Experiment, Setup, check_stop};
use crate::flags::{Failure, at_least, check_rate, duration, within};
use crate::measure::rss_bytes;
use crate::output::note;
use crate::progress::Progress;
use crate::report::Facts;
use crate::run::{RunSpec, SUCCEEDED_ALL, run, whole_ns};
use crate::shape::Shape;
use crate::workload::PrefixLoad;

/// Limit of rounds.
const ROUNDS_MAX: u32 = 1_000;
/// Default phases.
const PHASES: [Phase; 3] = [Phase::SlowNetwork, Phase::SlowSyncs, Phase::Stopped];
/// Longest time until a recovered follower has caught up.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(120);
/// Time for the kernel to move a process between groups, or for a proxy to deliver bytes in flight.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const CONNECTIONS: usize = 10;
/// Number of keys.
const KEYS: u64 = 10_000;
/// Time limit of one put, and longest time without any connection.
const PATIENCE: Duration = Duration::from_secs(10);

/// Fault of one follower.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// No fault. The other phases are compared with this one.
    Healthy,
    /// Delayed traffic with the other members.
    SlowNetwork,
    /// Slow syncs.
    SlowSyncs,
    /// SIGSTOP: the member keeps its connections, and does not respond.
    Stopped,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::Healthy => "healthy",
            Phase::SlowNetwork => "slow network",
            Phase::SlowSyncs => "slow syncs",
            Phase::Stopped => "stopped",
        }
    }
}

/// Command line of `kontiki-load slow-follower`.
#[derive(Clone, Debug, clap::Args)]
pub struct Spec {
    /// Faults of the follower in each round, beside a healthy phase. The run fails if this machine cannot
    /// provide a phase that is named here [default: slow-network,slow-syncs,stopped].
    #[arg(long, value_enum, value_delimiter = ',')]
    phases: Option<Vec<Phase>>,
    /// Number of rounds with all phases.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Measured time of each phase.
    #[arg(long, value_parser = duration, default_value = "10s")]
    duration: Duration,
    /// Time under load before the measurement.
    #[arg(long, value_parser = duration, default_value = "2s")]
    warm_up: Duration,
    /// Puts per second to the leader.
    #[arg(long, default_value_t = 2_000.0)]
    rate: f64,
    /// Puts in flight, instead of a rate.
    #[arg(long, value_name = "COUNT", conflicts_with = "rate")]
    in_flight: Option<usize>,
    /// Delay of the slow network in each direction.
    #[arg(long, value_parser = duration, default_value = "100ms")]
    network_delay: Duration,
    /// Duration of a slow sync.
    #[arg(long, value_parser = duration, default_value = "100ms")]
    sync_time: Duration,
    /// Highest median ratio of a phase's p99 to that of the healthy phase. A higher one is a failure.
    #[arg(long, value_name = "RATIO")]
    ratio_max: Option<f64>,
    #[command(flatten)]
    setup: Setup,
}

/// Findings of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Slowness {
    /// Measured phases in order.
    pub samples: Vec<Sample>,
    /// Phases that this machine cannot provide, with the reason.
    pub left_out: Vec<(Phase, String)>,
    /// Phases that were requested by name, and must not be left out.
    #[serde(default)]
    pub required: Vec<Phase>,
    /// Limit of the median ratio of p99; `None` for any.
    #[serde(skip)]
    pub ratio_max: Option<f64>,
    /// Measured duration of a slow sync.
    #[serde(skip)]
    pub sync_time: Option<Duration>,
}

/// Measurement of one phase in one round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Round, counted from one.
    pub round: u32,
    /// Fault of the follower.
    pub phase: Phase,
    pub rate: f64,
    /// Successful puts in the measured part.
    pub puts: u64,
    /// Successful puts with the warm-up, all of which use memory of the leader.
    pub puts_all: u64,
    pub p50_ns: u64,
    pub p99_ns: u64,
    pub max_ns: u64,
    /// Failed puts.
    pub errors: u64,
    /// Resident memory of the leader before the load.
    pub rss_before: u64,
    /// Highest resident memory during the measured part.
    pub rss_max: u64,
    /// Resident memory right after the load, before the end of the fault.
    pub rss_after: u64,
    /// Elections without a cause during the phase.
    pub elections: u64,
    /// Time from the end of the fault until all members had the same revision.
    pub level_ns: u64,
}

impl Slowness {
    /// Returns the measured phases without duplicates, the healthy one first.
    pub fn phases(&self) -> Vec<Phase> {
        Vec::from_iter(BTreeSet::from_iter(self.samples.iter().map(|it| it.phase)))
    }

    pub fn of(&self, phase: Phase) -> impl Iterator<Item = &Sample> {
        self.samples
            .iter()
            .filter(move |sample| sample.phase == phase)
    }

    /// Returns the ratios of a figure to that of the healthy phase in the same round, ascending.
    pub fn ratios(&self, phase: Phase, figure: fn(&Sample) -> u64) -> Vec<f64> {
        let healthy = |round| {
            self.of(Phase::Healthy)
                .find(|sample| sample.round == round)
                .map(figure)
        };
        let mut ratios: Vec<f64> = self
            .of(phase)
            .filter_map(|sample| Some(figure(sample) as f64 / healthy(sample.round)?.max(1) as f64))
            .collect();
        ratios.sort_by(f64::total_cmp);
        ratios
    }
}

/// Returns the median of ascending values.
pub(crate) fn median<T: Copy>(sorted: Vec<T>) -> Option<T> {
    sorted.get(sorted.len() / 2).copied()
}

impl Experiment for Spec {
    type Found = Slowness;

    fn setup(&self) -> &Setup {
        &self.setup
    }

    fn cluster(&self) -> Result<ClusterOptions, Failure> {
        within("--rounds", self.rounds, 1..=ROUNDS_MAX)?;
        within("--in-flight", self.in_flight.unwrap_or(1), 1..=10_000)?;
        within("--value-size", self.setup.value_size, 16..=1 << 20)?;
        at_least("--duration", self.duration, Duration::from_micros(1))?;
        check_rate(self.rate)?;
        let mut options = self.setup.cluster()?;
        options.proxied = true;
        Ok(options)
    }

    fn run(
        &self,
        options: &ClusterOptions,
        _: Option<&Path>,
        found: &mut Slowness,
        stop: &Arc<AtomicBool>,
    ) -> Result<(), Failure> {
        found.required = self.phases.clone().unwrap_or_default();
        found.ratio_max = self.ratio_max;
        let mut cluster = Cluster::start(options)?;
        let faults = self.phases.as_deref().unwrap_or(&PHASES).iter();
        let mut phases = vec![Phase::Healthy];
        phases.extend(faults.filter(|phase| **phase != Phase::Healthy));
        let mut throttle = None;
        if phases.contains(&Phase::SlowSyncs) {
            match SyncThrottle::new(&options.data_dir, self.sync_time) {
                Ok(slow) => throttle = Some(slow),
                Err(why) => {
                    note(format_args!("kontiki-load: skipping slow syncs: {why}"));
                    found.left_out.push((Phase::SlowSyncs, why.to_string()));
                    phases.retain(|phase| *phase != Phase::SlowSyncs);
                }
            }
        }
        found.sync_time = throttle.as_ref().map(SyncThrottle::sync_time);
        let mut progress = Progress::start(self.setup.quiet);
        let phase_time = self.warm_up + self.duration;
        progress.plan(self.rounds * phases.len() as u32, phase_time);
        for round in 1..=self.rounds {
            for phase in order(&phases, round) {
                let sample = self.run_phase(&mut cluster, throttle.as_ref(), round, phase, stop)?;
                progress.step(phase_time, report::progress(&sample));
                found.samples.push(sample);
            }
        }
        Ok(())
    }

    fn describe(&self, found: &Slowness, parameters: &mut Facts) {
        let ms = |time: Duration| format!("{:.0} ms", time.as_secs_f64() * 1e3);
        let load = match self.in_flight {
            None => format!("{:.0} puts/s at equal intervals", self.rate),
            Some(count) => format!("{count} puts in flight"),
        };
        parameters.add("load, to the leader", load);
        parameters.add("value size", format!("{} B", self.setup.value_size));
        parameters.add("measured part of a phase", ms(self.duration));
        parameters.add("slow network, each way", ms(self.network_delay));
        let sync_time = found.sync_time.map_or_default(ms);
        parameters.add("a slow sync, measured alone", sync_time);
    }
}

/// Returns the phases in the order of a round, which is counted from one. Each phase is the first one in turn.
fn order(phases: &[Phase], round: u32) -> Vec<Phase> {
    let mut order = phases.to_vec();
    order.rotate_left((round as usize - 1) % phases.len());
    order
}

impl Spec {
    fn run_phase(
        &self,
        cluster: &mut Cluster,
        throttle: Option<&SyncThrottle>,
        round: u32,
        phase: Phase,
        stop: &Arc<AtomicBool>,
    ) -> Result<Sample, Failure> {
        let before = cluster.wait_level(LEVEL_TIME_MAX)?;
        let leader = before.leader().expect("members that agree have a leader");
        // Another follower in each round.
        let follower = (leader + 1 + round as usize % (cluster.size() - 1)) % cluster.size();
        let leader_pid = cluster.server(leader)?.pid();
        let server = cluster.server(follower)?;
        let mut held = None;
        match (phase, throttle) {
            (Phase::SlowNetwork, _) => cluster.delay(follower, self.network_delay)?,
            (Phase::SlowSyncs, Some(throttle)) => held = Some(throttle.hold(server.pid())?),
            (Phase::Stopped, _) => server.signal(Signal::STOP),
            (Phase::Healthy | Phase::SlowSyncs, _) => {}
        }
        std::thread::sleep(SETTLE_TIME);
        let rss_before = rss_bytes(leader_pid);
        let result = run(&self.load(cluster, leader, round), stop)?;
        check_stop(stop)?;
        if let Some(why) = result.partial.as_deref().filter(|_| result.is_empty()) {
            return Err(why.into());
        }
        let rss_after = rss_bytes(leader_pid);
        let healing = Instant::now();
        if let Some(held) = held {
            held.release()?;
        }
        cluster.heal(follower)?;
        let after = cluster.wait_level(LEVEL_TIME_MAX)?;
        let level_ns = whole_ns(healing.elapsed());
        let latency = result.latency().summary();
        let all = result.workload.parameters.get(SUCCEEDED_ALL);
        Ok(Sample {
            round,
            phase,
            rate: result.rate_per_second(),
            puts: result.count(),
            puts_all: all
                .and_then(|all| all.parse().ok())
                .unwrap_or(result.count()),
            p50_ns: latency.p50_ns,
            p99_ns: latency.p99_ns,
            max_ns: latency.max_ns,
            errors: result.errors(),
            rss_before,
            rss_max: result.server_rss_bytes().unwrap_or(0),
            rss_after,
            elections: after.term().saturating_sub(before.term()),
            level_ns,
        })
    }

    fn load(&self, cluster: &Cluster, leader: usize, round: u32) -> RunSpec {
        let shape = match self.in_flight {
            None => Shape::steady(self.rate),
            Some(in_flight) => Shape::Closed { in_flight },
        };
        let seed = self.setup.seed.wrapping_add(u64::from(round));
        let workload = PrefixLoad::puts("kontiki-load/slow/", KEYS, self.setup.value_size, seed);
        RunSpec {
            connections: CONNECTIONS.min(self.in_flight.unwrap_or(CONNECTIONS)),
            warm_up: self.warm_up,
            duration: self.duration,
            timeout: PATIENCE,
            connect_timeout: PATIENCE,
            patience: PATIENCE,
            server_pids: vec![cluster.pids()[leader]],
            ..RunSpec::new(vec![cluster.endpoints().remove(leader)], workload, shape)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::Found as _;

    pub(super) fn sample(round: u32, phase: Phase, p99_ns: u64) -> Sample {
        Sample {
            round,
            phase,
            rate: 1_000.0,
            puts: 8_000,
            puts_all: 10_000,
            p50_ns: p99_ns / 2,
            p99_ns,
            max_ns: p99_ns * 2,
            errors: 0,
            rss_before: 1 << 20,
            rss_max: 3 << 20,
            rss_after: 2 << 20,
            elections: 0,
            level_ns: 5_000_000,
        }
    }

    pub(super) fn found(samples: Vec<Sample>) -> Slowness {
        Slowness {
            samples,
            ..Slowness::default()
        }
    }

    /// Goal: every phase is the first one, and each one is in every round.
    #[test]
    fn phases_take_turns() {
        use Phase::{Healthy, SlowSyncs, Stopped};
        let phases = [Healthy, SlowSyncs, Stopped];
        let check = |round: u32, expected: [Phase; 3]| assert_eq!(order(&phases, round), expected);
        check(1, phases);
        check(2, [SlowSyncs, Stopped, Healthy]);
        check(3, [Stopped, Healthy, SlowSyncs]);
        check(4, phases);
    }

    /// Goal: what was asked for by name and could not be measured is a failure; what is only usual may be left out.
    #[test]
    fn named_phases_are_required() {
        let mut found = found(vec![sample(1, Phase::Healthy, 100)]);
        let why = "no right to it".to_owned();
        found.left_out.push((Phase::SlowSyncs, why));
        found.ratio_max = Some(2.0);
        assert_eq!(found.failures(), [""; 0]);
        found.required = vec![Phase::Stopped, Phase::SlowSyncs];
        let expected = "slow syncs was left out: no right to it";
        assert_eq!(found.failures(), [expected]);
    }

    /// Goal: a phase is compared with the healthy one of its own round, and fails by the median, by errors and by
    /// elections.
    #[test]
    fn ratios_within_a_round() {
        use Phase::{Healthy, SlowNetwork};
        let mut found = found(vec![
            sample(1, Healthy, 100),
            sample(1, SlowNetwork, 110),
            sample(2, Healthy, 1_000),
            sample(2, SlowNetwork, 900),
            sample(3, Healthy, 10),
            sample(3, SlowNetwork, 20),
        ]);
        let ratios = found.ratios(SlowNetwork, |sample| sample.p99_ns);
        assert_eq!(ratios, [0.9, 1.1, 2.0]);
        for ratio_max in [None, Some(1.2)] {
            found.ratio_max = ratio_max;
            assert_eq!(found.failures(), [""; 0]);
        }
        found.ratio_max = Some(1.05);
        let above = "slow network: p99 1.10 of healthy, above 1.05";
        assert_eq!(found.failures(), [above]);
        found.ratio_max = None;
        found.samples[1].elections = 1;
        found.samples[0].errors = 2;
        let expected = ["2 puts failed", "1 spurious elections"];
        assert_eq!(found.failures(), expected);
    }
}
